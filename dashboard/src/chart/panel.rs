//! Draws one panel of a chart: its grid, and its columns, area or lines.

use std::fmt::Write as _;

use windlass_protocol::requests::{SeriesPoint, SeriesView};

use super::axis;
use crate::format::{self, float};
use crate::i18n::Lang;

/// The space above a panel's highest grid line, in pixels.
const GAP_PX: u32 = 14;
/// A panel of at least this height has a grid line in the middle too.
const TALL_PX: u32 = 100;
/// The minimum height of a column that is not zero, in pixels, so that a single failure is visible.
const COLUMN_PX_MIN: f64 = 1.5;

/// The part of a chart that has one value axis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Panel {
    /// Stacked columns of the succeeded and the failed attempts per second.
    Throughput,
    /// Columns of the failed attempts per minute.
    Failures,
    /// An area for the number of ready jobs.
    Backlog,
    /// Lines for the median and the 95th percentile of the wait.
    Wait,
}

#[derive(Clone, Copy)]
enum Unit {
    PerSecond,
    PerMinute,
    Jobs,
    Milliseconds,
}

/// One series of values in a panel.
pub(super) struct Line {
    pub(super) class: &'static str,
    /// The translation key of its name.
    pub(super) key: &'static str,
    unit: Unit,
    value: fn(&SeriesPoint) -> Option<f64>,
}

const DONE: Line = Line {
    class: "done",
    key: "tile.done",
    unit: Unit::PerSecond,
    value: |point| Some(point.rate(point.succeeded)),
};
const FAILED: Line = Line {
    class: "failed",
    key: "tile.failed",
    unit: Unit::PerSecond,
    value: |point| Some(point.rate(point.failed)),
};
const FAILED_PER_MINUTE: Line =
    Line { unit: Unit::PerMinute, value: |point| Some(point.rate(point.failed) * 60.0), ..FAILED };
const WAITING: Line =
    Line { class: "waiting", key: "tile.waiting", unit: Unit::Jobs, value: |point| Some(float(point.ready)) };
const WAIT_P95: Line = Line {
    class: "p95",
    key: "chart.wait_high",
    unit: Unit::Milliseconds,
    value: |point| point.wait.map(|wait| float(wait.p95_ms)),
};
const WAIT_P50: Line = Line {
    class: "p50",
    key: "chart.wait_median",
    value: |point| point.wait.map(|wait| float(wait.p50_ms)),
    ..WAIT_P95
};

impl Unit {
    fn text(self, lang: Lang, value: f64, number: impl Fn(f64) -> String) -> String {
        match self {
            Unit::PerSecond => format!("{}{}", number(value), lang.t("unit.per_s")),
            Unit::PerMinute => format!("{}{}", number(value), lang.t("unit.per_min")),
            Unit::Jobs => number(value),
            Unit::Milliseconds => format::duration(lang, format::whole(value)),
        }
    }
}

impl Line {
    /// Formats the line's value at a point.
    pub(super) fn text(&self, lang: Lang, point: &SeriesPoint) -> String {
        (self.value)(point).map_or_else(|| "–".to_owned(), |value| self.unit.text(lang, value, format::rate))
    }

    /// Returns the runs of adjacent steps that have a value, as pairs of step and value.
    fn runs(&self, series: &SeriesView) -> Vec<Vec<(f64, f64)>> {
        let step = |point: &SeriesPoint| point.at.since_ms(series.from) / series.step_ms.max(1);
        let values: Vec<_> =
            series.points.iter().filter_map(|point| Some((step(point), (self.value)(point)?))).collect();
        let runs = values.chunk_by(|(one, _), (next, _)| one + 1 == *next);
        runs.map(|run| run.iter().map(|(step, value)| (float(*step), *value)).collect()).collect()
    }
}

