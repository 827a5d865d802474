//! Reads and renders the choice of the time range that a page's charts cover.

use std::fmt::Write as _;

use windlass_protocol::series::{DAY_MS, HOUR_MS, Tier};

use crate::format;
use crate::layout::PageLayout;
use crate::problem::Problem;
use crate::ui::Html;

/// The value of the parameter `range` for each range, and its length in milliseconds.
const RANGES: [(&str, u64); 5] = [
    ("live", Tier::LIVE.range_ms_max),
    ("1h", HOUR_MS),
    ("24h", DAY_MS),
    ("7d", 7 * DAY_MS),
    ("30d", 30 * DAY_MS),
];

/// Returns the range that the page's URL selects, in milliseconds. `None` leaves the choice to the server.
pub(in crate::pages) fn chosen(shell: &PageLayout) -> Result<Option<u64>, Problem> {
    let Some(name) = shell.parameter("range") else { return Ok(None) };
    let range = RANGES.iter().find(|(known, _)| *known == name);
    range.map(|(_, ms)| Some(*ms)).ok_or_else(|| Problem::invalid("range must be live, 1h, 24h, 7d or 30d"))
}

/// Adds the page's range to the URL of another page that has charts.
pub(in crate::pages) fn carried(shell: &PageLayout, address: &str) -> String {
    let join = if address.contains('?') { '&' } else { '?' };
    shell
        .parameter("range")
        .map_or_else(|| address.to_owned(), |name| format!("{address}{join}range={}", format::encode(&name)))
}

/// Names a range, such as `24 h`.
pub(in crate::pages) fn name(shell: &PageLayout, range_ms: u64) -> String {
    if range_ms == DAY_MS {
        format!("24 {}", shell.lang.t("unit.h"))
    } else {
        format::duration(shell.lang, range_ms)
    }
}

/// Renders the links that select a range. `range_ms` is the range that the page shows.
pub(in crate::pages) fn picker(shell: &PageLayout, range_ms: u64) -> Html {
    let current = RANGES.iter().position(|(_, ms)| range_ms <= *ms);
    let mut out =
        format!("<nav id=\"range\" class=\"ranges\" aria-label=\"{}\">", shell.lang.t("chart.range"));
    for (index, (value, ms)) in RANGES.into_iter().enumerate() {
        let text = if index == 0 { shell.lang.t("live.on").to_owned() } else { name(shell, ms) };
        let state = if current == Some(index) { " aria-current=\"true\"" } else { "" };
        let _ =
            write!(out, "<a href=\"{}\"{state}>{text}</a>", crate::ui::esc(&shell.here_with("range", value)));
    }
    Html(out + "</nav>")
}
