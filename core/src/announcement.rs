//! Defines the records in which a queue stores the events about its ended jobs until they are published.
//! Their value is a list of jobs, in the same layout as that of a [transfer](crate::transfer).

use bytes::Bytes;

use crate::codec;
use crate::job::{BadRecord, JobSpec};
use crate::store::keys::{QueueNo, region};
use crate::store::{Epoch, Write};

/// First byte of a record that contains whole jobs.
const LAYOUT: u8 = 1;
/// The second key byte of announcements, the records of unpublished job events.
pub(crate) const TO_EXCHANGE: u8 = b'p';
/// The size in bytes at which a record of unpublished job events is full. Further events go into another
/// record.
pub(crate) const RECORD_BYTES: usize = 256 * 1024;
/// The approximate maximum number of bytes of unpublished job events that one call reads.
pub(crate) const READ_BYTES: usize = 1024 * 1024;

/// Messages that are still to be published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    /// The messages, with their destinations.
    pub messages: Vec<JobSpec>,
    /// The write that deletes the announcement. It must be committed together with the published messages.
    pub done: Write,
}

/// Returns the write that stores the job events from one commit of a queue, so that they can be published
/// later. If the events need several records, `part` is the index of this record.
#[must_use]
pub fn announce(queue: QueueNo, (epoch, ticket): (Epoch, u64), part: u16, messages: &[JobSpec]) -> Write {
    let parts: [&[u8]; 5] = [
        &[region::TRANSFER, TO_EXCHANGE],
        &queue.to_be_bytes(),
        &epoch.to_be_bytes(),
        &ticket.to_be_bytes(),
        &part.to_be_bytes(),
    ];
    put_jobs(parts.concat().into(), messages)
}

/// Splits messages into slices that each fit into one announcement record.
pub(crate) fn record_parts(mut messages: &[JobSpec]) -> impl Iterator<Item = &[JobSpec]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let has_room = |message: &&JobSpec| {
            let has_room = bytes < RECORD_BYTES;
            bytes += message.weight();
            has_room
        };
        let (part, rest) = messages.split_at(messages.iter().take_while(has_room).count());
        messages = rest;
        (!part.is_empty()).then_some(part)
    })
}

impl Announcement {
    /// Returns the write to commit when the first `count` messages are published. It deletes the record, or
    /// rewrites it with the remaining messages.
    #[must_use]
    pub fn after_publishing(&self, count: usize) -> Write {
        match self.messages.get(count..) {
            Some(rest) if !rest.is_empty() => put_jobs(self.done.key().clone(), rest),
            _ => self.done.clone(),
        }
    }

    /// Returns writes that replace an oversized announcement record with several smaller ones in the same
    /// order, or `None` if the record is small enough. Older versions did not limit a record's size in bytes,
    /// and rewriting such a large record after each published batch could exceed the batch limit.
    pub fn split(&self) -> Option<Vec<Write>> {
        let bytes = self.messages.iter().map(JobSpec::weight).sum::<usize>();
        let parts = record_parts(&self.messages).collect::<Vec<_>>();
        if bytes <= READ_BYTES || parts.len() < 2 {
            return None;
        }
        let key = |part: u32| Bytes::from([&self.done.key()[..], &part.to_be_bytes()].concat());
        let puts = (0..).zip(parts).map(|(part, messages)| put_jobs(key(part), messages));
        Some(puts.chain([self.done.clone()]).collect())
    }
}

pub(crate) fn put_jobs(key: Bytes, jobs: &[JobSpec]) -> Write {
    let mut value = vec![LAYOUT];
    codec::encode_into(&mut value, &jobs);
    Write::Put { key, value: value.into() }
}

pub(crate) fn read_jobs(value: &[u8]) -> Result<Vec<JobSpec>, BadRecord> {
    let damaged = |text: &str| BadRecord::Damaged(text.to_owned());
    match value.split_first() {
        Some((&LAYOUT, jobs)) => codec::decode_exact(jobs).map_err(|error| damaged(&error.to_string())),
        Some((&newer, _)) if newer > LAYOUT => Err(BadRecord::TooNew(newer)),
        _ => Err(damaged("an empty transfer")),
    }
}
