//! Tests the replacement of an access token while its jobs run.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use tokio::sync::{mpsc, watch};
use windlass_core::access::Role;
use windlass_core::requests::{AccessTokenSpec, ops};
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Client, Job, JobCtx, Worker};

use crate::access::support::{limited, make, post, server_with_tokens, spec};

const TIMEOUT: Duration = Duration::from_secs(30);

async fn revoke(server: &TestServer, token: &str) -> Result<()> {
    server.api().call(ops::RevokeToken { token: token.to_owned() }).await?;
    Ok(())
}

/// Waits until a worker that has presented no new token has lost its job.
async fn outlast_the_old_token() {
    tokio::time::sleep(Duration::from_millis(TestServer::config().lease_ms / 2 + 1_500)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_worker_and_waiting_client_continue_with_the_new_token_in_their_file() -> Result<()> {
    let (server, _) = server_with_tokens(false).await;
    let (address, file) = (server.native_addr().to_string(), tempfile::NamedTempFile::new()?);
    std::fs::write(&file, make(&server, spec("old", Role::Worker)).await?.secret)?;
    let ((started, mut starts), (open, gate)) = (mpsc::channel(8), watch::channel(false));
    let handler = move |_: JobCtx| {
        let (started, mut gate) = (started.clone(), gate.clone());
        async move {
            started.send(()).await?;
            gate.wait_for(|is_open| *is_open).await?;
            anyhow::Ok(7)
        }
    };
    let _worker = Worker::builder(&address).token_file(&file).handle("k", handler).build().start()?;
    let client = Client::builder(&address).token_file(&file)?.connect().await?;
    let job = client.enqueue(Job::of_kind("k").max_attempts(1)).await?;
    starts.recv().await;
    let rotate = async {
        std::fs::write(&file, make(&server, spec("new", Role::Worker)).await?.secret)?;
        revoke(&server, "old").await?;
        outlast_the_old_token().await;
        anyhow::Ok(open.send(true)?)
    };
    let (result, rotated) = tokio::join!(async { client.job(job.id).wait::<u32>(TIMEOUT).await }, rotate);
    assert_eq!((result?, rotated?), (7, ()));
    assert!(starts.is_empty(), "the job ran twice");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn http_worker_passes_only_from_an_ended_token_to_one_for_its_queues() -> Result<()> {
    let (server, _) = server_with_tokens(false).await;
    let old = make(&server, spec("old", Role::Worker)).await?.secret;
    let new = make(&server, limited("new", Role::Worker, &["mail"])).await?.secret;
    let other = make(&server, limited("other", Role::Worker, &["sms"])).await?.secret;
    let web = server.node().http_addr().expect("the port is enabled");
    post(web, &old, "/jobs", json!({"queue": "mail", "kind": "k", "max_attempts": 1}));
    let fetched = post(web, &old, "/fetch", json!({"queues": ["mail"], "wait_ms": 10_000})).json();
    let fetch = |token: &str, queue: &str| {
        let body = json!({"queues": [queue], "wait_ms": 0, "worker": fetched["worker"]});
        post(web, token, "/fetch", body).status
    };
    assert_eq!(fetch(&new, "mail"), 403, "the old token is still valid");
    revoke(&server, "old").await?;
    assert_eq!(fetch(&other, "sms"), 403);
    assert_eq!(fetch(&new, "mail"), 200);
    let job = &fetched["jobs"][0];
    let ack = post(
        web,
        &new,
        &format!("/jobs/{}/ack", job["id"].as_str().unwrap()),
        json!({"lease": job["lease"]}),
    );
    assert!(ack.status < 300, "{ack:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn alert_names_a_token_in_the_last_fifth_of_its_life() -> Result<()> {
    const DAY_MS: u64 = 86_400_000;
    let server = TestServer::start();
    make(&server, spec("admin", Role::Admin)).await?;
    make(&server, AccessTokenSpec { expires_in_ms: Some(10 * DAY_MS), ..spec("web", Role::Producer) })
        .await?;
    for (days, expected) in [(7, None), (2, Some("the access token web expires within 24 h")), (2, None)] {
        server.advance_ms(days * DAY_MS);
        let alerts = server.api().call(ops::GetAlerts { brief: true }).await?.alerts;
        assert_eq!(alerts.first().and_then(|alert| alert.text.split(';').next()), expected);
    }
    Ok(())
}
