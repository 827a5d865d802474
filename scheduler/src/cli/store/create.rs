//! `windlass store create` creates an empty embedded store, for a server that runs with `require_store`.

use serde_json::json;
use windlass_broker::clock::Clock;
use windlass_broker::namespaces::SharedCatalog;

use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;
use crate::cli::server::{advise, is_new, node_config};
use crate::config::{ServerFlags, StoreKind, environment, resolve};
use crate::store;
use crate::store::backup::{ContinuousBackup, Surroundings};

pub(super) fn run(dir: Option<&str>, out: Output) -> Result<(), CliError> {
    // The error does not repeat the argument, which may contain a password.
    if dir.is_some_and(|dir| dir.starts_with('@') || dir.contains("://")) {
        return Err(CliError::usage(
            "store: this command takes a directory; for a database, use `windlass store migrate`",
        ));
    }
    let flags = dir.into_iter().fold(ServerFlags::default(), |flags, dir| flags.or("data_dir", dir));
    let resolved = resolve(&flags, &environment)?;
    let config = resolved.config;
    let is_created = is_new(&config).map_err(|error| match error.exit {
        Exit::NotFound => CliError::new(
            error.exit,
            "store: require_store forbids a new store; to begin without data, set WINDLASS_REQUIRE_STORE=false \
             for this command",
        ),
        _ => error,
    })?;
    if is_created {
        // As at the start of a server, this refuses to begin without data if there is a backup to restore.
        let server = Surroundings {
            data_dir: config.data_dir.clone(),
            now: Box::new(|| Clock::system().now().wall),
            catalog: Box::new(|| SharedCatalog::default().get()),
        };
        let checked = ContinuousBackup::new(config.backup.clone(), server);
        checked.map_err(|why| CliError::failure(format!("store: {why}")))?;
        let created =
            store::open(&node_config(&config).store).map_err(|error| advise(&config, &error.into()))?;
        created.close().map_err(|error| CliError::failure(format!("store: {error}")))?;
    }
    let dir = config.data_dir.display();
    match is_created {
        _ if out.json => out.json_value(&json!({ "created": is_created })),
        true => out.line(format!("created an empty store in {dir}")),
        false if config.store == StoreKind::Sled => out.line(format!("{dir} already has a store")),
        false => out.line("nothing was created, because the server does not use a data directory"),
    }
}
