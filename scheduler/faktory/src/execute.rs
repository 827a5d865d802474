//! Executes Faktory commands and holds the state of a connection between them.

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use windlass_broker::access::rights::refused;
use windlass_broker::queue::QueueHandle;
use windlass_core::access::{Caller, Operation};
use windlass_core::connection_memory::Priority;
use windlass_core::id::{QueueName, WorkerId};
use windlass_core::limits;
use windlass_core::queue::Kinds;
use windlass_core::requests::{ApiError, ErrorCode, HeldLease};
use windlass_core::workers::ids::worker_of;
use windlass_core::workers::{self, Fetch, Reservation, SessionId, Stage, Workers, labels};

use crate::arguments::Beat;
use crate::fetched_job::FetchedJob;
use crate::greeting::FaktoryHello;
use crate::line_stream::{CloseReason, LineStream};
use crate::parse::FaktoryCommand;
use crate::permissions::{audit_entry, check_permission, operation};
use crate::process::{holder, open_session};
use crate::pushed_job::queue_name;
use crate::reply::{CommandError, FaktoryReply};
use crate::service::FaktoryParts;
use crate::{FETCH_QUEUES_MAX, FETCH_WAIT_MS, RESERVATIONS_MAX};

/// The state of a connection after the handshake.
pub(super) struct FaktorySession {
    pub(super) parts: FaktoryParts,
    pub(super) caller: Arc<Caller>,
    /// The id under which this connection holds leases.
    holder: WorkerId,
    /// The connection's session in the table of workers. A client without a worker id (`wid`) gets one with
    /// its first `FETCH`.
    session: Option<SessionId>,
    /// The worker's labels. The worker receives only jobs whose required labels are all in this list.
    labels: Arc<[String]>,
    /// Cancelled by other tasks to close the connection.
    pub(super) broken: CancellationToken,
    commands: u64,
    /// The reservation that was sent in the last reply, which the client may not have read yet.
    pub(super) last_reservation: Option<HeldLease>,
}

impl FaktorySession {
    pub(super) fn begin(parts: FaktoryParts, hello: &FaktoryHello, caller: Arc<Caller>) -> FaktorySession {
        let connection = parts.next_connection_number();
        let broken = CancellationToken::new();
        let named = hello.wid.as_deref().map(|wid| (holder(Some(wid), connection), Some(hello)));
        // Ignore the worker id if it is already in use by a worker with a different access token.
        let session =
            named.and_then(|named| open_session(parts.shared.workers(), named, &caller, &broken).ok());
        let holder = session.map_or_else(|| holder(None, connection), |session| session.holder);
        let labels = labels::usable(hello.labels.as_deref().unwrap_or_default());
        FaktorySession { parts, caller, holder, session, labels, broken, commands: 0, last_reservation: None }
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
        shared.state().commands += 1;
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
            FaktoryCommand::Ack(text) => shared.ack(&self.caller.grant, self.holder, text).await,
            FaktoryCommand::Fail(text) => shared.fail(&self.caller.grant, self.holder, text).await,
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
        if let Some(session) = self.session.filter(|_| self.commands == 2) {
            self.parts.shared.workers().change(|workers, _| workers.expect_connection(session));
        }
    }

