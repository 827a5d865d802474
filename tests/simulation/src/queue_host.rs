//! Connects a queue's real [`Driver`] to the simulated disk, for the simulations of workflows and workers.

use std::collections::VecDeque;

use windlass_core::id::QueueName;
use windlass_core::queue::driver::{Driver, Op, Output, Progress, Shell, StoreFindings, StoreQuery};
use windlass_core::queue::read::{self, ScanResult};
use windlass_core::queue::{LoadFrom, Queue, QueueConfig, QueueRecord};
use windlass_core::store::keys::{self, QueueNo};
use windlass_core::time::Now;

use crate::disk::{Disk, Source, Submission};
use crate::rng::Rng;
use crate::routing::Violation;
use crate::world::queue_name;

pub(crate) type Checked<T = ()> = Result<T, Violation>;

pub(crate) fn ensure(holds: bool, invariant: &'static str, what: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation { invariant, what: what() }) }
}

/// Converts an error that a working server never has.
pub(crate) fn fault(error: impl std::fmt::Display) -> Violation {
    Violation { invariant: "no fault", what: error.to_string() }
}

pub(crate) fn queue_no(q: usize) -> QueueNo {
    q as QueueNo + 1
}

pub(crate) fn queue_index(name: &QueueName) -> usize {
    name.as_str()[1..].parse().expect("the name belongs to a simulated queue")
}

/// A driver with its inputs. A read of the store happens when it is requested or when it is answered.
pub(crate) struct QueueHost<S: Shell> {
    pub(crate) driver: Driver<S>,
    pub(crate) progress: Progress,
    pub(crate) mailbox: Vec<Op<S>>,
    q: usize,
    query: Option<(StoreQuery, Option<StoreFindings>)>,
    loads: VecDeque<(LoadFrom, Option<ScanResult>)>,
}

impl<S: Shell> QueueHost<S> {
    /// Recovers the queue with this index, or creates it.
    pub(crate) fn open(
        q: usize,
        disk: &Disk,
        config: QueueConfig,
        now: Now,
        shell: S,
    ) -> Checked<QueueHost<S>> {
        let name = queue_name(q);
        let (queue, first) = match disk.get(&keys::queue_key(&name)) {
            None => Queue::create(name, queue_no(q), config, now),
            Some(bytes) => {
                let record = QueueRecord::from_bytes(&bytes).map_err(fault)?;
                read::recover(disk, name, record, config, now).map_err(fault)?
            }
        };
        let (progress, mailbox, loads) = Default::default();
        Ok(QueueHost { driver: Driver::new(queue, first, shell), progress, mailbox, q, query: None, loads })
    }

    /// Gives the driver one of its waiting inputs. Returns whether it had one.
    pub(crate) fn step(&mut self, now: Now, disk: &Disk, rng: &mut Rng) -> bool {
        let no = queue_no(self.q);
        let has_progress = self.progress.durable > self.driver.durable();
        let has_other = has_progress || !self.loads.is_empty();
        if let Some((query, early)) = self.query.take() {
            self.driver.found(now, early.map_or_else(|| query.ask(disk, no), Ok));
        } else if !self.mailbox.is_empty() && (!has_other || rng.chance(500)) {
            self.driver.take(std::mem::take(&mut self.mailbox));
        } else if has_progress && (self.loads.is_empty() || rng.chance(500)) {
            self.driver.progressed(now, &self.progress);
        } else if let Some((from, early)) = self.loads.pop_front() {
            let found = early.map_or_else(|| read::load(disk, no, from.clone()), Ok);
            self.driver.loaded(now, no, from, found);
        } else {
            return false;
        }
        true
    }

    /// Starts the driver's reads and writes, and returns its next other output.
    pub(crate) fn poll(&mut self, now: Now, disk: &mut Disk, rng: &mut Rng) -> Checked<Option<Output<S>>> {
        let no = queue_no(self.q);
        while let Some(output) = self.driver.poll(now) {
            match output {
                Output::Submit(ticket, batch) => {
                    disk.submit(Submission { source: Source::Queue(self.q), ticket, batch });
                }
                Output::Find(query) => {
                    let early = rng.chance(500).then(|| query.ask(&*disk, no));
                    self.query = Some((query, early.transpose().map_err(fault)?));
                }
                Output::Load(from) => {
                    let early = rng.chance(500).then(|| read::load(&*disk, no, from.clone()));
                    self.loads.push_back((from, early.transpose().map_err(fault)?));
                }
                Output::Fault(text) | Output::Full(text) => return Err(fault(text)),
                Output::Stopped(error) => return Err(fault(error)),
                output => return Ok(Some(output)),
            }
        }
        Ok(None)
    }
}
