//! The state of an AMQP channel: its consumers, its unacknowledged messages and the publish in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use windlass_broker::message::Message;
use windlass_broker::queue::consumers::ConsumerId;
use windlass_core::connection_memory::Held;
use windlass_core::limits;

use super::consuming::settle::Unacked;
use super::publishing::publish::Confirms;
use super::publishing::transaction::Transaction;
use crate::error::{AmqpError, ReplyCode};
use crate::reply_addresses::ReplyConsumer;

/// A published message whose frames have not all been received yet.
pub(crate) struct Arriving {
    pub(crate) message: Message,
    /// The announced body size in bytes, or `None` until the content header is received.
    pub(crate) bytes: Option<usize>,
    pub(crate) body: BytesMut,
    /// Counts the announced size until the message is complete.
    pub(crate) counted: Option<Held>,
}

/// An open channel.
#[derive(Default)]
pub(crate) struct Channel {
    /// Identifies this channel within its connection. Unlike the channel number, it is never reused.
    pub(crate) opened: u64,
    /// The channel's consumers, by consumer tag.
    pub(crate) consumers: BTreeMap<Arc<str>, ConsumerId>,
    /// The delivery tag of the most recent delivery on this channel.
    pub(crate) deliveries: u64,
    /// The unacknowledged messages, by delivery tag.
    pub(crate) unacked: BTreeMap<u64, Unacked>,
    /// The consumer of each unacknowledged message of a stream, by delivery tag.
    pub(crate) unacked_of_streams: BTreeMap<u64, ConsumerId>,
    /// The prefetch limit for each consumer that is started from now on.
    pub(crate) consumer_prefetch: u16,
    /// The same for consumers of streams. It is also set if the client's limits are treated as channel-wide.
    pub(crate) stream_prefetch: u16,
    /// The prefetch limit for all consumers of the channel together.
    pub(crate) channel_prefetch: u16,
    /// Whether that limit is shared only if the channel turns out to receive Celery tasks.
    pub(crate) may_be_celery: bool,
    pub(crate) confirms: Option<Confirms>,
    pub(crate) transaction: Option<Transaction>,
    /// The channel's consumer of direct replies, if it has one.
    pub(crate) reply_consumer: Option<ReplyConsumer>,
    pub(crate) arriving: Option<Arriving>,
    /// The queue that was declared last. An empty queue name in a method refers to it.
    pub(crate) last_queue: String,
    /// Whether the server has sent `channel.close`. Frames are then ignored until the client confirms the
    /// close.
    pub(crate) is_closing: bool,
}

impl Channel {
    /// Handles a content header. Returns the message if it is complete.
    pub(crate) fn header(&mut self, size: u64, properties: Bytes) -> Result<Option<Arriving>, AmqpError> {
        let Some(arriving) = self.arriving.as_mut().filter(|arriving| arriving.bytes.is_none()) else {
            return Err(out_of_order());
        };
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        if size > limits::PAYLOAD_BYTES_MAX {
            let text = format!("message size {size} is larger than {}", limits::PAYLOAD_BYTES_MAX);
            self.arriving = None;
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        arriving.bytes = Some(size);
        arriving.message.properties = properties;
        Ok(self.complete())
    }

    /// Handles a body frame. Returns the message if it is complete.
    pub(crate) fn body(&mut self, part: &Bytes) -> Result<Option<Arriving>, AmqpError> {
        let Some(arriving) = &mut self.arriving else { return Err(out_of_order()) };
        let Some(size) = arriving.bytes else { return Err(out_of_order()) };
        arriving.body.extend_from_slice(part);
        if arriving.body.len() > size {
            return Err(AmqpError::connection(
                ReplyCode::FRAME_ERROR,
                "the message body is longer than its content header announced",
            ));
        }
        Ok(self.complete())
    }

    fn complete(&mut self) -> Option<Arriving> {
        let mut arrived = self.arriving.take_if(|arriving| arriving.bytes == Some(arriving.body.len()))?;
        arrived.message.body = std::mem::take(&mut arrived.body).freeze();
        Some(arrived)
    }
}

fn out_of_order() -> AmqpError {
    AmqpError::connection(
        ReplyCode::UNEXPECTED_FRAME,
        "unexpected content frame; send basic.publish, then the content header, then the body",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_frames_must_arrive_in_order() {
        let mut channel = Channel::default();
        assert!(channel.header(1, Bytes::new()).is_err() && channel.body(&Bytes::new()).is_err());
        let publish = || {
            Some(Arriving { message: Message::default(), bytes: None, body: BytesMut::new(), counted: None })
        };
        channel.arriving = publish();
        assert!(channel.header(3, Bytes::new()).unwrap().is_none());
        assert!(channel.body(&Bytes::from_static(b"ab")).unwrap().is_none());
        let whole = channel.body(&Bytes::from_static(b"c")).unwrap().unwrap();
        assert_eq!(&whole.message.body[..], b"abc");
        channel.arriving = publish();
        assert!(channel.header(0, Bytes::new()).unwrap().is_some(), "an empty message has no body frame");
        channel.arriving = publish();
        assert!(channel.header(1, Bytes::new()).unwrap().is_none());
        assert!(channel.body(&Bytes::from_static(b"ab")).is_err());
    }
}
