//! This module holds the settings of the outboxes.

use std::path::PathBuf;
use std::time::Duration;

use windlass_core::namespace::NamespaceName;
use windlass_core::text;

use super::ConfigError;
use super::field::{duration, optional_text, span_text};
use super::resolve::from_file;
use crate::store::DatabaseUrl;

/// The name of an outbox that is given only by its URL.
const DEFAULT_NAME: &str = "default";
/// The maximum number of outboxes. Each has a thread and a connection.
const OUTBOXES_MAX: usize = 16;
/// The maximum length of a name, which appears in logs and metrics.
const NAME_BYTES_MAX: usize = 64;
/// The shortest poll interval. A shorter one would only add load.
const POLL_MIN: Duration = Duration::from_millis(10);
/// The longest poll interval. A longer one is probably a mistake in the unit.
const POLL_MAX: Duration = Duration::from_secs(3_600);
/// The shortest `remember_ids` with which a row that is read again after a restart is safely recognised.
const REMEMBER_IDS_MIN: Duration = Duration::from_secs(3_600);

/// The settings `outbox`, `outbox_file` and `outbox_poll`.
#[derive(Debug, Clone)]
pub(crate) struct OutboxConfig {
    /// The name and the database of each outbox.
    pub(crate) urls: Vec<(String, DatabaseUrl)>,
    /// The pause between two reads of an outbox that has no backlog.
    pub(crate) poll: Duration,
    pub(super) file: Option<PathBuf>,
}

impl Default for OutboxConfig {
    fn default() -> OutboxConfig {
        OutboxConfig { urls: Vec::new(), poll: Duration::from_millis(100), file: None }
    }
}

impl OutboxConfig {
    /// Reads `outbox_file`, and checks the outboxes against the other settings.
    pub(super) fn complete(&mut self, remember_ids: Duration) -> Result<(), ConfigError> {
        if let Some(path) = self.file.clone() {
            let given = self.urls.len();
            from_file("outbox_file", &path, |text| self.add_lines(text))?;
            self.urls[given..].iter_mut().for_each(|(_, url)| url.reload_from(Some(path.clone())));
        }
        if !self.urls.is_empty() && remember_ids < REMEMBER_IDS_MIN {
            return Err(ConfigError(format!(
                "remember_ids: must be at least {} with an outbox, or a restart could turn one row into two \
                 jobs; set remember_ids = \"1day\"",
                span_text(&REMEMBER_IDS_MIN)
            )));
        }
        Ok(())
    }

    /// Adds the outboxes of a file. Errors never quote a line, because it may contain a password.
    fn add_lines(&mut self, text: &str) -> Result<(), String> {
        let before = self.urls.len();
        each_line(text, |line| self.add_line(line))?;
        if self.urls.len() == before {
            return Err(
                "names no outbox; write a line such as: shop postgres://user@host/database".to_owned()
            );
        }
        Ok(())
    }

    fn add_line(&mut self, line: &str) -> Result<(), String> {
        let (name, url) = line.split_once(text::is_blank).unwrap_or((DEFAULT_NAME, line));
        let (namespace, own) = name.split_once('/').unwrap_or((DEFAULT_NAME, name));
        if NamespaceName::new(namespace).is_err() || check_name(own).is_err() {
            return Err(format!(
                "write NAME URL or NAMESPACE/NAME URL, where the name has at most {NAME_BYTES_MAX} letters, \
                 digits and _ - ."
            ));
        }
        let url = url_of_line(url)?;
        if let Some((other, _)) = self.urls.iter().find(|(other, known)| other == name || *known == url) {
            return Err(format!("the outbox {other} has the same name or the same URL"));
        }
        if self.urls.len() == OUTBOXES_MAX {
            return Err(format!("a server reads at most {OUTBOXES_MAX} outboxes"));
        }
        self.urls.push((name.to_owned(), url));
        Ok(())
    }
}

pub(super) fn outbox(text: &str) -> Result<Vec<(String, DatabaseUrl)>, String> {
    if text == "none" {
        return Ok(Vec::new());
    }
    Ok(vec![(DEFAULT_NAME.to_owned(), DatabaseUrl::parse(text).map_err(|why| format!("invalid: {why}"))?)])
}

pub(super) fn outbox_text(urls: &[(String, DatabaseUrl)]) -> String {
    optional_text(&urls.first().map(|(_, url)| url.place()))
}

