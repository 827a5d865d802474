//! Handles `/api/v1/schedules`.
//!
//! A trigger with `nominal` returns 200 instead of 201 if the job or workflow of that time is known.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use windlass_core::requests::body::TriggerBody;
use windlass_core::requests::{Request, Response, body, ops};

use super::jobs::Taken;
use super::{JOB_BODY_BYTES_MAX, forward, json, path, read_body, unexpected};
use crate::Dashboard;
use crate::problem::HttpResult;

/// The maximum size of the body of a trigger, which holds one time.
const TRIGGER_BODY_BYTES_MAX: usize = 1024;

/// Creates or replaces a schedule. Its name is in the URL's path or in the body.
pub(crate) async fn put(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let name = req.match_info().get("name").map(|_| path(&req, "name")).transpose()?;
    let body = read_body(&req, payload, JOB_BODY_BYTES_MAX).await?;
    let spec = body::schedule(&body.bytes)?.into_spec(name, dashboard.now())?;
    forward(&dashboard, Request::from(ops::PutSchedule { spec })).await
}

pub(crate) async fn trigger(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let name = path(&req, "name")?;
    let bytes = read_body(&req, payload, TRIGGER_BODY_BYTES_MAX).await?.bytes;
    let wanted = if bytes.trim_ascii().is_empty() { TriggerBody::default() } else { body::object(&bytes)? };
    let request = match wanted.nominal()? {
        Some(nominal) => Request::from(ops::TriggerScheduleFor { name, nominal }),
        None => Request::from(ops::TriggerSchedule { name }),
    };
    let is_repeatable = matches!(request, Request::TriggerScheduleFor(_));
    match dashboard.call(request).await? {
        Response::Enqueued(entries) if entries.len() == 1 => {
            let status =
                if entries[0].duplicate && is_repeatable { StatusCode::OK } else { StatusCode::CREATED };
            Ok(json(status, &Taken::from(&entries[0])))
        }
        other => Err(unexpected(&other).into()),
    }
}
