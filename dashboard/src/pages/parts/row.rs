//! Renders a job as a table row, with its state, error and available actions.

use windlass_protocol::attempt_log::without_log;
use windlass_protocol::failure::headline;
use windlass_protocol::job::{AttemptOutcome, JobState, OnCancel};
use windlass_protocol::quantity::instant;
use windlass_protocol::requests::{AttemptView, JobView};
use windlass_protocol::time::Timestamp;

use crate::format::encode;
use crate::layout::PageLayout;
use crate::ui::{Ask, Button, Html};
use crate::{format, ui};

/// The maximum number of characters of an error that a row shows.
const HINT_CHARS: usize = 300;
/// The number of bytes of a payload that a row shows.
const PAYLOAD_START_BYTES: usize = 160;

/// A row for one job.
pub(crate) struct JobRow {
    pub(crate) view: JobView,
}

impl JobRow {
    /// The URL of the job's page.
    pub(crate) fn address(&self) -> String {
        format::job_address(&self.view.queue, &self.view.id)
    }

    /// Identifies the row in forms and live updates: the id, a slash and the percent-encoded queue. The id
    /// alone is not enough, because the copies of a message share it.
    pub(crate) fn key(&self) -> String {
        format!("{}/{}", self.view.id, encode(self.view.queue.as_str()))
    }

    pub(crate) fn state(&self, shell: &PageLayout) -> Html {
        state_label(shell, &self.view)
    }

    /// Returns the end of the job's id. The start is a timestamp, which is similar for adjacent jobs.
    pub(crate) fn short_id(&self) -> String {
        let id = self.view.id.to_string();
        format!("…{}", &id[id.len() - 12..])
    }

    pub(crate) fn attempt(&self) -> String {
        format!(
            "{}/{}",
            format::number(self.view.attempt.into()),
            format::number(self.view.max_attempts.into())
        )
    }

    pub(crate) fn took(&self, shell: &PageLayout) -> String {
        self.view.took_ms().map(|ms| format::duration(shell.lang, ms)).unwrap_or_default()
    }

    /// Returns the name of the worker that runs the job or ran it last.
    pub(crate) fn worker(&self) -> String {
        self.view.attempts.last().map_or(String::new(), worker)
    }

    /// Renders the time that is most relevant in the job's state, with a label.
    pub(crate) fn when(&self, shell: &PageLayout) -> Html {
        let view = &self.view;
        let (words, time) = match view.state {
            JobState::Scheduled if view.has_no_deadline(shell.now) => {
                let since = view.attempts.last().and_then(|attempt| attempt.ended_at);
                (shell.lang.t("jobs.since"), ui::ago(since.unwrap_or(view.enqueued_at)))
            }
            JobState::Scheduled | JobState::Retrying => (shell.lang.t("jobs.due"), ui::ago(view.run_at)),
            JobState::Running => match view.attempts.last().filter(|attempt| attempt.ended_at.is_none()) {
                Some(attempt) => (shell.lang.t("jobs.for"), ui::since(attempt.started_at)),
                None => (shell.lang.t("jobs.since"), ui::ago(view.run_at)),
            },
            JobState::Ready | JobState::Held => (shell.lang.t("jobs.since"), ui::ago(view.enqueued_at)),
            JobState::Succeeded | JobState::Dead | JobState::Cancelled | JobState::Expired => {
                (shell.lang.t("jobs.ended"), ui::ago(view.ended_at.unwrap_or(view.run_at)))
            }
        };
        Html(words.replace("{time}", &time.0))
    }

    /// Renders the job's group, followed by its progress if it is running, and otherwise by its error or
    /// reason. The beginning of the payload stands in for these, and precedes the reason of a waiting job.
    pub(crate) fn hint(&self, shell: &PageLayout) -> Html {
        let view = &self.view;
        let group = view.group().map(|group| format!("<span class=\"tag\">{}</span> ", ui::name(group)));
        let payload = || celery_call(view).unwrap_or_else(|| payload_start(view));
        let (class, text) = match (&view.progress, cause(view)) {
            (Some((percent, message)), _) if view.state == JobState::Running => {
                ("", format!("{percent} % {message}"))
            }
            (_, cause) if cause.is_empty() => ("mono", payload()),
            (_, cause) => {
                // Many jobs wait for the same reason, and only their payloads tell them apart.
                let is_waiting = view.last_error().is_none() && !view.state.is_final();
                let payload = is_waiting.then(payload).filter(|payload| !payload.is_empty());
                let prefix = payload.map(|payload| payload + " · ").unwrap_or_default();
                ("cause", prefix + &shell.lang.server_message(&cause).unwrap_or(cause))
            }
        };
        let text = ui::esc(&format::shortened(&text, HINT_CHARS));
        Html(format!("{}<bdi class=\"{class}\">{text}</bdi>", group.unwrap_or_default()))
    }

