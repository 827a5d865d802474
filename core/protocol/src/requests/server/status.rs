//! Defines the responses that describe what needs attention, one queue, and the open connections.

use serde::{Deserialize, Serialize};

use crate::id::{JobId, QueueName};
use crate::names::named_enum;
use crate::requests::{FailureId, QueueView};
use crate::time::Timestamp;

named_enum! {
    /// What an alert is about, most urgent first.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    #[non_exhaustive]
    pub enum AlertCode {
        /// The store, a certificate or an outbox has a problem.
        Server = "server",
        /// Jobs are ready, but no worker serves their queue.
        NoWorker = "no_worker",
        /// Jobs are ready, but their queue is paused.
        Paused = "paused",
        /// A job has been ready for five minutes or more, or has waited long for a budget.
        Wait = "wait",
        /// A queue refuses jobs because of its length limits, or the quota or the disk is nearly used up.
        Full = "full",
        /// Jobs have died recently, or a queue holds dead letters.
        Failure = "failure",
        /// A schedule does not fire as planned, or its last run has failed.
        Schedule = "schedule",
        /// A message has reached no queue in the last ten minutes.
        Unrouted = "unrouted",
        /// A reader of a stream has missed messages, or the streams are larger than advised.
        Stream = "stream",
        /// A workflow is dead, or cannot go on by itself.
        Workflow = "workflow",
    }
}

/// Something that needs the attention of an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Alert {
    /// `server`, `no_worker`, `paused`, `wait`, `full`, `failure`, `schedule`, `unrouted`, `stream` or
    /// `workflow`. Later versions may add codes.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub code: AlertCode,
    /// What is wrong, as an English sentence.
    pub text: String,
    /// The queue that it concerns.
    pub queue: Option<QueueName>,
    /// The job that blocks others, or that has run for a long time.
    pub job: Option<JobId>,
    /// The failure that it concerns.
    pub failure: Option<FailureId>,
}

impl Alert {
    /// Creates an alert that refers to no queue, job or failure.
    pub fn new(code: AlertCode, text: String) -> Alert {
        Alert { code, text, queue: None, job: None, failure: None }
    }
}

/// A queue, with the reason why its jobs wait.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QueueStatus {
    /// The counts and rates of the queue.
    pub queue: QueueView,
    /// Why the oldest ready job is not running, unless it only waits for a free worker.
    pub waits_because: Option<String>,
    /// The change of the number of ready jobs per minute over the last minute, or null if the server has
    /// only just started.
    pub growth_per_minute: Option<f64>,
}

impl QueueStatus {
    /// Estimates how long the queue needs to become empty, in milliseconds. Returns `None` unless it shrinks.
    pub fn empty_in_ms(&self) -> Option<u64> {
        let ready = self.queue.ready();
        let shrinks = -self.growth_per_minute.filter(|growth| *growth <= -1.0)?;
        Some((ready as f64 / shrinks * 60_000.0) as u64)
    }
}

impl QueueView {
    /// Returns the number of ready jobs.
    #[doc(hidden)]
    pub fn ready(&self) -> u64 {
        self.counts.get(&crate::job::JobState::Ready).copied().unwrap_or(0)
    }

    /// Returns whether the ready jobs only wait for the end of the queue's
    /// [delay](crate::routing::QueueSettings::delay_ms), and so need no worker.
    pub fn only_delays(&self, delay_ms: Option<u64>) -> bool {
        const LATE_MS: u64 = 60_000;
        self.workers == 0 && delay_ms.is_some_and(|ms| self.oldest_wait_ms <= ms.saturating_add(LATE_MS))
    }
}

/// An open connection of the native, Faktory or AMQP port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Connection))]
pub struct ConnectionView {
    /// `native`, `faktory` or `amqp`.
    pub protocol: String,
    /// The client's address.
    pub address: String,
    /// The client's library and version, and the name that it has given its connection.
    pub client: String,
    /// The name of the access token. It is null without a token, and for callers that may not read the audit
    /// log.
    pub token: Option<String>,
    /// When the client connected.
    pub connected_at: Timestamp,
    /// Whether the client takes jobs, so that it is also in the list of workers.
    pub worker: bool,
}
