//! Dead letters: what expires, is rejected or dropped in a queue with `x-dead-letter-exchange` is published there, with the header
//! `x-death` that says where it has been.

use std::collections::BTreeMap;
use std::time::Duration;

use sha2::{Digest, Sha256};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{Job, JobSpec};
use windlass_core::queue::{Command, Length, OVER_LENGTH};
use windlass_core::requests::ApiError;
use windlass_core::store::keys::QueueNo;
use windlass_core::time::Timestamp;

use super::field_table::{FieldTable, FieldTableBuilder, FieldValue};
use super::message::{Message, is_message, replace_headers};
use super::state::AmqpState;
use crate::queue::QueueHandle;
use crate::routing::{DeadLetterTarget, JobsFor, QueueSettings, RoutingError};

/// How often queues are looked at for dead jobs that did not come as messages. Messages are looked for at once.
const LOOK: Duration = Duration::from_millis(250);
/// Why a message ended that was given back too often.
pub(super) const TOO_MANY_DELIVERIES: &str = "it was given back too often";
/// Why a message ended that found its queue too long, as RabbitMQ calls it.
pub(super) const TOO_LONG: &str = "maxlen";
/// Places that a message remembers: its properties have a limit, and chains of queues that delay messages are long.
const DEATHS_MAX: usize = 16;
/// The headers that say where a message has been.
const DEATHS: &str = "x-death";
const MARKS: [&str; 2] = ["x-first-death-", "x-last-death-"];

/// Publishes dead letters as long as the node runs.
pub(super) async fn publish_dead_letters(state: AmqpState) {
    // Up to which job each queue has been looked at. What is still there stays, since nobody takes it. After it was deleted, a
    // queue counts its jobs from the beginning, and has another number in keys.
    let mut seen: BTreeMap<QueueNo, u64> = BTreeMap::new();
    loop {
        for (queue, target, last) in state.router().queues_with_dead_letters() {
            let no = queue.keys_no();
            if seen.get(&no) == Some(&last) {
                continue;
            }
            match publish_from(&state, &queue, &target).await {
                Ok(()) => drop(seen.insert(no, last)),
                Err(error) => tracing::warn!(queue = %queue.name(), %error, "dead letters wait"),
            }
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            () = state.registry().notices().dead_letters.notified() => {}
        }
    }
}

/// Publishes the dead letters of a queue. Some may stay there.
async fn publish_from(
    state: &AmqpState,
    queue: &QueueHandle,
    target: &DeadLetterTarget,
) -> Result<(), ApiError> {
    let mut last = None;
    loop {
        let page = state.router().dead_jobs(queue, last.as_ref()).await?;
        last = page.last().cloned();
        if last.is_none() {
            return Ok(());
        }
        let mut new: BTreeMap<QueueNo, JobsFor> = BTreeMap::new();
        let mut gone = Vec::new();
        for stored in page {
            let job = &stored.job;
            match route(state, &Message::of_job(job, queue.name()), (queue.name(), reason(job)), target) {
                // A job that nobody takes is kept for a person; a message is dropped, as a forgotten binding would fill the disk.
                Ok(copies) if copies.is_empty() && !is_message(job) => {}
                Ok(copies) => {
                    for (queue, ready_max, mut copy) in copies {
                        copy.id = Some(copy_id(job, queue.name()));
                        let no = queue.no();
                        let new_there = || JobsFor { queue, jobs: Vec::new(), ready_max };
                        new.entry(no).or_insert_with(new_there).jobs.push(copy);
                    }
                    gone.push(stored);
                }
                Err(error) => {
                    tracing::warn!(queue = %queue.name(), job_id = %job.id, error, "a dead letter cannot be published");
                }
            }
        }
        let enqueue = |jobs| state.router().publish_and_wait(vec![jobs], Vec::new());
        futures_util::future::try_join_all(new.into_values().map(enqueue)).await?;
        if !gone.is_empty() {
            queue.request::<u64>(|reply| Command::DeleteDead { reply, dead: gone }).await?;
        }
    }
}

