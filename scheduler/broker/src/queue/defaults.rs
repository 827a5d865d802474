//! Stores the namespace's defaults for new queues, and passes them to the queues.

use std::sync::Mutex;

use windlass_core::job::BadRecord;
use windlass_core::queue::Command;
use windlass_core::requests::{ApiError, QueueDefaults, QueueDefaultsChange};
use windlass_core::store::keys::meta_key;
use windlass_core::store::{Store, Write};

use super::{Op, QueueRecoverError, QueueRegistry, stopping, unwritten};
use crate::mutex::lock;
use crate::task;

const KEY: &str = "queue-defaults";

/// The defaults that are in force.
#[derive(Default)]
pub(super) struct Defaults {
    /// Locked until a new queue is in the registry, so that it cannot miss a change.
    pub(super) current: Mutex<QueueDefaults>,
    /// Held until a change is durable.
    changing: tokio::sync::Mutex<()>,
}

impl Defaults {
    pub(super) fn recover(store: &dyn Store) -> Result<Defaults, QueueRecoverError> {
        let read = store.get(&meta_key(KEY))?.map(|json| serde_json::from_slice(&json)).transpose();
        let current = read.map_err(|error| QueueRecoverError::Record {
            queue: "defaults".to_owned(),
            source: BadRecord::Damaged(error.to_string()),
        })?;
        Ok(Defaults { current: Mutex::new(current.unwrap_or_default()), ..Defaults::default() })
    }
}

impl QueueRegistry {
    /// Returns the defaults for new queues.
    pub(crate) fn defaults(&self) -> QueueDefaults {
        *lock(&self.notices().defaults.current)
    }

    /// Changes the defaults for new queues, and returns them once they are durable.
    pub(crate) async fn change_defaults(
        &self,
        change: QueueDefaultsChange,
    ) -> Result<QueueDefaults, ApiError> {
        let registry = self.clone();
        // A disconnecting client drops this future, which must not separate the commit from its effect.
        let task = task::spawn(async move { registry.store_defaults(change).await });
        task.await.unwrap_or_else(|_| Err(stopping()))
    }

    async fn store_defaults(&self, change: QueueDefaultsChange) -> Result<QueueDefaults, ApiError> {
        let defaults = &self.notices().defaults;
        let _changing = defaults.changing.lock().await;
        let new = change.apply_to(self.defaults());
        if new == self.defaults() {
            return Ok(new);
        }
        // Serialising plain data cannot fail.
        let value = serde_json::to_vec(&new).unwrap_or_default().into();
        self.writer().write(vec![Write::Put { key: meta_key(KEY), value }], true).await.map_err(unwritten)?;
        *lock(&defaults.current) = new;
        for queue in self.all() {
            queue.tell(vec![Op::Tell(Command::SetDefaults(Box::new(new)))]);
        }
        Ok(new)
    }
}
