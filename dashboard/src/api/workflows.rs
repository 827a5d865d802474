//! Handles `/api/v1/workflows`.
//!
//! A repeated start with another `digest` in `parent` gets 409, and the parent's signal has the first digest.
//! Digests of the form `name:value,name:value` are compared only in the names that both have. A token that is
//! limited to queues cannot use `GET /workflow-counts`.

use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, web};
use serde::Deserialize;
use windlass_protocol::id::JobId;
use windlass_protocol::requests::{BatchAddition, NodeRef, NodeWork, WorkflowQuery, body, ops};

use super::jobs::{IdempotencyKey, wait_timeout};
use super::{BATCH_BODY_BYTES_MAX, forward, json, page_limit, path, query, read_body};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, trace_context};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    timeout_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ResultsQuery {
    cursor: Option<String>,
    limit: Option<u32>,
}

/// The share of a workflow in its namespace's quota.
#[derive(serde::Serialize, utoipa::ToSchema)]
pub(crate) struct WorkflowSize {
    /// The size of its graph, its results and the jobs of its nodes that have not started, in bytes.
    bytes: u64,
}

pub(crate) async fn start(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_body(&req, payload, BATCH_BODY_BYTES_MAX).await?;
    let now = dashboard.now();
    let (mut spec, options) = body::workflow_with_options(&body.bytes, now)?;
    // A name or a parent already makes the request repeatable.
    if let Some(key) = IdempotencyKey::of(&req)?.filter(|_| spec.name.is_none() && spec.parent.is_none()) {
        spec.name = Some(format!("key-{}", JobId::derived(format!("key of workflow {}", key.as_str()))));
    }
    for node in &mut spec.nodes {
        if let NodeWork::Job { job, .. } = &mut node.work {
            trace_context::inherit(&req, job, now);
        }
    }
    // The parent is changed before the start, and checked again after it.
    let has_parent = spec.parent.is_some();
    let started =
        dashboard.call(ops::StartWorkflow { spec: Box::new(spec), options: Box::new(options) }).await;
    let started = started.map_err(|error| Problem::from(error).after_part(has_parent))?;
    let mut response = json(if started.duplicate { StatusCode::OK } else { StatusCode::CREATED }, &started);
    if let Ok(location) = header::HeaderValue::from_str(&format!("/api/v1/workflows/{}", started.id)) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

pub(crate) async fn list(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let WorkflowQuery { name, state, cursor, limit } = query(&req)?;
    let name = name.filter(|name| !name.is_empty());
    forward(&dashboard, WorkflowQuery { name, state, cursor, limit: page_limit(limit)? }).await
}

pub(crate) async fn wait(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let timeout_ms = wait_timeout(query::<Wait>(&req)?.timeout_ms)?;
    forward(&dashboard, ops::WaitWorkflow { workflow: path(&req, "workflow")?, timeout_ms }).await
}

pub(crate) async fn size(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let bytes = dashboard.call(ops::MeasureWorkflow { workflow: path(&req, "workflow")? }).await?.count;
    Ok(json(StatusCode::OK, &WorkflowSize { bytes }))
}

pub(crate) async fn results(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let ResultsQuery { cursor, limit } = query(&req)?;
    forward(&dashboard, ops::ListResults { node: node_of(&req)?, cursor, limit: page_limit(limit)? }).await
}

pub(crate) async fn add(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let body = read_body(&req, payload, BATCH_BODY_BYTES_MAX).await?;
    let now = dashboard.now();
    let mut jobs = body::batch_members(&body.bytes, now)?;
    for (_, job) in &mut jobs {
        trace_context::inherit(&req, job, now);
    }
    let key = IdempotencyKey::of(&req)?.map(|key| key.as_str().to_owned());
    let addition = Box::new(BatchAddition { to: node_of(&req)?, jobs, key });
    let offset = req.match_info().get("offset").map(str::parse).transpose();
    let offset = offset.map_err(|_| Problem::invalid("the offset must be a whole number"))?;
    forward(&dashboard, ops::AddToBatch { addition, offset }).await
}

pub(crate) async fn close(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, ops::CloseBatch { node: node_of(&req)? }).await
}

pub(super) fn node_of(req: &HttpRequest) -> Result<NodeRef, Problem> {
    Ok(NodeRef { workflow: path(req, "workflow")?, node: path(req, "node")? })
}
