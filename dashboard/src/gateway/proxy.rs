//! Forwards a request to the node that owns its namespace, and streams the response back.
//!
//! A request is sent at most once, because the owner may have executed it even if no response arrives. Bodies
//! are passed on as they arrive, and the connection to the owner is closed as soon as the request is dropped.
//! That connection carries the client's address, so it is reused only for the same client connection.
//!
//! actix-web and hyper use different versions of the crate `http`, so headers are copied as bytes.

use std::cell::RefCell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use actix_web::body::{BodyStream, SizedStream};
use actix_web::dev::Payload;
use actix_web::http::{StatusCode, header};
use actix_web::rt::task::JoinHandle;
use actix_web::{HttpRequest, HttpResponse};
use bytes::Bytes;
use futures_util::future::{poll_fn, select};
use futures_util::{Stream, StreamExt, stream};
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use windlass_protocol::requests::{ApiError, ErrorCode};

use super::{ConnectionOrigin, Gateway, Owner};
use crate::problem::Problem;

/// The header that marks a forwarded request, which is never forwarded again.
const FORWARDED: &str = "windlass-forwarded";
/// The headers that apply to one connection only. `Expect` is among them because this node has answered it.
const HOP_HEADERS: [&str; 8] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// The timeout for connecting to an owner, including the TLS handshake.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// How long an idle connection is kept. It takes a file descriptor on both nodes, and the client's own
/// connection may stay idle for minutes.
const IDLE_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of idle connections to owners for each client connection.
const IDLE_CONNECTIONS_MAX: usize = 4;
/// The maximum number of bytes that a connection to an owner buffers in each direction.
const BUFFER_BYTES_MAX: usize = 64 * 1024;

/// Whether another node has forwarded this request.
pub(super) fn is_forwarded(req: &HttpRequest) -> bool {
    req.headers().contains_key(FORWARDED)
}

/// An HTTP connection to an owner. Dropping it closes the connection.
struct Connection {
    node: String,
    sender: SendRequest<Upload>,
    task: JoinHandle<()>,
}

impl Connection {
    async fn open(owner: &dyn Owner, req: &HttpRequest) -> io::Result<Connection> {
        let unknown = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let client = req.peer_addr().unwrap_or(unknown);
        let server = req.conn_data::<ConnectionOrigin>().map_or(unknown, |origin| origin.server);
        let stream = timeout(CONNECT_TIME_MAX, owner.connect(client, server)).await??;
        let handshake = http1::Builder::new().max_buf_size(BUFFER_BYTES_MAX).handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        let idle = Rc::downgrade(&IdleConnections::of(req).0);
        let expire = async move {
            loop {
                tokio::time::sleep(IDLE_TIME_MAX).await;
                idle.upgrade().into_iter().for_each(|idle| IdleConnections(idle).close_expired());
            }
        };
        // An error of the connection is also reported to the request that it affects.
        let task = actix_web::rt::spawn(async move { drop(select(connection, pin!(expire)).await) });
        Ok(Connection { node: owner.node().to_owned(), sender, task })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The idle connections to owners that belong to one client connection, each with the time of its last use.
#[derive(Clone, Default)]
pub(super) struct IdleConnections(Rc<RefCell<Vec<(Connection, Instant)>>>);

impl IdleConnections {
    fn of(req: &HttpRequest) -> IdleConnections {
        req.conn_data::<IdleConnections>().cloned().unwrap_or_default()
    }

    fn close_expired(&self) {
        self.0.borrow_mut().retain(|(it, since)| it.sender.is_ready() && since.elapsed() < IDLE_TIME_MAX);
    }

    fn take(&self, node: &str) -> Option<Connection> {
        self.close_expired();
        let mut idle = self.0.borrow_mut();
        let index = idle.iter().position(|(connection, _)| connection.node == node)?;
        Some(idle.remove(index).0)
    }

    fn put(&self, connection: Connection) {
        let mut idle = self.0.borrow_mut();
        if idle.len() == IDLE_CONNECTIONS_MAX {
            idle.remove(0);
        }
        idle.push((connection, Instant::now()));
    }
}

/// The body of a request to an owner.
struct Upload(Payload);

impl Body for Upload {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_next_unpin(cx).map_ok(Frame::data).map_err(io::Error::other)
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.0, Payload::None)
    }
}

/// The body of an owner's response. Its connection becomes idle once the body has been read to its end.
struct Download {
    body: Incoming,
    connection: Option<Connection>,
    idle: IdleConnections,
}

impl Download {
    fn release(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.idle.put(connection);
        }
    }

    /// Returns the next part of the body, or `None` at its end.
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await {
            if let Ok(data) = frame.map_err(io::Error::other)?.into_data() {
                return Ok(Some(data));
            }
        }
        self.release();
        Ok(None)
    }
}

