//! Implements the HTTP API with JSON bodies. It uses the same [`Request`]s as the native protocol.

pub(crate) mod backup;
pub(crate) mod budgets;
pub(crate) mod bulk;
pub(crate) mod cluster;
pub(crate) mod erasures;
pub(crate) mod events;
pub(crate) mod http_workers;
pub(crate) mod insights;
pub(crate) mod job_copy;
pub(crate) mod jobs;
pub(crate) mod messages;
pub(crate) mod metrics;
pub(crate) mod namespaces;
pub(crate) mod operations;
pub(crate) mod outboxes;
mod page_body;
pub(crate) mod queues;
pub(crate) mod rabbitmq;
mod rabbitmq_hosts;
pub(crate) mod rabbitmq_objects;
pub(crate) mod reports;
pub(crate) mod schedules;
pub(crate) mod settings;
pub(crate) mod steps;
pub(crate) mod streams;
pub(crate) mod test_clock;
pub(crate) mod tokens;
pub(crate) mod undeclared;
pub(crate) mod wait_many;
pub(crate) mod workflows;

use std::borrow::Cow;
use std::time::Duration;

use actix_web::dev::Payload;
use actix_web::error::PayloadError;
use actix_web::http::{StatusCode, header};
use actix_web::{FromRequest, HttpMessage, HttpRequest, HttpResponse, web};
use bytes::{Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;
use futures_util::{Stream, StreamExt};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use serde::de::DeserializeOwned;
use windlass_protocol::access::Operation;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::limits;
use windlass_protocol::requests::json::without_lone_surrogates;
use windlass_protocol::requests::{ApiError, ErrorCode, Request, RetryAdvice, body};

use crate::problem::{HttpResult, Problem};
use crate::routes::RequestMemory;
use crate::{ConnectionPhase, CurrentPhase, Dashboard, sign_in};

/// The maximum size of a body with one job. It leaves room for the payload, all options at their limits, and
/// escapes in names.
const JOB_BODY_BYTES_MAX: usize = limits::PAYLOAD_BYTES_MAX + 64 * 1024;
/// The maximum size of a body with a batch, which is the same as for a native frame.
const BATCH_BODY_BYTES_MAX: usize = limits::FRAME_BYTES_MAX;
/// The timeout for receiving a body, so that a slow client cannot hold its share of the memory for ever.
const BODY_TIME_MAX: Duration = Duration::from_secs(30);

/// A request body.
pub(crate) struct LimitedBody {
    pub(crate) bytes: Bytes,
    /// Whether the body was too large and has been truncated.
    pub(crate) is_cut: bool,
}

/// An extractor for handlers whose request has a JSON body of at most `MAX` bytes.
pub(crate) struct JsonRequest<T, const MAX: usize> {
    pub(crate) dashboard: Dashboard,
    pub(crate) req: HttpRequest,
    pub(crate) body: T,
}

impl<T: DeserializeOwned + 'static, const MAX: usize> FromRequest for JsonRequest<T, MAX> {
    type Error = Problem;
    type Future = LocalBoxFuture<'static, Result<JsonRequest<T, MAX>, Problem>>;

    fn from_request(req: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let (dashboard, req, payload) = (sign_in::caller_of(req), req.clone(), payload.take());
        Box::pin(async move {
            let bytes = read_body(&req, payload, MAX).await?.bytes;
            Ok(JsonRequest { body: body::object(&bytes)?, dashboard, req })
        })
    }
}

/// Reads a body of at most `max` bytes.
pub(crate) async fn read_body(
    req: &HttpRequest,
    payload: impl Stream<Item = Result<Bytes, PayloadError>> + Unpin,
    max: usize,
) -> Result<LimitedBody, Problem> {
    read_up_to(req, payload, max, false).await
}

/// Reads a body. If the body is larger than `max` bytes and `may_cut` is set, it is truncated instead of
/// refused. The rest is still read and discarded, because some clients only read the response after they have
/// sent everything.
async fn read_up_to(
    req: &HttpRequest,
    mut payload: impl Stream<Item = Result<Bytes, PayloadError>> + Unpin,
    max: usize,
    may_cut: bool,
) -> Result<LimitedBody, Problem> {
    let too_large = || Problem::too_large(format!("the body has more than {max} bytes"));
    let announced =
        req.headers().get(header::CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<usize>().ok());
    if !may_cut && announced.is_some_and(|length| length > max) {
        return Err(too_large());
    }
    let (mut memory, _phase) =
        (None, CurrentPhase::begin(req, ConnectionPhase::Client, ConnectionPhase::Server));
    let mut bytes = BytesMut::new();
    let mut is_cut = false;
    let read = async {
        while let Some(chunk) = payload.next().await {
            let mut chunk =
                chunk.map_err(|e| Problem::malformed(format!("could not read the request body: {e}")))?;
            if bytes.len() + chunk.len() > max {
                if !may_cut {
                    return Err(too_large());
                }
                is_cut = true;
                chunk.truncate(max - bytes.len());
            }
            RequestMemory::grow(&mut memory, req, bytes.len() + chunk.len())?;
            bytes.extend_from_slice(&chunk);
        }
        Ok(())
    };
    match tokio::time::timeout(BODY_TIME_MAX, read).await {
        Ok(read) => read?,
        // Ignore the timeout if the body has already been truncated, since the rest would be discarded
        // anyway.
        Err(_) if is_cut => {}
        Err(_) => {
            let detail = format!("the body did not arrive within {} s", BODY_TIME_MAX.as_secs());
            let title = "The request timed out";
            return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "slow_body", title, detail)
                .with_retry(RetryAdvice::Soon));
        }
    }
    let repaired = match without_lone_surrogates(&bytes) {
        Cow::Owned(repaired) if may_be_json(req) => Some(Bytes::from(repaired)),
        _ => None,
    };
    if let Some(memory) = memory {
        req.extensions_mut().insert(memory);
    }
    Ok(LimitedBody { bytes: repaired.unwrap_or_else(|| bytes.freeze()), is_cut })
}

