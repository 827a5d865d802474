//! Kills servers around the deletion of rows, and checks that each committed row becomes one job, in order.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use windlass_scheduler::store::postgres::database::DbConnection;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::cycles;
use windlass_tests::wait::until_blocking;

use super::support::{Node, TIMEOUT, database, insert, job, message, session, wait_for_pending};

const WRITERS: u64 = 50;
/// Each committed transaction must add exactly one job to each of these queues.
const QUEUES: [&str; 4] = ["plain", "unique", "left", "right"];
/// While the relay is paused here, the test completes all jobs and then kills the server. The rows are then
/// read again although their jobs no longer exist.
const PAUSE: &str = "outbox.before_delete=pause:600000";
const FAULTS: [&str; 5] = [
    PAUSE,
    "outbox.after_delete=kill@2",
    "outbox.before_delete=kill@2",
    "transfer.after_commit=kill@2",
    "queue.before_release=kill@5",
];

fn unique(payload: impl Into<Value>, option: &Value) -> Value {
    json!({"kind": "k", "queue": "unique", "payload": payload.into(), "unique": option})
}

#[test]
#[ignore = "long"]
fn rows_that_are_read_again_after_their_jobs_have_ended_make_no_jobs() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let mut node = Node::start_with_fault(PAUSE, &["--outbox", &postgres.url()])?;
    node.subscribe("left", &["both"])?;
    node.subscribe("right", &["both"])?;
    // The unique key skips two rows. It is free again when they are read for the second time.
    let keyed = |payload, on_conflict| unique(payload, &json!({"key": "one", "on_conflict": on_conflict}));
    let rows = [job("plain", 1), message("both", 1), keyed(1, "skip"), keyed(2, "skip"), keyed(3, "refuse")];
    postgres.sql(&insert(&rows))?;
    until_blocking("the relay is paused", TIMEOUT, || node.has_reached_fault().then_some(()));
    for queue in QUEUES {
        assert_eq!(node.take_at_least(queue, 1), [1], "{queue}");
    }
    node.server.kill()?;
    wait_for_pending(&postgres, rows.len());
    node.restart("")?;
    // Each queue receives these rows after any copies of the earlier ones.
    postgres.sql(&insert(&[job("plain", 9), message("both", 9), job("unique", 9)]))?;
    wait_for_pending(&postgres, 0);
    for queue in QUEUES {
        assert_eq!(node.take_at_least(queue, 1), [9], "{queue}");
    }
    assert_eq!(postgres.sql("SELECT count(*) FROM windlass_outbox")?, "0");
    Ok(())
}

#[test]
#[ignore = "long"]
fn rows_stay_in_the_table_while_the_store_fails() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let mut node = Node::start_with_fault("journal.before_write=error@20", &["--outbox", &postgres.url()])?;
    until_blocking("the store fails", TIMEOUT, || node.api("POST", "/jobs", &job("other", 0)).err());
    postgres.sql(&insert(&[job("q", 1), job("q", 2)]))?;
    let outbox = node.wait_for_outbox("the rows wait", |outbox| outbox["waiting_reason"].is_string());
    assert_eq!([&outbox["pending"], &outbox["refused"]], [2, 0]);
    node.server.kill()?;
    node.restart("")?;
    wait_for_pending(&postgres, 0);
    assert_eq!(node.take("q")?, [1, 2]);
    Ok(())
}

#[test]
#[ignore = "long"]
fn each_committed_row_becomes_one_job_in_order_despite_kills() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start_with_fault(PAUSE, &["--outbox", &postgres.url()])?;
    check_under_faults(&postgres, vec![node])
}

#[test]
#[ignore = "long"]
fn each_committed_row_becomes_one_job_in_order_despite_failovers() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let url = postgres.url();
    let start = |name| Node::start_with_fault(PAUSE, &["--outbox", &url, "--store", &url, "--name", name]);
    check_under_faults(&postgres, vec![start("node0")?, start("node1")?])
}

