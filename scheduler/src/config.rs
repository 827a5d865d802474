//! This module defines the server's configuration. A single table of settings generates the flags, the
//! environment variables, the keys of `windlass.toml`, the output of `windlass check`, and
//! `docs/reference/configuration.md`.
//!
//! Flags override environment variables, which override the file, which overrides the defaults. Unknown keys
//! in the file are refused with a suggestion.

mod field;
mod file;
mod flags;
mod outbox;
mod resolve;
mod services;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

pub use field::{FIELDS, Field, reference};
pub use flags::ServerFlags;
pub use resolve::{Origin, Resolved, Setting, resolve};
pub(crate) use services::uses_role;

pub use crate::store::Engine as StoreKind;
pub(crate) use crate::system::environment;
pub use crate::telemetry::Format as LogFormat;
pub(crate) use windlass_core::wire::NATIVE_DEFAULT;

use windlass_core::limits;

use windlass_core::id::NodeName;

use self::outbox::OutboxConfig;
use crate::node::NodeMemory;
use crate::store::DatabaseUrl;
use crate::store::Keys;
use crate::store::backup::ContinuousConfig;
use windlass_broker::access::AdminToken;
use windlass_broker::alerts::AlertSettings;
use windlass_broker::listener::TlsFiles;
use windlass_broker::queue::horizon::ClockReference;
use windlass_faktory::Password;

/// The configuration file in the working directory.
pub(crate) const FILE_NAME: &str = "windlass.toml";
/// The configuration file that is read if there is none in the working directory.
pub(crate) const FILE_SYSTEM: &str = "/etc/windlass/windlass.toml";
/// The environment variable that contains the path of the configuration file.
pub(crate) const FILE_ENV: &str = "WINDLASS_CONFIG";
/// Default address of the HTTP port.
pub(crate) const HTTP_DEFAULT: &str = "127.0.0.1:7420";
/// Default address of the Faktory port.
pub(crate) const FAKTORY_DEFAULT: &str = "127.0.0.1:7419";
/// The environment variable that contains the password of the Faktory port.
pub const FAKTORY_PASSWORD_ENV: &str = "WINDLASS_FAKTORY_PASSWORD";
/// The environment variable that contains an admin access token.
pub const ADMIN_TOKEN_ENV: &str = "WINDLASS_ADMIN_TOKEN";
/// Default address of the gossip port.
pub(crate) const GOSSIP_DEFAULT: &str = "127.0.0.1:7422";

