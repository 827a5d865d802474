//! Accepts CloudEvents 1.0 over HTTP. Each event becomes a job whose kind is the event's type. All three
//! modes of the HTTP binding are supported.
//!
//! The job's id is derived from the event's source and id, so that a repeated event creates no second job.
//! The other attributes become headers of the job, named as in the HTTP binding: `ce-source`, `ce-subject`,
//! and so on.
//!
//! Specification: <https://github.com/cloudevents/spec>, files `bindings/http-protocol-binding.md`,
//! `formats/json-format.md` and `extensions/distributed-tracing.md`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, web};
use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use windlass_protocol::id::JobId;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::{JSON, JobSpec, Payload};
use windlass_protocol::limits;
use windlass_protocol::requests::{Publish, body};

use super::jobs::{Taken, TakenAll, submit};
use super::{BATCH_BODY_BYTES_MAX, json, messages, percent_decode, query, read_body};
use crate::Dashboard;
use crate::format::now;
use crate::problem::{HttpResult, Problem};

/// Attributes that become fields of the job instead of headers.
const OWN: [&str; 3] = ["specversion", "id", "type"];
/// The members of a JSON event that hold or describe its data, and so are not attributes. They are listed
/// explicitly because other names that start with `data`, such as `dataschema`, are attributes.
const DATA: [&str; 3] = ["data", "data_base64", "datacontenttype"];
/// The default content type for data that is not JSON.
const BYTES: &str = "application/octet-stream";
/// The attributes for distributed tracing. Workers expect them as headers without the prefix `ce-`.
const TRACE: [&str; 2] = ["traceparent", "tracestate"];
/// A lenient Base64 decoder, because some encoders leave non-zero bits after the last byte.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Into {
    #[serde(default, deserialize_with = "windlass_protocol::id::typed_queue")]
    queue: Option<QueueName>,
    /// If set, the event is published to this exchange instead of being enqueued. Its type is the default
    /// routing key.
    exchange: Option<String>,
    key: Option<String>,
}

/// An event, independent of the mode in which it was sent.
struct Event {
    attributes: BTreeMap<String, String>,
    /// The content type exactly as it was sent, or empty if there was none.
    media: String,
    payload: Payload,
}

pub(crate) async fn take(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let Into { queue, exchange, key } = query(&req)?;
    if queue.is_some() && exchange.is_some() {
        return Err(Problem::invalid("give queue or exchange, not both"));
    }
    let queue = queue.unwrap_or_default();
    let bytes = read_body(&req, payload, BATCH_BODY_BYTES_MAX).await?.bytes;
    let events = events(&req, &bytes)?;
    if events.is_empty() {
        return Ok(json(StatusCode::OK, &TakenAll { jobs: Vec::new() }));
    }
    let several = events.len() > 1;
    let mut specs = Vec::with_capacity(events.len());
    for (index, event) in events.into_iter().enumerate() {
        specs.push(event.into_spec(&queue).map_err(|mut problem| {
            if several {
                problem.detail = format!("event {index}: {}", problem.detail);
            }
            problem
        })?);
    }
    if exchange.is_some() || key.is_some() {
        let mut jobs = Vec::with_capacity(specs.len());
        for job in specs {
            let routing_key = key.clone().unwrap_or_else(|| job.kind.clone());
            let message = Publish { exchange: exchange.clone(), routing_key, job, must_route: false };
            let sent = messages::send(&dashboard, message).await;
            jobs.push(Taken::from(&sent.map_err(|problem| problem.after_part(!jobs.is_empty()))?));
        }
        return Ok(json(StatusCode::CREATED, &TakenAll { jobs }));
    }
    let entries = submit(&dashboard, queue, specs).await?;
    let known = entries.iter().all(|entry| entry.duplicate);
    let status = if known { StatusCode::OK } else { StatusCode::CREATED };
    Ok(json(status, &TakenAll { jobs: entries.iter().map(Taken::from).collect() }))
}

