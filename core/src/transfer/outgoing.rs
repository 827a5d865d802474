//! Collects the messages for one batch of transfers. Each message is held in memory once, regardless of how
//! many queues receive it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::pending::{Jobs, Pending};
use super::{SHARED_LAYOUT, key, put_jobs, shared_key};
use crate::id::{JobId, QueueName};
use crate::job::{JobOptions, JobSpec, Metadata, Payload, RunAt};
use crate::limits;
use crate::queue::Length;
use crate::store::{Epoch, Write};
use crate::stream::{Appended, Appends, Beside, StreamNo};
use crate::time::Timestamp;
use crate::wire;

/// The size in bytes at which [`Outgoing::is_full`] becomes true.
const FULL_BYTES: usize = 1024 * 1024;
/// The total size of all copies, in bytes, above which each message is stored once in a shared record.
/// Smaller batches store full copies, which older versions can read.
const WHOLE_COPIES_BYTES_MAX: usize = 4 * 1024 * 1024;
/// An upper bound in bytes for the key of a transfer plus one encoded [`JobCopy`].
const COPY_BYTES: usize = 512;

const _: () = assert!(
    FULL_BYTES + 2 * limits::PAYLOAD_BYTES_MAX + limits::QUEUES_MAX * COPY_BYTES
        < limits::COMMIT_BYTES_MAX / 2
        && limits::STREAM_MESSAGE_BYTES_MAX < limits::COMMIT_BYTES_MAX / 2,
    "an almost full batch must have room for the largest message sent to all queues and its streams"
);

/// The differences between a message and its copy in one queue: id, priority, times, scalar options and added
/// headers.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JobCopy(JobSpec);

impl JobCopy {
    /// Describes a copy of `message`. The closure `change` receives the message without its kind, payload,
    /// tags and metadata, and adjusts it for the queue. Fields and headers that it sets replace those of the
    /// message.
    pub fn new(message: &JobSpec, change: impl FnOnce(&mut JobSpec)) -> JobCopy {
        let options = message.options.as_deref().map(|options| JobOptions {
            backoff: options.backoff.clone(),
            tags: Vec::new(),
            meta: Metadata::default(),
            ..*options
        });
        let options = options.filter(|options| *options != JobOptions::default()).map(Box::new);
        let mut copy = JobSpec { kind: String::new(), payload: Payload::default(), options, ..*message };
        change(&mut copy);
        JobCopy(copy)
    }

    /// Combines the copy with its message into the job that the queue receives.
    pub fn into_job(self, message: JobSpec) -> JobSpec {
        let JobSpec { kind, payload, options: shared, .. } = message;
        let options = match (self.0.options, shared) {
            (Some(mut own), Some(shared)) => {
                let JobOptions { tags, meta, .. } = *shared;
                let added = std::mem::replace(&mut own.meta, meta);
                own.meta.merge(added);
                own.tags = tags;
                Some(own)
            }
            (own, shared) => own.or(shared),
        };
        JobSpec { kind, payload, options, ..self.0 }
    }
}

/// The copies for one queue.
#[derive(Debug)]
struct Copies<T> {
    recipient: T,
    /// Each copy, with the index of its message in `Outgoing::messages`.
    copies: Vec<(usize, JobCopy)>,
    length: Length,
}

/// Messages that are published together. `T` is the caller's handle for a queue.
///
/// To keep the batch within the size limit of every store, do not add a message while
/// [`is_full`](Outgoing::is_full) returns `true`.
#[derive(Debug)]
pub struct Outgoing<T> {
    messages: Vec<JobSpec>,
    queues: BTreeMap<QueueName, Copies<T>>,
    /// The size in bytes if each message is stored once.
    shared_bytes: usize,
    /// The size in bytes if every queue stores a full copy.
    whole_bytes: usize,
    appends: Appends,
}

/// A batch of transfers.
#[derive(Debug)]
pub struct TransferBatch<T> {
    /// The writes to commit.
    pub writes: Vec<Write>,
    /// The transfers to pass to their queues once the writes are durable.
    pub transfers: Vec<(T, Pending)>,
}

impl<T> Default for Outgoing<T> {
    fn default() -> Outgoing<T> {
        Outgoing {
            messages: Vec::new(),
            queues: BTreeMap::new(),
            shared_bytes: 0,
            whole_bytes: 0,
            appends: Appends::default(),
        }
    }
}

impl<T> Outgoing<T> {
    /// Adds a valid message with its copies, at most one per queue. A message without copies is ignored. If a
    /// queue already has a handle in this batch, the new handle replaces it, because the queue may have been
    /// deleted and declared again in the meantime.
    pub fn add(&mut self, mut message: JobSpec, copies: impl IntoIterator<Item = (QueueName, T, JobCopy)>) {
        // Only the coordinator links a job to a workflow, and it does so through the copy.
        message.remove_membership();
        let mut count = 0;
        for (queue, recipient, copy) in copies {
            let to = match self.queues.entry(queue) {
                Entry::Vacant(entry) => {
                    entry.insert(Copies { recipient, copies: Vec::new(), length: Length::default() })
                }
                Entry::Occupied(entry) => {
                    let to = entry.into_mut();
                    to.recipient = recipient;
                    to
                }
            };
            to.copies.push((self.messages.len(), copy));
            to.length = to.length + Length::of(&message);
            count += 1;
        }
        if count > 0 {
            let weight = message.weight();
            self.shared_bytes += weight + (count - 1) * COPY_BYTES;
            self.whole_bytes += count * weight;
            self.messages.push(message);
        }
    }

