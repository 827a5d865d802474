//! Commits small groups inline on the actors' thread. A turn is the period in which the actors process all
//! available work. The batches that they submit during a turn are committed at its end.
//!
//! Passing a small group to another thread and receiving the result takes two wake-ups, which cost about as
//! much as the commit itself. The writer thread therefore gets only the commits that would block network I/O
//! for too long. These are large batches, large groups, and all commits while the disk is slow. It also gets
//! the commits for which no client waits, while workers run a backlog. Batches stay in order, because the
//! actors' thread commits only while the writer thread is idle.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::task::yield_now;

use super::{CommitGroup, Committer, SendResult, StoreWriter, Urgency, WriterOrder, WriterSender};
use crate::support::mutex::lock;

/// Maximum size of a batch that is committed inline. A larger batch goes to the writer thread immediately,
/// together with all batches before it.
const BATCH_BYTES_MAX: usize = 16 * 1024;
/// Maximum size in bytes of a commit group that is committed inline on the actors' thread.
const GROUP_BYTES_MAX: usize = 64 * 1024;
/// Before an inline commit, the task yields up to `YIELDS_MAX` times to collect more batches. It stops early
/// after `QUIET_YIELDS` consecutive yields without a new batch.
const YIELDS_MAX: usize = 16;
const QUIET_YIELDS: usize = 2;
/// After this many consecutive batches for which no client waits, such batches go to the writer thread. An
/// inline commit would only delay the next delivery. While producers are active, their inline commits take
/// these batches along, and the writer thread would be in their way.
const BACKGROUND_BATCHES_INLINE: usize = 16;
/// Pairs of a commit duration and a penalty period, for detecting a slow disk. After a commit that exceeds
/// the duration, all commits go to the writer thread for the penalty period.
const SLOW: [(Duration, Duration); 2] = [
    // A commit this slow means that the disk has stalled. It has already blocked network I/O, so keep the
    // following commits off the actors' thread.
    (Duration::from_millis(100), Duration::from_secs(10)),
    (Duration::from_millis(5), Duration::from_millis(20)),
];

/// The state for inline commits. It holds the writer commands that the actors have submitted since the last
/// inline commit, and the data that decides which thread commits them.
#[derive(Default)]
pub(super) struct InlineCommits {
    state: Mutex<InlineState>,
    /// Notified when a command is submitted, or when the writer thread becomes idle while commands are
    /// waiting.
    wake: Notify,
    /// Number of commands that were sent to the writer thread and are not finished yet.
    with_thread: AtomicUsize,
    /// The time until which the disk is considered slow.
    slow_until: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct InlineState {
    phase: Phase,
    orders: VecDeque<WriterOrder>,
    bytes: usize,
    /// Whether the collected batches are too large for an inline commit.
    is_large: bool,
    /// The number of batches that were submitted since the last one with [`Urgency::Awaited`].
    background_batches: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// Inline commits are off, and all commands go to the writer thread.
    #[default]
    Closed,
    /// Commands are collected until the actors have no more work, and are then committed together.
    Gathering,
    /// A group is being committed on the actors' thread. New commands wait for the next commit.
    Committing,
    /// An inline commit has panicked, so the state of the store is unknown.
    Panicked,
}

impl StoreWriter {
    /// Enables inline commits of small groups on the current thread. Must be called on an actix arbiter, and
    /// lasts until that arbiter stops. Has no effect for a shared store.
    pub fn start_inline_commits(&self) {
        let WriterSender::Thread(thread) = &self.sender else { return };
        if !self.shared.store.is_shared() && self.shared.store.groups_in_flight_max() == 1 {
            self.shared.inline.state().phase = Phase::Gathering;
            let end = TurnEnd { writer: self.clone(), thread: Arc::clone(thread) };
            actix_rt::spawn(end.run());
        }
    }
}

/// The task that commits the collected batches whenever the actors have no more work.
struct TurnEnd {
    writer: StoreWriter,
    thread: Arc<SyncSender<WriterOrder>>,
}

impl TurnEnd {
    async fn run(self) {
        let shared = &self.writer.shared;
        let _guard = shared.panic_guards.hold("the store writer");
        let mut committer = Committer::new(Arc::clone(shared));
        loop {
            shared.inline.wake.notified().await;
            shared.inline.gather().await;
            shared.inline.end(&mut committer, &self.thread);
        }
    }
}

impl Drop for TurnEnd {
    fn drop(&mut self) {
        let inline = &self.writer.shared.inline;
        if std::thread::panicking() {
            let mut state = inline.state();
            state.phase = Phase::Panicked;
            state.orders.clear();
        } else {
            inline.close(&self.thread);
        }
    }
}

impl InlineCommits {
    fn state(&self) -> MutexGuard<'_, InlineState> {
        // A panic in a commit cannot corrupt this state, because the lock is not held during a commit.
        lock(&self.state)
    }

