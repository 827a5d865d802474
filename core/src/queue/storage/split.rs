//! Keeps the batches of a queue within [`limits::COMMIT_BYTES_MAX`], which every store accepts.
//!
//! One command can rewrite any number of jobs, for example when a worker with many leases is lost or a
//! backlog expires. Each loop over such jobs calls [`Queue::split_batch`] between two jobs. A batch that has
//! grown large ends there and gets its own ticket, as if the remaining jobs belonged to a second command.
//! After a crash, each job is therefore changed either completely or not at all. The reply waits for the last
//! batch.
//!
//! An enqueue must be atomic and cannot be split. It is [refused](check_enqueue_size) before anything changes
//! if it could exceed the limit.

use crate::job::JobSpec;
use crate::limits;
use crate::queue::command::NewJobs;
use crate::queue::effect::Refusal;
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::QueueDefaults;
use crate::store::Write;

/// Size at which a batch is ended, in bytes. The batch exceeds it by at most the writes for one job.
pub(crate) const SPLIT_BYTES: usize = 4 * 1024 * 1024;
/// Upper bound of the small records written for one job, in bytes: its index entry, its unique key, and the
/// bitmaps and group state that are added when a batch ends.
const BOOKKEEPING_BYTES: usize = 1024;
/// The maximum number of bytes that an enqueue may write. The rest of a commit is reserved for writes that
/// any command may add, such as the deletion of expired ids.
const ENQUEUE_BYTES_MAX: usize = limits::COMMIT_BYTES_MAX - 2 * SPLIT_BYTES;

/// The size of the batch under construction, computed incrementally.
#[derive(Debug, Default)]
pub(crate) struct BatchSize {
    /// The number of writes whose size is already included in `bytes`.
    writes: usize,
    /// The number of events whose size is already included in `bytes`.
    events: usize,
    bytes: usize,
}

impl BatchSize {
    /// Counts data that is written when the batch ends.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }
}

impl Queue {
    /// Ends the batch under construction if it is large. Call this only between two jobs, when the writes so
    /// far leave a consistent store.
    pub(crate) fn split_batch(&mut self, fx: &mut EffectsBuilder) {
        let size = &mut fx.size;
        size.bytes += BOOKKEEPING_BYTES
            + fx.writes[size.writes..].iter().map(Write::bytes).sum::<usize>()
            + fx.ended[size.events..].iter().map(spec_bytes).sum::<usize>();
        (size.writes, size.events) = (fx.writes.len(), fx.ended.len());
        if size.bytes < self.commits.split_bytes() {
            return;
        }
        self.write_tables(fx);
        fx.ended.clear();
        if self.end_batch(fx) {
            self.commits.split_after(&fx.writes);
        }
        fx.size = BatchSize { writes: fx.writes.len(), ..BatchSize::default() };
    }

    /// Gives the batch under construction its ticket. Returns `false` if it is empty.
    pub(crate) fn end_batch(&mut self, fx: &mut EffectsBuilder) -> bool {
        if !self.commits.has_open_batch(&fx.writes) {
            return false;
        }
        if !self.recorded {
            self.recorded = true;
            self.save_record(fx);
            if self.defaults != QueueDefaults::default() {
                self.ended.save_retention(self.record.no, fx);
            }
        }
        self.commits.end_batch();
        true
    }
}

/// Checks that an enqueue fits into one commit. `rewritten` is the size of the existing jobs that it updates
/// because of their unique keys.
///
/// # Errors
/// [`Refusal::BadJob`] with the first job that does not fit.
pub(crate) fn check_enqueue_size(new: &NewJobs, rewritten: usize) -> Result<(), Refusal> {
    // A changed job is written twice if it also moves to another group.
    let copies = if rewritten > 0 { 2 } else { 1 };
    let mut bytes = copies * rewritten + new.alongside.iter().map(Write::bytes).sum::<usize>();
    let too_large = new.jobs.iter().position(|job| {
        bytes += copies * spec_bytes(job) + BOOKKEEPING_BYTES;
        bytes > ENQUEUE_BYTES_MAX
    });
    let Some(index) = too_large else { return Ok(()) };
    let reason = format!(
        "the request would write more than {} MiB, including the waiting jobs that it changes; \
         send fewer jobs per request",
        ENQUEUE_BYTES_MAX >> 20
    );
    Err(Refusal::BadJob { index, reason })
}

/// Returns the size of the parts of a job that its sender controls, in bytes.
fn spec_bytes(job: &JobSpec) -> usize {
    let options = job.options.as_ref().map_or(0, |options| {
        options.tags.iter().map(|tag| tag.len() + 8).sum::<usize>() + options.meta.bytes(8)
    });
    job.kind.len() + job.payload.data.len() + options
}
