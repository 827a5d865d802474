//! Serves the fetches of HTTP workers, Faktory processes and AMQP's `basic.get`.
//!
//! A queue tracks only one fetch of each holder, so a session serves its fetches one after the other. The
//! first one has a [`Round`], which polls the queues until it has jobs or its time is over.

use std::collections::VecDeque;
use std::sync::Arc;

use super::host::Link;
use super::ids::worker_of;
use super::leases::Lease;
use super::liveness::Renewal;
use super::poll::{Round, Step};
use super::worker::{Session, Worker};
use super::{Effect, Host, SessionId, Shared, Stage, Subscription, Workers};
use crate::id::{QueueName, WorkerId};
use crate::job::Job;
use crate::limits;
use crate::queue::Kinds;
use crate::queue::driver::{Op, WorkerEvent, unreceived_verdict};
use crate::requests::{ApiError, ErrorCode, HeldLease};
use crate::time::Mono;
use crate::wire::{LeaseRef, Token};

/// A request for jobs.
#[derive(Debug, Clone)]
pub struct Fetch<Q> {
    /// The queues, each with its weight.
    pub queues: Vec<(Q, u32)>,
    /// Whether a queue is polled only if all earlier ones are empty, instead of being chosen by weight.
    pub strict: bool,
    /// The most jobs to return.
    pub count: u32,
    /// The kinds that the worker accepts.
    pub kinds: Kinds,
    /// The worker's labels, sorted and without duplicates.
    pub labels: Arc<[String]>,
    /// How long to wait for the first job, in milliseconds. With 0, each queue is polled once, unless the
    /// server is overloaded.
    pub wait_ms: u64,
}

/// Identifies a fetch that may still be waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchId {
    /// The fetch's session.
    pub session: SessionId,
    number: u64,
}

/// A job that a fetch has leased.
#[derive(Debug, Clone)]
pub struct FetchedJob<Q> {
    /// The job's queue.
    pub queue: Q,
    /// The job.
    pub job: Arc<Job>,
    /// The lease, with its holder.
    pub held: HeldLease,
    /// The number of the attempt.
    pub attempt: u32,
}

pub(super) struct WaitingFetch<H: Host> {
    number: u64,
    pub(super) request: Fetch<H::Queue>,
    pub(super) wait_until: Mono,
    /// When the fetch returns without jobs even if a queue has not answered.
    give_up_at: Mono,
    reply: H::Reply,
}

/// The fetches of one session.
pub(super) struct Fetches<H: Host> {
    pub(super) link: Link<H>,
    pub(super) waiting: VecDeque<WaitingFetch<H>>,
    /// The progress of the first fetch. It has none while a queue owes an answer to an abandoned fetch.
    round: Option<Round<H::Queue>>,
    /// The queue that has been polled and has not answered.
    unanswered: Option<QueueName>,
    /// The session's entry in the table's timers.
    pub(super) continue_at: Option<Mono>,
}

/// Returns the error for a fetch whose session has ended.
pub(super) fn interrupted() -> ApiError {
    ApiError::new(ErrorCode::Unavailable, "the request was interrupted while it was waiting; send it again")
}

impl<H: Host> Workers<H> {
    /// Starts a fetch, whose result goes to `reply` unless it is [cancelled](Workers::cancel_fetch).
    pub fn fetch(
        &mut self,
        now: Mono,
        session: SessionId,
        request: Fetch<H::Queue>,
        reply: H::Reply,
    ) -> FetchId {
        self.fetch_within(now, session, request, u64::MAX, reply)
    }

