//! Tests that a renewed certificate is used without a restart, and that invalid files leave the old
//! certificate in use.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use windlass_tests::certs::{Authority, Signed, TlsServer};
use windlass_worker::{Client, Job};

/// The timeout for a renewal. The server checks the files every two seconds.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the certificate that the port presents.
fn presented_certificate(at: SocketAddr, authority: &Authority) -> Result<Vec<u8>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.ca())?)?;
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut tls = ClientConnection::new(Arc::new(config), ServerName::try_from("localhost")?)?;
    let mut stream = TcpStream::connect(at)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    while tls.is_handshaking() {
        tls.complete_io(&mut stream)?;
    }
    Ok(tls.peer_certificates().context("a certificate")?[0].to_vec())
}

fn on_disk(authority: &Authority) -> Result<Vec<u8>> {
    Ok(CertificateDer::from_pem_file(authority.cert())?.to_vec())
}

#[test]
#[ignore = "long"]
fn renewed_certificate_is_presented_on_every_port() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    let ports = [tls.server.native, tls.server.http, tls.server.faktory];
    let first = on_disk(&tls.authority)?;
    for port in ports {
        ensure!(presented_certificate(port, &tls.authority)? == first);
    }
    // Replace only the key, so that it does not match the certificate.
    let (cert, key) = (std::fs::read(tls.authority.cert())?, std::fs::read(tls.authority.key())?);
    tls.authority.sign(&Signed { common_name: "second", ..Signed::default() });
    let second = on_disk(&tls.authority)?;
    std::fs::write(tls.authority.cert(), cert)?;
    std::thread::sleep(Duration::from_secs(5));
    ensure!(
        presented_certificate(ports[0], &tls.authority)? == first,
        "the old certificate must stay in use until both files match"
    );
    std::fs::write(tls.authority.cert(), "no certificate")?;
    std::thread::sleep(Duration::from_secs(3));
    ensure!(presented_certificate(ports[0], &tls.authority)? == first);
    // Complete the renewal with a matching pair.
    let new_key = std::fs::read(tls.authority.key())?;
    ensure!(new_key != key && second != first);
    tls.authority.sign(&Signed { common_name: "third", ..Signed::default() });
    let third = on_disk(&tls.authority)?;
    let end = Instant::now() + TIMEOUT;
    for port in ports {
        while presented_certificate(port, &tls.authority)? != third {
            ensure!(Instant::now() < end, "the renewed certificate is not presented at {port}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn client_reads_its_authorities_again_when_it_reconnects() -> Result<()> {
    let (mut tls, next) = (TlsServer::open(&Signed::default()), Authority::new());
    let client = Client::builder(tls.address()).tls_ca(tls.authority.ca()).connect().await?;
    next.sign(&Signed::default());
    tls.server.stop()?;
    for file in [Authority::ca, Authority::cert, Authority::key] {
        std::fs::copy(file(&next), file(&tls.authority))?;
    }
    tls.server.restart()?;
    client.enqueue(Job::new("k", &1)?).await?;
    Ok(())
}
