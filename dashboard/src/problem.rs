//! Formats errors as `application/problem+json` (RFC 9457), with the stable codes of [`ErrorCode`].

use std::fmt;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpResponse, ResponseError};
use serde::Serialize;
use utoipa::ToSchema;
use windlass_protocol::access::Operation;
use windlass_protocol::id::InvalidName;
use windlass_protocol::requests::body::BodyError;
use windlass_protocol::requests::{
    ApiError, ErrorCode, ErrorEffect, ErrorMeaning, ErrorReason, QueueFull, RetryAdvice,
};

use crate::i18n::Lang;
use crate::ui::Value;

/// The media type of an error.
pub(crate) const MIME: &str = "application/problem+json";

/// The result of an HTTP handler.
pub(crate) type HttpResult = Result<HttpResponse, Problem>;

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) title: &'static str,
    pub(crate) status: StatusCode,
    /// Stable name of the error, for programs.
    pub(crate) code: &'static str,
    pub(crate) detail: String,
    retry_after_ms: Option<u64>,
    allow: Option<Box<str>>,
    full: Option<Box<QueueFull>>,
    meaning: Box<ErrorMeaning>,
}

/// Builds an API error response. A standby uses this when it responds in place of the owner.
pub fn refusal(error: ApiError) -> HttpResponse {
    Problem::not_sent(error).error_response()
}

/// Builds the response of a standby that has forwarded a request to an owner that did not respond.
#[doc(hidden)]
pub fn no_response() -> HttpResponse {
    Problem::no_response("the owner has failed or was replaced before it responded").error_response()
}

/// An error response as defined by RFC 9457. Its `code` is stable.
#[derive(Serialize, ToSchema)]
#[schema(as = Problem)]
pub(crate) struct ProblemBody<'a> {
    #[serde(rename = "type")]
    kind: String,
    title: &'a str,
    #[schema(minimum = 400, maximum = 599)]
    status: u16,
    code: &'a str,
    /// The cause, which is stable too. It is the same as `code`, unless more is known.
    reason: &'a str,
    effect: ErrorEffect,
    retry: RetryAdvice,
    detail: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    retry_after_ms: Option<u64>,
    /// For `queue_full`: the name of the queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    queue: Option<&'a str>,
    /// For `queue_full`: the limit that was reached, `max_length` or `max_bytes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    limit: Option<&'a str>,
    /// For `queue_full`: the value of that limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    max: Option<u64>,
    /// For `store_full`: true if the cause is an unavailable database.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    outage: bool,
}

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        code: &'static str,
        title: &'static str,
        detail: impl Into<String>,
    ) -> Problem {
        Problem {
            title,
            status,
            code,
            detail: detail.into(),
            retry_after_ms: None,
            allow: None,
            full: None,
            meaning: Box::new(ErrorMeaning {
                reason: code,
                effect: ErrorEffect::None,
                retry: RetryAdvice::Never,
            }),
        }
    }

    /// Converts the error of an operation.
    pub(crate) fn of(error: ApiError, operation: Operation) -> Problem {
        Problem { meaning: Box::new(error.meaning_for(operation)), ..error.into() }
    }

    /// Converts the error for a request that has reached no owner.
    pub(crate) fn not_sent(error: ApiError) -> Problem {
        Problem::from(error).with_effect(ErrorEffect::None)
    }

    pub(crate) fn with_effect(mut self, effect: ErrorEffect) -> Problem {
        self.meaning.effect = effect;
        self
    }

    /// Marks an error that follows a part of the request, if that part `has_stored` something.
    pub(crate) fn after_part(self, has_stored: bool) -> Problem {
        if has_stored { self.with_effect(ErrorEffect::Unknown) } else { self }
    }

    pub(crate) fn with_reason(mut self, reason: &'static str) -> Problem {
        self.meaning.reason = reason;
        self
    }

    pub(crate) fn with_retry(mut self, retry: RetryAdvice) -> Problem {
        self.meaning.retry = retry;
        self
    }

    /// Creates the error for a request that cannot be parsed, for example because of invalid JSON, an invalid
    /// id in the path or an unknown query parameter.
    pub(crate) fn malformed(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "malformed", "The request cannot be read", detail)
    }

    /// Creates the error for a request that fails validation.
    pub(crate) fn invalid(detail: impl Into<String>) -> Problem {
        ApiError::new(ErrorCode::Invalid, detail).into()
    }

    pub(crate) fn conflict(detail: impl Into<String>) -> Problem {
        ApiError::new(ErrorCode::Conflict, detail).into()
    }

    pub(crate) fn no_response(what: &str) -> Problem {
        let detail = format!("{what}; the request may have been executed");
        Problem::new(StatusCode::BAD_GATEWAY, "no_response", "The owner did not respond", detail)
            .with_effect(ErrorEffect::Unknown)
            .with_retry(RetryAdvice::AfterOutage)
    }

    pub(crate) fn not_found(detail: impl Into<String>) -> Problem {
        ApiError::new(ErrorCode::NotFound, detail).into()
    }

    /// Creates the error for a URL or token whose namespace does not exist. It has its own code, so that a
    /// client cannot mistake it for a missing job.
    pub(crate) fn unknown_namespace(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::NOT_FOUND, "unknown_namespace", "Unknown namespace", detail)
    }

    /// Creates the error for a wait whose job has succeeded, but has lost its result.
    pub(crate) fn result_gone(detail: String) -> Problem {
        Problem::new(StatusCode::GONE, "result_gone", "The result is gone", detail)
    }

    pub(crate) fn too_large(detail: impl Into<String>) -> Problem {
        ApiError::new(ErrorCode::TooLarge, detail).into()
    }

    /// Returns the translated title for this error's code.
    pub(crate) fn title_in(&self, lang: impl Value<Lang>) -> &'static str {
        lang.get().find(&format!("error.{}", self.code)).unwrap_or(self.title)
    }

    /// Translates the detail, if a translation exists.
    pub(crate) fn translated(mut self, lang: Lang) -> Problem {
        match lang.server_message(&self.detail) {
            Some(known) => self.detail = known,
            None if lang != Lang::En => self.detail = format!("{}：{}", self.title_in(lang), self.detail),
            None => {}
        }
        self
    }

    pub(crate) fn method_not_allowed(allow: &str) -> Problem {
        let detail = format!("this URL only supports {allow}");
        let title = "The method is not allowed";
        let mut problem = Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", title, detail);
        problem.allow = Some(allow.into());
        problem.with_reason("unknown_route")
    }
}

