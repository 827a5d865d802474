//! Lets the steps and waits of one run take turns. A suspension or an error would otherwise interrupt a step
//! between its effect and its save.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::sync::watch;

/// The interval at which a wait checks whether the steps before it are still being polled.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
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
struct InProgress {
    steps: Vec<Arc<RunningStep>>,
    is_waiting: bool,
    /// The rank of each error that waits for the running steps, in ascending order.
    errors: Vec<u64>,
}

/// The waker of a running step, which notices whether the step is polled after it was woken.
#[derive(Debug)]
struct RunningStep {
    name: String,
    task: AtomicWaker,
    is_woken: AtomicBool,
    checks: AtomicU32,
}

impl Wake for RunningStep {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// A guard for a step that runs, a wait that is in flight, or an error that is held back.
struct Active<'a, F: Fn(&mut InProgress)>(&'a Activity, F);

impl<F: Fn(&mut InProgress)> Drop for Active<'_, F> {
    fn drop(&mut self) {
        self.0.0.send_modify(&self.1);
    }
}

impl Activity {
    /// Runs a step once no wait is in flight, and holds back waits until it has ended. A step inside another
    /// one must not wait for an error, which waits for the outer step.
    pub(super) async fn run_step<T>(&self, name: &str, is_nested: bool, work: impl Future<Output = T>) -> T {
        let (task, is_woken, checks) = Default::default();
        let step = Arc::new(RunningStep { name: name.to_owned(), task, is_woken, checks });
        let may_begin = |now: &InProgress| !now.is_waiting && (is_nested || now.errors.is_empty());
        self.begin(may_begin, |now| now.steps.push(Arc::clone(&step))).await;
        let _running =
            Active(self, |now: &mut InProgress| now.steps.retain(|other| !Arc::ptr_eq(other, &step)));
        let (mut work, waker) = (std::pin::pin!(work), Waker::from(Arc::clone(&step)));
        std::future::poll_fn(|context| {
            step.task.register(context.waker());
            step.is_woken.store(false, Ordering::Release);
            step.checks.store(0, Ordering::Relaxed);
            work.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }

    /// Waits until no step runs and no other wait is in flight, and holds back both until the guard is
    /// dropped. Returns the name of a step that will never end, because the handler does not poll it.
    pub(super) async fn begin_wait(&self) -> Result<impl Sized, String> {
        let is_idle = |now: &InProgress| now.steps.is_empty() && !now.is_waiting && now.errors.is_empty();
        tokio::select! {
            biased;
            () = self.begin(is_idle, |now| now.is_waiting = true) => {}
            step = self.neglected_step() => return Err(step),
        }
        Ok(Active(self, |now: &mut InProgress| now.is_waiting = false))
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

    async fn neglected_step(&self) -> String {
        let is_neglected = |step: &&Arc<RunningStep>| {
            step.is_woken.load(Ordering::Acquire)
                && step.checks.fetch_add(1, Ordering::Relaxed) >= NEGLECTED_CHECKS
        };
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Some(step) = self.0.borrow().steps.iter().find(is_neglected) {
                return step.name.clone();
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
