//! Reads and changes the settings of a queue. A change creates the queue if it does not exist.

use windlass_core::access::{Caller, Operation};
use windlass_core::id::{QueueName, RequestId};
use windlass_core::queue::{Command, Declarations};
use windlass_core::requests::ops::{ChangeGroupLimits, DeclareQueue, QueueDeclared, SetKindLimits};
use windlass_core::requests::{
    ApiError, GroupsView, QueueDefaults, QueueDefaultsChange, SettingsChange, SettingsReport,
};

use super::DispatcherParts;
use crate::definitions::policy_changes::sources_of;
use crate::mutex::lock;
use crate::queue::{QueueHandle, QueueRegistry, no_queue};

impl DispatcherParts {
    pub(super) async fn settings_of(&self, queue: &QueueHandle) -> Result<SettingsReport, ApiError> {
        let read = queue.read(|queue, now| (queue.settings(), queue.limits(now), queue.retention()));
        let (mut settings, limits, retention) = read.await?;
        settings.declared = self.router.settings_of(queue.name());
        settings.sources.extend(sources_of(&self.router, queue.name()));
        Ok(SettingsReport { settings, limits, length: queue.length().await?, retention })
    }

    pub(super) async fn change_group_limits(
        &self,
        change: Box<ChangeGroupLimits>,
    ) -> Result<GroupsView, ApiError> {
        let name = change.queue.clone();
        let queue =
            change_queue(&self.registry, &name, |reply| Command::ChangeGroupLimits { reply, change }).await?;
        queue.read(|queue, _| queue.groups()).await
    }

    pub(super) async fn set_kind_limits(&self, call: SetKindLimits) -> Result<GroupsView, ApiError> {
        let SetKindLimits { queue, kind, limits } = call;
        limits.validate_kind(&kind)?;
        let queue =
            change_queue(&self.registry, &queue, |reply| Command::SetKindLimits { reply, kind, limits })
                .await?;
        queue.read(|queue, _| queue.groups()).await
    }

    pub(super) async fn declare_queue(
        &self,
        caller: &Caller,
        call: DeclareQueue,
    ) -> Result<QueueDeclared, ApiError> {
        let (name, may_store) =
            (call.queue.clone(), caller.grant.role.allows(Operation::DeclareQueue.need()));
        let declarations = Box::new(Declarations::new(call, may_store)?);
        let queue = open_queue(&self.registry, &name).await?;
        let result: QueueDeclared = queue.request(|reply| Command::Declare { reply, declarations }).await?;
        lock(&self.history.alerts.missing_limits).note(&name, &result, self.clock.now().wall);
        Ok(result)
    }

    /// Changes the defaults for new queues. A declared queue that has had no job is stored first, because it
    /// would otherwise count as new.
    pub(super) async fn change_defaults(
        &self,
        change: QueueDefaultsChange,
    ) -> Result<QueueDefaults, ApiError> {
        change.validate()?;
        for queue in self.registry.all() {
            if queue.is_vacant() && self.router.is_declared(queue.name()) {
                // Setting `group_by` stores the queue, because unlike other settings it is written even if it
                // does not change.
                change_settings(&self.registry, queue.name(), SettingsChange::grouping_by(None)).await?;
            }
        }
        self.registry.change_defaults(change).await
    }
}

pub(super) async fn change_settings(
    registry: &QueueRegistry,
    queue: &QueueName,
    change: SettingsChange,
) -> Result<QueueHandle, ApiError> {
    change.validate()?;
    change_queue(registry, queue, |reply| Command::change_settings(reply, change)).await
}

async fn open_queue(registry: &QueueRegistry, name: &QueueName) -> Result<QueueHandle, ApiError> {
    registry.open(std::slice::from_ref(name)).await?.pop().ok_or_else(|| no_queue(name))
}

async fn change_queue(
    registry: &QueueRegistry,
    name: &QueueName,
    command: impl FnOnce(RequestId) -> Command,
) -> Result<QueueHandle, ApiError> {
    let queue = open_queue(registry, name).await?;
    queue.request::<u64>(command).await?;
    Ok(queue)
}
