//! Coordinates the steps, waits and errors of one run. A suspension or an error must wait for the running
//! steps, because it would otherwise interrupt a step between its effect and its save.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use tokio::sync::watch;
use windlass_protocol::requests::ops::OpenWait;
use windlass_protocol::time::Timestamp;

use super::open_waits::{Move, OpenWaits};

use crate::mutex::Mutex;

/// The interval at which a wait checks whether it has ended, and whether the steps are still being polled.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A step counts as neglected if it was woken, and the handler has not polled it for this many checks.
const NEGLECTED_CHECKS: u32 = 6;
/// How long the error of a step is held back so that concurrent steps can finish.
const SIBLINGS_WAIT: Duration = Duration::from_secs(60);
/// How long the runtime may take to drop a task that the handler has aborted.
const ABORT_WAIT: Duration = Duration::from_millis(100);

/// The steps and waits that are in progress.
#[derive(Debug, Default)]
pub(super) struct Activity(watch::Sender<InProgress>);

#[derive(Debug, Default)]
pub(super) struct InProgress {
    steps: Vec<Arc<RunningStep>>,
    /// The number of running calls of [`JobCtx::blocking`](crate::JobCtx::blocking).
    threads: isize,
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
        self.waits.next_move(wait, self.is_idle() && self.threads == 0).filter(|_| !self.is_waiting)
    }
}

/// The waker of a running step, which notices whether the step is polled after it was woken.
#[derive(Debug, Default)]
struct RunningStep {
    name: String,
    /// The waker of the task that polls the step. It stays locked during a wake, because a
    /// [probe](super::order::Order::probe) would otherwise have no effect while another thread is waking the
    /// task.
    task: Mutex<Option<Waker>>,
    is_woken: AtomicBool,
    /// How often the step has been polled.
    polls: AtomicU32,
}

impl Wake for RunningStep {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.lock().as_ref().inspect(|task| task.wake_by_ref());
    }
}

impl RunningStep {
    async fn run<F: Future>(self: &Arc<Self>, mut work: Pin<&mut F>) -> F::Output {
        let waker = Waker::from(Arc::clone(self));
        std::future::poll_fn(|context| {
            *self.task.lock() = Some(context.waker().clone());
            self.is_woken.store(false, Ordering::Release);
            self.polls.fetch_add(1, Ordering::Relaxed);
            work.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }
}

/// Polls a wait through the same kind of waker as a step, so that the wait can be
/// [probed](super::order::Order::probe).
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
    /// Runs a step once no request about waits is in flight and no error is held back. The job is not
    /// suspended until the step has ended. A nested step does not wait for a held error, because that error
    /// waits for the enclosing step.
    pub(super) async fn run_step<T>(&self, name: &str, is_nested: bool, work: impl Future<Output = T>) -> T {
        let step = Arc::new(RunningStep { name: name.to_owned(), ..RunningStep::default() });
        let may_begin = |now: &InProgress| !now.is_waiting && (is_nested || now.errors.is_empty());
        self.begin(may_begin, |now| now.steps.push(Arc::clone(&step))).await;
        let _running =
            Active(self, |now: &mut InProgress| now.steps.retain(|other| !Arc::ptr_eq(other, &step)));
        step.run(pin!(work)).await
    }

    /// Waits until no step runs, no request about waits is in flight and no error is held back. New steps and
    /// requests are then blocked until the guard is dropped. The error is the name of a step that will never
    /// end, because the handler does not poll it.
    pub(super) async fn begin_wait(&self) -> Result<impl Sized, String> {
        tokio::select! {
            biased;
            () = self.begin(InProgress::is_idle, |now| now.is_waiting = true) => {}
            step = self.neglected_step() => return Err(step),
        }
        Ok(Active(self, |now: &mut InProgress| now.is_waiting = false))
    }

    pub(super) fn count_threads(&self, change: isize) {
        self.0.send_modify(|now| now.threads += change);
    }

    pub(super) fn change_waits(&self, change: impl FnOnce(&mut OpenWaits)) {
        self.0.send_modify(|now| change(&mut now.waits));
    }

    /// Like [`Activity::change_waits`], but does not wake the calls that are waiting for a change.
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

    /// Returns the open waits and the `not_before` time for a request that checks them, if such a request is
    /// needed. It sets `is_checking` while it holds the lock, so that a call that later closes one of these
    /// waits, or begins to suspend the job, sees that the request is in flight.
    pub(super) fn begin_check(
        &self,
        is_due: bool,
        is_checking: &watch::Sender<bool>,
    ) -> Option<(Vec<OpenWait>, Timestamp)> {
        self.quietly(|now| {
            let check = now
                .waits
                .to_check(!now.steps.is_empty() || now.threads > 0, is_due)
                .filter(|_| !now.is_waiting);
            check.inspect(|_| _ = is_checking.send_replace(true))
        })
    }

    /// Waits until it is the turn of `wait` to act, and the handler's other branches have had time to run.
    /// Returns `None` if the wait may return to the handler. Otherwise returns the waits that the caller must
    /// send to the server, with a guard like that of [`Activity::begin_wait`].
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
        // Concurrent steps may still be waking up after the records were loaded. Let them begin first, so
        // that this error waits for them too.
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

    /// Returns `false` as soon as no step is running, or `true` if steps are still running after `time`.
    pub(super) async fn has_steps_for(&self, time: Duration) -> bool {
        tokio::task::yield_now().await;
        tokio::time::timeout(time, self.begin(|now| now.steps.is_empty(), |_| {})).await.is_err()
    }

    /// Returns the name of a step that is still running in another task after the handler has returned.
    pub(super) async fn leftover_step(&self) -> Option<String> {
        let _ = tokio::time::timeout(ABORT_WAIT, self.begin(|now| now.steps.is_empty(), |_| {})).await;
        self.0.borrow().steps.first().map(|step| step.name.clone())
    }

    /// Removes the ended waits from the queue if the first of them does not return in time, and then returns.
    /// This happens if the handler does not poll that wait, for example in a paused stream.
    async fn skip_neglected_waits(&self) {
        // Wait two intervals before the first check, because a blocked thread could use up a single one.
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
