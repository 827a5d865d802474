//! Creates the events that a queue publishes when jobs end. An event is written in the same commit that ends
//! its job, so it is neither lost nor duplicated.

use serde::Serialize;

use crate::announcement;
use crate::id::{JobId, QueueName};
use crate::job::dead_letter::is_event;
use crate::job::{Job, JobSpec, JobState, Payload, clip};
use crate::limits;
use crate::queue::effect::QueueOutput;
use crate::queue::machine::{EffectsBuilder, Queue, WITH_BATCH};
use crate::requests::{EVENTS_EXCHANGE, QueueEvents, ROUTING_KEY_BYTES_MAX};

/// The payload of a message about the end of a job.
#[derive(Serialize)]
struct JobEvent<'a> {
    id: JobId,
    queue: &'a QueueName,
    kind: &'a str,
    state: JobState,
    /// The number of attempts used.
    attempt: u32,
    reason: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    schedule: Option<&'a str>,
}

impl Queue {
    /// Returns the final job states for which the queue publishes an event.
    pub fn events(&self) -> &QueueEvents {
        &self.events
    }

    /// Records the end of a job. Updates the count of expired messages, and creates an event if the queue
    /// publishes events for this state.
    ///
    /// A job that is itself an event never causes another event, even after it was forwarded as a dead
    /// letter. Otherwise queues could feed each other endlessly.
    pub(crate) fn record_end(&mut self, job: &Job, state: JobState, fx: &mut EffectsBuilder) {
        if state == JobState::Expired {
            self.drops.expired_messages += u64::from(job.meta().envelope.exchange.is_some());
        }
        if !self.events.states.contains(&state) || job.options.as_deref().is_some_and(is_event) {
            return;
        }
        let (queue, view) = (&self.name, self.show(job, state));
        let (attempt, reason) = (view.attempt, &*view.reason);
        let schedule = view.header(crate::requests::schedules::HEADER_SCHEDULE);
        let event = JobEvent { id: job.id, queue, kind: &job.kind, state, attempt, reason, schedule };
        // Serialising plain data cannot fail.
        let payload = Payload::json(serde_json::to_vec(&event).unwrap_or_default());
        let mut routing_key = format!("job.{state}.{}", queue.as_str());
        while routing_key.len() > ROUTING_KEY_BYTES_MAX {
            routing_key.pop();
        }
        let kind = clip(routing_key.replace(char::is_control, " "), limits::KIND_BYTES_MAX);
        let mut message = JobSpec::new(kind, payload);
        message.publish_to(EVENTS_EXCHANGE, &routing_key);
        message.inherit_subject(job.meta().subject());
        fx.ended.push(message);
    }

    /// Adds the collected events to the current batch.
    pub(crate) fn announce_ends(&self, fx: &mut EffectsBuilder) {
        if fx.ended.is_empty() {
            return;
        }
        let number = (self.config.epoch, self.commits.current());
        for (part, messages) in (0..).zip(announcement::record_parts(&fx.ended)) {
            fx.writes.push(announcement::announce(self.record.no, number, part, messages));
        }
        fx.outs.push((WITH_BATCH, QueueOutput::Announced));
    }
}
