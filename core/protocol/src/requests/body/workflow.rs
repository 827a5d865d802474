//! Parses workflows, and the jobs that are added to a batch, from JSON. The graph itself is checked by the
//! server, because native clients can send the same mistakes.

use std::collections::BTreeSet;
use std::fmt;

use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::{BodyError, JobBody, NodeBody, Object, blank, many, object};
use crate::id::{JobId, QueueName};
use crate::job::{JobSpec, clip};
use crate::json::Millis;
use crate::limits;
use crate::requests::{
    Edge, EdgeKind, HeldLease, NodeSpec, NodeWork, ParentSpec, WorkflowOptions, WorkflowSpec,
};
use crate::time::Timestamp;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WorkflowBody<'a> {
    name: Option<String>,
    retention_ms: Option<Millis>,
    deadline_ms: Option<Millis>,
    on_failure: Option<String>,
    parent: Option<Object<ParentBody>>,
    #[serde(borrow)]
    nodes: Nodes<'a>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ParentBody {
    job: JobId,
    lease: String,
    step: String,
    node: String,
    #[serde(default)]
    on: EdgeKind,
    digest: Option<String>,
}

/// The value of a node's key `batch`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BatchOptions {
    #[serde(default)]
    results: bool,
}

/// The keys that a node may have if it is a batch.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchKeys {
    #[serde(rename = "batch")]
    _batch: IgnoredAny,
    #[serde(rename = "after")]
    _after: Option<IgnoredAny>,
}

/// The nodes in the order of the body. Each is parsed separately, so that its errors can name it.
struct Nodes<'a>(Vec<(String, &'a RawValue)>);

struct ReadNodes;

impl<'de> Visitor<'de> for ReadNodes {
    type Value = Nodes<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object whose keys are the names of the nodes")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Nodes<'de>, A::Error> {
        let (mut nodes, mut names) = (Vec::new(), BTreeSet::new());
        while let Some((name, node)) = map.next_entry::<String, &RawValue>()? {
            if !names.insert(name.clone()) {
                return Err(A::Error::custom(format_args!("the node {} appears twice", quoted(&name))));
            }
            if nodes.len() == limits::WORKFLOW_NODES_MAX {
                return Err(A::Error::custom(format_args!(
                    "a workflow may have at most {} nodes; use a batch for more jobs",
                    limits::WORKFLOW_NODES_MAX
                )));
            }
            nodes.push((name, node));
        }
        Ok(Nodes(nodes))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Nodes<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Nodes<'a>, D::Error> {
        deserializer.deserialize_map(ReadNodes)
    }
}

/// An entry of a node's list `after`: the name of a node, or an object.
pub(super) struct EdgeBody(Edge);

struct ReadEdge;

impl<'de> Visitor<'de> for ReadEdge {
    type Value = EdgeBody;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a node, or an object with the key node")
    }

    fn visit_str<E: Error>(self, node: &str) -> Result<EdgeBody, E> {
        Ok(EdgeBody(Edge { node: node.to_owned(), on: EdgeKind::Success, field: None }))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<EdgeBody, A::Error> {
        Edge::deserialize(MapAccessDeserializer::new(map)).map(EdgeBody)
    }
}

impl<'de> Deserialize<'de> for EdgeBody {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<EdgeBody, D::Error> {
        deserializer.deserialize_any(ReadEdge)
    }
}

/// Like [`workflow_with_options`], for a workflow that has no further options.
///
/// # Errors
/// The same, and [`BodyError`] if the body has such an option.
pub fn workflow(bytes: &[u8], now: Timestamp) -> Result<WorkflowSpec, BodyError> {
    match workflow_with_options(bytes, now)? {
        (spec, options) if options == WorkflowOptions::default() => Ok(spec),
        _ => Err(BodyError::invalid("on_failure, deadline_ms and digest cannot be used here")),
    }
}

