//! Defines the outcome of an attempt, and converts the return values of handlers into it.

use std::any::Any;
use std::error::Error;
use std::fmt::Display;
use std::time::Duration;

use serde::Serialize;
use windlass_protocol::failure;
use windlass_protocol::job::Payload;
use windlass_protocol::limits;
use windlass_protocol::time::millis;
use windlass_protocol::wire;

use crate::context::JobCtx;
use crate::handler::BoxError;
use crate::json;
use crate::log;

/// The outcome of an attempt.
///
/// A handler can return a `Verdict` directly, or as the error of a `Result`. In that case `?` converts any
/// error or string into [`Verdict::Retry`], including the error's causes. To classify errors in one place for
/// all handlers, use [`WorkerBuilder::on_error`](crate::WorkerBuilder::on_error).
///
/// ```
/// use std::time::Duration;
/// use windlass_worker::Verdict;
///
/// async fn charge(order: u64) -> Result<&'static str, Verdict> {
///     let text = String::from_utf8(vec![b'4', b'2'])?; // any error: retried with the job's backoff
///     match text.parse::<u64>()? {
///         n if n == order => Ok("charged"),
///         0 => Err(Verdict::dead("there is no order 0")),
///         _ => Err(Verdict::retry("the bank is closed").after(Duration::from_secs(30))),
///     }
/// }
/// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
/// # assert_eq!(runtime.block_on(charge(42)).ok(), Some("charged"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The job succeeded, optionally with a result.
    Done(Option<Payload>),
    /// The attempt failed. If the job has attempts left, it runs again after its backoff or after `retry_in`.
    Retry {
        /// The error message, which is stored in the job's history.
        error: String,
        /// Overrides the job's backoff.
        retry_in: Option<Duration>,
    },
    /// The job runs again after this delay, without using an attempt.
    Snooze(Duration),
    /// The job failed permanently. It becomes `dead`, and is kept until a user retries or deletes it.
    Dead {
        /// The error message, which is stored in the job's history.
        error: String,
    },
    /// The handler cancelled the job.
    Cancel {
        /// The reason for the cancellation, which is shown with the job.
        reason: String,
    },
}

impl Verdict {
    /// Returns a success without a result.
    #[must_use]
    pub fn done() -> Verdict {
        Verdict::Done(None)
    }

    /// Returns a success with `value` as the job's result, serialised as JSON.
    ///
    /// If the result exceeds 1 MiB or cannot be serialised, the job is dead. It is not retried, because its
    /// work is done.
    pub fn result<T: Serialize + ?Sized>(value: &T) -> Verdict {
        match json::to_vec(value) {
            Ok(data) if data == b"null" => Verdict::Done(None),
            Ok(data) => Verdict::Done(Some(Payload::json(data))),
            Err(e) => Verdict::dead(unusable(&format!("cannot be written as JSON: {e}"))),
        }
    }

    /// Returns a failure. If the job has attempts left, it runs again after its backoff.
    pub fn retry(error: impl Display) -> Verdict {
        Verdict::Retry { error: format!("{error:#}"), retry_in: None }
    }

    /// Sets the delay before the next attempt, instead of the job's backoff. Has no effect on variants other
    /// than [`Verdict::Retry`].
    #[must_use]
    pub fn after(mut self, wait: Duration) -> Verdict {
        if let Verdict::Retry { retry_in, .. } = &mut self {
            *retry_in = Some(wait);
        }
        self
    }

    /// Returns a failure that is retried after `wait`. Equivalent to `Verdict::retry(error).after(wait)`.
    pub fn retry_in(wait: Duration, error: impl Display) -> Verdict {
        Verdict::retry(error).after(wait)
    }

    /// Returns a permanent failure. The job becomes `dead`, even if it has attempts left.
    pub fn dead(error: impl Display) -> Verdict {
        Verdict::Dead { error: format!("{error:#}") }
    }

    /// Returns a verdict that cancels the job.
    pub fn cancel(reason: impl Display) -> Verdict {
        Verdict::Cancel { reason: format!("{reason:#}") }
    }

    /// Wraps the verdict in an error, which the function of a [step](JobCtx::step) can return. If the handler
    /// passes the step's error on, the attempt ends with this verdict.
    pub fn into_error(self) -> BoxError {
        Box::new(VerdictError(self))
    }

