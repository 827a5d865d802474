//! Checks the wire numbers of all enum variants, which `docs/contributing/protocol.md` lists. New variants
//! must be added at the end.

use windlass_core::id::{JobId, QueueName, WorkflowId};
use windlass_core::job::{AttemptOutcome, JobSpec, JobState, Payload, RunAt};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{
    AuditPage, BackupPart, BackupView, BulkAct, BulkSpec, ErrorCode, ExchangeKind, GroupLimits, GroupsView,
    JobAct, JobQuery, JobSearch, LengthLimits, LengthView, NodeState, Published, QueueEvents, QueueLimits,
    QueueLimitsView, Request, Response, Subscribe,
};
use windlass_core::requests::{
    BatchAdded, BatchAddition, EdgeKind, NodeRef, NodeResults, NodeWork, SignalSent, StepPage, StepState,
    WorkflowNodeState, WorkflowPage, WorkflowQuery, WorkflowStarted, WorkflowState,
};
use windlass_core::retry::Backoff;
use windlass_core::schedule::{CatchUp, When};
use windlass_core::time::Timestamp;
use windlass_core::wire::{LeaseRef, Token, encode_into};

fn first_byte<T: bincode::Encode>(value: &T) -> u8 {
    let mut out = Vec::new();
    encode_into(&mut out, value);
    out[0]
}

fn subscribe() -> Subscribe {
    Subscribe { queue: QueueName::default(), topics: Vec::new(), filter: String::new(), expires_ms: None }
}

fn bulk() -> BulkSpec {
    BulkSpec { act: BulkAct::Retry, filter: String::new(), reason: String::new(), pace: None, dry_run: false }
}

#[test]
fn request_variants_keep_their_wire_numbers() {
    let (id, queue, name) = (JobId([0; 16]), QueueName::default(), String::new());
    let requests = [
        (0, Request::Enqueue { queue: queue.clone(), jobs: Vec::new() }),
        (1, Request::GetJob { id }),
        (2, Request::ListJobs(JobQuery::default())),
        (3, Request::CancelJob { id }),
        (4, Request::RetryJob { id }),
        (5, Request::DeleteJob { id }),
        (6, Request::WaitJob { id, timeout_ms: 1 }),
        (7, Request::RetryDead { queue: queue.clone(), kind: None }),
        (8, Request::DeleteDead { queue: queue.clone(), kind: None }),
        (9, Request::ListQueues),
        (10, Request::PauseQueue { queue: queue.clone() }),
        (11, Request::ResumeQueue { queue: queue.clone() }),
        (12, Request::SetRetention { queue: queue.clone(), finished_max: 1 }),
        (13, Request::ListWorkers),
        (14, Request::GetOverview),
        (16, Request::ListSchedules),
        (17, Request::GetSchedule { name: name.clone() }),
        (18, Request::PauseSchedule { name: name.clone() }),
        (19, Request::ResumeSchedule { name: name.clone() }),
        (20, Request::TriggerSchedule { name: name.clone() }),
        (21, Request::DeleteSchedule { name }),
        (22, Request::SearchJobs(JobSearch::default())),
        (23, Request::StartBulk(bulk())),
        (24, Request::ListBulks),
        (25, Request::GetBulk { id: 1 }),
        (26, Request::CancelBulk { id: 1 }),
        (28, Request::ListTokens),
        (29, Request::RevokeToken { token: String::new() }),
        (30, Request::ListAudit { before: None, limit: None }),
        (31, Request::GetCluster),
        (32, Request::DrainNode { node: None, hold_ms: 0 }),
        (33, Request::JobOf { queue: QueueName::default(), id, act: JobAct::Get }),
        (34, Request::DeleteQueue { queue: queue.clone(), if_empty: false, running: false }),
        (36, Request::Subscribe(subscribe())),
        (132, Request::WaitJobs { jobs: Vec::new(), timeout_ms: 1 }),
        (131, Request::AddTopics(subscribe())),
        (37, Request::ListExchanges),
        (38, Request::PutExchange { exchange: String::new(), kind: ExchangeKind::Direct }),
        (39, Request::DeleteExchange { exchange: String::new() }),
        (42, Request::RouteMessage { exchange: None, routing_key: String::new() }),
        (43, Request::SetQueueLimits { queue: queue.clone(), limits: QueueLimits::default() }),
        (44, Request::GetQueueLimits { queue: queue.clone() }),
        (45, Request::SetQueueEvents { queue: queue.clone(), events: QueueEvents::default() }),
        (46, Request::GetQueueEvents { queue: queue.clone() }),
        (
            47,
            Request::SetGroupLimits {
                queue: queue.clone(),
                groups: String::new(),
                limits: GroupLimits::default(),
            },
        ),
        (48, Request::ListGroups { queue: queue.clone() }),
        (
            49,
            Request::SetKindLimits {
                queue: queue.clone(),
                kind: String::new(),
                limits: QueueLimits::default(),
            },
        ),
        (50, Request::SetGroupBy { queue, path: None }),
    ];
    for (number, request) in requests {
        assert_eq!(first_byte(&request), number, "{request:?}");
    }
}

