//! Renders `/jobs/{id}`, which shows a job with its history, or lists its copies if several queues have a job
//! with this id.

pub(crate) mod error;
mod life;
mod output;
mod steps;

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::access::Need;
use windlass_protocol::failure::Cause;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{AttemptOutcome, JobState, Payload, SHELL_KIND, header};
use windlass_protocol::requests::{AttemptView, JobView, StepKind, StepView, WaitingFor, ops};
use windlass_protocol::retry::Backoff;
use windlass_protocol::schedule::HEADER_SCHEDULE;
use windlass_protocol::shown::without_colours;
use windlass_protocol::time::Timestamp;

use self::life::Phase;
use self::steps::{Steps, WorkflowPosition};
use super::jobs::{self, JobListFilter};
use super::parts::row::{JobRow, buttons, cause, celery_call, state_label};
use crate::api::jobs::queue_of;
use crate::api::path;
use crate::format::encode;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::Html;
use crate::{Dashboard, format, pretty_json, trace_context, ui};

/// The maximum number of copies of a message that its page lists.
const COPIES_SHOWN: u32 = 20;

/// A formatted payload or result.
pub(crate) struct ShownPayload {
    pub(super) mime: String,
    pub(super) size: String,
    /// The formatted text; `None` for binary data.
    pub(super) shown: Option<Html>,
    /// The original text for the copy button; empty if it is too long.
    exact: String,
    pub(super) is_cut: bool,
}

/// The maximum number of waits among the facts of a job. Its steps list all of them.
const WAITS_SHOWN: usize = 10;

#[derive(Template)]
#[template(path = "job.html", blocks = ["head", "error", "life", "attempts", "facts", "result", "output", "steps", "signal", "input", "commands"])]
pub(crate) struct JobDetailPage {
    shell: PageLayout,
    view: JobView,
    payload: ShownPayload,
    result: Option<ShownPayload>,
    life: Vec<Phase>,
    steps: Steps,
    output: Option<output::ShownOutput>,
    workflow: Option<WorkflowPosition>,
    /// The URL of the workflow that the job waits for.
    children: Option<String>,
    /// The other queues' copies of the same message.
    copies: Vec<JobRow>,
    /// The id of the job's trace, and its URL if the server has the setting `trace_url`.
    trace: Option<(String, Option<String>)>,
    cli: String,
}

super::fragments!(JobDetailPage:
    "job-head" as_head, "error" as_error, "life" as_life, "attempts" as_attempts, "facts" as_facts, "result" as_result,
    "output" as_output, "steps" as_steps, "signal" as_signal, "input" as_input, "commands" as_commands);

impl JobDetailPage {
    fn id(&self) -> String {
        self.view.id.to_string()
    }

    fn title(&self) -> String {
        let name = if self.view.has_details() { self.heading() } else { self.view.queue.as_str() };
        format!("{name} · {}", self.shell.lang.t("job.title"))
    }

    /// Returns the kind. All commands have the same one, so that of a schedule gets the schedule's name.
    fn heading(&self) -> &str {
        self.view.header(HEADER_SCHEDULE).filter(|_| self.view.kind == SHELL_KIND).unwrap_or(&self.view.kind)
    }

    /// Returns the name and the URL of the schedule that has created the job.
    fn schedule(&self) -> Option<(&str, String)> {
        let name = self.view.header(HEADER_SCHEDULE)?;
        Some((name, format::schedule_address(name)))
    }

    fn progress_data(&self) -> Option<String> {
        Some(self.view.last_progress()?.data?.as_str().to_owned())
    }

    /// Returns the URL for live updates. It includes the queue, so that the page keeps showing this job even
    /// if another queue gets a job with the same id.
    fn address(&self) -> String {
        self.address_at(self.shell.parameter("steps").as_deref())
    }

    /// Returns the URL of the job's page with the steps from this cursor on.
    fn address_at(&self, cursor: Option<&str>) -> String {
        let steps = cursor.map(|cursor| format!("&steps={}", encode(cursor)));
        format::job_address(&self.view.queue, &self.view.id) + &steps.unwrap_or_default()
    }

    fn next_steps(&self) -> Option<String> {
        self.steps.next.as_deref().map(|cursor| self.address_at(Some(cursor)))
    }

    /// Returns the name for the form that sends a signal, and whether the form replaces a signal that the job
    /// may have failed on. Returns `None` if the page has no such form.
    fn signal_form(&self) -> Option<(String, bool)> {
        let has_failed = matches!(self.view.state, JobState::Dead | JobState::Retrying);
        let waits = self.view.meta.run.waits();
        let first = waits.first().and_then(|(_, signals)| signals.first().cloned());
        let form = match self.steps.last_signal() {
            _ if self.shell.read_only => None,
            _ if self.children.is_some() => waits.get(1).map(|_| ("", false)),
            Some(name) if has_failed => Some((name, true)),
            _ if self.view.state.is_final() && self.view.state != JobState::Dead => None,
            // A wait with a deadline may be a sleep, which one click must not end.
            _ if self.is_waiting() && first.is_none() => Some(("", false)),
            _ if matches!(self.view.waiting_for().first(), Some(WaitingFor::Budget { .. })) => {
                Some(("", false))
            }
            _ => Some((first.as_deref().or(self.view.awaited(self.shell.now)).unwrap_or_default(), false)),
        };
        form.map(|(name, replaces)| (name.to_owned(), replaces))
    }

