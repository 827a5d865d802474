//! The log lines of a failed attempt, which a worker sends at the end of the attempt's error text.
//!
//! ```text
//! ConnectionError: the bank did not answer
//! --- log ---
//! 2027-01-31T09:30:00.250Z INFO charging order 7
//! ```
//!
//! The lines need no field of their own, so a worker of any protocol can send them.

pub mod clip;

use self::clip::clip;
use crate::limits::ERROR_BYTES_MAX;

/// Separates an error from the log lines that follow it.
pub const MARK: &str = "\n--- log ---\n";
/// The maximum size in bytes of the log lines of one attempt. It leaves three quarters of
/// [`ERROR_BYTES_MAX`] for the error.
pub const LOG_BYTES_MAX: usize = 4 * 1024;

/// Splits an error text at the first [`MARK`] into the error and its log lines.
///
/// ```
/// use windlass_protocol::attempt_log::split;
/// assert_eq!(split("refused\n--- log ---\nconnecting"), ("refused", Some("connecting")));
/// assert_eq!(split("refused"), ("refused", None));
/// ```
pub fn split(error: &str) -> (&str, Option<&str>) {
    error.split_once(MARK).map_or((error, None), |(error, log)| (error, Some(log)))
}

/// Returns an error text without its log lines.
pub fn without_log(error: &str) -> &str {
    split(error).0
}

/// Appends the last [`LOG_BYTES_MAX`] bytes of `log` to an error, and shortens the error so that the result
/// has at most [`ERROR_BYTES_MAX`] bytes. Returns the error unchanged if `log` is empty.
pub fn append(error: String, log: &str) -> String {
    if log.is_empty() {
        return error;
    }
    let mut start = log.len().saturating_sub(LOG_BYTES_MAX);
    while !log.is_char_boundary(start) {
        start += 1;
    }
    let log = &log[start..];
    // An error may quote the error of another job. Its mark is indented, so that `split` does not stop there.
    let error = error.replace("\n--- log ---", "\n --- log ---");
    let error = clip(error, ERROR_BYTES_MAX - MARK.len() - log.len());
    format!("{error}{MARK}{log}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn text_is_split_at_the_first_mark() {
        assert_eq!(split("a\n--- log ---\nb\n--- log ---\nc"), ("a", Some("b\n--- log ---\nc")));
        assert_eq!(split("a --- log ---\nb"), ("a --- log ---\nb", None));
    }

    #[test]
    fn error_without_log_lines_is_unchanged() {
        assert_eq!(append("refused".to_owned(), ""), "refused");
    }

    #[test]
    fn long_error_and_long_log_keep_their_ends_within_the_limit() {
        let text = append(format!("{}OSError", "é".repeat(20_000)), &format!("{}last.", "日".repeat(5_000)));
        assert!((ERROR_BYTES_MAX - 8..=ERROR_BYTES_MAX).contains(&text.len()), "{}", text.len());
        let (error, log) = split(&text);
        assert!(error.ends_with("OSError"));
        assert!(log.is_some_and(|log| log.ends_with("last.") && log.len() <= LOG_BYTES_MAX));
    }

    proptest! {
        #[test]
        fn split_returns_the_appended_lines(
            error in "(\n|--- log ---|é| ){0,8}",
            log in "(\n|--- log ---|é| ){1,8}",
        ) {
            let text = append(error, &log);
            prop_assert_eq!(split(&text).1, Some(log.as_str()));
        }
    }
}
