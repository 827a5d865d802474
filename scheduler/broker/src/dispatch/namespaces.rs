//! Executes the requests that list, create, change and delete namespaces.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};
use windlass_core::access::{Caller, Grant};
use windlass_core::catalog::CatalogWrite;
use windlass_core::job::JobState;
use windlass_core::namespace::{NamespaceId, NamespaceName, NamespaceRecord, NamespaceState};
use windlass_core::requests::no_namespace;
use windlass_core::requests::{
    ApiError, AuditPage, ErrorCode, NamespaceChange, NamespaceFigures, NamespaceView, ops,
};
use windlass_core::workflow::read::has_unfinished;

use super::{Dispatcher, DispatcherParts};
use crate::access::Access;
use crate::queue::stopping;
use crate::workflows::Workflows;

/// How long the end of a backup may stay in the buffers of a forwarding node, which a move would discard.
const BACKUP_ARRIVAL_MS: u64 = 60_000;
/// How long a request waits until a namespace is served or removed. The work continues after that.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(8);
/// The interval at which such a request checks the namespace.
const SETTLE_POLL: Duration = Duration::from_millis(20);

impl Dispatcher {
    /// Measures the load of the namespace, except for its connections.
    ///
    /// # Errors
    /// Fails if the namespace is stopping, or a queue is too busy to respond.
    pub async fn namespace_figures(&self) -> Result<NamespaceFigures, ApiError> {
        let parts = self.parts.upgrade().ok_or_else(stopping)?;
        // The figures of a closing namespace decide whether it is deleted, so it must refuse new jobs before
        // they are measured.
        parts.follow_closing();
        let queues = parts.list_queues(&Grant::ALL).await?;
        let count = |is_counted: fn(JobState) -> bool| -> u64 {
            let counts = queues.iter().flat_map(|queue| &queue.counts);
            counts.filter(|(state, _)| is_counted(**state)).map(|(_, count)| count).sum()
        };
        let schedules = parts.schedules.list().await?;
        let mut figures = NamespaceFigures::default();
        figures.queues = u32::try_from(queues.len()).unwrap_or(u32::MAX);
        figures.jobs = count(|state| !state.is_final() || state == JobState::Dead);
        figures.ready = count(|state| state == JobState::Ready);
        figures.running = count(|state| state == JobState::Running);
        figures.schedules = u32::try_from(schedules.len()).unwrap_or(u32::MAX);
        figures.has_workflows = Workflows::of(&parts.router).read(has_unfinished).await?;
        figures.has_streams = parts.router.with_table(|table| table.streams().next().is_some());
        figures.stream_messages = parts.router.retained_messages();
        figures.outbox_rows = parts.router.outboxes().list().iter().map(|outbox| outbox.pending).sum();
        let all = parts.registry.all();
        // The finished jobs that only the default keeps do not make a namespace or a queue count as used.
        let stored = all.iter().map(|queue| queue.read(|queue, _| queue.kept_count() + queue.dead_count()));
        let stored = try_join_all(stored).await?;
        figures.stored_jobs = stored.iter().sum();
        figures.rate = parts.rate(&Grant::ALL);
        figures.bytes = parts.total_usage().bytes;
        Ok(figures)
    }

    /// Returns whether a move would interrupt a backup, or make AMQP consumers get messages again.
    pub fn is_costly_to_move(&self) -> bool {
        self.parts.upgrade().is_some_and(|parts| {
            let (backups, now) = (parts.writer.backups(), parts.clock.now().wall);
            let is_arriving =
                backups.last_completed_at().is_some_and(|at| now.since_ms(at) < BACKUP_ARRIVAL_MS);
            backups.is_running() || is_arriving || parts.registry.consumers().table().has_unacknowledged()
        })
    }
}

impl DispatcherParts {
    /// Refuses new work if the catalog says that the namespace is closing, and accepts it again otherwise.
    pub fn follow_closing(&self) {
        let scope = self.access.scope();
        let is_closing =
            scope.catalog.get().of_shard(scope.record.shard).is_some_and(|record| record.is_closing);
        self.writer.quota().set_closing(is_closing);
    }

    /// Returns a page of the audit log. That of `default` also records the management of the installation.
    pub(super) fn audit_page(
        &self,
        caller: &Caller,
        before: Option<u64>,
        limit: Option<u32>,
    ) -> Result<AuditPage, ApiError> {
        let mut page = self.audit.page(before, limit)?;
        if self.access.is_confined(caller) {
            let is_management =
                |name: &str| ["namespace.", "node.", "token.cluster."].iter().any(|it| name.starts_with(it));
            page.entries.retain(|entry| !is_management(&entry.operation));
        }
        Ok(page)
    }
}

/// Returns `default`, and then the other namespaces by name.
pub(super) async fn list(access: &Access) -> Result<Vec<NamespaceView>, ApiError> {
    let scope = access.scope();
    let (places, catalog) = (scope.places()?, scope.catalog.get());
    let described: Vec<_> = catalog.namespaces().map(|record| places.describe(record)).collect();
    let mut views = join_all(described).await;
    // Clients take the first view with a name, which must not be that of an unfinished deletion.
    views.sort_by_key(|view| (!view.name.is_default(), view.name.clone(), view.state));
    Ok(views)
}

