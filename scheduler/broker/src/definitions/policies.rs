//! Finds the policy of a queue or exchange as RabbitMQ does, and expresses it as arguments.
//!
//! - For a limit, the lowest value among the argument, the policy and the operator policy applies. A stream
//!   ignores its argument if a policy has the limit.
//! - For other keys, the argument overrides the operator policy, which overrides the policy. The exception is
//!   `overflow` of a quorum queue, where the policies override the argument.
//! - `alternate-exchange` also applies to predefined exchanges such as `amq.topic`, whichever port publishes
//!   to them.

use std::sync::atomic::{AtomicBool, Ordering};

use fancy_regex::Regex;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use windlass_core::job::amqp::{FieldTable, FieldTableBuilder, FieldValue};
use windlass_core::requests::ROUTING_KEY_BYTES_MAX;
use windlass_core::routing::Topology;

use super::arguments::{ALTERNATE, QueueFlags, age_ms, options_of, settings_of, stream_limits};

/// The arguments of an object, or the definition of a policy.
pub type Arguments = Map<String, Value>;

/// The maximum number of policies of a namespace. Each new queue is matched against them.
const POLICIES_MAX: usize = 1_000;
/// The maximum size of the policies of a namespace, in bytes.
const POLICIES_BYTES_MAX: usize = 1024 * 1024;
/// Stands for an exchange where the type of a queue is expected.
const EXCHANGE: &str = "exchange";
const MAX_AGE: &str = "max-age";
const DELIVERY_LIMIT: &str = "delivery-limit";
/// The keys for which the lowest value of the queue's arguments and its policies applies.
const LIMITS: [&str; 6] =
    ["message-ttl", "expires", "max-length", "max-length-bytes", DELIVERY_LIMIT, "consumer-timeout"];
/// The keys for which the queue's argument overrides its policy.
const DEFAULTS: [&str; 5] = [
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "overflow",
    "dead-letter-strategy",
    "delayed-retry-type",
];
/// Like [`DEFAULTS`], for numbers.
const DELAYS: [&str; 2] = ["delayed-retry-min", "delayed-retry-max"];
/// The values of `apply-to`.
const TARGETS: [&str; 6] = ["all", "exchanges", "queues", "classic_queues", "quorum_queues", "streams"];

/// A policy as RabbitMQ exports it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Policy {
    /// The virtual host, if a file of definitions names one.
    #[serde(default, skip_serializing)]
    pub vhost: Option<String>,
    /// The policy's name.
    #[serde(default)]
    pub name: String,
    /// The regular expression that selects objects by their names.
    pub pattern: String,
    /// The kinds of objects that the policy applies to.
    #[serde(rename = "apply-to")]
    pub apply_to: Option<String>,
    /// Of the policies that match an object, the one with the highest priority applies.
    #[serde(default)]
    pub priority: i64,
    /// The settings of the selected objects.
    #[serde(deserialize_with = "arguments")]
    pub definition: Arguments,
}

/// The policies of a virtual host in the form in which they are stored.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicyLists {
    /// The ordinary policies.
    pub policies: Vec<Policy>,
    /// The policies with which an operator limits the ordinary ones.
    pub operator_policies: Vec<Policy>,
    /// Whether a queue that is declared without a type is a quorum queue. `None` if a file does not say.
    pub defaults_to_quorum: Option<bool>,
}

impl PolicyLists {
    /// Parses the JSON form, or returns why it is invalid.
    pub fn parse(json: &str) -> Result<PolicyLists, String> {
        if json.len() > POLICIES_BYTES_MAX {
            return Err(format!("the policies may have at most {POLICIES_BYTES_MAX} bytes"));
        }
        serde_json::from_str(json).map_err(|error| error.to_string())
    }

    /// Adds imported policies, which replace those with the same names, or all if `replace` is set.
    pub fn merged(self, imported: PolicyLists, replace: bool) -> PolicyLists {
        let merge = |stored: Vec<Policy>, mut all: Vec<Policy>| {
            if !replace {
                let is_kept = |old: &&Policy| all.iter().all(|new| new.name != old.name);
                let kept: Vec<_> = stored.iter().filter(is_kept).cloned().collect();
                all.extend(kept);
                // The order decides between equal priorities, so a repeated import must not change it.
                all.sort_by_cached_key(|it| stored.iter().take_while(|old| old.name != it.name).count());
            }
            all
        };
        PolicyLists {
            policies: merge(self.policies, imported.policies),
            operator_policies: merge(self.operator_policies, imported.operator_policies),
            defaults_to_quorum: imported.defaults_to_quorum.or(self.defaults_to_quorum).filter(|it| *it),
        }
    }
}