#[test]
fn request_variants_of_protocol_4_keep_their_wire_numbers() {
    let (id, queue) = (JobId([0; 16]), QueueName::default());
    let requests = [
        (51, Request::GetQueueRouting { queue: queue.clone() }),
        (52, Request::ListOutboxes),
        (53, Request::SetQueueLength { queue: queue.clone(), limits: LengthLimits::default() }),
        (54, Request::GetQueueLength { queue: queue.clone() }),
        (55, Request::PurgeQueue { queue: queue.clone(), all: false }),
        (56, Request::ChangeRetention { queue: queue.clone(), change: Box::default() }),
        (57, Request::GetRetention { queue: queue.clone() }),
        (58, Request::UpdateJob { id, queue: None, update: Box::default() }),
        (
            59,
            Request::FindJob {
                queue: queue.clone(),
                job: Box::new(JobSpec::new("kind", Payload::default())),
            },
        ),
        (60, Request::ResetAndRetryJob { id, queue: None }),
        (61, Request::ResetAndRetryDead { queue: queue.clone(), kind: None }),
        (62, Request::StartBackup),
        (63, Request::ReadBackup { id: 1, offset: 0 }),
        (64, Request::EndBackup { id: 1 }),
        (65, Request::ListNamespaces),
        (66, Request::CreateNamespace { name: NamespaceName::default(), change: Box::default() }),
        (67, Request::ChangeNamespace { name: NamespaceName::default(), change: Box::default() }),
        (68, Request::DeleteNamespace { name: NamespaceName::default(), force: false }),
        (70, Request::ListClusterTokens),
        (71, Request::GetQueue { queue }),
        (72, Request::SummarizeJobs(Box::default())),
        (73, Request::ListFailures(Box::default())),
        (74, Request::GetSeries(Box::default())),
        (75, Request::AddAnnotation { text: String::new() }),
        (76, Request::ListAlerts),
        (77, Request::ListConnections),
        (91, Request::ListFirings { name: String::new() }),
        (92, Request::TriggerScheduleFor { name: String::new(), nominal: windlass_core::time::Timestamp(0) }),
        (93, Request::Declare { objects: Vec::new(), dry_run: false }),
        (96, Request::ListStreams),
        (102, Request::SubscribeToStream(Box::default())),
        (103, Request::GetQueueSettings { queue: QueueName::default() }),
        (104, Request::ChangeQueueSettings { queue: QueueName::default(), change: String::new() }),
        (105, Request::GetQueueDefaults),
        (106, Request::ChangeQueueDefaults { change: String::new() }),
        (107, Request::GetUsage),
        (125, windlass_core::requests::Deletion::Queue.count_in(&QueueName::default())),
        (126, Request::SetMaintenance { node: String::new(), is_on: true }),
        (127, Request::ListMaintenance),
        (133, Request::ListOutboxDatabases),
        (128, Request::StartRestore(Box::default())),
        (
            129,
            Request::WriteRestore {
                id: windlass_core::namespace::NamespaceId::default(),
                records: windlass_core::requests::RestoreRecords::default(),
            },
        ),
        (130, Request::EndRestore { id: windlass_core::namespace::NamespaceId::default(), records: None }),
        (108, Request::DeleteWorkflow { workflow: String::new() }),
        (109, Request::MeasureWorkflow { workflow: String::new() }),
    ];
    for (number, request) in requests {
        assert_eq!(first_byte(&request), number, "{request:?}");
    }
}

