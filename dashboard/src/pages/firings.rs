//! Renders `/schedules/{name}/firings`, the page of a schedule. It has the times, the controls and the last
//! runs, and shows what the schedule did at each of its times.

use actix_web::HttpRequest;
use askama::Template;
use windlass_core::requests::calls::ListRuns;
use windlass_core::requests::{FiringLine, FiringList, Request, ScheduleView};
use windlass_core::schedule::{RunState, ScheduleRun};
use windlass_core::shown::without_colours;

use super::schedules::ScheduleRow;
use crate::api::path;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::Html;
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
    let view: Box<ScheduleView> = dashboard.ask(Request::GetSchedule { name: name.clone() }).await?;
    let mut runs = dashboard.invoke(ListRuns::new(name.clone())).await?.runs;
    runs.iter_mut().for_each(|run| run.output = without_colours(&run.output).into_owned());
    let schedule = ScheduleRow { view: *view, last_run: None };
    let list = dashboard.ask(Request::ListFirings { name }).await?;
    Ok(FiringsPage { shell, schedule, list, runs })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Schedules);
    super::send(&req, &load(&dashboard, shell, path(&req, "name")?).await?)
}
