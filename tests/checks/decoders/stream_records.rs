//! Writes the records of a small stream. They must match golden bytes.

use windlass_core::access::{Caller, Grant};
use windlass_core::id::JobId;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{StreamChange, StreamLimits, SubscribeToStream, TOPIC_EXCHANGE};
use windlass_core::routing::{Change, Context, QueueFacts, Requester, Topology, TopologyLimits};
use windlass_core::store::memory::MemoryStore;
use windlass_core::store::{Batch, Store, Write};
use windlass_core::stream::{Appends, Logs, Position, Reader, StreamRetention, expired};
use windlass_core::time::{Mono, Timestamp};

const NOW: Timestamp = Timestamp(1_000);

/// Returns the writes in order.
pub fn written() -> Vec<Write> {
    let (stream, caller, mut table) = ("s".parse().unwrap(), Caller::process(), Topology::default());
    let subscription =
        SubscribeToStream { queue: "q".parse().unwrap(), stream, ..SubscribeToStream::default() };
    let put = Change::PutStream(subscription.stream.clone(), StreamChange::default().topics(["a"]));
    let mut writes = Vec::new();
    for change in [put, Change::FeedQueue(Box::new(subscription), (1, 0..0))] {
        let requester = Requester { grant: &Grant::ALL, ..Requester::of(&caller, None) };
        let context = Context {
            requester,
            queue: QueueFacts::default(),
            now: Mono(0),
            limits: TopologyLimits::default(),
        };
        let plan = table.plan(&change, context).unwrap();
        writes.extend(plan.batches.concat());
        table.apply(plan);
    }
    let (mut logs, mut appends) = (Logs::default(), Appends::default());
    logs.open(1);
    for (exchange, request) in [(TOPIC_EXCHANGE, Some(JobId([2; 16]))), ("other", None)] {
        let mut message = JobSpec::new("a", Payload::json("1"));
        message.publish_to(exchange, "a");
        appends.add(message, &[1], request);
    }
    let appended = logs.append(appends, (NOW, || JobId([1; 16])), &mut writes).unwrap();
    logs.settle(&appended, true);
    let store = MemoryStore::new();
    store.commit(vec![Batch { writes: writes.clone(), ..Batch::default() }]);
    let limits = StreamRetention::chosen(StreamLimits { max_age_ms: None, max_bytes: Some(0) });
    writes.extend(expired(&store, (1, logs.bounds(1).unwrap()), limits, NOW).unwrap().writes);
    let position = Some(Position::at(0).moved(2, 1, NOW));
    writes
        .extend([Reader::Consumer("c".to_owned()), Reader::Feed(2)].map(|reader| reader.write(1, position)));
    writes
}

/// A store outlives the version that wrote it, so these bytes may only change together with their layout.
#[test]
fn records_of_streams_match_the_golden_bytes() {
    let line = |write: Write| match write {
        Write::Put { key, value } => format!("{}={}\n", key.escape_ascii(), value.escape_ascii()),
        Write::Delete { key } => format!("{} deleted\n", key.escape_ascii()),
    };
    let actual: String = written().into_iter().map(line).collect();
    assert!(actual == include_str!("stream_records.golden"), "the records are now:\n{actual}");
}
