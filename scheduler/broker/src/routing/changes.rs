//! Applies topology changes for every port. This module reads the current state of the affected queue,
//! [`windlass_core::routing`] computes a plan from it, and this module executes the plans one at a time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use windlass_core::access::{Caller, Operation};
use windlass_core::id::QueueName;
use windlass_core::requests::{ApiError, Declared, ErrorCode};
use windlass_core::routing::{
    Change, ConnectionNo, Context, DeleteConditions, Plan, QueueFacts, Requester, Topology,
};
use windlass_core::schedule::decode_schedule;
use windlass_core::store::Write;
use windlass_core::store::keys::{region, region_range};
use windlass_core::workflow::{self, Workflow};

use super::{Router, RoutingError};
use crate::queue::{QueueHandle, stopping, unreadable, unwritten};
use crate::task;

/// Delay before a write is retried when the store or queue was busy.
const RETRY: Duration = Duration::from_millis(20);
/// Maximum number of retries when deleting a busy queue. Other topology changes are blocked during the
/// retries.
const DELETE_RETRIES_MAX: u32 = 100;

/// The result of an accepted change.
pub struct RoutingChanged {
    /// The number of deleted jobs if a queue was deleted, otherwise [`Plan::count`].
    pub count: u64,
    /// How many of the deleted jobs were ready.
    pub ready: u64,
    /// See [`Plan::audit`].
    pub audit: Option<Operation>,
    /// What a declaration or binding has done.
    pub effect: Declared,
}

impl Router {
    /// Validates and applies a change, which is durable on return. `connection` is set for AMQP clients.
    ///
    /// # Errors
    /// Returns the reason why the change was refused. Nothing has changed in that case, unless the store has
    /// failed.
    pub async fn change(
        &self,
        caller: &Caller,
        connection: Option<ConnectionNo>,
        change: Change,
    ) -> Result<RoutingChanged, RoutingError> {
        let (router, caller) = (self.clone(), caller.clone());
        // Run in a separate task. A disconnecting client drops this future, which could otherwise leave the
        // table out of sync with the store.
        let task =
            task::spawn(async move { router.execute(Requester::of(&caller, connection), change).await });
        task.await.unwrap_or_else(|_| Err(stopping().into()))
    }

    async fn execute(
        &self,
        requester: Requester<'_>,
        change: Change,
    ) -> Result<RoutingChanged, RoutingError> {
        if let Change::DeleteQueue(name, _) | Change::EndQueue(name, _) = &change {
            self.drain_dead_letters(name).await;
            self.move_dead_jobs_early(requester, &change, name).await?;
        }
        let _change_lock = self.inner.change_lock.lock().await;
        let change = self.with_exact_start(change).await?;
        let mut queue = self.queue_facts(&change).await?;
        if let Some(name) = change.queue()
            && !queue.is_stored
            && change.may_create_lossy_queue()
            && !self.is_declared(name)
            && self.stream_bounds(name).is_none()
        {
            queue.is_stored =
                self.has_schedule(name.clone()).await? || self.workflow_of(name).await?.is_some();
        }
        let context = Context { requester, queue, now: self.now(), limits: self.inner.limits };
        let mut plan = self.state().table.plan(&change, context)?;
        self.check_no_lag(&change)?;
        let opened = match &plan.open {
            Some(name) => Some(self.registry().open_declared(name).await?),
            None => None,
        };
        let effect = self.state().table.effect_of(&plan);
        let mut changed = RoutingChanged { count: plan.count, ready: queue.ready, audit: plan.audit, effect };
        let deleted = plan.delete.clone();
        if let Some((name, conditions)) = &deleted {
            self.check_no_workflow(name).await?;
            if plan.moves_dead {
                self.move_dead_jobs(name).await?;
            }
            changed.count = self.delete_jobs(name, *conditions).await?;
        }
        for (number, batch) in std::mem::take(&mut plan.batches).into_iter().enumerate() {
            if number == 0 && deleted.is_none() {
                let only_deletes = batch.iter().all(|write| matches!(write, Write::Delete { .. }));
                // Lower limits are the way to free the space of a stream on a full disk.
                self.write(batch, only_deletes || plan.audit == Some(Operation::LimitStream)).await?;
            } else {
                // Part of the change has already been applied, so it cannot be refused. Wait while the store
                // is busy or full.
                self.inner.writer.write_when_space(&batch).await.map_err(unwritten)?;
            }
        }
        let was_declared = self.apply(plan, opened, change.queue());
        if let Some((name, conditions)) = deleted {
            self.discard_messages_for(&name);
            if was_declared && !conditions.if_empty {
                changed.count += self.delete_late_messages(&name, conditions).await;
            }
        }
        Ok(changed)
    }

