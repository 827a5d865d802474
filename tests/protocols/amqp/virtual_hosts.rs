//! Tests third-party clients in virtual hosts, on one server and through a node that is not the owner.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use windlass_tests::api::{Api, text};
use windlass_tests::certs::{Authority, Signed};
use windlass_tests::clients::run;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, binary};
use windlass_tests::wait::until;

use super::{Python, server};

#[test]
#[ignore = "installs third-party clients"]
fn celery_applications_in_two_virtual_hosts_never_see_each_others_tasks() -> Result<()> {
    let Some(python) = Python::prepare() else { return Ok(()) };
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp/clients");
    let (data, done) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (mut server, port) = server(data.path())?;
    for name in ["shop", "blog"] {
        let path = format!("/api/v1/namespaces/{name}");
        let headers = [("Content-Type", "application/json")];
        let created = windlass_tests::http::send(server.http, "PUT", &path, &headers, b"{}")?;
        ensure!(created.status < 300, "{}", created.body);
    }
    let mut celery = python.command();
    celery
        .arg(scripts.join("with_virtual_hosts.py"))
        .arg(format!("amqp://127.0.0.1:{port}"))
        .arg(done.path());
    run(celery.current_dir(&scripts))?;
    server.stop()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "installs third-party clients"]
async fn pika_works_over_tls_in_a_virtual_host_that_another_node_owns() -> Result<()> {
    let (Some(python), Some(postgres)) = (Python::prepare(), Postgres::start()?) else { return Ok(()) };
    let (authority, dir, url) = (Authority::new(), tempfile::tempdir()?, postgres.url());
    authority.sign(&Signed::default());
    let tls = authority.flags();
    let start = |name| {
        let flags = ["--store", &url, "--name", name, "--amqp", "127.0.0.1:0"];
        Server::start(
            dir.path(),
            &flags.into_iter().chain(tls.iter().map(String::as_str)).collect::<Vec<_>>(),
        )
    };
    let (a, b) = (start("a")?, start("b")?);
    let windlass = |args: &[&str]| {
        run(Command::new(binary())
            .args(args)
            .args(["--server", &a.address(), "--tls-ca"])
            .arg(authority.ca()))
    };
    windlass(&["namespace", "create", "shop"])?;
    windlass(&["namespace", "pin", "shop", "--node", "a"])?;
    let is_on_a = async || windlass(&["namespace", "list"]).is_ok_and(|list| list.contains("a (pin: a)"));
    until("node a owns the namespace", Duration::from_secs(90), is_on_a).await?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("protocols/amqp/clients/with_pika.py");
    let url = format!("amqps://127.0.0.1:{}/shop", b.amqp.context("no AMQP port")?.port());
    run(python.command().arg(script).arg(url).env("SSL_CERT_FILE", authority.ca()))?;
    ensure!(windlass(&["queue", "list", "--namespace", "shop"])?.contains("kept"));
    ensure!(!windlass(&["queue", "list"])?.contains("kept"));
    Ok(())
}

#[test]
fn asserting_a_virtual_host_creates_it_only_for_an_administrator() -> Result<()> {
    let data = tempfile::tempdir()?;
    let (mut server, _) = server(data.path())?;
    let api = Api::new(server.http);
    let admin = api.ok("POST /cluster/tokens", &json!({"name": "a", "role": "admin"}))["secret"].take();
    let as_admin = api.with_token(text(&admin));
    let producer =
        as_admin.ok("POST /cluster/tokens", &json!({"name": "p", "role": "producer"}))["secret"].take();
    for (token, host, status) in
        [(&producer, "%2F", 204), (&producer, "shop", 403), (&admin, "shop", 201), (&producer, "shop", 204)]
    {
        let headers = [("Authorization", &*format!("Bearer {}", text(token)))];
        let answer =
            windlass_tests::http::send(server.http, "PUT", &format!("/api/vhosts/{host}"), &headers, b"")?;
        assert_eq!(answer.status, status, "{host}: {}", answer.body);
    }
    server.stop()
}
