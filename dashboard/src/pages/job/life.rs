//! Builds the bar that shows a job's life as waits and runs, and folds the attempts that failed in the same
//! way.

use windlass_protocol::failure::Cause;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{AttemptView, JobView};
use windlass_protocol::time::Timestamp;

use crate::layout::PageLayout;
use crate::ui::Html;
use crate::{format, ui};

/// One wait or run in the bar.
pub(super) struct Phase {
    /// The CSS class that colours it.
    pub(super) class: &'static str,
    /// Its width from 1 to 8. The scale is logarithmic, so that a run of 5 ms is visible beside a wait of a
    /// day.
    pub(super) width: u32,
    pub(super) name: &'static str,
    pub(super) duration: Html,
}

/// Returns the waits and runs of a job, oldest first.
pub(super) fn phases(shell: &PageLayout, job: &JobView) -> Vec<Phase> {
    let lang = shell.lang;
    let phase = |class, name, from: Timestamp, to: Option<Timestamp>| Phase {
        class,
        width: (to.unwrap_or(shell.now).since_ms(from).max(1).ilog10() + 1).min(8),
        name,
        duration: to.map_or_else(|| ui::since(from), |to| Html(format::duration(lang, to.since_ms(from)))),
    };
    // The oldest attempts are dropped from a long history, and their time was not a wait.
    let is_whole = job.attempts.first().is_none_or(|first| first.attempt <= 1);
    let (mut phases, mut waiting_since) = (Vec::new(), is_whole.then_some(job.enqueued_at));
    for attempt in &job.attempts {
        phases.extend(
            waiting_since.map(|since| phase("wait", lang.t("job.waited"), since, Some(attempt.started_at))),
        );
        let (name, class) = ui::outcome_names(attempt.outcome);
        phases.push(match class {
            "succeeded" if job.is_only_acknowledged() => {
                phase("acknowledged", lang.t("state.acknowledged"), attempt.started_at, attempt.ended_at)
            }
            _ => phase(class, lang.t(&format!("outcome.{name}")), attempt.started_at, attempt.ended_at),
        });
        waiting_since = attempt.ended_at;
    }
    match (waiting_since, job.ended_at) {
        (Some(since), Some(end)) if end > since => {
            phases.push(phase("wait", lang.t("job.waited"), since, Some(end)));
        }
        (Some(since), None) if !job.state.is_final() && job.state != JobState::Running => {
            phases.push(phase("wait", lang.t("tile.waiting"), since, None));
        }
        _ => {}
    }
    phases
}

/// Returns the attempts, newest first. Adjacent attempts that failed for the same cause form one group.
pub(super) fn attempt_groups(job: &JobView) -> Vec<Vec<&AttemptView>> {
    let is_same = |one: &AttemptView, next: &AttemptView| {
        !one.error.is_empty()
            && one.outcome == next.outcome
            && Cause::new("", &one.error) == Cause::new("", &next.error)
    };
    job.attempts.chunk_by(is_same).rev().map(|group| group.iter().rev().collect()).collect()
}
