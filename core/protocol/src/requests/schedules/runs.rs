//! The last runs of a schedule, and how they have ended.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::attempt_log::without_log;
use crate::id::{JobId, QueueName};
use crate::job::{AttemptOutcome, JobState, clip};
use crate::names::named_enum;
use crate::requests::{JobView, WorkflowState, WorkflowSummary};
use crate::shown::without_colours;
use crate::time::Timestamp;

/// The number of runs that a schedule keeps.
pub const RUNS_MAX: u8 = 10;
const ERROR_BYTES_MAX: usize = 300;
const OUTPUT_BYTES_MAX: usize = 4 * 1024;

/// The job or workflow that a firing started.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Run {
    /// A job.
    Job {
        /// The queue of the job. The schedule may have another one by now.
        queue: QueueName,
        /// The id of the job.
        id: JobId,
    },
    /// The workflow with this name.
    Workflow(String),
}

impl std::fmt::Display for Run {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Run::Job { id, .. } => write!(f, "job {id}"),
            Run::Workflow(name) => write!(f, "workflow {name}"),
        }
    }
}

named_enum! {
    /// The state of a run.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
    #[non_exhaustive]
    pub enum RunState {
        /// It waits for a worker, a time or a signal.
        Waiting = "waiting",
        /// It is running.
        Running = "running",
        /// Its last attempt has failed, and it gets another.
        Retrying = "retrying",
        /// It has succeeded.
        Succeeded = "succeeded",
        /// It is dead or has expired.
        Failed = "failed",
        /// It was cancelled.
        Cancelled = "cancelled",
        /// It was deleted before its end was seen.
        #[serde(other)]
        Unknown = "unknown",
    }
}

impl RunState {
    /// Returns whether the run has not ended yet.
    pub fn is_open(self) -> bool {
        matches!(self, RunState::Waiting | RunState::Running | RunState::Retrying)
    }
}

/// The job or workflow that a schedule has started at one time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ScheduleRun {
    /// When the schedule fired.
    pub fired_at: Timestamp,
    /// The queue of the job, or those of the workflow.
    pub queues: Vec<QueueName>,
    /// The job.
    pub job: Option<JobId>,
    /// The name of the workflow.
    pub workflow: Option<String>,
    /// `waiting`, `running`, `retrying`, `succeeded`, `failed`, `cancelled` or `unknown`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub state: RunState,
    /// The duration of the last attempt that has ended, or of the workflow.
    pub took_ms: Option<u64>,
    /// When that attempt or the workflow ended.
    pub ended_at: Option<Timestamp>,
    /// The number of attempts that the job has used.
    pub attempts: u32,
    /// A line of the error, unless the run has succeeded since.
    pub error: Option<String>,
    /// The last 4 KiB of the output and the result, or of the error. It is empty in the list of all
    /// schedules.
    pub output: String,
}

impl ScheduleRun {
    /// Creates a run that has just been started.
    pub fn new(run: Run, queues: Vec<QueueName>, fired_at: Timestamp) -> ScheduleRun {
        let (job, workflow, queues) = match run {
            Run::Job { queue, id } => (Some(id), None, vec![queue]),
            Run::Workflow(name) => (None, Some(name), queues),
        };
        let (state, output) = (RunState::Waiting, String::new());
        ScheduleRun {
            fired_at,
            queues,
            job,
            workflow,
            state,
            took_ms: None,
            ended_at: None,
            attempts: 0,
            error: None,
            output,
        }
    }

    /// Returns whether the run has succeeded or has an error. Only such a run shows whether its schedule
    /// works.
    pub fn has_outcome(&self) -> bool {
        self.state == RunState::Succeeded || self.error.is_some()
    }

    /// Updates the run from the current state of its job.
    pub fn follow_job(&mut self, job: &JobView) {
        let last = job.attempts.iter().rfind(|attempt| attempt.ended_at.is_some());
        let failed = last.filter(|it| it.outcome == Some(AttemptOutcome::Failed));
        self.state = match job.state {
            JobState::Succeeded => RunState::Succeeded,
            JobState::Dead | JobState::Expired => RunState::Failed,
            JobState::Cancelled => RunState::Cancelled,
            JobState::Running => RunState::Running,
            _ if failed.is_some() => RunState::Retrying,
            _ => RunState::Waiting,
        };
        self.attempts = self.attempts.max(job.attempt);
        self.took_ms = last.and_then(|it| Some(it.ended_at?.since_ms(it.started_at))).or(self.took_ms);
        self.ended_at = last.and_then(|it| it.ended_at).or(self.ended_at);
        self.set_error(
            failed.map(|it| &*it.error).or((self.state == RunState::Failed).then_some(&job.reason)),
        );
    }

    /// Updates the run from the current state of its workflow.
    pub fn follow_workflow(&mut self, workflow: &WorkflowSummary) {
        self.state = match workflow.state {
            WorkflowState::Running => RunState::Running,
            WorkflowState::Succeeded => RunState::Succeeded,
            WorkflowState::Dead => RunState::Failed,
            WorkflowState::Cancelled => RunState::Cancelled,
        };
        self.took_ms = workflow.ended_at.map(|at| at.since_ms(workflow.started_at));
        self.ended_at = workflow.ended_at;
        self.set_error((self.state == RunState::Failed).then_some(&workflow.reason));
    }

    fn set_error(&mut self, error: Option<&str>) {
        let error = error.map(|it| without_colours(without_log(it)));
        let line = error.map(|it| clip(crate::failure::headline(&it).to_owned(), ERROR_BYTES_MAX));
        self.error = line.or(self.error.take()).filter(|_| self.state != RunState::Succeeded);
    }

    /// Sets the output from the job's error, or from its result and the text that it has `emitted`.
    pub fn set_output(&mut self, job: &JobView, emitted: &str) {
        let result = job.result.as_ref().filter(|it| it.as_note().is_none()).map(|it| {
            serde_json::from_slice(&it.data)
                .unwrap_or_else(|_| Some(String::from_utf8_lossy(&it.data).into_owned()))
        });
        let text = match job.last_error().filter(|_| self.error.is_some()) {
            Some(error) => error.to_owned(),
            // The log of a command already has its stdout.
            None if job.meta.live_log && !emitted.is_empty() => emitted.to_owned(),
            None => format!("{}\n{emitted}", result.flatten().unwrap_or_default().trim_end()),
        };
        let text = text.trim_matches('\n');
        let end =
            (text.len().saturating_sub(OUTPUT_BYTES_MAX)..).find_map(|at| text.get(at..)).unwrap_or_default();
        self.output = if end.len() < text.len() { format!("…{end}") } else { end.to_owned() };
    }
}
