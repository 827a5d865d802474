//! Starts and cancels consumers, sets their prefetch limits, and answers `basic.get`.
//!
//! - A consumer with capacity gets a new message before a length limit or a time to live of 0 applies.
//! - `basic.get` waits up to 2 s for a message that has to be read from the disk. It is refused with 405 on a
//!   quorum queue with a single active consumer.
//! - On such a queue, a consumer with a higher priority displaces the active one once that has settled its
//!   messages.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio_util::sync::CancellationToken;
use windlass_broker::definitions::arguments::{CONSUMER_TIMEOUT, consumer_timeout_ms};
use windlass_broker::message::DeliveredJob;
use windlass_broker::queue::QueueHandle;
use windlass_broker::queue::consumers::{Acknowledgement, ConsumerId, ConsumerOptions, QueueOps};
use windlass_core::job::JobState;
use windlass_core::queue::Queue;
use windlass_core::workers::FetchedJob;

use super::deliver::{DeliveryRules, delivered_properties, was_delivered};
use super::settle::{Settlement, Unacked};
use crate::error::{AmqpError, ReplyCode, refused};
use crate::reply_addresses::REPLY_TO;
use crate::session::AmqpSession;
use crate::wire::method::Method;
use crate::wire::{FieldTable, FieldValue};

/// A consumer of a queue.
pub(crate) struct Consumer {
    /// The number of the consumer's channel.
    pub(crate) channel: u16,
    pub(crate) tag: Arc<str>,
    pub(crate) queue: QueueHandle,
    pub(crate) no_ack: bool,
    pub(super) rules: DeliveryRules,
    /// Cancelled when the consumer's queue is deleted.
    pub(crate) deleted: CancellationToken,
}

/// The fields of `basic.consume`.
#[derive(Default)]
pub(crate) struct Consume {
    pub(crate) queue: String,
    pub(crate) tag: String,
    pub(crate) no_local: bool,
    pub(crate) no_ack: bool,
    pub(crate) exclusive: bool,
    pub(crate) no_wait: bool,
    pub(crate) arguments: FieldTable,
}

/// Returns the number of ready messages in a queue, including those that are still being published.
pub(crate) async fn ready(queue: &QueueHandle) -> Result<u32, AmqpError> {
    let counts = queue.read(Queue::snapshot).await.map_err(refused)?.counts;
    let ready = counts.get(&JobState::Ready).copied().unwrap_or(0);
    Ok(u32::try_from(ready + queue.figures().published.load(Ordering::Relaxed)).unwrap_or(u32::MAX))
}

impl AmqpSession {
    pub(crate) async fn consume(&mut self, number: u16, mut request: Consume) -> Result<(), AmqpError> {
        let (queue, tag) = (std::mem::take(&mut request.queue), std::mem::take(&mut request.tag));
        let Consume { no_ack, exclusive, no_wait, .. } = request;
        let stream = self.named_stream(number, &queue)?;

        let tag =
            if tag.is_empty() { format!("amq.ctag-{:016x}", self.state.parts().rng.u64()) } else { tag };
        let channel = self.channel(number)?;
        let answers = channel.reply_consumer.as_ref().map(|consumer| &*consumer.tag);
        if channel.consumers.contains_key(&*tag) || answers == Some(&*tag) {
            let text = format!("attempt to reuse consumer tag '{tag}'");
            return Err(AmqpError::connection(ReplyCode::NOT_ALLOWED, text));
        }
        let acknowledgement = if no_ack {
            Acknowledgement::Unlimited
        } else {
            Acknowledgement::ByClient { prefetch: channel.consumer_prefetch }
        };
        if queue == REPLY_TO {
            self.read_arguments(&request)?;
            self.consume_replies(number, &tag, no_ack)?;
        } else if let Some(stream) = stream {
            self.consume_stream(number, &tag, stream, &request).await?;
        } else {
            let queue = self.named_queue(number, &queue)?;
            self.allow_consume(&queue)?;
            let priority = self.read_arguments(&request)?;
            let settings = self.state.router().settings_of(queue.name()).unwrap_or_default();
            let single_active = settings.single_active_consumer;
            // RabbitMQ accepts the flag on a quorum queue, where it has no effect.
            let exclusive = exclusive && !(single_active && settings.is_quorum());
            if single_active && exclusive {
                let text = format!(
                    "queue '{}' has x-single-active-consumer, so a consumer cannot be exclusive",
                    queue.name().as_str()
                );
                return Err(AmqpError::channel(ReplyCode::ACCESS_REFUSED, text));
            }
            let id = self.next_consumer_id(number)?;
            let (deleted, _) = self.state.router().add_consumer(queue.name(), exclusive)?;
            let options =
                ConsumerOptions { acknowledgement, priority, single_active, yields: settings.is_quorum() };
            self.state.consumers().subscribe(id, &queue, options);
            // A Celery worker does not name its connection, but its control queue has the worker's name.
            self.worker.start_consuming(queue.name().as_str().strip_suffix(".celery.pidbox"));
            let declared = self.state.router().with_table(|table| table.options(queue.name()));
            let (tag, mut rules) = (Arc::<str>::from(&*tag), DeliveryRules::of(&settings, declared));
            rules.timeout_ms = consumer_timeout_ms(&request.arguments).or(rules.timeout_ms);
            self.channel(number)?.consumers.insert(Arc::clone(&tag), id);
            self.consumers.insert(id, Consumer { channel: number, tag, queue, no_ack, rules, deleted });
        }
        if !no_wait {
            Method::ConsumeOk { tag }.put(&mut self.out, number);
        }
        Ok(())
    }

