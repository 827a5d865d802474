//! Handles `/login` and `/logout`, which start and end a browser session.

use std::sync::Arc;

use actix_web::cookie::Cookie;
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, ResponseError, web};
use askama::Template;
use windlass_core::access::{AccessTokenText, Denial};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::ErrorCode;

use super::browser_sessions::{COOKIE, LIFETIME, Session};
use super::{check_token, end_sessions};
use crate::forms::{Fields, safe_back};
use crate::layout::{self, NavItem, PageLayout, parameter};
use crate::problem::HttpResult;
use crate::{Dashboard, base_path, pages};

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage {
    shell: PageLayout,
    back: String,
    wrong: bool,
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let back = safe_back(&parameter(&req, "back").unwrap_or_default()).to_owned();
    let shell = PageLayout::of(&dashboard, &req, NavItem::Nowhere);
    pages::send(&req, &LoginPage { shell, back, wrong: false })
}

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, payload: web::Payload) -> HttpResult {
    let fields = Fields::read(&dashboard, &req, payload).await?;
    let back = safe_back(fields.get("back")).to_owned();
    let (token, here) = (fields.get("token"), &dashboard.inner.namespace);
    if let Some(name) = AccessTokenText::namespace_of(token).filter(|name| here.is_default() && name != here)
    {
        // With this status the browser submits the form again, to the token's namespace.
        let to = format!("{}/login", base_path::of(&name));
        return Ok(HttpResponse::TemporaryRedirect().insert_header((header::LOCATION, to)).finish());
    }
    match check_token(&dashboard, Some(token), &req) {
        Ok(caller) => {
            // Ends the browser's previous session, which is no longer needed.
            end_sessions(&dashboard, &req).await;
            let caller = Arc::new(caller);
            let dashboard = dashboard.on_behalf_of(Arc::clone(&caller));
            let namespace = (!dashboard.is_cluster_wide()).then(|| here.clone());
            // Other nodes find the session through its namespace, so that namespace must exist.
            let began_in = if dashboard.inner.exists { here.clone() } else { NamespaceName::default() };
            let id = dashboard.sessions().begin(Session { caller, namespace }, &began_in);
            let seconds = i64::try_from(LIFETIME.as_secs()).unwrap_or(i64::MAX);
            Ok(see_other(&back, cookie(&dashboard, &req, id, seconds)))
        }
        Err(error) if error.code == ErrorCode::Unavailable => Err(error.into()),
        Err(error) => {
            dashboard.refused(&req, Denial::Token, &error.message);
            if let Err(problem) = dashboard.sessions().slow_down().await {
                return Ok(problem.error_response());
            }
            let shell = PageLayout::of(&dashboard, &req, NavItem::Nowhere);
            pages::send_with(&req, StatusCode::FORBIDDEN, &LoginPage { shell, back, wrong: true })
        }
    }
}

pub(crate) async fn leave(dashboard: Dashboard, req: HttpRequest) -> HttpResponse {
    end_sessions(&dashboard, &req).await;
    see_other("/login", cookie(&dashboard, &req, String::new(), 0))
}

fn see_other(to: &str, cookie: Cookie<'_>) -> HttpResponse {
    HttpResponse::SeeOther().insert_header((header::LOCATION, to)).cookie(cookie).finish()
}

/// Builds the session cookie, which scripts and other sites cannot access. It is marked `Secure` if the node
/// or a proxy in front of it uses TLS. Unless the caller is valid in all namespaces, it is limited to the
/// namespace's base path, so that a browser can be signed in to several namespaces.
fn cookie(dashboard: &Dashboard, req: &HttpRequest, value: String, seconds: i64) -> Cookie<'static> {
    let mut cookie = layout::cookie(COOKIE, value, seconds);
    let base = if dashboard.is_cluster_wide() { "" } else { &dashboard.inner.base };
    let path = format!("{}{base}", base_path::proxy_prefix(req.headers()));
    if !path.is_empty() {
        cookie.set_path(path);
    }
    cookie.set_http_only(true);
    cookie.set_secure(dashboard.options().tls || req.connection_info().scheme() == "https");
    cookie
}
