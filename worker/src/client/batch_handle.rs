//! Adds jobs to a batch of a workflow, in requests of bounded size that can be resent.

use futures_util::{Stream, StreamExt, stream};
use sha2::{Digest, Sha256};
use windlass_protocol::id::JobId;
use windlass_protocol::id::QueueName;
use windlass_protocol::job::{JobSpec, Membership};
use windlass_protocol::requests::{BatchAddition, NodeRef, ops};

use super::Client;
use super::calls::{FRAME_JOB_BYTES_MAX, FRAME_JOBS_MAX};
use crate::context::JobCtx;
use crate::error::Error;
use crate::job::{IntoJob, Job, random_id};
use crate::spans::Span;

/// A handle to a batch of a workflow, returned by [`WorkflowHandle::batch`](crate::WorkflowHandle::batch) and
/// [`JobCtx::batch`].
#[derive(Debug, Clone)]
#[must_use = "a batch handle sends no request until one of its methods is awaited"]
pub struct BatchHandle {
    client: Client,
    node: NodeRef,
    /// The job whose handler uses this handle.
    caller: Option<JobCtx>,
    /// The job that is going to wait for the batch, if `run_all` has started it.
    parent: Option<JobCtx>,
}

/// The jobs that are collected for one request.
#[derive(Default)]
struct Part {
    jobs: Vec<(QueueName, JobSpec)>,
    spans: Vec<Span>,
    /// The size and the hash of the jobs before hooks and tracing changed them. Those changes differ between
    /// the runs of a handler, but the boundaries and keys of its requests must not.
    bytes: usize,
    hash: Sha256,
}

impl JobCtx {
    /// Returns the batch to which this job belongs, so that the handler can add more jobs. The batch cannot
    /// end before this job, even if it is closed.
    ///
    /// If this job runs again and adds the same jobs, they are not added twice.
    ///
    /// ```
    /// use windlass_worker::{Error, Job, JobCtx};
    ///
    /// async fn crawl(page: String, job: JobCtx) -> Result<(), Error> {
    ///     let links = [format!("{page}/a"), format!("{page}/b")];
    ///     job.batch()?.add(links.iter().map(|link| Job::new("crawl", link))).await?;
    ///     Ok(())
    /// }
    /// # let _ = windlass_worker::Worker::builder("127.0.0.1:7421").handle("crawl", crawl);
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the job belongs to no workflow. If its node is a single job, the server
    /// refuses additions.
    pub fn batch(&self) -> Result<BatchHandle, Error> {
        let Some(Membership { workflow, node, .. }) = self.meta().run.membership else {
            return Err(Error::Invalid(format!("job {} does not belong to a batch", self.id())));
        };
        let node = NodeRef { workflow: workflow.to_string(), node: node.to_string() };
        Ok(BatchHandle::new(self.own_client().of_job(self), node, Some(self.clone())))
    }
}

impl BatchHandle {
    pub(crate) fn new(client: Client, node: NodeRef, caller: Option<JobCtx>) -> BatchHandle {
        BatchHandle { client, node, caller, parent: None }
    }

    pub(crate) fn of_parent(parent: &JobCtx, node: NodeRef) -> BatchHandle {
        BatchHandle { parent: Some(parent.clone()), ..BatchHandle::new(parent.own_client(), node, None) }
    }

    /// Adds jobs in their order, in requests of up to 1,000, and returns their number once all are stored
    /// durably. Memory use does not depend on the length of the iterator. The jobs may belong to different
    /// queues, and must have no id, idempotency key or unique key.
    ///
    /// # Errors
    /// Returns the errors of [`Client::enqueue`], and [`Error::Server`] with the code `conflict` if the batch
    /// has ended or its workflow was cancelled. The jobs of earlier requests stay in the batch; use
    /// [`add_once`](BatchHandle::add_once) to be able to try again.
    pub fn add<I>(&self, jobs: I) -> impl Future<Output = Result<u64, Error>> + Send
    where
        I: IntoIterator<IntoIter: Send, Item: IntoJob>,
    {
        self.add_stream(stream::iter(jobs))
    }