    /// Checks the arguments of a consumer and returns its priority.
    fn read_arguments(&self, request: &Consume) -> Result<i32, AmqpError> {
        let refuse = |text: String| Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        let mut priority = 0;
        for (name, value) in request.arguments.pairs() {
            match (name, value) {
                ("x-priority", FieldValue::Integer(value)) => {
                    priority = i32::try_from(value).unwrap_or(if value < 0 { i32::MIN } else { i32::MAX });
                }
                ("x-priority", _) => {
                    return refuse("invalid arg 'x-priority': it must be an integer".to_owned());
                }
                (CONSUMER_TIMEOUT, _) => {}
                _ if name.starts_with("x-stream-") => {
                    return refuse(format!(
                        "invalid arg '{name}': the queue is not a stream, so an acknowledged message \
                         cannot be read again"
                    ));
                }
                _ => self.state.log_ignored_once(name),
            }
        }
        if request.no_local {
            self.state.log_ignored_once("no-local");
        }
        Ok(priority)
    }

    pub(super) fn next_consumer_id(&mut self, number: u16) -> Result<ConsumerId, AmqpError> {
        let channel = self.channel(number)?.opened;
        self.last_serial = self.last_serial.checked_add(1).ok_or_else(|| {
            let text = "this connection has used up its consumer ids; open a new connection";
            AmqpError::connection(ReplyCode::RESOURCE_ERROR, text)
        })?;
        Ok(ConsumerId { connection: self.connection, channel, serial: self.last_serial })
    }

    pub(crate) async fn cancel(&mut self, number: u16, tag: &str) -> Result<(), AmqpError> {
        let channel = self.channel(number)?;
        channel.reply_consumer.take_if(|consumer| consumer.tag == tag);
        let Some(id) = channel.consumers.get(tag).copied() else { return Ok(()) };
        match self.stop_consumer(id) {
            Some(consumer) => self.unregister_consumer(&consumer).await,
            None => self.stop_stream_consumer(id).await,
        }
        Ok(())
    }

    /// Stops deliveries to a consumer. Messages that the client has already received stay unacknowledged and
    /// are not requeued.
    pub(super) fn stop_consumer(&mut self, id: ConsumerId) -> Option<Consumer> {
        // Send pending acknowledgements to the queue first. Otherwise the cancellation would requeue messages
        // that the client has already acknowledged.
        self.report_ended();
        let consumer = self.consumers.remove(&id)?;
        let channel = self.channels.get_mut(&consumer.channel)?;
        channel.consumers.remove(&consumer.tag);
        let received = channel.unacked.values().chain(self.unwritten.iter().map(|(_, message)| message));
        let keep =
            received.filter(|message| message.consumer == id).map(|message| (message.id, message.token));
        let mut ops = QueueOps::default();
        self.state.consumers().table().cancel(id, keep.collect(), &mut ops);
        ops.send();
        self.ended.channels.insert(id.channel);
        Some(consumer)
    }

    /// Unregisters a consumer from the router. This is skipped if its queue was deleted, because that removed
    /// the consumer already and a new queue may have the same name. A stop must not delete auto-delete
    /// queues.
    pub(crate) async fn unregister_consumer(&self, consumer: &Consumer) {
        let is_stopping = self.state.consumers().table().keeps_leases();
        if !consumer.deleted.is_cancelled() && !is_stopping {
            self.state.router().unregister_consumer(consumer.queue.name()).await;
        }
    }

