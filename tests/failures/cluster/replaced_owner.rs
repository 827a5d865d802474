//! Goal: an owner that was replaced without noticing does not tell a client that its job or lease is gone.
//! Method: the owner is cut off from the database and has no gossip, so it keeps serving its old state.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use windlass_core::id::{JobId, QueueName};
use windlass_core::wire::{ClientFrame, LeaseRef, Outcome, Report, Token, Verdict};
use windlass_tests::api::{Api, text};
use windlass_tests::postgres::Postgres;
use windlass_tests::process::Server;
use windlass_tests::wait::until;

use super::cut_off::{cut, fragile_url};
use super::fleet::Fleet;
use super::namespaces::TIMEOUT;
use super::raw::Native;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn replaced_owner_asks_for_a_retry_instead_of_denying_the_jobs_of_its_successor() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let (url, dir) = (fragile_url(&postgres)?, tempfile::tempdir()?);
    let fleet = Fleet::over(postgres, &url, &["a"], true, &[])?;
    let b = Server::start(dir.path(), &["--store", &fleet.postgres.url(), "--name", "b"])?;
    let (old, new) = (Api::new(fleet.nodes["a"].http), Api::new(b.http));
    old.refused("GET /jobs/00000000-0000-7000-8000-000000000000", &json!(null), "not_found");
    cut(&fleet.postgres)?;
    fleet.wait_for_new_owner("a", TIMEOUT).await?;
    new.until("/cluster", |view| view["shards"][0]["owner"] == "b");
    new.ok("POST /jobs", &json!({"kind": "k", "max_attempts": 1}));
    let job = new.fetch(json!({"wait_ms": 10_000, "lease_ms": 600_000})).remove(0);
    let (path, lease) = (job.path(), text(&job.job["lease"]));
    for (route, body) in [
        ("POST /heartbeat".to_owned(), json!({"leases": [{"id": job.job["id"], "lease": lease}]})),
        ("POST /reports".to_owned(), json!({"reports": [{"id": job.job["id"], "lease": lease, "ack": {}}]})),
        ("POST /jobs/wait".to_owned(), json!({"jobs": [{"id": job.job["id"]}], "timeout_ms": 1})),
        (format!("POST {path}/ack"), json!({"lease": lease})),
        (format!("POST {path}/progress"), json!({"lease": lease, "percent": 5})),
        (format!("PUT {path}/steps/a"), json!({"lease": lease, "value": 1})),
        (format!("POST {path}/signals/a"), json!(1)),
        (format!("GET {path}/wait"), json!(null)),
    ] {
        let answer = old.answer(&route, &body);
        ensure!(
            answer.body.contains("unavailable") && answer.body.contains("still the owner"),
            "{route}: {}",
            answer.body
        );
    }
    // A native worker gets no answer for a lease that the node does not know, because it would stop the job.
    let token = Token { epoch: fleet.owner()?.1, delivery: 1 };
    let (queue, id) = (QueueName::default(), JobId([1; 16]));
    let outcomes = vec![Outcome { queue: queue.clone(), id, token, verdict: Verdict::Done(None) }];
    let frames = [
        ClientFrame::Resume(vec![LeaseRef { queue, id, token }]),
        ClientFrame::Report(Report { request: 1, outcomes }),
    ];
    for frame in frames {
        let is_answered = |node| Native::open_as_worker(node)?.is_answered(&frame, Duration::from_secs(2));
        ensure!(!is_answered(fleet.nodes["a"].native)?, "{frame:?}");
        until("the owner answers", TIMEOUT, async || is_answered(b.native).unwrap_or(false)).await?;
    }
    job.ack(json!(null));
    new.refused(&format!("POST {path}/ack"), &json!({"lease": lease}), "stale_lease");
    Ok(())
}
