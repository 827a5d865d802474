//! Checks the rights of a connection's caller, and logs refusals.

use windlass_core::access::{Grant, Operation};
use windlass_core::id::QueueName;
use windlass_core::requests::{ApiError, ErrorCode};

use super::declare::{queue_name, refused};
use super::error::{AmqpError, ReplyCode};
use super::session::AmqpSession;
use crate::dispatch::authorization;
use crate::queue::QueueHandle;

impl AmqpSession {
    /// Checks the caller's rights.
    pub(super) fn allow(&self, operation: Operation, queue: Option<&QueueName>) -> Result<(), AmqpError> {
        let on = || queue.map(ToString::to_string).unwrap_or_default();
        authorization::check_queues(&self.caller, operation, queue)
            .map_err(|error| self.denied(operation, &on(), error))
    }

    /// Checks whether the caller may bind queues to an exchange, or have messages forwarded to it: by another exchange, or as dead letters.
    /// Nobody's rights are checked when that happens.
    pub(super) fn allow_forwarding(
        &self,
        exchange: &str,
        routing_key: Option<&str>,
    ) -> Result<(), AmqpError> {
        if may_forward(&self.caller.grant, exchange, routing_key) {
            return Ok(());
        }
        let text = format!("this token is limited to some queues and may not use exchange '{exchange}'");
        Err(self.denied(Operation::Enqueue, exchange, ApiError::new(ErrorCode::Denied, text)))
    }

    fn denied(&self, operation: Operation, on: &str, error: ApiError) -> AmqpError {
        authorization::refused(&self.access, &self.caller, operation, on, &error);
        refused(error)
    }

    /// The queue that a method names; an empty name stands for the one declared last.
    pub(super) fn named_queue(&mut self, channel: u16, name: &str) -> Result<QueueHandle, AmqpError> {
        let last = self.channel(channel)?.last_queue.clone();
        let name = if name.is_empty() { last } else { name.to_owned() };
        if name.is_empty() {
            return Err(AmqpError::channel(ReplyCode::NOT_FOUND, "no previously declared queue"));
        }
        Ok(self.state.router().find_queue(&queue_name(&name)?, self.connection)?)
    }

    /// Checks whether the caller may publish a message to `exchange`, which routes it to `queues`.
    pub(super) fn allow_publish<'a>(
        &self,
        _exchange: &str,
        queues: impl IntoIterator<Item = &'a QueueName>,
    ) -> Result<(), AmqpError> {
        queues.into_iter().try_for_each(|queue| self.allow(Operation::Enqueue, Some(queue)))
    }

    /// Whoever may not work may still read its own exclusive queue, for answers and results.
    pub(super) fn may_take(&self, queue: &QueueHandle) -> Result<(), AmqpError> {
        let owner = self.state.router().owner_of(queue.name());
        let is_own = owner == Some(self.connection);
        self.allow(if is_own { Operation::Enqueue } else { Operation::Fetch }, Some(queue.name()))
    }
}

/// Whether a grant covers all queues that messages can reach by an exchange. The default exchange leads to the queue that the routing key
/// names; without a fixed one, publishers choose it.
fn may_forward(grant: &Grant, exchange: &str, routing_key: Option<&str>) -> bool {
    if exchange.is_empty() && grant.is_limited() {
        routing_key.and_then(|key| QueueName::new(key).ok()).is_some_and(|queue| grant.covers(&queue))
    } else {
        grant.covers_exchange(exchange)
    }
}
