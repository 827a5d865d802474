//! Renders `/jobs`, which lists and searches jobs. The URL contains the complete filter.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use askama::Template;
use windlass_protocol::filter::Filter;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobState;
use windlass_protocol::limits;
use windlass_protocol::requests::{
    BulkAct, JobPage, JobQuery, JobSummary, ScanProgress, StateCounts, SummaryQuery, ops,
};

use super::parts::row::JobRow;
use super::parts::scan;
use crate::format::encode;
use crate::forms::typed_queue;
use crate::layout::{NavItem, PageLayout, pairs};
use crate::problem::{HttpResult, Problem};
use crate::ui::Html;
use crate::{Dashboard, format, ui};

/// The number of jobs per page.
const PAGE: u32 = 50;
/// The maximum length in bytes of a cursor in a URL.
const CURSOR_BYTES_MAX: usize = 1_024;

/// The states of the first tab. Waiting jobs are left out, because a large backlog would hide all others.
const RECENT: &str = "state:running,retrying,succeeded,dead,cancelled,expired";

/// The filter of the job list, as given in the URL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct JobListFilter {
    pub(crate) queue: Option<QueueName>,
    pub(crate) state: Option<JobState>,
    pub(crate) kind: Option<String>,
    /// Further terms in the filter language.
    pub(crate) terms: Option<String>,
    pub(crate) cursor: Option<String>,
}

impl JobListFilter {
    /// Parses a query string. Empty values, as sent by forms, are ignored.
    pub(crate) fn of(query: &str) -> Result<JobListFilter, Problem> {
        let mut filter = JobListFilter::default();
        for (key, exact) in pairs(query) {
            let value = exact.trim();
            match key.as_str() {
                // Do not trim the value, since a queue name may begin or end with spaces. `load` trims the
                // name if no queue matches it exactly.
                "queue" if !exact.is_empty() => {
                    filter.queue = Some(QueueName::new(&exact).or_else(|_| value.parse())?);
                }
                _ if value.is_empty() => {}
                "state" => filter.state = Some(value.parse()?),
                "kind" if value.len() <= limits::KIND_BYTES_MAX => filter.kind = Some(value.to_owned()),
                "kind" => {
                    return Err(Problem::invalid(format!(
                        "a job kind must be at most {} bytes long",
                        limits::KIND_BYTES_MAX
                    )));
                }
                "filter" => {
                    Filter::parse(value).map_err(|e| Problem::invalid(format!("the filter: {e}")))?;
                    filter.terms = Some(value.to_owned());
                }
                "cursor" if value.len() <= CURSOR_BYTES_MAX => filter.cursor = Some(value.to_owned()),
                _ => {}
            }
        }
        Ok(filter)
    }

    /// The URL of this filter.
    pub(crate) fn address(&self) -> String {
        let mut parts = Vec::new();
        let mut add = |key: &str, value: Option<&str>| {
            if let Some(value) = value {
                parts.push(format!("{key}={}", encode(value)));
            }
        };
        add("queue", self.queue.as_ref().map(QueueName::as_str));
        add("state", self.state.map(JobState::name));
        add("kind", self.kind.as_deref());
        add("filter", self.terms.as_deref());
        add("cursor", self.cursor.as_deref());
        if parts.is_empty() { "/jobs".to_owned() } else { format!("/jobs?{}", parts.join("&")) }
    }

    /// Whether the filter tests more than the queue and the state.
    fn is_search(&self) -> bool {
        self.kind.is_some() || self.terms.is_some()
    }

    fn with_state(&self, state: Option<JobState>) -> JobListFilter {
        JobListFilter { state, cursor: None, ..self.clone() }
    }
}

/// A tab for one state.
struct Tab {
    href: String,
    text: &'static str,
    count: String,
    class: &'static str,
    here: bool,
}

impl Tab {
    /// Whether the tab has no jobs and is not selected, so that small screens may hide it.
    fn is_empty(&self) -> bool {
        self.count == "0" && !self.here && !self.class.is_empty()
    }
}

#[derive(Template)]
#[template(path = "jobs.html", blocks = ["tabs", "list"])]
pub(crate) struct JobListPage {
    shell: PageLayout,
    filter: JobListFilter,
    tabs: Vec<Tab>,
    jobs: Vec<JobRow>,
    next: Option<String>,
    /// The progress of the search; empty once it is complete.
    progress: Html,
    is_complete: bool,
    /// Whether this list is shown instead of a job's page, because several queues have a job with that id.
    lists_copies: bool,
    queues: Vec<String>,
    /// Text of the input fields: queue, kind and further terms.
    typed: [String; 3],
    /// The error message if the typed filter is invalid.
    error: Option<String>,
    /// The complete filter in the filter language; empty if all jobs are shown.
    asked: String,
    /// Bulk operations that apply to jobs in these states.
    acts: Vec<BulkAct>,
}

super::fragments!(JobListPage: "tabs" as_tabs, "jobs" as_list);

