//! Builds the markup that many pages share. All user-supplied text is escaped here.

use std::fmt;

use askama::filters::{Html as Escaper, escape};
use windlass_protocol::job::{AttemptOutcome, JobState};
use windlass_protocol::requests::BulkAct;
use windlass_protocol::shown::shown;
use windlass_protocol::time::Timestamp;

use crate::format;
use crate::i18n::Lang;
use crate::layout::PageLayout;

/// Names of up to this many characters are always shown in full. A longer name may be shortened in the
/// middle, but its last `NAME_END_CHARS` characters stay visible.
const NAME_CHARS_MAX: usize = 18;
const NAME_END_CHARS: usize = 12;

/// Safe markup, inserted into pages unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Html(pub(crate) String);

impl fmt::Display for Html {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl askama::FastWritable for Html {
    fn write_into(&self, dest: &mut dyn fmt::Write, _: &dyn askama::Values) -> askama::Result<()> {
        Ok(dest.write_str(&self.0)?)
    }
}

impl askama::filters::HtmlSafe for Html {}

/// Escapes text.
pub(crate) fn esc(text: &str) -> String {
    escape(text, Escaper).expect("escaping writes to a string").to_string()
}

/// Renders a 16 × 16 icon in the colour of the surrounding text, hidden from screen readers.
pub(crate) fn icon(name: &str) -> Html {
    let shape = match name {
        "overview" => "<path d=\"M2 13.5h12M4 11V7m4 4V3m4 8V5.5\"/>",
        "queue" => "<path d=\"M2.5 4h11M2.5 8h11M2.5 12h7\"/>",
        "job" => "<path d=\"M2.5 5.2 8 2.2l5.5 3v5.6l-5.5 3-5.5-3zM2.5 5.2 8 8.2l5.5-3M8 8.2v5.6\"/>",
        "workflow" => {
            "<path d=\"M1.6 6h4v4h-4zM10.4 1.8h4v4h-4zM10.4 10.2h4v4h-4zM5.6 8H8m2.4-4.2H8v8.4h2.4\"/>"
        }
        "skipped" => "<path d=\"m3 4 4 4-4 4m6-8 4 4-4 4\"/>",
        "worker" => {
            "<rect x=\"3\" y=\"3\" width=\"10\" height=\"10\" rx=\"2\"/><path d=\"M6.2 6.2h3.6v3.6H6.2zM6 .8V3m4-2.2V3M6 13v2.2m4-2.2v2.2M.8 6H3m-2.2 4H3m10-4h2.2M13 10h2.2\"/>"
        }
        "schedule" => {
            "<rect x=\"2.2\" y=\"3\" width=\"11.6\" height=\"10.8\" rx=\"2\"/><path d=\"M2.2 6.4h11.6M5.2 1.4V4m5.6-2.6V4\"/>"
        }
        "exchange" => "<path d=\"M1.8 8h4.4l3.4-4.2h4.2M6.2 8h7.6M6.2 8l3.4 4.2h4.2\"/>",
        "key" => "<circle cx=\"4.8\" cy=\"8\" r=\"2.8\"/><path d=\"M7.6 8h6.6v2.6M11.4 8v2\"/>",
        "budget" => "<path d=\"M2.6 12.4a6.2 6.2 0 1 1 10.8 0M8 9.4l2.8-3.2\"/>",
        "stream" => "<path d=\"M1.8 5h12.4v6H1.8zM5 5v6m3-6v6m3-6v6\"/>",
        "code" => "<path d=\"M5.2 4.2 1.6 8l3.6 3.8m5.6-7.6L14.4 8l-3.6 3.8M9.2 2.6 6.8 13.4\"/>",
        "cluster" => {
            "<circle cx=\"8\" cy=\"3.4\" r=\"2\"/><circle cx=\"3.4\" cy=\"12.2\" r=\"2\"/><circle cx=\"12.6\" cy=\"12.2\" r=\"2\"/><path d=\"M7 5.2 4.4 10.4M9 5.2l2.6 5.2M5.4 12.2h5.2\"/>"
        }
        "namespace" => "<path d=\"M8 2 14 5 8 8 2 5zM2 8l6 3 6-3M2 11l6 3 6-3\"/>",
        "owner" => "<path d=\"M2.6 12.6h10.8M2.6 10.4 1.8 4.4l3.6 2.4L8 2.6l2.6 4.2 3.6-2.4-.8 6z\"/>",
        "standby" => "<path d=\"M8 1.8 13.4 4v4c0 3.2-2.4 5.2-5.4 6.2C5 13.2 2.6 11.2 2.6 8V4z\"/>",
        "draining" => "<path d=\"M2.6 2.6v10.8h5M6.4 8h7.2m-3-3 3 3-3 3\"/>",
        "gone" => "<path d=\"m3.6 3.6 8.8 8.8m0-8.8-8.8 8.8\"/>",
        "scheduled" => "<circle cx=\"8\" cy=\"8\" r=\"5.8\"/><path d=\"M8 4.6V8l2.4 1.6\"/>",
        "ready" => {
            "<circle cx=\"8\" cy=\"8\" r=\"5.8\"/><circle cx=\"8\" cy=\"8\" r=\"1.6\" class=\"solid\"/>"
        }
        "held" => {
            "<rect x=\"3.6\" y=\"7\" width=\"8.8\" height=\"6.4\" rx=\"1.4\"/><path d=\"M5.4 7V5a2.6 2.6 0 0 1 5.2 0v2\"/>"
        }
        "running" | "resume" => "<path d=\"M4.6 2.8v10.4L13 8z\"/>",
        "retrying" | "retry" => "<path d=\"M13.4 8A5.4 5.4 0 1 1 11.6 4M13.2 1.8v3h-3\"/>",
        "succeeded" | "check" => "<path d=\"m2.8 8.4 3.4 3.6 7-8\"/>",
        "acknowledged" => "<path d=\"M8 1.8v7.4M5 6.4l3 3 3-3M2.4 9.8v3.6h11.2V9.8\"/>",
        "dead" => "<path d=\"M8 1.8 14.6 13.4H1.4zM8 6.2v3.4m0 1.6v.4\"/>",
        "cancelled" | "cancel" => "<circle cx=\"8\" cy=\"8\" r=\"5.8\"/><path d=\"M4 12 12 4\"/>",
        "expired" => {
            "<path d=\"M4 1.8h8M4 14.2h8M4.8 1.8c0 4 6.4 4.4 6.4 12.4M11.2 1.8c0 4-6.4 4.4-6.4 12.4\"/>"
        }
        "pause" => "<path d=\"M5 3v10m6-10v10\"/>",
        "delete" => {
            "<path d=\"M2.6 4.2h10.8M6 4.2V2.4h4v1.8M4 4.2l.6 9.4h6.8l.6-9.4M6.6 6.8v4.4m2.8-4.4v4.4\"/>"
        }
        "copy" => {
            "<rect x=\"5.4\" y=\"5.4\" width=\"8.2\" height=\"8.2\" rx=\"1.6\"/><path d=\"M3.4 10.4h-.6a.8.8 0 0 1-.8-.8V2.8a.8.8 0 0 1 .8-.8h6.8a.8.8 0 0 1 .8.8v.6\"/>"
        }
        "plus" => "<path d=\"M8 2.6v10.8M2.6 8h10.8\"/>",
        "theme" => {
            "<circle cx=\"8\" cy=\"8\" r=\"5.8\"/><path class=\"solid\" d=\"M8 2.2a5.8 5.8 0 0 1 0 11.6z\"/>"
        }
        "help" => {
            "<circle cx=\"8\" cy=\"8\" r=\"5.8\"/><path d=\"M6.2 6.4a1.8 1.8 0 1 1 2.6 1.6c-.6.3-.8.6-.8 1.2m0 1.8v.4\"/>"
        }
        "lang" => {
            "<circle cx=\"8\" cy=\"8\" r=\"5.8\"/><path d=\"M2.2 8h11.6M8 2.2c3.2 3.6 3.2 8 0 11.6-3.2-3.6-3.2-8 0-11.6z\"/>"
        }
        "trigger" => "<path d=\"M9 1.6 3.4 9h4L7 14.4 12.6 7h-4z\"/>",
        "edit" => "<path d=\"m2.6 13.4.6-3L10.6 3l2.4 2.4-7.4 7.4zM9 4.6 11.4 7\"/>",
        "more" => "<path d=\"M2.5 4.5h11M2.5 8h11M2.5 11.5h11\"/>",
        "menu" => "<path d=\"M3 8h.1M8 8h.1M13 8h.1\" stroke-width=\"2.6\"/>",
        "next" => "<path d=\"m6 3 5 5-5 5\"/>",
        _ => "<circle cx=\"8\" cy=\"8\" r=\"2\"/>",
    };
    Html(format!("<svg class=\"icon\" viewBox=\"0 0 16 16\" aria-hidden=\"true\">{shape}</svg>"))
}

/// Lets a helper accept a value or a reference to it. Templates pass fields by reference, list items by
/// double reference, and results by value.
pub(crate) trait Value<T: Copy> {
    fn get(self) -> T;
}

impl<T: Copy> Value<T> for T {
    fn get(self) -> T {
        self
    }
}

impl<T: Copy> Value<T> for &T {
    fn get(self) -> T {
        *self
    }
}

impl<T: Copy> Value<T> for &&T {
    fn get(self) -> T {
        **self
    }
}

/// A whole number with thousands separators.
pub(crate) fn num(n: impl Value<u64>) -> String {
    format::number(n.get())
}

/// Renders a number in a table. Zero is dim, so that the other numbers stand out.
pub(crate) fn count(n: impl Value<u64>) -> Html {
    dim_zero(&num(n))
}

/// Renders a rate per second in a table.
pub(crate) fn rate(per_second: impl Value<f64>) -> Html {
    dim_zero(&format::rate(per_second.get()))
}

fn dim_zero(number: &str) -> Html {
    Html(if number == "0" { "<span class=\"zero\">0</span>".to_owned() } else { number.to_owned() })
}

/// Renders a button that opens a menu with the less common actions of a table row. `id` must be unique.
pub(crate) fn menu(shell: &PageLayout, id: &str, items: &[Html]) -> Html {
    if shell.read_only {
        return Html(String::new());
    }
    Html(format!(
        "<button type=\"button\" class=\"ghost slim\" popovertarget=\"m-{id}\" aria-label=\"{}\">{}</button>\
         <div id=\"m-{id}\" class=\"menu\" popover>{}</div>",
        shell.lang.t("queues.actions"),
        icon("menu"),
        items.iter().map(|item| item.0.as_str()).collect::<String>()
    ))
}

/// A size in bytes.
pub(crate) fn bytes(n: impl Value<u64>) -> String {
    format::bytes(n.get())
}

/// Renders a coloured label with an icon. `text` is inserted as markup, without escaping.
pub(crate) fn label(class: &str, text: &str) -> Html {
    Html(format!("<span class=\"state {class}\">{}{text}</span>", icon(class)))
}

/// Renders a job's state as a label.
pub(crate) fn state(lang: impl Value<Lang>, state: impl Value<JobState>) -> Html {
    let name = state.get().name();
    label(name, lang.get().t(&format!("state.{name}")))
}

/// Returns the name of an attempt's outcome, and the job state whose icon and colour it uses. An outcome of
/// `None` means that the attempt is running.
pub(crate) fn outcome_names(outcome: Option<AttemptOutcome>) -> (&'static str, &'static str) {
    match outcome {
        None => ("running", "running"),
        Some(AttemptOutcome::Succeeded) => ("succeeded", "succeeded"),
        Some(AttemptOutcome::Failed) => ("failed", "dead"),
        Some(AttemptOutcome::Snoozed) => ("snoozed", "scheduled"),
        Some(AttemptOutcome::Released) => ("released", "ready"),
        Some(AttemptOutcome::Lost) => ("lost", "retrying"),
        Some(AttemptOutcome::Cancelled) => ("cancelled", "cancelled"),
    }
}

/// Returns the CSS class that colours an attempt's outcome.
pub(crate) fn outcome_class(outcome: impl Value<Option<AttemptOutcome>>) -> &'static str {
    outcome_names(outcome.get()).1
}

