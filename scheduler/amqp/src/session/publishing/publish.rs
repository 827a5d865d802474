//! Handles `basic.publish`. Messages that arrive together are committed as a batch and confirmed once it is
//! durable.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;
use windlass_broker::dead_letter::{Death, Letter, TOO_LONG, route};
use windlass_broker::dropped::DropReason;
use windlass_broker::message::{Message, MessageJob, Properties};
use windlass_broker::queue::{Permit, QueueHandle};
use windlass_broker::routing::{
    CopyFor, Outgoing, PublishOrder, QueueSettings, Recipient, Router, Targets, with_permits,
};
use windlass_broker::support::counted_bytes::CountedBytes;
use windlass_core::access::Principal;
use windlass_core::id::QueueName;
use windlass_core::job::JobSpec;
use windlass_core::limits::STREAMS_MAX;
use windlass_core::queue::{Length, Origin};
use windlass_core::requests::ApiError;
use windlass_core::store::Room;
use windlass_core::stream::StreamNo;
use windlass_core::time::Timestamp;
use windlass_core::unique::OnConflict;

use super::transaction::Uncommitted;
use crate::error::{AmqpError, ReplyCode, refused};
use crate::session::AmqpSession;
use crate::session::celery;
use crate::session::direct_reply::DirectReply;
use crate::wire::frame::put_content;
use crate::wire::method::Method;
use crate::{PUBLISH_BYTES_MAX, PUBLISHES_IN_FLIGHT_MAX};

/// Size in bytes at which a batch of messages is sent to the queues.
const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// A batch is also sent once its copies have this many bytes, because a quota admits it as a whole.
const BATCH_COPIES_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Delay before a publish that was blocked by back-pressure is retried.
pub(crate) const BUSY_RETRY: Duration = Duration::from_millis(20);
/// Approximate memory for one queue's copy of a message, in bytes. The copies share the body and headers.
pub(super) const COPY_BYTES: usize = 512;
/// Maximum number of dead letters that one published message may cause when several full queues refuse it.
/// Each dead letter is a separate message, and their total size is limited to [`PUBLISH_BYTES_MAX`].
const LETTERS_MAX: usize = 1_024;

/// Identifies who must be notified when a published message has been stored or refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Publisher {
    /// `follows_delivery` says that the connection had an unacknowledged delivery, which the message may
    /// replace.
    Unconfirmed { follows_delivery: bool },
    /// A channel in confirm mode. `opened` distinguishes it from later channels with the same number, and
    /// `publish` is the sequence number to confirm.
    Channel { channel: u16, opened: u64, publish: u64 },
    /// The message is part of a transaction, whose commit waits for the result.
    Transaction,
}

/// A message with its copies for queues, its streams, and its room in the queues.
type Addressed = (JobSpec, Vec<CopyFor>, Vec<StreamNo>, Vec<Permit>);

/// The result of a batch of publishes.
pub(crate) struct Stored {
    publishes: Vec<u64>,
    is_stored: bool,
}

/// A published message that has not been stored yet.
struct OpenPublish {
    publisher: Publisher,
    /// Whether one of the destination queues has already refused the message.
    is_refused: bool,
}

/// A batch of messages that has not been sent to the queues yet, with the sequence number of each publish.
#[derive(Default)]
struct PendingPublishes {
    messages: Outgoing,
    permits: Vec<Permit>,
    publishes: Vec<u64>,
    /// Whether one of the messages is not [progress](Routed::is_progress).
    has_new_work: bool,
}

/// Tracks the messages that a connection has published and that have not been stored yet.
pub(crate) struct Publishes {
    router: Router,
    order: PublishOrder,
    /// Batches of messages with a single destination, by queue. To preserve the publish order, either this or
    /// `shared` is always empty.
    gathered: BTreeMap<QueueName, PendingPublishes>,
    /// The batch of messages with several destination queues, or with a stream.
    shared: PendingPublishes,
    /// Total bytes in the unsent batches.
    bytes: usize,
    open: BTreeMap<u64, OpenPublish>,
    count: u64,
    had_new_work: bool,
    /// The last publish that was not sent as [`Origin::Progress`], and so may wait behind blocked messages.
    last_in_line: u64,
    in_flight: Arc<AtomicUsize>,
    sender: mpsc::Sender<Stored>,
}

