//! The actor of one connection. It turns frames into queue operations, and queue events into frames.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use actix::fut::{ActorFutureExt, wrap_future};
use actix::{Actor, ActorContext, AsyncContext, Context, Handler, Message, StreamHandler};
use tokio::sync::oneshot;
use windlass_broker::access::rights::{check_queues, refused};
use windlass_broker::dispatch::accept_jobs;
use windlass_broker::dispatch::authorization::check_frame;
use windlass_broker::queue::{FromQueue, Op, QueueHandle, WorkerEvent, next_request};
use windlass_core::access::{Caller, Need, Operation};
use windlass_core::connection_memory::{Account, Priority};
use windlass_core::id::{JobId, QueueName};
use windlass_core::limits;
use windlass_core::queue::{Command, NewJobs, Reply};
use windlass_core::requests::{ApiError, ErrorCode, Request, Response, ops};
use windlass_core::store::keys::QueueNo;
use windlass_core::wire::{ClientFrame, LeaseRef, Report, ServerFrame, Token, Verdict};
use windlass_core::workers::labels;

use super::SessionParts;
use super::connection::ConnectionEnd;
use super::fan_in::{ReplyTo, ReportFanIn};
use super::outbound::{CALLS_IN_FLIGHT_MAX, Outbound};
use super::reader::Frames;
use super::worker_session::WorkerSession;

/// The memory that a request in flight counts beyond its frame, for its task.
const CALL_BYTES: usize = 4 * 1024;

/// The outcomes in a worker's report that belong to one queue. The first vector holds each outcome's position
/// in the report and its lease token.
type QueueOutcomes = (Vec<(usize, Token)>, Vec<(JobId, Token, Verdict)>);

/// Notifies the actor that the connection has closed. The response is `true` if the client has sent
/// `Goodbye`.
#[derive(Message)]
#[rtype(result = "bool")]
pub(super) struct ConnectionClosed;

pub(super) struct SessionActor {
    pub(super) parts: SessionParts,
    pub(super) link: Arc<Outbound>,
    caller: Arc<Caller>,
    /// The protocol version of the client.
    protocol: u16,
    pub(super) worker: Option<WorkerSession>,
    queues: HashMap<QueueName, QueueHandle, foldhash::fast::RandomState>,
    /// The operations produced by the current batch of frames, grouped by queue and in order.
    gathered: BTreeMap<QueueNo, (QueueHandle, Vec<Op>)>,
    /// Counts the requests in flight, except for enqueues, which have a limit of their own.
    requests: Account,
    said_goodbye: bool,
    /// Sending an error on this channel, or dropping it, makes the connection stop reading frames.
    reading: Option<oneshot::Sender<ConnectionEnd>>,
}

impl Actor for SessionActor {
    type Context = Context<SessionActor>;
}

impl StreamHandler<Frames> for SessionActor {
    fn handle(&mut self, frames: Frames, ctx: &mut Self::Context) {
        // The receiver is closed if the connection has already ended for another reason.
        let Some(reading) = self.reading.take().filter(|reading| !reading.is_closed()) else { return };
        let frames = match frames {
            Ok(frames) => frames,
            Err(end) => return drop(reading.send(end)),
        };
        if let Some(worker) = &self.worker {
            self.parts.workers.change(|workers, now| workers.record_activity(now.mono, worker.session));
        }
        if !self.parts.access.is_live(&self.caller) {
            return self.refuse(ApiError::token_ended());
        }
        if frames.is_empty() {
            // The worker's heartbeats wait behind a frame that the server does not read yet.
            self.renew_leases();
        }
        let leaves = frames.iter().any(|(frame, _)| matches!(frame, ClientFrame::Goodbye));
        self.reading = (!leaves).then_some(reading);
        let missing = self.missing(&frames);
        if missing.is_empty() {
            self.handle_frames(frames, None, ctx);
        } else {
            let registry = self.parts.registry.clone();
            let opening = async move { registry.open(&missing).await };
            ctx.wait(wrap_future::<_, Self>(opening).map(move |opened, actor, ctx| {
                let by_name = |handle: QueueHandle| (handle.name().clone(), handle);
                let opened = opened.map(|handles| actor.queues.extend(handles.into_iter().map(by_name)));
                actor.handle_frames(frames, opened.err(), ctx);
            }));
        }
    }

