//! Creates and reads streams, and subscribes queues to them.

mod read_ahead;

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{
    ReadStream, StreamChange, StreamConsumer, StreamMessage, StreamStart, StreamView, SubscribeToStream, ops,
};
use windlass_protocol::time::millis;

use self::read_ahead::ReadAhead;
use crate::client::Client;
use crate::error::Error;
use crate::log;

/// The interval at which a consumer stores its position.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How long one request waits for a message.
const WAIT: Duration = Duration::from_secs(20);
/// The number of messages that a reader asks for at a time.
const PAGE_MESSAGES: u32 = 1_000;
/// The delay before a request is repeated after a temporary error.
const RETRY: Duration = Duration::from_millis(250);

impl Client {
    /// Returns a handle for a stream, which need not exist yet.
    ///
    /// ```no_run
    /// # async fn example(client: windlass_worker::Client) -> Result<(), windlass_worker::Error> {
    /// use windlass_worker::{StreamChange, StreamStart};
    /// client.stream("orders").set(StreamChange::default().topics(["orders.#"])).await?;
    /// let mut reader = client.stream("orders").from(StreamStart::First).consumer("search").read();
    /// while let Some(message) = reader.next().await? {
    ///     println!("{} {}", message.offset, message.topic);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn stream(&self, name: impl Into<String>) -> StreamHandle {
        let read = ReadStream::default();
        StreamHandle { client: self.clone(), name: name.into(), read, follows: true }
    }

    /// Lists the streams, sorted by name.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the token may not read lists.
    pub async fn streams(&self) -> Result<Vec<StreamView>, Error> {
        self.call(ops::ListStreams).await
    }
}

/// A stream, and which of its messages to read. Created by [`Client::stream`].
///
/// Every request fails with [`Error::Invalid`] if a name is invalid, and with [`Error::Server`] if the stream
/// does not exist or the token lacks the right.
#[derive(Debug, Clone)]
#[must_use = "a handle does nothing until one of its requests is awaited"]
pub struct StreamHandle {
    client: Client,
    name: String,
    read: ReadStream,
    follows: bool,
}

impl StreamHandle {
    /// Sets where to start. Defaults to the next message. For a consumer or a subscription, it counts only
    /// the first time.
    pub fn from(mut self, start: StreamStart) -> StreamHandle {
        self.read.from = start;
        self
    }

    /// Makes the reader store its position under this name, and go on there the next time.
    pub fn consumer(mut self, name: impl Into<String>) -> StreamHandle {
        self.read.consumer = Some(name.into());
        self
    }

    /// Selects the messages whose topic matches one of these patterns. Defaults to all.
    pub fn topics<T: Into<String>>(mut self, patterns: impl IntoIterator<Item = T>) -> StreamHandle {
        self.read.topics = patterns.into_iter().map(Into::into).collect();
        self
    }

    /// Selects the messages that match a filter such as `args.total>100`. Defaults to all.
    pub fn filter(mut self, filter: impl Into<String>) -> StreamHandle {
        self.read.filter = filter.into();
        self
    }

    /// Sets whether the reader waits for new messages at the end of the stream. Defaults to `true`. Otherwise
    /// it ends after the messages that the stream had when it began.
    pub fn follow(self, follows: bool) -> StreamHandle {
        StreamHandle { follows, ..self }
    }

    /// Returns a reader. It sends its first request at the first call of [`StreamReader::next`].
    pub fn read(self) -> StreamReader {
        let messages = VecDeque::new();
        StreamReader {
            handle: self,
            messages,
            ahead: ReadAhead::default(),
            next: None,
            end: None,
            stored: None,
            missed: 0,
            incarnation: None,
        }
    }

    fn name(&self) -> Result<QueueName, Error> {
        Ok(QueueName::new(&self.name)?)
    }

