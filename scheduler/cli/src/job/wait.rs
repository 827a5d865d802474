//! `windlass job wait` waits until jobs have finished.

use std::time::{Duration, Instant};

use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::JobState;
use windlass_protocol::limits;
use windlass_protocol::requests::{JobView, ops};
use windlass_protocol::time::millis;

use crate::connect::Server;
use crate::error::{CliError, Exit, Failures};
use crate::output::{self, Output, payload_text, span};
use crate::value;

/// Maximum wait per request, so that a proxy does not close the idle connection.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum length of the reason printed for a failed job, in characters.
const REASON_CHARS_MAX: usize = 400;
/// After waiting this long, the command asks the server why the job is not running.
const EXPLAIN_AFTER: Duration = Duration::from_millis(1_500);

/// Arguments of `windlass job wait`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job wait 01890a5d-ac96-774b-bcce-b302099a8057
  windlass job wait 01890a5d-ac96-774b-bcce-b302099a8057 --timeout 30s --json")]
pub struct WaitArgs {
    /// Ids of the jobs, which are waited for in the given order
    #[arg(required = true)]
    ids: Vec<JobId>,
    /// The jobs' queue; only needed if several queues have a job with the same id
    #[arg(long, short)]
    queue: Option<QueueName>,
    /// Maximum time to wait for each job [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    timeout: Option<Duration>,
}

/// Runs `windlass job wait`.
pub(super) async fn run(server: &Server, args: &WaitArgs, out: Output) -> Result<(), CliError> {
    let mut failures = Failures::default();
    for id in &args.ids {
        let ended = until_end(server, *id, args.queue.as_ref(), args.timeout).await;
        failures.record(ended.and_then(|job| print_outcome(&job, out)));
    }
    failures.finish()
}

/// Waits until a job reaches a final state.
///
/// # Errors
/// Fails with exit code 1 after the timeout, and 3 if the job does not exist.
pub(super) async fn until_end(
    server: &Server,
    id: JobId,
    queue: Option<&QueueName>,
    limit: Option<Duration>,
) -> Result<JobView, CliError> {
    let begun = Instant::now();
    let mut asked_why = false;
    loop {
        let slice = if asked_why { REQUEST_WAIT_MAX } else { EXPLAIN_AFTER };
        let left = limit.map_or(slice, |limit| limit.saturating_sub(begun.elapsed()).min(slice));
        // The server refuses a timeout of zero.
        let timeout_ms = millis(left).clamp(1, limits::WAIT_MS_MAX);
        match server.call(ops::WaitJob { id, queue: queue.cloned(), timeout_ms }).await {
            Ok(job) if job.state.is_final() => return Ok(job),
            Ok(_) => {}
            Err(e) if e.code == "timeout" => {}
            Err(e) => return Err(e.about(format!("job {id}"))),
        }
        if let Some(limit) = limit.filter(|limit| begun.elapsed() >= *limit) {
            let status = match server.call(ops::GetJob { id, queue: queue.cloned() }).await {
                Ok(job) if job.state.is_final() => return Ok(job),
                Ok(job) => format!("it is {}; for details, run `{}`", status(&job), job.get_command()),
                Err(_) => format!("for details, run `windlass job get {id}`"),
            };
            let text = format!("job {id}: did not finish within {}; {status}", span(millis(limit)));
            return Err(CliError { exit: Exit::Failure, code: "timeout", text });
        }
        if !std::mem::replace(&mut asked_why, true) {
            explain_wait(server, id, queue).await;
        }
    }
}

/// Returns the job's state, attempt and last error as one line, with control characters escaped.
fn status(job: &JobView) -> String {
    output::one_line(&job.status_line(value::now()), 3 * REASON_CHARS_MAX)
}

/// Explains on stderr why a job is not running, because the command might otherwise wait indefinitely without
/// any output.
async fn explain_wait(server: &Server, id: JobId, queue: Option<&QueueName>) {
    // Ignore errors here and keep waiting.
    let Ok(job) = server.call(ops::GetJob { id, queue: queue.cloned() }).await else { return };
    // After a failed attempt, the job's `reason` field may just repeat its last error, which does not explain
    // why the job is waiting.
    let is_error = job.attempts.last().is_some_and(|attempt| attempt.error == job.reason);
    if job.state == JobState::Retrying {
        output::note(format!("job {id} is {}", status(&job)));
    } else if job.state == JobState::Ready && !job.reason.is_empty() && !is_error {
        output::note(format!("job {id} is waiting: {}", output::one_line(&job.reason, REASON_CHARS_MAX)));
    }
}

/// Prints the result of a job, or its error.
///
/// # Errors
/// Fails with exit code 1 if the job did not succeed, and 3 if its result is gone.
pub(super) fn print_outcome(job: &JobView, out: Output) -> Result<(), CliError> {
    if let Some(why) = job.lost_result() {
        let text = output::one_line(&why, REASON_CHARS_MAX);
        return Err(CliError { exit: Exit::NotFound, code: "result_gone", text });
    }
    if out.json {
        out.json_value(job)?;
    } else if let (JobState::Succeeded, Some(result)) = (job.state, &job.result) {
        match result.is_json() {
            true => out.job_result(payload_text(result).as_bytes())?,
            false => out.job_result(&result.data)?,
        }
    } else if job.state == JobState::Succeeded {
        out.hint(format!("job {}: succeeded without a result", job.id));
    }
    if job.state == JobState::Succeeded {
        return Ok(());
    }
    if !job.has_details() {
        return Err(CliError::failure(format!("job {}: {}; {}", job.id, job.state, job.reason)));
    }
    let last_error = job.attempts.last().map_or("", |attempt| attempt.error.trim());
    let reason = [last_error, job.reason.trim()]
        .into_iter()
        .find(|text| !text.is_empty())
        .unwrap_or("no reason was given");
    // Print only a one-line summary of the error. `windlass job get` shows all of it.
    let reason = output::one_line(windlass_protocol::failure::headline(reason), REASON_CHARS_MAX);
    let tries = if job.attempt == 1 { "attempt" } else { "attempts" };
    let advice = format!("for details, run `{}`", job.get_command());
    Err(CliError::failure(format!(
        "job {}: {} after {} {tries}: {reason}; {advice}",
        job.id, job.state, job.attempt
    )))
}
