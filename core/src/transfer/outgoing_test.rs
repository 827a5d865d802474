//! Tests batches of messages for many queues, and announcements that are published in parts.

use super::*;
use crate::announcement::RECORD_BYTES;
use crate::id::JobId;
use crate::job::Payload;
use crate::limits;
use crate::store::memory::MemoryStore;
use crate::store::{Batch, Store};

fn commit(store: &MemoryStore, writes: Vec<Write>) -> usize {
    let batch = Batch { writes, settles: false, queue: None };
    let bytes = batch.bytes();
    assert_eq!(store.commit(vec![batch]), [Ok(())]);
    bytes
}

fn message(payload_bytes: usize) -> JobSpec {
    let mut message = JobSpec::new("k", Payload::json(vec![b'1'; payload_bytes]));
    message.publish_to("x", "k");
    message.options_mut().tags = vec!["t".to_owned()];
    message.options_mut().max_attempts = Some(3);
    message
}

fn mark(copy: &mut JobSpec) {
    copy.priority = 4;
    copy.meta_mut().envelope.is_dead_lettered = true;
}

/// Builds a batch that sends one message to `queues` queues. The copy for the first queue is modified.
fn fan_out(message: &JobSpec, queues: usize) -> TransferBatch<()> {
    let copy = |number: usize| {
        let copy = JobCopy::new(message, |copy| _ = (number == 0).then(|| mark(copy)));
        (format!("q{number:05}").parse().unwrap(), (), copy)
    };
    let mut outgoing = Outgoing::default();
    outgoing.add(message.clone(), (0..queues).map(copy));
    outgoing.begin((1, 1), Timestamp(0), || JobId([7; 16]))
}

#[test]
fn maximum_size_message_sent_to_every_queue_is_stored_once() {
    let store = MemoryStore::default();
    let mut message = message(limits::PAYLOAD_BYTES_MAX);
    let begun = fan_out(&message, limits::QUEUES_MAX);
    assert!(commit(&store, begun.writes) < 2 * limits::PAYLOAD_BYTES_MAX);
    let Unfinished { transfers, unused } = unfinished(&store).unwrap();
    assert_eq!((transfers.len(), unused.len()), (limits::QUEUES_MAX, 0));
    message.id = Some(JobId([7; 16]));
    let jobs = |index: usize| transfers[index].clone().into_transfer().new.jobs;
    assert_eq!(jobs(1), [message.clone()]);
    mark(&mut message);
    assert_eq!(jobs(0), [message]);
}

#[test]
fn shared_message_can_be_deleted_once_all_queues_have_enqueued_it() {
    let store = MemoryStore::default();
    let TransferBatch { writes, transfers } = fan_out(&message(3_000_000), 2);
    commit(&store, writes);
    let key = transfers[0].1.shared_record().unwrap();
    for ((), pending) in transfers {
        assert_eq!(unfinished(&store).unwrap().unused, []);
        commit(&store, pending.into_transfer().new.alongside);
    }
    let unused = vec![Write::Delete { key }];
    assert_eq!(unfinished(&store).unwrap(), Unfinished { transfers: Vec::new(), unused });
}

#[test]
fn transfer_whose_shared_message_is_missing_is_an_error() {
    let store = MemoryStore::default();
    commit(&store, fan_out(&message(3_000_000), 2).writes.split_off(1));
    assert!(matches!(unfinished(&store), Err(TransferError::Record(BadRecord::Damaged(_)))));
}

#[test]
fn shared_transfer_matches_the_golden_bytes() {
    let writes = fan_out(&JobSpec::new("k", Payload::json(vec![b'1'; 3_000_000])), 2).writes;
    assert_eq!(writes[0].key()[..], *b"0m\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01");
    let Write::Put { value, .. } = &writes[2] else { panic!() };
    assert_eq!(value[..], [&b"\x02\x01\x00\x01"[..], &[7; 16], &[0; 6]].concat());
}

#[test]
fn small_transfer_batch_uses_the_format_of_older_versions() {
    let begun = fan_out(&message(100), 3);
    let transfers = begun.transfers.into_iter().map(|((), pending)| pending.into_transfer());
    let (writes, _) = begin((1, 1), Timestamp(0), transfers.map(|to| (to.queue, to.new.jobs)));
    assert_eq!(begun.writes, writes);
}

#[test]
fn per_queue_copies_count_towards_the_batch_size_limit() {
    let (mut outgoing, message) = (Outgoing::default(), message(1));
    let copy = |number: usize| (format!("q{number}").parse().unwrap(), (), JobCopy::new(&message, |_| {}));
    outgoing.add(message.clone(), (0..10).map(copy));
    assert!(!outgoing.is_full());
    outgoing.add(message.clone(), (0..5_000).map(copy));
    assert!(outgoing.is_full());
}

#[test]
fn oversized_record_of_job_events_is_split_and_published_in_order() {
    let store = MemoryStore::default();
    let messages: Vec<_> = (0..100).map(|number| message(20_000 + number)).collect();
    commit(&store, vec![announce(1, (1, 1), 0, &messages[..99]), announce(1, (1, 1), 1, &messages[99..])]);
    commit(&store, announced(&store, 8).unwrap()[0].split().unwrap());
    let mut published = Vec::new();
    while let Some(first) = announced(&store, 1).unwrap().pop() {
        assert_eq!(first.split(), None);
        published.extend(first.messages.iter().take(5).cloned());
        assert!(commit(&store, vec![first.after_publishing(5)]) < 2 * RECORD_BYTES);
    }
    assert_eq!(published, messages);
}
