//! Defines the requests and responses about streams.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::{InvalidName, JobId, QueueName};
use crate::job::{JobSpec, Payload};
use crate::quantity::{self, duration_text, size_text};
use crate::requests::queues::retention::present;
use crate::requests::{ApiError, ErrorCode, PayloadJson, Request, ops};
use crate::time::{Timestamp, millis};

/// How long a stream keeps its messages. The oldest are deleted when either limit is exceeded.
///
/// A limit that no user has set keeps the messages that a subscribed queue has yet to get.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct StreamLimits {
    /// The maximum age in milliseconds, or `None` for no limit. Defaults to 7 days.
    pub max_age_ms: Option<u64>,
    /// The maximum stored size in bytes, or `None` for no limit. Defaults to 1 GiB.
    pub max_bytes: Option<u64>,
}

impl Default for StreamLimits {
    fn default() -> StreamLimits {
        StreamLimits { max_age_ms: Some(7 * 24 * 3_600_000), max_bytes: Some(1 << 30) }
    }
}

impl StreamLimits {
    /// Returns the limits at which a reader is warned.
    #[must_use]
    pub fn halved(self) -> StreamLimits {
        StreamLimits {
            max_age_ms: self.max_age_ms.map(|ms| ms / 2),
            max_bytes: self.max_bytes.map(|bytes| bytes / 2),
        }
    }
}

impl fmt::Display for StreamLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = self.max_age_ms.map_or_else(|| "none".to_owned(), duration_text);
        let size = self.max_bytes.map_or_else(|| "none".to_owned(), size_text);
        write!(f, "max age {age}, max size {size}")
    }
}

/// The settings of a stream to create or change. A missing field keeps its value, or has its default in a new
/// stream.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StreamChange {
    /// The topic patterns whose messages the stream receives. They replace its previous topics.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub topics: Option<Vec<String>>,
    /// The maximum age of a message in milliseconds, or null for no limit. The default of 7 days keeps the
    /// messages that a subscribed queue has yet to get; a limit that is set here deletes them.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>, minimum = 1_000))]
    pub max_age_ms: Option<Option<u64>>,
    /// The maximum stored size in bytes, or null for no limit. The default of 1 GiB refuses publishers
    /// instead of deleting messages that a subscribed queue has yet to get; a limit that is set here deletes
    /// them.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>, minimum = 1_024))]
    pub max_bytes: Option<Option<u64>>,
    /// The time in milliseconds after which a consumer that leaves messages unread is deleted, or null for
    /// never, which is the default.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>, minimum = 1_000))]
    pub consumer_expiry_ms: Option<Option<u64>>,
}

impl StreamChange {
    /// Sets the topic patterns.
    #[must_use]
    pub fn topics<T: Into<String>>(self, topics: impl IntoIterator<Item = T>) -> StreamChange {
        StreamChange { topics: Some(topics.into_iter().map(Into::into).collect()), ..self }
    }

    /// Sets the maximum age of a message. `None` removes the limit.
    #[must_use]
    pub fn max_age(self, age: impl Into<Option<std::time::Duration>>) -> StreamChange {
        StreamChange { max_age_ms: Some(age.into().map(millis)), ..self }
    }

    /// Sets the maximum stored size in bytes. `None` removes the limit.
    #[must_use]
    pub fn max_bytes(self, bytes: impl Into<Option<u64>>) -> StreamChange {
        StreamChange { max_bytes: Some(bytes.into()), ..self }
    }

    /// Sets the time after which a consumer that leaves messages unread is deleted. `None` means never.
    #[must_use]
    pub fn consumer_expiry(self, expiry: impl Into<Option<std::time::Duration>>) -> StreamChange {
        StreamChange { consumer_expiry_ms: Some(expiry.into().map(millis)), ..self }
    }

