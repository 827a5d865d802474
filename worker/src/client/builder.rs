//! Collects the options of a client, and makes its first connection.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::Instant;
use tracing::Instrument;

use super::{
    BUFFER_BYTES_DEFAULT, BUFFER_JOBS_DEFAULT, Client, Connection, ConnectionEvent, EventSink,
    GIVE_UP_AFTER_DEFAULT, PendingLimit,
};
use crate::access_token::TokenOptions;
use crate::address::Addresses;
use crate::backoff::ReconnectBackoff;
use crate::connection::connection_loop::{CallInbox, ConnectionLoop};
use crate::defaults::Defaults;
use crate::environment::Environment;
use crate::error::Error;
use crate::namespaces::{NamespaceOptions, Target};
use crate::platform::{Platform, SimulatedPlatform};
use crate::transport::{ConnectError, FramedStream, ServerRoute, connect};

/// Default timeout for the initial connection. It is longer than a restart or a fail-over takes.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// Returns a builder for a client with custom options. `server` has the same form as in
    /// [`Client::connect`].
    pub fn builder(server: impl Into<String>) -> ClientBuilder {
        ClientBuilder {
            server: server.into(),
            namespaces: NamespaceOptions::default(),
            tls_ca: None,
            token: TokenOptions::default(),
            buffer_jobs: BUFFER_JOBS_DEFAULT,
            buffer_bytes: BUFFER_BYTES_DEFAULT,
            lazy: false,
            follow: true,
            give_up_after: None,
            events: EventSink::default(),
            platform: Platform::default(),
        }
    }
}

/// Configures and connects a [`Client`]. Created by [`Client::builder`].
#[derive(Debug)]
#[must_use = "a builder does nothing until it connects"]
pub struct ClientBuilder {
    server: String,
    namespaces: NamespaceOptions,
    tls_ca: Option<PathBuf>,
    token: TokenOptions,
    buffer_jobs: usize,
    buffer_bytes: usize,
    lazy: bool,
    follow: bool,
    give_up_after: Option<Duration>,
    events: EventSink,
    platform: Platform,
}

impl ClientBuilder {
    /// Creates a builder from the environment variables that [`Client::from_env`] lists.
    ///
    /// # Errors
    /// Returns [`Error::Setup`] if the token file cannot be read or contains no token.
    pub fn from_env() -> Result<ClientBuilder, Error> {
        let Environment { server, tls_ca, token } = Environment::read()?;
        Ok(ClientBuilder { tls_ca, token, ..Client::builder(server) })
    }

    /// Uses a simulated network and random number generator instead of the real ones.
    #[doc(hidden)]
    pub fn simulated(mut self, machine: Arc<dyn SimulatedPlatform>) -> ClientBuilder {
        self.platform = Platform::simulated(machine);
        self
    }

    /// Has no effect.
    #[doc(hidden)]
    pub fn defaults(self, _: Defaults) -> ClientBuilder {
        self
    }

    /// Sets the namespace, like `/name` at the end of the address. If both are given, they must be the same.
    /// Defaults to the namespace of the access token, or else `default`.
    pub fn namespace(mut self, name: impl Into<String>) -> ClientBuilder {
        self.namespaces.namespace = Some(name.into());
        self
    }

