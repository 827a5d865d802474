//! Defines the complete `unique` option, as it is written in JSON.

use serde::{Deserialize, Deserializer, Serialize};

use super::{OnConflict, Unique, UniqueKey, UniqueScope, UniqueUntil};
use crate::id::InvalidName;
use crate::job::{Job, JobSpec, JobState, Json, Payload, header};
use crate::json;
use crate::time::Timestamp;

/// A [`Unique`] together with the settings that were added after that struct was released.
///
/// All settings share one header. Older servers refuse a header with an unknown member, so they never ignore
/// a new setting.
///
/// ```
/// use windlass_protocol::unique::{Unique, UniqueOption};
/// let option = UniqueOption::rerun(Unique::by(["shop"]));
/// assert_eq!(option.to_json(), r#"{"by":["shop"],"until":"start","rerun":true}"#);
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Members")]
pub struct UniqueOption {
    /// The key, how long the job holds it, and the action on a conflict.
    #[serde(flatten)]
    pub unique: Unique,
    /// Whether at most one job with the key runs and at most one waits. The waiting job starts only after the
    /// running one has ended. Requires [`UniqueUntil::Start`]. Defaults to `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rerun: bool,
}

/// The members of the JSON object. They are listed again because `#[serde(flatten)]` cannot refuse unknown
/// members.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Members {
    key: Option<String>,
    by: Vec<String>,
    per: UniqueScope,
    #[serde(deserialize_with = "not_null")]
    until: Option<UniqueUntil>,
    #[serde(deserialize_with = "json::millis")]
    for_ms: Option<u64>,
    on_conflict: OnConflict,
    rerun: bool,
}

fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<UniqueUntil>, D::Error> {
    UniqueUntil::deserialize(deserializer).map(Some)
}

impl From<Members> for UniqueOption {
    fn from(Members { key, by, per, until, for_ms, on_conflict, rerun }: Members) -> UniqueOption {
        let until = until.unwrap_or(if rerun { UniqueUntil::Start } else { UniqueUntil::default() });
        UniqueOption { unique: Unique { key, by, per, until, for_ms, on_conflict }, rerun }
    }
}

impl From<Unique> for UniqueOption {
    fn from(unique: Unique) -> UniqueOption {
        UniqueOption { unique, rerun: false }
    }
}

impl UniqueOption {
    /// Returns the option with `rerun` set. If `until` has its default value, it becomes
    /// [`UniqueUntil::Start`].
    pub fn rerun(unique: Unique) -> UniqueOption {
        let unique = if unique.until == UniqueUntil::default() { unique.until_start() } else { unique };
        UniqueOption { unique, rerun: true }
    }

    /// Serialises the option as JSON.
    pub fn to_json(&self) -> String {
        let json = serde_json::to_string(self).expect("strings and numbers always serialise");
        // The default of `until` is omitted. With `rerun` it must be written, or it would be read as `start`
        // instead of being refused.
        match self.rerun && self.unique.until == UniqueUntil::End {
            true => json.replacen('{', r#"{"until":"end","#, 1),
            false => json,
        }
    }

    pub(super) fn validate(&self, payload: &Payload) -> Result<(), InvalidName> {
        if self.rerun && (self.unique.until != UniqueUntil::Start || self.unique.for_ms.is_some()) {
            let text = "with rerun, a job holds its unique key for as long as it waits; leave out until \
                        (--unique-until) and for_ms (--unique-for)";
            return Err(InvalidName(text.to_owned()));
        }
        self.unique.validate(payload)
    }

    /// Like [`Unique::holds`]. With `rerun`, a job that waits for its retry is the one waiting job, so it
    /// holds the key too.
    pub fn holds(&self, state: JobState, enqueued_at: Timestamp, now: Timestamp) -> bool {
        self.rerun && state == JobState::Retrying || self.unique.holds(state, enqueued_at, now)
    }
}

impl JobSpec {
    /// Sets the job's complete `unique` option. `None` removes it.
    pub fn set_unique_option(&mut self, option: Option<&UniqueOption>) {
        let meta = self.meta_mut();
        meta.headers.retain(|(name, _)| name != header::UNIQUE);
        meta.unique = option.map(|option| Json::with_text(option.clone(), option.to_json()));
    }

    /// Returns the job's complete `unique` option, if it has one.
    pub fn unique_option(&self) -> Option<&UniqueOption> {
        self.options.as_ref()?.meta.unique.as_deref()
    }
}

impl Job {
    /// Returns the job's unique key if the job has the setting [`rerun`](UniqueOption::rerun).
    #[inline]
    pub fn rerun_key(&self) -> Option<UniqueKey> {
        let option = self.options.as_ref()?.meta.unique.as_ref().filter(|option| option.rerun)?;
        Some(option.unique.key_of(&self.kind, &self.payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<UniqueOption, String> {
        let mut spec = JobSpec::new("sync", Payload::json("1"));
        spec.meta_mut().add_header(header::UNIQUE.to_owned(), json.to_owned());
        spec.validate(Timestamp(0)).map_err(|error| error.0)?;
        Ok(spec.unique_option().unwrap().clone())
    }

    #[test]
    fn rerun_implies_until_start_and_refuses_other_durations() {
        let expected = Ok(UniqueOption::rerun(Unique::key("a")));
        assert_eq!(parse(r#"{"key":"a","rerun":true}"#), expected);
        assert_eq!(parse(r#"{"key":"a","rerun":true,"until":"start"}"#), expected);
        assert_eq!(parse(r#"{"key":"a","rerun":false}"#), Ok(Unique::key("a").into()));
        for other in [r#""until":"end""#, r#""until":"success""#, r#""for_ms":5"#] {
            assert!(parse(&format!(r#"{{"rerun":true,{other}}}"#)).unwrap_err().contains("with rerun"));
        }
    }

    #[test]
    fn rerun_until_end_is_still_refused_after_it_was_written_to_the_header() {
        let option: UniqueOption = serde_json::from_str(r#"{"rerun":true,"until":"end"}"#).unwrap();
        assert!(parse(&option.to_json()).unwrap_err().contains("with rerun"));
    }
}
