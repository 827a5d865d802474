//! Compares the routing test with real delivery, on generated exchanges, bindings and streams.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use windlass_core::requests::{Declaration, ops};
use windlass_tests::amqp::short;
use windlass_tests::api::text;
use windlass_worker::Client;

use super::visitor::Visitor;
use crate::workflows::ApiServer;

const SEEDS: u64 = 12;
const KEYS: [&str; 4] = ["a", "b", "a.b", "b.c"];
const PATTERNS: [&str; 7] = ["a", "b", "a.b", "a.*", "*", "b.#", "#.c"];

/// Declares four exchanges that lead to each other, to three queues and to a stream with two subscribed
/// queues.
async fn declare(api: &ApiServer, client: &Client, seed: u64) {
    let (mut rng, name) =
        (SmallRng::seed_from_u64(seed), |what: &str, number: usize| format!("s{seed}-{what}{number}"));
    let mut pick = |count: usize| rng.random_range(0..count);
    api.ok(&format!("PUT /streams/{}", name("q", 3)), &json!({}));
    for number in 0..2 {
        let topics = Vec::from_iter((number == 1).then(|| PATTERNS[pick(PATTERNS.len())]));
        let feed = json!({"stream": name("q", 3), "topics": topics});
        api.ok(&format!("PUT /subscriptions/{}", name("fed", number)), &feed);
    }
    let mut objects = Vec::new();
    for number in 0..4 {
        let to = name("x", pick(4));
        let alternate = [&short("alternate-exchange")[..], b"S\0\0\0", &short(&to)].concat();
        objects.push(Declaration::Exchange {
            name: name("x", number),
            kind: ["topic", "topic", "direct", "fanout"][pick(4)].to_owned(),
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: if pick(2) == 0 { alternate } else { Vec::new() },
            policy: Vec::new(),
        });
    }
    for name in (0..3).map(|number| name("q", number)) {
        let (arguments, policy) = Default::default();
        objects.push(Declaration::Queue { name, durable: true, auto_delete: false, arguments, policy });
    }
    for to_exchange in (0..9).map(|number| number < 3) {
        objects.push(Declaration::Binding {
            source: name("x", pick(4)),
            destination: name(if to_exchange { "x" } else { "q" }, pick(4)),
            to_exchange,
            routing_key: PATTERNS[pick(PATTERNS.len())].to_owned(),
            arguments: Vec::new(),
        });
    }
    let declared =
        client.call(ops::Declare { objects, dry_run: false }).await.expect("the import is accepted");
    assert!(!format!("{declared:?}").contains("Refused"), "{declared:?}");
}

fn queues_in(list: &Value) -> BTreeSet<String> {
    list.as_array().expect("a list").iter().filter_map(|it| it["queue"].as_str()).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn routing_test_names_exactly_the_queues_that_get_the_message() {
    let api = ApiServer::new();
    let client = Client::connect(api.server.native.to_string()).await.unwrap();
    let mut kinds_of_hops = BTreeSet::new();
    for seed in 0..SEEDS {
        declare(&api, &client, seed).await;
        let (stream, mut expected) = (format!("s{seed}-q3"), Vec::new());
        let by_exchange =
            (0..4).flat_map(|number| KEYS.map(|key| (format!("s{seed}-x{number}"), key.to_owned())));
        let by_name = ["q0", "q3", "missing"].map(|name| (String::new(), format!("s{seed}-{name}")));
        for (exchange, key) in by_exchange.chain(by_name) {
            let hops = api.get(&format!("/route?exchange={exchange}&key={key}"));
            kinds_of_hops.extend(hops.as_array().unwrap().iter().map(|hop| {
                (hop["exchange"] == stream, hop["to_exchange"].is_string(), text(&hop["filter"]).to_owned())
            }));
            let message = json!(format!("seed {seed}: {exchange} {key}"));
            api.ok(&format!("POST /publish/{key}?exchange={exchange}"), &message);
            expected.push((message, queues_in(&hops)));
        }
        let is_caught_up = |it: &Value| it["consumers"].as_array().unwrap().iter().all(|it| it["lag"] == 0);
        api.until(&format!("/streams/{stream}"), is_caught_up);
        let messages = api.get(&format!("/streams/{stream}/messages?from=first"))["messages"].take();
        let jobs = api.get(&format!("/jobs?filter=queue:s{seed}-*&limit=1000"))["jobs"].take();
        for (message, named) in expected {
            let copies = |list: &Value| {
                Vec::from_iter(list.as_array().unwrap().iter().filter(|it| it["payload"] == message).cloned())
            };
            let mut reached = queues_in(&copies(&jobs).into());
            reached.extend(copies(&messages).first().map(|_| stream.clone()));
            assert_eq!(named, reached, "{message}");
        }
    }
    assert_eq!(kinds_of_hops.len(), 4, "the seeds must cover bindings of both kinds, alternates and streams");
    let page = |query| Visitor::new(api.server.http).open(&format!("/exchanges?{query}"));
    page("exchange=&key=s0-q3").assert_says("Destinations for").assert_says("s0-fed0");
    page("exchange=&key=s0-missing").assert_says("No queue receives");
}
