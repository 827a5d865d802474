//! Defines the keys of alerts, and the operator's rules for them.

use std::collections::BTreeMap;

use crate::id::QueueName;
pub use crate::requests::ops::alerts::{AlertRules, KeyedAlert, QueueAlerts};
use crate::requests::ops::{SetQueueAlerts, SilenceAlert};
use crate::requests::{Alert, AlertCode, ApiError, ErrorCode};
use crate::series::DAY_MS;
use crate::time::Timestamp;

/// The maximum number of silences, and of queues with their own rules.
pub const RULES_MAX: usize = 1_000;
const KEY_BYTES_MAX: usize = 512;
const SILENCE_MS_MAX: u64 = 366 * DAY_MS;

impl KeyedAlert {
    /// Creates an alert that refers to no queue, job or failure.
    pub fn new(code: AlertCode, subject: impl std::fmt::Display, text: String) -> KeyedAlert {
        Alert::new(code, text).keyed(subject)
    }

    /// Returns the code. One that this version does not know counts as `Server`.
    pub fn known_code(&self) -> AlertCode {
        AlertCode::named(&self.code).unwrap_or(AlertCode::Server)
    }
}

impl Alert {
    /// Adds the key for this subject.
    pub fn keyed(self, subject: impl std::fmt::Display) -> KeyedAlert {
        let Alert { code, text, queue, job, failure } = self;
        let (key, code) = (format!("{}:{subject}", code.name()), code.name().to_owned());
        KeyedAlert { key, code, text, queue, job, failure, silenced_until: None }
    }
}

impl From<KeyedAlert> for Alert {
    fn from(alert: KeyedAlert) -> Alert {
        let (code, KeyedAlert { text, queue, job, failure, .. }) = (alert.known_code(), alert);
        Alert { code, text, queue, job, failure }
    }
}

/// Whether the alert with this key is about the whole server, and not about the namespace that shows it.
pub fn is_of_whole_server(key: &str) -> bool {
    let mut parts = key.split(':');
    parts.next() == Some("server") && !matches!(parts.next(), Some("token" | "outbox"))
}

impl AlertRules {
    /// Returns the rules of a queue.
    pub fn of(&self, queue: &QueueName) -> QueueAlerts {
        self.queues.get(queue.as_str()).copied().unwrap_or_default()
    }

    /// Removes the alerts that are turned off, and marks those that are silenced.
    pub fn apply(&self, alerts: &mut Vec<KeyedAlert>, now: Timestamp) {
        alerts.retain_mut(|alert| {
            let prefixes = alert.key.match_indices(':').map(|(at, _)| &alert.key[..at]);
            let ends = prefixes.chain([alert.key.as_str()]).filter_map(|key| self.silences.get(key));
            alert.silenced_until = ends.copied().max().filter(|until| *until > now);
            alert.known_code() == AlertCode::Server || !alert.queue.as_ref().is_some_and(|it| self.of(it).off)
        });
    }

    /// Begins, changes or ends a silence.
    ///
    /// # Errors
    /// `Invalid` for a key without a known code or for more than a year, and `Conflict` at [`RULES_MAX`].
    pub fn silence(
        &mut self,
        SilenceAlert { key, for_ms }: SilenceAlert,
        now: Timestamp,
    ) -> Result<(), ApiError> {
        if key.split(':').next().and_then(AlertCode::named).is_none() || key.len() > KEY_BYTES_MAX {
            let text = "give the key of an alert, such as no_worker:mail, or only its code";
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        if for_ms > SILENCE_MS_MAX {
            return Err(ApiError::new(ErrorCode::Invalid, "a silence can last at most a year"));
        }
        self.silences.retain(|_, until| *until > now);
        set(&mut self.silences, key, (for_ms > 0).then(|| now.plus_ms(for_ms)))
    }

    /// Replaces the rules of a queue.
    ///
    /// # Errors
    /// `Conflict` at [`RULES_MAX`].
    pub fn set_queue_rules(&mut self, call: &SetQueueAlerts) -> Result<(), ApiError> {
        let rules = QueueAlerts { off: call.off, max_wait_ms: call.max_wait_ms };
        set(
            &mut self.queues,
            call.queue.as_str().to_owned(),
            Some(rules).filter(|it| *it != QueueAlerts::default()),
        )
    }
}

fn set<T>(rules: &mut BTreeMap<String, T>, key: String, rule: Option<T>) -> Result<(), ApiError> {
    rules.remove(&key);
    if rule.is_some() && rules.len() >= RULES_MAX {
        let text = format!("there are already {RULES_MAX} such rules for alerts; remove one first");
        return Err(ApiError::new(ErrorCode::Conflict, text));
    }
    rules.extend(rule.map(|rule| (key, rule)));
    Ok(())
}
