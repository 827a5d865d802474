//! Renders `/queues/{queue}`, which shows whether a queue keeps up, and its failures, groups, running jobs,
//! limits, settings and subscriptions.

mod length;
mod limits;
mod settings;

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use askama::Template;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobState;
use windlass_protocol::requests::{
    BindingView, JobPage, JobQuery, KindSeries, Percentiles, QueueStatus, SeriesQuery, SettingsReport, ops,
};

use self::length::LengthCard;
use self::limits::{GroupRow, LimitRow, group_rows, limit_rows};
use super::failures::{FailureTable, failed_jobs};
use super::parts::range;
use super::parts::row::JobRow;
use super::parts::strip::{Figure, figures};
use super::queues::QueueRow;
use crate::api::queues::find;
use crate::api::{jobs, path};
use crate::chart::{Chart, Panel};
use crate::forms::queue_limits::{LimitTarget, groups};
use crate::forms::retention;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Ask, Button, Html};
use crate::{Dashboard, format};

/// The maximum number of running jobs on this page. The job list shows all.
const RUNNING_SHOWN: u32 = 20;
/// The maximum number of rows in each of the tables for limits, groups and subscriptions.
const ROWS_MAX: usize = 100;
/// The maximum number of kinds, and of failures.
const TOP_SHOWN: usize = 10;
/// With fewer ready jobs, the time until the queue is empty is mostly noise.
const FORECAST_JOBS_MIN: u64 = 100;

#[derive(Template)]
#[template(path = "queue.html", blocks = ["head", "history", "kinds", "failures", "limits", "length", "running", "groups", "settings"])]
pub(crate) struct QueuePage {
    shell: PageLayout,
    queue: QueueRow,
    ranges: Html,
    /// When the queue will be empty, or how fast it grows.
    forecast: Option<String>,
    waits_because: Option<String>,
    figures: [Figure; 4],
    chart: Html,
    kinds: Vec<KindSeries>,
    table: FailureTable,
    limits: Vec<LimitRow>,
    limits_left_out: usize,
    length: LengthCard,
    running: Vec<JobRow>,
    groups: Vec<GroupRow>,
    /// How many groups have jobs.
    groups_count: u64,
    /// The payload path that determines a job's group, or empty if there is none.
    group_by: String,
    /// Name, value and source of each setting.
    settings: Vec<[String; 3]>,
    retention: Vec<retention::Input>,
    bindings: Vec<BindingView>,
    bindings_left_out: usize,
    /// The kind of the failure hook for each job kind that has one.
    hooks: std::collections::BTreeMap<String, String>,
}

super::fragments!(QueuePage:
    "queue-head" as_head, "history" as_history, "kinds" as_kinds, "failures" as_failures, "limits" as_limits, "length" as_length, "running" as_running,
    "groups" as_groups, "settings" as_settings);

impl QueuePage {
    /// Returns the URL of the form that adds limits for a job kind.
    fn new_kind(&self) -> String {
        LimitTarget::Kind(String::new()).address(&self.queue.view.name)
    }

    fn new_groups(&self) -> String {
        LimitTarget::Groups(String::new()).address(&self.queue.view.name)
    }

    fn remove_hook(&self, kind: &str) -> Html {
        let (lang, fields) = (self.shell.lang, &[("queue", self.queue.name()), ("kind", kind)]);
        let (text, confirm) = (lang.t("hooks.remove"), Some(Ask::new(lang, "hook_remove", fields)));
        Button {
            action: "hook:remove",
            fields,
            text,
            icon: "delete",
            slim: true,
            confirm,
            ..Button::default()
        }
        .html(&self.shell)
    }

    fn retention_question(&self) -> Ask {
        Ask::new(self.shell.lang, "retention_deletes", &[])
    }

    /// Formats the median and the 95th and 99th percentiles.
    fn times(&self, of: impl crate::ui::Value<Option<Percentiles>>) -> [String; 3] {
        let all = of.get().map_or([0; 3], |of| [of.p50_ms, of.p95_ms, of.p99_ms]);
        all.map(|ms| format::duration(self.shell.lang, ms))
    }

    fn failures_link(&self) -> String {
        range::carried(&self.shell, &format!("/failures?queue={}", format::encode(self.queue.name())))
    }

    fn groups_left_out(&self) -> u64 {
        self.groups_count.saturating_sub(self.groups.len() as u64)
    }
}

