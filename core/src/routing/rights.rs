//! Authorises access to queues and exchanges. The rules are the same for every protocol.
//!
//! Access depends on the token's role, queue patterns and topics. The one exception is that a temporary queue
//! belongs to the connection or token that created it, which may read, bind, unbind, purge and delete it.
//!
//! A producer may route messages to queues, but must not read them in that way. It therefore reads only
//! queues with a UUID in their name, and only its topics and routing keys with a UUID lead there.

use super::exchanges::is_reserved;
use super::patterns::covers;
use super::{Binding, Destination, RoutingError, Topology};
use crate::access::{AccessTokenId, Caller, Grant, Operation, Principal, allows};
use crate::id::QueueName;
use crate::requests::ExchangeKind;

/// Identifies an AMQP connection within one run of the server.
pub type ConnectionNo = u32;

/// Hexadecimal digits in a UUID.
const UUID_DIGITS: usize = 32;

/// The sender of a request.
#[derive(Debug, Clone, Copy)]
pub struct Requester<'a> {
    /// The sender's rights.
    pub grant: &'a Grant,
    /// The sender's access token, if it authenticated with a token from the store.
    pub token: Option<AccessTokenId>,
    /// The sender's connection, if it uses AMQP.
    pub connection: Option<ConnectionNo>,
}

fn denied(operation: Operation, on: &str, text: String) -> RoutingError {
    RoutingError::Denied { operation, on: on.to_owned(), text }
}

/// Whether a queue name contains a UUID, with or without hyphens, as the names of reply queues do. Such a
/// name is unguessable: it cannot collide with another application's queue, and only clients that were given
/// the name can publish to it.
pub(super) fn is_reply_name(name: &QueueName) -> bool {
    has_uuid(name.as_str())
}

fn has_uuid(text: &str) -> bool {
    let mut runs = text.split(|c: char| !c.is_ascii_hexdigit() && c != '-');
    runs.any(|run| run.bytes().filter(u8::is_ascii_hexdigit).count() >= UUID_DIGITS)
}

impl<'a> Requester<'a> {
    /// Creates the requester for an authenticated caller.
    pub fn of(caller: &'a Caller, connection: Option<ConnectionNo>) -> Requester<'a> {
        let token = if let Principal::Token(id) = caller.principal { Some(id) } else { None };
        Requester { grant: &caller.grant, token, connection }
    }

    /// Checks the role, and the queue patterns if a queue is given.
    pub(super) fn check(&self, operation: Operation, queue: Option<&QueueName>) -> Result<(), RoutingError> {
        allows(self.grant, operation, queue)
            .map_err(|error| denied(operation, queue.map_or("", QueueName::as_str), error.to_string()))
    }

    /// Checks that the requester may perform an operation on an exchange. The token's queue patterns also
    /// apply to exchange names.
    ///
    /// # Errors
    /// [`RoutingError::Denied`] if the role or the patterns do not allow the operation.
    pub fn check_exchange(&self, operation: Operation, exchange: &str) -> Result<(), RoutingError> {
        self.check(operation, None)?;
        if self.grant.covers_exchange(exchange) {
            return Ok(());
        }
        let text = format!("this token is limited to patterns that do not match the exchange '{exchange}'");
        Err(denied(operation, exchange, text))
    }

    /// Checks that the requester may make `exchange` a dead-letter exchange or an alternate exchange. This is
    /// checked in advance, because no rights are checked when a message is forwarded. For the default
    /// exchange, the check applies to the queue that the routing key names.
    pub(super) fn check_forwarding(
        &self,
        exchange: &str,
        routing_key: Option<&str>,
    ) -> Result<(), RoutingError> {
        if self.is_producer() && routing_key.is_some_and(has_uuid) {
            let text = "forwarding dead letters to a reply queue needs the role worker";
            return Err(denied(Operation::Fetch, exchange, text.to_owned()));
        }
        if !exchange.is_empty() || !self.grant.is_limited() {
            return self.check_exchange(Operation::Enqueue, exchange);
        }
        let Some(queue) = routing_key.and_then(|key| QueueName::new(key).ok()) else {
            let text = "this token is limited to some queues; to forward messages to the default \
                        exchange, set x-dead-letter-routing-key to one of those queues";
            return Err(denied(Operation::Enqueue, exchange, text.to_owned()));
        };
        self.check(Operation::Enqueue, Some(&queue))
    }

    pub(super) fn check_unlimited(&self, operation: Operation, on: &str) -> Result<(), RoutingError> {
        let text = || format!("this token is limited to some queues, and cannot change the {on} of all");
        if self.grant.is_limited() { Err(denied(operation, on, text())) } else { Ok(()) }
    }

    fn is_producer(&self) -> bool {
        !self.grant.role.allows(Operation::Fetch.need())
    }

    pub(super) fn is_creator(&self, creator: Option<u64>) -> bool {
        self.token.is_some_and(|token| Some(token.0) == creator)
    }
}

impl Topology {
    /// Whether the queue is a temporary one that the requester has created.
    pub(crate) fn is_owned_by(&self, requester: Requester<'_>, name: &QueueName) -> bool {
        self.queue(name).is_some_and(|queue| match queue.owner {
            Some(owner) => requester.connection == Some(owner),
            None => {
                let is_reply_queue = queue.settings.expires_ms.is_some() && is_reply_name(name);
                (queue.settings.auto_delete || is_reply_queue) && requester.is_creator(queue.creator)
            }
        })
    }

