//! Maps each request to the code that executes it. The match has no wildcard arm, so a new request does not
//! compile until it is handled here.

use windlass_core::access::{Caller, Grant};
use windlass_core::filter::Filter;
use windlass_core::id::QueueName;
use windlass_core::job::{JobSpec, JobState};
use windlass_core::queue::{CancelMode, Command, LeaseNote};
use windlass_core::requests::ops::{self, Accepted, ServerTime};
use windlass_core::requests::{
    ApiError, EnqueueOutcome, ErrorCode, JobPage, JobView, Request, Response, ScheduleView,
};
use windlass_core::routing::Change;
use windlass_core::schedule::ScheduleSpec;
use windlass_core::workflow::Census;

use super::authorization::describe;
use super::bulk::erasures;
use super::settings::change_settings;
use super::{DispatcherParts, accept_jobs, cluster, messages, namespaces, restore, schedule_runs, streams};
use super::{failures, store};
use crate::dead_letter::return_dead_letters;
use crate::queue::{Act, Wanted, next_request};

type Reply = Result<Response, ApiError>;

/// Matches a request, and makes the compiler check that each arm returns the result of its operation.
macro_rules! execute {
    ($request:expr; $unknown:ident => $error:expr; $($op:ident $({ $($fields:tt)* })? $(($whole:ident))? => $result:expr,)+) => {
        match $request {
            $(Request::$op $((ops::$op { $($fields)* }))? $(($whole))? => {
                let result: Result<<ops::$op as ops::Call>::Output, ApiError> = $result;
                result.map(Response::from)
            })+
            Request::Unknown($unknown) => Err($error),
        }
    };
}

