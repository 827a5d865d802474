//! Collects the messages that one batch appends to streams.

use std::sync::Arc;

use litemap::LiteMap;
use sha2::{Digest, Sha256};

use super::keys::ChunkKey;
use super::{StreamNo, bound};
use crate::id::{JobId, QueueName};
use crate::job::{JobOptions, JobSpec};
use crate::limits::STREAM_MESSAGE_BYTES_MAX;
use crate::requests::{ApiError, ErrorCode, TOPIC_EXCHANGE};

/// Consecutive messages of one request, for one stream.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) request: Option<JobId>,
    pub(super) messages: Vec<JobSpec>,
    /// The queues that also get a message, by its index.
    pub(super) bound: Vec<(usize, Beside)>,
}

/// The queues to which bindings route a message of a stream.
#[derive(Debug, Clone)]
pub(crate) struct Beside {
    /// The queues that have a copy, followed by those that have refused the message.
    pub(crate) queues: Arc<[QueueName]>,
    /// The number of queues that have a copy.
    pub(crate) copies: usize,
    /// The index of the message among those that the batch has for queues.
    pub(crate) message: usize,
}

/// The messages that one batch appends to streams.
#[derive(Debug, Default)]
pub struct Appends {
    pub(super) streams: LiteMap<StreamNo, Vec<Run>>,
    bytes: usize,
}

/// Returns the id by which a repeated request is recognised, or `None` unless all its messages have ids. It
/// depends on every id, so that a request which merely starts like an earlier one is not dropped.
pub fn request_id(messages: &[JobSpec]) -> Option<JobId> {
    if let [only] = messages {
        return only.id;
    }
    let mut digest = Sha256::new();
    for message in messages {
        digest.update(message.id?.0);
    }
    digest.finalize().first_chunk().copied().map(JobId)
}

/// The first bytes of a [`keyed_request_id`], which depend only on the first message's id.
pub(super) type KeyPart = [u8; 10];

pub(super) fn key_part(first: JobId) -> KeyPart {
    Sha256::digest(first.0).first_chunk().copied().unwrap_or_default()
}

/// Like [`request_id`], for messages whose ids come from one idempotency key. Its last bytes depend on the
/// content, so that a stream notices a reused key even after it has deleted the messages.
pub fn keyed_request_id(messages: &[JobSpec]) -> Option<JobId> {
    let mut content = Sha256::new();
    for JobSpec { id, kind, payload, .. } in messages {
        for part in [&(*id)?.0, kind.as_bytes(), payload.content_type.as_bytes(), &payload.data] {
            content.update((part.len() as u64).to_be_bytes());
            content.update(part);
        }
    }
    let key = key_part(messages.first()?.id?);
    [&key[..], &content.finalize()[..]].concat().first_chunk().copied().map(JobId)
}

/// Returns an upper bound for the bytes that a message adds to a batch, for each of its streams.
fn batch_bytes(message: &JobSpec) -> usize {
    message.weight() + 2 * ChunkKey::BYTES_MAX
}

impl Appends {
    /// Checks that the copies of a message for this many streams fit into one commit.
    ///
    /// # Errors
    /// `TooLarge` if they do not.
    pub fn check_size(message: &JobSpec, streams: usize) -> Result<(), ApiError> {
        if streams == 0 || batch_bytes(message).saturating_mul(streams) <= STREAM_MESSAGE_BYTES_MAX {
            return Ok(());
        }
        let text = format!(
            "the message goes to {streams} streams, and its copies exceed {} MiB; bind fewer streams to its \
             topic, or send a smaller message",
            STREAM_MESSAGE_BYTES_MAX >> 20
        );
        Err(ApiError::new(ErrorCode::TooLarge, text))
    }

    /// Returns the number of streams whose copies of a message fit into one commit, which is at least one.
    pub fn streams_per_commit(message: &JobSpec) -> usize {
        (STREAM_MESSAGE_BYTES_MAX / batch_bytes(message)).max(1)
    }

    /// Adds a valid message for `streams`. `request` is the [`request_id`] of the request that the message
    /// belongs to. Without it, a repeated message is appended again.
    pub fn add(&mut self, message: JobSpec, streams: &[StreamNo], request: Option<JobId>) {
        self.add_beside(message, streams, request, None);
    }

    /// Like [`add`](Appends::add), for a message that may also go to `queues`.
    pub(crate) fn add_beside(
        &mut self,
        mut message: JobSpec,
        streams: &[StreamNo],
        request: Option<JobId>,
        queues: Option<&Beside>,
    ) {
        let Some((last, others)) = streams.split_last() else { return };
        message.remove_membership();
        bound::unmark(&mut message.options, None);
        self.bytes += queues.map_or(0, |beside| beside.queues.len() * bound::BYTES_PER_FEED);
        remove_usual_destination(&mut message);
        self.bytes += batch_bytes(&message) * streams.len();
        for stream in others {
            self.push(*stream, message.clone(), queues, request);
        }
        self.push(*last, message, queues, request);
    }

    fn push(&mut self, stream: StreamNo, message: JobSpec, queues: Option<&Beside>, request: Option<JobId>) {
        let runs = self.streams.entry(stream).or_default();
        // A message whose id is that of the request is a whole request, even if the same one came before it.
        let is_whole_request = request.is_some() && message.id == request;
        let bound = |index| queues.map(|queues| (index, queues.clone()));
        match runs.last_mut().filter(|run| run.request == request && !is_whole_request) {
            Some(run) => {
                run.bound.extend(bound(run.messages.len()));
                run.messages.push(message);
            }
            None => runs.push(Run { request, messages: vec![message], bound: Vec::from_iter(bound(0)) }),
        }
    }

    /// Returns whether there are no messages.
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Returns an upper bound for the size of the writes, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Saves the two routing headers if the exchange is the default for topics and the kind is the topic.
fn remove_usual_destination(message: &mut JobSpec) {
    if message.destination() != Some((TOPIC_EXCHANGE, &message.kind)) {
        return;
    }
    let envelope = &mut *message.meta_mut().envelope;
    (envelope.exchange, envelope.routing_key) = (None, None);
    message.options.take_if(|options| **options == JobOptions::default());
}
