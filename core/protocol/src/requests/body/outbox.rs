//! Turns a row of an outbox table into a job or a message.

use super::{BodyError, JobOrMessage, job_or_message};
use crate::id::{JobId, QueueName};
use crate::job::{JobSpec, RunAt};
use crate::requests::{Publish, TOPIC_EXCHANGE};
use crate::time::Timestamp;
use crate::unique::OnConflict;

/// Parses the column `job` of an outbox row. Returns the job's queue, or `None` for a message, and the job.
/// `delay_ms` and `expires_in_ms` count from `inserted_at`.
///
/// # Errors
/// [`BodyError`] if the row can never become a job.
pub fn outbox_row(
    id: JobId,
    json: &[u8],
    inserted_at: Timestamp,
) -> Result<(Option<QueueName>, JobSpec), BodyError> {
    // Only the memory of ids prevents a second job if a row is read twice, and that memory is short for ids
    // that contain their time.
    if id.time().is_some() {
        return Err(BodyError::invalid(
            "the id is a UUID of version 7, which is remembered too briefly to prevent a second job; use a \
             random UUID (version 4)",
        ));
    }
    // Drivers such as postgres.js encode the text of the object once more, as a JSON string.
    let decoded = serde_json::from_slice::<String>(json);
    let json = decoded.as_ref().map_or(json, String::as_bytes);
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(BodyError::invalid(
            "the column job must hold a JSON object, such as {\"kind\":\"send_receipt\"}",
        ));
    }
    let (queue, mut job) = match job_or_message(json, inserted_at)? {
        JobOrMessage::Job(queue, job) => (Some(queue), job),
        JobOrMessage::Message(Publish { exchange, routing_key, mut job, .. }) => {
            job.publish_to(exchange.as_deref().unwrap_or(TOPIC_EXCHANGE), &routing_key);
            (None, job)
        }
    };
    if job.id.replace(id).is_some() {
        return Err(BodyError::invalid("the job has the key id; put the id into the column id instead"));
    }
    if let RunAt::AfterMs(ms) = job.run_at {
        job.run_at = RunAt::At(inserted_at.plus_ms(ms));
    }
    // The transaction has committed, so a conflict can no longer be reported to the application.
    if let Some(mut option) = job.unique_option().cloned()
        && option.unique.on_conflict == OnConflict::Refuse
    {
        option.unique.on_conflict = OnConflict::Skip;
        job.set_unique_option(Some(&option));
    }
    if job.meta().envelope.compare.is_some() {
        job.meta_mut().envelope.compare = None;
    }
    Ok((queue, job))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: JobId = JobId([0x44; 16]);
    const INSERTED_AT: Timestamp = Timestamp(1_800_000_000_000);

    fn parse(json: &str) -> Result<(Option<QueueName>, JobSpec), BodyError> {
        outbox_row(ID, json.as_bytes(), INSERTED_AT)
    }

    #[test]
    fn outbox_row_counts_its_delay_and_expiry_from_the_insertion() {
        let (queue, job) = parse(r#" {"kind":"k","delay_ms":500,"expires_in_ms":900}"#).unwrap();
        assert_eq!((queue, job.id), (Some(QueueName::default()), Some(ID)));
        assert_eq!(job.run_at, RunAt::At(INSERTED_AT.plus_ms(500)));
        assert_eq!(job.options.unwrap().expires_at, Some(INSERTED_AT.plus_ms(900)));
    }

    #[test]
    fn outbox_row_with_publish_is_a_message_whose_kind_defaults_to_the_routing_key() {
        let (queue, job) = parse(r#"{"publish":"a.b","headers":{"windlass-compare":""}}"#).unwrap();
        assert_eq!((queue, job.kind.as_str(), job.destination()), (None, "a.b", Some(("amq.topic", "a.b"))));
        assert_eq!(job.meta().to_headers().len(), 2, "only the destination is stored");
        let (_, job) = parse(r#"{"publish":"a.b","exchange":"x","kind":"k"}"#).unwrap();
        assert_eq!((job.kind.as_str(), job.destination()), ("k", Some(("x", "a.b"))));
    }

    #[test]
    fn outbox_row_is_skipped_instead_of_refused_if_its_unique_key_is_held() {
        for (given, applied) in [("refuse", OnConflict::Skip), ("replace", OnConflict::Replace)] {
            let json = format!(r#"{{"kind":"k","unique":{{"key":"a","on_conflict":"{given}"}}}}"#);
            assert_eq!(parse(&json).unwrap().1.unique().unwrap().on_conflict, applied);
        }
    }

    #[test]
    fn invalid_outbox_row_is_refused_with_the_cause() {
        for (json, cause) in [
            (r#"[{"kind":"k"}]"#, "must hold a JSON object"),
            (r#""kind""#, "must hold a JSON object"),
            ("{}", "needs a kind"),
            (r#"{"publsh":"a"}"#, r#"did you mean "publish""#),
            (r#"{"kind":"k","exchange":"x"}"#, "needs the key publish"),
            (r#"{"publish":"a","queue":"q"}"#, "cannot name a queue"),
            (r#"{"kind":"k","id":"44444444-4444-4444-4444-444444444444"}"#, "the column id"),
        ] {
            let error = parse(json).unwrap_err().to_string();
            assert!(error.contains(cause), "{json}: {error}");
        }
        let error = outbox_row(JobId::v7(INSERTED_AT, 1), br#"{"kind":"k"}"#, INSERTED_AT).unwrap_err();
        assert!(error.to_string().contains("version 7"), "{error}");
    }

    proptest! {
        #[test]
        fn accepted_outbox_row_is_a_valid_job_with_one_destination(
            fields in prop::collection::btree_map(
                "kind|queue|publish|exchange|delay_ms|expires_in_ms|payload|group|unique",
                r#""[a-z.]{0,3}"|[0-9]{1,13}|null|\{\}|"\\u0000""#,
                0..4,
            )
        ) {
            let fields: Vec<_> = fields.iter().map(|(key, value)| format!("{key:?}:{value}")).collect();
            if let Ok((queue, job)) = parse(&format!("{{{}}}", fields.join(","))) {
                prop_assert_eq!(job.validate(INSERTED_AT), Ok(()));
                prop_assert_eq!(queue.is_none(), job.destination().is_some());
            }
        }
    }

    #[test]
    fn object_that_a_driver_has_encoded_as_a_string_is_read() {
        let row = outbox_row(JobId([0x44; 16]), br#""{\"kind\":\"k\"}""#, Timestamp(0));
        assert_eq!(row.unwrap().1.kind, "k");
    }
}
