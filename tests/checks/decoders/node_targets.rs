//! Fuzz targets for the decoders of the server, the dashboard and the worker: store files, configuration, the
//! command line and the protocols. See also [`super::targets`].

pub mod http;

use std::cell::OnceCell;
use std::fmt::Write as _;
use std::path::Path;

use tempfile::TempDir;
use windlass_broker::{cluster, listener, queue};
use windlass_scheduler::config::{FIELDS, ServerFlags, resolve};
use windlass_scheduler::store::DatabaseUrl;
pub use windlass_scheduler::store::fuzzing;
use windlass_scheduler::{cli, fault, proxy};

use crate::targets::{Target, accepted};

/// The decoders outside the core.
pub const NODE: &[Target] = &[
    Target { name: "manifest", run: fuzzing::manifest, memory_factor: Some(16) },
    Target { name: "directory", run: fuzzing::directory, memory_factor: Some(64) },
    Target { name: "block", run: fuzzing::block, memory_factor: Some(16) },
    Target { name: "backup_object", run: |data| _ = fuzzing::backup_object(data), memory_factor: Some(64) },
    Target { name: "archive", run: fuzzing::archive, memory_factor: Some(64) },
    Target { name: "journal", run: journal, memory_factor: Some(256) },
    Target { name: "damaged_journal", run: damaged_journal, memory_factor: None },
    Target { name: "config", run: config, memory_factor: Some(2_048) },
    Target { name: "command_line", run: command_line, memory_factor: None },
    Target { name: "rows", run: rows, memory_factor: None },
    Target { name: "http", run: http::http, memory_factor: None },
    Target { name: "faktory", run: faktory, memory_factor: Some(256) },
    Target { name: "amqp", run: amqp, memory_factor: Some(256) },
    Target { name: "amqp_message", run: windlass_amqp::fuzz::message, memory_factor: Some(256) },
    Target { name: "amqp_arguments", run: windlass_amqp::fuzz::arguments, memory_factor: Some(256) },
    Target { name: "faktory_glob", run: windlass_faktory::fuzz::glob, memory_factor: Some(64) },
    Target { name: "proxy_header", run: listener::fuzz::proxy_header, memory_factor: Some(8) },
    Target { name: "http_head", run: proxy::fuzz::http_head, memory_factor: Some(64) },
    Target { name: "gossip_facts", run: cluster::fuzz::gossip_facts, memory_factor: Some(64) },
    Target { name: "cursors", run: queue::fuzz::cursors, memory_factor: Some(64) },
    Target { name: "fault_points", run: fault::fuzz, memory_factor: Some(64) },
    Target { name: "postgres_row", run: fuzzing::postgres_row, memory_factor: Some(256) },
    Target { name: "key_file", run: |data| _ = fuzzing::key_file(data), memory_factor: Some(64) },
    Target { name: "value_pointer", run: fuzzing::value_pointer, memory_factor: Some(8) },
    Target { name: "database_url", run: database_url, memory_factor: Some(256) },
    Target { name: "database_list", run: database_list, memory_factor: Some(2_048) },
    Target { name: "crontab_file", run: cli::fuzz_crontab, memory_factor: None },
    Target { name: "rabbitmq_definitions", run: cli::fuzz_definitions, memory_factor: None },
    Target { name: "http_values", run: windlass_dashboard::fuzz::http_values, memory_factor: Some(64) },
    Target { name: "page_text", run: windlass_dashboard::fuzz::page_text, memory_factor: Some(256) },
    Target { name: "addresses", run: windlass_worker::fuzz::addresses, memory_factor: Some(256) },
];

/// Runs `work` in this thread's temporary directory, which is in memory if `/dev/shm` exists.
fn with_dir(work: impl FnOnce(&Path)) {
    thread_local! {
        static DIR: OnceCell<TempDir> = const { OnceCell::new() };
    }
    DIR.with(|dir| {
        let made = dir.get_or_init(|| {
            let memory = Path::new("/dev/shm");
            let made = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
            made.expect("a temporary directory can be created")
        });
        work(made.path());
    });
}

/// Reads arbitrary bytes as a journal.
pub fn journal(data: &[u8]) {
    with_dir(|dir| fuzzing::journal(dir, data));
}

