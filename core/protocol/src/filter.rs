//! The filter language for jobs, used by lists, bulk operations, the command line, the HTTP API and the
//! dashboard.
//!
//! ```text
//!   state:dead kind:send_* tag:eu,us error:"timed out" args.user.id:123 age>10m attempt>=3 -queue:test
//! ```
//!
//! - A filter is a list of terms; a job must match all of them. `-` before a term negates it, and so does
//!   `!=`.
//! - A term is a field, an operator and a value. `:` and `=` test for equality; `<` `<=` `>` `>=` compare.
//! - Several values after `:`, separated by commas, mean any of them.
//! - `*` in a value stands for any text. In quotes everything is literal, including spaces, commas and stars;
//!   `\"` is a quote.
//! - A date means the whole day, in UTC: `enqueued:2026-11-24` is on that day, `enqueued>2026-11-24` after
//!   it.
//! - A word without a field is searched in kind, id, tags, errors and payload, and compared with the whole
//!   value of each header, ignoring case.
//! - `args.a.b` is the value at that path of a JSON payload. A path enters every element of a list, unless it
//!   contains an index. Numbers are compared by value, with any number of digits.
//! - `as_of` fixes the point in time at which the filter is evaluated. It excludes jobs that were enqueued or
//!   began to match after that time, and ages are measured from it. This lets a bulk operation process
//!   exactly the jobs that it counted earlier.
//!
//! Common syntax from other query languages is either accepted (typographic quotes) or refused (`NOT`). If it
//! were treated as search text, it would match the wrong jobs.
//!
//! An error names the column and suggests a correction.
//!
//! ```
//! use windlass_protocol::filter::Filter;
//! let error = Filter::parse("kind:mail stat:dead").unwrap_err();
//! assert_eq!(error.to_string(), "column 11: there is no field \"stat\"; did you mean \"state\"?");
//! ```

mod args;
mod field;
mod matches;
mod parse;
mod prepared;
mod scan;

#[cfg(test)]
mod filter_test;

use std::fmt;

use crate::access::QueuePattern;
use crate::failure::FailureId;
use crate::id::{JobId, QueueName};
use crate::job::JobState;
use crate::requests::{ApiError, ErrorCode, JobQuery, ops};
use crate::time::Timestamp;

#[cfg(test)]
pub(crate) use field::FIELDS;
pub use field::FieldHelp;
pub use prepared::PreparedJob;

use field::{MomentField, NumberField, TextField};
use matches::normal;

/// The maximum length of a filter in bytes. It is limited because filters are part of URLs.
pub const FILTER_BYTES_MAX: usize = 2_048;
/// The maximum number of terms in a filter. Each term is evaluated for every scanned job.
pub(crate) const FILTER_TERMS_MAX: usize = 32;
/// The maximum number of values in one term.
pub(crate) const FILTER_VALUES_MAX: usize = 64;

/// A parsed filter. The empty one matches every job.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Filter {
    terms: Vec<Term>,
    /// The queues that the caller may see; empty for all.
    visible_queues: Vec<QueuePattern>,
}

/// Why a text is not a valid filter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("column {column}: {message}")]
pub struct FilterError {
    /// The position of the error in characters, starting at 1.
    pub column: usize,
    /// A message that describes the mistake and suggests a correction.
    pub message: String,
}

#[derive(Debug, Clone, PartialEq)]
struct Term {
    negated: bool,
    test: Test,
}

#[derive(Debug, Clone, PartialEq)]
enum Test {
    State(Vec<JobState>),
    Text(TextField, Vec<Pattern>),
    Header(String, Vec<Pattern>),
    Number(NumberField, Compare, i64),
    /// Milliseconds since the job was enqueued.
    Age(Compare, u64),
    /// The point in time at which the rest of the filter is evaluated.
    AsOf(Timestamp),
    Moment(MomentField, Compare, Span),
    Args(Vec<String>, Compare, Vec<Pattern>),
    Anywhere(Pattern),
}

/// A point in time, or a day from its first to its last millisecond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Span {
    first: Timestamp,
    last: Timestamp,
}

/// A comparison operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Compare {
    Equal,
    Less,
    LessOrEqual,
    More,
    MoreOrEqual,
}

/// A value split at its `*` wildcards into literal parts. A pattern with a single part must match the whole
/// text.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Pattern {
    pieces: Vec<String>,
}

