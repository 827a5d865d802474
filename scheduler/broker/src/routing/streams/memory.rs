//! Limits the memory of the pages that have been read and not yet sent or stored.
//!
//! Clients and subscriptions each have 16 MiB plus a sixteenth of `--memory`, or outside `default` an eighth
//! of the namespace's memory. A further quarter is for single messages of up to 1/128 of that, a half for
//! larger ones, and a half for the cache. While memory is scarce, a native client that takes nothing for 10 s
//! is disconnected, and so is any other client if retention deletes the rest of its released page.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use litemap::LiteMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use windlass_core::stream::{Entry, PageSize, StreamNo};

use super::lines::Lines;
use crate::mutex::lock;

/// A page of this size is not counted, so that slow readers of large pages cannot stop all others.
pub(super) const FREE_PAGE: PageSize = PageSize { messages: 16, bytes: 4 * 1024 };
/// The memory of a message in a page beyond its stored size, in bytes.
const ENTRY_BYTES: usize = 256;
/// How long a reader waits for the memory for a large message.
const MEMORY_WAIT: Duration = Duration::from_secs(20);
/// How long memory counts as scarce after a reader has lacked it.
const SCARCE: Duration = Duration::from_millis(500);

/// The kind of reader. Each kind has its own budget, so that no client can stop the subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// The readers on any port.
    Clients,
    /// The subscriptions of queues.
    Feeds,
}

/// How a reader waits for the memory for a large message. Each way has a line of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryWait {
    /// The read ends with `Busy` after `MEMORY_WAIT`. Each further attempt loads the message again.
    Limited,
    /// The read waits until the memory is free.
    Unlimited,
    /// Without a limit, for the rest of a released page. Its connection can send no heartbeat meanwhile.
    Resuming,
}

/// The memory of a page, which is free again when this is dropped.
#[derive(Debug, Default)]
pub struct PageMemory(Option<Arc<OwnedSemaphorePermit>>);

impl PageMemory {
    /// Whether any memory is reserved for the page.
    pub fn is_counted(&self) -> bool {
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
    /// Further memory for single messages of moderate size, which slow readers of large ones cannot take.
    spare: Arc<Semaphore>,
    /// Further memory for one large message of each stream, so that the slow readers of one stream do not
    /// stop those of another.
    singles: Arc<Semaphore>,
    single_of: Mutex<LiteMap<StreamNo, Weak<OwnedSemaphorePermit>>>,
    /// When a reader has last waited for memory in vain, and for which stream.
    starved_at: Mutex<Option<(Instant, StreamNo)>>,
    /// When a page has last found no room in `bytes`.
    refused_at: Mutex<Option<Instant>>,
    lines: Lines<(StreamNo, MemoryWait), 1>,
}

fn take(pool: &Arc<Semaphore>, bytes: u32) -> Option<PageMemory> {
    Some(PageMemory(Some(Arc::new(Arc::clone(pool).try_acquire_many_owned(bytes).ok()?))))
}

impl PageBudget {
    pub(super) fn new(bytes_max: usize) -> PageBudget {
        let bytes_max = bytes_max.clamp(1, 1 << 28);
        let [bytes, spare, singles] =
            [bytes_max, bytes_max / 4, bytes_max / 2].map(|bytes| Arc::new(Semaphore::new(bytes)));
        let (single_of, starved_at, refused_at, lines) = Default::default();
        PageBudget {
            bytes,
            bytes_max: bytes_max as u32,
            spare,
            singles,
            single_of,
            starved_at,
            refused_at,
            lines,
        }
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
        let memory = take(&self.bytes, bytes);
        if memory.is_none() {
            *lock(&self.refused_at) = Some(Instant::now());
        }
        memory
    }

    /// Whether readers wait for memory, or get smaller pages than they have asked for.
    pub(super) fn is_scarce(&self) -> bool {
        lock(&self.refused_at).is_some_and(|at| at.elapsed() < SCARCE)
    }

