//! Direct replies: an answer goes from the connection that publishes it to the one that asked, without a queue. Who asks consumes
//! `amq.rabbitmq.reply-to` and publishes with that name as `reply-to`, which arrives as an address of its own.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::{BufMut, BytesMut};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use windlass_core::access::Operation;

use super::channel::Channel;
use super::error::{AmqpError, ReplyCode};
use super::frame::put_content;
use super::message::{self, Message, fields};
use super::method::Method;
use super::session::AmqpSession;
use crate::mutex::lock;

/// The name that stands for the address of whoever consumes it.
pub(super) const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// Answers that wait for a connection to take them; more are dropped.
const REPLIES_MAX: usize = 1_024;
/// Their bytes.
const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// An answer for a channel.
pub(super) struct Reply {
    channel: u16,
    message: Message,
    _room: OwnedSemaphorePermit,
}

/// How answers reach a connection.
#[derive(Clone)]
pub(super) struct ReplyTo {
    tell: mpsc::Sender<Reply>,
    room: Arc<Semaphore>,
}

impl ReplyTo {
    pub(super) fn new() -> (ReplyTo, mpsc::Receiver<Reply>) {
        let (tell, told) = mpsc::channel(REPLIES_MAX);
        (ReplyTo { tell, room: Arc::new(Semaphore::new(REPLY_BYTES_MAX)) }, told)
    }
}

/// Who waits for answers, by address.
#[derive(Default)]
pub(super) struct ReplyAddresses(Mutex<HashMap<String, (ReplyTo, u16)>>);

impl ReplyAddresses {
    /// Whether somebody waits at this address.
    pub(super) fn has(&self, address: &str) -> bool {
        address.starts_with(REPLY_TO) && lock(&self.0).contains_key(address)
    }

    /// Sends an answer to the address that its routing key names; `false` if nobody waits there, or too much does.
    pub(super) fn send(&self, message: &Message) -> bool {
        if !message.routing_key.starts_with(REPLY_TO) {
            return false;
        }
        let Some((to, channel)) = lock(&self.0).get(&message.routing_key).cloned() else { return false };
        let bytes = u32::try_from(message.body.len() + message.properties.len()).unwrap_or(u32::MAX);
        let Ok(room) = to.room.try_acquire_many_owned(bytes) else { return false };
        to.tell.try_send(Reply { channel, message: message.clone(), _room: room }).is_ok()
    }
}

/// A channel that waits for answers.
pub(super) struct ReplyConsumer {
    pub(super) tag: String,
    address: String,
    addresses: Arc<ReplyAddresses>,
}

impl Drop for ReplyConsumer {
    fn drop(&mut self) {
        lock(&self.addresses.0).remove(&self.address);
    }
}

impl Channel {
    /// Puts the channel's own address in the place of the general one.
    pub(super) fn address_replies(&self, message: &mut Message) -> Result<(), AmqpError> {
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
        // Longer than the general name by a number, and far below the limit of short strings.
        addressed.put_u8(consumer.address.len() as u8);
        addressed.extend_from_slice(consumer.address.as_bytes());
        addressed.extend_from_slice(&properties[at.end..]);
        message.properties = addressed.freeze();
        Ok(())
    }
}

/// Where the value of `reply-to` stands.
fn reply_to(properties: &[u8]) -> Option<Range<usize>> {
    let (_, field) = fields(properties).find(|(bit, _)| *bit == message::REPLY_TO)?;
    Some(field.start + 1..field.end)
}

impl AmqpSession {
    /// Has a channel wait for answers.
    pub(super) fn consume_replies(&mut self, number: u16, tag: &str, no_ack: bool) -> Result<(), AmqpError> {
        self.allow(Operation::Enqueue, None)?;
        let refuse = |text: &str| Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        if !no_ack {
            return refuse("reply consumer cannot acknowledge");
        }
        if self.channel(number)?.reply_consumer.is_some() {
            return refuse("reply consumer already set");
        }
        let address = format!("{REPLY_TO}.{:032x}", self.state.parts().chance.u128());
        let addresses = Arc::clone(&self.state.inner.reply_addresses);
        lock(&addresses.0).insert(address.clone(), (self.reply_to.clone(), number));
        self.channel(number)?.reply_consumer =
            Some(ReplyConsumer { tag: tag.to_owned(), address, addresses });
        Ok(())
    }

    /// Delivers an answer.
    pub(super) fn reply(&mut self, Reply { channel: number, message, .. }: Reply) {
        let Some(channel) = self.channels.get_mut(&number) else { return };
        let Some(consumer) = &channel.reply_consumer else { return };
        // An earlier consumer may have waited for it.
        if consumer.address != message.routing_key {
            return;
        }
        channel.deliveries += 1;
        let Message { exchange, routing_key, properties, body } = message;
        let (tag, delivery) = (consumer.tag.clone(), channel.deliveries);
        Method::Deliver { tag, delivery, redelivered: false, exchange, routing_key }
            .put(&mut self.out, number);
        put_content(&mut self.out, number, (&properties, &body), self.greeted.frame_bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// All properties up to `reply-to`, and the one after it.
    const PROPERTIES: &[u8] =
        b"\xff\x00\x04text\x00\x00\x00\x00\x03\x01aV\x02\x05\x02id\x15amq.rabbitmq.reply-to\x0212";

    #[test]
    fn the_general_name_is_replaced_by_the_address() {
        let (reply_to, _told) = ReplyTo::new();
        let addresses = Arc::new(ReplyAddresses::default());
        let address = "amq.rabbitmq.reply-to.1".to_owned();
        lock(&addresses.0).insert(address.clone(), (reply_to, 1));
        let message = || Message { properties: Bytes::from_static(PROPERTIES), ..Message::default() };
        let mut channel = Channel::default();
        assert!(channel.address_replies(&mut message()).is_err(), "nobody waits");
        channel.reply_consumer = Some(ReplyConsumer {
            tag: String::new(),
            address: address.clone(),
            addresses: addresses.clone(),
        });
        let mut addressed = message();
        channel.address_replies(&mut addressed).unwrap();
        let at = super::reply_to(&addressed.properties).unwrap();
        assert_eq!(&addressed.properties[at], address.as_bytes());
        assert!(addressed.properties.ends_with(b"\x0212"));
        let mut again = addressed.clone();
        channel.address_replies(&mut again).unwrap();
        assert_eq!(again, addressed, "an address stays");
        drop(channel);
        assert!(!addresses.has(&address));
    }

    #[test]
    fn properties_that_are_cut_short_have_no_address() {
        for cut in 0..PROPERTIES.len() - 3 {
            assert_eq!(reply_to(&Bytes::from_static(&PROPERTIES[..cut])), None, "{cut}");
        }
    }
}
