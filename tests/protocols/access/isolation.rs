//! Tests that a token limited to some queues reveals nothing about other queues.
//!
//! No response on any port may depend on queues that the caller cannot see. Two servers have the same content
//! in the caller's queues, and one of them has additional queues with jobs, workers, schedules and problems.
//! Both get the same HTTP requests, native requests and Faktory commands with every role, and their responses
//! must be equal. A new route fails this test until requests for it are added.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use windlass_broker::clock::ManualClock;
use windlass_core::access::{Operation, Role};
use windlass_core::job::{JobSpec, Payload};
use windlass_core::requests::{CreatedAccessToken, Request, Response, ops};
use windlass_dashboard::ROUTES;
use windlass_scheduler::testing::{CLOCK_START, TestServer};
use windlass_tests::http::{Answer, send};
use windlass_tests::wait::{until, until_blocking};

use crate::access::faktory::{COMMANDS, Peer};
use crate::access::native::requests;
use crate::access::route_cases::{HIDDEN_FAILURE, asked};
use crate::access::support::{connect, job_id, limited, make, queue, spec};

/// The names of the caller's queue and of a hidden queue that the caller may not see. The hidden queue's data
/// contains distinctive words, so that the test can detect a leak by searching responses for them.
const OWN: &str = "own";
const OTHER: &str = "payroll";
const CANARIES: [&str; 6] = [OTHER, "salary", "4929", "spy", "vip-board", "payday"];

const HIDDEN_ERROR: &str = "salary is late";
/// The worker ids for the two queues.
const OWN_WORKER: &str = "00000000-0000-4000-8000-000000000001";
const OTHER_WORKER: &str = "00000000-0000-4000-8000-000000000002";
/// The timeout for reading a live page, whose first event is sent immediately.
const LISTEN_MAX: Duration = Duration::from_secs(5);

/// The ids of jobs that are in the caller's queue, in the hidden queue, and in both.
const MINE: u8 = 1;
const THEIRS: u8 = 2;
const BOTH: u8 = 3;

struct ServerWithTokens {
    server: TestServer,
    tokens: BTreeMap<Role, CreatedAccessToken>,
    admin: CreatedAccessToken,
    /// The addresses of this server, which are masked before responses are compared.
    addresses_to_mask: Vec<String>,
}

impl ServerWithTokens {
    async fn make(has_hidden_queues: bool) -> ServerWithTokens {
        let mut config = TestServer::config();
        let clock = ManualClock::new(CLOCK_START);
        config.clock = clock.clock();
        // Use the longest lease, so that an idle worker does not expire on one server before the other.
        config.lease_ms = windlass_core::limits::LEASE_MS_ASKED_MAX;
        config.faktory = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
        config.name = Some("node".parse().expect("the name is valid"));
        let server = TestServer::with(config).expect("the server starts");
        let admin = make(&server, spec("first", Role::Admin)).await.expect("the first token");
        let mut tokens = BTreeMap::new();
        for role in [Role::Producer, Role::Worker, Role::Viewer, Role::Operator] {
            let mut spec = limited(role.name(), role, &[&format!("{OWN}*")]);
            spec.faktory = true;
            tokens.insert(role, make(&server, spec).await.expect("the token is created"));
        }
        let node = server.node();
        let addresses = [
            server.native_addr(),
            node.http_addr().expect("the port is enabled"),
            node.faktory_addr().expect("the port is enabled"),
        ];
        let addresses_to_mask = addresses.map(|addr| addr.to_string()).to_vec();
        let node = ServerWithTokens { server, tokens, admin, addresses_to_mask };
        node.fill(OWN, OWN_WORKER, "k", &[MINE, BOTH]).await;
        if has_hidden_queues {
            node.fill(OTHER, OTHER_WORKER, "salary", &[THEIRS, BOTH]).await;
            node.fill("payroll.eu", OTHER_WORKER, "salary", &[4]).await;
        }
        // Workflows of the same millisecond are listed in a random order.
        clock.advance_ms(1);
        let has_history = async || {
            let failures =
                node.admin_asks("GET", "/api/v1/failures", &Value::Null).json()["failures"].clone();
            failures
                .as_array()
                .is_some_and(|all| all.iter().all(|failure| failure["attempts"] == failure["dead"]))
        };
        until("the history has all failures", Duration::from_secs(60), has_history).await.expect("in time");
        node
    }

