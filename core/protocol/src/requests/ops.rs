//! Declares every operation with its arguments and its result. The ports, authorisation, the audit log and
//! the client library read its properties from here.
//!
//! ```
//! use windlass_protocol::requests::ops::{Call, Done, PauseQueue};
//!
//! fn result_type<C: Call>(_: C) -> Option<C::Output> { None }
//! let _: Option<Done> = result_type(PauseQueue { queue: "mail".parse().unwrap() });
//! ```
#![expect(missing_docs, reason = "the description of a row covers its obvious fields")]

#[macro_use]
mod define;

pub(crate) mod alerts;
mod budgets;
mod clock;
mod dead_letters;
mod declarations;
mod encoding;
mod group_limits;
mod output;
mod results;
mod schedules;
mod steps;
mod store;
mod table;
mod workers;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

pub use alerts::{AlertStatus, SetQueueAlerts, SilenceAlert};
pub use budgets::{
    BudgetGroup, BudgetMinute, BudgetUnit, BudgetView, BudgetWaiter, CorrectDraw, DeclareBudget,
    DrawFromBudget, Drawn, GroupWindow, RateView, SetBudget,
};
pub use clock::{AcceptClock, HeldData, ServerTime};
pub use dead_letters::{ReturnDeadLetters, ReturnedLetters};
pub use declarations::{
    DeclarationOutcome, DeclarationResult, DeclareQueue, GroupDeclaration, KindDeclaration, QueueDeclared,
};
pub use encoding::UnknownRequest;
pub use group_limits::ChangeGroupLimits;
pub use output::{EmitOutput, FollowJobs, FollowedJob, OutputPage, OutputPages};
pub use results::{EndedJobs, Response};
pub use schedules::{LastRuns, RunList};
pub use steps::{
    AwaitAny, EndedWaits, FailuresReset, GENERATED_KEY_PREFIX, JobWoken, OpenWait, Recipient, ResetFailures,
    SaveValue, SendSignal, SignalMode, StepSaved, is_chosen_key,
};
pub use store::StoreStatus;
pub use table::*;
pub use workers::{Demand, LimitWorker, LimitedWorkers};

use super::ApiError;
pub use super::queues::settings::ChangeQueueSettings;
pub use super::{Publish, PublishMany, ReadStream, StartRestore, Subscribe, SubscribeToStream};

/// The arguments of an operation. A [`Request`] is a call too, whose result is any [`Response`].
pub trait Call: Into<Request> {
    /// The result of the operation.
    type Output: Output;
}

/// The result of an operation.
pub trait Output: Into<Response> + Serialize {
    /// Takes the result out of a response.
    ///
    /// # Errors
    /// `Internal` if the response contains another type, which is a bug in the server.
    fn from_response(response: Response) -> Result<Self, ApiError>;
}

impl Call for Request {
    type Output = Response;
}

impl Output for Response {
    fn from_response(response: Response) -> Result<Response, ApiError> {
        Ok(response)
    }
}

impl Response {
    /// Takes the result out of the response.
    ///
    /// # Errors
    /// Fails like [`Output::from_response`].
    pub fn output<T: Output>(self) -> Result<T, ApiError> {
        T::from_response(self)
    }
}

/// The result of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct Done {
    /// The number of changed objects.
    pub count: u64,
}

/// The result of an operation that has nothing to return.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Accepted {}