#[test]
fn variants_of_workflows_and_steps_keep_their_wire_numbers() {
    let (id, text, value) = (JobId([0; 16]), String::new, Payload::default);
    let node = || NodeRef { workflow: text(), node: text() };
    let lease = || LeaseRef { queue: QueueName::default(), id, token: Token { epoch: 1, delivery: 1 } };
    let requests = [
        (78, Request::StartWorkflow(Box::default())),
        (79, Request::ListWorkflows(WorkflowQuery::default())),
        (80, Request::GetWorkflow { workflow: text() }),
        (81, Request::WaitWorkflow { workflow: text(), timeout_ms: 1 }),
        (82, Request::CancelWorkflow { workflow: text() }),
        (83, Request::RetryWorkflow { workflow: text() }),
        (84, Request::ListResults { node: node(), cursor: None, limit: None }),
        (85, Request::AddToBatch(Box::new(BatchAddition { to: node(), jobs: Vec::new(), key: None }))),
        (86, Request::CloseBatch(node())),
        (87, Request::ListSteps { id, queue: None, cursor: None, limit: None }),
        (88, Request::SaveStep { lease: lease(), name: text(), value: value() }),
        (89, Request::AwaitSignal { lease: lease(), name: text(), timeout_ms: None }),
        (90, Request::SignalJob { id, queue: None, name: text(), value: value(), replace: false }),
        (
            110,
            Request::SaveAndForget {
                lease: lease(),
                name: text(),
                value: value(),
                forgotten: Box::default(),
            },
        ),
        (111, Request::AwaitFirst { lease: lease(), name: text(), signals: Vec::new(), timeout_ms: None }),
        (112, Request::AppendSignal { id, queue: None, name: text(), value: value(), key: None }),
        (113, Request::WakeOnCancel { lease: lease() }),
        (114, Request::TerminateJob { id, queue: None }),
        (
            115,
            Request::ResetStep {
                id,
                queue: None,
                name: text(),
                kind: windlass_core::requests::StepKind::Step,
            },
        ),
        (116, Request::StartWorkflowWith(Box::default(), Box::default())),
        (
            117,
            Request::AddToBatchAt {
                addition: Box::new(BatchAddition { to: node(), jobs: Vec::new(), key: None }),
                offset: 0,
            },
        ),
        (118, Request::TerminateWorkflow { workflow: text() }),
        (119, Request::SignalNode { node: node(), name: text(), value: value() }),
        (120, Request::FindWorkflows { name: text(), query: WorkflowQuery::default() }),
        (121, Request::CountWorkflows),
    ];
    for (number, request) in requests {
        assert_eq!(first_byte(&request), number, "{request:?}");
    }
}

#[test]
fn responses_and_values_of_workflows_keep_their_wire_numbers() {
    let (id, text) = (JobId([0; 16]), String::new);
    let responses = [
        (
            35,
            Response::WorkflowStarted(WorkflowStarted { id: WorkflowId(id), name: text(), duplicate: false }),
        ),
        (37, Response::Workflows(WorkflowPage::default())),
        (38, Response::NodeResults(NodeResults::default())),
        (39, Response::BatchAdded(BatchAdded { total: 0, duplicate: false })),
        (41, Response::Steps(StepPage::default())),
        (42, Response::SignalSent(SignalSent { duplicate: false })),
    ];
    for (number, response) in responses {
        assert_eq!(first_byte(&response), number, "{response:?}");
    }
    assert_eq!(first_byte(&NodeWork::Batch { results: false }), 1);
    let numbers = |names: &str, number: fn(&str) -> Option<u8>| {
        assert!(names.split(' ').map(number).eq((0..).map(Some).take(names.split(' ').count())), "{names}");
    };
    numbers("success end death", |name| EdgeKind::named(name).map(|one| first_byte(&one)));
    numbers("running succeeded dead cancelled", |name| {
        WorkflowState::named(name).map(|one| first_byte(&one))
    });
    numbers("held running succeeded dead cancelled skipped", |name| {
        WorkflowNodeState::named(name).map(|one| first_byte(&one))
    });
    numbers("saved suspended signalled timed_out", |name| StepState::named(name).map(|one| first_byte(&one)));
}

#[test]
fn response_variants_keep_their_wire_numbers() {
    let responses = [
        (0, Response::Enqueued(Vec::new())),
        (3, Response::Done { count: 1 }),
        (4, Response::Queues(Vec::new())),
        (5, Response::Workers(Vec::new())),
        (8, Response::Schedules(Vec::new())),
        (10, Response::Bulks(Vec::new())),
        (12, Response::Tokens(Vec::new())),
        (13, Response::Audit(AuditPage { entries: Vec::new(), next: None })),
        (14, Response::Cluster(Box::default())),
        (15, Response::Published(Published { id: JobId([0; 16]), queues: 1 })),
        (16, Response::Exchanges(Vec::new())),
        (17, Response::Bindings(Vec::new())),
        (18, Response::QueueLimits(QueueLimitsView::default())),
        (19, Response::QueueEvents(QueueEvents::default())),
        (20, Response::Groups(GroupsView::default())),
        (21, Response::QueueRouting(Box::default())),
        (22, Response::Outboxes(Vec::new())),
        (23, Response::QueueLength(LengthView::default())),
        (24, Response::Retention(Box::default())),
        (25, Response::Backup(BackupView::default())),
        (26, Response::BackupPart(BackupPart::default())),
        (27, Response::Namespace(Box::default())),
        (28, Response::Namespaces(Vec::new())),
        (30, Response::Summary(Box::default())),
        (31, Response::Failures(Box::default())),
        (32, Response::Series(Box::default())),
        (33, Response::Alerts(Vec::new())),
        (34, Response::Connections(Vec::new())),
        (43, Response::Firings(windlass_core::requests::FiringList::default())),
        (44, Response::Declared(Vec::new())),
        (47, Response::Streams(Vec::new())),
        (49, Response::StreamConsumer(Box::default())),
        (50, Response::QueueSettings(Box::default())),
        (51, Response::QueueDefaults(Box::default())),
        (52, Response::Usage(Box::default())),
        (53, Response::WorkflowCounts(windlass_core::requests::WorkflowCounts::default())),
        (54, Response::IncarnationPage(windlass_core::requests::IncarnationPage::default())),
        (55, Response::DeletionCount(windlass_core::requests::DeletionCount::default())),
        (57, Response::EndedJobs(Vec::new())),
        (56, Response::Names(Vec::new())),
        (58, Response::Streams(Vec::new()).wrap_full_view()),
    ];
    for (number, response) in responses {
        assert_eq!(first_byte(&response), number, "{response:?}");
    }
}

