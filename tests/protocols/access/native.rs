//! Tests authorisation on the native port: every request with every role, worker registration, and tokens
//! limited to queues.

use windlass_core::access::{Operation, Role};
use windlass_core::budget::{Amount, Amounts};
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::ops::{
    AcceptClock, AnnounceBlock, AwaitAny, ChangeGroupLimits, DeclareQueue, EmitOutput, ExplainDelay,
    FollowJobs, FollowedJob, GetAlerts, GetDemand, GetTime, LimitWorker, ListLastRuns, ListRuns, OpenWait,
    Recipient, ReportLateCall, ResetFailures, ReturnDeadLetters, SaveValue, SendSignal, SetQueueAlerts,
    SilenceAlert, TestAlerts,
};
use windlass_core::requests::{
    Binding, BulkAct, BulkSpec, Deletion, EVENTS_EXCHANGE, ErrorCode, ExchangeKind, GroupLimits, JobQuery,
    Publish, QueueLimits, Request, Response, SeriesQuery, SettingsChange, StepKind, Subscribe, WorkflowQuery,
    ops,
};
use windlass_core::schedule::{CatchUp, ScheduleOptions, ScheduleSpec, When};
use windlass_core::wire::{LeaseRef, Token};
use windlass_worker::{Error, Worker};

use crate::access::support::{connect, is_denied, job, limited, make, queue, server_with_tokens, spec};
use crate::access::workflows;

const ID: JobId = JobId([7; 16]);

pub(crate) fn schedule(name: &str, into: &str) -> ScheduleSpec {
    ScheduleSpec {
        name: name.to_owned(),
        when: When::Cron("0 3 * * *".to_owned()),
        zone: "UTC".to_owned(),
        catch_up: CatchUp::Skip,
        queue: queue(into),
        job: JobSpec::new("report", Payload::json("null")),
        options: ScheduleOptions::default(),
    }
}

fn bulk() -> BulkSpec {
    let (filter, reason) = ("state:dead".to_owned(), String::new());
    BulkSpec { act: BulkAct::Retry, filter, reason, pace: None, dry_run: true }
}

fn publish() -> Publish {
    Publish { exchange: None, routing_key: "k".to_owned(), job: job(), must_route: false }
}

fn subscribe(queue: QueueName) -> Subscribe {
    Subscribe { queue, topics: Vec::new(), filter: String::new(), expires_ms: None, keep_others: false }
}

fn binding(queue_name: &str) -> Binding {
    let (exchange, routing_key) = ("amq.direct".to_owned(), "k".to_owned());
    Binding { exchange, queue: queue(queue_name), routing_key, filter: String::new() }
}

fn of_erasures() -> Vec<(Request, &'static str)> {
    let filter = || "subject:nobody".to_owned();
    vec![
        (ops::CountErasure { filter: filter() }.into(), "oa"),
        (ops::StartErasure { filter: filter() }.into(), "oa"),
        (Request::ListErasures, "oa"),
        (ops::GetErasure { id: 1 }.into(), "oa"),
    ]
}

fn of_budgets(queue: &QueueName, id: JobId) -> Vec<(Request, &'static str)> {
    let lease = LeaseRef { queue: queue.clone(), id, token: Token { epoch: 1, delivery: 99 } };
    let (budget, rates) = (|| "api".to_owned(), || vec!["calls=1/1h".parse().expect("a valid rate")]);
    let (step, amounts) = ("step".to_owned(), Amounts::from([("calls".to_owned(), Amount(1))]));
    vec![
        (ops::SetBudget { budget: budget(), rates: rates(), ..ops::SetBudget::default() }.into(), "oa"),
        (ops::DeclareBudget { budget: budget(), rates: rates(), apply: false }.into(), "woa"),
        (Request::ListBudgets, "voa"),
        (ops::GetBudget { budget: budget() }.into(), "voa"),
        (ops::CorrectDraw { lease: lease.clone(), draw: "0".repeat(32), used: amounts.clone() }.into(), "wa"),
        (ops::DrawFromBudget { lease, step, number: 1, budget: budget(), amounts }.into(), "wa"),
        (ops::DeleteBudget { budget: budget(), force: false }.into(), "oa"),
    ]
}

