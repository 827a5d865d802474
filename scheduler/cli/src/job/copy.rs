//! `windlass job copy` runs a job again with changes.
//!
//! The command reads the job and enqueues a new one. Unlike the HTTP route, it therefore needs the role
//! `operator` only for `--delete`, and to change the payload of a job in a group.

use std::time::Duration;

use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::requests::{Enqueued, ErrorCode, JobChanges, JobCopyRequest, ops};
use windlass_protocol::time::millis;

use super::by_key::job_id;
use super::enqueue::announce;
use crate::connect::{ClientArgs, Server};
use crate::error::CliError;
use crate::output::{self, Output};
use crate::value;

/// Arguments of `windlass job copy`.
#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass job copy 01890a5d-ac96-774b-bcce-b302099a8057 --to slow --delete
  windlass job copy 01890a5d-ac96-774b-bcce-b302099a8057 --payload @fixed.json")]
pub struct CopyArgs {
    /// Id of the job
    #[arg(value_parser = job_id)]
    id: JobId,
    /// The job's queue; needed if several queues have a job with this id
    #[arg(long, short)]
    queue: Option<QueueName>,
    /// Queue for the copy [default: the job's queue]
    #[arg(long, value_name = "QUEUE")]
    to: Option<QueueName>,
    /// New kind
    #[arg(long)]
    kind: Option<String>,
    /// New payload: JSON, @FILE to read a file, or - to read stdin
    #[arg(long, value_name = "JSON|@FILE|-", allow_negative_numbers = true)]
    payload: Option<String>,
    /// New priority from -128 to 127
    #[arg(long, allow_negative_numbers = true)]
    priority: Option<i8>,
    /// New group; an empty name removes the group
    #[arg(long)]
    group: Option<String>,
    /// Start the copy after this much time
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    delay: Option<Duration>,
    /// Repeating the command creates no second copy, unless it has another key
    #[arg(long, default_value = "")]
    key: String,
    /// Delete the original once the copy is stored
    #[arg(long)]
    delete: bool,
}

/// Runs `windlass job copy`.
pub(super) async fn run(args: CopyArgs, client: &ClientArgs, out: Output) -> Result<(), CliError> {
    let mut changes = JobChanges::default();
    changes.set("queue", args.to).set("kind", args.kind).set("priority", args.priority);
    changes.set("group", args.group).set("delay_ms", args.delay.map(millis));
    if let Some(text) = &args.payload {
        changes.set_payload(&value::payload(text, None)?);
    }
    let changes = changes.to_json();
    let copy = JobCopyRequest { id: args.id, queue: args.queue.as_ref(), changes: &changes, key: &args.key };
    let server = Server::connect(client).await?.about(format!("job {}", args.id));
    let original = match server.call(ops::GetJob { id: args.id, queue: args.queue.clone() }).await {
        // An earlier run of this command may have deleted the original.
        Err(error) if error.code == ErrorCode::NotFound.name() => {
            server.call(ops::GetJob { id: copy.copy_id(), queue: None }).await.map_err(|_| error)?;
            return announce(&Enqueued { id: copy.copy_id(), duplicate: true }, out);
        }
        original => original?,
    };
    let applied = copy.apply(&original, args.delete, value::now());
    let (queue, mut job) = applied.map_err(|error| CliError::usage(error.to_string()))?;
    if original.meta.run.membership.is_some() {
        output::note("the copy is not part of the job's workflow; to let that go on, retry the job");
    }
    let (is_changed, replaces) = (job.payload != original.payload, args.delete && queue == original.queue);
    if original.group().is_some() && (is_changed || replaces) {
        let groups = server.call(ops::ListGroups { queue: original.queue.clone() }).await?;
        JobCopyRequest::regroup(&mut job, &original, groups.group_by.as_deref().filter(|_| is_changed));
        if replaces {
            copy.check_order(&job, &groups).map_err(|error| CliError::api(&error))?;
        }
    }
    for entry in server.call(ops::Enqueue { queue: queue.clone(), jobs: vec![job] }).await? {
        let entry = Enqueued::from(entry);
        let get = ops::GetJob { id: entry.id, queue: Some(queue.clone()) };
        let earlier = if entry.duplicate { server.call(get).await.ok() } else { None };
        copy.check_stored(entry, earlier.as_ref()).map_err(|error| CliError::api(&error))?;
        if args.delete {
            let deleted =
                server.call(ops::DeleteJob { id: original.id, queue: Some(original.queue.clone()) }).await;
            deleted
                .map_err(|error| CliError { text: JobCopyRequest::not_deleted(entry, &error), ..error })?;
        }
        announce(&entry, out)?;
    }
    Ok(())
}
