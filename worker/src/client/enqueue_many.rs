//! Enqueues a stream of jobs. The jobs are batched into frames by queue, several frames are in flight at
//! once, and memory use does not depend on the length of the stream.

use std::collections::{BTreeMap, VecDeque};

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt};
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::JobSpec;
use windlass_protocol::requests::{EnqueueOutcome, Enqueued};

use super::Client;
use super::calls::{FRAME_JOB_BYTES_MAX, FRAME_JOBS_MAX, ReturnedJobs, is_about_one_job};
use super::duplicate::has_unique_key;
use crate::error::Error;
use crate::job::{IntoJob, new_id, wire_bytes};
use crate::spans::Span;

/// Maximum number of frames that one bulk enqueue has in flight, for each of the client's connections.
const FRAMES_IN_FLIGHT: usize = 8;

/// The job counts of a bulk enqueue, returned by [`Client::enqueue_many`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EnqueueSummary {
    /// The number of jobs that the server stored durably, excluding duplicates.
    pub enqueued: u64,
    /// The number of jobs that were not stored because their id or unique key already existed.
    pub duplicates: u64,
    /// The number of jobs that could not be enqueued because of an error.
    pub refused: u64,
}

/// The error returned when some jobs of a bulk enqueue failed. The jobs counted as enqueued in `summary` are
/// stored durably.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} jobs failed and {} were enqueued; first failure at index {index}: {first}",
    summary.refused,
    summary.enqueued
)]
pub struct EnqueueManyError {
    /// The job counts up to the point where the bulk enqueue stopped.
    pub summary: EnqueueSummary,
    /// The zero-based index of the first job that failed.
    pub index: u64,
    /// The error of the first job that failed.
    #[source]
    pub first: Error,
}

type OnResult<'c> = Box<dyn FnMut(u64, &Result<Enqueued, Error>) + Send + 'c>;

/// A bulk enqueue, created by [`Client::enqueue_many`] or [`Client::enqueue_stream`]. It starts when it is
/// awaited.
#[must_use = "nothing is enqueued until this is awaited"]
pub struct EnqueueMany<'c, S> {
    client: &'c Client,
    jobs: S,
    on_result: Option<OnResult<'c>>,
}

impl<S> std::fmt::Debug for EnqueueMany<'_, S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EnqueueMany").finish_non_exhaustive()
    }
}

impl Client {
    /// Enqueues many jobs, which may belong to different queues, in batches of up to 1,000. Memory use does
    /// not depend on the length of the iterator. An invalid job does not prevent the other jobs from being
    /// enqueued. Jobs that name a [group](crate::Job::group) keep their order. Other batches are sent side by
    /// side, and can overtake each other if the server is busy.
    ///
    /// ```no_run
    /// # async fn run(client: windlass_worker::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use windlass_worker::Job;
    /// let done = client.enqueue_many((0..1_000_000).map(|n| Job::new("square", &n))).await?;
    /// println!("{} jobs are durable", done.enqueued);
    /// # Ok(()) }
    /// ```
    pub fn enqueue_many<I>(
        &self,
        jobs: I,
    ) -> EnqueueMany<'_, futures_util::stream::Iter<<I as IntoIterator>::IntoIter>>
    where
        I: IntoIterator,
        I::Item: IntoJob,
    {
        self.enqueue_stream(futures_util::stream::iter(jobs))
    }

    /// Like [`Client::enqueue_many`], but reads the jobs from an asynchronous stream. Whenever the stream has
    /// to wait, the jobs that it has yielded are sent.
    pub fn enqueue_stream<S>(&self, jobs: S) -> EnqueueMany<'_, S>
    where
        S: Stream,
        S::Item: IntoJob,
    {
        EnqueueMany { client: self, jobs, on_result: None }
    }
}

