//! Executes Faktory commands and holds the state of a connection between them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use windlass_core::access::{Caller, Operation};
use windlass_core::connection_memory::Priority;
use windlass_core::id::QueueName;
use windlass_core::limits;
use windlass_core::queue::Command;
use windlass_core::requests::{ApiError, ErrorCode};

use super::arguments::Beat;
use super::fetched_job::FetchedJob;
use super::greeting::FaktoryHello;
use super::line_stream::{CloseReason, LineStream};
use super::parse::FaktoryCommand;
use super::permissions::{audit_entry, check_permission, operation};
use super::processes::{ProcessInfo, ProcessKey, ProcessState};
use super::pushed_job::queue_name;
use super::reply::{CommandError, FaktoryReply};
use super::reservations::{Reservation, ReservationKey};
use super::service::FaktoryParts;
use super::{FETCH_QUEUES_MAX, FETCH_WAIT, RESERVATIONS_MAX};
use crate::access::rights::refused;
use crate::queue::{Op, QueueHandle};
use crate::workers::inbox::{Inbox, JobRequest, TakenJob};
use crate::workers::labels;
use crate::workers::leases::Held;

/// The state of a connection after the handshake.
pub(super) struct FaktorySession {
    pub(super) parts: FaktoryParts,
    pub(super) caller: Arc<Caller>,
    connection: u32,
    worker: ProcessKey,
    /// Whether the client sent a worker id (`wid`) and is tracked as a worker process.
    named: bool,
    /// The worker's labels. The worker receives only jobs whose required labels are all in this list.
    labels: Arc<[String]>,
    /// Cancelled by other tasks to close the connection.
    pub(super) broken: CancellationToken,
    commands: u64,
    /// Receives jobs from queues. Opened by the first `FETCH`.
    inbox: Option<Inbox>,
    /// The reservation that was sent in the last reply, which the client may not have read yet.
    pub(super) last_reservation: Option<ReservationKey>,
}

