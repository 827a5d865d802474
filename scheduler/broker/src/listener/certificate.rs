//! Loads the server's certificate and private key, and reloads them when the files change, so that a renewal
//! needs no restart.
//!
//! After a renewal, an owner still presents its previous certificate to nodes that have not read the new hash
//! from the database.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use sha2::{Digest, Sha256};
use windlass_core::pem;
use windlass_core::time::{Timestamp, millis};
use x509_cert::der::Decode;
use x509_cert::time::Time;

use crate::clock::Clock;
use crate::text_file;

/// Interval at which the files are checked. Their contents are compared instead of their modification times,
/// because container platforms replace them by switching a symbolic link.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often a warning about an expiring certificate is repeated.
const WARN_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// How long before a certificate expires the warnings begin, in milliseconds. For a short-lived certificate,
/// they begin when a quarter of its lifetime is left.
const EXPIRY_WARNING_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// The validity period of a certificate.
struct Validity {
    begins_at: Timestamp,
    ends_at: Timestamp,
}

/// The paths of the certificate and the private key, both in PEM format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, followed by the intermediate certificates.
    pub cert: PathBuf,
    /// The certificate's private key, unencrypted.
    pub key: PathBuf,
}

/// The error returned when a certificate or key file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", path.display())]
pub struct TlsError {
    /// The file that cannot be used.
    pub path: PathBuf,
    /// A description of the problem and how to fix it.
    pub why: String,
}

/// Contents of the files, to detect changes.
#[derive(Clone, PartialEq, Eq)]
struct PemText {
    cert: Vec<u8>,
    key: Vec<u8>,
}

/// The certificate in use. After a renewal, new handshakes use the new certificate and existing connections
/// are not affected.
pub struct Certificate {
    files: TlsFiles,
    provider: Arc<CryptoProvider>,
    /// Contents of the files at startup.
    first: PemText,
    current: RwLock<Arc<CertifiedKey>>,
    /// The certificate before the last renewal, with its [`pinned_name`]. Other nodes ask for it until they
    /// have read the new hash from the main database, which may be away.
    previous: RwLock<Option<(String, Arc<CertifiedKey>)>>,
    /// The reason why changed files could not be loaded. `None` if the files on disk are in use.
    refused: RwLock<Option<TlsError>>,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("files", &self.files).finish_non_exhaustive()
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // Lock poisoning is harmless here, because the values are only ever replaced as a whole.
        let previous = self.previous.read().unwrap_or_else(PoisonError::into_inner).clone();
        Some(match previous {
            Some((name, previous)) if hello.server_name() == Some(&name) => previous,
            _ => Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner)),
        })
    }
}

/// The SHA-256 hash of a certificate.
pub type CertificateHash = [u8; 32];

/// Returns the SHA-256 hash of a certificate.
pub fn certificate_hash(certificate: &CertificateDer<'_>) -> CertificateHash {
    Sha256::digest(certificate.as_ref()).into()
}

/// Returns the server name with which a node asks another for the certificate with this hash.
pub fn pinned_name(hash: CertificateHash) -> String {
    format!("h{:032x}.invalid", u128::from_be_bytes(std::array::from_fn(|at| hash[at])))
}

impl Certificate {
    /// Reads both files. Blocks the thread.
    ///
    /// # Errors
    /// [`TlsError`] if a file is missing or unreadable, or the key does not match the certificate.
    pub(super) fn load(files: TlsFiles, provider: Arc<CryptoProvider>) -> Result<Certificate, TlsError> {
        let first = read_both(&files)?;
        let certified = certify(&files, &first, &provider)?;
        let current = RwLock::new(Arc::new(certified));
        Ok(Certificate {
            files,
            provider,
            first,
            current,
            previous: RwLock::default(),
            refused: RwLock::default(),
        })
    }

    /// Returns the validity period of the certificate in use, which rustls does not expose.
    fn validity(&self) -> Option<Validity> {
        let current = self.current.read().unwrap_or_else(PoisonError::into_inner);
        let period = x509_cert::Certificate::from_der(current.cert.first()?).ok()?.tbs_certificate.validity;
        let at = |time: Time| Timestamp(millis(time.to_unix_duration()));
        Some(Validity { begins_at: at(period.not_before), ends_at: at(period.not_after) })
    }

