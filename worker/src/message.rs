//! Publishes messages by topic, and subscribes queues to topics.

use std::time::Duration;

use serde::Serialize;
use tokio::sync::mpsc;
use windlass_protocol::id::JobId;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::Compare;
use windlass_protocol::requests::{
    Publish, PublishMany, Published, PublishedMany, Subscribe, TOPIC_EXCHANGE,
};
use windlass_protocol::routing::check_topic;
use windlass_protocol::time::millis;

use crate::client::{Client, Hooks};
use crate::context::JobCtx;
use crate::error::Error;
use crate::job::{IntoJob, Job, new_id};
use crate::spans::Span;
use crate::verdict::Verdict;
use crate::worker::{RunningWorker, WorkerBuilder};

/// The temporary queue of a [`Tail`] is deleted if its subscription is not renewed for this long.
const TAIL_EXPIRES: Duration = Duration::from_secs(60);
/// Maximum number of messages that a [`Tail`] buffers until [`Tail::next`] is called.
const TAIL_MESSAGES: u32 = 64;

/// A message with options, for [`Client::publish_message`].
///
/// ```
/// use windlass_worker::{Job, Message};
/// let message = Message::new("orders.eu.created", &serde_json::json!({"order": 7}))?.must_route();
/// let job = Job::raw("picture", windlass_worker::Payload::json("1")).header("room", "12");
/// let picture = Message::of("cam.7", job);
/// # Ok::<(), windlass_worker::Error>(())
/// ```
#[derive(Debug, Clone)]
#[must_use = "a message does nothing until it is published"]
pub struct Message {
    exchange: Option<String>,
    topic: String,
    job: Job,
    must_route: bool,
    key: Option<String>,
}

impl Message {
    /// Creates a message whose payload is serialised as JSON. The topic is also used as the job kind.
    ///
    /// # Errors
    /// Returns [`Error::Encode`] if the payload cannot be serialised as JSON.
    pub fn new<T: Serialize + ?Sized>(topic: impl Into<String>, payload: &T) -> Result<Message, Error> {
        let topic = topic.into();
        let job = Job::new(topic.clone(), payload)?;
        Ok(Message::of(topic, job))
    }

    /// Creates a message from a job, with the job's kind and options. The job's queue is ignored, and its
    /// idempotency key counts as that of the [message](Message::idempotency_key).
    pub fn of(topic: impl Into<String>, job: impl IntoJob) -> Message {
        Message { exchange: None, topic: topic.into(), job: Job::of(job), must_route: false, key: None }
    }

    /// Sets the exchange to publish to. Defaults to `amq.topic`.
    pub fn exchange(mut self, name: impl Into<String>) -> Message {
        self.exchange = Some(name.into());
        self
    }

    /// Makes publishing fail if the message is not routed to any queue. By default such a message is dropped.
    pub fn must_route(mut self) -> Message {
        self.must_route = true;
        self
    }

    /// Derives the message's id from a key such as `order-42`, the exchange and the topic. Publishing the
    /// same key again does not create a second job in any queue. The HTTP API derives the same id from its
    /// `Idempotency-Key` header. This key replaces any id or key of the message's job. By default a message
    /// has no key.
    ///
    /// Outside a handler, the server refuses a key whose message is still in a queue with another payload.
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Message {
        let key = key.into();
        // The job validates the key.
        (self.job, self.key) = (self.job.idempotency_key(&key), Some(key));
        self
    }

    /// Runs the hooks on the message's job and validates it.
    pub(crate) fn into_publish(self, client: Option<&Client>) -> Result<Publish, Error> {
        let Message { exchange, topic: routing_key, job, must_route, key } = self;
        let job = client.map_or(&Hooks::default(), Client::hooks).apply(job)?;
        let key = key.or_else(|| job.key.clone());
        let (_, mut job) = job.into_parts()?;
        if let Some(key) = key {
            // This must match how the HTTP API derives the id of a message.
            let exchange = exchange.as_deref().unwrap_or(TOPIC_EXCHANGE);
            job.id = Some(JobId::derived(format!("key of {exchange} {routing_key} {key}")));
        }
        Client::allow_other_payload(client, &mut job);
        Ok(Publish { exchange, routing_key, job, must_route })
    }
}

