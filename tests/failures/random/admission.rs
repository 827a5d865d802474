//! Sends five jobs from every origin, through each of its ports, to a queue with each rule. Checks how many
//! of them are ready afterwards.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{Publish, Request, ops};
use windlass_tests::api::{Api, Leased, TIMEOUT, text};
use windlass_tests::wait::until_blocking;

use crate::random::node::{Nodes, ROOT_TOKEN};
use crate::random::ports::amqp::{AmqpClient, Args, Source};
use crate::random::ports::{faktory, native};
use crate::random::tester::RandomTester;

const SENT: usize = 5;

/// The rules, in the order of the columns of [`EXPECTED`].
#[derive(Debug, Clone, Copy)]
enum Rule {
    LengthLimit,
    RejectPublish,
    DropHead,
    TimeToLive,
    Quota,
}

/// The ready jobs for each origin and rule. Each origin has a queue of its name. The lengths are limited to
/// 2.
const EXPECTED: [(&str, [u64; 5]); 12] = [
    ("enqueue.http", [2, 5, 5, 5, 0]),
    ("enqueue.native", [2, 5, 5, 5, 0]),
    ("enqueue.faktory", [2, 5, 5, 5, 0]),
    ("publish.http", [2, 2, 2, 0, 0]),
    ("publish.native", [2, 2, 2, 0, 0]),
    ("publish.amqp", [2, 2, 2, 0, 0]),
    ("stream", [2, 2, 2, 0, 5]),
    ("workflow.start", [2, 5, 2, 5, 0]),
    ("workflow.later", [5, 5, 2, 5, 5]),
    ("workflow.child", [5, 5, 2, 5, 5]),
    ("letter", [5, 5, 2, 0, 5]),
    ("event", [5, 5, 2, 0, 5]),
];

struct TesterWithClients {
    tester: RandomTester,
    api: Api,
    amqp: AmqpClient,
}

impl TesterWithClients {
    fn new() -> Result<TesterWithClients> {
        let mut tester = RandomTester::new(Nodes::single()?)?;
        tester.token = tester.tokens[0].clone();
        let amqp = AmqpClient::connect(tester.server().amqp.expect("AMQP is on"), tester.token.clone())?;
        Ok(TesterWithClients { api: Api::new(tester.server().http).with_token(ROOT_TOKEN), amqp, tester })
    }

    fn declare(&mut self, queue: &str, arguments: &Value) -> Result<()> {
        let args = Args::ticket().text(queue).bits(&[false, true, false, false, false]).table(arguments);
        ensure!(self.amqp.call(1, "QueueDeclare", &args)?.is_accepted(), "queue {queue} was refused");
        Ok(())
    }

    fn publish_over_amqp(&mut self, queue: &str) -> Result<()> {
        self.amqp.send(1, "Publish", &Args::ticket().text("").text(queue).bits(&[false, false]))?;
        self.amqp.send_content(1, &Args::default().number(0, 2), b"1")
    }

    fn ready(&self, queue: &str) -> u64 {
        let status = self.api.answer(&format!("GET /queues/{queue}"), &Value::Null).json();
        status["queue"]["counts"]["ready"].as_u64().unwrap_or(0)
    }

    /// Starts the running jobs from which accepted work follows, and returns them.
    fn accept_work(&mut self) -> Result<[Leased; 4]> {
        self.declare("dying", &json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "letter"}))?;
        self.api.ok("PUT /queues/ending/events", &json!({"states": ["succeeded"]}));
        self.api
            .ok("POST /exchanges/windlass.events/bindings", &json!({"queue": "event", "routing_key": "#"}));
        self.api.ok("PUT /streams/log", &json!({"topics": ["log"]}));
        self.api.ok("POST /publish/log", &json!(0));
        let later = json!({"kind": "k", "queue": "workflow.later", "after": ["first"]});
        self.api.ok("POST /workflows", &json!({"nodes": {"first": {"kind": "first"}, "later": later}}));
        let take = |queue: &str| {
            self.api.ok("POST /jobs", &json!({"queue": queue, "kind": "k"}));
            self.api.take_from(queue, "k")
        };
        Ok([take("dying"), take("ending"), take("parents"), self.api.take("first")])
    }

    /// Sends one job from each origin of new work. Each may be refused.
    fn send_new_work(&mut self) -> Result<()> {
        let job = JobSpec::new("k", Payload::json("1"));
        let _ = self.api.answer("POST /jobs", &json!({"queue": "enqueue.http", "kind": "k"}));
        native::send(
            &mut self.tester,
            Request::from(ops::Enqueue { queue: "enqueue.native".parse()?, jobs: vec![job.clone()] }),
            "",
        )?;
        let push = json!({"jid": format!("job-{:08}", self.tester.ledger.request), "jobtype": "k", "args": [], "queue": "enqueue.faktory"});
        faktory::send(&mut self.tester, &format!("PUSH {push}"))?;
        let _ = self.api.answer("POST /publish/publish.http", &json!(1));
        let message =
            Publish { exchange: None, routing_key: "publish.native".to_owned(), job, must_route: true };
        native::send(&mut self.tester, message, "")?;
        let _ = self
            .api
            .answer("POST /workflows", &json!({"nodes": {"a": {"kind": "k", "queue": "workflow.start"}}}));
        self.publish_over_amqp("publish.amqp")
    }

    fn continue_work(&self, [dying, ending, parent, first]: &[Leased; 4]) {
        dying.die("broken");
        ending.ack(json!(1));
        first.ack(json!(1));
        let of =
            json!({"job": parent.job["id"], "lease": parent.job["lease"], "step": "all", "node": "jobs"});
        let started =
            self.api.ok("POST /workflows", &json!({"parent": of, "nodes": {"jobs": {"batch": {}}}}));
        let route = format!("POST /workflows/{}/nodes/jobs/jobs", text(&started["id"]));
        self.api.ok(&route, &json!({"jobs": [{"kind": "k", "queue": "workflow.child"}]}));
    }
}

