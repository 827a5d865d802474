//! Derives the alerts from the [facts](Facts).
//!
//! A token that lasts at least a day raises an alert once it is in both its last week and the last fifth of
//! its life.

use super::facts::{
    BlockedWorkflow, DroppedMessage, Facts, RunningJob, StalledWorkflow, WaitCause, WaitingQueue,
};
use super::{AlertRules, CauseAlert, KeyedAlert};
use crate::failure::Cause;
use crate::horizon::{HOLD_MS, Hold};
use crate::id::QueueName;
use crate::limits::STREAMS_BYTES_ADVISED;
use crate::quantity::{grouped, size_text};
use crate::requests::{Alert, AlertCode, StreamConsumer, StreamView, WorkflowNode, WorkflowNodeState};
use crate::series::{HOUR_MS, MINUTE_MS};
use crate::time::Timestamp;
use crate::workflow::Stall;

/// There is an alert if the oldest ready job has waited this long.
const OLD_WAIT_MS: u64 = 5 * MINUTE_MS;
/// There is an alert if a step has waited this long for a budget.
const BUDGET_WAIT_MS: u64 = 15 * MINUTE_MS;
/// There is an alert for this long after a message has reached no queue.
const UNROUTED_MS: u64 = 10 * MINUTE_MS;
/// There is an alert if an AMQP consumer has held a message this long. RabbitMQ closes its channel then.
const LONG_DELIVERY_MS: u64 = 30 * MINUTE_MS;
/// There is an alert if a job without a timeout has run this long.
const LONG_RUN_MS: u64 = 12 * HOUR_MS;
/// There is an alert for this long after a reader has missed messages.
const MISSED_ALERT_MS: u64 = 60 * 60 * 1000;

fn about(queue: &QueueName, code: AlertCode, text: String) -> Alert {
    Alert { queue: Some(queue.clone()), ..Alert::new(code, text) }
}

impl Facts {
    /// Returns all alerts, most urgent first.
    pub fn alerts(&self, rules: &AlertRules) -> Vec<KeyedAlert> {
        let mut alerts = self.server_problems.clone();
        alerts.extend(self.space_alerts());
        alerts.extend(self.token_alerts());
        alerts.extend(self.failed_runs().map(|it| it.alert));
        alerts.extend(self.dropped.iter().filter_map(|message| message.alert(self.now)));
        alerts.extend(self.unrouted_letters.iter().map(|(queue, exchange, count)| {
            let text = format!(
                "the dead letters of queue {queue} reach no queue; bind one to the exchange '{exchange}'; \
                 waiting: {count}"
            );
            about(queue, AlertCode::Unrouted, text).keyed(queue.as_str())
        }));
        alerts.extend(self.hold_alert());
        alerts.extend(self.full_queues.iter().map(|queue| {
            let text = format!("queue {queue} is full and refuses new jobs");
            about(queue, AlertCode::Full, text).keyed(queue.as_str())
        }));
        alerts.extend(self.waiting_work(rules));
        alerts.extend(self.running.iter().filter_map(|job| job.alert(self.now)));
        alerts.extend(self.budget_alerts(rules));
        let mut deaths = Vec::from_iter(self.dead_jobs().map(|it| it.alert));
        deaths.dedup_by(|next, first| next.key == first.key);
        alerts.extend(deaths);
        alerts.extend(self.workflow_alerts());
        if self.is_incomplete {
            let text = "other alerts may be missing, because a queue or the store has not responded";
            alerts.push(KeyedAlert::new(AlertCode::Server, "store", text.to_owned()));
        }
        rules.apply(&mut alerts, self.now);
        alerts.sort_by_cached_key(|alert| (alert.known_code(), alert.silenced_until.is_some()));
        alerts
    }

