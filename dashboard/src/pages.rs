//! Renders the dashboard's pages. Each page has a type that loads its data, and a template whose named blocks
//! are the fragments that live updates replace.

pub(crate) mod audit;
pub(crate) mod budgets;
pub(crate) mod bulk;
pub(crate) mod bulks;
pub(crate) mod cluster;
pub(crate) mod docs;
pub(crate) mod exchanges;
pub(crate) mod failure;
pub(crate) mod failures;
pub(crate) mod firings;
pub(crate) mod job;
pub(crate) mod jobs;
pub(crate) mod namespaces;
pub(crate) mod overview;
pub(crate) mod parts;
pub(crate) mod queue;
pub(crate) mod queues;
pub(crate) mod schedules;
pub(crate) mod stream;
pub(crate) mod streams;
pub(crate) mod workers;
pub(crate) mod workflow;
pub(crate) mod workflows;

use actix_web::http::{StatusCode, header};
use actix_web::{FromRequest, Handler, HttpRequest, HttpResponse, ResponseError};
use askama::Template;
use windlass_protocol::access::Role;
use windlass_protocol::access::{Need, Operation};
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::requests::{FailureId, ops};

use crate::api::Segment;
use crate::api::queues::find;
use crate::format::visible;
use crate::forms::once;
use crate::i18n::Lang;
use crate::layout::{self, NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::sign_in::caller_of;
use crate::{Dashboard, base_path, routes};

/// A part of a page that changes: the element's id and its markup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fragment {
    pub(crate) id: &'static str,
    pub(crate) html: String,
}

/// A page with live updates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum View {
    Overview,
    Failures,
    Failure(FailureId),
    Queues,
    Queue(QueueName),
    Exchanges,
    Streams,
    Stream(QueueName),
    Budgets,
    Budget(String),
    Jobs(jobs::JobListFilter),
    Job(JobId, Option<QueueName>),
    Workflows,
    Workflow(String),
    Bulks,
    Bulk(u64),
    Workers,
    Cluster,
    Namespaces,
    Schedules,
    Firings(String),
}

impl View {
    /// The view of a URL on this node, such as `/jobs?state=dead`; `None` for static pages.
    pub(crate) fn of(address: &str) -> Option<View> {
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        match path {
            "/" => Some(View::Overview),
            "/failures" => Some(View::Failures),
            "/queues" => Some(View::Queues),
            "/jobs" => jobs::JobListFilter::of(query).ok().map(View::Jobs),
            "/workflows" => Some(View::Workflows),
            "/workers" => Some(View::Workers),
            "/cluster" => Some(View::Cluster),
            "/namespaces" => Some(View::Namespaces),
            "/schedules" => Some(View::Schedules),
            "/bulk" => Some(View::Bulks),
            "/streams" => Some(View::Streams),
            "/budgets" => Some(View::Budgets),
            "/exchanges" => Some(View::Exchanges),
            _ => View::of_one(
                crate::gateway::base64_names::to_percent_encoding(path).as_deref().unwrap_or(path),
                query,
            ),
        }
    }

    /// Returns the view for the page of a single object, such as a queue or a job.
    fn of_one(path: &str, query: &str) -> Option<View> {
        if let Some(id) = path.strip_prefix("/bulk/") {
            return id.parse().ok().map(View::Bulk);
        }
        if let Some(id) = path.strip_prefix("/failures/") {
            return FailureId::read(id).ok().map(View::Failure);
        }
        if let Some(name) = path.strip_prefix("/queues/") {
            return QueueName::read(name).ok().map(View::Queue);
        }
        if let Some(name) = path.strip_prefix("/streams/") {
            return QueueName::read(name).ok().map(View::Stream);
        }
        if let Some(name) = path.strip_prefix("/budgets/") {
            return String::read(name).ok().map(View::Budget);
        }
        if let Some(name) = path.strip_prefix("/workflows/") {
            return String::read(name).ok().map(View::Workflow);
        }
        if let Some(rest) = path.strip_prefix("/schedules/") {
            return String::read(rest.strip_suffix("/firings")?).ok().map(View::Firings);
        }
        let id = path.strip_prefix("/jobs/")?.parse().ok()?;
        let queue = layout::pairs(query).find(|(key, _)| key == "queue").map(|(_, name)| name);
        Some(View::Job(id, queue.as_deref().map(QueueName::new).transpose().ok()?))
    }

