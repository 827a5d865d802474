//! Reads the stored transfers that their queues have not enqueued yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::{
    JobCopy, SHARED, SHARED_LAYOUT, TAIL_BYTES, TO_QUEUE, Transfer, TransferError, read_jobs, shared_key,
};
use crate::damage::{Repair, unreadable};
use crate::id::QueueName;
use crate::job::{BadRecord, JobSpec};
use crate::store::keys::region;
use crate::store::reads::{Reads, each_pair};
use crate::store::{ReadError, Write};
use crate::wire;

/// A transfer whose jobs are built only when needed, so that a message for many queues is held in memory
/// once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// The queue.
    pub queue: QueueName,
    pub(super) key: Bytes,
    pub(super) jobs: Jobs,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Jobs {
    Whole(Vec<JobSpec>),
    /// Messages that are shared with other transfers. Each copy has a valid index into `messages`.
    Shared {
        messages: Arc<[JobSpec]>,
        copies: Vec<(usize, JobCopy)>,
    },
}

pub(super) fn jobs_of(messages: &[JobSpec], copies: Vec<(usize, JobCopy)>) -> Vec<JobSpec> {
    copies.into_iter().map(|(index, copy)| copy.into_job(messages[index].clone())).collect()
}

impl Pending {
    /// Returns the key of the shared record that this transfer refers to, if any. The record may be deleted
    /// once all transfers that refer to it have been enqueued.
    pub fn shared_record(&self) -> Option<Bytes> {
        matches!(self.jobs, Jobs::Shared { .. }).then(|| shared_key(&self.key))
    }

    /// Whether the transfer refers to a shared record.
    pub fn is_shared(&self) -> bool {
        matches!(self.jobs, Jobs::Shared { .. })
    }

    /// Estimates the size of the jobs, in bytes.
    pub fn bytes(&self) -> usize {
        match &self.jobs {
            Jobs::Whole(jobs) => jobs.iter().map(JobSpec::weight).sum(),
            Jobs::Shared { messages, copies } => {
                copies.iter().map(|(index, _)| messages[*index].weight()).sum()
            }
        }
    }

    /// Builds the jobs.
    pub fn into_transfer(self) -> Transfer {
        let jobs = match self.jobs {
            Jobs::Whole(jobs) => jobs,
            Jobs::Shared { messages, copies } => jobs_of(&messages, copies),
        };
        Transfer::new(self.queue, jobs, self.key)
    }
}

/// The transfers that an earlier run of the server did not finish.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Unfinished {
    /// The unfinished transfers. The transfers of each queue are in publishing order.
    pub transfers: Vec<Pending>,
    /// Writes that delete the shared records to which no transfer refers.
    pub unused: Vec<Write>,
}

/// Reads the transfers whose jobs are not in their queues yet.
///
/// # Errors
/// [`TransferError`] if a record cannot be read, since skipping it would lose a confirmed message.
pub fn unfinished(store: &(impl Reads + ?Sized)) -> Result<Unfinished, TransferError> {
    let mut shared = BTreeMap::new();
    each_pair(store, (&[region::TRANSFER, SHARED], &[region::TRANSFER, SHARED + 1]), |key, value| {
        shared.insert(Bytes::copy_from_slice(key), Arc::<[JobSpec]>::from(read_jobs(&value)?));
        Ok::<_, TransferError>(true)
    })?;
    let mut transfers = Vec::new();
    each_pair(store, (&[region::TRANSFER, TO_QUEUE], &[region::TRANSFER, TO_QUEUE + 1]), |key, value| {
        transfers.push(read(key, &value, &shared)?);
        Ok::<_, TransferError>(true)
    })?;
    for key in transfers.iter().filter_map(Pending::shared_record) {
        shared.remove(&key);
    }
    Ok(Unfinished { transfers, unused: shared.into_keys().map(|key| Write::Delete { key }).collect() })
}

/// Deletes the transfers whose shared record is lost, and counts the jobs of workflows in the others.
pub(crate) fn reconcile(repair: &mut Repair<'_>) -> Result<(), ReadError> {
    let mut shared = BTreeMap::new();
    repair.each(&[region::TRANSFER, SHARED], |_, key, value| {
        shared.insert(Bytes::copy_from_slice(key), read_jobs(&value).map_err(unreadable)?.into());
        Ok(())
    })?;
    repair.each(&[region::TRANSFER, TO_QUEUE], |repair, key, value| {
        if value.first() == Some(&SHARED_LAYOUT) && !shared.contains_key(&shared_key(key)) {
            repair.delete(key);
            return Ok(());
        }
        let jobs = read(key, &value, &shared).map_err(unreadable)?.into_transfer().new.jobs;
        let members = jobs.iter().filter_map(|job| job.meta().run.membership);
        members.for_each(|member| repair.members.add(member));
        Ok(())
    })
}

fn read(key: &[u8], value: &[u8], shared: &BTreeMap<Bytes, Arc<[JobSpec]>>) -> Result<Pending, BadRecord> {
    let damaged = |text: &str| BadRecord::Damaged(text.to_owned());
    let name = key.len().checked_sub(TAIL_BYTES + 1).and_then(|end| key.get(2..end));
    let name =
        name.and_then(|name| std::str::from_utf8(name).ok()).and_then(|name| QueueName::new(name).ok());
    let queue = name.ok_or_else(|| damaged("a transfer record has no valid queue name"))?;
    let jobs = if let Some((&SHARED_LAYOUT, copies)) = value.split_first() {
        let copies: Vec<(usize, JobCopy)> =
            wire::decode_exact(copies).map_err(|error| damaged(&error.to_string()))?;
        let messages = shared
            .get(&shared_key(key))
            .filter(|messages| copies.iter().all(|(index, _)| *index < messages.len()))
            .ok_or_else(|| damaged("a transfer refers to a message that is not stored"))?;
        Jobs::Shared { messages: Arc::clone(messages), copies }
    } else {
        Jobs::Whole(read_jobs(value)?)
    };
    Ok(Pending { queue, key: Bytes::copy_from_slice(key), jobs })
}
