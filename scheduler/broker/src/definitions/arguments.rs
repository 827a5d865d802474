//! Parses the arguments with which RabbitMQ's clients and definitions declare queues, streams, exchanges and
//! bindings. An error is the text for the client.
//!
//! - A name may have spaces around it. JSON fields and command line arguments ignore those of a plain name;
//!   URL paths, the dashboard, `queue delete` and Rust's `declared_queue` use the exact name.
//! - Bindings differ if their arguments do. On a headers exchange, all arguments that match every message
//!   count as the same.
//! - `x-expires` counts from the last use through any port, and restarts when a server starts or takes over.
//! - Messages that wait for a delayed retry prevent `if-empty`.

use windlass_core::job::amqp::{FieldTable, FieldValue};
use windlass_core::limits;
use windlass_core::requests::{ExchangeKind, StreamLimits};
use windlass_core::routing::{
    Binding, DeadLetterTarget, DeclaredOptions, DelayedRetry, Destination, ExchangeRecord, HeaderRule,
    HeaderValue, OptionArguments, QueueSettings, QueueType, RetriedReturns, Topology,
};

/// The argument of `queue.declare` that limits how long a consumer may hold a message.
pub const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
/// The arguments of `queue.declare` that have an effect.
pub const QUEUE_ARGUMENTS: [&str; 17] = [
    CONSUMER_TIMEOUT,
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-delayed-retry-max",
    "x-delayed-retry-min",
    "x-delayed-retry-type",
    "x-delivery-limit",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-message-ttl",
    "x-overflow",
    "x-queue-type",
    "x-single-active-consumer",
    "x-windlass-eta",
];

const MAX_AGE: &str = "x-max-age";
const MAX_BYTES: &str = "x-max-length-bytes";
/// The arguments of `queue.declare` that have an effect on a stream.
pub const STREAM_ARGUMENTS: [&str; 3] = ["x-queue-type", MAX_AGE, MAX_BYTES];

/// The argument of `exchange.declare` that names the alternate exchange.
pub(super) const ALTERNATE: &str = "alternate-exchange";
/// The argument that says how a delayed exchange routes.
const DELAYED_TYPE: &str = "x-delayed-type";
/// The arguments of `exchange.declare` that have an effect.
pub const EXCHANGE_ARGUMENTS: [&str; 2] = [ALTERNATE, DELAYED_TYPE];

/// Returns the error for an argument, in the words of RabbitMQ.
pub fn invalid(name: &str, why: &str) -> String {
    format!("invalid arg '{name}': {why}")
}

/// Computes the value of [`Binding::arguments`]. It does not depend on the order of the arguments or the
/// width of integers.
fn arguments_digest(arguments: &FieldTable) -> Option<u64> {
    let encode = |(name, value): (&str, FieldValue<'_>)| {
        let (tag, bytes) = match value {
            FieldValue::Bool(value) => (b't', vec![value.into()]),
            FieldValue::Integer(value) => (b'l', value.to_be_bytes().to_vec()),
            FieldValue::Text(text) => (b'S', text.into()),
            FieldValue::Table(bytes) => (b'F', bytes.into()),
            FieldValue::Array(bytes) => (b'A', bytes.into()),
            FieldValue::Void => (b'V', Vec::new()),
            _ => return None,
        };
        let digests = [name.as_bytes(), &bytes].map(|part| Binding::digest(part).to_be_bytes());
        Some([&[tag][..], &digests.concat()].concat())
    };
    let Some(mut pairs) = arguments.pairs().map(encode).collect::<Option<Vec<_>>>() else {
        // Values that the server does not decode, such as floats, are compared as they were sent.
        return Some(Binding::digest(&arguments.0));
    };
    pairs.sort_unstable();
    (!pairs.is_empty()).then(|| Binding::digest(&pairs.concat()))
}

/// The flags of `queue.declare`.
#[derive(Clone, Copy)]
pub struct QueueFlags {
    /// Whether the queue survives a restart.
    pub durable: bool,
    /// Whether the queue belongs to the connection that declares it.
    pub exclusive: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
}

/// The flags of `exchange.declare`.
#[derive(Clone, Copy)]
pub struct ExchangeFlags {
    /// Whether the exchange survives a restart.
    pub durable: bool,
    /// Whether the exchange is deleted with its last binding.
    pub auto_delete: bool,
    /// Whether clients are forbidden to publish to the exchange.
    pub internal: bool,
}

