//! Defines the outcome of an attempt, and converts the return values of handlers into it.

use std::any::Any;
use std::error::Error;
use std::fmt::Display;
use std::time::Duration;

use serde::Serialize;
use windlass_core::failure;
use windlass_core::job::Payload;
use windlass_core::limits;
use windlass_core::time::millis;
use windlass_core::wire;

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
    /// If the result exceeds 1 MiB or cannot be serialised, the job still succeeds, so that finished work is
    /// not repeated. A [note](Payload::note) then replaces the result, and
    /// [`Client::wait`](crate::Client::wait) returns [`Error::ResultLost`](crate::Error::ResultLost).
    pub fn result<T: Serialize + ?Sized>(value: &T) -> Verdict {
        match json::to_vec(value) {
            Ok(data) if data == b"null" => Verdict::Done(None),
            Ok(data) => Verdict::Done(Some(Payload::json(data))),
            Err(e) => {
                Verdict::Done(Some(Payload::note(format!("the result cannot be written as JSON: {e}"))))
            }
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
        Verdict::Retry { error: format!("{error:#}"), retry_in: Some(wait) }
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
    #[must_use]
    pub fn into_error(self) -> BoxError {
        Box::new(VerdictError(self))
    }

    /// Converts the verdict to the protocol's type, and applies the size limits for errors and results.
    pub(crate) fn into_wire(self) -> wire::Verdict {
        let short = |text: String| failure::clip(text, limits::ERROR_BYTES_MAX);
        match self {
            Verdict::Done(result) => wire::Verdict::Done(result.map(limit_result)),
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
fn returned<T: Serialize>(value: &T, job: &JobCtx) -> Verdict {
    let verdict = Verdict::result(value);
    let Verdict::Done(Some(result)) = &verdict else { return verdict };
    json::failure_in(job, value, &result.data).map_or(verdict, Verdict::retry)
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

/// Returns the result unchanged if it is within the server's limits, or else a note that explains why it was
/// dropped.
fn limit_result(result: Payload) -> Payload {
    let (bytes, kind_bytes) = (result.data.len(), result.content_type.len());
    if bytes > limits::RESULT_BYTES_MAX {
        return Payload::note(format!(
            "the result has {bytes} bytes, but the limit is {}; store large data elsewhere and return \
             a reference to it",
            limits::RESULT_BYTES_MAX
        ));
    }
    if kind_bytes > limits::CONTENT_TYPE_BYTES_MAX {
        let most = limits::CONTENT_TYPE_BYTES_MAX;
        return Payload::note(format!(
            "the result's content type has {kind_bytes} bytes, but the limit is {most}"
        ));
    }
    result
}

/// Converts any error or string into [`Verdict::Retry`].
impl<'e, E: Into<Box<dyn Error + 'e>>> From<E> for Verdict {
    fn from(error: E) -> Verdict {
        retried(&*error.into())
    }
}

/// Returns a `Retry` whose message contains the error and its causes.
fn retried(error: &(dyn Error + '_)) -> Verdict {
    verdict_in(error.source()).unwrap_or_else(|| Verdict::Retry { error: explain(error), retry_in: None })
}

/// Formats an error followed by its causes.
fn explain(error: &(dyn Error + '_)) -> String {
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
    if let Some(verdict) = verdict_in(Some(error)) {
        return verdict;
    }
    let whole = explain(error);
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
/// If `T` is itself a `Result::Err`, or a list or tuple with one, it is the job's result, and a warning is
/// logged. It fails the attempt if the job is *strict*: if its type has `#[job(strict)]` and is
/// [registered](crate::WorkerBuilder::register), or the worker has [`Defaults`](crate::Defaults). To keep it
/// in any case, return [`Verdict::result`].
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
    /// Converts this value into a verdict.
    fn into_verdict(self) -> Verdict;

    /// Like `into_verdict`, but also applies the worker's `on_error` callbacks.
    #[doc(hidden)]
    fn into_verdict_of(self, job: &JobCtx) -> Verdict
    where
        Self: Sized,
    {
        let _ = job;
        self.into_verdict()
    }
}

/// Marker type for `()`, [`Verdict`] and `Result<Verdict, E>`.
#[derive(Debug)]
pub struct ViaVerdict;
/// Marker type for `Result<T, E>`.
#[derive(Debug)]
pub struct ViaResult;
/// Marker type for `Result<T, Verdict>`.
#[derive(Debug)]
pub struct ViaVerdictError;
/// Marker type for results whose error is a [`BoxError`], which does not implement `Error` itself.
#[derive(Debug)]
pub struct ViaBoxError;
/// Marker type for results whose error is a `Box<dyn Error + Send>`.
#[derive(Debug)]
pub struct ViaSendError;

impl IntoVerdict<ViaVerdict> for () {
    fn into_verdict(self) -> Verdict {
        Verdict::done()
    }
}

impl IntoVerdict<ViaVerdict> for Verdict {
    fn into_verdict(self) -> Verdict {
        self
    }
}

impl<E: Into<Box<dyn Error>> + 'static> IntoVerdict<ViaVerdict> for Result<Verdict, E> {
    fn into_verdict(self) -> Verdict {
        self.unwrap_or_else(Verdict::from)
    }

    fn into_verdict_of(self, job: &JobCtx) -> Verdict {
        self.unwrap_or_else(|e| with_error(e, |e| failed(e, job)))
    }
}

impl<T: Serialize, E: Into<Box<dyn Error>> + 'static> IntoVerdict<ViaResult> for Result<T, E> {
    fn into_verdict(self) -> Verdict {
        self.map_or_else(Verdict::from, |value| Verdict::result(&value))
    }

    fn into_verdict_of(self, job: &JobCtx) -> Verdict {
        self.map_or_else(|e| with_error(e, |e| failed(e, job)), |value| returned(&value, job))
    }
}

impl<T: Serialize> IntoVerdict<ViaVerdictError> for Result<T, Verdict> {
    fn into_verdict(self) -> Verdict {
        self.map_or_else(|verdict| verdict, |value| Verdict::result(&value))
    }

    fn into_verdict_of(self, job: &JobCtx) -> Verdict {
        self.map_or_else(|verdict| failed_with(verdict, job), |value| returned(&value, job))
    }
}

impl IntoVerdict<ViaBoxError> for Result<Verdict, BoxError> {
    fn into_verdict(self) -> Verdict {
        self.unwrap_or_else(|e| retried(&*e))
    }

    fn into_verdict_of(self, job: &JobCtx) -> Verdict {
        self.unwrap_or_else(|e| failed(&*e, job))
    }
}

impl<T: Serialize> IntoVerdict<ViaBoxError> for Result<T, BoxError> {
    fn into_verdict(self) -> Verdict {
        self.map_or_else(|e| retried(&*e), |value| Verdict::result(&value))
    }

    fn into_verdict_of(self, job: &JobCtx) -> Verdict {
        self.map_or_else(|e| failed(&*e, job), |value| returned(&value, job))
    }
}

impl<T: Serialize> IntoVerdict<ViaSendError> for Result<T, Box<dyn Error + Send>> {
    fn into_verdict(self) -> Verdict {
        self.map_or_else(|e| retried(&*e), |value| Verdict::result(&value))
    }

    fn into_verdict_of(self, job: &JobCtx) -> Verdict {
        self.map_or_else(|e| failed(&*e, job), |value| returned(&value, job))
    }
}

#[cfg(test)]
#[path = "verdict_test.rs"]
mod tests;
