//! Runs loops whose cost does not grow with the number of turns.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use windlass_protocol::id::JobId;
use windlass_protocol::job::Payload;
use windlass_protocol::limits;
use windlass_protocol::requests::ops::{OpenWait, SaveValue};
use windlass_protocol::requests::{Forgotten, StepKind, StepState};
use windlass_protocol::time::Timestamp;

use super::abandoned::CancelAt;
use super::run_state::{RunState, Stored};
use super::series::{Series, raise};
use super::waits::check_outside_step;
use super::{decode, encode, is_inside_step};
use crate::context::JobCtx;
use crate::error::Error;
use crate::job::random_id;
use crate::json::unknown::UnknownFields;
use crate::mutex::Mutex;

/// The step that a turn saves in order to delete a wait that an earlier turn has left.
const CLEANUP_STEP: &str = "windlass:cleanup";

tokio::task_local! {
    /// The turn whose function is being polled.
    static TURN: Arc<LoopTurn>;
}

struct LoopTurn {
    name: String,
    /// The loops and numbers of this turn and the enclosing ones, such as `@shops:3@pages:0`.
    suffix: String,
    /// The names of the loops in `suffix`.
    loops: Vec<String>,
    has_own_names: bool,
    used: Mutex<Forgotten>,
    /// The waits that the turn has begun. The flag says whether a wait is for signals whose names differ from
    /// its own.
    opened: Mutex<BTreeMap<String, bool>>,
    /// The start of the turn. Steps and waits that an earlier run stored before it belong to another turn.
    began: Timestamp,
    /// A signal that the turn has received but cannot delete, because a wait outside the turn has the same
    /// name.
    kept_signal: OnceLock<String>,
}

/// The value of a loop's step.
#[derive(Serialize, Deserialize)]
struct Cursor {
    turn: u64,
    state: Box<RawValue>,
    done: bool,
    series: Series,
    /// Whether the names in the turn begin with that of the loop, because other loops run beside it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    own_names: bool,
}

/// Notes that the current turn, if there is one, has used a name.
pub(super) fn record_used_name(name: &str, kind: StepKind) {
    let _ = TURN.try_with(|turn| {
        let mut used = turn.used.lock();
        if kind == StepKind::Step { &mut used.steps } else { &mut used.waits }.push(name.to_owned());
    });
}

pub(super) fn note_opened(wait: &OpenWait) {
    let _ = TURN.try_with(|turn| turn.opened.lock().insert(wait.name.clone(), !wait.signals.is_empty()));
}

/// Returns the loops and numbers of the current turn, such as `@shops:3@pages:0`, or an empty text.
fn suffix() -> String {
    TURN.try_with(|turn| turn.suffix.clone()).unwrap_or_default()
}

/// Returns the number of enclosing loops.
pub(super) fn depth() -> usize {
    TURN.try_with(|turn| turn.loops.len()).unwrap_or(0)
}

pub(super) fn current_name() -> Option<String> {
    TURN.try_with(|turn| turn.name.clone()).ok()
}

/// Returns the application's state if `value` is the record of a loop, and otherwise `value` itself.
pub(super) fn without_cursor(value: Payload) -> Payload {
    let cursor = serde_json::from_slice::<Cursor>(&value.data);
    cursor.map_or(value, |cursor| Payload::json(cursor.state.get().to_owned()))
}

impl LoopTurn {
    /// Adds the names of this turn to the save that ends it, so that the next turn can use them.
    fn free_names(&self, state: &RunState, save: &mut SaveValue) -> Result<(), Error> {
        let mut used = std::mem::take(&mut *self.used.lock());
        let opened = std::mem::take(&mut *self.opened.lock());
        // A wait that has returned, or is still open, has its name claimed. The others have lost a race.
        for (name, has_signals) in
            opened.into_iter().filter(|(name, _)| !state.is_claimed(name, StepKind::Wait))
        {
            state.abandon(&name);
            if has_signals { &mut used.waits } else { &mut save.abandon }.push(name);
        }
        // A step that has failed and was called again is in the list more than once.
        used.steps.sort_unstable();
        used.steps.dedup();
        let (name, max) = (&save.name, limits::FORGOTTEN_STEPS_MAX);
        if used.names().count() > max {
            return Err(state.misuse(format!("a turn of loop {name:?} has more than {max} steps and waits")));
        }
        save.abandon.truncate(max);
        state.raised.lock().retain(|name, _| used.steps.binary_search(name).is_err());
        state.races.lock().forget(&used.steps);
        save.forget = Some(used);
        Ok(())
    }
}

/// Records that a wait for several signals has returned `signal`. The turn deletes the signal at its end,
/// unless a wait outside the turn has the same name.
pub(super) fn record_taken_signal(state: &RunState, signal: &str) {
    if !state.is_claimed(signal, StepKind::Wait) {
        return record_used_name(signal, StepKind::Wait);
    }
    let _ = TURN.try_with(|turn| {
        if !turn.used.lock().waits.iter().any(|name| name == signal) {
            turn.kept_signal.get_or_init(|| signal.to_owned());
        }
    });
}

