//! Helpers that start a server with an access token for each role.

use std::net::SocketAddr;

use serde_json::Value;
use windlass_core::access::{QueuePattern, Role};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{AccessTokenSpec, ApiError, CreatedAccessToken, ops};
use windlass_scheduler::testing::TestServer;
use windlass_tests::http::{Answer, send};
use windlass_worker::{Client, Error};

/// Returns the specification of a token for all queues.
pub(crate) fn spec(name: &str, role: Role) -> AccessTokenSpec {
    let (queues, topics) = (Vec::new(), Vec::new());
    AccessTokenSpec { name: name.to_owned(), role, queues, topics, expires_in_ms: None, faktory: false }
}

/// Returns the specification of a token that is limited to these queues.
pub(crate) fn limited(name: &str, role: Role, queues: &[&str]) -> AccessTokenSpec {
    let queues: Vec<QueuePattern> = queues.iter().map(|queue| queue.parse().expect("a pattern")).collect();
    AccessTokenSpec { queues, ..spec(name, role) }
}

pub(crate) fn queue(name: &str) -> QueueName {
    name.parse().expect("the name is valid")
}

pub(crate) fn job_id(number: u8) -> JobId {
    JobId([number; 16])
}

pub(crate) fn job() -> JobSpec {
    JobSpec::new("k", Payload::json("1"))
}

/// Creates an access token through the embedded server's API, without a network request.
pub(crate) async fn make(server: &TestServer, spec: AccessTokenSpec) -> Result<CreatedAccessToken, ApiError> {
    server.api().call(ops::CreateToken { spec }).await
}

/// Starts a server that requires tokens. Returns it with a token for each role, in the order of
/// [`Role::ALL`]. The role `support` is left to `hidden_data`.
pub(crate) async fn server_with_tokens(with_faktory: bool) -> (TestServer, Vec<(Role, CreatedAccessToken)>) {
    let mut config = TestServer::config();
    if with_faktory {
        config.faktory = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    }
    let server = TestServer::with(config).expect("the server starts");
    make(&server, spec("first", Role::Admin)).await.expect("the first token");
    let mut tokens = Vec::new();
    for role in Role::ALL.into_iter().filter(|role| *role != Role::Support) {
        let spec = AccessTokenSpec { faktory: with_faktory, ..spec(role.name(), role) };
        tokens.push((role, make(&server, spec).await.expect("the token is created")));
    }
    (server, tokens)
}

pub(crate) async fn connect(server: &TestServer, token: &str) -> Result<Client, Error> {
    Client::builder(server.native_addr().to_string()).token(token).connect().await
}

/// Sends a POST request with a token to a path below `/api/v1`.
pub(crate) fn post(at: SocketAddr, token: &str, path: &str, body: Value) -> Answer {
    let headers = [("Authorization", &*format!("Bearer {token}"))];
    send(at, "POST", &format!("/api/v1{path}"), &headers, body.to_string().as_bytes()).expect("a response")
}

/// Returns whether a request failed with `Denied`.
pub(crate) fn is_denied<T>(result: &Result<T, Error>) -> bool {
    use windlass_core::requests::ErrorCode::Denied;
    matches!(result, Err(Error::Server(e) | Error::Refused(e)) if e.code == Denied)
}
