//! Enqueues jobs with both versions: long-lived clients of this version, and one command-line call of the old
//! version per job.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use rand::RngExt as _;
use tokio::task::JoinHandle;
use windlass_tests::history::{Event, Kind, Recorder, Verb};
use windlass_tests::producer::Producer;
use windlass_tests::script::{KIND, Work};

use crate::QUEUES;
use crate::nodes::Version;

/// The pause between two jobs of a long-lived client.
const PACE: Duration = Duration::from_millis(10);

/// Tasks that enqueue until they are stopped.
pub(crate) struct Producers {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

/// Returns a random job. One in fifty runs for seconds, so that some jobs are always running when a node
/// stops.
fn work() -> Work {
    let mut rng = rand::rng();
    let ms =
        if rng.random_range(0..50) == 0 { rng.random_range(1_000..4_000) } else { rng.random_range(0..20) };
    Work::plain(QUEUES[rng.random_range(0..QUEUES.len())]).script(ms, "d")
}

impl Producers {
    /// Starts two loops that enqueue with the command line of version `old`: one with the addresses of all
    /// nodes, and one with only the first node's address.
    pub(crate) fn start_old(old: &Version, addresses: &[String], recorder: &Recorder) -> Result<Producers> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for (number, servers) in [addresses.join(","), addresses[0].clone()].into_iter().enumerate() {
            let recorder = recorder.named(&format!("old-client-{number}"))?;
            let (old, stop) = (old.clone(), Arc::clone(&stop));
            tasks.push(tokio::task::spawn_blocking(move || {
                while !stop.load(Ordering::Relaxed) {
                    enqueue(&old, &servers, &recorder);
                }
            }));
        }
        Ok(Producers { stop, tasks })
    }

    /// Adds clients of this version: two with the addresses of all nodes, and one for each node with only
    /// that node's address.
    pub(crate) async fn add_new(&mut self, addresses: &[String], recorder: &Recorder) -> Result<()> {
        let all = addresses.join(",");
        for (number, servers) in addresses.iter().chain([&all, &all]).enumerate() {
            let producer =
                Producer::connect(servers.clone(), recorder.named(&format!("new-client-{number}"))?).await?;
            let stop = Arc::clone(&self.stop);
            self.tasks.push(tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    // Ignore the result, because the producer records it in the history.
                    let _ = producer.enqueue(&work()).await;
                    tokio::time::sleep(PACE).await;
                }
            }));
        }
        Ok(())
    }

    /// Stops the producers after their requests in flight have completed.
    pub(crate) async fn stop(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await?;
        }
        Ok(())
    }
}

/// Enqueues one job with the command line and records it. If the command fails, the outcome is unknown.
fn enqueue(version: &Version, servers: &str, recorder: &Recorder) {
    let work = work();
    let op = recorder.next_op();
    let begun = recorder.event(Verb::Enqueue, Kind::Invoke).job(work.id);
    let (queue, max_attempts) = (Some(work.queue.clone()), Some(work.max_attempts));
    recorder.record(&Event { op: Some(op), queue, max_attempts, ..begun });
    let payload = serde_json::to_string(&work.script).expect("a script can be serialised");
    let mut command = Command::new(version.program("windlass"));
    command.args(["job", "enqueue", KIND, "--queue", &work.queue, "--id", &work.id.to_string()]);
    command.args(["--payload", &payload, "--server", servers]);
    let status = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
    let kind = if status.is_ok_and(|status| status.success()) { Kind::Ok } else { Kind::Info };
    recorder.record(&Event { op: Some(op), ..recorder.event(Verb::Enqueue, kind).job(work.id) });
}
