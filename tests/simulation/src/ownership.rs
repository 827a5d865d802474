//! Simulates several nodes that share one database, to check that only the owner writes and delivers jobs.
//! Runs are seeded and use virtual time.
//!
//! # What is simulated
//! Each node runs the real [`Standby`](windlass_core::cluster::Standby) and, once it is the owner, the real
//! [`Fence`](windlass_core::cluster::Fence) ([`node`], [`owner`]). A small [`ledger`] of jobs replaces the
//! queue. Statements to the [`database`] and their replies can be delayed, lost, or executed after the sender
//! has timed out ([`wire`]).
//!
//! Nodes crash, restart under the same name and get suspended, and in some runs two nodes share a name.
//! Gossip can be late, wrong or partitioned. The database can be down or slow, or lose its latest writes in a
//! fail-over ([`fault`]). The resulting events ([`fact`]) are checked against the invariants ([`checkers`]).
//!
//! These runs have one shard, since shards share no state that affects safety. [`placement`] simulates how
//! several shards are spread over the nodes.
//!
//! # What is not simulated
//! SQL, sockets, the queue (which has its own simulation) and the loading of a large store are not covered.
//! Neither is clock drift, which would make a standby overestimate how long the owner has been silent.
//!
//! # Replaying a seed
//! ```text
//! cargo run --release -p windlass-simulation -- --ownership --seed 4711
//! ```

pub mod checkers;
pub mod database;
pub mod fact;
pub mod fault;
pub mod ledger;
pub mod node;
pub mod owner;
pub mod placement;
pub mod reached;
pub mod wire;
pub mod world;

use std::fmt::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};

use fault::Fault;

use crate::{many, shrink};

/// A bug that is injected into the simulated nodes or database to show that the checkers detect it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A node uses the same nonce every time it claims ownership.
    NonceReused,
    /// A claim of ownership succeeds without checking that the epoch and the heartbeat counter are unchanged.
    ClaimUnconditional,
    /// A claim of ownership succeeds without checking that the heartbeat counter is unchanged.
    ClaimWithoutBeat,
    /// A commit succeeds without checking the journal's sequence number.
    CommitWithoutSeq,
    /// Clients get their confirmation before the commit has returned.
    ConfirmBeforeCommit,
    /// Jobs are delivered before the commit has returned.
    DeliverBeforeCommit,
    /// An owner with nothing to commit sends no heartbeats.
    SilentOwner,
    /// A node that was drained claims ownership again without waiting for its hold-off period to end.
    HoldForgotten,
    /// A new owner ignores the journal records that mark jobs as finished.
    EndsUnread,
    /// Unconfirmed commits are resent in reverse order.
    ResendReversed,
    /// A new commit is sent before the earlier commits that must be resent.
    NewBeforeResend,
    /// When a full database refuses a commit, the owner adds the refused changes to its next new commit.
    /// Commits that are already in flight then overtake those changes.
    RefusedLeftBehind,
    /// The reply to the oldest commit in flight also confirms the later commits.
    ConfirmWindow,
}

/// The options for running a seed.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Whether to record all events.
    pub trace: bool,
    /// The faults to inject. If `None`, they are generated from the seed.
    pub faults: Option<Vec<Fault>>,
    /// A bug to inject.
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
    /// The number of successful claims of ownership.
    pub claims: u64,
    /// The number of commit groups written to the journal.
    pub groups: u64,
    /// The number of jobs.
    pub jobs: u64,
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
        self.claims += other.claims;
        self.groups += other.groups;
        self.jobs += other.jobs;
        self.faults.iter_mut().zip(other.faults).for_each(|(sum, more)| *sum += more);
        self.reached.iter_mut().zip(other.reached).for_each(|(sum, more)| *sum += more);
    }
}

/// The result of running a seed.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The name of the violated invariant and a description of the violation, if any.
    pub violation: Option<(&'static str, String)>,
    /// The statistics of the run.
    pub stats: Stats,
    /// All events as text. It is empty unless [`Options::trace`] is set.
    pub trace: String,
    /// The faults of this run.
    pub faults: Vec<Fault>,
}

