//! Turns the messages of a stream into the jobs of a subscribed queue. The jobs and the new position are
//! committed together, so each message becomes one job, also across crashes.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use windlass_core::id::QueueName;
use windlass_core::job::dead_letter;
use windlass_core::queue::{Length, Origin, Queue};
use windlass_core::requests::{ApiError, ErrorCode, StreamStart};
use windlass_core::routing::{Change, Feed, QueueSettings, Topology};
use windlass_core::stream::{Entry, FeedRoom, Position, Reader, Selection, StallReason};
use windlass_core::transfer::JobCopy;

use super::{Lane, MemoryWait, StreamCursor};
use crate::background::Next;
use crate::dropped::DropReason;
use crate::queue::{QueueHandle, unwritten};
use crate::routing::{Outgoing, Recipient, Router, RoutingError};

/// How long a feed waits for a message before it checks that its subscription still exists. It is also the
/// interval at which a feed that finds no match stores its position.
const WAIT: Duration = Duration::from_secs(1);
/// The first pause of a feed whose queue has no room. It doubles up to [`WAIT`].
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// A feed pauses after a page with room for fewer messages, so that a nearly full queue does not get many.
const SMALL_PAGE: usize = 100;

/// A subscription with its queue, as they are at one moment.
struct FeedSnapshot {
    feed: Feed,
    queue: QueueHandle,
    settings: QueueSettings,
}

/// The state that a feed's task keeps between pages.
#[derive(Default)]
struct Feeder {
    pause: Duration,
    /// Whether the workers had nothing to run at the last look.
    was_starved: bool,
    /// Since when the position in memory has been ahead of the stored one.
    unstored_since: Option<Instant>,
}

/// Starts to feed a queue until its subscription with this number ends.
pub(super) fn feed(router: &Router, queue: QueueName, no: u64) -> tokio::task::JoinHandle<()> {
    let mut feeder = Feeder::default();
    router.repeat(&format!("feed queue {queue} from its stream"), async move |router| {
        let Some(FeedSnapshot { feed, .. }) = router.subscribed(&queue, no) else { return Ok(Next::Never) };
        match feeder.step(&router, &queue, &feed).await {
            // The stream or the queue is being deleted, or the queue is busy.
            Err(error) if matches!(error.code, ErrorCode::NotFound | ErrorCode::Busy) => {
                Ok(Next::after(sleep(WAIT)))
            }
            Ok(()) if !feeder.pause.is_zero() => Ok(Next::after(sleep(feeder.pause))),
            result => result.map(|()| Next::Now),
        }
    })
}

impl Feeder {
    async fn step(&mut self, router: &Router, queue: &QueueName, feed: &Feed) -> Result<(), ApiError> {
        let (&Feed { no, stream, .. }, streams) = (feed, &router.inner.streams);
        let position = streams.state().logs.feed_position(feed);
        if self.unstored_since.take_if(|since| since.elapsed() >= WAIT).is_some() {
            let write = Reader::Feed(no).write(stream, Some(position));
            router.inner.writer.write(vec![write], true).await.map_err(unwritten)?;
        }
        let Ok(arrived) = timeout(WAIT, router.await_messages(stream, position.offset)).await else {
            return Ok(());
        };
        arrived?;
        // The subscription and the limits may have changed during the wait.
        let Some(subscribed) = router.subscribed(queue, no).filter(|now| now.feed.start == feed.start) else {
            return Ok(());
        };
        let hold = self.feed_page(router, &subscribed, position).await?;
        self.pause = hold.map_or(Duration::ZERO, |_| (self.pause * 2).clamp(PAUSE_MIN, WAIT));
        let now = router.clock().now().wall;
        if let Some(readers) = streams.state().logs.readers_mut(stream) {
            let since = readers.holds.remove(&no).map_or(now, |(_, since)| since);
            readers.holds.extend(hold.map(|hold| (no, (hold, since))));
        }
        Ok(())
    }

    /// Enqueues the next page, or returns why that must wait.
    async fn feed_page(
        &mut self,
        router: &Router,
        to: &FeedSnapshot,
        position: Position,
    ) -> Result<Option<StallReason>, ApiError> {
        let (&Feed { no, stream, .. }, quota) = (&to.feed, router.inner.writer.quota());
        let mut load = to.queue.read(Queue::load).await?;
        // A worker also finds nothing for a moment while the queue loads jobs from the store.
        load.is_starved &= std::mem::replace(&mut self.was_starved, load.is_starved);
        let declared = [to.settings.max_length, to.settings.max_length_bytes];
        let room = FeedRoom {
            load,
            declared,
            room: router.room(),
            quota: quota.limit().map(|max| (quota.bytes(), max)),
        };
        let size = match room.page() {
            Ok(size) => size,
            Err(hold) => return Ok(Some(hold)),
        };
        let selection = Arc::new(Selection::of_feed(to.queue.name(), &to.feed));
        let cursor = StreamCursor {
            stream,
            offset: position.offset,
            selection,
            size,
            lane: Lane::Feeds,
            wait: MemoryWait::Unlimited,
        };
        let found = router.read_stream(cursor).await?;
        if router.subscribed(to.queue.name(), no).is_none_or(|now| now.feed != to.feed) {
            return Ok(None);
        }
        let is_cut = found.entries.len() == size.messages && size.messages < SMALL_PAGE;
        let (jobs, left) = router.jobs_of(to, &room, found.entries);
        if left == Some(position.offset) {
            return Ok(Some(StallReason::Length));
        }
        let (next, first) = (left.unwrap_or(found.next), position.offset + found.missed);
        let position = position.moved(next, first, router.clock().now().wall);
        if jobs.is_empty() {
            self.unstored_since.get_or_insert_with(Instant::now);
        } else {
            router
                .publish_and_wait(Origin::Stream, jobs, vec![Reader::Feed(no).write(stream, Some(position))])
                .await?;
            self.unstored_since = None;
        }
        router.inner.streams.state().logs.set_position(stream, Reader::Feed(no), Some(position));
        drop(found.memory);
        if is_cut {
            sleep(PAUSE_MIN).await;
        }
        Ok(None)
    }
}