    /// Like [`fetch`](Workers::fetch), but gives up `overrun_ms` after the wait.
    pub(super) fn fetch_within(
        &mut self,
        now: Mono,
        id: SessionId,
        mut request: Fetch<H::Queue>,
        overrun_ms: u64,
        reply: H::Reply,
    ) -> FetchId {
        let number = self.shared.next_number();
        let Some((worker, shared)) = self.current(id) else {
            self.shared.emit(Effect::Fetched(reply, Err(interrupted())));
            return FetchId { session: id, number };
        };
        worker.subscribe(&request);
        // A Faktory client goes on fetching while it is quiet.
        if worker.liveness.renewal == Renewal::WhileReserved && worker.stage != Stage::Running {
            request.queues.clear();
        }
        let fetches = worker.session(id.holder, shared).fetches(id, shared);
        // The current millisecond has already begun, and the wait must not be shorter than requested.
        let wait_until = now.plus_ms(request.wait_ms).plus_ms(u64::from(request.wait_ms > 0));
        let give_up_at = wait_until.plus_ms(overrun_ms);
        fetches.waiting.push_back(WaitingFetch { number, request, wait_until, give_up_at, reply });
        worker.continue_fetches(now, id.holder, shared);
        FetchId { session: id, number }
    }

    /// Ends a fetch without a result, and releases its jobs without using an attempt.
    pub fn cancel_fetch(&mut self, now: Mono, fetch: FetchId) {
        let Some((worker, shared)) = self.current(fetch.session) else { return };
        let session = worker.session(fetch.session.holder, shared);
        let index = session.waiting_fetches().position(|waiting| waiting.number == fetch.number);
        if let Some(index) = index {
            session.abandon_fetch(fetch.session.holder, index, shared);
            self.follow_up(now, fetch.session.holder);
        }
    }

    /// Releases a fetched job that has not reached its worker, without using an attempt.
    pub fn release(&mut self, now: Mono, held: &HeldLease) {
        let worker = self.all.get_mut(&worker_of(held.worker));
        if let Some(session) = worker.and_then(|worker| worker.sessions.get_mut(&held.worker)) {
            session.release(held.worker, &held.lease.queue, [held.lease.token], &mut self.shared);
            self.follow_up(now, held.worker);
        }
    }

    /// Records that a queue's mailbox had no room for an [`Effect::Poll`].
    pub fn poll_refused(&mut self, now: Mono, id: SessionId) {
        let Some((worker, shared)) = self.current(id) else { return };
        if let Some(fetches) = &mut worker.session(id.holder, shared).fetches {
            fetches.unanswered = None;
            fetches.round.iter_mut().for_each(|round| round.refused(now));
        }
        worker.continue_fetches(now, id.holder, shared);
    }

    /// Handles the events that a queue has sent to the [link](Host::open_link) of a session.
    pub fn receive(&mut self, now: Mono, id: SessionId, queue: &QueueName, events: Vec<WorkerEvent>) {
        let Some((worker, shared)) = self.current(id) else { return };
        for event in events {
            let room = worker.room(shared);
            let session = worker.session(id.holder, shared);
            // The queue has released the jobs of a closed session that were still on their way.
            let Some(Fetches { round, .. }) = &mut session.fetches else { return };
            match event {
                WorkerEvent::Deliver { jobs, drained } => {
                    session.take(id.holder, queue, (jobs, drained), room, shared);
                }
                WorkerEvent::WakeUp => round.iter_mut().for_each(|round| round.wake(queue)),
                WorkerEvent::Loading => round.iter_mut().for_each(|round| round.loading(queue)),
                WorkerEvent::CancelRun { token, .. } => {
                    session.lease_mut(queue, token).into_iter().for_each(|lease| lease.is_cancelled = true);
                }
                WorkerEvent::LeaseEnded { token, .. } => {
                    round.iter_mut().for_each(|round| round.remove(queue, token));
                    // A reservation stays until its worker reports. Otherwise that report would end another
                    // worker's reservation of the same job.
                    if session.lease_mut(queue, token).is_some_and(|lease| lease.reserved.is_none()) {
                        session.remove_lease(queue, token, shared);
                    }
                }
            }
        }
        self.follow_up(now, id.holder);
    }
}

impl<H: Host> Fetches<H> {
    pub(super) fn unanswered(&self) -> Option<&QueueName> {
        self.unanswered.as_ref()
    }
}

