//! Converts the names that a path gives as `+base64/NAME`. Proxies such as nginx decode `%2F` and remove
//! `..`, so percent-encoding does not protect every name.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

/// The segment that precedes a name in Base64.
const MARKER: &str = "+base64";

/// Returns a name as the two segments that [`to_percent_encoding`] reads.
pub(crate) fn encode(name: &str) -> String {
    format!("{MARKER}/{}", URL_SAFE_NO_PAD.encode(name))
}

/// Returns a routed path as a link, in which the names with a slash are in Base64 again.
pub(crate) fn to_link(path: &str) -> String {
    let convert = |segment: &str| match crate::api::percent_decode(segment) {
        Some(name) if name.contains('/') => encode(&name),
        _ => segment.to_owned(),
    };
    path.split('/').map(convert).collect::<Vec<_>>().join("/")
}

/// Returns `None` if the path has no such name, or an invalid one, for which no route matches.
pub(crate) fn to_percent_encoding(path: &str) -> Option<String> {
    if !path.contains(MARKER) {
        return None;
    }
    let (mut segments, mut converted) = (path.split('/'), Vec::new());
    while let Some(segment) = segments.next() {
        converted.push(match segment {
            MARKER => {
                percent_encode(&URL_SAFE_NO_PAD.decode(segments.next()?).ok()?, NON_ALPHANUMERIC).to_string()
            }
            _ => segment.to_owned(),
        });
    }
    Some(converted.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_becomes_one_segment() {
        let converted = to_percent_encoding("/api/v1/streams/+base64/Y29weSBhL2I/consumers/+base64/Li4");
        assert_eq!(converted.as_deref(), Some("/api/v1/streams/copy%20a%2Fb/consumers/%2E%2E"));
        for path in ["/api/v1/queues/+base64", "/api/v1/queues/+base64/!", "/api/v1/jobs"] {
            assert_eq!(to_percent_encoding(path), None, "{path}");
        }
    }
}
