//! Declares and consumes streams, as RabbitMQ does for `x-queue-type: stream`. A consumer reads at its own
//! offset, and acknowledgements only give it credit.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use windlass_broker::definitions::arguments::{age_ms, invalid};
use windlass_broker::queue::consumers::ConsumerId;
use windlass_broker::routing::{ConnectedReader, Found, Lane, MemoryWait, StreamCursor};
use windlass_broker::support::task;
use windlass_core::access::Operation;
use windlass_core::id::QueueName;
use windlass_core::limits::CHUNK_JOBS_MAX;
use windlass_core::requests::{ApiError, ErrorCode, StreamStart};
use windlass_core::stream::PageSize;

use super::consume::Consume;
use super::deliver::DELIVERY_BUFFER_BYTES;
use super::stream_page::{LargePage, Recipient};
use crate::error::{AmqpError, ReplyCode, refused};
use crate::session::AmqpSession;
use crate::wire::method::Method;
use crate::wire::{FieldTable, FieldValue};

/// The argument that says where a consumer starts, and the header with the offset of a delivery.
pub(super) const OFFSET: &str = "x-stream-offset";

/// An event from a stream consumer to its connection.
pub(crate) enum StreamEvent {
    /// The stream has a new message for the consumer.
    Arrived(ConsumerId),
    /// The consumer's read of a page has finished.
    Page(ConsumerId, Result<Found, ApiError>),
    /// The messages of a page that was released to free memory have been read again.
    Reloaded(Result<Found, ApiError>),
}

/// The reads of a connection. Its consumers take turns, and hold no messages in between, so the connection
/// needs memory for one page however many consumers it has.
#[derive(Default)]
pub(crate) struct StreamReads {
    reading: Option<AbortOnDropHandle<()>>,
    /// The consumer that has read last.
    last: Option<ConsumerId>,
    pub(crate) page: Option<LargePage>,
    /// Whether the rest of that page cannot be read again, so that the connection must be closed.
    pub(crate) is_lost: bool,
}

/// A consumer of a stream.
pub(crate) struct StreamConsumer {
    channel: u16,
    tag: Arc<str>,
    name: QueueName,
    cursor: StreamCursor,
    /// How many more messages may be delivered before one is acknowledged.
    pub(super) credit: u16,
    /// The task that waits for the next message, unless the stream has it already.
    waiting: Option<AbortOnDropHandle<()>>,
    listed: ConnectedReader,
    /// Cancelled when the stream is deleted.
    pub(crate) deleted: CancellationToken,
    _permit: OwnedSemaphorePermit,
}

/// Reads where a consumer starts.
pub(crate) fn start_of(arguments: &FieldTable) -> Result<StreamStart, AmqpError> {
    if let Some(time) = arguments.time(OFFSET) {
        return Ok(StreamStart::Time(time));
    }
    let start = match arguments.get(OFFSET) {
        None | Some(FieldValue::Text("next")) => Some(StreamStart::Next),
        Some(FieldValue::Text("first")) => Some(StreamStart::First),
        Some(FieldValue::Text("last")) => Some(StreamStart::Last),
        Some(FieldValue::Text(age)) => age_ms(age).map(StreamStart::AgeMs),
        Some(FieldValue::Integer(offset)) => Some(StreamStart::Offset(offset.max(0).unsigned_abs())),
        Some(_) => None,
    };
    start.ok_or_else(|| {
        let why = "expected first, last, next, an offset, a timestamp, or an age such as 1h";
        AmqpError::invalid(invalid(OFFSET, why))
    })
}

impl AmqpSession {
    /// Returns the stream that a method names, or `None` if the name is not that of a stream.
    pub(crate) fn named_stream(&mut self, channel: u16, name: &str) -> Result<Option<QueueName>, AmqpError> {
        let name = self.resolve_name(channel, name)?;
        if self.state.router().with_table(|table| table.stream(&name).is_none()) {
            return Ok(None);
        }
        self.allow(Operation::InspectQueue, Some(&name)).map(|()| Some(name))
    }

