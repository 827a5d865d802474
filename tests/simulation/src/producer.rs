//! Simulates producers. A producer retries a failed or timed-out enqueue with the same job ids, which act as
//! idempotency keys. Occasionally it reuses an id on purpose.

use std::collections::BTreeMap;

use windlass_core::id::JobId;
use windlass_core::job::{JobSpec, Payload, RunAt};
use windlass_core::limits::MAX_ATTEMPTS_DEFAULT;
use windlass_core::retry::Backoff;
use windlass_core::time::Timestamp;
use windlass_core::unique::{Unique, UniqueOption, UniqueUntil};

use crate::clock::WALL_START_MS;
use crate::history::{Event, JobParams};
use crate::rng::Rng;
use crate::world::{Answer, Body, Event as WorldEvent, World};

/// The timeout of a producer's calls.
const TIMEOUT_MS: u64 = 800;

/// The groups that jobs are assigned to in runs that use groups.
const GROUPS: [Option<&str>; 5] = [Some("a"), Some("b"), Some("a"), None, Some("c")];

/// An enqueue that is waiting for its reply.
#[derive(Debug, Clone)]
struct Asked {
    queue: usize,
    jobs: Vec<JobSpec>,
    tries: u32,
}

/// A simulated producer.
#[derive(Debug)]
pub struct Producer {
    rng: Rng,
    /// A separate random number generator for unique keys, so that enabling them does not change the other
    /// random choices of a seed.
    keys: Rng,
    asked: BTreeMap<u64, Asked>,
    /// The number of jobs left to enqueue.
    left: u64,
    /// The number of calls that are waiting for a retry.
    again: u64,
}

impl Producer {
    /// Creates a producer that enqueues `left` jobs.
    pub fn new(seed: u64, index: usize, left: u64) -> Producer {
        let (rng, keys) = (Rng::new(seed, 10 + index as u64), Rng::new(seed, 40 + index as u64));
        Producer { rng, keys, asked: BTreeMap::new(), left, again: 0 }
    }

    /// Returns whether the producer has no pending call or retry.
    pub fn is_done(&self) -> bool {
        self.asked.is_empty() && self.again == 0
    }
}

/// Extracts the options that the checkers need from a job's spec.
pub fn params_of(spec: &JobSpec, firing: Option<(usize, Timestamp)>) -> JobParams {
    let options = spec.options.as_deref();
    let unique = spec.unique();
    JobParams {
        id: spec.id,
        unique: unique.map(|it| (it.key_of(&spec.kind, &spec.payload), it.until, it.on_conflict)),
        rerun: spec.unique_option().is_some_and(|option| option.rerun),
        at: if let RunAt::At(at) = spec.run_at { Some(at) } else { None },
        after_ms: if let RunAt::AfterMs(ms) = spec.run_at { ms } else { 0 },
        priority: spec.priority,
        kind: spec.kind.clone(),
        group: options.and_then(|o| o.group()).map(str::to_owned),
        needs: options.map(|o| o.meta.needs().map(str::to_owned).collect()).unwrap_or_default(),
        max_attempts: options.and_then(|o| o.max_attempts).unwrap_or(MAX_ATTEMPTS_DEFAULT),
        backoff: options.and_then(|o| o.backoff.clone()).unwrap_or_default(),
        retention_ms: options.and_then(|o| o.retention_ms).unwrap_or(0),
        expires_at: options.and_then(|o| o.expires_at),
        firing,
    }
}

/// Randomly gives a job one of a few unique keys.
fn make_unique(spec: &mut JobSpec, rng: &mut Rng) {
    if rng.chance(400) {
        return;
    }
    let unique = Unique::key(rng.pick(&["a", "a", "b"]));
    let unique = match rng.below(3) {
        0 => unique.until_start(),
        1 => unique.until_success(),
        _ => unique,
    };
    let options = spec.options_mut();
    // Avoid expiry and retries, because the checkers cannot observe exactly when a job expires or a retry
    // becomes due.
    options.expires_at = None;
    if rng.chance(300) {
        let unique = if rng.chance(400) { Unique::key("r").or_replace() } else { Unique::key("r") };
        return spec.set_unique_option(Some(&UniqueOption::rerun(unique)));
    }
    if unique.until == UniqueUntil::Start {
        options.max_attempts = Some(1);
    }
    spec.set_unique(Some(&if rng.chance(400) { unique.or_replace() } else { unique }));
}

impl World {
    /// Enqueues a producer's next batch and schedules the one after it.
    pub(crate) fn producer_wakes(&mut self, index: usize) {
        let quiet = self.healed_at.is_some();
        let producer = &mut self.producers[index];
        if producer.left == 0 || quiet {
            return;
        }
        let count = producer.rng.pick(&[1, 1, 1, 2, 5]).min(producer.left);
        producer.left -= count;
        let queue = producer.rng.below(self.setup.queues as u64) as usize;
        let mut jobs = (0..count).map(|_| self.new_job(index, queue)).collect::<Vec<_>>();
        if count > 1 && self.producers[index].rng.chance(300) {
            // Give all jobs of the request almost or exactly the same start time, so that the queue stores
            // them in one record (a chunk).
            let run_at = jobs[0].run_at;
            let apart_ms = self.producers[index].rng.pick(&[0, 0, 5, 40]);
            for job in &mut jobs {
                let later_ms = self.producers[index].rng.below(apart_ms + 1);
                job.run_at = match run_at {
                    RunAt::Now => RunAt::Now,
                    RunAt::AfterMs(ms) => RunAt::AfterMs(ms + later_ms),
                    RunAt::At(at) => RunAt::At(at.plus_ms(later_ms)),
                };
            }
        }
        self.ask_for_jobs(index, Asked { queue, jobs, tries: 0 });
        self.limit_kind(queue);
        let wait_ms = self.producers[index].rng.below(self.setup.produce_ms * 2);
        self.later(wait_ms, WorldEvent::Producer(index));
    }

