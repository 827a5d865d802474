//! Tracks the steps during one run of a job: their values, and the names in use.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use serde::de::DeserializeOwned;
use tokio::sync::{Notify, OnceCell, watch};
use windlass_protocol::id::JobId;
use windlass_protocol::job::Payload;
use windlass_protocol::limits;
use windlass_protocol::requests::{Forgotten, StepKind, StepState, StepView};
use windlass_protocol::step::StepFailure;
use windlass_protocol::time::Timestamp;

use super::CURRENT_STEP;
use super::abandoned::CancelAt;
use super::activity::Activity;
use super::caught::Raised;
use super::costs::Draw;
use super::loops::record_used_name;
use super::races::{RACED_STEP, Races};
use super::replay::Replay;
use super::series::{Backlog, Series, numbered, positions};
use crate::error::Error;
use crate::mutex::Mutex;
use crate::verdict::Verdict;

/// The number of messages that [`RunState::misuse()`] remembers. The latest is not enough, because a handler
/// may return the first of many concurrent errors.
const MISUSES_MAX: usize = 1_000;

/// The steps of a running job. A job that uses none allocates nothing.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    /// The position of the job's namespace among those of the worker.
    pub(crate) member: usize,
    state: OnceLock<Box<RunState>>,
}

impl Steps {
    pub(crate) fn in_namespace(member: usize) -> Steps {
        Steps { member, state: OnceLock::new() }
    }

    /// Records the error of a handler, whose text an `on_error` callback may replace.
    pub(crate) fn note_error(&self, text: &str) {
        self.used().inspect(|state| _ = state.error.set(text.to_owned()));
    }

    pub(super) fn used(&self) -> Option<&RunState> {
        self.state.get().map(|state| &**state)
    }

    /// Keeps the later steps and waits of this run from resetting the job's attempts. It has no effect if a
    /// step has already reset them.
    pub(crate) fn keep_attempts(&self) {
        self.state().keeps_attempts.get_or_init(|| true);
    }

    pub(crate) fn has_reset_attempts(&self) -> bool {
        self.used().is_some_and(|state| state.keeps_attempts.get() == Some(&false))
    }

    pub(super) fn has_compensation(&self) -> bool {
        self.used().is_some_and(|state| state.has_on_cancel.load(Ordering::Acquire))
    }

    pub(super) fn has_running(&self) -> bool {
        self.used().is_some_and(|state| state.activity.has_steps())
    }

    pub(super) fn state(&self) -> &RunState {
        self.state.get_or_init(Box::default)
    }
}

/// The state and the value that the server has stored under a name.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) state: StepState,
    pub(super) value: Option<Payload>,
    pub(super) at: Timestamp,
    pub(super) deadline: Option<Timestamp>,
    /// Whether the record was loaded from an earlier run. Otherwise `at` may be a time of the worker's clock
    /// instead of the server's.
    pub(super) is_loaded: bool,
}

impl From<StepView> for Stored {
    fn from(StepView { state, value, at, deadline, .. }: StepView) -> Stored {
        Stored { state, value, at, deadline, is_loaded: false }
    }
}

impl Stored {
    pub(super) fn read<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.value.as_ref()?.data).ok()
    }

    fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, |value| value.data.len())
    }
}

