//! The state of a run that generators share: nodes, tokens, open connections, the ledger and the trace.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};
use windlass_core::access::Role;
use windlass_core::id::QueueName;
use windlass_core::job::{JobState, clip};
use windlass_core::namespace::NamespaceName;
use windlass_core::requests::{
    ApiError, Binding, EVENTS_EXCHANGE, ExchangeKind, JobQuery, JobView, QueueFull, QueueView, Request, ops,
};
use windlass_tests::process::Server;

use crate::random::checks;
use crate::random::dice::{Dice, Sizes};
use crate::random::generators::Sessions;
use crate::random::ledger::{EVENTS, JobRef, LETTERS, Ledger, SUBSCRIBER, mark_of};
use crate::random::node::{Nodes, ROOT_TOKEN, TIMEOUT};
use crate::random::ports::native::NativeClient;
use crate::random::ports::socket::Socket;

/// The names of the queues that most requests use. There are only a few, so that requests interact.
/// Restricted tokens may access only the names that start with `shop`.
pub(crate) static QUEUES: [&str; 8] =
    ["shop", "shop", "shop", "shop", "mail", "mail", "shop/eu:1", "default"];
/// The budget of payload bytes and jobs at the start of a round.
const FIRST_BUDGET: (usize, usize) = (1 << 20, 500);
/// The number of trace lines that a failure shows.
const TRACE_LINES: usize = 60;

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Outcome {
    /// The server accepted the request. Contains the reply if a generator needs it.
    Accepted(Value),
    Refused(String),
    /// The connection was lost, or the reply does not say whether the request took effect.
    Unknown,
}

impl Outcome {
    pub(crate) fn is_accepted(&self) -> bool {
        matches!(self, Outcome::Accepted(_))
    }

    pub(crate) fn is_refused(&self) -> bool {
        matches!(self, Outcome::Refused(_))
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Token {
    pub(crate) name: String,
    pub(crate) secret: String,
    pub(crate) faktory_password: String,
    /// Whether the token's role allows deleting jobs.
    pub(crate) may_delete: bool,
}

impl Token {
    /// Parses the reply to a `CreateToken` request.
    pub(crate) fn of(answer: &Value) -> Token {
        let text = |name: &str| answer[name].as_str().unwrap_or_default().to_owned();
        Token {
            name: text("name"),
            secret: text("secret"),
            faktory_password: text("faktory_password"),
            may_delete: [Role::Admin, Role::Operator].iter().any(|role| json!(role) == answer["role"]),
        }
    }
}

pub(crate) struct RandomTester {
    pub(crate) dice: Dice,
    pub(crate) sizes: Sizes,
    /// The number of payload bytes and of jobs that the round may still enqueue.
    pub(crate) budget: (usize, usize),
    /// The probability that the jobs of a burst have an expiry time. A high value makes thousands of jobs
    /// expire at once.
    pub(crate) expiry_chance: f64,
    /// The subset of [`QUEUES`] that this round uses.
    pub(crate) usual_queues: &'static [&'static str],
    pub(crate) ledger: Ledger,
    pub(crate) sessions: Sessions,
    /// The available tokens. The first has the admin role.
    pub(crate) tokens: Vec<Token>,
    /// The access token with which the current test step sends its requests.
    pub(crate) token: Token,
    /// The name of the queue that the current test step chose most recently.
    pub(crate) subject: String,
    /// Additional queues of this round, such as queues with server-generated names.
    pub(crate) more_queues: Vec<String>,
    /// Exchanges that the server deletes by itself.
    pub(crate) temporary_exchanges: BTreeSet<String>,
    /// The requests that were generated, named as in [`crate::random::coverage`].
    pub(crate) covered: BTreeSet<String>,
    /// How many times the test's admin connection has been opened. It increases when another node becomes the
    /// owner.
    pub(crate) connections: u32,
    /// Whether this is the coverage run, which only tries to send every request once as quickly as possible.
    pub(crate) seeks_coverage: bool,
    /// The open Faktory connections by token name.
    pub(crate) faktory_sockets: BTreeMap<String, Socket>,
    pub(crate) nodes: Nodes,
    own: Option<NativeClient>,
    namespace: Option<NamespaceName>,
    trace: Vec<String>,
    started: Instant,
}

impl RandomTester {
    pub(crate) fn new(nodes: Nodes) -> Result<RandomTester> {
        RandomTester::in_namespace(nodes, None)
    }