    /// Converts the verdict to the protocol's type, and applies the size limits for errors and results.
    pub(crate) fn into_wire(self) -> wire::Verdict {
        let short = |text: String| failure::clip(text, limits::ERROR_BYTES_MAX);
        match self {
            Verdict::Done(result) => match result.as_ref().and_then(excess_of) {
                Some(excess) => wire::Verdict::Dead { error: unusable(&excess) },
                None => wire::Verdict::Done(result),
            },
            Verdict::Retry { error, retry_in } => {
                wire::Verdict::Retry { error: short(error), retry_in_ms: retry_in.map(millis) }
            }
            Verdict::Snooze(wait) => wire::Verdict::Snooze { ms: millis(wait) },
            Verdict::Dead { error } => wire::Verdict::Dead { error: short(error) },
            Verdict::Cancel { reason } => wire::Verdict::Cancelled { reason: short(reason) },
        }
    }
}

/// Returns the verdict for the value in a handler's `Ok`.
fn returned<T: Serialize>(value: &T) -> Verdict {
    let verdict = Verdict::result(value);
    let Verdict::Done(Some(result)) = &verdict else { return verdict };
    json::hidden_error(value, &result.data).map_or(verdict, Verdict::retry)
}

/// The error of [`Verdict::into_error`].
#[derive(Debug, thiserror::Error)]
#[error("{}", match .0 {
    Verdict::Retry { error, .. } | Verdict::Dead { error } | Verdict::Cancel { reason: error } => error.as_str(),
    Verdict::Snooze(_) => "the job is snoozed",
    Verdict::Done(_) => "the job ends early",
})]
struct VerdictError(Verdict);