/// Erlang has no empty map in older versions, so arguments can also be a list of pairs.
pub fn arguments<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arguments, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Object(map) => Ok(map),
        Value::Null => Ok(Map::new()),
        pairs => serde_json::from_value::<Vec<(String, Value)>>(pairs)
            .map(|pairs| pairs.into_iter().collect())
            .map_err(|_| serde::de::Error::custom("expected an object with arguments")),
    }
}

/// Encodes arguments as the AMQP field table that a client would send.
pub fn encode(arguments: &Arguments) -> FieldTable {
    let add = |table: FieldTableBuilder, (name, value): (&String, &Value)| match (value, value.as_i64()) {
        (_, Some(number)) => table.number(name, number),
        (Value::Bool(flag), _) => table.flag(name, *flag),
        (Value::String(text), _) => table.text(name, text),
        (Value::Null, _) => table.void(name),
        // No setting or header rule takes other values, so the server refuses them where they would matter.
        (other, _) => table.texts(name, &[&other.to_string()]),
    };
    arguments.iter().fold(FieldTableBuilder::default(), add).build()
}

/// A checked policy.
struct Prepared {
    pattern: Regex,
    policy: Policy,
    is_used: AtomicBool,
}

/// The policies of a virtual host, each list with the highest priority first.
pub struct Policies {
    ordinary: Vec<Prepared>,
    of_operator: Vec<Prepared>,
    defaults_to_quorum: bool,
}

impl Policies {
    /// Checks policies, and adds to `notes` what cannot be carried over.
    ///
    /// # Errors
    /// Fails with the name of a policy that cannot be read. Skipping that policy would give queues another
    /// one, or remove their limits.
    pub fn of(lists: PolicyLists, notes: &mut Vec<String>) -> Result<Policies, String> {
        if lists.policies.len() + lists.operator_policies.len() > POLICIES_MAX {
            return Err(format!("there may be at most {POLICIES_MAX} policies"));
        }
        Ok(Policies {
            ordinary: prepare(lists.policies, notes)?,
            of_operator: prepare(lists.operator_policies, notes)?,
            defaults_to_quorum: lists.defaults_to_quorum == Some(true),
        })
    }

    /// Reads [`PolicyLists`] from JSON.
    pub fn parse(json: &str) -> Result<Policies, String> {
        Policies::of(PolicyLists::parse(json)?, &mut Vec::new())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ordinary.is_empty() && self.of_operator.is_empty() && !self.defaults_to_quorum
    }

    /// Whether a queue with these flags is a quorum queue if it is declared without a type.
    pub fn defaults_to_quorum(&self, QueueFlags { durable, exclusive, auto_delete }: QueueFlags) -> bool {
        self.defaults_to_quorum && durable && !exclusive && !auto_delete
    }

    /// Adds a note for each unused policy of `imported`. Call it after all objects have been looked up.
    pub fn report_unused(&self, imported: &PolicyLists, notes: &mut Vec<String>) {
        let is_imported = |it: &&Prepared| {
            imported.policies.iter().chain(&imported.operator_policies).any(|new| new.name == it.policy.name)
        };
        let all = self.ordinary.iter().chain(&self.of_operator).filter(is_imported);
        let predefined = Topology::default();
        let all = all.filter(|it| !predefined.exchanges().any(|(name, _)| self.gives_alternate(it, name)));
        for unused in all.filter(|it| !it.is_used.load(Ordering::Relaxed)) {
            notes.push(format!(
                "policy {:?}: applies to no queue or exchange of the file",
                unused.policy.name
            ));
        }
    }

    /// Returns the arguments that the policies give to an exchange.
    pub fn for_exchange(&self, name: &str) -> Arguments {
        let alternate = find(&self.ordinary, name, EXCHANGE).and_then(|policy| policy.get(ALTERNATE));
        alternate.map(|name| (ALTERNATE.to_owned(), name.clone())).into_iter().collect()
    }

    /// Whether an exchange gets an alternate exchange from this policy.
    fn gives_alternate(&self, policy: &Prepared, exchange: &str) -> bool {
        policy.policy.definition.contains_key(ALTERNATE)
            && matching(&self.ordinary, exchange, EXCHANGE).next().is_some_and(|it| std::ptr::eq(it, policy))
    }

    /// Like [`for_queue`](Policies::for_queue), for the arguments that a client has sent.
    pub fn for_declaration(&self, name: &str, arguments: &FieldTable) -> FieldTable {
        let value = |value| match value {
            FieldValue::Integer(number) => Value::from(number),
            FieldValue::Text(text) => Value::from(text),
            _ => Value::Null,
        };
        let own = arguments.pairs().map(|(name, it)| (name.to_owned(), value(it))).collect();
        encode(&self.for_queue(name, arguments.text("x-queue-type").unwrap_or("classic"), &own))
    }

