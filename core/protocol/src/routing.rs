//! Defines the syntax of topics, and the effect of a declared queue's settings on its messages.

mod settings;

pub use settings::{DeadLetterTarget, EXPIRES_ON_ARRIVAL, QueueSettings, QueueType, expiry_after};

use crate::requests::{ApiError, ErrorCode};

/// Splits a pattern or routing key into words. An empty text has no words.
#[inline]
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split('.').filter(|_| !text.is_empty())
}

/// Refuses a topic that uses the wildcard or list syntax of other brokers, which would only match literally
/// here.
///
/// # Errors
/// An `invalid` error that suggests the spelling that was probably meant.
pub fn check_topic(topic: &str) -> Result<(), ApiError> {
    let refuse = |why: String| Err(ApiError::new(ErrorCode::Invalid, format!("the topic {topic:?} {why}")));
    if let Some(topics) = listed_topics(topic) {
        let topics: Vec<_> = topics.iter().map(|topic| format!("{topic:?}")).collect();
        return refuse(format!("is a list; give each topic separately: {}", topics.join(" ")));
    }
    if topic.trim() != topic {
        return refuse(format!("begins or ends with a space; write {:?}", topic.trim()));
    }
    let correct = |word: &str| match (word, word.trim_matches(['*', '#', '>'])) {
        ("*" | "#", _) => word.to_owned(),
        ("+", _) => "*".to_owned(),
        (_, "") if !word.is_empty() => "#".to_owned(),
        (_, stem) if stem.contains(['*', '#']) => "*".to_owned(),
        (_, stem) => {
            let before = if word.starts_with(stem) { "" } else { "#." };
            let after = if word.ends_with(stem) { "" } else { ".#" };
            format!("{before}{stem}{after}")
        }
    };
    // MQTT separates words with slashes. A slash counts as MQTT syntax only if it is next to a wildcard.
    let is_wildcard = |part: &str| matches!(part, "*" | "#" | "+" | ">" | "**");
    let has_slashes = words(topic).any(|word| word.contains('/') && word.split('/').any(is_wildcard));
    let dotted = if has_slashes { topic.replace('/', ".") } else { topic.to_owned() };
    let corrected = words(&dotted).map(correct).collect::<Vec<_>>().join(".");
    if corrected == topic {
        return Ok(());
    }
    refuse(format!(
        "is not a valid pattern: a wildcard must be a whole word between dots (* matches one word, # \
         any number); did you mean {corrected:?}?"
    ))
}

/// Splits a text that is probably a list, such as `a.b,a.c`, `a.{b,c}` or `a.b a.c`, into topics. Returns
/// `None` for any other text.
fn listed_topics(text: &str) -> Option<Vec<String>> {
    if let Some((before, rest)) = text.split_once('{')
        && let Some((choices, after)) = rest.split_once('}')
        && choices.contains(',')
    {
        return Some(choices.split(',').map(|choice| format!("{before}{}{after}", choice.trim())).collect());
    }
    if text.contains(',') {
        return Some(text.split(',').map(|topic| topic.trim().to_owned()).collect());
    }
    // A space alone does not make a list, since a word may contain one, as in `weather.New York`.
    let parts: Vec<_> = text.split_whitespace().map(str::to_owned).collect();
    let has_wildcard_by_blank = words(text).any(|word| word.contains(' ') && word.contains(['*', '#']));
    let is_list = parts.len() > 1 && (has_wildcard_by_blank || parts.iter().all(|part| part.contains('.')));
    is_list.then_some(parts)
}
