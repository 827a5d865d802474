//! Unique keys prevent duplicate jobs: a queue accepts only one job per key at a time.
//!
//! Clients without built-in support send the [`Unique`] option as JSON in the header `windlass-unique`.
//!
//! - A job that gets a new payload also gets the new kind, and the group if that is taken from the payload.
//!   With `replace` it keeps its position, unless its kind or group changes.
//! - With `reschedule` and `debounce` it gets the new expiry. With `replace` it gets the later one, and none
//!   if either job has none.
//! - A failed job that is debounced keeps its backoff, unless its payload changes.
//! - A running job that has been cancelled holds its key only if it has taken it for a fixed time.
//! - With `until: "start"`, a released or lost job takes its key back if that is free. A retrying job is
//!   cancelled by a new one with `replace` or `debounce`.
//! - Each job of a request is also checked against the earlier jobs of that request.

mod option;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use self::option::UniqueOption;
use crate::id::InvalidName;
use crate::job::{Job, JobSpec, JobState, Payload, header, payload_path};
use crate::json;
use crate::limits;
use crate::time::{Timestamp, millis};

/// A key with this prefix and 32 hexadecimal digits is the [`UniqueKey`] itself. A library computes it from
/// the value that the caller has passed, if a schema or a serialiser has changed that value in the payload.
const HASH_PREFIX: &str = "windlass:hash:";

/// Specifies a job's unique key, how long the job holds it, and what happens to another job with the same
/// key.
///
/// ```
/// use windlass_protocol::unique::Unique;
/// let unique = Unique::by(["to", "template"]).until_start().or_replace();
/// assert_eq!(unique.to_json(), r#"{"by":["to","template"],"until":"start","on_conflict":"replace"}"#);
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Unique {
    /// The key, 1 to 1,024 bytes. Defaults to the values at the paths `by`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Paths of a JSON payload, such as `customer.id`, whose values are the key. They may begin with `args.`,
    /// as in filters. At least one must exist in the payload; the others count as `null` if they are missing.
    /// Defaults to the whole payload, byte for byte.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub by: Vec<String>,
    /// The scope within which the key is unique.
    #[serde(skip_serializing_if = "is_default")]
    pub per: UniqueScope,
    /// How long the job holds its key.
    #[serde(skip_serializing_if = "is_default")]
    pub until: UniqueUntil,
    /// The job holds its key at most this long after it was enqueued, in milliseconds. Defaults to no limit;
    /// required with [`UniqueUntil::Time`].
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "json::millis")]
    pub for_ms: Option<u64>,
    /// The action to take if another job holds the key of a new job.
    #[serde(skip_serializing_if = "is_default")]
    pub on_conflict: OnConflict,
}

/// The scope within a queue in which a key is unique.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UniqueScope {
    /// The key is unique among jobs of the same kind.
    #[default]
    Kind,
    /// The key is unique among all jobs of the queue.
    Queue,
}

/// How long a job holds its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UniqueUntil {
    /// The job holds its key while it is scheduled or ready. So one job with the key may wait while another
    /// runs.
    Start,
    /// The job holds its key until it has ended. A dead job counts as ended.
    #[default]
    End,
    /// The job holds its key until it succeeds, is cancelled, expires or is deleted. A dead job keeps its
    /// key.
    Success,
    /// The job holds its key for [`Unique::for_ms`], regardless of its state. Only deleting the job releases
    /// the key earlier.
    Time,
}

/// The action to take if another job holds the key of a new job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnConflict {
    /// The new job is not enqueued, and the response identifies the job that holds the key.
    #[default]
    Skip,
    /// The request is refused.
    Refuse,
    /// If the job that holds the key is waiting, it gets the new payload. If it is running, the new job is
    /// enqueued and the running job is not retried.
    Replace,
    /// If the job that holds the key is waiting, it gets the new start time. If it is running, the new job is
    /// enqueued.
    Reschedule,
    /// If the job that holds the key is waiting, it gets the new payload and start time. If it is running,
    /// the new job is enqueued and the running job is not retried.
    Debounce,
}

impl OnConflict {
    /// Whether a conflict modifies the waiting job that holds the key.
    pub fn changes_holder(self) -> bool {
        !matches!(self, OnConflict::Skip | OnConflict::Refuse)
    }

    /// Whether a conflict replaces the start time of the waiting job that holds the key.
    pub fn changes_time(self) -> bool {
        matches!(self, OnConflict::Reschedule | OnConflict::Debounce)
    }

