//! Sets up TLS for clients and workers, and explains handshake errors. The server's certificate is always
//! verified. To use a private CA, pass its certificate as the CA file.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;
use windlass_protocol::pem;
use windlass_protocol::wire::NATIVE_PORT_IS;

use crate::error::Error;
use crate::platform::Conn;

/// Maximum number of bytes read from a CA file. A complete system bundle is about 256 KiB.
const CA_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The hint that errors give on how to configure a CA file.
const CA_FILE_HINT: &str =
    "pass the CA certificate file with --tls-ca, WINDLASS_TLS_CA or the builder's `tls_ca` method";

/// The TLS client configuration, which encrypts connections and authenticates the server.
#[derive(Clone)]
pub(crate) struct Tls {
    connector: TlsConnector,
    ca: Option<PathBuf>,
}

crate::log::opaque_debug!(Tls);

impl Tls {
    /// Trusts only the CAs in the file `ca`, or the system's root certificates if there is no file. The
    /// system store is used instead of a built-in list because it can include a company's own CA.
    pub(crate) fn new(ca: Option<&Path>) -> Result<Tls, Error> {
        let roots = match ca {
            Some(path) => read(path).map_err(|why| Error::Trust(format!("{}: {why}", path.display())))?,
            None => system()?,
        };
        #[expect(clippy::allow_attributes, reason = "the warning depends on the version of rustls")]
        #[allow(deprecated, reason = "the other provider needs cmake, and nasm on Windows")]
        let provider = rustls::crypto::ring::default_provider();
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default protocol versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Tls { connector: TlsConnector::from(Arc::new(config)), ca: ca.map(Path::to_owned) })
    }

    /// Performs the TLS handshake, and verifies that the server's certificate is valid for `name`.
    pub(crate) async fn secure(&self, conn: Conn, name: ServerName<'static>) -> io::Result<Conn> {
        let Conn { reader, writer, local, peer } = conn;
        // The authority may have been renewed. If its file has gone, the first content stays in use.
        let renewed = self.ca.as_deref().and_then(|ca| Tls::new(Some(ca)).ok());
        let stream =
            renewed.as_ref().unwrap_or(self).connector.connect(name, tokio::io::join(reader, writer)).await?;
        let (reader, writer) = tokio::io::split(stream);
        Ok(Conn { reader: Box::new(reader), writer: Box::new(writer), local, peer })
    }
}

fn read(path: &Path) -> Result<RootCertStore, String> {
    let mut text = Vec::new();
    let read = File::open(path).and_then(|file| file.take(CA_BYTES_MAX).read_to_end(&mut text));
    read.map_err(|e| format!("the CA file cannot be read: {e}"))?;
    let mut roots = RootCertStore::empty();
    for der in pem::certificates(&text).map_err(|e| format!("the CA file is invalid: {e}"))? {
        roots.add(der.into()).map_err(|e| format!("a certificate of the CA file cannot be used: {e}"))?;
    }
    Ok(roots)
}

fn system() -> Result<RootCertStore, Error> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    // Skip certificates that cannot be parsed, which some old systems have.
    roots.add_parsable_certificates(found.certs);
    if !roots.is_empty() {
        return Ok(roots);
    }
    let why = found.errors.first().map(|e| format!(" ({e})")).unwrap_or_default();
    Err(Error::Trust(format!("this system has no root certificates{why}; {CA_FILE_HINT}")))
}

/// Explains a failed TLS handshake. Returns `Err` with advice if the server cannot be trusted. Returns `Ok`
/// with the reason for any other failure, which the caller treats as an unreachable server.
pub(crate) fn explain(error: &io::Error) -> Result<String, String> {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let problem = match inner {
        Some(rustls::Error::InvalidCertificate(problem)) => problem,
        // The server responded with something other than TLS.
        Some(rustls::Error::InvalidMessage(_)) => {
            return Err(format!(
                "the server does not use TLS on this port; write HOST:PORT without tls:// and do not \
                 set a CA file, or check the port: {NATIVE_PORT_IS}"
            ));
        }
        Some(other) => return Ok(format!("the TLS handshake failed: {other}")),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            return Ok(
                "the server closed the connection during the TLS handshake; check that this port uses \
                 TLS"
                .to_owned(),
            );
        }
        None => return Ok(format!("the TLS handshake failed: {error}")),
    };
    Err(match problem {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("its certificate is not signed by a trusted certificate authority; {CA_FILE_HINT}")
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "its certificate has expired; renew it on the server, which reloads the files without a restart"
                .to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate is not valid yet; check the clocks of the client and the server".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!(
                "its certificate is for another name ({problem}); connect with a host name that the \
                 certificate lists"
            )
        }
        other if other.to_string().contains("CaUsedAsEndEntity") => {
            "its certificate is a CA certificate (CA:TRUE); use that CA to sign a separate certificate for \
             the server"
                .to_owned()
        }
        other => format!("its certificate was rejected: {other}"),
    })
}
