//! Gathers jobs into calls, runs each call, and passes each verdict back to the task of its job.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tracing::Instrument;

use super::{Many, ManyHandler};
use crate::attempt_log::capture;
use crate::context::JobCtx;
use crate::executor::{not_started, panicked};
use crate::handler::JobService;
use crate::mutex::Mutex;
use crate::slots::{Slots, Usage, UsageShare};
use crate::spans::Span;
use crate::stop::{StartGuard, StartPermit, StopLevel, ThreadGuard};
use crate::verdict::Verdict;

/// Maximum total size of the payloads in one call. Any single payload is smaller.
const CALL_BYTES_MAX: usize = 16 * 1024 * 1024;

tokio::task_local! {
    /// The jobs of the call that the current task runs.
    static CALL: Vec<JobCtx>;
}

/// Returns `job`, and the jobs of the call that the current task runs, if any.
pub(crate) fn jobs_of_call(job: &JobCtx) -> Vec<JobCtx> {
    let mut jobs = CALL.try_with(Vec::clone).unwrap_or_default();
    jobs.push(job.clone());
    jobs
}

/// A job in a call.
struct Member<T> {
    item: T,
    job: JobCtx,
    start: StartPermit,
    span: Span,
    reply: oneshot::Sender<Verdict>,
}

/// A call that has not started yet, and the signal that its start time has moved.
struct Call<T> {
    state: Mutex<CallState<T>>,
    is_due_earlier: Notify,
}

struct CallState<T> {
    members: Vec<Member<T>>,
    bytes: usize,
    due: Instant,
    stage: Stage,
    /// Whether the call has found no free slot.
    is_queued: bool,
    share: UsageShare,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Gathering,
    /// The call waits for a slot, and still accepts jobs that arrive meanwhile.
    Due,
    /// The call is full or has started.
    Closed,
}

impl<T> CallState<T> {
    /// Returns the jobs that would die with the worker to their queues, if the call must wait for a slot.
    fn release_fragile(&self) {
        for member in self.members.iter().filter(|it| self.is_queued && it.job.dies_with_worker()) {
            member.job.running().stop.raise(StopLevel::Now);
        }
    }

    fn advance(&mut self, stage: Stage) {
        self.stage = self.stage.max(stage);
        self.share.set(Usage { calls: 1, ..Usage::default() });
    }
}

impl<T> Call<T> {
    fn new(limits: Many, slots: &Arc<Slots>) -> Call<T> {
        let (due, share) = (Instant::now() + limits.max_wait, slots.share(Usage::default()));
        let state = CallState {
            members: Vec::new(),
            bytes: 0,
            due,
            stage: Stage::Gathering,
            is_queued: false,
            share,
        };
        Call { state: Mutex::new(state), is_due_earlier: Notify::new() }
    }

    /// Adds a job, or returns it if the call has no room for it.
    fn add(&self, member: Member<T>, limits: Many) -> Option<Member<T>> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let bytes = state.bytes + member.job.payload().data.len();
        if state.stage == Stage::Closed || (bytes > CALL_BYTES_MAX && !state.members.is_empty()) {
            self.close(&mut state);
            return Some(member);
        }
        // The job must not time out while it is gathered, so the call starts after half of the time left.
        // A job that would die with the worker is not held at all.
        let latest = member.job.running().deadline().map(|deadline| now + deadline.duration_since(now) / 2);
        let latest = member.job.dies_with_worker().then_some(now).or(latest);
        if let Some(latest) = latest.filter(|latest| *latest < state.due) {
            state.due = latest;
            self.is_due_earlier.notify_one();
        }
        state.members.push(member);
        state.bytes = bytes;
        state.release_fragile();
        let jobs = u32::try_from(state.members.len()).unwrap_or(u32::MAX);
        if jobs >= limits.max_jobs {
            self.close(&mut state);
        } else if state.stage == Stage::Gathering && state.due > now {
            // Doubling fills a call in a few round trips, and requests little if jobs are rare or large.
            state.share.set(Usage { wanted: jobs.min(limits.max_jobs - jobs), ..Usage::default() });
        }
        None
    }

    fn close(&self, state: &mut CallState<T>) {
        state.advance(Stage::Closed);
        state.due = Instant::now();
        self.is_due_earlier.notify_one();
    }

    /// Waits until the call should start.
    async fn due(&self, slots: &Slots) {
        loop {
            let due = self.state.lock().due;
            if due <= Instant::now() {
                return;
            }
            tokio::select! {
                biased;
                () = slots.flushing() => return,
                () = tokio::time::sleep_until(due) => return,
                () = self.is_due_earlier.notified() => {}
            }
        }
    }

    /// Closes the call and returns its jobs in order of delivery.
    fn take(&self) -> Vec<Member<T>> {
        let mut state = self.state.lock();
        state.advance(Stage::Closed);
        // Jobs of different deliveries can overtake each other. The token counts the deliveries of a queue.
        state.members.sort_by_key(|member| member.job.token());
        std::mem::take(&mut state.members)
    }
}