impl<'c, S> EnqueueMany<'c, S> {
    /// Sets a callback that receives the index and the result of each job, in no particular order.
    pub fn on_result(
        mut self,
        each: impl FnMut(u64, &Result<Enqueued, Error>) + Send + 'c,
    ) -> EnqueueMany<'c, S> {
        self.on_result = Some(Box::new(each));
        self
    }

    /// Enqueues the jobs and returns their ids in input order. This needs 16 bytes of memory per job.
    ///
    /// If any job fails, no ids are returned. To get the ids of the successful jobs in that case, use
    /// [`EnqueueMany::on_result`] instead of this method, which does not call the `on_result` callback.
    ///
    /// ```no_run
    /// # async fn run(client: windlass_worker::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use windlass_worker::Job;
    /// let ids = client.enqueue_many((0..100).map(|n| Job::new("square", &n))).ids().await?;
    /// println!("the job of 7 is {}", ids[7]);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`EnqueueManyError`] if a job could not be enqueued. Jobs that the server accepted stay
    /// stored.
    pub async fn ids(self) -> Result<Vec<JobId>, EnqueueManyError>
    where
        S: Stream + Send + 'c,
        S::Item: IntoJob + Send,
    {
        let mut ids = Vec::new();
        let each = |index: u64, result: &Result<Enqueued, Error>| {
            // The index fits into `usize`, because all ids are held in memory.
            let index = usize::try_from(index).unwrap_or(usize::MAX);
            if let Ok(enqueued) = result {
                if ids.len() <= index {
                    ids.resize(index + 1, JobId([0; 16]));
                }
                ids[index] = enqueued.id;
            }
        };
        let all = EnqueueMany { client: self.client, jobs: self.jobs, on_result: Some(Box::new(each)) };
        all.await?;
        Ok(ids)
    }
}

impl<'c, S> IntoFuture for EnqueueMany<'c, S>
where
    S: Stream + Send + 'c,
    S::Item: IntoJob + Send,
{
    type Output = Result<EnqueueSummary, EnqueueManyError>;
    type IntoFuture = BoxFuture<'c, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut bulk = EnqueueRun::new(self.client, self.on_result);
            bulk.run(self.jobs).await;
            bulk.into_result()
        })
    }
}

/// A queue, and the index of the client's member that enqueues into it.
type Destination = (QueueName, usize);

/// The jobs of one destination that are being collected for the next frame.
#[derive(Default)]
struct EnqueueGroup {
    specs: Vec<JobSpec>,
    marks: Vec<SentJob>,
    bytes: usize,
}

/// The data that is needed to report a job's result after the job itself has been moved to the connection.
struct SentJob {
    index: u64,
    /// The job's id if the client generated it, or `None` if the caller chose it.
    generated: Option<JobId>,
    span: Span,
    has_unique_key: bool,
}

type Frame = (Vec<JobSpec>, Vec<SentJob>);

struct SentFrame {
    is_in_order: bool,
    destination: Destination,
    marks: Vec<SentJob>,
    result: Result<Vec<EnqueueOutcome>, ReturnedJobs>,
}

struct EnqueueRun<'c> {
    client: &'c Client,
    groups: BTreeMap<Destination, EnqueueGroup>,
    jobs: usize,
    bytes: usize,
    in_flight: FuturesUnordered<BoxFuture<'c, SentFrame>>,
    /// For each destination with a frame of grouped jobs in flight, the frames that must follow that one.
    in_order: BTreeMap<Destination, VecDeque<Frame>>,
    summary: EnqueueSummary,
    first: Option<(u64, Error)>,
    /// Set when no more jobs can be sent, for example because the server is unreachable, the buffer is full
    /// or the client is closed. Frames in flight are still awaited.
    stopped: bool,
    on_result: Option<OnResult<'c>>,
}

