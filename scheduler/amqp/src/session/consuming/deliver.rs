//! Copies deliveries to the connection's output buffer, no faster than the socket can send them.

use std::borrow::Cow;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use windlass_broker::message::{DeliveredJob, Properties, due};
use windlass_broker::queue::consumers::Delivery;
use windlass_broker::routing::QueueSettings;
use windlass_core::id::QueueName;
use windlass_core::job::amqp::{HEADERS, fields};
use windlass_core::job::{AttemptOutcome, Job};
use windlass_core::routing::{DeclaredOptions, DelayedRetry};
use windlass_core::time::Timestamp;

use super::settle::{Settlement, Unacked};
use crate::session::AmqpSession;
use crate::session::celery::task_id;
use crate::wire::frame::{HEARTBEAT, OVERHEAD, put_frame};
use crate::wire::method::{Deliver, put_deliver};
use crate::wire::{FieldTable, FieldTableBuilder};

/// Deliveries are added to the output buffer only while it holds fewer bytes than this. The value is well
/// below the size at which the connection stops reading, so acknowledgements are still read during a stream
/// of small deliveries.
pub(crate) const DELIVERY_BUFFER_BYTES: usize = 128 * 1024;
/// The size of a content header frame without its properties.
const CONTENT_HEADER_BYTES: usize = OVERHEAD + 12;
/// The header in which a quorum queue reports how many times a message was requeued.
const DELIVERY_COUNT: &str = "x-delivery-count";

/// The queue settings that apply to redelivered messages.
#[derive(Debug, Clone, Copy)]
pub(super) struct DeliveryRules {
    /// How many times a message may be requeued, or `None` for no limit.
    limit: Option<u32>,
    /// Whether no user has chosen the limit, so that it must not discard a message.
    pub(super) has_default_limit: bool,
    /// Whether redelivered messages get the header `x-delivery-count`.
    has_count: bool,
    pub(super) delayed_retry: Option<DelayedRetry>,
    pub(super) timeout_ms: Option<u64>,
}

impl DeliveryRules {
    pub(super) fn of(settings: &QueueSettings, options: DeclaredOptions) -> DeliveryRules {
        let (limit, delayed_retry) = (settings.effective_delivery_limit(), options.delayed_retry);
        DeliveryRules {
            limit,
            has_default_limit: settings.delivery_limit.is_none(),
            has_count: settings.is_quorum(),
            delayed_retry,
            timeout_ms: options.consumer_timeout_ms,
        }
    }

    /// Returns whether requeueing the message again would exceed the delivery limit.
    pub(super) fn is_last_delivery(self, job: &Job) -> bool {
        self.limit.is_some_and(|limit| job.returns() >= limit.into())
    }

    /// Returns whether the message has already exceeded the delivery limit. This happens if the limit was
    /// lowered, or the message was requeued before it had been sent. A dead job that is retried gets one more
    /// delivery.
    pub(super) fn is_over_limit(self, job: &Job) -> bool {
        let last = job.past.as_ref().and_then(|past| past.history.last());
        self.limit.is_some_and(|limit| job.returns() > limit.into())
            && last.is_none_or(|attempt| attempt.outcome != AttemptOutcome::Failed)
    }
}

/// Returns when a message in one of Dramatiq's delay queues is due.
fn dramatiq_eta(body: &[u8]) -> Option<Timestamp> {
    serde_json::from_slice::<serde_json::Value>(body).ok()?["options"]["eta"].as_u64().map(Timestamp)
}

pub(super) fn was_delivered(job: &Job) -> bool {
    job.past.as_ref().is_some_and(|past| !past.history.is_empty())
}

/// Returns the properties to deliver, adding `x-delivery-count` if the message was requeued in a quorum
/// queue. The header is omitted if the properties would no longer fit into a frame.
pub(super) fn delivered_properties<'a>(
    properties: &'a [u8],
    job: &Job,
    rules: DeliveryRules,
    frame_bytes_max: usize,
) -> Cow<'a, [u8]> {
    let count = if rules.has_count { job.returns() } else { 0 };
    if count == 0 {
        return Cow::Borrowed(properties);
    }
    with_number_if_it_fits(properties, DELIVERY_COUNT, count, frame_bytes_max)
}

