//! Provides access to PostgreSQL. One thread drives all connections of a [`Database`] handle, and every
//! statement has a timeout.
//!
//! Statements are independent of each other, so that a pooler such as PgBouncer may run each in a
//! different session. Blocking callers wait on a channel instead of entering the runtime, so blocking reads
//! are allowed on any thread.

use std::future::Future;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use super::connection::{Connection, ConnectionTask};
pub use super::error::DbError;
use super::login::Login;
use super::primary::{KnownPrimary, Primary};
use super::settings::SharedCheck;
use super::url;
pub use super::url::{DatabaseUrl, accepted_off, is_database_url};
use crate::support::mutex::lock;

/// Timeout of a statement, counted from when all earlier statements have completed. A statement that timed
/// out may still have been executed.
pub(super) const STATEMENT_WAIT: Duration = Duration::from_secs(10);

impl DbError {
    /// Returns the error for a statement that exceeded [`STATEMENT_WAIT`].
    pub(super) fn late() -> DbError {
        DbError::Lost(format!("the statement timed out after {} s", STATEMENT_WAIT.as_secs()))
    }
}

/// A handle to a PostgreSQL database and to the thread that drives all connections to it.
#[derive(Debug, Clone)]
pub struct Database {
    inner: Arc<DatabaseState>,
}

struct DatabaseState {
    url: DatabaseUrl,
    login: Arc<Mutex<Login>>,
    primary: Arc<KnownPrimary>,
    /// The handle that this one was made from by [`Database::with_own_thread`].
    parent: Option<Database>,
    /// The check of the settings that the stores of all derived handles share, while any of them is open.
    settings: Mutex<Weak<SharedCheck>>,
    runtime: Option<tokio::runtime::Runtime>,
}

impl std::fmt::Debug for DatabaseState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inner").field("url", &self.url).finish_non_exhaustive()
    }
}

impl Drop for DatabaseState {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // The last handle may be dropped inside another runtime, where blocking is not allowed.
            runtime.shutdown_background();
        }
    }
}

impl Database {
    /// Starts the connection thread. Connections are opened on demand.
    ///
    /// # Errors
    /// Returns a message if the certificates cannot be read or the thread cannot be started.
    pub fn new(url: DatabaseUrl) -> Result<Database, String> {
        let login = Arc::new(Mutex::new(Login::new(url.clone())?));
        if !url.needless.is_empty() {
            tracing::info!(
                options = url.needless.join(", "),
                "ignoring options in the database URL that have no effect"
            );
        }
        Database::start(url, login, None)
    }

    /// Returns a handle to the same database with its own connection thread, so that the stores of several
    /// namespaces can use several cores. A store on such a handle keeps only one connection open while it is
    /// idle.
    ///
    /// # Errors
    /// Returns a message if the thread cannot be started.
    pub fn with_own_thread(&self) -> Result<Database, String> {
        Database::start(self.inner.url.clone(), Arc::clone(&self.inner.login), Some(self.clone()))
    }