impl<'c> EnqueueRun<'c> {
    fn new(client: &'c Client, on_result: Option<OnResult<'c>>) -> EnqueueRun<'c> {
        EnqueueRun {
            client,
            groups: BTreeMap::new(),
            jobs: 0,
            bytes: 0,
            in_flight: FuturesUnordered::new(),
            in_order: BTreeMap::new(),
            summary: EnqueueSummary::default(),
            first: None,
            stopped: false,
            on_result,
        }
    }

    async fn run<S>(&mut self, jobs: S)
    where
        S: Stream,
        S::Item: IntoJob,
    {
        let mut jobs = std::pin::pin!(jobs);
        let (mut index, mut ended) = (0, false);
        let frames_max = FRAMES_IN_FLIGHT * self.client.members().len();
        while !(self.in_flight.is_empty() && (ended || self.stopped)) {
            let frames = self.in_flight.len() + self.in_order.values().map(VecDeque::len).sum::<usize>();
            let room = frames < frames_max && !ended && !self.stopped;
            tokio::select! {
                // Handle responses first, because they make room for more frames.
                biased;
                Some(sent) = self.in_flight.next(), if !self.in_flight.is_empty() => self.settle(sent),
                job = jobs.next(), if room => match job {
                    Some(job) => {
                        self.take(index, job);
                        index += 1;
                    }
                    None => {
                        ended = true;
                        self.send_all();
                    }
                },
                // The stream has no job ready, and may have none for a long time.
                () = std::future::ready(()), if self.jobs > 0 && self.in_flight.is_empty() => self.send_all(),
            }
        }
        self.refuse_rest();
    }

    fn take(&mut self, index: u64, job: impl IntoJob) {
        let (queue, mut spec) = match self.client.hooks.apply(job).and_then(crate::job::Job::into_parts) {
            Ok(parts) => parts,
            Err(e) => return self.record(index, Err(e)),
        };
        let generated = spec.id.is_none().then(new_id);
        spec.id = spec.id.or(generated);
        let span = Span::enqueue(queue.as_str(), &mut spec);
        let bytes = wire_bytes(&spec);
        if self.jobs > 0 && (self.jobs + 1 > FRAME_JOBS_MAX || self.bytes + bytes > FRAME_JOB_BYTES_MAX) {
            self.send_largest();
        }
        let group = self.groups.entry((queue, self.client.member_of(&spec))).or_default();
        group.marks.push(SentJob { index, generated, span, has_unique_key: has_unique_key(&spec) });
        group.specs.push(spec);
        group.bytes += bytes;
        self.jobs += 1;
        self.bytes += bytes;
    }

    fn send_largest(&mut self) {
        let largest = self.groups.iter().max_by_key(|(_, group)| group.bytes).map(|(to, _)| to.clone());
        if let Some((destination, group)) = largest.and_then(|to| self.groups.remove_entry(&to)) {
            self.send(destination, group);
        }
    }

    fn send_all(&mut self) {
        for (destination, group) in std::mem::take(&mut self.groups) {
            self.send(destination, group);
        }
    }

    fn send(&mut self, destination: Destination, group: EnqueueGroup) {
        self.jobs -= group.specs.len();
        self.bytes -= group.bytes;
        let is_in_order =
            group.specs.iter().flat_map(|job| &job.options).any(|options| options.group().is_some());
        if let Some(later) = self.in_order.get_mut(&destination) {
            return later.push_back((group.specs, group.marks));
        }
        self.in_order.extend(is_in_order.then(|| (destination.clone(), VecDeque::new())));
        self.submit(destination, (group.specs, group.marks), is_in_order);
    }

    fn submit(&mut self, destination: Destination, (specs, marks): Frame, is_in_order: bool) {
        let client: &'c Client = self.client;
        let member = &client.members()[destination.1];
        self.in_flight.push(Box::pin(async move {
            let result = client.submit_to(member, &destination.0, specs).await;
            SentFrame { is_in_order, destination, marks, result }
        }));
    }

    fn settle(&mut self, SentFrame { is_in_order, destination, mut marks, result }: SentFrame) {
        let mut later = is_in_order.then(|| self.in_order.remove(&destination)).flatten();
        match result {
            Err(ReturnedJobs { error, mut jobs })
                if error.code().is_some_and(is_about_one_job)
                    && jobs.len() == marks.len()
                    && jobs.len() > 1 =>
            {
                // The server rejected the whole frame because of one job. Resend smaller parts to find it.
                if let Some(later) = &mut later {
                    let half = jobs.len() / 2;
                    later.push_front((jobs.split_off(half), marks.split_off(half)));
                    later.push_front((jobs, marks));
                } else {
                    for (mark, spec) in marks.into_iter().zip(jobs) {
                        self.submit(destination.clone(), (vec![spec], vec![mark]), false);
                    }
                }
            }
            result => self.settle_whole(marks, result),
        }
        let Some(mut later) = later.filter(|later| !later.is_empty()) else { return };
        if let Some(next) = (!self.stopped).then(|| later.pop_front()).flatten() {
            self.submit(destination.clone(), next, true);
        }
        self.in_order.insert(destination, later);
    }

    /// Records the result of a frame, whose jobs either all succeeded or all failed.
    fn settle_whole(&mut self, marks: Vec<SentJob>, result: Result<Vec<EnqueueOutcome>, ReturnedJobs>) {
        match result {
            Ok(answers) => {
                for (mark, outcome) in marks.into_iter().zip(answers) {
                    let result = self.client.check_duplicate(mark.has_unique_key, outcome);
                    let result =
                        result.map(|answer| mark.generated.map_or(answer, |id| answer.for_generated(id)));
                    self.finish(mark, result);
                }
            }
            Err(ReturnedJobs { error, .. }) => {
                self.stopped |= !error.code().is_some_and(is_about_one_job);
                marks.into_iter().for_each(|mark| self.finish(mark, Err(clone_error(&error))));
            }
        }
    }

    /// Fails the jobs that were read from the stream but not sent before the bulk enqueue stopped.
    fn refuse_rest(&mut self) {
        let why = self.first.as_ref().map_or(Error::Closed, |(_, first)| clone_error(first));
        let held = std::mem::take(&mut self.in_order).into_values().flatten().flat_map(|(_, marks)| marks);
        for mark in held.chain(std::mem::take(&mut self.groups).into_values().flat_map(|group| group.marks)) {
            self.finish(mark, Err(clone_error(&why)));
        }
    }

    fn finish(&mut self, job: SentJob, result: Result<Enqueued, Error>) {
        job.span.end(result.as_ref().err());
        self.record(job.index, result);
    }

    fn record(&mut self, index: u64, result: Result<Enqueued, Error>) {
        match &result {
            Ok(answer) if answer.duplicate => self.summary.duplicates += 1,
            Ok(_) => self.summary.enqueued += 1,
            Err(_) => self.summary.refused += 1,
        }
        if let Some(each) = &mut self.on_result {
            each(index, &result);
        }
        if let Err(e) = result
            && self.first.as_ref().is_none_or(|(first, _)| index < *first)
        {
            self.first = Some((index, e));
        }
    }

    fn into_result(self) -> Result<EnqueueSummary, EnqueueManyError> {
        match self.first {
            None => Ok(self.summary),
            Some((index, first)) => Err(EnqueueManyError { summary: self.summary, index, first }),
        }
    }
}

/// Copies an error for each job of a failed frame, since `Error` is not `Clone`.
fn clone_error(error: &Error) -> Error {
    match error {
        Error::Server(e) => Error::Server(e.clone()),
        Error::Refused(e) => Error::Refused(e.clone()),
        Error::QueueFull(full) => Error::QueueFull(full.clone()),
        Error::BufferFull { jobs, bytes } => Error::BufferFull { jobs: *jobs, bytes: *bytes },
        Error::Closed => Error::Closed,
        Error::RuntimeEnded => Error::RuntimeEnded,
        Error::Unreachable { addresses, reason } => {
            Error::Unreachable { addresses: addresses.clone(), reason: reason.clone() }
        }
        other => Error::Invalid(other.to_string()),
    }
}
