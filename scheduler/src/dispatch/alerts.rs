//! Finds what needs the attention of an operator. Only queues that the caller may see are included.
//!
//! `GET /api/v1/alerts` names only five alerts for each code, without keys. A token that lasts at least a day
//! raises an alert for operators and admins once it is in both its last week and the last fifth of its life.
//! A single skipped firing is reported for up to a day. Celery's events and control messages never count as
//! unrouted, nor do job events while their exchange has a binding.

mod dead_jobs;
pub(super) mod sender;
mod workflows;

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use windlass_core::access::{Grant, Need};
use windlass_core::alert::{KeyedAlert, abridged};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobState;
use windlass_core::queue::{Length, Queue};
use windlass_core::requests::calls::AlertStatus;
use windlass_core::requests::{Alert, AlertCode, ApiError, JobView, QueueView};
use windlass_core::series::MINUTE_MS;
use windlass_core::time::Timestamp;

use super::DispatcherParts;
use crate::mutex::lock;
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
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for all queues and the store together.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of alerts with the same code. Further ones are only counted.
const NAMED_MAX: usize = 5;
/// The same in the list with keys.
const LISTED_MAX: usize = 100;

fn ready(queue: &QueueView) -> u64 {
    queue.counts.get(&JobState::Ready).copied().unwrap_or(0)
}

fn about(queue: &QueueName, code: AlertCode, text: String) -> KeyedAlert {
    Alert { queue: Some(queue.clone()), ..Alert::new(code, text) }.keyed(queue.as_str())
}

fn of_server(subject: &str, texts: impl IntoIterator<Item = String>) -> impl Iterator<Item = KeyedAlert> {
    texts.into_iter().map(move |text| KeyedAlert::new(AlertCode::Server, subject, text))
}

/// Returns the form without keys, which has no silenced alerts.
fn short_list(mut alerts: Vec<KeyedAlert>) -> Vec<Alert> {
    alerts.retain(|alert| alert.silenced_until.is_none());
    abridged(&alerts, NAMED_MAX).into_iter().map(Alert::from).collect()
}

