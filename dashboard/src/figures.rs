//! Defines the figures that a [`Backend`](crate::Backend) provides besides its responses to requests.

use std::collections::HashMap;

use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{BackupStatus, LengthView};
use windlass_protocol::series::KindStats;
use windlass_protocol::time::Timestamp;

/// The figures of a namespace that only its metrics show.
#[derive(Debug, Default)]
pub struct MetricFigures {
    /// The usage of the length limits, for the given queues that have some.
    pub lengths: HashMap<QueueName, LengthView>,
    /// The milliseconds for which the jobs of the given queues may wait without a worker.
    pub acceptable_delays: HashMap<QueueName, u64>,
    /// The attempts since the start, in all queues.
    pub attempts: Vec<AttemptTotals>,
    /// The number of messages that were refused or dropped since the start, by reason.
    pub dropped_messages: Vec<(&'static str, u64)>,
}

/// The state of the backups of a namespace.
#[derive(Debug, Default)]
pub struct BackupFigures {
    /// The continuous backup, if there is one.
    pub continuous: Option<BackupStatus>,
    /// Why its last upload has failed.
    pub error: Option<String>,
    /// When a backup of the store was last read to its end.
    pub last_read_at: Option<Timestamp>,
}

/// The attempts of one kind of job in one queue since the server started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptTotals {
    /// The queue, or `None` for the sum of the queues that have no label of their own.
    pub queue: Option<QueueName>,
    /// The kind, or `*other` for the sum of the kinds that have no label of their own.
    pub kind: String,
    /// The outcomes and durations of the attempts.
    pub attempts: KindStats,
}

/// The messages that were published to one exchange since the server started.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ExchangeTraffic {
    /// The name of the exchange, which is empty for the default exchange.
    pub name: String,
    /// Messages per second over the last 10 to 15 seconds.
    pub rate: f64,
    /// The number of messages.
    pub published: u64,
    /// The number of messages that reached no queue.
    pub unrouted: u64,
    /// The last 20 routing keys that reached no queue, most recent first.
    pub unrouted_keys: Vec<UnroutedKey>,
}

/// A routing key that has reached no queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnroutedKey {
    /// The routing key.
    pub routing_key: String,
    /// The number of messages since the key was added to the list.
    pub messages: u64,
    /// When the last message was published.
    pub last_at: Timestamp,
}
