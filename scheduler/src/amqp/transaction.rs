//! Implements AMQP transactions (`tx`). Publishes and acknowledgements take effect on `tx.commit` and are
//! discarded on `tx.rollback`.
//!
//! The commit is confirmed once all messages are durable. Acknowledgements are applied after that, so a crash
//! in between causes redeliveries but loses no message. The connection handles no other frames during a
//! commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use windlass_core::id::QueueName;
use windlass_core::queue::Length;

use super::error::{AmqpError, ReplyCode};
use super::method::Method;
use super::publish::{Publisher, Routed};
use super::session::AmqpSession;
use super::settle::Settlement;
use super::{PUBLISHES_IN_FLIGHT_MAX, TRANSACTION_BYTES_MAX, TRANSACTIONS_BYTES_MAX};
use crate::counted_bytes::CountedBytes;

/// The publishes and settlements of an open transaction.
#[derive(Default)]
pub(super) struct Transaction {
    publishes: Vec<(Routed, CountedBytes)>,
    /// The sum of [`Routed::published_bytes`].
    bytes: usize,
    /// The sum of [`Routed::bytes`].
    memory_bytes: usize,
    /// The sum of [`Routed::answers`].
    answers: usize,
    /// The number and size of the messages for each queue, which count against its length limits.
    lengths: BTreeMap<QueueName, Length>,
    /// The pending settlements, by delivery tag.
    pub(super) settled: BTreeMap<u64, Settlement>,
}

impl Transaction {
    /// Returns the number of messages published in this transaction.
    pub(super) fn messages(&self) -> usize {
        self.publishes.len()
    }

    /// Returns the number and size of the messages that this transaction has for a queue.
    pub(super) fn length_for(&self, queue: &QueueName) -> Length {
        self.lengths.get(queue).copied().unwrap_or_default()
    }

    /// Buffers a message until the commit. `all` counts the memory of all transactions.
    pub(super) fn add(&mut self, routed: Routed, all: &Arc<AtomicUsize>) -> Result<(), AmqpError> {
        let memory_bytes = routed.bytes();
        let waiting = CountedBytes::new(all, memory_bytes);
        self.memory_bytes += memory_bytes;
        self.bytes += routed.published_bytes();
        self.answers += routed.answers();
        if self.bytes > TRANSACTION_BYTES_MAX || self.answers > PUBLISHES_IN_FLIGHT_MAX {
            let text = format!(
                "a transaction is limited to {PUBLISHES_IN_FLIGHT_MAX} messages and \
                 {TRANSACTION_BYTES_MAX} bytes"
            );
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        if self.memory_bytes > TRANSACTIONS_BYTES_MAX {
            let text = format!(
                "the copies of this transaction's messages need over {TRANSACTIONS_BYTES_MAX} bytes of \
                 memory; commit more often"
            );
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        if all.load(Ordering::Relaxed) > TRANSACTIONS_BYTES_MAX {
            let text = "too many messages are waiting in open transactions; try again later";
            return Err(AmqpError::channel(ReplyCode::RESOURCE_ERROR, text));
        }
        for (queue, added) in routed.lengths() {
            self.lengths.insert(queue.clone(), self.length_for(queue) + added);
        }
        self.publishes.push((routed, waiting));
        Ok(())
    }
}

/// A commit whose messages are not all durable yet.
pub(super) struct Commit {
    channel: u16,
    /// The number of messages that are not durable yet.
    left: usize,
    is_refused: bool,
    settled: BTreeMap<u64, Settlement>,
}

fn not_selected() -> AmqpError {
    AmqpError::channel(ReplyCode::PRECONDITION_FAILED, "channel is not transactional")
}

impl AmqpSession {
    /// Puts a channel into confirm mode.
    pub(super) fn select_confirms(&mut self, number: u16) -> Result<(), AmqpError> {
        let channel = self.channel(number)?;
        if channel.transaction.is_some() {
            let text = "cannot switch from tx to confirm mode";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        channel.confirms.get_or_insert_default();
        Ok(())
    }

    /// Puts a channel into transaction mode.
    pub(super) fn select_transactions(&mut self, number: u16) -> Result<Method, AmqpError> {
        let channel = self.channel(number)?;
        if channel.confirms.is_some() {
            let text = "cannot switch from confirm to tx mode";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        channel.transaction.get_or_insert_default();
        Ok(Method::TxSelectOk {})
    }

    /// Discards the transaction's publishes and settlements. The deliveries stay unacknowledged.
    pub(super) fn roll_back(&mut self, number: u16) -> Result<Method, AmqpError> {
        *self.channel(number)?.transaction.as_mut().ok_or_else(not_selected)? = Transaction::default();
        Ok(Method::TxRollbackOk {})
    }

    /// Sends the transaction's messages to their queues. `tx.commit-ok` follows once they are durable.
    pub(super) fn commit(&mut self, number: u16) -> Result<(), AmqpError> {
        let transaction = self.channel(number)?.transaction.as_mut().ok_or_else(not_selected)?;
        let Transaction { publishes, settled, answers, .. } = std::mem::take(transaction);
        self.commit = Some(Commit { channel: number, left: answers, is_refused: false, settled });
        for (routed, _) in publishes {
            self.send(number, routed, Publisher::Transaction);
        }
        self.flush();
        self.end_commit()
    }

    /// Records that one message of the commit was stored or refused.
    pub(super) fn committed(&mut self, is_stored: bool) {
        if let Some(commit) = &mut self.commit {
            commit.left -= 1;
            commit.is_refused |= !is_stored;
        }
    }

    /// Replies to `tx.commit` once all of its messages are stored or refused.
    pub(super) fn end_commit(&mut self) -> Result<(), AmqpError> {
        let Some(Commit { channel, is_refused, settled, .. }) =
            self.commit.take_if(|commit| commit.left == 0)
        else {
            return Ok(());
        };
        if is_refused {
            let text = "partial tx completion: a queue refused its messages";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        self.end_deliveries(channel, settled)?;
        Method::TxCommitOk {}.put(&mut self.out, channel);
        Ok(())
    }

    /// Returns the channel whose commit is in progress.
    pub(super) fn committing(&self) -> Option<u16> {
        self.commit.as_ref().map(|commit| commit.channel)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::amqp::message::Message;

    #[test]
    fn size_is_limited_for_each_transaction_and_for_all_transactions_together() {
        const MESSAGE_BYTES: usize = 1024 * 1024;
        let (all, body) = (Arc::default(), Bytes::from(vec![0; MESSAGE_BYTES]));
        let routed = || Routed::nowhere(Message { body: body.clone(), ..Message::default() });
        let refused = |transaction: &mut Transaction| {
            while transaction.publishes.len() < 12 {
                if let Err(error) = transaction.add(routed(), &all) {
                    return Some(error.code);
                }
            }
            None
        };
        let mut transactions: Vec<_> = (0..6).map(|_| Transaction::default()).collect();
        let codes: Vec<_> = transactions.iter_mut().map(refused).collect();
        assert_eq!(codes, [None, None, None, None, None, Some(ReplyCode::RESOURCE_ERROR)]);
        transactions.truncate(1);
        let ended = all.load(Ordering::Relaxed);
        assert!((12 * MESSAGE_BYTES..13 * MESSAGE_BYTES).contains(&ended), "{ended}");
        let most = (0..8).find_map(|_| transactions[0].add(routed(), &all).err());
        assert_eq!(most.map(|error| error.code), Some(ReplyCode::PRECONDITION_FAILED));
    }
}
