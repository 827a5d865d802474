//! Authenticates HTTP requests in a middleware that runs before every route.
//!
//! Programs send an access token with every request (`Authorization: Bearer …`). Browsers send it once, on
//! `/login`, and get a session: a random id in a cookie that scripts cannot read. Another site can send it
//! only with a link to a page. A session ends when its token does, and is valid in the same namespaces.

mod browser_sessions;
pub(crate) mod login;
pub(crate) mod remote_sessions;
mod wrong_tokens;

use std::borrow::Cow;
use std::future::{Ready, ready};
use std::net::IpAddr;
use std::sync::Arc;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{Payload, ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::{Error, FromRequest, HttpMessage, HttpRequest, HttpResponse, ResponseError};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use windlass_protocol::access::Role;
use windlass_protocol::access::{Caller, Denial, Principal, TokenRole};
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{ApiError, ErrorCode};
use windlass_protocol::requests::{choose_namespace, no_namespace};

pub(crate) use self::browser_sessions::BrowserSessions;
pub use self::browser_sessions::{SavedSessions, Session};
pub(crate) use self::wrong_tokens::WrongTokens;
use crate::api::rabbitmq;
use crate::format::encode;
use crate::problem::Problem;
use crate::routes::{self, Gate, RouteMethod};
use crate::{ConnectionOrigin, Dashboard, Gateway, pages};

/// The cookie with the id of a session that is valid in `default` or in all namespaces.
const COOKIE: &str = "windlass_session";

/// Extracts the dashboard with the rights of the caller that the middleware has authenticated.
impl FromRequest for Dashboard {
    type Error = Error;
    type Future = Ready<Result<Dashboard, Error>>;

    fn from_request(req: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Ok(caller_of(req)))
    }
}

/// Returns the dashboard with the rights of the request's authenticated caller, if there is one.
pub(crate) fn caller_of(req: &HttpRequest) -> Dashboard {
    let extensions = req.extensions();
    let dashboard = extensions.get::<Dashboard>().expect("the gateway has chosen the request's namespace");
    match extensions.get::<Arc<Caller>>() {
        Some(caller) => dashboard.on_behalf_of(Arc::clone(caller)),
        None => dashboard.clone(),
    }
}

/// Authenticates the caller, and checks the right that the route needs and the parameters that it has.
pub(crate) async fn authorize(
    mut req: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
    path: &'static str,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let dashboard = caller_of(req.request());
    if routes::needs_test_clock(path) && !dashboard.has_test_clock() {
        let response = routes::unknown(req.request()).await;
        return Ok(req.into_response(response));
    }
    let route = route(req.method(), path);
    let known = identify(&dashboard, req.request()).await;
    if let Ok(caller) = &known {
        req.extensions_mut().insert(Arc::clone(caller));
    }
    let creates_namespace = req.method() == Method::PUT && path == "/api/vhosts/{vhost}";
    let is_granted = |caller: &Caller| {
        let (role, operation) = (caller.grant.role, route.and_then(|route| route.operation));
        // Each action of this form is checked when it is executed.
        role == Role::Support && path == "/do"
            || operation.is_some_and(|it| role.may(it) || caller.granted(it).is_some())
    };
    let refused = match (route.map(|route| route.gate), known) {
        // Unsupported methods are refused without authentication.
        (None | Some(Gate::Open), _) => None,
        // The token could not be checked, so the client must retry instead of giving up.
        (Some(Gate::Needs(_)), Err(error)) if error.code == ErrorCode::Unavailable => {
            Some(pages::failure(&dashboard, req.request(), Problem::not_sent(error)))
        }
        (Some(Gate::Needs(_)), Err(error)) => {
            let shown = has_authorization_header(req.request());
            if shown {
                dashboard.refused(req.request(), Denial::Token, &error.message);
            }
            let delayed = if shown { dashboard.wrong_tokens().slow_down().await } else { Ok(()) };
            Some(delayed.map_or_else(|busy| busy.error_response(), |()| ask_to_sign_in(req.request(), error)))
        }
        (Some(Gate::Needs(_)), Ok(_)) if !dashboard.inner.exists && !creates_namespace => {
            let problem = Problem::unknown_namespace(no_namespace(&dashboard.inner.namespace).message);
            Some(pages::failure(&caller_of(req.request()), req.request(), problem))
        }
        (Some(Gate::Needs(need)), Ok(caller)) if !caller.grant.role.allows(need) && !is_granted(&caller) => {
            let text = format!("a token with the role {} does not allow this", caller.token_role());
            dashboard.on_behalf_of(caller).refused(req.request(), Denial::Right, &text);
            let problem = Problem::from(ApiError::new(ErrorCode::Denied, text));
            Some(pages::failure(&caller_of(req.request()), req.request(), problem))
        }
        (Some(Gate::Needs(_)), Ok(_)) => None,
    };
    if let Some(response) = refused {
        return Ok(req.into_response(response));
    }
    if let Some(route) = route
        && let Err(problem) = crate::api::undeclared::check(route, &mut req).await
    {
        return Ok(req.into_response(problem.error_response()));
    }
    Ok(next.call(req).await?.map_into_boxed_body())
}

