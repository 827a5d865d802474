//! A bounded thread pool for blocking handlers. Threads start on demand and exit when they are idle.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};
use tracing::Span;

use crate::verdict::Verdict;
use crate::{attempt_log, spans};

/// Default maximum number of threads.
pub(crate) const BLOCKING_THREADS_DEFAULT: usize = 64;

/// A bounded thread pool. A job that waits for a thread keeps its worker slot, so the number of waiting jobs
/// is bounded too.
#[derive(Debug)]
pub(crate) struct BlockingPool {
    /// The runtime that provides the threads. Only its blocking thread pool is used. It is `None` only while
    /// the pool is being dropped.
    runtime: Option<Runtime>,
}

impl BlockingPool {
    pub(crate) fn new(threads: usize) -> io::Result<BlockingPool> {
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(threads.max(1))
            .thread_name("windlass-job")
            .build()?;
        Ok(BlockingPool { runtime: Some(runtime) })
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
        let work = move || {
            let _runtime = caller.as_ref().map(Handle::enter);
            trace.in_scope(|| span.in_scope(work))
        };
        let handle = self.runtime.as_ref().map(|runtime| runtime.handle().spawn_blocking(work));
        async move {
            match handle {
                Some(handle) => match handle.await {
                    Ok(verdict) => verdict,
                    Err(e) if e.is_panic() => std::panic::resume_unwind(e.into_panic()),
                    Err(_) => Verdict::retry(
                        "the worker stopped before a thread became available for the blocking handler",
                    ),
                },
                None => Verdict::retry(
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
