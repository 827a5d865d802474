//! Counts the unacknowledged messages of each consumer, channel and connection, and tracks the consumers that
//! are waiting for credit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use tokio::sync::Notify;
use windlass_core::id::JobId;
use windlass_core::job::Job;
use windlass_core::queue::Length;
use windlass_core::queue::driver::ConsumerOp;
use windlass_core::store::keys::QueueNo;
use windlass_core::wire::Token;

use super::forwarding::{ClientDeliveries, Clients, ForwardCredit};
use super::listing::ClientInfo;
use super::{ByteLimits, ConsumerId, QueueOps, UNACKED_MAX, UNSENT_BYTES_MAX};
use crate::listener::LogLimiter;
use crate::queue::{Op, QueueHandle};

/// The acknowledgement mode of a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acknowledgement {
    /// The client acknowledges messages.
    ByClient {
        /// The maximum number of unacknowledged messages of the consumer. 0 means no limit of its own.
        prefetch: u16,
    },
    /// No prefetch limit applies. This mode is used for `no_ack` consumers and for `basic.get`.
    Unlimited,
}

/// The options of a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumerOptions {
    /// Whether and how the consumer acknowledges its messages.
    pub acknowledgement: Acknowledgement,
    /// A consumer with a higher priority gets messages first.
    pub priority: i32,
    /// Whether only one consumer of the queue gets messages at a time.
    pub single_active: bool,
    /// See [`Consumer::yields`](windlass_core::queue::driver::Consumer::yields).
    pub yields: bool,
}

/// A leased job that has not been copied to its connection's output buffer yet.
pub struct Delivery {
    /// The consumer that gets the job.
    pub consumer: ConsumerId,
    /// The delivered job.
    pub job: Arc<Job>,
    /// The token of the job's lease.
    pub token: Token,
}

/// The state of a consumer. After the consumer is cancelled, its entry stays until its last message is
/// settled.
pub(super) struct ConsumerEntry {
    pub(super) queue: QueueHandle,
    options: ConsumerOptions,
    pub(super) is_subscribed: bool,
    /// Whether the queue delivers to this consumer. It is `false` while another consumer is the single active
    /// consumer.
    pub(super) is_active: bool,
    /// The consumer's unsettled messages, including the unsent ones.
    pub(super) held: Length,
    unsent: Length,
    /// The node-wide sequence number of the last delivery to this consumer.
    served: u64,
}

#[derive(Default)]
struct ChannelEntry {
    /// The prefetch limit for all consumers of the channel together, or 0 for no limit.
    prefetch: u16,
    /// Whether that limit applies to each consumer separately instead.
    is_per_consumer: bool,
    unacked: u64,
}

pub(super) struct ConnectionEntry {
    info: ClientInfo,
    client: Arc<ClientDeliveries>,
    channels: BTreeMap<u64, ChannelEntry>,
    /// An operator's limit for the unacknowledged messages of all channels.
    limit: Option<u32>,
    held_bytes: u64,
    unsent_bytes: u64,
    deliveries: VecDeque<Delivery>,
    delivered: Arc<Notify>,
    /// The channels that the connection must close, because an operator has taken a message from them.
    dismissed: BTreeSet<u64>,
    /// The consumers that get no deliveries because they have reached a prefetch limit.
    waiting_for_acks: BTreeSet<ConsumerId>,
    /// The consumers that get no deliveries because a memory limit has been reached.
    waiting_for_bytes: BTreeSet<ConsumerId>,
    /// The size of the smallest message that was withheld from a consumer in `waiting_for_bytes`.
    smallest_refused: u64,
}

/// All AMQP connections of a node with their consumers.
#[derive(Default)]
pub struct ConsumerTable {
    limits: ByteLimits,
    held_bytes: u64,
    held_by_queue: BTreeMap<QueueNo, u64>,
    deliveries: u64,
    clients: Clients,
    pub(super) connections: BTreeMap<u32, ConnectionEntry>,
    pub(super) consumers: BTreeMap<ConsumerId, ConsumerEntry>,
    /// An index of the subscribed consumers by queue.
    by_queue: BTreeSet<(QueueNo, ConsumerId)>,
    limit_warnings: LogLimiter,
    /// Whether the namespace is stopping. Its next owner then returns the unacknowledged messages.
    keeps_leases: bool,
}

