//! Generates the parameters of a simulation from its seed.

use windlass_core::queue::{DispatchMode, Memory, Most, Window};
use windlass_core::requests::{GroupLimits, QueueLimits, StartRate};
use windlass_core::schedule::{Overlap, ScheduleOptions};

use crate::fault::Size;
use crate::rng::Rng;
use crate::worker::Behaviour;

/// The parameters of a simulated schedule.
#[derive(Debug, Clone)]
pub struct Scheduled {
    /// The index of the queue that receives the schedule's jobs.
    pub queue: usize,
    /// The schedule's interval, or `None` to use `cron`.
    pub every_ms: Option<u64>,
    /// The cron expression that is used if `every_ms` is `None`.
    pub cron: &'static str,
    /// The time zone of the cron expression.
    pub zone: &'static str,
    /// Whether the schedule skips firings that it has missed.
    pub skip: bool,
    /// The schedule's policy for overlap, and how many missed times it fires for.
    pub options: ScheduleOptions,
    /// Whether the operator pauses and resumes the schedule.
    pub steered: bool,
    /// Whether a clock correction has rewound the schedule, so that some of its times were due twice.
    pub corrected: bool,
}

/// The parameters of a simulation.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The number of queues, which share one store.
    pub queues: usize,
    /// The number of workers.
    pub workers: usize,
    /// The number of producers.
    pub producers: usize,
    /// The total number of jobs that the producers enqueue.
    pub jobs: u64,
    /// The number of messages that are published to several queues.
    pub publishes: u64,
    /// The length of the period in which faults start.
    pub faults_ms: u64,
    /// The lease timeout.
    pub lease_ms: u64,
    /// How long a disconnected worker has to resume its leases.
    pub grace_ms: u64,
    /// The heartbeat interval.
    pub beat_ms: u64,
    /// The mean time between a producer's calls.
    pub produce_ms: u64,
    /// The mean time between the operator's calls, or 0 for a run without random operator calls.
    pub operate_ms: u64,
    /// Whether jobs have different priorities.
    pub priorities: bool,
    /// The limits of each queue.
    pub limits: QueueLimits,
    /// The limits of each group, if jobs have groups.
    pub groups: Option<GroupLimits>,
    /// The limits of one job kind. If this is set, some jobs also require labels and workers may throttle
    /// groups.
    pub needs: Option<QueueLimits>,
    /// Whether jobs have unique keys.
    pub unique: bool,
    /// The size of each queue's in-memory window.
    pub window: Window,
    /// Whether jobs are delivered before or after their lease is durable.
    pub dispatch: DispatchMode,
    /// Whether a queue may collect several operations before it executes them, as a real actor does until its
    /// mailbox is empty. If set, workers also switch connections without warning.
    pub gathers: bool,
    /// Whether workers that subscribe to a single queue use blocking fetches, as in the native protocol.
    pub blocks: bool,
    /// For how long, and for how many finished jobs, a queue keeps checking ids for duplicates.
    pub memory: Memory,
    /// The schedules.
    pub schedules: Vec<Scheduled>,
    /// The behaviour of each worker.
    pub behaviour: Vec<Behaviour>,
}

impl Setup {
    /// Generates the parameters for a seed. One run in fifty is a long one.
    pub fn draw(seed: u64) -> Setup {
        let rng = &mut Rng::new(seed, 6);
        let long = rng.chance(20);
        let queues = rng.pick(&[1, 1, 2, 3]);
        let workers = rng.between(1, 3) as usize;
        let producers = rng.between(1, 2) as usize;
        let faults_ms = if long { rng.between(30_000, 90_000) } else { rng.between(3_000, 9_000) };
        let jobs = if long { rng.between(60, 250) } else { rng.between(4, 24) };
        let lease_ms = rng.pick(&[1_200, 2_400, 4_000]);
        let window = match rng.below(4) {
            0 => Window::default(),
            1 => Window { jobs: 2, bytes: 1 << 20, load: 1 },
            2 => Window { jobs: 4, bytes: 1 << 20, load: 2 },
            _ => Window { jobs: 8, bytes: 1_500, load: 4 },
        };
        let burst = rng.chance(300);
        Setup {
            queues,
            workers,
            producers,
            jobs,
            publishes: if queues > 1 { publishes(&mut Rng::new(seed, 18)) } else { 0 },
            faults_ms,
            lease_ms,
            grace_ms: rng.pick(&[300, 800, 1_200]),
            beat_ms: lease_ms / 4,
            produce_ms: if burst { 1 } else { (faults_ms * producers as u64 / (jobs + 1)).max(1) },
            operate_ms: if rng.chance(700) { rng.pick(&[100, 400, 1_000]) } else { 0 },
            priorities: rng.chance(500),
            // Set concurrency and rate limits only in runs with few jobs, because other runs would not finish
            // in time.
            limits: if jobs <= 24 { limited(&mut Rng::new(seed, 18)) } else { QueueLimits::default() },
            groups: grouped(&mut Rng::new(seed, 19), jobs <= 24).map(|limits| GroupLimits {
                dead_blocks: limits.in_order && Rng::new(seed, 21).chance(500),
                ..limits
            }),
            needs: needs(&mut Rng::new(seed, 20), jobs <= 24),
            unique: Rng::new(seed, 19).chance(300),
            window,
            // The following fields use separate random number generators, so that they do not change the
            // other parameters of a seed.
            dispatch: if Rng::new(seed, 16).chance(333) { DispatchMode::Safe } else { DispatchMode::Fast },
            gathers: Rng::new(seed, 241).chance(300),
            blocks: Rng::new(seed, 254).chance(300),
            memory: memory(&mut Rng::new(seed, 17)),
            schedules: (0..rng.pick(&[0, 0, 1, 2]))
                .map(|index| Scheduled { options: schedule_options(seed, index), ..scheduled(rng, queues) })
                .collect(),
            behaviour: (0..workers).map(|_| behaviour(rng, queues)).collect(),
        }
    }

