//! Renders `/workflows`, the list of workflows, newest first.

use actix_web::HttpRequest;
use askama::Template;
use windlass_core::requests::{
    Request, WorkflowNodeState, WorkflowPage, WorkflowQuery, WorkflowState, WorkflowSummary,
};

use super::workflow_node;
use crate::format::encode;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::Html;
use crate::{Dashboard, ui};

/// The number of rows on a page.
const ROWS: u32 = 50;
/// The maximum number of requests for one page. The server returns short pages if few workflows match.
const REQUESTS_MAX: usize = 10;

#[derive(Template)]
#[template(path = "workflows.html", blocks = ["list"])]
pub(crate) struct Page {
    shell: PageLayout,
    state: Option<WorkflowState>,
    workflows: Vec<WorkflowSummary>,
    next: Option<String>,
}

super::fragments!(Page: "workflows" as_list);

impl Page {
    /// Returns the URL, the name of the state and whether it is selected, for each tab after the first.
    fn tabs(&self) -> Vec<(String, &'static str, bool)> {
        let tab =
            |state: WorkflowState| (address(Some(state), None), state.name(), self.state == Some(state));
        WorkflowState::ALL.map(tab).to_vec()
    }

    fn state_name(&self, state: &str) -> &'static str {
        self.shell.lang.t(&format!("state.{state}"))
    }

    fn label(&self, workflow: &WorkflowSummary) -> Html {
        ui::label(workflow.state.name(), self.state_name(workflow.state.name()))
    }

    fn reason(&self, workflow: &WorkflowSummary) -> String {
        let Some((node, why)) = workflow.reason.split_once(": ") else { return workflow.reason.clone() };
        format!("{node}: {}", workflow_node::reason(self.shell.lang, why))
    }

    fn took(&self, workflow: &WorkflowSummary) -> Html {
        workflow_node::took(self.shell.lang, workflow.started_at, workflow.ended_at)
    }

    fn first_page(&self) -> Option<String> {
        self.shell.parameter("cursor").map(|_| address(self.state, None))
    }

    fn next_page(&self) -> Option<String> {
        self.next.as_deref().map(|cursor| address(self.state, Some(cursor)))
    }
}

/// Renders the states of a workflow's nodes as a bar, followed by the number of nodes that are done.
fn progress(workflow: &WorkflowSummary) -> Html {
    use WorkflowNodeState::{Cancelled, Dead, Running, Skipped, Succeeded};
    let count = |state| workflow.nodes.get(&state).copied().unwrap_or(0);
    let (done, total) = (count(Succeeded) + count(Skipped), workflow.nodes.values().sum());
    let rest = [Running, Dead, Cancelled].map(|state| (state.name(), count(state)));
    let bar = workflow_node::bar(&[&[(Succeeded.name(), done)], &rest[..]].concat(), total);
    Html(format!("{bar} {} / {}", ui::num(done), ui::num(total)))
}

fn address(state: Option<WorkflowState>, cursor: Option<&str>) -> String {
    let state = state.map(|state| format!("state={}", state.name()));
    let pairs: Vec<String> =
        state.into_iter().chain(cursor.map(|at| format!("cursor={}", encode(at)))).collect();
    if pairs.is_empty() { "/workflows".to_owned() } else { format!("/workflows?{}", pairs.join("&")) }
}

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<Page, Problem> {
    let unknown = || {
        let names = WorkflowState::ALL.map(WorkflowState::name);
        Problem::invalid(format!("state must be one of: {}", names.join(", ")))
    };
    let state =
        shell.parameter("state").map(|name| WorkflowState::named(&name).ok_or_else(unknown)).transpose()?;
    let (mut workflows, mut next) = (Vec::new(), shell.parameter("cursor"));
    for _ in 0..REQUESTS_MAX {
        let missing = ROWS.saturating_sub(u32::try_from(workflows.len()).unwrap_or(ROWS));
        if missing == 0 {
            break;
        }
        let query = WorkflowQuery { state, cursor: next, limit: Some(missing) };
        let page: WorkflowPage = dashboard.ask(Request::ListWorkflows(query)).await?;
        workflows.extend(page.workflows);
        next = page.next;
        if next.is_none() {
            break;
        }
    }
    Ok(Page { shell, state, workflows, next })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Workflows);
    super::send(&req, &load(&dashboard, shell).await?)
}