    /// Creates a tester whose requests all go to a new namespace, which the tokens select.
    pub(crate) fn in_namespace(nodes: Nodes, namespace: Option<NamespaceName>) -> Result<RandomTester> {
        let mut tester = RandomTester {
            dice: Dice::new([0; 3]),
            sizes: Sizes::SMALL,
            budget: FIRST_BUDGET,
            expiry_chance: 0.35,
            usual_queues: &QUEUES,
            ledger: Ledger::default(),
            sessions: Sessions::default(),
            tokens: Vec::new(),
            token: Token::of(&Value::Null),
            subject: String::new(),
            more_queues: Vec::new(),
            temporary_exchanges: BTreeSet::new(),
            covered: BTreeSet::new(),
            connections: 0,
            seeks_coverage: false,
            faktory_sockets: BTreeMap::new(),
            nodes,
            own: None,
            namespace: None,
            trace: Vec::new(),
            started: Instant::now(),
        };
        if let Some(name) = namespace {
            tester.admin(ops::CreateNamespace { name: name.clone(), change: Box::default() })?;
            (tester.namespace, tester.own, tester.nodes.shard) = (Some(name), None, 1);
        }
        let unlimited = ["admin", "producer", "worker", "viewer"].map(|role| (role, vec![]));
        let limited = ["producer", "worker", "operator"].map(|role| (role, vec!["shop*", "amq.topic"]));
        for (role, queues) in unlimited.into_iter().chain(limited) {
            let name = if queues.is_empty() { role.to_owned() } else { format!("shop-{role}") };
            let topics = Vec::from_iter((!queues.is_empty()).then_some("#"));
            let faktory = tester.nodes.shard == 0;
            let spec =
                json!({"name": name, "role": role, "queues": queues, "topics": topics, "faktory": faktory});
            let made = tester.admin(ops::CreateToken { spec: serde_json::from_value(spec)? })?;
            tester.tokens.push(Token::of(&serde_json::to_value(made)?));
        }
        if tester.namespace.is_none() {
            // Once there is a second namespace, only a cluster token may manage the installation.
            ROOT_TOKEN.clone_into(&mut tester.tokens[0].secret);
        }
        tester.bind_own_queues()?;
        Ok(tester)
    }

    /// Creates the queues in which the checks look for dead letters and events.
    pub(crate) fn bind_own_queues(&mut self) -> Result<()> {
        self.admin(ops::PutExchange { exchange: LETTERS.to_owned(), kind: ExchangeKind::Fanout })?;
        for (exchange, queue) in [(LETTERS, LETTERS), (EVENTS_EXCHANGE, EVENTS)] {
            let (exchange, queue) = (exchange.to_owned(), queue.parse()?);
            let binding = Binding { exchange, queue, routing_key: "#".to_owned(), filter: String::new() };
            self.admin(ops::BindQueue { binding })?;
        }
        Ok(())
    }

    pub(crate) fn namespace(&self) -> Option<&NamespaceName> {
        self.namespace.as_ref()
    }

    pub(crate) fn begin_round(&mut self, sizes: Sizes) {
        (self.sizes, self.budget) = (sizes, FIRST_BUDGET);
        self.more_queues.clear();
    }

    pub(crate) fn begin_step(&mut self, dice: Dice) {
        self.dice = dice;
        let chance = if self.seeks_coverage { 0.0 } else { 0.2 };
        self.token = self.dice.maybe(chance, &self.tokens).unwrap_or_else(|| self.tokens[0].clone());
        self.subject.clear();
    }

    /// Adds a line to the trace.
    pub(crate) fn note(&mut self, text: String) {
        self.ledger.request += 1;
        let seconds = self.started.elapsed().as_secs_f64();
        let (number, peak) = (self.ledger.request, self.nodes.peak_bytes >> 20);
        let line = format!("{number:5} {seconds:6.2}s {peak:3} MiB {}", clip(text, 500));
        if std::env::var_os("WINDLASS_RANDOM_TRACE").is_some() {
            println!("{line}");
        }
        self.trace.push(line);
    }

    /// Adds a request with its outcome to the trace.
    pub(crate) fn note_outcome(&mut self, token: &str, request: &str, outcome: &Result<Outcome>) {
        let outcome = match outcome {
            Ok(Outcome::Accepted(_)) => "ok".to_owned(),
            Ok(Outcome::Refused(why)) => format!("refused: {why}"),
            Ok(Outcome::Unknown) => "unknown".to_owned(),
            Err(_) => "FAILED".to_owned(),
        };
        self.note(format!("[{token}] {} -> {outcome}", clip(request.to_owned(), 300)));
    }

