//! Reads the JSON that RabbitMQ exports. Unknown keys are reported and not refused, because each version adds
//! some.

use std::collections::BTreeSet;
use std::path::Path;

use serde::Deserialize;
use serde_json::Value;

pub(super) use windlass_broker::definitions::policies::Arguments;
use windlass_broker::definitions::policies::{Policy, PolicyLists, arguments};

/// The maximum size of the file. A binding takes about 200 bytes.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The keys of which an export has at least one.
const KEYS: [&str; 6] = ["vhosts", "queues", "exchanges", "bindings", "policies", "users"];

/// The keys that only describe the export.
const DESCRIPTIONS: [&str; 8] = [
    "rabbit_version",
    "rabbitmq_version",
    "product_name",
    "product_version",
    "rabbitmq_definition_format",
    "original_cluster_name",
    "explanation",
    "description",
];
/// The global parameters that only describe the cluster.
const CLUSTER_FACTS: [&str; 4] =
    ["cluster_name", "cluster_tags", "internal_cluster_id", "imported_definition_hash_value"];

/// The export of a broker, or of one virtual host.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Definitions {
    pub(super) vhosts: Vec<VirtualHost>,
    pub(super) exchanges: Vec<Object>,
    pub(super) queues: Vec<Object>,
    pub(super) bindings: Vec<Binding>,
    policies: Option<Vec<Policy>>,
    parameters: Vec<Parameter>,
    pub(super) users: Vec<User>,
    pub(super) permissions: Vec<Permission>,
    topic_permissions: Vec<Value>,
    global_parameters: Vec<Value>,
    /// The metadata of the virtual host, if only one was exported.
    metadata: Value,
    /// The name of the virtual host, if only one was exported.
    original_vhost_name: Option<String>,
    #[serde(flatten)]
    other: Arguments,
}

#[derive(Debug, Deserialize)]
pub(super) struct VirtualHost {
    pub(super) name: String,
    #[serde(default)]
    default_queue_type: Value,
    #[serde(default)]
    metadata: Value,
    #[serde(default)]
    limits: Value,
}

/// A queue or an exchange.
#[derive(Debug, Deserialize)]
pub(super) struct Object {
    pub(super) name: String,
    #[serde(default = "root")]
    pub(super) vhost: String,
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
    #[serde(default = "yes")]
    pub(super) durable: bool,
    #[serde(default)]
    pub(super) auto_delete: bool,
    #[serde(default)]
    pub(super) internal: bool,
    #[serde(default, deserialize_with = "arguments")]
    pub(super) arguments: Arguments,
    #[serde(flatten)]
    pub(super) other: Arguments,
}

#[derive(Debug, Deserialize)]
pub(super) struct Binding {
    #[serde(default = "root")]
    pub(super) vhost: String,
    pub(super) source: String,
    pub(super) destination: String,
    pub(super) destination_type: DestinationType,
    #[serde(default)]
    pub(super) routing_key: String,
    #[serde(default, deserialize_with = "arguments")]
    pub(super) arguments: Arguments,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DestinationType {
    Queue,
    Exchange,
}

/// An operator policy, a shovel, a federation upstream or the limits of a virtual host.
#[derive(Debug, Deserialize)]
pub(super) struct Parameter {
    #[serde(default = "root")]
    pub(super) vhost: String,
    pub(super) component: String,
    pub(super) name: String,
    #[serde(default)]
    pub(super) value: Value,
}

#[derive(Debug, Deserialize)]
pub(super) struct User {
    pub(super) name: String,
    /// A list, or in older exports a text with commas.
    #[serde(default)]
    tags: Value,
    #[serde(default)]
    limits: Value,
}

/// Regular expressions for the names on which a user has each right.
#[derive(Debug, Deserialize)]
pub(super) struct Permission {
    pub(super) user: String,
    #[serde(default = "root")]
    pub(super) vhost: String,
    pub(super) configure: String,
    pub(super) write: String,
    pub(super) read: String,
}

fn has_content(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        _ => true,
    }
}

fn root() -> String {
    "/".to_owned()
}

fn host_of(policy: &Policy) -> &str {
    policy.vhost.as_deref().unwrap_or("/")
}

fn yes() -> bool {
    true
}

