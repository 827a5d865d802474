//! Entry points to the dashboard's parsers for fuzz tests. Each panics if its parser violates an invariant.

use crate::api::{events, rabbitmq};
use crate::i18n::Lang;
use crate::pages::job::error;
use crate::{base_path, pretty_json, trace_context};

/// Parses the input as a path, and as the value of each header that has a syntax of its own.
pub fn http_values(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let _ = (Lang::of_accept(text), rabbitmq::namespace_in(text));
    // The trace id becomes part of a link.
    if let Some(id) = trace_context::trace_of(&[("traceparent".to_owned(), text.to_owned())]) {
        assert!(id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id}");
    }
    if let Some((name, path)) = base_path::split(text)
        && let Ok(name) = base_path::parse_name(name)
    {
        let link = format!("{}{path}", base_path::explicit(&name));
        assert_eq!(base_path::split(&link), Some((name.as_str(), path)));
    }
    assert!(events::unquote(text).len() <= text.len());
    let quoted = format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    assert_eq!(events::unquote(&quoted), text);
}

/// Renders the input as a payload and as the error of an attempt. The HTML must have no tags other than the
/// renderer's own. Adding a base path to the links of a page must change nothing else.
pub fn page_text(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let check = |html: &str, own: &[&str]| {
        for tag in html.split('<').skip(1).map(|tag| tag.trim_start_matches('/')) {
            assert!(own.iter().any(|name| tag.starts_with(name)), "{html}");
        }
    };
    check(&pretty_json::to_html(text).unwrap_or_default(), &["span"]);
    for lang in Lang::ALL {
        check(&error::render(lang, text).0, &["pre", "bdi", "mark", "p class=\"caption\"", "p>"]);
    }
    if !text.contains("/n/") {
        assert_eq!(base_path::with_links("/n/\0", text.to_owned()).replace("/n/\0", ""), text);
    }
}
