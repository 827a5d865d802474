//! Serves `/metrics` and `/metrics/node` in the Prometheus text format 0.0.4, and the health checks
//! `/healthz` and `/readyz`.
//!
//! The text is generated from the same snapshot as the overview, so a separate metrics registry is not
//! needed. The number of time series is bounded, whatever the number of queues.

mod attempts;
mod budgets;
pub(crate) mod owned;
mod queues;
mod streams;
mod usage;

use std::fmt::Write as _;

use actix_web::{HttpMessage, HttpRequest, HttpResponse};
use windlass_protocol::requests::no_namespace;
use windlass_protocol::requests::{
    ApiError, ClusterView, ErrorCode, NodeState, OutboxView, Overview, WorkflowCounts, WorkflowState, ops,
};
use windlass_protocol::time::Timestamp;

pub(crate) use queues::OtherQueues;
use queues::{length_series, queue_series};

use crate::format::float;
use crate::gateway::routing::Addressed;
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, MetricFigures};

/// Content type of metrics.
pub const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The liveness check. It only shows that the process responds, so that a slow store does not get the process
/// killed.
pub(crate) async fn healthz() -> HttpResponse {
    HttpResponse::Ok().content_type("text/plain; charset=utf-8").body("ok\n")
}

/// The readiness check of the namespace in the URL, or otherwise of the node.
pub(crate) async fn readyz(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    if !dashboard.inner.exists {
        return Err(Problem::unknown_namespace(no_namespace(&dashboard.inner.namespace).message));
    }
    let is_addressed = req.extensions().contains::<Addressed>();
    // Load balancers add parameters of their own, so others are ignored.
    let ignores_space = crate::layout::parameter(&req, "ignore_space")
        .is_some_and(|value| matches!(&*value, "true" | "1" | ""));
    let check = |dashboard: &Dashboard| match ignores_space {
        true => dashboard.inner.backend.delivers(),
        false => dashboard.inner.backend.ready(),
    };
    let ready = if is_addressed { check(&dashboard) } else { dashboard.gateway.ready(check) };
    match ready {
        Ok(()) => Ok(HttpResponse::Ok().content_type("text/plain; charset=utf-8").body("ready\n")),
        Err(reasons) => Err(ApiError::new(ErrorCode::Unavailable, reasons.join("; ")).into()),
    }
}

pub(crate) async fn metrics(dashboard: Dashboard) -> HttpResult {
    Ok(HttpResponse::Ok().content_type(METRICS_TYPE).body(namespace_metrics(&dashboard, None).await?))
}

fn workflow_series(out: &mut String, counts: WorkflowCounts) {
    let mut series = family(out, "windlass_workflows", "gauge", "Workflows that are kept, by state.");
    WorkflowState::ALL
        .into_iter()
        .for_each(|state| series.line(&[("state", state.name())], float(counts.of(state))));
    let help = "Workflows that are dead, have an idle open batch, or cannot start their failure node.";
    family(out, "windlass_workflows_stalled", "gauge", help).line(&[], float(counts.stalled));
}

