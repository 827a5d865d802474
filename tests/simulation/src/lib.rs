//! Simulates a complete Windlass system deterministically in virtual time, from a single seed.
//!
//! # What is simulated
//! The simulated server ([`node`]) runs the real core: a [`windlass_core::queue::driver::Driver`] per queue,
//! as in the queue actor, a [`windlass_core::queue::fetcher::Fetcher`] per session, the
//! [table of workers](windlass_core::workers) and [`windlass_core::schedule`]. Several queues share a store,
//! reads can be slow, the disk can be full, the writer can be busy and sessions can close.
//!
//! The server is surrounded by a store ([`disk`]), a network ([`network`]), clocks that can jump ([`clock`]),
//! producers, workers and an operator. Faults are generated from the seed ([`fault`]), and the resulting
//! events are checked against the [`invariants`].
//!
//! # What is not simulated
//! Other suites cover sockets, frame encoding, threads, actix, the journal, sled, HTTP and gossip.
//! [`ownership`] separately simulates several servers that share a database, and [`routing`] simulates
//! changes to exchanges, bindings and declared queues. [`workflows`] simulates workflows and steps,
//! [`workers`] the workers of all protocols, [`streams`] a stream, [`budgets`] a budget, [`endings`] failure
//! hooks and repeated signals, and [`backup`] the continuous backup.
//!
//! # Replaying a seed
//! ```text
//! cargo run --release -p windlass-simulation -- --seed 4711
//! ```
//! This runs one seed and prints its full trace. The same seed at the same commit always gives an identical
//! run.

pub mod backup;
pub mod budgets;
pub mod clock;
pub mod disk;
pub mod endings;
pub mod facts;
pub mod fault;
pub mod history;
pub mod invariants;
pub mod many;
pub mod needs;
pub mod network;
pub mod node;
pub mod operator;
pub mod ownership;
pub mod producer;
pub mod publisher;
mod queue_host;
pub mod reached;
pub mod report;
pub mod rng;
pub mod routing;
pub mod shrink;
pub mod streams;
pub mod worker;
pub mod workers;
pub mod workflows;
pub mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

pub use fault::Fault;
pub use world::Planted;

/// The options for running a seed.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Whether to record all events.
    pub trace: bool,
    /// The faults to inject. If `None`, they are generated from the seed.
    pub faults: Option<Vec<Fault>>,
    /// Whether to shrink the list of faults after a violation.
    pub shrink: bool,
    /// A bug to inject into the simulated server.
    pub planted: Option<Planted>,
}

/// Statistics of one run, or totals of several.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// Virtual time in milliseconds.
    pub virtual_ms: u64,
    /// The number of events processed.
    pub events: u64,
    /// The number of events scheduled.
    pub scheduled: u64,
    /// The number of commands that the queues executed.
    pub commands: u64,
    /// The number of jobs.
    pub jobs: u64,
    /// The number of group commits.
    pub groups: u64,
    /// The number of times that a queue loaded jobs from the store.
    pub loads: u64,
    /// The number of schedule firings that were started.
    pub firings: u64,
    /// The highest number of batches that one queue had in flight.
    pub in_flight_max: u64,
    /// The number of faults of each kind in [`fault::KINDS`].
    pub faults: [u64; fault::KINDS.len()],
    /// How often each of [`reached::SITUATIONS`] occurred.
    pub reached: [u64; reached::SITUATIONS.len()],
}

impl Stats {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Stats) {
        self.virtual_ms += other.virtual_ms;
        self.events += other.events;
        self.scheduled += other.scheduled;
        self.commands += other.commands;
        self.jobs += other.jobs;
        self.groups += other.groups;
        self.loads += other.loads;
        self.firings += other.firings;
        self.in_flight_max = self.in_flight_max.max(other.in_flight_max);
        self.faults.iter_mut().zip(other.faults).for_each(|(sum, more)| *sum += more);
        self.reached.iter_mut().zip(other.reached).for_each(|(sum, more)| *sum += more);
    }
}

/// A violation of an invariant.
#[derive(Debug, Clone)]
pub struct Violation {
    /// The name of the invariant.
    pub invariant: &'static str,
    /// A description of the violation.
    pub what: String,
    /// The virtual time of the violation, in milliseconds.
    pub at_ms: u64,
    /// The last events of the affected job, or of the whole run if no single job is affected.
    pub lines: Vec<String>,
    /// The shortest list of faults found that still causes the violation.
    pub faults: Vec<Fault>,
}

/// The result of running a seed.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The first violation, if any.
    pub violation: Option<Violation>,
    /// The statistics of the run.
    pub stats: Stats,
    /// All events as text. It is empty unless [`Options::trace`] is set.
    pub trace: String,
    /// The faults of this run.
    pub faults: Vec<Fault>,
}

/// The maximum number of events to print for a violation.
const LINES_MAX: usize = 120;

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let mut world = world::World::new(seed, options);
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| world.run())) {
        world.violated("no panic", panic_text(panic.as_ref()), None);
    }
    let faults = std::mem::take(&mut world.faults);
    let history = world.history.take();
    let violation = world.violation.take().map(|found| Violation {
        invariant: found.invariant,
        what: match found.key {
            Some((queue, id)) => format!("job {id} of queue {queue}: {}", found.what),
            None => found.what,
        },
        at_ms: found.at,
        lines: history
            .as_deref()
            .map(|history| report::lines(history, found.key, LINES_MAX))
            .unwrap_or_default(),
        faults: faults.clone(),
    });
    let trace = history.map(|history| report::trace(&history)).unwrap_or_default();
    let mut outcome = Outcome { seed, violation, stats: world.stats, trace, faults };
    if options.shrink {
        explain(&mut outcome, options);
    }
    outcome
}

/// Returns the message of a panic.
fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    text.unwrap_or_default()
}

/// Shrinks the list of faults and reruns the seed with it to collect the events.
fn explain(outcome: &mut Outcome, options: &Options) {
    let Some(violation) = &outcome.violation else { return };
    let fails = |faults: &[Fault]| {
        let options =
            Options { faults: Some(faults.to_vec()), trace: false, shrink: false, ..options.clone() };
        let again = run(outcome.seed, &options).violation;
        again.is_some_and(|again| again.invariant == violation.invariant)
    };
    let faults = shrink::shortest(outcome.faults.clone(), fails);
    let again = Options { faults: Some(faults), trace: true, shrink: false, ..options.clone() };
    outcome.violation = run(outcome.seed, &again).violation.or_else(|| outcome.violation.take());
}
