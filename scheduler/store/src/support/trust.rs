//! Trusts the system's certificate authorities in outgoing connections.

use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};

pub(crate) fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// Returns the TLS settings for HTTPS requests. Reads the system's certificates, and skips invalid ones.
pub fn https_config() -> ClientConfig {
    https_config_with(system_roots())
}

pub(crate) fn https_config_with(roots: RootCertStore) -> ClientConfig {
    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
}
