//! Typed requests for jobs, queues, workers and schedules.

use std::time::Duration;

use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobState;
use windlass_core::requests::{
    Enqueued, GroupLimits, GroupsView, JobPage, JobQuery, JobView, Overview, QueueEvents, QueueLimits,
    QueueLimitsView, QueueView, Request, Response, ScheduleView, TOPIC_EXCHANGE, WorkerView,
};
use windlass_core::schedule::{CatchUp, ScheduleSpec, When};
use windlass_core::time::millis;

use super::Client;
use crate::error::Error;
use crate::job::{IntoJob, Job};

/// All methods fail with [`Error::Server`] when the server refuses: no such thing, wrong state, bad name.
impl Client {
    /// Asks for an answer of this kind.
    pub(crate) async fn ask<T>(&self, request: Request, what: &'static str) -> Result<T, Error>
    where
        T: TryFrom<Response>,
    {
        self.call(request).await?.try_into().map_err(|_| Error::UnexpectedAnswer(what))
    }

    async fn order(&self, request: Request, what: &'static str) -> Result<(), Error> {
        self.ask::<u64>(request, what).await.map(drop)
    }

    /// Cancels a job that is not done; a running handler is told.
    ///
    /// # Errors
    /// [`Error::Server`] when the job is unknown or has ended.
    pub async fn cancel(&self, id: JobId) -> Result<JobView, Error> {
        self.job(id).cancel().await
    }

    /// Makes a dead, cancelled, expired or waiting job ready at once.
    ///
    /// # Errors
    /// [`Error::Server`] when the job is unknown or its state does not allow it.
    pub async fn retry(&self, id: JobId) -> Result<JobView, Error> {
        self.job(id).retry().await
    }

    /// Removes a job that is not running, with its history.
    ///
    /// # Errors
    /// [`Error::Server`] when the job is unknown or running.
    pub async fn delete(&self, id: JobId) -> Result<(), Error> {
        self.job(id).delete().await
    }

    /// A page of jobs.
    ///
    /// # Errors
    /// [`Error::Server`] for a cursor or limit that the server does not take.
    pub async fn list_jobs(&self, query: JobQuery) -> Result<JobPage, Error> {
        self.ask(Request::ListJobs(query), "list jobs").await
    }

    /// All queues, by name.
    ///
    /// # Errors
    /// [`Error`] when the server cannot be asked.
    pub async fn list_queues(&self) -> Result<Vec<QueueView>, Error> {
        self.ask(Request::ListQueues, "list queues").await
    }

    /// Hands out no more jobs of a queue; survives restarts.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name.
    pub async fn pause_queue(&self, queue: &str) -> Result<(), Error> {
        let queue = QueueName::new(queue)?;
        self.order(Request::PauseQueue { queue }, "pause queue").await
    }

    /// Hands out jobs of a queue again.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name.
    pub async fn resume_queue(&self, queue: &str) -> Result<(), Error> {
        let queue = QueueName::new(queue)?;
        self.order(Request::ResumeQueue { queue }, "resume queue").await
    }

    /// Sets how many finished jobs a queue remembers.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name.
    pub async fn set_retention(&self, queue: &str, finished_max: u32) -> Result<(), Error> {
        let queue = QueueName::new(queue)?;
        self.order(Request::SetRetention { queue, finished_max }, "set retention").await
    }

    /// Sets which ends of its jobs a queue publishes on the exchange `windlass.events`, with routing keys such as `job.dead.mail`. Without
    /// states it publishes none.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name, [`Error::Server`] for a state in which no job ends.
    pub async fn set_queue_events(
        &self,
        queue: &str,
        states: impl IntoIterator<Item = JobState>,
    ) -> Result<(), Error> {
        let events = QueueEvents { states: states.into_iter().collect() };
        let request = Request::SetQueueEvents { queue: QueueName::new(queue)?, events };
        self.ask::<QueueEvents>(request, "set queue events").await.map(drop)
    }

    /// Sets how many jobs of a queue run at once, and how many start within a time; [`QueueLimits::default`] removes both. Returns the
    /// limits and what is used of them.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name.
    pub async fn set_queue_limits(&self, queue: &str, limits: QueueLimits) -> Result<QueueLimitsView, Error> {
        let queue = QueueName::new(queue)?;
        let request = Request::SetQueueLimits { queue, limits };
        self.ask(request, "set queue limits").await
    }

    /// The limits of a queue, and what is used of them.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name.
    pub async fn queue_limits(&self, queue: &str) -> Result<QueueLimitsView, Error> {
        let queue = QueueName::new(queue)?;
        self.ask(Request::GetQueueLimits { queue }, "queue limits").await
    }

    /// Sets the limits of a group, of all groups that begin alike (`gold/*`), or of each group (`*`); [`GroupLimits::default`] removes them.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name; the server's `invalid` for limits that make no sense.
    pub async fn set_group_limits(
        &self,
        queue: &str,
        groups: impl Into<String>,
        limits: GroupLimits,
    ) -> Result<GroupsView, Error> {
        let (queue, groups) = (QueueName::new(queue)?, groups.into());
        let request = Request::SetGroupLimits { queue, groups, limits };
        self.ask(request, "set group limits").await
    }

    /// Sets how many jobs of a kind run at once in a queue, and how many start within a time; `at_once: Some(0)` pauses the kind, and
    /// [`QueueLimits::default`] removes its limits.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name; the server's `invalid` for limits that make no sense.
    pub async fn set_kind_limits(
        &self,
        queue: &str,
        kind: impl Into<String>,
        limits: QueueLimits,
    ) -> Result<GroupsView, Error> {
        let (queue, kind) = (QueueName::new(queue)?, kind.into());
        let request = Request::SetKindLimits { queue, kind, limits };
        self.ask(request, "set kind limits").await
    }

    /// Puts jobs that name no group into the one that this path of their payload names, such as `customer.id`; `None` ends that.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name; the server's `invalid` for a path that is none.
    pub async fn set_group_by(&self, queue: &str, path: Option<&str>) -> Result<GroupsView, Error> {
        let (queue, path) = (QueueName::new(queue)?, path.map(str::to_owned));
        self.ask(Request::SetGroupBy { queue, path }, "set group by").await
    }

    /// The groups of a queue and their limits.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name.
    pub async fn groups(&self, queue: &str) -> Result<GroupsView, Error> {
        let queue = QueueName::new(queue)?;
        self.ask(Request::ListGroups { queue }, "groups").await
    }

    /// Deletes a queue with all its jobs, and returns how many those were. Not while jobs run, unless `running` says that they may
    /// be lost.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name; the server's `conflict` while jobs run.
    pub async fn delete_queue(&self, queue: &str, running: bool) -> Result<u64, Error> {
        let queue = QueueName::new(queue)?;
        let request = Request::DeleteQueue { queue, if_empty: false, running };
        self.ask(request, "delete queue").await
    }

    /// Makes all dead jobs of a queue ready, of one kind or of every kind; returns how many.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name.
    pub async fn retry_dead(&self, queue: &str, kind: Option<&str>) -> Result<u64, Error> {
        let (queue, kind) = (QueueName::new(queue)?, kind.map(str::to_owned));
        self.ask(Request::RetryDead { queue, kind }, "retry dead jobs").await
    }

    /// Deletes all dead jobs of a queue, of one kind or of every kind; returns how many.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad name.
    pub async fn delete_dead(&self, queue: &str, kind: Option<&str>) -> Result<u64, Error> {
        let (queue, kind) = (QueueName::new(queue)?, kind.map(str::to_owned));
        self.ask(Request::DeleteDead { queue, kind }, "delete dead jobs").await
    }

    /// All worker processes, by name.
    ///
    /// # Errors
    /// [`Error`] when the server cannot be asked.
    pub async fn list_workers(&self) -> Result<Vec<WorkerView>, Error> {
        self.ask(Request::ListWorkers, "list workers").await
    }

    /// Totals, rates and history of the node.
    ///
    /// # Errors
    /// [`Error`] when the server cannot be asked.
    pub async fn overview(&self) -> Result<Overview, Error> {
        self.ask::<Box<_>>(Request::GetOverview, "overview").await.map(|overview| *overview)
    }

    /// Creates a schedule, or replaces the one of the same name.
    ///
    /// # Errors
    /// [`Error::Invalid`] when its job breaks a rule, [`Error::Server`] for a bad expression or zone.
    pub async fn put_schedule(&self, schedule: impl IntoSchedule) -> Result<ScheduleView, Error> {
        let spec = schedule.into_spec()?;
        self.ask::<Box<_>>(Request::PutSchedule(spec), "put schedule").await.map(|view| *view)
    }

    /// All schedules, by name.
    ///
    /// # Errors
    /// [`Error`] when the server cannot be asked.
    pub async fn list_schedules(&self) -> Result<Vec<ScheduleView>, Error> {
        self.ask(Request::ListSchedules, "list schedules").await
    }

    /// One schedule.
    ///
    /// # Errors
    /// [`Error::Server`] when there is none of that name.
    pub async fn get_schedule(&self, name: &str) -> Result<ScheduleView, Error> {
        let name = name.to_owned();
        self.ask::<Box<_>>(Request::GetSchedule { name }, "get schedule").await.map(|view| *view)
    }

    /// Lets a schedule fire no more until it is resumed.
    ///
    /// # Errors
    /// [`Error::Server`] when there is none of that name.
    pub async fn pause_schedule(&self, name: &str) -> Result<ScheduleView, Error> {
        let name = name.to_owned();
        self.ask::<Box<_>>(Request::PauseSchedule { name }, "pause schedule").await.map(|view| *view)
    }

    /// Lets a schedule fire again; what was missed meanwhile is not caught up.
    ///
    /// # Errors
    /// [`Error::Server`] when there is none of that name.
    pub async fn resume_schedule(&self, name: &str) -> Result<ScheduleView, Error> {
        let name = name.to_owned();
        self.ask::<Box<_>>(Request::ResumeSchedule { name }, "resume schedule").await.map(|view| *view)
    }

    /// Fires a schedule once now, beside its plan.
    ///
    /// # Errors
    /// [`Error::Server`] when there is none of that name; [`Error::AnswerLost`] when the connection broke meanwhile.
    pub async fn trigger_schedule(&self, name: &str) -> Result<Enqueued, Error> {
        let name = name.to_owned();
        let answers: Vec<Enqueued> = self.ask(Request::TriggerSchedule { name }, "trigger").await?;
        answers.first().copied().ok_or(Error::UnexpectedAnswer("trigger"))
    }

    /// Removes a schedule; its jobs stay.
    ///
    /// # Errors
    /// [`Error::Server`] when there is none of that name.
    pub async fn delete_schedule(&self, name: &str) -> Result<(), Error> {
        let name = name.to_owned();
        self.order(Request::DeleteSchedule { name }, "delete schedule").await
    }
}

/// A schedule to be created.
///
/// ```
/// use windlass_worker::{Job, Schedule};
/// let nightly = Schedule::cron("nightly-report", "0 3 * * *", Job::new("report", &())?).zone("Europe/Berlin");
/// # Ok::<(), windlass_worker::Error>(())
/// ```
#[derive(Debug, Clone)]
#[must_use = "a schedule does nothing until it is put"]
pub struct Schedule {
    name: String,
    when: When,
    zone: String,
    catch_up: CatchUp,
    job: Job,
    topic: Option<String>,
    exchange: Option<String>,
}

impl Schedule {
    /// Fires as a cron expression of five, six or seven fields says, or `@daily` and its kin.
    pub fn cron(name: impl Into<String>, expression: impl Into<String>, job: impl IntoJob) -> Schedule {
        Schedule::new(name.into(), When::Cron(expression.into()), Job::of(job))
    }

