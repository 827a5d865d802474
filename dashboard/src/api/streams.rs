//! Handles `/api/v1/streams`, including server-sent events.
//!
//! The list of streams has the 20 slowest readers of each.

use std::fmt::Write as _;

use actix_web::http::header::{self, ContentEncoding};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder};
use bytes::{BufMut, BytesMut};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use utoipa::ToSchema;
use windlass_protocol::requests::{
    ApiError, ErrorCode, ReadStream, StreamChange, StreamMessage, StreamPage, StreamStart, ops,
};

use super::messages::Settings;
use super::page_body::{Layout, PageBody};
use super::{JsonRequest, forward, path, query};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

const EVENT_STREAM: &str = "text/event-stream";
/// How long an event stream is silent at most, in milliseconds. Writing detects clients that have gone.
const KEEP_ALIVE_MS: u64 = 10_000;
/// The id of the place before offset 0, from which a client that reconnects must go on.
const BEFORE_FIRST: &str = "-1";
/// The number of messages that an event stream reads at a time.
const EVENT_PAGE: u32 = 1_000;

pub(crate) async fn put(request: Settings<StreamChange>) -> HttpResult {
    let JsonRequest { dashboard, req, body } = request;
    forward(&dashboard, ops::PutStream { stream: path(&req, "stream")?, change: Box::new(body) }).await
}

/// The position of a consumer.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewPosition {
    /// The next message to read: its offset, `first`, `last`, `next`, a time in RFC 3339, or an age such as
    /// `2h`.
    #[schema(value_type = serde_json::Value)]
    offset: StreamStart,
    /// Whether an existing consumer keeps its position.
    #[serde(default)]
    if_new: bool,
    /// The incarnation of the page from which the offset comes. The request is refused if the stream has been
    /// created again since.
    #[serde(default)]
    incarnation: Option<u64>,
}

pub(crate) async fn put_consumer(request: Settings<NewPosition>) -> HttpResult {
    let JsonRequest { dashboard, req, body: NewPosition { offset: position, if_new, incarnation } } = request;
    let (stream, consumer) = (path(&req, "stream")?, path(&req, "name")?);
    if if_new && incarnation.is_some() {
        return Err(Problem::malformed("if_new cannot be combined with incarnation"));
    }
    forward(&dashboard, ops::SetStreamConsumer { stream, consumer, position, if_new, incarnation }).await
}

pub(crate) async fn delete_consumer(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let (stream, consumer) = (path(&req, "stream")?, path(&req, "name")?);
    forward(&dashboard, ops::DeleteStreamConsumer { stream, consumer }).await
}

/// Parses the query parameters of a read by hand, because `topic` may be repeated.
fn read_of(req: &HttpRequest) -> Result<ReadStream, Problem> {
    let mut read = ReadStream { stream: path(req, "stream")?, ..ReadStream::default() };
    for (name, value) in query::<Vec<(String, String)>>(req)? {
        let wrong = |form: &str| Problem::malformed(format!("{name} must be {form}, not {value:?}"));
        match name.as_str() {
            "from" => read.from = start_of(&value)?,
            "consumer" => read.consumer = Some(value),
            "topic" => read.topics.push(value),
            "filter" => read.filter = value,
            "limit" => read.limit = Some(value.parse().map_err(|_| wrong("a whole number"))?),
            "wait_ms" => read.wait_ms = value.parse().map_err(|_| wrong("a whole number"))?,
            "incarnation" => read.incarnation = Some(value.parse().map_err(|_| wrong("a whole number"))?),
            "skip_deleted" => read.skip_deleted = value.parse().map_err(|_| wrong("true or false"))?,
            _ => {
                let known = "from, consumer, topic, filter, limit, wait_ms, skip_deleted and incarnation";
                return Err(Problem::malformed(format!(
                    "unknown parameter {name:?}; the parameters are {known}"
                )));
            }
        }
    }
    Ok(read)
}

/// Parses the query parameter `from`.
pub(crate) fn start_of(text: &str) -> Result<StreamStart, Problem> {
    // The `+` of a time's offset becomes a space if it is not escaped in the URL.
    let with_plus =
        || text.rsplit_once(' ').and_then(|(time, offset)| format!("{time}+{offset}").parse().ok());
    text.parse().or_else(|error| with_plus().ok_or_else(|| Problem::malformed(format!("from: {error}"))))
}

pub(crate) async fn read(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let mut read = read_of(&req)?;
    if !wants_events(&req) {
        let found = page(&dashboard, read.clone()).await?;
        let body = PageBody::new(&dashboard, &read, &found, as_json(&found));
        return Ok(HttpResponse::Ok().content_type("application/json").body(body.sized()));
    }
    let consumer = read.consumer.clone();
    if let Some(id) = last_event_id(&req) {
        let next = id
            .parse::<u64>()
            .ok()
            .and_then(|offset| offset.checked_add(1))
            .or((id == BEFORE_FIRST).then_some(0));
        go_on_at(&mut read, next.ok_or_else(|| Problem::malformed("Last-Event-ID must be an offset"))?);
    }
    events(dashboard, read, consumer).await
}

