//! Delivering messages and hearing what became of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use windlass_core::id::JobId;
use windlass_core::job::{AttemptOutcome, Job};
use windlass_core::store::keys::QueueNo;
use windlass_core::wire::{Token, Verdict};

use super::channel::Consumer;
use super::dead_letter::TOO_MANY_DELIVERIES;
use super::declare::ready;
use super::direct_reply::REPLY_TO;
use super::error::{AmqpError, ReplyCode};
use super::frame::{HEARTBEAT, put_content, put_frame};
use super::message::{DeliveredJob, Message, is_message};
use super::method::{Method, put_deliver};
use super::session::{AmqpSession, not_open};
use super::state::{Unacked, holder};
use super::taker::{Holder, Taken, Taker};
use crate::queue::QueueHandle;
use crate::workers::inbox::{JobRequest, TakenJob};
use crate::workers::keeper::report_aside;
use crate::workers::leases::Held;

/// How a client ends a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Settlement {
    Acknowledged,
    /// Back to its place.
    Requeued,
    Rejected,
}

impl Settlement {
    /// What `basic.nack` and `basic.reject` mean.
    pub(super) fn returned(requeue: bool) -> Settlement {
        if requeue { Settlement::Requeued } else { Settlement::Rejected }
    }

    fn verdict(self, is_kept: bool) -> Verdict {
        match self {
            Settlement::Acknowledged => Verdict::Done(None),
            Settlement::Requeued => Verdict::Released,
            Settlement::Rejected => ended(is_kept, "rejected by its consumer"),
        }
    }
}

/// Whether a job goes to the dead when its consumer does not want it. Programs reject messages as a matter of routine, so those that go
/// nowhere from there are not kept.
fn is_kept(job: &Job) -> bool {
    !is_message(job) || job.is_dead_lettered()
}

fn ended(is_kept: bool, why: &str) -> Verdict {
    let why = why.to_owned();
    if is_kept { Verdict::Dead { error: why } } else { Verdict::Cancelled { reason: why } }
}

/// Reports for one queue.
type Outcomes = BTreeMap<QueueNo, (QueueHandle, Vec<(JobId, Token, Verdict)>)>;

fn add(outcomes: &mut Outcomes, queue: QueueHandle, outcome: (JobId, Token, Verdict)) {
    outcomes.entry(queue.no()).or_insert_with(|| (queue, Vec::new())).1.push(outcome);
}

/// Deliveries that the client has ended and their queues have not heard of. Those that it ends together are reported together.
#[derive(Default)]
pub(super) struct EndedDeliveries {
    outcomes: Outcomes,
    /// Channels that may have room for more messages.
    channels: BTreeSet<u16>,
}

fn report(outcomes: Outcomes) {
    for (queue, outcomes) in outcomes.into_values() {
        report_aside(&queue, outcomes);
    }
}

fn was_delivered(job: &Job) -> bool {
    job.past.as_ref().is_some_and(|past| !past.history.is_empty())
}

/// Whether a message was given back more often than its queue allows.
fn is_over_limit(job: &Job, limit: Option<u32>) -> bool {
    let returns = || {
        let attempts = job.past.iter().flat_map(|past| &past.history);
        attempts.filter(|attempt| attempt.outcome == AttemptOutcome::Released).count()
    };
    limit.is_some_and(|limit| returns() > limit as usize)
}