    /// Returns the label, the name and the deadline of the first waits at which the job is suspended.
    fn waits(&self) -> Vec<(&str, String, Option<Timestamp>)> {
        let row = |wait: &WaitingFor| {
            let (purpose, name) = wait.type_and_name();
            (self.shell.lang.t(&format!("waiting_for.{purpose}")), name.to_owned(), wait.until())
        };
        self.view.waiting_for().iter().take(WAITS_SHOWN).map(row).collect()
    }

    fn reset_button(&self, step: &StepView) -> Html {
        if !self.view.state.can_be_corrected() {
            return Html(String::new());
        }
        let (id, lang) = (self.id(), self.shell.lang);
        let fields =
            &[("id", id.as_str()), ("queue", self.view.queue.as_str()), ("name", step.name.as_str())];
        let action = if step.state.kind() == StepKind::Step { "step:reset" } else { "signal:reset" };
        let (text, confirm) = (lang.t("steps.reset"), Some(ui::Ask::new(lang, "step_reset", fields)));
        ui::Button { action, fields, text, icon: "retry", slim: true, confirm, ..ui::Button::default() }
            .html(&self.shell)
    }

    fn state(&self) -> Html {
        state_label(&self.shell, &self.view)
    }

    fn is_only_acknowledged(&self) -> bool {
        self.view.is_only_acknowledged()
    }

    /// The class and the label of an attempt's outcome.
    fn outcome(&self, attempt: &AttemptView) -> (&'static str, Html) {
        if self.is_only_acknowledged() && attempt.outcome == Some(AttemptOutcome::Succeeded) {
            return ("acknowledged", self.state());
        }
        (ui::outcome_class(attempt.outcome), ui::outcome(self.shell.lang, attempt.outcome))
    }

    /// Returns the headers to display. Those that the page shows in another form are left out.
    fn headers(&self) -> Vec<(String, String)> {
        let mut headers = self.view.readable_headers();
        headers.retain(|(name, _)| !header::SHOWN_ELSEWHERE.contains(&name.as_str()));
        headers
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

    /// Returns the name and value of each fact that is stored in a header.
    fn header_facts(&self) -> Vec<(&'static str, String)> {
        let (lang, headers) = (self.shell.lang, self.view.readable_headers());
        let header = |wanted: &str| {
            headers.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.trim().to_owned())
        };
        let meta = &self.view.meta;
        let exchange =
            meta.envelope.exchange.clone().map(|name| {
                if name.is_empty() { lang.t("settings.default_exchange").to_owned() } else { name }
            });
        let origin = header("x-first-death-queue").map(|queue| {
            let reason = header("x-first-death-reason").map(|reason| format!(" ({reason})"));
            format!("{queue}{}", reason.unwrap_or_default())
        });
        let facts = [
            ("limits.group", meta.group().map(str::to_owned)),
            ("job.needs", meta.needs.clone()),
            ("job.unique", meta.unique.as_ref().map(|unique| unique.to_json())),
            ("exchanges.exchange", exchange),
            ("exchanges.key", meta.envelope.routing_key.clone()),
            ("job.dead_letter_of", origin),
            ("job.celery_eta", header("task").and(header("eta")).filter(|eta| eta.contains(':'))),
            ("job.celery_id", header("task").and(header("id"))),
        ];
        facts.into_iter().filter_map(|(key, value)| Some((lang.t(key), value?))).collect()
    }

    /// Returns the call of a Celery task, or the command of a shell job.
    fn call(&self) -> Option<String> {
        celery_call(&self.view).or_else(|| super::parts::command::of(&self.view.kind, &self.view.payload))
    }

