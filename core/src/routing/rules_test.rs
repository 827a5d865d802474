//! Example-based tests of the routing rules. `tests/simulation` checks their invariants on random requests.

use std::collections::BTreeMap;

use super::*;
use crate::access::{AccessTokenId, Grant, Operation, Role};
use crate::id::QueueName;
use crate::job::{JobSpec, Payload};
use crate::requests::{self, ApiError, ErrorCode, ExchangeKind, Subscribe, TOPIC_EXCHANGE};
use crate::store::memory::MemoryStore;
use crate::store::{Batch, Store, Write};
use crate::time::Mono;

const REPLY: &str = "01890a5d-ac96-774b-bcce-b302099a8057";
const WITH_JOBS: QueueFacts = QueueFacts { is_stored: true, jobs: 5, ready: 5 };

fn name(text: &str) -> QueueName {
    QueueName::new(text).unwrap()
}

fn grant(role: Role, patterns: &[&str]) -> Grant {
    Grant {
        role,
        queues: patterns.iter().map(|pattern| pattern.parse().unwrap()).collect(),
        topics: Vec::new(),
    }
}

/// Returns a requester whose token id and connection number are both `number`.
fn client(grant: &Grant, number: u32) -> Requester<'_> {
    Requester { grant, token: Some(AccessTokenId(number.into())), connection: Some(number) }
}

fn classic() -> QueueSettings {
    QueueSettings { durable: true, queue_type: Some(QueueType::Classic), ..QueueSettings::default() }
}

fn declare(queue: &str, settings: QueueSettings) -> Change {
    Change::DeclareQueue { name: name(queue), settings, is_generated: false }
}

fn subscribe(queue: &str, topics: &[&str], expires_ms: Option<u64>) -> Change {
    let topics = topics.iter().map(ToString::to_string).collect();
    Change::Subscribe(Subscribe {
        queue: name(queue),
        topics,
        filter: String::new(),
        expires_ms,
        keep_others: false,
    })
}

fn to_queue(exchange: &str, key: &str, queue: &str) -> Binding {
    Binding::new(exchange, key, Destination::Queue(name(queue)))
}

#[derive(Default)]
struct Server {
    table: Topology,
    store: MemoryStore,
    facts: QueueFacts,
    limits: TopologyLimits,
}

impl Server {
    fn request(&mut self, requester: Requester<'_>, change: &Change) -> Result<Plan, RoutingError> {
        let context = Context { requester, queue: self.facts, now: Mono(0), limits: self.limits };
        let plan = self.table.plan(change, context)?;
        plan.batches.iter().for_each(|writes| self.commit(writes.clone()));
        self.table.apply(plan.clone());
        Ok(plan)
    }

    fn admin(&mut self, change: Change) -> Result<Plan, ApiError> {
        Ok(self.request(Requester { grant: &Grant::ALL, token: None, connection: None }, &change)?)
    }

    fn commit(&self, writes: Vec<Write>) {
        assert_eq!(self.store.commit(vec![Batch { writes, ..Batch::default() }]), [Ok(())]);
    }

    /// Stores a record as an older version did.
    fn put_old(&self, key: &str, value: &'static str) {
        self.commit(vec![Write::Put { key: format!("7{key}").into(), value: value.into() }]);
    }

    /// Recovers the routing table from the store, and returns how many records were skipped.
    fn restart(&mut self) -> usize {
        let recovered =
            Topology::recover(&self.store, Mono(50_000), &|name| name.as_str() == "jobs").unwrap();
        recovered.cleanup.into_iter().for_each(|writes| self.commit(writes));
        self.table = recovered.table;
        recovered.skipped.len()
    }

    fn routed(&self, exchange: &str, key: &str) -> Vec<String> {
        self.table.route(exchange, key, MessageFacts::NONE).unwrap().iter().map(ToString::to_string).collect()
    }

