//! Tests what the server shows about jobs with steps, and how an operator repairs them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use windlass_core::job::JobState;
use windlass_scheduler::testing::TestServer;
use windlass_worker::ops::ResetFailures;
use windlass_worker::{Error, Job, JobCtx};

use super::library::{TIMEOUT, client, start, wait_until, worker};

#[tokio::test]
async fn reset_deletes_the_saved_panic_that_made_jobs_dead_but_no_caught_failure() {
    let (server, is_fixed) = (Arc::new(TestServer::start()), Arc::new(AtomicBool::new(false)));
    let (client, fix) = (client(&server).await, Arc::clone(&is_fixed));
    let shared = Arc::downgrade(&server);
    let _worker = start(worker(&server).handle("k", move |job: JobCtx| {
        let (is_fixed, server) = (is_fixed.load(Ordering::Acquire), shared.upgrade().unwrap());
        let work = move || async move { anyhow::Ok(is_fixed.then_some(1).expect("a typo")) };
        async move {
            let optional = job.try_step("optional", 1, work).await.ok();
            job.save("fallback", &optional).await?;
            // Steps are ordered by their times, and this clock stands still.
            server.advance_ms(1);
            let (charge, receipt) =
                (job.try_step("charge", 1, work).await, job.try_step("receipt", 1, work).await);
            Ok::<_, Error>((optional, charge? * receipt?))
        }
    }));
    let ids = client.enqueue_many((0..20).map(|_| Job::of_kind("k"))).ids().await.unwrap();
    for id in &ids {
        assert!(client.wait_end(*id, TIMEOUT).await.unwrap().reason.contains("a typo"));
    }
    fix.store(true, Ordering::Release);
    for (filter, count) in [("kind:other", 0), ("kind:k", 20), ("kind:k", 0)] {
        assert_eq!(
            client
                .call(ResetFailures { filter: filter.to_owned(), cursor: None, hooks: false })
                .await
                .unwrap()
                .count,
            count
        );
    }
    client.job(ids[19]).retry().await.unwrap();
    assert_eq!(client.wait::<(Option<u8>, u8)>(ids[19], TIMEOUT).await.unwrap(), (None, 1));
}

#[tokio::test]
async fn reason_lists_all_waits_and_then_the_unread_signals() {
    let server = TestServer::start();
    let client = client(&server).await;
    let _worker = start(worker(&server).handle("k", async |job: JobCtx| {
        let read = async { job.receive::<u8>("chat", Duration::MAX).await };
        tokio::try_join!(job.wait_for::<u8>("end", Duration::MAX), read)
    }));
    for (sent, reason) in [(1, ""), (3, "unread signals in its series: 2")] {
        let id = client.enqueue(Job::of_kind("k")).await.unwrap().id;
        let job = wait_until(&client, id, |job| job.state == JobState::Scheduled).await;
        assert!(job.reason.contains("\"end\"") && job.reason.contains("chat#1"), "{}", job.reason);
        for _ in 0..sent {
            client.job(id).send("chat", &7).await.unwrap();
        }
        client.job(id).signal("end", &1).await.unwrap();
        assert_eq!(client.wait::<(u8, u8)>(id, TIMEOUT).await.unwrap(), (1, 7));
        assert_eq!(client.status(id).await.unwrap().unwrap().reason, reason);
    }
}

#[tokio::test]
async fn ended_wait_that_the_handler_does_not_poll_holds_up_no_other() {
    let server = TestServer::start();
    let client = client(&server).await;
    let id = client.enqueue(Job::of_kind("k")).await.unwrap().id;
    for name in ["0", "1", "after 0", "after 1"] {
        client.job(id).signal(name, &name).await.unwrap();
    }
    let _worker = start(worker(&server).handle("k", async |job: JobCtx| {
        let job = &job;
        let wait = move |name: String| async move { job.wait_for::<String>(&name, Duration::MAX).await };
        let mut answers = futures_util::stream::iter(0..2).map(|n: u8| wait(n.to_string())).buffered(2);
        let mut all = Vec::new();
        while let Some(Some(answer)) = answers.try_next().await? {
            all.extend(wait(format!("after {answer}")).await?);
        }
        Ok::<_, Error>(all)
    }));
    assert_eq!(client.wait::<Vec<String>>(id, TIMEOUT).await.unwrap(), ["after 0", "after 1"]);
}
