//! Fetches jobs for workers that poll, such as HTTP and Faktory workers. An [`Inbox`] receives the queue
//! events for one worker, and [`Inbox::take`] waits for jobs.
//!
//! Queues are polled one at a time, in the order that the [`Fetcher`] chooses. An empty queue registers the
//! worker and wakes it when a job arrives. These registrations are cancelled when a `take` ends, so that the
//! next wake-up goes to a worker that is still waiting.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actix::{Actor, Context, Handler};
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use windlass_core::connection_memory::Account;
use windlass_core::id::{JobId, QueueName, WorkerId};
use windlass_core::job::Job;
use windlass_core::limits;
use windlass_core::queue::Kinds;
use windlass_core::queue::fetcher::Fetcher;
use windlass_core::store::keys::QueueNo;
use windlass_core::wire::{Token, Verdict};

use super::keeper::report_without_waiting;
use crate::mailbox::start_actor;
use crate::queue::{FromQueue, Look, Op, QueueHandle, RejectedOps, WorkerEvent, WorkerLink};
use crate::rng::Rng;

/// Delay before a busy queue is polled again.
const PAUSE: Duration = Duration::from_millis(5);
/// Delay before the memory for deliveries is checked again.
pub(crate) const MEMORY_PAUSE: Duration = Duration::from_millis(50);
/// How long [`Inbox::take`] may exceed its deadline while it waits for a queue to load ready jobs from the
/// store.
const READ_WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum total size of the jobs that one [`Inbox::take`] returns, unless a single job is larger. Surplus
/// jobs are released without counting an attempt.
const TAKE_BYTES_MAX: usize = limits::FRAME_BYTES_MAX;
/// The mailbox capacity of an inbox. It allows a reply, a wake-up and lease events from each queue.
const MAILBOX_MESSAGES_MAX: usize = 4 * limits::WORKER_QUEUES_MAX;

/// The parameters of an [`Inbox::take`].
#[derive(Default)]
pub(crate) struct JobRequest {
    /// The queues to fetch from, without duplicates, each with its weight.
    pub(crate) queues: Vec<(QueueHandle, u32)>,
    /// If `true`, queues are polled in strict order, and a queue is polled only if all earlier ones are
    /// empty. If `false`, they are chosen by weight.
    pub(crate) strict: bool,
    /// Maximum number of jobs.
    pub(crate) count: u32,
    /// The job kinds that the worker accepts.
    pub(crate) kinds: Kinds,
    /// The worker's labels. The worker receives only jobs whose required labels are all in this list.
    pub(crate) labels: Arc<[String]>,
    /// No queue is polled while this memory is short.
    pub(crate) memory: Option<Account>,
}

/// A job with its lease.
pub(crate) struct TakenJob {
    pub(crate) queue: QueueHandle,
    pub(crate) job: Arc<Job>,
    pub(crate) token: Token,
    pub(crate) attempt: u32,
}

/// Receives the events that queues send to one worker.
pub(crate) struct Inbox {
    link: WorkerLink,
    answers: Arc<Answers>,
    rng: Rng,
}

/// A callback that sees each event before the inbox acts on it, so that a protocol can track a lease from
/// start to end.
pub(crate) type OnEvent = Box<dyn Fn(&QueueName, &WorkerEvent) + Send + Sync>;

struct Receiver(Arc<Answers>);

struct Answers {
    on_event: OnEvent,
    state: Mutex<AnswerState>,
    arrived: Notify,
}

#[derive(Default)]
struct AnswerState {
    /// Whether a call of [`Inbox::take`] is in progress.
    taking: bool,
    events: VecDeque<(QueueName, WorkerEvent)>,
    /// The queues that had not replied yet when a call of [`Inbox::take`] was cancelled. Any jobs that they
    /// still deliver are released.
    cancelled: Vec<QueueHandle>,
    /// All queues that this inbox has ever polled.
    known_to: BTreeMap<QueueNo, QueueHandle>,
}

impl Actor for Receiver {
    type Context = Context<Receiver>;
}

impl Handler<FromQueue> for Receiver {
    type Result = ();

    fn handle(&mut self, message: FromQueue, _: &mut Self::Context) {
        for event in message.events {
            (self.0.on_event)(&message.queue, &event);
            if matches!(event, WorkerEvent::Deliver { .. } | WorkerEvent::WakeUp) {
                self.0.put(&message.queue, event);
            }
        }
    }
}

