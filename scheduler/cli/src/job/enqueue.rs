//! `windlass job enqueue` enqueues one job, several copies of a job, or the jobs of a file.

use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;
use windlass_protocol::id::JobId;
use windlass_protocol::job::{JobSpec, RunAt};
use windlass_protocol::requests::{Enqueued, ops};
use windlass_protocol::time::{Timestamp, millis};

use super::flags::JobFlags;
use super::sender::enqueue_in_parts;
use super::{batch, rows, wait};
use crate::connect::{ClientArgs, Server, new_id};
use crate::error::CliError;
use crate::output::{self, Output};
use crate::value;

/// Maximum number of jobs per request with `--count`.
const CHUNK_JOBS: u64 = 1_000;
/// Maximum payload bytes per request. A larger job is sent in a request of its own.
const CHUNK_BYTES: u64 = 1024 * 1024;

/// Arguments of `windlass job enqueue`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job enqueue shell --payload '\"uname -a\"' --wait
  windlass job enqueue send_email --queue mail --delay 5m \\
      --payload '{\"to\":\"ada@example.org\"}'
  windlass job enqueue resize --payload @photo.json --max-attempts 3 \\
      --backoff exp:1s:2:1h
  # One job for each row of a CSV, TSV or JSON Lines file
  windlass job enqueue send_email --rows customers.csv --dry-run
  # Enqueue a file with lines such as {\"kind\":\"resize\",\"payload\":7}
  windlass job enqueue --batch jobs.ndjson")]
pub struct EnqueueArgs {
    /// Kind of the job, which selects the handler that runs it, such as send_email
    #[arg(required_unless_present = "batch", value_parser = value::name)]
    kind: Option<String>,
    #[command(flatten)]
    spec: JobFlags,
    /// Do not start the job until this much time has passed
    #[arg(long, value_name = "DURATION", value_parser = value::duration, conflicts_with = "run_at")]
    delay: Option<Duration>,
    /// Do not start the job before this time
    #[arg(long, value_name = "RFC3339", value_parser = value::instant)]
    run_at: Option<Timestamp>,
    /// Expire the job if it has not started within this time from now
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    expires_in: Option<Duration>,
    /// Make --expires-in a deadline for all steps and waits of the job
    #[arg(long, requires = "expires_in")]
    keep_expiry: bool,
    /// Id of the job, a UUID; enqueueing the same id again does not create a second job [default: a new UUID]
    #[arg(long, conflicts_with = "count")]
    id: Option<JobId>,
    /// Enqueue this many copies of the job
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Wait for the job to finish and print its result; --wait=DURATION sets a timeout
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true, value_parser = value::duration)]
    wait: Option<Option<Duration>>,
    /// Read jobs from a file, or from stdin with -; each line is a JSON object with the keys of the HTTP API,
    /// and other flags provide the defaults; the output of `job list --json` enqueues copies of its jobs
    #[arg(long, value_name = "FILE.ndjson|-", conflicts_with_all = ["id", "count", "wait"])]
    batch: Option<PathBuf>,
    #[command(flatten)]
    rows: rows::RowsArgs,
}

/// The output of `--json` for more than one job.
#[derive(Debug, Default, Serialize)]
pub(super) struct Summary {
    /// Number of jobs that were created.
    pub(super) enqueued: u64,
    /// Number of jobs that were not created because their id or unique key was already known.
    pub(super) duplicates: u64,
}

impl Summary {
    pub(super) fn print(&self, out: Output) -> Result<(), CliError> {
        if out.json {
            return out.json_value(self);
        }
        let skipped = match self.duplicates {
            0 => String::new(),
            1 => ", 1 duplicate skipped".to_owned(),
            many => format!(", {} duplicates skipped", output::count(many)),
        };
        out.line(format!("{} enqueued{skipped}", output::jobs(self.enqueued)))
    }
}

