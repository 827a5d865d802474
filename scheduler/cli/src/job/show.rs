//! This module prints jobs in human-readable form.

use windlass_protocol::failure::headline;
use windlass_protocol::job::{AttemptOutcome, JobState, Payload, header};
use windlass_protocol::requests::{AttemptView, JobView};
use windlass_protocol::shown::shown;
use windlass_protocol::time::Timestamp;

use crate::error::CliError;
use crate::output::{Output, TableCell, cell, payload_text, relative, span, state_colour};
use crate::value::now;

/// Maximum number of characters shown of a payload or result. `--json` prints all of it.
const BLOCK_CHARS_MAX: usize = 4_000;

/// Prints jobs as a table.
pub(super) fn rows(jobs: &[JobView], out: Output) -> Result<(), CliError> {
    let now = now();
    let row = |job: &JobView| {
        let when = match job.ended_at {
            Some(at) => relative(at, now),
            None if job.run_at > now && !job.has_no_deadline(now) => relative(job.run_at, now),
            None => relative(job.enqueued_at, now),
        };
        let schedule =
            job.header(windlass_protocol::schedule::HEADER_SCHEDULE).map(|name| format!("schedule {name}"));
        let reason = schedule.as_deref().into_iter().chain([headline(why(job))]).filter(|it| !it.is_empty());
        vec![
            job.id.to_string().into(),
            TableCell::coloured(state_colour(job.state), state_name(job)),
            job.queue.as_str().into(),
            cell(&job.kind).into(),
            format!("{}/{}", job.attempt, job.max_attempts).into(),
            when.into(),
            cell(&Vec::from_iter(reason).join(": ")).into(),
        ]
    };
    out.table(&["ID", "STATE", "QUEUE", "KIND", "ATTEMPT", "WHEN", "REASON"], jobs.iter().map(row).collect())
}

fn state_name(job: &JobView) -> &'static str {
    if job.is_only_acknowledged() { "acknowledged" } else { job.state.name() }
}

/// Returns the text that explains a job's state. This is the job's last error, which is more informative than
/// a reason such as "failed 3 of 3 attempts". If the job succeeded or has no error, it is the `reason` field.
fn why(job: &JobView) -> &str {
    let last = job.attempts.last().map_or("", |attempt| attempt.error.as_str());
    if job.state == JobState::Succeeded || last.is_empty() { job.shown_reason() } else { last }
}

/// Returns the last attempt that has an error.
fn last_failure(job: &JobView) -> Option<&AttemptView> {
    job.attempts.iter().rev().find(|attempt| !attempt.error.is_empty())
}

/// Prints a job with all details. `workflow` describes its place in a workflow, and defaults to that
/// workflow's id.
pub(super) fn job(job: &JobView, workflow: Option<String>, out: Output) -> Result<(), CliError> {
    if !job.has_details() {
        out.line(format!("{:<10} {}", "job", job.id))?;
        out.line(format!("{:<10} {}", "state", out.paint(state_colour(job.state), job.state.name())))?;
        out.line(format!("{:<10} {}", "queue", job.queue))?;
        out.line(format!("{:<10} {}", "reason", shown(&job.reason)))?;
        return result(job, out);
    }
    let now = now();
    let at = |t: Timestamp| format!("{} ({})", t.to_rfc3339(), relative(t, now));
    let mut lines = vec![
        ("job", job.id.to_string()),
        ("state", out.paint(state_colour(job.state), state_name(job))),
        ("queue", job.queue.to_string()),
        ("kind", cell(&job.kind)),
        ("priority", job.priority.to_string()),
        ("enqueued", at(job.enqueued_at)),
    ];
    if !job.state.is_final() && job.run_at > job.enqueued_at && !job.has_no_deadline(now) {
        lines.push(("runs", at(job.run_at)));
    }
    lines.push(("attempt", format!("{} of {}", job.attempt, job.max_attempts)));
    lines.extend(job.ended_at.map(|t| ("ended", at(t))));
    lines.extend(job.expires_at.map(|t| ("expires", at(t))));
    lines.extend(job.timeout_ms.map(|ms| ("timeout", span(ms))));
    lines.extend(job.retention_ms.map(|ms| ("retention", span(ms))));
    lines.extend(
        job.last_progress()
            .map(|it| (it.percent, it.message))
            .or(job.progress.clone())
            .map(|(percent, text)| ("progress", format!("{percent} % {}", cell(&text)))),
    );
    let data = job.last_progress().and_then(|it| it.data);
    lines.extend(data.map(|data| ("progress data", cell(data.as_str()))));
    let output = job.meta.run.output.as_ref();
    lines.extend(output.map(|_| ("output", format!("run `windlass job follow {}`", job.id))));
    if job.crashes > 0 {
        lines.push(("crashes", format!("the worker running this job was lost {} times", job.crashes)));
    }
    if job.cancel_requested {
        lines.push(("cancel", "asked to stop".to_owned()));
    }
    if !job.shown_reason().is_empty() {
        // Show only a one-line summary of the error here, because the full error is printed below the
        // attempts.
        let reason = match last_failure(job) {
            Some(attempt) => job.reason.replace(&attempt.error, headline(&attempt.error)),
            None => job.shown_reason().to_owned(),
        };
        lines.push(("reason", shown(&reason).into_owned()));
    }
    if !job.tags.is_empty() {
        lines.push(("tags", cell(&job.tags.join(", "))));
    }
    let workflow = workflow.or_else(|| job.meta.run.membership.map(|place| place.workflow.to_string()));
    lines.extend(workflow.map(|place| ("workflow", place)));
    lines.extend(job.group().map(|group| ("group", cell(group))));
    let needs = job.needs().collect::<Vec<_>>().join(", ");
    lines.extend((!needs.is_empty()).then(|| ("needs", cell(&needs))));
    lines.extend(job.meta.unique.as_ref().map(|unique| ("unique", cell(&unique.to_json()))));
    lines.extend(waits_and_hooks(job, at));
    let shown_above = [&header::SHOWN_ELSEWHERE[..], &[header::WORKFLOW, header::STEPS]].concat();
    let headers = job.readable_headers();
    let headers = headers.iter().filter(|(name, _)| !shown_above.contains(&name.as_str()));
    lines.extend(headers.map(|(name, value)| ("header", cell(&format!("{name}={value}")))));
    for (name, value) in lines {
        out.line(format!("{name:<10} {value}"))?;
    }
    attempts(job, out)?;
    block("payload", &job.payload, out)?;
    result(job, out)
}