    /// Returns a warning if the two best policies for a queue have the same priority, because only one of
    /// them applies.
    pub fn tie_for_queue(&self, name: &str, kind: &str) -> Option<String> {
        [&self.ordinary, &self.of_operator].into_iter().find_map(|policies| {
            let mut found = matching(policies, name, kind).map(|it| &it.policy);
            let (first, second) = (found.next()?, found.next()?);
            (first.priority == second.priority).then(|| {
                format!(
                    "the policies {:?} and {:?} have the same priority; the first applies, but RabbitMQ may have \
                     chosen the other",
                    first.name, second.name
                )
            })
        })
    }

    /// Returns the arguments that the policies add to a queue's own `arguments`, or override in them.
    pub fn for_queue(&self, name: &str, kind: &str, arguments: &Arguments) -> Arguments {
        let found = [&self.ordinary, &self.of_operator].map(|policies| find(policies, name, kind));
        let values =
            |key: &'static str| found.into_iter().flatten().filter_map(move |policy| policy.get(key));
        let mut changed = Arguments::new();

        for key in LIMITS.into_iter().chain([MAX_AGE]) {
            let own = arguments.get(&format!("x-{key}"));
            // A negative delivery limit means that there is none.
            let rank =
                |value: &&Value| value.as_u64().or_else(|| age_ms(value.as_str()?)).unwrap_or(u64::MAX);
            // The policy of a stream overrides its argument, even if the argument is lower.
            let rival = own.filter(|_| kind != "stream");
            let lowest =
                rival.into_iter().chain(values(key)).min_by_key(rank).filter(|value| Some(*value) != own);
            changed.extend(lowest.map(|value| (format!("x-{key}"), value.clone())));
        }
        for key in
            DEFAULTS.into_iter().chain(DELAYS).filter(|key| !arguments.contains_key(&format!("x-{key}")))
        {
            changed.extend(values(key).next_back().map(|value| (format!("x-{key}"), value.clone())));
        }
        if kind == "quorum" {
            // As in RabbitMQ, the policy overrides this argument of a quorum queue.
            changed
                .extend(values("overflow").next_back().map(|value| ("x-overflow".to_owned(), value.clone())));
        }
        if ![arguments, &changed].iter().any(|all| all.contains_key("x-dead-letter-exchange")) {
            changed.remove("x-dead-letter-routing-key");
        }
        changed
    }
}

/// Returns the definition of a queue's operator policy among the stored policies.
pub(super) fn operator_policy(json: &str, name: &str, kind: &str) -> Option<Arguments> {
    let policies = prepare(PolicyLists::parse(json).ok()?.operator_policies, &mut Vec::new()).ok()?;
    find(&policies, name, kind).cloned()
}

fn prepare(mut policies: Vec<Policy>, notes: &mut Vec<String>) -> Result<Vec<Prepared>, String> {
    policies.sort_by_key(|policy| std::cmp::Reverse(policy.priority));
    let mut prepared = Vec::new();
    for mut policy in policies {
        let about = |text: String| format!("policy {:?}: {text}", policy.name);
        let pattern = Regex::new(&with_literal_hyphens(&policy.pattern))
            .map_err(|error| about(format!("its pattern cannot be read: {error}")))?;
        if policy.apply_to.as_deref().is_some_and(|to| !TARGETS.contains(&to)) {
            return Err(about(format!("apply-to must be one of {}", TARGETS.join(", "))));
        }
        let mut ignored = Vec::new();
        for (key, value) in &policy.definition {
            let is_text = key == ALTERNATE || key == MAX_AGE || DEFAULTS.contains(&key.as_str());
            match (is_text, LIMITS.contains(&key.as_str()) || DELAYS.contains(&key.as_str())) {
                (true, _) if !value.is_string() => return Err(about(format!("{key} must be a text"))),
                (_, true) if !value.is_i64() => return Err(about(format!("{key} must be a whole number"))),
                (false, false) => ignored.push(key.as_str()),
                _ => {}
            }
        }
        if !ignored.is_empty() {
            notes.push(about(format!("ignored: {}", ignored.join(", "))));
        }
        // Every negative limit means that there is none.
        if let Some(limit) = policy.definition.get_mut(DELIVERY_LIMIT).filter(|limit| !limit.is_u64()) {
            *limit = (-1).into();
        }
        check_values(&policy.definition).map_err(about)?;
        prepared.push(Prepared { pattern, policy, is_used: AtomicBool::new(false) });
    }
    Ok(prepared)
}

