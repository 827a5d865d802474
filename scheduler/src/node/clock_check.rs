//! Keeps the namespaces away from a node whose clock is wrong, because it would expire their data early.
//!
//! A difference between two clocks does not show which is wrong. A node therefore yields only if the database
//! and another node agree against it.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use windlass_broker::clock::Clock;
use windlass_broker::cluster::facts;
use windlass_broker::queue::horizon::ClockReference;
use windlass_core::time::Timestamp;

use super::leadership::SharedNode;
use crate::store::postgres::database::{Database, DbConnection};
use crate::store::postgres::nodes;

/// The difference from which a clock counts as wrong, in milliseconds.
pub(super) const SKEW_MS_MAX: u64 = 10 * 60 * 1000;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long one check keeps the node drained.
const HOLD: Duration = Duration::from_secs(10);

/// The arguments say by how many milliseconds the other clocks are ahead of this node's.
fn is_outvoted(database_ms: i64, nodes_ms: &[i64]) -> bool {
    // The smaller tolerance ensures that the other node does not yield too.
    database_ms.unsigned_abs() > SKEW_MS_MAX
        && nodes_ms.iter().any(|ms| ms.abs_diff(database_ms) < SKEW_MS_MAX / 2)
}

/// Returns by how many milliseconds the database's clock is ahead, or `None` if it does not answer in time.
async fn database_skew_ms(database: &Database, clock: &Clock) -> Option<i64> {
    let mut session = DbConnection::new(database.clone());
    let read = database.run(async move { nodes::database_time(&mut session).await });
    let time = timeout(CHECK_INTERVAL, read).await.ok()?.ok()?;
    Some(time.0.wrapping_sub(clock.system_wall().0).cast_signed())
}

/// Makes the database's clock the `reference` of a starting node, and returns when the node may first claim a
/// namespace. If the database disagrees with its clock, it must learn the clocks of the other nodes before.
pub(super) async fn compare_at_start(
    database: &Database,
    clock: &Clock,
    reference: &mut ClockReference,
) -> Instant {
    let (skew_ms, now) = (database_skew_ms(database, clock).await.unwrap_or(0), Instant::now());
    if *reference == ClockReference::Stored {
        *reference =
            ClockReference::Database(Timestamp(clock.system_wall().0.saturating_add_signed(skew_ms)), now);
    }
    now + if skew_ms.unsigned_abs() > SKEW_MS_MAX { 4 * CHECK_INTERVAL } else { Duration::ZERO }
}

impl SharedNode {
    /// Drains this node for as long as its clock is wrong.
    pub(super) async fn check_clock(&self) -> Infallible {
        let mut was_wrong = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let ahead_ms = self.clock_error_ms().await;
            if ahead_ms.is_some() {
                if !was_wrong {
                    tracing::error!(
                        ahead_ms,
                        "the clock differs from those of the database and another node, so this node takes \
                         no namespace; correct its clock"
                    );
                }
                self.drain_self(HOLD).await;
            }
            was_wrong = ahead_ms.is_some();
        }
    }

    /// Returns by how much this node's clock is ahead, if it is wrong and another node can serve.
    async fn clock_error_ms(&self) -> Option<i64> {
        let members = self.host.joined.cluster.members();
        let servers = members.iter().filter(|member| member.role == facts::SERVER);
        let nodes_ms: Vec<i64> = servers.filter_map(|member| member.skew_ms).collect();
        if nodes_ms.iter().all(|ms| ms.unsigned_abs() < SKEW_MS_MAX / 2) {
            return None;
        }
        let database_ms = database_skew_ms(self.databases.main(), &self.host.table.clock).await?;
        let yields = is_outvoted(database_ms, &nodes_ms) && !self.is_last(self.name.as_str()).await;
        yields.then_some(-database_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_yields_only_if_the_database_and_another_node_agree_against_it() {
        const DAY: i64 = 86_400_000;
        assert!(is_outvoted(-DAY, &[0, 900 - DAY]) && is_outvoted(DAY, &[DAY]));
        assert!(!is_outvoted(DAY, &[0]), "only the database is wrong");
        assert!(!is_outvoted(0, &[DAY, 0]), "another node is wrong");
        assert!(!is_outvoted(DAY, &[-DAY]) && !is_outvoted(DAY, &[]));
    }
}
