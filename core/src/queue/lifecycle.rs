//! Creates and deletes a queue. A queue has no record until its first write. After it is deleted, an empty
//! queue with the same name continues under a new number.
//!
//! ```text
//!   vacant ──first write──► recorded ──last_writes, in one commit──► vacant, with another number
//!                                              └─► a marker keeps the old number until its keys are swept
//! ```

use super::effect::{Effects, QueueOutput};
use super::machine::{EffectsBuilder, Queue, QueueConfig};
use super::storage::record::QueueRecord;
use crate::id::QueueName;
use crate::limits;
use crate::store::Write;
use crate::store::keys::{self, QueueNo};
use crate::time::{Now, Timestamp};

/// The name prefix of the marker records (tombstones) of deleted queues. No real queue may use it. Older
/// versions read a marker as a paused queue, which keeps them from reusing the deleted queue's number.
pub const DELETED_PREFIX: &str = crate::id::DELETED_PREFIX;

impl QueueRecord {
    /// Whether this record is the marker of a deleted queue, whose remaining keys still have to be removed.
    pub fn is_deleted(&self) -> bool {
        self.paused_at == Some(Timestamp::MAX)
    }
}

/// Returns the key of the deletion marker for a queue number.
pub fn deleted_key(no: QueueNo) -> bytes::Bytes {
    let name = format!("{DELETED_PREFIX}{no}");
    keys::queue_key(&QueueName::new(&name).expect("letters, digits and dots form a valid queue name"))
}

impl Queue {
    /// Creates a queue in memory only. Its record is stored with its first write, so reading an unknown queue
    /// name leaves nothing in the store.
    pub fn vacant(name: QueueName, no: QueueNo, config: QueueConfig, now: Now) -> Queue {
        let record = QueueRecord {
            no,
            paused_at: None,
            finished_max: limits::FINISHED_JOBS_DEFAULT,
            seq_reserved: limits::SEQ_BLOCK,
            created_at: now.wall,
        };
        let mut queue = Queue::empty(name, record, config, 1);
        queue.recorded = false;
        queue
    }

    /// Whether the queue has no record in the store yet.
    pub fn is_vacant(&self) -> bool {
        !self.recorded
    }

    /// Returns the writes that delete the queue by replacing its record with a marker. Commit them
    /// atomically, while no other batch of the queue is in flight.
    #[must_use]
    pub fn last_writes(&self) -> Vec<Write> {
        let marker = QueueRecord { paused_at: Some(Timestamp::MAX), finished_max: 0, ..self.record.clone() };
        vec![
            Write::Delete { key: keys::queue_key(&self.name) },
            Write::Put { key: deleted_key(self.record.no), value: marker.to_bytes() },
        ]
    }

    /// Resets the queue to an empty queue with the number `no`, after the [last writes](Queue::last_writes)
    /// are durable. Workers with running jobs are notified that their leases have ended, and waiting workers
    /// are woken to fetch again.
    #[must_use]
    pub fn recreate(&mut self, no: QueueNo, now: Now) -> Effects {
        let fresh = Queue::vacant(self.name.clone(), no, self.config, now);
        let mut old = std::mem::replace(self, fresh);
        // Continue the numbering of batches and lease tokens, so that a late report for the old queue matches
        // no new lease. All writes of the old queue are durable.
        (self.commits, self.leases) = (old.commits.after_deletion(), old.leases.after_deletion());
        (self.totals, self.stats) = (old.totals, std::mem::take(&mut old.stats));
        self.set_defaults(old.defaults);
        self.set_hold(old.hold, now.wall);
        self.suspects = old.suspects.clone();
        let mut fx = EffectsBuilder::default();
        for (_, lease) in old.leases.iter() {
            fx.now(QueueOutput::LeaseEnded { worker: lease.worker, id: lease.job.id, token: lease.token });
        }
        for worker in old.waiting_workers.take(usize::MAX) {
            fx.now(QueueOutput::WakeUp { worker });
        }
        self.seal(fx)
    }
}
