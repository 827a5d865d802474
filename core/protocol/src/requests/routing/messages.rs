//! Defines messages, and the exchanges and bindings that route them to queues.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::id::{JobId, QueueName};
use crate::job::{JobSpec, JobState};
use crate::names::named_enum;
use crate::requests::{ApiError, ErrorCode};

/// The default exchange for published messages. A queue receives the messages whose routing key matches one
/// of its topics.
pub const TOPIC_EXCHANGE: &str = "amq.topic";
/// The exchange on which queues publish an event when a job ends, with routing keys such as `job.dead.mail`.
pub const EVENTS_EXCHANGE: &str = crate::job::EVENTS_EXCHANGE;
/// The maximum length in bytes of a routing key, a topic or the name of an exchange. AMQP cannot carry more.
pub const ROUTING_KEY_BYTES_MAX: usize = crate::job::ROUTING_KEY_BYTES_MAX;

/// A message to publish.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Publish {
    /// The exchange to publish to. Defaults to [`TOPIC_EXCHANGE`].
    pub exchange: Option<String>,
    /// The routing key, which consists of words separated by dots, such as `orders.eu.created`.
    pub routing_key: String,
    /// The job that each matching queue receives. Publishing the same id again does not create a second
    /// message.
    pub job: JobSpec,
    /// Whether to refuse the message if no queue receives it.
    pub must_route: bool,
}

/// The result of publishing a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Published {
    /// The id of the job, which is the same in every queue.
    pub id: JobId,
    /// The number of queues and streams that received the message.
    pub queues: u32,
}

/// The topics that a queue subscribes to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Subscribe {
    /// The queue; created if it does not exist.
    pub queue: QueueName,
    /// The topic patterns, in which `*` matches one word and `#` any number of words.
    pub topics: Vec<String>,
    /// A [filter](crate::filter) that messages must match. An empty filter matches all messages.
    pub filter: String,
    /// An expiry in milliseconds. The queue is deleted unless the subscription is renewed within this time.
    /// The value of the latest request applies. An expiry cannot be added to a queue that contains jobs.
    /// Defaults to never.
    pub expires_ms: Option<u64>,
    /// Whether the queue keeps its other topics. Otherwise an empty list unsubscribes it.
    pub keep_others: bool,
}

named_enum! {
    /// How an exchange routes messages to queues.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Deserialize)]
    pub enum ExchangeKind {
        /// Routes to the queues that are bound with exactly the message's routing key.
        Direct = "direct",
        /// Routes to all bound queues.
        Fanout = "fanout",
        /// Routes to the queues that are bound with a pattern that matches the routing key.
        Topic = "topic",
        /// Routes to the queues whose binding matches the message's headers.
        Headers = "headers",
    }
}

/// A binding of a queue to an exchange.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Binding {
    /// The exchange.
    pub exchange: String,
    /// The queue.
    pub queue: QueueName,
    /// The routing key, or a pattern for a topic exchange. A fanout exchange ignores it.
    #[serde(default)]
    pub routing_key: String,
    /// A [filter](crate::filter) that messages must match. An empty filter matches all messages.
    #[serde(default)]
    pub filter: String,
}

/// An exchange with its bindings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Exchange))]
pub struct ExchangeView {
    /// The name of the exchange.
    pub name: String,
    /// How the exchange routes messages: `topic`, `direct`, `fanout` or `headers`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub kind: ExchangeKind,
    /// The bindings from this exchange to queues and to other exchanges.
    pub bindings: Vec<BindingView>,
}

/// A binding from an exchange to a queue or to another exchange.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Binding))]
pub struct BindingView {
    /// The destination queue, or `None` if the destination is an exchange.
    pub queue: Option<QueueName>,
    /// The destination exchange, or `None` if the destination is a queue.
    pub to_exchange: Option<String>,
    /// The source exchange.
    pub exchange: String,
    /// The routing key or pattern of the binding.
    pub routing_key: String,
    /// The headers that the binding matches, as JSON text. Empty if there are none.
    pub headers: String,
    /// A filter that messages must match. An empty filter matches all messages.
    pub filter: String,
}

