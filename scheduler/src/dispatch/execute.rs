//! Maps each request to the code that executes it. The match has no wildcard arm, so a new request does not
//! compile until it is handled here.

use windlass_core::access::{Caller, Grant, Operation};
use windlass_core::filter::Filter;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, JobState};
use windlass_core::queue::{Command, Ending, LeaseNote};
use windlass_core::requests::calls::{Accepted, Call, ExplainDelay, ServerTime};
use windlass_core::requests::{
    ApiError, ErrorCode, JobAct, JobQuery, JobSearch, JobView, QueueDefaultsChange, Request, Response,
    ScheduleView, SettingsChange, WorkflowOptions,
};
use windlass_core::routing::Change;
use windlass_core::schedule::ScheduleSpec;
use windlass_core::step::{StepAction, StepOptions};
use windlass_core::workflow::Census;

use super::authorization::describe;
use super::settings::{
    change_settings, events_of, groups_of, length_of, limits_of, retention_of, settings_of,
};
use super::{
    DispatcherParts, accept_jobs, cluster, messages, namespaces, restore, schedule_runs, settings, streams,
    wrong_response,
};
use crate::amqp::return_dead_letters;
use crate::queue::{Act, Wanted, next_request};
use crate::routing::ExistingConsumer;

type Reply = Result<Response, ApiError>;

