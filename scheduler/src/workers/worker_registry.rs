//! Tracks the node's workers. A worker is connected, away (disconnected but allowed to resume) or lost.
//!
//! ```text
//!   connected ──socket gone──► away ──grace time over, or gossip says dead──► lost: its leases end
//!       │  ▲                     │
//!       │  └──── same id again ──┘
//!       ├──goodbye───────────────────────────────────────────────────────────► gone
//!       └──silent for lease_ms, or gossip says dead and no fresh heartbeat───► lost
//! ```
//!
//! A worker that gossip reports as dead is not lost while it has a recent heartbeat, so a worker whose gossip
//! datagrams are blocked keeps its jobs. A worker that has never gossiped is monitored by heartbeats alone.
//! Queues would eventually expire the leases of a lost worker themselves, and the registry only speeds that
//! up.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use windlass_core::access::Caller;
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::job::clip;
use windlass_core::queue::Kinds;
use windlass_core::requests::{ApiError, WorkerView};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::wire::WorkerHello;

use super::labels;
use super::outbound::Outbound;
use crate::access::Access;
use crate::clock::Clock;
use crate::queue::{Op, QueueHandle, WorkerLink};
use crate::task;

/// How often the registry checks for lost workers.
const SWEEP: Duration = Duration::from_millis(100);
/// For this many heartbeat intervals after a heartbeat, a worker counts as alive even if gossip reports it as
/// dead.
const FRESH_INTERVALS: u64 = 2;
/// How long gossip needs to rediscover live workers after this node stalled, in milliseconds.
const GOSSIP_RECOVERS_MS: u64 = 3_000;
/// How long a worker is shown as blocked after it has said so, in milliseconds.
const BLOCKED_MS: u64 = 3_000;
/// Maximum number of worker names that are kept for display in job histories.
const NAMES_MAX: usize = 10_000;
/// Maximum stored length of a worker's name, host or other detail, in bytes.
const TEXT_BYTES_MAX: usize = 256;
/// Maximum number of kinds that are stored for a worker's listing.
const KINDS_MAX: usize = 256;
/// The reason that is recorded for a job that a worker still holds when it leaves.
const NOT_RELEASED: &str = "the worker disconnected without releasing the job";

/// The dependencies and settings of [`WorkerRegistry`].
#[derive(Clone)]
pub(crate) struct WorkerRegistryParts {
    /// The node's clock.
    pub clock: Clock,
    /// The heartbeat interval, in milliseconds.
    pub heartbeat_ms: u64,
    /// Time without a heartbeat after which a worker is lost, in milliseconds.
    pub lease_ms: u64,
    /// How long a disconnected worker has to reconnect, in milliseconds.
    pub resume_grace_ms: u64,
}

/// A cheap handle to the worker registry, usable from any thread.
#[derive(Clone)]
pub(crate) struct WorkerRegistry {
    workers: Arc<Mutex<Workers>>,
}

/// An entry of the worker list. The worker's running jobs must be read from its `queues`.
pub(crate) struct ListedWorker {
    /// The worker's details, without its running jobs.
    pub view: WorkerView,
    /// The queues in which the worker may hold leases.
    pub queues: Vec<QueueHandle>,
}

