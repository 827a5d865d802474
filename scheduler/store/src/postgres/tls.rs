//! Sets up TLS for connections to PostgreSQL and verifies the server's certificate.
//!
//! `sslmode` means the same as for `psql`, except that `require` also verifies the certificate, as
//! `verify-full` does, and that `verify-full` is the default over a network.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio_postgres::config::SslNegotiation;
use tokio_postgres_rustls::MakeRustlsConnect;
use windlass_core::pem;

use crate::support::{text_file, trust};

/// How a server's certificate is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    /// No verification (`sslmode=prefer`), and a server without TLS is accepted too. This mode works with the
    /// self-signed certificate that Debian's packages create.
    Nothing,
    /// Verifies the signature but not the host name (`sslmode=verify-ca`). Cloud SQL needs this, because its
    /// certificates have no host name.
    Authority,
    /// Verifies both the signature and the host name.
    Name,
}

/// Creates the TLS connector. `check` is `None` if connections are unencrypted.
///
/// # Errors
/// Returns a message if the certificates cannot be read.
pub(super) fn connector(
    check: Option<Check>,
    ca: Option<&Path>,
    negotiation: SslNegotiation,
) -> Result<MakeRustlsConnect, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let (roots, named) = match (check, ca) {
        (None, _) => (RootCertStore::empty(), Vec::new()),
        (Some(_), Some(file)) => named_roots(file)?,
        // Anyone can get a certificate for some name from the system's CAs.
        (Some(Check::Authority), None) => {
            return Err(
                "sslmode=verify-ca needs the certificate of the database's CA; pass it with --store-ca \
                 or sslrootcert=FILE, or use sslmode=verify-full"
                    .to_owned(),
            );
        }
        (Some(_), None) => (trust::system_roots(), Vec::new()),
    };
    let check = check.unwrap_or(Check::Name);
    let verifier =
        Verifier { check, roots, named, provider: Arc::clone(&provider), logged: AtomicBool::new(false) };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("TLS: {error}"))?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = builder.with_no_client_auth();
    // PostgreSQL requires ALPN only here, and a proxy that does not know the name would refuse it.
    if negotiation == SslNegotiation::Direct {
        config.alpn_protocols = vec![b"postgresql".to_vec()];
    }
    Ok(MakeRustlsConnect::new(config))
}

/// Reads the certificates in a file, and returns them both as trust anchors and in raw form.
fn named_roots(file: &Path) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), String> {
    let failed = |error: &dyn fmt::Display| format!("{}: {error}", file.display());
    let named =
        pem::certificates(&text_file::bytes(file).map_err(|e| failed(&e))?).map_err(|e| failed(&e))?;
    let named = Vec::from_iter(named.into_iter().map(CertificateDer::from));
    let mut roots = RootCertStore::empty();
    for certificate in &named {
        roots.add(certificate.clone()).map_err(|e| failed(&e))?;
    }
    Ok((roots, named))
}

/// Verifies a server certificate to the extent that [`Check`] specifies.
#[derive(Debug)]
struct Verifier {
    check: Check,
    roots: RootCertStore,
    /// The certificates from the configured file.
    named: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
    /// Whether the notice about an unverified certificate has already been logged.
    logged: AtomicBool,
}

impl Verifier {
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let signed = verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &self.roots,
            intermediates,
            now,
            algorithms,
        );
        // If the configured file contains the server's certificate itself, trust it without checking the
        // name. The self-signed certificate from the PostgreSQL manual needs this. It is marked as a CA,
        // which rustls rejects for a server, and it has no subject alternative name.
        if self.named.contains(end_entity) && !signed.as_ref().is_err_and(is_outside_validity) {
            return Ok(());
        }
        signed?;
        if self.check == Check::Authority { Ok(()) } else { verify_server_name(&certificate, name) }
    }
}

/// Returns whether the error means that the certificate has expired or is not valid yet. rustls checks this
/// before anything else.
fn is_outside_validity(error: &Error) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        error,
        Error::InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })
    )
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.verify(end_entity, intermediates, name, now) {
            Err(error) if self.check == Check::Nothing => {
                if !self.logged.swap(true, Ordering::Relaxed) {
                    let advice = "the server could be impersonated; set sslmode=verify-full in the database URL to prevent that";
                    tracing::info!(%error, advice, "connected to PostgreSQL over TLS without verifying its certificate");
                }
            }
            other => other?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.check == Check::Nothing {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.check == Check::Nothing {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Returns advice if the connection failed because the server has no TLS or its certificate was rejected.
pub(super) fn advice(error: &tokio_postgres::Error) -> Option<&'static str> {
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, UnknownIssuer};
    let source = std::error::Error::source(error)?;
    // tokio-postgres has no type for this error.
    if source.to_string() == "server does not support TLS" {
        return Some(
            "enable TLS in PostgreSQL, or add sslmode=disable to the URL to send all jobs unencrypted",
        );
    }
    let source = source.downcast_ref::<std::io::Error>()?;
    let Error::InvalidCertificate(reason) = source.get_ref()?.downcast_ref::<Error>()? else { return None };
    Some(match reason {
        // `BadSignature` occurs when the issuer is a different CA with the same name.
        UnknownIssuer | BadSignature => {
            "pass the certificate of the CA that signed the server's certificate with sslrootcert=FILE in \
             the URL, or for the store with --store-ca, and restart; sslmode=prefer skips the verification"
        }
        NotValidForName | NotValidForNameContext { .. } => {
            "connect with a name that the certificate lists as a subjectAltName, or use sslmode=verify-ca to skip the name check"
        }
        // rustls has no error variants for the next two cases, so match on their debug output.
        CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            "the server presents a CA certificate as its own; pass that same certificate with --store-ca or sslrootcert=FILE"
        }
        CertificateError::Other(other) if format!("{other:?}").contains("UnsupportedCertVersion") => {
            "reissue the certificate with a subjectAltName, which makes it an X.509 version 3 certificate"
        }
        _ => return None,
    })
}
