//! This module parses a line of a batch file, which holds one job in the format of the HTTP API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::value::RawValue;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobSpec, JobState, Payload, RunAt};
use windlass_protocol::requests::body::{self, BodyError};
use windlass_protocol::requests::{JobCopyRequest, JobView};

use super::batch::Defaults;
use crate::connect::new_id;
use crate::{output, value};

/// The queue, the job, and whether the line determines the job's id.
pub(super) type ParsedJob = (QueueName, JobSpec, bool);

/// A job on a line, and the listed job that it copies.
pub(super) struct LineJob {
    pub(super) job: ParsedJob,
    pub(super) copy_of: Option<JobId>,
}

/// Parses a line of a batch file. If it has no id, one is generated here, so that resending the job does not
/// create a duplicate.
///
/// # Errors
/// Returns the reason why the line is invalid. The caller adds the line number.
pub(super) fn parse(text: &str, defaults: &Defaults) -> Result<ParsedJob, String> {
    let mut base = defaults.spec.clone();
    base.kind = defaults.kind.clone().unwrap_or_default();
    let made = Some(new_id());
    base.id = made;
    let line = body::one(text.as_bytes()).map_err(|error| explain(&error))?;
    let (queue, spec) = line.into_spec(base, value::now()).map_err(|e| e.to_string())?;
    let named = spec.id != made;
    Ok((queue.unwrap_or_else(|| defaults.queue.clone()), spec, named))
}

/// The keys that distinguish the output of `job list --json` and `job get --json` from a new job.
#[derive(Deserialize)]
struct ListedJobKeys<'a> {
    #[serde(borrow)]
    jobs: Option<Vec<&'a RawValue>>,
    #[serde(borrow)]
    enqueued_at: Option<&'a RawValue>,
}

/// Returns copies of the jobs in a line that another command has printed, or `None` for any other line. Their
/// ids follow from those of the originals, so that sending the file again repeats no job. Jobs whose
/// copies would repeat work or lose their context are skipped with a note.
///
/// # Errors
/// Returns the reason why a job cannot be copied.
pub(super) fn parse_listed(text: &str, defaults: &Defaults) -> Option<Result<Vec<LineJob>, String>> {
    let ListedJobKeys { jobs, enqueued_at } = serde_json::from_str(text).ok()?;
    let texts = jobs.map(|jobs| jobs.into_iter().map(RawValue::get).collect());
    let texts: Vec<&str> = texts.or_else(|| enqueued_at.map(|_| vec![text]))?;
    let copy = |text: &str| {
        let job = read_job(text).map_err(|error| format!("this is no job of `job list --json`: {error}"))?;
        if let Some(why) = why_not_copied(&job) {
            output::note(format!("windlass: job {} is skipped, because {why}", job.id));
            return Ok(None);
        }
        let request = JobCopyRequest { id: job.id, queue: Some(&job.queue), changes: "{}", key: "--batch" };
        let (queue, mut spec) =
            request.apply(&job, false, value::now()).map_err(|error| format!("job {}: {error}", job.id))?;
        if job.state == JobState::Scheduled && job.run_at > value::now() {
            spec.run_at = RunAt::At(job.run_at);
        }
        if job.attempts.is_empty() {
            spec.options_mut().expires_at = job.expires_at;
        }
        let queue = if defaults.queue == QueueName::default() { queue } else { defaults.queue.clone() };
        Ok(Some(LineJob { job: (queue, spec, true), copy_of: Some(job.id) }))
    };
    Some(texts.into_iter().filter_map(|text| copy(text).transpose()).collect())
}

fn read_job(text: &str) -> Result<JobView, Box<dyn std::error::Error>> {
    #[derive(Deserialize)]
    struct Exact {
        payload_base64: Option<String>,
        redeliver: Option<bool>,
    }
    let mut job: JobView = serde_json::from_str(text)?;
    let Exact { payload_base64, redeliver } = serde_json::from_str(text)?;
    if let Some(exact) = payload_base64 {
        job.payload = Payload::json(STANDARD.decode(exact)?);
    }
    job.meta.redeliver = redeliver.or(job.meta.redeliver);
    Ok(job)
}

