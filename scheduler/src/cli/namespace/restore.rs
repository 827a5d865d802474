//! `windlass namespace restore` sends the backup of one namespace to a running server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::builder::{PathBufValueParser, TypedValueParser};
use serde_json::json;
use tokio::sync::mpsc;
use windlass_core::backup::paused::pause_copy;
use windlass_core::backup::rollback::State;
use windlass_core::catalog::{read_catalog, read_own_record};
use windlass_core::limits::BACKUP_PART_BYTES_MAX;
use windlass_core::namespace::{NamespaceId, NamespaceName, NamespaceRecord};
use windlass_core::requests::{ErrorCode, NamespaceChange, RestoreRecords, StartRestore, ops};
use windlass_core::store::keys::region;
use windlass_core::store::{ReadError, Store, Write};
use windlass_core::text;

use super::Quotas;
use crate::cli::connect::Server;
use crate::cli::error::{CliError, Exit};
use crate::cli::keys::KeysFlag;
use crate::cli::output::{self, Output, bytes, count};
use crate::cli::process::Signals;
use crate::cli::store::backup_dir::BackupDir;
use crate::cli::store::check_exists;
use crate::cli::store::rollback::{self, States, TokenFlags};
use crate::cli::value;
use crate::rng::Rng;
use crate::store::Keys;
use crate::store::copy::incoming::is_restored;
use crate::store::{self, StoreConfig, namespaces};
use crate::telemetry::StatusPrinter;

/// How long the command waits until a node serves the namespace, and how often it looks.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
const OPEN_POLL: Duration = Duration::from_millis(100);

/// The space that the store of an empty namespace takes, in bytes.
const EMPTY_STORE_BYTES: u64 = 32 << 20;

/// Arguments of `windlass namespace restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// Name of the new namespace; it has the tokens of the original only if it has the same name
    name: NamespaceName,
    /// Directory that `windlass backup` has made
    #[arg(value_parser = PathBufValueParser::new().map(value::bare_path))]
    backup: PathBuf,
    /// The namespace to take from a backup of several [default: the one with the same name]
    #[arg(long, value_name = "NAME")]
    from: Option<NamespaceName>,
    /// Store the namespace in this database of the servers, or in 'main' [default: that of the original]
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
    /// Pause all queues, schedules and time limits until `windlass clock accept --resume`; outboxes still
    /// feed a namespace that has their name
    #[arg(long)]
    paused: bool,
    /// Has no further effect, because --paused suspends the time limits too
    #[arg(long, requires = "paused", hide = true)]
    hold: bool,
    #[command(flatten)]
    tokens: TokenFlags,
    #[command(flatten)]
    quotas: Quotas,
    #[command(flatten)]
    keys: KeysFlag,
}

/// The open store of a backup, with the record of its namespace if the backup has one.
struct Source {
    store: Arc<dyn Store>,
    original: Option<NamespaceRecord>,
    _dir: BackupDir,
}

fn unreadable(error: impl std::fmt::Display) -> CliError {
    CliError::new(Exit::CheckFailed, format!("the backup cannot be read: {error}"))
}

fn open(dir: &Path, keys: &Keys) -> Result<Source, CliError> {
    check_exists(&StoreConfig::sled(dir))?;
    let dir = BackupDir::open(dir, false)?;
    let store = store::open(&rollback::directory(&dir.path, keys)).map_err(unreadable)?;
    Ok(Source { original: read_own_record(&*store), store, _dir: dir })
}

impl Source {
    fn find(RestoreArgs { name, backup, from, keys, .. }: &RestoreArgs) -> Result<Source, CliError> {
        let keys = &keys.read()?;
        let root = match open(backup, keys) {
            Ok(root) => root,
            Err(error) => {
                return Source::find_by_name(backup, keys, from.as_ref().unwrap_or(name))
                    .unwrap_or(Err(error));
            }
        };
        if namespaces::stored_id(&*root.store).map_err(unreadable)?.is_some() {
            if let Some((from, original)) =
                from.as_ref().zip(root.original.as_ref()).filter(|(from, it)| **from != it.name)
            {
                return Err(CliError::new(
                    Exit::NotFound,
                    format!("the backup is of {}, not of {from}", original.name),
                ));
            }
            return Ok(root);
        }
        let catalog = match read_catalog(&*root.store).map_err(unreadable) {
            Ok(catalog) => catalog,
            Err(error) => {
                return Source::find_by_name(backup, keys, from.as_ref().unwrap_or(name))
                    .unwrap_or(Err(error));
            }
        };
        let only = (!catalog.has_several()).then(NamespaceName::default);
        let wanted = from.clone().or(only).unwrap_or_else(|| name.clone());
        let Some(original) = catalog.active().find(|record| record.name == wanted).cloned() else {
            let names: Vec<_> = catalog.active().map(|record| record.name.as_str()).collect();
            let text = format!(
                "the backup has no namespace {wanted}; pass one of these with --from: {}",
                names.join(", ")
            );
            return Err(CliError::new(Exit::NotFound, text));
        };
        if wanted.is_default() {
            return Ok(Source { original: Some(original), ..root });
        }
        root.store.close().map_err(unreadable)?;
        let source = open(&namespaces::directory(backup, &original), keys)?;
        Ok(Source { original: Some(original), ..source })
    }

