//! `windlass backup` copies the store of a running server, or an archive of it, into a new data directory.
//!
//! The main thread receives the archive, while a second thread writes and verifies the store.

pub(super) mod continuous;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::builder::{PathBufValueParser, TypedValueParser};
use indicatif::ProgressBar;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio_util::sync::CancellationToken;
use windlass_core::limits::BACKUP_PART_BYTES_MAX;
use windlass_core::namespace::NamespaceName;
use windlass_core::quantity::duration_text;
use windlass_core::requests::ErrorCode;
use windlass_core::time::{Timestamp, millis};
use windlass_worker::{Backup, Error};

use super::connect::{ClientArgs, Server, block_on, translate};
use super::error::{CliError, Exit};
use super::keys::KeysFlag;
use super::output::{Output, bytes, count};
use super::process::Signals;
use super::store::rollback::{self, States, TokenFlags};
use super::value;
use crate::store::Keys;
use crate::store::backup::{
    ArchiveError, Destination, ImportError, ImportProgress, Imported, Location, clear, import,
};
use crate::store::namespaces;
use crate::telemetry::StatusPrinter;

/// The number of parts of the archive that may wait for the thread that writes them.
const PARTS_WAITING_MAX: usize = 8;

/// How often the copy of a namespace is begun, because a move to another node ends it.
const TRIES_MAX: u32 = 3;

/// Arguments of `windlass backup`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass backup /backup/windlass-monday
  windlass backup ./copy --server tls://jobs.example.org:7421 --token-file token
  # Unpack an archive from the dashboard or from GET /api/v1/backup
  windlass backup ./copy --from windlass.backup --keep-tokens
  # Restore what a server with --backup-to had at a certain time
  windlass backup ./copy --from s3://acme/windlass --at 2027-01-31T09:30:00Z
  # Start a server on the copy
  windlass server --data-dir ./copy

The backup contains everything that the server had confirmed when the command began. It needs the admin role, and covers all namespaces unless the command names one.")]
pub(crate) struct BackupArgs {
    /// The data directory to create; it must be empty or not exist yet
    #[arg(value_parser = PathBufValueParser::new().map(value::bare_path))]
    dir: PathBuf,
    /// Restore from the directory or s3:// URL of a continuous backup, or from a downloaded archive; - reads
    /// an archive from stdin
    #[arg(long, value_name = "SOURCE", value_parser = PathBufValueParser::new().map(value::bare_path))]
    from: Option<PathBuf>,
    /// The time to restore from a continuous backup, such as 2027-01-31T09:30:00Z [default: the last state]
    #[arg(long, value_name = "TIME", requires = "from", value_parser = value::instant)]
    at: Option<Timestamp>,
    /// The data directory that a restore replaces; its revocations and the firings of its schedules are
    /// carried over [default: the last state of a continuous backup]
    #[arg(long, value_name = "DIR", requires = "from")]
    replaces: Option<PathBuf>,
    #[command(flatten)]
    tokens: TokenFlags,
    /// The server had no access tokens, so do not turn authentication on if the backup of default is damaged
    #[arg(long, requires = "from", conflicts_with_all = ["keep_tokens", "without_tokens"])]
    no_tokens: bool,
    #[command(flatten)]
    credentials: continuous::Credentials,
    #[command(flatten)]
    keys: KeysFlag,
    /// Fail if the server sends nothing for this long, for example because a database is down
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = value::duration)]
    stall_timeout: Duration,
    #[command(flatten)]
    client: ClientArgs,
}

impl BackupArgs {
    /// Reads the store that `--replaces` names.
    fn replaced(&self) -> Result<Option<States>, CliError> {
        let keys = self.keys.read()?;
        let read =
            |dir: &PathBuf| rollback::read_replaced(&rollback::directory(dir, &keys), &BTreeMap::new());
        self.replaces.as_ref().map(read).transpose()
    }

