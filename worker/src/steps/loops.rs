//! Runs loops whose cost does not grow with the number of turns.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, PoisonError};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use windlass_core::limits;
use windlass_core::requests::{Forgotten, StepKind};

use super::run_state::Series;
use super::waits::check_outside_step;
use super::{decode, encode, is_inside_step};
use crate::context::JobCtx;
use crate::error::Error;
use crate::job::derived_id;

tokio::task_local! {
    /// The turn whose function is being polled.
    static TURN: Arc<Turn>;
}

struct Turn {
    /// The loops and numbers of this turn and the enclosing ones, such as `@shops:3@pages:0`.
    suffix: String,
    used: Mutex<Forgotten>,
}

/// The value of a loop's step.
#[derive(Serialize, Deserialize)]
struct Cursor {
    turn: u64,
    state: Box<RawValue>,
    done: bool,
    #[serde(default)]
    series: Series,
}

/// Notes that the current turn, if there is one, has used a name.
pub(super) fn note_used(name: &str, kind: StepKind) {
    let _ = TURN.try_with(|turn| {
        let mut used = turn.used.lock().unwrap_or_else(PoisonError::into_inner);
        if kind == StepKind::Step { &mut used.steps } else { &mut used.waits }.push(name.to_owned());
    });
}

/// Returns a name that is different in each turn of the enclosing loops.
pub(super) fn name_in_turn(name: &str) -> String {
    match TURN.try_with(|turn| format!("{name}{}", turn.suffix)) {
        Ok(long) if long.len() > limits::STEP_NAME_BYTES_MAX => derived_id(&long).to_string(),
        whole => whole.unwrap_or_else(|_| name.to_owned()),
    }
}

/// Returns the name under which a step is saved. A run that skips a finished step does not see the steps
/// inside it, so the turn may not delete them, and the next turn must not find them.
pub(super) fn name_of_step(name: &str) -> Cow<'_, str> {
    if is_inside_step() { name_in_turn(name).into() } else { name.into() }
}

impl JobCtx {
    /// Calls `turn` with a state until it returns `None`, and returns the last state. After each turn, the
    /// new state is saved, and the steps, waits and signals that the turn has used are deleted. The next turn
    /// can use the same names, and a later run continues with the current turn.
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
    pub async fn repeat<S, F>(&self, name: &str, start: S, mut turn: impl FnMut(S) -> F) -> Result<S, Error>
    where
        S: Serialize + DeserializeOwned,
        F: Future<Output = Result<Option<S>, Error>>,
    {
        check_outside_step(name)?;
        let state = self.run_state().await?;
        let claim = state.claim(name, StepKind::Step)?;
        let raw = |value: S| decode::<Box<RawValue>>(name, Some(&encode(state, name, &value)?));
        let mut cursor = match state.saved(name) {
            Some(saved) => decode(name, Some(&saved))?,
            None => Cursor { turn: 0, state: raw(start)?, done: false, series: Series::new() },
        };
        state.change_series(|series| series.append(&mut cursor.series));
        loop {
            let current = serde_json::from_str(cursor.state.get())
                .map_err(|source| Error::Value { what: format!("the state of loop {name:?}"), source })?;
            if cursor.done {
                claim.keep();
                return Ok(current);
            }
            let scope = Arc::new(Turn {
                suffix: format!(
                    "{}@{name}:{}",
                    TURN.try_with(|outer| outer.suffix.clone()).unwrap_or_default(),
                    cursor.turn
                ),
                used: Mutex::default(),
            });
            let next = TURN.scope(Arc::clone(&scope), async { turn(current).await }).await?;
            let next = next.map(raw).transpose()?;
            cursor = Cursor {
                turn: cursor.turn + 1,
                done: next.is_none(),
                state: next.unwrap_or(cursor.state),
                series: state.series(),
            };
            let used = std::mem::take(&mut *scope.used.lock().unwrap_or_else(PoisonError::into_inner));
            if used.names().count() > limits::FORGOTTEN_STEPS_MAX {
                let max = limits::FORGOTTEN_STEPS_MAX;
                return Err(
                    state.misuse(format!("a turn of loop {name:?} has more than {max} steps and waits"))
                );
            }
            let value = encode(state, name, &cursor)?;
            state.activity.run_step(name, false, self.store(state, name, value, Some(used))).await?;
        }
    }
}
