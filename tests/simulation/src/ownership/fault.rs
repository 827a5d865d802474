//! Generates the faults of nodes, gossip, connections and the database from the seed. It uses swarm testing,
//! like [`crate::fault`].

use crate::rng::Rng;

/// A fault and the time at which it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    /// The start time, in milliseconds of simulation time.
    pub at: u64,
    /// The kind of fault and its parameters.
    pub what: What,
}

/// The kinds of fault.
#[expect(missing_docs, reason = "the fields are named after what they hold")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    /// A node crashes and restarts under the same name.
    NodeKill { node: usize, down_ms: u64 },
    /// A node is suspended and later resumes.
    NodeStop { node: usize, ms: u64 },
    /// An operator drains a node.
    NodeDrain { node: usize, hold_ms: u64 },
    /// The gossip network is split in two. Bit `n` of `sides` says which side node `n` is on.
    GossipCut { sides: u64, ms: u64 },
    /// A node gets a wrong view of which nodes are alive. `alive` has one bit per node.
    GossipWrong { node: usize, alive: u64, ms: u64 },
    /// Gossip takes longer to detect a dead node.
    GossipLate { late_ms: u64, ms: u64 },
    /// A node is partitioned from the database.
    WireCut { node: usize, ms: u64 },
    /// Messages between a node and the database are delayed.
    WireSlow { node: usize, delay_ms: u64, ms: u64 },
    /// Statements are lost, their replies are lost, or they arrive long after the sender timed out. The rates
    /// are per thousand statements.
    WireLossy { node: usize, lost: u32, unanswered: u32, late: u32, ms: u64 },
    /// The database is unavailable.
    Outage { ms: u64 },
    /// Statements take longer to execute.
    Slow { delay_ms: u64, ms: u64 },
    /// The database is unavailable and comes back without its last `lost` statements.
    FailOver { ms: u64, lost: u64 },
    /// The database is almost full. Heartbeats succeed, but most commits are refused.
    Full { ms: u64 },
    /// The machine that hosts the database and all nodes is suspended. Each node resumes at a random time
    /// shortly after the database.
    Freeze { ms: u64 },
}

/// The names of the kinds of fault, indexed by [`What::kind`].
pub const KINDS: [&str; 14] = [
    "node kill",
    "node stop",
    "node drain",
    "gossip cut",
    "gossip wrong",
    "gossip late",
    "wire cut",
    "wire slow",
    "wire lossy",
    "outage",
    "slow database",
    "fail-over",
    "full database",
    "freeze",
];

/// The minimum length of an outage. It exceeds the read timeout plus the read interval, so that at least one
/// read fails on every standby. Shorter interruptions are modelled by [`What::Slow`].
pub const OUTAGE_MS_MIN: u64 = 1_000;

impl What {
    /// Returns the index of this kind of fault in [`KINDS`].
    pub fn kind(&self) -> usize {
        match self {
            What::NodeKill { .. } => 0,
            What::NodeStop { .. } => 1,
            What::NodeDrain { .. } => 2,
            What::GossipCut { .. } => 3,
            What::GossipWrong { .. } => 4,
            What::GossipLate { .. } => 5,
            What::WireCut { .. } => 6,
            What::WireSlow { .. } => 7,
            What::WireLossy { .. } => 8,
            What::Outage { .. } => 9,
            What::Slow { .. } => 10,
            What::FailOver { .. } => 11,
            What::Full { .. } => 12,
            What::Freeze { .. } => 13,
        }
    }

    /// Returns which nodes the fault can prevent from sending heartbeats: `Some(Some(node))` for one node,
    /// `Some(None)` for all nodes, and `None` for no node.
    pub fn harms(&self) -> Option<Option<usize>> {
        match self {
            What::GossipCut { .. }
            | What::GossipWrong { .. }
            | What::GossipLate { .. }
            | What::Full { .. } => None,
            What::Outage { .. } | What::Slow { .. } | What::FailOver { .. } | What::Freeze { .. } => {
                Some(None)
            }
            What::NodeKill { node, .. }
            | What::NodeStop { node, .. }
            | What::NodeDrain { node, .. }
            | What::WireCut { node, .. }
            | What::WireSlow { node, .. }
            | What::WireLossy { node, .. } => Some(Some(*node)),
        }
    }

    /// Returns the duration of the fault.
    pub fn lasts_ms(&self) -> u64 {
        match *self {
            What::NodeKill { down_ms: ms, .. }
            | What::NodeStop { ms, .. }
            | What::NodeDrain { hold_ms: ms, .. }
            | What::GossipCut { ms, .. }
            | What::GossipWrong { ms, .. }
            | What::GossipLate { ms, .. }
            | What::WireCut { ms, .. }
            | What::WireSlow { ms, .. }
            | What::WireLossy { ms, .. }
            | What::Outage { ms }
            | What::Full { ms }
            | What::Freeze { ms }
            | What::Slow { ms, .. }
            | What::FailOver { ms, .. } => ms,
        }
    }
}

/// Generates the faults of a seed. All of them start before `until_ms`.
pub fn plan(rng: &mut Rng, nodes: usize, until_ms: u64) -> Vec<Fault> {
    let kinds: Vec<usize> = (0..KINDS.len()).filter(|_| rng.chance(350)).collect();
    if kinds.is_empty() {
        return Vec::new();
    }
    let every_ms = rng.pick(&[500, 1_200, 3_000]);
    let mut faults = Vec::new();
    // Give the nodes time to establish an owner first.
    let mut at = 500 + rng.below(every_ms);
    while at < until_ms {
        let kind = rng.pick(&kinds);
        faults.push(Fault { at, what: draw(kind, rng, nodes) });
        at += rng.between(1, every_ms * 2);
    }
    faults
}

fn draw(kind: usize, rng: &mut Rng, nodes: usize) -> What {
    let node = rng.below(nodes as u64) as usize;
    let longest = rng.pick(&[300, 1_000, 3_500, 9_000]);
    let ms = rng.between(1, longest);
    let delay_ms = rng.between(1, rng.clone().pick(&[50, 390, 900, 3_800]));
    match kind {
        0 => What::NodeKill { node, down_ms: ms },
        1 => What::NodeStop { node, ms },
        2 => What::NodeDrain { node, hold_ms: rng.between(500, 5_000) },
        3 => What::GossipCut { sides: rng.next(), ms: ms * 2 },
        4 => What::GossipWrong { node, alive: rng.next(), ms: ms * 2 },
        5 => What::GossipLate { late_ms: rng.between(1_000, 20_000), ms: ms * 3 },
        6 => What::WireCut { node, ms },
        7 => What::WireSlow { node, delay_ms, ms },
        8 => What::WireLossy {
            node,
            lost: rng.pick(&[0, 100, 400]),
            unanswered: rng.pick(&[0, 100, 400]),
            late: rng.pick(&[0, 100, 400]),
            ms: ms * 2,
        },
        9 => What::Outage { ms: ms.max(OUTAGE_MS_MIN) },
        10 => What::Slow { delay_ms, ms },
        11 => What::FailOver { ms: ms.max(OUTAGE_MS_MIN), lost: rng.pick(&[0, 0, 1, 2, 5, 20]) },
        12 => What::Full { ms },
        _ => What::Freeze { ms: ms.max(OUTAGE_MS_MIN) },
    }
}
