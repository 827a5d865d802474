//! Keeps the waits that a handler has begun and that have not returned, and decides which of them acts next.
//!
//! Waits return one at a time in the order of their ends, so that a race has the same winner in every run.

use std::collections::{BTreeMap, BTreeSet};

use windlass_protocol::limits::OPEN_WAITS_MAX;
use windlass_protocol::requests::StepState;
use windlass_protocol::requests::ops::OpenWait;
use windlass_protocol::time::Timestamp;

use super::order::{Order, Stage};
use super::run_state::Stored;
use crate::job::now;

/// The sort key of an ended wait: the time of its end, whether a signal has ended it, and its name. The
/// server sorts ended waits in the same way.
type End = (Timestamp, bool, String);

#[derive(Debug, Default)]
pub(super) struct OpenWaits {
    /// The waits without a known end.
    undecided: BTreeMap<String, OpenWait>,
    /// The undecided waits that this run has not sent to the server yet. They may have ended before a wait
    /// whose end is known.
    unsent: BTreeSet<String>,
    /// The waits that are about to return.
    ends: BTreeSet<End>,
    ended: BTreeMap<String, End>,
    /// In a run that also orders its steps, this queue decides when an ended wait returns.
    pub(super) order: Order,
}

/// The next action of a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Move {
    Return,
    /// Ask the server, which suspends the job unless a wait has ended.
    Send,
}

impl OpenWaits {
    pub(super) fn open(&mut self, wait: OpenWait) {
        self.order.place(&wait.name, Stage::Open, Timestamp(0));
        self.unsent.insert(wait.name.clone());
        self.undecided.insert(wait.name.clone(), wait);
    }

    pub(super) fn end(&mut self, name: &str, outcome: &Stored) {
        if self.undecided.remove(name).is_some() {
            // A deadline or a signal from before the wait's beginning keeps its own place in the order.
            let end = (
                outcome.deadline.unwrap_or(outcome.at),
                outcome.state == StepState::Signalled,
                name.to_owned(),
            );
            self.order.place(name, if end.1 { Stage::Signalled } else { Stage::TimedOut }, end.0);
            self.order.latest = self.order.latest.map(|latest| latest.max(outcome.at));
            self.unsent.remove(name);
            self.ends.insert(end.clone());
            self.ended.insert(name.to_owned(), end);
        }
    }

    pub(super) fn close(&mut self, name: &str) {
        self.undecided.remove(name);
        self.unsent.remove(name);
        if let Some(end) = self.ended.remove(name) {
            self.ends.remove(&end);
        }
    }

    /// Removes the ended waits from the queue, so that the other waits can act although the handler does not
    /// poll the first ended one. Returns whether it has removed any.
    pub(super) fn skip_ended(&mut self) -> bool {
        if self.order.has_outcome() {
            return false;
        }
        self.ends.clear();
        !std::mem::take(&mut self.ended).is_empty()
    }

    pub(super) fn has_open(&self) -> bool {
        !self.undecided.is_empty() || !self.ended.is_empty()
    }

    pub(super) fn is_undecided(&self, name: &str) -> bool {
        self.undecided.contains_key(name)
    }

    pub(super) fn has_queued_end(&self, name: &str) -> bool {
        self.order.latest.is_some() && !self.is_undecided(name)
    }

    /// Returns the next action of the wait `name`, or `None` while another wait or a step must act first.
    pub(super) fn next_move(&self, name: &str, is_idle: bool) -> Option<Move> {
        match self.ends.first() {
            _ if !self.undecided.contains_key(name) && !self.ended.contains_key(name) => Some(Move::Return),
            Some(_) if self.order.latest.is_some() => None,
            Some(_) if !self.unsent.is_empty() => Some(Move::Send),
            Some((.., first)) => (first == name).then_some(Move::Return),
            None => is_idle.then_some(Move::Send),
        }
    }

    /// Returns the waits for the next request. If a wait has already ended, the request includes it, so that
    /// the server does not suspend the job.
    pub(super) fn to_send(&self) -> Vec<OpenWait> {
        let first = self.ends.first().map(|(.., name)| OpenWait::new(name.clone(), Vec::new(), None));
        let (mut waits, now) = (Vec::from_iter(self.undecided.values()), now());
        let can_stay = |wait: &OpenWait| first.is_some() && !self.unsent.contains(&wait.name);
        waits.sort_by_key(|wait| (can_stay(wait), wait.deadline(now).unwrap_or(Timestamp::MAX)));
        first.into_iter().chain(waits.into_iter().cloned()).take(OPEN_WAITS_MAX).collect()
    }

    /// Returns the open waits and the `not_before` time for a request that checks them without suspending the
    /// job, or `None` if no check is needed.
    pub(super) fn to_check(&self, has_steps: bool, is_due: bool) -> Option<(Vec<OpenWait>, Timestamp)> {
        let latest = self.order.latest.filter(|_| !self.undecided.is_empty())?;
        if !(has_steps && (is_due || !self.unsent.is_empty()) || self.order.needs_check()) {
            return None;
        }
        let waits = self.order.open_waits().filter_map(|name| self.undecided.get(name));
        let waits = Vec::from_iter(waits.take(OPEN_WAITS_MAX).cloned());
        (!waits.is_empty()).then_some((waits, latest))
    }

    /// Records that the server has checked `waits`. Those that have not ended were still open at the time
    /// `checked`.
    pub(super) fn record_checked(&mut self, waits: &[OpenWait], checked: Timestamp) {
        for wait in waits.iter().filter(|wait| self.undecided.contains_key(&wait.name)) {
            self.unsent.remove(&wait.name);
            self.order.place(&wait.name, Stage::Open, checked.plus_ms(1));
        }
    }
}
