//! Defines the stored steps and signals of jobs. The queue writes them (`queue::steps`), and the workflow
//! coordinator deletes them after their job has left the store.
//!
//! A key consists of the region, the queue's number, the job's id, the time at which the job was enqueued,
//! and the name. The time separates jobs that reuse an id.
//!
//! If a saved step has the same name as a wait or signal, the later of the two has the key of the name's
//! twin (see `names::twin`). That key exists only while the other one does.

pub(crate) mod names;
mod receipt;

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use bytes::Bytes;
use windlass_protocol::budget::WAIT_PREFIX;
pub use windlass_protocol::step::{StepFailure, first_signal};

pub use self::receipt::Receipt;
use crate::id::{InvalidName, JobId};
use crate::job::Payload;
use crate::limits;
use crate::requests::jobs::output::Emitted;
use crate::requests::ops::{EmitOutput, OpenWait};
use crate::requests::{Forgotten, StepKind, StepPage, StepState, StepView};
use crate::store::ReadError;
use crate::store::keys::{self, QueueNo, region};
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::{decode, encode, prefix_end};
use crate::time::Timestamp;
use crate::wire::Token;

/// The maximum length of the turn for which a signal is sent, in bytes.
const TURN_BYTES_MAX: usize = 1_024;

/// The record that a job has under one name: a saved step, a wait or a signal.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct StepRecord {
    pub(crate) state: StepState,
    pub(crate) value: Option<Payload>,
    pub(crate) at: Timestamp,
    /// The time at which an open wait times out. A signal has a deadline only if it was sent for one turn of
    /// a loop, and such a signal ends with that turn. A wait that was over before it began has the real time
    /// of its end here.
    pub(crate) deadline: Option<Timestamp>,
}

impl StepRecord {
    pub(crate) fn to_bytes(&self) -> Bytes {
        encode(self)
    }

    /// Decodes a stored step.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if the bytes are not a step.
    pub fn from_bytes(bytes: &[u8]) -> Result<StepRecord, ReadError> {
        decode("a step", bytes)
    }

    pub(crate) fn new(state: StepState, value: Option<Payload>, at: Timestamp) -> StepRecord {
        StepRecord { state, value, at, deadline: None }
    }

    pub(crate) fn into_view(self, name: String) -> StepView {
        let deadline = self.deadline.filter(|at| self.state == StepState::Suspended || *at < self.at);
        StepView { name, state: self.state, value: self.value, at: self.at, deadline }
    }
}

/// An action on the steps of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepAction {
    /// Saves a value under the lease with this token. The reply is `Saved`.
    Save(Token, Payload),
    /// Begins waits, and suspends the job if none has ended. The reply is `Waits`.
    Wait(Token, Vec<OpenWait>),
    /// Stores a signal. The reply is `Done(1)`, or `Done(0)` if the job already has it.
    Signal {
        /// The value.
        value: Payload,
        /// Whether the signal comes from the job's children. It then needs no free space, and also reaches a
        /// job that was cancelled.
        is_from_children: bool,
    },
    /// Replaces the value of a signal of a waiting or dead job. The reply is `Done(1)`.
    Replace(Payload),
    /// Marks the job as having steps, so that its end cancels the workflow that it is about to start. The
    /// reply is the job.
    Attach(Token),
    /// Makes a running job wait without using an attempt, if the store has no room for its children. The
    /// reply is then `StaleLease`. Otherwise it is `Done(1)`, or `Done(0)` if the job is not running.
    AwaitRoom {
        /// The size of the children, in bytes.
        bytes: u64,
    },
    /// Stores the next signal of a series. The reply is `Done(1)`, or `Done(0)` if the key is known.
    Append(Payload),
    /// Makes a cancellation wake the job. The reply is `Done(1)`, or the job if it has been woken.
    WakeOnCancel(Token),
    /// Deletes a step of a waiting or dead job. The reply is `Done(1)`.
    Reset(StepKind),
    /// Allows a dead job to be retried after its failure hook. The reply is `Done(1)`, or `Done(0)` if
    /// it was not closed or another job has its unique key.
    Reopen,
    /// Starts a failure hook that has waited for the children of its job. The reply is `Done(1)`, or
    /// `Done(0)` if it no longer waits.
    ReleaseHook,
    /// Wakes a job whose handler has called a step or wait after the suspension. The reply is `Done(1)`, or
    /// `Done(0)` if the job is not suspended.
    LateCall,
    /// Adds to the output of a running job. The reply is `Done(1)`.
    Emit(EmitOutput),
    /// Takes a job from a worker that is too old to run it, for this reason. The reply is `StaleLease`.
    Withdraw(Token, String),
    /// Deletes the wait for a budget, from which the job is about to draw. The reply is `Claimant`.
    BeginDraw(Token),
    /// Ends the wait for a budget with this value, or without one only checks it. The reply is `Presence`.
    EndBudgetWait(Option<Payload>),
}

