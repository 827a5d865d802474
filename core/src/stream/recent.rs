//! Remembers the ids of recent requests, so that a stream does not append a repeated publish twice.
//!
//! A request that repeats an `Idempotency-Key` and its first topic with other payloads, kinds or another
//! number of messages gets 422. While the first request is still being stored, the answer is `busy`.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use litemap::LiteMap;

use super::append::{KeyPart, key_part};
use super::keys::{self, ChunkKey, each_chunk};
use super::retention::DELETES_MAX;
use super::{Bounds, StreamNo};
use crate::id::JobId;
use crate::limits::{STREAM_REQUEST_MEMORY_MS, STREAM_REQUESTS_MAX};
use crate::store::{ReadError, Store, Write, versioned};
use crate::time::Timestamp;

/// The number of offsets that recovery scans first. Each further scan covers twice as many older ones.
const FIRST_SPAN: u64 = 1_024;

/// The number of requests beyond the limit at which the lists are shortened, which visits all of them.
const SURPLUS_MAX: usize = 4_096;

/// A request, as one of its streams has received it.
pub(super) type RequestKey = (StreamNo, JobId);

/// Whether the messages of a known request have been committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestState {
    InFlight,
    Durable,
}

#[derive(Debug, Default)]
pub(super) struct RecentRequests {
    /// When each request was stored, or `None` while it is in flight.
    states: BTreeMap<RequestKey, Option<Timestamp>>,
    /// The durable requests of each stream, oldest first. Chosen and generated ids have separate lists.
    lists: BTreeMap<(StreamNo, bool), VecDeque<(Timestamp, JobId)>>,
    /// The total length of the lists.
    count: usize,
    chosen_ms: u64,
    /// For each stream, the time of the newest request that may have a record of its own.
    kept_until: LiteMap<StreamNo, Timestamp>,
    /// The keys of such records that are no longer needed.
    forgotten: Vec<Bytes>,
}

impl RecentRequests {
    pub(super) fn new(chosen_ms: u64) -> RecentRequests {
        RecentRequests { chosen_ms, ..RecentRequests::default() }
    }

    pub(super) fn state(&self, request: &RequestKey) -> Option<RequestState> {
        self.states.get(request).map(|at| at.map_or(RequestState::InFlight, |_| RequestState::Durable))
    }

    /// Returns the id of a recent request with this idempotency key.
    pub(super) fn with_key(&self, stream: StreamNo, key: &KeyPart, now: Timestamp) -> Option<JobId> {
        let [first, last] = [0, u8::MAX].map(|byte| {
            let mut bound = [byte; 16];
            bound[..key.len()].copy_from_slice(key);
            (stream, JobId(bound))
        });
        let mut known = self.states.range(first..=last).map(|((_, id), at)| (*id, *at));
        known.find(|(id, at)| at.is_none_or(|at| is_recent(at, *id, self.chosen_ms, now))).map(|(id, _)| id)
    }

    /// Returns the id by which a stream may know a request. The libraries send only the id that follows from
    /// an idempotency key, and the same message may have come with the key itself.
    pub(super) fn resolve(&self, (stream, id): RequestKey, now: Timestamp) -> JobId {
        id.time().is_none().then(|| self.with_key(stream, &key_part(id), now)).flatten().unwrap_or(id)
    }

    /// Records a request as in flight. Returns `false` if it is already known.
    pub(super) fn begin(&mut self, request: RequestKey, now: Timestamp) -> bool {
        let is_old =
            |at: &Option<Timestamp>| at.is_some_and(|at| !is_recent(at, request.1, self.chosen_ms, now));
        let is_new = self.states.get(&request).is_none_or(is_old);
        if is_new {
            self.states.insert(request, None);
        }
        is_new
    }

    pub(super) fn confirm(&mut self, (stream, id): RequestKey, at: Timestamp) {
        self.states.insert((stream, id), Some(at));
        self.lists.entry((stream, id.is_timed(at))).or_default().push_back((at, id));
        self.count += 1;
        if self.count > STREAM_REQUESTS_MAX + SURPLUS_MAX {
            self.shorten();
        }
    }

    pub(super) fn refuse(&mut self, request: &RequestKey) {
        self.states.remove(request);
    }

    /// Returns the record that replaces a deleted chunk, if its request has a chosen id and is still known.
    pub(super) fn keep(&mut self, ChunkKey { stream, at, request, .. }: ChunkKey) -> Option<Write> {
        let id =
            request.filter(|id| !id.is_timed(at) && self.states.get(&(stream, *id)) == Some(&Some(at)))?;
        self.kept_until.insert(stream, at);
        Some(Write::Put { key: keys::request(stream, at, id), value: Bytes::new() })
    }

    pub(super) fn take_forgotten(&mut self) -> Vec<Write> {
        let keys = self.forgotten.split_off(self.forgotten.len().saturating_sub(DELETES_MAX));
        self.forgotten.shrink_to(2 * self.forgotten.len());
        keys.into_iter().map(|key| Write::Delete { key }).collect()
    }

    /// Drops the requests that are too old.
    pub(super) fn expire(&mut self, now: Timestamp) {
        let chosen_ms = self.chosen_ms;
        self.drop_oldest(|list| list.front().is_some_and(|(at, id)| !is_recent(*at, *id, chosen_ms, now)));
    }