    /// Opens the folder of a namespace in a full backup whose `default`, with the catalog, is damaged.
    fn find_by_name(backup: &Path, keys: &Keys, name: &NamespaceName) -> Option<Result<Source, CliError>> {
        let has_name = |dir: &PathBuf| {
            let parts = dir.file_name().and_then(|it| it.to_str()?.rsplit_once('-'));
            parts.is_some_and(|(found, _id)| found == name.as_str())
        };
        match &Vec::from_iter(namespaces::directories(backup).ok()?.into_iter().filter(has_name))[..] {
            [dir] => Some(open(dir, keys)),
            _ => None,
        }
    }

    fn spec(&self, args: &RestoreArgs) -> StartRestore {
        let (mut settings, flags) = (NamespaceChange::default(), args.quotas.change());
        if let Some(original) = &self.original {
            settings = NamespaceChange::with_quotas_of(original);
            (settings.database, settings.pin) = (original.database.clone(), original.pin.clone().map(Some));
        }
        settings.memory_bytes = flags.memory_bytes.or(settings.memory_bytes);
        settings.max_bytes = flags.max_bytes.or(settings.max_bytes);
        settings.max_connections = flags.max_connections.or(settings.max_connections);
        settings.database =
            args.database.as_deref().map(|name| text::value(name).to_owned()).or(settings.database.take());
        let id = NamespaceId(Rng::system().u128().to_be_bytes());
        StartRestore { name: args.name.clone(), id, settings, epoch: self.store.epoch() }
    }
}

/// How the records of the backup are changed.
struct Changes {
    omitted_regions: &'static [u8],
    /// Records that are added, or replace those of the backup.
    replaced: BTreeMap<Bytes, Bytes>,
}

impl Changes {
    fn of(source: &Source, writes: Vec<Write>, keeps_tokens: bool) -> Changes {
        let omitted_regions: &[u8] = match &source.original {
            // This audit log records the management of all namespaces.
            Some(original) if original.name.is_default() => &[region::TOKEN, region::AUDIT],
            _ if keeps_tokens => &[],
            _ => &[region::TOKEN],
        };
        let put = |write| if let Write::Put { key, value } = write { Some((key, value)) } else { None };
        Changes { omitted_regions, replaced: writes.into_iter().filter_map(put).collect() }
    }
}

/// Sends the records of `store` in parts, until the receiver is dropped. Blocks the thread.
fn read_parts(
    store: &dyn Store,
    Changes { omitted_regions, replaced }: Changes,
    parts: &mpsc::Sender<RestoreRecords>,
) -> Result<(), ReadError> {
    let (mut part, mut size) = (RestoreRecords::default(), 0);
    let mut add = |key: &[u8], value: &[u8]| {
        size += key.len() + value.len();
        part.0.push((key.to_vec(), value.to_vec()));
        if size < BACKUP_PART_BYTES_MAX {
            return true;
        }
        size = 0;
        parts.blocking_send(std::mem::take(&mut part)).is_ok()
    };
    if !replaced.iter().all(|(key, value)| add(key, value)) {
        return Ok(());
    }
    store.scan(&[], &[0xff], &mut |key, value| {
        let is_omitted = !is_restored(key) || key.first().is_some_and(|it| omitted_regions.contains(it));
        is_omitted || replaced.contains_key(key) || add(key, &value)
    })?;
    // The send fails only if the restore has failed already.
    let _ = parts.blocking_send(part);
    Ok(())
}

/// Returns the number of records and their size.
async fn upload(
    server: &Server,
    id: NamespaceId,
    store: Arc<dyn Store>,
    changes: Changes,
    out: Output,
) -> Result<(u64, u64), CliError> {
    let (sender, mut parts) = mpsc::channel(1);
    let reading = tokio::task::spawn_blocking(move || read_parts(&*store, changes, &sender));
    let (bar, mut records, mut size) = (out.bar(None, "{spinner} {bytes} [{elapsed}]"), 0, 0);
    while let Some(part) = parts.recv().await {
        records += part.0.len() as u64;
        size += part.0.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
        server.call(ops::WriteRestore { id, records: part }).await?;
        bar.set_position(size);
    }
    bar.finish_and_clear();
    reading.await.map_err(unreadable)?.map_err(unreadable)?;
    server.call(ops::EndRestore { id, records: Some(records) }).await.map(|_| (records, size))
}