fn events(req: &HttpRequest, bytes: &Bytes) -> Result<Vec<Event>, Problem> {
    let of = |name: &str| req.headers().get(name).and_then(|value| value.to_str().ok());
    let media = of(header::CONTENT_TYPE.as_str()).unwrap_or("");
    match essence(media).as_str() {
        "application/cloudevents+json" => Ok(vec![structured(body::read(bytes)?)?]),
        "application/cloudevents-batch+json" => {
            let all: Vec<BTreeMap<Cow<'_, str>, &RawValue>> = body::read(bytes)?;
            if all.len() > limits::BATCH_JOBS_MAX {
                let detail = format!("a batch may contain at most {} events", limits::BATCH_JOBS_MAX);
                return Err(Problem::invalid(detail));
            }
            all.into_iter().map(structured).collect()
        }
        _ if of("ce-specversion").is_some() => Ok(vec![binary(req, media, bytes)?]),
        _ => {
            let detail = "send an event as application/cloudevents+json, as \
                          application/cloudevents-batch+json, or as any content with the \
                          headers ce-specversion, ce-id, ce-source and ce-type";
            let (status, title) = (StatusCode::UNSUPPORTED_MEDIA_TYPE, "Not a CloudEvent");
            Err(Problem::new(status, "unsupported_media_type", title, detail))
        }
    }
}

/// Parses an event in structured mode, which has the attributes and the data in one JSON object.
fn structured(members: BTreeMap<Cow<'_, str>, &RawValue>) -> Result<Event, Problem> {
    let mut attributes = BTreeMap::new();
    for (name, value) in members.iter().filter(|(name, _)| !DATA.contains(&name.as_ref())) {
        let raw = value.get();
        if raw != "null" {
            let text = if raw.starts_with('"') { serde_json::from_str(raw).ok() } else { None };
            if text.is_none() && raw.starts_with(['{', '[', '"']) {
                return Err(Problem::invalid(format!(
                    "the attribute {name:?} must be a string, a number or a boolean"
                )));
            }
            attributes.insert(name.to_string(), text.unwrap_or_else(|| raw.to_owned()));
        }
    }
    let text_of = |name: &str| match members.get(name).map(|value| value.get()) {
        None | Some("null") => Ok(None),
        Some(raw) => serde_json::from_str::<String>(raw)
            .map(Some)
            .map_err(|_| Problem::invalid(format!("the attribute {name:?} must be a string"))),
    };
    let media = text_of("datacontenttype")?.unwrap_or_default();
    let coded = text_of("data_base64")?;
    // Some libraries write all members, with null for missing ones.
    let data = members.get("data").filter(|data| coded.is_none() || data.get() != "null");
    let payload = match (data, coded) {
        (Some(_), Some(_)) => return Err(Problem::invalid("give data or data_base64, not both")),
        (None, Some(coded)) => {
            let data =
                base64(&coded).ok_or_else(|| Problem::invalid("data_base64 is not base64 (RFC 4648 §4)"))?;
            payload_of(&media, data.into()).map_err(|_| {
                Problem::invalid(format!("data_base64 does not contain JSON, although its type is {media}"))
            })?
        }
        (Some(data), None) if media.is_empty() || windlass_protocol::job::is_json_type(&media) => {
            Payload::json(data.get().to_owned())
        }
        (Some(data), None) => {
            // Data that is not JSON is sent as a JSON string.
            let text: String = serde_json::from_str(data.get()).map_err(|_| {
                Problem::invalid(format!(
                    "data of the type {media} must be a string, or be sent as data_base64"
                ))
            })?;
            Payload { content_type: media.clone(), data: text.into() }
        }
        (None, None) => Payload::json("null"),
    };
    Ok(Event { attributes, media, payload })
}

/// Parses an event in binary mode, which has the attributes in headers and the data in the body.
fn binary(req: &HttpRequest, media: &str, bytes: &Bytes) -> Result<Event, Problem> {
    let mut attributes = BTreeMap::new();
    for (name, value) in req.headers() {
        let Some(name) = name.as_str().strip_prefix("ce-") else { continue };
        let text = std::str::from_utf8(value.as_bytes()).ok().and_then(|text| percent_decode(&unquote(text)));
        let text = text.ok_or_else(|| Problem::invalid(format!("the header ce-{name} is not UTF-8")))?;
        attributes.insert(name.to_owned(), text);
    }
    let payload = if bytes.is_empty() { Payload::json("null") } else { payload_of(media, bytes.clone())? };
    Ok(Event { attributes, media: media.to_owned(), payload })
}

/// Builds a payload that keeps the complete `Content-Type`, because a type such as `multipart/mixed` cannot
/// be parsed without its parameters. Data without a type is treated as JSON if it parses as JSON (RFC 9110
/// §8.3 allows guessing).
pub(super) fn payload_of(media: &str, data: Bytes) -> Result<Payload, Problem> {
    if windlass_protocol::job::is_json_type(media) {
        body::read::<&RawValue>(&data)?;
        return Ok(Payload::json(data));
    }
    Ok(match media {
        "" if body::read::<&RawValue>(&data).is_ok() => Payload::json(data),
        "" => Payload { content_type: BYTES.to_owned(), data },
        _ => Payload { content_type: media.to_owned(), data },
    })
}

