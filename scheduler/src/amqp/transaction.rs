//! Transactions of a channel (`tx`): what is published and acknowledged takes effect with `tx.commit`, and never after `tx.rollback`.
//!
//! The commit is answered when all messages are durable; the acknowledgements follow them, so that a crash in between repeats
//! deliveries and loses none. Meanwhile the connection handles nothing else.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::error::{AmqpError, ReplyCode};
use super::method::Method;
use super::publish::{Publisher, Routed};
use super::session::AmqpSession;
use super::settle::Settlement;
use super::{PUBLISHES_IN_FLIGHT_MAX, TRANSACTION_BYTES_MAX, TRANSACTIONS_BYTES_MAX};
use crate::dispatch::CountedBytes;

/// What waits for the end of a transaction.
#[derive(Default)]
pub(super) struct Transaction {
    publishes: Vec<(Routed, CountedBytes)>,
    /// The sum of [`Routed::published_bytes`].
    bytes: usize,
    /// The sum of [`Routed::bytes`].
    memory_bytes: usize,
    /// The sum of [`Routed::answers`].
    answers: usize,
    /// How deliveries end, by their tags.
    pub(super) settled: BTreeMap<u64, Settlement>,
}

impl Transaction {
    /// The number of messages that were published in it.
    pub(super) fn messages(&self) -> usize {
        self.publishes.len()
    }

    /// Keeps a message for the commit. `all` counts the memory of all transactions.
    pub(super) fn add(&mut self, routed: Routed, all: &Arc<AtomicUsize>) -> Result<(), AmqpError> {
        let memory_bytes = routed.bytes();
        let waiting = CountedBytes::new(all, memory_bytes);
        self.memory_bytes += memory_bytes;
        self.bytes += routed.published_bytes();
        self.answers += routed.answers();
        if self.bytes > TRANSACTION_BYTES_MAX || self.answers > PUBLISHES_IN_FLIGHT_MAX {
            let text = format!(
                "a transaction takes at most {PUBLISHES_IN_FLIGHT_MAX} messages of {TRANSACTION_BYTES_MAX} bytes together"
            );
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        if self.memory_bytes > TRANSACTIONS_BYTES_MAX {
            let text = format!(
                "the copies of this transaction's messages need over {TRANSACTIONS_BYTES_MAX} bytes of memory; commit more often"
            );
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        if all.load(Ordering::Relaxed) > TRANSACTIONS_BYTES_MAX {
            let text = "too many messages wait for the end of transactions; try again later";
            return Err(AmqpError::channel(ReplyCode::RESOURCE_ERROR, text));
        }
        self.publishes.push((routed, waiting));
        Ok(())
    }
}

/// A commit whose messages are on their way to the store.
pub(super) struct Commit {
    channel: u16,
    /// Messages that are not durable yet.
    left: usize,
    is_refused: bool,
    settled: BTreeMap<u64, Settlement>,
}

fn not_selected() -> AmqpError {
    AmqpError::channel(ReplyCode::PRECONDITION_FAILED, "channel is not transactional")
}

impl AmqpSession {
    /// From now on each publish on the channel is confirmed.
    pub(super) fn select_confirms(&mut self, number: u16) -> Result<(), AmqpError> {
        let channel = self.channel(number)?;
        if channel.transaction.is_some() {
            let text = "cannot switch from tx to confirm mode";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        channel.confirms.get_or_insert_default();
        Ok(())
    }

    /// Begins transactions on a channel.
    pub(super) fn select_transactions(&mut self, number: u16) -> Result<Method, AmqpError> {
        let channel = self.channel(number)?;
        if channel.confirms.is_some() {
            let text = "cannot switch from confirm to tx mode";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        channel.transaction.get_or_insert_default();
        Ok(Method::TxSelectOk {})
    }

    /// Forgets what was published; what was acknowledged is unacknowledged again.
    pub(super) fn roll_back(&mut self, number: u16) -> Result<Method, AmqpError> {
        *self.channel(number)?.transaction.as_mut().ok_or_else(not_selected)? = Transaction::default();
        Ok(Method::TxRollbackOk {})
    }

    /// Hands the messages over. The answer follows when they are durable.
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

    /// A message of the commit is durable, or was refused.
    pub(super) fn committed(&mut self, is_taken: bool) {
        if let Some(commit) = &mut self.commit {
            commit.left -= 1;
            commit.is_refused |= !is_taken;
        }
    }

    /// Answers the commit if all its messages are durable.
    pub(super) fn end_commit(&mut self) -> Result<(), AmqpError> {
        let Some(Commit { channel, is_refused, settled, .. }) =
            self.commit.take_if(|commit| commit.left == 0)
        else {
            return Ok(());
        };
        if is_refused {
            let text = "partial tx completion: a queue did not take its messages";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        self.end_deliveries(channel, settled)?;
        Method::TxCommitOk {}.put(&mut self.out, channel);
        Ok(())
    }

    /// The channel whose commit is under way.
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
    fn transactions_have_a_limit_each_and_together() {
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
