//! Stores schedules. A firing is committed through its job's queue, and all other changes directly through
//! the writer.

use futures_util::future::LocalBoxFuture;
use windlass_core::id::QueueName;
use windlass_core::job::JobSpec;
use windlass_core::requests::{ApiError, Enqueued};
use windlass_core::store::{CommitError, Space, Write};

use crate::panic_guard::PanicGuard;
use crate::queue::unwritten;
use crate::routing::Router;
use crate::store::writer::StoreWriter;

/// The storage operations of the schedule actor. Both futures resolve when the writes are durable.
pub(super) trait Persistence: 'static {
    /// Enqueues one job, or publishes it if it has a destination, with additional writes in the same commit.
    fn enqueue(
        &self,
        queue: QueueName,
        job: JobSpec,
        alongside: Vec<Write>,
    ) -> LocalBoxFuture<'static, Result<Vec<Enqueued>, ApiError>>;

    /// Commits writes atomically. Set `settles` if the writes do not make the store larger. Such writes are
    /// allowed even when disk space is low.
    fn commit(&self, writes: Vec<Write>, settles: bool) -> LocalBoxFuture<'static, Result<(), ApiError>>;
}

/// The [`Persistence`] implementation of a real node.
pub(super) struct NodePersistence {
    pub(super) router: Router,
    pub(super) writer: StoreWriter,
    /// Exits the process if the schedule actor panics. The actor owns this struct, so its panic drops the
    /// guard.
    pub(super) _line: PanicGuard,
}

impl Persistence for NodePersistence {
    fn enqueue(
        &self,
        queue: QueueName,
        job: JobSpec,
        alongside: Vec<Write>,
    ) -> LocalBoxFuture<'static, Result<Vec<Enqueued>, ApiError>> {
        let router = self.router.clone();
        Box::pin(async move {
            let Some(id) = job.id.filter(|_| job.destination().is_some()) else {
                return router.registry().enqueue(&queue, vec![job], alongside).await;
            };
            router.publish_job(&job, alongside).await?;
            Ok(vec![Enqueued { id, duplicate: false }])
        })
    }

    fn commit(&self, writes: Vec<Write>, settles: bool) -> LocalBoxFuture<'static, Result<(), ApiError>> {
        if !settles && self.writer.space() == Space::Low {
            let full = CommitError::Full(self.writer.trouble().unwrap_or_else(|| {
                "the disk is full; new schedules are refused until there is space".to_owned()
            }));
            return Box::pin(std::future::ready(Err(unwritten(full.into()))));
        }
        let written = self.writer.write(writes, settles);
        Box::pin(async move { written.await.map_err(unwritten) })
    }
}
