//! `windlass store` migrates and checks a PostgreSQL store, copies one store to another, and moves a
//! namespace to another database.

pub(super) mod backup_dir;
mod create;
mod database_checks;
pub(super) mod findings;
mod move_namespace;
mod namespace_checks;
mod orphans;
mod pause;
mod repair;
pub(super) mod rollback;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::value::read_place;
use clap::Subcommand;
use serde_json::json;
use windlass_cli::connect::ClientArgs;
use windlass_core::namespace::{NamespaceName, NamespaceRecord};
use windlass_core::text;

use self::backup_dir::BackupDir;
use self::findings::Finding;
use self::rollback::{Plan, States, TokenFlags};
use super::backup::continuous::{self, TargetChecks};
use super::error::{CliError, Exit};
use super::keys::KeysFlag;
use super::output::{self, Output, bytes, count};
use crate::config::{ServerFlags, environment, resolve};
use crate::store::cipher::{self, Keys};
use crate::store::copy::{Copied, CopyError, copy_into};
use crate::store::postgres::database::{Database, DbConnection, DbError, accepted_off, is_database_url};
use crate::store::postgres::migrations::{self, Schema};
use crate::store::{DatabaseUrl, OpenError, StoreConfig, is_in};

/// Arguments of `windlass store`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  # Create or upgrade the tables
  windlass store migrate postgres://windlass@db/jobs
  # Check the database that the server configuration names
  windlass store check
  # Move from the embedded store to PostgreSQL
  windlass store copy ./windlass-data postgres://windlass@db/jobs --latest")]
pub(crate) struct StoreArgs {
    #[command(subcommand)]
    command: StoreCommand,
}

impl StoreArgs {
    /// Whether `--namespace` applies to the command.
    pub(super) fn takes_namespace(&self) -> bool {
        matches!(self.command, StoreCommand::Repair(_) | StoreCommand::Status(_) | StoreCommand::Rewrite(_))
    }
}

