//! Tests reservations. They belong to the job rather than to a connection and survive a restart. A job that
//! never reached its worker is requeued.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Value, json};
use windlass_tests::http;

use crate::faktory::peer::{Answer, Fixture, error, ok};

#[test]
fn reservation_outlives_its_connection_and_any_client_can_ack_or_fail_the_job() {
    let fixture = Fixture::start(&[]);
    let mut first = fixture.worker("w1");
    first.push("job-1-aaaa", &json!({}));
    first.push("job-2-aaaa", &json!({}));
    first.fetch("default");
    first.fetch("default");
    assert_eq!(first.ask("END"), Answer::Closed);
    let mut other = fixture.peer();
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(other.sets(), [0, 0, 0, 2]);
    other.ack("job-1-aaaa");
    other.ack("job-1-aaaa");
    assert_eq!(other.fail("job-2-aaaa"), ok());
    assert_eq!(other.sets(), [0, 1, 0, 0]);
    assert_eq!(other.info()["faktory"]["total_processed"], 2, "the second ACK is not counted");
    assert_eq!(other.fail("job-1-aaaa"), error("Job not found job-1-aaaa"));
    other.ack("never-heard-of");
}

/// After the server is killed, running jobs are not redelivered, and their workers can still report them.
#[test]
#[ignore = "long"]
fn reservations_survive_a_crash() -> Result<()> {
    let mut fixture = Fixture::start(&[]);
    let mut worker = fixture.worker("w1");
    for n in 0..3 {
        worker.push(&format!("job-{n}-aaaa"), &json!({ "retry": 4 }));
        worker.fetch("default");
    }
    let mut nameless = fixture.peer();
    nameless.push("job-3-aaaa", &json!({}));
    nameless.fetch("default");
    // Push another job to force a commit, which makes the preceding leases durable.
    nameless.push("job-4-aaaa", &json!({}));
    fixture.server.kill()?;
    fixture.server.restart()?;
    let mut worker = fixture.worker("w1");
    assert_eq!(worker.sets(), [0, 0, 0, 4]);
    assert_eq!(worker.fetch("default")["jid"], "job-4-aaaa");
    // Wait longer than a lease lasts without renewal.
    std::thread::sleep(Duration::from_secs(10));
    assert_eq!(worker.ask("FETCH default"), Answer::Null);
    worker.ack("job-0-aaaa");
    assert_eq!(worker.fail("job-1-aaaa"), ok());
    worker.ack("job-3-aaaa");
    assert_eq!(worker.sets(), [0, 1, 0, 2]);
    fixture.server.stop()
}

/// Otherwise the end of the new connection's token would release those jobs, although they are still running.
#[test]
fn connection_without_a_wid_does_not_inherit_the_jobs_of_one_before_a_restart() -> Result<()> {
    let mut fixture = Fixture::start(&[]);
    let mut holders = Vec::new();
    for n in 0..2 {
        let (mut nameless, id) = (fixture.peer(), format!("01890a5d-ac96-774b-bcce-b302099a805{n}"));
        nameless.push(&id, &json!({}));
        nameless.fetch("default");
        let (_, job) = http::get(fixture.server.http, &format!("/api/v1/jobs/{id}"))?;
        holders.push(serde_json::from_str::<Value>(&job)?["attempts"][0]["worker"].take());
        fixture.server.stop()?;
        fixture.server.restart()?;
    }
    assert_ne!(holders[0], holders[1]);
    Ok(())
}

/// Shuts down while one worker is blocked in `FETCH` and another is running a job.
#[test]
fn shutdown_keeps_reservations_and_ends_blocked_fetches() -> Result<()> {
    let mut fixture = Fixture::start(&[]);
    let mut worker = fixture.worker("w1");
    worker.push("job-1-aaaa", &json!({}));
    worker.fetch("default");
    let mut waiting = fixture.peer();
    waiting.send("FETCH default");
    std::thread::sleep(Duration::from_millis(100));
    let begun = Instant::now();
    fixture.server.stop()?;
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
    assert!(matches!(waiting.answer(), Answer::Null | Answer::Closed));
    fixture.server.restart()?;
    let mut worker = fixture.worker("w1");
    assert_eq!(worker.sets(), [0, 0, 0, 1]);
    worker.ack("job-1-aaaa");
    assert_eq!(worker.sets(), [0, 0, 0, 0]);
    Ok(())
}

