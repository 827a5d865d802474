//! Changes the retention of queues, and checks that their histories match it.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use windlass_core::job::JobState;
use windlass_core::requests::{RetentionChange, SettingsReport, ops};

use super::burst::HOUR_MS;
use crate::random::ledger::Rule;
use crate::random::node::TIMEOUT;
use crate::random::ports::send;
use crate::random::tester::RandomTester;

pub(super) fn change(tester: &mut RandomTester) -> Result<()> {
    let queue = tester.queue();
    let times = [None, Some(1), Some(500), Some(HOUR_MS), Some(HOUR_MS), Some(0), Some(u64::MAX)];
    let change = RetentionChange {
        succeeded_ms: tester.dice.maybe(0.7, &times),
        cancelled_ms: tester.dice.maybe(0.5, &times[..5]),
        expired_ms: tester.dice.maybe(0.5, &times[..5]),
        dead_ms: tester.dice.maybe(0.2, &times[..5]),
        max_bytes: tester.dice.maybe(0.4, &[None, Some(1), Some(20_000), Some(u64::MAX)]),
        ..Default::default()
    };
    let outcome = send(tester, &ops::ChangeQueueSettings { queue: queue.clone(), change: change.into() })?;
    if !outcome.is_refused() && change.dead_ms.flatten().is_some() {
        // The ledger does not know which jobs are dead.
        tester.ledger.add_rule(queue.as_str(), Rule::Drops, true);
    }
    Ok(())
}

/// Checks on an idle node that each history shrinks to its size limit, and that all of its jobs are listed.
/// Queues with a retention for dead jobs are left out, because some dead jobs are never deleted.
pub(crate) fn check(tester: &mut RandomTester) -> Result<()> {
    let started = Instant::now();
    for name in tester.queues()?.into_iter().map(|view| view.name) {
        while let Ok(SettingsReport { retention: view, .. }) =
            tester.ask(ops::GetQueueSettings { queue: name.clone() })?
        {
            if view.jobs == 0 || view.retention.dead_ms.is_some() {
                break;
            }
            let (mut listed, mut holds_key) = (0, false);
            for state in [JobState::Succeeded, JobState::Cancelled, JobState::Expired] {
                tester.each_job(Some(&name), state, |job| {
                    listed += 1;
                    holds_key |= job.unique().is_some();
                })?;
            }
            let fits = holds_key || view.retention.max_bytes.is_none_or(|max| view.bytes <= max);
            if fits && listed >= view.jobs {
                break;
            }
            ensure!(started.elapsed() < TIMEOUT, "queue {name} lists {listed} finished jobs: {view:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    Ok(())
}
