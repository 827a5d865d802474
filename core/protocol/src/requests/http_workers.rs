//! Defines the requests of HTTP workers. These workers have no permanent connection and can be written with
//! curl.
//!
//! HTTP workers can do the same as workers on the native port: wait for jobs and fetch them, renew the leases
//! of running jobs, and report results.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::id::{InvalidName, JobId, QueueName, WorkerId};
use crate::requests::leases::{Delivery, LeaseRef, ReportResult, Verdict};
use crate::requests::{ApiError, ErrorCode};
use crate::shown::is_plain_word;
use crate::store::Epoch;
use crate::store::token::Token;

/// A lease and the worker that holds it.
///
/// The worker sends the lease as text in every request about the job. The text consists of the epoch, the
/// delivery number, the worker and the queue, but not the job's id:
/// `7.42.0f1e2d3c4b5a69788796a5b4c3d2e1f0.mail`.
///
/// ```
/// use windlass_protocol::requests::HeldLease;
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
    /// Returns the text form of the lease.
    pub fn to_text(&self) -> String {
        let Token { epoch, delivery } = self.lease.token;
        let worker = uuid::Uuid::from_bytes(self.worker.0);
        format!("{epoch}.{delivery}.{}.{}", worker.simple(), self.lease.queue.to_word())
    }

    /// Parses the text form of a lease for the job `id`.
    ///
    /// # Errors
    /// [`InvalidName`] if the text is not a lease.
    pub fn from_text(id: JobId, text: &str) -> Result<HeldLease, InvalidName> {
        let broken =
            || InvalidName("the lease is malformed; send it exactly as the fetch returned it".to_owned());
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
    /// Encodes the name for use inside a lease or a cursor, which scripts paste into JSON and shell commands
    /// without quoting. A name that contains characters other than letters, digits and `_-.:/@` becomes `~`
    /// followed by the name in Base64.
    pub fn to_word(&self) -> String {
        match self.as_str() {
            name if is_plain_word(name) => name.to_owned(),
            name => format!("~{}", URL_SAFE_NO_PAD.encode(name)),
        }
    }

    /// Reverses [`QueueName::to_word`]. Returns `None` if the word does not encode a valid name.
    pub fn from_word(word: &str) -> Option<QueueName> {
        match word.strip_prefix('~') {
            Some(encoded) => {
                QueueName::new(std::str::from_utf8(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?).ok()
            }
            None => word.parse().ok(),
        }
    }
}

/// Formats a worker's id as a full UUID. The `Display` form is shortened.
pub fn worker_to_text(worker: WorkerId) -> String {
    uuid::Uuid::from_bytes(worker.0).to_string()
}

/// Parses a worker's id from a UUID.
///
/// # Errors
/// [`InvalidName`] if the text is not a UUID.
pub fn worker_from_text(text: &str) -> Result<WorkerId, InvalidName> {
    uuid::Uuid::from_str(text).map(|uuid| WorkerId(*uuid.as_bytes())).map_err(|_| {
        InvalidName(
            "the worker id must be a UUID; use the one from the response to the worker's first fetch"
                .to_owned(),
        )
    })
}

/// An HTTP worker's description of itself. All fields are optional.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HttpWorkerInfo {
    /// The worker's id. With `None`, the server generates an id and returns it in the response.
    pub id: Option<WorkerId>,
    /// A human-readable name.
    pub name: String,
    /// The host that the worker runs on.
    pub host: String,
    /// The worker's process id.
    pub pid: u32,
    /// Name and version of the client.
    pub client: String,
    /// The job kinds that the worker has handlers for. It receives only these kinds, or all kinds if the list
    /// is empty.
    pub kinds: Vec<String>,
    /// The worker's labels. It does not receive jobs that need other labels.
    pub labels: Vec<String>,
}

/// The side that enforces the timeouts of attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timeouts {
    /// The server ends an attempt at its timeout.
    Server,
    /// The server accepts late reports, and ends an attempt only
    /// [far beyond](crate::limits::TIMEOUT_OVERRUN_MS) its timeout.
    Worker,
}

/// Fetches jobs. The result has none after the wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchJobs {
    /// The worker.
    pub worker: HttpWorkerInfo,
    /// The queues with their weights. With `strict`, the weights are ignored and earlier queues go first.
    pub queues: Vec<(QueueName, u32)>,
    /// Whether a later queue is only served when all earlier ones are empty.
    pub strict: bool,
    /// The maximum number of jobs to fetch, from 1 to [`crate::limits::FETCH_JOBS_MAX`].
    pub count: u32,
    /// How long to wait for the first job. At most [`crate::limits::FETCH_WAIT_MS_MAX`].
    pub wait_ms: u64,
    /// How long a lease is valid without a heartbeat. Defaults to the node's lease time.
    pub lease_ms: Option<u64>,
    /// The number of free slots to show during the wait, if that is more than `count`.
    pub free_slots: u32,
    /// The side that enforces timeouts.
    pub timeouts: Timeouts,
}

