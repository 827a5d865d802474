//! Evaluates terms about paths in a JSON payload. Numbers are compared with all their digits.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::parse::day;
use super::{Compare, Pattern};
use crate::job::amqp;
use crate::job::payload_values::{elements, values_in};
use crate::requests::JobView;

/// Length of `2026-11-24`.
const DAY_BYTES: usize = 10;

/// Whether a value at the path matches one of the patterns.
pub(super) fn holds(job: &JobView, path: &[String], compare: Compare, patterns: &[Pattern]) -> bool {
    let found = values_in(json_of(job), path.iter().map(String::as_str));
    found.iter().any(|value| leaf_holds(value, compare, patterns))
}

/// Returns the payload if it may be JSON. Many AMQP clients send JSON without a content type.
pub(super) fn json_of(job: &JobView) -> Option<&str> {
    let is_untyped =
        || job.payload.content_type == amqp::UNTYPED && job.meta.envelope.amqp_properties.is_some();
    std::str::from_utf8(&job.payload.data)
        .ok()
        .filter(|_| job.payload.is_json() || is_untyped())
        .map(str::trim)
}

pub(super) fn leaf_holds(value: &str, compare: Compare, patterns: &[Pattern]) -> bool {
    match value.as_bytes().first() {
        // For a list, any element may match.
        Some(b'[') if compare != Compare::Equal || patterns.iter().all(|p| !is_star(p)) => elements(value)
            .into_iter()
            .filter(|value| !value.starts_with('['))
            .any(|value| leaf_holds(value, compare, patterns)),
        Some(b'[' | b'{') => compare == Compare::Equal && patterns.iter().any(is_star),
        Some(b'"') => {
            let Ok(text) = serde_json::from_str::<Cow<'_, str>>(value) else { return false };
            patterns.iter().any(|pattern| text_holds(&text, compare, pattern))
        }
        Some(_) => patterns.iter().any(|pattern| number_holds(value, compare, pattern)),
        None => false,
    }
}

/// Whether the pattern is a single `*`, which only tests that a value exists.
fn is_star(pattern: &Pattern) -> bool {
    pattern.pieces.len() > 1 && pattern.pieces.iter().all(String::is_empty)
}

fn text_holds(text: &str, compare: Compare, pattern: &Pattern) -> bool {
    let text = match pattern.literal() {
        Some(literal) if is_time_compared_with_date(text, literal) => &text[..DAY_BYTES],
        _ => text,
    };
    match (compare, pattern.literal()) {
        (Compare::Equal, _) => pattern.matches(text),
        // Compare a string that contains a number numerically, since numbers are often sent as strings.
        // Compare other strings alphabetically, which also orders RFC 3339 times correctly.
        (_, Some(literal)) => {
            let order = order_of(text, literal).unwrap_or_else(|| text.cmp(literal));
            compare.holds(order)
        }
        (_, None) => false,
    }
}

/// Whether `text` is a timestamp and `literal` is only a date. The date then stands for the whole day.
fn is_time_compared_with_date(text: &str, literal: &str) -> bool {
    let is_time = text.len() > DAY_BYTES && matches!(text.as_bytes()[DAY_BYTES], b'T' | b' ');
    is_time
        && literal.len() == DAY_BYTES
        && day(literal).is_some()
        && text.get(..DAY_BYTES).and_then(day).is_some()
}

/// Compares a number, `true`, `false` or `null`.
fn number_holds(value: &str, compare: Compare, pattern: &Pattern) -> bool {
    let order = pattern.literal().and_then(|literal| order_of(value, literal));
    match order {
        Some(order) => compare.holds(order),
        None => compare == Compare::Equal && pattern.matches(value),
    }
}

/// Compares two numbers by value. Integers are compared exactly, without conversion to floating point.
fn order_of(left: &str, right: &str) -> Option<Ordering> {
    if let (Ok(left), Ok(right)) = (left.parse::<i128>(), right.parse::<i128>()) {
        return Some(left.cmp(&right));
    }
    let number = |text: &str| {
        let is_number = text.starts_with(|c: char| c.is_ascii_digit() || c == '-');
        is_number.then(|| text.parse::<f64>().ok()).flatten()
    };
    number(left)?.partial_cmp(&number(right)?)
}
