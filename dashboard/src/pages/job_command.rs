//! Builds the shell commands that a job's page offers for copying.

use serde_json::{Map, Value, json};
use windlass_core::job::{DEAD_LETTER, GROUP, NEEDS, amqp, needs_in};
use windlass_core::limits;
use windlass_core::requests::{JobView, body};
use windlass_core::retry::Backoff;
use windlass_core::schedule::{HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER};
use windlass_core::unique::{self, UniqueOption};

use crate::Dashboard;
use crate::format::{now, shell_quote};
use crate::layout::PageLayout;

/// The maximum size in bytes of a payload that is included in a command.
const PAYLOAD_BYTES_MAX: usize = 4 * 1024;
/// The job headers that are not copied into the `curl` command. The first three have their own fields in the
/// request, and the server sets the rest.
const NOT_COPIED: [&str; 7] =
    [GROUP, NEEDS, unique::HEADER, HEADER_SCHEDULE, HEADER_NOMINAL, HEADER_TRIGGER, DEAD_LETTER];
/// The headers that hold the encoded fields of another protocol. No command is offered for a job that has
/// one, since it belongs to that protocol's clients.
const ENVELOPES: [&str; 2] = [amqp::PROPERTIES, "faktory"];

/// The command that shows the job.
pub(super) fn get(shell: &PageLayout, view: &JobView) -> String {
    let server = shell.native_addr.as_ref().map(|addr| format!(" --server {}", shell_quote(addr)));
    format!("{}{}{}", view.get_command(), server.unwrap_or_default(), shell.namespace_option())
}

/// Returns a `curl` command that enqueues the same job again to run immediately, or `None` if no short
/// request can express the job.
pub(super) fn enqueue(dashboard: &Dashboard, shell: &PageLayout, view: &JobView) -> Option<String> {
    let body = shell_quote(&request_body(view)?);
    let scheme = if dashboard.options().tls { "https" } else { "http" };
    let url = shell_quote(&format!("{scheme}://{}{}/api/v1/jobs", shell.host, shell.base()));
    let token =
        if shell.visitor.is_some() { " -H \"authorization: Bearer $WINDLASS_ACCESS_TOKEN\"" } else { "" };
    Some(format!("curl {url}{token} -H 'content-type: application/json' -d {body}"))
}

fn request_body(view: &JobView) -> Option<String> {
    let is_foreign = view.headers.iter().any(|(name, _)| ENVELOPES.contains(&name.as_str()));
    if is_foreign || view.payload.data.len() > PAYLOAD_BYTES_MAX {
        return None;
    }
    let text = std::str::from_utf8(&view.payload.data).ok()?;
    let fields = Value::Object(fields(view)).to_string();
    let fields = fields.strip_suffix('}')?;
    // Insert the payload as text, so that its numbers and key order are preserved. Depending on the content
    // type, the server expects either raw JSON or a JSON string, so try both forms and use the one that
    // reproduces the job.
    [text.to_owned(), json!(text).to_string()]
        .into_iter()
        .map(|payload| format!("{fields},\"payload\":{payload}}}"))
        .find(|body| reproduces_job(body, view))
}

/// Whether the server would accept this request body and create a job with the same queue, kind and payload.
fn reproduces_job(body: &str, view: &JobView) -> bool {
    let read = body::one(body.as_bytes()).and_then(|job| job.into_spec(body::blank(), now()));
    let payload =
        if view.payload.is_json() { view.payload.data.trim_ascii() } else { &view.payload.data[..] };
    read.is_ok_and(|(queue, spec)| {
        queue.as_ref() == Some(&view.queue) && spec.kind == view.kind && spec.payload.data[..] == *payload
    })
}

/// Returns the fields of the request except the payload. Fields with their default value are left out.
fn fields(view: &JobView) -> Map<String, Value> {
    let group = view.headers.iter().find(|(name, _)| name == GROUP).map(|(_, group)| group.trim());
    let needs: Vec<&str> = needs_in(&view.headers).collect();
    let copied = view.headers.iter().filter(|(name, _)| !NOT_COPIED.contains(&name.as_str()));
    let headers: Map<String, Value> = copied.map(|(name, value)| (name.clone(), json!(value))).collect();
    let content_type = &view.payload.content_type;
    let fields = [
        ("queue", Some(json!(view.queue))),
        ("kind", Some(json!(view.kind))),
        ("content_type", (!content_type.is_empty()).then(|| json!(content_type))),
        ("priority", (view.priority != 0).then(|| json!(view.priority))),
        ("group", group.map(|group| json!(group))),
        ("needs", (!needs.is_empty()).then(|| json!(needs))),
        ("unique", UniqueOption::of(&view.headers).map(|unique| json!(unique))),
        (
            "max_attempts",
            (view.max_attempts != limits::MAX_ATTEMPTS_DEFAULT).then(|| json!(view.max_attempts)),
        ),
        ("backoff", (view.backoff != Backoff::default()).then(|| json!(view.backoff))),
        ("timeout_ms", view.timeout_ms.map(|ms| json!(ms))),
        ("retention_ms", view.retention_ms.map(|ms| json!(ms))),
        ("expires_in_ms", view.expires_at.map(|at| json!(at.since_ms(view.enqueued_at)))),
        ("tags", (!view.tags.is_empty()).then(|| json!(view.tags))),
        ("headers", (!headers.is_empty()).then_some(Value::Object(headers))),
    ];
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}
