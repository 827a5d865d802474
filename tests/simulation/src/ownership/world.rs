//! Runs the main loop of the ownership simulation, which processes one queue of events in virtual time.

use std::collections::{BTreeMap, BTreeSet};

use windlass_core::cluster::FailoverTiming;
use windlass_core::wire::Token;

use super::checkers::{Checkers, Wrong};
use super::database::{Database, Sent, SkippedChecks};
use super::fact::Fact;
use super::fault::{self, Fault, What};
use super::ledger::Job;
use super::node::{Mode, Node, NodeEvent};
use super::wire::Lane;
use super::{Options, Planted, Stats, reached};
use crate::rng::Rng;

/// A run with more events than this is treated as endless.
const EVENTS_MAX: u64 = 400_000;
/// The time between the latest possible start of a fault and the end of all faults.
const LAST_FAULTS_MS: u64 = 3_000;
/// The time within which every job must finish once there is an owner again.
const DRAIN_MS_MAX: u64 = 30_000;
/// The interval between checks for an owner and for unfinished jobs.
const CHECK_INTERVAL_MS: u64 = 200;
/// Extra time that a node gets to become the owner, for example to read the journal. The total allowance is
/// this value, plus the fail-over timeouts, plus the timeouts of two statements whose replies are lost.
const SLACK_MS: u64 = 500;
/// After the whole machine was suspended, each node resumes at most this long after the database.
const FREEZE_LATER_MS: u64 = 400;
/// The number of times a worker sends a report before it gives up.
const REPORTS_MAX: u32 = 30;

/// The parameters that are generated from a seed.
#[derive(Debug)]
pub struct Setup {
    /// The number of nodes.
    pub nodes: usize,
    /// The intervals and timeouts of a fail-over.
    pub timing: FailoverTiming,
    /// The timeout of a statement.
    pub statement_ms: u64,
    /// How long gossip takes to detect a dead node.
    pub missed_ms: u64,
    /// The lease timeout.
    pub lease_ms: u64,
    /// The length of the period in which faults start.
    pub faults_ms: u64,
    /// Mean time between two jobs.
    pub job_every_ms: u64,
    /// Whether the last node has the same name as the first.
    pub duplicate_name: bool,
    /// The maximum number of commits that an owner has in flight.
    pub window: usize,
    /// Whether an owner resends commits one at a time instead of pipelining them.
    pub again_alone: bool,
}

impl Setup {
    fn draw(rng: &mut Rng) -> Setup {
        Setup {
            nodes: rng.pick(&[2, 2, 3, 3, 3, 4, 5]),
            timing: FailoverTiming::default(),
            statement_ms: rng.pick(&[500, 900, 2_000]),
            missed_ms: rng.pick(&[300, 1_000, 2_500]),
            lease_ms: rng.pick(&[1_500, 4_000]),
            faults_ms: rng.pick(&[6_000, 12_000, 18_000]),
            job_every_ms: rng.pick(&[10, 40, 150, 400]),
            duplicate_name: rng.chance(150),
            window: rng.pick(&[1, 2, 4, 8]),
            again_alone: rng.chance(500),
        }
    }
}

impl Setup {
    /// Returns the `n` in the node's name `node-{n}`. It equals `index`, unless the node shares the first
    /// node's name.
    fn name_of(&self, index: usize) -> usize {
        if self.duplicate_name && index + 1 == self.nodes { 0 } else { index }
    }
}

/// A scheduled event of the simulation.
#[expect(missing_docs, reason = "the fields are named after what they hold")]
#[derive(Debug)]
pub enum Event {
    /// An event for a node, with the node's index and process number.
    Node(usize, u64, NodeEvent),
    /// A node starts.
    NodeStarts(usize),
    /// A request arrives at the database.
    Arrives(Sent),
    /// The database's running statement completes.
    Executed(u64),
    /// The database comes back.
    ComesUp { life: u64, lost: u64 },
    /// A client submits a new job.
    Submit,
    /// A client submits a job again if it was not confirmed.
    Again(Job),
    /// A worker reports the end of a job.
    Report { job: Job, token: Token, tries: u32 },
    /// The fault with this index starts.
    Fault(usize),
    /// All faults end.
    Heal,
    /// The simulation checks whether there is an owner and all jobs have finished.
    Check,
}

