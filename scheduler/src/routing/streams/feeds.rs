//! Turns the messages of a stream into the jobs of a subscribed queue. The jobs and the new position are
//! committed together, so each message becomes one job, also across crashes.

use std::sync::Arc;
use std::time::Duration;

use windlass_core::id::QueueName;
use windlass_core::job::dead_letter;
use windlass_core::limits::{CHUNK_JOBS_MAX, STREAM_FED_JOBS_MAX, STREAM_PAGE_BYTES_MAX};
use windlass_core::queue::{Length, Origin};
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::routing::{Feed, QueueSettings};
use windlass_core::store::Room;
use windlass_core::stream::{PageSize, Position, Reader, Selection};
use windlass_core::transfer::JobCopy;

use super::{Found, StreamCursor};
use crate::background::Next;
use crate::dropped::DropReason;
use crate::queue::QueueHandle;
use crate::routing::{Outgoing, Recipient, Router};

/// How long a feed waits for a matching message before it stores how far it has read.
const WAIT: Duration = Duration::from_secs(1);
/// The interval at which a full queue is checked for room.
const FULL_PAUSE: Duration = Duration::from_millis(50);
/// The most that a queue without ready jobs gets at a time while the store refuses new work.
const LOW_ROOM_PAGE: PageSize = PageSize { messages: 100, bytes: 256 * 1024 };

/// A subscription with its queue, as they are at one moment.
struct Subscribed {
    feed: Feed,
    queue: QueueHandle,
    settings: QueueSettings,
}

/// Starts to feed a queue until its subscription with this number ends.
pub(super) fn feed(router: &Router, queue: QueueName, no: u64) -> tokio::task::JoinHandle<()> {
    router.repeat(&format!("feed queue {queue} from its stream"), async move |router| {
        let Some(subscribed) = router.subscribed(&queue, no) else { return Ok(Next::Never) };
        match router.feed_page(subscribed).await {
            // The stream or the queue is being deleted.
            Err(error) if error.code == ErrorCode::NotFound => Ok(Next::after(tokio::time::sleep(WAIT))),
            result => result.map(|()| Next::Now),
        }
    })
}

impl Subscribed {
    /// Returns how many messages to read, given the number of waiting jobs.
    fn room(&self, waiting: u64) -> usize {
        let page = STREAM_FED_JOBS_MAX.saturating_sub(waiting).min(CHUNK_JOBS_MAX as u64);
        let own_limit = self.queue.limited_length().and_then(|length| length.max_length);
        let declared_room =
            self.settings.max_length.map(|max| max.saturating_sub(self.queue.figures().waiting().jobs));
        let rooms = [own_limit.map(|max| max.saturating_sub(waiting)), declared_room];
        rooms.into_iter().flatten().fold(page, u64::min) as usize
    }

    /// Returns whether these messages would exceed the queue's limits in bytes. A feed waits instead of
    /// making the queue drop or refuse jobs.
    fn exceeds_bytes(&self, new: Length) -> bool {
        let own = self.queue.limited_length().map(|length| (length.max_bytes, length.bytes));
        let declared = (self.settings.max_length_bytes, self.queue.figures().waiting().bytes);
        // A message that alone exceeds a limit goes into the empty queue, because it would otherwise block
        // the subscription for ever.
        let exceeds = |(max, used): (Option<u64>, u64)| {
            max.is_some_and(|max| max == 0 || used + new.bytes > max && (used > 0 || new.jobs > 1))
        };
        own.into_iter().chain([declared]).any(exceeds)
    }
}

impl Router {
    fn subscribed(&self, name: &QueueName, no: u64) -> Option<Subscribed> {
        let state = self.state();
        let feed = state.table.feed(name).filter(|feed| feed.no == no)?.clone();
        let settings = state.table.queue(name)?.settings.clone();
        Some(Subscribed { feed, queue: state.handles.get(name)?.clone(), settings })
    }

    async fn feed_page(&self, before: Subscribed) -> Result<(), ApiError> {
        let Feed { no, stream, start, .. } = before.feed;
        let waiting = before.queue.length().await?.length;
        let (room, bytes) = match self.room() {
            Room::Ample => (before.room(waiting), STREAM_PAGE_BYTES_MAX),
            // The stream's own messages may fill the quota, and no worker could free that space.
            Room::Low if before.queue.figures().waiting().jobs == 0 => {
                (before.room(waiting).min(LOW_ROOM_PAGE.messages), LOW_ROOM_PAGE.bytes)
            }
            _ => (0, 0),
        };
        // The pause also keeps a nearly full queue from getting many small pages.
        if room == 0 || waiting + CHUNK_JOBS_MAX as u64 > STREAM_FED_JOBS_MAX {
            tokio::time::sleep(FULL_PAUSE).await;
        }
        if room == 0 {
            return Ok(());
        }
        let (reader, streams) = (Reader::Feed(no), &self.inner.streams);
        let position = streams.state().logs.position(stream, &reader).unwrap_or(Position::at(start));
        let selection = Arc::new(Selection::new(&before.feed.topics, before.feed.filter.clone()));
        let size = PageSize { messages: room, bytes };
        let found =
            self.read_stream(StreamCursor { stream, offset: position.offset, selection, size }, WAIT).await?;
        // The subscription may have changed during the wait.
        let now = self.subscribed(before.queue.name(), no).filter(|now| now.feed == before.feed);
        let Some(subscribed) = now.filter(|_| found.next > position.offset) else { return Ok(()) };
        let first = position.offset + found.missed;
        let (jobs, next) = self.jobs_of(&subscribed, found);
        if next == position.offset {
            tokio::time::sleep(FULL_PAUSE).await;
            return Ok(());
        }
        let position = position.moved(next, first, self.clock().now().wall);
        self.publish_and_wait(Origin::Stream, jobs, vec![reader.write(stream, Some(position))]).await?;
        streams.state().logs.set_position(stream, reader, Some(position));
        Ok(())
    }

    /// Returns the jobs for as many messages as the queue has room for, and the offset at which to go on.
    fn jobs_of(&self, to: &Subscribed, found: Found) -> (Outgoing, u64) {
        let (now, mut jobs) = (self.clock().now().wall, Outgoing::default());
        for entry in found.entries {
            let (offset, job) = (entry.offset, entry.into_job());
            // A dead letter that the queue has sent to its own stream would otherwise circle for ever.
            if dead_letter::is_cycle(&job, to.queue.name()) {
                let detail = format_args!("queue {}, offset {offset} of its stream", to.queue.name());
                self.dropped().record(DropReason::DeadLetterCycle, 1, detail);
                continue;
            }
            if to.exceeds_bytes(jobs.length_for(to.queue.name()) + Length::of(&job)) {
                return (jobs, offset);
            }
            let copy = JobCopy::new(&job, |copy| to.settings.apply(copy, now));
            jobs.add(job, [Recipient::of(to.queue.clone(), copy)]);
        }
        (jobs, found.next)
    }
}