    /// Returns `limits` with this change.
    ///
    /// # Errors
    /// `Invalid` for a limit so low that it probably has the wrong unit, or is meant as no limit.
    pub fn apply_to(&self, limits: StreamLimits) -> Result<StreamLimits, ApiError> {
        for (what, value, least, unit) in
            [("age", self.max_age_ms, 1_000, "milliseconds"), ("size", self.max_bytes, 1_024, "bytes")]
        {
            if let Some(value) = value.flatten().filter(|value| *value < least) {
                let text = format!(
                    "a maximum {what} of {value} {unit} would delete every message at once; the least is {least}"
                );
                return Err(ApiError::new(ErrorCode::Invalid, text));
            }
        }
        if self.consumer_expiry_ms.flatten().is_some_and(|ms| ms < 1_000) {
            return Err(ApiError::new(
                ErrorCode::Invalid,
                "the expiry of consumers must be at least a second",
            ));
        }
        Ok(StreamLimits {
            max_age_ms: self.max_age_ms.unwrap_or(limits.max_age_ms),
            max_bytes: self.max_bytes.unwrap_or(limits.max_bytes),
        })
    }
}

/// Where a reader starts in a stream.
///
/// ```
/// use windlass_protocol::requests::StreamStart;
/// assert_eq!("2h".parse(), Ok(StreamStart::AgeMs(7_200_000)));
/// assert_eq!("120".parse(), Ok(StreamStart::Offset(120)));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[non_exhaustive]
pub enum StreamStart {
    /// The oldest message that is retained.
    First,
    /// The newest message.
    Last,
    /// The next message that will be published.
    #[default]
    Next,
    /// The message with this offset.
    Offset(u64),
    /// The first message that was stored at or after this time.
    Time(Timestamp),
    /// The first message that is at most this many milliseconds old, by the server's clock.
    AgeMs(u64),
}

impl FromStr for StreamStart {
    type Err = InvalidName;

    fn from_str(typed: &str) -> Result<StreamStart, InvalidName> {
        let text = crate::text::value(typed);
        let refuse = |why: &str| {
            InvalidName(format!(
                "{text:.80?} is not a position{why}; write first, last, next, an offset, an age such as 2h, or a \
                 time such as 2030-01-31T09:30:00Z"
            ))
        };
        match text.to_ascii_lowercase().as_str() {
            // Kafka calls these two `earliest` and `latest`.
            "first" | "earliest" => Ok(StreamStart::First),
            "next" | "latest" => Ok(StreamStart::Next),
            "last" => Ok(StreamStart::Last),
            _ if !text.starts_with(|c: char| c.is_ascii_digit()) => Err(refuse("")),
            _ if !text.contains(|c: char| c.is_alphabetic() || c == '-') => {
                text.parse().map(StreamStart::Offset).map_err(|_| refuse(""))
            }
            _ if text.contains('-') => quantity::instant(text).map(StreamStart::Time).map_err(InvalidName),
            _ => quantity::duration(text)
                .map(|age| StreamStart::AgeMs(millis(age)))
                .map_err(|why| refuse(&format!(" ({why})"))),
        }
    }
}

/// The last time that RFC 3339 can express. All later ones select the same position.
const LAST_TIME: Timestamp = Timestamp(253_402_300_799_999);

impl Serialize for StreamStart {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match *self {
            StreamStart::First => out.serialize_str("first"),
            StreamStart::Last => out.serialize_str("last"),
            StreamStart::Next => out.serialize_str("next"),
            StreamStart::Offset(offset) => out.serialize_u64(offset),
            StreamStart::Time(at) => out.serialize_str(&at.min(LAST_TIME).to_rfc3339()),
            // The parser of durations overflows at a large number of milliseconds.
            StreamStart::AgeMs(ms) => out.serialize_str(&format!("{}s{}ms", ms / 1_000, ms % 1_000)),
        }
    }
}

