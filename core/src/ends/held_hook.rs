//! Records the failure hooks that wait until the children of their jobs have stopped.
//!
//! The queue writes a record in the commit that enqueues such a hook. The server deletes it after it has
//! started the hook.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{JobId, QueueName};
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::prefix_end;
use crate::store::{ReadError, Write, keys};
use crate::time::Timestamp;

/// A failure hook that waits for the children of its job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldHook {
    /// The queue of the hook and of its job.
    pub queue: QueueName,
    /// The id of the hook.
    pub hook: JobId,
    /// The id of the job that has ended.
    pub job: JobId,
    /// When that job was enqueued. The names of its children contain this time.
    pub enqueued_at: Timestamp,
}

fn key_prefix() -> Bytes {
    keys::meta_key("held-hook/")
}

impl HeldHook {
    /// Reads up to `max` records, beginning behind `after`.
    ///
    /// # Errors
    /// [`ReadError`] if the store fails or a record is damaged.
    pub fn page(
        store: &(impl Reads + ?Sized),
        after: Option<&HeldHook>,
        max: usize,
    ) -> Result<Vec<HeldHook>, ReadError> {
        let from = after.map_or_else(|| key_prefix().to_vec(), |last| [&last.key()[..], &[0]].concat());
        let mut page = Vec::new();
        each_pair(store, (&from, &prefix_end(&key_prefix())), |_, value| {
            let damaged = |error| ReadError::Damaged(format!("a waiting hook cannot be read: {error}"));
            page.push(serde_json::from_slice(&value).map_err(damaged)?);
            Ok::<_, ReadError>(page.len() < max)
        })?;
        Ok(page)
    }

    fn key(&self) -> Bytes {
        [&key_prefix()[..], &self.hook.0].concat().into()
    }

    pub(crate) fn write(&self) -> Write {
        // Serialising plain data cannot fail.
        Write::Put { key: self.key(), value: serde_json::to_vec(self).unwrap_or_default().into() }
    }

    /// Returns the write that deletes the record.
    pub fn deletion(&self) -> Write {
        Write::Delete { key: self.key() }
    }
}
