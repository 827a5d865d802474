//! Handles the requests about streams.

use std::sync::Arc;
use std::time::Duration;

use windlass_core::access::{Caller, Grant, Operation};
use windlass_core::id::QueueName;
use windlass_core::limits;
use windlass_core::requests::ops::{DeleteStreamConsumer, Done, SetStreamConsumer};
use windlass_core::requests::{
    ApiError, ErrorCode, ReadStream, StreamChange, StreamConsumer, StreamMessage, StreamPage, StreamStart,
    StreamView, SubscribeToStream,
};
use windlass_core::routing::Change;
use windlass_core::stream::{PageSize, Selection, StreamNo};

use super::DispatcherParts;
use crate::routing::{Lane, MemoryWait, Router, StreamCursor};

/// The number of messages in a page, unless the reader asks for another.
const PAGE_MESSAGES_DEFAULT: u32 = 100;
/// The number of readers that a list of streams has for each.
const LISTED_CONSUMERS_MAX: usize = 20;

impl DispatcherParts {
    pub(super) async fn put_stream(
        &self,
        caller: &Caller,
        stream: QueueName,
        change: StreamChange,
    ) -> Result<StreamView, ApiError> {
        self.change_routing(caller, Change::PutStream(stream.clone(), change)).await?;
        let mut view = self.router.describe_stream(&caller.grant, &stream)?;
        // A producer may create a stream, but may not see who reads it.
        view.consumers.retain(|_| caller.grant.role.allows(windlass_core::access::Need::Replay));
        Ok(view)
    }

    /// Returns the number of a stream and its incarnation, which must be the expected one.
    async fn incarnation(
        &self,
        name: &QueueName,
        expected: Option<u64>,
    ) -> Result<(StreamNo, u64), ApiError> {
        let stream = self.router.stream_no(name)?;
        let incarnation = self.router.incarnation_base().await?.wrapping_add(stream);
        if expected.is_none_or(|expected| expected == incarnation) {
            return Ok((stream, incarnation));
        }
        let text = format!(
            "stream {name} was deleted and created again, or restored from a backup, so its offsets have \
             changed; start a new reader"
        );
        Err(ApiError::new(ErrorCode::Conflict, text))
    }

    /// Reads a page. The payload of its first message keeps the page's memory reserved.
    pub(super) async fn read_stream(&self, read: ReadStream) -> Result<StreamPage, ApiError> {
        let invalid = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        let messages = read.limit.unwrap_or(PAGE_MESSAGES_DEFAULT) as usize;
        if !(1..=limits::BATCH_JOBS_MAX).contains(&messages) {
            return invalid(format!("limit must be from 1 to {}", limits::BATCH_JOBS_MAX));
        }
        if read.wait_ms > limits::FETCH_WAIT_MS_MAX {
            return invalid(format!("wait_ms must be at most {}", limits::FETCH_WAIT_MS_MAX));
        }
        let selection = Arc::new(Selection::parse(&read.topics, &read.filter)?);
        let is_continued = read.incarnation.is_some();
        let (stream, incarnation) = self.incarnation(&read.stream, read.incarnation).await?;
        let stored = read.consumer.as_deref().map(|name| self.router.consumer_offset(stream, name));
        let start = stored.transpose()?.flatten().map_or(read.from, StreamStart::Offset);
        let offset = self.router.stream_offset(stream, start).await?;
        let _permit = (read.wait_ms > 0).then(|| self.router.admit_stream_reader()).transpose()?;
        let size = PageSize { messages, bytes: limits::STREAM_PAGE_BYTES_MAX };
        let cursor =
            StreamCursor { stream, offset, selection, size, lane: Lane::Clients, wait: MemoryWait::Limited };
        let stores_position = read.skip_deleted || read.consumer.is_some();
        let found =
            self.router.follow_stream(cursor, Duration::from_millis(read.wait_ms), stores_position).await?;
        let may_skip = stores_position || !matches!(start, StreamStart::Offset(_));
        // A first request for a deleted offset is a mistake, not a reader that has fallen behind.
        if found.missed > 0 && matches!(start, StreamStart::Offset(_)) && (may_skip || is_continued) {
            self.router.count_missed(stream, offset, found.missed, may_skip);
        }
        if found.missed > 0 && !may_skip {
            let text = format!(
                "offset {offset} of stream {} has been deleted; its first offset is {}",
                read.stream,
                offset + found.missed
            );
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let mut messages: Vec<StreamMessage> = found.entries.into_iter().map(Into::into).collect();
        if let Some(first) = messages.first_mut() {
            first.payload.data = found.memory.attach(first.payload.data.clone());
        }
        Ok(StreamPage { messages, next: found.next, end: found.end, missed: found.missed, incarnation })
    }

    pub(super) async fn set_stream_consumer(
        &self,
        caller: &Caller,
        call: SetStreamConsumer,
    ) -> Result<StreamConsumer, ApiError> {
        let SetStreamConsumer { stream: name, consumer, position, if_new, incarnation } = call;
        let (stream, _) = self.incarnation(&name, incarnation).await?;
        let before = self.router.consumer_offset(stream, &consumer)?;
        let view = self.router.set_consumer(stream, &consumer, position, if_new).await?;
        // Readers store a later offset every second, which would fill the audit log.
        let is_seek = |old: &u64| {
            view.offset < *old || view.offset > *old && !matches!(position, StreamStart::Offset(_))
        };
        if let Some(old) = before.filter(is_seek) {
            let target =
                format!("stream {name}, consumer {consumer:?}: from offset {old} to {}", view.offset);
            self.audit.record_change(caller, Operation::SetStreamConsumer, target).await;
        }
        Ok(view)
    }

    pub(super) async fn delete_stream_consumer(
        &self,
        caller: &Caller,
        call: DeleteStreamConsumer,
    ) -> Result<Done, ApiError> {
        let DeleteStreamConsumer { stream, consumer } = &call;
        self.router.delete_consumer(self.router.stream_no(stream)?, consumer).await?;
        let target = format!("stream {stream}, consumer {consumer:?}");
        self.audit.record_change(caller, Operation::DeleteStreamConsumer, target).await;
        Ok(Done { count: 1 })
    }

    pub(super) async fn subscribe_to_stream(
        &self,
        caller: &Caller,
        wanted: Box<SubscribeToStream>,
    ) -> Result<Done, ApiError> {
        let stream = self.router.stream_no(&wanted.stream)?;
        let end = self.router.stream_bounds(&wanted.stream).map_or(0, |bounds| bounds.end.offset);
        let start = self.router.stream_offset(stream, wanted.from).await?;
        self.change_routing(caller, Change::FeedQueue(wanted, (stream, start..end))).await
    }
}

pub(super) fn list(router: &Router, grant: &Grant) -> Vec<StreamView> {
    let shorten = |mut view: StreamView| {
        view.consumers.truncate(LISTED_CONSUMERS_MAX);
        view
    };
    router.describe_streams(grant).map(shorten).collect()
}
