//! Passes a page of rows to the queues, so that each queue receives its rows in order.
//!
//! A page is sent in steps. In one step, each queue receives either one batch of jobs or its share of one
//! batch of messages, and all batches are sent concurrently. Most pages need a single step. Another is needed
//! where jobs and messages for the same queue alternate, because they take different paths to the queue.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use futures_util::future::{join, join_all};
use windlass_core::id::QueueName;
use windlass_core::job::{JobSpec, clip};
use windlass_core::namespace::NamespaceName;
use windlass_core::queue::Origin;
use windlass_core::requests::{ApiError, Comparison, EnqueueOutcome, ErrorCode, body};
use windlass_core::shown::shown;
use windlass_core::time::{Timestamp, millis};

use super::table::{OutboxRow, REASON_BYTES_MAX, RowKey};
use super::waiting::{Queues, WaitingRows};
use crate::queue::Permit;
use crate::routing::{Outgoing, Router, with_permits};

/// The rows of a page that need not be read again. The other rows wait.
#[derive(Default)]
pub(super) struct Outcome {
    /// The rows whose jobs are durable, or that were recognised as duplicates.
    pub(super) confirmed: Vec<RowKey>,
    /// The rows that can never become jobs, each with the reason.
    pub(super) refused: Vec<(RowKey, String)>,
}

/// A row that has been parsed and routed.
struct Entry {
    key: RowKey,
    job: JobSpec,
    queues: Queues,
    is_message: bool,
    /// Whether the row must be sent without other rows, to find out which row made a batch invalid.
    alone: bool,
}

/// How a step uses a queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QueueUse {
    Jobs,
    Messages,
    /// The step takes no further rows for the queue.
    Closed,
}

/// The batches that are sent concurrently.
#[derive(Default)]
struct Step {
    uses: HashMap<QueueName, QueueUse>,
    jobs: BTreeMap<QueueName, Vec<Entry>>,
    messages: Vec<Entry>,
    outgoing: Outgoing,
    permits: Vec<Permit>,
}

struct RowPage<'a> {
    router: &'a Router,
    namespace: &'a NamespaceName,
    waiting: &'a mut WaitingRows,
    /// The rows for the following steps.
    later: Vec<Entry>,
    outcome: Outcome,
}

/// Enqueues rows, and waits for the result. Rows that a queue does not accept yet are added to `waiting`.
pub(super) async fn enqueue(
    router: &Router,
    namespace: &NamespaceName,
    waiting: &mut WaitingRows,
    rows: Vec<OutboxRow>,
    now: Timestamp,
) -> Outcome {
    let mut page = RowPage { router, namespace, waiting, later: Vec::new(), outcome: Outcome::default() };
    for row in rows {
        match page.parse(&row, now) {
            Ok(entry) => page.later.push(entry),
            Err(reason) => page.refuse(row.key, &reason),
        }
    }
    while !page.later.is_empty() {
        let step = page.next_step();
        page.send(step).await;
    }
    page.outcome
}

