//! Sends heartbeats, which renew a worker's leases and detect a server that has stopped responding.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use windlass_protocol::limits::SILENT_HEARTBEATS_MAX;
use windlass_protocol::wire::{ClientFrame, Welcome, encode_frame};

use super::alarm::Alarm;
use crate::transport::TransportError;

/// The shortest heartbeat interval that a worker accepts from a server.
const BEAT_MIN: Duration = Duration::from_millis(50);
/// A client with pending calls sends a heartbeat after receiving nothing for this long.
const QUIET_MAX: Duration = Duration::from_millis(600);
/// A client drops the connection if its heartbeat gets no response within this time.
const SILENCE_MAX: Duration = Duration::from_secs(14);

/// The heartbeat state of one connection.
pub(super) struct Heartbeat {
    /// A worker's heartbeat interval. `None` for a client, which sends a heartbeat only when the server is
    /// silent.
    every: Option<Duration>,
    next: Instant,
    seq: u64,
    last_received: Instant,
    /// The time at which the oldest unanswered heartbeat was sent. Any frame from the server counts as an
    /// answer. `None` if no heartbeat is unanswered.
    unanswered_since: Option<Instant>,
    alarm: Alarm,
}

impl Heartbeat {
    /// Creates the state for a worker, which sends heartbeats at the interval that the server requested.
    pub(super) fn of_worker(welcome: &Welcome) -> Heartbeat {
        let every = Duration::from_millis(welcome.heartbeat_ms).max(BEAT_MIN);
        Heartbeat { every: Some(every), next: Instant::now() + every, ..Heartbeat::of_client() }
    }

    /// Creates the state for a client, which sends heartbeats only while calls are pending.
    pub(super) fn of_client() -> Heartbeat {
        let now = Instant::now();
        Heartbeat {
            every: None,
            next: now + QUIET_MAX,
            seq: 0,
            last_received: now,
            unanswered_since: None,
            alarm: Alarm::default(),
        }
    }

    /// Waits until the next heartbeat is due.
    pub(super) async fn due(&mut self) {
        loop {
            self.alarm.wait_until(self.next).await;
            if Instant::now() >= self.next {
                return;
            }
        }
    }

    /// Records that a frame was received from the server.
    pub(super) fn frame_received(&mut self) {
        self.unanswered_since = None;
        if self.every.is_none() {
            self.last_received = Instant::now();
            self.next = self.last_received + QUIET_MAX;
        }
    }

    /// Returns how long a client has received nothing, if a heartbeat is unanswered.
    pub(super) fn silence_of_client(&self) -> Option<Duration> {
        (self.every.is_none() && self.unanswered_since.is_some()).then(|| self.last_received.elapsed())
    }

    /// Sends the heartbeat that is due.
    ///
    /// # Errors
    /// Returns [`TransportError::Silent`] if earlier heartbeats have gone unanswered for too long.
    pub(super) fn beat(&mut self, out: &mut BytesMut) -> Result<(), TransportError> {
        if let Some(unanswered_since) = self.unanswered_since {
            let (silence_max, since) = match self.every {
                Some(every) => (every * SILENT_HEARTBEATS_MAX, unanswered_since),
                None => (SILENCE_MAX, self.last_received),
            };
            if unanswered_since.elapsed() >= silence_max {
                return Err(TransportError::Silent(since.elapsed()));
            }
        }
        self.send(out);
        Ok(())
    }

    /// Sends a heartbeat now and returns its sequence number.
    pub(super) fn send(&mut self, out: &mut BytesMut) -> u64 {
        let now = Instant::now();
        self.unanswered_since.get_or_insert(now);
        self.seq += 1;
        self.next = now + self.every.unwrap_or(QUIET_MAX);
        encode_frame(out, &ClientFrame::Heartbeat { seq: self.seq });
        self.seq
    }
}
