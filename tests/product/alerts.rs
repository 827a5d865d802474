//! Tests alerts and their messages on a complete server, with a receiver on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use serde_json::{Value, json};
use windlass_tests::api::{TIMEOUT, text};

use crate::workflows::ApiServer;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// A request that has no response yet.
struct Posted {
    head: String,
    body: Value,
    stream: TcpStream,
}

impl Posted {
    fn read(stream: TcpStream) -> Option<Posted> {
        let (mut reader, mut head) = (BufReader::new(&stream), String::new());
        while reader.read_line(&mut head).ok()? > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let body = serde_json::from_reader(reader.take(length.unwrap_or(0))).unwrap_or_default();
        Some(Posted { head, body, stream })
    }

    /// Responds, and returns the state and the code of each alert.
    fn respond(mut self, status: u16) -> Vec<String> {
        self.stream
            .write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: 2\r\n\r\nok").as_bytes())
            .expect("the server waits");
        let alerts = self.body["alerts"].as_array().into_iter().flatten();
        alerts.map(|alert| format!("{} {}", text(&alert["state"]), text(&alert["code"]))).collect()
    }
}

fn with_receiver(flag: &str) -> (ApiServer, mpsc::Receiver<Posted>) {
    let (listener, (sender, requests)) =
        (TcpListener::bind("127.0.0.1:0").expect("a port"), mpsc::sync_channel(16));
    let url = format!("http://{}/secret?a=1", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        listener.incoming().flatten().filter_map(Posted::read).all(|it| sender.send(it).is_ok())
    });
    (ApiServer::with(&["--test", flag, &url]), requests)
}

/// Lets time pass until a message arrives.
fn next(api: &ApiServer, requests: &mpsc::Receiver<Posted>) -> Posted {
    let message = (0..600).find_map(|_| {
        api.advance(MINUTE_MS / 3);
        requests.recv_timeout(Duration::from_millis(100)).ok()
    });
    message.expect("a message")
}

pub(crate) fn keys(api: &ApiServer) -> Value {
    let status = api.until("/alerts/status", |status| status["complete"] == true);
    status["alerts"].as_array().expect("a list").iter().map(|alert| alert["key"].clone()).collect()
}

fn kill_jobs(api: &ApiServer, count: usize, kind: &str) {
    kill_jobs_with(api, count, kind, "broken");
}

fn kill_jobs_with(api: &ApiServer, count: usize, kind: &str, error: &str) {
    api.ok("POST /jobs/batch", &json!({"jobs": vec![json!({"kind": kind, "max_attempts": 1}); count]}));
    let mut left = count;
    while left > 0 {
        let jobs = api.fetch(json!({"count": 100}));
        let reports =
            jobs.iter().map(|it| it.with_lease(json!({"id": it.job["id"], "fail": {"error": error}})));
        api.ok("POST /reports", &json!({"reports": Value::from_iter(reports)}));
        left -= jobs.len();
    }
}

#[test]
fn dead_jobs_give_one_message_and_one_end_across_a_refusal() {
    let (api, requests) = with_receiver("--alert-url");
    kill_jobs(&api, 1_000, "k");
    let hanging = next(&api, &requests);
    api.running_job("other", json!({})).ack(Value::Null);
    assert!(hanging.head.starts_with("POST /secret?a=1 "), "{}", hanging.head);
    assert!(text(&hanging.body["text"]).contains("error: 1000` <http://127.0.0.1:"), "{}", hanging.body);
    hanging.respond(500);
    let alerts = api.until("/alerts", |alerts| alerts[0]["code"] == "server").to_string();
    assert!(alerts.contains("alert_url") && !alerts.contains("secret"), "{alerts}");
    assert_eq!(next(&api, &requests).respond(200), ["began failure"]);
    api.until("/alerts", |alerts| alerts[0]["code"] == "failure");
    api.post("/queues/default/dead/delete");
    assert_eq!(next(&api, &requests).respond(200), ["ended failure"]);
}

/// Accepts messages until one has these words. Each must be about the same key.
fn until_text(api: &ApiServer, requests: &mpsc::Receiver<Posted>, words: &str) {
    let found = (0..3).any(|_| {
        let posted = next(api, requests);
        assert_eq!(posted.body["alerts"][0]["key"], "failure:default:send");
        let is_found = text(&posted.body["text"]).contains(words);
        posted.respond(200);
        is_found
    });
    assert!(found, "no message has {words:?}");
}

#[test]
fn new_cause_is_sent_and_the_end_says_that_the_jobs_are_still_dead() {
    let (api, requests) = with_receiver("--alert-url");
    kill_jobs_with(&api, 1, "send", "address rejected");
    until_text(&api, &requests, "address rejected; dead jobs of this kind, with any error: 1");
    kill_jobs_with(&api, 200, "send", "authentication failed");
    until_text(&api, &requests, "authentication failed; dead jobs of this kind, with any error: 201");
    api.advance(26 * HOUR_MS);
    until_text(
        &api,
        &requests,
        "without a repair: `jobs of send have stopped dying in queue default; still dead: 201",
    );
}