    /// Fills a queue with jobs in several states, and adds a worker that runs one of them, a schedule, a
    /// workflow and a stream. Then pauses the queue, which causes a warning.
    async fn fill(&self, name: &str, worker: &str, kind: &str, ids: &[u8]) {
        let api = self.server.api();
        let (tag, card) = if name == OWN { ("t", "1111") } else { ("vip-board", "4929-SECRET") };
        let jobs = ids.iter().copied().chain([10, 11, 12].map(|n| n + 40 * u8::from(name != OWN)));
        for (index, id) in jobs.enumerate() {
            let mut spec = JobSpec::new(kind, Payload::json(json!({ "card": card }).to_string()));
            spec.id = Some(job_id(id));
            spec.options_mut().tags = vec![tag.to_owned()];
            if index == 2 {
                spec.run_at = windlass_core::job::RunAt::AfterMs(3_600_000);
            }
            let done = api.call(ops::Enqueue { queue: queue(name), jobs: vec![spec] }).await;
            done.expect("enqueued");
        }
        let called = if name == OWN { "mine" } else { "spy" };
        let fetch = json!({ "queues": [name], "worker": worker, "name": called, "kinds": [kind], "wait_ms": 0,
                            "lease_ms": 3_600_000 });
        let taken = self.admin_asks("POST", "/api/v1/fetch", &fetch);
        assert_eq!(
            (taken.status, taken.json()["jobs"].as_array().map(Vec::len)),
            (200, Some(1)),
            "{}",
            taken.body
        );
        self.share_budget(name, &taken.json()["jobs"][0]);
        let taken = self.admin_asks("POST", "/api/v1/fetch", &fetch).json();
        let (job, error) = (&taken["jobs"][0], if name == OWN { "broken" } else { HIDDEN_ERROR });
        let path = format!("/api/v1/jobs/{}/fail", job["id"].as_str().expect("a second job is ready"));
        let failed = self.admin_asks(
            "POST",
            &path,
            &json!({ "lease": job["lease"], "error": error, "outcome": "dead" }),
        );
        assert_eq!(failed.status, 200, "{}", failed.body);
        let plan = if name == OWN { "nightly" } else { "payday" };
        api.call(ops::PutSchedule { spec: crate::access::native::schedule(&format!("{plan}-{name}"), name) })
            .await
            .expect("the schedule is saved");
        let workflow = crate::access::workflows::start(&format!("{plan}-{name}"), &[name]);
        api.call(workflow).await.expect("the workflow is started");
        let stream =
            Request::from(ops::PutStream { stream: queue(&format!("{name}.log")), change: Box::default() });
        api.call(stream).await.expect("the stream is created");
        api.call(ops::PauseQueue { queue: queue(name) }).await.expect("paused");
    }

    /// Creates a budget, which the running job of a hidden queue uses up and then waits for.
    fn share_budget(&self, queue: &str, job: &Value) {
        let rates = json!({"rates": [{"unit": "calls", "amount": 1, "per_ms": 3_600_000}]});
        assert_eq!(self.admin_asks("PUT", "/api/v1/budgets/api", &rates).status, 200);
        let path = format!("/api/v1/jobs/{}/draws", job["id"].as_str().expect("an id"));
        for number in (1..3).filter(|_| queue != OWN) {
            let draw = json!({"lease": job["lease"], "step": "salary", "try": number, "budget": "api", "amounts": {"calls": 1}});
            assert_eq!(self.admin_asks("POST", &path, &draw).status, 200);
        }
    }

    fn http(&self) -> SocketAddr {
        self.server.node().http_addr().expect("the port is enabled")
    }

