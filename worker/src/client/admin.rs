//! Client methods that manage jobs, queues, workers and schedules.

use std::time::{Duration, SystemTime};

use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::RunAt;
use windlass_protocol::requests::{
    Enqueued, Erasure, FiringList, JobPage, JobQuery, JobView, Overview, QueueView, ScheduleView,
    SummaryQuery, TOPIC_EXCHANGE, WorkerView, WorkflowOptions, WorkflowSpec, body, ops,
};
use windlass_protocol::schedule::{CatchUp, Overlap, ScheduleOptions, ScheduleSpec, When};
use windlass_protocol::time::{Timestamp, millis};

use super::Client;
use crate::error::Error;
use crate::job::{IntoJob, Job, timestamp};

/// Management of jobs, queues, workers and schedules.
///
/// All of these methods return [`Error::Server`] if the server rejects the request, for example because the
/// object does not exist, is in the wrong state or has an invalid name.
impl Client {
    /// Cancels a job that has not ended yet. If the job is running, its handler is asked to stop.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the job does not exist or has already ended.
    pub async fn cancel(&self, id: JobId) -> Result<JobView, Error> {
        self.job(id).cancel().await
    }

    /// Makes a dead, cancelled, expired or waiting job ready to run immediately.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the job does not exist or cannot be retried in its current state.
    pub async fn retry(&self, id: JobId) -> Result<JobView, Error> {
        self.job(id).retry().await
    }

    /// Deletes a job that is not running, including its history.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the job does not exist or is running.
    pub async fn delete(&self, id: JobId) -> Result<(), Error> {
        self.job(id).delete().await
    }

    /// Returns one page of the jobs that match `query`.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the cursor or the limit is invalid.
    pub async fn list_jobs(&self, query: JobQuery) -> Result<JobPage, Error> {
        self.call(ops::SearchJobs::from(query)).await
    }

    /// Returns the number of jobs that match a [filter](windlass_protocol::filter), such as
    /// `queue:mail kind:welcome state:dead`. The server scans the jobs, and may reuse a recent scan.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the filter is invalid.
    pub async fn count_jobs(&self, filter: &str) -> Result<u64, Error> {
        let query = SummaryQuery { filter: filter.to_owned(), ..SummaryQuery::default() };
        loop {
            // Each request waits for the scan, which continues in the background.
            let summary = self.call(query.clone()).await?;
            if summary.scan.complete {
                return Ok(summary.counts.values().sum());
            }
        }
    }

    /// Begins to erase the jobs, messages, schedules and workflows that match a
    /// [filter](windlass_protocol::filter), such as `subject:user/42`. The server finishes the erasure on its
    /// own, and [`erasure`](Client::erasure) shows how far it is. It covers one namespace.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the filter is invalid or matches nearly everything.
    pub async fn erase(&self, filter: &str) -> Result<Erasure, Error> {
        self.call(ops::StartErasure { filter: filter.to_owned() }).await
    }

    /// Like [`erase`](Client::erase), for the data of exactly this subject, whichever characters it has.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the subject is empty.
    pub async fn erase_subject(&self, subject: &str) -> Result<Erasure, Error> {
        self.erase(&format!("subject:{}", windlass_protocol::filter::quote(subject))).await
    }

    /// Returns an erasure with its counts, and the time by which its last copy is gone.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if there is no such erasure.
    pub async fn erasure(&self, id: u64) -> Result<Erasure, Error> {
        self.call(ops::GetErasure { id }).await
    }

    /// Returns all queues, sorted by name.
    ///
    /// # Errors
    /// Returns an [`Error`] if the server is unreachable or rejects the request.
    pub async fn list_queues(&self) -> Result<Vec<QueueView>, Error> {
        self.call(ops::ListQueues).await
    }

