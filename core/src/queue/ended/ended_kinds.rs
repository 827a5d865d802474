//! Stores the kind of an ended job for as long as its idempotency key is remembered, so that a job of another
//! kind is not taken for a repetition.
//!
//! Older versions cannot read a longer index entry, so the kind has a record of its own. The record begins
//! with a copy of the entry, which shows whether such a version has reused the id since.

use crate::id::JobId;
use crate::job::{FAKTORY, Job};
use crate::queue::machine::EffectsBuilder;
use crate::queue::read::Reads;
use crate::store::ReadError;
use crate::store::keys::{JobPosition, QueueNo, ended_kind_key};

/// Nodes of workflows, messages and Faktory's jobs have derived ids too, but their kinds are never compared.
fn is_compared(job: &Job) -> bool {
    job.membership().is_none()
        && job.meta().envelope.exchange.is_none()
        && job.meta().header(FAKTORY).is_none()
}

pub(crate) fn write(queue: QueueNo, job: &Job, entry: JobPosition, fx: &mut EffectsBuilder) {
    if job.id.is_derived() && is_compared(job) {
        fx.put(ended_kind_key(queue, &job.id), [&entry.to_value(), job.kind.as_bytes()].concat().into());
    }
}

pub(crate) fn delete(queue: QueueNo, id: &JobId, fx: &mut EffectsBuilder) {
    if id.is_derived() {
        fx.delete(ended_kind_key(queue, id));
    }
}

/// Adds the kind to the placeholder of an ended job, if it is stored.
pub(crate) fn read_into(
    store: &(impl Reads + ?Sized),
    queue: QueueNo,
    entry: JobPosition,
    mut job: Job,
) -> Result<Job, ReadError> {
    if job.id.is_derived()
        && let Some(record) = store.get(&ended_kind_key(queue, &job.id))?
        && let Some(kind) = record.strip_prefix(&entry.to_value()[..])
    {
        job.meta_mut().run.ended_kind = Some(String::from_utf8_lossy(kind).into_owned());
    }
    Ok(job)
}
