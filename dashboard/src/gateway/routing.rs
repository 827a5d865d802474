//! Chooses the namespace of each request, in the outermost middleware.

use std::sync::Arc;

use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{ConnectionType, Uri};
use actix_web::middleware::Next;
use actix_web::{Error, HttpMessage, HttpRequest, HttpResponse, ResponseError, web};
use futures_util::future::OptionFuture;
use windlass_protocol::access::AccessTokenText;
use windlass_protocol::connection_memory::FREE_BYTES;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{ApiError, ErrorCode};

use super::waiting::{HeldBody, Wait};
use super::{ConnectionPhase, CurrentPhase, Gateway, Hangup, Location, Owner, base64_names, proxy, upgrade};
use crate::api::rabbitmq;
use crate::problem::Problem;
use crate::sign_in::{remote_sessions, token_of};
use crate::{
    Dashboard, METRICS_TYPE, MountedNamespace, base_path, browser_security, standby_page, wants_page,
};

/// Marks a request whose URL named a namespace.
pub(crate) struct Addressed;

/// What to do with a request.
enum Decision {
    Serve(Dashboard),
    Forward(Arc<dyn Owner>),
    /// The namespace has no owner at the moment, for this reason.
    Unavailable(String),
    Respond(HttpResponse),
}

pub(crate) async fn route(
    req: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let phase = CurrentPhase::begin(req.request(), ConnectionPhase::Server, ConnectionPhase::Idle);
    let response = admit(req, next).await?;
    Ok(match response.response().body().size() {
        BodySize::Sized(bytes) if bytes <= FREE_BYTES as u64 => response,
        _ => response.map_body(|_, body| HeldBody { body, _guard: phase }.boxed()),
    })
}

/// Serves a request, unless it would wait and too many others do.
async fn admit(
    req: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let gateway = req.app_data::<web::Data<Gateway>>();
    let gateway = Gateway::clone(gateway.expect("the gateway is registered as app data with the routes"));
    let Some(wait) = Wait::of(req.request()) else { return serve(&gateway, req, next).await };
    // An invalid name is refused at once, so it does not matter which share it uses.
    let place = match gateway.shared.waiting.admit(&namespace_of(req.request()).unwrap_or_default(), wait) {
        Ok(place) => place,
        Err(error) => {
            let mut response = Problem::from(error).error_response();
            // The client pauses before it retries, and must not keep the connection meanwhile.
            response.head_mut().set_connection_type(ConnectionType::Close);
            browser_security::add_headers(response.headers_mut(), &gateway.shared.options);
            return Ok(req.into_response(response));
        }
    };
    let abandoned = OptionFuture::from(Hangup::of(req.request()));
    tokio::select! {
        biased;
        // This comes first, so that a job which arrives at the same moment stays in its queue.
        Some(()) = abandoned => {
            Err(Problem::from(ApiError::new(ErrorCode::Unavailable, "the client has closed the connection")).into())
        }
        response = serve(&gateway, req, next) => {
            Ok(response?.map_body(|_, body| HeldBody { body, _guard: place }.boxed()))
        }
    }
}

async fn serve(
    gateway: &Gateway,
    mut req: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let mut response = match decide(gateway, req.request()).await {
        Decision::Serve(dashboard) => {
            let inner = Arc::clone(&dashboard.inner);
            let prefix = base_path::proxy_prefix(req.headers()).to_owned();
            normalize_path(&mut req);
            req.extensions_mut().insert(dashboard);
            let mut response = next.call(req).await?;
            prefix_location(&prefix, &inner.base, response.headers_mut());
            return Ok(response.map_into_boxed_body());
        }
        Decision::Forward(owner) => {
            let payload = req.take_payload();
            match proxy::forward(gateway, &*owner, req.request(), payload).await {
                // The owner has set the security headers.
                Ok(response) => return Ok(req.into_response(response)),
                Err(problem) => failure(gateway, req.request(), &problem),
            }
        }
        Decision::Unavailable(why) => {
            failure(gateway, req.request(), &Problem::not_sent(ApiError::new(ErrorCode::Unavailable, why)))
        }
        Decision::Respond(response) => response,
    };
    browser_security::add_headers(response.headers_mut(), &gateway.shared.options);
    Ok(req.into_response(response))
}

async fn decide(gateway: &Gateway, req: &HttpRequest) -> Decision {
    if let Some(decision) = for_node(gateway, req) {
        return decision;
    }
    if upgrade::is_requested(req) {
        return Decision::Respond(upgrade::answer(gateway, req).await);
    }
    if req.path() == remote_sessions::PATH
        && let Some(answer) = remote_sessions::answer(gateway, req).await
    {
        return Decision::Respond(answer);
    }
    let name = match namespace_of(req) {
        Ok(name) => name,
        Err(problem) => return Decision::Respond(problem.error_response()),
    };
    let decision = match find(gateway, &name).await {
        Some(decision) => decision,
        None => unknown(gateway, name).await,
    };
    match decision {
        // Two nodes that disagree about the owner would otherwise forward the request to each other.
        Decision::Forward(_) if proxy::is_forwarded(req) => Decision::Unavailable(MOVING.to_owned()),
        other => other,
    }
}

