//! Handles `/erasures`, which lists erasures, counts what a new one would delete, and starts it.
//!
//! The filter is only sent in the body of a form, because it names a person, and proxies log URLs.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::requests::{Erasure, ErasureCounts, ErasureState, ops};

use super::Fields;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{self, Html};
use crate::{Dashboard, pages};

/// The number of erasures that the page lists.
const SHOWN: usize = 100;

#[derive(Template)]
#[template(path = "erasures.html")]
struct ErasurePage {
    shell: PageLayout,
    erasures: Vec<Erasure>,
    filter: String,
    /// The counts of the matches, if the visitor must confirm their erasure.
    counted: Option<ErasureCounts>,
    error: Option<String>,
}

impl ErasurePage {
    fn state(&self, erasure: &Erasure) -> Html {
        let lang = self.shell.lang;
        match erasure.state {
            ErasureState::Deleting => ui::label("running", lang.t("erasures.deleting")),
            ErasureState::InStore => ui::label("scheduled", lang.t("erasures.in_store")),
            ErasureState::InBackup => ui::label("scheduled", lang.t("erasures.in_backup")),
            ErasureState::Done => ui::label("succeeded", lang.t("erasures.done")),
        }
    }

    fn counts(&self, counts: &ErasureCounts) -> String {
        let lang = self.shell.lang;
        let others = [
            (counts.messages, lang.count("erasures.messages", counts.messages)),
            (counts.schedules, lang.count("erasures.schedules", counts.schedules)),
            (counts.workflows, lang.count("erasures.workflows", counts.workflows)),
            (counts.shared_workflows, lang.count("erasures.shared", counts.shared_workflows)),
        ];
        let others = others.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text);
        Vec::from_iter([lang.count("erasures.jobs", counts.jobs)].into_iter().chain(others)).join(" · ")
    }
}

async fn page(dashboard: &Dashboard, req: &HttpRequest) -> Result<ErasurePage, Problem> {
    let mut erasures = dashboard.call(ops::ListErasures).await?;
    erasures.truncate(SHOWN);
    let shell = PageLayout::of(dashboard, req, NavItem::Jobs);
    Ok(ErasurePage { shell, erasures, filter: String::new(), counted: None, error: None })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    pages::send(&req, &page(&dashboard, &req).await?)
}

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, fields: Fields) -> HttpResult {
    let filter = fields.get("filter").to_owned();
    if fields.get("run") == "yes" {
        dashboard.call(ops::StartErasure { filter }).await?;
        return Ok(pages::redirect("/erasures"));
    }
    let page = ErasurePage { filter: filter.clone(), ..page(&dashboard, &req).await? };
    match dashboard.call(ops::CountErasure { filter }).await.map_err(Problem::from) {
        Ok(counts) => pages::send(&req, &ErasurePage { counted: Some(counts), ..page }),
        Err(problem) => {
            pages::send_with(&req, problem.status, &ErasurePage { error: Some(problem.detail), ..page })
        }
    }
}