fn forecast(shell: &PageLayout, status: &QueueStatus) -> Option<String> {
    status.queue.counts.get(&JobState::Ready).filter(|ready| **ready >= FORECAST_JOBS_MIN)?;
    if let Some(ms) = status.empty_in_ms() {
        let unit = if ms < 60_000 { 1_000 } else { 60_000 };
        let wait = format::duration(shell.lang, ms.next_multiple_of(unit));
        return Some(shell.lang.fill("queues.empty_in", &[("wait", &wait)]));
    }
    let growth = status.growth_per_minute.filter(|growth| *growth >= 1.0)?;
    Some(shell.lang.fill("queues.grows", &[("n", &format::number(format::whole(growth)))]))
}

/// Fetches the queue's running jobs, longest-running first.
async fn running(dashboard: &Dashboard, queue: &QueueName) -> Result<Vec<JobRow>, Problem> {
    let fields =
        JobQuery { queue: Some(queue.clone()), state: Some(JobState::Running), ..JobQuery::default() };
    let search =
        ops::SearchJobs { filter: jobs::search(&fields, "")?, cursor: None, limit: Some(RUNNING_SHOWN) };
    let JobPage { jobs: found, .. } = dashboard.call(search).await?;
    Ok(found.into_iter().map(|view| JobRow { view }).collect())
}

pub(crate) async fn load(
    dashboard: &Dashboard,
    shell: PageLayout,
    name: &QueueName,
) -> Result<QueuePage, Problem> {
    // Look up the queue first, so that a queue which the caller may not see is reported as not found.
    let status = find(dashboard, name).await?;
    let query = SeriesQuery {
        queue: Some(name.clone()),
        range_ms: range::chosen(&shell)?,
        compare: true,
        ..SeriesQuery::default()
    };
    let series = dashboard.call(query).await?;
    let filter = format!("queue:{}", windlass_protocol::filter::quote(name.as_str()));
    let panels = &[(Panel::Throughput, 110), (Panel::Backlog, 58), (Panel::Wait, 58)];
    let SettingsReport { settings, limits: own, length, retention: kept } =
        dashboard.call(ops::GetQueueSettings { queue: name.clone() }).await?;
    let mut known = groups(dashboard, name).await?;
    let limits = limit_rows(&shell, name, &own, &known, ROWS_MAX);
    let mut groups = group_rows(&shell, name, std::mem::take(&mut known.groups));
    groups.truncate(ROWS_MAX);
    let routing = dashboard.call(ops::GetQueueRouting { queue: name.clone() }).await?;
    Ok(QueuePage {
        length: LengthCard::new(shell.lang, &length),
        retention: retention::inputs(shell.lang, &kept.retention),
        settings: settings::rows(shell.lang, &kept, &settings),
        hooks: settings.on_failure,
        bindings_left_out: routing.bindings.len().saturating_sub(ROWS_MAX),
        bindings: routing.bindings.into_iter().take(ROWS_MAX).collect(),
        ranges: range::picker(&shell, series.range_ms),
        forecast: forecast(&shell, &status),
        figures: figures(&shell, &[&status.queue], Some(&status.queue), &series),
        chart: Chart { lang: shell.lang, series: &series, panels, filter: &filter }.draw(),
        kinds: series.kinds.into_iter().take(TOP_SHOWN).collect(),
        table: FailureTable::load(dashboard, &shell, Some(name), failed_jobs([&status.queue]))
            .await
            .first(TOP_SHOWN),
        waits_because: status.waits_because,
        limits_left_out: 1 + known.kinds.len() + known.limits.len() - limits.len(),
        limits,
        running: running(dashboard, name).await?,
        groups_count: known.count.max(groups.len() as u64),
        groups,
        group_by: known.group_by.unwrap_or_default(),
        queue: QueueRow { view: status.queue, spark: Html(String::new()) },
        shell,
    })
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Queues);
    let name: QueueName = path(&req, "queue")?;
    let hides_data = shell.hides_data;
    match load(&dashboard, shell, &name).await {
        // Bindings and alerts name a stream as they name a queue.
        Err(problem) if problem.status == StatusCode::NOT_FOUND => {
            if hides_data {
                // The page of a stream shows its messages, so support gets the list.
                let exists = dashboard.call(ops::ListStreams).await?.iter().any(|it| it.name == name);
                return if exists { Ok(super::redirect("/streams")) } else { Err(problem) };
            }
            let stream = dashboard.call(ops::GetStream { stream: name }).await.or(Err(problem))?;
            Ok(super::redirect(&super::streams::address(&stream)))
        }
        page => super::send(&req, &page?),
    }
}
