//! Builds the payload of a node, and the signal for a parent, from the results of earlier nodes. Results are
//! copied as text, so numbers keep their precision.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::graph::Decision;
use super::keys;
use super::read::each_result;
use super::record::{Link, Node, Parent, StoredWork, Workflow};
use crate::job::Payload;
use crate::limits;
use crate::requests::EdgeKind;
use crate::store::ReadError;
use crate::store::reads::Reads;

/// Why an input was not built.
pub(super) enum InputError {
    /// The results do not make a valid input, for this reason.
    Unusable(String),
    Read(ReadError),
}

impl From<ReadError> for InputError {
    fn from(error: ReadError) -> InputError {
        InputError::Read(error)
    }
}

/// Returns the fields of a payload that is a JSON object.
pub(super) fn fields_of(payload: &Payload) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_str(payload.as_json()?).ok()
}

/// JSON text that may not outgrow a payload.
struct Input<'a, S: ?Sized> {
    store: &'a S,
    workflow: &'a Workflow,
    text: String,
}

impl<S: Reads + ?Sized> Input<'_, S> {
    fn push(&mut self, text: &str) -> Result<(), InputError> {
        if self.text.len() + text.len() > limits::PAYLOAD_BYTES_MAX {
            return Err(InputError::Unusable(format!(
                "the results of the earlier jobs exceed {} MiB together; store large data elsewhere and return \
                 a reference",
                limits::PAYLOAD_BYTES_MAX >> 20
            )));
        }
        self.text.push_str(text);
        Ok(())
    }

    /// Appends what an edge passes on.
    fn push_edge(&mut self, edge: &Link) -> Result<(), InputError> {
        let node = self.workflow.node(edge.from);
        match (&node.work, edge.on) {
            (StoredWork::Job { .. }, EdgeKind::Death) => {
                let (id, error) = node.death.clone().unwrap_or_default();
                self.push(&json!({ "id": id, "error": error }).to_string())
            }
            (StoredWork::Job { .. }, _) => self.push_results(edge.from, 1),
            (StoredWork::Batch { keeps_results: true }, on) if on != EdgeKind::Death => {
                self.push("[")?;
                self.push_results(edge.from, node.counts.total)?;
                self.push("]")
            }
            (StoredWork::Batch { .. }, _) => {
                let counts = &node.counts;
                let (total, succeeded, dead, cancelled) =
                    (counts.total, counts.succeeded, counts.dead, counts.cancelled);
                self.push(&format!(
                    r#"{{"total":{total},"succeeded":{succeeded},"dead":{dead},"cancelled":{cancelled}}}"#
                ))
            }
        }
    }

    /// Appends the first `count` results of a node, separated by commas.
    fn push_results(&mut self, at: u16, count: u64) -> Result<(), InputError> {
        let (store, workflow) = (self.store, self.workflow);
        let mut separator = "";
        each_result(store, workflow.id, at, 0..count, |result| {
            self.push(std::mem::replace(&mut separator, ","))?;
            let Some(result) = result else { return self.push("null").map(|()| true) };
            let text = result.as_json().ok_or_else(|| {
                let why = result.as_note().map_or("it is not JSON", |note| note);
                InputError::Unusable(format!(
                    "the result of {} cannot be passed on: {why}",
                    workflow.node(at).name
                ))
            })?;
            self.push(text).map(|()| true)
        })
    }

    /// Appends an object with the `own` fields and what each edge passes on.
    fn push_object(
        &mut self,
        own: &BTreeMap<String, &RawValue>,
        edges: &BTreeMap<&str, &Link>,
    ) -> Result<(), InputError> {
        let mut separator = "{";
        let mut key =
            |name: &str| format!("{}{}:", std::mem::replace(&mut separator, ","), Value::from(name));
        for (name, value) in own.iter().filter(|(name, _)| !edges.contains_key(name.as_str())) {
            self.push(&key(name))?;
            self.push(value.get())?;
        }
        for (name, edge) in edges {
            self.push(&key(name))?;
            self.push_edge(edge)?;
        }
        self.push("}")
    }
}

/// Returns the payload for a node's job. `own` is the payload that the job was submitted with.
pub(super) fn payload_for(
    store: &(impl Reads + ?Sized),
    workflow: &Workflow,
    node: &Node,
    own: Payload,
) -> Result<Payload, InputError> {
    let has_payload = matches!(node.work, StoredWork::Job { has_payload: true, .. });
    if let Some(failure) = workflow.extension.failure.as_ref().filter(|_| !has_payload) {
        // No other node starts after a failure.
        return Ok(failure.to_payload());
    }
    let fields: BTreeMap<_, _> =
        node.after.iter().filter_map(|edge| Some((edge.field.as_deref()?, edge))).collect();
    let mut input = Input { store, workflow, text: String::new() };
    if !fields.is_empty() {
        input.push_object(&fields_of(&own).filter(|_| has_payload).unwrap_or_default(), &fields)?;
    } else if has_payload || node.after.is_empty() {
        return Ok(own);
    } else {
        let by_name: BTreeMap<_, _> =
            node.after.iter().map(|edge| (&*workflow.node(edge.from).name, edge)).collect();
        match by_name.len() {
            1 => input.push_edge(&node.after[0])?,
            _ => input.push_object(&BTreeMap::new(), &by_name)?,
        }
    }
    Ok(Payload::json(input.text))
}

/// Returns the value of the signal for the workflow's parent.
pub(super) fn signal_for(
    store: &(impl Reads + ?Sized),
    workflow: &Workflow,
    parent: &Parent,
) -> Result<Payload, ReadError> {
    let mut input = Input { store, workflow, text: String::new() };
    let digest = store.get(&keys::digest(workflow.id))?;
    let digest =
        digest.map(|digest| format!(r#","digest":{}"#, Value::from(String::from_utf8_lossy(&digest))));
    let failed = |why| Ok(Payload::json(json!(workflow.failure_for_parent(why)).to_string()));
    let built = match workflow.decide(&parent.edge) {
        _ if workflow.is_cancelled => return failed(format!("workflow {} was cancelled", workflow.name)),
        Decision::Cancel | Decision::Skip => {
            return failed(format!("a job of workflow {} was cancelled or skipped", workflow.name));
        }
        Decision::Go | Decision::Wait => input
            .push(r#"{"result":"#)
            .and_then(|()| input.push_edge(&parent.edge))
            .and_then(|()| input.push(&(digest.unwrap_or_default() + "}"))),
    };
    match built {
        Ok(()) => Ok(Payload::json(input.text)),
        Err(InputError::Unusable(why)) => Ok(Payload::json(json!({ "error": why }).to_string())),
        Err(InputError::Read(error)) => Err(error),
    }
}