    /// Keeps the actor running after the last frame, until it receives [`ConnectionClosed`].
    fn finished(&mut self, _: &mut Self::Context) {}
}

impl Handler<FromQueue> for SessionActor {
    type Result = ();

    fn handle(&mut self, message: FromQueue, ctx: &mut Self::Context) {
        let FromQueue { queue, events } = message;
        let lease = |id, token| LeaseRef { queue: queue.clone(), id, token };
        for event in events {
            match event {
                WorkerEvent::Deliver { jobs, drained } => self.deliver(&queue, jobs, drained),
                WorkerEvent::WakeUp => {
                    if let Some(worker) = &mut self.worker {
                        worker.fetcher.wake(&queue);
                    }
                }
                WorkerEvent::Loading => {}
                WorkerEvent::CancelRun { id, token } => {
                    self.link.send(&ServerFrame::CancelJob(lease(id, token)));
                }
                WorkerEvent::LeaseEnded { id, token } => {
                    self.link.remove_leases(&queue, [token]);
                    self.link.send(&ServerFrame::LeaseLost(lease(id, token)));
                }
            }
        }
        self.fetch_next(ctx);
    }
}

impl Handler<ConnectionClosed> for SessionActor {
    type Result = bool;

    fn handle(&mut self, _: ConnectionClosed, ctx: &mut Self::Context) -> bool {
        ctx.stop();
        self.said_goodbye
    }
}

impl SessionActor {
    /// Creates the actor and a receiver that resolves when the actor stops accepting frames.
    pub(super) fn new(
        parts: SessionParts,
        link: Arc<Outbound>,
        caller: Arc<Caller>,
        protocol: u16,
        worker: Option<WorkerSession>,
    ) -> (SessionActor, oneshot::Receiver<ConnectionEnd>) {
        let parts = SessionParts { api: parts.api.on_behalf_of(Arc::clone(&caller)), ..parts };
        let (reading, read) = oneshot::channel();
        let actor = SessionActor {
            requests: parts.budget.memory.requests(),
            parts,
            link,
            caller,
            protocol,
            worker,
            queues: HashMap::default(),
            gathered: BTreeMap::new(),
            said_goodbye: false,
            reading: Some(reading),
        };
        (actor, read)
    }

    /// Sends `error` to the client and closes the connection.
    fn refuse(&mut self, error: ApiError) {
        self.link.send(&ServerFrame::Refused(error));
        self.link.finish.cancel();
        self.reading = None;
    }

    /// Returns the queues that must be opened or created before these frames are handled. Reports and resumed
    /// leases never create a queue.
    fn missing(&self, frames: &[(ClientFrame, usize)]) -> Vec<QueueName> {
        let mut missing = BTreeSet::new();
        for (frame, _) in frames {
            match frame {
                ClientFrame::Call { body: Request::Enqueue(ops::Enqueue { queue, .. }), .. }
                    if !self.queues.contains_key(queue)
                        && !queue.is_amqp_reply()
                        && check_queues(&self.caller, Operation::Enqueue, [queue]).is_ok() =>
                {
                    missing.insert(queue.clone());
                }
                ClientFrame::Subscribe(subscription)
                    if subscription.queues.len() <= limits::WORKER_QUEUES_MAX
                        && check_frame(&self.caller, frame).is_ok() =>
                {
                    let names = subscription.queues.iter().map(|(name, _)| name);
                    missing.extend(names.filter(|name| !self.queues.contains_key(*name)).cloned());
                }
                _ => {}
            }
        }
        missing.into_iter().collect()
    }

    pub(super) fn find(&mut self, name: &QueueName) -> Option<QueueHandle> {
        if let Some(handle) = self.queues.get(name) {
            return Some(handle.clone());
        }
        let handle = self.parts.registry.find(name)?;
        self.queues.insert(name.clone(), handle.clone());
        Some(handle)
    }

    fn handle_frames(
        &mut self,
        frames: Vec<(ClientFrame, usize)>,
        error: Option<ApiError>,
        ctx: &mut Context<Self>,
    ) {
        for frame in frames {
            if let Err(broken) = self.frame(frame, error.as_ref(), ctx) {
                tracing::warn!(peer = %self.caller.from, error = %broken, "closing a connection after a protocol error");
                self.refuse(broken);
                break;
            }
        }
        self.fetch_next(ctx);
    }

