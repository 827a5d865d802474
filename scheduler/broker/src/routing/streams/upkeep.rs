//! Keeps streams within their limits, removes the records of deleted streams, and starts the feeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use windlass_core::access::Grant;
use windlass_core::horizon::is_misdated;
use windlass_core::id::QueueName;
use windlass_core::requests::{ApiError, StreamLimits};
use windlass_core::routing::StreamRecord;
use windlass_core::store::Write;
use windlass_core::stream::{
    Bounds, LateReaders, Reader, StreamNo, StreamRetention, Trim, endangered_below, expired, is_over_limits,
    leftovers,
};
use windlass_core::time::Timestamp;

use super::feeds::feed;
use crate::background::Next;
use crate::queue::unwritten;
use crate::routing::Router;

/// The interval at which the limits are checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// The number of different offsets at which the slowest readers of a stream are checked.
const WATCHED_OFFSETS_MAX: usize = 8;

#[derive(Default)]
struct Upkeep {
    /// The tasks of the feeds by number, including those that are about to end.
    feeds: BTreeMap<u64, JoinHandle<()>>,
    /// The streams and the last number at the last complete sweep.
    swept: (Vec<StreamNo>, StreamNo),
    /// Whether some stored position may belong to a feed that has ended.
    may_have_stale_positions: bool,
}

/// Starts the task, which runs until the router is dropped.
pub(in crate::routing) fn keep_streams(router: &Router) {
    let mut upkeep = Upkeep { may_have_stale_positions: true, ..Upkeep::default() };
    router.repeat("delete old messages of streams", async move |router| {
        if upkeep.round(&router).await? {
            return Ok(Next::Now);
        }
        let streams = Arc::clone(&router.inner.streams);
        Ok(Next::after(tokio::time::timeout(INTERVAL, async move { streams.changed.notified().await })))
    });
}

impl Upkeep {
    /// Does one step for each stream, so that a large deletion does not delay the others. Returns whether
    /// there may be more to do.
    async fn round(&mut self, router: &Router) -> Result<bool, ApiError> {
        self.start_feeds(router);
        let now = router.registry().horizon().limit(router.clock().now().wall);
        router.inner.streams.state().logs.expire_requests(now);
        let (records, last): (Vec<_>, _) = router.with_table(|table| {
            (table.streams().map(|(name, record)| (name.clone(), *record)).collect(), table.last_stream_no())
        });
        let mut live: Vec<_> = records.iter().map(|(_, record)| record.no).collect();
        live.sort_unstable();
        let mut outcomes =
            vec![self.delete_stale_positions(router, &live).await, self.sweep(router, live, last).await];
        let forgotten = router.inner.streams.state().logs.forgotten_requests();
        outcomes.push(router.delete_records(&forgotten).await.map(|()| !forgotten.is_empty()));
        if !records.is_empty() {
            // The first reader may come when the store cannot be written.
            outcomes.push(router.incarnation_base().await.map(|_| false));
        }
        for (name, StreamRecord { no, .. }) in records {
            // The limits may have changed during the steps of the other streams.
            let found = router.with_table(|table| {
                table.stream(&name).filter(|it| it.no == no).and(table.stream_retention(&name))
            });
            let Some(mut retention) = found else { continue };
            if router.registry().horizon().hold.is_on() {
                (retention.limits.max_age_ms, retention.chosen.max_age_ms) = (None, None);
            }
            outcomes.push(router.trim(no, retention).await);
            outcomes.push(router.watch_readers(&name, no, retention).await.map(|()| false));
        }
        // An error of one stream must not slow down the deletions of the others.
        if outcomes.contains(&Ok(true)) {
            return Ok(true);
        }
        outcomes.into_iter().find(Result::is_err).unwrap_or(Ok(false))
    }

    fn start_feeds(&mut self, router: &Router) {
        let before = self.feeds.len();
        self.feeds.retain(|_, task| !task.is_finished());
        self.may_have_stale_positions |= self.feeds.len() < before;
        for (queue, subscription) in router.state().table.feeds() {
            let start = || feed(router, queue.clone(), subscription.no);
            self.feeds.entry(subscription.no).or_insert_with(start);
        }
    }

    async fn delete_stale_positions(&mut self, router: &Router, live: &[StreamNo]) -> Result<bool, ApiError> {
        if !std::mem::take(&mut self.may_have_stale_positions) {
            return Ok(false);
        }
        let mut writes = Vec::new();
        for stream in live.iter().copied() {
            let logs = &mut router.inner.streams.state().logs;
            let is_stale =
                |reader: &Reader| matches!(reader, Reader::Feed(no) if !self.feeds.contains_key(no));
            let stale: Vec<_> =
                logs.positions(stream).map(|(reader, _)| reader.clone()).filter(is_stale).collect();
            for reader in stale {
                writes.push(reader.write(stream, None));
                logs.set_position(stream, reader, None);
            }
            if let Some(readers) = logs.readers_mut(stream) {
                readers.holds.retain(|no, _| self.feeds.contains_key(no));
            }
        }
        router.delete_records(&writes).await.map(|()| false)
    }