    /// Moves the dead jobs of a queue if its deletion is going to. There may be millions, and other changes
    /// would wait for them if they were all moved under the lock.
    async fn move_dead_jobs_early(
        &self,
        requester: Requester<'_>,
        change: &Change,
        name: &QueueName,
    ) -> Result<(), RoutingError> {
        if self
            .registry()
            .find(name)
            .is_none_or(|queue| queue.figures().dead_now.load(Ordering::Relaxed) == 0)
        {
            return Ok(());
        }
        let queue = self.queue_facts(change).await?;
        let context = Context { requester, queue, now: self.now(), limits: self.inner.limits };
        let moves_dead = self.state().table.plan(change, context)?.moves_dead;
        if moves_dead {
            self.check_no_workflow(name).await?;
            self.move_dead_jobs(name).await?;
        }
        Ok(())
    }

    /// The limits of the routing table.
    pub(crate) fn limits(&self) -> windlass_core::routing::TopologyLimits {
        self.inner.limits
    }

    async fn queue_facts(&self, change: &Change) -> Result<QueueFacts, ApiError> {
        if let Change::DeleteQueue(name, _) | Change::DeleteStream(name) = change
            && let Some(bounds) = self.stream_bounds(name)
        {
            return Ok(QueueFacts { is_stored: false, jobs: bounds.messages(), ready: bounds.messages() });
        }
        let queue = change.queue().and_then(|name| self.registry().find(name));
        match queue {
            Some(queue) if change.needs_job_counts() => queue.facts().await,
            _ => Ok(QueueFacts {
                is_stored: queue.is_some_and(|queue| !queue.is_vacant()),
                ..QueueFacts::default()
            }),
        }
    }

    /// Returns whether a schedule enqueues into `queue`. Such a queue exists in the store only after the
    /// first firing.
    async fn has_schedule(&self, queue: QueueName) -> Result<bool, ApiError> {
        let reading = self.inner.writer.read(move |store| {
            let (from, to) = region_range(region::SCHEDULE);
            let mut is_found = false;
            store.scan(&from, &to, &mut |_, value| {
                is_found = decode_schedule(&value).is_ok_and(|record| {
                    record.spec.queue == queue && record.spec.job.destination().is_none()
                });
                !is_found
            })?;
            Ok(is_found)
        });
        reading.await.map_err(unreadable)
    }

    /// Returns an unfinished workflow that uses the queue.
    async fn workflow_of(&self, queue: &QueueName) -> Result<Option<Workflow>, ApiError> {
        let queue = queue.clone();
        self.inner.writer.read(move |store| workflow::read::using(store, &queue)).await.map_err(unreadable)
    }

    /// Refuses to delete a queue that a workflow uses, because the workflow would wait for its jobs for ever.
    async fn check_no_workflow(&self, queue: &QueueName) -> Result<(), ApiError> {
        let Some(workflow) = self.workflow_of(queue).await? else { return Ok(()) };
        let text = format!(
            "queue {queue} is used by the unfinished workflow {}; wait for it, or run `windlass workflow cancel`",
            workflow.name()
        );
        Err(ApiError::new(ErrorCode::Conflict, text))
    }