    /// Whether a conflict replaces the payload of the waiting job that holds the key.
    pub fn changes_payload(self) -> bool {
        matches!(self, OnConflict::Replace | OnConflict::Debounce)
    }
}

/// The stored form of a unique key, which is 16 bytes of a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UniqueKey(pub [u8; 16]);

impl Unique {
    /// Uses the given text as the unique key.
    pub fn key(key: impl Into<String>) -> Unique {
        Unique { key: Some(key.into()), ..Unique::default() }
    }

    /// Uses the payload's values at these paths as the unique key.
    pub fn by<P: Into<String>>(paths: impl IntoIterator<Item = P>) -> Unique {
        Unique { by: paths.into_iter().map(Into::into).collect(), ..Unique::default() }
    }

    /// Uses the whole payload as the unique key.
    pub fn payload() -> Unique {
        Unique::default()
    }

    /// Makes the key unique in the whole queue, rather than only among jobs of the same kind.
    #[must_use]
    pub fn per_queue(self) -> Unique {
        Unique { per: UniqueScope::Queue, ..self }
    }

    /// Holds the key until the job starts. See [`UniqueUntil::Start`].
    #[must_use]
    pub fn until_start(self) -> Unique {
        Unique { until: UniqueUntil::Start, ..self }
    }

    /// Holds the key even while the job is dead. See [`UniqueUntil::Success`].
    #[must_use]
    pub fn until_success(self) -> Unique {
        Unique { until: UniqueUntil::Success, ..self }
    }

    /// Allows at most one job with this key per `period`. See [`UniqueUntil::Time`].
    #[must_use]
    pub fn once_per(self, period: Duration) -> Unique {
        Unique { until: UniqueUntil::Time, for_ms: Some(millis(period)), ..self }
    }

    /// Releases the key after `time` at the latest. See [`Unique::for_ms`].
    #[must_use]
    pub fn at_most(self, time: Duration) -> Unique {
        Unique { for_ms: Some(millis(time)), ..self }
    }

    /// Refuses the request on a conflict. See [`OnConflict::Refuse`].
    #[must_use]
    pub fn or_refuse(self) -> Unique {
        Unique { on_conflict: OnConflict::Refuse, ..self }
    }

    /// Replaces the waiting job's payload on a conflict. See [`OnConflict::Replace`].
    #[must_use]
    pub fn or_replace(self) -> Unique {
        Unique { on_conflict: OnConflict::Replace, ..self }
    }

    /// Replaces the waiting job's start time on a conflict. See [`OnConflict::Reschedule`].
    #[must_use]
    pub fn or_reschedule(self) -> Unique {
        Unique { on_conflict: OnConflict::Reschedule, ..self }
    }

    /// Replaces the waiting job's payload and start time on a conflict. See [`OnConflict::Debounce`].
    #[must_use]
    pub fn or_debounce(self) -> Unique {
        Unique { on_conflict: OnConflict::Debounce, ..self }
    }

