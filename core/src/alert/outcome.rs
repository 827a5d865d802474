//! Says what is true now that an alert has ended. An alert also ends when nothing was repaired, for example
//! when no further job dies or when a schedule is paused.

use super::facts::Facts;
use super::{AlertRules, KeyedAlert};
use crate::id::QueueName;
use crate::requests::AlertCode;

/// The state of an alert's subject after the alert has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Repaired(String),
    /// The problem remains, or the operator has only turned something off.
    Unrepaired(String),
}

use Outcome::{Repaired, Unrepaired};

impl Facts {
    pub(super) fn outcome(&self, alert: &KeyedAlert, rules: &AlertRules) -> Outcome {
        let (code, subject) = (alert.known_code(), alert.key.split_once(':').unwrap_or_default().1);
        let kind = |queue: &QueueName| subject.strip_prefix(queue.as_str())?.strip_prefix(':');
        match (&alert.queue, code) {
            (Some(queue), _) if code != AlertCode::Server && rules.of(queue).off => {
                Unrepaired(format!("the alerts of queue {queue} have been turned off"))
            }
            _ if self.is_incomplete => Unrepaired(format!("this is no longer reported: {}", alert.text)),
            (Some(queue), AlertCode::Failure) if alert.failure.is_some() => {
                self.outcome_of_deaths(queue, kind(queue).unwrap_or_default())
            }
            (Some(queue), AlertCode::NoWorker | AlertCode::Paused | AlertCode::Wait | AlertCode::Failure)
                if subject == queue.as_str() =>
            {
                self.outcome_of_waiting(queue)
            }
            (Some(queue), AlertCode::Wait) => Repaired(format!("the job of queue {queue} no longer runs")),
            (Some(queue), AlertCode::Full) => Repaired(format!("queue {queue} accepts jobs again")),
            (None, AlertCode::Schedule) if !subject.is_empty() => self.outcome_of_schedule(subject),
            (None, AlertCode::Server) if subject.starts_with("node:") => {
                Repaired(format!("{} is back, or has been gone for an hour", subject.replacen(':', " ", 1)))
            }
            (None, AlertCode::Unrouted) => {
                Unrepaired(format!("this has not happened again for ten minutes: {}", alert.text))
            }
            _ => Repaired(format!("this is no longer the case: {}", alert.text)),
        }
    }

    fn outcome_of_deaths(&self, queue: &QueueName, kind: &str) -> Outcome {
        let stopped = format!("jobs of {kind} have stopped dying in queue {queue}");
        match self.deaths.get(queue).map(|deaths| (deaths.count_of(kind), deaths.count)) {
            None | Some((Some(0), _)) => {
                Repaired(format!("queue {queue} has no dead jobs of {kind} any more"))
            }
            Some((Some(count), _)) => {
                Unrepaired(format!("{stopped}; still dead: {count}; retry or delete them"))
            }
            Some((None, count)) => {
                Unrepaired(format!("{stopped}; jobs of all kinds that are still dead: {count}"))
            }
        }
    }

    fn outcome_of_waiting(&self, name: &QueueName) -> Outcome {
        let Some(queue) = self.waiting.iter().find(|queue| queue.view.name == *name) else {
            return Repaired(format!("no job waits in queue {name} any more"));
        };
        let count = queue.view.ready();
        if queue.view.paused {
            Unrepaired(format!("queue {name} is paused; waiting jobs: {count}"))
        } else if queue.view.workers == 0 {
            Unrepaired(format!("no worker takes jobs from queue {name}; waiting jobs: {count}"))
        } else {
            Repaired(format!("workers take jobs from queue {name}; waiting jobs: {count}"))
        }
    }

    fn outcome_of_schedule(&self, name: &str) -> Outcome {
        match self.schedules.get(name).map(|schedule| (schedule.is_paused, &schedule.outcome)) {
            None => Unrepaired(format!("schedule {name} has been deleted")),
            Some((true, _)) => Unrepaired(format!("schedule {name} is paused, and does not run")),
            Some((_, Some(Ok(())))) => Repaired(format!("the last run of schedule {name} has succeeded")),
            Some(_) => Repaired(format!("schedule {name} has no problem any more")),
        }
    }
}
