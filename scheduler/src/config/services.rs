//! Parses and checks the settings of the backup, encryption, alerts, traces and additional databases.

use std::collections::BTreeMap;
use std::time::Duration;

use windlass_broker::alerts::Webhook;
use windlass_core::namespace::MAIN_DATABASE;
use windlass_core::requests::Retention;
use windlass_core::series::{HOUR_MS, MINUTE_MS};
use windlass_core::time::millis;
use windlass_core::{limits, quantity, text};

use super::field::{optional, optional_text, path};
use super::outbox::{check_name, each_line, url_of_line};
use super::resolve::from_file;
use super::{Config, ConfigError, StoreKind};
use crate::store::DatabaseUrl;
use crate::store::Keys;
use crate::store::backup::Location;

impl Config {
    /// Reads the files of these settings and of the outboxes, and checks them against the other settings.
    pub(super) fn complete(&mut self) -> Result<(), ConfigError> {
        if let Some(path) = &self.alert_url_file {
            self.alerts.url = Some(from_file("alert_url_file", path, Webhook::parse)?);
        }
        if let Some(path) = &self.database_file {
            from_file("database_file", path, |text| {
                each_line(text, |line| {
                    let (name, url) = line.split_once(text::is_blank).unwrap_or_default();
                    add_database(&mut self.databases, name, url)
                        .map_err(|why| format!("write NAME URL; {why}"))
                })
            })?;
        }
        if self.store != StoreKind::Postgres && !self.databases.is_empty() {
            return Err(ConfigError(
                "database: additional databases need PostgreSQL as the store; set store = \
                 \"postgres://user@host/database\""
                    .to_owned(),
            ));
        }
        if self.store != StoreKind::Sled && self.backup.location.is_some() {
            return Err(ConfigError(
                "backup_to: the continuous backup needs the embedded store; back up PostgreSQL with its own tools, \
                 or run `windlass backup` regularly"
                    .to_owned(),
            ));
        }
        if let Some(path) = &self.encryption_keys_file {
            if self.store == StoreKind::Memory {
                return Err(ConfigError(
                    "encryption_keys_file: the memory store writes nothing to encrypt".to_owned(),
                ));
            }
            self.keys =
                Keys::from_file(path).map_err(|why| ConfigError(format!("encryption_keys_file: {why}")))?;
            self.backup.keys = self.keys.clone();
        }
        for url in self.databases.values_mut() {
            url.trust(self.store_ca.clone());
            url.reload_from(self.database_file.clone());
            url.accept_off(self.store_accept_off.clone());
        }
        self.outboxes.complete(self.remember_ids)
    }
}

type Databases = BTreeMap<String, DatabaseUrl>;

/// Adds a database. Errors never quote the input, which may contain a password.
fn add_database(databases: &mut Databases, name: &str, url: &str) -> Result<(), String> {
    check_name(name)?;
    if name == MAIN_DATABASE {
        return Err(format!("the name {MAIN_DATABASE} is reserved for the main store"));
    }
    let url = url_of_line(url)?;
    if databases.len() == limits::NAMESPACES_MAX {
        return Err(format!("a server has at most {} additional databases", limits::NAMESPACES_MAX));
    }
    match databases.insert(name.to_owned(), url) {
        None => Ok(()),
        Some(_) => Err(format!("the name {name} is used twice")),
    }
}

pub(super) fn database(text: &str) -> Result<Databases, String> {
    let mut databases = Databases::new();
    if text != "none" {
        let (name, url) = text.split_once('=').unwrap_or_default();
        add_database(&mut databases, name.trim(), url)
            .map_err(|why| format!("invalid: write NAME=URL; {why}"))?;
    }
    Ok(databases)
}

pub(super) fn database_text(databases: &Databases) -> String {
    optional_text(&databases.first_key_value().map(|(name, url)| format!("{name}={}", url.place())))
}

pub(super) fn webhook(text: &str) -> Result<Option<Webhook>, String> {
    optional(text, Webhook::parse)
}

pub(super) fn webhook_text(url: &Option<Webhook>) -> String {
    optional_text(&url.as_ref().map(|url| format!("{url:?}")))
}