/// Reads a text in the form of [`FromStr`], or a number as an offset.
impl<'de> Deserialize<'de> for StreamStart {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<StreamStart, D::Error> {
        let text = match serde_json::Value::deserialize(deserializer)? {
            serde_json::Value::String(text) => text,
            other => other.to_string(),
        };
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// A request for one page of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct ReadStream {
    /// The stream.
    pub stream: QueueName,
    /// Where to start, unless `consumer` has a stored position.
    pub from: StreamStart,
    /// The consumer whose stored position is the start. Reading does not move it.
    pub consumer: Option<String>,
    /// Topic patterns, one of which a message must match. An empty list matches all topics.
    pub topics: Vec<String>,
    /// A [filter](crate::filter) that messages must match. An empty filter matches all messages.
    pub filter: String,
    /// The maximum number of messages, from 1 to [`crate::limits::BATCH_JOBS_MAX`]. Defaults to 100.
    pub limit: Option<u32>,
    /// How long to wait for a message at the end of the stream, in milliseconds. At most
    /// [`crate::limits::FETCH_WAIT_MS_MAX`].
    pub wait_ms: u64,
    /// Whether to go on at the first offset if the offset in `from` has been deleted, instead of failing.
    pub skip_deleted: bool,
    /// The incarnation that the stream must have, as named by an earlier page, or `None` for any.
    pub incarnation: Option<u64>,
}

/// A message of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StreamMessage {
    /// The position in the stream. Offsets begin at 0 and rise, but can have gaps.
    pub offset: u64,
    /// The id of the message.
    pub id: JobId,
    /// When the message was stored. Times in a stream never decrease.
    pub time: Timestamp,
    /// The exchange to which the message was published.
    pub exchange: String,
    /// The topic, or routing key.
    pub topic: String,
    /// The kind, which is the topic unless the publisher chose another.
    pub kind: String,
    /// A JSON payload is returned unchanged. Other content is returned as `{"content_type", "base64"}`.
    #[serde(serialize_with = "payload_json")]
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub payload: Payload,
    /// The headers, including the converted headers of an AMQP message.
    pub headers: BTreeMap<String, String>,
}

fn payload_json<S: Serializer>(payload: &Payload, serializer: S) -> Result<S::Ok, S::Error> {
    PayloadJson(payload).serialize(serializer)
}

impl StreamMessage {
    /// Parses the payload as JSON.
    ///
    /// # Errors
    /// Fails if the payload is not JSON of this type.
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(&self.payload.data)
    }
}

/// One page of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = IncarnationPage))]
pub struct StreamPage {
    /// The messages, in order. With a topic or filter, a page can be empty before the end.
    pub messages: Vec<StreamMessage>,
    /// The offset at which to go on.
    pub next: u64,
    /// The offset that the stream's next message will have. The reader has caught up if `next` equals it.
    pub end: u64,
    /// The number of messages before this page that were skipped because retention had deleted them.
    pub missed: u64,
    /// A number that changes if the stream is deleted and created again. Offsets count within it.
    pub incarnation: u64,
}

/// A stream with its limits and readers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Stream))]
pub struct StreamView {
    /// The name of the stream.
    pub name: QueueName,
    /// The topic patterns whose messages it receives. Bindings to other exchanges are not listed.
    pub topics: Vec<String>,
    /// The maximum age of a message in milliseconds, or null for no limit.
    pub max_age_ms: Option<u64>,
    /// The maximum stored size in bytes, or null for no limit.
    pub max_bytes: Option<u64>,
    /// The offset of the oldest retained message.
    pub first: u64,
    /// The offset that the next message will have.
    pub end: u64,
    /// The stored size of the retained messages, in bytes.
    pub bytes: u64,
    /// When the oldest message was stored, or null if there is none.
    pub oldest_at: Option<Timestamp>,
    /// When the newest message was stored, or null if there is none.
    pub newest_at: Option<Timestamp>,
    /// The consumers and subscribed queues, with the highest lag first. A list of streams has only the first
    /// 20 of each.
    pub consumers: Vec<StreamConsumer>,
    /// The number of consumers and subscribed queues.
    pub consumer_count: u32,
    /// The time in milliseconds after which a consumer that leaves messages unread is deleted, or null.
    pub consumer_expiry_ms: Option<u64>,
}

impl StreamView {
    /// Returns the number of retained messages.
    pub fn messages(&self) -> u64 {
        self.end.saturating_sub(self.first)
    }

    /// Returns the limits.
    pub fn limits(&self) -> StreamLimits {
        StreamLimits { max_age_ms: self.max_age_ms, max_bytes: self.max_bytes }
    }
}

