//! Tests the workflows, batches, steps and signals of the Rust library against a real server.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::TryStreamExt;
use serde_json::{Value, json};
use windlass_scheduler::testing::TestServer;
use windlass_tests::wait::until;
use windlass_worker::testing::{Fake, perform};
use windlass_worker::{
    Backoff, Client, Error, ErrorCode, Job, JobCtx, JobId, JobState, State, StepState, Verdict,
    WorkerBuilder, Workflow, WorkflowQuery, WorkflowState,
};

use super::library::{TIMEOUT, client, start, wait_until, worker};

pub(super) type Outcome = anyhow::Result<()>;

const WEEK_MS: u64 = 7 * 24 * 3_600_000;
const WEEK: Duration = Duration::from_millis(WEEK_MS);

/// Records what the handlers have done.
#[derive(Clone, Default)]
pub(super) struct Log(Arc<Mutex<Vec<&'static str>>>);

impl Log {
    /// Adds an entry, and returns how often it occurs.
    pub(super) async fn add(&self, entry: &'static str) -> Result<usize, Error> {
        let mut entries = self.0.lock().expect("not poisoned");
        entries.push(entry);
        Ok(entries.iter().filter(|known| **known == entry).count())
    }

    pub(super) fn entries(&self) -> Vec<&'static str> {
        self.0.lock().expect("not poisoned").clone()
    }
}

/// Returns a worker with the handlers `echo` and `die`.
pub(super) fn basic(server: &TestServer, log: &Log) -> WorkerBuilder {
    worker(server)
        .state(log.clone())
        .handle("echo", async |value: Value| Ok::<_, Error>(value))
        .handle("die", async |_: Value| Verdict::dead("out of paper"))
}

pub(super) fn echo(value: impl serde::Serialize) -> Job {
    Job::new("echo", &value).expect("JSON")
}

pub(super) fn retried_at_once(kind: &str) -> Job {
    Job::of_kind(kind).backoff(Backoff::fixed(Duration::ZERO))
}

pub(super) async fn suspended(client: &Client, id: JobId, name: &str) -> Outcome {
    let is_suspended = async || {
        let steps = client.job(id).steps().await.expect("the job exists");
        steps.iter().any(|step| step.name == name && step.state == StepState::Suspended)
    };
    until("the job is suspended", TIMEOUT, is_suspended).await.map(drop)
}

#[tokio::test]
async fn nodes_get_the_results_of_earlier_nodes_and_a_name_starts_once() -> Outcome {
    let server = TestServer::start();
    let (client, _worker) = (client(&server).await, start(basic(&server, &Log::default())));
    let workflow = Workflow::named("graph")
        .then(echo(1))
        .then(Job::of_kind("echo"))
        .job("other", echo("two"))
        .job("join", Job::of_kind("echo"))
        .after(["echo-2", "other"])
        .job("fields", echo(json!({"own": 0})))
        .input("joined", "join")
        .job("null", echo(()))
        .after(["other"]);
    let first = client.start(workflow.clone()).await?;
    let expected = json!({"own": 0, "joined": {"echo-2": 1, "other": "two"}});
    assert_eq!(first.result::<Value>("fields", TIMEOUT).await?, expected);
    assert_eq!(first.result::<Value>("null", TIMEOUT).await?, Value::Null, "a given payload is kept");
    assert!(matches!(first.result::<u8>("other", TIMEOUT).await, Err(Error::Value { .. })));
    assert!(matches!(first.result::<u8>("typo", TIMEOUT).await, Err(Error::Invalid(_))));
    assert!(!first.is_duplicate() && client.start(workflow).await?.is_duplicate());
    assert_eq!(client.list_workflows(WorkflowQuery::default()).await?.workflows.len(), 1);
    assert_eq!(client.workflow("unknown").status().await?, None);
    Ok(())
}

