//! Counts the situations that a run reaches. A test asserts that each of them occurs in some seed.

use windlass_core::cluster::{FenceStep, Statement};

use super::checkers::Checkers;
use super::fact::Fact;

/// The names of the situations that the simulation is expected to reach.
pub const SITUATIONS: [&str; 19] = [
    "claim without a current owner",
    "takeover from another node",
    "takeover from the node's own earlier claim",
    "claim that lost a race",
    "commit found after its reply was lost",
    "commit sent again",
    "current owner's commit matched no row",
    "fenced",
    "regressed",
    "ownership given up",
    "statement of an owner that was replaced",
    "confirmed groups lost",
    "stale report",
    "group refused by a full database",
    "several commits in flight, and one was lost",
    "some of several commits found",
    "all of several commits found",
    "none of several commits found",
    "takeover from another node with the same name",
];

/// Returns the index of the situation that an event represents, if any.
pub fn situation(fact: &Fact, checkers: &Checkers) -> Option<usize> {
    let reopened = |to: &Statement| matches!(to, Statement::Reopen { .. });
    Some(match fact {
        Fact::Claimed { before, .. } if before.owner.is_none() => 0,
        Fact::Claimed { before, claim, .. } if before.owner.as_ref() != Some(&claim.name) => 1,
        Fact::Claimed { before, claim, .. }
            if checkers.server(before.claim).is_some_and(|node| node != claim.node) =>
        {
            18
        }
        Fact::Claimed { .. } => 2,
        Fact::Raced { .. } => 3,
        Fact::Stepped { to, step: FenceStep::Committed { .. }, .. } if reopened(to) => 4,
        Fact::Stepped { step: FenceStep::Settled { committed: 0 }, behind: 1, .. } => 5,
        Fact::Missed { claim, statement: Statement::Commit { .. } } if checkers.owns(*claim) => 6,
        Fact::Stepped { step: FenceStep::Fenced, .. } => 7,
        Fact::Stepped { step: FenceStep::Regressed { .. }, .. } => 8,
        Fact::Stepped { step: FenceStep::GivenUp, .. } => 9,
        Fact::Missed { claim, .. } if !checkers.owns(*claim) => 10,
        Fact::CameUp { lost, .. } if !lost.is_empty() => 11,
        Fact::Stale { .. } => 12,
        Fact::NoRoom { .. } => 13,
        Fact::Stepped { step: FenceStep::Unsettled, .. } => 14,
        Fact::Stepped { step: FenceStep::Settled { committed: 0 }, behind: 2.., .. } => 17,
        Fact::Stepped { step: FenceStep::Settled { committed }, behind: behind @ 2.., .. } => {
            if committed == behind { 16 } else { 15 }
        }
        _ => return None,
    })
}
