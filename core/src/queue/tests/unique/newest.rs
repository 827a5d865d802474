//! Tests that a job with a unique key gets the payload of the newest request, and that a repeated request
//! changes nothing.

use super::*;
use crate::requests::{GroupLimits, JobView, SettingsChange};
use crate::store::Write;

impl SmallWindowQueue {
    pub(super) fn view(&self, n: u8) -> JobView {
        self.driver.queue().view(&id(n)).expect("the job is in memory")
    }

    pub(super) fn report(&mut self, id: JobId, token: Token, verdict: Verdict) {
        let outcomes = vec![(id, token, verdict)];
        self.take(Op::Ask(Command::Report { reply: RequestId(2), outcomes }, ())).unwrap();
    }

    /// Runs all jobs that are ready within a minute, and returns their payloads.
    pub(super) fn drain(&mut self) -> Vec<String> {
        self.pass(60_000);
        let mut payloads = Vec::new();
        while self.driver.queue().ready_count() > 0 {
            let (id, token, payload) = self.fetch();
            self.report(id, token, Verdict::Done(None));
            payloads.push(String::from_utf8(payload.data.to_vec()).unwrap());
        }
        payloads
    }

    pub(super) fn set_group_limits(&mut self, groups: &str, limits: GroupLimits) {
        let command = Command::set_group_limits(RequestId(4), groups, limits);
        self.take(Op::Ask(command, ())).unwrap();
    }
}

fn expiring(mut spec: JobSpec, at: Timestamp) -> JobSpec {
    spec.options_mut().expires_at = Some(at);
    spec
}

#[test]
fn unique_job_takes_its_expiry_from_the_newest_request() {
    let key = Unique::key("a").until_start();
    for (how, payload) in [(key.clone().or_debounce(), "5"), (key.or_reschedule(), "1")] {
        let mut queue = SmallWindowQueue::new();
        for n in 1..=5 {
            queue.one(expiring(delayed(n, &how, 1_000), queue.now.wall.plus_ms(3_000)));
            queue.pass(600);
        }
        queue.pass(400);
        assert_eq!(queue.fetch().2, Payload::json(payload));
    }
    let (mut queue, replace) = (SmallWindowQueue::new(), Unique::key("a").or_replace());
    let now = queue.now.wall;
    queue
        .enqueue(vec![
            expiring(job(1, &replace), now.plus_ms(10)),
            expiring(job(2, &replace), now.plus_ms(20)),
        ])
        .unwrap();
    assert_eq!(queue.view(1).expires_at, Some(now.plus_ms(20)));
    queue.one(job(3, &replace));
    assert_eq!(queue.drain(), ["3"]);
}

#[test]
fn expired_job_on_disk_does_not_block_a_new_job_with_the_same_unique_key() {
    let (mut queue, unique) = (SmallWindowQueue::new(), Unique::key("a"));
    queue.enqueue((10..16).map(|n| job(n, &Unique::payload())).collect()).unwrap();
    queue.one(expiring(job(1, &unique), queue.now.wall.plus_ms(10)));
    queue.pass(20);
    assert_eq!(queue.one(job(2, &unique)), (id(2), false));
}

#[test]
fn job_replaced_while_running_is_not_started_again() {
    let rejected = Verdict::Dead { error: "no".to_owned() };
    let ends =
        [Some(failed()), Some(rejected), Some(Verdict::Snooze { ms: 5 }), Some(Verdict::Released), None];
    for (end, restart) in ends.into_iter().flat_map(|end| [(end.clone(), false), (end, true)]) {
        let (mut queue, unique) = (SmallWindowQueue::new(), Unique::key("a").or_replace());
        // The two jobs share a chunk, so the replaced job must move to a record of its own.
        queue.enqueue(vec![job(1, &unique), job(9, &Unique::payload())]).unwrap();
        let (_, token, _) = queue.fetch();
        assert_eq!(queue.one(job(2, &unique)), (id(2), false));
        let mut queue = if restart { queue.restarted() } else { queue };
        if let Some(verdict) = end {
            queue.report(id(1), token, verdict);
        } else {
            queue.driver.take([Op::Tell(Command::Lost { worker: ANN, why: "killed".to_owned() })]);
            queue.settle();
        }
        let old = queue.view(1);
        assert_eq!(old.state, JobState::Cancelled);
        assert!(old.reason.starts_with(&format!("replaced by job {}", id(2))), "{}", old.reason);
        assert_eq!(queue.drain(), ["9", "2"]);
    }
}

