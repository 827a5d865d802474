//! Serves the lists of RabbitMQ's management API that monitoring tools count, apart from the
//! [queues](super::rabbitmq).

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use serde_json::{Value, json};
use windlass_core::access::Role;
use windlass_core::job::JobState;
use windlass_core::requests::{
    BindingView, ConnectionView, ExchangeView, NamespaceView, Overview, Request, WorkerView,
};

use super::json;
use super::rabbitmq::{lengths, virtual_host};
use crate::Dashboard;
use crate::problem::HttpResult;

fn list(items: impl IntoIterator<Item = Value>) -> HttpResult {
    Ok(json(StatusCode::OK, &items.into_iter().collect::<Value>()))
}

async fn own_virtual_host(
    dashboard: &Dashboard,
    req: &HttpRequest,
) -> Result<Value, crate::problem::Problem> {
    let mut own = lengths(&dashboard.ask::<Box<Overview>>(Request::GetOverview).await?.counts, 0);
    own["name"] = virtual_host(dashboard, req)?.into();
    Ok(own)
}

pub(crate) async fn one_virtual_host(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    Ok(json(StatusCode::OK, &own_virtual_host(&dashboard, &req).await?))
}

/// Lists all namespaces if the token may, and otherwise its own.
pub(crate) async fn virtual_hosts(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let own = own_virtual_host(&dashboard, &req).await?;
    let all: Vec<NamespaceView> = dashboard.ask(Request::ListNamespaces).await.unwrap_or_default();
    let others = all.iter().filter(|view| view.name != dashboard.inner.namespace);
    let name =
        |view: &NamespaceView| if view.name.is_default() { "/".to_owned() } else { view.name.to_string() };
    let describe = |view: &NamespaceView| {
        let counts = [(JobState::Ready, view.figures.ready), (JobState::Running, view.figures.running)];
        let mut fields = lengths(&counts.into_iter().collect(), 0);
        fields["name"] = name(view).into();
        fields
    };
    list([own].into_iter().chain(others.map(describe)))
}

pub(crate) async fn nodes(dashboard: Dashboard) -> HttpResult {
    let node = dashboard.ask::<Box<Overview>>(Request::GetOverview).await?.node;
    list([json!({
        "name": node.id, "type": "disc", "running": true, "partitions": [],
        "mem_used": node.rss_bytes, "sockets_used": node.connections,
        "mem_alarm": false, "disk_free_alarm": dashboard.inner.backend.ready().is_err(),
    })])
}

pub(crate) async fn exchanges(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let host = virtual_host(&dashboard, &req)?;
    let all: Vec<ExchangeView> = dashboard.ask(Request::ListExchanges).await?;
    list(all.iter().map(|exchange| json!({"name": exchange.name, "vhost": host, "type": exchange.kind})))
}

pub(crate) async fn bindings(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let host = virtual_host(&dashboard, &req)?;
    let all: Vec<ExchangeView> = dashboard.ask(Request::ListExchanges).await?;
    let describe = |binding: &BindingView| {
        let (kind, destination) = match &binding.queue {
            Some(queue) => ("queue", json!(queue)),
            None => ("exchange", json!(binding.to_exchange)),
        };
        json!({
            "vhost": host, "source": binding.exchange, "routing_key": binding.routing_key,
            "destination": destination, "destination_type": kind,
        })
    };
    list(all.iter().flat_map(|exchange| &exchange.bindings).map(describe))
}

pub(crate) async fn connections(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let host = virtual_host(&dashboard, &req)?;
    let all: Vec<ConnectionView> = dashboard.ask(Request::ListConnections).await?;
    list(all.iter().map(|it| {
        json!({
            "name": it.address, "vhost": host, "user": it.token, "state": "running", "connected_at": it.connected_at,
            "protocol": if it.protocol == "amqp" { "AMQP 0-9-1" } else { &it.protocol },
            "client_properties": {"product": it.client},
        })
    }))
}

/// Lists each worker once for each of its queues.
pub(crate) async fn consumers(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let host = &virtual_host(&dashboard, &req)?;
    let all: Vec<WorkerView> = dashboard.ask(Request::ListWorkers).await?;
    list(all.iter().flat_map(|worker| {
        let describe = move |(queue, _): &(_, u32)| {
            json!({"consumer_tag": worker.name, "active": true, "queue": {"name": queue, "vhost": host}})
        };
        worker.queues.iter().map(describe)
    }))
}

pub(crate) async fn whoami(dashboard: Dashboard) -> HttpResult {
    let caller = dashboard.caller.as_deref();
    let tags: &[&str] = match caller.map(|caller| caller.grant.role) {
        Some(Role::Admin) => &["administrator"],
        Some(Role::Operator | Role::Viewer) => &["monitoring"],
        _ => &[],
    };
    Ok(json(StatusCode::OK, &json!({"name": caller.map(|caller| &caller.name), "tags": tags})))
}