    /// Returns the alerts that [`Overview::problems`](crate::requests::Overview::problems) and the metric
    /// `windlass_problems` include. The others can be part of normal operation, so they must not page
    /// anybody.
    pub fn problems(&self, rules: &AlertRules) -> Vec<KeyedAlert> {
        let mut alerts = [self.server_problems.clone(), self.waiting_work(rules)].concat();
        alerts.extend(self.hold_alert().filter(|alert| alert.known_code() == AlertCode::Server));
        alerts.retain(|alert| alert.known_code() != AlertCode::Failure);
        rules.apply(&mut alerts, self.now);
        alerts
    }

    /// Returns an alert for each current cause of dead jobs and of failing schedules.
    pub fn causes(&self) -> Vec<CauseAlert> {
        let warnings = self.schedule_warnings.iter().map(|alert| CauseAlert {
            cause: Cause::new("", &alert.text).id(),
            alert: alert.clone(),
            jobs: 1,
        });
        self.dead_jobs().chain(self.failed_runs()).chain(warnings).collect()
    }

    fn dead_jobs(&self) -> impl Iterator<Item = CauseAlert> {
        self.deaths.iter().flat_map(|(queue, deaths)| deaths.alerts(queue, self.now, self.hides_data))
    }

    fn failed_runs(&self) -> impl Iterator<Item = CauseAlert> {
        self.schedules.iter().filter(|(_, schedule)| !schedule.is_paused).filter_map(|(name, schedule)| {
            let error = schedule.outcome.as_ref()?.as_ref().err()?;
            let shown = if self.hides_data { crate::hidden::HIDDEN } else { error };
            let text = format!("the last run of schedule {name} has failed: {shown}");
            let alert = KeyedAlert::new(AlertCode::Schedule, name, text);
            Some(CauseAlert { alert, cause: Cause::new("", error).id(), jobs: 1 })
        })
    }

    /// Returns the alerts about ready jobs, schedules and streams that do not advance.
    fn waiting_work(&self, rules: &AlertRules) -> Vec<KeyedAlert> {
        let mut alerts = Vec::from_iter(self.waiting.iter().filter_map(|queue| queue.alert(rules, self.now)));
        alerts.sort_by_cached_key(|alert| (alert.known_code() != AlertCode::Paused, alert.known_code()));
        alerts.extend(self.missing_limits.iter().map(|(queue, limit)| {
            let text = format!(
                "a worker takes no jobs from queue {queue}, because {limit} is not stored; apply the \
                 application's declarations with an operator's token"
            );
            about(queue, AlertCode::NoWorker, text).keyed(format!("{}:limits", queue.as_str()))
        }));
        alerts.extend(self.schedule_warnings.iter().cloned());
        alerts.extend(self.stream_alerts());
        alerts
    }

    /// Names the budgets with a long wait. A backlog at a limit can be intended, so this pages nobody.
    fn budget_alerts(&self, rules: &AlertRules) -> impl Iterator<Item = KeyedAlert> {
        self.budgets.iter().filter_map(|budget| {
            let (oldest, name) = (budget.waiters.first()?, &budget.name);
            let ms = self.now.since_ms(oldest.since);
            let text = format!(
                "a step has waited {} for the budget {name}; raise its rates or enqueue less; waiting steps: {}",
                crate::quantity::duration_text(ms - ms % if ms < MINUTE_MS { 1_000 } else { MINUTE_MS }),
                budget.waiting
            );
            let alert = Alert { job: Some(oldest.job), ..about(&oldest.queue, AlertCode::Wait, text) };
            let max_wait_ms = rules.of(&oldest.queue).max_wait_ms.unwrap_or(BUDGET_WAIT_MS);
            (ms >= max_wait_ms).then(|| alert.keyed(format!("(budget):{name}")))
        })
    }

    fn token_alerts(&self) -> impl Iterator<Item = KeyedAlert> {
        self.tokens.iter().filter_map(|token| {
            let hours = token.expires_soon_in_ms(self.now)?.div_ceil(HOUR_MS);
            let text = format!(
                "the access token {} expires within {hours} h; give its users a new one, and then revoke it",
                crate::access::plain_name(&token.name)
            );
            Some(KeyedAlert::new(AlertCode::Server, format!("token:{}", token.id), text))
        })
    }

