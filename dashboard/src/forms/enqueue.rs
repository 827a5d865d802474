//! Handles `/enqueue`, the form for enqueueing a job.

use std::collections::BTreeSet;

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::access::Operation;
use windlass_protocol::id::JobId;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::{JobSpec, RunAt, SHELL_KIND};
use windlass_protocol::requests::{QueueView, WorkerView, ops};

use super::{Fields, json_payload, number, once, redirect_with_notice, typed_queue};
use crate::api::jobs;
use crate::format::now;
use crate::layout::{NavItem, PageLayout, parameter};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, pages};

/// The maximum number of queues, and of kinds, that the form suggests.
const SUGGESTIONS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "enqueue.html")]
pub(super) struct EnqueuePage {
    shell: PageLayout,
    error: Option<String>,
    queues: Vec<String>,
    /// The kinds for which a connected worker has a handler.
    kinds: Vec<String>,
    fields: Fields,
}

impl EnqueuePage {
    /// Returns the URL of the job that the form copies.
    fn original(&self) -> Option<&str> {
        self.fields.given("original").map(super::safe_back)
    }

    fn title(&self) -> &'static str {
        self.shell.lang.t(if self.original().is_some() { "job.run_again" } else { "nav.enqueue" })
    }
}

/// Builds the form. It copies a job if the field `original` has the URL of that job.
pub(super) async fn page(
    dashboard: &Dashboard,
    req: &HttpRequest,
    fields: Fields,
    error: Option<String>,
) -> EnqueuePage {
    let shell = PageLayout::of(dashboard, req, NavItem::Enqueue);
    let (mut queues, mut workers) = (Vec::<QueueView>::new(), Vec::<WorkerView>::new());
    // The form also works without suggestions.
    if shell.may(Operation::ListQueues) {
        queues = dashboard.call(ops::ListQueues).await.unwrap_or_default();
        workers = dashboard.call(ops::ListWorkers).await.unwrap_or_default();
    }
    let queues = queues.iter().take(SUGGESTIONS_MAX).map(|queue| queue.name.to_string()).collect();
    let kinds = BTreeSet::from_iter(workers.into_iter().flat_map(|worker| worker.kinds));
    EnqueuePage { shell, error, queues, kinds: kinds.into_iter().take(SUGGESTIONS_MAX).collect(), fields }
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let given = |name: &str, otherwise: &str| parameter(&req, name).unwrap_or_else(|| otherwise.to_owned());
    let fields = Fields::of([
        ("queue", given("queue", "default")),
        ("kind", given("kind", "")),
        ("payload", given("payload", "{}")),
        ("priority", "0".to_owned()),
        ("delay_s", "0".to_owned()),
    ]);
    pages::send(&req, &page(&dashboard, &req, fields, None).await)
}

async fn read(dashboard: &Dashboard, fields: &Fields) -> Result<(QueueName, JobSpec), Problem> {
    let queue = typed_queue(dashboard, fields.get("queue")).await?.unwrap_or_default();
    let payload = json_payload(fields.given("payload").unwrap_or("null"))?;
    let mut spec = JobSpec::new(fields.name("kind")?, payload);
    spec.priority = number(fields, "priority", "the priority")?.unwrap_or(0);
    match number::<u64>(fields, "delay_s", "the delay")?.unwrap_or(0) {
        0 => {}
        seconds => spec.run_at = RunAt::AfterMs(seconds.saturating_mul(1_000)),
    }
    if let Some(max) = number(fields, "max_attempts", "the number of attempts")? {
        spec.options_mut().max_attempts = Some(max);
    }
    if fields.given("group").is_some() {
        spec.options_mut().set_group(Some(fields.name("group")?.to_owned()));
    }
    let (needs, tags) = (fields.list("needs"), fields.list("tags"));
    if !needs.is_empty() {
        spec.set_needs(&needs);
    }
    if !tags.is_empty() {
        spec.options_mut().tags = tags;
    }
    if spec.kind == SHELL_KIND {
        spec.meta_mut().live_log = true;
    }
    // The id keeps a resent form harmless even if another node has taken over meanwhile.
    spec.id = fields.given(once::FIELD).map(|_| JobId::derived(format!("form {:?}", fields.0)));
    spec.validate(now())?;
    Ok((queue, spec))
}

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, fields: Fields) -> HttpResult {
    let done = match read(&dashboard, &fields).await {
        Ok((queue, spec)) => jobs::submit(&dashboard, queue, vec![spec]).await,
        Err(problem) => Err(problem),
    };
    match done {
        Ok(entries) => Ok(redirect_with_notice(&format!("/jobs/{}", entries[0].id), "job_enqueued", 1)),
        Err(problem) => {
            let page = page(&dashboard, &req, fields, Some(problem.detail)).await;
            pages::send_with(&req, problem.status, &page)
        }
    }
}
