//! Tests updates of waiting jobs and the reset of attempts, for jobs in memory, on disk and in chunks.

use std::time::Duration;

use super::*;
use crate::requests::{GroupLimits, JobUpdate, JobView, SettingsChange};

fn command(n: u8, update: JobUpdate) -> Op<Plain> {
    let (reply, update) = (RequestId(6), Box::new(update));
    Op::Ask(Command::Update { reply, id: id(n), known: None, update, only_unstarted: false }, ())
}

impl SmallWindowQueue {
    fn update(&mut self, n: u8, update: JobUpdate) -> Result<Box<JobView>, ApiError> {
        Ok(Option::try_from(self.take(command(n, update))?)?.unwrap())
    }

    /// Enqueues the jobs 1 to 6, of which most are only on disk.
    fn with_backlog(group: Option<&str>) -> SmallWindowQueue {
        let mut queue = SmallWindowQueue::new();
        let mut jobs: Vec<_> =
            (1..=6).map(|n| JobSpec { options: None, ..job(n, &Unique::payload()) }).collect();
        jobs.iter_mut().for_each(|job| job.options_mut().set_group(group.map(str::to_owned)));
        queue.enqueue(jobs).unwrap();
        queue
    }
}

fn change() -> JobUpdate {
    JobUpdate::default()
}

fn payload(json: &'static str) -> JobUpdate {
    change().payload(Payload::json(json))
}

#[test]
fn update_changes_the_order_or_the_payload_and_survives_a_restart() {
    for (n, update, expected) in [
        (5, payload("50"), "1 2 3 4 50 6"),
        (1, payload("10"), "10 2 3 4 5 6"),
        (2, change().delay(Duration::ZERO).priority(0), "1 2 3 4 5 6"),
        (5, change().priority(1), "5 1 2 3 4 6"),
        (1, change().priority(-1), "2 3 4 5 6 1"),
        (2, change().delay(Duration::from_secs(1)), "1 3 4 5 6 2"),
    ] {
        for restart in [false, true] {
            let mut queue = SmallWindowQueue::with_backlog(None);
            queue.update(n, update.clone()).unwrap();
            let mut queue = if restart { queue.restarted() } else { queue };
            assert_eq!(queue.drain().join(" "), expected, "{update:?}, restart {restart}");
        }
    }
}

#[test]
fn start_time_can_be_moved_in_both_directions() {
    let mut queue = SmallWindowQueue::new();
    queue.one(delayed(1, &Unique::key("a"), 5_000));
    let later = queue.update(1, change().delay(HOUR)).unwrap();
    assert_eq!((later.state, later.run_at), (JobState::Scheduled, queue.now.wall.plus_ms(3_600_000)));
    assert_eq!(queue.update(1, change().priority(3)).unwrap().run_at, later.run_at);
    assert!(queue.drain().is_empty());
    assert_eq!(queue.one(job(2, &Unique::key("a"))), (id(1), true), "the job keeps its key");
    assert_eq!(queue.update(1, change().run_at(Timestamp(0))).unwrap().state, JobState::Ready);
    assert_eq!(queue.fetch().0, id(1));
}

#[test]
fn refused_update_changes_nothing() {
    let text = Payload { content_type: "text/plain".to_owned(), data: "1".into() };
    let mut queue = SmallWindowQueue::new();
    let mut spec = job(1, &Unique::payload());
    spec.options_mut().expires_at = Some(queue.now.wall.plus_ms(100_000));
    queue.one(spec);
    queue.end(failed());
    let before = queue.view(1);
    for (update, reason) in [
        (payload("2").priority(9), "unique key"),
        (change().payload(text), "content type"),
        (change().delay(HOUR), "would expire"),
        (change().max_attempts(1), "max_attempts"),
        (change(), "empty"),
    ] {
        let error = queue.update(1, update).unwrap_err();
        assert!(error.message.contains(reason), "{error}");
        assert_eq!(queue.view(1), before);
    }
}

#[test]
fn only_a_waiting_or_dead_job_can_be_updated() {
    use JobState::*;
    for state in [Scheduled, Ready, Retrying, Running, Succeeded, Dead, Cancelled, Expired] {
        let mut queue = SmallWindowQueue::new();
        bring(&mut queue, &Unique::key("a"), Some(state));
        let can_run = matches!(state, Scheduled | Ready | Retrying | Dead);
        let result = queue.update(1, payload("2")).map(|job| job.state).map_err(|error| error.code);
        assert_eq!(result, if can_run { Ok(state) } else { Err(ErrorCode::Conflict) });
    }
}

