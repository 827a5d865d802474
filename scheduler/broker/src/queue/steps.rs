//! Sends commands about the steps of a job to its queue.

use windlass_core::id::{InvalidName, JobId, QueueName};
use windlass_core::queue::{Command, Reply};
use windlass_core::requests::ops::{
    Accepted, AwaitAny, EmitOutput, EndedWaits, JobWoken, SaveValue, StepSaved,
};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::step::{StepAction, StepCommand, StepOptions};
use windlass_core::wire::LeaseRef;

use super::{QueueRegistry, retry_while_busy, stale_lease};

/// Converts the outcome of creating a command.
pub(crate) fn valid_step(step: Result<StepCommand, InvalidName>) -> Result<Box<StepCommand>, ApiError> {
    step.map(Box::new).map_err(|error| ApiError::new(ErrorCode::Invalid, error.0))
}

/// Creates a command about a step, or returns `Invalid`.
pub(crate) fn step_command(name: String, action: StepAction) -> Result<Box<StepCommand>, ApiError> {
    valid_step(StepCommand::new(name, action))
}

impl QueueRegistry {
    /// Executes a command of a running job, if it is valid.
    pub(crate) async fn ask_leased<T: TryFrom<Reply, Error = ApiError>>(
        &self,
        lease: &LeaseRef,
        step: Result<StepCommand, InvalidName>,
    ) -> Result<T, ApiError> {
        let step = valid_step(step)?;
        let queue = self.find(&lease.queue).ok_or_else(|| stale_lease(lease.id))?;
        queue.request(|reply| Command::Step { reply, id: lease.id, known: None, step }).await
    }

    /// Applies an action that concerns a whole job. Returns 1, or 0 if it had no effect or the job is gone.
    pub(crate) async fn change_job(
        &self,
        queue: QueueName,
        id: JobId,
        action: StepAction,
    ) -> Result<u64, ApiError> {
        let (Some(queue), step) = (self.find(&queue), valid_step(StepCommand::unnamed(action))?) else {
            return Ok(0);
        };
        let command = |reply| Command::Step { reply, id, known: None, step: step.clone() };
        match retry_while_busy(|| queue.request(command)).await {
            Err(error) if error.code == ErrorCode::NotFound => Ok(0),
            count => count,
        }
    }

    pub(crate) async fn emit(&self, call: EmitOutput) -> Result<Accepted, ApiError> {
        let (lease, step) = (call.lease.clone(), StepCommand::unnamed(StepAction::Emit(call)));
        self.ask_leased::<u64>(&lease, step).await.map(|_| Accepted {})
    }

    pub(crate) async fn save_value(&self, call: SaveValue) -> Result<StepSaved, ApiError> {
        let SaveValue {
            lease,
            name,
            value,
            forget,
            abandon,
            close,
            keep_attempts,
            not_before_ms: not_before,
        } = call;
        let options =
            StepOptions { not_before, forget, keep_attempts, abandon, close, ..StepOptions::default() };
        let step = StepCommand::new(name, StepAction::Save(lease.token, value));
        self.ask_leased(&lease, step.and_then(|step| step.with_options(options))).await
    }

    pub(crate) async fn await_any(&self, call: AwaitAny) -> Result<EndedWaits, ApiError> {
        let AwaitAny { lease, waits, keep_running, keep_attempts, not_before_ms: not_before } = call;
        let options = StepOptions { not_before, keep_running, keep_attempts, ..StepOptions::default() };
        let step = StepCommand::unnamed(StepAction::Wait(lease.token, waits));
        self.ask_leased(&lease, step.and_then(|step| step.with_options(options))).await
    }

    pub(crate) async fn report_late_call(
        &self,
        lease: &LeaseRef,
        name: String,
    ) -> Result<JobWoken, ApiError> {
        Ok(JobWoken { count: self.ask_leased(lease, StepCommand::new(name, StepAction::LateCall)).await? })
    }
}