/// Parses the flags and arguments of `queue.declare` into queue settings.
///
/// # Errors
/// Fails if an argument has an invalid value.
pub(super) fn settings_of(
    QueueFlags { durable, exclusive, auto_delete }: QueueFlags,
    arguments: &FieldTable,
) -> Result<QueueSettings, String> {
    let number = |name: &str, least: i64, most: i64| match arguments.get(name) {
        None => Ok(None),
        Some(FieldValue::Integer(value)) if (least..=most).contains(&value) => Ok(u64::try_from(value).ok()),
        Some(_) => Err(invalid(name, &format!("expected a number from {least} to {most}"))),
    };
    let text = |name: &str| match arguments.get(name) {
        None => Ok(None),
        Some(FieldValue::Text(text)) => Ok(Some(text.to_owned())),
        Some(_) => Err(invalid(name, "expected a string")),
    };
    let (refuses_beyond, dead_letters_refused) = match text("x-overflow")?.as_deref() {
        None | Some("drop-head") => (false, false),
        Some("reject-publish") => (true, false),
        Some("reject-publish-dlx") => (true, true),
        Some(_) => {
            return Err(invalid("x-overflow", "expected drop-head, reject-publish or reject-publish-dlx"));
        }
    };
    let holds_eta = match text("x-windlass-eta")?.as_deref() {
        None | Some("deliver") => false,
        Some("hold") => true,
        Some(_) => return Err(invalid("x-windlass-eta", "expected deliver or hold")),
    };
    let is_for_streams = |name: &&str| *name == "x-max-age" || name.starts_with("x-stream-");
    if let Some(name) = arguments.pairs().map(|(name, _)| name).find(is_for_streams) {
        return Err(invalid(name, "it needs the x-queue-type stream"));
    }
    let routing_key = text("x-dead-letter-routing-key")?;
    let dead_letter = match text("x-dead-letter-exchange")? {
        Some(exchange) => Some(DeadLetterTarget { exchange, routing_key }),
        None if routing_key.is_none() => None,
        None => return Err(invalid("x-dead-letter-routing-key", "requires x-dead-letter-exchange")),
    };
    let has_unlimited_deliveries = matches!(arguments.get("x-delivery-limit"), Some(FieldValue::Integer(-1)));
    let delivery_limit =
        if has_unlimited_deliveries { None } else { number("x-delivery-limit", 0, i64::MAX)? };
    Ok(QueueSettings {
        durable,
        exclusive,
        auto_delete,
        message_ttl_ms: number("x-message-ttl", 0, i64::MAX)?,
        expires_ms: number("x-expires", 1, i64::MAX)?,
        max_priority: number("x-max-priority", 0, u8::MAX.into())?.and_then(|max| u8::try_from(max).ok()),
        max_length: number("x-max-length", 0, i64::MAX)?,
        max_length_bytes: number("x-max-length-bytes", 0, i64::MAX)?,
        refuses_beyond,
        dead_letters_refused,
        delivery_limit: delivery_limit.map(|max| u32::try_from(max).unwrap_or(u32::MAX)),
        dead_letter,
        holds_eta,
        queue_type: Some(queue_type(text("x-queue-type")?.as_deref())?),
        single_active_consumer: match arguments.get("x-single-active-consumer") {
            None => false,
            Some(FieldValue::Bool(is_single)) => is_single,
            Some(_) => return Err(invalid("x-single-active-consumer", "expected true or false")),
        },
        has_unlimited_deliveries,
    })
}

/// Parses the arguments of `queue.declare` that are not [settings](settings_of).
///
/// # Errors
/// Fails if one has an invalid value.
pub(super) fn options_of(arguments: &FieldTable) -> Result<DeclaredOptions, String> {
    let delay = |name: &str, default: Option<u64>| match (arguments.get(name), default) {
        (Some(FieldValue::Integer(ms @ 0..)), _) => Ok(ms.unsigned_abs().min(limits::DELAY_MS_MAX)),
        (None, Some(ms)) => Ok(ms),
        _ => Err(invalid(name, "expected a number of milliseconds")),
    };
    let returns = match arguments.get("x-delayed-retry-type") {
        None | Some(FieldValue::Text("disabled")) => None,
        Some(FieldValue::Text("all")) => Some(RetriedReturns::All),
        Some(FieldValue::Text("failed")) => Some(RetriedReturns::Failed),
        Some(FieldValue::Text("returned")) => Some(RetriedReturns::Returned),
        Some(_) => return Err(invalid("x-delayed-retry-type", "expected disabled, all, failed or returned")),
    };
    let mut options = DeclaredOptions::default();
    options.keeps_dead_letters = match arguments.get("x-dead-letter-strategy") {
        None | Some(FieldValue::Text("at-most-once")) => false,
        Some(FieldValue::Text("at-least-once")) => true,
        Some(_) => return Err(invalid("x-dead-letter-strategy", "expected at-most-once or at-least-once")),
    };
    options.consumer_timeout_ms = consumer_timeout_ms(arguments);
    if let Some(returns) = returns {
        let min_ms = delay("x-delayed-retry-min", None)?;
        let max_ms = delay("x-delayed-retry-max", Some(limits::DELAY_MS_MAX))?.max(min_ms);
        options.delayed_retry = Some(DelayedRetry { returns, min_ms, max_ms });
    }
    Ok(options)
}

