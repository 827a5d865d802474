//! Serves the lists of RabbitMQ's management API that monitoring tools count, apart from the
//! [queues](super::rabbitmq).
//!
//! - `/api/vhosts/{vhost}`, its `/connections`, `/api/bindings/{vhost}`, `/api/exchanges/{vhost}/{exchange}`
//!   and `/api/nodes/{name}` work too. Any name `rabbit@HOST` means the node that serves the namespace.
//! - `PUT /api/vhosts/{vhost}`, which Rascal sends, succeeds for any token of an existing namespace. An
//!   administrator with a cluster token creates a missing one.
//! - A connection that waits to become a queue's single active consumer has `active: false` in
//!   `/api/consumers`, and the weight 0 for that queue in the list of workers.

use std::sync::Arc;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse};
use serde_json::{Value, json};
use windlass_protocol::access::Role;
use windlass_protocol::namespace::NamespaceName;
use windlass_protocol::requests::{BindingView, ErrorCode, ops};

use super::namespaces::find;
use super::rabbitmq::{host_name, own_overview, paged, virtual_host};
use super::{json, path, rabbitmq_hosts};
use crate::problem::{HttpResult, Problem};
use crate::{Dashboard, MountedNamespace};

fn list(items: impl IntoIterator<Item = Value>) -> HttpResult {
    Ok(json(StatusCode::OK, &items.into_iter().collect::<Value>()))
}

/// Returns a list with the namespace as its only item.
async fn own_virtual_host(dashboard: &Dashboard) -> Result<Value, Problem> {
    let mut own = own_overview(dashboard).await?["queue_totals"].take();
    own["name"] = host_name(&dashboard.inner.namespace).into();
    Ok(json!([own]))
}

pub(crate) async fn one_virtual_host(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    Ok(json(StatusCode::OK, &rabbitmq_hosts::items(&dashboard, &req, own_virtual_host).await?.first()))
}

