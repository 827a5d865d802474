//! Entry points to the decoders for fuzz tests. Each panics if its decoder violates an invariant.

use bytes::{Bytes, BytesMut};
use windlass_broker::dead_letter;
use windlass_broker::definitions::import;
use windlass_broker::message::{Message, Properties};
use windlass_core::access::Caller;
use windlass_core::id::QueueName;
use windlass_core::job::amqp::{is_well_formed, values};
use windlass_core::requests::preview;
use windlass_core::requests::{Declaration, Declared};
use windlass_core::routing::{DeadLetterTarget, QueueSettings, Topology, TopologyLimits};
use windlass_core::time::Timestamp;

use crate::handshake;
use crate::session::celery;
use crate::session::consuming::streams;
use crate::wire::FieldTable;
use crate::wire::frame::{METHOD, next_frame};
use crate::wire::method::Method;

const NOW: Timestamp = Timestamp(1_780_000_000_000);

/// Decodes `bytes` as frames, and each frame as a method. Returns the number of frames.
pub fn conversation(bytes: &[u8]) -> usize {
    let mut buffer = BytesMut::from(bytes);
    let mut seen = 0;
    while let Ok(Some(frame)) = next_frame(&mut buffer, super::FRAME_BYTES_MAX) {
        seen += 1;
        if frame.kind == METHOD
            && let Ok(method) = Method::read(frame.payload.clone())
        {
            let mut again = BytesMut::new();
            method.put(&mut again, frame.channel);
        }
        values(&frame.payload).for_each(drop);
        FieldTable(frame.payload).pairs().for_each(|(_, value)| drop(value.to_text()));
    }
    seen
}

/// Reads `bytes` as the events of a Celery worker, and as the properties of a message that becomes a job and
/// a dead letter. Well-formed properties must stay well-formed.
pub fn message(bytes: &[u8]) {
    let _ = celery::events_in(bytes);
    let mut message = Message { properties: Bytes::copy_from_slice(bytes), ..Message::default() };
    let Ok(mut properties) = Properties::read(&message.properties) else { return };
    let _ = message.take_copy_keys(&mut properties);
    let target = DeadLetterTarget { exchange: "x".to_owned(), routing_key: None };
    let letter = dead_letter::letter(&message, &QueueName::default(), "expired", &target, NOW);
    if is_well_formed(bytes) {
        assert!(is_well_formed(&message.properties) && is_well_formed(&letter.properties), "{letter:?}");
    }
    let Ok(mut made) = message.job(properties, NOW) else { return };
    if made.apply_option_headers(NOW).and_then(|()| made.apply_delay(NOW, || true)).is_ok() {
        let queue = QueueSettings { holds_eta: true, ..QueueSettings::default() };
        let job = made.copy_for(&queue, NOW).into_job(made.job);
        assert_eq!(job.validate(NOW), Ok(()));
        let _ = preview(job);
    }
}

/// Reads `bytes` as a login, and as the arguments of a consumer, an exchange, a queue and a binding.
/// Repeating an accepted declaration must change nothing.
pub fn arguments(bytes: &[u8]) {
    let table = FieldTable(Bytes::copy_from_slice(bytes));
    for mechanism in ["PLAIN", "AMQPLAIN"] {
        let _ = (handshake::user(mechanism, &table.0), handshake::password(mechanism, table.0.clone()));
    }
    let _ = streams::start_of(&table);
    let exchange = |kind: &str| Declaration::Exchange {
        name: kind.to_owned(),
        kind: kind.to_owned(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: bytes.to_vec(),
        policy: Vec::new(),
    };
    let (name, arguments, policy) = ("q".to_owned(), bytes.to_vec(), Vec::new());
    let queue = Declaration::Queue { name, durable: true, auto_delete: false, arguments, policy };
    let binding = Declaration::Binding {
        source: "headers".to_owned(),
        destination: "q".to_owned(),
        to_exchange: false,
        routing_key: String::new(),
        arguments: bytes.to_vec(),
    };
    let once = [exchange("headers"), exchange("x-delayed-message"), queue, binding];
    let (empty, limits) = (Topology::default(), TopologyLimits::default());
    let twice = [&once[..], &once].concat();
    let outcomes = import::rehearse(empty, limits, &Caller::process(), &twice, |_| None);
    for (first, second) in outcomes.iter().zip(&outcomes[once.len()..]) {
        let is_unchanged =
            matches!(second, Declared::Unchanged | Declared::Described { is_changed: false, .. });
        assert!(matches!(first, Declared::Refused(_)) || is_unchanged, "{outcomes:?}");
    }
}