pub(super) fn dashboard_url(text: &str) -> Result<Option<String>, String> {
    Ok(webhook(text)?.map(|_| text.trim_end_matches('/').to_owned()))
}

pub(super) fn trace_url(text: &str) -> Result<Option<String>, String> {
    let is_url = text.starts_with("http://") || text.starts_with("https://");
    optional(text, |text| match is_url && text.contains("{trace_id}") {
        true => Ok(text.to_owned()),
        false => Err("not an http or https URL that contains {trace_id}".to_owned()),
    })
}

/// Accepts any text. The settings of the backup take `off` as well as `none` for no value.
pub(super) fn unless_off(text: &str) -> Result<Option<String>, String> {
    Ok((!matches!(text, "none" | "off")).then(|| text.to_owned()))
}

pub(super) fn backup_to(text: &str) -> Result<Option<Location>, String> {
    unless_off(text)?.map(|text| path(&text).and_then(|_| Location::parse(&text))).transpose()
}

pub(super) fn backup_keep(text: &str) -> Result<u64, String> {
    let ms = Retention::parse_time_ms(text)?;
    if ms >= HOUR_MS { Ok(ms) } else { Err("shorter than 1h".to_owned()) }
}

pub(super) fn backup_interval(text: &str) -> Result<Duration, String> {
    let interval = Some(quantity::duration(text)?).filter(|it| (100..=MINUTE_MS).contains(&millis(*it)));
    interval.ok_or_else(|| "not between 100ms and 1m".to_owned())
}

/// Parses the setting `backup_credentials`.
pub(crate) fn uses_role(text: &str) -> Result<bool, String> {
    match &*text::value(text).to_lowercase() {
        "keys" => Ok(false),
        "role" => Ok(true),
        _ => Err("neither keys nor role".to_owned()),
    }
}

pub(super) fn credentials_text(uses_role: &bool) -> String {
    if *uses_role { "role" } else { "keys" }.to_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::config::ServerFlags;

    fn resolve(flags: &[(&'static str, &str)]) -> Result<Config, String> {
        let flags = flags.iter().fold(ServerFlags::default(), |all, (key, value)| all.or(key, value));
        let resolved = crate::config::resolve(&flags.or("store", "postgres://u@main/db"), &|_| None);
        resolved.map(|resolved| resolved.config).map_err(|error| error.to_string())
    }

    #[test]
    fn databases_come_from_the_flag_and_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}# regions\r\n eu2 \t postgres://u:hunter2@b/db \r\n").unwrap();
        let path = file.path().to_str().unwrap();
        let config =
            resolve(&[("database", "eu1 = postgres://u@a/db?sslmode=disable"), ("database_file", path)]);
        let config = config.unwrap();
        let places: Vec<_> =
            config.databases.iter().map(|(name, url)| format!("{name} {}", url.place())).collect();
        assert_eq!(places, ["eu1 postgres://a:5432/db", "eu2 postgres://b:5432/db"]);
        assert!(config.rebalance && !resolve(&[("rebalance", "OFF")]).unwrap().rebalance);
        let twice = resolve(&[("database", "eu2=postgres://a/db"), ("database_file", path)]).unwrap_err();
        assert!(twice.contains("line 2") && twice.contains("used twice"), "{twice}");
    }

    #[test]
    fn additional_database_needs_a_name_and_a_shared_store() {
        let unnamed = resolve(&[("database", "postgres://u:hunter2@a/db?sslmode=disable")]).unwrap_err();
        assert!(unnamed.contains("NAME=URL") && !unnamed.contains("hunter2"), "{unnamed}");
        let embedded = resolve(&[("store", "sled"), ("database", "eu=postgres://a/db")]).unwrap_err();
        assert!(embedded.contains("need PostgreSQL"), "{embedded}");
    }

    proptest! {
        #[test]
        fn database_setting_never_reveals_a_password(
            text in "[a-c=é ]{0,3}(postgres://u:hunter2@[a-c]{0,1}[/:?]?[a-c= ]{0,3})?"
        ) {
            let result = format!("{:?}", database(&text).map(|all| database_text(&all)));
            prop_assert!(!result.contains("hunter2"), "{}", result);
        }
    }
}
