//! Entry points to the library's parsers for fuzz tests. Each panics if its parser violates an invariant.

use std::net::{IpAddr, Ipv4Addr};

use crate::address::{Addresses, check_advertised};

/// Parses a list of server addresses, which must survive a round trip, and an address that a server
/// advertises. Nothing is resolved or connected to.
pub fn addresses(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let _ = check_advertised(text, IpAddr::V4(Ipv4Addr::LOCALHOST));
    // A TLS address would load the system's root certificates for every input.
    match Addresses::parse(&text.replace("tls://", "tcp://"), None) {
        Ok(list) => {
            let again = Addresses::parse(&list.to_string(), None).expect("the displayed form is valid");
            assert_eq!((again.to_string(), again.namespace()), (list.to_string(), list.namespace()));
        }
        Err(error) => assert!(error.to_string().len() <= 1_000 + 16 * text.len(), "{error}"),
    }
}

/// Parses the first line as the header `traceparent`, and the rest as `tracestate`. The ids and flags must
/// survive a round trip.
#[cfg(feature = "opentelemetry_0_33")]
pub fn trace_headers(data: &[u8]) {
    use windlass_protocol::job::{JobSpec, Payload};

    use crate::spans::trace_headers::{read, write};

    let Ok(text) = std::str::from_utf8(data) else { return };
    let (parent, state) = text.split_once('\n').unwrap_or((text, ""));
    let headers = [("traceparent", parent), ("tracestate", state)];
    let Some(span) = read(&headers.map(|(name, value)| (name.to_owned(), value.to_owned()))) else { return };
    let mut job = JobSpec::new("k", Payload::json("1"));
    write(&span, &mut job);
    // The headers are left out if they would make the job invalid.
    let headers = &job.meta_mut().headers;
    if !headers.is_empty() {
        let again = read(headers).expect("written headers can be read");
        assert_eq!((again.trace_id(), again.span_id()), (span.trace_id(), span.span_id()));
        assert_eq!(again.trace_flags(), span.trace_flags());
    }
}
