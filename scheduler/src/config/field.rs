//! This module holds the table of all settings, with the flag, variable, key, help text, parser and formatter
//! of each.

use std::borrow::Borrow;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use windlass_core::id::NodeName;
use windlass_core::{limits, quantity, text};

use super::outbox::{outbox, outbox_poll, outbox_text};
use super::services::{
    backup_interval, backup_keep, backup_to, credentials_text, dashboard_url, database, database_text,
    trace_url, unless_off, uses_role, webhook, webhook_text,
};
use super::{Config, LogFormat, StoreKind};
use crate::node::NodeMemory;
use crate::store::DatabaseUrl;
use crate::store::postgres::database::{accepted_off, is_database_url};
use crate::telemetry;

/// The longest lease, heartbeat interval or grace period: a year. Far longer ones would overflow a deadline.
const LEASE_TIMING_MAX: Duration = Duration::from_secs(8_766 * 60 * 60);

/// The definition of one setting. Its flag, environment variable, key in the configuration file and
/// documentation are generated from this definition.
#[derive(Debug)]
pub struct Field {
    /// The key in `windlass.toml`. The environment variable is `WINDLASS_` followed by this key in upper
    /// case.
    pub key: &'static str,
    /// The flag without its leading dashes. It equals the key with underscores replaced by dashes.
    pub flag: &'static str,
    /// Placeholder for the value in help texts.
    pub value: &'static str,
    /// Whether the flag may be given without a value, meaning `true`.
    pub switch: bool,
    /// The help text, which must end in "Defaults to …".
    pub doc: &'static str,
    /// The default value as text.
    pub default: &'static str,
    /// Parses a value and stores it in the configuration. The error is a reason such as `not a duration`.
    pub set: fn(&mut Config, &str) -> Result<(), String>,
    /// Formats the setting's current value, without any secret that it contains.
    pub get: fn(&Config) -> String,
}

impl Field {
    /// Returns the name of the setting's environment variable.
    pub fn env(&self) -> String {
        format!("WINDLASS_{}", self.key.to_ascii_uppercase())
    }
}

/// Defines a setting. `$read` parses the value and `$write` formats it. In the first form, the key is also
/// the name of a field of `Config`. The second form gives the path of a field. A setting that fits neither
/// form uses `@row`, and supplies [`Field::set`] and [`Field::get`] itself.
macro_rules! setting {
    ($key:ident $flag:literal $value:literal = $default:expr, $read:ident $write:path, $doc:literal) => {
        setting!($key $flag $value = $default, in $key, $read $write, $doc)
    };
    ($key:ident $flag:literal $value:literal = $default:expr, in $($path:ident).+, $read:ident $write:path,
     $doc:literal) => {
        setting!(@row $key $flag $value $default, $doc,
            |config, text| $read(text).map(|value| config.$($path).+ = value),
            |config| $write(&config.$($path).+))
    };
    (@row $key:ident $flag:literal $value:literal $default:expr, $doc:literal, $set:expr, $get:expr) => {
        Field {
            key: stringify!($key),
            flag: $flag,
            value: $value,
            switch: matches!($value.as_bytes(), b"BOOL"),
            doc: $doc,
            default: $default,
            set: $set,
            get: $get,
        }
    };
}