#[derive(Debug, Default)]
pub(super) struct RunState {
    loaded: OnceCell<()>,
    names: Mutex<Names>,
    pub(super) activity: Activity,
    pub(super) replay: Mutex<Replay>,
    /// Whether the task that checks the open waits has been started.
    pub(super) has_watcher: AtomicBool,
    /// Whether a request of that task is in flight.
    pub(super) is_checking: watch::Sender<bool>,
    /// Whether the compensation of `on_cancel_with_own_names` is running, whose names get the prefix `undo:`.
    pub(super) has_own_names: AtomicBool,
    pub(super) has_on_cancel: AtomicBool,
    /// Whether the steps of this run leave the job's attempts as they are. The first new step sets it to
    /// `false`, unless an earlier call of `is_last_attempt` has returned true and set it to `true`.
    pub(super) keeps_attempts: OnceLock<bool>,
    /// Whether the server has reported that the job was cancelled. The job must then return to its queue, so
    /// that its compensation can run.
    pub(super) is_cancelled: AtomicBool,
    /// Whether the compensation has succeeded, once it has returned.
    pub(super) compensation: OnceLock<bool>,
    /// The failures that steps have returned.
    pub(super) raised: Mutex<BTreeMap<String, Raised>>,
    pub(super) races: Mutex<Races>,
    /// The waits of the dropped calls of `run_all` whose children have yet to be cancelled.
    pub(super) abandoned: Mutex<BTreeMap<String, CancelAt>>,
    /// Held while failures and lost races are saved, so that no new work begins before that.
    pub(super) committing: tokio::sync::Mutex<()>,
    /// A counter that grows with each call of a step or wait, and the notification of each claim of a name.
    pub(super) calls: AtomicU64,
    pub(super) claimed: Notify,
    /// The draws of the running steps, and the number of requests for draws so far.
    pub(super) draws: Mutex<HashMap<String, Draw>>,
    pub(super) draw_count: AtomicU64,
    /// Each running loop holds a clone.
    pub(super) loops: Arc<()>,
    /// The error that the handler has returned, with its causes.
    pub(super) error: OnceLock<String>,
    /// The messages of the latest errors that another attempt would only repeat.
    misuse: Mutex<VecDeque<String>>,
}

#[derive(Debug, Default)]
struct Names {
    /// The saved steps, and the waits and signals.
    stored: [HashMap<String, Stored>; 2],
    series: Series,
    backlogs: HashMap<String, Backlog>,
    /// The number and the total size of the values in `stored` that [count](is_counted).
    count: usize,
    bytes: usize,
    /// The names that this run has used or is using.
    claimed: [HashSet<String>; 2],
    /// For each step, the names of the steps that have finished inside it.
    nested: HashMap<String, Vec<String>>,
    /// How often this run has made each addition to a batch, by the hash of the addition. One addition has up
    /// to 1,000 jobs, so the map stays small.
    additions: HashMap<JobId, u64>,
}

impl RunState {
    /// Corrects a handler's verdict. An error that every retry would repeat makes the job dead. In a run with
    /// a compensation, the result of the compensation decides. A handler that returns success while one of
    /// its steps is still running is retried.
    pub(super) async fn review(&self, verdict: Verdict) -> Verdict {
        if matches!(verdict, Verdict::Done(_))
            && let Some(step) = Box::pin(self.activity.leftover_step()).await
        {
            return Verdict::retry(format!(
                "the handler returned while step {step:?} was running; await its task"
            ));
        }
        let misuse = self.misuse.lock();
        match (self.compensation.get(), verdict) {
            (Some(true), _) => Verdict::Done(None),
            (Some(false), Verdict::Done(_)) => Verdict::retry("the compensation has failed"),
            (_, Verdict::Retry { error, .. }) if misuse.iter().any(|text| error.contains(text)) => {
                Verdict::Dead { error }
            }
            (_, verdict) => verdict,
        }
    }

    /// Returns the error for a broken rule, and remembers it for [`RunState::review`].
    pub(super) fn misuse(&self, text: String) -> Error {
        let mut latest = self.misuse.lock();
        latest.truncate(MISUSES_MAX - 1);
        latest.push_front(text.clone());
        Error::Invalid(text)
    }

    /// Awaits `load` and stores its steps, unless an earlier call has succeeded.
    pub(super) async fn load_once(
        &self,
        woken_by: Option<&str>,
        load: impl Future<Output = Result<Vec<StepView>, Error>>,
    ) -> Result<(), Error> {
        let init = async {
            for step in load.await? {
                // A signal proves that an earlier run has reached its wait only if it has woken the job.
                // Other signals may have arrived early.
                if step.name != RACED_STEP
                    && (step.state != StepState::Signalled || woken_by == Some(&step.name))
                {
                    self.replay.lock().expect(&step.name, step.state, step.at);
                }
                self.insert(&step.name.clone(), Stored { is_loaded: true, ..step.into() });
            }
            self.load_losses();
            Ok(())
        };
        self.loaded.get_or_try_init(|| init).await.copied()
    }

