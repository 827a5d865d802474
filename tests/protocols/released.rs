//! Compares the operations, frames, routes and OpenAPI document with those of the newest release.

use std::collections::BTreeSet;

use serde_json::Value;
use windlass_core::access::Operation;
use windlass_core::id::JobId;
use windlass_core::requests::{ErrorCode, Request};
use windlass_core::wire::{decode_exact, encode_into};
use windlass_dashboard::ROUTES;

use crate::access::native::requests;
use crate::http::support::ApiServer;

const RECORD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/protocols/released.txt");

/// Removes the texts for readers, which may be improved.
fn remove_texts(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members
                .retain(|name, it| !(it.is_string() && ["description", "summary"].contains(&name.as_str())));
            members.values_mut().for_each(remove_texts);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_texts),
        _ => {}
    }
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Returns a line for each parameter, body and successful response, and for each member of a schema.
fn openapi_lines() -> Vec<String> {
    let (mut document, mut lines) = (ApiServer::open().get("/api/v1/openapi.json"), Vec::new());
    remove_texts(&mut document);
    for (path, methods) in members(&document["paths"]) {
        for (method, operation) in members(methods) {
            let id = operation["operationId"].as_str().expect("an id");
            lines.push(format!("openapi {id} {method} {path} {}", operation["requestBody"]));
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            lines.extend(parameters.map(|parameter| format!("openapi {id} {parameter}")));
            let successes = members(&operation["responses"]).filter(|(status, _)| status.starts_with('2'));
            lines.extend(successes.map(|(status, response)| format!("openapi {id} {status} {response}")));
        }
    }
    for (name, schema) in members(&document["components"]["schemas"]) {
        if schema["properties"].is_null() {
            lines.push(format!("schema {name} {schema}"));
        }
        for (member, shape) in members(&schema["properties"]) {
            let is_required =
                schema["required"].as_array().is_some_and(|all| all.iter().any(|it| it == member));
            lines.push(format!("schema {name}.{member}{} {shape}", if is_required { "" } else { "?" }));
        }
    }
    lines.iter().map(|line| line.replace('"', "").replace("#/components/schemas/", "")).collect()
}

/// The recorded operations that are now part of another one.
const MERGED: &[(&str, Operation)] = &[
    // Jobs and queues
    ("job.list", Operation::SearchJobs),
    ("job.retry.reset", Operation::RetryJob),
    ("dead.retry.reset", Operation::RetryDead),
    ("queue.groups.set", Operation::ChangeGroupLimits),
    ("queue.events.get", Operation::GetQueueSettings),
    ("queue.length.get", Operation::GetQueueSettings),
    ("queue.limits.get", Operation::GetQueueSettings),
    ("queue.retention.get", Operation::GetQueueSettings),
    ("queue.events.set", Operation::ChangeQueueSettings),
    ("queue.group_by.set", Operation::ChangeQueueSettings),
    ("queue.length.set", Operation::ChangeQueueSettings),
    ("queue.limits.set", Operation::ChangeQueueSettings),
    ("queue.retention", Operation::ChangeQueueSettings),
    ("queue.retention.set", Operation::ChangeQueueSettings),
    // Steps and workflows
    ("batch.add.at", Operation::AddToBatch),
    ("job.signal", Operation::SendSignal),
    ("job.signal.append", Operation::SendSignal),
    ("step.save", Operation::SaveValue),
    ("step.save.forget", Operation::SaveValue),
    ("step.wait", Operation::AwaitAny),
    ("step.wait.check", Operation::AwaitAny),
    ("step.wait.first", Operation::AwaitAny),
    ("workflow.find", Operation::ListWorkflows),
    ("workflow.signal", Operation::SendSignal),
    ("workflow.start.options", Operation::StartWorkflow),
    // Messages, streams, schedules and alerts
    ("queue.topics.add", Operation::Subscribe),
    ("schedule.backfill", Operation::TriggerSchedule),
    ("alert.list", Operation::GetAlerts),
    ("stream.consumer.store", Operation::SetStreamConsumer),
    ("stream.put.expiry", Operation::PutStream),
    ("stream.read.incarnation", Operation::ReadStream),
];