/// The combined result of many runs.
#[derive(Debug, Default)]
pub struct Sum {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// The total statistics of all runs.
    pub stats: Stats,
    /// The runs that violated an invariant.
    pub violations: Vec<Outcome>,
}

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let mut world = world::World::new(seed, options);
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| world.run())) {
        world.violated("no panic", crate::panic_text(panic.as_ref()));
    }
    let mut trace = String::new();
    for (at, fact) in world.history.iter().flatten() {
        // Writing to a `String` cannot fail.
        let _ = writeln!(trace, "{at:>7} ms  {fact:?}");
    }
    let violation = world.violation.map(|(at, wrong)| (wrong.0, format!("at {at} ms: {}", wrong.1)));
    Outcome { seed, violation, stats: world.stats, trace, faults: world.faults }
}

/// Runs seeds in parallel. `progress` is called periodically with the number of seeds completed since its
/// last call.
pub fn run_many(first: u64, seeds: u64, threads: usize, progress: &(dyn Fn(u64) + Sync)) -> Sum {
    let one = |seed: u64, sum: &mut Sum| {
        let outcome = run(seed, &Options::default());
        sum.seeds += 1;
        sum.stats.add(&outcome.stats);
        let failed = outcome.violation.is_some();
        sum.violations.extend(failed.then_some(outcome));
        failed
    };
    let merge = |sum: &mut Sum, mine: Sum| {
        sum.seeds += mine.seeds;
        sum.stats.add(&mine.stats);
        sum.violations.extend(mine.violations);
    };
    let mut sum = many::spread(first, seeds, threads, progress, &one, &merge);
    sum.violations.sort_by_key(|outcome| outcome.seed);
    sum
}

/// The maximum number of events to print for a violation.
const LINES_MAX: usize = 60;

/// Formats a violation with the last events, the shortest list of faults that still causes it, and the
/// command to reproduce it.
pub fn explain(outcome: &Outcome, options: &Options, commit: &str) -> String {
    let Some((invariant, _)) = outcome.violation else {
        return format!("seed {}: all invariants held\n", outcome.seed);
    };
    let again = |faults: &[Fault], trace| {
        run(outcome.seed, &Options { faults: Some(faults.to_vec()), trace, ..options.clone() })
    };
    let fails =
        |faults: &[Fault]| again(faults, false).violation.is_some_and(|(broken, _)| broken == invariant);
    let faults = shrink::shortest(outcome.faults.clone(), fails);
    let shortest = again(&faults, true);
    let what = shortest.violation.map(|(_, what)| what).unwrap_or_default();
    let mut text =
        format!("\nVIOLATION of \"{invariant}\" {what}\n  seed {}, commit {commit}\n", outcome.seed);
    let lines: Vec<&str> = shortest.trace.lines().collect();
    for line in lines.iter().skip(lines.len().saturating_sub(LINES_MAX)) {
        let _ = writeln!(text, "    {line}");
    }
    let _ = writeln!(text, "  shortest list of faults found ({} of {}):", faults.len(), outcome.faults.len());
    for fault in &faults {
        let _ = writeln!(text, "    {:>7} ms  {:?}", fault.at, fault.what);
    }
    let _ = writeln!(
        text,
        "  to reproduce: cargo run --release -p windlass-simulation -- --ownership --seed {}",
        outcome.seed
    );
    text
}

/// Formats the total statistics of many runs.
pub fn summary(sum: &Sum) -> String {
    let list = |names: &[&str], counts: &[u64]| {
        let each: Vec<String> =
            names.iter().zip(counts).map(|(name, count)| format!("{name} {count}")).collect();
        each.join(", ")
    };
    let stats = &sum.stats;
    format!(
        "ownership: {} seeds, {} virtual seconds, {} events, {} claims, {} groups, {} jobs; faults: {}; situations: {}; {} violations",
        sum.seeds,
        stats.virtual_ms / 1_000,
        stats.events,
        stats.claims,
        stats.groups,
        stats.jobs,
        list(&fault::KINDS, &stats.faults),
        list(&reached::SITUATIONS, &stats.reached),
        sum.violations.len()
    )
}