#[derive(Debug, Subcommand)]
enum StoreCommand {
    /// Create an empty embedded store unless there is one, for a server that runs with --require-store
    #[command(before_help = "\
Examples:
  windlass store create /var/lib/windlass")]
    Create {
        /// The data directory [default: that of the server configuration]
        dir: Option<String>,
    },
    /// Print a new random key for the file of --encryption-keys-file
    #[command(before_help = "\
Examples:
  (umask 077; windlass store key >> /etc/windlass/keys)")]
    Key,
    /// Show which encryption keys the store of a running server needs
    #[command(before_help = "\
Examples:
  windlass store status")]
    Status(ClientArgs),
    /// Make a running server rewrite its store, to remove deleted data from the disk or to retire a key
    #[command(before_help = "\
Examples:
  windlass store rewrite
  windlass store rewrite --namespace shop")]
    Rewrite(ClientArgs),
    /// Create or upgrade the tables in a PostgreSQL database; servers also do this at startup if they have
    /// permission
    #[command(before_help = "\
Examples:
  windlass store migrate postgres://owner@db/jobs
  WINDLASS_STORE_FILE=/run/secrets/store windlass store migrate")]
    Migrate {
        #[command(flatten)]
        place: DatabaseArgs,
    },
    /// Check a PostgreSQL store (connection, durability, tables, format, owners), check an archive, or list
    /// the restorable periods of a continuous backup
    #[command(before_help = "\
Examples:
  windlass store check postgres://windlass@db/jobs
  windlass store check s3://acme/windlass --verify
  windlass store check --json | jq '.checks[] | select(.ok | not)'")]
    Check {
        #[command(flatten)]
        place: DatabaseArgs,
        #[command(flatten)]
        backup: TargetChecks,
    },
    /// Copy a store into an empty store, even between storage engines; no server may be running on either
    #[command(before_help = "\
Examples:
  # Move from the embedded store to PostgreSQL
  windlass store copy /var/lib/windlass postgres://windlass@db/jobs --latest
  # Restore a backup, without the tokens that were revoked since
  windlass store copy /backup/monday /var/lib/windlass --replaces /backup/before
  # Restore a cluster, and keep the namespaces of the database eu there
  windlass store copy /backup/monday @main.url --database-file databases \\
      --keep-tokens
  # Move back to the embedded store
  windlass store copy postgres://windlass@db/jobs ./windlass-data")]
    Copy {
        /// The source store: a data directory, a postgres:// URL, or @FILE to read either from a file, which
        /// keeps the password off the command line
        from: String,
        /// The destination store, in the same forms; it must be empty or not exist yet
        to: String,
        #[command(flatten)]
        age: SourceAge,
        /// Do not encrypt the copy, although there is a key file
        #[arg(long)]
        decrypt: bool,
        #[command(flatten)]
        more: move_namespace::MoreDatabases,
    },
    /// Pause all queues, schedules and time limits of a restored store, and raise its fencing tokens, before
    /// a server opens it
    #[command(before_help = "\
Examples:
  windlass store pause /var/lib/windlass")]
    Pause {
        /// The store: a data directory, a postgres:// URL, or @FILE to read either from a file
        #[arg(value_name = "STORE")]
        place: String,
        #[command(flatten)]
        more: move_namespace::MoreDatabases,
    },
    /// Move a namespace to another PostgreSQL database; stop all nodes first
    #[command(before_help = "\
Examples:
  # The databases are those of the server configuration
  windlass store move shop --to eu
  windlass store move shop --to main --database-file /etc/windlass/databases")]
    Move(move_namespace::MoveArgs),
    /// List the shards in the PostgreSQL databases that no namespace uses, as after a restore, or adopt or
    /// delete one
    #[command(before_help = "\
Examples:
  windlass store orphans
  windlass store orphans --adopt eu/3 --as shop
  windlass store orphans --delete eu/3")]
    Orphans(orphans::OrphanArgs),
    /// Write a new data directory from the intact parts of a damaged one, and report what is lost
    Repair(repair::RepairArgs),
    /// Add the backup of one namespace to a store on which no server runs; see also `namespace restore`
    #[command(before_help = "\
Examples:
  windlass store restore shop /backup/shop /var/lib/windlass
  windlass store restore shop /backup/shop postgres://windlass@db/jobs")]
    Restore {
        /// Name of the new namespace; it has no tokens if the original had another name
        name: NamespaceName,
        /// Directory that `windlass backup --namespace` made, or a folder in `namespaces` of a full backup
        backup: PathBuf,
        /// The store: a data directory, a postgres:// URL, or @FILE to read either from a file
        to: String,
        #[command(flatten)]
        tokens: TokenFlags,
        #[command(flatten)]
        trust: DatabaseFlags,
    },
}

/// The flags that say what has happened since the source of a copy was last in use.
#[derive(Debug, clap::Args)]
struct SourceAge {
    /// The source is no backup but the latest state, so copy it unchanged [default: if it is a database]
    #[arg(long, conflicts_with_all = ["replaces", "keep_tokens", "without_tokens"])]
    latest: bool,
    /// The store that the copy replaces; its revocations and the firings of its schedules are carried over
    #[arg(long, value_name = "STORE")]
    replaces: Option<String>,
    #[command(flatten)]
    tokens: TokenFlags,
}

impl SourceAge {
    /// Returns the corrections for a copy of `source`, given the states of the store that it replaces.
    fn plan(&self, source: &StoreConfig, later: &States) -> Result<Plan, CliError> {
        if self.latest || source.database.is_some() && self.replaces.is_none() && !self.tokens.is_given() {
            return Ok(Plan::new());
        }
        let remedy = ", --replaces with the store that was in use, or --latest if the source is that store";
        self.tokens.plan(&rollback::read(source, &BTreeMap::new())?, later, remedy)
    }
}

/// The flags that set which CA certificates to trust for the database, which of its durability settings may
/// be off, and the encryption keys.
#[derive(Debug, clap::Args)]
struct DatabaseFlags {
    /// PEM file with the CA certificates used to verify the PostgreSQL server's certificate
    #[arg(long, value_name = "FILE")]
    store_ca: Option<PathBuf>,
    /// PostgreSQL durability settings that are allowed to be off: fsync, full_page_writes, or both separated
    /// by a comma
    #[arg(long, value_name = "SETTINGS")]
    store_accept_off: Option<String>,
    #[command(flatten)]
    keys: KeysFlag,
}