    /// Corrects the restored stores in `dir`, given the later states that are known.
    fn correct(&self, dir: &Path, later: &States) -> Result<(), CliError> {
        let keys = self.keys.read()?;
        let restored = rollback::read(&rollback::directory(dir, &keys), &BTreeMap::new())?;
        let plan =
            self.tokens.plan(&restored, later, ", or --replaces with the data directory that was in use")?;
        rollback::apply(dir, &keys, &plan, later)?;
        rollback::announce(&plan);
        Ok(())
    }
}

/// Runs `windlass backup`.
///
/// # Errors
/// Fails with exit code 4 if the directory is not empty or the server refuses the request, 5 if the server is
/// unreachable, and 6 if the archive or the copy is damaged.
pub(crate) fn run(args: BackupArgs, out: Output) -> Result<(), CliError> {
    if args.dir.to_string_lossy().contains("://") || args.dir == Path::new("-") {
        return Err(CliError::usage(
            "backup: the destination must be a local directory; `windlass store copy` moves a backup into \
             PostgreSQL, and GET /api/v1/backup returns it as a stream",
        ));
    }
    if args.from.is_none() && args.tokens.is_given() {
        return Err(CliError::usage(
            "backup: a backup has all tokens; choose among them when you restore it",
        ));
    }
    let begun = Instant::now();
    let bar = out.bar(Some(0), "{msg:9} {wide_bar} {bytes} of {total_bytes} [{elapsed}]");
    let location =
        args.from.as_ref().map(|from| continuous::location(&from.to_string_lossy())).transpose()?;
    if let Some(location) = location.filter(|it| args.at.is_some() || Location::may_have_backup(it)) {
        return continuous::restore(&args, location, &bar, out).map_err(|error| error.about("backup"));
    }
    let imported = block_on(copy(&args, &bar));
    bar.finish_and_clear();
    let all = imported.map_err(|error| error.about("backup"))?;
    let (first, seconds) = (&all[0], begun.elapsed().as_secs_f64());
    let records = all.iter().map(|one| one.digest.records).sum();
    let size = all.iter().map(|one| one.digest.bytes).sum();
    let part = describe_part(&all, args.client.named_namespace()?.filter(|_| args.from.is_none()));
    if out.json {
        let mut result = json!({
            "dir": args.dir.to_string_lossy(), "taken_at": first.header.taken_at, "records": records,
            "bytes": size, "seconds": seconds,
        });
        if let Some(part) = part {
            (result["namespaces"], result["note"]) = (json!(all.len()), json!(part));
        }
        return out.json_value(&result);
    }
    out.line(format!(
        "copied and verified {} records, {}, in {seconds:.1} s; {} contains everything that was confirmed \
         before {}",
        count(records),
        bytes(size),
        args.dir.display(),
        first.header.taken_at.to_rfc3339()
    ))?;
    part.map_or(Ok(()), |part| out.line(part))
}

/// Says which namespaces a backup contains. Returns `None` for a server that has only `default`.
fn describe_part(all: &[Imported], name: Option<NamespaceName>) -> Option<String> {
    let first = all.first()?;
    if first.namespace_id.is_some() {
        let name = name.as_ref().map_or("NAME", NamespaceName::as_str);
        return Some(format!(
            "the backup is of one namespace; restore it with `windlass namespace restore {name}`"
        ));
    }
    let count = first.catalog.active().count();
    match all.len() {
        _ if count == 1 => None,
        1 => Some(format!("the backup is of the namespace default only, which is one of {count}")),
        _ => Some(format!("the backup contains all {count} namespaces")),
    }
}

