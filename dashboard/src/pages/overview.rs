//! Renders the overview at `/`: what needs attention, whether it is getting better, and where to look.

use actix_web::HttpRequest;
use askama::Template;
use windlass_protocol::access::Operation;
use windlass_protocol::alert::{KeyedAlert, is_of_whole_server};
use windlass_protocol::requests::{AlertCode, OutboxView, SeriesQuery, Usage, ops};

use super::failures::FailureTable;
use super::parts::range;
use super::parts::strip::{Figure, figures};
use super::queues::{self, QueueRow};
use crate::chart::{Chart, Panel};
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::{Button, Html};
use crate::{Dashboard, format, ui};

/// The number of queues on the overview. More would not fit on the first screen.
const QUEUES_SHOWN: usize = 6;
/// The number of failures on the overview.
const FAILURES_SHOWN: usize = 4;
/// The number of alerts that are shown without a click, unless more codes have an alert.
const ALERTS_SHOWN: usize = 2;

/// The hours for which an alert can be silenced. The first is preselected.
const SILENCE_HOURS: [u64; 4] = [1, 4, 24, 7 * 24];

/// An alert with the way to resolve it.
struct AlertRow {
    alert: KeyedAlert,
    may_silence: bool,
    href: String,
    /// The translation key of the link's label.
    key: &'static str,
}

/// Returns the path of the page that explains an alert, and the translation key of the link's label.
fn link_of(alert: &KeyedAlert) -> (String, &'static str) {
    let subject = alert.key.split_once(':').unwrap_or_default().1;
    match (&alert.queue, alert.job, alert.failure, alert.known_code()) {
        (Some(queue), Some(job), ..) => (format::job_address(queue, &job), "overview.open_job"),
        (_, _, Some(id), _) => (format!("/failures/{id}"), "overview.open_failure"),
        (Some(queue), ..) => (format::queue_address(queue), "overview.open_queue"),
        (.., AlertCode::Schedule) if !subject.is_empty() => (format::schedule_address(subject), "runs.title"),
        (.., AlertCode::Schedule) => ("/schedules".to_owned(), "nav.schedules"),
        (.., AlertCode::Unrouted) => ("/exchanges".to_owned(), "nav.exchanges"),
        (.., AlertCode::Stream) => ("/streams".to_owned(), "nav.streams"),
        (.., AlertCode::Workflow) => ("/workflows".to_owned(), "nav.workflows"),
        (.., AlertCode::Server) => ("/cluster".to_owned(), "nav.cluster"),
        _ => ("/queues".to_owned(), "nav.queues"),
    }
}

/// Returns the path of the page that explains an alert.
pub fn alert_address(alert: &KeyedAlert) -> String {
    link_of(alert).0
}

impl AlertRow {
    fn new(shell: &PageLayout, alert: KeyedAlert, is_confined: bool) -> AlertRow {
        let is_reserved = is_confined && shell.namespace.is_default() && is_of_whole_server(&alert.key);
        let is_silenceable = !is_reserved && !alert.key.ends_with(':');
        let may_silence = is_silenceable && !shell.read_only && shell.may(Operation::SilenceAlert);
        let (href, key) = link_of(&alert);
        let has_range = alert.queue.is_some() && alert.job.is_none();
        AlertRow {
            href: if has_range { range::carried(shell, &href) } else { href },
            alert,
            key,
            may_silence,
        }
    }

    fn resume(&self, shell: &PageLayout) -> Html {
        let Some(queue) = self.alert.queue.as_ref().filter(|_| self.alert.known_code() == AlertCode::Paused)
        else {
            return Html(String::new());
        };
        let (fields, text) = ([("queue", queue.as_str())], shell.lang.t("action.resume"));
        Button {
            action: "queue:resume",
            fields: &fields,
            text,
            icon: "resume",
            class: "small",
            ..Button::default()
        }
        .html(shell)
    }
}

#[derive(Template)]
#[template(path = "overview.html", blocks = ["backup", "range", "problems", "history", "queues", "failures", "outboxes"])]
pub(crate) struct OverviewPage {
    shell: PageLayout,
    ranges: Html,
    alerts: Vec<AlertRow>,
    more_alerts: Vec<AlertRow>,
    silences: std::collections::BTreeMap<String, windlass_protocol::time::Timestamp>,
    figures: [Figure; 4],
    chart: Html,
    queues: Vec<QueueRow>,
    queue_count: u64,
    table: FailureTable,
    outboxes: Vec<OutboxView>,
    usage: Usage,
    backups: crate::BackupFigures,
}

