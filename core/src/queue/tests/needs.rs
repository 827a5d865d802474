//! Tests jobs that cannot always start: jobs with labels, kinds with limits, throttled groups, and groups
//! that a dead job blocks.

use std::sync::Arc;

use super::rules::{ANN, BOB, Rules};
use crate::id::{JobId, RequestId, WorkerId};
use crate::job::{JobSpec, JobState, Payload, RunAt};
use crate::queue::*;
use crate::requests::{GroupLimits, QueueLimits, SettingsChange, StartRate};
use crate::store::keys::JobPosition;
use crate::wire::Verdict;

const BLOCKED: GroupLimits =
    GroupLimits { at_once: None, rate: None, weight: None, in_order: true, dead_blocks: true };

impl Rules {
    fn labelled(&mut self, n: u8, labels: &[&str]) {
        assert!(!self.enqueue(n, |spec| spec.set_needs(labels)));
    }

    fn of_kind(&mut self, n: u8, kind: &str, group: Option<&str>) {
        assert!(!self.enqueue(n, |spec| {
            spec.kind = kind.to_owned();
            if group.is_some() {
                spec.options_mut().set_group(group.map(str::to_owned));
            }
        }));
    }

    fn set_labels(&mut self, worker: WorkerId, labels: &[&str]) {
        let labels = labels.iter().map(|label| (*label).to_owned()).collect::<Arc<[String]>>();
        self.apply(Command::SetLabels { worker, labels });
    }

    fn limit_kind(&mut self, kind: &str, at_once: Option<u32>, rate: Option<StartRate>) {
        let limits = QueueLimits { at_once, rate };
        self.apply(Command::SetKindLimits { reply: RequestId(0), kind: kind.to_owned(), limits });
    }

    fn started_by(&mut self, worker: WorkerId) -> Vec<u8> {
        let mut started = self.fetch(worker, 9).into_iter().map(|(n, ..)| n).collect::<Vec<_>>();
        started.sort_unstable();
        started
    }

    /// Blocks an ordered group with a dead job, and returns that job's stored record.
    fn block(&mut self) -> Known {
        self.apply(Command::set_group_limits(RequestId(0), "ledger", BLOCKED));
        (1..=3).for_each(|n| self.of_kind(n, "work", Some("ledger")));
        let held = self.fetch(ANN, 9);
        assert_eq!(held.len(), 1);
        let outcomes = vec![(JobId([1; 16]), held[0].1, Verdict::Dead { error: "no use".to_owned() })];
        let outs = self.apply(Command::Report { reply: RequestId(0), outcomes });
        assert!(self.order(9).is_empty(), "the dead job blocks the later jobs");
        assert_eq!(self.queue.group("ledger").unwrap().blocked_by, Some(JobId([1; 16])));
        let died = outs.into_iter().find_map(|out| match out {
            QueueOutput::Died(job) => Some((*job).clone()),
            _ => None,
        });
        let place = JobPosition::Dead { seq: self.queue.last_dead() };
        died.map(|job| Box::new(Stored { place, in_chunk: false, job }))
    }
}

#[test]
fn job_is_delivered_only_to_workers_that_have_all_its_labels() {
    let mut rules = Rules::new();
    rules.set_labels(BOB, &["eu", "gpu"]);
    rules.labelled(1, &["eu"]);
    rules.labelled(2, &["gpu", "eu"]);
    rules.labelled(3, &["us"]);
    rules.labelled(4, &[]);
    assert_eq!(rules.started_by(ANN), [4]);
    assert_eq!(rules.started_by(BOB), [1, 2]);
    rules.set_labels(ANN, &["us"]);
    assert_eq!(rules.started_by(ANN), [3]);
}

#[test]
fn only_a_worker_that_can_run_a_job_is_woken_for_it() {
    let mut rules = Rules::new();
    rules.set_labels(BOB, &["eu"]);
    assert_eq!(rules.started_by(ANN).len() + rules.started_by(BOB).len(), 0);
    let mut spec = crate::job::JobSpec::new("work", crate::job::Payload::json("1"));
    spec.id = Some(JobId([1; 16]));
    spec.set_needs(&["eu"]);
    let new = NewJobs { jobs: vec![spec], ..NewJobs::default() };
    let outs = rules.apply(Command::Enqueue { reply: RequestId(0), new });
    assert!(outs.contains(&QueueOutput::WakeUp { worker: BOB }), "{outs:?}");
    assert!(!outs.contains(&QueueOutput::WakeUp { worker: ANN }), "{outs:?}");
}

