//! Collects the writes of a round, and shows them to the round's own reads.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::store::reads::Reads;
use crate::store::{ReadError, Write};
use crate::workflow::keys;
use crate::workflow::read::recount;

/// A store together with changes that are not committed yet.
pub(super) struct Overlay<'a, S: ?Sized> {
    store: &'a S,
    /// `None` deletes the key.
    changes: BTreeMap<Bytes, Option<Bytes>>,
    /// An upper bound of the size of the changes in bytes.
    pub(super) bytes: usize,
}

impl<'a, S: Reads + ?Sized> Overlay<'a, S> {
    pub(super) fn new(store: &'a S) -> Self {
        Overlay { store, changes: BTreeMap::new(), bytes: 0 }
    }

    pub(super) fn put(&mut self, key: Bytes, value: Bytes) {
        self.bytes += key.len() + value.len();
        self.changes.insert(key, Some(value));
    }

    pub(super) fn delete(&mut self, key: Bytes) {
        self.bytes += key.len();
        self.changes.insert(key, None);
    }

    /// Returns the [size of all workflows](super::Bookmarks::stored_bytes) after the changes. `before` is
    /// `None` if it must be counted first.
    pub(super) fn stored_bytes(&self, before: Option<u64>) -> Result<u64, ReadError> {
        let mut bytes = before.map_or_else(|| recount(self.store), Ok)?;
        for (key, value) in &self.changes {
            if keys::COUNTED.iter().any(|prefix| key.starts_with(prefix)) {
                let size = |value: Option<&Bytes>| value.map_or(0, |value| (key.len() + value.len()) as u64);
                bytes = (bytes + size(value.as_ref())).saturating_sub(size(self.store.get(key)?.as_ref()));
            }
        }
        Ok(bytes)
    }

    pub(super) fn into_writes(self) -> Vec<Write> {
        let write = |(key, value)| match value {
            Some(value) => Write::Put { key, value },
            None => Write::Delete { key },
        };
        self.changes.into_iter().map(write).collect()
    }
}

impl<S: Reads + ?Sized> Reads for Overlay<'_, S> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.changes.get(key).map_or_else(|| self.store.get(key), |value| Ok(value.clone()))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        each: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), ReadError> {
        let mut changes =
            self.changes.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to))).peekable();
        let mut goes_on = true;
        self.store.scan(from, to, &mut |key, stored| {
            let mut is_changed = false;
            while goes_on && let Some((changed, value)) = changes.next_if(|(changed, _)| changed[..] <= *key)
            {
                is_changed = changed[..] == *key;
                goes_on = value.clone().is_none_or(|value| each(changed, value));
            }
            goes_on = goes_on && (is_changed || each(key, stored));
            goes_on
        })?;
        while goes_on && let Some((key, value)) = changes.next() {
            goes_on = value.clone().is_none_or(|value| each(key, value));
        }
        Ok(())
    }
}
