//! Sends a running job's commands about its steps to the job's queue.

use windlass_core::id::InvalidName;
use windlass_core::queue::{Command, Reply};
use windlass_core::requests::ops::{
    Accepted, AwaitAny, CheckWaits, CheckedWaits, EmitOutput, EndedWaits, JobWoken, ReportLateCall,
    SaveValue, StepSaved,
};
use windlass_core::requests::{ApiError, ErrorCode, Response, ops};
use windlass_core::step::{StepAction, StepCommand, StepOptions};
use windlass_core::wire::LeaseRef;

use super::{QueueRegistry, stale_lease};

fn invalid(error: InvalidName) -> ApiError {
    ApiError::new(ErrorCode::Invalid, error.0)
}

/// Creates a command about a step, or returns `Invalid`.
pub(crate) fn step_command(name: String, action: StepAction) -> Result<Box<StepCommand>, ApiError> {
    StepCommand::new(name, action).map(Box::new).map_err(invalid)
}

impl QueueRegistry {
    /// Executes an action of a running job on one of its steps.
    pub(crate) async fn under_lease(
        &self,
        lease: &LeaseRef,
        name: String,
        action: StepAction,
    ) -> Result<Response, ApiError> {
        let is_wait = matches!(action, StepAction::Wait { .. } | StepAction::WaitForFirst { .. });
        let step = step_command(name, action)?;
        match is_wait {
            true => self.ask_leased(lease, step).await.map(Response::Step),
            false => self.ask_leased(lease, step).await.map(|count| Response::Done(ops::Done { count })),
        }
    }

    pub(crate) async fn ask_leased<T>(&self, lease: &LeaseRef, step: Box<StepCommand>) -> Result<T, ApiError>
    where
        T: TryFrom<Reply, Error = ApiError>,
    {
        let queue = self.find(&lease.queue).ok_or_else(|| stale_lease(lease.id))?;
        queue.request(|reply| Command::Step { reply, id: lease.id, known: None, step }).await
    }

    pub(crate) async fn emit(&self, call: EmitOutput) -> Result<Accepted, ApiError> {
        let (lease, step) = (call.lease.clone(), StepCommand::emit(call).map_err(invalid)?);
        self.ask_leased::<u64>(&lease, Box::new(step)).await.map(|_| Accepted::default())
    }

    pub(crate) async fn save_value(&self, call: SaveValue) -> Result<StepSaved, ApiError> {
        let (token, value) = (call.lease.token, call.value);
        let action = match call.forget {
            Some(forgotten) => StepAction::SaveAndForget(token, value, forgotten),
            None => StepAction::Save(token, value),
        };
        let mut step = step_command(call.name, action)?;
        step.set_options(StepOptions {
            keep_attempts: call.keep_attempts,
            abandon: call.abandon,
            close: call.close,
            ..StepOptions::default()
        })
        .map_err(invalid)?;
        step.set_not_before(call.not_before_ms);
        self.ask_leased(&call.lease, step).await
    }

    pub(crate) async fn await_any(&self, call: AwaitAny) -> Result<EndedWaits, ApiError> {
        let mut step = StepCommand::wait_for_any(call.lease.token, call.waits).map_err(invalid)?;
        let options = StepOptions { keep_attempts: call.keep_attempts, ..StepOptions::default() };
        step.set_options(options).map_err(invalid)?;
        step.set_not_before(call.not_before_ms);
        Ok(EndedWaits { ended: self.ask_leased(&call.lease, Box::new(step)).await? })
    }

    pub(crate) async fn check_waits(&self, call: CheckWaits) -> Result<CheckedWaits, ApiError> {
        let mut step = StepCommand::check_waits(call.lease.token, call.waits).map_err(invalid)?;
        step.set_not_before(call.not_before_ms);
        self.ask_leased(&call.lease, Box::new(step)).await
    }

    pub(crate) async fn report_late_call(&self, call: ReportLateCall) -> Result<JobWoken, ApiError> {
        let step = StepCommand::late_call(call.name).map_err(invalid)?;
        let mut woken = JobWoken::default();
        woken.count = self.ask_leased(&call.lease, Box::new(step)).await?;
        Ok(woken)
    }
}