    fn start(
        url: DatabaseUrl,
        login: Arc<Mutex<Login>>,
        parent: Option<Database>,
    ) -> Result<Database, String> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("store-postgres")
            .enable_all()
            .build()
            .map_err(|error| format!("cannot start a thread for PostgreSQL: {error}"))?;
        let primary = parent.as_ref().map_or_else(Arc::default, |parent| Arc::clone(&parent.inner.primary));
        let inner =
            DatabaseState { url, login, primary, parent, settings: Mutex::default(), runtime: Some(runtime) };
        Ok(Database { inner: Arc::new(inner) })
    }

    /// Returns the parent's check of the settings, and starts it if necessary. Returns `None` if this handle
    /// has no parent.
    pub(super) fn shared_check(&self) -> Result<Option<Arc<SharedCheck>>, DbError> {
        let Some(parent) = &self.inner.parent else { return Ok(None) };
        let mut running = lock(&parent.inner.settings);
        let check = match running.upgrade() {
            Some(check) => check,
            None => Arc::new(SharedCheck::start(parent)?),
        };
        *running = Arc::downgrade(&check);
        Ok(Some(check))
    }

    /// Returns the hosts and the database name for messages, without credentials.
    pub fn place(&self) -> String {
        self.inner.url.place()
    }

    /// Returns the URL, with the password.
    pub fn url(&self) -> &DatabaseUrl {
        &self.inner.url
    }

    /// Runs a future on the connection thread and blocks until it completes. May be called from any thread.
    ///
    /// # Errors
    /// Returns the future's error, or [`DbError::Away`] if the connection thread has exited.
    pub fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, DbError>> + Send + 'static,
    ) -> Result<T, DbError> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        self.spawn(async move {
            // The send fails only if the caller is no longer waiting.
            let _ = sender.send(work.await);
        })?;
        receiver.recv().unwrap_or_else(|_| Err(gone()))
    }

    /// Runs a future on the connection thread and awaits its result.
    ///
    /// # Errors
    /// Fails like [`wait`](Database::wait).
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, DbError>> + Send + 'static,
    ) -> Result<T, DbError> {
        self.spawn(work)?.await.unwrap_or_else(|_| Err(gone()))
    }

    /// Starts a background task on the connection thread.
    ///
    /// # Errors
    /// Returns [`DbError::Away`] if the connection thread has exited.
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<tokio::task::JoinHandle<T>, DbError> {
        // Without the box, tokio would generate its code again for each statement.
        Ok(self.inner.runtime.as_ref().ok_or_else(gone)?.spawn(work.boxed()))
    }

    pub(super) fn primary(&self) -> &KnownPrimary {
        &self.inner.primary
    }

    /// Connects to the primary, and starts again if another server is promoted meanwhile.
    async fn connect(&self) -> Result<(Primary, Connection), DbError> {
        loop {
            let last = self.primary().get();
            tokio::select! {
                biased;
                connected = self.connect_in_turn(last) => return connected,
                () = self.replaced(last, Instant::now()) => {}
            }
        }
    }

    /// Connects to the first host that accepts writes, starting with the host that worked last. Each address
    /// has its own timeout, so that the addresses of a dead host do not use up the time for the next host.
    async fn connect_in_turn(&self, last: Option<Primary>) -> Result<(Primary, Connection), DbError> {
        let hosts = &self.inner.url.hosts;
        let (first, best) = last.map_or((0, None), |last| (last.host, last.addr));
        let mut failed = Vec::new();
        for at in (first..hosts.len()).chain(0..first) {
            let found = hosts[at].addrs(best).await;
            let addrs = found.unwrap_or_else(|error| {
                failed.push(format!("{}: {error}", hosts[at]));
                Vec::new()
            });
            for addr in addrs {
                match self.connect_to_newest(at, addr, last).await {
                    Ok((primary, connection)) => {
                        self.primary().set(primary);
                        return Ok((primary, connection));
                    }
                    Err(error) => failed.push(format!("{}: {error}", hosts[at])),
                }
            }
        }
        // Several addresses of one host usually fail with the same error.
        failed.dedup();
        Err(DbError::Away(failed.join("; ")))
    }

    pub(super) async fn connect_to(
        &self,
        host: &url::Endpoint,
        addr: Option<IpAddr>,
    ) -> Result<Connection, String> {
        let config = self.inner.url.config(host, addr);
        // The configured timeout covers only the TCP connection, so allow the same time again for the
        // handshake.
        let limit = config.get_connect_timeout().copied().unwrap_or_default() * 2;
        let attempt = || async {
            let (config, tls) = {
                let login = lock(&self.inner.login);
                (login.url.config(host, addr), login.tls.clone())
            };
            Connection::make(&config, &tls).await
        };
        let connecting = async {
            match attempt().await {
                Err(_) if lock(&self.inner.login).reload() => attempt().await,
                result => result,
            }
        };
        let late = |_| Err(format!("the connection attempt timed out after {} s", limit.as_secs()));
        tokio::time::timeout(limit, connecting).await.unwrap_or_else(late)
    }
}

fn gone() -> DbError {
    DbError::Away("the connection thread has exited".to_owned())
}

/// A statement parameter with its PostgreSQL type.
pub type Param<'a> = (&'a (dyn ToSql + Sync), Type);

