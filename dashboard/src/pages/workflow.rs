//! Renders `/workflows/{workflow}`: the diagram of a workflow, a table of its nodes, and the results of one
//! node.

pub(crate) mod node;

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::job::Payload;
use windlass_protocol::requests::{
    EdgeKind, ErrorCode, NodeRef, NodeResults, WorkflowNodeState, WorkflowState, WorkflowView, ops,
};

use self::node::NodeRow;
use super::job::{ShownPayload, format_payload};
use crate::api::path;
use crate::format::encode;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html};
use crate::{Dashboard, format, ui, workflow_graph};

/// The number of results of a batch on one page.
const RESULTS_SHOWN: u32 = 20;
/// The table can be filtered by state if it has more rows than this.
const UNFILTERED_ROWS_MAX: usize = 12;

/// A page of the results of a node.
struct Results {
    position: usize,
    values: Vec<ShownPayload>,
    /// The server's explanation if the node is a batch that keeps no results.
    refusal: Option<String>,
    next: Option<String>,
}

/// A link that filters the table by state.
struct Tab {
    href: String,
    class: &'static str,
    text: &'static str,
    count: usize,
    here: bool,
}

#[derive(Template)]
#[template(path = "workflow.html", blocks = ["head", "graph", "nodes", "results", "facts"])]
pub(crate) struct WorkflowDetailPage {
    shell: PageLayout,
    view: WorkflowView,
    /// Whether a job is dead and can still be retried.
    has_dead_jobs: bool,
    /// The state of the nodes that the table lists.
    filter: Option<WorkflowNodeState>,
    results: Option<Results>,
}

super::fragments!(WorkflowDetailPage:
    "workflow-head" as_head, "graph" as_graph, "workflow-nodes" as_nodes, "results" as_results, "facts" as_facts);

impl WorkflowDetailPage {
    fn state(&self) -> Html {
        let name = self.view.state.name();
        ui::label(name, self.shell.lang.t(&format!("state.{name}")))
    }

    fn row(&self, position: usize) -> NodeRow<'_> {
        NodeRow { lang: self.shell.lang, workflow: &self.view, position }
    }

    fn all_rows(&self) -> impl Iterator<Item = NodeRow<'_>> {
        (0..self.view.nodes.len()).map(|position| self.row(position))
    }

    fn rows(&self) -> Vec<NodeRow<'_>> {
        self.all_rows().filter(|row| self.filter.is_none_or(|state| row.node().state == state)).collect()
    }

    fn first_dead(&self) -> Option<NodeRow<'_>> {
        self.all_rows().find(|row| row.node().state == WorkflowNodeState::Dead)
    }

    fn graph(&self) -> Html {
        workflow_graph::draw(self.shell.lang, &self.view)
    }

    /// Returns the name and the meaning of each kind of edge, unless all edges are of the usual kind.
    fn legend(&self) -> Vec<(&'static str, &'static str)> {
        let is_used = |on| self.view.nodes.iter().flat_map(|node| &node.after).any(|edge| edge.on == on);
        if !is_used(EdgeKind::End) && !is_used(EdgeKind::Death) {
            return Vec::new();
        }
        let all = [
            (EdgeKind::Success, "workflows.on_success"),
            (EdgeKind::End, "workflows.on_end"),
            (EdgeKind::Death, "workflows.on_death"),
        ];
        let used = all.into_iter().filter(|(on, _)| is_used(*on));
        used.map(|(on, key)| (on.name(), self.shell.lang.t(key))).collect()
    }

    fn tabs(&self) -> Vec<Tab> {
        let (lang, nodes) = (self.shell.lang, &self.view.nodes);
        if nodes.len() <= UNFILTERED_ROWS_MAX && self.filter.is_none() {
            return Vec::new();
        }
        let tab = |state: Option<WorkflowNodeState>| Tab {
            href: self.shell.here_with("state", state.map_or("", WorkflowNodeState::name))
                + "#workflow-nodes",
            class: state.map_or("", WorkflowNodeState::name),
            text: state.map_or(lang.t("jobs.all"), |state| node::state_name(lang, state)),
            count: nodes.iter().filter(|node| state.is_none_or(|state| node.state == state)).count(),
            here: state == self.filter,
        };
        let states = std::iter::once(None).chain(WorkflowNodeState::ALL.map(Some));
        states.map(tab).filter(|tab| tab.count > 0 || tab.here).collect()
    }

    fn buttons(&self) -> Html {
        let (lang, id) = (self.shell.lang, self.view.id.to_string());
        let fields = [("workflow", id.as_str()), ("name", self.view.name.as_str())];
        if !matches!(self.view.state, WorkflowState::Running | WorkflowState::Dead) {
            let (action, text, icon) = ("workflow:delete", lang.t("action.delete"), "delete");
            let confirm = Some(Ask::new(lang, "workflow_delete", &fields));
            let (slim, class, back) = (false, "danger", "/workflows");
            return Button { action, fields: &fields, text, icon, slim, class, confirm, back }
                .html(&self.shell);
        }
        let button = |action, key, icon, confirm| {
            let button =
                Button { action, fields: &fields, text: lang.t(key), icon, confirm, ..Button::default() };
            button.html(&self.shell).0
        };
        let retry = self.has_dead_jobs.then(|| button("workflow:retry", "workflows.retry", "retry", None));
        let ask = Ask::new(lang, "workflow_cancel", &fields);
        let cancel = button("workflow:cancel", "action.cancel", "cancel", Some(ask));
        let ask = Ask::new(lang, "workflow_terminate", &fields);
        Html(
            retry.unwrap_or_default()
                + &cancel
                + &button("workflow:terminate", "action.terminate", "cancel", Some(ask)),
        )
    }

    fn took(&self) -> Html {
        node::took(self.shell.lang, self.view.started_at, self.view.ended_at)
    }

    fn retention(&self) -> String {
        format::duration(self.shell.lang, self.view.retention_ms)
    }

    fn results_title(&self, results: &Results) -> String {
        self.shell.lang.fill("workflows.result_of", &[("name", &self.view.nodes[results.position].name)])
    }

    fn next_results(&self, results: &Results) -> Option<String> {
        let cursor = encode(results.next.as_deref()?);
        Some(format!("/workflows/{}?node={}&cursor={cursor}#results", self.view.id, results.position))
    }
}