/// Returns the imported stores. The first is that of `default`, or the only one.
async fn copy(args: &BackupArgs, bar: &ProgressBar) -> Result<Vec<Imported>, CliError> {
    let (later, interrupted) = (args.replaced()?.unwrap_or_default(), on_signal()?);
    let destination = Destination::prepare(&args.dir).map_err(refusal)?;
    let (staging, from, keys) = (destination.staging(), args.from.as_deref(), args.keys.read()?);
    let copy_from = async |client: &ClientArgs, dir: &Path| {
        let mut tries = 1..TRIES_MAX;
        loop {
            let source = Source::open(client, from, args.stall_timeout);
            match copy_one(source, dir.to_owned(), keys.clone(), bar, &interrupted).await {
                Err(error) if error.code == ErrorCode::NotFound.name() && tries.next().is_some() => {
                    clear(dir).map_err(refusal)?;
                }
                copied => return copied,
            }
        }
    };
    let first = match copy_from(&args.client, staging).await {
        Err(error) if error.exit == Exit::Unreachable => {
            return Err(explain(error, &args.client.named_namespace()?.unwrap_or_default()));
        }
        first => first?,
    };
    let (catalog, mut all) = (first.catalog.clone(), vec![first]);
    if from.is_none() && args.client.named_namespace()?.is_none() {
        for record in catalog.active().filter(|record| !record.name.is_default()) {
            namespaces::create_parent(staging).map_err(|error| refusal(error.into()))?;
            let (client, dir) =
                (args.client.in_namespace(Some(record.name.clone())), namespaces::directory(staging, record));
            let copied = copy_from(&client, &dir).await;
            all.push(copied.map_err(|error| {
                match error.text.contains(&windlass_core::requests::no_namespace(&record.name).message) {
                    // The copy of `default` still lists it, so the backup would not be complete without it.
                    true => CliError::failure(format!(
                        "namespace {} was deleted during the backup; repeat it",
                        record.name
                    )),
                    false => explain(error, &record.name),
                }
            })?);
        }
    }
    if from.is_some() {
        bar.finish_and_clear();
        args.correct(staging, &later)?;
    }
    destination.finish().map_err(refusal)?;
    Ok(all)
}

/// Returns a token that Ctrl-C or SIGTERM cancels.
fn on_signal() -> Result<CancellationToken, CliError> {
    let mut signals = Signals::listen(StatusPrinter::default())?;
    let interrupted = CancellationToken::new();
    let interrupt = interrupted.clone();
    tokio::spawn(async move {
        signals.next().await;
        interrupt.cancel();
        signals.exit_on_next().await;
    });
    Ok(interrupted)
}

/// Waits for a response of the server for at most `limit`.
async fn within<T>(
    limit: Duration,
    address: &str,
    response: impl Future<Output = Result<T, Error>>,
) -> Result<T, CliError> {
    let Ok(response) = tokio::time::timeout(limit, response).await else {
        let text = format!(
            "the server has sent nothing for {}; `windlass namespace list` shows whether a store is unavailable",
            duration_text(millis(limit))
        );
        return Err(CliError::new(Exit::Unreachable, text));
    };
    response.map_err(|error| translate(address, &error))
}

fn explain(mut error: CliError, namespace: &NamespaceName) -> CliError {
    if error.code == ErrorCode::Denied.name() {
        error.text =
            "the access token is not valid here; use one that was created with --all-namespaces, or \
                      back up one namespace with --namespace"
                .to_owned();
    }
    error.about(format!("namespace {namespace}"))
}

/// Writes the archive of one namespace into a new store in `dir`.
async fn copy_one<'a>(
    source: impl Future<Output = Result<Source<'a>, CliError>>,
    dir: PathBuf,
    keys: Keys,
    bar: &ProgressBar,
    interrupted: &CancellationToken,
) -> Result<Imported, CliError> {
    let opened = interrupted.run_until_cancelled(source).await;
    let mut source = opened.ok_or_else(|| refusal(ImportError::Interrupted))??;
    bar.enable_steady_tick(Duration::from_millis(100));
    let (sender, receiver) = channel(PARTS_WAITING_MAX);
    let mut progress = show_progress(bar.clone(), interrupted.clone());
    let archive = ReceivedParts { receiver, current: io::Cursor::default() };
    let importing = tokio::task::spawn_blocking(move || import(&dir, archive, &keys, &mut progress));
    // Dropping the sender ends the import, which fails unless the archive was complete.
    let sent = interrupted.run_until_cancelled(source.send_to(sender)).await;
    if let Source::Server { backup, .. } = source {
        // The server ends an abandoned backup by itself.
        let _ = tokio::time::timeout(Duration::from_secs(2), backup.cancel()).await;
    }
    let imported = importing.await.map_err(|error| CliError::failure(error.to_string()))?;
    // If the source has failed, its error explains why the import found an incomplete archive.
    imported.map_err(|error| match sent {
        None => refusal(ImportError::Interrupted),
        Some(Err(cause)) => cause,
        Some(Ok(())) => refusal(error),
    })
}

