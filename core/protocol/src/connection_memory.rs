//! Counts the memory that the connections of all ports hold, and decides who may take more.
//!
//! ```text
//!   node: one limit ── namespace: two pools ── connection: accounts ── buffers (`Held`)
//! ```
//!
//! A pool may grow to a multiple of the node's memory that is still free, so no number of connections can
//! take all of it. The multiple depends on the [`Priority`], which gives operators and workers a reserve
//! within their own namespace. Deliveries have a pool of their own, because busy workers keep it full.

use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};

use crate::access::{Need, Role};
use crate::limits::FRAME_BYTES_MAX;
use crate::namespace::NamespaceName;
use crate::requests::{ApiError, ErrorCode};

const MIB: isize = 1024 * 1024;
/// The node's limit is this many bytes plus a quarter of `--memory`.
const BASE_BYTES: isize = 96 * MIB;
/// A pool below this size may take one more buffer of any size, whatever the others hold.
const GUARANTEED_BYTES: isize = 8 * MIB;
/// The bytes of each account that are neither counted nor refused. They suffice for probes, and for ordinary
/// jobs, heartbeats and reports.
pub const FREE_BYTES: usize = 16 * 1024;

/// How far a buffer may fill its pool. The value is the pool's limit in quarters of the node's free memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Jobs for a worker. They can wait in their queue.
    Delivery = 2,
    /// New jobs and messages. They must not keep a caller from its result until the retention deletes it.
    Enqueue = 3,
    /// Viewers, and callers that wait for results.
    Ordinary = 4,
    /// Operators, metrics, and workers that load the steps of a job.
    Operator = 6,
    /// Heartbeats, reports and steps, without which accepted work cannot end.
    Work = 8,
}

impl Priority {
    /// Returns the priority of a request that needs this right.
    pub fn of(role: Role, need: Need) -> Priority {
        match need {
            Need::Work => Priority::Work,
            Need::Enqueue => Priority::Enqueue,
            Need::Look if role.allows(Need::Work) => Priority::Operator,
            _ if role.allows(Need::Steer) => Priority::Operator,
            _ => Priority::Ordinary,
        }
    }
}

/// The memory of a node for connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct NodeBudget {
    limit: isize,
    /// The counters are signed, because two threads may apply the changes of one account out of order.
    held: Arc<AtomicIsize>,
}

impl NodeBudget {
    /// Creates the budget for a node with this value of `--memory`, in bytes.
    pub fn new(memory_bytes: u64) -> NodeBudget {
        let quarter = isize::try_from(memory_bytes / 4).unwrap_or(isize::MAX / 8);
        NodeBudget { limit: BASE_BYTES + quarter, held: Arc::default() }
    }

    /// Creates the pools of a namespace.
    pub fn namespace(&self, name: &NamespaceName) -> ConnectionMemory {
        let pool = |content, lowest| {
            let (node, namespace, held) = (self.clone(), name.clone(), AtomicIsize::new(0));
            Arc::new(Pool { node, namespace, content, lowest, held })
        };
        ConnectionMemory {
            requests: pool("requests and responses", Priority::Enqueue),
            deliveries: pool("unsent deliveries", Priority::Delivery),
        }
    }
}

#[derive(Debug)]
struct Pool {
    node: NodeBudget,
    namespace: NamespaceName,
    content: &'static str,
    lowest: Priority,
    held: AtomicIsize,
}

impl Pool {
    fn has_room(&self, bytes: isize, priority: Priority) -> bool {
        let held = self.held.load(Ordering::Relaxed);
        let free = self.node.limit - self.node.held.load(Ordering::Relaxed);
        held < GUARANTEED_BYTES || 4 * (held + bytes) <= priority as isize * (free - bytes)
    }

    fn is_short(&self) -> bool {
        !self.has_room(FRAME_BYTES_MAX.cast_signed(), self.lowest)
    }

    fn describe(&self) -> String {
        let Pool { namespace, content, .. } = self;
        let (held, limit) = (self.held.load(Ordering::Relaxed) / MIB, self.node.limit / MIB);
        format!(
            "the {content} of namespace {namespace} hold {held} MiB, which is their share of the server's \
             {limit} MiB of memory for connections"
        )
    }
}

/// The two pools of a namespace. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ConnectionMemory {
    requests: Arc<Pool>,
    deliveries: Arc<Pool>,
}

impl Default for ConnectionMemory {
    /// Returns pools that share their budget with no other namespace.
    fn default() -> ConnectionMemory {
        NodeBudget::new(0).namespace(&NamespaceName::default())
    }
}

impl ConnectionMemory {
    /// Opens an account for the requests or the responses of one connection.
    pub fn requests(&self) -> Account {
        Account::of(&self.requests)
    }

    /// Opens an account for the jobs that are sent to one worker.
    pub fn deliveries(&self) -> Account {
        Account::of(&self.deliveries)
    }

    /// Describes the pools that are [short](Account::is_short).
    pub fn shortages(&self) -> impl Iterator<Item = String> {
        [&self.requests, &self.deliveries].into_iter().filter(|it| it.is_short()).map(|it| it.describe())
    }
}