impl Publishes {
    /// Creates an empty set of publishes. `in_flight` counts the uncommitted bytes of all connections.
    pub(crate) fn new(router: Router, in_flight: Arc<AtomicUsize>) -> (Publishes, mpsc::Receiver<Stored>) {
        // The result channel is large enough that it can never fill up, because it holds at most one result
        // per pending publish. Pending publishes can exceed `PUBLISHES_IN_FLIGHT_MAX` only by the dead
        // letters of the last message, or by one transaction of at most `PUBLISHES_IN_FLIGHT_MAX` messages.
        let (sender, receiver) = mpsc::channel(PUBLISHES_IN_FLIGHT_MAX * 2 + LETTERS_MAX + STREAMS_MAX);
        let publishes = Publishes {
            router,
            order: PublishOrder::default(),
            gathered: BTreeMap::new(),
            shared: PendingPublishes::default(),
            bytes: 0,
            open: BTreeMap::new(),
            count: 0,
            had_new_work: false,
            last_in_line: 0,
            in_flight,
            sender,
        };
        (publishes, receiver)
    }

    /// Returns whether the in-flight limits allow another publish.
    pub(crate) fn has_room(&self) -> bool {
        let has_byte_room = self.in_flight.load(Ordering::Relaxed) < PUBLISH_BYTES_MAX;
        has_byte_room && self.open.len() < PUBLISHES_IN_FLIGHT_MAX
    }

    /// Returns whether any multi-queue message is still in flight. If so, a request that is sent to a queue
    /// now could arrive before that message. The session is woken by the commit result once the message has
    /// reached its queues.
    pub(crate) fn can_be_overtaken(&self) -> bool {
        !self.shared.publishes.is_empty() || self.order.has_transfers()
    }

    /// Returns whether this connection has published messages of a sort that the lack of room blocks.
    pub(crate) fn would_be_blocked(&self) -> bool {
        self.had_new_work || self.count > 0 && !self.admits_progress()
    }

    /// Returns whether a message that may replace a delivery is not stored yet, and will get no confirm.
    pub(super) fn has_unconfirmed_forward(&self) -> bool {
        self.open.values().any(|open| open.publisher == Publisher::Unconfirmed { follows_delivery: true })
    }

