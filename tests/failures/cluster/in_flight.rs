//! Goal: when several commits are in flight, each result is reported in order and only once that commit is
//! durable, even after an interruption. Method: the test locks the leader row so that commits wait, and then
//! closes the database connection, with and without a pooler. Another test simulates a full disk for the
//! journal.

use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use windlass_core::limits::COMMITS_IN_FLIGHT_MAX;
use windlass_core::store::conformance::{batch, put};
use windlass_core::store::{Batch, CommitError, GroupStart, Space, Store};
use windlass_scheduler::store::postgres::database::{Database, DbConnection};
use windlass_scheduler::store::postgres::{PgMemoryLimits, PgStore};
use windlass_tests::postgres::Postgres;

use crate::cluster::conformance::{TINY, claim, database, read_leader_row};

/// Timeout for expected events.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Results in the order in which they are reported.
pub(super) type Results = Receiver<(u32, Vec<Result<(), CommitError>>)>;

/// Starts one group commit for each of `numbers` without waiting, and returns a channel for the results.
pub(super) fn begin(store: &PgStore, numbers: std::ops::Range<u32>) -> Results {
    let (sender, receiver) = sync_channel(numbers.len());
    for number in numbers {
        let sender = sender.clone();
        // Set `settles`, which marks a batch that finishes existing jobs. The store accepts such a batch on a
        // full disk, but would refuse an ordinary one once it has detected that the disk is full.
        let group = vec![Batch { settles: true, ..batch(vec![put(number.to_be_bytes(), [b'x'; 300])]) }];
        let begun = store.begin(
            group,
            Box::new(move |results| {
                sender.send((number, results)).expect("the receiver is still open");
            }),
        );
        assert_eq!(begun, GroupStart::OnItsWay(vec![Ok(())]), "group {number}");
    }
    receiver
}

pub(super) fn expect_results(receiver: &Results, numbers: std::ops::Range<u32>) -> Result<()> {
    for number in numbers {
        assert_eq!(receiver.recv_timeout(TIMEOUT)?, (number, vec![Ok(())]));
    }
    Ok(())
}

fn found(store: &PgStore) -> Result<u32> {
    let mut found = 0_u32;
    store.scan(b"", &[0xff; 8], &mut |key, _| {
        assert_eq!(key, found.to_be_bytes(), "the stored groups must be a prefix of the submitted groups");
        found += 1;
        true
    })?;
    Ok(found)
}

/// Locks the leader row in an open transaction, which blocks the store's commits.
fn lock_leader_row(database: &Database) -> Result<DbConnection> {
    let mut session = DbConnection::new(database.clone());
    Ok(database.wait(async move {
        session.batch("BEGIN; SELECT 1 FROM windlass.shard WHERE id = 0 FOR UPDATE").await?;
        Ok(session)
    })?)
}

fn unlock_leader_row(database: &Database, mut session: DbConnection) -> Result<()> {
    Ok(database.wait(async move { session.batch("COMMIT").await })?)
}

/// Blocks the commits in flight, and terminates their connection in every second round. `direct` connects
/// straight to the server. `through` is the store's connection, which may pass through a pooler.
fn interrupt_commits(server: &Postgres, direct: &Database, through: &Database) -> Result<()> {
    let store = claim(through, "owner", TINY)?;
    let each = COMMITS_IN_FLIGHT_MAX as u32;
    for round in 0..10 {
        let numbers = round * each..(round + 1) * each;
        let held = lock_leader_row(direct)?;
        let receiver = begin(&store, numbers.clone());
        let begun = Instant::now();
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
        while server.sql(waiting)? == "0" {
            ensure!(begun.elapsed() < TIMEOUT, "no statement is waiting for the row lock");
        }
        assert!(receiver.try_recv().is_err(), "a result was reported before it was durable");
        if round % 2 == 0 {
            server.sql(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event_type = 'Lock'",
            )?;
        }
        unlock_leader_row(direct, held)?;
        expect_results(&receiver, numbers.clone())?;
        assert_eq!(found(&store)?, numbers.end);
    }
    let successor = claim(through, "successor", TINY)?;
    assert_eq!(found(&successor)?, 10 * each);
    Ok(())
}

#[test]
fn pipelined_commits_complete_in_order_after_a_lost_database_connection() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    interrupt_commits(&server, &database, &database)
}

#[test]
fn commits_complete_in_order_behind_a_connection_pooler() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let Some(pooler) = server.pooler()? else { return Ok(()) };
    interrupt_commits(&server, &database(&server.url()), &database(&pooler.url("windlass")))
}

