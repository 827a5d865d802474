//! Lets the leases of HTTP workers outlast a restart or a move of the namespace.
//!
//! A queue gives a recovered lease only a few seconds, and a worker with a long lease may return much later.
//! The table therefore stores the long lease times. When a worker returns, the table renews all of its
//! recovered leases for one more lease time, and then releases those that the worker has not listed.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::liveness::Renewal;
use super::worker::Worker;
use super::{Effect, Host, Liveness, Shared, Workers};
use crate::id::WorkerId;
use crate::limits::LEASE_MS_DEFAULT;
use crate::queue::Command;
use crate::queue::driver::Op;
use crate::queue::read::Reads;
use crate::store::keys::meta_key;
use crate::store::{ReadError, Write};
use crate::time::{Mono, Now};

/// The record has an id and a big-endian lease time in milliseconds for each worker.
const KEY: &str = "long-leases";
const ENTRY_BYTES: usize = size_of::<WorkerId>() + size_of::<u64>();

/// The lease times of the HTTP workers that have asked for more than the default.
#[derive(Debug, Default)]
pub struct LongLeases {
    stored: BTreeMap<WorkerId, u64>,
    /// The times in the write that is in flight.
    writing: Option<BTreeMap<WorkerId, u64>>,
}

impl LongLeases {
    /// Reads the lease times.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn read(store: &(impl Reads + ?Sized)) -> Result<LongLeases, ReadError> {
        let decode =
            |entry: &[u8]| Some((WorkerId(*entry.first_chunk()?), u64::from_be_bytes(*entry.last_chunk()?)));
        let record = store.get(&meta_key(KEY))?.unwrap_or_default();
        Ok(LongLeases {
            stored: record.chunks_exact(ENTRY_BYTES).filter_map(decode).collect(),
            writing: None,
        })
    }

    /// Whether no worker had a long lease.
    pub fn is_empty(&self) -> bool {
        self.stored.is_empty()
    }
}

impl<H: Host> Workers<H> {
    /// Expects the workers with long leases to return. `holders` are the holders of the recovered leases,
    /// each with a queue. Call this before the first tick and the first request.
    pub fn recover_long_leases(
        &mut self,
        now: Now,
        long_leases: LongLeases,
        holders: impl IntoIterator<Item = (WorkerId, H::Queue)>,
    ) {
        for (id, queue) in holders {
            let Some(lease_ms) = long_leases.stored.get(&id) else { continue };
            let new = || Box::new(Worker::new(now, id, Liveness::http(self.shared.timing, *lease_ms)));
            let worker = self.all.entry(id).or_insert_with(new);
            worker.http.has_recovered_leases = true;
            worker.session(id, &mut self.shared).use_queue(&queue);
        }
        self.long_leases = long_leases;
    }

    /// Records the result of [`Effect::StoreLongLeases`]. After a failure, the next tick tries again.
    pub fn long_leases_stored(&mut self, has_succeeded: bool) {
        if let Some(written) = self.long_leases.writing.take().filter(|_| has_succeeded) {
            self.long_leases.stored = written;
        }
    }

    /// Stores the lease times if they have changed, unless another write is in flight.
    pub(super) fn store_long_leases(&mut self) {
        let http = self.all.values().filter(|worker| worker.liveness.renewal == Renewal::WhileListed);
        let wanted = http
            .map(|worker| (worker.id, worker.liveness.silence_ms))
            .filter(|(_, ms)| *ms > LEASE_MS_DEFAULT);
        let LongLeases { stored, writing } = &mut self.long_leases;
        if writing.is_some() || wanted.clone().eq(stored.iter().map(|(id, ms)| (*id, *ms))) {
            return;
        }
        let times = writing.insert(wanted.collect());
        let key = meta_key(KEY);
        let value: Bytes =
            times.iter().flat_map(|(id, ms)| id.0.into_iter().chain(ms.to_be_bytes())).collect();
        let write = if value.is_empty() { Write::Delete { key } } else { Write::Put { key, value } };
        self.shared.emit(Effect::StoreLongLeases(write));
    }
}

impl<H: Host> Worker<H> {
    /// Whether the worker may still list leases that the table does not know.
    pub(super) fn is_resuming(&self, now: Mono) -> bool {
        let is_recent = |since: Mono| now < since.plus_ms(self.liveness.silence_ms);
        self.liveness.renewal == Renewal::WhileListed
            && self.http.resumes_since.is_some_and(|since| self.http.lists_leases || is_recent(since))
    }

    /// Renews the recovered leases in the queues of a returning worker's fetch, which may be about to expire.
    pub(super) fn renew_recovered_in(&mut self, now: Mono, queues: &[H::Queue], shared: &mut Shared<H>) {
        if !self.is_resuming(now) {
            return;
        }
        let (worker, session) = (self.id, self.session(self.id, shared));
        for queue in queues {
            if !session.queues.contains_key(H::name_of(queue)) {
                session.use_queue(queue);
                shared.tell(queue, vec![Op::Tell(Command::Renew { worker })]);
            }
        }
    }

    /// Releases the recovered leases that a live worker has not listed within its lease time. The server
    /// stopped before it could send these jobs.
    pub(super) fn release_unlisted_recovered(&mut self, shared: &mut Shared<H>) {
        let (http, lease_ms) = (&mut self.http, self.liveness.silence_ms);
        if !http.lists_leases
            || http.resumes_since.take_if(|at| at.plus_ms(lease_ms) <= http.last_request).is_none()
        {
            return;
        }
        http.has_recovered_leases = false;
        for queue in self.sessions.values().flat_map(|session| session.queues.values()) {
            let leases = queue.leases.iter().map(|(token, lease)| (lease.id, *token)).collect();
            shared.tell(&queue.handle, vec![Op::Tell(Command::ResumeRecovered { worker: self.id, leases })]);
        }
    }
}
