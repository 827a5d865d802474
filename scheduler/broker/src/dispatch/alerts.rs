//! Gathers the facts from which [`windlass_core::alert`] derives the alerts. Only what the caller may see is
//! included.
//!
//! `GET /api/v1/alerts` names only five alerts for each code, without keys. Only operators and admins see
//! those about tokens. A single skipped firing is reported for up to a day. Celery's events and control
//! messages never count as unrouted, nor do job events while their exchange has a binding.

mod dead_jobs;
mod queues;
pub(super) mod sender;
mod server;
mod workflows;

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;
use windlass_core::access::Role;
use windlass_core::access::{Grant, Need};
use windlass_core::alert::facts::{DroppedMessage, Facts};
use windlass_core::alert::{AlertRules, KeyedAlert, abridged};
use windlass_core::horizon::Hold;
use windlass_core::id::QueueName;
use windlass_core::requests::ops::AlertStatus;
use windlass_core::requests::{Alert, ApiError, EVENTS_EXCHANGE, QueueView};
use windlass_core::store::Room;

pub(super) use self::queues::acceptable_delays;
use super::DispatcherParts;
use crate::mutex::lock;

/// How long the alerts wait for one queue. They must not wait longer, because they may explain why the queue
/// does not respond.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the alerts wait for all queues and the store together.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of alerts with the same code. Further ones are only counted.
const NAMED_MAX: usize = 5;
/// The maximum number of alerts with the same code in the list that has keys.
const LISTED_MAX: usize = 100;

/// Converts alerts to the short list, which has no silenced alerts.
fn short_list(mut alerts: Vec<KeyedAlert>) -> Vec<KeyedAlert> {
    alerts.retain(|alert| alert.silenced_until.is_none());
    abridged(&alerts, NAMED_MAX)
}

impl DispatcherParts {
    pub(super) async fn alerts(&self, grant: &Grant, brief: bool) -> AlertStatus {
        let (facts, rules) = (gather(self, grant).await, self.history.alerts.rules());
        let alerts = if brief { short_list(facts.alerts(&rules)) } else { listed(&facts, &rules) };
        let mut status =
            AlertStatus { alerts, complete: !facts.is_incomplete, rules: AlertRules::clone(&rules) };
        status.rules.silences.retain(|_, until| *until > facts.now && !grant.is_limited());
        status.rules.queues.retain(|name, _| QueueName::new(name).is_ok_and(|name| grant.covers(&name)));
        status
    }

    /// Returns the [problems](Facts::problems), for which fewer facts are needed.
    pub(super) async fn problems(&self, grant: &Grant, queues: &[QueueView]) -> Vec<Alert> {
        let mut gathering = Gathering::new(self, grant);
        gathering.add_waiting_work(queues).await;
        // The other problems may say why the store does not respond.
        let _ = timeout(READ_TIMEOUT, gathering.add_hold()).await;
        let alerts = short_list(gathering.facts.problems(&self.history.alerts.rules()));
        alerts.into_iter().map(Alert::from).collect()
    }
}

/// Returns the alerts of the list with keys.
fn listed(facts: &Facts, rules: &AlertRules) -> Vec<KeyedAlert> {
    let mut alerts = abridged(&facts.alerts(rules), LISTED_MAX);
    // The silence of a code also applies to the alert that counts the others.
    rules.apply(&mut alerts, facts.now);
    alerts
}

/// Gathers all facts. It never waits long for the store.
async fn gather(parts: &DispatcherParts, grant: &Grant) -> Facts {
    let mut gathering = Gathering::new(parts, grant);
    if grant.role.allows(Need::Review) && !grant.is_limited() {
        gathering.facts.tokens = parts.access.list();
    }
    gathering.facts.space =
        (parts.writer.room() == Room::Ample).then(|| (parts.total_usage(), parts.router.stream_bytes()));
    gathering.facts.schedules = parts.schedules.runs.facts(|run| super::schedule_runs::may_see(grant, run));
    gathering.facts.budgets = parts.budgets.list(grant);
    gathering.add_unrouted();
    let is_complete = matches!(timeout(SEARCH_TIMEOUT, gathering.search()).await, Ok(Ok(())));
    Facts { is_incomplete: !is_complete, ..gathering.facts }
}