    fn hold_alert(&self) -> Option<KeyedAlert> {
        let ((horizon, jobs, messages), name) = (self.hold.as_ref()?, &self.namespace);
        let namespace = if name.is_default() { String::new() } else { format!(" --namespace {name}") };
        let (code, text) = match horizon.hold {
            Hold::Off => return None,
            Hold::PausedCopy => (
                AlertCode::Paused,
                format!(
                    "this is a paused copy, in which nothing expires; to use it, run `windlass clock accept \
                     --resume{namespace}`"
                ),
            ),
            Hold::Deletions => {
                let last = horizon.at.to_rfc3339();
                let hours = HOLD_MS.saturating_sub(horizon.held_ms).div_ceil(HOUR_MS);
                let text = format!(
                    "the clock is more than a day past the last known time, {last}; in {hours} h, up to {jobs} \
                     ended jobs and {messages} messages will be deleted as too old; correct the clock, or run \
                     `windlass clock accept{namespace}` if it is right"
                );
                (AlertCode::Server, text)
            }
        };
        Some(KeyedAlert::new(code, "clock:held", text))
    }

    fn space_alerts(&self) -> Vec<KeyedAlert> {
        let Some((usage, stream_bytes)) = &self.space else { return Vec::new() };
        let quota = usage.max_bytes.filter(|_| usage.is_near_quota()).map(|max| {
            let percent = u128::from(usage.bytes) * 100 / u128::from(max.max(1));
            format!("namespace {} uses {percent} % of its size limit of {}", self.namespace, size_text(max))
        });
        let disk = usage.disk.filter(|disk| disk.is_running_out()).map(|disk| {
            let [free, reserved] =
                [disk.free_bytes, disk.reserved_bytes].map(|bytes| size_text(bytes >> 20 << 20));
            format!("the disk has only {free} of free space, and new jobs are refused below {reserved}")
        });
        let list = match usage.workflow_bytes.max(*stream_bytes) {
            largest if largest <= usage.bytes / 2 => {
                "`windlass queue list --sort size` shows the largest queues"
            }
            largest if largest == usage.workflow_bytes => "`windlass workflow delete --finished` frees space",
            _ => "`windlass stream list` shows the sizes of the streams",
        };
        let alert = |text| KeyedAlert::new(AlertCode::Full, "(space)", format!("{text}; {list}"));
        quota.into_iter().chain(disk).map(alert).collect()
    }

    fn stream_alerts(&self) -> Vec<KeyedAlert> {
        let mut texts = Vec::new();
        for stream in &self.streams {
            let problems = stream.consumers.iter().filter_map(|it| reader_problem(stream, it, self.now));
            texts.extend(problems.map(|text| (stream.name.to_string(), text)));
        }
        if self.has_starved_readers {
            let stream = self.starved_stream.as_ref().map(|name| format!("stream {name}"));
            let text = format!(
                "readers of {} wait for the memory for large messages; close the consumers that have stopped \
                 reading, or raise --memory",
                stream.as_deref().unwrap_or("streams")
            );
            texts.push(("(memory)".to_owned(), text));
        }
        if self.streams.iter().map(|stream| stream.bytes).sum::<u64>() > STREAMS_BYTES_ADVISED {
            let advised = size_text(STREAMS_BYTES_ADVISED);
            let text = format!("the streams hold more than {advised} together; lower their limits");
            texts.push(("(size)".to_owned(), text));
        }
        texts.into_iter().map(|(subject, text)| KeyedAlert::new(AlertCode::Stream, subject, text)).collect()
    }

    fn workflow_alerts(&self) -> impl Iterator<Item = KeyedAlert> {
        let stalled =
            self.stalled.iter().map(|it| KeyedAlert::new(AlertCode::Workflow, &it.name, it.problem()));
        let others = (self.other_stalled > 0).then(|| {
            let text = format!("other workflows that need an operator: {}", self.other_stalled);
            KeyedAlert::new(AlertCode::Workflow, "", text)
        });
        stalled.chain(others).chain(self.blocked.iter().map(BlockedWorkflow::alert))
    }
}

