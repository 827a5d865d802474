//! Renders `/schedules/{name}/firings`, the page of a schedule. It has the times, the controls and the last
//! runs, and shows what the schedule did at each of its times.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::requests::ops::ListRuns;
use windlass_protocol::requests::{FiringLine, FiringList, ops};
use windlass_protocol::schedule::{RunState, ScheduleRun};
use windlass_protocol::shown::without_colours;

use super::schedules::ScheduleRow;
use crate::api::path;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html};
use crate::{Dashboard, ui};

#[derive(Template)]
#[template(path = "schedule_firings.html", blocks = ["head", "plan", "list"])]
pub(crate) struct FiringsPage {
    shell: PageLayout,
    schedule: ScheduleRow,
    list: FiringList,
    runs: Vec<ScheduleRun>,
}

super::fragments!(FiringsPage: "schedule-head" as_head, "plan" as_plan, "firings" as_list);

pub(super) fn run_label(shell: &PageLayout, run: &ScheduleRun) -> Html {
    let class = match run.state {
        RunState::Waiting => "scheduled",
        RunState::Failed => "dead",
        RunState::Unknown => "cancelled",
        state => state.name(),
    };
    ui::label(class, shell.lang.t(&format!("runs.{}", run.state.name())))
}

impl FiringsPage {
    /// Returns the run whose state the heading shows.
    fn current_run(&self) -> Option<&ScheduleRun> {
        self.runs.iter().find(|run| run.state == RunState::Running).or(self.runs.first())
    }

    fn cancel_button(&self, run: &ScheduleRun) -> Html {
        let (lang, name) = (self.shell.lang, run.workflow.as_deref().unwrap_or(self.schedule.name()));
        let id = run.job.map(|id| id.to_string()).unwrap_or_default();
        let (action, ask, fields) = match run.queues.first() {
            _ if !run.state.is_open() => return Html(String::new()),
            Some(queue) if run.job.is_some() => {
                ("job:cancel", "cancel_job", [("id", &*id), ("queue", queue.as_str())])
            }
            _ => ("workflow:cancel", "workflow_cancel", [("workflow", name), ("name", name)]),
        };
        let (text, confirm) =
            (lang.t("action.cancel"), Some(Ask::new(lang, ask, &[("kind", name), ("name", name)])));
        Button { action, fields: &fields, text, icon: "cancel", class: "small", confirm, ..Button::default() }
            .html(&self.shell)
    }

    fn took(&self, run: &ScheduleRun) -> String {
        run.took_ms.map(|ms| crate::format::duration(self.shell.lang, ms)).unwrap_or_default()
    }

    fn outcome(&self, line: &FiringLine) -> Html {
        let class = if line.reason.is_none() { "succeeded" } else { "cancelled" };
        ui::label(class, self.shell.lang.t(&format!("firings.{}", line.outcome.name())))
    }

    fn reason(&self, line: &FiringLine) -> &'static str {
        line.reason.map_or("", |reason| self.shell.lang.t(&format!("firings.{}", reason.name())))
    }
}

pub(crate) async fn load(
    dashboard: &Dashboard,
    shell: PageLayout,
    name: String,
) -> Result<FiringsPage, Problem> {
    let view = dashboard.call(ops::GetSchedule { name: name.clone() }).await?;
    let mut runs = dashboard.call(ListRuns { name: name.clone() }).await?.runs;
    runs.iter_mut().for_each(|run| run.output = without_colours(&run.output).into_owned());
    let schedule = ScheduleRow { view, last_runs: Vec::new() };
    let list = dashboard.call(ops::ListFirings { name }).await?;
    Ok(FiringsPage { shell, schedule, list, runs })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Schedules);
    super::send(&req, &load(&dashboard, shell, path(&req, "name")?).await?)
}

/// Handles `/schedules/{name}`, which people type by analogy with the pages of queues and streams.
pub(crate) async fn redirect(req: HttpRequest) -> HttpResult {
    Ok(super::redirect(&crate::format::schedule_address(&path::<String>(&req, "name")?)))
}
