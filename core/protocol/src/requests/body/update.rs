//! Parses the changes to a waiting job from JSON.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{BodyError, JobBody, Moment, object};
use crate::job::{JobSpec, Payload};
use crate::json::{self, Millis};
use crate::requests::JobUpdate;
use crate::time::Timestamp;

/// Changes to a waiting job. At least one is required, and everything else stays unchanged.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = JobUpdate))]
pub struct UpdateBody<'a> {
    /// The new priority. Jobs with a higher priority run first.
    #[serde(default, deserialize_with = "json::whole")]
    #[cfg_attr(feature = "openapi", schema(minimum = -128, maximum = 127))]
    priority: Option<i64>,
    /// Lets the job start this many milliseconds from now. Cannot be combined with `run_at`.
    delay_ms: Option<Millis>,
    /// Lets the job start at this time, given in milliseconds since the epoch or as RFC 3339.
    #[cfg_attr(feature = "openapi", schema(inline))]
    run_at: Option<Moment>,
    /// The new payload, which may be any JSON value, including null. It must not change the job's unique key.
    #[serde(borrow, default, deserialize_with = "object::present")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    payload: Option<&'a RawValue>,
    /// The media type of a new payload that is not JSON. It must be the type that the job already has.
    #[cfg_attr(feature = "openapi", schema(max_length = 128))]
    content_type: Option<String>,
    /// The new maximum number of attempts, including those already used.
    #[serde(default, deserialize_with = "json::whole")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>, minimum = 1, maximum = 10_000))]
    max_attempts: Option<i64>,
}

impl UpdateBody<'_> {
    /// Converts the body to an update.
    ///
    /// # Errors
    /// [`BodyError::Invalid`] for the first invalid value, or if the body changes nothing.
    pub fn into_update(self, now: Timestamp) -> Result<JobUpdate, BodyError> {
        let UpdateBody { priority, delay_ms, run_at, payload, content_type, max_attempts } = self;
        if content_type.is_some() && payload.is_none() {
            return Err(BodyError::invalid("content_type describes a new payload, so give payload too"));
        }
        let has_time = delay_ms.is_some() || run_at.is_some();
        // Read the values as those of a new job, so that both requests follow the same rules.
        let job =
            JobBody { priority, delay_ms, run_at, payload, content_type, max_attempts, ..JobBody::default() };
        let (_, job) = job.into_spec(JobSpec::new("update", Payload::default()), now)?;
        let update = JobUpdate {
            priority: priority.map(|_| job.priority),
            run_at: has_time.then_some(job.run_at),
            payload: payload.map(|_| job.payload),
            max_attempts: job.options.and_then(|options| options.max_attempts),
        };
        update.validate(now)?;
        Ok(update)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::RunAt;

    fn parse(json: &str) -> Result<JobUpdate, String> {
        let body = super::super::object::<UpdateBody<'_>>(json.as_bytes());
        body.and_then(|body| body.into_update(Timestamp(0))).map_err(|error| error.to_string())
    }

    #[test]
    fn only_the_given_members_are_changed() {
        let update = JobUpdate::default;
        assert_eq!(parse(r#"{"priority":0}"#), Ok(update().priority(0)));
        assert_eq!(parse(r#"{"payload":null}"#), Ok(update().payload(Payload::json("null"))));
        assert_eq!(parse(r#"{"max_attempts":3,"priority":null}"#), Ok(update().max_attempts(3)));
        assert_eq!(parse(r#"{"delay_ms":0}"#).unwrap().run_at, Some(RunAt::AfterMs(0)));
        let text = parse(r#"{"payload":"你好","content_type":"text/plain"}"#).unwrap().payload.unwrap();
        assert_eq!((text.mime(), &text.data[..]), ("text/plain", "你好".as_bytes()));
    }

    #[test]
    fn invalid_updates_are_refused_with_the_reason() {
        for (json, reason) in [
            ("{}", "the update is empty"),
            (r#"{"priority":128}"#, "-128 to 127"),
            (r#"{"max_attempts":0}"#, "from 1 to"),
            (r#"{"run_at":1700000000}"#, "looks like seconds"),
            (r#"{"run_at":"1975-01-01T00:00:00Z","delay_ms":1}"#, "not both"),
            (r#"{"content_type":"text/plain"}"#, "give payload too"),
            (r#"{"kind":"other"}"#, "kind"),
        ] {
            let error = parse(json).unwrap_err();
            assert!(error.contains(reason), "{json}: {error}");
        }
    }
}