#[test]
fn debounce_replaces_a_retrying_job_even_after_it_has_released_its_unique_key() {
    let key = Unique::key("a").until_start();
    for (how, ran) in [(key.clone().or_debounce(), &["2"][..]), (key, &["2", "1"])] {
        let mut queue = SmallWindowQueue::new();
        bring(&mut queue, &how, Some(JobState::Retrying));
        assert_eq!(queue.one(job(2, &how)), (id(2), false));
        assert_eq!(queue.drain(), ran);
    }
}

#[test]
fn replacing_a_retrying_job_resets_its_attempts_only_if_the_payload_changes() {
    let (mut queue, unique) = (SmallWindowQueue::new(), Unique::key("a").or_replace());
    bring(&mut queue, &unique, Some(JobState::Retrying));
    queue.one(JobSpec { payload: Payload::json("1"), ..job(2, &unique) });
    assert_eq!((queue.view(1).state, queue.view(1).attempt), (JobState::Retrying, 1));
    queue.one(job(3, &unique));
    assert_eq!((queue.view(1).state, queue.view(1).attempt), (JobState::Ready, 0));
    assert_eq!(queue.fetch().2, Payload::json("3"));
}

#[test]
fn replacing_the_payload_of_a_unique_job_also_updates_its_kind_and_group() {
    let unique = Unique::key("a").per_queue().or_replace();
    let of = |n, kind: &str| JobSpec {
        kind: kind.to_owned(),
        payload: Payload::json(format!(r#"{{"via":"{kind}"}}"#)),
        ..job(n, &unique)
    };
    for one_request in [false, true] {
        let mut queue = SmallWindowQueue::new();
        let path = Some("args.via".to_owned());
        queue
            .take(Op::Ask(
                Command::change_settings(
                    RequestId(4),
                    SettingsChange { group_by: Some(path), ..SettingsChange::default() },
                ),
                (),
            ))
            .unwrap();
        queue.set_group_limits("email", GroupLimits { at_once: Some(0), ..GroupLimits::default() });
        for jobs in [of(1, "email"), of(2, "sms")].chunks(if one_request { 2 } else { 1 }) {
            queue.enqueue(jobs.to_vec()).unwrap();
        }
        assert_eq!(queue.fetch().0, id(1), "the job has left the paused group");
        assert_eq!(queue.view(1).kind, "sms");
    }
}

#[test]
fn repeated_unique_enqueue_changes_nothing_and_gets_the_same_reply() {
    for (unique, payload) in [(Unique::key("a").or_replace(), "3"), (Unique::key("a"), "1")] {
        for restart in [false, true] {
            let mut queue = SmallWindowQueue::new();
            (1..=3).for_each(|n| assert_eq!(queue.one(job(n, &unique)).0, id(1)));
            let mut queue = if restart { queue.restarted() } else { queue };
            assert_eq!(queue.one(job(2, &unique)), (id(1), true));
            assert_eq!(queue.drain(), [payload]);
            assert_eq!(queue.one(job(3, &unique)), (id(1), true));
            assert_eq!(queue.driver.queue().ready_count(), 0);
        }
    }
}

#[test]
fn repeated_unique_enqueue_is_detected_before_the_first_request_is_durable() {
    let (mut queue, unique) = (SmallWindowQueue::new(), Unique::key("a").or_replace());
    let ask = |(reply, n)| {
        let new = NewJobs { jobs: vec![job(n, &unique)], ..NewJobs::default() };
        Op::Ask(Command::Enqueue { reply: RequestId(reply), new }, ())
    };
    queue.driver.take((1..).zip([1, 2, 3, 2]).map(ask));
    queue.settle();
    assert_eq!(queue.answers[3], queue.answers[1]);
    assert_eq!(queue.drain(), ["3"]);
}

#[test]
fn records_of_deduplicated_requests_are_deleted_when_their_ids_expire() {
    let (mut queue, unique) = (SmallWindowQueue::new(), Unique::key("a"));
    queue.enqueue(vec![job(1, &unique), job(2, &unique)]).unwrap();
    queue.drain();
    assert_eq!(queue.records_with_ids(1), 1);
    queue.pass(Memory::default().chosen_ms + 1);
    let mut queue = queue.restarted();
    assert_eq!(queue.records_with_ids(1), 0);
    assert_eq!(queue.one(job(2, &unique)), (id(2), false));
}

#[test]
fn stored_schedule_still_fires_if_its_unique_key_path_is_missing_from_the_payload() {
    let (mut queue, unique) = (SmallWindowQueue::new(), Unique::by(["missing"]));
    assert_eq!(queue.enqueue(vec![job(1, &unique)]).unwrap_err().code, ErrorCode::Invalid);
    let alongside = vec![Write::Delete { key: crate::store::keys::schedule_key("nightly") }];
    let new = NewJobs { jobs: vec![job(1, &unique)], alongside, ..NewJobs::default() };
    queue.take(Op::Ask(Command::Enqueue { reply: RequestId(1), new }, ())).unwrap();
    assert_eq!(queue.drain(), ["1"]);
}

#[test]
fn group_blocked_by_a_dead_job_stays_blocked_after_pause_and_resume() {
    let mut queue = SmallWindowQueue::new();
    queue.set_group_limits("*", GroupLimits { in_order: true, dead_blocks: true, ..GroupLimits::default() });
    for n in 1..=2 {
        let mut spec = job(n, &Unique::payload());
        spec.options_mut().set_group(Some("a".to_owned()));
        queue.one(spec);
    }
    queue.end(Verdict::Dead { error: "no".to_owned() });
    for groups in ["a", "a*"] {
        queue.set_group_limits(groups, GroupLimits { at_once: Some(0), ..GroupLimits::default() });
        queue.set_group_limits(groups, GroupLimits::default());
        assert_eq!(queue.driver.queue().group("a").unwrap().blocked_by, Some(id(1)), "{groups}");
    }
}

#[test]
fn new_job_is_enqueued_if_the_holder_of_its_unique_key_ended_without_success() {
    let (success, time) = (Unique::key("a").until_success(), Unique::key("a").once_per(HOUR));
    for (unique, state) in [
        (&success, JobState::Dead),
        (&time, JobState::Dead),
        (&time, JobState::Expired),
        (&time, JobState::Cancelled),
    ] {
        for how in [unique.clone().or_replace(), unique.clone().or_debounce()] {
            let mut queue = SmallWindowQueue::new();
            bring(&mut queue, &how, Some(state));
            assert_eq!(queue.one(job(3, unique)), (id(1), true), "{state}");
            assert_eq!(queue.one(job(2, &how)), (id(2), false), "{state}");
            assert_eq!(queue.act(retry, 1).unwrap_err().code, ErrorCode::Conflict);
            assert_eq!(queue.drain(), ["2"]);
        }
    }
}

#[test]
fn reason_for_replacing_a_job_has_no_error_text_if_the_error_is_empty() {
    let (mut queue, unique) = (SmallWindowQueue::new(), Unique::key("a").or_replace());
    queue.one(job(1, &unique));
    let (_, token, _) = queue.fetch();
    queue.one(job(2, &unique));
    queue.report(id(1), token, Verdict::Retry { error: String::new(), retry_in_ms: None });
    assert_eq!(queue.view(1).reason, format!("replaced by job {}", id(2)));
}

#[test]
fn missing_payload_path_for_a_unique_key_or_group_causes_a_warning() {
    let mut queue = SmallWindowQueue::new();
    let warning = |queue: &SmallWindowQueue, paths: [&str; 2]| {
        let spec = JobSpec { payload: Payload::json(r#"{"a":1,"b":null}"#), ..job(1, &Unique::by(paths)) };
        queue.driver.queue().path_warning(&spec)
    };
    assert_eq!(warning(&queue, ["a", "b"]), None);
    assert!(warning(&queue, ["a", "c"]).unwrap().contains("no value at c (its keys are a, b)"));
    for (path, warns) in [("a", false), ("b", true), ("c", true)] {
        let command = Command::change_settings(
            RequestId(4),
            SettingsChange { group_by: Some(Some(path.to_owned())), ..SettingsChange::default() },
        );
        queue.take(Op::Ask(command, ())).unwrap();
        assert_eq!(warning(&queue, ["a", "b"]).is_some(), warns, "{path}");
    }
}