    /// Like [`add`](BatchHandle::add), but can be repeated: another call with the same key and the same jobs,
    /// for example after a crash, adds only the jobs that are missing.
    ///
    /// # Errors
    /// See [`add`](BatchHandle::add).
    pub fn add_once<I>(&self, key: &str, jobs: I) -> impl Future<Output = Result<u64, Error>> + Send
    where
        I: IntoIterator<IntoIter: Send, Item: IntoJob>,
    {
        self.add_all(Some(key), stream::iter(jobs).map(IntoJob::into_job))
    }

    /// Like [`add`](BatchHandle::add), but reads the jobs from an asynchronous stream.
    ///
    /// # Errors
    /// See [`add`](BatchHandle::add).
    pub fn add_stream<S>(&self, jobs: S) -> impl Future<Output = Result<u64, Error>> + Send
    where
        S: Stream<Item: IntoJob> + Send,
    {
        self.add_all(None, jobs.map(IntoJob::into_job))
    }

    /// Closes the batch, so that it ends when its jobs have ended, and returns the number of its jobs. Jobs
    /// can still be added until it has ended. Closing it again does nothing.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the batch does not exist.
    pub async fn close(&self) -> Result<u64, Error> {
        Ok(self.client.call_with_retries(ops::CloseBatch { node: self.node.clone() }).await?.count)
    }

    async fn add_all(
        &self,
        key: Option<&str>,
        jobs: impl Stream<Item = Result<Job, Error>>,
    ) -> Result<u64, Error> {
        let mut jobs = std::pin::pin!(jobs);
        let (mut part, mut count) = (Part::default(), 0);
        while let Some(job) = jobs.next().await {
            let job = job?;
            let bytes = bytes_of(&job);
            if part.jobs.len() == FRAME_JOBS_MAX || part.bytes + bytes > FRAME_JOB_BYTES_MAX {
                count += self.send(std::mem::take(&mut part), key, count).await?;
            }
            part.bytes += bytes;
            hash_job(&mut part.hash, &job);
            let (queue, mut spec) = self.client.hooks.apply(job)?.into_parts()?;
            part.spans.push(Span::enqueue(queue.as_str(), &mut spec));
            part.jobs.push((queue, spec));
        }
        Ok(count + self.send(part, key, count).await?)
    }

    /// Sends the jobs from the position `first` on, and returns their number.
    async fn send(&self, part: Part, key: Option<&str>, first: u64) -> Result<u64, Error> {
        let Part { jobs, spans, hash, .. } = part;
        if jobs.is_empty() {
            return Ok(0);
        }
        let key = match (key, &self.caller) {
            (Some(key), _) => JobId::derived(format!("batch {first} {key}")),
            // The number of the addition is not enough as a key. A later run skips the additions of its saved
            // steps, so it would send other jobs under the same number, and they would be lost.
            (None, Some(job)) => job.addition_key(format!("{:?} {:?}", self.node, &hash.finalize()[..])),
            (None, None) => random_id(),
        };
        let count = jobs.len() as u64;
        let addition = BatchAddition { to: self.node.clone(), jobs, key: Some(key.to_string()) };
        let add = ops::AddToBatch { addition: Box::new(addition), offset: None };
        let added = match &self.parent {
            Some(parent) => parent.call(add).await,
            None => self.client.call_with_retries(add).await,
        };
        spans.into_iter().for_each(|span| span.end(added.as_ref().err()));
        added.map(|_| count)
    }
}

/// Adds a job to a hash that is the same in every run of a handler. The keys of its payload are sorted,
/// because each `HashMap` has its own order. Its headers are left out, because they may have a trace id.
fn hash_job(hash: &mut Sha256, job: &Job) {
    let payload = &job.payload().data;
    let sorted = serde_json::from_slice::<serde_json::Value>(payload).ok().map(|mut value| {
        value.sort_all_objects();
        value.to_string()
    });
    let group = job.meta().group.as_deref().unwrap_or_default();
    let names = [job.queue_name().as_str(), job.kind(), group].map(str::as_bytes);
    for field in names.into_iter().chain([sorted.as_ref().map_or(&payload[..], String::as_bytes)]) {
        hash.update((field.len() as u64).to_le_bytes());
        hash.update(field);
    }
}

/// Returns the size of the parts of a job that can be large.
fn bytes_of(job: &Job) -> usize {
    job.queue_name().as_str().len() + job.kind().len() + job.payload().data.len() + job.meta().bytes(0)
}
