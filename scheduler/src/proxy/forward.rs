//! Connects to the node that owns a namespace, on behalf of a client whose handshake this node has read.
//!
//! The client's TLS session ends at this node, so the connection to the owner is encrypted again. The owner's
//! certificate is accepted by its hash, which the owner publishes in the database. A certificate authority
//! could not be used, because a certificate usually names the cluster and not one node.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use windlass_broker::clock::Clock;
use windlass_broker::listener::{
    CertificateHash, MaybeTls, ProxyHeaderKey, certificate_hash, pinned_name, set_socket_options,
};

use super::bidirectional_copy::copy_bidirectional;
use super::{CONNECT_MAX, Protocol, Traffic};
use crate::store::postgres::leader_row::NodeAddresses;

/// A connection to another node.
pub(crate) type PeerStream = MaybeTls<TcpStream, Box<TlsStream<TcpStream>>>;

/// Another node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) addresses: NodeAddresses,
    /// Signs the PROXY headers for this node. It changes when the node restarts.
    pub(crate) key: ProxyHeaderKey,
    /// `None` if the node does not use TLS.
    pub(crate) certificate: Option<CertificateHash>,
}

impl Peer {
    /// Opens a connection to one of the node's ports, and sends the client's address with the one that
    /// it has connected to. `needs_tls` says whether the client's own connection is encrypted.
    ///
    /// # Errors
    /// Fails if the node cannot be reached within [`CONNECT_MAX`], lacks the port or TLS, or presents another
    /// certificate.
    pub(crate) async fn connect(
        &self,
        protocol: Protocol,
        (client, server): (SocketAddr, SocketAddr),
        needs_tls: bool,
        clock: &Clock,
    ) -> io::Result<PeerStream> {
        let port = protocol.name();
        let address = protocol.address(&self.addresses);
        let address = address.ok_or_else(|| io::Error::other(format!("its {port} port is off")))?;
        if needs_tls && self.certificate.is_none() {
            return Err(io::Error::other("it does not use TLS"));
        }
        let connecting = async {
            let mut stream = TcpStream::connect(address).await?;
            set_socket_options(&stream);
            stream.write_all(&self.key.header(port, client, server, clock.system_wall())).await?;
            let Some(hash) = self.certificate else { return Ok(PeerStream::Plain(stream)) };
            let name = ServerName::try_from(pinned_name(hash)).map_err(io::Error::other)?;
            io::Result::Ok(PeerStream::Tls(Box::new(connector(hash)?.connect(name, stream).await?)))
        };
        timeout(CONNECT_MAX, connecting).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }
}

impl Traffic {
    /// Sends `received` to the owner, and then copies in both directions until the connection closes or
    /// `replaced` resolves.
    pub(crate) async fn forward(
        &self,
        protocol: Protocol,
        reader: impl AsyncRead + Unpin,
        writer: impl AsyncWrite + Unpin,
        mut owner: PeerStream,
        received: Bytes,
        replaced: impl Future<Output = ()>,
    ) {
        let load = self.load(protocol);
        let _open = load.enter();
        set_reset_on_close(socket(&owner), protocol, true);
        let unanswered = Cell::default();
        tokio::select! {
            biased;
            // Copy first, so that the last responses of an owner that stops gracefully are still delivered.
            () = copy_bidirectional(
                (reader, writer), tokio::io::split(&mut owner), received, &unanswered, protocol, load,
            ) => {}
            () = replaced => load.cut(),
        }
        set_reset_on_close(socket(&owner), protocol, false);
    }

    /// Counts a connection that could not be forwarded.
    pub(crate) fn count_refusal(&self, protocol: Protocol) {
        self.load(protocol).refused();
    }
}

fn socket(stream: &PeerStream) -> &TcpStream {
    match stream {
        MaybeTls::Plain(socket) => socket,
        MaybeTls::Tls(tls) => tls.get_ref().0,
    }
}

/// Makes the kernel reset an AMQP connection to the owner if this node stops or dies while it forwards. A
/// client that leaves causes an orderly close, so the owner can tell the two apart.
pub(super) fn set_reset_on_close(owner: &TcpStream, protocol: Protocol, is_on: bool) {
    if protocol == Protocol::Amqp {
        // Without the option, the owner only takes the client for gone.
        let _ = socket2::SockRef::from(owner).set_linger(is_on.then_some(Duration::ZERO));
    }
}

fn connector(hash: CertificateHash) -> io::Result<TlsConnector> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = PinnedCertificate { hash, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?.dangerous();
    let config = builder.with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Accepts one certificate, from a server that proves that it has the private key.
#[derive(Debug)]
struct PinnedCertificate {
    hash: CertificateHash,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCertificate {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if certificate_hash(end_entity) == self.hash {
            return Ok(ServerCertVerified::assertion());
        }
        Err(CertificateError::ApplicationVerificationFailure.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_published_certificate_is_accepted() {
        let (published, other) = (CertificateDer::from(vec![1, 2, 3]), CertificateDer::from(vec![1, 2, 4]));
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
        let verifier = PinnedCertificate { hash: certificate_hash(&published), algorithms };
        let name = ServerName::try_from("example.org").unwrap();
        let accepts =
            |presented| verifier.verify_server_cert(presented, &[], &name, &[], UnixTime::now()).is_ok();
        assert!(accepts(&published) && !accepts(&other));
    }
}