impl Answers {
    fn state(&self) -> MutexGuard<'_, AnswerState> {
        // The state is consistent after every step, so poisoning can be ignored.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn put(&self, queue: &QueueName, event: WorkerEvent) {
        let mut state = self.state();
        if let WorkerEvent::Deliver { jobs, .. } = &event
            && let Some(index) = state.cancelled.iter().position(|asked| asked.name() == queue)
        {
            let asked = state.cancelled.remove(index);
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

    /// Ends leases whose jobs were never passed to the worker.
    fn end(&self, queue: &QueueHandle, outcomes: Vec<(JobId, Token, Verdict)>) {
        for (id, token, _) in &outcomes {
            (self.on_event)(queue.name(), &WorkerEvent::LeaseEnded { id: *id, token: *token });
        }
        report_without_waiting(queue, outcomes);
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
    /// Opens the inbox for one session of a lease holder. `broken` is cancelled if a queue fails to send it
    /// an event. Must be called on the arbiter.
    pub(crate) fn open(
        worker: WorkerId,
        session: u64,
        broken: CancellationToken,
        rng: Rng,
        on_event: OnEvent,
    ) -> Inbox {
        let answers = Arc::new(Answers { on_event, state: Mutex::default(), arrived: Notify::new() });
        let to = start_actor(Receiver(Arc::clone(&answers)), MAILBOX_MESSAGES_MAX).recipient();
        let link = WorkerLink { worker, session, to, broken, labels: Arc::default() };
        Inbox { link, answers, rng }
    }

    /// Returns the link through which queues send events to this inbox.
    pub(crate) fn link(&self) -> &WorkerLink {
        &self.link
    }

    /// Returns the queues that were polled, which must be notified when the worker leaves.
    pub(crate) fn known_to(&self) -> Vec<QueueHandle> {
        self.answers.state().known_to.values().cloned().collect()
    }

    /// Returns whether a queue's reply to a cancelled `take` is still outstanding.
    pub(crate) fn is_owed_jobs(&self) -> bool {
        !self.answers.state().cancelled.is_empty()
    }

    /// Registers this inbox with a queue as the recipient of the worker's lease events.
    pub(crate) fn attach(&self, queue: &QueueHandle) {
        queue.post_or_refuse(Op::Fetch { link: self.link.clone(), slots: 0 });
        // The fetch for zero jobs has cancelled any pending wake-up request. Send a wake-up, so that a `take`
        // call in progress polls the queue again.
        self.answers.put(queue.name(), WorkerEvent::WakeUp);
    }

    /// Leases the available jobs, or waits for the first ones until `until` resolves. Each queue is polled at
    /// least once. Ready jobs that a queue must first load from the store count as available.
    ///
    /// If the future is dropped, its jobs are released without counting an attempt. Only one `take` may run
    /// at a time.
    pub(crate) async fn take(&self, request: &JobRequest, until: impl Future<Output = ()>) -> Vec<TakenJob> {
        let mut until = pin!(until);
        let mut taking = Taking::begin(self, request);
        loop {
            taking.over = taking.over || futures_util::poll!(&mut until).is_ready();
            if request.memory.as_ref().is_some_and(Account::is_short) {
                if taking.over || !taking.jobs.is_empty() {
                    break;
                }
                tokio::time::sleep(MEMORY_PAUSE).await;
                continue;
            }
            let next = taking.fetcher.next(self.rng.u64());
            match next {
                Some((queue, slots)) if taking.ask(&queue, slots) => {
                    while taking.asked.is_some() {
                        let (name, event) = self.answers.next().await;
                        taking.handle_event(name, event);
                    }
                }
                None if taking.over && taking.jobs.is_empty() && taking.awaits_read() => {
                    // Wait with a timeout, because the queue sends no wake-up if the jobs that it loads
                    // include none for this worker.
                    if let Ok((name, event)) = tokio::time::timeout(PAUSE, self.answers.next()).await {
                        taking.handle_event(name, event);
                    }
                    std::mem::take(&mut taking.reading).iter().for_each(|name| taking.fetcher.wake(name));
                }
                _ if taking.over || !taking.jobs.is_empty() => break,
                Some(_) => tokio::time::sleep(PAUSE).await,
                None => tokio::select! {
                    biased;
                    (name, event) = self.answers.next() => taking.handle_event(name, event),
                    () = &mut until => taking.over = true,
                },
            }
        }
        std::mem::take(&mut taking.jobs)
    }
}

/// The state of one call of [`Inbox::take`].
struct Taking<'a> {
    inbox: &'a Inbox,
    request: &'a JobRequest,
    fetcher: Fetcher,
    /// The queue whose reply is outstanding.
    asked: Option<QueueHandle>,
    jobs: Vec<TakenJob>,
    bytes: usize,
    /// Whether the deadline has passed. The `take` then ends as soon as no queue remains to be polled.
    over: bool,
    /// Whether the last polled queue is loading ready jobs from the store. The queue sets this before it
    /// replies.
    is_reading: Arc<AtomicBool>,
    /// The queues that were still loading jobs when they were polled.
    reading: BTreeSet<QueueName>,
    /// The deadline for waiting on the queues in `reading`.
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

    /// Returns whether to keep waiting for a queue that is loading jobs.
    fn awaits_read(&mut self) -> bool {
        !self.reading.is_empty()
            && Instant::now() < *self.read_deadline.get_or_insert_with(|| Instant::now() + READ_WAIT_MAX)
    }

    fn find(&self, name: &QueueName) -> Option<&'a QueueHandle> {
        self.request.queues.iter().map(|(queue, _)| queue).find(|queue| queue.name() == name)
    }

    /// Returns the inbox's link with the labels of this request.
    fn link(&self) -> WorkerLink {
        WorkerLink { labels: Arc::clone(&self.request.labels), ..self.inbox.link.clone() }
    }

    /// Sends a fetch to a queue. Returns `false` if the queue is too busy.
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

    fn handle_event(&mut self, name: QueueName, event: WorkerEvent) {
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
            state.cancelled.extend(self.asked.take());
        }
        drop(state);
        events.into_iter().for_each(|(name, event)| self.handle_event(name, event));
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