/// A connection that is opened on demand and replaced after a failure.
#[derive(Debug)]
pub struct DbConnection {
    database: Database,
    connection: Option<Arc<Connection>>,
    /// The server that the connection leads to.
    server: Option<Primary>,
    /// An abandoned connection on which a statement may still be running.
    left: Option<ConnectionTask>,
    /// When the last statement was started.
    used: Instant,
}

/// Cancels any running statements, because their results are no longer needed.
impl Drop for DbConnection {
    fn drop(&mut self) {
        let connection = self.connection.take();
        connection.iter().map(|connection| &connection.line).chain(&self.left).for_each(ConnectionTask::end);
    }
}

impl DbConnection {
    /// Creates the handle without connecting yet.
    pub fn new(database: Database) -> DbConnection {
        DbConnection { database, connection: None, server: None, left: None, used: Instant::now() }
    }

    /// Returns the underlying connection for pipelining statements, and connects first if necessary.
    pub(super) async fn connection(&mut self) -> Result<Arc<Connection>, DbError> {
        self.used = Instant::now();
        if let Some(connection) = self.live() {
            return Ok(connection);
        }
        let (server, connection) = self.database.connect().boxed().await?;
        self.server = Some(server);
        Ok(Arc::clone(self.connection.insert(Arc::new(connection))))
    }

    /// Returns the connection if it exists and is not known to be broken.
    pub(super) fn live(&self) -> Option<Arc<Connection>> {
        self.connection
            .clone()
            .filter(|it| !it.is_closed() && !self.database.primary().has_replaced(self.server))
    }

    /// Waits for a statement that was started at `since`, until its timeout or a fail-over of the database.
    pub(super) async fn in_time<T>(
        &self,
        since: Instant,
        statement: impl Future<Output = Result<T, DbError>>,
    ) -> Result<T, DbError> {
        tokio::select! {
            biased;
            result = tokio::time::timeout_at(since + STATEMENT_WAIT, statement) => {
                result.unwrap_or_else(|_| Err(DbError::late()))
            }
            () = self.database.replaced(self.server, since) => {
                Err(DbError::Lost("another server has become the primary".to_owned()))
            }
        }
    }

    /// Closes the connection if no statement was started for `idle`. The next statement connects again.
    pub(super) fn close_if_idle(&mut self, idle: Duration) {
        if let Some(connection) = self.connection.take_if(|_| self.used.elapsed() >= idle) {
            connection.line.end();
        }
    }

    /// Abandons the connection. Statements that have no result yet may or may not have been executed.
    ///
    /// A statement that is still running is not cancelled, because on a slow database every retry would be
    /// cancelled too and none would finish. However, only one abandoned connection is left running, and any
    /// further ones are closed. Their statements would usually just wait for the first one's locks, while
    /// each occupies a PostgreSQL connection.
    pub(super) fn give_up(&mut self) {
        let Some(connection) = self.connection.take() else { return };
        match &self.left {
            Some(left) if !left.has_ended() => connection.line.end(),
            _ => self.left = Some(connection.line.clone()),
        }
    }

    /// Returns whether the operator has allowed the server to run with `setting` turned off.
    pub(super) fn accepts_off(&self, setting: &str) -> bool {
        self.database.inner.url.accepted_off.contains(&setting)
    }

    /// Runs one statement with parameters, in one round trip.
    ///
    /// # Errors
    /// Returns [`DbError`] if the statement fails. After [`DbError::Lost`], the connection is abandoned.
    pub async fn query(&mut self, sql: &str, params: &[Param<'_>]) -> Result<Vec<Row>, DbError> {
        let connection = self.connection().await?;
        let asked = self.in_time(Instant::now(), connection.query(sql, params)).await;
        self.settle(asked)
    }

    /// Runs statements without parameters, all in one transaction.
    ///
    /// # Errors
    /// Fails like [`query`](DbConnection::query).
    pub async fn batch(&mut self, sql: &str) -> Result<(), DbError> {
        let connection = self.connection().await?;
        let asked = self.in_time(Instant::now(), connection.batch(sql)).await;
        self.settle(asked)
    }

    fn settle<T>(&mut self, answer: Result<T, DbError>) -> Result<T, DbError> {
        if matches!(answer, Err(DbError::Lost(_))) {
            self.give_up();
        }
        answer
    }
}