/// A client that disconnects while blocked in `FETCH` gets no job.
#[test]
fn client_that_disconnects_during_a_fetch_gets_no_job() {
    let fixture = Fixture::start(&[]);
    let mut other = fixture.peer();
    for round in 0..20 {
        let mut gone = fixture.worker("w1");
        gone.send("FETCH default");
        std::thread::sleep(Duration::from_millis(20));
        drop(gone);
        let jid = format!("job-{round:04}-a");
        other.push(&jid, &json!({}));
        assert_eq!(other.fetch("default")["jid"], json!(jid));
        other.ack(&jid);
    }
    assert_eq!(other.info()["faktory"]["total_failures"], 0);
}

/// If a client dies with the job unread in its socket, the server sees a TCP reset and redelivers the job at
/// once.
#[test]
fn job_is_requeued_if_the_client_dies_before_reading_it() {
    let fixture = Fixture::start(&[]);
    let mut other = fixture.peer();
    for round in 0..20 {
        let jid = format!("job-{round:04}-a");
        other.push(&jid, &json!({}));
        let mut killed = fixture.peer();
        killed.send("FETCH default");
        // Wait for the response but leave it unread, so that closing the socket sends a TCP reset.
        let mut byte = [0];
        while killed.stream.peek(&mut byte).unwrap_or(0) == 0 {
            std::thread::sleep(Duration::from_millis(1));
        }
        drop(killed);
        assert_eq!(other.fetch("default")["jid"], json!(jid));
        other.ack(&jid);
    }
    assert_eq!(other.info()["faktory"]["total_failures"], 0, "no attempt was used");
}

/// If the client closes its socket while a job is being sent to it, the server sees the FIN first and a TCP
/// reset one round trip later. A half-close reproduces that order.
#[test]
fn job_is_requeued_if_the_client_closes_the_connection_while_the_job_is_in_transit() -> Result<()> {
    let fixture = Fixture::start(&[]);
    let mut other = fixture.peer();
    other.push("job-1-aaaa", &json!({}));
    let mut gone = fixture.peer();
    gone.send("FETCH default");
    gone.stream.peek(&mut [0])?;
    gone.stream.shutdown(std::net::Shutdown::Write)?;
    std::thread::sleep(Duration::from_millis(10));
    drop(gone);
    assert_eq!(other.fetch("default")["jid"], json!("job-1-aaaa"));
    Ok(())
}

#[test]
fn ack_and_fail_affect_only_the_fetched_job_if_two_queues_share_a_job_id() -> Result<()> {
    use windlass_tests::http;

    let id = "01890a5d-ac96-774b-bcce-b302099a8057";
    for wids in [["w1", "w2"], ["w1", "w1"]] {
        let fixture = Fixture::start(&[]);
        for queue in ["billing", "shipping"] {
            http::post(
                fixture.server.http,
                "/api/v1/jobs",
                &json!({"queue": queue, "kind": "k", "id": id}).to_string(),
            )?;
        }
        let [mut billing, mut shipping] = wids.map(|wid| fixture.worker(wid));
        let (first, second) = (billing.fetch("billing"), shipping.fetch("shipping"));
        shipping.ack(second["jid"].as_str().expect("a jid"));
        assert_eq!(billing.fail(first["jid"].as_str().expect("a jid")), ok());
        for (queue, state) in [("billing", "retrying"), ("shipping", "succeeded")] {
            let (_, job) = http::get(fixture.server.http, &format!("/api/v1/jobs/{id}?queue={queue}"))?;
            assert_eq!(serde_json::from_str::<serde_json::Value>(&job)?["state"], state, "{wids:?}");
        }
    }
    Ok(())
}