fn check(rule: Rule) -> Result<()> {
    let mut clients = TesterWithClients::new()?;
    let arguments = match rule {
        Rule::RejectPublish => json!({"x-max-length": 2, "x-overflow": "reject-publish"}),
        Rule::DropHead => json!({"x-max-length": 2}),
        Rule::TimeToLive => json!({"x-message-ttl": 50}),
        Rule::LengthLimit | Rule::Quota => json!({}),
    };
    for (queue, _) in EXPECTED {
        clients.declare(queue, &arguments)?;
        clients.api.ok("POST /exchanges/amq.topic/bindings", &json!({"queue": queue, "routing_key": queue}));
        if let Rule::LengthLimit = rule {
            clients.api.ok(&format!("PATCH /queues/{queue}/settings"), &json!({"max_length": 2}));
        }
    }
    // The rules that a queue applies itself must be restored at the start.
    clients.tester.restart(false)?;
    clients.amqp =
        AmqpClient::connect(clients.tester.server().amqp.expect("AMQP is on"), clients.tester.token.clone())?;
    clients.api = Api::new(clients.tester.server().http).with_token(ROOT_TOKEN);
    let running = (0..SENT).map(|_| clients.accept_work()).collect::<Result<Vec<_>>>()?;
    clients.api.ok("PUT /subscriptions/stream", &json!({"stream": "log", "from": "next"}));
    if let Rule::Quota = rule {
        clients.api.ok("POST /jobs", &json!({"kind": "k", "queue": "large", "payload": "x".repeat(2 << 20)}));
        clients.api.ok("PUT /namespaces/default", &json!({"max_bytes": 1 << 20}));
        clients.api.until("/usage", |usage| usage["max_bytes"] == 1 << 20);
    }
    clients.api.ok("PUT /subscriptions/stream", &json!({"stream": "log", "from": "first", "restart": true}));
    for jobs in &running {
        clients.send_new_work()?;
        clients.continue_work(jobs);
    }
    let wrong = || {
        let found =
            EXPECTED.iter().map(|(queue, counts)| (*queue, clients.ready(queue), counts[rule as usize]));
        found.filter(|(_, ready, expected)| ready != expected).collect::<Vec<_>>()
    };
    let started = std::time::Instant::now();
    until_blocking("the counts", 2 * TIMEOUT, || {
        (wrong().is_empty() || started.elapsed() > TIMEOUT).then_some(())
    });
    // Jobs that the rule should stop may still be on their way.
    std::thread::sleep(Duration::from_millis(500));
    ensure!(wrong().is_empty(), "{rule:?}: these queues have other counts than expected: {:?}", wrong());
    Ok(())
}

#[test]
#[ignore = "long"]
fn operators_length_limit_stops_only_new_work() -> Result<()> {
    check(Rule::LengthLimit)
}

#[test]
#[ignore = "long"]
fn reject_publish_stops_only_messages() -> Result<()> {
    check(Rule::RejectPublish)
}

#[test]
#[ignore = "long"]
fn drop_head_applies_to_all_but_direct_enqueues() -> Result<()> {
    check(Rule::DropHead)
}

#[test]
#[ignore = "long"]
fn time_to_live_applies_only_to_messages() -> Result<()> {
    check(Rule::TimeToLive)
}

#[test]
#[ignore = "long"]
fn quota_stops_only_new_work() -> Result<()> {
    check(Rule::Quota)
}

#[test]
fn rejected_copy_of_a_message_becomes_a_dead_letter_whichever_port_enqueued_it() -> Result<()> {
    let mut clients = TesterWithClients::new()?;
    clients.declare("letter", &json!({}))?;
    clients
        .declare("orders", &json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "letter"}))?;
    clients.publish_over_amqp("orders")?;
    clients.api.until("/queues/orders", |status| status["queue"]["counts"]["ready"] == 1);
    let id = text(&clients.api.jobs("orders", "ready")[0]["id"]).to_owned();
    clients.api.ok(&format!("POST /jobs/{id}/copy"), &json!({}));
    let mut copy = std::process::Command::new(windlass_tests::process::binary());
    copy.args(["job", "copy", &id, "--key", "second", "--server", &clients.tester.server().address()]);
    let output = copy.env("WINDLASS_ACCESS_TOKEN", ROOT_TOKEN).output()?;
    ensure!(output.status.success(), "{output:?}");
    clients.amqp.sources.insert(String::new(), Source::default());
    for tag in 1..=3 {
        clients.amqp.call(1, "Get", &Args::ticket().text("orders").bits(&[false]))?;
        clients.amqp.send(1, "Reject", &Args::default().number(tag, 8).bits(&[false]))?;
    }
    clients.api.until("/queues/letter", |status| status["queue"]["counts"]["ready"] == 3);
    Ok(())
}