    /// Updates the table. Returns whether a declared queue was deleted.
    fn apply(&self, plan: Plan, opened: Option<QueueHandle>, changed: Option<&QueueName>) -> bool {
        let mut state = self.state();
        state.handles.extend(opened.map(|queue| (queue.name().clone(), queue)));
        let mut was_declared = false;
        if let Some((name, _)) = &plan.delete {
            was_declared = state.handles.remove(name).is_some();
        }
        let name = plan.delete.as_ref().map(|(name, _)| name).or(plan.deleted_stream());
        if let Some(deleted) = name.and_then(|name| state.deleted.remove(name)) {
            deleted.cancel();
            self.inner.lost_consumers.send_replace(());
        }
        let feed = changed.and_then(|name| Some((name, state.table.feed(name)?.clone())));
        let ready_max = |table: &Topology| table.queue(feed.as_ref()?.0)?.settings.ready_max();
        let (changes_streams, old_max) = (plan.changes_streams(), ready_max(&state.table));
        state.table.apply(plan);
        feed.iter().for_each(|(name, before)| self.note_new_selection(&state.table, name, before));
        changed.into_iter().for_each(|name| state.send_declared_rules(name));
        if changes_streams || ready_max(&state.table) != old_max {
            self.inner.streams.follow(&state.table);
            super::reserve_stream_names(self.registry(), &state.table);
        }
        was_declared
    }

    async fn delete_jobs(&self, name: &QueueName, conditions: DeleteConditions) -> Result<u64, ApiError> {
        let mut retries = 0..DELETE_RETRIES_MAX;
        loop {
            match self.registry().delete(name, conditions.if_empty, !conditions.if_none_running).await {
                Err(error) if error.code == ErrorCode::NotFound => return Ok(0),
                // Retry after `Busy`, because a queue cannot be deleted until the store writer has accepted
                // all of its pending write batches.
                Err(error) if error.code == ErrorCode::Busy && retries.next().is_some() => {
                    tokio::time::sleep(RETRY).await;
                }
                deleted => return deleted,
            }
        }
    }

    /// Deletes the messages that reached a queue while it was being deleted, which would otherwise recreate
    /// it.
    async fn delete_late_messages(&self, name: &QueueName, conditions: DeleteConditions) -> u64 {
        self.delete_jobs(name, conditions).await.unwrap_or_else(|error| {
            tracing::warn!(queue = %name, %error, "cannot delete the messages that arrived while the queue was being deleted; \
                 they stay in the queue");
            0
        })
    }

    /// Commits writes. If `settles` is set, the writes may use the reserved disk space when the disk is
    /// otherwise full.
    pub(super) async fn write(&self, writes: Vec<Write>, settles: bool) -> Result<(), RoutingError> {
        if writes.is_empty() {
            return Ok(());
        }
        self.inner.writer.write(writes, settles).await.map_err(|error| unwritten(error).into())
    }
}

#[cfg(any(test, feature = "testing"))]
impl Router {
    /// Declares a queue on behalf of an AMQP client with all permissions.
    pub async fn declare_queue(
        &self,
        name: &QueueName,
        settings: super::QueueSettings,
        connection: ConnectionNo,
    ) -> Result<QueueHandle, RoutingError> {
        let change = Change::DeclareQueue { name: name.clone(), settings, is_generated: false };
        self.change(&Caller::process(), Some(connection), change).await?;
        self.find_queue(Requester::of(&Caller::process(), Some(connection)), name)
    }
}

#[cfg(test)]
mod tests {
    use windlass_core::limits::QUEUES_MAX;

    use super::*;
    use crate::routing::QueueSettings;

    #[test]
    #[ignore = "long"]
    fn deleted_queues_do_not_count_towards_the_queue_limit() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            let names: Vec<_> =
                (0..QUEUES_MAX).map(|number| QueueName::new(&format!("q{number}")).unwrap()).collect();
            let in_use = router.registry().open(&names).await.unwrap();
            let name = QueueName::new("one-more").unwrap();
            let declare = || {
                router.declare_queue(&name, QueueSettings { durable: true, ..QueueSettings::default() }, 1)
            };
            assert!(
                matches!(declare().await, Err(RoutingError::Failed(error)) if error.code == ErrorCode::Busy)
            );
            assert_eq!(
                router.inner.writer.store().stats().memory_bytes,
                0,
                "the refused declaration stored nothing"
            );
            // Drop the handles. The queues are then empty and unreferenced, exactly like deleted queues.
            drop(in_use);
            assert!(declare().await.is_ok());
        });
    }
}