impl Filter {
    /// Parses a filter.
    ///
    /// # Errors
    /// A [`FilterError`] with the column of the first mistake.
    pub fn parse(text: &str) -> Result<Filter, FilterError> {
        parse::parse(text)
    }

    /// Like [`parse`](Filter::parse), but also accepts payload paths in the wrong notation, which older
    /// versions may have stored.
    pub fn parse_stored(text: &str) -> Result<Filter, FilterError> {
        parse::parse_stored(text)
    }

    /// Returns the first value of a `kind:` term that uses the topic wildcard `#`, which is an ordinary
    /// character in filters.
    pub fn kind_with_topic_wildcard(&self) -> Option<String> {
        let kinds = self.terms.iter().flat_map(|term| match &term.test {
            Test::Text(TextField::Kind, patterns) => patterns.as_slice(),
            _ => &[],
        });
        kinds.map(|pattern| pattern.pieces.join("*")).find(|kind| kind.split('.').any(|word| word == "#"))
    }

    /// Builds a filter that selects the same jobs as `query`.
    pub fn of_query(query: &JobQuery) -> Filter {
        let literal = |field, text: &str| {
            let pattern = Pattern { pieces: vec![text.to_owned()] };
            Term { negated: false, test: Test::Text(field, vec![pattern]) }
        };
        let queue = query.queue.as_ref().map(|queue| literal(TextField::Queue, queue.as_str()));
        let state = query.state.map(|state| Term { negated: false, test: Test::State(vec![state]) });
        let kind = query.kind.as_ref().map(|kind| literal(TextField::Kind, &normal(kind)));
        Filter { terms: [queue, state, kind].into_iter().flatten().collect(), visible_queues: Vec::new() }
    }

    /// Restricts the filter to the queues that the caller may see. An empty list means all queues. Other
    /// queues are not scanned, so neither the results nor the paging cursor reveal them. The restriction is
    /// not part of the filter's text.
    #[must_use]
    pub fn within(mut self, visible_queues: &[QueuePattern]) -> Filter {
        self.visible_queues = visible_queues.to_vec();
        self
    }

    /// Whether the filter has no terms and so matches every job.
    pub fn is_empty(&self) -> bool {
        self.terms.is_empty()
    }

    /// Returns the states that a matching job may have, or `None` if any state can match. A scan uses this to
    /// skip whole key ranges.
    pub fn states(&self) -> Option<Vec<JobState>> {
        let wanted = |state: JobState| {
            self.terms.iter().all(|term| match &term.test {
                Test::State(states) => states.contains(&state) != term.negated,
                _ => true,
            })
        };
        let some = self.terms.iter().any(|term| matches!(term.test, Test::State(_)));
        some.then(|| JobState::ALL.into_iter().filter(|state| wanted(*state)).collect())
    }

    /// Whether a term asks for states, and does not only exclude some.
    pub fn names_state(&self) -> bool {
        self.terms.iter().any(|term| matches!(term.test, Test::State(_)) && !term.negated)
    }

    /// Whether a term asks for kinds or ids, and does not only exclude some.
    pub fn names_kind_or_id(&self) -> bool {
        let mut asked = self.terms.iter().filter(|term| !term.negated);
        asked.any(|term| matches!(term.test, Test::Text(TextField::Kind | TextField::Id, _)))
    }

    /// Whether a term tests a payload, an error or a header for which `is_public` is false. The number of
    /// matches would reveal them.
    pub fn tests_data(&self, is_public: impl Fn(&str) -> bool) -> bool {
        self.terms.iter().any(|term| match &term.test {
            Test::Text(TextField::Error, _) | Test::Args(..) | Test::Anywhere(_) => true,
            Test::Header(name, _) => !is_public(name),
            Test::State(_)
            | Test::Text(..)
            | Test::Number(..)
            | Test::Age(..)
            | Test::AsOf(_)
            | Test::Moment(..) => false,
        })
    }

    /// Whether a term asks for something, so that the filter does not match every job, or all but a few.
    pub fn is_selective(&self) -> bool {
        let has_text = |pattern: &Pattern| pattern.pieces.iter().any(|piece| !piece.is_empty());
        self.terms.iter().filter(|term| !term.negated).any(|term| match &term.test {
            Test::State(states) => JobState::ALL.iter().any(|state| !states.contains(state)),
            Test::Text(_, patterns) | Test::Header(_, patterns) | Test::Args(_, _, patterns) => {
                patterns.iter().all(has_text)
            }
            Test::Anywhere(pattern) => has_text(pattern),
            Test::Number(..) | Test::Age(..) | Test::Moment(..) => true,
            Test::AsOf(_) => false,
        })
    }

