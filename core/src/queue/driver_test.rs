//! Tests which outputs a driver produces, and when it releases them.

use std::convert::Infallible;
use std::sync::LazyLock;

use super::*;
use crate::id::{JobId, QueueName};
use crate::job::{JobSpec, Payload};
use crate::queue::{ChunkShape, Deadline, DispatchMode, Length, Memory, NewJobs, QueueConfig, Window};
use crate::time::{Mono, Timestamp};
use crate::wire::Token;

const ANN: WorkerId = WorkerId([1; 16]);
const LEASE_MS: u64 = 1_000;

struct DrivenQueue {
    driver: Driver<Plain>,
    now: Now,
    progress: Progress,
}

/// A shell that identifies replies by a number, and sessions by worker and session number.
#[derive(Debug)]
struct Plain;

impl Shell for Plain {
    type Then = u64;
    type Link = (WorkerId, u64);
    type Look = Infallible;
    type Exclusive = &'static str;
}

impl SessionLink for (WorkerId, u64) {
    fn worker(&self) -> WorkerId {
        self.0
    }

    fn session(&self) -> u64 {
        self.1
    }

    fn labels(&self) -> &[String] {
        static LABELS: LazyLock<[String; 1]> = LazyLock::new(|| ["gpu".to_owned()]);
        &*LABELS
    }
}

impl DrivenQueue {
    fn new() -> DrivenQueue {
        let now = Now { wall: Timestamp(1_000), mono: Mono(0) };
        let config = QueueConfig {
            epoch: 1,
            seed: 1,
            lease_ms: LEASE_MS,
            resume_grace_ms: 200,
            window: Window::default(),
            chunk: ChunkShape::default(),
            dispatch: DispatchMode::Safe,
            memory: Memory::default(),
        };
        let (queue, first) = Queue::create(QueueName::default(), 1, config, now);
        let driver = Driver::new(queue, first, Plain);
        let mut queue = DrivenQueue { driver, now, progress: Progress::default() };
        queue.all_durable();
        queue
    }

    /// Polls the driver until it is idle, and returns a short description of each output.
    fn poll(&mut self) -> Vec<String> {
        let mut outputs = Vec::new();
        while let Some(output) = self.driver.poll(self.now) {
            outputs.push(match output {
                Output::Answer(then, answer) => format!("answer {then}: {}", answer.is_ok()),
                Output::Submit(ticket, _) => format!("submit {ticket}"),
                Output::Send(_, events) => match &events[..] {
                    [WorkerEvent::Deliver { jobs, .. }] => format!("deliver {}", jobs.len()),
                    events => format!("events {}", events.len()),
                },
                Output::Exclusive(action, _) => action.to_owned(),
                Output::Full(_) => "full".to_owned(),
                Output::Stopped(_) => "stopped".to_owned(),
                _ => "else".to_owned(),
            });
        }
        outputs
    }

    fn durable(&mut self, ticket: Ticket) -> Vec<String> {
        self.progress.answer(ticket, Ok(()));
        self.driver.progressed(self.now, &self.progress);
        self.poll()
    }

    fn all_durable(&mut self) {
        self.poll();
        while !self.driver.is_idle() {
            self.durable(self.driver.queue().tickets().0);
        }
    }

    fn enqueue(&mut self, n: u8) -> Vec<String> {
        self.driver.take([enqueue(n)]);
        self.poll()
    }

    fn fetch(&mut self, session: u64) -> Vec<String> {
        self.driver.take([Op::Fetch { link: (ANN, session), slots: 1 }]);
        self.poll()
    }
}

fn blocking_fetch(session: u64, slots: u32) -> Op<Plain> {
    Op::BlockingFetch { link: (ANN, session), slots }
}

/// Returns an operation that enqueues job `n`. Its reply also has the number `n`.
fn enqueue(n: u8) -> Op<Plain> {
    let job = JobSpec { id: Some(JobId([n; 16])), ..JobSpec::new("work", Payload::json("1")) };
    let new = NewJobs { jobs: vec![job], ..NewJobs::default() };
    Op::Ask(Command::Enqueue { reply: RequestId(n.into()), new }, n.into())
}

#[test]
fn reply_waits_for_its_own_commit_but_not_for_later_commits() {
    let mut queue = DrivenQueue::new();
    let last = queue.driver.queue().tickets().0;
    assert_eq!(queue.enqueue(1), [format!("submit {}", last + 1)]);
    assert_eq!(queue.enqueue(2), [format!("submit {}", last + 2)]);
    assert_eq!(queue.durable(last + 1), ["answer 1: true"]);
    assert_eq!(queue.durable(last + 2), ["answer 2: true"]);
}

