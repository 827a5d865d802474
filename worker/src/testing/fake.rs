//! An in-memory client for tests.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::Serialize;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobSpec, Payload};
use windlass_protocol::requests::{EnqueueOutcome, Request, Response, ops};

use super::fake_output::FakeOutput;
use super::fake_steps::FakeSteps;
use super::{Performed, perform_all, perform_one};
use crate::budget::{Budget, Cost};
use crate::client::calls::Submit;
use crate::client::{Client, Connection};
use crate::error::Error;
use crate::job::{IntoJob, Job, JobKind};
use crate::mutex::Mutex;
use crate::worker::Worker;

/// Maximum number of jobs that [`Fake::run_all`] runs, in case handlers enqueue each other endlessly.
const RUNS_MAX: usize = 10_000;

/// A client that stores jobs in memory, for testing code that enqueues.
///
/// Jobs only run when the test runs them, and delays are ignored. The fake keeps the steps, signals and
/// output of each job id, and all other requests fail. For workflows, [`run_all`](crate::JobCtx::run_all) and
/// any other test that needs a real server's behaviour, use `TestServer` from the crate `windlass-scheduler`.
///
/// ```
/// use serde::{Deserialize, Serialize};
/// use windlass_worker::testing::Fake;
/// use windlass_worker::{Error, Job, JobCtx, Worker};
///
/// #[derive(Serialize, Deserialize, Job)]
/// struct Order { number: u64 }
///
/// #[derive(Debug, PartialEq, Serialize, Deserialize, Job)]
/// struct SendReceipt { order: u64 }
///
/// async fn charge(order: Order, job: JobCtx) -> Result<(), Error> {
///     job.enqueue(SendReceipt { order: order.number }).await?;
///     Ok(())
/// }
///
/// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
/// let (fake, worker) = (Fake::new(), Worker::builder("127.0.0.1:7421").register(charge).build());
/// fake.perform(&worker, Order { number: 42 }).await?;
/// assert_eq!(fake.enqueued::<SendReceipt>(), [SendReceipt { order: 42 }]);
/// # Ok::<(), Error>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Fake {
    client: Client,
    jobs: Arc<Mutex<FakeJobs>>,
}

#[derive(Debug, Default)]
struct FakeJobs {
    waiting: Vec<(QueueName, JobSpec)>,
    known: HashMap<(QueueName, JobId), JobSpec>,
    steps: FakeSteps,
}

impl FakeJobs {
    fn take(&mut self, queue: &QueueName, jobs: Vec<JobSpec>) -> Vec<EnqueueOutcome> {
        let mut answers = Vec::with_capacity(jobs.len());
        for job in jobs {
            // The client has already assigned an id to every job.
            let id = job.id.unwrap_or(JobId([0; 16]));
            if let Some(earlier) = self.known.get(&(queue.clone(), id)) {
                answers.push(EnqueueOutcome {
                    id,
                    duplicate: true,
                    comparison: job.compare_with_spec(earlier),
                });
            } else {
                self.known.insert((queue.clone(), id), job.clone());
                self.waiting.push((queue.clone(), job));
                answers.push(EnqueueOutcome::new(id, false));
            }
        }
        answers
    }
}

impl Default for Fake {
    fn default() -> Fake {
        Fake::new()
    }
}

impl Fake {
    /// Creates a fake with no jobs.
    ///
    /// # Panics
    /// Panics if it is called outside a tokio runtime.
    pub fn new() -> Fake {
        let (client, mut inbox) = Client::of_worker();
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        inbox
            .connection
            .send_replace(Connection::Up { server: "windlass_worker::testing::Fake".to_owned(), address });
        let jobs = Arc::new(Mutex::new(FakeJobs::default()));
        let kept = Arc::clone(&jobs);
        tokio::spawn(async move {
            while let Some(submit) = inbox.submitted.recv().await {
                answer(&kept, submit);
            }
        });
        Fake { client, jobs }
    }