#[test]
fn error_codes_keep_their_wire_numbers() {
    use ErrorCode::{
        Busy, Conflict, Denied, Internal, Invalid, NotFound, StaleLease, StoreFailed, StoreFull, Timeout,
        TooLarge, Unavailable, Unsupported,
    };
    let codes = [
        Invalid,
        TooLarge,
        NotFound,
        Conflict,
        StaleLease,
        Busy,
        StoreFull,
        StoreFailed,
        Unavailable,
        Timeout,
        Denied,
        Unsupported,
        Internal,
    ];
    for (number, code) in codes.iter().enumerate() {
        assert_eq!(usize::from(first_byte(code)), number, "{code:?}");
    }
}

#[test]
fn job_states_and_other_small_enums_keep_their_wire_numbers() {
    for (number, state) in JobState::ALL.iter().enumerate() {
        assert_eq!(usize::from(first_byte(state)), number, "{state}");
    }
    for (number, state) in NodeState::ALL.iter().enumerate() {
        assert_eq!(usize::from(first_byte(state)), number, "{}", state.name());
    }
    use AttemptOutcome::{Cancelled, Failed, Lost, Released, Snoozed, Succeeded};
    for (number, outcome) in [Succeeded, Failed, Snoozed, Released, Lost, Cancelled].iter().enumerate() {
        assert_eq!(usize::from(first_byte(outcome)), number, "{outcome:?}");
    }
    let times = [RunAt::Now, RunAt::At(Timestamp(1)), RunAt::AfterMs(1)];
    assert_eq!(times.map(|at| first_byte(&at)), [0, 1, 2]);
    let policies = [
        Backoff::Fixed { delay_ms: 1, jitter_percent: 0 },
        Backoff::Exponential { base_ms: 1, factor_tenths: 20, max_ms: 2, jitter_percent: 0 },
        Backoff::List { delays_ms: vec![1], jitter_percent: 0 },
    ];
    assert_eq!(policies.map(|policy| first_byte(&policy)), [0, 1, 2]);
    assert_eq!([When::Cron(String::new()), When::EveryMs(1_000)].map(|when| first_byte(&when)), [0, 1]);
    assert_eq!([CatchUp::Latest, CatchUp::Skip].map(|catch_up| first_byte(&catch_up)), [0, 1]);
}

#[test]
fn requests_about_incarnations_keep_their_wire_numbers() {
    let text = String::new;
    let requests = [
        (122, Request::ReadIncarnation { read: Box::default(), incarnation: None }),
        (
            123,
            Request::StorePosition {
                stream: Default::default(),
                consumer: text(),
                position: Default::default(),
                incarnation: 1,
            },
        ),
        (
            124,
            Request::PutStreamWith {
                stream: Default::default(),
                change: Box::default(),
                consumer_expiry_ms: None,
            },
        ),
    ];
    for (number, request) in requests {
        assert_eq!(first_byte(&request), number, "{request:?}");
    }
}

#[test]
fn call_is_a_name_and_json() {
    let call = windlass_core::requests::calls::Call::named("a.b".to_owned(), "{}".to_owned());
    assert_eq!(super::bytes_of(&Request::Call(Box::new(call)))[4..], *b"\x86\x03a.b\x02{}");
    assert_eq!(super::bytes_of(&Response::of_call([1]))[4..], *b"\x3b\x03[1]");
}

#[test]
fn gossip_frame_keeps_its_encoding() {
    use windlass_core::wire::{GossipInvitation, GossipKey, ServerFrame};
    let invitation = GossipInvitation { addr: "a:1".into(), cluster: "c".into(), key: GossipKey([7; 32]) };
    let mut out = Vec::new();
    encode_into(&mut out, &ServerFrame::Gossip(Some(invitation)));
    assert_eq!(out, [&b"\x0c\x01\x03a:1\x01c"[..], &[7; 32]].concat());
}