    /// Checks that the requester may perform an operation on a queue.
    ///
    /// # Errors
    /// [`RoutingError::Denied`] if the right is missing, whether or not the queue exists.
    pub fn check_queue(
        &self,
        requester: Requester<'_>,
        operation: Operation,
        name: &QueueName,
    ) -> Result<(), RoutingError> {
        let needs_role = operation == Operation::Fetch && requester.is_producer() && !is_reply_name(name);
        match self.is_owned_by(requester, name) && !needs_role {
            true => Ok(()),
            false => requester.check(operation, Some(name)),
        }
    }

    pub(super) fn owns_destination(&self, requester: Requester<'_>, to: &Destination) -> bool {
        matches!(to, Destination::Queue(name) if self.is_owned_by(requester, name))
    }

    /// Checks that the requester may receive the messages that a new binding selects.
    pub(super) fn check_topic_right(
        &self,
        requester: Requester<'_>,
        binding: &Binding,
    ) -> Result<(), RoutingError> {
        let (grant, exchange, key) = (requester.grant, &binding.exchange, binding.routing_key.as_str());
        let is_own = self.owns_destination(requester, &binding.to);
        let has_exchange = !grant.is_limited() || grant.has_prefix_of(exchange) && !is_reserved(exchange);
        if has_exchange && !(is_own && requester.is_producer()) {
            return Ok(());
        }
        // Celery sends the tasks of a queue through an exchange and a routing key of the same name.
        let is_namesake = key == exchange
            && matches!(&binding.to, Destination::Queue(name) if name.as_str() == key && !is_own);
        let topic = match self.exchange(exchange)?.kind {
            // Celery and Nameko receive replies under a routing key that only their peers know.
            ExchangeKind::Direct if is_own && has_uuid(key) => return Ok(()),
            ExchangeKind::Topic if is_own && has_uuid(key) && !key.contains('.') => return Ok(()),
            ExchangeKind::Direct | ExchangeKind::Topic if is_namesake => return Ok(()),
            ExchangeKind::Direct | ExchangeKind::Topic => key,
            ExchangeKind::Fanout | ExchangeKind::Headers => "#",
        };
        if !grant.is_limited() {
            let text = format!(
                "receiving '{topic}' from the exchange '{exchange}' needs the role worker; a producer receives \
                 only replies, whose routing key is a UUID"
            );
            return Err(denied(Operation::BindQueue, exchange, text));
        }
        if grant.topics.iter().any(|allowed| covers(allowed, topic)) {
            return Ok(());
        }
        let text = format!(
            "this token may not subscribe to '{topic}' on the exchange '{exchange}'; use a token that was \
             created with --topic '{topic}'"
        );
        Err(denied(Operation::BindQueue, exchange, text))
    }

    /// Checks that the requester may remove bindings to a destination, which then misses their messages.
    pub(super) fn check_unbind(
        &self,
        requester: Requester<'_>,
        to: &Destination,
    ) -> Result<(), RoutingError> {
        let operation = Operation::UnbindQueue;
        if requester.grant.role.allows(operation.need()) || self.owns_destination(requester, to) {
            return Ok(());
        }
        let name = match to {
            Destination::Queue(name) => name.as_str(),
            Destination::Exchange(name) => name,
        };
        let text = format!("removing a topic or binding of '{name}' needs the role worker or operator");
        Err(denied(operation, name, text))
    }

    /// Checks whether the requester may name a queue in an AMQP method, and thus learn whether it exists.
    ///
    /// # Errors
    /// [`RoutingError::Denied`] if the right is missing, or [`RoutingError::Locked`] if the queue is
    /// exclusive to another connection.
    pub fn check_visible(&self, requester: Requester<'_>, name: &QueueName) -> Result<(), RoutingError> {
        // Skip the check for a reply queue that no longer exists, because clients still probe and clean up
        // such queues.
        if self.queue(name).is_some() || !is_reply_name(name) {
            self.check_queue(requester, Operation::InspectQueue, name)?;
        }
        self.check_unlocked(requester, name)
    }

    pub(super) fn check_unlocked(
        &self,
        requester: Requester<'_>,
        name: &QueueName,
    ) -> Result<(), RoutingError> {
        match self.queue(name).and_then(|queue| queue.owner) {
            Some(owner) if requester.connection != Some(owner) => Err(RoutingError::Locked(name.clone())),
            _ => Ok(()),
        }
    }

    /// Checks the right to publish a message to `exchange`, which routes it to `queues`.
    ///
    /// A token whose patterns match the exchange may publish regardless of which queues are bound. Otherwise
    /// the token's patterns must match each destination queue. Any token that may publish can also reach
    /// reply queues through the default exchange.
    ///
    /// # Errors
    /// [`RoutingError::Denied`] if the right is missing. The error does not reveal any queue that the
    /// publisher has not named itself.
    pub fn check_publish<'q>(
        &self,
        requester: Requester<'_>,
        exchange: &str,
        queues: impl IntoIterator<Item = &'q QueueName>,
    ) -> Result<(), RoutingError> {
        requester.check(Operation::Enqueue, None)?;
        let mut queues = queues.into_iter().peekable();
        if exchange.is_empty() {
            let is_reply_queue = |name: &QueueName| {
                self.queue(name).is_some_and(|queue| queue.settings.is_temporary()) && is_reply_name(name)
            };
            let mut others = queues.filter(|name| !is_reply_queue(name));
            return others.try_for_each(|name| requester.check(Operation::Enqueue, Some(name)));
        }
        if queues.peek().is_some() && queues.all(|name| requester.grant.covers(name)) {
            return Ok(());
        }
        requester.check_exchange(Operation::Enqueue, exchange)
    }
}