impl JobListPage {
    /// Renders the button that applies an action to the selected rows. Scripts add the number of rows, and
    /// ask for confirmation before cancelling or deleting.
    fn act_on_selected(&self, act: &BulkAct) -> Html {
        let (lang, name) = (self.shell.lang, act.name());
        let word = |part: &str, form: &str| ui::esc(lang.t(&format!("{part}.{name}_jobs_{form}")));
        let mut data =
            format!("data-yes=\"{}\" data-yes-one=\"{}\"", word("yes", "other"), word("yes", "one"));
        if *act != BulkAct::Retry {
            data +=
                &format!(" data-ask=\"{}\" data-ask-one=\"{}\"", word("ask", "other"), word("ask", "one"));
        }
        let (class, loss) = if *act == BulkAct::Delete { (" danger", " data-loss") } else { ("", "") };
        Html(format!(
            "<button name=\"do\" value=\"job:{name}\" class=\"small{class}\" {data}{loss}>{}<span>{}</span></button>",
            ui::icon(name),
            lang.t(&format!("action.{name}"))
        ))
    }

    /// Returns the label and icon of the button that applies an action to all matching jobs.
    fn act_on_all(&self, act: &BulkAct) -> (&'static str, Html) {
        let (key, icon) = match act {
            BulkAct::Retry => ("bulk.retry_all", "retry"),
            BulkAct::Cancel => ("bulk.cancel_all", "cancel"),
            BulkAct::Delete => ("bulk.delete_all", "delete"),
        };
        (self.shell.lang.t(key), ui::icon(icon))
    }

    /// Marks the page as listing the jobs that share one id in several queues.
    pub(super) fn of_copies(self) -> JobListPage {
        JobListPage { lists_copies: true, ..self }
    }

    /// Returns the text for a page without results. It says that no job matches only if the search has
    /// scanned all jobs.
    fn nothing_found(&self) -> &'static str {
        self.shell.lang.t(match (self.is_complete && self.next.is_none(), self.filter.cursor.is_some()) {
            (false, _) => "jobs.none_yet",
            (true, false) => "jobs.none",
            (true, true) => "jobs.none_further",
        })
    }

    fn first_page(&self) -> Option<String> {
        self.filter.cursor.is_some().then(|| JobListFilter { cursor: None, ..self.filter.clone() }.address())
    }

    fn next_page(&self) -> Option<String> {
        self.next
            .as_ref()
            .map(|next| JobListFilter { cursor: Some(next.clone()), ..self.filter.clone() }.address())
    }

    /// Converts this page to the page for an invalid filter. It keeps the input, shows the error, and lists
    /// no jobs that could be mistaken for a result.
    fn refused(self, query: &str, problem: Problem) -> JobListPage {
        let typed =
            |name: &str| pairs(query).find(|(key, _)| key == name).map_or(String::new(), |(_, text)| text);
        JobListPage {
            typed: ["queue", "kind", "filter"].map(typed),
            error: Some(problem.detail),
            jobs: Vec::new(),
            next: None,
            acts: Vec::new(),
            ..self
        }
    }
}

/// Returns the tabs. Each has the number of jobs in its list, if that is known: a search within one state
/// does not count the matches in other states.
fn tabs(shell: &PageLayout, filter: &JobListFilter, counts: &StateCounts, has_recent: bool) -> Vec<Tab> {
    let count = |state: Option<JobState>, count: u64| {
        let is_known = !filter.is_search() || filter.state.is_none() || filter.state == state;
        if is_known { format::number(count) } else { String::new() }
    };
    let first = Tab {
        href: filter.with_state(None).address(),
        text: shell.lang.t(if has_recent { "jobs.recent" } else { "jobs.all" }),
        count: if has_recent { String::new() } else { count(None, counts.values().sum()) },
        class: "",
        here: filter.state.is_none(),
    };
    let by_state = JobState::ALL.into_iter().map(|state| Tab {
        href: filter.with_state(Some(state)).address(),
        text: shell.lang.t(&format!("state.{}", state.name())),
        count: count(Some(state), counts.get(&state).copied().unwrap_or(0)),
        class: state.name(),
        here: filter.state == Some(state),
    });
    [first].into_iter().chain(by_state).collect()
}

/// Lists jobs in the order in which they are stored, which needs no scan.
async fn in_order(
    dashboard: &Dashboard,
    filter: String,
    cursor: Option<String>,
) -> Result<JobSummary, Problem> {
    let search = ops::SearchJobs { filter, cursor, limit: Some(PAGE) };
    let JobPage { jobs, next, .. } = dashboard.call(search).await?;
    Ok(JobSummary {
        jobs,
        next,
        counts: StateCounts::new(),
        scan: ScanProgress { complete: true, ..ScanProgress::default() },
    })
}

/// Jobs by state in the selected queue, or in all queues.
fn counts_of(queues: &[windlass_protocol::requests::QueueView], queue: Option<&QueueName>) -> StateCounts {
    let mut counts = StateCounts::new();
    for view in queues.iter().filter(|view| queue.is_none_or(|queue| view.name == *queue)) {
        for (state, count) in &view.counts {
            *counts.entry(*state).or_default() += count;
        }
    }
    counts
}

