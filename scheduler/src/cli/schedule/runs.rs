//! `windlass schedule runs` shows how the last runs of a schedule have ended.

use windlass_core::requests::ops::ListRuns;
use windlass_core::schedule::{RunState, ScheduleRun};
use windlass_core::shown::shown;

use crate::cli::connect::Server;
use crate::cli::error::CliError;
use crate::cli::output::{Output, TableCell, cell, span};

fn colour(run: &ScheduleRun) -> u8 {
    match run.state {
        RunState::Succeeded => 32,
        _ if run.error.is_some() => 31,
        _ => 33,
    }
}

fn outcome(run: &ScheduleRun) -> String {
    let took = run.took_ms.map(|ms| format!(" ({})", span(ms)));
    let attempt = if run.attempts > 1 { format!(" at attempt {}", run.attempts) } else { String::new() };
    format!("{}{attempt}{}", run.state.name(), took.unwrap_or_default())
}

/// Returns the cell of a run in the list of schedules.
pub(super) fn summary(runs: &[&ScheduleRun]) -> TableCell {
    let Some(run) = runs.last() else { return "-".into() };
    let outcomes = Vec::from_iter(runs.iter().map(|run| outcome(run))).join("; last ");
    let error = run.error.as_ref().map(|error| format!(": {}", cell(error)));
    TableCell::coloured(colour(run), outcomes + &error.unwrap_or_default())
}

pub(super) async fn list(server: &Server, name: String, out: Output) -> Result<(), CliError> {
    let list = server.call(ListRuns { name }).await?;
    if out.json {
        return out.json_value(&list);
    }
    if list.runs.is_empty() {
        out.hint("no runs yet");
    }
    for run in &list.runs {
        let what = run.workflow.clone().or(run.job.map(|id| id.to_string())).unwrap_or_default();
        out.line(format!(
            "{}  {}  {}",
            run.fired_at.to_rfc3339(),
            shown(&what),
            out.paint(colour(run), &outcome(run))
        ))?;
        let text = run.error.as_ref().filter(|_| run.output.is_empty()).unwrap_or(&run.output);
        text.lines().try_for_each(|line| out.line(format!("    {}", shown(line))))?;
    }
    Ok(())
}
