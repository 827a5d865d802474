//! The state of one worker and of its sessions.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::fetch::Fetches;
use super::http::HttpState;
use super::leases::Lease;
use super::liveness::{Renewal, Signs};
use super::{Connection, Effect, Event, Host, Liveness, Shared, Subscription, Usage};
use crate::access::Caller;
use crate::id::{QueueName, WorkerId};
use crate::job::clip;
use crate::time::{Mono, Now, Timestamp};
use crate::wire::Token;

/// The longest name, host or other detail of a worker that is kept, in bytes.
const TEXT_BYTES_MAX: usize = 256;
/// The most kinds of a worker that are kept.
const KINDS_MAX: usize = 256;

/// A worker's description of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Details {
    /// The name. A worker without one is not listed.
    pub name: String,
    /// The host that the worker runs on.
    pub host: String,
    /// The process id, or 0.
    pub pid: u32,
    /// The name and version of the client library.
    pub client: String,
    /// The kinds that the worker has handlers for. It accepts all kinds if the list is empty.
    pub kinds: Vec<String>,
    /// The labels, if the worker declares them when it connects.
    pub labels: Vec<String>,
    /// The worker's id in the gossip, or an empty text.
    pub gossip_id: String,
}

/// How far a worker is in its shutdown. It never returns to an earlier stage while it stays connected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The worker accepts jobs.
    #[default]
    Running,
    /// The worker finishes its jobs, and wants no more.
    Quiet,
    /// The worker is ending its jobs.
    Terminating,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gossip {
    /// Gossip has never reported the worker as alive, so only its heartbeats count.
    Unknown,
    Alive,
    Dead,
}

pub(super) struct Worker<H: Host> {
    pub(super) id: WorkerId,
    pub(super) details: Details,
    pub(super) liveness: Liveness,
    pub(super) signs: Signs,
    pub(super) gossip: Gossip,
    pub(super) connected_at: Timestamp,
    pub(super) blocked_until: Mono,
    pub(super) stage: Stage,
    /// The jobs that the worker asks for, unless its connection knows them.
    pub(super) subscription: Subscription,
    /// Whether the worker's name may appear in the history of a job.
    pub(super) takes_jobs: bool,
    /// The last heartbeat of a Faktory process.
    pub(super) last_heartbeat: Option<Mono>,
    pub(super) http: HttpState,
    /// The sessions by holder id.
    pub(super) sessions: BTreeMap<WorkerId, Box<Session<H>>>,
}

pub(super) struct Session<H: Host> {
    pub(super) number: u64,
    /// The caller that the session belongs to. It is unknown for leases that were recovered from the store.
    pub(super) caller: Option<Arc<Caller>>,
    pub(super) connection: Option<H::Connection>,
    /// The fetches, from the first one until the session closes.
    pub(super) fetches: Option<Fetches<H>>,
    /// The queues in which the session may hold leases, besides those that its connection knows.
    pub(super) queues: BTreeMap<QueueName, UsedQueue<H>>,
    /// None of the session's leases can be overdue before this time.
    pub(super) check_at: Mono,
    /// The number of pushed jobs that the session held when its connection closed.
    pub(super) held_at_close: usize,
}

/// A queue that a session has used, and the fetched leases that it holds there.
pub(super) struct UsedQueue<H: Host> {
    pub(super) handle: H::Queue,
    pub(super) leases: BTreeMap<Token, Lease>,
}

impl<H: Host> Worker<H> {
    pub(super) fn new(now: Now, id: WorkerId, liveness: Liveness) -> Worker<H> {
        Worker {
            id,
            details: Details::default(),
            liveness,
            signs: Signs { last_seen: now.mono, away_since: None },
            gossip: Gossip::Unknown,
            connected_at: now.wall,
            blocked_until: Mono(0),
            stage: Stage::Running,
            subscription: Subscription::default(),
            // Most AMQP connections only publish.
            takes_jobs: liveness.renewal != Renewal::WhileConnected,
            last_heartbeat: None,
            http: HttpState::new(now.mono),
            sessions: BTreeMap::new(),
        }
    }

    /// Keeps the details, truncated because the worker has sent them.
    pub(super) fn describe(&mut self, mut details: Details, shared: &mut Shared<H>) {
        details.kinds.truncate(KINDS_MAX);
        let texts = [&mut details.name, &mut details.host, &mut details.client, &mut details.gossip_id];
        for text in texts.into_iter().chain(&mut details.kinds) {
            *text = clip(std::mem::take(text), TEXT_BYTES_MAX);
        }
        self.details = details;
        // The worker is not refused for a kind such as `send_*`, because its other kinds work.
        let is_false_pattern = |kind: &&String| kind.split('.').any(|word| word != "*" && word.contains('*'));
        if let Some(kind) = self.details.kinds.iter().find(is_false_pattern) {
            self.log(Event::FalsePattern(kind.clone()), shared);
        }
    }