/// Renders an attempt's outcome as a label.
pub(crate) fn outcome(lang: impl Value<Lang>, outcome: impl Value<Option<AttemptOutcome>>) -> Html {
    let (name, class) = outcome_names(outcome.get());
    label(class, lang.get().t(&format!("outcome.{name}")))
}

fn time_of(at: Timestamp, how: &str) -> Html {
    let Some(utc) = at.to_utc() else {
        return Html("–".to_owned());
    };
    // Scripts convert the time to the user's time zone and language. Without scripts, this UTC text is shown.
    let plain = utc.format("%Y-%m-%d %H:%M:%S UTC");
    Html(format!("<time datetime=\"{}\" data-time=\"{how}\">{plain}</time>", at.to_rfc3339()))
}

/// Renders a time relative to now, with the exact time as a tooltip.
pub(crate) fn ago(at: impl Value<Timestamp>) -> Html {
    time_of(at.get(), "ago")
}

/// Renders an exact time, followed by the relative time.
pub(crate) fn exact(at: impl Value<Timestamp>) -> Html {
    time_of(at.get(), "exact")
}

/// Renders an upcoming firing to the minute, in the schedule's time zone.
pub(crate) fn plan(at: impl Value<Timestamp>, zone: &str) -> Html {
    let plain = time_of(at.get(), "plan").0;
    Html(plain.replacen("<time ", &format!("<time data-zone=\"{}\" ", esc(zone)), 1))
}