fn route(method: &Method, path: &str) -> Option<&'static routes::Route> {
    let serves = |verb: RouteMethod| {
        verb.name() == method.as_str() || (verb == RouteMethod::Get && *method == Method::HEAD)
    };
    // Include the test routes, because only requests for registered routes get here.
    routes::served(true).find(|route| route.path == path && serves(route.verb))
}

/// Authenticates by the token in the request, or by the browser's session.
async fn identify(dashboard: &Dashboard, req: &HttpRequest) -> Result<Arc<Caller>, ApiError> {
    let token = token_of(req);
    // A link on another site may open a page, but must not start a download or a read through the API.
    let is_foreign = || req.headers().get("sec-fetch-site").is_some_and(|site| site == "cross-site");
    if token.is_none() && !(is_foreign() && req.path().starts_with("/api/")) {
        for id in session_ids(dashboard, req) {
            if let Some(caller) = find_session(dashboard, req, &id).await {
                return Ok(caller);
            }
        }
    }
    check_token(dashboard, token.as_deref(), req).and_then(|it| behind_proxy(it, req)).map(Arc::new)
}

/// Replaces the token of a proxy with the person that it names in its headers.
fn behind_proxy(mut caller: Caller, req: &HttpRequest) -> Result<Caller, ApiError> {
    if !matches!(caller.token_role(), TokenRole::Proxy(_)) {
        return Ok(caller);
    }
    // A repeated header becomes invalid, because one of its values may come from the browser.
    let text = |name| {
        let values = req.headers().get_all(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
        Vec::from_iter(values).join("\n")
    };
    // Only the last address is from the proxy itself.
    if let Some(Ok(client)) =
        text("x-forwarded-for").rsplit([',', '\n']).next().map(|it| it.trim().parse::<IpAddr>())
    {
        caller.from = client.to_string();
    }
    caller
        .acting_for(&text("windlass-user"), &text("windlass-role"))
        .map_err(|why| ApiError::new(ErrorCode::Denied, why))
}

/// Authenticates a token for the dashboard's namespace.
fn check_token(dashboard: &Dashboard, token: Option<&str>, req: &HttpRequest) -> Result<Caller, ApiError> {
    let inner = &dashboard.inner;
    choose_namespace(Some(&inner.namespace), token)?;
    // A missing namespace and a foreign one give the same error, so that a token cannot probe for names.
    let not_valid = || {
        let name = &inner.namespace;
        let text = format!(
            "the access token is unknown, has expired, was revoked or is not valid in namespace {name}, or \
             that namespace does not exist"
        );
        ApiError::new(ErrorCode::Denied, text)
    };
    let is_given = token.is_some_and(|token| !token.is_empty());
    match inner.backend.identify(token, &address(req), &|| ConnectionOrigin::check_user_of(req)) {
        Ok(caller) if !inner.exists && !inner.backend.is_cluster_wide(&caller) => Err(not_valid()),
        Err(error) if error.code == ErrorCode::Denied && is_given && !inner.namespace.is_default() => {
            Err(not_valid())
        }
        other => other,
    }
}

/// Returns the name of the cookie for a session that is valid only in one namespace. Each has its own, so
/// that a browser can be signed in to several.
fn cookie_of(namespace: &NamespaceName) -> String {
    if namespace.is_default() { COOKIE.to_owned() } else { format!("{COOKIE}.{namespace}") }
}

/// Returns the ids in the cookies that may be valid in the dashboard's namespace, its own first.
fn session_ids(dashboard: &Dashboard, req: &HttpRequest) -> Vec<String> {
    // Most requests are from programs, and parsing would allocate even without cookies.
    if !req.headers().contains_key(header::COOKIE) {
        return Vec::new();
    }
    let cookies = [req.cookie(&cookie_of(&dashboard.inner.namespace)), req.cookie(COOKIE)];
    let mut ids = Vec::from_iter(cookies.into_iter().flatten().map(|cookie| cookie.value().to_owned()));
    ids.dedup();
    ids
}

/// Returns the caller of a session, if the session is valid in the dashboard's namespace.
async fn find_session(dashboard: &Dashboard, req: &HttpRequest, id: &str) -> Option<Arc<Caller>> {
    let (inner, began_in) = (&dashboard.inner, browser_sessions::began_in(id)?);
    let caller = match dashboard.gateway.local(&began_in) {
        Some(home) => home.inner.sessions.find(id).filter(|caller| {
            inner.exists && began_in == inner.namespace || home.inner.backend.is_cluster_wide(caller)
        })?,
        None => remote_sessions::find(&dashboard.gateway, req, id).await?,
    };
    // Without tokens, each connection's user is checked. Browsers also send the cookie to the other ports of
    // the host, where other users may listen.
    (caller.principal != Principal::Anyone && inner.backend.is_live(&caller)).then_some(caller)
}

/// Ends a session on the node that has it. Returns `false` if the session may still be in the store.
async fn end_session(gateway: &Gateway, req: &HttpRequest, id: &str) -> bool {
    match browser_sessions::began_in(id).and_then(|name| gateway.local(&name)) {
        Some(home) => end_local_session(&home, id).await,
        None => remote_sessions::end(gateway, req, id).await,
    }
}

async fn end_local_session(home: &Dashboard, id: &str) -> bool {
    home.inner.sessions.end(id);
    browser_sessions::save(&home.inner).await
}

/// Returns the dashboard for a request to an unknown URL. Bearer tokens are ignored, because the response
/// would otherwise reveal whether a guessed token is valid, bypassing the delay for wrong tokens.
pub(crate) async fn for_unknown_url(req: &HttpRequest) -> Dashboard {
    let dashboard = caller_of(req);
    let known = if has_authorization_header(req) { None } else { identify(&dashboard, req).await.ok() };
    known.map_or(dashboard.clone(), |caller| dashboard.on_behalf_of(caller))
}

/// Returns the access token in a request's `Authorization` header.
pub(crate) fn token_of(req: &HttpRequest) -> Option<Cow<'_, str>> {
    let value = req.headers().get(header::AUTHORIZATION)?;
    // A header that is not ASCII text, or has another scheme, counts as an invalid token.
    let (scheme, token) = value.to_str().unwrap_or_default().split_once(' ').unwrap_or_default();
    // Browsers resend Basic credentials by themselves, so these count only for routes that change nothing.
    if scheme.eq_ignore_ascii_case("basic") && rabbitmq::serves(req.path()) {
        let login = String::from_utf8(BASE64.decode(token.trim()).unwrap_or_default()).unwrap_or_default();
        return Some(login.split_once(':').map_or("", |(_, password)| password).to_owned().into());
    }
    Some(if scheme.eq_ignore_ascii_case("bearer") { token } else { "" }.into())
}

