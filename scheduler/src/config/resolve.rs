//! This module combines flags, environment variables, the file and the defaults, in this order of precedence.
//! It records the origin of each value for `windlass check`.

use std::fmt;
use std::path::{Path, PathBuf};

use super::{
    ADMIN_TOKEN_ENV, Config, ConfigError, FAKTORY_PASSWORD_ENV, FIELDS, FILE_ENV, FILE_NAME, FILE_SYSTEM,
    ServerFlags, StoreKind, file,
};
use windlass_broker::access::AdminToken;
use windlass_core::text;
use windlass_faktory::Password;

use crate::store::DatabaseUrl;
use crate::text_file;

/// The origin of a setting's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// A configuration file, with its path and the line number.
    File(PathBuf, usize),
    /// An environment variable.
    Env(String),
    /// A flag.
    Flag(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File(path, line) => write!(f, "{}:{line}", path.display()),
            Origin::Env(name) => write!(f, "${name}"),
            Origin::Flag(name) => write!(f, "--{name}"),
        }
    }
}

/// The effective value of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The setting's key.
    pub key: &'static str,
    /// The value as text.
    pub value: String,
    /// The flag, variable, file or default that supplied the value.
    pub origin: Origin,
}

/// A complete configuration with the origin of each value.
#[derive(Debug, Clone)]
pub struct Resolved {
    /// The validated configuration.
    pub config: Config,
    /// The effective values, in the order of [`FIELDS`].
    pub settings: Vec<Setting>,
    /// The file that was read, if any.
    pub file: Option<PathBuf>,
}

/// Combines flags, environment variables and the file into a configuration. `env` reads an environment
/// variable, so that tests need not change the environment of the process.
///
/// # Errors
/// Returns a [`ConfigError`] that names the setting, its origin, the reason and the fix.
pub fn resolve(flags: &ServerFlags, env: &dyn Fn(&str) -> Option<String>) -> Result<Resolved, ConfigError> {
    // The `store` commands have no `--config`, through which the variable would be read.
    let variable = || env(FILE_ENV).filter(|path| !text::value(path).is_empty()).map(PathBuf::from);
    let (path, entries) = match find_file(flags.file.clone().or_else(variable))? {
        Some((path, text)) => {
            let entries = file::parse(&path.display().to_string(), &text)?;
            (Some(path), entries)
        }
        None => (None, Vec::new()),
    };
    let mut config = Config::default();
    let mut settings = Vec::with_capacity(FIELDS.len());
    for field in FIELDS {
        let flag = flags.given.get(field.key).map(|v| (v.clone(), Origin::Flag(field.flag)));
        // Docker Compose turns an unset variable into an empty one.
        let given = |v: &String| !text::value(v).is_empty();
        let variable = || env(&field.env()).filter(given).map(|v| (v, Origin::Env(field.env())));
        let from_file = || {
            let entry = entries.iter().find(|entry| entry.key == field.key)?;
            Some((entry.value.clone(), Origin::File(path.clone()?, entry.line)))
        };
        let (value, origin) = flag
            .or_else(variable)
            .or_else(from_file)
            .unwrap_or_else(|| (field.default.to_owned(), Origin::Default));
        let bare = text::value(&value);
        if bare.contains(char::REPLACEMENT_CHARACTER) {
            return Err(ConfigError(format!("{origin}: {} is not UTF-8; set it again in UTF-8", field.key)));
        }
        if field.key == "data_dir" && bare != value && Path::new(&value).exists() {
            return Err(ConfigError(format!(
                "{origin}: data_dir is read as {bare}, without the surrounding spaces or quotes, but a \
                 directory named {value:?} exists; rename that directory, or remove it if it is not \
                 needed"
            )));
        }
        (field.set)(&mut config, bare).map_err(|reason| {
            // Do not print values that may contain a secret. Users sometimes pass a secret where a file name
            // is expected.
            let is_secret = value.contains("://")
                || matches!(field.key, "store" | "outbox" | "database" | "alert_url" | "ping_url")
                || field.key.ends_with("_file");
            let shown = if is_secret { "\"…\"".to_owned() } else { format!("{bare:?}") };
            ConfigError(format!(
                "{origin}: {} = {shown} is {reason}; the default is {}",
                field.key, field.default
            ))
        })?;
        // The settings of the backup are shown as the user wrote them, and all others in their standard form.
        let value = if field.key.starts_with("backup_") { bare.to_owned() } else { (field.get)(&config) };
        settings.push(Setting { key: field.key, value, origin });
    }
    configure_database(&mut config, &mut settings)?;
    config.faktory_password = faktory_password(&config, env)?;
    config.admin_token = admin_token(&config, env)?;
    config.validate()?;
    config.complete()?;
    Ok(Resolved { config, settings, file: path })
}