pub(super) fn of_channels(connection: u32, channels: RangeInclusive<u64>) -> RangeInclusive<ConsumerId> {
    let first = ConsumerId { connection, channel: *channels.start(), serial: 0 };
    first..=ConsumerId { connection, channel: *channels.end(), serial: u32::MAX }
}

impl ConsumerEntry {
    /// Whether this is a consumer whose client acknowledges its messages, and not a `basic.get`.
    pub(super) fn has_prefetch(&self) -> bool {
        self.options.acknowledgement != Acknowledgement::Unlimited
    }
}

impl ConnectionEntry {
    /// How many more messages the prefetch limits allow.
    fn prefetch_room(&self, id: ConsumerId, consumer: &ConsumerEntry) -> u64 {
        let Acknowledgement::ByClient { prefetch } = consumer.options.acknowledgement else {
            return u64::MAX;
        };
        let left = |limit: u16, held: u64| match limit {
            0 => u64::from(UNACKED_MAX).saturating_sub(held),
            limit => u64::from(limit).saturating_sub(held),
        };
        let of_channel = self.channels.get(&id.channel).map_or(0, |channel| {
            let held = if channel.is_per_consumer { consumer.held.jobs } else { channel.unacked };
            left(channel.prefetch, held).min(left(0, channel.unacked))
        });
        let of_connection = self.limit.map_or(u64::MAX, |limit| {
            u64::from(limit).saturating_sub(self.channels.values().map(|channel| channel.unacked).sum())
        });
        of_channel.min(left(prefetch, consumer.held.jobs)).min(of_connection)
    }

    fn unsent_room(&self) -> u64 {
        UNSENT_BYTES_MAX.saturating_sub(self.unsent_bytes)
    }
}

impl ConsumerTable {
    /// Sets the limits for the bytes of deliveries.
    pub fn set_limits(&mut self, limits: ByteLimits) {
        self.limits = limits;
    }

    /// Adds a connection. The returned `Notify` is signalled when the connection has
    /// [deliveries](ConsumerTable::next_delivery) or [dismissed consumers](ConsumerTable::take_dismissed).
    pub fn connect(&mut self, connection: u32, info: ClientInfo) -> Arc<Notify> {
        let delivered = Arc::new(Notify::new());
        let entry = ConnectionEntry {
            client: self.clients.connect(&info),
            info,
            channels: BTreeMap::new(),
            limit: None,
            held_bytes: 0,
            unsent_bytes: 0,
            deliveries: VecDeque::new(),
            delivered: Arc::clone(&delivered),
            dismissed: BTreeSet::new(),
            waiting_for_acks: BTreeSet::new(),
            waiting_for_bytes: BTreeSet::new(),
            smallest_refused: u64::MAX,
        };
        self.connections.insert(connection, entry);
        delivered
    }

    /// Removes a connection and requeues its unacknowledged messages.
    pub fn disconnect(&mut self, connection: u32, ops: &mut QueueOps) {
        let channels =
            self.connections.get(&connection).map(|entry| entry.channels.keys().copied().collect());
        self.close_channels(connection, &channels.unwrap_or_default(), ops);
        if let Some(entry) = self.connections.remove(&connection) {
            self.clients.disconnect(entry.info);
        }
    }

    /// Returns the credit that a connection earns from the deliveries to its client.
    pub fn forward_credit(&self, connection: u32) -> ForwardCredit {
        let entry = self.connections.get(&connection);
        entry.map(|entry| ForwardCredit::new(Arc::clone(&entry.client))).unwrap_or_default()
    }

