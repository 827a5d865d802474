//! Handles the requests about the steps and signals of a job.

mod reasons;
mod resets;

use windlass_core::access::{Caller, Grant, Operation};
use windlass_core::id::JobId;
use windlass_core::limits;
use windlass_core::queue::Command;
use windlass_core::requests::ops::{
    AwaitAny, Done, OpenWait, Recipient, SendSignal, SignalMode, UnknownRequest,
};
use windlass_core::requests::{ApiError, ErrorCode, JobView, SignalSent, StepPage, StepView, TooLate};
use windlass_core::shown::shown;
use windlass_core::step::{
    Receipt, SECOND_SIGNAL, SERIES_ADVANCED, StepAction, StepCommand, StepOptions, StepOwner, first_signal,
};
use windlass_core::wire::LeaseRef;
use windlass_core::workflow::end_signal_name;

use super::DispatcherParts;
use super::updates::no_holder;
use super::workflows::page_size;
use crate::access::rights::check_queues;
use crate::queue::{
    Op, Purpose, QueueHandle, Wanted, next_request, stale_lease, step_command, unreadable, valid_step,
};
use crate::store::writer::StoreWriter;

/// Returns the idempotency key of a signal as the HTTP libraries send it, so that a repetition is recognised
/// whichever client sends it. They hash a key that a header cannot carry unchanged.
fn as_in_header(key: String) -> String {
    let is_printable = key.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
    let fits =
        is_printable && key.len() <= limits::IDEMPOTENCY_KEY_BYTES_MAX && key.trim_matches([' ', '"']) == key;
    if fits { key } else { JobId::derived(key).to_string() }
}

impl DispatcherParts {
    pub(super) async fn list_steps(
        &self,
        wanted: Wanted<'_>,
        cursor: Option<String>,
        limit: Option<u32>,
    ) -> Result<StepPage, ApiError> {
        let limit = page_size(limit, limits::PAGE_MAX)?;
        let (queue, job) = self.registry.find_job(wanted, Purpose::Read).await?;
        if job.meta.run.steps.is_none() {
            return Ok(StepPage::default());
        }
        // The job may have been delivered again before the last step of its previous run became durable.
        queue.ask::<u64>(Op::Flush).await?;
        let owner = owner_of(&queue, &job);
        let page =
            self.writer.read(move |store| owner.page(store, cursor.as_deref().unwrap_or_default(), limit));
        page.await.map_err(unreadable)
    }

    /// Makes a cancellation wake the job. If a cancellation has already woken it, the job is suspended until
    /// the children that were cancelled with it have ended.
    pub(super) async fn wake_on_cancel(&self, lease: &LeaseRef) -> Result<Done, ApiError> {
        let step = StepCommand::unnamed(StepAction::WakeOnCancel(lease.token));
        let woken: Option<Box<JobView>> = self.registry.ask_leased(lease, step).await?;
        let mut last = None;
        while let Some(woken) = &woken
            && let Some(children) = self.workflows().ending_children(woken).await?
        {
            let wait = OpenWait::new(end_signal_name(children), Vec::new(), None);
            if self.registry.await_any(AwaitAny::new(lease.clone(), vec![wait])).await?.ended.is_empty() {
                return Err(stale_lease(lease.id));
            }
            // The wait has ended although these children have not, so a user has sent the signal to end it.
            if last.replace(children) == Some(children) {
                break;
            }
        }
        Ok(Done { count: 1 })
    }

    /// Returns the error for a request that this server cannot read. If a worker has sent it for a job, that
    /// job's lease ends first, so that the worker cannot go on without the request's effect.
    pub(super) async fn refuse_unknown(&self, caller: &Caller, request: UnknownRequest) -> ApiError {
        // This is how operators find the programs that they have yet to rebuild.
        if request.error.code == ErrorCode::Unsupported
            && let Some(suppressed) = self.budget.violation_log.pass()
        {
            let (who, from, error) = (&caller.name, &caller.from, shown(&request.error.message));
            tracing::warn!(%who, %from, %error, suppressed, "a client has sent an unsupported request");
        }
        if let Some(lease) = request.lease()
            && check_queues(caller, Operation::Report, [&lease.queue]).is_ok()
        {
            let reason = format!("the job needs a current worker, because {}", request.error.message);
            let step = StepCommand::unnamed(StepAction::Withdraw(lease.token, reason));
            // A worker repeats its request after an error such as `Busy`, and the job is then withdrawn.
            if let Err(error) = self.registry.ask_leased::<u64>(&lease, step).await
                && error.code.is_retryable()
            {
                return error;
            }
        }
        request.error
    }

