//! This module implements the benchmark's producers. Each producer has its own connection and waits for
//! durable confirmation.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use tokio::task::JoinSet;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobSpec, Payload, RunAt};
use windlass_protocol::requests::{ErrorCode, ops};
use windlass_protocol::time::Timestamp;
use windlass_worker::{Client, Error};

use super::scenario::{Meter, Scenario};
use windlass_cli::connect::translate;
use windlass_cli::error::CliError;
use windlass_cli::value;

/// The kind of all benchmark jobs.
pub(super) const KIND: &str = "bench_noop";
/// The largest latency that the histogram can record, in microseconds (ten minutes).
const LATENCY_US_MAX: u64 = 600_000_000;
/// Maximum payload bytes per request. Larger requests are not faster, and need more memory on both sides.
const REQUEST_BYTES: usize = 1024 * 1024;
/// How long a request is retried while the server is busy or its disk is full.
const RETRY_FOR: Duration = Duration::from_secs(60);
/// Delay in milliseconds before a refused request is retried, unless the server's error specifies a delay.
const BUSY_WAIT_MS: u64 = 100;

/// A histogram of latencies in microseconds, with three significant digits.
pub(super) type Latencies = Histogram<u64>;

/// Returns an empty histogram.
pub(super) fn latencies() -> Latencies {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the histogram bounds are valid")
}

/// Records a latency. Values above `LATENCY_US_MAX` are recorded as that maximum.
pub(super) fn record(histogram: &mut Latencies, latency: Duration) {
    let us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
    histogram.saturating_record(us.max(1));
}

/// The description of the load that the producers generate.
#[derive(Debug, Clone)]
pub(super) struct OfferedLoad {
    /// The target queues, used round-robin.
    pub(super) queues: Arc<[QueueName]>,
    /// Number of producers.
    pub(super) producers: u32,
    /// Requests in flight per producer.
    pub(super) in_flight: u32,
    /// Jobs per request.
    pub(super) batch: usize,
    /// Size of each payload in bytes.
    pub(super) payload_bytes: usize,
    /// Maximum total number of jobs.
    pub(super) jobs: u64,
    /// Time limit after which no new request is started; `None` for no limit.
    pub(super) seconds: Option<Duration>,
    /// Requests per second for all producers together; `None` for as fast as possible.
    pub(super) rate: Option<f64>,
    /// When the jobs become due, or `None` for jobs without a delay. Each job's due time is also written into
    /// its payload.
    pub(super) due: Option<ScheduledFor>,
    /// Number of job groups to spread the jobs over evenly, or 0 for jobs without a group. Consecutive jobs
    /// are assigned to the same group in blocks.
    pub(super) groups: u64,
}

/// The due times of delayed jobs.
#[derive(Debug, Clone, Copy)]
pub(super) struct ScheduledFor {
    pub(super) first: Timestamp,
    /// The due times are spread over this many milliseconds after `first`.
    pub(super) spread_ms: u64,
}

impl OfferedLoad {
    /// Returns a load with one job per request.
    pub(super) fn one_by_one(bench: &Scenario, producers: u32) -> OfferedLoad {
        let setting = &bench.setting;
        OfferedLoad {
            queues: [bench.queue.clone()].into(),
            producers,
            in_flight: 1,
            batch: 1,
            payload_bytes: setting.payload_bytes,
            jobs: bench.jobs,
            seconds: Some(setting.seconds),
            rate: None,
            due: None,
            groups: 0,
        }
    }

    /// Returns a load that sends large batches as fast as possible, with several requests in flight.
    pub(super) fn bulk(bench: &Scenario) -> OfferedLoad {
        let setting = &bench.setting;
        OfferedLoad {
            in_flight: setting.in_flight,
            seconds: None,
            ..OfferedLoad::one_by_one(bench, setting.producers)
        }
        .sized(setting.payload_bytes, setting.batch)
    }

    /// Sets the payload size and the batch size. The batch size is reduced if a request would exceed
    /// `REQUEST_BYTES`.
    pub(super) fn sized(mut self, payload_bytes: usize, batch: usize) -> OfferedLoad {
        self.payload_bytes = payload_bytes;
        self.batch = batch.min(REQUEST_BYTES / payload_bytes).max(1);
        self
    }

    /// Returns the number of producers as text, such as `1 producer` or `16 producers`.
    pub(super) fn producers_text(&self) -> String {
        let plural = if self.producers == 1 { "" } else { "s" };
        format!("{} producer{plural}", self.producers)
    }
}

/// The results that the producers measured in one phase.
pub(super) struct Offered {
    /// Number of confirmed jobs.
    pub(super) jobs: u64,
    /// The time from sending each request to receiving its confirmation.
    pub(super) latencies: Latencies,
}

/// Enqueues the jobs of `load`. Each payload contains the start time of its request, in microseconds since
/// `Scenario::origin`.
///
/// # Errors
/// Fails if a connection fails, or if the server keeps refusing a request for a minute.
pub(super) async fn offer(
    bench: &Scenario,
    load: &OfferedLoad,
    progress: &ProgressBar,
) -> Result<Offered, CliError> {
    let mut connections = Vec::new();
    for _ in 0..load.producers {
        connections.push(bench.connect().await?);
    }
    let next = Arc::new(AtomicU64::new(0));
    let begun = Instant::now();
    let mut lanes = JoinSet::new();
    for number in 0..load.producers * load.in_flight {
        let lane = RequestLoop {
            client: connections[(number / load.in_flight) as usize].clone(),
            server: bench.server().to_owned(),
            load: load.clone(),
            next: Arc::clone(&next),
            meter: bench.meter(),
            origin: bench.origin,
            begun,
            progress: progress.clone(),
            number,
        };
        lanes.spawn(lane.run());
    }
    let mut offered = Offered { jobs: 0, latencies: latencies() };
    while let Some(ended) = lanes.join_next().await {
        let (jobs, histogram) =
            ended.map_err(|e| CliError::failure(format!("bench: a producer failed: {e}")))??;
        offered.jobs += jobs;
        offered.latencies += &histogram;
    }
    Ok(offered)
}

