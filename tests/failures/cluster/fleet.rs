//! Starts several node processes that share a database, and generates load on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;
use windlass_core::id::QueueName;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{JobQuery, ops};
use windlass_core::schedule::{CatchUp, HEADER_NOMINAL, ScheduleOptions, ScheduleSpec, When};
use windlass_tests::http;
use windlass_tests::ledger::Ledger;
use windlass_tests::postgres::Postgres;
use windlass_tests::process::Server;
use windlass_tests::wait::until;
use windlass_worker::{Client, Job, JobCtx, RawPayload, State, Worker};

/// Nodes that share a database.
pub(crate) struct Fleet {
    pub(crate) postgres: Postgres,
    pub(crate) nodes: BTreeMap<String, Server>,
    _dir: TempDir,
}

impl Fleet {
    /// Starts nodes with these names one after the other. Each uses the first node as its gossip seed, unless
    /// `without_seed` is set.
    pub(crate) fn start(names: &[&str], without_seed: bool) -> Result<Option<Fleet>> {
        Fleet::start_with(names, without_seed, &[])
    }

    /// Like [`Fleet::start`], with additional flags for each node.
    pub(crate) fn start_with(names: &[&str], without_seed: bool, flags: &[String]) -> Result<Option<Fleet>> {
        let Some(postgres) = Postgres::start()? else { return Ok(None) };
        let url = postgres.url();
        Ok(Some(Fleet::over(postgres, &url, names, without_seed, flags)?))
    }

    /// Like [`Fleet::start_with`], with an existing database.
    pub(crate) fn over(
        postgres: Postgres,
        url: &str,
        names: &[&str],
        without_seed: bool,
        flags: &[String],
    ) -> Result<Fleet> {
        let dir = tempfile::tempdir()?;
        let mut nodes: BTreeMap<String, Server> = BTreeMap::new();
        let mut seed = "none".to_owned();
        for name in names {
            let mut args = vec!["--store", url, "--name", name, "--seed", &seed];
            // Extend the grace period, because on a busy machine a worker may need more than the default
            // three seconds to reconnect.
            if !flags.iter().any(|flag| flag == "--grace") {
                args.extend(["--grace", "10s"]);
            }
            args.extend(flags.iter().map(String::as_str));
            let server = Server::start(dir.path(), &args)?;
            if !without_seed && seed == "none" {
                seed = server.gossip.context("the node has no gossip address")?.to_string();
            }
            nodes.insert((*name).to_owned(), server);
        }
        Ok(Fleet { postgres, nodes, _dir: dir })
    }

    /// Returns the owner and the epoch from the leader row.
    pub(crate) fn owner(&self) -> Result<(String, u64)> {
        let row = self.postgres.sql("SELECT coalesce(owner, ''), epoch FROM windlass.shard WHERE id = 0")?;
        let (owner, epoch) = row.split_once('|').context("expected two columns")?;
        Ok((owner.to_owned(), epoch.parse()?))
    }

    pub(crate) fn node(&mut self, name: &str) -> &mut Server {
        self.nodes.get_mut(name).expect("the fleet has a node with this name")
    }

