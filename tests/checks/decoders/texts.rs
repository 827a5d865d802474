//! Fuzz targets for text that users write: filters, quantities, tokens, topics, PEM files and errors.

use std::fmt::{Debug, Display};
use std::str::FromStr;

use windlass_core::access::{AccessTokenId, AccessTokenText, QueuePattern, Role, without_secrets};
use windlass_core::failure::{self, Cause, FailureId};
use windlass_core::filter::{self, FILTER_BYTES_MAX, Filter};
use windlass_core::id::{JobId, NodeName, QueueName, WorkerId};
use windlass_core::job::{JobSpec, Metadata, Payload, header};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::preview;
use windlass_core::requests::{HeldLease, Retention, json, topic_matches};
use windlass_core::retry::Backoff;
use windlass_core::routing::{MessageFilter, TopicSet, check_topic};
use windlass_core::time::millis;
use windlass_core::{attempt_log, limits, pem, quantity, shown, text};

use super::{NOW, accepted};

/// Parses a filter, and applies it to a job whose payload is the rest of the input after the first line. The
/// displayed form of a filter must parse to the same filter, and an error must point into the text.
pub fn filter(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let (text, payload) = text.split_once('\n').unwrap_or((text, "{}"));
    accepted(MessageFilter::parse(text), data);
    let parsed = Filter::parse(text);
    if let Err(error) = &parsed {
        assert!((1..=text.chars().count() + 1).contains(&error.column), "{error}");
    }
    let Some(filter) = accepted(parsed, data) else { return };
    let job = preview(JobSpec::new("send_mail", Payload::json(payload.to_owned())));
    if filter.matches(&job, NOW) {
        // The server skips the queues and states that a filter rules out.
        assert!(filter.may_take_queue(&job.queue), "{filter}");
        assert!(filter.states().is_none_or(|states| states.contains(&job.state)), "{filter}");
    }
    let displayed = filter.to_string();
    if displayed.len() <= FILTER_BYTES_MAX {
        assert_eq!(Filter::parse(&displayed), Ok(filter), "{displayed}");
    }
    let quoted = format!("kind:{}", filter::quote(text));
    accepted(Filter::parse(&quoted), quoted.as_bytes());
}

/// Parses a duration, a size, a time and a backoff policy. The first three must survive a round trip, and a
/// policy must give a delay within the limit.
pub fn quantities(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    // The parser counts milliseconds in nanoseconds, so it refuses more than 584 years of them.
    if let Some(ms) =
        accepted(quantity::duration(text), data).map(millis).filter(|ms| *ms <= u64::MAX / 1_000_000)
    {
        assert_eq!(quantity::duration(&quantity::duration_text(ms)).map(millis), Ok(ms));
    }
    if let Some(bytes) = accepted(quantity::size(text), data) {
        assert_eq!(quantity::size(&quantity::size_text(bytes)), Ok(bytes));
    }
    if let Some(at) = accepted(quantity::instant(text), data) {
        let written = at.to_rfc3339();
        // RFC 3339 has no form for the years after 9999.
        assert!(at.0 >= 253_402_300_800_000 || quantity::instant(&written) == Ok(at), "{written}");
    }
    accepted(text.parse::<windlass_core::budget::BudgetRate>(), data);
    accepted(Retention::parse_time_ms(text), data);
    accepted(Retention::parse_bytes(text), data);
    if let Some(backoff) = accepted(text.parse::<Backoff>(), data) {
        assert!([0, 1, 2, 100].iter().all(|attempt| backoff.delay_ms(*attempt, 7) <= limits::DELAY_MS_MAX));
    }
}

/// Reads the certificates and the key of a PEM file.
pub fn pem(data: &[u8]) {
    // The messages must not grow with the file, which could hold a key.
    assert!(accepted(pem::certificates(data), b"").is_none_or(|found| !found.is_empty()));
    accepted(pem::private_key(data), b"");
}