impl Router {
    /// Adjusts the start of a subscription so that it repeats no message that a binding of its queue
    /// delivers. The caller must hold the lock for changes.
    pub(in crate::routing) async fn with_exact_start(&self, change: Change) -> Result<Change, ApiError> {
        let Change::FeedQueue(wanted, (stream, Range { mut start, end })) = change else { return Ok(change) };
        let first_marked = {
            let state = self.state();
            let logs = &mut self.inner.streams.state().logs;
            match state.table.feed(&wanted.queue) {
                Some(feed) if start >= logs.feed_position(feed).offset => {
                    // The feed notices a gap only when it reads, and would start after this one.
                    let (position, first) =
                        (logs.feed_position(feed), logs.bounds(feed.stream).unwrap_or_default().first.offset);
                    if position.offset < first {
                        let (reader, position) =
                            (Reader::Feed(feed.no), position.moved(first, first, self.clock().now().wall));
                        // The count is stored again with the next page, so a failure may be ignored.
                        drop(self.submit_in_order(reader.write(feed.stream, Some(position))));
                        logs.set_position(feed.stream, reader, Some(position));
                    }
                    return Ok(Change::AdvanceFeed(wanted, (stream, start)));
                }
                Some(_) => return Ok(Change::FeedQueue(wanted, (stream, start..end))),
                None => logs.expect_feed(&state.table, &wanted.queue, stream),
            }
        };
        if wanted.from == StreamStart::Next && start < first_marked {
            // The messages in flight may be refused, or wait for space.
            _ = timeout(WAIT, self.await_messages(stream, first_marked - 1)).await;
            start = self.inner.streams.bounds(stream)?.end.offset.min(first_marked);
        }
        Ok(Change::FeedQueue(wanted, (stream, start..end)))
    }

    /// Logs that the unread messages of a subscription are no longer selected as they were `before`.
    pub(in crate::routing) fn note_new_selection(&self, table: &Topology, queue: &QueueName, before: &Feed) {
        let is_changed = |it: &&Feed| it.topics != before.topics || it.filter != before.filter;
        let Some(feed) = table.feed(queue).filter(is_changed) else { return };
        let logs = &self.inner.streams.state().logs;
        if let Some(lag @ 1..) = table.lag_of(queue, logs) {
            let (offset, old_filter) = (logs.feed_position(feed).offset, before.filter.text());
            tracing::warn!(%queue, lag, offset, old_topics = ?before.topics, old_filter,
                "a subscription has new topics or a new filter; its unread messages are skipped unless they match");
        }
    }

    /// Refuses to delete a queue as empty while messages wait for it in its stream.
    pub(in crate::routing) fn check_no_lag(&self, change: &Change) -> Result<(), RoutingError> {
        let Change::DeleteQueue(name, conditions) = change else { return Ok(()) };
        let lag = self.state().table.lag_of(name, &self.inner.streams.state().logs).unwrap_or(0);
        if lag > 0 && (conditions.if_empty || conditions.if_none_ready) {
            Err(RoutingError::NotEmpty(name.clone()))
        } else {
            Ok(())
        }
    }

    fn subscribed(&self, name: &QueueName, no: u64) -> Option<FeedSnapshot> {
        let state = self.state();
        let feed = state.table.feed(name).filter(|feed| feed.no == no)?.clone();
        let settings = state.table.queue(name)?.settings.clone();
        Some(FeedSnapshot { feed, queue: state.handles.get(name)?.clone(), settings })
    }

    /// Returns the jobs for as many messages as the queue has room for, and the offset of the first other
    /// one.
    fn jobs_of(&self, to: &FeedSnapshot, room: &FeedRoom, entries: Vec<Entry>) -> (Outgoing, Option<u64>) {
        let (now, mut jobs) = (self.clock().now().wall, Outgoing::default());
        for entry in entries {
            let (offset, mut job) = (entry.offset, entry.into_job());
            // Replayed messages arrive together, however far apart they were published, and their earlier
            // jobs may still hold the unique keys.
            if to.feed.replay_end.is_some_and(|end| offset < end) {
                job.set_unique(None);
            }
            // A dead letter that the queue has sent to its own stream would otherwise circle for ever.
            if dead_letter::is_cycle(&job, to.queue.name()) {
                let detail = format_args!("queue {}, offset {offset} of its stream", to.queue.name());
                self.dropped().record(DropReason::DeadLetterCycle, 1, detail);
                continue;
            }
            if room.exceeds_bytes(jobs.length_for(to.queue.name()) + Length::of(&job)) {
                return (jobs, Some(offset));
            }
            let is_amqp = job.meta().envelope.amqp_properties.is_some();
            let copy = JobCopy::new(&job, |copy| {
                // As through a binding, an AMQP priority counts only in a queue that is declared with them.
                if is_amqp && !to.settings.has_priorities() {
                    copy.priority = 0;
                }
                to.settings.apply(copy, now);
            });
            jobs.add(job, [Recipient::of(to.queue.clone(), copy)]);
        }
        (jobs, None)
    }
}
