//! Handles `/api/v1/queues`.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use serde::Deserialize;
use utoipa::ToSchema;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::ops::{ChangeGroupLimits, GetDemand};
use windlass_protocol::requests::{ErrorCode, QueueLimits, QueueStatus, StartRate, body, ops};

use super::{JsonRequest, forward, path, query, read_body};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OfKind {
    kind: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RetryDead {
    kind: Option<String>,
    #[serde(default)]
    reset_attempts: bool,
}

/// The maximum size of a body with queue settings.
const SETTINGS_BODY_BYTES_MAX: usize = 64 * 1024;

pub(super) type Settings<T> = JsonRequest<T, SETTINGS_BODY_BYTES_MAX>;

pub(crate) async fn list(dashboard: Dashboard) -> HttpResult {
    let queues = dashboard.call(ops::ListQueues).await?;
    Ok(super::json(StatusCode::OK, &dashboard.call(ops::GetUsage).await?.with_sizes(queues)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Deletion {
    #[serde(default)]
    if_empty: bool,
    #[serde(default)]
    running: bool,
}

pub(crate) async fn delete(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let Deletion { if_empty, running } = query(&req)?;
    forward(&dashboard, ops::DeleteQueue { queue: path(&req, "queue")?, if_empty, running }).await
}

/// Looks up a queue by name.
///
/// # Errors
/// `NotFound` if the queue does not exist or the caller may not see it.
pub(crate) async fn find(dashboard: &Dashboard, name: &QueueName) -> Result<QueueStatus, Problem> {
    let unknown = || Problem::not_found(format!("there is no queue {name}"));
    if !dashboard.known()?.grant.covers(name) {
        return Err(unknown());
    }
    let status = dashboard.call(ops::GetQueue { queue: name.clone() }).await;
    status.map_err(|error| if error.code == ErrorCode::NotFound { unknown() } else { error.into() })
}

/// Selects the jobs that a purge deletes.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Purge {
    /// Whether dead and finished jobs are deleted as well as the waiting jobs.
    all: bool,
}

pub(crate) async fn purge(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let bytes = read_body(&req, payload, SETTINGS_BODY_BYTES_MAX).await?.bytes;
    let Purge { all } = if bytes.is_empty() { Purge::default() } else { body::object(&bytes)? };
    forward(&dashboard, ops::PurgeQueue { queue: path(&req, "queue")?, all }).await
}

/// Replaces the limits of one group, of all groups with a prefix (`gold/*`), or of every group (`*`). A limit
/// that is omitted or null follows the wider patterns. A request without any limits removes the setting.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = GroupLimits)]
pub(crate) struct LimitsOfGroups {
    #[schema(min_length = 1, max_length = 128)]
    groups: String,
    /// The maximum number of jobs of each group that run at the same time. 0 pauses the group.
    at_once: Option<u32>,
    rate: Option<StartRate>,
    /// The group's share of the workers while other groups also have jobs. Defaults to 1.
    #[schema(minimum = 1, maximum = 1000)]
    weight: Option<u32>,
    /// Whether the group's jobs run one at a time, in order of arrival.
    #[schema(nullable = false)]
    in_order: Option<bool>,
    /// Whether a dead job blocks the later jobs of its group until it is retried or deleted. Requires
    /// `in_order`.
    #[schema(nullable = false)]
    dead_blocks: Option<bool>,
    /// With `false`, omitted limits are off for these groups. With `true`, they keep the values that were set
    /// on these groups, if there are any.
    #[schema(nullable = false)]
    inherit: Option<bool>,
}

/// Sets the concurrency and rate limits of one job kind in a queue. An omitted field means no limit.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = KindLimits)]
pub(crate) struct LimitsOfKind {
    #[schema(min_length = 1, max_length = 255)]
    kind: String,
    /// The maximum number of jobs of the kind that run at the same time. 0 pauses the kind.
    at_once: Option<u32>,
    rate: Option<StartRate>,
}

/// Sets the payload path from which new jobs get their group.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GroupBy {
    /// The path, such as `customer.id`, or null to stop grouping by payload.
    // The JSON key `path` is required, so that omitting it by mistake does not clear the setting.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required)]
    pub(super) path: Option<String>,
}

pub(crate) async fn put_groups(request: Settings<LimitsOfGroups>) -> HttpResult {
    let JsonRequest {
        dashboard,
        req,
        body: LimitsOfGroups { groups, at_once, rate, weight, in_order, dead_blocks, inherit },
    } = request;
    let mut change = ChangeGroupLimits::new(path(&req, "queue")?, groups.trim());
    (change.at_once, change.rate, change.weight) = (at_once.map(Some), rate.map(Some), weight.map(Some));
    (change.in_order, change.dead_blocks) = (in_order.map(Some), dead_blocks.map(Some));
    (change.replace, change.inherit) = (inherit != Some(true), inherit);
    forward(&dashboard, change).await
}

pub(crate) async fn put_kinds(request: Settings<LimitsOfKind>) -> HttpResult {
    let JsonRequest { dashboard, req, body: LimitsOfKind { kind, at_once, rate } } = request;
    let limits = QueueLimits { at_once, rate };
    forward(&dashboard, ops::SetKindLimits { queue: path(&req, "queue")?, kind, limits }).await
}

pub(crate) async fn retry_dead(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let (RetryDead { kind, reset_attempts }, queue) = (query(&req)?, path(&req, "queue")?);
    forward(&dashboard, ops::RetryDead { queue, kind, reset_attempts }).await
}

pub(crate) async fn demand(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    #[derive(Deserialize, Default)]
    #[serde(default, deny_unknown_fields)]
    struct Names {
        queues: String,
    }
    let Names { queues } = query(&req)?;
    let names = queues.split(',').map(str::trim).filter(|name| !name.is_empty());
    forward(&dashboard, GetDemand { queues: names.map(str::parse).collect::<Result<_, _>>()? }).await
}

pub(crate) async fn delete_dead(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let of: OfKind = query(&req)?;
    forward(&dashboard, ops::DeleteDead { queue: path(&req, "queue")?, kind: of.kind }).await
}
