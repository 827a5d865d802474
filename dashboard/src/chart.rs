//! Draws the history as SVG, so that it works without scripts. CSS classes adapt it to the theme.
//!
//! Horizontal positions are percentages and vertical ones are pixels, so a chart fills any width without
//! scaling its text.

mod axis;
mod budget;
mod panel;
mod sparkline;

use std::fmt::Write as _;

use windlass_protocol::requests::{SeriesPoint, SeriesView};
use windlass_protocol::shown::shown;

pub(crate) use budget::budget_use;
pub(crate) use panel::Panel;
pub(crate) use sparkline::{bars, curve};

use crate::format::encode;
use crate::i18n::Lang;
use crate::ui::{self, Html, esc};

/// The height above the first panel, for the labels of annotations.
const TOP_PX: u32 = 16;
/// The height below the last panel, for the times.
const BOTTOM_PX: u32 = 22;
/// The maximum number of rows in the table that has the chart's data.
const TABLE_ROWS_MAX: usize = 12;
/// The minimum distance between two labelled annotations, in percent of the width.
const LABEL_DISTANCE_MIN: f64 = 14.0;
/// Up to this position, in percent of the width, a label is to the right of its line instead of the left.
const LEFT_EDGE: f64 = 6.0;
/// The maximum length of an annotation's label in characters. The tooltip has the whole text.
const LABEL_CHARS_MAX: usize = 20;

/// A chart of panels that share one time axis.
pub(crate) struct Chart<'a> {
    pub(crate) lang: Lang,
    pub(crate) series: &'a SeriesView,
    /// Each panel with its height in pixels.
    pub(crate) panels: &'a [(Panel, u32)],
    /// The filter for the charted jobs. Each column links to those that ended in its interval.
    pub(crate) filter: &'a str,
}

impl Chart<'_> {
    /// Renders the chart with its legend, and a table with the same data for those who cannot see it.
    pub(crate) fn draw(&self) -> Html {
        let bottom = TOP_PX + self.panels.iter().map(|(_, height)| height).sum::<u32>();
        let mut out = format!(
            "<div class=\"plot\"><svg class=\"chart\" width=\"100%\" height=\"{}\" aria-hidden=\"true\">",
            bottom + BOTTOM_PX
        );
        let mut top = TOP_PX;
        for (panel, height) in self.panels {
            panel.draw(&mut out, self.lang, self.series, top, *height);
            top += height;
        }
        axis::times(&mut out, self.series, bottom + BOTTOM_PX - 6);
        self.annotations(&mut out, bottom);
        self.columns(&mut out, bottom);
        out.push_str("</svg></div><div class=\"under\"><ul class=\"legend\">");
        for line in self.lines() {
            let _ = write!(out, "<li class=\"{}\">{}</li>", line.class, self.lang.t(line.key));
        }
        out.push_str("</ul>");
        self.table(&mut out);
        Html(out + "</div>")
    }

    fn lines(&self) -> impl Iterator<Item = &'static panel::Line> {
        self.panels.iter().flat_map(|(panel, _)| panel.lines())
    }

    fn annotation_text(&self, annotation: &windlass_protocol::requests::Annotation) -> String {
        let translated = annotation.automatic.then(|| self.lang.server_message(&annotation.text)).flatten();
        shown(translated.as_deref().unwrap_or(&annotation.text)).into_owned()
    }

    /// Marks each annotation with a line, and labels the newest ones that users have added.
    fn annotations(&self, out: &mut String, bottom: u32) {
        let mut labelled = f64::MAX;
        for annotation in self.series.annotations.iter().rev() {
            let x = axis::percent(self.series, annotation.at);
            let room = LABEL_DISTANCE_MIN * if x < LEFT_EDGE { 2.0 } else { 1.0 };
            let has_label = !annotation.automatic && labelled - x >= room;
            // The other lines end below the labels, so that they do not cross one.
            let (top, class) =
                (if has_label { 2 } else { TOP_PX }, if annotation.automatic { " automatic" } else { "" });
            let _ = write!(
                out,
                "<line class=\"mark{class}\" x1=\"{x:.2}%\" x2=\"{x:.2}%\" y1=\"{top}\" y2=\"{bottom}\"/>"
            );
            if has_label {
                labelled = x;
                let label = crate::format::shortened(&self.annotation_text(annotation), LABEL_CHARS_MAX);
                let (dx, anchor) = if x < LEFT_EDGE { (5, "start") } else { (-5, "end") };
                let _ = write!(
                    out,
                    "<text class=\"note\" x=\"{x:.2}%\" dx=\"{dx}\" y=\"11\" text-anchor=\"{anchor}\">{}</text>",
                    esc(&label)
                );
            }
        }
    }

    /// Covers each step with a link that has the step's values as its tooltip.
    fn columns(&self, out: &mut String, bottom: u32) {
        let series = self.series;
        let width = axis::percent(series, series.from.plus_ms(series.step_ms));
        for point in &series.points {
            let (start, end) = (point.at, point.at.plus_ms(series.step_ms));
            let values = self
                .lines()
                .map(|line| format!("{}\t{}", self.lang.t(line.key), line.text(self.lang, point)));
            let notes = series.annotations.iter().filter(|annotation| (start..end).contains(&annotation.at));
            let tip: Vec<String> =
                values.chain(notes.map(|annotation| self.annotation_text(annotation))).collect();
            let filter = format!("{} ended>={} ended<{}", self.filter, start.to_rfc3339(), end.to_rfc3339());
            let _ = write!(
                out,
                "<a href=\"/jobs?filter={}\" tabindex=\"-1\" data-at=\"{}\" data-tip=\"{}\">\
                 <rect x=\"{:.2}%\" width=\"{width:.2}%\" y=\"{TOP_PX}\" height=\"{}\"/></a>",
                encode(filter.trim_start()),
                start.0,
                esc(&tip.join("\n")),
                axis::percent(series, start),
                bottom - TOP_PX
            );
        }
    }

    fn table(&self, out: &mut String) {
        let (lang, points) = (self.lang, &self.series.points);
        let _ = write!(
            out,
            "<details id=\"chart-table\"><summary>{}</summary><div class=\"scroll\" tabindex=\"0\" role=\"group\" \
             aria-label=\"{0}\"><table><thead><tr><th scope=\"col\">{}</th>",
            lang.t("chart.table"),
            lang.t("jobs.when")
        );
        self.lines()
            .for_each(|line| _ = write!(out, "<th scope=\"col\" class=\"num\">{}</th>", lang.t(line.key)));
        out.push_str("</tr></thead><tbody>");
        for some in points.rchunks(points.len().div_ceil(TABLE_ROWS_MAX).max(1)) {
            let _ = write!(out, "<tr><th scope=\"row\">{}</th>", ui::exact(some[0].at));
            let sum = combined(some);
            self.lines().for_each(|line| _ = write!(out, "<td class=\"num\">{}</td>", line.text(lang, &sum)));
            out.push_str("</tr>");
        }
        out.push_str("</tbody></table></div><ul class=\"marks\">");
        for annotation in self.series.annotations.iter().rev() {
            let _ = write!(
                out,
                "<li>{} <bdi>{}</bdi></li>",
                ui::exact(annotation.at),
                esc(&self.annotation_text(annotation))
            );
        }
        out.push_str("</ul></details>");
    }
}

