//! Renders `/schedules/{name}/firings`, which shows what a schedule did at each of its times.

use actix_web::HttpRequest;
use askama::Template;
use windlass_core::requests::{FiringLine, FiringList, Request, ScheduleView};

use crate::api::path;
use crate::layout::{NavItem, PageLayout};
use crate::problem::HttpResult;
use crate::ui::Html;
use crate::{Dashboard, ui};

#[derive(Template)]
#[template(path = "schedule_firings.html")]
struct Page {
    shell: PageLayout,
    schedule: Box<ScheduleView>,
    list: FiringList,
}

impl Page {
    fn outcome(&self, line: &FiringLine) -> Html {
        let class = if line.reason.is_none() { "succeeded" } else { "cancelled" };
        ui::label(class, self.shell.lang.t(&format!("firings.{}", line.outcome.name())))
    }

    fn reason(&self, line: &FiringLine) -> &'static str {
        line.reason.map_or("", |reason| self.shell.lang.t(&format!("firings.{}", reason.name())))
    }
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Schedules);
    let name: String = path(&req, "name")?;
    let schedule = dashboard.ask(Request::GetSchedule { name: name.clone() }).await?;
    let list = dashboard.ask(Request::ListFirings { name }).await?;
    super::send(&req, &Page { shell, schedule, list })
}