/// Returns whether the body may be JSON: its content type is JSON, is missing, or is the form type that curl
/// sends by default.
fn may_be_json(req: &HttpRequest) -> bool {
    let media = req.headers().get(header::CONTENT_TYPE).map_or(&b""[..], header::HeaderValue::as_bytes);
    let media = String::from_utf8_lossy(media).to_ascii_lowercase();
    media.is_empty() || media.contains("json") || media.starts_with("application/x-www-form-urlencoded")
}

/// Parses the query parameters. An unknown parameter is refused with a suggestion.
fn query<T: DeserializeOwned>(req: &HttpRequest) -> Result<T, Problem> {
    let read = |text: &str| web::Query::<T>::from_query(text).map(web::Query::into_inner);
    let pairs: Vec<_> =
        req.query_string().split('&').filter(|pair| !undeclared::avoids_caches(pair)).collect();
    read(&pairs.join("&")).map_err(|error| {
        let message = unwrap_query(&error);
        // serde's error does not name the parameter, so each parameter is parsed separately to find the
        // invalid one.
        let wrong = pairs.iter().find(|pair| read(pair).is_err_and(|e| unwrap_query(&e) == message));
        let detail = match wrong.and_then(|pair| pair.split_once('=')) {
            Some((name, value)) if message.contains("digit") || message.contains("number") => {
                format!("{name} must be a whole number in the allowed range, not {value:?}")
            }
            Some((name, _)) if !message.contains("unknown field") => {
                format!("{name}: {}", body::explain(&message))
            }
            _ => body::explain(&message),
        };
        Problem::malformed(detail)
    })
}

/// Checks the query parameter `limit` of a route that returns pages.
fn page_limit(limit: Option<u32>) -> Result<Option<u32>, Problem> {
    if limit.is_some_and(|limit| limit == 0 || limit > limits::PAGE_MAX) {
        return Err(Problem::invalid(format!("limit must be from 1 to {}", limits::PAGE_MAX)));
    }
    Ok(limit)
}

fn unwrap_query(error: &actix_web::error::QueryPayloadError) -> String {
    match error {
        actix_web::error::QueryPayloadError::Deserialize(inner) => inner.to_string(),
        other => other.to_string(),
    }
}

/// A type that can be parsed from a segment of the URL's path.
pub(crate) trait Segment: Sized {
    /// Parses the segment, which is still percent-encoded.
    fn read(raw: &str) -> Result<Self, Problem>;
}

impl Segment for String {
    fn read(raw: &str) -> Result<String, Problem> {
        percent_decode(raw)
            .ok_or_else(|| Problem::malformed(format!("the path segment {raw:?} is not valid UTF-8")))
    }
}

impl Segment for JobId {
    fn read(raw: &str) -> Result<JobId, Problem> {
        String::read(raw)?.parse::<JobId>().map_err(|error| Problem::malformed(error.0))
    }
}

/// Reverses [`name_in_path`](crate::format::name_in_path). Leading and trailing spaces are part of the
/// name.
impl Segment for QueueName {
    fn read(raw: &str) -> Result<QueueName, Problem> {
        let raw = raw.strip_prefix('+').filter(|name| matches!(*name, "." | "..")).unwrap_or(raw);
        QueueName::new(&String::read(raw)?).map_err(|error| Problem::malformed(error.0))
    }
}

/// Decodes and parses a segment of the path.
pub(crate) fn path<T: Segment>(req: &HttpRequest, name: &str) -> Result<T, Problem> {
    T::read(req.match_info().query(name))
}

/// Percent-decodes a text, and returns `None` if the result is not UTF-8. This is needed because the router
/// leaves `%2F`, `%25` and `%2B` encoded.
pub(crate) fn percent_decode(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(Cow::into_owned)
}

fn json(status: StatusCode, body: &impl Serialize) -> HttpResponse {
    match serde_json::to_vec(body) {
        Ok(text) => HttpResponse::build(status).content_type("application/json").body(text),
        Err(e) => {
            let error =
                ApiError::new(ErrorCode::Internal, format!("could not serialise the response as JSON: {e}"));
            actix_web::ResponseError::error_response(&Problem::from(error))
        }
    }
}

/// Executes an operation and returns its result unchanged.
async fn forward(dashboard: &Dashboard, call: impl Into<Request>) -> HttpResult {
    let request = call.into();
    let operation = Operation::of(&request);
    let response = dashboard.call(request).await.map_err(|error| Problem::of(error, operation))?;
    Ok(json(StatusCode::OK, &response))
}

#[cfg(test)]
mod tests {
    use super::percent_decode;

    #[test]
    fn percent_sign_is_decoded_only_before_two_hex_digits() {
        for (text, decoded) in [("a%2Fb%c3%BC", "a/bü"), ("100%", "100%"), ("%zz%+f%4", "%zz%+f%4")] {
            assert_eq!(percent_decode(text).as_deref(), Some(decoded));
        }
        assert_eq!(percent_decode("%ff"), None);
    }
}