/// Cleans up pasted text, and reads JSON escapes. The result for a JSON string must agree with `serde_json`.
pub fn user_text(data: &[u8]) {
    let repaired = json::without_lone_surrogates(data);
    assert_eq!(repaired.len(), data.len());
    assert_eq!(json::without_lone_surrogates(&repaired), repaired);
    let Some(text) = accepted(text::utf8(data), b"") else { return };
    assert!(!text::value(text).starts_with(text::is_blank) && !text::first_value(text).contains('\n'));
    if let Some(name) = accepted(text::name("name", text), data) {
        assert_eq!(text::name("name", name), Ok(name));
    }
    assert!(!shown::shown(text).contains(|c| shown::steers(c) && !matches!(c, '\n' | '\t')));
    let unescaped = json::unescaped(text);
    let quoted = format!("\"{text}\"");
    if let Ok(string) = serde_json::from_slice::<String>(&json::without_lone_surrogates(quoted.as_bytes())) {
        assert_eq!(unescaped, string);
    }
    if let Err(error) = serde_json::from_str::<serde_json::Value>(text) {
        assert!(json::syntax(text, &error).len() < 300);
    }
}

/// Finds the headline, the pattern and the log in the error of an attempt. A log must not change the error
/// before it, and clipped text must keep within its limit.
pub fn failure_text(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let headline = failure::headline(text);
    assert!(text.contains(headline) && !headline.contains('\n'), "{headline:?}");
    let cause = Cause::new("k", text);
    assert!(cause.error.chars().count() <= 200, "{cause:?}");
    assert!(failure::clip(text.to_owned(), 100).len() <= 100);
    let Some((error, log)) = text.split_once('\0').filter(|(_, log)| !log.is_empty()) else { return };
    let joined = attempt_log::append(error.to_owned(), log);
    assert!(joined.len() <= limits::ERROR_BYTES_MAX);
    let (_, found) = attempt_log::split(&joined);
    assert!(found.is_some_and(|found| !found.is_empty() && log.ends_with(found)), "{joined:?}");
}

/// Parses access tokens, leases, ids and the names that [`super::records::names`] does not cover. Each must
/// survive a round trip, and the secret of a token must be removed from text for logs.
pub fn identifiers(data: &[u8]) {
    fn round_trip<T: FromStr<Err: Display> + Display + PartialEq + Debug>(text: &str) {
        if let Some(value) = accepted(text.parse::<T>(), text.as_bytes()) {
            assert_eq!(value.to_string().parse().ok(), Some(value));
        }
    }
    let Ok(text) = std::str::from_utf8(data) else { return };
    round_trip::<NamespaceName>(text);
    round_trip::<NodeName>(text);
    round_trip::<QueuePattern>(text);
    round_trip::<Role>(text);
    round_trip::<FailureId>(text);
    accepted(NamespaceName::of_virtual_host(text), data);
    accepted(serde_json::from_value::<WorkerId>(text.into()), data);
    assert!(AccessTokenId::parse(text).is_none_or(|id| id.to_string() == text));
    let redacted = without_secrets(text);
    if let Some(token) = AccessTokenText::parse(text) {
        let namespace = AccessTokenText::namespace_of(text).unwrap_or_default();
        assert!(!redacted.contains(&token.to_text()), "{redacted}");
        assert_eq!(AccessTokenText::parse(&token.to_text_in(&namespace)), Some(token));
    }
    if let Some(lease) = accepted(HeldLease::from_text(JobId([1; 16]), text), data) {
        assert_eq!(HeldLease::from_text(JobId([1; 16]), &lease.to_text()), Ok(lease));
    }
    if let Ok(queue) = QueueName::new(text) {
        assert_eq!(QueueName::from_word(&queue.to_word()), Some(queue));
    }
    let membership = vec![(header::WORKFLOW.to_owned(), text.to_owned())];
    assert_eq!(Metadata::from(membership.clone()).to_headers(), membership);
}

/// Matches the routing key in the first line against the topic patterns in the other lines. The server's
/// index must agree with the simple matcher that workers use.
pub fn topics(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    // AMQP limits keys and patterns to 255 bytes.
    let mut lines = text.split('\n').filter(|line| line.len() <= 255);
    let key = lines.next().unwrap_or_default();
    let patterns: Vec<String> = lines.take(16).map(str::to_owned).collect();
    for pattern in &patterns {
        accepted(check_topic(pattern), data);
    }
    let expected = patterns.iter().any(|pattern| topic_matches(pattern, key));
    assert_eq!(TopicSet::new(&patterns).matches(key), expected, "{key:?} and {patterns:?}");
}
