//! Renders `/failures`, which groups the failed jobs by cause. The overview and the queues show the first
//! rows of the same table.
//!
//! A name without digits or quotes, as in `user ada not found`, is not recognised as variable. The page
//! therefore folds more than five failures of one kind and error type into one row. The server counts the
//! 1,000 largest failures, and the page shows 200.

use std::collections::BTreeMap;

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{FailureList, FailureQuery, FailureView, QueueView};

use super::parts::{range, scan};
use crate::format::{self, encode};
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{self, Html, esc};
use crate::{Dashboard, chart};

/// The maximum number of failures on the page.
const SHOWN_MAX: usize = 200;
/// More failures than this with the same kind and type of error are folded into one row. Their messages
/// probably contain a name that was not recognised as variable.
const UNFOLDED_MAX: usize = 5;

/// A row for one failure.
pub(crate) struct FailureRow {
    pub(crate) view: FailureView,
    /// The queue to which the page is limited.
    pub(crate) queue: Option<QueueName>,
    /// Whether all jobs have been counted.
    pub(crate) is_counted: bool,
}

impl FailureRow {
    pub(crate) fn address(&self, shell: &PageLayout) -> String {
        let queue = self.queue.as_ref().map(|queue| format!("?queue={}", encode(queue.as_str())));
        range::carried(shell, &format!("/failures/{}{}", self.view.id, queue.unwrap_or_default()))
    }

    /// Returns the URL of the failure's jobs in one state.
    pub(crate) fn jobs(&self, state: &str) -> String {
        let queue = self.queue.as_ref().map(|queue| format!("queue={}&", encode(queue.as_str())));
        format!("/jobs?{}state={state}&filter=failure%3A{}", queue.unwrap_or_default(), self.view.id)
    }

    pub(crate) fn error(&self, shell: &PageLayout) -> &str {
        if self.view.error.is_empty() { shell.lang.t("failures.no_message") } else { &self.view.error }
    }

    pub(crate) fn queues(&self) -> String {
        self.view.queues.iter().map(QueueName::as_str).collect::<Vec<_>>().join(", ")
    }

    pub(crate) fn spark(&self) -> Html {
        chart::bars(&[("failed", &self.view.trend)])
    }

    /// Renders a button that opens the confirmation of a bulk operation on the failure's dead jobs.
    pub(crate) fn bulk_button(&self, shell: &PageLayout, act: &str, key: &str, class: &str) -> Html {
        if shell.read_only || self.view.dead == 0 {
            return Html(String::new());
        }
        Html(format!(
            "<form method=\"post\" action=\"/bulk\" class=\"act\"><input type=\"hidden\" name=\"filter\" value=\"{}\">\
             <button name=\"act\" value=\"{act}\" class=\"{class}\">{}<span>{}</span></button></form>",
            esc(&self.view.id.dead_filter(self.only_queue())),
            ui::icon(act),
            shell.lang.fill(key, &[("n", &format::number(self.view.dead))])
        ))
    }

    /// Returns the queue that has all jobs of the failure. A bulk operation then need not scan the others.
    fn only_queue(&self) -> Option<&QueueName> {
        let is_only = self.is_counted && self.view.queues.len() == 1;
        self.queue.as_ref().or(self.view.queues.first().filter(|_| is_only))
    }

    /// Returns the type of the error, or else its first word.
    fn error_type(&self) -> &str {
        self.view.error.split(' ').next().unwrap_or_default()
    }
}

/// Failures that are shown together: a single one, or many similar ones that are folded.
pub(crate) struct FailureGroup {
    pub(crate) rows: Vec<FailureRow>,
}

impl FailureGroup {
    fn is_folded(&self) -> bool {
        self.rows.len() > 1
    }

    /// Returns the sums of the attempts, the dead jobs and the retrying jobs.
    fn sums(&self) -> [u64; 3] {
        let sum = |count: fn(&FailureView) -> u64| self.rows.iter().map(|row| count(&row.view)).sum();
        [sum(|view| view.attempts), sum(|view| view.dead), sum(|view| view.retrying)]
    }

    /// An id that does not depend on the order of the rows.
    fn id(&self) -> String {
        encode(&format!("{} {}", self.rows[0].view.kind, self.rows[0].error_type()))
    }
}

/// The failures of all queues or of one.
pub(crate) struct FailureTable {
    pub(crate) rows: Vec<FailureRow>,
    pub(crate) count: u64,
    /// The rest of the response.
    list: FailureList,
    /// Why the failures could not be loaded.
    pub(crate) error: Option<String>,
}

/// Returns the number of jobs that the server scans to count the failures of these queues.
pub(super) fn failed_jobs<'a>(queues: impl IntoIterator<Item = &'a QueueView>) -> u64 {
    let states = [JobState::Dead, JobState::Retrying];
    queues.into_iter().flat_map(|queue| states.iter().filter_map(|state| queue.counts.get(state))).sum()
}

