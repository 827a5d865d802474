//! Handles `INFO`, which reports the node's statistics in Faktory's format.
//!
//! The totals are those of the namespace `default` since the server's start.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use windlass_core::job::JobState;
use windlass_core::requests::QueueView;
use windlass_core::workers::ids::is_faktory;

use crate::reply::{CommandError, FaktoryReply};
use crate::shared_state::FaktoryState;

/// The Faktory version that this server reports to clients for their compatibility checks. It is not the
/// version of Windlass.
const FAKTORY_VERSION: &str = "1.9.4";
/// The number of queues whose counts are read concurrently.
const CONCURRENT_READS: usize = 512;

impl FaktoryState {
    /// Returns the numbers of processed and of failed jobs since the server started.
    pub(super) fn totals(&self) -> (u64, u64) {
        let mut failed = self.state().discarded;
        let mut succeeded = 0;
        for queue in self.registry().all() {
            failed += queue.figures().failed.load(Ordering::Relaxed);
            succeeded += queue.figures().succeeded.load(Ordering::Relaxed);
        }
        (succeeded + failed, failed)
    }

    /// Handles `INFO`.
    pub(super) async fn info(&self) -> Result<FaktoryReply, CommandError> {
        let queues = self.registry().all();
        let mut views: Vec<QueueView> = Vec::with_capacity(queues.len());
        for some in queues.chunks(CONCURRENT_READS) {
            for view in join_all(some.iter().map(|queue| queue.view(self.now()))).await {
                views.push(view?.0);
            }
        }
        let count = |state| views.iter().filter_map(|view| view.counts.get(&state)).sum::<u64>();
        let [scheduled, retries, dead, working] =
            [JobState::Scheduled, JobState::Retrying, JobState::Dead, JobState::Running].map(count);
        let now = self.now().wall;
        let (processed, failures) = self.totals();
        let used_memory_mb = windlass_support::system::resident_bytes() / (1 << 20);
        let (reserved, workers) = self
            .workers()
            .read(|workers| (workers.reservation_count(), workers.present().filter(is_faktory).count()));
        let state = self.state();
        let mut queues = Map::new();
        for view in &views {
            let size = view.ready();
            if size > 0 || !state.hidden.contains(&view.name) {
                queues.insert(view.name.to_string(), json!(size));
            }
        }
        let task = |size: u64| json!({ "size": size, "enqueued": 0, "cycles": 0, "wall_time_sec": 0 });
        let figures = json!({
            "now": now.to_rfc3339(),
            "server_utc_time": now.to_utc().map_or_else(String::new, |at| at.format("%H:%M:%S UTC").to_string()),
            "faktory": {
                "queues": queues,
                "sets": { "scheduled": scheduled, "retries": retries, "dead": dead, "working": working },
                "tasks": {
                    "Scheduled": task(scheduled),
                    "Retries": task(retries),
                    "Dead": task(dead),
                    "Busy": { "size": reserved, "reaped": 0 },
                    "Workers": { "size": workers, "reaped": 0 },
                },
                "total_failures": failures.saturating_sub(state.flushed.1),
                "total_processed": processed.saturating_sub(state.flushed.0),
                "total_enqueued": queues.values().filter_map(Value::as_u64).sum::<u64>(),
                "total_queues": queues.len(),
            },
            "server": {
                "description": concat!("Windlass ", env!("CARGO_PKG_VERSION")),
                "faktory_version": FAKTORY_VERSION,
                "uptime": now.since_ms(self.inner.started_at).div_ceil(1_000),
                "connections": self.connections(),
                "command_count": state.commands,
                "used_memory_mb": used_memory_mb,
            },
        });
        Ok(FaktoryReply::Bulk(figures.to_string()))
    }
}
