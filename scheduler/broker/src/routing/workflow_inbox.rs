//! Holds the commands for the workflow coordinator, and the requests that wait for a workflow to stop
//! running.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use tokio::sync::{Notify, oneshot, watch};
use windlass_core::id::WorkflowId;
use windlass_core::requests::{ApiError, ErrorCode, Response};
use windlass_core::workflow::{Census, WorkflowCommand};

use crate::mutex::lock;
use crate::queue::{Permit, busy, stopping};

/// The size in bytes of the waiting commands at which further commands are refused.
const COMMAND_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The maximum number of workflows that requests may wait for.
const WATCHED_MAX: usize = 20_000;

/// The sender of a command.
pub(crate) struct Caller {
    pub(crate) answer: oneshot::Sender<Result<Response, ApiError>>,
    /// The room that is reserved for the jobs of the command.
    pub(crate) permits: Vec<Permit>,
}

/// The state that the coordinator shares with the dispatcher and the schedules.
#[derive(Default)]
pub(crate) struct WorkflowInbox {
    /// The workflows that have a chore, and whether it is a cancellation.
    pub(crate) chores: Mutex<BTreeSet<(WorkflowId, bool)>>,
    /// The number of rounds that have changed the store. It rises after their chores have been started.
    pub(crate) commits: AtomicU64,
    /// The workflows as of the last round.
    pub(crate) census: Mutex<Census>,
    /// Notified when a failure hook may have no children to wait for any more.
    pub(crate) hooks: Notify,
    waiting: Mutex<WaitingCommands>,
    watched: Mutex<BTreeMap<WorkflowId, watch::Sender<()>>>,
}

/// Commands and their callers, in the same order.
#[derive(Default)]
pub(crate) struct WaitingCommands {
    pub(crate) commands: VecDeque<WorkflowCommand>,
    pub(crate) callers: VecDeque<Caller>,
    bytes: usize,
}

/// A request that waits for a workflow.
pub(crate) struct Watch<'a> {
    inbox: &'a WorkflowInbox,
    id: WorkflowId,
    receiver: Option<watch::Receiver<()>>,
}

impl WorkflowInbox {
    /// Queues a command, wakes the coordinator through `wake`, and waits for the answer. Dropping the future
    /// does not cancel the command.
    pub(crate) async fn send(
        &self,
        command: WorkflowCommand,
        permits: Vec<Permit>,
        wake: &Notify,
    ) -> Result<Response, ApiError> {
        let (caller, answer) = oneshot::channel();
        {
            let mut waiting = lock(&self.waiting);
            if waiting.bytes >= COMMAND_BYTES_MAX {
                return Err(busy());
            }
            waiting.bytes += command.bytes();
            waiting.commands.push_back(command);
            waiting.callers.push_back(Caller { answer: caller, permits });
        }
        wake.notify_one();
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }

    pub(crate) fn take(&self) -> WaitingCommands {
        std::mem::take(&mut *lock(&self.waiting))
    }

    /// Starts to watch a workflow. Read the workflow afterwards, so that no change is missed.
    pub(crate) fn watch(&self, id: WorkflowId) -> Result<Watch<'_>, ApiError> {
        let mut watched = lock(&self.watched);
        if watched.len() >= WATCHED_MAX && !watched.contains_key(&id) {
            let text = format!("requests are already waiting for {WATCHED_MAX} workflows; try again later");
            return Err(ApiError::new(ErrorCode::Busy, text));
        }
        Ok(Watch { inbox: self, id, receiver: Some(watched.entry(id).or_default().subscribe()) })
    }

    /// Wakes the requests that wait for these workflows.
    pub(crate) fn notify_stopped(&self, stopped: &[WorkflowId]) {
        let watched = lock(&self.watched);
        stopped.iter().filter_map(|id| watched.get(id)).for_each(|sender| sender.send_replace(()));
    }
}

impl Watch<'_> {
    pub(crate) async fn stopped(&mut self) {
        if let Some(receiver) = &mut self.receiver {
            // The sender exists for as long as it has a receiver.
            let _ = receiver.changed().await;
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let mut watched = lock(&self.inbox.watched);
        self.receiver = None;
        if watched.get(&self.id).is_some_and(watch::Sender::is_closed) {
            watched.remove(&self.id);
        }
    }
}