    /// Buttons for the actions in the list.
    pub(crate) fn buttons(&self, shell: &PageLayout) -> Html {
        let id = self.view.id.to_string();
        let fields = [("id", id.as_str()), ("queue", self.view.queue.as_str())];
        Html(buttons(&self.view, shell, &fields, true, "").iter().map(|b| b.0.as_str()).collect())
    }
}

/// Returns the beginning of a payload, or an empty string if it is binary or says nothing.
fn payload_start(view: &JobView) -> String {
    let start = &view.payload.data[..view.payload.data.len().min(PAYLOAD_START_BYTES)];
    let text = start.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    // Up to three bytes may belong to a character that was cut.
    let is_text =
        text.len() + 3 >= start.len() && !text.contains(|c: char| c.is_control() && !c.is_whitespace());
    if !is_text || matches!(text, "null" | "{}") {
        return String::new();
    }
    let end = if start.len() < view.payload.data.len() { "…" } else { "" };
    text.split_whitespace().collect::<Vec<_>>().join(" ") + end
}

/// Returns a Celery task as a call, such as `shop.charge(4711, **{'cents': -500})`. The keyword arguments
/// stay a dictionary, because Celery sends them as text that may have been cut.
pub(crate) fn celery_call(view: &JobView) -> Option<String> {
    let headers = view.readable_headers();
    let header =
        |wanted: &str| headers.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
    let (task, args) =
        (view.meta.envelope.amqp_properties.as_ref().and(header("task"))?, header("argsrepr")?);
    let args = args.strip_prefix(['(', '[']).and_then(|args| args.strip_suffix([')', ']'])).unwrap_or(args);
    let keywords =
        header("kwargsrepr").filter(|keywords| *keywords != "{}").map(|keywords| format!("**{keywords}"));
    let parts: Vec<&str> = [args.trim_end_matches(',')]
        .into_iter()
        .chain(keywords.as_deref())
        .filter(|part| !part.is_empty())
        .collect();
    Some(format!("{task}({})", parts.join(", ")))
}

/// Returns the headers of a job if it is a Celery task.
fn celery_headers(view: &JobView) -> Option<Vec<(String, String)>> {
    view.is_celery_task().then(|| view.readable_headers())
}

/// Whether the job is a Celery task that its worker holds until its `eta`.
fn waits_in_worker(view: &JobView, now: Timestamp) -> bool {
    let is_ahead = |eta: &str| instant(eta).or_else(|_| instant(&format!("{eta}Z"))).is_ok_and(|at| at > now);
    view.state == JobState::Running
        && celery_headers(view).is_some_and(|all| all.iter().any(|(name, it)| name == "eta" && is_ahead(it)))
}

/// The job's state as a label.
pub(crate) fn state_label(shell: &PageLayout, view: &JobView) -> Html {
    if waits_in_worker(view, shell.now) {
        return ui::label("scheduled", shell.lang.t("state.in_worker"));
    }
    if view.is_only_acknowledged() {
        return ui::label("acknowledged", shell.lang.t("state.acknowledged"));
    }
    ui::state(shell.lang, view.state)
}

/// The worker of an attempt, by its name if that is known.
pub(crate) fn worker(attempt: &AttemptView) -> String {
    if attempt.worker_name.is_empty() { attempt.worker.to_string() } else { attempt.worker_name.clone() }
}

/// Why the job is in its state, in one line; may be empty. For a job that has used all attempts this is the
/// last error.
pub(crate) fn cause(view: &JobView) -> String {
    let failed = view.attempts.iter().rev().find(|attempt| !attempt.error.is_empty());
    let Some(failed) = failed else { return headline(&view.reason).to_owned() };
    let error = headline(&failed.error);
    match view.state {
        // Errors of earlier attempts are not relevant any more.
        JobState::Succeeded => headline(&view.reason).to_owned(),
        JobState::Dead if failed.outcome == Some(AttemptOutcome::Failed) => error.to_owned(),
        // The reason says why the job is held back or has ended.
        _ if !view.reason.is_empty() => view.reason.replace(without_log(&failed.error), error),
        _ => error.to_owned(),
    }
}

