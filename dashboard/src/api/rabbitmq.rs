//! Serves the part of RabbitMQ's management API that monitoring tools and autoscalers call.
//!
//! These routes take the access token as the password of HTTP Basic authentication. A virtual host in their
//! path selects the namespace.
//!
//! `message_stats` has `publish`, `deliver_get` and `ack`; the last two both count acknowledged messages. The
//! parameter `name` ignores case, and its regular expressions have no look-around.

use std::collections::HashMap;

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use regex_lite::RegexBuilder;
use serde::Deserialize;
use serde_json::{Value, json};
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobState;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{Overview, QueueView, StateCounts, ops};

use super::{json, path, percent_decode, query, rabbitmq_hosts};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The default and the maximum number of items in a page, as in RabbitMQ.
const PAGE_SIZES: (usize, usize) = (100, 500);
/// The maximum size of a compiled regular expression in bytes. Matching takes time in proportion to it.
const PATTERN_BYTES_MAX: usize = 32 * 1024;
/// The health checks that ask whether the server accepts work.
const CHECKS: [&str; 5] =
    ["alarms", "local-alarms", "virtual-hosts", "is-in-service", "ready-to-serve-clients"];

/// Whether a path, without the base path of a namespace, belongs to this API.
pub(crate) fn serves(path: &str) -> bool {
    path.starts_with("/api/") && !path.starts_with("/api/v1/")
}

/// Returns the namespace that the virtual host in a path names, if there is one.
pub(crate) fn namespace_in(path: &str) -> Option<NamespaceName> {
    let rest = [
        "/api/queues/",
        "/api/exchanges/",
        "/api/consumers/",
        "/api/bindings/",
        "/api/vhosts/",
        "/api/aliveness-test/",
    ]
    .iter()
    .find_map(|prefix| path.strip_prefix(prefix))?;
    NamespaceName::of_virtual_host(&percent_decode(rest.split('/').next()?)?).ok()?
}

pub(super) fn host_name(namespace: &NamespaceName) -> String {
    if namespace.is_default() { "/".to_owned() } else { namespace.to_string() }
}

/// Returns the name of the namespace as a virtual host, and checks that the path names no other.
pub(super) fn virtual_host(dashboard: &Dashboard, req: &HttpRequest) -> Result<String, Problem> {
    let own = &dashboard.inner.namespace;
    let named: Option<String> = req.match_info().get("vhost").map(|_| path(req, "vhost")).transpose()?;
    match NamespaceName::of_virtual_host(named.as_deref().unwrap_or_default()) {
        Ok(name) if name.as_ref().is_none_or(|name| name == own) => Ok(host_name(own)),
        _ => Err(Problem::not_found(format!("there is no virtual host {:.100}", named.unwrap_or_default()))),
    }
}

/// Returns the fields that count messages. Delayed and dead jobs are left out, because more consumers would
/// not help them. `lag` is the number of messages that wait in a stream.
fn lengths(counts: &StateCounts, lag: u64) -> Value {
    let [ready, running] =
        [JobState::Ready, JobState::Running].map(|state| counts.get(&state).copied().unwrap_or(0));
    json!({"messages": ready + lag + running, "messages_ready": ready + lag, "messages_unacknowledged": running})
}

/// Returns the lag of each queue that is subscribed to a stream.
async fn lags(dashboard: &Dashboard) -> Result<HashMap<String, u64>, Problem> {
    let mut lags = HashMap::new();
    for mut stream in dashboard.call(ops::ListStreams).await? {
        // The list has the slowest readers of each stream.
        if stream.consumers.len() < stream.consumer_count as usize
            && stream.consumers.last().is_some_and(|it| it.lag > 0)
        {
            stream = dashboard.call(ops::GetStream { stream: stream.name }).await?;
        }
        lags.extend(stream.consumers.into_iter().filter(|it| it.is_queue).map(|it| (it.name, it.lag)));
    }
    Ok(lags)
}

fn message_stats(enqueued: u64, succeeded: u64, enqueue_rate: f64, done_rate: f64) -> Value {
    json!({
        "publish": enqueued, "publish_details": {"rate": enqueue_rate},
        "deliver_get": succeeded, "deliver_get_details": {"rate": done_rate},
        "ack": succeeded, "ack_details": {"rate": done_rate},
    })
}

fn describe(queue: &QueueView, virtual_host: &str, lags: &HashMap<String, u64>) -> Value {
    let mut fields = lengths(&queue.counts, lags.get(queue.name.as_str()).copied().unwrap_or(0));
    fields["name"] = queue.name.as_str().into();
    fields["vhost"] = virtual_host.into();
    fields["state"] = if queue.paused { "stopped" } else { "running" }.into();
    fields["consumers"] = queue.workers.into();
    fields["message_stats"] =
        message_stats(queue.enqueued_total, queue.succeeded_total, queue.enqueue_rate, queue.done_rate);
    fields
}