/// Parses a workflow. For a [`RawValue`] within another body, pass `raw.get().as_bytes()`.
///
/// Delays and `expires_in_ms` stay relative, because they count from the start of their node.
///
/// # Errors
/// [`BodyError`] if the body is malformed or has an invalid key or value. An error in a node names the node.
pub fn workflow_with_options(
    bytes: &[u8],
    now: Timestamp,
) -> Result<(WorkflowSpec, WorkflowOptions), BodyError> {
    let WorkflowBody { name, retention_ms, deadline_ms, on_failure, parent, nodes } = object(bytes)?;
    let digest = parent.as_ref().and_then(|Object(parent)| parent.digest.clone());
    let options = WorkflowOptions { on_failure, deadline_ms: deadline_ms.map(|Millis(ms)| ms), digest };
    if name.is_some() && parent.is_some() {
        return Err(BodyError::invalid(
            "give name or parent, not both; a workflow with a parent is named after the job and the step",
        ));
    }
    let parent = parent.map(|Object(parent)| parent.into_spec()).transpose()?;
    let read = |(name, raw): (String, &RawValue)| match node(raw, now) {
        Ok((work, after)) => Ok(NodeSpec { name, work, after }),
        Err(error) => {
            Err(BodyError::invalid(format!("node {}: {}", quoted(&name), without_line(&error.to_string()))))
        }
    };
    let nodes = nodes.0.into_iter().map(read).collect::<Result<_, _>>()?;
    Ok((WorkflowSpec { name, nodes, retention_ms: retention_ms.map(|Millis(ms)| ms), parent }, options))
}

/// Parses the jobs to add to a batch, in the forms that [`many`] accepts. They may be for different queues.
///
/// # Errors
/// [`BodyError`] if the body is malformed, has too few or too many jobs, or has an invalid key or value.
pub fn batch_members(bytes: &[u8], now: Timestamp) -> Result<Vec<(QueueName, JobSpec)>, BodyError> {
    let jobs = many(bytes)?;
    if jobs.is_empty() || jobs.len() > limits::BATCH_JOBS_MAX {
        let (most, count) = (limits::BATCH_JOBS_MAX, jobs.len());
        return Err(BodyError::invalid(format!("a request must add 1 to {most} jobs, not {count}")));
    }
    let read = |(index, job): (usize, JobBody<'_>)| {
        job.into_member(now).map_err(|error| BodyError::invalid(format!("job {}: {error}", index + 1)))
    };
    jobs.into_iter().enumerate().map(read).collect()
}

fn node(raw: &RawValue, now: Timestamp) -> Result<(NodeWork, Vec<Edge>), BodyError> {
    let bytes = raw.get().as_bytes();
    let mut body: NodeBody<'_> = object(bytes)?;
    let after = body.after.take().unwrap_or_default().into_iter().map(|EdgeBody(edge)| edge).collect();
    if let Some(Object(BatchOptions { results })) = body.batch.take() {
        object::<BatchKeys>(bytes).map_err(|_| {
            BodyError::invalid("a batch cannot have the keys of a job; give them to the jobs that you add")
        })?;
        return Ok((NodeWork::Batch { results }, after));
    }
    let has_payload = body.payload.is_some();
    let (queue, job) = body.into_job().into_member(now)?;
    Ok((NodeWork::Job { queue, job, has_payload }, after))
}

impl ParentBody {
    fn into_spec(self) -> Result<ParentSpec, BodyError> {
        let held = HeldLease::from_text(self.job, &self.lease)
            .map_err(|error| BodyError::invalid(format!("parent: {}", error.0)))?;
        Ok(ParentSpec { lease: held.lease, step: self.step, node: self.node, on: self.on })
    }
}

