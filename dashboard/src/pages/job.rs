//! Renders `/jobs/{id}`, which shows a job with its history, or lists its copies if several queues have a job
//! with this id.

use actix_web::HttpRequest;
use askama::Template;
use windlass_core::access::Need;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{AttemptOutcome, JobState, Payload, amqp};
use windlass_core::requests::{AttemptView, JobAct, JobPage, JobSearch, JobView, Request};
use windlass_core::retry::Backoff;

use super::job_command;
use super::jobs::{self, JobListFilter};
use super::row::{buttons, cause, is_only_acknowledged, state_label};
use crate::api::jobs::queue_of;
use crate::api::path;
use crate::format::encode;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::Html;
use crate::{Dashboard, format, job_diagram, pretty_json, ui};

/// A formatted payload or result.
pub(crate) struct ShownPayload {
    mime: String,
    size: String,
    /// The formatted text; `None` for binary data.
    shown: Option<Html>,
    /// The original text for the copy button; empty if it is too long.
    exact: String,
    is_cut: bool,
}

#[derive(Template)]
#[template(path = "job.html", blocks = ["head", "diagram", "attempts", "facts", "result"])]
pub(crate) struct Page {
    shell: PageLayout,
    view: Box<JobView>,
    payload: ShownPayload,
    result: Option<ShownPayload>,
    drawing: Html,
    /// The command that enqueues the same job again, if there is one.
    curl: Option<String>,
    cli: String,
}

super::fragments!(Page:
    "job-head" as_head, "diagram" as_diagram, "attempts" as_attempts, "facts" as_facts, "result" as_result);

impl Page {
    fn id(&self) -> String {
        self.view.id.to_string()
    }

    fn title(&self) -> String {
        let kind = if self.view.has_details() { self.view.kind.as_str() } else { self.view.queue.as_str() };
        format!("{kind} · {}", self.shell.lang.t("job.title"))
    }

    /// Returns the URL for live updates. It includes the queue, so that the page keeps showing this job even
    /// if another queue gets a job with the same id.
    fn address(&self) -> String {
        format::job_address(&self.view.queue, &self.view.id)
    }

    fn state(&self) -> Html {
        state_label(&self.shell, &self.view)
    }

    fn is_only_acknowledged(&self) -> bool {
        is_only_acknowledged(&self.view)
    }

    /// The class and the label of an attempt's outcome.
    fn outcome(&self, attempt: &AttemptView) -> (&'static str, Html) {
        if self.is_only_acknowledged() && attempt.outcome == Some(AttemptOutcome::Succeeded) {
            return ("acknowledged", self.state());
        }
        (ui::outcome_class(attempt.outcome), ui::outcome(self.shell.lang, attempt.outcome))
    }

    /// Returns the headers to display. The raw AMQP properties are left out, because their decoded form is
    /// included.
    fn headers(&self) -> Vec<(String, String)> {
        self.view.readable_headers().iter().filter(|(name, _)| name != amqp::PROPERTIES).cloned().collect()
    }

    fn queue_link(&self) -> String {
        format!("/jobs?queue={}", encode(self.view.queue.as_str()))
    }

    /// Returns the URL of the queue's page if the job is ready but held back, since that page shows the
    /// reason.
    fn waits_in(&self) -> Option<String> {
        let waits = self.view.state == JobState::Ready && !self.view.reason.is_empty();
        waits.then(|| format::queue_address(&self.view.queue))
    }

    /// Returns the trimmed value of the named header, or an empty string if the job does not have it.
    fn header(&self, name: &str) -> &str {
        let found = self.view.headers.iter().find(|(known, _)| known == name);
        found.map_or("", |(_, value)| value.trim())
    }

    /// The URL of the same data in the JSON API.
    fn json_link(&self) -> String {
        format!("/api/v1/jobs/{}?queue={}", self.view.id, encode(self.view.queue.as_str()))
    }

    fn buttons(&self) -> Html {
        // Only the job's final state is still known, so it cannot be retried or deleted.
        if !self.view.has_details() {
            return Html(String::new());
        }
        let id = self.id();
        let back =
            format!("/jobs?queue={}&state={}", encode(self.view.queue.as_str()), self.view.state.name());
        let fields = [("id", id.as_str()), ("queue", self.view.queue.as_str())];
        let all = buttons(&self.view, &self.shell, &fields, false, &back);
        Html(all.iter().map(|button| button.0.as_str()).collect())
    }

    /// Returns one translated line that says why the job failed or ended. The attempt shows the full error.
    fn cause(&self) -> String {
        let cause = cause(&self.view);
        self.shell.lang.server_message(&cause).unwrap_or(cause)
    }

    /// Returns a notice if the job is dead and has used all of its attempts. The error text alone does not
    /// show that.
    fn used_up(&self) -> Option<String> {
        let view = &self.view;
        let counts = [("n", view.attempt.to_string()), ("max", view.max_attempts.to_string())];
        (view.state == JobState::Dead && view.attempt >= view.max_attempts && view.max_attempts > 1).then(
            || {
                self.shell
                    .lang
                    .fill("job.used_up", &counts.each_ref().map(|(name, count)| (*name, count.as_str())))
            },
        )
    }

