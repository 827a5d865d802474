//! Stores failed Celery tasks as dead jobs, unless the setting `celery_failures` is off.
//!
//! Celery acknowledges a task whether or not it fails, but a worker that was started with `-E` publishes an
//! event for the failure. So the server remembers the delivered tasks until an event announces their end.
//! A dead copy then replaces the acknowledged job.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;
use windlass_broker::access::rights::check_queues;
use windlass_broker::message::{Message, Properties};
use windlass_broker::queue::{Op, QueueHandle, next_request};
use windlass_core::access::Operation;
use windlass_core::id::{JobId, QueueName, WorkerId};
use windlass_core::job::{AttemptOutcome, AttemptRecord, Job, JobState};
use windlass_core::queue::Command;
use windlass_core::requests::json::without_lone_surrogates;
use windlass_core::time::Timestamp;
use windlass_support::mutex::lock;

use super::AmqpSession;
use crate::delivered_tasks::Task;
use crate::state::AmqpState;
use crate::wire::FieldTable;

/// The start of the routing keys of Celery's events about tasks. An application can rename their exchange.
const EVENTS: &str = "task.";
/// The encoded name and type of the header `task`.
const TASK_HEADER: &[u8] = b"\x04taskS";
/// The encoded name and type of the header `hostname`, which every event has.
const HOST_HEADER: &[u8] = b"\x08hostnameS";
/// How long the acknowledgement of a failed task is awaited. With `acks_late`, it can follow the event.
const ACK_WAIT: Duration = Duration::from_secs(60);
/// The maximum length of a task id in bytes.
const TASK_ID_BYTES_MAX: usize = 255;

/// Whether a message is an event of Celery, which is published even if nobody consumes it.
pub(crate) fn is_event(message: &Message) -> bool {
    [EVENTS, "worker."].iter().any(|start| message.routing_key.starts_with(start))
        && message.properties.windows(HOST_HEADER.len()).any(|it| it == HOST_HEADER)
}

/// The fields of a Celery event that the server uses.
#[derive(Deserialize)]
pub(crate) struct Event {
    #[serde(rename = "type")]
    kind: String,
    uuid: Option<String>,
    exception: Option<String>,
    traceback: Option<String>,
}

/// Parses the body of an event message, which has one event or a list of events.
pub(crate) fn events_in(body: &[u8]) -> Vec<Event> {
    // Python writes the bytes of an undecodable file name as lone surrogates.
    let body = without_lone_surrogates(body);
    let parse = |json: &[u8]| serde_json::from_slice(json).ok();
    match serde_json::from_slice::<Vec<&RawValue>>(&body) {
        Ok(events) => events.iter().filter_map(|event| parse(event.get().as_bytes())).collect(),
        Err(_) => parse(&body).into_iter().collect(),
    }
}

/// Returns the id of a Celery task, or `None` if the headers belong to another message.
pub(crate) fn task_id(headers: &FieldTable) -> Option<&str> {
    headers.text("task").and(headers.text("id"))
}

impl AmqpState {
    /// Remembers a delivered message if it is a Celery task. `properties` are its AMQP properties.
    pub(crate) fn remember_task(
        &self,
        queue: &QueueName,
        job: &Arc<Job>,
        properties: &bytes::Bytes,
        worker: WorkerId,
    ) {
        // Other messages must not pay for the parsing of their properties.
        let may_be_task = |_: &_| properties.windows(TASK_HEADER.len()).any(|it| it == TASK_HEADER);
        let Some(tasks) = self.inner.celery_tasks.get().filter(may_be_task) else { return };
        let headers = Properties::read(properties).unwrap_or_default().headers;
        if let Some(id) = task_id(&headers).filter(|id| id.len() <= TASK_ID_BYTES_MAX) {
            let (id, queue, job) = (id.to_owned(), queue.clone(), Arc::clone(job));
            lock(tasks).insert(Task { id, queue, job, worker, started_at: self.now().wall });
        }
    }
}