/// All settings, in the order in which the help and the manual list them.
pub const FIELDS: &[Field] = &[
    setting!(data_dir "data-dir" "DIR" = "./windlass-data", path path_text,
        "Directory of the embedded store. It is created if missing, and only one process can use it at a \
         time. Defaults to ./windlass-data"),
    setting!(require_store "require-store" "BOOL" = "false", boolean bool::to_string,
        "Refuse to start if the data directory or database has no store, instead of creating an empty one. \
         Set this after the first start, so that an unmounted disk causes an error. Defaults to false"),
    setting!(@row store "store" "ENGINE|URL" "sled",
        "Where jobs are stored: sled (in the data directory), memory (lost on exit), or the URL of a \
         PostgreSQL database that several servers can share, such as \
         postgres://user@host/database?sslmode=require. Defaults to sled",
        store, |c| c.database.as_ref().map_or_else(|| c.store.name().to_owned(), DatabaseUrl::place)),
    setting!(store_file "store-file" "FILE|none" = "none", file file_text,
        "File containing the PostgreSQL URL, which keeps the password off the command line. Overrides \
         --store. Defaults to none"),
    setting!(store_ca "store-ca" "FILE|none" = "none", file file_text,
        "PEM file with the CA certificates used to verify the PostgreSQL server's certificate, or none to \
         use the system's. Defaults to none"),
    setting!(store_accept_off "store-accept-off" "SETTINGS|none" = "none", accepted_off list_text,
        "PostgreSQL durability settings that are allowed to be off: fsync, full_page_writes, or both \
         separated by a comma. Use this only if the underlying storage guarantees durability; otherwise a \
         crash of the database's machine can lose confirmed jobs. Defaults to none"),
    setting!(encryption_keys_file "encryption-keys-file" "FILE|none" = "none", file file_text,
        "File with the keys that encrypt the store and its backups, one per line, from `windlass store key`. \
         The first key encrypts. A changed file is loaded without a restart. Defaults to none"),
    setting!(memory "memory" "SIZE" = "256MiB", memory size_text,
        "Memory budget for jobs. It covers incoming jobs, recent changes, the next jobs of each queue and \
         the store's cache; the rest of a backlog stays on disk. When the budget is used up, clients are \
         asked to wait. K, M and G are powers of 1,024, so 256M is 256MiB. Defaults to 256MiB"),
    setting!(http "http" "ADDR|off" = super::HTTP_DEFAULT, optional_address optional_address_text,
        "Address of the dashboard, HTTP API and metrics, or off. Port 0 picks a free port. Defaults to \
         127.0.0.1:7420"),
    setting!(hosts "hosts" "NAME,…|none" = "none", hosts list_text,
        "Comma-separated host names to accept in HTTP requests, in addition to IP addresses, localhost and \
         the --advertise name. Requests for other host names are refused. Defaults to none"),
    setting!(native "native" "ADDR" = super::NATIVE_DEFAULT, address SocketAddr::to_string,
        "Address of the native protocol, which Windlass clients and workers use. Defaults to 127.0.0.1:7421"),
    setting!(faktory "faktory" "ADDR|off" = super::FAKTORY_DEFAULT, optional_address optional_address_text,
        "Address for Faktory clients and workers (the Faktory Work Protocol), or off. Defaults to \
         127.0.0.1:7419"),
    setting!(amqp "amqp" "ADDR|off" = "off", optional_address optional_address_text,
        "Address for RabbitMQ clients and Celery (AMQP 0-9-1), or off. The usual port is 5672. Defaults to \
         off"),
    setting!(faktory_password_file "faktory-password-file" "FILE|none" = "none", file file_text,
        "File containing the password for Faktory clients. Alternatively, set WINDLASS_FAKTORY_PASSWORD to \
         the password itself. Defaults to none"),
    setting!(tls_cert "tls-cert" "FILE|none" = "none", file file_text,
        "PEM file with the server's certificate chain. If set, the HTTP, native, Faktory and AMQP ports \
         accept only TLS. A renewed certificate is loaded without a restart. Defaults to none"),
    setting!(tls_key "tls-key" "FILE|none" = "none", file file_text,
        "PEM file with the certificate's unencrypted private key. Defaults to none"),
    setting!(admin_token_file "admin-token-file" "FILE|none" = "none", file file_text,
        "File containing an admin token, which is accepted in addition to tokens from `windlass token \
         create`. Alternatively, set WINDLASS_ADMIN_TOKEN to the token itself. Defaults to none"),
    setting!(gossip "gossip" "ADDR|off" = super::GOSSIP_DEFAULT, optional_address optional_address_text,
        "UDP address of the gossip protocol, which detects lost workers in 1 to 2.5 s, or off to \
         detect them only by their heartbeats. Defaults to 127.0.0.1:7422"),
    setting!(cluster "cluster" "NAME" = "windlass", non_empty String::clone,
        "Name of the cluster. Gossip from members of a cluster with another name is ignored. Defaults to \
         windlass"),
    setting!(name "name" "NAME|auto" = "auto", node_name auto_text,
        "Name of this server among the servers that share a PostgreSQL database; keep it the same across \
         restarts. auto uses the host name and native port. Defaults to auto"),
    setting!(advertise "advertise" "HOST|auto" = "auto", advertise auto_text,
        "Host name or IP address at which other servers can reach this server, or auto for the addresses \
         that it listens on. Defaults to auto"),
    setting!(@row seed "seed" "HOST:PORT,…|none" "none",
        "Comma-separated gossip addresses of other servers to contact at startup. Defaults to none",
        seeds, |c| list_text(&c.seeds)),
    setting!(insecure_bind "insecure-bind" "BOOL" = "false", boolean bool::to_string,
        "While no access token exists, give full access to every user, and allow listening on addresses that \
         other machines can reach. Defaults to false"),
    setting!(read_only_dashboard "read-only-dashboard" "BOOL" = "false", boolean bool::to_string,
        "Refuse all HTTP requests that would change anything, from both the dashboard and the API. \
         Defaults to false"),
    setting!(lease "lease" "DURATION" = "8s", lease_timing span_text,
        "Time without a heartbeat after which a worker's jobs are given to other workers. Must be at least \
         three heartbeat intervals. Defaults to 8s"),
    setting!(heartbeat "heartbeat" "DURATION" = "1s", lease_timing span_text,
        "Interval at which workers send heartbeats. Defaults to 1s"),
    setting!(grace "grace" "DURATION" = "3s", lease_timing span_text,
        "How long a worker that lost its connection may take to reconnect and still keep its running jobs. \
         Defaults to 3s"),
    setting!(remember_ids "remember-ids" "DURATION" = "1day", remembered span_text,
        "How long a job id chosen by the application (Idempotency-Key, CloudEvents, --id) is remembered \
         after the job has ended. During this time, enqueueing the same id creates no second job. 0s \
         disables this; the maximum is 30days. Defaults to 1day"),
    setting!(remember_made_ids "remember-made-ids" "DURATION" = "10m", remembered span_text,
        "How long a job id generated by a client library or the server is remembered after the job has \
         ended. This can be short, because only the process that generated an id sends it again. Defaults \
         to 10m"),
    setting!(outbox "outbox" "URL|none" = "none", in outboxes.urls, outbox outbox_text,
        "URL of an application's PostgreSQL database whose table windlass_outbox is turned into jobs. \
         `windlass outbox sql` prints the table. Defaults to none"),
    setting!(outbox_file "outbox-file" "FILE|none" = "none", in outboxes.file, file file_text,
        "File with up to 16 outboxes, one per line in the form NAME URL, or NAMESPACE/NAME URL for a \
         namespace other than default. It keeps passwords out of the process list. Defaults to none"),
    setting!(outbox_poll "outbox-poll" "DURATION" = "100ms", in outboxes.poll, outbox_poll span_text,
        "Interval at which an outbox is checked for new rows, from 10ms to 1h. Defaults to 100ms"),
    setting!(database "database" "NAME=URL|none" = "none", in databases, database database_text,
        "An additional PostgreSQL database that namespaces can be stored in. Every node needs it under the \
         same name. Defaults to none"),
    setting!(database_file "database-file" "FILE|none" = "none", file file_text,
        "File with additional databases, one per line in the form NAME URL. It keeps passwords out of the \
         process list. Defaults to none"),
    setting!(rebalance "rebalance" "on|off" = "on", on_off on_off_text,
        "Whether this node hands namespaces over to nodes that own fewer. Pins and drains apply in either \
         case. Defaults to on"),
    setting!(alert_url "alert-url" "URL|none" = "none", in alerts.url, webhook webhook_text,
        "URL to which alerts are posted when they begin and end, such as an incoming webhook of Slack or \
         Mattermost. Defaults to none"),
    setting!(alert_url_file "alert-url-file" "FILE|none" = "none", file file_text,
        "File containing that URL, which keeps it off the command line. Overrides \
         --alert-url. Defaults to none"),
    setting!(ping_url "ping-url" "URL|none" = "none", in alerts.ping, webhook webhook_text,
        "URL that gets a GET request every minute, so that an outside monitor notices a dead \
         server. Defaults to none"),
    setting!(dashboard_url "dashboard-url" "URL|none" = "none",
        in alerts.dashboard, dashboard_url optional_text,
        "Address of the dashboard in the links of alerts. Without it, they use the HTTP port and the first \
         name of --hosts or --advertise. Defaults to none"),
    setting!(backup_to "backup-to" "DIR|URL|none" = "none", in backup.location, backup_to optional_text,
        "Back up the embedded store continuously, to a directory on another disk or to s3://BUCKET/PREFIX. \
         Defaults to none"),
    setting!(backup_keep "backup-keep" "DURATION" = "3d",
        in backup.settings.keep_ms, backup_keep ms_text,
        "How far back the continuous backup can be restored, at least 1h. Defaults to 3d"),
    setting!(backup_interval "backup-interval" "DURATION" = "1s",
        in backup.interval, backup_interval span_text,
        "Shortest time between two uploads of the continuous backup, from 100ms to 1m. Defaults to 1s"),
    setting!(backup_credentials "backup-credentials" "keys|role" = "keys",
        in backup.with_role, uses_role credentials_text,
        "How to sign in to the bucket: with the keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or with \
         the role of the machine or pod. Defaults to keys"),
    setting!(backup_take_over "backup-take-over" "RUN|none" = "none",
        in backup.settings.take_over, unless_off optional_text,
        "Continue a backup that another data directory has written. The server's alert names the run. \
         Defaults to none"),
    setting!(trace_url "trace-url" "URL|none" = "none", trace_url optional_text,
        "URL of a trace in your tracing system, with {trace_id} in place of its id. The page of a job links to \
         it. Defaults to none"),
    setting!(celery_failures "celery-failures" "BOOL" = "true", boolean bool::to_string,
        "Store a Celery task that raises an exception as a dead job with its traceback. The Celery workers \
         must be started with -E. Defaults to true"),
    setting!(reserve_management "reserve-management" "BOOL" = "false", boolean bool::to_string,
        "Let only cluster tokens manage namespaces, cluster tokens and nodes, and silence alerts about the \
         whole server, from the start. Otherwise the tokens of the namespace default may do so too, until there \
         are a second namespace and an admin cluster token. Defaults to false"),
    setting!(private_logs "private-logs" "BOOL" = "auto", auto_boolean auto_text,
        "Keep the errors of jobs and the filters of operators out of the log, the audit log and alerts. auto \
         does so if there is an encryption key. Defaults to auto"),
    setting!(log "log" "FILTER" = "info", log_filter String::clone,
        "Log level: error, warn, info, debug or trace. Levels can also be set per module, as in \
         info,windlass_scheduler::store=debug. Defaults to info"),
    setting!(log_format "log-format" "FORMAT" = "auto", log_format log_format_text,
        "Format of the log, which is written to stderr: text, json, or auto (text on a terminal, otherwise \
         json). Defaults to auto"),
];

