//! Tests which log lines are kept with an attempt.

use windlass_protocol::attempt_log::split;

use super::*;
use crate::testing::perform;
use crate::{Job, Verdict, Worker};

/// Returns the lines without their times.
fn untimed(text: &str) -> Vec<&str> {
    text.lines().map(|line| line.split_once("Z ").map_or(line, |(_, rest)| rest)).collect()
}

#[test]
fn oldest_entries_are_dropped_whole() {
    let log = AttemptLog::default();
    (0..1_000).for_each(|n| log.push(entry(Level::INFO, &format!("第 {n} 行"))));
    let text = log.text();
    assert!((LOG_BYTES_MAX - 50..=LOG_BYTES_MAX).contains(&text.len()), "{}", text.len());
    assert!(text.lines().all(|line| line.find("Z INFO 第") == Some(23)), "{text}");
    assert!(text.ends_with("第 999 行"));
}

#[test]
fn long_message_keeps_both_ends_and_the_earlier_lines() {
    let log = AttemptLog::default();
    log.push(entry(Level::WARN, "two\nlines\n"));
    log.push(entry(Level::INFO, &format!("start{}end", "é".repeat(50_000))));
    let text = log.text();
    assert_eq!(untimed(&text)[..2], ["WARN two", "  lines"]);
    assert!(text.contains("INFO starté") && text.ends_with("éend"), "{text}");
}

#[test]
fn only_failures_get_the_lines() {
    let log = AttemptLog::default();
    log.push(entry(Level::INFO, "charging"));
    for failure in [Verdict::retry("refused"), Verdict::dead("refused")] {
        let (wire::Verdict::Retry { error, .. } | wire::Verdict::Dead { error }) =
            log.append_to(failure.into_wire())
        else {
            panic!("a failure stays a failure")
        };
        let (error, lines) = split(&error);
        assert_eq!((error, lines.map(untimed)), ("refused", Some(vec!["INFO charging"])));
    }
    let cancelled = Verdict::cancel("no longer needed").into_wire();
    assert_eq!(log.append_to(cancelled.clone()), cancelled);
}

#[tokio::test]
async fn test_helpers_return_the_error_without_log_lines() {
    let worker = Worker::builder("127.0.0.1:7421").handle("k", async |job: JobCtx| {
        job.log("charging");
        Verdict::dead("refused")
    });
    let done = perform(&worker.build(), Job::new("k", &())).await.expect("a good worker");
    assert_eq!(done.verdict, Verdict::dead("refused"));
}

#[cfg(feature = "attempt-log")]
#[tokio::test]
async fn layer_assigns_events_to_the_jobs_of_their_handler() {
    use tokio::sync::Barrier;

    use crate::testing::perform_many;
    use crate::{Many, State};

    async fn single(n: u8, job: JobCtx, State(both): State<Arc<Barrier>>) -> Verdict {
        tracing::info!(n, "before");
        both.wait().await;
        tracing::warn!("after {n}");
        Verdict::result(&job.running().log.text())
    }
    fn blocking(n: u8, job: JobCtx) -> Verdict {
        tracing::info!(n);
        Verdict::result(&job.running().log.text())
    }
    async fn many(items: Vec<u8>, jobs: Vec<JobCtx>) -> Vec<Verdict> {
        tracing::info!("{} items", items.len());
        jobs[0].log("only the first");
        jobs.iter().map(|job| Verdict::result(&job.running().log.text())).collect()
    }
    crate::log_test::listen();
    let worker = Worker::builder("127.0.0.1:7421")
        .state(Arc::new(Barrier::new(2)))
        .handle("single", single)
        .handle_blocking("blocking", blocking)
        .handle_many("many", Many::new().max_jobs(2).max_wait(crate::peer_test::TIMEOUT), many)
        .build();
    let jobs = [("single", 1), ("single", 2), ("blocking", 3), ("many", 4), ("many", 5)];
    let done = perform_many(&worker, jobs.map(|(kind, n)| Job::new(kind, &n))).await.expect("a good worker");
    let logs: Vec<String> = done.iter().map(|done| done.result().expect("a text")).collect();
    let expected: [&[&str]; 5] = [
        &["INFO before n=1", "WARN after 1"],
        &["INFO before n=2", "WARN after 2"],
        &["INFO n=3"],
        &["INFO 2 items", "INFO only the first"],
        &["INFO 2 items"],
    ];
    assert_eq!(logs.iter().map(|log| untimed(log)).collect::<Vec<_>>(), expected);
}
