//! `windlass store orphans` lists, adopts and deletes the shards that no namespace uses.

use serde_json::json;
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::{MAIN_DATABASE, NamespaceName, NamespaceRecord};
use windlass_core::text;

use super::move_namespace::{ClusterFlags, error_of, report};
use super::with_progress;
use crate::cli::error::CliError;
use crate::cli::output::{self, Output, count};
use crate::cli::queue::may_delete;
use crate::store::copy::orphans;
use crate::store::copy::relocate::DatabaseUrls;

/// Arguments of `windlass store orphans`.
#[derive(Debug, clap::Args)]
pub(super) struct OrphanArgs {
    /// Make this shard a namespace; stop all nodes first
    #[arg(long, value_name = "DATABASE/SHARD", value_parser = place, requires = "name", conflicts_with = "delete")]
    adopt: Option<ShardLocation>,
    /// Name of the adopted namespace
    #[arg(long = "as", value_name = "NAME", requires = "adopt")]
    name: Option<NamespaceName>,
    /// Delete this shard with all its data
    #[arg(long, value_name = "DATABASE/SHARD", value_parser = place)]
    delete: Option<ShardLocation>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Debug, Clone)]
struct ShardLocation(String, ShardNo);

fn place(typed: &str) -> Result<ShardLocation, String> {
    let parts = text::value(typed).rsplit_once('/');
    let place =
        parts.and_then(|(database, shard)| Some(ShardLocation(database.to_owned(), shard.parse().ok()?)));
    place.ok_or_else(|| "expected a database and a number as the list shows them, such as eu/3".to_owned())
}

pub(super) fn run(args: &OrphanArgs, out: Output) -> Result<(), CliError> {
    let databases = args.cluster.databases()?;
    if let Some((ShardLocation(database, shard), name)) = args.adopt.as_ref().zip(args.name.as_ref()) {
        let adopted =
            with_progress(out, |progress| orphans::adopt(&databases, (database, *shard), name, progress));
        return report(
            adopted,
            name,
            database,
            &format!("adopted {database}/{shard} as namespace {name}"),
            out,
        );
    }
    let Some(ShardLocation(database, shard)) = &args.delete else { return list(&databases, out) };
    let mut answer = Ok(args.yes);
    let ask = |records| {
        if !args.yes {
            answer = may_delete(&format!("shard {database}/{shard} has {} records", count(records)), "it");
        }
        answer == Ok(true)
    };
    let is_deleted = orphans::delete(&databases, (database, *shard), ask).map_err(error_of)?;
    answer?;
    if out.json {
        return out.json_value(&json!({ "deleted": is_deleted }));
    }
    out.line(format!("shard {database}/{shard} {}", if is_deleted { "deleted" } else { "was not deleted" }))
}

fn list(databases: &DatabaseUrls, out: Output) -> Result<(), CliError> {
    let name =
        |it: &NamespaceRecord| format!("{}/{}", it.database.as_deref().unwrap_or(MAIN_DATABASE), it.shard);
    let names: Vec<_> = orphans::list(databases).map_err(error_of)?.iter().map(name).collect();
    if out.json {
        return out.json_value(&names);
    }
    if names.is_empty() {
        output::note("every shard belongs to a namespace");
    }
    names.into_iter().try_for_each(|name| out.line(name))
}