/// The details of a worker that starts a session.
pub(crate) struct RegisterWorker {
    pub hello: WorkerHello,
    pub client: String,
    pub peer: SocketAddr,
    pub link: Arc<Outbound>,
    pub caller: Arc<Caller>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GossipState {
    Unknown,
    Alive,
    Dead,
}

struct RegisteredWorker {
    hello: WorkerHello,
    client: String,
    link: Arc<Outbound>,
    /// The caller that the worker belongs to. No other token may use this worker id while its own is valid.
    caller: Arc<Caller>,
    connected_at: Timestamp,
    /// When the session ended, or `None` while the worker is connected.
    away_since: Option<Mono>,
    blocked_until: Mono,
    gossip: GossipState,
    /// Queues from earlier sessions in which the worker may still hold leases.
    inherited: BTreeMap<QueueName, QueueHandle>,
}

struct Workers {
    parts: WorkerRegistryParts,
    by_id: BTreeMap<WorkerId, RegisteredWorker>,
    /// The gossip ids of the members that gossip reports as alive.
    alive: BTreeSet<String>,
    names: HashMap<WorkerId, String>,
    names_order: VecDeque<WorkerId>,
}

impl WorkerRegistry {
    /// Starts the registry. Must be called on the arbiter.
    pub(crate) fn start(parts: WorkerRegistryParts) -> WorkerRegistry {
        let workers = Workers {
            parts,
            by_id: BTreeMap::new(),
            alive: BTreeSet::new(),
            names: HashMap::new(),
            names_order: VecDeque::new(),
        };
        let registry = WorkerRegistry { workers: Arc::new(Mutex::new(workers)) };
        let weak = Arc::downgrade(&registry.workers);
        task::guarded("remove lost workers", async move {
            while let Some(workers) = weak.upgrade() {
                WorkerRegistry { workers }.workers().sweep();
                tokio::time::sleep(SWEEP).await;
            }
        });
        registry
    }

    /// Locks the workers. The lock is held for a few map operations and never across an await.
    fn workers(&self) -> MutexGuard<'_, Workers> {
        self.workers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a worker's session. Returns the queues that the worker used in earlier sessions.
    ///
    /// # Errors
    /// Returns `Denied` if the worker id belongs to another token.
    pub(crate) fn register(
        &self,
        arrival: RegisterWorker,
        access: &Access,
    ) -> Result<Vec<QueueHandle>, ApiError> {
        self.workers().register(arrival, access)
    }

    /// Replaces the details of a registered worker.
    pub(crate) fn describe(&self, mut hello: WorkerHello, mut client: String) {
        check_details(&mut hello, &mut client);
        let mut workers = self.workers();
        workers.remember_name(hello.id, hello.name.clone());
        if let Some(record) = workers.by_id.get_mut(&hello.id) {
            (record.hello, record.client) = (hello, client);
        }
    }

    /// Assigns a worker whose token has ended to `caller`. Returns `false` if `caller` cannot replace it.
    pub(crate) fn replace_token(&self, worker: &WorkerId, caller: &Arc<Caller>, access: &Access) -> bool {
        let mut workers = self.workers();
        let record = workers.by_id.get_mut(worker).filter(|record| record.may_pass_to(caller, access));
        record.map(|record| record.caller = Arc::clone(caller)).is_some()
    }

    /// Returns how long a worker whose token has ended keeps its jobs, so that it can present a new one. The
    /// time is long enough for a heartbeat, and ends before the worker would count as crashed.
    pub(crate) fn new_token_wait_ms(&self) -> u64 {
        self.workers().parts.lease_ms / 2
    }

    /// Returns whether the worker is registered and has not opened a newer session.
    pub(crate) fn is_last_session(&self, worker: &WorkerId, session: u64) -> bool {
        self.workers().by_id.get(worker).is_some_and(|record| record.link.session == session)
    }

    /// Records the end of a session. If `orderly` is set, the worker is removed immediately. Otherwise it may
    /// reconnect and resume its leases.
    pub(crate) fn leave(&self, worker: WorkerId, session: u64, orderly: bool) {
        let lost = orderly.then(|| NOT_RELEASED.to_owned());
        self.workers().leave(&worker, session, lost);
    }

    /// Removes a worker whose fetch may still be waiting, and releases its jobs without counting an attempt.
    pub(crate) fn release_and_remove(&self, link: &WorkerLink) {
        let WorkerLink { worker, session, .. } = *link;
        let mut workers = self.workers();
        let Entry::Occupied(entry) = workers.by_id.entry(worker) else { return };
        if entry.get().link.session != session {
            return;
        }
        let record = entry.remove();
        tracing::info!(%worker, worker_name = record.hello.name, "worker left");
        record.link.broken.cancel();
        for queue in record.queues().into_values() {
            // Send both in one message. Between two messages, the fetch could lease a released job again,
            // and that job would count as lost.
            let release = Op::Resume { link: link.clone(), leases: Vec::new(), then: Box::new(|_| {}) };
            queue.tell(vec![release, Op::Lost { worker, session, why: NOT_RELEASED.to_owned() }]);
        }
    }

