//! Handles the requests about streams, and finds their alerts.

use std::sync::Arc;
use std::time::Duration;

use windlass_core::access::{Caller, Grant};
use windlass_core::id::QueueName;
use windlass_core::limits;
use windlass_core::quantity::{grouped, size_text};
use windlass_core::requests::{
    Alert, AlertCode, ApiError, ErrorCode, Response, StreamChange, StreamPage, StreamRead, StreamStart,
    StreamSubscription, StreamView,
};
use windlass_core::routing::Change;
use windlass_core::stream::{PageSize, Selection};

use super::DispatcherParts;
use crate::routing::StreamCursor;

type Reply = Result<Response, ApiError>;

/// The number of messages in a page, unless the reader asks for another.
const PAGE_MESSAGES_DEFAULT: u32 = 100;
/// The number of readers that a list of streams has for each.
const LISTED_CONSUMERS_MAX: usize = 20;
/// There is an alert for this long after a reader has missed messages.
const MISSED_ALERT_MS: u64 = 60 * 60 * 1000;

impl DispatcherParts {
    pub(super) async fn put_stream(&self, caller: &Caller, stream: QueueName, change: StreamChange) -> Reply {
        self.change_routing(caller, Change::PutStream(stream.clone(), change)).await?;
        let mut view = self.router.describe_stream(&caller.grant, &stream)?;
        // A producer may create a stream, but may not see who reads it.
        view.consumers.retain(|_| caller.grant.role.allows(windlass_core::access::Need::Replay));
        Ok(Response::Stream(Box::new(view)))
    }

    pub(super) fn list_streams(&self, grant: &Grant) -> Response {
        let shorten = |mut view: StreamView| {
            view.consumers.truncate(LISTED_CONSUMERS_MAX);
            view
        };
        Response::Streams(self.router.describe_streams(grant).map(shorten).collect())
    }

    pub(super) async fn read_stream(&self, read: StreamRead) -> Reply {
        let invalid = |text: String| Err(ApiError::new(ErrorCode::Invalid, text));
        let messages = read.limit.unwrap_or(PAGE_MESSAGES_DEFAULT) as usize;
        if !(1..=limits::BATCH_JOBS_MAX).contains(&messages) {
            return invalid(format!("limit must be from 1 to {}", limits::BATCH_JOBS_MAX));
        }
        if read.wait_ms > limits::FETCH_WAIT_MS_MAX {
            return invalid(format!("wait_ms must be at most {}", limits::FETCH_WAIT_MS_MAX));
        }
        let selection = Arc::new(Selection::parse(&read.topics, &read.filter)?);
        let stream = self.router.stream_no(&read.stream)?;
        let stored = read.consumer.as_deref().map(|name| self.router.consumer_offset(stream, name));
        let start = stored.transpose()?.flatten().map_or(read.from, StreamStart::Offset);
        let offset = self.router.stream_offset(stream, start).await?;
        let _permit = (read.wait_ms > 0).then(|| self.router.admit_stream_reader()).transpose()?;
        let size = PageSize { messages, bytes: limits::STREAM_PAGE_BYTES_MAX };
        let cursor = StreamCursor { stream, offset, selection, size };
        let found = self.router.read_stream(cursor, Duration::from_millis(read.wait_ms)).await?;
        let may_skip =
            read.skip_deleted || read.consumer.is_some() || !matches!(start, StreamStart::Offset(_));
        if found.missed > 0 && !may_skip {
            let text = format!(
                "offset {offset} of stream {} has been deleted; its first offset is {}",
                read.stream,
                offset + found.missed
            );
            return Err(ApiError::new(ErrorCode::Conflict, text));
        }
        let messages = found.entries.into_iter().map(Into::into).collect();
        Ok(Response::StreamPage(StreamPage::new(messages, found.next, found.end, found.missed)))
    }

    pub(super) async fn set_stream_consumer(
        &self,
        (stream, consumer): (QueueName, String),
        position: StreamStart,
        if_new: bool,
    ) -> Reply {
        let stream = self.router.stream_no(&stream)?;
        let view = self.router.set_consumer((stream, &consumer), position, if_new).await?;
        Ok(Response::StreamConsumer(Box::new(view)))
    }

    pub(super) async fn delete_stream_consumer(&self, stream: &QueueName, consumer: &str) -> Reply {
        self.router.delete_consumer(self.router.stream_no(stream)?, consumer).await?;
        Ok(Response::Done { count: 1 })
    }

    pub(super) async fn subscribe_to_stream(
        &self,
        caller: &Caller,
        wanted: Box<StreamSubscription>,
    ) -> Reply {
        let stream = self.router.stream_no(&wanted.stream)?;
        let start = self.router.stream_offset(stream, wanted.from).await?;
        self.change_routing(caller, Change::FeedQueue(wanted, (stream, start))).await
    }

    /// Returns an alert for each of the first `named_max` readers that have recently missed messages, and one
    /// if the streams are too large.
    pub(super) fn stream_problems(&self, grant: &Grant, named_max: usize) -> Vec<Alert> {
        let (now, mut bytes, mut texts) = (self.clock.now().wall, 0, Vec::new());
        for stream in self.router.describe_streams(grant) {
            bytes += stream.bytes;
            let is_recent = |at| now.since_ms(at) < MISSED_ALERT_MS;
            let late = stream.consumers.iter().filter(|reader| reader.missed_at.is_some_and(is_recent));
            texts.extend(late.take(named_max - texts.len()).map(|reader| {
                let (name, missed) = (&reader.name, grouped(reader.missed));
                format!(
                    "stream {} deleted messages before '{name}' had read them; missed: {missed}",
                    stream.name
                )
            }));
        }
        if bytes > limits::STREAMS_BYTES_ADVISED {
            let advised = size_text(limits::STREAMS_BYTES_ADVISED);
            texts.push(format!("the streams hold more than {advised} together; lower their limits"));
        }
        texts.into_iter().map(|text| Alert::new(AlertCode::Stream, text)).collect()
    }
}
