//! Shows a long job that survives deployments. When its worker stops, the job returns to the queue without
//! using an attempt, and the next worker continues where the previous one stopped.
//!
//! `cargo run -p windlass-examples --example long_import`

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use windlass_examples::{Server, TIMEOUT, fresh_queue};
use windlass_worker::{Client, Job, JobCtx, RunningWorker, State, Verdict, Worker};

const ROWS: u32 = 1_000;

/// A stand-in for the application's database. It maps each imported row to the number of times it was
/// written.
#[derive(Clone, Default)]
struct Table(Arc<Mutex<BTreeMap<u32, u32>>>);

impl Table {
    fn write(&self, row: u32) {
        *self.0.lock().expect("no panic").entry(row).or_default() += 1;
    }

    fn next_row(&self) -> u32 {
        self.0.lock().expect("no panic").last_key_value().map_or(0, |(row, _)| row + 1)
    }
}

async fn import(rows: u32, State(table): State<Table>, job: JobCtx) -> Result<u32, Verdict> {
    // The handler restarts from the top, so skip the rows that an earlier run has written.
    for row in table.next_row()..rows {
        // It is safe to stop between two rows. `check` returns an error if the worker is stopping or the job
        // was cancelled, and the library then requeues or cancels the job.
        job.check()?;
        table.write(row);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(rows)
}

fn start_worker(
    server: &Server,
    queue: &str,
    table: &Table,
) -> Result<RunningWorker, windlass_worker::Error> {
    Worker::builder(server.address())
        .queues([queue])
        // Use a short deadline so that the import is interrupted. The default is 25 s.
        .stop_deadline(Duration::from_millis(50))
        .state(table.clone())
        .handle("import", import)
        .build()
        .start()
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let (server, queue, table) = (Server::start()?, fresh_queue("import"), Table::default());
    let client = Client::connect(server.address()).await?;
    let id = client.enqueue(Job::new("import", &ROWS)?.queue(&queue).max_attempts(2)).await?.id;

    for deployment in 1..=3 {
        let before = table.next_row();
        let worker = start_worker(&server, &queue, &table)?;
        let moves = async {
            while table.next_row() < before + 100 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, moves).await?;
        worker.stop().await?;
        println!("deployment {deployment}: {} of {ROWS} rows are imported", table.next_row());
    }

    let worker = start_worker(&server, &queue, &table)?;
    let rows: u32 = client.wait(id, TIMEOUT).await?;
    worker.stop().await?;
    println!("{rows} rows were imported in a single attempt");
    let written = table.0.lock().expect("no panic");
    assert_eq!(written.len(), ROWS as usize);
    assert!(written.values().all(|times| *times == 1), "a row was written twice");
    Ok(())
}
