//! Settles deliveries: handles acknowledgements and rejections, and requeues messages when a channel closes.
//!
//! An acknowledgement on a closed channel is ignored, because the close has already requeued the message.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use windlass_broker::dead_letter::TOO_MANY_DELIVERIES;
use windlass_broker::dropped::DropReason;
use windlass_broker::message::is_message;
use windlass_broker::queue::consumers::{ConsumerId, Delivery, QueueOps};
use windlass_broker::queue::{Op, QueueHandle, next_request};
use windlass_core::id::JobId;
use windlass_core::job::Job;
use windlass_core::queue::{Command, Length};
use windlass_core::routing::DelayedRetry;
use windlass_core::store::keys::QueueNo;
use windlass_core::time::Mono;
use windlass_core::wire::{Token, Verdict};

use super::deliver::DeliveryRules;
use crate::error::{AmqpError, ReplyCode};
use crate::session::channel::Channel;
use crate::session::{AmqpSession, not_open};

/// How a client settles a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settlement {
    Acknowledged,
    /// The message returns to its position in the queue, unless it has reached the delivery limit.
    Requeued,
    /// Like `Requeued`, but sent as `basic.nack`, which a queue with delayed retries does not count as a
    /// failure.
    Returned,
    Rejected,
    /// The connection was lost through no fault of the client, so the delivery does not count.
    Interrupted,
    /// The message was not sent, and waits in its queue for this many milliseconds.
    Postponed(u64),
}

/// The deliveries that one acknowledgement or rejection refers to.
#[derive(Clone, Copy)]
pub(crate) enum Tags {
    One(u64),
    /// All deliveries up to and including this tag. The tag 0 means all deliveries of the channel.
    UpTo(u64),
}

impl Tags {
    pub(crate) fn new(delivery: u64, multiple: bool) -> Tags {
        if multiple { Tags::UpTo(delivery) } else { Tags::One(delivery) }
    }
}

/// A delivered message that has not been settled.
pub(crate) struct Unacked {
    pub(crate) consumer: ConsumerId,
    queue: QueueHandle,
    pub(crate) id: JobId,
    pub(crate) token: Token,
    /// The size of the message's job, in bytes.
    pub(crate) bytes: u64,
    /// Whether the message is kept as a dead job if the consumer rejects it. Applications reject messages
    /// routinely, so a rejected message is kept only if it has a dead-letter exchange.
    is_kept: bool,
    /// Whether the message has reached the delivery limit.
    is_last: bool,
    /// Whether that limit is the default of a quorum queue, at which the message is always kept.
    has_default_limit: bool,
    /// The delayed retries of the queue, and how often the message has been given back.
    retry: Option<(DelayedRetry, u64)>,
    /// The queue's `x-consumer-timeout`, and when it ends for this delivery.
    pub(super) timeout_ms: Option<u64>,
    pub(crate) deadline: Option<Mono>,
}

impl Unacked {
    pub(super) fn new(
        consumer: ConsumerId,
        queue: QueueHandle,
        job: &Job,
        token: Token,
        rules: DeliveryRules,
    ) -> Unacked {
        let is_kept = !is_message(job) || job.is_dead_lettered();
        let is_last = rules.is_last_delivery(job);
        let retry = rules.delayed_retry.map(|retry| (retry, job.returns()));
        let (id, bytes, timeout_ms) = (job.id, job.weight() as u64, rules.timeout_ms);
        Unacked {
            consumer,
            queue,
            id,
            token,
            bytes,
            is_kept,
            is_last,
            has_default_limit: rules.has_default_limit,
            retry,
            timeout_ms,
            deadline: None,
        }
    }

    fn verdict(&self, how: Settlement) -> Verdict {
        let is_failure = how != Settlement::Returned || self.retry.is_none();
        let why = match how {
            Settlement::Acknowledged => return Verdict::Done(None),
            Settlement::Interrupted => return Verdict::Snooze { ms: 0 },
            Settlement::Postponed(ms) => return Verdict::Snooze { ms },
            Settlement::Rejected => "rejected by its consumer".to_owned(),
            _ if self.is_last && is_failure => TOO_MANY_DELIVERIES.to_owned(),
            _ => {
                let delay = self.retry.and_then(|(retry, returns)| retry.delay_ms(is_failure, returns));
                // Only a snooze does not count for the delivery limit.
                return match is_failure {
                    true => delay.map_or(Verdict::Released, |ms| Verdict::Throttle { ms }),
                    false => Verdict::Snooze { ms: delay.unwrap_or(0) },
                };
            }
        };
        let is_kept = self.is_kept || self.has_default_limit && how != Settlement::Rejected;
        if is_kept { Verdict::Dead { error: why } } else { Verdict::Cancelled { reason: why } }
    }
}