    /// Returns the last error, and the URL of its failure. The errors of a job that has succeeded since are
    /// only shown with their attempts.
    fn last_error(&self) -> Option<(Html, String)> {
        let error = self.view.last_error().filter(|_| self.view.state != JobState::Succeeded)?;
        let failure = format!("/failures/{}", Cause::of(&self.view)?.id());
        Some((error::render(self.shell.lang, &without_colours(error)), failure))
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

    /// Returns the most important line of an attempt's error.
    fn error_line(&self, attempt: &AttemptView) -> String {
        let line = windlass_protocol::failure::headline(&attempt.error);
        self.shell.lang.server_message(line).unwrap_or_else(|| line.to_owned())
    }

    /// Renders the duration of the attempt, or the time since its start if it is still running.
    fn took(&self, attempt: &AttemptView) -> Html {
        match attempt.ended_at {
            Some(end) => Html(format::duration(self.shell.lang, end.since_ms(attempt.started_at))),
            None => ui::since(attempt.started_at),
        }
    }

    /// Whether the visitor may change the job, which must be waiting.
    /// Returns the form that changes the job, and the key of its name.
    fn edit_form(&self) -> Option<(&'static str, &'static str)> {
        let form = match self.view.state {
            JobState::Running => None,
            JobState::Dead => Some(("edit", "job.run_again")),
            state if state.is_final() => Some(("copy", "job.run_again")),
            _ => Some(("edit", "action.edit")),
        };
        form.filter(|_| !self.shell.read_only && self.view.has_details())
    }

    fn is_waiting(&self) -> bool {
        matches!(self.view.state, JobState::Scheduled | JobState::Retrying)
            && !self.view.has_no_deadline(self.shell.now)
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
        if !self.view.has_details() {
            return "–".to_owned();
        }
        format!(
            "{} / {}",
            format::number(self.view.attempt.into()),
            format::number(self.view.max_attempts.into())
        )
    }

    fn progress(&self) -> Option<(u8, String)> {
        let last = self.view.last_progress().map(|it| (it.percent, it.message));
        last.or(self.view.progress.clone()).filter(|_| self.view.state != JobState::Succeeded)
    }

    fn duration(&self, ms: &u64) -> String {
        format::duration(self.shell.lang, *ms)
    }
}

pub(super) fn format_payload(payload: &Payload) -> ShownPayload {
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
) -> Result<JobDetailPage, Problem> {
    let view = dashboard.call(ops::GetJob { id, queue }).await?;
    let server = shell.native_addr.as_ref().map(|addr| format!(" --server {}", format::shell_quote(addr)));
    let cli = format!("{}{}{}", view.get_command(), server.unwrap_or_default(), shell.namespace_option());
    let trace = trace_context::trace_of(&view.readable_headers()).map(|id| {
        (id.to_owned(), dashboard.gateway.shared.trace_url.get().map(|url| url.replace("{trace_id}", id)))
    });
    let mut copies =
        if view.meta.envelope.exchange.is_some() { copies_of(dashboard, id).await } else { Vec::new() };
    copies.retain(|copy| copy.view.queue != view.queue);
    let (payload, mut result) = (
        format_payload(&view.payload),
        view.result.as_ref().filter(|result| result.as_note().is_none()).map(format_payload),
    );
    let steps = steps::steps(dashboard, &view, shell.parameter("steps")).await?;
    let (life, workflow) = (life::phases(&shell, &view), steps::place(dashboard, &view).await);
    let children = steps::children(dashboard, &view).await;
    let output = output::load(dashboard, &view).await?;
    if let Some(stdout) = stdout_of(&view) {
        // A live log already has all that the command has printed.
        let is_repeated = output.as_ref().is_some_and(|it| !it.is_cut) && view.meta.live_log;
        let text = Payload { content_type: "text/plain".to_owned(), data: stdout.into() };
        result = (!is_repeated && !text.data.is_empty()).then(|| format_payload(&text));
    }
    Ok(JobDetailPage {
        life,
        steps,
        output,
        workflow,
        children,
        shell,
        payload,
        result,
        copies,
        trace,
        cli,
        view,
    })
}

/// Returns the result of a shell job as plain text.
fn stdout_of(job: &JobView) -> Option<String> {
    let result = job.result.as_ref().filter(|result| job.kind == SHELL_KIND && result.as_note().is_none())?;
    Some(without_colours(&serde_json::from_slice::<String>(&result.data).ok()?).into_owned())
}

/// Returns the jobs with this id in all queues, or none if the user may not list jobs.
async fn copies_of(dashboard: &Dashboard, id: JobId) -> Vec<JobRow> {
    if !dashboard.known().is_ok_and(|caller| caller.grant.role.allows(Need::Read)) {
        return Vec::new();
    }
    let search = ops::SearchJobs { filter: format!("id:{id}"), cursor: None, limit: Some(COPIES_SHOWN) };
    let page = dashboard.call(search).await.unwrap_or_default();
    page.jobs.into_iter().map(|view| JobRow { view }).collect()
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let mut shell = PageLayout::of(&dashboard, &req, NavItem::Jobs);
    let (id, queue): (JobId, _) = (path(&req, "id")?, queue_of(&req)?);
    if queue.is_none() && copies_of(&dashboard, id).await.len() > 1 {
        let filter = JobListFilter { terms: Some(format!("id:{id}")), ..JobListFilter::default() };
        // Use the list's URL, so that live updates and buttons refer to the list.
        shell.here = filter.address();
        return super::send(&req, &jobs::load(&dashboard, shell, filter).await?.of_copies());
    }
    super::send(&req, &load(&dashboard, shell, id, queue).await?)
}
