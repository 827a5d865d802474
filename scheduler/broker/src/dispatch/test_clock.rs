//! Advances the clock of `windlass server --test`, and waits until the work that became due can be fetched.

use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::Instant;
use windlass_core::queue::{Command, Queue};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::time::{Now, Timestamp};

use super::DispatcherParts;
use crate::queue::{Op, QueueHandle, QueueRegistry, busy};
use crate::routing::Router;
use crate::workflows::Workflows;

/// The maximum number of firing times at which one advance stops. Later firings count as missed, so that a
/// schedule that fires every second cannot fill the memory when a test skips a year.
const STOPS_MAX: usize = 10_000;
/// The longest wait for background work. With busy workers, it may never stop.
const BUSY_TIME_MAX: Duration = Duration::from_secs(2);
/// The interval at which background work is checked.
const BUSY_POLL: Duration = Duration::from_millis(1);

impl DispatcherParts {
    /// Moves the wall clock forward by `ms` milliseconds, and returns the new time.
    pub(super) async fn advance_clock(&self, ms: u64) -> Result<Timestamp, ApiError> {
        let Some(clock) = self.clock.lock_for_tests().await else {
            return Err(ApiError::new(ErrorCode::Unsupported, "the server was started without --test"));
        };
        // The delay of a node counts from its start, which must come before the clock moves.
        settle_workflows(&self.router).await?;
        self.follow_runs().await?;
        let target = self.clock.now().wall.plus_ms(ms);
        // Stop at each firing time. After a single jump, the schedules would treat these firings as missed.
        let mut stops = 0;
        while let Some(next) = self.schedules.fire_due().await?
            && next < target
            && stops < STOPS_MAX
        {
            clock.advance_to(next);
            stops += 1;
        }
        clock.advance_to(target);
        self.budgets.settle().await;
        self.schedules.fire_due().await?;
        catch_up_queues(&self.registry).await?;
        if settle_workflows(&self.router).await? {
            catch_up_queues(&self.registry).await?;
        }
        Ok(target)
    }
}

async fn catch_up_queues(registry: &QueueRegistry) -> Result<(), ApiError> {
    try_join_all(registry.all().iter().map(catch_up)).await.map(drop)
}

/// Waits until the workflows have no work left, and returns whether they had any.
async fn settle_workflows(router: &Router) -> Result<bool, ApiError> {
    let (workflows, deadline) = (Workflows::of(router), Instant::now() + BUSY_TIME_MAX);
    let mut had_work = false;
    while !workflows.is_idle().await? && Instant::now() < deadline {
        had_work = true;
        tokio::time::sleep(BUSY_POLL).await;
    }
    Ok(had_work)
}

/// Makes a queue process its timers and expiries now. Its own timer would do that too, but possibly after the
/// client's next request.
async fn catch_up(queue: &QueueHandle) -> Result<(), ApiError> {
    queue.post(vec![Op::Tell(Command::Tick)]).map_err(|_| busy())?;
    let deadline = Instant::now() + BUSY_TIME_MAX;
    let is_busy = |queue: &Queue, now: Now| queue.is_loading() || queue.is_trimming_history(now.wall);
    while queue.read(is_busy).await? && Instant::now() < deadline {
        tokio::time::sleep(BUSY_POLL).await;
    }
    // Lists are read from the store, so wait until the changes are committed.
    queue.ask::<u64>(Op::Flush).await.map(drop)
}