    /// Returns the parameters that are needed to generate faults.
    pub fn size(&self) -> Size {
        Size {
            workers: self.workers,
            clients: self.workers + self.producers + 1,
            faults_ms: self.faults_ms,
            lease_ms: self.lease_ms,
        }
    }
}

fn publishes(rng: &mut Rng) -> u64 {
    if rng.chance(500) { rng.between(5, 30) } else { 0 }
}

/// Picks how long the ids of finished jobs are checked for duplicates: not at all, briefly, or for longer
/// than the run.
fn memory(rng: &mut Rng) -> Memory {
    let (ms, most) = rng.pick(&[(0, 8), (2_500, 8), (2_500, 1_000), (86_400_000, 8), (86_400_000, 1_000)]);
    let most = Most { chosen: most, made: most, bulk: most };
    Memory { chosen_ms: ms, made_ms: ms, most, page: 3 }
}

/// Picks a queue's limits. Most runs have none.
fn limited(rng: &mut Rng) -> QueueLimits {
    let per_ms = rng.pick(&[200, 1_000]);
    let rate = StartRate { starts: rng.pick(&[1, 4, 9]), per_ms, burst: rng.pick(&[None, Some(1)]) };
    QueueLimits {
        at_once: rng.chance(150).then(|| rng.pick(&[1, 2, 3])),
        rate: rng.chance(150).then_some(rate),
    }
}

/// Picks the limits for job groups. Most runs have no groups and get `None`.
fn grouped(rng: &mut Rng, limited: bool) -> Option<GroupLimits> {
    let rate = StartRate { starts: rng.pick(&[1, 4]), per_ms: 500, burst: rng.pick(&[None, Some(1)]) };
    let limits = [
        GroupLimits::default(),
        GroupLimits { at_once: Some(rng.pick(&[1, 2])), ..GroupLimits::default() },
        GroupLimits { rate: Some(rate), weight: Some(3), ..GroupLimits::default() },
        GroupLimits { in_order: true, ..GroupLimits::default() },
    ];
    let limits = if limited { rng.pick(&limits) } else { GroupLimits::default() };
    rng.chance(300).then_some(limits)
}

/// Picks the limits for the job kind `needs::LIMITED`. Most runs use neither labels nor kinds and get `None`.
fn needs(rng: &mut Rng, limited: bool) -> Option<QueueLimits> {
    let rate = StartRate { starts: rng.pick(&[1, 4]), per_ms: 500, burst: None };
    let limits = [
        QueueLimits { at_once: Some(1), rate: None },
        QueueLimits { at_once: Some(2), rate: Some(rate) },
        QueueLimits { at_once: None, rate: Some(rate) },
    ];
    let limits = if limited { rng.pick(&limits) } else { QueueLimits::default() };
    rng.chance(250).then_some(limits)
}

fn scheduled(rng: &mut Rng, queues: usize) -> Scheduled {
    Scheduled {
        queue: rng.below(queues as u64) as usize,
        every_ms: rng.chance(600).then(|| rng.between(1_000, 4_000)),
        cron: rng.pick(&["*/2 * * * * *", "* * * * *", "*/3 * * * * *"]),
        zone: rng.pick(&["UTC", "Europe/Berlin", "America/New_York"]),
        skip: rng.chance(400),
        options: ScheduleOptions::default(),
        steered: rng.chance(300),
        corrected: false,
    }
}

/// Draws from a generator of its own, so that these options do not change the other parameters of a seed.
fn schedule_options(seed: u64, index: u64) -> ScheduleOptions {
    let rng = &mut Rng::new(seed, 600 + index);
    let mut options = ScheduleOptions::default();
    options.overlap = rng.pick(&[Overlap::Allow, Overlap::Allow, Overlap::Skip, Overlap::Queue]);
    options.catch_up_max = rng.chance(200).then_some(3);
    options
}

fn behaviour(rng: &mut Rng, queues: usize) -> Behaviour {
    // Every worker subscribes to all queues, so that each queue has a consumer.
    let all: Vec<usize> = (0..queues).collect();
    Behaviour {
        slots: rng.pick(&[1, 1, 2, 5]),
        queues: all,
        strict: rng.chance(500),
        run_ms: rng.pick(&[50, 400, 3_000]),
        fails: rng.pick(&[0, 100, 500]),
        poison: rng.pick(&[0, 0, 0, 60]),
        reports_lost: rng.chance(400),
        twice: rng.pick(&[0, 0, 200]),
    }
}