/// Creates the namespace of a virtual host, unless it exists. Some clients do this at each start.
pub(crate) async fn put_virtual_host(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    virtual_host(&dashboard, &req)?;
    if !dashboard.inner.exists {
        let name = dashboard.inner.namespace.clone();
        // The backend of a missing namespace is that of `default`, which keeps the catalog.
        let inner = MountedNamespace::new(NamespaceName::default(), Arc::clone(&dashboard.inner.backend));
        let dashboard = Dashboard { inner: Arc::new(inner), ..dashboard };
        match dashboard.call(ops::CreateNamespace { name: name.clone(), change: Box::default() }).await {
            Ok(_) => return Ok(HttpResponse::Created().finish()),
            // Another instance of the application has just created it.
            Err(error) if error.code == ErrorCode::Conflict && find(&dashboard, &name).await?.is_some() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(HttpResponse::NoContent().finish())
}

pub(crate) async fn virtual_hosts(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    paged(&req, &rabbitmq_hosts::items(&dashboard, &req, own_virtual_host).await?)
}

async fn own_node(dashboard: &Dashboard) -> Result<Value, Problem> {
    let node = dashboard.call(ops::GetOverview).await?.node;
    Ok(json!({
        "name": node.id, "type": "disc", "running": true, "partitions": [],
        "mem_used": node.rss_bytes, "sockets_used": node.connections,
        "mem_alarm": false, "disk_free_alarm": dashboard.inner.backend.ready().is_err(),
    }))
}

pub(crate) async fn nodes(dashboard: Dashboard) -> HttpResult {
    list([own_node(&dashboard).await?])
}

pub(crate) async fn node(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let (node, name): (_, String) = (own_node(&dashboard).await?, path(&req, "rabbit_node")?);
    // Monitoring tools derive `rabbit@HOST` from the address to which they connect.
    if node["name"] != name && !name.starts_with("rabbit@") {
        return Err(Problem::not_found(format!("there is no node {name:.100}; see /api/nodes")));
    }
    Ok(json(StatusCode::OK, &node))
}

pub(crate) async fn exchanges(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    let all = rabbitmq_hosts::items(&dashboard, &req, own_exchanges).await?;
    if req.match_info().get("exchange").is_none() {
        return paged(&req, &all);
    }
    let name: String = path(&req, "exchange")?;
    let found = all.iter().find(|it| it["name"] == name).map(|it| json(StatusCode::OK, it));
    found.ok_or_else(|| Problem::not_found(format!("there is no exchange {name:.100}")))
}

async fn own_exchanges(dashboard: &Dashboard) -> Result<Value, Problem> {
    let host = host_name(&dashboard.inner.namespace);
    let all = dashboard.call(ops::ListExchanges).await?;
    Ok(all.iter().map(|it| json!({"name": it.name, "vhost": host, "type": it.kind})).collect())
}

pub(crate) async fn bindings(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    list(rabbitmq_hosts::items(&dashboard, &req, own_bindings).await?)
}

async fn own_bindings(dashboard: &Dashboard) -> Result<Value, Problem> {
    let host = host_name(&dashboard.inner.namespace);
    let all = dashboard.call(ops::ListExchanges).await?;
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
    Ok(all.iter().flat_map(|exchange| &exchange.bindings).map(describe).collect())
}

pub(crate) async fn connections(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    paged(&req, &rabbitmq_hosts::items(&dashboard, &req, own_connections).await?)
}

async fn own_connections(dashboard: &Dashboard) -> Result<Value, Problem> {
    let host = host_name(&dashboard.inner.namespace);
    let all = dashboard.call(ops::ListConnections).await?;
    let blocks = dashboard.inner.backend.ready().is_err();
    Ok(all.iter().map(|it| {
        // A connection without consumers is taken for a publisher.
        let state = match it.worker {
            _ if !blocks || it.protocol != "amqp" => "running",
            true => "blocking",
            false => "blocked",
        };
        json!({
            "name": it.address, "vhost": host, "user": it.token, "state": state, "connected_at": it.connected_at,
            "protocol": if it.protocol == "amqp" { "AMQP 0-9-1" } else { &it.protocol },
            "client_properties": {"product": it.client},
            "recv_oct_details": {"rate": 0}, "send_oct_details": {"rate": 0},
        })
    }).collect())
}

pub(crate) async fn channels(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    paged(&req, &rabbitmq_hosts::items(&dashboard, &req, own_channels).await?)
}

/// Lists one channel for each AMQP connection, because only a connection's own task knows its channels.
async fn own_channels(dashboard: &Dashboard) -> Result<Value, Problem> {
    let host = host_name(&dashboard.inner.namespace);
    let all = dashboard.call(ops::ListConnections).await?;
    Ok(all
        .iter()
        .filter(|it| it.protocol == "amqp")
        .map(|it| {
            json!({
                "name": format!("{} (1)", it.address), "number": 1, "vhost": host, "user": it.token,
                "state": "running", "connection_details": {"name": it.address},
            })
        })
        .collect())
}

pub(crate) async fn consumers(dashboard: Dashboard, req: HttpRequest) -> HttpResult {
    paged(&req, &rabbitmq_hosts::items(&dashboard, &req, own_consumers).await?)
}

/// Lists each worker once for each of its queues.
async fn own_consumers(dashboard: &Dashboard) -> Result<Value, Problem> {
    let host = &host_name(&dashboard.inner.namespace);
    let all = dashboard.call(ops::ListWorkers).await?;
    Ok(all
        .iter()
        .flat_map(|worker| {
            let describe = move |(queue, weight): &(_, u32)| {
                json!({
                    "consumer_tag": worker.name, "queue": {"name": queue, "vhost": host},
                    "active": *weight > 0, "activity_status": if *weight > 0 { "up" } else { "waiting" },
                })
            };
            worker.queues.iter().map(describe)
        })
        .collect())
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