/// The options of a save, a wait or a signal.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StepOptions {
    /// The earliest time for the records that a save or a wait stores.
    pub not_before: Option<Timestamp>,
    /// Whether the job keeps running although none of its waits has ended.
    pub keep_running: bool,
    /// The steps and waits that a save deletes, unless its value is unchanged.
    pub forget: Option<Forgotten>,
    /// Whether a save or a suspension leaves the attempts of the job as they are.
    pub keep_attempts: bool,
    /// The waits to abandon. This save ends a turn of a loop, and that turn has not used their outcomes.
    pub abandon: Vec<String>,
    /// The series that a save closes.
    pub close: Option<String>,
    /// The idempotency key of a signal.
    pub key: Option<String>,
    /// The turn for which a signal is sent.
    pub turn: Option<String>,
}

impl StepOptions {
    pub(crate) fn loops(&self) -> Vec<(&str, u64)> {
        self.turn.as_deref().and_then(names::loops_of).unwrap_or_default()
    }
}

/// Records from the store, by the names in their keys.
pub(crate) type StoredSteps = BTreeMap<String, StepRecord>;

/// A command about one step of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepCommand {
    pub(crate) name: String,
    pub(crate) action: StepAction,
    /// The records that the store has for [`StepCommand::names`]. The driver fills them in.
    pub(crate) stored: StoredSteps,
    pub(crate) options: StepOptions,
    /// Whether the store has room for new work. The driver fills it in.
    pub(crate) has_room: bool,
    pub(crate) receipt: Option<Receipt>,
    /// Whether the store has the receipt. The driver fills it in.
    pub(crate) has_receipt: bool,
}

impl StepCommand {
    /// Creates a command about the step, wait or signal with this name.
    ///
    /// # Errors
    /// [`InvalidName`] if the name or the action is invalid.
    pub fn new(name: String, action: StepAction) -> Result<StepCommand, InvalidName> {
        validate_name(&name)?;
        if action.value().is_some() && name.starts_with(WAIT_PREFIX) {
            return Err(InvalidName(format!("only the server stores values under {WAIT_PREFIX}")));
        }
        let max = limits::SERIES_NAME_BYTES_MAX;
        if matches!(action, StepAction::Append(_)) && name.len() > max {
            return Err(InvalidName(format!("the name of a series must be 1 to {max} bytes long")));
        }
        Ok(StepCommand { name, ..StepCommand::unnamed(action)? })
    }

    /// Creates a command whose action concerns the whole job, or has its own names.
    ///
    /// # Errors
    /// [`InvalidName`] if a value, wait or event is invalid, or there are too many.
    pub fn unnamed(action: StepAction) -> Result<StepCommand, InvalidName> {
        match &action {
            StepAction::Wait(_, waits) => validate_waits(waits)?,
            StepAction::Emit(call) => validate_events(&call.events)?,
            other => other.value().map_or(Ok(()), validate_value)?,
        }
        let (stored, options) = (StoredSteps::new(), StepOptions::default());
        Ok(StepCommand {
            name: String::new(),
            action,
            stored,
            options,
            has_room: true,
            receipt: None,
            has_receipt: false,
        })
    }

    /// Sets the options.
    ///
    /// # Errors
    /// [`InvalidName`] if one of them is invalid.
    pub fn with_options(self, options: StepOptions) -> Result<StepCommand, InvalidName> {
        let (loops, max) = (options.loops(), limits::FORGOTTEN_STEPS_MAX);
        if options.turn.as_ref().is_some_and(|turn| turn.len() > TURN_BYTES_MAX) {
            return Err(InvalidName(format!("a turn may have at most {TURN_BYTES_MAX} bytes")));
        }
        if options.turn.is_some() && loops.is_empty() {
            return Err(InvalidName("a turn has the form LOOP:NUMBER, such as turns:3".to_owned()));
        }
        if options.turn.is_some() && !matches!(self.action, StepAction::Signal { .. }) {
            return Err(InvalidName(
                "a signal for one turn cannot replace another or join a series".to_owned(),
            ));
        }
        if let Some(forgotten) = &options.forget {
            if forgotten.names().count() > max || forgotten.steps.contains(&self.name) {
                let text = format!("a step can forget at most {max} steps and waits, and not itself");
                return Err(InvalidName(text));
            }
            forgotten.names().try_for_each(|(name, _)| validate_name(name))?;
        }
        if options.abandon.len() > max {
            return Err(InvalidName(format!("a step can abandon at most {max} waits")));
        }
        let others = options.abandon.iter().chain(&options.close).map(String::as_str);
        loops.into_iter().map(|(name, _)| name).chain(others).try_for_each(validate_name)?;
        Ok(StepCommand { options, ..self })
    }