pub(super) fn outbox_poll(text: &str) -> Result<Duration, String> {
    let poll = Some(duration(text)?).filter(|poll| (POLL_MIN..=POLL_MAX).contains(poll));
    poll.ok_or_else(|| format!("not between {} and {}", span_text(&POLL_MIN), span_text(&POLL_MAX)))
}

/// Calls `add` for each line of a file, except blank lines and comments. Errors get the line's number.
pub(super) fn each_line(text: &str, mut add: impl FnMut(&str) -> Result<(), String>) -> Result<(), String> {
    let lines = (1..).zip(text.lines().map(text::value));
    lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .try_for_each(|(number, line): (u32, _)| add(line).map_err(|why| format!("line {number}: {why}")))
}

/// Checks the name of an outbox or database.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_legal) {
        return Ok(());
    }
    Err(format!("the name must have 1 to {NAME_BYTES_MAX} letters, digits and _ - ."))
}

/// Parses the URL that follows a name.
pub(super) fn url_of_line(url: &str) -> Result<DatabaseUrl, String> {
    let url = text::value(url);
    if url.contains(text::is_blank) {
        return Err("write nothing after the URL, and write a space within it as %20".to_owned());
    }
    DatabaseUrl::parse(url)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::config::{ServerFlags, resolve};

    fn names(text: &str) -> Result<Vec<String>, String> {
        let mut config = OutboxConfig::default();
        config.add_lines(text)?;
        Ok(config.urls.iter().map(|(name, url)| format!("{name} {}", url.place())).collect())
    }

    #[test]
    fn outbox_file_accepts_comments_blank_lines_and_a_bare_url() {
        let text = "# shops\r\n\r\n eu-1 \t postgres://u:hunter2@a/b \r\npostgres://u@c/d";
        assert_eq!(names(text).unwrap(), ["eu-1 postgres://a:5432/b", "default postgres://c:5432/d"]);
    }

    #[test]
    fn invalid_outbox_file_is_refused_with_the_line_number() {
        let many =
            |count| (0..count).map(|n| format!("n{n} postgres://a/d{n}")).collect::<Vec<_>>().join("\n");
        assert_eq!(names(&many(16)).unwrap().len(), 16);
        for (text, cause) in [
            ("a/b/c postgres://a/b", "line 1: write NAME URL"),
            ("# nothing", "names no outbox"),
            ("a postgres://a/b\na postgres://a/c", "line 2: the outbox a has the same"),
            ("a postgres://a/b\nb postgres://a/b", "line 2: the outbox a has the same"),
            ("postgres://u:hunter2@a/b shop", "line 1: write NAME URL"),
            ("a postgres://u:hunter2@a/b # shop", "line 1: write nothing after"),
            ("\na mysql://u:hunter2@a/b", "line 2: a database URL must"),
            (&many(17), "line 17: a server reads at most 16"),
        ] {
            let error = names(text).unwrap_err();
            assert!(error.starts_with(cause) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn outbox_settings_are_checked_and_never_show_the_password() {
        let resolve = |key, value| {
            let flags = ServerFlags::default().or(key, value).or("outbox", "postgres://u:hunter2@a/b");
            resolve(&flags, &|_| None)
        };
        let resolved = resolve("remember_ids", "1h").unwrap();
        let outboxes = &resolved.config.outboxes;
        assert_eq!((outboxes.urls.len(), outboxes.poll), (1, Duration::from_millis(100)));
        let shown = format!("{resolved:?}");
        assert!(shown.contains("value: \"postgres://a:5432/b\"") && !shown.contains("hunter2"), "{shown}");
        for (key, value, cause) in [
            ("remember_ids", "59m", "at least 1h"),
            ("outbox_poll", "9ms", "between 10ms and 1h"),
            ("outbox", "host=a password=hunter2", "postgres://user@host/database"),
            ("outbox_file", "postgres://u:hunter2@a/b", "cannot be read"),
        ] {
            let error = resolve(key, value).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn outbox_file_never_reveals_a_password(
            text in "([a-c#\"é]{0,2}[ \t]{0,2}(postgres://u:hunter2@[a-c]{0,1}[/:?]?[a-c=]{0,2})?[ \r\n]{1,2}){0,4}"
        ) {
            let result = format!("{:?}", names(&text));
            prop_assert!(!result.contains("hunter2"), "{}", result);
        }
    }
}
