//! Renders the error of an attempt with its stack trace and its log lines.

use std::sync::LazyLock;

use regex_lite::Regex;
use windlass_protocol::attempt_log;
use windlass_protocol::failure::headline;

use crate::i18n::Lang;
use crate::ui::{Html, esc};

/// The sequences with which programs colour their output on a terminal.
static COLOUR_CODE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\x1b\[[0-9;:]*m").expect("the pattern is valid"));

/// Renders an error with its most important line highlighted, followed by the attempt's log lines.
pub(crate) fn render(lang: Lang, text: &str) -> Html {
    let text = COLOUR_CODE.replace_all(text, "");
    let (error, log) = attempt_log::split(&text);
    let translated = lang.server_message(error);
    let error = translated.as_deref().unwrap_or(error).trim_end();
    let line = if error.is_empty() { lang.t("failures.no_message") } else { headline(error) };
    let (before, after) = error.rsplit_once(line).unwrap_or_default();
    // A long trace is scrolled to the end that has the error line.
    let end = if before.len() > after.len() { " from-end" } else { "" };
    let mut out = format!(
        "<pre class=\"code error{end}\" tabindex=\"0\"><bdi>{}<mark>{}</mark>{}</bdi></pre>",
        esc(before),
        esc(line),
        esc(after)
    );
    if let Some(log) = log {
        out += &format!(
            "<p class=\"caption\">{}</p><pre class=\"code log from-end\" tabindex=\"0\"><bdi>{}</bdi></pre>",
            lang.t("job.log"),
            esc(log.trim_end())
        );
    }
    Html(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_line_is_marked_and_log_lines_follow_as_text() {
        let text = "Traceback (most recent call last):\n  File \"<a>\"\n\x1b[1;31mKeyError\x1b[0m: 1\n--- log ---\n<b>\n";
        let html = render(Lang::En, text).0;
        assert!(
            html.contains("\n<mark>KeyError: 1</mark></bdi>") && html.contains("class=\"code log"),
            "{html}"
        );
        assert!(!html.contains("<a>") && !html.contains("<b>") && !html.contains("--- log"), "{html}");
    }
}