#[test]
fn pending_delivery_is_dropped_when_the_worker_opens_a_new_session() {
    let mut queue = DrivenQueue::new();
    queue.enqueue(1);
    queue.all_durable();
    assert!(matches!(&queue.fetch(1)[..], [submit] if submit.starts_with("submit")));
    let resume = Op::Resume { link: (ANN, 2), leases: Vec::new(), then: 9 };
    queue.driver.take([resume]);
    queue.poll();
    let outputs = queue.durable(queue.driver.queue().tickets().0);
    assert!(outputs.contains(&"answer 9: true".to_owned()), "{outputs:?}");
    assert!(outputs.iter().all(|outputs| !outputs.starts_with("deliver")), "{outputs:?}");
}

/// The actor queues operations, so a batch can become durable after a resume was queued and before it is
/// executed.
#[test]
fn delivery_is_dropped_if_a_new_session_begins_before_it_is_sent() {
    let mut queue = DrivenQueue::new();
    queue.enqueue(1);
    queue.all_durable();
    queue.fetch(1);
    queue.driver.take([Op::Resume { link: (ANN, 2), leases: Vec::new(), then: 9 }]);
    let outputs = queue.durable(queue.driver.queue().tickets().0);
    assert!(outputs.iter().all(|outputs| !outputs.starts_with("deliver")), "{outputs:?}");
}

#[test]
fn resume_from_an_outdated_worker_session_does_not_end_any_lease() {
    let mut queue = DrivenQueue::new();
    queue.enqueue(1);
    queue.fetch(2);
    queue.all_durable();
    queue.driver.take([Op::Resume { link: (ANN, 1), leases: Vec::new(), then: 9 }]);
    assert_eq!(queue.poll(), ["answer 9: false"]);
    assert!(queue.driver.queue().is_leased(&JobId([1; 16]), Token { epoch: 1, delivery: 1 }));
}

#[test]
fn blocking_fetch_receives_jobs_enqueued_together_in_one_delivery() {
    let mut queue = DrivenQueue::new();
    queue.driver.take([blocking_fetch(1, 5)]);
    assert_eq!(queue.poll(), [""; 0]);
    queue.driver.take([enqueue(1), enqueue(2)]);
    queue.poll();
    let outputs = queue.durable(queue.driver.queue().tickets().0);
    assert_eq!(outputs, ["answer 1: true", "answer 2: true", "deliver 2"]);
    queue.enqueue(3);
    let outputs = queue.durable(queue.driver.queue().tickets().0);
    assert_eq!(
        outputs,
        ["answer 3: true", "events 1"],
        "the fetch is answered only once, so the next job causes a wake-up"
    );
}

#[test]
fn blocking_fetch_still_uses_the_worker_labels_after_the_queue_is_deleted() {
    let mut queue = DrivenQueue::new();
    queue.driver.take([blocking_fetch(1, 1)]);
    queue.all_durable();
    queue.driver.recreate(queue.now, 2, &queue.progress);
    assert_eq!(queue.poll(), [""; 0]);
    assert_eq!(queue.driver.queue().labels_of(&ANN), ["gpu"]);
}

/// A worker asks no other queue until this one has answered.
#[test]
fn delivery_that_waits_for_its_commit_becomes_empty_if_the_queue_is_deleted_or_stops() {
    for is_deleted in [true, false] {
        let mut queue = DrivenQueue::new();
        queue.enqueue(1);
        queue.all_durable();
        queue.fetch(1);
        if is_deleted {
            queue.driver.recreate(queue.now, 2, &queue.progress);
        } else {
            queue.driver.stop(CommitError::Failed("no".to_owned()));
        }
        let sent = std::iter::from_fn(|| queue.driver.poll(queue.now)).find_map(|output| match output {
            Output::Send(_, events) => events.into_iter().next(),
            _ => None,
        });
        assert_eq!(sent, Some(WorkerEvent::Deliver { jobs: Vec::new(), drained: !is_deleted }));
    }
}

#[test]
fn blocking_fetch_is_cancelled_by_a_new_fetch_or_a_closed_session() {
    let endings = [
        (Op::Fetch { link: (ANN, 1), slots: 0 }, &["deliver 0"][..]),
        (Op::Away { worker: ANN, session: 1 }, &[]),
        (Op::Resume { link: (ANN, 2), leases: Vec::new(), then: 9 }, &["answer 9: true"]),
    ];
    for (ending, outputs) in endings {
        let mut queue = DrivenQueue::new();
        queue.driver.take([blocking_fetch(1, 1), ending]);
        assert_eq!(queue.poll(), outputs);
        queue.enqueue(1);
        assert_eq!(queue.driver.queue().length().jobs, 1, "the job still waits");
    }
}