/// Runs `windlass job enqueue`.
pub(super) async fn run(args: EnqueueArgs, client: &ClientArgs, out: Output) -> Result<(), CliError> {
    let mut spec = args.spec.template(args.kind.as_deref().unwrap_or("unnamed"))?;
    let now = value::now();
    spec.run_at = match (args.delay, args.run_at) {
        (Some(delay), _) => RunAt::AfterMs(millis(delay)),
        (None, Some(at)) => RunAt::At(at),
        (None, None) => RunAt::Now,
    };
    if let Some(expiry) = args.expires_in {
        // Send the expiry as a duration that counts from the job's arrival at the server, because the clocks
        // of client and server may differ.
        let most = windlass_protocol::limits::DELAY_MS_MAX;
        spec.options_mut().expires_at = Some(Timestamp(millis(expiry).min(most)));
        if args.keep_expiry {
            spec.meta_mut().keep_expiry = true;
        }
        let delay_ms = args.delay.map(millis).or(args.run_at.map(|at| at.since_ms(now)));
        if delay_ms.is_some_and(|delay_ms| delay_ms >= millis(expiry)) {
            output::note(
                "windlass: the job expires before its start time, so it will never run; --expires-in \
                 counts from now",
            );
        }
    }
    if let Some(path) = &args.rows.rows {
        return rows::run(path, &args.rows, &args.spec.queue, &spec, client, out).await;
    }
    if let Some(path) = &args.batch {
        let defaults = batch::Defaults { kind: args.kind.clone(), queue: args.spec.queue.clone(), spec };
        return batch::run(path, &defaults, client, out).await;
    }
    spec.validate(now)?;
    let server = Server::connect(client).await?;
    if args.count > 1 {
        return many(&server, &args, &spec, out).await;
    }
    // With an id, retrying the request is harmless.
    let id = args.id.unwrap_or_else(new_id);
    spec.id = Some(id);
    let request = ops::Enqueue { queue: args.spec.queue.clone(), jobs: vec![spec] };
    let Some(entry) = server.call(request).await?.pop().map(Enqueued::from) else { return Ok(()) };
    let first = if args.id.is_some() { entry } else { entry.for_generated(id) };
    match args.wait {
        Some(limit) => {
            // Name the queue if the user chose the job id, because another queue may have a job with the same
            // id.
            let queue = args.id.is_some().then_some(&args.spec.queue);
            let job = wait::until_end(&server, first.id, queue, limit).await?;
            wait::print_outcome(&job, out)
        }
        None => announce(&first, out),
    }
}

pub(super) fn announce(enqueued: &Enqueued, out: Output) -> Result<(), CliError> {
    if out.json {
        return out.enqueued(enqueued);
    }
    out.line(enqueued.id.to_string())?;
    if enqueued.duplicate {
        out.hint("no new job was created: this existing job has the same id or unique key");
    } else {
        out.hint(format!("to wait for the result, run: windlass job wait {}", enqueued.id));
    }
    Ok(())
}

async fn many(server: &Server, args: &EnqueueArgs, spec: &JobSpec, out: Output) -> Result<(), CliError> {
    let mut summary = Summary::default();
    let mut ids = Vec::new();
    let mut left = args.count;
    let chunk_jobs = (CHUNK_BYTES / (spec.payload.data.len() as u64).max(1)).clamp(1, CHUNK_JOBS);
    while left > 0 {
        let chunk = left.min(chunk_jobs);
        let jobs: Vec<_> = (0..chunk).map(|_| JobSpec { id: Some(new_id()), ..spec.clone() }).collect();
        let (confirmed, error) = enqueue_in_parts(server, &args.spec.queue, &jobs).await;
        for (entry, id) in confirmed.into_iter().zip(jobs.iter().filter_map(|job| job.id)) {
            let entry = entry.for_generated(id);
            summary.enqueued += u64::from(!entry.duplicate);
            summary.duplicates += u64::from(entry.duplicate);
            if args.wait.is_some() {
                ids.push(entry.id);
            } else if !out.json {
                out.line(entry.id.to_string())?;
            }
        }
        if let Some(mut error) = error {
            error.text +=
                &format!("; jobs confirmed: {}", output::count(summary.enqueued + summary.duplicates));
            return Err(error);
        }
        left -= chunk;
    }
    let Some(limit) = args.wait else {
        out.hint(format!("{} jobs enqueued", output::count(summary.enqueued)));
        return if out.json { out.json_value(&summary) } else { Ok(()) };
    };
    let mut verdict = Ok(());
    for id in ids {
        let job = wait::until_end(server, id, None, limit).await?;
        verdict = verdict.and(wait::print_outcome(&job, out));
    }
    verdict
}
