//! Simulates a node, which is either a standby or an owner, and its view of gossip.

use std::collections::BTreeSet;

use windlass_core::cluster::{Decision, Fence, LeaderRow, Nonce, PeerSigns, Standby, Statement};
use windlass_core::id::NodeName;
use windlass_core::time::Mono;
use windlass_core::wire::Token;

use super::Planted;
use super::database::{Claim, Reply, Request};
use super::fact::Fact;
use super::ledger::Job;
use super::owner::Owner;
use super::world::{Event, World};

/// The timeout for reading the leader row.
pub const READ_MS_MAX: u64 = 400;
/// For this long after a suspension, a node has a random view of which other nodes are alive.
const WRONG_VIEW_MS: u64 = 600;

/// The request that a standby is waiting for.
#[derive(Debug)]
pub enum Asked {
    /// A read of the leader row, with its send time.
    Read(Mono),
    /// An attempt to claim ownership.
    Claim(Box<Claim>),
}

/// The current role of a node.
#[derive(Debug)]
pub enum Mode {
    /// The node monitors the owner.
    Standby {
        /// The core's real standby logic.
        standby: Standby,
        /// The pending request and its call number.
        asked: Option<(u64, Asked)>,
    },
    /// The node considers itself the owner.
    Owner(Box<Owner>),
}

/// An event inside a node.
#[derive(Debug)]
pub enum NodeEvent {
    /// The next read of the leader row is due.
    Read,
    /// The database's reply to the call with this number has arrived.
    Answer(u64, Reply),
    /// The call with this number has timed out.
    Timeout(u64),
    /// The owner's periodic timer has fired. The number identifies the claim that made the node the owner.
    Tick(u64),
    /// The delay before retrying a statement has passed.
    Send(u64, Statement),
    /// A client submits a job.
    Enqueue(Job),
    /// A worker reports that a job has finished.
    Report(Job, Token),
}

/// A simulated node.
#[derive(Debug)]
pub struct Node {
    /// The node's name, which stays the same across restarts.
    pub name: NodeName,
    /// The number of the node's current process, starting at 1.
    pub process: u64,
    /// Whether the node is running.
    pub up: bool,
    /// The time until which the node is suspended.
    pub stopped_until: u64,
    /// The time at which the node last crashed or was suspended.
    pub silent_since: u64,
    /// The node's current role.
    pub mode: Mode,
    /// The end of the node's hold-off period, during which it does not claim ownership.
    pub held_until: u64,
    /// A false view of which nodes are alive, with one bit per node, and the time until which it replaces
    /// gossip.
    pub wrong_view: (u64, u64),
    /// The time until which the node is partitioned from the database.
    pub cut_until: u64,
    /// The maximum extra delay to the database, and the time until which it applies.
    pub slow: (u64, u64),
    /// The rates per thousand of lost, unanswered and late statements, and the time until which they apply.
    pub lossy: (u32, u32, u32, u64),
    started_at: u64,
}

impl Node {
    /// Creates a stopped node named `node-{number}`.
    pub fn new(number: usize) -> Node {
        let name: NodeName = format!("node-{number}").parse().expect("the node name is valid");
        let standby = Standby::new(name.clone(), 0, windlass_core::cluster::FailoverTiming::default());
        Node {
            name,
            process: 0,
            up: false,
            stopped_until: 0,
            silent_since: 0,
            mode: Mode::Standby { standby, asked: None },
            held_until: 0,
            wrong_view: (0, 0),
            cut_until: 0,
            slow: (0, 0),
            lossy: (0, 0, 0, 0),
            started_at: 0,
        }
    }

    fn mono(&self, at: u64) -> Mono {
        Mono(at.saturating_sub(self.started_at))
    }
}

impl World {
    pub(super) fn node_starts(&mut self, index: usize) {
        let at = self.at;
        let node = &mut self.nodes[index];
        node.process += 1;
        node.up = true;
        node.started_at = at;
        node.held_until = 0;
        self.emit(Fact::Up { node: index });
        self.stand_by(index);
    }

    pub(super) fn node_dies(&mut self, index: usize) {
        let at = self.at;
        let node = &mut self.nodes[index];
        if node.stopped_until <= at {
            node.silent_since = at;
        }
        node.up = false;
        node.stopped_until = 0;
        self.emit(Fact::Died { node: index });
    }