    /// Fires at a fixed interval, at least one second, counted from its creation.
    pub fn every(name: impl Into<String>, interval: Duration, job: impl IntoJob) -> Schedule {
        Schedule::new(name.into(), When::EveryMs(millis(interval)), Job::of(job))
    }

    fn new(name: String, when: When, job: Job) -> Schedule {
        let (zone, catch_up) = ("UTC".to_owned(), CatchUp::default());
        Schedule { name, when, zone, catch_up, job, topic: None, exchange: None }
    }

    /// IANA zone in which a cron expression is read. Defaults to `UTC`.
    pub fn zone(mut self, zone: impl Into<String>) -> Schedule {
        self.zone = zone.into();
        self
    }

    /// Does not fire for times that passed while no server ran. Defaults to firing once for the latest of them.
    pub fn skip_missed(mut self) -> Schedule {
        self.catch_up = CatchUp::Skip;
        self
    }

    /// Publishes the job as a message with this topic, so that every queue gets it that has [subscribed](Client::subscribe). The queue of
    /// the job does not count.
    pub fn publish(mut self, topic: impl Into<String>) -> Schedule {
        self.topic = Some(topic.into());
        self
    }

    /// Where a message is published. Defaults to `amq.topic`; without a topic it has no effect.
    pub fn exchange(mut self, name: impl Into<String>) -> Schedule {
        self.exchange = Some(name.into());
        self
    }
}

/// What [`Client::put_schedule`] takes: a [`Schedule`], or the wire form.
pub trait IntoSchedule {
    /// The wire form.
    ///
    /// # Errors
    /// [`Error::Invalid`] when the job breaks a rule.
    fn into_spec(self) -> Result<ScheduleSpec, Error>;
}

impl IntoSchedule for ScheduleSpec {
    fn into_spec(self) -> Result<ScheduleSpec, Error> {
        Ok(self)
    }
}

impl IntoSchedule for Schedule {
    fn into_spec(self) -> Result<ScheduleSpec, Error> {
        let (queue, mut job) = self.job.into_parts()?;
        if let Some(topic) = &self.topic {
            job.publish_to(self.exchange.as_deref().unwrap_or(TOPIC_EXCHANGE), topic);
        }
        Ok(ScheduleSpec {
            name: self.name,
            when: self.when,
            zone: self.zone,
            catch_up: self.catch_up,
            queue,
            job,
        })
    }
}
