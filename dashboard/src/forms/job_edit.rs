//! Handles `/jobs/{id}/edit`, the form for changing a waiting job, or for correcting and retrying a dead one.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::job::{JobState, RunAt};
use windlass_protocol::requests::{JobUpdate, JobView, ops};

use super::{Fields, json_payload, number, redirect_with_notice};
use crate::api::jobs::queue_of;
use crate::api::path;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, format, pages};

/// The maximum size of a payload that the form offers for editing, in bytes.
const PAYLOAD_BYTES_MAX: usize = 64 * 1024;

#[derive(Template)]
#[template(path = "job_edit.html")]
struct JobEditPage {
    shell: PageLayout,
    error: Option<String>,
    job: JobView,
    fields: Fields,
}

impl JobEditPage {
    fn is_dead(&self) -> bool {
        self.job.state == JobState::Dead
    }

    fn title(&self) -> &'static str {
        self.shell.lang.t(if self.is_dead() { "job.run_again" } else { "form.job_edit" })
    }

    fn job_address(&self) -> String {
        format::job_address(&self.job.queue, &self.job.id)
    }
}

/// Returns the job's payload if it is JSON of a size that can be edited, and otherwise an empty string.
pub(super) fn editable_payload(job: &JobView) -> &str {
    let is_editable = job.payload.is_json() && job.payload.data.len() <= PAYLOAD_BYTES_MAX;
    std::str::from_utf8(&job.payload.data).ok().filter(|_| is_editable).unwrap_or_default()
}

fn values_of(job: &JobView) -> Fields {
    Fields::of([
        ("priority", job.priority.to_string()),
        ("max_attempts", job.max_attempts.to_string()),
        ("payload", editable_payload(job).to_owned()),
    ])
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let job = dashboard.call(ops::GetJob { id: path(&req, "id")?, queue: queue_of(&req)? }).await?;
    let mut fields = values_of(&job);
    fields.0.extend(values_of(&job).0.into_iter().map(|(name, value)| (format!("old_{name}"), value)));
    pages::send(
        &req,
        &JobEditPage { shell: PageLayout::of(&dashboard, &req, NavItem::Jobs), error: None, job, fields },
    )
}

/// Returns the changes that the user has made. A field that still has its initial value is left out, so that
/// it cannot undo a change that was made while the form was open.
fn read(fields: &Fields) -> Result<JobUpdate, Problem> {
    let changed =
        |name: &str| fields.given(name).filter(|value| *value != fields.get(&format!("old_{name}")).trim());
    let mut update = JobUpdate::default();
    update.priority = number(fields, "priority", "the priority")?.filter(|_| changed("priority").is_some());
    update.max_attempts = number(fields, "max_attempts", "the number of attempts")?
        .filter(|_| changed("max_attempts").is_some());
    let delay_s = number::<u64>(fields, "delay_s", "the delay")?;
    update.run_at = delay_s.map(|seconds| RunAt::AfterMs(seconds.saturating_mul(1_000)));
    // Browsers send every line break as CRLF, which would change a unique key that spans several lines.
    update.payload = changed("payload").map(|text| json_payload(&text.replace("\r\n", "\n"))).transpose()?;
    Ok(update)
}

/// Applies the form, and returns the key of the notice.
async fn save(dashboard: &Dashboard, job: &JobView, fields: &Fields) -> Result<&'static str, Problem> {
    let (id, queue, update) = (job.id, Some(job.queue.clone()), read(fields)?);
    fields.check_edits(&values_of(job))?;
    if update != JobUpdate::default() {
        dashboard.call(ops::UpdateJob { id, queue: queue.clone(), update: Box::new(update) }).await?;
    }
    // The job may have died while the form was open, and the user has not asked for a retry then.
    if job.state != JobState::Dead || fields.get("retry") != "yes" {
        return Ok("job_updated");
    }
    dashboard.call(ops::RetryJob { id, queue, reset_attempts: true }).await?;
    Ok("job_retried")
}

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, fields: Fields) -> HttpResult {
    let job = dashboard.call(ops::GetJob { id: path(&req, "id")?, queue: queue_of(&req)? }).await?;
    match save(&dashboard, &job, &fields).await {
        Ok(notice) => Ok(redirect_with_notice(&format::job_address(&job.queue, &job.id), notice, 1)),
        Err(problem) => {
            let shell = PageLayout::of(&dashboard, &req, NavItem::Jobs);
            pages::send_with(
                &req,
                problem.status,
                &JobEditPage { shell, error: Some(problem.detail), job, fields },
            )
        }
    }
}