/// Reads [`CONSUMER_TIMEOUT`]. A value that is not a positive number is ignored instead of refused, because
/// programs that send one must still be able to declare their queues.
pub fn consumer_timeout_ms(arguments: &FieldTable) -> Option<u64> {
    let Some(FieldValue::Integer(ms @ 1..)) = arguments.get(CONSUMER_TIMEOUT) else { return None };
    Some(ms.unsigned_abs().min(limits::DELAY_MS_MAX))
}

/// Extracts the arguments that [`options_of`] reads. They may be incomplete without the queue's policy.
pub(super) fn option_arguments(arguments: &FieldTable) -> OptionArguments {
    let number = |name| if let Some(FieldValue::Integer(ms)) = arguments.get(name) { Some(ms) } else { None };
    let (mut own, retry_type) = (OptionArguments::default(), arguments.text("x-delayed-retry-type"));
    own.keeps_dead_letters = arguments.text("x-dead-letter-strategy").map(|it| it == "at-least-once");
    own.retry_type = retry_type.and_then(|name| serde_json::from_value(name.into()).ok());
    own.consumer_timeout_ms = consumer_timeout_ms(arguments);
    own.is_retry_disabled = retry_type == Some("disabled");
    (own.retry_min_ms, own.retry_max_ms) = (number("x-delayed-retry-min"), number("x-delayed-retry-max"));
    own
}

fn queue_type(text: Option<&str>) -> Result<QueueType, String> {
    let why = match text {
        None | Some("classic") => return Ok(QueueType::Classic),
        Some("quorum") => return Ok(QueueType::Quorum),
        Some(other) => format!("unsupported queue type '{other}'; use classic, quorum or stream"),
    };
    Err(invalid("x-queue-type", &why))
}

/// Parses an age in RabbitMQ's form, such as `7D`, into milliseconds.
pub fn age_ms(text: &str) -> Option<u64> {
    const DAY: u64 = 24 * 3_600;
    let units = [('Y', 365 * DAY), ('M', 30 * DAY), ('D', DAY), ('h', 3_600), ('m', 60), ('s', 1)];
    let (digits, seconds) =
        units.iter().find_map(|(unit, seconds)| Some((text.strip_suffix(*unit)?, seconds)))?;
    let count: u64 = digits.parse().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    count.checked_mul(seconds * 1_000)
}

/// Returns the limits that `queue.declare` asks for, or `None` if it does not declare a stream.
///
/// # Errors
/// Fails for a flag or argument that a stream cannot have.
pub(super) fn stream_limits(
    QueueFlags { durable, exclusive, auto_delete }: QueueFlags,
    arguments: &FieldTable,
) -> Result<Option<StreamLimits>, String> {
    if arguments.text("x-queue-type") != Some("stream") {
        return Ok(None);
    }
    let flags = [("non-durable", !durable), ("exclusive-owner", exclusive), ("auto-delete", auto_delete)];
    if let Some((flag, _)) = flags.into_iter().find(|(_, is_set)| *is_set) {
        return Err(format!("invalid property '{flag}' for a stream"));
    }
    // A policy for all queues may also give a stream a consumer timeout, which is ignored there.
    let is_for_queues = |name: &&str| {
        QUEUE_ARGUMENTS.contains(name) && !STREAM_ARGUMENTS.contains(name) && *name != CONSUMER_TIMEOUT
    };
    if let Some(name) = arguments.pairs().map(|(name, _)| name).find(is_for_queues) {
        return Err(invalid(name, "a stream has only x-max-age and x-max-length-bytes"));
    }
    let age = |_| {
        let age = arguments.text(MAX_AGE).and_then(age_ms).filter(|ms| *ms > 0);
        age.ok_or_else(|| {
            invalid(MAX_AGE, "expected a number and one of the units Y, M, D, h, m, s, such as 7D")
        })
    };
    let bytes = |value| match value {
        FieldValue::Integer(bytes @ 0..) => Ok(bytes.unsigned_abs()),
        _ => Err(invalid(MAX_BYTES, "expected a number of bytes")),
    };
    let max_age_ms = arguments.get(MAX_AGE).map(age).transpose()?;
    Ok(Some(StreamLimits { max_age_ms, max_bytes: arguments.get(MAX_BYTES).map(bytes).transpose()? }))
}