/// Returns the table of settings as Markdown, for `docs/reference/configuration.md`.
pub fn reference() -> String {
    let mut out = String::from("| key | flag | variable | default | description |\n|---|---|---|---|---|\n");
    for field in FIELDS {
        let what = field.doc.split(" Defaults to ").next().unwrap_or(field.doc);
        let value =
            if field.switch { String::new() } else { format!(" {}", field.value.replace('|', "\\|")) };
        // Writing to a string cannot fail.
        let _ = writeln!(
            out,
            "| `{}` | `--{}{value}` | `{}` | `{}` | {what} |",
            field.key,
            field.flag,
            field.env(),
            field.default
        );
    }
    out
}

const UNITS: [(&str, u64); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

fn memory(text: &str) -> Result<u64, String> {
    match quantity::size(text) {
        Ok(bytes) if bytes > NodeMemory::MAX.0 => Err("too large".to_owned()),
        Ok(bytes) => Ok(bytes),
        Err(advice) => Err(format!("not a size: {advice}")),
    }
}

fn size_text(bytes: &u64) -> String {
    match UNITS.iter().find(|(_, unit)| *bytes > 0 && bytes.is_multiple_of(*unit)) {
        Some((name, unit)) => format!("{}{name}", bytes / unit),
        None => bytes.to_string(),
    }
}

fn non_empty(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("empty".to_owned()) } else { Ok(text.to_owned()) }
}

