//! Loads what a job's page shows about the job's steps, its signals and its workflow.

use windlass_protocol::job::{Membership, Payload};
use windlass_protocol::limits;
use windlass_protocol::requests::{ErrorCode, JobView, StepPage, StepState, StepView, ops};
use windlass_protocol::workflow::child_name;

use crate::i18n::Lang;
use crate::problem::Problem;
use crate::ui::{self, Html};
use crate::{Dashboard, format, pretty_json};

/// The maximum size in bytes of a value that is shown completely. The job's JSON has the larger ones.
const VALUE_BYTES_MAX: usize = 8 * 1024;
/// The number of characters of a value that fit beside the name of its step.
const LINE_CHARS_MAX: usize = 100;

/// A step, wait or signal.
pub(super) struct StepRow {
    pub(super) view: StepView,
    has_job_finished: bool,
}

impl StepRow {
    /// Returns the job state whose icon and colour the step uses, and the key of its own state's name.
    fn names(&self) -> (&'static str, &'static str) {
        if let Some(failure) = self.view.failure() {
            return ("dead", if failure.unsaved { "steps.unsaved" } else { "steps.failed" });
        }
        match self.view.state {
            StepState::Suspended if self.has_job_finished => ("cancelled", "steps.abandoned"),
            StepState::Saved => ("succeeded", "steps.saved"),
            StepState::Suspended => ("scheduled", "steps.suspended"),
            StepState::Signalled => ("ready", "steps.signalled"),
            StepState::TimedOut => ("expired", "steps.timed_out"),
        }
    }

    /// A step and a wait may have the same name, so their elements need different ids.
    pub(super) fn id_prefix(&self) -> &'static str {
        if self.view.state == StepState::Saved { "step" } else { "wait" }
    }

    pub(super) fn open_until(&self) -> Option<windlass_protocol::time::Timestamp> {
        self.view.deadline.filter(|_| self.view.state == StepState::Suspended)
    }

    pub(super) fn class(&self) -> &'static str {
        self.names().0
    }

    pub(super) fn state(&self, lang: impl ui::Value<Lang>) -> Html {
        ui::label(self.class(), lang.get().t(self.names().1))
    }

    /// Renders the value in one line. A longer value can be unfolded.
    pub(super) fn value(&self) -> Html {
        let error = self.view.failure().map(|failure| Payload::json(failure.error));
        let Some(value) = error.as_ref().or(self.view.value.as_ref()).filter(|value| value.data != "null")
        else {
            return Html(String::new());
        };
        let text = String::from_utf8_lossy(&value.data[..value.data.len().min(VALUE_BYTES_MAX)]);
        let line = format::shortened(&text, LINE_CHARS_MAX);
        if line == text {
            return Html(format!("<p class=\"mono value\"><bdi>{}</bdi></p>", ui::esc(&line)));
        }
        let whole = match value.data.len() {
            ..=VALUE_BYTES_MAX => pretty_json::to_html(&text).unwrap_or_else(|| ui::esc(&text)),
            size => format!("{}… ({})", ui::esc(&text), format::bytes(size as u64)),
        };
        Html(format!(
            "<details><summary class=\"mono value\"><bdi>{}</bdi></summary>\
             <pre class=\"code json\" tabindex=\"0\">{whole}</pre></details>",
            ui::esc(&line)
        ))
    }
}

/// A page of a job's steps.
#[derive(Default)]
pub(super) struct Steps {
    /// The steps: oldest first, or by name if there are several pages.
    pub(super) rows: Vec<StepRow>,
    pub(super) is_paged: bool,
    /// The cursor for the next page.
    pub(super) next: Option<String>,
}

impl Steps {
    /// Returns the name of the latest signal that the job has received.
    pub(super) fn last_signal(&self) -> Option<&str> {
        let signals = self.rows.iter().map(|row| &row.view).filter(|view| view.state == StepState::Signalled);
        signals
            .filter(|view| view.taken_signal().is_none())
            .max_by_key(|view| view.at)
            .map(|view| view.name.as_str())
    }
}

pub(super) async fn steps(
    dashboard: &Dashboard,
    job: &JobView,
    cursor: Option<String>,
) -> Result<Steps, Problem> {
    if job.meta.run.steps.is_none() {
        return Ok(Steps::default());
    }
    let (queue, limit) = (Some(job.queue.clone()), Some(limits::PAGE_MAX));
    let is_later_page = cursor.is_some();
    let mut page = match dashboard.call(ops::ListSteps { id: job.id, queue, cursor, limit }).await {
        // The job has been deleted since it was read.
        Err(error) if error.code == ErrorCode::NotFound => StepPage::default(),
        page => page?,
    };
    // The server pages by name. Sorting one page by time would suggest that it has skipped steps.
    let is_paged = is_later_page || page.next.is_some();
    if !is_paged {
        page.steps.sort_by_key(|step| step.at);
    }
    let has_job_finished = job.state.is_final() && !job.state.can_be_corrected();
    Ok(Steps {
        rows: page.steps.into_iter().map(|view| StepRow { view, has_job_finished }).collect(),
        next: page.next,
        is_paged,
    })
}

/// Returns the URL of the workflow that a suspended job waits for, if it has started one.
pub(super) async fn children(dashboard: &Dashboard, job: &JobView) -> Option<String> {
    let workflow = child_name(&job.queue, job.id, job.enqueued_at, job.awaited(dashboard.now())?);
    let view = dashboard.call(ops::GetWorkflow { workflow }).await.ok()?;
    Some(format!("/workflows/{}", view.id))
}

/// The place of a job in a workflow.
pub(super) struct WorkflowPosition {
    /// The URL of the node's row on the workflow's page.
    pub(super) address: String,
    pub(super) workflow: String,
    pub(super) node: String,
}

/// Returns `None` if the job has no workflow, the workflow is no longer kept, or the user may not see it.
pub(super) async fn place(dashboard: &Dashboard, job: &JobView) -> Option<WorkflowPosition> {
    let Membership { workflow, node, .. } = job.meta.run.membership?;
    let view = dashboard.call(ops::GetWorkflow { workflow: workflow.to_string() }).await.ok()?;
    Some(WorkflowPosition {
        address: format!("/workflows/{workflow}#node-{node}"),
        node: view.nodes.get(usize::from(node))?.name.clone(),
        workflow: view.name,
    })
}