    /// Serialises the option as JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers always serialise")
    }

    /// Validates the option for a job with this payload.
    ///
    /// # Errors
    /// [`InvalidName`] with a message that states the first violated rule.
    pub fn validate(&self, payload: &Payload) -> Result<(), InvalidName> {
        let refuse = |text: String| Err(InvalidName(text));
        let bytes_max = limits::UNIQUE_KEY_BYTES_MAX;
        if self.key.as_ref().is_some_and(|key| key.is_empty() || key.len() > bytes_max) {
            return refuse(format!("a unique key must be 1 to {bytes_max} bytes long"));
        }
        if self.key.is_some() && !self.by.is_empty() {
            return refuse("give the unique option either a key or payload paths, not both".to_owned());
        }
        if !self.by.is_empty() && !payload.is_json() {
            return refuse(
                "a unique key can only be taken from payload paths if the payload is JSON".to_owned(),
            );
        }
        match self.for_ms {
            None if self.until == UniqueUntil::Time => {
                refuse("a unique key that lasts for a time needs for_ms (--unique-for)".to_owned())
            }
            Some(ms) if ms == 0 || ms > limits::DELAY_MS_MAX => {
                refuse(format!("for_ms of the unique option must be from 1 to {} ms", limits::DELAY_MS_MAX))
            }
            _ => self.validate_paths(payload).map_err(InvalidName),
        }
    }

    /// Refuses paths that would give unrelated jobs the same key.
    fn validate_paths(&self, payload: &Payload) -> Result<(), String> {
        let missing = self.by.iter().filter(|path| payload_path::resolve(payload, path).1.is_empty());
        let missing: Vec<&String> = missing.collect();
        missing.iter().try_for_each(|path| payload_path::check_spelling(path))?;
        if missing.is_empty() || missing.len() < self.by.len() {
            return Ok(());
        }
        let problem = payload_path::describe_missing(payload, &self.by);
        Err(format!("{problem}, so the job has no unique key; correct the path, or send the value as null"))
    }

    /// Computes the unique key of a job with this kind and payload.
    pub fn key_of(&self, kind: &str, payload: &Payload) -> UniqueKey {
        let digits = self.key.as_ref().and_then(|key| key.strip_prefix(HASH_PREFIX));
        if let Some(hash) =
            digits.filter(|it| it.len() == 32).and_then(|it| u128::from_str_radix(it, 16).ok())
        {
            return UniqueKey(hash.to_be_bytes());
        }
        let mut hash = Sha256::new();
        let mut add = |part: &[u8]| {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        };
        add(if self.per == UniqueScope::Kind { kind.as_bytes() } else { b"" });
        if let Some(key) = &self.key {
            add(b"key");
            add(key.as_bytes());
        } else if self.by.is_empty() {
            add(b"payload");
            add(&payload.data);
        }
        for path in &self.by {
            let (path, values) = payload_path::resolve(payload, path);
            add(path.as_bytes());
            add(joined(values).as_bytes());
        }
        let mut key = [0; 16];
        key.copy_from_slice(&hash.finalize()[..16]);
        UniqueKey(key)
    }

    /// Whether a job in this state holds its key.
    pub fn holds(&self, state: JobState, enqueued_at: Timestamp, now: Timestamp) -> bool {
        let by_state = match state {
            JobState::Scheduled | JobState::Ready | JobState::Held => true,
            JobState::Running | JobState::Retrying => self.until != UniqueUntil::Start,
            JobState::Dead => matches!(self.until, UniqueUntil::Success | UniqueUntil::Time),
            JobState::Succeeded | JobState::Cancelled | JobState::Expired => self.until == UniqueUntil::Time,
        };
        by_state && self.for_ms.is_none_or(|ms| enqueued_at.plus_ms(ms) > now)
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Joins the JSON texts at a path. Strings are normalised, so that different escapes of the same text give
/// the same key.
fn joined(values: Vec<&str>) -> String {
    let normal = |raw: &str| match serde_json::from_str::<String>(raw) {
        Ok(text) => serde_json::Value::from(text).to_string(),
        Err(_) => raw.to_owned(),
    };
    let values: Vec<String> = values.into_iter().map(normal).collect();
    if values.is_empty() { "null".to_owned() } else { values.join(",") }
}

impl JobSpec {
    /// Sets the job's [`Unique`] option. `None` removes it.
    pub fn set_unique(&mut self, unique: Option<&Unique>) {
        self.set_unique_option(unique.cloned().map(UniqueOption::from).as_ref());
    }

    /// Returns the job's [`Unique`] option, if it has one.
    pub fn unique(&self) -> Option<&Unique> {
        Some(&self.unique_option()?.unique)
    }

    /// Validates a job that was confirmed earlier, as part of a schedule or a transfer. An older version may
    /// have accepted a unique key that is refused today, and the job must still be enqueued.
    pub fn validate_confirmed(&self, now: Timestamp) -> Result<(), InvalidName> {
        self.validate(now).or_else(|_| {
            let mut plain = self.clone();
            plain.set_unique(None);
            plain.validate(now)
        })
    }

    /// Validates the job's [`Unique`] option, if it has one.
    pub(crate) fn validate_unique(&self) -> Result<(), InvalidName> {
        // A header that has not become the field is malformed.
        if let Some(Err(error)) = self.meta().header(header::UNIQUE).map(serde_json::from_str::<UniqueOption>)
        {
            return Err(InvalidName(format!("the header {}: {error}", header::UNIQUE)));
        }
        self.unique_option().map_or(Ok(()), |option| option.validate(&self.payload))
    }
}

impl Job {
    /// Returns the job's [`Unique`] option, if it has one.
    pub fn unique(&self) -> Option<&Unique> {
        Some(&self.options.as_ref()?.meta.unique.as_ref()?.unique)
    }

    /// Returns the unique key that the job holds or has held.
    #[inline]
    pub fn unique_key(&self) -> Option<UniqueKey> {
        self.unique().map(|unique| unique.key_of(&self.kind, &self.payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(unique: &Unique, payload: &str) -> UniqueKey {
        unique.key_of("send", &Payload::json(payload.to_owned()))
    }

    #[test]
    fn hash_that_a_library_has_computed_matches_the_key_of_the_same_payload() {
        let key = Unique::payload().key_of("send", &Payload::json(r#"{"a":1}"#));
        let hashed = Unique::key(format!("{HASH_PREFIX}{:032x}", u128::from_be_bytes(key.0)));
        assert_eq!(hashed.key_of("send", &Payload::json(r#"{"a":1,"id":"random"}"#)), key);
    }

    #[test]
    fn unique_key_depends_only_on_the_values_at_the_given_payload_paths() {
        let by = Unique::by(["to", "order.id"]);
        let first = key(&by, r#"{"to":"ü","order":{"id":7},"at":1}"#);
        assert_eq!(first, key(&by, r#"{ "order": {"id": 7}, "to": "\u00fc" }"#));
        assert_ne!(first, key(&by, r#"{"to":"ü","order":{"id":"7"}}"#));
        assert_eq!(key(&by, r#"{"to":null}"#), key(&by, "{}"), "a missing value counts as null");
        assert_ne!(key(&Unique::by(["a"]), r#"{"a":1}"#), key(&Unique::by(["b"]), r#"{"b":1}"#));
        assert_ne!(key(&Unique::payload(), "1"), key(&Unique::payload(), "2"));
    }

    #[test]
    fn payload_path_with_the_args_prefix_gives_the_same_unique_key() {
        let (plain, filter) = (Unique::by(["account"]), Unique::by(["args.account"]));
        assert_eq!(key(&filter, r#"{"account":1}"#), key(&plain, r#"{"account":1}"#));
        assert_ne!(key(&filter, r#"{"account":1}"#), key(&filter, r#"{"account":2}"#));
    }

    #[test]
    fn unique_option_is_refused_if_none_of_its_paths_exists_in_the_payload() {
        let payload = Payload::json(r#"{"account":1,"items":[{"sku":2}],"note":null,"a[0]":3}"#);
        let check = |paths: &[&str]| Unique::by(paths.iter().copied()).validate(&payload).map_err(|e| e.0);
        let error = check(&["acount"]).unwrap_err();
        assert!(error.contains("no value at acount (its keys are a[0], account, items, note)"), "{error}");
        assert!(check(&["account", "items[0].sku"]).unwrap_err().contains("items.0.sku"));
        assert!(check(&["account."]).is_err() && check(&[""]).is_err());
        for paths in [&["note"][..], &["account", "optional"], &["$.account"], &["a[0]"]] {
            assert_eq!(check(paths), Ok(()), "{paths:?}");
        }
    }

    /// Keys are stored, so later versions must compute the same values.
    #[test]
    fn unique_keys_match_the_golden_values() {
        let hex = |key: UniqueKey| hex::encode(key.0);
        let keys = [Unique::key("a"), Unique::payload(), Unique::by(["a"]), Unique::key("a").per_queue()];
        let keys = keys.map(|unique| hex(key(&unique, r#"{"a":"b"}"#)));
        assert_eq!(
            keys,
            [
                "844f127f7d8e8f7f1f40f4e2fee829c5",
                "4af253386fec332524299278486814b6",
                "9882ee34535fd57d73b07ba1e7473e1b",
                "08ffd75d91dd63bf4d838ad2c91faf3b"
            ]
        );
    }

    #[test]
    fn invalid_unique_options_are_refused_with_the_reason() {
        let both = Unique { by: vec!["a".to_owned()], ..Unique::key("a") };
        let endless = Unique { until: UniqueUntil::Time, ..Unique::payload() };
        for (unique, word) in [
            (Unique::key(""), "bytes"),
            (Unique::key("a".repeat(1_025)), "bytes"),
            (both, "not both"),
            (endless, "for_ms"),
            (Unique::payload().at_most(Duration::ZERO), "1 to"),
        ] {
            let mut spec = JobSpec::new("send", Payload::json("1"));
            spec.set_unique(Some(&unique));
            let error = spec.validate(Timestamp(0)).unwrap_err().0;
            assert!(error.contains(word), "{error}");
        }
        let mut spec = JobSpec::new("send", Payload::json("1"));
        spec.meta_mut().add_header(header::UNIQUE.to_owned(), r#"{"untl":"end"}"#.to_owned());
        assert!(spec.validate(Timestamp(0)).unwrap_err().0.contains("untl"));
        spec.set_unique(None);
        assert_eq!(spec.validate(Timestamp(0)), Ok(()));
    }
}
