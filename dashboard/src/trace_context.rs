//! Carries the W3C trace context of an HTTP request into its jobs, and links a job to its trace.

use actix_web::HttpRequest;
use windlass_core::job::JobSpec;
use windlass_core::time::Timestamp;

const PARENT: &str = "traceparent";
const STATE: &str = "tracestate";
/// The maximum length of a `tracestate` that is copied, which is the least that the standard asks for.
const STATE_BYTES_MAX: usize = 512;

/// Returns the trace id of a valid `traceparent`.
fn trace_id(parent: &str) -> Option<&str> {
    let is_hex = |part: &str, length| {
        part.len() == length && part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    };
    let [version, trace, span, flags] = parent.trim().split('-').collect::<Vec<_>>()[..] else { return None };
    let is_valid = is_hex(version, 2) && is_hex(trace, 32) && is_hex(span, 16) && is_hex(flags, 2);
    (is_valid && trace.bytes().any(|digit| digit != b'0')).then_some(trace)
}

/// Adds the trace context of the request to a job that has none. The job is left unchanged if the context is
/// invalid or would exceed the limits for headers, because tracing must never make a request fail.
pub(crate) fn inherit(req: &HttpRequest, job: &mut JobSpec, now: Timestamp) {
    let header = |name: &str| req.headers().get(name)?.to_str().ok();
    let Some(parent) = header(PARENT).filter(|parent| trace_id(parent).is_some()) else { return };
    let headers = &mut job.options_mut().headers;
    let own = headers.len();
    if headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(PARENT) || name.eq_ignore_ascii_case(STATE)) {
        return;
    }
    headers.push((PARENT.to_owned(), parent.trim().to_owned()));
    headers.extend(
        header(STATE)
            .filter(|state| state.len() <= STATE_BYTES_MAX)
            .map(|state| (STATE.to_owned(), state.to_owned())),
    );
    if job.validate(now).is_err() {
        job.options_mut().headers.truncate(own);
    }
}

/// Returns the id of a job's trace, if its headers have a valid context.
pub(crate) fn trace_of(headers: &[(String, String)]) -> Option<&str> {
    trace_id(&headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(PARENT))?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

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
