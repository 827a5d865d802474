//! Lists the queues of a store, and rebuilds them from their records.

use super::{Reads, each_pair};
use crate::horizon::Hold;
use crate::id::QueueName;
use crate::job::BadRecord;
use crate::queue::effect::Effects;
use crate::queue::machine::{Queue, QueueConfig};
use crate::queue::running::lease_batches::LeaseRecords;
use crate::queue::storage::record::QueueRecord;
use crate::queue::storage::recover::Recovery;
use crate::store::keys::{self, QueueNo, region};
use crate::store::{ReadError, Store};
use crate::time::Now;

/// The name and record of a queue, or its stored name and the reason why they are invalid.
pub type ListedQueue = Result<(QueueName, QueueRecord), (String, BadRecord)>;

/// Lists all queues of a store, including those that are being deleted.
///
/// # Errors
/// [`ReadError`] if the store cannot be read.
pub fn queues(store: &dyn Store) -> Result<Vec<ListedQueue>, ReadError> {
    let ((from, to), mut listed) = (keys::region_range(region::QUEUE), Vec::new());
    Store::scan(store, &from, &to, &mut |key, value| {
        let text = String::from_utf8_lossy(&key[1..]);
        let name = QueueName::new(&text).map_err(|error| BadRecord::Damaged(error.0));
        let queue = name.and_then(|name| Ok((name, QueueRecord::from_bytes(&value)?)));
        listed.push(queue.map_err(|error| (text.into_owned(), error)));
        true
    })?;
    Ok(listed)
}

/// The reason why a queue cannot be recovered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A record cannot be read.
    #[error(transparent)]
    Record(#[from] BadRecord),
}

/// Rebuilds a queue from its records.
///
/// # Errors
/// Returns [`RecoverError`] if any record cannot be read. A damaged queue is never opened partially.
pub fn recover(
    store: &(impl Reads + ?Sized),
    name: QueueName,
    record: QueueRecord,
    config: QueueConfig,
    now: Now,
) -> Result<(Queue, Effects), RecoverError> {
    recover_held(store, name, record, config, (now, Hold::Off))
}

/// Like [`recover`], for a queue that begins with a hold.
///
/// # Errors
/// See [`recover`].
pub fn recover_held(
    store: &(impl Reads + ?Sized),
    name: QueueName,
    record: QueueRecord,
    config: QueueConfig,
    (now, hold): (Now, Hold),
) -> Result<(Queue, Effects), RecoverError> {
    let no = record.no;
    let mut recovery = Recovery::new(name, record, config);
    recovery.queue.set_hold(hold, now.wall);
    let regions = Recovery::SIZE_REGIONS.iter().copied().chain(Recovery::REGIONS);
    let ranges = regions.map(|region| keys::queue_range(region, no));
    for (from, to) in ranges.chain([keys::archive_range(no, 0..keys::PAGES_END)]) {
        each_pair(store, (&from, &to), |key, value| {
            recovery.record(key, value)?;
            Ok::<_, RecoverError>(true)
        })?;
    }
    Ok(recovery.finish(now))
}

/// Reads the lease records of a queue.
///
/// # Errors
/// Returns [`RecoverError`] if the records cannot be read.
pub fn lease_records(store: &(impl Reads + ?Sized), queue: QueueNo) -> Result<LeaseRecords, RecoverError> {
    let mut lease_records = LeaseRecords::new(0);
    for region in [region::LEASE, region::LEASE_BATCH] {
        let (from, to) = keys::queue_range(region, queue);
        each_pair(store, (&from, &to), |key, value| {
            lease_records.record(key, &value)?;
            Ok::<_, RecoverError>(true)
        })?;
    }
    Ok(lease_records)
}
