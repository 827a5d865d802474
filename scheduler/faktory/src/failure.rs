//! Parses `FAIL` reports, converts them to and from the error text of an attempt, and decides whether to
//! retry.
//!
//! `FAIL` accepts any text: invalid UTF-8 and half surrogate pairs become U+FFFD, and a message that is not
//! text is kept as JSON.

use std::fmt::Write as _;

use serde_json::value::RawValue;
use windlass_core::wire::Verdict;
use windlass_core::workers::RetryTerms;

use crate::json::object;

/// Maximum stored length of an error type, in bytes.
const ERRTYPE_BYTES_MAX: usize = 100;
/// Maximum stored length of an error message, in bytes.
const MESSAGE_BYTES_MAX: usize = 1_000;
/// Maximum number of backtrace lines that are stored.
const BACKTRACE_LINES_MAX: usize = 50;
/// The `errtype` with which a worker requests throttling in a `FAIL`. The error message then holds the number
/// of seconds for which the job and its group are delayed. No attempt is counted.
const THROTTLED: &str = "Throttled";
/// The placeholder for an empty error type or message.
const UNKNOWN: &str = "unknown";
/// Separates the message from the backtrace in the error text of an attempt.
const BACKTRACE: &str = "\n\nbacktrace:\n";

/// The argument of `FAIL`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FailArguments {
    pub(super) jid: String,
    pub(super) errtype: String,
    pub(super) message: String,
    pub(super) backtrace: Vec<String>,
}

impl FailArguments {
    /// Parses the argument of `FAIL`. Every field except the jid may be missing or have the wrong type,
    /// because rejecting the report would leave the job reserved.
    ///
    /// # Errors
    /// On failure, returns the error message to send to the worker.
    pub(super) fn read(text: &str) -> Result<FailArguments, String> {
        let invalid = |_| format!("invalid FAIL {text}");
        let fields = object(text, &["jid", "errtype", "message", "backtrace"]).map_err(invalid)?;
        let jid: Option<String> = fields.read("jid").map_err(invalid)?;
        let text_field = |name| {
            let written = || fields.get(name).map(|value| value.get().to_owned());
            fields.read::<String>(name).unwrap_or_else(|_| written())
        };
        let mut backtrace: Vec<String> = fields.read("backtrace").ok().flatten().unwrap_or_default();
        backtrace.truncate(BACKTRACE_LINES_MAX);
        Ok(FailArguments {
            jid: jid.filter(|jid| !jid.is_empty()).ok_or("missing JID")?,
            errtype: trimmed(text_field("errtype"), ERRTYPE_BYTES_MAX),
            message: trimmed(text_field("message"), MESSAGE_BYTES_MAX),
            backtrace,
        })
    }

    /// Returns the failure report for an expired reservation.
    pub(super) fn expired(jid: &str) -> FailArguments {
        FailArguments {
            jid: jid.to_owned(),
            errtype: "ReservationExpired".to_owned(),
            message: "Faktory job reservation expired".to_owned(),
            backtrace: Vec::new(),
        }
    }

    /// Formats the report as the error text of an attempt.
    pub(super) fn to_error(&self) -> String {
        let mut text = format!("{}: {}", self.errtype, self.message);
        if !self.backtrace.is_empty() {
            // Writing to a string does not fail.
            let _ = write!(text, "{BACKTRACE}{}", self.backtrace.join("\n"));
        }
        text
    }

    /// Returns how long to delay the job and its group, if the worker requested throttling.
    fn throttled_ms(&self) -> Option<u64> {
        let seconds =
            self.message.parse::<f64>().ok().filter(|seconds| *seconds >= 0.0 && seconds.is_finite());
        // The cast saturates, and the queue caps the delay.
        seconds.filter(|_| self.errtype == THROTTLED).map(|seconds| (seconds * 1_000.0) as u64)
    }

    /// Decides the outcome of a failed attempt under the job's retry settings. `roll` is a random number for
    /// jitter.
    pub(super) fn verdict(&self, terms: &RetryTerms, roll: u64) -> Verdict {
        if let Some(ms) = self.throttled_ms() {
            return Verdict::Throttle { ms };
        }
        let error = self.to_error();
        let before = u64::from(terms.failures);
        match u64::try_from(terms.retry) {
            Ok(0) => {
                Verdict::Cancelled { reason: format!("the job failed and has retries disabled: {error}") }
            }
            Ok(retry) if before < retry => {
                Verdict::Retry { error, retry_in_ms: Some(delay_s(before, roll).saturating_mul(1_000)) }
            }
            _ => Verdict::Dead { error },
        }
    }
}

/// Returns the retry delay in seconds: `before` to the fourth power, plus 15, plus jitter that grows with
/// `before`. `before` is the number of earlier failures.
fn delay_s(before: u64, roll: u64) -> u64 {
    let n = before.min(10_000);
    n.pow(4) + 15 + (roll % 30) * (n + 1)
}

