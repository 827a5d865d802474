//! Handles `/api/v1/namespaces`.

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, web};
use serde::Deserialize;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::no_namespace;
use windlass_protocol::requests::{ApiError, NamespaceChange, NamespaceView, body, ops};

use super::{forward, json, path, query, read_body};
use crate::Dashboard;
use crate::problem::{HttpResult, Problem};

/// The maximum size of a body with the settings of a namespace.
const BODY_BYTES_MAX: usize = 4 * 1024;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Deletion {
    #[serde(default)]
    force: bool,
}

fn name(req: &HttpRequest) -> Result<NamespaceName, Problem> {
    NamespaceName::new(&path::<String>(req, "namespace")?).map_err(|error| Problem::malformed(error.0))
}

pub(super) async fn find(
    dashboard: &Dashboard,
    name: &NamespaceName,
) -> Result<Option<NamespaceView>, ApiError> {
    let all = dashboard.call(ops::ListNamespaces).await?;
    Ok(all.into_iter().find(|view| view.name == *name))
}

pub(crate) async fn get(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let name = name(&req)?;
    let view = find(&dashboard, &name).await?.ok_or_else(|| no_namespace(&name))?;
    Ok(json(StatusCode::OK, &view))
}

/// Creates a namespace, or changes the settings of an existing one.
pub(crate) async fn put(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let name = name(&req)?;
    let bytes = read_body(&req, payload, BODY_BYTES_MAX).await?.bytes;
    let change: NamespaceChange =
        if bytes.trim_ascii().is_empty() { NamespaceChange::default() } else { body::object(&bytes)? };
    let change = Box::new(change);
    // Look first instead of trying both requests, so that the audit log shows no failure for a creation.
    let (status, view) = match find(&dashboard, &name).await? {
        Some(_) => (StatusCode::OK, dashboard.call(ops::ChangeNamespace { name, change }).await?),
        None => (StatusCode::CREATED, dashboard.call(ops::CreateNamespace { name, change }).await?),
    };
    Ok(json(status, &view))
}

pub(crate) async fn delete(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let Deletion { force } = query(&req)?;
    forward(&dashboard, ops::DeleteNamespace { name: name(&req)?, force }).await
}