    /// Sets the receipt of a signal.
    pub fn set_receipt(&mut self, receipt: Option<Receipt>) {
        self.receipt = receipt;
    }

    /// Returns the names whose records the command needs.
    pub(crate) fn names(&self) -> Vec<String> {
        let StepOptions { forget, abandon, close, key, .. } = &self.options;
        let others = match (&self.action, forget) {
            (StepAction::Wait(_, waits), _) => {
                let signals = waits.iter().flat_map(|wait| &wait.signals);
                let closed = signals.clone().filter_map(|it| names::closed_for(it));
                return waits.iter().map(|wait| &wait.name).chain(signals).cloned().chain(closed).collect();
            }
            (StepAction::Append(_), _) => {
                let receipt = key.iter().map(|key| names::receipt(&self.name, key));
                return receipt.chain([names::counter(&self.name), names::closed(&self.name)]).collect();
            }
            (StepAction::Save(..), Some(forgotten)) => {
                let counters =
                    forgotten.waits.iter().filter_map(|name| Some(names::place_in_series(name)?.0));
                let counters: BTreeSet<_> = counters.collect();
                forgotten.names().map(|(name, _)| name.clone()).chain(counters).collect()
            }
            (StepAction::Reset(_), _) => Vec::from_iter(names::place_in_series(&self.name).map(|it| it.0)),
            (StepAction::Save(..) | StepAction::Signal { .. } | StepAction::Replace(_), _)
            | (StepAction::BeginDraw(_) | StepAction::EndBudgetWait(_), _) => Vec::new(),
            _ => return Vec::new(),
        };
        let mut all = [vec![self.name.clone()], others, abandon.clone()].concat();
        all.extend(close.as_deref().map(names::closed));
        all.extend(key.as_deref().map(|key| names::signal_receipt(&self.name, key)));
        all.extend(self.options.loops().into_iter().map(|(name, _)| name.to_owned()));
        all
    }
}

/// The answer to [`StepAction::Append`] if the job already had a single signal with the next name. The series
/// now counts that signal, and the command must be sent again.
pub const SERIES_ADVANCED: u64 = 2;

/// The reply to a signal with a new idempotency key if the job already has a signal with that name. The
/// sender gets an error, but the command is not refused, because the queue stores the idempotency key.
pub const SECOND_SIGNAL: u64 = 3;
/// The answer to [`StepAction::AwaitRoom`] if the job is not running, and so cannot be made to wait.
pub const NOT_RUNNING: u64 = 0;

impl StepAction {
    /// Returns the value that the action stores.
    pub(crate) fn value(&self) -> Option<&Payload> {
        match self {
            StepAction::Save(_, value)
            | StepAction::Signal { value, .. }
            | StepAction::Append(value)
            | StepAction::Replace(value) => Some(value),
            _ => None,
        }
    }
}

pub(crate) fn validate_name(name: &str) -> Result<(), InvalidName> {
    let max = limits::STEP_NAME_BYTES_MAX;
    let rule = match name {
        _ if name.is_empty() || name.len() > max => format!("must be 1 to {max} bytes long"),
        _ if name.contains(char::is_control) => "must not contain control characters".to_owned(),
        "." | ".." => "cannot be . or .., which have a special meaning in URLs".to_owned(),
        _ => return Ok(()),
    };
    Err(InvalidName(format!("the name of a step or signal {rule}")))
}

fn validate_events(events: &[Emitted]) -> Result<(), InvalidName> {
    if events.len() > limits::OUTPUT_EVENTS_MAX {
        return Err(InvalidName(format!("send at most {} events at a time", limits::OUTPUT_EVENTS_MAX)));
    }
    events.iter().try_for_each(validate_event)
}

fn validate_event(event: &Emitted) -> Result<(), InvalidName> {
    let given =
        [event.value.is_some(), event.log.is_some(), event.progress.is_some(), event.discard.is_some()];
    if given.into_iter().filter(|is_given| *is_given).count() != 1 {
        return Err(InvalidName("an event must have one of value, log, progress and discard".to_owned()));
    }
    event.names().try_for_each(|name| validate_name(name))
}

fn validate_waits(waits: &[OpenWait]) -> Result<(), InvalidName> {
    let (names, max) = (BTreeSet::from_iter(waits.iter().map(|wait| &wait.name)), limits::OPEN_WAITS_MAX);
    if !(1..=max).contains(&waits.len()) || names.len() < waits.len() {
        return Err(InvalidName(format!("give 1 to {max} waits with different names")));
    }
    waits.iter().try_for_each(validate_wait)
}