impl DispatcherParts {
    /// Executes a request that has already been authorised.
    #[expect(clippy::too_many_lines, reason = "the match is a table with one arm for each request")]
    pub(super) async fn execute(&self, caller: &Caller, request: Request) -> Reply {
        let grant = &caller.grant;
        match request {
            Request::Enqueue { queue, jobs } => self.enqueue(&queue, jobs).await,
            Request::Call(call) => Box::pin(self.execute_call(caller, *call)).await,
            Request::ListJobs(query) => self.query_jobs(grant, &query).await,
            Request::SearchJobs(search) => self.search_jobs(grant, &search).await,
            Request::GetJob { id } => self.one_job(grant, id, None, JobAct::Get).await,
            Request::CancelJob { id } => self.one_job(grant, id, None, JobAct::Cancel).await,
            Request::RetryJob { id } => self.one_job(grant, id, None, JobAct::Retry).await,
            Request::DeleteJob { id } => self.one_job(grant, id, None, JobAct::Delete).await,
            Request::WaitJob { id, timeout_ms } => {
                self.one_job(grant, id, None, JobAct::Wait { timeout_ms }).await
            }
            Request::WaitJobs { jobs, timeout_ms } => self.wait_jobs(grant, jobs, timeout_ms).await,
            Request::JobOf { queue, id, act } => self.one_job(grant, id, Some(&queue), act).await,
            Request::UpdateJob { id, queue, update } => self.update_job(grant, id, queue, update).await,
            Request::FindJob { queue, job } => self.find_by_key(grant, &queue, &job).await,
            Request::ResetAndRetryJob { id, queue } => self.reset_and_retry(grant, id, queue).await,
            Request::ResetAndRetryDead { queue, kind } => {
                self.act_on_dead(&queue, Act::ResetAndRetry, kind).await
            }
            Request::RetryDead { queue, kind } => self.act_on_dead(&queue, Act::Retry, kind).await,
            Request::DeleteDead { queue, kind } => self.act_on_dead(&queue, Act::Delete, kind).await,
            Request::StartBulk(spec) => self.bulks.start(caller, spec, self.changes.token()),
            Request::ListBulks => Ok(self.bulks.list(grant)),
            Request::GetBulk { id } => self.bulks.get(grant, id),
            Request::CancelBulk { id } => self.bulks.cancel(grant, id),
            Request::ListQueues => self.list_queues(grant).await.map(Response::Queues),
            Request::PauseQueue { queue } => self.queue(&queue)?.set_paused(true).await.map(done),
            Request::ResumeQueue { queue } => self.queue(&queue)?.set_paused(false).await.map(done),
            Request::DeleteQueue { queue, if_empty, running } => {
                self.delete_queue(caller, queue, if_empty, running).await
            }
            Request::SetRetention { queue, finished_max } => self.set_retention(&queue, finished_max).await,
            Request::ChangeRetention { queue, change } => {
                retention_of(&change_settings(&self.registry, &queue, *change).await?).await
            }
            Request::CountDeletion { queue, deletion } => {
                self.count_deletion(&queue, deletion).await.map(Response::DeletionCount)
            }
            Request::GetRetention { queue } => retention_of(&self.queue(&queue)?).await,
            Request::GetQueueLimits { queue } => limits_of(&self.queue(&queue)?).await,
            Request::SetQueueLimits { queue, limits } => {
                limits_of(&change_settings(&self.registry, &queue, limits).await?).await
            }
            Request::GetQueueLength { queue } => length_of(&self.queue(&queue)?).await,
            Request::SetQueueLength { queue, limits } => {
                length_of(&change_settings(&self.registry, &queue, limits).await?).await
            }
            Request::PurgeQueue { queue, all } => self.purge_queue(caller, queue, all).await,
            Request::GetQueueEvents { queue } => events_of(&self.queue(&queue)?).await,
            Request::SetQueueEvents { queue, events } => {
                events_of(&change_settings(&self.registry, &queue, events).await?).await
            }
            Request::ListGroups { queue } => groups_of(&self.queue(&queue)?).await,
            Request::SetGroupLimits { queue, groups, limits } => {
                settings::set_group_limits(&self.registry, &queue, groups, limits).await
            }
            Request::SetKindLimits { queue, kind, limits } => {
                settings::set_kind_limits(&self.registry, &queue, kind, limits).await
            }
            Request::SetGroupBy { queue, path } => settings::set_group_by(&self.registry, &queue, path).await,
            Request::GetQueueSettings { queue } => settings_of(&self.router, &self.queue(&queue)?).await,
            Request::ChangeQueueSettings { queue, change } => {
                let queue =
                    change_settings(&self.registry, &queue, SettingsChange::from_json(&change)?).await?;
                settings_of(&self.router, &queue).await
            }
            Request::GetQueueDefaults => Ok(Response::QueueDefaults(Box::new(self.registry.defaults()))),
            Request::ChangeQueueDefaults { change } => {
                let change = QueueDefaultsChange::from_json(&change)?;
                self.change_defaults(change).await.map(Box::new).map(Response::QueueDefaults)
            }
            Request::GetUsage => Ok(Response::Usage(Box::new(self.usage(grant)))),
            Request::Publish(message) => self.publish(*message).await,
            Request::PublishMany(messages) => self.publish_many(*messages).await,
            Request::PutStream { stream, change } => self.put_stream(caller, stream, *change).await,
            Request::ListStreams => Ok(streams::list(&self.router, grant)),
            Request::GetStream { stream } => {
                self.router.describe_stream(grant, &stream).map(Box::new).map(Response::Stream)
            }
            Request::DeleteStream { stream } => {
                self.change_routing(caller, Change::DeleteStream(stream)).await
            }
            Request::ReadStream(read) => {
                self.read_stream(*read, None).await.map(|it| Response::StreamPage(it.page))
            }
            Request::ReadIncarnation { read, incarnation } => {
                self.read_stream(*read, incarnation).await.map(Response::IncarnationPage)
            }
            Request::StorePosition { stream, consumer, position, incarnation } => {
                let (existing, incarnation) = (ExistingConsumer::Move, Some(incarnation));
                self.set_stream_consumer(caller, stream, consumer, position, existing, incarnation).await
            }
            Request::PutStreamWith { stream, change, consumer_expiry_ms } => {
                let expiry = consumer_expiry_ms.map(std::time::Duration::from_millis);
                self.put_stream(caller, stream, change.consumer_expiry(expiry)).await
            }
            Request::SetStreamConsumer { stream, consumer, position, if_new } => {
                let existing = if if_new { ExistingConsumer::Keep } else { ExistingConsumer::Move };
                self.set_stream_consumer(caller, stream, consumer, position, existing, None).await
            }
            Request::DeleteStreamConsumer { stream, consumer } => {
                self.delete_stream_consumer(caller, &stream, &consumer).await
            }
            Request::SubscribeToStream(wanted) => self.subscribe_to_stream(caller, wanted).await,
            Request::Subscribe(topics) => self.change_routing(caller, Change::Subscribe(topics)).await,
            Request::AddTopics(topics) => self.change_routing(caller, Change::AddTopics(topics)).await,
            Request::BindQueue(binding) => self.change_routing(caller, Change::BindQueue(binding)).await,
            Request::UnbindQueue(binding) => self.change_routing(caller, Change::UnbindQueue(binding)).await,
            Request::ListExchanges => {
                Ok(Response::Exchanges(self.router.with_table(|table| table.list_exchanges(grant))))
            }
            Request::PutExchange { exchange, kind } => self.put_exchange(caller, exchange, kind).await,
            Request::DeleteExchange { exchange } => self.delete_exchange(caller, exchange).await,
            Request::RouteMessage { exchange, routing_key } => {
                messages::route(&self.router, grant, exchange, &routing_key)
            }
            Request::GetQueueRouting { queue } => Ok(Response::QueueRouting(Box::new(
                self.router.with_table(|table| table.describe_queue(grant, &queue)),
            ))),
            Request::ListSchedules => self.list_schedules(grant).await,
            Request::PutSchedule(spec) => self.put_schedule(spec).await,
            Request::GetSchedule { .. }
            | Request::PauseSchedule { .. }
            | Request::ResumeSchedule { .. }
            | Request::TriggerSchedule { .. }
            | Request::TriggerScheduleFor { .. }
            | Request::ListFirings { .. }
            | Request::DeleteSchedule { .. } => self.schedules.call(request).await,
            Request::CreateToken(spec) => {
                self.access.create(spec).await.map(Box::new).map(Response::TokenMade)
            }
            Request::ListTokens => Ok(Response::Tokens(self.access.list_for(caller))),
            Request::RevokeToken { token } => {
                Ok(Response::Tokens(vec![self.access.revoke_for(caller, &token).await?]))
            }
            Request::ListAudit { before, limit } => {
                self.audit_page(caller, before, limit).map(Response::Audit)
            }
            Request::StartBackup => self.start_backup(caller).await,
            Request::ReadBackup { id, offset } => self.read_backup(id, offset).await,
            Request::EndBackup { id } => Ok(done(self.writer.backups().end(id).into())),
            Request::ListWorkers => self.list_workers(grant).await.map(Response::Workers),
            Request::GetOverview => self.overview(grant).await.map(Box::new).map(Response::Overview),
            Request::ListOutboxes => Ok(Response::Outboxes(self.router.outboxes().list())),
            Request::ListOutboxDatabases => Ok(Response::Names(self.router.outboxes().databases())),
            Request::GetCluster => self.cluster_view(caller).await.map(Response::Cluster),
            Request::DrainNode { node, hold_ms } => self.drain(node, hold_ms).await,
            Request::SetMaintenance { node, is_on } => self.set_maintenance(&node, is_on).await,
            Request::ListMaintenance => Ok(Response::Names(cluster::nodes_in_maintenance(&self.access))),
            Request::StartRestore(spec) => restore::start(&self.access, *spec).await,
            Request::WriteRestore { id, records } => restore::write(&self.access, id, records).await,
            Request::EndRestore { id, records } => restore::end(&self.access, id, records).await,
            Request::ListNamespaces => namespaces::list(&self.access).await.map(Response::Namespaces),
            Request::CreateNamespace { name, change } => {
                namespaces::create(&self.access, name, *change).await
            }
            Request::ChangeNamespace { name, change } => {
                namespaces::change(&self.access, name, *change).await
            }
            Request::DeleteNamespace { name, force } => namespaces::delete(&self.access, name, force).await,
            Request::CreateClusterToken(spec) => {
                self.access.create_for_cluster(spec).await.map(Box::new).map(Response::TokenMade)
            }
            Request::ListClusterTokens => Ok(Response::Tokens(self.access.list_for_cluster())),
            Request::GetQueue { queue } => {
                self.queue_status(grant, &queue).await.map(Box::new).map(Response::Queue)
            }
            Request::SummarizeJobs(query) => {
                self.summarize(grant, *query).await.map(Box::new).map(Response::Summary)
            }
            Request::ListFailures(query) => {
                Box::pin(self.failures(grant, *query)).await.map(Box::new).map(Response::Failures)
            }
            Request::GetSeries(query) => self.series(grant, *query).await.map(Box::new).map(Response::Series),
            Request::AddAnnotation { text } => self.annotate(&text).await.map(|()| done(1)),
            Request::ListAlerts => Ok(Response::Alerts(self.alerts(grant).await)),
            Request::Declare { objects, dry_run } => self.declare(caller, &objects, dry_run).await,
            Request::ListConnections => Ok(Response::Connections(self.connections(grant))),
            Request::StartWorkflow(spec) => {
                self.start_workflow(caller, *spec, WorkflowOptions::default()).await
            }
            Request::StartWorkflowWith(spec, options) => self.start_workflow(caller, *spec, *options).await,
            Request::FindWorkflows { name, query } => self.list_workflows(grant, Some(name), query).await,
            Request::CountWorkflows => Ok(Response::WorkflowCounts(self.workflows().census(Census::counts))),
            Request::TerminateWorkflow { workflow } => self.terminate_workflow(grant, &workflow).await,
            Request::SignalNode { node, name, value } => {
                self.signal_node(grant, &node, name, value, StepOptions::default()).await
            }
            Request::ListWorkflows(query) => self.list_workflows(grant, None, query).await,
            Request::GetWorkflow { workflow } => self.get_workflow(grant, &workflow).await,
            Request::WaitWorkflow { workflow, timeout_ms } => {
                self.wait_workflow(grant, &workflow, timeout_ms).await
            }
            Request::CancelWorkflow { workflow } => self.cancel_workflow(grant, &workflow).await,
            Request::DeleteWorkflow { workflow } => self.delete_workflow(grant, &workflow).await,
            Request::MeasureWorkflow { workflow } => self.measure_workflow(grant, &workflow).await,
            Request::RetryWorkflow { workflow } => self.retry_workflow(grant, &workflow).await,
            Request::ListResults { node, cursor, limit } => {
                self.list_results(grant, &node, cursor, limit).await
            }
            Request::AddToBatch(addition) => self.add_to_batch(caller, *addition, None).await,
            Request::AddToBatchAt { addition, offset } => {
                self.add_to_batch(caller, *addition, Some(offset)).await
            }
            Request::CloseBatch(node) => self.close_batch(grant, &node).await,
            Request::ListSteps { id, queue, cursor, limit } => {
                self.list_steps(Wanted { id, queue: queue.as_ref(), grant }, cursor, limit).await
            }
            Request::SaveStep { lease, name, value } => {
                self.registry.under_lease(&lease, name, StepAction::Save(lease.token, value)).await
            }
            Request::SaveAndForget { lease, name, value, forgotten } => {
                self.registry
                    .under_lease(&lease, name, StepAction::SaveAndForget(lease.token, value, *forgotten))
                    .await
            }
            Request::AwaitSignal { lease, name, timeout_ms } => {
                self.registry
                    .under_lease(&lease, name, StepAction::Wait { token: lease.token, timeout_ms })
                    .await
            }
            Request::AwaitFirst { lease, name, signals, timeout_ms } => {
                let action = StepAction::WaitForFirst { token: lease.token, timeout_ms, signals };
                self.registry.under_lease(&lease, name, action).await
            }
            Request::WakeOnCancel { lease } => self.wake_on_cancel(&lease).await,
            Request::SignalJob { id, queue, name, value, replace } => {
                let action = match replace {
                    true => StepAction::Replace(value),
                    false => StepAction::Signal { value, even_if_dead: false },
                };
                self.signal_job(
                    Wanted { id, queue: queue.as_ref(), grant },
                    name,
                    action,
                    StepOptions::default(),
                )
                .await
            }
            Request::AppendSignal { id, queue, name, value, key } => {
                let action = StepAction::Append { value, key };
                self.signal_job(
                    Wanted { id, queue: queue.as_ref(), grant },
                    name,
                    action,
                    StepOptions::default(),
                )
                .await
            }
            Request::ResetStep { id, queue, name, kind } => {
                self.reset_step(Wanted { id, queue: queue.as_ref(), grant }, name, kind).await
            }
            Request::TerminateJob { id, queue } => {
                let command = Command::End { reply: next_request(), id, known: None, how: Ending::AtOnce };
                let job = self.act(Wanted { id, queue: queue.as_ref(), grant }, command).await?;
                job.map(Response::Job).ok_or_else(wrong_response)
            }
        }
    }