    /// Handles one frame. An error closes the connection.
    fn frame(
        &mut self,
        (frame, bytes): (ClientFrame, usize),
        open_error: Option<&ApiError>,
        ctx: &mut Context<Self>,
    ) -> Result<(), ApiError> {
        // If a `Call` frame is denied, the client gets an error reply. Other frames have no reply that could
        // carry the error, so the connection is closed instead.
        let is_call = matches!(frame, ClientFrame::Call { .. });
        if !is_call {
            check_frame(&self.caller, &frame).inspect_err(|error| {
                refused(&self.parts.access, &self.caller, Operation::of_frame(&frame), "", error);
            })?;
        }
        match frame {
            ClientFrame::Hello(_) | ClientFrame::HelloIn { .. } => {
                return Err(broken("Hello must be sent only once per connection"));
            }
            ClientFrame::Call { request, body } => self.call(request, body, bytes, open_error),
            ClientFrame::Heartbeat { seq } => {
                self.link.send(&ServerFrame::HeartbeatAck { seq });
                self.renew_leases();
            }
            ClientFrame::Goodbye => {
                self.said_goodbye = true;
                self.link.finish.cancel();
            }
            _ if self.worker.is_none() => {
                return Err(broken(
                    "only a connection that registered as a worker may fetch jobs or report on them",
                ));
            }
            ClientFrame::Resume(leases) => self.resume(leases, ctx),
            ClientFrame::Labels(labels) => {
                let labels = labels::read(labels)?;
                if let Some(worker) = &mut self.worker {
                    worker.labels = labels;
                }
            }
            ClientFrame::Subscribe(subscription) => self.subscribe(&subscription, open_error, ctx)?,
            ClientFrame::Credit { add } => {
                if let Some(worker) = &mut self.worker {
                    worker.fetcher.add_credit(add);
                    self.link.set_quiet(false);
                    self.link.set_free_slots(worker.fetcher.credit());
                }
            }
            ClientFrame::Report(report) => self.report(report),
            ClientFrame::Progress { lease, percent, message } => {
                let LeaseRef { queue, id, token } = lease;
                self.gather_for(&queue, Op::Tell(Command::Progress { id, token, percent, message }));
            }
            ClientFrame::Quiet => self.quiet(ctx),
        }
        Ok(())
    }

    pub(super) fn gather(&mut self, queue: &QueueHandle, op: Op) {
        self.gathered.entry(queue.no()).or_insert_with(|| (queue.clone(), Vec::new())).1.push(op);
    }

    /// Adds an operation that has no reply to the batch for `queue`. It is dropped if the queue does not
    /// exist.
    pub(super) fn gather_for(&mut self, queue: &QueueName, op: Op) {
        if let Some(handle) = self.find(queue) {
            self.gather(&handle, op);
        }
    }

    pub(super) fn post_gathered(&mut self) {
        // Pop the entries one by one, which keeps the map's allocation.
        while let Some((_, (queue, ops))) = self.gathered.pop_first() {
            queue.post_all(ops);
        }
    }

    /// Removes and returns the pending operations for one queue.
    pub(super) fn take_gathered(&mut self, queue: &QueueHandle) -> Vec<Op> {
        self.gathered.remove(&queue.no()).map(|(_, ops)| ops).unwrap_or_default()
    }

    fn call(&mut self, request: u64, body: Request, bytes: usize, open_error: Option<&ApiError>) {
        let link = Arc::clone(&self.link);
        let reply = move |result| link.send(&ServerFrame::Reply { request, result });
        let Some(guard) = self.link.begin_call() else {
            let text = format!("a connection can have {CALLS_IN_FLIGHT_MAX} requests in flight; retry later");
            return reply(Err(ApiError::new(ErrorCode::Busy, text)));
        };
        if let Some(Err(error)) = self
            .parts
            .reserve
            .map(|reserve| super::reserve::check(reserve, &self.caller, self.worker.is_some(), &body))
        {
            // The client connects again, and may then find a place within the limit.
            reply(Err(error));
            self.reading = None;
            return self.link.finish.cancel();
        }
        match body {
            // The dispatcher checks that a reply queue still exists.
            Request::Enqueue(ops::Enqueue { queue, mut jobs }) if !queue.is_amqp_reply() => {
                if let Err(error) = check_queues(&self.caller, Operation::Enqueue, [&queue]) {
                    refused(&self.parts.access, &self.caller, Operation::Enqueue, queue.as_str(), &error);
                    return reply(Err(error));
                }
                let accepted = accept_jobs(&mut jobs, &self.parts.clock);
                let share = match accepted.and_then(|bytes| self.parts.budget.take(bytes)) {
                    Ok(share) => share,
                    Err(error) => return reply(Err(error)),
                };
                let Some(handle) = self.find(&queue) else {
                    return reply(Err(open_error.cloned().unwrap_or_else(windlass_broker::queue::stopping)));
                };
                let then = Box::new(move |result: Result<Reply, ApiError>| {
                    reply(result.and_then(Reply::try_into).map(Response::Enqueued));
                    drop((guard, share));
                });
                let new = NewJobs { jobs, ..NewJobs::default() };
                self.gather(&handle, Op::Ask(Command::Enqueue { reply: next_request(), new }, then));
            }
            body => self.dispatch(request, body, bytes, guard).unwrap_or_else(|error| reply(Err(error))),
        }
    }

