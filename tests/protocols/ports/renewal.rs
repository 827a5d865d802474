//! Tests that a renewed certificate is used without a restart, and that invalid files leave the old
//! certificate in use.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use windlass_tests::certs::{Authority, Signed, Site};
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
    let site = Site::open(&Signed::default());
    let ports = [site.server.native, site.server.http, site.server.faktory];
    let first = on_disk(&site.authority)?;
    for port in ports {
        ensure!(presented_certificate(port, &site.authority)? == first);
    }
    // Replace only the key, so that it does not match the certificate.
    let (cert, key) = (std::fs::read(site.authority.cert())?, std::fs::read(site.authority.key())?);
    site.authority.sign(&Signed { common_name: "second", ..Signed::default() });
    let second = on_disk(&site.authority)?;
    std::fs::write(site.authority.cert(), cert)?;
    std::thread::sleep(Duration::from_secs(5));
    ensure!(
        presented_certificate(ports[0], &site.authority)? == first,
        "the old certificate must stay in use until both files match"
    );
    std::fs::write(site.authority.cert(), "no certificate")?;
    std::thread::sleep(Duration::from_secs(3));
    ensure!(presented_certificate(ports[0], &site.authority)? == first);
    // Complete the renewal with a matching pair.
    let new_key = std::fs::read(site.authority.key())?;
    ensure!(new_key != key && second != first);
    site.authority.sign(&Signed { common_name: "third", ..Signed::default() });
    let third = on_disk(&site.authority)?;
    let end = Instant::now() + TIMEOUT;
    for port in ports {
        while presented_certificate(port, &site.authority)? != third {
            ensure!(Instant::now() < end, "the renewed certificate is not presented at {port}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn client_reads_its_authorities_again_when_it_reconnects() -> Result<()> {
    let (mut site, next) = (Site::open(&Signed::default()), Authority::new());
    let client = Client::builder(site.address()).tls_ca(site.authority.ca()).connect().await?;
    next.sign(&Signed::default());
    site.server.stop()?;
    for file in [Authority::ca, Authority::cert, Authority::key] {
        std::fs::copy(file(&next), file(&site.authority))?;
    }
    site.server.restart()?;
    client.enqueue(Job::new("k", &1)?).await?;
    Ok(())
}