    fn admin_asks(&self, method: &str, path: &str, body: &Value) -> Answer {
        self.ask(&self.admin.secret, method, path, &body.to_string())
    }

    /// Waits for the end of all bulk operations, whose progress would differ between two servers.
    fn finish_bulks(&self) {
        until_blocking("the bulk operations have ended", Duration::from_secs(20), || {
            let bulks = self.admin_asks("GET", "/api/v1/bulk", &Value::Null).json();
            bulks.as_array()?.iter().all(|bulk| !bulk["ended_at"].is_null()).then_some(())
        });
    }

    fn ask(&self, token: &str, method: &str, path: &str, body: &str) -> Answer {
        let form = !body.is_empty() && !body.starts_with(['{', '[']);
        let media = if form { "application/x-www-form-urlencoded" } else { "application/json" };
        let accept = if path.starts_with("/api") { "application/json" } else { "text/html" };
        let token = format!("Bearer {token}");
        let headers = [("Content-Type", media), ("Accept", accept), ("Authorization", token.as_str())];
        send(self.http(), method, path, &headers, body.as_bytes()).expect("the server responds")
    }

    /// Reads an event stream up to its first event.
    fn listen(&self, token: &str, path: &str) -> Answer {
        let mut stream = TcpStream::connect(self.http()).expect("the port is open");
        stream.set_read_timeout(Some(Duration::from_millis(50))).expect("the socket can be configured");
        let head = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
        stream.write_all(head.as_bytes()).expect("sent");
        let (mut response, begun) = (Vec::new(), Instant::now());
        while begun.elapsed() < LISTEN_MAX {
            let mut some = [0; 16 * 1024];
            match stream.read(&mut some) {
                Ok(read) if read > 0 => response.extend_from_slice(&some[..read]),
                // Stop once the first event or an error has arrived.
                _ if response.windows(6).any(|word| word == b"event:" || word == b"\"code\"") => break,
                _ => {}
            }
        }
        let response = String::from_utf8_lossy(&response).into_owned();
        let status = response.split_whitespace().nth(1).and_then(|word| word.parse().ok()).expect("a status");
        Answer { status, headers: Vec::new(), body: response }
    }

    /// Masks the addresses and random ids in a response, because they differ between the servers.
    fn masked(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (index, word) in self.addresses_to_mask.iter().enumerate() {
            text = text.replace(word, &format!("port{index}"));
        }
        let known = |id: &str| id.starts_with("00000000-") || (0..60).any(|n| job_id(n).to_string() == id);
        let mut out = String::new();
        let mut rest = text.as_str();
        while let Some(at) = rest.find('-') {
            let begin = at.saturating_sub(8);
            let id = rest.get(begin..begin + 36).filter(|id| id.parse::<windlass_core::id::JobId>().is_ok());
            match id {
                Some(id) if !known(id) => {
                    out.push_str(&rest[..begin]);
                    out.push_str("drawn");
                    rest = &rest[begin + 36..];
                }
                _ => {
                    out.push_str(&rest[..=at]);
                    rest = &rest[at + 1..];
                }
            }
        }
        out + rest
    }
}

/// Removes the rates from a JSON value, because they depend on the real clock. For the same reason, a history
/// is reduced to the [`CANARIES`] in it. `History` and `SeriesBuilder` have their own tests.
fn without_rates(value: &mut Value) {
    match value {
        Value::Object(map) if map.contains_key("range_ms") => {
            *value = json!(CANARIES.map(|word| value.to_string().matches(word).count()));
        }
        Value::Object(map) => {
            for key in
                ["enqueue_rate", "done_rate", "fail_rate", "rate", "history", "heartbeat_age_ms", "lag_ms"]
            {
                map.remove(key);
            }
            // Each server draws this number at random when it creates a stream.
            map.remove("incarnation");
            map.values_mut().for_each(without_rates);
        }
        Value::Array(all) => {
            all.iter_mut().for_each(without_rates);
        }
        _ => {}
    }
}

