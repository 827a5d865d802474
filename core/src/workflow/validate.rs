//! Checks workflows and additions before they reach the coordinator. A queue must never refuse a job of a
//! workflow later, because that round could then never be committed.

use std::collections::{BTreeMap, BTreeSet};

use super::DIGEST_BYTES_MAX;
use super::input::fields_of;
use crate::id::check_name;
use crate::job::{JobSpec, clip};
use crate::limits;
use crate::requests::{
    ApiError, BatchAddition, EdgeKind, ErrorCode, NodeSpec, NodeWork, WorkflowOptions, WorkflowSpec,
};
use crate::time::Timestamp;

/// The shortest retention in milliseconds. A client needs time to read the results.
const RETENTION_MS_MIN: u64 = 1_000;
/// The maximum number of nodes that the error about a cycle names.
const CYCLE_NAMES_MAX: usize = 20;

fn invalid(text: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::Invalid, text)
}

fn check_size(what: &str, size: usize, max: usize, advice: &str) -> Result<(), ApiError> {
    if size <= max {
        return Ok(());
    }
    let text = format!("the workflow has {size} {what}, but the limit is {max}; {advice}");
    Err(ApiError::new(ErrorCode::TooLarge, text))
}

/// Checks a workflow, and removes the headers that only the server may set from its jobs.
///
/// # Errors
/// `Invalid` or `TooLarge`, with the name of the node if one is at fault.
pub fn check_spec(spec: &mut WorkflowSpec, now: Timestamp) -> Result<(), ApiError> {
    if let Some(name) = &spec.name {
        check_name("workflow name", name, limits::WORKFLOW_NAME_BYTES_MAX, "_ - . : @")
            .map_err(|e| invalid(e.0))?;
        if name == "." || name == ".." {
            return Err(invalid("a workflow name cannot be . or .., which have a special meaning in URLs"));
        }
    }
    if spec.retention_ms.is_some_and(|ms| !(RETENTION_MS_MIN..=limits::DELAY_MS_MAX).contains(&ms)) {
        return Err(invalid("the retention of a workflow must be from one second to ten years"));
    }
    if spec.nodes.is_empty() {
        return Err(invalid("a workflow needs at least one node"));
    }
    let use_batch = "put jobs that do not depend on each other into a batch";
    check_size("nodes", spec.nodes.len(), limits::WORKFLOW_NODES_MAX, use_batch)?;
    let edges = spec.nodes.iter().map(|node| node.after.len()).sum();
    check_size("edges", edges, limits::WORKFLOW_EDGES_MAX, use_batch)?;
    let advice = "store large data elsewhere and pass a reference";
    check_size("bytes", spec.bytes(), limits::WORKFLOW_BYTES_MAX, advice)?;
    for node in &mut spec.nodes {
        check_node(node, now).map_err(|why| invalid(format!("node {:?}: {why}", shown(&node.name))))?;
    }
    let positions = positions(&spec.nodes)?;
    if let Some(parent) = &spec.parent {
        if spec.name.is_some() {
            return Err(invalid("a workflow with a parent is named by the server; leave out the name"));
        }
        if parent.on == EdgeKind::Death || !positions.contains_key(parent.node.as_str()) {
            return Err(invalid("a parent must wait for the success or the end of a node of the workflow"));
        }
    }
    if spec.nodes.iter().flat_map(|node| &node.after).any(|edge| edge.on == EdgeKind::FirstFailure) {
        return Err(invalid("only a parent can wait for first_failure; an edge takes success, end or death"));
    }
    check_acyclic(&spec.nodes, &positions)
}

/// Checks the further options of a [checked](check_spec) workflow.
///
/// # Errors
/// `Invalid`, with the option at fault.
pub fn check_options(spec: &WorkflowSpec, options: &WorkflowOptions) -> Result<(), ApiError> {
    if options.deadline_ms.is_some_and(|ms| !(1..=limits::DELAY_MS_MAX).contains(&ms)) {
        return Err(invalid(
            "the deadline of a workflow must be from one millisecond to ten years after its start",
        ));
    }
    if options.digest.as_ref().is_some_and(|digest| spec.parent.is_none() || digest.len() > DIGEST_BYTES_MAX)
    {
        return Err(invalid(format!("a digest needs a parent, and may have {DIGEST_BYTES_MAX} bytes")));
    }
    if spec.parent.as_ref().is_some_and(|it| it.on == EdgeKind::FirstFailure) && spec.nodes.len() > 1 {
        return Err(invalid("a parent can wait for first_failure only in a workflow with one node"));
    }
    let Some(name) = &options.on_failure else { return Ok(()) };
    let has_dependent = spec.nodes.iter().flat_map(|node| &node.after).any(|edge| edge.node == *name)
        || spec.parent.as_ref().is_some_and(|parent| parent.node == *name);
    let why = match spec.nodes.iter().find(|node| node.name == *name) {
        None => "is not in the workflow",
        Some(NodeSpec { work: NodeWork::Batch { .. }, .. }) => "must be a job, not a batch",
        Some(node) if !node.after.is_empty() || has_dependent => {
            "cannot have edges; use steps if it has several things to do"
        }
        Some(_) if spec.nodes.len() == 1 => "is the only node",
        Some(_) => return Ok(()),
    };
    Err(invalid(format!("the failure node {:?} {why}", shown(name))))
}