#[tokio::test]
async fn result_names_the_dead_node_and_retry_continues_the_workflow() -> Outcome {
    async fn flaky(State(log): State<Log>) -> Result<u8, Verdict> {
        if log.add("flaky").await? == 1 { Err(Verdict::dead("out of paper")) } else { Ok(7) }
    }
    let server = TestServer::start();
    let client = client(&server).await;
    let _worker = start(basic(&server, &Log::default()).handle("flaky", flaky));
    let chain =
        Workflow::new().then(Job::of_kind("flaky")).then(Job::of_kind("echo")).then(Job::of_kind("echo"));
    let chain = client.start(chain).await?;
    let error = chain.result::<u8>("echo-2", TIMEOUT).await.expect_err("the first node is dead");
    assert!(matches!(&error, Error::WorkflowFailed { node, .. } if node == "flaky"), "{error}");
    assert!(error.to_string().contains("out of paper"), "{error}");
    assert_eq!(chain.retry().await?, 1);
    assert_eq!(chain.result::<u8>("echo-2", TIMEOUT).await?, 7);
    Ok(())
}

#[tokio::test]
async fn wait_explains_its_timeout_and_a_cancelled_batch_takes_no_jobs() -> Outcome {
    let server = TestServer::start();
    let client = client(&server).await;
    let workflow = client.start(Workflow::new().batch("mails")).await?;
    let error = workflow.wait(Duration::ZERO).await.expect_err("the batch is open");
    assert!(error.to_string().contains("\"mails\" is running: the batch is open"), "{error}");
    workflow.cancel().await?;
    assert_eq!(workflow.wait(TIMEOUT).await?.state, WorkflowState::Cancelled);
    let error = workflow.batch("mails").add([echo(1)]).await.expect_err("it was cancelled");
    assert_eq!(error.code(), Some(ErrorCode::Conflict));
    Ok(())
}

#[tokio::test]
async fn invalid_workflow_is_refused_with_the_name_of_the_node() -> Outcome {
    let server = TestServer::start();
    let client = client(&server).await;
    for (workflow, hint) in [
        (Workflow::new().job("first", echo(1).queue("two words")), "first"),
        (Workflow::new().job("first", echo(1)).after(["missing"]), "missing"),
        (Workflow::new().job("first", echo(1).idempotency_key("key")), "first"),
        (Workflow::new().after(["first"]).job("first", echo(1)), "add a job"),
    ] {
        let error = client.start(workflow).await.expect_err("the workflow is invalid");
        assert!(error.to_string().contains(hint), "{error}");
    }
    assert_eq!(client.list_workflows(WorkflowQuery::default()).await?.workflows, []);
    Ok(())
}

#[tokio::test]
async fn batch_keeps_its_order_across_requests_and_add_once_adds_only_missing_jobs() -> Outcome {
    let server = TestServer::start();
    let client = client(&server).await;
    let _worker = start(basic(&server, &Log::default()).concurrency(256));
    let workflow = client.start(Workflow::new().batch_with_results("all").batch("empty")).await?;
    let batch = workflow.batch("all");
    let broken = (0..1_200).map(|n| if n < 1_100 { echo(n) } else { echo(n).queue("two words") });
    assert!(matches!(batch.add_once("key", broken).await, Err(Error::Invalid(_))));
    assert_eq!(batch.add_once("key", (0..1_200).map(echo)).await?, 1_200);
    assert_eq!(batch.close().await?, 1_200);
    assert_eq!(workflow.fill("empty", Vec::<Job>::new()).await?, 0);
    assert_eq!(workflow.result::<Vec<u32>>("all", TIMEOUT).await?, (0..1_200).collect::<Vec<_>>());
    let streamed: Vec<Option<u32>> = workflow.results("all").try_collect().await?;
    assert_eq!((streamed.len(), streamed[1_199]), (1_200, Some(1_199)));
    let counts = json!({"total": 0, "succeeded": 0, "dead": 0, "cancelled": 0});
    assert_eq!(workflow.result::<Value>("empty", TIMEOUT).await?, counts);
    Ok(())
}

