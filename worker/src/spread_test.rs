//! Tests of clients and workers in one or several namespaces, against a mock server.

use std::sync::Arc;

use tokio::sync::Semaphore;
use windlass_protocol::requests::{no_namespace, ops};
use windlass_protocol::wire::{ClientFrame, ServerFrame, Verdict as WireVerdict};

use crate::peer_test::{MockConnection, MockServer, TIMEOUT, delivery, view};
use crate::{ApiError, Client, Error, ErrorCode, Job, JobCtx, JobId, Request, Response, Worker};

const NAMES: [&str; 2] = ["orders-0", "orders-1"];
/// A group of each namespace.
const GROUPS: [&str; 2] = ["globex", "acme"];

/// Accepts a connection for each of `NAMES`, and returns them in that order.
async fn accept_both(server: &MockServer) -> [MockConnection; 2] {
    let mut both = [server.accept().await, server.accept().await];
    both.sort_by(|one, other| one.namespace.cmp(&other.namespace));
    assert_eq!(
        both.each_ref().map(|conn| conn.namespace.as_ref().map(|name| name.as_str())),
        NAMES.map(Some)
    );
    both
}

async fn connect(server: &MockServer) -> (Client, [MockConnection; 2]) {
    let connecting = Client::builder(server.address()).spread(NAMES).connect();
    let (client, both) = tokio::join!(connecting, accept_both(server));
    (client.expect("both namespaces accept the client"), both)
}

async fn answer(conn: &mut MockConnection, result: Result<Response, ApiError>) {
    let (number, _) = conn.call().await;
    conn.reply(number, result).await;
}

fn failure(code: ErrorCode) -> Result<Response, ApiError> {
    Err(ApiError::new(code, "injected"))
}

fn job_of(group: &str, number: usize) -> Job {
    Job::new("ship", &number).expect("a number is JSON").group(group)
}

#[tokio::test]
async fn bulk_enqueue_sends_each_group_to_its_namespace_and_returns_the_ids_in_order() {
    let server = MockServer::bind().await;
    let (client, mut both) = connect(&server).await;
    let enqueuing = client.enqueue_many((0..6).map(|n| job_of(GROUPS[n % 2], n))).ids();
    let accept = async {
        let mut ids = [None; 6];
        // The second namespace responds first.
        for index in [1, 0] {
            let (number, _, jobs) = both[index].enqueue().await;
            for (position, job) in jobs.iter().enumerate() {
                let n = 2 * position + index;
                assert_eq!(job.payload.data, n.to_string());
                ids[n] = job.id;
            }
            both[index].accept_jobs(number, &jobs).await;
        }
        ids.map(|id| id.expect("every job was sent"))
    };
    let (returned, sent) = tokio::join!(enqueuing, accept);
    assert_eq!(returned.expect("all are enqueued"), sent);
}

#[tokio::test]
async fn job_is_unknown_only_if_every_namespace_says_so() {
    let server = MockServer::bind().await;
    let (client, [mut other, mut likely]) = connect(&server).await;
    let id: JobId = "9e3779b9-7f4a-4c15-b39c-c0605cedc835".parse().expect("an id of the second namespace");
    let (_, spec) = job_of("any", 1).id(id).into_parts().expect("a good job");
    let found = || Ok(Response::Job(Box::new(view(&spec))));
    for (of_likely, of_other, expected) in [
        (failure(ErrorCode::NotFound), found(), Ok(true)),
        (failure(ErrorCode::Unavailable), found(), Ok(true)),
        (failure(ErrorCode::NotFound), failure(ErrorCode::NotFound), Ok(false)),
        (failure(ErrorCode::Unavailable), failure(ErrorCode::NotFound), Err(ErrorCode::Unavailable)),
        (failure(ErrorCode::NotFound), failure(ErrorCode::Unavailable), Err(ErrorCode::Unavailable)),
    ] {
        let (status, (), ()) =
            tokio::join!(client.status(id), answer(&mut likely, of_likely), answer(&mut other, of_other));
        assert_eq!(status.map(|job| job.is_some()).map_err(|e| e.code().expect("a code")), expected);
    }
}