/// The copies of a message that is dead in a queue for this reason, with their queues and the most ready messages there.
pub(super) fn route(
    state: &AmqpState,
    came: &Message,
    died: (&QueueName, &str),
    target: &DeadLetterTarget,
) -> Result<Vec<(QueueHandle, Option<Length>, JobSpec)>, String> {
    let now = state.now().wall;
    let (message, deaths) = letter(came, died, target, now);
    let router = state.router();
    let routed =
        message.facts(now, |facts| router.route_from_server(&message.exchange, &message.routing_key, facts));
    let queues = match routed {
        Ok(queues) => queues,
        // It may be declared later; until then messages are dropped.
        Err(RoutingError::NoExchange(_)) => Vec::new(),
        Err(error) => return Err(error.to_string()),
    };
    let copies = queues.into_iter().filter(|(to, _)| !deaths.is_circle(to.name().as_str()));
    let copy = |(to, settings): (QueueHandle, QueueSettings)| {
        let copy = message.to_job(&settings, now).map_err(|error| error.text)?;
        Ok((to, settings.ready_max(), copy))
    };
    copies.map(copy).collect()
}

/// A dead message as it is published, and where it has died. Deaths are left out, the oldest ones first, where its properties would be too
/// large.
fn letter(
    came: &Message,
    (queue, reason): (&QueueName, &str),
    target: &DeadLetterTarget,
    now: Timestamp,
) -> (Message, Deaths) {
    // What takes the most room beside the properties.
    let settings = QueueSettings { dead_letter: Some(target.clone()), ..QueueSettings::default() };
    let mut told = DEATHS_MAX;
    loop {
        let deaths = Deaths::of(came).add(came, (queue.as_str(), reason), now, told);
        let message = Message {
            exchange: target.exchange.clone(),
            routing_key: target.routing_key.as_ref().unwrap_or(&came.routing_key).clone(),
            properties: replace_headers(&came.properties, &deaths.headers),
            body: came.body.clone(),
        };
        if told == 0 || message.to_job(&settings, now).is_ok() {
            return (message, deaths);
        }
        told -= 1;
    }
}

/// The id of a dead letter in its next queue. It is the same when the letter is published again, after a crash or because another queue was
/// busy, so that the queue takes it once.
fn copy_id(job: &Job, to: &QueueName) -> JobId {
    let died_at = job.past.as_ref().and_then(|past| past.ended).map_or(job.enqueued_at, |(_, at)| at);
    let from = Sha256::new().chain_update(job.id.0).chain_update(died_at.0.to_be_bytes());
    let digest = from.chain_update(to.as_str()).finalize();
    JobId::v7(died_at, digest.iter().take(16).fold(0, |bits, byte| bits << 8 | u128::from(*byte)))
}

/// Why a job is dead, as RabbitMQ calls it.
fn reason(job: &Job) -> &'static str {
    let Some(past) = &job.past else { return "expired" };
    let ended = past.ended.map(|(_, at)| at);
    match &*past.reason {
        OVER_LENGTH => TOO_LONG,
        TOO_MANY_DELIVERIES => "delivery_limit",
        // It died by the end of an attempt, rather than while it waited.
        _ if past.history.last().map(|attempt| attempt.ended_at) == ended => "rejected",
        _ => "expired",
    }
}

/// Where a message has died before.
struct Deaths {
    /// Queue, reason and how often; the last one first.
    entries: Vec<(String, String, i64, FieldTable)>,
    /// All headers.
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