    /// Passes a request of `bytes` bytes to the dispatcher. Fails if there is no memory for it.
    fn dispatch(
        &mut self,
        request: u64,
        body: Request,
        bytes: usize,
        guard: Arc<()>,
    ) -> Result<(), ApiError> {
        let operation = Operation::of(&body);
        let priority = Priority::of(self.caller.grant.role, operation.need());
        let held = self.requests.try_hold(bytes + CALL_BYTES, priority)?;
        let is_read = matches!(operation.need(), Need::Look | Need::Read | Need::Review | Need::Replay)
            || operation == Operation::ReadBackup;
        // Post pending operations first, so that this request sees the effects of all earlier frames on the
        // connection.
        self.post_gathered();
        let convert = body.response_converter(self.protocol);
        let (calling, link) = (self.parts.api.call(body), Arc::clone(&self.link));
        self.spawn_call(async move {
            let result = calling.await.map(convert);
            let reply = ServerFrame::Reply { request, result };
            match link.try_send(&reply, if is_read { priority } else { Priority::Work }) {
                Ok(()) => {}
                Err(error) if is_read => link.send(&ServerFrame::Reply { request, result: Err(error) }),
                // The change has been made, and an error would say that it has not.
                Err(_) => link.broken.cancel(),
            }
            drop((guard, held));
        });
        Ok(())
    }

    /// Runs a call until it ends or the connection closes. It gets a task of its own, because an actor polls
    /// all its futures whenever one is woken, and a client may have thousands of waits.
    fn spawn_call(&self, call: impl Future<Output = ()> + 'static) {
        let finish = self.link.finish.clone();
        tokio::task::spawn_local(async move {
            let close_on_panic = finish.drop_guard_ref();
            tokio::select! {
                biased;
                () = call => {}
                () = finish.cancelled() => {}
            }
            close_on_panic.disarm();
        });
    }

    fn renew_leases(&mut self) {
        if let Some(worker) = self.worker.as_ref().map(|worker| worker.session.holder) {
            for queue in self.link.lease_queues() {
                self.gather_for(&queue, Op::Tell(Command::Renew { worker }));
            }
        }
    }

    fn report(&mut self, report: Report) {
        let mut by_queue: BTreeMap<QueueName, QueueOutcomes> = BTreeMap::new();
        let count = report.outcomes.len();
        for (position, outcome) in report.outcomes.into_iter().enumerate() {
            let (positions, outcomes) = by_queue.entry(outcome.queue).or_default();
            positions.push((position, outcome.token));
            outcomes.push((outcome.id, outcome.token, outcome.verdict));
        }
        // An unknown queue has no leases, so its outcomes keep the default result, `StaleLease`.
        let known: Vec<_> =
            by_queue.into_iter().filter_map(|(name, outcomes)| Some((self.find(&name)?, outcomes))).collect();
        let to = ReplyTo::new(&self.link, self.parts.registry.writer());
        let join = ReportFanIn::new(to, report.request, count, known.len());
        for (handle, (positions, outcomes)) in known {
            let then = join.part(handle.name().clone(), positions);
            self.gather(&handle, Op::Ask(Command::Report { reply: next_request(), outcomes }, then));
        }
    }
}

/// Returns the error for a protocol violation, which closes the connection.
pub(super) fn broken(text: &str) -> ApiError {
    ApiError::new(ErrorCode::Invalid, text)
}
