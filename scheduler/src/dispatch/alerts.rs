//! Finds what needs the attention of an operator. Only queues that the caller may see are included.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use windlass_core::access::{Grant, Need};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobState;
use windlass_core::queue::{Length, Queue};
use windlass_core::requests::{Alert, AlertCode, ApiError, FailureQuery, JobView, QueueView};
use windlass_core::series::MINUTE_MS;
use windlass_core::time::Timestamp;

use super::DispatcherParts;
use crate::queue::QueueHandle;
use crate::queue::consumers::connection_of;
use crate::store::writer::StoreWriter;

/// There is an alert if the oldest ready job has waited this long.
const OLD_WAIT_MS: u64 = 5 * MINUTE_MS;
/// There is an alert for this long after a message has reached no queue.
const UNROUTED_MS: u64 = 10 * MINUTE_MS;
/// There is an alert if an AMQP consumer has held a message this long. RabbitMQ closes its channel then.
const LONG_DELIVERY_MS: u64 = 30 * MINUTE_MS;
/// There is an alert if a job without a timeout has run this long.
const LONG_RUN_MS: u64 = 12 * 60 * MINUTE_MS;
/// A queue that does not respond in this time must not hold back the alerts, which may say why.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of alerts with the same code. Further queues and schedules are only counted.
const NAMED_MAX: usize = 5;

fn ready(queue: &QueueView) -> u64 {
    queue.counts.get(&JobState::Ready).copied().unwrap_or(0)
}

fn about(queue: &QueueName, code: AlertCode, text: String) -> Alert {
    Alert { queue: Some(queue.clone()), ..Alert::new(code, text) }
}

/// Returns an alert for each of the first [`NAMED_MAX`] queues, and one more that counts the rest.
fn for_each<'a>(
    code: AlertCode,
    queues: impl Iterator<Item = &'a QueueView>,
    text: impl Fn(&QueueView) -> String,
) -> Vec<Alert> {
    let queues: Vec<_> = queues.collect();
    let named = queues.iter().take(NAMED_MAX).map(|queue| about(&queue.name, code, text(queue)));
    named.chain(unnamed(code, queues.len())).collect()
}

/// Returns the alert that counts the queues beyond [`NAMED_MAX`], if `count` is that large.
fn unnamed(code: AlertCode, count: usize) -> Option<Alert> {
    let more = count.checked_sub(NAMED_MAX).filter(|more| *more > 0)?;
    Some(Alert::new(code, format!("other queues with the same problem: {more}")))
}

fn long_run(job: &JobView, now: Timestamp) -> Option<Alert> {
    let run = job.attempts.last()?;
    let (ms, id, queue) = (now.since_ms(run.started_at), job.id, &job.queue);
    let text = if connection_of(&run.worker).is_some() && ms >= LONG_DELIVERY_MS {
        format!(
            "an AMQP consumer has held message {id} of queue {queue} for {} minutes; if it hangs, restart it, or \
             return the message with `windlass job retry {id}`",
            ms / MINUTE_MS
        )
    } else if job.timeout_ms.is_none() && ms >= LONG_RUN_MS {
        let hours = ms / (60 * MINUTE_MS);
        format!(
            "job {id} of queue {queue} has run for {hours} hours; if it hangs, cancel it, and give its kind a timeout"
        )
    } else {
        return None;
    };
    Some(Alert { job: Some(id), ..about(queue, AlertCode::Wait, text) })
}

fn describe_stop(queue: &QueueName, writer: &StoreWriter) -> String {
    if writer.has_found_damage() {
        format!(
            "queue {queue} has stopped because the store is damaged; do not restart the server, which would \
             refuse to open it; let the other queues finish their jobs, and then restore a backup"
        )
    } else {
        format!(
            "queue {queue} has stopped writing to the store; check the server's log, then restart the server"
        )
    }
}

impl DispatcherParts {
    /// Returns all alerts, most urgent first.
    pub(super) async fn alerts(&self, grant: &Grant) -> Result<Vec<Alert>, ApiError> {
        // The other alerts concern only queues with waiting jobs or length limits.
        let mut queues = self.visible_queues(grant);
        queues.retain(|queue| {
            queue.figures().ready.load(Ordering::Relaxed) > 0 || queue.limited_length().is_some()
        });
        let queues = self.views_of(queues).await?;
        let mut alerts = self.problems(grant, &queues).await;
        let is_full =
            |queue: &&QueueView| self.registry.find(&queue.name).is_some_and(|it| self.is_full(&it));
        alerts.extend(for_each(AlertCode::Full, queues.iter().filter(is_full), |queue| {
            format!("queue {} is full and refuses new jobs", queue.name)
        }));
        alerts.extend(self.long_runs(grant).await);
        alerts.extend(self.space_warnings());
        alerts.extend(self.expiring_tokens(grant));
        alerts.extend(self.new_failures(grant).await);
        alerts.extend(self.unrouted(grant));
        alerts.extend(self.unrouted_letters(grant));
        alerts.extend(self.workflow_alerts(grant, &queues).await);
        alerts.sort_by_key(|alert| alert.code);
        Ok(alerts)
    }

