//! Parses messages from JSON. A message has the keys of a job, except for `queue`.

use serde::Deserialize;

use super::{BodyError, JobBody, JobOrMessageBody, Object, TopicBody, blank, is_list, object, read};
use crate::id::QueueName;
use crate::job::JobSpec;
use crate::requests::{Publish, PublishMany};
use crate::time::Timestamp;

/// The result of [`job_or_message`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobOrMessage {
    /// A job for a queue.
    Job(QueueName, JobSpec),
    /// A message for an exchange.
    Message(Publish),
}

impl JobBody<'_> {
    /// Converts the body to a message for the default exchange. The kind defaults to the routing key.
    ///
    /// # Errors
    /// [`BodyError::Invalid`] if the body names a queue, or for the first invalid value.
    pub fn into_message(mut self, routing_key: String, now: Timestamp) -> Result<Publish, BodyError> {
        if self.queue.is_some() {
            return Err(BodyError::invalid(
                "a message cannot name a queue, because its routing key selects the queues; remove the \
                 key queue",
            ));
        }
        self.kind.get_or_insert_with(|| routing_key.clone());
        let (_, job) = self.into_spec(blank(), now)?;
        Ok(Publish { exchange: None, routing_key, job, must_route: false })
    }
}

/// Parses the body of a job that may also have the keys `publish` (a routing key) and `exchange`, which turn
/// it into a message. `expires_in_ms` counts from `now`.
///
/// # Errors
/// [`BodyError`] if the body is malformed or has an invalid key or value.
pub fn job_or_message(bytes: &[u8], now: Timestamp) -> Result<JobOrMessage, BodyError> {
    let mut body: JobOrMessageBody<'_> = object(bytes)?;
    match (body.publish.take(), body.exchange.take()) {
        (Some(routing_key), exchange) => {
            let message = body.into_job().into_message(routing_key, now)?;
            Ok(JobOrMessage::Message(Publish { exchange, ..message }))
        }
        (None, Some(_)) => Err(exchange_without_publish()),
        (None, None) => {
            let (queue, job) = body.into_job().into_spec(blank(), now)?;
            Ok(JobOrMessage::Job(queue.unwrap_or_default(), job))
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MessagesBody<'a> {
    #[serde(borrow)]
    messages: Vec<Object<TopicBody<'a>>>,
}

/// Parses messages for the default exchange: either a list, or an object that has the list in `messages`.
/// Each has the key `topic`, and the keys of a job.
///
/// # Errors
/// [`BodyError`] if the body is malformed or has an invalid key or value.
pub fn messages(bytes: &[u8], now: Timestamp) -> Result<PublishMany, BodyError> {
    let bodies: Vec<Object<TopicBody<'_>>> =
        if is_list(bytes) { read(bytes)? } else { object::<MessagesBody<'_>>(bytes)?.messages };
    let parse = |(index, Object(body)): (usize, Object<TopicBody<'_>>)| {
        let (topic, job) = body.into_parts();
        let message = job.into_message(topic, now);
        let message =
            message.map_err(|error| BodyError::invalid(format!("message {}: {error}", index + 1)))?;
        Ok((message.routing_key, message.job))
    };
    let (routing_keys, jobs) = bodies.into_iter().enumerate().map(parse).collect::<Result<_, BodyError>>()?;
    Ok(PublishMany { exchange: None, routing_keys, jobs, must_route: false })
}

pub(super) fn exchange_without_publish() -> BodyError {
    BodyError::invalid(
        "the key exchange needs the key publish; set publish to the routing key of the message",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::RunAt;
    use crate::requests::body::one;

    const NOW: Timestamp = Timestamp(1_780_000_000_000);

    fn parse(json: &str) -> Result<JobOrMessage, BodyError> {
        job_or_message(json.as_bytes(), NOW)
    }

    #[test]
    fn body_without_publish_is_the_same_job_as_in_an_enqueue_request() {
        let json = r#"{"kind":"k","queue":"q","payload":null,"delay_ms":5,"expires_in_ms":9,"group":"g"}"#;
        let (queue, job) = one(json.as_bytes()).unwrap().into_spec(blank(), NOW).unwrap();
        assert_eq!(parse(json), Ok(JobOrMessage::Job(queue.unwrap(), job)));
    }

    #[test]
    fn message_has_the_options_of_a_job_and_its_kind_defaults_to_the_routing_key() {
        let json = r#"{"publish":"a.b","exchange":"x","delay_ms":5,"priority":3}"#;
        let Ok(JobOrMessage::Message(message)) = parse(json) else { panic!("not a message") };
        assert_eq!((message.exchange.as_deref(), &*message.routing_key), (Some("x"), "a.b"));
        let job = message.job;
        assert_eq!((&*job.kind, job.priority, job.run_at), ("a.b", 3, RunAt::AfterMs(5)));
        let named = parse(r#"{"publish":"a.b","kind":"k"}"#);
        assert!(matches!(named, Ok(JobOrMessage::Message(message)) if message.job.kind == "k"));
    }

    #[test]
    fn contradictory_or_misspelled_destinations_are_refused() {
        for (json, cause) in [
            (r#"{"publish":"a","queue":"q"}"#, "cannot name a queue"),
            (r#"{"kind":"k","exchange":"x"}"#, "needs the key publish"),
            (r#"{"kind":"k","pubish":"a"}"#, "did you mean \"publish\""),
        ] {
            let error = parse(json).unwrap_err().to_string();
            assert!(error.contains(cause), "{json}: {error}");
        }
    }
}