type Outcome = (JobId, Token, Verdict);

/// Settled deliveries that have not been reported to their queues yet. They are reported in batches.
#[derive(Default)]
pub(crate) struct EndedDeliveries {
    outcomes: BTreeMap<QueueNo, (QueueHandle, Vec<Outcome>)>,
    released: BTreeMap<ConsumerId, Length>,
    /// The channels whose prefetch limits may now allow more deliveries, identified by [`Channel::opened`].
    pub(crate) channels: BTreeSet<u64>,
    /// Whether bytes were released, so that the connection's byte limits may allow more deliveries.
    pub(super) frees_bytes: bool,
}

impl EndedDeliveries {
    pub(crate) fn push(&mut self, message: Unacked, how: Settlement) {
        let outcome = (message.id, message.token, message.verdict(how));
        let released = self.released.entry(message.consumer).or_default();
        *released = *released + Length { jobs: 1, bytes: message.bytes };
        self.channels.insert(message.consumer.channel);
        self.outcomes
            .entry(message.queue.no())
            .or_insert_with(|| (message.queue, Vec::new()))
            .1
            .push(outcome);
    }
}

impl AmqpSession {
    /// Settles deliveries. In a transaction, this takes effect at the commit.
    pub(crate) fn settle(&mut self, number: u16, settled: Tags, how: Settlement) -> Result<(), AmqpError> {
        let (Tags::One(delivery) | Tags::UpTo(delivery)) = settled;
        let multiple = matches!(settled, Tags::UpTo(_));
        let unknown = || {
            let text = format!("unknown delivery tag {delivery}");
            AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text)
        };
        if !multiple && self.channel(number)?.transaction.is_none() {
            // Fast path: most clients settle one delivery at a time.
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

    /// Requeues all messages that the client has not acknowledged or rejected.
    pub(crate) fn recover(&mut self, number: u16) -> Result<(), AmqpError> {
        let tags = self.unacked(number, 0..=u64::MAX)?;
        self.end_deliveries(number, tags.into_iter().map(|tag| (tag, Settlement::Requeued))).map(drop)
    }

    /// Returns the delivery tags in this range that the client has not acknowledged or rejected.
    fn unacked(&mut self, number: u16, tags: RangeInclusive<u64>) -> Result<Vec<u64>, AmqpError> {
        let channel = &*self.channel(number)?;
        let transaction = channel.transaction.as_ref();
        let is_settled =
            |tag: &u64| transaction.is_some_and(|transaction| transaction.settled.contains_key(tag));
        let of_streams = channel.unacked_of_streams.range(tags.clone()).map(|(tag, _)| *tag);
        let all = channel.unacked.range(tags).map(|(tag, _)| *tag).chain(of_streams);
        Ok(all.filter(|tag| !is_settled(tag)).collect())
    }

    /// Settles the deliveries with the given tags, and returns how many existed. The next
    /// [flush](AmqpSession::flush) reports them.
    pub(crate) fn end_deliveries(
        &mut self,
        number: u16,
        settled: impl IntoIterator<Item = (u64, Settlement)>,
    ) -> Result<usize, AmqpError> {
        let Some(channel) = self.channels.get_mut(&number) else { return Err(not_open(number)) };
        let mut ended = 0;
        for (tag, how) in settled {
            if let Some(mut message) = channel.unacked.remove(&tag) {
                self.unacked_count -= 1;
                if how != Settlement::Acknowledged && !message.is_kept {
                    // The queue may have got its dead-letter exchange after the message had arrived.
                    let settings = self.state.router().settings_of(message.queue.name());
                    message.is_kept = settings.is_some_and(|settings| settings.dead_letter.is_some());
                }
                self.ended.push(message, how);
                ended += 1;
            } else if let Some(id) = channel.unacked_of_streams.remove(&tag) {
                self.stream_consumers.entry(id).and_modify(|consumer| consumer.credit += 1);
                ended += 1;
            }
        }
        Ok(ended)
    }

    /// Reports the settled deliveries to their queues, and wakes the consumers that have credit again.
    pub(crate) fn report_ended(&mut self) {
        if self.ended.channels.is_empty() && !self.ended.frees_bytes {
            return;
        }
        let EndedDeliveries { outcomes, released, channels, .. } = std::mem::take(&mut self.ended);
        let mut ops = QueueOps::default();
        let mut table = self.state.consumers().table();
        released.into_iter().for_each(|(consumer, messages)| table.release(consumer, messages));
        // Add the wake-ups before the reports. Each queue's batch is sent in the order of its first
        // operation, so this preserves the fair order of the wake-ups. It is safe, because a queue applies
        // all operations in a batch before it delivers any message.
        table.wake(self.connection, &channels, &mut ops);
        drop(table);
        for (queue, outcomes) in outcomes.into_values() {
            let is_dropped = |(.., verdict): &&Outcome| matches!(verdict, Verdict::Cancelled { reason } if reason == TOO_MANY_DELIVERIES);
            let dropped = outcomes.iter().filter(is_dropped).count() as u64;
            if dropped > 0 {
                let detail = format!("queue {}: a message exceeded the delivery limit", queue.name());
                self.state.router().dropped().record(DropReason::DeliveryLimit, dropped, detail);
            }
            ops.push(&queue, Op::Tell(Command::Report { reply: next_request(), outcomes }));
        }
        ops.send();
    }

    /// Ends the consumers without counting their deliveries or deleting their auto-delete queues.
    pub(crate) fn interrupt(&mut self) {
        self.flush();
        for id in self.consumers.keys().copied().collect::<Vec<_>>() {
            if let Some(consumer) = self.stop_consumer(id).filter(|it| !it.deleted.is_cancelled()) {
                self.state.router().forget_consumer(consumer.queue.name());
            }
        }
        for message in self.channels.values_mut().flat_map(|it| std::mem::take(&mut it.unacked).into_values())
        {
            self.ended.push(message, Settlement::Interrupted);
        }
        self.unacked_count = 0;
        self.report_ended();
    }

    /// Returns the messages of a channel that the server is about to close. They are not the cause, so only
    /// the delivery with the tag `failed` counts for the delivery limit.
    pub(crate) fn return_uncounted(&mut self, number: u16, failed: Option<u64>) {
        // A publish after the report would make a queue deliver the messages to this channel again.
        self.flush();
        let Some(channel) = self.channels.get_mut(&number) else { return };
        let unsent = self.state.consumers().table().take_deliveries(self.connection, channel.opened);
        for Delivery { consumer: id, job, token } in unsent {
            if let Some(consumer) = self.consumers.get(&id) {
                let message = Unacked::new(id, consumer.queue.clone(), &job, token, consumer.rules);
                self.ended.push(message, Settlement::Interrupted);
            }
        }
        self.unacked_count -= channel.unacked.len();
        for (tag, message) in std::mem::take(&mut channel.unacked) {
            self.ended.push(
                message,
                if failed == Some(tag) { Settlement::Requeued } else { Settlement::Interrupted },
            );
        }
    }

    /// Requeues the messages of closed channels without counting an attempt, and stops deliveries to these
    /// channels.
    pub(crate) fn return_messages(&mut self, channels: &mut [Channel]) {
        let is_stopping = self.state.consumers().table().keeps_leases();
        self.unacked_count -= channels.iter().map(|channel| channel.unacked.len()).sum::<usize>();
        for channel in channels.iter_mut().filter(|_| !is_stopping) {
            let unacked = std::mem::take(&mut channel.unacked).into_values();
            let mut suspected = BTreeSet::new();
            for message in unacked.filter(|message| message.is_last || message.retry.is_some()) {
                // Prefetched messages reach the delivery limit together with one that crashes their consumer.
                // Only its oldest one is removed; the others get another delivery.
                let is_spared = message.is_last && !suspected.insert(message.consumer);
                self.ended
                    .push(message, if is_spared { Settlement::Interrupted } else { Settlement::Requeued });
            }
        }
        self.report_ended();
        let closed: BTreeSet<u64> = channels.iter().map(|channel| channel.opened).collect();
        // A client discards deliveries on a closed channel, so unsent `no_ack` messages must not count as
        // done.
        self.unwritten.retain(|(_, message)| !closed.contains(&message.consumer.channel));
        let mut ops = QueueOps::default();
        self.state.consumers().table().close_channels(self.connection, &closed, &mut ops);
        ops.send();
        self.ended.frees_bytes = true;
    }
}