/// Parses a path. A leading `~`, `$` or `%` is refused, because it shows that the user expected a shell to
/// expand the path. That does not happen in `--flag=~/x`, in a container's environment variables or in a
/// configuration file.
pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    let text = non_empty(text)?;
    if text.starts_with(['~', '$', '%']) {
        let advice = "write the full path, such as /var/lib/windlass, or prefix the path with ./ if its \
                      first character is really part of the name";
        return Err(format!("a path that the shell has not expanded: {advice}"));
    }
    Ok(PathBuf::from(text))
}

fn path_text(path: &Path) -> String {
    path.display().to_string()
}

fn store(config: &mut Config, text: &str) -> Result<(), String> {
    if is_database_url(text) {
        config.database = Some(DatabaseUrl::parse(text).map_err(|why| format!("invalid: {why}"))?);
        config.store = StoreKind::Postgres;
        return Ok(());
    }
    let kinds = [StoreKind::Sled, StoreKind::Memory];
    config.store = one_of(text, &kinds, StoreKind::name)
        .map_err(|e| format!("{e}, or a PostgreSQL URL such as postgres://user@host/database"))?;
    Ok(())
}

/// The limits of DNS on a host name, and on each of its parts.
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

fn is_name(text: &str) -> bool {
    // Docker Compose allows underscores in its host names, although DNS does not.
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_legal);
    text.len() <= HOST_BYTES_MAX && text.strip_suffix('.').unwrap_or(text).split('.').all(is_label)
}

