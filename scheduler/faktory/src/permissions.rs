//! Checks the permissions that each Faktory command requires.

use windlass_core::access::{AccessDenied, Caller, Operation, allows};
use windlass_core::id::QueueName;

use crate::parse::FaktoryCommand;
use crate::pushed_job::{PushedJob, queue_name, read_many};
use crate::shared_state::FaktoryState;

/// Returns the operation that a command performs. Returns `None` for commands that neither read nor change
/// data, such as `END` and invalid commands.
pub(super) fn operation(command: &FaktoryCommand<'_>) -> Option<Operation> {
    Some(match command {
        FaktoryCommand::Push(_) | FaktoryCommand::PushMany(_) => Operation::Enqueue,
        FaktoryCommand::Fetch(_) | FaktoryCommand::FetchNothing => Operation::Fetch,
        FaktoryCommand::Ack(_) | FaktoryCommand::Fail(_) => Operation::Report,
        FaktoryCommand::Beat(_) => Operation::Heartbeat,
        FaktoryCommand::Info => Operation::GetOverview,
        FaktoryCommand::Flush => Operation::Flush,
        FaktoryCommand::Queue(text) => match text.split_whitespace().next().unwrap_or_default() {
            what if what.eq_ignore_ascii_case("PAUSE") => Operation::PauseQueue,
            what if what.eq_ignore_ascii_case("RESUME") => Operation::ResumeQueue,
            what if what.eq_ignore_ascii_case("REMOVE") => Operation::RemoveQueue,
            // `QUEUE LATENCY` and unknown subcommands need only the right to list queues.
            _ => Operation::ListQueues,
        },
        FaktoryCommand::Mutate(_) => Operation::Mutate,
        FaktoryCommand::Hello(_)
        | FaktoryCommand::Batch
        | FaktoryCommand::Track
        | FaktoryCommand::End
        | FaktoryCommand::Bare(_)
        | FaktoryCommand::Unknown(_) => return None,
    })
}

/// Returns the operation and target to record in the audit log, if the command is audited.
pub(super) fn audit_entry(command: &FaktoryCommand<'_>) -> Option<(Operation, String)> {
    let operation = operation(command).filter(|operation| operation.is_audited())?;
    let target = match command {
        FaktoryCommand::Queue(text) | FaktoryCommand::Mutate(text) => (*text).to_owned(),
        _ => String::new(),
    };
    Some((operation, target))
}

/// Checks whether a caller may send this command.
///
/// # Errors
/// Returns [`AccessDenied`] if the caller's role or queue patterns do not allow it.
pub(super) fn check_permission(
    caller: &Caller,
    shared: &FaktoryState,
    command: &FaktoryCommand<'_>,
) -> Result<(), AccessDenied> {
    let Some(operation) = operation(command) else { return Ok(()) };
    allows(&caller.grant, operation, None)?;
    if !caller.grant.is_limited() {
        return Ok(());
    }
    match queues(shared, command) {
        Some(queues) => queues.iter().try_for_each(|queue| allows(&caller.grant, operation, Some(queue))),
        // The command applies to all queues, so a token that is limited to some queues may not send it.
        None => Err(AccessDenied::Limited { operation }),
    }
}

/// Returns the queues that a command applies to, or `None` for all queues. Invalid arguments are skipped here
/// and rejected when the command runs.
fn queues(shared: &FaktoryState, command: &FaktoryCommand<'_>) -> Option<Vec<QueueName>> {
    let now = shared.now().wall;
    match command {
        FaktoryCommand::Push(text) => {
            Some(PushedJob::read(text, now).map(|job| job.queue).into_iter().collect())
        }
        FaktoryCommand::PushMany(text) => {
            let jobs = read_many(text, now).unwrap_or_default();
            Some(jobs.into_iter().filter_map(|job| job.ok().map(|job| job.queue)).collect())
        }
        FaktoryCommand::Fetch(names) => Some(names.iter().filter_map(|name| queue_name(name).ok()).collect()),
        FaktoryCommand::Queue(text) => {
            let names: Vec<&str> = text.split_whitespace().skip(1).collect();
            (!names.contains(&"*")).then(|| names.iter().filter_map(|name| queue_name(name).ok()).collect())
        }
        // No check is needed here, because reservations are looked up only in queues that the caller may
        // access.
        FaktoryCommand::Ack(_)
        | FaktoryCommand::Fail(_)
        | FaktoryCommand::FetchNothing
        | FaktoryCommand::Beat(_) => Some(Vec::new()),
        FaktoryCommand::Info | FaktoryCommand::Flush | FaktoryCommand::Mutate(_) => None,
        FaktoryCommand::Hello(_)
        | FaktoryCommand::Batch
        | FaktoryCommand::Track
        | FaktoryCommand::End
        | FaktoryCommand::Bare(_)
        | FaktoryCommand::Unknown(_) => Some(Vec::new()),
    }
}