/// The recorded requests that the ordinary producers and workers of the release send.
const KEPT_REQUESTS: &[&str] = &[
    "batch.add",
    "batch.close",
    "job.cancel",
    "job.delay.explain",
    "job.enqueue",
    "job.find",
    "job.get",
    "job.output.emit",
    "job.signal.options",
    "job.wait",
    "job.wait.many",
    "job.wake_on_cancel",
    "message.publish",
    "message.publish.many",
    "queue.subscribe",
    "queue.topics.add",
    "schedule.put",
    "step.list",
    "step.save",
    "step.save.forget",
    "step.save.options",
    "step.wait.any",
    "step.wait.check",
    "time.get",
    "worker.blocked",
    "workflow.results",
    "workflow.start",
    "workflow.start.options",
    "workflow.start.options",
];

fn successor(name: &str) -> Operation {
    let current = Operation::ALL.iter().copied().find(|it| it.name() == name);
    let merged = MERGED.iter().find(|(old, _)| *old == name).map(|(_, new)| *new);
    current.or(merged).unwrap_or_else(|| panic!("add the operation that replaces {name} to MERGED"))
}

fn rights(operation: Operation) -> String {
    let (need, audited, all) = (operation.need(), operation.is_audited(), operation.reaches_everything());
    format!("{need:?} audited={audited} all_queues={all}")
}

fn properties(request: &Request) -> String {
    format!("repeat={} {:?}", request.may_be_repeated(), request.target())
}

fn http_lines() -> BTreeSet<String> {
    let routes = ROUTES.iter().map(|it| format!("route {} {} {:?}", it.path, it.verb.name(), it.gate));
    routes.chain(openapi_lines()).collect()
}

/// Returns the name and the rest of each recorded line of one kind.
fn recorded(kind: &str) -> Vec<(String, String)> {
    let text = std::fs::read_to_string(RECORD).expect("the record exists");
    let lines = text.lines().filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' ')?.split_once(' '));
    let lines = Vec::from_iter(lines.map(|(name, rest)| (name.to_owned(), rest.to_owned())));
    assert!(lines.len() > 100, "the record of each {kind} is incomplete");
    lines
}

#[test]
fn released_routes_are_unchanged() {
    let lines = ["route", "openapi", "schema"]
        .into_iter()
        .flat_map(|kind| recorded(kind).into_iter().map(move |(name, rest)| format!("{kind} {name} {rest}")));
    let current = http_lines();
    let changed: Vec<_> = lines.filter(|line| !current.contains(line)).collect();
    assert!(changed.is_empty(), "these entries have changed or are missing: {changed:#?}");
}

#[test]
fn released_operations_and_their_successors_need_the_same_rights() {
    for (name, released) in recorded("operation") {
        assert_eq!(rights(successor(&name)), released, "{name}");
    }
}

#[test]
fn released_request_keeps_its_meaning_or_is_unsupported() {
    for (name, line) in recorded("request") {
        let (released, hex) = line.rsplit_once(' ').unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes = Vec::from_iter((0..hex.len()).step_by(2).map(byte));
        match decode_exact::<Request>(&bytes).unwrap_or_else(|error| panic!("{name}: {error}")) {
            Request::Unknown(request) => {
                assert!(!KEPT_REQUESTS.contains(&name.as_str()), "{name} must stay");
                assert_eq!(request.error.code, ErrorCode::Unsupported, "{name}");
                assert!(request.error.message.contains("rebuild"), "{name}");
            }
            request => {
                assert_eq!(Operation::of(&request), successor(&name), "{name}");
                assert_eq!(properties(&request), released, "{name}");
            }
        }
    }
}

#[test]
#[ignore = "rewrites the record; run it for a release"]
fn manual_record_the_interfaces() {
    let mut lines = http_lines();
    lines.extend(Operation::ALL.iter().map(|it| format!("operation {} {}", it.name(), rights(*it))));
    for (request, _) in requests("a", "s", JobId([7; 16])) {
        let mut bytes = Vec::new();
        encode_into(&mut bytes, &request);
        let (name, hex) = (Operation::of(&request).name(), crate::native::hex(&bytes));
        lines.insert(format!("request {name} {} {hex}", properties(&request)));
    }
    std::fs::write(RECORD, Vec::from_iter(lines).join("\n") + "\n").unwrap();
}
