//! Generates bursts of jobs with random sizes and options, and encodes them for each protocol.

use serde_json::{Value, json};
use windlass_core::id::JobId;
use windlass_core::job::{JobSpec, Payload, RunAt};
use windlass_core::time::Timestamp;
use windlass_core::unique::{Unique, UniqueOption};

use crate::random::ledger::{Mark, Terms};
use crate::random::tester::RandomTester;

pub(super) const KINDS: [&str; 3] = ["send", "resize", "orders.eu.created"];
/// One hour, which is longer than any run.
pub(super) const HOUR_MS: u64 = 3_600_000;
/// The maximum total payload size of a burst in bytes, including fan-out copies. This is twice the size of
/// the store's largest batch.
const BURST_BYTES_MAX: usize = 64 << 20;

/// A batch of generated jobs that share the same options and have consecutive identifying numbers (marks).
#[derive(Debug, Clone)]
pub(super) struct Burst {
    pub(super) marks: std::ops::Range<Mark>,
    pub(super) bytes: usize,
    pub(super) kind: String,
    pub(super) priority: i8,
    pub(super) delay_ms: Option<u64>,
    pub(super) expires_ms: Option<u64>,
    pub(super) max_attempts: Option<u32>,
    /// The number of job groups over which the jobs are spread, or `None` for jobs without a group.
    pub(super) groups: Option<u64>,
    pub(super) needs: Option<&'static str>,
    pub(super) unique: Option<(u64, Conflict)>,
    /// The salt for client-chosen ids. `None` lets the server generate the ids.
    pub(super) id_salt: Option<[u8; 16]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Conflict {
    Keep,
    Refuse,
    Replace,
    Debounce,
    Rerun,
}

impl Burst {
    /// Creates a random burst. `copies` is the number of queues that will store each job.
    pub(super) fn new(tester: &mut RandomTester, copies: usize) -> Burst {
        let (dice, copies) = (&mut tester.dice, copies.max(1));
        let room = tester.budget.0.clamp(100_000, BURST_BYTES_MAX) / copies;
        let bytes = dice.size(tester.sizes.payload).min(room);
        let count = dice.size(tester.sizes.count).min(room / bytes).min(tester.budget.1 / copies).max(1);
        tester.budget.0 = tester.budget.0.saturating_sub(bytes * count * copies);
        tester.budget.1 = tester.budget.1.saturating_sub(count * copies);
        let conflict = dice.pick(&[
            Conflict::Keep,
            Conflict::Refuse,
            Conflict::Replace,
            Conflict::Debounce,
            Conflict::Rerun,
        ]);
        Burst {
            marks: tester.ledger.new_marks(count),
            bytes,
            kind: if dice.chance(0.03) { dice.odd_name() } else { dice.pick(&KINDS).to_owned() },
            priority: dice.maybe(0.2, &[-128, -1, 3, 127]).unwrap_or(0),
            delay_ms: dice.maybe(0.15, &[1, 200, HOUR_MS]),
            expires_ms: dice.maybe(tester.expiry_chance, &[1, 300, 500, 500, HOUR_MS]),
            max_attempts: dice.maybe(0.3, &[1, 1, 2]),
            groups: dice.maybe(0.25, &[1, 3, 100, 100_000]),
            needs: dice.maybe(0.08, &["gpu", "nobody"]),
            unique: dice.maybe(0.12, &[1, 5, 100_000]).map(|keys| (keys, conflict)),
            id_salt: dice.chance(0.3).then(|| dice.bytes()),
        }
    }

    /// Removes the options that published messages and dashboard forms do not support.
    pub(super) fn without_options(self) -> Burst {
        Burst { expires_ms: None, groups: None, needs: None, unique: None, ..self }
    }

    /// Splits the burst into requests of at most about `bytes_max` bytes.
    pub(super) fn parts(&self, bytes_max: usize) -> Vec<Burst> {
        let count = (bytes_max / (self.bytes + 300)).max(1);
        let part =
            |first: Mark| Burst { marks: first..self.marks.end.min(first + count as u64), ..self.clone() };
        self.marks.clone().step_by(count).map(part).collect()
    }

    /// Keeps only the first `count` jobs, for protocols that take one job per request.
    pub(super) fn first(mut self, count: u64) -> Burst {
        self.marks.end = self.marks.end.min(self.marks.start + count);
        self
    }

    pub(super) fn payload(&self, mark: Mark) -> String {
        format!(r#"{{"mark":{mark},"customer":{},"pad":"{}"}}"#, mark % 7, "x".repeat(self.bytes))
    }

    pub(super) fn id(&self, mark: Mark) -> Option<JobId> {
        self.id_salt.map(|salt| JobId((u128::from_be_bytes(salt) ^ u128::from(mark)).to_be_bytes()))
    }

    pub(super) fn group(&self, mark: Mark) -> Option<String> {
        self.groups.map(|groups| format!("g{}", mark % groups))
    }

    fn unique(&self, mark: Mark) -> Option<UniqueOption> {
        let (keys, conflict) = self.unique?;
        let unique = Unique::key(format!("k{}", mark % keys));
        Some(match conflict {
            Conflict::Keep => unique.into(),
            Conflict::Refuse => unique.or_refuse().into(),
            Conflict::Replace => unique.or_replace().into(),
            Conflict::Debounce => unique.until_start().or_debounce().into(),
            Conflict::Rerun => UniqueOption::rerun(Unique::key(format!("r{}", mark % keys))),
        })
    }

    pub(super) fn terms(&self, mark: Mark) -> Terms {
        Terms {
            // A job with `rerun` is dropped if it fails while another job with its key waits.
            is_short_lived: self.expires_ms.is_some_and(|ms| ms < HOUR_MS)
                || matches!(self.unique, Some((_, Conflict::Rerun))),
            unique_key: self.unique(mark).and_then(|option| option.unique.key),
            is_amqp: false,
        }
    }

    /// Builds a job for the native protocol.
    pub(super) fn spec(&self, mark: Mark) -> JobSpec {
        let mut job = JobSpec::new(self.kind.clone(), Payload::json(self.payload(mark)));
        (job.id, job.priority) = (self.id(mark), self.priority);
        job.run_at = self.delay_ms.map_or(RunAt::Now, RunAt::AfterMs);
        let options = job.options_mut();
        // The server interprets such a small timestamp as a duration that starts when the job arrives.
        options.expires_at = self.expires_ms.map(|ms| Timestamp(ms + self.delay_ms.unwrap_or(0)));
        options.max_attempts = self.max_attempts;
        options.set_group(self.group(mark));
        options.meta.needs = self.needs.map(str::to_owned);
        job.set_unique_option(self.unique(mark).as_ref());
        job.options.take_if(|options| **options == Default::default());
        job
    }

    /// Builds a job for the HTTP API.
    pub(super) fn json(&self, queue: &str, mark: Mark) -> String {
        let options = json!({
            "queue": queue, "kind": self.kind, "id": self.id(mark), "priority": self.priority,
            "delay_ms": self.delay_ms, "expires_in_ms": self.expires_ms.map(|ms| ms + self.delay_ms.unwrap_or(0)),
            "max_attempts": self.max_attempts, "group": self.group(mark), "needs": self.needs.map(|label| [label]),
            "unique": self.unique(mark),
        });
        with_member(options, "payload", &self.payload(mark))
    }
}

/// Serialises an object without its null members, and appends a member that is already encoded as JSON.
pub(super) fn with_member(mut object: Value, name: &str, json: &str) -> String {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    let text = object.to_string();
    format!(r#"{},"{name}":{json}}}"#, &text[..text.len() - 1])
}