/// Buttons for the actions that the state allows.
pub(crate) fn buttons(
    view: &JobView,
    shell: &PageLayout,
    fields: &[(&str, &str)],
    slim: bool,
    back: &str,
) -> Vec<Html> {
    let lang = shell.lang;
    let mut out = Vec::new();
    let mut add = |action, key, icon, class, ask: Option<&str>, back| {
        let confirm = ask.map(|ask| Ask::new(lang, ask, &[("kind", &view.kind)]));
        out.push(Button { action, fields, text: lang.t(key), icon, slim, class, confirm, back }.html(shell));
    };
    let state = view.state;
    if matches!(state, JobState::Dead | JobState::Cancelled | JobState::Expired) {
        add("job:retry", "action.retry", "retry", "", None, "");
    } else if matches!(state, JobState::Scheduled | JobState::Retrying) && view.awaited(shell.now).is_none() {
        // A suspended job would only suspend itself again.
        add("job:retry", "action.run_now", "resume", "", None, "");
    }
    // Rows of a table have no room for a second kind of retry.
    if !slim && view.attempt > 0 && !matches!(state, JobState::Running | JobState::Succeeded) {
        add("job:reset", "action.reset", "retry", "", None, "");
    }
    let on_cancel = view.meta.run.on_cancel;
    let may_cancel = on_cancel.map_or(!state.is_final(), |it| {
        it == OnCancel::Wake && (state == JobState::Dead || !state.is_final())
    });
    if may_cancel && !view.cancel_requested {
        add("job:cancel", "action.cancel", "cancel", "", Some("cancel_job"), "");
    }
    if !slim && on_cancel.is_some() && !state.is_final() {
        add("job:terminate", "action.terminate", "cancel", "", Some("job_terminate"), "");
    }
    if state != JobState::Running {
        add("job:delete", "action.delete", "delete", "danger", Some("delete_job"), back);
    }
    out
}

#[cfg(test)]
mod tests {
    use windlass_protocol::id::{JobId, WorkerId};
    use windlass_protocol::job::Payload;
    use windlass_protocol::retry::Backoff;
    use windlass_protocol::time::Timestamp;

    use super::*;

    fn attempt(outcome: AttemptOutcome, error: &str) -> AttemptView {
        AttemptView {
            attempt: 1,
            worker: WorkerId([1; 16]),
            worker_name: String::new(),
            started_at: Timestamp(0),
            ended_at: Some(Timestamp(1)),
            outcome: Some(outcome),
            error: error.to_owned(),
            token: None,
        }
    }

    fn view(state: JobState, reason: String, attempt: AttemptView) -> JobView {
        JobView {
            id: JobId([2; 16]),
            queue: "mail".parse().unwrap(),
            kind: "send".to_owned(),
            state,
            priority: 0,
            payload: Payload::json("1"),
            enqueued_at: Timestamp(0),
            run_at: Timestamp(0),
            ended_at: None,
            expires_at: None,
            timeout_ms: None,
            attempt: 1,
            max_attempts: 3,
            backoff: Backoff::default(),
            retention_ms: None,
            crashes: 0,
            attempts: vec![attempt],
            result: None,
            reason,
            progress: None,
            cancel_requested: false,
            tags: Vec::new(),
            meta: Vec::new().into(),
        }
    }

    #[test]
    fn job_row_shows_the_last_error_rather_than_the_attempt_count() {
        use AttemptOutcome::{Failed, Lost};
        let trace = "Traceback (most recent call last):\n  File \"a.py\"\nOSError: refused";
        let cases = [
            (JobState::Dead, Failed, trace, format!("failed 3 of 3 attempts: {trace}"), "OSError: refused"),
            (JobState::Dead, Failed, "no such user", "no such user".to_owned(), "no such user"),
            (JobState::Retrying, Failed, trace, trace.to_owned(), "OSError: refused"),
            (JobState::Ready, Failed, trace, "queue mail is paused".to_owned(), "queue mail is paused"),
            (JobState::Running, Failed, trace, String::new(), "OSError: refused"),
            (
                JobState::Dead,
                Lost,
                "it fell silent",
                "its worker was lost 3 times; last: it fell silent".to_owned(),
                "its worker was lost 3 times; last: it fell silent",
            ),
            (JobState::Cancelled, Failed, trace, "cancelled on request".to_owned(), "cancelled on request"),
            (
                JobState::Expired,
                Failed,
                trace,
                format!("expired; last error: {trace}"),
                "expired; last error: OSError: refused",
            ),
            (JobState::Succeeded, Failed, trace, String::new(), ""),
        ];
        for (state, outcome, error, reason, told) in cases {
            assert_eq!(cause(&view(state, reason, attempt(outcome, error))), told, "{state}");
        }
    }
}
