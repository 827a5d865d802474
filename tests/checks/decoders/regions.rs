//! Fuzz targets for the code that reads whole regions of the store. Their input is a list of records; see
//! [`pairs`]. A damaged record must give an error, and not a panic.

use std::collections::BTreeMap;

use bytes::Bytes;
use windlass_core::access::{Caller, decode_audit, decode_token, encode_audit, encode_token};
use windlass_core::budget::Budgets;
use windlass_core::catalog::{decode_catalog, store_write};
use windlass_core::id::QueueName;
use windlass_core::job::{ChunkIds, JobSpec, Payload};
use windlass_core::queue::{GroupRecord, QueueRecord, Recovery};
use windlass_core::routing::{MessageFacts, Topology};
use windlass_core::schedule::{FiringLog, decode_schedule};
use windlass_core::series::{Row, Tier};
use windlass_core::store::keys::{self, region};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store, Write};
use windlass_core::stream::{self, Logs, PageSize, Selection};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_core::{transfer, workflow};

use super::{NOW, accepted};

/// Splits the input into records. Each has a one-byte length, a key, a two-byte length (little-endian) and a
/// value. The last value may be shorter than its length says.
fn pairs(mut data: &[u8]) -> BTreeMap<Bytes, Bytes> {
    let next = || {
        let (length, rest) = data.split_first()?;
        let (key, rest) = rest.split_at_checked(usize::from(*length))?;
        let (length, rest) = rest.split_first_chunk()?;
        let (value, rest) = rest.split_at(rest.len().min(u16::from_le_bytes(*length).into()));
        data = rest;
        Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)))
    };
    std::iter::from_fn(next).filter(|(key, _)| !key.is_empty()).collect()
}

fn store_of(data: &[u8]) -> MemoryStore {
    let store = MemoryStore::new();
    commit(&store, pairs(data).into_iter().map(|(key, value)| Write::Put { key, value }).collect());
    store
}

