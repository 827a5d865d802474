//! Serves `/metrics/owned`: the metrics of every namespace that this node owns, with its name as a label.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use actix_web::HttpResponse;
use futures_util::future::join_all;
use tokio::time::timeout;
use windlass_protocol::requests::{ApiError, ErrorCode, ops};

use super::{METRICS_TYPE, family, namespace_metrics};
use crate::Dashboard;
use crate::problem::HttpResult;

/// The name of the label. Kubernetes already sets `namespace` on every series.
const LABEL: &str = "windlass_namespace";
/// The timeout for the metrics of one namespace, so that a stalled namespace does not hide the others. It is
/// half of the time that Prometheus allows for a scrape by default.
const COLLECT_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) async fn serve(dashboard: Dashboard) -> HttpResult {
    let caller = dashboard.known()?;
    if !dashboard.is_cluster_wide() {
        let text = "/metrics/owned needs a cluster token, which `windlass token create --all-namespaces` \
                    makes; /metrics has the metrics of this token's namespace";
        return Err(ApiError::new(ErrorCode::Denied, text).into());
    }
    let owned = dashboard.gateway.all_local();
    let collected = join_all(owned.iter().map(|namespace| async move {
        let namespace = namespace.on_behalf_of(Arc::clone(caller));
        timeout(COLLECT_TIME_MAX, collect(&namespace)).await.ok()?.ok()
    }));
    let texts: Vec<Option<String>> = collected.await;
    let mut out = String::new();
    // Every namespace has a series, so that an alert can tell one without an owner from a deleted one.
    let mut is_up: BTreeMap<_, _> = dashboard.gateway.names().into_iter().map(|name| (name, false)).collect();
    let mut merged = MergedMetrics::default();
    for (namespace, text) in owned.iter().zip(&texts) {
        is_up.insert(namespace.inner.namespace.clone(), text.is_some());
        merged.add(namespace.inner.namespace.as_str(), text.as_deref().unwrap_or_default());
    }
    let help = "Whether this node owns the namespace and could collect its metrics.";
    let mut up = family(&mut out, "windlass_namespace_up", "gauge", help);
    for (name, is_up) in is_up {
        up.line(&[(LABEL, name.as_str())], f64::from(u8::from(is_up)));
    }
    out.extend(merged.families.into_values());
    Ok(HttpResponse::Ok().content_type(METRICS_TYPE).body(out))
}

/// Renders the metrics of a namespace without those of the other shards, which would otherwise be repeated
/// for every namespace.
async fn collect(dashboard: &Dashboard) -> Result<String, ApiError> {
    // A token that is limited to some queues may not list namespaces, and sees no other shards anyway.
    let all = dashboard.call(ops::ListNamespaces).await.unwrap_or_default();
    let own = all.iter().find(|namespace| namespace.name == dashboard.inner.namespace);
    namespace_metrics(dashboard, own.map(|namespace| namespace.shard)).await
}

/// The metrics of several namespaces. The text format requires that all series of a metric follow each other.
#[derive(Default)]
struct MergedMetrics<'a> {
    /// The comments and series of each metric, by its name.
    families: BTreeMap<&'a str, String>,
}

impl<'a> MergedMetrics<'a> {
    /// Adds the text that [`namespace_metrics`] has rendered for a namespace.
    fn add(&mut self, namespace: &str, text: &'a str) {
        // The series of a histogram have other names than their metric, so follow the comments.
        let (mut metric, mut is_new) = ("", false);
        for line in text.split_terminator('\n') {
            if let Some(comment) = line.strip_prefix("# ") {
                metric = comment.split(' ').nth(1).unwrap_or_default();
                if comment.starts_with("HELP") {
                    is_new = !self.families.contains_key(metric);
                }
                if is_new {
                    let _ = writeln!(self.families.entry(metric).or_default(), "{line}");
                }
            } else if let Some(end) = line.find(['{', ' ']) {
                let (name, rest) = line.split_at(end);
                let (separator, rest) = rest.strip_prefix('{').map_or(('}', rest), |labels| (',', labels));
                let out = self.families.entry(metric).or_default();
                let _ = writeln!(out, "{name}{{{LABEL}=\"{namespace}\"{separator}{rest}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries every queue name of up to three pieces that are significant in the text format.
    #[test]
    fn merged_metrics_equal_metrics_that_were_written_with_the_label() {
        let pieces = ["", " ", "{", "}", "\"", "\n", "\r", "# HELP ", "商"];
        for number in 0..pieces.len().pow(3) {
            let queue: String =
                (0..3).map(|at| pieces[number / pieces.len().pow(at) % pieces.len()]).collect();
            let mut text = String::new();
            family(&mut text, "a", "gauge", "First.").line(&[], 1.0);
            family(&mut text, "b", "counter", "Second.").line(&[("queue", &queue)], 2.0);
            let mut merged = MergedMetrics::default();
            merged.add("default", &text);
            merged.add("shop", &text);

            let mut expected = String::new();
            let mut first = family(&mut expected, "a", "gauge", "First.");
            first.line(&[(LABEL, "default")], 1.0);
            first.line(&[(LABEL, "shop")], 1.0);
            let mut second = family(&mut expected, "b", "counter", "Second.");
            second.line(&[(LABEL, "default"), ("queue", &queue)], 2.0);
            second.line(&[(LABEL, "shop"), ("queue", &queue)], 2.0);
            assert_eq!(merged.families.into_values().collect::<String>(), expected);
        }
    }
}