pub(crate) async fn load(
    dashboard: &Dashboard,
    shell: PageLayout,
    mut filter: JobListFilter,
) -> Result<JobListPage, Problem> {
    filter.queue = typed_queue(dashboard, filter.queue.as_ref().map_or("", QueueName::as_str)).await?;
    let (queue, state, kind) = (filter.queue.clone(), filter.state, filter.kind.clone());
    let fields = JobQuery { queue, state, kind, ..JobQuery::default() };
    let asked = crate::api::jobs::search(&fields, filter.terms.as_deref().unwrap_or(""))?;
    let parse = |text: &str| Filter::parse(text).map_err(|e| Problem::invalid(format!("the filter: {e}")));
    let queues = dashboard.call(ops::ListQueues).await?;
    let mut counts = counts_of(&queues, filter.queue.as_ref());
    let recent_states = parse(RECENT)?.states().unwrap_or_default();
    // Until a job has run, the first tab lists the waiting jobs rather than nothing.
    let has_recent = !filter.is_search() && recent_states.iter().any(|state| counts.get(state) > Some(&0));
    let is_recent = has_recent && state.is_none();
    let listed = if is_recent { format!("{asked} {RECENT}") } else { asked.clone() };
    let parsed = parse(&listed)?;
    let states = parsed.states().unwrap_or_else(|| JobState::ALL.to_vec());
    let is_waiting = !is_recent && state.is_none_or(|state| !state.is_final() && state != JobState::Retrying);
    let found = if is_waiting && !filter.is_search() {
        in_order(dashboard, listed, filter.cursor.clone()).await?
    } else {
        let searched = queues
            .iter()
            .filter(|queue| parsed.required_ids().is_none() && parsed.may_take_queue(&queue.name));
        let jobs = searched.flat_map(|queue| states.iter().filter_map(|state| queue.counts.get(state))).sum();
        let (skip_temporary, within_ms) = (is_recent && filter.queue.is_none(), Some(scan::within_ms(jobs)));
        let query = SummaryQuery { filter: listed, cursor: filter.cursor.clone(), skip_temporary, within_ms };
        dashboard.call(query).await?
    };
    let matches = filter.is_search().then(|| found.counts.values().sum());
    if filter.is_search() {
        counts = found.counts;
    }
    Ok(JobListPage {
        lists_copies: false,
        tabs: tabs(&shell, &filter, &counts, has_recent),
        jobs: found.jobs.into_iter().map(|view| JobRow { view }).collect(),
        next: found.next,
        progress: scan::progress(&shell, &found.scan, matches),
        is_complete: found.scan.complete,
        queues: queues.iter().take(200).map(|queue| queue.name.as_str().to_owned()).collect(),
        typed: [
            filter.queue.as_ref().map_or("", QueueName::as_str).to_owned(),
            filter.kind.clone().unwrap_or_default(),
            filter.terms.clone().unwrap_or_default(),
        ],
        error: None,
        acts: acts_on(&states),
        // The recent jobs are too mixed a list for an action on all of them.
        asked: if is_recent { String::new() } else { asked },
        shell,
        filter,
    })
}

/// The operations that apply to at least one of the filter's states.
fn acts_on(states: &[JobState]) -> Vec<BulkAct> {
    BulkAct::ALL.into_iter().filter(|act| states.iter().any(|state| act.touches(*state))).collect()
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Jobs);
    let query = req.query_string();
    let page = match JobListFilter::of(query) {
        Ok(filter) => {
            // A person who loads the page expects a new search, whereas its live updates may reuse a result.
            if filter.is_search() {
                dashboard.inner.backend.expire_searches();
            }
            load(&dashboard, shell.clone(), filter).await
        }
        Err(problem) => Err(problem),
    };
    match page {
        Err(problem) if problem.status == StatusCode::UNPROCESSABLE_ENTITY && super::wants_html(&req) => {
            let all = load(&dashboard, shell, JobListFilter::default()).await?;
            super::send_with(&req, problem.status, &all.refused(query, problem))
        }
        page => super::send(&req, &page?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_list_filter_round_trips_through_its_url() {
        let filter = JobListFilter {
            queue: Some("mail.eu/high:1".parse().unwrap()),
            state: Some(JobState::Dead),
            kind: Some("a b&c=d%\"><img>".to_owned()),
            terms: Some("error:\"a & b\" age>10m".to_owned()),
            cursor: Some("x+/=".to_owned()),
        };
        let address = filter.address();
        let query = address.strip_prefix("/jobs?").unwrap();
        assert_eq!(JobListFilter::of(query).unwrap(), filter);
        assert_eq!(JobListFilter::of("queue=&state=&kind=").unwrap(), JobListFilter::default());
        assert!(JobListFilter::of("state=asleep").is_err());
        assert!(JobListFilter::of("filter=stat:dead").unwrap_err().detail.contains("did you mean \"state\""));
    }
}
