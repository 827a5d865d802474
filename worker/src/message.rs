//! Messages: published by topic, they reach every queue that wants the topic.

use std::time::Duration;

use serde::Serialize;
use tokio::sync::mpsc;
use windlass_core::id::QueueName;
use windlass_core::requests::{Publish, Published, Request, Subscribe};
use windlass_core::routing::check_topic;
use windlass_core::time::millis;

use crate::client::Client;
use crate::context::JobCtx;
use crate::error::Error;
use crate::job::{IntoJob, Job, new_id};
use crate::verdict::Verdict;
use crate::worker::{RunningWorker, WorkerBuilder};

/// How long the queue of a [`Tail`] stays after its last sign of life.
const TAIL_EXPIRES: Duration = Duration::from_secs(60);
/// Messages that a [`Tail`] holds while nobody asks for them.
const TAIL_MESSAGES: u32 = 64;

/// A message with options.
///
/// ```
/// use windlass_worker::{Job, Message};
/// let message = Message::new("orders.eu.created", &serde_json::json!({"order": 7}))?.must_route();
/// let picture = Message::of("cam.7", Job::raw("picture", windlass_worker::Payload::json("1")).header("room", "12"));
/// # Ok::<(), windlass_worker::Error>(())
/// ```
#[derive(Debug, Clone)]
#[must_use = "a message does nothing until it is published"]
pub struct Message {
    exchange: Option<String>,
    topic: String,
    job: Job,
    must_route: bool,
}

impl Message {
    /// A message with a payload as JSON. Its kind is the topic.
    ///
    /// # Errors
    /// [`Error::Encode`] when the payload cannot be written as JSON.
    pub fn new<T: Serialize + ?Sized>(topic: impl Into<String>, payload: &T) -> Result<Message, Error> {
        let topic = topic.into();
        let job = Job::new(topic.clone(), payload)?;
        Ok(Message::of(topic, job))
    }

    /// Publishes a job, with its options and its kind; the queue of the job does not count.
    pub fn of(topic: impl Into<String>, job: impl IntoJob) -> Message {
        Message { exchange: None, topic: topic.into(), job: Job::of(job), must_route: false }
    }

    /// Where it is published. Defaults to `amq.topic`.
    pub fn exchange(mut self, name: impl Into<String>) -> Message {
        self.exchange = Some(name.into());
        self
    }

    /// Fails when no queue gets it. Defaults to dropping it.
    pub fn must_route(mut self) -> Message {
        self.must_route = true;
        self
    }

    fn into_request(self) -> Result<Request, Error> {
        let (_, mut job) = self.job.into_parts()?;
        job.id.get_or_insert_with(new_id);
        let Message { exchange, topic: routing_key, must_route, .. } = self;
        Ok(Request::Publish(Box::new(Publish { exchange, routing_key, job, must_route })))
    }
}

impl Client {
    /// Publishes a payload under a topic, such as `orders.eu.created`: every queue that has [subscribed](Client::subscribe) to it gets a job
    /// of that kind. Returns when the message is durable for all of them; it is in all or in none.
    ///
    /// # Errors
    /// As [`Client::enqueue`]; [`Error::Encode`].
    pub async fn publish<T: Serialize + ?Sized>(
        &self,
        topic: impl Into<String>,
        payload: &T,
    ) -> Result<Published, Error> {
        self.publish_message(Message::new(topic, payload)?).await
    }

    /// The same with options.
    ///
    /// # Errors
    /// As [`Client::publish`]; [`Error::Server`] when the exchange does not exist, or when no queue gets a message that must be routed.
    pub async fn publish_message(&self, message: Message) -> Result<Published, Error> {
        self.ask(message.into_request()?, "publish").await
    }

    /// Sets the topics of which a queue gets messages, and creates the queue if it does not exist. `*` stands for one word, `#` for any
    /// number. Without topics it gets no more.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name.
    pub async fn subscribe<T: Into<String>>(
        &self,
        queue: &str,
        topics: impl IntoIterator<Item = T>,
    ) -> Result<(), Error> {
        self.subscribe_where(queue, topics, "").await
    }

    /// The same for messages that match a filter, such as `args.total>100`. It looks at kind, tags, headers, priority and the payload.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name, [`Error::Server`] for a bad filter.
    pub async fn subscribe_where<T: Into<String>>(
        &self,
        queue: &str,
        topics: impl IntoIterator<Item = T>,
        filter: &str,
    ) -> Result<(), Error> {
        let (queue, topics) = (QueueName::new(queue)?, topics.into_iter().map(Into::into).collect());
        let wanted = Subscribe { queue, topics, filter: filter.to_owned(), expires_ms: None };
        self.ask::<u64>(Request::Subscribe(wanted), "subscribe").await.map(drop)
    }
}

/// Messages as they are published, for whoever looks on: other queues get them all the same. Made by [`WorkerBuilder::tail`].
#[derive(Debug)]
pub struct Tail {
    messages: mpsc::Receiver<JobCtx>,
    worker: RunningWorker,
    refusal: Option<Error>,
}

impl Tail {
    /// The next message; `None` when the server does not want this worker, for the reason that [`Tail::refusal`] has.
    pub async fn next(&mut self) -> Option<JobCtx> {
        tokio::select! {
            // The messages may end before the reason is known.
            Some(message) = self.messages.recv() => Some(message),
            end = self.worker.ended() => {
                self.refusal = end.err().or(self.refusal.take());
                None
            }
        }
    }

    /// Why there are no more messages.
    #[must_use]
    pub fn refusal(&self) -> Option<&Error> {
        self.refusal.as_ref()
    }
}

impl WorkerBuilder {
    /// Subscribes a queue to topics and takes jobs from it; see [`Client::subscribe`]. All workers of the queue share its messages. A
    /// handler may be for a topic with `*` and `#`, too.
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

    /// Starts to look on at all messages of some topics. Their queue is temporary: it is deleted a minute after the [`Tail`] is dropped.
    ///
    /// # Errors
    /// As [`Worker::start`](crate::Worker::start), and [`Error::Invalid`] for a topic that is not a valid pattern.
    pub fn tail<T: Into<String>>(self, topics: impl IntoIterator<Item = T>) -> Result<Tail, Error> {
        let queue = format!("tail-{}", new_id());
        let topics: Vec<String> = topics.into_iter().map(Into::into).collect();
        // The subscription is made in the background, where a refusal would only be logged.
        for topic in &topics {
            check_topic(topic).map_err(|error| Error::Invalid(error.to_string()))?;
        }
        let (tell, messages) = mpsc::channel(TAIL_MESSAGES as usize);
        let seen = move |job: JobCtx| {
            let tell = tell.clone();
            async move {
                match tell.send(job).await {
                    Ok(()) => Verdict::done(),
                    Err(_) => Verdict::cancel("nobody looks any more"),
                }
            }
        };
        // One at a time, so that the order stays.
        let worker =
            self.subscribed(&queue, topics, Some(millis(TAIL_EXPIRES))).concurrency(1).handle("#", seen);
        Ok(Tail { messages, worker: worker.build().start()?, refusal: None })
    }
}
