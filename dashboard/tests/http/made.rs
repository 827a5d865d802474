//! Canned responses of the fake node.

use std::time::{SystemTime, UNIX_EPOCH};

use windlass_core::access::{AccessTokenId, Role};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{AttemptOutcome, Payload};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{
    AccessTokenView, ApiError, AttemptView, BackupPart, BackupView, BindingView, BulkAct, BulkState,
    BulkView, ClusterNode, ClusterView, ErrorCode, ExchangeKind, ExchangeView, FetchJobs, Fetched,
    GroupLimits, GroupLimitsView, GroupView, GroupsView, KindView, MoveView, NamespaceChange, NamespaceView,
    NodeState, OutboxView, QueueLimits, QueueLimitsView, Request, Response, SettingsChange, SettingsReport,
    SettingsView, ShardView, StartRate, ops,
};
use windlass_core::time::Timestamp;
use windlass_core::wire::{Delivery, Token};

use super::fake::worker_id;

/// An HTML injection attempt, which the tests put into every text field.
pub(crate) const HOSTILE: &str = "\"><img src=x onerror=alert(1)>";

pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    Timestamp(windlass_core::time::millis(since))
}

pub(crate) fn bulk(act: BulkAct, filter: &str) -> BulkView {
    BulkView {
        id: 1,
        act,
        filter: filter.to_owned(),
        reason: "because".to_owned(),
        pace: Some(5),
        dry_run: false,
        state: BulkState::Running,
        scanned: 9,
        matched: 7,
        done: 3,
        skipped: 1,
        error: String::new(),
        started_at: now(),
        ended_at: None,
    }
}

/// Returns a bulk operation that has counted its jobs and awaits confirmation.
pub(crate) fn counted() -> BulkView {
    let view = bulk(BulkAct::Delete, "state:dead");
    let (reason, pace, done, skipped) = (String::new(), None, 0, 0);
    BulkView { id: 2, dry_run: true, state: BulkState::Done, reason, pace, done, skipped, ..view }
}

/// Returns a fetch response with the requested number of jobs.
pub(crate) fn fetched(fetch: &FetchJobs) -> Fetched {
    let (queue, _) = &fetch.queues[0];
    let job = |n: u32| Delivery {
        queue: queue.clone(),
        id: JobId([u8::try_from(n).unwrap_or(u8::MAX); 16]),
        token: Token { epoch: 1, delivery: n.into() },
        attempt: 1,
        max_attempts: 20,
        kind: "k".to_owned(),
        payload: Payload::json("{}"),
        enqueued_at: now(),
        timeout_ms: Some(5),
        headers: vec![("traceparent".to_owned(), "00".to_owned())],
        tags: vec!["a".to_owned()],
    };
    let worker = fetch.worker.id.unwrap_or(worker_id(9));
    Fetched { worker, jobs: (0..fetch.count).map(job).collect(), lease_ms: 8_000, heartbeat_ms: 1_000 }
}

fn shard(owner: &str) -> ShardView {
    ShardView {
        shard: 0,
        epoch: 12,
        owner: Some(owner.to_owned()),
        since: ago(11_000_000),
        moves_total: 7,
        queues: 4,
        ready: 1_204,
        running: 16,
        rate: 84.2,
    }
}

fn ago(ms: u64) -> Timestamp {
    Timestamp(now().0 / 60_000 * 60_000 - ms)
}

fn node(name: &str, host: &str, state: NodeState) -> ClusterNode {
    ClusterNode {
        name: name.to_owned(),
        version: "0.1.0".to_owned(),
        state,
        since: Some(ago(11_000_000)),
        native: format!("{host}:7421"),
        http: format!("{host}:7420"),
        faktory: format!("{host}:7419"),
        gossip: format!("{host}:7422"),
        lag_ms: 640,
        clock_skew_ms: Some(12),
        ..ClusterNode::default()
    }
}

/// Returns a cluster of one node with a local store.
pub(crate) fn alone() -> ClusterView {
    let own = ClusterNode {
        epoch: 4,
        rate: 84.2,
        workers: 2,
        connections: 3,
        lag_ms: 0,
        clock_skew_ms: Some(0),
        ..node("node-7f3a9c", "127.0.0.1", NodeState::Owner)
    };
    let to = Some(own.name.clone());
    ClusterView {
        name: "windlass".to_owned(),
        node: own.name.clone(),
        store: "sled".to_owned(),
        trouble: None,
        shards: vec![ShardView { epoch: 4, moves_total: 1, ..shard(&own.name) }],
        moves: vec![MoveView {
            at: ago(9_000_000),
            shard: 0,
            epoch: 4,
            from: None,
            to,
            why: "started".to_owned(),
        }],
        nodes: vec![own],
    }
}