#[tokio::test]
async fn batch_of_large_jobs_is_split_into_requests_that_fit_a_frame() -> Outcome {
    let server = TestServer::start();
    let client = client(&server).await;
    let workflow = client.start(Workflow::new().batch("all")).await?;
    let large = Job::raw("large", windlass_worker::Payload::json(format!("\"{}\"", "x".repeat(3 << 20))));
    assert_eq!(workflow.fill("all", std::iter::repeat_n(large, 6)).await?, 6);
    Ok(())
}

#[tokio::test]
async fn member_that_runs_again_neither_repeats_nor_loses_additions() -> Outcome {
    async fn spawn(State(log): State<Log>, job: JobCtx) -> Result<(), Verdict> {
        let batch = job.batch()?;
        job.step("early", || batch.add([echo("same")])).await?;
        batch.add([echo("plain")]).await?;
        if log.add("run").await? == 1 {
            return Err(Verdict::retry("once"));
        }
        // This run has skipped the first step, so these additions have the numbers of earlier ones.
        job.step("late", || batch.add([echo("same")])).await?;
        batch.add([echo("plain")]).await?;
        Ok(())
    }
    let server = TestServer::start();
    let client = client(&server).await;
    let _worker = start(basic(&server, &Log::default()).handle("spawn", spawn));
    let workflow = client.start(Workflow::new().batch_with_results("all")).await?;
    workflow.fill("all", [retried_at_once("spawn")]).await?;
    assert_eq!(
        workflow.result::<Value>("all", TIMEOUT).await?,
        json!([null, "same", "plain", "same", "plain"])
    );
    Ok(())
}

#[tokio::test]
async fn hooks_run_for_the_jobs_of_nodes_batches_and_run_all() -> Outcome {
    let server = TestServer::start();
    let client = client(&server).await.before_enqueue(|job| Ok(job.header("from", "client")));
    let builder = worker(&server)
        .before_enqueue(|job| Ok(job.header("from", "worker")))
        .handle("from", async |job: JobCtx| job.header("from").map(str::to_owned).ok_or("no header"))
        .handle("parent", async |job: JobCtx| job.run_all::<String, _>("all", [Job::of_kind("from")]).await);
    let _worker = start(builder);
    let workflow =
        Workflow::new().batch_with_results("all").then(Job::of_kind("from")).then(Job::of_kind("parent"));
    let workflow = client.start(workflow).await?;
    workflow.fill("all", [Job::of_kind("from")]).await?;
    for (node, result) in
        [("all", json!(["client"])), ("from", json!("client")), ("parent", json!(["worker"]))]
    {
        assert_eq!(workflow.result::<Value>(node, TIMEOUT).await?, result);
    }
    Ok(())
}

async fn sleeper(State(log): State<Log>, job: JobCtx) -> Result<Value, Error> {
    log.add("top").await?;
    let first = job.step("first", || log.add("step")).await?;
    // The error is ignored, so the entry shows whether the handler went on after the suspension.
    let _ = job.sleep("nap", WEEK).await;
    log.add("awake").await?;
    Ok(json!([first, job.wait_for::<String>("go", WEEK).await?]))
}

const SLEEPER_LOG: [&str; 6] = ["top", "step", "top", "awake", "top", "awake"];

#[tokio::test]
pub(super) async fn suspended_job_frees_its_slot_and_reports_nothing() -> Outcome {
    let (server, log) = (TestServer::start(), Log::default());
    let client = client(&server).await;
    let reports = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&reports);
    let builder = basic(&server, &log).concurrency(1).handle("sleeper", sleeper).on_event(move |event| {
        if let windlass_worker::ConnectionEvent::Reported { id, refused, .. } = event {
            seen.lock().expect("not poisoned").push((*id, *refused));
        }
    });
    let running = start(builder);
    let id = client.enqueue(Job::of_kind("sleeper").max_attempts(1)).await?.id;
    suspended(&client, id, "nap").await?;
    let other = client.enqueue(echo(1)).await?.id;
    assert_eq!(client.wait::<u8>(other, TIMEOUT).await?, 1);
    server.advance_ms(WEEK_MS);
    suspended(&client, id, "go").await?;
    assert!(client.list_workers().await?.iter().all(|worker| worker.running_count == 0));
    assert!(!client.job(id).signal("go", "now").await?.duplicate);
    assert_eq!(client.wait::<Value>(id, TIMEOUT).await?, json!([1, "now"]));
    running.stop().await?;
    assert_eq!(log.entries(), SLEEPER_LOG);
    assert_eq!(*reports.lock().expect("not poisoned"), [(other, None), (id, None)]);
    Ok(())
}