    pub(super) fn insert(&self, name: &str, step: Stored) -> Stored {
        let mut names = self.names.lock();
        let replaced = names.stored[step.state.kind() as usize].insert(name.to_owned(), step.clone());
        if is_counted(name, &step) {
            names.count += usize::from(replaced.is_none());
            names.bytes = names.bytes + step.bytes() - replaced.map_or(0, |replaced| replaced.bytes());
        }
        step
    }

    pub(super) fn get(&self, name: &str, kind: StepKind) -> Option<Stored> {
        self.names.lock().stored[kind as usize].get(name).cloned()
    }

    /// Returns the value of a saved step.
    pub(super) fn saved(&self, name: &str) -> Option<Payload> {
        self.get(name, StepKind::Step).map(|step| step.value.unwrap_or_else(|| Payload::json("null")))
    }

    /// Like [`RunState::saved`], but returns `None` if the record is a failure of the step's function.
    pub(super) fn finished(&self, name: &str) -> Option<Payload> {
        self.saved(name).filter(|value| StepFailure::of(value).is_none_or(|it| it.unsaved))
    }

    /// Returns whether any saved step has this property.
    pub(super) fn has_step(&self, is_wanted: impl Fn(&String, &Stored) -> bool) -> bool {
        self.names.lock().stored[StepKind::Step as usize].iter().any(|(name, step)| is_wanted(name, step))
    }

    /// Returns a wait that has got its signal or has timed out.
    pub(super) fn ended_wait(&self, name: &str) -> Option<Stored> {
        self.get(name, StepKind::Wait).filter(|wait| wait.state != StepState::Suspended)
    }

    /// Fails if storing a value of this size under `name` would exceed a limit.
    pub(super) fn check_room(&self, name: &str, bytes: usize) -> Result<(), Error> {
        let names = self.names.lock();
        let replaced = names.stored[StepKind::Step as usize].get(name).map(Stored::bytes);
        let text = if bytes > limits::STEP_VALUE_BYTES_MAX {
            format!(
                "the value of step {name:?} has {bytes} bytes, but the limit is {}; store large data elsewhere \
                 and save a reference to it",
                limits::STEP_VALUE_BYTES_MAX
            )
        } else if replaced.is_none() && names.count >= limits::JOB_STEPS_MAX {
            format!(
                "step {name:?} exceeds the limit of {} steps in a job; use `repeat`, or continue in \
                 a new job",
                limits::JOB_STEPS_MAX
            )
        } else if names.bytes - replaced.unwrap_or(0) + bytes > limits::JOB_STEP_BYTES_MAX {
            format!(
                "step {name:?} exceeds the limit of {} bytes for the steps of a job; store large data elsewhere \
                 and save a reference to it",
                limits::JOB_STEP_BYTES_MAX
            )
        } else {
            return Ok(());
        };
        Err(self.misuse(text))
    }

    /// Reserves a name until the claim is dropped. The name is checked here, because the server would refuse
    /// it only after the step has had its effect.
    pub(super) fn claim<'a>(&'a self, name: &'a str, kind: StepKind) -> Result<Claim<'a>, Error> {
        let is_too_long = name.len() > limits::STEP_NAME_BYTES_MAX;
        if is_too_long || matches!(name, "" | "." | "..") || name.contains(char::is_control) {
            return Err(self.misuse(format!(
                "{name:?} is not a step name; use 1 to {} bytes without control characters, and not . or ..",
                limits::STEP_NAME_BYTES_MAX
            )));
        }
        if !self.names.lock().claimed[kind as usize].insert(name.to_owned()) {
            return Err(self.misuse(format!(
                "the name {name:?} is used twice in one run of the job; in a loop, number the steps, as in \
                 \"page-{{n}}\""
            )));
        }
        self.replay.lock().visit(name, kind);
        self.calls.fetch_add(1, Ordering::AcqRel);
        self.claimed.notify_waiters();
        Ok(Claim { state: self, name: Some(name), kind })
    }

