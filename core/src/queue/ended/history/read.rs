//! Reads a queue's history from a store: the oldest jobs to delete them, and the newest jobs to list them.

use crate::job::JobState;
use crate::limits;
use crate::queue::read::{Reads, ScanResult, damaged, each_pair, scan, single};
use crate::requests::Retention;
use crate::store::ReadError;
use crate::store::keys::{JobPosition, QueueNo};

/// Reads about `bytes` bytes from each list that has a start in `from`, and returns the jobs in the order in
/// which they ended. The result ends before the first job that was not read.
pub(crate) fn oldest(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    from: &[Option<u64>; 4],
    bytes: usize,
) -> Result<ScanResult, ReadError> {
    let (mut records, mut end) = (Vec::new(), u64::MAX);
    for (state, first) in Retention::STATES.into_iter().zip(from) {
        let Some(first) = first.filter(|first| *first < end) else { continue };
        let key = |seq| JobPosition::in_history(state, seq).key(queue);
        let mut read = 0;
        each_pair(store, (&key(first), &key(end)), |key, record| {
            let named = JobPosition::from_key(key).and_then(|(_, place)| place.as_history());
            let (_, seq) = named.ok_or_else(|| damaged("the key of a job record is malformed"))?;
            if read >= bytes {
                end = seq;
                return Ok(false);
            }
            read += record.len();
            records.push((seq, state, record));
            Ok::<_, ReadError>(true)
        })?;
    }
    records.retain(|(seq, ..)| *seq < end);
    records.sort_by_key(|(seq, ..)| *seq);
    let jobs =
        records.iter().map(|(seq, state, record)| single(JobPosition::in_history(*state, *seq), record));
    Ok(ScanResult { stored: jobs.collect::<Result<_, _>>()?, exhausted: end == u64::MAX })
}

/// Reads up to `limit` jobs of a queue's history that have ended in `state` and have sequence numbers below
/// `before`, newest first. The result is empty only if there are no such jobs.
///
/// # Errors
/// [`ReadError`] when the store fails or is damaged.
pub fn newest_in_history(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    state: JobState,
    mut before: u64,
    limit: usize,
) -> Result<ScanResult, ReadError> {
    let key = |seq| JobPosition::in_history(state, seq).key(queue);
    let (mut stored, mut bytes) = (Vec::new(), 0);
    // A store scans only forwards, so read ranges of sequence numbers from the last to the first. The numbers
    // have gaps of any size, so a range is narrowed if it has too many jobs and widened if it has few.
    let mut width = limit as u64;
    while before > 0 && 2 * stored.len() < limit && bytes < limits::LOAD_BYTES_MAX {
        let first = before.saturating_sub(width);
        let found = scan(store, &key(first), &key(before), limit - stored.len())?;
        if !found.exhausted {
            width = (before - first).div_ceil(2);
            continue;
        }
        if 4 * found.stored.len() < limit {
            width = width.saturating_mul(2);
        }
        bytes += found.stored.iter().map(|stored| stored.job.weight()).sum::<usize>();
        stored.extend(found.stored.into_iter().rev());
        before = first;
    }
    Ok(ScanResult { stored, exhausted: before == 0 })
}
