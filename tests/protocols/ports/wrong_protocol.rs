//! Tests that a client gets a clear error if it uses TLS on a plain port, plain text on a TLS port, or the
//! wrong protocol.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use windlass_tests::certs::{Authority, Signed, TlsServer};
use windlass_tests::http;
use windlass_tests::process::Server;
use windlass_worker::{Client, Error};

const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn plaintext_client_on_a_tls_port_gets_a_hint_to_use_tls() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    match Client::connect(tls.server.address()).await {
        Err(Error::Refused(error)) => ensure!(error.message.contains("tls://"), "{error}"),
        other => bail!("{other:?}"),
    }
    // The error arrives even though the server does not read the whole request.
    let body = vec![b'x'; 30_000];
    let answer = http::send(tls.server.http, "POST", "/api/v1/jobs", &[], &body)?;
    ensure!(answer.status == 400 && answer.body.contains("this port speaks TLS"), "{answer:?}");
    Ok(())
}

/// Both sides would wait for each other: a Faktory client waits for the server's greeting, and a TLS server
/// waits for the client's hello.
#[test]
fn plaintext_faktory_client_on_a_tls_port_gets_an_error_before_it_times_out() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    let stream = TcpStream::connect(tls.server.faktory)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let begun = Instant::now();
    let mut lines = BufReader::new(stream).lines();
    let greeting = lines.next().transpose()?.unwrap_or_default();
    ensure!(
        begun.elapsed() < Duration::from_secs(5),
        "the greeting must arrive before the clients' 5 s timeout"
    );
    let error = lines.next().transpose()?.unwrap_or_default();
    ensure!(greeting.starts_with("+HI "), "{greeting}");
    ensure!(error.starts_with("-ERR") && error.contains("tcp+tls://"), "{error}");
    ensure!(lines.next().is_none(), "the connection must close after the error");
    Ok(())
}

/// A client on the port of another protocol gets an error in its own protocol.
#[tokio::test]
async fn client_on_the_wrong_port_of_a_tls_server_gets_an_error_that_names_the_right_port() -> Result<()> {
    let tls = TlsServer::open(&Signed::default());
    for (port, name) in [(tls.server.native, "native"), (tls.server.faktory, "faktory")] {
        let answer = http::send(port, "GET", "/", &[], &[])?;
        let expected = format!("this is the {name} port of Windlass; HTTP is on 7420");
        ensure!(answer.status == 400 && answer.body.contains(&expected), "{answer:?}");
    }
    let ca = tls.authority.ca();
    for (port, name) in [(tls.server.http, "HTTP"), (tls.server.faktory, "Faktory")] {
        let expected = format!("this is the {name} port; the native one is 7421 by default");
        for client in [
            Client::builder(port.to_string()),
            Client::builder(format!("tls://localhost:{}", port.port())).tls_ca(&ca),
        ] {
            let Err(error) = client.give_up_after(Duration::from_secs(1)).connect().await else {
                bail!("taken")
            };
            ensure!(error.to_string().contains(&expected), "{error}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn server_without_tls_gives_a_hint_to_clients_that_use_tls_or_the_wrong_port() -> Result<()> {
    let data = tempfile::tempdir()?;
    let server = Server::start(data.path(), &[])?;
    let authority = Authority::new();
    let client = Client::builder(format!("tls://{}", server.native)).tls_ca(authority.ca());
    match client.connect().await {
        Err(Error::Untrusted { reason, .. }) => {
            ensure!(reason.contains("does not use TLS") && reason.contains("7421"), "{reason}");
        }
        other => bail!("{other:?}"),
    }
    let faktory = Client::builder(server.faktory.to_string()).give_up_after(Duration::from_secs(1));
    let Err(error) = faktory.connect().await else { bail!("taken") };
    ensure!(error.to_string().contains("this is the Faktory port; the native one is 7421"), "{error}");
    // A Faktory client on the native port sends nothing, because it waits for a greeting.
    let mut silent = TcpStream::connect(server.native)?;
    silent.set_read_timeout(Some(TIMEOUT))?;
    let mut output = Vec::new();
    silent.read_to_end(&mut output)?;
    ensure!(String::from_utf8_lossy(&output).contains("the Faktory port (7419"), "{output:?}");
    // A server without TLS must not send HSTS.
    let page = http::send(server.http, "GET", "/api/v1/queues", &[], &[])?;
    ensure!(page.status == 200 && page.header("strict-transport-security").is_empty(), "{page:?}");
    // A TLS handshake on the plain HTTP port gets an HTTP error.
    let hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    let mut stream = TcpStream::connect(server.http)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(hello)?;
    let mut answer = String::new();
    let _ = stream.read_to_string(&mut answer);
    ensure!(answer.starts_with("HTTP/1.1 400"), "{answer}");
    Ok(())
}