    pub(super) async fn send_signal(
        &self,
        grant: &Grant,
        mut call: SendSignal,
    ) -> Result<SignalSent, ApiError> {
        call.key = call.key.map(as_in_header);
        let SendSignal { name, value, key, turn, mode, .. } = call.clone();
        let action = match mode {
            SignalMode::Single => StepAction::Signal { value, is_from_children: false },
            SignalMode::Append => StepAction::Append(value),
            SignalMode::Replace => StepAction::Replace(value),
        };
        let options = StepOptions { key, turn, ..StepOptions::default() };
        let step = valid_step(StepCommand::new(name, action).and_then(|step| step.with_options(options)))?;
        match &call.to {
            Recipient::Job(id, queue) => {
                self.signal_job(Wanted { id: *id, queue: queue.as_ref(), grant }, &call, step).await
            }
            Recipient::Node(node) => self.signal_node(grant, node, &call, step).await,
            Recipient::Unique(name, key) => {
                let not_held = || no_holder(name);
                let queue = self.registry.find(name).ok_or_else(not_held)?;
                let holder = queue.ask_job(Command::FindByKey { reply: next_request(), key: *key }).await?;
                // Without a holder, the signal goes to an id that no job has, so only its receipt is found.
                let id = holder.map_or_else(|| JobId::derived(key.0), |job| job.id);
                let sent = self.signal_job(Wanted { id, queue: Some(name), grant }, &call, step).await;
                sent.map_err(|error| if error.code == ErrorCode::NotFound { not_held() } else { error })
            }
        }
    }

    /// Stores, appends or replaces a signal with the command `step`.
    pub(super) async fn signal_job(
        &self,
        wanted: Wanted<'_>,
        signal: &SendSignal,
        mut step: Box<StepCommand>,
    ) -> Result<SignalSent, ApiError> {
        let (SendSignal { name, mode, value, .. }, id) = (signal, wanted.id);
        step.set_receipt(Receipt::of(signal, id));
        let (queue, job) = match self.registry.find_job(wanted, Purpose::Change).await {
            Ok((queue, job)) => (queue, Some(job)),
            // The receipt of a signal can outlive its job.
            Err(error) if error.code == ErrorCode::NotFound && wanted.queue.is_some() => {
                (self.registry.queue_of_job(wanted).await?, None)
            }
            Err(error) => return Err(error),
        };
        if let Some(job) = job.as_ref().filter(|_| *mode == SignalMode::Single)
            && self.workflows().children_of(job, name).await.is_some()
        {
            let text = format!("job {id} gets {name:?} from the jobs that it has started, not from a signal");
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let mut stored = SERIES_ADVANCED;
        while stored == SERIES_ADVANCED {
            stored =
                queue.request(|reply| Command::Step { reply, id, known: None, step: step.clone() }).await?;
        }
        if stored == SECOND_SIGNAL {
            let text = format!(
                "job {id} already has another signal {name:?}, and reads only the first; use a series for several"
            );
            return Err(ApiError::too_late(TooLate::AlreadySignalled, text));
        }
        if let Some(job) = job.filter(|_| *mode == SignalMode::Replace) {
            change_waits(&self.writer, &queue, &job, name, StepAction::Replace(first_signal(name, value)))
                .await?;
        }
        Ok(SignalSent { duplicate: stored == 0 })
    }
}

fn owner_of(queue: &QueueHandle, job: &JobView) -> StepOwner {
    StepOwner { queue: queue.keys_no(), job: job.id, enqueued_at: job.enqueued_at }
}

/// Applies an action to each wait that has taken `signal` as the first of several signals. Such a wait stores
/// a copy of the signal, which must change with the original.
async fn change_waits(
    writer: &StoreWriter,
    queue: &QueueHandle,
    job: &JobView,
    signal: &str,
    action: StepAction,
) -> Result<(), ApiError> {
    for (wait, _) in taken_signals(writer, queue, job).await?.into_iter().filter(|it| it.1 == signal) {
        let step = step_command(wait, action.clone())?;
        queue.request::<u64>(|reply| Command::Step { reply, id: job.id, known: None, step }).await?;
    }
    Ok(())
}

/// Returns the names of the job's waits for the first of several signals, each with the signal it took.
async fn taken_signals(
    writer: &StoreWriter,
    queue: &QueueHandle,
    job: &JobView,
) -> Result<Vec<(String, String)>, ApiError> {
    pick_steps(writer, queue, job, |it| {
        it.taken_signal().filter(|signal| *signal != it.name).map(|signal| (it.name, signal))
    })
    .await
}

/// Reads all steps of a job, and returns the values that `pick` finds in them.
async fn pick_steps<T>(
    writer: &StoreWriter,
    queue: &QueueHandle,
    job: &JobView,
    pick: impl Fn(StepView) -> Option<T>,
) -> Result<Vec<T>, ApiError> {
    let owner = owner_of(queue, job);
    let (mut cursor, mut picked) = (Some(String::new()), Vec::new());
    while let Some(from) = cursor {
        let page = writer.read(move |store| owner.page(store, &from, limits::PAGE_MAX as usize));
        let StepPage { steps, next, .. } = page.await.map_err(unreadable)?;
        picked.extend(steps.into_iter().filter_map(&pick));
        cursor = next;
    }
    Ok(picked)
}
