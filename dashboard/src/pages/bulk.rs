//! Renders `/bulk/{bulk}`, the page of a bulk operation. It shows the number of matching jobs, asks for
//! confirmation, and then shows the progress.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::filter::{Filter, quote};
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{BulkAct, BulkState, BulkView, FailureId, FailureQuery, SummaryQuery, ops};

use super::parts::row::JobRow;
use super::parts::scan;
use crate::format::encode;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html};
use crate::{Dashboard, format, ui};

/// The number of jobs shown as examples before the confirmation.
const SAMPLE: usize = 10;

/// Progress of an operation.
pub(crate) struct BulkProgress {
    pub(crate) view: BulkView,
}

impl BulkProgress {
    pub(crate) fn act(&self, shell: &PageLayout) -> &'static str {
        shell.lang.t(&format!("action.{}", self.view.act.name()))
    }

    /// Renders the operation's state as a coloured label with an icon.
    pub(crate) fn state(&self, shell: &PageLayout) -> Html {
        let lang = shell.lang;
        let (class, word) = match self.view.state {
            BulkState::Counting => ("scheduled", lang.t("bulk.counting")),
            BulkState::Running => ("running", lang.t("bulk.running")),
            BulkState::Done if self.view.dry_run => ("ready", lang.t("bulk.counted")),
            BulkState::Done => ("succeeded", lang.t("bulk.done")),
            BulkState::Cancelled => ("cancelled", lang.t("bulk.stopped")),
            BulkState::Failed => ("dead", lang.t("bulk.failed")),
        };
        ui::label(class, word)
    }

    /// The number of matching or processed jobs.
    pub(crate) fn figures(&self, shell: &PageLayout) -> String {
        let lang = shell.lang;
        let n = format::number(self.view.matched);
        if self.is_counting() || self.view.dry_run {
            return lang.fill("bulk.found", &[("n", &n), ("scanned", &format::number(self.view.scanned))]);
        }
        lang.fill("bulk.so_far", &[("done", &format::number(self.view.done)), ("n", &n)])
    }

    fn is_counting(&self) -> bool {
        self.view.state == BulkState::Counting
    }

    /// Returns the number of processed and skipped jobs. It is capped at the counted number, since more jobs
    /// may match later.
    fn processed_count(&self) -> u64 {
        (self.view.done + self.view.skipped).min(self.view.matched)
    }

    /// Remaining time at the requested rate.
    fn left_ms(&self) -> Option<u64> {
        let pace = self.view.pace.filter(|pace| *pace > 0)?;
        let left = self.view.matched - self.processed_count();
        (self.view.state == BulkState::Running && left > 0)
            .then(|| left.saturating_mul(1_000) / u64::from(pace))
    }
}

#[derive(Template)]
#[template(path = "bulk.html", blocks = ["head", "figures", "question", "sample", "facts"])]
pub(crate) struct BulkPage {
    shell: PageLayout,
    op: BulkProgress,
    sample: Vec<JobRow>,
    /// After a retry of dead jobs: how many have died again, and the URL of their list.
    died_since: Option<(u64, String)>,
    /// Before the confirmation: the number of matching jobs in each state, once they are counted.
    by_state: Vec<(JobState, u64)>,
    /// The number of matching jobs whose workflows would be cancelled.
    of_workflows: u64,
    /// The number of jobs that may have started children.
    with_steps: u64,
}

super::fragments!(BulkPage:
    "bulk-head" as_head, "figures" as_figures, "question" as_question, "sample" as_sample, "facts" as_facts);

impl BulkPage {
    fn title(&self) -> &'static str {
        let lang = self.shell.lang;
        match self.op.view.act {
            BulkAct::Retry => lang.t("bulk.retry_many"),
            BulkAct::Cancel => lang.t("bulk.cancel_many"),
            BulkAct::Delete => lang.t("bulk.delete_many"),
        }
    }

    /// Whether the jobs have been counted and the page asks for confirmation.
    fn asks(&self) -> bool {
        self.is_counted() && self.op.view.matched > 0 && !self.shell.read_only
    }

    fn is_counted(&self) -> bool {
        self.op.view.dry_run && self.op.view.state == BulkState::Done
    }

    fn ask(&self) -> Ask {
        Ask::jobs(self.shell.lang, self.op.view.act, self.op.view.matched)
    }

    /// Returns the filter without `as_of`, for counting the jobs that match now.
    fn filter_now(&self) -> String {
        let filter = &self.op.view.filter;
        Filter::parse(filter).map_or_else(|_| filter.clone(), |filter| filter.without_as_of().to_string())
    }

    fn jobs_link(&self) -> String {
        format!("/jobs?filter={}", encode(&self.op.view.filter))
    }

    /// Returns the URL of the failure that the filter names.
    fn failure_link(&self) -> Option<String> {
        Some(format!("/failures/{}", failure_in(&self.op.view.filter)?))
    }

    fn stop_button(&self) -> Html {
        if self.op.view.state.is_over() {
            return Html(String::new());
        }
        let id = self.op.view.id.to_string();
        let lang = self.shell.lang;
        let confirm = (!self.op.view.dry_run).then(|| Ask::new(lang, "bulk_stop", &[]));
        let fields = [("bulk", id.as_str())];
        let (action, text, icon) = ("bulk:stop", lang.t("bulk.stop"), "cancel");
        Button { action, fields: &fields, text, icon, confirm, ..Button::default() }.html(&self.shell)
    }

    fn left(&self) -> Option<String> {
        let wait = format::duration(self.shell.lang, self.op.left_ms()?);
        Some(self.shell.lang.fill("bulk.left", &[("wait", &wait)]))
    }

    fn pace(&self) -> String {
        let lang = self.shell.lang;
        match self.op.view.pace {
            Some(pace) => lang.fill("bulk.per_second", &[("n", &format::number(pace.into()))]),
            None => lang.t("bulk.no_pace").to_owned(),
        }
    }
}