    /// Returns the client to pass to the code under test.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Returns the payloads of all waiting jobs of this type, in the order in which they were enqueued.
    /// Payloads that cannot be deserialised as `J` are skipped.
    pub fn enqueued<J: JobKind>(&self) -> Vec<J> {
        let jobs = self.jobs.lock();
        let own = jobs.waiting.iter().filter(|(_, job)| job.kind == J::KIND);
        own.filter_map(|(_, job)| serde_json::from_slice(&job.payload.data).ok()).collect()
    }

    /// Returns the cost of each call of a step's function so far, with the amounts that
    /// [`used`](crate::JobCtx::used) has reported. In a fake, every budget has room.
    pub fn costs(&self) -> Vec<Cost> {
        let cost = |draw: &ops::DrawFromBudget| {
            Budget::new(&draw.budget).cost(draw.amounts.iter().map(|(unit, amount)| (unit, amount.units())))
        };
        self.jobs.lock().steps.draws.iter().map(cost).collect()
    }

    /// Provides the signal that every job gets when it [waits](crate::JobCtx::wait_for) for `name`. For a
    /// single job, use [`JobHandle::signal`](crate::JobHandle::signal) with the fake's client.
    ///
    /// # Panics
    /// Panics if the value cannot be serialised as JSON.
    pub fn signal<T: Serialize + ?Sized>(&self, name: &str, value: &T) {
        let json = serde_json::to_vec(value).expect("the value of a signal must be JSON");
        self.jobs.lock().steps.for_all.insert(name.to_owned(), Payload::json(json));
    }

    pub(super) fn with_output<T>(&self, id: JobId, change: impl FnOnce(&mut FakeOutput) -> T) -> T {
        change(self.jobs.lock().steps.outputs.entry(id).or_default())
    }

    pub(super) fn has_steps(&self, id: JobId) -> bool {
        self.jobs.lock().steps.has(id)
    }

    /// Runs a job like [`perform`](super::perform), and stores the jobs that its handler enqueues in this
    /// fake.
    ///
    /// # Errors
    /// See [`perform`](super::perform).
    pub async fn perform(&self, worker: &Worker, job: impl IntoJob) -> Result<Performed, Error> {
        perform_one(worker, job, 1, self).await
    }

    /// Runs jobs like [`perform_many`](super::perform_many), and stores the jobs that their handlers enqueue
    /// in this fake.
    ///
    /// # Errors
    /// See [`perform`](super::perform).
    pub async fn perform_many(
        &self,
        worker: &Worker,
        jobs: impl IntoIterator<Item = impl IntoJob>,
    ) -> Result<Vec<Performed>, Error> {
        perform_all(worker, jobs, 1, self).await
    }

    /// Runs the first attempt of every waiting job, including the jobs that handlers enqueue, until no job is
    /// left. The jobs run one after another, so a handler for many jobs gets one job in each call.
    ///
    /// # Errors
    /// Returns the errors of [`perform`](super::perform), and [`Error::Invalid`] if jobs are still waiting
    /// after 10,000 have run.
    pub async fn run_all(&self, worker: &Worker) -> Result<Vec<Performed>, Error> {
        let mut done = Vec::new();
        loop {
            let waiting = std::mem::take(&mut self.jobs.lock().waiting);
            if waiting.is_empty() {
                return Ok(done);
            }
            for (queue, spec) in waiting {
                if done.len() == RUNS_MAX {
                    return Err(Error::Invalid(format!(
                        "{RUNS_MAX} jobs have run, and there are still more"
                    )));
                }
                done.push(self.perform(worker, Job::from_parts(queue, spec)).await?);
            }
        }
    }
}

fn answer(kept: &Mutex<FakeJobs>, submit: Submit) {
    let mut kept = kept.lock();
    // Sending a response fails only if the caller has dropped its future, so errors are ignored.
    match submit {
        Submit::Enqueue { queue, jobs, reply, .. } => {
            let _ = reply.send(Ok(kept.take(&queue, jobs)));
        }
        Submit::Call { body, reply, .. } => {
            let answer = match *body {
                Request::Enqueue(ops::Enqueue { queue, jobs }) => {
                    Ok(Response::Enqueued(kept.take(&queue, jobs)))
                }
                other => kept.steps.call(other),
            };
            let _ = reply.send(answer.map_err(Error::Server));
        }
        Submit::Close(_) => {}
    }
}