/// Renders the name of a queue, kind or worker in a list. If there is not enough room, its middle is omitted,
/// since similar names mostly differ at the end. The tooltip has the whole name.
pub(crate) fn name(name: &str) -> Html {
    let count = name.chars().count();
    // Chinese characters are twice as wide.
    let end_chars = if name.contains(|c| c >= '\u{2e80}') { NAME_END_CHARS / 2 } else { NAME_END_CHARS };
    let Some((end, _)) = name.char_indices().nth(count.saturating_sub(end_chars)) else {
        return Html(String::new());
    };
    if count <= NAME_CHARS_MAX {
        return Html(format!("<bdi>{}</bdi>", esc(name)));
    }
    // The end of a name usually tells it from others, but not if it is the hash of an imported schedule.
    if name.rsplit_once('-').is_some_and(|(_, end)| end.len() == 8 && is_hash(end)) {
        return Html(format!("<bdi class=\"name\" title=\"{0}\"><span>{0}</span></bdi>", esc(name)));
    }
    let (whole, head, tail) = (esc(name), esc(&name[..end]), esc(&name[end..]));
    Html(format!("<bdi class=\"name\" title=\"{whole}\"><span>{head}</span><span>{tail}</span></bdi>"))
}

/// Whether a word is hexadecimal. A date such as `20260105` is not, although a hash may have only digits too.
fn is_hash(word: &str) -> bool {
    word.bytes().all(|it| it.is_ascii_hexdigit()) && !(word.starts_with("20") && word.parse::<u32>().is_ok())
}

