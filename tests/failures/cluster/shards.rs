//! Goal: the shards of namespaces share tables without affecting each other, and can be created and deleted
//! safely. Method: stores are opened directly, with limits so small that checkpoints happen all the time.

use std::time::Duration;

use anyhow::Result;
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::{NamespaceId, NamespaceRecord, NamespaceState};
use windlass_core::store::conformance::{batch, put};
use windlass_core::store::{CommitError, Space, Store};
use windlass_scheduler::store::postgres::database::Database;
use windlass_scheduler::store::postgres::shards::{self, ShardError};
use windlass_scheduler::store::postgres::{PgStore, open_shard_alone};
use windlass_scheduler::store::{DatabaseUrl, StoreConfig};
use windlass_tests::postgres::Postgres;
use windlass_tests::wait::until_blocking;

use crate::cluster::conformance::{TINY, claim, claim_shard, database};

const LIMIT: Duration = Duration::from_secs(60);

/// Returns the record of an active namespace whose name and id are derived from `shard`.
pub(crate) fn record(shard: ShardNo) -> NamespaceRecord {
    let name = format!("space{shard}").parse().expect("a valid name");
    NamespaceRecord::new(shard, name, NamespaceId([shard as u8; 16])).in_state(NamespaceState::Active)
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}

fn create_and_claim(database: &Database, shard: ShardNo) -> Result<PgStore> {
    block_on(shards::create(database, &record(shard)))?;
    Ok(claim_shard(&database.with_own_thread().map_err(anyhow::Error::msg)?, shard, "owner", TINY)?)
}

/// Writes `count` values of 1 KiB that consist of `byte`, in separate commits.
fn fill(store: &PgStore, count: u32, byte: u8) {
    for n in 0..count {
        assert_eq!(store.commit(vec![batch(vec![put(format!("k{n}"), [byte; 1024])])]), [Ok(())]);
    }
}

/// Returns the number of values, all of which must consist of `byte`.
fn count(store: &PgStore, byte: u8) -> Result<u32> {
    let mut found = 0;
    store.scan(b"", &[0xff], &mut |_, value| {
        assert!(value == [byte; 1024][..], "a value of another shard");
        found += 1;
        true
    })?;
    Ok(found)
}

/// Returns the number of the shard's rows in all tables with data.
fn rows(server: &Postgres, shard: ShardNo) -> Result<u32> {
    let each = ["journal", "block", "directory", "move"]
        .map(|table| format!("(SELECT count(*) FROM windlass.{table} WHERE shard = {shard})"));
    Ok(server.sql(&format!("SELECT {}", each.join(" + ")))?.parse()?)
}

#[test]
#[ignore = "long"]
fn checkpoints_and_claims_of_one_shard_do_not_affect_another() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let stores =
        [claim(&database, "owner", TINY)?, create_and_claim(&database, 1)?, create_and_claim(&database, 2)?];
    // Shard 0 has only journal rows, whose numbers are below those that the other checkpoints delete.
    let counts = [20, 300, 500];
    for (shard, store) in stores.iter().enumerate() {
        fill(store, counts[shard], shard as u8);
    }
    assert!(stores[1].stats().checkpoints > 0 && stores[2].stats().checkpoints > 0);
    drop(stores);
    for _ in 0..2 {
        for shard in 0..3 {
            let store = claim_shard(&database, shard, "next", TINY)?;
            assert_eq!(count(&store, shard as u8)?, counts[usize::from(shard)], "shard {shard}");
        }
    }
    Ok(())
}

#[test]
fn repeated_creation_keeps_the_data_and_the_owner() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let store = create_and_claim(&database, 1)?;
    fill(&store, 3, 1);
    block_on(shards::create(&database, &record(1)))?;
    fill(&store, 1, 1);
    assert_eq!(count(&claim_shard(&database, 1, "next", TINY)?, 1)?, 3);
    Ok(())
}

