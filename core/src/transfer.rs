//! Transfers publish a message to several queues atomically, so that it reaches either all of them or none.
//!
//! ```text
//!   one batch: a transfer for each queue ──durable──► publisher: confirmed
//!                                            └──────► each queue: its jobs, and the deletion of its transfer, in one batch
//! ```
//!
//! A transfer is a store record with the jobs for one queue, and it exists exactly until those jobs are
//! enqueued. After a crash, [`left`] returns the transfers that have not been enqueued yet.
//!
//! A transfer normally contains its jobs. If all copies together are large, the batch instead stores each
//! message once, in a *shared record*, and each transfer lists only what differs in its queue ([`JobCopy`]).
//! The shared record is deleted after the last of its transfers. [`Outgoing`] collects messages and chooses
//! the form.
//!
//! An [announcement](announce) is a store record with job events that have yet to be routed. It is written in
//! the commit that ends the jobs, and deleted in the commit that publishes the events.

mod outgoing;
#[cfg(test)]
mod outgoing_test;
mod pending;

use bytes::Bytes;
pub use outgoing::{JobCopy, Outgoing, TransferBatch};
pub(crate) use pending::reconcile;
pub use pending::{Pending, Unfinished, unfinished};

pub use crate::announcement::{Announcement, announce};
use crate::announcement::{READ_BYTES, TO_EXCHANGE, put_jobs, read_jobs};
use crate::id::QueueName;
use crate::job::{BadRecord, JobSpec, RunAt};
use crate::queue::NewJobs;
use crate::store::keys::region;
use crate::store::reads::{Reads, each_pair};
use crate::store::{Epoch, ReadError, Write};
use crate::time::Timestamp;

/// First byte of a transfer that refers to a shared record.
const SHARED_LAYOUT: u8 = 2;
/// Second byte of the keys of shared records.
const SHARED: u8 = b'm';
/// Second byte of the keys of transfers.
const TO_QUEUE: u8 = b'q';
/// The length of the epoch and number at the end of a key.
const TAIL_BYTES: usize = 16;

/// Jobs that have been committed for a queue but not yet enqueued in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The queue.
    pub queue: QueueName,
    /// The jobs, together with the write that deletes the transfer's record.
    pub new: NewJobs,
}

/// Why the unfinished transfers cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The store cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A record cannot be read.
    #[error("cannot read messages that are waiting to be enqueued: {0}")]
    Record(#[from] BadRecord),
}

/// Returns the writes of a batch, and the transfers to pass to their queues once the batch is durable.
/// `number` must be larger than that of every earlier batch of this epoch. The jobs must have ids and be
/// valid, because queues accept them through [`Op::Publish`](crate::queue::driver::Op::Publish), which never
/// refuses a job.
pub fn begin(
    (epoch, number): (Epoch, u64),
    now: Timestamp,
    jobs: impl IntoIterator<Item = (QueueName, Vec<JobSpec>)>,
) -> (Vec<Write>, Vec<Transfer>) {
    let each = jobs.into_iter().map(|(queue, mut jobs)| {
        for job in &mut jobs {
            if let RunAt::AfterMs(ms) = job.run_at {
                job.run_at = RunAt::At(now.plus_ms(ms));
            }
        }
        let key = key(&queue, epoch, number);
        (put_jobs(key.clone(), &jobs), Transfer::new(queue, jobs, key))
    });
    each.unzip()
}

/// Returns the transfers whose jobs are not in their queues yet. The transfers of each queue are in
/// publishing order.
///
/// # Errors
/// [`TransferError`] if a record cannot be read. A confirmed message is never skipped silently.
pub fn left(store: &(impl Reads + ?Sized)) -> Result<Vec<Transfer>, TransferError> {
    Ok(unfinished(store)?.transfers.into_iter().map(Pending::into_transfer).collect())
}

/// Returns the first stored announcements, up to `max` of them and about 1 MiB. The announcements of each
/// queue are in commit order.
///
/// # Errors
/// [`TransferError`] if a record cannot be read. A message is never skipped silently.
pub fn announced(store: &(impl Reads + ?Sized), max: usize) -> Result<Vec<Announcement>, TransferError> {
    let (mut found, mut bytes) = (Vec::new(), 0);
    let (from, to) = ([region::TRANSFER, TO_EXCHANGE], [region::TRANSFER, TO_EXCHANGE + 1]);
    each_pair(store, (&from, &to), |key, value| {
        let done = Write::Delete { key: Bytes::copy_from_slice(key) };
        found.push(Announcement { messages: read_jobs(&value)?, done });
        bytes += value.len();
        Ok::<_, TransferError>(found.len() < max && bytes < READ_BYTES)
    })?;
    Ok(found)
}