impl AmqpSession {
    pub(super) fn consume(
        &mut self,
        number: u16,
        (queue, tag): (&str, String),
        (no_ack, exclusive, no_wait): (bool, bool, bool),
    ) -> Result<(), AmqpError> {
        let tag =
            if tag.is_empty() { format!("amq.ctag-{:016x}", self.state.parts().chance.u64()) } else { tag };
        let channel = self.channel(number)?;
        let answers = channel.reply_consumer.as_ref().map(|consumer| &*consumer.tag);
        if channel.consumers.contains_key(&*tag) || answers == Some(&*tag) {
            let text = format!("attempt to reuse consumer tag '{tag}'");
            return Err(AmqpError::connection(ReplyCode::NOT_ALLOWED, text));
        }
        if queue == REPLY_TO {
            self.consume_replies(number, &tag, no_ack)?;
            if !no_wait {
                Method::ConsumeOk { tag }.put(&mut self.out, number);
            }
            return Ok(());
        }
        let queue = self.named_queue(number, queue)?;
        self.may_take(&queue)?;
        let (deleted, delivery_limit) = self.state.router().add_consumer(queue.name(), exclusive)?;
        if !no_wait {
            Method::ConsumeOk { tag: tag.clone() }.put(&mut self.out, number);
        }
        let channel = self.channel(number)?;
        if channel.taker.is_none() {
            let opened = channel.opened;
            let taker = Taker::start(self.holder(opened, false), (number, opened), self.taken.clone());
            self.channel(number)?.taker = Some(taker);
        }
        let channel = self.channel(number)?;
        let prefetch = channel.consumer_prefetch;
        let consumer = Consumer { queue, no_ack, prefetch, delivery_limit, unacked: 0, deleted };
        channel.consumers.insert(tag.into(), consumer);
        self.want(number, false);
        Ok(())
    }

    fn holder(&self, opened: u64, is_get: bool) -> Holder {
        let holder = holder(self.connection, opened, is_get);
        Holder::new(holder, self.broken.clone(), self.state.parts().chance.clone())
    }

    /// Has the channel take what its consumers have room for.
    fn want(&mut self, number: u16, served: bool) {
        if let Some(channel) = self.channels.get(&number)
            && let Some(taker) = &channel.taker
        {
            taker.want(channel.wanted(), served);
        }
    }

    pub(super) async fn cancel(&mut self, number: u16, tag: &str) -> Result<(), AmqpError> {
        let channel = self.channel(number)?;
        channel.reply_consumer.take_if(|consumer| consumer.tag == tag);
        let Some(consumer) = channel.consumers.remove(tag) else { return Ok(()) };
        self.want(number, false);
        self.forget_consumer(&consumer).await;
        Ok(())
    }

    /// A deleted queue has forgotten its consumers, and another one may have its name.
    pub(super) async fn forget_consumer(&self, consumer: &Consumer) {
        if !consumer.deleted.is_cancelled() {
            self.state.router().forget_consumer(consumer.queue.name()).await;
        }
    }

    /// Cancels the consumers whose queues were deleted.
    pub(super) fn cancel_lost(&mut self) {
        let mut lost = Vec::new();
        for (number, channel) in &mut self.channels {
            channel.consumers.retain(|tag, consumer| {
                let is_lost = consumer.deleted.is_cancelled();
                lost.extend(is_lost.then(|| (*number, Arc::clone(tag))));
                !is_lost
            });
        }
        for (number, tag) in lost {
            if self.greeted.hears_cancels {
                Method::Cancel { tag: tag.to_string(), no_wait: true }.put(&mut self.out, number);
            }
            self.want(number, false);
        }
    }

