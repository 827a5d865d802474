//! The group of a job: whose job it is. Groups of a queue take turns, and each may have limits of its own.

use sha2::{Digest, Sha256};

use super::{Job, JobOptions, JobSpec, Payload};
use crate::id::InvalidName;
use crate::{limits, payload_path};

/// The header that names the group of a job.
pub const GROUP: &str = "windlass-group";

impl JobOptions {
    /// The group, without blanks around it.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        let header = self.headers.iter().find(|(name, _)| name == GROUP);
        header.map(|(_, group)| group.trim()).filter(|group| !group.is_empty())
    }

    /// Puts the job into a group, or into none.
    pub fn set_group(&mut self, group: Option<String>) {
        self.headers.retain(|(name, _)| name != GROUP);
        self.headers.extend(group.map(|group| (GROUP.to_owned(), group)));
    }

    pub(super) fn validate_group(&self) -> Result<(), InvalidName> {
        self.group().map_or(Ok(()), validate_group)
    }
}

/// Checks the name of a group.
///
/// # Errors
/// The broken rule, as a sentence.
pub fn validate_group(group: &str) -> Result<(), InvalidName> {
    if group.is_empty() || group.len() > limits::GROUP_BYTES_MAX {
        return Err(InvalidName(format!("the name of a group has 1 to {} bytes", limits::GROUP_BYTES_MAX)));
    }
    if group.chars().any(char::is_control) {
        return Err(InvalidName("the name of the group has a control character".to_owned()));
    }
    Ok(())
}

impl JobSpec {
    /// Puts a job without a group into the one that its payload names at this path. A missing value, `null`, a list or an object is none.
    pub fn find_group(&mut self, path: &str) {
        if self.options.as_ref().is_some_and(|options| options.group().is_some()) {
            return;
        }
        if let Some(group) = self.payload.group_at(path) {
            self.options_mut().set_group(Some(group));
        }
    }
}

impl Payload {
    /// The group that the payload names at this path.
    pub(crate) fn group_at(&self, path: &str) -> Option<String> {
        let found = payload_path::resolve(self, path).1.into_iter().find_map(as_text);
        found.map(|text| group_of(&text)).filter(|group| !group.is_empty())
    }
}

/// A value of JSON that is no list, object or `null`.
fn as_text(value: &str) -> Option<String> {
    match value.as_bytes().first()? {
        b'"' => serde_json::from_str(value).ok(),
        b'[' | b'{' | b'n' => None,
        _ => Some(value.to_owned()),
    }
}

/// A text as the name of a group. What does not fit is replaced by a hash, so that different texts stay different.
fn group_of(text: &str) -> String {
    let text = text.trim();
    if text.len() <= limits::GROUP_BYTES_MAX && !text.chars().any(char::is_control) {
        return text.to_owned();
    }
    let hash = Sha256::digest(text).iter().take(8).map(|byte| format!("{byte:02x}")).collect::<String>();
    let mut name = text.chars().filter(|c| !c.is_control()).collect::<String>();
    while name.len() + hash.len() + 1 > limits::GROUP_BYTES_MAX {
        name.pop();
    }
    format!("{name}~{hash}")
}

impl Job {
    /// The group of the job.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.options.as_ref()?.group()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_names_the_group() {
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
    fn the_path_may_be_written_as_in_a_filter() {
        assert_eq!(Payload::json(r#"{"tenant":"acme"}"#).group_at("args.tenant").as_deref(), Some("acme"));
    }

    #[test]
    fn a_group_that_the_client_names_counts() {
        let mut spec = JobSpec::new("work", Payload::json(r#"{"customer":"b"}"#));
        spec.options_mut().set_group(Some("a".to_owned()));
        spec.find_group("customer");
        assert_eq!(spec.options_mut().group(), Some("a"));
    }
}
