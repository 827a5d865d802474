//! `windlass job` operates on individual jobs, and on all dead jobs of a queue.

mod actions;
mod batch;
mod batch_line;
mod by_key;
mod copy;
mod enqueue;
pub mod flags;
mod follow;
mod rows;
mod sender;
mod show;
pub(super) mod steps;
mod unique_flags;
mod update;
mod wait;

use clap::Subcommand;
use windlass_protocol::filter::Filter;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::JobState;
use windlass_protocol::limits;
use windlass_protocol::requests::{JobQuery, JobView, ops};

pub use self::rows::payloads_of_rows;
use super::connect::{ClientCommand, Server, block_on};
use super::error::CliError;
use super::output::{self, Output};

/// Arguments of `windlass job`.
pub type JobArgs = ClientCommand<JobVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  windlass job enqueue shell --payload '\"date\"' --wait
  windlass job list --state dead
  windlass job get 01890a5d-ac96-774b-bcce-b302099a8057
  windlass job retry --dead --queue mail")]
pub enum JobVerb {
    /// Enqueue one job, several copies of a job, or the jobs in a file
    #[command(visible_alias = "push")]
    Enqueue(Box<enqueue::EnqueueArgs>),
    /// Show a job's state, attempts, payload and result
    #[command(visible_alias = "show")]
    Get(IdArgs),
    /// List or search jobs, one page at a time
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Wait for jobs to finish and print their results; exits with 1 if a job did not succeed
    Wait(wait::WaitArgs),
    /// Print a job's output until it ends; exits with 1 if it did not succeed
    Follow(follow::FollowArgs),
    /// List the saved steps, waits and signals of a job
    Steps(steps::StepsArgs),
    /// Send a signal to a job that waits for it, or will do so later
    Signal(steps::SignalArgs),
    /// Delete a step, wait or signal of a waiting or dead job, so that it runs again
    Reset(steps::ResetArgs),
    /// Change the priority, start time, payload or maximum attempts of a waiting or dead job
    Update(Box<update::UpdateArgs>),
    /// Run a job again with changes, as a new job
    Copy(Box<copy::CopyArgs>),
    /// Cancel jobs; running jobs are asked to stop
    Cancel(IdsArgs),
    /// Cancel jobs without waking them for their compensation
    Terminate(IdsArgs),
    /// Make dead, cancelled, expired or waiting jobs ready to run now
    Retry(actions::RetryArgs),
    /// Delete jobs and their history; running jobs cannot be deleted
    #[command(visible_alias = "rm")]
    Delete(actions::ManyArgs),
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job get 01890a5d-ac96-774b-bcce-b302099a8057
  windlass job get --kind sync --unique-by shop --key-from '{\"shop\":7}'")]
pub struct IdArgs {
    /// Id of the job
    #[arg(value_parser = by_key::job_id)]
    id: Option<JobId>,
    /// The job's queue; needed for a unique key outside the default queue, or if several queues have a job
    /// with this id
    #[arg(long, short)]
    queue: Option<QueueName>,
    #[command(flatten)]
    key: by_key::KeyFlags,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job cancel 01890a5d-ac96-774b-bcce-b302099a8057
  windlass job cancel --queue mail --kind remind --unique=order-17
  windlass job terminate 01890a5d-ac96-774b-bcce-b302099a8057")]
pub struct IdsArgs {
    /// Ids of the jobs
    #[arg(id = "id", value_name = "IDS", value_parser = by_key::job_id)]
    ids: Vec<JobId>,
    /// The jobs' queue; needed for a unique key outside the default queue, or if several queues have a job
    /// with the same id
    #[arg(long, short)]
    queue: Option<QueueName>,
    #[command(flatten)]
    key: by_key::KeyFlags,
    /// Do not ask on a terminal if this cancels a workflow
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job list --state dead
  windlass job list --queue mail --kind send_email --limit 200
  windlass job list 'state:dead error:\"timed out\" args.user.id:123 age>10m'
  windlass job list --all --json | jq -r '.jobs[].id'")]
pub struct ListArgs {
    /// Filter terms, all of which a job must match, such as state:dead tag:vip error:"timed out"
    /// args.user.id:123 age>10m
    filter: Vec<String>,
    /// List only jobs in this queue
    #[arg(long, short)]
    queue: Option<QueueName>,
    /// List only jobs in this state: scheduled, ready, held, running, retrying, succeeded, dead, cancelled or
    /// expired
    #[arg(long)]
    state: Option<JobState>,
    /// List only jobs of this kind
    #[arg(long)]
    kind: Option<String>,
    /// Jobs per page, 1 to 1,000
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::PAGE_MAX)))]
    limit: u32,
    /// Continue from the cursor that was printed after the previous page
    #[arg(long)]
    cursor: Option<String>,
    /// Fetch and print all pages
    #[arg(long)]
    all: bool,
}