    /// Returns the alerts that [`Overview::problems`](windlass_core::requests::Overview::problems) and the
    /// metric `windlass_problems` include. The others can be part of normal operation, so they must not page
    /// anybody.
    pub(super) async fn problems(&self, grant: &Grant, queues: &[QueueView]) -> Vec<Alert> {
        let mut alerts = self.server_problems(grant);
        let mut waiting: Vec<_> = queues
            .iter()
            .filter(|queue| ready(queue) > 0 && !self.router.is_temporary(&queue.name))
            .collect();
        waiting.sort_by_key(|queue| Reverse(ready(queue)));
        let waiting = || waiting.iter().copied();
        alerts.extend(for_each(AlertCode::Paused, waiting().filter(|queue| queue.paused), |queue| {
            format!("queue {} is paused; waiting jobs: {}", queue.name, ready(queue))
        }));
        let delays = |queue: &QueueView| queue.only_delays(self.router.delay_ms_of(&queue.name));
        let unserved = waiting().filter(|queue| !queue.paused && queue.workers == 0 && !delays(queue));
        alerts.extend(for_each(AlertCode::NoWorker, unserved, |queue| {
            format!("no worker takes jobs from queue {}; waiting jobs: {}", queue.name, ready(queue))
        }));
        let is_old =
            |queue: &&QueueView| !queue.paused && queue.workers > 0 && queue.oldest_wait_ms >= OLD_WAIT_MS;
        let old: Vec<_> = waiting().filter(is_old).collect();
        for queue in old.iter().take(NAMED_MAX) {
            alerts.push(self.long_wait(queue).await);
        }
        alerts.extend(unnamed(AlertCode::Wait, old.len()));
        let (mut schedules, count) = self.schedules.oddities(grant, NAMED_MAX).await;
        if count > schedules.len() {
            schedules.push(format!("other schedules with warnings: {}", count - schedules.len()));
        }
        alerts.extend(schedules.into_iter().map(|text| Alert::new(AlertCode::Schedule, text)));
        alerts.extend(self.stream_problems(grant, NAMED_MAX));
        alerts
    }

    /// Returns whether a queue refuses jobs because of an operator's length limit or a declared one.
    fn is_full(&self, queue: &QueueHandle) -> bool {
        let reaches = |used: u64, max: Option<u64>| max.is_some_and(|max| max > 0 && used >= max);
        let with_one_more = || {
            let Length { jobs, bytes } = queue.figures().waiting();
            self.registry.consumers().length_with(queue, Length { jobs: 1, bytes: bytes / jobs.max(1) })
        };
        queue
            .limited_length()
            .is_some_and(|it| reaches(it.length, it.max_length) || reaches(it.bytes, it.max_bytes))
            || self.router.settings_of(queue.name()).is_some_and(|settings| settings.refuses(with_one_more))
    }

    async fn long_wait(&self, queue: &QueueView) -> Alert {
        let (name, minutes) = (&queue.name, queue.oldest_wait_ms / MINUTE_MS);
        let blocked = self.blocked_group(name).await;
        let why = match &blocked {
            Some((group, dead)) => super::jobs::blocked_by_dead_job(group, *dead),
            None => self.why_oldest_waits(name).await.unwrap_or_else(|| "add workers".to_owned()),
        };
        let text = format!("the oldest job of queue {name} has waited for {minutes} minutes; {why}");
        Alert { job: blocked.map(|(_, dead)| dead), ..about(name, AlertCode::Wait, text) }
    }

    fn server_problems(&self, grant: &Grant) -> Vec<Alert> {
        let mut texts = self.obstacles();
        let refusal = self.writer.quota().limit().and_then(|_| self.writer.trouble());
        if let Some(text) = texts.iter_mut().find(|text| Some(&**text) == refusal.as_ref())
            && self.writer.store().trouble().is_none()
        {
            *text = format!("{text}; {}", self.advice_on_space());
        }
        texts.extend(self.allowance_problem());
        texts.extend(self.clock.trouble());
        if !grant.is_limited() {
            texts.extend(self.tls.as_ref().and_then(|tls| tls.identity.trouble(self.clock.now().wall)));
            texts.extend(self.router.outboxes().problems());
            texts.extend(self.cut_off_nodes().into_iter().take(NAMED_MAX).map(|node| {
                format!("node {node} cannot reach the database, so it cannot take over; check its log")
            }));
            let scope = self.access.scope();
            texts.extend(scope.places.iter().flat_map(|places| places.problems(scope.record.shard)));
            texts.extend(self.registry.background().problems().into_iter().take(NAMED_MAX));
        }
        let queues = self.visible_queues(grant);
        let stopped = queues.iter().filter(|queue| queue.figures().stopped.load(Ordering::Relaxed));
        let stopped = stopped
            .take(NAMED_MAX)
            .map(|queue| about(queue.name(), AlertCode::Server, describe_stop(queue.name(), &self.writer)));
        let held = queues.iter().filter(|queue| queue.shortage().is_some()).take(NAMED_MAX);
        let held = held.filter_map(|queue| {
            Some(about(queue.name(), AlertCode::Server, self.why_short_of_space(queue.name())?))
        });
        texts.into_iter().map(|text| Alert::new(AlertCode::Server, text)).chain(stopped).chain(held).collect()
    }

