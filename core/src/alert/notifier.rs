//! Decides when a message is sent: once when an alert has lasted a while, and once when it has stayed away.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::KeyedAlert;
use crate::requests::AlertCode;
use crate::series::{DAY_MS, HOUR_MS, MINUTE_MS};
use crate::time::Timestamp;

/// How long an alert must last. A deployment leaves queues without workers for a short time.
const BEGIN_MS: u64 = 30_000;
const UNSERVED_BEGIN_MS: u64 = 2 * MINUTE_MS;
/// How long an alert must stay away, by the number of times that it has returned within a day of its end.
const END_MS: [u64; 3] = [MINUTE_MS, HOUR_MS, 6 * HOUR_MS];
/// The shortest time between two messages.
const PACE_MS: u64 = MINUTE_MS;
/// The maximum number of keys that are remembered. Further alerts wait for a place.
const KEYS_MAX: usize = 2_000;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Tracked {
    alert: KeyedAlert,
    is_active: bool,
    /// When `is_active` last changed.
    since: Timestamp,
    /// Whether the receiver takes the alert for active.
    is_announced: bool,
    /// The number of ends that were sent.
    ends: usize,
}

impl Tracked {
    fn is_due(&self, now: Timestamp) -> bool {
        let delay_ms = match self.alert.known_code() {
            _ if !self.is_active => END_MS[self.ends.min(END_MS.len() - 1)],
            _ if self.alert.silenced_until.is_some() => return false,
            AlertCode::NoWorker | AlertCode::Paused => UNSERVED_BEGIN_MS,
            _ => BEGIN_MS,
        };
        self.is_active != self.is_announced && now.since_ms(self.since) >= delay_ms
    }
}

/// The content of one message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Notice {
    /// The alerts that have begun, most urgent first.
    pub began: Vec<KeyedAlert>,
    /// The alerts that have ended, with their last text.
    pub ended: Vec<KeyedAlert>,
}

/// The state of the sent alerts. It is stored, so that a restart or a fail-over repeats nothing.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Notifier {
    keys: BTreeMap<String, Tracked>,
    sent_at: Option<Timestamp>,
}

impl Notifier {
    /// Takes the current alerts. Only a complete list can end one.
    pub fn observe(&mut self, alerts: Vec<KeyedAlert>, is_complete: bool, now: Timestamp) {
        let mut current =
            BTreeMap::from_iter(alerts.into_iter().rev().map(|alert| (alert.key.clone(), alert)));
        let has_room = self.keys.len() < KEYS_MAX;
        self.keys.retain(|key, tracked| {
            let alert = current.remove(key);
            let is_active = alert.is_some() || tracked.is_active && !is_complete;
            // The clock may have been set back.
            if std::mem::replace(&mut tracked.is_active, is_active) != is_active || now < tracked.since {
                tracked.since = now;
            }
            if let Some(alert) = alert {
                tracked.alert = alert;
            }
            is_active
                || tracked.is_announced
                || has_room && tracked.ends > 0 && now.since_ms(tracked.since) < DAY_MS
        });
        for (key, alert) in current.into_iter().take(KEYS_MAX.saturating_sub(self.keys.len())) {
            self.keys
                .insert(key, Tracked { alert, is_active: true, since: now, is_announced: false, ends: 0 });
        }
    }

    /// Returns the message that is due. It stays due until it is [sent](Notifier::sent).
    #[must_use]
    pub fn due(&self, now: Timestamp) -> Option<Notice> {
        let mut notice = Notice::default();
        for tracked in self.keys.values().filter(|tracked| tracked.is_due(now)) {
            let list = if tracked.is_active { &mut notice.began } else { &mut notice.ended };
            list.push(tracked.alert.clone());
        }
        notice.began.sort_by_key(KeyedAlert::known_code);
        let is_paced = self.sent_at.is_some_and(|at| now.0.abs_diff(at.0) < PACE_MS);
        (!is_paced && notice != Notice::default()).then_some(notice)
    }

    /// Records that the receiver has accepted the message that was due at `now`.
    pub fn sent(&mut self, now: Timestamp) {
        self.sent_at = Some(now);
        for tracked in self.keys.values_mut().filter(|tracked| tracked.is_due(now)) {
            tracked.is_announced = tracked.is_active;
            tracked.ends += usize::from(!tracked.is_active);
        }
    }
}