/// Reports the outcomes of attempts of one worker in one queue, which are committed together. The result says
/// for each whether it was accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportOutcomes {
    /// The worker.
    pub worker: WorkerId,
    /// The queue.
    pub queue: QueueName,
    /// The job id, lease token and outcome of each attempt. At most [`crate::limits::HTTP_REPORTS_MAX`].
    pub outcomes: Vec<(JobId, Token, Verdict)>,
    /// The side that enforces timeouts.
    pub timeouts: Timeouts,
}

/// Renews the leases of running jobs, which must all belong to one worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenewLeases {
    /// The leases, 1 to [`crate::limits::HEARTBEAT_LEASES_MAX`].
    pub leases: Vec<HeldLease>,
    /// The side that enforces timeouts.
    pub timeouts: Timeouts,
}

/// Reports progress, which also renews the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportProgress {
    /// The lease.
    pub lease: HeldLease,
    /// The progress in percent, from 0 to 100.
    pub percent: u8,
    /// A human-readable description of the progress.
    pub message: String,
    /// The side that enforces timeouts.
    pub timeouts: Timeouts,
}

/// Unregisters a worker. Its remaining jobs are delivered to other workers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leave {
    /// The worker.
    pub worker: WorkerId,
    /// Set by a supervisor whose worker has crashed. The jobs then count as lost.
    pub crash: Option<Crash>,
}

/// A supervisor's description of the crash of its worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Crash {
    /// The reason, which is recorded in the history of each job.
    pub reason: String,
    /// The jobs that the worker has started. Its other jobs are released. By default all count as lost.
    pub started: Option<Vec<JobId>>,
}

/// State of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseStatus {
    /// The lease is valid.
    Held,
    /// The lease is valid, but the worker should cancel the job.
    Cancelled,
    /// The lease has ended, because another worker has the job or the job no longer exists.
    Lost,
}

/// The state of the leases in a heartbeat or progress report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Renewed {
    /// The state of each lease, in the order of the request.
    pub leases: Vec<LeaseStatus>,
    /// How long the leases are valid from now, in milliseconds.
    pub lease_ms: u64,
}

/// Jobs for a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    /// The worker's id, which it sends with its next requests.
    pub worker: WorkerId,
    /// The jobs.
    pub jobs: Vec<Delivery>,
    /// How long a lease is valid without a heartbeat.
    pub lease_ms: u64,
    /// How often to send a heartbeat.
    pub heartbeat_ms: u64,
}

/// The arguments of an operation of HTTP workers. These operations have no frames, so they are not in the
/// [table](super::ops).
pub trait WorkCall: Into<WorkRequest> {
    /// The result of the operation.
    type Output;

    /// Takes the result out of a response.
    ///
    /// # Errors
    /// `Internal` if the response belongs to another operation, which is a bug in the server.
    fn output(response: WorkResponse) -> Result<Self::Output, ApiError>;
}

macro_rules! work {
    ($($variant:ident($arguments:ty) -> $output:ty;)+) => {
        /// Any operation of an HTTP worker.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum WorkRequest {
            $(#[doc = concat!("See [`", stringify!($arguments), "`].")] $variant($arguments),)+
        }

        /// The result of the [`WorkRequest`] with the same variant.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum WorkResponse {
            $(#[doc = concat!("See [`", stringify!($arguments), "`].")] $variant($output),)+
        }

        $(impl From<$arguments> for WorkRequest {
            fn from(arguments: $arguments) -> WorkRequest {
                WorkRequest::$variant(arguments)
            }
        }

        impl WorkCall for $arguments {
            type Output = $output;

            fn output(response: WorkResponse) -> Result<$output, ApiError> {
                match response {
                    WorkResponse::$variant(result) => Ok(result),
                    _ => Err(ApiError::new(ErrorCode::Internal, "the result has the wrong type")),
                }
            }
        })+
    };
}

work! {
    Fetch(FetchJobs) -> Fetched;
    Report(ReportOutcomes) -> Vec<ReportResult>;
    Heartbeat(RenewLeases) -> Renewed;
    Progress(ReportProgress) -> Renewed;
    Leave(Leave) -> ();
}
