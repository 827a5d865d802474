//! Checks that this version recovers a store on which version 3e190f4 could not start, deliver jobs or
//! publish events. `released/make-stuck` shows how the store was created.

use std::path::Path;
use std::time::{Duration, Instant};

use windlass_tests::http;
use windlass_tests::process::Server;

use crate::recovery::released::unpack;

fn ready(server: &Server, queue: &str) -> Option<u64> {
    let queues = http::send(server.http, "GET", "/api/v1/queues", &[], b"").unwrap().json();
    queues.as_array()?.iter().find(|found| found["name"] == queue)?["counts"]["ready"].as_u64()
}

#[test]
#[ignore = "long"]
fn server_recovers_a_store_that_prevented_an_older_version_from_starting() {
    let dir = tempfile::tempdir().unwrap();
    unpack(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("failures/recovery/released/3e190f4/stuck.tar.xz"),
        dir.path(),
    );
    let mut server = Server::start(dir.path(), &[]).unwrap();
    let deadline = Instant::now() + Duration::from_secs(180);
    let event_queues = (1..=30).map(|n| (format!("log{n}"), 5_000));
    for (queue, jobs) in event_queues.chain([("large".to_owned(), 40)]) {
        while ready(&server, &queue) != Some(jobs) {
            assert!(Instant::now() < deadline, "{queue} has {:?} ready jobs", ready(&server, &queue));
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    server.stop().unwrap();
    server.restart().unwrap();
    let (status, fetched) =
        http::post(server.http, "/api/v1/fetch", r#"{"queues":["large"],"wait_ms":30000}"#).unwrap();
    assert_eq!(status, 200);
    assert!(fetched.len() > 1_000_000, "{fetched}");
    assert_eq!(http::get(server.http, "/readyz").unwrap().0, 200);
}