impl WaitingQueue {
    /// Returns whether the oldest job has waited too long although the queue is served.
    pub fn is_late(&self, rules: &AlertRules) -> bool {
        let queue = &self.view;
        let max_wait_ms = rules.of(&queue.name).max_wait_ms.unwrap_or(OLD_WAIT_MS);
        !queue.paused && queue.workers > 0 && queue.oldest_wait_ms >= max_wait_ms
    }

    fn alert(&self, rules: &AlertRules, now: Timestamp) -> Option<KeyedAlert> {
        let (queue, name, count) = (&self.view, &self.view.name, self.view.ready());
        let max_wait_ms = rules.of(name).max_wait_ms;
        let alert = if max_wait_ms.is_some_and(|ms| queue.oldest_wait_ms < ms) {
            return None;
        } else if queue.workers == 0 && self.holds_letters {
            about(name, AlertCode::Failure, format!("queue {name} holds dead letters: {count}"))
        } else if queue.paused {
            about(name, AlertCode::Paused, format!("queue {name} is paused; waiting jobs: {count}"))
        } else if queue.workers == 0 && (max_wait_ms.is_some() || !queue.only_delays(self.delay_ms)) {
            let text = format!("no worker takes jobs from queue {name}; waiting jobs: {count}");
            about(name, AlertCode::NoWorker, text)
        } else if self.is_late(rules) {
            let unknown = || ("see its page for the cause".to_owned(), None);
            let (why, job) = self.cause.as_ref().map_or_else(unknown, |cause| cause.describe(now));
            let minutes = queue.oldest_wait_ms / MINUTE_MS;
            let text = format!("the oldest job of queue {name} has waited for {minutes} minutes; {why}");
            Alert { job, ..about(name, AlertCode::Wait, text) }
        } else {
            return None;
        };
        Some(alert.keyed(name.as_str()))
    }
}

impl WaitCause {
    /// Returns the advice, and the job that it refers to.
    fn describe(&self, now: Timestamp) -> (String, Option<crate::id::JobId>) {
        // With an obstacle, only an earlier run of the same schedule can be what holds the job back.
        let hanging = self.running.iter().filter(|_| self.dead_job.is_none()).find_map(|job| {
            let (schedule, ms) = (job.schedule.as_ref()?, now.since_ms(job.started_at));
            (ms >= OLD_WAIT_MS && (self.obstacle.is_none() || job.schedule == self.schedule)).then_some((
                schedule,
                job.id,
                ms / MINUTE_MS,
            ))
        });
        let Some((schedule, id, minutes)) = hanging else {
            return (self.obstacle.clone().unwrap_or_else(|| "add workers".to_owned()), self.dead_job);
        };
        let obstacle = self.obstacle.as_deref().unwrap_or("all workers are busy");
        let advice = format!(
            "a job of schedule {schedule} has run for {minutes} minutes, and {obstacle}; if it hangs, cancel it"
        );
        (advice, Some(id))
    }
}

impl RunningJob {
    /// Names a job that may hang. A long run can be intended, so this is not a problem that pages anybody.
    fn alert(&self, now: Timestamp) -> Option<KeyedAlert> {
        let (ms, id, queue) = (now.since_ms(self.started_at), self.id, &self.queue);
        let text = if self.is_amqp && ms >= LONG_DELIVERY_MS {
            format!(
                "an AMQP consumer has held message {id} of queue {queue} for {} minutes; if it hangs, restart \
                 it, or return the message with `windlass job retry {id}`",
                ms / MINUTE_MS
            )
        } else if !self.has_timeout && ms >= LONG_RUN_MS {
            let schedule = self.schedule.as_ref().map(|name| format!(", from schedule {name},"));
            format!(
                "job {id} of queue {queue}{} has run for {} hours; if it hangs, cancel it, and give its kind a \
                 timeout",
                schedule.unwrap_or_default(),
                ms / HOUR_MS
            )
        } else {
            return None;
        };
        let alert = Alert { job: Some(id), ..about(queue, AlertCode::Wait, text) };
        Some(alert.keyed(format!("{}:running", queue.as_str())))
    }
}

