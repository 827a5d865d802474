//! Decides when a standby claims the shard.

use std::collections::BTreeSet;

use super::{LeaderRow, ShardNo, rank};
use crate::id::NodeName;
use crate::limits;
use crate::store::Epoch;
use crate::time::Mono;

/// The number of missed heartbeats after which a standby replaces an owner that has the same node name. Such
/// an owner is assumed to be a previous run of this node.
const SAME_NAME_MISSED_BEATS: u64 = 3;
/// How many times longer a standby waits if its reads have gaps.
const SLOW_READS_FACTOR: u64 = 4;

/// The timing of a fail-over, in milliseconds. The defaults are constants in [`limits`], and tests use
/// shorter times. All nodes of a shard must use the same timing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailoverTiming {
    /// Interval of an owner's heartbeats.
    pub beat_ms: u64,
    /// Interval at which a standby reads the leader row.
    pub read_ms: u64,
    /// How long a standby waits without a heartbeat before it claims the shard, if gossip reports the owner
    /// dead or the owner's port is closed.
    pub dead_silence_ms: u64,
    /// How long a standby waits without a heartbeat before it claims the shard, if nothing else suggests that
    /// the owner is dead.
    pub silence_ms: u64,
    /// The delay between the claims of successive standbys, so that they do not all claim the shard at once.
    pub turn_ms: u64,
}

impl Default for FailoverTiming {
    fn default() -> FailoverTiming {
        FailoverTiming {
            beat_ms: limits::OWNER_HEARTBEAT_MS,
            read_ms: limits::LEADER_ROW_READ_MS,
            dead_silence_ms: limits::DEAD_SILENCE_MS,
            silence_ms: limits::SILENCE_MS,
            turn_ms: limits::TURN_MS,
        }
    }
}

/// Evidence about the other nodes that does not come from the leader row. It can speed up a takeover, but
/// never causes one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PeerSigns {
    /// The servers that gossip reports alive and that could own the shard. The set may include this node.
    pub alive: BTreeSet<NodeName>,
    /// Whether a connection to the owner's port has just been refused, which means that no process is
    /// listening there. Unlike a timeout, a refusal also shows that this node is not cut off from the
    /// network.
    pub refused: bool,
}

/// A standby's next step after reading the leader row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Read again after [`FailoverTiming::read_ms`].
    Wait,
    /// Claim the shard with one atomic statement. If the leader row still has this epoch **and** this
    /// heartbeat number, the statement raises the epoch by [`Nonce::leap`](super::Nonce::leap) and sets this
    /// node as owner with a new nonce. If no row matched, read the row again. If there was no response, call
    /// [`Standby::unreadable`] and read the row again to see whether the claim succeeded.
    ///
    /// The heartbeat number must be compared because the statement can be delayed by the network, or by a
    /// slow commit of the owner. Without the comparison, a delayed statement could replace an owner that has
    /// just sent a heartbeat.
    Claim {
        /// The epoch that was read.
        seen: Epoch,
        /// The heartbeat number that was read.
        beat: u64,
    },
}

/// A node that watches the leader row.
#[derive(Debug, Clone)]
pub struct Standby {
    me: NodeName,
    shard: ShardNo,
    timing: FailoverTiming,
    /// The row as last read, or `None` before the first read and after a failed read.
    watch: Option<Watch>,
    /// This node does not claim the shard before this time.
    held_until: Mono,
    /// The last epoch whose owner gossip has reported alive.
    gossiped: Option<Epoch>,
}

/// A leader row and the time since which consecutive reads have found it unchanged.
#[derive(Debug, Clone)]
struct Watch {
    row: LeaderRow,
    since: Mono,
    /// When the last read was sent.
    last_asked: Mono,
    /// The gaps since the row last changed, each counted as two heartbeats.
    gaps_ms: u64,
}

impl Standby {
    /// Creates a standby. It only counts the missed heartbeats that it has observed itself, so a node that
    /// has just started always waits before it replaces an owner.
    pub fn new(me: NodeName, shard: ShardNo, timing: FailoverTiming) -> Standby {
        Standby { me, shard, timing, watch: None, held_until: Mono::default(), gossiped: None }
    }