/// The configuration of a server. [`FIELDS`] lists the flag, environment variable and file key of each
/// setting.
#[derive(Debug, Clone)]
pub struct Config {
    /// Directory of the store. Defaults to `./windlass-data`.
    pub data_dir: PathBuf,
    /// Whether the server refuses to start if the data directory contains no store. Defaults to `false`.
    pub require_store: bool,
    /// The storage engine. Defaults to sled.
    pub store: StoreKind,
    /// The database URL for the PostgreSQL engine. Defaults to none.
    pub database: Option<DatabaseUrl>,
    /// File with the database's URL. Defaults to none.
    pub store_file: Option<PathBuf>,
    /// File with the CA certificates used to verify the database's certificate. Defaults to the system's CA
    /// certificates.
    pub store_ca: Option<PathBuf>,
    /// PostgreSQL durability settings that are allowed to be off. Defaults to none.
    pub store_accept_off: Vec<&'static str>,
    /// The name of this node in the cluster. Defaults to the host name and the native port.
    pub name: Option<NodeName>,
    /// The host name or address at which other servers can reach this node. Defaults to the addresses that it
    /// listens on.
    pub advertise: Option<String>,
    /// Host names accepted in HTTP requests, in addition to IP addresses and loopback names. Defaults to
    /// none.
    pub hosts: Vec<String>,
    /// The gossip addresses of other servers to contact at startup. Defaults to none.
    pub seeds: Vec<String>,
    /// The memory budget for jobs, in bytes. Defaults to 256 MiB.
    pub memory: u64,
    /// The address of the dashboard, the HTTP API and the metrics. `None` disables the port. Defaults to
    /// `127.0.0.1:7420`.
    pub http: Option<SocketAddr>,
    /// Address of the native protocol. Defaults to `127.0.0.1:7421`.
    pub native: SocketAddr,
    /// Address of the Faktory Work Protocol; `None` disables the port. Defaults to `127.0.0.1:7419`.
    pub faktory: Option<SocketAddr>,
    /// The address of the AMQP 0-9-1 port. `None`, the default, disables the port.
    pub amqp: Option<SocketAddr>,
    /// File with the password of the Faktory port. Defaults to none.
    pub faktory_password_file: Option<PathBuf>,
    /// The password of the Faktory port, read from `faktory_password_file` or [`FAKTORY_PASSWORD_ENV`].
    /// Defaults to none.
    pub faktory_password: Option<Password>,
    /// File with an admin access token. Defaults to none.
    pub admin_token_file: Option<PathBuf>,
    /// An admin access token, read from `admin_token_file` or [`ADMIN_TOKEN_ENV`]. Defaults to none.
    pub admin_token: Option<AdminToken>,
    /// An access token for clients inside the server's process, such as the worker of `windlass dev`. Users
    /// cannot configure it. Defaults to none.
    pub own_token: Option<AdminToken>,
    /// UDP address of the gossip port; `None` disables gossip. Defaults to `127.0.0.1:7422`.
    pub gossip: Option<SocketAddr>,
    /// File with the certificate of the server. Defaults to none.
    pub tls_cert: Option<PathBuf>,
    /// File with the certificate's private key. Defaults to none.
    pub tls_key: Option<PathBuf>,
    /// The name of the cluster, which gossip uses to ignore members of other clusters. Defaults to
    /// `windlass`.
    pub cluster: String,
    /// Whether the server may listen without authentication on addresses that other machines can reach.
    /// Defaults to `false`.
    pub insecure_bind: bool,
    /// Whether the dashboard and the HTTP API are read-only. Defaults to `false`.
    pub read_only_dashboard: bool,
    /// A worker that sends no heartbeat for this long loses its leases. Defaults to 8 s.
    pub lease: Duration,
    /// Interval of a worker's heartbeats. Defaults to 1 s.
    pub heartbeat: Duration,
    /// How long a disconnected worker may take to reconnect without losing its leases. Defaults to 3 s.
    pub grace: Duration,
    /// How long after a job has ended its id is still recognised as a duplicate, if the application chose the
    /// id. Defaults to one day.
    pub remember_ids: Duration,
    /// How long after a job has ended its id is still recognised as a duplicate, if a client library or the
    /// server generated the id. Defaults to 10 min.
    pub remember_made_ids: Duration,
    pub(crate) outboxes: OutboxConfig,
    /// The additional databases that namespaces can be stored in, by name.
    pub(crate) databases: BTreeMap<String, DatabaseUrl>,
    database_file: Option<PathBuf>,
    pub(crate) rebalance: bool,
    pub(crate) alerts: AlertSettings,
    alert_url_file: Option<PathBuf>,
    pub(crate) backup: ContinuousConfig,
    encryption_keys_file: Option<PathBuf>,
    pub(crate) keys: Keys,
    /// `None` follows the encryption.
    private_logs: Option<bool>,
    pub(crate) trace_url: Option<String>,
    pub(crate) celery_failures: bool,
    pub(crate) reserve_management: bool,
    /// The command chooses this, and not the user.
    pub(crate) clock_reference: ClockReference,
    /// The log filter, which sets the log level overall or per module. Defaults to `info`.
    pub log: String,
    /// Format of log lines. Defaults to text on a terminal and JSON elsewhere.
    pub log_format: LogFormat,
}

impl Default for Config {
    fn default() -> Config {
        let address = |text: &str| text.parse().expect("the default addresses are valid");
        Config {
            data_dir: PathBuf::from("./windlass-data"),
            require_store: false,
            store: StoreKind::Sled,
            database: None,
            store_file: None,
            store_ca: None,
            store_accept_off: Vec::new(),
            name: None,
            advertise: None,
            hosts: Vec::new(),
            seeds: Vec::new(),
            memory: NodeMemory::DEFAULT.0,
            http: Some(address(HTTP_DEFAULT)),
            native: address(NATIVE_DEFAULT),
            faktory: Some(address(FAKTORY_DEFAULT)),
            amqp: None,
            faktory_password_file: None,
            faktory_password: None,
            admin_token_file: None,
            admin_token: None,
            own_token: None,
            gossip: Some(address(GOSSIP_DEFAULT)),
            tls_cert: None,
            tls_key: None,
            cluster: "windlass".to_owned(),
            insecure_bind: false,
            read_only_dashboard: false,
            lease: Duration::from_millis(limits::LEASE_MS_DEFAULT),
            heartbeat: Duration::from_millis(limits::HEARTBEAT_MS_DEFAULT),
            grace: Duration::from_millis(limits::RESUME_GRACE_MS_DEFAULT),
            remember_ids: Duration::from_millis(limits::ID_MEMORY_MS_DEFAULT),
            remember_made_ids: Duration::from_millis(limits::MADE_ID_MEMORY_MS_DEFAULT),
            outboxes: OutboxConfig::default(),
            databases: BTreeMap::new(),
            database_file: None,
            rebalance: true,
            alerts: AlertSettings::default(),
            alert_url_file: None,
            backup: ContinuousConfig::default(),
            encryption_keys_file: None,
            keys: Keys::default(),
            private_logs: None,
            trace_url: None,
            celery_failures: true,
            reserve_management: false,
            clock_reference: ClockReference::default(),
            log: "info".to_owned(),
            log_format: LogFormat::Auto,
        }
    }
}

/// A configuration error. The message is one line that says what is wrong and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

impl Config {
    /// Returns the paths of the certificate and its key, if TLS is enabled.
    pub(crate) fn tls_files(&self) -> Option<TlsFiles> {
        Some(TlsFiles { cert: self.tls_cert.clone()?, key: self.tls_key.clone()? })
    }