impl<H: Host> Worker<H> {
    /// Shows the queues of a fetch in the list of workers.
    fn subscribe(&mut self, request: &Fetch<H::Queue>) {
        let queues = request.queues.iter().map(|(queue, weight)| (H::name_of(queue).clone(), *weight));
        match self.liveness.renewal {
            // Each connection of a process may fetch from other queues.
            Renewal::WhileReserved => {
                let known = &mut self.subscription.queues;
                for queue in queues {
                    if let (Err(index), ..limits::WORKER_QUEUES_MAX) =
                        (known.binary_search(&queue), known.len())
                    {
                        known.insert(index, queue);
                    }
                }
            }
            Renewal::WhileListed => {
                let labels = Arc::clone(&request.labels);
                self.subscription = Subscription { queues: queues.collect(), strict: request.strict, labels };
            }
            Renewal::BySession | Renewal::WhileConnected => {}
        }
    }

    /// Returns how many more jobs an operator's limit lets the worker fetch.
    fn room(&self, shared: &Shared<H>) -> u32 {
        // The limit of an AMQP connection applies to its consumers, like a prefetch count.
        let limit = shared.limits.of(&self.id).filter(|_| self.liveness.renewal != Renewal::WhileConnected);
        limit
            .map_or(u32::MAX, |limit| limit.saturating_sub(self.lease_count().try_into().unwrap_or(u32::MAX)))
    }

    pub(super) fn is_fetching(&self) -> bool {
        self.sessions.values().any(|session| session.waiting_fetches().next().is_some())
    }

    pub(super) fn continue_all_fetches(&mut self, now: Mono, shared: &mut Shared<H>) {
        let open = self.sessions.iter().filter(|(_, session)| session.fetches.is_some());
        for holder in open.map(|(holder, _)| *holder).collect::<Vec<_>>() {
            self.continue_fetches(now, holder, shared);
        }
    }

    /// Advances a session's fetches until they wait for a queue or for a time.
    pub(super) fn continue_fetches(&mut self, now: Mono, holder: WorkerId, shared: &mut Shared<H>) {
        loop {
            let (room, latest_end) = (self.room(shared), self.latest_end_of_wait());
            let Some(session) = self.sessions.get_mut(&holder) else { return };
            let late = session.waiting_fetches().position(|waiting| waiting.give_up_at <= now);
            if let Some(reply) = late.and_then(|index| session.abandon_fetch(holder, index, shared)) {
                shared.emit(Effect::Fetched(reply, Ok(Vec::new())));
                continue;
            }
            let id = SessionId { holder, number: session.number };
            let Some(fetches) = &mut session.fetches else { return };
            let (Some(first), None) = (fetches.waiting.front_mut(), &fetches.unanswered) else {
                return fetches.wait(holder, None, shared);
            };
            let round = fetches.round.get_or_insert_with(|| {
                first.wait_until = first.wait_until.min(latest_end);
                Round::new(&first.request, H::name_of)
            });
            match round.step(now, first.wait_until, room, &mut shared.host) {
                Step::Poll(queue, slots) => {
                    let link = H::with_labels(&fetches.link, &first.request.labels);
                    let op = Op::Poll { link, kinds: first.request.kinds.clone(), slots };
                    fetches.unanswered = Some(H::name_of(&queue).clone());
                    session.use_queue(&queue);
                    shared.emit(Effect::Poll(id, queue, op));
                }
                Step::Wait(until, unused) => {
                    fetches.withdraw_from(&unused, shared);
                    return fetches.wait(holder, Some(until), shared);
                }
                Step::Done => {
                    let Some((reply, jobs)) = fetches.end_first(shared) else { return };
                    self.start_leases(now, holder, &jobs);
                    shared.emit(Effect::Fetched(reply, Ok(jobs)));
                }
            }
        }
    }
}

impl<H: Host> Fetches<H> {
    /// Sets the session's timer to `until`, or to the time at which a fetch gives up if that is earlier.
    fn wait(&mut self, holder: WorkerId, until: Option<Mono>, shared: &mut Shared<H>) {
        let at = self.waiting.iter().map(|waiting| waiting.give_up_at).chain(until).min();
        if at != self.continue_at {
            if let Some(old) = std::mem::replace(&mut self.continue_at, at) {
                shared.timers.remove(&(old, holder));
            }
            shared.timers.extend(at.map(|at| (at, holder)));
        }
    }