    /// Logs an event. Faktory and AMQP clients may connect for each command, so only their losses are logged.
    pub(super) fn log(&self, event: Event, shared: &mut Shared<H>) {
        let is_long_lived = matches!(self.liveness.renewal, Renewal::BySession | Renewal::WhileListed);
        if is_long_lived || matches!(event, Event::Lost { .. }) {
            shared.emit(Effect::Log(self.id, self.details.name.clone(), event));
        }
    }

    /// Returns the session with this holder id, and adds one if there is none.
    pub(super) fn session(&mut self, holder: WorkerId, shared: &mut Shared<H>) -> &mut Session<H> {
        self.sessions.entry(holder).or_insert_with(|| {
            Box::new(Session {
                number: shared.next_number(),
                caller: None,
                connection: None,
                fetches: None,
                queues: BTreeMap::new(),
                check_at: Mono(u64::MAX),
                held_at_close: 0,
            })
        })
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = &H::Connection> {
        self.sessions.values().filter_map(|session| session.connection.as_ref())
    }

    /// Returns the state of the deliveries that are pushed to the worker.
    pub(super) fn usage(&self) -> Option<Usage> {
        self.sessions.get(&self.id)?.connection.as_ref()?.usage()
    }

    /// Returns the number of fetched leases.
    pub(super) fn lease_count(&self) -> usize {
        self.sessions.values().map(|session| session.lease_count()).sum()
    }

    /// Whether `caller` may act for this worker. No other token may use a worker's id while its own is valid.
    /// That token is not stored, so after a restart any token for the worker's queues is accepted.
    pub(super) fn admits(&self, caller: &Caller, host: &H) -> bool {
        let mut sessions = self.sessions.values();
        if sessions.clone().all(|session| session.caller.is_none()) {
            return sessions
                .flat_map(|session| session.queues.keys())
                .all(|queue| caller.grant.covers(queue));
        }
        sessions.any(|session| {
            session.caller.as_ref().is_some_and(|owner| caller.speaks_for(owner))
                || session.may_pass_to(caller, host)
        })
    }
}

impl<H: Host> Session<H> {
    /// Records that the session may hold leases in a queue.
    pub(super) fn use_queue(&mut self, handle: &H::Queue) -> &mut UsedQueue<H> {
        let new = || UsedQueue { handle: handle.clone(), leases: BTreeMap::new() };
        self.queues.entry(H::name_of(handle).clone()).or_insert_with(new)
    }

    /// Removes and returns the connection, and remembers the queues that it has used.
    pub(super) fn take_connection(&mut self) -> Option<H::Connection> {
        let connection = self.connection.take()?;
        for (_, queue) in connection.holders() {
            self.use_queue(&queue);
        }
        Some(connection)
    }

    /// Returns each holder of the session with each queue in which it may have leases.
    pub(super) fn holders(&self, holder: WorkerId) -> Vec<(WorkerId, H::Queue)> {
        let mut holders = self.connection.as_ref().map(Connection::holders).unwrap_or_default();
        holders.retain(|(id, queue)| *id != holder || !self.queues.contains_key(H::name_of(queue)));
        holders.extend(self.queues.values().map(|queue| (holder, queue.handle.clone())));
        holders
    }

    pub(super) fn leases(&self) -> impl Iterator<Item = &Lease> {
        self.queues.values().flat_map(|queue| queue.leases.values())
    }

    pub(super) fn lease_count(&self) -> usize {
        self.queues.values().map(|queue| queue.leases.len()).sum()
    }

    pub(super) fn lease_mut(&mut self, queue: &QueueName, token: Token) -> Option<&mut Lease> {
        self.queues.get_mut(queue)?.leases.get_mut(&token)
    }

    /// Stops tracking a lease, and returns it.
    pub(super) fn remove_lease(
        &mut self,
        queue: &QueueName,
        token: Token,
        shared: &mut Shared<H>,
    ) -> Option<Lease> {
        let lease = self.queues.get_mut(queue)?.leases.remove(&token)?;
        shared.reservations.remove(&lease);
        Some(lease)
    }

    /// Whether the session's token has expired or was revoked.
    pub(super) fn has_lost_access(&self, host: &H) -> bool {
        self.caller.as_ref().is_some_and(|caller| !host.is_live(caller))
    }

    /// Whether the session's token has ended, and `caller` may use all of the session's queues.
    pub(super) fn may_pass_to(&self, caller: &Caller, host: &H) -> bool {
        let pushed = || self.connection.iter().flat_map(Connection::holders);
        self.has_lost_access(host)
            && self.queues.keys().all(|queue| caller.grant.covers(queue))
            && pushed().all(|(_, queue)| caller.grant.covers(H::name_of(&queue)))
    }
}