fn namespace_of(req: &HttpRequest) -> Result<NamespaceName, Problem> {
    match base_path::split(req.path()) {
        Some((name, _)) => base_path::parse_name(name),
        None => Ok(rabbitmq::namespace_in(req.path())
            .or_else(|| AccessTokenText::namespace_of(&token_of(req)?))
            .unwrap_or_default()),
    }
}

/// Marks the data of a connection that another node passes on.
pub(super) struct Relayed;

const MOVING: &str = "the namespace is moving to another node; try again";

/// Decides about the requests that every node answers itself, whichever namespaces it owns.
fn for_node(gateway: &Gateway, req: &HttpRequest) -> Option<Decision> {
    let is_probe = base_path::split(req.path()).map_or(req.path(), |(_, path)| path) == "/readyz";
    // A node in maintenance keeps the namespaces that no other node can open.
    let is_served_here =
        || req.path() != "/readyz" && namespace_of(req).is_ok_and(|name| gateway.local(&name).is_some());
    if is_probe && !proxy::is_forwarded(req) && gateway.is_in_maintenance() && !is_served_here() {
        return Some(Decision::Unavailable("this node is in maintenance".to_owned()));
    }
    Some(match req.path() {
        "/healthz" | "/readyz" | "/metrics/node" => Decision::Serve(gateway.for_node()),
        path if path.starts_with("/assets/") => Decision::Serve(gateway.for_node()),
        // Any namespace can authenticate a cluster token. Without a namespace there is nothing to protect.
        // A relayed request was addressed to a standby, which owns nothing but cannot read it under TLS.
        "/metrics/owned" => match gateway.local(&NamespaceName::default()).or(gateway.all_local().pop()) {
            Some(dashboard) if req.conn_data::<Relayed>().is_none() => Decision::Serve(dashboard),
            _ => Decision::Respond(HttpResponse::Ok().content_type(METRICS_TYPE).finish()),
        },
        _ => return None,
    })
}

/// Finds the owner of a namespace. Returns `None` if there is no such namespace.
async fn find(gateway: &Gateway, name: &NamespaceName) -> Option<Decision> {
    if let Some(dashboard) = gateway.local(name) {
        return Some(Decision::Serve(dashboard));
    }
    Some(match gateway.locate(name).await {
        Location::Here => {
            gateway.local(name).map_or_else(|| Decision::Unavailable(MOVING.to_owned()), Decision::Serve)
        }
        Location::Remote(owner) => Decision::Forward(owner),
        Location::Unavailable(why) => Decision::Unavailable(why),
        Location::Unknown => return None,
    })
}

/// Decides about a request for a namespace that does not exist. The backend of `default` authenticates it, so
/// that only cluster tokens can tell a missing namespace from one that they may not use.
async fn unknown(gateway: &Gateway, name: NamespaceName) -> Decision {
    match find(gateway, &NamespaceName::default()).await {
        Some(Decision::Serve(default)) => {
            let inner = MountedNamespace {
                exists: false,
                ..MountedNamespace::new(name, Arc::clone(&default.inner.backend))
            };
            Decision::Serve(gateway.dashboard(Arc::new(inner)))
        }
        Some(other) => other,
        None => Decision::Unavailable("the server is starting or stopping; try again".to_owned()),
    }
}

/// Removes `/n/{name}` from the request's URL, if it is there. RabbitMQ's routes also lose a trailing slash,
/// which Flower and other clients send. Names in Base64 are converted to percent-encoding.
fn normalize_path(req: &mut ServiceRequest) {
    let addressed = base_path::split(req.path()).map(|(_, path)| path);
    let (is_addressed, path) = (addressed.is_some(), addressed.unwrap_or(req.path()));
    let path = path.strip_suffix('/').filter(|_| rabbitmq::serves(path)).unwrap_or(path);
    let converted = base64_names::to_percent_encoding(path);
    if converted.is_none() && path.len() == req.path().len() {
        return;
    }
    let path = converted.as_deref().unwrap_or(path);
    let rest = req.uri().query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    // The conversion can make a URL too long. No route matches the original then.
    let Ok(uri) = Uri::builder().path_and_query(rest).build() else { return };
    req.match_info_mut().get_mut().update(&uri);
    req.head_mut().uri = uri;
    if is_addressed {
        req.extensions_mut().insert(Addressed);
    }
}

/// Makes a redirect lead to the namespace whose base path is `base`, below the `prefix` of a proxy.
fn prefix_location(prefix: &str, base: &str, headers: &mut header::HeaderMap) {
    if !(base.is_empty() && prefix.is_empty())
        && let Some(location) = headers.get(header::LOCATION).and_then(|value| value.to_str().ok())
        && let Ok(location) =
            HeaderValue::from_str(&base_path::below(prefix, &base_path::link(base, location)))
    {
        headers.insert(header::LOCATION, location);
    }
}

/// Renders an error for a request that reached no owner. Browsers get a page that reloads itself.
fn failure(gateway: &Gateway, req: &HttpRequest, problem: &Problem) -> HttpResponse {
    let text = |name| req.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if problem.status.is_server_error() && wants_page(req.path(), text(header::ACCEPT)) {
        let node = gateway.for_node().inner.backend.figures().name;
        return standby_page(&node, &problem.detail, text(header::ACCEPT_LANGUAGE));
    }
    problem.error_response()
}