/// A consumer of a stream, or a queue that is subscribed to it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StreamConsumer {
    /// The name of the consumer or queue.
    pub name: String,
    /// Whether this is a subscribed queue.
    pub is_queue: bool,
    /// The offset of the next message to read.
    pub offset: u64,
    /// The number of retained messages from `offset` on, whether or not they match.
    pub lag: u64,
    /// The number of messages that retention has deleted before they were read.
    pub missed: u64,
    /// When messages were last missed, or null if none were.
    pub missed_at: Option<Timestamp>,
    /// The topic patterns of a subscribed queue.
    pub topics: Vec<String>,
    /// The filter of a subscribed queue.
    pub filter: String,
    /// Why a subscribed queue gets no messages now, or an empty text.
    pub waits_because: String,
    /// Why the reader needs an operator, or an empty text.
    pub problem: String,
    /// Whether this stands for connected readers, whose position is not stored.
    #[serde(skip)]
    pub is_connection: bool,
}

impl StreamConsumer {
    /// Returns the request that moves this reader of `stream`, or `None` if it has no stored position.
    pub fn seek(&self, stream: QueueName, position: StreamStart) -> Option<Request> {
        if !self.is_queue {
            let consumer = self.name.clone();
            let call =
                ops::SetStreamConsumer { stream, consumer, position, if_new: false, incarnation: None };
            return (!self.is_connection).then(|| call.into());
        }
        let queue = QueueName::new(&self.name).ok()?;
        let (topics, filter) = (self.topics.clone(), self.filter.clone());
        Some(SubscribeToStream { queue, stream, topics, filter, from: position, restart: true }.into())
    }
}

/// A queue that gets the messages of a stream as jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubscribeToStream {
    /// The queue; created if it does not exist.
    pub queue: QueueName,
    /// The stream.
    pub stream: QueueName,
    /// Topic patterns, one of which a message must match. An empty list matches all topics.
    pub topics: Vec<String>,
    /// A [filter](crate::filter) that messages must match. An empty filter matches all messages.
    pub filter: String,
    /// Where a new subscription starts.
    pub from: StreamStart,
    /// Whether an existing subscription also moves to `from`.
    pub restart: bool,
}

/// Messages to publish together, all or none.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PublishMany {
    /// The exchange to publish to. Defaults to [`TOPIC_EXCHANGE`](crate::requests::TOPIC_EXCHANGE).
    pub exchange: Option<String>,
    /// The routing key of each message.
    pub routing_keys: Vec<String>,
    /// The messages, 1 to [`crate::limits::BATCH_JOBS_MAX`]. If all have ids, a repeated request publishes
    /// nothing twice.
    pub jobs: Vec<JobSpec>,
    /// Whether to refuse all messages if one of them reaches no queue or stream.
    pub must_route: bool,
}

/// The result of publishing several messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PublishedMany {
    /// The number of messages that reached a queue or stream.
    pub routed: u32,
    /// The number of messages that reached none, and were dropped.
    pub unrouted: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn through_json<T: Serialize + serde::de::DeserializeOwned>(value: &T) -> T {
        serde_json::from_str(&serde_json::to_string(value).unwrap()).unwrap()
    }

    #[test]
    fn positions_survive_json() {
        use StreamStart::{AgeMs, First, Last, Next, Offset, Time};
        let times = [Timestamp(0), Timestamp(1_001), LAST_TIME].map(Time);
        let others =
            [First, Last, Next, Offset(0), Offset(u64::MAX), AgeMs(0), AgeMs(1_001), AgeMs(u64::MAX)];
        for start in others.into_iter().chain(times) {
            assert_eq!(through_json(&start), start);
        }
        assert_eq!(through_json(&Time(Timestamp::MAX)), Time(LAST_TIME));
    }

    #[test]
    fn removed_limit_differs_from_an_unchanged_one_in_json() {
        let unchanged = StreamChange::default();
        for change in [unchanged.clone().max_age(None).max_bytes(None).consumer_expiry(None), unchanged] {
            assert_eq!(through_json(&change), change);
        }
    }
}