impl Client {
    /// Publishes a payload under a topic, such as `orders.eu.created`. Every queue that has
    /// [subscribed](Client::subscribe) to the topic gets a job whose kind is the topic.
    ///
    /// Returns once the message is stored durably. It is stored either in all of these queues or in none.
    ///
    /// # Errors
    /// Returns [`Error::Encode`] if the payload cannot be serialised, and the errors of [`Client::enqueue`].
    pub async fn publish<T: Serialize + ?Sized>(
        &self,
        topic: impl Into<String>,
        payload: &T,
    ) -> Result<Published, Error> {
        self.publish_message(Message::new(topic, payload)?).await
    }

    /// Like [`Client::publish`], but for a [`Message`] with options.
    ///
    /// # Errors
    /// Returns the errors of [`Client::publish`]. Also returns [`Error::Server`] if the exchange does not
    /// exist, or if [`must_route`](Message::must_route) is set and no queue gets the message.
    pub async fn publish_message(&self, message: Message) -> Result<Published, Error> {
        let mut message = message.into_publish(Some(self))?;
        message.job.id.get_or_insert_with(new_id);
        let span = Span::enqueue(&message.routing_key, &mut message.job);
        let published = self.call_to_publish(message).await;
        span.end(published.as_ref().err());
        published
    }

    /// Publishes up to 10,000 messages of at most 16 MiB together. Either all of them are stored or none is.
    /// If one has [`must_route`](Message::must_route), all must be routed.
    ///
    /// # Errors
    /// Returns the errors of [`Client::publish_message`], and [`Error::Invalid`] if the messages name
    /// different exchanges.
    pub async fn publish_many(
        &self,
        messages: impl IntoIterator<Item = Message>,
    ) -> Result<PublishedMany, Error> {
        let mut many =
            PublishMany { exchange: None, routing_keys: Vec::new(), jobs: Vec::new(), must_route: false };
        let mut spans = Vec::new();
        for message in messages {
            let Publish { exchange, routing_key, mut job, must_route } = message.into_publish(Some(self))?;
            if !many.jobs.is_empty() && exchange != many.exchange {
                return Err(Error::Invalid(
                    "messages that are published together must have the same exchange".to_owned(),
                ));
            }
            if job.id.is_some_and(|id| id.time().is_some()) {
                job.meta_mut().envelope.compare = Some(Compare::Id);
            }
            job.id.get_or_insert_with(new_id);
            spans.push(Span::enqueue(&routing_key, &mut job));
            (many.exchange, many.must_route) = (exchange, many.must_route || must_route);
            many.routing_keys.push(routing_key);
            many.jobs.push(job);
        }
        if many.jobs.is_empty() {
            return Ok(PublishedMany::default());
        }
        let published = self.call_to_publish(many).await;
        spans.into_iter().for_each(|span| span.end(published.as_ref().err()));
        published
    }

    /// Sets the topics that a queue is subscribed to, and creates the queue if it does not exist. In a topic
    /// pattern, `*` matches one word and `#` matches any number of words. An empty list unsubscribes the
    /// queue.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn subscribe<T: Into<String>>(
        &self,
        queue: &str,
        topics: impl IntoIterator<Item = T>,
    ) -> Result<(), Error> {
        self.subscribe_where(queue, topics, "").await
    }

    /// Like [`Client::subscribe`], but only for messages that match a filter such as `args.total>100`. The
    /// filter can test the kind, tags, headers, priority and payload.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] if the filter is
    /// invalid.
    pub async fn subscribe_where<T: Into<String>>(
        &self,
        queue: &str,
        topics: impl IntoIterator<Item = T>,
        filter: &str,
    ) -> Result<(), Error> {
        let (queue, topics) = (QueueName::new(queue)?, topics.into_iter().map(Into::into).collect());
        let wanted =
            Subscribe { queue, topics, filter: filter.to_owned(), expires_ms: None, keep_others: false };
        self.call(wanted).await.map(drop)
    }

    /// Like [`Client::subscribe_where`], but the queue keeps its other topics, whose number is returned. Use
    /// it when a worker starts, so that an old release does not remove the topics of a new one.
    ///
    /// # Errors
    /// Returns the errors of [`Client::subscribe_where`], and [`Error::Server`] if there is no topic.
    pub async fn add_topics<T: Into<String>>(
        &self,
        queue: &str,
        topics: impl IntoIterator<Item = T>,
        filter: &str,
    ) -> Result<u64, Error> {
        let (queue, topics) = (QueueName::new(queue)?, topics.into_iter().map(Into::into).collect());
        let wanted =
            Subscribe { queue, topics, filter: filter.to_owned(), expires_ms: None, keep_others: true };
        Ok(self.call(wanted).await?.count)
    }
}