    /// Cancels the consumers whose queues were deleted.
    pub(crate) fn cancel_lost(&mut self) {
        let lost = self.consumers.iter().filter(|(_, consumer)| consumer.deleted.is_cancelled());
        for id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Some(Consumer { channel, tag, .. }) = self.stop_consumer(id)
                && self.negotiated.supports_cancel_notify
            {
                Method::Cancel { tag: tag.to_string(), no_wait: true }.put(&mut self.out, channel);
            }
        }
    }

    pub(crate) fn set_prefetch(
        &mut self,
        number: u16,
        bytes: u32,
        prefetch: u16,
        is_global: bool,
    ) -> Result<(), AmqpError> {
        if bytes != 0 {
            return Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, "prefetch_size!=0"));
        }
        // Celery expects a channel-wide limit without asking for it, and raises it while its consumers run.
        // Only its deliveries show whether a client of py-amqp is Celery.
        let is_shared = is_global || self.negotiated.is_py_amqp;
        let channel = self.channel(number)?;
        if !is_global {
            channel.stream_prefetch = prefetch;
        }
        if is_shared {
            (channel.channel_prefetch, channel.may_be_celery) = (prefetch, !is_global);
            let opened = channel.opened;
            self.state.consumers().table().set_channel_prefetch(self.connection, opened, prefetch);
            if is_global {
                self.state.consumers().table().share_prefetch(self.connection, opened, true);
            }
            self.ended.channels.insert(opened);
        } else {
            channel.consumer_prefetch = prefetch;
        }
        Ok(())
    }

    pub(crate) async fn get(&mut self, number: u16, queue: &str, no_ack: bool) -> Result<(), AmqpError> {
        self.refuse_for_stream(number, queue, "basic.get")?;
        let queue = self.named_queue(number, queue)?;
        self.allow_consume(&queue)?;
        // Return an error if unacknowledged messages are at their memory limit. `basic.get` cannot wait, and
        // `basic.get-empty` would wrongly report an empty queue.
        if !no_ack && self.state.consumers().table().byte_room(self.connection, 0) == 0 {
            let text = "unacknowledged messages have reached their memory limit; acknowledge or reject \
                        messages before you get more";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        let settings = self.state.router().settings_of(queue.name()).unwrap_or_default();
        if settings.single_active_consumer && settings.is_quorum() {
            let text =
                "basic.get cannot be used on a quorum queue with x-single-active-consumer; use basic.consume";
            return Err(AmqpError::channel(ReplyCode::RESOURCE_LOCKED, text));
        }
        let rules =
            DeliveryRules::of(&settings, self.state.router().with_table(|table| table.options(queue.name())));
        let (job, message) = loop {
            let id = self.next_consumer_id(number)?;
            let Some(FetchedJob { job, held, .. }) = self.worker.fetch_one(id.worker(), &queue).await else {
                let memory = self.output_memory.body.account();
                if memory.is_short() {
                    return Err(AmqpError::channel(ReplyCode::RESOURCE_ERROR, memory.refusal().message));
                }
                Method::GetEmpty { reserved: String::new() }.put(&mut self.out, number);
                return Ok(());
            };
            let message = Unacked::new(id, queue.clone(), &job, held.lease.token, rules);
            self.state.consumers().table().add_get(id, queue.clone(), message.bytes);
            if !rules.is_over_limit(&job) {
                break (job, message);
            }
            self.ended.push(message, Settlement::Requeued);
            self.report_ended();
        };
        let messages = ready(&queue).await?;
        let channel = self.channel(number)?;
        channel.deliveries += 1;
        let (delivery, redelivered) = (channel.deliveries, was_delivered(&job));
        let delivered = DeliveredJob::new(&job, queue.name());
        let (exchange, routing_key) = (delivered.exchange.to_owned(), delivered.routing_key.to_owned());
        Method::GetOk { delivery, redelivered, exchange, routing_key, messages }.put(&mut self.out, number);
        let properties =
            delivered_properties(&delivered.properties, &job, rules, self.negotiated.frame_bytes_max);
        self.put_delivered((number, delivery), &properties, delivered.body);
        self.hold(number, delivery, message, no_ack);
        Ok(())
    }
}
