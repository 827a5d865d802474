//! Applies the [rights](windlass_core::routing::Requester) of a connection's caller, and logs refusals.

use windlass_broker::access::rights;
use windlass_broker::queue::QueueHandle;
use windlass_broker::routing::{RoutingChanged, RoutingError};
use windlass_core::access::Operation;
use windlass_core::id::QueueName;
use windlass_core::requests::ApiError;
use windlass_core::routing::{Change, Requester};

use super::AmqpSession;
use crate::error::{AmqpError, ReplyCode, refused};

pub(crate) fn queue_name(text: &str) -> Result<QueueName, AmqpError> {
    QueueName::new(text).map_err(|error| AmqpError::invalid(error.0))
}

impl AmqpSession {
    pub(crate) fn requester(&self) -> Requester<'_> {
        Requester::of(&self.caller, Some(self.connection))
    }

    /// Checks the caller's role, and its queue patterns if a queue is given.
    pub(crate) fn allow(&self, operation: Operation, queue: Option<&QueueName>) -> Result<(), AmqpError> {
        let on = || queue.map(ToString::to_string).unwrap_or_default();
        rights::check_queues(&self.caller, operation, queue).map_err(|error| {
            rights::refused(&self.access, &self.caller, operation, &on(), &error);
            refused(error)
        })
    }

    /// Checks whether the caller may perform an operation on a queue, taking into account the caller's rights
    /// to its own temporary queues.
    pub(crate) fn allow_on_queue(&self, operation: Operation, queue: &QueueName) -> Result<(), AmqpError> {
        let checked =
            self.state.router().with_table(|table| table.check_queue(self.requester(), operation, queue));
        checked.map_err(|error| self.refusal(error))
    }

    /// Checks whether the caller may publish a message to `exchange`, which routes it to `queues`.
    pub(crate) fn allow_publish<'a>(
        &self,
        exchange: &str,
        queues: impl IntoIterator<Item = &'a QueueName>,
    ) -> Result<(), AmqpError> {
        // Most tokens may access all queues. Return early for them, to avoid locking the routing table again.
        if !self.caller.grant.is_limited() {
            return self.allow(Operation::Enqueue, None);
        }
        let checked =
            self.state.router().with_table(|table| table.check_publish(self.requester(), exchange, queues));
        checked.map_err(|error| self.refusal(error))
    }

    /// Checks whether the caller may consume from a queue.
    pub(crate) fn allow_consume(&self, queue: &QueueHandle) -> Result<(), AmqpError> {
        self.allow_on_queue(Operation::Fetch, queue.name())
    }

    /// Converts a routing error into an AMQP error, and logs it if the caller lacked a permission.
    pub(crate) fn refusal(&self, error: RoutingError) -> AmqpError {
        if let RoutingError::Denied { operation, on, .. } = &error {
            rights::refused(&self.access, &self.caller, *operation, on, &ApiError::from(error.clone()));
        }
        error.into()
    }

    /// Changes the topology and audits the change, as the other ports do. `target` describes the changed
    /// object for the audit log.
    pub(crate) async fn change(
        &self,
        change: Change,
        target: impl FnOnce() -> String,
    ) -> Result<RoutingChanged, AmqpError> {
        let changed = self.state.router().change(&self.caller, Some(self.connection), change).await;
        let changed = changed.map_err(|error| self.refusal(error))?;
        match changed.audit {
            Some(operation @ (Operation::PutStream | Operation::UnbindQueue)) => {
                self.audit.record_change(&self.caller, operation, target()).await;
            }
            Some(operation) => self.audit.note(&self.caller, operation, target(), Ok(changed.count)).await,
            None => {}
        }
        Ok(changed)
    }

    /// Parses the queue name in a method. An empty name refers to the queue that the channel declared last.
    pub(crate) fn resolve_name(&mut self, channel: u16, name: &str) -> Result<QueueName, AmqpError> {
        match (name, self.channel(channel)?.last_queue.as_str()) {
            ("", "") => Err(AmqpError::channel(ReplyCode::NOT_FOUND, "no previously declared queue")),
            ("", name) | (name, _) => queue_name(name),
        }
    }

    /// Looks up the queue that a method names. Fails if it does not exist.
    pub(crate) fn named_queue(&mut self, channel: u16, name: &str) -> Result<QueueHandle, AmqpError> {
        let name = self.resolve_name(channel, name)?;
        self.state.router().find_queue(self.requester(), &name).map_err(|error| self.refusal(error))
    }
}