impl DispatcherParts {
    /// Executes a request that has already been authorised.
    #[expect(clippy::too_many_lines, reason = "the match is a table with one arm for each request")]
    pub(super) async fn execute(&self, caller: &Caller, request: Request) -> Reply {
        let grant = &caller.grant;
        execute! {
            request;
            unknown => self.refuse_unknown(caller, *unknown).await;

            // Jobs
            Enqueue { queue, jobs } => self.enqueue(&queue, jobs).await,
            GetJob { id, queue } => Ok(*self.get_job(Wanted { id, queue: queue.as_ref(), grant }).await?),
            WaitJob { id, queue, timeout_ms } => {
                Ok(*self.wait_job(Wanted { id, queue: queue.as_ref(), grant }, timeout_ms).await?)
            },
            WaitJobs { jobs, timeout_ms } => self.wait_jobs(grant, jobs, timeout_ms).await,
            FindJob { queue, job } => self.find_by_key(grant, &queue, &job).await,
            SearchJobs(search) => self.search_jobs(grant, search).await,
            SummarizeJobs(query) => self.summarize(grant, *query).await,
            UpdateJob(update) => self.update_job(grant, update).await,
            CancelJob { id, queue } => self.cancel_job(Wanted { id, queue: queue.as_ref(), grant }).await,
            TerminateJob { id, queue } => {
                let command = Command::End { reply: next_request(), id, known: None, how: CancelMode::AtOnce };
                self.change_job(Wanted { id, queue: queue.as_ref(), grant }, command).await
            },
            RetryJob { id, queue, reset_attempts } => {
                let command = retry(reset_attempts).command(id);
                self.change_job(Wanted { id, queue: queue.as_ref(), grant }, command).await
            },
            DeleteJob { id, queue } => {
                self.act(Wanted { id, queue: queue.as_ref(), grant }, Act::Delete.command(id)).await?;
                Ok(ops::Done { count: 1 })
            },
            RetryDead(it) => self.act_on_dead(&it.queue, retry(it.reset_attempts), it.kind).await,
            DeleteDead { queue, kind } => self.act_on_dead(&queue, Act::Delete, kind).await,
            StartBulk(spec) => self.bulks.start(caller, *spec, self.changes.token()),
            ListBulks => Ok(self.bulks.list(grant)),
            GetBulk { id } => self.bulks.get(grant, id),
            CancelBulk { id } => self.bulks.cancel(grant, id),

            // Erasures
            CountErasure { filter } => Box::pin(erasures::count_erasure(self, &filter)).await,
            StartErasure { filter } => erasures::start_erasure(self, filter).await,
            ListErasures => Ok(self.bulks.erasures.list()),
            GetErasure { id } => self.bulks.erasures.get(id),

            // Queues
            ListQueues => self.list_queues(grant).await,
            GetQueue { queue } => self.queue_status(grant, &queue).await,
            PauseQueue { queue } => Ok(ops::Done { count: self.queue(&queue)?.set_paused(true).await? }),
            ResumeQueue { queue } => Ok(ops::Done { count: self.queue(&queue)?.set_paused(false).await? }),
            PurgeQueue(purge) => self.purge_queue(caller, purge).await,
            DeleteQueue { queue, if_empty, running } => {
                self.delete_queue(caller, queue, if_empty, running).await
            },
            CountDeletion { queue, deletion } => self.count_deletion(&queue, deletion).await,
            GetDemand { queues } => self.demand(caller, &queues).await,
            GetQueueSettings { queue } => self.settings_of(&self.queue(&queue)?).await,
            ChangeQueueSettings(it) => {
                self.settings_of(&change_settings(&self.registry, &it.queue, it.change).await?).await
            },
            DeclareQueue(call) => self.declare_queue(caller, *call).await,
            ListGroups { queue } => self.queue(&queue)?.read(|queue, _| queue.groups()).await,
            ChangeGroupLimits(change) => self.change_group_limits(change).await,
            SetKindLimits(call) => self.set_kind_limits(call).await,
            GetQueueDefaults => Ok(self.registry.defaults()),
            ChangeQueueDefaults(change) => self.change_defaults(*change).await,

            // Steps, signals and output
            ListSteps { id, queue, cursor, limit } => {
                self.list_steps(Wanted { id, queue: queue.as_ref(), grant }, cursor, limit).await
            },
            SaveValue(call) => self.registry.save_value(*call).await,
            AwaitAny(call) => self.registry.await_any(*call).await,
            ReportLateCall { lease, name } => self.registry.report_late_call(&lease, name).await,
            WakeOnCancel { lease } => self.wake_on_cancel(&lease).await,
            CancelChildren { lease, step } => self.workflows().cancel_children(&lease, &step).await,
            ExplainDelay { lease, reason } => {
                self.queue(&lease.queue)?.note(LeaseNote::DelayReason(lease.id, lease.token, reason));
                Ok(Accepted {})
            },
            SendSignal(call) => self.send_signal(grant, *call).await,
            ResetStep { id, queue, name, kind } => {
                self.reset_step(Wanted { id, queue: queue.as_ref(), grant }, name, kind).await
            },
            ResetFailures(call) => self.reset_failures(grant, *call).await,
            EmitOutput(call) => self.registry.emit(*call).await,
            FollowJobs(call) => self.follow_jobs(grant, *call).await,
            GetTime => Ok(ServerTime { now_ms: self.clock.now().wall }),

            // Budgets
            ListBudgets => Ok(self.budgets.list(grant)),
            GetBudget { budget } => self.budgets.get(grant, &budget),
            SetBudget(change) => self.budgets.set(grant, &change).await,
            DeclareBudget(call) => self.budgets.declare(caller, &call).await,
            DeleteBudget { budget, force } => self.budgets.delete(&budget, force).await,
            DrawFromBudget(call) => self.budgets.draw(*call).await,
            CorrectDraw(call) => self.budgets.correct(&call).await,

            // Workflows
            StartWorkflow { spec, options } => self.start_workflow(caller, *spec, *options).await,
            ListWorkflows(query) => self.list_workflows(grant, *query).await,
            CountWorkflows => Ok(self.workflows().census(Census::counts)),
            GetWorkflow { workflow } => self.get_workflow(grant, &workflow).await,
            MeasureWorkflow { workflow } => self.measure_workflow(grant, &workflow).await,
            WaitWorkflow { workflow, timeout_ms } => self.wait_workflow(grant, &workflow, timeout_ms).await,
            CancelWorkflow { workflow } => self.cancel_workflow(grant, &workflow).await,
            TerminateWorkflow { workflow } => self.terminate_workflow(grant, &workflow).await,
            RetryWorkflow { workflow } => self.retry_workflow(grant, &workflow).await,
            DeleteWorkflow { workflow } => self.delete_workflow(grant, &workflow).await,
            ListResults { node, cursor, limit } => self.list_results(grant, &node, cursor, limit).await,
            AddToBatch { addition, offset } => self.add_to_batch(caller, *addition, offset).await,
            CloseBatch { node } => self.close_batch(grant, &node).await,

            // Messages
            Publish(message) => self.publish(*message).await,
            PublishMany(messages) => self.publish_many(*messages).await,
            Subscribe(wanted) => self.change_routing(caller, Change::Subscribe(*wanted)).await,
            ListExchanges => Ok(self.router.with_table(|table| table.list_exchanges(grant))),
            PutExchange { exchange, kind } => self.put_exchange(caller, exchange, kind).await,
            DeleteExchange { exchange } => self.delete_exchange(caller, exchange).await,
            BindQueue { binding } => self.change_routing(caller, Change::BindQueue(binding)).await,
            UnbindQueue { binding } => self.change_routing(caller, Change::UnbindQueue(binding)).await,
            RouteMessage(call) => messages::route(&self.router, grant, call.exchange, &call.routing_key),
            GetQueueRouting { queue } => Ok(self.router.with_table(|it| it.describe_queue(grant, &queue))),
            Declare { objects, dry_run } => self.declare(caller, &objects, dry_run).await,
            ReturnDeadLetters(wanted) => {
                let (from, is_stopping) = (self.queue(&wanted.queue)?, || self.changes.is_closed());
                return_dead_letters(&self.router, grant, &from, *wanted, is_stopping).await
            },

            // Streams
            PutStream { stream, change } => self.put_stream(caller, stream, *change).await,
            ListStreams => Ok(streams::list(&self.router, grant)),
            GetStream { stream } => self.router.describe_stream(grant, &stream),
            DeleteStream { stream } => self.change_routing(caller, Change::DeleteStream(stream)).await,
            ReadStream(read) => self.read_stream(*read).await,
            SetStreamConsumer(call) => self.set_stream_consumer(caller, call).await,
            DeleteStreamConsumer(call) => self.delete_stream_consumer(caller, call).await,
            SubscribeToStream(wanted) => self.subscribe_to_stream(caller, wanted).await,

            // Schedules
            PutSchedule { spec } => self.put_schedule(spec).await,
            ListSchedules => self.list_schedules(grant).await,
            GetSchedule { name } => self.schedules.get(&name).await,
            PauseSchedule { name } => self.schedules.pause(&name).await,
            ResumeSchedule { name } => self.schedules.resume(&name).await,
            TriggerSchedule { name, nominal } => self.schedules.trigger(&name, nominal).await,
            DeleteSchedule { name } => self.schedules.delete(&name).await,
            ListFirings { name } => self.schedules.firings(&name).await,
            ListRuns { name } => self.list_runs(grant, name).await,
            ListLastRuns => {
                schedule_runs::forget_deleted_runs(self).await?;
                Ok(schedule_runs::last_runs(self, grant).await)
            },

            // Workers
            ListWorkers => self.list_workers(grant).await,
            LimitWorker(call) => self.limit_workers(*call).await,
            AnnounceStop { worker } => self.http_workers.announce_stop(caller, &worker).await.map(|()| Accepted {}),
            AnnounceBlock { worker } => self.http_workers.announce_block(caller, &worker).await.map(|()| Accepted {}),

            // Monitoring
            GetOverview => self.overview(grant).await,
            GetUsage => Ok(self.usage(grant)),
            ListFailures(query) => Box::pin(self.failures(grant, *query)).await,
            GetSeries(query) => Box::pin(failures::series_with_errors(self, grant, *query)).await,
            AddAnnotation { text } => self.annotate(&text).await.map(|()| ops::Done { count: 1 }),
            GetAlerts { brief } => Ok(self.alerts(grant, brief).await),
            SilenceAlert(call) => {
                self.access.check_silence(caller, &call.key)?;
                let now = self.clock.now().wall;
                self.history.alerts.change(&self.writer, |rules| rules.silence(*call, now)).await
            },
            SetQueueAlerts(call) => self.history.alerts.change(&self.writer, |it| it.set_queue_rules(&call)).await,
            TestAlerts => super::alerts::sender::send_test(self).await,
            ListConnections => Ok(self.connections(grant)),
            ListOutboxes => Ok(self.router.outboxes().list()),
            ListOutboxDatabases => Ok(self.router.outboxes().databases()),

            // Access
            CreateToken { spec } => self.access.create(spec).await,
            ListTokens => Ok(self.access.list_for(caller)),
            RevokeToken { token } => self.access.revoke_for(caller, &token).await,
            CreateClusterToken { spec } => self.access.create_for_cluster(spec).await,
            ListClusterTokens => Ok(self.access.list_for_cluster()),
            ListAudit { before, limit } => self.audit_page(caller, before, limit),

            // Nodes, namespaces and backups
            GetCluster => self.cluster_view(caller).await,
            DrainNode { node, hold_ms } => self.drain(node, hold_ms).await,
            SetMaintenance { node, is_on } => self.set_maintenance(&node, is_on).await,
            ListMaintenance => Ok(cluster::nodes_in_maintenance(&self.access)),
            AcceptClock(call) => self.accept_clock(call.dry_run).await,
            GetStore => Ok(store::store_status(self)),
            RewriteStore => Ok(store::rewrite_store(self)),
            ListNamespaces => namespaces::list(&self.access).await,
            CreateNamespace { name, change } => namespaces::create(&self.access, name, *change).await,
            ChangeNamespace { name, change } => namespaces::change(&self.access, name, *change).await,
            DeleteNamespace { name, force } => namespaces::delete(&self.access, name, force).await,
            StartBackup => self.start_backup(caller).await,
            ReadBackup { id, offset } => self.read_backup(id, offset).await,
            EndBackup { id } => Ok(ops::Done { count: self.writer.backups().end(id).into() }),
            StartRestore(spec) => restore::start(&self.access, *spec).await,
            WriteRestore { id, records } => restore::write(&self.access, id, records).await,
            EndRestore { id, records } => restore::end(&self.access, id, records).await,
        }
    }

