//! Performs the AMQP handshake: checks the protocol header, authenticates the client and negotiates limits.
//! The password is an access token, the user name is ignored, and the virtual host names the namespace.
//!
//! While a server has several namespaces, it checks the password only after the client has named the virtual
//! host. Some clients then report a wrong token as refused access and not as a failed login.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, sink};
use tokio_util::either::Either;
use windlass_broker::access::Access;
use windlass_broker::listener::{PeerOrigin, Reserve};
use windlass_broker::namespaces::Login;
use windlass_broker::queue::consumers::ClientInfo;
use windlass_core::access::Caller;
use windlass_core::access::Role;
use windlass_core::job::clip;
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{ApiError, ErrorCode};

use crate::error::{AmqpError, ReplyCode};
use crate::wire::frame::{METHOD, next_frame};
use crate::wire::method::Method;
use crate::wire::{FieldTable, FieldTableBuilder, FieldValue};
use crate::{CHANNELS_MAX, FRAME_BYTES_MAX, FRAME_BYTES_MIN, HEARTBEAT_S};

/// The protocol header that a client must send first. The server replies with it to any other header.
pub(super) const PROTOCOL: [u8; 8] = *b"AMQP\0\0\x09\x01";
/// Maximum frame payload during the handshake, in bytes.
const HANDSHAKE_FRAME_BYTES_MAX: usize = 8 * 1024;
/// Maximum stored length of a client property such as its name, in bytes.
const CLIENT_TEXT_BYTES_MAX: usize = 256;
/// Optional capabilities that a client may announce.
const CANCEL_NOTIFY: &str = "consumer_cancel_notify";
const BLOCKED: &str = "connection.blocked";

/// The settings that were negotiated in the handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Negotiated {
    /// The user name that the client sent at login. It is not verified, since only the password is checked.
    pub(super) user: String,
    /// Maximum size of a frame that the server sends, in bytes.
    pub(super) frame_bytes_max: usize,
    /// The heartbeat interval in seconds, or 0 if heartbeats are disabled.
    pub(super) heartbeat_s: u16,
    /// Whether the client uses the library of Celery and kombu.
    pub(super) is_py_amqp: bool,
    /// Whether the client accepts a `basic.cancel` when a consumer's queue is deleted.
    pub(super) supports_cancel_notify: bool,
    /// Whether the client accepts a `connection.blocked` when the store is out of space.
    pub(super) supports_blocked: bool,
}

/// The reason why a handshake failed.
pub(super) enum HandshakeError {
    /// The client disconnected, or uses another protocol and has been sent the expected header.
    Gone,
    /// The client was refused and must be sent this error.
    Refused(AmqpError),
}

impl From<std::io::Error> for HandshakeError {
    fn from(_: std::io::Error) -> HandshakeError {
        HandshakeError::Gone
    }
}

impl From<AmqpError> for HandshakeError {
    fn from(error: AmqpError) -> HandshakeError {
        HandshakeError::Refused(error)
    }
}

