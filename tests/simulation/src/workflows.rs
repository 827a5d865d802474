//! Simulates workflows and steps from a seed, with the real queues and the real rounds of the coordinator.
//!
//! A run takes random steps, each of which lets one part of the system do one thing. Then the faults stop,
//! and the system runs until it is quiet. Then the dead jobs that have outlived their parent are retried.
//! Finally the other dead jobs are deleted and every retention passes, after
//! which the store must have no key of a workflow or a step.
//!
//! - `server` has the queues and the store, and `coordinator` commits rounds and does chores.
//! - `clients` has the producers and the operator, and `handlers` runs jobs as the libraries do.
//! - `ledger` records what is durable, without reading end records. `rules` compares workflows with it.

mod clients;
mod coordinator;
mod handlers;
mod ledger;
mod rules;
mod server;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use windlass_core::id::JobId;
use windlass_core::queue::{Command, recount};
use windlass_core::store::keys::region;
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::workflow::Census;

use crate::disk::Disk;
use crate::queue_host::{Checked, QueueHost, ensure, fault};
use crate::rng::Rng;
pub use crate::routing::{Situations, Violation};
use coordinator::Coordinator;
use handlers::Handlers;
use ledger::{JobEntry, Ledger, Status};
use server::{Observer, QUEUES, Then};

/// No job starts before its edges allow it, and it has their results.
const DEPENDENCIES: &str = "dependencies";
/// A node is enqueued at most once. When all is quiet, each node that may start has started.
const STARTED_ONCE: &str = "nodes start once";
/// When all is quiet, states and counts equal the history of the jobs, and no end record is left.
const COUNTS: &str = "workflow counts";
/// A confirmed step never runs again, and was saved under a live lease.
const STEPS_ONCE: &str = "steps run once";
/// A suspended job holds no lease, and runs after its signal or deadline. A wait has one outcome.
const WOKEN: &str = "suspended jobs wake";
/// Ended jobs stay ended, and deleted workflows and jobs leave no key.
const CONSERVATION: &str = "workflows leave no keys";
/// A cancelled job compensates if it has asked to, and a failure node starts after all other jobs have ended.
const COMPENSATED: &str = "cancellations compensate";
/// A dead child that is retried after the end of its parent runs.
const REPAIRED: &str = "retried children run";
/// The names of all invariants.
pub const INVARIANTS: [&str; 8] =
    [DEPENDENCIES, STARTED_ONCE, COUNTS, STEPS_ONCE, WOKEN, CONSERVATION, COMPENSATED, REPAIRED];

/// The number of random steps in a run.
const STEPS: u32 = 2_500;
/// The system is quiet after this many seconds without a commit. This exceeds every delay in a run, and the
/// interval at which chores are repeated.
const QUIET_SECONDS: u32 = 12;
/// A system that needs more passes than this to become quiet never will.
const PASSES_MAX: u32 = 2_000;

struct World {
    rng: Rng,
    now: Now,
    disk: Disk,
    /// The number of group commits so far.
    commits: u64,
    epoch: u64,
    queues: Vec<QueueHost<Observer>>,
    /// The worker that fetches next from each queue. Each gets one delivery and sends no heartbeat, so every
    /// lease ends.
    fetchers: [u64; QUEUES],
    coordinator: Coordinator,
    handlers: Handlers,
    ledger: Ledger,
    /// The last number that was used for a request, a run, a worker or a signal.
    last_number: u64,
    /// Whether handlers have stopped failing.
    is_calm: bool,
    /// Whether results are so large that the end records do not fit into one round.
    has_large_results: bool,
    /// A small limit for the phases of a round, so that they also stop within a record.
    phase_bytes: Option<usize>,
    /// The jobs with a group that have run.
    grouped: BTreeSet<JobId>,
    /// Whether a queue was purged, which ends jobs without their compensation.
    has_purged: bool,
    is_traced: bool,
}

/// Runs one seed. With `is_traced`, it prints every request, answer and durable change.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64, is_traced: bool) -> Result<Situations, Violation> {
    let mut rng = Rng::new(seed, 0);
    let mut world = World {
        has_large_results: rng.chance(30),
        phase_bytes: (seed % 4 == 3).then_some(400),
        rng,
        now: Now { wall: Timestamp(1_800_000_000_000), mono: Mono(0) },
        disk: Disk::new(seed),
        commits: 0,
        epoch: 0,
        queues: Vec::new(),
        fetchers: [0; QUEUES],
        coordinator: Coordinator::default(),
        handlers: Handlers::default(),
        ledger: Ledger::default(),
        last_number: 0,
        is_calm: false,
        grouped: BTreeSet::new(),
        has_purged: false,
        is_traced,
    };
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    result.unwrap_or_else(|panic| Err(fault(crate::panic_text(panic.as_ref()))))?;
    Ok(world.ledger.situations)
}

impl World {
    fn run(&mut self) -> Checked {
        self.start_server()?;
        // The share of steps that each part gets, per mille. A slow disk or coordinator opens other races.
        let (disk, rounds) = (self.rng.pick(&[50, 250]), self.rng.pick(&[10, 100]));
        let (operator, crashes) = (self.rng.pick(&[3, 25]), self.rng.pick(&[0, 1, 3]));
        for _ in 0..STEPS {
            let ms = if self.rng.chance(3) { self.rng.below(2_000) } else { self.rng.below(5) };
            self.pass_time(ms);
            self.step(disk, rounds)?;
            if self.rng.chance(operator) {
                self.operate();
            }
            if self.rng.chance(crashes) {
                self.crash()?;
            }
        }
        (self.is_calm, self.coordinator.is_full) = (true, false);
        for deletes_dead in [false, true] {
            self.settle(deletes_dead)?;
            self.ledger.check_quiet(&self.disk)?;
            self.check_no_keys(&[region::WORKFLOWS, b'e'], COUNTS)?;
            self.check_sizes()?;
            if !self.has_purged {
                self.handlers.check_compensations(&self.ledger)?;
            }
            self.repair_children()?;
        }
        self.pass_time(2 * windlass_core::limits::WORKFLOW_RETENTION_MS_DEFAULT);
        self.settle(true)?;
        let regions = [region::WORKFLOWS, region::STEPS, region::TRANSFER];
        regions.into_iter().try_for_each(|region| self.check_no_keys(&[region], CONSERVATION))
    }

