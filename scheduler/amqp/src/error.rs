//! Defines AMQP errors. Each error closes either a channel or the whole connection.

use windlass_broker::message::MessageError;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::routing::RoutingError;

/// An AMQP reply code: its number, and the name that prefixes the error text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplyCode(pub(super) u16, &'static str);

impl ReplyCode {
    pub(super) const NO_ROUTE: ReplyCode = ReplyCode(312, "NO_ROUTE");
    pub(super) const CONNECTION_FORCED: ReplyCode = ReplyCode(320, "CONNECTION_FORCED");
    pub(super) const ACCESS_REFUSED: ReplyCode = ReplyCode(403, "ACCESS_REFUSED");
    pub(super) const NOT_FOUND: ReplyCode = ReplyCode(404, "NOT_FOUND");
    pub(super) const RESOURCE_LOCKED: ReplyCode = ReplyCode(405, "RESOURCE_LOCKED");
    pub(super) const PRECONDITION_FAILED: ReplyCode = ReplyCode(406, "PRECONDITION_FAILED");
    pub(super) const FRAME_ERROR: ReplyCode = ReplyCode(501, "FRAME_ERROR");
    pub(super) const SYNTAX_ERROR: ReplyCode = ReplyCode(502, "SYNTAX_ERROR");
    pub(super) const COMMAND_INVALID: ReplyCode = ReplyCode(503, "COMMAND_INVALID");
    pub(super) const CHANNEL_ERROR: ReplyCode = ReplyCode(504, "CHANNEL_ERROR");
    pub(super) const UNEXPECTED_FRAME: ReplyCode = ReplyCode(505, "UNEXPECTED_FRAME");
    pub(super) const RESOURCE_ERROR: ReplyCode = ReplyCode(506, "RESOURCE_ERROR");
    pub(super) const NOT_ALLOWED: ReplyCode = ReplyCode(530, "NOT_ALLOWED");
    pub(super) const NOT_IMPLEMENTED: ReplyCode = ReplyCode(540, "NOT_IMPLEMENTED");
    pub(super) const INTERNAL_ERROR: ReplyCode = ReplyCode(541, "INTERNAL_ERROR");
}

/// An error that is reported to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct AmqpError {
    pub(super) code: ReplyCode,
    pub(super) text: String,
    /// Whether the error closes the whole connection instead of one channel.
    pub(super) ends_connection: bool,
}

impl AmqpError {
    pub(super) fn channel(code: ReplyCode, text: impl Into<String>) -> AmqpError {
        AmqpError { code, text: text.into(), ends_connection: false }
    }

    pub(super) fn connection(code: ReplyCode, text: impl Into<String>) -> AmqpError {
        AmqpError { code, text: text.into(), ends_connection: true }
    }

    /// Returns the error for an invalid name or argument. It closes only the channel, so that a program can
    /// fall back to other arguments.
    pub(super) fn invalid(text: String) -> AmqpError {
        AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text)
    }

    /// Names the connection's virtual host in a text that was written for the default one.
    pub(super) fn in_namespace(&self, name: &windlass_core::namespace::NamespaceName) -> AmqpError {
        let host = if name.is_default() { "/" } else { name.as_str() };
        AmqpError { text: self.text.replace("in vhost '/'", &format!("in vhost '{host}'")), ..*self }
    }

    /// Returns the text that is sent to the client, truncated to the 255 bytes of a short string.
    pub(super) fn reply_text(&self) -> String {
        windlass_core::job::clip(format!("{} - {}", self.code.1, self.text), 255)
    }
}

impl std::fmt::Display for AmqpError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.reply_text())
    }
}

/// Converts an error of a queue or the store into an AMQP error.
pub(super) fn refused(error: ApiError) -> AmqpError {
    let code = match error.code {
        ErrorCode::Denied => ReplyCode::ACCESS_REFUSED,
        ErrorCode::NotFound => ReplyCode::NOT_FOUND,
        ErrorCode::Invalid | ErrorCode::TooLarge | ErrorCode::Conflict => ReplyCode::PRECONDITION_FAILED,
        ErrorCode::Internal | ErrorCode::StoreFailed => ReplyCode::INTERNAL_ERROR,
        _ => ReplyCode::RESOURCE_ERROR,
    };
    AmqpError {
        ends_connection: code == ReplyCode::INTERNAL_ERROR,
        ..AmqpError::channel(code, error.message)
    }
}

impl From<MessageError> for AmqpError {
    fn from(error: MessageError) -> AmqpError {
        match error {
            MessageError::Truncated => AmqpError::connection(ReplyCode::SYNTAX_ERROR, error.to_string()),
            MessageError::Invalid(text) => AmqpError::invalid(text),
        }
    }
}

impl From<RoutingError> for AmqpError {
    /// Uses RabbitMQ's error texts, because client programs match on them.
    fn from(error: RoutingError) -> AmqpError {
        let (code, text) = match error {
            RoutingError::NoExchange(name) => {
                (ReplyCode::NOT_FOUND, format!("no exchange '{name}' in vhost '/'"))
            }
            RoutingError::NoQueue(name) => (ReplyCode::NOT_FOUND, format!("no queue '{name}' in vhost '/'")),
            RoutingError::Differs { setting, name } => {
                let text = format!("inequivalent arg '{setting}' for '{name}' in vhost '/'");
                (ReplyCode::PRECONDITION_FAILED, text)
            }
            RoutingError::Reserved(name) => {
                let text = format!("exchange name '{name}' contains reserved prefix 'amq.*'");
                (ReplyCode::ACCESS_REFUSED, text)
            }
            RoutingError::ExchangeInUse(name) => {
                (ReplyCode::PRECONDITION_FAILED, format!("exchange '{name}' in vhost '/' in use"))
            }
            RoutingError::Internal(name) => {
                let text = format!("cannot publish to internal exchange '{name}' in vhost '/'");
                (ReplyCode::ACCESS_REFUSED, text)
            }
            RoutingError::Locked(name) => {
                let text = format!(
                    "cannot obtain exclusive access to locked queue '{name}' in vhost '/'; another connection \
                     owns it, or it exists as a permanent queue, which `windlass queue delete` removes"
                );
                (ReplyCode::RESOURCE_LOCKED, text)
            }
            RoutingError::QueueInUse(name) => {
                (ReplyCode::ACCESS_REFUSED, format!("queue '{name}' in vhost '/' in exclusive use"))
            }
            RoutingError::HasConsumers(name) => {
                (ReplyCode::PRECONDITION_FAILED, format!("queue '{name}' in vhost '/' in use"))
            }
            RoutingError::NotEmpty(name) => {
                (ReplyCode::PRECONDITION_FAILED, format!("queue '{name}' in vhost '/' not empty"))
            }
            RoutingError::ReservedQueue(_) | RoutingError::DefaultExchange | RoutingError::Denied { .. } => {
                (ReplyCode::ACCESS_REFUSED, error.to_string())
            }
            full @ RoutingError::Full { .. } => (ReplyCode::RESOURCE_ERROR, full.to_string()),
            RoutingError::Failed(error) => return refused(error),
        };
        AmqpError::channel(code, text)
    }
}
