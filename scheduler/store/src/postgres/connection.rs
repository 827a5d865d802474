//! Manages one PostgreSQL connection. It drives the connection, watches for warnings that affect durability,
//! and closes it cleanly.
//!
//! Each address of the URL has twice its `connect_timeout` to respond, 6 s by default, and the last one that
//! responded is tried first. When it has been silent for a second, the node looks for a promoted server under
//! all names. Among several writable hosts, it picks the one with the highest timeline.
//!
//! A commit whose wait for the synchronous standby is cancelled is not confirmed before the standby has it.
//! Behind a pooler, a node does not prepare statements and has only one commit in flight; otherwise up to
//! four.

use std::collections::btree_map::{BTreeMap, Entry};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::config::SslNegotiation;
use tokio_postgres::error::DbError as Notice;
use tokio_postgres::types::Type;
use tokio_postgres::{AsyncMessage, CancelToken, Client, Config, Row, Socket, Statement};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::sync::CancellationToken;
use windlass_core::limits;

use super::cancel::CancelTarget;
use super::database::Param;
use super::error::{DbError, source_text};
use super::{pooler, tls};
use crate::support::mutex::lock;

/// How long a closing connection waits for a pending statement before it sends a cancel request.
const CLOSE_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of cancel requests sent when a connection is closed. This is one more than the maximum
/// number of commits in flight.
const CANCELS_MAX: usize = limits::COMMITS_IN_FLIGHT_MAX + 1;

type Wire = tokio_postgres::Connection<
    Socket,
    <MakeRustlsConnect as tokio_postgres::tls::MakeTlsConnect<Socket>>::Stream,
>;

/// An open connection.
#[derive(Debug)]
pub(super) struct Connection {
    client: Client,
    /// Set when a commit on this connection may not have reached the synchronous standby.
    unreplicated: Arc<AtomicBool>,
    /// Whether the connection leads through no pooler. The first [`Connection::query_often`] finds out.
    has_own_session: OnceCell<bool>,
    /// The statements that [`Connection::query_often`] has run, each with its prepared form if it has one.
    prepared: Mutex<BTreeMap<&'static str, Option<Statement>>>,
    pub(super) line: ConnectionTask,
}

/// A handle to the task that drives a connection. The task keeps running until pending statements finish,
/// even if their callers have stopped waiting.
#[derive(Debug, Clone)]
pub(super) struct ConnectionTask {
    end: CancellationToken,
    task: AbortHandle,
}

impl ConnectionTask {
    pub(super) fn has_ended(&self) -> bool {
        self.task.is_finished()
    }

    /// Closes the connection and cancels any pending statement. A statement that waits for a synchronous
    /// standby would not notice the disconnect and would keep waiting.
    pub(super) fn end(&self) {
        self.end.cancel();
    }
}

