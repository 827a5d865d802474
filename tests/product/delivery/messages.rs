//! Tests publishing to several queues while the server is killed repeatedly.

use std::collections::BTreeMap;
use std::time::Duration;

use windlass_core::job::JobState;
use windlass_core::requests::{Binding, EVENTS_EXCHANGE, ErrorCode, ops};
use windlass_scheduler::fault::{Point, VARIABLE};
use windlass_tests::process::{Server, cycles};
use windlass_worker::{Client, Job, JobId, JobQuery, Message, QueueName, Worker};

const QUEUES: [&str; 3] = ["billing", "shipping", "audit"];
/// The number of concurrent publishers.
const PUBLISHERS: u64 = 8;

/// Returns the number of copies of each message in each queue.
async fn found(client: &Client) -> BTreeMap<JobId, [u32; 3]> {
    let mut found = BTreeMap::<JobId, [u32; 3]>::new();
    for (index, queue) in QUEUES.iter().enumerate() {
        let mut cursor = None;
        loop {
            let queue = Some(queue.parse().expect("the name is valid"));
            let page =
                client.list_jobs(JobQuery { queue, cursor, limit: Some(1_000), ..JobQuery::default() });
            let page = page.await.expect("a page");
            page.jobs.iter().for_each(|job| found.entry(job.id).or_default()[index] += 1);
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
    }
    found
}

/// Publishes until the client is closed. Returns the confirmed ids and the number of publishes with an
/// unknown outcome.
async fn publish(client: Client, seed: u64) -> (Vec<JobId>, u32) {
    let (mut confirmed, mut cancelled) = (Vec::new(), 0);
    for number in 0.. {
        let job = Job::new("order", &(seed, number)).expect("JSON");
        let message = Message::of("orders.created", job).must_route();
        // Cancel some calls while they are in flight.
        let timeout = if number % 7 == 0 { Duration::from_millis(1) } else { Duration::from_secs(60) };
        match tokio::time::timeout(timeout, client.publish_message(message)).await {
            Ok(Ok(published)) => {
                assert_eq!(published.queues, 3);
                confirmed.push(published.id);
            }
            Ok(Err(_)) => break,
            Err(_) => cancelled += 1,
        }
    }
    (confirmed, cancelled)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn message_reaches_all_queues_or_none_after_a_crash() {
    let dir = tempfile::tempdir().expect("the directory is created");
    let mut server = Server::start(dir.path(), &[]).expect("the server starts");
    let client = Client::connect(server.address()).await.expect("the client connects");
    for queue in QUEUES {
        client.subscribe(queue, ["orders.#"]).await.expect("subscribed");
    }
    let publishers: Vec<_> =
        (0..PUBLISHERS).map(|seed| tokio::spawn(publish(client.clone(), seed))).collect();
    for kill in 0..cycles(6) {
        // In every second round, crash after the message is committed and before it is copied to the
        // destination queues.
        if kill % 2 == 0 {
            let at = format!("{}=kill@{}", Point::TransferAfterCommit.name(), 20 + kill * 7);
            server.setting.env = vec![(VARIABLE.to_owned(), at)];
            server.kill().expect("the server is killed");
            server.restart().expect("the server restarts");
            server.process().wait(Duration::from_secs(60)).expect("the server exits at the fault point");
        } else {
            server.setting.env.clear();
            tokio::time::sleep(Duration::from_millis(200 + u64::from(kill) * 37)).await;
            server.kill().expect("the server is killed");
        }
        server.setting.env.clear();
        server.restart().expect("the server restarts");
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    let reader = Client::connect(server.address()).await.expect("the client connects");
    client.close().await;
    let (mut confirmed, mut cancelled) = (Vec::new(), 0);
    for publisher in publishers {
        let (ids, unknown) = publisher.await.expect("the task does not panic");
        confirmed.extend(ids);
        cancelled += unknown;
    }
    let found = found(&reader).await;
    println!("{} confirmed, {cancelled} given up, {} found", confirmed.len(), found.len());
    assert!(
        confirmed.len() > 100 && cancelled > 0,
        "too few confirmed or cancelled publishes for a meaningful test"
    );
    for id in &confirmed {
        assert_eq!(found.get(id), Some(&[1; 3]), "confirmed message {id} must be in each queue once");
    }
    for (id, times) in &found {
        assert_eq!(times, &[1; 3], "message {id} must be in each queue once");
    }
}

/// Cancels jobs while the server is killed repeatedly. Each subscribed queue must get exactly one event per
/// job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn job_events_are_published_once_despite_crashes() {
    let dir = tempfile::tempdir().expect("the directory is created");
    let mut server = Server::start(dir.path(), &[]).expect("the server starts");
    let client = Client::connect(server.address()).await.expect("the client connects");
    client.set_queue_events("mail", [JobState::Cancelled]).await.expect("the setting is accepted");
    for queue in QUEUES {
        let (exchange, routing_key) = (EVENTS_EXCHANGE.to_owned(), "job.cancelled.#".to_owned());
        let (queue, filter) = (queue.parse().expect("the name is valid"), "kind:job.*".to_owned());
        let binding = Binding { exchange, queue, routing_key, filter };
        client.call(ops::BindQueue { binding }).await.expect("bound");
    }
    let mut ids = Vec::new();
    for kill in 0..cycles(6) {
        // In every second round, crash after the events are committed and before they are copied to the
        // destination queues.
        let is_exact = kill % 2 == 0;
        if is_exact {
            // Wait until all earlier events are delivered. A pending event would trigger the injected crash
            // before the new jobs exist.
            received(&client, ids.len()).await;
            server.setting.env =
                vec![(VARIABLE.to_owned(), format!("{}=kill@1", Point::TransferAfterCommit.name()))];
            server.kill().expect("the server is killed");
            server.restart().expect("the server restarts");
        }
        let jobs = (0..100).map(|number| Job::new("send", &number).expect("JSON").queue("mail"));
        let new = client.enqueue_many(jobs).ids().await.expect("enqueued");
        let cancelling = tokio::spawn(cancel(client.clone(), new.clone()));
        if is_exact {
            server.process().wait(Duration::from_secs(60)).expect("the server exits at the fault point");
        } else {
            tokio::time::sleep(Duration::from_millis(5 * u64::from(kill))).await;
            server.kill().expect("the server is killed");
        }
        server.setting.env.clear();
        server.restart().expect("the server restarts");
        cancelling.await.expect("the task does not panic");
        ids.extend(new);
    }
    let reader = Client::connect(server.address()).await.expect("the client connects");
    let received = received(&reader, ids.len()).await;
    for id in &ids {
        assert_eq!(received.get(&id.to_string()), Some(&[1; 3]), "{id}");
    }
}

/// Cancels the jobs, retrying each request until it has taken effect.
async fn cancel(client: Client, ids: Vec<JobId>) {
    for id in ids {
        // A failed request may have taken effect, in which case the retry returns `Conflict`.
        while let Err(error) = client.cancel(id).await {
            if error.code() == Some(ErrorCode::Conflict) {
                break;
            }
        }
    }
}

/// Waits up to 30 s until every queue has the events of `expected` jobs, and returns [`count_events`].
async fn received(client: &Client, expected: usize) -> BTreeMap<String, [u32; 3]> {
    for _ in 0..600 {
        let found = count_events(client).await;
        if found.len() == expected && found.values().all(|times| times.iter().all(|times| *times > 0)) {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    count_events(client).await
}

/// Returns the number of events for each job id in each queue.
async fn count_events(client: &Client) -> BTreeMap<String, [u32; 3]> {
    let mut found = BTreeMap::<String, [u32; 3]>::new();
    for (index, queue) in QUEUES.iter().enumerate() {
        let queue = Some(queue.parse().expect("the name is valid"));
        let page = client.list_jobs(JobQuery { queue, limit: Some(1_000), ..JobQuery::default() });
        for job in page.await.expect("a page").jobs {
            let event: serde_json::Value = serde_json::from_slice(&job.payload.data).expect("JSON");
            let id = event["id"].as_str().expect("an id").to_owned();
            found.entry(id).or_default()[index] += 1;
        }
    }
    found
}

#[tokio::test]
async fn worker_receives_messages_of_its_subscribed_topics() {
    let server = windlass_scheduler::testing::TestServer::start();
    let address = server.native_addr().to_string();
    let (sender, mut received) = tokio::sync::mpsc::channel(8);
    let seen = move |order: u32| {
        let sender = sender.clone();
        async move { sender.send(order).await.expect("the test is receiving") }
    };
    let worker = Worker::builder(&address).subscription("billing", ["orders.*.created"]);
    let worker = worker.handle("orders.*.created", seen).build().start().expect("a worker");
    let client = Client::connect(&address).await.expect("the client connects");
    while client.publish("orders.eu.created", &7).await.expect("published").queues == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(received.recv().await, Some(7));
    worker.stop().await.expect("the worker stops cleanly");
    let billing: QueueName = "billing".parse().expect("the name is valid");
    assert!(client.list_queues().await.expect("queues").iter().any(|queue| queue.name == billing));
}

#[tokio::test]
async fn idempotency_key_of_a_job_applies_to_each_topic_of_its_messages_separately() -> anyhow::Result<()> {
    let server = windlass_scheduler::testing::TestServer::start();
    let client = windlass_worker::Client::connect(server.native_addr().to_string()).await?;
    client.subscribe("orders", ["orders.#"]).await?;
    for topic in ["orders.created", "orders.paid", "orders.paid"] {
        let job = windlass_worker::Job::of_kind(topic).idempotency_key("order-2");
        client.publish_message(windlass_worker::Message::of(topic, job)).await?;
    }
    assert_eq!(client.count_jobs("queue:orders").await?, 2);
    Ok(())
}
