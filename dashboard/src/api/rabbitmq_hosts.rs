//! Answers a route of RabbitMQ's management API for all namespaces, as RabbitMQ does for all virtual hosts.

use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header;
use actix_web::{HttpMessage, HttpRequest};
use futures_util::future::try_join_all;
use serde_json::Value;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{ApiError, ErrorCode};

use crate::Dashboard;
use crate::gateway::routing::Addressed;
use crate::gateway::{Location, proxy};
use crate::problem::Problem;

/// The timeout for the answer of one other namespace.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
/// The maximum size of the answer of another node, in bytes.
const ANSWER_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Returns the answer of the request's namespace. If the caller may see all namespaces and has named none,
/// the answers of the others follow. It fails if one is missing, because the totals would look complete.
pub(super) async fn answers(
    dashboard: &Dashboard,
    req: &HttpRequest,
    of_one: impl AsyncFn(&Dashboard) -> Result<Value, Problem>,
) -> Result<Vec<Value>, Problem> {
    super::rabbitmq::virtual_host(dashboard, req)?;
    let mut answers = vec![of_one(dashboard).await?];
    let names_one = req.match_info().get("vhost").is_some() || req.extensions().contains::<Addressed>();
    if names_one || !dashboard.is_cluster_wide() {
        return Ok(answers);
    }
    let of_other = async |name: NamespaceName| {
        let asking = async {
            match dashboard.gateway.local(&name) {
                Some(local) => of_one(&local.on_behalf_of(Arc::clone(dashboard.known().ok()?))).await.ok(),
                None => ask_owner(dashboard, req, &name).await,
            }
        };
        tokio::time::timeout(ANSWER_TIME_MAX, asking).await.ok().flatten().ok_or_else(|| {
            let text = format!("the namespace {name} did not answer; try again, or name one virtual host");
            Problem::from(ApiError::new(ErrorCode::Unavailable, text))
        })
    };
    let others = dashboard.gateway.names().into_iter().filter(|name| *name != dashboard.inner.namespace);
    answers.extend(try_join_all(others.map(of_other)).await?);
    Ok(answers)
}

/// Like [`answers`], for a route that returns a list.
pub(super) async fn items(
    dashboard: &Dashboard,
    req: &HttpRequest,
    of_one: impl AsyncFn(&Dashboard) -> Result<Value, Problem>,
) -> Result<Vec<Value>, Problem> {
    let items = |list| if let Value::Array(items) = list { items } else { Vec::new() };
    Ok(answers(dashboard, req, of_one).await?.into_iter().flat_map(items).collect())
}

/// Sends the request without its query, so that the answer is neither filtered nor split into pages.
async fn ask_owner(dashboard: &Dashboard, req: &HttpRequest, name: &NamespaceName) -> Option<Value> {
    let Location::Remote(owner) = dashboard.gateway.locate(name).await else { return None };
    let mut request = hyper::Request::builder().uri(format!("/n/{name}{}", req.path()));
    for copied in [header::AUTHORIZATION, header::COOKIE, header::HOST] {
        if let Some(value) = req.headers().get(&copied) {
            request = request.header(copied.as_str(), value.as_bytes());
        }
    }
    proxy::ask(&*owner, req, request, ANSWER_BYTES_MAX).await
}
