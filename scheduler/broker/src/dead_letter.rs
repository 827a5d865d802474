//! Publishes the expired, rejected and dropped messages of a queue to its `x-dead-letter-exchange`. The
//! header `x-death` lists the queues in which a message was dead-lettered before.
//!
//! - A job that was enqueued directly ignores `x-message-ttl`, and does not become a dead letter when it
//!   expires.
//! - An `x-death` from a publisher is not used to detect cycles, but its counts are continued.
//! - With `reject-publish-dlx`, one message causes at most 1,024 dead letters with 32 MiB in total.
//!
//! `returns` sends dead letters back to the queue that they came from.

mod returns;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use windlass_core::id::QueueName;
use windlass_core::job::amqp::{FRAME_PROPERTIES_BYTES_MAX, FieldTable, FieldTableBuilder, FieldValue};
use windlass_core::job::{AttemptOutcome, AttemptRecord, Job, JobOptions, JobSpec, clip, dead_letter};
use windlass_core::queue::dead_letter::{is_past_retention, stays};
use windlass_core::queue::{Command, OVER_LENGTH, Origin, Queue, Shortage, Stored};
use windlass_core::requests::ApiError;
use windlass_core::store::keys::{JobPosition, QueueNo};
use windlass_core::stream::{Appends, StreamNo};
use windlass_core::time::{Mono, Timestamp};
use windlass_core::transfer::JobCopy;

use super::message::{CC, Message, Properties, is_message, replace_headers};
use crate::background::Next;
use crate::dropped::DropReason;
use crate::queue::{KeptLetters, QueueHandle};
use crate::routing::{CopyFor, DeadLetterTarget, Outgoing, Recipient, Router};

pub(crate) use returns::return_dead_letters;

/// How often queues are polled for dead jobs that were enqueued through another protocol. The death of an
/// AMQP message triggers a scan immediately.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of pages after which the next queue has its turn, so that a backlog of dead letters does not
/// delay the retries of other queues.
const TURN_PAGES_MAX: usize = 4;
/// How often the dead letters that have reached no queue are routed again.
const REROUTE_INTERVAL_MS: u64 = 30_000;
/// The interval is at least this long for each remaining dead job, so that many of them take little of the
/// server's time.
const REROUTE_MS_PER_JOB: u64 = 3;
/// The failure reason of a message that exceeded its delivery limit.
pub const TOO_MANY_DELIVERIES: &str = "it was given back too often";
/// RabbitMQ's dead-letter reason for a message that exceeded the length limit of its queue.
pub const TOO_LONG: &str = "maxlen";
/// Maximum number of `x-death` entries. Properties have a size limit, and chains of delay queues can be long.
const DEATHS_MAX: usize = 16;
/// The header that lists the queues in which a message was dead-lettered.
const DEATHS: &str = "x-death";
const MARKS: [&str; 2] = ["x-first-death-", "x-last-death-"];
/// The header of a dead letter that holds the job's last error. It is set only for jobs that were enqueued
/// through another protocol.
const ERROR: &str = "x-windlass-error";
/// Maximum length of the [`ERROR`] header's value, in bytes.
const ERROR_BYTES_MAX: usize = 2 * 1024;
/// The dead-letter reason of a message that a consumer rejected or that failed in a worker.
const REJECTED: &str = "rejected";

/// Starts the task that publishes the dead letters of a namespace.
pub fn forward_dead_letters(router: &Router) {
    router.set_has_forwarder();
    // The key is `keys_no`, which changes when a deletion of the queue restarts the sequence numbers.
    let mut scans: BTreeMap<QueueNo, Scan> = BTreeMap::new();
    router.repeat("publish dead letters", async move |router| {
        let (mut outcome, mut pause, now) = (Ok(()), POLL_INTERVAL, router.clock().now().mono);
        let mut earlier = std::mem::take(&mut scans);
        for (queue, target, newest) in router.queues_with_dead_letters() {
            let no = queue.keys_no();
            let scan = scans.entry(no).or_insert(earlier.remove(&no).unwrap_or_default());
            // A queue that cannot write would keep the other queues waiting.
            if queue.shortage() == Some(Shortage::Outcomes) || !scan.resume(newest, now) {
                continue;
            }
            match publish_turn(&router, &queue, &target, scan).await {
                Ok(true) => pause = Duration::ZERO,
                Ok(false) => queue.set_kept_letters(no, scan.end(now)),
                Err(error) => {
                    scans.remove(&no);
                    outcome =
                        Err(ApiError::new(error.code, format!("queue {}: {}", queue.name(), error.message)));
                }
            }
        }
        let notices = Arc::clone(router.registry().notices());
        let died = async move { notices.dead_letters.notified().await };
        outcome.map(|()| Next::after(tokio::time::timeout(pause, died)))
    });
}

