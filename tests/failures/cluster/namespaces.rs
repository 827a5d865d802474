//! Tests namespaces on several nodes: forwarding, tokens, fail-over, drains and further databases.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use windlass_core::requests::{ErrorCode, NamespaceView, ops};
use windlass_tests::certs::{Authority, Signed};
use windlass_tests::clients::run;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::{Server, binary};
use windlass_tests::wait::until;
use windlass_tests::{amqp, http};
use windlass_worker::{Client, Error, Job};

use crate::cluster::fleet::{Fleet, load};

/// Only a failing test waits this long.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);

/// Starts nodes with AMQP ports, and waits until the first owns `default`.
pub(super) fn fleet(names: &[&str], flags: &[String]) -> Result<Option<Fleet>> {
    Fleet::start_with(names, false, &[flags, &["--amqp".to_owned(), "127.0.0.1:0".to_owned()]].concat())
}

pub(super) async fn put(admin: &Client, name: &str, settings: Value) -> Result<()> {
    let (name, change) = (name.parse()?, serde_json::from_value(settings)?);
    admin.call(ops::CreateNamespace { name, change }).await?;
    Ok(())
}

pub(super) async fn views(admin: &Client) -> Result<Vec<NamespaceView>> {
    Ok(admin.call(ops::ListNamespaces).await?)
}

pub(super) async fn owners(admin: &Client) -> Result<BTreeMap<String, Option<String>>> {
    Ok(views(admin).await?.into_iter().map(|view| (view.name.to_string(), view.owner)).collect())
}

pub(super) async fn wait_for_owner(admin: &Client, name: &str, node: &str) -> Result<()> {
    let is_there = async || owners(admin).await.is_ok_and(|owners| owners[name].as_deref() == Some(node));
    until(&format!("{name} is on {node}"), TIMEOUT, is_there).await.map(drop)
}

pub(super) async fn queues(client: &Client) -> Result<Vec<String>> {
    let queues = client.call(ops::ListQueues).await?;
    Ok(queues.into_iter().map(|view| view.name.to_string()).collect())
}

pub(super) async fn enqueue(client: &Client, queue: &str) -> Result<()> {
    client.enqueue(Job::new("k", &1)?.queue(queue)).await?;
    Ok(())
}

