//! `windlass job follow` prints the output of a job while it runs.

use std::io::{IsTerminal, Write, stdout};

use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::JobState;
use windlass_protocol::output::{OutputContent, OutputEvent, OutputText};
use windlass_protocol::requests::ops::{FollowJobs, FollowedJob};
use windlass_protocol::shown::shown;

use super::by_key;
use crate::connect::Server;
use crate::error::CliError;
use crate::output::{self, Output, cell};

/// Arguments of `windlass job follow`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job follow 01890a5d-ac96-774b-bcce-b302099a8057
  windlass job follow 01890a5d-ac96-774b-bcce-b302099a8057 --last 100 --json")]
pub struct FollowArgs {
    /// Id of the job
    #[arg(value_parser = by_key::job_id)]
    id: JobId,
    /// The job's queue; only needed if several queues have a job with this id
    #[arg(long, short)]
    queue: Option<QueueName>,
    /// Begin after the event with this offset, which --json shows
    #[arg(long, default_value_t = 0)]
    offset: u64,
    /// Begin with the last COUNT values and lines [default: all]
    #[arg(long, value_name = "COUNT")]
    last: Option<u64>,
}

/// Runs `windlass job follow`.
pub(super) async fn run(server: &Server, args: FollowArgs, out: Output) -> Result<(), CliError> {
    let FollowArgs { id, queue, offset, last } = args;
    let (mut position, mut text) = (FollowedJob::new(id, queue, offset), OutputText::default());
    position.last = last;
    loop {
        let Some(page) = server
            .call(FollowJobs::from(position.clone()))
            .await?
            .single()
            .map_err(|error| CliError::api(&error))?
        else {
            continue;
        };
        position.advance(&page);
        for event in page.events {
            if out.json { out.json_value(&event) } else { print(&event, &mut text, out) }?;
            if event.is_end() && event.offset == 0 {
                out.hint("the job has no output; `job enqueue --live-log` makes a job add its log lines");
            }
            match event.content {
                OutputContent::End { state: Some(JobState::Succeeded) } => return Ok(()),
                OutputContent::End { state: Some(state) } => {
                    let text =
                        format!("job {id} is {}; for details, run `windlass job get {id}`", state.name());
                    return Err(CliError::failure(text));
                }
                OutputContent::End { state: None } => {
                    return Err(CliError::failure(format!("job {id} was deleted")));
                }
                _ => {}
            }
        }
    }
}

fn print(event: &OutputEvent, text: &mut OutputText, out: Output) -> Result<(), CliError> {
    let (mut stdout, printed) = (stdout().lock(), text.of(&event.content));
    stdout
        .write_all(if stdout.is_terminal() { shown(&printed) } else { printed.as_str().into() }.as_bytes())?;
    stdout.flush()?;
    match &event.content {
        OutputContent::Discard { step: Some(step), .. } => {
            output::note(format!("[the output of step {step:?} is superseded]"));
        }
        OutputContent::Discard { .. } => output::note("[a new run supersedes earlier output]"),
        OutputContent::Progress(progress) if !text.is_within_line => {
            out.hint(format!("{} % {}", progress.percent, cell(&progress.message)));
        }
        _ => {}
    }
    Ok(())
}
