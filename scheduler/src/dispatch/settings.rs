//! Reads and changes the settings of a queue. The requests for single settings are conversions to a change of
//! the whole document.

use windlass_core::access::{Caller, Operation};
use windlass_core::id::{QueueName, RequestId};
use windlass_core::queue::{Command, Declarations, Queue};
use windlass_core::requests::ops::{Accepted, ChangeGroupLimits, DeclareQueue, QueueDeclared};
use windlass_core::requests::{
    ApiError, GroupLimits, QueueDefaults, QueueDefaultsChange, QueueLimits, Response, SettingsChange,
};

use super::DispatcherParts;
use crate::definitions::policy_changes::sources_of;
use crate::mutex::lock;
use crate::queue::{QueueHandle, QueueRegistry, no_queue};
use crate::routing::Router;

type Reply = Result<Response, ApiError>;

impl DispatcherParts {
    /// Changes the defaults for new queues. A declared queue that has had no job is stored first, because it
    /// would otherwise count as new.
    pub(super) async fn change_defaults(
        &self,
        change: QueueDefaultsChange,
    ) -> Result<QueueDefaults, ApiError> {
        for queue in self.registry.all() {
            if queue.is_vacant() && self.router.is_declared(queue.name()) {
                // Setting `group_by` stores the queue, because unlike other settings it is written even if it
                // does not change.
                set_group_by(&self.registry, queue.name(), None).await?;
            }
        }
        self.registry.change_defaults(change).await
    }
}

/// Changes settings of a queue in one commit, and creates the queue if it does not exist.
pub(super) async fn change_settings(
    registry: &QueueRegistry,
    queue: &QueueName,
    change: impl Into<SettingsChange>,
) -> Result<QueueHandle, ApiError> {
    let change = change.into();
    change.validate()?;
    set(registry, queue, |reply| Command::change_settings(reply, change)).await
}

pub(super) async fn set_group_limits(
    registry: &QueueRegistry,
    queue: &QueueName,
    groups: String,
    limits: GroupLimits,
) -> Reply {
    groups_of(&set(registry, queue, |reply| Command::SetGroupLimits { reply, groups, limits }).await?).await
}

pub(super) async fn change_group_limits(registry: &QueueRegistry, change: ChangeGroupLimits) -> Reply {
    let (queue, change) = (change.queue.clone(), Box::new(change));
    set(registry, &queue, |reply| Command::ChangeGroupLimits { reply, change }).await?;
    Ok(Response::from(Accepted::default()))
}

pub(super) async fn set_kind_limits(
    registry: &QueueRegistry,
    queue: &QueueName,
    kind: String,
    limits: QueueLimits,
) -> Reply {
    limits.validate_kind(&kind)?;
    groups_of(&set(registry, queue, |reply| Command::SetKindLimits { reply, kind, limits }).await?).await
}

pub(super) async fn set_group_by(registry: &QueueRegistry, queue: &QueueName, path: Option<String>) -> Reply {
    let mut change = SettingsChange::default();
    change.group_by = Some(path);
    groups_of(&change_settings(registry, queue, change).await?).await
}

pub(super) async fn declare(parts: &DispatcherParts, caller: &Caller, call: DeclareQueue) -> Reply {
    let (name, may_store) = (call.queue.clone(), caller.grant.role.allows(Operation::DeclareQueue.need()));
    let declarations = Box::new(Declarations::new(call, may_store)?);
    let queue = open(&parts.registry, &name).await?;
    let result: QueueDeclared = queue.request(|reply| Command::Declare { reply, declarations }).await?;
    lock(&parts.history.alerts.missing_limits).note(&name, &result, parts.clock.now().wall);
    Ok(Response::from(result))
}

async fn open(registry: &QueueRegistry, queue: &QueueName) -> Result<QueueHandle, ApiError> {
    registry.open(std::slice::from_ref(queue)).await?.pop().ok_or_else(|| no_queue(queue))
}

async fn set(
    registry: &QueueRegistry,
    queue: &QueueName,
    command: impl FnOnce(RequestId) -> Command,
) -> Result<QueueHandle, ApiError> {
    let opened = open(registry, queue).await?;
    opened.request::<u64>(command).await?;
    Ok(opened)
}

pub(super) async fn settings_of(router: &Router, queue: &QueueHandle) -> Reply {
    let mut settings = queue.read(|queue, _| Box::new(queue.settings())).await?;
    settings.declared = router.settings_of(queue.name());
    settings.sources.extend(sources_of(router, queue.name()));
    Ok(Response::QueueSettings(settings))
}

pub(super) async fn limits_of(queue: &QueueHandle) -> Reply {
    queue.read(Queue::limits).await.map(Response::QueueLimits)
}

pub(super) async fn length_of(queue: &QueueHandle) -> Reply {
    queue.length().await.map(Response::QueueLength)
}

pub(super) async fn retention_of(queue: &QueueHandle) -> Reply {
    queue.read(|queue, _| Box::new(queue.retention())).await.map(Response::Retention)
}

pub(super) async fn events_of(queue: &QueueHandle) -> Reply {
    queue.read(|queue, _| queue.events().clone()).await.map(Response::QueueEvents)
}

pub(super) async fn groups_of(queue: &QueueHandle) -> Reply {
    queue.read(|queue, _| queue.groups()).await.map(Response::Groups)
}
