//! Tests the creation and deletion of namespaces on disk, restarts, and damage.

use std::path::{Path, PathBuf};

use serde_json::json;
use windlass_core::access::Role;
use windlass_core::catalog::{CatalogWrite, read_catalog, store_write};
use windlass_core::namespace::NamespaceState;
use windlass_core::requests::{ErrorCode, ops};
use windlass_core::store::Batch;
use windlass_scheduler::node::NodeConfig;
use windlass_scheduler::store::{self, StoreConfig};
use windlass_scheduler::testing::TestServer;
use windlass_tests::http;
use windlass_tests::process::{Server, Setting};
use windlass_tests::wait::until;
use windlass_worker::Job;

use super::support::{TIMEOUT, builder, change, config, connect, create, delete, enqueue, queues, view};
use crate::access::support::{is_denied, make, spec};

fn store_in(dir: &Path) -> StoreConfig {
    StoreConfig { segment_bytes: Some(1 << 20), ..StoreConfig::sled(dir) }
}

pub(super) fn start(dir: &Path) -> TestServer {
    TestServer::with(NodeConfig { store: store_in(dir), ..config() }).expect("the server starts")
}

fn directory_of(dir: &Path, name: &str) -> Option<PathBuf> {
    let mut paths =
        std::fs::read_dir(dir.join("namespaces")).ok()?.map(|entry| entry.expect("an entry").path());
    paths.find(|path| path.file_name().expect("a name").to_string_lossy().starts_with(name))
}

/// Starts a server with the namespaces `shop` and `blog`, each with a queue of the same name, and kills it.
async fn prepare(dir: &Path) {
    let server = start(dir);
    for name in ["shop", "blog"] {
        create(&server, name).await;
        enqueue(&connect(&server, &format!("/{name}")).await, name).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_and_their_authentication_survive_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path()).await;
    let server = start(dir.path());
    assert_eq!(queues(&connect(&server, "/shop").await).await, ["shop"]);
    make(&server, spec("first", Role::Admin)).await.unwrap();
    drop(server);
    assert!(is_denied(&builder(&start(dir.path()), "/blog").connect().await));
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_namespace_leaves_no_files_and_its_name_starts_empty() {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path()).await;
    let server = start(dir.path());
    let refused = delete(&server, "shop", false).await.unwrap_err();
    assert!(refused.code == ErrorCode::Conflict && refused.message.contains("jobs: 1"), "{refused}");
    delete(&server, "shop", true).await.unwrap();
    until("the namespace is gone", TIMEOUT, async || view(&server, "shop").await.is_none()).await.unwrap();
    assert_eq!(directory_of(dir.path(), "shop"), None);
    create(&server, "shop").await;
    assert_eq!(queues(&connect(&server, "/shop").await).await, [""; 0]);
    assert_eq!(view(&server, "shop").await.unwrap().shard, 3, "a shard number is never reused");
    delete(&server, "shop", false).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_creation_and_deletion_are_completed_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path()).await;
    let store = store::open(&store_in(dir.path())).unwrap();
    let catalog = read_catalog(&*store).unwrap();
    let deleting = catalog.delete(&"shop".parse().unwrap()).unwrap();
    let creating = catalog.create(&"wiki".parse().unwrap(), deleting.id, &Default::default()).unwrap();
    let writes = [deleting, creating].map(|record| store_write(&CatalogWrite::Namespace(record))).to_vec();
    assert_eq!(store.commit(vec![Batch { writes, ..Batch::default() }]), [Ok(())]);
    drop(store);
    let server = start(dir.path());
    let is_done = async || {
        let wiki = view(&server, "wiki").await;
        view(&server, "shop").await.is_none() && wiki.is_some_and(|view| view.state == NamespaceState::Active)
    };
    until("both steps are completed", TIMEOUT, is_done).await.unwrap();
    assert_eq!(directory_of(dir.path(), "shop"), None);
    enqueue(&connect(&server, "/wiki").await, "pages").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_without_its_own_store_fails_alone_and_recovers() {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path()).await;
    let (shop, blog) = (directory_of(dir.path(), "shop").unwrap(), directory_of(dir.path(), "blog").unwrap());
    let aside = dir.path().join("aside");
    std::fs::rename(&shop, &aside).unwrap();
    std::fs::rename(&blog, &shop).unwrap();
    let server = start(dir.path());
    for (name, cause) in [("shop", "belongs to another namespace"), ("blog", "contains no store")] {
        let failed = view(&server, name).await.unwrap();
        assert!(failed.owner.is_none() && failed.error.as_ref().unwrap().contains(cause), "{failed:?}");
    }
    assert!(!blog.exists(), "a namespace must never open empty");
    assert_eq!(delete(&server, "blog", false).await.unwrap_err().code, ErrorCode::Conflict);
    enqueue(&connect(&server, "").await, "unaffected").await;
    std::fs::rename(&shop, &blog).unwrap();
    assert_eq!(queues(&connect(&server, "/blog").await).await, ["blog"]);
}

