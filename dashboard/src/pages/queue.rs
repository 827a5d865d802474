//! Renders `/queues/{queue}`, which shows a queue's running jobs, limits, settings and subscriptions.

use actix_web::HttpRequest;
use askama::Template;
use windlass_core::id::QueueName;
use windlass_core::job::JobState;
use windlass_core::requests::{
    BindingView, JobPage, JobQuery, JobSearch, LengthView, QueueEvents, QueueLimitsView, QueueRoutingView,
    Request, RetentionView,
};

use super::limits::{GroupRow, LimitRow, group_rows, limit_rows};
use super::overview::{Tile, small_units};
use super::queue_length::LengthCard;
use super::queue_settings;
use super::queues::QueueRow;
use super::row::JobRow;
use crate::api::queues::find;
use crate::api::{jobs, path};
use crate::forms::queue_limits::{LimitTarget, groups};
use crate::forms::retention;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::Ask;
use crate::{Dashboard, format};

/// The maximum number of running jobs on this page. The job list shows all.
const RUNNING_SHOWN: u32 = 20;
/// The maximum number of rows in each of the tables for limits, groups and subscriptions.
const ROWS_MAX: usize = 100;

#[derive(Template)]
#[template(path = "queue.html", blocks = ["head", "tiles", "limits", "length", "running", "groups", "settings"])]
pub(crate) struct Page {
    shell: PageLayout,
    queue: QueueRow,
    tiles: [Tile; 7],
    limits: Vec<LimitRow>,
    limits_left_out: usize,
    length: LengthCard,
    running: Vec<JobRow>,
    groups: Vec<GroupRow>,
    /// How many groups have jobs.
    groups_count: u64,
    /// The payload path that determines a job's group, or empty if there is none.
    group_by: String,
    /// Name and value of each setting.
    settings: Vec<(&'static str, String)>,
    retention: Vec<retention::Input>,
    bindings: Vec<BindingView>,
    bindings_left_out: usize,
}

super::fragments!(Page:
    "queue-head" as_head, "tiles" as_tiles, "limits" as_limits, "length" as_length, "running" as_running,
    "groups" as_groups, "settings" as_settings);

impl Page {
    /// Returns the URL of the form that adds limits for a job kind.
    fn new_kind(&self) -> String {
        LimitTarget::Kind(String::new()).address(&self.queue.view.name)
    }

    fn new_groups(&self) -> String {
        LimitTarget::Groups(String::new()).address(&self.queue.view.name)
    }

    fn retention_question(&self) -> Ask {
        Ask::new(self.shell.lang, "retention_deletes", &[])
    }

    fn groups_left_out(&self) -> u64 {
        self.groups_count.saturating_sub(self.groups.len() as u64)
    }
}

fn tiles(shell: &PageLayout, queue: &QueueRow) -> [Tile; 7] {
    let lang = shell.lang;
    let tile = |state, text, value: &str, class| {
        let href = queue.jobs(state);
        Tile { href, text, value: small_units(value), class }
    };
    let rate = |rate: f64| format!("{} {}", format::rate(rate), lang.t("unit.per_s"));
    let dead = if queue.has_dead() { "dead" } else { "" };
    [
        tile("ready", lang.t("state.ready"), &queue.ready(), ""),
        tile("ready", lang.t("tile.oldest"), &queue.oldest(shell), ""),
        tile("running", lang.t("state.running"), &queue.running(), ""),
        tile("scheduled", lang.t("queues.later"), &queue.later(), ""),
        tile("dead", lang.t("state.dead"), &queue.dead(), dead),
        tile("", lang.t("tile.enqueued"), &rate(queue.view.enqueue_rate), ""),
        tile("succeeded", lang.t("tile.done"), &rate(queue.view.done_rate), ""),
    ]
}

/// Fetches the queue's running jobs, longest-running first.
async fn running(dashboard: &Dashboard, queue: &QueueName) -> Result<Vec<JobRow>, Problem> {
    let fields =
        JobQuery { queue: Some(queue.clone()), state: Some(JobState::Running), ..JobQuery::default() };
    let search = JobSearch { filter: jobs::search(&fields, "")?, cursor: None, limit: Some(RUNNING_SHOWN) };
    let JobPage { jobs: found, .. } = dashboard.ask(Request::SearchJobs(search)).await?;
    Ok(found.into_iter().map(|view| JobRow { view }).collect())
}

pub(crate) async fn load(
    dashboard: &Dashboard,
    shell: PageLayout,
    name: &QueueName,
) -> Result<Page, Problem> {
    // Look up the queue first, so that a queue which the caller may not see is reported as not found.
    let queue = QueueRow { view: find(dashboard, name).await? };
    let own: QueueLimitsView = dashboard.ask(Request::GetQueueLimits { queue: name.clone() }).await?;
    let mut known = groups(dashboard, name).await?;
    let limits = limit_rows(&shell, name, &own, &known, ROWS_MAX);
    let mut groups = group_rows(&shell, name, std::mem::take(&mut known.groups));
    groups.truncate(ROWS_MAX);
    let routing: Box<QueueRoutingView> =
        dashboard.ask(Request::GetQueueRouting { queue: name.clone() }).await?;
    let events: QueueEvents = dashboard.ask(Request::GetQueueEvents { queue: name.clone() }).await?;
    let length: LengthView = dashboard.ask(Request::GetQueueLength { queue: name.clone() }).await?;
    let kept: Box<RetentionView> = dashboard.ask(Request::GetRetention { queue: name.clone() }).await?;
    Ok(Page {
        length: LengthCard::new(shell.lang, &length),
        retention: retention::inputs(shell.lang, &kept.retention),
        settings: queue_settings::rows(shell.lang, &kept, &routing, &events),
        bindings_left_out: routing.bindings.len().saturating_sub(ROWS_MAX),
        bindings: routing.bindings.into_iter().take(ROWS_MAX).collect(),
        tiles: tiles(&shell, &queue),
        limits_left_out: 1 + known.kinds.len() + known.limits.len() - limits.len(),
        limits,
        running: running(dashboard, name).await?,
        groups_count: known.count.max(groups.len() as u64),
        groups,
        group_by: known.group_by.unwrap_or_default(),
        queue,
        shell,
    })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Queues);
    super::send(&req, &load(&dashboard, shell, &path(&req, "queue")?).await?)
}
