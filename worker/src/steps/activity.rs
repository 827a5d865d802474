//! Lets the steps and waits of one run take turns. A suspension or an error would otherwise interrupt a step
//! between its effect and its save.

use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use tokio::sync::watch;
use windlass_core::requests::calls::OpenWait;
use windlass_core::time::Timestamp;

use super::open_waits::{Move, OpenWaits};

/// The interval at which a wait checks whether it has ended, and whether the steps are still being polled.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A step counts as neglected if it has been ready to go on for this many checks.
const NEGLECTED_CHECKS: u32 = 6;
/// How long the error of a step waits for the steps beside it.
const SIBLINGS_WAIT: Duration = Duration::from_secs(60);
/// How long the runtime may take to drop a task that the handler has aborted.
const ABORT_WAIT: Duration = Duration::from_millis(100);

/// The steps and waits that are in progress.
#[derive(Debug, Default)]
pub(super) struct Activity(watch::Sender<InProgress>);

#[derive(Debug, Default)]
pub(super) struct InProgress {
    steps: Vec<Arc<RunningStep>>,
    waits: OpenWaits,
    /// Whether a request about waits is in flight.
    is_waiting: bool,
    /// The rank of each error that waits for the running steps, in ascending order.
    errors: Vec<u64>,
}

impl InProgress {
    fn is_idle(&self) -> bool {
        self.steps.is_empty() && !self.is_waiting && self.errors.is_empty()
    }

    fn next_move(&self, wait: &str) -> Option<Move> {
        self.waits.next_move(wait, self.is_idle()).filter(|_| !self.is_waiting)
    }
}

/// The waker of a running step, which notices whether the step is polled after it was woken.
#[derive(Debug, Default)]
struct RunningStep {
    name: String,
    /// Locked during a wake. A [probe](super::order::Order::probe) would otherwise have no effect while
    /// another thread is in the middle of one.
    task: Mutex<Option<Waker>>,
    is_woken: AtomicBool,
    /// How often the step has been polled.
    polls: AtomicU32,
}

impl Wake for RunningStep {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.lock().unwrap_or_else(PoisonError::into_inner).as_ref().inspect(|task| task.wake_by_ref());
    }
}

impl RunningStep {
    async fn run<F: Future>(self: &Arc<Self>, mut work: Pin<&mut F>) -> F::Output {
        let waker = Waker::from(Arc::clone(self));
        std::future::poll_fn(|context| {
            *self.task.lock().unwrap_or_else(PoisonError::into_inner) = Some(context.waker().clone());
            self.is_woken.store(false, Ordering::Release);
            self.polls.fetch_add(1, Ordering::Relaxed);
            work.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }
}

/// Gives a wait a waker like that of a step, so that it can be probed.
pub(super) async fn run_wait<F: Future>(wait: Pin<&mut F>) -> F::Output {
    Arc::<RunningStep>::default().run(wait).await
}

/// A guard for a step that runs, a wait that is in flight, or an error that is held back.
struct Active<'a, F: Fn(&mut InProgress)>(&'a Activity, F);

impl<F: Fn(&mut InProgress)> Drop for Active<'_, F> {
    fn drop(&mut self) {
        self.0.0.send_modify(&self.1);
    }
}

/// Lets the other branches of a `select!` or `join!` run until they need the server. A task polls its
/// branches in any order, so one yield is not enough.
pub(super) async fn let_other_branches_run() {
    for _ in 0..4 {
        tokio::task::yield_now().await;
    }
}

impl Activity {
    /// Runs a step once no wait is in flight, and holds back waits until it has ended. A step inside another
    /// one must not wait for an error, which waits for the outer step.
    pub(super) async fn run_step<T>(&self, name: &str, is_nested: bool, work: impl Future<Output = T>) -> T {
        let step = Arc::new(RunningStep { name: name.to_owned(), ..RunningStep::default() });
        let may_begin = |now: &InProgress| !now.is_waiting && (is_nested || now.errors.is_empty());
        self.begin(may_begin, |now| now.steps.push(Arc::clone(&step))).await;
        let _running =
            Active(self, |now: &mut InProgress| now.steps.retain(|other| !Arc::ptr_eq(other, &step)));
        step.run(pin!(work)).await
    }

    /// Waits until no step runs and no other wait is in flight, and holds back both until the guard is
    /// dropped. Returns the name of a step that will never end, because the handler does not poll it.
    pub(super) async fn begin_wait(&self) -> Result<impl Sized, String> {
        tokio::select! {
            biased;
            () = self.begin(InProgress::is_idle, |now| now.is_waiting = true) => {}
            step = self.neglected_step() => return Err(step),
        }
        Ok(Active(self, |now: &mut InProgress| now.is_waiting = false))
    }

    pub(super) fn change_waits(&self, change: impl FnOnce(&mut OpenWaits)) {
        self.0.send_modify(|now| change(&mut now.waits));
    }

    /// Like [`Activity::change_waits`], but notifies no call that waits for a change.
    pub(super) fn with_waits<T>(&self, access: impl FnOnce(&mut OpenWaits) -> T) -> T {
        self.quietly(|now| access(&mut now.waits))
    }