/// PgBouncer 1.18 crashes if the sender of a cancel request closes its socket first.
#[test]
fn abandoned_statements_are_cancelled_through_a_pooler_which_keeps_running() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let Some(pooler) = server.pooler()? else { return Ok(()) };
    let url = pooler.url("windlass");
    let wait_for = |count: &str| {
        let begun = Instant::now();
        while server.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")? != count {
            ensure!(begun.elapsed() < TIMEOUT, "the number of sleeping statements is not {count}");
        }
        Ok(())
    };
    for url in [url.replace("disable", "prefer"), url.clone(), url] {
        let through = database(&url);
        let mut session = DbConnection::new(through.clone());
        let sleeping = through.spawn(async move { session.batch("SELECT pg_sleep(600)").await })?;
        wait_for("1")?;
        sleeping.abort();
        wait_for("0")?;
        let mut session = DbConnection::new(through.clone());
        through.wait(async move { session.batch("SELECT pg_sleep(0.2)").await })?;
    }
    Ok(())
}

/// PgBouncer before 1.21 mixes up the bytes of its clients if they pipeline large statements. PostgreSQL then
/// closes the connection, and the store continues with a new epoch.
#[test]
#[ignore = "long"]
fn large_commits_behind_a_shared_pooler_are_sent_one_at_a_time() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let Some(pooler) = server.pooler()? else { return Ok(()) };
    let through = database(&pooler.url("windlass"));
    let store = claim(&through, "owner", PgMemoryLimits { overlay_bytes: 4 << 20, ..TINY })?;
    let epoch = read_leader_row(&through)?.epoch;
    for _ in 0..40 {
        let (sender, results) = sync_channel(COMMITS_IN_FLIGHT_MAX);
        for number in 0..COMMITS_IN_FLIGHT_MAX {
            let (sender, group) =
                (sender.clone(), vec![batch(vec![put([number as u8], vec![b'm'; 300_000])])]);
            store.begin(group, Box::new(move |results| sender.send(results).unwrap()));
        }
        for _ in 0..COMMITS_IN_FLIGHT_MAX {
            assert_eq!(read_leader_row(&through)?.epoch, epoch);
            assert_eq!(results.recv_timeout(TIMEOUT)?, [Ok(())]);
        }
    }
    assert_eq!(store.groups_in_flight_max(), 1);
    let direct = claim(&database(&server.url()), "successor", TINY)?;
    expect_results(&begin(&direct, 0..2), 0..2)?;
    assert_eq!(direct.groups_in_flight_max(), COMMITS_IN_FLIGHT_MAX);
    Ok(())
}

#[test]
fn full_database_disk_delays_pending_commits_and_refuses_new_jobs() -> Result<()> {
    let Some(server) = Postgres::start()? else { return Ok(()) };
    let database = database(&server.url());
    let store = claim(&database, "owner", TINY)?;
    // Simulate a disk that is full after two commits.
    server.sql(
        "CREATE FUNCTION windlass.full() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN IF NEW.seq > 2 THEN RAISE EXCEPTION 'no room' USING ERRCODE = '53100'; END IF; RETURN NEW; END $$; \
         CREATE TRIGGER full_disk BEFORE INSERT ON windlass.journal FOR EACH ROW EXECUTE FUNCTION windlass.full()",
    )?;
    let each = COMMITS_IN_FLIGHT_MAX as u32;
    let receiver = begin(&store, 0..each);
    expect_results(&receiver, 0..2)?;
    let begun = Instant::now();
    while store.space() == Space::Ample {
        ensure!(begun.elapsed() < TIMEOUT, "the store did not detect the full disk");
        std::thread::sleep(Duration::from_millis(5));
    }
    let refused = store.commit(vec![batch(vec![put("new", "work")])]);
    assert!(
        matches!(&refused[..], [Err(CommitError::Full(text))] if text.contains("no room")),
        "{refused:?}"
    );
    // Heartbeats still succeed, but must not clear the low-space state.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(store.space(), Space::Low);
    assert!(receiver.try_recv().is_err(), "a result was reported while the disk was full");
    assert_eq!(found(&store)?, 2);
    server.sql("DROP TRIGGER full_disk ON windlass.journal")?;
    expect_results(&receiver, 2..each)?;
    assert_eq!(store.space(), Space::Ample);
    assert_eq!(store.commit(vec![batch(vec![put(each.to_be_bytes(), "x")])]), [Ok(())]);
    let successor = claim(&database, "successor", TINY)?;
    assert_eq!(found(&successor)?, each + 1);
    Ok(())
}