/// Parses the type, flags and arguments of `exchange.declare`.
///
/// # Errors
/// Fails for an unknown type.
pub fn exchange_record(
    type_name: &str,
    ExchangeFlags { durable, auto_delete, internal }: ExchangeFlags,
    arguments: &FieldTable,
) -> Result<ExchangeRecord, String> {
    let is_delayed = type_name == "x-delayed-message";
    let routes_as = if is_delayed { arguments.text(DELAYED_TYPE).unwrap_or_default() } else { type_name };
    let kind = ExchangeKind::named(routes_as).ok_or_else(|| match is_delayed {
        true => invalid(DELAYED_TYPE, "expected direct, fanout, topic or headers"),
        false => format!(
            "unknown exchange type '{type_name}'; use direct, fanout, topic or headers, or x-delayed-message"
        ),
    })?;
    let alternate = arguments.text(ALTERNATE).map(str::to_owned);
    Ok(ExchangeRecord { kind, durable, auto_delete, internal, alternate, has_policy: false, is_delayed })
}

/// Builds a binding. The meaning of its arguments depends on the type of its exchange in `table`.
///
/// # Errors
/// Fails like `header_rule`.
pub fn binding(
    table: &Topology,
    to: Destination,
    exchange: &str,
    routing_key: &str,
    arguments: &FieldTable,
) -> Result<Binding, String> {
    let binding = Binding::new(exchange, routing_key, to);
    let has_rule = table.exchange(exchange).is_ok_and(|record| record.kind == ExchangeKind::Headers);
    let headers = if has_rule { header_rule(arguments)? } else { HeaderRule::default() };
    // Older versions stored a rule that matches everything like a binding without arguments. With a digest,
    // the arguments that have created such a binding could not remove it.
    let arguments = arguments_digest(arguments).filter(|_| !has_rule || headers != HeaderRule::default());
    Ok(Binding { headers, arguments, ..binding })
}

/// Parses the match rule of a binding to a `headers` exchange.
///
/// # Errors
/// Fails if the arguments are invalid or too large.
fn header_rule(arguments: &FieldTable) -> Result<HeaderRule, String> {
    /// Maximum size of a header match rule, in bytes. It is limited because the rule is part of a key in the
    /// store.
    const RULE_BYTES_MAX: usize = 4 * 1024;
    let (is_any, has_x) = match arguments.get("x-match") {
        None | Some(FieldValue::Text("all")) => (false, false),
        Some(FieldValue::Text("any")) => (true, false),
        Some(FieldValue::Text("all-with-x")) => (false, true),
        Some(FieldValue::Text("any-with-x")) => (true, true),
        Some(_) => {
            let text = "invalid x-match field value; expected all, any, all-with-x or any-with-x";
            return Err(text.to_owned());
        }
    };
    if arguments.0.len() > RULE_BYTES_MAX {
        return Err(format!("the arguments of a binding must not exceed {RULE_BYTES_MAX} bytes"));
    }
    let asked =
        arguments.pairs().filter(|(name, _)| *name != "x-match" && (has_x || !name.starts_with("x-")));
    let values = asked.map(|(name, value)| {
        let value = match value {
            FieldValue::Bool(value) => HeaderValue::Flag(value),
            FieldValue::Integer(value) => HeaderValue::Number(value),
            FieldValue::Text(value) => HeaderValue::Text(value.to_owned()),
            FieldValue::Void => HeaderValue::Any,
            _ => return Err(format!("header '{name}': only text, integers and booleans can be matched")),
        };
        Ok((name.to_owned(), value))
    });
    Ok(HeaderRule { is_any, values: values.collect::<Result<_, _>>()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_has_digits_and_one_of_the_units_of_rabbitmq() {
        assert_eq!(
            ["7D", "1Y", "2M", "90m", "0s"].map(|text| age_ms(text).unwrap() / 1_000),
            [604_800, 31_536_000, 5_184_000, 5_400, 0]
        );
        for text in ["7d", "7", "D", "", "+7D", "-1s", "1.5h", "1h30m", " 7D", "99999999999999999Y"] {
            assert_eq!(age_ms(text), None, "{text}");
        }
    }
}
