//! Helpers that start a server with namespaces, and connect to them.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use windlass_core::requests::{ApiError, NamespaceView, ops};
use windlass_scheduler::node::NodeConfig;
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Client, ClientBuilder, Error};

use crate::access::support::{job, queue};

/// Only a failing test waits this long.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn config() -> NodeConfig {
    NodeConfig { amqp: Some(SocketAddr::from(([127, 0, 0, 1], 0))), ..TestServer::config() }
}

/// Starts a server in memory with these namespaces.
pub(crate) async fn server_with(names: &[&str]) -> TestServer {
    let server = TestServer::with(config()).expect("the server starts");
    for name in names {
        create(&server, name).await;
    }
    server
}

pub(super) async fn create(server: &TestServer, name: &str) {
    let create = ops::CreateNamespace { name: name.parse().expect("a name"), change: Box::default() };
    let view = server.api().call(create).await.unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(view.error, None);
}

pub(crate) async fn change(
    server: &TestServer,
    name: &str,
    settings: Value,
) -> Result<NamespaceView, ApiError> {
    let change = serde_json::from_value(settings).expect("valid settings");
    server.api().call(ops::ChangeNamespace { name: name.parse().expect("a name"), change }).await
}

pub(super) async fn delete(server: &TestServer, name: &str, force: bool) -> Result<ops::Done, ApiError> {
    server.api().call(ops::DeleteNamespace { name: name.parse().expect("a name"), force }).await
}

pub(super) async fn view(server: &TestServer, name: &str) -> Option<NamespaceView> {
    let all = server.api().call(ops::ListNamespaces).await.expect("the list");
    all.into_iter().find(|view| view.name.as_str() == name)
}

/// Returns a builder for a client whose address ends with `suffix`, such as `/shop`.
pub(super) fn builder(server: &TestServer, suffix: &str) -> ClientBuilder {
    Client::builder(format!("{}{suffix}", server.native_addr())).give_up_after(TIMEOUT)
}

pub(crate) async fn connect(server: &TestServer, suffix: &str) -> Client {
    builder(server, suffix).connect().await.expect("the namespace accepts the client")
}

/// Returns the error with which the server has refused a handshake or request.
pub(super) fn refusal<T>(result: Result<T, Error>) -> ApiError {
    match result {
        Err(Error::Refused(error) | Error::Server(error)) => error,
        Err(other) => panic!("not a refusal: {other}"),
        Ok(_) => panic!("not refused"),
    }
}

pub(super) async fn enqueue(client: &Client, name: &str) {
    client.call(ops::Enqueue { queue: queue(name), jobs: vec![job()] }).await.expect("the job is accepted");
}

/// Returns the names of the queues in the client's namespace.
pub(super) async fn queues(client: &Client) -> Vec<String> {
    let queues = client.list_queues().await.expect("the list");
    queues.into_iter().map(|view| view.name.to_string()).collect()
}