/// Returns a queue whose only job is leased in a commit that is still in flight, and the ticket of that
/// commit.
fn with_held_delivery() -> (DrivenQueue, Ticket) {
    let mut queue = DrivenQueue::new();
    queue.enqueue(1);
    queue.all_durable();
    queue.fetch(1);
    let leased = queue.driver.queue().tickets().0;
    (queue, leased)
}

#[test]
fn lease_does_not_run_out_while_its_delivery_waits_for_the_commit() {
    let (mut queue, leased) = with_held_delivery();
    queue.now = Now { wall: queue.now.wall.plus_ms(LEASE_MS), mono: queue.now.mono.plus_ms(LEASE_MS) };
    queue.driver.tick();
    queue.poll();
    assert_eq!(queue.durable(leased), ["deliver 1"]);
}

#[test]
fn job_is_not_delivered_and_uses_no_attempt_if_its_lease_ended_before_the_commit() {
    let worker = ANN;
    let (mut queue, leased) = with_held_delivery();
    queue.driver.take([Op::Tell(Command::Lost { worker, why: String::new() })]);
    queue.poll();
    assert_eq!(queue.durable(leased), ["deliver 0"]);
    for ending in [Op::Away { worker, session: 1 }, Op::Lost { worker, session: 1, why: String::new() }] {
        let (mut queue, _) = with_held_delivery();
        queue.driver.take([ending]);
        queue.poll();
        assert_eq!((queue.driver.queue().length().jobs, queue.driver.queue().totals().failed), (1, 0));
    }
}

#[test]
fn queued_lease_renewal_is_applied_before_a_later_tick() {
    let mut queue = DrivenQueue::new();
    queue.enqueue(1);
    queue.fetch(1);
    queue.all_durable();
    queue.now = Now { wall: queue.now.wall.plus_ms(LEASE_MS), mono: queue.now.mono.plus_ms(LEASE_MS) };
    queue.driver.take([Op::Tell(Command::Renew { worker: ANN })]);
    queue.driver.tick();
    queue.poll();
    assert_eq!(queue.driver.queue().running().count(), 1);
}

#[test]
fn batch_refused_by_a_busy_writer_is_resubmitted_before_later_ones() {
    let mut queue = DrivenQueue::new();
    let last = queue.driver.queue().tickets().0;
    queue.driver.take([enqueue(1)]);
    assert!(matches!(queue.driver.poll(queue.now), Some(Output::Submit(..))));
    queue.driver.writer_busy();
    assert_eq!(queue.enqueue(2), [""; 0]);
    assert!(!queue.driver.all_submitted());
    assert_eq!(queue.poll(), [format!("submit {}", last + 1), format!("submit {}", last + 2)]);
}

#[test]
fn batches_are_resent_in_order_after_a_full_disk() {
    let mut queue = DrivenQueue::new();
    let last = queue.driver.queue().tickets().0;
    queue.enqueue(1);
    queue.enqueue(2);
    for ticket in [last + 1, last + 2] {
        queue.progress.answer(ticket, Err(CommitError::Full(String::new())));
    }
    queue.driver.progressed(queue.now, &queue.progress);
    assert_eq!(queue.poll(), ["full"]);
    assert_eq!(queue.enqueue(3), [""; 0], "no batch overtakes the failed batches");
    queue.progress.error = None;
    queue.driver.resend(&queue.progress);
    assert_eq!(queue.poll(), [1, 2, 3].map(|n| format!("submit {}", last + n)));
}

fn publish(n: u8) -> Op<Plain> {
    match enqueue(n) {
        Op::Ask(Command::Enqueue { new, .. }, then) => Op::Publish(new, then),
        op => op,
    }
}

#[test]
fn length_limit_is_applied_after_earlier_publishes_are_enqueued() {
    let mut queue = DrivenQueue::new();
    queue.driver.set_closed(Some(ApiError::new(ErrorCode::Busy, "no room")));
    queue.driver.take([publish(1), publish(2), Op::Tell(Command::Trim(Length { jobs: 1, ..Length::MAX }))]);
    assert_eq!(queue.poll(), [""; 0]);
    queue.driver.set_closed(None);
    queue.all_durable();
    assert!(queue.driver.has_no_ops());
    assert_eq!(queue.driver.queue().ready_count(), 1);
}

#[test]
fn full_queue_accepts_messages_that_were_already_published() {
    let mut queue = DrivenQueue::new();
    let limits = crate::requests::LengthLimits::new(Some(0), None);
    queue.driver.take([Op::Ask(Command::change_settings(RequestId(9), limits), 9), publish(1)]);
    queue.all_durable();
    assert_eq!(queue.driver.queue().ready_count(), 1);
    assert_eq!(queue.enqueue(2), ["answer 2: false"]);
}

