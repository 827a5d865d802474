//! Tracks AMQP consumers: their credit and their unsent deliveries.
//!
//! A queue asks for a consumer's credit before each delivery ([`Consumer`]). The credit is the smallest of
//! several limits:
//!
//! | limit | counts | until |
//! |---|---|---|
//! | prefetch of the consumer and of its channel | messages | acknowledged |
//! | `UNSENT_BYTES_MAX` of the connection | bytes | copied to the socket's buffer |
//! | [`ByteLimits`] of the connection and the node | bytes | acknowledged, or written with `no_ack` |
//!
//! All counts are in one table, so a limit that spans several queues is exact.

mod byte_limits;
mod forwarding;
mod listing;
mod table;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use windlass_core::id::WorkerId;
use windlass_core::job::Job;
use windlass_core::queue::Length;
use windlass_core::queue::driver::{Consumer, ConsumerOp};
use windlass_core::store::keys::QueueNo;
use windlass_core::wire::Token;
use windlass_core::workers::ids::amqp_holder;

pub use byte_limits::ByteLimits;
pub use forwarding::ForwardCredit;
pub use listing::ClientInfo;
pub(crate) use table::ConsumerTable;
pub use table::{Acknowledgement, ConsumerOptions, Delivery};

use crate::mutex::lock;
use crate::queue::{Op, QueueHandle};

/// Maximum number of unacknowledged messages per channel, regardless of its prefetch limit.
pub(crate) const UNACKED_MAX: u32 = 65_535;
/// Maximum bytes of unsent deliveries per connection.
const UNSENT_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Identifies a consumer, or the lease holder of a message from `basic.get`. Ids are ordered by connection
/// and then by channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConsumerId {
    /// The number of the consumer's connection.
    pub connection: u32,
    /// A counter that identifies the channel within its connection. AMQP channel numbers cannot be used,
    /// because they are reused.
    pub channel: u64,
    /// A counter that identifies the consumer within its connection, starting at 1.
    pub serial: u32,
}

impl ConsumerId {
    /// Returns the worker id under which the consumer holds leases.
    pub fn worker(self) -> WorkerId {
        amqp_holder(self.connection, self.serial)
    }
}

/// A cheap handle to the node's consumers, usable from any thread.
#[derive(Clone, Default)]
pub struct Consumers(Arc<Mutex<ConsumerTable>>);

impl Consumers {
    /// Locks the consumer table. Do not hold the lock across an await.
    pub fn table(&self) -> MutexGuard<'_, ConsumerTable> {
        lock(&self.0)
    }

    /// Estimates a queue's length after `new` messages have arrived and its consumers have taken as many as
    /// they can.
    pub(crate) fn length_with(&self, queue: &QueueHandle, new: Length) -> Length {
        let waiting = queue.figures().waiting();
        // If messages are already waiting, then either the consumers have no credit or deliveries are
        // stopped, for example by a pause. So the consumers will not take any of the new messages.
        let taken =
            if waiting.jobs == 0 { self.table().can_take(queue.no(), new) } else { Length::default() };
        waiting + new - taken
    }

    /// Adds a consumer and starts its deliveries.
    pub fn subscribe(&self, id: ConsumerId, queue: &QueueHandle, options: ConsumerOptions) {
        self.table().add(id, queue.clone(), options);
        let ConsumerOptions { priority, single_active, yields, .. } = options;
        let consumer = Arc::new(Credit { consumers: self.clone(), id, yields });
        queue.tell(vec![Op::Consumer(
            id.worker(),
            ConsumerOp::Subscribe { consumer, priority, single_active },
        )]);
    }
}

/// The interface through which a queue checks a consumer's credit and delivers to it.
struct Credit {
    consumers: Consumers,
    id: ConsumerId,
    yields: bool,
}

impl fmt::Debug for Credit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

