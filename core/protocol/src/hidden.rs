//! Removes the data of jobs from responses, for the role `support`. Names, states, times and ids stay.
//!
//! The patterns here list every field, so that a new one does not compile until it has been classified.

use crate::failure::Cause;
use crate::filter::Filter;
use crate::job::{
    EndedJob, HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER, JobOptions, JobSpec, JobState, Json, Metadata,
    Payload, Stepping, header,
};
use crate::requests::ops::{LastRuns, RunList};
use crate::requests::schedules::{ScheduleRun, ScheduleSpec};
use crate::requests::*;

/// Stands in the place of a text that is not shown.
pub const HIDDEN: &str = "(hidden)";

/// The headers that contain only names, ids, times and flags.
const PUBLIC_HEADERS: [&str; 22] = [
    header::SUBJECT,
    header::GROUP,
    header::NEEDS,
    header::REDELIVER,
    header::EXCHANGE,
    header::ROUTING_KEY,
    header::STREAM_OFFSET,
    header::WORKFLOW,
    header::STEPS,
    header::HOOK,
    HEADER_SCHEDULE,
    HEADER_NOMINAL,
    HEADER_TRIGGER,
    "windlass-awaits",
    "windlass-waits",
    header::WAIT_DETAILS,
    "windlass-woken-by",
    "windlass-on-cancel",
    "windlass-cancelled-at",
    "windlass-throttles",
    "windlass-dead-letter",
    "windlass-ended-kind",
];

fn is_public(header: &str) -> bool {
    PUBLIC_HEADERS.iter().any(|name| name.eq_ignore_ascii_case(header))
}

/// Whether a filter may contain data or reveal it. An invalid one may contain anything.
pub fn filter_has_data(filter: &str) -> bool {
    Filter::parse(filter).map_or(true, |filter| filter.tests_data(is_public))
}

/// Refuses a request whose result would depend on data.
///
/// # Errors
/// `Denied` for such a filter, and `Invalid` for an invalid one.
pub fn check(request: &Request) -> Result<(), ApiError> {
    let filter = match request {
        Request::SearchJobs(it) => &it.filter,
        Request::SummarizeJobs(it) => &it.filter,
        _ => return Ok(()),
    };
    if !Filter::parse(filter)?.tests_data(is_public) {
        return Ok(());
    }
    let text = "the role support cannot search payloads, errors or headers; use fields such as id:, kind:, tag:, \
                group:, subject: or failure:";
    Err(ApiError::new(ErrorCode::Denied, text))
}

/// Returns the result of an operation without its data.
///
/// # Errors
/// The operation's error, or `Denied` for a type of result that has not been classified.
pub fn hide(result: Result<Response, ApiError>) -> Result<Response, ApiError> {
    use Response as R;
    let mut response = result.map_err(hide_error)?;
    match &mut response {
        R::Job(it) => job(it),
        R::Jobs(JobPage { jobs, next: _, scanned: _ }) => jobs.iter_mut().for_each(job),
        R::Summary(it) => {
            let JobSummary { jobs, counts: _, next: _, scan: _ } = &mut **it;
            jobs.iter_mut().for_each(job);
        }
        R::Steps(StepPage { steps, next: _ }) => steps.iter_mut().for_each(step),
        R::Failures(it) => it.failures.iter_mut().for_each(failure),
        R::Series(it) => it.failures.iter_mut().for_each(|seen| seen.error = seen.id.as_error()),
        R::Workflow(it) => workflow(it),
        R::Workflows(WorkflowPage { workflows, next: _ }) => workflows.iter_mut().for_each(workflow_summary),
        R::Schedule(it) => schedule(it),
        R::Schedules(all) => all.iter_mut().for_each(schedule),
        R::RunList(RunList { runs }) => runs.iter_mut().for_each(run),
        R::LastRuns(LastRuns { runs, open }) => runs.values_mut().chain(open.values_mut()).for_each(run),
        R::Outboxes(all) => all.iter_mut().for_each(outbox),
        // These describe the server and its settings. Alerts are gathered without data for this role.
        R::Done(_)
        | R::Queues(_)
        | R::Queue(_)
        | R::QueueSettings(_)
        | R::QueueDefaults(_)
        | R::Groups(_)
        | R::Budget(_)
        | R::Budgets(_)
        | R::QueueRouting(_)
        | R::Exchanges(_)
        | R::Streams(_)
        | R::Firings(_)
        | R::WorkflowCounts(_)
        | R::Workers(_)
        | R::Overview(_)
        | R::Usage(_)
        | R::AlertStatus(_)
        | R::Connections(_)
        | R::Cluster(_)
        | R::Names(_)
        | R::Namespaces(_)
        | R::ServerTime(_) => {}
        _ => return Err(ApiError::new(ErrorCode::Denied, "the role support may not see this result")),
    }
    Ok(response)
}

/// A conflict is explained with the job's reason or its unique key.
fn hide_error(error: ApiError) -> ApiError {
    let text = "the job's state, or another job with its unique key, does not allow this";
    if error.code == ErrorCode::Conflict { ApiError::new(error.code, text) } else { error }
}

fn text(text: &mut String) {
    if !text.is_empty() {
        HIDDEN.clone_into(text);
    }
}

fn payload(payload: &mut Payload) {
    *payload = Payload::json(format!("\"{HIDDEN}\""));
}