    /// Pauses a queue, so that its jobs are no longer delivered to workers. The queue stays paused after a
    /// server restart.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn pause_queue(&self, queue: &str) -> Result<(), Error> {
        let queue = QueueName::new(queue)?;
        self.call(ops::PauseQueue { queue }).await.map(drop)
    }

    /// Resumes the delivery of jobs from a paused queue.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn resume_queue(&self, queue: &str) -> Result<(), Error> {
        let queue = QueueName::new(queue)?;
        self.call(ops::ResumeQueue { queue }).await.map(drop)
    }

    /// Deletes the waiting jobs of a queue, and returns their number. If `all` is `true`, dead and finished
    /// jobs are deleted too. Running jobs and the queue's settings stay.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::AnswerLost`] if the connection
    /// is lost. The server continues the purge in that case.
    pub async fn purge_queue(&self, queue: &str, all: bool) -> Result<u64, Error> {
        let queue = QueueName::new(queue)?;
        Ok(self.call(ops::PurgeQueue { queue, all }).await?.count)
    }

    /// Deletes a queue with all its jobs, and returns the number of deleted jobs. Running jobs are only
    /// deleted if `running` is `true`; otherwise the request fails while any job is running.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid, and [`Error::Server`] with the code
    /// `conflict` if jobs are running and `running` is `false`.
    pub async fn delete_queue(&self, queue: &str, running: bool) -> Result<u64, Error> {
        let queue = QueueName::new(queue)?;
        Ok(self.call(ops::DeleteQueue { queue, if_empty: false, running }).await?.count)
    }

    /// Makes the dead jobs of a queue ready to run again, and returns their number. If `kind` is given, only
    /// jobs of that kind are retried.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn retry_dead(&self, queue: &str, kind: Option<&str>) -> Result<u64, Error> {
        let (queue, kind) = (QueueName::new(queue)?, kind.map(str::to_owned));
        Ok(self.call(ops::RetryDead { queue, kind, reset_attempts: false }).await?.count)
    }

    /// Like [`retry_dead`](Client::retry_dead), but the jobs get all their attempts again.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn reset_and_retry_dead(&self, queue: &str, kind: Option<&str>) -> Result<u64, Error> {
        let (queue, kind) = (QueueName::new(queue)?, kind.map(str::to_owned));
        Ok(self.call(ops::RetryDead { queue, kind, reset_attempts: true }).await?.count)
    }

    /// Deletes the dead jobs of a queue, and returns their number. If `kind` is given, only jobs of that kind
    /// are deleted.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the queue name is invalid.
    pub async fn delete_dead(&self, queue: &str, kind: Option<&str>) -> Result<u64, Error> {
        let (queue, kind) = (QueueName::new(queue)?, kind.map(str::to_owned));
        Ok(self.call(ops::DeleteDead { queue, kind }).await?.count)
    }

    /// Returns all worker processes, sorted by name.
    ///
    /// # Errors
    /// Returns an [`Error`] if the server is unreachable or rejects the request.
    pub async fn list_workers(&self) -> Result<Vec<WorkerView>, Error> {
        self.call(ops::ListWorkers).await
    }

    /// Returns the node's job totals, rates and recent history.
    ///
    /// # Errors
    /// Returns an [`Error`] if the server is unreachable or rejects the request.
    pub async fn overview(&self) -> Result<Overview, Error> {
        self.call(ops::GetOverview).await
    }

    /// Creates a schedule, or replaces the schedule with the same name.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the schedule's job is invalid, and [`Error::Server`] if the cron
    /// expression or the time zone is invalid.
    pub async fn put_schedule(&self, schedule: impl IntoSchedule) -> Result<ScheduleView, Error> {
        let spec = schedule.into_spec()?;
        self.call(ops::PutSchedule { spec }).await
    }

    /// Returns all schedules, sorted by name.
    ///
    /// # Errors
    /// Returns an [`Error`] if the server is unreachable or rejects the request.
    pub async fn list_schedules(&self) -> Result<Vec<ScheduleView>, Error> {
        self.call(ops::ListSchedules).await
    }

    /// Returns the schedule with this name.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the schedule does not exist.
    pub async fn get_schedule(&self, name: &str) -> Result<ScheduleView, Error> {
        let name = name.to_owned();
        self.call(ops::GetSchedule { name }).await
    }

    /// Pauses a schedule, so that it does not fire until it is resumed.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the schedule does not exist.
    pub async fn pause_schedule(&self, name: &str) -> Result<ScheduleView, Error> {
        let name = name.to_owned();
        self.call(ops::PauseSchedule { name }).await
    }

    /// Resumes a paused schedule. The firings that it missed while it was paused are skipped.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the schedule does not exist.
    pub async fn resume_schedule(&self, name: &str) -> Result<ScheduleView, Error> {
        let name = name.to_owned();
        self.call(ops::ResumeSchedule { name }).await
    }

    /// Fires a schedule now, in addition to its regular firings.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the schedule does not exist or its [`Overlap`] forbids a firing, and
    /// [`Error::AnswerLost`] if the connection was lost before the response arrived.
    pub async fn trigger_schedule(&self, name: &str) -> Result<Enqueued, Error> {
        self.call(ops::TriggerSchedule { name: name.to_owned(), nominal: None }).await
    }

    /// Fires a schedule for one of its past times. The job gets the id of the planned firing.
    ///
    /// # Errors
    /// The same as for [`trigger_schedule`](Client::trigger_schedule), and [`Error::Server`] if `nominal` is
    /// not a past time of the schedule.
    pub async fn trigger_schedule_for(&self, name: &str, nominal: Timestamp) -> Result<Enqueued, Error> {
        self.call(ops::TriggerSchedule { name: name.to_owned(), nominal: Some(nominal) }).await
    }

    /// Returns when a schedule fired and why it skipped a time, in up to 200 lines, newest first.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the schedule does not exist.
    pub async fn list_firings(&self, name: &str) -> Result<FiringList, Error> {
        self.call(ops::ListFirings { name: name.to_owned() }).await
    }

    /// Deletes a schedule. The jobs that it has already enqueued are kept.
    ///
    /// # Errors
    /// Returns [`Error::Server`] if the schedule does not exist.
    pub async fn delete_schedule(&self, name: &str) -> Result<(), Error> {
        let name = name.to_owned();
        self.call(ops::DeleteSchedule { name }).await.map(drop)
    }
}

