//! Goal: the nodes of a cluster spread its shards among themselves through the tables alone. Method: each
//! node is a thread that runs the real `ShardWatch` and opens real stores, but has no ports and no queues.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use windlass_broker::clock::Clock;
use windlass_broker::cluster::Cluster;
use windlass_broker::cluster::shard_watch::{ShardOrder, ShardWatch, WatchSettings};
use windlass_core::cluster::{Nonce, ShardNo};
use windlass_core::id::NodeName;
use windlass_core::namespace::{NamespaceId, NamespaceRecord, NamespaceState};
use windlass_core::store::conformance::{batch, put};
use windlass_core::store::{Space, Store};
use windlass_scheduler::store::DatabaseUrl;
use windlass_scheduler::store::postgres::databases::Databases;
use windlass_scheduler::store::postgres::leader_row::NodeAddresses;
use windlass_scheduler::store::postgres::{Claimant, PgStore, shards};
use windlass_tests::postgres::Postgres;
use windlass_tests::wait::until_blocking;

use crate::cluster::catalog::write_record;
use crate::cluster::conformance::{TINY, database};
use crate::cluster::shards::{block_on, record};

const LIMIT: Duration = Duration::from_secs(120);

type Stores = Arc<Mutex<BTreeMap<ShardNo, Arc<PgStore>>>>;

/// A node that follows the orders of its watch. Dropping it is like a crash.
struct Node {
    name: NodeName,
    watch: ShardWatch,
    stores: Stores,
    _stop: DropGuard,
}

impl Node {
    /// `eu` is the URL of the node's additional database of that name.
    fn start(name: &str, url: &str, eu: Option<&str>) -> Node {
        let named = eu.map(|url| ("eu".to_owned(), DatabaseUrl::parse(url).expect("a URL")));
        let settings = WatchSettings {
            me: name.parse().expect("a name"),
            addresses: NodeAddresses::default(),
            key: Nonce(rand::random()),
            rebalance: true,
            databases: Databases::new(database(url), named.into_iter().collect()).expect("threads"),
            cluster: Cluster::alone("test", BTreeMap::new()),
            clock: Clock::system(),
        };
        let (name, stores, stop) = (settings.me.clone(), Stores::default(), CancellationToken::new());
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let (me, theirs, stopped) = (name.clone(), Arc::clone(&stores), stop.clone());
        std::thread::spawn(move || {
            actix_web::rt::System::new().block_on(async {
                let (watch, orders) = ShardWatch::start(settings);
                sender.send(watch.clone()).expect("the test is waiting");
                stopped.run_until_cancelled(follow(me, watch, orders, theirs)).await
            })
        });
        Node { name, watch: receiver.recv().expect("the watch starts"), stores, _stop: stop.drop_guard() }
    }

    fn store(&self, shard: ShardNo) -> Option<Arc<PgStore>> {
        self.stores.lock().expect("not poisoned").get(&shard).cloned()
    }

    fn shards(&self) -> Vec<ShardNo> {
        self.stores.lock().expect("not poisoned").keys().copied().collect()
    }
}

async fn follow(name: NodeName, watch: ShardWatch, mut orders: mpsc::Receiver<ShardOrder>, stores: Stores) {
    while let Some(order) = orders.recv().await {
        let (name, watch, stores) = (name.clone(), watch.clone(), Arc::clone(&stores));
        std::thread::spawn(move || match order {
            ShardOrder::Claim { shard, database, row, why } => {
                let who =
                    Claimant { name, addresses: NodeAddresses::default(), shard, keys: Default::default() };
                match PgStore::claim(&database, &who, &row.leader, Nonce(rand::random()), TINY, &why) {
                    Ok(store) => {
                        stores.lock().expect("not poisoned").insert(shard, Arc::new(store));
                        watch.serving(shard);
                    }
                    Err(_) => watch.ended(shard, Duration::ZERO),
                }
            }
            ShardOrder::Release { shard, .. } => {
                let store = stores.lock().expect("not poisoned").remove(&shard).expect("the shard is served");
                // Closing fails if the shard has been deleted.
                let _ = store.close();
                watch.ended(shard, Duration::ZERO);
            }
        });
    }
}

fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    until_blocking(what, LIMIT, || condition().then_some(()));
}

fn wait_for_loads(nodes: &[Node], loads: &[usize]) {
    wait(&format!("{loads:?} shards"), || {
        nodes.iter().map(|node| node.shards().len()).eq(loads.iter().copied())
    });
}

fn store_of(nodes: &[Node], shard: ShardNo) -> Arc<PgStore> {
    until_blocking("an owner", LIMIT, || nodes.iter().find_map(|node| node.store(shard)))
}

/// Creates the catalog, and waits until all nodes have seen each other's heartbeats.
fn create_catalog(nodes: &[Node]) -> Result<()> {
    write_record(&store_of(nodes, 0), &NamespaceRecord::default())?;
    wait("heartbeats", || nodes.iter().all(|node| node.watch.view().borrow().nodes.len() == nodes.len()));
    Ok(())
}

/// Creates a namespace in the database at `url`, and waits until it has an owner.
fn create(nodes: &[Node], url: &str, record: &NamespaceRecord) -> Result<Arc<PgStore>> {
    block_on(shards::create(&database(url), record))?;
    write_record(&store_of(nodes, 0), record)?;
    Ok(store_of(nodes, record.shard))
}

fn cluster_of_six(url: &str, names: &[&str]) -> Result<Vec<Node>> {
    let nodes: Vec<Node> = names.iter().map(|name| Node::start(name, url, None)).collect();
    create_catalog(&nodes)?;
    (1..6).try_for_each(|shard| create(&nodes, url, &record(shard)).map(drop))?;
    wait_for_loads(&nodes, &vec![6 / names.len(); names.len()]);
    Ok(nodes)
}

#[test]
fn without_a_catalog_one_node_owns_shard_0_and_no_table_is_added() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let first = Node::start("a", &server.url(), None);
    wait("an owner", || first.shards() == [0]);
    let nodes = [first, Node::start("b", &server.url(), None)];
    wait("a heartbeat", || nodes[1].watch.view().borrow().live.contains(&0));
    assert!(!block_on(nodes[1].watch.drain(&nodes[0].name, LIMIT))?);
    assert!(block_on(nodes[0].watch.drain(&nodes[0].name, LIMIT))?);
    wait_for_loads(&nodes, &[0, 1]);
    assert_eq!(server.sql("SELECT count(*) FROM pg_tables WHERE schemaname = 'windlass'")?, "6");
    Ok(())
}

#[test]
#[ignore = "long"]
fn shards_of_a_drained_or_lost_node_are_shared_by_the_others() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let mut nodes = cluster_of_six(&server.url(), &["a", "b", "c"])?;
    assert!(!block_on(nodes[0].watch.drain(&"unknown".parse()?, LIMIT))?);
    assert!(block_on(nodes[0].watch.drain(&nodes[2].name, 10 * LIMIT))?);
    wait_for_loads(&nodes, &[3, 3, 0]);
    // A restart ends the drain. The node is too new for a move, so it gets shards only by the fail-over.
    nodes[2] = Node::start("c", &server.url(), None);
    wait("the restart", || {
        nodes[0].watch.view().borrow().nodes.iter().all(|node| node.status.is_candidate())
    });
    let kept = nodes[0].shards();
    nodes.remove(1);
    wait_for_loads(&nodes, &[3, 3]);
    assert_eq!(nodes[0].shards(), kept);
    Ok(())
}

#[test]
#[ignore = "long"]
fn third_node_gets_its_share_in_two_moves() -> Result<()> {
    const CLAIMS: &str = "SELECT sum(moves) FROM windlass.shard";
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let mut nodes = cluster_of_six(&server.url(), &["a", "b"])?;
    let before: u32 = server.sql(CLAIMS)?.parse()?;
    nodes.push(Node::start("c", &server.url(), None));
    wait("the new node", || nodes[0].watch.view().borrow().nodes.len() == 3);
    // Skip the time that a new node must wait.
    server.sql("UPDATE windlass.node SET steady_since = now() - interval '1 minute'")?;
    wait_for_loads(&nodes, &[2, 2, 2]);
    assert_eq!(server.sql(CLAIMS)?.parse::<u32>()?, before + 2);
    Ok(())
}

