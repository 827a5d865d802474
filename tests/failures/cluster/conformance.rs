//! Goal: the PostgreSQL engine fulfils the contract of a store. Method: each of core's conformance tests runs
//! in its own database, with limits so small that checkpoints happen all the time. The remaining tests cover
//! features that only this engine has.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use windlass_core::cluster::{LeaderRow, Nonce, ShardNo};
use windlass_core::id::NodeName;
use windlass_core::store::conformance::{self, Subject, batch, put};
use windlass_core::store::{CommitError, Store};
use windlass_scheduler::store::DatabaseUrl;
use windlass_scheduler::store::postgres::database::{Database, DbConnection, DbError};
use windlass_scheduler::store::postgres::leader_row::{self, NodeAddresses};
use windlass_scheduler::store::postgres::{ClaimError, Claimant, PgMemoryLimits, PgStore, SHARD, prepare};
use windlass_tests::postgres::Postgres;

/// Memory limits so small that the store writes checkpoints constantly.
pub(crate) const TINY: PgMemoryLimits =
    PgMemoryLimits { overlay_bytes: 100 * 1024, cache_bytes: 256 * 1024, block_bytes: 2 * 1024 };

pub(crate) fn database(url: &str) -> Database {
    let database = Database::new(DatabaseUrl::parse(url).expect("a URL")).expect("a thread");
    let theirs = database.clone();
    let prepared = database.wait(async move { Ok(prepare(&mut DbConnection::new(theirs)).await) });
    prepared.expect("the database is reachable").expect("the database has suitable settings");
    database
}

/// Reads the leader row, which records the node that currently owns the shard.
pub(crate) fn read_leader_row(database: &Database) -> Result<LeaderRow, DbError> {
    read_row_of(database, SHARD)
}

fn read_row_of(database: &Database, shard: ShardNo) -> Result<LeaderRow, DbError> {
    let theirs = database.clone();
    let read = async move { leader_row::read(&mut DbConnection::new(theirs), shard).await };
    Ok(database.wait(read)?.expect("the shard exists").leader)
}

/// Claims the shard, even if another node owns it.
pub(crate) fn claim(database: &Database, name: &str, bounds: PgMemoryLimits) -> Result<PgStore, ClaimError> {
    claim_shard(database, SHARD, name, bounds)
}

/// Like [`claim`], for any shard.
pub(crate) fn claim_shard(
    database: &Database,
    shard: ShardNo,
    name: &str,
    bounds: PgMemoryLimits,
) -> Result<PgStore, ClaimError> {
    static NONCE: AtomicU64 = AtomicU64::new(1);
    let name = NodeName::new(name).expect("a name");
    let who = Claimant { name, addresses: NodeAddresses::default(), shard, keys: Default::default() };
    // Retry the claim, because it fails if the current owner writes a heartbeat after the leader row was
    // read.
    let mut tries = 0..10;
    loop {
        let seen = read_row_of(database, shard)?;
        let nonce = Nonce(NONCE.fetch_add(1, Ordering::Relaxed).into());
        match PgStore::claim(database, &who, &seen, nonce, bounds, "a test") {
            Err(ClaimError::Raced) if tries.next().is_some() => {}
            claimed => return claimed,
        }
    }
}

struct InDatabase {
    database: Database,
    bounds: PgMemoryLimits,
    store: Option<PgStore>,
}

impl Subject for InDatabase {
    fn store(&self) -> &dyn Store {
        self.store.as_ref().expect("the store is open")
    }

    fn reopen(&mut self, orderly: bool) -> bool {
        let store = self.store.take().expect("the store is open");
        if orderly {
            store.close().expect("the store closes cleanly");
        }
        drop(store);
        self.store = Some(claim(&self.database, "again", self.bounds).expect("the store reopens"));
        true
    }
}

fn conform(bounds: PgMemoryLimits) -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let mut made = 0;
    conformance::run(&mut || {
        made += 1;
        let database = database(&server.database(&format!("theme{made}")).expect("a database"));
        let store = Some(claim(&database, "first", bounds).expect("the claim succeeds"));
        Box::new(InDatabase { database, bounds, store })
    });
    Ok(())
}

#[test]
#[ignore = "long"]
fn postgres_store_passes_the_conformance_suite_with_tiny_memory_limits() -> Result<()> {
    conform(TINY)
}

#[test]
#[ignore = "long"]
fn postgres_store_passes_the_conformance_suite_with_realistic_memory_limits() -> Result<()> {
    conform(PgMemoryLimits {
        overlay_bytes: 21 * 1024 * 1024,
        cache_bytes: 16 * 1024 * 1024,
        block_bytes: PgMemoryLimits::BLOCK_BYTES,
    })
}

/// Every statement must work in whichever session the pooler assigns to it.
#[test]
#[ignore = "long"]
fn postgres_store_passes_the_conformance_suite_behind_a_connection_pooler() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let Some(pooler) = server.pooler()? else { return Ok(()) };
    let mut made = 0;
    conformance::run(&mut || {
        made += 1;
        let name = format!("theme{made}");
        server.database(&name).unwrap();
        let database = database(&pooler.url(&name));
        let store = Some(claim(&database, "first", TINY).unwrap());
        Box::new(InDatabase { database, bounds: TINY, store })
    });
    Ok(())
}

