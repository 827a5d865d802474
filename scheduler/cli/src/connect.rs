//! This module connects client commands to a server. It handles the address, the access token and retries,
//! and converts errors.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::builder::{FalseyValueParser, PathBufValueParser, TypedValueParser};
use windlass_protocol::access::AccessTokenText;
use windlass_protocol::id::JobId;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::ops::Call;
use windlass_protocol::requests::{ErrorCode, Request, Response};
use windlass_protocol::text;
use windlass_protocol::time::millis;
use windlass_worker::{Client, Connection, ConnectionEvent, Error, Worker, WorkerBuilder};

use super::error::{CliError, Exit};
use super::output::{self, Output};
use super::value;
use crate::text_file;
use windlass_protocol::wire::NATIVE_DEFAULT;

/// The code of the error for a queue that has reached a length limit.
pub(crate) const QUEUE_FULL: &str = "queue_full";

/// The default of `--retry-for`. It is longer than a restart or a fail-over takes.
const RETRY_FOR: &str = "30s";
/// After a command has waited this long for the server, it prints a notice that it is retrying.
const NOTICE_AFTER: Duration = Duration::from_secs(1);
/// Delay in milliseconds before a refused request is retried, unless the server's error specifies a delay.
const RETRY_DELAY_MS: u64 = 250;

/// The flags that select the server for a client command.
#[derive(Debug, Clone, clap::Args)]
pub struct ClientArgs {
    /// Address of the server's native port, or tls://HOST:PORT for TLS; with several comma-separated
    /// addresses, the first available server is used; /NAME at the end selects a namespace
    #[arg(long, global = true, env = "WINDLASS_SERVER", value_name = "HOST:PORT,…", default_value = NATIVE_DEFAULT)]
    #[arg(value_parser = value::bare, help_heading = "Server", hide_env_values = true)]
    pub server: String,
    /// Use TLS, and trust only the CA certificates in this PEM file [default: the system's CA certificates]
    #[arg(
        long,
        global = true,
        env = "WINDLASS_TLS_CA",
        value_name = "FILE",
        value_parser = PathBufValueParser::new().map(value::bare_path),
        help_heading = "Server",
        hide_env_values = true
    )]
    pub(crate) tls_ca: Option<PathBuf>,
    /// File containing the access token, if the server requires one; alternatively, set WINDLASS_ACCESS_TOKEN
    /// to the token itself
    #[arg(long, global = true, env = TOKEN_FILE_ENV, value_name = "FILE")]
    #[arg(value_parser = PathBufValueParser::new().map(value::bare_path), help_heading = "Server", hide_env_values = true)]
    pub(crate) token_file: Option<PathBuf>,
    /// Connect only to the given servers; do not discover other nodes of the cluster or switch to the node
    /// that owns the queues
    #[arg(long, global = true, env = "WINDLASS_NO_FOLLOW", value_parser = FalseyValueParser::new())]
    #[arg(help_heading = "Server", hide_env_values = true)]
    pub(crate) no_follow: bool,
    /// How long to retry while the server is unreachable, shutting down, busy or out of disk space; 0
    /// disables retries
    #[arg(long, global = true, env = "WINDLASS_RETRY_FOR", value_name = "DURATION", default_value = RETRY_FOR)]
    #[arg(value_parser = value::duration, help_heading = "Server", hide_env_values = true)]
    pub retry_for: Duration,
    /// The global `--json` flag. It suppresses retry notices, so that stderr contains at most one JSON error.
    #[arg(from_global)]
    json: bool,
    /// The global `--namespace` flag.
    #[arg(from_global)]
    pub namespace: Option<NamespaceName>,
}

/// Arguments of a command whose subcommands talk to a server.
#[derive(Debug, clap::Args)]
pub struct ClientCommand<V: clap::Subcommand> {
    #[command(flatten)]
    pub client: ClientArgs,
    #[command(subcommand)]
    pub verb: V,
}

/// The environment variable that contains the access token. The name `WINDLASS_TOKEN` is already used for the
/// lease token of a shell job.
pub const TOKEN_ENV: &str = "WINDLASS_ACCESS_TOKEN";
/// The environment variable that contains the path of an access token file.
pub const TOKEN_FILE_ENV: &str = "WINDLASS_ACCESS_TOKEN_FILE";

impl ClientArgs {
    /// Returns the access token, if one is configured. No flag takes the token itself, because other users
    /// could see it in the process list.
    ///
    /// # Errors
    /// Fails if the token file cannot be read, is empty, or contains JSON.
    pub fn token(&self) -> Result<Option<String>, CliError> {
        let Some(path) = &self.token_file else { return Ok(token_of_environment()) };
        let refuse = |why: &str| CliError::usage(format!("token file: {}: {why}", text_file::shown(path)));
        let text = text_file::read(path).map_err(|why| refuse(&why))?;
        // Read only the first line, because the second line may contain a password for Faktory clients.
        match text::first_value(&text) {
            "" => Err(refuse("is empty; write the token into it")),
            json if json.starts_with('{') => {
                Err(refuse("contains JSON; replace the contents with the value of the JSON key `secret`"))
            }
            token => Ok(Some(token.to_owned())),
        }
    }

