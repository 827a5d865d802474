//! Goal: the job of an unreachable worker is reassigned within seconds, a worker that loses only its gossip
//! keeps its job, and both recover by themselves. Method: the server and a worker run in separate network
//! namespaces, with firewall rules between them. A second worker runs next to the server. The jobs are shell
//! commands that log their start and end to a file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use windlass_core::id::JobId;
use windlass_core::job::JobState;
use windlass_tests::namespace::{Side, Wire};
use windlass_tests::process::{Process, Server, Setting};
use windlass_tests::wait::until;
use windlass_worker::{Client, Job};

use crate::machine::repeat;

/// The guaranteed time within which the job of a lost worker is reassigned.
const REASSIGNED_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for automatic recovery.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A job duration in seconds that exceeds the default lease of 8 s.
const LONGER_THAN_A_LEASE: f64 = 10.0;

/// Two simulated machines. The server and a local worker run on the "near" machine, and a remote worker on
/// the "far" machine.
struct Fixture {
    wire: Wire,
    server: Server,
    client: Client,
    notes: PathBuf,
    _dir: TempDir,
}

impl Fixture {
    async fn set(wire: Wire, listen_everywhere: bool) -> Result<Fixture> {
        let dir = tempfile::tempdir()?;
        let near = Wire::address(Side::Near);
        let host = if listen_everywhere { "0.0.0.0".parse()? } else { near };
        let setting = Setting { host: Some(host), ..Setting::default() };
        let mut server = Server::start_in(setting, &dir.path().join("data"), &["--insecure-bind"])?;
        // Use the address that both workers and this client can reach.
        server.native.set_ip(near);
        server.http.set_ip(near);
        let client = Client::connect(server.address()).await?;
        Ok(Fixture { wire, server, client, notes: dir.path().join("notes"), _dir: dir })
    }

    /// Starts a worker on each machine, and a job on the worker that is remote from the server.
    async fn with_a_job_on_the_far_side(wire: Wire) -> Result<(Fixture, JobId, [Process; 2])> {
        let fixture = Fixture::set(wire, false).await?;
        let far = fixture.worker(Side::Far, "far")?;
        fixture.workers(1, "alive").await?;
        let job = fixture.job(3.0).await?;
        fixture.begun(1, TIMEOUT).await?;
        let near = fixture.worker(Side::Near, "near")?;
        fixture.workers(2, "alive").await?;
        Ok((fixture, job, [far, near]))
    }

    fn worker(&self, side: Side, name: &str) -> Result<Process> {
        let address = self.server.address();
        let args = ["worker", "run", "--shell", "--server", &address, "--concurrency", "1", "--name", name];
        Ok(self.wire.on(side, || Process::start(&args))?.0)
    }

    /// Enqueues a job that logs its start and end, each with the attempt number.
    async fn job(&self, seconds: f64) -> Result<JobId> {
        let notes = self.notes.display();
        let command = format!(
            "echo begin $WINDLASS_ATTEMPT >> '{notes}'; sleep {seconds}; echo end $WINDLASS_ATTEMPT >> '{notes}'"
        );
        Ok(self.client.enqueue(Job::new("shell", &command)?.redeliver(false)).await?.id)
    }

    async fn begun(&self, count: usize, limit: Duration) -> Result<Duration> {
        until("a worker starts the job", limit, async || noted(&self.notes, "begin") >= count).await
    }

    /// Waits until exactly `count` workers are connected with the gossip status `gossip`. An empty string
    /// matches any status.
    async fn workers(&self, count: usize, gossip: &str) -> Result<Duration> {
        let there = async || {
            let Ok(workers) = self.client.list_workers().await else { return false };
            let well = |worker: &&windlass_core::requests::WorkerView| {
                worker.status == "connected" && (gossip.is_empty() || worker.gossip == gossip)
            };
            workers.iter().filter(well).count() == count
        };
        until(&format!("{count} workers are connected {gossip}"), TIMEOUT, there).await
    }

    async fn succeeded(&self, id: JobId) -> Result<()> {
        let view = self.client.wait_end(id, TIMEOUT).await?;
        ensure!(view.state == JobState::Succeeded, "the job is {}: {}", view.state, view.reason);
        Ok(())
    }
}

fn noted(notes: &Path, word: &str) -> usize {
    let text = std::fs::read_to_string(notes).unwrap_or_default();
    text.lines().filter(|line| line.split(' ').next() == Some(word)).count()
}

