//! Collects the schemas of the types that the routes accept and return, and simplifies them for readers and
//! code generators. The doc comments of those types are the descriptions in the OpenAPI document.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

/// The schemas of objects that have undocumented fields, or may get new fields in a later version.
const OPEN: [&str; 8] =
    ["CloudEvent", "Count", "HistoryPoint", "Node", "Schedule", "Store", "Taken", "TakenAll"];

/// The fields that a response omits if they do not apply, by the name of the schema. All other fields of a
/// response are always present, even if they are null.
const OMITTED: [(&str, &[&str]); 19] = [
    ("AccessToken", &["web", "proxy"]),
    ("AccessTokenMade", &["web", "proxy"]),
    ("DeclarationResult", &["warning"]),
    ("StepSaved", &["cancelled", "expired", "at"]),
    ("EndedWaits", &["cancelled"]),
    (
        "Job",
        &[
            "message_headers",
            "payload_base64",
            "last_progress",
            "redeliver",
            "keep_expiry",
            "live_log",
            "waiting_for",
            "hook",
            "ended",
        ],
    ),
    ("JobProgress", &["data"]),
    ("OutputEvent", &["value", "step", "text", "since", "reason", "percent", "message", "data", "state"]),
    ("OutputPage", &["error"]),
    ("Problem", &["retry_after_ms", "queue", "limit", "max", "outage"]),
    ("ReportStatus", &["detail"]),
    ("Schedule", &["cron", "every_ms", "exchange", "publish", "payload", "content_type"]),
    ("Schedule", &["timeout_ms", "max_attempts", "backoff", "retention_ms", "tags", "headers"]),
    ("Schedule", &["catch_up_max", "overlap", "spread_ms", "from", "until", "finished", "workflow"]),
    ("Schedule", &["redeliver", "keep_expiry", "live_log", "error"]),
    // A schedule that starts a workflow has no job.
    ("Schedule", &["queue", "kind", "priority", "group", "needs", "unique"]),
    ("SourcedSetting", &["overridden"]),
    ("Taken", &["duplicate_of", "other_kind", "other_payload"]),
    ("WaitError", &["queue"]),
];

type Schemas = BTreeMap<String, Value>;

/// Refers to the schema of a type in a way that can be stored in a constant.
#[derive(Clone, Copy)]
pub(super) struct SchemaOf {
    name: fn() -> Cow<'static, str>,
    schema: fn() -> RefOr<Schema>,
    add_dependencies: fn(&mut Vec<(String, RefOr<Schema>)>),
}

impl SchemaOf {
    pub(super) const fn new<T: ToSchema>() -> SchemaOf {
        SchemaOf { name: T::name, schema: T::schema, add_dependencies: T::schemas }
    }

    pub(super) fn name(&self) -> Cow<'static, str> {
        (self.name)()
    }
}

/// Returns the schemas of these request and response bodies and of all types that they contain, by name.
pub(super) fn collect(requests: &[SchemaOf], responses: &[SchemaOf]) -> Schemas {
    let mut derived = Vec::new();
    for root in requests.iter().chain(responses) {
        derived.push((root.name().into_owned(), (root.schema)()));
        (root.add_dependencies)(&mut derived);
    }
    let derived: Schemas = derived.into_iter().map(|(name, schema)| (name, json!(schema))).collect();
    let mut all = derived.clone();
    all.values_mut().for_each(|schema| simplify(schema, &derived));

    let (in_requests, in_responses) = (reachable(requests, &all), reachable(responses, &all));
    all.retain(|name, _| in_requests.contains(name) || in_responses.contains(name));
    for (name, schema) in &mut all {
        let Some(properties) = schema["properties"].as_object() else { continue };
        if !in_requests.contains(name) {
            let is_present = |field: &&String| {
                !OMITTED.iter().any(|(schema, fields)| schema == name && fields.contains(&field.as_str()))
            };
            schema["required"] = properties.keys().filter(is_present).cloned().collect();
        }
        if !OPEN.contains(&name.as_str()) {
            schema["additionalProperties"] = false.into();
        }
    }
    all
}

/// Returns the name of the schema that `schema` refers to, if it is a reference.
fn referenced_name(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

/// Returns the names of `roots` and of all schemas that they refer to, directly or indirectly.
fn reachable(roots: &[SchemaOf], all: &Schemas) -> BTreeSet<String> {
    let mut names: BTreeSet<String> = roots.iter().map(|root| root.name().into_owned()).collect();
    let mut pending: Vec<&Value> = names.iter().filter_map(|name| all.get(name)).collect();
    while let Some(value) = pending.pop() {
        if let Some(name) = referenced_name(value)
            && names.insert(name.to_owned())
        {
            pending.extend(all.get(name));
        }
        pending.extend(value.as_object().into_iter().flat_map(Map::values));
        pending.extend(value.as_array().into_iter().flatten());
    }
    names
}

/// Removes Rust-specific constructs from a derived schema and from its nested schemas.
fn simplify(schema: &mut Value, derived: &Schemas) {
    merge_flattened(schema, derived);
    match schema {
        Value::Object(members) => members.values_mut().for_each(|member| simplify(member, derived)),
        Value::Array(items) => items.iter_mut().for_each(|item| simplify(item, derived)),
        _ => return,
    }
    inline_scalar(schema, derived);
    simplify_nullable(schema);
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace("`None`", "`null`").split_whitespace().collect::<Vec<_>>().join(" ");
    }
}

/// Turns the `allOf` that `#[serde(flatten)]` generates into a single object.
fn merge_flattened(schema: &mut Value, derived: &Schemas) {
    let Some(Value::Array(parts)) = schema.as_object_mut().and_then(|members| members.remove("allOf")) else {
        return;
    };
    let (mut properties, mut required) = (Map::new(), Vec::new());
    for part in &parts {
        let mut part = referenced_name(part).and_then(|name| derived.get(name)).unwrap_or(part).clone();
        merge_flattened(&mut part, derived);
        properties.extend(part["properties"].as_object().cloned().unwrap_or_default());
        required.extend(part["required"].as_array().cloned().unwrap_or_default());
    }
    schema["type"] = "object".into();
    schema["properties"] = properties.into();
    schema["required"] = required.into();
}

fn is_scalar(schema: &Value) -> bool {
    matches!(schema["type"].as_str(), Some("string" | "integer")) && schema["enum"].is_null()
}

/// Replaces a reference to a newtype, such as `Timestamp`, by the string or integer that it contains.
fn inline_scalar(schema: &mut Value, derived: &Schemas) {
    let target = referenced_name(schema).and_then(|name| derived.get(name));
    if let Some(scalar) = target.filter(|target| is_scalar(target)) {
        let field = std::mem::replace(schema, scalar.clone());
        if let Some(description) = field.get("description") {
            schema["description"] = description.clone();
        }
    }
}

/// Simplifies the `oneOf` that an `Option` generates. An optional scalar gets a list of types instead, and
/// for other types the description moves to the field.
fn simplify_nullable(schema: &mut Value) {
    let choices = schema.get_mut("oneOf").and_then(Value::as_array_mut).map(Vec::as_mut_slice);
    let Some([first, inner]) = choices else { return };
    if first["type"] != "null" {
        return;
    }
    if is_scalar(inner) {
        inner["type"] = json!([inner["type"], "null"]);
        *schema = inner.take();
    } else if let Some(description) = inner.as_object_mut().and_then(|inner| inner.remove("description")) {
        schema["description"] = description;
    }
}
