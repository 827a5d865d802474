//! Publishes events for ended jobs. A queue stores each event in the commit that ends the job, and the event
//! is deleted in the commit that publishes it. Each event is therefore published exactly once.

use std::sync::Arc;

use windlass_core::id::JobId;
use windlass_core::job::JobSpec;
use windlass_core::queue::Origin;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::transfer::{self, Announcement};

use super::{MessageFacts, Outgoing, Router};
use crate::background::Next;
use crate::dropped::DropReason;
use crate::queue::unwritten;

/// Maximum number of event records that are read at a time.
const RECORDS: usize = 64;

impl Router {
    /// Publishes some of the events that queues have stored, starting with any from before the restart.
    pub(super) async fn publish_events(self) -> Result<Next, ApiError> {
        if self.publish_next().await? {
            return Ok(Next::Now);
        }
        let notices = Arc::clone(self.registry().notices());
        Ok(Next::after(async move { notices.announced.notified().await }))
    }

    /// Publishes the next batch of stored events. Returns `false` if there were none.
    async fn publish_next(&self) -> Result<bool, ApiError> {
        let failed = |error: String| ApiError::new(ErrorCode::StoreFailed, error);
        let reading = self.inner.writer.read(|store| Ok(transfer::announced(store, RECORDS)));
        let found = reading.await.map_err(|error| failed(error.to_string()))?;
        let found = found.map_err(|error| failed(error.to_string()))?;
        if let Some(writes) = found.iter().find_map(Announcement::split) {
            self.inner.writer.write(writes, true).await.map_err(unwritten)?;
            return Ok(true);
        }
        let (mut events, mut published) = (Outgoing::default(), Vec::new());
        for announcement in &found {
            let mut count = 0;
            while !events.is_full()
                && let Some(message) = announcement.messages.get(count)
            {
                self.add_event(message.clone(), &mut events);
                count += 1;
            }
            published.push(announcement.after_publishing(count));
            if events.is_full() {
                break;
            }
        }
        if published.is_empty() {
            return Ok(false);
        }
        self.publish_and_wait(Origin::Event, events, published).await?;
        Ok(true)
    }

    fn add_event(&self, mut event: JobSpec, events: &mut Outgoing) {
        let now = self.inner.clock.now().wall;
        event.id = Some(JobId::v7(now, self.inner.rng.u128()));
        let (exchange, routing_key) = event.destination().unwrap_or_default();
        // Drop an invalid event. A queue would refuse it on every retry, which would block all later events.
        if let Err(error) = event.validate(now) {
            let detail = format_args!("event {routing_key:?}: {}", error.0);
            return self.dropped().record(DropReason::Invalid, 1, detail);
        }
        let targets =
            MessageFacts::of(&event, |facts| self.route_from_server(exchange, &[routing_key], facts));
        let targets = targets.unwrap_or_default();
        if targets.is_empty() {
            return self.count_unrouted(exchange, routing_key);
        }
        let (copies, streams) =
            (self.copies(&event, &targets.queues), self.streams_that_fit(&event, &targets));
        events.add_with_streams(event, copies, (&streams, None));
    }
}
