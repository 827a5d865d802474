//! Renders `/exchanges`, which shows the exchanges with their traffic and bindings, and the queues that a
//! message would reach.

use std::collections::BTreeMap;

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use askama::Template;
use windlass_protocol::requests::{BindingView, ExchangeKind, ExchangeView, TOPIC_EXCHANGE, ops};

use crate::layout::{NavItem, PageLayout, parameter};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, ExchangeTraffic};

/// The maximum number of exchanges on the page, and of bindings shown for each.
const SHOWN_MAX: usize = 200;

/// A row for one exchange.
struct ExchangeRow {
    /// The exchange with some of its bindings.
    view: ExchangeView,
    binding_count: u64,
    traffic: ExchangeTraffic,
}

impl ExchangeRow {
    fn name<'a>(&'a self, shell: &PageLayout) -> &'a str {
        if self.view.name.is_empty() { shell.lang.t("settings.default_exchange") } else { &self.view.name }
    }

    fn left_out(&self) -> u64 {
        self.binding_count - self.view.bindings.len() as u64
    }
}

#[derive(Template)]
#[template(path = "exchanges.html", blocks = ["list"])]
pub(crate) struct ExchangeListPage {
    shell: PageLayout,
    exchanges: Vec<ExchangeRow>,
    left_out: usize,
    key: String,
    exchange: String,
    /// The hops of a message with the routing key in the URL, if the URL has one.
    route: Option<Result<Vec<BindingView>, Problem>>,
}

super::fragments!(ExchangeListPage: "exchanges" as_list);

pub(crate) async fn load(dashboard: &Dashboard, shell: PageLayout) -> Result<ExchangeListPage, Problem> {
    let mut views = dashboard.call(ops::ListExchanges).await?;
    let (grant, all) = (&dashboard.known()?.grant, dashboard.inner.backend.exchange_traffic());
    let mut traffic: BTreeMap<_, _> = all
        .into_iter()
        .filter(|one| grant.covers_exchange(&one.name))
        .map(|one| (one.name.clone(), one))
        .collect();
    // The default exchange has no bindings, so it is listed only once it has had messages.
    if traffic.contains_key("") && views.iter().all(|view| !view.name.is_empty()) {
        views.push(ExchangeView { name: String::new(), kind: ExchangeKind::Direct, bindings: Vec::new() });
    }
    let row = |mut view: ExchangeView| {
        let binding_count = view.bindings.len() as u64;
        view.bindings.truncate(SHOWN_MAX);
        ExchangeRow { traffic: traffic.remove(&view.name).unwrap_or_default(), view, binding_count }
    };
    let mut exchanges: Vec<_> = views.into_iter().map(row).collect();
    exchanges
        .sort_by_key(|row| (row.traffic.unrouted == 0, row.traffic.published == 0, row.binding_count == 0));
    let left_out = exchanges.len().saturating_sub(SHOWN_MAX);
    exchanges.truncate(SHOWN_MAX);
    let first = exchanges.first().filter(|_| !grant.covers_exchange(TOPIC_EXCHANGE));
    let exchange = first.map_or(TOPIC_EXCHANGE, |row| &row.view.name).to_owned();
    Ok(ExchangeListPage { shell, exchanges, left_out, key: String::new(), exchange, route: None })
}

fn reaches_no_queue(hops: &[BindingView]) -> bool {
    hops.iter().all(|hop| hop.queue.is_none())
}

async fn route(dashboard: &Dashboard, exchange: &str, key: &str) -> Result<Vec<BindingView>, Problem> {
    let (exchange, routing_key) = (Some(exchange.to_owned()), key.to_owned());
    Ok(dashboard.call(ops::RouteMessage { exchange, routing_key }).await?)
}

pub(crate) async fn show(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let shell = PageLayout::of(&dashboard, &req, NavItem::Exchanges);
    let mut page = load(&dashboard, shell).await?;
    if let Some(key) = parameter(&req, "key") {
        page.key = key.trim().to_owned();
        if let Some(name) = parameter(&req, "exchange") {
            page.exchange = name.trim().to_owned();
        }
        page.route = Some(route(&dashboard, &page.exchange, &page.key).await);
    }
    let status = match &page.route {
        Some(Err(problem)) => problem.status,
        _ => StatusCode::OK,
    };
    super::send_with(&req, status, &page)
}
