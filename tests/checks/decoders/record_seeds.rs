//! Generates the seeds of the targets in `regions.rs`, from records that the product's own code writes.

use bytes::Bytes;
use windlass_core::access::{AccessTokenId, AccessTokenRecord, AuditRecord, Role, encode_audit};
use windlass_core::budget::{Amount, Amounts, Budgets, Claimant};
use windlass_core::catalog::{CatalogWrite, store_write};
use windlass_core::failure::Cause;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::{AttemptOutcome, ChunkIds, JobSpec, Payload};
use windlass_core::namespace::NamespaceRecord;
use windlass_core::queue::GroupRecord;
use windlass_core::requests::ops::{DrawFromBudget, SetBudget};
use windlass_core::schedule::{
    CatchUp, FiringLog, Plan, ScheduleOptions, ScheduleRecord, ScheduleSpec, When,
};
use windlass_core::series::Row;
use windlass_core::store::{Write, keys};
use windlass_core::time::Timestamp;
use windlass_core::transfer::{self, JobCopy, Outgoing};
use windlass_core::wire::{LeaseRef, Token};

use crate::targets::NOW;

/// Returns the seeds of each target, by its name.
pub fn all() -> Vec<(&'static str, Vec<Vec<u8>>)> {
    let stream = crate::stream_records::written();
    let with_prefix = |prefixes: &[&str]| {
        let has_prefix = |write: &&Write| prefixes.iter().any(|it| write.key().starts_with(it.as_bytes()));
        input(stream.iter().filter(has_prefix).cloned())
    };
    let workflows = crate::workflow_records::stored().into_iter().filter(|(key, _)| key.starts_with(b"8"));
    let declared = [
        put(&b"7xx"[..], r#"{"kind":"topic","durable":true,"auto_delete":false,"internal":false}"#),
        put(&b"7bx\0q\0#"[..], ""),
        put(&b"7bgone\0q\0a"[..], ""),
    ];
    vec![
        ("access_records", access()),
        ("routing_records", vec![with_prefix(&["7", "<n", "<s", "<q"]), input(declared)]),
        ("transfer_records", transfers()),
        ("stream_records", vec![with_prefix(&["<c", "<h", "<p"]), with_prefix(&["<h", "<f"])]),
        ("queue_settings", queue_settings()),
        ("budget_records", vec![budgets()]),
        ("schedule_notes", vec![schedule()]),
        ("workflow_indexes", vec![input(workflows.map(|(key, value)| put(key, value)))]),
        ("series_row", vec![series_row(), Row::default().to_bytes().to_vec()]),
    ]
}

fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Write {
    Write::Put { key: key.into(), value: value.into() }
}

/// Encodes the puts among `writes` as the input of a target.
fn input(writes: impl IntoIterator<Item = Write>) -> Vec<u8> {
    let encode = |write| match write {
        Write::Put { key, value } => {
            let lengths = (u8::try_from(key.len()).unwrap(), u16::try_from(value.len()).unwrap());
            [&[lengths.0][..], &key, &lengths.1.to_le_bytes(), &value].concat()
        }
        Write::Delete { .. } => Vec::new(),
    };
    writes.into_iter().flat_map(encode).collect()
}

/// A budget with a draw and a waiter.
fn budgets() -> Vec<u8> {
    let (mut budgets, rates) = (Budgets::default(), vec!["t=1/1m".parse().unwrap()]);
    _ = budgets.set(NOW, &SetBudget { budget: "b".to_owned(), rates, ..SetBudget::default() }).unwrap();
    for number in 0..2 {
        let lease = LeaseRef {
            queue: QueueName::default(),
            id: JobId([1; 16]),
            token: Token { epoch: 1, delivery: 1 },
        };
        let amounts = Amounts::from([("t".to_owned(), Amount(1_000_000))]);
        let call = DrawFromBudget { lease, step: "s".to_owned(), number, budget: "b".to_owned(), amounts };
        _ = budgets.draw(NOW, call, Claimant::default()).unwrap();
    }
    input(budgets.take_writes().1)
}

fn access() -> Vec<Vec<u8>> {
    let token = AccessTokenRecord {
        id: AccessTokenId(7),
        name: "ci".to_owned(),
        role: Role::Viewer,
        queues: vec!["mail*".parse().unwrap()],
        topics: vec!["#".to_owned()],
        created_at: NOW,
        expires_at: Some(NOW),
        hash: [3; 32],
        faktory: None,
    };
    let audit = AuditRecord {
        at: NOW,
        who: "ci".to_owned(),
        token: Some(token.id),
        from: "127.0.0.1".to_owned(),
        operation: "purge".to_owned(),
        target: "mail".to_owned(),
        count: 3,
        error: None,
    };
    let mut namespace = NamespaceRecord::default();
    (namespace.shard, namespace.name) = (1, "shop".parse().unwrap());
    let catalog =
        [CatalogWrite::RequireAuthentication, CatalogWrite::Token(token), CatalogWrite::Namespace(namespace)];
    vec![input(catalog.iter().map(store_write)), input([put(keys::audit_key(1), encode_audit(&audit))])]
}

fn transfers() -> Vec<Vec<u8>> {
    let message = JobSpec::new("k", Payload::json("1".repeat(300)));
    let copy = |name: &str| (name.parse().unwrap(), (), JobCopy::new(&message, |copy| copy.priority = 1));
    let mut outgoing = Outgoing::default();
    outgoing.add(message.clone(), ["a", "b", "c"].map(copy));
    let small = vec![JobSpec::new("k", Payload::json("1"))];
    vec![
        input(outgoing.begin((1, 1), NOW, || JobId([1; 16])).writes),
        input([transfer::announce(7, (1, 2), 0, &small)]),
        input(transfer::begin((1, 3), NOW, [(QueueName::default(), small)]).0),
    ]
}

fn queue_settings() -> Vec<Vec<u8>> {
    let limits = r#"{"at_once":2,"rate":{"starts":10,"per_ms":1000,"burst":3}}"#;
    let later = NOW.plus_ms(500);
    let group = GroupRecord {
        name: "g".to_owned(),
        full_at: later,
        throttled_until: later,
        throttled_ms: 500,
        blocked_by: Some((JobId([1; 16]), 4)),
    };
    let of_queue = [
        put(keys::limits_key(7), limits),
        put(keys::rate_key(7), later.0.to_be_bytes().to_vec()),
        put(keys::length_limits_key(7), r#"{"max_length":5}"#),
        put(keys::hooks_key(7), r#"{"order":"order.failed"}"#),
        put(&b"6\0\0\0\x07h"[..], r#"{"dead_ms":1000,"max_bytes":4096}"#),
    ];
    let of_groups = [
        put(keys::group_limits_key(7, "g*"), limits),
        put(keys::group_state_key(7, keys::group_no("g")), group.to_bytes()),
        put(keys::kind_limits_key(7, "k"), limits),
        put(keys::kind_rate_key(7, "k"), later.0.to_be_bytes().to_vec()),
        put(keys::group_by_key(7), "customer.id"),
    ];
    vec![input(of_queue), input(of_groups), input([put("e", ChunkIds::encode(&[JobId([1; 16])]))])]
}

fn schedule() -> Vec<u8> {
    let spec = ScheduleSpec {
        name: "n".to_owned(),
        when: When::EveryMs(60_000),
        zone: "UTC".to_owned(),
        catch_up: CatchUp::Skip,
        queue: QueueName::default(),
        job: JobSpec::new("k", Payload::json("1")),
        options: ScheduleOptions::default(),
    };
    let created_at = Timestamp(NOW.0 - 600_000);
    let plan = Plan::parse(&spec, created_at).unwrap();
    let record = ScheduleRecord::new(spec, created_at);
    let log = FiringLog::default().dropped(&record, &plan, NOW, NOW);
    input(record.writes().into_iter().chain(log.writes(&record)))
}

fn series_row() -> Vec<u8> {
    let mut row = Row { seconds: 60, ..Row::default() };
    let queue = row.queues.entry(QueueName::default()).or_default();
    queue.kinds.entry("k".to_owned()).or_default().record(AttemptOutcome::Failed, 3, 40);
    queue.causes.insert(Cause::new("k", "timed out"), 1);
    row.to_bytes().to_vec()
}