    /// Adds the last requests and log lines to an error.
    pub(crate) fn explain(&mut self, error: &anyhow::Error) -> anyhow::Error {
        // Report the error even if the log cannot be read.
        let _ = self.nodes.read_log();
        let last = |lines: &[String], count: usize| lines[lines.len().saturating_sub(count)..].join("\n");
        let (requests, log) = (last(&self.trace, TRACE_LINES), last(&self.nodes.log, 8));
        anyhow!("{error:#}\nLast requests:\n{requests}\nEnd of the server's log:\n{log}")
    }

    /// Chooses one of `requests` at random. The coverage run prefers requests that have not been sent yet.
    /// `name` returns the name under which [`crate::random::coverage`] counts a request.
    pub(crate) fn pick_request<T: Clone>(&mut self, requests: &[T], name: impl Fn(&T) -> String) -> T {
        let wanted: Vec<T> = requests.iter().filter(|request| self.seeks(&name(request))).cloned().collect();
        self.dice.pick(if wanted.is_empty() { requests } else { &wanted })
    }

    /// Returns whether this is the coverage run and it has not sent `request` yet. A generator then takes a
    /// rare path at once.
    pub(crate) fn seeks(&self, request: &str) -> bool {
        self.seeks_coverage && !self.covered.contains(request)
    }

    /// Returns a random node, which may be the owner or the standby.
    pub(crate) fn server(&mut self) -> &Server {
        let index = self.dice.below(self.nodes.servers.len());
        &self.nodes.servers[index]
    }

    /// Returns a random queue name, which may be invalid.
    pub(crate) fn queue_text(&mut self) -> String {
        self.subject = match self.dice.below(20) {
            0 | 1 => self.dice.odd_name(),
            2..=5 if !self.more_queues.is_empty() => self.dice.pick(&self.more_queues),
            _ => self.dice.pick(self.usual_queues).to_owned(),
        };
        self.subject.clone()
    }

    pub(crate) fn queue(&mut self) -> QueueName {
        loop {
            if let Ok(name) = self.queue_text().parse() {
                return name;
            }
        }
    }

    /// Returns a random queue, usually one of the three with the most jobs in this state.
    pub(crate) fn queue_with(&mut self, state: JobState) -> Result<QueueName> {
        let (any, rank) = (self.queue(), self.dice.pick(&[0, 0, 1, 2, usize::MAX]));
        let count = |view: &QueueView| view.counts.get(&state).copied().unwrap_or(0);
        let mut queues = self.queues()?;
        queues.retain(|view| count(view) > 0 && ![EVENTS, LETTERS].contains(&view.name.as_str()));
        queues.retain(|view| !view.name.as_str().starts_with(SUBSCRIBER));
        queues.sort_by_key(|view| std::cmp::Reverse(count(view)));
        let queue = queues.into_iter().nth(rank).map_or(any, |view| view.name);
        self.subject = queue.to_string();
        Ok(queue)
    }

    /// Returns a random existing job, or an unknown id if none is found.
    pub(crate) fn some_job(&mut self) -> Result<JobRef> {
        use JobState::{Cancelled, Dead, Expired, Ready, Retrying, Running, Scheduled};
        let state = self
            .dice
            .pick(&[Ready, Ready, Ready, Scheduled, Running, Retrying, Dead, Dead, Cancelled, Expired]);
        let (queue, state) = (self.queue_with(state)?, Some(state));
        let query = JobQuery { queue: Some(queue.clone()), state, limit: Some(3), ..JobQuery::default() };
        Ok(match self.ask(ops::SearchJobs::from(query))? {
            Ok(page) if !page.jobs.is_empty() => job_ref(&self.dice.pick(&page.jobs)),
            _ => JobRef {
                queue: queue.to_string(),
                id: windlass_core::id::JobId(self.dice.bytes()),
                mark: None,
            },
        })
    }

