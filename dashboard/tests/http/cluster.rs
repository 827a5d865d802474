//! Tests the cluster page, API and metrics with one node, with three nodes, and with no owner.

use actix_web::http::StatusCode;
use actix_web::http::header;
use actix_web::test::TestRequest;
use windlass_core::access::Role;
use windlass_core::requests::{ClusterNode, ClusterView, NodeState, ShardView};
use windlass_dashboard::Options;

use crate::app;
use crate::fake::Fake;
use crate::made::{lost, three};
use crate::sample::HOSTILE;

fn with(view: ClusterView) -> Fake {
    let fake = Fake::busy();
    fake.data.lock().expect("the lock is not poisoned").cluster = Some(view);
    fake
}

#[actix_rt::test]
async fn single_node_page_explains_the_benefits_of_a_cluster() {
    let app = app(Fake::busy(), Options::default()).await;
    let text = app.page("/cluster").await.text;
    assert!(text.contains("One node runs everything, on the store sled."), "{text}");
    assert!(
        text.contains("another takes over within seconds") && text.contains("docs/operations/cluster.md")
    );
    assert!(!text.contains("node:drain"), "no other node could take over");
    assert!(!text.contains("id=\"notes-title\""), "there are no warnings");
    assert!(
        text.contains("href=\"/cluster\" aria-current=\"page\""),
        "the navigation highlights the cluster page"
    );
}

#[actix_rt::test]
async fn cluster_page_shows_three_nodes_and_their_ownership_changes() {
    let app = app(with(three()), Options::default()).await;
    let text = app.page("/cluster").await.text;
    assert!(
        text.contains("3 nodes. node-7f3a9c owns the queues; 1 standby is ready to take over."),
        "{text}"
    );
    // The diagram is drawn in two sizes, so each element appears twice.
    let drawn = |what: &str| text.matches(what).count();
    assert_eq!((drawn("<g class=\"seat owner here\""), drawn("<g class=\"seat standby\"")), (2, 2));
    assert_eq!((drawn("<g class=\"seat gone\""), drawn("class=\"relay\"")), (2, 2));
    assert!(text.contains("1,204 ready") && text.contains("silent for 3 min 04 s"));
    assert!(text.contains("The clock of node-b04e11 is 2.4 s behind that of this node."));
    assert!(text.contains("node-c99d20 is gone"));
    assert!(text.contains("the owner was silent for 0.8 s"));
    assert_eq!(drawn("value=\"node:drain\""), 1, "the owner can be drained");
    assert!(!text.contains("docs/operations/cluster.md"));
    let chinese = app.page("/cluster?lang=zh-CN").await.text;
    assert!(chinese.contains("<h1>集群</h1>") && chinese.contains("拥有者") && !chinese.contains('⁇'));
}

#[actix_rt::test]
async fn cluster_page_warns_of_a_shard_without_a_live_owner() {
    let app = app(with(lost()), Options::default()).await;
    let text = app.page("/cluster").await.text;
    assert!(text.contains("Shard 0 has no owner") && text.contains("the database does not answer"), "{text}");
    assert_eq!((text.matches("class=\"relay\"").count(), text.matches("pipe cut").count()), (0, 2));
    let metrics = app.get("/metrics").await.text;
    assert!(metrics.contains("\nwindlass_shard_owned{shard=\"0\"} 0\n"), "{metrics}");
    assert!(metrics.contains("\nwindlass_store_available 0\n"), "{metrics}");

    let mut dead = three();
    dead.shards[0].owner = Some("node-c99d20".to_owned());
    let app = crate::app(with(dead), Options::default()).await;
    let text = app.page("/cluster").await.text;
    assert!(text.contains("node-c99d20 owns shard 0 but has stopped sending heartbeats"), "{text}");
    assert_eq!(text.matches("class=\"relay\"").count(), 0);
}

