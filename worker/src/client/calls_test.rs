//! Tests of how calls are batched into frames and matched with responses, without a socket.

use super::*;
use crate::client::Connection;
use crate::client::pending_limit::PendingLimit;
use crate::peer_test::welcome;
use tokio::sync::watch;
use windlass_protocol::id::JobId;
use windlass_protocol::job::Payload;
use windlass_protocol::limits;
use windlass_protocol::requests::ops;
use windlass_protocol::wire::{decode_exact, next_frame};

struct ClientCalls {
    calls: Calls,
    budget: PendingLimit,
    connection: watch::Sender<Connection>,
}

type Answer = oneshot::Receiver<Result<Vec<EnqueueOutcome>, ReturnedJobs>>;

impl ClientCalls {
    fn new() -> ClientCalls {
        let connection = watch::Sender::new(Connection::Away { reason: "test".to_owned() });
        ClientCalls { calls: Calls::default(), budget: PendingLimit::new(100_000, 1 << 26), connection }
    }

    async fn enqueue(&mut self, queue: &str, numbers: &[u8]) -> Answer {
        let jobs = numbers.iter().map(|n| spec(*n)).collect::<Vec<_>>();
        let hold = self.budget.hold(jobs.len(), 100, &self.connection).await.expect("room");
        let (reply, answer) = oneshot::channel();
        self.calls.accept(Submit::Enqueue { queue: name(queue), jobs, reply, hold });
        answer
    }

    async fn call(&mut self, call: impl ops::Call) -> oneshot::Receiver<Result<Response, Error>> {
        let hold = self.budget.hold(1, 100, &self.connection).await.expect("room");
        let (reply, answer) = oneshot::channel();
        self.calls.accept(Submit::Call { body: Box::new(call.into()), reply, hold });
        answer
    }

    /// Writes the pending calls and returns the decoded frames.
    fn written(&mut self) -> Vec<(u64, Request)> {
        self.written_to(&welcome())
    }

    fn written_to(&mut self, server: &Welcome) -> Vec<(u64, Request)> {
        let mut out = BytesMut::new();
        self.calls.write(&mut out, usize::MAX, server);
        let mut frames = Vec::new();
        while let Some(body) = next_frame(&mut out, limits::FRAME_BYTES_MAX).expect("sound") {
            match decode_exact(&body).expect("a client frame") {
                ClientFrame::Call { request, body } => frames.push((request, body)),
                other => panic!("expected a call, got {other:?}"),
            }
        }
        frames
    }
}

fn name(queue: &str) -> QueueName {
    QueueName::new(queue).expect("a good name")
}

fn spec(number: u8) -> JobSpec {
    JobSpec { id: Some(JobId([number; 16])), ..JobSpec::new("k", Payload::json(&b"1"[..])) }
}

fn ids(request: &Request) -> Vec<u8> {
    let Request::Enqueue(ops::Enqueue { jobs, .. }) = request else { panic!("expected an enqueue") };
    jobs.iter().map(|job| job.id.expect("an id").0[0]).collect()
}

fn taken(numbers: &[u8]) -> Result<Response, ApiError> {
    Ok(Response::Enqueued(numbers.iter().map(|n| EnqueueOutcome::new(JobId([*n; 16]), false)).collect()))
}

fn first_ids(answer: &mut Answer) -> Vec<u8> {
    let answers = answer.try_recv().expect("answered").expect("taken");
    answers.iter().map(|a| a.id.0[0]).collect()
}