/// Adds the numbers in `other` to those with the same path in `total`.
fn add_numbers(total: &mut Value, other: &Value) {
    if let Some(fields) = total.as_object_mut() {
        fields.iter_mut().for_each(|(name, value)| add_numbers(value, &other[name]));
    } else if let Some((own, other)) = total.as_u64().zip(other.as_u64()) {
        *total = (own + other).into();
    } else if let Some((own, other)) = total.as_f64().zip(other.as_f64()) {
        *total = (own + other).into();
    }
}

pub(crate) async fn overview(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let all = rabbitmq_hosts::answers(&dashboard, &req, own_overview).await?;
    let total = all.into_iter().reduce(|mut total, other| {
        add_numbers(&mut total, &other);
        total
    });
    Ok(json(StatusCode::OK, &total))
}

pub(super) async fn own_overview(dashboard: &Dashboard) -> Result<Value, Problem> {
    let overview = dashboard.call(ops::GetOverview).await?;
    let Overview { node, totals: [enqueued, succeeded, ..], .. } = &overview;
    Ok(json!({
        "product_name": "Windlass",
        "product_version": node.version,
        "node": node.id,
        "cluster_name": dashboard.inner.namespace,
        "queue_totals": lengths(&overview.counts, lags(dashboard).await?.values().sum()),
        "object_totals": {"queues": overview.queues, "consumers": overview.workers, "connections": node.connections},
        "message_stats": message_stats(*enqueued, *succeeded, overview.enqueue_rate, overview.done_rate),
    }))
}

/// Other parameters, such as `columns`, are ignored.
#[derive(Deserialize)]
struct ListQuery {
    #[serde(default)]
    name: String,
    #[serde(default)]
    use_regex: bool,
    page: Option<usize>,
    page_size: Option<usize>,
}

async fn own_queues(dashboard: &Dashboard) -> Result<Value, Problem> {
    let all = dashboard.call(ops::ListQueues).await?;
    let (host, lags) = (host_name(&dashboard.inner.namespace), lags(dashboard).await?);
    Ok(all.iter().map(|queue| describe(queue, &host, &lags)).collect())
}

pub(crate) async fn queues(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    paged(&req, &rabbitmq_hosts::items(&dashboard, &req, own_queues).await?)
}

/// Answers with the items that the query selects by name and page.
pub(super) fn paged(req: &HttpRequest, all: &[Value]) -> HttpResult {
    let ListQuery { name, use_regex, page, page_size } = query(req)?;
    let pattern = if use_regex { name } else { regex_lite::escape(&name) };
    let pattern = RegexBuilder::new(&pattern).case_insensitive(true).size_limit(PATTERN_BYTES_MAX).build();
    let pattern =
        pattern.map_err(|error| Problem::malformed(format!("name is not a usable pattern: {error}")))?;
    let is_wanted = |item: &&Value| pattern.is_match(item["name"].as_str().unwrap_or_default());
    let found: Vec<_> = all.iter().filter(is_wanted).collect();
    let Some(page) = page else { return Ok(json(StatusCode::OK, &found)) };
    let size = page_size.unwrap_or(PAGE_SIZES.0);
    if page == 0 || !(1..=PAGE_SIZES.1).contains(&size) {
        return Err(Problem::malformed(format!(
            "page starts at 1, and page_size must be 1 to {}",
            PAGE_SIZES.1
        )));
    }
    let items = found.chunks(size).nth(page - 1).unwrap_or_default();
    let body = json!({
        "item_count": items.len(), "items": items, "page": page, "page_size": size,
        "page_count": found.len().div_ceil(size), "filtered_count": found.len(), "total_count": all.len(),
    });
    Ok(json(StatusCode::OK, &body))
}

pub(crate) async fn queue(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let (host, queue): (_, QueueName) = (virtual_host(&dashboard, &req)?, path(&req, "queue")?);
    let status = dashboard.call(ops::GetQueue { queue }).await?;
    Ok(json(StatusCode::OK, &describe(&status.queue, &host, &lags(&dashboard).await?)))
}

pub(crate) async fn health(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    virtual_host(&dashboard, &req)?;
    if req.match_info().get("check").is_some_and(|check| !CHECKS.contains(&check)) {
        return Err(Problem::not_found(format!("the health checks are {}", CHECKS.join(", "))));
    }
    Ok(match dashboard.inner.backend.ready() {
        Ok(()) => json(StatusCode::OK, &json!({"status": "ok"})),
        Err(reasons) => {
            json(StatusCode::SERVICE_UNAVAILABLE, &json!({"status": "failed", "reason": reasons.join("; ")}))
        }
    })
}
