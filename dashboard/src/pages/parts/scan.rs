//! Decides how long a page waits for a background scan, and shows the progress of one that has not ended.

use windlass_protocol::requests::ScanProgress;

use crate::format;
use crate::layout::PageLayout;
use crate::ui::{self, Html};

/// How long a page waits for a long scan, in milliseconds. Live updates then fill it in.
pub(in crate::pages) const QUICK_MS: u64 = 30;
/// How long a page waits for a scan of few jobs, which only takes this long on an overloaded server.
const PATIENT_MS: u64 = 5_000;
/// The maximum number of jobs that count as few.
const FEW_JOBS_MAX: u64 = 5_000;

pub(in crate::pages) fn is_small(jobs: u64) -> bool {
    jobs <= FEW_JOBS_MAX
}

/// Returns how long to wait for a scan of this many jobs.
pub(in crate::pages) fn within_ms(jobs: u64) -> u64 {
    if is_small(jobs) { PATIENT_MS } else { QUICK_MS }
}

/// Renders the progress of a scan, or the age of its result. Renders nothing for a complete scan of few jobs,
/// which is never reused for long. `found` is the number of matches of a search.
pub(in crate::pages) fn progress(shell: &PageLayout, scan: &ScanProgress, found: Option<u64>) -> Html {
    let lang = shell.lang;
    if scan.complete {
        let may_be_old = !is_small(scan.scanned);
        let age = lang.t("jobs.counted").replace("{time}", &ui::ago(scan.started_at).0);
        return Html(if may_be_old {
            format!("<p class=\"scan dim\"><span>{age}</span></p>")
        } else {
            String::new()
        });
    }
    let (scanned, total) = (format::number(scan.scanned), format::number(scan.total));
    let text = match found {
        Some(found) => lang
            .fill("jobs.searching", &[("n", &scanned), ("total", &total), ("found", &format::number(found))]),
        None => lang.fill("failures.counting", &[("n", &scanned), ("total", &total)]),
    };
    Html(format!(
        "<p class=\"scan dim\" id=\"scan\"><progress max=\"{}\" value=\"{}\" aria-labelledby=\"scan\"></progress>{text}</p>",
        scan.total.max(1),
        scan.scanned
    ))
}
