//! Finds out whether earlier runs of a job have come further than the current one, so that changed code can
//! leave such a job on its old path.

use std::collections::HashMap;

use windlass_protocol::job::{OnCancel, Payload};
use windlass_protocol::requests::ops::OpenWait;
use windlass_protocol::requests::{StepKind, StepState};
use windlass_protocol::time::Timestamp;
use windlass_protocol::workflow::END_SIGNAL_PREFIX;

use super::decode;
use super::loops::{forget_if_older_than_turn, name_in_loop, name_of_step};
use super::run_state::RunState;
use crate::context::JobCtx;
use crate::error::Error;
use crate::log::{self, WarnedKinds};

/// The beginning of the names under which the answers of `patched` are saved.
const PATCH: &str = "windlass:patch:";

/// The steps and waits of earlier runs that this run has not reached.
#[derive(Debug, Default)]
pub(super) struct Replay {
    ahead: [HashMap<String, HistoryPosition>; 2],
    /// The position of the newest record that this run has reached. Older records in `ahead` were skipped,
    /// like the steps inside a finished step.
    reached: Option<HistoryPosition>,
    /// The ended waits that this run has reached since the last step began or the last wait returned.
    awaited: HashMap<String, HistoryPosition>,
    /// Whether the run has begun new work, or has read a saved value, which may be a cursor from which the
    /// handler continues.
    pub(super) is_over: bool,
}

/// The position of a record in the job's history: when it was stored, and whether it is an open wait. An open
/// wait sorts after steps of the same time, because a run saves its steps before it is suspended.
type HistoryPosition = (Timestamp, bool);

impl Replay {
    pub(super) fn expect(&mut self, name: &str, state: StepState, at: Timestamp) {
        self.ahead[state.kind() as usize].insert(name.to_owned(), (at, state == StepState::Suspended));
    }

    pub(super) fn visit(&mut self, name: &str, kind: StepKind) {
        let place = self.ahead[kind as usize].remove(name);
        // Two kinds of records do not advance `reached`, because they can be newer than the steps that follow
        // them in the code: the answer of `patched`, and an ended wait, which may have lost a race.
        let is_in_order =
            |(_, is_open): &HistoryPosition| *is_open || kind == StepKind::Step && !name.starts_with(PATCH);
        self.reached = self.reached.max(place.filter(is_in_order));
        if kind == StepKind::Step {
            self.awaited.clear();
        } else if let Some(place) = place {
            self.awaited.insert(name.to_owned(), place);
        }
    }

    /// Advances `reached` to the end of a wait that is returning to the handler. It does not if another step
    /// or wait has come in between, because the handler has then continued without this one.
    pub(super) fn pass_wait(&mut self, name: &str) {
        self.reached = self.reached.max(self.awaited.remove(name));
        self.awaited.clear();
    }

    /// Marks the records from before the cancellation, and the wait for the job's earlier children, as
    /// passed. A compensation never reaches them.
    pub(super) fn pass_handler(&mut self, cancelled_at: Timestamp) {
        self.reached = self.reached.max(Some((cancelled_at.plus_ms(1), false)));
        self.ahead[StepKind::Wait as usize].retain(|name, _| !name.starts_with(END_SIGNAL_PREFIX));
    }

    fn has_any_ahead(&self) -> bool {
        self.ahead.iter().flat_map(HashMap::values).any(|place| Some(*place) >= self.reached)
    }

    pub(super) fn is_ahead(&self, name: &str) -> bool {
        self.ahead.iter().any(|names| names.contains_key(name))
    }

    /// Returns whether an earlier run has stored something after the last record that this run has reached.
    pub(super) fn has_later(&self) -> bool {
        self.ahead.iter().flat_map(HashMap::values).any(|place| Some(*place) > self.reached)
    }

    fn step_ahead(&self) -> Option<String> {
        self.ahead[StepKind::Step as usize]
            .iter()
            .find(|(_, place)| Some(**place) >= self.reached)
            .map(|it| it.0.clone())
    }
}

impl JobCtx {
    /// Loads the steps before the handler starts, if [`JobCtx::is_replaying`] needs them.
    pub(crate) async fn prepare_replay(&self) {
        if self.meta().run.progress.is_some() && self.meta().run.steps.is_some() {
            // An error can be ignored here, because the first step tries to load the records again.
            let _ = Box::pin(self.run_state()).await;
        }
    }

    /// Returns whether an earlier run has come further than this one and has reported progress. The progress
    /// reports of this run are then only repetitions.
    pub(crate) fn is_replaying(&self) -> bool {
        self.meta().run.progress.is_some() && {
            let replay = self.running().steps.state().replay.lock();
            !replay.is_over && replay.has_any_ahead()
        }
    }

    /// Returns `false` if the job had passed this point before the call was deployed, and otherwise `true`.
    /// The answer is saved like a step, so each turn of a loop gets its own. Use it to add a step or wait
    /// that jobs in progress must skip, and call it outside concurrent branches.
    ///
    /// ```
    /// # async fn example(job: windlass_worker::JobCtx) -> Result<(), windlass_worker::Error> {
    /// if job.patched("confirm").await? {
    ///     job.wait_for::<()>("confirmed", std::time::Duration::MAX).await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails like a step.
    pub async fn patched(&self, name: &str) -> Result<bool, Error> {
        let (state, name) = (self.run_state().await?, format!("{PATCH}{}", name_in_loop(name)));
        let name = &*name_of_step(&name);
        if !state.is_claimed(name, StepKind::Step) {
            let claim = state.claim(name, StepKind::Step)?;
            forget_if_older_than_turn(state, name);
            if state.saved(name).is_none() {
                let is_new = !state.replay.lock().has_any_ahead();
                self.store_as_step(state, self.new_save(name, Payload::json(is_new.to_string()))).await?;
            }
            claim.keep();
        }
        decode(name, state.saved(name).as_ref())
    }

    /// Warns once per job kind if a job is about to be suspended at a new wait that comes before steps that
    /// it has already finished.
    pub(super) fn warn_of_new_wait(&self, state: &RunState, waits: &[OpenWait]) {
        static WARNED: WarnedKinds = WarnedKinds::new();
        let (job, wait) = (self, &waits[0].name);
        if job.meta().run.on_cancel != Some(OnCancel::Woken)
            && waits.iter().all(|wait| state.get(&wait.name, StepKind::Wait).is_none())
            && let Some(step) = state.replay.lock().step_ahead()
            && WARNED.is_first(job.kind())
        {
            log::warning!(in job, wait, step, "a new wait comes before a finished step; guard it with `patched`");
        }
    }
}