impl DatabaseFlags {
    /// Returns these flags as settings that override the server configuration.
    fn server_flags(&self) -> ServerFlags {
        let mut flags = ServerFlags::default();
        if let Some(ca) = &self.store_ca {
            flags = flags.or("store_ca", &ca.display().to_string());
        }
        if let Some(settings) = &self.store_accept_off {
            flags = flags.or("store_accept_off", settings);
        }
        if let Some(file) = &self.keys.encryption_keys_file {
            flags = flags.or("encryption_keys_file", &file.display().to_string());
        }
        flags
    }

    fn url(&self, text: &str) -> Result<DatabaseUrl, CliError> {
        let mut url = DatabaseUrl::parse(text).map_err(|e| CliError::usage(format!("store: {e}")))?;
        let variable = |name| {
            environment(name)
                .map(|it| text::value(&it).to_owned())
                .filter(|it| !it.is_empty() && it != "none")
        };
        url.trust(self.store_ca.clone().or_else(|| variable("WINDLASS_STORE_CA").map(PathBuf::from)));
        let accepted = self.store_accept_off.clone().or_else(|| variable("WINDLASS_STORE_ACCEPT_OFF"));
        let accepted = accepted_off(accepted.as_deref().unwrap_or("none"));
        url.accept_off(accepted.map_err(|e| CliError::usage(format!("--store-accept-off: {e}")))?);
        Ok(url)
    }
}

/// The arguments that select a database.
#[derive(Debug, clap::Args)]
struct DatabaseArgs {
    /// URL of the database, @FILE to read it from a file, or for `check` the place of a backup
    /// [default: that of the server configuration]
    #[arg(value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    trust: DatabaseFlags,
}

impl DatabaseArgs {
    fn find(self) -> Result<DatabaseUrl, CliError> {
        let Some(url) = self.url else {
            let config = resolve(&self.trust.server_flags(), &environment)?.config;
            let text = "store: the server configuration does not use PostgreSQL; pass a URL such as \
                postgres://windlass@db/jobs";
            return config.database.ok_or_else(|| CliError::usage(text));
        };
        self.trust.url(&read_place(&url)?)
    }
}

/// Runs `windlass store`.
///
/// # Errors
/// Fails with exit code 2 for an invalid location, 3 if the source store does not exist, 4 for a store that
/// is in use or not empty, 5 for an unreachable database, and 6 for a failed check.
pub(crate) fn run(args: StoreArgs, out: Output) -> Result<(), CliError> {
    match args.command {
        StoreCommand::Create { dir } => create::run(dir.as_deref(), out),
        StoreCommand::Key if out.json => out.json_value(&json!({ "key": cipher::new_key() })),
        StoreCommand::Key => out.line(cipher::new_key()),
        StoreCommand::Status(client) => windlass_cli::store::run(&client, false, out),
        StoreCommand::Rewrite(client) => windlass_cli::store::run(&client, true, out),
        StoreCommand::Migrate { place } => migrate(place.find()?, out),
        StoreCommand::Check { place, backup } => check(place, backup, out),
        StoreCommand::Copy { from, to, age, decrypt, more } => {
            let named = named_databases(&to, &more)?;
            let (from, mut to) = (store(&from, &more.trust)?, store(&to, &more.trust)?);
            let replaced =
                age.replaces.as_ref().map(|it| rollback::read_replaced(&store(it, &more.trust)?, &named));
            let later = replaced.transpose()?.unwrap_or_default();
            to.keys = if decrypt { Keys::default() } else { more.trust.keys.read()? };
            to.epoch_min = later.values().map(|state| state.epoch).max().unwrap_or(0);
            copy_store(&from, (&to, &named), |source| age.plan(source, &later), out)
        }
        StoreCommand::Orphans(args) => orphans::run(&args, out),
        StoreCommand::Pause { place, more } => {
            pause::run(&store(&place, &more.trust)?, &named_databases(&place, &more)?, out)
        }
        StoreCommand::Repair(args) => repair::run(&args, out),
        StoreCommand::Move(args) => move_namespace::run(&args, out),
        StoreCommand::Restore { name, backup, to, tokens, trust } => {
            let (backup, keys) = (BackupDir::open(&backup, false)?, trust.keys.read()?);
            let (source, to) =
                (rollback::directory(&backup.path, &keys), store(&to, &trust)?.with_keys(&keys));
            move_namespace::run_restore(&name, &source, &to, tokens, out)
        }
    }
}

