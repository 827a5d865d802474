//! Registers the table of routes with actix-web.

use actix_web::http::Method;
use actix_web::middleware::{Compress, from_fn};
use actix_web::{HttpRequest, HttpResponse, ResponseError, guard as when, web};
use futures_util::TryFutureExt as _;
use windlass_protocol::access::Need;

use super::{Gate, Route, RouteMethod, memory, served};
use crate::gateway::routing;
use crate::problem::Problem;
use crate::{Gateway, browser_security, pages, sign_in};

/// Registers all routes behind the routing by namespace and the security checks.
pub(crate) fn register(cfg: &mut web::ServiceConfig, gateway: Gateway) {
    // Compression runs before the security headers are added to the response.
    let mut scope = web::scope("")
        .wrap(Compress::default())
        .wrap(from_fn(browser_security::guard))
        .wrap(from_fn(routing::route));
    let mut done: Vec<&str> = Vec::new();
    // No namespace may be mounted yet, so `authorize` checks for a test clock at each request.
    let routes = served(true);
    // actix tries the paths in turn, and each one with a variable costs a match of a regular expression.
    // Fixed paths such as that of a fetch would otherwise pay for dozens of these.
    let (fixed, variable): (Vec<_>, Vec<_>) = routes.clone().partition(|route| !route.path.contains('{'));
    for first in fixed.into_iter().chain(variable) {
        if done.contains(&first.path) {
            continue;
        }
        done.push(first.path);
        let mut resource = web::resource(first.path);
        let mut allow: Vec<&str> = Vec::new();
        for route in routes.clone().filter(|route| route.path == first.path) {
            let to = (route.to)();
            resource = resource.route(match route.verb {
                RouteMethod::Get => to.guard(when::Any(when::Get()).or(when::Head())),
                RouteMethod::Post => to.method(Method::POST),
                RouteMethod::Put => to.method(Method::PUT),
                RouteMethod::Delete => to.method(Method::DELETE),
                RouteMethod::Patch => to.method(Method::PATCH),
            });
            allow.extend(route.verb.names());
        }
        let path = first.path;
        let resource = resource.wrap(from_fn(move |req, next| {
            sign_in::authorize(req, next, path).map_ok(memory::count_response)
        }));
        let allow = allow.join(", ");
        scope = scope.service(resource.default_service(web::to(move || {
            let answer = Problem::method_not_allowed(&allow).error_response();
            async move { answer }
        })));
    }
    cfg.app_data(web::Data::new(gateway))
        .service(scope.default_service(web::to(|req: HttpRequest| async move { unknown(&req).await })));
}

/// Responds to an unknown path with 404: an HTML page for browsers, and a JSON error for other clients.
pub(crate) async fn unknown(req: &HttpRequest) -> HttpResponse {
    let dashboard = sign_in::for_unknown_url(req).await;
    let path = format!("{}{}", dashboard.inner.base, req.path());
    let detail = format!("there is nothing at {path}; /docs/api lists the routes");
    pages::failure(&dashboard, req, Problem::not_found(detail).with_reason("unknown_route"))
}

/// Returns the right that is needed to open a URL, or `None` if it needs none or only a form leads there.
pub(crate) fn need_of(url: &str) -> Option<Need> {
    let path = url.split(['?', '#']).next()?;
    let matches = |route: &&Route| {
        let mut pairs = route.path.split('/').zip(path.split('/'));
        route.path.matches('/').count() == path.matches('/').count()
            && pairs.all(|(pattern, segment)| pattern == segment || pattern.starts_with('{'))
    };
    let routes = served(false).filter(|route| route.verb == RouteMethod::Get).filter(matches);
    match routes.min_by_key(|route| route.path.matches('{').count())?.gate {
        Gate::Needs(need) => Some(need),
        Gate::Open => None,
    }
}
