//! Records which jobs the server has confirmed or refused. A confirmed job is *excused* if there is a valid
//! reason for it to be gone.
//!
//! Each payload begins with a unique number, its *mark*. The mark identifies a job in every protocol, and
//! also in a copy or dead letter with another id.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use windlass_core::id::JobId;

/// The name of the dead-letter exchange and queue that the ledger tracks. Only `FLUSH` removes jobs from this
/// queue.
pub(crate) const LETTERS: &str = "test.letters";
/// The queue that gets all job events.
pub(crate) const EVENTS: &str = "test.events";

/// The prefix of the queue that gets all messages of the stream with the rest of its name.
pub(crate) const SUBSCRIBER: &str = "test.subscriber.";

pub(crate) type Mark = u64;

/// Returns the identifying number (mark) at the start of a payload, even if Faktory has wrapped the payload
/// in a list.
pub(crate) fn mark_of(payload: &[u8]) -> Option<Mark> {
    let head = String::from_utf8_lossy(&payload[..payload.len().min(48)]);
    head.split_once("\"mark\":")?.1.split_once(',')?.0.parse().ok()
}

/// A job in one queue, as seen by a worker or in a listing.
#[derive(Debug, Clone)]
pub(crate) struct JobRef {
    pub(crate) queue: String,
    pub(crate) id: JobId,
    /// The identifying number in the job's payload. `None` for jobs that the server creates itself, which are
    /// events and jobs of schedules.
    pub(crate) mark: Option<Mark>,
}

/// The options of a job that matter to the ledger.
#[derive(Debug, Clone, Default)]
pub(crate) struct Terms {
    /// Whether the job expires soon, or is dropped when it fails.
    pub(crate) is_short_lived: bool,
    pub(crate) unique_key: Option<String>,
    /// Whether the job was published over AMQP. If so, a queue with a dead-letter exchange must forward the
    /// job instead of dropping it.
    pub(crate) is_amqp: bool,
}

/// A queue setting that makes the server remove jobs automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rule {
    /// The queue forwards removed messages to [`LETTERS`].
    Forwards,
    /// The queue has a time to live, a length limit, a delivery limit, a retention for dead jobs or an
    /// untracked dead-letter exchange.
    Drops,
    /// The queue is deleted when its connection closes, when its last consumer leaves, or after a short time.
    Temporary,
}

#[derive(Debug)]
struct Entry {
    /// The sequence number of the request at which the job was recorded. Used in error messages.
    since: usize,
    terms: Terms,
    rule: Option<Rule>,
    /// Whether the job is allowed to be missing, because a request has or may have finished or removed it.
    is_excused: bool,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// The number of the current request.
    pub(crate) request: usize,
    /// The finished jobs for which an event must be published, keyed by queue and job id. The value is the
    /// sequence number of the request that finished the job.
    pub(crate) events: BTreeMap<(String, JobId), usize>,
    jobs: BTreeMap<String, BTreeMap<Mark, Entry>>,
    refused: BTreeMap<Mark, usize>,
    rules: BTreeMap<String, Rule>,
    /// Queues that may still be delivering to a disconnected auto-ack consumer.
    leaking: BTreeSet<String>,
    /// For each stream with a [`SUBSCRIBER`], the messages that must be in it or be counted as missed.
    pub(crate) subscribed: BTreeMap<String, BTreeSet<Mark>>,
    marks: Mark,
    confirmed: usize,
    found: usize,
}

impl Ledger {
    pub(crate) fn new_marks(&mut self, count: usize) -> std::ops::Range<Mark> {
        let first = self.marks;
        self.marks += count as u64;
        first..self.marks
    }

    pub(crate) fn confirm(&mut self, queue: &str, mark: Mark, terms: Terms) {
        self.confirmed += 1;
        if !terms.is_short_lived && terms.unique_key.is_none() {
            self.subscribed.get_mut(queue).into_iter().for_each(|marks| _ = marks.insert(mark));
        }
        self.insert(queue, mark, terms);
    }

    fn insert(&mut self, queue: &str, mark: Mark, terms: Terms) {
        let (rule, is_excused) = (self.rules.get(queue).copied(), self.leaking.contains(queue));
        let entry = Entry { since: self.request, terms, rule, is_excused };
        self.jobs.entry(queue.to_owned()).or_default().insert(mark, entry);
    }

    /// Records that a job was refused, so it must never appear.
    pub(crate) fn refuse(&mut self, mark: Mark) {
        self.refused.insert(mark, self.request);
    }

    /// Fails if a job that was delivered or listed had been refused.
    pub(crate) fn check_not_refused(&self, queue: &str, mark: Option<Mark>) -> Result<()> {
        match mark.and_then(|mark| self.refused.get_key_value(&mark)) {
            Some((mark, request)) => {
                bail!("job {mark} is in {queue:?}, although request {request} was refused")
            }
            None => Ok(()),
        }
    }