/// The progress through a queue's dead jobs. A new death does not make the scan read the remaining jobs
/// again; only a reroute does.
#[derive(Default)]
struct Scan {
    after: Option<JobPosition>,
    kept: KeptLetters,
    /// Whether all dead jobs up to [`KeptLetters::newest`] have been read.
    is_done: bool,
    reroute_at: Option<Mono>,
}

impl Scan {
    /// Returns whether there are dead jobs to read. `newest` is the sequence number of the newest one.
    fn resume(&mut self, newest: u64, now: Mono) -> bool {
        if self.is_done && self.reroute_at.is_some_and(|at| at <= now) {
            *self = Scan::default();
        }
        self.is_done &= self.kept.newest == newest;
        // The next page is read after this, so the end of the scan covers this job.
        self.kept.newest = newest;
        !self.is_done
    }

    fn end(&mut self, now: Mono) -> KeptLetters {
        self.is_done = true;
        if let left @ 1.. = self.kept.unrouted + self.kept.staying {
            self.reroute_at.get_or_insert(now.plus_ms(REROUTE_INTERVAL_MS.max(left * REROUTE_MS_PER_JOB)));
        }
        self.kept
    }
}

/// Continues a scan for one turn, and returns whether dead letters may be left.
async fn publish_turn(
    router: &Router,
    queue: &QueueHandle,
    target: &DeadLetterTarget,
    scan: &mut Scan,
) -> Result<bool, ApiError> {
    for _ in 0..TURN_PAGES_MAX {
        if !publish_page(router, queue, target, scan).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Publishes the next page of a queue's dead letters, and returns whether there was one. Jobs that cannot be
/// routed or that block a group stay in the queue.
async fn publish_page(
    router: &Router,
    queue: &QueueHandle,
    target: &DeadLetterTarget,
    scan: &mut Scan,
) -> Result<bool, ApiError> {
    let page = router.dead_jobs(queue, scan.after).await?;
    let Some(last) = page.last() else { return Ok(false) };
    scan.after = Some(last.place);
    let (count, now) = (page.len(), router.clock().now().wall);
    let is_at_least_once = router.with_table(|table| table.options(queue.name()).keeps_dead_letters);
    let forwarded = move |queue: &Queue, _| {
        let letters = page.into_iter().filter(|dead| !stays(queue, &dead.job));
        letters.map(|dead| (is_past_retention(queue, &dead.job, now), dead)).collect()
    };
    let page: Vec<(bool, Stored)> = queue.read(forwarded).await?;
    scan.kept.staying += (count - page.len()) as u64;
    let (mut letters, mut gone) = (Outgoing::default(), Vec::new());
    for (is_old, stored) in page {
        // A cycle is broken by dropping the message, which has already expired or overflowed there before.
        let may_drop =
            |letter: &Letter| is_message(&stored.job) && !is_at_least_once && (is_old || letter.cycles > 0);
        let letter = letter_of(router, &stored.job, queue.name(), target);
        let Some(letter) = letter.filter(|letter| !letter.is_unrouted() || may_drop(letter)) else {
            scan.kept.unrouted += 1;
            continue;
        };
        letter.count_dropped(router, queue.name());
        // The id lets streams recognise a dead letter that is published again after a crash.
        let request = dead_letter::copy_id(&stored.job, queue.name(), queue.name());
        for Letter { job, copies, streams, copied_to, .. } in letter.into_parts() {
            letters.add_partly_refused(job, (copies, &copied_to), (&streams, Some(request)));
            if letters.is_full() {
                router.publish_and_wait(Origin::DeadLetter, std::mem::take(&mut letters), Vec::new()).await?;
            }
        }
        gone.push(stored);
    }
    if !letters.is_empty() {
        router.publish_and_wait(Origin::DeadLetter, letters, Vec::new()).await?;
    }
    if !gone.is_empty() {
        queue.request::<u64>(|reply| Command::DeleteDead { reply, dead: gone }).await?;
    }
    Ok(true)
}

/// Builds the dead letter for a dead job. Returns `None` if it would not be a valid job.
fn letter_of(router: &Router, job: &Job, queue: &QueueName, target: &DeadLetterTarget) -> Option<Letter> {
    let mut message = Message::of_job(job, queue);
    let last_attempt = job.past.as_ref().and_then(|past| past.history.last());
    if let Some(attempt) = last_attempt.filter(|attempt| !attempt.error.is_empty() && !is_message(job)) {
        let headers = FieldTableBuilder::from_pairs(&message.header_table(), |name| name != ERROR);
        let headers = headers.text(ERROR, &clip(attempt.error.clone(), ERROR_BYTES_MAX)).build();
        message.properties = replace_headers(&message.properties, &headers);
    }
    let death = Death { message: &message, queue, reason: reason(job), job: Some(job) };
    route(router, &death, job.options.as_deref(), target)
}

/// A message that a queue has dead-lettered or refused.
pub struct Death<'a> {
    /// The message as the queue received it.
    pub message: &'a Message,
    /// The queue that dead-lettered or refused it.
    pub queue: &'a QueueName,
    /// The dead-letter reason, in RabbitMQ's terms.
    pub reason: &'a str,
    /// The dead job, if the message was stored. The ids of the dead letter's copies are derived from it.
    pub job: Option<&'a Job>,
}

/// A dead letter with one copy for each destination queue.
pub struct Letter {
    /// The dead letter, before the settings of its destination queues are applied.
    pub job: JobSpec,
    /// The destination queues with their copies.
    pub copies: Vec<CopyFor>,
    /// The destination streams.
    pub streams: Vec<StreamNo>,
    /// The queues that get their copies from an earlier [part](Letter::into_parts). Their subscriptions to
    /// the streams must skip the message.
    pub copied_to: Vec<QueueName>,
    /// The number of copies that were dropped because they would form a dead-letter cycle.
    cycles: u64,
}

impl Letter {
    /// Returns whether no queue or stream gets the dead letter.
    pub fn is_unrouted(&self) -> bool {
        self.copies.is_empty() && self.streams.is_empty()
    }

    /// Splits the streams so that each part fits into a commit. No publisher could be refused instead.
    pub fn into_parts(mut self) -> impl Iterator<Item = Letter> {
        let count = Appends::streams_per_commit(&self.job);
        let rest = self.streams.split_off(count.min(self.streams.len()));
        let part = |streams: &[StreamNo]| Letter {
            job: self.job.clone(),
            copies: Vec::new(),
            streams: streams.to_vec(),
            copied_to: self.copies.iter().map(|(queue, ..)| queue.clone()).collect(),
            cycles: 0,
        };
        let later: Vec<_> = rest.chunks(count).map(part).collect();
        [self].into_iter().chain(later)
    }

    /// Records dropped copies in the metrics and the log.
    pub fn count_dropped(&self, router: &Router, from: &QueueName) {
        let (exchange, routing_key) = self.job.destination().unwrap_or_default();
        let (reason, count) = match self.cycles {
            0 if self.is_unrouted() => {
                router.traffic().count(router.clock().now().wall, exchange, Some(routing_key));
                (DropReason::Unroutable, 1)
            }
            0 => return,
            cycles => (DropReason::DeadLetterCycle, cycles),
        };
        let detail =
            format_args!("dead letter of queue {from}, exchange '{exchange}', routing key '{routing_key}'");
        router.dropped().record(reason, count, detail);
    }
}

/// Finds the destination queues of a dead letter. `options` are the options of the dead job. Returns `None`
/// if the dead letter would not be a valid job.
pub fn route(
    router: &Router,
    death: &Death<'_>,
    options: Option<&JobOptions>,
    target: &DeadLetterTarget,
) -> Option<Letter> {
    let now = router.clock().now().wall;
    let message = letter(death.message, death.queue, death.reason, target, now);
    let properties = Properties::read(&message.properties).ok()?;
    // `x-dead-letter-routing-key` replaces all routing keys of the message, including those in `CC`.
    let more_keys =
        properties.routing_keys(CC).ok().filter(|_| target.routing_key.is_none()).unwrap_or_default();
    let mut letter = message.job(properties, now).ok()?;
    dead_letter::inherit(&mut letter.job, options, death.queue, death.reason == REJECTED);
    letter.job.validate(now).ok()?;
    let targets = letter.targets(&message.routing_key, &more_keys, |keys, facts| {
        router.route_from_server(&message.exchange, keys, facts)
    });
    let (mut copies, mut cycles) = (Vec::new(), 0);
    // A dead-letter exchange that is not declared yet is not an error. The message just has no destination.
    let targets = targets.unwrap_or_default();
    for (queue, settings) in targets.queues {
        if dead_letter::is_cycle(&letter.job, queue.name()) {
            cycles += 1;
            continue;
        }
        let copy = JobCopy::new(&letter.job, |copy| {
            copy.id = death.job.map(|job| dead_letter::copy_id(job, death.queue, queue.name()));
            letter.adapt(copy, &settings, now);
        });
        copies.push(Recipient::of(queue, copy));
    }
    Some(Letter { job: letter.job, copies, streams: targets.streams, copied_to: Vec::new(), cycles })
}

/// Builds the message that is published to the dead-letter exchange. If its properties would not fit into a
/// frame, the oldest `x-death` entries are omitted.
pub fn letter(
    original: &Message,
    queue: &QueueName,
    reason: &str,
    target: &DeadLetterTarget,
    now: Timestamp,
) -> Message {
    let mut entries_max = DEATHS_MAX;
    loop {
        let headers = Deaths::of(original).add(original, queue.as_str(), reason, now, entries_max).headers;
        let properties = replace_headers(&original.properties, &headers);
        if entries_max == 0 || properties.len() <= FRAME_PROPERTIES_BYTES_MAX {
            let routing_key = target.routing_key.as_ref().unwrap_or(&original.routing_key).clone();
            return Message {
                mandatory: false,
                exchange: target.exchange.clone(),
                routing_key,
                properties,
                body: original.body.clone(),
            };
        }
        entries_max -= 1;
    }
}

/// Returns the dead-letter reason of a job, in RabbitMQ's terms.
fn reason(job: &Job) -> &'static str {
    let Some(past) = &job.past else { return "expired" };
    let ended = past.ended.map(|(_, at)| at);
    let is_return = |attempt: &AttemptRecord| {
        matches!(attempt.outcome, AttemptOutcome::Released | AttemptOutcome::Snoozed)
    };
    match &*past.reason {
        OVER_LENGTH => TOO_LONG,
        TOO_MANY_DELIVERIES => "delivery_limit",
        // The job died of an attempt, not while it was waiting. One that is given back can expire at once.
        _ if past.history.last().is_some_and(|last| Some(last.ended_at) == ended && !is_return(last)) => {
            REJECTED
        }
        _ => "expired",
    }
}