    async fn enqueue(
        &self,
        queue: &QueueName,
        mut jobs: Vec<JobSpec>,
    ) -> Result<Vec<EnqueueOutcome>, ApiError> {
        accept_jobs(&mut jobs, &self.clock)?;
        // A late reply would otherwise create a permanent queue that nobody reads.
        if queue.is_amqp_reply()
            && !self.router.is_declared(queue)
            && self.registry.find(queue).is_none_or(|queue| queue.is_vacant())
        {
            let text = format!(
                "there is no reply queue {queue}; its AMQP client has gone, or takes direct replies over AMQP only"
            );
            return Err(ApiError::new(ErrorCode::NotFound, text));
        }
        self.registry.enqueue(queue, jobs, Vec::new()).await
    }

    async fn put_schedule(&self, spec: ScheduleSpec) -> Result<ScheduleView, ApiError> {
        spec.queues(self.clock.now().wall).iter().try_for_each(|queue| self.registry.check_name(queue))?;
        self.router.check_destination(&spec.job)?;
        self.schedules.put(spec).await
    }

    async fn act_on_dead(
        &self,
        queue: &QueueName,
        act: Act,
        kind: Option<String>,
    ) -> Result<ops::Done, ApiError> {
        // Select only jobs that were already dead when the request began. Otherwise a job that dies again
        // immediately would be retried for ever.
        let began = Some(self.clock.now().wall);
        let is_selected =
            |job: &JobView| job.ended_at <= began && kind.as_ref().is_none_or(|kind| *kind == job.kind);
        let count = self.registry.act_on_all(&self.queue(queue)?, act, JobState::Dead, is_selected).await?;
        Ok(ops::Done { count })
    }

