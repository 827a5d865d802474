//! Tests that clients refuse an untrusted, expired or mismatched certificate, and that the error says what to
//! do.

use anyhow::{Result, bail};
use windlass_tests::certs::{Authority, Signed, TlsServer};
use windlass_tests::process::binary;
use windlass_worker::{Client, ConnectionEvent, Error, Worker};

async fn refusal(tls: &TlsServer, ca: Option<&Authority>) -> Result<String> {
    let mut builder = Client::builder(tls.address());
    if let Some(ca) = ca {
        builder = builder.tls_ca(ca.ca());
    }
    match builder.connect().await {
        Err(error @ (Error::Untrusted { .. } | Error::Trust(_))) => Ok(error.to_string()),
        Err(other) => bail!("unexpected error: {other:?}"),
        Ok(_) => bail!("the server's certificate was accepted"),
    }
}

fn assert_contains(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "{word:?} is not in: {text}");
    }
}

#[tokio::test]
async fn certificate_from_an_unknown_ca_is_refused_with_a_hint_about_the_tls_ca_flag() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    let message = refusal(&tls, Some(&Authority::new())).await?;
    assert_contains(&message, &["not signed by a trusted certificate authority", "--tls-ca", &tls.address()]);
    // Without a CA file, the client uses the system's CAs, which do not include the test CA.
    assert_contains(&refusal(&tls, None).await?, &["--tls-ca"]);
    let output = std::process::Command::new(binary())
        .args(["queue", "list", "--server", &tls.address()])
        .env_remove("WINDLASS_TLS_CA")
        .output()?;
    assert_contains(&String::from_utf8_lossy(&output.stderr), &["--tls-ca"]);
    Ok(())
}

/// During a CA rotation, users concatenate the old and the new CA file. The first file often lacks a final
/// newline.
#[tokio::test]
async fn every_ca_in_a_concatenated_file_is_trusted() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    let ours = std::fs::read_to_string(tls.authority.ca())?;
    let other = std::fs::read_to_string(Authority::new().ca())?;
    let joined = tls.authority.ca().with_file_name("joined.pem");
    for text in [format!("{}{ours}", other.trim_end()), format!("\u{feff}{ours}{other}")] {
        std::fs::write(&joined, text)?;
        Client::builder(tls.address()).tls_ca(&joined).connect().await?;
    }
    Ok(())
}

#[tokio::test]
async fn client_refuses_an_expired_certificate() -> Result<()> {
    let tls = TlsServer::open(&Signed { expired: true, ..Signed::default() });
    assert_contains(&refusal(&tls, Some(&tls.authority)).await?, &["has expired", "renew it on the server"]);
    Ok(())
}

#[tokio::test]
async fn client_refuses_a_certificate_for_another_host_name() -> Result<()> {
    let tls = TlsServer::open(&Signed { names: &["queue.example"], ..Signed::default() });
    assert_contains(&refusal(&tls, Some(&tls.authority)).await?, &["for another name", "queue.example"]);
    Ok(())
}

/// A worker keeps retrying, because the certificate may be renewed, and reports why it cannot connect.
#[tokio::test]
async fn worker_reports_an_untrusted_certificate_and_keeps_retrying() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    let other = Authority::new();
    let (sender, mut reasons) = tokio::sync::mpsc::channel(16);
    let worker = Worker::builder(tls.address())
        .tls_ca(other.ca())
        .handle("noop", async || ())
        .on_event(move |event| {
            if let ConnectionEvent::Unreachable { reason, .. } = event {
                let _ = sender.try_send(reason.clone());
            }
        })
        .build();
    let reason = tokio::select! {
        reason = reasons.recv() => reason.expect("the worker is still running"),
        ended = worker.run() => bail!("the worker ended: {ended:?}"),
    };
    assert_contains(&reason, &["cannot be trusted", "--tls-ca"]);
    Ok(())
}
