//! Sets up logging and lists the main log events.
//!
//! The log is plain text on a terminal. Elsewhere, or on request, it has one JSON object per line. All events
//! use the same field names: `queue`, `job_id`, `worker`, `worker_name`, `peer`, `node`, `epoch` and `error`.
//! Events marked as rate-limited are logged at most ten times in ten seconds, and the field `left_out` counts
//! the suppressed lines.
//!
//! | event | level | meaning |
//! |---|---|---|
//! | `a new, empty store was created` | warn | the data directory was empty; expected at the first start |
//! | `node started` | info | all ports are open; contains their addresses |
//! | `node stopping`, `node stopped` | info | a graceful shutdown began or finished |
//! | `queues recovered` | info | contains the number of queues and jobs, and the recovery time |
//! | `queue opened` | info | a queue that was not in memory yet was used |
//! | `a job is dead` | warn | contains the queue, id, kind and last error; rate-limited |
//! | `queue stopped writing` | error | a commit failed; contains the first error; needs a restart |
//! | `queue detected an internal error` | error | a bug; names the violated invariant; the queue continues |
//! | `the store is full` | warn | batches are waiting for disk space |
//! | `worker connected`, `worker away`, `worker back` | info | connected, disconnected, reconnected |
//! | `worker lost` | warn | the worker's leases are released; contains the reason |
//! | `connection refused` | warn | names the client and the reason; rate-limited |
//! | `closing a connection after a protocol error` | warn | names the client and the error; rate-limited |
//! | `refused` | warn | a wrong token or missing permission; target `windlass::audit`; rate-limited |
//! | `connection not accepted` | warn | names the port, the peer and the reason; rate-limited |
//! | `PROXY header rejected` | warn | the sender is not a cluster node, or clocks differ; rate-limited |
//! | `accept failed` | warn | usually a lack of file descriptors; retried; rate-limited |
//! | `the system clock was set back` | warn | says by how much; delayed jobs wait for their due time |
//! | `new work is refused` | warn | disk space or another resource is short; existing jobs still run |
//! | `gossip stopped` | warn | the gossip task failed and is restarted |
//! | `the node was suspended` | warn | the process or machine was paused; leases ignore that time |
//! | `member joined`, `member dead` | info | the gossip detected a new or dead member |
//!
//! Payloads, results and tokens are never logged. The dashboard crate renders metrics from the same snapshots
//! as its pages.

mod sink;

use std::io::{IsTerminal, Write as _};
use std::sync::{Arc, OnceLock};

use tracing_subscriber::EnvFilter;
use windlass_protocol::suggest::nearest;

use self::sink::Sink;

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// Text on a terminal, JSON elsewhere.
    #[default]
    Auto,
    /// Human-readable text.
    Text,
    /// One JSON object per line, for log collectors.
    Json,
}

impl Format {
    /// Returns the name used in flags and configuration files.
    pub fn name(self) -> &'static str {
        match self {
            Format::Auto => "auto",
            Format::Text => "text",
            Format::Json => "json",
        }
    }

    /// Returns whether log lines are JSON. For `Auto`, this depends on whether standard error is a terminal.
    pub fn is_json(self) -> bool {
        match self {
            Format::Auto => !std::io::stderr().is_terminal(),
            Format::Text => false,
            Format::Json => true,
        }
    }
}

/// Prints messages that must appear regardless of the log filter, such as the server's addresses and the
/// reason why it exits. They use the log's format, because a log collector may read them.
#[derive(Debug, Clone, Copy, Default)]
pub struct StatusPrinter {
    json: bool,
}

impl StatusPrinter {
    /// Creates a printer for a log with this format.
    pub fn of(format: Format) -> StatusPrinter {
        StatusPrinter { json: format.is_json() }
    }

    /// Whether the messages are JSON.
    pub fn is_json(self) -> bool {
        self.json
    }

    /// Prints an ordinary message.
    pub fn say(self, text: &str) {
        self.line("INFO", text);
    }

    /// Prints an error.
    pub fn fail(self, text: &str) {
        self.line("ERROR", text);
    }

    fn line(self, level: &str, text: &str) {
        let line = self.format(level, text);
        match SINK.get() {
            Some(sink) => sink.add(line.as_bytes()),
            // Ignore write errors, because standard error may be closed.
            None => drop(std::io::stderr().write_all(line.as_bytes())),
        }
    }

    fn format(self, level: &str, text: &str) -> String {
        if !self.json {
            return format!("{text}\n");
        }
        let now = chrono::Utc::now().to_rfc3339_opts(chrono::SecondsFormat::Micros, true);
        let line =
            serde_json::json!({ "timestamp": now, "level": level, "message": text, "target": "windlass" });
        format!("{line}\n")
    }
}

/// Standard error, once the log has been started.
static SINK: OnceLock<Arc<Sink>> = OnceLock::new();

