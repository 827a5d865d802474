//! Generators for length limits and purges.

use anyhow::{Result, ensure};
use windlass_core::job::{JobSpec, JobState, Payload};
use windlass_core::requests::{LengthLimits, QueueFull, SettingsReport, ops};

use crate::random::ports::send;
use crate::random::tester::RandomTester;

/// Sets length limits. Checks that the queue shows them, and that a limit of 0 refuses a job.
pub(super) fn set_limits(tester: &mut RandomTester) -> Result<()> {
    let queue = tester.queue();
    let max_length = tester.dice.maybe(0.4, &[0, 1, 20, 5_000, u64::MAX]);
    let limits = LengthLimits::new(max_length, tester.dice.maybe(0.3, &[0, 1_000, 1 << 22, u64::MAX]));
    let outcome = send(tester, &ops::ChangeQueueSettings { queue: queue.clone(), change: limits.into() })?;
    // A temporary queue may disappear with its limits at any time.
    if !outcome.is_accepted() || tester.ledger.is_temporary(queue.as_str()) {
        return Ok(());
    }
    if let Ok(SettingsReport { length: view, .. }) =
        tester.ask(ops::GetQueueSettings { queue: queue.clone() })?
    {
        ensure!(view.limits() == limits, "queue {queue} shows {view:?} instead of {limits:?}");
    }
    if max_length == Some(0) {
        let jobs = vec![JobSpec::new("probe", Payload::json("null"))];
        let answer = tester.ask(ops::Enqueue { queue: queue.clone(), jobs })?;
        let is_refused =
            answer.as_ref().is_err_and(|error| QueueFull::of(error).is_none_or(|it| it.max == 0));
        ensure!(is_refused, "queue {queue} has a limit of 0, but answered {answer:?}");
    }
    Ok(())
}

/// Purges a queue, and checks that its scheduled jobs are gone.
pub(super) fn purge(tester: &mut RandomTester) -> Result<()> {
    let (queue, all) = (tester.queue_with(JobState::Ready)?, tester.dice.chance(0.3));
    let mut before = Vec::new();
    tester.each_job(Some(&queue), JobState::Scheduled, |job| before.push(job.id))?;
    let outcome = send(tester, &ops::PurgeQueue { queue: queue.clone(), all })?;
    if !outcome.is_refused() {
        tester.ledger.excuse_queue(queue.as_str());
    }
    if outcome.is_accepted() {
        before.sort_unstable();
        let mut left = None;
        tester.each_job(Some(&queue), JobState::Scheduled, |job| {
            left = left.or(before.binary_search(&job.id).ok().map(|_| job.id));
        })?;
        ensure!(left.is_none(), "the purge of queue {queue} left the job {left:?}");
    }
    Ok(())
}
