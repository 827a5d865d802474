//! Handles `/api/v1/schedules`.
//!
//! A trigger with `nominal` returns 200 instead of 201 if the job or workflow of that time is known.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use windlass_protocol::requests::body::TriggerBody;
use windlass_protocol::requests::{body, ops};

use super::jobs::Taken;
use super::{JOB_BODY_BYTES_MAX, forward, json, path, read_body};
use crate::Dashboard;
use crate::problem::HttpResult;

/// The maximum size of the body of a trigger, which holds one time.
const TRIGGER_BODY_BYTES_MAX: usize = 1024;

/// Creates or replaces a schedule. Its name is in the URL's path or in the body.
pub(crate) async fn put(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let name = req.match_info().get("name").map(|_| path(&req, "name")).transpose()?;
    let body = read_body(&req, payload, JOB_BODY_BYTES_MAX).await?;
    let spec = body::schedule(&body.bytes)?.into_spec(name, dashboard.now())?;
    forward(&dashboard, ops::PutSchedule { spec }).await
}

pub(crate) async fn trigger(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let name = path(&req, "name")?;
    let bytes = read_body(&req, payload, TRIGGER_BODY_BYTES_MAX).await?.bytes;
    let wanted = if bytes.trim_ascii().is_empty() { TriggerBody::default() } else { body::object(&bytes)? };
    let nominal = wanted.nominal()?;
    let job = dashboard.call(ops::TriggerSchedule { name, nominal }).await?;
    let status = if job.duplicate && nominal.is_some() { StatusCode::OK } else { StatusCode::CREATED };
    Ok(json(status, &Taken::from(&job)))
}