/// The facts that have been gathered so far. They remain usable if a timeout ends the search.
struct Gathering<'a> {
    parts: &'a DispatcherParts,
    grant: &'a Grant,
    facts: Facts,
}

impl<'a> Gathering<'a> {
    fn new(parts: &'a DispatcherParts, grant: &'a Grant) -> Gathering<'a> {
        let facts = Facts {
            namespace: parts.access.scope().name().clone(),
            now: parts.clock.now().wall,
            hides_data: hides_data(grant),
            server_problems: server::problems(parts, grant),
            ..Facts::default()
        };
        Gathering { parts, grant, facts }
    }

    /// Adds the facts for which actors or the store must be asked.
    async fn search(&mut self) -> Result<(), ApiError> {
        self.add_hold().await?;
        let mut queues = self.parts.registry.visible_to(self.grant);
        queues.retain(|queue| {
            queue.figures().ready.load(Ordering::Relaxed) > 0 || queue.limited_length().is_some()
        });
        let full = queues.iter().filter(|queue| queues::is_full(self.parts, queue));
        self.facts.full_queues = full.map(|queue| queue.name().clone()).collect();
        let queues = self.parts.views_of(queues).await?;
        self.add_waiting_work(&queues).await;
        self.add_running().await;
        self.add_deaths().await?;
        self.add_stalled().await;
        self.add_blocked(&queues).await;
        Ok(())
    }

    async fn add_hold(&mut self) -> Result<(), ApiError> {
        let horizon = self.parts.registry.horizon();
        let (jobs, messages) = match horizon.hold {
            _ if self.grant.is_limited() => return Ok(()),
            Hold::Deletions => self.parts.count_held().await?,
            Hold::Off | Hold::PausedCopy => (0, 0),
        };
        self.facts.hold = Some((horizon, jobs, messages));
        Ok(())
    }

    /// Adds the facts about ready jobs, schedules and streams.
    async fn add_waiting_work(&mut self, queues: &[QueueView]) {
        let (router, grant) = (&self.parts.router, self.grant);
        self.add_waiting(queues).await;
        self.facts.missing_limits = lock(&self.parts.history.alerts.missing_limits)
            .current(self.facts.now)
            .filter(|(queue, _)| grant.covers(queue))
            .collect();
        self.facts.schedule_warnings = self.parts.schedules.warnings(grant).await;
        self.facts.streams = router.describe_streams(grant).collect();
        let Some(no) = router.starved_stream() else { return };
        self.facts.has_starved_readers = true;
        self.facts.starved_stream = router.with_table(|table| {
            let found = table.streams().find(|(name, record)| record.no == no && grant.covers(name));
            found.map(|(name, _)| name.clone())
        });
    }

    fn add_unrouted(&mut self) {
        let (router, grant) = (&self.parts.router, self.grant);
        for (queue, target, _) in router.queues_with_dead_letters() {
            let dead = queue.figures().dead_now.load(Ordering::Relaxed);
            let count = queue.kept_letters().map_or(0, |kept| kept.unrouted.min(dead));
            if count > 0 && grant.covers(queue.name()) {
                self.facts.unrouted_letters.push((queue.name().clone(), target.exchange.clone(), count));
            }
        }
        // Celery publishes its events even if no client consumes them. Job events may match no binding on
        // purpose, but an exchange without any binding drops all of the events that a user has turned on.
        let is_bound = |name: &str| router.with_table(|table| table.bindings().any(|it| it.exchange == name));
        let is_optional =
            |name: &str| crate::message::is_celery_control(name) || name == EVENTS_EXCHANGE && is_bound(name);
        for traffic in router.traffic().list(self.facts.now) {
            if grant.covers_exchange(&traffic.name)
                && !is_optional(&traffic.name)
                && let Some(newest) = traffic.unrouted_keys.into_iter().next()
            {
                let (exchange, routing_key) = (traffic.name, newest.routing_key);
                self.facts.dropped.push(DroppedMessage { exchange, routing_key, at: newest.last_at });
            }
        }
    }
}

/// Whether the alerts for this caller must leave out the data of jobs.
fn hides_data(grant: &Grant) -> bool {
    grant.role == Role::Support || windlass_support::privacy::has_private_logs()
}
