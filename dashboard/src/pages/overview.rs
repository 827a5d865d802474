//! Renders the overview at `/`, which shows throughput, backlog and warnings.

use actix_web::HttpRequest;
use askama::Template;
use windlass_core::job::JobState;
use windlass_core::requests::{OutboxView, Overview, Request};

use super::queues::{QueueRow, busiest, rows};
use crate::chart::{self, Chart};
use crate::i18n::recognize;
use crate::layout::{NavItem, PageLayout};
use crate::problem::{HttpResult, Problem};
use crate::ui::Html;
use crate::{Dashboard, format, ui};

/// The maximum number of queues on the overview. The queues page lists more.
const QUEUES_SHOWN: usize = 10;

/// A number with its label.
pub(crate) struct Tile {
    pub(crate) href: String,
    pub(crate) text: &'static str,
    pub(crate) value: Html,
    /// The CSS class of the job state that colours the tile, or empty.
    pub(crate) class: &'static str,
}

#[derive(Template)]
#[template(path = "overview.html", blocks = ["problems", "tiles", "chart", "queues", "outboxes", "node"])]
pub(crate) struct Page {
    shell: PageLayout,
    overview: Box<Overview>,
    /// Each warning, with the URL of the page that explains it.
    problems: Vec<(String, Option<String>)>,
    tiles: [Tile; 7],
    chart: Chart,
    queues: Vec<QueueRow>,
    queues_left_out: usize,
    outboxes: Vec<OutboxView>,
}

super::fragments!(Page: "problems" as_problems, "tiles" as_tiles, "chart" as_chart, "queues" as_queues, "outboxes" as_outboxes, "node" as_node);

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<Page, Problem> {
    let overview: Box<Overview> = dashboard.ask(Request::GetOverview).await?;
    let all = rows(dashboard.ask(Request::ListQueues).await?);
    let queues_left_out = all.len().saturating_sub(QUEUES_SHOWN);
    let chart = chart::draw(shell.lang, &overview.history, overview.history_step_ms);
    let tiles = tiles(&shell, &overview);
    let problems = overview.problems.iter().map(|text| (text.clone(), link_of(text, &all))).collect();
    let outboxes = crate::api::outboxes::visible(dashboard).await?;
    let queues = busiest(all, QUEUES_SHOWN);
    Ok(Page { problems, tiles, chart, queues, queues_left_out, outboxes, overview, shell })
}

/// Returns the URL of the page for the queue or schedule that a warning is about. Warnings about the node
/// itself have none.
fn link_of(warning: &str, queues: &[QueueRow]) -> Option<String> {
    let (key, values) = recognize(warning)?;
    if let Some((_, name)) = values.iter().find(|(placeholder, _)| *placeholder == "queue") {
        let queue = queues.iter().find(|queue| queue.name() == *name);
        return Some(queue.map_or_else(|| "/queues".to_owned(), QueueRow::page));
    }
    match key {
        "said.more_queues" => Some("/queues".to_owned()),
        key if key.contains("schedule") => Some("/schedules".to_owned()),
        _ => None,
    }
}

impl Page {
    fn outbox_state(&self, outbox: &OutboxView) -> Html {
        let (class, key) = match (outbox.connected, &outbox.error) {
            (true, _) => ("succeeded", "outboxes.connected"),
            (false, Some(_)) => ("dead", "outboxes.failing"),
            (false, None) => ("scheduled", "outboxes.connecting"),
        };
        ui::label(class, self.shell.lang.t(key))
    }
}

fn tiles(shell: &PageLayout, overview: &Overview) -> [Tile; 7] {
    let lang = shell.lang;
    let count = |state: JobState| format::number(overview.counts.get(&state).copied().unwrap_or(0));
    let rate = |per_second: f64| format!("{} {}", format::rate(per_second), lang.t("unit.per_s"));
    let tile = |href: &str, text, value: String, class| Tile {
        href: href.to_owned(),
        text,
        value: small_units(&value),
        class,
    };
    let failing = if overview.fail_rate >= 0.005 { "retrying" } else { "" };
    let dead = if overview.counts.get(&JobState::Dead).is_some_and(|n| *n > 0) { "dead" } else { "" };
    [
        tile("/queues", lang.t("tile.enqueued"), rate(overview.enqueue_rate), ""),
        tile("/jobs?state=succeeded", lang.t("tile.done"), rate(overview.done_rate), ""),
        tile("/jobs?state=retrying", lang.t("tile.failed"), rate(overview.fail_rate), failing),
        tile("/jobs?state=running", lang.t("state.running"), count(JobState::Running), ""),
        tile("/queues", lang.t("tile.oldest"), format::duration(lang, overview.oldest_wait_ms), ""),
        tile("/jobs?state=scheduled", lang.t("state.scheduled"), count(JobState::Scheduled), ""),
        tile("/jobs?state=dead", lang.t("state.dead"), count(JobState::Dead), dead),
    ]
}

/// Renders a value such as `3 min 05 s` with its units in a smaller font.
pub(super) fn small_units(value: &str) -> Html {
    let part = |part: &str| {
        if part.starts_with(|c: char| c.is_ascii_digit()) {
            part.to_owned()
        } else {
            format!("<small>{}</small>", ui::esc(part))
        }
    };
    Html(value.split(' ').map(part).collect::<Vec<_>>().join(" "))
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Overview);
    super::send(&req, &load(&dashboard, shell).await?)
}