#[tokio::test]
async fn concurrent_enqueues_to_a_queue_share_one_frame_but_get_separate_responses() {
    let mut client = ClientCalls::new();
    let mut one = client.enqueue("a", &[1]).await;
    let mut other_queue = client.enqueue("b", &[2]).await;
    let mut two = client.enqueue("a", &[3, 4]).await;

    let frames = client.written();
    assert_eq!(frames.iter().map(|(_, request)| ids(request)).collect::<Vec<_>>(), [vec![1, 3, 4], vec![2]]);

    client.calls.answer(frames[0].0, taken(&[1, 3, 4]), Instant::now());
    assert_eq!((first_ids(&mut one), first_ids(&mut two)), (vec![1], vec![3, 4]));
    assert!(other_queue.try_recv().is_err(), "the other frame is not answered yet");
    client.calls.answer(frames[1].0, taken(&[2]), Instant::now());
    assert_eq!(first_ids(&mut other_queue), [2]);
    assert!(client.calls.is_empty());
    assert_eq!(client.budget.used(), (0, 0), "the buffer space is released");
}

/// The response to a shared frame is split into one vector per caller. If each vector kept the capacity for
/// all remaining jobs, a frame with 1,000 callers would allocate half a million entries.
#[tokio::test]
async fn splitting_a_shared_response_does_not_overallocate_the_vector_of_each_caller() {
    let mut client = ClientCalls::new();
    let mut callers = Vec::new();
    for number in 0..100 {
        callers.push(client.enqueue("a", &[number]).await);
    }
    let (number, request) = client.written().remove(0);
    client.calls.answer(number, taken(&ids(&request)), Instant::now());
    for mut caller in callers {
        let answers = caller.try_recv().expect("answered").expect("taken");
        assert!(answers.len() == 1 && answers.capacity() < 10, "capacity is {}", answers.capacity());
    }
}

#[tokio::test]
async fn new_jobs_are_not_added_to_an_enqueue_frame_that_was_already_sent() {
    let mut client = ClientCalls::new();
    let _one = client.enqueue("a", &[1]).await;
    assert_eq!(client.written().len(), 1);
    let _two = client.enqueue("a", &[2]).await;
    assert_eq!(ids(&client.written()[0].1), [2]);
}

#[tokio::test]
async fn rejected_job_does_not_fail_jobs_of_other_callers_in_the_same_batch() {
    // The server returns `Conflict` if a job's unique key is already in use and the job is configured to be
    // refused in that case.
    for code in [ErrorCode::Invalid, ErrorCode::Conflict] {
        let mut client = ClientCalls::new();
        let mut good = client.enqueue("a", &[1]).await;
        let mut bad = client.enqueue("a", &[2]).await;
        let frames = client.written();
        let refusal = || Err(ApiError::new(code, "job 1 of the batch: no"));
        client.calls.answer(frames[0].0, refusal(), Instant::now());

        let again = client.written();
        assert_eq!(again.iter().map(|(_, request)| ids(request)).collect::<Vec<_>>(), [vec![1], vec![2]]);
        client.calls.answer(again[0].0, taken(&[1]), Instant::now());
        client.calls.answer(again[1].0, refusal(), Instant::now());
        assert_eq!(first_ids(&mut good), [1]);
        let returned = bad.try_recv().expect("answered").expect_err("refused");
        assert_eq!((returned.error.code(), returned.jobs), (Some(code), vec![spec(2)]));
    }
}

#[tokio::test]
async fn disconnect_resends_idempotent_requests_and_fails_other_requests_in_flight() {
    let mut client = ClientCalls::new();
    let mut enqueued = client.enqueue("a", &[1]).await;
    let mut listed = client.call(ops::ListQueues).await;
    let mut triggered =
        client.call(Request::from(ops::TriggerSchedule { name: "s".to_owned(), nominal: None })).await;
    assert_eq!(client.written().len(), 3);
    let mut unwritten =
        client.call(Request::from(ops::TriggerSchedule { name: "t".to_owned(), nominal: None })).await;

    client.calls.disconnected();
    assert!(matches!(triggered.try_recv(), Ok(Err(Error::AnswerLost))));
    let again = client.written();
    assert_eq!(again.len(), 3, "the enqueue, the list, and the trigger that was never sent: {again:?}");
    assert_eq!(ids(&again[0].1), [1]);
    assert!(enqueued.try_recv().is_err() && listed.try_recv().is_err() && unwritten.try_recv().is_err());
}

