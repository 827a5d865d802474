//! Phases in which the quota is reached or the disk is full. Healthy workers must finish all accepted jobs
//! once, a purge must return, and new jobs must be accepted afterwards.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use windlass_core::queue::{QueueRecord, recount};
use windlass_core::requests::ops;
use windlass_core::store::keys::queue_key;
use windlass_scheduler::store::{self, StoreConfig};
use windlass_tests::api::{Api, Leased, TIMEOUT, text};
use windlass_tests::disk::Disk;
use windlass_tests::process::binary;

use crate::random::checks;
use crate::random::dice::Dice;
use crate::random::node::{Nodes, ROOT_TOKEN};
use crate::random::tester::RandomTester;

/// The queue whose jobs are worked off.
const WORK: &str = "phase.work";
/// The queue that keeps the space short until it is purged.
const BALLAST: &str = "phase.ballast";
const PAUSE: Duration = Duration::from_millis(50);

/// The limit that a phase reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    Quota,
    Disk,
    /// The disk of PostgreSQL, which refuses every commit for a while.
    Database,
}

/// The random properties of a phase.
#[derive(Debug, Default)]
struct Plan {
    payload: Value,
    batch: usize,
    steps: usize,
    step_bytes: usize,
    /// Whether each job waits for a signal.
    waits: bool,
    has_retention: bool,
    restarts: bool,
}

