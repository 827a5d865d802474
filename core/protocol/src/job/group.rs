//! Assigns jobs to groups, such as one per tenant. The groups of a queue are served in turn, and each may
//! have its own limits.

use sha2::{Digest, Sha256};

use super::{Job, JobOptions, JobSpec, Metadata, Payload, payload_path};
use crate::id::InvalidName;
use crate::limits;

impl Metadata {
    /// Returns the job's group name with surrounding spaces trimmed, or `None` if it has no group.
    pub fn group(&self) -> Option<&str> {
        self.group.as_deref().map(str::trim).filter(|group| !group.is_empty())
    }
}

impl JobOptions {
    /// The group of the job.
    pub fn group(&self) -> Option<&str> {
        self.meta.group()
    }

    /// Sets the job's group. `None` removes it. An empty one means none, and keeps a child from inheriting
    /// the group of its parent.
    pub fn set_group(&mut self, group: Option<String>) {
        self.meta.group = group;
    }
}

/// Checks the name of a group.
///
/// # Errors
/// [`InvalidName`] with a message that states the violated rule.
pub fn validate_group(group: &str) -> Result<(), InvalidName> {
    if group.is_empty() || group.len() > limits::GROUP_BYTES_MAX {
        return Err(InvalidName(format!("a group name must be 1 to {} bytes long", limits::GROUP_BYTES_MAX)));
    }
    if group.chars().any(char::is_control) {
        return Err(InvalidName("a group name must not contain control characters".to_owned()));
    }
    Ok(())
}

impl JobSpec {
    /// Sets the job's group to the payload's value at `path`, unless the job already has a group. If that
    /// value is missing, `null`, a list or an object, the job stays without a group.
    pub fn find_group(&mut self, path: &str) {
        if self.meta().group().is_some() {
            return;
        }
        if let Some(group) = self.payload.group_at(path) {
            self.options_mut().set_group(Some(group));
        }
    }
}

impl Payload {
    /// Returns the group name found at `path` in the payload.
    pub fn group_at(&self, path: &str) -> Option<String> {
        let found = payload_path::resolve(self, path).1.into_iter().find_map(as_text);
        found.map(|text| group_of(&text)).filter(|group| !group.is_empty())
    }
}

/// Returns a JSON string, number or boolean as text, and `None` for a list, an object or `null`.
fn as_text(value: &str) -> Option<String> {
    match value.as_bytes().first()? {
        b'"' => serde_json::from_str(value).ok(),
        b'[' | b'{' | b'n' => None,
        _ => Some(value.to_owned()),
    }
}

/// Converts a text to a valid group name. A text that is too long or has control characters is shortened and
/// gets a hash suffix, so that different texts stay different.
fn group_of(text: &str) -> String {
    let text = text.trim();
    if text.len() <= limits::GROUP_BYTES_MAX && !text.chars().any(char::is_control) {
        return text.to_owned();
    }
    let hash = hex::encode(&Sha256::digest(text)[..8]);
    let mut name = text.chars().filter(|c| !c.is_control()).collect::<String>();
    while name.len() + hash.len() + 1 > limits::GROUP_BYTES_MAX {
        name.pop();
    }
    format!("{name}~{hash}")
}

impl Job {
    /// The group of the job.
    pub fn group(&self) -> Option<&str> {
        self.options.as_ref()?.group()
    }
}

impl JobSpec {
    /// Returns the group that the job gets in a queue which takes groups from the path `group_by`.
    pub fn group_with(&self, group_by: Option<&str>) -> Option<String> {
        let own = self.options.as_ref().and_then(|options| options.group());
        own.map(str::to_owned).or_else(|| self.payload.group_at(group_by?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_taken_from_the_payload() {
        let group = |payload: &str| {
            let mut spec = JobSpec::new("work", Payload::json(payload.to_owned()));
            spec.find_group("customer.id");
            spec.options.and_then(|options| options.group().map(str::to_owned))
        };
        assert_eq!(group(r#"{"customer":{"id":" acme "}}"#).as_deref(), Some("acme"));
        assert_eq!(group(r#"{"customer":{"id":17}}"#).as_deref(), Some("17"));
        for none in ["{}", "[1]", "no JSON", r#"{"customer":{"id":null}}"#, r#"{"customer":{"id":[1]}}"#] {
            assert_eq!(group(none), None, "{none}");
        }
        let long =
            |end: &str| group(&format!(r#"{{"customer":{{"id":"{}{end}"}}}}"#, "é".repeat(200))).unwrap();
        assert_ne!(long("a"), long("b"));
        validate_group(&long("a")).unwrap();
        validate_group(&group("{\"customer\":{\"id\":\"a\\nb\"}}").unwrap()).unwrap();
    }

    #[test]
    fn group_path_accepts_the_args_prefix() {
        assert_eq!(Payload::json(r#"{"tenant":"acme"}"#).group_at("args.tenant").as_deref(), Some("acme"));
    }

    #[test]
    fn group_is_read_from_json_without_a_content_type() {
        let untyped =
            |data| Payload { content_type: crate::job::amqp::UNTYPED.into(), ..Payload::json(data) };
        assert_eq!(untyped(r#"{"data":{"id":7}}"#).group_at("data.id").as_deref(), Some("7"));
        assert_eq!(untyped("{not json").group_at("data.id"), None);
    }

    #[test]
    fn explicit_group_overrides_the_payload() {
        let mut spec = JobSpec::new("work", Payload::json(r#"{"customer":"b"}"#));
        spec.options_mut().set_group(Some("a".to_owned()));
        spec.find_group("customer");
        assert_eq!(spec.options_mut().group(), Some("a"));
    }
}
