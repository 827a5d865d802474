//! Compares the outboxes, the AMQP ports, the clocks and the certificates of the nodes. A namespace has only
//! those of its owner, so a move to a node with an incomplete configuration stops a part of its work.

use std::collections::BTreeSet;
use std::sync::Arc;

use windlass_broker::outbox::namespace_of;
use windlass_core::limits;
use windlass_core::namespace::NamespaceName;

use super::clock_check::SKEW_MS_MAX;
use super::table::Table;
use crate::store::postgres::nodes::NodeRow;

impl Table {
    /// Returns whether a node that could take the namespace lacks something that this one has for it.
    pub(super) fn could_lose_in_a_move(&self, namespace: &NamespaceName) -> bool {
        let (own, others) = self.services(namespace, |node| node.status.is_candidate());
        others.iter().any(|(_, theirs)| !own.is_subset(theirs))
    }

    /// Describes what another node has for the namespace and this one lacks.
    pub(super) fn missing_services(&self, namespace: &NamespaceName) -> Option<String> {
        let (own, others) = self.services(namespace, |node| node.status.silent_ms < limits::NODE_SILENCE_MS);
        let (other, missing) =
            others.iter().find_map(|(node, its)| Some((node, its.difference(&own).next()?)))?;
        Some(format!(
            "node {} owns this namespace but lacks {missing}, which node {other} has; give all nodes the same \
             settings",
            self.node
        ))
    }

    /// Describes a live node whose clock is far from this node's.
    pub(super) fn clock_difference(&self) -> Option<String> {
        let (nodes, reports) = (self.nodes(), self.reports.borrow());
        // Both times come from the same reading of the database, so an old reading does no harm.
        let time_of = |node: &NodeRow| {
            let reported = reports.get(node.status.name.as_str())?.clock_ms;
            reported.filter(|_| node.status.silent_ms < limits::NODE_SILENCE_MS)
        };
        let own = nodes.iter().find(|node| node.status.name.as_str() == self.node).and_then(time_of)?;
        let differences =
            nodes.iter().filter_map(|node| Some((time_of(node)?.abs_diff(own), &node.status.name)));
        let (ms, other) = differences.max().filter(|(ms, _)| *ms > SKEW_MS_MAX)?;
        Some(format!(
            "the clocks of the nodes {} and {other} differ by {} minutes; correct the wrong one, because a \
             clock that is ahead expires data early",
            self.node,
            (ms + 30_000) / 60_000
        ))
    }

    /// Describes the problems of the certificates of the other live nodes.
    pub(super) fn other_certificates(&self) -> Vec<String> {
        let (nodes, reports) = (self.nodes(), self.reports.borrow());
        let live = nodes.iter().filter(|node| node.status.silent_ms < limits::NODE_SILENCE_MS);
        let others = live.map(|node| node.status.name.as_str()).filter(|name| *name != self.node);
        let describe =
            |name| Some(format!("node {name}: {}", reports.get(name)?.certificate_trouble.as_ref()?));
        others.filter_map(describe).collect()
    }

    fn nodes(&self) -> Arc<[NodeRow]> {
        self.watch.get().map(|watch| watch.view().borrow().nodes.clone()).unwrap_or_default()
    }

    /// Returns the services of this node, and those of the selected nodes that report theirs.
    fn services(
        &self,
        namespace: &NamespaceName,
        is_selected: impl Fn(&NodeRow) -> bool,
    ) -> (Services, Vec<(String, Services)>) {
        let (nodes, reports) = (self.nodes(), self.reports.borrow());
        let of = |node: &NodeRow| {
            let outboxes = reports.get(node.status.name.as_str())?.outboxes.as_ref()?;
            let outboxes = outboxes.iter().filter(|outbox| namespace_of(outbox) == *namespace);
            let port = node.addresses.amqp.as_ref().map(|_| "an AMQP port".to_owned());
            Some(outboxes.map(|outbox| format!("the outbox {outbox}")).chain(port).collect::<Services>())
        };
        let Some(own) = nodes.iter().find(|node| node.status.name.as_str() == self.node).and_then(of) else {
            return Default::default();
        };
        let selected = nodes.iter().filter(|node| is_selected(node));
        (own, selected.filter_map(|node| Some((node.status.name.to_string(), of(node)?))).collect())
    }
}

/// The outboxes and ports that a node has for one namespace, as a message names them.
type Services = BTreeSet<String>;
