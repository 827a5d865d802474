//! Checks the wire numbers of all enum variants, which `docs/contributing/protocol.md` lists. New variants
//! must be added at the end.

use windlass_core::id::{JobId, QueueName, WorkflowId};
use windlass_core::job::{AttemptOutcome, JobSpec, JobState, Payload, RunAt};
use windlass_core::requests::{BackupPart, ErrorCode, Published, Request, Response, Subscribe, ops};
use windlass_core::requests::{
    BatchAdded, BatchAddition, EdgeKind, NodeRef, NodeResults, NodeWork, StepPage, StepState,
    WorkflowNodeState, WorkflowStarted, WorkflowState,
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
    Subscribe {
        queue: QueueName::default(),
        topics: Vec::new(),
        filter: String::new(),
        expires_ms: None,
        keep_others: false,
    }
}

#[test]
fn request_variants_keep_their_wire_numbers() {
    let (id, queue) = (JobId([0; 16]), QueueName::default());
    let requests = [
        (0, Request::from(ops::Enqueue { queue: queue.clone(), jobs: Vec::new() })),
        (1, Request::from(ops::GetJob { id, queue: None })),
        (3, Request::from(ops::CancelJob { id, queue: None })),
        (4, Request::from(ops::RetryJob { id, queue: None, reset_attempts: false })),
        (5, Request::from(ops::DeleteJob { id, queue: None })),
        (6, Request::from(ops::WaitJob { id, queue: None, timeout_ms: 1 })),
        (33, ops::GetJob { id, queue: Some(queue) }.into()),
        (36, Request::from(subscribe())),
        (132, Request::from(ops::WaitJobs { jobs: Vec::new(), timeout_ms: 1 })),
        (131, Subscribe { keep_others: true, ..subscribe() }.into()),
    ];
    for (number, request) in requests {
        assert_eq!(first_byte(&request), number, "{request:?}");
    }
}

#[test]
fn request_variants_of_protocol_4_keep_their_wire_numbers() {
    let (id, queue) = (JobId([0; 16]), QueueName::default());
    let requests = [
        (58, Request::from(ops::UpdateJob { id, queue: None, update: Box::default() })),
        (59, Request::from(ops::FindJob { queue, job: Box::new(JobSpec::new("kind", Payload::default())) })),
        (73, Request::ListFailures(Box::default())),
        (93, Request::from(ops::Declare { objects: Vec::new(), dry_run: false })),
        (122, Request::ReadStream(Box::default())),
        (
            129,
            Request::from(ops::WriteRestore {
                id: windlass_core::namespace::NamespaceId::default(),
                records: windlass_core::requests::RestoreRecords::default(),
            }),
        ),
    ];
    for (number, request) in requests {
        assert_eq!(first_byte(&request), number, "{request:?}");
    }
}

#[test]
fn variants_of_workflows_and_steps_keep_their_wire_numbers() {
    let (id, text) = (JobId([0; 16]), String::new);
    let node = || NodeRef { workflow: text(), node: text() };
    let lease = || LeaseRef { queue: QueueName::default(), id, token: Token { epoch: 1, delivery: 1 } };
    let addition = Box::new(BatchAddition { to: node(), jobs: Vec::new(), key: None });
    let requests = [
        (84, Request::from(ops::ListResults { node: node(), cursor: None, limit: None })),
        (86, ops::CloseBatch { node: node() }.into()),
        (87, ops::ListSteps { id, queue: None, cursor: None, limit: None }.into()),
        (113, ops::WakeOnCancel { lease: lease() }.into()),
        (116, ops::StartWorkflow { spec: Box::default(), options: Box::default() }.into()),
        (135, ops::AddToBatch { addition, offset: None }.into()),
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
        (38, Response::NodeResults(NodeResults::default())),
        (39, Response::BatchAdded(BatchAdded { total: 0, duplicate: false })),
        (41, Response::Steps(StepPage::default())),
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
        (3, Response::Done(ops::Done { count: 1 })),
        (5, Response::Workers(Vec::new())),
        (8, Response::Schedules(Vec::new())),
        (15, Response::Published(Published { id: JobId([0; 16]), queues: 1 })),
        (26, Response::BackupPart(BackupPart::default())),
        (30, Response::Summary(Box::default())),
        (31, Response::Failures(Box::default())),
        (44, Response::Declared(Vec::new())),
        (54, Response::StreamPage(windlass_core::requests::StreamPage::default())),
        (57, Response::EndedJobs(Vec::new())),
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
fn call_is_a_name_and_json() {
    assert_eq!(
        super::bytes_of(&Request::named("a.b".to_owned(), "{}".to_owned()))[4..],
        *b"\x86\x03a.b\x02{}"
    );
    assert_eq!(super::bytes_of(&Response::from(ops::Accepted {}))[4..], *b"\x3b\x02{}");
}

#[test]
fn gossip_frame_keeps_its_encoding() {
    use windlass_core::wire::{GossipInvitation, GossipKey, ServerFrame};
    let invitation = GossipInvitation { addr: "a:1".into(), cluster: "c".into(), key: GossipKey([7; 32]) };
    let mut out = Vec::new();
    encode_into(&mut out, &ServerFrame::Gossip(Some(invitation)));
    assert_eq!(out, [&b"\x0c\x01\x03a:1\x01c"[..], &[7; 32]].concat());
}