fn long_run(job: &JobView, now: Timestamp) -> Option<KeyedAlert> {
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
    Some(
        Alert { job: Some(id), ..about(queue, AlertCode::Wait, text).into() }
            .keyed(format!("{}:running", queue.as_str())),
    )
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
    /// Returns the alerts, most urgent first, and whether they are complete. It never waits long for the
    /// store.
    async fn all_alerts(&self, grant: &Grant) -> (Vec<KeyedAlert>, bool) {
        let mut alerts = self.server_problems(grant);
        alerts.extend(self.space_warnings());
        alerts.extend(self.expiring_tokens(grant));
        alerts.extend(self.failed_runs(grant));
        alerts.extend(self.unrouted(grant));
        alerts.extend(self.unrouted_letters(grant));
        let is_complete =
            matches!(timeout(SEARCH_TIMEOUT, self.search(grant, &mut alerts)).await, Ok(Ok(())));
        if !is_complete {
            let text = "other alerts may be missing, because a queue or the store has not responded";
            alerts.extend(of_server("store", [text.to_owned()]));
        }
        self.history.alerts.rules().apply(&mut alerts, self.clock.now().wall);
        alerts.sort_by_cached_key(|alert| (alert.known_code(), alert.silenced_until.is_some()));
        (alerts, is_complete)
    }

    pub(super) async fn alerts(&self, grant: &Grant) -> Vec<Alert> {
        short_list(self.all_alerts(grant).await.0)
    }

    pub(crate) async fn alert_status(&self, grant: &Grant) -> AlertStatus {
        let ((alerts, is_complete), mut status) = (self.all_alerts(grant).await, AlertStatus::default());
        let (rules, now) = (self.history.alerts.rules(), self.clock.now().wall);
        (status.alerts, status.complete) = (abridged(&alerts, LISTED_MAX), is_complete);
        // The silence of a code also applies to the alert that counts the others.
        rules.apply(&mut status.alerts, now);
        status.rules.clone_from(&rules);
        status.rules.silences.retain(|_, until| *until > now && !grant.is_limited());
        status.rules.queues.retain(|name, _| QueueName::new(name).is_ok_and(|name| grant.covers(&name)));
        status
    }

    /// Adds the alerts for which actors or the store must be asked.
    async fn search(&self, grant: &Grant, alerts: &mut Vec<KeyedAlert>) -> Result<(), ApiError> {
        alerts.extend(self.hold_alert(grant).await?);
        let mut queues = self.visible_queues(grant);
        queues.retain(|queue| {
            queue.figures().ready.load(Ordering::Relaxed) > 0 || queue.limited_length().is_some()
        });
        for name in queues.iter().filter(|queue| self.is_full(queue)).map(QueueHandle::name) {
            alerts.push(about(name, AlertCode::Full, format!("queue {name} is full and refuses new jobs")));
        }
        let queues = self.views_of(queues).await?;
        alerts.extend(self.waiting_work(grant, &queues).await);
        alerts.extend(self.long_runs(grant).await);
        self.find_dead_jobs(grant, alerts).await?;
        self.find_stalled(grant, alerts).await;
        self.find_blocked(grant, &queues, alerts).await;
        Ok(())
    }

    /// Returns the alerts that [`Overview::problems`](windlass_core::requests::Overview::problems) and the
    /// metric `windlass_problems` include. The others can be part of normal operation, so they must not page
    /// anybody.
    pub(super) async fn problems(&self, grant: &Grant, queues: &[QueueView]) -> Vec<Alert> {
        let mut alerts = [self.server_problems(grant), self.waiting_work(grant, queues).await].concat();
        if let Ok(Ok(hold)) = timeout(READ_TIMEOUT, self.hold_alert(grant)).await {
            alerts.extend(hold.filter(|alert| alert.known_code() == AlertCode::Server));
        }
        alerts.retain(|alert| alert.known_code() != AlertCode::Failure);
        self.history.alerts.rules().apply(&mut alerts, self.clock.now().wall);
        short_list(alerts)
    }

    /// Returns the alerts about ready jobs, schedules and streams that do not advance.
    async fn waiting_work(&self, grant: &Grant, queues: &[QueueView]) -> Vec<KeyedAlert> {
        let mut waiting =
            Vec::from_iter(queues.iter().filter(|it| ready(it) > 0 && !self.router.is_temporary(&it.name)));
        waiting.sort_by_key(|queue| Reverse(ready(queue)));
        let (rules, letter_queues) = (self.history.alerts.rules(), self.dead_letter_queues());
        let [mut paused, mut unserved, mut old, mut letters] = [const { Vec::new() }; 4];
        for queue in waiting {
            let (name, count, max_wait_ms) = (&queue.name, ready(queue), rules.of(&queue.name).max_wait_ms);
            if max_wait_ms.is_some_and(|ms| queue.oldest_wait_ms < ms) {
                continue;
            }
            if queue.workers == 0 && letter_queues.contains(name) {
                letters.push(about(
                    name,
                    AlertCode::Failure,
                    format!("queue {name} holds dead letters: {count}"),
                ));
            } else if queue.paused {
                paused.push(about(
                    name,
                    AlertCode::Paused,
                    format!("queue {name} is paused; waiting jobs: {count}"),
                ));
            } else if queue.workers == 0
                && (max_wait_ms.is_some() || !queue.only_delays(self.delay_ms_of(name)))
            {
                let text = format!("no worker takes jobs from queue {name}; waiting jobs: {count}");
                unserved.push(about(name, AlertCode::NoWorker, text));
            } else if queue.workers > 0 && queue.oldest_wait_ms >= max_wait_ms.unwrap_or(OLD_WAIT_MS) {
                old.push(self.long_wait(queue, old.len() < NAMED_MAX).await);
            }
        }
        [paused, unserved, old, letters, self.schedules.warnings(grant).await, self.stream_problems(grant)]
            .concat()
    }

    /// Returns how long the jobs of a queue without workers may wait, for the metrics.
    pub(super) fn acceptable_delays(&self, queues: &[QueueView]) -> HashMap<QueueName, u64> {
        let (rules, letter_queues) = (self.history.alerts.rules(), self.dead_letter_queues());
        let delay = |QueueView { name, .. }: &QueueView| {
            let rules = rules.of(name);
            let unlimited = (rules.off || letter_queues.contains(name)).then_some(u64::MAX);
            Some((name.clone(), unlimited.or(rules.max_wait_ms).or_else(|| self.delay_ms_of(name))?))
        };
        queues.iter().filter(|queue| queue.workers == 0 && ready(queue) > 0).filter_map(delay).collect()
    }

    /// Returns the number of jobs that have succeeded since the start. Work queues and delay queues can be
    /// declared alike, and only this tells them apart.
    fn succeeded_in(&self, name: &QueueName) -> u64 {
        self.registry.find(name).map_or(0, |queue| queue.figures().succeeded.load(Ordering::Relaxed))
    }

    /// Returns the delay of a queue whose messages only wait for their expiry.
    fn delay_ms_of(&self, name: &QueueName) -> Option<u64> {
        self.router.delay_ms_of(name).filter(|_| self.succeeded_in(name) == 0)
    }

    /// Returns the queues at which the dead letters of work queues end.
    fn dead_letter_queues(&self) -> BTreeSet<QueueName> {
        let is_from_work_queue = |(source, target): &(QueueName, QueueName)| {
            self.delay_ms_of(source).is_none() && self.succeeded_in(source) >= self.succeeded_in(target)
        };
        self.router
            .dead_letter_routes()
            .into_iter()
            .filter(is_from_work_queue)
            .map(|(_, target)| target)
            .collect()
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

    /// Only with `finds_cause` is the queue asked why, because many may be late at once.
    async fn long_wait(&self, queue: &QueueView, finds_cause: bool) -> KeyedAlert {
        let (name, minutes) = (&queue.name, queue.oldest_wait_ms / MINUTE_MS);
        let blocked = if finds_cause { self.blocked_group(name).await } else { None };
        let why = match &blocked {
            Some((group, dead)) => super::jobs::blocked_by_dead_job(group, *dead),
            None if !finds_cause => "see its page for the cause".to_owned(),
            None => self.why_oldest_waits(name).await.unwrap_or_else(|| "add workers".to_owned()),
        };
        let text = format!("the oldest job of queue {name} has waited for {minutes} minutes; {why}");
        Alert { job: blocked.map(|(_, dead)| dead), ..about(name, AlertCode::Wait, text).into() }
            .keyed(name.as_str())
    }

    fn server_problems(&self, grant: &Grant) -> Vec<KeyedAlert> {
        let mut texts = self.obstacles();
        let refusal = self.writer.quota().limit().and_then(|_| self.writer.trouble());
        if let Some(text) = texts.iter_mut().find(|text| Some(&**text) == refusal.as_ref())
            && self.writer.store().trouble().is_none()
        {
            *text = format!("{text}; {}", self.advice_on_space());
        }
        texts.extend(self.allowance_problem());
        let mut alerts =
            Vec::from_iter(of_server("store", texts).chain(of_server("clock", self.clock.trouble())));
        if !grant.is_limited() {
            alerts.extend(of_server(
                "certificate",
                self.tls.as_ref().and_then(|tls| tls.identity.trouble(self.clock.now().wall)),
            ));
            alerts.extend(of_server("outbox", self.router.outboxes().problems()));
            let cut_off = self.cut_off_nodes().into_iter().map(|node| {
                format!("node {node} cannot reach the database, so it cannot take over; check its log")
            });
            // These share the key, so that an outage of the database is one alert.
            alerts.extend(of_server("store", cut_off.chain(self.registry.background().problems())));
            let scope = self.access.scope();
            let backup = scope.backup.as_ref().filter(|_| scope.name().is_default());
            alerts.extend(of_server("backup", backup.and_then(|backup| backup.uploader().problem())));
            alerts.extend(of_server(
                "cluster",
                scope.places.iter().flat_map(|places| places.problems(scope.record.shard)),
            ));
            for (setting, error) in
                lock(&self.history.alerts.errors).iter().filter(|_| scope.name().is_default())
            {
                alerts.extend(of_server(
                    setting,
                    [format!("the last request to {setting} has failed: {error}")],
                ));
            }
        }
        for queue in self.visible_queues(grant) {
            let stopped = queue
                .figures()
                .stopped
                .load(Ordering::Relaxed)
                .then(|| describe_stop(queue.name(), &self.writer));
            for text in stopped
                .into_iter()
                .chain(queue.shortage().and_then(|_| self.why_short_of_space(queue.name())))
            {
                alerts.push(Alert::from(about(queue.name(), AlertCode::Server, text)).keyed("store"));
            }
        }
        alerts
    }

    /// Returns the group of the queue's oldest job and the dead job that blocks it.
    async fn blocked_group(&self, name: &QueueName) -> Option<(String, JobId)> {
        let group = self.registry.find(name)?.read(|queue, _| queue.oldest_blocked_group()).await.ok()??;
        Some((group.group, group.blocked_by?))
    }

    /// Names the jobs that may hang. A long run can be intended, so this is not a problem that pages anybody.
    async fn long_runs(&self, grant: &Grant) -> Vec<KeyedAlert> {
        let (mut queues, now) = (self.visible_queues(grant), self.clock.now());
        queues.retain(|queue| queue.may_have_running_jobs(now));
        let read = move |queue: &Queue, _| long_run(&queue.longest_running(None, 1).pop()?, now.wall);
        let alerts = join_all(queues.iter().map(|queue| timeout(READ_TIMEOUT, queue.read(read)))).await;
        alerts.into_iter().flatten().flatten().flatten().collect()
    }

    fn expiring_tokens(&self, grant: &Grant) -> Vec<KeyedAlert> {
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
            Some(KeyedAlert::new(AlertCode::Server, format!("token:{}", token.id), text))
        });
        alerts.collect()
    }

    fn unrouted_letters(&self, grant: &Grant) -> Vec<KeyedAlert> {
        let queues = self.router.queues_with_dead_letters().into_iter();
        let alerts = queues.filter(|(queue, ..)| grant.covers(queue.name())).filter_map(|(queue, target, _)| {
            let (name, count) = (queue.name(), queue.unrouted_letters().load(Ordering::Relaxed));
            let text = format!(
                "the dead letters of queue {name} reach no queue; bind one to the exchange '{}'; waiting: {count}",
                target.exchange
            );
            (count > 0).then(|| about(name, AlertCode::Unrouted, text))
        });
        alerts.collect()
    }

    fn unrouted(&self, grant: &Grant) -> Vec<KeyedAlert> {
        let now = self.clock.now().wall;
        // Celery publishes whether or not anybody listens. Bindings may select some job events, but somebody
        // has turned them on in order to get them.
        let is_bound =
            |name: &str| self.router.with_table(|table| table.bindings().any(|it| it.exchange == name));
        let is_optional = |name: &str| {
            crate::amqp::is_celery_control(name)
                || name == windlass_core::requests::EVENTS_EXCHANGE && is_bound(name)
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
            Some(KeyedAlert::new(AlertCode::Unrouted, format!("exchange:{exchange}"), text))
        });
        recent.collect()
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
