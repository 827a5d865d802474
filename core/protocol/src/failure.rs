//! Shortens the error texts that handlers in any language report, and finds the line with the actual error.
//! [`Cause`] groups errors that differ only in their variable parts.

mod cause;
mod command;
mod pattern;

pub use cause::{Cause, FailureId};
#[doc(hidden)]
pub use command::cause_line;

use crate::attempt_log;
pub use crate::attempt_log::clip::clip;

/// How a Python traceback begins.
const TRACEBACK: &str = "Traceback (most recent call last)";
/// A Rust panic starts with its location; the message is on the next line.
const PANIC: &str = "panicked at ";

/// Returns the line that says what went wrong: the error message of a stack trace, or the first line of any
/// other text. [Log lines](attempt_log) are ignored. Returns an empty string for an empty text.
///
/// ```
/// let trace = "Traceback (most recent call last):\n  File \"mail.py\", line 7, in send\n    connect()\nOSError: refused";
/// assert_eq!(windlass_protocol::failure::headline(trace), "OSError: refused");
/// assert_eq!(windlass_protocol::failure::headline("timed out\n  after 30 s"), "timed out");
/// ```
pub fn headline(error: &str) -> &str {
    let error = attempt_log::without_log(error);
    let first = error.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or_default();
    // If the first line is an exit status, the shell worker has already appended the cause line of the
    // command's output to it.
    if first.starts_with("exit status ") || first.starts_with("ended by signal ") {
        return first;
    }
    python_error(error).or_else(|| panic_message(error)).or_else(|| root_cause(error)).unwrap_or(first)
}

/// The first unindented line after the last Python traceback. Exception groups are framed with `|`.
fn python_error(error: &str) -> Option<&str> {
    let (_, after) = error.rsplit_once(TRACEBACK)?;
    let bare = |line| str::trim_start(line).strip_prefix("| ").unwrap_or(line);
    let mut lines = after.lines().skip(1).map(bare);
    lines.find(|line| line.starts_with(|c: char| !c.is_whitespace())).map(str::trim_end)
}

fn panic_message(error: &str) -> Option<&str> {
    let (_, after) = error.split_once(PANIC)?;
    let (place, message) = after.split_once('\n')?;
    let message = message.lines().next()?.trim();
    (place.trim_end().ends_with(':') && !message.is_empty()).then_some(message)
}

/// The last cause in a Java or JavaScript stack trace, which is the original error.
fn root_cause(error: &str) -> Option<&str> {
    let is_trace = error.lines().any(|line| line.trim_start().starts_with("at "));
    let named = |line| {
        let line = str::trim(line);
        ["Caused by: ", "caused by ", "[cause]: "].into_iter().find_map(|start| line.strip_prefix(start))
    };
    error.lines().rev().filter(|_| is_trace).find_map(named).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headline_finds_the_error_in_stack_traces_of_each_language() {
        let cases = [
            ("", ""),
            ("\n  timed out \n at noon", "timed out"),
            (
                "Traceback (most recent call last):\n  File \"a.py\", line 1\n    f()\nKeyError: 'x'\n",
                "KeyError: 'x'",
            ),
            // The second exception was raised while the first was handled; its message has two lines.
            (
                "Traceback (most recent call last):\n  File \"a.py\"\nKeyError: 1\n\nDuring handling of the above exception, \
                 another exception occurred:\n\nTraceback (most recent call last):\n  File \"b.py\"\nValueError: bad\nvalue",
                "ValueError: bad",
            ),
            (
                "  + Exception Group Traceback (most recent call last):\n  |   File \"a.py\"\n  | ExceptionGroup: two\n  \
                 +-+---------------- 1 ----------------\n    | Traceback (most recent call last):\n    |   File \"a.py\"\n    | \
                 OSError: refused\n    +------------------------------------",
                "OSError: refused",
            ),
            ("Traceback (most recent call last):\n  File \"a.py\"", "Traceback (most recent call last):"),
            (
                "exit status 1: OSError: refused\n\nstderr:\nTraceback (most recent call last):\n  F\nE",
                "exit status 1: OSError: refused",
            ),
            (
                "thread 'main' panicked at src/main.rs:4:5:\nindex out of bounds\nnote: run with",
                "index out of bounds",
            ),
            ("the handler panicked: 3 is too small", "the handler panicked: 3 is too small"),
            (
                "java.lang.RuntimeException: cannot send\n\tat a.B.c(B.java:12)\nCaused by: java.net.ConnectException: refused\n\t... 4 more",
                "java.net.ConnectException: refused",
            ),
            (
                "Error: cannot send\n    at f (a.js:1:2) {\n  [cause]: Error: connect ECONNREFUSED\n      at g (b.js:3:4)\n}",
                "Error: connect ECONNREFUSED",
            ),
            ("TypeError: x is not a function\n    at f (a.js:1:2)", "TypeError: x is not a function"),
            ("Net::ReadTimeout: smtp\n\nbacktrace:\na.rb:1:in `call'", "Net::ReadTimeout: smtp"),
            ("cannot send\n\nCaused by:\n    connection refused", "cannot send"),
        ];
        for (error, line) in cases {
            assert_eq!(headline(error), line, "{error}");
        }
    }

    #[test]
    fn clip_keeps_the_start_and_end_of_a_long_error() {
        let frames = "  File \"deep.py\", line 1, in é\n    again()\n".repeat(1_000);
        let trace = format!("{TRACEBACK}:\n{frames}RecursionError: too deep");
        let cut = clip(trace.clone(), 16_384);
        assert!((16_000..=16_384).contains(&cut.len()), "{}", cut.len());
        assert_eq!(headline(&cut), "RecursionError: too deep");
        assert!(cut.starts_with(&trace[..4_000]) && trace.ends_with(&cut[cut.len() - 12_000..]));
        assert!(cut.contains("bytes cut) …\n  "), "the kept end starts with a whole line");
        for max in 200..300 {
            let one_line = clip("é".repeat(1_000), max);
            assert!((max - 4..=max).contains(&one_line.len()) && one_line.ends_with('é'), "{one_line}");
        }
        assert_eq!(clip(frames.clone(), frames.len()), frames);
    }
}