    /// Returns the address of each node's native protocol port.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.values().map(Server::address).collect()
    }

    /// Waits until a node other than `previous` owns the shard.
    pub(crate) async fn wait_for_new_owner(&self, previous: &str, limit: Duration) -> Result<(String, u64)> {
        let end = Instant::now() + limit;
        loop {
            let (owner, epoch) = self.owner()?;
            if !owner.is_empty() && owner != previous {
                return Ok((owner, epoch));
            }
            if Instant::now() > end {
                bail!("no node took over from {previous:?} within {limit:?}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Sends a GET request to a node, and returns the status and body.
    pub(crate) fn get(&self, name: &str, path: &str) -> Result<(u16, String)> {
        http::get(self.nodes[name].http, path)
    }
}

/// Creates a schedule that fires every second. No worker runs its jobs, so they stay in the queue and can be
/// counted.
pub(crate) async fn schedule_every_second(client: &Client) -> Result<()> {
    let spec = ScheduleSpec {
        name: "often".to_owned(),
        when: When::EveryMs(1_000),
        zone: "UTC".to_owned(),
        catch_up: CatchUp::Latest,
        queue: QueueName::new("ticks").expect("a name"),
        job: JobSpec::new("tick", Payload::json("null")),
        options: ScheduleOptions::default(),
    };
    client.call(ops::PutSchedule { spec }).await?;
    Ok(())
}

/// Returns three counts for the schedule that [`schedule_every_second`] creates: firings, duplicate firings,
/// and scheduled times that were neither fired nor skipped.
pub(crate) async fn firings(client: &Client) -> Result<(usize, usize, usize)> {
    let (mut times, mut count, mut cursor) = (BTreeSet::new(), 0, None);
    loop {
        let query = JobQuery { cursor, limit: Some(100), ..JobQuery::default() };
        let page = client.call(ops::SearchJobs::from(query)).await?;
        for job in page.jobs {
            let header = job.meta.headers.iter().find(|(name, _)| name == HEADER_NOMINAL);
            let nominal: u64 = header.context("the job has no header with its scheduled time")?.1.parse()?;
            times.insert(nominal);
            count += 1;
        }
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    let (first, last) = (times.first().context("the schedule never fired")?, times.last().context("none")?);
    let expected = (last - first) / 1_000 + 1;
    let view = client.call(ops::GetSchedule { name: "often".to_owned() }).await?;
    let missing = expected.saturating_sub(view.fired_total + view.skipped_total);
    Ok((count, count - times.len(), usize::try_from(missing)?))
}

async fn record(_payload: RawPayload, job: JobCtx, State(load): State<Arc<Load>>) {
    load.ledger.ran(job.id());
    if load.ledger.runs_of(&job.id()) > 1 {
        // Print the details of a repeated run, which show whether the job was redelivered or enqueued twice.
        let (id, attempt, token, at) = (job.id(), job.attempt(), job.token(), job.enqueued_at());
        println!("{id} ran again: attempt {attempt}, {token:?}, enqueued at {at:?}");
    }
    load.ledger.ended(job.id());
    load.ran_at.store(load.since(), Ordering::Relaxed);
    load.longest_run.note(load.since());
}

/// Tracks the longest gap between two events, in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Gap {
    last: AtomicU64,
    longest: AtomicU64,
}

impl Gap {
    fn note(&self, now: u64) {
        let last = self.last.swap(now, Ordering::Relaxed);
        if last > 0 {
            self.longest.fetch_max(now.saturating_sub(last), Ordering::Relaxed);
        }
    }

    /// Returns the longest gap in milliseconds, and resets it.
    pub(crate) fn take(&self) -> u64 {
        self.longest.swap(0, Ordering::Relaxed)
    }
}

/// State and measurements shared by the producers and workers of a test.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) ledger: Ledger,
    started: Instant,
    ran_at: AtomicU64,
    pub(crate) longest_enqueue: Gap,
    pub(crate) longest_run: Gap,
    stop: AtomicBool,
}

impl Load {
    fn since(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// The running producer and worker tasks.
pub(crate) struct Running {
    pub(crate) load: Arc<Load>,
    producers: Vec<tokio::task::JoinHandle<()>>,
    workers: Vec<tokio::task::JoinHandle<Result<(), windlass_worker::Error>>>,
    quit: tokio_util::sync::CancellationToken,
}

/// Starts producers and workers, and assigns the addresses to them round-robin.
pub(crate) async fn load(addresses: &[String], producers: usize, workers: usize) -> Result<Running> {
    spread_load(addresses, &[], producers, workers).await
}

/// Like [`load`], for an application that is spread over `namespaces`, unless there are none.
pub(crate) async fn spread_load(
    addresses: &[String],
    namespaces: &[&str],
    producers: usize,
    workers: usize,
) -> Result<Running> {
    let load = Arc::new(Load {
        ledger: Ledger::default(),
        started: Instant::now(),
        ran_at: AtomicU64::default(),
        longest_enqueue: Gap::default(),
        longest_run: Gap::default(),
        stop: AtomicBool::default(),
    });
    let quit = tokio_util::sync::CancellationToken::new();
    let mut running = Running { load: load.clone(), producers: Vec::new(), workers: Vec::new(), quit };
    for at in 0..workers {
        let quit = running.quit.clone();
        let mut worker = Worker::builder(addresses[at % addresses.len()].clone());
        if !namespaces.is_empty() {
            worker = worker.spread(namespaces.iter().copied());
        }
        let worker =
            worker.queues(["default"]).concurrency(32).state(load.clone()).handle("record", record).build();
        running.workers.push(tokio::spawn(worker.run_until(async move { quit.cancelled().await })));
    }
    for at in 0..producers {
        let mut client = Client::builder(addresses[at % addresses.len()].clone());
        if !namespaces.is_empty() {
            client = client.spread(namespaces.iter().copied());
        }
        let client = client.connect().await?;
        running.producers.push(tokio::spawn(produce(client, load.clone())));
    }
    Ok(running)
}

async fn produce(client: Client, load: Arc<Load>) {
    while !load.stop.load(Ordering::Relaxed) {
        let job = Job::new("record", &"x".repeat(100)).expect("a string is JSON");
        // A failed enqueue is not confirmed, so the job is not required to run.
        if let Ok(enqueued) = client.enqueue(job).await {
            load.ledger.confirmed(enqueued.id);
            load.longest_enqueue.note(load.since());
        } else {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Running {
    /// Waits until 50 further jobs have been confirmed and run.
    pub(crate) async fn progress(&self, after: &str, limit: Duration) -> Result<()> {
        let (confirmed, ran, _) = self.load.ledger.counts();
        let has_progressed = async || {
            let now = self.load.ledger.counts();
            now.0 > confirmed + 50 && now.1 > ran + 50
        };
        until(&format!("more jobs after {after}"), limit, has_progressed).await.map(drop)
    }

    /// Stops the producers, waits until every confirmed job has run, and stops the workers. Returns three
    /// counts: confirmed jobs, jobs that ran, and repeated runs.
    pub(crate) async fn settle(self, limit: Duration) -> Result<(usize, usize, u32)> {
        self.load.stop.store(true, Ordering::Relaxed);
        for producer in self.producers {
            producer.await?;
        }
        self.load.ledger.settled(limit).await?;
        self.quit.cancel();
        for worker in self.workers {
            worker.await??;
        }
        Ok(self.load.ledger.counts())
    }
}
