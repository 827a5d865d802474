//! Tests that a server without tokens admits only its own user and root, on every port and through every kind
//! of proxy. The clients run on a thread with another user id, which needs root.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use rustix::process::Uid;
use serde_json::json;
use windlass_tests::process::{Server, Setting};
use windlass_tests::upgraded::Upgraded;
use windlass_tests::{amqp, http};

use crate::cluster::namespaces::{fleet, put, through, wait_for_owner};
use crate::cluster::raw::{Native, dial};

const OWN_USER: u32 = 54_321;
const OTHER_USER: u32 = 54_322;
const AMQP: [&str; 2] = ["--amqp", "127.0.0.1:0"];

fn is_root() -> bool {
    windlass_tests::probe::root().inspect_err(|why| windlass_tests::skip(why)).is_ok()
}

fn as_user<T: Send>(user: u32, run: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            rustix::thread::set_thread_uid(Uid::from_raw(user)).expect("root may become any user");
            run()
        });
        thread.join().expect("the thread does not panic")
    })
}

fn faktory(at: SocketAddr) -> Result<()> {
    let mut stream = dial("127.0.0.1", at)?;
    stream.write_all(b"HELLO {\"v\":2}\r\n")?;
    let reply = BufReader::new(stream).lines().nth(1).context("no reply")??;
    ensure!(reply == "+OK", "{reply}");
    Ok(())
}

fn list_queues(at: SocketAddr, namespace: &str) -> Result<()> {
    let (status, body) = http::get(at, &format!("/n/{namespace}/api/v1/queues"))?;
    ensure!(status == 200, "{body}");
    Ok(())
}

/// Logs in at each port. The raw native client and Faktory always use the namespace `default`.
fn logins(node: &Server, namespace: &str, user: u32) -> [Result<()>; 4] {
    let (native, web, faktory_port) = (node.native, node.http, node.faktory);
    let amqp_port = node.amqp.expect("the AMQP port is on");
    as_user(user, || {
        [
            dial("127.0.0.1", native).and_then(|stream| Native::open(stream, b"")).map(drop),
            list_queues(web, namespace),
            faktory(faktory_port),
            amqp::Session::open(amqp_port, namespace, "guest").map(drop),
        ]
    })
}

#[track_caller]
fn assert_admits_only(node: &Server, namespace: &str, users: &[u32]) {
    let (web, base) = (node.http, format!("/n/{namespace}"));
    let upgrades = |user| as_user(user, || Upgraded::open(web, &base, "Host: localhost\r\n").is_ok());
    assert!(!upgrades(OTHER_USER), "{namespace}");
    for user in users {
        assert!(upgrades(*user), "user {user} in {namespace}");
        let results = logins(node, namespace, *user);
        assert!(results.iter().all(Result::is_ok), "user {user} in {namespace}: {results:?}");
    }
    for result in logins(node, namespace, OTHER_USER) {
        assert!(format!("{result:?}").contains("windlass token create"), "{namespace}: {result:?}");
    }
    let web = node.http;
    for probe in ["/healthz", "/readyz"] {
        assert_eq!(as_user(OTHER_USER, || http::get(web, probe)).expect("a response").0, 200, "{probe}");
    }
}

#[test]
fn server_without_tokens_admits_only_its_own_user_and_root() -> Result<()> {
    if !is_root() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    std::os::unix::fs::chown(dir.path(), Some(OWN_USER), None)?;
    // The build directory may be closed to other users, so `setpriv` keeps the right to read it.
    let caps = "--inh-caps=+dac_override --ambient-caps=+dac_override";
    let wrapper = format!("setpriv --reuid={OWN_USER} {caps}").split(' ').map(str::to_owned).collect();
    let setting = Setting { wrapper, ..Setting::default() };
    let server = Server::start_in(setting, dir.path(), &AMQP)?;
    assert_admits_only(&server, "default", &[OWN_USER, 0]);

    let web = server.http;
    let create = || http::post(web, "/api/v1/tokens", r#"{"name":"me","role":"admin"}"#);
    assert_eq!(as_user(OTHER_USER, create)?.0, 401);
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    assert_eq!(as_user(OTHER_USER, || http::send(web, "POST", "/login", &form, b"token=any"))?.status, 403);

    let created: serde_json::Value = serde_json::from_str(&create()?.1)?;
    let bearer = format!("Bearer {}", created["secret"].as_str().context("a token")?);
    let list = || http::send(web, "GET", "/api/v1/queues", &[("Authorization", &bearer)], b"");
    assert_eq!(as_user(OTHER_USER, list)?.status, 200);
    Ok(())
}

#[test]
fn insecure_bind_admits_other_users() -> Result<()> {
    if !is_root() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path(), &[AMQP[0], AMQP[1], "--insecure-bind"])?;
    logins(&server, "default", OTHER_USER).into_iter().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_user_is_refused_through_every_node_and_in_every_namespace() -> Result<()> {
    if !is_root() {
        return Ok(());
    }
    let Some(fleet) = fleet(&["a", "b"], &[])? else { return Ok(()) };
    let admin = through(fleet.nodes["b"].native, "default").await?;
    wait_for_owner(&admin, "default", "a").await?;
    assert_admits_only(&fleet.nodes["b"], "default", &[0]);

    put(&admin, "shop", json!({"pin": "b"})).await?;
    wait_for_owner(&admin, "shop", "b").await?;
    for node in fleet.nodes.values() {
        for namespace in ["default", "shop"] {
            through(node.native, namespace).await?;
            assert_admits_only(node, namespace, &[0]);
        }
    }
    Ok(())
}