    /// Deletes some records of deleted streams. A batch that was in flight when its stream was deleted can
    /// leave records behind, which the next start removes.
    async fn sweep(
        &mut self,
        router: &Router,
        live: Vec<StreamNo>,
        last: StreamNo,
    ) -> Result<bool, ApiError> {
        let now = (live, last);
        if now == self.swept {
            return Ok(false);
        }
        let live = now.0.clone();
        let writes = router.scan(move |store| leftovers(store, &live, last)).await?;
        if writes.is_empty() {
            self.swept = now;
        }
        router.delete_records(&writes).await.map(|()| !writes.is_empty())
    }
}

impl Router {
    /// Returns the number of messages in the streams whose oldest one is beyond their age limit.
    pub(crate) fn messages_at_risk(&self, now: Timestamp) -> u64 {
        let records: Vec<_> = self.with_table(|table| table.streams().map(|(_, record)| *record).collect());
        let at_risk = |record: StreamRecord| {
            self.inner
                .streams
                .bounds(record.no)
                .ok()
                .filter(|bounds| is_over_limits(*bounds, record.limits, now))
        };
        records.into_iter().filter_map(at_risk).map(|bounds| bounds.messages()).sum()
    }

    /// Deletes some of the chunks that exceed a stream's limits. Returns whether more of them remain.
    async fn trim(&self, no: StreamNo, mut retention: StreamRetention) -> Result<bool, ApiError> {
        let (now, streams, limits) = (self.clock().now().wall, &self.inner.streams, retention.limits);
        let may_be_over = |bounds: &Bounds| {
            is_over_limits(*bounds, limits, now)
                || limits.max_age_ms.is_some() && is_misdated(bounds.first.at, now)
        };
        let set_full = |is_full| {
            streams.state().logs.readers_mut(no).into_iter().for_each(|readers| readers.is_full = is_full);
        };
        let needed_from = || streams.with_logs(|logs| logs.needed_from(no));
        let Some(bounds) = streams.bounds(no).ok().filter(may_be_over) else {
            set_full(false);
            return Ok(false);
        };
        retention.needed_from = needed_from();
        let Trim { first, mut writes, is_full } =
            self.scan(move |store| expired(store, (no, bounds), retention, now)).await?;
        if needed_from() < retention.needed_from.min(first.offset) {
            // A queue has subscribed or moved back during the scan.
            return Ok(true);
        }
        is_full.into_iter().for_each(set_full);
        streams.state().logs.hide_before(no, first);
        streams.state().logs.keep_requests(&mut writes);
        self.delete_records(&writes).await?;
        Ok(is_full.is_none())
    }

    /// Deletes the consumers that have expired, and finds the readers that are close to a limit.
    async fn watch_readers(
        &self,
        name: &QueueName,
        no: StreamNo,
        retention: StreamRetention,
    ) -> Result<(), ApiError> {
        let (now, streams) = (self.clock().now().wall, &self.inner.streams);
        let expiry_ms = self.with_table(|table| table.options(name).consumer_expiry_ms);
        let expiry_ms = expiry_ms.filter(|_| !self.registry().horizon().hold.is_on());
        let deletions: Vec<_> = {
            let logs = &mut streams.state().logs;
            let delete = |(consumer, offset): (String, u64)| {
                tracing::warn!(stream = %name, consumer, offset, "a consumer has expired; `stream seek` restores it");
                self.submit_in_order(Reader::Consumer(consumer).write(no, None))
            };
            logs.expire_consumers(no, expiry_ms, now).into_iter().map(delete).collect()
        };
        futures_util::future::try_join_all(deletions).await?;
        let late = LateReaders {
            consumers: self.late_below((name, no), retention.limits, false).await?,
            queues: self.late_below((name, no), retention.chosen, true).await?,
            filling: self.late_below((name, no), retention.refusing(), true).await?,
        };
        streams.state().logs.readers_mut(no).into_iter().for_each(|readers| readers.late = late);
        Ok(())
    }

    /// Returns the offset below which the subscribed queues, or else the consumers, are close to `limits`.
    async fn late_below(
        &self,
        (name, no): (&QueueName, StreamNo),
        limits: StreamLimits,
        is_queue: bool,
    ) -> Result<u64, ApiError> {
        let now = self.clock().now().wall;
        let is_at_risk = |bounds: &_| is_over_limits(*bounds, limits.halved(), now);
        let Some(bounds) = self.inner.streams.bounds(no).ok().filter(is_at_risk) else { return Ok(0) };
        let readers = self.describe_stream(&Grant::ALL, name).unwrap_or_default().consumers;
        let behind = readers.iter().filter(|it| it.lag > 0 && it.is_queue == is_queue);
        let mut offsets: Vec<_> = behind.map(|it| it.offset.max(bounds.first.offset)).collect();
        offsets.dedup();
        offsets.truncate(WATCHED_OFFSETS_MAX);
        if offsets.is_empty() {
            return Ok(0);
        }
        self.scan(move |store| endangered_below(store, (no, bounds), (limits, now), &offsets)).await
    }

    /// Commits deletions, also when the disk is nearly full.
    async fn delete_records(&self, writes: &[Write]) -> Result<(), ApiError> {
        if writes.is_empty() {
            Ok(())
        } else {
            self.inner.writer.write_when_space(writes).await.map_err(unwritten)
        }
    }
}
