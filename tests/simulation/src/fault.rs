//! Generates the faults of a run from the seed. The faults are independent of each other, so that any of them
//! can be removed when a failing run is shrunk.
//!
//! This uses swarm testing (Groce et al. 2012): each seed picks which kinds of fault it uses and how often,
//! and some seeds use none. A bug that one kind of fault would mask is found by the seeds without that kind.

use crate::rng::Rng;

/// A fault and the time at which it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    /// The start time, in milliseconds of simulation time.
    pub at: u64,
    /// The kind of fault and its parameters.
    pub what: What,
}

/// The kinds of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    /// The server crashes and is restarted later.
    ServerCrash {
        /// How long the server is down.
        down_ms: u64,
        /// How many batches of the commit in flight survive the crash. For a commit of `n` batches, the value
        /// is taken modulo `n + 1`.
        keep: u64,
    },
    /// The server process is suspended.
    ServerPause {
        /// The duration of the pause.
        ms: u64,
    },
    /// A worker process crashes and is replaced later.
    WorkerCrash {
        /// The index of the worker.
        worker: usize,
        /// The time until the replacement starts.
        down_ms: u64,
    },
    /// A worker process is suspended.
    WorkerPause {
        /// The index of the worker.
        worker: usize,
        /// The duration of the pause.
        ms: u64,
    },
    /// A worker's handlers take longer.
    WorkerSlow {
        /// The index of the worker.
        worker: usize,
        /// The duration of the fault.
        ms: u64,
    },
    /// A worker's connection is reset. Each side notices after its own delay.
    Disconnect {
        /// The index of the worker.
        worker: usize,
    },
    /// A client is partitioned from the server.
    Partition {
        /// The index of the client. Workers come first, then producers, then the operator.
        client: usize,
        /// The duration of the partition.
        ms: u64,
    },
    /// All messages are delayed.
    SlowNet {
        /// The maximum extra delay of a message.
        delay_ms: u64,
        /// The duration of the fault.
        ms: u64,
    },
    /// Requests and replies of the producers and the operator are lost or duplicated.
    LossyNet {
        /// The number of lost messages per thousand.
        loss: u32,
        /// The number of duplicated messages per thousand.
        twice: u32,
        /// The duration of the fault.
        ms: u64,
    },
    /// Commits take longer.
    SlowDisk {
        /// The extra delay of a commit.
        delay_ms: u64,
        /// The duration of the fault.
        ms: u64,
    },
    /// Reads of the store take longer.
    SlowReads {
        /// The maximum extra delay of a read.
        delay_ms: u64,
        /// The duration of the fault.
        ms: u64,
    },
    /// The disk is nearly full and accepts only batches that complete existing work, such as
    /// acknowledgements.
    DiskLow {
        /// The duration of the fault.
        ms: u64,
    },
    /// The disk is full.
    DiskFull {
        /// The duration of the fault.
        ms: u64,
    },
    /// The server's wall clock jumps.
    WallJump {
        /// The size of the jump. A negative value sets the clock back.
        ms: i64,
    },
}

/// The names of the kinds of fault, indexed by [`What::kind`].
pub const KINDS: [&str; 14] = [
    "server crash",
    "server pause",
    "worker crash",
    "worker pause",
    "worker slow",
    "disconnect",
    "partition",
    "slow net",
    "lossy net",
    "slow disk",
    "slow reads",
    "disk low",
    "disk full",
    "wall jump",
];

impl What {
    /// Returns the index of this kind of fault in [`KINDS`].
    pub fn kind(&self) -> usize {
        match self {
            What::ServerCrash { .. } => 0,
            What::ServerPause { .. } => 1,
            What::WorkerCrash { .. } => 2,
            What::WorkerPause { .. } => 3,
            What::WorkerSlow { .. } => 4,
            What::Disconnect { .. } => 5,
            What::Partition { .. } => 6,
            What::SlowNet { .. } => 7,
            What::LossyNet { .. } => 8,
            What::SlowDisk { .. } => 9,
            What::SlowReads { .. } => 10,
            What::DiskLow { .. } => 11,
            What::DiskFull { .. } => 12,
            What::WallJump { .. } => 13,
        }
    }
}

/// The parameters of a simulation that are needed to generate its faults.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// The number of workers.
    pub workers: usize,
    /// The number of clients, including workers.
    pub clients: usize,
    /// The length of the period in which faults start, in milliseconds.
    pub faults_ms: u64,
    /// The lease timeout, in milliseconds.
    pub lease_ms: u64,
}

/// Generates the faults of a seed.
pub fn plan(rng: &mut Rng, size: Size) -> Vec<Fault> {
    let calm = rng.chance(50);
    let per_kind: Vec<u32> =
        KINDS.iter().map(|_| if rng.chance(450) { rng.pick(&[1, 2, 4]) } else { 0 }).collect();
    let total: u32 = per_kind.iter().sum();
    if calm || total == 0 {
        return Vec::new();
    }
    let every_ms = rng.pick(&[700, 1_500, 3_000, 6_000]);
    let mut faults = Vec::new();
    let mut at = rng.below(every_ms);
    while at < size.faults_ms {
        let mut roll = rng.below(u64::from(total));
        let kind = per_kind.iter().position(|weight| match roll.checked_sub(u64::from(*weight)) {
            Some(rest) => {
                roll = rest;
                false
            }
            None => true,
        });
        faults.push(Fault { at, what: draw(kind.unwrap_or(0), rng, size) });
        at += rng.between(1, every_ms * 2);
    }
    faults
}

fn draw(kind: usize, rng: &mut Rng, size: Size) -> What {
    let worker = rng.below(size.workers as u64) as usize;
    let long = rng.pick(&[50, 400, 1_500, size.lease_ms, 2 * size.lease_ms]);
    let ms = rng.between(1, long);
    match kind {
        0 => What::ServerCrash { down_ms: rng.between(1, long.min(3_000)), keep: rng.next() },
        1 => What::ServerPause { ms: ms.min(4_000) },
        2 => What::WorkerCrash { worker, down_ms: ms },
        3 => What::WorkerPause { worker, ms },
        4 => What::WorkerSlow { worker, ms: ms * 3 },
        5 => What::Disconnect { worker },
        6 => What::Partition { client: rng.below(size.clients as u64) as usize, ms },
        7 => What::SlowNet { delay_ms: rng.between(1, 600), ms: ms * 2 },
        8 => What::LossyNet { loss: rng.pick(&[0, 50, 300]), twice: rng.pick(&[0, 100, 400]), ms: ms * 3 },
        9 => What::SlowDisk { delay_ms: rng.between(1, 900), ms: ms * 2 },
        10 => What::SlowReads { delay_ms: rng.between(1, 900), ms: ms * 2 },
        11 => What::DiskLow { ms },
        12 => What::DiskFull { ms },
        _ => What::WallJump { ms: jump(rng) },
    }
}

fn jump(rng: &mut Rng) -> i64 {
    // The largest jump is so large that schedules treat it as a correction of the clock instead of waiting
    // for the clock to catch up.
    let size = rng.pick(&[20, 1_000, 10_000, 60_000, 3_600_000, 20_000_000]);
    let ms = rng.between(1, size) as i64;
    if rng.chance(500) { ms } else { -ms }
}