fn show_progress(
    bar: ProgressBar,
    interrupted: CancellationToken,
) -> impl FnMut(ImportProgress) -> ControlFlow<()> {
    let mut shown = None;
    move |progress| {
        // The verification reports every record, which is too often for the bar.
        let step = Some((progress.is_verifying, progress.bytes >> 16));
        if std::mem::replace(&mut shown, step) != step {
            bar.set_message(if progress.is_verifying { "verifying" } else { "copying" });
            bar.set_length(progress.total_bytes.max(progress.bytes));
            bar.set_position(progress.bytes);
        }
        if interrupted.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

pub(super) fn refusal(error: ImportError) -> CliError {
    let exit = match error {
        ImportError::NotEmpty(_) | ImportError::Full => Exit::Refused,
        ImportError::Archive(
            ArchiveError::NotAnArchive | ArchiveError::UnknownFormat(_) | ArchiveError::Key(_),
        )
        | ImportError::TooNew(_) => Exit::Usage,
        ImportError::Archive(_) | ImportError::Unverified(_) => Exit::CheckFailed,
        ImportError::Io { .. } | ImportError::Store(_) | ImportError::Interrupted => Exit::Failure,
    };
    CliError::new(exit, error.to_string())
}

/// The origin of the archive.
enum Source<'a> {
    Server { backup: Backup, address: &'a str, limit: Duration },
    File { input: Box<dyn AsyncRead + Unpin>, path: &'a Path },
}

impl<'a> Source<'a> {
    async fn open(
        client: &'a ClientArgs,
        from: Option<&'a Path>,
        limit: Duration,
    ) -> Result<Source<'a>, CliError> {
        let address = &client.server;
        let Some(path) = from else {
            let mut client = client.clone();
            client.retry_for = client.retry_for.min(limit);
            let server = Server::connect(&client).await?;
            return Ok(Source::Server {
                backup: within(limit, address, server.client().backup()).await?,
                address,
                limit,
            });
        };
        if path == Path::new("-") {
            return Ok(Source::File { input: Box::new(tokio::io::stdin()), path });
        }
        if path.is_dir() {
            let text = "is a directory, not an archive, and has no continuous backup; copy a data directory with `windlass store copy`";
            return Err(CliError::usage(format!("{} {text}", path.display())));
        }
        let file = tokio::fs::File::open(path).await.map_err(|error| unreadable(path, &error))?;
        Ok(Source::File { input: Box::new(file), path })
    }

    /// Sends the parts of the archive until it ends or the import fails.
    async fn send_to(&mut self, sender: Sender<Vec<u8>>) -> Result<(), CliError> {
        loop {
            let part = tokio::select! {
                part = self.next_part() => part?,
                () = sender.closed() => None,
            };
            let Some(part) = part else { return Ok(()) };
            if sender.send(part).await.is_err() {
                return Ok(());
            }
        }
    }

    async fn next_part(&mut self) -> Result<Option<Vec<u8>>, CliError> {
        match self {
            Source::Server { backup, address, limit } => within(*limit, address, backup.next_part()).await,
            Source::File { input, path } => {
                let mut part = Vec::with_capacity(BACKUP_PART_BYTES_MAX);
                let read = input.read_buf(&mut part).await.map_err(|error| unreadable(path, &error))?;
                Ok((read > 0).then_some(part))
            }
        }
    }
}

fn unreadable(path: &Path, error: &io::Error) -> CliError {
    CliError::usage(format!("{} cannot be read: {error}", path.display()))
}

/// Reads the parts that arrive on a channel as one blocking stream.
struct ReceivedParts {
    receiver: Receiver<Vec<u8>>,
    current: io::Cursor<Vec<u8>>,
}

impl Read for ReceivedParts {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64 {
            let Some(part) = self.receiver.blocking_recv() else { return Ok(0) };
            self.current = io::Cursor::new(part);
        }
        Read::read(&mut self.current, buffer)
    }
}
