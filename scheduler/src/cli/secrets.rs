//! Keeps the server's secrets out of the process list, which every user can read, and out of shell jobs.

use std::ffi::OsString;

use clap::ArgMatches;

use super::connect::{TOKEN_ENV, TOKEN_FILE_ENV};
use super::error::CliError;
use crate::config::{ADMIN_TOKEN_ENV, FAKTORY_PASSWORD_ENV, FIELDS, FILE_ENV, Field};
use crate::store::DatabaseUrl;

/// The commands that take settings of a server. The arguments of the others may be payloads.
const COMMANDS: [&str; 6] = ["server", "dev", "check", "doctor", "store", "bench"];

/// Refuses a command line that contains the password of a database or the URL of a webhook.
pub(super) fn check_arguments(matches: &ArgMatches) -> Result<(), CliError> {
    let Some((name, mut matches)) = matches.subcommand().filter(|(name, _)| COMMANDS.contains(name)) else {
        return Ok(());
    };
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    for id in matches.ids().map(clap::Id::as_str) {
        let values = matches.try_get_raw(id).ok().flatten().into_iter().flatten();
        if values.into_iter().any(|value| is_secret(id, &value.to_string_lossy())) {
            let remedy = match (name, id) {
                ("bench", _) | (_, "from" | "to" | "place" | "replaces" | "url") => {
                    "put the URL into a file and pass @FILE".to_owned()
                }
                (_, "ping_url") => "set WINDLASS_PING_URL instead".to_owned(),
                _ => format!("use --{}-file or WINDLASS_{} instead", id.replace('_', "-"), id.to_uppercase()),
            };
            let secret = if id.ends_with("_url") { "the URL of a webhook" } else { "a database's password" };
            return Err(CliError::usage(format!(
                "{name}: the command line contains {secret}, which other users can read in the process list; \
                 {remedy}"
            )));
        }
    }
    Ok(())
}

fn is_secret(id: &str, value: &str) -> bool {
    let value = windlass_core::text::value(value);
    match id {
        // Such a URL is its own password. Without TLS, it is no secret in the first place.
        "alert_url" | "ping_url" => value.to_ascii_lowercase().starts_with("https://"),
        "database" => value.split_once('=').is_some_and(|(_, url)| is_secret("store", url)),
        "store" | "outbox" | "url" | "from" | "to" | "place" | "replaces" => {
            DatabaseUrl::parse(value).is_ok_and(|url| url.has_password())
        }
        _ => false,
    }
}

/// Returns the variables that shell jobs do not inherit, because anyone who can enqueue such a job could read
/// them. Those of AWS are the jobs' own, unless this process backs up to a bucket.
pub(super) fn hidden_variables(backs_up_to_bucket: bool) -> Vec<OsString> {
    let others = [TOKEN_ENV, TOKEN_FILE_ENV, ADMIN_TOKEN_ENV, FAKTORY_PASSWORD_ENV, FILE_ENV];
    let of_bucket = std::env::vars_os()
        .map(|(name, _)| name)
        .filter(|name| backs_up_to_bucket && name.as_encoded_bytes().starts_with(b"AWS_"));
    FIELDS
        .iter()
        .map(Field::env)
        .map(OsString::from)
        .chain(others.map(OsString::from))
        .chain(of_bucket)
        .collect()
}