fn why_not_copied(job: &JobView) -> Option<String> {
    if job.state.is_final() && job.state != JobState::Dead {
        Some(format!("it has ended as {}", job.state))
    } else if job.expires_at.is_some_and(|at| at <= value::now()) && job.attempts.is_empty() {
        Some("it has expired".to_owned())
    } else if job.meta.run.membership.is_some() {
        Some("a copy would not be part of its workflow".to_owned())
    } else {
        job.meta.run.steps.is_some().then(|| "a copy would lack its steps and signals".to_owned())
    }
}

/// Rewords an error about an HTTP request body so that it describes a line of a file.
fn explain(error: &BodyError) -> String {
    let text = error.to_string().replace("line 1 column", "column");
    if text.contains("EOF while parsing") {
        return "the job is incomplete; put each job on a single line, for example with `jq -c . FILE`"
            .to_owned();
    }
    let behind =
        if text.contains("trailing characters") { "; each job must be on a line of its own" } else { "" };
    text.replacen("the body is not", "not", 1) + behind
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults() -> Defaults {
        Defaults {
            kind: None,
            queue: QueueName::default(),
            spec: JobSpec::new("unnamed", Payload::json("null")),
        }
    }

    #[test]
    fn exported_job_keeps_its_rule_for_lost_workers() {
        let line = r#"{"id": "0190a7de-1234-7000-8000-000000000001", "queue": "mail", "kind": "k",
            "state": "ready", "priority": 0, "payload": 1, "enqueued_at": 5, "run_at": 5, "attempt": 0,
            "max_attempts": 3, "redeliver": false, "backoff": BACKOFF, "crashes": 0, "attempts": [],
            "result": null, "reason": "", "cancel_requested": false, "tags": [], "headers": []}"#;
        let backoff = serde_json::to_string(&windlass_protocol::retry::Backoff::default()).unwrap();
        let job = read_job(&line.replace("BACKOFF", &backoff)).unwrap();
        assert_eq!(job.meta.redeliver, Some(false));
        assert_eq!(read_job(&serde_json::to_string(&job).unwrap()).unwrap(), job);
    }

    #[test]
    fn batch_file_line_accepts_the_same_keys_as_the_http_api() {
        let text = r#"{"queue":"mail","kind":"send","payload":{"n":12345678901234567890123},"delay_ms":5,"tags":["a"]}"#;
        let (queue, spec, named) = parse(text, &defaults()).expect("good line");
        assert_eq!((queue.as_str(), spec.kind.as_str(), spec.run_at), ("mail", "send", RunAt::AfterMs(5)));
        assert_eq!(spec.payload.data.as_ref(), br#"{"n":12345678901234567890123}"#);
        assert!(spec.id.is_some() && !named);
    }

    #[test]
    fn invalid_batch_file_lines_are_refused_with_a_reason() {
        let reason = |text: &str| parse(text, &defaults()).expect_err("refused");
        assert!(reason(r#"{"kind":"a","prioritty":1}"#).contains("did you mean \"priority\""));
        assert_eq!(
            reason(r#"{"kind":"a","payload":oops}"#),
            "not JSON: expected value at column 23, near \"oops}\""
        );
        assert!(reason("{\"kind\":\"a\"}\r{\"kind\":\"b\"}").ends_with("on a line of its own"));
        assert!(reason("{").contains("jq -c . FILE"));
        assert!(reason(r#"{"payload":1}"#).contains("needs a kind"));
        assert!(reason(r#"{"kind":"a","delay_ms":1,"run_at":2}"#).contains("not both"));
        assert!(reason(r#"{"kind":"a","max_attempts":0}"#).contains("max_attempts"));
    }
}
