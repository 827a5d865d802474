//! Rules for dead letters, which are dead jobs that are forwarded from their queue to other queues.

use sha2::{Digest, Sha256};

use super::{EVENTS_EXCHANGE, Job, JobOptions, JobSpec};
use crate::id::{JobId, QueueName};

/// The queue that gets the dead jobs of a queue which ends because of an AMQP client. Such a client cannot
/// see them, and so cannot have agreed to their deletion.
pub const ORPHANS_QUEUE: &str = "windlass.dead";
/// A dead letter that has passed through more queues than this is treated as being in a cycle. For
/// comparison, Celery's chain of delay queues is 28 queues long.
const PATH_QUEUES_MAX: usize = 256;

/// Whether a job is an event that reports the end of another job.
pub fn is_event(options: &JobOptions) -> bool {
    options.meta.envelope.exchange.as_deref() == Some(EVENTS_EXCHANGE) || options.meta.envelope.was_event
}

fn hash_of(queue: &QueueName) -> String {
    hex::encode(&Sha256::digest(queue.as_str())[..6])
}

/// Copies the tags, the group and the list of visited queues from the job that died in `queue` to the dead
/// letter. If a consumer rejected the job, the list starts afresh, because that consumer is able to end a
/// forwarding loop itself.
///
/// The unique key and the required labels are not copied. With the key, the next queue could drop the dead
/// letter as a duplicate, and with the labels it could hold it back.
pub fn inherit(letter: &mut JobSpec, dead: Option<&JobOptions>, queue: &QueueName, is_rejected: bool) {
    let none = JobOptions::default();
    let (dead, options) = (dead.unwrap_or(&none), letter.options_mut());
    options.tags.clone_from(&dead.tags);
    options.set_group(dead.group().map(str::to_owned));
    if is_event(dead) {
        options.meta.envelope.was_event = true;
    }
    if !is_rejected {
        let earlier =
            dead.meta.envelope.dead_letter_path.as_deref().unwrap_or_default().split_terminator(',');
        let mut path: Vec<_> = earlier.take(PATH_QUEUES_MAX).map(str::to_owned).collect();
        path.push(hash_of(queue));
        options.meta.envelope.dead_letter_path = Some(path.join(","));
    }
}

/// Whether forwarding `letter` to `queue` would create an endless loop.
pub fn is_cycle(letter: &JobSpec, queue: &QueueName) -> bool {
    let Some(path) = &letter.meta().envelope.dead_letter_path else {
        return false;
    };
    let hash = hash_of(queue);
    path.split(',').enumerate().any(|(index, passed)| passed == hash || index >= PATH_QUEUES_MAX)
}

/// Returns the id that a dead letter gets in the queue `to`. The id is deterministic, so that forwarding
/// again after a crash creates no duplicate. It also depends on the source queue, because copies of a message
/// in several queues may share an id.
pub fn copy_id(dead: &Job, from: &QueueName, to: &QueueName) -> JobId {
    let died_at = dead.past.as_ref().and_then(|past| past.ended).map_or(dead.enqueued_at, |(_, at)| at);
    let hash = Sha256::new().chain_update(dead.id.0).chain_update(died_at.0.to_be_bytes());
    let digest = hash.chain_update(Sha256::digest(from.as_str())).chain_update(to.as_str()).finalize();
    JobId::v7(died_at, digest.iter().take(16).fold(0, |bits, byte| bits << 8 | u128::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::{JobState, Payload};
    use crate::time::Timestamp;

    fn queue(name: &str) -> QueueName {
        name.parse().unwrap()
    }

    fn message() -> JobSpec {
        JobSpec::new("k", Payload::json("1"))
    }

    fn forward(dead: &JobSpec, from: &str, is_rejected: bool) -> JobSpec {
        let mut letter = message();
        inherit(&mut letter, dead.options.as_deref(), &queue(from), is_rejected);
        letter.validate(Timestamp(0)).unwrap();
        letter
    }

    #[test]
    fn dead_letter_returning_to_a_queue_is_a_cycle_unless_it_was_rejected() {
        let letter = forward(&forward(&message(), "a", false), "b", false);
        let cycles = |letter: &JobSpec| ["a", "b", "c"].map(|name| is_cycle(letter, &queue(name)));
        assert_eq!(cycles(&letter), [true, true, false]);
        assert_eq!(cycles(&forward(&letter, "c", true)), [false; 3]);
    }

    #[test]
    fn dead_letter_that_visited_too_many_queues_counts_as_a_cycle() {
        let pass = |letter: JobSpec, number: usize| forward(&letter, &format!("q{number}"), false);
        let longest = (0..PATH_QUEUES_MAX).fold(message(), pass);
        assert!(!is_cycle(&longest, &queue("next")));
        assert!(is_cycle(&forward(&longest, "next", false), &queue("other")));
    }

    #[test]
    fn dead_lettered_event_keeps_its_event_header_tags_and_group() {
        let mut event = message();
        event.publish_to(EVENTS_EXCHANGE, "job.dead.a");
        event.options_mut().tags = vec!["t".to_owned()];
        event.options_mut().set_group(Some("g".to_owned()));
        let options = forward(&forward(&event, "a", false), "b", true).options.unwrap();
        assert!(is_event(&options));
        assert_eq!((options.group(), &options.tags[..]), (Some("g"), &["t".to_owned()][..]));
        assert!(!is_event(&forward(&message(), "a", false).options.unwrap()));
    }

    #[test]
    fn dead_letter_id_depends_on_source_queue_target_queue_and_end_time() {
        let JobSpec { kind, payload, .. } = message();
        let (id, enqueued_at, run_at) = (JobId([1; 16]), Timestamp(1), Timestamp(1));
        let mut job = Job {
            id,
            kind,
            payload,
            priority: 0,
            enqueued_at,
            run_at,
            options: None,
            redelivers: false,
            past: None,
        };
        let id = |job: &Job, from, to| copy_id(job, &queue(from), &queue(to));
        let first = id(&job, "a", "dlq");
        assert_eq!(first, id(&job, "a", "dlq"));
        assert_ne!(first, id(&job, "b", "dlq"));
        assert_ne!(first, id(&job, "a", "other"));
        job.past_mut().ended = Some((JobState::Dead, Timestamp(9)));
        assert_ne!(first, id(&job, "a", "dlq"));
    }
}
