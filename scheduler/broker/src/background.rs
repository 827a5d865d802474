//! Runs the background tasks of a namespace. A panic in one of them ends the namespace, like a panic in a
//! queue. A task that fails is repeated after a pause, and raises an alert if it keeps failing.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use windlass_core::requests::{ApiError, ErrorCode};

use crate::listener::LogLimiter;
use crate::mutex::lock;
use crate::task;

/// The pause after the first error. It doubles with each further error, up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(125);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A task raises an alert when it has failed for this long.
const ALERT_AFTER: Duration = Duration::from_secs(5);

/// When the next step of a task runs.
pub enum Next {
    /// At once.
    Now,
    /// When the future resolves.
    After(LocalBoxFuture<'static, ()>),
    /// The task has finished.
    Never,
}

impl Next {
    /// Runs the task again when `wake_up` resolves.
    pub fn after(wake_up: impl Future + 'static) -> Next {
        Next::After(wake_up.map(drop).boxed_local())
    }
}

/// A cheap handle to the background tasks of a namespace.
#[derive(Clone, Default)]
pub struct Background {
    /// The tasks whose last step has failed, by name: since when they fail, and the last error.
    failing: Arc<Mutex<BTreeMap<String, (Instant, String)>>>,
}

impl Background {
    /// Repeats `step` until it returns [`Next::Never`] or the arbiter stops. `name` continues the word
    /// "cannot".
    pub fn repeat(
        &self,
        name: &str,
        mut step: impl AsyncFnMut() -> Result<Next, ApiError> + 'static,
    ) -> JoinHandle<()> {
        let (failing, task) = (Arc::clone(&self.failing), name.to_owned());
        task::guarded(name, async move {
            let (warnings, mut pause) = (LogLimiter::default(), PAUSE_MIN);
            loop {
                let next = match step().await {
                    Ok(next) => next,
                    Err(error) => {
                        // A namespace that is stopping answers with `Unavailable`.
                        if error.code != ErrorCode::Unavailable
                            && let Some(left_out) = warnings.pass()
                        {
                            tracing::warn!(%error, left_out, "cannot {task}; will retry");
                        }
                        lock(&failing).entry(task.clone()).or_insert((Instant::now(), String::new())).1 =
                            error.message;
                        tokio::time::sleep(pause).await;
                        pause = PAUSE_MAX.min(pause * 2);
                        continue;
                    }
                };
                if std::mem::replace(&mut pause, PAUSE_MIN) != PAUSE_MIN {
                    lock(&failing).remove(&task);
                }
                match next {
                    Next::Now => {}
                    Next::After(wake_up) => wake_up.await,
                    Next::Never => return,
                }
            }
        })
    }

    /// Returns a sentence for each task that keeps failing.
    pub(crate) fn problems(&self) -> Vec<String> {
        let failing = lock(&self.failing);
        let lasting = failing.iter().filter(|(_, (since, _))| since.elapsed() >= ALERT_AFTER);
        lasting.map(|(task, (_, error))| format!("the server cannot {task}: {error}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;

    #[test]
    fn task_that_keeps_failing_backs_off_and_has_an_alert_until_it_succeeds() {
        actix_rt::System::new().block_on(async {
            tokio::time::pause();
            let (background, steps) = (Background::default(), Rc::new(Cell::new(0)));
            let counted = Rc::clone(&steps);
            let task = background.repeat("count", async move || match counted.replace(counted.get() + 1) {
                ..12 => Err(ApiError::new(ErrorCode::Busy, "no luck")),
                _ => Ok(Next::Never),
            });
            tokio::time::sleep(Duration::from_secs(4)).await;
            assert_eq!((steps.get(), background.problems().len()), (7, 0));
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert_eq!(background.problems(), ["the server cannot count: no luck"]);
            task.await.unwrap();
            assert!(background.problems().is_empty());
        });
    }

    #[test]
    fn panic_in_a_task_ends_the_namespace() {
        actix_rt::System::new().block_on(async {
            assert!(task::panicked().now_or_never().is_none());
            let task = Background::default().repeat("panic", async || panic!("on purpose"));
            assert!(task.await.is_err());
            assert!(task::panicked().now_or_never().is_some());
        });
    }
}