    /// Shows a worker as blocked for a while. Returns `None` if the caller has no such worker.
    pub(crate) fn mark_blocked(&self, caller: &Caller, worker: &WorkerId) -> Option<()> {
        let Workers { by_id, parts, .. } = &mut *self.workers();
        let record = by_id.get_mut(worker).filter(|record| caller.speaks_for(&record.caller))?;
        record.blocked_until = parts.clock.now().mono.plus_ms(BLOCKED_MS);
        Some(())
    }

    /// Declares a worker lost for the reason `why`.
    pub(crate) fn lose(&self, worker: WorkerId, session: u64, why: String) {
        self.workers().leave(&worker, session, Some(why));
    }

    /// Updates the set of members that gossip reports as alive.
    pub(crate) fn gossip(&self, alive: BTreeSet<String>) {
        self.workers().gossip(alive);
    }

    /// Returns all workers, sorted by name.
    ///
    /// # Errors
    /// Currently never returns an error.
    pub(crate) async fn list(&self) -> Result<Vec<ListedWorker>, ApiError> {
        Ok(self.workers().list())
    }

    /// Returns the names of those workers in `ids` whose names are still known.
    pub(crate) async fn names(&self, ids: Vec<WorkerId>) -> HashMap<WorkerId, String> {
        let workers = self.workers();
        ids.into_iter().filter_map(|id| Some((id, workers.names.get(&id)?.clone()))).collect()
    }

    /// How many connected workers take jobs from each queue.
    pub(crate) async fn subscribers(&self) -> HashMap<QueueName, u32> {
        let mut counts = HashMap::new();
        for (queue, _) in self.workers().connected().flat_map(|worker| worker.link.subscribed().queues) {
            *counts.entry(queue).or_default() += 1;
        }
        counts
    }

    /// Whether a connected worker of a queue has all these labels.
    pub(crate) async fn has_worker(&self, queue: &QueueName, labels: &[String]) -> bool {
        self.workers().connected().any(|worker| worker.serves(queue, labels))
    }

    /// Returns the connected workers of a queue that have all these labels and accept this kind. A worker
    /// that listed no kinds accepts all.
    pub(crate) fn with_handler(&self, queue: &QueueName, labels: &[String], kind: &str) -> Vec<WorkerId> {
        let workers = self.workers();
        let of_queue = workers.connected().filter(|worker| worker.serves(queue, labels));
        of_queue
            .filter(|worker| Kinds::new(&worker.hello.kinds).has(kind))
            .map(|worker| worker.hello.id)
            .collect()
    }
}

/// Returns the error text for a worker that has stopped sending heartbeats. The text lists the possible
/// causes, because the server cannot tell whether the worker died or was busy.
pub(crate) fn silent(ms: u64) -> String {
    format!(
        "was silent for {ms} ms; it may have been killed, lost its network connection \
         or been too busy to send heartbeats"
    )
}

/// Truncates the details that a worker has sent, because they are stored and displayed.
fn check_details(hello: &mut WorkerHello, client: &mut String) {
    hello.kinds.truncate(KINDS_MAX);
    let texts = [client, &mut hello.name, &mut hello.host, &mut hello.gossip_id];
    for text in texts.into_iter().chain(&mut hello.kinds) {
        *text = clip(std::mem::take(text), TEXT_BYTES_MAX);
    }
    super::kinds::warn_of_false_pattern(hello);
}

impl Workers {
    fn register(&mut self, arrival: RegisterWorker, access: &Access) -> Result<Vec<QueueHandle>, ApiError> {
        let RegisterWorker { mut hello, mut client, peer, link, caller } = arrival;
        check_details(&mut hello, &mut client);
        let id = hello.id;
        let may_use =
            |known: &RegisteredWorker| caller.speaks_for(&known.caller) || known.may_pass_to(&caller, access);
        if !self.by_id.get(&id).is_none_or(may_use) {
            return Err(ApiError::foreign_worker());
        }
        let now = self.parts.clock.now();
        let mut inherited = BTreeMap::new();
        let back = self.by_id.remove(&id);
        if let Some(old) = &back {
            inherited = old.queues();
            // The worker has reconnected, so close its old connection even if that socket still looks open.
            old.link.broken.cancel();
        }
        let event = if back.is_some() { "worker back" } else { "worker connected" };
        tracing::info!(worker = %id, worker_name = hello.name, %peer, "{event}");
        self.remember_name(id, hello.name.clone());
        let gossip = match back {
            Some(old) => old.gossip,
            None if self.alive.contains(&hello.gossip_id) => GossipState::Alive,
            None => GossipState::Unknown,
        };
        let queues = inherited.values().cloned().collect();
        let record = RegisteredWorker {
            hello,
            client,
            link,
            caller,
            connected_at: now.wall,
            away_since: None,
            blocked_until: Mono(0),
            gossip,
            inherited,
        };
        self.by_id.insert(id, record);
        Ok(queues)
    }