/// Runs `trial` on a thread in the server's network namespace, so that the clients and processes that it
/// creates are in that namespace too.
fn near(trial: impl AsyncFnOnce(Wire) -> Result<()> + Send) -> Result<()> {
    let wire = Wire::create()?;
    std::thread::scope(|scope| {
        let there = scope.spawn(|| {
            wire.enter(Side::Near)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let result = runtime.block_on(trial(wire));
            runtime.shutdown_timeout(Duration::from_secs(2));
            result
        });
        there.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Cuts the network while the remote worker runs a job. The local worker must take over in time, the remote
/// worker's late report must have no effect, and the remote worker must reconnect when the network is
/// restored.
async fn cut_off(
    wire: Wire,
    what: &str,
    cut: impl Fn(&Wire) -> Result<()>,
    heal: impl Fn(&Wire) -> Result<()>,
) -> Result<()> {
    let (mut fixture, job, _workers) = Fixture::with_a_job_on_the_far_side(wire).await?;
    cut(&fixture.wire)?;
    let took = fixture.begun(2, REASSIGNED_WITHIN).await?;
    fixture.succeeded(job).await?;
    heal(&fixture.wire)?;
    let back = fixture.workers(2, "alive").await?;
    // Give the disconnected worker time to send its late report.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let view = fixture.client.status(job).await?.context("the job is unknown")?;
    ensure!(
        view.attempt == 2 && view.state == JobState::Succeeded,
        "the late report changed the job: {view:?}"
    );
    ensure!(noted(&fixture.notes, "begin") == 2, "the job ran a third time");
    println!(
        "{what}: the job was reassigned after {took:?}; both workers were back {back:?} after the fault"
    );
    fixture.server.stop()
}

#[test]
#[ignore = "long"]
fn job_is_reassigned_after_a_network_partition() -> Result<()> {
    repeat(|| {
        near(async |wire| {
            let cut = |wire: &Wire| wire.drop_in("").and_then(|()| wire.drop_out(""));
            cut_off(wire, "full partition", cut, Wire::heal).await
        })
    })
}

#[test]
#[ignore = "long"]
fn job_is_reassigned_if_packets_from_the_worker_are_dropped() -> Result<()> {
    repeat(|| {
        near(async |wire| {
            cut_off(wire, "packets from the worker dropped", |wire| wire.drop_in(""), Wire::heal).await
        })
    })
}

#[test]
#[ignore = "long"]
fn job_is_reassigned_if_the_link_goes_down() -> Result<()> {
    repeat(|| {
        near(async |wire| cut_off(wire, "link down", |wire| wire.link(false), |wire| wire.link(true)).await)
    })
}

/// Blocks only the packets from the server to the worker. The job may or may not be reassigned, but it must
/// succeed and run at most twice.
async fn cut_towards_worker(
    wire: Wire,
    what: &str,
    cut: impl Fn(&Wire) -> Result<()>,
    heal: impl Fn(&Wire) -> Result<()>,
) -> Result<()> {
    let (mut fixture, job, _workers) = Fixture::with_a_job_on_the_far_side(wire).await?;
    cut(&fixture.wire)?;
    fixture.succeeded(job).await?;
    heal(&fixture.wire)?;
    let back = fixture.workers(2, "alive").await?;
    let begun = noted(&fixture.notes, "begin");
    ensure!(begun <= 2, "the job ran {begun} times");
    println!("{what}: the job ran {begun} times; both workers were back {back:?} after the fault");
    fixture.server.stop()
}

#[test]
#[ignore = "long"]
fn job_finishes_if_packets_to_the_worker_are_dropped() -> Result<()> {
    repeat(|| {
        near(async |wire| {
            cut_towards_worker(wire, "packets to the worker dropped", |wire| wire.drop_out(""), Wire::heal)
                .await
        })
    })
}

/// Unlike dropped packets, a blackhole route gives the sender an immediate error, so every send to the worker
/// fails, including gossip.
#[test]
#[ignore = "long"]
fn job_finishes_despite_a_blackhole_route_to_the_worker() -> Result<()> {
    repeat(|| {
        near(async |wire| {
            cut_towards_worker(wire, "blackhole", |wire| wire.blackhole(true), |wire| wire.blackhole(false))
                .await
        })
    })
}

/// Blocks only the gossip of a live worker. The worker must keep its job for longer than a lease, and its
/// gossip must recover afterwards.
async fn without_gossip(
    wire: Wire,
    what: &str,
    everywhere: bool,
    cut: impl Fn(&Wire) -> Result<()>,
) -> Result<()> {
    let mut fixture = Fixture::set(wire, everywhere).await?;
    let _far = fixture.worker(Side::Far, "far")?;
    fixture.workers(1, "alive").await?;
    let job = fixture.job(LONGER_THAN_A_LEASE).await?;
    fixture.begun(1, TIMEOUT).await?;
    let _near = fixture.worker(Side::Near, "near")?;
    fixture.workers(2, "alive").await?;
    cut(&fixture.wire)?;
    fixture.workers(1, "dead").await?;
    fixture.succeeded(job).await?;
    ensure!(noted(&fixture.notes, "begin") == 1, "a live worker lost its job because its gossip was cut");
    fixture.wire.heal()?;
    let back = fixture.workers(2, "alive").await?;
    println!("{what}: nothing ran twice; gossip was back {back:?} after the fault");
    fixture.server.stop()
}

#[test]
#[ignore = "long"]
fn worker_keeps_its_job_if_only_its_gossip_is_blocked() -> Result<()> {
    repeat(|| {
        near(async |wire| {
            let cut = |wire: &Wire| {
                wire.drop_in("meta l4proto udp").and_then(|()| wire.drop_out("meta l4proto udp"))
            };
            without_gossip(wire, "UDP dropped", false, cut).await
        })
    })
}

/// The firewall rejects gossip packets with an error instead of dropping them. This test also checks that
/// workers can gossip with a server that listens on 0.0.0.0.
#[test]
#[ignore = "long"]
fn worker_keeps_its_job_if_gossip_packets_are_rejected() -> Result<()> {
    repeat(|| {
        near(async |wire| {
            let cut = |wire: &Wire| wire.reject("meta l4proto udp");
            without_gossip(wire, "UDP rejected, server on 0.0.0.0", true, cut).await
        })
    })
}

/// 30% of the packets are lost in each direction, which must only slow the jobs down.
#[test]
fn jobs_succeed_despite_packet_loss() -> Result<()> {
    repeat(|| {
        near(async |wire| {
            let mut fixture = Fixture::set(wire, false).await?;
            let _far = fixture.worker(Side::Far, "far")?;
            fixture.workers(1, "alive").await?;
            let third = "numgen random mod 100 < 30";
            fixture.wire.drop_in(third)?;
            fixture.wire.drop_out(third)?;
            let mut jobs = Vec::new();
            for _ in 0..20 {
                jobs.push(fixture.job(0.0).await?);
            }
            for job in &jobs {
                fixture.succeeded(*job).await?;
            }
            let begun = noted(&fixture.notes, "begin");
            fixture.wire.heal()?;
            fixture.workers(1, "alive").await?;
            println!("30 % loss: {} jobs, {} repeated runs", jobs.len(), begun - jobs.len());
            fixture.server.stop()
        })
    })
}

/// Large jobs saturate a slow link for longer than a lease. Heartbeats share the link, and the worker must
/// keep its leases.
#[test]
#[ignore = "long"]
fn worker_keeps_its_leases_on_a_slow_network_link() -> Result<()> {
    repeat(|| {
        near(async |wire| {
            let mut fixture = Fixture::set(wire, false).await?;
            fixture.wire.slow("1mbit")?;
            let far = fixture.worker(Side::Far, "far")?;
            fixture.workers(1, "").await?;
            // The jobs total 1.2 MB, which takes about ten seconds on this link.
            let notes = fixture.notes.display().to_string();
            let padding = "x".repeat(120_000);
            let mut jobs = Vec::new();
            for _ in 0..10 {
                let command = serde_json::json!({
                    "command": format!("echo begin $WINDLASS_ATTEMPT >> '{notes}'"),
                    "env": { "PADDING": padding },
                });
                jobs.push(fixture.client.enqueue(Job::new("shell", &command)?).await?.id);
            }
            for job in &jobs {
                fixture.succeeded(*job).await?;
            }
            let begun = noted(&fixture.notes, "begin");
            ensure!(begun == jobs.len(), "{begun} runs of {} jobs", jobs.len());
            println!("1 Mbit/s: {} large jobs, none ran twice", jobs.len());
            drop(far);
            fixture.server.stop()
        })
    })
}
