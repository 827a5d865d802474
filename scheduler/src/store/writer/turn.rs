//! Commits in place: at the end of a turn of the actors' thread, it commits what the actors have submitted in that turn.
//!
//! To hand a small group to another thread and to hear of it takes two wake-ups, which cost about as much as the commit
//! itself. So the writer's thread gets only what would keep the sockets waiting: large batches and groups, and everything while the
//! disk is slow. What is submitted stays in order: this thread commits only while the other one has nothing.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::task::yield_now;

use super::{CommitGroup, Committer, SendResult, StoreWriter, WriterOrder, WriterSender};
use crate::mutex::lock;

/// Bytes of a batch that is committed in place; a larger one goes to the writer's thread at once, with all before it.
const BATCH_BYTES_MAX: usize = 16 * 1024;
/// Bytes of a group that is committed in place.
const GROUP_BYTES_MAX: usize = 64 * 1024;
/// How often a turn looks for more to commit, at most, and how many looks in vain end that.
const LOOKS_MAX: usize = 16;
const QUIET_LOOKS: usize = 2;
/// What a commit takes at least, and for how long the writer's thread then does all of them.
const SLOW: [(Duration, Duration); 2] = [
    // A disk that hangs: one commit has kept the sockets waiting, the next ones must not.
    (Duration::from_millis(100), Duration::from_secs(10)),
    (Duration::from_millis(5), Duration::from_millis(20)),
];

/// What the actors have submitted in this turn, and who commits it.
#[derive(Default)]
pub(super) struct Turn {
    state: Mutex<TurnState>,
    /// Something has been submitted, or need not wait for the writer's thread any longer.
    wake: Notify,
    /// Orders that the writer's thread has not finished.
    with_thread: AtomicUsize,
    /// Until when the disk counts as slow.
    slow_until: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct TurnState {
    phase: Phase,
    orders: VecDeque<WriterOrder>,
    bytes: usize,
    /// Whether one of the orders has to go to the writer's thread.
    is_large: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// The writer's thread does everything.
    #[default]
    Closed,
    /// Orders are gathered for the end of the turn.
    Gathering,
    /// A group is being committed in place; what comes meanwhile waits.
    Committing,
    /// A commit in place has panicked: what it left behind nobody knows.
    Panicked,
}

impl StoreWriter {
    /// From now on small groups are committed on this thread. Must run on the arbiter, and ends with it; a store that is shared
    /// is not committed in place.
    pub fn commit_in_turn(&self) {
        let WriterSender::Thread(thread) = &self.sender else { return };
        if !self.shared.store.is_shared() && self.shared.store.groups_in_flight_max() == 1 {
            self.shared.turn.state().phase = Phase::Gathering;
            let end = TurnEnd { writer: self.clone(), thread: Arc::clone(thread) };
            actix_rt::spawn(end.run());
        }
    }
}

/// The task that ends the turns.
struct TurnEnd {
    writer: StoreWriter,
    thread: Arc<SyncSender<WriterOrder>>,
}

impl TurnEnd {
    async fn run(self) {
        let shared = &self.writer.shared;
        let _line = shared.lifelines.hold("the store writer");
        let mut committer = Committer::new(Arc::clone(shared));
        loop {
            shared.turn.wake.notified().await;
            shared.turn.gather().await;
            shared.turn.end(&mut committer, &self.thread);
        }
    }
}

impl Drop for TurnEnd {
    fn drop(&mut self) {
        let turn = &self.writer.shared.turn;
        if std::thread::panicking() {
            let mut state = turn.state();
            state.phase = Phase::Panicked;
            state.orders.clear();
        } else {
            turn.close(&self.thread);
        }
    }
}

impl Turn {
    fn state(&self) -> MutexGuard<'_, TurnState> {
        // A panic of a commit happens without the lock.
        lock(&self.state)
    }

    /// Takes an order, for this turn's end or for the writer's thread.
    pub(super) fn send(&self, order: WriterOrder, thread: &SyncSender<WriterOrder>) -> SendResult {
        let mut state = self.state();
        match state.phase {
            Phase::Panicked => return Err(TrySendError::Disconnected(order)),
            Phase::Closed => {
                drop(state);
                return self.pass_on(order, thread);
            }
            Phase::Gathering | Phase::Committing => {}
        }
        if let WriterOrder::Commit { bytes, .. } = &order {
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

    /// Lets in what the sockets have, so that it shares the commit, for as long as more comes.
    async fn gather(&self) {
        let (mut known, mut quiet) = (self.state().orders.len(), 0);
        for _ in 0..LOOKS_MAX {
            yield_now().await;
            let orders = self.state().orders.len();
            // The first look reads the sockets; what came passes through the actors before the second one.
            quiet = if orders == known { quiet + 1 } else { 0 };
            known = orders;
            if quiet == QUIET_LOOKS {
                break;
            }
        }
    }

    fn pass_on(&self, order: WriterOrder, thread: &SyncSender<WriterOrder>) -> SendResult {
        // Counted first, since the thread may be done before this one goes on.
        self.with_thread.fetch_add(1, Ordering::Relaxed);
        thread.try_send(order).inspect_err(|_| _ = self.with_thread.fetch_sub(1, Ordering::Relaxed))
    }

    /// Gives everything to the writer's thread. What does not fit there is offered again at the end of the next turn.
    fn hand_over(&self, state: &mut TurnState, thread: &SyncSender<WriterOrder>) {
        while let Some(order) = state.orders.pop_front() {
            if let Err(TrySendError::Full(order)) = self.pass_on(order, thread) {
                state.orders.push_front(order);
                self.wake.notify_one();
                return;
            }
        }
        (state.bytes, state.is_large) = (0, false);
    }

    /// The writer's thread has finished so many orders.
    pub(super) fn finished(&self, orders: usize) {
        // What it has told comes before whatever is committed in place after this.
        let is_idle = self.with_thread.fetch_sub(orders, Ordering::Release) == orders;
        if is_idle && !self.state().orders.is_empty() {
            self.wake.notify_one();
        }
    }

    /// Commits what has gathered, or has the writer's thread do it.
    fn end(&self, committer: &mut Committer, thread: &SyncSender<WriterOrder>) {
        let mut state = self.state();
        if state.phase != Phase::Gathering || state.orders.is_empty() {
            return;
        }
        let is_quick = !state.is_large && !self.is_slow();
        if is_quick && self.with_thread.load(Ordering::Acquire) > 0 {
            // Handed over, it would keep that thread busy when the next turn ends, and so on for as long as the load lasts.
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
        committer.tell(group, results);
        let mut state = self.state();
        state.phase = Phase::Gathering;
        if state.is_large {
            self.hand_over(&mut state, thread);
        }
    }

    /// From now on the writer's thread does everything.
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

    /// Takes note of how long a commit took, wherever it was.
    pub(super) fn note_pace(&self, took: Duration) {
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
#[path = "turn_test.rs"]
mod tests;
