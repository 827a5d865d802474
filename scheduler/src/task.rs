//! Starts tasks. Tokio generates 30 to 60 kB of code for each type of future that it spawns, so these
//! functions give it a boxed one.

use futures_util::FutureExt;
use tokio::task::JoinHandle;

/// Starts a task on the current runtime, like [`tokio::spawn`].
pub(crate) fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(work.boxed())
}

/// Starts a task on the current arbiter, like [`actix_rt::spawn`].
pub(crate) fn spawn_local<T: 'static>(work: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    actix_rt::spawn(work.boxed_local())
}