/// Refuses a backup that would fill the server's disk, because all namespaces would then refuse jobs.
async fn check_space(server: &Server, store: &dyn Store) -> Result<(), CliError> {
    let Some(disk) = server.call(ops::GetUsage).await?.disk else { return Ok(()) };
    let needed = store.snapshot().map_err(unreadable)?.estimated_bytes() + EMPTY_STORE_BYTES;
    let free = disk.free_bytes.saturating_sub(disk.reserved_bytes);
    if needed <= free {
        return Ok(());
    }
    let text = format!(
        "the namespace needs about {}, but the server has only {} beyond its reserve; free some space",
        bytes(needed),
        bytes(free)
    );
    Err(CliError::new(Exit::Refused, text))
}

async fn wait_until_served(server: &Server, name: &NamespaceName) -> Result<(), CliError> {
    let begun = Instant::now();
    loop {
        let view = match super::find(server, name).await {
            // The second namespace can end the right of an admin of `default` to list namespaces.
            Err(error) if error.code == ErrorCode::Denied.name() => return Ok(()),
            found => found?.unwrap_or_default(),
        };
        if view.owner.is_some() {
            return Ok(());
        }
        if view.error.is_some() || begun.elapsed() >= OPEN_TIMEOUT {
            let why = view.error.unwrap_or_else(|| "no node serves it yet".to_owned());
            return Err(CliError::failure(format!(
                "namespace {name} was restored but is not available: {why}"
            )));
        }
        tokio::time::sleep(OPEN_POLL).await;
    }
}

pub(super) async fn run(server: &Server, args: &RestoreArgs, out: Output) -> Result<(), CliError> {
    let (source, name) = (Source::find(args)?, &args.name);
    let spec = source.spec(args);
    check_space(server, &*source.store).await?;
    // A token does not depend on the name of its namespace, so a copy under another name must not get the
    // tokens of the original.
    let (id, is_original) = (spec.id, source.original.as_ref().is_some_and(|it| it.name == *name));
    let states = States::from([(name.clone(), State::read(&*source.store).map_err(unreadable)?)]);
    let plan =
        if is_original { args.tokens } else { TokenFlags::WITHOUT }.plan(&states, &States::new(), "")?;
    let keeps_tokens = is_original && plan[name].tokens.is_empty();
    let paused =
        args.paused.then(|| pause_copy(&*source.store, value::now())).transpose().map_err(unreadable)?;
    let changes = Changes::of(&source, paused.unwrap_or_else(|| plan[name].writes.clone()), keeps_tokens);
    let mut signals = Signals::listen(StatusPrinter::default())?;
    server.call(spec).await.map_err(|error| explain(error, args))?;
    let uploaded = tokio::select! {
        uploaded = upload(server, id, Arc::clone(&source.store), changes, out) => uploaded,
        _ = signals.next() => Err(CliError::failure("interrupted; the server removes the incomplete copy")),
    };
    if uploaded.is_err() {
        // The server ends an abandoned restore by itself.
        let cancel = server.client().call(ops::EndRestore { id, records: None });
        let _ = tokio::time::timeout(Duration::from_secs(2), cancel).await;
    }
    // Nothing was written, so an error while closing loses nothing.
    let _ = source.store.close();
    let (records, size) = uploaded?;
    wait_until_served(server, name).await?;
    if out.json {
        return out.json_value(
            &json!({"namespace": name, "records": records, "bytes": size, "has_tokens": keeps_tokens}),
        );
    }
    out.line(format!("restored namespace {name}: {} records, {}", count(records), bytes(size)))?;
    if args.paused {
        output::note(format!(
            "windlass: nothing expires in the copy until you run `windlass clock accept --resume --namespace {name}`"
        ));
    }
    rollback::announce(&plan);
    match source.original {
        None => output::note(
            "windlass: the backup is from an older version and does not name its namespace, so its tokens and quotas were left out",
        ),
        Some(_) if !is_original && !args.paused => {
            output::note(
                "windlass: the schedules of the original fire in the copy too, which --paused prevents",
            );
        }
        Some(_) => {}
    }
    Ok(())
}

fn explain(mut error: CliError, args: &RestoreArgs) -> CliError {
    if error.text.contains("already exists") {
        error.text =
            format!("{}; delete it first, or choose another name and pass --from {}", error.text, args.name);
    } else if args.database.is_none() && error.text.contains("database") && error.exit == Exit::Usage {
        error.text = format!("{}; to restore it into the main store, pass --database main", error.text);
    }
    error
}
