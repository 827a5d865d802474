//! Handles the requests about the steps and signals of a job.

mod reasons;
mod resets;

use windlass_core::access::Grant;
use windlass_core::job::{ON_CANCEL, steps_in};
use windlass_core::limits;
use windlass_core::queue::Command;
use windlass_core::requests::ops::{Recipient, SendSignal};
use windlass_core::requests::{
    ApiError, ErrorCode, JobView, Response, SignalSent, StepPage, StepState, StepView, ops,
};
use windlass_core::step::{SERIES_ADVANCED, StepAction, StepOptions, StepOwner, first_signal};
use windlass_core::wire::LeaseRef;
use windlass_core::workflow::end_signal_name;

use super::workflows::page_size;
use super::{DispatcherParts, wrong_response};
use crate::queue::{Op, Purpose, QueueHandle, Wanted, stale_lease, step_command, unreadable};
use crate::store::writer::StoreWriter;

impl DispatcherParts {
    pub(super) async fn list_steps(
        &self,
        wanted: Wanted<'_>,
        cursor: Option<String>,
        limit: Option<u32>,
    ) -> Result<Response, ApiError> {
        let limit = page_size(limit, limits::PAGE_MAX)?;
        let (queue, job) = self.registry.find_job(wanted, Purpose::Read).await?;
        if steps_in(&job.headers).is_none() {
            return Ok(Response::Steps(StepPage::default()));
        }
        // The job may have been delivered again before the last step of its previous run became durable.
        queue.ask::<u64>(Op::Flush).await?;
        let owner = owner_of(&queue, &job);
        let page =
            self.writer.read(move |store| owner.page(store, cursor.as_deref().unwrap_or_default(), limit));
        page.await.map(Response::Steps).map_err(unreadable)
    }

    /// Makes a cancellation wake the job. If a cancellation has already woken it, the job is suspended until
    /// the children that were cancelled with it have ended.
    pub(super) async fn wake_on_cancel(&self, lease: &LeaseRef) -> Result<Response, ApiError> {
        let (id, token) = (lease.id, lease.token);
        let step = step_command(ON_CANCEL.to_owned(), StepAction::WakeOnCancel(token))?;
        let woken: Option<Box<JobView>> = self.registry.ask_leased(lease, step).await?;
        let mut last = None;
        while let Some(woken) = &woken
            && let Some(children) = self.workflows().ending_children(woken).await?
        {
            let wait = StepAction::Wait { token, timeout_ms: None };
            match self.registry.under_lease(lease, end_signal_name(children), wait).await? {
                Response::Step(step) if step.state == StepState::Suspended => return Err(stale_lease(id)),
                // The wait has ended although these children have not, so a user has sent the signal to end
                // it.
                _ if last.replace(children) == Some(children) => break,
                _ => {}
            }
        }
        Ok(Response::Done(ops::Done { count: 1 }))
    }

    pub(super) async fn send_signal(&self, grant: &Grant, call: SendSignal) -> Result<SignalSent, ApiError> {
        let SendSignal { to, name, value, key, turn, .. } = call;
        let options = StepOptions { key, turn, ..StepOptions::default() };
        let sent = match to {
            Recipient::Job(id, queue) => {
                let action = StepAction::Signal { value, even_if_dead: false };
                self.signal_job(Wanted { id, queue: queue.as_ref(), grant }, name, action, options).await?
            }
            Recipient::Node(node) => self.signal_node(grant, &node, name, value, options).await?,
        };
        sent.try_into().map_err(|_| wrong_response())
    }

    /// Stores, appends or replaces a signal.
    pub(super) async fn signal_job(
        &self,
        wanted: Wanted<'_>,
        name: String,
        action: StepAction,
        options: StepOptions,
    ) -> Result<Response, ApiError> {
        let is_single = matches!(action, StepAction::Signal { .. });
        let correction = if let StepAction::Replace(value) = &action { Some(value.clone()) } else { None };
        let mut step = step_command(name.clone(), action)?;
        step.set_options(options).map_err(|error| ApiError::new(ErrorCode::Invalid, error.0))?;
        let (queue, job) = self.registry.find_job(wanted, Purpose::Change).await?;
        if is_single && self.workflows().children_of(&job, &name).await.is_some() {
            let text =
                format!("job {} gets {name:?} from the jobs that it has started, not from a signal", job.id);
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let mut stored = SERIES_ADVANCED;
        while stored == SERIES_ADVANCED {
            stored = queue
                .request(|reply| Command::Step { reply, id: job.id, known: None, step: step.clone() })
                .await?;
        }
        if let Some(value) = correction {
            change_waits(&self.writer, &queue, &job, &name, StepAction::Replace(first_signal(&name, &value)))
                .await?;
        }
        Ok(Response::SignalSent(SignalSent { duplicate: stored == 0 }))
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
