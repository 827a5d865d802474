//! Tests `BEAT` and the recovery of jobs from dead workers.

use std::time::{Duration, Instant};

use serde_json::json;
use windlass_tests::api::Api;

use crate::faktory::peer::{Answer, Fixture, Peer, error, ok};

fn beat(peer: &mut Peer, more: &str) -> Answer {
    peer.ask(&format!("BEAT {{\"wid\":\"w1\"{more}}}"))
}

#[test]
fn beat_returns_quiet_or_terminate_and_never_reverts_to_an_earlier_state() {
    let fixture = Fixture::start(&[]);
    let (mut worker, mut other) = (fixture.worker("w1"), fixture.peer());
    assert_eq!(beat(&mut worker, ",\"rss_kb\":1234"), ok());
    assert_eq!(beat(&mut other, ""), ok(), "any connection may send BEAT for a worker");
    assert_eq!(beat(&mut worker, ",\"current_state\":\"\""), ok());
    let state = |state: &str| Answer::Bulk(format!("{{\"state\":\"{state}\"}}"));
    assert_eq!(beat(&mut worker, ",\"current_state\":\"quiet\""), state("quiet"));
    worker.push("job-1-aaaa", &json!({}));
    let begun = Instant::now();
    assert_eq!(worker.ask("FETCH default"), Answer::Null, "a quiet worker gets no jobs");
    assert!(begun.elapsed() > Duration::from_millis(1_900));
    assert_eq!(beat(&mut worker, ",\"current_state\":\"terminate\""), state("terminate"));
    assert_eq!(beat(&mut worker, ""), state("terminate"));
    assert_eq!(other.fetch("default")["jid"], "job-1-aaaa");
    assert_eq!(other.ask("BEAT {\"wid\":\"nobody\"}"), error("Unknown worker nobody"));
    assert_eq!(other.ask("BEAT {}"), error("invalid BEAT {}"));
}

#[test]
fn limit_of_an_operator_applies_to_all_connections_of_a_process() {
    let fixture = Fixture::start(&[]);
    let (mut first, mut second) = (fixture.worker("w1"), fixture.worker("w1"));
    Api::new(fixture.server.http).ok("PUT /workers/w1/limit", &json!({"concurrency": 1}));
    first.push("job-1-aaaa", &json!({}));
    first.push("job-2-aaaa", &json!({}));
    first.fetch("default");
    assert_eq!(second.ask("FETCH default"), Answer::Null);
    first.ack("job-1-aaaa");
    assert_eq!(second.fetch("default")["jid"], "job-2-aaaa");
}

/// Fetches until the job `jid` is delivered, and returns how long that took.
fn time_until_delivered(peer: &mut Peer, jid: &str, longest: Duration) -> Duration {
    let begun = Instant::now();
    loop {
        match peer.ask("FETCH default") {
            Answer::Null => assert!(begun.elapsed() < longest, "{jid} was not redelivered in time"),
            got => {
                assert_eq!(got.json()["jid"], jid);
                return begun.elapsed();
            }
        }
    }
}

/// A killed worker process loses all its connections at once. Its jobs are redelivered after one beat
/// interval plus five seconds, without a retry delay. A worker that reconnects in time keeps its jobs.
#[test]
#[ignore = "long"]
fn jobs_of_a_killed_worker_are_redelivered() {
    let fixture = Fixture::start(&[]);
    let (mut worker, second, mut other) = (fixture.worker("w1"), fixture.worker("w1"), fixture.peer());
    worker.push("job-1-aaaa", &json!({ "retry": 3 }));
    worker.fetch("default");
    beat(&mut worker, "");
    beat(&mut worker, "");
    drop((worker, second));
    std::thread::sleep(Duration::from_secs(5));
    let mut back = fixture.worker("w1");
    assert_eq!(other.ask("FETCH default"), Answer::Null);
    std::thread::sleep(Duration::from_secs(8));
    assert_eq!(other.sets(), [0, 0, 0, 1], "the reconnected worker keeps its job");
    assert_eq!(beat(&mut back, ""), ok());
    beat(&mut back, "");
    drop(back);
    let took = time_until_delivered(&mut other, "job-1-aaaa", Duration::from_secs(20));
    println!("the job of a killed worker was redelivered after {took:?}");
    assert!(took < Duration::from_secs(14), "{took:?}");
    other.ack("job-1-aaaa");
    assert_eq!(other.sets(), [0, 0, 0, 0]);
}

/// After a minute, a worker that has stopped sending `BEAT` is declared lost, and a 60 s reservation expires.
/// A worker that opens one connection per command and never sends `BEAT` keeps its job.
#[test]
#[ignore = "long"]
fn jobs_are_reclaimed_after_a_minute_without_beat_or_when_their_reservation_expires() {
    let fixture = Fixture::start(&[]);
    let mut other = fixture.peer();
    for (jid, more) in [
        ("job-1-aaaa", json!({})),
        ("job-2-aaaa", json!({ "reserve_for": 1, "retry": 2 })),
        ("job-3-aaaa", json!({})),
        ("job-4-aaaa", json!({})),
    ] {
        other.push(jid, &more);
    }
    let mut silent = fixture.worker("w1");
    silent.fetch("default");
    beat(&mut silent, "");
    let begun = Instant::now();
    other.fetch("default");
    let mut brief = fixture.worker("w2");
    assert_eq!(brief.fetch("default")["jid"], "job-3-aaaa");
    drop(brief);
    // This worker closes with `END`, so the closed connection must not count as a crash.
    let mut polite = fixture.worker("w3");
    assert_eq!(polite.fetch("default")["jid"], "job-4-aaaa");
    assert_eq!(polite.ask("END"), Answer::Closed);
    std::thread::sleep(Duration::from_secs(55));
    assert_eq!(other.sets(), [0, 0, 0, 4], "all jobs stay reserved for the first minute");
    let took = time_until_delivered(&mut other, "job-1-aaaa", Duration::from_secs(20));
    assert!(begun.elapsed() > Duration::from_secs(59), "{took:?}");
    assert_eq!(silent.answer(), Answer::Closed, "the silent worker's connection is closed");
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(other.sets(), [0, 1, 0, 3], "the expired reservation counts as a failure");
    let requeue = r#"MUTATE {"cmd":"requeue","target":"retries","filter":{"jids":["job-2-aaaa"]}}"#;
    assert_eq!(other.ask(requeue), ok());
    let failure = other.fetch("default")["failure"].clone();
    assert_eq!((&failure["errtype"], &failure["remaining"]), (&json!("ReservationExpired"), &json!(2)));
    other.ack("job-3-aaaa");
    other.ack("job-4-aaaa");
    assert_eq!(other.sets(), [0, 0, 0, 2], "workers that never beat can still acknowledge");
}