/// A task that sends requests one at a time. Each producer runs `in_flight` of these tasks.
struct RequestLoop {
    client: Client,
    server: String,
    load: OfferedLoad,
    next: Arc<AtomicU64>,
    meter: Arc<Meter>,
    origin: Instant,
    begun: Instant,
    progress: ProgressBar,
    number: u32,
}

impl RequestLoop {
    async fn run(self) -> Result<(u64, Latencies), CliError> {
        let mut histogram = latencies();
        let mut jobs = 0;
        let mut requests = 0u32;
        while let Some((first, count)) = self.take() {
            self.pace(requests).await;
            let sent_at = Instant::now();
            self.enqueue(first, count, sent_at).await?;
            let latency = sent_at.elapsed();
            record(&mut histogram, latency);
            self.meter.note(latency);
            self.meter.enqueued.fetch_add(count, Ordering::Relaxed);
            self.progress.inc(count);
            jobs += count;
            requests += 1;
        }
        Ok((jobs, histogram))
    }

    /// Claims the jobs for the next request. Returns the index of the first job and the number of jobs, or
    /// `None` when the phase is over.
    fn take(&self) -> Option<(u64, u64)> {
        if self.load.seconds.is_some_and(|most| self.begun.elapsed() >= most) {
            return None;
        }
        let first = self.next.fetch_add(self.load.batch as u64, Ordering::Relaxed);
        (first < self.load.jobs).then(|| (first, (self.load.jobs - first).min(self.load.batch as u64)))
    }

    /// Waits until this task's next request is due. The tasks' schedules are offset from each other, so that
    /// the requests are spread evenly over time.
    async fn pace(&self, requests: u32) {
        let Some(rate) = self.load.rate else { return };
        let lanes = f64::from(self.load.producers * self.load.in_flight);
        let interval = Duration::from_secs_f64(lanes / rate);
        let shift = interval.mul_f64(f64::from(self.number) / lanes);
        let due = self.begun + shift + interval * requests;
        tokio::time::sleep_until(due.into()).await;
    }

    /// Sends one request, and retries it while the server is busy or its disk is full. This is safe because a
    /// refused request has no effect.
    async fn enqueue(&self, first: u64, count: u64, sent_at: Instant) -> Result<(), CliError> {
        let turn = (first / self.load.batch as u64) as usize % self.load.queues.len();
        loop {
            let queue = self.load.queues[turn].clone();
            let jobs = self.specs(first, count, sent_at);
            let error = match self.client.call(ops::Enqueue { queue, jobs }).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            match &error {
                Error::Server(e)
                    if matches!(e.code, ErrorCode::Busy | ErrorCode::StoreFull)
                        && sent_at.elapsed() < RETRY_FOR =>
                {
                    let wait = e.retry_after_ms.unwrap_or(BUSY_WAIT_MS);
                    tokio::time::sleep(Duration::from_millis(wait)).await;
                }
                _ => return Err(translate(&self.server, &error)),
            }
        }
    }

    /// Builds the no-op jobs of one request. They share a timestamp and a payload, so that producers need
    /// little CPU time.
    fn specs(&self, first: u64, count: u64, sent_at: Instant) -> Vec<JobSpec> {
        let now = value::now();
        let stamp = sent_at.duration_since(self.origin).as_micros();
        let shared = payload(u64::try_from(stamp).unwrap_or(u64::MAX), self.load.payload_bytes);
        (first..first + count)
            .map(|number| {
                let mut spec = match self.load.due {
                    None => JobSpec::new(KIND, shared.clone()),
                    Some(ScheduledFor { first, spread_ms }) => {
                        let due = first.plus_ms(number % spread_ms);
                        let mut spec = JobSpec::new(KIND, payload(due.0, self.load.payload_bytes));
                        spec.run_at = RunAt::At(due);
                        spec
                    }
                };
                spec.id = Some(JobId::v7(now, rand::random()));
                if let Some(each) = self.load.jobs.checked_div(self.load.groups) {
                    let together = each.clamp(1, self.load.batch as u64);
                    let group = format!("group-{}", number / together % self.load.groups);
                    spec.options_mut().set_group(Some(group));
                }
                spec
            })
            .collect()
    }
}

/// Returns a JSON string of `bytes` bytes that starts with `number`.
pub(super) fn payload(number: u64, bytes: usize) -> Payload {
    // Padding with `format!` writes one character at a time, which is slow enough to lower the measured
    // rates.
    let mut text = Vec::with_capacity(bytes);
    write!(text, "\"{number}").expect("writing to a Vec cannot fail");
    text.resize(text.len().max(bytes.saturating_sub(1)), b'_');
    text.push(b'"');
    Payload::json(text)
}

/// Returns the number at the start of a payload that was created by [`payload`].
pub(super) fn number_in(payload: &Payload) -> Option<u64> {
    let digits = payload.data.get(1..)?.iter().take_while(|byte| byte.is_ascii_digit());
    Some(digits.fold(0u64, |sum, digit| sum.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_payload_has_the_requested_size_and_starts_with_the_given_number() {
        let made = payload(1_234_567, 100);
        assert_eq!((made.data.len(), number_in(&made)), (100, Some(1_234_567)));
    }
}
