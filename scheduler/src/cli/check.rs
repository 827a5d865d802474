//! `windlass check`: shows the configuration that a server would use, with the origin of each value.

use windlass_broker::listener::Tls;
use windlass_core::suggest::nearest;

use super::error::{CliError, Exit};
use super::output::{self, Output};
use super::server::node_config;
use crate::config::{Config, FIELDS, Field, Resolved, ServerFlags, StoreKind, environment, resolve};
use crate::store::{OpenError, could_open};

/// Arguments of `windlass check`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  # Show the settings that `windlass server` would use
  windlass check
  # Validate a configuration file before deploying it
  windlass check --config prod.toml
  # Read one setting in a script
  windlass check --json | jq .http")]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    flags: ServerFlags,
}

/// Runs `windlass check`.
///
/// # Errors
/// Fails with exit code 2 for a configuration that a server would refuse, and 6 for a data directory that
/// this user cannot write.
pub(crate) fn run(args: CheckArgs, out: Output) -> Result<(), CliError> {
    let resolved = resolve(&args.flags, &environment)?;
    if let Some(files) = resolved.config.tls_files() {
        Tls::load(&files).map_err(|e| CliError::usage(format!("TLS: {e}")))?;
    }
    warn_if_exposed(&resolved.config);
    for (name, near) in unknown_variables() {
        let advice = near.map_or_else(String::new, |near| format!("; did you mean ${near}?"));
        out.hint(format!("${name} is not a Windlass setting and is ignored{advice}"));
    }
    if out.json {
        json(&resolved, out)?;
        return data_dir(&resolved.config, out);
    }
    match &resolved.file {
        Some(path) => out.hint(format!("configuration file: {}", path.display())),
        None => out.hint("no configuration file found at ./windlass.toml or /etc/windlass/windlass.toml"),
    }
    let rows = resolved
        .settings
        .iter()
        .map(|s| vec![s.key.into(), s.value.as_str().into(), s.origin.to_string().into()]);
    out.table(&["KEY", "VALUE", "ORIGIN"], rows.collect())?;
    data_dir(&resolved.config, out)
}

/// Checks whether a server could use the data directory. A directory that a running server has locked is not
/// an error, because users also check the settings of running servers.
fn data_dir(config: &Config, out: Output) -> Result<(), CliError> {
    if config.store != StoreKind::Sled {
        return Ok(());
    }
    match could_open(&config.data_dir) {
        Ok(()) => Ok(()),
        Err(error @ OpenError::Locked { .. }) => {
            if !out.json {
                output::note(format!("windlass: {error}"));
            }
            Ok(())
        }
        Err(error) => Err(CliError::new(Exit::CheckFailed, format!("check: {error}"))),
    }
}

/// Warns about ports that other machines can reach without authentication. This is only a warning, because
/// the store may contain access tokens and `check` does not read it.
fn warn_if_exposed(config: &Config) {
    if let Err(error) = node_config(config).check_exposure(config.admin_token.is_some()) {
        output::note(format!(
            "windlass: a server will refuse this configuration unless its store has an access token: {error}"
        ));
    }
}

fn json(resolved: &Resolved, out: Output) -> Result<(), CliError> {
    let entry = |s: &crate::config::Setting| {
        (s.key.to_owned(), serde_json::json!({ "value": s.value, "origin": s.origin.to_string() }))
    };
    out.json_value(&resolved.settings.iter().map(entry).collect::<serde_json::Map<_, _>>())
}

/// Returns the unknown environment variables that start with `WINDLASS_`, each with the most similar known
/// name. They are not an error, because an orchestrator may set such variables for its own use.
pub(super) fn unknown_variables() -> Vec<(String, Option<String>)> {
    const OURS: [&str; 13] = [
        crate::config::FILE_ENV,
        crate::config::FAKTORY_PASSWORD_ENV,
        crate::config::ADMIN_TOKEN_ENV,
        super::connect::TOKEN_ENV,
        super::connect::TOKEN_FILE_ENV,
        "WINDLASS_SERVER",
        "WINDLASS_URL",
        "WINDLASS_PROBE",
        "WINDLASS_BINARY",
        "WINDLASS_TLS_CA",
        "WINDLASS_NO_FOLLOW",
        "WINDLASS_RETRY_FOR",
        crate::fault::VARIABLE,
    ];
    let known: Vec<String> =
        FIELDS.iter().map(Field::env).chain(OURS.iter().map(|name| (*name).to_owned())).collect();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let unknown = names.filter(|name| name.starts_with("WINDLASS_") && !known.contains(name));
    let near = |name: &str| nearest(name, known.iter().map(String::as_str)).map(str::to_owned);
    unknown.map(|name| (name.clone(), near(&name))).collect()
}
