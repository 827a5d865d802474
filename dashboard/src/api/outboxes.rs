//! Lists the outboxes that a caller may see.

use windlass_protocol::requests::{ApiError, OutboxView, ops};

use crate::Dashboard;

/// Returns the outboxes for the overview and the metrics. A caller that is limited to some queues gets none,
/// because an outbox has rows for all queues.
pub(crate) async fn visible(dashboard: &Dashboard) -> Result<Vec<OutboxView>, ApiError> {
    let sees_all = dashboard.caller.as_ref().is_some_and(|caller| !caller.grant.is_limited());
    if sees_all { dashboard.call(ops::ListOutboxes).await } else { Ok(Vec::new()) }
}
