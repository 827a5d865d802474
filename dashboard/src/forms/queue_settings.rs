//! Reads the forms on a queue's page that change its length limits, grouping and hooks, and checks that
//! the queue is still as the page has shown it.

use windlass_protocol::access::Target;
use windlass_protocol::id::QueueName;
use windlass_protocol::quantity;
use windlass_protocol::requests::{LengthView, Request, SettingsChange, ops};

use super::{Fields, number, retention};
use crate::Dashboard;
use crate::api::queues::find;
use crate::i18n::Lang;
use crate::problem::Problem;

/// Returns the values of the fields `max_length` and `max_bytes`, which are empty for no limit.
pub(crate) fn length_values(view: &LengthView) -> [String; 2] {
    [view.max_length.map(|max| max.to_string()), view.max_bytes.map(quantity::size_text)]
        .map(Option::unwrap_or_default)
}

/// Builds the request for the form with the length limits.
pub(super) fn length_request(fields: &Fields) -> Result<Request, Problem> {
    let max_bytes = fields.given("max_bytes").map(quantity::size).transpose();
    let max_bytes = max_bytes.map_err(|advice| Problem::invalid(format!("invalid size: {advice}")))?;
    let change = SettingsChange {
        max_length: fields.is_edited("max_length").then_some(number(
            fields,
            "max_length",
            "the number of jobs",
        )?),
        max_bytes: fields.is_edited("max_bytes").then_some(max_bytes),
        ..Default::default()
    };
    Ok(ops::ChangeQueueSettings { queue: QueueName::new(fields.get("queue"))?, change }.into())
}

pub(super) fn hook_removal(fields: &Fields) -> Result<Request, Problem> {
    let change = SettingsChange::hooks([(fields.get("kind").to_owned(), None)]);
    Ok(ops::ChangeQueueSettings { queue: QueueName::new(fields.get("queue"))?, change }.into())
}

/// Checks that a request neither creates a deleted queue again nor overwrites a setting that someone else has
/// changed.
pub(super) async fn check_unchanged(
    dashboard: &Dashboard,
    request: &Request,
    fields: &Fields,
) -> Result<(), Problem> {
    let Target::Queue(queue) = request.target() else { return Ok(()) };
    find(dashboard, queue).await?;
    let Request::ChangeQueueSettings(call) = request else { return Ok(()) };
    let report = dashboard.call(ops::GetQueueSettings { queue: queue.clone() }).await?;
    // The forms for the retention and the length both have a field `max_bytes`.
    let present = if call.change.retention.is_some() {
        let inputs = retention::inputs(Lang::En, &report.retention.retention).into_iter();
        Fields(inputs.map(|input| (input.name.to_owned(), input.value)).collect())
    } else {
        let ([jobs, bytes], path) = (length_values(&report.length), report.settings.group_by);
        Fields::of([("max_length", jobs), ("max_bytes", bytes), ("path", path.unwrap_or_default())])
    };
    fields.check_edits(&present)
}
