//! The worker-specific part of a session: its leases, subscribed queues and remaining credit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext, Context};
use windlass_broker::queue::{Op, QueueHandle, WorkerLink, next_request};
use windlass_broker::workers::delivery;
use windlass_core::connection_memory::Priority;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::Job;
use windlass_core::limits;
use windlass_core::queue::fetcher::Fetcher;
use windlass_core::queue::{Command, Kinds};
use windlass_core::requests::ApiError;
use windlass_core::wire::{LeaseRef, ServerFrame, Subscription, Token, Verdict};
use windlass_core::workers::{self, MEMORY_PAUSE_MS, SessionId};

use super::actor::{SessionActor, broken};
use super::fan_in::{ReplyTo, ResumeFanIn};
use super::{DELIVER_BYTES_MAX, OUTGOING_BYTES_SOFT};

/// Delay before fetching again when a queue was busy or the worker reads slowly.
const PAUSE: Duration = Duration::from_millis(5);

/// The state of a session's worker.
pub(super) struct WorkerSession {
    pub session: SessionId,
    pub fetcher: Fetcher,
    /// The worker's labels. The worker receives only jobs whose required labels are all in this list.
    pub labels: Arc<[String]>,
    /// The queues that the worker used in its previous session. The list is cleared once the worker has
    /// resumed its leases.
    inherited: Vec<QueueHandle>,
    is_fetch_scheduled: bool,
    kinds: Kinds,
}

impl WorkerSession {
    pub(super) fn new(session: SessionId, kinds: Kinds, inherited: Vec<QueueHandle>) -> WorkerSession {
        let fetcher = Fetcher::default();
        WorkerSession {
            session,
            fetcher,
            labels: Arc::default(),
            inherited,
            is_fetch_scheduled: false,
            kinds,
        }
    }
}

impl SessionActor {
    pub(super) fn worker_link(&self, id: SessionId, ctx: &Context<Self>) -> WorkerLink {
        WorkerLink {
            worker: id.holder,
            session: id.number,
            to: ctx.address().recipient(),
            broken: self.link.broken.clone(),
            labels: self.worker.as_ref().map(|worker| Arc::clone(&worker.labels)).unwrap_or_default(),
        }
    }

    /// Resumes the leases of the jobs that the worker reports as still running. Any other job that is leased
    /// to this worker is treated as never delivered.
    pub(super) fn resume(&mut self, leases: Vec<LeaseRef>, ctx: &Context<Self>) {
        let Some(worker) = &mut self.worker else { return };
        let id = worker.session;
        let mut by_queue: BTreeMap<QueueName, (QueueHandle, Vec<(JobId, Token)>)> =
            std::mem::take(&mut worker.inherited)
                .into_iter()
                .map(|handle| (handle.name().clone(), (handle, Vec::new())))
                .collect();
        let mut lost = Vec::new();
        for lease in leases {
            if let Some((_, known)) = by_queue.get_mut(&lease.queue) {
                known.push((lease.id, lease.token));
            } else if let Some(handle) = self.find(&lease.queue) {
                by_queue.insert(lease.queue, (handle, vec![(lease.id, lease.token)]));
            } else {
                lost.push(lease);
            }
        }
        let to = ReplyTo::new(&self.link, self.parts.registry.writer());
        let join = ResumeFanIn::new(to, lost, by_queue.len());
        for (name, (handle, leases)) in by_queue {
            self.link.touch(&handle);
            self.link.hold(&name, leases.iter().map(|(_, token)| *token));
            let link = self.worker_link(id, ctx);
            self.gather(&handle, Op::Resume { link, leases, then: join.part(name) });
        }
    }

    pub(super) fn subscribe(
        &mut self,
        subscription: &Subscription,
        open_error: Option<&ApiError>,
        ctx: &Context<Self>,
    ) -> Result<(), ApiError> {
        let queues = &subscription.queues;
        if queues.is_empty() || queues.len() > limits::WORKER_QUEUES_MAX {
            let text =
                format!("a worker must subscribe to between 1 and {} queues", limits::WORKER_QUEUES_MAX);
            return Err(broken(&text));
        }
        if let Some(error) = open_error
            && queues.iter().any(|(name, _)| self.find(name).is_none())
        {
            return Err(error.clone());
        }
        // A worker that reconnects and subscribes without sending `Resume` is running none of its earlier
        // jobs.
        if self.worker.as_ref().is_some_and(|worker| !worker.inherited.is_empty()) {
            self.resume(Vec::new(), ctx);
        }
        let Some(worker) = &mut self.worker else { return Ok(()) };
        let dropped = worker.fetcher.subscribe(queues, subscription.strict);
        let labels = Arc::clone(&worker.labels);
        self.link.subscribe(workers::Subscription {
            queues: queues.clone(),
            strict: subscription.strict,
            labels,
        });
        self.cancel_fetches(dropped, ctx);
        Ok(())
    }

    /// Cancels the worker's pending fetches and wake-up requests on these queues.
    fn cancel_fetches(&mut self, queues: Vec<QueueName>, ctx: &Context<Self>) {
        let Some(worker) = self.worker.as_ref().map(|worker| worker.session) else { return };
        for name in queues {
            self.gather_for(&name, Op::Fetch { link: self.worker_link(worker, ctx), slots: 0 });
        }
    }

