//! The rule by which each protocol's workers count as alive, as data.

use crate::time::Mono;

/// A time limit that is never reached.
const NEVER: u64 = u64::MAX;
/// For this many heartbeat intervals after a heartbeat, a worker counts as alive even if gossip reports it as
/// dead. A worker whose gossip datagrams are blocked therefore keeps its jobs.
const FRESH_INTERVALS: u64 = 2;
/// An AMQP connection is closed after this many heartbeat intervals without any data.
const AMQP_INTERVALS_MAX: u64 = 3;
/// The longest silence of a Faktory process, in milliseconds. This is four usual heartbeat intervals.
const FAKTORY_SILENCE_MS: u64 = 60_000;
/// The heartbeat interval of most Faktory clients, in milliseconds. It is assumed until one is measured.
const FAKTORY_BEAT_MS_DEFAULT: u64 = 15_000;
/// The shortest measured interval, so that two heartbeats in quick succession do not give a tiny timeout.
const FAKTORY_BEAT_MS_MIN: u64 = 5_000;
/// The margin after the heartbeat interval, in milliseconds, because a client may have to reconnect first.
const FAKTORY_BEAT_LATE_MS: u64 = 5_000;

/// The node's settings for leases, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The interval at which workers should send heartbeats.
    pub heartbeat_ms: u64,
    /// The time without a heartbeat after which a worker is lost.
    pub lease_ms: u64,
    /// How long a disconnected native worker has to reconnect.
    pub grace_ms: u64,
}

impl Timing {
    /// Returns how long a queue must keep a lease that is not renewed.
    ///
    /// The table must find a silent worker first. Otherwise the queue would deliver the jobs to that worker
    /// again, and they would be lost twice. The table counts from the worker's last frame, which may have
    /// followed its last heartbeat.
    pub fn queue_lease_ms(self) -> u64 {
        self.lease_ms + self.heartbeat_ms + self.heartbeat_ms / 4
    }

    /// Returns how long a worker whose token has ended keeps its jobs, so that it can present a new token.
    /// This is long enough for a heartbeat, and ends before the worker would count as crashed.
    fn token_wait_ms(self) -> u64 {
        self.lease_ms / 2
    }
}

/// What keeps the leases of a worker from expiring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Renewal {
    /// The worker's session renews them with each heartbeat.
    BySession,
    /// The table renews each lease while the worker's heartbeats list it. Requests and responses can be lost,
    /// so a worker that is alive may not have all the jobs that were sent to it.
    WhileListed,
    /// The table renews each lease until its reservation ends, even without a connection.
    WhileReserved,
    /// The table renews all leases while the connection is open. Its port returns the jobs when it closes.
    WhileConnected,
}

/// The rule that decides when a worker is lost. All times are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Liveness {
    pub(super) renewal: Renewal,
    /// How long the worker may give no sign of life.
    pub(super) silence_ms: u64,
    /// Whether a longer silence of a connected worker ends its leases, instead of only its connections.
    pub(super) loses_on_silence: bool,
    /// How long the worker may have no connection. `None` if it need not stay connected.
    pub(super) grace_ms: Option<u64>,
    /// How long the worker keeps its jobs after its token has ended.
    pub(super) token_wait_ms: u64,
}

/// The reason why a worker is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    Silent,
    Away,
    SilentAndGossipDead,
    AwayAndGossipDead,
}

/// What is known about a worker's life.
#[derive(Debug, Clone, Copy)]
pub(super) struct Signs {
    pub(super) last_seen: Mono,
    /// When the worker's last connection closed, unless it has opened another.
    pub(super) away_since: Option<Mono>,
}

impl Liveness {
    /// Returns the rule for a worker on the native port.
    pub fn native(timing: Timing) -> Liveness {
        Liveness {
            renewal: Renewal::BySession,
            grace_ms: Some(timing.grace_ms),
            ..Liveness::http(timing, timing.lease_ms)
        }
    }

    /// Returns the rule for an HTTP worker with this lease time.
    pub(super) fn http(timing: Timing, lease_ms: u64) -> Liveness {
        Liveness {
            renewal: Renewal::WhileListed,
            silence_ms: lease_ms,
            loses_on_silence: true,
            grace_ms: None,
            token_wait_ms: timing.token_wait_ms(),
        }
    }

