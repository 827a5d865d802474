//! Reads the first frame of a native connection. The node's router reads it to find the namespace, and the
//! session reads it again.

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};
use windlass_broker::listener::{Rejection, Serve, native_refusal, not_http};
use windlass_broker::namespaces::Login;
use windlass_core::limits;
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::wire::{ClientFrame, Hello, PROTOCOL, PROTOCOL_OLDEST, decode_exact, is_http, next_frame};

use super::SessionParts;
use super::connection::ConnectionEnd;

/// The first bytes of a TLS handshake. They cannot begin a valid frame, because as a frame length they would
/// far exceed the limit.
const TLS: &[u8] = &[0x16, 0x03];

/// Reads the handshake without answering it.
///
/// # Errors
/// Returns the last bytes to send to the peer.
pub(crate) async fn read_login(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    deadline: Instant,
) -> Result<Login, Bytes> {
    let read = timeout_at(deadline, read_first_frame(reader, buffer)).await;
    match read.unwrap_or_else(|_| Err(handshake_timeout())) {
        Ok((namespace, hello)) => Ok(Login { namespace, token: hello.token }),
        Err(ConnectionEnd::Gone) => Err(Bytes::new()),
        Err(ConnectionEnd::Http) => Err(not_http(SessionParts::NAME)),
        Err(ConnectionEnd::Refused(error)) => Err(native_refusal(error)),
    }
}

/// Reads the handshake, and returns it with the namespace in the client's address.
pub(super) async fn read_first_frame(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> Result<(Option<NamespaceName>, Hello), ConnectionEnd> {
    let refuse = |code, text: &str| Err(ConnectionEnd::Refused(ApiError::new(code, text)));
    let body = loop {
        if buffer.starts_with(TLS) {
            return refuse(
                ErrorCode::Unsupported,
                "this port does not use TLS; use HOST:PORT without tls://",
            );
        }
        if is_http(buffer) {
            return Err(ConnectionEnd::Http);
        }
        if let Some(body) = next_frame(buffer, limits::FRAME_BYTES_MAX_UNGREETED)? {
            break body;
        }
        if reader.read_buf(buffer).await? == 0 {
            return Err(ConnectionEnd::Gone);
        }
    };
    let (namespace, hello) = match decode_exact(&body) {
        Ok(ClientFrame::Hello(hello)) => (None, hello),
        Ok(ClientFrame::HelloIn { namespace, hello }) => (Some(namespace), hello),
        _ => {
            let text = "the first frame must be a Hello of the native Windlass protocol; send HTTP \
                        requests to the HTTP port";
            return refuse(ErrorCode::Invalid, text);
        }
    };
    if ![*b"WLSS", super::enqueues::MAGIC].contains(&hello.magic) {
        let text = "the Hello frame has the wrong magic number; this port accepts only the native \
                    Windlass protocol";
        return refuse(ErrorCode::Invalid, text);
    }
    if hello.protocol < PROTOCOL_OLDEST {
        let text = format!(
            "the client speaks protocol {}, but this server supports only {PROTOCOL_OLDEST} to {PROTOCOL}; rebuild the \
             client with the current library",
            hello.protocol
        );
        return refuse(ErrorCode::Unsupported, &text);
    }
    Ok((namespace, hello))
}

pub(super) fn handshake_timeout() -> ConnectionEnd {
    // The message mentions Faktory, because a Faktory client that connects to this port by mistake waits for
    // a greeting and then displays this text.
    let text = format!(
        "no Hello received within {} ms; this is the native port, and Faktory clients \
         must use the Faktory port (7419 by default)",
        limits::HANDSHAKE_MS_MAX
    );
    ConnectionEnd::Refused(ApiError::new(ErrorCode::Timeout, text))
}

pub(super) fn too_many(max: u32) -> ApiError {
    ApiError::new(
        ErrorCode::Busy,
        format!("the limit of {max} connections is reached; try again in a moment"),
    )
}

/// Encodes the frame for a peer that is refused before its handshake.
pub(crate) fn rejection(why: Rejection) -> Bytes {
    let error = match why {
        Rejection::TooMany(max) => too_many(max),
        Rejection::Crowded => ApiError::new(
            ErrorCode::Busy,
            "too many connections from your address have not sent Hello; try again in a moment",
        ),
        Rejection::SpeaksTls => {
            ApiError::new(ErrorCode::Unsupported, "this port requires TLS; use tls://HOST:PORT")
        }
    };
    native_refusal(error)
}
