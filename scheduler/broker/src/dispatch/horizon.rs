//! Counts what a hold on deletions protects, and ends the hold.

use futures_util::future::try_join_all;
use windlass_core::backup::paused::Pausable;
use windlass_core::horizon::{Hold, Horizon};
use windlass_core::requests::ApiError;
use windlass_core::requests::ops::HeldData;

use super::DispatcherParts;
use crate::queue::{unreadable, unwritten};

impl DispatcherParts {
    /// Returns upper bounds of the jobs and the messages that are too old by the clock.
    pub(super) async fn count_held(&self) -> Result<(u64, u64), ApiError> {
        let queues = self.registry.all();
        let jobs =
            try_join_all(queues.iter().map(|queue| queue.read(|queue, _| queue.ended_with_time_limit())));
        let now = self.clock.now().wall.max(self.clock.system_wall());
        Ok((jobs.await?.into_iter().sum(), self.router.messages_at_risk(now)))
    }

    pub(super) async fn accept_clock(&self, dry_run: bool) -> Result<HeldData, ApiError> {
        let (old, mut held) = (self.registry.horizon(), HeldData::default());
        let pausable = self.writer.read(Pausable::read).await.map_err(unreadable)?;
        (held.paused_queues, held.paused_schedules) = pausable.still_paused();
        if !old.hold.is_on() {
            return Ok(held);
        }
        (held.since, held.paused_copy) = (Some(old.at), old.hold == Hold::PausedCopy);
        (held.jobs, held.messages) = self.count_held().await?;
        if !dry_run {
            // The change comes before the write, because a full disk may need the deletions first.
            let new = self.registry.change_horizon(|_| Horizon::new(self.clock.system_wall()));
            self.writer.write_when_space(&[new.write()]).await.map_err(unwritten)?;
        }
        Ok(held)
    }
}
