//! A channel: its consumers, what they hold, and what is being published on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use windlass_core::limits;

use super::direct_reply::ReplyConsumer;
use super::error::{AmqpError, ReplyCode};
use super::message::Message;
use super::publish::Confirms;
use super::settle::Unacked;
use super::transaction::Transaction;
use crate::queue::consumers::ConsumerId;

/// A message that is arriving.
pub(super) struct Arriving {
    pub(super) message: Message,
    pub(super) mandatory: bool,
    /// Bytes of the body; `None` before the content header.
    pub(super) bytes: Option<usize>,
    pub(super) body: BytesMut,
}

/// An open channel.
#[derive(Default)]
pub(super) struct Channel {
    /// When it was opened, counted by the connection: numbers of channels are used again.
    pub(super) opened: u64,
    /// Its consumers by their tags.
    pub(super) consumers: BTreeMap<Arc<str>, ConsumerId>,
    /// The last delivery tag.
    pub(super) deliveries: u64,
    /// The messages that the client holds, by their delivery tags.
    pub(super) unacked: BTreeMap<u64, Unacked>,
    /// Limit for consumers that are started later.
    pub(super) consumer_prefetch: u16,
    /// Limit for all consumers together.
    pub(super) channel_prefetch: u16,
    pub(super) confirms: Option<Confirms>,
    pub(super) transaction: Option<Transaction>,
    /// Waits for answers without a queue.
    pub(super) reply_consumer: Option<ReplyConsumer>,
    pub(super) arriving: Option<Arriving>,
    /// The queue that an empty name stands for.
    pub(super) last_queue: String,
    /// An error was told; everything but its answer is ignored.
    pub(super) is_closing: bool,
}

impl Channel {
    /// Takes a content header.
    pub(super) fn header(&mut self, size: u64, properties: Bytes) -> Result<Option<Arriving>, AmqpError> {
        let Some(arriving) = self.arriving.as_mut().filter(|arriving| arriving.bytes.is_none()) else {
            return Err(out_of_turn());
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

    /// Takes a part of the body.
    pub(super) fn body(&mut self, part: &Bytes) -> Result<Option<Arriving>, AmqpError> {
        let Some(arriving) = &mut self.arriving else { return Err(out_of_turn()) };
        let Some(size) = arriving.bytes else { return Err(out_of_turn()) };
        arriving.body.extend_from_slice(part);
        if arriving.body.len() > size {
            return Err(AmqpError::connection(ReplyCode::FRAME_ERROR, "a body is longer than announced"));
        }
        Ok(self.complete())
    }

    fn complete(&mut self) -> Option<Arriving> {
        let mut arrived = self.arriving.take_if(|arriving| arriving.bytes == Some(arriving.body.len()))?;
        arrived.message.body = std::mem::take(&mut arrived.body).freeze();
        Some(arrived)
    }
}

fn out_of_turn() -> AmqpError {
    AmqpError::connection(ReplyCode::UNEXPECTED_FRAME, "content without a method that announces it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_comes_in_order() {
        let mut channel = Channel::default();
        assert!(channel.header(1, Bytes::new()).is_err() && channel.body(&Bytes::new()).is_err());
        let publish = || {
            Some(Arriving {
                message: Message::default(),
                mandatory: false,
                bytes: None,
                body: BytesMut::new(),
            })
        };
        channel.arriving = publish();
        assert!(channel.header(3, Bytes::new()).unwrap().is_none());
        assert!(channel.body(&Bytes::from_static(b"ab")).unwrap().is_none());
        let whole = channel.body(&Bytes::from_static(b"c")).unwrap().unwrap();
        assert_eq!(&whole.message.body[..], b"abc");
        channel.arriving = publish();
        assert!(channel.header(0, Bytes::new()).unwrap().is_some(), "an empty one has no body frame");
        channel.arriving = publish();
        assert!(channel.header(1, Bytes::new()).unwrap().is_none());
        assert!(channel.body(&Bytes::from_static(b"ab")).is_err());
    }
}