/// Checks the jobs for a batch, and removes the headers that only the server may set.
///
/// # Errors
/// `Invalid` or `TooLarge`, with the position of the job if one is at fault.
pub fn check_addition(addition: &mut BatchAddition, now: Timestamp) -> Result<(), ApiError> {
    let (count, max) = (addition.jobs.len(), limits::BATCH_JOBS_MAX);
    if count == 0 {
        return Err(invalid("the request contains no jobs"));
    }
    let bytes: usize = addition.jobs.iter().map(|(_, job)| job.payload.data.len()).sum();
    if count > max || bytes > limits::FRAME_BYTES_MAX {
        let mib = limits::FRAME_BYTES_MAX >> 20;
        let text = format!("a request may add at most {max} jobs and {mib} MiB; send several requests");
        return Err(ApiError::new(ErrorCode::TooLarge, text));
    }
    for (index, (_, job)) in addition.jobs.iter_mut().enumerate() {
        check_job(job, now).map_err(|why| invalid(format!("job {index} of the batch: {why}")))?;
    }
    Ok(())
}

fn shown(name: &str) -> String {
    clip(name.to_owned(), limits::WORKFLOW_NODE_NAME_BYTES_MAX)
}

fn check_node(node: &mut NodeSpec, now: Timestamp) -> Result<(), String> {
    let (name, max) = (node.name.as_str(), limits::WORKFLOW_NODE_NAME_BYTES_MAX);
    if name.is_empty() || name.len() > max || name.contains(|c: char| c == '/' || c.is_control()) {
        return Err(format!("a node name must be 1 to {max} bytes long, without / and control characters"));
    }
    let digits = name.strip_prefix('+').unwrap_or(name);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) || name == "." || name == ".." {
        return Err("a node name cannot be a number, . or ..; add a word, as in page-1".to_owned());
    }
    let NodeWork::Job { job, has_payload, .. } = &mut node.work else {
        let advice = "a batch is open from the start, so it cannot have `after`; let a job fill it";
        return if node.after.is_empty() { Ok(()) } else { Err(advice.to_owned()) };
    };
    check_job(job, now)?;
    let on = |kind| {
        node.after.iter().filter(|edge| edge.on == kind).map(|edge| &edge.node).collect::<BTreeSet<_>>()
    };
    if let Some(earlier) = on(EdgeKind::Success).intersection(&on(EdgeKind::Death)).next() {
        let earlier = shown(earlier);
        return Err(format!(
            "it waits for both the success and the death of {earlier:?}; use \"on\":\"end\""
        ));
    }
    let mut fields: Vec<_> = node.after.iter().filter_map(|edge| edge.field.as_deref()).collect();
    if fields.iter().any(|field| field.is_empty() || field.len() > max) {
        return Err(format!("the field in `as` must be 1 to {max} bytes long"));
    }
    fields.sort_unstable();
    if let Some(pair) = fields.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("two edges set the field {:?}", pair[0]));
    }
    if *has_payload && !fields.is_empty() && fields_of(&job.payload).is_none() {
        return Err("an edge sets a field with `as`, so the payload must be a JSON object".to_owned());
    }
    Ok(())
}

fn check_job(job: &mut JobSpec, now: Timestamp) -> Result<(), String> {
    if job.id.is_some() || job.unique_option().is_some() {
        return Err(
            "a job of a workflow cannot have `id` or `unique`, because a duplicate would never end; \
                    the name of the workflow prevents duplicates"
                .to_owned(),
        );
    }
    job.remove_membership();
    if job.meta().envelope.is_dead_lettered {
        job.meta_mut().envelope.is_dead_lettered = false;
    }
    job.validate(now).map_err(|error| error.0)
}

/// Returns the position of each node by name.
pub(super) fn positions(nodes: &[NodeSpec]) -> Result<BTreeMap<&str, u16>, ApiError> {
    let mut positions = BTreeMap::new();
    for (at, node) in (0..).zip(nodes) {
        if positions.insert(node.name.as_str(), at).is_some() {
            return Err(invalid(format!("two nodes are named {:?}", node.name)));
        }
    }
    Ok(positions)
}

/// Checks that every edge leads to a known node, and that there is no cycle.
fn check_acyclic(nodes: &[NodeSpec], positions: &BTreeMap<&str, u16>) -> Result<(), ApiError> {
    let (mut earlier, mut later) = (vec![Vec::new(); nodes.len()], vec![Vec::new(); nodes.len()]);
    for (at, node) in nodes.iter().enumerate() {
        for edge in &node.after {
            let Some(from) = positions.get(edge.node.as_str()).map(|from| usize::from(*from)) else {
                let (name, unknown) = (&node.name, shown(&edge.node));
                return Err(invalid(format!(
                    "node {name:?} waits for {unknown:?}, which is not in the workflow"
                )));
            };
            earlier[at].push(from);
            later[from].push(at);
        }
    }
    let mut waiting: Vec<usize> = earlier.iter().map(Vec::len).collect();
    let mut free: Vec<usize> = (0..nodes.len()).filter(|at| waiting[*at] == 0).collect();
    while let Some(done) = free.pop() {
        for at in &later[done] {
            waiting[*at] -= 1;
            free.extend((waiting[*at] == 0).then_some(*at));
        }
    }
    // Every node that is left waits for another one that is left, so following the edges reaches a cycle.
    let (mut path, mut next) = (Vec::new(), waiting.iter().position(|count| *count > 0));
    while let Some(at) = next {
        if let Some(first) = path.iter().position(|seen| *seen == at) {
            let cycle = path[first..].iter().chain([&at]).take(CYCLE_NAMES_MAX);
            let names: Vec<_> = cycle.map(|at| nodes[*at].name.as_str()).collect();
            return Err(invalid(format!("the workflow has a cycle: {}", names.join(" waits for "))));
        }
        path.push(at);
        next = earlier[at].iter().copied().find(|from| waiting[*from] > 0);
    }
    Ok(())
}