/// The bytes that one connection holds in one pool. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Account(Arc<(Arc<Pool>, AtomicIsize)>);

fn counted(bytes: isize) -> isize {
    (bytes - FREE_BYTES.cast_signed()).max(0)
}

impl Account {
    fn of(pool: &Arc<Pool>) -> Account {
        Account(Arc::new((Arc::clone(pool), AtomicIsize::new(0))))
    }

    fn add(&self, bytes: isize) {
        let (pool, own) = &*self.0;
        let before = own.fetch_add(bytes, Ordering::Relaxed);
        let change = counted(before + bytes) - counted(before);
        if change != 0 {
            pool.held.fetch_add(change, Ordering::Relaxed);
            pool.node.held.fetch_add(change, Ordering::Relaxed);
        }
    }

    /// Returns the total of this account, including its [free bytes](FREE_BYTES).
    pub fn bytes(&self) -> usize {
        self.0.1.load(Ordering::Relaxed).cast_unsigned()
    }

    /// Whether the account may grow by `bytes`.
    pub fn has_room(&self, bytes: usize, priority: Priority) -> bool {
        self.bytes() + bytes <= FREE_BYTES || self.0.0.has_room(bytes.cast_signed(), priority)
    }

    /// Whether the pool lacks room for a buffer of the largest size. Deliveries wait meanwhile.
    pub fn is_short(&self) -> bool {
        self.0.0.is_short()
    }

    /// Returns the error for a request that does not fit.
    pub fn refusal(&self) -> ApiError {
        ApiError::new(ErrorCode::Busy, format!("{}; retry later", self.0.0.describe()))
    }

    /// Counts a buffer even if it does not fit.
    #[must_use]
    pub fn hold(&self, bytes: usize) -> Held {
        let mut held = Held { account: self.clone(), bytes: 0 };
        held.resize(bytes);
        held
    }

    /// Counts a buffer.
    ///
    /// # Errors
    /// `Busy` if it does not fit.
    pub fn try_hold(&self, bytes: usize, priority: Priority) -> Result<Held, ApiError> {
        let mut held = self.hold(0);
        held.try_grow(bytes, priority).map(|()| held)
    }
}

/// Counts a buffer until it is dropped.
#[derive(Debug)]
pub struct Held {
    account: Account,
    bytes: usize,
}

impl Held {
    /// Returns the account that the buffer counts for.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Sets the size, even if it does not fit.
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.account.add(bytes.cast_signed() - self.bytes.cast_signed());
            self.bytes = bytes;
        }
    }

    /// Adds `bytes` to the size.
    ///
    /// # Errors
    /// `Busy` if they do not fit.
    pub fn try_grow(&mut self, bytes: usize, priority: Priority) -> Result<(), ApiError> {
        if !self.account.has_room(bytes, priority) {
            return Err(self.account.refusal());
        }
        self.resize(self.bytes + bytes);
        Ok(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUFFER: usize = (1 << 20) + FREE_BYTES;

    fn namespaces<const N: usize>(node: &NodeBudget, names: [&str; N]) -> [ConnectionMemory; N] {
        names.map(|name| node.namespace(&NamespaceName::new(name).unwrap()))
    }

    /// Opens connections that hold 1 MiB each, until one is refused.
    fn fill(open: impl Fn() -> Account, priority: Priority) -> Vec<Held> {
        std::iter::from_fn(|| open().try_hold(BUFFER, priority).ok()).collect()
    }

    #[test]
    fn each_priority_and_each_namespace_leaves_room_for_the_next() {
        let node = NodeBudget::new(256 << 20);
        let [shop, blog] = namespaces(&node, ["shop", "blog"]);
        let held = [
            fill(|| shop.requests(), Priority::of(Role::Admin, Need::Enqueue)),
            fill(|| shop.requests(), Priority::of(Role::Producer, Need::Look)),
            fill(|| shop.requests(), Priority::Operator),
            fill(|| shop.requests(), Priority::Work),
            fill(|| shop.deliveries(), Priority::Delivery),
            fill(|| blog.requests(), Priority::Ordinary),
        ];
        assert_eq!(held.each_ref().map(Vec::len), [68, 11, 16, 11, 17, 18]);
        let refusal = shop.requests().refusal().message;
        assert!(refusal.contains("namespace shop hold 106 MiB") && refusal.contains("160 MiB"), "{refusal}");
        assert_eq!(shop.shortages().count(), 2);
        drop(held);
        assert_eq!((node.held.load(Ordering::Relaxed), shop.shortages().count()), (0, 0));
    }

    #[test]
    fn exhausted_node_still_admits_small_buffers_and_one_large_one_for_each_other_namespace() {
        let [shop, blog] = namespaces(&NodeBudget::new(0), ["shop", "blog"]);
        let (_all, connection) = (shop.requests().hold(1 << 30), shop.requests());
        let _small = connection.try_hold(FREE_BYTES, Priority::Ordinary).unwrap();
        assert!(!connection.has_room(1, Priority::Work), "the free bytes are for the whole connection");
        let _large = blog.requests().try_hold(FRAME_BYTES_MAX, Priority::Ordinary).unwrap();
        assert!(fill(|| blog.requests(), Priority::Work).is_empty());
    }
}
