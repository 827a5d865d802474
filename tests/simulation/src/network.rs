//! Simulates the network. Workers use long-lived connections (streams), and all other clients send individual
//! requests.
//!
//! A stream is ordered and lossless until it is cut. A cut drops all frames in flight, and each side notices
//! after its own delay. A partition only delays a stream's frames until it ends. Individual requests and
//! replies can be lost, duplicated and reordered.

use std::collections::BTreeMap;

use crate::history::Process;
use crate::rng::Rng;

/// The minimum and maximum delay of a message without faults.
const DELAY_MS: (u64, u64) = (0, 4);

/// A stream between a worker and the server.
#[derive(Debug)]
pub struct Stream {
    /// The worker process that opened the stream.
    pub of: Process,
    /// The number of the server process that the stream connects to.
    pub server: u64,
    /// Whether the stream is cut, so that no more frames arrive.
    pub cut: bool,
    last_in: u64,
    last_out: u64,
}

/// The times at which a message arrives: none if it is lost, and two if it is duplicated.
pub type Copies = Vec<u64>;

/// The simulated network.
#[derive(Debug)]
pub struct Network {
    /// All streams by number, including those that were cut.
    pub streams: BTreeMap<u64, Stream>,
    next_stream: u64,
    partitioned_until: Vec<u64>,
    slow: (u64, u64),
    lossy: (u64, u32, u32),
    rng: Rng,
}

impl Network {
    /// Creates a network for `clients` clients.
    pub fn new(seed: u64, clients: usize) -> Network {
        Network {
            streams: BTreeMap::new(),
            next_stream: 0,
            partitioned_until: vec![0; clients],
            slow: (0, 0),
            lossy: (0, 0, 0),
            rng: Rng::new(seed, 2),
        }
    }

    /// Ends all network faults.
    pub fn heal(&mut self) {
        self.partitioned_until.iter_mut().for_each(|until| *until = 0);
        self.slow = (0, 0);
        self.lossy = (0, 0, 0);
    }

    /// Partitions a client from the server until `until`.
    pub fn partition(&mut self, client: usize, until: u64) {
        self.partitioned_until[client] = self.partitioned_until[client].max(until);
    }

    /// Delays each message by up to `delay_ms` more, until `until`.
    pub fn slow_down(&mut self, delay_ms: u64, until: u64) {
        self.slow = (until, delay_ms);
    }

    /// Loses and duplicates requests and replies until `until`. The rates are per thousand messages.
    pub fn lose(&mut self, loss: u32, twice: u32, until: u64) {
        self.lossy = (until, loss, twice);
    }

    fn delay(&mut self, at: u64) -> u64 {
        let extra = if at < self.slow.0 { self.slow.1 } else { 0 };
        self.rng.between(DELAY_MS.0, DELAY_MS.1 + extra)
    }

    /// Opens a stream from a worker to a server process and returns the stream's number.
    pub fn connect(&mut self, of: Process, server: u64) -> u64 {
        self.next_stream += 1;
        let stream = Stream { of, server, cut: false, last_in: 0, last_out: 0 };
        self.streams.insert(self.next_stream, stream);
        self.next_stream
    }

    /// Returns the arrival time of a frame that is sent at `at`, or `None` if the stream is cut.
    pub fn send(&mut self, at: u64, stream: u64, to_server: bool) -> Option<u64> {
        let delay = self.delay(at);
        let stream = self.streams.get_mut(&stream).filter(|stream| !stream.cut)?;
        let open_at = self.partitioned_until[stream.of.worker].max(at);
        let last = if to_server { &mut stream.last_in } else { &mut stream.last_out };
        *last = (*last).max(open_at + delay);
        Some(*last)
    }

    /// Returns the time at which one side notices that a stream was cut.
    pub fn close_noticed_at(&mut self, at: u64, stream: u64) -> u64 {
        let long = self.rng.pick(&[2, 20, 300]);
        let delay = self.rng.between(0, long);
        let of = self.streams.get(&stream).map_or(0, |stream| stream.of.worker);
        self.partitioned_until[of].max(at) + delay
    }

    /// Returns the times at which a message arrives: none if it is lost, and two if it is duplicated. Only
    /// idempotent requests set `may_double`.
    pub fn post(&mut self, at: u64, client: usize, may_double: bool) -> Copies {
        let mut copies = Vec::new();
        let (until, loss, twice) = self.lossy;
        let (loss, twice) = if at < until { (loss, twice) } else { (0, 0) };
        if at < self.partitioned_until[client] || self.rng.chance(loss) {
            return copies;
        }
        copies.push(at + self.delay(at));
        if may_double && self.rng.chance(twice) {
            let later = self.rng.below(2_000);
            copies.push(at + self.delay(at) + later);
        }
        copies
    }
}