impl User {
    pub(super) fn has_tag(&self, wanted: &str) -> bool {
        match &self.tags {
            Value::String(tags) => tags.split(',').any(|tag| tag.trim() == wanted),
            tags => tags.as_array().is_some_and(|tags| tags.iter().any(|tag| tag == wanted)),
        }
    }
}

impl Parameter {
    pub(super) fn is_operator_policy(&self) -> bool {
        self.component == "operator_policy"
    }
}

impl Definitions {
    /// Reads a file, or stdin for `-`. The error is a description of the problem.
    pub(super) fn read(path: &Path) -> Result<Definitions, String> {
        Definitions::parse(&super::read_text(path, FILE_BYTES_MAX)?)
    }

    pub(super) fn parse(text: &str) -> Result<Definitions, String> {
        let advice = "create it with `rabbitmqctl export_definitions FILE`";
        let invalid = |error| format!("cannot be read as RabbitMQ's definitions: {error}; {advice}");
        let text = text.trim_start_matches('\u{feff}');
        let keys: std::collections::BTreeMap<String, serde::de::IgnoredAny> =
            serde_json::from_str(text).map_err(invalid)?;
        if !KEYS.iter().any(|key| keys.contains_key(*key)) {
            return Err(format!("has none of the keys {}; {advice}", KEYS.join(", ")));
        }
        serde_json::from_str(text).map(Definitions::with_original_host).map_err(invalid)
    }

    /// Gives the objects of the export of one virtual host its name, which they do not have themselves.
    fn with_original_host(mut self) -> Definitions {
        let Some(name) = self.original_vhost_name.clone() else { return self };
        let of_objects = self.exchanges.iter_mut().chain(&mut self.queues).map(|it| &mut it.vhost);
        let of_others = self
            .bindings
            .iter_mut()
            .map(|it| &mut it.vhost)
            .chain(self.parameters.iter_mut().map(|it| &mut it.vhost));
        of_objects.chain(of_others).filter(|host| *host == "/").for_each(|host| host.clone_from(&name));
        self.policies
            .iter_mut()
            .flatten()
            .for_each(|policy| _ = policy.vhost.get_or_insert_with(|| name.clone()));
        self
    }

    /// Whether the file is the export of one virtual host.
    pub(super) fn names_its_host(&self) -> bool {
        self.original_vhost_name.is_some()
    }

    /// Returns the policies and the default queue type of a virtual host.
    pub(super) fn policies_of(&self, host: &str) -> Result<PolicyLists, String> {
        let mut lists =
            PolicyLists { defaults_to_quorum: self.defaults_to_quorum(host), ..PolicyLists::default() };
        for found in self.parameters.iter().filter(|it| it.vhost == host && it.is_operator_policy()) {
            let policy = serde_json::from_value(found.value.clone());
            let policy: Policy = policy.map_err(|error| format!("policy {:?}: {error}", found.name))?;
            lists.operator_policies.push(Policy { name: found.name.clone(), ..policy });
        }
        lists.policies.extend(self.policies.iter().flatten().filter(|it| host_of(it) == host).cloned());
        Ok(lists)
    }

    /// Returns the virtual hosts that are listed or have an object.
    pub(super) fn virtual_hosts(&self) -> BTreeSet<&str> {
        let of_objects = self.exchanges.iter().chain(&self.queues).map(|object| &object.vhost);
        let all = self.vhosts.iter().map(|host| &host.name).chain(of_objects);
        let all = all.chain(self.bindings.iter().map(|binding| &binding.vhost)).map(String::as_str);
        let all = all.chain(self.parameters.iter().filter(|it| it.is_operator_policy()).map(|it| &*it.vhost));
        all.chain(self.policies.iter().flatten().map(host_of)).collect()
    }

    /// Whether a queue that is declared without a type becomes a quorum queue, if the file says so.
    fn defaults_to_quorum(&self, host: &str) -> Option<bool> {
        let found = self.vhosts.iter().filter(|known| known.name == host);
        let types = found.flat_map(|host| [&host.default_queue_type, &host.metadata["default_queue_type"]]);
        let types = types.chain([&self.metadata["default_queue_type"]]).filter_map(Value::as_str);
        types.filter(|kind| *kind != "undefined").map(|kind| kind == "quorum").max()
    }

