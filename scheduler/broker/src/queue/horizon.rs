//! Keeps the [horizon](windlass_core::horizon) of a namespace, and tells its queues about a hold.

use std::time::Duration;

use tokio::time::Instant;
use windlass_core::horizon::{Hold, Horizon};
use windlass_core::store::{ReadError, Store};
use windlass_core::time::{Timestamp, millis};

use super::QueueRegistry;
use super::actor::QueueActor;
use crate::clock::Clock;
use crate::mutex::lock;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time with which a namespace compares the system clock when it is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClockReference {
    /// Nothing, because the server is for development or tests.
    #[default]
    Unchecked,
    /// The horizon in its store.
    Stored,
    /// The time that the database had at this instant.
    Database(Timestamp, Instant),
}

impl ClockReference {
    /// Returns the horizon with which a namespace begins.
    pub fn horizon(self, store: &dyn Store, clock: &Clock) -> Result<Horizon, ReadError> {
        let known = match (Horizon::read(store)?, self) {
            (Some(stored), _) if stored.hold == Hold::PausedCopy || self == ClockReference::Stored => {
                Some(stored)
            }
            (_, ClockReference::Stored) => Horizon::of_series(store)?,
            (_, ClockReference::Database(time, at)) => Some(Horizon::new(time.plus_ms(millis(at.elapsed())))),
            (_, ClockReference::Unchecked) => None,
        };
        Ok(known.map_or(Horizon::new(clock.now().wall), |known| known.advanced(clock.system_wall(), 0)))
    }
}

/// Makes a queue read the current hold. A value in the message could arrive out of order at a full mailbox.
#[derive(actix::Message)]
#[rtype(result = "()")]
struct HoldChanged;

impl actix::Handler<HoldChanged> for QueueActor {
    type Result = ();

    fn handle(&mut self, _: HoldChanged, ctx: &mut Self::Context) {
        self.new_hold = Some(lock(&self.notices.horizon).hold);
        self.drive(ctx);
    }
}

impl QueueRegistry {
    pub(crate) fn horizon(&self) -> Horizon {
        *lock(&self.notices().horizon)
    }

    /// Changes the horizon in memory, and returns the new one.
    pub(crate) fn change_horizon(&self, change: impl FnOnce(Horizon) -> Horizon) -> Horizon {
        let mut horizon = lock(&self.notices().horizon);
        let new = change(*horizon);
        if std::mem::replace(&mut *horizon, new).hold != new.hold {
            for queue in self.all() {
                crate::task::spawn(queue.0.addr.send(HoldChanged));
            }
            self.notices().workflows.notify_one();
        }
        new
    }

    /// Moves the horizon with the system clock, and regularly passes its hold to `each`. `clock` ignores a
    /// large step for some minutes, so the hold begins before any queue sees the step.
    pub async fn follow_clock(self, clock: Clock, reference: ClockReference, each: impl Fn(Hold)) {
        if reference == ClockReference::Unchecked {
            return each(self.horizon().hold);
        }
        let (mut checked, mut stored, mut logged) = (clock.now().mono, Horizon::default(), Hold::Off);
        loop {
            let mono = clock.now().mono;
            let elapsed_ms = mono.0.saturating_sub(std::mem::replace(&mut checked, mono).0);
            let horizon = self.change_horizon(|horizon| horizon.advanced(clock.system_wall(), elapsed_ms));
            each(horizon.hold);
            if std::mem::replace(&mut logged, horizon.hold) != logged && logged == Hold::Deletions {
                tracing::warn!(
                    last = horizon.at.to_rfc3339(),
                    "the clock is more than a day ahead of the last known time, so deletions by age wait for a \
                     day; correct the clock, or run `windlass clock accept`"
                );
            }
            if reference == ClockReference::Stored
                && horizon.hold != Hold::PausedCopy
                && horizon.outdates(stored)
                && self.writer().write(vec![horizon.write()], true).await.is_ok()
            {
                stored = horizon;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
