//! Reads and writes the W3C trace context in a job's headers. The global propagator is not used, because it
//! does nothing by default, and other workers expect this format whatever the application has configured.

use opentelemetry_0_33::trace::{SpanContext, SpanId, TraceFlags, TraceId};
use windlass_protocol::job::JobSpec;

use crate::job::now;

const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";

pub(super) fn are_set(job: &JobSpec) -> bool {
    job.meta().headers.iter().any(|(name, _)| name == TRACEPARENT || name == TRACESTATE)
}

/// Adds the headers to a valid job, unless they would exceed its limits: tracing must not fail an enqueue.
pub(crate) fn write(span: &SpanContext, job: &mut JobSpec) {
    if !span.is_valid() {
        return;
    }
    let headers = &mut job.meta_mut().headers;
    let count = headers.len();
    let parent = format!("00-{}-{}-{:02x}", span.trace_id(), span.span_id(), span.trace_flags());
    headers.push((TRACEPARENT.to_owned(), parent));
    let state = Some(span.trace_state().header()).filter(|state| !state.is_empty());
    headers.extend(state.map(|state| (TRACESTATE.to_owned(), state)));
    if job.validate(now()).is_err() {
        job.meta_mut().headers.truncate(count);
    }
}

/// Returns `None` if `traceparent` is missing or invalid. An invalid `tracestate` is left out.
pub(crate) fn read(headers: &[(String, String)]) -> Option<SpanContext> {
    let header =
        |wanted: &str| headers.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.trim());
    let mut fields = header(TRACEPARENT)?.split('-');
    let mut hex = |digits: usize| {
        let is_hex = |field: &&str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        fields.next().filter(|field| field.len() == digits).filter(is_hex)
    };
    let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    // Later versions may append fields.
    if version == "ff" || (version == "00" && fields.next().is_some()) {
        return None;
    }
    let flags = TraceFlags::new(u8::from_str_radix(flags, 16).ok()?);
    let state = header(TRACESTATE).and_then(|state| state.parse().ok()).unwrap_or_default();
    let (trace, span) = (TraceId::from_hex(trace).ok()?, SpanId::from_hex(span).ok()?);
    Some(SpanContext::new(trace, span, flags, true, state)).filter(SpanContext::is_valid)
}

#[cfg(test)]
mod tests {
    use windlass_protocol::job::Payload;
    use windlass_protocol::limits::HEADERS_MAX;

    use super::*;

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-00c7c989f97918e1-01";

    fn parse(parent: &str) -> Option<SpanContext> {
        read(&[(TRACEPARENT.to_owned(), parent.to_owned()), (TRACESTATE.to_owned(), "a=1,b=2".to_owned())])
    }

    fn written(span: &SpanContext, own_headers: usize) -> Vec<String> {
        let mut job = JobSpec::new("k", Payload::json("1"));
        job.meta_mut().headers = (0..own_headers).map(|n| (format!("h{n}"), String::new())).collect();
        write(span, &mut job);
        job.meta_mut().headers.drain(own_headers..).map(|(_, value)| value).collect()
    }

    #[test]
    fn context_is_written_as_it_was_read_if_the_job_has_room() {
        let span = parse(&format!(" {PARENT}\n")).expect("a valid header");
        assert_eq!(written(&span, HEADERS_MAX - 2), [PARENT, "a=1,b=2"]);
        assert_eq!(written(&span, HEADERS_MAX - 1), [""; 0]);
    }

    #[test]
    fn invalid_traceparent_is_ignored() {
        let zero_span = PARENT.replace("00c7c989f97918e1", &"0".repeat(16));
        let others =
            [format!("{PARENT}-00"), PARENT.replacen("00", "ff", 1), PARENT.to_uppercase(), zero_span];
        assert!(others.iter().all(|parent| parse(parent).is_none()));
        assert!(parse(&format!("{}-later", PARENT.replacen("00", "01", 1))).is_some());
        for at in 0..PARENT.len() {
            assert_eq!(parse(&PARENT[..at]), None);
            for wrong in ["", "+", "g", "é", "00", "--"] {
                let parent = format!("{}{wrong}{}", &PARENT[..at], &PARENT[at + 1..]);
                assert_eq!(parse(&parent), None, "{parent}");
            }
        }
    }
}