/// Returns the position of the node whose results are shown. Unless the URL selects one, it is the last job
/// that has succeeded.
fn selected_node(shell: &PageLayout, view: &WorkflowView) -> Result<Option<usize>, Problem> {
    let Some(text) = shell.parameter("node") else {
        let nodes = view.nodes.iter().enumerate();
        let done =
            nodes.filter(|(_, node)| node.state == WorkflowNodeState::Succeeded && node.batch.is_none());
        return Ok(done.max_by_key(|(_, node)| node.ended_at).map(|(position, _)| position));
    };
    let position = view.nodes.iter().position(|node| node.name == text);
    let position = position.or_else(|| text.parse().ok().filter(|position| *position < view.nodes.len()));
    position.map(Some).ok_or_else(|| Problem::not_found(format!("the workflow has no node {text:?}")))
}

async fn results(
    dashboard: &Dashboard,
    view: &WorkflowView,
    position: usize,
    cursor: Option<String>,
) -> Result<Results, Problem> {
    let node = NodeRef { workflow: view.id.to_string(), node: position.to_string() };
    let request = ops::ListResults { node, cursor, limit: Some(RESULTS_SHOWN) };
    let (page, refusal) = match dashboard.call(request).await {
        Err(error) if matches!(error.code, ErrorCode::Conflict | ErrorCode::Denied) => {
            (NodeResults::default(), Some(error.message))
        }
        page => (page?, None),
    };
    let shown = |result: Option<Payload>| format_payload(&result.unwrap_or_else(|| Payload::json("null")));
    Ok(Results { position, values: page.results.into_iter().map(shown).collect(), refusal, next: page.next })
}

pub(crate) async fn load(
    dashboard: &Dashboard,
    shell: PageLayout,
    name: &str,
) -> Result<WorkflowDetailPage, Problem> {
    let unknown = || {
        let names = WorkflowNodeState::ALL.map(WorkflowNodeState::name);
        Problem::invalid(format!("state must be one of: {}", names.join(", ")))
    };
    let filter = shell.parameter("state").map(|name| WorkflowNodeState::named(&name).ok_or_else(unknown));
    let filter = filter.transpose()?;
    let mut view = dashboard.call(ops::GetWorkflow { workflow: name.to_owned() }).await?;
    let has_dead_jobs = view.nodes.iter().any(|node| {
        node.batch.map_or(node.state == WorkflowNodeState::Dead && node.job.is_some(), |all| all.dead > 0)
    });
    // This node would otherwise look like those that never ran.
    for node in view.nodes.iter_mut().filter(|node| node.has_failed_workflow()) {
        node.state = WorkflowNodeState::Dead;
        node.reason.drain(..node.name.len() + ": ".len());
    }
    let results = match selected_node(&shell, &view)? {
        Some(position) => Some(results(dashboard, &view, position, shell.parameter("cursor")).await?),
        None => None,
    };
    Ok(WorkflowDetailPage { shell, view, has_dead_jobs, filter, results })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Workflows);
    super::send(&req, &load(&dashboard, shell, &path::<String>(&req, "workflow")?).await?)
}