impl FaktorySession {
    pub(super) fn begin(parts: FaktoryParts, hello: &FaktoryHello, caller: Arc<Caller>) -> FaktorySession {
        let connection = parts.next_connection_number();
        let broken = CancellationToken::new();
        let now = parts.shared.now();
        let mut state = parts.shared.state();
        // Ignore the worker id (`wid`) if it is already in use by a worker with a different access token.
        let wid = hello.wid.as_ref().filter(|wid| state.workers.is_open_to(ProcessKey::of(wid), &caller));
        let worker = match wid {
            Some(wid) => {
                let info = ProcessInfo {
                    wid: wid.clone(),
                    host: hello.hostname.clone().unwrap_or_default(),
                    pid: hello.pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0),
                    labels: hello.labels.clone().unwrap_or_default(),
                    connected_at: now.wall,
                };
                state.workers.connect(&caller, info, connection, broken.clone(), now.mono);
                ProcessKey::of(wid)
            }
            None => ProcessKey::nameless(connection),
        };
        let named = wid.is_some();
        drop(state);
        let labels = labels::usable(hello.labels.as_deref().unwrap_or_default());
        let (commands, inbox, last_reservation) = (0, None, None);
        FaktorySession {
            parts,
            caller,
            connection,
            worker,
            named,
            labels,
            broken,
            commands,
            inbox,
            last_reservation,
        }
    }

    /// Executes a command and returns its reply.
    ///
    /// # Errors
    /// Fails only if the connection ends. An invalid command produces an error reply instead.
    pub(super) async fn handle(
        &mut self,
        command: FaktoryCommand<'_>,
        wire: &mut LineStream<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    ) -> Result<FaktoryReply, CloseReason> {
        let shared = self.parts.shared.clone();
        shared.inner.commands.fetch_add(1, Ordering::Relaxed);
        // Do not count `END` when detecting persistent connections. Clients that open one connection per
        // command send it too (see "End State" in Faktory's protocol-specification.md).
        if command != FaktoryCommand::End {
            self.count_command();
        }
        // A new command shows that the client has read the previous reply.
        self.last_reservation = None;
        if let Err(refusal) = check_permission(&self.caller, &shared, &command) {
            if let Some(operation) = operation(&command) {
                let error = ApiError::new(ErrorCode::Denied, refusal.to_string());
                refused(&self.parts.access, &self.caller, operation, "", &error);
            }
            return Ok(FaktoryReply::error(refusal));
        }
        let audit_entry = audit_entry(&command);
        let reply = self.execute(command, wire).await?;
        if let Some((operation, target)) = audit_entry {
            self.note(operation, target, &reply).await;
        }
        Ok(reply)
    }

    /// Records an administrative command in the audit log.
    async fn note(&self, operation: Operation, target: String, reply: &FaktoryReply) {
        let failed = match reply {
            FaktoryReply::Error(text) => Some(ApiError::new(ErrorCode::Invalid, text.clone())),
            _ => None,
        };
        self.parts.audit.note(&self.caller, operation, target, failed.as_ref().map_or(Ok(1), Err)).await;
    }

    async fn execute(
        &mut self,
        command: FaktoryCommand<'_>,
        wire: &mut LineStream<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    ) -> Result<FaktoryReply, CloseReason> {
        let shared = self.parts.shared.clone();
        let done = match command {
            FaktoryCommand::Push(text) => shared.push(text).await,
            FaktoryCommand::PushMany(text) => shared.push_many(text).await,
            FaktoryCommand::Fetch(names) => return self.fetch(&names, wire).await,
            FaktoryCommand::FetchNothing => Err("must call fetch with at least one queue".into()),
            FaktoryCommand::Ack(text) => shared.ack(&self.caller.grant, self.worker, text).await,
            FaktoryCommand::Fail(text) => shared.fail(&self.caller.grant, self.worker, text).await,
            FaktoryCommand::Beat(text) => self.beat(text),
            FaktoryCommand::Info => match shared.info().await {
                Ok(FaktoryReply::Bulk(text)) if !wire.memory().has_room(text.len(), Priority::Delivery) => {
                    Err(wire.memory().refusal().message.into())
                }
                info => info,
            },
            FaktoryCommand::Flush => shared.flush().await,
            FaktoryCommand::Queue(text) => shared.queue_command(text).await,
            FaktoryCommand::Mutate(text) => shared.mutate(text).await,
            FaktoryCommand::Batch => Err("batch subsystem is only available in Faktory Enterprise".into()),
            FaktoryCommand::Track => Err("tracking subsystem is only available in Faktory Enterprise".into()),
            FaktoryCommand::End => return Err(CloseReason::Orderly),
            FaktoryCommand::Bare(verb) => Err(format!("{verb} needs an argument").into()),
            FaktoryCommand::Hello(_) => Err("unknown command HELLO".into()),
            FaktoryCommand::Unknown(verb) => Err(format!("unknown command {}", shorten(verb)).into()),
        };
        Ok(done.unwrap_or_else(FaktoryReply::from))
    }

    /// Counts a command. A second command on one connection shows that the process uses persistent
    /// connections.
    fn count_command(&mut self) {
        self.commands += 1;
        if self.commands == 2
            && self.named
            && let Some(process) = self.parts.shared.state().workers.get_mut(self.worker)
        {
            process.is_persistent = true;
        }
    }

    fn beat(&self, text: &str) -> Result<FaktoryReply, CommandError> {
        let beat = Beat::read(text)?;
        let now = self.parts.shared.now().mono;
        let reported = beat.current_state.as_deref();
        let key = ProcessKey::of(&beat.wid);
        let mut known = self.parts.shared.state();
        let is_open = known.workers.is_open_to(key, &self.caller);
        let state = if is_open { known.workers.beat(key, reported, beat.rss_kb, now) } else { None };
        drop(known);
        match state {
            None => Err(format!("Unknown worker {}", beat.wid).into()),
            Some(ProcessState::Running) => Ok(FaktoryReply::Ok),
            Some(state) => Ok(FaktoryReply::Bulk(format!("{{\"state\":\"{}\"}}", state.name()))),
        }
    }

    async fn fetch(
        &mut self,
        names: &[&str],
        wire: &mut LineStream<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    ) -> Result<FaktoryReply, CloseReason> {
        if self.parts.phases.draining.is_cancelled() {
            return Ok(FaktoryReply::error("shutdown in progress"));
        }
        if self.parts.shared.state().reservations.len() >= RESERVATIONS_MAX {
            return Ok(FaktoryReply::error("too many jobs are reserved; ACK or FAIL some first"));
        }
        // Send earlier replies before this command blocks.
        wire.flush().await?;
        let queues = match self.open(names).await {
            Ok(queues) => queues,
            Err(error) => return Ok(FaktoryReply::Error(error)),
        };
        let queues = if self.takes_jobs() && !self.is_at_limit() { queues } else { Vec::new() };
        let queues = queues.into_iter().map(|queue| (queue, 1)).collect();
        let labels = Arc::clone(&self.labels);
        let memory = Some(wire.memory().clone());
        let request = JobRequest { queues, strict: true, count: 1, labels, memory, ..JobRequest::default() };
        let draining = self.parts.phases.draining.clone();
        let mut gone = None;
        let enough = async {
            tokio::select! {
                biased;
                end = wire.gone() => gone = Some(end),
                () = draining.cancelled() => {}
                () = tokio::time::sleep(FETCH_WAIT) => {}
            }
        };
        let mut taken = self.inbox().take(&request, enough).await.pop();
        // The limit may be new, or another connection of the process has reached it meanwhile.
        if let Some(surplus) = taken.take_if(|_| self.is_at_limit()) {
            let (key, _) = self.reserve(surplus);
            self.parts.shared.release(&key);
        }
        let given = taken.map(|taken| self.reserve(taken));
        match (gone, given) {
            (None, Some((key, json))) => {
                self.last_reservation = Some(key);
                Ok(FaktoryReply::Bulk(json))
            }
            (None, None) => Ok(FaktoryReply::Null),
            (Some(end), given) => {
                // The client disconnected before the job was sent, so requeue the job.
                if let Some((key, _)) = given {
                    self.parts.shared.release(&key);
                }
                Err(end)
            }
        }
    }

    /// Returns the inbox through which queues deliver to this connection. Each connection is a separate lease
    /// holder.
    fn inbox(&mut self) -> &Inbox {
        self.inbox.get_or_insert_with(|| {
            let holder = self.worker.holder(self.named, self.connection);
            let (session, rng) = (u64::from(self.connection) + 1, self.parts.shared.parts().rng.clone());
            // Ignore lease events from the queues. A reservation is ended by the worker's `ACK` or `FAIL` or
            // by its own expiry, even if its lease ends earlier.
            let on_event = Box::new(|_: &_, _: &_| {});
            Inbox::open(holder, session, self.broken.clone(), rng, on_event)
        })
    }

    fn is_at_limit(&self) -> bool {
        let shared = &self.parts.shared;
        let held =
            || shared.state().reservations.iter().filter(|it| it.process() == Some(self.worker)).count();
        shared.registry().worker_limits().room(&self.worker.listed(), held) == 0
    }

    /// Whether the worker may be given jobs.
    fn takes_jobs(&self) -> bool {
        let state = self.parts.shared.state();
        let process = state.workers.get(self.worker).filter(|_| self.named);
        process.is_none_or(|process| process.state == ProcessState::Running)
    }

    /// Opens the queues with these names, in order and without duplicates. A queue that is created by this
    /// `FETCH` is hidden from `INFO` until it has a job.
    async fn open(&self, names: &[&str]) -> Result<Vec<QueueHandle>, String> {
        if names.len() > FETCH_QUEUES_MAX {
            return Err(format!("FETCH lists {} queues, but the limit is {FETCH_QUEUES_MAX}", names.len()));
        }
        let mut wanted: Vec<QueueName> = Vec::with_capacity(names.len());
        for name in names {
            let name = queue_name(name)?;
            if !wanted.contains(&name) {
                wanted.push(name);
            }
        }
        self.note_queues(&wanted);
        self.parts.shared.registry().open(&wanted).await.map_err(|error| error.to_string())
    }

    /// Records which queues the worker fetches from, and marks the queues that do not exist yet as hidden
    /// from `INFO`.
    fn note_queues(&self, wanted: &[QueueName]) {
        let shared = &self.parts.shared;
        let mut state = shared.state();
        if let Some(process) = state.workers.get_mut(self.worker).filter(|_| self.named) {
            for name in wanted {
                if process.queues.len() < FETCH_QUEUES_MAX && !process.queues.contains(name) {
                    process.queues.insert(name.clone());
                }
            }
        }
        for name in wanted.iter().filter(|name| shared.registry().find(name).is_none()) {
            // Bound the set of hidden queue names by the maximum number of queues that can exist.
            if state.hidden.len() < limits::QUEUES_MAX {
                state.hidden.insert(name.clone());
            }
        }
    }

    /// Records a reservation. Returns its key and the job's JSON for the worker.
    fn reserve(&self, taken: TakenJob) -> (ReservationKey, String) {
        let TakenJob { queue, job, token, attempt } = taken;
        let shared = &self.parts.shared;
        let fetched = FetchedJob::of_job(queue.name(), &job);
        let mut serialised = fetched.serialise();
        if shared.state().has_reserved(&serialised.jid, self.worker) {
            serialised = fetched.serialise_as_copy();
        }
        let now = shared.now();
        let with = Reservation {
            kind: job.kind.clone(),
            attempt,
            started_at: now.wall,
            terms: serialised.terms,
            caller: Arc::clone(&self.caller),
        };
        let holder = self.worker.holder(self.named, self.connection);
        let until = Some(now.mono.plus_ms(serialised.terms.reserve_ms));
        let held = Held { queue, id: job.id, token, holder, until, with };
        (shared.state().reserve(serialised.jid, held), serialised.json)
    }

    /// Cleans up after the connection has closed. If `reset` is set, the client never read the last reply, so
    /// the job in that reply is requeued.
    pub(super) fn end(self, reset: bool) {
        let shared = &self.parts.shared;
        if let Some(key) = self.last_reservation.as_ref().filter(|_| reset) {
            shared.release(key);
        }
        if let Some(inbox) = &self.inbox {
            inbox.known_to().iter().for_each(|queue| self.leave(inbox, queue));
        }
        if self.named {
            let now = shared.now().mono;
            let mut state = shared.state();
            let is_own = |(holder, _)| {
                ProcessKey::of_holder(&holder).is_some_and(|(process, _)| process == self.worker)
            };
            let holds = state.reservations.holders().any(is_own);
            state.workers.disconnect(self.worker, self.connection, holds, now);
        }
    }

    /// Notifies a queue that the connection has closed.
    fn leave(&self, inbox: &Inbox, queue: &QueueHandle) {
        let link = inbox.link().clone();
        let (worker, session) = (link.worker, link.session);
        let leases = self.parts.shared.state().reservations.of(worker, queue);
        // Renew the leases, because reservations outlive their connection.
        let renew = (!leases.is_empty()).then_some(Op::Tell(Command::Renew { worker }));
        // If a `FETCH` was interrupted, the queue may have leased a job for which no reservation was
        // recorded. `Resume` releases every lease that is not in `leases`, without counting an attempt.
        let resume = inbox.is_owed_jobs().then(|| Op::Resume { link, leases, then: Box::new(|_| {}) });
        let ops = resume.into_iter().chain([Op::Away { worker, session }]).chain(renew);
        queue.tell(ops.collect());
    }
}

/// Truncates an unknown verb for an error message.
fn shorten(verb: &str) -> String {
    const SHOWN_MAX: usize = 64;
    verb.chars().take(SHOWN_MAX).collect()
}
