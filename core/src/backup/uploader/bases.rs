//! Sends the bases that are due.

use std::sync::Arc;

use super::Uploader;
use super::log::STEP_BACK_MS_MAX;
use crate::backup::objects::{Base, LastBase};
use crate::backup::{PARTS, StoreId, TargetError};
use crate::series::HOUR_MS;
use crate::time::Timestamp;

/// The age at which a base is followed by a new one, in milliseconds.
pub(super) const AGE_MS_MAX: u64 = 24 * HOUR_MS;
/// A base is also due when the store's changes since the last one exceed both its size and this, in bytes.
const LOG_BYTES_MIN: u64 = 256 << 20;

fn is_due(last: LastBase, now: Timestamp) -> bool {
    match last {
        LastBase::MissingSince(_) => true,
        // A restore to the present cannot use a base that a wrong clock has dated in the future.
        LastBase::Sent { at, .. } if at.since_ms(now) > STEP_BACK_MS_MAX => true,
        LastBase::Sent { at, bytes, log_bytes } => {
            now.since_ms(at) >= AGE_MS_MAX || log_bytes > bytes.max(LOG_BYTES_MIN)
        }
    }
}

impl Uploader {
    /// Sends the bases that are due. They count once the log has passed them.
    ///
    /// # Errors
    /// Returns the first error, after it has tried every store.
    pub fn send_bases(&self) -> Result<(), TargetError> {
        let stores = Vec::from_iter(self.state().stores.keys().copied());
        let results = Vec::from_iter(stores.into_iter().map(|store| self.send_base(store)));
        let sent: Result<(), _> = results.into_iter().collect();
        self.state().base_error = sent.clone().err();
        sent
    }

    /// Returns the description of a store's next base, without its content, if one is due.
    fn plan_base(&self, store: StoreId) -> Option<Base> {
        let (namespace, at, state) = (self.host.name_of(store)?, self.host.now(), &mut *self.state());
        let position =
            state.position.as_ref().filter(|_| state.finished.iter().all(|(it, _)| it.store != store))?;
        let generation = position.tracks.get(&store).filter(|track| is_due(track.base, at))?.generation;
        state.attempts += 1;
        let (run, from, attempt) = (position.run.clone(), position.next, state.attempts);
        Some(Base { store, namespace, at, logged: 0, run, generation, from, lsn: 0, attempt, parts: 0 })
    }

    fn send_base(&self, store: StoreId) -> Result<(), TargetError> {
        let Some(mut base) = self.plan_base(store) else { return Ok(()) };
        let Some(source) = self.state().stores.get(&store).map(|it| Arc::clone(&it.source)) else {
            return Ok(());
        };
        let failed =
            |why| TargetError::Failed(format!("namespace {} cannot be copied: {why}", base.namespace));
        let (lsn, archive) = source.snapshot(base.at).map_err(failed)?;
        (base.lsn, base.at) = (lsn, self.host.now());
        let (mut archive, mut part, mut bytes) = (archive.peekable(), Vec::new(), 0);
        while let Some(piece) = archive.next() {
            part.extend(piece.map_err(failed)?);
            if part.len() >= self.settings.object_bytes || archive.peek().is_none() {
                bytes += part.len() as u64;
                self.target.put(PARTS, &base.part_name(base.parts), std::mem::take(&mut part).into())?;
                base.parts += 1;
            }
        }
        self.state().finished.push((base, bytes));
        Ok(())
    }
}