/// Returns a cluster of three nodes on PostgreSQL: an owner, a standby whose clock is behind, and a node that
/// is gone.
pub(crate) fn three() -> ClusterView {
    let (a, b, c) = ("node-7f3a9c", "node-b04e11", "node-c99d20");
    let owner = ClusterNode {
        epoch: 12,
        rate: 84.2,
        workers: 6,
        connections: 31,
        ..node(a, "10.0.0.11", NodeState::Owner)
    };
    let standby = ClusterNode {
        connections: 14,
        clock_skew_ms: Some(-2_400),
        ..node(b, "10.0.0.12", NodeState::Standby)
    };
    let gone = ClusterNode {
        lag_ms: 184_000,
        clock_skew_ms: None,
        since: Some(ago(180_000)),
        ..node(c, "10.0.0.13", NodeState::Gone)
    };
    let step = |ms, epoch, from: Option<&str>, to: Option<&str>, why: &str| MoveView {
        at: ago(ms),
        shard: 0,
        epoch,
        from: from.map(str::to_owned),
        to: to.map(str::to_owned),
        why: why.to_owned(),
    };
    ClusterView {
        name: "production".to_owned(),
        node: a.to_owned(),
        store: "postgres".to_owned(),
        trouble: None,
        shards: vec![shard(a)],
        nodes: vec![owner, standby, gone],
        moves: vec![
            step(11_000_000, 12, Some(c), Some(a), "the owner was silent for 0.8 s"),
            step(88_000_000, 11, None, Some(c), "nobody owned it"),
            step(88_001_000, 10, Some(a), None, "drained"),
            step(180_000_000, 10, Some(b), Some(a), "the owner was silent for 3.0 s"),
        ],
    }
}

/// Returns the three-node cluster without an owner. The first node is draining, and the database does not
/// respond.
pub(crate) fn lost() -> ClusterView {
    let mut view = three();
    view.shards[0].owner = None;
    view.nodes[0] = ClusterNode { state: NodeState::Draining, ..view.nodes[0].clone() };
    view.trouble = Some("the database does not answer".to_owned());
    view
}

/// Returns a topic exchange with several bindings, a fanout exchange that is bound to it, and an exchange
/// without bindings.
pub(crate) fn exchanges() -> Vec<ExchangeView> {
    let binding = |exchange: &str, routing_key: &str| BindingView {
        queue: Some(QueueName::default()),
        to_exchange: None,
        exchange: exchange.to_owned(),
        routing_key: routing_key.to_owned(),
        headers: String::new(),
        filter: String::new(),
    };
    let large = BindingView { filter: "args.total>100".to_owned(), ..binding("amq.topic", "orders.#") };
    let onward =
        BindingView { queue: None, to_exchange: Some("alarms".to_owned()), ..binding("amq.topic", HOSTILE) };
    let exchange = |name: &str, kind, bindings| ExchangeView { name: name.to_owned(), kind, bindings };
    vec![
        exchange(
            "amq.topic",
            ExchangeKind::Topic,
            vec![binding("amq.topic", "orders.*.created"), large, onward],
        ),
        exchange("alarms", ExchangeKind::Fanout, vec![binding("alarms", "")]),
        exchange("amq.direct", ExchangeKind::Direct, Vec::new()),
    ]
}

pub(crate) fn token_view(name: &str, role: Role) -> AccessTokenView {
    AccessTokenView {
        id: AccessTokenId(1),
        name: name.to_owned(),
        role,
        queues: Vec::new(),
        topics: Vec::new(),
        created_at: now(),
        expires_at: None,
        faktory: false,
    }
}

/// Returns the response to a request about limits, which echoes the limits that were set.
pub(crate) fn limits_answer(request: Request) -> Response {
    match request {
        Request::SetKindLimits(ops::SetKindLimits { kind, limits, .. }) => {
            let kinds = vec![KindView { kind, limits, running: 1, next_start_at: None }];
            Response::Groups(GroupsView { kinds, ..groups_view() })
        }
        _ => Response::Groups(groups_view()),
    }
}

/// Returns a running group, and one group for each reason why jobs can be held back.
fn groups_view() -> GroupsView {
    let at_once = |max| GroupLimits { at_once: Some(max), ..GroupLimits::default() };
    let in_order = GroupLimits { in_order: true, dead_blocks: true, ..GroupLimits::default() };
    let group = |group: &str, ready, running, limits| GroupView {
        group: group.to_owned(),
        ready,
        running,
        limits,
        next_start_at: None,
        blocked_by: None,
        throttled_until: None,
    };
    let slow =
        GroupLimits { rate: Some(StartRate { starts: 5, per_ms: 1_000, burst: Some(1) }), ..at_once(2) };
    let groups = vec![
        GroupView { blocked_by: Some(JobId([7; 16])), ..group("ledger-7", 14, 0, in_order) },
        group("acme", 12_480, 2, at_once(2)),
        GroupView {
            throttled_until: Some(now().plus_ms(30_000)),
            ..group("gold/globex", 310, 0, at_once(50))
        },
        GroupView { next_start_at: Some(now().plus_ms(800)), ..group("initech", 9, 1, slow) },
        group("paused", 3, 0, at_once(0)),
        group(HOSTILE, 0, 1, GroupLimits::default()),
    ];
    let set = |groups: &str, limits| GroupLimitsView { groups: groups.to_owned(), limits };
    GroupsView {
        count: 1_204,
        limits: vec![
            set("*", at_once(2)),
            set("gold/*", GroupLimits { weight: Some(3), ..at_once(50) }),
            set("ledger-7", in_order),
            set(HOSTILE, at_once(1)),
        ],
        groups,
        kinds: vec![KindView {
            kind: "send_email".to_owned(),
            limits: QueueLimits { at_once: Some(3), rate: None },
            running: 1,
            next_start_at: None,
        }],
        group_by: Some("customer.id".to_owned()),
    }
}

