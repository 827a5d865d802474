//! Checks that jobs, results, messages and idempotency keys pass between the Python package, the TypeScript
//! package and the Rust library. Each package has its own tests for everything else.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use windlass_tests::clients::{ready, root, run, virtual_environment};
use windlass_tests::process::Process;
use windlass_worker::{Client, Job, Message, Worker};

use crate::http::support::ApiServer;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The worker of each language serves the queue of that name.
const LANGUAGES: [&str; 3] = ["python", "typescript", "rust"];

#[derive(Deserialize)]
struct Greet {
    name: String,
}

#[derive(Deserialize)]
struct News {
    sender: String,
}

/// Installs both packages below `dir`, and starts a worker for each.
fn start_peers(dir: &Path, url: &str) -> Result<[Process; 2]> {
    for program in ["peer.py", "peer.mjs"] {
        std::fs::copy(root().join("tests/protocols/http/programs").join(program), dir.join(program))?;
    }
    let python = virtual_environment(&dir.join("venv"), &[&root().join("worker/python").to_string_lossy()])?;
    // The package is built in a copy, so that the test does not change the checkout.
    let package = dir.join("node_modules/windlass-queue");
    std::fs::create_dir_all(&package)?;
    let files = ["src", "build.js", "package.json", "package-lock.json", "tsconfig.json"];
    run(Command::new("cp")
        .arg("-r")
        .args(files)
        .arg(&package)
        .current_dir(root().join("worker/typescript")))?;
    run(Command::new("npm").args(["ci", "--no-audit", "--ignore-scripts"]).current_dir(&package))?;
    run(Command::new("npm").args(["run", "build"]).current_dir(&package))?;

    let start = |command: &mut Command| Process::spawn(command.current_dir(dir).env("WINDLASS_URL", url));
    Ok([
        start(Command::new(python).args(["-m", "windlass_queue", "peer:jobs"]))?,
        start(Command::new("node").arg("peer.mjs"))?,
    ])
}

async fn result_of(client: &Client, queue: &str, kind: &str, payload: Value) -> Result<Value> {
    let job = client.enqueue(Job::new(kind, &payload)?.queue(queue)).await?;
    Ok(client.wait(job.id, TIMEOUT).await?)
}

async fn check_jobs(client: &Client) -> Result<()> {
    for callee in LANGUAGES {
        let greeting = result_of(client, callee, "greet", json!({ "name": "世界" })).await?;
        assert_eq!(greeting, format!("{callee} greets 世界"));
        for caller in &LANGUAGES[..2] {
            let greeting = result_of(client, caller, "call", json!({ "queue": callee })).await?;
            assert_eq!(greeting, format!("{callee} greets {caller}"));
        }
    }
    Ok(())
}

async fn check_idempotency_keys(client: &Client) -> Result<()> {
    let (key, payload) = ("订单 7/é", json!({ "name": "once" }));
    client.subscribe("unserved-messages", ["unserved.*"]).await?;
    let from_python = result_of(client, "python", "use_key", json!({ "key": key })).await?;
    let from_typescript = result_of(client, "typescript", "use_key", json!({ "key": key })).await?;
    let job = client.enqueue(Job::new("greet", &payload)?.queue("unserved").idempotency_key(key)).await?;
    let message =
        client.publish_message(Message::new("unserved.topic", &payload)?.idempotency_key(key)).await?;

    assert!(job.duplicate);
    assert_eq!(from_python, json!([job.id.to_string(), message.id.to_string()]));
    assert_eq!(from_typescript, from_python);
    Ok(())
}

async fn check_messages(client: &Client, receipts: &mut mpsc::Receiver<String>) -> Result<()> {
    client.publish("news.rust", &json!({ "sender": "rust" })).await?;
    for sender in &LANGUAGES[..2] {
        result_of(client, sender, "announce", json!({})).await?;
    }
    let mut missing: BTreeSet<String> =
        LANGUAGES.iter().flat_map(|from| LANGUAGES.map(|to| format!("{from} to {to}"))).collect();
    while !missing.is_empty() {
        let receipt = tokio::time::timeout(TIMEOUT, receipts.recv()).await;
        let receipt = receipt.ok().flatten().with_context(|| format!("not delivered: {missing:?}"))?;
        assert!(missing.remove(&receipt), "unexpected or repeated: {receipt}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn jobs_messages_and_idempotency_keys_pass_between_all_three_languages() -> Result<()> {
    let (api, dir) = (ApiServer::open(), tempfile::tempdir()?);
    let url = format!("http://{}", api.server.http);
    let Some(_peers) = ready("the packages", start_peers(dir.path(), &url)) else { return Ok(()) };

    let (receipt_sender, mut receipts) = mpsc::channel(16);
    let news_sender = receipt_sender.clone();
    let peer = Worker::builder(api.server.address())
        .subscription("rust", ["news.*"])
        .handle(
            "greet",
            |greet: Greet| async move { Ok::<_, Infallible>(format!("rust greets {}", greet.name)) },
        )
        .handle("news.*", move |news: News| {
            let sender = news_sender.clone();
            async move { sender.send(format!("{} to rust", news.sender)).await }
        })
        .build()
        .start()?;
    let collector = Worker::builder(api.server.address())
        .queues(["receipts"])
        .handle("greet", move |greet: Greet| {
            let sender = receipt_sender.clone();
            async move { sender.send(greet.name).await }
        })
        .build()
        .start()?;

    let client = Client::connect(api.server.address()).await?;
    // A worker subscribes before it runs its first job, so the subscriptions exist after this step.
    check_jobs(&client).await?;
    check_idempotency_keys(&client).await?;
    check_messages(&client, &mut receipts).await?;
    peer.stop().await?;
    Ok(collector.stop().await?)
}
