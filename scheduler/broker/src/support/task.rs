//! Starts tasks. Tokio generates 30 to 60 kB of code for each type of future that it spawns, so these
//! functions give it a boxed one.

use futures_util::FutureExt;
use tokio::task::JoinHandle;

use crate::panic_guard::PanicGuards;

thread_local! {
    /// A node and each of its namespaces have one thread, which runs their background tasks.
    static GUARDS: PanicGuards = PanicGuards::default();
}

/// Starts a background task on the current arbiter. If it panics, the namespace or node of this thread stops.
/// `name` continues the words "the task to".
pub fn guarded(name: &str, work: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    let guard = GUARDS.with(|guards| guards.hold(format!("the task to {name}")));
    spawn_local(async move {
        let _guard = guard;
        work.await;
    })
}

/// Resolves when a [`guarded`] task of this thread has panicked.
pub async fn panicked() {
    GUARDS.with(PanicGuards::clone).panicked().await;
}

/// Starts a task on the current runtime, like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(work.boxed())
}

/// Starts a task on the current arbiter, like [`actix_rt::spawn`]. A panic ends only this task, so it must
/// belong to one request or connection.
pub fn spawn_local<T: 'static>(work: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    actix_rt::spawn(work.boxed_local())
}
