//! Keeps leases for peers that have no connection which says by itself whether they live: renews them in their queues while they
//! stand in the table of their protocol, and ends them when that says so.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use windlass_core::id::{JobId, WorkerId};
use windlass_core::queue::Command;
use windlass_core::requests::ApiError;
use windlass_core::time::Mono;
use windlass_core::wire::{ReportResult, Token, Verdict};

use super::leases::Held;
use crate::clock::Clock;
use crate::queue::{Op, QueueHandle, next_request};

/// How often leases are looked through.
const LOOK: Duration = Duration::from_millis(250);
/// A lease is renewed so often within its time.
const RENEWALS: u64 = 4;

/// A protocol whose leases are kept for its peers. Whether a peer lives is for the protocol to know.
pub(crate) trait LeaseOwner: 'static {
    /// Whose leases go on, and in which queues.
    fn holders(&self) -> Vec<(WorkerId, QueueHandle)>;

    /// Takes leases out of the table whose time or peer is gone; what is returned reports each to its queue.
    fn end_overdue(&self, now: Mono) -> Vec<impl Future<Output = ()> + 'static>;
}

/// Keeps the leases of `owner` until there is none. Must run on the arbiter.
pub(crate) async fn keep<O: LeaseOwner>(owner: impl Fn() -> Option<O>, clock: Clock, lease_ms: u64) {
    let mut renewed_at = clock.now().mono;
    loop {
        tokio::time::sleep(LOOK).await;
        let Some(owner) = owner() else { return };
        let now = clock.now().mono;
        let reports = owner.end_overdue(now);
        if !reports.is_empty() {
            // A store that has no room answers late, and all other leases are renewed meanwhile.
            actix_rt::spawn(join_all(reports));
        }
        if now.0.saturating_sub(renewed_at.0) >= lease_ms / RENEWALS {
            renewed_at = now;
            renew(owner.holders());
        }
    }
}

/// Renews all leases of these holders in these queues.
pub(crate) fn renew(holders: Vec<(WorkerId, QueueHandle)>) {
    let mut by_queue: BTreeMap<u32, (QueueHandle, Vec<Op>)> = BTreeMap::new();
    for (worker, queue) in holders {
        let (_, ops) = by_queue.entry(queue.no()).or_insert_with(|| (queue, Vec::new()));
        ops.push(Op::Tell(Command::Renew { worker }));
    }
    for (queue, ops) in by_queue.into_values() {
        queue.tell(ops);
    }
}

/// Reports how a run ended; `false` when its lease had ended already.
///
/// # Errors
/// What the queue says. The lease goes on while it is renewed.
pub(crate) async fn report<T>(held: &Held<T>, verdict: Verdict) -> Result<bool, ApiError> {
    let outcomes = vec![(held.id, held.token, verdict)];
    let results: Vec<ReportResult> = held.queue.request(|reply| Command::Report { reply, outcomes }).await?;
    Ok(matches!(results.first(), Some(ReportResult::Recorded)))
}

/// Reports outcomes without waiting for the answer. The report reaches the queue even if its mailbox is full.
pub(crate) fn report_aside(queue: &QueueHandle, outcomes: Vec<(JobId, Token, Verdict)>) {
    if !outcomes.is_empty() {
        queue.tell(vec![Op::Tell(Command::Report { reply: next_request(), outcomes })]);
    }
}