    /// Sends a request, and checks that the settings are unchanged if it is refused.
    pub(crate) fn checked(
        &mut self,
        send: impl FnOnce(&mut RandomTester) -> Result<Outcome>,
    ) -> Result<Outcome> {
        if self.seeks_coverage {
            return send(self);
        }
        let before = checks::settings(self)?;
        let connections = self.connections;
        let outcome = send(self)?;
        if outcome.is_refused() {
            let after = checks::settings(self)?;
            let (removed, added) = (&before - &after, &after - &before);
            // Ignore a difference after a reconnect, because a busy machine can cause a fail-over, which
            // deletes all non-durable queues and exchanges.
            let is_same = before == after || connections != self.connections;
            ensure!(is_same, "a refused request has removed {removed:?} and added {added:?}");
        }
        Ok(outcome)
    }

    /// Sends one of the test's own requests with the root token, and retries while the server is busy or
    /// unavailable.
    pub(crate) fn ask<C: ops::Call>(&mut self, call: C) -> Result<Result<C::Output, ApiError>> {
        let request: Request = call.into();
        let started = Instant::now();
        loop {
            if self.own.is_none() {
                self.connections += 1;
                let server = &self.nodes.servers[self.connections as usize % self.nodes.servers.len()];
                self.own =
                    Some(NativeClient::connect_in(server.native, self.namespace.clone(), ROOT_TOKEN, None)?);
            }
            let own = self.own.as_mut().context("the connection was just opened")?;
            let answer = own
                .call(request.clone())
                .with_context(|| format!("the test's own request {request:?} failed"))?;
            match answer {
                Some(Err(ref error)) if error.code.is_retryable() && QueueFull::of(error).is_none() => {}
                Some(Err(error)) => return Ok(Err(error)),
                Some(Ok(response)) => return Ok(Ok(response.output()?)),
                None => self.own = None,
            }
            self.nodes.check()?;
            ensure!(started.elapsed() < TIMEOUT, "the server does not serve {request:?}: {answer:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Checks that a run in another namespace has left `default` empty.
    pub(crate) fn check_default_is_empty(&mut self) -> Result<()> {
        if self.namespace.take().is_some() {
            self.own = None;
            let queues = self.queues()?;
            ensure!(queues.is_empty(), "requests have reached the namespace default: {queues:?}");
        }
        Ok(())
    }

    /// Like [`RandomTester::ask`], but fails if the server refuses the request.
    pub(crate) fn admin<C: ops::Call>(&mut self, call: C) -> Result<C::Output> {
        let request: Request = call.into();
        let response =
            self.ask(request.clone())?.with_context(|| format!("the server refused {request:?}"))?;
        Ok(response.output()?)
    }

    pub(crate) fn queues(&mut self) -> Result<Vec<QueueView>> {
        self.admin(ops::ListQueues)
    }

    /// Visits every job in `state`, in one queue or, if `queue` is `None`, in all queues.
    pub(crate) fn each_job(
        &mut self,
        queue: Option<&QueueName>,
        state: JobState,
        mut visit: impl FnMut(&JobView),
    ) -> Result<()> {
        let mut query =
            JobQuery { queue: queue.cloned(), state: Some(state), limit: Some(1_000), ..JobQuery::default() };
        // A queue that does not exist has no jobs.
        while let Ok(page) = self.ask(ops::SearchJobs::from(query.clone()))? {
            page.jobs.iter().for_each(&mut visit);
            query.cursor = page.next;
            if query.cursor.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the jobs that a request filtered by `state` could remove. This includes running jobs, which
    /// may enter that state at any moment.
    pub(crate) fn jobs_near(&mut self, queue: Option<&QueueName>, state: JobState) -> Result<Vec<JobRef>> {
        let mut jobs = Vec::new();
        for state in [JobState::Running, state] {
            self.each_job(queue, state, |job| jobs.push(job_ref(job)))?;
        }
        Ok(jobs)
    }

    /// Stops or kills the owner while clients are connected, and waits until requests are served again.
    pub(crate) fn restart(&mut self, kill: bool) -> Result<()> {
        self.note(if kill { "kill -9 and start" } else { "stop and start" }.to_owned());
        self.nodes.restart(kill)?;
        self.reconnect()
    }

    /// Drops the connections to an owner that is gone, and waits for the next one.
    pub(crate) fn reconnect(&mut self) -> Result<()> {
        self.sessions.disconnect(&mut self.ledger)?;
        self.own = None;
        self.faktory_sockets.clear();
        self.queues().map(drop)
    }
}

fn job_ref(job: &JobView) -> JobRef {
    JobRef { queue: job.queue.to_string(), id: job.id, mark: mark_of(&job.payload.data) }
}