    async fn list_schedules(&self, grant: &Grant) -> Result<Vec<ScheduleView>, ApiError> {
        let mut all = self.schedules.list().await?;
        all.retain(|schedule| crate::schedules::may_see(grant, &schedule.spec, self.clock.now().wall));
        Ok(all)
    }

    async fn search_jobs(&self, grant: &Grant, search: ops::SearchJobs) -> Result<JobPage, ApiError> {
        let (filter, now) = (Filter::parse(&search.filter)?.within(&grant.queues), self.clock.now().wall);
        let mut page = self.registry.list_jobs(&filter, search.cursor.as_deref(), search.limit, now).await?;
        self.name_workers(&mut page.jobs).await;
        Ok(page)
    }

    async fn purge_queue(&self, caller: &Caller, purge: ops::PurgeQueue) -> Result<ops::Done, ApiError> {
        let (queue, all) = (self.queue(&purge.queue)?, purge.all);
        self.audit.record_purge_start(caller, describe(&purge.into())).await;
        // A shutdown waits for audited requests, so a long purge must end early.
        let is_stopping = || self.changes.is_closed();
        Ok(ops::Done { count: self.registry.purge(&queue, all, is_stopping).await? })
    }
}

fn retry(reset_attempts: bool) -> Act {
    if reset_attempts { Act::ResetAndRetry } else { Act::Retry }
}