    fn new_job(&mut self, index: usize, queue: usize) -> JobSpec {
        let rng = &mut self.producers[index].rng;
        let old = self.ids.get(&queue).map_or(0, Vec::len) as u64;
        let id = if old > 0 && rng.chance(80) {
            self.ids[&queue][rng.below(old) as usize]
        } else {
            self.last_id += 1;
            // Most ids contain their creation time, as client-generated ids do. Some have a skewed time, and
            // some are fully random.
            let random_bits = u128::from(rng.next()) << 64 | u128::from(self.last_id);
            let id = match rng.below(8) {
                0 => JobId(random_bits.to_be_bytes()),
                1 => JobId::v7(Timestamp(WALL_START_MS + self.at + rng.below(6_000)), random_bits),
                _ => JobId::v7(Timestamp(WALL_START_MS + self.at), random_bits),
            };
            self.ids.entry(queue).or_default().push(id);
            id
        };
        let mut spec = JobSpec::new("work", Payload::json("1"));
        spec.id = Some(id);
        spec.priority = if self.setup.priorities { rng.pick(&[0, 0, 0, 5, -3]) } else { 0 };
        let about_now = WALL_START_MS + self.at;
        spec.run_at = match rng.below(8) {
            0 => RunAt::AfterMs(rng.below(3_000)),
            1 => RunAt::AfterMs(rng.below(9_000)),
            2 => RunAt::At(Timestamp(about_now + rng.below(6_000))),
            _ => RunAt::Now,
        };
        let options = spec.options_mut();
        options.max_attempts = rng.chance(800).then(|| rng.between(1, 4) as u32);
        options.backoff = Some(match rng.below(3) {
            0 => Backoff::Exponential { base_ms: 100, factor_tenths: 20, max_ms: 900, jitter_percent: 50 },
            1 => Backoff::List { delays_ms: vec![50, 700], jitter_percent: 0 },
            _ => Backoff::Fixed { delay_ms: rng.below(900), jitter_percent: 30 },
        });
        options.retention_ms = rng.chance(250).then(|| rng.between(1, 9_000));
        options.expires_at = rng.chance(60).then(|| Timestamp(about_now + rng.below(9_000)));
        // Some jobs have no group. They compete with the groups for workers.
        let group = GROUPS[self.last_id as usize % GROUPS.len()].filter(|_| self.setup.groups.is_some());
        options.set_group(group.map(str::to_owned));
        if self.setup.needs.is_some() {
            crate::needs::set_restrictions(&mut spec, self.last_id);
        }
        if self.setup.unique {
            make_unique(&mut spec, &mut self.producers[index].keys);
        }
        spec
    }

    fn ask_for_jobs(&mut self, index: usize, asked: Asked) {
        let call = self.next_call();
        let ids = asked.jobs.iter().filter_map(|job| job.id).collect();
        self.emit(Event::EnqueueSent { call, queue: asked.queue, ids });
        let body = Body::Enqueue { queue: asked.queue, jobs: asked.jobs.clone() };
        let client = self.setup.workers + index;
        self.producers[index].asked.insert(call, asked);
        self.post_call(client, call, body, true);
        self.later(TIMEOUT_MS, WorldEvent::Timeout { client, call });
    }

    /// Handles a reply to a producer.
    pub(crate) fn on_producer_reply(&mut self, index: usize, call: u64, answer: Answer) {
        let Some(asked) = self.producers[index].asked.remove(&call) else { return };
        match answer {
            Answer::Enqueued(answers) => {
                self.emit(Event::EnqueueOk { call, queue: asked.queue, answers });
            }
            Answer::Refused(why) => {
                self.emit(Event::EnqueueRefused { call, why });
                self.ask_again(index, asked);
            }
            _ => {}
        }
    }

    /// Handles the timeout of a producer's call.
    pub(crate) fn producer_timeout(&mut self, index: usize, call: u64) {
        if let Some(asked) = self.producers[index].asked.remove(&call) {
            self.emit(Event::EnqueueUnknown { call });
            self.ask_again(index, asked);
        }
    }

    fn ask_again(&mut self, index: usize, mut asked: Asked) {
        asked.tries += 1;
        let gives_up = self.healed_at.is_none() && self.producers[index].rng.chance(100);
        if !gives_up {
            let wait_ms = self.producers[index].rng.below(400);
            self.producers[index].again += 1;
            let jobs = Box::new((asked.queue, asked.jobs, asked.tries));
            self.later(wait_ms, WorldEvent::AskAgain { index, jobs });
        }
    }

    /// Resends an enqueue after the retry delay.
    pub(crate) fn producer_retries(&mut self, index: usize, queue: usize, jobs: Vec<JobSpec>, tries: u32) {
        self.producers[index].again -= 1;
        self.ask_for_jobs(index, Asked { queue, jobs, tries });
    }
}
