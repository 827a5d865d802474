//! Handles `POST /api/v1/jobs/{id}/copy`, which runs a job again with changes.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;
use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{Enqueued, ErrorCode, JobCopyRequest, body, ops};

use super::jobs::{IdempotencyKey, Taken, queue_of, submit};
use super::{JOB_BODY_BYTES_MAX, json, path, read_body};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The differences between a job and its copy.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct JobCopy<'a> {
    /// Any keys of a new job except `id`. Everything else is taken from the original.
    #[serde(borrow)]
    #[schema(value_type = Option<Object>)]
    changes: Option<&'a RawValue>,
    /// Whether to delete the original once the copy is stored.
    delete: bool,
}

pub(crate) async fn copy(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let bytes = read_body(&req, payload, JOB_BODY_BYTES_MAX).await?.bytes;
    let JobCopy { changes, delete } =
        if bytes.is_empty() { JobCopy::default() } else { body::object(&bytes)? };
    let (queue, key) = (queue_of(&req)?, IdempotencyKey::of(&req)?);
    let request = JobCopyRequest {
        id: path(&req, "id")?,
        queue: queue.as_ref(),
        changes: changes.map_or("{}", RawValue::get),
        key: key.as_ref().map_or("", IdempotencyKey::as_str),
    };
    let (_, entry) = execute(&dashboard, request, delete).await?;
    Ok(json(if entry.duplicate { StatusCode::OK } else { StatusCode::CREATED }, &Taken::from(&entry)))
}

/// Stores the copy and then, if `deletes` is set, deletes the original. Returns the queue of the copy.
pub(crate) async fn execute(
    dashboard: &Dashboard,
    copy: JobCopyRequest<'_>,
    deletes: bool,
) -> Result<(QueueName, Enqueued), Problem> {
    let original = match dashboard.call(ops::GetJob { id: copy.id, queue: copy.queue.cloned() }).await {
        // An earlier try of this request may have deleted the original.
        Err(error) if error.code == ErrorCode::NotFound => {
            let made =
                dashboard.call(ops::GetJob { id: copy.copy_id(), queue: None }).await.map_err(|_| error)?;
            return Ok((made.queue, Enqueued { id: made.id, duplicate: true }));
        }
        original => original?,
    };
    let (queue, mut job) = copy.apply(&original, deletes, dashboard.now())?;
    let (is_changed, replaces) = (job.payload != original.payload, deletes && queue == original.queue);
    if original.group().is_some() && (is_changed || replaces) {
        let groups = dashboard.call(ops::ListGroups { queue: original.queue.clone() }).await?;
        JobCopyRequest::regroup(&mut job, &original, groups.group_by.as_deref().filter(|_| is_changed));
        if replaces {
            copy.check_order(&job, &groups)?;
        }
    }
    let entry = submit(dashboard, queue.clone(), vec![job]).await?[0];
    let earlier = if entry.duplicate {
        dashboard.call(ops::GetJob { id: entry.id, queue: Some(queue.clone()) }).await.ok()
    } else {
        None
    };
    copy.check_stored(entry, earlier.as_ref())?;
    if deletes {
        match dashboard.call(ops::DeleteJob { id: original.id, queue: Some(original.queue) }).await {
            Err(mut error) if error.code != ErrorCode::NotFound => {
                error.message = JobCopyRequest::not_deleted(entry, &error);
                return Err(Problem::from(error).after_part(true));
            }
            _ => {}
        }
    }
    Ok((queue, entry))
}
