//! Describes the bodies of the routes for workflows and signals, which are parsed by hand.
#![expect(dead_code, reason = "only the schemas of these types are used")]

use std::collections::BTreeMap;

use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder, OneOfBuilder};
use utoipa::openapi::{Ref, RefOr, Schema, Type};
use utoipa::{PartialSchema, ToSchema};
use windlass_protocol::id::JobId;
use windlass_protocol::requests::body::JobBody;
use windlass_protocol::requests::{Edge, EdgeKind};

/// A workflow to start.
#[derive(ToSchema)]
pub(crate) struct NewWorkflow {
    /// The name. While a workflow with this name is kept, starting another one does nothing. Defaults to the
    /// workflow's id.
    #[schema(pattern = "^[A-Za-z0-9_.:@-]{1,160}$")]
    name: Option<String>,
    /// How long the workflow and its results are kept after it has succeeded or was cancelled, in
    /// milliseconds. Defaults to one day.
    retention_ms: Option<u64>,
    /// The time from the start after which the workflow fails, in milliseconds. Defaults to none.
    deadline_ms: Option<u64>,
    /// The node that starts if the workflow fails, is cancelled or passes its deadline. It has no edges.
    on_failure: Option<String>,
    /// The running job that waits for the workflow. Cannot be combined with `name`.
    parent: Option<NewWorkflowParent>,
    /// 1 to 1,000 nodes, by name.
    nodes: BTreeMap<String, NewNode>,
}

/// The running job that starts a workflow, and gets the result of one of its nodes as a signal.
#[derive(ToSchema)]
struct NewWorkflowParent {
    job: JobId,
    /// The job's lease, as the fetch returned it.
    lease: String,
    /// The name of the signal. Starting a workflow for the same job and name again does nothing.
    step: String,
    /// The node that the job waits for.
    node: String,
    /// `success` (the default) or `end`.
    #[schema(required = false)]
    on: EdgeKind,
    /// A hash of the jobs that the parent adds, of up to 128 bytes. A repeated start must have the same.
    digest: Option<String>,
}

/// A node of a workflow to start: one job, or a batch.
#[derive(ToSchema)]
#[serde(untagged)]
enum NewNode {
    Job(NewJobNode),
    Batch(NewBatchNode),
}

/// A node with any number of jobs, which are added after the start.
#[derive(ToSchema)]
struct NewBatchNode {
    batch: BatchOptions,
}

/// The options of a batch.
#[derive(ToSchema)]
struct BatchOptions {
    /// Whether the batch's result is the list of its jobs' results instead of its counts. Defaults to false.
    #[schema(required = false)]
    results: bool,
}

/// A node with one job.
struct NewJobNode;

impl PartialSchema for NewJobNode {
    fn schema() -> RefOr<Schema> {
        let mut schema = JobBody::schema();
        if let RefOr::T(Schema::Object(job)) = &mut schema {
            job.properties.retain(|name, _| name != "id" && name != "unique");
            let name = ObjectBuilder::new().schema_type(Type::String);
            let edge = OneOfBuilder::new().item(name).item(Ref::from_schema_name(Edge::name()));
            let after = ArrayBuilder::new().items(edge).description(Some("The nodes that it waits for."));
            job.properties.insert("after".to_owned(), after.into());
            let about = "A node with one job. Without `payload`, the job gets the results of the nodes before \
                         it. `delay_ms` and `expires_in_ms` count from the start of the node.";
            job.description = Some(about.to_owned());
        }
        schema
    }
}

impl ToSchema for NewJobNode {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        JobBody::schemas(schemas);
        schemas.push((Edge::name().into_owned(), Edge::schema()));
        Edge::schemas(schemas);
    }
}

/// The value of a signal: any JSON value of up to 4 MiB. An empty body means null.
#[derive(ToSchema)]
pub(crate) struct SignalValue(serde_json::Value);
