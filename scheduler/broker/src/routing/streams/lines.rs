//! Makes readers wait in separate lines before a shared limit, so that many readers of one stream cannot get
//! ahead of all others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::mutex::lock;

/// One line for each key. `WIDTH` callers of a line pass at a time.
pub(super) struct Lines<K, const WIDTH: usize>(Mutex<BTreeMap<K, Weak<Semaphore>>>);

impl<K, const WIDTH: usize> Default for Lines<K, WIDTH> {
    fn default() -> Self {
        Lines(Mutex::default())
    }
}

impl<K: Ord, const WIDTH: usize> Lines<K, WIDTH> {
    /// Waits for a place, which is free again when the result is dropped.
    pub(super) async fn pass(&self, key: K) -> Option<OwnedSemaphorePermit> {
        let line = {
            let mut lines = lock(&self.0);
            lines.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
                let line = Arc::new(Semaphore::new(WIDTH));
                lines.retain(|_, line| line.strong_count() > 0);
                lines.insert(key, Arc::downgrade(&line));
                line
            })
        };
        line.acquire_owned().await.ok()
    }
}
