//! Compares each duplicate with the earlier job of its id, so that a reused idempotency key is noticed.
//!
//! A job that is only in the store is compared while it is read. So a batch of duplicates needs memory for
//! one stored job at a time, and a new job causes no further read.

use crate::id::JobId;
use crate::job::JobSpec;
use crate::queue::id_map::{IdHash, IdMap};
use crate::queue::read::{self, Reads};
use crate::queue::{IdTrace, Lookup, NewJobs, Queue};
use crate::requests::{Comparison, EnqueueOutcome};
use crate::store::ReadError;
use crate::store::keys::QueueNo;

/// A new job whose id may be in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspect {
    /// The job's position in its request.
    index: usize,
    job: JobSpec,
    lookup: Lookup,
}

/// The results for jobs in the store, by ascending position in the request.
pub(crate) type StoredComparisons = Vec<(usize, Comparison)>;

/// An id with a time was generated for one job, so only that job can repeat it. A client that sends receipts
/// may use one id for several jobs.
fn is_compared(new: &NewJobs, id: &JobId) -> bool {
    id.time().is_none() && new.receipts.is_empty()
}

/// Compares the suspects whose ids are `known` with their stored jobs.
pub(crate) fn with_store(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    suspects: &[Suspect],
    known: &[IdTrace],
) -> Result<StoredComparisons, ReadError> {
    let mut results = Vec::new();
    // A request can repeat one id thousands of times, and its job is read only once.
    let mut sorted = Vec::from_iter(suspects);
    sorted.sort_by_key(|suspect| suspect.lookup.id);
    for same_id in sorted.chunk_by(|one, next| one.lookup.id == next.lookup.id) {
        let lookup = &same_id[0].lookup;
        if known.binary_search_by_key(&lookup.id, |trace| trace.id).is_ok()
            && let Some(earlier) = read::by_id(store, queue, lookup)?
        {
            results
                .extend(same_id.iter().filter_map(|it| Some((it.index, it.job.compare_with(&earlier.job)?))));
        }
    }
    results.sort_by_key(|(index, _)| *index);
    Ok(results)
}

impl Queue {
    /// Returns the jobs to compare with the store. `lookups` is the result of [`Queue::suspects`].
    pub(crate) fn suspects_to_compare(&self, new: &NewJobs, lookups: &[Lookup]) -> Vec<Suspect> {
        let mut lookups = lookups.iter().peekable();
        let suspect = |(index, job): (usize, &JobSpec)| {
            let id = lookups.next_if(|lookup| job.id == Some(lookup.id))?.id;
            is_compared(new, &id).then(|| Suspect { index, job: job.clone(), lookup: self.lookup(id) })
        };
        new.jobs.iter().enumerate().filter_map(suspect).collect()
    }

    /// Supplies the results of [`with_store`] for the next command.
    pub(crate) fn set_stored_comparisons(&mut self, results: StoredComparisons) {
        self.admission.stored_comparisons = results;
    }

    /// Adds the comparisons to the result of [`Queue::find_duplicates`].
    #[cold]
    pub(crate) fn compare_duplicates(&self, new: &NewJobs, outcomes: &mut [EnqueueOutcome]) {
        let stored = &self.admission.stored_comparisons;
        let mut accepted = IdMap::with_hasher(IdHash::new(self.config.seed));
        for (index, (job, outcome)) in new.jobs.iter().zip(outcomes).enumerate() {
            if !is_compared(new, &outcome.id) {
                continue;
            }
            if !outcome.duplicate {
                accepted.insert(outcome.id, job);
            } else if let Some(earlier) = accepted.get(&outcome.id) {
                outcome.comparison = job.compare_with_spec(earlier);
            } else if let Some((earlier, _)) = self.in_memory(&outcome.id) {
                outcome.comparison = job.compare_with(earlier);
            } else if let Ok(at) = stored.binary_search_by_key(&index, |(index, _)| *index) {
                outcome.comparison = Some(stored[at].1.clone());
            }
        }
    }
}
