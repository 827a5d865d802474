//! Authenticates HTTP requests in a middleware that runs before every route.
//!
//! Programs send an access token with every request (`Authorization: Bearer …`). Browsers send it once, on
//! `/login`, and get a session: a random id in a cookie that scripts cannot read and other sites cannot send.
//! A session ends when its token does.

mod browser_sessions;
pub(crate) mod login;

use std::future::{Ready, ready};
use std::sync::Arc;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{Payload, ServiceRequest, ServiceResponse};
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::{Error, FromRequest, HttpMessage, HttpRequest, HttpResponse, ResponseError, web};
use windlass_core::access::{Caller, Denial};
use windlass_core::requests::{ApiError, ErrorCode};

pub(crate) use self::browser_sessions::BrowserSessions;
use crate::format::encode;
use crate::problem::Problem;
use crate::routes::{self, Gate, RouteMethod};
use crate::{Dashboard, pages};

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
    let dashboard = req
        .app_data::<web::Data<Dashboard>>()
        .expect("the dashboard is registered as app data with the routes");
    match req.extensions().get::<Arc<Caller>>() {
        Some(caller) => dashboard.on_behalf_of(Arc::clone(caller)),
        None => Dashboard::clone(dashboard),
    }
}

/// Authenticates the caller, and checks the right that the route needs.
pub(crate) async fn authorize(
    req: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
    path: &'static str,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let dashboard = caller_of(req.request());
    let gate = gate(req.method(), path);
    let known = identify(&dashboard, req.request());
    if let Ok(caller) = &known {
        req.extensions_mut().insert(Arc::clone(caller));
    }
    let refused = match (gate, known) {
        // Unsupported methods are refused without authentication.
        (None | Some(Gate::Open), _) => None,
        (Some(Gate::Needs(_)), Err(error)) => {
            let shown = has_authorization_header(req.request());
            if shown {
                dashboard.refused(req.request(), Denial::Token, &error.message);
            }
            let delayed = if shown { dashboard.inner.sessions.slow_down().await } else { Ok(()) };
            Some(delayed.map_or_else(|busy| busy.error_response(), |()| ask_to_sign_in(req.request(), error)))
        }
        (Some(Gate::Needs(need)), Ok(caller)) if !caller.grant.role.allows(need) => {
            let text = format!("a token with the role {} does not allow this", caller.grant.role);
            dashboard.on_behalf_of(caller).refused(req.request(), Denial::Right, &text);
            let problem = Problem::from(ApiError::new(ErrorCode::Denied, text));
            Some(pages::failure(&caller_of(req.request()), req.request(), problem))
        }
        (Some(Gate::Needs(_)), Ok(_)) => None,
    };
    match refused {
        Some(response) => Ok(req.into_response(response)),
        None => Ok(next.call(req).await?.map_into_boxed_body()),
    }
}

fn gate(method: &Method, path: &str) -> Option<Gate> {
    let serves = |verb: RouteMethod| {
        verb.name() == method.as_str() || (verb == RouteMethod::Get && *method == Method::HEAD)
    };
    // Include the test routes, because only requests for registered routes get here.
    routes::served(true).find(|route| route.path == path && serves(route.verb)).map(|route| route.gate)
}

/// Authenticates by the token in the request, or by the browser's session.
fn identify(dashboard: &Dashboard, req: &HttpRequest) -> Result<Arc<Caller>, ApiError> {
    let inner = &dashboard.inner;
    let from = address(req);
    if let Some(token) = bearer(req) {
        return inner.backend.identify(Some(token), &from).map(Arc::new);
    }
    if let Some(cookie) = req.cookie(browser_sessions::COOKIE)
        && let Some(caller) = inner.sessions.find(cookie.value())
    {
        if inner.backend.is_live(&caller) {
            return Ok(caller);
        }
        inner.sessions.end(cookie.value());
    }
    inner.backend.identify(None, &from).map(Arc::new)
}

/// Returns the dashboard for a request to an unknown URL. Bearer tokens are ignored, because the response
/// would otherwise reveal whether a guessed token is valid, bypassing the delay for wrong tokens.
pub(crate) fn for_unknown_url(req: &HttpRequest) -> Dashboard {
    let dashboard = caller_of(req);
    let known = if has_authorization_header(req) { None } else { identify(&dashboard, req).ok() };
    known.map_or(dashboard.clone(), |caller| dashboard.on_behalf_of(caller))
}

fn bearer(req: &HttpRequest) -> Option<&str> {
    let value = req.headers().get(header::AUTHORIZATION)?;
    // A header that is not ASCII text, or has another scheme, counts as an invalid token.
    let text = value.to_str().unwrap_or_default();
    Some(
        text.split_once(' ')
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .map_or("", |(_, t)| t),
    )
}

fn has_authorization_header(req: &HttpRequest) -> bool {
    req.headers().contains_key(header::AUTHORIZATION)
}

pub(crate) fn address(req: &HttpRequest) -> String {
    req.peer_addr().map_or_else(String::new, |addr| addr.to_string())
}

/// Redirects a browser to the sign-in page, and sends other clients a 401 error.
fn ask_to_sign_in(req: &HttpRequest, error: ApiError) -> HttpResponse {
    if *req.method() == Method::GET && pages::wants_html(req) {
        let here = req.uri().path_and_query().map_or("/", |whole| whole.as_str());
        let to = if here == "/" { "/login".to_owned() } else { format!("/login?back={}", encode(here)) };
        return HttpResponse::SeeOther().insert_header((header::LOCATION, to)).finish();
    }
    let title = "An access token is needed";
    let problem = Problem::new(StatusCode::UNAUTHORIZED, "unauthenticated", title, error.message);
    let mut response = problem.error_response();
    let challenge = HeaderValue::from_static("Bearer realm=\"windlass\"");
    response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    response
}
