//! Tests delivery by kind and label against a model that keeps the waiting jobs in a plain list.

use windlass_core::id::WorkerId;
use windlass_core::queue::{Command, Window};
use windlass_core::requests::{GroupLimits, topic_matches};
use windlass_core::retry::mix;

use crate::stored_queue::{Leased, StoredQueue, job};

const TINY: Window = Window { jobs: 8, bytes: 1 << 20, load: 4 };
const KINDS: [&str; 4] = ["mail", "resize", "orders.eu.created", "orders.us.paid"];
const GROUPS: [&str; 5] = ["", "", "a", "b", ORDERED];
const ORDERED: &str = "ledger";
const NEEDS: [&[&str]; 4] = [&[], &[], &["gpu"], &["eu", "gpu"]];
/// The kinds and labels of each worker. The last one can run every job.
const WORKERS: [(&[&str], &[&str]); 4] = [
    (&["mail"], &[]),
    (&["resize", "orders.*.created"], &["gpu"]),
    (&["orders.#"], &["eu", "gpu"]),
    (&[], &["eu", "gpu"]),
];

#[derive(Debug, Clone, Copy)]
struct Job {
    number: usize,
    kind: &'static str,
    group: &'static str,
    needs: &'static [&'static str],
}

#[derive(Default)]
struct Model {
    waiting: Vec<Job>,
    running: Vec<(Job, Leased)>,
}

impl Model {
    /// Returns the jobs that `worker` may receive. Jobs with the same kind, group and labels run in order of
    /// arrival.
    fn allowed(&self, worker: u8) -> Vec<usize> {
        let (kinds, labels) = WORKERS[usize::from(worker)];
        let is_allowed = |job: &&Job| {
            let blocks = |other: &Job| {
                other.group == job.group
                    && (job.group == ORDERED || (other.kind, other.needs) == (job.kind, job.needs))
            };
            (kinds.is_empty() || kinds.iter().any(|pattern| topic_matches(pattern, job.kind)))
                && job.needs.iter().all(|label| labels.contains(label))
                && !self.waiting.iter().any(|other| other.number < job.number && blocks(other))
                && !(job.group == ORDERED && self.running.iter().any(|(other, _)| other.group == ORDERED))
        };
        self.waiting.iter().filter(is_allowed).map(|job| job.number).collect()
    }

    /// Fetches a job, and checks that the worker receives a job that it can run if there is one. If
    /// `in_order` is false, the delivery order is checked only for the group that requires strict order.
    fn fetch(&mut self, queue: &mut StoredQueue, worker: u8, in_order: bool, seed: u64) {
        let allowed = self.allowed(worker);
        let Some(leased) = queue.fetch_within(worker, 5_000) else {
            return assert!(
                allowed.is_empty(),
                "seed {seed}: worker {worker} got no job although it can run {allowed:?}"
            );
        };
        let job = self.waiting.remove(
            self.waiting
                .iter()
                .position(|job| job.number == leased.0)
                .expect("the delivered job was waiting"),
        );
        let is_alike = |other: &Job| {
            allowed.contains(&other.number)
                && (other.kind, other.group, other.needs) == (job.kind, job.group, job.needs)
        };
        let is_excused = !in_order && job.group != ORDERED && self.waiting.iter().any(is_alike);
        assert!(allowed.contains(&job.number) || is_excused, "seed {seed}: worker {worker} got {job:?}");
        self.running.push((job, leased));
    }
}

fn connect(queue: &mut StoredQueue, worker: u8) {
    let (kinds, labels) = WORKERS[usize::from(worker)];
    queue.connect(worker, kinds, labels);
}

fn run_case(seed: u64) {
    let mut state = seed << 32;
    let mut below = |bound: usize| {
        state += 1;
        usize::try_from(mix(state) % bound as u64).expect("the value fits in a usize")
    };
    let (mut queue, mut model) = (StoredQueue::new([TINY, Window::default()][below(2)]), Model::default());
    queue.limit(ORDERED, GroupLimits { in_order: true, ..GroupLimits::default() });
    let mut in_order = true;
    for _ in 0..120 {
        let worker = [0, 0, 1, 1, 2, 2, 3][below(7)];
        match below(20) {
            0..6 => {
                let mut jobs = Vec::new();
                for _ in 0..=below(4) {
                    jobs.push((KINDS[below(4)], GROUPS[below(5)], NEEDS[below(4)]));
                }
                let first = queue.enqueue(jobs.iter().map(|(kind, group, needs)| job(kind, group, needs)));
                let numbered = jobs.into_iter().zip(first..);
                model.waiting.extend(numbered.map(|((kind, group, needs), number)| Job {
                    number,
                    kind,
                    group,
                    needs,
                }));
            }
            6..13 => {
                connect(&mut queue, worker);
                model.fetch(&mut queue, worker, in_order, seed);
            }
            13..18 if !model.running.is_empty() => {
                queue.finish(model.running.remove(below(model.running.len())).1);
            }
            18 => queue.apply(Command::Away { worker: WorkerId([worker; 16]) }),
            19 if below(4) == 0 => {
                // After a restart, new jobs can overtake older jobs with the same kind and labels, because
                // the new jobs are stored in a different key range until the old range has been read.
                in_order = false;
                queue.restart();
            }
            _ => {}
        }
    }
    connect(&mut queue, 3);
    while !model.waiting.is_empty() {
        model.running.drain(..).for_each(|(_, leased)| queue.finish(leased));
        model.fetch(&mut queue, 3, in_order, seed);
    }
    assert_eq!(queue.queue.ready_count(), 0, "seed {seed}");
}