/// Trims `text` and truncates it to `max` bytes at a character boundary. An empty text becomes `unknown`.
fn trimmed(text: Option<String>, max: usize) -> String {
    let text = text.unwrap_or_default();
    let text = text.trim();
    let mut end = text.len().min(max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    if end == 0 { UNKNOWN.to_owned() } else { text[..end].to_owned() }
}

/// Splits the error text of an attempt into type, message and backtrace. The text may come from any kind of
/// worker.
pub(super) fn from_error(error: &str) -> (&str, &str, Vec<&str>) {
    let (head, backtrace) = error.split_once(BACKTRACE).unwrap_or((error, ""));
    let (errtype, message) = head.split_once(": ").unwrap_or((UNKNOWN, head));
    (errtype, message, backtrace.lines().collect())
}

/// The `failure` field that a job already had when it was pushed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EarlierFailure {
    retry_count: u32,
    /// The time of the first failure, exactly as the client sent it.
    pub(super) failed_at: Option<String>,
}

impl EarlierFailure {
    pub(super) fn read(failure: Option<&RawValue>) -> Option<EarlierFailure> {
        let fields = object(failure?.get(), &["retry_count", "failed_at"]).ok()?;
        Some(EarlierFailure {
            retry_count: fields.read("retry_count").ok().flatten().unwrap_or(0),
            failed_at: fields.read("failed_at").ok().flatten(),
        })
    }

    /// Returns how many times the job had failed before it was pushed.
    pub(super) fn count(&self) -> u32 {
        self.retry_count.saturating_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(retry: i64, failures: u32) -> RetryTerms {
        RetryTerms { retry, failures, ..RetryTerms::default() }
    }

    #[test]
    fn fail_command_requires_only_the_jid() {
        let report = FailArguments::read(r#"{"jid":"12345678","backtrace":null}"#).expect("enough");
        assert_eq!((report.errtype.as_str(), report.message.as_str()), ("unknown", "unknown"));
        let odd = r#"{"jid":"12345678","errtype":null,"message":{"code":7},"backtrace":"a:1"}"#;
        let report = FailArguments::read(odd).expect("fields of the wrong type are tolerated");
        assert_eq!((report.errtype.as_str(), report.message.as_str()), ("unknown", r#"{"code":7}"#));
        assert_eq!(FailArguments::read("{}").expect_err("no jid"), "missing JID");
        assert!(
            FailArguments::read(r#"{"jid":12345678}"#)
                .expect_err("the jid is not a string")
                .starts_with("invalid FAIL ")
        );
    }

    #[test]
    fn long_error_fields_are_truncated_at_character_boundaries() {
        let long = "é".repeat(600);
        let lines: Vec<_> = (0..70).map(|n| n.to_string()).collect();
        let text =
            serde_json::json!({ "jid": "12345678", "errtype": long, "message": long, "backtrace": lines });
        let report = FailArguments::read(&text.to_string()).expect("fine");
        assert_eq!((report.errtype.len(), report.message.len(), report.backtrace.len()), (100, 1_000, 50));
    }

    #[test]
    fn fail_report_can_be_parsed_back_from_the_stored_error_text() {
        let report = FailArguments {
            jid: "12345678".to_owned(),
            errtype: "Foo::Bar".to_owned(),
            message: "no: such\nthing".to_owned(),
            backtrace: vec!["a:1".to_owned(), "b: 2".to_owned()],
        };
        let error = report.to_error();
        assert_eq!(from_error(&error), ("Foo::Bar", "no: such\nthing", vec!["a:1", "b: 2"]));
        assert_eq!(from_error("boom"), ("unknown", "boom", vec![]));
    }

    #[test]
    fn throttled_error_with_a_number_of_seconds_throttles_the_job() {
        let verdict = |errtype: &str, message: &str| {
            let text = serde_json::json!({ "jid": "12345678", "errtype": errtype, "message": message });
            FailArguments::read(&text.to_string()).expect("fine").verdict(&terms(25, 0), 0)
        };
        assert_eq!(verdict("Throttled", "30"), Verdict::Throttle { ms: 30_000 });
        assert_eq!(verdict("Throttled", " 0.5\n"), Verdict::Throttle { ms: 500 });
        for (errtype, message) in
            [("Throttled", "-1"), ("Throttled", "soon"), ("Throttled", "inf"), ("Error", "30")]
        {
            assert!(matches!(verdict(errtype, message), Verdict::Retry { .. }), "{errtype} {message}");
        }
    }

    #[test]
    fn job_is_retried_as_often_as_its_retry_field_allows() {
        let report = FailArguments::expired("12345678");
        let what = |retry, failures| match report.verdict(&terms(retry, failures), 29) {
            Verdict::Retry { retry_in_ms, .. } => retry_in_ms,
            Verdict::Dead { .. } => Some(1),
            Verdict::Cancelled { .. } => Some(0),
            other => panic!("{other:?}"),
        };
        assert_eq!(what(0, 0), Some(0));
        assert_eq!((what(-1, 0), what(-7, 3)), (Some(1), Some(1)));
        assert_eq!(what(2, 0), Some((15 + 29) * 1_000));
        assert_eq!(what(2, 1), Some((1 + 15 + 29 * 2) * 1_000));
        assert_eq!(what(2, 2), Some(1));
    }
}