    /// Creates the stream, or changes its settings.
    ///
    /// # Errors
    /// Also fails if a queue has this name, or if the limits would change and the token is no operator's.
    pub async fn set(&self, change: StreamChange) -> Result<StreamView, Error> {
        self.client.call(ops::PutStream { stream: self.name()?, change: Box::new(change) }).await
    }

    /// Returns the stream's offsets, size and readers.
    ///
    /// # Errors
    /// See [`StreamHandle`].
    pub async fn get(&self) -> Result<StreamView, Error> {
        self.client.call(ops::GetStream { stream: self.name()? }).await
    }

    /// Deletes the stream with its messages, consumers and subscriptions. Returns the number of messages.
    ///
    /// # Errors
    /// See [`StreamHandle`].
    pub async fn delete(&self) -> Result<u64, Error> {
        Ok(self.client.call(ops::DeleteStream { stream: self.name()? }).await?.count)
    }

    /// Moves a consumer. Stop its readers first, because they would overwrite the position.
    ///
    /// # Errors
    /// Also fails for an offset beyond the end.
    pub async fn seek(&self, consumer: &str, position: StreamStart) -> Result<StreamConsumer, Error> {
        self.set_consumer(consumer, position, false, None).await
    }

    async fn set_consumer(
        &self,
        consumer: &str,
        position: StreamStart,
        if_new: bool,
        incarnation: Option<u64>,
    ) -> Result<StreamConsumer, Error> {
        let (stream, consumer) = (self.name()?, consumer.to_owned());
        self.client.call(ops::SetStreamConsumer { stream, consumer, position, if_new, incarnation }).await
    }

    /// Deletes the position of a consumer.
    ///
    /// # Errors
    /// Also fails if there is no such consumer.
    pub async fn delete_consumer(&self, consumer: &str) -> Result<(), Error> {
        let (stream, consumer) = (self.name()?, consumer.to_owned());
        self.client.call(ops::DeleteStreamConsumer { stream, consumer }).await.map(drop)
    }

    /// Makes each selected message a job in `queue`, in place of the queue's topics.
    /// [`Client::subscribe`] with no topics ends the subscription.
    ///
    /// # Errors
    /// Also fails if a topic or the filter is invalid.
    pub async fn subscribe(&self, queue: &str) -> Result<(), Error> {
        let ReadStream { from, topics, filter, .. } = self.read.clone();
        let (queue, stream) = (QueueName::new(queue)?, self.name()?);
        let wanted = SubscribeToStream { queue, stream, topics, filter, from, restart: false };
        self.client.call(wanted).await.map(drop)
    }
}

/// Reads the messages of a stream in order. Created by [`StreamHandle::read`].
///
/// For a consumer, a message counts as done when [`next`](StreamReader::next) is called again. The position
/// is stored once a second and at the end, so a message can be read twice after a crash, but is never
/// skipped.
#[derive(Debug)]
#[must_use = "a reader does nothing until `next` is awaited"]
pub struct StreamReader {
    handle: StreamHandle,
    /// The rest of the current page.
    messages: VecDeque<StreamMessage>,
    ahead: ReadAhead,
    /// The offset after the current page, or `None` before the first request.
    next: Option<u64>,
    /// The end of the stream at the first request.
    end: Option<u64>,
    /// The offset that was last stored for the consumer, and when.
    stored: Option<(u64, Instant)>,
    missed: u64,
    /// The incarnation of the stream, once a page has named it.
    incarnation: Option<u64>,
}