    /// Returns the first rule for a Faktory process. Some clients open one connection for each command and
    /// send no heartbeats, so a process keeps its reservations until it has shown that it is not one of them.
    pub fn faktory(has_wid: bool) -> Liveness {
        Liveness {
            renewal: Renewal::WhileReserved,
            silence_ms: if has_wid { FAKTORY_SILENCE_MS } else { NEVER },
            loses_on_silence: false,
            grace_ms: None,
            token_wait_ms: 0,
        }
    }

    /// Returns the rule for a Faktory process that held jobs when the server started.
    pub(super) fn recovered_faktory(has_wid: bool) -> Liveness {
        Liveness { grace_ms: has_wid.then_some(FAKTORY_SILENCE_MS), ..Liveness::faktory(has_wid) }
    }

    /// Returns the rule for an AMQP connection with this heartbeat interval, where 0 means no heartbeats.
    pub fn amqp(heartbeat_ms: u64) -> Liveness {
        Liveness {
            renewal: Renewal::WhileConnected,
            silence_ms: if heartbeat_ms == 0 { NEVER } else { AMQP_INTERVALS_MAX * heartbeat_ms },
            loses_on_silence: false,
            grace_ms: None,
            token_wait_ms: NEVER,
        }
    }

    /// Makes a Faktory process reconnect within its heartbeat interval, because it keeps connections open.
    pub(super) fn expect_connection(&mut self) {
        self.grace_ms.get_or_insert(FAKTORY_BEAT_MS_DEFAULT + FAKTORY_BEAT_LATE_MS);
    }

    /// Makes a Faktory process send heartbeats, because it has sent one. `interval_ms` is the time since its
    /// previous one.
    pub(super) fn expect_heartbeats(&mut self, interval_ms: Option<u64>) {
        self.loses_on_silence = true;
        let ms = interval_ms.unwrap_or(FAKTORY_BEAT_MS_DEFAULT);
        self.grace_ms = Some(ms.clamp(FAKTORY_BEAT_MS_MIN, FAKTORY_SILENCE_MS) + FAKTORY_BEAT_LATE_MS);
    }

    /// Expects nothing more of a silent worker that may still be working.
    pub(super) fn expect_nothing(&mut self) {
        (self.silence_ms, self.grace_ms) = (NEVER, None);
    }

    /// Returns when and why a worker will be lost, unless it gives another sign of life. `silence_ms`
    /// replaces the rule's own limit, and `heartbeat_ms` is given if gossip reports the worker as dead.
    pub(super) fn loss(
        &self,
        signs: Signs,
        silence_ms: u64,
        heartbeat_ms: Option<u64>,
    ) -> Option<(Mono, Loss)> {
        let silent = (signs.last_seen.plus_ms(silence_ms), Loss::Silent);
        let Some(since) = signs.away_since else {
            let stale = |ms| (signs.last_seen.plus_ms(FRESH_INTERVALS * ms + 1), Loss::SilentAndGossipDead);
            return Some(heartbeat_ms.map_or(silent, |ms| silent.min(stale(ms))));
        };
        let away = (since.plus_ms(self.grace_ms?), Loss::Away);
        Some(match heartbeat_ms {
            Some(_) => (since, Loss::AwayAndGossipDead),
            // A native worker can send no heartbeat while it reconnects.
            None if self.renewal == Renewal::BySession => away,
            None => away.min(silent),
        })
    }
}

impl Loss {
    /// Returns the text for the history of a job. It lists the possible causes, because the server cannot
    /// tell whether the worker died or was busy.
    pub(super) fn explain(self, signs: Signs, now: Mono) -> String {
        let silent = format!(
            "was silent for {} ms; it may have been killed, lost its network connection \
             or been too busy to send heartbeats",
            now.0.saturating_sub(signs.last_seen.0)
        );
        match self {
            Loss::Silent => format!("its worker {silent}"),
            Loss::SilentAndGossipDead => {
                format!("gossip reports the worker as dead, and the worker {silent}")
            }
            Loss::Away => format!(
                "the worker disconnected and did not reconnect within {} ms; it may have crashed, been \
                 killed or lost its network connection",
                signs.away_since.map_or(0, |since| now.0.saturating_sub(since.0))
            ),
            Loss::AwayAndGossipDead => {
                "the worker's connection closed, and gossip reports the worker as dead".to_owned()
            }
        }
    }
}