    /// Allows a job to be missing, because it has run or was cancelled or deleted.
    pub(crate) fn excuse(&mut self, queue: &str, mark: Option<Mark>) {
        if let Some(entry) = mark.and_then(|mark| self.jobs.get_mut(queue)?.get_mut(&mark)) {
            entry.is_excused = true;
        }
    }

    /// Allows all copies of a job to be missing. Call this after a request that identifies the job without
    /// naming a queue.
    pub(crate) fn excuse_copies(&mut self, mark: Option<Mark>) {
        let copies = self.jobs.values_mut().filter_map(|jobs| jobs.get_mut(&mark?));
        copies.for_each(|entry| entry.is_excused = true);
    }

    /// Allows the jobs with these unique keys to be missing, because a newer job may have replaced them.
    pub(crate) fn excuse_keys(&mut self, queue: &str, keys: &BTreeSet<&String>) {
        for entry in self.entries(queue) {
            entry.is_excused |= entry.terms.unique_key.as_ref().is_some_and(|key| keys.contains(key));
        }
    }

    /// Allows all current jobs of a queue to be missing, because the queue was purged or deleted.
    pub(crate) fn excuse_queue(&mut self, queue: &str) {
        self.entries(queue).for_each(|entry| entry.is_excused = true);
    }

    pub(crate) fn excuse_all(&mut self) {
        self.jobs.clear();
        self.events.clear();
        self.excuse_subscribers();
    }

    /// Allows the messages of streams to be missing from their [`SUBSCRIBER`].
    pub(crate) fn excuse_subscribers(&mut self) {
        self.subscribed.values_mut().for_each(BTreeSet::clear);
    }

    /// Allows current and future jobs of a queue to be missing, because an auto-ack consumer disconnected
    /// with unread deliveries.
    pub(crate) fn leak(&mut self, queue: &str) {
        self.excuse_queue(queue);
        self.leaking.insert(queue.to_owned());
    }

    /// Records that a queue now has a setting that removes jobs automatically. The setting may remove jobs
    /// that are already in the queue only if the caller had permission to delete jobs (`may_delete`).
    pub(crate) fn add_rule(&mut self, queue: &str, rule: Rule, may_delete: bool) {
        let known = self.rules.entry(queue.to_owned()).or_insert(rule);
        *known = rule.max(*known);
        for entry in self.entries(queue).filter(|entry| may_delete || entry.rule.is_some()) {
            // A message that was enqueued before the dead-letter exchange was set may be dropped instead of
            // forwarded.
            entry.rule = Some(entry.rule.unwrap_or(Rule::Drops).max(rule));
        }
    }

    /// Removes the recorded [`Rule`] of a queue that was deleted.
    pub(crate) fn remove_rules(&mut self, queue: &str) {
        self.rules.remove(queue);
    }

    pub(crate) fn is_temporary(&self, queue: &str) -> bool {
        self.rules.get(queue) == Some(&Rule::Temporary)
    }

    fn entries(&mut self, queue: &str) -> impl Iterator<Item = &mut Entry> {
        self.jobs.get_mut(queue).into_iter().flat_map(BTreeMap::values_mut)
    }

    /// Describes the lost jobs: confirmed jobs that are not in `present` and have no valid reason to be
    /// missing.
    pub(crate) fn missing(&self, present: &BTreeMap<(String, Mark), Terms>) -> Vec<String> {
        let mut missing = Vec::new();
        for (queue, jobs) in &self.jobs {
            for (mark, entry) in jobs.iter().filter(|(_, entry)| !entry.is_excused) {
                let is_in = |queue: &str| present.contains_key(&(queue.to_owned(), *mark));
                let may_be_gone = match entry.rule {
                    Some(Rule::Forwards) if entry.terms.is_amqp => is_in(LETTERS),
                    Some(_) => true,
                    None => entry.terms.is_short_lived,
                };
                if !may_be_gone && !is_in(queue) {
                    missing
                        .push(format!("job {mark} of {queue:?} (request {}, {:?})", entry.since, entry.rule));
                }
            }
        }
        missing
    }

    /// Resets the ledger to the jobs that exist on an idle node, including fan-out copies that the ledger had
    /// not recorded.
    pub(crate) fn reset(&mut self, present: BTreeMap<(String, Mark), Terms>) {
        let before = std::mem::take(&mut self.jobs);
        self.leaking.clear();
        self.found += present.len();
        for ((queue, mark), mut terms) in present {
            let known = before.get(&queue).and_then(|jobs| jobs.get(&mark));
            terms.is_short_lived |= known.is_some_and(|entry| entry.terms.is_short_lived);
            self.insert(&queue, mark, terms);
        }
    }

    pub(crate) fn summary(&self) -> String {
        let (requests, refused) = (self.request, self.refused.len());
        format!(
            "{requests} requests, {} jobs confirmed, {refused} refused, {} found",
            self.confirmed, self.found
        )
    }
}
