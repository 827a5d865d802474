//! Defines the part of a store that readers need, so that they also work on writes that are not committed
//! yet.

use bytes::Bytes;

use super::Snapshot;
use super::{ReadError, Store};

/// The read operations of a store.
pub trait Reads {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// Fails in the same cases as [`Store::get`].
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Calls `each` for every key and value in a range, like [`Store::scan`].
    ///
    /// # Errors
    /// Fails in the same cases as [`Store::scan`].
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError>;
}

impl<S: Store + ?Sized> Reads for S {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Store::get(self, key)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        Store::scan(self, from, to, each)
    }
}

impl Reads for dyn Snapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let mut found = None;
        Snapshot::scan(self, key, &[key, &[0]].concat(), &mut |_, value| {
            found = Some(value);
            false
        })?;
        Ok(found)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        Snapshot::scan(self, from, to, each)
    }
}

/// Calls `each` for every key and value in a range, in order, until it returns `false` or fails.
pub(crate) fn each_pair<E: From<ReadError>>(
    store: &(impl Reads + ?Sized),
    (from, to): (&[u8], &[u8]),
    mut each: impl FnMut(&[u8], Bytes) -> Result<bool, E>,
) -> Result<(), E> {
    let mut result = Ok(true);
    store.scan(from, to, &mut |key, value| {
        result = each(key, value);
        matches!(result, Ok(true))
    })?;
    result.map(drop)
}