fn of_settings(queue: &QueueName) -> Vec<(Request, &'static str)> {
    vec![
        (Request::from(ops::GetQueueSettings { queue: queue.clone() }), "voa"),
        (
            Request::from(ops::ChangeQueueSettings {
                queue: queue.clone(),
                change: SettingsChange::default(),
            }),
            "oa",
        ),
        (Request::GetQueueDefaults, "voa"),
        (ops::ChangeQueueDefaults::default().into(), "oa"),
        (Request::GetUsage, "voa"),
        (ops::CountDeletion { queue: queue.clone(), deletion: Deletion::Queue }.into(), "voa"),
        (ops::SetMaintenance { node: "n".to_owned(), is_on: true }.into(), "oa"),
        (Request::ListMaintenance, "voa"),
        (Request::ListOutboxDatabases, "pwoa"),
        (Request::named("worker.stopping".to_owned(), r#"{"worker":"w"}"#.to_owned()), "wa"),
        (ReturnDeadLetters { queue: queue.clone(), ..ReturnDeadLetters::default() }.into(), "oa"),
        (Request::named("no.such".to_owned(), String::new()), "pwvoa"),
        (Request::StartRestore(Box::default()), "a"),
        (
            ops::WriteRestore {
                id: windlass_core::namespace::NamespaceId([1; 16]),
                records: windlass_core::requests::RestoreRecords::default(),
            }
            .into(),
            "a",
        ),
        (ops::EndRestore { id: windlass_core::namespace::NamespaceId([1; 16]), records: None }.into(), "a"),
    ]
}

/// Returns every request, paired with the first letters of the roles that may send it (producer, worker,
/// viewer, operator, admin).
pub(crate) fn requests(queue_name: &str, plan: &str, id: JobId) -> Vec<(Request, &'static str)> {
    let (name, queue) = (|| plan.to_owned(), || queue(queue_name));
    let gone = QueueName::new("gone").expect("the name is valid");
    let mut all = of_groups(&queue());
    all.extend(of_updates(&queue(), id));
    all.extend(of_admins());
    all.extend(of_erasures());
    all.extend(of_budgets(&queue(), id));
    all.extend(of_settings(&queue()));
    all.extend(of_streams(&queue()));
    all.extend(of_history(&queue()));
    all.extend(of_workflows(&queue(), plan, id));
    all.extend([
        (Request::from(ops::Enqueue { queue: queue(), jobs: vec![job()] }), "pwoa"),
        (Request::from(ops::GetJob { id, queue: None }), "pwvoa"),
        (Request::from(ops::WaitJobs { jobs: vec![(id, None)], timeout_ms: 1 }), "pwvoa"),
        (Request::from(ops::WaitJob { id, queue: None, timeout_ms: 1 }), "pwvoa"),
        (Request::from(ops::SearchJobs::from(JobQuery::default())), "voa"),
        (Request::ListQueues, "voa"),
        (Request::ListWorkers, "voa"),
        (Request::GetOverview, "voa"),
        (Request::ListSchedules, "voa"),
        (ops::GetSchedule { name: name() }.into(), "voa"),
        (Request::ListBulks, "voa"),
        (Request::from(ops::GetBulk { id: 1 }), "voa"),
        (Request::from(ops::CancelJob { id, queue: None }), "pwoa"),
        (Request::from(ops::RetryJob { id, queue: None, reset_attempts: false }), "oa"),
        (Request::from(ops::DeleteJob { id, queue: None }), "oa"),
        (Request::from(ops::RetryDead { queue: queue(), kind: None, reset_attempts: false }), "oa"),
        (Request::from(ops::DeleteDead { queue: queue(), kind: None }), "oa"),
        (Request::from(ops::PauseQueue { queue: queue() }), "oa"),
        (Request::from(ops::ResumeQueue { queue: queue() }), "oa"),
        (Request::from(ops::PurgeQueue { queue: queue(), all: false }), "oa"),
        (ops::PutSchedule { spec: schedule(plan, queue_name) }.into(), "oa"),
        (ops::PauseSchedule { name: name() }.into(), "oa"),
        (ops::ResumeSchedule { name: name() }.into(), "oa"),
        (ops::TriggerSchedule { name: name(), nominal: None }.into(), "oa"),
        (ops::ListFirings { name: name() }.into(), "voa"),
        (ops::DeleteSchedule { name: name() }.into(), "oa"),
        (Request::from(bulk()), "oa"),
        (Request::from(ops::CancelBulk { id: 1 }), "oa"),
        (Request::GetCluster, "voa"),
        (ops::DrainNode { node: None, hold_ms: 1 }.into(), "oa"),
        (ops::ListAudit { before: None, limit: None }.into(), "oa"),
        (Request::Publish(Box::new(publish())), "pwoa"),
        (Request::from(subscribe(queue())), "pwoa"),
        (Subscribe { keep_others: true, ..subscribe(queue()) }.into(), "pwoa"),
        (Request::ListExchanges, "voa"),
        (Request::ListOutboxes, "voa"),
        (ops::GetQueueRouting { queue: queue() }.into(), "voa"),
        (ops::RouteMessage { exchange: None, routing_key: String::new() }.into(), "voa"),
        (ops::PutExchange { exchange: "x".to_owned(), kind: ExchangeKind::Fanout }.into(), "pwoa"),
        (ops::BindQueue { binding: binding(queue_name) }.into(), "pwoa"),
        (
            ops::BindQueue {
                binding: Binding { exchange: EVENTS_EXCHANGE.to_owned(), ..binding(queue_name) },
            }
            .into(),
            "oa",
        ),
        (ops::UnbindQueue { binding: binding(queue_name) }.into(), "woa"),
        (ops::DeleteExchange { exchange: "x".to_owned() }.into(), "oa"),
        (Request::from(ops::DeleteQueue { queue: gone, if_empty: false, running: false }), "oa"),
    ]);
    all
}

/// Returns the requests that only admins may send.
fn of_admins() -> Vec<(Request, &'static str)> {
    vec![
        (Request::ListTokens, "a"),
        (ops::CreateToken { spec: spec("new", Role::Viewer) }.into(), "a"),
        (ops::RevokeToken { token: "nobody".to_owned() }.into(), "a"),
        (Request::ListNamespaces, "a"),
        (ops::CreateNamespace { name: NamespaceName::default(), change: Box::default() }.into(), "a"),
        (ops::ChangeNamespace { name: NamespaceName::default(), change: Box::default() }.into(), "a"),
        (ops::DeleteNamespace { name: NamespaceName::default(), force: false }.into(), "a"),
        (ops::CreateClusterToken { spec: spec("everywhere", Role::Viewer) }.into(), "a"),
        (Request::ListClusterTokens, "a"),
        (Request::StartBackup, "a"),
        (ops::ReadBackup { id: 1, offset: 0 }.into(), "a"),
        (ops::EndBackup { id: 1 }.into(), "a"),
    ]
}

/// Returns the requests that change a waiting job, reset attempts or find a job by its unique key.
fn of_updates(queue: &QueueName, id: JobId) -> Vec<(Request, &'static str)> {
    vec![
        (
            Request::from(ops::UpdateJob {
                id,
                queue: None,
                update: Box::new(windlass_core::requests::JobUpdate::default().priority(1)),
            }),
            "pwoa",
        ),
        (Request::from(ops::FindJob { queue: queue.clone(), job: Box::new(job()) }), "pwvoa"),
        (Request::from(ops::RetryJob { id, queue: None, reset_attempts: true }), "oa"),
        (Request::from(ops::RetryDead { queue: queue.clone(), kind: None, reset_attempts: true }), "oa"),
    ]
}

/// Returns the requests about failures, history and connections.
fn of_history(queue: &QueueName) -> Vec<(Request, &'static str)> {
    let of_queue = SeriesQuery { queue: Some(queue.clone()), ..SeriesQuery::default() };
    vec![
        (Request::from(ops::GetQueue { queue: queue.clone() }), "voa"),
        (Request::from(ops::SummarizeJobs::default()), "voa"),
        (Request::ListFailures(Box::default()), "voa"),
        (Request::GetSeries(Box::new(of_queue)), "voa"),
        (ops::AddAnnotation { text: "deploy".to_owned() }.into(), "pwoa"),
        (Request::ListConnections, "voa"),
        (ops::Declare { objects: Vec::new(), dry_run: false }.into(), "oa"),
    ]
}

/// Returns the requests about the stream that belongs to a queue.
fn of_streams(queue: &QueueName) -> Vec<(Request, &'static str)> {
    use windlass_core::requests::{PublishMany, ReadStream, StreamStart, SubscribeToStream};
    let (stream, consumer) = (|| self::queue(&format!("{queue}.log")), || "audit".to_owned());
    let many = PublishMany {
        exchange: None,
        routing_keys: vec!["k".to_owned()],
        jobs: vec![job()],
        must_route: false,
    };
    let subscription =
        SubscribeToStream { queue: queue.clone(), stream: stream(), ..SubscribeToStream::default() };
    let position = StreamStart::First;
    vec![
        (Request::PublishMany(Box::new(many)), "pwoa"),
        (ops::PutStream { stream: stream(), change: Box::default() }.into(), "pwoa"),
        (Request::ListStreams, "voa"),
        (ops::GetStream { stream: stream() }.into(), "wvoa"),
        (Request::ReadStream(Box::new(ReadStream { stream: stream(), ..ReadStream::default() })), "wvoa"),
        (
            ops::SetStreamConsumer {
                stream: stream(),
                consumer: consumer(),
                position,
                if_new: false,
                incarnation: None,
            }
            .into(),
            "woa",
        ),
        (ops::DeleteStreamConsumer { stream: stream(), consumer: consumer() }.into(), "woa"),
        (Request::SubscribeToStream(Box::new(subscription)), "woa"),
        (ops::DeleteStream { stream: stream() }.into(), "oa"),
    ]
}

/// Returns the requests about workflows, steps and signals.
fn of_workflows(queue: &QueueName, workflow: &str, id: JobId) -> Vec<(Request, &'static str)> {
    let lease = LeaseRef { queue: queue.clone(), id, token: Token { epoch: 1, delivery: 99 } };
    let (name, value) = (|| "step".to_owned(), || Payload::json("1"));
    let signal =
        |mode| SendSignal { mode, ..SendSignal::new(Recipient::Job(id, None), name(), value()) }.into();
    let mut all = vec![
        (workflows::start("new", &[queue.as_str()]), "pwoa"),
        (WorkflowQuery::default().into(), "voa"),
        (WorkflowQuery { name: Some("pay".to_owned()), ..WorkflowQuery::default() }.into(), "voa"),
        (Request::CountWorkflows, "voa"),
        (ops::ListSteps { id, queue: None, cursor: None, limit: None }.into(), "pwvoa"),
        (SaveValue::new(lease.clone(), name(), value()).into(), "wa"),
        (AwaitAny::new(lease.clone(), vec![OpenWait::new(name(), Vec::new(), None)]).into(), "wa"),
        (ReportLateCall { lease: lease.clone(), name: name() }.into(), "wa"),
        (ExplainDelay { lease: lease.clone(), reason: name() }.into(), "wa"),
        (ops::WakeOnCancel { lease: lease.clone() }.into(), "wa"),
        (ops::CancelChildren { lease: lease.clone(), step: "step".to_owned() }.into(), "wa"),
        (signal(ops::SignalMode::Single), "pwoa"),
        (signal(ops::SignalMode::Append), "pwoa"),
        (signal(ops::SignalMode::Replace), "pwoa"),
        (ops::ResetStep { id, queue: None, name: name(), kind: StepKind::Step }.into(), "oa"),
        (ResetFailures { filter: String::new(), cursor: None, hooks: false }.into(), "oa"),
        (EmitOutput { lease: lease.clone(), index: None, events: Vec::new() }.into(), "wa"),
        (FollowJobs::from(FollowedJob::new(id, None, 0)).into(), "pwvoa"),
        (GetTime.into(), "pwvoa"),
        (GetAlerts { brief: true }.into(), "voa"),
        (GetDemand { queues: Vec::new() }.into(), "wvoa"),
        (LimitWorker { worker: name(), concurrency: None }.into(), "oa"),
        (AnnounceBlock { worker: name() }.into(), "wa"),
        (SilenceAlert { key: "wait".to_owned(), for_ms: 0 }.into(), "oa"),
        (SetQueueAlerts { queue: lease.queue.clone(), off: false, max_wait_ms: None }.into(), "oa"),
        (ChangeGroupLimits::new(lease.queue.clone(), "*").into(), "oa"),
        (DeclareQueue::new(lease.queue).into(), "woa"),
        (TestAlerts.into(), "oa"),
        (AcceptClock::default().into(), "a"),
        (Request::GetStore, "oa"),
        (Request::RewriteStore, "a"),
        (ListRuns { name: name() }.into(), "voa"),
        (ListLastRuns.into(), "voa"),
        (Request::from(ops::TerminateJob { id, queue: None }), "oa"),
    ];
    all.extend(workflows::about(workflow, queue.as_str()));
    all
}

/// Returns the requests about groups and kinds.
fn of_groups(queue: &QueueName) -> Vec<(Request, &'static str)> {
    let (groups, limits) = ("*".to_owned(), GroupLimits::default());
    let (kind, kind_limits) = ("send".to_owned(), QueueLimits::default());
    vec![
        (Request::from(ops::ChangeGroupLimits::replacing(queue.clone(), groups, limits)), "oa"),
        (Request::from(ops::SetKindLimits { queue: queue.clone(), kind, limits: kind_limits }), "oa"),
        (Request::from(ops::ListGroups { queue: queue.clone() }), "voa"),
    ]
}

#[tokio::test]
async fn each_role_may_send_only_its_permitted_native_requests() {
    let (server, tokens) = server_with_tokens(false).await;
    let requests = requests("a", "s", ID);
    let mut asked: Vec<Operation> = requests.iter().map(|(request, _)| Operation::of(request)).collect();
    asked.sort_unstable();
    asked.dedup();
    // The table must cover every operation, except those that have no `Request`: HTTP worker calls, Faktory
    // commands, the handshake, and operations that depend on the role.
    let others = Operation::ALL.len() - asked.len();
    assert_eq!(
        others,
        [
            "greet",
            "queue.declare.compare",
            "fetch",
            "report",
            "heartbeat",
            "progress",
            "leave",
            "mutate",
            "flush",
            "remove",
            "inspect",
            "restrict",
            "limit stream",
            "update unstarted",
            "cancel unstarted"
        ]
        .len()
    );
    server.api().call(ops::Enqueue { queue: queue("a"), jobs: vec![job()] }).await.expect("a queue");
    for (role, token) in &tokens {
        let client = connect(&server, &token.secret).await.expect("the token is accepted");
        for (request, who) in &requests {
            let result = client.call(request.clone()).await;
            let may = who.contains(&role.name()[..1]);
            assert_eq!(!is_denied(&result), may, "{role} {request:?}: {result:?}");
        }
    }
}

/// A worker is refused if its token has a role other than worker or admin.
#[tokio::test]
async fn only_worker_and_admin_tokens_can_fetch_jobs() {
    let (server, tokens) = server_with_tokens(false).await;
    for (role, token) in &tokens {
        let worker = Worker::builder(server.native_addr().to_string())
            .token(&token.secret)
            .gossip(false)
            .queues(["a"])
            .handle("k", |_job: windlass_worker::JobCtx| async {})
            .build();
        let run = worker.run_until(tokio::time::sleep(std::time::Duration::from_millis(300)));
        let result = run.await;
        let may = matches!(role, Role::Worker | Role::Admin);
        assert_eq!(result.is_ok(), may, "{role}: {result:?}");
        assert!(may || is_denied(&result), "{role}: {result:?}");
    }
}

#[tokio::test]
async fn invalid_token_is_denied_and_not_echoed_in_the_error() {
    let (server, tokens) = server_with_tokens(false).await;
    let good = &tokens[0].1.secret;
    let other = windlass_core::access::AccessTokenText::new(1, [0; 32]).to_text();
    let last = if good.ends_with('0') { "1" } else { "0" };
    let wrong = format!("{}{last}", &good[..good.len() - 1]);
    for text in ["", "x", &wrong, &other, &good.to_uppercase()] {
        let result = connect(&server, text).await.map(|_| ());
        assert!(is_denied(&result), "{text}: {result:?}");
        assert!(!format!("{result:?}").contains(&good[20..]));
    }
    let none = windlass_worker::Client::connect(server.native_addr().to_string()).await.map(|_| ());
    assert!(is_denied(&none), "{none:?}");
}

#[tokio::test]
async fn queue_scoped_token_can_access_only_its_own_queues() {
    let (server, _) = server_with_tokens(false).await;
    let token =
        make(&server, limited("mail", Role::Operator, &["mail*"])).await.expect("the token is created");
    let api = server.api();
    let mut ids = Vec::new();
    for name in ["mail.eu", "other"] {
        let mut spec = job();
        spec.id = Some(JobId::v7(windlass_core::time::Timestamp(1_700_000_000_000), rand::random()));
        ids.extend(spec.id);
        api.call(ops::Enqueue { queue: queue(name), jobs: vec![spec] }).await.expect("enqueued");
        api.call(ops::PutSchedule { spec: schedule(name, name) }).await.expect("the schedule is saved");
    }
    let client = connect(&server, &token.secret).await.expect("the token is accepted");
    let code = |result: Result<Response, Error>| match result {
        Ok(_) => None,
        Err(Error::Server(e)) => Some(e.code),
        Err(other) => panic!("{other:?}"),
    };
    // Send each request once for a queue that the token covers, and once for another queue.
    type Make = fn(&str, JobId) -> Request;
    let pairs: [(Make, ErrorCode); 9] = [
        (|name, _| ops::Enqueue { queue: queue(name), jobs: vec![job()] }.into(), ErrorCode::Denied),
        (|name, _| ops::PauseQueue { queue: queue(name) }.into(), ErrorCode::Denied),
        (|name, _| ops::PutSchedule { spec: schedule("new", name) }.into(), ErrorCode::Denied),
        (|name, _| ops::GetSchedule { name: name.to_owned() }.into(), ErrorCode::NotFound),
        (|name, _| ops::DeleteSchedule { name: name.to_owned() }.into(), ErrorCode::NotFound),
        (|_, id| ops::GetJob { id, queue: None }.into(), ErrorCode::NotFound),
        (|_, id| ops::CancelJob { id, queue: None }.into(), ErrorCode::NotFound),
        (|_, id| ops::RetryJob { id, queue: None, reset_attempts: false }.into(), ErrorCode::NotFound),
        (|_, id| ops::DeleteJob { id, queue: None }.into(), ErrorCode::NotFound),
    ];
    for (make, refusal) in pairs {
        let asked = make("mail.eu", ids[0]);
        assert_eq!(code(client.call(asked.clone()).await), None, "{asked:?}");
        let asked = make("other", ids[1]);
        assert_eq!(code(client.call(asked.clone()).await), Some(refusal), "{asked:?}");
    }
    // A schedule of another queue cannot be moved into the token's queue.
    assert_eq!(
        code(client.call(Request::from(ops::PutSchedule { spec: schedule("other", "mail.eu") })).await),
        Some(ErrorCode::Denied)
    );
    let queues = client.list_queues().await.expect("queues");
    assert_eq!(queues.iter().map(|q| q.name.as_str()).collect::<Vec<_>>(), ["mail.eu"]);
    let page = client.list_jobs(JobQuery::default()).await.expect("jobs");
    assert!(!page.jobs.is_empty() && page.jobs.iter().all(|job| job.queue.as_str() == "mail.eu"));
    let all = client.call(ops::ListSchedules).await.expect("the request succeeds");
    assert!(all.iter().all(|schedule| schedule.spec.queue.as_str() == "mail.eu"));
    assert!(
        server.api().call(ops::GetJob { id: ids[1], queue: None }).await.is_ok(),
        "the job in the other queue still exists"
    );

    let worker =
        make(&server, limited("mailer", Role::Worker, &["mail*"])).await.expect("the token is created");
    for (name, may) in [("mail.eu", true), ("other", false)] {
        let worker = Worker::builder(server.native_addr().to_string())
            .token(&worker.secret)
            .gossip(false)
            .queues([name])
            .handle("k", |_job: windlass_worker::JobCtx| async {})
            .build();
        let result = worker.run_until(tokio::time::sleep(std::time::Duration::from_millis(300))).await;
        assert_eq!(result.is_ok(), may, "{name}: {result:?}");
        assert!(may || is_denied(&result), "{name}: {result:?}");
    }
}

#[tokio::test]
async fn first_token_must_be_an_admin_and_the_last_admin_cannot_be_revoked() {
    let server = windlass_scheduler::testing::TestServer::start();
    let open = windlass_worker::Client::connect(server.native_addr().to_string())
        .await
        .expect("no token is required yet");
    for early in [
        spec("ops", Role::Operator),
        windlass_core::requests::AccessTokenSpec { expires_in_ms: Some(5), ..spec("a", Role::Admin) },
    ] {
        let error = make(&server, early)
            .await
            .expect_err("the first token must be an admin token that does not expire");
        assert!(error.code == ErrorCode::Invalid && error.message.contains("--role admin"), "{error}");
    }
    open.call(ops::CreateToken { spec: spec("first", Role::Admin) })
        .await
        .expect("the creator of the first token gets its response");
    let error = open.call(ops::ListQueues).await;
    assert!(error.is_err(), "a connection without a token must be refused now: {error:?}");
    for (again, code) in [
        (spec("first", Role::Viewer), ErrorCode::Conflict),
        (spec("two words", Role::Viewer), ErrorCode::Invalid),
        (limited("boss", Role::Admin, &["a"]), ErrorCode::Invalid),
    ] {
        assert_eq!(make(&server, again).await.expect_err("refused").code, code);
    }
    let revoke = |token: &str| server.api().call(ops::RevokeToken { token: token.to_owned() });
    assert_eq!(
        revoke("first").await.expect_err("the last admin token cannot be revoked").code,
        ErrorCode::Conflict
    );
    assert_eq!(revoke("nobody").await.expect_err("unknown").code, ErrorCode::NotFound);
    make(&server, spec("second", Role::Admin)).await.expect("the token is created");
    revoke("first").await.expect("a second admin token exists");
}
