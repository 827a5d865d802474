//! Remembers the queues whose workers wait for a limit that they declare but cannot store.

use std::collections::BTreeMap;

use crate::id::QueueName;
use crate::requests::ops::{DeclarationOutcome, QueueDeclared};
use crate::time::Timestamp;

/// A waiting worker repeats its declarations every five seconds. After this time without them, it has gone.
const SILENCE_MS: u64 = 30_000;
/// The maximum number of queues that are remembered.
const QUEUES_MAX: usize = 1_000;

/// For each queue, one missing limit and the time at which a worker has last declared it.
#[derive(Debug, Default)]
pub struct MissingLimits(BTreeMap<QueueName, (String, Timestamp)>);

impl MissingLimits {
    /// Records the result of declarations. Those of another application do not end an entry.
    pub fn note(&mut self, queue: &QueueName, result: &QueueDeclared, now: Timestamp) {
        let is_declared = |limit: &String| result.declarations.iter().any(|it| it.subject == *limit);
        self.0.retain(|name, (limit, at)| {
            now.since_ms(*at) < SILENCE_MS && !(name == queue && is_declared(limit))
        });
        let missing = result.declarations.iter().find(|it| it.outcome == DeclarationOutcome::Missing);
        if let Some(missing) = missing.filter(|_| self.0.len() < QUEUES_MAX) {
            self.0.insert(queue.clone(), (missing.subject.clone(), now));
        }
    }

    /// Returns each queue for which a worker still waits, with the limit.
    pub fn current(&self, now: Timestamp) -> impl Iterator<Item = (QueueName, String)> {
        let recent = self.0.iter().filter(move |(_, (_, at))| now.since_ms(*at) < SILENCE_MS);
        recent.map(|(queue, (limit, _))| (queue.clone(), limit.clone()))
    }
}