/// Otherwise a crash could restore the old payload after a worker has started the new one.
#[test]
fn updated_job_is_not_delivered_before_the_update_is_durable() {
    let mut queue = SmallWindowQueue::with_backlog(None);
    queue.driver.take([command(1, payload("10")), Op::Fetch { link: Ann, slots: 1 }]);
    let outputs: Vec<_> = std::iter::from_fn(|| queue.driver.poll(queue.now)).collect();
    assert!(outputs.iter().any(|output| matches!(output, Output::Submit(..))));
    assert!(!outputs.iter().any(|output| matches!(output, Output::Send(..))));
}

#[test]
fn group_from_the_payload_follows_a_new_payload() {
    let mut queue = SmallWindowQueue::new();
    let path = Some("shop".to_owned());
    queue
        .take(Op::Ask(
            Command::change_settings(
                RequestId(4),
                SettingsChange { group_by: Some(path), ..SettingsChange::default() },
            ),
            (),
        ))
        .unwrap();
    for (n, own_group, expected) in [(1, None, "b"), (2, Some("own"), "own")] {
        let mut spec =
            JobSpec { payload: Payload::json(r#"{"shop":"a"}"#), ..job(n, &Unique::key(n.to_string())) };
        spec.options_mut().set_group(own_group.map(str::to_owned));
        queue.one(spec);
        assert_eq!(queue.update(n, payload(r#"{"shop":"b"}"#)).unwrap().group(), Some(expected));
    }
    assert!(queue.driver.queue().group("a").is_none());
    assert_eq!(queue.driver.queue().first_of_group("b"), Some(id(1)));
}

#[test]
fn ordered_group_keeps_its_order_when_jobs_are_updated() {
    let mut queue = SmallWindowQueue::with_backlog(Some("g"));
    queue.set_group_limits("g", GroupLimits { in_order: true, ..GroupLimits::default() });
    queue.end(failed());
    assert_eq!(queue.update(1, change().delay(Duration::from_secs(9))).unwrap().state, JobState::Retrying);
    queue.update(5, payload("50").priority(9)).unwrap();
    assert_eq!(queue.drain().join(" "), "1 2 3 4 50 6");
}

#[test]
fn job_keeps_its_backoff_when_a_new_payload_moves_it_to_another_ordered_group() {
    let mut queue = SmallWindowQueue::new();
    queue
        .take(Op::Ask(
            Command::change_settings(
                RequestId(3),
                SettingsChange { group_by: Some(Some("c".to_owned())), ..SettingsChange::default() },
            ),
            (),
        ))
        .unwrap();
    queue.set_group_limits("*", GroupLimits { in_order: true, ..GroupLimits::default() });
    queue.one(JobSpec { id: Some(id(1)), ..JobSpec::new("work", Payload::json(r#"{"c":"a"}"#)) });
    queue.end(Verdict::Retry { error: "no".to_owned(), retry_in_ms: Some(3_600_000) });
    let job = queue.update(1, payload(r#"{"c":"b"}"#)).unwrap();
    assert_eq!((job.state, job.run_at), (JobState::Retrying, queue.now.wall.plus_ms(3_600_000)));
}

#[test]
fn reset_gives_a_dead_job_all_its_attempts_and_keeps_its_history() {
    for in_bulk in [false, true] {
        let mut queue = SmallWindowQueue::new();
        let mut spec = job(1, &Unique::key("a"));
        spec.options_mut().max_attempts = Some(2);
        queue.one(spec);
        queue.end(failed());
        queue.pass(50_000);
        queue.end(failed());
        let op = match in_bulk {
            true => Op::Dead { act: DeadAct::ResetAndRetry, ids: vec![id(1)], then: () },
            false => Op::Ask(Command::ResetAndRetry { reply: RequestId(3), id: id(1), known: None }, ()),
        };
        queue.take(op).unwrap();
        queue.end(failed());
        let job = queue.view(1);
        assert_eq!((job.state, job.attempt, job.max_attempts), (JobState::Retrying, 1, 2));
        assert_eq!(job.attempts.iter().map(|run| run.attempt).collect::<Vec<_>>(), [1, 2, 1]);
    }
}