    /// Refuses a method that takes messages away, if it names a stream.
    pub(crate) fn refuse_for_stream(
        &mut self,
        channel: u16,
        name: &str,
        method: &str,
    ) -> Result<(), AmqpError> {
        let Some(name) = self.named_stream(channel, name)? else { return Ok(()) };
        let text = format!("{method} not supported by stream queues queue '{name}' in vhost '/'");
        Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, text))
    }

    pub(super) async fn consume_stream(
        &mut self,
        number: u16,
        tag: &str,
        name: QueueName,
        request: &Consume,
    ) -> Result<(), AmqpError> {
        self.allow(Operation::ReadStream, Some(&name))?;
        let credit = self.channel(number)?.stream_prefetch;
        if credit == 0 {
            return Err(AmqpError::invalid(format!(
                "consumer prefetch count is not set for stream queue '{name}' in vhost '/'"
            )));
        }
        if request.no_ack {
            let text =
                format!("automatic acknowledgement not supported by stream queue '{name}' in vhost '/'");
            return Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, text));
        }
        let router = self.state.router().clone();
        let stream = router.stream_no(&name).map_err(refused)?;
        let offset = match start_of(&request.arguments)? {
            // As in RabbitMQ, a consumer whose offset is beyond the end waits until the stream has reached
            // it.
            StreamStart::Offset(offset) => {
                offset.max(router.stream_bounds(&name).unwrap_or_default().first.offset)
            }
            start => router.stream_offset(stream, start).await.map_err(refused)?,
        };
        // RabbitMQ's filters only save traffic, and its clients must cope with messages that do not match.
        self.note_ignored(&request.arguments, &[OFFSET]);
        let (id, permit) = (self.next_consumer_id(number)?, router.admit_stream_reader().map_err(refused)?);
        let (deleted, _) = router.add_consumer(&name, false)?;
        let tag = Arc::<str>::from(tag);
        self.channel(number)?.consumers.insert(Arc::clone(&tag), id);
        let size = PageSize { messages: CHUNK_JOBS_MAX, bytes: DELIVERY_BUFFER_BYTES };
        let consumer = StreamConsumer {
            channel: number,
            listed: router.connect_reader(stream, format!("amqp: {tag}"), offset),
            tag,
            name,
            cursor: StreamCursor {
                stream,
                offset,
                selection: Arc::default(),
                size,
                lane: Lane::Clients,
                wait: MemoryWait::Unlimited,
            },
            credit,
            waiting: None,
            deleted,
            _permit: permit,
        };
        self.stream_consumers.insert(id, consumer);
        self.await_stream(id);
        Ok(())
    }

    fn spawn_for_stream(&self, work: impl Future<Output = StreamEvent> + 'static) -> AbortOnDropHandle<()> {
        let events = self.stream_events.clone();
        // Sending fails only if the connection has closed.
        AbortOnDropHandle::new(task::spawn_local(async move { _ = events.send(work.await).await }))
    }

    fn await_stream(&mut self, id: ConsumerId) {
        let Some(StreamCursor { stream, offset, .. }) =
            self.stream_consumers.get(&id).map(|it| it.cursor.clone())
        else {
            return;
        };
        let router = self.state.router().clone();
        let waiting = self.spawn_for_stream(async move {
            if router.await_messages(stream, offset).await.is_err() {
                // The consumer is cancelled or the connection closed in a moment.
                std::future::pending::<()>().await;
            }
            StreamEvent::Arrived(id)
        });
        self.stream_consumers.entry(id).and_modify(|consumer| consumer.waiting = Some(waiting));
    }

    /// Starts the read of the next consumer that has messages and credit, if the output buffer has room.
    pub(super) fn deliver_streams(&mut self) {
        let StreamReads { reading: None, last, page, .. } = &self.stream_reads else { return };
        if let Some(cursor) = page.as_ref().and_then(LargePage::next_read) {
            return self.start_read(cursor, StreamEvent::Reloaded);
        }
        if self.has_output_beside_buffer() || self.out.len() >= DELIVERY_BUFFER_BYTES {
            return;
        }
        let ready = || self.stream_consumers.iter().filter(|(_, it)| it.credit > 0 && it.waiting.is_none());
        let Some((&id, consumer)) = ready().find(|(id, _)| Some(**id) > *last).or_else(|| ready().next())
        else {
            return;
        };
        let mut cursor = consumer.cursor.clone();
        cursor.size.messages = cursor.size.messages.min(consumer.credit.into());
        self.stream_reads.last = Some(id);
        self.start_read(cursor, move |found| StreamEvent::Page(id, found));
    }

    fn start_read(
        &mut self,
        cursor: StreamCursor,
        event: impl FnOnce(Result<Found, ApiError>) -> StreamEvent + 'static,
    ) {
        let router = self.state.router().clone();
        let read = async move { event(router.read_stream(cursor).await) };
        self.stream_reads.reading = Some(self.spawn_for_stream(read));
    }

    pub(crate) async fn stream_event(&mut self, event: StreamEvent) {
        let (id, page) = match event {
            StreamEvent::Arrived(id) => {
                self.stream_consumers.entry(id).and_modify(|it| it.waiting = None);
                return;
            }
            StreamEvent::Page(id, page) => (id, page),
            StreamEvent::Reloaded(found) => {
                self.stream_reads.reading = None;
                match (&mut self.stream_reads.page, found) {
                    (Some(page), Ok(found)) if found.missed == 0 => page.load(found),
                    _ => self.stream_reads.is_lost = true,
                }
                return;
            }
        };
        self.stream_reads.reading = None;
        match page {
            Ok(found) => self.put_page(id, found),
            Err(error)
                if matches!(error.code, ErrorCode::NotFound | ErrorCode::Unavailable | ErrorCode::Busy) =>
            {
                self.await_stream(id);
            }
            Err(error) => {
                if let Some(channel) = self.stream_consumers.get(&id).map(|consumer| consumer.channel) {
                    self.refuse_channel(channel, &refused(error)).await;
                }
            }
        }
    }

    /// Appends the deliveries of a page to the output.
    fn put_page(&mut self, id: ConsumerId, found: Found) {
        let Found { next, end, missed, .. } = found;
        let Some(consumer) = self.stream_consumers.get_mut(&id) else { return };
        let Some(channel) = self.channels.get_mut(&consumer.channel) else { return };
        if missed > 0 {
            // The protocol has no way to tell the consumer, apart from the gap in its offsets.
            tracing::warn!(stream = %consumer.name, tag = &*consumer.tag, missed, "messages were deleted before an AMQP consumer had read them");
        }
        consumer.listed.moved(next, consumer.cursor.offset + missed);
        consumer.cursor.offset = next;
        let recipient = Recipient {
            channel: consumer.channel,
            tag: Arc::clone(&consumer.tag),
            stream: consumer.name.clone(),
            first_delivery: channel.deliveries + 1,
            frame_bytes_max: self.negotiated.frame_bytes_max,
        };
        for _ in &found.entries {
            consumer.credit -= 1;
            channel.deliveries += 1;
            channel.unacked_of_streams.insert(channel.deliveries, id);
        }
        if found.memory.is_counted() && !found.entries.is_empty() {
            let place = self.written + self.out.len() as u64;
            self.stream_reads.page = Some(LargePage::new(place, recipient, consumer.cursor.clone(), found));
        } else {
            found
                .entries
                .iter()
                .enumerate()
                .for_each(|(index, entry)| recipient.put(index, entry, &mut self.out));
        }
        if next >= end {
            self.await_stream(id);
        }
    }

    /// Stops a consumer of a stream, if `id` is one. Its deliveries can still be acknowledged.
    pub(crate) async fn stop_stream_consumer(&mut self, id: ConsumerId) {
        let Some(consumer) = self.stream_consumers.remove(&id) else { return };
        if let Some(channel) = self.channels.get_mut(&consumer.channel) {
            channel.consumers.remove(&consumer.tag);
        }
        if !consumer.deleted.is_cancelled() {
            self.state.router().unregister_consumer(&consumer.name).await;
        }
    }

    /// Cancels the consumers whose streams were deleted.
    pub(crate) async fn cancel_lost_streams(&mut self) {
        let lost = self.stream_consumers.iter().filter(|(_, consumer)| consumer.deleted.is_cancelled());
        let lost: Vec<_> =
            lost.map(|(id, consumer)| (*id, consumer.channel, consumer.tag.to_string())).collect();
        for (id, channel, tag) in lost {
            self.stop_stream_consumer(id).await;
            if self.negotiated.supports_cancel_notify {
                Method::Cancel { tag, no_wait: true }.put(&mut self.out, channel);
            }
        }
    }
}
