//! `windlass store move` moves a namespace to another PostgreSQL database, and `windlass store restore` adds
//! one from a backup.

use std::collections::BTreeMap;

use serde_json::json;
use windlass_core::namespace::{MAIN_DATABASE, NamespaceName};
use windlass_core::text;

use super::rollback::{self, States, TokenFlags};
use super::{DatabaseFlags, check_exists, refusal, with_progress};
use crate::cli::error::CliError;
use crate::cli::output::{Output, bytes, count};
use crate::config::{environment, resolve};
use crate::store::StoreConfig;
use crate::store::copy::Copied;
use crate::store::copy::relocate::{DatabaseUrls, MoveError, relocate};
use crate::store::copy::restore::restore;

/// Arguments of `windlass store move`.
#[derive(Debug, clap::Args)]
pub(super) struct MoveArgs {
    /// Name of the namespace
    name: NamespaceName,
    /// Name of the database in the server configuration, or 'main' for the main store
    #[arg(long, value_name = "DATABASE")]
    to: String,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// The flags that name all databases of a cluster.
#[derive(Debug, clap::Args)]
pub(super) struct ClusterFlags {
    /// URL of the main store [default: that of the server configuration]
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// File that contains the URL of the main store
    #[arg(long, value_name = "FILE")]
    store_file: Option<String>,
    #[command(flatten)]
    more: MoreDatabases,
}

/// The flags that name the additional databases.
#[derive(Debug, clap::Args)]
pub(super) struct MoreDatabases {
    /// An additional database, as for `windlass server`
    #[arg(long, value_name = "NAME=URL")]
    database: Option<String>,
    /// File with additional databases, one per line in the form NAME URL
    #[arg(long, value_name = "FILE")]
    database_file: Option<String>,
    #[command(flatten)]
    pub(super) trust: DatabaseFlags,
}

impl ClusterFlags {
    pub(super) fn databases(&self) -> Result<DatabaseUrls, CliError> {
        self.more.with_main(self.store.as_deref(), self.store_file.as_deref())
    }
}

impl MoreDatabases {
    pub(super) fn is_empty(&self) -> bool {
        self.database.is_none() && self.database_file.is_none()
    }

    pub(super) fn with_main(
        &self,
        store: Option<&str>,
        file: Option<&str>,
    ) -> Result<DatabaseUrls, CliError> {
        let mut flags = self.trust.server_flags();
        for (key, value) in [
            ("store", store),
            ("store_file", file),
            ("database", self.database.as_deref()),
            ("database_file", self.database_file.as_deref()),
        ] {
            if let Some(value) = value {
                flags = flags.or(key, value);
            }
        }
        let resolved = resolve(&flags, &environment)?;
        let text = "store: the server configuration does not use PostgreSQL; pass --store or --store-file";
        let main = resolved.config.database.ok_or_else(|| CliError::usage(text))?;
        Ok(DatabaseUrls { main, named: resolved.config.databases, keys: resolved.config.keys })
    }
}

pub(super) fn run(args: &MoveArgs, out: Output) -> Result<(), CliError> {
    let (databases, name, to) = (args.cluster.databases()?, &args.name, text::value(&args.to));
    let database = Some(to).filter(|to| *to != MAIN_DATABASE);
    let moved = with_progress(out, |progress| relocate(&databases, name, database, progress));
    report(moved, name, to, &format!("moved namespace {name} to the database {to}"), out)
}

pub(super) fn run_restore(
    name: &NamespaceName,
    backup: &StoreConfig,
    to: &StoreConfig,
    tokens: TokenFlags,
    out: Output,
) -> Result<(), CliError> {
    check_exists(backup)?;
    check_exists(to)?;
    let states = rollback::read(backup, &BTreeMap::new())?;
    let tokens = if states.contains_key(name) { tokens } else { TokenFlags::WITHOUT };
    let plan = tokens.plan(&states, &States::new(), "")?;
    let restored = with_progress(out, |progress| restore(backup, to, name, plan.values().next(), progress));
    report(restored, name, &to.place(), &format!("restored namespace {name} in {}", to.place()), out)?;
    rollback::announce(&plan);
    Ok(())
}

pub(super) fn error_of(error: MoveError) -> CliError {
    match error {
        MoveError::Refused(error) => CliError::api(&error),
        MoveError::Failed(error) => refusal(&error),
    }
}

pub(super) fn report(
    moved: Result<Copied, MoveError>,
    name: &NamespaceName,
    to: &str,
    done: &str,
    out: Output,
) -> Result<(), CliError> {
    let moved = moved.map_err(error_of)?;
    if out.json {
        let (records, bytes) = (moved.pairs, moved.bytes);
        return out.json_value(&json!({ "namespace": name, "to": to, "records": records, "bytes": bytes }));
    }
    out.line(format!("{done}: {} records, {}", count(moved.pairs), bytes(moved.bytes)))
}
