//! Tests the requests that workers of the previous protocol version send for their jobs.

use bincode::Encode;
use bytes::BytesMut;
use tokio::io::AsyncWriteExt;
use windlass_core::job::{AttemptOutcome, JobSpec, JobState, Payload};
use windlass_core::requests::ops::{self, EndedWaits, OpenWait, SaveValue, StepSaved};
use windlass_core::requests::{ApiError, ErrorCode, Forgotten, LengthLimits, QueueFull, Request, Response};
use windlass_core::wire::{ClientFrame, Delivery, Hello, PROTOCOL_OLDEST, encode_frame, encode_into};
use windlass_scheduler::testing::TestServer;

use super::peer::{Peer, hello, job, lease, queue, worker_hello};

/// Enqueues a job, and delivers it to an outdated worker that has credit for another one.
async fn deliver(server: &TestServer, spec: JobSpec) -> (Peer, Delivery) {
    let hello = Hello { protocol: PROTOCOL_OLDEST, ..hello(Some(worker_hello(1))) };
    let mut worker = Peer::greeted(server.native_addr(), hello).await;
    worker.enqueue("q", vec![spec]).await;
    worker.subscribe(&[("q", 1)], true).await;
    worker.credit(2).await;
    let delivery = worker.jobs(1).await.remove(0);
    (worker, delivery)
}

/// Sends a request that is given as its frame number and its arguments.
async fn call_raw(worker: &mut Peer, request: impl Encode) -> Result<Response, ApiError> {
    const NUMBER: u64 = 200;
    let (mut call, mut frame) = (Vec::new(), BytesMut::new());
    encode_into(&mut call, &ClientFrame::Call { request: NUMBER, body: Request::GetTime });
    encode_frame(&mut frame, &(call[0], NUMBER, request));
    worker.stream.write_all(&frame).await.expect("the connection is open");
    worker.answer(NUMBER).await
}

#[tokio::test]
async fn binary_saves_get_a_count_and_the_check_of_waits_keeps_the_lease() {
    let server = TestServer::start();
    let (mut worker, run) = deliver(&server, job("k")).await;
    let (value, count) = (Payload::json("1"), |count| Ok(Response::from(ops::Done { count })));
    assert_eq!(call_raw(&mut worker, (88_u32, lease(&run), "a", &value)).await, count(1));

    let waits = [OpenWait::new("go".to_owned(), Vec::new(), None)];
    let check = serde_json::json!({"lease": lease(&run), "waits": waits, "not_before_ms": 1}).to_string();
    let checked = call_raw(&mut worker, (134_u32, "step.wait.check", check)).await.unwrap();
    assert_eq!(checked.output(), Ok(EndedWaits::default()));

    let save =
        SaveValue { keep_attempts: true, ..SaveValue::new(lease(&run), "b".to_owned(), value.clone()) };
    assert_eq!(worker.call(save).await, Ok(StepSaved::PLAIN));

    worker.done(ops::WakeOnCancel { lease: lease(&run) }).await;
    worker.call(ops::CancelJob { id: run.id, queue: None }).await.unwrap();
    let forget = Forgotten { steps: vec!["a".to_owned()], waits: Vec::new() };
    assert_eq!(call_raw(&mut worker, (110_u32, lease(&run), "c", &value, forget)).await, count(2));
    let page = worker.call(ops::ListSteps { id: run.id, queue: None, cursor: None, limit: None }).await;
    assert_eq!(Vec::from_iter(page.unwrap().steps.into_iter().map(|step| step.name)), ["b", "c", "go"]);
}

#[tokio::test]
async fn job_of_a_request_that_is_gone_waits_for_a_current_worker_without_using_an_attempt() {
    let server = TestServer::start();
    let (mut worker, run) = deliver(&server, job("k")).await;
    let error = call_raw(&mut worker, (89_u32, lease(&run), "go", None::<u64>)).await.unwrap_err();
    assert!(error.code == ErrorCode::Unsupported && error.message.contains("rebuild"), "{error}");
    let save = call_raw(&mut worker, (88_u32, lease(&run), "a", Payload::json("1"))).await;
    assert_eq!(save.unwrap_err().code, ErrorCode::StaleLease);
    worker.no_jobs().await;
    worker.send(ClientFrame::Quiet).await;

    let view = worker.view(run.id).await;
    assert_eq!((view.state, view.attempts[0].outcome), (JobState::Scheduled, Some(AttemptOutcome::Snoozed)));
    assert!(view.attempts[0].error.contains("needs a current worker"), "{view:?}");
    let mut current = Peer::worker_of(server.native_addr(), 2, "q", 1).await;
    current.call(ops::RetryJob { id: run.id, queue: None, reset_attempts: false }).await.unwrap();
    assert_eq!(current.jobs(1).await[0].attempt, 1);
}

#[tokio::test]
async fn job_with_one_attempt_becomes_dead_at_a_request_that_is_gone() {
    let server = TestServer::start();
    let mut once = job("k");
    once.options_mut().max_attempts = Some(1);
    let (mut worker, run) = deliver(&server, once).await;
    let arguments = serde_json::json!({"lease": lease(&run)}).to_string();
    let error = call_raw(&mut worker, (134_u32, "step.gone", arguments)).await.unwrap_err();
    assert_eq!((error.code, worker.view(run.id).await.state), (ErrorCode::Unsupported, JobState::Dead));
}

#[tokio::test]
async fn outdated_client_gets_the_same_error_without_its_reason() {
    let server = TestServer::start();
    let mut current = Peer::client(server.native_addr()).await;
    let change = LengthLimits::new(Some(0), None).into();
    current.call(ops::ChangeQueueSettings { queue: queue("q"), change }).await.unwrap();
    let enqueue = ops::Enqueue { queue: queue("q"), jobs: vec![job("k")] };
    let error = current.call(enqueue.clone()).await.unwrap_err();
    assert_eq!(QueueFull::of(&error).map(|full| full.max), Some(0));

    let greeting = Hello { protocol: PROTOCOL_OLDEST, ..hello(None) };
    let mut outdated = Peer::greeted(server.native_addr(), greeting).await;
    assert_eq!(outdated.call(enqueue).await.unwrap_err(), ApiError { reason: None, ..error });
}
