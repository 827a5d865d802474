//! Requests of HTTP workers: workers without a connection of their own, which can be written with curl.
//!
//! They do the same as a worker on the native port: fetch jobs and wait for them, renew the leases of running
//! jobs, and report results.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::id::{InvalidName, JobId, QueueName, WorkerId};
use crate::shown::is_plain_word;
use crate::store::Epoch;
use crate::wire::{Delivery, LeaseRef, ReportResult, Token, Verdict};

/// A lease and the worker that holds it. Its text, without the job's id, is what a worker sends back in all
/// requests about the job: `7.42.0f1e2d3c4b5a69788796a5b4c3d2e1f0.mail` consists of epoch, delivery, worker
/// and queue.
///
/// ```
/// use windlass_core::requests::HeldLease;
/// let id = "01890a5d-ac96-774b-bcce-b302099a8057".parse().unwrap();
/// let lease = HeldLease::from_text(id, "7.42.0f1e2d3c4b5a69788796a5b4c3d2e1f0.mail.eu/high").unwrap();
/// assert_eq!((lease.lease.queue.as_str(), lease.lease.token.delivery), ("mail.eu/high", 42));
/// assert_eq!(lease.to_text(), "7.42.0f1e2d3c4b5a69788796a5b4c3d2e1f0.mail.eu/high");
/// assert!(HeldLease::from_text(id, "7.42.mail").is_err());
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldLease {
    /// The worker.
    pub worker: WorkerId,
    /// The lease.
    pub lease: LeaseRef,
}

impl HeldLease {
    /// The text that proves the lease.
    #[must_use]
    pub fn to_text(&self) -> String {
        let Token { epoch, delivery } = self.lease.token;
        let worker = uuid::Uuid::from_bytes(self.worker.0);
        format!("{epoch}.{delivery}.{}.{}", worker.simple(), self.lease.queue.to_word())
    }

    /// Parses the text.
    ///
    /// # Errors
    /// A sentence for the caller, for any other text.
    pub fn from_text(id: JobId, text: &str) -> Result<HeldLease, InvalidName> {
        let broken =
            || InvalidName("the lease is not one that a fetch gave out; send it as it came".to_owned());
        let mut parts = text.splitn(4, '.');
        let mut next = || parts.next().ok_or_else(broken);
        let epoch: Epoch = next()?.parse().map_err(|_| broken())?;
        let delivery = next()?.parse().map_err(|_| broken())?;
        let worker = worker_from_text(next()?).map_err(|_| broken())?;
        let queue = QueueName::from_word(next()?).ok_or_else(broken)?;
        Ok(HeldLease { worker, lease: LeaseRef { queue, id, token: Token { epoch, delivery } } })
    }
}

impl QueueName {
    /// The name for use inside a lease or a cursor, which scripts paste into JSON and shell commands without
    /// quoting. A name with other characters than letters, digits and `_-.:/@` becomes `~` and its Base64.
    #[must_use]
    pub fn to_word(&self) -> String {
        match self.as_str() {
            name if is_plain_word(name) => name.to_owned(),
            name => format!("~{}", URL_SAFE_NO_PAD.encode(name)),
        }
    }

    /// Reverses [`QueueName::to_word`]. Returns `None` if the word does not stand for a valid name.
    #[must_use]
    pub fn from_word(word: &str) -> Option<QueueName> {
        match word.strip_prefix('~') {
            Some(encoded) => {
                QueueName::new(std::str::from_utf8(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?).ok()
            }
            None => word.parse().ok(),
        }
    }
}

/// A worker's id as a UUID; its `Display` form is shortened.
#[must_use]
pub fn worker_to_text(worker: WorkerId) -> String {
    uuid::Uuid::from_bytes(worker.0).to_string()
}

/// Parses a worker's id from a UUID.
///
/// # Errors
/// A sentence for the caller.
pub fn worker_from_text(text: &str) -> Result<WorkerId, InvalidName> {
    uuid::Uuid::from_str(text).map(|uuid| WorkerId(*uuid.as_bytes())).map_err(|_| {
        InvalidName("a worker is named by a UUID: the one that its first fetch was answered with".to_owned())
    })
}

/// An HTTP worker's description of itself. All fields are optional.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HttpWorkerInfo {
    /// Id of the process. Defaults to a new one, which the response contains.
    pub id: Option<WorkerId>,
    /// A name for people.
    pub name: String,
    /// Host it runs on.
    pub host: String,
    /// Process id on that host.
    pub pid: u32,
    /// Name and version of the client.
    pub client: String,
    /// Job kinds that it has handlers for. It gets only these, or all if the list is empty.
    pub kinds: Vec<String>,
    /// Its labels. Jobs that need others go to another worker.
    pub labels: Vec<String>,
}

/// Fetches jobs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchJobs {
    /// The worker.
    pub worker: HttpWorkerInfo,
    /// Queues with weights. In strict order the weights are ignored, and earlier queues go first.
    pub queues: Vec<(QueueName, u32)>,
    /// Whether a later queue is only served when all earlier ones are empty.
    pub strict: bool,
    /// 1 to [`crate::limits::FETCH_JOBS_MAX`] jobs.
    pub count: u32,
    /// How long to wait for the first one, at most [`crate::limits::FETCH_WAIT_MS_MAX`].
    pub wait_ms: u64,
    /// How long a lease is valid without a heartbeat. Defaults to the node's lease time.
    pub lease_ms: Option<u64>,
}

/// A request of an HTTP worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkRequest {
    /// Fetch jobs. Answer: [`WorkResponse::Fetched`], empty after a timeout.
    Fetch(FetchJobs),
    /// Report the end of an attempt. Answer: [`WorkResponse::Reported`], when durable.
    Report {
        /// The lease.
        lease: HeldLease,
        /// The result.
        verdict: Verdict,
    },
    /// Renew the leases of running jobs, all of one worker. Answer: [`WorkResponse::Standing`].
    Heartbeat {
        /// The leases, 1 to [`crate::limits::HEARTBEAT_LEASES_MAX`].
        leases: Vec<HeldLease>,
    },
    /// Report progress, which also renews the lease. Answer: [`WorkResponse::Standing`] with this lease.
    Progress {
        /// The lease.
        lease: HeldLease,
        /// 0 to 100.
        percent: u8,
        /// For people.
        message: String,
    },
    /// The worker stops for good; its remaining jobs are delivered to others. Answer: [`WorkResponse::Left`].
    Leave {
        /// The worker.
        worker: WorkerId,
    },
}

/// State of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseStatus {
    /// It is valid.
    Held,
    /// It is valid, and the job should be cancelled.
    Cancelled,
    /// It has ended: another worker has the job, or it is gone.
    Lost,
}

/// The response to an HTTP worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkResponse {
    /// Jobs.
    Fetched(Fetched),
    /// Whether the report was accepted.
    Reported(ReportResult),
    /// State of each lease, in order.
    Standing {
        /// One each.
        leases: Vec<LeaseStatus>,
        /// How long they are valid from now.
        lease_ms: u64,
    },
    /// The worker is removed.
    Left,
}

/// Jobs for a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    /// The worker, for its next requests.
    pub worker: WorkerId,
    /// The jobs.
    pub jobs: Vec<Delivery>,
    /// How long a lease is valid without a heartbeat.
    pub lease_ms: u64,
    /// How often to send a heartbeat.
    pub heartbeat_ms: u64,
}