/// A handler, and the call for which it is gathering jobs.
struct Gatherer<H, T> {
    handler: H,
    limits: Many,
    /// The task that runs a call owns it.
    open: Mutex<Weak<Call<T>>>,
}

/// Returns the service that runs jobs through a handler for many jobs.
pub(crate) fn service<M: 'static, H: ManyHandler<M>>(handler: H, limits: Many) -> JobService {
    let gatherer = Arc::new(Gatherer { handler, limits, open: Mutex::default() });
    JobService::from_fn(move |job| run_job(Arc::clone(&gatherer), job).map(Ok))
}

async fn run_job<M: 'static, H: ManyHandler<M>>(gatherer: Arc<Gatherer<H, H::Item>>, job: JobCtx) -> Verdict {
    let item = match H::decode(&job) {
        Ok(item) => item,
        Err(error) => return Verdict::retry(error),
    };
    let slots = job.running().slots.as_ref().expect("a worker with a handler for many jobs has slots");
    let ((guard, start), (reply, verdict)) = (StartGuard::new(job.clone()), oneshot::channel());
    join(&gatherer, Member { item, job: job.clone(), start, span: Span::current(), reply }, slots);
    // Free the job's slot only now. If the job has filled its call, the call has already claimed that slot.
    let _share = slots.share(Usage { jobs: 1, ..Usage::default() });
    tokio::select! {
        biased;
        () = guard.stopped_before_start() => not_started(),
        verdict = verdict => verdict.unwrap_or_else(|_| Verdict::retry("the call ended without an outcome")),
    }
}

/// Adds a job to the open call, or to a new call if that has no room.
fn join<M: 'static, H: ManyHandler<M>>(
    gatherer: &Gatherer<H, H::Item>,
    member: Member<H::Item>,
    slots: &Arc<Slots>,
) {
    let mut open = gatherer.open.lock();
    // The jobs of a failed call are retried at the same time, so one bad job would make all of them dead.
    let runs_alone = member.job.attempt() > 1 && member.job.has_no_attempt_left();
    let left_over = match open.upgrade().filter(|_| !runs_alone) {
        Some(call) => call.add(member, gatherer.limits),
        None => Some(member),
    };
    let Some(member) = left_over else { return };
    let call = Arc::new(Call::new(gatherer.limits, slots));
    // An empty call has room for any job.
    call.add(member, gatherer.limits);
    if runs_alone {
        call.close(&mut call.state.lock());
    } else {
        *open = Arc::downgrade(&call);
    }
    let (handler, slots) = (gatherer.handler.clone(), Arc::clone(slots));
    tokio::spawn(async move {
        call.due(&slots).await;
        call.state.lock().advance(Stage::Due);
        if slots.add_call(Box::pin(run_call(handler, Arc::clone(&call)))) {
            let mut state = call.state.lock();
            state.is_queued = true;
            state.release_fragile();
        }
    });
}

async fn run_call<M, H: ManyHandler<M>>(handler: H, call: Arc<Call<H::Item>>) {
    let is_wanted = |member: &Member<_>| member.job.running().stop.reason().is_none() && member.start.claim();
    let members = call.take().into_iter().inspect(|member| member.start.postpone_timeout()).filter(is_wanted);
    let (items, jobs, spans, mut replies): (Vec<_>, Vec<_>, Vec<_>, Vec<_>) =
        members.map(|member| (member.item, member.job, member.span, member.reply)).collect();
    let Some(first) = jobs.first() else { return };
    // The call goes on after one job has timed out, so that job's retry must wait for it.
    let _at_work: Vec<_> = jobs.iter().cloned().map(ThreadGuard::new).collect();
    let batch = Span::batch(&first.running().delivery, &spans);
    let span = batch.in_scope(|| tracing::error_span!("jobs", kind = first.kind(), count = jobs.len()));
    let called =
        capture(&jobs, AssertUnwindSafe(crate::room::watch(None, handler.run(items, &jobs))).catch_unwind());
    let called = CALL.scope(jobs.clone(), batch.around(called.instrument(span)));
    // The executor ends a job that has timed out or does not stop. The call is dropped with its last job.
    let all_ended = async {
        for reply in &mut replies {
            reply.closed().await;
        }
    };
    let verdicts = tokio::select! {
        biased;
        verdicts = called => verdicts.unwrap_or_else(|panic| vec![panicked(&*panic); jobs.len()]),
        () = all_ended => return,
    };
    batch.end(verdicts.iter().find_map(|verdict| match verdict {
        Verdict::Retry { error, .. } | Verdict::Dead { error } => Some(error),
        _ => None,
    }));
    for (reply, verdict) in replies.into_iter().zip(verdicts) {
        // Sending fails if this job has already ended.
        let _ = reply.send(verdict);
    }
}