#[test]
fn backlog_without_a_matching_worker_does_not_block_other_jobs() {
    let mut rules = Rules::new();
    // The window holds eight jobs.
    (1..=40).for_each(|n| rules.labelled(n, &["gpu"]));
    for n in 41..=60 {
        assert!(!rules.enqueue(n, |spec| spec.options_mut().set_group(Some(format!("g{}", n % 7)))));
    }
    let mut started = 0;
    while let [(n, token, _)] = rules.fetch(ANN, 1)[..] {
        assert!(n > 40);
        rules.report(n, token, Verdict::Done(None));
        started += 1;
    }
    assert!(started >= 7, "only {started} jobs started, but every job in memory should start");
}

#[test]
fn concurrency_limit_of_a_job_kind_applies_across_groups() {
    let mut rules = Rules::new();
    rules.of_kind(1, "import", None);
    rules.limit_kind("import", Some(2), None);
    for (n, kind, group) in [
        (2, "import", Some("a")),
        (3, "import", Some("b")),
        (4, "import", None),
        (5, "mail", Some("a")),
        (6, "mail", None),
    ] {
        rules.of_kind(n, kind, group);
    }
    let held = rules.fetch(ANN, 9);
    let imports = held.iter().filter(|(n, ..)| *n <= 4).copied().collect::<Vec<_>>();
    assert_eq!((held.len(), imports.len()), (4, 2), "{held:?}");
    assert_eq!(rules.queue.kind("import").unwrap().running, 2);
    let outcomes = vec![(JobId([imports[0].0; 16]), imports[0].1, Verdict::Done(None))];
    let outs = rules.apply(Command::Report { reply: RequestId(0), outcomes });
    assert!(outs.contains(&QueueOutput::WakeUp { worker: ANN }), "{outs:?}");
    assert_eq!(rules.started_by(ANN).len(), 1);
    rules.limit_kind("import", None, None);
    assert_eq!(rules.started_by(ANN).len(), 1);
}

#[test]
fn new_limit_of_a_job_kind_counts_jobs_that_are_already_running_or_waiting() {
    let mut rules = Rules::new();
    (1..=4).for_each(|n| rules.of_kind(n, "import", None));
    rules.of_kind(5, "mail", None);
    let held = rules.fetch(ANN, 1);
    rules.limit_kind("import", Some(1), None);
    assert_eq!(rules.started_by(BOB), [5], "the limited jobs in front do not block other kinds");
    // A released job is subject to the limit like any other job.
    rules.report(1, held[0].1, Verdict::Released);
    assert_eq!(rules.started_by(BOB).len(), 1);
    rules.limit_kind("import", Some(0), None);
    rules.limit_kind("import", Some(3), None);
    assert_eq!(rules.started_by(BOB).len(), 2);
}

#[test]
fn workers_are_woken_when_the_rate_limit_of_a_job_kind_allows_a_start() {
    let mut rules = Rules::new();
    rules.limit_kind("call", None, Some(StartRate { starts: 1, per_ms: 500, burst: None }));
    (1..=2).for_each(|n| rules.of_kind(n, "call", None));
    assert_eq!(rules.started_by(ANN).len(), 1);
    assert_eq!(rules.queue.next_deadline().mono.map(|at| at.0), Some(501));
    let outs = rules.pass(501);
    assert!(outs.contains(&QueueOutput::WakeUp { worker: ANN }), "{outs:?}");
    assert_eq!(rules.started_by(ANN).len(), 1);
}

#[test]
fn group_limit_counts_jobs_of_all_kinds_and_labels_together() {
    let mut rules = Rules::new();
    rules.set_labels(ANN, &["eu"]);
    rules.limit_kind("import", Some(5), None);
    let limits = GroupLimits { at_once: Some(2), ..GroupLimits::default() };
    rules.apply(Command::set_group_limits(RequestId(0), "*", limits));
    rules.of_kind(1, "import", Some("a"));
    rules.of_kind(2, "mail", Some("a"));
    assert!(!rules.enqueue(3, |spec| {
        spec.set_needs(&["eu"]);
        spec.options_mut().set_group(Some("a".to_owned()));
    }));
    let held = rules.fetch(ANN, 9);
    assert_eq!(held.len(), 2);
    let view = rules.queue.group("a").unwrap();
    assert_eq!((view.running, view.ready), (2, 1));
    rules.report(held[0].0, held[0].1, Verdict::Done(None));
    assert_eq!(rules.started_by(ANN).len(), 1);
}