/// Sends `request` to `owner` on behalf of the client of `req`.
///
/// # Errors
/// Status 503 if the request was not sent, and 502 if it may have been executed.
async fn send(
    owner: &dyn Owner,
    req: &HttpRequest,
    mut request: hyper::Request<Upload>,
) -> Result<hyper::Response<Download>, Problem> {
    let (idle, node) = (IdleConnections::of(req), owner.node());
    let mut connection = match idle.take(node) {
        Some(connection) => connection,
        None => Connection::open(owner, req).await.map_err(|error| {
            let text = format!("the owner {node} of the namespace cannot be reached ({error}); try again");
            Problem::not_sent(ApiError::new(ErrorCode::Unavailable, text))
        })?,
    };
    let headers = request.headers_mut();
    headers.insert(FORWARDED, hyper::header::HeaderValue::from_static("1"));
    // HTTP/1.1 requires this header, but a client that uses HTTP/1.0 may omit it.
    headers.entry(hyper::header::HOST).or_insert(hyper::header::HeaderValue::from_static("localhost"));
    let response = tokio::select! {
        biased;
        response = connection.sender.send_request(request) => response.map_err(|error| error.to_string()),
        () = owner.replaced() => Err("another node took over".to_owned()),
    };
    let response =
        response.map_err(|why| Problem::no_response(&format!("the owner {node} did not respond ({why})")))?;
    Ok(response.map(|body| Download { body, connection: Some(connection), idle }))
}

/// Sends a request without a body to `owner`, and returns the JSON of a successful response of at most
/// `bytes_max` bytes.
pub(crate) async fn ask<T: serde::de::DeserializeOwned>(
    owner: &dyn Owner,
    req: &HttpRequest,
    request: hyper::http::request::Builder,
    bytes_max: usize,
) -> Option<T> {
    let mut response = send(owner, req, request.body(Upload(Payload::None)).ok()?).await.ok()?;
    let mut body = Vec::new();
    while let Some(part) = response.body_mut().next().await.ok()? {
        if body.len() + part.len() > bytes_max {
            return None;
        }
        body.extend_from_slice(&part);
    }
    serde_json::from_slice(&body).ok().filter(|_| response.status().is_success())
}

/// Sends a request without a body to `owner`, and returns the status of its response.
pub(crate) async fn status_of(
    owner: &dyn Owner,
    req: &HttpRequest,
    request: hyper::http::request::Builder,
) -> Option<hyper::StatusCode> {
    Some(send(owner, req, request.body(Upload(Payload::None)).ok()?).await.ok()?.status())
}

/// Forwards a client's request, and returns the owner's response.
pub(super) async fn forward(
    gateway: &Gateway,
    owner: &dyn Owner,
    req: &HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    let (head, mut download) = send(owner, req, copy_request(req, payload)?).await?.into_parts();
    let status = StatusCode::from_u16(head.status.as_u16()).unwrap_or(StatusCode::BAD_GATEWAY);
    let mut response = HttpResponse::build(status);
    for (name, value) in &head.headers {
        if !HOP_HEADERS.contains(&name.as_str()) && name != hyper::header::CONTENT_LENGTH {
            response.append_header((name.as_str(), value.as_bytes()));
        }
    }
    // actix-web does not poll an empty body, so its end would not be noticed.
    if download.body.is_end_stream() {
        download.release();
    }
    let text = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    let is_endless = text(hyper::header::CONTENT_TYPE) == Some("text/event-stream");
    let mut stopped = gateway.shared.stopped.subscribe();
    let stop = async move {
        if !is_endless || stopped.wait_for(|stopped| *stopped).await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    let body = parts(download, owner).take_until(stop);
    Ok(match text(hyper::header::CONTENT_LENGTH).and_then(|length| length.parse().ok()) {
        Some(length) => response.body(SizedStream::new(length, body)),
        None => response.body(BodyStream::new(body)),
    })
}

fn copy_request(req: &HttpRequest, payload: Payload) -> Result<hyper::Request<Upload>, Problem> {
    let target = req.uri().path_and_query().map_or("/", |target| target.as_str());
    let mut request = hyper::Request::builder().method(req.method().as_str()).uri(target);
    let is_chunked = req.headers().contains_key(header::TRANSFER_ENCODING);
    for (name, value) in req.headers() {
        // The length of a chunked body is unknown, whatever the client has announced.
        let is_wrong_length = is_chunked && name == header::CONTENT_LENGTH;
        if !HOP_HEADERS.contains(&name.as_str()) && !is_wrong_length {
            request = request.header(name.as_str(), value.as_bytes());
        }
    }
    request
        .body(Upload(payload))
        .map_err(|error| Problem::malformed(format!("the request cannot be forwarded: {error}")))
}

/// Streams a body. If the owner fails or is replaced, the stream ends with an error. The client's connection
/// is then closed, so that an incomplete body is never mistaken for a complete one.
fn parts(download: Download, owner: &dyn Owner) -> impl Stream<Item = io::Result<Bytes>> + use<> {
    stream::try_unfold((download, owner.replaced()), |(mut download, mut replaced)| async move {
        let part = tokio::select! {
            biased;
            part = download.next() => part,
            () = &mut replaced => Err(io::Error::other("another node took over the namespace")),
        };
        part.map(|part| part.map(|bytes| (bytes, (download, replaced))))
    })
}
