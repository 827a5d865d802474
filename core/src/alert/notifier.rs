//! Decides when a message is sent: when an alert has lasted a while, when it has a new cause, and when it has
//! stayed away.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::KeyedAlert;
use crate::requests::{AlertCode, FailureId};
use crate::series::{DAY_MS, HOUR_MS, MINUTE_MS};
use crate::time::Timestamp;

/// How long an alert must last. A deployment leaves queues without workers for a short time.
const BEGIN_MS: u64 = 30_000;
const UNSERVED_BEGIN_MS: u64 = 2 * MINUTE_MS;
/// How long an alert must stay away, by the number of times that it has returned within a day of its end.
const END_MS: [u64; 3] = [MINUTE_MS, HOUR_MS, 6 * HOUR_MS];
/// The pause before a new cause of an open alert is sent, by the number of new causes that were sent before.
/// Errors whose texts always differ then give one message a day. A flood waits only for the first pause.
const NEW_CAUSE_MS: [u64; 3] = [5 * MINUTE_MS, HOUR_MS, DAY_MS];
/// A cause is new again, and the pauses start again, after this time.
const MEMORY_MS: u64 = 7 * DAY_MS;
/// The maximum number of sent causes that are remembered for one key.
const CAUSES_MAX: usize = 32;
/// The shortest time between two messages.
const PACE_MS: u64 = MINUTE_MS;
/// The maximum number of keys that are remembered. Further alerts wait for a place.
const KEYS_MAX: usize = 2_000;

/// An alert for one of the causes that share its key.
#[derive(Debug, Clone)]
pub struct CauseAlert {
    pub(super) alert: KeyedAlert,
    pub(super) cause: FailureId,
    /// The number of jobs that have recently died of it.
    pub(super) jobs: u64,
}

impl CauseAlert {
    /// This many deaths are news, even if the receiver has heard of single deaths with the same cause.
    pub(super) const FLOOD_JOBS: u64 = 20;

    fn is_flood(&self) -> bool {
        self.jobs >= CauseAlert::FLOOD_JOBS
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct SentCause {
    /// When the cause was last current.
    seen_at: Timestamp,
    is_flood: bool,
}

/// The causes of one key.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Causes {
    /// Most important first.
    #[serde(skip)]
    current: Vec<CauseAlert>,
    sent: BTreeMap<FailureId, SentCause>,
    sent_at: Timestamp,
    /// The number of new causes that were sent after the first, without floods.
    later_causes: usize,
}

impl Causes {
    fn observe(&mut self, current: Vec<CauseAlert>, now: Timestamp) {
        self.sent.retain(|cause, sent| {
            let found = current.iter().find(|it| it.cause == *cause);
            sent.seen_at = if found.is_some() { now } else { sent.seen_at.min(now) };
            // The lower threshold keeps a number near the upper one from being sent again and again.
            sent.is_flood &= found.is_some_and(|it| it.jobs >= CauseAlert::FLOOD_JOBS / 4);
            now.since_ms(sent.seen_at) < MEMORY_MS
        });
        // The clock may have been set back.
        self.sent_at = self.sent_at.min(now);
        if now.since_ms(self.sent_at) >= MEMORY_MS {
            self.later_causes = 0;
        }
        self.current = current;
    }

    /// Returns the most important cause that the receiver has not heard of.
    fn news(&self) -> Option<&CauseAlert> {
        self.current
            .iter()
            .find(|it| self.sent.get(&it.cause).is_none_or(|sent| it.is_flood() && !sent.is_flood))
    }

    fn is_due(&self, now: Timestamp) -> bool {
        self.news().is_some_and(|news| {
            let step = if news.is_flood() { 0 } else { self.later_causes.min(NEW_CAUSE_MS.len() - 1) };
            now.since_ms(self.sent_at) >= NEW_CAUSE_MS[step]
        })
    }

    fn mark_sent(&mut self, now: Timestamp) {
        let Some((cause, is_flood)) = self.news().map(|it| (it.cause, it.is_flood())) else { return };
        self.later_causes += usize::from(!is_flood && !self.sent.is_empty());
        if self.sent.len() >= CAUSES_MAX {
            let oldest = self.sent.iter().min_by_key(|(_, sent)| sent.seen_at).map(|(cause, _)| *cause);
            self.sent.retain(|cause, _| Some(*cause) != oldest);
        }
        self.sent.insert(cause, SentCause { seen_at: now, is_flood });
        self.sent_at = now;
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct TrackedAlert {
    alert: KeyedAlert,
    is_active: bool,
    /// When `is_active` last changed.
    since: Timestamp,
    /// Whether the receiver takes the alert for active.
    is_announced: bool,
    /// The number of ends that were sent.
    ends: usize,
    #[serde(default)]
    causes: Causes,
}

impl TrackedAlert {
    fn is_due(&self, now: Timestamp) -> bool {
        let delay_ms = match self.alert.known_code() {
            _ if !self.is_active => END_MS[self.ends.min(END_MS.len() - 1)],
            _ if self.alert.silenced_until.is_some() => return false,
            _ if self.is_announced => return self.causes.is_due(now),
            AlertCode::NoWorker | AlertCode::Paused => UNSERVED_BEGIN_MS,
            _ => BEGIN_MS,
        };
        self.is_active != self.is_announced && now.since_ms(self.since) >= delay_ms
    }
}

/// The content of one message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Notice {
    /// The alerts that have begun or have a new cause, most urgent first.
    pub began: Vec<KeyedAlert>,
    /// The alerts that have ended, with their last text.
    pub ended: Vec<KeyedAlert>,
}

/// The state of the sent alerts. It is stored, so that a restart or a fail-over repeats nothing.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Notifier {
    keys: BTreeMap<String, TrackedAlert>,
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
            let causes = Causes::default();
            self.keys.insert(
                key,
                TrackedAlert { alert, is_active: true, since: now, is_announced: false, ends: 0, causes },
            );
        }
    }

    /// Takes the current causes of the alerts that were just [observed](Notifier::observe). The list must be
    /// complete.
    pub fn observe_causes(&mut self, causes: Vec<CauseAlert>, now: Timestamp) {
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for cause in causes {
            by_key.entry(cause.alert.key.clone()).or_default().push(cause);
        }
        for (key, tracked) in &mut self.keys {
            tracked.causes.observe(by_key.remove(key).unwrap_or_default(), now);
        }
    }

    /// Returns the message that is due. It stays due until it is [sent](Notifier::sent).
    pub fn due(&self, now: Timestamp) -> Option<Notice> {
        let mut notice = Notice::default();
        for tracked in self.keys.values().filter(|tracked| tracked.is_due(now)) {
            let list = if tracked.is_active { &mut notice.began } else { &mut notice.ended };
            list.push(tracked.causes.news().map_or(&tracked.alert, |news| &news.alert).clone());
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
            if tracked.is_active {
                tracked.causes.mark_sent(now);
            } else {
                (tracked.ends, tracked.causes) = (tracked.ends + 1, Causes::default());
            }
        }
    }
}