    /// Returns the major and minor version of the RabbitMQ that wrote the file.
    fn version(&self) -> Option<(u32, u32)> {
        let text =
            ["rabbitmq_version", "rabbit_version"].iter().find_map(|key| self.other.get(*key)?.as_str())?;
        let mut numbers = text.split('.').map(|part| part.parse().ok());
        Some((numbers.next()??, numbers.next()??))
    }

    /// Describes the parts of the file for which Windlass has no equivalent.
    pub(super) fn left_out(&self) -> Vec<String> {
        let parameters = self.parameters.iter().filter(|parameter| !parameter.is_operator_policy());
        let mut notes: Vec<String> = parameters
            .map(|Parameter { vhost, component, name, .. }| match component.as_str() {
                "vhost-limits" => format!("the limits of {vhost}: set them with `windlass namespace set`"),
                _ => format!("{component} {name:?} in {vhost}: not supported"),
            })
            .collect();
        for host in self.vhosts.iter().filter(|host| has_content(&host.limits)) {
            notes.push(format!("the limits of {}: set them with `windlass namespace set`", host.name));
        }
        for user in &self.users {
            if self.permissions.iter().all(|permission| permission.user != user.name) {
                notes.push(format!("user {:?}: has no permissions, so no token is suggested", user.name));
            } else if has_content(&user.limits) {
                notes.push(format!("the limits of user {:?}: not supported", user.name));
            }
        }
        let globals = self.global_parameters.iter().filter_map(|parameter| parameter["name"].as_str());
        let globals = globals.filter(|name| !CLUSTER_FACTS.contains(name));
        notes.extend(globals.map(|name| format!("global parameter {name:?}: not supported")));
        let other = self
            .other
            .iter()
            .filter(|(key, value)| !DESCRIPTIONS.contains(&key.as_str()) && has_content(value));
        notes.extend(other.map(|(key, _)| format!("the key {key:?}: ignored")));
        if self.version() >= Some((4, 3)) {
            let note = "unlike in RabbitMQ 4.3, basic.nack counts for the delivery limit of a quorum queue (20 \
                        by default), after which the message is dropped or becomes a dead letter; to avoid \
                        that, set delayed-retry-type to returned, or delivery-limit to -1";
            notes.push(note.to_owned());
        }
        if !self.topic_permissions.is_empty() {
            notes.push("topic permissions: not supported; a token can only be limited to names".to_owned());
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_of_one_virtual_host_from_an_older_version_is_read() {
        let text =
            r#"{"queues":[{"name":"q","arguments":[]}],"users":[{"name":"u","tags":"x, monitoring"}]}"#;
        let definitions = Definitions::parse(text).unwrap();
        assert_eq!(definitions.virtual_hosts(), BTreeSet::from(["/"]));
        assert!(definitions.queues[0].durable && definitions.users[0].has_tag("monitoring"));
    }

    #[test]
    fn export_of_one_virtual_host_keeps_its_name() {
        let text = r#"{"original_vhost_name":"shop","queues":[{"name":"q"}],"policies":[{"pattern":"","definition":{}}]}"#;
        assert_eq!(Definitions::parse(text).unwrap().virtual_hosts(), BTreeSet::from(["shop"]));
    }

    #[test]
    fn everything_that_has_no_equivalent_is_named() {
        let text = r#"{"rabbit_version":"4.2.5","polices":[1],"limits":{},"vhosts":[{"name":"v","limits":{"a":1}}],
            "users":[{"name":"idle"}],"global_parameters":[{"name":"cluster_tags"},{"name":"mqtt"}],
            "parameters":[{"component":"shovel","name":"s"}]}"#;
        let notes = Definitions::parse(text).unwrap().left_out();
        let names = ["shovel", "limits of v", "idle", "mqtt", "polices"];
        assert!(
            notes.len() == 5 && notes.iter().zip(names).all(|(note, name)| note.contains(name)),
            "{notes:?}"
        );
    }

    #[test]
    fn other_json_is_refused_with_the_cause() {
        for (text, cause) in [
            ("[]", "expected a map"),
            (r#"{"nodes":{}}"#, "none of the keys"),
            (r#"{"queues":[{"vhost":"/"}]}"#, "missing field `name` at line 1"),
            (r#"{"queues":[{"name":"q","arguments":3}]}"#, "expected an object with arguments"),
        ] {
            assert!(Definitions::parse(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
