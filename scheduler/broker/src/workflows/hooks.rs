//! The task that starts each waiting failure hook once the children of its job have stopped.

use std::time::Duration;

use futures_util::future::try_join_all;
use windlass_core::requests::ApiError;
use windlass_core::step::StepAction;
use windlass_core::workflow::HeldHook;
use windlass_core::workflow::read::{self, LiveChildren};

use super::Workflows;
use crate::background::Next;
use crate::queue::unwritten;

/// The number of hooks that are checked and started at once.
const HOOKS_AT_ONCE: usize = 128;
/// The longest pause while hooks wait. Nothing announces that a user has deleted the children.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The hooks that one pass has found.
#[derive(Default)]
pub(super) struct Pass {
    pub(super) has_started: bool,
    has_waiting: bool,
}

impl Workflows {
    /// Starts the task, which runs until the arbiter stops.
    pub(super) fn watch_hooks(self) {
        self.registry().background().clone().repeat("start the failure hooks", async move || {
            let (pass, workflows) = (self.release_hooks().await?, self.clone());
            let change = async move { workflows.inbox().hooks.notified().await };
            Ok(if pass.has_waiting {
                Next::after(tokio::time::timeout(PAUSE_MAX, change))
            } else {
                Next::after(change)
            })
        });
    }

    /// Starts the hooks that wait for nothing any more. It can be repeated without harm.
    pub(super) async fn release_hooks(&self) -> Result<Pass, ApiError> {
        let (mut pass, mut last) = (Pass::default(), None);
        loop {
            let page = self.read(move |store| HeldHook::page(store, last.as_ref(), HOOKS_AT_ONCE)).await?;
            let (Some(end), count) = (page.last().cloned(), page.len()) else { return Ok(pass) };
            last = Some(end);
            let free = self.without_children(page).await?;
            pass.has_waiting |= free.len() < count;
            if !free.is_empty() {
                let release = |held: &HeldHook| {
                    self.registry().change_job(held.queue.clone(), held.hook, StepAction::ReleaseHook)
                };
                try_join_all(free.iter().map(release)).await?;
                let deletions = free.iter().map(HeldHook::deletion).collect();
                self.registry().writer().write(deletions, true).await.map_err(unwritten)?;
                pass.has_started = true;
            }
        }
    }

    /// Returns those hooks whose jobs have no children left that were cancelled for them.
    async fn without_children(&self, page: Vec<HeldHook>) -> Result<Vec<HeldHook>, ApiError> {
        // Children are marked as cancelled only when the coordinator has counted the end of their parent.
        let is_counted = self.has_counted_ends().await?;
        self.read(move |store| {
            let mut free = Vec::new();
            for held in page {
                match read::live_children(store, (&held.queue, held.job, held.enqueued_at))? {
                    LiveChildren::Ending(_) => {}
                    LiveChildren::Others if !is_counted => {}
                    _ => free.push(held),
                }
            }
            Ok(free)
        })
        .await
    }
}
