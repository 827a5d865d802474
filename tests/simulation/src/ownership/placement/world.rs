//! Simulates the nodes and the tables that placement depends on.

use std::collections::{BTreeMap, BTreeSet};

use windlass_core::cluster::{
    FailoverTiming, LeaderRow, NodeStatus, Planner, ReleaseReason, RowReading, ShardNo, ShardSpec,
};
use windlass_core::id::NodeName;
use windlass_core::limits;
use windlass_core::store::Epoch;
use windlass_core::time::Mono;

use super::{NODES_MAX, Situations};
use crate::ownership::checkers::Verdict;
use crate::rng::Rng;

const STEP_MS: u64 = limits::LEADER_ROW_READ_MS;
/// The name of the additional database.
const SECOND: &str = "second";
/// How long a node waits after it has lost a shard or failed to open it.
const FAILURE_HOLD_MS: u64 = 5_000;

/// The stage of a node's term as the owner of one shard.
#[derive(Debug, Clone)]
pub(super) enum Stage {
    /// The claim is on its way, and compares this row.
    Claiming(LeaderRow),
    Opening,
    Serving,
    Stopping,
}

#[derive(Debug)]
pub(super) struct Term {
    pub(super) stage: Stage,
    /// When the stage ends, unless it is `Serving`.
    until: u64,
    epoch: Epoch,
}

/// A node's row in the table of heartbeats.
#[derive(Debug, Default)]
struct Heartbeat {
    seen_at: u64,
    steady_since: u64,
    /// The start time of the process that wrote it.
    process: u64,
    serves: BTreeSet<ShardNo>,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: NodeName,
    pub(super) is_up: bool,
    pub(super) started_at: u64,
    restart_at: Option<u64>,
    pub(super) suspended_until: u64,
    /// The time until which the node cannot reach any database.
    pub(super) cut_until: u64,
    pub(super) drained_at: u64,
    pub(super) drained_until: u64,
    pub(super) rebalance: bool,
    pub(super) has_second: bool,
    /// Whether all its claims fail before they reach the database.
    pub(super) is_unable: bool,
    pub(super) terms: BTreeMap<ShardNo, Term>,
    pub(super) moves: usize,
    pub(super) moved_at: Option<u64>,
    pub(super) planner: Planner,
    heartbeat: Option<Heartbeat>,
}

impl Node {
    pub(super) fn has_database(&self, spec: &ShardSpec) -> bool {
        spec.database.is_none() || self.has_second
    }

    pub(super) fn serves(&self, shard: ShardNo) -> bool {
        self.terms.get(&shard).is_some_and(|term| matches!(term.stage, Stage::Serving))
    }

    fn status(&self, at: u64) -> Option<NodeStatus> {
        let heartbeat = self.heartbeat.as_ref()?;
        Some(NodeStatus {
            name: self.name.clone(),
            silent_ms: at - heartbeat.seen_at,
            steady_ms: at.saturating_sub(heartbeat.steady_since.max(self.drained_until)),
            drained_ms: self.drained_until.saturating_sub(at),
            rebalance: self.rebalance,
            databases: self.has_second.then(|| SECOND.to_owned()).into_iter().collect(),
            serves: heartbeat.serves.clone(),
        })
    }
}