    /// Whether the filter tests nothing but the subject.
    pub fn tests_only_subject(&self) -> bool {
        let is_subject = |name: &str| name == crate::job::header::SUBJECT;
        self.terms.iter().all(|term| matches!(&term.test, Test::Header(name, _) if is_subject(name)))
    }

    /// Whether the filter tests only states and queues, so that the queues' counts say how many jobs match.
    pub fn tests_only_states_and_queues(&self) -> bool {
        self.terms.iter().all(|term| matches!(term.test, Test::State(_) | Test::Text(TextField::Queue, _)))
    }

    /// Whether the caller may see this queue.
    pub fn reaches(&self, queue: &QueueName) -> bool {
        self.visible_queues.is_empty() || self.visible_queues.iter().any(|pattern| pattern.covers(queue))
    }

    /// Whether jobs of this queue can match.
    pub fn may_take_queue(&self, queue: &QueueName) -> bool {
        let wanted = |term: &Term| match &term.test {
            Test::Text(TextField::Queue, patterns) => {
                patterns.iter().any(|pattern| pattern.matches_bytes(queue.as_str())) != term.negated
            }
            _ => true,
        };
        self.reaches(queue) && self.terms.iter().all(wanted)
    }

    /// Returns the queue if the filter names exactly one, without wildcards. Callers use it to report a
    /// missing queue as an error instead of an empty list.
    pub fn named_queue(&self) -> Option<QueueName> {
        self.terms.iter().find_map(|term| match &term.test {
            Test::Text(TextField::Queue, patterns) if !term.negated => match patterns.as_slice() {
                [only] => QueueName::new(only.literal()?).ok(),
                _ => None,
            },
            _ => None,
        })
    }

    /// Returns the sorted ids of an `id:` term without wildcards, if the filter has one. Only these jobs can
    /// match, so they can be looked up without a scan.
    pub fn required_ids(&self) -> Option<Vec<JobId>> {
        self.terms.iter().find_map(|term| match &term.test {
            Test::Text(TextField::Id, patterns) if !term.negated => {
                let ids = patterns.iter().map(|pattern| pattern.literal()?.parse().ok());
                let ids: std::collections::BTreeSet<JobId> = ids.collect::<Option<_>>()?;
                Some(ids.into_iter().collect())
            }
            _ => None,
        })
    }

    /// Returns the first search word (a term without a field) that is a complete job id. Jobs with other ids
    /// can match too, for example if their payload contains that id.
    pub fn searched_id(&self) -> Option<JobId> {
        self.terms.iter().find_map(|term| match &term.test {
            Test::Anywhere(pattern) if !term.negated => pattern.literal()?.parse().ok(),
            _ => None,
        })
    }

    /// The time given by `as_of`, or the earliest time if there are several such terms.
    pub fn as_of(&self) -> Option<Timestamp> {
        let moment = |term: &Term| match term.test {
            Test::AsOf(at) => Some(at),
            _ => None,
        };
        self.terms.iter().filter_map(moment).min()
    }

    /// Returns this filter with `as_of` set to `at`, unless it already has an earlier `as_of`.
    #[must_use]
    pub fn at(mut self, at: Timestamp) -> Filter {
        let at = self.as_of().map_or(at, |named| named.min(at));
        self = self.without_as_of();
        self.terms.push(Term { negated: false, test: Test::AsOf(at) });
        self
    }

    /// This filter without `as_of`.
    #[must_use]
    pub fn without_as_of(mut self) -> Filter {
        self.terms.retain(|term| !matches!(term.test, Test::AsOf(_)));
        self
    }

    /// This filter without the terms that a job may cease to match when it runs again and fails otherwise.
    #[must_use]
    pub fn without_attempt_terms(mut self) -> Filter {
        use {MomentField as Moment, NumberField as Number, TextField as Text};
        self.terms.retain(|term| {
            !matches!(
                term.test,
                Test::Text(Text::Error | Text::Failure | Text::Worker, _)
                    | Test::Number(
                        Number::Attempt | Number::MaxAttempts | Number::Crashes | Number::Took,
                        ..
                    )
                    | Test::Moment(Moment::RunAt | Moment::Ended, ..)
                    | Test::Age(Compare::Less | Compare::LessOrEqual, _)
            )
        });
        self
    }

