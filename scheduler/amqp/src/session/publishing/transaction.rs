//! Implements AMQP transactions (`tx`). Publishes and acknowledgements take effect on `tx.commit` and are
//! discarded on `tx.rollback`.
//!
//! A message is routed when it is published, but its copies are made at the commit. Length limits and the
//! room in the store are checked then too, once for all messages, so that they never split a transaction.
//!
//! The commit is confirmed once all messages are durable. Acknowledgements are applied after that, so a crash
//! in between causes redeliveries but loses no message. The connection handles no other frames during a
//! commit.
//!
//! A time to live or a delay begins at the commit. A commit that a length limit refuses stores nothing and
//! closes the channel with 406, which does not count for a delivery limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use windlass_broker::dropped::DropReason;
use windlass_broker::message::{Message, MessageJob};
use windlass_broker::routing::Targets;
use windlass_broker::support::counted_bytes::CountedBytes;
use windlass_core::id::QueueName;
use windlass_core::queue::{Length, Origin};
use windlass_core::store::Room;
use windlass_core::time::Timestamp;

use super::publish::{COPY_BYTES, Publisher, Routed, Stored};
use crate::error::{AmqpError, ReplyCode, refused};
use crate::session::AmqpSession;
use crate::session::consuming::settle::Settlement;
use crate::wire::method::Method;
use crate::{PUBLISHES_IN_FLIGHT_MAX, TRANSACTION_BYTES_MAX, TRANSACTIONS_BYTES_MAX};

/// How long the deliveries of a client that has gone stay with it, so that its commit can settle them.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);

/// A message of an open transaction.
pub(crate) struct Uncommitted {
    message: Message,
    job: MessageJob,
    /// The queues and streams that the message was routed to.
    names: Vec<QueueName>,
    published_at: Timestamp,
    is_progress: bool,
}

impl Uncommitted {
    pub(crate) fn new(
        mut message: Message,
        job: MessageJob,
        targets: &Targets,
        published_at: Timestamp,
        is_progress: bool,
    ) -> Uncommitted {
        // The routing at the time of the publish decides about a return, even if the queues are deleted
        // before the commit.
        message.mandatory &= targets.is_empty();
        let names = targets.names().cloned().collect();
        Uncommitted { message, job, names, published_at, is_progress }
    }
}

/// The publishes and settlements of an open transaction.
#[derive(Default)]
pub(crate) struct Transaction {
    publishes: Vec<(Uncommitted, CountedBytes)>,
    /// The size of the bodies and properties as the client sent them, in bytes.
    bytes: usize,
    /// The approximate memory of the messages and their copies, in bytes.
    memory_bytes: usize,
    /// The pending settlements, by delivery tag.
    pub(crate) settled: BTreeMap<u64, Settlement>,
}

