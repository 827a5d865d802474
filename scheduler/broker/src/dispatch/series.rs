//! Answers the requests about the history, and annotates it with the changes that operators make.

use windlass_core::access::Grant;
use windlass_core::id::QueueName;
use windlass_core::requests::{ApiError, BulkAct, QueueStatus, Request, SeriesQuery, SeriesView};
use windlass_core::series::MINUTE_MS;

use super::DispatcherParts;
use crate::queue::{no_queue, unwritten};

/// The shortest history from which the growth of a queue is estimated, in milliseconds.
const GROWTH_SPAN_MS_MIN: u64 = 15_000;

impl DispatcherParts {
    pub(super) async fn series(&self, grant: &Grant, query: SeriesQuery) -> Result<SeriesView, ApiError> {
        self.history
            .series
            .query(&self.writer, query, grant, self.history.started_at, self.clock.now().wall)
            .await
    }

    /// Adds a user's annotation, and returns when it is durable.
    pub(super) async fn annotate(&self, text: &str) -> Result<(), ApiError> {
        let (series, now) = (&self.history.series, self.clock.now());
        series.annotate(now, text)?;
        series.write(&self.writer, self.registry.horizon().limit(now.wall)).await.map_err(unwritten)
    }

    pub(super) async fn queue_status(
        &self,
        grant: &Grant,
        name: &QueueName,
    ) -> Result<QueueStatus, ApiError> {
        let queue = self.views_of(vec![self.queue(name)?]).await?.pop().ok_or_else(|| no_queue(name))?;
        let query =
            SeriesQuery { queue: Some(name.clone()), range_ms: Some(MINUTE_MS), ..SeriesQuery::default() };
        let minute = self.series(grant, query).await?;
        let ready = queue.ready();
        let growth_per_minute = minute.points.first().and_then(|first| {
            // A point has the average of its interval.
            let span_ms = self.clock.now().wall.since_ms(first.at.plus_ms(minute.step_ms / 2));
            (span_ms >= GROWTH_SPAN_MS_MIN)
                .then(|| (ready as f64 - first.ready as f64) * MINUTE_MS as f64 / span_ms as f64)
        });
        Ok(QueueStatus { queue, waits_because: self.why_oldest_waits(name).await, growth_per_minute })
    }
}

/// Returns the queue and the text of the annotation for a request that may explain a change in the charts.
pub(super) fn annotation_for(request: &Request) -> Option<(Option<QueueName>, String)> {
    let (queue, text) = match request {
        Request::StartBulk(spec) if !spec.dry_run => {
            let text = match spec.act {
                BulkAct::Retry => "a bulk retry was started",
                BulkAct::Cancel => "a bulk cancellation was started",
                BulkAct::Delete => "a bulk deletion was started",
            };
            return Some((None, text.to_owned()));
        }
        Request::PauseQueue(it) => (&it.queue, "queue {queue} was paused"),
        Request::ResumeQueue(it) => (&it.queue, "queue {queue} was resumed"),
        Request::PurgeQueue(it) => (&it.queue, "queue {queue} was purged"),
        Request::RetryDead(it) => (&it.queue, "queue {queue} had its dead jobs retried"),
        Request::SetKindLimits(it) => (&it.queue, "queue {queue} got new limits"),
        Request::ChangeGroupLimits(it) => (&it.queue, "queue {queue} got new limits"),
        Request::ChangeQueueSettings(it) => {
            let change = &it.change;
            let text = match change.paused {
                // Applications repeat their declaration at each start.
                _ if change.as_declaration => return None,
                Some(Some(true)) => "queue {queue} was paused",
                Some(_) => "queue {queue} was resumed",
                None if change.at_once.is_some() || change.rate.is_some() => "queue {queue} got new limits",
                None => return None,
            };
            (&it.queue, text)
        }
        _ => return None,
    };
    Some((Some(queue.clone()), text.replace("{queue}", &queue.to_string())))
}