#[tokio::test]
async fn requests_that_could_take_effect_twice_are_not_resent() {
    fn parsed<T: serde::de::DeserializeOwned>(json: &str) -> T {
        serde_json::from_str(json).expect("a valid request")
    }
    let requests = [
        Request::from(parsed::<ops::StartBulk>(r#"{"act":"retry","filter":"state:dead"}"#)),
        Request::from(ops::CreateToken { spec: parsed(r#"{"name":"shop","role":"producer"}"#) }),
        Request::from(ops::RevokeToken { token: "shop".to_owned() }),
        Request::from(ops::RetryJob { id: JobId([1; 16]), queue: None, reset_attempts: false }),
        Request::from(ops::RetryDead { queue: name("a"), kind: None, reset_attempts: false }),
        Request::from(ops::DeleteDead { queue: name("a"), kind: None }),
        Request::from(ops::DeleteExchange { exchange: "shop".to_owned() }),
        Request::from(ops::UnbindQueue { binding: parsed(r#"{"exchange":"shop","queue":"a"}"#) }),
        Request::from(ops::DrainNode { node: None, hold_ms: 1 }),
    ];
    let server = welcome();
    for request in requests {
        let mut client = ClientCalls::new();
        let mut answer = client.call(request.clone()).await;
        assert_eq!(client.written_to(&server).len(), 1);
        client.calls.disconnected();
        assert!(client.written_to(&server).is_empty(), "{request:?} was resent");
        assert!(matches!(answer.try_recv(), Ok(Err(Error::AnswerLost))), "{request:?}");
    }
}

#[tokio::test]
async fn request_is_not_sent_if_its_future_is_dropped_first() {
    let mut client = ClientCalls::new();
    let gone = client.enqueue("a", &[1, 2]).await;
    let mut stays = client.enqueue("a", &[3]).await;
    let also_gone = client.enqueue("b", &[4]).await;
    let triggered =
        client.call(Request::from(ops::TriggerSchedule { name: "s".to_owned(), nominal: None })).await;
    drop((gone, also_gone, triggered));
    let frames = client.written();
    assert_eq!(frames.iter().map(|(_, request)| ids(request)).collect::<Vec<_>>(), [vec![3]]);
    client.calls.answer(frames[0].0, taken(&[3]), Instant::now());
    assert_eq!(first_ids(&mut stays), [3]);
    assert!(client.calls.is_empty());
    assert_eq!(client.budget.used(), (0, 0));
}

#[tokio::test]
async fn request_whose_future_was_dropped_is_not_resent_after_a_disconnect() {
    let mut client = ClientCalls::new();
    let gone = client.enqueue("a", &[1]).await;
    let _stays = client.enqueue("a", &[2]).await;
    assert_eq!(ids(&client.written()[0].1), [1, 2]);
    drop(gone);
    client.calls.disconnected();
    assert_eq!(ids(&client.written()[0].1), [2]);
}

#[tokio::test]
async fn abandoned_requests_release_their_buffer_space_while_disconnected() {
    let mut client = ClientCalls::new();
    for _ in 0..10 {
        drop(client.enqueue("a", &[1]).await);
    }
    let stays = client.enqueue("a", &[2]).await;
    client.calls.drop_abandoned();
    assert_eq!(client.budget.used().0, 1);
    drop(stays);
    client.calls.drop_abandoned();
    assert!(client.calls.is_empty() && client.budget.used() == (0, 0));
    let _later = client.enqueue("a", &[3]).await;
    assert_eq!(ids(&client.written()[0].1), [3]);
}

#[tokio::test]
async fn enqueue_is_retried_while_the_server_is_busy_and_fails_after_a_timeout() {
    let mut client = ClientCalls::new();
    let mut answer = client.enqueue("a", &[1]).await;
    let busy = || Err(ApiError { retry_after_ms: Some(40), ..ApiError::new(ErrorCode::Busy, "full") });
    let number = client.written()[0].0;
    let begin = Instant::now();
    client.calls.answer(number, busy(), begin);
    assert_eq!(client.calls.next_retry(), Some(begin + Duration::from_millis(40)));
    client.calls.wake(begin + Duration::from_millis(39));
    assert_eq!(client.written(), []);
    client.calls.wake(begin + Duration::from_millis(40));
    assert_eq!(client.written().len(), 1);
    client.calls.answer(number, busy(), begin + BUSY_RETRY_TIMEOUT);
    let returned = answer.try_recv().expect("answered").expect_err("still busy");
    assert_eq!(returned.error.code(), Some(ErrorCode::Busy));
}

#[tokio::test]
async fn enqueue_frames_respect_the_limits_on_job_count_and_size() {
    let mut client = ClientCalls::new();
    let mut answers = Vec::new();
    for _ in 0..FRAME_JOBS_MAX + 1 {
        answers.push(client.enqueue("a", &[1]).await);
    }
    let counts: Vec<usize> = client.written().iter().map(|(_, request)| ids(request).len()).collect();
    assert_eq!(counts, [FRAME_JOBS_MAX, 1]);

    let mut answer = client.enqueue("a", &[1]).await;
    let mut out = BytesMut::new();
    client.calls.write(&mut out, usize::MAX, &Welcome { frame_bytes_max: 8, ..welcome() });
    assert!(out.is_empty(), "a frame over the server's limit must not be sent");
    assert_eq!(
        answer.try_recv().expect("answered").expect_err("refused").error.code(),
        Some(ErrorCode::TooLarge)
    );
}

#[tokio::test]
async fn many_waits_share_requests() {
    let (mut client, mut answers) = (ClientCalls::new(), Vec::new());
    for n in 0..SINGLE_WAITS_MAX + limits::WAIT_JOBS_MAX + 2 {
        let id = JobId((n as u128).to_be_bytes());
        answers.push(client.call(ops::WaitJob { id, queue: None, timeout_ms: 5_000 }).await);
    }
    let server = welcome();
    let mut frames = client.written_to(&server);
    assert_eq!(frames.len(), SINGLE_WAITS_MAX + 2);
    // The last job is unknown. The wait before it is sent again, and times out.
    for (ended, code) in [
        (vec![(1, Err(ApiError::new(ErrorCode::NotFound, "no job")))], ErrorCode::NotFound),
        (Vec::new(), ErrorCode::Timeout),
    ] {
        client.calls.answer(frames.pop().unwrap().0, Ok(Response::EndedJobs(ended)), Instant::now());
        assert_eq!(answers.pop().unwrap().try_recv().unwrap().unwrap_err().code(), Some(code));
        frames = client.written_to(&server);
    }
    assert!(frames.is_empty() && answers.iter_mut().all(|answer| answer.try_recv().is_err()));
}

#[tokio::test(start_paused = true)]
async fn waits_that_begin_one_after_the_other_share_requests() {
    let (mut client, mut answers, mut frames) = (ClientCalls::new(), Vec::new(), 0);
    let server = welcome();
    for n in 0..2_000_u128 {
        answers.push(
            client.call(ops::WaitJob { id: JobId(n.to_be_bytes()), queue: None, timeout_ms: 5_000 }).await,
        );
        frames += client.written_to(&server).len();
    }
    assert_eq!(frames, SINGLE_WAITS_MAX + merged_waits::PROMPT_MERGES_MAX);
    tokio::time::sleep_until(client.calls.next_retry().unwrap()).await;
    client.calls.wake(Instant::now());
    let rest = client.written_to(&server);
    assert!(
        matches!(&rest[..], [(_, Request::WaitJobs(ops::WaitJobs { jobs, .. }))] if jobs.len() == 2_000 - frames)
    );
}
