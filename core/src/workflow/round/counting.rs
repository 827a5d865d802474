//! Applies the end records of the queues to their workflows.

use bytes::Bytes;

use super::Round;
use super::descendants::ParentEnd;
use crate::ends::{self, EndRecord, JobEnd, Outcome};
use crate::id::QueueName;
use crate::step::StepOwner;
use crate::store::ReadError;
use crate::store::keys::QueueNo;
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::encode;
use crate::workflow::children_prefix;
use crate::workflow::keys;

impl<S: Reads + ?Sized> Round<'_, S> {
    /// Counts end records until the phase is full. The queues take turns, and the records of each queue are
    /// counted in order.
    pub(super) fn count_ends(&mut self) -> Result<(), ReadError> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        for (from, to) in self.plan.bookmarks.end_ranges() {
            each_pair(&self.store, (&from, &to), |key, value| {
                bytes += key.len() + value.len();
                records.push((Bytes::copy_from_slice(key), value));
                Ok::<_, ReadError>(bytes < self.phase_bytes)
            })?;
            if bytes >= self.phase_bytes {
                break;
            }
        }
        let first = std::mem::take(&mut self.plan.bookmarks.first_queue);
        let (mut is_complete, mut last) = (true, first);
        for (key, value) in records {
            last = QueueNo::from_be_bytes(keys::first_field(&key)?);
            is_complete = self.count_record(last, key.clone(), &EndRecord::from_bytes(&value)?)?;
            if !is_complete {
                break;
            }
            self.plan.bookmarks.record_deleted_up_to(last, key);
        }
        if !is_complete || bytes >= self.phase_bytes {
            self.plan.bookmarks.first_queue = if last < first { last } else { last.wrapping_add(1) };
            self.has_uncounted_ends = true;
            self.wake_at(self.now);
        }
        Ok(())
    }

    /// Counts the entries of a record and deletes it. If the phase is full first, writes the rest back and
    /// returns `false`.
    fn count_record(&mut self, no: QueueNo, key: Bytes, record: &EndRecord) -> Result<bool, ReadError> {
        for (at, end) in record.ends.iter().enumerate() {
            if !(self.has_room() && self.count_end(no, &record.queue, end)?) {
                if at > 0 {
                    self.store.put(key, ends::to_bytes(&record.queue, &record.ends[at..]));
                }
                return Ok(false);
            }
        }
        self.store.delete(key);
        Ok(true)
    }

    /// Applies one entry. Returns `false` if it must be applied again in the next round.
    fn count_end(&mut self, no: QueueNo, queue: &QueueName, end: &JobEnd) -> Result<bool, ReadError> {
        let now = self.now;
        match end {
            JobEnd::Member { of, job, was_dead, outcome } => {
                // The dead jobs of a cancelled workflow can outlive it.
                let Some(workflow) = self.open(of.workflow)? else { return Ok(true) };
                workflow.count(of.node, *job, *was_dead, outcome, now);
                let node = workflow.nodes.get(usize::from(of.node));
                if let Outcome::Succeeded(Some(result)) = outcome
                    && node.is_some_and(|node| node.result_count().is_some())
                {
                    self.store.put(keys::result(of.workflow, of.node, of.member), encode(result));
                }
                Ok(true)
            }
            JobEnd::Steps { job, enqueued_at, is_erased } => {
                let owner = StepOwner { queue: no, job: *job, enqueued_at: *enqueued_at };
                let prefix = keys::name(&children_prefix(queue, *job, *enqueued_at));
                Ok(self.end_children(&prefix, ParentEnd::Ended)?
                    && (!is_erased
                        || self.drop_results_for_parent(&prefix)? && self.delete_prefix(&owner.key(""))?))
            }
            JobEnd::Woken { job, enqueued_at, at } => {
                self.plan.has_undone_jobs = true;
                let prefix = keys::name(&children_prefix(queue, *job, *enqueued_at));
                self.end_children(&prefix, ParentEnd::Woken(*at))
            }
            JobEnd::Terminated { job, enqueued_at } => self.end_children(
                &keys::name(&children_prefix(queue, *job, *enqueued_at)),
                ParentEnd::Terminated,
            ),
            JobEnd::Compensates(id) => {
                self.open(*id)?.into_iter().for_each(|workflow| workflow.extension.has_compensation = true);
                Ok(true)
            }
        }
    }
}