impl Transfer {
    fn new(queue: QueueName, jobs: Vec<JobSpec>, key: Bytes) -> Transfer {
        let alongside = vec![Write::Delete { key }];
        Transfer { queue, new: NewJobs { jobs, alongside, ..NewJobs::default() } }
    }
}

/// Builds the key of a transfer. The key contains the queue's name rather than its numeric id, because a new
/// queue may not have an id yet.
fn key(queue: &QueueName, epoch: Epoch, number: u64) -> Bytes {
    let parts: [&[u8]; 5] = [
        &[region::TRANSFER, TO_QUEUE],
        queue.as_str().as_bytes(),
        &[0],
        &epoch.to_be_bytes(),
        &number.to_be_bytes(),
    ];
    parts.concat().into()
}

/// The key of the shared record that belongs to the transfer with this key.
fn shared_key(transfer_key: &[u8]) -> Bytes {
    let tail = &transfer_key[transfer_key.len().saturating_sub(TAIL_BYTES)..];
    [&[region::TRANSFER, SHARED], tail].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::JobId;
    use crate::job::Payload;
    use crate::store::memory::MemoryStore;
    use crate::store::{Batch, Store};

    fn job(number: u8) -> JobSpec {
        let mut job = JobSpec::new("k", Payload::json("1"));
        job.id = Some(JobId([number; 16]));
        job
    }

    fn commit(store: &MemoryStore, writes: Vec<Write>) {
        assert_eq!(store.commit(vec![Batch { writes, settles: false, queue: None }]), [Ok(())]);
    }

    #[test]
    fn unfinished_transfers_are_recovered_in_publishing_order() {
        let store = MemoryStore::default();
        let (a, b): (QueueName, QueueName) = ("a".parse().unwrap(), "b".parse().unwrap());
        let mut late = job(3);
        late.run_at = RunAt::AfterMs(500);
        let (writes, mut first) =
            begin((1, 300), Timestamp(1_000), [(b.clone(), vec![job(1), late]), (a, vec![job(2)])]);
        commit(&store, writes);
        let (writes, second) = begin((2, 1), Timestamp(2_000), [(b, vec![job(4)])]);
        commit(&store, writes);
        assert_eq!(
            first[0].new.jobs[1].run_at,
            RunAt::At(Timestamp(1_500)),
            "the delay must not restart on recovery"
        );
        let taken = first.pop().unwrap();
        assert_eq!(left(&store).unwrap()[0], taken);
        commit(&store, taken.new.alongside);
        assert_eq!(left(&store).unwrap(), [first, second].concat());
    }

    #[test]
    fn transfer_record_matches_the_golden_bytes() {
        let (writes, _) = begin((1, 2), Timestamp(0), [("q".parse().unwrap(), vec![job(7)])]);
        let [Write::Put { key, value }] = &writes[..] else { panic!("{writes:?}") };
        assert_eq!(key[..], *b"0qq\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02");
        let expected = [&b"\x01\x01\x01"[..], &[7; 16], b"\x01k\x00\x011\x00\x00\x00"].concat();
        assert_eq!(value[..], expected[..]);
    }

    #[test]
    fn job_events_stay_in_the_store_until_they_are_published() {
        let store = MemoryStore::default();
        commit(&store, vec![announce(2, (1, 9), 0, &[job(3)]), announce(2, (1, 8), 1, &[job(2)])]);
        commit(&store, vec![announce(2, (1, 8), 0, &[job(1)])]);
        let found = announced(&store, 2).unwrap();
        assert_eq!(found.iter().map(|found| found.messages[0].id.unwrap().0[0]).collect::<Vec<_>>(), [1, 2]);
        commit(&store, found.into_iter().map(|found| found.done).collect());
        assert_eq!(announced(&store, 2).unwrap()[0].messages, [job(3)]);
        assert_eq!(left(&store).unwrap(), []);
    }

    #[test]
    fn malformed_transfer_record_is_an_error() {
        for (key, value) in
            [("0q", "\u{1}\0"), ("0qq\0........--------", ""), ("0qq\0........--------", "\u{1}")]
        {
            let store = MemoryStore::default();
            commit(&store, vec![Write::Put { key: Bytes::from(key), value: Bytes::from(value) }]);
            assert!(matches!(left(&store), Err(TransferError::Record(BadRecord::Damaged(_)))), "{key:?}");
        }
    }
}
