//! The shop's worker in Rust. `shop.py` describes the jobs and the ledger.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::time::Duration;

use anyhow::Result;
use windlass_worker::{Error, JobCtx, Worker};

fn record(job: &JobCtx, effect: &str) -> io::Result<()> {
    let ledger = std::env::var_os("SHOP_LEDGER").ok_or(io::ErrorKind::NotFound)?;
    let line = format!("{} {effect} {}\n", job.id(), std::process::id());
    OpenOptions::new().append(true).open(ledger)?.write_all(line.as_bytes())
}

async fn send(ms: u64, job: JobCtx) -> io::Result<()> {
    record(&job, "begin")?;
    tokio::time::sleep(Duration::from_millis(ms)).await;
    job.emit("sent");
    record(&job, "send")
}

async fn order(ms: u64, job: JobCtx) -> Result<(), Error> {
    for name in ["reserve", "charge", "ship"] {
        let work = async || {
            tokio::time::sleep(Duration::from_millis(ms / 3)).await;
            record(&job, name)
        };
        job.step(name, work).await?;
    }
    Ok(())
}

async fn block(ms: u64, job: JobCtx) -> io::Result<()> {
    std::thread::sleep(Duration::from_millis(ms));
    record(&job, "block")
}

async fn crash(ms: u64, job: JobCtx) -> io::Result<()> {
    tokio::time::sleep(Duration::from_millis(ms)).await;
    record(&job, "crash")?;
    std::process::abort()
}

// With one thread, `block` stops all handlers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let worker = Worker::from_env().queues(["rust"]).handle("send", send).handle("order", order);
    Ok(worker.handle("block", block).handle("crash", crash).build().run().await?)
}