/// Reads the database URL from `store_file` if that is set, and applies `store_ca` and `store_accept_off`.
fn configure_database(config: &mut Config, settings: &mut [Setting]) -> Result<(), ConfigError> {
    if let Some(path) = &config.store_file {
        config.database = Some(from_file("store_file", path, |text| DatabaseUrl::parse(text::value(text)))?);
        config.store = StoreKind::Postgres;
        // `store_file` overrides `store`, even if `store` was given as a flag.
        let origin = settings.iter().find(|s| s.key == "store_file").map(|s| s.origin.clone());
        let place = config.database.as_ref().map(DatabaseUrl::place);
        if let Some(store) = settings.iter_mut().find(|s| s.key == "store") {
            (store.value, store.origin) = (place.unwrap_or_default(), origin.unwrap_or(Origin::Default));
        }
    }
    if let Some(database) = &mut config.database {
        database.trust(config.store_ca.clone());
        database.reload_from(config.store_file.clone());
        database.accept_off(config.store_accept_off.clone());
    }
    Ok(())
}

/// Reads the password of the Faktory port from its file or from the environment.
fn faktory_password(
    config: &Config,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<Password>, ConfigError> {
    let Some(path) = &config.faktory_password_file else {
        return Ok(secret(env, FAKTORY_PASSWORD_ENV)?.and_then(|text| Password::new(&text)));
    };
    let read = |text: &str| match text.trim_end().lines().count() {
        2.. => Err("has several lines; it must contain only the password, on one line".to_owned()),
        _ => Password::new(text).ok_or_else(|| "is empty; write the password into it".to_owned()),
    };
    from_file("faktory_password_file", path, read).map(Some)
}

/// Reads the admin token from its file or from the environment.
fn admin_token(
    config: &Config,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<AdminToken>, ConfigError> {
    let Some(path) = &config.admin_token_file else {
        let given = secret(env, ADMIN_TOKEN_ENV)?;
        let read =
            |text: String| AdminToken::new(&text).map_err(|e| ConfigError(format!("{ADMIN_TOKEN_ENV}: {e}")));
        return given.map(read).transpose();
    };
    from_file("admin_token_file", path, AdminToken::new).map(Some)
}

/// Reads a secret from an environment variable. An empty variable counts as unset.
fn secret(env: &dyn Fn(&str) -> Option<String>, name: &str) -> Result<Option<String>, ConfigError> {
    match env(name).filter(|text| !text::value(text).is_empty()) {
        Some(text) if text.contains(char::REPLACEMENT_CHARACTER) => {
            Err(ConfigError(format!("${name} is not UTF-8; set it again in UTF-8")))
        }
        given => Ok(given),
    }
}

/// Reads the file given by the setting `key`, and parses its content with `read`.
pub(super) fn from_file<T>(
    key: &str,
    path: &Path,
    read: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, ConfigError> {
    let found = text_file::read(path).and_then(|text| read(&text));
    found.map_err(|why| ConfigError(format!("{key}: {}: {why}", text_file::shown(path))))
}

/// Finds and reads the configuration file. A file given with `--config` must exist, but the default paths are
/// optional.
fn find_file(given: Option<PathBuf>) -> Result<Option<(PathBuf, String)>, ConfigError> {
    let read =
        |path: &Path| text_file::read(path).map_err(|why| ConfigError(format!("{}: {why}", path.display())));
    if let Some(path) = &given {
        return Ok(Some((path.clone(), read(path)?)));
    }
    for place in [FILE_NAME, FILE_SYSTEM] {
        let path = PathBuf::from(place);
        if path.is_file() {
            let text = read(&path)?;
            return Ok(Some((path, text)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags_with_file(dir: &tempfile::TempDir, text: &str) -> ServerFlags {
        let path = dir.path().join("windlass.toml");
        std::fs::write(&path, text).expect("file is written");
        ServerFlags { file: Some(path), ..ServerFlags::default() }
    }

    #[test]
    fn settings_take_precedence_in_the_order_flag_environment_file_default() {
        let dir = tempfile::tempdir().expect("directory");
        let text = "cluster = \"file\"\nlog = \"debug\"\nstore = \"memory\"\n";
        let flags = flags_with_file(&dir, text).or("cluster", "flag");
        let env = |name: &str| match name {
            "WINDLASS_CLUSTER" | "WINDLASS_LOG" => Some("warn".to_owned()),
            _ => None,
        };
        let resolved = resolve(&flags, &env).expect("good");
        assert_eq!((resolved.config.cluster.as_str(), resolved.config.log.as_str()), ("flag", "warn"));
        let origin = |key| resolved.settings.iter().find(|s| s.key == key).map(|s| s.origin.to_string());
        assert_eq!(origin("cluster").as_deref(), Some("--cluster"));
        assert_eq!(origin("log").as_deref(), Some("$WINDLASS_LOG"));
        assert!(origin("store").is_some_and(|o| o.ends_with("windlass.toml:3")));
        assert_eq!(origin("lease").as_deref(), Some("default"));
    }

    #[test]
    fn error_for_an_invalid_setting_names_the_flag_that_set_it() {
        let flags = ServerFlags::default().or("lease", "soon");
        let text = resolve(&flags, &|_| None).expect_err("not a duration").to_string();
        assert_eq!(
            text,
            "--lease: lease = \"soon\" is not a duration: write it as 250ms, 30s, 5m or 1h30m, in lower case; \
             the default is 8s"
        );
    }

    #[test]
    fn duration_that_would_overflow_a_deadline_is_refused() {
        for key in ["lease", "heartbeat", "grace"] {
            let flags = ServerFlags::default().or(key, "300000000000y");
            let text = resolve(&flags, &|_| None).expect_err("too long").to_string();
            assert!(text.starts_with(&format!("--{key}: ")) && text.contains("longer than 1year"), "{text}");
        }
    }

    #[test]
    fn store_file_setting_overrides_store_setting_and_its_password_is_hidden() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("store");
        std::fs::write(&path, "postgres://app:secret@db/jobs\n").expect("file is written");
        let flags = ServerFlags::default().or("store_file", &path.display().to_string());
        let resolved = resolve(&flags, &|_| None).expect("good");
        let store = resolved.settings.iter().find(|s| s.key == "store").expect("the setting exists");
        assert_eq!(
            (store.value.as_str(), store.origin.to_string().as_str()),
            ("postgres://db:5432/jobs", "--store-file")
        );
        for wrong in
            ["host=db user=app password=secret dbname=jobs", "postgres://app:p@secret@db/jobs", "secret"]
        {
            let error =
                resolve(&ServerFlags::default().or("store", wrong), &|_| None).expect_err(wrong).to_string();
            assert!(
                !error.contains("secret") && error.contains("postgres://") | error.contains("%40"),
                "{error}"
            );
        }
    }

    #[test]
    fn faktory_password_is_read_from_its_file_or_the_environment() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("password");
        let file = |text: &str| {
            std::fs::write(&path, text).expect("file is written");
            let flags = ServerFlags::default().or("faktory_password_file", &path.display().to_string());
            resolve(&flags, &|_| None)
        };
        assert_eq!(file("secret\n").expect("good").config.faktory_password, Password::new("secret"));
        assert!(file("\n").expect_err("empty").to_string().contains("is empty"));
        let env = |name: &str| (name == FAKTORY_PASSWORD_ENV).then(|| "other".to_owned());
        let resolved = resolve(&ServerFlags::default(), &env).expect("a valid password");
        assert_eq!(resolved.config.faktory_password, Password::new("other"));
        assert!(!format!("{:?}", resolved.config).contains("other"), "a password is not printed");
    }

    #[test]
    fn admin_token_is_read_from_its_file_or_the_environment() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("token");
        std::fs::write(&path, "a-token-of-some-length\n").expect("file is written");
        let flags = ServerFlags::default().or("admin_token_file", &path.display().to_string());
        let of = |text: &str| AdminToken::new(text).ok();
        assert_eq!(
            resolve(&flags, &|_| None).expect("good").config.admin_token,
            of("a-token-of-some-length")
        );
        let given = |text: &'static str| move |name: &str| (name == ADMIN_TOKEN_ENV).then(|| text.to_owned());
        let by_env = resolve(&ServerFlags::default(), &given("another-of-some-length")).expect("good");
        assert_eq!(by_env.config.admin_token, of("another-of-some-length"));
        let short = resolve(&ServerFlags::default(), &given("short")).expect_err("too short").to_string();
        assert!(short.starts_with(ADMIN_TOKEN_ENV) && short.contains("at least 16"), "{short}");
    }

    #[test]
    fn missing_config_file_is_an_error_if_its_path_was_given_explicitly() {
        let flags = ServerFlags { file: Some("/nowhere/w.toml".into()), ..ServerFlags::default() };
        assert!(resolve(&flags, &|_| None).expect_err("absent").to_string().contains("/nowhere/w.toml"));
    }
}
