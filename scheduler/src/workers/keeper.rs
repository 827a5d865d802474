//! Renews leases on behalf of AMQP, Faktory and HTTP workers, which do not renew them directly. Each protocol
//! has a table of leases. A lease is renewed while it is in that table, and is ended when the protocol
//! reports it as overdue.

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
use crate::task;

/// How often leases are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How many times a lease is renewed per lease period.
const RENEWALS: u64 = 4;

/// A protocol whose leases the keeper renews. The protocol decides whether a worker is still alive.
pub(crate) trait LeaseOwner: 'static {
    /// Returns the lease holders to renew, each with its queue.
    fn holders(&self) -> Vec<(WorkerId, QueueHandle)>;

    /// Removes the leases that have expired or whose worker is gone. Each returned future reports one of them
    /// to its queue.
    fn end_overdue(&self, now: Mono) -> Vec<impl Future<Output = ()> + 'static>;
}

/// Renews and expires leases until `owner` returns `None`. Must run on the arbiter.
pub(crate) async fn keep<O: LeaseOwner>(owner: impl Fn() -> Option<O>, clock: Clock, lease_ms: u64) {
    let mut renewed_at = clock.now().mono;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(owner) = owner() else { return };
        let now = clock.now().mono;
        let reports = owner.end_overdue(now);
        if !reports.is_empty() {
            // Report in a separate task, so that a slow or full store does not delay the renewal of other
            // leases.
            task::spawn_local(join_all(reports));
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

/// Reports the outcome of an attempt. Returns `false` if its lease had already ended.
///
/// # Errors
/// Returns the queue's error. The lease then stays valid for as long as it is renewed.
pub(crate) async fn report<T>(held: &Held<T>, verdict: Verdict) -> Result<bool, ApiError> {
    let outcomes = vec![(held.id, held.token, verdict)];
    let results: Vec<ReportResult> = held.queue.request(|reply| Command::Report { reply, outcomes }).await?;
    Ok(matches!(results.first(), Some(ReportResult::Recorded)))
}

/// Reports outcomes without waiting for the answer. The report reaches the queue even if its mailbox is full.
pub(crate) fn report_without_waiting(queue: &QueueHandle, outcomes: Vec<(JobId, Token, Verdict)>) {
    if !outcomes.is_empty() {
        queue.tell(vec![Op::Tell(Command::Report { reply: next_request(), outcomes })]);
    }
}