/// Returns the properties with a numeric header, or unchanged if they would no longer fit into a frame.
pub(super) fn with_number_if_it_fits<'a>(
    properties: &'a [u8],
    name: &str,
    number: u64,
    frame_bytes_max: usize,
) -> Cow<'a, [u8]> {
    let changed = with_number(properties, name, i64::try_from(number).unwrap_or(i64::MAX));
    if changed.len() + CONTENT_HEADER_BYTES <= frame_bytes_max {
        Cow::Owned(changed)
    } else {
        Cow::Borrowed(properties)
    }
}

fn with_number(properties: &[u8], name: &str, number: i64) -> Vec<u8> {
    let Some(flags) = properties.first_chunk().map(|flags| u16::from_be_bytes(*flags)) else {
        return properties.to_vec();
    };
    // The byte range of the headers, which is empty if the message has none.
    let (mut place, mut headers) = (2..2, FieldTable::default());
    for (bit, field) in fields(properties).take_while(|(bit, _)| *bit >= HEADERS) {
        place = field.end..field.end;
        if bit == HEADERS {
            headers = FieldTable(Bytes::copy_from_slice(&properties[field.start + 4..field.end]));
            place = field;
        }
    }
    let others = FieldTableBuilder::from_pairs(&headers, |other| other != name);
    let headers = others.number(name, number).build();
    let mut changed = Vec::with_capacity(properties.len() + 64);
    changed.put_u16(flags | 1 << HEADERS);
    changed.put_slice(&properties[2..place.start]);
    changed.put_u32(headers.0.len() as u32);
    changed.put_slice(&headers.0);
    changed.put_slice(&properties[place.end..]);
    changed
}

impl AmqpSession {
    /// Copies waiting deliveries to the buffer while it has room.
    pub(crate) fn deliver(&mut self) {
        let mut needs_heartbeat = false;
        while self.out.len() < DELIVERY_BUFFER_BYTES
            && !self.consumers.is_empty()
            && !self.has_output_beside_buffer()
        {
            let Some(delivery) = self.state.consumers().table().next_delivery(self.connection) else { break };
            self.ended.frees_bytes = true;
            needs_heartbeat |= self.put_delivery(delivery) && self.negotiated.is_py_amqp;
        }
        self.deliver_streams();
        if needs_heartbeat {
            // Work around a delay in Celery. It raises its prefetch limit for each task with a future ETA,
            // but only in the next iteration of its event loop. If it reads a message together with
            // `basic.qos-ok`, no iteration follows and later tasks are delayed by a second. An extra
            // heartbeat frame triggers the iteration.
            put_frame(&mut self.out, HEARTBEAT, 0, |_| {});
        }
    }

    /// Appends a delivery to the output buffer. Returns whether a channel-wide prefetch limit applies.
    fn put_delivery(&mut self, Delivery { consumer: id, job, token }: Delivery) -> bool {
        // Cancelling a consumer removes its pending deliveries, so the consumer and its channel still exist
        // here.
        let Some(consumer) = self.consumers.get(&id) else { return false };
        let (number, no_ack, rules) = (consumer.channel, consumer.no_ack, consumer.rules);
        let delivered = DeliveredJob::new(&job, consumer.queue.name());
        let postponement = self.postponement(consumer.queue.name(), &delivered);
        let Some(channel) = self.channels.get_mut(&number) else { return false };
        let message = Unacked::new(id, consumer.queue.clone(), &job, token, rules);
        if rules.is_over_limit(&job) {
            self.ended.push(message, Settlement::Requeued);
            return false;
        }
        if let Some(ms) = postponement {
            self.ended.push(message, Settlement::Postponed(ms));
            return false;
        }
        if channel.may_be_celery {
            let is_celery =
                Properties::read(&delivered.properties).is_ok_and(|it| task_id(&it.headers).is_some());
            channel.may_be_celery = !is_celery;
            self.state.consumers().table().share_prefetch(self.connection, channel.opened, is_celery);
            self.ended.channels.insert(channel.opened);
        }
        channel.deliveries += 1;
        let (delivery, is_limited) = (channel.deliveries, channel.channel_prefetch > 0);
        self.state.remember_task(consumer.queue.name(), &job, &delivered.properties, id.worker());
        let DeliveredJob { exchange, routing_key, properties, .. } = delivered;
        let (tag, redelivered) = (&*consumer.tag, was_delivered(&job));
        put_deliver(&mut self.out, number, Deliver { tag, delivery, redelivered, exchange, routing_key });
        let properties = delivered_properties(&properties, &job, rules, self.negotiated.frame_bytes_max);
        self.put_delivered((number, delivery), &properties, &job.payload.data);
        self.hold(number, delivery, message, no_ack);
        is_limited
    }

