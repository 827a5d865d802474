//! Publishes the owner of each shard for API requests and dashboard pages, and passes drain requests to the
//! node's leadership loop. A shard is a set of queues with one owner. Each namespace is one shard.
//!
//! With the embedded store, the only node owns all queues ([`Leadership::alone_with`]). With a shared
//! store, the leadership loop reads the leader row, publishes it here and receives the drain requests
//! (`Leadership::new`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use windlass_core::cluster::ShardNo;
use windlass_core::id::NodeName;
use windlass_core::limits;
use windlass_core::requests::{ApiError, ClusterNode, ErrorCode, MoveView, NodeState};
use windlass_core::store::Epoch;
use windlass_core::time::Timestamp;

use super::shard_watch::ClusterView;
use crate::clock::Clock;
use crate::store::postgres::database::{Database, DbConnection};
use crate::store::postgres::databases::Databases;
use crate::store::postgres::leader_row::{self, OwnerChange, ShardRow};
use crate::store::postgres::nodes::NodeRow;

/// Timeout for the leadership loop to accept a drain request.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// The owner of a shard, which is a set of queues that one node serves.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ShardOwner {
    /// The shard number.
    pub shard: u16,
    /// Epoch of the current owner, or of the last owner if there is none now.
    pub epoch: Epoch,
    /// The name of the owning node, or `None` if the shard has no owner.
    pub owner: Option<String>,
    /// Time of the last change of ownership.
    pub since: Timestamp,
    /// Number of ownership changes of the shard in the recorded history.
    pub moves_total: u64,
}

/// Current ownership of all shards.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct LeadershipView {
    /// All shards, ordered by number.
    pub shards: Vec<ShardOwner>,
    /// Nodes known from a source other than the gossip, such as the store. Gossip data overrides an entry
    /// unless the entry's state is [`NodeState::Draining`]. May
    /// be empty if all nodes take part in the gossip.
    pub nodes: Vec<ClusterNode>,
    /// Changes of ownership, newest first. At most [`limits::MOVES_MAX`] are shown.
    pub moves: Vec<MoveView>,
}

/// A request that a node give up ownership gracefully and not claim it again for a while.
#[derive(Debug)]
pub struct DrainOrder {
    /// The node to drain. `None` means the node that received the request.
    pub node: Option<String>,
    /// How long the node must wait before it claims ownership again, in milliseconds.
    pub hold_ms: u64,
    /// The channel for the reply, which says whether the drain request was accepted. The reply is sent before
    /// the drain begins, because a draining node does not respond to requests.
    pub taken: oneshot::Sender<Result<(), ApiError>>,
}

/// A cheap handle for reading the current owner and sending drain requests.
#[derive(Debug, Clone)]
pub struct Leadership {
    view: watch::Receiver<LeadershipView>,
    orders: Option<mpsc::Sender<DrainOrder>>,
}

impl Leadership {
    #[cfg(test)]
    pub(crate) fn alone(node: &str, epoch: Epoch, clock: &Clock) -> Leadership {
        Leadership::alone_with(windlass_core::namespace::DEFAULT_SHARD, node, epoch, clock)
    }

    /// Creates the handle for a single node, which always owns the shard.
    pub fn alone_with(shard: ShardNo, node: &str, epoch: Epoch, clock: &Clock) -> Leadership {
        let (since, owner) = (clock.now().wall, Some(node.to_owned()));
        let owned = ShardOwner { shard, epoch, owner: owner.clone(), since, moves_total: 1 };
        let opened = MoveView { at: since, shard, epoch, from: None, to: owner, why: "started".to_owned() };
        let view = LeadershipView { shards: vec![owned], nodes: Vec::new(), moves: vec![opened] };
        Leadership { view: watch::channel(view).1, orders: None }
    }

    /// Creates the handle for a node with a leadership loop. API requests read the current owner from `view`.
    /// The `orders` channel should have a capacity of one or two. When the channel is full, a drain request
    /// fails with `Busy`.
    pub(crate) fn new(view: watch::Receiver<LeadershipView>, orders: mpsc::Sender<DrainOrder>) -> Leadership {
        Leadership { view, orders: Some(orders) }
    }

    /// Returns `true` if no other node can take over.
    pub(crate) fn is_alone(&self) -> bool {
        self.orders.is_none()
    }

    /// Returns the current ownership.
    pub(crate) fn view(&self) -> LeadershipView {
        self.view.borrow().clone()
    }

