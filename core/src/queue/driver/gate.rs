//! Keeps the jobs that wait for room in the store, and lets each pass by the [rules](Origin::rules) of its
//! origin. Jobs of accepted work overtake new messages, but the messages of a publisher stay in order.

use std::collections::VecDeque;

use super::{Op, Shell};
use crate::queue::{Command, Length, Origin};
use crate::requests::ApiError;
use crate::store::Room;

/// The room that each lane needs.
const LANES: [Room; 3] = [Room::Ample, Room::Low, Room::Exhausted];

/// The total size of the small signals that a queue takes beyond the allowance before their jobs wait for
/// them.
const EARLY_SIGNAL_BYTES_MAX: usize = 1 << 20;

/// The room that the store has, and the operations that wait for more.
pub(super) struct SpaceGate<S: Shell> {
    room: Room,
    /// The error for requests that need more room.
    why: Option<ApiError>,
    lanes: [VecDeque<Op<S>>; 3],
    waiting: Length,
    /// The size of the signals that have passed without room before their jobs waited, in bytes.
    early_signal_bytes: usize,
}

impl<S: Shell> SpaceGate<S> {
    pub(super) fn new() -> SpaceGate<S> {
        SpaceGate {
            room: Room::Ample,
            why: None,
            lanes: Default::default(),
            waiting: Length::default(),
            early_signal_bytes: 0,
        }
    }

    pub(super) fn set(&mut self, shortage: Option<(Room, ApiError)>) {
        let (room, why) = shortage.unzip();
        (self.room, self.why) = (room.unwrap_or_default(), why);
        if self.room.admits(Room::Low) {
            self.early_signal_bytes = 0;
        }
    }

    pub(super) fn room(&self) -> Room {
        self.room
    }

    /// Returns the error for a client's command, if there is no room for it.
    pub(super) fn refusal(&mut self, command: &Command) -> Option<ApiError> {
        let why =
            self.why.as_ref().filter(|_| command.room().is_some_and(|needed| !self.room.admits(needed)))?;
        // A job that the shortage holds back cannot reach its wait, and the sender would fail for that.
        if let Some(bytes) = command.small_signal_bytes()
            && self.room == Room::Exhausted
            && self.early_signal_bytes < EARLY_SIGNAL_BYTES_MAX
        {
            self.early_signal_bytes += bytes;
            return None;
        }
        Some(why.clone())
    }

    /// Returns the operation if it may run now, and keeps it otherwise.
    #[inline]
    pub(super) fn pass(&mut self, op: Op<S>) -> Option<Op<S>> {
        let lane = match (&op, op.origin()) {
            // A length limit must also count the jobs that were published before it.
            (Op::Tell(Command::Trim(_)), _) if !self.lanes[0].is_empty() => 0,
            (_, None) => return Some(op),
            (_, Some(Origin::Transfer)) if !self.lanes[0].is_empty() => 0,
            (_, Some(origin)) => LANES.iter().position(|room| *room == origin.rules().room).unwrap_or(0),
        };
        if self.lanes[lane].is_empty() && self.is_open(lane, &op) {
            return Some(op);
        }
        self.waiting = self.waiting + op.published();
        self.lanes[lane].push_back(op);
        None
    }

    fn is_open(&self, lane: usize, op: &Op<S>) -> bool {
        // A message must not overtake a transfer of the same publisher.
        let is_behind = lane == 0 && !self.lanes[1].is_empty();
        !is_behind && self.room.admits(op.origin().map_or(Room::Closed, |origin| origin.rules().room))
    }

    /// Returns the next waiting operation that may run now. With `is_stopped`, each may, to be refused.
    pub(super) fn resume(&mut self, is_stopped: bool) -> Option<Op<S>> {
        let is_next =
            |lane: &usize| self.lanes[*lane].front().is_some_and(|op| is_stopped || self.is_open(*lane, op));
        let lane = (0..LANES.len()).rev().find(is_next)?;
        self.lanes[lane].pop_front().inspect(|op| self.waiting = self.waiting - op.published())
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.iter().all(VecDeque::is_empty)
    }

    /// Returns the number and size of the waiting jobs.
    pub(super) fn waiting(&self) -> Length {
        self.waiting
    }

    pub(super) fn take_all(&mut self) -> Vec<Op<S>> {
        self.waiting = Length::default();
        self.lanes.iter_mut().flat_map(std::mem::take).collect()
    }
}