impl Transaction {
    /// Buffers a message until the commit. `all` counts the memory of all transactions.
    fn add(&mut self, uncommitted: Uncommitted, all: &Arc<AtomicUsize>) -> Result<(), AmqpError> {
        let Uncommitted { message, job, names, .. } = &uncommitted;
        let memory_bytes = message.properties.len() + job.job.weight() + names.len() * COPY_BYTES;
        let waiting = CountedBytes::new(all, memory_bytes);
        self.memory_bytes += memory_bytes;
        self.bytes += message.properties.len() + message.body.len();
        if self.bytes > TRANSACTION_BYTES_MAX || self.publishes.len() >= PUBLISHES_IN_FLIGHT_MAX {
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
        self.publishes.push((uncommitted, waiting));
        Ok(())
    }
}

/// A commit whose messages are not all durable yet.
pub(crate) struct Commit {
    channel: u16,
    /// The messages, while they wait for room in the store.
    unsent: Vec<(Uncommitted, CountedBytes)>,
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
    pub(crate) fn select_confirms(&mut self, number: u16) -> Result<(), AmqpError> {
        let channel = self.channel(number)?;
        if channel.transaction.is_some() {
            let text = "cannot switch from tx to confirm mode";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        channel.confirms.get_or_insert_default();
        Ok(())
    }

    /// Puts a channel into transaction mode.
    pub(crate) fn select_transactions(&mut self, number: u16) -> Result<Method, AmqpError> {
        let channel = self.channel(number)?;
        if channel.confirms.is_some() {
            let text = "cannot switch from confirm to tx mode";
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        channel.transaction.get_or_insert_default();
        Ok(Method::TxSelectOk {})
    }

    /// Buffers a message in the transaction of its channel.
    pub(super) fn add_to_transaction(&mut self, number: u16, message: Uncommitted) -> Result<(), AmqpError> {
        let all = Arc::clone(&self.state.inner.transaction_bytes);
        let transaction = self.channel(number)?.transaction.as_mut().ok_or_else(not_selected)?;
        let lost = transaction.publishes.len() as u64 + 1;
        transaction.add(message, &all).inspect_err(|error| {
            self.state.router().dropped().record(DropReason::TooLarge, lost, &error.text);
        })
    }

    /// Discards the transaction's publishes and settlements. The deliveries stay unacknowledged.
    pub(crate) fn roll_back(&mut self, number: u16) -> Result<Method, AmqpError> {
        *self.channel(number)?.transaction.as_mut().ok_or_else(not_selected)? = Transaction::default();
        Ok(Method::TxRollbackOk {})
    }

    /// Begins a commit. `tx.commit-ok` follows once its messages are durable.
    pub(crate) async fn commit(&mut self, number: u16) -> Result<(), AmqpError> {
        let transaction = self.channel(number)?.transaction.as_mut().ok_or_else(not_selected)?;
        let Transaction { publishes: unsent, settled, .. } = std::mem::take(transaction);
        self.commit =
            Some(Commit { channel: number, left: unsent.len(), unsent, is_refused: false, settled });
        self.advance_commit().await;
        Ok(())
    }

    /// Takes the commit in progress as far as it can go. If it fails, its channel is closed.
    pub(crate) async fn advance_commit(&mut self) {
        let Some(channel) = self.commit.as_ref().map(|commit| commit.channel) else { return };
        if let Err(error) = self.send_commit(channel).and_then(|()| self.end_commit()) {
            self.commit = None;
            self.return_uncounted(channel, None);
            self.refuse_channel(channel, &error).await;
        }
    }

    /// Completes the commit of a client that has gone, because its messages will be stored in any case. A
    /// commit that still waits for room has no effect. Returns whether later frames may be handled.
    pub(crate) async fn finish_commit(&mut self, results: &mut mpsc::Receiver<Stored>) -> bool {
        let deadline = Instant::now() + FINISH_TIMEOUT;
        loop {
            self.advance_commit().await;
            let Some(channel) = self.commit.as_ref().map(|commit| commit.channel) else { return true };
            if !self.commit_waits_for_room()
                && let Ok(Some(stored)) = timeout_at(deadline, results.recv()).await
            {
                self.stored(stored);
            } else {
                self.return_uncounted(channel, None);
                return false;
            }
        }
    }

    pub(crate) fn commit_waits_for_room(&self) -> bool {
        self.commit.as_ref().is_some_and(|commit| !commit.unsent.is_empty())
    }

    /// Sends all messages of the commit to their queues if the store has room, or none.
    fn send_commit(&mut self, number: u16) -> Result<(), AmqpError> {
        let Some(commit) = self.commit.as_ref().filter(|it| !it.unsent.is_empty()) else { return Ok(()) };
        let is_progress = self.may_forward() || commit.unsent.iter().all(|(it, _)| it.is_progress);
        let copies_bytes = || commit.unsent.iter().map(|(it, _)| it.job.job.weight() * it.names.len()).sum();
        let origin = if is_progress { Origin::Progress } else { Origin::Message };
        self.state.router().check_quota(origin, copies_bytes).map_err(|(reason, error)| {
            self.state.router().dropped().record(reason, commit.unsent.len() as u64, &error);
            AmqpError::channel(ReplyCode::PRECONDITION_FAILED, error.message)
        })?;
        if !(self.state.router().room() == Room::Ample || self.publishes.admits_progress() && is_progress) {
            self.notify_if_blocked(true);
            return Ok(());
        }
        let unsent = self.commit.as_mut().map(|it| std::mem::take(&mut it.unsent)).unwrap_or_default();
        let (now, count) = (self.state.now().wall, unsent.len() as u64);
        let all = unsent.into_iter().map(|(message, _)| self.admit(message, now));
        let all = all.collect::<Result<Vec<_>, _>>().map_err(|(reason, error)| {
            self.state.router().dropped().record(reason, count, &error.text);
            error
        })?;
        all.into_iter().for_each(|routed| self.send(number, routed, Publisher::Transaction));
        self.flush();
        Ok(())
    }

    /// Checks a message against its queues as they are now.
    fn admit(&self, uncommitted: Uncommitted, now: Timestamp) -> Result<Routed, (DropReason, AmqpError)> {
        let Uncommitted { message, mut job, names, published_at, .. } = uncommitted;
        let (targets, new) = (self.state.router().targets_named(names), Length::of(&job.job));
        targets.check_size(&job.job).map_err(|error| (DropReason::TooLarge, refused(error)))?;
        self.state.router().check_stream_room(&targets, None).map_err(|error| {
            (DropReason::QueueFull, AmqpError::channel(ReplyCode::PRECONDITION_FAILED, error.message))
        })?;
        let mut permits = Vec::new();
        for (queue, settings) in &targets.queues {
            permits.extend(self.state.registry().reserve(queue, settings, new).map_err(|_| {
                // Client programs match on the first three words, which are RabbitMQ's.
                let name = queue.name();
                let text =
                    format!("partial tx completion avoided: queue {name} is full, so nothing was committed");
                (DropReason::QueueFull, AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text))
            })?);
        }
        job.begin_later(now.since_ms(published_at));
        // The commit is accepted as a whole, so a quota that it reaches must not block its later messages.
        Ok(Routed::new(message, job, targets, permits, now, true))
    }

    /// Records that one message of the commit was stored or refused.
    pub(super) fn committed(&mut self, is_stored: bool) {
        if let Some(commit) = &mut self.commit {
            commit.left -= 1;
            commit.is_refused |= !is_stored;
        }
    }

    /// Replies to `tx.commit` once all of its messages are stored or refused.
    fn end_commit(&mut self) -> Result<(), AmqpError> {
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
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use windlass_broker::message::Properties;

    use super::*;

    #[test]
    fn size_is_limited_for_each_transaction_and_for_all_transactions_together() {
        const MESSAGE_BYTES: usize = 1024 * 1024;
        let (all, body) = (Arc::default(), Bytes::from(vec![0; MESSAGE_BYTES]));
        let routed = || {
            let message = Message { body: body.clone(), ..Message::default() };
            let job = message.job(Properties::default(), Timestamp(0)).unwrap();
            Uncommitted::new(message, job, &Targets::default(), Timestamp(0), false)
        };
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
