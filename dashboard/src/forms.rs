//! Handles the HTML forms, which also work without scripts.

pub(crate) mod action;
pub(crate) mod bulk;
pub(crate) mod enqueue;
pub(crate) mod erasures;
pub(crate) mod job_copy;
pub(crate) mod job_edit;
pub(crate) mod once;
mod question;
pub(crate) mod queue_limits;
pub(crate) mod queue_settings;
pub(crate) mod retention;
pub(crate) mod schedule;
pub(crate) mod tokens;

use actix_web::http::header;
use actix_web::{HttpRequest, HttpResponse, web};
use windlass_protocol::id::QueueName;
use windlass_protocol::job::Payload;
use windlass_protocol::requests::json::syntax;
use windlass_protocol::{limits, text};

use crate::Dashboard;
use crate::api::{percent_decode, queues, read_body};
use crate::layout::{self, pairs};
use crate::problem::Problem;

/// The maximum size of a form in bytes. Percent-encoding could triple the size of a payload, but typed text
/// needs far less.
const FORM_BYTES_MAX: usize = limits::PAYLOAD_BYTES_MAX + 256 * 1024;

/// The end of the name of a [hidden field](crate::ui::hidden) whose value is percent-encoded.
pub(crate) const ENCODED_SUFFIX: &str = ":encoded";

/// The fields of a form, in order.
pub(crate) struct Fields(Vec<(String, String)>);

impl Fields {
    async fn read(req: &HttpRequest, payload: web::Payload) -> Result<Fields, Problem> {
        if req
            .headers()
            .get(header::CONTENT_TYPE)
            .is_some_and(|media| media.as_bytes().starts_with(b"multipart/"))
        {
            return Err(Problem::malformed(
                "send the form as application/x-www-form-urlencoded; with curl, use -d instead of -F",
            ));
        }
        let body = read_body(req, payload, FORM_BYTES_MAX).await?;
        let text =
            text::utf8(&body.bytes).map_err(|error| Problem::malformed(format!("the form {error}")))?;
        if let Some(name) = layout::broken_pair(text) {
            return Err(Problem::malformed(format!("the field {name} is not UTF-8")));
        }
        let decoded = |(name, value): (String, String)| match name.strip_suffix(ENCODED_SUFFIX) {
            Some(name) => percent_decode(&value)
                .map(|value| (name.to_owned(), value))
                .ok_or_else(|| Problem::malformed(format!("the field {name:.100} is not UTF-8"))),
            None => Ok((name, value)),
        };
        pairs(text).map(decoded).collect::<Result<_, _>>().map(Fields)
    }

    /// Creates the initial values of a form.
    fn of<const N: usize>(values: [(&str, impl Into<String>); N]) -> Fields {
        Fields(values.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect())
    }

    /// The first value of a field; empty when it is missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// The trimmed value of a field, if there is one.
    fn given(&self, name: &str) -> Option<&str> {
        Some(self.get(name).trim()).filter(|value| !value.is_empty())
    }

    /// Whether a field was sent with another value than the page has shown, which is in `old_NAME`. Only such
    /// a field may change a setting, so that it cannot undo a change that was made while the form was open.
    fn is_edited(&self, name: &str) -> bool {
        self.all(name).next().is_some_and(|typed| Some(typed) != self.all(&format!("old_{name}")).next())
    }

    /// Checks that no edited field has another value in `present` than the page has shown.
    fn check_edits(&self, present: &Fields) -> Result<(), Problem> {
        let mut edited = present.0.iter().filter(|(name, _)| self.is_edited(name));
        edited.try_for_each(|(name, present)| match self.all(&format!("old_{name}")).next() {
            Some(shown) => check_edit([shown, self.get(name), present].map(plain)),
            None => Ok(()),
        })
    }

    /// The value of a field that must be a valid name.
    fn name(&self, name: &str) -> Result<&str, Problem> {
        text::name(name, self.get(name)).map_err(Problem::invalid)
    }

