//! Groups errors by their cause: the job's kind, and the error without its variable parts.

use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use super::pattern::pattern;
use crate::id::InvalidName;
use crate::job::SHELL_KIND;

/// The cause of failed attempts. Errors that differ only in ids, numbers, addresses or paths have the same
/// cause.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Cause {
    /// The kind of the jobs.
    pub kind: String,
    /// The line that says what went wrong, with `#` and `'…'` in place of its variable parts.
    pub error: String,
}

impl Cause {
    /// Returns the cause of an error that a job of this kind has reported.
    pub fn new(kind: &str, error: &str) -> Cause {
        let error = if hidden_id(error).is_some() { error.to_owned() } else { pattern(error) };
        Cause { kind: kind.to_owned(), error }
    }

    /// Returns a cause with the same id whose error is only that id.
    #[must_use]
    pub fn without_text(&self) -> Cause {
        Cause { kind: self.kind.clone(), error: self.id().as_error() }
    }

    /// Whether the error is more than the id.
    pub fn has_text(&self) -> bool {
        hidden_id(&self.error).is_none()
    }

    /// Adds the name of the schedule to the cause of a shell command. All commands have the same kind, so the
    /// failures of different schedules would otherwise be grouped together.
    pub fn in_schedule(mut self, schedule: Option<&str>) -> Cause {
        if let Some(name) = schedule.filter(|_| self.kind == SHELL_KIND && self.has_text()) {
            self.error = format!("schedule {name}: {}", self.error);
        }
        self
    }

    /// Returns the id that identifies this cause in filters and URLs.
    pub fn id(&self) -> FailureId {
        if let Some(id) = hidden_id(&self.error) {
            return id;
        }
        let digest = Sha256::new().chain_update(&self.kind).chain_update([0]).chain_update(&self.error);
        FailureId(digest.finalize().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
    }
}

/// The id of a cause of failures, written as 16 hexadecimal digits. It is computed from the kind and the
/// error, and is never stored with a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct FailureId(pub u64);

const HIDDEN_PREFIX: &str = "(failure ";

impl FailureId {
    /// Returns the text that stands for an error which is hidden or no longer stored.
    pub fn as_error(self) -> String {
        format!("{HIDDEN_PREFIX}{self})")
    }
}

fn hidden_id(error: &str) -> Option<FailureId> {
    error.strip_prefix(HIDDEN_PREFIX)?.strip_suffix(')')?.parse().ok()
}

impl fmt::Display for FailureId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for FailureId {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<FailureId, InvalidName> {
        let digits = crate::text::value(text);
        let is_complete = digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        u64::from_str_radix(digits, 16).ok().filter(|_| is_complete).map(FailureId).ok_or_else(|| {
            InvalidName(
                "the id of a failure has 16 hexadecimal digits; see `windlass failure list`".to_owned(),
            )
        })
    }
}

impl Serialize for FailureId {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for FailureId {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<FailureId, D::Error> {
        String::deserialize(d)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_depends_on_the_kind_and_the_pattern_only() {
        let id = |kind, error| Cause::new(kind, error).id();
        assert_eq!(id("mail", "no answer from 10.0.0.1"), id("mail", "no answer from 10.0.0.2"));
        assert_ne!(id("mail", "no answer"), id("sms", "no answer"));
        assert_ne!(id("ab", "c"), id("a", "bc"));
    }

    #[test]
    fn id_round_trips_through_text_and_incomplete_ids_are_refused() {
        assert_eq!(" 00000000000000FF\n".parse(), Ok(FailureId(255)));
        assert_eq!(FailureId(255).to_string(), "00000000000000ff");
        for text in ["ff", "+00000000000000f", "000000000000000g", ""] {
            assert!(text.parse::<FailureId>().is_err(), "{text}");
        }
    }
}