/// Connects to one node only, so that the node has to forward the connection if it is not the owner.
pub(super) async fn through(node: SocketAddr, namespace: &str) -> Result<Client, Error> {
    Client::builder(format!("{node}/{namespace}")).follow(false).give_up_after(TIMEOUT).connect().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn management_api_of_rabbitmq_covers_the_namespaces_of_other_nodes() -> Result<()> {
    let Some(fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    let admin = through(fleet.nodes["a"].native, "default").await?;
    for node in ["a", "b"] {
        put(&admin, node, json!({"pin": node})).await?;
        wait_for_owner(&admin, node, node).await?;
        enqueue(&through(fleet.nodes[node].native, node).await?, "mail").await?;
    }
    let get = |path| anyhow::Ok(serde_json::from_str::<Value>(&fleet.get("a", path)?.1)?);
    let queues = get("/api/queues")?;
    assert_eq!([&queues[0]["vhost"], &queues[1]["vhost"]], ["a", "b"], "{queues}");
    assert_eq!(get("/api/overview")?["queue_totals"]["messages"], 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn any_node_serves_any_namespace_over_every_protocol() -> Result<()> {
    let Some(fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    // The first namespace is created through the standby's proxy, which must still deliver the reply.
    let admin = through(fleet.nodes["b"].native, "default").await?;
    put(&admin, "shop", json!({"pin": "b"})).await?;
    wait_for_owner(&admin, "shop", "b").await?;
    for (name, node) in &fleet.nodes {
        for namespace in ["default", "shop"] {
            let queue = |protocol: &str| format!("{namespace}.{name}.{protocol}");
            enqueue(&through(node.native, namespace).await?, &queue("native")).await?;
            amqp::declare_queue(node.amqp.context("no AMQP port")?, namespace, "guest", &queue("amqp"))?;
            let job = json!({"queue": queue("http"), "kind": "k"}).to_string();
            let (status, body) = http::post(node.http, &format!("/n/{namespace}/api/v1/jobs"), &job)?;
            assert!(status < 300, "{name} {namespace}: {body}");
        }
        assert!(
            matches!(through(node.native, "typo").await, Err(Error::Refused(e)) if e.code == ErrorCode::NotFound)
        );
        assert_eq!(http::get(node.http, "/readyz")?.0, 200);
    }
    for namespace in ["default", "shop"] {
        let queues = queues(&through(fleet.nodes["a"].native, namespace).await?).await?;
        assert!(queues.len() == 6 && queues.iter().all(|queue| queue.starts_with(namespace)), "{queues:?}");
    }
    let delete = |force| admin.call(ops::DeleteNamespace { name: "shop".parse().expect("a name"), force });
    assert!(matches!(delete(false).await, Err(Error::Server(e)) if e.message.contains("jobs: 4")));
    delete(true).await?;
    until("shop is gone", TIMEOUT, async || owners(&admin).await.is_ok_and(|all| all.len() == 1)).await?;
    enqueue(&through(fleet.nodes["b"].native, "default").await?, "afterwards").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn encrypted_connection_is_forwarded_and_tokens_apply_on_every_node() -> Result<()> {
    let authority = Authority::new();
    authority.sign(&Signed::default());
    let Some(fleet) = fleet(&["a", "b"], &authority.flags())? else { return Ok(()) };
    let builder = |node: &str, namespace: &str| {
        Client::builder(format!("{}/{namespace}", fleet.nodes[node].native))
            .follow(false)
            .tls_ca(authority.ca())
    };
    let admin = builder("a", "default").connect().await?;
    put(&admin, "shop", json!({"pin": "b"})).await?;
    wait_for_owner(&admin, "shop", "b").await?;
    let create = async |admin: &Client, name: &str| {
        let spec = serde_json::from_value(json!({"name": name, "role": "admin"}))?;
        let made = admin.call(ops::CreateClusterToken { spec }).await?;
        anyhow::Ok(made.secret)
    };
    let root = create(&admin, "root").await?;
    let admin = builder("a", "default").token(&root).connect().await?;
    let is_denied = |result: Result<(), Error>| matches!(result, Err(Error::Refused(e) | Error::Server(e)) if e.code == ErrorCode::Denied);
    let closed = async || is_denied(builder("b", "shop").connect().await.map(drop));
    until("the other node requires a token", TIMEOUT, closed).await?;
    let token = create(&admin, "second").await?;
    until("the token is known", TIMEOUT, async || builder("b", "shop").token(&token).connect().await.is_ok())
        .await?;
    let forwarded = builder("a", "shop").token(&token).connect().await?;
    let large = Job::new("k", &"x".repeat(500_000))?.queue("large");
    forwarded.enqueue(large).await?;
    assert_eq!(queues(&forwarded).await?, ["large"]);
    admin.call(ops::RevokeToken { token: "second".to_owned() }).await?;
    let revoked = async || is_denied(forwarded.call(ops::ListQueues).await.map(drop));
    until("the token is revoked on the other node", TIMEOUT, revoked).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn killed_or_drained_node_loses_no_job_of_any_namespace() -> Result<()> {
    let Some(mut fleet) = fleet(&["a", "b", "c"], &[])? else { return Ok(()) };
    let all = fleet.addresses().join(",");
    let admin = Client::connect(&all).await?;
    let mut loads = Vec::new();
    for (name, node) in [("one", "a"), ("two", "b"), ("three", "c")] {
        put(&admin, name, json!({})).await?;
        let pinned = async || {
            let change = serde_json::from_value(json!({"pin": node})).expect("a change");
            admin.call(ops::ChangeNamespace { name: name.parse().expect("a name"), change }).await.is_ok()
        };
        until("the node is known", TIMEOUT, pinned).await?;
        wait_for_owner(&admin, name, node).await?;
        loads.push(load(&[format!("{all}/{name}")], 1, 1).await?);
    }
    let served_by = async |nodes: &[&str]| {
        let is_among = |owner: &Option<String>| owner.as_deref().is_some_and(|owner| nodes.contains(&owner));
        owners(&admin).await.is_ok_and(|owners| owners.values().all(is_among))
    };
    fleet.node("a").kill()?;
    until("the survivors serve all namespaces", TIMEOUT, async || served_by(&["b", "c"]).await).await?;
    admin.call(ops::DrainNode { node: Some("c".to_owned()), hold_ms: 600_000 }).await?;
    until("one node serves all namespaces", TIMEOUT, async || served_by(&["b"]).await).await?;
    for running in loads {
        let (confirmed, ran, _) = running.settle(TIMEOUT).await?;
        assert!(confirmed > 0 && ran >= confirmed, "{confirmed} confirmed, {ran} ran");
    }
    // A drained node still forwards.
    enqueue(&through(fleet.nodes["c"].native, "three").await?, "later").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn namespaces_in_other_databases_do_not_depend_on_each_other() -> Result<()> {
    let Some(mut second) = Postgres::start()? else { return Ok(()) };
    let flags = ["--database".to_owned(), format!("eu={}", second.url())];
    let Some(mut fleet) = fleet(&["a"], &flags)? else { return Ok(()) };
    let node = fleet.nodes["a"].native;
    let admin = through(node, "default").await?;
    assert!(
        put(&admin, "shop", json!({"database": "us"})).await.unwrap_err().to_string().contains("it has: eu")
    );
    put(&admin, "shop", json!({"database": "eu"})).await?;
    wait_for_owner(&admin, "shop", "a").await?;
    let shop = through(node, "shop").await?;
    fleet.postgres.kill()?;
    enqueue(&shop, "without-main").await?;
    fleet.postgres.go()?;
    second.kill()?;
    until("default accepts jobs", TIMEOUT, async || enqueue(&admin, "without-eu").await.is_ok()).await?;
    second.go()?;
    until("shop accepts jobs", TIMEOUT, async || enqueue(&shop, "with-both").await.is_ok()).await?;
    assert_eq!(queues(&shop).await?, ["with-both", "without-main"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn worker_with_a_cluster_token_keeps_its_lease_while_the_main_database_is_away() -> Result<()> {
    let Some(second) = Postgres::start()? else { return Ok(()) };
    let flags = ["--database".to_owned(), format!("eu={}", second.url())];
    let Some(mut fleet) = fleet(&["a"], &flags)? else { return Ok(()) };
    let (admin, node) = (through(fleet.nodes["a"].native, "default").await?, fleet.nodes["a"].http);
    put(&admin, "shop", json!({"database": "eu"})).await?;
    wait_for_owner(&admin, "shop", "a").await?;
    let spec = serde_json::from_value(json!({"name": "ops", "role": "admin"}))?;
    let made = admin.call(ops::CreateClusterToken { spec }).await?;
    let bearer = format!("Bearer {}", made.secret);
    let post = |path: &str, body: Value| {
        let (path, body) = (format!("/n/shop/api/v1{path}"), body.to_string());
        http::send(node, "POST", &path, &[("Authorization", &bearer)], body.as_bytes())
    };
    post("/jobs", json!({"kind": "k", "max_attempts": 1}))?;
    let fetched = post("/fetch", json!({"wait_ms": 20_000}))?.json();
    let (id, lease) = (fetched["jobs"][0]["id"].as_str().context("no job")?, &fetched["jobs"][0]["lease"]);
    fleet.postgres.kill()?;
    tokio::time::sleep(Duration::from_millis(fetched["lease_ms"].as_u64().context("no lease")? * 3 / 2))
        .await;
    let metrics = http::send(node, "GET", "/metrics/owned", &[("Authorization", &bearer)], b"")?;
    assert_eq!((metrics.status, post("/jobs", json!({"kind": "k"}))?.status), (200, 503));
    fleet.postgres.go()?;
    let is_accepted = async || post("/fetch", json!({"wait_ms": 0})).is_ok_and(|answer| answer.status == 200);
    until("the token is accepted again", TIMEOUT, is_accepted).await?;
    assert_eq!(post(&format!("/jobs/{id}/ack"), json!({"lease": lease}))?.status, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn forwarding_survives_the_renewal_of_a_certificate_while_the_main_database_is_away() -> Result<()> {
    let (Some(second), authority) = (Postgres::start()?, Authority::new()) else { return Ok(()) };
    authority.sign(&Signed::default());
    let flags = [authority.flags(), vec!["--database".to_owned(), format!("eu={}", second.url())]].concat();
    let Some(mut fleet) = fleet(&["a", "b"], &flags)? else { return Ok(()) };
    let node = fleet.nodes["a"].native;
    let connect = |namespace: &str| {
        let builder = Client::builder(format!("{node}/{namespace}")).follow(false);
        builder.tls_ca(authority.ca()).give_up_after(TIMEOUT).connect()
    };
    let admin = connect("default").await?;
    put(&admin, "shop", json!({"database": "eu", "pin": "b"})).await?;
    wait_for_owner(&admin, "shop", "b").await?;
    enqueue(&connect("shop").await?, "before").await?;
    fleet.postgres.kill()?;
    authority.sign(&Signed::default());
    // The files are read every two seconds.
    tokio::time::sleep(Duration::from_secs(5)).await;
    enqueue(&connect("shop").await?, "after").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn backup_of_a_cluster_and_copies_of_it_keep_all_namespaces() -> Result<()> {
    let Some(mut fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    let admin = through(fleet.nodes["a"].native, "default").await?;
    put(&admin, "shop", json!({"pin": "b"})).await?;
    enqueue(&through(fleet.nodes["a"].native, "shop").await?, "orders").await?;
    wait_for_owner(&admin, "shop", "b").await?;
    let (dir, copy) = (tempfile::tempdir()?, fleet.postgres.database("copy")?);
    let windlass = |args: &[&str]| run(Command::new(binary()).args(args).current_dir(dir.path()));
    // The node that answers may learn of the new owner a heartbeat later.
    until("the status names the owner", TIMEOUT, async || {
        windlass(&["cluster", "status", "--server", &fleet.nodes["b"].address()])
            .is_ok_and(|status| status.lines().any(|line| line.split_whitespace().take(2).eq(["shop", "b"])))
    })
    .await?;
    windlass(&["backup", "backup", "--server", &fleet.nodes["b"].address()])?;
    fleet.nodes.values_mut().try_for_each(Server::stop)?;
    windlass(&["store", "copy", "backup", &copy])?;
    windlass(&["store", "copy", &copy, "data"])?;
    for flags in [&[][..], &["--store", &copy]] {
        let mut server = Server::start(&dir.path().join("data"), flags)?;
        let found = queues(&through(server.native, "shop").await?).await?;
        assert_eq!(found, ["orders"], "{flags:?}");
        server.stop()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn namespace_moves_to_another_database_and_back_and_survives_a_failed_move() -> Result<()> {
    let Some(postgres) = Postgres::start()? else { return Ok(()) };
    let (url, eu) = (postgres.url(), format!("eu={}", postgres.database("eu")?));
    let mut fleet = Fleet::over(postgres, &url, &["a"], false, &["--database".to_owned(), eu.clone()])?;
    put(&through(fleet.nodes["a"].native, "default").await?, "shop", json!({"max_connections": 9})).await?;
    enqueue(&through(fleet.nodes["a"].native, "shop").await?, "first").await?;
    let move_to = |to: &str, database: &str| {
        let args = ["store", "move", "shop", "--to", to, "--store", &url, "--database", database];
        run(Command::new(binary()).args(args)).map_err(|error| format!("{error:#}"))
    };
    assert!(move_to("eu", &eu).is_err(), "a running node must prevent the move");
    let mut expected = vec!["first".to_owned()];
    let missing = eu.replace("/eu", "/missing");
    for (to, database, now_in) in [("eu", &missing, None), ("eu", &eu, Some("eu")), ("main", &eu, None)] {
        fleet.node("a").stop()?;
        assert!(move_to("us", &eu).unwrap_err().contains("there are: main, eu"));
        assert_eq!(move_to(to, database).is_ok(), *database == eu);
        fleet.node("a").restart()?;
        let (admin, shop) = (
            through(fleet.nodes["a"].native, "default").await?,
            through(fleet.nodes["a"].native, "shop").await?,
        );
        assert_eq!(queues(&shop).await?, expected);
        expected.push(format!("then-{}", expected.len()));
        enqueue(&shop, &expected[expected.len() - 1]).await?;
        until("the unused shard is gone", TIMEOUT, async || {
            views(&admin).await.is_ok_and(|all| all.len() == 2)
        })
        .await?;
        let view = views(&admin).await?.remove(1);
        assert_eq!((view.database.as_deref(), view.settings.max_connections), (now_in, Some(9)));
    }
    let rows = "SELECT (SELECT count(*) FROM windlass.journal) + (SELECT count(*) FROM windlass.block)";
    assert_eq!(fleet.postgres.sql_in("eu", rows)?, "0");
    Ok(())
}
