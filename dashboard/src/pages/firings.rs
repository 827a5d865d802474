//! Renders `/schedules/{name}/firings`, which shows what a schedule did at each of its times.

use actix_web::HttpRequest;
use askama::Template;
use windlass_core::requests::{FiringLine, FiringList, Request, ScheduleView};

use crate::api::path;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::Html;
use crate::{Dashboard, ui};

#[derive(Template)]
#[template(path = "schedule_firings.html", blocks = ["list"])]
pub(crate) struct Page {
    shell: PageLayout,
    schedule: Box<ScheduleView>,
    list: FiringList,
}

super::fragments!(Page: "firings" as_list);

impl Page {
    fn outcome(&self, line: &FiringLine) -> Html {
        let class = if line.reason.is_none() { "succeeded" } else { "cancelled" };
        ui::label(class, self.shell.lang.t(&format!("firings.{}", line.outcome.name())))
    }

    fn reason(&self, line: &FiringLine) -> &'static str {
        line.reason.map_or("", |reason| self.shell.lang.t(&format!("firings.{}", reason.name())))
    }
}

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout, name: String) -> Result<Page, Problem> {
    let schedule = dashboard.ask(Request::GetSchedule { name: name.clone() }).await?;
    let list = dashboard.ask(Request::ListFirings { name }).await?;
    Ok(Page { shell, schedule, list })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Schedules);
    super::send(&req, &load(&dashboard, shell, path(&req, "name")?).await?)
}
