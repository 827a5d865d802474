//! Keeps futures that wait for rare events off the path of each request.

use futures_util::stream::{FuturesUnordered, StreamExt};

/// The same future, polled only when it has woken itself, and not whenever something else wakes its task.
pub(crate) async fn on_own_wake<T>(future: impl Future<Output = T>) -> T {
    let mut alone = FuturesUnordered::from_iter([future]);
    alone.next().await.expect("there is one, and it is taken once")
}
