//! Turns the nodes of a workflow into the boxes of its diagram. Long chains and crowded columns are folded
//! into one box each, so that a workflow with hundreds of nodes still fits on a screen.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use windlass_protocol::requests::{EdgeKind, WorkflowNode};

/// A chain with at least this many nodes is folded.
const CHAIN_NODES_MIN: usize = 8;
/// In a column with more boxes than this, the jobs of each kind are folded.
const COLUMN_BOXES_MAX: usize = 8;
/// The smallest number of jobs of one kind that are worth folding.
const KIND_NODES_MIN: usize = 3;
/// If a column still has more boxes than this, all that remain are folded together.
const MIXED_BOXES_MAX: usize = 12;

/// One node, or several folded nodes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Group {
    /// The positions of the nodes in the workflow.
    pub(super) nodes: Vec<usize>,
    /// The length of the longest path from a box without dependencies.
    pub(super) column: usize,
    /// Whether each node waits for the one before it.
    pub(super) is_chain: bool,
}

/// An edge between two nodes or two groups, which are given by their positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) on: EdgeKind,
}

/// The groups, sorted by column, and the distinct links between them.
pub(super) struct Folded {
    pub(super) groups: Vec<Group>,
    pub(super) links: Vec<Link>,
}

pub(super) fn fold(nodes: &[WorkflowNode]) -> Folded {
    let positions: HashMap<&str, usize> = nodes.iter().zip(0..).map(|(node, at)| (&*node.name, at)).collect();
    let mut edges = Vec::new();
    for (to, node) in nodes.iter().enumerate() {
        let known = node.after.iter().filter_map(|edge| Some((*positions.get(&*edge.node)?, edge.on)));
        edges.extend(known.map(|(from, on)| Link { from, to, on }));
    }
    let mut groups = chains(nodes, &edges);
    let between = links(&groups, &edges);
    assign_columns(&mut groups, &between);
    let mut columns: BTreeMap<usize, Vec<Group>> = BTreeMap::new();
    for group in groups {
        columns.entry(group.column).or_default().push(group);
    }
    let groups: Vec<Group> = columns.into_values().flat_map(|column| fold_column(nodes, column)).collect();
    Folded { links: links(&groups, &edges), groups }
}

/// Returns a group for each long chain without branches, and one for each other node.
fn chains(nodes: &[WorkflowNode], edges: &[Link]) -> Vec<Group> {
    let mut followers = vec![0_usize; nodes.len()];
    for edge in edges {
        followers[edge.from] += 1;
    }
    let (mut next, mut is_first) = (vec![None; nodes.len()], vec![true; nodes.len()]);
    for &Link { from, to, on } in edges {
        // A batch keeps its own box, which shows its progress.
        let is_plain = on == EdgeKind::Success && nodes[from].batch.is_none();
        if is_plain && followers[from] == 1 && nodes[to].after.len() == 1 {
            (next[from], is_first[to]) = (Some(to), false);
        }
    }
    let mut groups = Vec::new();
    for first in (0..nodes.len()).filter(|at| is_first[*at]) {
        let chain: Vec<usize> = std::iter::successors(Some(first), |at| next[*at]).collect();
        if chain.len() >= CHAIN_NODES_MIN {
            groups.push(Group { nodes: chain, column: 0, is_chain: true });
        } else {
            groups.extend(chain.into_iter().map(|at| Group { nodes: vec![at], column: 0, is_chain: false }));
        }
    }
    groups.sort_by_key(|group| group.nodes[0]);
    groups
}

fn links(groups: &[Group], edges: &[Link]) -> Vec<Link> {
    let mut group_of = HashMap::new();
    for (at, group) in groups.iter().enumerate() {
        group_of.extend(group.nodes.iter().map(|node| (*node, at)));
    }
    let mut seen = BTreeSet::new();
    let link =
        |edge: &Link| Some(Link { from: *group_of.get(&edge.from)?, to: *group_of.get(&edge.to)?, ..*edge });
    let outer = edges.iter().filter_map(link).filter(|link| link.from != link.to);
    outer.filter(|link| seen.insert((link.from, link.to, link.on.name()))).collect()
}

/// Visits the groups in topological order, because a node may be listed before its dependencies.
fn assign_columns(groups: &mut [Group], links: &[Link]) {
    let (mut followers, mut unvisited) = (vec![Vec::new(); groups.len()], vec![0_usize; groups.len()]);
    for link in links {
        followers[link.from].push(link.to);
        unvisited[link.to] += 1;
    }
    let mut ready: Vec<usize> = (0..groups.len()).filter(|at| unvisited[*at] == 0).collect();
    while let Some(from) = ready.pop() {
        for &to in &followers[from] {
            groups[to].column = groups[to].column.max(groups[from].column + 1);
            unvisited[to] -= 1;
            if unvisited[to] == 0 {
                ready.push(to);
            }
        }
    }
}