fn has_authorization_header(req: &HttpRequest) -> bool {
    req.headers().contains_key(header::AUTHORIZATION)
}

pub(crate) fn address(req: &HttpRequest) -> String {
    req.peer_addr().map_or_else(String::new, |addr| addr.to_string())
}

/// Redirects a browser to the sign-in page, and sends other clients a 401 error.
fn ask_to_sign_in(req: &HttpRequest, error: ApiError) -> HttpResponse {
    // Signing in would not help if a proxy has added a token, because that takes precedence.
    if *req.method() == Method::GET && pages::wants_html(req) && token_of(req).is_none_or(|it| it.is_empty())
    {
        let query = req.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
        let here = crate::gateway::base64_names::to_link(req.uri().path()) + &query;
        let to = if here == "/" { "/login".to_owned() } else { format!("/login?back={}", encode(&here)) };
        return pages::redirect(&to);
    }
    let title = "An access token is needed";
    let problem = Problem::new(StatusCode::UNAUTHORIZED, "unauthenticated", title, error.message);
    let mut response = problem.error_response();
    let challenge = HeaderValue::from_static(match rabbitmq::serves(req.path()) {
        // The Nagios plugins send their password only to this realm.
        true => "Basic realm=\"RabbitMQ Management\"",
        false => "Bearer realm=\"windlass\"",
    });
    response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    response
}