/// Returns the verdict that is among an error and its causes.
pub(crate) fn verdict_in(error: Option<&(dyn Error + 'static)>) -> Option<Verdict> {
    let mut causes = std::iter::successors(error, |error| (*error).source());
    causes.find_map(<dyn Error>::downcast_ref).map(|VerdictError(verdict)| verdict.clone())
}

/// Describes how a result exceeds the server's limits.
fn excess_of(result: &Payload) -> Option<String> {
    let (bytes, most) = (result.data.len(), limits::RESULT_BYTES_MAX);
    if bytes > most {
        return Some(format!(
            "has {bytes} bytes, but the limit is {most}; store large data elsewhere and return a reference to it"
        ));
    }
    let (bytes, most) = (result.content_type.len(), limits::CONTENT_TYPE_BYTES_MAX);
    (bytes > most).then(|| format!("has a content type of {bytes} bytes, but the limit is {most}"))
}

fn unusable(reason: &str) -> String {
    format!("the handler has finished, but its result {reason}")
}

/// Converts any error or string into [`Verdict::Retry`].
impl<'e, E: Into<Box<dyn Error + 'e>>> From<E> for Verdict {
    fn from(error: E) -> Verdict {
        retried(&*error.into())
    }
}

/// Returns a `Retry` whose message contains the error and its causes.
fn retried(error: &(dyn Error + '_)) -> Verdict {
    // The whole text names the step that has failed.
    match verdict_in(error.source()) {
        None => Verdict::retry(explain(error)),
        Some(Verdict::Retry { retry_in, .. }) => Verdict::Retry { error: explain(error), retry_in },
        Some(Verdict::Dead { .. }) => Verdict::dead(explain(error)),
        Some(verdict) => verdict,
    }
}

/// Formats an error followed by its causes.
pub(crate) fn explain(error: &(dyn Error + '_)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        // Many errors already include their cause in their own message.
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}

/// Returns the verdict for a handler's error: the verdict of a matching `on_error` callback, or else `Retry`.
pub(crate) fn failed(error: &(dyn Error + 'static), job: &JobCtx) -> Verdict {
    let whole = explain(error);
    job.running().steps.note_error(&whole);
    if let Some(verdict) = verdict_in(Some(error)) {
        return verdict;
    }
    match job.running().states.verdict_for(error, job) {
        // The `on_error` callback sees only one error in the chain of causes, but the job's history should
        // show the whole chain.
        Some(Verdict::Retry { error, retry_in }) if whole.contains(&error) => {
            Verdict::Retry { error: whole, retry_in }
        }
        Some(Verdict::Dead { error }) if whole.contains(&error) => Verdict::Dead { error: whole },
        Some(verdict) => verdict,
        None => retry_or_delay(whole, crate::room::delay_after(error, job)),
    }
}

/// Like [`failed`], for an error that is already a verdict.
fn failed_with(verdict: Verdict, job: &JobCtx) -> Verdict {
    let Verdict::Retry { error, retry_in: None } = verdict else { return verdict };
    let delay = crate::room::delay_after_text(&error, job);
    retry_or_delay(error, delay)
}

fn retry_or_delay(error: String, delay: Option<Duration>) -> Verdict {
    let Some(delay) = delay else { return Verdict::Retry { error, retry_in: None } };
    log::warning!(error, "the job is delayed without using an attempt until there is room");
    Verdict::Snooze(delay)
}

/// Calls a function with the error as `&dyn Error`, keeping its concrete type available for downcasting.
/// `anyhow::Error` needs special handling, because converting it into a box hides the type that it wraps.
pub(crate) fn with_error<E, R>(error: E, inspect: impl FnOnce(&(dyn Error + 'static)) -> R) -> R
where
    E: Into<Box<dyn Error>> + 'static,
{
    match (&error as &dyn Any).downcast_ref::<anyhow::Error>() {
        Some(error) => inspect(&**error),
        None => inspect(&*error.into()),
    }
}

/// A type that a handler can return:
///
/// - `()` or [`Verdict`]
/// - `Result<T, E>`, where `T` implements `Serialize` and `E` is any error or string
/// - `Result<Verdict, E>` or `Result<T, Verdict>`
///
/// If `T` is itself a `Result::Err`, or a list or tuple with one, the attempt fails. To keep it as the job's
/// result, return [`Verdict::result`].
///
/// `Via` only distinguishes the implementations and is always inferred.
#[diagnostic::on_unimplemented(
    message = "a handler cannot return `{Self}`",
    note = "handlers return (), Verdict, Result<T, E> with T: Serialize, Result<Verdict, E> or Result<T, \
        Verdict>",
    note = "to keep a plain value as the job's result, return it in `Ok`",
    note = "E is any std::error::Error, anyhow::Error, String or &str; for a type that only implements \
        Display, add `impl std::error::Error for E {{}}`"
)]
pub trait IntoVerdict<Via> {
    /// Converts this value into a verdict, and applies the worker's `on_error` callbacks.
    #[doc(hidden)]
    fn into_verdict(self, job: &JobCtx) -> Verdict;
}

/// Marker type for `()`, [`Verdict`] and `Result<Verdict, E>`.
#[doc(hidden)]
#[derive(Debug)]
pub struct ViaVerdict;
/// Marker type for `Result<T, E>`.
#[doc(hidden)]
#[derive(Debug)]
pub struct ViaResult;
/// Marker type for `Result<T, Verdict>`.
#[doc(hidden)]
#[derive(Debug)]
pub struct ViaVerdictError;
/// Marker type for results whose error is a [`BoxError`], which does not implement `Error` itself.
#[doc(hidden)]
#[derive(Debug)]
pub struct ViaBoxError;
/// Marker type for results whose error is a `Box<dyn Error + Send>`.
#[doc(hidden)]
#[derive(Debug)]
pub struct ViaSendError;

impl IntoVerdict<ViaVerdict> for () {
    fn into_verdict(self, _: &JobCtx) -> Verdict {
        Verdict::done()
    }
}

impl IntoVerdict<ViaVerdict> for Verdict {
    fn into_verdict(self, _: &JobCtx) -> Verdict {
        self
    }
}

impl<E: Into<Box<dyn Error>> + 'static> IntoVerdict<ViaVerdict> for Result<Verdict, E> {
    fn into_verdict(self, job: &JobCtx) -> Verdict {
        self.unwrap_or_else(|e| with_error(e, |e| failed(e, job)))
    }
}

impl<T: Serialize, E: Into<Box<dyn Error>> + 'static> IntoVerdict<ViaResult> for Result<T, E> {
    fn into_verdict(self, job: &JobCtx) -> Verdict {
        self.map_or_else(|e| with_error(e, |e| failed(e, job)), |value| returned(&value))
    }
}

impl<T: Serialize> IntoVerdict<ViaVerdictError> for Result<T, Verdict> {
    fn into_verdict(self, job: &JobCtx) -> Verdict {
        self.map_or_else(|verdict| failed_with(verdict, job), |value| returned(&value))
    }
}

impl IntoVerdict<ViaBoxError> for Result<Verdict, BoxError> {
    fn into_verdict(self, job: &JobCtx) -> Verdict {
        self.unwrap_or_else(|e| failed(&*e, job))
    }
}

impl<T: Serialize> IntoVerdict<ViaBoxError> for Result<T, BoxError> {
    fn into_verdict(self, job: &JobCtx) -> Verdict {
        self.map_or_else(|e| failed(&*e, job), |value| returned(&value))
    }
}

impl<T: Serialize> IntoVerdict<ViaSendError> for Result<T, Box<dyn Error + Send>> {
    fn into_verdict(self, job: &JobCtx) -> Verdict {
        self.map_or_else(|e| failed(&*e, job), |value| returned(&value))
    }
}

#[cfg(test)]
#[path = "verdict_test.rs"]
mod tests;