    /// Returns the same servers with another namespace, or with none.
    pub fn in_namespace(&self, namespace: Option<NamespaceName>) -> ClientArgs {
        let servers: Vec<&str> = self.server.split(',').map(|part| split_namespace(part).0).collect();
        ClientArgs { server: servers.join(","), namespace, ..self.clone() }
    }

    /// Returns the namespace that the flag, the address or the token names, if any.
    ///
    /// # Errors
    /// Fails like [`token`](ClientArgs::token).
    pub fn named_namespace(&self) -> Result<Option<NamespaceName>, CliError> {
        let of_address = self.server.split(',').find_map(|part| split_namespace(part).1.parse().ok());
        let of_token = self.token()?.and_then(|token| AccessTokenText::namespace_of(&token));
        Ok(self.namespace.clone().or(of_address).or(of_token))
    }

    /// Returns a builder for a worker that connects to this server.
    pub(crate) fn worker(&self) -> Result<WorkerBuilder, CliError> {
        let mut builder = Worker::builder(&self.server).follow(!self.no_follow);
        if let Some(namespace) = &self.namespace {
            builder = builder.namespace(namespace.as_str());
        }
        if let Some(ca) = &self.tls_ca {
            builder = builder.tls_ca(ca);
        }
        Ok(match (self.token()?, self.rereadable_token_file()) {
            (_, Some(file)) => builder.token_file(file),
            (Some(token), None) => builder.token(token),
            (None, None) => builder,
        })
    }

    /// Returns the token file, unless it is a pipe, which can be read only once.
    fn rereadable_token_file(&self) -> Option<&PathBuf> {
        self.token_file.as_ref().filter(|file| file.is_file())
    }
}

/// Splits one address into the server and the text after its slash, which may be empty.
fn split_namespace(address: &str) -> (&str, &str) {
    let host = address.find("://").map_or(0, |scheme| scheme + "://".len());
    let (server, path) = address.split_at(address[host..].find('/').map_or(address.len(), |at| host + at));
    (server, path.trim().trim_matches('/'))
}

/// Returns the access token from the environment. This is for commands that have no `--token-file` flag.
pub fn token_of_environment() -> Option<String> {
    std::env::var(TOKEN_ENV)
        .ok()
        .map(|text| text::first_value(&text).to_owned())
        .filter(|text| !text.is_empty())
}

/// A connection to the server that reports its errors as [`CliError`]s.
#[derive(Clone)]
pub struct Server {
    client: Client,
    address: String,
    /// A prefix for error messages, such as `queue mail`; `None` for no prefix.
    about: Option<String>,
    /// The retry time limit, and whether the retry notice has been printed.
    notice: Arc<Notice>,
}

/// The notice that a command prints once when it has to retry, even if stderr is not a terminal.
struct Notice {
    retry_for: Duration,
    printed: AtomicBool,
}

impl Notice {
    fn print_once(&self, why: &str) {
        if !self.printed.swap(true, Ordering::Relaxed) {
            let limit = output::span(millis(self.retry_for));
            output::note(format!("windlass: {why}; retrying for up to {limit} (--retry-for)"));
        }
    }
}

impl Server {
    /// Connects to the server. If the server is unreachable, retries for the duration of `--retry-for`.
    ///
    /// # Errors
    /// Fails with exit code 5 and a hint to start a server if none can be reached.
    pub async fn connect(args: &ClientArgs) -> Result<Server, CliError> {
        let address = &args.server;
        let last = Arc::new(Mutex::new("no response".to_owned()));
        let last_reason = Arc::clone(&last);
        let mut builder = Client::builder(address)
            .follow(!args.no_follow)
            .give_up_after(args.retry_for)
            .on_event(move |event| {
                if let ConnectionEvent::Unreachable { reason, .. } = event {
                    last_reason.lock().unwrap_or_else(PoisonError::into_inner).clone_from(reason);
                }
            });
        if let Some(namespace) = &args.namespace {
            builder = builder.namespace(namespace.as_str());
        }
        if let Some(ca) = &args.tls_ca {
            builder = builder.tls_ca(ca);
        }
        builder = match (args.token()?, args.rereadable_token_file()) {
            (_, Some(file)) => builder.token_file(file).map_err(|e| translate(address, &e))?,
            (Some(token), None) => builder.token(token),
            (None, None) => builder,
        };
        let is_silent = args.json || args.retry_for.is_zero();
        let notice = Notice { retry_for: args.retry_for, printed: AtomicBool::new(is_silent) };
        let connecting = builder.connect();
        tokio::pin!(connecting);
        let connected = tokio::select! {
            connected = &mut connecting => connected,
            () = tokio::time::sleep(NOTICE_AFTER) => {
                let why = last.lock().unwrap_or_else(PoisonError::into_inner).clone();
                notice.print_once(&format!("no server at {address} yet: {why}"));
                connecting.await
            }
        };
        let client = connected.map_err(|e| translate(address, &e))?;
        Ok(Server { client, address: address.clone(), about: None, notice: Arc::new(notice) })
    }