/// Checks the values of a policy like arguments, so that it cannot make a client's declaration fail.
fn check_values(definition: &Arguments) -> Result<(), String> {
    let table = |keys: &[&str], (name, default): (&str, &str)| {
        let given = keys.iter().filter_map(|key| Some((format!("x-{key}"), definition.get(*key)?.clone())));
        encode(&[(name.to_owned(), default.into())].into_iter().chain(given).collect())
    };
    let text = |key: &str| definition.get(key).and_then(Value::as_str);
    let is_too_long = |key: &&str| text(key).is_some_and(|text| text.len() > ROUTING_KEY_BYTES_MAX);
    if let Some(key) = DEFAULTS.into_iter().chain([ALTERNATE]).find(is_too_long) {
        return Err(format!("{key} may have at most {ROUTING_KEY_BYTES_MAX} bytes"));
    }
    if !matches!(text("dead-letter-strategy"), None | Some("at-most-once" | "at-least-once")) {
        return Err("dead-letter-strategy must be at-most-once or at-least-once".to_owned());
    }
    // A policy may have a dead-letter routing key without an exchange, because the queue's arguments can
    // supply the exchange. The check therefore adds one.
    let of_queue = table(&[&LIMITS[..], &DEFAULTS, &DELAYS].concat(), ("x-dead-letter-exchange", ""));
    let durable = QueueFlags { durable: true, exclusive: false, auto_delete: false };
    settings_of(durable, &of_queue)
        .and(options_of(&of_queue))
        .and(stream_limits(durable, &table(&[MAX_AGE], ("x-queue-type", "stream"))))
        .map(drop)
        .map_err(|error| error.replace("arg 'x-", "'"))
}

/// Escapes a hyphen beside a class such as `\w`. RabbitMQ reads it as a literal, and not as a range.
fn with_literal_hyphens(pattern: &str) -> String {
    ["\\w", "\\d", "\\s", "\\W", "\\D", "\\S"].iter().fold(pattern.to_owned(), |pattern, class| {
        pattern.replace(&format!("{class}-"), &format!("{class}\\-"))
    })
}

/// Returns whether a type of queue supports a key. RabbitMQ skips a policy that has an unsupported one.
fn supports(kind: &str, key: &str) -> bool {
    let of_streams = [MAX_AGE, "stream-max-segment-size-bytes", "initial-cluster-size"].contains(&key);
    let of_classic =
        ["max-priority", "queue-mode", "queue-master-locator"].contains(&key) || key.starts_with("ha-");
    let of_quorum = [DELIVERY_LIMIT, "dead-letter-strategy", "target-group-size"].contains(&key)
        || key.starts_with("max-in-memory-")
        || key.starts_with("delayed-retry-");
    let of_queues = ["max-length", "message-ttl", "expires", "overflow"].contains(&key)
        || key.starts_with("dead-letter-");
    match kind {
        EXCHANGE => true,
        "stream" => !(of_classic || of_quorum || of_queues),
        "quorum" => !(of_classic || of_streams),
        _ => !(of_quorum || of_streams),
    }
}

/// Returns the policies that could apply to an object of this name and type, with the highest priority first.
fn matching<'a>(policies: &'a [Prepared], name: &str, kind: &str) -> impl Iterator<Item = &'a Prepared> {
    let applies = move |policy: &Policy| match policy.apply_to.as_deref() {
        None | Some("all") => true,
        Some("queues") => kind != EXCHANGE,
        Some(to) => to.strip_suffix("_queues").or(to.strip_suffix('s')) == Some(kind),
    };
    policies.iter().filter(move |it| {
        applies(&it.policy)
            && it.policy.definition.keys().all(|key| supports(kind, key))
            && it.pattern.is_match(name).unwrap_or(false)
    })
}

