//! Generates TLS certificates for tests.

use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use tempfile::TempDir;

use crate::process::Server;

/// A certificate authority. A temporary directory holds the CA certificate and the most recently signed
/// server certificate.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Default for Authority {
    fn default() -> Authority {
        Authority::new()
    }
}

impl Authority {
    /// Creates a certificate authority.
    ///
    /// # Panics
    /// Panics if the certificate cannot be created or written.
    pub fn new() -> Authority {
        let mut params = CertificateParams::new(Vec::new()).expect("an empty list of names is valid");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "authority of a test");
        let key = KeyPair::generate().expect("a key");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("a certificate");
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("ca.pem"), issuer.pem()).expect("written");
        Authority { issuer, dir }
    }

    /// Returns the path of the CA certificate.
    pub fn ca(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Creates a server certificate and key, and writes them to [`Authority::cert`] and [`Authority::key`],
    /// replacing earlier ones.
    ///
    /// # Panics
    /// Panics if the certificate or key cannot be created or written.
    pub fn sign(&self, signed: &Signed<'_>) {
        let names: Vec<String> = signed.names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("the names are valid");
        params.distinguished_name.push(DnType::CommonName, signed.common_name);
        if signed.expired {
            params.not_before = date_time_ymd(2020, 1, 1);
            params.not_after = date_time_ymd(2021, 1, 1);
        }
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        std::fs::write(self.cert(), certificate.pem()).expect("written");
        std::fs::write(self.key(), key.serialize_pem()).expect("written");
    }

    /// Returns the path of the most recently signed server certificate.
    pub fn cert(&self) -> PathBuf {
        self.dir.path().join("server.pem")
    }

    /// Returns the path of the server's private key.
    pub fn key(&self) -> PathBuf {
        self.dir.path().join("server.key")
    }

    /// Returns the server flags that select this certificate and key.
    pub fn flags(&self) -> Vec<String> {
        flags(&self.cert(), &self.key())
    }
}

/// The contents of a server certificate.
#[derive(Debug)]
pub struct Signed<'a> {
    /// The host names and IP addresses that the certificate is valid for.
    pub names: &'a [&'a str],
    /// The common name, which tests use to distinguish certificates.
    pub common_name: &'a str,
    /// Whether the certificate has expired.
    pub expired: bool,
}

impl Default for Signed<'_> {
    fn default() -> Self {
        Signed { names: &["127.0.0.1", "localhost"], common_name: "first", expired: false }
    }
}

/// Returns the server flags that select these certificate and key files.
///
/// # Panics
/// Panics if a path is not UTF-8.
pub fn flags(cert: &Path, key: &Path) -> Vec<String> {
    let text = |path: &Path| path.to_str().expect("the path is UTF-8").to_owned();
    vec!["--tls-cert".to_owned(), text(cert), "--tls-key".to_owned(), text(key)]
}

/// A TLS server with its own certificate authority and data directory.
#[derive(Debug)]
pub struct TlsServer {
    /// The server.
    pub server: Server,
    /// The authority that signed the server's certificate.
    pub authority: Authority,
    // Declared last, so that it is dropped after the server.
    _data: TempDir,
}

impl TlsServer {
    /// Starts a server with a certificate from a new authority.
    ///
    /// # Panics
    /// Panics if the server does not start.
    pub fn open(signed: &Signed<'_>) -> TlsServer {
        let authority = Authority::new();
        authority.sign(signed);
        let data = tempfile::tempdir().expect("a directory");
        let flags = authority.flags();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let server = Server::start(data.path(), &flags).expect("the server starts");
        TlsServer { server, authority, _data: data }
    }

    /// Returns the native address as a `tls://` URL for clients.
    pub fn address(&self) -> String {
        format!("tls://{}", self.server.native)
    }
}