/// Runs `windlass job`.
pub fn run(args: JobArgs, out: Output) -> Result<(), CliError> {
    let ClientCommand { client, verb } = args;
    block_on(async move {
        let connecting = Server::connect(&client);
        match verb {
            // `enqueue`, `update`, `copy` and `signal` validate their files and flags before they connect.
            JobVerb::Enqueue(args) => enqueue::run(*args, &client, out).await,
            JobVerb::Update(args) => update::run(*args, &client, out).await,
            JobVerb::Copy(args) => copy::run(*args, &client, out).await,
            JobVerb::Signal(args) => steps::signal(args, &client, out).await,
            JobVerb::Steps(args) => steps::list(&connecting.await?, args, out).await,
            JobVerb::Get(args) => get(&connecting.await?, args, out).await,
            JobVerb::List(args) => list(&connecting.await?, args, out).await,
            JobVerb::Wait(args) => wait::run(&connecting.await?, &args, out).await,
            JobVerb::Follow(args) => follow::run(&connecting.await?, args, out).await,
            JobVerb::Reset(args) => steps::reset(&connecting.await?, args, out).await,
            JobVerb::Cancel(args) => {
                cancel(&connecting.await?, args, |id, queue| ops::CancelJob { id, queue }, out).await
            }
            JobVerb::Terminate(args) => {
                cancel(&connecting.await?, args, |id, queue| ops::TerminateJob { id, queue }, out).await
            }
            JobVerb::Retry(args) => actions::retry(&connecting.await?, args, out).await,
            JobVerb::Delete(args) => actions::delete(&connecting.await?, args, out).await,
        }
    })
}

async fn get(server: &Server, IdArgs { id, queue, key }: IdArgs, out: Output) -> Result<(), CliError> {
    let (id, queue) = key.select(server, id, queue).await?;
    let server = server.about(format!("job {id}"));
    let job = server.call(ops::GetJob { id, queue }).await?;
    if out.json {
        return out.json_value(&job);
    }
    show::job(&job, steps::workflow_of(&server, &job).await, out)?;
    steps::print_first(&server, &job, out).await
}

async fn cancel<C: ops::Call<Output = JobView>>(
    server: &Server,
    IdsArgs { ids, queue, key, yes }: IdsArgs,
    request: fn(JobId, Option<QueueName>) -> C,
    out: Output,
) -> Result<(), CliError> {
    let (first, queue) = key.select(server, ids.first().copied(), queue).await?;
    let ids = if ids.is_empty() { vec![first] } else { ids };
    if !yes && !actions::may_cancel_workflows(server, &ids, queue.as_ref()).await? {
        return Ok(());
    }
    actions::each(server, &ids, |id| request(id, queue.clone()), actions::describe, out).await
}

async fn list(server: &Server, args: ListArgs, out: Output) -> Result<(), CliError> {
    let ListArgs { filter, queue, state, kind, limit, cursor, all } = args;
    let fields = JobQuery { queue, state, kind, ..JobQuery::default() };
    let terms = filter.join(" ");
    let filter =
        Filter::parse(&terms).map_err(|e| CliError::usage(format!("invalid filter: {e}\n  {terms}")))?;
    let filter = Filter::of_query(&fields).and(filter).to_string();
    let mut search = ops::SearchJobs { filter, cursor, limit: Some(limit) };
    let (mut shown, mut scanned) = (0, 0);
    loop {
        let page = server.call(search.clone()).await?;
        if out.json {
            out.json_value(&page)?;
        } else if !page.jobs.is_empty() {
            show::rows(&page.jobs, out)?;
        }
        shown += page.jobs.len();
        scanned += page.scanned;
        let Some(next) = page.next else { break };
        if !all {
            // Print this notice even without a terminal, because the list is incomplete. JSON output has the
            // key `next` instead.
            if !out.json {
                let looked = output::count(scanned);
                output::note(format!(
                    "\nscanned {looked} jobs, but there are more; continue with --cursor {next}, or use --all"
                ));
            }
            break;
        }
        search.cursor = Some(next);
    }
    if shown == 0 && !out.json {
        out.hint(format!("scanned {} jobs and found no match", output::count(scanned)));
    }
    Ok(())
}