    /// Adds a valid message for queues and streams. See [`add`](Outgoing::add) and [`Appends::add`].
    pub fn add_with_streams(
        &mut self,
        message: JobSpec,
        copies: Vec<(QueueName, T, JobCopy)>,
        streams: (&[StreamNo], Option<JobId>),
    ) {
        self.add_partly_refused(message, (copies, &[]), streams);
    }

    /// Like [`add_with_streams`](Outgoing::add_with_streams), for a message that some queues have refused.
    /// Their subscriptions skip it, because the publisher will send it again.
    pub fn add_partly_refused(
        &mut self,
        message: JobSpec,
        (copies, refused_by): (Vec<(QueueName, T, JobCopy)>, &[QueueName]),
        (streams, request): (&[StreamNo], Option<JobId>),
    ) {
        if copies.is_empty() && refused_by.is_empty() {
            return self.appends.add(message, streams, request);
        }
        if !streams.is_empty() {
            let queues = copies.iter().map(|(queue, ..)| queue).chain(refused_by).cloned().collect();
            let beside = Beside { queues, copies: copies.len(), message: self.messages.len() };
            self.appends.add_beside(message.clone(), streams, request, Some(&beside));
        }
        if !copies.is_empty() {
            self.add(message, copies);
        }
    }

    /// Whether a stream receives a message.
    pub fn has_appends(&self) -> bool {
        !self.appends.is_empty()
    }

    /// Removes the messages for streams, whose writes go into the same batch as those of
    /// [`begin`](Outgoing::begin).
    pub fn take_appends(&mut self) -> Appends {
        std::mem::take(&mut self.appends)
    }

    /// Removes the copies that subscriptions deliver instead. Only [`begin`](Outgoing::begin) may follow.
    pub fn leave_to_subscriptions(&mut self, appended: &Appended) {
        self.queues.retain(|queue, to| {
            if let Some(left) = appended.left_to_feeds.get(queue) {
                to.copies.retain(|(message, _)| !left.contains(message));
            }
            !to.copies.is_empty()
        });
    }

    /// Whether no queue or stream receives a message.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.appends.is_empty()
    }

    /// Whether the batch must be published before another message is added.
    pub fn is_full(&self) -> bool {
        self.shared_bytes + self.appends.bytes() >= FULL_BYTES
    }

    /// The number of queues that receive messages.
    pub fn queues(&self) -> usize {
        self.queues.len()
    }

    /// Returns the number and size of the messages for one queue.
    pub fn length_for(&self, queue: &QueueName) -> Length {
        self.queues.get(queue).map(|to| to.length).unwrap_or_default()
    }

    /// Returns the caller's handle for a queue that receives messages.
    pub fn recipient_mut(&mut self, queue: &QueueName) -> Option<&mut T> {
        self.queues.get_mut(queue).map(|to| &mut to.recipient)
    }

    /// Estimates the memory in bytes that the batch uses until the queues have received the messages.
    pub fn bytes(&self) -> usize {
        self.appends.bytes() + if self.is_shared() { self.shared_bytes } else { self.whole_bytes }
    }

    /// Estimates the bytes that all queues and streams together store for the messages.
    pub fn copies_bytes(&self) -> usize {
        self.whole_bytes + self.appends.bytes()
    }

    fn is_shared(&self) -> bool {
        self.queues.len() > 1 && self.whole_bytes > WHOLE_COPIES_BYTES_MAX
    }

    /// If all messages go to a single queue, removes them and returns that queue's handle and jobs. No
    /// transfer is needed in that case.
    pub fn take_for_only_queue(&mut self) -> Option<(T, Vec<JobSpec>)> {
        if self.queues.len() != 1 || !self.appends.is_empty() {
            return None;
        }
        let Outgoing { messages, mut queues, .. } = std::mem::take(self);
        let (_, Copies { recipient, copies, .. }) = queues.pop_first()?;
        let jobs = copies.into_iter().zip(messages).map(|((_, copy), message)| copy.into_job(message));
        Some((recipient, jobs.collect()))
    }

    /// Builds the batch, like [`begin`](super::begin). The copies of a message that have no id share one
    /// from `new_id`.
    pub fn begin(
        self,
        (epoch, number): (Epoch, u64),
        now: Timestamp,
        mut new_id: impl FnMut() -> JobId,
    ) -> TransferBatch<T> {
        let is_shared = self.is_shared();
        let messages: Arc<[JobSpec]> = self.messages.into();
        let mut ids = vec![None; messages.len()];
        let mut begun = TransferBatch { writes: Vec::new(), transfers: Vec::new() };
        for (queue, Copies { recipient, mut copies, .. }) in self.queues {
            for (message, JobCopy(copy)) in &mut copies {
                copy.id.get_or_insert_with(|| *ids[*message].get_or_insert_with(&mut new_id));
                // Convert the delay to an absolute time, so that it does not restart after a crash.
                if let RunAt::AfterMs(ms) = copy.run_at {
                    copy.run_at = RunAt::At(now.plus_ms(ms));
                }
            }
            let key = key(&queue, epoch, number);
            let jobs = if is_shared {
                if begun.writes.is_empty() {
                    begun.writes.push(put_jobs(shared_key(&key), &messages));
                }
                let mut value = vec![SHARED_LAYOUT];
                wire::encode_into(&mut value, &copies);
                begun.writes.push(Write::Put { key: key.clone(), value: value.into() });
                Jobs::Shared { messages: Arc::clone(&messages), copies }
            } else {
                let jobs = super::pending::jobs_of(&messages, copies);
                begun.writes.push(put_jobs(key.clone(), &jobs));
                Jobs::Whole(jobs)
            };
            begun.transfers.push((recipient, Pending { queue, key, jobs }));
        }
        begun
    }
}
