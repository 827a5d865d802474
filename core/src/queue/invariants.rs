//! Checks the invariants that must hold after every command. Tests and the simulator call it. Its cost is
//! linear in the number of jobs in memory.

use std::collections::BTreeMap;

use super::admission::size::JobBytes;
use super::machine::{JobSlot, Queue};
use super::waiting::window::WaitingJob;
use crate::store::keys::JobPosition;

/// Checks that a queue's internal state is consistent.
///
/// # Errors
/// Returns a description of the first invariant that is violated.
pub fn check(queue: &Queue) -> Result<(), String> {
    let holds =
        |what: bool, why: &str| if what { Ok(()) } else { Err(format!("queue {}: {why}", queue.name())) };
    let (ticket, durable) = queue.tickets();
    holds(durable <= ticket, "the last durable batch is newer than the last written batch")?;
    let (mut ready, mut timers, mut running, mut together) = (0, 0, 0, 0);
    let mut of_groups = BTreeMap::new();
    for entry in queue.ready.entries() {
        ready += 1;
        let slot = queue.slots.get(&entry.job.id);
        holds(
            slot == Some(&JobSlot::Ready(entry.place, entry.job.priority)),
            "the id map has the wrong position for a ready job",
        )?;
        holds(
            entry.job.past.as_ref().is_none_or(|p| p.ended.is_none()),
            "an ended job is in the ready window",
        )?;
    }
    for entry in queue.timers.entries() {
        timers += 1;
        holds(
            queue.slots.get(&entry.job.id) == Some(&JobSlot::Timer(entry.place)),
            "the id map has the wrong position for a delayed job",
        )?;
    }
    for (no, lease) in queue.leases.iter() {
        running += 1;
        if let JobPosition::Grouped { group, .. } = lease.place {
            *of_groups.entry(group).or_default() += 1;
        }
        together += usize::from(lease.lease_batch.is_some());
        holds(lease.lease_batch.is_some() || lease.has_own_record, "a lease has no record in the store")?;
        holds(
            queue.slots.get(&lease.job.id) == Some(&JobSlot::Running(no)),
            "the id map has the wrong lease for a running job",
        )?;
        holds(
            lease.attempt > lease.job.attempts(),
            "a lease has an attempt number that its job has already used",
        )?;
        holds(lease.token.epoch <= queue.config.epoch, "a lease token has a newer epoch than the queue")?;
    }
    holds(
        queue.slots.len() == ready + timers + running,
        "the size of the id map differs from the number of jobs in memory",
    )?;
    holds(running == queue.leases.count(), "a lease is missing from its worker's list of leases")?;
    holds(together == queue.lease_batches.leases(), "the leases do not match the lease batches")?;
    let blocked = queue.ready.blocked();
    holds(queue.ready.hot() + blocked.len() == ready, "the job count of the ready window is wrong")?;
    holds(blocked.keys().all(|place| queue.reruns.will_unblock(*place)), "a blocked job waits for no lease")?;
    let (ready_jobs, delayed) = (&queue.ready, &queue.timers);
    let is_right = is_counted(ready_jobs.entries(), ready_jobs.size(), ready_jobs.cold());
    holds(is_right, "the byte count of the ready jobs is wrong")?;
    let is_right = is_counted(delayed.entries(), delayed.size(), delayed.cold());
    holds(is_right, "the byte count of the delayed jobs is wrong")?;
    holds(queue.ready.is_in_order(), "a ready job in memory sorts after a job that is only on disk")?;
    holds(
        queue.timers.is_in_order(),
        "a delayed job in memory sorts after a delayed job that is only on disk",
    )?;
    queue.ready.groups().check(&of_groups).map_err(|why| format!("queue {}: {why}", queue.name()))?;
    queue.chunks.check().map_err(|why| format!("queue {}: {why}", queue.name()))?;
    let bound = queue.config.window.jobs + queue.config.window.load;
    holds(queue.ready.window() <= bound, "the number of ready jobs in memory exceeds the limit")?;
    holds(timers <= bound, "the number of delayed jobs in memory exceeds the limit")
}

/// Whether `total` covers the jobs in memory, and exceeds them only if some jobs are only on disk.
fn is_counted<'a>(
    in_memory: impl Iterator<Item = &'a WaitingJob>,
    mut total: JobBytes,
    on_disk: u64,
) -> bool {
    for size in in_memory.map(|entry| JobBytes::of(&entry.job)) {
        if size.payload > total.payload || size.stored > total.stored {
            return false;
        }
        total -= size;
    }
    total == JobBytes::default() || on_disk > 0
}