/// Older versions refuse a store that has a key in the region of the catalog.
#[tokio::test(flavor = "multi_thread")]
async fn store_has_no_catalog_until_the_first_namespace() {
    let dir = tempfile::tempdir().unwrap();
    let has_catalog = || store::open(&store_in(dir.path())).unwrap().get(b"=").unwrap().is_some();
    let server = start(dir.path());
    make(&server, spec("first", Role::Admin)).await.unwrap();
    server.api().call(ops::ListNamespaces).await.unwrap();
    change(&server, "default", serde_json::json!({"max_bytes": null})).await.unwrap();
    drop(server);
    assert!(!has_catalog());
    create(&start(dir.path()), "shop").await;
    assert!(has_catalog());
}

#[tokio::test(flavor = "multi_thread")]
async fn full_and_damaged_namespaces_do_not_affect_a_third() {
    let dir = tempfile::tempdir().unwrap();
    prepare(dir.path()).await;
    std::fs::write(directory_of(dir.path(), "blog").unwrap().join("MANIFEST"), "damaged").unwrap();
    let server = start(dir.path());
    create(&server, "third").await;
    change(&server, "shop", json!({"max_bytes": 1 << 20})).await.unwrap();
    let (shop, third) = (connect(&server, "/shop").await, connect(&server, "/third").await);
    shop.enqueue(Job::new("k", &"x".repeat(2 << 20)).unwrap()).await.unwrap();
    for name in ["shop", "blog"] {
        let has_error = async || view(&server, name).await.unwrap().error.is_some();
        until("the namespace refuses jobs", TIMEOUT, has_error).await.unwrap();
    }
    let web = server.node().http_addr().unwrap();
    for _ in 0..20 {
        // HTTP does not retry, so it would reveal even a brief refusal.
        let post =
            |name: &str| http::post(web, &format!("/n/{name}/api/v1/jobs"), r#"{"kind":"k"}"#).unwrap().0;
        assert!(post("shop") >= 500 && post("blog") == 503 && post("third") < 300);
    }
    assert_eq!(queues(&third).await, ["default"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_restarts_only_its_namespace() {
    let dir = tempfile::tempdir().unwrap();
    let env = vec![("WINDLASS_FAULT_POINTS".to_owned(), "schedule.before_fire=panic@1".to_owned())];
    let mut server = Server::start_in(Setting { env, ..Setting::default() }, dir.path(), &[]).unwrap();
    let put = |path: &str, body: &str| {
        let headers = [("Content-Type", "application/json")];
        let response = http::send(server.http, "PUT", path, &headers, body.as_bytes()).unwrap();
        assert!(response.status < 300, "{}", response.body);
    };
    put("/api/v1/namespaces/shop", "{}");
    put("/n/shop/api/v1/schedules/often", r#"{"every_ms": 1000, "queue": "ticks", "kind": "k"}"#);
    let get = |path: &str| http::get(server.http, path).unwrap();
    let has_failed = async || get("/api/v1/namespaces/shop").1.contains("panicked");
    until("the namespace has failed", TIMEOUT, has_failed).await.unwrap();
    assert_eq!(get("/n/default/readyz").0, 200);
    let has_fired = async || get("/n/shop/api/v1/jobs?queue=ticks").1.contains(r#""kind":"k""#);
    until("the schedule fires after the restart", TIMEOUT, has_fired).await.unwrap();
    server.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_without_force_never_removes_a_job_that_arrives_meanwhile() {
    let server = TestServer::with(config()).unwrap();
    let web = server.node().http_addr().unwrap();
    for round in 0..60 {
        create(&server, "shop").await;
        let enqueue = tokio::task::spawn_blocking(move || {
            std::thread::sleep(std::time::Duration::from_micros(round * 100));
            http::post(web, "/n/shop/api/v1/jobs", r#"{"kind":"k"}"#).unwrap().0 < 300
        });
        let is_deleted = delete(&server, "shop", false).await.is_ok();
        let is_confirmed = enqueue.await.unwrap();
        assert!(!(is_deleted && is_confirmed), "round {round} lost a job");
        if !is_deleted {
            let accepts = async || http::post(web, "/n/shop/api/v1/jobs", r#"{"kind":"k"}"#).unwrap().0 < 300;
            until("the namespace is open again", TIMEOUT, accepts).await.unwrap();
            delete(&server, "shop", true).await.unwrap();
        }
    }
}