#[test]
#[ignore = "long"]
fn accepted_work_finishes_at_a_quota_and_on_a_full_disk() -> Result<()> {
    for seed in super::seeds_or([0, 1, 2, 3])? {
        let (limit, nodes) = match seed % 4 {
            0 => (Limit::Quota, Some(Nodes::single()?)),
            3 => (Limit::Database, Nodes::pair()?),
            _ => {
                let disk = Disk::mount(128)
                    .inspect_err(|why| windlass_tests::skip(format_args!("no small disk: {why}")));
                (Limit::Disk, disk.ok().map(Nodes::on_disk).transpose()?)
            }
        };
        let Some(nodes) = nodes else { continue };
        let mut tester = RandomTester::new(nodes)?;
        let result = run(&mut tester, limit, seed).and_then(|()| check_sizes(&mut tester));
        result.map_err(|error| tester.explain(&error)).with_context(|| format!("seed {seed}, {limit:?}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn shorter_retention_frees_a_disk_that_another_program_has_filled() -> Result<()> {
    let disk = Disk::mount(128).inspect_err(|why| windlass_tests::skip(format_args!("no small disk: {why}")));
    let Ok(disk) = disk else { return Ok(()) };
    let mut tester = RandomTester::new(Nodes::on_disk(disk)?)?;
    let (api, retention) = (api(&mut tester), format!("PUT /queues/{WORK}/retention"));
    let plan = Plan { payload: filler(100_000), batch: 5, ..Plan::default() };
    demand(&api, &retention, &json!({"succeeded_ms": 3_600_000}))?;
    let (mut accepted, mut ended) = (fill(&api, &plan)?, BTreeSet::new());
    work(&api, &plan, (&mut accepted, &mut ended), 0)?;
    tester.nodes.fill_disk()?;
    demand(&api, &retention, &json!({"succeeded_ms": 1}))?;
    demand(&api, "POST /jobs", &json!({"queue": WORK, "kind": "k"})).map(drop)
}

fn api(tester: &mut RandomTester) -> Api {
    let api = Api::new(tester.server().http).with_token(ROOT_TOKEN);
    tester.namespace().map_or_else(|| api.clone(), |name| api.in_namespace(name.as_str()))
}

fn filler(bytes: usize) -> Value {
    json!("x".repeat(bytes))
}

/// Sends a request until it is no longer refused for lack of room, as the libraries do. Returns the error
/// code of another refusal.
fn insist(api: &Api, route: &str, body: &Value) -> Result<Result<Value, String>> {
    let started = Instant::now();
    loop {
        let answer = api.send(route, &[], body).with_context(|| format!("{route} has no response"))?;
        match answer.json()["code"].as_str() {
            _ if answer.status < 300 => return Ok(Ok(answer.json())),
            Some("store_full" | "busy" | "unavailable") => {}
            code => return Ok(Err(code.unwrap_or_default().to_owned())),
        }
        ensure!(started.elapsed() < TIMEOUT, "{route} is still refused: {}", answer.body);
        std::thread::sleep(PAUSE);
    }
}

fn demand(api: &Api, route: &str, body: &Value) -> Result<Value> {
    insist(api, route, body)?.or_else(|code| bail!("{route} was refused with {code}"))
}

/// Runs one phase. The tester must have no clients.
pub(crate) fn run(tester: &mut RandomTester, limit: Limit, seed: u64) -> Result<()> {
    let mut dice = Dice::new([seed, u64::MAX, 0]);
    let plan = Plan {
        payload: filler(dice.pick(&[50_000, 100_000, 700_000])),
        batch: dice.pick(&[1, 3, 5]),
        // On a full disk, odd seeds use no steps, to test that outcomes alone are stored.
        steps: if limit == Limit::Disk && seed % 2 == 1 { 0 } else { 1 + dice.below(2) },
        step_bytes: dice.pick(&[1, 5_000]),
        waits: dice.chance(0.5) && seed.is_multiple_of(2),
        has_retention: seed % 2 == 1,
        restarts: dice.chance(0.5),
    };
    tester.note(format!(
        "phase with a shortage of {limit:?}: {:.300}",
        format!("{plan:?}").replace("xxxx", "")
    ));
    let name = tester.namespace().map_or("default".to_owned(), ToString::to_string);
    let set_quota = |tester: &mut RandomTester, max: Value| {
        let root = Api::new(tester.server().http).with_token(ROOT_TOKEN);
        demand(&root, &format!("PUT /namespaces/{name}"), &json!({"max_bytes": max}))
    };
    let retention = json!({"succeeded_ms": plan.has_retention.then_some(3_600_000)});
    demand(&api(tester), &format!("PUT /queues/{WORK}/retention"), &retention)?;
    if limit != Limit::Disk {
        let used = set_quota(tester, Value::Null)?["bytes"].as_u64().context("a namespace has a size")?;
        set_quota(tester, json!(used + (8 << 20)))?;
    }
    let mut accepted = fill(&api(tester), &plan)?;
    let (half, mut ended) = (accepted.len() / 2, BTreeSet::new());
    work(&api(tester), &plan, (&mut accepted, &mut ended), half)?;
    if limit == Limit::Database {
        tester.nodes.fill_database(Duration::from_secs(3))?;
    } else if plan.restarts {
        tester.restart(true)?;
    }
    work(&api(tester), &plan, (&mut accepted, &mut ended), 0)?;
    let api = api(tester);
    demand(&api, &format!("POST /queues/{BALLAST}/purge"), &json!({"all": true}))?;
    demand(&api, "POST /jobs", &json!({"queue": BALLAST, "kind": "k", "payload": plan.payload}))?;
    set_quota(tester, Value::Null)?;
    tester.nodes.check()
}

/// Enqueues into both queues in turn until the server refuses. Returns the ids in [`WORK`].
fn fill(api: &Api, plan: &Plan) -> Result<BTreeSet<String>> {
    let (mut accepted, started) = (BTreeSet::new(), Instant::now());
    for queue in [BALLAST, WORK].into_iter().cycle() {
        let job = json!({"queue": queue, "kind": "k", "payload": plan.payload, "max_attempts": 1});
        let answer = api.send("POST /jobs/batch", &[], &json!({"jobs": vec![job; plan.batch]}))?;
        let body = answer.json();
        if body["code"] == "store_full" {
            break;
        }
        ensure!(answer.status < 300 || answer.status == 429, "{}", answer.body);
        let jobs = body["jobs"].as_array().into_iter().flatten().filter(|_| queue == WORK);
        accepted.extend(jobs.map(|job| text(&job["id"]).to_owned()));
        ensure!(started.elapsed() < 3 * TIMEOUT, "the server never refuses new jobs");
    }
    ensure!(!accepted.is_empty(), "no job was accepted");
    Ok(accepted)
}

/// Runs jobs until at most `left` of the accepted ones remain.
fn work(
    api: &Api,
    plan: &Plan,
    (accepted, ended): (&mut BTreeSet<String>, &mut BTreeSet<String>),
    left: usize,
) -> Result<()> {
    let (mut progressed, mut started) = (Instant::now(), BTreeSet::new());
    while accepted.len() > left {
        ensure!(progressed.elapsed() < TIMEOUT, "{} accepted jobs do not finish", accepted.len());
        let fetch = json!({"queues": [WORK], "count": 8, "wait_ms": 200, "lease_ms": 600_000});
        let Value::Array(jobs) = demand(api, "POST /fetch", &fetch)?["jobs"].take() else {
            bail!("no list of jobs")
        };
        for job in jobs {
            let id = text(&job["id"]).to_owned();
            ensure!(!ended.contains(&id), "job {id} runs again after its outcome was confirmed");
            // Jobs that wait for a signal all start before the first one finishes.
            if started.insert(id.clone()) {
                progressed = Instant::now();
            }
            if handle(api, plan, &Leased::of(api, job))? {
                accepted.remove(&id);
                ended.insert(id);
                progressed = Instant::now();
            }
        }
    }
    Ok(())
}

/// Runs a handler. Returns whether the job has succeeded; otherwise it waits, and is delivered again.
fn handle(api: &Api, plan: &Plan, job: &Leased) -> Result<bool> {
    let path = job.path();
    let under_lease = |route: String, fields| match insist(api, &route, &job.with_lease(fields))? {
        Err(code) if code == "stale_lease" => Ok(None),
        answer => answer.map(Some).or_else(|code| bail!("{route} was refused with {code}")),
    };
    let saved =
        demand(api, &format!("GET {path}/steps"), &Value::Null)?["steps"].as_array().map_or(0, Vec::len);
    for step in saved..plan.steps {
        if under_lease(format!("PUT {path}/steps/s{step}"), json!({"value": filler(plan.step_bytes)}))?
            .is_none()
        {
            return Ok(false);
        }
    }
    if plan.waits {
        let Some(step) = under_lease(format!("POST {path}/steps/go/wait"), json!({}))? else {
            return Ok(false);
        };
        if step["state"] == "suspended" {
            return demand(api, &format!("POST {path}/signals/go"), &json!(true)).map(|_| false);
        }
    }
    Ok(under_lease(format!("POST {path}/ack"), json!({}))?.is_some())
}

/// Checks that the reported sizes equal a recount of a backup. Retention and expiries can change the store in
/// between, so a difference must last.
pub(crate) fn check_sizes(tester: &mut RandomTester) -> Result<()> {
    tester.note("the sizes are counted".to_owned());
    checks::wait_until_idle(tester)?;
    let mut differences = Vec::new();
    for _ in 0..3 {
        let (dir, mut backup) = (tempfile::tempdir()?, std::process::Command::new(binary()));
        let (copy, namespace) = (dir.path().join("copy"), tester.namespace().cloned().unwrap_or_default());
        backup.arg("backup").arg(&copy).args([
            "--server",
            &tester.server().address(),
            "--namespace",
            namespace.as_str(),
        ]);
        let output = backup.env("WINDLASS_ACCESS_TOKEN", ROOT_TOKEN).output()?;
        ensure!(output.status.success(), "{output:?}");
        let usage = tester.admin(ops::GetUsage)?;
        let store = store::open(&StoreConfig::sled(copy))?;
        let mut sizes = vec![(
            "workflows".to_owned(),
            usage.workflow_bytes,
            windlass_core::workflow::read::recount(&*store)?,
        )];
        for (queue, reported) in &usage.queues {
            let record =
                store.get(&queue_key(queue))?.map(|record| QueueRecord::from_bytes(&record)).transpose()?;
            let counted = record.map(|record| recount(&*store, record.no)).transpose()?;
            sizes.push((queue.to_string(), *reported, counted.unwrap_or(0)));
        }
        let counted = sizes.iter().map(|size| size.2).chain(usage.streams.values().copied()).sum();
        sizes.push(("the namespace".to_owned(), usage.bytes, counted));
        differences = sizes.into_iter().filter(|(_, reported, counted)| reported != counted).collect();
        if differences.is_empty() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_secs(2));
    }
    bail!("these reported sizes differ from a recount: {differences:?}")
}
