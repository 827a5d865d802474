//! This module defines exit codes and error messages. A message is one line that says what failed, why, and
//! what to do.

use std::fmt;
use std::process::ExitCode;

use windlass_protocol::id::InvalidName;
use windlass_protocol::requests::{ApiError, ErrorCode};
use windlass_protocol::wire::NATIVE_PORT_IS;

/// Exit code of a command. Scripts depend on the numbers; `docs/reference/cli.md` lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Ok = 0,
    /// Any other failure, including a job that was waited for and did not succeed.
    Failure = 1,
    /// The command line, a file or a value is invalid; repeating the command does not help.
    Usage = 2,
    /// The job, queue, schedule or other object does not exist.
    NotFound = 3,
    /// The server refused the request, because of the object's state, overload, a full disk or missing
    /// permission.
    Refused = 4,
    /// No server could be reached, or it is starting or stopping.
    Unreachable = 5,
    /// A check found a problem.
    CheckFailed = 6,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// The error of a failed command: one line in the form "what: why; what to do".
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CliError {
    /// The exit code.
    pub exit: Exit,
    /// Stable name of the error for `--json`.
    pub code: &'static str,
    /// The error message.
    pub text: String,
}

impl CliError {
    /// Creates an error with the given exit code.
    pub fn new(exit: Exit, text: impl Into<String>) -> CliError {
        let code = match exit {
            Exit::Ok => "ok",
            Exit::Failure => "failure",
            Exit::Usage => "usage",
            Exit::NotFound => "not_found",
            Exit::Refused => "refused",
            Exit::Unreachable => "unreachable",
            Exit::CheckFailed => "check_failed",
        };
        CliError { exit, code, text: text.into() }
    }

    /// Creates an error for a mistake on the command line or in an input file.
    pub fn usage(text: impl Into<String>) -> CliError {
        CliError::new(Exit::Usage, text)
    }

    /// Creates an error for a failure that has no specific exit code.
    pub fn failure(text: impl Into<String>) -> CliError {
        CliError::new(Exit::Failure, text)
    }

    /// Converts an error response of the server.
    pub fn api(error: &ApiError) -> CliError {
        let exit = match error.code {
            ErrorCode::Invalid | ErrorCode::TooLarge | ErrorCode::Unsupported => Exit::Usage,
            ErrorCode::NotFound => Exit::NotFound,
            ErrorCode::Conflict | ErrorCode::StaleLease | ErrorCode::Denied => Exit::Refused,
            ErrorCode::Busy | ErrorCode::StoreFull => Exit::Refused,
            ErrorCode::Unavailable => Exit::Unreachable,
            ErrorCode::StoreFailed | ErrorCode::Timeout | ErrorCode::Internal => Exit::Failure,
        };
        CliError { exit, code: error.code.name(), text: error.message.clone() }
    }

    /// Creates the error for a server that cannot be reached.
    pub(crate) fn unreachable(server: &str, why: &str) -> CliError {
        if why.ends_with(NATIVE_PORT_IS) {
            return CliError::new(Exit::Unreachable, why);
        }
        let why = why.strip_prefix(&format!("{server}: ")).unwrap_or(why);
        let advice =
            "start one with `windlass dev`, or pass its address with --server HOST:PORT (WINDLASS_SERVER)";
        let note = match std::env::var_os("WINDLASS_URL").is_some_and(|url| !url.is_empty()) {
            true => "; the command line does not use WINDLASS_URL, so set WINDLASS_SERVER to the native port",
            false => "",
        };
        CliError::new(Exit::Unreachable, format!("no server at {server}: {why}; {advice}{note}"))
    }

    /// Returns whether the client reached a port of another protocol, in which case retrying is useless.
    pub(crate) fn is_other_port(&self) -> bool {
        self.text.ends_with(NATIVE_PORT_IS)
    }

    /// Prefixes the message with the object that it refers to, such as `queue mail`, unless the message
    /// already names that object.
    #[must_use]
    pub fn about(mut self, what: impl fmt::Display) -> CliError {
        let what = what.to_string();
        let text = self.text.replace('"', "");
        let is_named = what.contains(' ')
            && text.match_indices(&what).any(|(at, _)| {
                text[at + what.len()..].chars().next().is_none_or(|next| " :;,".contains(next))
            });
        if !is_named {
            self.text = format!("{what}: {}", self.text);
        }
        self
    }
}

/// Collects the errors of a command that continues with its remaining arguments after one fails. The first
/// error determines the exit code.
#[derive(Debug, Default)]
pub(super) struct Failures {
    first: Option<CliError>,
}

impl Failures {
    /// Records the result for one argument. The first error is kept for the exit code, and later errors are
    /// printed immediately.
    pub(super) fn record(&mut self, result: Result<(), CliError>) {
        match result {
            Ok(()) | Err(CliError { exit: Exit::Ok, .. }) => {}
            Err(error) if self.first.is_none() => self.first = Some(error),
            Err(error) => super::output::note(format!("windlass: {error}")),
        }
    }

    /// Returns the first error, which the caller prints.
    pub(super) fn finish(self) -> Result<(), CliError> {
        self.first.map_or(Ok(()), Err)
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for CliError {}

impl From<InvalidName> for CliError {
    fn from(error: InvalidName) -> CliError {
        CliError::usage(error.0)
    }
}

/// Converts an error from writing to stdout. A closed pipe counts as success, because it only means that the
/// reader needs no more output.
impl From<std::io::Error> for CliError {
    fn from(error: std::io::Error) -> CliError {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => CliError::new(Exit::Ok, String::new()),
            _ => CliError::failure(format!(
                "cannot write the output: {error}; check that the disk is not full and the terminal is \
                 still open"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scripts depend on these exit codes.
    #[test]
    fn server_errors_map_to_their_exit_codes() {
        let exit = |code| CliError::api(&ApiError::new(code, "x")).exit as u8;
        assert_eq!(exit(ErrorCode::NotFound), 3);
        assert_eq!(exit(ErrorCode::Conflict), 4);
        assert_eq!(exit(ErrorCode::Busy), 4);
        assert_eq!(exit(ErrorCode::Unavailable), 5);
        assert_eq!(exit(ErrorCode::Invalid), 2);
        assert_eq!(exit(ErrorCode::Internal), 1);
    }

    #[test]
    fn error_names_its_object_once() {
        let about = |text: &str, what: &str| CliError::failure(text).about(what).text;
        assert_eq!(
            about("there is no queue mail; see the list", "queue mail"),
            "there is no queue mail; see the list"
        );
        assert_eq!(about("there is no node \"a\"", "node a"), "there is no node \"a\"");
        assert_eq!(about("queue mail2 is paused", "queue mail"), "queue mail: queue mail2 is paused");
        assert!(CliError::unreachable("a:1", "a:1: refused").text.starts_with("no server at a:1: refused;"));
    }

    #[test]
    fn closed_stdout_pipe_is_not_an_error() {
        assert_eq!(CliError::from(std::io::Error::from(std::io::ErrorKind::BrokenPipe)).exit, Exit::Ok);
    }
}
