//! This module enqueues and runs jobs in several namespaces, as fast as the cluster allows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use windlass_protocol::limits;
use windlass_worker::{Client, Job, JobCtx, Worker};

use crate::BenchArgs;
use crate::producers::{KIND, payload};
use windlass_cli::connect::{token_of_environment, translate};
use windlass_cli::error::CliError;
use windlass_cli::runner::{self, RunningWorker};

const QUEUE: &str = "bench";
/// How long the remaining jobs may take after the producers have been told to stop.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);

/// Running producers and workers.
#[derive(Default)]
pub(super) struct Load {
    runs: Arc<AtomicU64>,
    stop: CancellationToken,
    producers: JoinSet<Result<(), CliError>>,
    workers: Vec<RunningWorker>,
    /// For each application, its permits for unfinished jobs and their total number.
    windows: Vec<(Arc<Semaphore>, u32)>,
}

impl Load {
    /// Starts one application for each namespace, or with `--spread` one for all of them. Each namespace gets
    /// the same load either way.
    pub(super) async fn start(
        args: &BenchArgs,
        server: &str,
        namespaces: &[String],
        in_batches: bool,
    ) -> Result<Load, CliError> {
        let mut load = Load::default();
        for namespaces in namespaces.chunks(if args.cluster.spread { namespaces.len() } else { 1 }) {
            load.add_application(args, server, namespaces, in_batches).await?;
        }
        Ok(load)
    }

    async fn add_application(
        &mut self,
        args: &BenchArgs,
        server: &str,
        namespaces: &[String],
        in_batches: bool,
    ) -> Result<(), CliError> {
        let share = namespaces.len() as u32;
        let (connections, tasks, batch) = if in_batches {
            (1, args.in_flight, args.batch as u32 * share)
        } else {
            (args.producers, share, 1)
        };
        let concurrency = (args.concurrency * share).min(limits::WORKER_SLOTS_MAX);
        // Without a limit, the producers would build a backlog and take the workers' share of the CPU.
        let permits = 2 * (connections * tasks * batch + concurrency);
        let window = Arc::new(Semaphore::new(permits as usize));
        self.windows.push((Arc::clone(&window), permits));
        let (runs, freed) = (Arc::clone(&self.runs), Arc::clone(&window));
        let handler = move |_job: JobCtx| {
            runs.fetch_add(1, Ordering::Relaxed);
            freed.add_permits(1);
            std::future::ready(())
        };
        let token = token_of_environment();
        let mut worker = Worker::builder(server).spread(namespaces).queues([QUEUE]).concurrency(concurrency);
        if let Some(token) = &token {
            worker = worker.token(token);
        }
        self.workers.push(runner::start(server, worker.handle(KIND, handler).build())?);
        let job = Job::raw(KIND, payload(0, args.payload_bytes)).queue(QUEUE);
        for _ in 0..connections {
            let mut client = Client::builder(server).spread(namespaces);
            if let Some(token) = &token {
                client = client.token(token);
            }
            let client = client.connect().await.map_err(|error| translate(server, &error))?;
            for _ in 0..tasks {
                let (client, job, window) = (client.clone(), job.clone(), Arc::clone(&window));
                self.producers.spawn(produce(client, job, batch, window, self.stop.clone()));
            }
        }
        Ok(())
    }

    /// Returns the number of jobs that have run.
    pub(super) fn runs(&self) -> u64 {
        self.runs.load(Ordering::Relaxed)
    }

    /// Stops the producers, waits until all jobs have run, and stops the workers.
    ///
    /// # Errors
    /// Fails if a job was refused or did not run.
    pub(super) async fn finish(mut self) -> Result<(), CliError> {
        self.stop.cancel();
        let finished = async {
            while let Some(ended) = self.producers.join_next().await {
                ended.map_err(|error| CliError::failure(format!("bench: a producer failed: {error}")))??;
            }
            for (window, permits) in &self.windows {
                drop(window.acquire_many(*permits).await);
            }
            Ok(())
        };
        let late = |_| Err(CliError::failure("bench nodes: some jobs have not run after two minutes"));
        tokio::time::timeout(FINISH_TIMEOUT, finished).await.unwrap_or_else(late)?;
        for worker in self.workers {
            worker.stop().await?;
        }
        Ok(())
    }
}

async fn produce(
    client: Client,
    job: Job,
    batch: u32,
    window: Arc<Semaphore>,
    stop: CancellationToken,
) -> Result<(), CliError> {
    let failed = |error: &dyn std::fmt::Display| CliError::failure(format!("bench: {error}"));
    while !stop.is_cancelled() {
        window.acquire_many(batch).await.map_err(|error| failed(&error))?.forget();
        if batch == 1 {
            client.enqueue(job.clone()).await.map_err(|error| failed(&error))?;
        } else {
            client.enqueue_many(vec![job.clone(); batch as usize]).await.map_err(|error| failed(&error))?;
        }
    }
    Ok(())
}