    /// Returns whether a message of this connection waits because the store has no room.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.open.is_empty() && self.router.room() != Room::Ample
    }

    /// Returns whether progress may pass the blocked messages in its queues, because none of them is from
    /// this connection. A confirmed transfer may still wait there, so its order yields only to a shortage.
    fn may_overtake(&self) -> bool {
        let is_first = || self.open.first_key_value().is_none_or(|(first, _)| *first > self.last_in_line);
        self.last_in_line == 0 || is_first() && self.router.room() == Room::Low
    }

    pub(super) fn admits_progress(&self) -> bool {
        self.router.room().admits(Origin::Transfer.rules().room)
    }

    /// Adds a message to a batch. The message must have at least one destination. `refused_by` names the
    /// queues that have refused it, or have refused the message that it is a dead letter of.
    fn add(
        &mut self,
        publisher: Publisher,
        (job, copies, streams, permits): Addressed,
        refused_by: &[QueueName],
        is_progress: bool,
    ) {
        let is_shared = copies.len() > 1 || !streams.is_empty();
        // A conflict on a unique key fails the whole batch, so such a job is sent in a batch of its own.
        let needs_own_batch = job.unique().is_some_and(|unique| unique.on_conflict == OnConflict::Refuse);
        if needs_own_batch || is_shared == self.shared.publishes.is_empty() {
            self.flush();
        }
        self.count += 1;
        self.open.insert(self.count, OpenPublish { publisher, is_refused: !refused_by.is_empty() });
        self.bytes += job.weight();
        let gathered = match &copies[..] {
            [(queue, ..)] if !is_shared => self.gathered.entry(queue.clone()).or_default(),
            _ => &mut self.shared,
        };
        gathered.messages.add_partly_refused(job, (copies, refused_by), (&streams, None));
        gathered.permits.extend(permits);
        gathered.publishes.push(self.count);
        gathered.has_new_work |= !is_progress;
        let is_full =
            gathered.messages.is_full() || gathered.messages.copies_bytes() >= BATCH_COPIES_BYTES_MAX;
        if needs_own_batch || is_full || self.bytes >= BATCH_BYTES_MAX {
            self.flush();
        }
    }

    /// Sends all pending batches to their queues.
    pub(crate) fn flush(&mut self) {
        self.bytes = 0;
        let shared = Some(std::mem::take(&mut self.shared)).filter(|shared| !shared.publishes.is_empty());
        for PendingPublishes { messages, permits, publishes, has_new_work } in
            std::mem::take(&mut self.gathered).into_values().chain(shared)
        {
            let origin = match has_new_work {
                true => Origin::Message,
                false if self.may_overtake() => Origin::Progress,
                false => Origin::Transfer,
            };
            if origin != Origin::Progress {
                self.last_in_line = self.last_in_line.max(publishes.last().copied().unwrap_or(0));
            }
            let (sender, in_flight) =
                (self.sender.clone(), CountedBytes::new(&self.in_flight, messages.bytes()));
            let notices = Arc::clone(self.router.registry().notices());
            let then = Box::new(move |result: Result<(), ApiError>| {
                drop(in_flight);
                if let Err(error) = &result {
                    notices.dropped.record(DropReason::NotStored, publishes.len() as u64, error);
                }
                // Sending fails only if the connection has closed.
                let _ = sender.try_send(Stored { publishes, is_stored: result.is_ok() });
            });
            // If a queue is busy or the disk is full, the router waits instead of refusing the messages,
            // because most clients would not notice a refusal.
            self.router.publish(origin, &self.order, with_permits(messages, permits), Vec::new(), then);
        }
    }

    /// Removes the publishes of a finished batch from the pending set. Returns the publisher of each message
    /// and whether the message was stored.
    pub(crate) fn settle(&mut self, Stored { publishes, is_stored }: Stored) -> Vec<(Publisher, bool)> {
        let settled = publishes.iter().filter_map(|publish| self.open.remove(publish));
        settled.map(|open| (open.publisher, is_stored && !open.is_refused)).collect()
    }
}

/// The state of a channel's publisher confirms.
#[derive(Debug, Default)]
pub(crate) struct Confirms {
    /// The number of messages published on the channel since it entered confirm mode.
    count: u64,
    open: BTreeSet<u64>,
}

impl Confirms {
    /// Registers a publish and returns its sequence number.
    fn next(&mut self) -> u64 {
        self.count += 1;
        self.open.insert(self.count);
        self.count
    }

    pub(crate) fn published(&self) -> u64 {
        self.count
    }

    /// Returns whether a publish up to this sequence number has not been confirmed or refused yet.
    pub(crate) fn awaits_up_to(&self, number: u64) -> bool {
        self.open.first().is_some_and(|first| *first <= number)
    }

    /// Marks publishes as confirmed. Returns the `basic.ack`s to send, each as a sequence number and the
    /// `multiple` flag.
    fn confirm(&mut self, numbers: &[u64]) -> Vec<(u64, bool)> {
        for number in numbers {
            self.open.remove(number);
        }
        let before = self.open.first().copied().unwrap_or(u64::MAX);
        let (together, alone): (Vec<u64>, Vec<u64>) = numbers.iter().partition(|number| **number < before);
        let together = together.iter().max().map(|last| (*last, together.len() > 1));
        together.into_iter().chain(alone.into_iter().map(|number| (number, false))).collect()
    }
}

/// A message and the queues that it goes to.
pub(crate) struct Routed {
    message: Message,
    job: JobSpec,
    copies: Vec<CopyFor>,
    streams: Vec<StreamNo>,
    permits: Vec<Permit>,
    /// The queues that refused the message because of their length limits.
    refused_by: Vec<QueueName>,
    /// The dead letters from the queues that refused the message.
    letters: Vec<Letter>,
    /// Whether a consumer may need the message to finish its work. A quota that blocked such messages would
    /// never be freed.
    is_progress: bool,
}

