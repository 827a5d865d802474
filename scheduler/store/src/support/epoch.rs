//! Applies the [rules for epochs](windlass_core::backup::rollback) with the system's clock.

use std::time::{SystemTime, UNIX_EPOCH};

use windlass_core::backup::rollback::{epoch_after_leap, epoch_of_copy};
use windlass_core::cluster::Nonce;
use windlass_core::store::Epoch;
use windlass_core::time::{Timestamp, millis};

/// Returns the first epoch of a copy that is made now, of a store or backup that had reached `epoch`.
pub fn epoch_after(epoch: Epoch) -> Epoch {
    epoch_of_copy(epoch, now())
}

/// Returns the epoch that follows `epoch` now, if later ones may have been used and lost.
pub(crate) fn leap_from(epoch: Epoch, nonce: Nonce) -> Epoch {
    epoch_after_leap(epoch, nonce, now())
}

fn now() -> Timestamp {
    Timestamp(millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
}
