//! Tracks the steps during one run of a job: their values, the names in use, and the steps in progress.

use std::collections::{HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use tokio::sync::{OnceCell, watch};
use windlass_core::id::JobId;
use windlass_core::job::Payload;
use windlass_core::limits;
use windlass_core::requests::{StepState, StepView};

use crate::error::Error;

/// The steps of a running job. A job that uses none allocates nothing.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    /// The position of the job's namespace among those of the worker.
    pub(super) member: usize,
    state: OnceLock<Box<RunState>>,
}

impl Steps {
    pub(crate) fn in_namespace(member: usize) -> Steps {
        Steps { member, state: OnceLock::new() }
    }

    /// Whether a handler's error comes from a broken rule of steps, so that a retry would fail in the same
    /// way.
    pub(crate) fn is_misuse(&self, error: &str) -> bool {
        let misuse =
            self.state.get().map(|state| state.misuse.lock().unwrap_or_else(PoisonError::into_inner));
        misuse.is_some_and(|text| text.as_deref().is_some_and(|text| error.contains(text)))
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
}

impl Stored {
    fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, |value| value.data.len())
    }
}

#[derive(Debug, Default)]
pub(super) struct RunState {
    loaded: OnceCell<()>,
    names: Mutex<Names>,
    activity: watch::Sender<Activity>,
    /// The message of the last error that another attempt would only repeat.
    misuse: Mutex<Option<String>>,
}

#[derive(Debug, Default)]
struct Names {
    stored: HashMap<String, Stored>,
    /// The total size of the values in `stored`.
    bytes: usize,
    /// The names that this run has used or is using.
    claimed: HashSet<String>,
    /// How often this run has made each addition to a batch. An entry stands for up to 1,000 jobs.
    additions: HashMap<JobId, u64>,
}

/// Steps and waits exclude each other, because a suspension would interrupt a step before its value is saved.
#[derive(Debug, Default)]
struct Activity {
    steps: usize,
    is_waiting: bool,
}

impl RunState {
    fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the error for a broken rule, and remembers it for [`Steps::is_misuse`].
    pub(super) fn misuse(&self, text: String) -> Error {
        *self.misuse.lock().unwrap_or_else(PoisonError::into_inner) = Some(text.clone());
        Error::Invalid(text)
    }

    /// Awaits `load` and stores its steps, unless an earlier call has succeeded.
    pub(super) async fn load_once(
        &self,
        load: impl Future<Output = Result<Vec<StepView>, Error>>,
    ) -> Result<(), Error> {
        let init = async {
            for StepView { name, state, value, .. } in load.await? {
                self.insert(&name, Stored { state, value });
            }
            Ok(())
        };
        self.loaded.get_or_try_init(|| init).await.copied()
    }

    pub(super) fn insert(&self, name: &str, step: Stored) -> Stored {
        let mut names = self.names();
        let replaced = names.stored.insert(name.to_owned(), step.clone());
        names.bytes = names.bytes + step.bytes() - replaced.map_or(0, |replaced| replaced.bytes());
        step
    }

    /// Returns the value of a saved step. Fails if the name belongs to a wait.
    pub(super) fn saved(&self, name: &str) -> Result<Option<Payload>, Error> {
        match self.names().stored.get(name) {
            None => Ok(None),
            Some(Stored { state: StepState::Saved, value }) => {
                Ok(Some(value.clone().unwrap_or_else(|| Payload::json("null"))))
            }
            Some(_) => Err(self.misuse(format!(
                "the job has a wait or a signal named {name:?}; give the step another name"
            ))),
        }
    }

    /// Returns a wait that has got its signal or has timed out. Fails if the name belongs to a saved step.
    pub(super) fn ended_wait(&self, name: &str) -> Result<Option<Stored>, Error> {
        match self.names().stored.get(name) {
            None | Some(Stored { state: StepState::Suspended, .. }) => Ok(None),
            Some(Stored { state: StepState::Saved, .. }) => {
                Err(self
                    .misuse(format!("the job has a saved step named {name:?}; give the wait another name")))
            }
            Some(ended) => Ok(Some(ended.clone())),
        }
    }