/// The definition of a recurring job. Pass it to [`Client::put_schedule`].
///
/// ```
/// use windlass_worker::{Job, Schedule};
/// let job = Job::new("report", &())?;
/// let nightly = Schedule::cron("nightly-report", "0 3 * * *", job).zone("Europe/Berlin");
/// # Ok::<(), windlass_worker::Error>(())
/// ```
#[derive(Debug, Clone)]
#[must_use = "a schedule does nothing until it is passed to `put_schedule`"]
pub struct Schedule {
    name: String,
    when: When,
    zone: String,
    catch_up: CatchUp,
    options: ScheduleOptions,
    work: ScheduledWork,
    topic: Option<String>,
    exchange: Option<String>,
}

/// What a schedule starts.
#[derive(Debug, Clone)]
enum ScheduledWork {
    Job(Box<Job>),
    Workflow(Box<(WorkflowSpec, WorkflowOptions)>),
}

impl Schedule {
    /// Creates a schedule from a cron expression with five, six or seven fields, or from a shorthand such as
    /// `@daily`.
    pub fn cron(name: impl Into<String>, expression: impl Into<String>, job: impl IntoJob) -> Schedule {
        Schedule::new(name.into(), When::Cron(expression.into()), ScheduledWork::Job(Box::new(Job::of(job))))
    }

    /// Creates a schedule that fires at a fixed interval, counted from its creation. The interval must be at
    /// least one second.
    pub fn every(name: impl Into<String>, interval: Duration, job: impl IntoJob) -> Schedule {
        Schedule::new(
            name.into(),
            When::EveryMs(millis(interval)),
            ScheduledWork::Job(Box::new(Job::of(job))),
        )
    }

    /// Like [`cron`](Schedule::cron), but starts a workflow, which must have no name. Write an interval as
    /// `@every 5m`.
    pub fn workflow(
        name: impl Into<String>,
        expression: impl Into<String>,
        workflow: WorkflowSpec,
    ) -> Schedule {
        Schedule::workflow_with(name, expression, (workflow, WorkflowOptions::default()))
    }

    /// Like [`workflow`](Schedule::workflow), for the [parts](crate::Workflow::into_parts) of a
    /// workflow with a deadline or a failure node.
    pub fn workflow_with(
        name: impl Into<String>,
        expression: impl Into<String>,
        workflow: (WorkflowSpec, WorkflowOptions),
    ) -> Schedule {
        Schedule::new(name.into(), When::Cron(expression.into()), ScheduledWork::Workflow(Box::new(workflow)))
    }

    fn new(name: String, when: When, work: ScheduledWork) -> Schedule {
        let (zone, catch_up) = ("UTC".to_owned(), CatchUp::default());
        Schedule {
            name,
            when,
            zone,
            catch_up,
            options: ScheduleOptions::default(),
            work,
            topic: None,
            exchange: None,
        }
    }

