//! Checks that the manual explains every alert and quotes only messages that exist.

use std::collections::BTreeSet;

use crate::deploy::files::{self, MONITORING, TROUBLESHOOTING};
use crate::deploy::known::Known;
use crate::deploy::report;

/// The minimum length of a quoted fragment to search for. Shorter fragments would match anywhere.
const PART_CHARS_MIN: usize = 8;

#[test]
fn manual_documents_every_prometheus_alert() {
    let rules = files::read("deploy/prometheus/alerts.yml").text;
    let alerts: BTreeSet<&str> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(alerts.len() > 10, "too few alerts were found");
    let manual = files::read(MONITORING).text;
    let explained: BTreeSet<&str> =
        section(&manual, "## Prometheus").lines().filter_map(|line| quoted(line).next()).collect();
    assert_eq!(explained, alerts);
}

#[test]
fn messages_quoted_in_the_manual_exist_in_the_source() {
    let known = Known::gather();
    let manual = files::read(TROUBLESHOOTING).text;
    let texts: Vec<&str> = manual.lines().flat_map(quoted).collect();
    assert!(texts.len() > 20, "too few quoted messages were found");
    let mut findings = Vec::new();
    for text in texts {
        let parts: Vec<&str> =
            text.split('…').map(str::trim).filter(|part| part.len() >= PART_CHARS_MIN).collect();
        if parts.is_empty() || parts.iter().any(|part| !known.has_text(part.trim_end_matches(':'))) {
            findings.push(format!("{TROUBLESHOOTING}: {text}: the program has no such message"));
        }
    }
    report(&findings);
}

/// Text of a section up to the next heading.
fn section<'a>(text: &'a str, heading: &str) -> &'a str {
    let at =
        text.find(&format!("\n{heading}\n")).unwrap_or_else(|| panic!("the page has no heading {heading}"));
    let rest = &text[at + heading.len() + 2..];
    rest.find("\n#").map_or(rest, |end| &rest[..end])
}

/// Returns the texts in backquotes in the first cell of a table row.
fn quoted(line: &str) -> impl Iterator<Item = &str> {
    let cell = line.strip_prefix("| `").map_or("", |rest| rest.split(" |").next().unwrap_or_default());
    let rest = cell.split('`').step_by(2);
    rest.filter(|text| !text.trim_matches([',', ' ']).is_empty())
}

#[test]
fn markdown_helpers_extract_table_cells_and_sections() {
    assert_eq!(quoted("| `a …`, `b` | `c` |").collect::<Vec<_>>(), ["a …", "b"]);
    assert_eq!(quoted("| text | why |").count() + quoted("|---|---|").count(), 0);
    assert_eq!(section("x\n## A\nin\n### B\nout\n", "## A"), "in");
}
