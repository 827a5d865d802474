//! Measures the delay and the rate of the relay. Set `WINDLASS_BINARY` to a release build.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use super::support::{Node, database, insert, job, message, session};

const DELAY_SAMPLES: usize = 200;
const BACKLOG_ROWS: u32 = 100_000;

#[tokio::test]
#[ignore = "a measurement"]
async fn manual_outbox_delay_and_rate() -> Result<()> {
    let Some(postgres) = database()? else { return Ok(()) };
    let node = Node::start(&["--outbox", &postgres.url()])?;
    let mut session = session(&postgres)?;
    let mut delays = Vec::new();
    for _ in 0..DELAY_SAMPLES {
        // Commit at a random moment of the poll interval.
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..100))).await;
        session.batch(&insert(&[job("delay", 0)])).await?;
        let committed = Instant::now();
        let fetched = node.api("POST", "/fetch", &json!({"queues": ["delay"], "lease_ms": 3_600_000}))?;
        delays.push(committed.elapsed());
        ensure!(fetched["jobs"][0].is_object(), "no job arrived: {fetched}");
    }
    delays.sort();
    let (median, p99) = (delays[DELAY_SAMPLES / 2], delays[DELAY_SAMPLES * 99 / 100]);
    println!("from the commit to the start of the job: median {median:.0?}, 99th percentile {p99:.0?}");

    node.subscribe("left", &["both"])?;
    node.subscribe("right", &["both"])?;
    let payload = "x".repeat(100);
    let mut relayed = DELAY_SAMPLES as u64;
    let backlogs =
        [("jobs", job("rate", &*payload)), ("messages for two queues", message("both", &*payload))];
    for (what, row) in backlogs {
        let rows = format!("SELECT '{row}' FROM generate_series(1, {BACKLOG_ROWS})");
        postgres.sql(&format!("INSERT INTO windlass_outbox (job) {rows}"))?;
        let committed = Instant::now();
        relayed += u64::from(BACKLOG_ROWS);
        node.wait_for_outbox("the backlog is relayed", |outbox| outbox["relayed_total"] == relayed);
        let rate = f64::from(BACKLOG_ROWS) / committed.elapsed().as_secs_f64();
        println!("a backlog of {BACKLOG_ROWS} {what}: {rate:.0} rows a second");
    }
    Ok(())
}
