//! Implements scans that resolve references into the value log, for the store and for its snapshots.

use bytes::Bytes;
use windlass_core::store::{ReadError, Snapshot};

use super::block_store::SledBlockStore;
use super::engine::SledEngine;
use super::value_log::ValueLog;
use crate::lsm::LsmTree;

/// A snapshot of the embedded store.
pub(super) struct SledSnapshot {
    tree: LsmTree<SledBlockStore>,
    values: ValueLog,
}

impl SledSnapshot {
    pub(super) fn of(engine: &SledEngine) -> SledSnapshot {
        SledSnapshot { tree: engine.tree.frozen_copy(), values: engine.values.clone() }
    }
}

impl Snapshot for SledSnapshot {
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        scan(&self.tree, &self.values, from, to, each)
    }

    fn estimated_bytes(&self) -> u64 {
        self.tree.estimated_bytes()
    }
}

/// Scans a range of `tree`, and reads the values that it refers to from `values`.
pub(super) fn scan(
    tree: &LsmTree<SledBlockStore>,
    values: &ValueLog,
    from: &[u8],
    to: &[u8],
    each: &mut dyn FnMut(&[u8], Bytes) -> bool,
) -> Result<(), ReadError> {
    // The LSM tree holds its blocks while the callback runs, so referenced value log segments cannot be
    // reused during the scan.
    let mut outcome = Ok(());
    tree.scan(from, to, &mut |key, value| match values.resolve(value) {
        Ok(value) => each(key, value),
        Err(error) => {
            outcome = Err(error);
            false
        }
    })?;
    outcome
}