    /// Returns the client, for operations that consist of several requests.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns a handle to the same connection that prefixes error messages with `what`.
    pub fn about(&self, what: impl std::fmt::Display) -> Server {
        Server { about: Some(what.to_string()), ..self.clone() }
    }

    /// Executes an operation and prints its result, as JSON with `--json` and otherwise by calling `print`.
    ///
    /// # Errors
    /// Fails like [`call`](Server::call), or if the output cannot be written.
    pub async fn show<C: Call>(
        &self,
        call: C,
        out: Output,
        print: impl FnOnce(C::Output) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let result = self.call(call).await?;
        if out.json { out.json_value(&result) } else { print(result) }
    }

    /// Sends a request, and retries it while the server is shutting down. Requests that store jobs or signals
    /// are also retried while the server is busy or its disk is full.
    ///
    /// # Errors
    /// Fails if the server returns an error or cannot be reached.
    pub async fn call<C: Call>(&self, call: C) -> Result<C::Output, CliError> {
        let response = self.send(call.into()).await?;
        response.output().map_err(|error| translate(&self.address, &Error::Server(error)))
    }

    async fn send(&self, request: Request) -> Result<Response, CliError> {
        let begun = Instant::now();
        loop {
            let error = match self.send_once(request.clone()).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let wait = retry_delay(&request, &error).filter(|_| begun.elapsed() < self.notice.retry_for);
            let Some(wait) = wait else {
                let error = translate(&self.address, &error);
                return Err(self.about.iter().fold(error, CliError::about));
            };
            if begun.elapsed() >= NOTICE_AFTER {
                self.notice.print_once(&error.to_string());
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Sends a request once. If the connection is lost, the client library reconnects.
    async fn send_once(&self, request: Request) -> Result<Response, Error> {
        let call = self.client.call(request);
        tokio::pin!(call);
        loop {
            tokio::select! {
                answer = &mut call => return answer,
                () = tokio::time::sleep(NOTICE_AFTER) => {}
            }
            if let Connection::Away { reason } = self.client.connection() {
                self.notice.print_once(&format!("the server at {} is unreachable: {reason}", self.address));
            }
        }
    }
}

/// Returns the delay before a refused request is retried, or `None` if it must not be retried.
fn retry_delay(request: &Request, error: &Error) -> Option<Duration> {
    let Error::Server(error) = error else { return None };
    let again = match error.code {
        // A server that is shutting down may already have executed the request.
        ErrorCode::Unavailable => request.may_be_repeated(),
        ErrorCode::Busy | ErrorCode::StoreFull => {
            matches!(
                request,
                Request::Enqueue(_)
                    | Request::Publish(_)
                    | Request::StartWorkflow(_)
                    | Request::SendSignal(_)
            )
        }
        _ => false,
    };
    again.then(|| Duration::from_millis(error.retry_after_ms.unwrap_or(RETRY_DELAY_MS)))
}

/// Converts an error of the client library into a [`CliError`].
pub fn translate(address: &str, error: &Error) -> CliError {
    match error {
        Error::Server(e) | Error::Refused(e) => CliError::api(e),
        Error::QueueFull(full) => {
            let flag = full.limit.name().replace('_', "-");
            let text = format!("{full} with `windlass queue limits --{flag}`");
            CliError { exit: Exit::Refused, code: QUEUE_FULL, text }
        }
        Error::Unreachable { reason, .. } => CliError::unreachable(address, reason),
        Error::Untrusted { .. } => CliError::new(Exit::Unreachable, error.to_string()),
        Error::Closed => CliError::unreachable(address, "the connection was closed"),
        Error::BadAddress(_) | Error::Invalid(_) | Error::Trust(_) => CliError::usage(error.to_string()),
        other => CliError::failure(other.to_string()),
    }
}

/// Returns a new job id that sorts by creation time.
pub(crate) fn new_id() -> JobId {
    JobId::v7(value::now(), rand::random())
}

/// Runs a client command on a new single-threaded runtime.
///
/// # Errors
/// Returns the command's error, or fails if the runtime cannot be created.
pub fn block_on<T>(work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|e| {
        CliError::failure(format!(
            "cannot start the async runtime: {e}; check the limits on open files and memory"
        ))
    })?;
    let result = runtime.block_on(work);
    // A blocked read of stdin must not keep a finished command running.
    runtime.shutdown_background();
    result
}