/// A signal that follows the suspension at once delivers the job again while the old run may still be ending.
#[tokio::test]
async fn signals_that_race_with_their_waits_all_arrive() -> Outcome {
    async fn collect(job: JobCtx) -> Result<u32, Error> {
        let mut sum = 0;
        for n in 0..10 {
            sum += job.wait_for::<u32>(&format!("part-{n}"), Duration::MAX).await?.unwrap_or(1_000);
        }
        Ok(sum)
    }
    let server = TestServer::start();
    let client = client(&server).await;
    let _worker = start(worker(&server).concurrency(2).handle("collect", collect));
    let one = async |is_early: bool| {
        let id = client.enqueue(Job::of_kind("collect").max_attempts(1)).await?.id;
        for n in 0..10 {
            let name = format!("part-{n}");
            if !is_early {
                suspended(&client, id, &name).await?;
            }
            client.job(id).signal(&name, &n).await?;
        }
        anyhow::Ok(client.wait::<u32>(id, TIMEOUT).await?)
    };
    assert_eq!(futures_util::future::try_join_all((0..20).map(|n| one(n % 2 == 0))).await?, [45; 20]);
    Ok(())
}

#[tokio::test]
async fn blocking_handler_gets_an_error_from_a_wait_and_frees_its_thread() -> Outcome {
    fn nap(job: JobCtx) -> Result<u8, Error> {
        tokio::runtime::Handle::current().block_on(job.sleep("nap", WEEK)).map(|()| 7)
    }
    let server = TestServer::start();
    let client = client(&server).await;
    let _worker = start(worker(&server).blocking_threads(1).handle_blocking("nap", nap));
    let id = client.enqueue(Job::of_kind("nap").max_attempts(1)).await?.id;
    suspended(&client, id, "nap").await?;
    server.advance_ms(WEEK_MS);
    assert_eq!(client.wait::<u8>(id, TIMEOUT).await?, 7);
    Ok(())
}

#[tokio::test]
async fn cursor_and_more_than_a_page_of_steps_survive_a_failed_attempt() -> Outcome {
    async fn import(State(log): State<Log>, job: JobCtx) -> Result<Option<u32>, Verdict> {
        let (names, cursor) =
            ((0..1_100).map(|n| format!("row-{n}")).collect::<Vec<_>>(), job.saved("at").await?);
        let mut steps = Vec::new();
        for name in &names {
            steps.push(job.step(name, || log.add("row")));
        }
        futures_util::future::try_join_all(steps).await?;
        job.save("at", &1).await?;
        job.save("at", &2).await?;
        if job.attempt() == 1 { Err(Verdict::retry("once")) } else { Ok(cursor) }
    }
    let (server, log) = (TestServer::start(), Log::default());
    let client = client(&server).await;
    let _worker = start(basic(&server, &log).handle("import", import));
    let id = client.enqueue(retried_at_once("import")).await?.id;
    assert_eq!((client.wait::<u32>(id, TIMEOUT).await?, log.entries().len()), (2, 1_100));
    Ok(())
}