    /// The items of a field that has a comma-separated list.
    fn list(&self, name: &str) -> Vec<String> {
        let items = self.get(name).split([',', '，']).map(str::trim);
        items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// The fields that hold the initial values of a form about an existing job.
    fn initial_values(&self) -> impl Iterator<Item = &(String, String)> {
        self.0.iter().filter(|(name, _)| name.starts_with("old_") || name == "original")
    }

    fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

/// Returns a text as it is after a round trip through a browser, which changes line breaks and replaces NUL.
fn plain(text: &str) -> String {
    text.trim().replace("\r\n", "\n").replace('\r', "\n").replace('\0', "\u{fffd}")
}

/// Refuses the edit of a field that someone else has changed since the form has shown it.
fn check_edit<T: PartialEq>([shown, sent, present]: [T; 3]) -> Result<(), Problem> {
    if sent == shown || present == shown || sent == present {
        return Ok(());
    }
    Err(Problem::conflict("a field that you have edited was changed while this form was open; open it again"))
}

/// Returns `back` if it is a path on this node, and otherwise the overview, so that a form cannot redirect to
/// another site.
///
/// Browsers ignore tabs and line breaks anywhere in a URL, and treat `\` as `/` (URL standard). These
/// characters are therefore refused at any position in `back`.
pub(crate) fn safe_back(back: &str) -> &str {
    let is_plain = back.bytes().all(|byte| (b' '..=b'~').contains(&byte) && byte != b'\\');
    if is_plain && back.starts_with('/') && !back.starts_with("//") { back } else { "/" }
}

/// Redirects to the page `to`, which then shows the notice with this key and count.
fn redirect_with_notice(to: &str, key: &str, count: u64) -> HttpResponse {
    HttpResponse::SeeOther()
        .insert_header((header::LOCATION, safe_back(to)))
        .cookie(layout::cookie(layout::NOTICE_COOKIE, format!("{key}:{count}"), 20))
        .finish()
}

/// Parses the queue name that a user has typed, and returns `None` for an empty field. Spaces around the name
/// are trimmed, unless a queue has exactly that name.
pub(crate) async fn typed_queue(dashboard: &Dashboard, typed: &str) -> Result<Option<QueueName>, Problem> {
    let trimmed = typed.trim();
    if trimmed != typed
        && let Ok(exact) = QueueName::new(typed)
        && queues::find(dashboard, &exact).await.is_ok()
    {
        return Ok(Some(exact));
    }
    Ok(Some(trimmed).filter(|name| !name.is_empty()).map(str::parse::<QueueName>).transpose()?)
}

/// Checks that a typed payload is JSON.
fn json_payload(text: &str) -> Result<Payload, Problem> {
    serde_json::from_str::<&serde_json::value::RawValue>(text)
        .map_err(|e| Problem::invalid(format!("the payload is not JSON: {}", syntax(text, &e))))?;
    Ok(Payload::json(text.as_bytes().to_vec()))
}

/// Parses a numeric field, and returns `None` if it is empty. `what` names the field in the error message.
fn number<T: std::str::FromStr>(fields: &Fields, name: &str, what: &str) -> Result<Option<T>, Problem> {
    let Some(text) = fields.given(name) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| {
        Problem::invalid(format!("{what} must be a whole number in the allowed range, not {text:?}"))
    })
}

#[cfg(test)]
mod tests {
    use super::safe_back;

    #[test]
    fn redirects_stay_on_this_node() {
        assert_eq!(safe_back("/jobs?state=dead"), "/jobs?state=dead");
        for elsewhere in [
            "//evil.example",
            "https://evil.example",
            "/\\evil.example",
            "",
            "/a\r\nX: y",
            "/ü",
            "/\t/evil.example",
        ] {
            assert_eq!(safe_back(elsewhere), "/", "{elsewhere:?}");
        }
    }

    /// Inserts every pair of characters at the positions where they could turn a path into another host's
    /// URL.
    #[test]
    fn redirect_targets_stay_on_this_host() {
        let cleaned = |back: &str| {
            let trimmed = back.trim_matches(|c: char| c <= ' ');
            trimmed.replace(['\t', '\n', '\r'], "").replace('\\', "/")
        };
        for one in (0..=0xff_u8).map(char::from) {
            for two in (0..=0xff_u8).map(char::from) {
                for back in [
                    format!("{one}{two}/evil.example"),
                    format!("/{one}{two}/evil.example"),
                    format!("/{one}{two}evil.example"),
                ] {
                    let led = cleaned(safe_back(&back));
                    assert!(led.starts_with('/') && !led.starts_with("//"), "{back:?} leads to {led:?}");
                }
            }
        }
    }
}
