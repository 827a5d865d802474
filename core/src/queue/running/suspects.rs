//! Separates jobs that were lost together, so that a job which crashes its workers makes no other job dead.
//!
//! A *suspect* is a job that one more lost worker would make dead. A worker gets one suspect at a time, and
//! one more for each that it survives, so that the jobs of a lost machine do not run one by one. If a worker
//! is lost with several suspects, the culprit is unknown and none of them is charged. A suspect that is lost
//! beside other jobs of its queue is spared once, because one of them may be a second harmful job.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::id::WorkerId;
use crate::job::Job;
use crate::limits;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::queue::waiting::window::WaitingJob;
use crate::time::Now;

/// Beyond this many known workers, those without a suspect are forgotten.
const WORKERS_MAX: usize = 10_000;

/// The suspects that each worker holds. A worker can serve several queues, so these share one table.
#[derive(Debug, Clone, Default)]
pub struct Suspects(Arc<Mutex<BTreeMap<WorkerId, Holder>>>);

#[derive(Debug, Default)]
struct Holder {
    held: u32,
    /// The number of suspects that the worker has survived since it was last lost.
    survived: u32,
    /// Whether the worker has held two suspects at once since it last held none.
    has_several: bool,
}

/// Counts one suspect of a worker until it is dropped.
#[derive(Debug)]
pub(crate) struct SuspectPermit {
    table: Suspects,
    worker: WorkerId,
}

#[inline]
pub(crate) fn is_suspect(job: &Job) -> bool {
    job.past.as_ref().is_some_and(|past| past.crashes + 1 >= limits::CRASHES_MAX)
}

/// Whether the job's next loss is the first that could make it dead.
pub(crate) fn may_be_spared(job: &Job) -> bool {
    job.past.as_ref().is_some_and(|past| past.crashes + 1 == limits::CRASHES_MAX)
}

impl Suspects {
    fn holders(&self) -> MutexGuard<'_, BTreeMap<WorkerId, Holder>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if the worker may not take another suspect.
    #[cold]
    pub(crate) fn admit(&self, worker: WorkerId) -> Option<SuspectPermit> {
        let mut holders = self.holders();
        if holders.len() >= WORKERS_MAX {
            holders.retain(|_, holder| holder.held > 0);
        }
        let holder = holders.entry(worker).or_default();
        (holder.held <= holder.survived).then(|| {
            holder.has_several = holder.held > 0;
            holder.held += 1;
            SuspectPermit { table: self.clone(), worker }
        })
    }
}

impl SuspectPermit {
    fn change<T>(&self, change: impl FnOnce(&mut Holder) -> T) -> T {
        change(self.table.holders().entry(self.worker).or_default())
    }

    /// Records that the worker has run the job and is still alive.
    pub(crate) fn survived(&self) {
        self.change(|holder| holder.survived = holder.survived.saturating_add(1));
    }

    /// Records that the worker was lost. Returns whether another suspect may have caused that.
    pub(crate) fn lost(&self) -> bool {
        self.change(|holder| {
            holder.survived = 0;
            holder.has_several
        })
    }
}

impl Drop for SuspectPermit {
    fn drop(&mut self) {
        self.change(|holder| holder.held -= 1);
    }
}

impl Queue {
    /// Makes the queue count its suspects together with those of the other queues that use this table.
    pub fn share_suspects(&mut self, table: Suspects) {
        self.suspects = table;
    }

    /// Delays a suspect that a fetch has pulled for a worker which may not take it. The worker may be busy
    /// with a job of another queue, whose end this queue does not see.
    #[cold]
    pub(crate) fn postpone(&mut self, now: Now, mut entry: WaitingJob, fx: &mut EffectsBuilder) {
        self.put_aside(&entry, fx);
        Arc::make_mut(&mut entry.job).run_at = now.wall.plus_ms(limits::SUSPECT_WAIT_MS);
        self.delay(entry.place, entry.job, fx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::JobState;
    use crate::queue::Command;
    use crate::queue::tests::rules::{ANN, BOB, Rules};
    use crate::wire::Verdict;

    fn crash(rules: &mut Rules, worker: WorkerId) {
        rules.apply(Command::Lost { worker, why: String::new() });
    }

    /// Returns a queue whose jobs have been lost twice.
    fn suspects(jobs: std::ops::RangeInclusive<u8>) -> Rules {
        let mut rules = Rules::new();
        for n in jobs {
            assert!(!rules.enqueue(n, |job| {
                job.options_mut().max_attempts = Some(3);
                job.meta_mut().redeliver = Some(false);
            }));
        }
        for _ in 0..2 {
            rules.fetch(ANN, 9);
            crash(&mut rules, ANN);
        }
        rules
    }

    #[test]
    fn only_the_job_that_crashes_its_workers_becomes_dead_wherever_it_is_in_the_queue() {
        for poison in 1..=7 {
            let mut rules = suspects(1..=7);
            let mut most = 0;
            for _ in 0..20 {
                let running = rules.fetch(BOB, 9);
                most = most.max(running.len());
                if running.iter().any(|(n, ..)| *n == poison) {
                    crash(&mut rules, BOB);
                } else {
                    for (n, token, _) in running {
                        rules.report(n, token, Verdict::Done(None));
                    }
                }
                rules.pass(limits::SUSPECT_WAIT_MS);
            }
            assert_eq!(rules.queue.dead_count(), 1);
            for n in (1..=7).filter(|n| *n != poison) {
                assert_eq!(rules.state(n), Some(JobState::Succeeded), "job {n} beside {poison}");
            }
            assert!(most > 1, "a worker that survives gets more suspects");
        }
    }

    #[test]
    fn suspect_that_is_lost_beside_a_new_job_is_spared_once() {
        let mut rules = suspects(1..=1);
        for (neighbour, dead) in [(2, 0), (3, 1)] {
            rules.enqueue(neighbour, |_| {});
            assert!(rules.fetch(BOB, 9).iter().any(|(n, _, attempt)| (*n, *attempt) == (1, 3)));
            crash(&mut rules, BOB);
            assert_eq!(rules.queue.dead_count(), dead);
            rules.pass(limits::SUSPECT_WAIT_MS);
        }
    }

    #[test]
    fn worker_holds_one_suspect_of_all_its_queues_beside_other_jobs() {
        let (mut first, mut second, table) = (suspects(1..=1), suspects(1..=1), Suspects::default());
        first.queue.share_suspects(table.clone());
        second.queue.share_suspects(table);
        second.enqueue(2, |_| {});
        assert_eq!((first.order(9), second.order(9)), (vec![1], vec![2]));
        second.pass(limits::SUSPECT_WAIT_MS - 1);
        second.apply(Command::Renew { worker: ANN });
        let _ = first.queue.recreate(2, first.now);
        second.pass(1);
        assert_eq!(second.order(9), [1], "the deleted queue holds no suspect");
    }
}