    async fn execute_call(&self, caller: &Caller, call: Call) -> Reply {
        match call {
            Call::ReturnDeadLetters(wanted) => {
                let (from, is_stopping) = (self.queue(&wanted.queue)?, || self.changes.is_closed());
                let returning = return_dead_letters(&self.router, &caller.grant, &from, wanted, is_stopping);
                returning.await.map(Response::of_call)
            }
            Call::SaveValue(call) => self.registry.save_value(call).await.map(Response::of_call),
            Call::ExplainDelay(ExplainDelay { lease, reason, .. }) => {
                self.queue(&lease.queue)?.note(LeaseNote::DelayReason(lease.id, lease.token, reason));
                Ok(Response::of_call(Accepted::default()))
            }
            Call::AnnounceStop(call) => self
                .polls
                .announce_stop(caller, &call.worker)
                .map(|()| Response::of_call(Accepted::default())),
            Call::AnnounceBlock(call) => self
                .polls
                .announce_block(caller, &call.worker)
                .map(|()| Response::of_call(Accepted::default())),
            Call::LimitWorker(call) => self.limit_workers(call).await.map(Response::of_call),
            Call::GetDemand(call) => self.demand(caller, &call.queues).await.map(Response::of_call),
            Call::AwaitAny(call) => self.registry.await_any(call).await.map(Response::of_call),
            Call::CheckWaits(call) => self.registry.check_waits(call).await.map(Response::of_call),
            Call::ReportLateCall(call) => self.registry.report_late_call(call).await.map(Response::of_call),
            Call::SendSignal(call) => self.send_signal(&caller.grant, call).await.map(Response::of_call),
            Call::ResetFailures(call) => {
                self.reset_failures(&caller.grant, call).await.map(Response::of_call)
            }
            Call::EmitOutput(call) => self.registry.emit(call).await.map(Response::of_call),
            Call::FollowJobs(call) => self.follow_jobs(&caller.grant, call).await.map(Response::of_call),
            Call::GetAlerts(_) => Ok(Response::of_call(self.alert_status(&caller.grant).await)),
            Call::SilenceAlert(call) => {
                self.access.check_silence(caller, &call.key)?;
                let now = self.clock.now().wall;
                self.history
                    .alerts
                    .change(&self.writer, |rules| rules.silence(call, now))
                    .await
                    .map(Response::of_call)
            }
            Call::SetQueueAlerts(call) => self
                .history
                .alerts
                .change(&self.writer, |rules| rules.set_queue(&call))
                .await
                .map(Response::of_call),
            Call::TestAlerts(_) => super::alerts::sender::send_test(self).await.map(Response::of_call),
            Call::ListRuns(call) => self.list_runs(&caller.grant, call.name).await.map(Response::of_call),
            Call::ListLastRuns(_) => {
                Ok(Response::of_call(schedule_runs::last_runs(self, &caller.grant).await))
            }
            Call::AcceptClock(call) => self.accept_clock(call.dry_run).await.map(Response::of_call),
            Call::GetTime(_) => Ok(Response::of_call(ServerTime { now_ms: self.clock.now().wall })),
            Call::ChangeGroupLimits(call) => super::settings::change_group_limits(&self.registry, call).await,
            Call::DeclareQueue(call) => super::settings::declare(self, caller, call).await,
            Call::Unknown(call) => Err(call.error),
            _ => Err(wrong_response()),
        }
    }

