//! What a seed's world is made of.

use windlass_core::queue::{DispatchMode, Memory, Most, Window};
use windlass_core::requests::{GroupLimits, QueueLimits, StartRate};

use crate::fault::Size;
use crate::rng::Rng;
use crate::worker::Habits;

/// A schedule of the world.
#[derive(Debug, Clone)]
pub struct Scheduled {
    /// Queue of its jobs.
    pub queue: usize,
    /// An interval, or
    pub every_ms: Option<u64>,
    /// a cron expression, in
    pub cron: &'static str,
    /// this zone.
    pub zone: &'static str,
    /// Whether missed times are left out.
    pub skip: bool,
    /// Whether the operator pauses and resumes it.
    pub steered: bool,
    /// Whether a corrected clock has sent it back, so that some of its times were due twice.
    pub corrected: bool,
}

/// What a seed's world is made of.
#[derive(Debug, Clone)]
pub struct Setup {
    /// Queues on the one store.
    pub queues: usize,
    /// Workers.
    pub workers: usize,
    /// Producers.
    pub producers: usize,
    /// Jobs of all producers.
    pub jobs: u64,
    /// Messages for several queues.
    pub publishes: u64,
    /// How long faults happen.
    pub faults_ms: u64,
    /// How long a lease is good.
    pub lease_ms: u64,
    /// How long a lost session may come back.
    pub grace_ms: u64,
    /// Interval of heartbeats.
    pub beat_ms: u64,
    /// About how long a producer waits between calls.
    pub produce_ms: u64,
    /// About how long the operator waits between calls; 0: there is none.
    pub operate_ms: u64,
    /// Whether jobs have different priorities.
    pub priorities: bool,
    /// The limits of each queue.
    pub limits: QueueLimits,
    /// The limits of each group, if jobs have groups.
    pub groups: Option<GroupLimits>,
    /// The limits of one kind of jobs, if some jobs need labels and workers may throttle groups.
    pub needs: Option<QueueLimits>,
    /// Whether jobs have unique keys.
    pub unique: bool,
    /// The queues' windows.
    pub window: Window,
    /// When jobs leave for their worker.
    pub dispatch: DispatchMode,
    /// Whether operations may wait in the driver while other inputs arrive, as they do until an actor's mailbox is empty.
    /// Then workers also change their connections at once.
    pub gathers: bool,
    /// Whether workers of one queue use blocking fetches, as those of the native protocol do.
    pub blocks: bool,
    /// How long and how many ids of ended jobs are remembered.
    pub memory: Memory,
    /// The schedules.
    pub schedules: Vec<Scheduled>,
    /// What each worker does.
    pub habits: Vec<Habits>,
}

impl Setup {
    /// Draws the world of a seed. One in fifty is a long one.
    #[must_use]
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
            // Of few jobs, or the world would not end in time.
            limits: if jobs <= 24 { limited(&mut Rng::new(seed, 18)) } else { QueueLimits::default() },
            groups: grouped(&mut Rng::new(seed, 19), jobs <= 24).map(|limits| GroupLimits {
                dead_blocks: limits.in_order && Rng::new(seed, 21).chance(500),
                ..limits
            }),
            needs: needs(&mut Rng::new(seed, 20), jobs <= 24),
            unique: Rng::new(seed, 19).chance(300),
            window,
            // From a source of its own, so that older seeds keep their worlds.
            dispatch: if Rng::new(seed, 16).chance(333) { DispatchMode::Safe } else { DispatchMode::Fast },
            gathers: Rng::new(seed, 241).chance(300),
            blocks: Rng::new(seed, 254).chance(300),
            memory: memory(&mut Rng::new(seed, 17)),
            schedules: (0..rng.pick(&[0, 0, 1, 2])).map(|_| scheduled(rng, queues)).collect(),
            habits: (0..workers).map(|_| habits(rng, queues)).collect(),
        }
    }

    /// For drawing faults.
    #[must_use]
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

/// None, a short and small one, or one that outlasts the world.
fn memory(rng: &mut Rng) -> Memory {
    let (ms, most) = rng.pick(&[(0, 8), (2_500, 8), (2_500, 1_000), (86_400_000, 8), (86_400_000, 1_000)]);
    let most = Most { chosen: most, made: most, bulk: most };
    Memory { chosen_ms: ms, made_ms: ms, most, page: 3 }
}

/// Mostly none.
fn limited(rng: &mut Rng) -> QueueLimits {
    let per_ms = rng.pick(&[200, 1_000]);
    let rate = StartRate { starts: rng.pick(&[1, 4, 9]), per_ms, burst: rng.pick(&[None, Some(1)]) };
    QueueLimits {
        at_once: rng.chance(150).then(|| rng.pick(&[1, 2, 3])),
        rate: rng.chance(150).then_some(rate),
    }
}

/// Mostly none.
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

/// Mostly none.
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
        steered: rng.chance(300),
        corrected: false,
    }
}

fn habits(rng: &mut Rng, queues: usize) -> Habits {
    // The first worker of a world takes from all queues, in `Setup::draw`'s order; every queue has a taker that way.
    let all: Vec<usize> = (0..queues).collect();
    Habits {
        slots: rng.pick(&[1, 1, 2, 5]),
        queues: all,
        strict: rng.chance(500),
        run_ms: rng.pick(&[50, 400, 3_000]),
        fails: rng.pick(&[0, 100, 500]),
        poison: rng.pick(&[0, 0, 0, 60]),
        stubborn: rng.chance(400),
        twice: rng.pick(&[0, 0, 200]),
    }
}