    /// Asks a node to give up ownership. Resolves when the request is accepted.
    ///
    /// # Errors
    /// - `Invalid` if `hold_ms` exceeds its limit.
    /// - `Conflict` if the store allows only one node.
    /// - `Busy` if other drain requests are pending, `Unavailable` if the node is stopping, and `Timeout` if
    ///   the leadership loop does not accept the request in time.
    /// - Any error with which the leadership loop rejects the request.
    pub(crate) async fn drain(&self, node: Option<String>, hold_ms: u64) -> Result<(), ApiError> {
        if hold_ms > limits::DRAIN_HOLD_MS_MAX {
            let text = format!(
                "the hold time of a drain must be at most {} ms, not {hold_ms}; to prevent the node \
                 from becoming the owner for longer, stop the node",
                limits::DRAIN_HOLD_MS_MAX
            );
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let Some(orders) = &self.orders else { return Err(no_other_node()) };
        let (taken, answer) = oneshot::channel();
        orders.try_send(DrainOrder { node, hold_ms, taken }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => {
                ApiError::new(ErrorCode::Busy, "another drain is in progress; try again")
            }
            mpsc::error::TrySendError::Closed(_) => crate::queue::stopping(),
        })?;
        match tokio::time::timeout(ORDER_TIMEOUT, answer).await {
            Ok(answer) => answer.map_err(|_| crate::queue::stopping())?,
            Err(_) => {
                Err(ApiError::new(ErrorCode::Timeout, "the node did not accept the drain request in time"))
            }
        }
    }
}

/// Returns the error for an attempt to drain the only node.
pub fn no_other_node() -> ApiError {
    ApiError::new(ErrorCode::Conflict, "there is no other node to take over; stop the server instead")
}

/// The counterpart of [`Leadership`] that the leadership loop holds. It publishes the owner and the history
/// of each shard, which it reads whenever the owner has changed.
pub struct OwnerHistory {
    publish: watch::Sender<LeadershipView>,
    shards: RefCell<BTreeMap<ShardNo, (ShardRow, Vec<OwnerChange>)>>,
}

impl OwnerHistory {
    /// Also returns the handle for API requests, and the receiver of their drain requests.
    pub fn new() -> (OwnerHistory, Leadership, mpsc::Receiver<DrainOrder>) {
        let (publish, view) = watch::channel(LeadershipView::default());
        // The channel has room for one drain request in progress and one waiting.
        let (orders, drains) = mpsc::channel(2);
        (OwnerHistory { publish, shards: RefCell::default() }, Leadership::new(view, orders), drains)
    }

    /// Reads the shards whose leader row in `view` names another owner or epoch than the published one.
    /// `reported` has the owners of the shards whose database this node cannot read.
    pub async fn follow(
        &self,
        view: &ClusterView,
        reported: BTreeMap<ShardNo, NodeName>,
        databases: &Databases,
        now: windlass_core::time::Mono,
    ) {
        let age_ms = view.read_at.map_or(0, |at| now.0.saturating_sub(at.0));
        let nodes = view
            .nodes
            .iter()
            .map(node_of_row)
            .map(|node| ClusterNode { lag_ms: node.lag_ms + age_ms, ..node });
        self.publish.send_modify(|published| published.nodes = nodes.collect());
        self.shards
            .borrow_mut()
            .retain(|shard, _| view.namespaces.active().any(|record| record.shard == *shard));
        for record in view.namespaces.active() {
            let Some(row) = view.rows.get(&record.shard) else { continue };
            if let Some(owner) = reported.get(&record.shard) {
                let mut shards = self.shards.borrow_mut();
                shards.entry(record.shard).and_modify(|(known, _)| known.leader.owner = Some(owner.clone()));
                continue;
            }
            let is_same = |known: &ShardRow| {
                (known.leader.epoch, &known.leader.owner) == (row.leader.epoch, &row.leader.owner)
            };
            let is_known = self.shards.borrow().get(&record.shard).is_some_and(|(known, _)| is_same(known));
            if let Some(database) = databases.get(record.database.as_deref()).filter(|_| !is_known) {
                self.read(record.shard, database).await;
            }
        }
        self.publish_shards();
    }

    /// Reads and publishes a shard's leader row and history. If the read fails, the previous state remains.
    pub async fn read(&self, shard: ShardNo, database: &Database) {
        let mut session = DbConnection::new(database.clone());
        let read = database.run(async move {
            let row = leader_row::read(&mut session, shard).await?;
            Ok((row, leader_row::moves(&mut session, shard).await?))
        });
        if let Ok((Some(row), moves)) = read.await {
            self.shards.borrow_mut().insert(shard, (row, moves));
            self.publish_shards();
        }
    }

