//! Carries the W3C trace context of an HTTP request into its jobs, and links a job to its trace.

use actix_web::HttpRequest;
use windlass_protocol::job::JobSpec;
use windlass_protocol::time::Timestamp;

const PARENT: &str = "traceparent";
const STATE: &str = "tracestate";
/// The maximum length of a `tracestate` that is copied, which is the least that the standard asks for.
const STATE_BYTES_MAX: usize = 512;

/// Returns the trace id of a valid `traceparent`.
fn trace_id(parent: &str) -> Option<&str> {
    let is_hex = |part: &str, length| {
        part.len() == length && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    };
    let fields: Vec<_> = parent.trim().splitn(5, '-').collect();
    let [version, trace, span, flags, ref rest @ ..] = fields[..] else { return None };
    let is_id = |part: &str, length| is_hex(part, length) && part.bytes().any(|digit| digit != b'0');
    // Later versions may have further fields.
    let has_version = is_hex(version, 2) && version != "ff" && (version != "00" || rest.is_empty());
    (has_version && is_id(trace, 32) && is_id(span, 16) && is_hex(flags, 2)).then_some(trace)
}

/// Adds the trace context of the request to a job that has none. The job is left unchanged if the context is
/// invalid or would exceed the limits for headers, because tracing must never make a request fail.
pub(crate) fn inherit(req: &HttpRequest, job: &mut JobSpec, now: Timestamp) {
    let all = |name: &'static str| req.headers().get_all(name).filter_map(|value| value.to_str().ok());
    let Some(parent) = all(PARENT).next().filter(|parent| trace_id(parent).is_some()) else { return };
    let headers = &mut job.meta_mut().headers;
    let own = headers.len();
    if headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(PARENT) || name.eq_ignore_ascii_case(STATE)) {
        return;
    }
    headers.push((PARENT.to_owned(), parent.trim().to_owned()));
    let state = all(STATE).filter(|part| !part.is_empty()).collect::<Vec<_>>().join(",");
    headers.extend((1..=STATE_BYTES_MAX).contains(&state.len()).then(|| (STATE.to_owned(), state)));
    if job.validate(now).is_err() {
        job.meta_mut().headers.truncate(own);
    }
}

/// Returns the id of a job's trace, if its headers have a valid context.
pub(crate) fn trace_of(headers: &[(String, String)]) -> Option<&str> {
    trace_id(&headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(PARENT))?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT_IDS: &str = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7";

    #[test]
    fn only_later_versions_may_have_further_fields() {
        assert!(trace_id(&format!("01-{PARENT_IDS}-01-more")).is_some());
        let zeros = PARENT_IDS.replace("00f067aa0ba902b7", &"0".repeat(16));
        for wrong in
            [format!("00-{PARENT_IDS}-01-more"), format!("ff-{PARENT_IDS}-01"), format!("00-{zeros}-01")]
        {
            assert_eq!(trace_id(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn several_tracestate_headers_are_combined() {
        let request = actix_web::test::TestRequest::default()
            .append_header((PARENT, format!("00-{PARENT_IDS}-01")))
            .append_header((STATE, "a=1"))
            .append_header((STATE, "b=2"));
        let mut job = JobSpec::new("k", windlass_protocol::job::Payload::json("1"));
        inherit(&request.to_http_request(), &mut job, Timestamp(0));
        assert_eq!(job.meta_mut().headers[1], (STATE.to_owned(), "a=1,b=2".to_owned()));
    }

    #[test]
    fn only_32_hexadecimal_digits_are_a_trace_id() {
        let id = "4bf92f3577b34da6a3ce929d0e0e4736";
        assert_eq!(trace_id(&format!("00-{id}-00f067aa0ba902b7-01")), Some(id));
        for wrong in
            [id.replace('4', "/"), "0".repeat(32), id[1..].to_owned(), "é".repeat(16), format!("{id}-{id}")]
        {
            assert_eq!(trace_id(&format!("00-{wrong}-00f067aa0ba902b7-01")), None, "{wrong}");
        }
    }
}