    fn is_quorum(&self, queue: &str) -> bool {
        self.table.queue(&name(queue)).unwrap().settings.is_quorum()
    }
}

#[test]
fn each_exchange_type_routes_to_each_matching_queue_once() {
    let mut server = Server { facts: WITH_JOBS, ..Server::default() };
    for exchange in ["amq.direct", "amq.fanout", "amq.topic"] {
        for (queue, key) in [("all", "#"), ("one", "a.*"), ("one", "a.b"), ("other", "b")] {
            server.admin(Change::Bind(to_queue(exchange, key, queue))).unwrap();
        }
    }
    assert_eq!(server.routed("amq.direct", "a.b"), ["one"]);
    assert_eq!(server.routed("amq.fanout", "a.b"), ["all", "one", "other"]);
    assert_eq!(server.routed("amq.topic", "a.b"), ["all", "one"]);
    server.admin(Change::Unbind(to_queue("amq.topic", "#", "all"))).unwrap();
    assert_eq!(server.routed("amq.topic", "a.b"), ["one"]);
    assert_eq!(
        server.table.route("none", "a", MessageFacts::NONE),
        Err(RoutingError::NoExchange("none".into()))
    );
}

#[test]
fn messages_are_routed_through_bound_exchanges_and_the_alternate_exchange() {
    let mut server = Server { facts: WITH_JOBS, ..Server::default() };
    let alternate = Some("amq.fanout".to_owned());
    let record =
        ExchangeRecord { alternate, auto_delete: true, ..ExchangeRecord::durable(ExchangeKind::Topic) };
    server.admin(Change::DeclareExchange("x".into(), record)).unwrap();
    let link = |from, key, to: &str| Binding::new(from, key, Destination::Exchange(to.to_owned()));
    let bindings = [
        link("x", "a.#", "amq.direct"),
        link("amq.direct", "a.b", "x"),
        to_queue("amq.direct", "a.b", "one"),
        to_queue("amq.fanout", "", "other"),
    ];
    for binding in bindings.clone() {
        server.admin(Change::Bind(binding)).unwrap();
    }
    assert_eq!(server.routed("x", "a.b"), ["one"]);
    assert_eq!(server.routed("x", "b"), ["other"], "routed by the alternate exchange");
    assert_eq!(
        server.routed("x", "a.c"),
        [""; 0],
        "a binding matched, so the alternate exchange is not used"
    );
    server.admin(Change::Unbind(bindings[0].clone())).unwrap();
    assert!(server.table.exchange("x").is_err());
    assert_eq!(server.table.bindings().count(), 2);
}

#[test]
fn header_binding_that_was_stored_without_a_digest_is_found_by_any_arguments() {
    let mut server = Server { facts: WITH_JOBS, ..Server::default() };
    let values = BTreeMap::from([("zone".to_owned(), HeaderValue::Text("a".to_owned()))]);
    let old = Binding { headers: HeaderRule { is_any: false, values }, ..to_queue("amq.headers", "", "q") };
    let new = Binding { arguments: Some(7), ..old.clone() };
    for (change, count) in [(Change::Bind(old), 1), (Change::Bind(new.clone()), 1), (Change::Unbind(new), 0)]
    {
        server.admin(change).unwrap();
        server.restart();
        assert_eq!(server.table.bindings().count(), count);
    }
}

