//! Reads and changes the settings of a queue, as one document or in parts, and the defaults for new queues.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use windlass_protocol::access::Operation;
use windlass_protocol::requests::ops::{ChangeQueueSettings, GetQueueSettings, ListGroups};
use windlass_protocol::requests::{
    LengthLimits, QueueDefaultsChange, QueueEvents, QueueLimits, RetentionChange, SettingsChange,
    SettingsReport,
};

use super::queues::{GroupBy, Settings, find};
use super::{JsonRequest, forward, json, path};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

async fn read(dashboard: &Dashboard, req: &HttpRequest) -> Result<SettingsReport, Problem> {
    let call = GetQueueSettings { queue: path(req, "queue")? };
    dashboard.call(call).await.map_err(|error| Problem::of(error, Operation::GetQueueSettings))
}

async fn change(
    dashboard: &Dashboard,
    req: &HttpRequest,
    change: SettingsChange,
) -> Result<SettingsReport, Problem> {
    let call = ChangeQueueSettings { queue: path(req, "queue")?, change };
    dashboard.call(call).await.map_err(|error| Problem::of(error, Operation::ChangeQueueSettings))
}

pub(crate) async fn get(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    Ok(json(StatusCode::OK, &read(&dashboard, &req).await?.settings))
}

pub(crate) async fn patch(request: Settings<SettingsChange>) -> HttpResult {
    let JsonRequest { dashboard, req, body } = request;
    Ok(json(StatusCode::OK, &change(&dashboard, &req, body).await?.settings))
}

pub(crate) async fn limits(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    Ok(json(StatusCode::OK, &read(&dashboard, &req).await?.limits))
}

pub(crate) async fn put_limits(request: Settings<QueueLimits>) -> HttpResult {
    let JsonRequest { dashboard, req, body } = request;
    Ok(json(StatusCode::OK, &change(&dashboard, &req, body.into()).await?.limits))
}

pub(crate) async fn length(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    Ok(json(StatusCode::OK, &read(&dashboard, &req).await?.length))
}

pub(crate) async fn put_length(request: Settings<LengthLimits>) -> HttpResult {
    let JsonRequest { dashboard, req, body } = request;
    Ok(json(StatusCode::OK, &change(&dashboard, &req, body.into()).await?.length))
}

pub(crate) async fn events(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    Ok(json(StatusCode::OK, &QueueEvents { states: read(&dashboard, &req).await?.settings.events }))
}

pub(crate) async fn put_events(request: Settings<QueueEvents>) -> HttpResult {
    let JsonRequest { dashboard, req, body } = request;
    Ok(json(
        StatusCode::OK,
        &QueueEvents { states: change(&dashboard, &req, body.into()).await?.settings.events },
    ))
}

pub(crate) async fn retention(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    Ok(json(StatusCode::OK, &read(&dashboard, &req).await?.retention))
}

pub(crate) async fn put_retention(request: Settings<RetentionChange>) -> HttpResult {
    let JsonRequest { dashboard, req, body } = request;
    // Setting only the number of finished jobs does not create the queue.
    if body.finished_max.is_some() && !body.changes_stored_jobs() {
        find(&dashboard, &path(&req, "queue")?).await?;
    }
    Ok(json(StatusCode::OK, &change(&dashboard, &req, body.into()).await?.retention))
}

pub(crate) async fn put_group_by(request: Settings<GroupBy>) -> HttpResult {
    let JsonRequest { dashboard, req, body } = request;
    change(&dashboard, &req, SettingsChange::grouping_by(body.path)).await?;
    forward(&dashboard, ListGroups { queue: path(&req, "queue")? }).await
}

pub(crate) async fn patch_defaults(request: Settings<QueueDefaultsChange>) -> HttpResult {
    forward(&request.dashboard, request.body).await
}