fn turn_began() -> Timestamp {
    TURN.try_with(|turn| turn.began).unwrap_or(Timestamp(0))
}

/// Whether a record is left from before the current turn. An earlier turn leaves records behind if it was
/// interrupted or its code has changed.
pub(super) fn is_older_than_turn(stored: &Stored) -> bool {
    stored.is_loaded && stored.at < turn_began()
}

/// Makes a step run again if its value is not from the current turn.
pub(super) fn forget_if_older_than_turn(state: &RunState, name: &str) {
    if state.get(name, StepKind::Step).as_ref().is_some_and(is_older_than_turn) {
        state.ignore_step(name);
    }
}

/// Returns the name that a step or sleep has in the current loop.
pub(super) fn name_in_loop(name: &str) -> Cow<'_, str> {
    let own = TURN.try_with(|turn| turn.has_own_names.then(|| shortened(format!("{}/{name}", turn.name))));
    own.ok().flatten().map_or(name.into(), Cow::Owned)
}

/// Returns the part of a step's idempotency key that follows the job's id. It is the same whether or not the
/// loop has names of its own.
pub(super) fn key_of(step: &str) -> String {
    let plain = step.strip_prefix(&*name_in_loop("")).unwrap_or(step);
    format!("{plain}{}", suffix())
}

fn shortened(name: String) -> String {
    if name.len() > limits::STEP_NAME_BYTES_MAX { JobId::derived(&name).to_string() } else { name }
}

fn enclosing_loops() -> Vec<String> {
    TURN.try_with(|turn| turn.loops.clone()).unwrap_or_default()
}

/// Returns whether a new loop needs names of its own.
fn needs_own_names(state: &RunState) -> bool {
    let enclosing = enclosing_loops();
    TURN.try_with(|turn| turn.has_own_names).unwrap_or(false)
        || has_parallel_loop(state)
        || state.has_step(|name, step| {
            let is_loop = step.value.as_ref().is_some_and(|value| value.data.starts_with(b"{\"turn\":"));
            is_loop && !enclosing.contains(name) && step.read::<Cursor>().is_some_and(|cursor| !cursor.done)
        })
}

/// Returns whether any loop runs besides the caller's and the enclosing ones.
fn has_parallel_loop(state: &RunState) -> bool {
    Arc::strong_count(&state.loops) > depth() + 2
}

/// Returns a name that is different in each turn of the enclosing loops.
pub(super) fn name_in_turn(name: &str) -> String {
    TURN.try_with(|turn| shortened(format!("{name}{}", turn.suffix))).unwrap_or_else(|_| name.to_owned())
}

/// Returns the name under which a step is saved. A step inside another step gets a different name in each
/// turn: a run that skips the finished outer step never sees the inner one, so the turn cannot delete it, and
/// the next turn must not reuse its value.
pub(super) fn name_of_step(name: &str) -> Cow<'_, str> {
    if is_inside_step() { name_in_turn(name).into() } else { name.into() }
}

impl JobCtx {
    /// Deletes a wait with this name that is left from before the current turn, so that the new wait does not
    /// inherit its deadline or timeout.
    pub(super) async fn delete_left_over_wait(
        &self,
        state: &RunState,
        name: &str,
        is_signal: bool,
    ) -> Result<(), Error> {
        let left_over = state
            .get(name, StepKind::Wait)
            .filter(|wait| is_older_than_turn(wait) && !state.is_claimed(name, StepKind::Wait));
        match left_over.map(|wait| wait.state) {
            None | Some(StepState::Signalled) => Ok(()),
            // Deleting the wait could also delete a signal that arrives at the same moment.
            Some(StepState::Suspended) if is_signal => Err(state.misuse(format!(
                "the wait {name:?} began before this turn of the loop; give it another name, or delete the old \
                 wait with `windlass job reset ID --wait NAME`"
            ))),
            Some(_) => {
                // The server deletes records only as part of a save, so this saves a random value.
                let mut save = self.new_save(CLEANUP_STEP, Payload::json(format!("\"{}\"", random_id())));
                save.forget = Some(Forgotten { steps: Vec::new(), waits: vec![name.to_owned()] });
                record_used_name(CLEANUP_STEP, StepKind::Step);
                Box::pin(self.store_as_step(state, save)).await
            }
        }
    }

    /// Returns the current turn, such as `turns:3`, or `None` outside a [loop](JobCtx::repeat). Pass it along
    /// with a request for a signal. A signal [for that turn](crate::SignalOptions::turn) is refused in any
    /// other.
    pub fn turn(&self) -> Option<String> {
        suffix().strip_prefix('@').map(str::to_owned)
    }

