//! Filters of bindings, and what bindings may ask of a message.

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::HeaderValue;
use crate::filter::{Filter, PreparedJob};
use crate::job::JobSpec;
use crate::queue::preview;
use crate::requests::{ApiError, ErrorCode, JobView};

/// What bindings may ask of a message.
#[derive(Clone, Copy)]
pub struct MessageFacts<'a> {
    /// A header, by its name.
    pub header: &'a dyn Fn(&str) -> Option<HeaderValue>,
    /// The job that it becomes.
    pub job: &'a dyn Fn() -> Option<JobView>,
}

impl MessageFacts<'_> {
    /// A message of which nothing is known but its routing key.
    pub const NONE: MessageFacts<'static> = MessageFacts { header: &|_| None, job: &|| None };

    /// Calls `route` with what is known of a job.
    pub fn of<T>(job: &JobSpec, route: impl FnOnce(MessageFacts<'_>) -> T) -> T {
        let headers = || job.options.iter().flat_map(|options| &options.headers);
        let header = |wanted: &str| {
            let found = headers().find(|(name, _)| name == wanted);
            found.map(|(_, value)| HeaderValue::Text(value.clone()))
        };
        route(MessageFacts { header: &header, job: &|| Some(preview(job.clone())) })
    }
}

/// A filter; the default takes all messages. Bindings are compared, stored and shown by its text.
#[derive(Debug, Clone, Default)]
pub struct MessageFilter(Option<Arc<(String, Filter)>>);

impl MessageFilter {
    /// Reads a filter; an empty text is none.
    ///
    /// # Errors
    /// `Invalid` for a bad one, or one that asks for what no message has when it is published.
    pub fn parse(text: &str) -> Result<MessageFilter, ApiError> {
        let filter = Filter::parse_stored(text).map_err(|error| invalid(&error))?;
        if !filter.suits_messages() {
            let why = "a message that is being published has kind, tag, header, priority and args";
            return Err(invalid(&why));
        }
        Ok(MessageFilter((!filter.is_empty()).then(|| Arc::new((text.trim().to_owned(), filter)))))
    }

    /// Refuses spellings that match nothing. Only for new bindings: stored ones must load, and be removable.
    pub(super) fn check_spelling(&self) -> Result<(), ApiError> {
        let filter = Filter::parse(self.text()).map_err(|error| invalid(&error))?;
        let Some(kind) = filter.kind_with_topic_wildcard() else { return Ok(()) };
        let correct = kind.replace('#', "*");
        Err(invalid(&format!("# is a wildcard only in topics; instead of kind:{kind} write kind:{correct}")))
    }

    /// The filter as it was written; empty if there is none.
    pub fn text(&self) -> &str {
        self.0.as_ref().map_or("", |filter| &filter.0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Approximate memory in bytes. Filters of many short values need the most for their length.
    pub(super) fn memory_bytes(&self) -> usize {
        const BYTES_PER_CHARACTER: usize = 64;
        self.text().len() * BYTES_PER_CHARACTER
    }

    pub(super) fn matches<'a, 'job: 'a>(&self, job: impl FnOnce() -> Option<&'a PreparedJob<'job>>) -> bool {
        self.0.as_ref().is_none_or(|filter| job().is_some_and(|job| job.matches(&filter.1)))
    }
}

fn invalid(why: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::Invalid, format!("the filter: {why}"))
}

impl PartialEq for MessageFilter {
    fn eq(&self, other: &MessageFilter) -> bool {
        self.text() == other.text()
    }
}

impl Eq for MessageFilter {}

impl PartialOrd for MessageFilter {
    fn partial_cmp(&self, other: &MessageFilter) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for MessageFilter {
    fn cmp(&self, other: &MessageFilter) -> Ordering {
        self.text().cmp(other.text())
    }
}

impl Serialize for MessageFilter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.text().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for MessageFilter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<MessageFilter, D::Error> {
        MessageFilter::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
