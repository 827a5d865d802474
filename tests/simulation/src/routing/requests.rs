//! Generates random requests from a small set of names, so that they often affect the same queues and
//! exchanges.

use windlass_core::access::{AccessTokenId, Grant, Role};
use windlass_core::id::QueueName;
use windlass_core::requests::{self, EVENTS_EXCHANGE, ExchangeKind, Subscribe, TOPIC_EXCHANGE};
use windlass_core::routing::{
    Binding, Change, DeadLetterTarget, DeleteConditions, Destination, ExchangeRecord, QueueSettings,
    QueueType,
};

use crate::rng::Rng;

/// The name of a reply queue. It is the only queue that an access token may create outside the name patterns
/// that it is limited to.
pub(super) const REPLY_QUEUE: &str = "01890a5d-ac96-774b-bcce-b302099a8057.reply";
const PLAIN_QUEUES: [&str; 3] = ["shop", "shop.mail", "payroll"];
const OTHER_QUEUES: [&str; 5] = [REPLY_QUEUE, " shop", "shop\0ö, x", "windlass.deleted.1", "amq.mine"];
const EXCHANGES: [&str; 7] =
    ["shop.ex", "shop.ex", "shop\0b", "payroll.ex", TOPIC_EXCHANGE, EVENTS_EXCHANGE, ""];
const KEYS: [&str; 6] = ["", "#", "a.*", "a.b", "job.#", "a.>"];
const FILTERS: [&str; 5] = ["", "", "", "args.total>100", "state:dead"];

#[derive(Clone)]
pub(super) struct Client {
    pub(super) token: AccessTokenId,
    pub(super) grant: Grant,
}

pub(super) fn clients() -> Vec<Client> {
    let shop = ["shop*", TOPIC_EXCHANGE].map(|pattern| pattern.parse().expect("a valid pattern"));
    let grants = [
        (Role::Admin, Vec::new()),
        (Role::Producer, Vec::new()),
        (Role::Viewer, Vec::new()),
        (Role::Worker, shop.to_vec()),
        (Role::Operator, shop.to_vec()),
    ];
    let client = |(id, (role, queues))| Client {
        token: AccessTokenId(id),
        grant: Grant { role, queues, topics: vec!["a.#".to_owned()] },
    };
    (1..).zip(grants).map(client).collect()
}

fn name(text: &str) -> QueueName {
    QueueName::new(text).expect("a valid name")
}

pub(super) fn plain_queue(rng: &mut Rng) -> QueueName {
    name(rng.pick(&PLAIN_QUEUES))
}

pub(super) fn queue(rng: &mut Rng) -> QueueName {
    if rng.chance(700) { plain_queue(rng) } else { name(rng.pick(&OTHER_QUEUES)) }
}

fn settings(rng: &mut Rng) -> QueueSettings {
    let dead_letter = |rng: &mut Rng| DeadLetterTarget {
        exchange: rng.pick(&EXCHANGES).to_owned(),
        routing_key: rng.chance(500).then(|| plain_queue(rng).to_string()),
    };
    QueueSettings {
        durable: rng.chance(700),
        exclusive: rng.chance(150),
        auto_delete: rng.chance(200),
        expires_ms: rng.chance(300).then_some(2_000),
        max_length: rng.chance(100).then_some(0),
        message_ttl_ms: rng.chance(100).then_some(10),
        dead_letter: rng.chance(100).then(|| dead_letter(rng)),
        queue_type: Some(if rng.chance(100) { QueueType::Quorum } else { QueueType::Classic }),
        ..QueueSettings::default()
    }
}

fn amqp_binding(rng: &mut Rng) -> Binding {
    let to = if rng.chance(700) {
        Destination::Queue(queue(rng))
    } else {
        Destination::Exchange(rng.pick(&EXCHANGES).to_owned())
    };
    let binding = Binding::new(rng.pick(&EXCHANGES), rng.pick(&KEYS), to);
    Binding { arguments: rng.chance(100).then_some(7), ..binding }
}

fn typed_binding(rng: &mut Rng) -> requests::Binding {
    requests::Binding {
        exchange: rng.pick(&EXCHANGES).to_owned(),
        queue: queue(rng),
        routing_key: rng.pick(&KEYS).to_owned(),
        filter: rng.pick(&FILTERS).to_owned(),
    }
}

/// Generates a random routing change, and a flag that says whether it arrives over AMQP.
pub(super) fn change(rng: &mut Rng) -> (Change, bool) {
    match rng.below(20) {
        0..4 => {
            (Change::DeclareQueue { name: queue(rng), settings: settings(rng), is_generated: false }, true)
        }
        4..7 => {
            let [if_unused, if_none_ready, if_empty] = [(); 3].map(|()| rng.chance(150));
            let conditions = DeleteConditions { if_unused, if_none_ready, if_empty, if_none_running: false };
            (Change::DeleteQueue(queue(rng), conditions), rng.chance(500))
        }
        7..9 => {
            let kind = rng.pick(&[ExchangeKind::Topic, ExchangeKind::Direct, ExchangeKind::Fanout]);
            let (durable, auto_delete) = (rng.chance(700), rng.chance(400));
            let record = ExchangeRecord { durable, auto_delete, ..ExchangeRecord::durable(kind) };
            (Change::DeclareExchange(rng.pick(&EXCHANGES).to_owned(), record), rng.chance(700))
        }
        9 => {
            let (name, is_amqp) = (rng.pick(&EXCHANGES).to_owned(), rng.chance(500));
            (Change::DeleteExchange { name, if_unused: rng.chance(200), must_exist: !is_amqp }, is_amqp)
        }
        10..14 => (Change::Bind(amqp_binding(rng)), true),
        14 => (Change::Unbind(amqp_binding(rng)), true),
        15 => (Change::BindQueue(typed_binding(rng)), false),
        16 => (Change::UnbindQueue(typed_binding(rng)), false),
        _ => {
            let topics = (0..rng.below(5)).map(|_| rng.pick(&KEYS).to_owned()).collect();
            let expires_ms = rng.pick(&[None, None, Some(1_000), Some(3_000)]);
            let filter = rng.pick(&FILTERS).to_owned();
            (
                Change::Subscribe(Subscribe {
                    queue: queue(rng),
                    topics,
                    filter,
                    expires_ms,
                    keep_others: false,
                }),
                false,
            )
        }
    }
}