    /// Notes one more death. The headers tell the last `told` ones.
    fn add(
        mut self,
        message: &Message,
        (queue, reason): (&str, &str),
        now: Timestamp,
        told: usize,
    ) -> Deaths {
        let known = self.entries.iter().position(|(name, why, ..)| name == queue && why == reason);
        let count = known.map_or(1, |at| self.entries.remove(at).2.saturating_add(1));
        let mut entry = FieldTableBuilder::default()
            .number("count", count)
            .text("reason", reason)
            .text("queue", queue)
            .time("time", now)
            .text("exchange", &message.exchange)
            .texts("routing-keys", &[&message.routing_key]);
        if let Some(expiration) = message.expiration() {
            entry = entry.text("original-expiration", &expiration);
        }
        self.entries.insert(0, (queue.to_owned(), reason.to_owned(), count, entry.build()));
        let has_first = self.headers.get("x-first-death-queue").is_some();
        let is_kept = |name: &str| name != DEATHS && !name.starts_with(MARKS[1]);
        let mut headers = FieldTableBuilder::from_pairs(&self.headers, is_kept);
        if told == 0 {
            self.headers = headers.build();
            return self;
        }
        headers = headers.tables(DEATHS, self.entries.iter().take(told).map(|(.., table)| table));
        for mark in &MARKS[usize::from(has_first)..] {
            headers = headers
                .text(&format!("{mark}exchange"), &message.exchange)
                .text(&format!("{mark}queue"), queue)
                .text(&format!("{mark}reason"), reason);
        }
        self.headers = headers.build();
        self
    }