    /// Returns the certificate in use, without the intermediate certificates.
    pub fn leaf(&self) -> Option<CertificateDer<'static>> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).cert.first().cloned()
    }

    /// Returns the expiry time of the certificate in use.
    pub fn ends_at(&self) -> Option<Timestamp> {
        self.validity().map(|validity| validity.ends_at)
    }

    /// Returns a warning for the operator if the certificate has expired, expires soon or could not be
    /// reloaded.
    pub fn trouble(&self, now: Timestamp) -> Option<String> {
        let validity = self.validity()?;
        let (end, cert) = (validity.ends_at.to_rfc3339(), self.files.cert.display());
        if let Some(error) = &*self.refused.read().unwrap_or_else(PoisonError::into_inner) {
            return Some(format!(
                "cannot load the changed certificate: {error}; the old one expires at {end}"
            ));
        }
        let near = EXPIRY_WARNING_MS.min(validity.ends_at.since_ms(validity.begins_at) / 4);
        match validity.ends_at.since_ms(now) {
            0 => Some(format!("the certificate in {cert} expired at {end}, and clients reject it; renew it")),
            left if left < near => Some(format!("the certificate in {cert} expires at {end}; renew it")),
            _ => None,
        }
    }

    fn replace(&self, renewed: CertifiedKey) {
        let old = Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner));
        let name = old.cert.first().map(certificate_hash).map(pinned_name);
        *self.previous.write().unwrap_or_else(PoisonError::into_inner) = name.map(|name| (name, old));
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(renewed);
    }

    fn refuse(&self, error: Option<TlsError>) {
        *self.refused.write().unwrap_or_else(PoisonError::into_inner) = error;
    }

    /// Reloads the files whenever they change. The future never completes.
    pub async fn follow(self: Arc<Self>) {
        let read_files = |files: TlsFiles| tokio::task::spawn_blocking(move || read_both(&files));
        let mut used = self.first.clone();
        // Renewal tools write the two files one after the other, so an error is reported only if it lasts
        // until the next check.
        let mut last_error = None;
        let mut warned: Option<Instant> = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // Also write the warning to the log, because standbys are monitored less closely and need a valid
            // certificate when the owner fails.
            if warned.is_none_or(|warned| warned.elapsed() >= WARN_INTERVAL)
                && let Some(text) = self.trouble(Clock::system().now().wall)
            {
                warned = Some(Instant::now());
                tracing::warn!(text);
            }
            let Ok(found) = read_files(self.files.clone()).await else { continue };
            if found.as_ref().is_ok_and(|text| *text == used) {
                self.refuse(None);
                last_error = None;
                continue;
            }
            let renewed = found.and_then(|text| Ok((certify(&self.files, &text, &self.provider)?, text)));
            match renewed {
                Ok((certified, text)) => {
                    self.replace(certified);
                    self.refuse(None);
                    (used, last_error) = (text, None);
                    tracing::info!(cert = %self.files.cert.display(), "certificate renewed");
                }
                Err(error) => {
                    let reported = self.refused.read().unwrap_or_else(PoisonError::into_inner).clone();
                    if last_error.as_ref() == Some(&error) && reported.as_ref() != Some(&error) {
                        tracing::warn!(%error, "cannot load the changed certificate; the old one stays in use");
                        self.refuse(Some(error.clone()));
                    }
                    last_error = Some(error);
                }
            }
        }
    }
}

fn read_both(files: &TlsFiles) -> Result<PemText, TlsError> {
    Ok(PemText { cert: read(&files.cert)?, key: read(&files.key)? })
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    text_file::bytes(path).map_err(|why| TlsError { path: path.to_owned(), why })
}

fn certify(files: &TlsFiles, text: &PemText, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
    let of_cert = |why: String| TlsError { path: files.cert.clone(), why };
    let of_key = |why: String| TlsError { path: files.key.clone(), why };
    let chain = pem::certificates(&text.cert).map_err(|error| of_cert(error.to_string()))?;
    let chain = chain.into_iter().map(CertificateDer::from).collect();
    let key = pem::private_key(&text.key).map_err(|error| of_key(error.to_string()))?;
    let key = PrivateKeyDer::try_from(key).map_err(|why| of_key(format!("the key cannot be used: {why}")))?;
    CertifiedKey::from_der(chain, key, provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            of_key(format!("is not the key of the certificate in {}", files.cert.display()))
        }
        rustls::Error::InvalidCertificate(_) => of_cert(format!("the certificate cannot be used: {error}")),
        error => of_key(format!("the key cannot be used: {error}")),
    })
}