#[test]
fn deletion_fences_the_owner_and_removes_only_its_own_rows() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let (deleted, kept) = (create_and_claim(&database, 1)?, create_and_claim(&database, 2)?);
    fill(&deleted, 150, 1);
    fill(&kept, 150, 2);
    until_blocking("the checkpoint", LIMIT, || (deleted.stats().checkpoints > 0).then_some(()));
    // Add more rows than one statement deletes.
    server.sql("INSERT INTO windlass.block SELECT 1, n, 'x' FROM generate_series(0, 999) n")?;
    block_on(shards::delete(&database, &record(1)))?;
    assert!(matches!(
        deleted.commit(vec![batch(vec![put("late", "x")])])[..],
        [Err(CommitError::Fenced { .. })]
    ));
    assert_eq!(rows(&server, 1)?, 0);
    assert_eq!(count(&claim_shard(&database, 2, "next", TINY)?, 2)?, 150);
    let late = block_on(shards::create(&database, &record(1)));
    assert!(matches!(late, Err(ShardError::Taken(_))), "a delayed creation must not restore the shard");
    assert_eq!(server.sql("SELECT count(*) FROM windlass.shard WHERE id = 1")?, "0");
    Ok(())
}

#[test]
fn interrupted_deletion_is_completed_by_the_next_attempt() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    fill(&create_and_claim(&database, 1)?, 5, 1);
    server.sql("ALTER TABLE windlass.move RENAME TO hidden")?;
    assert!(block_on(shards::delete(&database, &record(1))).is_err());
    server.sql("ALTER TABLE windlass.hidden RENAME TO move")?;
    assert_eq!(rows(&server, 1)?, 1);
    block_on(shards::delete(&database, &record(1)))?;
    assert_eq!(rows(&server, 1)?, 0);
    Ok(())
}

#[test]
fn shard_of_another_cluster_is_neither_reused_nor_opened_nor_deleted() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let mut foreign = record(1);
    foreign.id = NamespaceId([9; 16]);
    // The tables for namespaces do not exist yet.
    block_on(shards::delete(&database, &foreign))?;
    let store = create_and_claim(&database, 1)?;
    fill(&store, 3, 1);
    store.close()?;
    let refused = block_on(shards::create(&database, &foreign)).unwrap_err();
    assert!(matches!(refused, ShardError::Taken(_)) && !refused.is_transient(), "{refused}");
    let config = StoreConfig::postgres(DatabaseUrl::parse(&server.url()).map_err(anyhow::Error::msg)?);
    let refused = open_shard_alone(&config, &foreign).unwrap_err().to_string();
    assert!(refused.contains("does not contain the namespace space1"), "{refused}");
    block_on(shards::delete(&database, &foreign))?;
    assert_eq!(count(&open_shard_alone(&config, &record(1))?, 1)?, 3);
    Ok(())
}

#[test]
fn unsafe_setting_makes_every_namespace_refuse_new_work() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let stores = [create_and_claim(&database, 1)?, create_and_claim(&database, 2)?];
    for (value, space) in [("off", Space::Low), ("on", Space::Ample)] {
        server.set("fsync", value)?;
        until_blocking(value, LIMIT, || stores.iter().all(|store| store.space() == space).then_some(()));
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn idle_namespace_keeps_one_connection_and_can_still_read_its_blocks() -> Result<()> {
    const OPEN: &str = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let stores = [1, 2, 3].map(|shard| create_and_claim(&database, shard).unwrap());
    stores.iter().for_each(|store| fill(store, 300, 7));
    assert!(server.sql(OPEN)?.parse::<u32>()? > 4);
    // The fourth connection checks the settings for all namespaces.
    until_blocking("four connections", LIMIT, || (server.sql(OPEN).unwrap() == "4").then_some(()));
    assert_eq!(count(&stores[0], 7)?, 300);
    drop(stores);
    until_blocking("no connection", LIMIT, || (server.sql(OPEN).unwrap() == "0").then_some(()));
    Ok(())
}