/// The complete state of an ownership simulation.
#[derive(Debug)]
pub struct World {
    /// The simulation time in milliseconds, which clock faults do not affect.
    pub at: u64,
    /// The parameters generated from the seed.
    pub setup: Setup,
    /// The faults of this run.
    pub faults: Vec<Fault>,
    /// The injected bug, if any.
    pub planted: Option<Planted>,
    /// The statistics of this run.
    pub stats: Stats,
    /// The first violation and its time.
    pub violation: Option<(u64, Wrong)>,
    /// All events with their times, or `None` if tracing is off.
    pub history: Option<Vec<(u64, Fact)>>,
    pub(super) db: Database,
    pub(super) db_slow: (u64, u64),
    pub(super) db_full_until: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) gossip_cut: (u64, u64),
    pub(super) gossip_late: (u64, u64),
    /// Both directions of each session. The flag is true for the direction towards the database.
    pub(super) lanes: BTreeMap<(u64, bool), Lane>,
    pub(super) rng: Rng,
    checkers: Checkers,
    healed: bool,
    heal_at: u64,
    /// The submitted jobs that are not confirmed yet.
    submitted: BTreeSet<Job>,
    running: BTreeSet<Job>,
    /// The reports that were refused as stale, which workers no longer retry.
    settled: BTreeSet<(Job, Token)>,
    events: BTreeMap<(u64, u64), Event>,
    calls: u64,
    jobs: u64,
    ended: bool,
}

impl World {
    /// Creates the initial state for a seed.
    pub fn new(seed: u64, options: &Options) -> World {
        let setup = Setup::draw(&mut Rng::new(seed, 21));
        let plan = || fault::plan(&mut Rng::new(seed, 22), setup.nodes, setup.faults_ms);
        let planted = |what| options.planted == Some(what);
        let skipped = SkippedChecks {
            seen: planted(Planted::ClaimUnconditional),
            beat: planted(Planted::ClaimWithoutBeat),
            seq: planted(Planted::CommitWithoutSeq),
        };
        let mut world = World {
            at: 0,
            faults: options.faults.clone().unwrap_or_else(plan),
            planted: options.planted,
            stats: Stats::default(),
            violation: None,
            history: options.trace.then(Vec::new),
            db: Database::new(skipped),
            db_slow: (0, 0),
            db_full_until: 0,
            nodes: (0..setup.nodes).map(|index| Node::new(setup.name_of(index))).collect(),
            gossip_cut: (0, 0),
            gossip_late: (0, 0),
            lanes: BTreeMap::new(),
            rng: Rng::new(seed, 23),
            checkers: Checkers::new(setup.timing, setup.nodes),
            healed: false,
            heal_at: setup.faults_ms + LAST_FAULTS_MS,
            submitted: BTreeSet::new(),
            running: BTreeSet::new(),
            settled: BTreeSet::new(),
            events: BTreeMap::new(),
            calls: 0,
            jobs: 0,
            ended: false,
            setup,
        };
        for node in 0..world.setup.nodes {
            let wait_ms = world.rng.below(50);
            world.later(wait_ms, Event::NodeStarts(node));
        }
        for (index, fault) in world.faults.clone().iter().enumerate() {
            world.later(fault.at, Event::Fault(index));
        }
        world.later(10, Event::Submit);
        world.at_time(world.heal_at, Event::Heal);
        world
    }

