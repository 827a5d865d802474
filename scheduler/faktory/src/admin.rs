//! Handles the `QUEUE` and `FLUSH` commands.

use windlass_broker::queue::{Act, QueueHandle};
use windlass_core::job::JobState;
use windlass_core::queue::Queue;
use windlass_core::requests::ApiError;
use windlass_core::wire::Verdict;
use windlass_core::workers::Workers;

use crate::json::JsonObject;
use crate::pushed_job::queue_name;
use crate::reply::{CommandError, FaktoryReply};
use crate::shared_state::FaktoryState;

impl FaktoryState {
    /// Handles `QUEUE SUBCOMMAND name…`.
    pub(super) async fn queue_command(&self, text: &str) -> Result<FaktoryReply, CommandError> {
        let mut words = text.split_whitespace();
        let what = words.next().unwrap_or_default().to_ascii_uppercase();
        let names: Vec<&str> = words.collect();
        if !matches!(what.as_str(), "PAUSE" | "RESUME" | "REMOVE" | "LATENCY") {
            return Err(format!("no such QUEUE subcommand: {what}").into());
        }
        if names.is_empty() {
            return Err(format!("QUEUE {what} needs the name of a queue").into());
        }
        if what == "LATENCY" {
            return self.latency(&names).await;
        }
        for queue in self.named(&names) {
            match what.as_str() {
                "PAUSE" => _ = queue.set_paused(true).await?,
                "RESUME" => _ = queue.set_paused(false).await?,
                _ => self.remove_queue(&queue).await?,
            }
        }
        Ok(FaktoryReply::Ok)
    }

    /// Returns the queues with these names. Unknown names are skipped, and `*` means all queues.
    fn named(&self, names: &[&str]) -> Vec<QueueHandle> {
        if names.contains(&"*") {
            return self.registry().all();
        }
        let find = |name: &&str| self.registry().find(&queue_name(name).ok()?);
        names.iter().filter_map(find).collect()
    }

    async fn latency(&self, names: &[&str]) -> Result<FaktoryReply, CommandError> {
        if names.contains(&"*") {
            return Err("QUEUE LATENCY does not support wildcards".into());
        }
        let mut out = JsonObject::new();
        for name in names {
            let queue = queue_name(name).ok().and_then(|name| self.registry().find(&name));
            let ms = match queue {
                Some(queue) => queue.read(Queue::snapshot).await?.oldest_wait_ms,
                None => 0,
            };
            out.raw(name, &format!("{}.{:03}", ms / 1_000, ms % 1_000));
        }
        Ok(FaktoryReply::Bulk(out.end()))
    }

    /// Deletes the ready jobs of a queue and hides the queue until it has a job again. Scheduled, retrying
    /// and dead jobs are kept.
    async fn remove_queue(&self, queue: &QueueHandle) -> Result<(), ApiError> {
        self.state().hidden.insert(queue.name().clone());
        self.registry().act_on_all(queue, Act::Delete, JobState::Ready, |_| true).await?;
        queue.set_paused(false).await.map(|_| ())
    }

    /// Handles `FLUSH`: deletes the ready, scheduled, retrying and dead jobs of every queue, and cancels the
    /// jobs that Faktory workers have reserved. Jobs that run on workers of other ports continue.
    pub(super) async fn flush(&self) -> Result<FaktoryReply, CommandError> {
        let totals = self.totals();
        self.state().flushed = totals;
        let mut failed = None;
        for held in self.workers().read(Workers::reservations) {
            let verdict = Verdict::Cancelled { reason: "FLUSH wiped everything".to_owned() };
            // If cancelling a job fails, the job stays reserved.
            failed = failed.or(self.report(held, verdict).await.err());
        }
        failed.map_or(Ok(()), Err)?;
        for queue in self.registry().all() {
            self.wipe(&queue).await?;
        }
        Ok(FaktoryReply::Ok)
    }

    async fn wipe(&self, queue: &QueueHandle) -> Result<(), ApiError> {
        for state in [JobState::Scheduled, JobState::Retrying, JobState::Dead] {
            self.registry().act_on_all(queue, Act::Delete, state, |_| true).await?;
        }
        self.remove_queue(queue).await
    }
}
