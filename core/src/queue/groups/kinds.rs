//! Enforces the limits of job kinds. All jobs of a kind count, whatever group they have.

use super::Groups;
use super::classes::Kind;
use crate::limits::KIND_LIMITS_MAX;
use crate::queue::running::limiter::Limiter;
use crate::requests::{KindView, QueueLimits, QueueLimitsView};
use crate::store::Write;
use crate::store::keys::{self, QueueNo};
use crate::time::Timestamp;

impl Groups {
    /// Sets and stores the limits of a kind. `running` is the number of its jobs that are running now.
    ///
    /// # Errors
    /// Returns a message for the user if too many kinds have limits.
    pub(crate) fn set_kind_limits(
        &mut self,
        kind: &str,
        limits: QueueLimits,
        running: usize,
        queue: QueueNo,
        writes: &mut Vec<Write>,
    ) -> Result<(), String> {
        let key = keys::kind_limits_key(queue, kind);
        if limits.is_empty() {
            self.classes.kinds.remove(kind);
            let bucket = keys::kind_rate_key(queue, kind);
            writes.extend([key, keys::starts_key(&bucket), bucket].map(|key| Write::Delete { key }));
            self.review_all();
            return Ok(());
        }
        if self.classes.kinds.len() >= KIND_LIMITS_MAX && !self.classes.kinds.contains_key(kind) {
            return Err(format!(
                "at most {KIND_LIMITS_MAX} kinds of a queue can have limits; \
                 remove the limits of another kind first"
            ));
        }
        self.put_kind(kind.to_owned(), limits, running);
        // Serialising plain data cannot fail.
        writes.push(Write::Put { key, value: serde_json::to_vec(&limits).unwrap_or_default().into() });
        self.review_all();
        Ok(())
    }

    pub(super) fn put_kind(&mut self, name: String, limits: QueueLimits, running: usize) {
        let new = || Kind { limiter: Limiter::default(), running };
        let kind = self.classes.kinds.entry(name).or_insert_with(new);
        kind.limiter.change(self.now.mono, limits);
    }

    /// Counts the start of a job against the limits of its kind.
    pub(super) fn kind_started(&mut self, name: &str) {
        let now = self.now;
        if let Some(kind) = self.classes.kinds.get_mut(name) {
            kind.running += 1;
            if kind.limiter.take(now, 1) {
                self.dirty_kinds.insert(name.to_owned());
            }
        }
    }

    pub(super) fn write_kinds(&mut self, queue: QueueNo, writes: &mut Vec<Write>) {
        for name in std::mem::take(&mut self.dirty_kinds) {
            if let Some(kind) = self.classes.kinds.get(&name) {
                let value = kind.limiter.full_at(self.now).0.to_be_bytes().to_vec().into();
                let key = keys::kind_rate_key(queue, &name);
                writes.extend(kind.limiter.note(&key, self.now));
                writes.push(Write::Put { key, value });
            }
        }
    }

    /// Restores the state of a kind's rate limit after a restart.
    pub(super) fn recover_kind_rate(&mut self, name: &str, full_at: Timestamp, note: Option<&bytes::Bytes>) {
        let now = self.now;
        if let Some(kind) = self.classes.kinds.get_mut(name) {
            kind.limiter.recover_rate(full_at, note, now);
        }
    }

    /// Returns the kinds that have limits, with their current usage.
    pub(crate) fn kinds(&self) -> Vec<KindView> {
        let view = |(name, kind): (&String, &Kind)| {
            let QueueLimitsView { at_once, rate, running, next_start_at } =
                kind.limiter.view(self.now, kind.running);
            KindView { kind: name.clone(), limits: QueueLimits { at_once, rate }, running, next_start_at }
        };
        self.classes.kinds.iter().map(view).collect()
    }
}