/// The settings of every queue of the fake node, with the limits and events of `change`.
pub(crate) fn settings(change: &SettingsChange) -> SettingsReport {
    let sources = serde_json::json!({"sources": [
        {"name": "x-message-ttl", "value": 60_000, "source": "policy", "overridden": 90_000},
        {"name": "x-max-length", "value": 5_000, "source": "operator_policy"},
        {"name": "x-overflow", "value": "reject-publish", "source": "declaration"},
        {"name": "x-dead-letter-exchange", "value": "", "source": "declaration"},
        {"name": "x-dead-letter-routing-key", "value": "<failed>", "source": "declaration"},
    ]});
    let mut settings: SettingsView = serde_json::from_value(sources).expect("valid settings");
    settings.events = change.events.clone().flatten().unwrap_or_default();
    let rate = Some(StartRate { starts: 100, per_ms: 60_000, burst: None });
    let QueueLimits { at_once, rate } = change.limits(QueueLimits { at_once: Some(5), rate });
    let next_start_at = rate.map(|_| now().plus_ms(4_000));
    let limits = QueueLimitsView { at_once, rate, running: 4, next_start_at };
    SettingsReport { settings, limits, ..SettingsReport::default() }
}

/// An outbox of the fake node whose database cannot be read.
pub(crate) fn outboxes() -> Response {
    Response::Outboxes(vec![OutboxView {
        name: "shop".to_owned(),
        database: format!("postgres://db:5432/{HOSTILE}"),
        error: Some(HOSTILE.to_owned()),
        pending: 3,
        oldest_age_ms: 61_000,
        ..OutboxView::default()
    }])
}

/// Responds to a request of a backup whose archive has two parts.
pub(crate) fn backup(request: &Request) -> Response {
    let part = |data: &[u8], is_last| Response::BackupPart(BackupPart { data: data.to_vec(), is_last });
    match request {
        Request::StartBackup => Response::Backup(BackupView::default()),
        Request::ReadBackup(ops::ReadBackup { offset: 0, .. }) => part(b"one", false),
        Request::ReadBackup(ops::ReadBackup { offset: 3, .. }) => part(b"two", true),
        _ => Response::Done(ops::Done { count: 1 }),
    }
}

/// Responds to a request for namespaces. There are `default`, `shop`, which has jobs, and `damaged`.
pub(crate) fn namespaces(request: Request) -> Result<Response, ApiError> {
    let view = |name: &str| {
        let mut view = NamespaceView::default();
        view.name = name.parse().expect("a valid name");
        view
    };
    let changed = |name: NamespaceName, change: Box<NamespaceChange>| {
        let mut view = view(name.as_str());
        view.settings.max_connections = change.max_connections.flatten();
        Ok(Response::Namespace(Box::new(view)))
    };
    match request {
        Request::ListNamespaces => {
            let (mut shop, mut damaged) = (view("shop"), view("damaged"));
            (shop.shard, damaged.shard) = (1, 2);
            (shop.owner, shop.pin) = (Some("b".to_owned()), Some("b".to_owned()));
            (shop.figures.connections, shop.settings.max_connections) = (3, Some(500));
            (damaged.error, damaged.database) = (Some(HOSTILE.to_owned()), Some("eu2".to_owned()));
            Ok(Response::Namespaces(vec![view("default"), damaged, shop]))
        }
        Request::CreateNamespace(ops::CreateNamespace { name, change }) if name.as_str() != "shop" => {
            changed(name, change)
        }
        Request::ChangeNamespace(ops::ChangeNamespace { name, change }) if name.as_str() == "shop" => {
            changed(name, change)
        }
        Request::DeleteNamespace(ops::DeleteNamespace { force: true, .. }) => {
            Ok(Response::Done(ops::Done { count: 1 }))
        }
        Request::DeleteNamespace(_) => Err(ApiError::new(ErrorCode::Conflict, "the namespace has jobs")),
        other => Err(ApiError::new(ErrorCode::Unsupported, format!("{other:?}"))),
    }
}

pub(super) fn attempt(
    n: u32,
    at: Timestamp,
    end: Option<Timestamp>,
    outcome: Option<AttemptOutcome>,
    error: &str,
) -> AttemptView {
    AttemptView {
        attempt: n,
        worker: worker_id(1),
        worker_name: "mailer-1".to_owned(),
        started_at: at,
        ended_at: end,
        outcome,
        error: error.to_owned(),
        token: end.is_none().then_some(Token { epoch: 4, delivery: n.into() }),
    }
}

pub(super) fn failed(n: u32, at: Timestamp) -> AttemptView {
    attempt(n, at, Some(at.plus_ms(412)), Some(AttemptOutcome::Failed), super::insights::ERROR)
}