#[test]
#[ignore = "long"]
fn shard_follows_its_pin_and_is_released_when_it_is_deleted() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let nodes = ["a", "b"].map(|name| Node::start(name, &server.url(), None));
    create_catalog(&nodes)?;
    let mut pinned = record(1);
    create(&nodes, &server.url(), &pinned)?.commit(vec![batch(vec![put("k", "moved")])]);
    let target = nodes.iter().find(|node| node.store(1).is_none()).unwrap();
    pinned.pin = Some(target.name.clone());
    write_record(&store_of(&nodes, 0), &pinned)?;
    let moved = until_blocking("the move", LIMIT, || target.store(1));
    assert_eq!(moved.get(b"k")?.unwrap(), "moved");
    let version = write_record(&store_of(&nodes, 0), &pinned.in_state(NamespaceState::Deleting))?;
    wait("a fresh read", || block_on(target.watch.refresh()));
    let view = target.watch.view().borrow().clone();
    assert!(view.catalog.version == version && !view.rows.contains_key(&1));
    wait("the release", || nodes.iter().all(|node| node.store(1).is_none()));
    Ok(())
}

#[test]
#[ignore = "long"]
fn either_database_can_fail_without_stopping_the_namespaces_of_the_other() -> Result<()> {
    let (Some(mut main), Some(mut eu)) = (Postgres::start()?, Postgres::start()?) else { return Ok(()) };
    let start = |name, eu: Option<&str>| Node::start(name, &main.url(), eu);
    let mut nodes = vec![start("without", None)];
    wait_for_loads(&nodes, &[1]);
    nodes.extend([start("b", Some(&eu.url())), start("c", Some(&eu.url()))]);
    create_catalog(&nodes)?;
    let mut elsewhere = record(1);
    elsewhere.database = Some("eu".to_owned());
    create(&nodes, &eu.url(), &elsewhere)?;
    assert_eq!(main.sql("SELECT count(*) FROM windlass.shard WHERE id = 1")?, "0");
    let write = |nodes: &[Node], shard| store_of(nodes, shard).commit(vec![batch(vec![put("k", "v")])]);

    eu.kill()?;
    create(&nodes, &main.url(), &record(2))?;
    assert_eq!(write(&nodes, 2), [Ok(())]);
    eu.go()?;
    wait("the recovery", || store_of(&nodes, 1).space() == Space::Ample);
    assert_eq!(write(&nodes, 1), [Ok(())]);

    // Even a fail-over works without the main database.
    main.kill()?;
    nodes.retain(|node| node.store(1).is_none());
    assert_eq!(store_of(&nodes, 1).get(b"k")?.unwrap(), "v");
    assert_eq!(write(&nodes, 1), [Ok(())]);
    Ok(())
}

#[test]
fn shard_of_another_cluster_is_not_claimed_in_an_additional_database() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let eu = server.database("eu")?;
    let nodes = [Node::start("a", &server.url(), Some(&eu))];
    let [mut foreign, mut own] = [record(1), record(2)];
    block_on(shards::create(&database(&eu), &foreign))?;
    (foreign.id, foreign.database, own.database) =
        (NamespaceId([9; 16]), Some("eu".to_owned()), Some("eu".to_owned()));
    write_record(&store_of(&nodes, 0), &foreign)?;
    // The read that finds the second namespace also contains the row of the first.
    create(&nodes, &eu, &own)?;
    assert!(!nodes[0].watch.view().borrow().rows.contains_key(&1));
    assert_eq!(server.sql_in("eu", "SELECT epoch FROM windlass.shard WHERE id = 1")?, "0");
    Ok(())
}