impl Routed {
    /// Creates the copies of a message that enters its queues at `now`.
    pub(crate) fn new(
        message: Message,
        job: MessageJob,
        targets: Targets,
        permits: Vec<Permit>,
        now: Timestamp,
        is_progress: bool,
    ) -> Routed {
        let copy = |(queue, settings)| Recipient::of(queue, job.copy_for(&settings, now));
        Routed {
            message,
            copies: targets.queues.into_iter().map(copy).collect(),
            job: job.job,
            streams: targets.streams,
            permits,
            refused_by: Vec::new(),
            letters: Vec::new(),
            is_progress,
        }
    }
}

fn letter_bytes(letter: &Letter) -> usize {
    letter.job.weight() + letter.copies.len() * COPY_BYTES
}

impl AmqpSession {
    /// Routes and publishes a fully received message. With `may_wait`, one that would expire while it is
    /// blocked is [held](super::progress::HeldMessage) instead.
    pub(crate) fn publish(
        &mut self,
        number: u16,
        mut message: Message,
        may_wait: bool,
    ) -> Result<(), AmqpError> {
        let original = (may_wait && *self.state.inner.is_full.borrow()).then(|| message.clone());
        let now = self.state.now().wall;
        let (job, mut targets) = self.check_and_route(number, &mut message, now).inspect_err(|error| {
            let reason =
                if error.code == ReplyCode::NOT_FOUND { DropReason::Unroutable } else { DropReason::Invalid };
            self.count_dropped(reason, &message, &error.text);
        })?;
        let is_progress = self.note_progress(&message, &targets);
        let origin = if is_progress { Origin::Progress } else { Origin::Message };
        if let Err((reason, error)) =
            self.state.router().check_quota(origin, || targets.copies_bytes(&job.job))
        {
            return self.refuse_everywhere(number, &message, reason, &error);
        }
        if let Some(original) =
            original.filter(|_| !is_progress && self.would_expire(number, &job.job, &targets))
        {
            self.hold_message(number, original);
            return Ok(());
        }
        self.publishes.had_new_work |= !is_progress && !targets.is_empty();
        self.watch_celery_events(&message, now);
        if !targets.is_empty() {
            self.state.router().traffic().count(now, &message.exchange, None);
        }
        if self.channel(number)?.transaction.is_some() {
            let uncommitted = Uncommitted::new(message, job, &targets, now, is_progress);
            return self.add_to_transaction(number, uncommitted);
        }
        if let Err(error) = self.state.router().check_stream_room(&targets, None) {
            return self.refuse_everywhere(number, &message, DropReason::QueueFull, &error);
        }
        let mut permits = Vec::new();
        let refuses = |(queue, settings): &mut (QueueHandle, QueueSettings)| {
            let reserved = self.state.registry().reserve(queue, settings, Length::of(&job.job));
            reserved.map(|permit| permits.extend(permit)).is_err()
        };
        let full: Vec<_> = targets.queues.extract_if(.., refuses).collect();
        let mut routed = Routed::new(message, job, targets, permits, now, is_progress);
        self.refuse_for_length(&mut routed, &full);
        let channel = self.channel(number)?;
        let opened = channel.opened;
        let publish = channel.confirms.as_mut().map(Confirms::next);
        let publisher = publish
            .map_or(Publisher::Unconfirmed { follows_delivery: self.has_unacked() }, |publish| {
                Publisher::Channel { channel: number, opened, publish }
            });
        if publish.is_none() && !routed.streams.is_empty() {
            // This publisher will not send the message again, so a subscription must deliver it later.
            let forwards = full.iter().filter(|(_, it)| it.dead_letters_refused && it.dead_letter.is_some());
            routed.refused_by = forwards.map(|(queue, _)| queue.name().clone()).collect();
        }
        self.send(number, routed, publisher);
        Ok(())
    }