    /// Sets the IANA time zone in which the cron expression is evaluated. Defaults to `UTC`.
    pub fn zone(mut self, zone: impl Into<String>) -> Schedule {
        self.zone = zone.into();
        self
    }

    /// Skips the firings that were missed while no server was running. By default the schedule fires once,
    /// for the latest missed time.
    pub fn skip_missed(mut self) -> Schedule {
        (self.catch_up, self.options.catch_up_max) = (CatchUp::Skip, None);
        self
    }

    /// Fires for each of the latest `max` missed times, oldest first. `max` must be from 1 to 1,000.
    pub fn catch_up_all(mut self, max: u32) -> Schedule {
        (self.catch_up, self.options.catch_up_max) = (CatchUp::Latest, Some(max));
        self
    }

    /// Sets what happens if a time is due while the last job has not ended. Defaults to [`Overlap::Allow`].
    /// The server refuses the other policies together with a topic or a unique key.
    pub fn overlap(mut self, overlap: Overlap) -> Schedule {
        (self.options.overlap, self.options.starts_retry) = (overlap, false);
        self
    }

    /// Like [`Overlap::Skip`], but a due time starts the last job if that waits for its next attempt.
    pub fn overlap_retry(mut self) -> Schedule {
        (self.options.overlap, self.options.starts_retry) = (Overlap::Skip, true);
        self
    }

    /// Delays the jobs by less than `spread`, so that schedules with the same times do not start their jobs
    /// together. The delay depends only on the schedule's name.
    pub fn spread(mut self, spread: Duration) -> Schedule {
        self.options.spread_ms = millis(spread);
        self
    }

    /// Fires for no time before `start`. An interval is counted from `start`.
    pub fn from(mut self, start: SystemTime) -> Schedule {
        self.options.from = Some(timestamp(start));
        self
    }

    /// Fires for no time after `end`.
    pub fn until(mut self, end: SystemTime) -> Schedule {
        self.options.until = Some(timestamp(end));
        self
    }

    /// Publishes the job as a message with this topic, so that every [subscribed](Client::subscribe) queue
    /// gets a copy. The job's own queue is ignored.
    pub fn publish(mut self, topic: impl Into<String>) -> Schedule {
        self.topic = Some(topic.into());
        self
    }

    /// Sets the exchange for [`publish`](Schedule::publish). Defaults to `amq.topic`. Has no effect without a
    /// topic.
    pub fn exchange(mut self, name: impl Into<String>) -> Schedule {
        self.exchange = Some(name.into());
        self
    }
}

/// A value that [`Client::put_schedule`] accepts: a [`Schedule`] or the protocol's `ScheduleSpec`.
pub trait IntoSchedule {
    /// Converts the schedule to the form that is sent to the server.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the schedule's job is invalid.
    fn into_spec(self) -> Result<ScheduleSpec, Error>;
}

impl IntoSchedule for ScheduleSpec {
    fn into_spec(self) -> Result<ScheduleSpec, Error> {
        Ok(self)
    }
}

impl IntoSchedule for Schedule {
    fn into_spec(self) -> Result<ScheduleSpec, Error> {
        let ((queue, mut job), workflow) = match self.work {
            ScheduledWork::Job(job) => (job.into_parts()?, None),
            ScheduledWork::Workflow(_) if self.topic.is_some() => {
                return Err(Error::Invalid("a schedule with a workflow cannot publish a message".to_owned()));
            }
            ScheduledWork::Workflow(workflow) => ((QueueName::default(), body::blank()), Some(workflow)),
        };
        if job.id.is_some() || !matches!(job.run_at, RunAt::Now | RunAt::AfterMs(0)) {
            let text = "the job of a schedule cannot have an id, an idempotency key, a delay or a start time";
            return Err(Error::Invalid(text.to_owned()));
        }
        if let Some(topic) = &self.topic {
            job.publish_to(self.exchange.as_deref().unwrap_or(TOPIC_EXCHANGE), topic);
        }
        let mut spec = ScheduleSpec {
            name: self.name,
            when: self.when,
            zone: self.zone,
            catch_up: self.catch_up,
            queue,
            job,
            options: self.options,
        };
        if let Some(workflow) = workflow {
            let now = timestamp(SystemTime::now());
            spec.set_workflow_with(&workflow.0, &workflow.1, now)
                .map_err(|error| Error::Invalid(error.to_string()))?;
        }
        Ok(spec)
    }
}