#[test]
#[ignore = "long"]
fn replaced_shard_owner_cannot_write_and_the_new_owner_reads_all_data() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let old = claim(&database, "old", TINY)?;
    for n in 0..2_000_u32 {
        assert_eq!(old.commit(vec![batch(vec![put(n.to_be_bytes(), [b'x'; 200])])]), [Ok(())]);
    }
    let new = claim(&database, "new", TINY)?;
    assert!(new.epoch() > old.epoch());
    assert!(matches!(
        old.commit(vec![batch(vec![put("late", "x")])])[..],
        [Err(CommitError::Fenced { by })] if by == new.epoch()
    ));
    // The old owner's later commits fail too.
    assert!(matches!(old.commit(vec![batch(vec![put("late", "x")])])[..], [Err(CommitError::Fenced { .. })]));
    assert_eq!(new.get(b"late")?, None);
    let mut found = 0;
    new.scan(b"", &[0xff; 8], &mut |_, value| {
        found += 1;
        value == [b'x'; 200][..]
    })?;
    assert_eq!(found, 2_000);
    // Closing the replaced owner's store must not release the shard, which now belongs to the new owner.
    drop(old.close());
    assert_eq!(new.commit(vec![batch(vec![put("after", "x")])]), [Ok(())]);
    Ok(())
}

#[test]
fn shard_claim_fails_if_the_store_has_data_from_a_newer_version() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let owner = claim(&database, "owner", TINY)?;
    for key in ["?later", "r"] {
        assert_eq!(owner.commit(vec![batch(vec![put(key, "1")])]), [Ok(())]);
    }
    drop(owner);
    let Err(ClaimError::Newer(refusal)) = claim(&database, "older", TINY) else {
        panic!("the claim was not refused")
    };
    assert!(refusal.contains("feature \"later\""), "{refusal}");
    assert_eq!(read_leader_row(&database)?.owner, None, "a newer node can take over at once");
    Ok(())
}

#[test]
fn idle_shard_owner_writes_a_few_heartbeats_per_second() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let _owner = claim(&database, "owner", TINY)?;
    let beat = || anyhow::Ok(server.sql("SELECT beat FROM windlass.shard WHERE id = 0")?.parse::<u64>()?);
    let (before, begun) = (beat()?, std::time::Instant::now());
    std::thread::sleep(std::time::Duration::from_secs(3));
    let (beats, time) = (beat()? - before, begun.elapsed());
    // The owner writes a heartbeat every 250 ms. On a busy machine it may write fewer, but never more.
    let most = u64::try_from(time.as_millis())? / windlass_core::limits::OWNER_HEARTBEAT_MS + 1;
    assert!((3..=most).contains(&beats), "{beats} heartbeats in {time:?}");
    Ok(())
}

#[test]
fn only_one_of_two_concurrent_shard_claims_succeeds() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    for round in 0..20_u64 {
        let seen = read_leader_row(&database)?;
        let claims: Vec<_> = (0..2_u64)
            .map(|at| {
                let (database, seen) = (database.clone(), seen.clone());
                std::thread::spawn(move || {
                    let name = NodeName::new(&format!("node{at}")).unwrap();
                    let who = Claimant {
                        name,
                        addresses: NodeAddresses::default(),
                        shard: SHARD,
                        keys: Default::default(),
                    };
                    let nonce = Nonce((1_000 + round * 2 + at).into());
                    PgStore::claim(&database, &who, &seen, nonce, TINY, "a race")
                })
            })
            .collect();
        let results: Vec<_> = claims.into_iter().map(|claim| claim.join().unwrap()).collect();
        assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1, "round {round}");
        assert_eq!(results.iter().filter(|result| matches!(result, Err(ClaimError::Raced))).count(), 1);
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn commits_wait_while_the_database_restarts() -> Result<()> {
    let Some(mut server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let store = claim(&database, "owner", TINY)?;
    for round in 0..3_u32 {
        for n in 0..300_u32 {
            let key = [round.to_be_bytes(), n.to_be_bytes()].concat();
            if n == 100 {
                server.kill()?;
                let commit = std::thread::scope(|scope| {
                    let waiting =
                        scope.spawn(|| store.commit(vec![batch(vec![put(&key, "while it was away")])]));
                    std::thread::sleep(std::time::Duration::from_millis(300));
                    server.go().unwrap();
                    waiting.join().unwrap()
                });
                assert_eq!(commit, [Ok(())], "round {round}");
            } else {
                assert_eq!(
                    store.commit(vec![batch(vec![put(&key, [b'x'; 300])])]),
                    [Ok(())],
                    "round {round}, {n}"
                );
            }
        }
    }
    let successor = claim(&database, "successor", TINY)?;
    let mut found = 0;
    successor.scan(b"", &[0xff; 8], &mut |_, _| {
        found += 1;
        true
    })?;
    assert_eq!(found, 900);
    Ok(())
}