    /// Makes a node a standby and discards any state that it had as owner.
    pub(super) fn stand_by(&mut self, index: usize) {
        let timing = self.setup.timing;
        let forgets = self.planted == Some(Planted::HoldForgotten);
        let node = &mut self.nodes[index];
        let mut standby = Standby::new(node.name.clone(), 0, timing);
        if !forgets {
            standby.hold_until(node.mono(node.held_until));
        }
        node.mode = Mode::Standby { standby, asked: None };
        self.node_later(index, 1, NodeEvent::Read);
    }

    pub(super) fn node_drains(&mut self, index: usize, until: u64) {
        let forgets = self.planted == Some(Planted::HoldForgotten);
        let node = &mut self.nodes[index];
        if !node.up {
            return;
        }
        node.held_until = until;
        let mono = node.mono(until);
        match &mut node.mode {
            Mode::Standby { standby, .. } if !forgets => standby.hold_until(mono),
            Mode::Standby { .. } => {}
            Mode::Owner(owner) => owner.leaves = true,
        }
        self.emit(Fact::Drained { node: index, until });
    }

    pub(super) fn node_happens(&mut self, index: usize, event: NodeEvent) {
        match event {
            NodeEvent::Read => self.read(index),
            NodeEvent::Answer(call, reply) => self.on_reply(index, call, &reply),
            NodeEvent::Timeout(call) => self.on_reply(index, call, &Reply::Away),
            NodeEvent::Tick(claim) => {
                if self.owner(index).is_some_and(|owner| owner.claim == claim) {
                    self.pump(index);
                    let tick_ms = self.setup.timing.beat_ms / 2;
                    self.node_later(index, tick_ms, NodeEvent::Tick(claim));
                }
            }
            NodeEvent::Send(call, statement) => self.send_now(index, call, statement),
            NodeEvent::Enqueue(job) => self.enqueue(index, job),
            NodeEvent::Report(job, token) => self.reported(index, job, token),
        }
    }

    fn read(&mut self, index: usize) {
        let (at, call) = (self.at, self.next_call());
        let node = &mut self.nodes[index];
        let now = node.mono(at);
        let Mode::Standby { asked, .. } = &mut node.mode else { return };
        if asked.is_none() {
            *asked = Some((call, Asked::Read(now)));
            self.ask(index, call, Request::Read, READ_MS_MAX, None);
        }
    }

    /// Handles a reply from the database. A timeout is passed in as `Reply::Away`.
    fn on_reply(&mut self, index: usize, call: u64, reply: &Reply) {
        match &mut self.nodes[index].mode {
            Mode::Standby { asked, .. } => {
                if let Some((_, what)) = asked.take_if(|(waits, _)| *waits == call) {
                    self.on_standby_reply(index, what, reply);
                }
            }
            Mode::Owner(owner) if owner.load == Some(call) => match reply {
                Reply::Journal(groups) => self.loaded(index, groups),
                _ => self.load(index),
            },
            Mode::Owner(owner) if owner.awaits(call) => self.on_owner_reply(index, call, reply),
            Mode::Owner(_) => {}
        }
    }

    fn on_standby_reply(&mut self, index: usize, what: Asked, reply: &Reply) {
        match (what, reply) {
            (Asked::Read(asked), Reply::Leader(leader)) => return self.decide(index, asked, leader),
            (Asked::Claim(claim), Reply::Claimed(Some((epoch, seq)))) => {
                let fence = Fence::claimed(*epoch, claim.nonce, *seq);
                self.nodes[index].mode = Mode::Owner(Box::new(Owner::new(claim.claim, fence)));
                self.emit(Fact::Owns { node: index, claim: claim.claim });
                if self.nodes[index].held_until > self.at
                    && let Some(owner) = self.owner(index)
                {
                    // The node was drained while its claim was in flight, so it must give up ownership again.
                    owner.leaves = true;
                }
                self.load(index);
                self.node_later(index, 0, NodeEvent::Tick(claim.claim));
                return;
            }
            (Asked::Claim(_), Reply::Claimed(None)) => {}
            (Asked::Read(_) | Asked::Claim(_), _) => {
                if let Mode::Standby { standby, .. } = &mut self.nodes[index].mode {
                    standby.unreadable();
                }
            }
        }
        self.node_later(index, self.setup.timing.read_ms, NodeEvent::Read);
    }

