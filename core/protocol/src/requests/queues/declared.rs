//! Defines the settings with which an AMQP client or a subscription declares a queue. The module
//! [`routing`](crate::routing) applies them to messages.

use serde::{Deserialize, Serialize};

/// The settings of a declared queue. The default has no limits.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QueueSettings {
    /// Whether an auto-delete queue survives a restart. Queues that are neither auto-delete nor exclusive
    /// always do.
    pub durable: bool,
    /// Whether only the declaring connection may use the queue. The queue is deleted when that connection
    /// closes.
    pub exclusive: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// The time to live of a message in milliseconds, or `None` for no limit.
    pub message_ttl_ms: Option<u64>,
    /// The time in milliseconds after which an unused queue is deleted, or `None` for never.
    pub expires_ms: Option<u64>,
    /// The highest message priority (`x-max-priority`). If it is `None`, a classic queue ignores AMQP
    /// priorities.
    #[serde(default)]
    pub max_priority: Option<u8>,
    /// The maximum number of ready messages.
    #[serde(default)]
    pub max_length: Option<u64>,
    /// The maximum total size of the ready messages' bodies, in bytes.
    #[serde(default)]
    pub max_length_bytes: Option<u64>,
    /// Whether new messages are refused when a length limit is reached. Otherwise messages are dropped from
    /// the head of the queue.
    #[serde(default)]
    pub refuses_beyond: bool,
    /// Whether refused messages are sent to the queue's dead-letter exchange.
    #[serde(default)]
    pub dead_letters_refused: bool,
    /// How often a consumer may return a message to the queue (`x-delivery-limit`).
    #[serde(default)]
    pub delivery_limit: Option<u32>,
    /// The destination for messages that expire, are rejected or are dropped.
    #[serde(default)]
    pub dead_letter: Option<DeadLetterTarget>,
    /// Whether the queue holds a Celery task until the time in its `eta` header, so that the task does not
    /// wait in a worker.
    #[serde(default)]
    pub holds_eta: bool,
    /// The queue type. It is `None` until an AMQP client declares the queue, and in records from versions
    /// that did not store it.
    #[serde(default)]
    pub queue_type: Option<QueueType>,
    /// Whether only one consumer at a time receives messages.
    #[serde(default)]
    pub single_active_consumer: bool,
    /// Whether `x-delivery-limit` was -1, which turns off the default limit of a quorum queue.
    #[serde(default)]
    pub has_unlimited_deliveries: bool,
}

/// The value of `x-queue-type`. Both types are stored in the same way; they differ in their defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueType {
    /// The default queue type.
    Classic,
    /// A queue that has priorities and a delivery limit by default.
    Quorum,
}

/// Where a queue sends its dead letters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterTarget {
    /// The exchange.
    pub exchange: String,
    /// The routing key for dead letters. `None` keeps the message's own key.
    pub routing_key: Option<String>,
}
