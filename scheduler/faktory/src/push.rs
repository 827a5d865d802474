//! Handles `PUSH` and `PUSHB`, which enqueue jobs and reply once they are durable.

use std::collections::BTreeMap;

use windlass_broker::queue::{QueueHandle, stopping};
use windlass_core::id::QueueName;
use windlass_core::queue::{Command, NewJobs};
use windlass_core::requests::{ApiError, EnqueueOutcome};

use crate::jid::{COPIES_MAX, job_id};
use crate::json::JsonObject;
use crate::pushed_job::{PushedJob, RejectedJob, read_many};
use crate::reply::{CommandError, FaktoryReply, NOT_UNIQUE};
use crate::shared_state::FaktoryState;

impl FaktoryState {
    /// Handles `PUSH`.
    pub(super) async fn push(&self, text: &str) -> Result<FaktoryReply, CommandError> {
        let pushed = PushedJob::read(text, self.now().wall).map_err(|refused| refused.text)?;
        let not_unique = self.enqueue(&pushed.queue.clone(), vec![pushed]).await?;
        Ok(if not_unique.is_empty() { FaktoryReply::Ok } else { FaktoryReply::NotUnique })
    }

    /// Handles `PUSHB`. The reply maps the jid of each rejected job to its error.
    pub(super) async fn push_many(&self, text: &str) -> Result<FaktoryReply, CommandError> {
        let jobs = read_many(text, self.now().wall)?;
        let mut refused: Vec<RejectedJob> = Vec::new();
        let mut by_queue: BTreeMap<QueueName, Vec<PushedJob>> = BTreeMap::new();
        for job in jobs {
            match job {
                Ok(job) => by_queue.entry(job.queue.clone()).or_default().push(job),
                Err(not_taken) => refused.push(not_taken),
            }
        }
        for (queue, jobs) in by_queue {
            let jids: Vec<String> = jobs.iter().map(|job| job.jid.clone()).collect();
            let (jids, text) = match self.enqueue(&queue, jobs).await {
                Ok(others) => (others, NOT_UNIQUE.to_owned()),
                Err(error) => (jids, error.to_string()),
            };
            refused.extend(jids.into_iter().map(|jid| RejectedJob { jid, text: text.clone() }));
        }
        let mut out = JsonObject::new();
        for RejectedJob { jid, text } in refused {
            out.text(&jid, &text);
        }
        Ok(FaktoryReply::Bulk(out.end()))
    }

    /// Enqueues jobs, and returns the jids of those that were rejected because their unique key is taken.
    ///
    /// If the queue already has a job with the same jid and identical text, the push is treated as a retry.
    /// Otherwise the job is a separate job, as clients expect, and gets its own id.
    async fn enqueue(&self, queue: &QueueName, mut jobs: Vec<PushedJob>) -> Result<Vec<String>, ApiError> {
        let opened = self.registry().open(std::slice::from_ref(queue)).await?.pop();
        let handle = opened.ok_or_else(stopping)?;
        let mut not_unique = Vec::new();
        for copy in 0..=COPIES_MAX {
            let specs = jobs.iter_mut().map(|job| {
                job.spec.id = (copy < COPIES_MAX).then(|| job_id(&job.jid, copy));
                job.spec.clone()
            });
            let specs = specs.collect();
            let receipts = jobs.iter().map(|job| job.receipt).collect();
            let new = NewJobs { jobs: specs, receipts, ..NewJobs::default() };
            let enqueued: Vec<EnqueueOutcome> =
                handle.request(|reply| Command::Enqueue { reply, new }).await?;
            let mut answers = enqueued.into_iter();
            jobs.retain(|job| {
                let known = answers.next().filter(|answer| answer.duplicate).map(|answer| answer.id);
                let has_other_id = known.is_some() && known != job.spec.id;
                if has_other_id {
                    not_unique.push(job.jid.clone());
                }
                known.is_some() && !has_other_id
            });
            if copy == 0 {
                jobs = without_retried(&handle, jobs).await?;
            }
            if jobs.is_empty() {
                break;
            }
        }
        self.state().hidden.remove(queue);
        Ok(not_unique)
    }
}

/// Removes the jobs that the client has already pushed in an earlier attempt. The queue recognises them by
/// their receipt, a hash of the `PUSH` text.
async fn without_retried(queue: &QueueHandle, jobs: Vec<PushedJob>) -> Result<Vec<PushedJob>, ApiError> {
    let mut others = Vec::with_capacity(jobs.len());
    for job in jobs {
        let id = job.receipt;
        if queue.job(id).await?.is_none() {
            others.push(job);
        }
    }
    Ok(others)
}
