//! Jobs for peers that ask now and then: an [`Inbox`] hears what queues tell a peer, and [`Inbox::take`] waits for jobs.
//!
//! Queues are asked one at a time, in the order of the [`Fetcher`]. One that has no more remembers the peer and wakes it when that
//! has changed. When a `take` ends, queues forget it, so that the next wake-up goes to somebody who listens.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actix::{Actor, Context, Handler};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use windlass_core::id::{JobId, QueueName, WorkerId};
use windlass_core::job::Job;
use windlass_core::limits;
use windlass_core::queue::Kinds;
use windlass_core::queue::fetcher::Fetcher;
use windlass_core::store::keys::QueueNo;
use windlass_core::wire::{Token, Verdict};

use super::keeper::report_aside;
use crate::mailbox::start_actor;
use crate::queue::{FromQueue, Look, Op, QueueHandle, RejectedOps, WorkerEvent, WorkerLink};
use crate::rng::Rng;

/// Wait before a queue is asked again that was too busy.
const PAUSE: Duration = Duration::from_millis(5);
/// How long a `take` continues after its time while a queue reads ready jobs from the store.
const READ_WAIT_MAX: Duration = Duration::from_secs(2);
/// Bytes of jobs that are taken at once, unless a single job is larger; what is over goes back unused.
const TAKE_BYTES_MAX: usize = limits::FRAME_BYTES_MAX;
/// Messages that wait for one peer: of each queue an answer and a wake-up, and news about its leases.
const MAILBOX_MESSAGES_MAX: usize = 4 * limits::WORKER_QUEUES_MAX;

/// What is wanted of which queues.
#[derive(Default)]
pub(crate) struct JobRequest {
    /// Each once, with its weight.
    pub(crate) queues: Vec<(QueueHandle, u32)>,
    /// A later queue is asked only when all earlier ones are empty, rather than by weight.
    pub(crate) strict: bool,
    /// Most jobs.
    pub(crate) count: u32,
    /// Jobs of other kinds wait for another worker.
    pub(crate) kinds: Kinds,
    /// Jobs that need others go to another worker.
    pub(crate) labels: Arc<[String]>,
}

/// A job with its lease.
pub(crate) struct TakenJob {
    pub(crate) queue: QueueHandle,
    pub(crate) job: Arc<Job>,
    pub(crate) token: Token,
    pub(crate) attempt: u32,
}

/// What queues tell one peer.
pub(crate) struct Inbox {
    link: WorkerLink,
    answers: Arc<Answers>,
    chance: Rng,
}

/// Called with each event before anything follows from it, so that a protocol knows of a lease from its first moment to its end.
pub(crate) type OnEvent = Box<dyn Fn(&QueueName, &WorkerEvent) + Send + Sync>;

struct Receiver(Arc<Answers>);

struct Answers {
    on_event: OnEvent,
    state: Mutex<AnswerState>,
    arrived: Notify,
}

#[derive(Default)]
struct AnswerState {
    /// Whether somebody listens.
    taking: bool,
    events: VecDeque<(QueueName, WorkerEvent)>,
    /// Queues that were asked by a `take` which was given up before they answered: what they send goes back.
    given_up: Vec<QueueHandle>,
    /// All queues that were ever asked.
    known_to: BTreeMap<QueueNo, QueueHandle>,
}

impl Actor for Receiver {
    type Context = Context<Receiver>;
}

impl Handler<FromQueue> for Receiver {
    type Result = ();

    fn handle(&mut self, told: FromQueue, _: &mut Self::Context) {
        for event in told.events {
            (self.0.on_event)(&told.queue, &event);
            if matches!(event, WorkerEvent::Deliver { .. } | WorkerEvent::WakeUp) {
                self.0.put(&told.queue, event);
            }
        }
    }
}

impl Answers {
    fn state(&self) -> MutexGuard<'_, AnswerState> {
        // Whole after every step.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn put(&self, queue: &QueueName, event: WorkerEvent) {
        let mut state = self.state();
        if let WorkerEvent::Deliver { jobs, .. } = &event
            && let Some(index) = state.given_up.iter().position(|asked| asked.name() == queue)
        {
            let asked = state.given_up.remove(index);
            drop(state);
            let unused = jobs.iter().map(|(job, token, _)| (job.id, *token, Verdict::Released));
            return self.end(&asked, unused.collect());
        }
        if state.taking {
            state.events.push_back((queue.clone(), event));
            drop(state);
            self.arrived.notify_one();
        }
    }

    /// Ends leases that the peer never hears of.
    fn end(&self, queue: &QueueHandle, outcomes: Vec<(JobId, Token, Verdict)>) {
        for (id, token, _) in &outcomes {
            (self.on_event)(queue.name(), &WorkerEvent::LeaseEnded { id: *id, token: *token });
        }
        report_aside(queue, outcomes);
    }

    async fn next(&self) -> (QueueName, WorkerEvent) {
        loop {
            if let Some(event) = self.state().events.pop_front() {
                return event;
            }
            self.arrived.notified().await;
        }
    }
}