#[tokio::test]
async fn queue_changes_reach_all_namespaces_and_lists_are_refused() {
    let server = MockServer::bind().await;
    let (client, [mut first, mut second]) = connect(&server).await;
    let done = |count| Ok(Response::Done(ops::Done { count }));
    for (of_first, of_second, expected) in [
        (done(2), done(3), Some(5)),
        (failure(ErrorCode::NotFound), done(3), Some(3)),
        (done(2), failure(ErrorCode::Denied), None),
    ] {
        let purging = client.purge_queue("mail", false);
        let (count, (), ()) =
            tokio::join!(purging, answer(&mut first, of_first), answer(&mut second, of_second));
        assert_eq!(count.ok(), expected);
    }
    let missing = answer(&mut second, failure(ErrorCode::NotFound));
    let (paused, (), ()) = tokio::join!(client.pause_queue("mail"), answer(&mut first, done(1)), missing);
    assert_eq!(paused.expect_err("one namespace is not paused").to_string(), "namespace orders-1: injected");
    assert!(
        matches!(client.list_queues().await, Err(Error::Invalid(text)) if text.contains("one namespace"))
    );
    let grouped = client.set_group_by("mail", Some("customer")).await;
    assert!(matches!(grouped, Err(Error::Invalid(text)) if text.contains("set the group on each job")));
}

#[tokio::test]
async fn job_that_gets_no_slot_is_released_and_a_stopping_worker_can_still_enqueue_everywhere() {
    let (server, gate) = (MockServer::bind().await, Arc::new(Semaphore::new(0)));
    let opened = Arc::clone(&gate);
    let handler = move |job: JobCtx| {
        let opened = Arc::clone(&opened);
        async move {
            job.progress(0, "begun").await;
            drop(opened.acquire().await);
            job.enqueue(job_of(GROUPS[1], 7)).await.map(drop)
        }
    };
    let builder = Worker::builder(server.address()).spread(NAMES).concurrency(1).stop_deadline(TIMEOUT);
    let worker = builder.handle("ship", handler).build().start().expect("a good worker");
    let [mut first, mut second] = accept_both(&server).await;
    for conn in [&mut first, &mut second] {
        assert!(matches!(conn.next_non_heartbeat().await, ClientFrame::Subscribe(_)));
        assert_eq!(conn.next_non_heartbeat().await, ClientFrame::Credit { add: 1 });
    }
    first.send(ServerFrame::Deliver(vec![delivery(1, "ship", "1")])).await;
    first.expect_begun().await;
    second.send(ServerFrame::Deliver(vec![delivery(2, "ship", "2")])).await;
    assert_eq!(second.record().await[0].verdict, WireVerdict::Released);

    let stopping = tokio::spawn(worker.stop());
    assert_eq!(second.next_non_heartbeat().await, ClientFrame::Quiet);
    // After this acknowledgement, only the other namespace's job keeps the connection open.
    let ClientFrame::Heartbeat { seq } = second.next().await else { panic!("expected a heartbeat") };
    second.send(ServerFrame::HeartbeatAck { seq }).await;
    gate.add_permits(1);
    let (number, Request::Enqueue(ops::Enqueue { jobs, .. })) = second.call().await else {
        panic!("expected an enqueue")
    };
    second.accept_jobs(number, &jobs).await;
    assert!(matches!(first.record().await[0].verdict, WireVerdict::Done(_)));
    tokio::join!(first.expect_goodbye(), second.expect_goodbye());
    stopping.await.expect("no panic").expect("a graceful stop");
}

#[tokio::test]
async fn worker_stops_if_one_of_its_namespaces_does_not_exist() {
    let server = MockServer::bind().await;
    let builder = Worker::builder(server.address()).spread(NAMES).handle("ship", async || ());
    let mut worker = builder.build().start().expect("a good worker");
    let mut accepted = server.accept().await;
    let mut refused = server.accept_silent().await;
    assert!(matches!(accepted.next_non_heartbeat().await, ClientFrame::Subscribe(_)));
    let missing = no_namespace(refused.namespace.as_ref().expect("a namespace"));
    refused.send(ServerFrame::Refused(missing.clone())).await;
    accepted.expect_goodbye().await;
    assert!(matches!(worker.ended().await, Err(Error::Refused(error)) if error == missing));
}