pub(super) async fn create(
    access: &Access,
    name: NamespaceName,
    change: NamespaceChange,
) -> Result<NamespaceView, ApiError> {
    let scope = access.scope();
    let (editor, places) = (scope.editor()?, scope.places()?);
    places.check(&change)?;
    let (wanted, id) = (name.clone(), NamespaceId(access.random().to_be_bytes()));
    editor
        .edit(move |catalog| Ok(vec![CatalogWrite::Namespace(catalog.create(&wanted, id, &change)?)]))
        .await?;
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let catalog = scope.catalog.get();
        let view = places.describe(catalog.named(&name).ok_or_else(|| no_namespace(&name))?).await;
        if view.owner.is_some() || view.error.is_some() || Instant::now() >= deadline {
            return Ok(view);
        }
        sleep(SETTLE_POLL).await;
    }
}

pub(super) async fn change(
    access: &Access,
    name: NamespaceName,
    change: NamespaceChange,
) -> Result<NamespaceView, ApiError> {
    let scope = access.scope();
    let (editor, places) = (scope.editor()?, scope.places()?);
    places.check(&change)?;
    let wanted = name.clone();
    let edit = editor.edit(move |catalog| {
        let record = catalog.change(&wanted, &change)?;
        // Even an unchanged record of `default` would prevent a downgrade.
        let is_changed = catalog.of_shard(record.shard) != Some(&record);
        Ok(Vec::from_iter(is_changed.then_some(CatalogWrite::Namespace(record))))
    });
    let catalog = edit.await?;
    let record = catalog.named(&name).ok_or_else(|| no_namespace(&name))?;
    Ok(places.describe(record).await)
}

pub(super) async fn delete(access: &Access, name: NamespaceName, force: bool) -> Result<ops::Done, ApiError> {
    let scope = access.scope();
    let (editor, catalog) = (scope.editor()?, scope.catalog.get());
    let NamespaceRecord { shard, id, .. } = catalog.delete(&name)?;
    scope.places()?.restores().end(id);
    let checked = catalog.active().find(|record| record.shard == shard && !force);
    if let Some(record) = checked {
        // Check before closing the namespace, so that one that is in use does not refuse jobs meanwhile.
        check_empty(access, record).await?;
    }
    let (wanted, closes) = (name.clone(), checked.is_some());
    let edit = editor.edit(move |catalog| {
        // Another namespace may have this name by now, and it was not checked.
        let current = catalog.named(&wanted).filter(|record| record.shard == shard);
        let mut record = current.ok_or_else(|| no_namespace(&wanted))?.clone();
        if closes {
            record.is_closing = true;
        } else {
            record.state = NamespaceState::Deleting;
        }
        Ok(vec![CatalogWrite::Namespace(record)])
    });
    edit.await?;
    let mut catalogs = scope.catalog.subscribe();
    // On a slow database, this node may not have read its own change yet.
    let decided = catalogs.wait_for(|current| {
        let active = current.active().find(|it| it.shard == shard);
        active.is_none_or(|it| closes && !it.is_closing && !Arc::ptr_eq(current, &catalog))
    });
    let decided = async { decided.await.ok().map(|catalog| Arc::clone(&catalog)) };
    let Ok(Some(decided)) = tokio::time::timeout(SETTLE_TIMEOUT, decided).await else {
        if !closes {
            return Ok(ops::Done { count: 1 });
        }
        let text =
            format!("namespace {name} will be deleted if it is still empty; see `windlass namespace list`");
        return Err(ApiError::new(ErrorCode::Unavailable, text));
    };
    if decided.active().any(|record| record.shard == shard) {
        return Err(not_deleted(&name, "has just received a job or schedule, or stopped responding"));
    }
    // Wait, so that a script can create a namespace with the same name next.
    let deleted = catalogs.wait_for(|catalog| {
        catalog.of_shard(shard).is_none_or(|record| record.state == NamespaceState::Deleted)
    });
    let _ = tokio::time::timeout(SETTLE_TIMEOUT, deleted).await;
    Ok(ops::Done { count: 1 })
}

async fn check_empty(access: &Access, record: &NamespaceRecord) -> Result<(), ApiError> {
    let problem = match access.scope().places()?.measure(record.shard).await {
        Some(figures) => figures.content(),
        None => Some(
            "may have jobs, because this node cannot reach its owner (see `windlass namespace list`)"
                .to_owned(),
        ),
    };
    problem.map_or(Ok(()), |problem| Err(not_deleted(&record.name, &problem)))
}

fn not_deleted(name: &NamespaceName, problem: &str) -> ApiError {
    let text = format!(
        "namespace {name} {problem}; pass --force to `windlass namespace delete` to delete all its data"
    );
    ApiError::new(ErrorCode::Conflict, text)
}