    /// Queues a command for the next inline commit, or sends it to the writer thread.
    pub(super) fn send(&self, order: WriterOrder, thread: &SyncSender<WriterOrder>) -> SendResult {
        let mut state = self.state();
        match state.phase {
            Phase::Panicked => return Err(TrySendError::Disconnected(order)),
            Phase::Closed => {
                drop(state);
                return self.send_to_thread(order, thread);
            }
            Phase::Gathering | Phase::Committing => {}
        }
        if let WriterOrder::Commit { bytes, urgency, .. } = &order {
            state.background_batches = match urgency {
                Urgency::Awaited => 0,
                Urgency::Background => state.background_batches.saturating_add(1),
            };
            state.bytes += bytes;
            state.is_large |= *bytes > BATCH_BYTES_MAX || state.bytes > GROUP_BYTES_MAX;
        }
        let is_first = state.orders.is_empty();
        state.orders.push_back(order);
        if state.is_large && state.phase == Phase::Gathering {
            self.hand_over(&mut state, thread);
        } else if is_first {
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Yields to the other tasks for as long as new batches keep arriving, so that requests already received
    /// on the sockets share this commit.
    async fn gather(&self) {
        let (mut known, mut quiet) = (self.state().orders.len(), 0);
        for _ in 0..YIELDS_MAX {
            yield_now().await;
            let orders = self.state().orders.len();
            // It takes two yields to see a new batch. The first lets the sockets be read, and the second lets
            // the actors process the requests.
            quiet = if orders == known { quiet + 1 } else { 0 };
            known = orders;
            if quiet == QUIET_YIELDS {
                break;
            }
        }
    }

    fn send_to_thread(&self, order: WriterOrder, thread: &SyncSender<WriterOrder>) -> SendResult {
        // Increment before sending, because the writer thread may finish the command before this function
        // continues.
        self.with_thread.fetch_add(1, Ordering::Relaxed);
        thread.try_send(order).inspect_err(|_| _ = self.with_thread.fetch_sub(1, Ordering::Relaxed))
    }

    /// Sends all collected commands to the writer thread. Commands that do not fit into its channel stay
    /// queued and are retried when the actors next run out of work.
    fn hand_over(&self, state: &mut InlineState, thread: &SyncSender<WriterOrder>) {
        while let Some(order) = state.orders.pop_front() {
            if let Err(TrySendError::Full(order)) = self.send_to_thread(order, thread) {
                state.orders.push_front(order);
                self.wake.notify_one();
                return;
            }
        }
        (state.bytes, state.is_large) = (0, false);
    }

    /// Records that the writer thread has finished `orders` commands.
    pub(super) fn finished(&self, orders: usize) {
        // `Release` ordering ensures that the writer thread's results are reported before any later inline
        // commit starts.
        let is_idle = self.with_thread.fetch_sub(orders, Ordering::Release) == orders;
        if is_idle && !self.state().orders.is_empty() {
            self.wake.notify_one();
        }
    }

    /// Commits the collected batches inline, or sends them to the writer thread.
    fn end(&self, committer: &mut Committer, thread: &SyncSender<WriterOrder>) {
        let mut state = self.state();
        if state.phase != Phase::Gathering || state.orders.is_empty() {
            return;
        }
        let is_background = state.background_batches > BACKGROUND_BATCHES_INLINE;
        let is_quick = !state.is_large && !is_background && !self.is_slow();
        if is_quick && self.with_thread.load(Ordering::Acquire) > 0 {
            // Wait until the writer thread is idle instead of sending it these batches. Otherwise the thread
            // would still be busy at the next commit, and inline commits would never resume under load.
            return;
        }
        if !is_quick || !committer.shared.store.commits_at_once() {
            return self.hand_over(&mut state, thread);
        }
        let orders = std::mem::take(&mut state.orders);
        (state.bytes, state.phase) = (0, Phase::Committing);
        drop(state);
        let mut group = CommitGroup::default();
        orders.into_iter().for_each(|order| committer.put(&mut group, order));
        let results = committer.commit(&mut group);
        committer.report(group, results);
        let mut state = self.state();
        state.phase = Phase::Gathering;
        if state.is_large {
            self.hand_over(&mut state, thread);
        }
    }

    /// Turns off inline commits, so that all commands go to the writer thread from now on.
    pub(super) fn close(&self, thread: &SyncSender<WriterOrder>) {
        loop {
            let mut state = self.state();
            match state.phase {
                Phase::Closed | Phase::Panicked => return,
                Phase::Committing => {}
                Phase::Gathering => {
                    self.hand_over(&mut state, thread);
                    if state.orders.is_empty() {
                        state.phase = Phase::Closed;
                        return;
                    }
                }
            }
            drop(state);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub(super) fn has_panicked(&self) -> bool {
        self.state().phase == Phase::Panicked
    }

    /// Records the duration of a commit on either thread, to detect a slow disk.
    pub(super) fn record_duration(&self, took: Duration) {
        if let Some((_, rest)) = SLOW.iter().find(|(least, _)| took > *least) {
            let until = Instant::now() + *rest;
            let mut slow_until = lock(&self.slow_until);
            *slow_until = slow_until.max(Some(until));
        }
    }

    fn is_slow(&self) -> bool {
        lock(&self.slow_until).is_some_and(|until| until > Instant::now())
    }
}

#[cfg(test)]
#[path = "inline_test.rs"]
mod tests;
