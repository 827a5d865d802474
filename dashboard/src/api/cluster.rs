//! Handles `/api/v1/nodes` and `/api/v1/maintenance`.

use actix_web::HttpRequest;
use serde::Deserialize;
use windlass_protocol::limits;
use windlass_protocol::requests::ops;

use super::{forward, path, query};
use crate::Dashboard;
use crate::problem::HttpResult;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Hold {
    hold_ms: Option<u64>,
}

pub(crate) async fn drain(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let Hold { hold_ms } = query(&req)?;
    let node = Some(path(&req, "name")?);
    let hold_ms = hold_ms.unwrap_or(limits::DRAIN_HOLD_MS_DEFAULT);
    forward(&dashboard, ops::DrainNode { node, hold_ms }).await
}

pub(crate) async fn begin_maintenance(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, ops::SetMaintenance { node: path(&req, "name")?, is_on: true }).await
}

pub(crate) async fn end_maintenance(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    forward(&dashboard, ops::SetMaintenance { node: path(&req, "name")?, is_on: false }).await
}
