//! Builds the four figures above a chart: waiting jobs, the oldest wait, throughput and the share of
//! failures.

use windlass_protocol::job::JobState;
use windlass_protocol::requests::{QueueView, SeriesPoint, SeriesView};

use super::range;
use crate::chart;
use crate::format::{self, encode, float};
use crate::layout::PageLayout;
use crate::ui::{self, Html};

/// The maximum number of values in a figure's sparkline.
const SPARK_VALUES_MAX: usize = 30;
/// Smaller changes against the period before are not shown, in percent.
const CHANGE_PERCENT_MIN: f64 = 5.0;
/// Below this many jobs per second, their number says more than their rate.
const RATE_SHOWN_MIN: f64 = 1.0;

/// A number with its label and its trend.
pub(crate) struct Figure {
    pub(crate) href: String,
    pub(crate) name: String,
    pub(crate) value: Html,
    /// The change against the period before; may be empty.
    pub(crate) change: Html,
    pub(crate) note: Html,
    pub(crate) spark: Html,
}

/// What a figure measures.
#[derive(Clone, Copy)]
struct Measure {
    class: &'static str,
    value: fn(&SeriesPoint) -> f64,
    /// Whether less is better. More throughput is neither good nor bad.
    is_cost: bool,
}

const WAITING: Measure = Measure { class: "waiting", value: |point| float(point.ready), is_cost: true };
const OLDEST: Measure = Measure { class: "p95", value: |point| float(point.oldest_wait_ms), is_cost: true };
const DONE: Measure = Measure { class: "done", value: |point| point.rate(point.succeeded), is_cost: false };
const FAILED: Measure =
    Measure { class: "failed", value: |point| point.failed_share().unwrap_or(0.0), is_cost: true };

impl Measure {
    fn spark(self, series: &SeriesView) -> Html {
        let parts = series.points.chunks(series.points.len().div_ceil(SPARK_VALUES_MAX).max(1));
        chart::curve(
            self.class,
            &parts.map(|points| (self.value)(&chart::combined(points))).collect::<Vec<_>>(),
        )
    }

    fn change(self, shell: &PageLayout, series: &SeriesView) -> Html {
        let before = series.previous.as_ref().map_or(0.0, self.value);
        let percent = ((self.value)(&series.total) / before - 1.0) * 100.0;
        if !percent.is_finite() || percent.abs() < CHANGE_PERCENT_MIN {
            return Html(String::new());
        }
        let (sign, class) = match (percent > 0.0, self.is_cost) {
            (true, true) => ('+', " worse"),
            (false, true) => ('−', " better"),
            (rises, false) => (if rises { '+' } else { '−' }, ""),
        };
        let amount = match percent {
            200.0.. => format!("×{}", format::short(shell.lang, (percent / 100.0 + 1.0).round())),
            _ => format!("{sign}{:.0} %", percent.abs()),
        };
        let against = shell.lang.fill("tile.against", &[("range", &range::name(shell, series.range_ms))]);
        Html(format!(
            "<span class=\"change{class}\" title=\"{against}\">{amount}<span class=\"sr\"> {against}</span></span>"
        ))
    }
}

/// Returns the figures of these queues. If `only` is set, the links lead to the jobs of that queue.
pub(in crate::pages) fn figures(
    shell: &PageLayout,
    queues: &[&QueueView],
    only: Option<&QueueView>,
    series: &SeriesView,
) -> [Figure; 4] {
    let lang = shell.lang;
    let count = |state| queues.iter().filter_map(|queue| queue.counts.get(&state)).sum::<u64>();
    let of_queue = only.map(|queue| format!("queue={}", encode(queue.name.as_str())));
    let jobs = |state: &str| {
        format!("/jobs?{}state={state}", of_queue.as_ref().map_or(String::new(), |queue| format!("{queue}&")))
    };
    let failures =
        of_queue.as_ref().map_or_else(|| "/failures".to_owned(), |queue| format!("/failures?{queue}"));
    let figure = |measure: Measure, key, href, value: String, note| Figure {
        href,
        name: lang.fill(key, &[("range", &range::name(shell, series.range_ms))]),
        value: small_units(&value),
        change: measure.change(shell, series),
        note,
        spark: measure.spark(series),
    };
    let text = |key, values: &[(&str, &str)]| Html(lang.fill(key, values));
    let (running, later) = (count(JobState::Running), count(JobState::Scheduled) + count(JobState::Retrying));
    let busy = text(
        "tile.running_later",
        &[("running", &format::number(running)), ("later", &format::number(later))],
    );
    let oldest =
        queues.iter().max_by_key(|queue| queue.oldest_wait_ms).filter(|queue| queue.oldest_wait_ms > 0);
    let (oldest_link, oldest_note) = match (oldest, only) {
        (Some(queue), None) => {
            (range::carried(shell, &format::queue_address(&queue.name)), ui::name(queue.name.as_str()))
        }
        _ => {
            let median = series.total.wait.map(|wait| format::duration(lang, wait.p50_ms));
            (
                jobs("ready"),
                median.map_or(Html(String::new()), |wait| text("tile.median", &[("wait", &wait)])),
            )
        }
    };
    let oldest_wait = format::duration(lang, oldest.map_or(0, |queue| queue.oldest_wait_ms));
    let total = &series.total;
    let (done, arriving) = if total.rate(total.succeeded.max(total.enqueued)) < RATE_SHOWN_MIN {
        (format::number(total.succeeded), text("tile.arrived", &[("n", &format::number(total.enqueued))]))
    } else {
        let done = format!("{} {}", format::rate(total.rate(total.succeeded)), lang.t("unit.per_s"));
        (done, text("tile.arriving", &[("n", &format::rate(total.rate(total.enqueued)))]))
    };
    let dead = match count(JobState::Dead) {
        0 => text("tile.dead", &[("n", "0")]),
        dead => Html(format!("<b class=\"dead\">{}</b>", text("tile.dead", &[("n", &format::number(dead))]))),
    };
    [
        figure(WAITING, "tile.waiting", jobs("ready"), format::number(count(JobState::Ready)), busy),
        figure(OLDEST, "tile.oldest", oldest_link, oldest_wait, oldest_note),
        figure(DONE, "tile.done_in", jobs("succeeded"), done, arriving),
        figure(
            FAILED,
            "tile.failed_in",
            range::carried(shell, &failures),
            format::share(total.failed_share()),
            dead,
        ),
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