    /// Removes the consumers of these channels and requeues all their messages.
    pub fn close_channels(&mut self, connection: u32, channels: &BTreeSet<u64>, ops: &mut QueueOps) {
        if let Some(entry) = self.connections.get_mut(&connection) {
            entry.deliveries.retain(|delivery| !channels.contains(&delivery.consumer.channel));
            channels.iter().for_each(|channel| _ = entry.channels.remove(channel));
        }
        let of_channel = |channel: &u64| self.consumers.range(of_channels(connection, *channel..=*channel));
        let ids: Vec<ConsumerId> = channels.iter().flat_map(of_channel).map(|(id, _)| *id).collect();
        for id in ids {
            self.cancel(id, Vec::new(), ops);
            let held = self.consumers.get(&id).map(|consumer| consumer.held).unwrap_or_default();
            self.release(id, held);
        }
    }

    /// Returns whether any consumer has a message that it has not settled.
    pub(crate) fn has_unacknowledged(&self) -> bool {
        self.held_bytes > 0
    }

    /// Makes consumers end without an effect on their messages and queues, because their clients have not
    /// left.
    pub fn keep_leases(&mut self) {
        self.keeps_leases = true;
    }

    /// Whether closing connections keep their leases, because the namespace is stopping.
    pub fn keeps_leases(&self) -> bool {
        self.keeps_leases
    }

