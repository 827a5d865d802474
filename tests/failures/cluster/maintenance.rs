//! Tests the maintenance of nodes, the effect of a move on AMQP clients and browsers, and the status
//! during an outage.

use std::process::Command;

use anyhow::{Context, Result};
use rustix::process::Signal;
use serde_json::json;
use windlass_core::requests::ops;
use windlass_tests::amqp::{Session, long, method, short, table};
use windlass_tests::api::Api;
use windlass_tests::clients::run;
use windlass_tests::http;
use windlass_tests::process::binary;
use windlass_tests::wait::until;

use super::fleet::Fleet;
use super::namespaces::{TIMEOUT, enqueue, fleet, put, through, views, wait_for_owner};

pub(super) fn windlass(fleet: &Fleet, line: &str) -> Result<String> {
    run(Command::new(binary()).args(line.split(' ')).env("WINDLASS_SERVER", fleet.addresses().join(",")))
}

async fn wait_for_probe(fleet: &Fleet, node: &str, status: u16) -> Result<()> {
    let has_status = async || {
        ["/readyz", "/n/default/readyz"]
            .iter()
            .all(|path| fleet.get(node, path).is_ok_and(|it| it.0 == status))
    };
    until(&format!("the probes of {node} return {status}"), TIMEOUT, has_status).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn maintenance_lasts_across_a_restart_and_yields_when_no_other_node_is_left() -> Result<()> {
    let Some(mut fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    assert!(windlass(&fleet, "node maintenance c").unwrap_err().to_string().contains("the nodes are a, b"));
    windlass(&fleet, "node maintenance a")?;
    assert_eq!(fleet.owner()?.0, "b");
    wait_for_probe(&fleet, "a", 503).await?;
    assert!(windlass(&fleet, "node maintenance b").unwrap_err().to_string().contains("no other node"));
    fleet.node("a").stop()?;
    fleet.node("a").restart()?;
    enqueue(&through(fleet.nodes["a"].native, "default").await?, "forwarded").await?;
    assert_eq!((fleet.get("a", "/readyz")?.0, fleet.get("a", "/healthz")?.0), (503, 200));
    assert!(windlass(&fleet, "cluster status")?.contains("in maintenance: a"));

    fleet.node("b").kill()?;
    assert_eq!(fleet.wait_for_new_owner("b", TIMEOUT).await?.0, "a");
    wait_for_probe(&fleet, "a", 200).await?;
    fleet.node("b").restart()?;
    assert_eq!(fleet.wait_for_new_owner("a", TIMEOUT).await?.0, "b");
    wait_for_probe(&fleet, "a", 503).await?;

    windlass(&fleet, "node maintenance a --end")?;
    wait_for_probe(&fleet, "a", 200).await?;
    assert_eq!(Api::new(fleet.nodes["a"].http).get("/maintenance"), json!([]));
    Ok(())
}

const QUEUES: [&str; 3] = ["limited", "transient", "durable"];

/// Declares a queue that allows one delivery and two auto-delete queues, with one message each.
fn declare_queues(session: &mut Session, api: &Api) -> Result<()> {
    let once = long(&[&short("x-delivery-limit")[..], b"I\0\0\0\0"].concat());
    // The flags are durable, auto-delete, and both.
    for (queue, (flags, arguments)) in QUEUES.iter().zip([(2, once), (8, table(&[])), (10, table(&[]))]) {
        session.call(&method(1, (50, 10), &[b"\0\0", &short(queue), &[flags], &arguments]), [50, 11])?;
        api.ok("POST /jobs", &json!({"queue": queue, "kind": "k"}));
    }
    Ok(())
}

fn receive_messages(session: &mut Session, is_redelivered: bool) -> Result<()> {
    for queue in QUEUES {
        let consume = method(1, (60, 20), &[b"\0\0", &short(queue), &short(queue), b"\0", &table(&[])]);
        session.call(&consume, [60, 21])?;
        let delivery = session.call(&[], [60, 60])?;
        assert_eq!(delivery[1 + queue.len() + 8] == 1, is_redelivered, "{queue}");
    }
    Ok(())
}

fn wait_for_messages(api: &Api) {
    for queue in QUEUES {
        api.until(&format!("/queues/{queue}"), |view| view["queue"]["counts"]["ready"] == 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn move_neither_counts_as_a_delivery_nor_deletes_auto_delete_queues() -> Result<()> {
    let Some(fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    let admin = through(fleet.nodes["a"].native, "default").await?;
    put(&admin, "shop", json!({"pin": "a"})).await?;
    wait_for_owner(&admin, "shop", "a").await?;
    let port = fleet.nodes["a"].amqp.context("no AMQP port")?;
    let api = Api::new(fleet.nodes["a"].http).in_namespace("shop");
    let mut session = Session::open(port, "shop", "guest")?;
    declare_queues(&mut session, &api)?;
    for name in ["bound", "unbound"] {
        // The flag is auto-delete.
        session.call(
            &method(1, (40, 10), &[b"\0\0", &short(name), &short("fanout"), &[4], &table(&[])]),
            [40, 11],
        )?;
    }
    api.ok("POST /exchanges/bound/bindings", &json!({"queue": "transient"}));
    for node in ["b", "a"] {
        receive_messages(&mut session, node == "a")?;
        windlass(&fleet, &format!("namespace pin shop --node {node}"))?;
        assert!(session.call(&[], [0, 0]).unwrap_err().to_string().contains("moving to another node"));
        wait_for_owner(&admin, "shop", node).await?;
        session = Session::open(port, "shop", "guest")?;
    }
    wait_for_messages(&api);
    assert_eq!(api.ok("POST /publish/a?exchange=bound", &json!(1))["queues"], 1);
    api.refused("POST /publish/a?exchange=unbound", &json!(1), "not_found");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn loss_of_a_forwarding_node_is_not_taken_for_a_failure_of_the_client() -> Result<()> {
    let Some(mut fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    let owner = fleet.owner()?.0;
    let other = if owner == "a" { "b" } else { "a" };
    let api = Api::new(fleet.nodes[&*owner].http);
    let open = |fleet: &Fleet| Session::open(fleet.nodes[other].amqp.context("no AMQP port")?, "/", "guest");
    declare_queues(&mut open(&fleet)?, &api)?;
    // The node forwards bytes at first, and routes connections once there is a second namespace.
    for round in 0..4 {
        let mut session = open(&fleet)?;
        receive_messages(&mut session, round > 0)?;
        if round % 2 == 0 {
            fleet.node(other).stop()?;
        } else {
            fleet.node(other).kill()?;
        }
        wait_for_messages(&api);
        if round == 1 {
            api.ok("PUT /namespaces/default", &json!({"pin": owner}));
            api.ok("PUT /namespaces/shop", &json!({}));
        }
        fleet.node(other).restart()?;
    }
    receive_messages(&mut open(&fleet)?, true)?;
    api.until("/queues", |view| !view.to_string().contains("transient"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn missed_heartbeats_count_against_a_client_only_if_its_forwarding_node_works() -> Result<()> {
    let Some(mut fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    let owner = fleet.owner()?.0;
    let other = if owner == "a" { "b" } else { "a" };
    let (api, port) = (Api::new(fleet.nodes[&*owner].http), fleet.nodes[other].amqp.context("no AMQP port")?);
    declare_queues(&mut Session::open(port, "/", "guest")?, &api)?;
    let mut session = Session::with_heartbeat(port, ("/", "guest"), 1)?;
    receive_messages(&mut session, false)?;
    fleet.node(other).process().signal(Signal::STOP)?;
    wait_for_messages(&api);
    fleet.node(other).process().signal(Signal::CONT)?;
    let mut session = Session::with_heartbeat(port, ("/", "guest"), 1)?;
    receive_messages(&mut session, true)?;
    api.until("/queues", |view| !view.to_string().contains("transient"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn last_of_concurrent_maintenances_is_refused() -> Result<()> {
    let Some(fleet) = fleet(&["a", "b", "c"], &[])? else { return Ok(()) };
    let owner = fleet.owner()?.0;
    let (api, admin) =
        (Api::new(fleet.nodes[&*owner].http), through(fleet.nodes[&*owner].native, "default").await?);
    put(&admin, "shop", json!({})).await?;
    let begin = |node: &str| admin.call(ops::SetMaintenance { node: node.to_owned(), is_on: true });
    let _ = futures_util::future::join_all(["a", "b", "c"].map(begin)).await;
    api.until("/maintenance", |names| names.as_array().is_some_and(|all| all.len() == 2));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn last_of_quick_drains_is_refused() -> Result<()> {
    let Some(fleet) = fleet(&["a", "b", "c"], &[])? else { return Ok(()) };
    let admin = through(fleet.nodes["a"].native, "default").await?;
    Api::new(fleet.nodes["a"].http).ok("PUT /namespaces/default", &json!({"pin": "a"}));
    for node in ["b", "c"] {
        put(&admin, node, json!({"pin": node})).await?;
        wait_for_owner(&admin, node, node).await?;
    }
    wait_for_owner(&admin, "default", "a").await?;
    let mut accepted = Vec::new();
    for node in ["c", "b", "a"] {
        accepted
            .push(admin.call(ops::DrainNode { node: Some(node.to_owned()), hold_ms: 600_000 }).await.is_ok());
    }
    assert_eq!(accepted, [true, true, false]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn drained_node_is_not_ready_while_the_only_owner_is_dead() -> Result<()> {
    let Some(mut fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    put(&through(fleet.nodes["a"].native, "default").await?, "shop", json!({})).await?;
    windlass(&fleet, "node maintenance b")?;
    windlass(&fleet, "node maintenance b --end")?;
    windlass(&fleet, "node drain b --for 1h")?;
    fleet.node("a").kill()?;
    let is_unready =
        async || fleet.get("b", "/readyz").is_ok_and(|it| it.1.contains("no namespace has an owner"));
    until("b is not ready", TIMEOUT, is_unready).await?;
    wait_for_probe(&fleet, "b", 200).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn status_says_what_is_unknown_during_an_outage() -> Result<()> {
    let Some(mut fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    let admin = through(fleet.nodes["a"].native, "default").await?;
    put(&admin, "shop", json!({"pin": "b"})).await?;
    wait_for_owner(&admin, "shop", "b").await?;
    fleet.postgres.kill()?;
    until("shop is unknown", TIMEOUT, async || views(&admin).await.is_ok_and(|all| all[1].is_unknown()))
        .await?;
    let status = windlass(&fleet, "cluster status").unwrap_or_else(|error| error.to_string());
    assert!(status.lines().any(|line| line.starts_with("shop") && line.contains('?')), "{status}");
    let refusal = windlass(&fleet, "node drain a").unwrap_err().to_string();
    assert!(refusal.contains("no node can take over"), "{refusal}");
    fleet.node("a").kill()?;
    let status = windlass(&fleet, "cluster status").unwrap_err().to_string();
    assert!(status.contains("are unknown") && status.contains("the owner a cannot be reached"), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn download_of_a_backup_fails_during_an_outage() -> Result<()> {
    let Some(mut fleet) = fleet(&["a"], &[])? else { return Ok(()) };
    fleet.postgres.kill()?;
    let (status, text) = fleet.get("a", "/api/v1/backup")?;
    assert!(status >= 500 && text.contains("namespace default"), "{status} {text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn move_keeps_an_exchange_that_is_not_durable_with_its_bindings() -> Result<()> {
    let Some(fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    let mut session = Session::open(fleet.nodes["a"].amqp.context("no AMQP port")?, "/", "guest")?;
    let (queue, exchange, none) = (short("mail"), short("orders"), table(&[]));
    session.call(&method(1, (40, 10), &[b"\0\0", &exchange, &short("fanout"), b"\0", &none]), [40, 11])?;
    session.call(&method(1, (50, 10), &[b"\0\0", &queue, &[2], &none]), [50, 11])?;
    session.call(&method(1, (50, 20), &[b"\0\0", &queue, &exchange, &short(""), b"\0", &none]), [50, 21])?;
    windlass(&fleet, "node maintenance a")?;
    let published = Api::new(fleet.nodes["b"].http).ok("POST /publish/paid?exchange=orders", &json!(1));
    assert_eq!(published["queues"], 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn only_a_node_that_dies_raises_an_alert_and_sessions_survive_the_change_of_owner() -> Result<()> {
    let Some(mut fleet) = Fleet::start(&["a", "b", "c"], false)? else { return Ok(()) };
    let (owner, at) = (fleet.owner()?.0, fleet.nodes["a"].http);
    let [stopped, last]: [&str; 2] =
        Vec::from_iter(["a", "b", "c"].into_iter().filter(|name| *name != owner))
            .try_into()
            .expect("two others");
    let secret = Api::new(at).ok("POST /tokens", &json!({"name": "a", "role": "admin"}))["secret"].take();
    let (secret, at) = (secret.as_str().context("a token")?, fleet.nodes[last].http);
    let signed_in = http::send(at, "POST", "/login", &[], format!("token={secret}").as_bytes())?;
    let cookie = [("Cookie", signed_in.header("set-cookie").split(';').next().unwrap_or_default())];
    let get = |path: &str| {
        let answer = http::send(at, "GET", &format!("/api/v1{path}"), &cookie, b"").ok();
        answer.filter(|answer| answer.status == 200).map(|answer| answer.body).unwrap_or_default()
    };
    // The last node must know the others before it can miss them.
    let knows_all = async || get("/cluster").matches("\"version\":\"0").count() == 3;
    until("the gossip has all nodes", TIMEOUT, knows_all).await?;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    fleet.node(stopped).stop()?;
    fleet.node(&owner).kill()?;
    let has_alert = async || get("/alerts").contains(&format!("node {owner} has failed"));
    let is_missed = async || get("/cluster").matches("\"gone\"").count() == 2;
    until("the dead node has an alert", TIMEOUT, has_alert).await?;
    until("both nodes are gone", TIMEOUT, is_missed).await?;
    assert!(!get("/alerts").contains(&format!("node {stopped}")));
    fleet.node(&owner).restart()?;
    until("the alert ends", TIMEOUT, async || get("/alerts") == "[]").await.map(drop)
}
