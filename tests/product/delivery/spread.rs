//! Tests the Rust library with jobs that are spread over the namespaces of a real server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use windlass_core::requests::ops;

use tokio::sync::Barrier;
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Client, Job, JobCtx, JobQuery, JobState, Many, Request, Unique};

use super::library::{TIMEOUT, client, start, worker};

const NAMES: [&str; 3] = ["default", "orders-1", "orders-2"];

/// Starts a server with the namespaces, and connects a client that spreads over them.
async fn spread() -> (TestServer, Client) {
    let server = TestServer::start();
    let admin = client(&server).await;
    for name in &NAMES[1..] {
        let create = Request::from(ops::CreateNamespace {
            name: name.parse().expect("a name"),
            change: Box::default(),
        });
        admin.call(create).await.expect("the namespace is created");
    }
    let connecting = Client::builder(server.native_addr().to_string()).spread(NAMES).connect();
    (server, connecting.await.expect("the client connects"))
}

fn job(kind: &str, number: u32) -> Job {
    Job::new(kind, &number).expect("a number is JSON").retention(Duration::from_secs(600))
}

#[tokio::test]
async fn each_group_stays_in_one_namespace_and_results_are_found_by_id() {
    let (server, client) = spread().await;
    let jobs = (0..300).map(|n| job("relay", n).group(format!("customer-{}", n % 30)));
    let ids = client.enqueue_many(jobs).ids().await.expect("the jobs are stored");
    let mut groups = 0;
    for name in NAMES {
        let one = Client::connect(format!("{}/{name}", server.native_addr())).await.expect("it exists");
        let page =
            one.list_jobs(JobQuery { limit: Some(1_000), ..JobQuery::default() }).await.expect("a page");
        let own: BTreeSet<_> = page.jobs.iter().map(|job| job.group()).collect();
        assert!(!own.is_empty(), "{name} has no jobs");
        groups += own.len();
    }
    assert_eq!(groups, 30);

    let relay = async |n: u32, ctx: JobCtx| ctx.enqueue(job("double", n)).await.map(|enqueued| enqueued.id);
    let double = async |all: Vec<u32>| all.into_iter().map(|n| Ok::<_, String>(2 * n)).collect::<Vec<_>>();
    let builder = worker(&server).spread(NAMES).concurrency(4).handle("relay", relay);
    let running = start(builder.handle_many("double", Many::new(), double));
    for (n, id) in (0..).zip(ids) {
        let next = client.wait(id, TIMEOUT).await.expect("the first job succeeds");
        assert_eq!(client.wait::<u32>(next, TIMEOUT).await.expect("the second job succeeds"), 2 * n);
    }
    running.stop().await.expect("the worker stops cleanly");
}

#[tokio::test]
async fn unique_keys_hold_and_are_found_across_namespaces() {
    let (_server, client) = spread().await;
    for n in 0..20 {
        let unique = || job("reindex", n).unique(Unique::payload());
        let first = client.enqueue(unique()).await.expect("stored");
        let second = client.enqueue(unique()).await.expect("skipped");
        assert_eq!((first.duplicate, second.duplicate, second.id), (false, true, first.id));
        assert_eq!(client.find(unique()).await.expect("asked").map(|job| job.id), Some(first.id));
        if n % 2 == 0 {
            assert_eq!(client.cancel(first.id).await.expect("it is found").state, JobState::Cancelled);
            assert!(client.find(unique()).await.expect("asked").is_none());
        }
    }
    assert_eq!(client.purge_queue("default", false).await.expect("purged"), 10);
}

#[tokio::test]
async fn worker_uses_exactly_its_concurrency_with_one_or_all_namespaces_busy() {
    const SLOTS: u32 = 5;
    let (server, client) = spread().await;
    let (all_slots, running) = (Arc::new(Barrier::new(SLOTS as usize)), Arc::new(AtomicU32::new(0)));
    let meet = move || {
        let (all_slots, running) = (Arc::clone(&all_slots), Arc::clone(&running));
        async move {
            let at_once = running.fetch_add(1, Ordering::SeqCst) + 1;
            all_slots.wait().await;
            running.fetch_sub(1, Ordering::SeqCst);
            Ok::<_, String>(at_once)
        }
    };
    let worker = start(worker(&server).spread(NAMES).concurrency(SLOTS).handle("meet", meet));
    for groups in [1, 100] {
        let jobs = (0..20 * SLOTS).map(|n| job("meet", n).group((n % groups).to_string()));
        for id in client.enqueue_many(jobs).ids().await.expect("the jobs are stored") {
            assert!(client.wait::<u32>(id, TIMEOUT).await.expect("all slots are used") <= SLOTS);
        }
    }
    worker.stop().await.expect("the worker stops cleanly");
}

#[tokio::test]
async fn workflows_steps_and_signals_stay_in_the_namespace_of_their_job() -> anyhow::Result<()> {
    async fn parent(n: u32, ctx: JobCtx) -> Result<u32, windlass_worker::Error> {
        let doubled: Vec<u32> = ctx.run_all("children", [job("double", n)]).await?;
        ctx.batch()?.add([job("double", doubled[0])]).await?;
        Ok(ctx.wait_for("go", Duration::MAX).await?.unwrap_or_default())
    }
    let (server, client) = spread().await;
    let builder = worker(&server).spread(NAMES).handle("double", async |n: u32| Ok::<_, String>(2 * n));
    let (ids, mut started) = tokio::sync::mpsc::channel(16);
    let announce = move |n: u32, ctx: JobCtx| {
        if ctx.header("windlass-steps").is_none() {
            ids.try_send(ctx.id()).expect("the channel has room");
        }
        parent(n, ctx)
    };
    let _worker = start(builder.handle("parent", announce));
    for n in 0..9 {
        let workflow = windlass_worker::Workflow::named(format!("spread-{n}")).batch_with_results("all");
        let workflow = client.start(workflow).await?;
        workflow.fill("all", [job("parent", n)]).await?;
        let id = tokio::time::timeout(TIMEOUT, started.recv()).await?.expect("the worker runs");
        client.job(id).signal("go", &7).await?;
        assert_eq!(workflow.result::<Vec<u32>>("all", TIMEOUT).await?, [7, 4 * n]);
    }
    let own = super::library::client(&server).await.list_workflows(Default::default()).await?.workflows.len();
    assert!((1..18).contains(&own), "the default namespace has {own} of 18 workflows");
    Ok(())
}
