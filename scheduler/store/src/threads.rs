//! Manages the background threads of a store. It reports panics and joins all threads when the store stops.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::thread::JoinHandle;

use crate::support::mutex::lock;

/// Threads that were started for one store.
#[derive(Debug, Default)]
pub(super) struct Threads {
    handles: Mutex<Vec<JoinHandle<()>>>,
}

impl Threads {
    /// Starts a thread and calls `panicked` if it panics. The store must then stop, because commits would
    /// otherwise wait for the dead thread for ever.
    pub(super) fn spawn(
        &self,
        name: &str,
        panicked: impl FnOnce(String) + Send + 'static,
        run: impl FnOnce() + Send + 'static,
    ) -> Result<(), String> {
        let thread = std::thread::Builder::new().name(name.to_owned());
        let name = name.to_owned();
        let thread = thread.spawn(move || {
            if catch_unwind(AssertUnwindSafe(run)).is_err() {
                panicked(format!("the thread {name} has panicked"));
            }
        });
        let thread = thread.map_err(|error| format!("failed to start a thread: {error}"))?;
        lock(&self.handles).push(thread);
        Ok(())
    }

    /// Joins all threads. The caller must already have signalled them to stop.
    pub(super) fn join(&self) {
        // The results can be ignored, because each thread catches its own panics.
        lock(&self.handles).drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// Runs `work` on tokio's blocking pool. The work and its result are boxed, because tokio would otherwise
/// generate 30 kB of code for each caller.
pub(super) async fn on_blocking_pool<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let result = tokio::task::spawn_blocking(work).await?;
    Ok(*result.downcast().expect("the task returns the result of `work`"))
}
