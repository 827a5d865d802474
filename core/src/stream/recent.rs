//! Remembers the ids of recent requests, so that a stream does not append a repeated publish twice.

use std::collections::{BTreeMap, VecDeque};

use super::keys::each_chunk;
use super::{Bounds, StreamNo};
use crate::id::JobId;
use crate::limits::{STREAM_REQUEST_MEMORY_MS, STREAM_REQUESTS_MAX};
use crate::store::{ReadError, Store};
use crate::time::Timestamp;

/// The number of offsets that recovery scans first. Each further scan covers twice as many older ones.
const FIRST_SPAN: u64 = 1_024;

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
    states: BTreeMap<RequestKey, RequestState>,
    /// The durable requests, oldest first.
    order: VecDeque<(Timestamp, RequestKey)>,
}

impl RecentRequests {
    pub(super) fn state(&self, request: &RequestKey) -> Option<RequestState> {
        self.states.get(request).copied()
    }

    /// Records a request as in flight. Returns `false` if it is already known.
    pub(super) fn begin(&mut self, request: RequestKey) -> bool {
        let is_new = !self.states.contains_key(&request);
        if is_new {
            self.states.insert(request, RequestState::InFlight);
        }
        is_new
    }

    pub(super) fn confirm(&mut self, request: RequestKey, at: Timestamp) {
        self.states.insert(request, RequestState::Durable);
        self.order.push_back((at, request));
    }

    pub(super) fn refuse(&mut self, request: &RequestKey) {
        self.states.remove(request);
    }

    /// Drops the requests that are too old or too many.
    pub(super) fn expire(&mut self, now: Timestamp) {
        while let Some((at, request)) = self.order.front()
            && (self.order.len() > STREAM_REQUESTS_MAX || !is_recent(*at, now))
        {
            self.states.remove(request);
            self.order.pop_front();
        }
    }

    /// Adds the recent requests of a stream from the keys of its chunks. The store scans only forwards, so
    /// this goes back from the end in growing steps.
    pub(super) fn recover(
        &mut self,
        store: &dyn Store,
        (stream, bounds): (StreamNo, Bounds),
        now: Timestamp,
    ) -> Result<(), ReadError> {
        let (mut to, mut span, mut chunks) = (bounds.end.offset, FIRST_SPAN, 0);
        let mut may_have_older = is_recent(bounds.end.at, now);
        let mut outcome = Ok(());
        while may_have_older && to > bounds.first.offset && chunks < STREAM_REQUESTS_MAX && outcome.is_ok() {
            let from = to.saturating_sub(span).max(bounds.first.offset);
            outcome = each_chunk(store, stream, from..to, |chunk| {
                chunks += 1;
                match chunk.request {
                    _ if !is_recent(chunk.at, now) => may_have_older = false,
                    Some(id) if self.begin((stream, id)) => self.confirm((stream, id), chunk.at),
                    _ => {}
                }
                true
            });
            (to, span) = (from, span.saturating_mul(2));
        }
        if chunks > 0 {
            self.order.make_contiguous().sort_by_key(|(at, _)| *at);
            self.expire(now);
        }
        outcome
    }
}

fn is_recent(at: Timestamp, now: Timestamp) -> bool {
    now.since_ms(at) <= STREAM_REQUEST_MEMORY_MS
}