    /// Tells queues that the session does not wait for them, so that they wake other workers.
    fn withdraw_from(&self, queues: &[H::Queue], shared: &mut Shared<H>) {
        for queue in queues {
            shared.tell(queue, vec![Op::Fetch { link: self.link.clone(), slots: 0 }]);
        }
    }

    /// Removes the first fetch, and returns the jobs that it has collected.
    fn end_first(&mut self, shared: &mut Shared<H>) -> Option<Collected<H>> {
        let first = self.waiting.pop_front()?;
        let (jobs, awaited) = self.round.take().map(Round::end).unwrap_or_default();
        self.withdraw_from(&awaited, shared);
        Some((first.reply, jobs))
    }
}

/// The reply of a fetch, and its jobs.
type Collected<H> = (<H as Host>::Reply, Vec<FetchedJob<<H as Host>::Queue>>);

/// The jobs with which a queue answers a poll, and whether it has no more.
type Answer = (Vec<(Arc<Job>, Token, u32)>, bool);

impl<H: Host> Session<H> {
    /// Returns the session's fetches, and opens its link if this is their first use.
    pub(super) fn fetches(&mut self, id: SessionId, shared: &mut Shared<H>) -> &mut Fetches<H> {
        self.fetches.get_or_insert_with(|| Fetches {
            link: shared.host.open_link(id),
            waiting: VecDeque::new(),
            round: None,
            unanswered: None,
            continue_at: None,
        })
    }

    pub(super) fn waiting_fetches(&self) -> impl Iterator<Item = &WaitingFetch<H>> {
        self.fetches.iter().flat_map(|fetches| &fetches.waiting)
    }

    /// Adds a queue's answer to the first fetch, and releases the jobs that the fetch cannot take.
    fn take(
        &mut self,
        worker: WorkerId,
        name: &QueueName,
        answer: Answer,
        room: u32,
        shared: &mut Shared<H>,
    ) {
        let (Some(fetches), Some(queue)) = (&mut self.fetches, self.queues.get_mut(name)) else { return };
        let (jobs, drained) = answer;
        fetches.unanswered = None;
        let granted =
            fetches.round.as_mut().map_or(0, |round| round.answered(name, jobs.len(), drained, room));
        let mut surplus = Vec::new();
        for (index, (job, token, attempt)) in jobs.into_iter().enumerate() {
            match fetches.round.as_mut().filter(|_| index < granted).and_then(|round| round.admit(&job)) {
                Some(collected) => {
                    queue.leases.insert(token, Lease::new(job.id));
                    let held =
                        HeldLease { worker, lease: LeaseRef { queue: name.clone(), id: job.id, token } };
                    collected.push(FetchedJob { queue: queue.handle.clone(), job, held, attempt });
                }
                None => surplus.push((job.id, token, unreceived_verdict(worker))),
            }
        }
        shared.report(&queue.handle, surplus);
    }

    /// Removes a waiting fetch and releases the jobs that it has collected. Returns its reply.
    pub(super) fn abandon_fetch(
        &mut self,
        holder: WorkerId,
        index: usize,
        shared: &mut Shared<H>,
    ) -> Option<H::Reply> {
        let fetches = self.fetches.as_mut()?;
        if index > 0 {
            return fetches.waiting.remove(index).map(|waiting| waiting.reply);
        }
        let (reply, jobs) = fetches.end_first(shared)?;
        for jobs in jobs.chunk_by(|a, b| a.held.lease.queue == b.held.lease.queue) {
            self.release(
                holder,
                &jobs[0].held.lease.queue,
                jobs.iter().map(|job| job.held.lease.token),
                shared,
            );
        }
        Some(reply)
    }

    /// Ends leases whose jobs have not reached the worker.
    fn release(
        &mut self,
        holder: WorkerId,
        queue: &QueueName,
        tokens: impl IntoIterator<Item = Token>,
        shared: &mut Shared<H>,
    ) {
        let released =
            |token| Some((self.remove_lease(queue, token, shared)?.id, token, unreceived_verdict(holder)));
        let outcomes = tokens.into_iter().filter_map(released).collect();
        if let Some(queue) = self.queues.get(queue) {
            shared.report(&queue.handle, outcomes);
        }
    }
}