impl JobBody<'_> {
    /// Converts the body to a job of a workflow, which keeps `expires_in_ms` relative.
    fn into_member(self, now: Timestamp) -> Result<(QueueName, JobSpec), BodyError> {
        if self.id.is_some() || self.unique.is_some() {
            let key = if self.id.is_some() { "id" } else { "unique" };
            return Err(BodyError::invalid(format!(
                "a job of a workflow cannot have the key {key}, because a job that is dropped as a duplicate \
                 would never end; name the workflow to prevent duplicates"
            )));
        }
        let expires_in_ms = self.expires_in_ms.map(|Millis(ms)| ms);
        if expires_in_ms.is_some_and(|ms| ms > limits::DELAY_MS_MAX) {
            let most = limits::DELAY_MS_MAX;
            return Err(BodyError::invalid(format!("expires_in_ms must be at most {most} (ten years)")));
        }
        let names_group = self.group.is_some();
        let (queue, mut job) = self.into_spec(blank(), now)?;
        if names_group {
            // An empty group keeps a child from inheriting one.
            job.meta_mut().group.get_or_insert_default();
        }
        if let Some(ms) = expires_in_ms {
            job.options_mut().expires_at = Some(Timestamp(ms));
        }
        Ok((queue.unwrap_or_default(), job))
    }
}

/// Quotes the name of a node, whose length has not been checked yet.
fn quoted(name: &str) -> String {
    format!("{:?}", clip(name.to_owned(), limits::WORKFLOW_NODE_NAME_BYTES_MAX))
}