impl Inbox {
    /// The inbox of a holder of leases, for one session of it. `broken` is set when the peer could not be told something. Must run on
    /// the arbiter.
    pub(crate) fn open(
        (worker, session): (WorkerId, u64),
        broken: CancellationToken,
        chance: Rng,
        on_event: OnEvent,
    ) -> Inbox {
        let answers = Arc::new(Answers { on_event, state: Mutex::default(), arrived: Notify::new() });
        let to = start_actor(Receiver(Arc::clone(&answers)), MAILBOX_MESSAGES_MAX).recipient();
        let link = WorkerLink { worker, session, to, broken, labels: Arc::default() };
        Inbox { link, answers, chance }
    }

    /// How queues reach the peer.
    pub(crate) fn link(&self) -> &WorkerLink {
        &self.link
    }

    /// Queues that know the peer, to be told when it is gone.
    pub(crate) fn known_to(&self) -> Vec<QueueHandle> {
        self.answers.state().known_to.values().cloned().collect()
    }

    /// Whether a queue owes an answer to a `take` that was given up.
    pub(crate) fn is_owed_jobs(&self) -> bool {
        !self.answers.state().given_up.is_empty()
    }

    /// Tells a queue where the holder of a lease is now.
    pub(crate) fn attach(&self, queue: &QueueHandle) {
        queue.post_or_refuse(Op::Fetch { link: self.link.clone(), slots: 0 });
        // The queue has forgotten a `take` under way, which has to ask again.
        self.answers.put(queue.name(), WorkerEvent::WakeUp);
    }

    /// Takes jobs: those that are there, or else the first ones to come until `until` resolves. Each queue is asked once at least.
    /// Ready jobs that a queue must first read from the store count as being there.
    /// When the future is dropped, all goes back unused. There may be one at a time.
    pub(crate) async fn take(&self, request: &JobRequest, until: impl Future<Output = ()>) -> Vec<TakenJob> {
        let mut until = pin!(until);
        let mut taking = Taking::begin(self, request);
        loop {
            taking.over = taking.over || futures_util::poll!(&mut until).is_ready();
            let next = taking.fetcher.next(self.chance.u64());
            match next {
                Some((queue, slots)) if taking.ask(&queue, slots) => {
                    while taking.asked.is_some() {
                        taking.hear(self.answers.next().await);
                    }
                }
                None if taking.over && taking.jobs.is_empty() && taking.awaits_read() => {
                    // A read that finds nothing for this peer sends no wake-up.
                    if let Ok(event) = tokio::time::timeout(PAUSE, self.answers.next()).await {
                        taking.hear(event);
                    }
                    std::mem::take(&mut taking.reading).iter().for_each(|name| taking.fetcher.wake(name));
                }
                _ if taking.over || !taking.jobs.is_empty() => break,
                Some(_) => tokio::time::sleep(PAUSE).await,
                None => tokio::select! {
                    biased;
                    event = self.answers.next() => taking.hear(event),
                    () = &mut until => taking.over = true,
                },
            }
        }
        std::mem::take(&mut taking.jobs)
    }
}

/// A `take` under way.
struct Taking<'a> {
    inbox: &'a Inbox,
    request: &'a JobRequest,
    fetcher: Fetcher,
    /// The queue whose answer is awaited.
    asked: Option<QueueHandle>,
    jobs: Vec<TakenJob>,
    bytes: usize,
    /// Its time is over: it ends as soon as no queue is left to be asked.
    over: bool,
    /// Set by the queue that was asked last, before it answers: whether it is reading ready jobs from the store.
    is_reading: Arc<AtomicBool>,
    /// The queues that had no job for that reason.
    reading: BTreeSet<QueueName>,
    /// When the wait for those ends.
    read_deadline: Option<Instant>,
}

