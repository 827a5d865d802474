//! A bounded thread pool for blocking handlers. Threads start on demand and exit when they are idle.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::Span;

use crate::verdict::Verdict;
use crate::{attempt_log, spans};

/// Default maximum number of threads.
pub(crate) const BLOCKING_THREADS_DEFAULT: usize = 64;
/// How long a job waits for a thread while all threads run handlers whose attempts have ended.
const STUCK_WAIT: Duration = Duration::from_secs(5);

/// Like `spawn_blocking`, on threads for which the shutdown of the caller's runtime does not wait.
pub(crate) fn spawn_detached<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
        let built = Builder::new_current_thread().thread_name("windlass-job").build();
        built.expect("a runtime without drivers needs nothing from the system")
    });
    let caller = Handle::current();
    THREADS.spawn_blocking(move || {
        let _runtime = caller.enter();
        work()
    })
}

/// A bounded thread pool. A job that waits for a thread keeps its worker slot, so the number of waiting jobs
/// is bounded too.
#[derive(Debug)]
pub(crate) struct BlockingPool {
    /// The runtime that provides the threads. Only its blocking thread pool is used. It is `None` only while
    /// the pool is being dropped.
    runtime: Option<Runtime>,
    threads: usize,
    /// The number of threads that still run a handler whose attempt has ended.
    abandoned: watch::Sender<usize>,
}

/// One call on a thread of the pool. It is dropped when the call has ended.
struct Call {
    has_started: AtomicBool,
    is_abandoned: AtomicBool,
    abandoned: watch::Sender<usize>,
}

impl Drop for Call {
    fn drop(&mut self) {
        if *self.is_abandoned.get_mut() {
            self.abandoned.send_modify(|count| *count -= 1);
        }
    }
}

/// Counts a call as abandoned if its caller leaves while it runs.
struct Caller(Weak<Call>);

impl Drop for Caller {
    fn drop(&mut self) {
        if let Some(call) = self.0.upgrade().filter(|call| call.has_started.load(Ordering::Acquire)) {
            call.abandoned.send_modify(|count| *count += 1);
            call.is_abandoned.store(true, Ordering::Release);
        }
    }
}

impl BlockingPool {
    pub(crate) fn new(threads: usize) -> io::Result<BlockingPool> {
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(threads.max(1))
            .thread_name("windlass-job")
            .build()?;
        Ok(BlockingPool { runtime: Some(runtime), threads: threads.max(1), abandoned: watch::Sender::new(0) })
    }

    /// Waits until some thread is not abandoned.
    pub(crate) async fn usable(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.abandoned.subscribe().wait_for(|count| *count < self.threads).await;
    }

    /// Waits until all threads have been abandoned for [`STUCK_WAIT`]. They may never become free.
    pub(crate) async fn stuck(&self) {
        loop {
            let _ = self.abandoned.subscribe().wait_for(|count| *count >= self.threads).await;
            if tokio::time::timeout(STUCK_WAIT, self.usable()).await.is_err() {
                return;
            }
        }
    }

    /// Runs `work` on a pool thread, inside the caller's runtime and tracing span. The pool's own runtime
    /// cannot be used for this: it has no timers or I/O, and its tasks are never polled. A panic in `work` is
    /// propagated to the caller.
    pub(crate) fn run<W>(&self, work: W) -> impl Future<Output = Verdict> + Send + use<W>
    where
        W: FnOnce() -> Verdict + Send + 'static,
    {
        let (caller, span) = (Handle::try_current().ok(), Span::current());
        let (trace, work) = (spans::Span::current(), attempt_log::inherit(work));
        let (has_started, is_abandoned) = Default::default();
        let call = Arc::new(Call { has_started, is_abandoned, abandoned: self.abandoned.clone() });
        let waiting = Caller(Arc::downgrade(&call));
        let work = move || {
            call.has_started.store(true, Ordering::Release);
            let _runtime = caller.as_ref().map(Handle::enter);
            trace.in_scope(|| span.in_scope(work))
        };
        let handle = self.runtime.as_ref().map(|runtime| runtime.handle().spawn_blocking(work));
        async move {
            let _waiting = waiting;
            match OptionFuture::from(handle).await {
                Some(Ok(verdict)) => verdict,
                Some(Err(e)) if e.is_panic() => std::panic::resume_unwind(e.into_panic()),
                _ => Verdict::retry(
                    "the worker stopped before a thread became available for the blocking handler",
                ),
            }
        }
    }
}

impl Drop for BlockingPool {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Dropping the runtime normally would wait for its threads, which may be stuck in a handler.
            // tokio also forbids that inside another runtime.
            runtime.shutdown_background();
        }
    }
}
