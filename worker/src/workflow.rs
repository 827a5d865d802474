//! The builder for workflows, which wraps the protocol's [`WorkflowSpec`].

use std::time::Duration;

use windlass_protocol::requests::{Edge, EdgeKind, NodeSpec, NodeWork, WorkflowOptions, WorkflowSpec};
use windlass_protocol::time::millis;

use crate::client::Hooks;
use crate::error::Error;
use crate::job::{IntoJob, Job};

/// A graph of jobs and batches, to be passed to [`Client::start`](crate::Client::start). A node starts once,
/// when all the nodes before it allow it. Mistakes are reported when the workflow is started.
///
/// ```
/// use windlass_worker::{Job, Workflow};
///
/// let order = Workflow::named("order-42")
///     .job("charge", Job::new("charge", &42))
///     .job("pack", Job::new("pack", &42))
///     .job("ship", Job::of_kind("ship")).after(["charge", "pack"]) // gets {"charge": …, "pack": …}
///     .on_failure("refund", Job::new("refund", &42));
/// # let _ = order;
/// ```
///
/// A job without a payload ([`Job::of_kind`], [`Job::of_type`]) gets the result of the node before it, or an
/// object with the results by node name if there are several. Jobs must have no id, idempotency key or unique
/// key. Their delay and expiry count from the start of their node.
#[derive(Debug, Clone, Default)]
#[must_use = "a workflow does nothing until it is started"]
pub struct Workflow {
    name: Option<String>,
    retention_ms: Option<u64>,
    options: WorkflowOptions,
    nodes: Vec<Node>,
    /// Whether an edge was added before the first node.
    has_stray_edge: bool,
}

#[derive(Debug, Clone)]
struct Node {
    name: String,
    work: NodeDraft,
    after: Vec<Edge>,
}

#[derive(Debug, Clone)]
enum NodeDraft {
    Job(Box<Job>),
    Batch { results: bool },
}

impl Workflow {
    /// Creates an empty workflow, which gets a random name each time it is started.
    pub fn new() -> Workflow {
        Workflow::default()
    }

    /// Creates an empty workflow with a name of up to 160 letters, digits and `_ - . : @`. While the server
    /// keeps a workflow with this name, starting another one does nothing.
    pub fn named(name: impl Into<String>) -> Workflow {
        Workflow { name: Some(name.into()), ..Workflow::default() }
    }

    /// Sets how long the workflow and its results are kept after it has succeeded or was cancelled. Defaults
    /// to a day. A dead workflow is kept until it is retried or cancelled.
    pub fn retention(mut self, keep: Duration) -> Workflow {
        self.retention_ms = Some(millis(keep));
        self
    }

    /// Makes the workflow fail if it has not ended this long after its start. Defaults to no limit.
    pub fn deadline(mut self, after: Duration) -> Workflow {
        self.options.deadline_ms = Some(millis(after));
        self
    }

    /// Adds the node that starts if the workflow fails, is cancelled or passes its deadline, once its other
    /// jobs have been cancelled. Without a payload, the job gets `{"cause", "node", "error"}`.
    pub fn on_failure(mut self, name: impl Into<String>, job: impl IntoJob) -> Workflow {
        let name = name.into();
        self.options.on_failure = Some(name.clone());
        self.job(name, job)
    }

    /// Adds a node that runs one job. It starts at once, unless it gets an edge with
    /// [`after`](Workflow::after) or a similar method.
    pub fn job(self, name: impl Into<String>, job: impl IntoJob) -> Workflow {
        self.node(name.into(), NodeDraft::Job(Box::new(Job::of(job))))
    }

    /// Adds a job that starts when the previous node has succeeded. The node is named after the job's kind,
    /// with `-2`, `-3` and so on appended if that name is taken.
    ///
    /// ```
    /// use windlass_worker::{Job, Workflow};
    ///
    /// let chain = Workflow::new().then(Job::new("resize", "cat.jpg")).then(Job::of_kind("upload"));
    /// # let _ = chain;
    /// ```
    pub fn then(self, job: impl IntoJob) -> Workflow {
        let job = Job::of(job);
        let kind = job.kind().replace('/', "_");
        let (mut name, mut number) = (kind.clone(), 1);
        while self.nodes.iter().any(|node| node.name == name) {
            number += 1;
            name = format!("{kind}-{number}");
        }
        let previous = self
            .nodes
            .iter()
            .map(|node| node.name.clone())
            .rfind(|name| Some(name) != self.options.on_failure.as_ref());
        self.node(name, NodeDraft::Job(Box::new(job))).after(previous)
    }