    /// Appends the terms of `other` to this filter. The queue restriction of `self` is kept.
    #[must_use]
    pub fn and(mut self, other: Filter) -> Filter {
        self.terms.extend(other.terms);
        self
    }
}

impl From<JobQuery> for ops::SearchJobs {
    fn from(query: JobQuery) -> ops::SearchJobs {
        let filter = Filter::of_query(&query).to_string();
        ops::SearchJobs { filter, cursor: query.cursor, limit: query.limit }
    }
}

impl Compare {
    fn holds(self, order: std::cmp::Ordering) -> bool {
        match self {
            Compare::Equal => order.is_eq(),
            Compare::Less => order.is_lt(),
            Compare::LessOrEqual => order.is_le(),
            Compare::More => order.is_gt(),
            Compare::MoreOrEqual => order.is_ge(),
        }
    }

    fn sign(self) -> &'static str {
        match self {
            Compare::Equal => ":",
            Compare::Less => "<",
            Compare::LessOrEqual => "<=",
            Compare::More => ">",
            Compare::MoreOrEqual => ">=",
        }
    }
}

impl Pattern {
    /// Returns the pattern's text if it contains no wildcard.
    fn literal(&self) -> Option<&str> {
        match self.pieces.as_slice() {
            [only] => Some(only),
            _ => None,
        }
    }
}

/// Quotes a text, so that a filter takes it literally.
pub fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

impl FailureId {
    /// Returns the filter that selects the dead jobs of this failure, in `queue` or else in all queues.
    pub fn dead_filter(self, queue: Option<&QueueName>) -> String {
        let queue = queue.map(|queue| format!(" queue:{}", quote(queue.as_str())));
        format!("state:dead failure:{self}{}", queue.unwrap_or_default())
    }
}

impl From<FilterError> for ApiError {
    fn from(error: FilterError) -> ApiError {
        ApiError::new(ErrorCode::Invalid, format!("the filter: {error}"))
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, piece) in self.pieces.iter().enumerate() {
            if index > 0 {
                f.write_str("*")?;
            }
            if !piece.is_empty() || self.pieces.len() == 1 {
                f.write_str(&quote(piece))?;
            }
        }
        Ok(())
    }
}

fn values(patterns: &[Pattern]) -> String {
    patterns.iter().map(Pattern::to_string).collect::<Vec<_>>().join(",")
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.first.to_rfc3339();
        let day = first.split('T').next().filter(|_| self.last > self.first);
        f.write_str(day.unwrap_or(&first))
    }
}

/// Formats the filter as text that parses back to the same filter.
impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, term) in self.terms.iter().enumerate() {
            if index > 0 {
                f.write_str(" ")?;
            }
            if term.negated {
                f.write_str("-")?;
            }
            write!(f, "{}", term.test)?;
        }
        Ok(())
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Test::State(states) => {
                let names: Vec<&str> = states.iter().map(|state| state.name()).collect();
                write!(f, "state:{}", names.join(","))
            }
            Test::Text(field, patterns) => write!(f, "{}:{}", field.name(), values(patterns)),
            Test::Header(name, patterns) => write!(f, "header.{name}:{}", values(patterns)),
            Test::Number(NumberField::Took, compare, ms) => write!(f, "took{}{ms}ms", compare.sign()),
            Test::Number(field, compare, value) => write!(f, "{}{}{value}", field.name(), compare.sign()),
            Test::Age(compare, ms) => write!(f, "age{}{ms}ms", compare.sign()),
            Test::AsOf(at) => write!(f, "as_of:{}", at.to_rfc3339()),
            Test::Moment(field, compare, at) => {
                write!(f, "{}{}{at}", field.name(), compare.sign())
            }
            Test::Args(path, compare, patterns) => {
                f.write_str("args")?;
                for part in path {
                    let is_plain = !part.contains(|c| scan::ends_name(c) || ".[]'".contains(c));
                    if is_plain { write!(f, ".{part}") } else { write!(f, ".\"{part}\"") }?;
                }
                write!(f, "{}{}", compare.sign(), values(patterns))
            }
            Test::Anywhere(pattern) => write!(f, "{pattern}"),
        }
    }
}