/// Writes a valid journal, corrupts it as directed by the fuzz input, and reads it back.
pub fn damaged_journal(data: &[u8]) {
    with_dir(|dir| fuzzing::damaged_journal(dir, data));
}

/// Parses a configuration file. An accepted configuration must survive a round trip through TOML. Any other
/// must give an error message of bounded length.
pub fn config(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    with_dir(|dir| {
        let path = dir.join("windlass.toml");
        let read = |text: &str| {
            std::fs::write(&path, text).expect("the configuration file can be written");
            let flags = ServerFlags { file: Some(path.clone()), ..ServerFlags::default() };
            resolve(&flags, &|_| None)
        };
        match read(text) {
            Ok(resolved) => {
                assert_eq!(resolved.settings.len(), FIELDS.len());
                let mut written = String::new();
                for setting in &resolved.settings {
                    let value = serde_json::to_string(&setting.value).expect("a string can be serialised");
                    // JSON escapes are valid in TOML, but TOML also requires DEL to be escaped.
                    let value = value.replace('\u{7f}', "\\u007f");
                    writeln!(written, "{} = {value}", setting.key).expect("writing to a string cannot fail");
                }
                let again = read(&written).expect("an accepted configuration can be read back");
                assert_eq!(format!("{:?}", again.config), format!("{:?}", resolved.config), "{written}");
            }
            Err(error) => {
                let message = error.to_string();
                assert!(
                    !message.is_empty() && message.len() <= 2_000 + 8 * text.len(),
                    "{} bytes",
                    message.len()
                );
            }
        }
    });
}

/// Parses a PostgreSQL URL. The place that logs show for it must not depend on the password.
pub fn database_url(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    accepted(windlass_scheduler::store::postgres::database::accepted_off(text), data);
    accepted(DatabaseUrl::parse(text), data);
    let place = |password: &str| {
        DatabaseUrl::parse(&format!("postgres://ada:{password}@{text}")).map(|url| format!("{url:?}"))
    };
    assert_eq!(place("first"), place("second"));
}

/// Reads the files that list outboxes and further databases. A refused file must give a bounded message.
pub fn database_list(data: &[u8]) {
    with_dir(|dir| {
        let (list, file) = (dir.join("list"), dir.join("windlass.toml"));
        std::fs::write(&list, data).expect("the list can be written");
        for key in ["outbox_file", "database_file"] {
            std::fs::write(&file, format!("{key} = '{}'", list.display())).expect("the file can be written");
            let flags = ServerFlags { file: Some(file.clone()), ..ServerFlags::default() };
            accepted(resolve(&flags, &|_| None), data);
        }
    });
}

/// Parses Faktory commands. An accepted job must survive a round trip: pushing the JSON that a worker would
/// receive must succeed and produce the same JSON.
pub fn faktory(data: &[u8]) {
    use windlass_faktory::fuzz;
    let _ = fuzz::conversation(data);
    let Ok(text) = std::str::from_utf8(data) else { return };
    let Some(delivered) = text.lines().find_map(|line| fuzz::job(line.strip_prefix("PUSH ")?)) else {
        return;
    };
    let again = fuzz::job(&delivered);
    assert_eq!(again.as_deref(), Some(delivered.as_str()), "{text}");
}

/// Parses AMQP frames, including their methods and field tables.
pub fn amqp(data: &[u8]) {
    let _ = windlass_amqp::fuzz::conversation(data);
}

/// Parses a command line with one argument per line. A refused command line must give an error message.
pub fn command_line(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let arguments = std::iter::once("windlass").chain(text.lines());
    if let Err(error) = windlass_scheduler::cli::command().try_get_matches_from(arguments) {
        assert!(!error.to_string().is_empty());
    }
}

/// Reads a file for `job enqueue --rows`. Every payload must be JSON, and an error message must be short.
pub fn rows(data: &[u8]) {
    match windlass_scheduler::cli::payloads_of_rows(data) {
        Ok(payloads) => {
            for payload in payloads {
                serde_json::from_slice::<Box<serde_json::value::RawValue>>(&payload)
                    .expect("the payload is JSON");
            }
        }
        Err(message) => assert!((1..1_000).contains(&message.len()), "{message}"),
    }
}