fn named_databases(
    main: &str,
    more: &move_namespace::MoreDatabases,
) -> Result<BTreeMap<String, DatabaseUrl>, CliError> {
    Ok(match main.strip_prefix('@') {
        _ if more.is_empty() => BTreeMap::new(),
        Some(file) => more.with_main(None, Some(file))?.named,
        None => more.with_main(Some(main), None)?.named,
    })
}

fn db_error(place: &str, error: &DbError) -> CliError {
    let exit = match error {
        DbError::Away(_) | DbError::Lost(_) => Exit::Unreachable,
        DbError::Full(_) | DbError::Refused(_) => Exit::Failure,
    };
    CliError::new(exit, format!("store: {place}: {error}"))
}

fn connect(url: DatabaseUrl) -> Result<Database, CliError> {
    Database::new(url).map_err(|e| CliError::failure(format!("store: {e}")))
}

fn migrate(url: DatabaseUrl, out: Output) -> Result<(), CliError> {
    let database = connect(url)?;
    let (place, for_task) = (database.place(), database.clone());
    let migrated = database.wait(async move {
        let mut session = DbConnection::new(for_task);
        let found = migrations::migrate(&mut session).await?;
        // Servers whose role cannot create tables need these before the first namespace is created.
        match found {
            Schema::Newer(_) => Ok((found, Ok(()))),
            _ => Ok((found, migrations::create_namespace_tables(&mut session).await)),
        }
    });
    let (found, for_namespaces) = migrated.map_err(|e| db_error(&place, &e))?;
    match for_namespaces {
        // Only namespaces need the tables, so a role without the permission is no reason to fail.
        Err(DbError::Refused(text)) => output::note(format!("windlass: {text}")),
        other => other.map_err(|e| db_error(&place, &e))?,
    }
    let known = migrations::VERSION;
    let done = match found {
        Schema::Absent => format!("created the tables, version {known}"),
        Schema::Older(version) => format!("upgraded the tables from version {version} to {known}"),
        Schema::Current => format!("the tables are already at version {known}"),
        Schema::Newer(version) => {
            let text = format!(
                "store: {place}: the tables are at version {version}, but this program supports only up to \
                 {known}"
            );
            return Err(CliError::new(Exit::Refused, format!("{text}; upgrade Windlass")));
        }
    };
    if out.json {
        return out
            .json_value(&json!({ "store": place, "version": known, "changed": found != Schema::Current }));
    }
    out.line(format!("{place}: {done}"))
}

fn check(place: DatabaseArgs, mut flags: TargetChecks, out: Output) -> Result<(), CliError> {
    let mut keys = place.trust.keys.read()?;
    let location = match place.url.as_deref().map(text::value) {
        Some(url)
            if ["s3:", "http:", "https:"].iter().any(|scheme| url.to_lowercase().starts_with(scheme))
                || url.starts_with(['/', '.'])
                || PathBuf::from(url).exists() =>
        {
            Some(continuous::location(url)?)
        }
        Some(_) => None,
        None => {
            let backup = resolve(&place.trust.server_flags(), &environment)?.config.backup;
            flags.credentials.with_role.get_or_insert(backup.with_role);
            keys = backup.keys;
            backup.location
        }
    };
    if let Some(location) = location {
        return report(&location.to_string(), &continuous::check(&location, &flags, &keys)?, out);
    }
    if flags.write || flags.verify {
        return Err(CliError::usage(
            "store: --write and --verify need the directory or s3:// URL of a backup",
        ));
    }
    let database = connect(place.find()?)?;
    let (place, for_task) = (database.place(), database.clone());
    let looked =
        database.wait(async move { Ok(database_checks::run(&mut DbConnection::new(for_task)).await) });
    report(&place, &looked.map_err(|e| db_error(&place, &e))?, out)
}

fn report(place: &str, checks: &[Finding], out: Output) -> Result<(), CliError> {
    let whole = checks.iter().all(|check| check.ok);
    if out.json {
        let all: Vec<_> = checks.iter().map(Finding::json).collect();
        out.json_value(&json!({ "store": place, "ok": whole, "checks": all }))?;
    } else {
        checks.iter().try_for_each(|check| check.print(out))?;
    }
    match whole {
        true => Ok(()),
        false => Err(CliError::new(Exit::CheckFailed, format!("store: {place} failed a check; see above"))),
    }
}

