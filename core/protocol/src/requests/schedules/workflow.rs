//! Stores a workflow in a schedule, which then starts that workflow instead of enqueueing a job.
//!
//! The workflow is stored as the JSON of the HTTP API, in the payload of the schedule's job, and the option
//! `workflow` marks the schedule.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::value::RawValue;

use super::{BadSchedule, ScheduleSpec};
use crate::id::QueueName;
use crate::job::{JobSpec, Payload, RunAt};
use crate::limits;
use crate::requests::{Edge, NodeSpec, NodeWork, WorkflowOptions, WorkflowSpec, body};
use crate::retry::Backoff;
use crate::time::Timestamp;

/// The kind of the job of such a schedule.
const KIND: &str = "workflow";

/// Returns the error for an invalid workflow.
pub fn bad(problem: impl std::fmt::Display) -> BadSchedule {
    BadSchedule::Options(format!("invalid workflow in the schedule: {problem}"))
}

fn jobs(workflow: &WorkflowSpec) -> impl Iterator<Item = (&QueueName, &JobSpec)> {
    workflow.nodes.iter().filter_map(|node| match &node.work {
        NodeWork::Job { queue, job, .. } => Some((queue, job)),
        NodeWork::Batch { .. } => None,
    })
}

/// Parses a workflow, and checks that it can be started again and again.
pub fn parse(json: &[u8], now: Timestamp) -> Result<(WorkflowSpec, WorkflowOptions), BadSchedule> {
    let (workflow, options) = body::workflow_with_options(json, now).map_err(bad)?;
    if workflow.name.is_some() || workflow.parent.is_some() {
        return Err(bad("it is named after the schedule and the time, so it cannot have a name or a parent"));
    }
    if jobs(&workflow).any(|(_, job)| has_fixed_time(job)) {
        return Err(bad("a job has a fixed start or expiry; give a delay or a relative expiry instead"));
    }
    Ok((workflow, options))
}

fn has_fixed_time(job: &JobSpec) -> bool {
    let expires_at = job.options.as_ref().and_then(|options| options.expires_at);
    matches!(job.run_at, RunAt::At(_)) || expires_at.is_some_and(|at| at.0 > limits::DELAY_MS_MAX)
}

impl ScheduleSpec {
    /// Makes the schedule start a workflow, which is given as the JSON of the HTTP API. This replaces the
    /// schedule's job and queue.
    ///
    /// # Errors
    /// [`BadSchedule`] if the JSON is invalid, or has a name, a parent or a job with a fixed time.
    pub fn set_workflow_json(&mut self, json: &str, now: Timestamp) -> Result<(), BadSchedule> {
        let (workflow, _) = parse(json.as_bytes(), now)?;
        self.options.workflow = true;
        self.queue = jobs(&workflow).next().map(|(queue, _)| queue.clone()).unwrap_or_default();
        self.job = JobSpec::new(KIND, Payload::json(json.trim_start_matches('\u{feff}').trim().to_owned()));
        Ok(())
    }

    /// Like [`set_workflow_json`](ScheduleSpec::set_workflow_json), for a workflow that is not JSON yet.
    ///
    /// # Errors
    /// The same, and [`BadSchedule`] if a job has a binary payload.
    pub fn set_workflow(&mut self, workflow: &WorkflowSpec, now: Timestamp) -> Result<(), BadSchedule> {
        self.set_workflow_with(workflow, &WorkflowOptions::default(), now)
    }