/// Renders the metrics of one namespace, as far as the caller may see them. With `only_shard`, the
/// ownership of other shards is left out.
async fn namespace_metrics(dashboard: &Dashboard, only_shard: Option<u16>) -> Result<String, ApiError> {
    let overview = dashboard.call(ops::GetOverview).await?;
    let queues = dashboard.call(ops::ListQueues).await?;
    let mut cluster = dashboard.call(ops::GetCluster).await?;
    cluster.shards.retain(|shard| only_shard.is_none_or(|only| only == shard.shard));
    let sees_all = dashboard.caller.as_ref().is_some_and(|caller| !caller.grant.is_limited());
    let mut text = render(&overview, sees_all);
    let patterns = dashboard.caller.as_ref().map_or(&[][..], |caller| &caller.grant.queues);
    let MetricFigures { lengths, acceptable_delays, mut attempts, dropped_messages } =
        dashboard.inner.backend.metrics(&queues);
    length_series(&mut text, &queues, |queue| lengths.get(queue).copied());
    let temporary = dashboard.inner.backend.temporary_queues().into_iter().collect();
    let delay_ms_of = |queue: &_| acceptable_delays.get(queue).copied();
    queue_series(&mut text, queues, &temporary, delay_ms_of, patterns, &dashboard.inner.other_queues);
    let grant = &dashboard.known()?.grant;
    attempts.retain(|totals| totals.queue.as_ref().map_or(sees_all, |queue| grant.covers(queue)));
    attempts::attempt_series(&mut text, &attempts);
    usage::usage_series(&mut text, &dashboard.call(ops::GetUsage).await?);
    streams::stream_series(&mut text, &dashboard.call(ops::ListStreams).await?);
    budgets::budget_series(&mut text, &dashboard.call(ops::ListBudgets).await?, dashboard.now());
    shard_series(&mut text, &cluster);
    let help = "Whether accepted jobs are delivered, as they are at a quota or on a low disk.";
    family(&mut text, "windlass_delivering", "gauge", help)
        .line(&[], f64::from(u8::from(dashboard.inner.backend.delivers().is_ok())));
    outbox_series(&mut text, &super::outboxes::visible(dashboard).await?);
    let figures = dashboard.inner.backend.figures();
    if sees_all {
        workflow_series(&mut text, dashboard.call(ops::CountWorkflows).await?);
        let help =
            "Requests refused since the start, by reason: invalid token, missing right, or foreign site.";
        let mut series = family(&mut text, "windlass_refused_total", "counter", help);
        figures.refused.iter().for_each(|(why, count)| series.line(&[("why", why)], float(*count)));
        let help = "Messages refused or dropped since the start, by reason.";
        let mut series = family(&mut text, "windlass_messages_dropped_total", "counter", help);
        for (reason, count) in dropped_messages {
            series.line(&[("reason", reason)], float(count));
        }
        let help = "When a backup was last read to its end, or 0 if none ever was.";
        let backups = dashboard.inner.backend.backups();
        let last = backups.last_read_at.unwrap_or_default();
        family(&mut text, "windlass_last_backup_time_seconds", "gauge", help)
            .line(&[], float(last.0) / 1_000.0);
        let help = "Age of the oldest confirmed change that the continuous backup cannot restore.";
        let mut series = family(&mut text, "windlass_backup_lag_seconds", "gauge", help);
        if let Some(status) = backups.continuous {
            series.line(&[], float(status.lag_ms) / 1_000.0);
        }
    }
    tls_series(&mut text, &figures);
    Ok(text)
}

/// Serves the metrics of the node itself. A standby answers this request too, although it forwards other
/// requests to the owner.
pub(crate) async fn node(dashboard: Dashboard) -> HttpResponse {
    HttpResponse::Ok().content_type(METRICS_TYPE).body(node_metrics(&dashboard.inner.backend.figures()))
}

/// The traffic that a standby has forwarded to the owner on one of its ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RelayFigures {
    /// Open connections, including those that wait for an owner.
    pub connections: u32,
    /// Bytes from clients to the owner.
    pub up_bytes: u64,
    /// Bytes from the owner to clients.
    pub down_bytes: u64,
    /// Connections refused because there was no owner.
    pub refused: u64,
    /// Connections closed because the owner changed.
    pub cut: u64,
}