    /// Like [`try_reserve`](PageBudget::try_reserve), for a page that cannot be made smaller.
    pub(super) fn try_reserve_smallest(&self, stream: StreamNo, bytes: u32) -> Option<PageMemory> {
        let spare = || take(&self.spare, bytes).filter(|_| bytes <= self.bytes_max / 128);
        self.try_reserve(bytes).or_else(spare).or_else(|| {
            let mut held = lock(&self.single_of);
            held.retain(|_, permit| permit.strong_count() > 0);
            let memory = take(&self.singles, bytes).filter(|_| !held.contains_key(&stream))?;
            held.extend(memory.0.as_ref().map(|permit| (stream, Arc::downgrade(permit))));
            Some(memory)
        })
    }

    /// Waits for the memory. The lines take turns.
    pub(super) async fn reserve(&self, stream: StreamNo, bytes: u32, wait: MemoryWait) -> Option<PageMemory> {
        let shared = async {
            let _first = self.lines.pass((stream, wait)).await;
            Arc::clone(&self.bytes).acquire_many_owned(bytes).await
        };
        // Another reader of the stream may only have had its single message for a moment.
        let single = async {
            loop {
                tokio::time::sleep(Duration::from_millis(100)).await;
                if let Some(memory) = self.try_reserve_smallest(stream, bytes) {
                    return memory;
                }
            }
        };
        let timeout = async {
            loop {
                tokio::time::sleep(MEMORY_WAIT).await;
                *lock(&self.starved_at) = Some((Instant::now(), stream));
                if wait == MemoryWait::Limited {
                    return;
                }
            }
        };
        tokio::select! {
            permit = shared => Some(PageMemory(permit.ok().map(Arc::new))),
            memory = single => Some(memory),
            () = timeout => None,
        }
    }

    /// Returns a stream whose readers are waiting for memory in vain.
    pub(super) fn starved(&self) -> Option<StreamNo> {
        lock(&self.starved_at).filter(|(at, _)| at.elapsed() < 3 * MEMORY_WAIT).map(|(_, stream)| stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_of_large_messages_leave_memory_for_readers_of_small_ones() {
        let budget = PageBudget::new(32 << 20);
        let _stalled = budget.try_reserve(32 << 20).unwrap();
        let _single = budget.try_reserve_smallest(1, 3 << 20).unwrap();
        let small: Vec<_> = std::iter::from_fn(|| budget.try_reserve_smallest(1, 256 << 10)).collect();
        assert_eq!(small.len(), 32);
    }

    #[tokio::test(start_paused = true)]
    async fn reader_without_a_timeout_is_reported_and_goes_on_waiting() {
        let budget = PageBudget::new(32 << 20);
        let stalled: Vec<_> = std::iter::from_fn(|| budget.try_reserve_smallest(1, 4 << 20)).collect();
        let release = async {
            tokio::time::sleep(10 * MEMORY_WAIT).await;
            drop(stalled);
        };
        let (memory, ()) = tokio::join!(budget.reserve(1, 4 << 20, MemoryWait::Unlimited), release);
        assert!(memory.is_some() && budget.starved() == Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn reader_does_not_wait_behind_all_readers_of_another_stream() {
        let (budget, order) = (PageBudget::new(4 << 20), Mutex::new(Vec::new()));
        let read = async |stream| {
            let _memory = budget.reserve(stream, 3 << 20, MemoryWait::Unlimited).await;
            lock(&order).push(stream);
            tokio::time::sleep(Duration::from_millis(230)).await;
        };
        futures_util::future::join_all([1, 1, 1, 1, 1, 2].map(&read)).await;
        assert_eq!(*lock(&order), [1, 1, 2, 1, 1, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_readers_of_one_stream_leave_memory_for_another_and_are_reported() {
        let budget = PageBudget::new(32 << 20);
        let _stalled: Vec<_> = std::iter::from_fn(|| budget.try_reserve_smallest(1, 4 << 20)).collect();
        let first = budget.try_reserve_smallest(2, 4 << 20).unwrap();
        let (second, ()) =
            tokio::join!(budget.reserve(2, 4 << 20, MemoryWait::Limited), async { drop(first) });
        assert!(second.is_some() && budget.starved().is_none());
        assert!(
            budget.reserve(1, 4 << 20, MemoryWait::Limited).await.is_none() && budget.starved() == Some(1)
        );
    }
}