    fn publish_shards(&self) {
        let (mut shards, mut all_moves) = (Vec::new(), Vec::new());
        for (&shard, (row, moves)) in &*self.shards.borrow() {
            let owner = row.leader.owner.as_ref().map(ToString::to_string);
            let since = moves.first().map(|last| last.at).unwrap_or_default();
            shards.push(ShardOwner { shard, epoch: row.leader.epoch, owner, since, moves_total: row.moves });
            all_moves.extend(moves.iter().cloned().map(|OwnerChange { at, epoch, from, to, why }| {
                MoveView { at, shard, epoch, from, to, why }
            }));
        }
        // The history of one shard is in order already, even if the database's clock was set back.
        if shards.len() > 1 {
            all_moves.sort_by_key(|change| std::cmp::Reverse(change.at));
        }
        self.publish.send_modify(|view| (view.shards, view.moves) = (shards, all_moves));
    }
}

/// Describes a node by its heartbeat in the database, for clusters whose gossip is off or incomplete.
fn node_of_row(row: &NodeRow) -> ClusterNode {
    let state = match &row.status {
        status if status.silent_ms >= limits::NODE_SILENCE_MS => NodeState::Gone,
        status if status.drained_ms > 0 => NodeState::Draining,
        _ => NodeState::Standby,
    };
    let address = |address: &Option<String>| address.clone().unwrap_or_default();
    ClusterNode {
        name: row.status.name.to_string(),
        state,
        native: address(&row.addresses.native),
        http: address(&row.addresses.http),
        faktory: address(&row.addresses.faktory),
        lag_ms: row.status.silent_ms,
        ..ClusterNode::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn single_node_is_the_owner_and_cannot_be_drained() {
        let leadership = Leadership::alone("n1", 7, &Clock::system());
        let view = leadership.view();
        assert_eq!((view.shards[0].owner.as_deref(), view.shards[0].epoch), (Some("n1"), 7));
        assert_eq!((view.moves[0].to.as_deref(), view.moves[0].from.as_deref()), (Some("n1"), None));
        let error = leadership.drain(None, 30_000).await.unwrap_err();
        assert_eq!(error, no_other_node());
    }

    #[actix_rt::test]
    async fn drain_request_is_passed_to_the_leadership_loop_and_gets_its_reply() {
        let (publish, view) = watch::channel(LeadershipView::default());
        let (orders, mut ordered) = mpsc::channel(1);
        let leadership = Leadership::new(view, orders);
        let supervisor = async {
            let order: DrainOrder = ordered.recv().await.expect("the first order");
            assert_eq!((order.node.as_deref(), order.hold_ms), (Some("n2"), 5));
            order.taken.send(Err(no_other_node())).expect("the caller is waiting");
            ordered
                .recv()
                .await
                .expect("the second order")
                .taken
                .send(Ok(()))
                .expect("the caller is waiting");
        };
        let ask = async {
            let refused = leadership.drain(Some("n2".to_owned()), 5).await.unwrap_err();
            assert_eq!(refused.code, ErrorCode::Conflict);
            assert_eq!(leadership.drain(None, 5).await, Ok(()));
        };
        tokio::join!(supervisor, ask);
        let long = leadership.drain(None, limits::DRAIN_HOLD_MS_MAX + 1).await.unwrap_err();
        assert_eq!(long.code, ErrorCode::Invalid);
        publish.send_replace(LeadershipView {
            shards: vec![ShardOwner::default()],
            ..LeadershipView::default()
        });
        assert_eq!(leadership.view().shards.len(), 1);
        drop(ordered);
        assert_eq!(leadership.drain(None, 5).await.unwrap_err().code, ErrorCode::Unavailable);
    }

    #[actix_rt::test]
    async fn second_drain_request_fails_with_busy_while_the_first_is_pending() {
        let (orders, _ordered) = mpsc::channel(1);
        let leadership = Leadership::new(watch::channel(LeadershipView::default()).1, orders);
        let first = leadership.clone();
        let waiting = actix_rt::spawn(async move { first.drain(None, 5).await });
        tokio::task::yield_now().await;
        assert_eq!(leadership.drain(None, 5).await.unwrap_err().code, ErrorCode::Busy);
        waiting.abort();
    }
}
