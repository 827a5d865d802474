//! Evaluates a filter for a job.

use std::borrow::Cow;
use std::cmp::Ordering;

use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfc_quick};

use super::field::{MomentField, NumberField, TextField};
use super::{Compare, Filter, Pattern, Span, Test, args};
use crate::failure::Cause;
use crate::job::header;
use crate::json::unescaped;
use crate::requests::JobView;
use crate::time::Timestamp;

impl Filter {
    /// Whether the job matches.
    pub fn matches(&self, job: &JobView, now: Timestamp) -> bool {
        let now = match self.as_of() {
            // Exclude jobs that have changed since the `as_of` time, unless the filter only tests properties
            // that never change.
            Some(at)
                if job.enqueued_at > at
                    || job.has_changed_since(at) && !self.tests_only_immutable_fields() =>
            {
                return false;
            }
            Some(at) => at.min(now),
            None => now,
        };
        self.terms.iter().all(|term| term.test.holds(job, now) != term.negated)
    }

    /// Whether the filter can be applied to a message at publish time, because it only tests properties that
    /// are known by then.
    pub fn suits_messages(&self) -> bool {
        self.terms.iter().all(|term| {
            matches!(
                term.test,
                Test::Text(TextField::Kind | TextField::Tag, _)
                    | Test::Number(NumberField::Priority, ..)
                    | Test::Header(..)
                    | Test::Args(..)
                    | Test::Anywhere(_)
            )
        })
    }

    /// Whether every term tests a property that never changes.
    fn tests_only_immutable_fields(&self) -> bool {
        self.terms.iter().all(|term| match &term.test {
            Test::Text(field, _) => {
                !matches!(field, TextField::Worker | TextField::Error | TextField::Failure)
            }
            Test::Number(field, ..) => matches!(field, NumberField::Priority | NumberField::Size),
            Test::Moment(field, ..) => *field == MomentField::Enqueued,
            Test::Header(..) | Test::Age(..) | Test::AsOf(_) | Test::Args(..) => true,
            Test::State(_) | Test::Anywhere(_) => false,
        })
    }
}

impl Test {
    pub(super) fn holds(&self, job: &JobView, now: Timestamp) -> bool {
        let any = |patterns: &[Pattern], text: &str| patterns.iter().any(|pattern| pattern.matches(text));
        match self {
            Test::State(states) => states.contains(&job.state),
            Test::Text(TextField::Kind, patterns) => any(patterns, &job.kind),
            Test::Text(TextField::Queue, patterns) => {
                patterns.iter().any(|pattern| pattern.matches_bytes(job.queue.as_str()))
            }
            Test::Text(TextField::Tag, patterns) => job.tags.iter().any(|tag| any(patterns, tag)),
            Test::Text(TextField::Id, patterns) => any(patterns, &job.id.to_string()),
            Test::Text(TextField::Worker, patterns) => job
                .attempts
                .iter()
                .any(|run| any(patterns, &run.worker_name) || any(patterns, &run.worker.to_string())),
            Test::Text(TextField::Error, patterns) => patterns.iter().any(|pattern| has_error(job, pattern)),
            Test::Text(TextField::Failure, patterns) => {
                Cause::of(job).is_some_and(|cause| any(patterns, &cause.id().to_string()))
            }
            Test::Text(TextField::Group, patterns) => job.group().is_some_and(|group| any(patterns, group)),
            Test::Text(TextField::Exchange, patterns) => {
                job.meta.envelope.exchange.as_deref().is_some_and(|name| any(patterns, name))
            }
            Test::Text(TextField::RoutingKey, patterns) => {
                job.meta.envelope.routing_key.as_deref().is_some_and(|key| any(patterns, key))
            }
            Test::Header(name, patterns) => job
                .readable_headers()
                .iter()
                .any(|(known, value)| known.eq_ignore_ascii_case(name) && any(patterns, value)),
            Test::Number(field, compare, value) => {
                number(*field, job).is_some_and(|it| compare.holds(it.cmp(value)))
            }
            Test::Age(compare, ms) => compare.holds(now.since_ms(job.enqueued_at).cmp(ms)),
            // `Filter::matches` applies `as_of` to the filter as a whole.
            Test::AsOf(_) => true,
            Test::Moment(field, compare, at) => {
                instant(*field, job).is_some_and(|moment| compare.holds(at.compare_time(moment)))
            }
            Test::Args(path, Compare::Equal, patterns) if path.is_empty() => {
                is_in_payload(job, |text| patterns.iter().any(|pattern| pattern.is_in(text)))
            }
            Test::Args(path, compare, patterns) => args::holds(job, path, *compare, patterns),
            Test::Anywhere(pattern) => {
                let pattern = pattern.to_lowercase();
                let is_in = |text: &str| pattern.is_in(&text.to_lowercase());
                is_in(&job.kind)
                    || is_in(&job.id.to_string())
                    || job.tags.iter().any(|tag| is_in(tag))
                    || job.readable_headers().iter().any(|(name, value)| {
                        !name.starts_with(header::PREFIX) && pattern.matches(&value.to_lowercase())
                    })
                    || has_error(job, &pattern)
                    || is_in_payload(job, is_in)
            }
        }
    }
}