fn node_name(text: &str) -> Result<Option<NodeName>, String> {
    if text == "auto" {
        return Ok(None);
    }
    NodeName::new(text).map(Some).map_err(|e| e.to_string())
}

fn advertise(text: &str) -> Result<Option<String>, String> {
    if !is_name(text) && text.parse::<IpAddr>().is_err() {
        return Err("not a host such as node1.example.com or 10.0.0.5 (without http:// and without a port)"
            .to_owned());
    }
    Ok((text != "auto").then(|| text.to_owned()))
}

fn auto_text(value: &Option<impl ToString>) -> String {
    value.as_ref().map_or_else(|| "auto".to_owned(), ToString::to_string)
}

fn hosts(text: &str) -> Result<Vec<String>, String> {
    list(text, is_name, "a host name such as jobs.example.com")
}

fn seeds(config: &mut Config, text: &str) -> Result<(), String> {
    let has_port = |seed: &str| seed.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    config.seeds = list(text, has_port, "an address such as node2:7422")?;
    Ok(())
}

/// Parses a comma-separated list, or `none` for an empty list. `is_one` validates each item, and `what`
/// describes a valid item in the error.
fn list(text: &str, is_one: impl Fn(&str) -> bool, what: &str) -> Result<Vec<String>, String> {
    if text == "none" {
        return Ok(Vec::new());
    }
    let all: Vec<String> = text.split(',').map(|one| text::value(one).to_owned()).collect();
    match all.iter().find(|one| !is_one(one)) {
        Some(wrong) => Err(format!("invalid: {wrong:?} is not {what}")),
        None => Ok(all),
    }
}