super::fragments!(OverviewPage:
    "backup" as_backup, "range" as_range, "problems" as_problems, "history" as_history, "queues" as_queues, "failures" as_failures,
    "outboxes" as_outboxes);

/// Divides the alerts, which are sorted by urgency, into the shown and the folded ones. The first of each
/// code is shown, so that many alerts of one code do not hide another kind of problem.
fn fold(alerts: Vec<KeyedAlert>) -> [Vec<KeyedAlert>; 2] {
    let mut room = ALERTS_SHOWN.saturating_sub(alerts.chunk_by(|one, next| one.code == next.code).count());
    let [mut shown, mut folded] = [const { Vec::<KeyedAlert>::new() }; 2];
    for alert in alerts {
        let is_first = shown.last().is_none_or(|last| last.code != alert.code);
        if is_first || room > 0 {
            room -= usize::from(!is_first);
            shown.push(alert);
        } else {
            folded.push(alert);
        }
    }
    [shown, folded]
}

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<OverviewPage, Problem> {
    let query = SeriesQuery { range_ms: range::chosen(&shell)?, compare: true, ..SeriesQuery::default() };
    let (mut all, series, mut status, outboxes) = tokio::try_join!(
        dashboard.call(ops::ListQueues),
        dashboard.call(query),
        dashboard.call(ops::GetAlerts { brief: false }),
        crate::api::outboxes::visible(dashboard),
    )?;
    let figures = figures(&shell, &all.iter().collect::<Vec<_>>(), None, &series);
    let table = FailureTable::load(dashboard, &shell, None, super::failures::failed_jobs(&all))
        .await
        .first(FAILURES_SHOWN);
    let queue_count = all.len() as u64;
    queues::take_temporary(dashboard, &mut all);
    all.sort_by_key(|queue| std::cmp::Reverse((queues::urgency(queue), queue.enqueued_total)));
    all.truncate(QUEUES_SHOWN);
    status.alerts.retain(|alert| alert.silenced_until.is_none());
    let is_confined = dashboard.inner.backend.is_confined(dashboard.known()?);
    let rows = |alerts: Vec<_>| alerts.into_iter().map(|it| AlertRow::new(&shell, it, is_confined)).collect();
    let [alerts, more_alerts] = fold(status.alerts).map(rows);
    let panels = &[(Panel::Throughput, 132), (Panel::Backlog, 58)];
    Ok(OverviewPage {
        ranges: range::picker(&shell, series.range_ms),
        silences: status.rules.silences,
        more_alerts,
        alerts,
        figures,
        chart: Chart { lang: shell.lang, series: &series, panels, filter: "" }.draw(),
        queues: queues::rows(all, &series),
        queue_count,
        table,
        outboxes,
        backups: super::cluster::backups(dashboard, &shell),
        usage: dashboard.call(ops::GetUsage).await?,
        shell,
    })
}

impl OverviewPage {
    fn end_silence(&self, key: &str) -> Html {
        let (fields, text) = ([("name", key)], self.shell.lang.t("overview.unsilence"));
        Button {
            action: "alert:unsilence",
            fields: &fields,
            text,
            icon: "resume",
            class: "small",
            ..Button::default()
        }
        .html(&self.shell)
    }

    /// Returns the line with the size of the namespace, its quota and the free space.
    fn space(&self) -> String {
        let (lang, size) = (self.shell.lang, format::bytes(self.usage.bytes));
        let stored = match self.usage.max_bytes {
            Some(max) => lang.fill("overview.stored_of", &[("size", &size), ("max", &format::bytes(max))]),
            None => lang.fill("overview.stored", &[("size", &size)]),
        };
        let Some(disk) = self.usage.disk else { return stored };
        format!("{stored} · {}", lang.fill("overview.free", &[("size", &format::bytes(disk.free_bytes))]))
    }

    fn failures_link(&self) -> String {
        range::carried(&self.shell, "/failures")
    }

    fn outbox_state(&self, outbox: &OutboxView) -> Html {
        let (class, key) = match (outbox.connected, &outbox.error) {
            (true, _) => ("succeeded", "outboxes.connected"),
            (false, Some(_)) => ("dead", "outboxes.failing"),
            (false, None) => ("scheduled", "outboxes.connecting"),
        };
        ui::label(class, self.shell.lang.t(key))
    }
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Overview);
    super::send(&req, &load(&dashboard, shell).await?)
}