impl StreamReader {
    /// Waits for the next message. Returns `None` only without [`follow`](StreamHandle::follow). The reader
    /// goes on after a restart of the server. This method is cancel safe.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the stream does not exist or was created again, a topic or the filter is
    /// invalid, or a reader without a consumer name has fallen behind the stream's retention.
    pub async fn next(&mut self) -> Result<Option<StreamMessage>, Error> {
        // Without a consumer name, there is no position to store between two messages.
        if self.stored.is_none()
            && let Some(message) = self.messages.pop_front()
        {
            return Ok(Some(message));
        }
        loop {
            match self.step().await {
                Ok(true) if self.messages.is_empty() => {}
                Ok(_) => return Ok(self.messages.pop_front()),
                Err(Error::Server(error)) if error.code.is_retryable() => tokio::time::sleep(RETRY).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Stores the position if it is due, and reads a page if none is left. Returns `false` at the end.
    async fn step(&mut self) -> Result<bool, Error> {
        if let (None, Some(consumer)) = (self.next, &self.handle.read.consumer) {
            let offset = self.handle.set_consumer(consumer, self.handle.read.from, true, None).await?.offset;
            (self.next, self.stored) = (Some(offset), Some((offset, Instant::now())));
        }
        let has_ended =
            self.messages.is_empty() && !self.handle.follows && self.end.is_some() && self.next >= self.end;
        if has_ended || self.stored.is_some_and(|(_, at)| at.elapsed() >= COMMIT_INTERVAL) {
            self.commit().await?;
        }
        if has_ended || !self.messages.is_empty() {
            return Ok(!has_ended);
        }
        let wait = match self.stored {
            // The first page says where `from` is, which a repeated request would otherwise move.
            _ if !self.handle.follows || self.next.is_none() => Duration::ZERO,
            Some((stored, at)) if Some(stored) != self.next => COMMIT_INTERVAL.saturating_sub(at.elapsed()),
            _ => WAIT,
        };
        let read = ReadStream {
            stream: self.handle.name()?,
            from: self.next.map_or(self.handle.read.from, StreamStart::Offset),
            consumer: None,
            limit: Some(PAGE_MESSAGES),
            wait_ms: millis(wait),
            skip_deleted: self.stored.is_some(),
            incarnation: self.incarnation,
            ..self.handle.read.clone()
        };
        let mut page = match self.ahead.take(&read).await {
            Some(page) => page,
            None => self.handle.client.call(read.clone()).await?,
        };
        self.incarnation = Some(page.incarnation);
        if page.missed > 0 {
            log::warning!(
                stream = self.handle.name,
                missed = page.missed,
                "messages were deleted before they were read"
            );
        }
        let end = *self.end.get_or_insert(page.end);
        if !self.handle.follows && page.next > end {
            page.messages.retain(|message| message.offset < end);
            page.next = end;
        }
        let ahead_end = if self.handle.follows { page.end } else { end };
        self.ahead.request(&self.handle.client, &read, page.next, ahead_end);
        (self.messages, self.next, self.missed) =
            (page.messages.into(), Some(page.next), self.missed + page.missed);
        Ok(true)
    }

    /// Stores the consumer's position after the messages that [`next`](StreamReader::next) has returned. Call
    /// this before dropping a reader, or the next one repeats up to a second of messages. It does nothing
    /// without a consumer name.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the position cannot be stored.
    pub async fn commit(&mut self) -> Result<(), Error> {
        let offset = self.messages.front().map(|message| message.offset).or(self.next);
        if let (Some(consumer), Some(offset), Some((stored, _)), Some(incarnation)) =
            (&self.handle.read.consumer, offset, self.stored, self.incarnation)
            && offset != stored
        {
            self.handle.set_consumer(consumer, StreamStart::Offset(offset), false, Some(incarnation)).await?;
            self.stored = Some((offset, Instant::now()));
        }
        Ok(())
    }

    /// Like [`commit`](StreamReader::commit), but the next reader gets `message` again, and so does this one.
    /// Call it with the last message if that could not be handled.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the position cannot be stored.
    pub async fn commit_before(&mut self, message: StreamMessage) -> Result<(), Error> {
        self.messages.push_front(message);
        self.commit().await
    }

    /// Returns the number of messages that this reader has skipped, because retention had deleted them.
    pub fn missed(&self) -> u64 {
        self.missed
    }
}