    /// Returns the operation that a user must be allowed to perform to see this view.
    pub(crate) fn operation(&self) -> Operation {
        match self {
            View::Overview => Operation::GetOverview,
            View::Failures | View::Failure(_) => Operation::ListFailures,
            View::Queues => Operation::ListQueues,
            View::Queue(_) => Operation::GetQueueSettings,
            View::Exchanges => Operation::ListExchanges,
            View::Streams | View::Stream(_) => Operation::ListStreams,
            View::Budgets | View::Budget(_) => Operation::ListBudgets,
            View::Jobs(_) => Operation::SearchJobs,
            View::Job(..) => Operation::GetJob,
            View::Workflows => Operation::ListWorkflows,
            View::Workflow(_) => Operation::GetWorkflow,
            View::Bulks => Operation::ListBulks,
            View::Bulk(_) => Operation::GetBulk,
            View::Workers => Operation::ListWorkers,
            View::Cluster => Operation::GetCluster,
            View::Namespaces => Operation::ListNamespaces,
            View::Schedules => Operation::ListSchedules,
            View::Firings(_) => Operation::ListFirings,
        }
    }

    /// Checks that the queue, job, workflow or bulk operation of a page exists, before the page is rendered
    /// every second.
    ///
    /// # Errors
    /// A 404 problem if the object does not exist. Other errors are ignored here, because they may be
    /// temporary and are shown on the page.
    pub(crate) async fn check_exists(&self, dashboard: &Dashboard) -> Result<(), Problem> {
        let found = match self {
            View::Queue(name) => find(dashboard, name).await.map(drop),
            View::Job(id, queue) => ask(dashboard, ops::GetJob { id: *id, queue: queue.clone() }).await,
            View::Workflow(name) => ask(dashboard, ops::GetWorkflow { workflow: name.clone() }).await,
            View::Firings(name) => ask(dashboard, ops::GetSchedule { name: name.clone() }).await,
            View::Stream(name) => ask(dashboard, ops::GetStream { stream: name.clone() }).await,
            View::Budget(name) => ask(dashboard, ops::GetBudget { budget: name.clone() }).await,
            View::Bulk(id) => ask(dashboard, ops::GetBulk { id: *id }).await,
            _ => return Ok(()),
        };
        match found {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => Err(problem),
            _ => Ok(()),
        }
    }

    /// Renders the current fragments of the page.
    pub(crate) async fn fragments(
        &self,
        dashboard: &Dashboard,
        shell: PageLayout,
    ) -> Result<Vec<Fragment>, Problem> {
        let (prefix, shell) = (shell.prefix.clone(), PageLayout { now: dashboard.now(), ..shell });
        let drawn = match self {
            View::Failures => failures::load(dashboard, shell).await?.fragments(),
            View::Failure(id) => failure::load(dashboard, shell, *id).await?.fragments(),
            View::Overview => overview::load(dashboard, shell).await?.fragments(),
            View::Queues => queues::load(dashboard, shell).await?.fragments(),
            View::Queue(name) => queue::load(dashboard, shell, name).await?.fragments(),
            View::Exchanges => exchanges::load(dashboard, shell).await?.fragments(),
            View::Streams => streams::load(dashboard, shell).await?.fragments(),
            View::Stream(name) => stream::load(dashboard, shell, name.clone()).await?.fragments(),
            View::Budgets => budgets::load_list(dashboard, shell).await?.fragments(),
            View::Budget(name) => budgets::load(dashboard, shell, name.clone()).await?.fragments(),
            View::Jobs(filter) => jobs::load(dashboard, shell, filter.clone()).await?.fragments(),
            View::Job(id, queue) => job::load(dashboard, shell, *id, queue.clone()).await?.fragments(),
            View::Workflows => workflows::load(dashboard, shell).await?.fragments(),
            View::Workflow(name) => workflow::load(dashboard, shell, name).await?.fragments(),
            View::Bulks => bulks::load(dashboard, shell).await?.fragments(),
            View::Bulk(id) => bulk::load(dashboard, shell, *id).await?.fragments(),
            View::Cluster => cluster::load(dashboard, shell).await?.fragments(),
            View::Namespaces => namespaces::load(dashboard, shell).await?.fragments(),
            View::Workers => workers::load(dashboard, shell).await?.fragments(),
            View::Schedules => schedules::load(dashboard, shell).await?.fragments(),
            View::Firings(name) => firings::load(dashboard, shell, name.clone()).await?.fragments(),
        };
        let linked = |Fragment { id, html }| Fragment { id, html: with_links(dashboard, &prefix, html) };
        Ok(drawn.map_err(|e| render_error(&e))?.into_iter().map(linked).collect())
    }
}

async fn ask(dashboard: &Dashboard, call: impl ops::Call) -> Result<(), Problem> {
    dashboard.call(call).await.map(drop).map_err(Problem::from)
}