#[actix_rt::test]
async fn node_is_drained_by_a_confirmed_form_or_by_the_api() {
    let fake = with(three());
    let app = app(fake.clone(), Options::default()).await;
    let drained = || fake.data.lock().unwrap().drained.clone();
    let order = [("do", "node:drain"), ("name", "node-7f3a9c"), ("back", "/cluster")];
    let asked = app.form("/do", &order).await.text;
    assert!(asked.contains("Drain the node node-7f3a9c? It releases its shards") && drained().is_empty());
    let sure: Vec<(&str, &str)> = order.iter().copied().chain([("confirm", "yes")]).collect();
    let reply = app.form("/do", &sure).await;
    assert_eq!((reply.status, reply.header("location")), (StatusCode::SEE_OTHER, "/cluster"));
    assert_eq!(drained(), ["node-7f3a9c"]);

    let reply = app.post("/api/v1/nodes/node-b04e11/drain?hold_ms=5000", "").await;
    assert_eq!((reply.status, &reply.json()["count"]), (StatusCode::OK, &1.into()));
    assert_eq!(drained(), ["node-7f3a9c", "node-b04e11"]);
    assert_eq!(app.post("/api/v1/nodes/a/drain?hold=5", "").await.status, StatusCode::BAD_REQUEST);

    let alone = crate::app(Fake::busy(), Options::default()).await;
    let reply = alone.post("/api/v1/nodes/node-7f3a9c/drain", "").await;
    assert_eq!((reply.status, &reply.json()["code"]), (StatusCode::CONFLICT, &"conflict".into()));
}

#[actix_rt::test]
async fn viewer_is_offered_no_drain_button() {
    let fake = with(three());
    fake.data.lock().unwrap().tokens = [("viewer".to_owned(), Role::Viewer)].into();
    let app = app(fake, Options::default()).await;
    let asked = TestRequest::get().uri("/cluster").insert_header((header::AUTHORIZATION, "Bearer viewer"));
    let reply = app.ask(asked.insert_header(("accept", "text/html"))).await;
    assert_eq!(reply.status, StatusCode::OK);
    assert!(reply.text.contains("node-b04e11") && !reply.text.contains("node:drain"));
}

#[actix_rt::test]
async fn cluster_state_is_available_as_json_and_metrics() {
    let app = app(with(three()), Options::default()).await;
    let view = app.get("/api/v1/cluster").await.json();
    assert_eq!((&view["name"], &view["shards"][0]["owner"]), (&"production".into(), &"node-7f3a9c".into()));
    let standby = &view["nodes"][1];
    assert_eq!((&standby["state"], &standby["clock_skew_ms"]), (&"standby".into(), &(-2_400).into()));
    assert_eq!(
        (&view["moves"][2]["to"], &view["trouble"]),
        (&serde_json::Value::Null, &serde_json::Value::Null)
    );
    let metrics = app.get("/metrics").await.text;
    for line in [
        "# TYPE windlass_shard_epoch gauge",
        "windlass_shard_epoch{shard=\"0\"} 12",
        "windlass_shard_owned{shard=\"0\"} 1",
        "# TYPE windlass_shard_moves_total counter",
        "windlass_shard_moves_total{shard=\"0\"} 7",
        "windlass_store_available 1",
    ] {
        assert!(metrics.lines().any(|said| said == line), "{line}: {metrics}");
    }
}

#[actix_rt::test]
async fn text_reported_by_nodes_is_escaped() {
    let mut view = three();
    let text = || HOSTILE.to_owned();
    let hostile = ClusterNode {
        name: text(),
        version: text(),
        native: text(),
        http: text(),
        faktory: text(),
        clock_skew_ms: Some(i64::MIN),
        ..view.nodes[1].clone()
    };
    view.nodes.push(ClusterNode { state: NodeState::Gone, lag_ms: u64::MAX, ..hostile.clone() });
    view.nodes.push(hostile);
    (view.name, view.store, view.trouble) = (text(), text(), Some(text()));
    view.moves[0].why = text();
    view.moves[0].from = Some(text());
    let app = app(with(view), Options::default()).await;
    let page = app.page("/cluster").await.text;
    assert!(!page.contains("<img") && !page.contains(" style="), "{page}");
    let asked = app.form("/do", &[("do", "node:drain"), ("name", HOSTILE)]).await.text;
    assert!(!asked.contains("<img"), "{asked}");
}

#[actix_rt::test]
async fn cluster_page_names_the_namespace_of_each_shard() {
    let mut view = three();
    let owner = Some(view.nodes[1].name.clone());
    view.shards.push(ShardView { shard: 1, owner, ..ShardView::default() });
    view.shards.push(ShardView { shard: 2, ..ShardView::default() });
    view.moves[0].shard = 1;
    let app = app(with(view), Options::default()).await;
    let text = app.page("/cluster").await.text;
    for part in ["spread over 2 of them", ">shop</text>", ">shop</td>", "Shard 2 (damaged) has no owner"] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    let owned = app.get("/metrics/owned").await.text;
    assert!(owned.contains("shard=\"0\"") && !owned.contains("shard=\"1\""), "{owned}");
}
