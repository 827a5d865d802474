//! Goal: the next owner shows the failures and the history of the previous one. Method: the owner is killed
//! after it has stored both.

use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};
use windlass_tests::http::post;
use windlass_tests::wait::until_blocking;

use crate::cluster::fleet::Fleet;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the dead jobs and the attempts of the first failure in the last hour.
fn first_failure(fleet: &Fleet, node: &str) -> Option<Value> {
    let list: Value =
        serde_json::from_str(&fleet.get(node, "/api/v1/failures?range_ms=3600000").ok()?.1).ok()?;
    Some(json!([list["failures"][0]["dead"], list["failures"][0]["attempts"]]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failures_and_history_survive_a_fail_over() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["n1", "n2"], false)? else { return Ok(()) };
    let (owner, _) = fleet.owner()?;
    let http = fleet.node(&owner).http;
    for n in 0..3 {
        post(http, "/api/v1/jobs", r#"{"kind":"k"}"#)?;
        let job = &serde_json::from_str::<Value>(&post(http, "/api/v1/fetch", "{}")?.1)?["jobs"][0];
        let report = json!({"lease": job["lease"], "outcome": "dead", "error": format!("row {n} is locked")});
        post(
            http,
            &format!("/api/v1/jobs/{}/fail", job["id"].as_str().unwrap_or_default()),
            &report.to_string(),
        )?;
    }
    let wait_for_failure = |fleet: &Fleet, node: &str| {
        until_blocking("three dead jobs and attempts", TIMEOUT, || {
            first_failure(fleet, node).filter(|found| *found == json!([3, 3]))
        })
    };
    wait_for_failure(&fleet, &owner);
    // An annotation is confirmed once the current minute is stored.
    assert_eq!(post(http, "/api/v1/annotations", r#"{"text":"deploy"}"#)?.0, 201);
    fleet.node(&owner).kill()?;
    let (next, _) = fleet.wait_for_new_owner(&owner, TIMEOUT).await?;
    wait_for_failure(&fleet, &next);
    Ok(())
}
