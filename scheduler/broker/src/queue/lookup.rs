//! Finds a job by its id. If the request does not name the queue, all queues that the caller may see are
//! searched. The copies of a message share one id, so a change is refused if several jobs are found.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use windlass_core::access::Grant;
use windlass_core::id::{JobId, QueueName};
use windlass_core::requests::{ApiError, ErrorCode, JobView};

use super::{QueueHandle, QueueRegistry};

/// The number of queues that are searched concurrently.
const SEARCH_CONCURRENCY: usize = 512;
/// The maximum number of queues to name in the error for a job id that exists in several queues.
const NAMED_MAX: usize = 8;

/// Identifies the requested job.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) id: JobId,
    /// The queue, if the request names one.
    pub(crate) queue: Option<&'a QueueName>,
    /// The caller's rights. Only queues that the caller may see are searched for the job.
    pub(crate) grant: &'a Grant,
}

/// Whether a request reads or changes the job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Read,
    Change,
}

impl QueueRegistry {
    /// Finds the job and its queue.
    pub(crate) async fn find_job(
        &self,
        wanted: Wanted<'_>,
        purpose: Purpose,
    ) -> Result<(QueueHandle, Box<JobView>), ApiError> {
        let Wanted { id, queue: named, grant } = wanted;
        let mut queues = self.visible_to(grant);
        queues.retain(|queue| named.is_none_or(|name| name == queue.name()));
        let (mut found, mut failed) = (Vec::new(), None);
        for some in queues.chunks(SEARCH_CONCURRENCY) {
            let answers = join_all(some.iter().map(|queue| queue.job(id))).await;
            for (queue, answer) in some.iter().zip(answers) {
                match answer {
                    Ok(Some(view)) => found.push((queue.clone(), view)),
                    Ok(None) => {}
                    // If the request changes the job, fail when any queue is too busy to respond. That queue
                    // may hold the copy of the job that the caller means.
                    Err(error) if purpose == Purpose::Change && error.code == ErrorCode::Busy => {
                        return Err(error);
                    }
                    Err(error) => failed = Some(error),
                }
            }
        }
        if found.iter().any(|(_, view)| view.has_details()) {
            // At least one queue has the full job, so ignore the queues that retain only the job's id for
            // duplicate detection.
            found.retain(|(_, view)| view.has_details());
        }
        if found.is_empty() {
            return Err(failed.unwrap_or_else(|| no_job(id)));
        }
        let index = choose_job(id, &found, purpose)?;
        Ok(found.swap_remove(index))
    }

    pub(crate) async fn queue_of_job(&self, wanted: Wanted<'_>) -> Result<QueueHandle, ApiError> {
        match wanted.queue {
            Some(name) => {
                self.find(name).filter(|_| wanted.grant.covers(name)).ok_or_else(|| no_job(wanted.id))
            }
            None => {
                let _turn = self.wait_lookups.acquire().await;
                Ok(self.find_job(wanted, Purpose::Read).await?.0)
            }
        }
    }

    /// Returns the only queue that can have each job whose queue is not named, or `None` if several can.
    /// Unlike a search for each job, this takes one message for each queue and reads nothing from the store.
    pub(crate) async fn only_queues(
        &self,
        grant: &Grant,
        jobs: &[(JobId, Option<QueueName>)],
    ) -> BTreeMap<JobId, Option<QueueName>> {
        let ids: Arc<BTreeSet<_>> =
            Arc::new(jobs.iter().filter(|job| job.1.is_none()).map(|job| job.0).collect());
        let mut found = BTreeMap::new();
        let queues = if ids.is_empty() { Vec::new() } else { self.visible_to(grant) };
        for queue in &queues {
            let ids = Arc::clone(&ids);
            let possible = queue.read(move |queue, _| -> Vec<JobId> {
                ids.iter().copied().filter(|id| queue.holds(id) || queue.may_store(id)).collect()
            });
            // The search for each job copes with a queue that is busy or has just been deleted.
            let Ok(possible) = possible.await else { return BTreeMap::new() };
            for id in possible {
                found.entry(id).and_modify(|only| *only = None).or_insert_with(|| Some(queue.name().clone()));
            }
        }
        found
    }
}

/// Chooses one of the jobs that have this id, and returns its index. A read request succeeds if there is only
/// one job, or only one that has not ended. A request that changes the job succeeds only if there is exactly
/// one, because the caller may mean a dead copy while another copy is still waiting.
fn choose_job(id: JobId, found: &[(QueueHandle, Box<JobView>)], purpose: Purpose) -> Result<usize, ApiError> {
    let mut unfinished = (0..found.len()).filter(|index| !found[*index].1.state.is_final());
    match (found.len(), unfinished.next(), unfinished.next()) {
        (1, ..) => Ok(0),
        (_, Some(only), None) if purpose == Purpose::Read => Ok(only),
        _ => {
            let names = found.iter().take(NAMED_MAX).map(|(queue, _)| queue.name().as_str());
            let more = match found.len().saturating_sub(NAMED_MAX) {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let text = format!(
                "several queues have a job {id}: {}{more}; choose one with --queue, \
                 or with ?queue= over HTTP",
                names.collect::<Vec<_>>().join(", ")
            );
            Err(ApiError::new(ErrorCode::Conflict, text))
        }
    }
}

pub(crate) fn no_job(id: JobId) -> ApiError {
    let text = format!("there is no job {id}: it never existed, was deleted, or ended too long ago");
    ApiError::new(ErrorCode::NotFound, text)
}