/// The state of a node, for its metrics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeFigures {
    /// The node's name.
    pub name: String,
    /// The node's state in the cluster.
    pub state: NodeState,
    /// Whether the node is the owner or knows which node is.
    pub has_owner: bool,
    /// The node's resident memory in bytes.
    pub rss_bytes: u64,
    /// The traffic forwarded since the node started, by port.
    pub relays: Vec<(&'static str, RelayFigures)>,
    /// The number of requests refused since the node started, by reason.
    pub refused: Vec<(&'static str, u64)>,
    /// When the node's TLS certificate expires, or `None` without TLS.
    pub tls_ends_at: Option<Timestamp>,
}

/// Renders the metrics of a node in the Prometheus text format.
pub fn node_metrics(figures: &NodeFigures) -> String {
    let mut out = String::with_capacity(2_048);
    family(&mut out, "windlass_node_info", "gauge", "The name and cluster state of this node.")
        .line(&[("node", &figures.name), ("state", figures.state.name())], 1.0);
    family(
        &mut out,
        "windlass_node_has_owner",
        "gauge",
        "Whether this node is the owner or knows the owner.",
    )
    .line(&[], f64::from(u8::from(figures.has_owner)));
    family(&mut out, "windlass_node_resident_memory_bytes", "gauge", "Resident memory of this node.")
        .line(&[], float(figures.rss_bytes));
    let help = "Connections that this node is forwarding to the owner.";
    let mut connections = family(&mut out, "windlass_relay_connections", "gauge", help);
    for (port, relay) in &figures.relays {
        connections.line(&[("port", port)], f64::from(relay.connections));
    }
    let help = "Bytes forwarded since the start, by direction: up (to the owner) or down (to clients).";
    let mut bytes = family(&mut out, "windlass_relay_bytes_total", "counter", help);
    for (port, relay) in &figures.relays {
        bytes.line(&[("port", port), ("way", "up")], float(relay.up_bytes));
        bytes.line(&[("port", port), ("way", "down")], float(relay.down_bytes));
    }
    let help = "Connections refused since the start because there was no owner.";
    let mut refused = family(&mut out, "windlass_relay_refused_total", "counter", help);
    for (port, relay) in &figures.relays {
        refused.line(&[("port", port)], float(relay.refused));
    }
    let help = "Connections closed since the start because the owner changed.";
    let mut cut = family(&mut out, "windlass_relay_cut_total", "counter", help);
    for (port, relay) in &figures.relays {
        cut.line(&[("port", port)], float(relay.cut));
    }
    tls_series(&mut out, figures);
    out
}

/// Writes the metric for the time until the TLS certificate expires, if there is a certificate.
fn tls_series(out: &mut String, figures: &NodeFigures) {
    if let Some(end) = figures.tls_ends_at {
        let help = "Seconds until the TLS certificate expires; negative if it has expired.";
        let left = (float(end.0) - float(crate::format::now().0)) / 1_000.0;
        family(out, "windlass_tls_expiry_seconds", "gauge", help).line(&[], left.round());
    }
}

/// Writes the time series of one metric name.
struct Family<'a> {
    out: &'a mut String,
    name: &'static str,
}

impl Family<'_> {
    fn line(&mut self, labels: &[(&str, &str)], value: f64) {
        self.part("", labels, value);
    }

    /// Writes a series whose name has a suffix, as the parts of a histogram do.
    fn part(&mut self, suffix: &str, labels: &[(&str, &str)], value: f64) {
        self.out.extend([self.name, suffix]);
        for (index, (label, text)) in labels.iter().enumerate() {
            let text = text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            let _ = write!(self.out, "{}{label}=\"{text}\"", if index == 0 { '{' } else { ',' });
        }
        if !labels.is_empty() {
            self.out.push('}');
        }
        let _ = writeln!(self.out, " {value}");
    }
}

fn family<'a>(out: &'a mut String, name: &'static str, kind: &str, help: &str) -> Family<'a> {
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
    Family { out, name }
}

/// Renders the metrics of the overview. `sees_all` says whether the caller may see every queue. Other callers
/// do not get the machine's load, because it depends on all queues.
fn render(overview: &Overview, sees_all: bool) -> String {
    let mut out = String::with_capacity(4_096);
    let node = &overview.node;
    family(&mut out, "windlass_info", "gauge", "Version of the node.")
        .line(&[("version", &node.version), ("store", &overview.store.engine)], 1.0);
    family(&mut out, "windlass_start_time_seconds", "gauge", "When the node started.")
        .line(&[], float(node.started_at.0) / 1_000.0);
    let gauges = [
        ("windlass_workers", "Connected workers.", u64::from(overview.workers)),
        ("windlass_queues", "Queues.", u64::from(overview.queues)),
        (
            "windlass_store_space_low",
            "Whether new work is refused because space is low.",
            u64::from(overview.store.space_low),
        ),
        ("windlass_problems", "Number of warnings for operators.", overview.problems.len() as u64),
    ];
    for (name, help, value) in gauges {
        family(&mut out, name, "gauge", help).line(&[], float(value));
    }
    if sees_all {
        machine_series(&mut out, overview);
    }
    out
}