    /// Runs until all jobs have finished or an invariant is violated.
    pub fn run(&mut self) {
        while self.violation.is_none() && !self.ended {
            let Some(((at, _), event)) = self.events.pop_first() else { break };
            self.at = at;
            self.stats.events += 1;
            if self.stats.events > EVENTS_MAX {
                self.violated("every job finishes", "the run does not end".to_owned());
            }
            self.happen(event);
        }
        self.stats.virtual_ms = self.at;
        self.stats.jobs = self.jobs;
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Node(index, process, event) => {
                let node = &self.nodes[index];
                if !node.up || node.process != process {
                } else if self.at < node.stopped_until {
                    self.at_time(node.stopped_until, Event::Node(index, process, event));
                } else {
                    self.node_happens(index, event);
                }
            }
            Event::NodeStarts(index) => self.node_starts(index),
            Event::Arrives(sent) => self.arrives(sent),
            Event::Executed(life) => self.executed(life),
            Event::ComesUp { life, lost } => self.comes_up(life, lost),
            Event::Submit => {
                self.jobs += 1;
                self.submitted.insert(self.jobs);
                self.submit(self.jobs);
                if !self.healed {
                    let wait_ms = self.rng.between(1, self.setup.job_every_ms * 2);
                    self.later(wait_ms, Event::Submit);
                }
            }
            Event::Again(job) => {
                if self.submitted.contains(&job) {
                    self.submit(job);
                }
            }
            Event::Report { job, token, tries } => self.report(job, token, tries),
            Event::Fault(index) => self.inject_fault(self.faults[index].what),
            Event::Heal => self.heal(),
            Event::Check => self.check(),
        }
    }

    /// Picks a random node that considers itself the owner, since a relayed request can reach any of them.
    fn any_owner(&mut self) -> Option<usize> {
        let owners: Vec<usize> = (0..self.nodes.len())
            .filter(|index| self.nodes[*index].up && matches!(&self.nodes[*index].mode, Mode::Owner(_)))
            .collect();
        (!owners.is_empty()).then(|| self.rng.pick(&owners))
    }

    fn submit(&mut self, job: Job) {
        if let Some(index) = self.any_owner() {
            let way_ms = self.rng.between(1, 5);
            self.node_later(index, way_ms, NodeEvent::Enqueue(job));
        }
        self.later(700, Event::Again(job));
    }

    fn report(&mut self, job: Job, token: Token, tries: u32) {
        if tries >= REPORTS_MAX || self.settled.contains(&(job, token)) || !self.running.contains(&job) {
            return;
        }
        if let Some(index) = self.any_owner() {
            let way_ms = self.rng.between(1, 5);
            self.node_later(index, way_ms, NodeEvent::Report(job, token));
        }
        self.later(500, Event::Report { job, token, tries: tries + 1 });
    }

    fn inject_fault(&mut self, what: What) {
        self.stats.faults[what.kind()] += 1;
        let until = (self.at + what.lasts_ms()).min(self.heal_at);
        self.emit(Fact::Broken { what, until });
        match what {
            What::NodeKill { node, .. } => {
                if self.nodes[node].up {
                    self.node_dies(node);
                    self.at_time(until, Event::NodeStarts(node));
                }
            }
            What::NodeStop { node, .. } => self.node_stops(node, until),
            What::NodeDrain { node, .. } => self.node_drains(node, until),
            What::GossipCut { sides, .. } => self.gossip_cut = (sides, until),
            What::GossipWrong { node, alive, .. } => self.nodes[node].wrong_view = (alive, until),
            What::GossipLate { late_ms, .. } => self.gossip_late = (late_ms, until),
            What::WireCut { node, .. } => self.nodes[node].cut_until = until,
            What::WireSlow { node, delay_ms, .. } => self.nodes[node].slow = (delay_ms, until),
            What::WireLossy { node, lost, unanswered, late, .. } => {
                self.nodes[node].lossy = (lost, unanswered, late, until);
            }
            What::Outage { .. } => self.goes_down(until, 0),
            What::Slow { delay_ms, .. } => self.db_slow = (delay_ms, until),
            What::FailOver { lost, .. } => self.goes_down(until, lost),
            What::Full { .. } => self.db_full_until = until,
            What::Freeze { .. } => {
                self.goes_down(until, 0);
                for node in 0..self.nodes.len() {
                    let later_ms = self.rng.below(FREEZE_LATER_MS);
                    self.node_stops(node, until + later_ms);
                }
            }
        }
    }

    fn heal(&mut self) {
        self.healed = true;
        self.emit(Fact::Healed);
        self.later(self.owned_within_ms(), Event::Check);
    }

    /// Returns the maximum time without an owner after the faults have ended. It covers a pending statement,
    /// the old owner's timeout, the staggered turns of the other nodes, and the claim and journal read of the
    /// new owner.
    fn owned_within_ms(&self) -> u64 {
        let timing = &self.setup.timing;
        let turns_ms = timing.turn_ms * (self.setup.nodes as u64 - 1);
        timing.silence_ms + turns_ms + 2 * self.setup.statement_ms + SLACK_MS
    }

    /// Checks that there is an owner, and ends the run once all jobs have finished.
    fn check(&mut self) {
        let claim = self.db.row.claim;
        let owns = |node: &Node| matches!(&node.mode, Mode::Owner(owner) if owner.claim == claim && owner.ledger.is_some());
        // A delayed statement from a dead owner looks like a heartbeat to the standbys, so measure the time
        // since the leader row last changed.
        let quiet_ms = self.at - self.db.changed_at.max(self.heal_at);
        if !self.nodes.iter().any(|node| node.up && owns(node)) && quiet_ms >= self.owned_within_ms() {
            return self.violated(
                "an owner exists",
                format!("no owner, although the leader row has not changed for {quiet_ms} ms"),
            );
        }
        // Use the journal to decide which jobs have finished, because a confirmation may never be sent.
        let checkers = &self.checkers;
        self.running.retain(|job| !checkers.is_lost(*job) && !checkers.has_ended(*job));
        if self.submitted.is_empty() && self.running.is_empty() {
            self.ended = true;
        } else if self.at > self.heal_at + self.owned_within_ms() + DRAIN_MS_MAX {
            let what = format!(
                "jobs {:?} are unconfirmed, and {:?} have not finished",
                self.submitted, self.running
            );
            self.violated("every job finishes", what);
        } else {
            self.later(CHECK_INTERVAL_MS, Event::Check);
        }
    }

    /// Records an event and passes it to the checkers.
    pub(super) fn emit(&mut self, fact: Fact) {
        match &fact {
            Fact::Confirmed { job, .. } if self.submitted.remove(job) => {
                self.running.insert(*job);
            }
            Fact::Ended { job, .. } => {
                self.running.remove(job);
            }
            Fact::Stale { job, token, .. } => {
                self.settled.insert((*job, *token));
            }
            Fact::Wrote { own, .. } if own.group.is_some() => self.stats.groups += 1,
            Fact::Claimed { .. } => self.stats.claims += 1,
            _ => {}
        }
        if let Some(situation) = reached::situation(&fact, &self.checkers) {
            self.stats.reached[situation] += 1;
        }
        if self.violation.is_none()
            && let Err(wrong) = self.checkers.observe(self.at, &fact)
        {
            self.violated(wrong.0, wrong.1);
        }
        if let Some(history) = &mut self.history
            && !fact.is_routine()
        {
            history.push((self.at, fact));
        }
    }

    pub(super) fn violated(&mut self, invariant: &'static str, what: String) {
        self.violation.get_or_insert((self.at, Wrong(invariant, what)));
    }

    /// Schedules an event after `wait_ms`.
    pub(super) fn later(&mut self, wait_ms: u64, event: Event) {
        self.at_time(self.at + wait_ms, event);
    }

    pub(super) fn at_time(&mut self, at: u64, event: Event) {
        self.stats.scheduled += 1;
        self.events.insert((at.max(self.at), self.stats.scheduled), event);
    }

    pub(super) fn next_call(&mut self) -> u64 {
        self.calls += 1;
        self.calls
    }
}