#[test]
fn publishes_are_queued_in_order_while_the_queue_refuses_new_jobs() {
    let mut queue = DrivenQueue::new();
    let last = queue.driver.queue().tickets().0;
    queue.driver.set_closed(Some(ApiError::new(ErrorCode::Busy, "no room")));
    queue.driver.take([publish(1), enqueue(2), publish(3)]);
    assert_eq!(queue.poll(), ["answer 2: false"]);
    assert!(queue.driver.published() == Length { jobs: 2, bytes: 2 } && !queue.driver.has_no_ops());
    queue.driver.set_closed(None);
    queue.driver.take([publish(4)]);
    assert_eq!(queue.poll(), [format!("submit {}", last + 3)], "together");
    let all = queue.durable(last + 3);
    assert_eq!(all, [1, 3, 4].map(|n| format!("answer {n}: true")));
    queue.driver.set_closed(Some(ApiError::new(ErrorCode::Busy, "no room")));
    queue.driver.take([publish(5)]);
    queue.poll();
    queue.driver.stop(CommitError::Failed("no".to_owned()));
    assert_eq!(
        queue.poll(),
        ["stopped", "answer 5: false"],
        "a waiting publish is refused when the queue stops"
    );
}

#[test]
fn suspended_queue_submits_earlier_batches_and_postpones_later_operations() {
    let mut queue = DrivenQueue::new();
    let last = queue.driver.queue().tickets().0;
    queue.driver.take([enqueue(1), Op::Exclusive("exclusive", 5), enqueue(2)]);
    assert_eq!(queue.poll(), [format!("submit {}", last + 1), "exclusive".to_owned()]);
    assert!(queue.driver.is_waiting());
    queue.driver.go_on(5, Ok(Reply::Done(0)));
    assert_eq!(queue.poll(), ["answer 5: true".to_owned(), format!("submit {}", last + 2)]);
}

#[test]
fn failed_commit_refuses_pending_and_later_requests() {
    let mut queue = DrivenQueue::new();
    queue.enqueue(1);
    let ticket = queue.driver.queue().tickets().0;
    queue.progress.answer(ticket, Err(CommitError::Failed("no".to_owned())));
    queue.driver.progressed(queue.now, &queue.progress);
    assert_eq!(queue.poll(), ["answer 1: false", "stopped"]);
    assert_eq!(queue.enqueue(2), ["answer 2: false"]);
    assert_eq!(queue.fetch(1), ["deliver 0"]);
    assert_eq!(queue.driver.next_deadline(), Deadline::default());
}

/// If a job were evicted during the read, it would be found neither in memory nor in the store, and its id
/// could be enqueued twice.
#[test]
fn queue_cannot_be_modified_during_a_store_query() {
    let mut queue = DrivenQueue::new();
    let id = JobId::v7(Timestamp(1_000), 7);
    let unknown = Command::Cancel { reply: RequestId(1), id, known: None };
    queue.driver.awaiting_query = Some(Op::Ask(unknown, 1));
    assert!(queue.driver.queue_mut().is_none());
    queue.driver.found(queue.now, Ok(StoreFindings::default()));
    assert_eq!(queue.poll(), ["answer 1: false"]);
    assert!(queue.driver.queue_mut().is_some());
}

/// A resume that presents stale lease tokens still opens the new session. Its reply lists which leases are
/// valid.
#[test]
fn fetch_from_an_outdated_worker_session_is_ignored() {
    let mut queue = DrivenQueue::new();
    let leases = vec![(JobId([1; 16]), Token { epoch: 1, delivery: 1 })];
    queue.driver.take([Op::Resume { link: (ANN, 2), leases, then: 9 }]);
    queue.all_durable();
    assert_eq!(queue.fetch(1), [""; 0]);
    assert_eq!(queue.fetch(2), ["deliver 0"]);
}

#[test]
fn a_flush_waits_for_earlier_writes_and_not_for_later_ones() {
    let mut queue = DrivenQueue::new();
    let last = queue.driver.queue().tickets().0;
    queue.driver.take([Op::Flush(7)]);
    assert_eq!(queue.poll(), ["answer 7: true"]);
    queue.enqueue(1);
    queue.driver.take([Op::Flush(8)]);
    assert_eq!(queue.enqueue(2), [format!("submit {}", last + 2)]);
    assert_eq!(queue.durable(last + 1), ["answer 1: true", "answer 8: true"]);
    queue.driver.take([Op::Flush(9)]);
    queue.poll();
    queue.driver.stop(CommitError::Failed("no".to_owned()));
    assert!(queue.poll().contains(&"answer 9: false".to_owned()));
}