/// Removes the position from a message about an unknown key. It counts from the start of the node, so it
/// would point to the wrong place in the body.
fn without_line(message: &str) -> String {
    let parts = message.rsplit_once(" (line ").filter(|_| message.starts_with("there is no key"));
    match parts.and_then(|(before, rest)| Some((before, rest.split_once(')')?.1))) {
        Some((before, after)) => format!("{before}{after}"),
        None => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::WorkerId;
    use crate::job::RunAt;
    use crate::requests::leases::LeaseRef;
    use crate::store::token::Token;

    const NOW: Timestamp = Timestamp(1_780_000_000_000);
    const ID: &str = "07070707-0707-0707-0707-070707070707";

    fn parse(json: &str) -> WorkflowSpec {
        workflow(json.as_bytes(), NOW).unwrap()
    }

    fn job_of(node: &NodeSpec) -> (&str, &JobSpec, bool) {
        let NodeWork::Job { queue, job, has_payload } = &node.work else { panic!("{node:?} is a batch") };
        (queue.as_str(), job, *has_payload)
    }

    #[test]
    fn nodes_keep_their_order_and_edges_have_two_forms() {
        let spec = parse(concat!(
            "\u{feff}",
            r#"{"name":"order-42","retention_ms":5,"nodes":{
                "pack":{"kind":"pack","queue":"depot"}, "mails":{"batch":{"results":true}},
                "alarm":{"kind":"alarm","after":["pack",{"node":"mails","on":"death","as":"counts"}]}}}"#
        ));
        assert_eq!((spec.name.as_deref(), spec.retention_ms), (Some("order-42"), Some(5)));
        assert_eq!(spec.nodes.iter().map(|node| &*node.name).collect::<Vec<_>>(), ["pack", "mails", "alarm"]);
        assert_eq!((job_of(&spec.nodes[0]).0, job_of(&spec.nodes[2]).0), ("depot", "default"));
        assert_eq!(spec.nodes[1].work, NodeWork::Batch { results: true });
        let pack = Edge { node: "pack".to_owned(), on: EdgeKind::Success, field: None };
        let mails = Edge { node: "mails".to_owned(), on: EdgeKind::Death, field: Some("counts".to_owned()) };
        assert_eq!(spec.nodes[2].after, [pack, mails]);
    }

    #[test]
    fn null_payload_differs_from_a_missing_one() {
        let spec = parse(r#"{"nodes":{"a":{"kind":"k","payload":null},"b":{"kind":"k"}}}"#);
        assert_eq!((job_of(&spec.nodes[0]).2, job_of(&spec.nodes[1]).2), (true, false));
    }

    #[test]
    fn delay_and_expiry_stay_relative_in_nodes_and_in_additions() {
        let job = r#"{"kind":"k","delay_ms":5,"expires_in_ms":9}"#;
        let spec = parse(&format!(r#"{{"nodes":{{"a":{job}}}}}"#));
        let added = batch_members(format!("[{job}]").as_bytes(), NOW).unwrap();
        for job in [job_of(&spec.nodes[0]).1, &added[0].1] {
            let expiry = job.options.as_ref().unwrap().expires_at;
            assert_eq!((job.run_at, expiry), (RunAt::AfterMs(5), Some(Timestamp(9))));
        }
    }

    #[test]
    fn parent_is_read_from_the_text_of_its_lease() {
        let token = Token { epoch: 3, delivery: 4 };
        let lease = LeaseRef { queue: QueueName::new("a b").unwrap(), id: JobId([7; 16]), token };
        let text = HeldLease { worker: WorkerId([1; 16]), lease: lease.clone() }.to_text();
        let parent = format!(r#"{{"job":"{ID}","lease":"{text}","step":"s","node":"n","on":"end"}}"#);
        let expected = ParentSpec { lease, step: "s".to_owned(), node: "n".to_owned(), on: EdgeKind::End };
        assert_eq!(parse(&format!(r#"{{"parent":{parent},"nodes":{{}}}}"#)).parent, Some(expected));
        let named = format!(r#"{{"name":"n","parent":{parent},"nodes":{{}}}}"#);
        assert!(workflow(named.as_bytes(), NOW).unwrap_err().to_string().contains("name or parent"));
    }

    #[test]
    fn error_in_a_node_names_the_node() {
        for (node, cause) in [
            (r#"{"kind":"k","afer":[]}"#, r#"there is no key "afer"; did you mean "after"?"#),
            (r#"{"kind":"k","after":"a"}"#, "after must be a list"),
            (r#"{"kind":"k","after":[3]}"#, "must be the name of a node"),
            (r#"{"kind":"k","after":[{"node":"a","on":"deth"}]}"#, r#"did you mean "death"?"#),
            (r#"{"kind":"k","unique":{}}"#, "cannot have the key unique"),
            (&format!(r#"{{"kind":"k","id":"{ID}"}}"#), "cannot have the key id"),
            (r#"{"kind":"k","expires_in_ms":1780000000000}"#, "ten years"),
            (r#"{"batch":{},"queue":"q"}"#, "a batch cannot have the keys of a job"),
            (r#"{"batch":true}"#, "batch must be an object"),
            ("{}", "needs a kind"),
            ("[]", "must be an object"),
        ] {
            let json = format!(r#"{{"nodes":{{"a":{{"kind":"k"}},"ship":{node}}}}}"#);
            let error = workflow(json.as_bytes(), NOW).unwrap_err().to_string();
            assert!(error.starts_with(r#"node "ship": "#) && error.contains(cause), "{node}: {error}");
        }
    }

    #[test]
    fn repeated_node_and_too_many_nodes_are_refused() {
        let refusal = |nodes: &str| workflow(format!(r#"{{"nodes":{nodes}}}"#).as_bytes(), NOW).err();
        let twice = refusal(r#"{"a":{"kind":"k"},"a":{"kind":"l"}}"#).unwrap().to_string();
        assert!(twice.contains(r#"the node "a" appears twice"#), "{twice}");
        assert!(refusal("[]").unwrap().to_string().contains("keys are the names of the nodes"));
        let nodes = |count: usize| {
            let each: Vec<_> = (0..count).map(|n| format!(r#""n{n}":{{"kind":"k"}}"#)).collect();
            format!("{{{}}}", each.join(","))
        };
        assert_eq!(refusal(&nodes(limits::WORKFLOW_NODES_MAX)), None);
        assert!(refusal(&nodes(limits::WORKFLOW_NODES_MAX + 1)).unwrap().to_string().contains("use a batch"));
    }

    #[test]
    fn addition_may_use_several_queues_and_its_errors_name_the_job() {
        let added = batch_members(br#"{"jobs":[{"kind":"k","queue":"a"},{"kind":"k"}]}"#, NOW).unwrap();
        assert_eq!(added.iter().map(|(queue, _)| queue.as_str()).collect::<Vec<_>>(), ["a", "default"]);
        let error = batch_members(br#"[{"kind":"k"},{"kind":"k","unique":{}}]"#, NOW).unwrap_err();
        assert!(error.to_string().starts_with("job 2: "), "{error}");
        assert!(batch_members(b"[]", NOW).is_err());
    }
}
