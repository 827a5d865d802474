//! Asks before a command deletes jobs, with the numbers that the server has counted.

use std::io::IsTerminal;

use windlass_protocol::requests::{Deletion, DeletionCount, ErrorCode, Request, ops};

use super::connect::Server;
use super::error::CliError;
use super::output::{self, count, jobs};

/// Counts what a request would delete. Returns `None` if the request deletes nothing, or if it
/// will itself report that there is no such queue.
pub(super) async fn count_for(server: &Server, request: &Request) -> Result<Option<DeletionCount>, CliError> {
    let Some((queue, deletion)) = Deletion::of(request) else { return Ok(None) };
    match server.call(ops::CountDeletion { queue: queue.clone(), deletion }).await {
        Err(error) if error.code == ErrorCode::NotFound.name() => Ok(None),
        counted => counted.map(Some),
    }
}

/// Describes a count, as in `this deletes 3 jobs (1 unfinished, 2 dead) and cancels 1 workflow`.
pub(super) fn describe(counted: &DeletionCount) -> String {
    let parts = [(counted.unfinished, "unfinished"), (counted.dead, "dead"), (counted.stored, "stored")];
    let parts: Vec<_> =
        parts.iter().filter(|it| it.0 > 0).map(|(n, what)| format!("{} {what}", count(*n))).collect();
    let parts = if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) };
    let workflows = match counted.workflows {
        0 if counted.is_partial => ", and may cancel workflows".to_owned(),
        0 => String::new(),
        _ => format!(" and {}", cancelled_workflows(counted)),
    };
    let at_least = if counted.is_partial { "at least " } else { "" };
    format!("this deletes {at_least}{}{parts}{workflows}", jobs(counted.jobs()))
}

/// Returns a text such as `cancels 2 workflows`.
pub(super) fn cancelled_workflows(counted: &DeletionCount) -> String {
    let at_least = if counted.is_partial { "at least " } else { "" };
    format!(
        "cancels {at_least}{} workflow{}",
        count(counted.workflows),
        if counted.workflows == 1 { "" } else { "s" }
    )
}

/// Checks that a request would not delete much more than the user has just agreed to.
///
/// # Errors
/// Fails if it would.
pub(super) async fn check_agreed(
    server: &Server,
    request: &Request,
    agreed: Option<DeletionCount>,
) -> Result<(), CliError> {
    let Some(agreed) = agreed else { return Ok(()) };
    let now = count_for(server, request).await?.unwrap_or_default();
    now.check_agreed(agreed.jobs()).map_err(|error| CliError::api(&error))
}

/// Like `check_agreed`, for items that the caller has counted.
///
/// # Errors
/// Fails if their number has grown by more than a tenth.
pub fn check_growth(agreed: u64, now: u64) -> Result<(), CliError> {
    let counted = DeletionCount { stored: now, ..DeletionCount::default() };
    counted.check_agreed(agreed).map_err(|mut error| {
        error.message = format!(
            "nothing was deleted, because the number has risen from {} to {}",
            count(agreed),
            count(now)
        );
        CliError::api(&error)
    })
}

/// Asks whether to go on with a change that deletes data. `effect` says what it deletes.
///
/// # Errors
/// Fails with a usage error if there is no terminal.
pub fn confirm(effect: &str) -> Result<bool, CliError> {
    require_terminal(effect)?;
    output::confirmed(format!("{effect}; go on?"))
}

/// Keeps a script from deleting data without `--yes`.
///
/// # Errors
/// Fails with a usage error if there is no terminal.
pub fn require_terminal(effect: &str) -> Result<(), CliError> {
    if std::io::stdin().is_terminal() {
        return Ok(());
    }
    Err(CliError::usage(format!("{effect}; cannot ask for confirmation without a terminal, so pass --yes")))
}

/// Returns whether to send a request. If `matters` holds for its count, the user is asked.
///
/// # Errors
/// Returns the server's error, or that of [`confirm`] or [`check_agreed`].
pub(super) async fn may_go_on(
    server: &Server,
    request: &Request,
    matters: fn(&DeletionCount) -> bool,
) -> Result<bool, CliError> {
    let Some(counted) = count_for(server, request).await?.filter(matters) else { return Ok(true) };
    if !confirm(&describe(&counted))? {
        output::note("nothing was changed");
        return Ok(false);
    }
    check_agreed(server, request, Some(counted)).await.map(|()| true)
}