#[test]
fn bindings_match_on_headers_and_filters() {
    let mut server = Server { facts: WITH_JOBS, ..Server::default() };
    let values = BTreeMap::from([("format".to_owned(), HeaderValue::Text("pdf".to_owned()))]);
    let pdfs =
        Binding { headers: HeaderRule { is_any: false, values }, ..to_queue("amq.headers", "", "pdfs") };
    let filter = MessageFilter::parse("args.total>100").unwrap();
    for binding in [pdfs, Binding { filter, ..to_queue("amq.headers", "", "large") }] {
        server.admin(Change::Bind(binding)).unwrap();
    }
    server.restart();
    let routed = |payload: &'static str, format: &str| {
        let mut job = JobSpec::new("order", Payload::json(payload));
        job.meta_mut().headers.push(("format".to_owned(), format.to_owned()));
        MessageFacts::of(&job, |message| server.table.route("amq.headers", "", message)).unwrap()
    };
    assert_eq!(routed(r#"{"total":120}"#, "text"), [name("large")].into());
    assert_eq!(routed(r#"{"total":80}"#, "pdf"), [name("pdfs")].into());
    assert!(MessageFilter::parse("state:dead").is_err() && MessageFilter::parse("args.a>").is_err());
}

/// Released versions have removed these settings from the queues of a paused copy.
#[test]
fn queues_without_expiry_stay_and_accept_their_original_declarations() {
    let mut server = Server::default();
    let declarations = [
        declare("unused", QueueSettings { expires_ms: Some(1_000), ..classic() }),
        declare("transient", QueueSettings { auto_delete: true, durable: false, ..classic() }),
        declare("short", QueueSettings { max_length: Some(2), message_ttl_ms: Some(5), ..classic() }),
        subscribe("watcher", &["#"], Some(1_000)),
    ];
    declarations.iter().for_each(|change| drop(server.admin(change.clone()).unwrap()));
    let ending = |table: &Topology| table.expired_queues(Mono(90_000)).len() + table.transient_queues().len();
    assert_eq!(ending(&server.table), 3);
    let without_expiry = |(name, queue): (&QueueName, &DeclaredQueue)| {
        let (mut queue, declared) = (queue.clone(), queue.settings.clone());
        let settings = &mut queue.settings;
        (settings.expires_ms, settings.message_ttl_ms, settings.max_length) = (None, None, None);
        (settings.auto_delete, queue.without_policy) = (false, Some(Box::new(declared)));
        super::records::put_queue_record(name, &queue, false)
    };
    let writes = server.table.queues().map(without_expiry).collect();
    server.commit(writes);
    server.restart();
    declarations.into_iter().for_each(|change| drop(server.admin(change).unwrap()));
    assert_eq!((server.table.queues().count(), ending(&server.table)), (4, 0));
    assert_eq!(server.table.queue(&name("short")).unwrap().settings, classic());
}

#[test]
fn recovery_deletes_invalid_routing_records_left_by_older_versions() {
    let mut server = Server::default();
    let durable = r#"{"durable":true,"exclusive":false,"auto_delete":false}"#;
    server.put_old("qwindlass.deleted.x", durable);
    server.put_old("qkept", durable);
    for queue in ["kept", "jobs", "deleted"] {
        server.put_old(&format!("bamq.topic\0{queue}\0#"), "");
    }
    assert_eq!(server.restart(), 2);
    assert_eq!(server.routed(TOPIC_EXCHANGE, "a"), ["jobs", "kept"]);
    assert_eq!(server.restart(), 0);
    server.put_old("xbroken", "{}");
    assert!(matches!(Topology::recover(&server.store, Mono(0), &|_| false), Err(RecoverError::Record(_))));
}

#[test]
fn queue_stored_without_a_type_gets_the_type_of_its_next_declaration() {
    let mut server = Server::default();
    server.put_old("qold", r#"{"durable":true,"exclusive":false,"auto_delete":false}"#);
    server.restart();
    let quorum = QueueSettings { queue_type: Some(QueueType::Quorum), ..classic() };
    server.request(client(&grant(Role::Producer, &[]), 1), &declare("old", quorum.clone())).unwrap();
    assert!(!server.is_quorum("old"), "a producer is accepted, but cannot add the delivery limit");
    server.request(client(&grant(Role::Worker, &[]), 2), &declare("old", quorum)).unwrap();
    assert!(server.is_quorum("old"));
    assert!(server.admin(declare("old", classic())).unwrap_err().message.contains("x-queue-type"));
}

#[test]
fn only_an_operator_may_add_a_job_removing_setting_to_an_existing_queue() {
    let mut server = Server { facts: WITH_JOBS, ..Server::default() };
    let (producer, operator) = (grant(Role::Producer, &[]), grant(Role::Operator, &[]));
    let exclusive = declare("mail", QueueSettings { exclusive: true, ..classic() });
    assert_eq!(
        server.request(client(&operator, 2), &exclusive).unwrap_err(),
        RoutingError::Locked(name("mail"))
    );
    let limited = declare("mail", QueueSettings { max_length: Some(0), ..classic() });
    assert!(matches!(server.request(client(&producer, 1), &limited), Err(RoutingError::Denied { .. })));
    assert_eq!(server.request(client(&operator, 2), &limited).unwrap().audit, Some(Operation::RestrictQueue));
    server.request(client(&producer, 1), &limited).unwrap();
    server.request(client(&producer, 1), &declare("other", classic())).unwrap();
}

#[test]
fn reply_queue_belongs_to_the_token_that_created_it() {
    let mut server = Server::default();
    let (web, worker) = (grant(Role::Producer, &["shop*"]), grant(Role::Worker, &["shop*"]));
    let temporary = QueueSettings { auto_delete: true, ..classic() };
    for refused in [declare("payroll", temporary.clone()), declare(REPLY, classic())] {
        assert!(matches!(server.request(client(&web, 1), &refused), Err(RoutingError::Denied { .. })));
    }
    server.request(client(&web, 1), &declare(REPLY, temporary)).unwrap();
    server.restart();
    let (table, queue) = (&server.table, name(REPLY));
    let reconnected = Requester { connection: Some(9), ..client(&web, 1) };
    assert_eq!(table.check_queue(reconnected, Operation::Fetch, &queue), Ok(()));
    assert!(table.check_queue(client(&worker, 2), Operation::Fetch, &queue).is_err());
    assert_eq!(table.check_publish(client(&worker, 2), "", [&queue]), Ok(()));
    assert!(table.check_publish(client(&worker, 2), "", [&name("payroll")]).is_err());
}

#[test]
fn limited_token_can_only_use_exchanges_and_queues_that_match_its_patterns() {
    let (table, shop, payroll) = (Topology::default(), grant(Role::Operator, &["shop*"]), name("payroll"));
    assert_eq!(table.check_publish(client(&shop, 1), "shop.ex", [&payroll]), Ok(()));
    assert_eq!(table.check_publish(client(&shop, 1), "tasks", [&name("shop")]), Ok(()));
    let refusal = table.check_publish(client(&shop, 1), "tasks", [&payroll]).unwrap_err();
    assert!(!refusal.to_string().contains("payroll"), "{refusal}");
    assert!(table.check_visible(client(&shop, 1), &payroll).is_err());
}

#[test]
fn producer_can_bind_and_unbind_its_reply_queue_without_a_topic() {
    let mut server = Server::default();
    let web = grant(Role::Producer, &["replies"]);
    server
        .admin(Change::DeclareExchange("replies".to_owned(), ExchangeRecord::durable(ExchangeKind::Direct)))
        .unwrap();
    let mut request = |change| server.request(client(&web, 1), &change).map(|plan| plan.audit);
    request(declare(REPLY, QueueSettings { auto_delete: true, ..classic() })).unwrap();
    assert!(matches!(
        request(Change::Bind(to_queue("replies", "paid", REPLY))),
        Err(RoutingError::Denied { .. })
    ));
    for change in [Change::Bind, Change::Unbind] {
        assert_eq!(request(change(to_queue("replies", REPLY, REPLY))), Ok(None));
    }
}

#[test]
fn producer_of_all_queues_reads_nothing_but_replies() {
    const UUID: &str = "3f2b8c1e-7d4a-4e9b-a6c5-0f1e2d3c4b5a";
    let temporary = || QueueSettings { auto_delete: true, ..classic() };
    let forwarding = |key: &str| {
        let target = DeadLetterTarget { exchange: String::new(), routing_key: Some(key.to_owned()) };
        QueueSettings { dead_letter: Some(target), ..classic() }
    };
    let cases = [
        (declare(REPLY, temporary()), true),
        (declare("feed", temporary()), true),
        (declare("retry", forwarding("mail")), true),
        (declare("relay", forwarding(REPLY)), false),
        (Change::Bind(to_queue("amq.topic", "#", "retry")), true),
        (Change::Bind(to_queue("amq.topic", UUID, REPLY)), true),
        (Change::Bind(to_queue("amq.direct", UUID, REPLY)), true),
        (Change::Bind(to_queue("amq.topic", "#", REPLY)), false),
        (Change::Bind(to_queue("amq.topic", &format!("users.{UUID}.#"), REPLY)), false),
        (Change::Bind(to_queue("amq.direct", "paid", REPLY)), false),
        (Change::Bind(to_queue("amq.fanout", UUID, REPLY)), false),
    ];
    for role in [Role::Producer, Role::Worker] {
        let (mut server, grant, is_worker) = (Server::default(), grant(role, &[]), role == Role::Worker);
        for (change, is_allowed) in &cases {
            let result = server.request(client(&grant, 1), change);
            assert_eq!(result.is_ok(), *is_allowed || is_worker, "{role} {change:?}");
        }
        let may_read =
            |queue| server.table.check_queue(client(&grant, 1), Operation::Fetch, &name(queue)).is_ok();
        assert_eq!([REPLY, "feed"].map(may_read), [true, is_worker]);
    }
}

#[test]
fn only_a_worker_reads_the_exchanges_of_its_prefix_without_a_topic() {
    for (role, is_allowed) in [(Role::Producer, false), (Role::Worker, true)] {
        let (mut server, shop) = (Server::default(), grant(role, &["shop*"]));
        let mut request = |change| server.request(client(&shop, 1), &change).is_ok();
        let events = ExchangeRecord::durable(ExchangeKind::Topic);
        assert!(request(Change::DeclareExchange("shop.events".to_owned(), events)));
        assert!(request(declare(REPLY, QueueSettings { auto_delete: true, ..classic() })));
        assert!(
            request(declare("shop", classic()))
                && request(Change::Bind(to_queue("shop.events", "#", "shop")))
        );
        assert_eq!(request(Change::Bind(to_queue("shop.events", "#", REPLY))), is_allowed);
    }
}

#[test]
fn queue_is_bound_to_the_exchange_and_key_of_its_own_name_without_a_topic() {
    for (kind, is_allowed) in
        [(ExchangeKind::Direct, true), (ExchangeKind::Topic, true), (ExchangeKind::Fanout, false)]
    {
        let (mut server, mail) = (Server::default(), grant(Role::Producer, &["mail"]));
        let mut request = |change| server.request(client(&mail, 1), &change).is_ok();
        assert!(request(Change::DeclareExchange("mail".to_owned(), ExchangeRecord::durable(kind))));
        assert!(request(declare("mail", classic())));
        assert_eq!(
            ["mail", "other"].map(|key| request(Change::Bind(to_queue("mail", key, "mail")))),
            [is_allowed, false]
        );
    }
}

#[test]
fn added_topics_keep_and_count_the_others() {
    let mut server = Server::default();
    server.admin(subscribe("billing", &["paid", "refunded"], None)).unwrap();
    let mut add = |topics: &[&str]| {
        let Change::Subscribe(wanted) = subscribe("billing", topics, None) else { unreachable!() };
        server
            .admin(Change::Subscribe(Subscribe { keep_others: true, ..wanted }))
            .map(|plan| plan.count)
            .map_err(|error| error.code)
    };
    assert_eq!([add(&["paid", "paid"]), add(&["sent"]), add(&[])], [Ok(1), Ok(2), Err(ErrorCode::Invalid)]);
    let bindings = server.table.bindings_to(Destination::Queue(name("billing")));
    assert_eq!(Vec::from_iter(bindings.map(|it| it.routing_key.as_str())), ["paid", "refunded", "sent"]);
}

fn add_topic(queue: &str, topic: &str, filter: &str) -> Change {
    let (topics, filter) = (vec![topic.to_owned()], filter.to_owned());
    Change::Subscribe(Subscribe { queue: name(queue), topics, filter, expires_ms: None, keep_others: true })
}

#[test]
fn filter_of_an_added_topic_does_not_apply_to_the_other_topics() {
    let mut server = Server::default();
    for (topic, filter) in [("paid", ""), ("refunded", "header.region=eu"), ("sent", "")] {
        server.admin(add_topic("billing", topic, filter)).unwrap();
    }
    let queues = ["paid", "refunded", "sent"].map(|topic| server.routed(TOPIC_EXCHANGE, topic).len());
    assert_eq!(queues, [1, 0, 1]);
}

#[test]
fn added_topic_neither_narrows_a_stream_subscription_nor_removes_its_filter() {
    for (before, after) in [(vec![], vec![]), (vec!["lost".to_owned()], vec!["lost", "scanned"])] {
        let mut server = Server::default();
        server.admin(Change::PutStream(name("log"), requests::StreamChange::default())).unwrap();
        let stream = server.table.stream(&name("log")).unwrap().no;
        let wanted = requests::SubscribeToStream {
            queue: name("track"),
            stream: name("log"),
            topics: before,
            filter: "header.region=eu".to_owned(),
            ..Default::default()
        };
        server.admin(Change::FeedQueue(Box::new(wanted), (stream, 0..0))).unwrap();
        server.admin(add_topic("track", "scanned", "")).unwrap();
        let feed = server.table.feed(&name("track")).unwrap();
        assert_eq!(feed.topics, after);
        assert_eq!(feed.filter.text(), "header.region=eu");
    }
}

#[test]
fn subscription_can_make_its_queue_permanent_but_not_temporary() {
    let mut server = Server::default();
    server.put_old("qold", r#"{"durable":false,"exclusive":false,"auto_delete":true,"expires_ms":5000}"#);
    server.admin(subscribe("new", &["#"], Some(5_000))).unwrap();
    server.restart();
    assert_eq!(server.table.transient_queues(), []);
    assert_eq!(server.table.expired_queues(Mono(54_999)), []);
    assert_eq!(server.table.expired_queues(Mono(55_000)), [name("new"), name("old")]);
    for queue in ["new", "old"] {
        server.admin(subscribe(queue, &["#"], None)).unwrap();
    }
    server.restart();
    assert_eq!(server.table.expired_queues(Mono(u64::MAX)), []);
    let empty = QueueFacts { is_stored: true, ..QueueFacts::default() };
    for (queue, facts) in [("new", QueueFacts::default()), ("jobs", WITH_JOBS), ("idle", empty)] {
        server.facts = facts;
        assert_eq!(
            server.admin(subscribe(queue, &["#"], Some(5_000))).unwrap_err().code,
            ErrorCode::Conflict
        );
    }
}

#[test]
fn running_jobs_delay_the_expiry_of_a_subscription_but_not_of_an_amqp_queue() {
    let mut server = Server::default();
    server.admin(subscribe("typed", &["#"], Some(5_000))).unwrap();
    server.admin(declare("amqp", QueueSettings { expires_ms: Some(5_000), ..classic() })).unwrap();
    let waits = ["typed", "amqp"].map(|queue| {
        let requester = Requester { grant: &Grant::ALL, token: None, connection: None };
        let context = Context { requester, queue: WITH_JOBS, now: Mono(5_000), limits: server.limits };
        let plan =
            server.table.plan(&Change::EndQueue(name(queue), DeletionReason::Expired), context).unwrap();
        plan.delete.unwrap().1.if_none_running
    });
    assert_eq!(waits, [true, false]);
}

#[test]
fn topic_syntax_of_other_brokers_is_refused_with_a_suggestion() {
    let mut server = Server::default();
    let cases = [
        ("orders.>", r#""orders.#""#),
        ("orders*", r#""orders.#""#),
        ("orders.eu*", r#""orders.eu.#""#),
        ("orders.**", r#""orders.#""#),
        ("*created", r##""#.created""##),
        ("orders.+.new", r#""orders.*.new""#),
        ("orders/#", r#""orders.#""#),
        ("orders/+/new", r#""orders.*.new""#),
        ("orders.{eu,us}.#", r#""orders.eu.#" "orders.us.#""#),
        ("a.b a.c", r#""a.b" "a.c""#),
        ("a.# b", r#""a.#" "b""#),
        ("orders.eu,orders.us", r#""orders.eu" "orders.us""#),
    ];
    for (topic, hint) in cases {
        let refusal = server.admin(subscribe("billing", &[topic], None)).unwrap_err();
        assert!(refusal.code == ErrorCode::Invalid && refusal.message.contains(hint), "{refusal}");
    }
    server.admin(subscribe("other", &["weather.New York", "a/b.#"], None)).unwrap();
    server.admin(subscribe("billing", &["", "a..b", "größe.*.#", "a>b"], None)).unwrap();
    server.admin(Change::Bind(to_queue(TOPIC_EXCHANGE, "c#", "billing"))).unwrap();
    assert_eq!(server.admin(subscribe("billing", &["c#"], None)).unwrap().count, 4, "a bound topic is kept");
}

#[test]
fn binding_that_can_never_match_cannot_be_added_but_can_be_removed() {
    let mut server = Server { facts: WITH_JOBS, ..Server::default() };
    let typed = |exchange: &str, key: &str, filter: &str| requests::Binding {
        exchange: exchange.to_owned(),
        queue: name("jobs"),
        routing_key: key.to_owned(),
        filter: filter.to_owned(),
    };
    let events = requests::EVENTS_EXCHANGE;
    for (exchange, key, filter, hint) in [
        (TOPIC_EXCHANGE, "#", "args.items[0].n:1", "args.items.0.n"),
        (TOPIC_EXCHANGE, "#", "kind:o.#", "kind:o.*"),
        (TOPIC_EXCHANGE, "", "", "needs a topic"),
        (events, "job.failed.#", "", "job.dead.#"),
        (events, "job.dead", "", "job.dead.#"),
        (events, "job.*", "", "job.dead.#"),
    ] {
        let wanted = typed(exchange, key, filter);
        let refusal = server.admin(Change::BindQueue(wanted.clone())).unwrap_err();
        assert!(refusal.code == ErrorCode::Invalid && refusal.message.contains(hint), "{refusal}");
        let filter = MessageFilter::parse(filter).unwrap();
        server.admin(Change::Bind(Binding { filter, ..to_queue(exchange, key, "jobs") })).unwrap();
        assert_eq!(server.restart(), 0);
        server.admin(Change::BindQueue(wanted.clone())).unwrap();
        assert_eq!(server.admin(Change::UnbindQueue(wanted)).unwrap().count, 1);
    }
    for key in ["#", "#.mail", "job.#", "job.*.mail", "*.expired.shop.mail"] {
        server.admin(Change::BindQueue(typed(events, key, ""))).unwrap();
    }
    let (topics, filter) = (vec!["#".to_owned()], "kind:o.#".to_owned());
    let wanted = Subscribe { queue: name("jobs"), topics, filter, expires_ms: None, keep_others: false };
    assert_eq!(server.admin(Change::Subscribe(wanted)).unwrap_err().code, ErrorCode::Invalid);
}

#[test]
fn error_for_unbinding_an_unknown_key_lists_the_existing_bindings() {
    let mut server = Server::default();
    let binding = |key: &str| requests::Binding {
        exchange: requests::EVENTS_EXCHANGE.to_owned(),
        queue: name("alerts"),
        routing_key: key.to_owned(),
        filter: String::new(),
    };
    assert_eq!(server.admin(Change::BindQueue(binding("dead.#"))).unwrap_err().code, ErrorCode::Invalid);
    server.admin(Change::BindQueue(binding("job.dead.#"))).unwrap();
    let refusal = server.admin(Change::UnbindQueue(binding(""))).unwrap_err();
    assert!(refusal.code == ErrorCode::NotFound && refusal.message.contains("job.dead.#"), "{refusal}");
    let counts = [(); 2].map(|()| server.admin(Change::UnbindQueue(binding("job.dead.#"))).unwrap().count);
    assert_eq!(counts, [1, 0]);
}

#[test]
fn declared_queue_may_have_an_unusual_name() {
    let mut server = Server::default();
    assert_eq!(server.admin(subscribe("a,b", &[], None)).unwrap_err().code, ErrorCode::Invalid);
    assert!(server.admin(declare("amq.mine", classic())).is_err());
    server.admin(declare("plain", classic())).unwrap();
    for queue in ["a,b", " plain", "a\0b", "..", &"ö".repeat(127)] {
        server.admin(declare(queue, classic())).unwrap();
        server.admin(subscribe(queue, &["a"], None)).unwrap();
        server.restart();
        assert!(
            server.table.route(TOPIC_EXCHANGE, "a", MessageFacts::NONE).unwrap().contains(queue),
            "{queue:?}"
        );
    }
}

#[test]
#[ignore = "long"]
fn large_subscription_is_committed_in_batches_and_limited_by_memory() {
    let mut server = Server::default();
    let topics: Vec<_> = (0..50_000).map(|number| format!("{number}{}", ".a".repeat(122))).collect();
    let topics: Vec<_> = topics.iter().map(String::as_str).collect();
    assert_eq!(server.admin(subscribe("q", &topics, None)).unwrap_err().code, ErrorCode::TooLarge);
    server.limits.binding_bytes *= 2;
    for change in [subscribe("q", &topics, None), Change::DeleteQueue(name("q"), DeleteConditions::default())]
    {
        let batches = server.admin(change).unwrap().batches;
        let sizes: Vec<_> =
            batches.into_iter().map(|writes| Batch { writes, ..Batch::default() }.bytes()).collect();
        assert!(
            sizes.len() > 10 && sizes.iter().all(|bytes| *bytes <= server.limits.batch_bytes),
            "{sizes:?}"
        );
    }
    assert_eq!((server.table.binding_bytes(), server.store.stats().memory_bytes), (0, 0));
}

#[test]
fn auto_delete_queue_expires_after_a_move_only_if_it_has_had_a_consumer() {
    let mut server = Server::default();
    server.table.can_move = true;
    for queue in ["consumed", "waiting", "consumed"] {
        let settings = QueueSettings { auto_delete: true, durable: false, ..classic() };
        server.admin(declare(queue, settings)).unwrap();
        server.admin(Change::NoteConsumer(name("consumed"))).unwrap();
    }
    let expired_after_a_move = |server: &mut Server| {
        server.restart();
        server.table.inherit_transient_queues();
        assert!(server.table.transient_queues().is_empty());
        server.table.expired_queues(Mono(3_600_000))
    };
    assert_eq!(expired_after_a_move(&mut server), [name("consumed")]);
    server.admin(Change::NoteConsumer(name("waiting"))).unwrap();
    assert_eq!(expired_after_a_move(&mut server), [name("consumed"), name("waiting")]);
}
