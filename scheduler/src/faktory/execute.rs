//! What a connection does for each command, and what it remembers between two.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use windlass_core::access::{Caller, Operation};
use windlass_core::id::QueueName;
use windlass_core::limits;
use windlass_core::queue::Command;
use windlass_core::requests::{ApiError, ErrorCode};

use super::arguments::Beat;
use super::connection::{ConversationEnd, LineStream};
use super::fetched_job::FetchedJob;
use super::greeting::FaktoryHello;
use super::parse::FaktoryCommand;
use super::permissions::{may, noted, operation};
use super::processes::{ProcessInfo, ProcessKey, ProcessState};
use super::pushed_job::queue_name;
use super::reply::{CommandError, FaktoryReply};
use super::reservations::{Reservation, ReservationKey};
use super::service::FaktoryParts;
use super::{FETCH_QUEUES_MAX, FETCH_WAIT, RESERVATIONS_MAX};
use crate::dispatch::authorization::refused;
use crate::queue::{Op, QueueHandle};
use crate::workers::inbox::{Inbox, JobRequest, TakenJob};
use crate::workers::labels;
use crate::workers::leases::Held;

/// A connection that has been greeted.
pub(super) struct FaktorySession {
    pub(super) parts: FaktoryParts,
    pub(super) caller: Arc<Caller>,
    connection: u32,
    worker: ProcessKey,
    /// Whether the peer said a wid, so that the worker is known.
    named: bool,
    /// Jobs that need others go to another worker.
    labels: Arc<[String]>,
    /// Ends the connection from outside.
    pub(super) broken: CancellationToken,
    commands: u64,
    /// Opened by the first `FETCH`.
    inbox: Option<Inbox>,
    /// The reservation that the last answer told of.
    pub(super) told: Option<ReservationKey>,
}