    fn quietly<T>(&self, access: impl FnOnce(&mut InProgress) -> T) -> T {
        let mut output = None;
        self.0.send_if_modified(|now| {
            output = Some(access(now));
            false
        });
        output.expect("the function was called")
    }

    pub(super) fn changes(&self) -> watch::Receiver<InProgress> {
        self.0.subscribe()
    }

    /// Returns the waits and the time for a check, if one is needed. The flag is set under the lock, so that
    /// it is seen by every call that finds one of these waits closed, or begins to suspend the job.
    pub(super) fn begin_check(
        &self,
        is_due: bool,
        is_checking: &watch::Sender<bool>,
    ) -> Option<(Vec<OpenWait>, Timestamp)> {
        self.quietly(|now| {
            let check = now.waits.to_check(!now.steps.is_empty(), is_due).filter(|_| !now.is_waiting);
            check.inspect(|_| _ = is_checking.send_replace(true))
        })
    }

    /// Waits until an open wait must act, and the other branches of the handler have come to rest. Returns
    /// the waits that it must send, with a guard like that of [`Activity::begin_wait`], or `None` if it may
    /// return.
    pub(super) async fn next_request(
        &self,
        wait: &str,
    ) -> Result<Option<(Vec<OpenWait>, impl Sized + use<'_>)>, String> {
        let mut changes = self.0.subscribe();
        loop {
            if changes.borrow_and_update().waits.has_queued_end(wait) {
                return Ok(None);
            }
            if changes.borrow().next_move(wait).is_none() {
                tokio::select! {
                    biased;
                    _ = changes.changed() => {}
                    () = self.skip_neglected_waits() => {}
                    step = self.neglected_step() => return Err(step),
                }
                continue;
            }
            let_other_branches_run().await;
            let (mut next, mut waits) = (None, Vec::new());
            self.0.send_if_modified(|now| {
                next = now.next_move(wait).filter(|_| !changes.has_changed().unwrap_or(false));
                if next == Some(Move::Send) {
                    (now.is_waiting, waits) = (true, now.waits.to_send());
                }
                next == Some(Move::Send)
            });
            if let Some(next) = next {
                return Ok((next == Move::Send)
                    .then(|| (waits, Active(self, |now: &mut InProgress| now.is_waiting = false))));
            }
        }
    }

    /// Lets the running steps end before an error is returned, because `try_join!` would drop them.
    /// Errors with a lower rank are returned first, so that every run gets the same one.
    pub(super) async fn finish_steps(&self, rank: u64) {
        let place = |now: &InProgress| now.errors.partition_point(|other| *other < rank);
        self.0.send_modify(|now| now.errors.insert(place(now), rank));
        let _held = Active(self, |now: &mut InProgress| _ = now.errors.remove(place(now)));
        // Another branch may learn a turn later that the steps are loaded.
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
        tokio::select! {
            biased;
            () = self.begin(|now| now.steps.is_empty() && place(now) == 0, |_| {}) => {}
            _ = self.neglected_step() => {}
            () = tokio::time::sleep(SIBLINGS_WAIT) => {}
        }
    }

    pub(super) fn has_steps(&self) -> bool {
        !self.0.borrow().steps.is_empty()
    }

    /// Returns `true` after `time` if steps have been running all along, and `false` once none is.
    pub(super) async fn has_steps_for(&self, time: Duration) -> bool {
        tokio::task::yield_now().await;
        tokio::time::timeout(time, self.begin(|now| now.steps.is_empty(), |_| {})).await.is_err()
    }

    /// Returns the name of a step that goes on in another task after the handler has returned.
    pub(super) async fn leftover_step(&self) -> Option<String> {
        let _ = tokio::time::timeout(ABORT_WAIT, self.begin(|now| now.steps.is_empty(), |_| {})).await;
        self.0.borrow().steps.first().map(|step| step.name.clone())
    }

    /// Returns if the wait whose turn it is does not act, for example in a stream that the handler has
    /// paused.
    async fn skip_neglected_waits(&self) {
        // After one long interval, the cause could be a blocked thread.
        tokio::time::sleep(CHECK_INTERVAL).await;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if self.0.send_if_modified(|now| !now.is_waiting && now.waits.skip_ended()) {
                return;
            }
        }
    }

    async fn neglected_step(&self) -> String {
        let (mut suspect, mut checks) = (None, 0);
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let woken = self
                .0
                .borrow()
                .steps
                .iter()
                .find(|step| step.is_woken.load(Ordering::Acquire))
                .map(|step| (step.name.clone(), step.polls.load(Ordering::Relaxed)));
            checks = if woken == suspect { checks + 1 } else { 0 };
            match woken {
                Some((step, _)) if checks >= NEGLECTED_CHECKS => return step,
                woken => suspect = woken,
            }
        }
    }

    async fn begin(&self, may_begin: impl Fn(&InProgress) -> bool, record: impl Fn(&mut InProgress)) {
        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(|now| may_begin(now).then(|| record(now)).is_some()) {
            // This cannot fail, because `self` owns the sender.
            let _ = changes.changed().await;
        }
    }
}
