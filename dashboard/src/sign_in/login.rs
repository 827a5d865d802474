//! Handles `/login` and `/logout`, which start and end a browser session.

use std::sync::Arc;
use std::time::Duration;

use actix_web::cookie::Cookie;
use actix_web::http::{StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, ResponseError};
use askama::Template;
use futures_util::future::join_all;
use windlass_protocol::access::{AccessTokenText, Caller, Denial};
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{ApiError, ErrorCode};

use super::browser_sessions::{self, LIFETIME};
use super::{COOKIE, check_token, cookie_of, end_session, find_session, session_ids};
use crate::forms::{Fields, safe_back};
use crate::layout::{self, NavItem, PageLayout, parameter};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, base_path, pages};

/// The maximum number of sessions that signing out ends.
const COOKIES_MAX: usize = 64;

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

pub(crate) async fn submit(dashboard: Dashboard, req: HttpRequest, fields: Fields) -> HttpResult {
    let back = safe_back(fields.get("back")).to_owned();
    let (token, here) = (fields.get("token"), &dashboard.inner.namespace);
    if let Some(name) = AccessTokenText::namespace_of(token).filter(|name| here.is_default() && name != here)
    {
        // With this status the browser submits the form again, to the token's namespace.
        let to = format!("{}/login", base_path::of(&name));
        return Ok(HttpResponse::TemporaryRedirect().insert_header((header::LOCATION, to)).finish());
    }
    match check_token(&dashboard, Some(token), &req) {
        Ok(caller) => begin_session(&dashboard, Arc::new(caller), &req, &back).await,
        Err(error) if error.code == ErrorCode::Unavailable => Err(error.into()),
        Err(error) => {
            dashboard.refused(&req, Denial::Token, &error.message);
            if let Err(problem) = dashboard.wrong_tokens().slow_down().await {
                return Ok(problem.error_response());
            }
            let shell = PageLayout::of(&dashboard, &req, NavItem::Nowhere);
            pages::send_with(&req, StatusCode::FORBIDDEN, &LoginPage { shell, back, wrong: true })
        }
    }
}

async fn begin_session(
    dashboard: &Dashboard,
    caller: Arc<Caller>,
    req: &HttpRequest,
    back: &str,
) -> HttpResult {
    let dashboard = &dashboard.on_behalf_of(Arc::clone(&caller));
    for id in session_ids(dashboard, req) {
        if find_session(dashboard, req, &id).await.is_some() {
            end_session(&dashboard.gateway, req, &id).await;
        }
    }
    // The session is stored in a namespace, which must exist.
    let default = || dashboard.gateway.local(&NamespaceName::default());
    let home = Some(dashboard.clone()).filter(|it| it.inner.exists).or_else(default);
    let home = home.ok_or_else(|| Problem::no_response("the server"))?.inner;
    let id = home.sessions.begin(caller, &home.namespace);
    browser_sessions::save(&home).await;
    let name = if dashboard.is_cluster_wide() { COOKIE.to_owned() } else { cookie_of(&home.namespace) };
    let back = if back == "/" { PageLayout::of(dashboard, req, NavItem::Nowhere).home().0 } else { back };
    Ok(see_other(back, [cookie(dashboard, req, name, id, LIFETIME)]))
}

/// Ends the browser's sessions in all namespaces. A session that cannot be ended keeps its cookie, without
/// which nobody could end it later.
pub(crate) async fn leave(dashboard: Dashboard, req: HttpRequest) -> HttpResponse {
    let mut sessions = req.cookies().map(|cookies| cookies.clone()).unwrap_or_default();
    sessions.retain(|cookie| cookie.name().starts_with(COOKIE));
    sessions.truncate(COOKIES_MAX);
    let ended = join_all(sessions.iter().map(|it| end_session(&dashboard.gateway, &req, it.value()))).await;
    let (ended, open): (Vec<_>, Vec<_>) = sessions.iter().zip(ended).partition(|(_, is_ended)| *is_ended);
    let open = open.iter().filter_map(|(it, _)| browser_sessions::began_in(it.value()));
    let open = Vec::from_iter(open.map(|name| name.to_string())).join(", ");
    let mut response = if open.is_empty() {
        see_other("/login", [])
    } else {
        let text = format!(
            "you are still signed in to {open}, because the session cannot be ended while that namespace is \
             unavailable; reload this page to try again"
        );
        pages::failure(&dashboard, &req, Problem::from(ApiError::new(ErrorCode::Unavailable, text)))
    };
    for (it, _) in ended {
        let removal = cookie(&dashboard, &req, it.name().to_owned(), String::new(), Duration::ZERO);
        // The name comes from a header, so it is valid in one.
        _ = response.add_cookie(&removal);
    }
    response
}

fn see_other(to: &str, cookies: impl IntoIterator<Item = Cookie<'static>>) -> HttpResponse {
    let mut response = HttpResponse::SeeOther();
    cookies.into_iter().for_each(|cookie| _ = response.cookie(cookie));
    response.insert_header((header::LOCATION, to)).finish()
}

/// Builds a session cookie, which scripts cannot read. It is marked `Secure` if the node or a proxy in front
/// of it uses TLS.
fn cookie(
    dashboard: &Dashboard,
    req: &HttpRequest,
    name: String,
    id: String,
    lifetime: Duration,
) -> Cookie<'static> {
    let mut cookie = layout::cookie(COOKIE, id, i64::try_from(lifetime.as_secs()).unwrap_or(i64::MAX));
    cookie.set_name(name);
    let prefix = base_path::proxy_prefix(req.headers());
    if !prefix.is_empty() {
        cookie.set_path(prefix.to_owned());
    }
    cookie.set_http_only(true);
    cookie.set_secure(dashboard.options().tls || req.connection_info().scheme() == "https");
    cookie
}