    async fn enqueue(&self, queue: &QueueName, mut jobs: Vec<JobSpec>) -> Reply {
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
        self.registry.enqueue(queue, jobs, Vec::new()).await.map(Response::Enqueued)
    }

    async fn put_schedule(&self, spec: ScheduleSpec) -> Reply {
        spec.queues(self.clock.now().wall).iter().try_for_each(|queue| self.registry.check_name(queue))?;
        self.router.check_destination(&spec.job)?;
        self.schedules.call(Request::PutSchedule(spec)).await
    }

    async fn act_on_dead(&self, queue: &QueueName, act: Act, kind: Option<String>) -> Reply {
        // Select only jobs that were already dead when the request began. Otherwise a job that dies again
        // immediately would be retried for ever.
        let began = Some(self.clock.now().wall);
        let is_selected =
            |job: &JobView| job.ended_at <= began && kind.as_ref().is_none_or(|kind| *kind == job.kind);
        self.registry.act_on_all(&self.queue(queue)?, act, JobState::Dead, is_selected).await.map(done)
    }

    async fn list_schedules(&self, grant: &Grant) -> Reply {
        let all = self.schedules.call(Request::ListSchedules).await?;
        let mut all = Vec::<ScheduleView>::try_from(all).map_err(|_| wrong_response())?;
        all.retain(|schedule| crate::schedules::may_see(grant, &schedule.spec, self.clock.now().wall));
        Ok(Response::Schedules(all))
    }