/// Returns the content type without parameters, in lower case.
fn essence(media: &str) -> String {
    media.split(';').next().unwrap_or("").trim().to_ascii_lowercase()
}

/// Removes the double quotes from a header's value (RFC 9110 §5.6.4). An unpaired quote is an ordinary
/// character.
pub(crate) fn unquote(text: &str) -> Cow<'_, str> {
    if !text.contains('"') {
        return Cow::Borrowed(text);
    }
    let (mut out, mut quoted) = (String::with_capacity(text.len()), false);
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        match next {
            '"' => quoted = !quoted,
            '\\' if quoted => out.extend(rest.next()),
            _ => out.push(next),
        }
    }
    if quoted { Cow::Borrowed(text) } else { Cow::Owned(out) }
}

impl Event {
    fn into_spec(self, queue: &QueueName) -> Result<JobSpec, Problem> {
        let Event { attributes, media, payload } = self;
        let needed = |name: &str| {
            let value = attributes.get(name).filter(|value| !value.is_empty());
            value.ok_or_else(|| Problem::invalid(format!("the event has no {name}")))
        };
        if needed("specversion")? != "1.0" {
            let version = &attributes["specversion"];
            return Err(Problem::invalid(format!("specversion must be 1.0, not {version:?}")));
        }
        let (id, source) = (needed("id")?, needed("source")?);
        let mut spec = JobSpec::new(needed("type")?.clone(), payload);
        spec.id = Some(JobId::derived(format!("event {queue} {} {source} {id}", source.len())));
        let others = attributes.iter().filter(|(name, _)| !OWN.contains(&name.as_str()));
        let mut headers = vec![("ce-id".to_owned(), id.clone())];
        headers.extend(others.map(|(name, value)| (format!("ce-{name}"), value.clone())));
        let mut more: Vec<_> = TRACE
            .iter()
            .filter_map(|name| Some(((*name).to_owned(), attributes.get(*name)?.clone())))
            .collect();
        // All JSON payloads are stored with the same content type, so a more specific type such as
        // application/vnd.api+json is kept in a header.
        if spec.payload.is_json() && !media.is_empty() && essence(&media) != JSON {
            more.push(("ce-datacontenttype".to_owned(), media));
        }
        spec.meta_mut().headers = [headers.clone(), more].concat();
        if spec.validate(now()).is_err() {
            // The optional headers are omitted if they would exceed the limit for a job's headers.
            spec.meta_mut().headers = headers;
            spec.validate(now())?;
        }
        Ok(spec)
    }
}

/// Decodes Base64 (RFC 4648 §4) with optional padding. Returns `None` if the text is invalid.
fn base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.trim_end_matches('=')).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_strings_in_headers_are_unquoted() {
        for (header, value) in [
            ("plain", "plain"),
            (r#""larger context""#, "larger context"),
            (r#"a "b \" c" d"#, r#"a b " c d"#),
            (r#"5" pipe"#, r#"5" pipe"#),
            (r#""ends in \"#, r#""ends in \"#),
        ] {
            assert_eq!(unquote(header), value, "{header}");
        }
    }

    #[test]
    fn all_json_media_types_are_recognised() {
        for media in [
            "application/json; charset=utf-8",
            "Application/JSON",
            "text/json",
            "application/vnd.api+json;v=1",
        ] {
            assert!(windlass_protocol::job::is_json_type(media), "{media}");
        }
        for media in ["", "json", "application/jsonl", "application/xml; a=b/json"] {
            assert!(!windlass_protocol::job::is_json_type(media), "{media}");
        }
    }

    /// The test vectors of RFC 4648 §10, and invalid input.
    #[test]
    fn base64_follows_the_rfc() {
        let cases = [
            ("", ""),
            ("Zg==", "f"),
            ("Zm8=", "fo"),
            ("Zm9v", "foo"),
            ("Zm9vYg", "foob"),
            ("Zm9vYmE=", "fooba"),
        ];
        for (coded, plain) in cases {
            assert_eq!(base64(coded).as_deref(), Some(plain.as_bytes()), "{coded}");
        }
        for broken in ["Z", "Zm9v!", "Zm 9v", "Z=g="] {
            assert_eq!(base64(broken), None, "{broken}");
        }
    }
}