impl Panel {
    pub(super) fn lines(self) -> &'static [Line] {
        match self {
            Panel::Throughput => &[DONE, FAILED],
            Panel::Failures => &[FAILED_PER_MINUTE],
            Panel::Backlog => &[WAITING],
            Panel::Wait => &[WAIT_P50, WAIT_P95],
        }
    }

    /// Returns the value at the top of the panel.
    fn top_value(self, series: &SeriesView) -> f64 {
        let values = |point| self.lines().iter().filter_map(move |line| (line.value)(point));
        let highest = |combine: fn(f64, f64) -> f64| {
            series.points.iter().map(|point| values(point).fold(0.0, combine)).fold(0.0, f64::max)
        };
        match self {
            Panel::Wait => axis::round_duration(highest(f64::max)),
            _ => axis::round_top(highest(|sum, value| sum + value)),
        }
    }

    /// Draws the panel into the `height` pixels below `top`.
    pub(super) fn draw(self, out: &mut String, lang: Lang, series: &SeriesView, top: u32, height: u32) {
        let (top_value, is_tall) = (self.top_value(series), height >= TALL_PX);
        let (top, height) = (top + GAP_PX, height - GAP_PX);
        for halves in (0..=2u32).filter(|halves| *halves != 1 || is_tall) {
            let (y, class) = (top + height - height * halves / 2, if halves == 0 { "base" } else { "grid" });
            let _ = write!(out, "<line class=\"{class}\" x2=\"100%\" y1=\"{y}.5\" y2=\"{y}.5\"/>");
            if halves > 0 {
                let label = self.lines()[0]
                    .unit
                    .text(lang, top_value * f64::from(halves) / 2.0, |n| format::short(lang, n));
                let _ = write!(
                    out,
                    "<text class=\"tick\" x=\"-8\" y=\"{}\" text-anchor=\"end\">{label}</text>",
                    y + 4
                );
            }
        }
        let steps = (series.range_ms / series.step_ms.max(1)).max(1);
        // The shapes have one unit for each step, and grow upwards from 0.
        let _ = write!(
            out,
            "<svg y=\"{top}\" width=\"100%\" height=\"{height}\" viewBox=\"0 -{height} {steps} {height}\" \
             preserveAspectRatio=\"none\">"
        );
        let scale = f64::from(height) / top_value;
        match self {
            Panel::Throughput | Panel::Failures => self.columns(out, series, scale),
            Panel::Backlog | Panel::Wait => {
                self.lines().iter().for_each(|line| self.curve(out, line, series, scale));
            }
        }
        out.push_str("</svg>");
    }

    fn columns(self, out: &mut String, series: &SeriesView, scale: f64) {
        let mut below = vec![0.0; series.points.len()];
        for line in self.lines() {
            let _ = write!(out, "<path class=\"column {}\" d=\"", line.class);
            for ((step, value), below) in line.runs(series).concat().into_iter().zip(&mut below) {
                if value > 0.0 {
                    let height = (value * scale).max(COLUMN_PX_MIN);
                    let _ = write!(out, "M{:.2} -{below:.1}v-{height:.1}h.76v{height:.1}z", step + 0.12);
                    *below += height;
                }
            }
            out.push_str("\"/>");
        }
    }

    fn curve(self, out: &mut String, line: &Line, series: &SeriesView, scale: f64) {
        let (mut stroke, mut area) = (String::new(), String::new());
        for run in line.runs(series) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
            // Extend the run to the edges of its steps, so that a single step is visible too.
            let middles = run.iter().map(|(step, value)| (step + 0.5, *value));
            let corners = [*first].into_iter().chain(middles).chain([(last.0 + 1.0, last.1)]);
            let corners: Vec<_> = corners.map(|(x, value)| format!("{x} -{:.1}", value * scale)).collect();
            let _ = write!(stroke, "M{}", corners.join("L"));
            let _ = write!(area, "M{}V0H{}z", corners.join("L"), first.0);
        }
        if self == Panel::Backlog {
            let _ = write!(out, "<path class=\"area {}\" d=\"{area}\"/>", line.class);
        }
        let _ = write!(out, "<path class=\"line {}\" d=\"{stroke}\"/>", line.class);
    }
}