    /// Frees the names of the steps inside `outer`, whose function is about to be called again. That call
    /// repeats the inner steps, and gets their saved values.
    pub(super) fn free_nested(&self, outer: &str) {
        let mut names = self.names.lock();
        for name in names.nested.remove(outer).unwrap_or_default() {
            names.claimed[StepKind::Step as usize].remove(&name);
        }
    }

    /// Counts an addition to a batch, and returns how often this run has made it.
    pub(super) fn count_addition(&self, addition: JobId) -> u64 {
        *self.names.lock().additions.entry(addition).and_modify(|count| *count += 1).or_insert(1)
    }

    /// Returns how often this run has waited for a signal of the series, and how many it has received.
    pub(super) fn series(&self) -> Series {
        self.names.lock().series.clone()
    }

    /// Returns the position of each series according to the stored waits and loops.
    pub(super) fn stored_series(&self) -> Series {
        positions(&self.names.lock().stored)
    }

    /// Returns the number of the oldest unread signal of a series after number `received`.
    pub(super) fn next_signal(&self, series: &str, received: u64) -> u64 {
        let Names { backlogs, stored, .. } = &mut *self.names.lock();
        backlogs.entry(series.to_owned()).or_insert_with(|| Backlog::of(series, stored)).next_after(received)
    }

    pub(super) fn change_series<T>(&self, change: impl FnOnce(&mut Series) -> T) -> T {
        change(&mut self.names.lock().series)
    }

    /// Drops steps and waits that the server has deleted, and frees their names.
    pub(super) fn forget(&self, forgotten: &Forgotten) {
        let mut names = self.names.lock();
        for (name, kind) in forgotten.names() {
            names.claimed[kind as usize].remove(name);
            names.remove(name, kind);
        }
    }

    /// Removes a wait that has lost a race. If the wait had received a signal of a series, that signal counts
    /// as unread again.
    pub(super) fn abandon(&self, name: &str) {
        let mut names = self.names.lock();
        names.remove(name, StepKind::Wait);
        if let Some((series, _)) = numbered(name, '@') {
            names.backlogs.remove(series);
        }
    }

    /// Makes this run treat a step as absent. The server keeps the record until the step is saved again.
    pub(super) fn ignore_step(&self, name: &str) {
        self.names.lock().remove(name, StepKind::Step);
    }

    pub(super) fn is_claimed(&self, name: &str, kind: StepKind) -> bool {
        self.names.lock().claimed[kind as usize].contains(name)
    }
}

impl Names {
    fn remove(&mut self, name: &str, kind: StepKind) {
        self.nested.remove(name);
        let Some(step) = self.stored[kind as usize].remove(name) else { return };
        if is_counted(name, &step) {
            self.count -= 1;
            self.bytes -= step.bytes();
        }
    }
}

/// Returns whether a record counts towards the job's limits. The signals of a series do not, because a
/// backlog of them must not stop the job that reads them. The server limits their size instead.
fn is_counted(name: &str, step: &Stored) -> bool {
    step.state.kind() == StepKind::Step || numbered(name, '#').is_none()
}

/// The reservation of a name. Dropping it frees the name, so that a failed step can be tried again.
pub(super) struct Claim<'a> {
    state: &'a RunState,
    name: Option<&'a str>,
    kind: StepKind,
}

impl Claim<'_> {
    /// Reserves the name for the rest of the run, or of the turn of a loop.
    pub(super) fn keep(mut self) {
        let Some(name) = self.name.take() else { return };
        record_used_name(name, self.kind);
        let _ = CURRENT_STEP.try_with(|outer| {
            self.state.names.lock().nested.entry(outer.clone()).or_default().push(name.to_owned());
        });
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if let Some(name) = self.name {
            self.state.names.lock().claimed[self.kind as usize].remove(name);
        }
    }
}
