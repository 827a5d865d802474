//! Tests that a damaged message of a stream fails only its readers.

use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_tests::api::Api;
use windlass_tests::http;
use windlass_tests::process::{Server, binary};

#[test]
#[ignore = "long"]
fn damaged_message_fails_its_readers_and_doctor_but_not_the_start() -> Result<()> {
    const MARK: &str = "this message will be damaged";
    let dir = tempfile::tempdir()?;
    let mut server = Server::start(dir.path(), &[])?;
    let api = Api::new(server.http);
    api.ok("PUT /streams/log", &json!({"topics": ["#"]}));
    // A message of this size stays in the journal, where its text can be found.
    for text in ["before", MARK, "after"] {
        api.ok("POST /publish/a", &json!([text, "x".repeat(100_000)]));
    }
    api.ok("POST /jobs", &json!({"kind": "plain"}));
    // A start replays and verifies the journal since the last checkpoint.
    let (filler, headers) = (vec![b'x'; 4 << 20], [("Content-Type", "text/plain")]);
    let has_checkpoint = |_: &u32| {
        let published = http::send(server.http, "POST", "/api/v1/publish/a", &headers, &filler);
        published.is_ok() && api.get("/overview")["store"]["checkpoints"] != 0
    };
    (0..200).find(has_checkpoint).context("there is no checkpoint")?;
    server.stop()?;
    let damage = |entry: std::fs::DirEntry| {
        let mut bytes = std::fs::read(entry.path()).ok()?;
        let at = memchr::memmem::find(&bytes, MARK.as_bytes())?;
        bytes[at] ^= 1;
        std::fs::write(entry.path(), bytes).ok()
    };
    std::fs::read_dir(dir.path().join("journal"))?
        .flatten()
        .find_map(damage)
        .context("the message is not found")?;
    let doctor = Command::new(binary()).arg("doctor").arg("--data-dir").arg(dir.path()).output()?;
    assert!(
        !doctor.status.success() && String::from_utf8_lossy(&doctor.stdout).contains(".journal"),
        "{doctor:?}"
    );

    server.restart()?;
    api.take("plain").ack(Value::Null);
    let page = api.get("/streams/log/messages?from=first");
    assert_eq!((&page["messages"][0]["payload"][0], &page["next"]), (&json!("before"), &json!(1)));
    let error = api.refused("GET /streams/log/messages?from=1", &Value::Null, "store_failed");
    assert!(error.contains(".journal") && error.contains("checksum"), "{error}");
    assert_eq!(api.get("/streams/log/messages?from=2")["messages"][0]["payload"][0], "after");
    Ok(())
}