    /// Returns the group of the queue's oldest job and the dead job that blocks it.
    async fn blocked_group(&self, name: &QueueName) -> Option<(String, JobId)> {
        let group = self.registry.find(name)?.read(|queue, _| queue.oldest_blocked_group()).await.ok()??;
        Some((group.group, group.blocked_by?))
    }

    async fn new_failures(&self, grant: &Grant) -> Vec<Alert> {
        // Do not wait for the scan, because other alerts may be urgent. They also matter most if the scan
        // fails.
        let query =
            FailureQuery { within_ms: Some(20), range_ms: Some(MINUTE_MS), ..FailureQuery::default() };
        let failures = self.failures(grant, query).await.unwrap_or_default().failures;
        let new = failures.into_iter().filter(|failure| failure.new && failure.dead > 0).take(NAMED_MAX);
        new.map(|failure| {
            let text =
                format!("new failure of {}: {}; dead jobs: {}", failure.kind, failure.error, failure.dead);
            Alert { failure: Some(failure.id), ..Alert::new(AlertCode::Failure, text) }
        })
        .collect()
    }

    /// Names the jobs that may hang. A long run can be intended, so this is not a problem that pages anybody.
    async fn long_runs(&self, grant: &Grant) -> Vec<Alert> {
        let (mut queues, now) = (self.visible_queues(grant), self.clock.now());
        queues.retain(|queue| queue.may_have_running_jobs(now));
        let read = move |queue: &Queue, _| long_run(&queue.longest_running(None, 1).pop()?, now.wall);
        let alerts = join_all(queues.iter().map(|queue| timeout(READ_TIMEOUT, queue.read(read)))).await;
        alerts.into_iter().flatten().flatten().flatten().take(NAMED_MAX).collect()
    }

    fn expiring_tokens(&self, grant: &Grant) -> Vec<Alert> {
        if !grant.role.allows(Need::Review) || grant.is_limited() {
            return Vec::new();
        }
        let now = self.clock.now().wall;
        let alerts = self.access.list().into_iter().filter_map(|token| {
            let hours = token.expires_soon_in_ms(now)?.div_ceil(60 * MINUTE_MS);
            let text = format!(
                "the access token {} expires within {hours} h; give its users a new one, and then revoke it",
                windlass_core::access::plain_name(&token.name)
            );
            Some(Alert::new(AlertCode::Server, text))
        });
        alerts.take(NAMED_MAX).collect()
    }

    fn unrouted_letters(&self, grant: &Grant) -> Vec<Alert> {
        let queues = self.router.queues_with_dead_letters().into_iter();
        let alerts = queues.filter(|(queue, ..)| grant.covers(queue.name())).filter_map(|(queue, target, _)| {
            let (name, count) = (queue.name(), queue.unrouted_letters().load(Ordering::Relaxed));
            let text = format!(
                "the dead letters of queue {name} reach no queue; bind one to the exchange '{}'; waiting: {count}",
                target.exchange
            );
            (count > 0).then(|| about(name, AlertCode::Unrouted, text))
        });
        alerts.take(NAMED_MAX).collect()
    }

    fn unrouted(&self, grant: &Grant) -> Vec<Alert> {
        let now = self.clock.now().wall;
        // Celery and the queues' own events are published whether or not anybody listens.
        let is_optional = |name: &str| {
            crate::amqp::is_celery_control(name) || name == windlass_core::requests::EVENTS_EXCHANGE
        };
        let traffic = self.router.traffic().list(now);
        let exchanges = traffic
            .iter()
            .filter(|traffic| grant.covers_exchange(&traffic.name) && !is_optional(&traffic.name));
        let recent = exchanges.filter_map(|traffic| {
            let newest =
                traffic.unrouted_keys.first().filter(|key| now.since_ms(key.last_at) < UNROUTED_MS)?;
            let (exchange, key) = (&traffic.name, &newest.routing_key);
            let text = format!(
                "exchange '{exchange}' dropped a message for '{key}', because no queue is bound to it"
            );
            Some(Alert::new(AlertCode::Unrouted, text))
        });
        recent.take(NAMED_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::store::ReadError;
    use windlass_core::store::memory::MemoryStore;

    use super::*;

    #[tokio::test]
    async fn restart_is_not_advised_once_a_read_has_found_damage() {
        let writer = StoreWriter::start(std::sync::Arc::new(MemoryStore::new())).unwrap();
        for (error, advice) in [
            (ReadError::Failed(String::new()), "then restart"),
            (ReadError::Damaged(String::new()), "do not restart"),
        ] {
            writer.read::<()>(|_| Err(error)).await.unwrap_err();
            assert!(describe_stop(&QueueName::default(), &writer).contains(advice), "{advice}");
        }
    }
}
