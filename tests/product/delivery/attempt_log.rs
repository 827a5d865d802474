//! Tests that the log lines of a failed attempt reach the server.

use std::sync::Arc;

use tokio::sync::Barrier;
use windlass_core::attempt_log::split;
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Job, JobCtx, State, Verdict};

use super::library::{TIMEOUT, client, start, worker};

#[tokio::test]
async fn concurrent_attempts_keep_their_own_log_lines_after_a_long_error() {
    async fn fail(n: u8, job: JobCtx, State(both): State<Arc<Barrier>>) -> Verdict {
        job.log(format_args!("before {n}"));
        both.wait().await;
        job.log(format_args!("after {n}"));
        Verdict::dead(format!("{}refused", "é".repeat(20_000)))
    }
    let server = TestServer::start();
    let client = client(&server).await;
    let running = start(worker(&server).concurrency(2).state(Arc::new(Barrier::new(2))).handle("fail", fail));
    let ids = client.enqueue_many([0_u8, 1].map(|n| Job::new("fail", &n))).ids().await.expect("stored");
    for (n, id) in ids.into_iter().enumerate() {
        let job = client.wait_end(id, TIMEOUT).await.expect("the job ends");
        let (error, log) = split(&job.attempts[0].error);
        assert!(error.ends_with("érefused"), "{error}");
        let lines: Vec<_> =
            log.expect("log lines").lines().filter_map(|line| line.split_once("Z ")).collect();
        let messages: Vec<_> = lines.iter().map(|(_, message)| (*message).to_owned()).collect();
        assert_eq!(messages, [format!("INFO before {n}"), format!("INFO after {n}")]);
    }
    running.stop().await.expect("the worker stops cleanly");
}
