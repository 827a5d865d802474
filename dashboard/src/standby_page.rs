//! Renders the error page of a standby that knows no owner. The page reloads itself, and refers to no other
//! files because no node could serve them.

use actix_web::HttpResponse;
use actix_web::http::header::{self, HeaderValue};
use askama::Template;

use crate::base_path;
use crate::i18n::Lang;

/// The content security policy, which allows only the page's own inline style.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);
const SHEET: &str = include_str!("../assets/app.css");
const OWN_SHEET: &str = include_str!("../assets/absent.css");
/// The standby page embeds the shared style sheet up to this marker. That part defines the colours and text
/// styles.
const SHARED_STYLE_END: &str = "/* Frame */";

#[derive(Template)]
#[template(path = "absent.html")]
struct StandbyPage<'a> {
    lang: Lang,
    node: &'a str,
    why: &'a str,
    style: String,
}

/// Renders the page in the best language for `accept_language`.
pub fn standby_page(node: &str, why: &str, accept_language: &str) -> HttpResponse {
    let lang = Lang::of_accept(accept_language).unwrap_or_default();
    let common = SHEET.split_once(SHARED_STYLE_END).map_or(SHEET, |(common, _)| common);
    let page = StandbyPage { lang, node, why, style: format!("{common}{OWN_SHEET}") };
    let mut response = HttpResponse::ServiceUnavailable();
    response
        .content_type("text/html; charset=utf-8")
        .insert_header((header::CONTENT_SECURITY_POLICY, POLICY))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .insert_header((header::RETRY_AFTER, "1"));
    match page.render() {
        Ok(text) => response.body(text),
        Err(error) => {
            tracing::error!(%error, "cannot render a page");
            response.body(why.to_owned())
        }
    }
}

/// Whether a request with this path and `Accept` header comes from a browser that wants a page.
pub fn wants_page(path: &str, accept: &str) -> bool {
    let path = base_path::split(path).map_or(path, |(_, path)| path);
    accept.contains("text/html") && !path.starts_with("/api/")
}

#[cfg(test)]
mod tests {
    use actix_web::body::MessageBody as _;

    use super::*;

    #[test]
    fn standby_page_is_self_contained_and_escapes_its_values() {
        for (languages, word) in [("de, en;q=0.5", "No node owns"), ("zh-CN,zh;q=0.9", "没有节点")] {
            let response = standby_page("n<1>", "nobody & nothing", languages);
            let retry_after = response.headers().get(header::RETRY_AFTER);
            assert_eq!(
                (response.status().as_u16(), retry_after.map(HeaderValue::as_bytes)),
                (503, Some(&b"1"[..]))
            );
            let text = response.into_body().try_into_bytes().expect("a body in memory");
            let text = std::str::from_utf8(&text).expect("text");
            assert!(text.contains(word) && text.contains("http-equiv=\"refresh\""), "{text}");
            assert!(text.contains("--accent: light-dark(") && !text.contains(".side a"), "{text}");
            assert!(!text.contains("n<1>") && !text.contains("nobody & "), "{text}");
            for elsewhere in ["src=", "url(", "@import", "<script", "<link"] {
                assert!(!text.contains(elsewhere), "{elsewhere} in {text}");
            }
        }
    }
}
