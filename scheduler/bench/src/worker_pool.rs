//! This module runs the benchmark's workers, whose handlers do no work except counting.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::runtime::Handle;
use windlass_protocol::id::QueueName;
use windlass_worker::{Handler, JobCtx, Worker, WorkerBuilder};

use super::producers::{KIND, Latencies, latencies, number_in, record};
use super::scenario::Scenario;
use windlass_cli::connect::token_of_environment;
use windlass_cli::error::CliError;
use windlass_cli::runner::{self, RunningWorker};

/// A set of running workers.
pub(super) struct WorkerPool(Vec<RunningWorker>);

impl WorkerPool {
    /// Starts `workers` workers for the benchmark's queue, each with its own connection.
    ///
    /// # Errors
    /// Fails if a worker cannot be started.
    pub(super) fn start<M: 'static, H: Handler<M>>(
        bench: &Scenario,
        workers: u32,
        handler: &H,
    ) -> Result<WorkerPool, CliError> {
        let shares = vec![std::slice::from_ref(&bench.queue); workers as usize];
        WorkerPool::for_shares(bench, &shares, bench.setting.concurrency, handler)
    }

    /// Starts one worker for each list of queues in `shares`.
    ///
    /// # Errors
    /// Fails if a worker cannot be started.
    pub(super) fn for_shares<M: 'static, H: Handler<M>>(
        bench: &Scenario,
        shares: &[&[QueueName]],
        concurrency: u32,
        handler: &H,
    ) -> Result<WorkerPool, CliError> {
        let workers = shares.iter().map(|queues| {
            let worker = worker(bench, queues, concurrency).handle(KIND, handler.clone());
            runner::start(bench.server(), worker.build())
        });
        workers.collect::<Result<_, _>>().map(WorkerPool)
    }

    /// Stops all workers gracefully. Returns once the server has confirmed the completion of every job.
    ///
    /// # Errors
    /// Returns the error of the first worker that fails to stop.
    pub(super) async fn stop(self) -> Result<(), CliError> {
        for worker in self.0 {
            worker.stop().await?;
        }
        Ok(())
    }
}

/// Returns a builder for a benchmark worker. The caller adds the handler.
pub(super) fn worker(bench: &Scenario, queues: &[QueueName], concurrency: u32) -> WorkerBuilder {
    let mut builder = Worker::builder(bench.server());
    if let Some(token) = token_of_environment() {
        builder = builder.token(token);
    }
    if concurrency == 1 {
        // Run the worker's connection on the current runtime, as the load generator for other queue systems
        // (`bench/loadgen`) does. With a thread per connection, every job would wake three threads.
        builder = builder.connect_on(Handle::current());
    }
    builder = builder.concurrency(concurrency).prefetch(bench.setting.prefetch);
    builder.name("bench").queues(queues.iter().map(QueueName::as_str))
}

/// Returns a handler that only counts its calls.
pub(super) fn counting(
    bench: &Scenario,
) -> impl Fn(JobCtx) -> std::future::Ready<()> + Clone + Send + Sync + use<> {
    let meter = bench.meter();
    move |_job| {
        meter.count_run();
        std::future::ready(())
    }
}

/// The latencies from the enqueue request to the start of the handler. Only the phases that measure latency
/// record them, because recording takes a lock for every job.
#[derive(Clone)]
pub(super) struct StartLatencies(Arc<Mutex<Latencies>>);

impl StartLatencies {
    /// Creates an empty histogram.
    pub(super) fn new() -> StartLatencies {
        StartLatencies(Arc::new(Mutex::new(latencies())))
    }

    /// Records a latency.
    pub(super) fn record(&self, latency: std::time::Duration) {
        record(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner), latency);
    }

    /// Returns a copy of all recorded latencies.
    pub(super) fn take(&self) -> Latencies {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Returns a handler that counts its calls, and records the time from the enqueue request to the start of the
/// handler.
pub(super) fn timing(
    bench: &Scenario,
    starts: &StartLatencies,
) -> impl Fn(JobCtx) -> std::future::Ready<()> + Clone + Send + Sync + use<> {
    let (meter, starts, origin) = (bench.meter(), starts.clone(), bench.origin);
    move |job| {
        if let Some(us) = number_in(job.payload()) {
            let latency = origin.elapsed().saturating_sub(std::time::Duration::from_micros(us));
            starts.record(latency);
            meter.note(latency);
        }
        meter.count_run();
        std::future::ready(())
    }
}
