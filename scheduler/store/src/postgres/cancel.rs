//! Sends the request that cancels a running statement.
//!
//! The request of tokio-postgres closes its socket at once, which crashes PgBouncer 1.18. Like libpq, this
//! one waits until the server has closed it.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, SslNegotiation};
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres_rustls::MakeRustlsConnect;

/// How long the socket stays open if the server does not close it.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The message `SSLRequest`.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// The message `CancelRequest`: its length, its code, the process id and the key.
pub(super) type CancelRequest = [u8; 16];

/// The server of a connection.
#[derive(Clone)]
pub(super) struct CancelTarget {
    /// The settings of the connection, with one host.
    pub(super) config: Config,
    pub(super) tls: MakeRustlsConnect,
}

impl CancelTarget {
    /// Sends the request. It has no response, and errors are ignored because the caller is closing the
    /// connection anyway.
    pub(super) async fn cancel(self, request: CancelRequest) {
        let _ = tokio::time::timeout(TIMEOUT, self.connect(request)).await;
    }

    async fn connect(&self, request: CancelRequest) -> io::Result<()> {
        let port = self.config.get_ports().first().copied().ok_or(io::ErrorKind::InvalidInput)?;
        let addr = self.config.get_hostaddrs().first().map(ToString::to_string);
        let name = match (self.config.get_hosts().first(), &addr) {
            (Some(Host::Unix(dir)), None) => {
                return send(UnixStream::connect(dir.join(format!(".s.PGSQL.{port}"))).await?, request).await;
            }
            (Some(Host::Tcp(name)), _) | (_, Some(name)) => name,
            (None, None) => return Err(io::ErrorKind::InvalidInput.into()),
        };
        let mut socket = TcpStream::connect((addr.as_deref().unwrap_or(name), port)).await?;
        let mode = self.config.get_ssl_mode();
        if mode != SslMode::Disable {
            let is_direct = self.config.get_ssl_negotiation() == SslNegotiation::Direct;
            if is_direct || request_tls(&mut socket).await? {
                let tls = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut self.tls.clone(), name);
                return send(tls.map_err(io::Error::other)?.connect(socket).await?, request).await;
            }
            if mode != SslMode::Prefer {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
        }
        send(socket, request).await
    }
}

/// Returns whether the server agrees to TLS.
async fn request_tls(socket: &mut TcpStream) -> io::Result<bool> {
    socket.write_all(&TLS_REQUEST).await?;
    Ok(socket.read_u8().await? == b'S')
}

async fn send(mut socket: impl AsyncRead + AsyncWrite + Unpin, request: CancelRequest) -> io::Result<()> {
    socket.write_all(&request).await?;
    socket.flush().await?;
    socket.read_u8().await.map(drop)
}