    /// Refuses a message for all its destinations. Without confirms, only the end of the channel can tell the
    /// publisher.
    fn refuse_everywhere(
        &mut self,
        number: u16,
        message: &Message,
        reason: DropReason,
        error: &ApiError,
    ) -> Result<(), AmqpError> {
        self.count_dropped(reason, message, &error.message);
        let channel = self.channel(number)?;
        let Some(publish) = channel.confirms.as_mut().map(Confirms::next) else {
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, error.message.clone()));
        };
        let publisher = Publisher::Channel { channel: number, opened: channel.opened, publish };
        self.notify_publishers(vec![(publisher, false)]);
        Ok(())
    }

    /// Validates a message and finds its queues.
    fn check_and_route(
        &mut self,
        number: u16,
        message: &mut Message,
        now: Timestamp,
    ) -> Result<(MessageJob, Targets), AmqpError> {
        let mut properties = Properties::read(&message.properties)?;
        if let Some(user_id) = &properties.user_id {
            self.check_user_id(user_id)?;
        }
        let more_keys = message.take_copy_keys(&mut properties)?;
        self.channel(number)?.address_replies(message)?;
        properties.prefer_topic_as_kind(message);
        let mut job = message.job(properties, now)?;
        job.apply_option_headers(now)?;
        let router = self.state.router();
        job.apply_delay(now, || {
            router.with_table(|table| table.exchange(&message.exchange).is_ok_and(|record| record.is_delayed))
        })?;
        let targets = job.targets(&message.routing_key, &more_keys, |keys, facts| {
            router.route(&message.exchange, keys, facts)
        })?;
        self.allow_publish(&message.exchange, targets.names())?;
        targets.check_size(&job.job).map_err(refused)?;
        Ok((job, targets))
    }

    /// Checks that the `user_id` property is the name of the publisher's access token, because consumers
    /// trust this property. If the publisher has no named token, it must be the user name of the login.
    fn check_user_id(&self, user_id: &str) -> Result<(), AmqpError> {
        let has_name = matches!(self.caller.principal, Principal::Token(_));
        let publisher = if has_name { &self.caller.name } else { &self.negotiated.user };
        if user_id == publisher {
            return Ok(());
        }
        let text = format!(
            "the user_id property is '{user_id}', but it must be the publisher's name, \
             '{publisher}'"
        );
        Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text))
    }

    pub(crate) fn count_dropped(&self, reason: DropReason, message: &Message, cause: impl Display) {
        let Message { exchange, routing_key, .. } = message;
        let detail = format_args!("exchange '{exchange}', routing key '{routing_key}': {cause}");
        self.state.router().dropped().record(reason, 1, detail);
    }

    /// Records that the queues in `full` refuse a message, and adds a dead letter for each queue with
    /// `reject-publish-dlx`.
    fn refuse_for_length(&self, routed: &mut Routed, full: &[(QueueHandle, QueueSettings)]) {
        let mut bytes = 0;
        for (queue, settings) in full {
            let (queue, message) = (queue.name(), &routed.message);
            routed.refused_by.push(queue.clone());
            self.count_dropped(DropReason::QueueFull, message, format_args!("queue {queue} is full"));
            let Some(target) = settings.dead_letter.as_ref().filter(|_| settings.dead_letters_refused) else {
                continue;
            };
            if routed.letters.len() >= LETTERS_MAX || bytes >= PUBLISH_BYTES_MAX {
                let cause = format_args!(
                    "the message caused too many dead letters, so the dead letter from queue \
                     {queue} was dropped"
                );
                self.count_dropped(DropReason::TooLarge, message, cause);
                continue;
            }
            let death = Death { message, queue, reason: TOO_LONG, job: None };
            let Some(letter) = route(self.state.router(), &death, routed.job.options.as_deref(), target)
            else {
                continue;
            };
            letter.count_dropped(self.state.router(), queue);
            if !letter.is_unrouted() {
                bytes += letter_bytes(&letter);
                routed.letters.extend(letter.into_parts());
            }
        }
    }

    /// Sends a routed message to its queues. A channel in confirm mode gets exactly one confirm for it.
    pub(crate) fn send(&mut self, number: u16, routed: Routed, publisher: Publisher) {
        let Routed { message, job, copies, streams, permits, refused_by, letters, is_progress } = routed;
        let is_accepted = !copies.is_empty() || !streams.is_empty();
        let count = letters.len();
        for (nth, letter) in (1..).zip(letters) {
            // If no queue accepted the message, the `basic.nack` is sent once the last dead letter is stored.
            let is_last = !is_accepted && nth == count;
            let of_letter =
                if is_last { publisher } else { Publisher::Unconfirmed { follows_delivery: false } };
            let skipped_by = [&refused_by[..], &letter.copied_to].concat();
            let addressed = (letter.job, letter.copies, letter.streams, Vec::new());
            self.publishes.add(of_letter, addressed, &skipped_by, is_last && is_progress);
        }
        if is_accepted {
            return self.publishes.add(publisher, (job, copies, streams, permits), &refused_by, is_progress);
        }
        if count > 0 {
            return;
        }
        if !refused_by.is_empty() {
            return self.notify_publishers(vec![(publisher, false)]);
        }
        let reply = self.reply_or_drop(&message);
        let is_reply = reply != DirectReply::NoAddress;
        let unrouted = (!is_reply && !celery::is_event(&message)).then_some(message.routing_key.as_str());
        self.state.router().traffic().count(self.state.now().wall, &message.exchange, unrouted);
        if message.mandatory && !is_reply {
            let Message { exchange, routing_key, properties, body, .. } = message;
            let (code, text) = (ReplyCode::NO_ROUTE.0, "NO_ROUTE".to_owned());
            Method::Return { code, text, exchange, routing_key }.put(&mut self.out, number);
            put_content(&mut self.out, number, &properties, &body, self.negotiated.frame_bytes_max);
        }
        self.notify_publishers(vec![(publisher, reply != DirectReply::Refused)]);
    }

    /// Handles the result of a batch of publishes.
    pub(crate) fn stored(&mut self, stored: Stored) {
        let settled = self.publishes.settle(stored);
        self.notify_publishers(settled);
    }

    /// Notifies publishers of whether their messages were stored.
    fn notify_publishers(&mut self, settled: Vec<(Publisher, bool)>) {
        let mut confirmed: BTreeMap<(u16, u64), Vec<u64>> = BTreeMap::new();
        for (publisher, is_stored) in settled {
            match publisher {
                Publisher::Unconfirmed { .. } => {}
                Publisher::Transaction => self.committed(is_stored),
                Publisher::Channel { channel, opened, publish } if is_stored => {
                    confirmed.entry((channel, opened)).or_default().push(publish);
                }
                Publisher::Channel { channel, opened, publish } => {
                    if let Some(confirms) = self.confirms(channel, opened) {
                        confirms.open.remove(&publish);
                        let refuse = Method::Nack { delivery: publish, multiple: false, requeue: false };
                        refuse.put(&mut self.out, channel);
                    }
                }
            }
        }
        for ((channel, opened), publishes) in confirmed {
            let acks = self.confirms(channel, opened).map(|confirms| confirms.confirm(&publishes));
            for (delivery, multiple) in acks.into_iter().flatten() {
                Method::Ack { delivery, multiple }.put(&mut self.out, channel);
            }
        }
    }

    /// Returns the confirm state of a channel, unless the channel has since been closed or reopened.
    fn confirms(&mut self, channel: u16, opened: u64) -> Option<&mut Confirms> {
        self.channels.get_mut(&channel).filter(|channel| channel.opened == opened)?.confirms.as_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirm_uses_the_multiple_flag_only_if_all_earlier_messages_are_stored() {
        let mut confirms = Confirms::default();
        assert_eq!((0..5).map(|_| confirms.next()).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
        assert_eq!(confirms.confirm(&[2, 3]), [(2, false), (3, false)]);
        assert_eq!(confirms.confirm(&[1, 4]), [(4, true)]);
        assert_eq!(confirms.confirm(&[5]), [(5, false)]);
    }
}
