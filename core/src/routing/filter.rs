//! Defines the message filters of bindings, and the message properties that bindings can match on.

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::HeaderValue;
use crate::filter::{Filter, PreparedJob};
use crate::job::JobSpec;
use crate::requests::preview;
use crate::requests::{ApiError, ErrorCode, JobView};

/// Gives bindings access to the properties of the message that is being routed.
#[derive(Clone, Copy)]
pub struct MessageFacts<'a> {
    /// Looks up a header of the message by name.
    pub header: &'a dyn Fn(&str) -> Option<HeaderValue>,
    /// Returns the job that the message would become, for evaluating filters.
    pub job: &'a dyn Fn() -> Option<JobView>,
}

impl MessageFacts<'_> {
    /// The value for a message without headers or payload, which is routed by its routing key alone.
    pub const NONE: MessageFacts<'static> = MessageFacts { header: &|_| None, job: &|| None };

    /// Calls `route` with the headers and payload of `job`, and returns its result.
    pub fn of<T>(job: &JobSpec, route: impl FnOnce(MessageFacts<'_>) -> T) -> T {
        let header =
            |name: &str| job.meta().any_header(name).map(|value| HeaderValue::Text(value.into_owned()));
        route(MessageFacts { header: &header, job: &|| Some(preview(job.clone())) })
    }
}

/// The filter of a binding. The default matches all messages. Filters are compared, stored and shown as their
/// source text.
#[derive(Debug, Clone, Default)]
pub struct MessageFilter(Option<Arc<(String, Filter)>>);

impl MessageFilter {
    /// Parses a filter. An empty text means no filter.
    ///
    /// # Errors
    /// `Invalid` if the filter is malformed, or tests a field that messages do not have when they are
    /// published.
    pub fn parse(text: &str) -> Result<MessageFilter, ApiError> {
        let filter = Filter::parse_stored(text).map_err(|error| invalid(&error))?;
        if !filter.suits_messages() {
            let why = "a filter for messages can only test kind, tag, header, priority and args";
            return Err(invalid(&why));
        }
        Ok(MessageFilter((!filter.is_empty()).then(|| Arc::new((text.trim().to_owned(), filter)))))
    }

    /// Like [`parse`](MessageFilter::parse), but also refuses misspellings that would match nothing.
    pub(crate) fn parse_new(text: &str) -> Result<MessageFilter, ApiError> {
        let filter = MessageFilter::parse(text)?;
        filter.check_spelling().map(|()| filter)
    }

    /// Returns whether a message matches. `message` is called only if there is a filter.
    pub(crate) fn matches_message(&self, message: impl FnOnce() -> JobSpec) -> bool {
        self.0.as_ref().is_none_or(|filter| PreparedJob::new(&preview(message())).matches(&filter.1))
    }

    /// Refuses misspellings that would match nothing. Only new bindings are checked, because stored bindings
    /// must remain loadable and removable.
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

    /// Estimates the memory use in bytes. The estimate assumes the worst case, a filter with many short
    /// values.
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