impl<'a> Taking<'a> {
    fn begin(inbox: &'a Inbox, request: &'a JobRequest) -> Taking<'a> {
        let mut fetcher = Fetcher::default();
        let queues: Vec<_> =
            request.queues.iter().map(|(queue, weight)| (queue.name().clone(), *weight)).collect();
        fetcher.subscribe(&queues, request.strict);
        fetcher.add_credit(request.count);
        inbox.answers.state().taking = true;
        Taking {
            inbox,
            request,
            fetcher,
            asked: None,
            jobs: Vec::new(),
            bytes: 0,
            over: false,
            is_reading: Arc::default(),
            reading: BTreeSet::new(),
            read_deadline: None,
        }
    }

    /// Whether to wait for a queue that is reading jobs.
    fn awaits_read(&mut self) -> bool {
        !self.reading.is_empty()
            && Instant::now() < *self.read_deadline.get_or_insert_with(|| Instant::now() + READ_WAIT_MAX)
    }

    fn find(&self, name: &QueueName) -> Option<&'a QueueHandle> {
        self.request.queues.iter().map(|(queue, _)| queue).find(|queue| queue.name() == name)
    }

    /// How queues reach the peer, with its labels.
    fn link(&self) -> WorkerLink {
        WorkerLink { labels: Arc::clone(&self.request.labels), ..self.inbox.link.clone() }
    }

    /// Asks a queue for jobs; `false` when it is too busy.
    fn ask(&mut self, name: &QueueName, slots: u32) -> bool {
        let ask = |queue: &QueueHandle| {
            let link = self.link();
            let kinds =
                Op::Kinds { worker: link.worker, session: link.session, kinds: self.request.kinds.clone() };
            let is_reading = Arc::clone(&self.is_reading);
            let look: Look = Box::new(move |seen| {
                is_reading
                    .store(seen.is_ok_and(|(queue, now, _)| queue.is_reading_jobs(now)), Ordering::Relaxed);
            });
            queue
                .post(vec![kinds, Op::Fetch { link, slots }, Op::Read(None, look)])
                .map_err(RejectedOps::refuse)
                .is_ok()
        };
        self.asked = self.find(name).filter(|queue| ask(queue)).cloned();
        match &self.asked {
            Some(queue) => {
                let mut state = self.inbox.answers.state();
                state.known_to.entry(queue.no()).or_insert_with(|| queue.clone());
            }
            None => self.fetcher.not_asked(),
        }
        self.asked.is_some()
    }

    fn hear(&mut self, (name, event): (QueueName, WorkerEvent)) {
        let WorkerEvent::Deliver { jobs, drained } = event else { return self.fetcher.wake(&name) };
        let Some(queue) = self.asked.take() else { return };
        self.fetcher.answered(&name, u32::try_from(jobs.len()).unwrap_or(u32::MAX), drained);
        if self.is_reading.load(Ordering::Relaxed) && !queue.figures().stopped.load(Ordering::Relaxed) {
            self.reading.insert(name);
        } else {
            self.reading.remove(&name);
        }
        let mut unwanted = Vec::new();
        for (job, token, attempt) in jobs {
            if self.jobs.is_empty() || self.bytes.saturating_add(job.weight()) <= TAKE_BYTES_MAX {
                self.bytes += job.weight();
                self.jobs.push(TakenJob { queue: queue.clone(), job, token, attempt });
            } else {
                unwanted.push((job.id, token, Verdict::Released));
                self.fetcher.quiet();
            }
        }
        self.inbox.answers.end(&queue, unwanted);
    }
}

impl Drop for Taking<'_> {
    fn drop(&mut self) {
        let mut state = self.inbox.answers.state();
        state.taking = false;
        let events = std::mem::take(&mut state.events);
        if !events.iter().any(|(_, event)| matches!(event, WorkerEvent::Deliver { .. })) {
            state.given_up.extend(self.asked.take());
        }
        drop(state);
        events.into_iter().for_each(|event| self.hear(event));
        for TakenJob { queue, job, token, .. } in std::mem::take(&mut self.jobs) {
            self.inbox.answers.end(&queue, vec![(job.id, token, Verdict::Released)]);
        }
        for queue in self.fetcher.quiet().iter().filter_map(|name| self.find(name)) {
            queue.post_or_refuse(Op::Fetch { link: self.link(), slots: 0 });
        }
    }
}

#[cfg(test)]
#[path = "inbox_test.rs"]
mod tests;