impl FaktorySession {
    pub(super) fn begin(parts: FaktoryParts, hello: &FaktoryHello, caller: Arc<Caller>) -> FaktorySession {
        let connection = parts.number_connection();
        let broken = CancellationToken::new();
        let now = parts.desk.now();
        let mut state = parts.desk.state();
        // The wid of another token's worker is no name here.
        let wid = hello.wid.as_ref().filter(|wid| state.workers.is_open_to(ProcessKey::of(wid), &caller));
        let worker = match wid {
            Some(wid) => {
                let said = ProcessInfo {
                    wid: wid.clone(),
                    host: hello.hostname.clone().unwrap_or_default(),
                    pid: hello.pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0),
                    labels: hello.labels.clone().unwrap_or_default(),
                    connected_at: now.wall,
                };
                state.workers.connect(&caller, said, connection, broken.clone(), now.mono);
                ProcessKey::of(wid)
            }
            None => ProcessKey::nameless(connection),
        };
        let named = wid.is_some();
        drop(state);
        let labels = labels::usable(hello.labels.as_deref().unwrap_or_default());
        let (commands, inbox, told) = (0, None, None);
        FaktorySession { parts, caller, connection, worker, named, labels, broken, commands, inbox, told }
    }

    /// Carries a command out.
    ///
    /// # Errors
    /// The end of the conversation; what is wrong with the command is an answer.
    pub(super) async fn handle(
        &mut self,
        command: FaktoryCommand<'_>,
        wire: &mut LineStream<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    ) -> Result<FaktoryReply, ConversationEnd> {
        let desk = self.parts.desk.clone();
        desk.inner.commands.fetch_add(1, Ordering::Relaxed);
        // Whoever has a connection per command says goodbye as well: the protocol asks for an END ("End State" in the reference's
        // protocol-specification.md).
        if command != FaktoryCommand::End {
            self.count_command();
        }
        // The peer speaks again: it has read what it was told before.
        self.told = None;
        if let Err(refusal) = may(&self.caller, &desk, &command) {
            if let Some(operation) = operation(&command) {
                let error = ApiError::new(ErrorCode::Denied, refusal.to_string());
                refused(&self.parts.access, &self.caller, operation, "", &error);
            }
            return Ok(FaktoryReply::error(refusal));
        }
        let noted = noted(&command);
        let reply = self.carry_out(command, wire).await?;
        if let Some((operation, target)) = noted {
            self.note(operation, target, &reply).await;
        }
        Ok(reply)
    }

    /// Writes down what an operator did.
    async fn note(&self, operation: Operation, target: String, reply: &FaktoryReply) {
        let failed = match reply {
            FaktoryReply::Error(text) => Some(ApiError::new(ErrorCode::Invalid, text.clone())),
            _ => None,
        };
        self.parts.audit.note(&self.caller, operation, target, failed.as_ref().map_or(Ok(1), Err)).await;
    }

    async fn carry_out(
        &mut self,
        command: FaktoryCommand<'_>,
        wire: &mut LineStream<impl AsyncRead + Unpin, impl AsyncWrite + Unpin>,
    ) -> Result<FaktoryReply, ConversationEnd> {
        let desk = self.parts.desk.clone();
        let done = match command {
            FaktoryCommand::Push(text) => desk.push(text).await,
            FaktoryCommand::PushMany(text) => desk.push_many(text).await,
            FaktoryCommand::Fetch(names) => return self.fetch(&names, wire).await,
            FaktoryCommand::FetchNothing => Err("must call fetch with at least one queue".into()),
            FaktoryCommand::Ack(text) => desk.ack(&self.caller.grant, self.worker, text).await,
            FaktoryCommand::Fail(text) => desk.fail(&self.caller.grant, self.worker, text).await,
            FaktoryCommand::Beat(text) => self.beat(text),
            FaktoryCommand::Info => desk.info().await,
            FaktoryCommand::Flush => desk.flush().await,
            FaktoryCommand::Queue(text) => desk.queue_command(text).await,
            FaktoryCommand::Mutate(text) => desk.mutate(text).await,
            FaktoryCommand::Batch => Err("batch subsystem is only available in Faktory Enterprise".into()),
            FaktoryCommand::Track => Err("tracking subsystem is only available in Faktory Enterprise".into()),
            FaktoryCommand::End => return Err(ConversationEnd::Orderly),
            FaktoryCommand::Bare(verb) => Err(format!("{verb} needs an argument").into()),
            FaktoryCommand::Hello(_) => Err("unknown command HELLO".into()),
            FaktoryCommand::Unknown(verb) => Err(format!("unknown command {}", shorten(verb)).into()),
        };
        Ok(done.unwrap_or_else(FaktoryReply::from))
    }

    /// A connection that carries a second command stands for a process that keeps its connections.
    fn count_command(&mut self) {
        self.commands += 1;
        if self.commands == 2
            && self.named
            && let Some(process) = self.parts.desk.state().workers.get_mut(self.worker)
        {
            process.steady = true;
        }
    }

    fn beat(&self, text: &str) -> Result<FaktoryReply, CommandError> {
        let beat = Beat::read(text)?;
        let now = self.parts.desk.now().mono;
        let told = beat.current_state.as_deref();
        let key = ProcessKey::of(&beat.wid);
        let mut known = self.parts.desk.state();
        let is_open = known.workers.is_open_to(key, &self.caller);
        let state = if is_open { known.workers.beat(key, told, beat.rss_kb, now) } else { None };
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
    ) -> Result<FaktoryReply, ConversationEnd> {
        if self.parts.phases.draining.is_cancelled() {
            return Ok(FaktoryReply::error("shutdown in progress"));
        }
        if self.parts.desk.state().reservations.len() >= RESERVATIONS_MAX {
            return Ok(FaktoryReply::error("too many jobs are reserved; finish some first"));
        }
        // What was answered before does not wait with this one.
        wire.flush().await?;
        let queues = match self.open(names).await {
            Ok(queues) => queues,
            Err(error) => return Ok(FaktoryReply::Error(error)),
        };
        let queues = if self.takes_jobs() { queues } else { Vec::new() };
        let queues = queues.into_iter().map(|queue| (queue, 1)).collect();
        let labels = Arc::clone(&self.labels);
        let request = JobRequest { queues, strict: true, count: 1, labels, ..JobRequest::default() };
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
        let taken = self.inbox().take(&request, enough).await.pop();
        let given = taken.map(|taken| self.reserve(taken));
        match (gone, given) {
            (None, Some((key, json))) => {
                self.told = Some(key);
                Ok(FaktoryReply::Bulk(json))
            }
            (None, None) => Ok(FaktoryReply::Null),
            (Some(end), given) => {
                // It left before it was told.
                if let Some((key, _)) = given {
                    self.parts.desk.release(&key);
                }
                Err(end)
            }
        }
    }

    /// Where queues answer this connection, which holds leases of its own.
    fn inbox(&mut self) -> &Inbox {
        self.inbox.get_or_insert_with(|| {
            let holder = self.worker.holder(self.named, self.connection);
            let (session, chance) = (u64::from(self.connection) + 1, self.parts.desk.parts().chance.clone());
            // Reservations are kept by what workers say, whatever becomes of their leases.
            let on_event = Box::new(|_: &_, _: &_| {});
            Inbox::open((holder, session), self.broken.clone(), chance, on_event)
        })
    }

    /// Whether the worker may be given jobs.
    fn takes_jobs(&self) -> bool {
        let state = self.parts.desk.state();
        let process = state.workers.get(self.worker).filter(|_| self.named);
        process.is_none_or(|process| process.state == ProcessState::Running)
    }

    /// The queues with these names, each once, in order. One that is only asked for is not listed.
    async fn open(&self, names: &[&str]) -> Result<Vec<QueueHandle>, String> {
        if names.len() > FETCH_QUEUES_MAX {
            return Err(format!("FETCH names {} queues, at most {FETCH_QUEUES_MAX} are taken", names.len()));
        }
        let mut wanted: Vec<QueueName> = Vec::with_capacity(names.len());
        for name in names {
            let name = queue_name(name)?;
            if !wanted.contains(&name) {
                wanted.push(name);
            }
        }
        self.note_queues(&wanted);
        self.parts.desk.registry().open(&wanted).await.map_err(|error| error.to_string())
    }

    /// Remembers what the worker takes jobs from, and that a queue is new.
    fn note_queues(&self, wanted: &[QueueName]) {
        let desk = &self.parts.desk;
        let mut state = desk.state();
        if let Some(process) = state.workers.get_mut(self.worker).filter(|_| self.named) {
            for name in wanted {
                if process.queues.len() < FETCH_QUEUES_MAX && !process.queues.contains(name) {
                    process.queues.insert(name.clone());
                }
            }
        }
        for name in wanted.iter().filter(|name| desk.registry().find(name).is_none()) {
            // Names of queues that cannot be made any more are not remembered either.
            if state.hidden.len() < limits::QUEUES_MAX {
                state.hidden.insert(name.clone());
            }
        }
    }

    /// Writes the reservation down. Returns its key and the job for the worker.
    fn reserve(&self, taken: TakenJob) -> (ReservationKey, String) {
        let TakenJob { queue, job, token, attempt } = taken;
        let desk = &self.parts.desk;
        let fetched = FetchedJob::of_job(queue.name(), &job);
        let mut handed = fetched.hand_out();
        if desk.state().has_reserved(&handed.jid, self.worker) {
            handed = fetched.hand_out_as_copy();
        }
        let now = desk.now();
        let with = Reservation {
            kind: job.kind.clone(),
            attempt,
            started_at: now.wall,
            terms: handed.terms,
            caller: Arc::clone(&self.caller),
        };
        let holder = self.worker.holder(self.named, self.connection);
        let until = Some(now.mono.plus_ms(handed.terms.reserve_ms));
        let held = Held { queue, id: job.id, token, holder, until, with };
        (desk.state().reserve(handed.jid, held), handed.json)
    }

    /// The connection is over. After a reset, what the last answer gave was never read.
    pub(super) fn end(self, reset: bool) {
        let desk = &self.parts.desk;
        if let Some(key) = self.told.as_ref().filter(|_| reset) {
            desk.release(key);
        }
        if let Some(inbox) = &self.inbox {
            inbox.known_to().iter().for_each(|queue| self.leave(inbox, queue));
        }
        if self.named {
            let now = desk.now().mono;
            let mut state = desk.state();
            let is_own = |(holder, _)| {
                ProcessKey::of_holder(&holder).is_some_and(|(process, _)| process == self.worker)
            };
            let holds = state.reservations.holders().any(is_own);
            state.workers.disconnect(self.worker, self.connection, holds, now);
        }
    }

    /// Tells a queue that the connection is over.
    fn leave(&self, inbox: &Inbox, queue: &QueueHandle) {
        let link = inbox.link().clone();
        let (worker, session) = (link.worker, link.session);
        let leases = self.parts.desk.state().reservations.of(worker, queue);
        // What it holds outlives it.
        let renew = (!leases.is_empty()).then_some(Op::Tell(Command::Renew { worker }));
        // A `FETCH` that was cut off may have been given a job that nobody knows of: leases that are not among these go back unused.
        let resume = inbox.is_owed_jobs().then(|| Op::Resume { link, leases, then: Box::new(|_| {}) });
        let ops = resume.into_iter().chain([Op::Away { worker, session }]).chain(renew);
        queue.tell(ops.collect());
    }
}

/// Enough of a wrong verb to recognise it.
fn shorten(verb: &str) -> String {
    const SHOWN_MAX: usize = 64;
    verb.chars().take(SHOWN_MAX).collect()
}