fn validate_wait(OpenWait { name, signals, timeout_ms, step, .. }: &OpenWait) -> Result<(), InvalidName> {
    let max = limits::AWAITED_SIGNALS_MAX;
    if *timeout_ms > Some(limits::DELAY_MS_MAX) {
        return Err(InvalidName("a timeout must be at most ten years".to_owned()));
    }
    if signals.len() > max || signals.contains(name) {
        return Err(InvalidName(format!("a wait takes 1 to {max} signals, with other names than its own")));
    }
    signals.iter().chain([name]).chain(step).try_for_each(|name| validate_name(name))
}

fn validate_value(value: &Payload) -> Result<(), InvalidName> {
    let (bytes, max) = (value.data.len(), limits::STEP_VALUE_BYTES_MAX);
    if bytes > max {
        return Err(InvalidName(format!(
            "the value has {bytes} bytes, but the limit is {max}; store large data elsewhere and pass a reference"
        )));
    }
    match value.as_json() {
        Some(_) => Ok(()),
        None => Err(InvalidName("the value of a step or signal must be JSON".to_owned())),
    }
}

/// Identifies the job that has steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepOwner {
    /// The number of the job's queue.
    pub queue: QueueNo,
    /// The job's id.
    pub job: JobId,
    /// When the job was enqueued.
    pub enqueued_at: Timestamp,
}

impl StepOwner {
    /// Returns the key of a step. With an empty name, this is the prefix of all steps of the job.
    pub(crate) fn key(self, name: &str) -> Bytes {
        let parts: [&[u8]; 3] = [&self.job.0, &self.enqueued_at.0.to_be_bytes(), name.as_bytes()];
        keys::of_queue(region::STEPS, self.queue, &parts)
    }

    /// Splits the key of a step into its job and its name.
    pub(crate) fn of_key(key: &[u8]) -> Option<(StepOwner, &[u8])> {
        let (queue, rest) = key.get(1..)?.split_first_chunk()?;
        let (job, rest) = rest.split_first_chunk()?;
        let (at, name) = rest.split_first_chunk()?;
        let (queue, enqueued_at) = (QueueNo::from_be_bytes(*queue), Timestamp(u64::from_be_bytes(*at)));
        Some((StepOwner { queue, job: JobId(*job), enqueued_at }, name))
    }

    /// Reads the records with these names, their twins, and the next signal of each series.
    pub(crate) fn read<'a>(
        self,
        store: &(impl Reads + ?Sized),
        wanted: impl Iterator<Item = &'a str>,
    ) -> Result<StoredSteps, ReadError> {
        let (mut wanted, mut found): (Vec<_>, _) = (wanted.map(str::to_owned).collect(), StoredSteps::new());
        while let Some(name) = wanted.pop() {
            let Some(bytes) = store.get(&self.key(&name))? else { continue };
            let record = StepRecord::from_bytes(&bytes)?;
            wanted.extend(names::to_read_after(&name, &record));
            found.insert(name, record);
        }
        Ok(found)
    }

    /// Reads the value of a saved step.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or is damaged.
    pub fn saved(self, store: &(impl Reads + ?Sized), name: &str) -> Result<Option<Payload>, ReadError> {
        let mut records = self.read(store, [name].into_iter())?.into_values();
        Ok(records.find(|record| record.state == StepState::Saved).and_then(|record| record.value))
    }

    /// Reads up to `limit` steps, starting with the name `from`. The queue must be flushed first, so that the
    /// page has everything that an earlier run of the job has saved.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or is damaged.
    pub fn page(
        self,
        store: &(impl Reads + ?Sized),
        from: &str,
        limit: usize,
    ) -> Result<StepPage, ReadError> {
        let (prefix, mut page, mut bytes) = (self.key(""), StepPage::default(), 0);
        each_pair(store, (&self.key(from.max(names::FIRST_LISTED)), &prefix_end(&prefix)), |key, value| {
            let mut name = String::from_utf8_lossy(&key[prefix.len()..]).into_owned();
            // A handler gets no outcome from the wait for a budget, so it has nothing to replay.
            if name.starts_with(WAIT_PREFIX) {
                return Ok(true);
            }
            // A cursor is a name, so a page cannot end between two records with the same name.
            if names::is_twin(&name) {
                name.pop();
            } else if page.steps.len() >= limit || bytes >= limits::PAGE_VALUE_BYTES_MAX {
                page.next = Some(name);
                return Ok(false);
            }
            bytes += value.len();
            page.steps.push(StepRecord::from_bytes(&value)?.into_view(name));
            Ok::<_, ReadError>(true)
        })?;
        Ok(page)
    }
}