/// The dead-letter history of a message.
struct Deaths {
    /// The `x-death` entries as queue, reason, count and encoded table, newest first.
    entries: Vec<(String, String, i64, FieldTable)>,
    /// All headers of the message.
    headers: FieldTable,
}

impl Deaths {
    fn of(message: &Message) -> Deaths {
        let headers = message.header_table();
        let entry = |table: FieldTable| {
            let text = |name| table.text(name).unwrap_or_default().to_owned();
            let count = match table.get("count") {
                Some(FieldValue::Integer(count)) => count,
                _ => 1,
            };
            (text("queue"), text("reason"), count, table)
        };
        Deaths { entries: headers.tables(DEATHS).map(entry).collect(), headers }
    }

    /// Adds an entry to the history, and writes the newest `entries_max` entries to the headers.
    fn add(
        mut self,
        message: &Message,
        queue: &str,
        reason: &str,
        now: Timestamp,
        entries_max: usize,
    ) -> Deaths {
        let known = self.entries.iter().position(|(name, why, ..)| name == queue && why == reason);
        let known = known.map(|at| self.entries.remove(at));
        let count = known.as_ref().map_or(1, |(_, _, count, _)| count.saturating_add(1));
        let properties = Properties::read(&message.properties).unwrap_or_default();
        let more_keys = properties.routing_keys(CC).unwrap_or_default();
        let keys: Vec<_> = [&message.routing_key].into_iter().chain(&more_keys).map(String::as_str).collect();
        let mut entry = FieldTableBuilder::default()
            .number("count", count)
            .text("reason", reason)
            .text("queue", queue)
            .time("time", now)
            .text("exchange", &message.exchange)
            .texts("routing-keys", &keys);
        let earlier = known.as_ref().and_then(|(.., table)| table.text("original-expiration"));
        if let Some(expiration) = properties.expiration.as_deref().or(earlier) {
            entry = entry.text("original-expiration", expiration);
        }
        self.entries.insert(0, (queue.to_owned(), reason.to_owned(), count, entry.build()));
        let has_first = self.headers.get("x-first-death-queue").is_some();
        let is_kept = |name: &str| name != DEATHS && !name.starts_with(MARKS[1]);
        let mut headers = FieldTableBuilder::from_pairs(&self.headers, is_kept);
        if entries_max == 0 {
            self.headers = headers.build();
            return self;
        }
        headers = headers.tables(DEATHS, self.entries.iter().take(entries_max).map(|(.., table)| table));
        for mark in &MARKS[usize::from(has_first)..] {
            headers = headers
                .text(&format!("{mark}exchange"), &message.exchange)
                .text(&format!("{mark}queue"), queue)
                .text(&format!("{mark}reason"), reason);
        }
        self.headers = headers.build();
        self
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use bytes::Bytes;
    use windlass_core::id::JobId;

    use super::*;
    use crate::routing::QueueSettings;

    /// Encoded properties with the header `a` and an expiration.
    const PROPERTIES: &[u8] = b"\x21\x00\x00\x00\x00\x04\x01at\x01\x0250";

    fn message(properties: Bytes) -> Message {
        let (exchange, routing_key) = ("x".to_owned(), "k".to_owned());
        Message { exchange, routing_key, properties, ..Message::default() }
    }

    #[test]
    fn x_death_header_lists_every_queue_that_dead_lettered_the_message() {
        let mut letter = message(Bytes::from_static(PROPERTIES));
        for (queue, reason) in [("a", "expired"), ("b", "maxlen"), ("a", "expired")] {
            let deaths = Deaths::of(&letter).add(&letter, queue, reason, Timestamp(7_000), DEATHS_MAX);
            letter.properties = replace_headers(&letter.properties, &deaths.headers);
        }
        assert_eq!(
            Properties::read(&letter.properties).unwrap().expiration,
            None,
            "the expiration is removed"
        );
        let headers = letter.header_table();
        assert_eq!(headers.get("a"), Some(FieldValue::Bool(true)), "the original headers are kept");
        assert_eq!(headers.text("x-first-death-reason"), Some("expired"));
        assert_eq!(headers.text("x-last-death-queue"), Some("a"));
        let deaths = Deaths::of(&letter);
        let entries: Vec<_> =
            deaths.entries.iter().map(|(queue, why, count, _)| (&**queue, &**why, *count)).collect();
        assert_eq!(entries, [("a", "expired", 2), ("b", "maxlen", 1)]);
        assert_eq!(deaths.entries[0].3.get("time"), Some(FieldValue::Integer(7)));
        assert_eq!(deaths.entries[0].3.text("original-expiration"), Some("50"));
    }

    #[test]
    fn huge_x_death_count_from_a_client_does_not_overflow() {
        let entry = FieldTableBuilder::default().text("queue", "a").text("reason", "expired");
        let entry = entry.number("count", i64::MAX).build();
        let headers = FieldTableBuilder::default().tables(DEATHS, [&entry].into_iter()).build();
        let letter = message(replace_headers(PROPERTIES, &headers));
        let deaths = Deaths::of(&letter).add(&letter, "a", "expired", Timestamp(7_000), DEATHS_MAX);
        assert_eq!(deaths.entries[0].2, i64::MAX);
    }

    /// Returns a dead job that was published as a message with a header of `header_bytes` bytes.
    fn dead(header_bytes: usize) -> Job {
        let headers = FieldTableBuilder::default().text("a", &"x".repeat(header_bytes)).build();
        let spec =
            message(replace_headers(PROPERTIES, &headers)).to_job(&QueueSettings::default(), Timestamp(1));
        let JobSpec { kind, payload, options, .. } = spec.unwrap();
        let (enqueued_at, run_at) = (Timestamp(1), Timestamp(1));
        let id = JobId([1; 16]);
        Job { id, kind, payload, priority: 0, enqueued_at, run_at, options, redelivers: false, past: None }
    }

    #[test]
    fn old_x_death_entries_are_omitted_if_the_headers_would_not_fit_into_a_frame() {
        const FULL: usize = FRAME_PROPERTIES_BYTES_MAX;
        let queue = |name: &str| name.parse::<QueueName>().unwrap();
        let target = DeadLetterTarget { exchange: "x".to_owned(), routing_key: None };
        for (header_bytes, first, later) in [(10, 1, 4), (FULL - 521, 1, 2), (FULL - 131, 0, 0)] {
            let mut job = dead(header_bytes);
            for death in 0..4 {
                let name = queue(&format!("queue{death}"));
                let original = Message::of_job(&job, &name);
                let letter = letter(&original, &name, reason(&job), &target, Timestamp(7_000));
                let spec = letter.to_job(&QueueSettings::default(), Timestamp(7_000)).unwrap();
                job.options = spec.options;
                let table = letter.header_table();
                assert_eq!(table.text("a").map(str::len), Some(header_bytes));
                let count = table.tables(DEATHS).count();
                assert!(death != 0 || count == first, "{header_bytes}: {count}");
                assert!(death != 3 || count == later, "{header_bytes}: {count}");
            }
        }
    }

    #[test]
    #[ignore = "long"]
    fn backlog_of_dead_letters_delays_no_other_queue() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            let target = DeadLetterTarget { exchange: String::new(), routing_key: Some("to".to_owned()) };
            let settings = QueueSettings { dead_letter: Some(target), ..QueueSettings::default() };
            router.declare_queue(&"to".parse().unwrap(), QueueSettings::default(), 1).await.unwrap();
            let mut queues = Vec::new();
            for (name, count) in [("a", 8_000), ("b", 1)] {
                let queue = router.declare_queue(&name.parse().unwrap(), settings.clone(), 1).await.unwrap();
                add_dead_letters(&router, &queue, &settings, count).await;
                queues.push(queue);
            }
            let dead = |at: usize| queues[at].figures().dead_now.load(Ordering::Relaxed);
            assert_eq!([dead(0), dead(1)], [8_000, 1]);
            forward_dead_letters(&router);
            let forwarded = async |at| {
                while dead(at) > 0 {
                    tokio::task::yield_now().await;
                }
            };
            tokio::time::timeout(Duration::from_secs(60), forwarded(1)).await.expect("the one letter");
            assert!(dead(0) > 0);
            tokio::time::timeout(Duration::from_secs(60), forwarded(0)).await.expect("the backlog");
        });
    }

    /// Publishes messages at a length limit of 0, so that they are dead at once.
    async fn add_dead_letters(router: &Router, queue: &QueueHandle, settings: &QueueSettings, count: usize) {
        let mut rules = windlass_core::queue::DeclaredRules::default();
        rules.ready_max = Some(windlass_core::queue::Length::default());
        queue.tell(vec![crate::queue::Op::Tell(Command::SetDeclared(rules))]);
        let job = message(Bytes::from_static(&[0, 0])).to_job(settings, Timestamp(1)).unwrap();
        for first in (0..count).step_by(500) {
            let mut jobs = Outgoing::default();
            for _ in first..count.min(first + 500) {
                jobs.add(job.clone(), [Recipient::of(queue.clone(), JobCopy::new(&job, |_| {}))]);
            }
            router.publish_and_wait(Origin::Message, jobs, Vec::new()).await.unwrap();
        }
    }

    #[test]
    fn dead_lettering_works_after_a_queue_is_deleted_and_recreated() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            forward_dead_letters(&router);
            let (from, to) = ("from".parse().unwrap(), "to".parse().unwrap());
            let target = DeadLetterTarget { exchange: String::new(), routing_key: Some("to".to_owned()) };
            let settings = QueueSettings { dead_letter: Some(target), ..QueueSettings::default() };
            let queue = router.declare_queue(&from, settings.clone(), 1).await.unwrap();
            let letters = router.declare_queue(&to, QueueSettings::default(), 1).await.unwrap();
            for round in 1..=2 {
                add_dead_letters(&router, &queue, &settings, 1).await;
                let is_dead = || queue.figures().dead_now.load(Ordering::Relaxed) > 0;
                let left = async {
                    while letters.read(|queue, _| queue.ready_count()).await.unwrap() < round || is_dead() {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                };
                tokio::time::timeout(Duration::from_secs(10), left).await.expect("a dead letter");
                // Wait until the dead-letter task has recorded that it scanned this queue.
                tokio::time::sleep(POLL_INTERVAL).await;
                router.registry().delete(&from, false, true).await.unwrap();
            }
        });
    }
}