/// Writes the metrics for memory, connections and disk.
fn machine_series(out: &mut String, overview: &Overview) {
    let node = &overview.node;
    let gauges = [
        ("windlass_resident_memory_bytes", "Resident memory of the node.", node.rss_bytes),
        ("windlass_connections", "Open native connections.", u64::from(node.connections)),
        ("windlass_members", "Live gossip members.", node.members.len() as u64),
        ("windlass_store_disk_bytes", "Bytes of the store on disk.", overview.store.disk_bytes),
        (
            "windlass_store_memory_bytes",
            "Bytes of recently changed keys in memory.",
            overview.store.memory_bytes,
        ),
        (
            "windlass_store_journal_bytes",
            "Journal bytes that a restart replays.",
            overview.store.journal_bytes,
        ),
    ];
    for (name, help, value) in gauges {
        family(out, name, "gauge", help).line(&[], float(value));
    }
    let counters = [
        ("windlass_store_groups_total", "Group commits written.", overview.store.groups),
        ("windlass_store_checkpoints_total", "Checkpoints done.", overview.store.checkpoints),
    ];
    for (name, help, value) in counters {
        family(out, name, "counter", help).line(&[], float(value));
    }
}

/// Writes the metrics for the store's availability and for the ownership of shards, as this node knows it.
fn shard_series(out: &mut String, cluster: &ClusterView) {
    let available = cluster.trouble.is_none();
    family(out, "windlass_store_available", "gauge", "Whether the store accepts new work.")
        .line(&[], f64::from(u8::from(available)));
    let names: Vec<String> = cluster.shards.iter().map(|shard| shard.shard.to_string()).collect();
    let shards = || names.iter().zip(&cluster.shards);
    let mut epochs = family(out, "windlass_shard_epoch", "gauge", "Epoch of the shard's owner.");
    for (name, shard) in shards() {
        epochs.line(&[("shard", name)], float(shard.epoch));
    }
    let help = "Whether this node owns the shard.";
    let mut owned = family(out, "windlass_shard_owned", "gauge", help);
    for (name, shard) in shards() {
        let ours = shard.owner.as_ref() == Some(&cluster.node);
        owned.line(&[("shard", name)], f64::from(u8::from(ours)));
    }
    let help = "Number of times that a node has claimed the shard, within the stored history.";
    let mut moves = family(out, "windlass_shard_moves_total", "counter", help);
    for (name, shard) in shards() {
        moves.line(&[("shard", name)], float(shard.moves_total));
    }
}

/// Writes the metrics of each outbox.
fn outbox_series(out: &mut String, outboxes: &[OutboxView]) {
    let mut write = |name, kind, help, value: fn(&OutboxView) -> f64| {
        let mut series = family(out, name, kind, help);
        outboxes.iter().for_each(|outbox| series.line(&[("outbox", &outbox.name)], value(outbox)));
    };
    let help = "Whether the last attempt to read the outbox succeeded.";
    write("windlass_outbox_connected", "gauge", help, |outbox| f64::from(u8::from(outbox.connected)));
    let help = "Rows of the outbox that have not become jobs yet.";
    write("windlass_outbox_pending_rows", "gauge", help, |outbox| float(outbox.pending));
    let help = "Age of the oldest pending row of the outbox.";
    write("windlass_outbox_oldest_age_seconds", "gauge", help, |outbox| {
        float(outbox.oldest_age_ms) / 1_000.0
    });
    let help = "Rows that stay in the outbox because they cannot become jobs.";
    write("windlass_outbox_refused_rows", "gauge", help, |outbox| float(outbox.refused));
    let help = "Rows of the outbox that were enqueued and deleted since this node became the owner.";
    write("windlass_outbox_relayed_total", "counter", help, |outbox| float(outbox.relayed_total));
}