fn failure_in(filter: &str) -> Option<FailureId> {
    filter.split(' ').find_map(|term| term.strip_prefix("failure:"))?.trim_matches('"').parse().ok()
}

/// Counts the jobs like those of a retry that have died since, of any error. Without this, a retry would look
/// like a success even if its jobs still fail.
async fn died_since(dashboard: &Dashboard, op: &BulkView) -> Option<(u64, String)> {
    let filter = Filter::parse(&op.filter).ok()?.without_as_of();
    if op.act != BulkAct::Retry || op.dry_run || op.done == 0 || filter.states()? != [JobState::Dead] {
        return None;
    }
    let mut like = filter.without_attempt_terms().to_string();
    // The failure says which kind the jobs have.
    if let Some(id) = failure_in(&op.filter) {
        let query = FailureQuery { id: Some(id), within_ms: Some(scan::QUICK_MS), ..FailureQuery::default() };
        let list = dashboard.call(query).await.ok();
        let kind = list.and_then(|mut list| list.failures.pop()).map(|failure| quote(&failure.kind));
        like += &kind.map(|kind| format!(" kind:{kind}")).unwrap_or_default();
    }
    let start = op.started_at.to_rfc3339();
    let filter = format!("{like} ended>={start} enqueued<={start}");
    let query =
        SummaryQuery { filter: filter.clone(), within_ms: Some(scan::QUICK_MS), ..SummaryQuery::default() };
    let summary = dashboard.call(query).await.ok()?;
    summary
        .scan
        .complete
        .then(|| (summary.counts.values().sum(), format!("/jobs?filter={}", encode(&filter))))
}

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout, id: u64) -> Result<BulkPage, Problem> {
    let view = dashboard.call(ops::GetBulk { id }).await?;
    let mut page = BulkPage {
        shell,
        op: BulkProgress { view },
        sample: Vec::new(),
        died_since: None,
        by_state: Vec::new(),
        of_workflows: 0,
        with_steps: 0,
    };
    page.died_since = died_since(dashboard, &page.op.view).await;
    if page.is_counted() {
        let (filter, within_ms) = (page.op.view.filter.clone(), Some(scan::within_ms(page.op.view.scanned)));
        let query = SummaryQuery { filter, within_ms, ..SummaryQuery::default() };
        let found = dashboard.call(query).await?;
        let act = page.op.view.act;
        page.by_state = found.touched_by(act);
        let touched = found.jobs.into_iter().filter(|job| act.touches(job.state));
        page.sample = touched.take(SAMPLE).map(|view| JobRow { view }).collect();
        if act != BulkAct::Retry {
            let count = async |mut query: SummaryQuery| {
                query.within_ms = within_ms;
                let summary = dashboard.call(query).await;
                summary.map(|it| it.counts.values().sum())
            };
            page.of_workflows = count(SummaryQuery::needed_by_workflows(&page.op.view.filter, act)).await?;
            page.with_steps = count(SummaryQuery::with_steps(&page.op.view.filter, act)).await?;
        }
    }
    Ok(page)
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Jobs);
    super::send(&req, &load(&dashboard, shell, crate::api::bulk::number(&req)?).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use windlass_protocol::time::Timestamp;

    fn running(pace: Option<u32>, matched: u64, done: u64, skipped: u64) -> BulkProgress {
        let view = BulkView {
            id: 1,
            act: BulkAct::Retry,
            filter: "state:dead".to_owned(),
            reason: String::new(),
            pace,
            dry_run: false,
            state: BulkState::Running,
            scanned: matched,
            matched,
            done,
            skipped,
            error: String::new(),
            started_at: Timestamp(0),
            ended_at: None,
        };
        BulkProgress { view }
    }

    #[test]
    fn remaining_time_of_a_bulk_operation_is_estimated_from_its_rate() {
        assert_eq!(running(Some(50), 1_000, 400, 100).left_ms(), Some(10_000));
        assert_eq!(running(None, 1_000, 400, 100).left_ms(), None);
        let more_than_counted = running(Some(50), 10, 12, 3);
        assert_eq!((more_than_counted.processed_count(), more_than_counted.left_ms()), (10, None));
    }
}