impl RowPage<'_> {
    fn parse(&mut self, row: &OutboxRow, now: Timestamp) -> Result<Entry, String> {
        let json = row.job.as_ref().map_err(String::clone)?;
        let inserted_at = Timestamp(now.0.saturating_sub(millis(row.age)));
        let (queue, mut job) =
            body::outbox_row(row.key.id, json, inserted_at).map_err(|error| error.to_string())?;
        let named = job.meta().envelope.namespace.is_some().then(|| job.meta_mut().envelope.namespace.take());
        if let Some(wanted) = named.flatten().filter(|wanted| wanted != self.namespace.as_str()) {
            return Err(format!(
                "the row is for the namespace {wanted}, but this outbox feeds {}; give each namespace a table \
                 of its own",
                self.namespace
            ));
        }
        let is_message = queue.is_none();
        let queues = if let Some(queue) = queue {
            self.router.registry().check_name(&queue).map_err(|error| error.message)?;
            vec![queue]
        } else {
            let routed = self.router.targets_of(&job).map_err(|(_, error)| error.message)?;
            routed.names().cloned().collect()
        };
        Ok(Entry { key: row.key, job, queues: self.waiting.share(queues), is_message, alone: false })
    }

    /// Moves all rows that can be sent together from `later` into a step.
    fn next_step(&mut self) -> Step {
        let mut step = Step::default();
        self.later.sort_by_key(|entry| entry.key);
        for entry in std::mem::take(&mut self.later) {
            if self.waiting.wait_if_behind(entry.key, &entry.queues) {
                continue;
            }
            if !step.reserve(&entry) {
                self.later.push(entry);
            } else if !entry.is_message {
                step.jobs.entry(entry.queues[0].clone()).or_default().push(entry);
            } else {
                match self.router.add_to_batch(&mut step.outgoing, &entry.job) {
                    Ok(permits) => {
                        step.permits.extend(permits);
                        step.messages.push(entry);
                    }
                    Err(error) => self.settle(vec![entry], Err(error)),
                }
            }
        }
        step
    }

    async fn send(&mut self, step: Step) {
        let Step { jobs, messages, outgoing, permits, .. } = step;
        let router = self.router;
        let enqueued = join_all(jobs.iter().map(|(queue, entries)| {
            let jobs = entries.iter().map(|entry| entry.job.clone()).collect();
            router.registry().enqueue(queue, jobs, Vec::new())
        }));
        let published = async {
            if outgoing.is_empty() {
                Ok(())
            } else {
                router.publish_and_wait(Origin::Message, with_permits(outgoing, permits), Vec::new()).await
            }
        };
        let (enqueued, published) = join(enqueued, published).await;
        for (entries, result) in jobs.into_values().zip(enqueued) {
            match result {
                Ok(answers) => self.confirm(entries, answers),
                Err(error) => self.settle(entries, Err(error)),
            }
        }
        self.settle(messages, published);
    }

    /// Confirms enqueued rows, except those whose idempotency key belongs to a different job.
    fn confirm(&mut self, entries: Vec<Entry>, outcomes: Vec<EnqueueOutcome>) {
        for (Entry { key, .. }, outcome) in entries.into_iter().zip(outcomes) {
            match outcome.comparison.filter(|_| key.id.is_derived()) {
                Some(Comparison { other_kind: Some(kind), .. }) => {
                    self.refuse(key, &format!("a job of the kind {kind} has used the idempotency key"));
                }
                Some(Comparison { other_payload: true, .. }) => {
                    self.refuse(key, "a job with another payload has used the idempotency key");
                }
                _ => self.outcome.confirmed.push(key),
            }
        }
    }

    /// Records the result of one batch.
    fn settle(&mut self, entries: Vec<Entry>, result: Result<(), ApiError>) {
        let Err(error) = result else {
            return self.outcome.confirmed.extend(entries.iter().map(|entry| entry.key));
        };
        // Only errors that a row itself causes are permanent. A failure of the server must never refuse a
        // row.
        let is_permanent = matches!(
            error.code,
            ErrorCode::Invalid | ErrorCode::TooLarge | ErrorCode::NotFound | ErrorCode::Denied
        );
        if !is_permanent {
            for entry in entries {
                self.waiting.retry_later(entry.key, &entry.queues, &error.message, Instant::now());
            }
        } else if let [entry] = &entries[..] {
            self.refuse(entry.key, &error.message);
        } else {
            self.later.extend(entries.into_iter().map(|entry| Entry { alone: true, ..entry }));
        }
    }

    fn refuse(&mut self, key: RowKey, reason: &str) {
        // The reason may quote the row, and PostgreSQL's text cannot hold a NUL character.
        self.outcome.refused.push((key, clip(shown(reason).into_owned(), REASON_BYTES_MAX)));
    }
}

impl Step {
    /// Returns whether the row can be part of this step. If not, no later row for its queues can be either.
    fn reserve(&mut self, entry: &Entry) -> bool {
        let wanted = if entry.is_message { QueueUse::Messages } else { QueueUse::Jobs };
        let is_free = |queue| self.uses.get(queue).is_none_or(|used| *used == wanted && !entry.alone);
        // All messages of a step share one batch, whatever their queues.
        let has_message_alone = self.messages.first().is_some_and(|first| first.alone || entry.alone);
        let is_batch_full = entry.is_message && (self.outgoing.is_full() || has_message_alone);
        let fits = !is_batch_full && entry.queues.iter().all(is_free);
        let used = if fits && !entry.alone { wanted } else { QueueUse::Closed };
        self.uses.extend(entry.queues.iter().map(|queue| (queue.clone(), used)));
        fits
    }
}