fn fold_column(nodes: &[WorkflowNode], column: Vec<Group>) -> Vec<Group> {
    if column.len() <= COLUMN_BOXES_MAX {
        return column;
    }
    let mut by_kind: BTreeMap<Option<&str>, Vec<Group>> = BTreeMap::new();
    for group in column {
        let kind = nodes[group.nodes[0]].kind.as_deref().filter(|_| !group.is_chain);
        by_kind.entry(kind).or_default().push(group);
    }
    let (mut folded, mut rest) = (Vec::new(), Vec::new());
    for (kind, groups) in by_kind {
        if kind.is_some() && groups.len() >= KIND_NODES_MIN {
            folded.push(merge(groups));
        } else {
            rest.extend(groups);
        }
    }
    if folded.len() + rest.len() > MIXED_BOXES_MAX && rest.len() > 1 {
        rest.sort_by_key(|group| group.nodes[0]);
        rest = vec![merge(rest)];
    }
    folded.extend(rest);
    folded.sort_by_key(|group| group.nodes[0]);
    folded
}

fn merge(groups: Vec<Group>) -> Group {
    let column = groups[0].column;
    Group { nodes: groups.into_iter().flat_map(|group| group.nodes).collect(), column, is_chain: false }
}

#[cfg(test)]
pub(super) mod tests {
    use windlass_protocol::requests::{Edge, WorkflowNodeState};

    use super::*;

    /// Returns a node whose kind is its name up to the first `-`.
    pub(in crate::workflow_graph) fn node(name: &str, after: &[String]) -> WorkflowNode {
        let edge = |node: &String| Edge { node: node.clone(), on: EdgeKind::Success, field: None };
        WorkflowNode {
            name: name.to_owned(),
            state: WorkflowNodeState::Held,
            reason: String::new(),
            after: after.iter().map(edge).collect(),
            queues: Vec::new(),
            kind: name.split('-').next().map(str::to_owned),
            job: None,
            batch: None,
            started_at: None,
            ended_at: None,
        }
    }

    /// Returns the column and the number of nodes of each group.
    fn shape(nodes: &[WorkflowNode]) -> Vec<(usize, usize)> {
        fold(nodes).groups.iter().map(|group| (group.column, group.nodes.len())).collect()
    }

    #[test]
    fn column_is_the_longest_path_whatever_the_order_of_the_nodes() {
        let nodes = [node("c", &["a".into(), "b".into()]), node("b", &["a".into()]), node("a", &[])];
        let firsts: Vec<_> = fold(&nodes).groups.iter().map(|group| (group.nodes[0], group.column)).collect();
        assert_eq!(firsts, [(2, 0), (1, 1), (0, 2)]);
    }

    #[test]
    fn parallel_branches_are_folded_by_kind_and_share_their_links() {
        let mut nodes = vec![node("split", &[])];
        for n in 0..99 {
            nodes.push(node(&format!("resize-{n}"), &["split".into()]));
            nodes.push(node(&format!("upload-{n}"), &[format!("resize-{n}")]));
        }
        nodes.push(node("join", &(0..99).map(|n| format!("upload-{n}")).collect::<Vec<_>>()));
        assert_eq!(shape(&nodes), [(0, 1), (1, 99), (2, 99), (3, 1)]);
        assert_eq!(fold(&nodes).links.len(), 3);
    }

    #[test]
    fn long_chain_is_folded_up_to_an_edge_of_another_kind() {
        let mut nodes = vec![node("n0", &[])];
        nodes.extend((1..200).map(|n| node(&format!("n{n}"), &[format!("n{}", n - 1)])));
        nodes[199].after[0].on = EdgeKind::Death;
        assert_eq!(shape(&nodes), [(0, 199), (1, 1)]);
        assert_eq!(shape(&nodes[..CHAIN_NODES_MIN - 1]).len(), CHAIN_NODES_MIN - 1);
    }

    #[test]
    fn crowded_column_of_different_kinds_is_folded_together() {
        let nodes: Vec<_> = (0..200).map(|n| node(&format!("n{n}"), &[])).collect();
        assert_eq!(shape(&nodes), [(0, 200)]);
        assert_eq!(shape(&nodes[..MIXED_BOXES_MAX]).len(), MIXED_BOXES_MAX);
    }
}
