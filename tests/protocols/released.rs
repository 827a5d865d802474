//! Compares the requests, rights, audit names, routes and OpenAPI document with those of the newest release.
//! They may gain entries, but every recorded one must stay as it is.

use std::collections::BTreeSet;

use serde_json::Value;
use windlass_core::access::{Operation, Target};
use windlass_core::id::JobId;
use windlass_core::wire::encode_into;
use windlass_dashboard::ROUTES;

use crate::access::native::requests;
use crate::http::support::Site;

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
    let (mut document, mut lines) = (Site::open().get("/api/v1/openapi.json"), Vec::new());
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

fn current_lines() -> BTreeSet<String> {
    let operations = Operation::ALL.iter().map(|it| {
        let (name, need, audited, all) = (it.name(), it.need(), it.is_audited(), it.reaches_everything());
        format!("operation {name} {} {need:?} audited={audited} all_queues={all}", *it as usize)
    });
    let requests = requests("a", "s", JobId([7; 16])).into_iter().map(|(request, _)| {
        let mut bytes = Vec::new();
        encode_into(&mut bytes, &request);
        format!(
            "request {} repeat={} {:?} {}",
            Operation::of(&request).name(),
            request.may_be_repeated(),
            Target::of(&request),
            crate::native::hex(&bytes)
        )
    });
    let routes = ROUTES.iter().map(|it| format!("route {} {} {:?}", it.path, it.verb.name(), it.gate));
    operations.chain(requests).chain(routes).chain(openapi_lines()).collect()
}

#[test]
fn released_requests_rights_and_routes_are_unchanged() {
    let (recorded, current) = (std::fs::read_to_string(RECORD).unwrap(), current_lines());
    assert!(recorded.lines().count() > 1_000, "the record is incomplete");
    let changed: Vec<_> = recorded.lines().filter(|line| !current.contains(*line)).collect();
    assert!(changed.is_empty(), "these entries have changed or are missing: {changed:#?}");
}

#[test]
#[ignore = "rewrites the record; run it for a release"]
fn manual_record_the_interfaces() {
    std::fs::write(RECORD, Vec::from_iter(current_lines()).join("\n") + "\n").unwrap();
}