    /// Returns the time until a task is due, if it must wait on the server. Celery and Dramatiq keep such
    /// tasks unacknowledged, and at the memory limit they would block the tasks that are due.
    fn postponement(&self, queue: &QueueName, message: &DeliveredJob<'_>) -> Option<u64> {
        let is_dramatiq = queue.as_str().ends_with(".DQ");
        if !(is_dramatiq || self.negotiated.is_py_amqp)
            || !self.state.consumers().table().is_short_of_bytes(self.connection)
        {
            return None;
        }
        let now = self.state.now().wall;
        let eta = match is_dramatiq {
            true => dramatiq_eta(message.body),
            false => due(Properties::read(&message.properties).ok()?.headers.text("eta")?, now),
        };
        Some(eta?.since_ms(now)).filter(|ms| *ms > 0)
    }

    /// Tracks a message that was just added to the output buffer. It is tracked until the client acknowledges
    /// it or, with `no_ack`, until it has been written to the socket.
    pub(super) fn hold(&mut self, number: u16, delivery: u64, mut message: Unacked, no_ack: bool) {
        if no_ack {
            self.unwritten.push_back((self.written + self.out.len() as u64, message));
        } else if let Some(channel) = self.channels.get_mut(&number) {
            message.deadline = message.timeout_ms.map(|ms| self.state.now().mono.plus_ms(ms));
            if let Some(deadline) = message.deadline {
                self.hung.check_by(deadline);
            }
            channel.unacked.insert(delivery, message);
            self.unacked_count += 1;
        }
    }

    /// Records that `bytes` bytes were written to the socket. A `no_ack` message is completed once its last
    /// byte is written.
    pub(crate) fn wrote_from_buffer(&mut self, bytes: usize) {
        self.out.advance(bytes);
        self.written += bytes as u64;
        // The message whose large body follows is not complete yet.
        let complete = self.large_body.as_ref().map_or(self.written, |it| self.written.min(it.place - 1));
        while self.unwritten.front().is_some_and(|(end, _)| *end <= complete)
            && let Some((_, message)) = self.unwritten.pop_front()
        {
            self.ended.push(message, Settlement::Acknowledged);
        }
        self.buffer_peak = self.buffer_peak.max(self.out.len() + bytes);
        if self.out.is_empty() && self.buffer_peak > DELIVERY_BUFFER_BYTES / 2 {
            // Free the output buffer. Otherwise an idle connection would keep a buffer as large as its
            // largest message.
            (self.out, self.buffer_peak) = (BytesMut::new(), 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_the_delivery_count_preserves_other_properties() {
        let with_delivery_count = |properties: &[u8], count| with_number(properties, DELIVERY_COUNT, count);
        let count = b"\x10x-delivery-countl\0\0\0\0\0\0\0\x02";
        // These properties hold a content type and an expiration.
        let counted = with_delivery_count(b"\x81\x00\x01a\x0250", 2);
        assert_eq!(counted, [&b"\xa1\x00\x01a\0\0\0\x1a"[..], count, b"\x0250"].concat());
        assert_eq!(with_delivery_count(&with_delivery_count(&counted, 7), 2), counted);
        let with_header = with_delivery_count(b"\x20\x00\0\0\0\x04\x01at\x01", 2);
        assert_eq!(with_header, [&b"\x20\x00\0\0\0\x1e\x01at\x01"[..], count].concat());
    }
}
