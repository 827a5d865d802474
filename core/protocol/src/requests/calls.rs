//! Defines the arguments and results of calls. A call is an operation that has the same JSON on the native
//! port and over HTTP, so its types can gain members.

pub(crate) mod alerts;
mod clock;
mod declarations;
mod encoding;
mod group_limits;
mod output;
mod runs;
mod schedules;
pub mod steps;
mod workers;

use std::collections::BTreeMap;

pub use super::SignalSent;
pub use alerts::{AlertStatus, GetAlerts, SetQueueAlerts, SilenceAlert, TestAlerts};
pub use clock::{AcceptClock, HeldData};
pub use declarations::{
    DeclarationOutcome, DeclarationResult, DeclareQueue, GroupDeclaration, KindDeclaration, QueueDeclared,
};
pub use encoding::{CallOutput, UnknownCall};
pub use group_limits::ChangeGroupLimits;
pub use output::{EmitOutput, FollowJobs, FollowedJob, OutputPage, OutputPages};
pub use runs::{AnnounceStop, ExplainDelay, GetTime, ServerTime};
pub use schedules::{LastRuns, ListLastRuns, ListRuns, RunList};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
pub use steps::{
    AwaitAny, CheckWaits, CheckedWaits, EndedWaits, FailuresReset, JobWoken, OpenWait, Recipient,
    ReportLateCall, ResetFailures, SaveValue, SendSignal, StepSaved,
};
pub use workers::{AnnounceBlock, Demand, GetDemand, LimitWorker, LimitedWorkers};

use super::Request;
use crate::access::Target;
pub use crate::access::table::Call;
use crate::id::QueueName;

/// The parts of a call that authorisation and the audit log need.
pub trait Arguments {
    /// Returns the object that the caller's token must cover.
    fn target(&self) -> Target<'_>;

    /// Returns the text that follows the target in the audit log. It must contain no secret.
    fn details(&self) -> String {
        String::new()
    }
}

/// Connects the arguments of a call with its result. The table of operations implements it.
pub trait Callable {
    /// The result. Its member `count`, if it has one, is recorded in the audit log.
    type Output: Serialize + DeserializeOwned;

    /// Returns the request for this call.
    fn into_request(self) -> Request;
}

/// The result of a call that has nothing to return.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Accepted {}

/// Returns the ready dead letters of a queue to the queues that they came from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ReturnDeadLetters {
    /// The queue that holds the dead letters.
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub queue: QueueName,
    /// Selects the dead letters, such as `kind:mail age<1h`. By default all are returned.
    #[serde(default)]
    pub filter: String,
    /// The maximum number to return. By default there is no limit.
    pub limit: Option<u64>,
    /// Whether to only count them. Defaults to `false`.
    #[serde(default)]
    pub dry_run: bool,
}

impl ReturnDeadLetters {
    /// Selects all dead letters in a queue.
    #[must_use]
    pub fn new(queue: QueueName) -> ReturnDeadLetters {
        ReturnDeadLetters { queue, filter: String::new(), limit: None, dry_run: false }
    }
}

impl Arguments for ReturnDeadLetters {
    fn target(&self) -> Target<'_> {
        Target::Queue(&self.queue)
    }

    fn details(&self) -> String {
        format!("{}{:.400}", if self.dry_run { "only counted " } else { "" }, self.filter)
    }
}

/// The dead letters that were returned, or would be.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ReturnedLetters {
    /// Their number.
    pub count: u64,
    /// Their number for each queue that received some.
    pub queues: BTreeMap<String, u64>,
    /// The number of matching jobs that stay where they are, for each reason.
    pub skipped: BTreeMap<String, u64>,
}