    /// Sets the prefetch limit for all consumers of a channel together. 0 means no limit.
    pub fn set_channel_prefetch(&mut self, connection: u32, channel: u64, prefetch: u16) {
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.channels.entry(channel).or_default().prefetch = prefetch;
        }
    }

    /// Sets an operator's limit for a connection.
    pub fn limit_connection(&mut self, number: u32, limit: Option<u32>, ops: &mut QueueOps) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        connection.limit = limit;
        let channels = connection.channels.keys().copied().collect();
        self.wake(number, &channels, ops);
    }

    /// Sets whether the consumers of a channel share its prefetch limit, as they do at first.
    pub fn share_prefetch(&mut self, connection: u32, channel: u64, is_shared: bool) {
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.channels.entry(channel).or_default().is_per_consumer = !is_shared;
        }
    }

    pub(super) fn add(&mut self, id: ConsumerId, queue: QueueHandle, options: ConsumerOptions) {
        let Some(connection) = self.connections.get_mut(&id.connection) else { return };
        connection.channels.entry(id.channel).or_default();
        self.by_queue.insert((queue.no(), id));
        let (held, unsent, is_active) = (Length::default(), Length::default(), !options.single_active);
        let entry = ConsumerEntry { queue, options, is_subscribed: true, is_active, held, unsent, served: 0 };
        self.consumers.insert(id, entry);
    }

    /// Accounts for a message of size `bytes` that `basic.get` leased under `id`.
    pub fn add_get(&mut self, id: ConsumerId, queue: QueueHandle, bytes: u64) {
        let acknowledgement = Acknowledgement::Unlimited;
        self.add(
            id,
            queue,
            ConsumerOptions { acknowledgement, priority: 0, single_active: false, yields: false },
        );
        self.charge(id, Length { jobs: 1, bytes });
        self.mark_sent(id, Length { jobs: 1, bytes });
        self.unsubscribe(id);
    }

    /// Stops deliveries to a consumer. Its messages are requeued, except those in `keep`, which the client
    /// has received.
    pub fn cancel(&mut self, id: ConsumerId, keep: Vec<(JobId, Token)>, ops: &mut QueueOps) {
        let Some(consumer) = self.consumers.get(&id) else { return };
        if !self.keeps_leases {
            ops.push(&consumer.queue, Op::Consumer(id.worker(), ConsumerOp::Unsubscribe { keep }));
        }
        self.unsubscribe(id);
    }

    fn unsubscribe(&mut self, id: ConsumerId) {
        let Some((connection, consumer)) = self.entries(id) else { return };
        consumer.is_subscribed = false;
        connection.waiting_for_acks.remove(&id);
        connection.waiting_for_bytes.remove(&id);
        let (queue, unsent) = (consumer.queue.no(), consumer.unsent);
        if unsent.jobs > 0 {
            connection.deliveries.retain(|delivery| delivery.consumer != id);
        }
        self.by_queue.remove(&(queue, id));
        self.mark_sent(id, unsent);
        self.release(id, unsent);
    }

    fn entries(&mut self, id: ConsumerId) -> Option<(&mut ConnectionEntry, &mut ConsumerEntry)> {
        self.connections.get_mut(&id.connection).zip(self.consumers.get_mut(&id))
    }

    /// Returns how many messages and how many bytes a consumer can accept now. If one of the two limits is
    /// exhausted, both numbers are zero.
    pub(super) fn credit(&self, id: ConsumerId, next_bytes: u64) -> Length {
        let (Some(connection), Some(consumer)) =
            (self.connections.get(&id.connection), self.consumers.get(&id))
        else {
            return Length::default();
        };
        let jobs = if consumer.is_subscribed { connection.prefetch_room(id, consumer) } else { 0 };
        let of_queue = self.held_by_queue.get(&consumer.queue.no()).copied().unwrap_or(0);
        let total = self.limits.total_for_queue(of_queue, self.held_bytes);
        let bytes = self.limits.room(connection.held_bytes, total, next_bytes).min(connection.unsent_room());
        if jobs == 0 || bytes == 0 { Length::default() } else { Length { jobs, bytes } }
    }

    /// Whether a consumer of a queue gets no messages because of the memory of the unacknowledged ones.
    pub(crate) fn lacks_memory(&self, queue: QueueNo, next_bytes: u64) -> bool {
        let first = (queue, *of_channels(0, 0..=0).start());
        self.by_queue.range(first..).take_while(|(no, _)| *no == queue).any(|(_, id)| {
            let Some((connection, consumer)) =
                self.connections.get(&id.connection).zip(self.consumers.get(id))
            else {
                return false;
            };
            connection.prefetch_room(*id, consumer) > 0
                && connection.unsent_room() > 0
                && self.credit(*id, next_bytes).jobs == 0
        })
    }

    /// Whether a connection has used up half of the memory for its unacknowledged messages.
    pub fn is_short_of_bytes(&self, connection: u32) -> bool {
        let holds = self.connections.get(&connection).map_or(0, |entry| entry.held_bytes);
        self.limits.is_half_used(holds, self.held_bytes)
    }

    /// How many more bytes of unacknowledged messages a connection may take.
    pub fn byte_room(&self, connection: u32, next_bytes: u64) -> u64 {
        let room = |connection: &ConnectionEntry| {
            self.limits.room(connection.held_bytes, self.held_bytes, next_bytes)
        };
        self.connections.get(&connection).map_or(0, room)
    }

    /// Returns a consumer's credit when its queue asks for it. A consumer without credit is added to a
    /// waiting list, so that it can be [woken](ConsumerTable::wake) later.
    pub(super) fn ask(&mut self, id: ConsumerId, next_bytes: u64) -> Length {
        let credit = self.credit(id, next_bytes);
        let Some((connection, consumer)) = self.entries(id) else { return credit };
        consumer.is_active = true;
        if credit.jobs > 0 || !consumer.is_subscribed {
            return credit;
        }
        if connection.prefetch_room(id, consumer) == 0 {
            connection.waiting_for_acks.insert(id);
            return credit;
        }
        connection.waiting_for_bytes.insert(id);
        connection.smallest_refused = connection.smallest_refused.min(next_bytes);
        // Warn only if a memory limit is the cause, since that may need the operator's attention. A slow
        // socket is normal.
        if connection.unsent_room() > 0
            && let Some(connection) = self.connections.get(&id.connection)
            && let Some(left_out) = self.limit_warnings.pass()
        {
            tracing::warn!(
                client = connection.info.name,
                connection_bytes = connection.held_bytes,
                node_bytes = self.held_bytes,
                left_out,
                "deliveries are paused because unacknowledged messages have reached their memory limit; \
                 close consumers that have stalled, set a prefetch count or raise --memory"
            );
        }
        credit
    }

    pub(super) fn charge(&mut self, id: ConsumerId, jobs: Length) {
        self.deliveries += 1;
        let served = self.deliveries;
        let Some((connection, consumer)) = self.entries(id) else { return };
        (consumer.held, consumer.unsent, consumer.served) =
            (consumer.held + jobs, consumer.unsent + jobs, served);
        connection.client.add(jobs.jobs);
        connection.held_bytes += jobs.bytes;
        connection.unsent_bytes += jobs.bytes;
        if consumer.options.acknowledgement != Acknowledgement::Unlimited {
            connection.channels.entry(id.channel).or_default().unacked += jobs.jobs;
        }
        let queue = consumer.queue.no();
        *self.held_by_queue.entry(queue).or_default() += jobs.bytes;
        self.held_bytes += jobs.bytes;
    }

    pub(super) fn refund(&mut self, id: ConsumerId, jobs: Length) {
        // Skip a cancelled consumer, whose unsent messages were already subtracted when it was cancelled.
        if self.consumers.get(&id).is_some_and(|consumer| consumer.is_subscribed) {
            self.mark_sent(id, jobs);
            self.release(id, jobs);
        }
    }

    pub(super) fn deliver(&mut self, id: ConsumerId, jobs: Vec<(Arc<Job>, Token, u32)>) {
        // If the consumer has been cancelled, its queue requeues these jobs when it handles the cancellation.
        if let Some((connection, consumer)) = self.entries(id)
            && consumer.is_subscribed
        {
            let deliveries = jobs.into_iter().map(|(job, token, _)| Delivery { consumer: id, job, token });
            connection.deliveries.extend(deliveries);
            connection.delivered.notify_one();
        }
    }

    /// Removes and returns the next delivery of a connection. The message still counts against the consumer's
    /// limits until it is [released](ConsumerTable::release).
    pub fn next_delivery(&mut self, connection: u32) -> Option<Delivery> {
        let deliveries = &mut self.connections.get_mut(&connection)?.deliveries;
        let Some(delivery) = deliveries.pop_front() else {
            *deliveries = VecDeque::new();
            return None;
        };
        self.mark_sent(delivery.consumer, Length { jobs: 1, bytes: delivery.job.weight() as u64 });
        Some(delivery)
    }

    /// Like [`next_delivery`](ConsumerTable::next_delivery), for all deliveries of one channel.
    pub fn take_deliveries(&mut self, connection: u32, channel: u64) -> VecDeque<Delivery> {
        let Some(entry) = self.connections.get_mut(&connection) else { return VecDeque::new() };
        let (taken, others) = entry.deliveries.drain(..).partition(|it| it.consumer.channel == channel);
        entry.deliveries = others;
        for Delivery { consumer, job, .. } in &taken {
            self.mark_sent(*consumer, Length { jobs: 1, bytes: job.weight() as u64 });
        }
        taken
    }

    pub(super) fn dismiss(&mut self, id: ConsumerId) {
        if let Some(connection) = self.connections.get_mut(&id.connection) {
            connection.dismissed.insert(id.channel);
            connection.delivered.notify_one();
        }
    }

    /// Removes and returns the channels that a connection must close.
    pub fn take_dismissed(&mut self, connection: u32) -> BTreeSet<u64> {
        self.connections.get_mut(&connection).map(|it| std::mem::take(&mut it.dismissed)).unwrap_or_default()
    }

    fn mark_sent(&mut self, id: ConsumerId, jobs: Length) {
        if let Some((connection, consumer)) = self.entries(id) {
            consumer.unsent = consumer.unsent - jobs;
            connection.unsent_bytes = connection.unsent_bytes.saturating_sub(jobs.bytes);
        }
    }

    /// Stops counting settled messages against a consumer's limits.
    pub fn release(&mut self, id: ConsumerId, jobs: Length) {
        let Some((connection, consumer)) = self.entries(id) else { return };
        consumer.held = consumer.held - jobs;
        connection.client.settle(jobs.jobs);
        connection.held_bytes = connection.held_bytes.saturating_sub(jobs.bytes);
        if consumer.options.acknowledgement != Acknowledgement::Unlimited
            && let Some(channel) = connection.channels.get_mut(&id.channel)
        {
            channel.unacked = channel.unacked.saturating_sub(jobs.jobs);
        }
        let queue = consumer.queue.no();
        if !consumer.is_subscribed && consumer.held.jobs == 0 {
            self.consumers.remove(&id);
        }
        let left = self.held_by_queue.remove(&queue).unwrap_or(0).saturating_sub(jobs.bytes);
        self.held_by_queue.extend((left > 0).then_some((queue, left)));
        self.held_bytes = self.held_bytes.saturating_sub(jobs.bytes);
    }

    /// Wakes the consumers of a connection that may have credit again. Prefetch limits are checked only in
    /// these `channels`.
    ///
    /// Consumers that share a limit compete for it, so the consumer that has waited longest for a delivery is
    /// woken first.
    pub fn wake(&mut self, number: u32, channels: &BTreeSet<u64>, ops: &mut QueueOps) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let mut woken = Vec::new();
        let room = self.limits.room(connection.held_bytes, self.held_bytes, connection.smallest_refused);
        if room > 0 && connection.unsent_bytes <= UNSENT_BYTES_MAX / 2 {
            connection.smallest_refused = u64::MAX;
            woken.extend(std::mem::take(&mut connection.waiting_for_bytes));
        }
        let sharing = connection.limit.map(|_| connection.channels.keys().copied().collect());
        for channel in sharing.as_ref().unwrap_or(channels) {
            let has_room = |id: &&ConsumerId| {
                self.consumers.get(*id).is_some_and(|consumer| connection.prefetch_room(**id, consumer) > 0)
            };
            woken.extend(
                connection.waiting_for_acks.range(of_channels(number, *channel..=*channel)).filter(has_room),
            );
        }
        woken.sort_by_key(|id| self.consumers.get(id).map(|consumer| consumer.served));
        for id in woken {
            connection.waiting_for_acks.remove(&id);
            if let Some(consumer) = self.consumers.get(&id) {
                ops.push(&consumer.queue, Op::Consumer(id.worker(), ConsumerOp::Wake));
            }
        }
    }

    /// Wakes the consumers that are blocked by a byte limit, since other connections may have released bytes.
    pub fn wake_all(&mut self, ops: &mut QueueOps) {
        let waiting =
            self.connections.iter().filter(|(_, connection)| !connection.waiting_for_bytes.is_empty());
        for number in waiting.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.wake(number, &BTreeSet::new(), ops);
        }
    }

    /// Estimates how many of `messages` the consumers of a queue can accept immediately. Sizes count only the
    /// message bodies.
    pub(crate) fn can_take(&self, queue: QueueNo, messages: Length) -> Length {
        let (first, last) = (*of_channels(0, 0..=0).start(), *of_channels(u32::MAX, 0..=u64::MAX).end());
        let average = messages.bytes.div_ceil(messages.jobs.max(1)).max(1);
        // The consumers of a channel may share one prefetch limit, so use the largest of their credits
        // instead of the sum.
        let (mut jobs, mut counted) = (0, ((0, 0), 0));
        for (_, id) in self.by_queue.range((queue, first)..=(queue, last)) {
            if jobs >= messages.jobs {
                break;
            }
            if self.consumers.get(id).is_some_and(|consumer| consumer.is_active) {
                let credit = self.credit(*id, average);
                let own = credit.jobs.min(credit.bytes.div_ceil(average));
                let channel = (id.connection, id.channel);
                let before = if counted.0 == channel { counted.1 } else { 0 };
                jobs += own.saturating_sub(before);
                counted = (channel, own.max(before));
            }
        }
        let jobs = jobs.min(messages.jobs);
        Length { jobs, bytes: (jobs * average).min(messages.bytes) }
    }
}
