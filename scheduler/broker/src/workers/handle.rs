//! The actor of the table of workers. It gives the table its ticks, and the messages of other threads.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use windlass_core::requests::ApiError;
use windlass_core::time::{Mono, Now};
use windlass_core::workers::Conditions;

use super::table::{Machine, WorkerTable};
use crate::queue::stopping;
use crate::task;

/// The capacity of the mailbox. Further senders wait.
const MAILBOX_MESSAGES_MAX: usize = 4_096;

/// A function that runs on the table's thread.
pub(super) type Message = Box<dyn FnOnce(&WorkerTable) + Send>;

/// A cheap handle to the table of workers, usable from any thread.
#[derive(Clone)]
pub struct WorkerHandle {
    pub(super) mailbox: mpsc::Sender<Message>,
    /// The monotonic time until which the silence of HTTP workers does not count. It is set when the
    /// server is overloaded, and a message might then not fit into the mailbox.
    pub(super) http_held_until: Arc<AtomicU64>,
    /// Held from the plan of new limits until they are stored and applied.
    pub(crate) changing_limits: Arc<Mutex<()>>,
}

impl WorkerHandle {
    /// Starts the actor, which runs until all handles are dropped. Must be called on the table's thread.
    pub fn start(table: WorkerTable) -> WorkerHandle {
        let (mailbox, messages) = mpsc::channel(MAILBOX_MESSAGES_MAX);
        let handle =
            WorkerHandle { mailbox, http_held_until: Arc::default(), changing_limits: Arc::default() };
        task::guarded("track the workers", run(table, messages, Arc::clone(&handle.http_held_until)));
        handle
    }

    /// Runs a function on the table's thread, and waits for the result that it sends.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        run: impl FnOnce(&WorkerTable, oneshot::Sender<Result<T, ApiError>>) + Send + 'static,
    ) -> Result<T, ApiError> {
        let (reply, result) = oneshot::channel();
        self.mailbox.send(Box::new(move |table| run(table, reply))).await.map_err(|_| stopping())?;
        result.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Like [`WorkerTable::change`]. It also serves for questions.
    ///
    /// # Errors
    /// Returns `Unavailable` if the namespace has stopped.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        input: impl FnOnce(&mut Machine, Now) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        self.ask(|table, reply| _ = reply.send(Ok(table.change(input)))).await
    }
}

async fn run(table: WorkerTable, mut messages: mpsc::Receiver<Message>, http_held_until: Arc<AtomicU64>) {
    let (state, mut timer) = (&table.0, pin!(sleep_until(Instant::now())));
    loop {
        tokio::select! {
            biased;
            () = &mut timer => table.change(|workers, Now { mono: now, .. }| {
                let conditions = Conditions {
                    is_outage: state.clock.leases_held_until(now).is_some(),
                    has_refused_http: now < Mono(http_held_until.load(Ordering::Relaxed)),
                    awake_ms: state.clock.awake_ms(now),
                };
                workers.tick(now, conditions);
            }),
            () = state.needs_earlier_tick.notified() => {}
            message = messages.recv() => {
                let Some(message) = message else { return };
                message(&table);
                continue;
            }
        }
        let deadline = table.read(Machine::next_deadline);
        state.tick_at.set(deadline);
        let wait_ms = deadline.0.saturating_sub(state.clock.now().mono.0);
        timer.as_mut().reset(Instant::now() + Duration::from_millis(wait_ms));
    }
}
