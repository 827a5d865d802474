//! Implements direct reply-to, which passes an RPC reply from one connection to another without a queue. The
//! requester consumes from `amq.rabbitmq.reply-to` and sets that name as the `reply-to` of its request. The
//! server replaces the name with an address that is unique to the requester's channel.

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use windlass_broker::dropped::DropReason;
use windlass_broker::message::Message;
use windlass_core::access::Operation;
use windlass_core::job::amqp;

use super::AmqpSession;
use super::channel::Channel;
use super::publishing::publish::Confirms;
use crate::error::{AmqpError, ReplyCode};
use crate::reply_addresses::{REPLY_TO, Reply, ReplyTo};
use crate::wire::frame::put_content;
use crate::wire::method::Method;

/// The result of passing on a message that has no queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectReply {
    Sent,
    /// The caller has too many unread replies.
    Refused,
    /// The message is not a direct reply, or its caller has gone.
    NoAddress,
}

impl Channel {
    /// Replaces `amq.rabbitmq.reply-to` in the message's `reply-to` with this channel's reply address.
    pub(crate) fn address_replies(&self, message: &mut Message) -> Result<(), AmqpError> {
        let properties = &message.properties;
        let Some(at) = reply_to(properties).filter(|at| properties[at.clone()] == *REPLY_TO.as_bytes())
        else {
            return Ok(());
        };
        let Some(consumer) = &self.reply_consumer else {
            let text = "fast reply consumer does not exist";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        };
        let mut addressed = BytesMut::with_capacity(properties.len() + consumer.address.len());
        addressed.extend_from_slice(&properties[..at.start - 1]);
        // The cast is safe: the address is `REPLY_TO` plus a number, far less than 255 bytes.
        addressed.put_u8(consumer.address.len() as u8);
        addressed.extend_from_slice(consumer.address.as_bytes());
        addressed.extend_from_slice(&properties[at.end..]);
        message.properties = addressed.freeze();
        Ok(())
    }
}

/// Returns the byte range of the `reply-to` value.
fn reply_to(properties: &[u8]) -> Option<Range<usize>> {
    let (_, field) = amqp::fields(properties).find(|(bit, _)| *bit == amqp::REPLY_TO)?;
    Some(field.start + 1..field.end)
}

impl AmqpSession {
    /// Starts a consumer of direct replies on a channel.
    pub(crate) fn consume_replies(&mut self, number: u16, tag: &str, no_ack: bool) -> Result<(), AmqpError> {
        self.allow(Operation::Enqueue, None)?;
        let refuse = |text: &str| Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        if !no_ack {
            return refuse("reply consumer cannot acknowledge");
        }
        if self.channel(number)?.reply_consumer.is_some() {
            return refuse("reply consumer already set");
        }
        let address = format!("{REPLY_TO}.{:032x}", self.state.parts().rng.u128());
        let consumer =
            self.state.inner.reply_addresses.consume(address, tag, (self.reply_to.clone(), number));
        self.channel(number)?.reply_consumer = Some(consumer);
        Ok(())
    }

    /// Passes on a message that has no queue if it is a direct reply. Otherwise counts it as dropped.
    pub(crate) fn reply_or_drop(&mut self, message: &Message) -> DirectReply {
        let address = self.state.inner.reply_addresses.get(&message.routing_key);
        let Some((to, channel)) = address.filter(|_| message.exchange.is_empty()) else {
            self.count_dropped(DropReason::Unroutable, message, "no queue matches");
            return DirectReply::NoAddress;
        };
        let is_sent = to.send(channel, message);
        if !is_sent {
            self.count_dropped(
                DropReason::QueueFull,
                message,
                "the caller has too many unread direct replies",
            );
        }
        self.slow_caller = Some(to).filter(ReplyTo::is_behind);
        if is_sent { DirectReply::Sent } else { DirectReply::Refused }
    }

    /// Delivers a direct reply after the confirms that its channel is waiting for. A request reaches its
    /// consumer before it is durable, and some clients expect no reply before the confirm.
    pub(crate) fn reply(&mut self, reply: Reply) {
        self.reply_to.keep_up();
        let confirms = self.channels.get(&reply.channel).and_then(|channel| channel.confirms.as_ref());
        self.held_replies.push_back((confirms.map_or(0, Confirms::published), reply));
        self.release_replies();
    }

    /// Delivers the replies that no longer wait for a confirm. Blocked messages may never get one.
    pub(crate) fn release_replies(&mut self) {
        while let Some((published, reply)) = self.held_replies.pop_front() {
            let confirms = self.channels.get(&reply.channel).and_then(|channel| channel.confirms.as_ref());
            if confirms.is_some_and(|it| it.awaits_up_to(published)) && !*self.state.inner.is_full.borrow() {
                return self.held_replies.push_front((published, reply));
            }
            self.deliver_reply(reply);
        }
    }

    fn deliver_reply(&mut self, Reply { channel: number, message, .. }: Reply) {
        let Some(channel) = self.channels.get_mut(&number) else { return };
        let Some(consumer) = &channel.reply_consumer else { return };
        // Drop a reply that was addressed to a previous reply consumer of this channel.
        if consumer.address != message.routing_key {
            return;
        }
        channel.deliveries += 1;
        let Message { exchange, routing_key, properties, body, .. } = message;
        let (tag, delivery) = (consumer.tag.clone(), channel.deliveries);
        Method::Deliver { tag, delivery, redelivered: false, exchange, routing_key }
            .put(&mut self.out, number);
        put_content(&mut self.out, number, &properties, &body, self.negotiated.frame_bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use windlass_core::connection_memory::ConnectionMemory;

    use super::*;
    use crate::reply_addresses::ReplyAddresses;

    /// Encoded properties from `content-type` to `reply-to`, followed by `expiration`.
    const PROPERTIES: &[u8] =
        b"\xff\x00\x04text\x00\x00\x00\x00\x03\x01aV\x02\x05\x02id\x15amq.rabbitmq.reply-to\x0212";

    #[test]
    fn reply_to_property_is_replaced_with_the_reply_address_of_the_channel() {
        let (reply_to, _receiver) = ReplyTo::new(ConnectionMemory::default().requests());
        let addresses = Arc::new(ReplyAddresses::default());
        let address = "amq.rabbitmq.reply-to.1".to_owned();
        let message = || Message { properties: Bytes::from_static(PROPERTIES), ..Message::default() };
        let mut channel = Channel::default();
        assert!(channel.address_replies(&mut message()).is_err(), "the channel has no reply consumer");
        channel.reply_consumer = Some(addresses.consume(address.clone(), "", (reply_to, 1)));
        let mut addressed = message();
        channel.address_replies(&mut addressed).unwrap();
        let at = super::reply_to(&addressed.properties).unwrap();
        assert_eq!(&addressed.properties[at], address.as_bytes());
        assert!(addressed.properties.ends_with(b"\x0212"));
        let mut again = addressed.clone();
        channel.address_replies(&mut again).unwrap();
        assert_eq!(again, addressed, "a specific address is not replaced");
        drop(channel);
        assert!(!addresses.has(&address));
    }

    #[test]
    fn truncated_properties_yield_no_reply_to_value() {
        for cut in 0..PROPERTIES.len() - 3 {
            assert_eq!(reply_to(&Bytes::from_static(&PROPERTIES[..cut])), None, "{cut}");
        }
    }
}