    /// Decides whether to claim the shard after a read of the leader row. The read was sent at time `asked`,
    /// and its response had arrived by time `answered`.
    ///
    /// The time without a heartbeat is measured from the response to the first read until the last read was
    /// sent, because the row is certainly unchanged only in that interval. Otherwise a slow read, or a
    /// standby that was suspended after a response, would overestimate that time. The measurement restarts if
    /// two reads are more than two heartbeats apart or one read takes longer than that, because the database
    /// may have been unreachable for the owner too. A slow database must not prevent a takeover, so it also
    /// suffices if the gaps add up to four times the timeout. Each counts as two heartbeats.
    pub fn observe(&mut self, asked: Mono, answered: Mono, row: &LeaderRow, signs: &PeerSigns) -> Decision {
        let others = signs.alive.iter().filter(|name| Some(*name) != row.owner.as_ref());
        self.observe_in_turn(asked, answered, row, signs, rank(self.shard, &self.me, others))
    }

    /// Like [`observe`](Standby::observe), but the caller says how many nodes may claim before this one.
    pub(super) fn observe_in_turn(
        &mut self,
        asked: Mono,
        answered: Mono,
        row: &LeaderRow,
        signs: &PeerSigns,
        before_me: usize,
    ) -> Decision {
        if row.owner.as_ref().is_some_and(|owner| signs.alive.contains(owner)) {
            self.gossiped = Some(row.epoch);
        }
        let since = match &self.watch {
            Some(watch) if watch.row == *row && !self.has_gap(watch, asked, answered) => watch.since,
            _ => answered,
        };
        let gaps_ms = self.watch.as_ref().filter(|watch| watch.row == *row).map_or(0, |watch| {
            watch.gaps_ms + if self.has_gap(watch, asked, answered) { 2 * self.timing.beat_ms } else { 0 }
        });
        self.watch = Some(Watch { row: row.clone(), since, last_asked: asked, gaps_ms });
        let waited_ms = asked.0.saturating_sub(since.0).max(gaps_ms / SLOW_READS_FACTOR);
        if answered < self.held_until || waited_ms < self.wait_ms(row, signs, before_me) {
            return Decision::Wait;
        }
        Decision::Claim { seen: row.epoch, beat: row.beat }
    }

    /// Records that a read failed or a claim was not answered. The wait for heartbeats restarts with the next
    /// successful read, because the owner could not send heartbeats either while the database was
    /// unreachable.
    pub fn unreadable(&mut self) {
        self.watch = None;
    }

    /// Prevents this node from claiming the shard before `until`. This is used after the node was drained.
    /// Each call replaces the previous deadline, even if the new one is earlier.
    pub fn hold_until(&mut self, until: Mono) {
        self.held_until = until;
    }

    /// Returns for how many milliseconds this node has seen the leader row unchanged. Used for display.
    pub fn silence_ms(&self, now: Mono) -> u64 {
        self.watch.as_ref().map_or(0, |watch| now.0.saturating_sub(watch.since.0).max(watch.gaps_ms))
    }

    /// Whether the owner has missed two heartbeats, so that it is worth probing the owner's port.
    pub fn doubts(&self, now: Mono) -> bool {
        self.silence_ms(now) >= 2 * self.timing.beat_ms
    }

    /// Whether so much time has passed since the last read, or during this one, that the database may have
    /// been unreachable in between.
    fn has_gap(&self, watch: &Watch, asked: Mono, answered: Mono) -> bool {
        let gap_ms_max = 2 * self.timing.beat_ms;
        let apart_ms = asked.0.saturating_sub(watch.last_asked.0);
        apart_ms > gap_ms_max || answered.0.saturating_sub(asked.0) > gap_ms_max
    }

    /// Returns how long this node waits without a heartbeat before it claims the shard. This is the fail-over
    /// timeout plus one turn for each node that may claim before this one.
    fn wait_ms(&self, row: &LeaderRow, PeerSigns { alive, refused }: &PeerSigns, before_me: usize) -> u64 {
        let owner = row.owner.as_ref();
        if owner == Some(&self.me) {
            // The owner has the same name as this node. If the owner is a previous run of this node, this
            // node should be the first to replace it. If the owner is another live node, its heartbeats will
            // prevent the takeover.
            return SAME_NAME_MISSED_BEATS * self.timing.beat_ms;
        }
        let sees_others = alive.iter().any(|name| *name != self.me);
        let granted_ms = match owner {
            None => 0,
            Some(_) if *refused => self.timing.dead_silence_ms,
            // An owner that has never appeared in the gossip may be unable to take part in it.
            Some(_) if self.gossiped != Some(row.epoch) => self.timing.silence_ms,
            // Trust gossip only if it shows other nodes, since otherwise this node may be the one that is cut
            // off.
            Some(owner) if sees_others && !alive.contains(owner) => self.timing.dead_silence_ms,
            Some(_) => self.timing.silence_ms,
        };
        granted_ms.saturating_add(self.timing.turn_ms.saturating_mul(before_me as u64))
    }
}

#[cfg(test)]
#[path = "standby_test.rs"]
mod tests;