impl FailureTable {
    async fn try_load(
        dashboard: &Dashboard,
        shell: &PageLayout,
        queue: Option<&QueueName>,
        within_ms: u64,
    ) -> Result<FailureTable, Problem> {
        let query = FailureQuery {
            id: None,
            queue: queue.cloned(),
            range_ms: range::chosen(shell)?,
            within_ms: Some(within_ms),
        };
        let mut list = dashboard.call(query).await?;
        let is_counted = list.scan.complete && list.unlisted_jobs == 0;
        let rows: Vec<_> = list
            .failures
            .drain(..)
            .map(|view| FailureRow { view, queue: queue.cloned(), is_counted })
            .collect();
        Ok(FailureTable { count: rows.len() as u64, rows, list, error: None })
    }

    /// Loads the failures for a page about something else, which must also work while the store cannot be
    /// read. `jobs` is the number of dead and retrying jobs.
    pub(super) async fn load(
        dashboard: &Dashboard,
        shell: &PageLayout,
        queue: Option<&QueueName>,
        jobs: u64,
    ) -> FailureTable {
        let loaded = FailureTable::try_load(dashboard, shell, queue, scan::within_ms(jobs)).await;
        loaded.unwrap_or_else(|problem| FailureTable {
            rows: Vec::new(),
            count: 0,
            list: FailureList::default(),
            error: Some(problem.detail),
        })
    }

    /// Keeps only the first rows.
    pub(super) fn first(mut self, count: usize) -> FailureTable {
        self.rows.truncate(count);
        self
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.list.scan.complete
    }

    pub(crate) fn progress(&self, shell: &PageLayout) -> Html {
        scan::progress(shell, &self.list.scan, None)
    }
}

fn folded(rows: Vec<FailureRow>) -> Vec<FailureGroup> {
    let key = |row: &FailureRow| (row.view.kind.clone(), row.error_type().to_owned());
    let mut similar = BTreeMap::<_, usize>::new();
    rows.iter().for_each(|row| *similar.entry(key(row)).or_default() += 1);
    let (mut groups, mut places) = (Vec::<FailureGroup>::new(), BTreeMap::new());
    for row in rows {
        let is_folded = similar[&key(&row)] > UNFOLDED_MAX;
        let place = if is_folded { *places.entry(key(&row)).or_insert(groups.len()) } else { groups.len() };
        match groups.get_mut(place) {
            Some(group) => group.rows.push(row),
            None => groups.push(FailureGroup { rows: vec![row] }),
        }
    }
    groups
}

#[derive(Template)]
#[template(path = "failures.html", blocks = ["range", "list"])]
pub(crate) struct FailureListPage {
    shell: PageLayout,
    ranges: Html,
    queue: Option<QueueName>,
    table: FailureTable,
    groups: Vec<FailureGroup>,
}

super::fragments!(FailureListPage: "range" as_range, "failures" as_list);

impl FailureListPage {
    /// Says which share of the attempts failed, and whether that is better than before.
    fn verdict(&self) -> String {
        let (lang, list) = (self.shell.lang, &self.table.list);
        let (share, range) =
            (format::share(list.total.failed_share()), range::name(&self.shell, list.range_ms));
        match list.previous.and_then(|before| before.failed_share()) {
            _ if list.total.failed_share().is_none() => {
                lang.fill("failures.no_attempts", &[("range", &range)])
            }
            None => lang.fill("failures.share", &[("share", &share), ("range", &range)]),
            before => lang.fill(
                "failures.share_before",
                &[("share", &share), ("range", &range), ("before", &format::share(before))],
            ),
        }
    }

    /// Whether some failures are not listed.
    fn is_cut(&self) -> bool {
        self.table.count > SHOWN_MAX as u64 || self.table.list.unlisted_jobs > 0
    }
}

/// Returns the queue to which the page's URL limits it.
pub(super) fn chosen_queue(shell: &PageLayout) -> Result<Option<QueueName>, Problem> {
    Ok(shell.exact_parameter("queue").as_deref().map(QueueName::new).transpose()?)
}

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<FailureListPage, Problem> {
    let queue = chosen_queue(&shell)?;
    let mut table = FailureTable::try_load(dashboard, &shell, queue.as_ref(), scan::QUICK_MS).await?;
    if !table.is_complete() && scan::is_small(table.list.scan.total) {
        table = FailureTable::try_load(dashboard, &shell, queue.as_ref(), scan::within_ms(0)).await?;
    }
    let mut table = table.first(SHOWN_MAX);
    let groups = folded(std::mem::take(&mut table.rows));
    Ok(FailureListPage { ranges: range::picker(&shell, table.list.range_ms), queue, table, groups, shell })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Failures);
    super::send(&req, &load(&dashboard, shell).await?)
}