/// Combines adjacent points. Percentiles cannot be added, so those of the worst point are used.
pub(crate) fn combined(points: &[SeriesPoint]) -> SeriesPoint {
    let sum = |count: fn(&SeriesPoint) -> u64| points.iter().map(count).fold(0, u64::saturating_add);
    let seconds = sum(|point| point.seconds);
    SeriesPoint {
        at: points.first().map(|point| point.at).unwrap_or_default(),
        seconds,
        enqueued: sum(|point| point.enqueued),
        succeeded: sum(|point| point.succeeded),
        failed: sum(|point| point.failed),
        ready: sum(|point| point.ready.saturating_mul(point.seconds)) / seconds.max(1),
        oldest_wait_ms: points.iter().map(|point| point.oldest_wait_ms).max().unwrap_or(0),
        wait: points.iter().filter_map(|point| point.wait).max_by_key(|wait| wait.p95_ms),
        run: points.iter().filter_map(|point| point.run).max_by_key(|run| run.p95_ms),
    }
}

#[cfg(test)]
mod tests {
    use windlass_protocol::requests::Annotation;
    use windlass_protocol::time::Timestamp;

    use super::*;

    fn series(minutes: &[u64]) -> SeriesView {
        let point = |minute: &u64| SeriesPoint {
            at: Timestamp(minute * 60_000),
            seconds: 60,
            succeeded: 600,
            failed: 60,
            ready: 7,
            ..SeriesPoint::default()
        };
        SeriesView {
            range_ms: 3_600_000,
            step_ms: 60_000,
            points: minutes.iter().map(point).collect(),
            ..SeriesView::default()
        }
    }

    fn drawn(series: &SeriesView) -> String {
        let panels = &[(Panel::Throughput, 120), (Panel::Backlog, 60), (Panel::Wait, 60)];
        Chart { lang: Lang::En, series, panels, filter: "queue:mail" }.draw().0
    }

    #[test]
    fn each_column_has_its_values_and_links_to_its_jobs() {
        let svg = drawn(&series(&[1]));
        assert!(svg.contains("data-tip=\"Done\t10/s\nFailed\t1/s\nWaiting\t7\n"), "{svg}");
        let filter = "queue:mail ended>=1970-01-01T00:01:00.000Z ended<1970-01-01T00:02:00.000Z";
        assert!(
            windlass_protocol::filter::Filter::parse(filter).is_ok() && svg.contains(&encode(filter)),
            "{svg}"
        );
    }

    #[test]
    fn gap_has_no_column_and_splits_the_area() {
        let svg = drawn(&series(&[1, 2, 30, 31]));
        let area =
            svg.split("class=\"area waiting\" d=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
        assert_eq!((svg.matches("data-tip").count(), area.matches('M').count()), (4, 2));
        assert!(!drawn(&series(&[])).contains("NaN") && !drawn(&SeriesView::default()).contains("NaN"));
    }

    #[test]
    fn annotation_is_text() {
        let text = "<b>\"\u{202e}".to_owned();
        let annotations = vec![Annotation { at: Timestamp(60_000), text, queue: None, automatic: false }];
        let svg = drawn(&SeriesView { annotations, ..series(&[1]) });
        assert!(!svg.contains("<b>") && !svg.contains('\u{202e}') && svg.contains("class=\"note\""), "{svg}");
    }
}
