//! Serves a connection that was upgraded from HTTP. It can only enqueue, one request at a time
//! (docs/adr/0049).
//!
//! ```text
//!   request:   length (u32) | the JSON of a job or of a list of jobs
//!   response:  length (u32) | HTTP status (u16) | the JSON that the route would return
//! ```

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};
use windlass_broker::support::poll::on_own_wake;
use windlass_core::access::{Caller, Need};
use windlass_core::connection_memory::FREE_BYTES;
use windlass_core::job::clip;
use windlass_core::wire::{ClientFrame, Hello, PROTOCOL, encode_frame, next_frame};
use windlass_dashboard::{UpgradeRequest, enqueue_frame};

use super::{SessionParts, WRITE_STALL_MS_MAX};

/// The magic number of the handshake of such a connection. The node that upgrades the connection makes the
/// handshake, so the restriction also holds if that node forwards the connection.
pub(super) const MAGIC: [u8; 4] = *b"WLSE";
/// The largest request. This much memory is free for every connection, so the request need not be counted.
const REQUEST_BYTES_MAX: usize = FREE_BYTES;
/// The room for each read. Nearly all requests fit into it.
const READ_BYTES: usize = 4 * 1024;
/// How long the connection may be without a request, as on the HTTP port.
const IDLE_TIME: Duration = Duration::from_secs(620);
/// The status of the first frame, which says that the client is authenticated.
const READY: u16 = 101;
/// The longest name of a client that is passed on, in bytes.
const CLIENT_BYTES_MAX: usize = 256;

/// Returns the handshake that the namespace reads in place of the client's.
pub(crate) fn handshake(request: UpgradeRequest) -> Bytes {
    let UpgradeRequest { namespace, token, client } = request;
    let hello = Hello {
        magic: MAGIC,
        protocol: PROTOCOL,
        client: clip(client, CLIENT_BYTES_MAX),
        token,
        worker: None,
    };
    let frame = match namespace {
        Some(namespace) => ClientFrame::HelloIn { namespace, hello },
        None => ClientFrame::Hello(hello),
    };
    let mut bytes = BytesMut::new();
    encode_frame(&mut bytes, &frame);
    bytes.freeze()
}

/// Whether the caller should get such a connection. It can use HTTP instead, so it leaves half of the
/// namespace's connections to the clients that cannot. HTTP also has the right error for a role that may not
/// enqueue, and knows the role of a person behind a sign-in proxy.
fn is_welcome(caller: &Caller, parts: &SessionParts) -> bool {
    let (scope, open) = (parts.access.scope(), &parts.budget.connection_limit);
    let quota = scope.catalog.get().of_shard(scope.record.shard).and_then(|it| it.settings.max_connections);
    caller.grant.role.allows(Need::Enqueue)
        && parts.reserve.is_none()
        && open.taken() <= quota.unwrap_or(open.max()) / 2
}

/// Answers requests until the connection ends. `buffer` has the bytes that followed the handshake.
pub(super) async fn serve(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    mut buffer: BytesMut,
    caller: Arc<Caller>,
    parts: &SessionParts,
) -> std::io::Result<()> {
    if !is_welcome(&caller, parts) {
        return Ok(());
    }
    let api = parts.api.on_behalf_of(Arc::clone(&caller));
    let mut ended = pin!(on_own_wake(async {
        tokio::select! {
            () = parts.phases.closing.cancelled() => {}
            _ = parts.access.end_of_session(&caller) => {}
        }
    }));
    let mut idle = pin!(sleep(IDLE_TIME));
    respond(&mut writer, READY, &[]).await?;
    loop {
        if let Some(json) = next_frame(&mut buffer, REQUEST_BYTES_MAX).map_err(std::io::Error::other)? {
            let (status, body) =
                enqueue_frame(&json, parts.clock.now().wall, async |it| api.call(it).await).await;
            respond(&mut writer, status, &body).await?;
            idle.as_mut().reset(Instant::now() + IDLE_TIME);
            continue;
        }
        buffer.reserve(READ_BYTES);
        tokio::select! {
            biased;
            () = &mut ended => break,
            read = reader.read_buf(&mut buffer) => if read? == 0 { return Ok(()) },
            () = &mut idle => break,
        }
    }
    timeout(Duration::from_millis(WRITE_STALL_MS_MAX), writer.shutdown()).await?
}

async fn respond(writer: &mut (impl AsyncWrite + Unpin), status: u16, body: &[u8]) -> std::io::Result<()> {
    let length = u32::try_from(size_of::<u16>() + body.len()).map_err(std::io::Error::other)?;
    let frame = [&length.to_le_bytes()[..], &status.to_le_bytes(), body].concat();
    let writing = async {
        writer.write_all(&frame).await?;
        writer.flush().await
    };
    timeout(Duration::from_millis(WRITE_STALL_MS_MAX), writing).await?
}