/// Returns the part of a response that is compared between the servers. JSON and metrics are compared in
/// full. An HTML page is reduced to how often it contains each of the [`CANARIES`], the words that appear
/// only in hidden queues.
fn comparable(node: &ServerWithTokens, answer: &Answer) -> String {
    if let Ok(mut value) = serde_json::from_str::<Value>(&answer.body) {
        without_rates(&mut value);
        return node.masked(&format!("{} {value}", answer.status));
    }
    if answer.body.starts_with("# HELP") {
        // Both servers run in one process, whose memory use changes between the requests.
        let lines = answer.body.lines().filter(|line| !line.contains("resident_memory_bytes"));
        return node.masked(&format!("{} {}", answer.status, lines.collect::<Vec<_>>().join("\n")));
    }
    // The random keys of forms may contain any number.
    let without_keys = || answer.body.split('<').filter(|tag| !tag.contains("name=\"once\""));
    let seen = CANARIES.map(|word| without_keys().map(|part| part.matches(word).count()).sum::<usize>());
    format!("{} {seen:?} {}", answer.status, node.masked(answer.header("location")))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn http_routes_reveal_no_other_queues_to_a_queue_scoped_token() {
    let (empty, with_hidden) = (ServerWithTokens::make(false).await, ServerWithTokens::make(true).await);
    assert_eq!(
        with_hidden.admin_asks("GET", "/api/v1/failures?queue=payroll", &Value::Null).json()["failures"][0]["id"],
        HIDDEN_FAILURE
    );
    let before = with_hidden.admin_asks("GET", "/api/v1/jobs?queue=payroll&limit=100", &Value::Null).json();
    let (mut served, mut refused) = (0, 0);
    for route in ROUTES {
        let (verb, path) = (route.verb.name(), route.path);
        let asks = asked(verb, path);
        for role in empty.tokens.keys() {
            for (path, body) in &asks {
                let [one, other] = [&empty, &with_hidden].map(|node| {
                    let token = &node.tokens[role].secret;
                    let answer = match path.starts_with("/live") {
                        true => node.listen(token, path),
                        false => node.ask(token, verb, path, body),
                    };
                    if path.ends_with("/bulk") {
                        node.finish_bulks();
                    }
                    (answer.status, comparable(node, &answer))
                });
                assert_eq!(one.1, other.1, "{verb} {path} {body} reveals other queues to {role}");
                served += usize::from(one.0 < 400);
                refused += usize::from(one.0 == 403);
            }
        }
    }
    assert!(
        served > 100 && refused > 100,
        "too few cases for a meaningful test: {served} served, {refused} refused"
    );
    let after = with_hidden.admin_asks("GET", "/api/v1/jobs?queue=payroll&limit=100", &Value::Null).json();
    assert_eq!(before, after, "the hidden queue must be unchanged");
}

#[tokio::test(flavor = "multi_thread")]
async fn native_requests_reveal_no_other_queues_to_a_queue_scoped_token() {
    let (empty, with_hidden) = (ServerWithTokens::make(false).await, ServerWithTokens::make(true).await);
    let mut clients = Vec::new();
    for role in empty.tokens.keys() {
        let client = async |node: &ServerWithTokens| {
            connect(&node.server, &node.tokens[role].secret).await.expect("the token is accepted")
        };
        clients.push((role, [(&empty, client(&empty).await), (&with_hidden, client(&with_hidden).await)]));
    }
    let mut asked = std::collections::BTreeSet::new();
    for (name, plan, id) in
        [(OWN, "nightly-own", MINE), (OTHER, "payday-payroll", THEIRS), (OTHER, "none", BOTH)]
    {
        for (request, _) in requests(name, plan, job_id(id)) {
            // Skip this request. Schedule names are global, so it necessarily reveals that the name is in
            // use.
            if matches!(&request, Request::PutSchedule(_)) && name == OTHER {
                continue;
            }
            // The jobs would be cancelled in the background, while later answers are compared.
            if matches!(&request, Request::CancelWorkflow(_) | Request::TerminateWorkflow(_)) && name == OWN {
                continue;
            }
            asked.insert(Operation::of(&request));
            for (role, pair) in &clients {
                let mut answers = Vec::new();
                for (node, client) in pair {
                    answers.push(match client.call(request.clone()).await {
                        Ok(response) => shown(node, &response),
                        Err(error) => node.masked(&error.to_string()),
                    });
                    if matches!(request, Request::StartBulk(_)) {
                        node.finish_bulks();
                    }
                }
                assert_eq!(answers[0], answers[1], "{request:?} reveals other queues to {role}");
            }
        }
    }
    assert!(asked.len() > 30, "{asked:?}");
}

fn shown(node: &ServerWithTokens, response: &Response) -> String {
    let mut value = serde_json::to_value(response).expect("JSON");
    without_rates(&mut value);
    // Jobs of the same millisecond can be sorted by their random ids.
    if let Some(jobs) = value.get_mut("jobs").and_then(Value::as_array_mut) {
        jobs.sort_by_cached_key(|job| node.masked(&job.to_string()));
    }
    node.masked(&value.to_string())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn faktory_commands_reveal_no_other_queues_to_a_queue_scoped_token() {
    let (empty, with_hidden) = (ServerWithTokens::make(false).await, ServerWithTokens::make(true).await);
    // Another client reserves a job in a hidden queue.
    let at = with_hidden.server.node().faktory_addr().expect("the port is enabled");
    let admin = make(
        &with_hidden.server,
        windlass_core::requests::AccessTokenSpec { faktory: true, ..spec("f", Role::Admin) },
    )
    .await;
    let password =
        admin.expect("the token is created").faktory_password.expect("the token has a Faktory password");
    let mut theirs = Peer::connect(at, &password, "spy").0;
    assert_eq!(
        theirs.ask(r#"PUSH {"jid":"jid-theirs","jobtype":"salary","queue":"payslips","args":[]}"#),
        "+OK"
    );
    assert!(theirs.ask("FETCH payslips").starts_with('$'));
    let more = [
        r#"ACK {"jid":"jid-theirs"}"#,
        r#"FAIL {"jid":"jid-theirs","message":"x"}"#,
        r#"BEAT {"wid":"spy","current_state":"terminate"}"#,
        "QUEUE LATENCY payslips",
        "FETCH payslips",
        "QUEUE PAUSE payslips",
    ];
    for role in empty.tokens.keys() {
        for command in COMMANDS.map(|(command, _)| command).into_iter().chain(more) {
            let [one, other] = [&empty, &with_hidden].map(|node| {
                let password =
                    node.tokens[role].faktory_password.as_deref().expect("the token has a Faktory password");
                let at = node.server.node().faktory_addr().expect("the port is enabled");
                node.masked(&Peer::connect(at, password, "own").0.ask(command))
            });
            assert_eq!(one, other, "{command} reveals other queues to {role}");
            assert_eq!(
                theirs.ask(r#"BEAT {"wid":"spy"}"#),
                "+OK",
                "{command} from {role} terminated another token's worker"
            );
        }
    }
    assert_eq!(theirs.ask(r#"FAIL {"jid":"jid-theirs"}"#), "+OK", "the other worker still holds its job");
}

/// Schedule names are global, so a caller can learn that a name is in use. The caller must not learn which
/// queue the existing schedule belongs to.
#[tokio::test]
async fn schedule_name_conflict_does_not_reveal_the_queue_of_the_existing_schedule() {
    let node = ServerWithTokens::make(true).await;
    let client =
        connect(&node.server, &node.tokens[&Role::Operator].secret).await.expect("the token is accepted");
    let put =
        Request::from(ops::PutSchedule { spec: crate::access::native::schedule("payday-payroll", OWN) });
    let error =
        client.call(put).await.expect_err("the name belongs to a schedule of another queue").to_string();
    assert!(error.contains("is not available") && !error.contains("queue"), "{error}");
}