/// Receives copies of messages as they are published, without affecting their delivery to other queues.
/// Created by [`WorkerBuilder::tail`].
#[derive(Debug)]
pub struct Tail {
    messages: mpsc::Receiver<JobCtx>,
    worker: RunningWorker,
    refusal: Option<Error>,
}

impl Tail {
    /// Waits for the next message. Returns `None` if the server has rejected the connection;
    /// [`Tail::refusal`] then returns the reason.
    pub async fn next(&mut self) -> Option<JobCtx> {
        tokio::select! {
            // The message channel may close before the worker's error is available. A closed channel
            // therefore only disables this branch, and the other branch stores the error and returns `None`.
            Some(message) = self.messages.recv() => Some(message),
            end = self.worker.ended() => {
                self.refusal = end.err().or(self.refusal.take());
                None
            }
        }
    }

    /// Returns the error that ended the stream of messages, if any.
    pub fn refusal(&self) -> Option<&Error> {
        self.refusal.as_ref()
    }
}

impl WorkerBuilder {
    /// Subscribes a queue to topics, and takes jobs from that queue. See [`Client::subscribe`]. Each message
    /// goes to one of the queue's workers. Handlers can be registered for a topic pattern with `*` and `#`
    /// instead of an exact kind.
    ///
    /// ```no_run
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), windlass_worker::Error> {
    /// use windlass_worker::Worker;
    /// Worker::builder("127.0.0.1:7421")
    ///     .subscription("billing", ["orders.*.created"])
    ///     .handle("orders.*.created", async |order: u64| println!("order {order}"))
    ///     .build()
    ///     .run()
    ///     .await
    /// # }
    /// ```
    pub fn subscription<T: Into<String>>(
        self,
        queue: impl AsRef<str>,
        topics: impl IntoIterator<Item = T>,
    ) -> WorkerBuilder {
        let topics = topics.into_iter().map(Into::into).collect();
        self.subscribed(queue.as_ref(), topics, None)
    }

    /// Starts a [`Tail`] that receives all messages with these topics. It uses a temporary queue, which is
    /// deleted a minute after the `Tail` is dropped.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if a topic is not a valid pattern, and the errors of
    /// [`Worker::start`](crate::Worker::start).
    pub fn tail<T: Into<String>>(self, topics: impl IntoIterator<Item = T>) -> Result<Tail, Error> {
        let queue = format!("tail-{}", new_id());
        let topics: Vec<String> = topics.into_iter().map(Into::into).collect();
        // Validate the topics here, because the subscription runs in the background, where an error would
        // only be logged.
        for topic in &topics {
            check_topic(topic).map_err(|error| Error::Invalid(error.to_string()))?;
        }
        let (sender, messages) = mpsc::channel(TAIL_MESSAGES as usize);
        let seen = move |job: JobCtx| {
            let sender = sender.clone();
            async move {
                match sender.send(job).await {
                    Ok(()) => Verdict::done(),
                    Err(_) => Verdict::cancel("the tail was closed"),
                }
            }
        };
        // A concurrency of 1 preserves the order of the messages.
        let worker =
            self.subscribed(&queue, topics, Some(millis(TAIL_EXPIRES))).concurrency(1).handle("#", seen);
        Ok(Tail { messages, worker: worker.build().start()?, refusal: None })
    }
}