impl DroppedMessage {
    fn alert(&self, now: Timestamp) -> Option<KeyedAlert> {
        let DroppedMessage { exchange, routing_key: key, at } = self;
        let text =
            format!("exchange '{exchange}' dropped a message for '{key}', because no queue is bound to it");
        (now.since_ms(*at) < UNROUTED_MS)
            .then(|| KeyedAlert::new(AlertCode::Unrouted, format!("exchange:{exchange}"), text))
    }
}

fn reader_problem(stream: &StreamView, reader: &StreamConsumer, now: Timestamp) -> Option<String> {
    let (end, stream, name, missed) = (stream.end, &stream.name, &reader.name, grouped(reader.missed));
    let has_missed = reader.missed_at.is_some_and(|at| now.since_ms(at) < MISSED_ALERT_MS);
    let text = match reader.problem.as_str() {
        // The deleted messages cannot show whether the queue wanted them or already had them.
        _ if has_missed && reader.is_queue => {
            format!(
                "stream {stream} deleted messages before '{name}' had read them; missed at most: {missed}"
            )
        }
        _ if has_missed => {
            format!("stream {stream} deleted messages before '{name}' had read them; missed: {missed}")
        }
        "" if reader.offset > end => format!(
            "the reader '{name}' of stream {stream} waits for offset {}, but the stream ends at {end}; it skips \
             the messages in between unless it starts at a lower offset",
            reader.offset
        ),
        "" => return None,
        problem => format!("the reader '{name}' of stream {stream} {problem}"),
    };
    Some(if reader.waits_because.is_empty() { text } else { format!("{text}; {}", reader.waits_because) })
}

impl StalledWorkflow {
    fn problem(&self) -> String {
        let StalledWorkflow { name, stall, nodes, reason } = self;
        let open = nodes.iter().find(|node| node.batch.is_some_and(|counts| counts.open));
        let held = nodes.iter().find(|node| node.state == WorkflowNodeState::Held);
        let is_dead =
            |node: &&WorkflowNode| node.batch.map_or(node.state == WorkflowNodeState::Dead, |it| it.dead > 0);
        if let (Stall::Cancellation, Some(node)) = (stall, nodes.iter().find(is_dead)) {
            let job = node.job.map_or_else(|| "a job".to_owned(), |id| format!("job {id}"));
            return format!(
                "workflow {name} is being cancelled, but the compensation of {job} in {} is dead; retry or terminate it",
                node.name
            );
        }
        match (stall, open, held) {
            (Stall::OpenBatch, Some(node), _) => format!(
                "batch {} of workflow {name} is open, but has got no job for an hour; close it or cancel the workflow",
                node.name
            ),
            (Stall::Cancellation, _, Some(node)) => {
                format!(
                    "workflow {name} has failed, but {} {}; repair or terminate those jobs",
                    node.name, node.reason
                )
            }
            (Stall::Cancellation, ..) => {
                format!(
                    "workflow {name} is being cancelled, but its jobs do not end; repair or terminate them"
                )
            }
            _ => format!("workflow {name} is dead; retry or cancel it. {reason}"),
        }
    }
}

impl BlockedWorkflow {
    fn alert(&self) -> KeyedAlert {
        let BlockedWorkflow { name, queue, group, blocker, is_blocker_dead } = self;
        let advice = if *is_blocker_dead {
            "is dead; retry or delete that job"
        } else {
            "waits for it; cancel that job"
        };
        let text = format!("workflow {name} is blocked in group {group} by job {blocker}, which {advice}");
        Alert { job: Some(*blocker), ..about(queue, AlertCode::Workflow, text) }.keyed(blocker)
    }
}