    fn beat(&self, text: &str) -> Result<FaktoryReply, CommandError> {
        let beat = Beat::read(text)?;
        let reported = match beat.current_state.as_deref() {
            Some("quiet") => Stage::Quiet,
            Some("terminate") => Stage::Terminating,
            _ => Stage::Running,
        };
        let id = worker_of(holder(Some(&beat.wid), 0));
        match self
            .parts
            .shared
            .workers()
            .change(|workers, now| workers.beat(now.mono, &self.caller, id, reported))
        {
            None => Err(format!("Unknown worker {}", beat.wid).into()),
            Some(Stage::Running) => Ok(FaktoryReply::Ok),
            Some(Stage::Quiet) => Ok(FaktoryReply::Bulk(r#"{"state":"quiet"}"#.to_owned())),
            Some(Stage::Terminating) => Ok(FaktoryReply::Bulk(r#"{"state":"terminate"}"#.to_owned())),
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
        if self.parts.shared.workers().read(Workers::reservation_count) >= RESERVATIONS_MAX {
            return Ok(FaktoryReply::error("too many jobs are reserved; ACK or FAIL some first"));
        }
        // Send earlier replies before this command blocks.
        wire.flush().await?;
        let queues = match self.open(names).await {
            Ok(queues) => queues,
            Err(error) => return Ok(FaktoryReply::Error(error)),
        };
        let session = match self.session() {
            Ok(session) => session,
            Err(error) => return Ok(FaktoryReply::error(error)),
        };
        let queues = queues.into_iter().map(|queue| (queue, 1)).collect();
        let (kinds, labels) = (Kinds::default(), Arc::clone(&self.labels));
        let request = Fetch { queues, strict: true, count: 1, kinds, labels, wait_ms: FETCH_WAIT_MS };
        // Dropping the fetch releases its job.
        let fetched = tokio::select! {
            biased;
            end = wire.gone() => return Err(end),
            fetched = self.parts.shared.workers().fetch(session, request) => fetched.unwrap_or_default().pop(),
            () = self.parts.phases.draining.cancelled() => None,
        };
        Ok(fetched.map_or(FaktoryReply::Null, |fetched| FaktoryReply::Bulk(self.reserve(fetched))))
    }

    fn session(&mut self) -> Result<SessionId, ApiError> {
        let open =
            || open_session(self.parts.shared.workers(), (self.holder, None), &self.caller, &self.broken);
        let session = self.session.map_or_else(open, Ok)?;
        Ok(*self.session.insert(session))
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
        self.hide_new_queues(&wanted);
        self.parts.shared.registry().open(&wanted).await.map_err(|error| error.to_string())
    }

    /// Marks the queues that do not exist yet as hidden from `INFO`.
    fn hide_new_queues(&self, wanted: &[QueueName]) {
        let shared = &self.parts.shared;
        let mut state = shared.state();
        for name in wanted.iter().filter(|name| shared.registry().find(name).is_none()) {
            // Bound the set of hidden queue names by the maximum number of queues that can exist.
            if state.hidden.len() < limits::QUEUES_MAX {
                state.hidden.insert(name.clone());
            }
        }
    }

    /// Records a reservation, and returns the job's JSON for the worker.
    fn reserve(&mut self, fetched: workers::FetchedJob<QueueHandle>) -> String {
        let (job, workers) =
            (FetchedJob::of_job(fetched.queue.name(), &fetched.job), self.parts.shared.workers());
        let mut serialised = job.serialise();
        if workers.read(|workers| workers.has_reserved(&serialised.jid, self.holder)) {
            serialised = job.serialise_as_copy();
        }
        self.last_reservation = Some(fetched.held.clone());
        let reservation =
            Reservation { held: fetched.held, jid: serialised.jid.into(), terms: serialised.terms };
        workers.change(|workers, now| workers.reserve(now.mono, reservation));
        serialised.json
    }

    /// Requeues the job in the last reply, because the client has never read it.
    pub(super) fn release_unread(&self) {
        if let Some(held) = &self.last_reservation {
            self.parts.shared.workers().change(|workers, now| workers.release(now.mono, held));
        }
    }
}

impl Drop for FaktorySession {
    /// Closes the session, even if the connection's task has panicked. Its reservations stay.
    fn drop(&mut self) {
        if let Some(session) = self.session {
            self.parts.shared.workers().change(|workers, now| workers.close(now.mono, session, false));
        }
    }
}

/// Truncates an unknown verb for an error message.
fn shorten(verb: &str) -> String {
    const SHOWN_MAX: usize = 64;
    verb.chars().take(SHOWN_MAX).collect()
}