    /// Cuts the longest lists to the same length, so that a busy stream does not make a quiet one forget.
    fn shorten(&mut self) {
        let mut lengths: Vec<_> = self.lists.values().map(VecDeque::len).collect();
        lengths.sort_unstable();
        let (mut left, mut length_max) = (STREAM_REQUESTS_MAX, 0);
        for (done, length) in lengths.iter().enumerate() {
            length_max = left / (lengths.len() - done);
            left -= length_max.min(*length);
        }
        self.drop_oldest(|list| list.len() > length_max);
    }

    fn drop_oldest(&mut self, must_drop: impl Fn(&VecDeque<(Timestamp, JobId)>) -> bool) {
        self.lists.retain(|(stream, is_generated), list| {
            while must_drop(list)
                && let Some((at, id)) = list.pop_front()
            {
                self.count -= 1;
                if !is_generated && self.kept_until.get(stream).is_some_and(|until| at <= *until) {
                    self.forgotten.push(keys::request(*stream, at, id));
                }
                // The id may have been used again since.
                if self.states.get(&(*stream, id)) == Some(&Some(at)) {
                    self.states.remove(&(*stream, id));
                }
            }
            list.shrink_to(2 * list.len());
            if list.is_empty() && !is_generated {
                self.kept_until.remove(stream);
            }
            !list.is_empty()
        });
    }

    /// Adds the requests of a stream that have records of their own. Those that are too old expire as usual,
    /// which deletes their records.
    fn recover_kept(&mut self, store: &dyn Store, stream: StreamNo) -> Result<(), ReadError> {
        let prefix = keys::of_stream(keys::REQUESTS, stream);
        store.scan_keys(&prefix, &versioned::prefix_end(&prefix), &mut |key| {
            if let Some((at, id)) = keys::request_of(key) {
                self.kept_until.insert(stream, at);
                self.confirm((stream, id), at);
            }
            true
        })
    }

    /// Adds the recent requests of a stream from the keys of its chunks. The store scans only forwards, so
    /// this goes back from the end in growing steps.
    pub(super) fn recover(
        &mut self,
        store: &dyn Store,
        stream: StreamNo,
        bounds: Bounds,
        now: Timestamp,
    ) -> Result<(), ReadError> {
        self.recover_kept(store, stream)?;
        let (mut to, mut span, mut chunks) = (bounds.end.offset, FIRST_SPAN, 0);
        let is_in_reach = |at| now.since_ms(at) <= self.chosen_ms.max(STREAM_REQUEST_MEMORY_MS);
        let mut may_have_older = is_in_reach(bounds.end.at);
        let (mut outcome, mut found) = (Ok(()), Vec::new());
        while may_have_older && to > bounds.first.offset && chunks < STREAM_REQUESTS_MAX && outcome.is_ok() {
            let from = to.saturating_sub(span).max(bounds.first.offset);
            outcome = each_chunk(store, stream, from..to, |chunk| {
                chunks += 1;
                may_have_older &= is_in_reach(chunk.at);
                found.extend(
                    chunk
                        .request
                        .map(|id| (chunk.at, id))
                        .filter(|(at, id)| is_recent(*at, *id, self.chosen_ms, now)),
                );
                true
            });
            (to, span) = (from, span.saturating_mul(2));
        }
        found.sort_by_key(|(at, _)| *at);
        found.into_iter().for_each(|(at, id)| self.confirm((stream, id), at));
        outcome
    }
}

/// Whether a request is still recognised. A generated id is repeated only by the retries of its client.
fn is_recent(at: Timestamp, id: JobId, chosen_ms: u64, now: Timestamp) -> bool {
    now.since_ms(at) <= STREAM_REQUEST_MEMORY_MS.max(if id.is_timed(at) { 0 } else { chosen_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_of_a_kept_request_is_deleted_when_the_request_expires() {
        let (mut recent, at, id) = (RecentRequests::new(1 << 30), Timestamp(1), JobId([1; 16]));
        recent.confirm((1, id), at);
        let chunk = ChunkKey { stream: 1, last: 0, count: 1, at, end_bytes: 1, bytes: 1, request: Some(id) };
        let Some(Write::Put { key, .. }) = recent.keep(chunk) else { panic!("the request is not kept") };
        assert_eq!(keys::request_of(&key), Some((at, id)));
        recent.expire(at.plus_ms(1 << 30));
        assert_eq!(recent.take_forgotten(), []);
        recent.expire(at.plus_ms(1 << 31));
        assert_eq!(recent.take_forgotten(), [Write::Delete { key }]);
        assert_eq!(recent.keep(chunk), None);
    }

    #[test]
    fn busy_stream_does_not_make_a_quiet_one_forget() {
        let (mut recent, now, id) =
            (RecentRequests::default(), Timestamp(1), |n: usize| JobId((n as u128).to_be_bytes()));
        recent.confirm((1, id(0)), now);
        let last = STREAM_REQUESTS_MAX + SURPLUS_MAX;
        (0..=last).for_each(|n| recent.confirm((2, id(n)), now));
        assert_eq!(
            [(1, 0), (2, 0), (2, last)].map(|(stream, n)| recent.begin((stream, id(n)), now)),
            [false, true, false]
        );
    }
}