fn metadata(meta: &mut Metadata) {
    let ended = meta.run.ended.as_deref().cloned();
    let headers = std::mem::take(meta).to_headers().into_iter().filter(|(name, _)| is_public(name));
    headers.for_each(|(name, value)| meta.add_header(name, value));
    if let Some(mut ended) = ended {
        let EndedJob { reason, id: _, kind: _, state: _, group: _ } = &mut ended;
        text(reason);
        meta.run.ended = Some(Json::new(ended));
    }
}

fn wait(wait: &mut WaitingFor) {
    match wait {
        WaitingFor::StepRetry { error, name: _, signal: _, failures: _, until: _ } => text(error),
        WaitingFor::Children { reason, name: _, workflow: _, pending: _, dead: _, until: _ } => text(reason),
        WaitingFor::Signal { name: _, signals: _, until: _ }
        | WaitingFor::Sleep { name: _, until: _ }
        | WaitingFor::Budget { name: _, reason: _ } => {}
    }
}

fn job(job: &mut JobView) {
    let (last_cause, mut waits) = (Cause::of(job), job.waiting_for());
    #[rustfmt::skip]
    let JobView {
        kind, payload: input, attempts, result, reason, progress, meta,
        id: _, queue: _, state, priority: _, enqueued_at: _, run_at: _, ended_at: _, expires_at: _,
        timeout_ms: _, attempt: _, max_attempts: _, backoff: _, retention_ms: _, crashes: _,
        cancel_requested: _, tags: _,
    } = job;
    [input].into_iter().chain(result).for_each(payload);
    progress.iter_mut().for_each(|(_, message)| text(message));
    metadata(meta);
    for attempt in attempts {
        #[rustfmt::skip]
        let AttemptView {
            error, token, attempt: _, worker: _, worker_name: _, started_at: _, ended_at: _, outcome: _,
        } = attempt;
        *token = None;
        if !error.is_empty() {
            *error = Cause::new(kind, error).in_schedule(meta.header(HEADER_SCHEDULE)).id().as_error();
        }
    }
    match (meta.run.steps.as_ref().and_then(Stepping::awaited), last_cause) {
        (Some(name), _) if *state == JobState::Scheduled => *reason = suspended_at(name),
        (_, Some(cause)) if matches!(state, JobState::Dead | JobState::Retrying) => {
            *reason = cause.id().as_error();
        }
        _ => text(reason),
    }
    if !waits.is_empty() {
        waits.iter_mut().for_each(wait);
        job.set_waiting_for(&waits);
    }
}

fn step(StepView { value, name: _, state: _, at: _, deadline: _ }: &mut StepView) {
    value.iter_mut().for_each(payload);
}

fn failure(failure: &mut FailureView) {
    #[rustfmt::skip]
    let FailureView {
        id, error, jobs,
        kind: _, queues: _, dead: _, retrying: _, attempts: _, trend: _, last_at: _, new: _,
    } = failure;
    *error = id.as_error();
    jobs.iter_mut().for_each(job);
}

fn workflow(workflow: &mut WorkflowView) {
    #[rustfmt::skip]
    let WorkflowView {
        nodes, id: _, name: _, state: _, started_at: _, ended_at: _, retention_ms: _, parent: _,
    } = workflow;
    for node in nodes {
        #[rustfmt::skip]
        let WorkflowNode {
            reason, state, batch,
            name: _, after: _, queues: _, kind: _, job: _, started_at: _, ended_at: _,
        } = node;
        match state {
            // These reasons name other nodes.
            WorkflowNodeState::Held | WorkflowNodeState::Skipped => {}
            // That of a batch has counts, and then the error.
            WorkflowNodeState::Running | WorkflowNodeState::Dead if batch.is_some() => {
                reason.truncate(reason.find("; last error").unwrap_or(reason.len()));
            }
            _ => text(reason),
        }
    }
}

fn workflow_summary(summary: &mut WorkflowSummary) {
    let WorkflowSummary { reason, id: _, name: _, state: _, started_at: _, ended_at: _, nodes: _ } = summary;
    text(reason);
}

fn schedule(schedule: &mut ScheduleView) {
    #[rustfmt::skip]
    let ScheduleView {
        spec, error, paused: _, last_fired: _, last_job: _, fired_total: _, skipped_total: _, next: _,
    } = schedule;
    error.iter_mut().for_each(text);
    let ScheduleSpec { job, name: _, when: _, zone: _, catch_up: _, queue: _, options: _ } = spec;
    let JobSpec { payload: input, options, id: _, kind: _, priority: _, run_at: _ } = job;
    payload(input);
    if let Some(options) = options {
        #[rustfmt::skip]
        let JobOptions {
            meta, expires_at: _, timeout_ms: _, max_attempts: _, backoff: _, retention_ms: _, tags: _,
        } = &mut **options;
        metadata(meta);
    }
}

fn run(run: &mut ScheduleRun) {
    #[rustfmt::skip]
    let ScheduleRun {
        error, output,
        fired_at: _, queues: _, job: _, workflow: _, state: _, took_ms: _, ended_at: _, attempts: _,
    } = run;
    error.iter_mut().chain([output]).for_each(text);
}

fn outbox(outbox: &mut OutboxView) {
    #[rustfmt::skip]
    let OutboxView {
        error, waiting_reason, refused_rows,
        name: _, database: _, connected: _, pending: _, oldest_age_ms: _, refused: _, relayed_total: _,
    } = outbox;
    let reasons = refused_rows.iter_mut().map(|RefusedRow { reason, seq: _, id: _ }| reason);
    reasons.chain(error).chain(waiting_reason).for_each(text);
}