fn start_sink(printer: StatusPrinter) -> Result<Arc<Sink>, String> {
    if let Some(sink) = SINK.get() {
        return Ok(Arc::clone(sink));
    }
    let describe_loss =
        move |lines| printer.format("WARN", &format!("windlass: {lines} log lines could not be written"));
    let sink = Sink::start(std::io::stderr(), describe_loss)
        .map_err(|error| format!("cannot start a thread: {error}"))?;
    Ok(Arc::clone(SINK.get_or_init(|| sink)))
}

/// Default levels for noisy libraries that the filter does not name. For example, actix logs invalid HTTP
/// input as an error, although the server is working correctly.
const QUIET: [(&str, &str); 3] = [("chitchat", "error"), ("actix_server", "warn"), ("actix_http", "off")];

/// Log level names that other programs use, each with the Windlass level to suggest in the error message.
const OTHER_NAMES: [(&str, &str); 10] = [
    ("warning", "warn"),
    ("err", "error"),
    ("fatal", "error"),
    ("critical", "error"),
    ("information", "info"),
    ("notice", "info"),
    ("verbose", "debug"),
    ("all", "trace"),
    ("none", "off"),
    ("quiet", "error"),
];

/// Parses a filter: levels, or modules with levels, separated by commas.
///
/// # Errors
/// Returns a description of the problem. An unknown word is rejected, because `tracing` would treat it as a
/// module name and turn off all other logging.
pub fn filter(text: &str) -> Result<EnvFilter, String> {
    const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];
    let parts: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    let is_level = |part: &str| {
        LEVELS.iter().any(|level| level.eq_ignore_ascii_case(part))
            || matches!(part.as_bytes(), [b'0'..=b'5'])
    };
    let is_module = |part: &str| part.contains(['=', '[', ':']) || part.starts_with("windlass");
    if parts.is_empty() {
        return Err("empty".to_owned());
    }
    if !parts.iter().any(|part| is_level(part))
        && let Some(word) = parts.iter().find(|part| !is_module(part))
    {
        let small = word.to_lowercase();
        let other = OTHER_NAMES.iter().find(|(name, _)| *name == small).map(|(_, level)| *level);
        let advice = match other.or_else(|| nearest(&small, LEVELS)) {
            Some(level) => format!("write {level}"),
            None => format!("the levels are {}", LEVELS.join(", ")),
        };
        return Err(format!("not a log level; {advice}"));
    }
    let parts: Vec<String> = parts.into_iter().flat_map(in_server_crates).collect();
    EnvFilter::try_new(parts.join(",")).map_err(|error| format!("not a valid log filter: {error}"))
}

/// Returns the directives that one directive stands for. Users name the whole server `windlass_scheduler`,
/// but the target of a log line begins with the name of its crate.
fn in_server_crates(directive: &str) -> Vec<String> {
    const CRATES: [&str; 4] = ["broker", "amqp", "faktory", "store"];
    let Some(rest) = directive.strip_prefix("windlass_scheduler") else { return vec![directive.to_owned()] };
    let others = match rest.strip_prefix("::") {
        Some(path) if CRATES.iter().any(|name| path.starts_with(name)) => vec![format!("windlass_{path}")],
        Some(path) => vec![format!("windlass_broker::{path}")],
        None => CRATES.map(|name| format!("windlass_{name}{rest}")).to_vec(),
    };
    [directive.to_owned()].into_iter().chain(others).collect()
}

/// Starts logging to standard error. `filter` uses the `tracing` syntax, such as `info` or
/// `windlass_scheduler=debug`. Only the first call has an effect.
///
/// # Errors
/// Returns the reason if the filter is invalid, or if no thread can be started.
pub fn init(filter: &str, format: Format) -> Result<(), String> {
    let unnamed = QUIET.iter().filter(|(library, _)| !filter.contains(library));
    let all = unnamed.fold(filter.to_owned(), |all, (library, level)| format!("{all},{library}={level}"));
    let filter = self::filter(filter)
        .and_then(|_| self::filter(&all))
        .map_err(|why| format!("{filter:?} is {why}"))?;
    let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(start_sink(StatusPrinter::of(format))?)
        .with_ansi(std::io::stderr().is_terminal() && !no_colour);
    // An error means that the embedding program has already installed a subscriber.
    let _ = if format.is_json() {
        builder.json().flatten_event(true).try_init()
    } else {
        builder.with_target(false).try_init()
    };
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::filter;

    #[test]
    fn log_filter_that_would_turn_off_all_logging_is_rejected() {
        for good in [
            "info",
            "WARN",
            "info, windlass_scheduler::store=debug",
            "windlass_scheduler",
            "off",
            "3",
            "info,sled",
            "windlass_worker=trace",
        ] {
            assert!(filter(good).is_ok(), "{good}");
        }
        for (bad, said) in [
            ("warning", "not a log level; write warn"),
            ("Verbose", "not a log level; write debug"),
            ("inof", "not a log level; write info"),
            ("everything", "not a log level; the levels are error"),
            ("sled", "not a log level; "),
            (" ", "empty"),
            ("windlass=loud", "not a valid log filter"),
        ] {
            let error = filter(bad).expect_err(bad);
            assert!(error.starts_with(said), "{bad}: {error}");
        }
    }
}
