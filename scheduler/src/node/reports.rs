//! Defines what a node tells the others with its heartbeat in the database: its certificate, and the state of
//! its namespaces. A report is JSON, so that later versions can add fields.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use litemap::LiteMap;
use serde::{Deserialize, Serialize};
use tokio::time::MissedTickBehavior;
use windlass_broker::cluster::shard_watch::{ClusterView, ShardWatch};
use windlass_broker::listener::{CertificateHash, certificate_hash};
use windlass_core::cluster::ShardNo;
use windlass_core::id::NodeName;
use windlass_core::job::clip;
use windlass_core::limits;
use windlass_core::namespace::DEFAULT_SHARD;
use windlass_core::requests::NamespaceFigures;

use super::table::Table;
use crate::proxy::Peer;

/// The maximum length of an error in a report. With 64 namespaces, the report stays below its size limit.
const ERROR_BYTES_MAX: usize = 400;

/// The last report of each node that is alive or has stopped recently, by the node's name.
pub(super) type Reports = BTreeMap<String, NodeReport>;

/// One node's report.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeReport {
    /// Counts the node's reports.
    pub(super) round: u64,
    /// The time of the report by the node's system clock, in Unix milliseconds. Older versions omit it.
    pub(super) clock_ms: Option<u64>,
    certificate: Option<CertificateHash>,
    /// The problem of the certificate, if it has one. Clients connect to standbys too.
    pub(super) certificate_trouble: Option<String>,
    /// The names of the node's outboxes. Older versions do not report them.
    pub(super) outboxes: Option<Vec<String>>,
    /// The namespaces that the node serves or has failed to open.
    pub(super) namespaces: BTreeMap<ShardNo, NamespaceReport>,
}

/// The state of a namespace on one node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NamespaceReport {
    pub(super) is_served: bool,
    /// `None` if the namespace did not respond in time.
    pub(super) figures: Option<NamespaceFigures>,
    pub(super) error: Option<String>,
}

/// Returns the owner of a shard. If this node cannot read the shard's database, the reports are newer than
/// the leader row.
pub(super) fn owner_of<'a>(view: &'a ClusterView, reports: &Reports, shard: ShardNo) -> Option<&'a NodeName> {
    let serves = |node: &&NodeName| {
        let report = reports.get(node.as_str()).and_then(|report| report.namespaces.get(&shard));
        report.is_some_and(|report| report.is_served && report.error.is_none())
    };
    let row = view.rows.get(&shard);
    let has_newer_reports =
        (row.is_none() || view.problems.contains_key(&shard)) && !view.problems.contains_key(&DEFAULT_SHARD);
    let live =
        view.nodes.iter().filter(|node| has_newer_reports && node.status.silent_ms < limits::NODE_SILENCE_MS);
    live.map(|node| &node.status.name).find(serves).or_else(|| row?.leader.owner.as_ref())
}

impl Table {
    /// Passes a new report to `watch` once per heartbeat. Never returns.
    pub(super) async fn keep_reporting(self, watch: ShardWatch, outboxes: Vec<String>) {
        let mut tick = tokio::time::interval(Duration::from_millis(limits::NODE_HEARTBEAT_MS));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for round in 0.. {
            tick.tick().await;
            let leaf = self.tls.as_ref().and_then(|tls| tls.identity.leaf());
            let trouble = self.tls.as_ref().and_then(|tls| tls.identity.trouble(self.clock.now().wall));
            // Without other namespaces, nobody asks for the figures.
            let catalog = self.catalog.get();
            let namespaces =
                if catalog.has_several() { self.report_namespaces().await } else { BTreeMap::new() };
            let report = NodeReport {
                round,
                clock_ms: Some(self.clock.system_wall().0),
                certificate: leaf.as_ref().map(certificate_hash),
                certificate_trouble: trouble.map(|text| clip(text, ERROR_BYTES_MAX)),
                outboxes: Some(outboxes.clone()),
                namespaces,
            };
            let costly = self.all_local().into_iter().filter(|(shard, local)| {
                local.api.is_costly_to_move()
                    || catalog.of_shard(*shard).is_some_and(|it| self.could_lose_in_a_move(&it.name))
            });
            watch.spare(costly.map(|(shard, _)| shard).collect());
            // Serialising plain data cannot fail.
            watch.set_facts(serde_json::to_vec(&report).unwrap_or_default().into());
        }
    }

    async fn report_namespaces(&self) -> BTreeMap<ShardNo, NamespaceReport> {
        let short = |error| clip(error, ERROR_BYTES_MAX);
        let served = self.all_local().into_iter().map(|(shard, local)| async move {
            let figures = local.figures().await;
            (shard, NamespaceReport { is_served: true, figures, error: local.trouble().map(short) })
        });
        let served = join_all(served).await;
        let (catalog, mut errors) = (self.catalog.get(), self.places.borrow().errors.clone());
        errors.retain(|shard, _| catalog.namespaces().any(|record| record.shard == *shard));
        let failed = errors.into_iter().map(|(shard, error)| {
            (shard, NamespaceReport { error: Some(short(error)), ..NamespaceReport::default() })
        });
        failed.chain(served).collect()
    }

    /// Takes the reports of all nodes from `view`.
    pub(super) fn follow_reports(&self, view: &ClusterView) {
        let reports = view.nodes.iter().filter_map(|node| {
            Some((node.status.name.to_string(), serde_json::from_slice::<NodeReport>(&node.facts).ok()?))
        });
        self.reports.send_replace(reports.collect());
    }

    /// Returns the owners of the shards whose leader rows this node cannot read.
    pub(super) fn reported_owners(&self, view: &ClusterView) -> BTreeMap<ShardNo, NodeName> {
        let (reports, unread) = (self.reports.borrow(), view.problems.keys());
        unread.filter_map(|&shard| Some((shard, owner_of(view, &reports, shard)?.clone()))).collect()
    }

    /// Takes the owners of the shards from `view`.
    pub(super) fn follow_owners(&self, view: &ClusterView) {
        let remote: LiteMap<ShardNo, Arc<Peer>> = {
            let reports = self.reports.borrow();
            let others = view.nodes.iter().filter(|node| node.status.name.as_str() != self.node);
            let peers = others.filter_map(|node| {
                let (name, addresses) = (node.status.name.to_string(), node.addresses.clone());
                let certificate = reports.get(&name)?.certificate;
                Some((
                    &node.status.name,
                    Arc::new(Peer { name, addresses, key: node.key.into(), certificate }),
                ))
            });
            let peers: BTreeMap<_, _> = peers.collect();
            let owners = view
                .namespaces
                .active()
                .filter_map(|it| Some((it.shard, peers.get(owner_of(view, &reports, it.shard)?)?)));
            owners.map(|(shard, peer)| (shard, Arc::clone(peer))).collect()
        };
        self.places.send_if_modified(|places| {
            let is_changed = places.remote != remote;
            // An error of this node says nothing about a namespace that has another owner now.
            places.errors.retain(|shard, _| !remote.contains_key(shard));
            places.remote = remote;
            is_changed
        });
    }
}
