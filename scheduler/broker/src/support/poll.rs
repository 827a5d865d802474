//! Provides wrappers that change when a future is polled.

use futures_util::stream::{FuturesUnordered, StreamExt};

/// Awaits `future`, but polls it only when its own waker was called, not every time the surrounding task
/// wakes up.
pub async fn on_own_wake<T>(future: impl Future<Output = T>) -> T {
    let mut alone = FuturesUnordered::from_iter([future]);
    alone.next().await.expect("the set contains exactly one future")
}

/// Awaits `work`. If the caller stops waiting, `work` goes on in a task of its own. Spawning it at once would
/// let the caller's later requests overtake it.
pub(crate) async fn to_its_end<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    struct Unfinished<T: Send + 'static>(Option<futures_util::future::BoxFuture<'static, T>>);
    impl<T: Send + 'static> Drop for Unfinished<T> {
        fn drop(&mut self) {
            if let (Some(work), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current())
                && !std::thread::panicking()
            {
                runtime.spawn(work);
            }
        }
    }
    let mut unfinished = Unfinished(None);
    let output = unfinished.0.insert(Box::pin(work)).await;
    unfinished.0 = None;
    output
}