    pub(super) fn quiet(&mut self, ctx: &Context<Self>) {
        self.link.set_quiet(true);
        self.link.set_free_slots(0);
        let Some(worker) = &mut self.worker else { return };
        let queues = worker.fetcher.quiet();
        self.cancel_fetches(queues, ctx);
    }

    /// Sends jobs to the worker, up to its credit. Jobs beyond the credit, for example those that arrive
    /// after the worker sent `Quiet`, are released without counting an attempt, as are those without memory.
    pub(super) fn deliver(
        &mut self,
        queue: &QueueName,
        mut jobs: Vec<(Arc<Job>, Token, u32)>,
        drained: bool,
    ) {
        self.apply_limit();
        let Some(worker) = &mut self.worker else { return };
        // Many fetches may have been waiting since before the memory became short.
        let bytes = jobs.iter().map(|(job, ..)| job.weight()).sum();
        let fits = jobs.is_empty() || self.link.memory.has_room(bytes, Priority::Ordinary);
        let count = if fits { u32::try_from(jobs.len()).unwrap_or(u32::MAX) } else { 0 };
        let granted = worker.fetcher.answered(queue, count, drained && fits);
        self.link.set_free_slots(worker.fetcher.credit());
        let unwanted = jobs.split_off(granted as usize);
        let outcomes: Vec<_> =
            unwanted.into_iter().map(|(job, token, _)| (job.id, token, Verdict::Released)).collect();
        if !outcomes.is_empty() {
            self.gather_for(queue, Op::Tell(Command::Report { reply: next_request(), outcomes }));
        }
        self.link.hold(queue, jobs.iter().map(|(_, token, _)| *token));
        let mut frame = Vec::new();
        let mut bytes = 0;
        for (job, token, attempt) in jobs {
            bytes += job.weight();
            frame.push(delivery(queue, &job, token, attempt));
            if bytes >= DELIVER_BYTES_MAX {
                self.link.send(&ServerFrame::Deliver(std::mem::take(&mut frame)));
                bytes = 0;
            }
        }
        if !frame.is_empty() {
            self.link.send(&ServerFrame::Deliver(frame));
        }
    }

    /// Posts the pending operations, and adds a fetch if the worker has credit and no fetch is in flight. A
    /// report and the next fetch thus share one message.
    pub(super) fn fetch_next(&mut self, ctx: &mut Context<Self>) {
        let must_wait = self.apply_limit() || self.link.outgoing_bytes() > OUTGOING_BYTES_SOFT;
        if self.link.memory.is_short() {
            self.fetch_next_later(Duration::from_millis(MEMORY_PAUSE_MS), ctx);
        } else if must_wait || !self.try_fetch(ctx) {
            self.fetch_next_later(PAUSE, ctx);
        }
        let unused = self.worker.as_mut().map(|worker| worker.fetcher.unused_wake_ups()).unwrap_or_default();
        self.cancel_fetches(unused, ctx);
        self.post_gathered();
    }

    /// Holds back the credit beyond an operator's limit. Returns whether one of the worker's jobs must end
    /// first. A limit that is removed is noticed at the next heartbeat.
    fn apply_limit(&mut self) -> bool {
        let Some(worker) = &mut self.worker else { return false };
        let limit = self.parts.workers.read(|workers| workers.limit_of(&worker.session.holder));
        let held = || self.link.held_count().try_into().unwrap_or(u32::MAX);
        let room = limit.map_or(u32::MAX, |limit| limit.saturating_sub(held()));
        worker.fetcher.limit(room);
        self.link.set_free_slots(worker.fetcher.credit());
        room == 0 && limit != Some(0)
    }

    /// Sends a fetch to a queue if the worker can take more jobs. Returns `false` if the chosen queue is too
    /// busy.
    fn try_fetch(&mut self, ctx: &Context<Self>) -> bool {
        let Some(worker) = &mut self.worker else { return true };
        let (id, blocks) = (worker.session, worker.fetcher.may_block());
        let Some((name, slots)) = worker.fetcher.next(self.parts.rng.u64()) else { return true };
        let kinds = (!worker.kinds.is_any()).then(|| worker.kinds.clone());
        let asked = self.find(&name).is_some_and(|handle| {
            self.link.touch(&handle);
            let link = self.worker_link(id, ctx);
            // Send the fetch after the pending operations for this queue, because one of them may be the
            // report that frees the worker's slot.
            let mut ops = self.take_gathered(&handle);
            ops.extend(kinds.map(|kinds| Op::Kinds { worker: id.holder, session: link.session, kinds }));
            ops.push(if blocks { Op::BlockingFetch { link, slots } } else { Op::Fetch { link, slots } });
            handle.post_all(ops)
        });
        if !asked && let Some(worker) = &mut self.worker {
            worker.fetcher.not_asked();
        }
        asked
    }

    fn fetch_next_later(&mut self, pause: Duration, ctx: &mut Context<Self>) {
        let Some(worker) = &mut self.worker else { return };
        if !std::mem::replace(&mut worker.is_fetch_scheduled, true) {
            ctx.run_later(pause, |actor, ctx| {
                if let Some(worker) = &mut actor.worker {
                    worker.is_fetch_scheduled = false;
                }
                actor.fetch_next(ctx);
            });
        }
    }
}