impl AmqpSession {
    /// Processes a published message if it has Celery events. The message is routed as usual in any case.
    pub(crate) fn watch_celery_events(&self, message: &Message, now: Timestamp) {
        let Some(tasks) = self.state.inner.celery_tasks.get() else { return };
        if !message.routing_key.starts_with(EVENTS) || lock(tasks).is_empty() {
            return;
        }
        for Event { kind, uuid, exception, traceback } in events_in(&message.body) {
            let (mut tasks, id) = (lock(tasks), uuid.unwrap_or_default());
            // Only a client that could have received the task may report on it.
            let may_report =
                |task: &&mut Task| check_queues(&self.caller, Operation::Report, [&task.queue]).is_ok();
            let Some(task) = tasks.get_mut(&id).filter(may_report) else { continue };
            match kind.as_str() {
                "task-started" => task.started_at = now,
                // `task-rejected` can come before `task-failed`, or after the next delivery.
                "task-succeeded" | "task-revoked" => drop(tasks.remove(&id)),
                "task-failed" => {
                    let error =
                        traceback.filter(|text| !text.trim().is_empty()).or(exception).unwrap_or_default();
                    if let Some(task) = tasks.remove(&id) {
                        self.store_failure(task, error, now);
                    }
                }
                _ => {}
            }
        }
    }

    fn store_failure(&self, task: Task, error: String, now: Timestamp) {
        let Some(queue) = self.state.registry().find(&task.queue) else { return };
        let acknowledged = task.job.id;
        // The acknowledged job may still be running, so the copy needs a new id.
        let job = Job { id: JobId::v7(now, self.state.parts().rng.u128()), ..Arc::unwrap_or_clone(task.job) };
        let attempt = AttemptRecord {
            attempt: job.attempts() + 1,
            worker: task.worker,
            started_at: task.started_at,
            ended_at: now,
            outcome: AttemptOutcome::Failed,
            error,
        };
        let command =
            Command::AddDead { reply: next_request(), job: Box::new(job), attempt: Box::new(attempt) };
        let (name, id) = (task.queue, task.id);
        let (sender, stored) = tokio::sync::oneshot::channel();
        queue.post_or_refuse(Op::Ask(command, Box::new(move |result| _ = sender.send(result))));
        windlass_broker::support::task::spawn(async move {
            match stored.await.map(|result| result.and_then(u64::try_from)) {
                Ok(Ok(1..)) => delete_acknowledged(&queue, acknowledged).await,
                Ok(Err(error)) => {
                    tracing::warn!(queue = %name, task = ?id, %error, "a failed Celery task could not be stored");
                }
                // The queue has been deleted, or has stopped.
                Ok(Ok(0)) | Err(_) => {}
            }
        });
    }
}

/// Deletes the job of a failed task once it has been acknowledged or rejected, so that the task is listed
/// once, and not as succeeded.
async fn delete_acknowledged(queue: &QueueHandle, id: JobId) {
    let reply = next_request();
    let ended = queue.ask_job(Command::Watch { reply, id, known: None });
    match tokio::time::timeout(ACK_WAIT, ended).await {
        Ok(Ok(Some(job))) if matches!(job.state, JobState::Succeeded | JobState::Cancelled) => {
            // If this fails, the job is either gone or is still shown with an unknown outcome.
            _ = queue.request::<u64>(|reply| Command::Delete { reply, id, known: None }).await;
        }
        Ok(_) => {}
        Err(_) => queue.tell(vec![Op::Tell(Command::Unwatch { reply, id })]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_read_alone_or_from_a_list_and_other_bodies_are_ignored() {
        let event = r#"{"type":"task-failed","uuid":"a","traceback":null,"clock":7}"#;
        let counts = [event, &format!(r#"[{event},{{"type":"worker-heartbeat"}}]"#), "{}", "\u{80}", ""];
        assert_eq!(counts.map(|body| events_in(body.as_bytes()).len()), [1, 2, 0, 0, 0]);
        let odd = br#"[{"type":"task-failed","exception":"caf\udce9"},{"type":7}]"#;
        assert_eq!(events_in(odd)[0].exception.as_deref(), Some("caf\u{fffd}"));
    }
}