    fn decide(&mut self, index: usize, asked: Mono, leader: &LeaderRow) {
        let signs = PeerSigns { alive: self.view(index), refused: self.is_refused(index, leader) };
        let at = self.at;
        let node = &mut self.nodes[index];
        let answered = node.mono(at);
        let Mode::Standby { standby, .. } = &mut node.mode else { return };
        match standby.observe(asked, answered, leader, &signs) {
            Decision::Wait => self.node_later(index, self.setup.timing.read_ms, NodeEvent::Read),
            Decision::Claim { seen, beat } => self.claims(index, leader, (seen, beat), &signs),
        }
    }

    fn claims(&mut self, index: usize, leader: &LeaderRow, (seen, beat): (u64, u64), signs: &PeerSigns) {
        let (call, claim) = (self.next_call(), self.next_call());
        let mut nonce = Nonce(u128::from(self.rng.next()) << 64 | u128::from(self.rng.next()));
        if self.planted == Some(Planted::NonceReused) {
            nonce = Nonce(1 + index as u128);
        }
        let name = self.nodes[index].name.clone();
        let PeerSigns { alive, refused } = signs;
        let sees_others = alive.iter().any(|other| *other != name);
        let unheard = sees_others && leader.owner.as_ref().is_some_and(|owner| !alive.contains(owner));
        let told_dead = unheard || *refused;
        let claim = Claim { claim, node: index, name, seen, beat, nonce, told_dead, decided_at: self.at };
        if let Mode::Standby { asked, .. } = &mut self.nodes[index].mode {
            *asked = Some((call, Asked::Claim(Box::new(claim.clone()))));
        }
        self.ask(index, call, Request::Claim(claim), self.setup.statement_ms, None);
    }

    /// Returns whether the owner's machine refuses this node's connections, which normally means that the
    /// owner's process is dead. While a fault gives this node a false view, the result follows that view, as
    /// if a proxy had refused the connection.
    fn is_refused(&self, index: usize, leader: &LeaderRow) -> bool {
        let me = &self.nodes[index];
        let owner = self.nodes.iter().position(|node| leader.owner.as_ref() == Some(&node.name));
        owner.filter(|owner| *owner != index).is_some_and(|owner| match self.at < me.wrong_view.1 {
            true => me.wrong_view.0 >> owner & 1 == 0,
            false => !self.nodes[owner].up,
        })
    }

    /// Returns the nodes that are alive according to this node's gossip view.
    fn view(&self, index: usize) -> BTreeSet<NodeName> {
        let me = &self.nodes[index];
        let bit = |bits: u64, node: usize| bits >> node & 1;
        let (sides, cut_until) = self.gossip_cut;
        let late_ms = if self.at < self.gossip_late.1 { self.gossip_late.0 } else { self.setup.missed_ms };
        let alive = |node: usize| {
            let other = &self.nodes[node];
            let silent = !other.up || other.stopped_until > self.at;
            if node == index {
                true
            } else if self.at < me.wrong_view.1 {
                bit(me.wrong_view.0, node) == 1
            } else if self.at < cut_until && bit(sides, node) != bit(sides, index) {
                false
            } else {
                !silent || self.at < other.silent_since + late_ms
            }
        };
        let names = self.nodes.iter().enumerate();
        names.filter(|(node, _)| alive(*node)).map(|(_, node)| node.name.clone()).collect()
    }

    /// Suspends a node until `until`.
    pub(super) fn node_stops(&mut self, index: usize, until: u64) {
        let bits = self.rng.next();
        let at = self.at;
        let node = &mut self.nodes[index];
        if !node.up || node.stopped_until > at {
            return;
        }
        node.silent_since = at;
        node.stopped_until = until;
        node.wrong_view = (bits, until + WRONG_VIEW_MS);
    }

    /// Schedules an event for the node's current process.
    pub(super) fn node_later(&mut self, index: usize, wait_ms: u64, event: NodeEvent) {
        let process = self.nodes[index].process;
        self.later(wait_ms, Event::Node(index, process, event));
    }
}