    /// Adds a batch, which takes any number of jobs after the start; see
    /// [`WorkflowHandle::fill`](crate::WorkflowHandle::fill). It ends when it is closed and all its jobs have
    /// ended. Its result is `{"total", "succeeded", "dead", "cancelled"}`. A batch cannot wait for other
    /// nodes.
    pub fn batch(self, name: impl Into<String>) -> Workflow {
        self.node(name.into(), NodeDraft::Batch { results: false })
    }

    /// Like [`batch`](Workflow::batch), but the result is the list of the jobs' results in the order of
    /// adding, with `null` for a job that has not succeeded.
    pub fn batch_with_results(self, name: impl Into<String>) -> Workflow {
        self.node(name.into(), NodeDraft::Batch { results: true })
    }

    /// Makes the node that was added last wait until all these nodes have succeeded.
    pub fn after<N: Into<String>>(self, nodes: impl IntoIterator<Item = N>) -> Workflow {
        self.edges(nodes, EdgeKind::Success)
    }

    /// Makes the node that was added last wait until all these nodes have ended in any way.
    pub fn after_end<N: Into<String>>(self, nodes: impl IntoIterator<Item = N>) -> Workflow {
        self.edges(nodes, EdgeKind::End)
    }

    /// Makes the node that was added last wait until all these nodes are dead. It is skipped if one of them
    /// ends in another way. For a batch, the first dead job is enough.
    pub fn after_death<N: Into<String>>(self, nodes: impl IntoIterator<Item = N>) -> Workflow {
        self.edges(nodes, EdgeKind::Death)
    }

    /// Sets a field in the payload of the node that was added last to the result of the node `from`. The
    /// payload must be a JSON object or absent. Unless the node already waits for `from`, it then waits for
    /// its success.
    pub fn input(mut self, field: impl Into<String>, from: impl Into<String>) -> Workflow {
        let (field, from) = (Some(field.into()), from.into());
        let Some(node) = self.nodes.last_mut() else { return Workflow { has_stray_edge: true, ..self } };
        match node.after.iter_mut().find(|edge| edge.node == from) {
            Some(edge) if edge.field.is_none() => edge.field = field,
            Some(&mut Edge { on, .. }) => node.after.push(Edge { node: from, on, field }),
            None => node.after.push(Edge { node: from, on: EdgeKind::Success, field }),
        }
        self
    }

    fn node(mut self, name: String, work: NodeDraft) -> Workflow {
        self.nodes.push(Node { name, work, after: Vec::new() });
        self
    }

    fn edges<N: Into<String>>(mut self, nodes: impl IntoIterator<Item = N>, on: EdgeKind) -> Workflow {
        let edges = nodes.into_iter().map(|node| Edge { node: node.into(), on, field: None });
        match self.nodes.last_mut() {
            Some(node) => node.after.extend(edges),
            None => self.has_stray_edge = true,
        }
        self
    }

    /// Validates the jobs, and returns the form that is sent to the server. The server validates the graph.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] with the name of the first node whose job is invalid, or if the
    /// workflow needs [`into_parts`](Workflow::into_parts) because it has a deadline or a failure node.
    pub fn into_spec(self) -> Result<WorkflowSpec, Error> {
        match self.into_parts()? {
            (spec, options) if options == WorkflowOptions::default() => Ok(spec),
            _ => Err(Error::Invalid(
                "use into_parts for a workflow with a deadline or a failure node".to_owned(),
            )),
        }
    }

    /// Like [`into_spec`](Workflow::into_spec), with the deadline and the failure node.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] with the name of the first node whose job is invalid.
    pub fn into_parts(self) -> Result<(WorkflowSpec, WorkflowOptions), Error> {
        self.into_spec_with(&Hooks::default())
    }

    pub(crate) fn into_spec_with(self, hooks: &Hooks) -> Result<(WorkflowSpec, WorkflowOptions), Error> {
        if self.has_stray_edge {
            let text = "`after` and `input` apply to the node before them; add a job to the workflow first";
            return Err(Error::Invalid(text.to_owned()));
        }
        let nodes = self.nodes.into_iter().map(|node| node.into_spec(hooks)).collect::<Result<_, _>>()?;
        Ok((
            WorkflowSpec { name: self.name, nodes, retention_ms: self.retention_ms, parent: None },
            self.options,
        ))
    }
}

impl Node {
    fn into_spec(self, hooks: &Hooks) -> Result<NodeSpec, Error> {
        let Node { name, work, after } = self;
        let work = match work {
            NodeDraft::Batch { results } => NodeWork::Batch { results },
            NodeDraft::Job(job) => {
                let job = hooks.apply(*job)?;
                let has_payload = job.has_payload;
                let (queue, job) =
                    job.into_parts().map_err(|e| Error::Invalid(format!("node {name:?}: {e}")))?;
                NodeWork::Job { queue, job, has_payload }
            }
        };
        Ok(NodeSpec { name, work, after })
    }
}