fn find<'a>(policies: &'a [Prepared], name: &str, kind: &str) -> Option<&'a Arguments> {
    let found = matching(policies, name, kind).next()?;
    found.is_used.store(true, Ordering::Relaxed);
    Some(&found.policy.definition)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn applied(definitions: &Value, name: &str, kind: &str, arguments: Value) -> Value {
        let policies = Policies::parse(&definitions.to_string()).unwrap();
        policies.for_queue(name, kind, &serde_json::from_value(arguments).unwrap()).into()
    }

    #[test]
    fn only_the_matching_policy_with_the_highest_priority_applies() {
        let definitions = json!({"policies": [
            {"pattern": "^(?!amq\\.)", "definition": {"max-length": 1}},
            {"pattern": "mail", "priority": 1, "definition": {"message-ttl": 2}},
            {"pattern": "mail", "priority": 2, "apply-to": "quorum_queues", "definition": {"delivery-limit": 99}},
            {"pattern": "", "priority": 3, "apply-to": "exchanges", "definition": {"expires": 4}},
        ]});
        let of = |name, kind| applied(&definitions, name, kind, json!({}));
        assert_eq!(of("amq.x", "classic"), json!({}));
        assert_eq!(of("other", "classic"), json!({"x-max-length": 1}));
        assert_eq!(of("eu.mail", "classic"), json!({"x-message-ttl": 2}));
        assert_eq!(of("eu.mail", "quorum"), json!({"x-delivery-limit": 99}));
    }

    #[test]
    fn policy_with_a_key_of_another_queue_type_is_skipped_and_that_of_a_stream_wins() {
        let definitions = json!({"policies": [
            {"pattern": "", "priority": 2, "definition": {"max-age": "1h", "max-length": 5}},
            {"pattern": "", "priority": 1, "definition": {"max-length-bytes": 500}},
        ]});
        let of = |kind| applied(&definitions, "q", kind, json!({"x-max-length-bytes": 100}));
        assert_eq!([of("stream"), of("classic")], [json!({"x-max-length-bytes": 500}), json!({})]);
    }

    #[test]
    fn quorum_queue_skips_a_policy_for_classic_queues_and_a_tie_is_named() {
        let definitions = json!({"policies": [
            {"name": "a", "pattern": "^[\\w-.]+$", "definition": {"max-length": 2, "queue-master-locator": "random"}},
            {"name": "b", "pattern": "", "definition": {"max-length": 3}},
        ]});
        let of = |kind| applied(&definitions, "a-b", kind, json!({}))["x-max-length"].clone();
        assert_eq!([of("classic"), of("quorum")], [2, 3]);
        let policies = Policies::parse(&definitions.to_string()).unwrap();
        assert_eq!(
            ["classic", "quorum"].map(|kind| policies.tie_for_queue("q", kind).is_some()),
            [true, false]
        );
    }

    #[test]
    fn overflow_of_a_policy_goes_before_the_argument_only_in_a_quorum_queue() {
        for list in ["policies", "operator_policies"] {
            let definitions = json!({list: [{"pattern": "", "definition": {"overflow": "reject-publish"}}]});
            let of = |kind| applied(&definitions, "q", kind, json!({"x-overflow": "drop-head"}));
            assert_eq!([of("quorum"), of("classic")], [json!({"x-overflow": "reject-publish"}), json!({})]);
        }
    }

    #[test]
    fn overflow_of_an_operator_policy_goes_before_that_of_a_policy() {
        let list = |overflow| json!([{"pattern": "", "definition": {"overflow": overflow}}]);
        let definitions = json!({"policies": list("drop-head"), "operator_policies": list("reject-publish")});
        for kind in ["classic", "quorum"] {
            assert_eq!(applied(&definitions, "q", kind, json!({})), json!({"x-overflow": "reject-publish"}));
        }
    }

    #[test]
    fn policy_with_an_invalid_value_is_refused_by_name() {
        let parse = |definition: Value| {
            Policies::parse(
                &json!({"policies": [{"name": "p", "pattern": "", "definition": definition}]}).to_string(),
            )
        };
        for definition in [
            json!({"overflow": "reject_publish"}),
            json!({"message-ttl": -5}),
            json!({"delayed-retry-type": "all"}),
            json!({"max-age": "soon"}),
            json!({"dead-letter-strategy": "once"}),
            json!({"alternate-exchange": "x".repeat(256)}),
        ] {
            assert!(parse(definition.clone()).is_err_and(|why| why.contains("policy \"p\"")), "{definition}");
        }
        assert!(parse(json!({"dead-letter-routing-key": "k", "delivery-limit": -7})).is_ok());
    }

    #[test]
    fn lowest_limit_applies_and_other_arguments_go_before_the_policy() {
        let definition =
            json!({"max-length": 5, "message-ttl": 5, "expires": 5, "dead-letter-exchange": "p"});
        let operator = json!({"pattern": "", "definition": [["expires", 3]]});
        let definitions = json!({
            "policies": [{"pattern": "", "definition": definition}],
            "operator_policies": [operator],
        });
        let arguments = json!({"x-max-length": 4, "x-message-ttl": 6, "x-dead-letter-exchange": "own"});
        assert_eq!(
            applied(&definitions, "q", "classic", arguments),
            json!({"x-message-ttl": 5, "x-expires": 3})
        );
    }
}