    /// Like [`set_workflow`](ScheduleSpec::set_workflow), with a deadline or a failure node.
    ///
    /// # Errors
    /// The same.
    pub fn set_workflow_with(
        &mut self,
        workflow: &WorkflowSpec,
        options: &WorkflowOptions,
        now: Timestamp,
    ) -> Result<(), BadSchedule> {
        if workflow.parent.is_some() || jobs(workflow).any(|(_, job)| has_fixed_time(job) || job.id.is_some())
        {
            return Err(bad("it cannot have a parent, or a job with an id or a fixed start or expiry"));
        }
        // The text is joined by hand, because the order of the nodes must be kept.
        let entry = |node: &NodeSpec| Ok(format!("{}:{}", json(&node.name), node_json(node)?));
        let nodes = workflow.nodes.iter().map(entry).collect::<Result<Vec<_>, BadSchedule>>()?.join(",");
        let (name, retention_ms) = (json(&workflow.name), json(&workflow.retention_ms));
        let deadline = options.deadline_ms.map(|ms| format!(r#""deadline_ms":{ms},"#));
        let failure = options.on_failure.as_ref().map(|node| format!(r#""on_failure":{},"#, json(node)));
        let options: String = deadline.into_iter().chain(failure).collect();
        self.set_workflow_json(
            &format!(r#"{{"name":{name},"retention_ms":{retention_ms},{options}"nodes":{{{nodes}}}}}"#),
            now,
        )
    }

    /// Returns the schedule's job, or else the jobs of its workflow, with their queues.
    pub fn jobs(&self, now: Timestamp) -> Vec<(QueueName, JobSpec)> {
        let Some(Ok((mut workflow, options))) =
            self.options.workflow.then(|| parse(&self.job.payload.data, now))
        else {
            return vec![(self.queue.clone(), self.job.clone())];
        };
        workflow.pass_on_subject(&options, None);
        jobs(&workflow).map(|(queue, job)| (queue.clone(), job.clone())).collect()
    }

    /// Returns the schedule's queue and the queues of its workflow. A caller needs access to all of them.
    pub fn queues(&self, now: Timestamp) -> BTreeSet<QueueName> {
        let mut queues = BTreeSet::from([self.queue.clone()]);
        // A workflow that cannot be parsed is neither stored nor started.
        if self.options.workflow
            && let Ok((workflow, _)) = parse(&self.job.payload.data, now)
        {
            queues.extend(jobs(&workflow).map(|(queue, _)| queue.clone()));
        }
        queues
    }
}

/// Returns the delay of a job, unless it runs at once or at a fixed time.
pub fn delay_ms(job: &JobSpec) -> Option<u64> {
    if let RunAt::AfterMs(ms) = job.run_at { Some(ms) } else { None }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the keys of all maps are strings")
}

/// The keys of a node that is a job.
#[derive(Serialize)]
struct JobNode<'a> {
    kind: &'a str,
    queue: &'a QueueName,
    after: &'a [Edge],
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<Box<RawValue>>,
    content_type: &'a str,
    priority: i8,
    delay_ms: Option<u64>,
    expires_in_ms: Option<Timestamp>,
    timeout_ms: Option<u64>,
    max_attempts: Option<u32>,
    backoff: Option<Backoff>,
    retention_ms: Option<u64>,
    tags: Vec<String>,
    headers: BTreeMap<String, String>,
}

fn node_json(node: &NodeSpec) -> Result<String, BadSchedule> {
    let (queue, job, has_payload) = match &node.work {
        NodeWork::Job { queue, job, has_payload } => (queue, job, *has_payload),
        NodeWork::Batch { results } => {
            return Ok(format!(r#"{{"batch":{{"results":{results}}},"after":{}}}"#, json(&node.after)));
        }
    };
    let payload = || {
        let text = std::str::from_utf8(&job.payload.data).ok()?;
        let is_json = crate::requests::body::is_json(&job.payload.content_type);
        RawValue::from_string(if is_json { text.to_owned() } else { json(&text) }).ok()
    };
    let unreadable = || bad(format!("the payload of node {:?} is neither JSON nor text", node.name));
    let options = job.options.as_deref().cloned().unwrap_or_default();
    Ok(json(&JobNode {
        kind: &job.kind,
        queue,
        after: &node.after,
        payload: has_payload.then(|| payload().ok_or_else(unreadable)).transpose()?,
        content_type: &job.payload.content_type,
        priority: job.priority,
        delay_ms: delay_ms(job),
        expires_in_ms: options.expires_at,
        timeout_ms: options.timeout_ms,
        max_attempts: options.max_attempts,
        backoff: options.backoff,
        retention_ms: options.retention_ms,
        tags: options.tags,
        headers: options.meta.to_headers().into_iter().collect(),
    }))
}
