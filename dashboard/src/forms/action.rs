//! Handles `POST /do`, which executes the action of any button. Destructive actions need confirmation, in a
//! dialog if scripts are enabled and otherwise on a separate page.

use actix_web::http::header;
use actix_web::{HttpRequest, HttpResponse, ResponseError};
use askama::Template;
use windlass_protocol::access::Operation;
use windlass_protocol::budget::BudgetRate;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::requests::ops::{LimitWorker, SilenceAlert};
use windlass_protocol::requests::{BulkAct, Request, Response, SettingsChange, StepKind, ops};
use windlass_protocol::time::millis;
use windlass_protocol::{limits, quantity};

use super::{Fields, json_payload, once, question, queue_settings, redirect_with_notice, safe_back};
use crate::api::percent_decode;
use crate::api::streams::start_of;
use crate::i18n::Lang;
use crate::layout::{NavItem, PageLayout, notice_text};
use crate::problem::{HttpResult, Problem};
use crate::ui::Ask;
use crate::{Dashboard, format, pages};

/// An action on several jobs or on one object. For `One`, `ask` is the translation key of the confirmation
/// question, if one is needed.
enum Action {
    Jobs { requests: Vec<Request>, notice: &'static str, act: BulkAct },
    One { request: Box<Request>, notice: &'static str, ask: Option<&'static str> },
}

impl Action {
    fn requests(&self) -> &[Request] {
        match self {
            Action::Jobs { requests, .. } => requests,
            Action::One { request, .. } => std::slice::from_ref(request),
        }
    }
}

/// Parses the form field `id` into a job id and its queue. A selected table row sends both in this field (see
/// [`key`](crate::pages::parts::row::JobRow::key)), since the rows of a list can be in different queues. The
/// button for a single job sends only the id here, and the queue in a separate field.
fn chosen_job(value: &str, queue: &str) -> Result<(JobId, Option<QueueName>), Problem> {
    let Some((id, encoded)) = value.split_once('/') else {
        let queue = Some(queue).filter(|name| !name.is_empty()).map(QueueName::new).transpose()?;
        return Ok((value.parse()?, queue));
    };
    let name =
        percent_decode(encoded).ok_or_else(|| Problem::malformed("the name of the queue is not UTF-8"))?;
    Ok((id.parse()?, Some(QueueName::new(&name)?)))
}

fn read(fields: &Fields) -> Result<Action, Problem> {
    let jobs = |request: fn(JobId, Option<QueueName>) -> Request, notice, act| -> Result<Action, Problem> {
        let chosen = fields.all("id").map(|value| chosen_job(value, fields.get("queue")));
        let requests = chosen.map(|job| job.map(|(id, queue)| request(id, queue)));
        let requests: Vec<Request> = requests.collect::<Result<_, _>>()?;
        if requests.is_empty() || requests.len() > limits::PAGE_MAX as usize {
            return Err(Problem::invalid(format!("select 1 to {} jobs", limits::PAGE_MAX)));
        }
        Ok(Action::Jobs { requests, notice, act })
    };
    let queue = || QueueName::new(fields.get("queue"));
    let kind = || fields.given("kind").map(str::to_owned);
    let one = |request, notice, ask| Ok(Action::One { request: Box::new(request), notice, ask });
    match fields.get("do") {
        "job:retry" => jobs(
            |id, queue| ops::RetryJob { id, queue, reset_attempts: false }.into(),
            "job_retried",
            BulkAct::Retry,
        ),
        "job:reset" => {
            let (id, queue) = chosen_job(fields.get("id"), fields.get("queue"))?;
            one(Request::from(ops::RetryJob { id, queue, reset_attempts: true }), "job_retried", None)
        }
        "job:cancel" => {
            jobs(|id, queue| ops::CancelJob { id, queue }.into(), "job_cancelled", BulkAct::Cancel)
        }
        "job:delete" => jobs(|id, queue| ops::DeleteJob { id, queue }.into(), "job_deleted", BulkAct::Delete),
        "queue:pause" => one(Request::from(ops::PauseQueue { queue: queue()? }), "queue_paused", None),
        "queue:resume" => one(Request::from(ops::ResumeQueue { queue: queue()? }), "queue_resumed", None),
        "queue:delete" => {
            let request =
                Request::from(ops::DeleteQueue { queue: queue()?, if_empty: false, running: false });
            one(request, "queue_deleted", Some("queue_delete"))
        }
        "queue:purge" => one(
            Request::from(ops::PurgeQueue { queue: queue()?, all: false }),
            "job_deleted",
            Some("queue_purge"),
        ),
        "length:set" => one(queue_settings::length_request(fields)?, "limits_saved", None),
        "limits:remove" => {
            one(super::queue_limits::removal(fields)?, "limits_removed", Some("limits_remove"))
        }
        "retention:set" => {
            one(super::retention::request(fields)?, "retention_saved", Some("retention_deletes"))
        }
        "groups:by" => {
            let change = SettingsChange::grouping_by(fields.given("path").map(str::to_owned));
            one(ops::ChangeQueueSettings { queue: queue()?, change }.into(), "groups_by_saved", None)
        }
        "hook:remove" => one(queue_settings::hook_removal(fields)?, "hook_removed", Some("hook_remove")),
        "dead:retry" => one(
            Request::from(ops::RetryDead { queue: queue()?, kind: kind(), reset_attempts: false }),
            "job_retried",
            Some("retry_dead"),
        ),
        "dead:delete" => one(
            Request::from(ops::DeleteDead { queue: queue()?, kind: kind() }),
            "job_deleted",
            Some("delete_dead"),
        ),
        _ => read_operator_action(fields),
    }
}

fn read_operator_action(fields: &Fields) -> Result<Action, Problem> {
    let concurrency = || super::number(fields, "concurrency", "the concurrency");
    let name = || fields.get("name").to_owned();
    let one = |request, notice, ask| Ok(Action::One { request: Box::new(request), notice, ask });
    match fields.get("do") {
        "alert:silence" => {
            let length = quantity::duration(fields.get("for")).map_err(Problem::invalid)?;
            one(SilenceAlert { key: name(), for_ms: millis(length) }.into(), "alert_silenced", None)
        }
        "alert:unsilence" => one(SilenceAlert { key: name(), for_ms: 0 }.into(), "alert_unsilenced", None),
        "worker:limit" => {
            one(LimitWorker { worker: name(), concurrency: concurrency()? }.into(), "limits_saved", None)
        }
        "schedule:pause" => one(ops::PauseSchedule { name: name() }.into(), "schedule_paused", None),
        "schedule:resume" => one(ops::ResumeSchedule { name: name() }.into(), "schedule_resumed", None),
        "schedule:trigger" => {
            one(ops::TriggerSchedule { name: name(), nominal: None }.into(), "schedule_triggered", None)
        }
        "schedule:delete" => {
            one(ops::DeleteSchedule { name: name() }.into(), "schedule_deleted", Some("schedule_delete"))
        }
        "bulk:stop" => {
            let id = super::number(fields, "bulk", "the id of the bulk operation")?;
            let id = id.ok_or_else(|| Problem::invalid("the id of the bulk operation is missing"))?;
            one(Request::from(ops::CancelBulk { id }), "bulk_stopped", Some("bulk_stop"))
        }
        _ => read_budget_action(fields),
    }
}

fn read_budget_action(fields: &Fields) -> Result<Action, Problem> {
    let (budget, group) = (fields.get("name").trim().to_owned(), fields.given("group").map(str::to_owned));
    let one = |request, notice, ask| Ok(Action::One { request: Box::new(request), notice, ask });
    match fields.get("do") {
        "budget:set" => {
            let rate = |text: &String| Ok(BudgetRate { group: group.clone(), ..text.parse()? });
            let rates = fields
                .list("rates")
                .iter()
                .map(rate)
                .collect::<Result<_, String>>()
                .map_err(Problem::invalid)?;
            one(ops::SetBudget { budget, rates, ..ops::SetBudget::default() }.into(), "limits_saved", None)
        }
        "budget:reset" => {
            let reset = vec![ops::BudgetUnit { unit: fields.get("unit").to_owned(), group }];
            let change = ops::SetBudget { budget, reset, ..ops::SetBudget::default() };
            one(change.into(), "limits_saved", Some("budget_reset"))
        }
        "budget:delete" => {
            one(ops::DeleteBudget { budget, force: true }.into(), "budget_deleted", Some("budget_delete"))
        }
        _ => read_workflow_action(fields),
    }
}

/// Parses an action on a workflow, or on the steps and signals of a job.
fn read_workflow_action(fields: &Fields) -> Result<Action, Problem> {
    let workflow = fields.get("workflow").to_owned();
    let one = |request, notice, ask| Ok(Action::One { request: Box::new(request), notice, ask });
    match fields.get("do") {
        "workflow:retry" => one(ops::RetryWorkflow { workflow }.into(), "job_retried", None),
        "workflow:cancel" => {
            one(ops::CancelWorkflow { workflow }.into(), "workflow_cancelled", Some("workflow_cancel"))
        }
        "workflow:terminate" => {
            one(ops::TerminateWorkflow { workflow }.into(), "workflow_cancelled", Some("workflow_terminate"))
        }
        "job:terminate" => {
            let (id, queue) = chosen_job(fields.get("id"), fields.get("queue"))?;
            one(Request::from(ops::TerminateJob { id, queue }), "job_cancelled", Some("job_terminate"))
        }
        action @ ("step:reset" | "signal:reset") => {
            let (id, queue) = chosen_job(fields.get("id"), fields.get("queue"))?;
            let kind = if action == "step:reset" { StepKind::Step } else { StepKind::Wait };
            one(
                ops::ResetStep { id, queue, name: fields.get("name").to_owned(), kind }.into(),
                "step_reset",
                Some("step_reset"),
            )
        }
        "workflow:delete" => {
            one(ops::DeleteWorkflow { workflow }.into(), "workflow_deleted", Some("workflow_delete"))
        }
        "signal:send" => {
            let (id, queue) = chosen_job(fields.get("id"), fields.get("queue"))?;
            let (name, value) =
                (fields.get("name").to_owned(), json_payload(fields.given("value").unwrap_or("null"))?);
            let mut signal = ops::SendSignal::new(ops::Recipient::Job(id, queue), name, value);
            if fields.get("replace") == "yes" {
                signal.mode = ops::SignalMode::Replace;
            }
            one(signal.into(), "signal_sent", Some("signal_send"))
        }
        _ => read_cluster_action(fields),
    }
}

/// Parses an action on a node, a namespace or a token.
fn read_cluster_action(fields: &Fields) -> Result<Action, Problem> {
    let name = || fields.get("name").to_owned();
    let one = |request, notice, ask| Ok(Action::One { request: Box::new(request), notice, ask });
    match fields.get("do") {
        "node:drain" => {
            let request =
                Request::from(ops::DrainNode { node: Some(name()), hold_ms: limits::DRAIN_HOLD_MS_DEFAULT });
            one(request, "node_draining", Some("node_drain"))
        }
        "node:maintain" => one(
            ops::SetMaintenance { node: name(), is_on: true }.into(),
            "node_draining",
            Some("node_maintain"),
        ),
        "node:resume" => one(ops::SetMaintenance { node: name(), is_on: false }.into(), "node_resumed", None),
        "namespace:delete" => {
            let request = Request::from(ops::DeleteNamespace { name: name().parse()?, force: false });
            one(request, "namespace_deleted", Some("namespace_delete"))
        }
        "token:revoke" => {
            // By its id, because a new token may have taken the name since the page was loaded.
            let token = fields.get("token").to_owned();
            one(ops::RevokeToken { token }.into(), "token_revoked", Some("token_revoke"))
        }
        other => Err(Problem::invalid(format!("there is no action {other:?}"))),
    }
}

/// Reads the form that moves a reader of a stream. A queue keeps the topics and the filter that it has now.
async fn read_seek(dashboard: &Dashboard, fields: &Fields) -> Result<Action, Problem> {
    let (stream, position) = (QueueName::new(fields.get("stream"))?, start_of(fields.get("from").trim())?);
    let view = dashboard.call(ops::GetStream { stream: stream.clone() }).await?;
    let reader = view.consumers.iter().find(|it| pages::stream::key_of(it) == fields.get("reader"));
    let request = reader.and_then(|it| it.seek(stream, position));
    let request = request.ok_or_else(|| Problem::conflict("the stream no longer has this reader"))?;
    Ok(Action::One { request: Box::new(request), notice: "stream_moved", ask: Some("stream_seek") })
}

/// Whether the visitor may perform the action of a button with these fields.
pub(crate) fn is_allowed(shell: &PageLayout, action: &str, fields: &[(&str, &str)]) -> bool {
    let pairs = [("do", action)].into_iter().chain(fields.iter().copied());
    let action = read(&Fields(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()));
    (!shell.read_only || shell.hides_data && shell.takes_changes)
        && action.is_ok_and(|it| it.requests().iter().all(|it| shell.may(Operation::of(it))))
}

/// A completed action.
struct Done {
    notice: &'static str,
    /// Number of changed objects.
    count: u64,
    /// The URL of the page that shows the result, if that is another one.
    page: Option<String>,
}

/// Returns the notice for a response. A running job is only asked to stop.
fn notice_of(notice: &'static str, response: &Response) -> &'static str {
    match response {
        Response::Job(job) if notice == "job_cancelled" && !job.state.is_final() => "job_cancelling",
        Response::SignalSent(sent) if sent.duplicate => "signal_repeated",
        _ => notice,
    }
}

async fn execute(dashboard: &Dashboard, action: Action) -> Result<Done, Problem> {
    match action {
        Action::One { request, notice, .. } => {
            // A firing may start a job, a workflow or a message, and the schedule's page shows each of them.
            let page = match &*request {
                Request::TriggerSchedule(ops::TriggerSchedule { name, .. }) => {
                    Some(format::schedule_address(name))
                }
                _ => None,
            };
            let response = dashboard.call(*request).await?;
            let count = match response {
                // Only the actions that retry or delete the jobs of a queue show a count in their notice.
                Response::Done(ops::Done { count }) if notice.starts_with("job_") => count,
                _ => 1,
            };
            Ok(Done { notice: notice_of(notice, &response), count, page })
        }
        Action::Jobs { requests, mut notice, .. } => {
            let asked = requests.len();
            let mut count = 0;
            let mut first: Option<Problem> = None;
            for request in requests {
                match dashboard.call(request).await {
                    Ok(response) => (count, notice) = (count + 1, notice_of(notice, &response)),
                    Err(e) => first = first.or(Some(e.into())),
                }
            }
            match first {
                Some(mut problem) if asked > 1 => {
                    problem.detail = format!(
                        "the action succeeded for {count} of {asked} jobs; first error: {}",
                        problem.detail
                    );
                    Err(problem)
                }
                Some(problem) => Err(problem),
                None => Ok(Done { notice, count, page: None }),
            }
        }
    }
}

#[derive(Template)]
#[template(path = "confirm.html")]
struct Confirm {
    shell: PageLayout,
    ask: Ask,
    fields: Vec<(String, String)>,
    back: String,
}

/// Returns the question for an action, if it needs confirmation.
fn ask(lang: Lang, action: &Action, fields: &Fields) -> Option<Ask> {
    match action {
        Action::Jobs { act: BulkAct::Retry, .. } => None,
        Action::Jobs { requests, act, .. } => Some(Ask::jobs(lang, *act, requests.len() as u64)),
        Action::One { ask, .. } => {
            Some(Ask::new(lang, (*ask)?, &[("queue", fields.get("queue")), ("name", fields.get("name"))]))
        }
    }
}

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, fields: Fields) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Nowhere);
    // Scripts ask for JSON, browsers without scripts for a page.
    let accept = req.headers().get(header::ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or("");
    let by_script = accept.starts_with("application/json");
    let back = safe_back(fields.get("back")).to_owned();
    let mut action = match fields.get("do") {
        "stream:seek" => read_seek(&dashboard, &fields).await?,
        _ => read(&fields)?,
    };
    if let Action::One { request, .. } = &action {
        queue_settings::check_unchanged(&dashboard, request, &fields).await?;
    }
    let (is_confirmed, agreed) =
        (fields.get("confirm") == "yes", super::number(&fields, "agreed", "the count")?);
    // Support may cancel a job, but not count what a deletion removes.
    let counted = match (!is_confirmed || agreed.is_some()) && !shell.hides_data {
        true => question::count(&dashboard, action.requests()).await?,
        false => None,
    };
    if !is_confirmed && let Some(mut ask) = ask(shell.lang, &action, &fields) {
        let details = match &counted {
            Some(counted) => question::losses(shell.lang, counted, matches!(action, Action::Jobs { .. })),
            None => question::effect(&dashboard, shell.lang, action.requests()).await?,
        };
        let jobs = counted.map(|it| it.jobs());
        if by_script && fields.get("count") == "yes" {
            return Ok(HttpResponse::Ok().json(serde_json::json!({ "details": details, "jobs": jobs })));
        }
        ask.question += &details;
        let sent = fields.0.into_iter().filter(|(name, _)| name != once::FIELD);
        let fields = sent.chain(jobs.map(|jobs| ("agreed".to_owned(), jobs.to_string()))).collect();
        return pages::send(&req, &Confirm { shell, ask, fields, back });
    }
    if let Some((counted, agreed)) = counted.zip(agreed) {
        counted.check_agreed(agreed)?;
        // A queue that was shown as empty must also be empty at the moment of its deletion.
        if let Action::One { request, .. } = &mut action
            && let Request::DeleteQueue(ops::DeleteQueue { if_empty, .. }) = &mut **request
        {
            *if_empty = agreed == 0;
        }
    }
    once::check_origin(&dashboard, &fields)?;
    match execute(&dashboard, action).await {
        Ok(Done { notice, count, page }) if by_script => {
            let text = notice_text(shell.lang, notice, count);
            Ok(HttpResponse::Ok().json(serde_json::json!({ "message": text, "count": count, "page": page })))
        }
        Ok(Done { notice, count, page }) => {
            Ok(redirect_with_notice(page.as_deref().unwrap_or(&back), notice, count))
        }
        Err(problem) if by_script => Ok(problem.translated(shell.lang).error_response()),
        Err(problem) => Err(problem),
    }
}
