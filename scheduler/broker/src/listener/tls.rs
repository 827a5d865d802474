//! Sets up TLS for all ports of the server. It uses rustls with `ring`, supports TLS 1.2 and 1.3, and does
//! not request client certificates.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::certificate::{Certificate, TlsError, TlsFiles};
use super::proxy_protocol::{PeerOrigin, ProxyHeaders};

/// A client that sends nothing for this long is assumed not to use TLS, because in TLS the client sends
/// first. The value must be less than the five seconds that a Faktory client without TLS waits for the
/// server's greeting.
pub(super) const FIRST_BYTE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// First byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;

/// A TLS acceptor that always uses the current certificate. Cheap to clone.
#[derive(Clone)]
pub struct Tls {
    acceptor: TlsAcceptor,
    /// The certificate in use.
    pub identity: Arc<Certificate>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Tls {
    /// Loads the certificate and the key. Blocks the thread.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub fn load(files: &TlsFiles) -> Result<Tls, TlsError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let identity = Arc::new(Certificate::load(files.clone(), Arc::clone(&provider))?);
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has cipher suites for the default TLS versions")
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&identity) as Arc<_>);
        Ok(Tls { acceptor: TlsAcceptor::from(Arc::new(config)), identity })
    }

    /// Performs the TLS handshake.
    ///
    /// # Errors
    /// Fails if the client closes the connection or violates the protocol.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let accepted = self.acceptor.accept(stream).await;
        accepted.map_err(|error| io::Error::new(error.kind(), format!("the TLS handshake failed: {error}")))
    }
}

/// Returns whether the error only means that the client disconnected, which TCP health checks do all the
/// time.
pub fn is_gone(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}

/// Reads any PROXY headers. Returns the client's origin and whether the client uses TLS. The client's own
/// data stays unread.
///
/// # Errors
/// Fails if the connection is closed or a header is rejected.
pub async fn read_origin(
    stream: &mut TcpStream,
    from: SocketAddr,
    proxy_headers: Option<&ProxyHeaders>,
) -> io::Result<(PeerOrigin, bool)> {
    let mut origin = PeerOrigin::accepted(stream, from, None)?;
    let has_data = match proxy_headers {
        Some(proxy_headers) => proxy_headers.take_origin(stream, &mut origin).await?,
        None => true,
    };
    // A client that sent nothing within `FIRST_BYTE_TIMEOUT` does not use TLS.
    Ok((origin, has_data && speaks_tls(stream).await?))
}

async fn speaks_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0; 1];
    match timeout(FIRST_BYTE_TIMEOUT, stream.peek(&mut first)).await {
        Ok(Ok(0)) => Err(io::ErrorKind::UnexpectedEof.into()),
        Ok(Ok(_)) => Ok(first[0] == HANDSHAKE),
        Ok(Err(error)) => Err(error),
        Err(_) => Ok(false),
    }
}