/// The bindings of a queue, and the settings with which it was declared.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QueueRoutingView {
    /// Whether a client has declared, subscribed or bound the queue.
    pub is_declared: bool,
    /// `classic` or `quorum`, if an AMQP client has declared it.
    pub queue_type: Option<String>,
    /// Whether the queue is exclusive to one AMQP connection.
    pub exclusive: bool,
    /// Whether the queue is deleted when its last consumer is cancelled.
    pub auto_delete: bool,
    /// Whether only one consumer at a time receives messages.
    pub single_active_consumer: bool,
    /// The queue is deleted after it has been unused for this many milliseconds.
    pub expires_ms: Option<u64>,
    /// Messages expire after they have waited for this many milliseconds.
    pub message_ttl_ms: Option<u64>,
    /// The maximum number of ready messages.
    pub max_length: Option<u64>,
    /// The maximum total size of the bodies of ready messages, in bytes.
    pub max_length_bytes: Option<u64>,
    /// The behaviour when a length limit is reached: `drop-head`, `reject-publish` or `reject-publish-dlx`.
    pub overflow: String,
    /// How often a message may be requeued by consumers.
    pub delivery_limit: Option<u32>,
    /// The exchange for dead letters. An empty name means the default exchange.
    pub dead_letter_exchange: Option<String>,
    /// The routing key for dead letters. With `None` they keep their own routing key.
    pub dead_letter_routing_key: Option<String>,
    /// The bindings that lead to the queue. The bindings from [`TOPIC_EXCHANGE`] are its subscriptions.
    pub bindings: Vec<BindingView>,
}

/// Selects the job events that a queue publishes on the exchange `windlass.events`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueEvents {
    /// An event is published when a job reaches one of these final states. An empty list turns events off.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<crate::requests::openapi::EndState>, inline))]
    pub states: BTreeSet<JobState>,
}

impl QueueEvents {
    /// Checks the states.
    ///
    /// # Errors
    /// `Invalid` if a state is not a final state.
    pub fn validate(&self) -> Result<(), ApiError> {
        let Some(state) = self.states.iter().find(|state| !state.is_final()) else { return Ok(()) };
        let text = format!("{state} is not a final state; use succeeded, dead, cancelled or expired");
        Err(ApiError::new(ErrorCode::Invalid, text))
    }
}

/// Returns whether a routing key matches a topic pattern, in which `*` matches one word and `#` any number of
/// words.
pub fn topic_matches(topic: &str, routing_key: &str) -> bool {
    fn words(text: &str) -> impl Iterator<Item = &str> {
        text.split('.').filter(|_| !text.is_empty())
    }
    let key: Vec<&str> = words(routing_key).collect();
    // `matched[n]` says whether the part of the topic read so far matches the first `n` words of the key.
    let mut matched = vec![false; key.len() + 1];
    matched[0] = true;
    for word in words(topic) {
        let mut next = vec![false; key.len() + 1];
        for count in 0..=key.len() {
            let with_last = count > 0 && matched[count - 1];
            next[count] = match word {
                "#" => matched[count] || count > 0 && next[count - 1],
                "*" => with_last,
                word => with_last && key[count - 1] == word,
            };
        }
        matched = next;
    }
    matched[key.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_match_word_by_word() {
        let matching = [
            ("orders.*.created", "orders.eu.created"),
            ("orders.#", "orders"),
            ("#.created", "orders.eu.created"),
            ("#", ""),
            ("", ""),
            ("a.#.b.#.c", "a.b.b.x.c"),
            ("a..b", "a..b"),
            ("a.*.b", "a..b"),
        ];
        for (topic, key) in matching {
            assert!(topic_matches(topic, key), "{topic:?} {key:?}");
        }
        let others = [
            ("orders.*", "orders"),
            ("orders.*", "orders.eu.created"),
            ("*", ""),
            ("a.#.b", "a.c"),
            ("a", "ab"),
        ];
        for (topic, key) in others {
            assert!(!topic_matches(topic, key), "{topic:?} {key:?}");
        }
    }
}