/// Searches the payload, both as sent and with its JSON escapes decoded.
fn is_in_payload(job: &JobView, is_in: impl Fn(&str) -> bool) -> bool {
    let text = String::from_utf8_lossy(&job.payload.data);
    is_in(&text) || job.payload.is_json() && matches!(unescaped(&text), Cow::Owned(plain) if is_in(&plain))
}

/// Normalises text to NFC, because some systems write `ü` as `u` followed by a combining mark.
pub(super) fn normal(text: &str) -> Cow<'_, str> {
    if text.is_ascii() || is_nfc_quick(text.chars()) == IsNormalized::Yes {
        Cow::Borrowed(text)
    } else {
        Cow::Owned(text.nfc().collect())
    }
}

impl Span {
    /// Returns whether a time is before, within or after this span.
    fn compare_time(self, moment: Timestamp) -> Ordering {
        match moment {
            before if before < self.first => Ordering::Less,
            after if after > self.last => Ordering::Greater,
            _ => Ordering::Equal,
        }
    }
}

fn has_error(job: &JobView, pattern: &Pattern) -> bool {
    let errors = job.attempts.iter().map(|run| &run.error).chain([&job.reason]);
    let pattern = pattern.to_lowercase();
    errors.filter(|error| !error.is_empty()).any(|error| pattern.is_in(&error.to_lowercase()))
}

fn number(field: NumberField, job: &JobView) -> Option<i64> {
    Some(match field {
        NumberField::Attempt => job.attempt.into(),
        NumberField::MaxAttempts => job.max_attempts.into(),
        NumberField::Crashes => job.crashes.into(),
        NumberField::Priority => job.priority.into(),
        NumberField::Size => i64::try_from(job.payload.data.len()).unwrap_or(i64::MAX),
        NumberField::Took => i64::try_from(job.took_ms()?).unwrap_or(i64::MAX),
    })
}

fn instant(field: MomentField, job: &JobView) -> Option<Timestamp> {
    match field {
        MomentField::Enqueued => Some(job.enqueued_at),
        MomentField::RunAt => Some(job.run_at),
        MomentField::Ended => job.ended_at,
    }
}

impl Pattern {
    pub(super) fn to_lowercase(&self) -> Pattern {
        Pattern { pieces: self.pieces.iter().map(|piece| piece.to_lowercase()).collect() }
    }

    /// Whether the pattern matches the whole text.
    pub(super) fn matches(&self, text: &str) -> bool {
        self.matches_bytes(&normal(text))
    }

    /// Like [`Pattern::matches`], but without normalising the text.
    pub(super) fn matches_bytes(&self, text: &str) -> bool {
        let (Some((first, rest)), Some(last)) = (self.pieces.split_first(), self.pieces.last()) else {
            return false;
        };
        if rest.is_empty() {
            return text == first;
        }
        let Some(inner) = text.strip_prefix(first.as_str()).and_then(|text| text.strip_suffix(last.as_str()))
        else {
            return false;
        };
        in_order(&rest[..rest.len() - 1], inner)
    }

    /// Whether the pattern matches a part of the text.
    pub(super) fn is_in(&self, text: &str) -> bool {
        in_order(&self.pieces, &normal(text))
    }
}

/// Whether the text contains the pieces in order. Matching the first occurrence of each piece is sufficient.
pub(super) fn in_order(pieces: &[String], text: &str) -> bool {
    let mut rest = text;
    pieces.iter().all(|piece| match rest.find(piece.as_str()) {
        Some(at) => {
            rest = &rest[at + piece.len()..];
            true
        }
        None => false,
    })
}
