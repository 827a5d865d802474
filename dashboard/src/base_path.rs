//! Handles the base path `/n/{name}` of a namespace. The base path of `default` is empty.
//!
//! Handlers and templates know only paths within their namespace, such as `/jobs`. The gateway removes the
//! base path from each request, and it is added to the links of each finished page and to each redirect, so
//! that no handler or template can omit it. The path prefix of a proxy is added in the same way.

use actix_web::http::header::HeaderMap;
use windlass_protocol::namespace::NamespaceName;

use crate::api::percent_decode;
use crate::problem::Problem;

const PREFIX: &str = "/n/";
/// The maximum length of the path below which a proxy serves the dashboard.
const PROXY_PREFIX_BYTES_MAX: usize = 200;
/// The beginnings of the attributes that contain a link. The first also matches `data-href`.
const LINK_ATTRIBUTES: [&str; 3] = ["href=", "action=", "src="];

/// Returns the base path of a namespace.
pub(crate) fn of(name: &NamespaceName) -> String {
    if name.is_default() { String::new() } else { explicit(name) }
}

/// Returns `/n/{name}`, also for `default`. A link that begins with it leads to that namespace from any page.
pub(crate) fn explicit(name: &NamespaceName) -> String {
    format!("{PREFIX}{name}")
}

/// Splits `/n/shop/jobs` into `shop` and `/jobs`. Returns `None` if the path names no namespace.
pub(crate) fn split(path: &str) -> Option<(&str, &str)> {
    let rest = path.strip_prefix(PREFIX)?;
    Some(rest.find('/').map_or((rest, "/"), |slash| rest.split_at(slash)))
}

/// Parses the name of a namespace, which is still percent-encoded.
pub(crate) fn parse_name(raw: &str) -> Result<NamespaceName, Problem> {
    let name = percent_decode(raw).unwrap_or_else(|| raw.to_owned());
    NamespaceName::new(&name).map_err(|error| Problem::unknown_namespace(error.0))
}

/// Returns the URL for a link on a page of the namespace with the base path `base`.
pub(crate) fn link(base: &str, url: &str) -> String {
    match split(url) {
        Some(("default", path)) => path.to_owned(),
        None if url.starts_with('/') => format!("{base}{url}"),
        _ => url.to_owned(),
    }
}

/// Returns the path below which a proxy serves the dashboard, from `X-Forwarded-Prefix`, or an empty text.
/// Only plain segments are accepted, so that the header cannot make a link lead to another site.
pub(crate) fn proxy_prefix(headers: &HeaderMap) -> &str {
    let prefix = headers.get("x-forwarded-prefix").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let prefix = prefix.trim_end_matches('/');
    let is_plain = |segment: &str| {
        !segment.trim_matches('.').is_empty()
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
    };
    let is_valid = prefix.len() <= PROXY_PREFIX_BYTES_MAX
        && prefix.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_plain));
    if is_valid { prefix } else { "" }
}

/// Puts the prefix of a proxy before a URL of this server.
pub(crate) fn below(prefix: &str, url: &str) -> String {
    format!("{}{url}", if url.starts_with('/') { prefix } else { "" })
}

/// Applies [`link`] to every link in finished markup.
pub(crate) fn with_links(base: &str, html: String) -> String {
    if base.is_empty() && !html.contains("\"/n/default/") {
        html
    } else {
        map_links(&html, |url| Some(link(base, url)))
    }
}

/// Applies [`below`] to every link in finished markup.
pub(crate) fn with_prefix(prefix: &str, html: String) -> String {
    if prefix.is_empty() { html } else { map_links(&html, |url| Some(below(prefix, url))) }
}

/// Turns the links in finished markup into plain text, unless `is_kept` accepts their URL.
pub(crate) fn retain_links(html: &str, is_kept: impl Fn(&str) -> bool) -> String {
    map_links(html, |url| is_kept(url.trim_end_matches('"')).then(|| url.to_owned()))
}

/// Replaces the value of each link attribute, or removes the attribute if `map` returns `None`.
///
/// User text is HTML-escaped in finished markup, so `<` and `>` only occur around tags, and `"` within a tag
/// only around the values of attributes.
fn map_links(html: &str, map: impl Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(html.len() + html.len() / 16);
    for piece in html.split_inclusive('>') {
        let (text, tag) = piece.split_at(piece.find('<').unwrap_or(piece.len()));
        out.push_str(text);
        let mut is_link = false;
        for (index, part) in tag.split_inclusive('"').enumerate() {
            match is_link.then(|| map(part)) {
                Some(Some(url)) => out.push_str(&url),
                Some(None) => out.truncate(out.rfind(' ').unwrap_or(0)),
                None => out.push_str(part),
            }
            let before_quote = part.trim_end_matches('"');
            is_link = index % 2 == 0 && LINK_ATTRIBUTES.iter().any(|name| before_quote.ends_with(name));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ui::esc;

    #[test]
    fn path_is_split_after_the_name() {
        assert_eq!(split("/n/shop/api/v1/jobs"), Some(("shop", "/api/v1/jobs")));
        assert_eq!([split("/n/shop"), split("/n/shop/")], [Some(("shop", "/")); 2]);
        assert_eq!(split("/n//api/v1/jobs"), Some(("", "/api/v1/jobs")));
        assert_eq!([split("/n"), split("/namespaces"), split("/queues/n/a")], [None; 3]);
    }

    #[test]
    fn links_get_the_base_path_unless_they_name_a_namespace() {
        let page = |urls: [&str; 6]| {
            let [a, b, c, d, e, f] = urls;
            format!(
                r#"<a href="{a}">x</a><tr data-href="{b}"><form action="{c}"><input name="back" value="/jobs">
                <a href="{d}"></a><a href="{e}"></a><a href="{f}">href="/text"</a>"#
            )
        };
        let written = page(["/", "/jobs?a=/b", "/do", "#main", "/n/other/", "/n/default/queues"]);
        let expected = page(["/n/shop/", "/n/shop/jobs?a=/b", "/n/shop/do", "#main", "/n/other/", "/queues"]);
        assert_eq!(with_links("/n/shop", written), expected);
    }

    #[test]
    fn prefix_of_a_proxy_is_used_only_if_it_is_a_plain_path() {
        let prefix = |value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-prefix".parse().unwrap(), value.parse().unwrap());
            proxy_prefix(&headers).to_owned()
        };
        assert_eq!(["/queue", "/a/b-1/"].map(prefix), ["/queue", "/a/b-1"]);
        assert_eq!(["/", "queue", "//example.org", "/\\example.org", "/a/..", "/\"><b"].map(prefix), [""; 6]);
    }

    /// Tries every text of up to four pieces that are significant to the search for links.
    #[test]
    fn escaped_user_text_is_never_changed() {
        let pieces = ["", "href=", "\"", "/", "<a ", ">", "/n/default/", "商"];
        for number in 0..pieces.len().pow(4) {
            let digit = |place: u32| pieces[number / pieces.len().pow(place) % pieces.len()];
            let text = esc(&(0..4).map(digit).collect::<String>());
            let page =
                |link: &str| format!("<a title=\"{text}\" id=\"{text}\" href=\"{link}\">{text}</a>{text}");
            assert_eq!(with_links("/n/shop", page("/jobs")), page("/n/shop/jobs"));
            assert_eq!(with_links("", page("/jobs")), page("/jobs"));
        }
    }
}
