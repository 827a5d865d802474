//! Handles `/jobs/{id}/copy`, the form that runs a job again with changes.

use actix_web::HttpRequest;
use windlass_protocol::id::JobId;
use windlass_protocol::requests::{JobChanges, JobCopyRequest, ops};

use super::job_edit::editable_payload;
use super::{Fields, enqueue, json_payload, number, once, redirect_with_notice, typed_queue};
use crate::api::jobs::queue_of;
use crate::api::{job_copy, path};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, format, pages};

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let job = dashboard.call(ops::GetJob { id: path(&req, "id")?, queue: queue_of(&req)? }).await?;
    let values = [
        ("queue", job.queue.to_string()),
        ("kind", job.kind.clone()),
        ("payload", editable_payload(&job).to_owned()),
        ("priority", job.priority.to_string()),
        ("max_attempts", job.max_attempts.to_string()),
        ("group", job.group().unwrap_or_default().to_owned()),
        ("needs", job.needs().collect::<Vec<_>>().join(", ")),
        ("tags", job.tags.join(", ")),
    ];
    let mut fields =
        Fields::of([("original", format::job_address(&job.queue, &job.id)), ("delay_s", "0".to_owned())]);
    fields.0.extend(
        values
            .into_iter()
            .flat_map(|(name, value)| [(format!("old_{name}"), value.clone()), (name.to_owned(), value)]),
    );
    pages::send(&req, &enqueue::page(&dashboard, &req, fields, None).await)
}

/// Returns the fields that the user has changed. The others are taken from the job itself, because a form
/// cannot represent every value.
async fn changes(dashboard: &Dashboard, fields: &Fields) -> Result<JobChanges, Problem> {
    let changed = |name: &str| {
        Some(fields.get(name).trim()).filter(|value| *value != fields.get(&format!("old_{name}")).trim())
    };
    let mut changes = JobChanges::default();
    if changed("queue").is_some() {
        changes.set("queue", Some(typed_queue(dashboard, fields.get("queue")).await?.unwrap_or_default()));
    }
    if let Some(text) = changed("payload").filter(|text| !text.is_empty()) {
        changes.set_payload(&json_payload(&text.replace("\r\n", "\n"))?);
    }
    let delay_s = number::<u64>(fields, "delay_s", "the delay")?.filter(|seconds| *seconds > 0);
    let max_attempts = number::<u32>(fields, "max_attempts", "the number of attempts")?;
    changes
        .set("kind", changed("kind"))
        .set("group", changed("group"))
        .set("needs", changed("needs").map(|_| fields.list("needs")))
        .set("tags", changed("tags").map(|_| fields.list("tags")))
        .set(
            "priority",
            changed("priority").and(Some(number::<i8>(fields, "priority", "the priority")?.unwrap_or(0))),
        )
        .set("max_attempts", changed("max_attempts").and(max_attempts))
        .set("delay_ms", delay_s.map(|seconds| seconds.saturating_mul(1_000)));
    Ok(changes)
}

async fn save(dashboard: &Dashboard, req: &HttpRequest, fields: &Fields) -> Result<String, Problem> {
    let (id, queue): (JobId, _) = (path(req, "id")?, queue_of(req)?);
    let changes = changes(dashboard, fields).await?.to_json();
    let copy = JobCopyRequest { id, queue: queue.as_ref(), changes: &changes, key: fields.get(once::FIELD) };
    let (queue, entry) = job_copy::execute(dashboard, copy, fields.get("delete") == "yes").await?;
    Ok(format::job_address(&queue, &entry.id))
}

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, fields: Fields) -> HttpResult {
    match save(&dashboard, &req, &fields).await {
        Ok(address) => Ok(redirect_with_notice(&address, "job_enqueued", 1)),
        Err(problem) => {
            let page = enqueue::page(&dashboard, &req, fields, Some(problem.detail)).await;
            pages::send_with(&req, problem.status, &page)
        }
    }
}
