//! Limits the memory of the pages that have been read and not yet sent or stored.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use windlass_core::stream::{Entry, PageSize};

/// A page of this size is not counted, so that slow readers of large pages cannot stop all others.
pub(super) const FREE_PAGE: PageSize = PageSize { messages: 16, bytes: 4 * 1024 };
/// The memory of a message in a page beyond its stored size, in bytes.
const ENTRY_BYTES: usize = 256;

/// The kind of reader. Each kind has its own budget, so that no client can stop the subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Clients,
    Feeds,
}

/// The memory of a page, which is free again when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct PageMemory(Option<OwnedSemaphorePermit>);

impl PageMemory {
    pub(crate) fn is_counted(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the same bytes, which keep the memory reserved until their last clone is dropped.
    pub(crate) fn attach(self, bytes: Bytes) -> Bytes {
        struct Held(Bytes, PageMemory);
        impl AsRef<[u8]> for Held {
            fn as_ref(&self) -> &[u8] {
                let Held(bytes, _memory) = self;
                bytes
            }
        }
        if self.is_counted() { Bytes::from_owner(Held(bytes, self)) } else { bytes }
    }
}

pub(super) struct PageBudget {
    bytes: Arc<Semaphore>,
    bytes_max: u32,
}

impl PageBudget {
    pub(super) fn new(bytes_max: usize) -> PageBudget {
        let bytes_max = bytes_max.clamp(1, 1 << 28);
        PageBudget { bytes: Arc::new(Semaphore::new(bytes_max)), bytes_max: bytes_max as u32 }
    }

    /// Returns the bytes to reserve for a page. One that exceeds the budget takes all of it.
    pub(super) fn needed(&self, entries: &[Entry]) -> u32 {
        let bytes: usize = entries.iter().map(|entry| entry.job().weight() + ENTRY_BYTES).sum();
        let is_free = bytes <= 4 * FREE_PAGE.bytes;
        if is_free { 0 } else { u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max) }
    }

    pub(super) fn try_reserve(&self, bytes: u32) -> Option<PageMemory> {
        if bytes == 0 {
            return Some(PageMemory(None));
        }
        Arc::clone(&self.bytes).try_acquire_many_owned(bytes).ok().map(|permit| PageMemory(Some(permit)))
    }

    /// Waits for the memory. Readers get it in the order of their calls.
    pub(super) async fn reserve(&self, bytes: u32) -> PageMemory {
        PageMemory(Arc::clone(&self.bytes).acquire_many_owned(bytes).await.ok())
    }
}