#[tokio::test]
async fn run_all_returns_results_in_order_and_fails_if_a_child_is_deleted() -> Outcome {
    async fn parent(words: Vec<String>, job: JobCtx) -> Result<Value, Error> {
        let all: Vec<String> = job.run_all("all", words.iter().map(|word| Job::new("echo", word))).await?;
        let some: Vec<Option<u8>> = job.run_all_to_end("some", [Job::of_kind("die"), echo(2)]).await?;
        Ok(json!([all, some]))
    }
    let server = TestServer::start();
    let client = client(&server).await;
    let builder = basic(&server, &Log::default())
        .concurrency(1)
        .handle("parent", parent)
        .handle("stuck", async |job: JobCtx| {
            job.run_all::<u8, _>("child", [echo(1).queue("unserved")]).await
        });
    let _worker = start(builder);
    let id = client.enqueue(Job::new("parent", &["a", "b", "c"])).await?.id;
    assert_eq!(client.wait::<Value>(id, TIMEOUT).await?, json!([["a", "b", "c"], [null, 2]]));

    let id = client.enqueue(Job::of_kind("stuck").max_attempts(1)).await?.id;
    suspended(&client, id, "child").await?;
    client.purge_queue("unserved", false).await?;
    let dead = wait_until(&client, id, |job| job.state == JobState::Dead).await;
    let error = &dead.attempts.last().expect("an attempt").error;
    assert!(error.starts_with("step \"child\" failed: ") && error.contains("cancelled"), "{error}");
    Ok(())
}

#[tokio::test]
async fn fake_runs_a_sleeping_handler_from_the_top_like_a_server() -> Outcome {
    let log = Log::default();
    let worker = windlass_worker::Worker::builder("127.0.0.1:1").state(log.clone());
    let worker = worker.handle("sleeper", sleeper).build();
    assert_eq!(perform(&worker, Job::of_kind("sleeper")).await?.result::<Value>()?, json!([1, null]));
    assert_eq!(log.entries(), SLEEPER_LOG);
    let fake = Fake::new();
    fake.signal("go", "all");
    let id = fake.client().enqueue(Job::of_kind("sleeper")).await?.id;
    fake.client().enqueue(Job::of_kind("sleeper")).await?;
    fake.client().job(id).signal("go", "one").await?;
    let done = fake.run_all(&worker).await?;
    assert_eq!([done[0].result::<Value>()?, done[1].result()?], [json!([2, "one"]), json!([3, "all"])]);
    Ok(())
}

#[tokio::test]
async fn misuse_of_steps_is_explained() -> Outcome {
    async fn misuse(case: String, job: JobCtx) -> Result<(), Error> {
        let fine = || async { Ok::<_, Error>(()) };
        job.step("used", fine).await?;
        match case.as_str() {
            "page-{n}" => job.step("used", fine).await,
            "inside the step" => job.step("outer", || job.sleep("inner", WEEK)).await,
            "not a step name" => job.step("..", fine).await,
            "store large data elsewhere" => job.save("large", &"x".repeat(4 << 20)).await,
            "expected type" => job.saved::<u8>("used").await.map(drop),
            _ => job.sleep("never", Duration::MAX).await,
        }
    }
    let worker = windlass_worker::Worker::builder("127.0.0.1:1").handle("misuse", misuse).build();
    for hint in [
        "page-{n}",
        "inside the step",
        "not a step name",
        "store large data elsewhere",
        "expected type",
        "Fake::signal",
    ] {
        let verdict = perform(&worker, Job::new("misuse", hint)).await?.verdict;
        let is_permanent = !matches!(hint, "expected type" | "Fake::signal");
        let error = match &verdict {
            Verdict::Dead { error } if is_permanent => error,
            Verdict::Retry { error, .. } if !is_permanent => error,
            other => panic!("{hint}: {other:?}"),
        };
        assert!(error.contains(hint), "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn failed_step_can_be_tried_again_and_its_error_reaches_on_error() -> Outcome {
    async fn parse(job: JobCtx) -> Result<u8, Error> {
        let number = || async { anyhow::Ok("x".parse::<u8>()?) };
        let _ = job.step("parse", number).await;
        job.step("parse", number).await
    }
    let worker = windlass_worker::Worker::builder("127.0.0.1:1")
        .on_error(|error: &std::num::ParseIntError, _| Some(Verdict::dead(error)))
        .handle("parse", parse);
    let verdict = perform(&worker.build(), Job::of_kind("parse")).await?.verdict;
    assert_eq!(verdict, Verdict::dead("step \"parse\" failed: invalid digit found in string"));
    Ok(())
}