    /// Returns the attempt's error, which is the worker's text or the translated explanation for a lost
    /// worker.
    fn error(&self, attempt: &AttemptView) -> String {
        self.shell.lang.server_message(&attempt.error).unwrap_or_else(|| attempt.error.clone())
    }

    /// Renders the duration of the attempt, or the time since its start if it is still running.
    fn took(&self, attempt: &AttemptView) -> Html {
        match attempt.ended_at {
            Some(end) => Html(format::duration(self.shell.lang, end.since_ms(attempt.started_at))),
            None => ui::since(attempt.started_at),
        }
    }

    /// Whether the visitor may change the job, which must be waiting.
    fn is_editable(&self) -> bool {
        !self.shell.read_only && self.view.state != JobState::Running && !self.view.state.is_final()
    }

    fn is_waiting(&self) -> bool {
        matches!(self.view.state, JobState::Scheduled | JobState::Retrying)
    }

    /// Describes the job's retry policy in words.
    fn backoff(&self) -> String {
        let lang = self.shell.lang;
        let wait = |ms: &u64| format::duration(lang, *ms);
        let (shape, jitter) = match &self.view.backoff {
            Backoff::Fixed { delay_ms, jitter_percent } => {
                (lang.fill("job.backoff_fixed", &[("wait", &wait(delay_ms))]), *jitter_percent)
            }
            Backoff::Exponential { base_ms, factor_tenths, max_ms, jitter_percent } => {
                let factor = format!("{}.{}", factor_tenths / 10, factor_tenths % 10);
                let values = [
                    ("base", &*wait(base_ms)),
                    ("factor", factor.trim_end_matches(".0")),
                    ("max", &*wait(max_ms)),
                ];
                (lang.fill("job.backoff_exponential", &values), *jitter_percent)
            }
            Backoff::List { delays_ms, jitter_percent } => {
                (delays_ms.iter().map(wait).collect::<Vec<_>>().join(", "), *jitter_percent)
            }
        };
        if jitter == 0 {
            shape
        } else {
            format!("{shape} {}", lang.fill("job.jitter", &[("n", &jitter.to_string())]))
        }
    }

    fn attempts_used(&self) -> String {
        format!(
            "{} / {}",
            format::number(self.view.attempt.into()),
            format::number(self.view.max_attempts.into())
        )
    }

    fn progress(&self) -> Option<(u8, &str)> {
        let (percent, message) = self.view.progress.as_ref()?;
        (self.view.state == JobState::Running).then_some(((*percent).min(100), message.as_str()))
    }

    fn duration(&self, ms: &u64) -> String {
        format::duration(self.shell.lang, *ms)
    }
}

fn format_payload(payload: &Payload) -> ShownPayload {
    let data = &payload.data;
    let text = std::str::from_utf8(data).ok();
    let mut is_cut = false;
    let shown = text.map(|text| {
        if text.len() <= pretty_json::SHOWN_BYTES_MAX
            && let Some(html) = pretty_json::to_html(text)
        {
            return Html(html);
        }
        let mut end = text.len().min(pretty_json::SHOWN_BYTES_MAX);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        is_cut = end < text.len();
        Html(ui::esc(&text[..end]))
    });
    let exact = text.filter(|text| text.len() <= pretty_json::SHOWN_BYTES_MAX).unwrap_or_default().to_owned();
    ShownPayload {
        mime: payload.mime().to_owned(),
        size: format::bytes(data.len() as u64),
        shown,
        exact,
        is_cut,
    }
}

pub(crate) async fn load(
    dashboard: &Dashboard,
    shell: PageLayout,
    id: JobId,
    queue: Option<QueueName>,
) -> Result<Page, Problem> {
    let view: Box<JobView> = dashboard.ask(JobAct::Get.on(id, queue)).await?;
    let (curl, cli) = (job_command::enqueue(dashboard, &shell, &view), job_command::get(&shell, &view));
    let drawing = Html(job_diagram::draw(shell.lang, view.state));
    let (payload, result) = (
        format_payload(&view.payload),
        view.result.as_ref().filter(|result| result.as_note().is_none()).map(format_payload),
    );
    Ok(Page { shell, payload, result, drawing, curl, cli, view })
}

/// Whether several queues have a job with this id. Always `false` for a user who may not list jobs.
async fn has_copies(dashboard: &Dashboard, filter: &str) -> bool {
    if !dashboard.known().is_ok_and(|caller| caller.grant.role.allows(Need::Read)) {
        return false;
    }
    let search = JobSearch { filter: filter.to_owned(), cursor: None, limit: Some(2) };
    dashboard.ask::<JobPage>(Request::SearchJobs(search)).await.is_ok_and(|page| page.jobs.len() > 1)
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let mut shell = PageLayout::of(&dashboard, &req, NavItem::Jobs);
    let (id, queue): (JobId, _) = (path(&req, "id")?, queue_of(&req)?);
    let terms = format!("id:{id}");
    if queue.is_none() && has_copies(&dashboard, &terms).await {
        let filter = JobListFilter { terms: Some(terms), ..JobListFilter::default() };
        // Use the list's URL, so that live updates and buttons refer to the list.
        shell.here = filter.address();
        return super::send(&req, &jobs::load(&dashboard, shell, filter).await?.of_copies());
    }
    super::send(&req, &load(&dashboard, shell, id, queue).await?)
}