    /// Retries the dead jobs of the workflows whose parent has ended, and checks that none is cancelled.
    fn repair_children(&mut self) -> Checked {
        let ledger = &self.ledger;
        let is_left = |job: &JobEntry| {
            job.status == Status::Dead
                && job.of.is_some_and(|of| ledger.has_lost_parent(&ledger.flows[&of.workflow].spec))
        };
        let dead = ledger.jobs.iter().filter(|(id, job)| is_left(job) && !self.handlers.compensates(**id));
        let dead: Vec<_> = dead.map(|(id, job)| (job.queue, *id)).collect();
        if dead.is_empty() {
            return Ok(());
        }
        self.ledger.note("retried child");
        for (q, id) in dead.iter().copied() {
            self.handlers.note_retry(id);
            self.ask(q, Then::Nobody, |reply| Command::Retry { reply, id, known: None });
        }
        self.settle(false)?;
        let lost = dead.iter().find(|(_, id)| self.ledger.jobs[id].status == Status::Cancelled);
        ensure(lost.is_none(), REPAIRED, || format!("the retried job {lost:?} was cancelled"))
    }

    /// Checks that the queues and the coordinator have counted what the store has.
    fn check_sizes(&self) -> Checked {
        for queue in self.queues.iter().map(|host| host.driver.queue()) {
            let (counted, found) = (queue.stored_bytes(), recount(&self.disk, queue.no()).map_err(fault)?);
            ensure(counted == found, COUNTS, || {
                format!("queue {} counts {counted} of {found} bytes", queue.name())
            })?;
        }
        let (census, followed) = (Census::of(&self.disk).map_err(fault)?, &self.coordinator.census);
        ensure(census == *followed, COUNTS, || format!("the census is {followed:?} instead of {census:?}"))?;
        let found = windlass_core::workflow::read::recount(&self.disk).map_err(fault)?;
        let counted = self.coordinator.bookmarks.stored_bytes();
        ensure(counted.is_none_or(|it| it == found), COUNTS, || {
            format!("the workflows count {counted:?} of {found} bytes")
        })
    }

    fn step(&mut self, disk: u32, rounds: u32) -> Checked {
        if self.rng.chance(disk) {
            self.step_disk()?;
        }
        if self.rng.chance(rounds) {
            self.step_coordinator()?;
        }
        let q = self.any_queue();
        match self.rng.below(1_000) {
            0..560 => _ = self.step_queue(q)?,
            560..820 => _ = self.step_handler()?,
            820..880 => self.fetch(q),
            880..930 => self.tick(q)?,
            930..950 => _ = self.do_chore()?,
            950..980 => self.send_any_signal(),
            980..997 => self.produce()?,
            _ => self.coordinator.is_full = self.rng.chance(300),
        }
        Ok(())
    }

    /// Runs the system without faults until it is quiet. Time passes only while nothing else happens.
    fn settle(&mut self, deletes_dead: bool) -> Checked {
        let mut quiet_seconds = 0;
        for _ in 0..PASSES_MAX {
            let commits = self.commits;
            self.unblock(deletes_dead);
            for q in 0..QUEUES {
                self.tick(q)?;
                self.fetch(q);
            }
            let mut steps = 0;
            while self.step_all()? {
                steps += 1;
                ensure(steps < PASSES_MAX, WOKEN, || "the server never becomes idle".to_owned())?;
            }
            quiet_seconds = if self.commits == commits { quiet_seconds + 1 } else { 0 };
            match quiet_seconds {
                0 => self.pass_time(1),
                QUIET_SECONDS => return Ok(()),
                _ => self.pass_time(1_000),
            }
        }
        ensure(false, WOKEN, || "the system never becomes quiet".to_owned())
    }

    /// Gives every part one step. Returns whether any of them had work.
    fn step_all(&mut self) -> Checked<bool> {
        let mut has_worked = self.step_disk()? | self.step_coordinator()? | self.do_chore()?;
        for q in 0..QUEUES {
            has_worked |= self.step_queue(q)? | self.step_handler()?;
        }
        Ok(has_worked)
    }

    fn check_no_keys(&self, prefix: &[u8], invariant: &'static str) -> Checked {
        let left = self.disk.scan(prefix, &[u8::MAX]).next().filter(|(key, _)| key.starts_with(prefix));
        ensure(left.is_none(), invariant, || format!("the store still has {left:?}"))
    }

    fn pass_time(&mut self, ms: u64) {
        self.now = Now { wall: self.now.wall.plus_ms(ms), mono: self.now.mono.plus_ms(ms) };
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn any_queue(&mut self) -> usize {
        self.rng.below(QUEUES as u64) as usize
    }

    fn trace(&self, event: std::fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{:>6} {:.900}", self.now.mono.0, event.to_string());
        }
    }
}

/// Returns a random item, or `None` if there are none.
fn any<T>(rng: &mut Rng, items: impl Iterator<Item = T>) -> Option<T> {
    let mut items: Vec<T> = items.collect();
    (!items.is_empty()).then(|| items.swap_remove(rng.below(items.len() as u64) as usize))
}
