//! Tests the warnings of the overview page, using a manual clock.

use serde_json::json;
use windlass_scheduler::testing::TestServer;
use windlass_tests::http::send;

#[tokio::test(flavor = "multi_thread")]
async fn warning_about_long_waiting_jobs_gives_the_cause_and_links_to_the_queue() {
    let server = TestServer::start();
    let url = server.http_url().expect("an HTTP port");
    let address = url.trim_start_matches("http://").parse().expect("an address");
    let ask = |method, path: &str, body: String| {
        let answer = send(address, method, path, &[], body.as_bytes()).expect("the server responds");
        assert!(answer.status < 300, "{path}: {}", answer.body);
        answer.body
    };
    ask("PUT", "/api/v1/queues/lim/groups", json!({"groups": "acme", "at_once": 0}).to_string());
    ask("POST", "/api/v1/jobs", json!({"queue": "lim", "kind": "k", "group": "acme"}).to_string());
    ask("POST", "/api/v1/jobs", json!({"queue": "busy", "kind": "k"}).to_string());
    ask("POST", "/api/v1/jobs", json!({"queue": "busy", "kind": "k"}).to_string());
    server.advance_ms(6 * 60_000);
    ask("POST", "/api/v1/fetch", json!({"queues": ["lim", "busy"], "wait_ms": 0}).to_string());
    let page = ask("GET", "/", String::new());
    for (queue, why) in [("lim", "group acme is paused"), ("busy", "add workers")] {
        let text = format!("the oldest job of queue {queue} has waited for 6 minutes; {why}");
        let line = format!("<bdi>{text}</bdi></p><a href=\"/queues/{queue}\">");
        assert!(page.contains(&line), "{line} is not in {page}");
    }
    server.stop().await;
}