#[test]
fn throttling_pauses_the_group_without_using_an_attempt_of_the_job() {
    let mut rules = Rules::new();
    (1..=2).for_each(|n| rules.of_kind(n, "call", Some("a")));
    let held = rules.fetch(ANN, 1);
    rules.of_kind(3, "call", Some("b"));
    rules.report(held[0].0, held[0].1, Verdict::Throttle { ms: 30_000 });
    let other = rules.fetch(ANN, 9);
    assert_eq!(other.len(), 1);
    rules.report(3, other[0].1, Verdict::Done(None));
    let view = rules.queue.group("a").unwrap();
    assert_eq!((view.ready, view.throttled_until), (2, Some(rules.now.wall.plus_ms(30_000))));
    let outs = rules.pass(30_000);
    assert!(outs.contains(&QueueOutput::WakeUp { worker: ANN }), "{outs:?}");
    let mut again = rules.fetch(ANN, 9).into_iter().map(|(n, _, attempt)| (n, attempt)).collect::<Vec<_>>();
    again.sort_unstable();
    assert_eq!(again, [(1, 1), (2, 1)]);
}

#[test]
fn throttling_an_ungrouped_job_delays_only_that_job() {
    let mut rules = Rules::new();
    (1..=2).for_each(|n| rules.of_kind(n, "call", None));
    let held = rules.fetch(ANN, 1);
    rules.report(1, held[0].1, Verdict::Throttle { ms: 500 });
    assert_eq!(rules.started_by(ANN), [2]);
    rules.pass(500);
    assert_eq!(rules.started_by(ANN), [1]);
}

#[test]
fn dead_job_blocks_its_ordered_group_until_it_is_retried() {
    let mut rules = Rules::new();
    let known = rules.block();
    rules.apply(Command::Retry { reply: RequestId(0), id: JobId([1; 16]), known });
    let held = rules.fetch(ANN, 9);
    assert_eq!(held.iter().map(|(n, ..)| *n).collect::<Vec<_>>(), [1]);
    rules.report(1, held[0].1, Verdict::Done(None));
    assert_eq!(rules.order(9), [2]);
}

#[test]
fn deleting_a_dead_job_unblocks_its_group() {
    let mut rules = Rules::new();
    let known = rules.block();
    rules.apply(Command::Delete { reply: RequestId(0), id: JobId([1; 16]), known });
    assert_eq!(rules.order(9), [2]);
}

#[test]
fn group_resumes_when_the_option_to_block_on_dead_jobs_is_switched_off() {
    let mut rules = Rules::new();
    rules.block();
    let limits = GroupLimits { dead_blocks: false, ..BLOCKED };
    rules.apply(Command::set_group_limits(RequestId(0), "ledger", limits));
    assert_eq!(rules.order(9), [2]);
}

#[test]
fn group_is_taken_from_the_payload_if_the_client_sets_none() {
    let mut rules = Rules::new();
    let path = Some("customer".to_owned());
    rules.apply(Command::change_settings(
        RequestId(0),
        SettingsChange { group_by: Some(path), ..SettingsChange::default() },
    ));
    rules.enqueue(1, |spec| spec.payload = crate::job::Payload::json(r#"{"customer":7}"#));
    rules.enqueue(2, |spec| {
        spec.payload = crate::job::Payload::json(r#"{"customer":8}"#);
        spec.run_at = RunAt::AfterMs(100);
    });
    rules.pass(100);
    assert_eq!(rules.state(2), Some(JobState::Ready));
    let groups = rules.queue.groups().groups.into_iter().map(|view| view.group).collect::<Vec<_>>();
    assert_eq!(groups, ["7", "8"]);
}

#[test]
fn adjacent_jobs_of_one_request_keep_their_own_group_priority_kind_and_labels() {
    type Change = fn(&mut JobSpec);
    let changes: [(Change, &[u8]); 4] = [
        (|spec| spec.options_mut().set_group(Some("paused".to_owned())), &[1, 3]),
        (|spec| spec.priority = 1, &[2, 1, 3]),
        (|spec| spec.kind = "paused".to_owned(), &[1, 3]),
        (|spec| spec.set_needs(&["gpu"]), &[1, 3]),
    ];
    for (change, expected) in changes {
        let mut rules = Rules::new();
        rules.limit("paused", GroupLimits { at_once: Some(0), ..GroupLimits::default() });
        rules.limit_kind("paused", Some(0), None);
        let mut jobs = [1, 2, 3].map(|n| {
            let mut spec = JobSpec::new("work", Payload::json("null"));
            spec.id = Some(JobId([n; 16]));
            spec.options_mut().set_group(Some("a".to_owned()));
            spec
        });
        change(&mut jobs[1]);
        let new = NewJobs { jobs: jobs.into(), ..NewJobs::default() };
        rules.apply(Command::Enqueue { reply: RequestId(0), new });
        assert_eq!(rules.order(9), expected);
    }
}