    pub(super) fn set_prefetch(
        &mut self,
        number: u16,
        bytes: u32,
        prefetch: u16,
        is_global: bool,
    ) -> Result<(), AmqpError> {
        if bytes != 0 {
            return Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, "prefetch_size!=0"));
        }
        // Celery raises its limit while it runs, which only a limit of the channel can follow.
        let is_shared = is_global || self.greeted.shares_prefetch;
        let channel = self.channel(number)?;
        if is_shared {
            channel.channel_prefetch = prefetch;
        } else {
            channel.consumer_prefetch = prefetch;
        }
        self.want(number, false);
        Ok(())
    }

    /// Sends messages that were taken for the consumers of a channel.
    pub(super) fn deliver(&mut self, Taken { channel: (number, opened), jobs }: Taken) {
        if self.channels.get(&number).is_none_or(|channel| channel.opened != opened) {
            // It was closed meanwhile, and its holder gives them back.
            return;
        }
        let mut outcomes = Outcomes::new();
        for TakenJob { queue, job, token, .. } in jobs {
            let Some(channel) = self.channels.get_mut(&number) else { break };
            let Some((tag, consumer)) = channel.consumer_for(queue.no()) else {
                // Cancelled meanwhile.
                add(&mut outcomes, queue, (job.id, token, Verdict::Released));
                continue;
            };
            if is_over_limit(&job, consumer.delivery_limit) {
                add(&mut outcomes, queue, (job.id, token, ended(is_kept(&job), TOO_MANY_DELIVERIES)));
                continue;
            }
            let no_ack = consumer.no_ack;
            consumer.unacked += u32::from(!no_ack);
            channel.deliveries += 1;
            let delivery = channel.deliveries;
            channel.unacked += u32::from(!no_ack);
            let message = DeliveredJob::new(&job, queue.name());
            let names = (message.exchange, message.routing_key);
            put_deliver(&mut self.out, number, (&tag, delivery, was_delivered(&job)), names);
            let content = (&*message.properties, &**message.body);
            put_content(&mut self.out, number, content, self.greeted.frame_bytes_max);
            if no_ack {
                add(&mut outcomes, queue, (job.id, token, Verdict::Done(None)));
            } else {
                self.hold((number, opened), delivery, (queue, &job, token), Some(tag));
            }
        }
        report(outcomes);
        let is_limited = self.channels.get(&number).is_some_and(|channel| channel.channel_prefetch > 0);
        if self.greeted.shares_prefetch && is_limited {
            // Celery raises its limit for each task that it puts aside until its time, but only when its event loop turns. A message that it
            // reads along with the answer to the last `basic.qos` does not turn it, and the tasks behind would wait for a second. One more
            // frame does.
            put_frame(&mut self.out, HEARTBEAT, 0, |_| {});
        }
        self.want(number, true);
    }

    fn hold(
        &self,
        (number, opened): (u16, u64),
        delivery: u64,
        (queue, job, token): (QueueHandle, &Job, Token),
        consumer: Option<Arc<str>>,
    ) {
        let holder = holder(self.connection, opened, consumer.is_none());
        let with = Unacked { consumer, is_kept: is_kept(job) };
        let held = Held { queue, id: job.id, token, holder, until: None, with };
        self.state.leases().add((self.connection, number, delivery), held);
    }

    pub(super) async fn get(&mut self, number: u16, queue: &str, no_ack: bool) -> Result<(), AmqpError> {
        let queue = self.named_queue(number, queue)?;
        self.may_take(&queue)?;
        let channel = self.channel(number)?;
        let (getter, opened) = (channel.getter.take(), channel.opened);
        let getter = getter.unwrap_or_else(|| self.holder(opened, true));
        let request = JobRequest { queues: vec![(queue.clone(), 1)], count: 1, ..JobRequest::default() };
        let taken = getter.0.take(&request, std::future::ready(())).await.pop();
        let channel = self.channel(number)?;
        channel.getter = Some(getter);
        let Some(TakenJob { job, token, .. }) = taken else {
            Method::GetEmpty { reserved: String::new() }.put(&mut self.out, number);
            return Ok(());
        };
        channel.deliveries += 1;
        let delivery = channel.deliveries;
        if no_ack {
            report_aside(&queue, vec![(job.id, token, Verdict::Done(None))]);
        } else {
            self.hold((number, opened), delivery, (queue.clone(), &job, token), None);
        }
        let Message { exchange, routing_key, properties, body } = Message::of_job(&job, queue.name());
        let (redelivered, messages) = (was_delivered(&job), ready(&queue).await?);
        Method::GetOk { delivery, redelivered, exchange, routing_key, messages }.put(&mut self.out, number);
        put_content(&mut self.out, number, (&properties, &body), self.greeted.frame_bytes_max);
        Ok(())
    }

    /// Ends a delivery, or all up to it; number 0 stands for all. In a transaction they end with its commit.
    pub(super) fn settle(
        &mut self,
        number: u16,
        (delivery, multiple): (u64, bool),
        how: Settlement,
    ) -> Result<(), AmqpError> {
        let unknown = || {
            let text = format!("unknown delivery tag {delivery}");
            AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text)
        };
        if !multiple && self.channel(number)?.transaction.is_none() {
            // Most clients end one delivery at a time.
            let ended = self.end_deliveries(number, [(delivery, how)])?;
            return if ended == 0 { Err(unknown()) } else { Ok(()) };
        }
        let first = if multiple { 0 } else { delivery };
        let last = if multiple && delivery == 0 { u64::MAX } else { delivery };
        let tags = self.unacked(number, first..=last)?;
        let known = if multiple { delivery <= self.channel(number)?.deliveries } else { !tags.is_empty() };
        if !known {
            return Err(unknown());
        }
        let settled = tags.into_iter().map(|tag| (tag, how));
        if let Some(transaction) = &mut self.channel(number)?.transaction {
            transaction.settled.extend(settled);
            return Ok(());
        }
        self.end_deliveries(number, settled).map(drop)
    }

    /// Gives back all that the client has not dealt with.
    pub(super) fn recover(&mut self, number: u16) -> Result<(), AmqpError> {
        let tags = self.unacked(number, 0..=u64::MAX)?;
        self.end_deliveries(number, tags.into_iter().map(|tag| (tag, Settlement::Requeued))).map(drop)
    }

    /// The tags in this range that the client has not dealt with.
    fn unacked(&mut self, number: u16, tags: RangeInclusive<u64>) -> Result<Vec<u64>, AmqpError> {
        let key = |tag: &u64| (self.connection, number, *tag);
        let range = key(tags.start())..=key(tags.end());
        let found: Vec<u64> = self.state.leases().range(range).map(|((_, _, tag), _)| *tag).collect();
        let transaction = self.channel(number)?.transaction.as_ref();
        let is_settled =
            |tag: &u64| transaction.is_some_and(|transaction| transaction.settled.contains_key(tag));
        Ok(found.into_iter().filter(|tag| !is_settled(tag)).collect())
    }

    /// Ends deliveries of a channel by their tags, and returns how many there were. Queues hear of it with the next
    /// [flush](AmqpSession::flush).
    pub(super) fn end_deliveries(
        &mut self,
        number: u16,
        settled: impl IntoIterator<Item = (u64, Settlement)>,
    ) -> Result<usize, AmqpError> {
        let connection = self.connection;
        let Some(channel) = self.channels.get_mut(&number) else { return Err(not_open(number)) };
        let mut leases = self.state.leases();
        let mut ended = 0;
        for (tag, how) in settled {
            let Some(Held { queue, id, token, with, .. }) = leases.take(&(connection, number, tag)) else {
                continue;
            };
            ended += 1;
            if let Some(tag) = with.consumer {
                channel.unacked = channel.unacked.saturating_sub(1);
                if let Some(consumer) = channel.consumers.get_mut(&tag) {
                    // It may be another one with the tag of a cancelled one.
                    consumer.unacked = consumer.unacked.saturating_sub(1);
                }
            }
            add(&mut self.ended.outcomes, queue, (id, token, how.verdict(with.is_kept)));
        }
        self.ended.channels.insert(number);
        Ok(ended)
    }

    /// Tells queues which deliveries have ended, and has their channels take more.
    pub(super) fn report_ended(&mut self) {
        let EndedDeliveries { outcomes, channels } = std::mem::take(&mut self.ended);
        report(outcomes);
        channels.into_iter().for_each(|number| self.want(number, false));
    }
}