/// Renders a message from the server. It is translated if possible, and otherwise marked as English.
pub(crate) fn server_message(lang: impl Value<Lang>, sentence: &str) -> Html {
    let lang = lang.get();
    match lang.server_message(sentence) {
        Some(known) => Html(format!("<bdi>{}</bdi>", esc(&known))),
        None if lang == Lang::En => Html(format!("<bdi>{}</bdi>", esc(sentence))),
        None => Html(format!("<bdi lang=\"en\">{}</bdi>", esc(sentence))),
    }
}

/// Renders the time elapsed since an instant, which scripts update continuously.
pub(crate) fn since(at: impl Value<Timestamp>) -> Html {
    time_of(at.get(), "since")
}

/// Renders a button that copies `text` to the clipboard.
pub(crate) fn copy(lang: impl Value<Lang>, text: &str) -> Html {
    Html(format!(
        "<button type=\"button\" class=\"ghost small needs-js\" data-copy=\"{}\">{}<span>{}</span></button>",
        esc(text),
        icon("copy"),
        lang.get().t("action.copy")
    ))
}

/// A confirmation dialog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ask {
    pub(crate) question: String,
    /// Text of the confirming button: the action itself, never just "yes".
    pub(crate) yes: String,
    /// Whether the action deletes data permanently. Only then is the button red.
    pub(crate) is_loss: bool,
}

impl Ask {
    /// Looks up the question and the button text for a translation key.
    pub(crate) fn new(lang: Lang, key: &str, values: &[(&str, &str)]) -> Ask {
        Ask {
            question: lang.fill(&format!("ask.{key}"), values),
            yes: lang.fill(&format!("yes.{key}"), values),
            is_loss: ["delete", "purge", "cancel_job", "revoke"].iter().any(|word| key.contains(word)),
        }
    }