fn list_text(all: &[impl Borrow<str>]) -> String {
    if all.is_empty() { "none".to_owned() } else { all.join(",") }
}

/// Parses a value with `read`, unless it is `none`.
pub(super) fn optional<T>(
    text: &str,
    read: impl FnOnce(&str) -> Result<T, String>,
) -> Result<Option<T>, String> {
    if text == "none" { Ok(None) } else { read(text).map(Some) }
}

pub(super) fn optional_text(value: &Option<impl ToString>) -> String {
    value.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string)
}

fn file(text: &str) -> Result<Option<PathBuf>, String> {
    optional(text, path)
}

fn file_text(path: &Option<PathBuf>) -> String {
    optional_text(&path.as_deref().map(path_text))
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let text = text.replacen("localhost:", "127.0.0.1:", 1);
    text.parse().map_err(|_| "not an address of the form IP:PORT, such as 127.0.0.1:7420".to_owned())
}

fn optional_address(text: &str) -> Result<Option<SocketAddr>, String> {
    if text == "off" {
        return Ok(None);
    }
    address(text).map(Some).map_err(|reason| format!("{reason}, or off"))
}

fn optional_address_text(address: &Option<SocketAddr>) -> String {
    address.map_or_else(|| "off".to_owned(), |at| at.to_string())
}

fn boolean(text: &str) -> Result<bool, String> {
    match &*text.to_ascii_lowercase() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" => Ok(false),
        _ => Err("neither true nor false".to_owned()),
    }
}

fn auto_boolean(text: &str) -> Result<Option<bool>, String> {
    if text == "auto" { Ok(None) } else { boolean(text).map(Some) }
}

fn on_off(text: &str) -> Result<bool, String> {
    boolean(text).map_err(|_| "neither on nor off".to_owned())
}

fn on_off_text(is_on: &bool) -> String {
    if *is_on { "on" } else { "off" }.to_owned()
}

fn remembered(text: &str) -> Result<Duration, String> {
    at_most(Duration::from_millis(limits::ID_MEMORY_MS_MAX), text)
}

fn lease_timing(text: &str) -> Result<Duration, String> {
    at_most(LEASE_TIMING_MAX, text)
}

fn at_most(most: Duration, text: &str) -> Result<Duration, String> {
    match duration(text)? {
        longer if longer > most => Err(format!("longer than {}", humantime::format_duration(most))),
        time => Ok(time),
    }
}

pub(super) fn duration(text: &str) -> Result<Duration, String> {
    quantity::duration(text).map_err(|advice| format!("not a duration: {advice}"))
}

pub(super) fn span_text(time: &Duration) -> String {
    humantime::format_duration(*time).to_string()
}

fn ms_text(ms: &u64) -> String {
    quantity::duration_text(*ms)
}

fn log_filter(text: &str) -> Result<String, String> {
    telemetry::filter(text).map(|_| text.to_owned())
}

fn log_format(text: &str) -> Result<LogFormat, String> {
    one_of(text, &[LogFormat::Auto, LogFormat::Text, LogFormat::Json], LogFormat::name)
}

fn log_format_text(format: &LogFormat) -> String {
    format.name().to_owned()
}

fn one_of<T: Copy>(text: &str, all: &[T], name: fn(T) -> &'static str) -> Result<T, String> {
    let names = || all.iter().map(|v| name(*v)).collect::<Vec<_>>().join(" or ");
    all.iter()
        .copied()
        .find(|v| name(*v).eq_ignore_ascii_case(text))
        .ok_or_else(|| format!("not {}", names()))
}