    /// Ends a session. `lost` is the reason why the worker's leases end now, or `None` if the worker may
    /// resume.
    fn leave(&mut self, id: &WorkerId, session: u64, lost: Option<String>) {
        let now = self.parts.clock.now();
        let Some(record) = self.by_id.get_mut(id).filter(|record| record.link.session == session) else {
            return;
        };
        let name = &record.hello.name;
        if let Some(why) = lost {
            tracing::info!(worker = %id, worker_name = name, "worker left");
            return self.lose(id, &why);
        }
        tracing::info!(worker = %id, worker_name = name, "worker away");
        record.away_since = Some(now.mono);
        record.notify_queues(|worker, session| Op::Away { worker, session });
    }

    fn gossip(&mut self, alive: BTreeSet<String>) {
        self.alive = alive;
        for record in self.by_id.values_mut() {
            record.gossip = match record.gossip {
                _ if self.alive.contains(&record.hello.gossip_id) => GossipState::Alive,
                GossipState::Unknown => GossipState::Unknown,
                GossipState::Alive | GossipState::Dead => GossipState::Dead,
            };
        }
        self.sweep();
    }

    fn list(&self) -> Vec<ListedWorker> {
        let now = self.parts.clock.now();
        let listed = |record: &RegisteredWorker| ListedWorker {
            view: record.view(now),
            queues: record.queues().into_values().collect(),
        };
        let mut listed: Vec<_> = self.by_id.values().map(listed).collect();
        listed.sort_by(|a, b| a.view.name.cmp(&b.view.name).then(a.view.id.cmp(&b.view.id)));
        listed
    }

    fn connected(&self) -> impl Iterator<Item = &RegisteredWorker> {
        self.by_id.values().filter(|record| record.away_since.is_none())
    }

    /// Ends the leases of every worker that is known to be gone.
    fn sweep(&mut self) {
        let now = self.parts.clock.now().mono;
        if self.parts.clock.leases_held_until(now).is_some() {
            return;
        }
        let lost: Vec<_> =
            self.by_id.iter().filter_map(|(id, record)| Some((*id, self.verdict(record, now)?))).collect();
        for (id, why) in lost {
            self.lose(&id, &why);
        }
    }

