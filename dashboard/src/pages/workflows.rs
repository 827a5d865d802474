//! Renders `/workflows`, the list of workflows, newest first.

use actix_web::HttpRequest;
use askama::Template;
use futures_util::future::join_all;
use windlass_protocol::requests::{
    WorkflowCounts, WorkflowNodeState, WorkflowQuery, WorkflowState, WorkflowSummary, ops,
};

use super::workflow::node;
use crate::format::encode;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::Html;
use crate::{Dashboard, ui};

/// The number of rows on a page.
const ROWS: u32 = 50;
/// The maximum number of requests for one page. The server returns short pages if few workflows match.
const REQUESTS_MAX: usize = 10;

/// Only workflows with at most this many nodes say in the list what they wait for.
const EXPLAINED_NODES_MAX: u64 = 20;

#[derive(Template)]
#[template(path = "workflows.html", blocks = ["tabs", "list"])]
pub(crate) struct WorkflowListPage {
    shell: PageLayout,
    state: Option<WorkflowState>,
    /// The beginning of the names, or an empty string.
    name: String,
    /// `None` during a search, and for a user who may not see all queues.
    counts: Option<WorkflowCounts>,
    workflows: Vec<WorkflowSummary>,
    next: Option<String>,
}

super::fragments!(WorkflowListPage: "workflow-tabs" as_tabs, "workflows" as_list);

impl WorkflowListPage {
    /// Returns the URL, the name of the state, whether it is selected, and the count, for each tab after the
    /// first.
    fn states(&self) -> Vec<(String, &'static str, bool, Option<u64>)> {
        let tab = |state: WorkflowState| {
            let count = self.counts.map(|counts| counts.of(state));
            (self.address(Some(state), None), state.name(), self.state == Some(state), count)
        };
        WorkflowState::ALL.map(tab).to_vec()
    }

    fn address(&self, state: Option<WorkflowState>, cursor: Option<&str>) -> String {
        let name = Some(self.name.as_str()).filter(|name| !name.is_empty());
        let pairs = [("state", state.map(WorkflowState::name)), ("name", name), ("cursor", cursor)];
        let pairs: Vec<_> =
            pairs.iter().filter_map(|(key, value)| Some(format!("{key}={}", encode((*value)?)))).collect();
        if pairs.is_empty() { "/workflows".to_owned() } else { format!("/workflows?{}", pairs.join("&")) }
    }

    fn state_name(&self, state: &str) -> &'static str {
        self.shell.lang.t(&format!("state.{state}"))
    }

    fn label(&self, workflow: &WorkflowSummary) -> Html {
        ui::label(workflow.state.name(), self.state_name(workflow.state.name()))
    }

    fn reason(&self, workflow: &WorkflowSummary) -> String {
        let Some((node, why)) = workflow.reason.split_once(": ") else { return workflow.reason.clone() };
        format!("{node}: {}", node::reason(self.shell.lang, why))
    }

    fn took(&self, workflow: &WorkflowSummary) -> Html {
        node::took(self.shell.lang, workflow.started_at, workflow.ended_at)
    }

    fn first_page(&self) -> Option<String> {
        self.shell.parameter("cursor").map(|_| self.address(self.state, None))
    }

    fn next_page(&self) -> Option<String> {
        self.next.as_deref().map(|cursor| self.address(self.state, Some(cursor)))
    }
}

/// Renders the states of a workflow's nodes as a bar, followed by the number of nodes that are done.
fn progress(workflow: &WorkflowSummary) -> Html {
    use WorkflowNodeState::{Cancelled, Dead, Running, Skipped, Succeeded};
    let count = |state| workflow.nodes.get(&state).copied().unwrap_or(0);
    let (done, total) = (count(Succeeded) + count(Skipped), workflow.nodes.values().sum());
    let rest = [Running, Dead, Cancelled].map(|state| (state.name(), count(state)));
    let bar = node::bar(&[&[(Succeeded.name(), done)], &rest[..]].concat(), total);
    Html(format!("{bar} {} / {}", ui::num(done), ui::num(total)))
}

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<WorkflowListPage, Problem> {
    let unknown = || {
        let names = WorkflowState::ALL.map(WorkflowState::name);
        Problem::invalid(format!("state must be one of: {}", names.join(", ")))
    };
    let state =
        shell.parameter("state").map(|name| WorkflowState::named(&name).ok_or_else(unknown)).transpose()?;
    let name = shell.parameter("name").unwrap_or_default().trim().to_owned();
    let (mut workflows, mut next) = (Vec::new(), shell.parameter("cursor"));
    for _ in 0..REQUESTS_MAX {
        let missing = ROWS.saturating_sub(u32::try_from(workflows.len()).unwrap_or(ROWS));
        if missing == 0 {
            break;
        }
        let name = Some(name.clone()).filter(|name| !name.is_empty());
        let page = dashboard.call(WorkflowQuery { name, state, cursor: next, limit: Some(missing) }).await?;
        workflows.extend(page.workflows);
        next = page.next;
        if next.is_none() {
            break;
        }
    }
    let sees_all = dashboard.caller.as_ref().is_some_and(|caller| !caller.grant.is_limited());
    let counts = match sees_all && name.is_empty() {
        true => Some(dashboard.call(ops::CountWorkflows).await?),
        false => None,
    };
    let running =
        workflows.iter_mut().filter(|it| it.state == WorkflowState::Running && it.reason.is_empty());
    join_all(
        running
            .filter(|it| it.nodes.values().sum::<u64>() <= EXPLAINED_NODES_MAX)
            .map(|it| explain(dashboard, it)),
    )
    .await;
    Ok(WorkflowListPage { shell, state, name, counts, workflows, next })
}

/// Adds what the first running node waits for, which only the queues know.
async fn explain(dashboard: &Dashboard, workflow: &mut WorkflowSummary) {
    let request = ops::GetWorkflow { workflow: workflow.id.to_string() };
    // The workflow may have been deleted since it was listed.
    let Ok(view) = dashboard.call(request).await else { return };
    if let Some(node) = view.nodes.iter().find(|node| node.state == WorkflowNodeState::Running) {
        workflow.reason = format!("{}: {}", node.name, node.reason);
    }
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Workflows);
    super::send(&req, &load(&dashboard, shell).await?)
}