    /// Whether the message has been in this queue and came back without anybody having rejected it: then it would go round for ever.
    fn is_circle(&self, queue: &str) -> bool {
        let before = self.entries.iter().position(|(name, ..)| name == queue);
        before.is_some_and(|at| self.entries[..=at].iter().all(|(_, reason, ..)| reason != "rejected"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use bytes::Bytes;

    use super::*;
    use crate::amqp::AmqpStateParts;
    use crate::clock::Clock;
    use crate::rng::Rng;
    use crate::routing::Router;

    /// Headers with `a`, and an expiration.
    const PROPERTIES: &[u8] = b"\x21\x00\x00\x00\x00\x04\x01at\x01\x0250";

    fn message(properties: Bytes) -> Message {
        let (exchange, routing_key) = ("x".to_owned(), "k".to_owned());
        Message { exchange, routing_key, properties, body: Bytes::new() }
    }

    #[test]
    fn a_letter_says_where_it_has_been() {
        let mut letter = message(Bytes::from_static(PROPERTIES));
        for (queue, reason) in [("a", "expired"), ("b", "maxlen"), ("a", "expired")] {
            let deaths = Deaths::of(&letter).add(&letter, (queue, reason), Timestamp(7_000), DEATHS_MAX);
            letter.properties = replace_headers(&letter.properties, &deaths.headers);
        }
        assert_eq!(letter.expiration(), None, "it would expire again");
        let headers = letter.header_table();
        assert_eq!(headers.get("a"), Some(FieldValue::Bool(true)), "its own headers stay");
        assert_eq!(headers.text("x-first-death-reason"), Some("expired"));
        assert_eq!(headers.text("x-last-death-queue"), Some("a"));
        let deaths = Deaths::of(&letter);
        let told: Vec<_> =
            deaths.entries.iter().map(|(queue, why, count, _)| (&**queue, &**why, *count)).collect();
        assert_eq!(told, [("a", "expired", 2), ("b", "maxlen", 1)]);
        assert_eq!(deaths.entries[0].3.get("time"), Some(FieldValue::Integer(7)));
        assert!(deaths.is_circle("a") && deaths.is_circle("b") && !deaths.is_circle("c"));
        let rejected = deaths.add(&letter, ("c", "rejected"), Timestamp(8_000), DEATHS_MAX);
        assert!(!rejected.is_circle("a"), "somebody has looked at it");
    }

    #[test]
    fn a_client_may_claim_any_number_of_deaths() {
        let entry = FieldTableBuilder::default().text("queue", "a").text("reason", "expired");
        let entry = entry.number("count", i64::MAX).build();
        let headers = FieldTableBuilder::default().tables(DEATHS, [&entry].into_iter()).build();
        let letter = message(replace_headers(PROPERTIES, &headers));
        let deaths = Deaths::of(&letter).add(&letter, ("a", "expired"), Timestamp(7_000), DEATHS_MAX);
        assert_eq!(deaths.entries[0].2, i64::MAX);
    }

    /// A job that came as a message with a header of so many bytes, and has died.
    fn dead(header_bytes: usize) -> Job {
        let headers = FieldTableBuilder::default().text("a", &"x".repeat(header_bytes)).build();
        let spec =
            message(replace_headers(PROPERTIES, &headers)).to_job(&QueueSettings::default(), Timestamp(1));
        let JobSpec { kind, payload, options, .. } = spec.unwrap();
        let (enqueued_at, run_at) = (Timestamp(1), Timestamp(1));
        let id = JobId([1; 16]);
        Job { id, kind, payload, priority: 0, enqueued_at, run_at, options, past: None }
    }

    #[test]
    fn a_message_with_large_headers_leaves_with_fewer_deaths() {
        let queue = |name: &str| name.parse::<QueueName>().unwrap();
        let target = DeadLetterTarget { exchange: "x".to_owned(), routing_key: None };
        for (header_bytes, first, later) in [(10, 1, 4), (5_560, 1, 2), (5_950, 0, 0)] {
            let mut job = dead(header_bytes);
            for death in 0..4 {
                let name = queue(&format!("queue{death}"));
                let came = Message::of_job(&job, &name);
                let (letter, _) = letter(&came, (&name, reason(&job)), &target, Timestamp(7_000));
                let spec = letter.to_job(&QueueSettings::default(), Timestamp(7_000)).unwrap();
                job.options = spec.options;
                let table = letter.header_table();
                assert_eq!(table.text("a").map(str::len), Some(header_bytes));
                let told = table.tables(DEATHS).count();
                assert!(death != 0 || told == first, "{header_bytes}: {told}");
                assert!(death != 3 || told == later, "{header_bytes}: {told}");
            }
        }
    }

    #[test]
    fn a_deleted_queue_sends_its_dead_letters_like_a_new_one() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            let (clock, chance) = (Clock::system(), Rng::system());
            let parts =
                AmqpStateParts { router: router.clone(), clock, chance, lease_ms: 8_000, connections_max: 1 };
            actix_rt::spawn(publish_dead_letters(AmqpState::recover(parts).await.unwrap()));
            let (from, to) = ("from".parse().unwrap(), "to".parse().unwrap());
            let target = DeadLetterTarget { exchange: String::new(), routing_key: Some("to".to_owned()) };
            let settings = QueueSettings { dead_letter: Some(target), ..QueueSettings::default() };
            let queue = router.declare_queue(&from, settings.clone(), 1).await.unwrap();
            let letters = router.declare_queue(&to, QueueSettings::default(), 1).await.unwrap();
            for round in 1..=2 {
                let job = message(Bytes::from_static(&[0, 0])).to_job(&settings, Timestamp(1)).unwrap();
                // There is no room for it, so it dies at once.
                let jobs = vec![JobsFor {
                    queue: queue.clone(),
                    jobs: vec![job],
                    ready_max: Some(Length::default()),
                }];
                router.publish_and_wait(jobs, Vec::new()).await.unwrap();
                let is_dead = || queue.figures().dead_now.load(Ordering::Relaxed) > 0;
                let left = async {
                    while letters.read(|queue, _| queue.ready_count()).await.unwrap() < round || is_dead() {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                };
                tokio::time::timeout(Duration::from_secs(10), left).await.expect("a dead letter");
                // Until the queue counts as looked at.
                tokio::time::sleep(LOOK).await;
                router.registry().delete(&from, false, true).await.unwrap();
            }
        });
    }

    #[test]
    fn a_copy_has_the_same_id_again_and_another_one_elsewhere_or_after_another_death() {
        let queue = |name: &str| name.parse::<QueueName>().unwrap();
        let mut job = dead(1);
        let first = copy_id(&job, &queue("a"));
        assert_eq!(first, copy_id(&job, &queue("a")));
        assert_ne!(first, copy_id(&job, &queue("b")));
        job.past_mut().ended = Some((windlass_core::job::JobState::Dead, Timestamp(9)));
        assert_ne!(first, copy_id(&job, &queue("a")));
    }
}