#[test]
#[ignore = "long"]
fn fetch_returns_a_job_if_and_only_if_the_worker_can_run_one() {
    (0..crate::number("WINDLASS_CASES").unwrap_or(2_000) / 25).for_each(run_case);
}

#[test]
fn enqueue_wakes_the_idle_worker_that_handles_the_kind() {
    for group in ["", "a", ORDERED] {
        let mut queue = StoredQueue::new(TINY);
        queue.limit(ORDERED, GroupLimits { in_order: true, ..GroupLimits::default() });
        queue.connect(1, &["old"], &[]);
        queue.connect(2, &["old", "new"], &[]);
        assert_eq!((queue.fetch(1), queue.fetch(2)), (None, None));
        queue.enqueue([job("new", group, &[])]);
        assert_eq!(queue.fetch(1), None);
        assert!(queue.woken.contains(&2), "group {group:?}");
        assert_eq!(queue.run(2), Some(0));
    }
}

#[test]
fn backlog_of_one_kind_keeps_its_order_and_does_not_block_other_kinds() {
    for group in ["", "a"] {
        let mut queue = StoredQueue::new(TINY);
        queue.enqueue((0..200).map(|_| job("resize", group, &[])));
        let mail = queue.enqueue([job("mail", group, &[])]);
        queue.connect(1, &["mail"], &[]);
        assert_eq!((queue.run(1), queue.run(1)), (Some(mail), None));
        assert!(!queue.queue.has_worker(&[], "resize"));
        queue.restart();
        let late = queue.enqueue([job("resize", group, &[])]);
        queue.connect(2, &["resize"], &[]);
        assert!(std::iter::from_fn(|| queue.run(2)).eq((0..200).chain([late])), "group {group:?}");
    }
}

/// The two labels in this test hash to the same key range.
#[test]
fn jobs_without_a_matching_worker_do_not_block_jobs_with_another_label() {
    for group in ["", "a"] {
        let mut queue = StoredQueue::new(TINY);
        queue.enqueue((0..20).map(|_| job("work", group, &["host-183"])));
        let first = queue.enqueue([job("work", group, &["host-205"])]);
        queue.restart();
        let second = queue.enqueue([job("work", group, &["host-205"])]);
        queue.connect(1, &[], &["host-205"]);
        assert_eq!([queue.run(1), queue.run(1), queue.run(1)], [Some(first), Some(second), None]);
    }
}

/// This test would take far too long if the cost per job grew with the number of labels.
#[test]
#[ignore = "long"]
fn jobs_reach_the_right_worker_with_thousands_of_labels_and_kinds() {
    const COUNT: usize = 20_000;
    for group in ["", "a"] {
        let mut queue = StoredQueue::new(Window::default());
        queue.checks = false;
        queue.connect(1, &["work"], &[]);
        assert_eq!(queue.fetch(1), None);
        queue.enqueue((0..COUNT).map(|n| job("work", group, &[&format!("host-{n}")])));
        for n in (0..COUNT).step_by(499) {
            queue.connect(2, &[], &[&format!("host-{n}")]);
            assert_eq!((queue.run(2), queue.run(2)), (Some(n), None), "group {group:?}");
        }
        let first = queue.enqueue((0..2_000).map(|n| job(&format!("orders.{n}"), group, &[])));
        let plain = queue.enqueue([job("work", group, &[])]);
        assert_eq!(queue.run(1), Some(plain));
        queue.connect(3, &["orders.*"], &[]);
        let mut ran = std::iter::from_fn(|| queue.run(3)).collect::<Vec<_>>();
        ran.sort_unstable();
        assert!(ran.into_iter().eq(first..plain), "group {group:?}");
    }
}