    async fn one_job(&self, grant: &Grant, id: JobId, queue: Option<&QueueName>, act: JobAct) -> Reply {
        let wanted = Wanted { id, queue, grant };
        match act {
            JobAct::Get => self.get_job(wanted).await.map(Response::Job),
            JobAct::Cancel => {
                let command = match Operation::CancelJob.for_role(grant.role) {
                    Operation::CancelJob => Act::Cancel.command(id),
                    _ => Command::CancelUnstarted { reply: next_request(), id, known: None },
                };
                self.act(wanted, command).await?.map(Response::Job).ok_or_else(wrong_response)
            }
            JobAct::Retry => {
                self.act(wanted, Act::Retry.command(id)).await?.map(Response::Job).ok_or_else(wrong_response)
            }
            JobAct::Delete => {
                self.act(wanted, Act::Delete.command(id)).await.map(|_| Response::Done { count: 1 })
            }
            JobAct::Wait { timeout_ms } => self.wait_job(wanted, timeout_ms).await.map(Response::Job),
        }
    }

    async fn list_jobs(&self, filter: &Filter, cursor: Option<&str>, limit: Option<u32>) -> Reply {
        let mut page = self.registry.list_jobs(filter, cursor, limit, self.clock.now().wall).await?;
        self.name_workers(&mut page.jobs).await;
        Ok(Response::Jobs(page))
    }

    async fn search_jobs(&self, grant: &Grant, search: &JobSearch) -> Reply {
        let filter = Filter::parse(&search.filter)?.within(&grant.queues);
        self.list_jobs(&filter, search.cursor.as_deref(), search.limit).await
    }

    async fn query_jobs(&self, grant: &Grant, query: &JobQuery) -> Reply {
        let filter = Filter::of_query(query).within(&grant.queues);
        self.list_jobs(&filter, query.cursor.as_deref(), query.limit).await
    }

    async fn set_retention(&self, queue: &QueueName, finished_max: u32) -> Reply {
        self.queue(queue)?
            .request(|reply| Command::change_settings(reply, SettingsChange::keeping_finished(finished_max)))
            .await
            .map(done)
    }

    async fn purge_queue(&self, caller: &Caller, queue: QueueName, all: bool) -> Reply {
        let handle = self.queue(&queue)?;
        self.audit.note_purge_start(caller, describe(&Request::PurgeQueue { queue, all })).await;
        // A shutdown waits for audited requests, so a long purge must end early.
        let is_stopping = || self.changes.is_closed();
        self.registry.purge(&handle, all, is_stopping).await.map(done)
    }
}

fn done(count: u64) -> Response {
    Response::Done { count }
}
