//! Recognises health probes in the first bytes of an HTTP connection, so that a standby can respond to them
//! itself. The module does no I/O.

/// A request for the status of this node. `body` is `false` for a `HEAD` request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealthProbe {
    /// `/healthz` checks whether the process is alive.
    Health { body: bool },
    /// `/readyz` checks whether there is an owner to forward requests to.
    Ready { body: bool },
    /// `/metrics/node` returns the metrics of this node.
    Metrics { body: bool },
    /// `/metrics/owned` is empty on a node that owns nothing.
    OwnedMetrics,
}

/// The classification of a request by its first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestHead {
    /// Too few bytes to decide.
    Unfinished,
    /// A health probe.
    Probe(HealthProbe),
    /// A request that is not a health probe.
    Other,
}

const PROBES: [(&[u8], HealthProbe); 7] = [
    (b"GET /healthz", HealthProbe::Health { body: true }),
    (b"GET /readyz", HealthProbe::Ready { body: true }),
    (b"HEAD /healthz", HealthProbe::Health { body: false }),
    (b"HEAD /readyz", HealthProbe::Ready { body: false }),
    (b"GET /metrics/node", HealthProbe::Metrics { body: true }),
    (b"HEAD /metrics/node", HealthProbe::Metrics { body: false }),
    (b"GET /metrics/owned", HealthProbe::OwnedMetrics),
];

/// Returns whether `head` contains a complete request header.
pub(crate) fn is_complete(head: &[u8]) -> bool {
    head.windows(4).any(|end| end == b"\r\n\r\n")
}

/// Returns the `Accept-Language` header if the request is from a browser asking for a page. Returns `None`
/// for other clients and for an incomplete request.
pub(crate) fn languages_of_page(head: &[u8]) -> Option<String> {
    let end = head.windows(4).position(|end| end == b"\r\n\r\n")?;
    let text = std::str::from_utf8(&head[..end]).ok()?;
    let mut lines = text.split("\r\n");
    let path = lines.next()?.strip_prefix("GET ")?.split(' ').next()?;
    let headers: Vec<(&str, &str)> = lines.filter_map(|line| line.split_once(':')).collect();
    let header = |name: &str| {
        let found = headers.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map_or("", |(_, value)| value.trim())
    };
    windlass_dashboard::wants_page(path, header("accept")).then(|| header("accept-language").to_owned())
}

/// Classifies a request by the bytes received so far. Returns `Other` as soon as they differ from every
/// probe, so that ordinary requests are not delayed.
pub(crate) fn classify(received: &[u8]) -> RequestHead {
    let mut line = RequestHead::Other;
    for (text, probe) in PROBES {
        match received.strip_prefix(text) {
            Some([b' ' | b'?', ..]) => return RequestHead::Probe(probe),
            Some([]) => line = RequestHead::Unfinished,
            None if text.starts_with(received) => line = RequestHead::Unfinished,
            Some(_) | None => {}
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_probes_are_recognised_by_their_first_bytes() {
        let health = RequestHead::Probe(HealthProbe::Health { body: true });
        assert_eq!(classify(b"GET /healthz HTTP/1.1\r\n"), health);
        assert_eq!(classify(b"GET /healthz?from=somewhere"), health);
        assert_eq!(
            classify(b"HEAD /readyz HTTP/1.0\r\n\r\n"),
            RequestHead::Probe(HealthProbe::Ready { body: false })
        );
        assert_eq!(classify(b"GET /metrics/node "), RequestHead::Probe(HealthProbe::Metrics { body: true }));
        for half in ["", "G", "GET /", "GET /readyz", "HEAD /h", "GET /metrics/"] {
            assert_eq!(classify(half.as_bytes()), RequestHead::Unfinished, "{half:?}");
        }
        for other in [
            "GET /metrics ",
            "P",
            "GET / ",
            "GET /healthzz ",
            "GET /readyz\r\n",
            "get /healthz ",
            "\r\n",
            "\u{16}\u{3}",
        ] {
            assert_eq!(classify(other.as_bytes()), RequestHead::Other, "{other:?}");
        }
    }

    #[test]
    fn only_browser_requests_get_an_html_error_page() {
        let head = |line: &str, accept: &str| {
            format!("{line} HTTP/1.1\r\nHost: a\r\naccept-language: zh\r\nACCEPT:{accept}\r\n\r\n")
        };
        let page = "text/html,application/xhtml+xml,*/*;q=0.8";
        assert_eq!(languages_of_page(head("GET /queues?a=b", page).as_bytes()).as_deref(), Some("zh"));
        assert_eq!(languages_of_page(b"GET / HTTP/1.1\r\nAccept: text/html\r\n\r\n").as_deref(), Some(""));
        for (line, accept) in
            [("GET /", "*/*"), ("GET /api/v1/queues", page), ("POST /enqueue", page), ("HEAD /", page)]
        {
            assert_eq!(languages_of_page(head(line, accept).as_bytes()), None, "{line} {accept}");
        }
        let whole = head("GET /", page);
        assert!(is_complete(whole.as_bytes()) && !is_complete(&whole.as_bytes()[..whole.len() - 1]));
        assert_eq!(languages_of_page(&whole.as_bytes()[..whole.len() - 1]), None);
    }
}