/// Returns the lines that say what a job waits for, and that link a failure hook and its job.
fn waits_and_hooks(job: &JobView, at: impl Fn(Timestamp) -> String) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    for wait in job.waiting_for() {
        let (purpose, name) = wait.type_and_name();
        let until = wait.until().map(|until| format!(", until {}", at(until))).unwrap_or_default();
        lines.push(("waits for", format!("{purpose} {}{until}", cell(name))));
    }
    lines.extend(job.hook().map(|id| ("hook", id.to_string())));
    if let Some(ended) = job.ended() {
        let reason = cell(headline(&ended.reason));
        lines.push(("hook of", format!("{}, which was {}: {reason}", ended.id, ended.state)));
    }
    lines
}

fn result(job: &JobView, out: Output) -> Result<(), CliError> {
    let result = job.result.as_ref().filter(|result| result.as_note().is_none());
    result.map_or(Ok(()), |result| block("result", result, out))
}

fn attempts(job: &JobView, out: Output) -> Result<(), CliError> {
    if job.attempts.is_empty() {
        return Ok(());
    }
    let rows = job.attempts.iter().map(|attempt| {
        let worker = if attempt.worker_name.is_empty() {
            attempt.worker.to_string()
        } else {
            attempt.worker_name.clone()
        };
        let ran = attempt
            .ended_at
            .map_or_else(|| "running".to_owned(), |end| span(end.since_ms(attempt.started_at)));
        let outcome = attempt.outcome.map_or("", outcome_name);
        let started = attempt.started_at.to_rfc3339();
        let error = cell(headline(&attempt.error));
        [attempt.attempt.to_string(), started, ran, cell(&worker), outcome.to_owned(), error]
            .map(TableCell::from)
            .to_vec()
    });
    out.line("")?;
    out.table(&["#", "STARTED", "RAN", "WORKER", "OUTCOME", "ERROR"], rows.collect())?;
    match last_failure(job) {
        Some(attempt) if cell(&attempt.error) != attempt.error => {
            indented(&format!("error of attempt {}", attempt.attempt), &shown(&attempt.error), out)
        }
        _ => Ok(()),
    }
}

fn outcome_name(outcome: AttemptOutcome) -> &'static str {
    match outcome {
        AttemptOutcome::Succeeded => "succeeded",
        AttemptOutcome::Failed => "failed",
        AttemptOutcome::Snoozed => "snoozed",
        AttemptOutcome::Released => "released",
        AttemptOutcome::Lost => "lost",
        AttemptOutcome::Cancelled => "cancelled",
    }
}

fn block(name: &str, payload: &Payload, out: Output) -> Result<(), CliError> {
    let text = payload_text(payload);
    let mut shown: String = shown(&text).chars().take(BLOCK_CHARS_MAX).collect();
    if text.chars().nth(BLOCK_CHARS_MAX).is_some() {
        shown.push_str("… (truncated; use --json to see everything)");
    }
    indented(name, &shown, out)
}

fn indented(name: &str, text: &str, out: Output) -> Result<(), CliError> {
    let lines: Vec<_> = text.trim_end().lines().map(|line| format!("  {line}")).collect();
    out.line(format!("\n{name}\n{}", lines.join("\n")))
}