/// Returns the HTTP status and title for an error code.
fn describe(code: ErrorCode) -> (StatusCode, &'static str) {
    match code {
        ErrorCode::Invalid => (StatusCode::UNPROCESSABLE_ENTITY, "Invalid request"),
        ErrorCode::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "Too large"),
        ErrorCode::NotFound => (StatusCode::NOT_FOUND, "Not found"),
        ErrorCode::Conflict => (StatusCode::CONFLICT, "Conflict with the current state"),
        ErrorCode::StaleLease => (StatusCode::CONFLICT, "The lease is not held"),
        ErrorCode::Busy => (StatusCode::TOO_MANY_REQUESTS, "Too many requests"),
        // Use 503 rather than 507, because clients retry after a 503 with Retry-After, and few do so after
        // a 507.
        ErrorCode::StoreFull => (StatusCode::SERVICE_UNAVAILABLE, "No new jobs are accepted"),
        ErrorCode::StoreFailed => (StatusCode::INTERNAL_SERVER_ERROR, "The store has failed"),
        ErrorCode::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "Not available"),
        ErrorCode::Timeout => (StatusCode::GATEWAY_TIMEOUT, "Timed out"),
        ErrorCode::Denied => (StatusCode::FORBIDDEN, "Not allowed"),
        ErrorCode::Unsupported => (StatusCode::NOT_IMPLEMENTED, "Not supported"),
        ErrorCode::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "Internal server error"),
    }
}

impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Problem {
        if error.reason == Some(ErrorReason::KeyReused) {
            let (status, title) = (StatusCode::UNPROCESSABLE_ENTITY, "The idempotency key was already used");
            return Problem::new(status, "idempotency_key_reused", title, error.message);
        }
        let (status, title) = describe(error.code);
        let (full, meaning) = (QueueFull::of(&error).map(Box::new), Box::new(error.meaning()));
        let (code, title) =
            if full.is_some() { ("queue_full", "The queue is full") } else { (error.code.name(), title) };
        let mut problem = Problem { full, meaning, ..Problem::new(status, code, title, error.message) };
        problem.retry_after_ms = error.retry_after_ms.or_else(|| error.code.is_retryable().then_some(1_000));
        problem
    }
}

impl From<InvalidName> for Problem {
    fn from(error: InvalidName) -> Problem {
        Problem::invalid(error.0)
    }
}

impl From<BodyError> for Problem {
    fn from(error: BodyError) -> Problem {
        match error {
            BodyError::Malformed(text) => Problem::malformed(text),
            BodyError::Invalid(text) => Problem::invalid(text),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.detail)
    }
}

impl ResponseError for Problem {
    fn status_code(&self) -> StatusCode {
        self.status
    }

    fn error_response(&self) -> HttpResponse {
        let mut response = HttpResponse::build(self.status);
        response.insert_header((header::CONTENT_TYPE, MIME));
        if let Some(ms) = self.retry_after_ms {
            // The header is in whole seconds. Round up, so that the client does not retry too early.
            response.insert_header((header::RETRY_AFTER, ms.div_ceil(1_000).max(1).to_string()));
        }
        if let Some(allow) = &self.allow {
            response.insert_header((header::ALLOW, &**allow));
        }
        response.body(self.body())
    }
}

impl Problem {
    /// Returns the JSON of the response.
    pub(crate) fn body(&self) -> Vec<u8> {
        let body = ProblemBody {
            kind: format!("urn:windlass:error:{}", self.code),
            title: self.title,
            status: self.status.as_u16(),
            code: self.code,
            reason: self.meaning.reason,
            effect: self.meaning.effect,
            retry: self.meaning.retry,
            detail: &self.detail,
            retry_after_ms: self.retry_after_ms,
            queue: self.full.as_ref().map(|full| &*full.queue),
            limit: self.full.as_ref().map(|full| full.limit.name()),
            max: self.full.as_ref().map(|full| full.max),
            outage: self.meaning.reason == "database_unavailable",
        };
        serde_json::to_vec(&body).expect("strings and numbers always serialise")
    }
}