    /// Whether logs, alerts and the audit log leave out the data of jobs.
    pub(crate) fn has_private_logs(&self) -> bool {
        self.private_logs.unwrap_or(self.encryption_keys_file.is_some())
    }

    /// Checks the ranges of values, and the rules that involve several settings.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] that names the settings, the violated rule and the fix.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let refuse = |text: String| Err(ConfigError(text));
        if self.heartbeat < Duration::from_millis(50) {
            return refuse(
                "heartbeat: must be at least 50 ms, because shorter intervals only add load; set heartbeat \
                 = \"1s\""
                    .to_owned(),
            );
        }
        // A worker that is still alive must not lose its leases just because two of its heartbeats were lost.
        if self.lease < self.heartbeat * 3 {
            return refuse(format!(
                "lease: {} is less than three heartbeat intervals of {}, so a live worker could lose \
                 its jobs; raise lease or lower heartbeat",
                humantime::format_duration(self.lease),
                humantime::format_duration(self.heartbeat),
            ));
        }
        if self.memory < NodeMemory::MIN.0 {
            return refuse("memory: must be at least 32 MiB; set memory = \"256MiB\"".to_owned());
        }
        if self.store == StoreKind::Postgres && self.database.is_none() {
            return refuse(
                "store: PostgreSQL needs a URL; set store = \"postgres://user@host/database\", or set \
                 store_file"
                    .to_owned(),
            );
        }
        if self.cluster.is_empty() || self.cluster.len() > 128 {
            return refuse("cluster: the name must be 1 to 128 bytes long".to_owned());
        }
        let (given, missing) = match (&self.tls_cert, &self.tls_key) {
            (Some(_), None) => ("tls_cert", "tls_key"),
            (None, Some(_)) => ("tls_key", "tls_cert"),
            _ => return Ok(()),
        };
        refuse(format!("{given}: requires {missing}; set both to enable TLS, or neither to disable it"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the values of all settings after `field` has been set to `text`.
    fn values_with(field: &Field, text: &str) -> Result<Vec<String>, String> {
        let mut config = Config::default();
        (field.set)(&mut config, text)?;
        Ok(FIELDS.iter().map(|field| (field.get)(&config)).collect())
    }

    #[test]
    fn default_config_is_valid_and_matches_the_documented_defaults() {
        Config::default().validate().expect("the defaults are valid");
        for field in FIELDS {
            let mut config = Config::default();
            assert_eq!((field.get)(&config), field.default, "default of {}", field.key);
            assert_eq!(field.flag, field.key.replace('_', "-"));
            assert!(field.doc.contains("Defaults to "), "the help of {} states its default", field.key);
            (field.set)(&mut config, field.default).expect("a default can be set");
            let [after, before] = [config, Config::default()].map(|all| format!("{all:?}"));
            assert_eq!(after, before, "setting the default of {} changes nothing", field.key);
        }
    }

    #[test]
    fn every_setting_has_a_field_of_its_own() {
        let examples = "true off 2h 20s 64MiB 127.0.0.1:1 memory fsync debug json role http://a/b \
                        http://a/{trace_id} postgres://a/b eu=postgres://a/b";
        for row in FIELDS {
            let changes_only_itself = |values: Vec<String>| {
                let changed = FIELDS.iter().zip(values).filter(|(field, value)| field.default != *value);
                changed.map(|(field, _)| field.key).eq([row.key])
            };
            let mut accepted = examples.split(' ').filter_map(|text| values_with(row, text).ok());
            assert!(accepted.any(changes_only_itself), "no example changes only {}", row.key);
        }
    }

    #[test]
    fn lease_duration_shorter_than_three_heartbeat_intervals_is_refused() {
        let config =
            Config { lease: Duration::from_secs(2), heartbeat: Duration::from_secs(1), ..Config::default() };
        assert!(config.validate().expect_err("too short").to_string().starts_with("lease: 2s"));
    }

    #[test]
    fn log_filter_selects_the_crates_of_the_server_by_paths_in_this_crate() {
        use std::any::type_name;
        let selects = |module: &str, target: &str| {
            let filter = crate::telemetry::filter(&format!("windlass_scheduler{module}=debug")).unwrap();
            let is_prefix = |part: &str| part.strip_suffix("=debug").is_some_and(|it| target.starts_with(it));
            filter.to_string().split(',').any(is_prefix)
        };
        for (module, target) in [
            ("::store", type_name::<windlass_store::StoreConfig>()),
            ("::amqp::state", type_name::<windlass_amqp::AmqpState>()),
            ("::faktory", type_name::<windlass_faktory::Password>()),
            ("::clock", type_name::<windlass_broker::clock::Clock>()),
            ("::config", type_name::<Config>()),
        ] {
            assert!(selects(module, target) && selects("", target), "{target}");
            assert!(!selects("::queue", target), "{target}");
        }
    }
}