impl Connection {
    /// Connects and starts the task that drives the connection.
    ///
    /// # Errors
    /// Returns an error message, with advice if the cause is known.
    pub(super) async fn make(config: &Config, tls: &MakeRustlsConnect) -> Result<Connection, String> {
        let (client, wire) = config.connect(tls.clone()).await.map_err(|error| {
            let advice =
                tls::advice(&error).or_else(|| read_only(&error)).or_else(|| direct_tls(config, &error));
            source_text(&error) + &advice.map_or_else(String::new, |advice| format!("; {advice}"))
        })?;
        let (unreplicated, end) = (Arc::new(AtomicBool::new(false)), CancellationToken::new());
        let target = CancelTarget { config: config.clone(), tls: tls.clone() };
        let driven = drive(wire, Arc::clone(&unreplicated), end.clone(), client.cancel_token(), target);
        let task = tokio::spawn(driven).abort_handle();
        Ok(Connection {
            client,
            unreplicated,
            has_own_session: OnceCell::new(),
            prepared: Mutex::default(),
            line: ConnectionTask { end, task },
        })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Returns how many statements may be in flight at a time, or `None` if that is not known yet.
    ///
    /// PgBouncer before 1.21 can give its server connection to another client while a second statement is
    /// half sent. PostgreSQL then reads the rest of it, with users' payloads, as protocol messages.
    pub(super) fn in_flight_max(&self) -> Option<usize> {
        self.has_own_session.get().map(|is_direct| if *is_direct { limits::COMMITS_IN_FLIGHT_MAX } else { 1 })
    }

    /// Runs one statement with parameters, in one round trip.
    pub(super) async fn query(&self, sql: &str, params: &[Param<'_>]) -> Result<Vec<Row>, DbError> {
        self.check_replicated(self.client.query_typed(sql, params).await)
    }

    /// Like [`Connection::query`], but prepares the statement after its first success, unless the connection
    /// leads through a pooler. Parsing and planning a commit take as long as executing it.
    pub(super) async fn query_often(
        self: &Arc<Self>,
        sql: &'static str,
        params: &[Param<'_>],
    ) -> Result<Vec<Row>, DbError> {
        let prepared = lock(&self.prepared).get(sql).cloned().flatten();
        if let Some(statement) = prepared {
            let values: Vec<_> = params.iter().map(|(value, _)| *value).collect();
            return self.check_replicated(self.client.query(&statement, &values).await);
        }
        let may_prepare = *self.has_own_session.get_or_init(|| pooler::has_own_session(&self.client)).await;
        let rows = self.query(sql, params).await?;
        if may_prepare && let Entry::Vacant(entry) = lock(&self.prepared).entry(sql) {
            entry.insert(None);
            let types: Vec<_> = params.iter().map(|(_, kind)| kind.clone()).collect();
            // A separate task, so that no result waits for the preparation.
            tokio::spawn(Arc::clone(self).prepare(sql, types));
        }
        Ok(rows)
    }

    /// Prepares a statement. After a failure, the statement stays unprepared.
    async fn prepare(self: Arc<Self>, sql: &'static str, types: Vec<Type>) {
        let statement = self.client.prepare_typed(sql, &types).await.ok();
        lock(&self.prepared).insert(sql, statement);
    }

    /// Runs statements without parameters, all in one transaction.
    pub(super) async fn batch(&self, sql: &str) -> Result<(), DbError> {
        self.check_replicated(self.client.batch_execute(sql).await)
    }

    /// Passes the result through, but turns it into an error if any commit on this connection was not
    /// replicated. All results are affected, because PostgreSQL's warning does not identify the commit. The
    /// warning always arrives before the affected statement completes.
    fn check_replicated<T>(&self, answer: Result<T, tokio_postgres::Error>) -> Result<T, DbError> {
        let answer = answer.map_err(|error| DbError::of(&error))?;
        if self.unreplicated.load(Ordering::Acquire) {
            let text =
                "the wait for the synchronous standby was cancelled, so the standby may not have the commit";
            return Err(DbError::Lost(text.to_owned()));
        }
        Ok(answer)
    }
}

/// Returns an explanation if the connection failed because the server is read-only.
fn read_only(error: &tokio_postgres::Error) -> Option<&'static str> {
    let source = std::error::Error::source(error)?.downcast_ref::<std::io::Error>()?;
    (source.kind() == std::io::ErrorKind::PermissionDenied).then_some(
        "the database is a replica or was made read-only, which some hosting services do \
         when the disk is nearly full",
    )
}

/// Returns advice if the server has closed a connection that began with TLS, as an older one does.
fn direct_tls(config: &Config, error: &tokio_postgres::Error) -> Option<&'static str> {
    use std::io::ErrorKind::{ConnectionReset, UnexpectedEof};
    let source = std::error::Error::source(error)?.downcast_ref::<std::io::Error>()?;
    let is_direct = config.get_ssl_negotiation() == SslNegotiation::Direct;
    (is_direct && matches!(source.kind(), ConnectionReset | UnexpectedEof)).then_some(
        "sslnegotiation=direct needs PostgreSQL 17 or later with TLS; otherwise remove it from the URL",
    )
}

async fn drive(
    mut wire: Wire,
    unreplicated: Arc<AtomicBool>,
    end: CancellationToken,
    token: CancelToken,
    target: CancelTarget,
) {
    if end.run_until_cancelled(read(&mut wire, &unreplicated)).await.is_some() {
        return;
    }
    for _ in 0..CANCELS_MAX {
        if timeout(CLOSE_WAIT, read(&mut wire, &unreplicated)).await.is_ok() {
            return;
        }
        let Some(request) = pooler::cancel_request(&token).await else { return };
        // A slow request goes on in its own task, so that it does not delay the end of this connection.
        let _ = timeout(CLOSE_WAIT, tokio::spawn(target.clone().cancel(request))).await;
    }
}

/// Drives the connection until it closes.
async fn read(wire: &mut Wire, unreplicated: &AtomicBool) {
    while let Some(Ok(message)) = poll_fn(|cx| wire.poll_message(cx)).await {
        let AsyncMessage::Notice(notice) = message else { continue };
        if is_unreplicated_commit(&notice) {
            unreplicated.store(true, Ordering::Release);
        }
        tracing::debug!(severity = notice.severity(), text = notice.message(), "notice from PostgreSQL");
    }
}

/// Returns whether the notice means that PostgreSQL confirmed a commit without its synchronous standby. When
/// the wait for the standby is cancelled, `SyncRepWaitForLSN` in `syncrep.c` sends a warning and reports
/// success. The source location is the only reliable way to recognise it. Its text is localised, and its
/// generic SQLSTATE is shared with other warnings, such as the request to vacuum, which can accompany every
/// commit.
fn is_unreplicated_commit(notice: &Notice) -> bool {
    notice.routine() == Some("SyncRepWaitForLSN")
        || notice.file().is_some_and(|file| file.ends_with("syncrep.c"))
}