    /// Spreads the jobs of all queues over 1 to 64 existing namespaces, so that several servers share the
    /// work. A name can also be a comma-separated list. Give the [workers](crate::WorkerBuilder::spread) the
    /// same names.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), windlass_worker::Error> {
    /// use windlass_worker::{Client, Job};
    ///
    /// let client = Client::builder("127.0.0.1:7421").spread(["orders-0", "orders-1"]).connect().await?;
    /// client.enqueue(Job::new("ship", &7)?.group("acme")).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// | request | namespace |
    /// |---|---|
    /// | a job or message | chosen by its group, else by its unique key, else by its id |
    /// | about one job, such as `wait` or `find` | the one that has the job |
    /// | a workflow, with all its jobs | chosen by its name |
    /// | a change to a queue or subscription | all; counts are added, and views are those of the first |
    /// | about schedules | the first |
    /// | any other, such as `list_queues` or `backup` | none; it fails with [`Error::Invalid`] |
    ///
    /// Priorities and the limits of queues and kinds apply in each namespace separately. Each namespace has
    /// its own connection, [buffer](ClientBuilder::buffer) and [events](ClientBuilder::on_event). A job whose
    /// namespace is unreachable waits for it, and never goes to another.
    ///
    /// The [access token](ClientBuilder::token) is a cluster token, or a comma-separated list with a token of
    /// each namespace.
    pub fn spread<N: Into<String>>(mut self, namespaces: impl IntoIterator<Item = N>) -> ClientBuilder {
        self.namespaces.spread = Some(namespaces.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the access token, for servers that require one. By default no token is sent.
    pub fn token(mut self, token: impl Into<String>) -> ClientBuilder {
        self.token = TokenOptions::fixed(token.into());
        self
    }

    /// Reads the access token from the first line of a file. If a server refuses the token later, the file is
    /// read again.
    ///
    /// # Errors
    /// Returns [`Error::Setup`] if the file cannot be read or contains no token.
    pub fn token_file(self, file: impl AsRef<std::path::Path>) -> Result<ClientBuilder, Error> {
        let token = TokenOptions::from_file(file.as_ref());
        Ok(ClientBuilder {
            token: token.map_err(|why| Error::Setup(format!("the token file {why}")))?,
            ..self
        })
    }

    /// Trusts only the certificate authorities in this PEM file, and enables TLS for all addresses, with or
    /// without `tls://`. By default the system's root certificates are trusted.
    pub fn tls_ca(mut self, file: impl Into<PathBuf>) -> ClientBuilder {
        self.tls_ca = Some(file.into());
        self
    }

    /// Limits the number and the total size of the jobs that wait for the server's response. Defaults to
    /// 100,000 jobs and 64 MiB.
    ///
    /// When the buffer is full, further requests wait if the client is connected, and fail with
    /// [`Error::BufferFull`] if it is not.
    pub fn buffer(mut self, jobs: usize, bytes: usize) -> ClientBuilder {
        (self.buffer_jobs, self.buffer_bytes) = (jobs, bytes);
        self
    }

    /// Makes [`ClientBuilder::connect`] return immediately and connect in the background. Jobs are buffered
    /// until a server is reachable, for at most the time set by [`ClientBuilder::give_up_after`]. Disabled by
    /// default.
    pub fn lazy(mut self) -> ClientBuilder {
        self.lazy = true;
        self
    }

    /// Sets whether the client discovers the other nodes of a cluster and connects directly to the node that
    /// owns the queues. Enabled by default. See [Servers](crate#servers).
    pub fn follow(mut self, follow: bool) -> ClientBuilder {
        self.follow = follow;
        self
    }

    /// Sets how long requests wait for an unreachable server before they fail with [`Error::Unreachable`].
    /// Defaults to 60 s, which is longer than a restart takes. `Duration::MAX` waits forever.
    ///
    /// After this time, new requests fail immediately until the client has reconnected. The client keeps
    /// trying to reconnect in the background. An enqueue that failed in this way is not sent later, but the
    /// server may have stored the job before the connection was lost.
    ///
    /// The same timeout applies to [`ClientBuilder::connect`], where it defaults to 30 s.
    pub fn give_up_after(mut self, timeout: Duration) -> ClientBuilder {
        self.give_up_after = Some(timeout);
        self
    }

    /// Sets a callback for every [`ConnectionEvent`]. The callback must not block.
    pub fn on_event(mut self, sink: impl Fn(&ConnectionEvent) + Send + Sync + 'static) -> ClientBuilder {
        self.events = EventSink::new(sink);
        self
    }

    /// Connects to the server. While no server accepts the connection, for example during a restart, this
    /// method retries.
    ///
    /// The connection runs as a task on the current tokio runtime.
    ///
    /// # Errors
    /// - [`Error::BadAddress`] if an address is malformed.
    /// - [`Error::Invalid`] if a namespace name is invalid, or contradicts the address.
    /// - [`Error::Trust`] if the CA file cannot be used.
    /// - [`Error::Untrusted`] if the server's certificate cannot be verified.
    /// - [`Error::Unreachable`] if no server responds within the time set by
    ///   [`ClientBuilder::give_up_after`].
    /// - [`Error::Refused`] if the server rejects the client, for example because of its access token or
    ///   because the namespace does not exist.
    pub async fn connect(self) -> Result<Client, Error> {
        let addresses = Addresses::parse(&self.server, self.tls_ca.as_deref())?.following(self.follow);
        let targets = self.namespaces.targets(addresses, &self.token)?;
        let connecting: Vec<_> = targets.iter().map(|target| self.connect_to(target)).collect();
        let members = try_join_all(connecting).await?;
        Ok(Client::of_members(&targets, members))
    }

    async fn connect_to(&self, target: &Target) -> Result<Client, Error> {
        let route = ServerRoute::new(target, None, &self.platform);
        let timeout = self.give_up_after.unwrap_or(FIRST_CONNECT_TIMEOUT);
        let first =
            if self.lazy { None } else { Some(first_connection(&route, timeout, &self.events).await?) };
        let begin = match &first {
            Some(link) => Connection::Up { server: link.welcome.server.clone(), address: link.here.peer },
            None => not_connected(),
        };
        let pending_limit = PendingLimit::new(self.buffer_jobs, self.buffer_bytes);
        let (client, submitted) = Client::new(pending_limit, begin, false);
        let connection = Arc::clone(&client.shared.connection);
        let give_up_after = self.give_up_after.unwrap_or(GIVE_UP_AFTER_DEFAULT);
        let inbox = CallInbox { submitted, connection, give_up_after };
        let span = route.span();
        let running = ConnectionLoop::new(route, inbox, None, self.events.clone());
        // The result can be ignored, because the loop passes its error to all pending callers.
        tokio::spawn(async move { _ = running.run(first).await }.instrument(span));
        Ok(client)
    }
}

pub(super) fn not_connected() -> Connection {
    Connection::Away { reason: "not connected yet".to_owned() }
}

/// Tries the servers in turn until one accepts the connection, an error is not transient, or the timeout
/// expires.
async fn first_connection(
    route: &ServerRoute,
    timeout: Duration,
    events: &EventSink,
) -> Result<FramedStream, Error> {
    let (begun, mut backoff) = (Instant::now(), ReconnectBackoff::default());
    loop {
        let failed = match connect(route).await {
            Ok(link) => return Ok(link),
            Err(failed) => failed,
        };
        let left = timeout.saturating_sub(begun.elapsed());
        if !failed.is_transient() || left.is_zero() {
            return Err(match failed {
                ConnectError::Refused(e) => Error::Refused(e),
                ConnectError::Untrusted { address, reason } => Error::Untrusted { address, reason },
                ConnectError::Unreachable(reason) | ConnectError::OtherPort(reason) => {
                    Error::Unreachable { addresses: route.addresses.to_string(), reason }
                }
            });
        }
        let wait = backoff.next(route.platform.fraction());
        let attempts = backoff.failures();
        events.emit(|| ConnectionEvent::Unreachable { reason: failed.to_string(), attempts });
        tokio::time::sleep(wait.min(left)).await;
    }
}
