//! `windlass job update` changes a waiting or dead job.

use std::time::Duration;

use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::RunAt;
use windlass_protocol::requests::{JobUpdate, ops};
use windlass_protocol::time::{Timestamp, millis};

use super::by_key::{KeyFlags, job_id};
use super::show;
use crate::connect::{ClientArgs, Server};
use crate::error::CliError;
use crate::output::Output;
use crate::value;

/// Arguments of `windlass job update`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job update 01890a5d-ac96-774b-bcce-b302099a8057 --priority 7
  windlass job update 01890a5d-ac96-774b-bcce-b302099a8057 --payload @new.json
  windlass job update --kind remind --unique=order-17 --delay 2h")]
#[command(group = clap::ArgGroup::new("change")
    .args(["priority", "delay", "run_at", "payload", "max_attempts"]).required(true).multiple(true))]
pub struct UpdateArgs {
    /// Id of the job
    #[arg(value_parser = job_id)]
    id: Option<JobId>,
    /// The job's queue; needed for a unique key outside the default queue, or if several queues have a job
    /// with this id
    #[arg(long, short)]
    queue: Option<QueueName>,
    /// New priority from -128 to 127; higher priorities run first
    #[arg(long, allow_negative_numbers = true)]
    priority: Option<i8>,
    /// Start the job after this much time from now; 0s makes it ready
    #[arg(long, value_name = "DURATION", value_parser = value::duration, conflicts_with = "run_at")]
    delay: Option<Duration>,
    /// Start the job at this time
    #[arg(long, value_name = "RFC3339", value_parser = value::instant)]
    run_at: Option<Timestamp>,
    /// New payload: JSON, @FILE to read a file, or - to read stdin
    #[arg(long, value_name = "JSON|@FILE|-", allow_negative_numbers = true)]
    payload: Option<String>,
    /// Content type of a payload that is not JSON; it must be the type that the job already has
    #[arg(long, value_name = "MIME", requires = "payload")]
    content_type: Option<String>,
    /// New maximum number of attempts, including those already used
    #[arg(long, value_name = "N")]
    max_attempts: Option<u32>,
    #[command(flatten)]
    key: KeyFlags,
}

/// Runs `windlass job update`.
pub(super) async fn run(args: UpdateArgs, client: &ClientArgs, out: Output) -> Result<(), CliError> {
    let mut update = Box::<JobUpdate>::default();
    (update.priority, update.max_attempts) = (args.priority, args.max_attempts);
    update.run_at = args.delay.map(|delay| RunAt::AfterMs(millis(delay))).or(args.run_at.map(RunAt::At));
    let read_payload = |text| value::payload(text, args.content_type.as_deref());
    update.payload = args.payload.as_deref().map(read_payload).transpose()?;
    update.validate(value::now())?;
    let server = Server::connect(client).await?;
    let (id, queue) = args.key.select(&server, args.id, args.queue).await?;
    let request = ops::UpdateJob { id, queue, update };
    server.about(format!("job {id}")).show(request, out, |job| show::job(&job, None, out)).await
}
