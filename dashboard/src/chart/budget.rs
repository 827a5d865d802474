//! Draws the use of one unit of a budget in each minute.

use std::fmt::Write as _;

use windlass_protocol::requests::SeriesView;
use windlass_protocol::requests::ops::BudgetView;
use windlass_protocol::series::MINUTE_MS;
use windlass_protocol::time::Timestamp;

use super::{BOTTOM_PX, TOP_PX, axis};
use crate::format::{self, float};
use crate::i18n::Lang;
use crate::ui::{Html, esc};

/// The number of minutes in the chart.
const MINUTES: u64 = 120;
const HEIGHT_PX: u32 = 96;

/// Draws a column for each minute, and a line for the lowest shared rate if it is within reach.
pub(crate) fn budget_use(lang: Lang, budget: &BudgetView, unit: &str, now: Timestamp) -> Html {
    let from = Timestamp((now.0 / MINUTE_MS + 1).saturating_sub(MINUTES) * MINUTE_MS);
    let series =
        SeriesView { from, range_ms: MINUTES * MINUTE_MS, step_ms: MINUTE_MS, ..SeriesView::default() };
    let recent = budget.history.iter().filter(|minute| (from..=now).contains(&minute.at));
    let values = Vec::from_iter(recent.filter_map(|minute| Some((minute.at, *minute.used.get(unit)?))));
    // A longer window can be used up in one minute, so it sets no level for a column.
    let rates =
        budget.rates.iter().filter(|it| it.unit == unit && it.group.is_none() && it.per_ms <= MINUTE_MS);
    let limit =
        rates.map(|rate| rate.amount.units() * float(MINUTE_MS) / float(rate.per_ms)).reduce(f64::min);
    let top = axis::round_top(values.iter().map(|(_, used)| used.units()).chain(limit).fold(0.0, f64::max));
    let (bottom, width) = (TOP_PX + HEIGHT_PX, 100.0 / float(MINUTES));
    let y_of = |value: f64| f64::from(bottom) - value / top * f64::from(HEIGHT_PX);
    let mut out = format!(
        "<div class=\"plot\"><svg class=\"chart\" width=\"100%\" height=\"{}\" aria-hidden=\"true\">\
         <line class=\"grid\" x2=\"100%\" y1=\"{TOP_PX}.5\" y2=\"{TOP_PX}.5\"/>\
         <line class=\"base\" x2=\"100%\" y1=\"{bottom}.5\" y2=\"{bottom}.5\"/>\
         <text class=\"tick\" x=\"-8\" y=\"{}\" text-anchor=\"end\">{}</text>",
        bottom + BOTTOM_PX,
        TOP_PX + 4,
        format::short(lang, top)
    );
    for (at, used) in values {
        let (x, y) = (axis::percent(&series, at), y_of(used.units()).min(f64::from(bottom - 1)));
        let _ = write!(
            out,
            "<rect class=\"column done\" x=\"{x:.2}%\" width=\"{:.2}%\" y=\"{y:.1}\" height=\"{:.1}\" data-at=\"{}\" \
             data-tip=\"{}\t{}\"/>",
            width * 0.8,
            f64::from(bottom) - y,
            at.0,
            esc(unit),
            used.grouped()
        );
    }
    if let Some(y) = limit.map(y_of) {
        let _ = write!(
            out,
            "<line class=\"mark\" x2=\"100%\" y1=\"{y:.1}\" y2=\"{y:.1}\"/><text class=\"note\" x=\"4\" y=\"{:.1}\">{}</text>",
            y - 4.0,
            lang.t("budgets.limit")
        );
    }
    axis::times(&mut out, &series, bottom + BOTTOM_PX - 6);
    Html(out + "</svg></div>")
}