/// A leader row and the index of its database.
#[derive(Debug)]
pub(super) struct Row {
    leader: LeaderRow,
    pub(super) database: usize,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) at: u64,
    pub(super) rng: Rng,
    pub(super) nodes: Vec<Node>,
    /// The catalog.
    pub(super) specs: Vec<ShardSpec>,
    pub(super) rows: BTreeMap<ShardNo, Row>,
    /// The shards whose store cannot be opened.
    pub(super) damaged: BTreeSet<ShardNo>,
    pub(super) deleted_at: BTreeMap<ShardNo, u64>,
    /// For each database, the time until which it is unreachable.
    pub(super) away_until: [u64; 2],
    pub(super) faults_until: u64,
    /// Whether the period of overlapping faults is over.
    pub(super) is_calm: bool,
    /// Whether this run has a second database, damaged shards and nodes that do not rebalance.
    is_mixed: bool,
    pub(super) situations: Situations,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let mut rng = Rng::new(seed, 31);
        World {
            at: 0,
            is_mixed: rng.chance(500),
            rng,
            nodes: Vec::new(),
            specs: Vec::new(),
            rows: BTreeMap::new(),
            damaged: BTreeSet::new(),
            deleted_at: BTreeMap::new(),
            away_until: [0; 2],
            faults_until: 0,
            is_calm: false,
            situations: Situations::new(),
        }
    }

    pub(super) fn note(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }

    pub(super) fn add_node(&mut self) {
        if self.nodes.len() == NODES_MAX {
            return;
        }
        let name = format!("node-{}-{}", self.nodes.len(), self.rng.below(1_000));
        let name: NodeName = name.parse().expect("the node name is valid");
        self.nodes.push(Node {
            planner: Planner::new(name.clone(), FailoverTiming::default()),
            name,
            is_up: true,
            started_at: self.at,
            restart_at: None,
            suspended_until: 0,
            cut_until: 0,
            drained_at: 0,
            drained_until: 0,
            rebalance: !(self.is_mixed && self.rng.chance(100)),
            has_second: self.rng.chance(700),
            is_unable: false,
            terms: BTreeMap::new(),
            moves: 0,
            moved_at: None,
            heartbeat: None,
        });
    }

    pub(super) fn create_shard(&mut self) {
        // Rows stay after a deletion, so that only the planner can make the owner stop.
        let shard = self.rows.len() as ShardNo;
        let is_second = shard > 0 && self.is_mixed && self.rng.chance(250);
        if shard > 0 && self.is_mixed && self.rng.chance(100) {
            self.damaged.insert(shard);
        }
        self.specs.push(ShardSpec { shard, pin: None, database: is_second.then(|| SECOND.to_owned()) });
        let leader = LeaderRow { epoch: 0, beat: 0, owner: None };
        self.rows.insert(shard, Row { leader, database: usize::from(is_second) });
    }

    pub(super) fn kill(&mut self, index: usize, restart_at: Option<u64>) {
        let node = &mut self.nodes[index];
        (node.is_up, node.restart_at, node.moved_at) = (false, restart_at, None);
        node.terms.clear();
        node.planner = Planner::new(node.name.clone(), FailoverTiming::default());
    }

    pub(super) fn drain(&mut self, index: usize, until: u64) {
        (self.nodes[index].drained_at, self.nodes[index].drained_until) = (self.at, until);
        self.faults_until = self.faults_until.max(until);
    }

    pub(super) fn run_for(&mut self, ms: u64) -> Verdict {
        for _ in 0..ms / STEP_MS {
            self.at += STEP_MS;
            // All nodes decide before any claim is executed, so claims can collide.
            for index in 0..self.nodes.len() {
                self.decide(index)?;
            }
            let first = self.rng.below(self.nodes.len() as u64) as usize;
            for index in (first..self.nodes.len()).chain(0..first) {
                self.act(index);
            }
            self.check_released()?;
        }
        Ok(())
    }

    fn reaches(&self, index: usize, database: usize) -> bool {
        let node = &self.nodes[index];
        self.at >= node.cut_until.max(self.away_until[database]) && (database == 0 || node.has_second)
    }

    /// Does what the server does in one read interval.
    fn decide(&mut self, index: usize) -> Verdict {
        let (at, node) = (self.at, &mut self.nodes[index]);
        if node.restart_at.take_if(|restart_at| at >= *restart_at).is_some() {
            (node.is_up, node.started_at, node.drained_until) = (true, at, 0);
        }
        if !node.is_up || at < node.suspended_until {
            return Ok(());
        }
        let age_ms = at - node.started_at;
        if self.reaches(index, 0) && (age_ms <= STEP_MS || age_ms.is_multiple_of(500) || self.is_changing()) {
            let statuses = self.nodes.iter().filter_map(|node| node.status(at)).collect();
            self.nodes[index].planner.update(Mono(at), &self.specs, statuses);
        }
        self.read_rows(index, 0);
        self.read_rows(index, 1);
        if !self.reaches(index, 0) {
            return Ok(());
        }
        for (shard, reason) in self.nodes[index].planner.releases(Mono(at)) {
            if let ReleaseReason::Moved(planned) = &reason {
                self.check_move(index, planned)?;
            }
            let until = at + self.rng.below(600);
            let term = self.nodes[index].terms.get_mut(&shard).expect("only a served shard is released");
            (term.stage, term.until) = (Stage::Stopping, until);
        }
        self.send_heartbeat(index);
        Ok(())
    }

    /// Returns whether a shard has been released. The server then reads the nodes at once.
    fn is_changing(&self) -> bool {
        self.specs.iter().any(|spec| self.rows[&spec.shard].leader.owner.is_none())
    }

    fn read_rows(&mut self, index: usize, database: usize) {
        let rows = self.rows.iter().filter(|(_, row)| row.database == database);
        if !self.reaches(index, database) {
            return rows.for_each(|(shard, _)| self.nodes[index].planner.unreadable(*shard));
        }
        let is_dead = |name: &NodeName| self.nodes.iter().any(|node| node.name == *name && !node.is_up);
        let reading = |(shard, row): (&ShardNo, &Row)| RowReading {
            shard: *shard,
            row: row.leader.clone(),
            refused: row.leader.owner.as_ref().is_some_and(is_dead),
        };
        let readings: Vec<RowReading> = rows.map(reading).collect();
        let now = Mono(self.at);
        for shard in self.nodes[index].planner.observe((now, now), &readings, &BTreeSet::new()) {
            let stage = Stage::Claiming(self.rows[&shard].leader.clone());
            let until = self.at + self.rng.pick(&[0, 0, 0, STEP_MS]);
            self.nodes[index].terms.insert(shard, Term { stage, until, epoch: 0 });
        }
    }

    fn send_heartbeat(&mut self, index: usize) {
        let (at, node) = (self.at, &mut self.nodes[index]);
        let last = node.heartbeat.as_ref().filter(|last| last.process == node.started_at);
        if last.is_some_and(|last| at < last.seen_at + limits::NODE_HEARTBEAT_MS) {
            return;
        }
        let unbroken = last.filter(|last| at < last.seen_at + limits::NODE_SILENCE_MS);
        let steady_since = unbroken.map_or(at, |last| last.steady_since);
        let serves = node.planner.served();
        node.heartbeat = Some(Heartbeat { seen_at: at, steady_since, process: node.started_at, serves });
    }

    /// Executes the statements of a node's terms.
    fn act(&mut self, index: usize) {
        if self.at < self.nodes[index].suspended_until {
            return;
        }
        for (shard, mut term) in std::mem::take(&mut self.nodes[index].terms) {
            let is_reachable = self.reaches(index, self.rows[&shard].database);
            match is_reachable.then(|| self.advance(index, shard, &mut term)).flatten() {
                Some(hold_ms) => self.nodes[index].planner.ended(shard, Mono(self.at + hold_ms)),
                None => drop(self.nodes[index].terms.insert(shard, term)),
            }
        }
    }

    /// Advances a term. If it ends, returns how long the node waits before it claims the shard again.
    fn advance(&mut self, index: usize, shard: ShardNo, term: &mut Term) -> Option<u64> {
        let (at, node) = (self.at, &mut self.nodes[index]);
        let row = &mut self.rows.get_mut(&shard).expect("rows are never removed").leader;
        match &term.stage {
            Stage::Claiming(_) if at < term.until => {}
            Stage::Claiming(_) if node.is_unable => return Some(FAILURE_HOLD_MS),
            Stage::Claiming(seen) if seen != row => {
                self.note("claim that lost a race");
                return Some(0);
            }
            Stage::Claiming(_) => {
                *row = LeaderRow { epoch: row.epoch + 1, beat: row.beat + 1, owner: Some(node.name.clone()) };
                *term = Term { stage: Stage::Opening, until: at + self.rng.below(800), epoch: row.epoch };
            }
            _ if term.epoch != row.epoch => {
                self.note("fenced");
                return Some(FAILURE_HOLD_MS);
            }
            Stage::Opening if at >= term.until && self.damaged.contains(&shard) => {
                self.note("damaged shard");
                return Some(FAILURE_HOLD_MS);
            }
            Stage::Opening if at >= term.until => {
                term.stage = Stage::Serving;
                node.planner.serving(shard);
            }
            Stage::Stopping if at >= term.until => {
                *row = LeaderRow { epoch: row.epoch + 1, beat: row.beat + 1, owner: None };
                return Some(0);
            }
            _ => row.beat += u64::from((at + u64::from(shard) * STEP_MS).is_multiple_of(2 * STEP_MS)),
        }
        None
    }
}
