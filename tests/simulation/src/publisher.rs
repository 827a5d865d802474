//! Simulates a publisher that sends each message to several queues. It never retries, so the outcome of an
//! unconfirmed message is unknown.

use windlass_core::id::JobId;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::retry::Backoff;
use windlass_core::time::Timestamp;

use crate::clock::WALL_START_MS;
use crate::history::Event;
use crate::rng::Rng;
use crate::world::{Answer, Body, Event as WorldEvent, World};

/// The simulated publisher.
#[derive(Debug)]
pub struct Publisher {
    rng: Rng,
    /// The number of messages left to send.
    left: u64,
}

impl Publisher {
    /// Creates a publisher that sends `left` messages.
    pub fn new(seed: u64, left: u64) -> Publisher {
        Publisher { rng: Rng::new(seed, 19), left }
    }
}

impl World {
    /// Sends the publisher's next message and schedules the one after it.
    pub(crate) fn publisher_wakes(&mut self) {
        if self.publisher.left == 0 || self.healed_at.is_some() {
            return;
        }
        let rng = &mut self.publisher.rng;
        let but =
            if self.setup.queues > 2 { rng.below(2 * self.setup.queues as u64) as usize } else { usize::MAX };
        let queues: Vec<usize> = (0..self.setup.queues).filter(|queue| *queue != but).collect();
        let (random_bits, wait_ms) =
            (u128::from(rng.next()), rng.below(2 * self.setup.faults_ms / self.publisher.left));
        self.publisher.left -= 1;
        let id = JobId::v7(Timestamp(WALL_START_MS + self.at), random_bits << 64 | random_bits);
        let mut job = JobSpec::new("work", Payload::json("1"));
        job.id = Some(id);
        job.options_mut().backoff = Some(Backoff::Fixed { delay_ms: 200, jitter_percent: 0 });
        let call = self.next_call();
        self.emit(Event::PublishSent { call, id, queues: queues.clone() });
        self.post_call(self.publisher_client(), call, Body::Publish { queues, job }, false);
        self.later(wait_ms, WorldEvent::Publisher);
    }

    /// Returns the publisher's client index, which is the highest of all clients.
    fn publisher_client(&self) -> usize {
        self.setup.workers + self.setup.producers + 1
    }

    /// Handles a reply to the publisher.
    pub(crate) fn on_publisher_reply(&mut self, call: u64, answer: &Answer) {
        if matches!(answer, Answer::Done) {
            self.emit(Event::PublishOk { call });
        }
    }
}