fn render_error(error: &askama::Error) -> Problem {
    let text = format!("the page cannot be rendered: {error}");
    windlass_protocol::requests::ApiError::new(windlass_protocol::requests::ErrorCode::Internal, text).into()
}

/// Implements `fragments` for a page, given the element id and template block of each fragment.
macro_rules! fragments {
    ($page:ty: $($id:literal $block:ident),+) => {
        impl $page {
            pub(crate) fn fragments(&self) -> askama::Result<Vec<$crate::pages::Fragment>> {
                let html = |html: String| $crate::format::visible(html);
                Ok(vec![$($crate::pages::Fragment { id: $id, html: html(self.$block().render()?) }),+])
            }
        }
    };
}
pub(crate) use fragments;

/// Creates the route for a page handler, so that its errors are also rendered as pages.
pub(crate) fn to<Args: FromRequest + 'static>(
    handler: impl Handler<Args, Output = HttpResult>,
) -> actix_web::Route {
    crate::handler::to(move |req: HttpRequest, args: Args| {
        let response = handler.call(args);
        async move { response.await.unwrap_or_else(|problem| failure(&caller_of(&req), &req, problem)) }
    })
}

/// Sends a page.
pub(crate) fn send(req: &HttpRequest, page: &impl Template) -> HttpResult {
    send_with(req, StatusCode::OK, page)
}

/// Sends a page with the given status, for example a form with a validation error.
pub(crate) fn send_with(req: &HttpRequest, status: StatusCode, page: &impl Template) -> HttpResult {
    Ok(html(req, HttpResponse::build(status), page.render().map_err(|e| render_error(&e))?))
}

/// Completes an HTML response. Stores the language from the URL in a cookie, and clears the notice cookie so
/// that the notice is shown only once.
pub(crate) fn html(
    req: &HttpRequest,
    mut response: actix_web::HttpResponseBuilder,
    text: String,
) -> HttpResponse {
    response.content_type("text/html; charset=utf-8");
    response.insert_header((header::VARY, "Accept-Language, Cookie"));
    if let Some(lang) = layout::parameter(req, "lang").and_then(|tag| Lang::of_tag(&tag)) {
        response.cookie(layout::cookie(layout::LANG_COOKIE, lang.code().to_owned(), layout::YEAR));
    }
    if req.cookie(layout::NOTICE_COOKIE).is_some() {
        response.cookie(layout::cookie(layout::NOTICE_COOKIE, String::new(), 0));
    }
    let prefix = base_path::proxy_prefix(req.headers());
    let dashboard = caller_of(req);
    response.body(with_links(&dashboard, prefix, once::with_keys(&dashboard, &visible(text))))
}

/// Completes the links of finished markup, and removes those that the visitor may not follow.
fn with_links(dashboard: &Dashboard, prefix: &str, mut html: String) -> String {
    // The roles of applications may open the page of a job or workflow, but few of the pages that it names.
    if let Some(role) = dashboard.caller.as_ref().map(|it| it.grant.role).filter(|it| !it.allows(Need::Read))
    {
        html =
            base_path::retain_links(&html, |url| routes::need_of(url).is_none_or(|need| role.allows(need)));
    }
    if dashboard.caller.as_ref().is_some_and(|it| it.grant.role == Role::Support) {
        // These pages consist of filters and messages.
        html =
            base_path::retain_links(&html, |url| !url.starts_with("/bulk") && !url.starts_with("/streams/"));
    }
    base_path::with_prefix(prefix, base_path::with_links(&dashboard.inner.base, html))
}

/// Sends the browser to another page of the namespace.
pub(crate) fn redirect(to: &str) -> HttpResponse {
    HttpResponse::SeeOther().insert_header((header::LOCATION, to)).finish()
}

#[derive(Template)]
#[template(path = "error.html")]
struct ErrorPage {
    shell: PageLayout,
    problem: Problem,
}

/// Renders an error as a page for browsers, or as JSON for other clients.
pub(crate) fn failure(dashboard: &Dashboard, req: &HttpRequest, problem: Problem) -> HttpResponse {
    if !wants_html(req) {
        return problem.error_response();
    }
    let status = problem.status;
    let shell = PageLayout::of(dashboard, req, NavItem::Nowhere);
    match (ErrorPage { shell, problem: problem.clone() }).render() {
        Ok(text) => html(req, HttpResponse::build(status), text),
        Err(_) => problem.error_response(),
    }
}

/// Whether the client is a browser that wants a page.
pub(crate) fn wants_html(req: &HttpRequest) -> bool {
    let accept = req.headers().get(header::ACCEPT).and_then(|v| v.to_str().ok()).unwrap_or("");
    crate::wants_page(req.path(), accept)
}