#[test]
fn rejected_message_is_replaced_and_does_not_block_the_next() {
    let (api, requests) = with_receiver("--alert-url");
    kill_jobs(&api, 1, "k");
    for _ in 0..2 {
        assert_eq!(next(&api, &requests).respond(400), ["began failure"]);
    }
    let short = requests.recv_timeout(TIMEOUT).unwrap();
    assert!(text(&short.body["text"]).contains("1 began and 0 ended"), "{}", short.body);
    short.respond(200);
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "unserved"}));
    assert_eq!(next(&api, &requests).respond(200), ["began no_worker"]);
}

#[test]
fn healthy_week_gives_no_message() {
    let (api, requests) = with_receiver("--alert-url");
    api.ok("PUT /schedules/s", &json!({"cron": "0 */6 * * *", "kind": "k"}));
    for _ in 0..28 {
        let due = api.get("/schedules/s")["next"][0].as_u64().unwrap();
        api.advance(due.saturating_sub(api.get("/time")["now_ms"].as_u64().unwrap()));
        api.take("k").ack(Value::Null);
        api.running_job("mail", json!({})).report("fail", json!({"error": "busy", "retry_in_ms": 0}));
        api.take("mail").ack(Value::Null);
    }
    api.ok("POST /jobs", &json!({"kind": "k", "queue": "unserved"}));
    assert_eq!(next(&api, &requests).body["alerts"][0]["key"], "no_worker:unserved");
}

#[test]
fn server_pings_and_reports_the_result_of_a_test() {
    let (api, requests) = with_receiver("--ping-url");
    assert!(requests.recv_timeout(TIMEOUT).unwrap().head.starts_with("GET /secret"));
    assert!(api.refused("POST /alerts/test", &json!({}), "conflict").contains("--alert-url"));
    let (api, requests) = with_receiver("--alert-url");
    std::thread::spawn(move || [404, 200].map(|status| requests.recv().unwrap().respond(status)));
    assert!(api.refused("POST /alerts/test", &json!({}), "conflict").contains("404 Not Found: ok"));
    api.post("/alerts/test");
}

#[test]
fn flood_of_dead_jobs_hides_no_earlier_failure() {
    let api = ApiServer::new();
    kill_jobs(&api, 1, "first");
    assert_eq!(keys(&api).as_array().unwrap().len(), 1);
    kill_jobs(&api, 300, "second");
    assert_eq!(keys(&api), json!(["failure:default:first", "failure:default:second"]));
    api.until("/alerts", |alerts| {
        text(&alerts[0]["text"]).ends_with("dead jobs of this kind, with any error: 1")
    });
    api.advance(26 * HOUR_MS);
    assert_eq!(keys(&api), json!([]));
}

#[test]
fn rules_survive_a_restart() {
    let mut api = ApiServer::with(&[]);
    api.ok("PUT /queues/off/alerts", &json!({"off": true}));
    api.server.kill().unwrap();
    api.server.restart().unwrap();
    assert_eq!(api.get("/alerts/status")["rules"]["queues"]["off"]["off"], true);
}

#[test]
fn rules_apply_for_their_time() {
    let api = ApiServer::new();
    for queue in ["off", "silent", "slow"] {
        api.ok("POST /jobs", &json!({"kind": "k", "queue": queue}));
    }
    api.ok("PUT /queues/off/alerts", &json!({"off": true}));
    api.ok("PUT /queues/slow/alerts", &json!({"max_wait_ms": HOUR_MS}));
    api.ok("POST /alerts/silence", &json!({"key": "no_worker:silent", "for_ms": HOUR_MS}));
    api.refused("POST /alerts/silence", &json!({"key": "silent", "for_ms": 1}), "invalid");
    assert_eq!([api.get("/alerts"), api.get("/overview")["problems"].take()], [json!([]), json!([])]);
    api.advance(2 * HOUR_MS);
    api.until("/alerts", |alerts| alerts[1].is_object());
    assert_eq!(keys(&api), json!(["no_worker:silent", "no_worker:slow"]));
}

#[test]
fn failure_without_dead_jobs_has_its_true_time() {
    let api = ApiServer::new();
    let before = api.get("/time")["now_ms"].as_u64();
    api.running_job("k", json!({})).report("fail", json!({"error": "busy", "retry_in_ms": 0}));
    api.take("k").ack(Value::Null);
    let list = api.until("/failures?range_ms=86400000", |list| list["failures"][0].is_object());
    assert!(list["failures"][0]["last_at"].as_u64() >= before, "{list}");
}

#[test]
fn job_events_without_any_binding_raise_an_alert() {
    let api = ApiServer::new();
    api.ok("PUT /queues/default/events", &json!({"states": ["succeeded"]}));
    api.running_job("k", json!({})).ack(Value::Null);
    api.until("/alerts/status", |status| status["alerts"][0]["code"] == "unrouted");
}
