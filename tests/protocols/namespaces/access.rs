//! Tests the tokens of namespaces and of the cluster.

use windlass_core::access::Role;
use windlass_core::requests::{AccessTokenSpec, ErrorCode, Request, ops};
use windlass_scheduler::testing::TestServer;
use windlass_tests::amqp::declare_queue;
use windlass_tests::wait::until;
use windlass_worker::{Client, Error};

use super::support::{TIMEOUT, builder, connect, create, enqueue, queues, refusal, server_with};
use crate::access::support::{is_denied, make, spec};

async fn log_in(server: &TestServer, suffix: &str, token: &str) -> Result<Client, Error> {
    builder(server, suffix).token(token).connect().await
}

async fn cluster_token(server: &TestServer, name: &str, role: Role) -> String {
    server.api().call(ops::CreateClusterToken { spec: spec(name, role) }).await.expect("it is created").secret
}

/// Starts a server with `shop` and `blog`, and returns it with a cluster admin token and an admin token of
/// `shop`.
async fn closed_server() -> (TestServer, String, String) {
    let server = server_with(&["shop", "blog"]).await;
    let root = cluster_token(&server, "root", Role::Admin).await;
    let shop = log_in(&server, "/shop", &root).await.expect("the token is valid");
    let made =
        shop.call(ops::CreateToken { spec: spec("own", Role::Admin) }).await.expect("the request succeeds");
    (server, root, made.secret)
}

#[tokio::test(flavor = "multi_thread")]
async fn first_token_closes_existing_and_future_namespaces() {
    let server = server_with(&["shop"]).await;
    let anonymous = connect(&server, "/shop").await;
    let early = refusal(anonymous.call(ops::CreateToken { spec: spec("own", Role::Admin) }).await);
    assert!(early.message.contains("--all-namespaces"), "{early}");
    make(&server, spec("first", Role::Admin)).await.unwrap();
    assert!(is_denied(&anonymous.call(ops::ListQueues).await));
    create(&server, "blog").await;
    for suffix in ["", "/shop", "/blog"] {
        assert!(is_denied(&builder(&server, suffix).connect().await), "{suffix}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn first_namespace_of_a_server_with_tokens_is_closed() {
    let server = server_with(&[]).await;
    let token = make(&server, spec("first", Role::Admin)).await.unwrap().secret;
    create(&server, "shop").await;
    assert!(is_denied(&builder(&server, "/shop").connect().await));
    assert!(is_denied(&log_in(&server, "/shop", &token).await), "a token of default is not valid elsewhere");
}

#[tokio::test(flavor = "multi_thread")]
async fn token_is_valid_only_in_its_namespace() {
    let (server, root, own) = closed_server().await;
    let bare = own.strip_suffix(".shop").expect("the token names its namespace");
    enqueue(&log_in(&server, "", &own).await.unwrap(), "orders").await;
    assert_eq!(queues(&log_in(&server, "/shop", &root).await.unwrap()).await, ["orders"]);
    for (suffix, token) in [("", bare.to_owned()), ("/blog", bare.to_owned()), ("", format!("{bare}.blog"))] {
        assert!(is_denied(&log_in(&server, suffix, &token).await), "{suffix}");
    }
    let amqp = server.node().amqp_addr().unwrap();
    declare_queue(amqp, "shop", &own, "mail").unwrap();
    assert!(declare_queue(amqp, "blog", bare, "mail").unwrap_err().to_string().starts_with("403 "));
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_and_missing_namespace_give_the_same_answer() {
    let (server, root, own) = closed_server().await;
    let bare = own.strip_suffix(".shop").unwrap();
    let foreign = refusal(log_in(&server, "/blog", bare).await);
    let missing = refusal(log_in(&server, "/typo", bare).await);
    assert_eq!((foreign.code, foreign.message.replace("blog", "typo")), (missing.code, missing.message));
    assert_eq!(refusal(log_in(&server, "/typo", &root).await).code, ErrorCode::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_of_a_namespace_cannot_reach_the_cluster() {
    let (server, root, own) = closed_server().await;
    let (own, root) =
        (log_in(&server, "", &own).await.unwrap(), log_in(&server, "/shop", &root).await.unwrap());
    let delete = Request::from(ops::DeleteNamespace { name: "blog".parse().unwrap(), force: true });
    for request in [
        Request::ListNamespaces,
        Request::ListClusterTokens,
        ops::CreateClusterToken { spec: spec("more", Role::Admin) }.into(),
        ops::DrainNode { node: None, hold_ms: 1 }.into(),
        ops::SetMaintenance { node: "a".to_owned(), is_on: true }.into(),
        Request::StartRestore(Box::default()),
        ops::WriteRestore {
            id: windlass_core::namespace::NamespaceId([1; 16]),
            records: windlass_core::requests::RestoreRecords::default(),
        }
        .into(),
        ops::EndRestore { id: windlass_core::namespace::NamespaceId([1; 16]), records: None }.into(),
        delete.clone(),
    ] {
        assert!(is_denied(&own.call(request.clone()).await), "{request:?}");
    }
    assert_eq!(
        refusal(own.call(ops::RevokeToken { token: "root".to_owned() }).await).code,
        ErrorCode::NotFound
    );
    let faktory = AccessTokenSpec { faktory: true, ..spec("sidekiq", Role::Worker) };
    assert!(
        refusal(own.call(ops::CreateToken { spec: faktory }).await)
            .message
            .contains("only the namespace default")
    );
    assert_eq!(root.call(ops::ListNamespaces).await.unwrap().len(), 3);
    assert!(refusal(root.call(delete).await).message.contains("managed in the namespace default"));
}

#[tokio::test(flavor = "multi_thread")]
async fn revoked_cluster_token_stops_working_in_every_namespace() {
    let (server, ..) = closed_server().await;
    let token = cluster_token(&server, "ops", Role::Operator).await;
    let (shop, blog) =
        (log_in(&server, "/shop", &token).await.unwrap(), log_in(&server, "/blog", &token).await.unwrap());
    enqueue(&shop, "orders").await;
    let revoke = |name: &str| server.api().call(ops::RevokeToken { token: name.to_owned() });
    revoke("ops").await.unwrap();
    assert!(is_denied(&shop.call(ops::ListQueues).await));
    until("the idle connection is closed", TIMEOUT, async || !blog.connection().is_up()).await.unwrap();
    assert_eq!(revoke("root").await.unwrap_err().code, ErrorCode::Conflict, "it is the last admin token");
}