fn store(text: &str, trust: &DatabaseFlags) -> Result<StoreConfig, CliError> {
    let (text, keys) = (&read_place(text)?, trust.keys.read()?.without_conversion());
    if is_database_url(text) {
        return Ok(StoreConfig::postgres(trust.url(text)?).with_keys(&keys));
    }
    // Reject a libpq connection string (`key=value …`) instead of treating it as a directory name. It may
    // contain a password, so the error does not repeat it.
    if text.contains("://") || text.contains("dbname=") || text.contains("password=") {
        return Err(CliError::usage(
            "store: a store must be a directory or a URL such as postgres://user@host/database",
        ));
    }
    Ok(StoreConfig::sled(text).with_keys(&keys))
}

fn refusal(error: &CopyError) -> CliError {
    let exit = match error {
        CopyError::NotEmpty(_) | CopyError::Open(OpenError::Locked { .. } | OpenError::Owned { .. }) => {
            Exit::Refused
        }
        CopyError::Open(OpenError::Key(_)) => Exit::Usage,
        CopyError::Open(OpenError::Damaged(_)) => Exit::CheckFailed,
        _ => Exit::Failure,
    };
    CliError::new(exit, format!("store: {error}"))
}

/// Shows how much `work` has copied, while it runs.
fn with_progress<T>(out: Output, work: impl FnOnce(&mut dyn FnMut(Copied)) -> T) -> T {
    let bar = out.bar(None, "{spinner} {pos} records, {msg} [{elapsed}]");
    bar.enable_steady_tick(Duration::from_millis(100));
    let result = work(&mut |done: Copied| {
        if done.pairs.is_multiple_of(256) {
            bar.set_position(done.pairs);
            bar.set_message(bytes(done.bytes));
        }
    });
    bar.finish_and_clear();
    result
}

pub(super) fn check_exists(from: &StoreConfig) -> Result<(), CliError> {
    if from.database.is_none() && from.data_dir.is_file() {
        let text =
            "is a file, not a data directory; unpack an archive with `windlass backup DIR --from FILE`";
        return Err(CliError::usage(format!("store: {} {text}", from.data_dir.display())));
    }
    // Check that the source store exists, because opening a mistyped directory would create an empty store.
    let is_there = from.database.is_some() || is_in(&from.data_dir).map_err(|e| refusal(&e.into()))?;
    if !is_there {
        let text = format!("store: there is no store in {}", from.data_dir.display());
        return Err(CliError::new(Exit::NotFound, text));
    }
    Ok(())
}

fn copy_store(
    from: &StoreConfig,
    (to, named): (&StoreConfig, &BTreeMap<String, DatabaseUrl>),
    plan: impl FnOnce(&StoreConfig) -> Result<Plan, CliError>,
    out: Output,
) -> Result<(), CliError> {
    check_exists(from)?;
    let begun = Instant::now();
    let dir = from.database.is_none().then(|| BackupDir::open(&from.data_dir, true)).transpose()?;
    let source =
        dir.as_ref().map_or_else(|| from.clone(), |dir| StoreConfig::sled(&dir.path).with_keys(&from.keys));
    let plan = plan(&source)?;
    let copied = with_progress(out, |progress| copy_into(&source, (to, named), &plan, progress));
    let (copied, merged) = copied.map_err(|error| refusal(&error))?;
    for NamespaceRecord { name, database, .. } in merged.into_iter().filter(|_| to.database.is_some()) {
        let database = database.unwrap_or_default();
        output::note(format!(
            "windlass: namespace {name} was in the database {database}, and is now in the main store because \
             --database does not name that; `windlass store move {name} --to {database}` moves it back"
        ));
    }
    rollback::announce(&plan);
    let seconds = begun.elapsed().as_secs_f64();
    if out.json {
        return out.json_value(&json!({
            "from": from.place(), "to": to.place(), "records": copied.pairs, "bytes": copied.bytes, "seconds": seconds,
        }));
    }
    out.line(format!(
        "copied {} records, {}, from {} to {} in {seconds:.1} s",
        count(copied.pairs),
        bytes(copied.bytes),
        from.place(),
        to.place()
    ))?;
    output::note(
        "windlass: run servers on only one of the two stores; if servers run on both, every job runs twice",
    );
    Ok(())
}