impl Consumer for Credit {
    fn credit(&self, next_bytes: usize) -> Length {
        self.consumers.table().ask(self.id, next_bytes as u64)
    }

    fn charge(&self, jobs: Length) {
        self.consumers.table().charge(self.id, jobs);
    }

    fn refund(&self, jobs: Length) {
        self.consumers.table().refund(self.id, jobs);
    }

    fn deliver(&self, jobs: Vec<(Arc<Job>, Token, u32)>) {
        self.consumers.table().deliver(self.id, jobs);
    }

    fn yields(&self) -> bool {
        self.yields
    }

    fn stand_by(&self) {
        self.consumers.table().consumers.entry(self.id).and_modify(|consumer| consumer.is_active = false);
    }

    fn dismiss(&self) {
        self.consumers.table().dismiss(self.id);
    }
}

/// Collects operations for several queues. Each queue receives its operations as one batch, and the batches
/// are sent in the order in which their first operations were added.
#[derive(Default)]
pub struct QueueOps {
    positions: BTreeMap<QueueNo, usize>,
    ops: Vec<(QueueHandle, Vec<Op>)>,
}

impl QueueOps {
    /// Adds an operation after the earlier ones for the same queue.
    pub fn push(&mut self, queue: &QueueHandle, op: Op) {
        let position = *self.positions.entry(queue.no()).or_insert_with(|| {
            self.ops.push((queue.clone(), Vec::new()));
            self.ops.len() - 1
        });
        self.ops[position].1.push(op);
    }

    /// Sends the operations, even to a queue whose mailbox is full.
    pub fn send(self) {
        self.ops.into_iter().for_each(|(queue, ops)| queue.tell(ops));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use windlass_core::job::{JobSpec, Payload};
    use windlass_core::queue::Command;

    use super::*;
    use crate::queue::QueueRegistry;

    #[actix_rt::test]
    async fn client_that_only_gets_messages_is_not_listed_as_quiet() {
        let registry = QueueRegistry::in_memory();
        let queue = registry.open(&["a".parse().unwrap()]).await.unwrap().remove(0);
        let mut table = registry.consumers().table();
        table.connect(1, ClientInfo::default());
        assert!(table.usage(1).is_none());
        table.add_get(ConsumerId { connection: 1, channel: 1, serial: 1 }, queue, 10);
        assert_eq!(table.usage(1).map(|usage| (usage.held, usage.is_quiet)), Some((1, false)));
    }

    #[test]
    fn subscribe_and_unsubscribe_are_not_dropped_if_the_queue_mailbox_is_full() {
        actix_rt::System::new().block_on(async {
            let (registry, name) = (QueueRegistry::in_memory(), "busy".parse().unwrap());
            registry.enqueue(&name, vec![JobSpec::new("a", Payload::json("1"))], Vec::new()).await.unwrap();
            let (queue, consumers) = (registry.find(&name).unwrap(), registry.consumers());
            // The queue actor cannot drain its mailbox until this test awaits.
            let fill = || while queue.post(vec![Op::Tell(Command::Tick)]).is_ok() {};
            let acknowledgement = Acknowledgement::ByClient { prefetch: 1 };
            let options =
                ConsumerOptions { acknowledgement, priority: 0, single_active: false, yields: false };
            for connection in 1..=2 {
                let delivered = consumers.table().connect(connection, ClientInfo::default());
                fill();
                consumers.subscribe(ConsumerId { connection, channel: 1, serial: 1 }, &queue, options);
                tokio::time::timeout(Duration::from_secs(60), delivered.notified())
                    .await
                    .expect("a delivery");
                let delivery = consumers.table().next_delivery(connection).unwrap();
                assert_eq!(
                    delivery.job.attempts(),
                    0,
                    "the job must be released, not lost through lease expiry"
                );
                fill();
                let mut ops = QueueOps::default();
                consumers.table().disconnect(connection, &mut ops);
                ops.send();
            }
        });
    }
}