    /// Calls `turn` with a state until it returns `None`, and returns the last state. After each turn, the
    /// new state is saved, and the steps, waits and signals that the turn has used are deleted. The next turn
    /// can use the same names, and a later run continues with the current turn. Fields of the stored state
    /// that `S` does not have are kept, so that a rollback of the code erases nothing. Loops that run side by
    /// side can use the same names, too.
    ///
    /// ```
    /// use std::time::Duration;
    /// use windlass_worker::{Error, JobCtx};
    ///
    /// # async fn copy_page(_: u32) -> std::io::Result<bool> { Ok(false) }
    /// async fn copy_all(job: &JobCtx) -> Result<u32, Error> {
    ///     job.repeat("pages", 0, |page| async move {
    ///         let has_more = job.step("copy", || copy_page(page)).await?;
    ///         job.sleep("pause", Duration::from_secs(60)).await?;
    ///         Ok(has_more.then_some(page + 1))
    ///     })
    ///     .await
    /// }
    /// ```
    ///
    /// # Errors
    /// Returns the error of `turn`, and [`Error::Invalid`] if a turn uses more than 1,000 names.
    /// [`Error::other`] converts an error of the application.
    pub async fn repeat<S, F>(&self, name: &str, start: S, turn: impl FnMut(S) -> F) -> Result<S, Error>
    where
        S: Serialize + DeserializeOwned,
        F: Future<Output = Result<Option<S>, Error>>,
    {
        check_outside_step(self, name)?;
        let (state, name) = (self.run_state().await?, &*self.own_name(name));
        self.contend(state, (name, StepKind::Step), Box::pin(self.run_turns(state, name, start, turn))).await
    }

    async fn run_turns<S, F>(
        &self,
        state: &RunState,
        name: &str,
        start: S,
        mut turn: impl FnMut(S) -> F,
    ) -> Result<S, Error>
    where
        S: Serialize + DeserializeOwned,
        F: Future<Output = Result<Option<S>, Error>>,
    {
        let (_call, _running) = (state.begin_call(name), Arc::clone(&state.loops));
        let claim = state.claim(name, StepKind::Step)?;
        let raw = |value: S| decode::<Box<RawValue>>(name, Some(&encode(state, name, &value)?));
        forget_if_older_than_turn(state, name);
        self.replay_in_order(state, name).await;
        let mut began = state.get(name, StepKind::Step).map_or(Timestamp::MAX, |record| record.at);
        let mut cursor = match state.saved(name) {
            Some(saved) => decode(name, Some(&saved))?,
            None => {
                let (series, own_names) = (Series::new(), needs_own_names(state));
                let first = Cursor { turn: 0, state: raw(start)?, done: false, series, own_names };
                // This record stores the initial state. Its time also marks the start of the first turn, so
                // that earlier steps do not count as part of that turn.
                let value = encode(state, name, &first)?;
                self.store_cursor(state, self.new_save(name, value)).await?;
                first
            }
        };
        state.change_series(|all| {
            cursor.series.iter().for_each(|(name, &(waits, received))| raise(all, name, waits, received));
        });
        loop {
            let (current, unknown) = UnknownFields::read(cursor.state.get())
                .map_err(|source| Error::Value { what: format!("the state of loop {name:?}"), source })?;
            if cursor.done {
                // The end of a loop never overtakes an error that waits for running steps. A replay does not
                // know whether the loop's last save had begun by then.
                state.activity.run_step(name, false, async {}).await;
                claim.keep();
                return Ok(current);
            }
            let scope = Arc::new(LoopTurn {
                name: name.to_owned(),
                suffix: format!("{}@{name}:{}", suffix(), cursor.turn),
                loops: [enclosing_loops(), vec![name.to_owned()]].concat(),
                has_own_names: cursor.own_names,
                used: Mutex::default(),
                opened: Mutex::default(),
                began: std::mem::replace(&mut began, Timestamp::MAX),
                kept_signal: OnceLock::new(),
            });
            let next = TURN.scope(Arc::clone(&scope), async { turn(current).await }).await?;
            self.check_not_stopped_early()?;
            let next = next.map(raw).transpose()?.map(|next| unknown.add_to(next));
            if let Some(signal) = scope.kept_signal.get().filter(|_| next.is_some()) {
                return Err(state.misuse(format!(
                    "every turn of loop {name:?} would get the signal {signal:?}, because a wait outside the \
                     loop has that name; use a series or another name"
                )));
            }
            // The last turn may receive a signal that it cannot delete. If this loop is inside another one,
            // the enclosing turn must make the same check.
            scope.kept_signal.get().inspect(|signal| record_taken_signal(state, signal));
            cursor = Cursor {
                turn: cursor.turn + 1,
                done: next.is_none(),
                state: next.unwrap_or(cursor.state),
                series: state.series(),
                own_names: cursor.own_names || has_parallel_loop(state),
            };
            let mut save = self.new_save(name, encode(state, name, &cursor)?);
            scope.free_names(state, &mut save)?;
            self.store_cursor(state, save).await?;
        }
    }

    async fn store_cursor(&self, state: &RunState, save: SaveValue) -> Result<(), Error> {
        // No later run replays a finished turn, so none would cancel the children of its dropped calls.
        Box::pin(self.cancel_abandoned(state, CancelAt::LastMoment)).await?;
        state.activity.run_step(&save.name.clone(), false, self.store_in_order(state, save)).await?;
        self.yield_after_last_step(state).await
    }
}