    /// Returns the reason why a worker is considered lost, or `None` if it is not.
    fn verdict(&self, record: &RegisteredWorker, now: Mono) -> Option<String> {
        let silent_ms = record.link.silent_ms(now);
        // Ignore gossip shortly after this node stalled, because all workers look dead until their gossip
        // arrives again.
        let gossips_dead =
            record.gossip == GossipState::Dead && self.parts.clock.awake_ms(now) > GOSSIP_RECOVERS_MS;
        if let Some(since) = record.away_since {
            let away_ms = now.0.saturating_sub(since.0);
            if gossips_dead {
                return Some(
                    "the worker's connection closed, and gossip reports the worker as dead".to_owned(),
                );
            }
            return (away_ms >= self.parts.resume_grace_ms).then(|| {
                format!(
                    "the worker disconnected and did not reconnect within {away_ms} ms; it may have \
                     crashed, been killed or lost its network connection"
                )
            });
        }
        if gossips_dead && silent_ms > FRESH_INTERVALS * self.parts.heartbeat_ms {
            return Some(format!("gossip reports the worker as dead, and the worker {}", silent(silent_ms)));
        }
        (silent_ms >= self.parts.lease_ms).then(|| format!("its worker {}", silent(silent_ms)))
    }

    fn lose(&mut self, id: &WorkerId, why: &str) {
        let Some(record) = self.by_id.remove(id) else { return };
        let held = record.link.held_count();
        if held > 0 {
            tracing::warn!(worker = %id, worker_name = record.hello.name, held, why, "worker lost");
        }
        record.link.broken.cancel();
        record.notify_queues(|worker, session| Op::Lost { worker, session, why: why.to_owned() });
    }

    fn remember_name(&mut self, id: WorkerId, name: String) {
        if self.names.insert(id, name).is_none() {
            self.names_order.push_back(id);
        }
        if self.names_order.len() > NAMES_MAX
            && let Some(oldest) = self.names_order.pop_front()
        {
            self.names.remove(&oldest);
        }
    }
}

impl RegisteredWorker {
    /// Whether the worker's token has ended, and `caller` may use all of the worker's queues.
    fn may_pass_to(&self, caller: &Caller, access: &Access) -> bool {
        !access.is_live(&self.caller) && self.queues().keys().all(|queue| caller.grant.covers(queue))
    }

    /// Whether the worker takes jobs from this queue and has all these labels.
    fn serves(&self, queue: &QueueName, labels: &[String]) -> bool {
        let subscribed = self.link.subscribed();
        subscribed.queues.iter().any(|(name, _)| name == queue)
            && labels.iter().all(|label| subscribed.labels.contains(label))
    }

    /// Queues that may hold leases of this worker.
    fn queues(&self) -> BTreeMap<QueueName, QueueHandle> {
        let touched = self.link.touched().into_iter().map(|handle| (handle.name().clone(), handle));
        self.inherited.clone().into_iter().chain(touched).collect()
    }

    /// Sends an operation to every queue that the worker has used.
    fn notify_queues(&self, op: impl Fn(WorkerId, u64) -> Op) {
        for handle in self.queues().into_values() {
            handle.tell(vec![op(self.hello.id, self.link.session)]);
        }
    }

    fn view(&self, now: Now) -> WorkerView {
        let subscribed = self.link.subscribed();
        let status = match self.away_since {
            Some(_) => "away",
            None if now.mono < self.blocked_until => "blocked",
            None if self.link.is_quiet() => "quiet",
            None => "connected",
        };
        let gossip = match self.gossip {
            GossipState::Unknown => "unknown",
            GossipState::Alive => "alive",
            GossipState::Dead => "dead",
        };
        WorkerView {
            id: self.hello.id,
            name: self.hello.name.clone(),
            host: self.hello.host.clone(),
            pid: self.hello.pid,
            client: labels::with_client(&self.client, &subscribed.labels),
            queues: subscribed.queues,
            strict: subscribed.strict,
            kinds: self.hello.kinds.clone(),
            free_slots: Some(self.link.free_slots()),
            running: Vec::new(),
            running_count: 0,
            connected_at: self.connected_at,
            heartbeat_age_ms: self.link.silent_ms(now.mono),
            status: status.to_owned(),
            gossip: gossip.to_owned(),
        }
    }
}
