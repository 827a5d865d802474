//! Holds the addresses for direct reply-to, and buffers the replies that pass from one connection to another.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use windlass_broker::message::Message;
use windlass_core::connection_memory::{Account, Held, Priority};
use windlass_support::mutex::lock;

/// The name of the pseudo-queue for direct replies.
pub(super) const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// Maximum bytes of replies buffered for one connection. Further replies are refused.
const REPLY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The size of that buffer from which the publishers of replies wait. Each of them may add one more reply.
const REPLY_BYTES_HIGH: usize = REPLY_BYTES_MAX / 2;
/// Approximate memory for a buffered reply without its body and properties, in bytes.
const REPLY_OVERHEAD_BYTES: usize = 512;
/// How long publishers wait for a connection that reads none of its replies. They have other callers too.
const STALL: Duration = Duration::from_secs(10);

/// A direct reply and the channel that receives it.
pub(super) struct Reply {
    pub(super) channel: u16,
    pub(super) message: Message,
    _memory: Held,
}

/// The sender that passes direct replies to one connection.
#[derive(Clone)]
pub(super) struct ReplyTo {
    sender: mpsc::Sender<Reply>,
    /// Counts the replies until they are copied to the connection's output.
    memory: Account,
    /// When the connection last took a reply, or got one while its buffer was low.
    kept_up_at: Arc<Mutex<Instant>>,
}

impl ReplyTo {
    pub(super) fn new(memory: Account) -> (ReplyTo, mpsc::Receiver<Reply>) {
        let (sender, receiver) = mpsc::channel(REPLY_BYTES_MAX / REPLY_OVERHEAD_BYTES);
        (ReplyTo { sender, memory, kept_up_at: Arc::new(Mutex::new(Instant::now())) }, receiver)
    }

    /// Records that the connection has taken a reply.
    pub(super) fn keep_up(&self) {
        *lock(&self.kept_up_at) = Instant::now();
    }

    pub(super) fn is_behind(&self) -> bool {
        self.memory.bytes() >= REPLY_BYTES_HIGH
    }

    /// Whether a connection that has sent a reply here must wait before it publishes again.
    pub(super) fn holds_back_publishers(&self) -> bool {
        self.is_behind() && lock(&self.kept_up_at).elapsed() < STALL
    }

    /// Buffers a reply. Returns `false` if there is no room for it.
    pub(super) fn send(&self, channel: u16, message: &Message) -> bool {
        if !self.is_behind() {
            self.keep_up();
        }
        let bytes = message.body.len() + message.properties.len() + REPLY_OVERHEAD_BYTES;
        let fits =
            self.memory.bytes() + bytes <= REPLY_BYTES_MAX && self.memory.has_room(bytes, Priority::Work);
        fits && self
            .sender
            .try_send(Reply { channel, message: message.clone(), _memory: self.memory.hold(bytes) })
            .is_ok()
    }
}

/// Maps each reply address to the connection and channel that consume from it.
#[derive(Default)]
pub(super) struct ReplyAddresses(Mutex<HashMap<String, (ReplyTo, u16)>>);

impl ReplyAddresses {
    /// Sends the replies for `address` to a connection and channel, until the returned consumer is dropped.
    pub(super) fn consume(self: &Arc<Self>, address: String, tag: &str, to: (ReplyTo, u16)) -> ReplyConsumer {
        lock(&self.0).insert(address.clone(), to);
        ReplyConsumer { tag: tag.to_owned(), address, addresses: Arc::clone(self) }
    }

    /// Returns whether a channel consumes from this reply address.
    pub(super) fn has(&self, address: &str) -> bool {
        self.get(address).is_some()
    }

    /// Returns the connection and the channel that consume from a reply address.
    pub(super) fn get(&self, address: &str) -> Option<(ReplyTo, u16)> {
        if address.starts_with(REPLY_TO) { lock(&self.0).get(address).cloned() } else { None }
    }
}

/// A channel's consumer of direct replies.
pub(super) struct ReplyConsumer {
    pub(super) tag: String,
    pub(super) address: String,
    addresses: Arc<ReplyAddresses>,
}

impl Drop for ReplyConsumer {
    fn drop(&mut self) {
        lock(&self.addresses.0).remove(&self.address);
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::connection_memory::ConnectionMemory;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn publishers_wait_for_a_slow_caller_before_a_reply_is_dropped_but_not_for_a_stalled_one() {
        for bytes in [100, 3_000_000] {
            let (to, mut replies) = ReplyTo::new(ConnectionMemory::default().requests());
            let message = Message { body: vec![0; bytes].into(), ..Message::default() };
            tokio::time::advance(STALL).await;
            while !to.holds_back_publishers() {
                assert!(to.send(1, &message), "{bytes} bytes");
            }
            replies.recv().await.unwrap();
            assert!(!to.holds_back_publishers());
            assert!(to.send(1, &message) && to.holds_back_publishers());
            tokio::time::advance(STALL).await;
            assert!(to.send(1, &message) && !to.holds_back_publishers());
        }
    }
}