    /// Creates the confirmation for an action on `n` jobs.
    pub(crate) fn jobs(lang: Lang, act: BulkAct, n: u64) -> Ask {
        let form = if n == 1 { "one" } else { "other" };
        Ask::new(lang, &format!("{}_jobs_{form}", act.name()), &[("n", &format::number(n))])
    }

    /// The attributes that the script needs to show the dialog.
    pub(crate) fn attributes(&self) -> Html {
        let (question, yes) = (shown(&self.question), shown(&self.yes));
        let loss = if self.is_loss { " data-loss" } else { "" };
        Html(format!(" data-ask=\"{}\" data-yes=\"{}\"{loss}", esc(&question), esc(&yes)))
    }
}

/// Renders a hidden field. Browsers change NUL and line breaks in a value, so such a value is
/// percent-encoded, and the field's name says so.
pub(crate) fn hidden(name: &str, value: &str) -> Html {
    let (suffix, value) = match value.contains(char::is_control) {
        true => (crate::forms::ENCODED_SUFFIX, crate::format::encode(value)),
        false => ("", esc(value)),
    };
    Html(format!("<input type=\"hidden\" name=\"{}{suffix}\" value=\"{value}\">", esc(name)))
}

/// A button that is rendered as a form, so that it also works without scripts.
#[derive(Default)]
pub(crate) struct Button<'a> {
    /// The action, which is sent as the field `do`.
    pub(crate) action: &'a str,
    /// Further hidden fields to send.
    pub(crate) fields: &'a [(&'a str, &'a str)],
    /// The button's label.
    pub(crate) text: &'a str,
    pub(crate) icon: &'a str,
    /// Whether to show only the icon, with `text` as its tooltip and accessible label.
    pub(crate) slim: bool,
    /// Style: empty, `danger` or `primary`.
    pub(crate) class: &'a str,
    /// Confirmation dialog, if needed.
    pub(crate) confirm: Option<Ask>,
    /// The URL to show afterwards, if the action deletes the object of the current page.
    pub(crate) back: &'a str,
}

impl Button<'_> {
    /// Renders the button's form, or nothing if the visitor may not perform its action.
    pub(crate) fn html(&self, shell: &PageLayout) -> Html {
        if !crate::forms::action::is_allowed(shell, self.action, self.fields) {
            return Html(String::new());
        }
        let mut fields = hidden("do", self.action).0;
        for (name, value) in self.fields {
            fields.push_str(&hidden(name, value).0);
        }
        let (back, leaves) =
            if self.back.is_empty() { (&*shell.here, "") } else { (self.back, " data-leaves") };
        fields.push_str(&hidden("back", back).0);
        let ask = self.confirm.as_ref().map_or(String::new(), |ask| ask.attributes().0);
        let text = esc(self.text);
        let (class, label, body) = if self.slim {
            ("ghost slim ", format!(" aria-label=\"{text}\" title=\"{text}\""), icon(self.icon).0)
        } else {
            ("", String::new(), format!("{}<span>{text}</span>", icon(self.icon)))
        };
        Html(format!(
            "<form method=\"post\" action=\"/do\" class=\"act\"{leaves}>{fields}\
             <button class=\"{class}{}\"{label}{ask}>{body}</button></form>",
            self.class
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_text_is_escaped() {
        let hostile = "\"><img src=x onerror=alert(1)>";
        assert!(!copy(Lang::En, hostile).0.contains("<img"));
        assert_eq!(esc("<a href='x'>&\""), "&#60;a href=&#39;x&#39;&#62;&#38;&#34;");
    }

    #[test]
    fn long_name_is_split_so_that_its_end_stays_visible() {
        assert_eq!(name("send_email").0, "<bdi>send_email</bdi>");
        assert_eq!(name("").0, "");
        let long = name(r"App\Jobs\Billing\SendByMail<é>").0;
        assert!(long.contains(r"<span>App\Jobs\Billing\S</span><span>endByMail&#60;é&#62;</span>"), "{long}");
        assert!(name("处理订单并发送确认邮件给客户以及仓库管理员").0.contains("<span>及仓库管理员</span>"));
    }

    #[test]
    fn every_state_has_its_own_icon() {
        let unknown = icon("?");
        let mut seen = Vec::new();
        for state in JobState::ALL {
            let drawn = icon(state.name());
            assert!(drawn != unknown && !seen.contains(&drawn), "{state}");
            seen.push(drawn);
        }
    }
}
