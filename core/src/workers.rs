//! The table of a namespace's workers, whichever protocol they use. It decides when a worker is lost, and
//! what happens to its jobs. Like [`Queue`](crate::queue::Queue), it is a state machine without I/O.
//!
//! ```text
//!   requests of ports, events of queues, ticks ──► Workers ──► next_effect: operations for queues,
//!                                                              results of fetches, connections to close
//! ```
//!
//! A *worker* is a process, and one entry in the list of workers. It has one or more *sessions*, and queues
//! know each session by a *holder* id. The protocols differ in their [`Liveness`] rule, and in how a session
//! gets its jobs:
//!
//! | protocol | sessions of a worker | jobs | leases last |
//! |---|---|---|---|
//! | native | its latest connection | are pushed | while the session renews them |
//! | HTTP | one, without a connection | are [fetched](Workers::fetch) | while heartbeats list them |
//! | Faktory | one for each connection | are fetched | for their [reservation](Workers::reserve) |
//! | AMQP | its connection, and each `basic.get` | are pushed, or fetched | while the connection is open |
//!
//! Pushed jobs go directly from their queue to the [`Connection`], so the table does not see them. It tracks
//! every fetched lease.
//!
//! The caller passes one input, and then calls [`Workers::next_effect`] until it returns `None`. It must call
//! [`Workers::tick`] by the [deadline](Workers::next_deadline).

mod fetch;
mod host;
mod http;
pub mod ids;
pub mod labels;
mod leases;
mod limits;
mod listing;
mod liveness;
mod long_leases;
mod poll;
mod reports;
mod reservations;
mod sessions;
mod sweep;
mod worker;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub use fetch::{Fetch, FetchId, FetchedJob};
pub use host::{Connection, Effect, Event, Host, Subscription, Usage};
pub use limits::{LimitChange, Limits};
pub use listing::{Listed, with_limit};
pub use liveness::{Liveness, Timing};
pub use long_leases::LongLeases;
pub use poll::MEMORY_PAUSE_MS;
pub use reports::PendingReport;
pub use reservations::{Reservation, RetryTerms};
pub use sessions::{Arrival, SessionId};
pub use sweep::{Conditions, SWEEP_MS};
pub use worker::{Details, Stage};

use self::listing::Names;
use self::reservations::ReservationIndex;
use self::worker::Worker;
use crate::id::{JobId, WorkerId};
use crate::queue::Command;
use crate::queue::driver::Op;
use crate::time::Mono;
use crate::wire::{Token, Verdict};

/// The workers of one namespace.
pub struct Workers<H: Host> {
    all: BTreeMap<WorkerId, Box<Worker<H>>>,
    shared: Shared<H>,
    /// The gossip ids of the members that gossip reports as alive.
    alive: BTreeSet<String>,
    former_names: Names,
    long_leases: LongLeases,
    /// The time by which the queues have ended all recovered leases that nobody has renewed. It is unknown
    /// before the first tick.
    recovered_until: Mono,
    sweep_at: Mono,
    renew_at: Mono,
}

/// The state that a change of any single worker may need.
struct Shared<H: Host> {
    host: H,
    timing: Timing,
    effects: VecDeque<Effect<H>>,
    /// The holders whose fetches must be continued, each with the time.
    timers: BTreeSet<(Mono, WorkerId)>,
    limits: Limits,
    reservations: ReservationIndex,
    last_number: u64,
}

impl<H: Host> Workers<H> {
    /// Creates an empty table.
    pub fn new(host: H, timing: Timing, limits: Limits) -> Workers<H> {
        let (effects, timers, reservations) = Default::default();
        Workers {
            all: BTreeMap::new(),
            shared: Shared { host, timing, effects, timers, limits, reservations, last_number: 0 },
            alive: BTreeSet::new(),
            former_names: Names::default(),
            long_leases: LongLeases::default(),
            recovered_until: Mono(u64::MAX),
            sweep_at: Mono(0),
            renew_at: Mono(0),
        }
    }

    /// Returns the host.
    pub fn host_mut(&mut self) -> &mut H {
        &mut self.shared.host
    }

    /// Whether the table has no worker, no reservation and no fetch.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty() && self.shared.timers.is_empty() && self.reservation_count() == 0
    }

    /// Returns the next action for the caller. The actions must be performed in this order.
    pub fn next_effect(&mut self) -> Option<Effect<H>> {
        self.shared.effects.pop_front()
    }

    /// Returns the time of the next [tick](Workers::tick).
    pub fn next_deadline(&self) -> Mono {
        self.shared.timers.first().map_or(self.sweep_at, |(at, _)| self.sweep_at.min(*at))
    }

    /// Continues the fetches whose time has come, and ends the workers and leases that are overdue.
    pub fn tick(&mut self, now: Mono, conditions: Conditions) {
        let due = self.shared.timers.iter().take_while(|(at, _)| *at <= now);
        for holder in due.map(|(_, holder)| *holder).collect::<Vec<_>>() {
            self.follow_up(now, holder);
        }
        if self.sweep_at <= now {
            self.sweep(now, conditions);
        }
    }
}

impl<H: Host> Shared<H> {
    /// Returns a number for a session, a fetch or a reservation. Later ones get larger numbers.
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn emit(&mut self, effect: Effect<H>) {
        self.effects.push_back(effect);
    }

    fn tell(&mut self, queue: &H::Queue, ops: Vec<Op<H::Shell>>) {
        if !ops.is_empty() {
            self.emit(Effect::Tell(queue.clone(), ops));
        }
    }

    /// Returns the operation that ends these attempts, or `None` if there are none.
    fn report_op(&mut self, outcomes: Vec<(JobId, Token, Verdict)>) -> Option<Op<H::Shell>> {
        (!outcomes.is_empty())
            .then(|| Op::Tell(Command::Report { reply: self.host.next_request(), outcomes }))
    }

    fn report(&mut self, queue: &H::Queue, outcomes: Vec<(JobId, Token, Verdict)>) {
        let ops = Vec::from_iter(self.report_op(outcomes));
        self.tell(queue, ops);
    }
}

#[cfg(test)]
mod tests;