/// Runs the writers while one node after the other dies at a fault point. The nodes are armed with [`PAUSE`].
fn check_under_faults(postgres: &Postgres, mut nodes: Vec<Node>) -> Result<()> {
    nodes[0].subscribe("left", &["both"])?;
    nodes[0].subscribe("right", &["both"])?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let stop = CancellationToken::new();
    let start_writer = |writer| Ok(runtime.spawn(write(session(postgres)?, writer, stop.clone())));
    let writers: Vec<_> = (0..WRITERS).map(start_writer).collect::<Result<_>>()?;
    let mut taken: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    let mut armed = vec![PAUSE; nodes.len()];
    let mut faults = FAULTS.iter().cycle().skip(1).take((cycles(7) as usize).saturating_sub(nodes.len()));
    let mut kills = 0;
    while armed.iter().any(|fault| !fault.is_empty()) {
        let reached = || nodes.iter().position(Node::has_reached_fault);
        let at = until_blocking("a node reaches its fault", TIMEOUT, reached);
        if armed[at] == PAUSE {
            for queue in QUEUES {
                taken.entry(queue).or_default().extend(nodes[at].take(queue)?);
            }
        }
        nodes[at].server.kill()?;
        kills += 1;
        if nodes.len() > 1 {
            until_blocking("the other node takes over", TIMEOUT, || {
                std::thread::sleep(Duration::from_millis(100));
                let owner = postgres.sql("SELECT owner FROM windlass.shard WHERE id = 0").ok()?;
                // The other node may already have died at its own fault, and is restarted next.
                (owner != format!("node{at}") || nodes[1 - at].has_reached_fault()).then_some(())
            });
        }
        armed[at] = faults.next().copied().unwrap_or_default();
        nodes[at].restart(armed[at])?;
    }
    stop.cancel();
    let committed: Vec<Vec<u64>> =
        writers.into_iter().map(|writer| runtime.block_on(writer)?).collect::<Result<_>>()?;
    wait_for_pending(postgres, 0);
    let total: usize = committed.iter().map(Vec::len).sum();
    for queue in QUEUES {
        let mut payloads = taken.remove(queue).unwrap_or_default();
        payloads.extend(nodes[0].take_at_least(queue, total.saturating_sub(payloads.len())));
        check_jobs(&payloads, &committed).with_context(|| format!("queue {queue}"))?;
    }
    println!("{kills} kills: {total} transactions became one job in each of {} queues", QUEUES.len());
    ensure!(total >= 20, "too little happened for a meaningful test");
    ensure!(postgres.sql("SELECT count(*) FROM windlass_outbox")? == "0", "rows were refused");
    Ok(())
}

/// Runs transactions until `stop`, and returns the numbers of those that it committed.
async fn write(mut session: DbConnection, writer: u64, stop: CancellationToken) -> Result<Vec<u64>> {
    let pause = |most_ms| tokio::time::sleep(Duration::from_millis(rand::random_range(0..most_ms)));
    let mut committed = Vec::new();
    for number in (0..).take_while(|_| !stop.is_cancelled()) {
        let payload = json!([writer, number]);
        let key = json!({"key": payload.to_string(), "until": "time", "for_ms": 3_600_000});
        let rows = [
            job("plain", payload.clone()),
            unique(payload.clone(), &key),
            unique("skipped", &key),
            message("both", payload),
        ];
        session.batch(&format!("BEGIN; {}", insert(&rows))).await?;
        // Other writers commit rows with a larger `seq` in the meantime.
        pause(200).await;
        let commits = rand::random_ratio(9, 10);
        session.batch(if commits { "COMMIT" } else { "ROLLBACK" }).await?;
        committed.extend(commits.then_some(number));
        pause(800).await;
    }
    Ok(committed)
}

/// Checks that the jobs of each writer are exactly its committed transactions, in order.
fn check_jobs(payloads: &[Value], committed: &[Vec<u64>]) -> Result<()> {
    let mut jobs = vec![Vec::new(); committed.len()];
    for payload in payloads {
        let (writer, number): (usize, u64) =
            serde_json::from_value(payload.clone()).with_context(|| format!("the job {payload} exists"))?;
        jobs[writer].push(number);
    }
    for (writer, (jobs, committed)) in jobs.iter().zip(committed).enumerate() {
        ensure!(jobs == committed, "writer {writer} committed {committed:?}, but its jobs are {jobs:?}");
    }
    Ok(())
}
