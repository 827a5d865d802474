//! Formats numbers, durations and sizes for display, and quotes text for URLs and shells.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use windlass_protocol::id::{JobId, QueueName};
pub(crate) use windlass_protocol::quantity::grouped as number;
use windlass_protocol::shown::{shown, steers};
use windlass_protocol::time::Timestamp;

use crate::i18n::Lang;

/// The wall clock of this machine.
pub(crate) fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp(windlass_protocol::time::millis(since))
}

/// Formats a rate per second, with two decimals below 1, one below 100, and none above.
pub(crate) fn rate(per_second: f64) -> String {
    if !per_second.is_finite() || per_second < 0.005 {
        "0".to_owned()
    } else if per_second < 0.995 {
        format!("{per_second:.2}").trim_end_matches('0').trim_end_matches('.').to_owned()
    } else if per_second < 100.0 {
        format!("{per_second:.1}").trim_end_matches(".0").to_owned()
    } else {
        number(whole(per_second))
    }
}

#[expect(clippy::cast_precision_loss, reason = "the value is only displayed, or exported as a float")]
pub(crate) fn float(n: u64) -> f64 {
    n as f64
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value is positive and only displayed"
)]
pub(crate) fn whole(n: f64) -> u64 {
    n.round() as u64
}

/// Formats a share from 0 to 1 as a percentage. A share that is not zero is never rounded to zero.
pub(crate) fn share(share: Option<f64>) -> String {
    match share.unwrap_or(0.0) * 100.0 {
        percent if percent > 0.0 && percent < 0.005 => "<0.01 %".to_owned(),
        percent => format!("{} %", rate(percent)),
    }
}

/// Cuts a text after `chars_max` characters, and marks the cut.
pub(crate) fn shortened(text: &str, chars_max: usize) -> String {
    text.char_indices()
        .nth(chars_max)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// Abbreviates a number for a chart axis, such as `400k` or `2.5M`. Chinese counts in ten thousands, as in
/// `40万`.
pub(crate) fn short(lang: Lang, n: f64) -> String {
    let units: &[(f64, &str)] = match lang {
        Lang::En => &[(1e9, "G"), (1e6, "M"), (1e3, "k")],
        Lang::ZhCn => &[(1e8, "亿"), (1e4, "万")],
    };
    let (size, unit) = units.iter().find(|(size, _)| n >= *size).copied().unwrap_or((1.0, ""));
    let value = n / size;
    let digits = match value {
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}").trim_end_matches(".0").to_owned(),
        _ => format!("{value:.2}").trim_end_matches('0').trim_end_matches('.').to_owned(),
    };
    format!("{digits}{unit}")
}

/// Formats a duration with at most two units, such as `340 ms`, `4.2 s`, `3 min 05 s` or `2 d 4 h`.
pub(crate) fn duration(lang: Lang, ms: u64) -> String {
    let unit = |key: &str| lang.t(key);
    let seconds = ms / 1_000;
    let (d, h, min, s) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60);
    let two = |first: u64, one: &str, second: String, other: &str, rest: u64| {
        let first = format!("{} {}", number(first), unit(one));
        if rest == 0 { first } else { format!("{first} {second} {}", unit(other)) }
    };
    match seconds {
        0 => format!("{ms} {}", unit("unit.ms")),
        1..10 if ms % 1_000 >= 100 => format!("{s}.{} {}", ms / 100 % 10, unit("unit.s")),
        1..60 => format!("{s} {}", unit("unit.s")),
        60..3_600 => two(min, "unit.min", format!("{s:02}"), "unit.s", s),
        3_600..86_400 => two(h, "unit.h", format!("{min:02}"), "unit.min", min),
        _ => two(d, "unit.d", h.to_string(), "unit.h", h),
    }
}

/// Formats a size in bytes with binary units such as `KiB`.
pub(crate) fn bytes(n: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if n < 1_024 {
        return format!("{n} B");
    }
    let mut value = float(n) / 1_024.0;
    let mut unit = 0;
    while value >= 1_000.0 && unit + 1 < UNITS.len() {
        value /= 1_024.0;
        unit += 1;
    }
    if value < 10.0 { format!("{value:.1} {}", UNITS[unit]) } else { format!("{value:.0} {}", UNITS[unit]) }
}

/// The characters that are percent-encoded in a path segment or query value, namely all except letters,
/// digits and `- _ ~ .`.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~').remove(b'.');

/// Percent-encodes a path segment or query value.
pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Encodes a name for a path. Browsers and curl resolve `.` and `..` even if they are percent-encoded, so
/// these two names get the prefix `+`, which [`encode`] escapes in all other names. Proxies decode `%2F`.
pub(crate) fn name_in_path(name: &str) -> String {
    match name {
        "." | ".." => format!("+{name}"),
        _ if name.contains('/') => crate::gateway::base64_names::encode(name),
        _ => encode(name),
    }
}

