//! Renders `/failures/{id}`: the history of one failure, its newest error and jobs, and the buttons that
//! retry or delete them.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use askama::Template;
use windlass_protocol::filter::quote;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{
    ErrorCode, FailureId, FailureList, FailureQuery, ScanProgress, SeriesQuery,
};

use super::failures::{FailureRow, chosen_queue};
use super::job::error;
use super::parts::row::JobRow;
use super::parts::{range, scan};
use crate::Dashboard;
use crate::api::path;
use crate::chart::{Chart, Panel};
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Button, Html};

#[derive(Template)]
#[template(path = "failure.html", blocks = ["head", "history", "details"])]
pub(crate) struct FailurePage {
    shell: PageLayout,
    ranges: Html,
    range: String,
    /// `None` if the failure is unknown, or has not been found yet.
    failure: Option<FailureRow>,
    scan: ScanProgress,
    chart: Html,
    jobs: Vec<JobRow>,
}

super::fragments!(FailurePage: "failure-head" as_head, "history" as_history, "details" as_details);

impl FailurePage {
    fn title(&self) -> &str {
        self.failure.as_ref().map_or(self.shell.lang.t("nav.failures"), |failure| failure.error(&self.shell))
    }

    fn progress(&self) -> Html {
        scan::progress(&self.shell, &self.scan, None)
    }

    fn newest_error(&self) -> Html {
        let error = self.jobs.first().and_then(|job| job.view.last_error());
        error::render(self.shell.lang, error.unwrap_or_default())
    }

    /// Renders the button that retries the listed dead jobs, to see whether the cause is fixed before all
    /// others follow.
    fn try_button(&self) -> Html {
        let dead = self.jobs.iter().filter(|job| job.view.state == JobState::Dead);
        let keys: Vec<String> = dead.map(JobRow::key).collect();
        let all = self.failure.as_ref().map_or(0, |failure| failure.view.dead);
        if keys.is_empty() || keys.len() as u64 >= all {
            return Html(String::new());
        }
        let fields: Vec<_> = keys.iter().map(|key| ("id", key.as_str())).collect();
        let text = self.shell.lang.fill("failures.try", &[("n", &keys.len().to_string())]);
        Button { action: "job:retry", fields: &fields, text: &text, icon: "resume", ..Button::default() }
            .html(&self.shell)
    }
}

async fn list(dashboard: &Dashboard, query: FailureQuery) -> Result<FailureList, Problem> {
    match dashboard.call(query).await {
        // An open page must keep working after the last job of its failure has been retried.
        Err(error) if error.code == ErrorCode::NotFound => Ok(FailureList {
            scan: ScanProgress { complete: true, ..ScanProgress::default() },
            ..FailureList::default()
        }),
        list => Ok(list?),
    }
}

pub(crate) async fn load(
    dashboard: &Dashboard,
    shell: PageLayout,
    id: FailureId,
) -> Result<FailurePage, Problem> {
    let (queue, range_ms) = (chosen_queue(&shell)?, range::chosen(&shell)?);
    let query =
        FailureQuery { id: Some(id), queue: queue.clone(), range_ms, within_ms: Some(scan::QUICK_MS) };
    let mut found = list(dashboard, query.clone()).await?;
    if !found.scan.complete && scan::is_small(found.scan.total) {
        found = list(dashboard, FailureQuery { within_ms: Some(scan::within_ms(0)), ..query }).await?;
    }
    let query = SeriesQuery { queue: queue.clone(), failure: Some(id), range_ms, ..SeriesQuery::default() };
    let series = dashboard.call(query).await?;
    let of_queue = queue.as_ref().map(|queue| format!(" queue:{}", quote(queue.as_str())));
    let filter = format!("failure:{id}{}", of_queue.unwrap_or_default());
    let is_counted = found.scan.complete && found.unlisted_jobs == 0;
    let mut failure = found.failures.pop().map(|view| FailureRow { view, queue, is_counted });
    let jobs = failure
        .iter_mut()
        .flat_map(|failure| failure.view.jobs.drain(..))
        .map(|view| JobRow { view })
        .collect();
    Ok(FailurePage {
        ranges: range::picker(&shell, series.range_ms),
        range: range::name(&shell, series.range_ms),
        chart: Chart {
            lang: shell.lang,
            series: &series,
            panels: &[(Panel::Failures, 120)],
            filter: &filter,
        }
        .draw(),
        failure,
        scan: found.scan,
        jobs,
        shell,
    })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Failures);
    let page = load(&dashboard, shell, path(&req, "failure")?).await?;
    let is_unknown = page.failure.is_none() && page.scan.complete;
    super::send_with(&req, if is_unknown { StatusCode::NOT_FOUND } else { StatusCode::OK }, &page)
}