/// Reads a page. It stops waiting when the server stops, which would otherwise wait for this request.
pub(super) async fn page(dashboard: &Dashboard, read: ReadStream) -> Result<StreamPage, ApiError> {
    tokio::select! {
        page = dashboard.call(read) => page,
        () = dashboard.inner.live.stopped() => Err(ApiError::new(ErrorCode::Unavailable, "the server is stopping")),
    }
}

/// Makes a read continue at an offset. A consumer still skips deleted messages.
fn go_on_at(read: &mut ReadStream, offset: u64) {
    read.skip_deleted |= read.consumer.take().is_some();
    read.from = StreamStart::Offset(offset);
}

/// Responds with one event for each message, until the client disconnects or a read fails.
async fn events(dashboard: Dashboard, mut read: ReadStream, consumer: Option<String>) -> HttpResult {
    // The first page is read before the response begins, so that a wrong request gets its status.
    (read.wait_ms, read.limit) = (0, read.limit.or(Some(EVENT_PAGE)));
    let found = page(&dashboard, read.clone()).await?;
    let first = PageBody::new(&dashboard, &read, &found, as_events(&found));
    let next = found.next;
    (read.wait_ms, read.incarnation) = (KEEP_ALIVE_MS, Some(found.incarnation));
    go_on_at(&mut read, next);
    let listed = dashboard.inner.backend.list_reader(dashboard.known()?, (&read.stream, consumer), next);
    let later = stream::unfold(Some((dashboard, read, listed)), move |state| async move {
        let (dashboard, mut read, listed) = state?;
        Some(match page(&dashboard, read.clone()).await {
            Ok(found) => {
                go_on_at(&mut read, found.next);
                listed.iter().for_each(|move_to| move_to(found.next));
                let body = PageBody::new(&dashboard, &read, &found, as_events(&found));
                (body.parts().left_stream(), Some((dashboard, read, listed)))
            }
            Err(error) => (stream::iter([Ok(error_event(&error).into())]).right_stream(), None),
        })
    });
    let body = first.parts().chain(later.flatten());
    Ok(event_stream().streaming(body))
}

pub(super) fn wants_events(req: &HttpRequest) -> bool {
    req.headers()
        .get(header::ACCEPT)
        .and_then(|it| it.to_str().ok())
        .is_some_and(|it| it.contains(EVENT_STREAM))
}

pub(super) fn last_event_id(req: &HttpRequest) -> Option<&str> {
    req.headers().get("last-event-id").map(|id| id.to_str().unwrap_or("?")).filter(|id| !id.is_empty())
}

pub(super) fn event_stream() -> HttpResponseBuilder {
    let mut response = HttpResponse::Ok();
    response.content_type(EVENT_STREAM).insert_header((header::CACHE_CONTROL, "no-store"));
    // Compression and proxies would hold events back.
    response.insert_header(ContentEncoding::Identity).insert_header(("x-accel-buffering", "no"));
    response
}

fn as_json(page: &StreamPage) -> Layout {
    let mut head = serde_json::to_string(&StreamPage { messages: Vec::new(), ..*page }).unwrap_or_default();
    let tail = head.split_off(head.find(']').unwrap_or_default());
    let message = |index, message: &StreamMessage, out: &mut BytesMut| {
        out.extend((index > 0).then_some(b','));
        let _ = serde_json::to_writer(out.writer(), message);
    };
    Layout { head, message, tail }
}

fn as_events(page: &StreamPage) -> Layout {
    let head =
        if page.missed > 0 { format!("event: missed\ndata: {}\n\n", page.missed) } else { String::new() };
    let message = |_, message: &StreamMessage, out: &mut BytesMut| {
        let mut json = serde_json::to_vec(message).unwrap_or_default();
        // A payload is embedded as it was published, and JSON has line breaks only between its tokens.
        if json.contains(&b'\n') || json.contains(&b'\r') {
            json.iter_mut().filter(|byte| matches!(byte, b'\n' | b'\r')).for_each(|byte| *byte = b' ');
        }
        json.extend(b"\n\n");
        let _ = write!(out, "id: {}\ndata: ", message.offset);
        out.extend_from_slice(&json);
    };
    // An id without data is no event, but lets a client that reconnects skip what did not match.
    let tail = match page.next.checked_sub(1) {
        Some(last) if page.messages.last().is_some_and(|message| message.offset == last) => String::new(),
        Some(last) => format!("id: {last}\n\n"),
        None => format!(": waiting\nid: {BEFORE_FIRST}\n\n"),
    };
    Layout { head, message, tail }
}

pub(crate) fn error_event(error: &ApiError) -> String {
    format!("event: error\ndata: {}\n\n", serde_json::json!({"code": error.code, "detail": error.message}))
}