/// The URL of a queue's page.
pub(crate) fn queue_address(queue: &QueueName) -> String {
    format!("/queues/{}", name_in_path(queue.as_str()))
}

/// The URL of a schedule's page.
pub(crate) fn schedule_address(name: &str) -> String {
    format!("/schedules/{}/firings", name_in_path(name))
}

/// The URL of a job's page. It contains the queue, since the copies of a message share an id.
pub(crate) fn job_address(queue: &QueueName, id: &JobId) -> String {
    format!("/jobs/{id}?queue={}", encode(queue.as_str()))
}

/// Returns the URL of a form about a job, which is `edit` or `copy`.
pub(crate) fn job_form_address(job: &windlass_protocol::requests::JobView, form: &str) -> String {
    format!("/jobs/{}/{form}?queue={}", job.id, encode(job.queue.as_str()))
}

/// Escapes the control and writing-direction characters in a page, so that they become visible. The values of
/// form fields are left unchanged, so that submitting a form does not alter them.
///
/// This function runs on the finished page, so that no template can bypass it. User text is HTML-escaped by
/// then, so `<` and `>` only occur around tags.
pub(crate) fn visible(page: String) -> String {
    let hidden = |c: char| steers(c) && !matches!(c, '\n' | '\t' | '\r');
    if !page.contains(hidden) {
        return page;
    }
    let mut out = String::with_capacity(page.len() + 64);
    let mut rest = page.as_str();
    let mut in_field = false;
    while let Some(start) = rest.find('<') {
        let (text, tail) = rest.split_at(start);
        let (tag, after) = tail.split_at(tail.find('>').map_or(tail.len(), |end| end + 1));
        out.push_str(&if in_field { Cow::Borrowed(text) } else { shown(text) });
        out.push_str(tag);
        in_field = tag.starts_with("<textarea");
        rest = after;
    }
    out.push_str(&shown(rest));
    out
}

/// Quotes a word for a POSIX shell.
pub(crate) fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_exactly_with_separators() {
        let cases = [(0, "0"), (999, "999"), (1_000, "1,000"), (1_234_567, "1,234,567")];
        for (n, text) in cases {
            assert_eq!(number(n), text);
        }
        assert_eq!(number((1 << 53) + 1), "9,007,199,254,740,993");
        assert_eq!(number(u64::MAX), "18,446,744,073,709,551,615");
    }

    #[test]
    fn rates_are_rounded_according_to_their_size() {
        let cases = [
            (0.0, "0"),
            (f64::NAN, "0"),
            (0.5, "0.5"),
            (0.456, "0.46"),
            (1.26, "1.3"),
            (0.999, "1"),
            (12.34, "12.3"),
            (1234.5, "1,235"),
        ];
        for (n, text) in cases {
            assert_eq!(rate(n), text);
        }
    }

    #[test]
    fn axis_numbers_are_abbreviated() {
        for (n, en, zh) in [
            (0.0, "0", "0"),
            (0.25, "0.25", "0.25"),
            (500.0, "500", "500"),
            (5_000.0, "5k", "5000"),
            (400_000.0, "400k", "40万"),
            (2_500_000.0, "2.5M", "250万"),
        ] {
            assert_eq!((short(Lang::En, n).as_str(), short(Lang::ZhCn, n).as_str()), (en, zh));
        }
    }

    #[test]
    fn durations_are_formatted_with_at_most_two_units() {
        let cases = [
            (0, "0 ms"),
            (340, "340 ms"),
            (4_250, "4.2 s"),
            (59_999, "59 s"),
            (185_000, "3 min 05 s"),
            (2_000, "2 s"),
            (3_600_000, "1 h"),
            (3_900_000, "1 h 05 min"),
            (187_200_000, "2 d 4 h"),
        ];
        for (ms, text) in cases {
            assert_eq!(duration(Lang::En, ms), text);
        }
    }

    #[test]
    fn direction_characters_are_escaped_except_in_form_fields() {
        let page =
            "<a title=\"x\u{202e}y\">x\u{202e}y</a><textarea name=\"p\">x\u{202e}y</textarea>\u{2066}z";
        let seen =
            "<a title=\"x\u{202e}y\">x\\u{202e}y</a><textarea name=\"p\">x\u{202e}y</textarea>\\u{2066}z";
        assert_eq!(visible(page.to_owned()), seen);
        let plain = "<p>שלום\n</p>";
        assert_eq!(visible(plain.to_owned()), plain);
    }

    #[test]
    fn shell_words_urls_and_sizes_are_formatted() {
        assert_eq!(shell_quote("it's"), r"'it'\''s'");
        assert_eq!(encode("mail.eu/high:1 ü%"), "mail.eu%2Fhigh%3A1%20%C3%BC%25");
        assert_eq!(bytes(1_536), "1.5 KiB");
        assert_eq!(bytes(999 * 1024 * 1024), "999 MiB");
    }
}