    /// Fails if storing a value of this size under `name` would exceed a limit.
    pub(super) fn check_room(&self, name: &str, bytes: usize) -> Result<(), Error> {
        let names = self.names();
        let replaced = names.stored.get(name).map(Stored::bytes);
        let text = if bytes > limits::STEP_VALUE_BYTES_MAX {
            format!(
                "the value of step {name:?} has {bytes} bytes, but the limit is {}; store large data elsewhere \
                 and save a reference to it",
                limits::STEP_VALUE_BYTES_MAX
            )
        } else if replaced.is_none() && names.stored.len() >= limits::JOB_STEPS_MAX {
            format!(
                "step {name:?} exceeds the limit of {} steps in a job; keep a cursor with `save`, or continue in \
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
    pub(super) fn claim<'a>(&'a self, name: &'a str) -> Result<Claim<'a>, Error> {
        let is_too_long = name.len() > limits::STEP_NAME_BYTES_MAX;
        if is_too_long || matches!(name, "" | "." | "..") || name.contains(char::is_control) {
            return Err(self.misuse(format!(
                "{name:?} is not a step name; use 1 to {} bytes without control characters, and not . or ..",
                limits::STEP_NAME_BYTES_MAX
            )));
        }
        if !self.names().claimed.insert(name.to_owned()) {
            return Err(self.misuse(format!(
                "the name {name:?} is used twice in one run of the job; in a loop, number the steps, as in \
                 \"page-{{n}}\""
            )));
        }
        Ok(Claim { state: self, name: Some(name) })
    }

    /// Counts an addition to a batch, and returns how often this run has made it.
    pub(super) fn count_addition(&self, addition: JobId) -> u64 {
        *self.names().additions.entry(addition).and_modify(|count| *count += 1).or_insert(1)
    }

    /// Waits until no wait is in flight, and holds back waits until the guard is dropped.
    pub(super) async fn begin_step(&self) -> Active<'_> {
        self.begin(|activity| !activity.is_waiting, |activity| activity.steps += 1).await;
        Active { state: self, end: |activity| activity.steps -= 1 }
    }

    /// Waits until no step runs and no other wait is in flight, and holds back both until the guard is
    /// dropped.
    pub(super) async fn begin_wait(&self) -> Active<'_> {
        // Let the other branches of a `join!` begin their steps first.
        tokio::task::yield_now().await;
        let is_idle = |activity: &Activity| activity.steps == 0 && !activity.is_waiting;
        self.begin(is_idle, |activity| activity.is_waiting = true).await;
        Active { state: self, end: |activity| activity.is_waiting = false }
    }

    async fn begin(&self, may_begin: fn(&Activity) -> bool, record: fn(&mut Activity)) {
        let mut changes = self.activity.subscribe();
        while !self.activity.send_if_modified(|now| may_begin(now).then(|| record(now)).is_some()) {
            // This cannot fail, because `self` owns the sender.
            let _ = changes.changed().await;
        }
    }
}

/// The reservation of a name. Dropping it frees the name, so that a failed step can be tried again.
pub(super) struct Claim<'a> {
    state: &'a RunState,
    name: Option<&'a str>,
}

impl Claim<'_> {
    /// Reserves the name for the rest of the run.
    pub(super) fn keep(mut self) {
        self.name = None;
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if let Some(name) = self.name {
            self.state.names().claimed.remove(name);
        }
    }
}

/// A guard for a step that runs or a wait that is in flight.
pub(super) struct Active<'a> {
    state: &'a RunState,
    end: fn(&mut Activity),
}

impl Drop for Active<'_> {
    fn drop(&mut self) {
        self.state.activity.send_modify(self.end);
    }
}