fn commit(store: &MemoryStore, writes: Vec<Write>) {
    let results = store.commit(vec![Batch { writes, ..Batch::default() }]);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

/// Reads the catalog of namespaces, access tokens and audit records. Each must survive a round trip.
pub fn access_records(data: &[u8]) {
    let pairs = pairs(data);
    for (key, value) in &pairs {
        assert!(keys::audit_seq(key).is_none_or(|seq| keys::audit_key(seq) == key));
        if let Ok(token) = decode_token(value) {
            assert_eq!(decode_token(&encode_token(&token)), Ok(token));
        }
        if let Ok(audit) = decode_audit(value) {
            assert_eq!(decode_audit(&encode_audit(&audit)), Ok(audit));
        }
    }
    let Some(catalog) = accepted(decode_catalog(&pairs), data) else { return };
    let written = catalog.writes().filter_map(|write| match store_write(&write) {
        Write::Put { key, value } => Some((key, value)),
        Write::Delete { .. } => None,
    });
    let again = decode_catalog(&written.collect()).expect("a written catalog can be read");
    assert!(again.writes().eq(catalog.writes()), "{catalog:?} became {again:?}");
}

/// Recovers exchanges, queues, bindings and the declarations of streams, and routes a message through them.
/// The cleanup must not make the store unreadable.
pub fn routing_records(data: &[u8]) {
    let store = store_of(data);
    let recover = || Topology::recover(&store, Mono(0), &|_| true);
    let Some(recovered) = accepted(recover(), data) else { return };
    let job = JobSpec::new("k", Payload::json(r#"{"n":1}"#));
    for exchange in ["amq.topic", "amq.headers", "x"] {
        let _ = MessageFacts::of(&job, |facts| recovered.table.route(exchange, "a", facts));
    }
    commit(&store, recovered.cleanup.concat());
    recover().expect("the store can be read after the cleanup");
}

/// Reads the messages that are waiting to be enqueued or published. Finishing them must leave none.
pub fn transfer_records(data: &[u8]) {
    let store = store_of(data);
    if let Some(unfinished) = accepted(transfer::unfinished(&store), data) {
        // Many copies can share one message, so only one transfer is in memory at a time.
        let done = unfinished.transfers.into_iter().flat_map(|pending| pending.into_transfer().new.alongside);
        commit(&store, done.chain(unfinished.unused).collect());
        assert!(transfer::left(&store).is_ok_and(|left| left.is_empty()));
    }
    if let Some(announced) = accepted(transfer::announced(&store, usize::MAX), data) {
        commit(&store, announced.iter().map(|one| one.after_publishing(one.messages.len())).collect());
        assert!(transfer::announced(&store, 1).is_ok_and(|left| left.is_empty()));
    }
}

/// Recovers a stream and reads its first page, whose messages must be within the stream's bounds.
pub fn stream_records(data: &[u8]) {
    let store = store_of(data);
    let Some(logs) = accepted(Logs::recover(&store, [1], NOW), data) else { return };
    let bounds = logs.bounds(1).expect("the stream was recovered");
    let _ = (bounds.messages(), bounds.bytes());
    accepted(stream::offset_at(&store, 1, bounds, Timestamp(1_000)), data);
    let (offsets, size) = (bounds.first.offset..bounds.end.offset, PageSize { messages: 8, bytes: 4_096 });
    let page = stream::read_page(&store, 1, offsets.clone(), (&Selection::default(), size));
    if let Some(page) = accepted(page, data) {
        assert!(page.entries.iter().all(|entry| offsets.contains(&entry.offset)), "{page:?}");
    }
}

/// Recovers a queue from its limits, its retention, and the limits and states of its groups and kinds. Group
/// records and lists of ids must survive a round trip.
pub fn queue_settings(data: &[u8]) {
    let record = QueueRecord { no: 7, paused_at: None, finished_max: 9, seq_reserved: 9, created_at: NOW };
    let mut recovery = Recovery::new(QueueName::default(), record, super::steps::tuning(1));
    for (key, value) in pairs(data) {
        if let Ok(group) = GroupRecord::from_bytes(&value) {
            assert_eq!(GroupRecord::from_bytes(&group.to_bytes()), Ok(group));
        }
        if let Ok(ids) = ChunkIds::decode(value.clone()) {
            assert_eq!(ChunkIds::encode(&ids.ids().collect::<Vec<_>>()), value);
        }
        if [region::LIMITS, region::GROUP_LIMITS].contains(&key[0]) {
            accepted(recovery.record(&key, value), data);
        }
    }
    let _ = recovery.finish(Now { wall: NOW, mono: Mono(1_000) });
}

/// Reads the history of firings and the clock record of each schedule. A history that is written back must be
/// read as the same history.
pub fn schedule_notes(data: &[u8]) {
    let values: Vec<Bytes> = pairs(data).into_values().take(8).collect();
    let Some(record) = values.iter().find_map(|value| decode_schedule(value).ok()) else { return };
    for value in &values {
        let (record, log) = (record.clone().recalled(value), FiringLog::recalled(&record, value));
        let _ = (log.list(&record, &values, NOW), log.last_run(&record));
        let Some(Write::Put { value, .. }) = log.writes(&record).pop() else { panic!("no note is written") };
        assert_eq!(FiringLog::recalled(&record, &value), log);
    }
}

/// Recovers budgets, describes them, and lets an hour pass. The records that this writes must be readable.
pub fn budget_records(data: &[u8]) {
    let store = store_of(data);
    let Some(mut budgets) = accepted(Budgets::recover(&store, NOW), data) else { return };
    let grant = Caller::process().grant;
    for listed in budgets.list(NOW, &grant) {
        budgets.get(NOW, &grant, &listed.name).expect("a listed budget exists");
    }
    budgets.tick(NOW.plus_ms(3_600_000));
    commit(&store, budgets.take_writes().1);
    Budgets::recover(&store, NOW).expect("the written records can be read");
}

/// Reads workflows through their indexes. A list must keep within its limit.
pub fn workflow_indexes(data: &[u8]) {
    let store = store_of(data);
    accepted(workflow::read::has_unfinished(&store), data);
    accepted(workflow::read::find(&store, "w"), data);
    accepted(workflow::read::using(&store, &"q".parse().expect("a valid name")), data);
    if let Some(page) = accepted(workflow::read::list(&store, None, (None, 2), |_| true), data) {
        assert!(page.workflows.len() <= 2);
    }
}

/// Decodes one row of the dashboard's charts. It must survive a round trip, and merging it and computing its
/// percentiles must not panic.
pub fn series_row(data: &[u8]) {
    let _ = Tier::time_of(data);
    let Some(row) = Row::from_bytes(data) else { return };
    assert_eq!(Row::from_bytes(&row.to_bytes()).as_ref(), Some(&row));
    let mut sum = row.clone();
    sum.add(&row);
    sum.fit();
    for kind in sum.queues.values().chain([&sum.other]).flat_map(|queue| queue.kinds.values()) {
        assert!(kind.run.count_up_to(1_000) <= kind.run.count());
        assert!(kind.run.percentiles().is_none_or(|found| found.p50_ms <= found.p99_ms), "{kind:?}");
    }
}
