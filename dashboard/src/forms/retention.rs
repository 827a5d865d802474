//! Fills and reads the form on a queue's page that changes the queue's retention.

use windlass_protocol::id::QueueName;
use windlass_protocol::quantity::{duration_text, size_text};
use windlass_protocol::requests::{Request, Retention, RetentionChange, ops};

use super::Fields;
use crate::i18n::Lang;
use crate::problem::Problem;

/// A text field of the form.
pub(crate) struct Input {
    pub(crate) name: &'static str,
    pub(crate) label: &'static str,
    /// The current setting, or empty for the default.
    pub(crate) value: String,
}

/// Returns the fields of the form with the current settings.
pub(crate) fn inputs(lang: Lang, retention: &Retention) -> Vec<Input> {
    let input = |name: &'static str, value: Option<String>| Input {
        name,
        label: lang.t(&format!("retention.{name}")),
        value: value.unwrap_or_default(),
    };
    let times =
        Retention::STATES.map(|state| input(state.name(), retention.time_ms(state).map(duration_text)));
    times.into_iter().chain([input("max_bytes", retention.max_bytes.map(size_text))]).collect()
}

/// Builds the request for a submitted form. An empty field restores the default.
pub(super) fn request(fields: &Fields) -> Result<Request, Problem> {
    let read = |name: &str, parse: fn(&str) -> Result<u64, String>| {
        let value = fields.given(name).map(parse).transpose();
        let value = value.map_err(|why| Problem::invalid(format!("{name}: {why}")))?;
        Ok::<_, Problem>(fields.is_edited(name).then_some(value))
    };
    let change = RetentionChange {
        succeeded_ms: read("succeeded", Retention::parse_time_ms)?,
        cancelled_ms: read("cancelled", Retention::parse_time_ms)?,
        expired_ms: read("expired", Retention::parse_time_ms)?,
        dead_ms: read("dead", Retention::parse_time_ms)?,
        max_bytes: read("max_bytes", Retention::parse_bytes)?,
        ..Default::default()
    };
    Ok(ops::ChangeQueueSettings { queue: QueueName::new(fields.get("queue"))?, change: change.into() }.into())
}
