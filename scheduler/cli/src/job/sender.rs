//! This module sends the jobs of a file. It groups them by queue, keeps a few requests in flight, and
//! tracks which lines are confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobSpec, JobState};
use windlass_protocol::requests::{Enqueued, ErrorCode, ops};

use super::enqueue::Summary;
use crate::connect::{QUEUE_FULL, Server};
use crate::error::CliError;
use crate::output;

/// Maximum number of jobs per request.
const CHUNK_JOBS: usize = 1_000;
/// A request is sent once its jobs reach this size in bytes, so that it stays far below the protocol's frame
/// size limit.
const CHUNK_BYTES: usize = 1024 * 1024;
/// Maximum number of requests in flight. Each queue has at most one, so that its jobs keep their order.
const IN_FLIGHT_MAX: usize = 8;
/// Maximum number of queues that have a partly filled request.
const OPEN_QUEUES_MAX: usize = 64;
/// Maximum number of line ranges that an error message lists.
const RANGES_MAX: usize = 20;

/// A partly filled request that has not been sent yet.
#[derive(Default)]
struct PendingRequest {
    jobs: Vec<JobSpec>,
    marks: Vec<LineInfo>,
    bytes: usize,
}

/// The data that is kept about a job until the response to its request arrives.
struct LineInfo {
    /// The job's line number in the file.
    line: u64,
    /// The id that was generated for the job; `None` if the file specified one.
    generated: Option<JobId>,
}

/// The result of a request, with the line numbers of its jobs.
struct Completed {
    queue: QueueName,
    /// The responses for the first jobs. Without an error, there is one for each job.
    confirmed: Vec<Enqueued>,
    error: Option<CliError>,
    marks: Vec<LineInfo>,
}

/// Returns whether an error may concern only some jobs of a request, and the others would be accepted.
fn concerns_some_jobs(error: &CliError) -> bool {
    [QUEUE_FULL, ErrorCode::TooLarge.name(), ErrorCode::Conflict.name()].contains(&error.code)
}

/// Enqueues jobs in order, and returns the responses for those before the first error. A refused request is
/// repeated in smaller parts, so that a queue is filled to its length limit and an error concerns one job.
pub(super) async fn enqueue_in_parts(
    server: &Server,
    queue: &QueueName,
    mut jobs: &[JobSpec],
) -> (Vec<Enqueued>, Option<CliError>) {
    let (mut confirmed, mut part) = (Vec::new(), jobs.len());
    while !jobs.is_empty() {
        part = part.min(jobs.len());
        let request = ops::Enqueue { queue: queue.clone(), jobs: jobs[..part].to_vec() };
        match server.call(request).await {
            Ok(entries) => {
                confirmed.extend(entries.into_iter().map(Enqueued::from));
                jobs = &jobs[part..];
            }
            Err(error) if part > 1 && concerns_some_jobs(&error) => part /= 2,
            Err(error) => return (confirmed, Some(error)),
        }
    }
    (confirmed, None)
}

/// Groups jobs by queue and keeps a few requests in flight.
pub(super) struct Sender {
    server: Server,
    open: BTreeMap<QueueName, PendingRequest>,
    in_flight: FuturesUnordered<Pin<Box<dyn Future<Output = Completed>>>>,
    /// The queues that have a request in flight.
    busy: BTreeSet<QueueName>,
    /// The numbers of jobs that the server has confirmed as enqueued or as duplicates.
    pub(super) summary: Summary,
    /// Whether any request has been sent.
    pub(super) has_begun: bool,
    /// The error of the first failed request. No further requests are sent once this is set.
    pub(super) failure: Option<CliError>,
    /// The numbers of the lines whose jobs the server has not confirmed.
    missing: Vec<u64>,
}

impl Sender {
    pub(super) fn new(server: Server) -> Sender {
        Sender {
            server,
            open: BTreeMap::new(),
            in_flight: FuturesUnordered::new(),
            busy: BTreeSet::new(),
            summary: Summary::default(),
            has_begun: false,
            failure: None,
            missing: Vec::new(),
        }
    }

    /// Returns `false` for the copy of a job that the server will still run or has completed.
    pub(super) async fn is_needed(&mut self, line: u64, copy_of: Option<JobId>) -> bool {
        let Some(id) = copy_of else { return true };
        if self.failure.is_none() {
            match self.server.call(ops::GetJob { id, queue: None }).await {
                Ok(job) if !job.state.is_final() || job.state == JobState::Succeeded => {
                    output::note(format!(
                        "windlass: job {id} is skipped, because it is here as {}",
                        job.state
                    ));
                    return false;
                }
                Err(error) if error.code != ErrorCode::NotFound.name() => self.failure = Some(error),
                _ => return true,
            }
        }
        self.missing.push(line);
        false
    }