async fn next_method(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> Result<Method, HandshakeError> {
    loop {
        if let Some(frame) = next_frame(buffer, HANDSHAKE_FRAME_BYTES_MAX)? {
            if frame.kind != METHOD || frame.channel != 0 {
                let text = "only methods on channel 0 are allowed before the connection is open";
                return Err(AmqpError::connection(ReplyCode::UNEXPECTED_FRAME, text).into());
            }
            return Ok(Method::read(frame.payload)?);
        }
        if reader.read_buf(buffer).await? == 0 {
            return Err(HandshakeError::Gone);
        }
    }
}

async fn send(writer: &mut (impl AsyncWrite + Unpin), method: &Method) -> Result<(), HandshakeError> {
    let mut out = BytesMut::new();
    method.put(&mut out, 0);
    writer.write_all(&out).await?;
    Ok(writer.flush().await?)
}

/// Returns the server properties for `connection.start`. Some clients refuse to work without these
/// capabilities.
fn server_properties() -> FieldTable {
    let capabilities = [
        "publisher_confirms",
        "basic.nack",
        "authentication_failure_close",
        "per_consumer_qos",
        "exchange_exchange_bindings",
        CANCEL_NOTIFY,
        BLOCKED,
        "direct_reply_to",
    ];
    let table = FieldTableBuilder::default();
    let capabilities = capabilities.into_iter().fold(table, |table, name| table.flag(name, true)).build();
    FieldTableBuilder::default()
        .table("capabilities", &capabilities)
        .text("product", "Windlass")
        .text("version", env!("CARGO_PKG_VERSION"))
        .text("platform", "Rust")
        .build()
}

/// Reads the client's protocol header. If it is not AMQP 0-9-1, replies with the expected header and fails.
async fn read_protocol_header(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    writer: &mut (impl AsyncWrite + Unpin),
) -> Result<(), HandshakeError> {
    while buffer.len() < PROTOCOL.len() {
        if reader.read_buf(buffer).await? == 0 {
            return Err(HandshakeError::Gone);
        }
    }
    if !buffer.starts_with(&PROTOCOL) {
        writer.write_all(&PROTOCOL).await?;
        writer.flush().await?;
        return Err(HandshakeError::Gone);
    }
    buffer.advance(PROTOCOL.len());
    Ok(())
}

fn start() -> Method {
    Method::Start {
        major: 0,
        minor: 9,
        server: server_properties(),
        mechanisms: Bytes::from_static(b"PLAIN AMQPLAIN"),
        locales: Bytes::from_static(b"en_US"),
    }
}

/// The contents of `connection.start-ok`.
struct Credentials {
    client: FieldTable,
    user: String,
    /// The password, unless it is empty or not text.
    token: Option<String>,
}

/// Reads the protocol header, sends `connection.start` to `writer`, and reads the reply.
async fn read_credentials(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    writer: &mut (impl AsyncWrite + Unpin),
) -> Result<Credentials, HandshakeError> {
    read_protocol_header(reader, buffer, writer).await?;
    send(writer, &start()).await?;
    let Method::StartOk { client, mechanism, response, .. } = next_method(reader, buffer).await? else {
        return Err(out_of_order("connection.start-ok"));
    };
    let user = user(&mechanism, &response);
    let token =
        String::from_utf8(password(&mechanism, response)?.into()).ok().filter(|text| !text.is_empty());
    Ok(Credentials { client, user, token })
}

/// The contents of `connection.tune-ok` and `connection.open`.
struct ConnectionParameters {
    frame_bytes_max: usize,
    heartbeat_s: u16,
    namespace: Option<NamespaceName>,
}

/// Sends `connection.tune` to `writer`, and reads the client's next two methods.
async fn read_opening(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    writer: &mut (impl AsyncWrite + Unpin),
) -> Result<ConnectionParameters, HandshakeError> {
    let tune = Method::Tune {
        channels_max: CHANNELS_MAX,
        frame_bytes_max: FRAME_BYTES_MAX as u32,
        heartbeat_s: HEARTBEAT_S,
    };
    send(writer, &tune).await?;
    let Method::TuneOk { channels_max, frame_bytes_max, heartbeat_s } = next_method(reader, buffer).await?
    else {
        return Err(out_of_order("connection.tune-ok"));
    };
    // A `frame_max` of 0 means that the client accepts the server's limit.
    let frame_bytes_max = if frame_bytes_max == 0 { FRAME_BYTES_MAX } else { frame_bytes_max as usize };
    if !(FRAME_BYTES_MIN..=FRAME_BYTES_MAX).contains(&frame_bytes_max) || channels_max > CHANNELS_MAX {
        let text = format!(
            "frame_max must be between {FRAME_BYTES_MIN} and {FRAME_BYTES_MAX}, and \
             channel_max must not exceed {CHANNELS_MAX}"
        );
        return Err(AmqpError::connection(ReplyCode::NOT_ALLOWED, text).into());
    }
    let Method::Open { vhost, .. } = next_method(reader, buffer).await? else {
        return Err(out_of_order("connection.open"));
    };
    let namespace = NamespaceName::of_virtual_host(&vhost).map_err(|why| {
        AmqpError::connection(ReplyCode::NOT_ALLOWED, format!("vhost '{vhost}' not found; {why}"))
    })?;
    Ok(ConnectionParameters { frame_bytes_max, heartbeat_s, namespace })
}

/// Performs the handshake up to `connection.open`, without authenticating the client.
pub(super) async fn read_login(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    writer: &mut (impl AsyncWrite + Unpin),
) -> Result<Login, HandshakeError> {
    let token = read_credentials(reader, buffer, writer).await?.token;
    Ok(Login { namespace: read_opening(reader, buffer, writer).await?.namespace, token })
}

/// Performs the handshake, and returns the authenticated caller and the negotiated settings.
pub(super) async fn greet(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    writer: &mut (impl AsyncWrite + Unpin),
    origin: &PeerOrigin,
    access: &Access,
    reserve: Option<Reserve>,
) -> Result<(Arc<Caller>, Negotiated, ClientInfo), HandshakeError> {
    let from = origin.peer().to_string();
    // A router has already sent `connection.start` and `connection.tune`.
    let mut greetings = if origin.is_routed() { Either::Left(sink()) } else { Either::Right(&mut *writer) };
    let Credentials { client, user, token } = read_credentials(reader, buffer, &mut greetings).await?;
    // Clients report a wrong password best if it is refused before `connection.tune`.
    access.identify(token.as_deref(), &from, &|| origin.check_user()).map_err(|error| login_error(&error))?;
    let ConnectionParameters { frame_bytes_max, heartbeat_s, namespace } =
        read_opening(reader, buffer, &mut greetings).await?;
    let caller = access.admit(namespace.as_ref(), token.as_deref(), origin);
    let caller = Arc::new(caller.and_then(refuse_support).map_err(|error| login_error(&error))?);
    if let Some(reserve) = reserve.filter(|reserve| !reserve.admits_worker(&caller, false)) {
        return Err(AmqpError::connection(ReplyCode::CONNECTION_FORCED, too_many(reserve.max)).into());
    }
    send(writer, &Method::OpenOk { reserved: String::new() }).await?;
    let capabilities = match client.get("capabilities") {
        Some(FieldValue::Table(table)) => FieldTable(client.0.slice_ref(table)),
        _ => FieldTable::default(),
    };
    let has = |capability| capabilities.get(capability) == Some(FieldValue::Bool(true));
    let negotiated = Negotiated {
        user,
        frame_bytes_max,
        heartbeat_s,
        is_py_amqp: client.text("product") == Some("py-amqp"),
        supports_cancel_notify: has(CANCEL_NOTIFY),
        supports_blocked: has(BLOCKED),
    };
    Ok((caller, negotiated, client_info(&client, &from)))
}

/// Builds the client's details for the worker list. The name is the `connection_name` that the client sent
/// or, if it sent none, its library and address.
fn client_info(properties: &FieldTable, from: &str) -> ClientInfo {
    let text = |name: &str| {
        let text = properties.text(name).filter(|text| !text.is_empty())?;
        Some(clip(text.replace(char::is_control, " "), CLIENT_TEXT_BYTES_MAX))
    };
    let product = text("product").unwrap_or_else(|| "AMQP client".to_owned());
    let version = text("version").or_else(|| text("product_version"));
    ClientInfo {
        name: text("connection_name").unwrap_or_else(|| format!("{product} at {from}")),
        principal: None,
        is_named: text("connection_name").is_some(),
        host: from.parse::<SocketAddr>().map_or_else(|_| from.to_owned(), |address| address.ip().to_string()),
        library: version.map_or_else(|| product.clone(), |version| format!("{product} {version}")),
    }
}

pub(super) fn too_many(max: u32) -> String {
    format!("too many connections: the limit is {max}")
}

fn out_of_order(expected: &str) -> HandshakeError {
    AmqpError::connection(ReplyCode::COMMAND_INVALID, format!("{expected} was expected")).into()
}

/// Extracts the user name from a SASL response.
pub(super) fn user(mechanism: &str, response: &Bytes) -> String {
    if mechanism == "AMQPLAIN" {
        return FieldTable(response.clone()).text("LOGIN").unwrap_or_default().to_owned();
    }
    String::from_utf8_lossy(response.split(|byte| *byte == 0).nth(1).unwrap_or_default()).into_owned()
}

/// Extracts the password from a SASL response.
pub(super) fn password(mechanism: &str, response: Bytes) -> Result<Bytes, AmqpError> {
    let password = match mechanism {
        "PLAIN" => response.split(|byte| *byte == 0).nth(2).map(|text| response.slice_ref(text)),
        "AMQPLAIN" => {
            let table = FieldTable(response);
            table.text("PASSWORD").map(|text| table.0.slice_ref(text.as_bytes()))
        }
        _ => {
            let text = format!("unsupported mechanism '{mechanism}'; use PLAIN or AMQPLAIN");
            return Err(AmqpError::connection(ReplyCode::NOT_ALLOWED, text));
        }
    };
    Ok(password.unwrap_or_default())
}

/// Converts the reason for which a login was refused.
pub(super) fn login_error(error: &ApiError) -> AmqpError {
    match error.code {
        ErrorCode::Denied => {
            let text = format!("{error}; send the token as the password, with any user name");
            AmqpError::connection(ReplyCode::ACCESS_REFUSED, text)
        }
        ErrorCode::NotFound => {
            AmqpError::connection(ReplyCode::NOT_ALLOWED, format!("vhost not found: {error}"))
        }
        // Client libraries reconnect after this code.
        _ => AmqpError::connection(ReplyCode::CONNECTION_FORCED, error.to_string()),
    }
}

/// Refuses the role `support`, because this port cannot deliver a message without its data.
pub(super) fn refuse_support(caller: Caller) -> Result<Caller, ApiError> {
    let refusal = || ApiError::new(ErrorCode::Denied, "a token with the role support is not valid for AMQP");
    if caller.grant.role == Role::Support { Err(refusal()) } else { Ok(caller) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_read_from_plain_and_amqplain_responses() {
        let plain = Bytes::from_static(b"\0guest\0secret");
        assert_eq!(password("PLAIN", plain).unwrap(), "secret");
        let table = FieldTableBuilder::default().text("LOGIN", "guest").text("PASSWORD", "secret").build();
        assert_eq!(password("AMQPLAIN", table.0).unwrap(), "secret");
        assert_eq!(password("PLAIN", Bytes::new()).unwrap(), "");
        assert!(password("EXTERNAL", Bytes::new()).is_err());
    }
}