    /// Adds the job from a line to its queue's request, and sends the request if it is full.
    pub(super) async fn add(&mut self, line: u64, queue: QueueName, spec: JobSpec, is_named: bool) {
        let open = self.open.entry(queue.clone()).or_default();
        open.bytes += spec.payload.data.len() + spec.kind.len() + 64;
        open.marks.push(LineInfo { line, generated: spec.id.filter(|_| !is_named) });
        open.jobs.push(spec);
        if open.jobs.len() >= CHUNK_JOBS || open.bytes >= CHUNK_BYTES {
            self.send(&queue).await;
        } else if self.open.len() > OPEN_QUEUES_MAX {
            let fullest =
                self.open.iter().max_by_key(|(_, open)| open.jobs.len()).map(|(name, _)| name.clone());
            self.send(&fullest.unwrap_or(queue)).await;
        }
    }

    async fn send(&mut self, queue: &QueueName) {
        let Some(PendingRequest { jobs, marks, .. }) = self.open.remove(queue) else { return };
        while self.in_flight.len() >= IN_FLIGHT_MAX || self.busy.contains(queue) {
            self.wait_for_response().await;
        }
        if self.failure.is_some() {
            self.missing.extend(marks.iter().map(|mark| mark.line));
            return;
        }
        self.has_begun = true;
        self.busy.insert(queue.clone());
        let (server, queue) = (self.server.clone(), queue.clone());
        self.in_flight.push(Box::pin(async move {
            let (confirmed, error) = enqueue_in_parts(&server, &queue, &jobs).await;
            Completed { queue, confirmed, error, marks }
        }));
        // Poll the pending requests once, so that this request is sent while the next lines are read.
        if let Some(completed) = self.in_flight.next().now_or_never().flatten() {
            self.count(completed);
        }
    }

    async fn wait_for_response(&mut self) {
        if let Some(completed) = self.in_flight.next().await {
            self.count(completed);
        }
    }

    fn count(&mut self, Completed { queue, confirmed, error, marks }: Completed) {
        self.busy.remove(&queue);
        let pairs = confirmed.iter().zip(&marks);
        let answers = pairs.map(|(entry, mark)| mark.generated.map_or(*entry, |id| entry.for_generated(id)));
        let known = answers.filter(|entry| entry.duplicate).count() as u64;
        self.summary.duplicates += known;
        self.summary.enqueued += confirmed.len() as u64 - known;
        self.missing.extend(marks.iter().skip(confirmed.len()).map(|mark| mark.line));
        self.failure = self.failure.take().or(error);
    }

    /// Sends the remaining jobs, and waits for all responses.
    pub(super) async fn finish(&mut self) {
        while let Some(queue) = self.open.keys().next().cloned() {
            self.send(&queue).await;
        }
        while !self.in_flight.is_empty() {
            self.wait_for_response().await;
        }
    }

    /// Returns the first line whose job was added but not confirmed. Call it after [`finish`](Self::finish).
    pub(super) fn first_unconfirmed(&self) -> Option<u64> {
        self.missing.iter().copied().min()
    }

    /// Describes which lines were not confirmed after a failure. `rest` is the first line that was not read.
    pub(super) fn describe_unconfirmed(&mut self, rest: Option<u64>) -> String {
        self.missing.sort_unstable();
        let mut lines = ranges(&self.missing);
        lines.extend(rest.map(|line| format!("{line} to the end")));
        let done = output::count(self.summary.enqueued + self.summary.duplicates);
        format!("{done} jobs were enqueued; these lines were not confirmed: {}", lines.join(", "))
    }
}

/// Formats sorted line numbers as ranges, such as `1-3`.
fn ranges(lines: &[u64]) -> Vec<String> {
    let mut all: Vec<(u64, u64)> = Vec::new();
    for line in lines {
        match all.last_mut() {
            Some((_, last)) if *last + 1 >= *line => *last = *line,
            _ => all.push((*line, *line)),
        }
    }
    let left_out = all.len().saturating_sub(RANGES_MAX);
    let end = all.last().map_or(0, |(_, last)| *last);
    let mut named: Vec<String> = all
        .iter()
        .take(RANGES_MAX)
        .map(|(first, last)| if first == last { first.to_string() } else { format!("{first}-{last}") })
        .collect();
    if left_out > 0 {
        named.push(format!("and {left_out} more ranges up to line {end}"));
    }
    named
}

#[cfg(test)]
mod tests {
    use super::ranges;

    #[test]
    fn consecutive_line_numbers_are_formatted_as_ranges() {
        assert_eq!(ranges(&[1, 2, 3, 7, 9, 10]), ["1-3", "7", "9-10"]);
        assert!(ranges(&[]).is_empty());
        let odd: Vec<u64> = (0..100).map(|n| 2 * n + 1).collect();
        assert_eq!(ranges(&odd).last().expect("a range"), "and 80 more ranges up to line 199");
    }
}
