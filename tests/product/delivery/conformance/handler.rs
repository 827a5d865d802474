//! Runs the handler of a scenario.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use futures_util::future::{BoxFuture, select_all, try_join_all};
use serde_json::Value;
use windlass_core::limits::STEP_VALUE_BYTES_MAX;
use windlass_worker::{
    BoxError, Budget, Error, Job, JobCtx, JobId, RunAllOptions, State, StepRetries, Verdict, WorkerBuilder,
};

use super::scenarios::{Instruction, Scenario, duration, text_of};

const POLL: Duration = Duration::from_millis(5);

type Outcome<T = Value> = Result<T, BoxError>;

/// The state that outlasts the runs of a scenario's jobs.
#[derive(Default)]
pub(super) struct Record {
    pub(super) deployments: u64,
    pub(super) runs: u64,
    pub(super) is_holding: bool,
    pub(super) child: Option<JobId>,
    pub(super) ledger: Vec<String>,
    counts: HashMap<String, u64>,
}

#[derive(Clone)]
pub(super) struct Program {
    handler: Arc<[Instruction]>,
    on_failure: Arc<[Instruction]>,
    record: Arc<Mutex<Record>>,
}

impl Program {
    pub(super) fn of(scenario: &Scenario) -> Program {
        let (handler, on_failure) = (scenario.handler.clone().into(), scenario.on_failure.clone().into());
        Program { handler, on_failure, record: Arc::default() }
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().expect("not poisoned")
    }

    pub(super) fn add_to(&self, worker: WorkerBuilder) -> WorkerBuilder {
        worker.state(self.clone()).handle("main", run).handle("main.failed", run).handle("child", run)
    }
}

/// The payload of a child is its code.
async fn run(code: Option<String>, State(program): State<Program>, job: JobCtx) -> Outcome {
    program.record().runs += 1;
    // A request for the time inside a race would let the other branch win meanwhile.
    let now = job.now().await?;
    let scope = Scope { program, job, now, turns: Vec::new(), error: Arc::default() };
    if scope.job.ended().is_some() {
        return scope.sequence(&scope.program.on_failure).await;
    }
    let Some(code) = code else { return scope.sequence(&scope.program.handler).await };
    scope.program.record().child = Some(scope.job.id());
    let instruction: Instruction = serde_json::from_str(&code)?;
    scope.evaluate(&instruction).await
}

fn describe(error: &Error) -> Option<String> {
    match error {
        Error::StepFailed { name, error } => Some(format!("{name}: {error}")),
        Error::ValueNotSaved { name, .. } => Some(format!("{name}: unsaved")),
        _ => error
            .child_failed()
            .map(|it| format!("{}{}", it.cause.name(), it.job_id.map_or("", |_| " child"))),
    }
}

#[derive(Clone)]
struct Scope {
    program: Program,
    job: JobCtx,
    now: SystemTime,
    turns: Vec<u64>,
    error: Arc<Mutex<Option<Error>>>,
}

impl Scope {
    async fn values(&self, body: &[Instruction]) -> Outcome<Vec<Value>> {
        let mut values = Vec::new();
        for instruction in body {
            values.push(self.evaluate(instruction).await?);
        }
        Ok(values)
    }

    async fn sequence(&self, body: &[Instruction]) -> Outcome {
        Ok(self.values(body).await?.pop().unwrap_or_default())
    }

    fn caught(&self) -> MutexGuard<'_, Option<Error>> {
        self.error.lock().expect("not poisoned")
    }

    fn line(&self, parts: &[Value]) -> String {
        let words = parts.iter().map(text_of).chain(self.turns.iter().map(|turn| format!("@{turn}")));
        Vec::from_iter(words).join(" ")
    }

    fn effect(&self, mut parts: Vec<Value>) -> Value {
        self.program.record().ledger.push(self.line(&parts));
        parts.pop().unwrap_or_default()
    }

    fn is_skipped(&self, Instruction { options, source, .. }: &Instruction) -> bool {
        let mut record = self.program.record();
        if options["version"].as_u64().is_some_and(|version| version != record.deployments + 1)
            || options["turn"].as_u64().is_some_and(|turn| turn != self.turns[0])
        {
            return true;
        }
        let count = *record.counts.entry(source.clone()).and_modify(|count| *count += 1).or_insert(1);
        options["times"].as_u64().is_some_and(|times| count > times)
    }

    fn evaluate<'a>(&'a self, it: &'a Instruction) -> BoxFuture<'a, Outcome> {
        Box::pin(async move { if self.is_skipped(it) { Ok(Value::Null) } else { self.execute(it).await } })
    }

    fn branches<'a>(&'a self, body: &'a [Instruction]) -> Vec<BoxFuture<'a, Outcome>> {
        body.iter().map(|branch| self.evaluate(branch)).collect()
    }

    async fn execute(&self, it: &Instruction) -> Outcome {
        let (job, name, body) = (&self.job, it.name(), &it.body);
        match it.operation.as_str() {
            "value" => Ok(it.arguments[0].clone()),
            "effect" => Ok(self.effect([it.arguments.clone(), self.values(body).await?].concat())),
            "emit" => {
                job.emit(&self.line(&it.arguments));
                Ok(Value::Null)
            }
            "progress" => {
                job.progress(serde_json::from_value(it.arguments[0].clone())?, "").await;
                Ok(Value::Null)
            }
            "used" => Ok(job.used("tokens", it.arguments[0].as_f64().unwrap_or_default())?.into()),
            "do" => self.sequence(body).await,
            "list" => self.values(body).await.map(Value::Array),
            "if" => {
                let holds = self.evaluate(&body[0]).await? == true;
                if holds { self.sequence(&body[1..]).await } else { Ok(Value::Null) }
            }
            "all" => try_join_all(self.branches(body)).await.map(Value::Array),
            "race" => select_all(self.branches(body)).await.0,
            "catch" => {
                let error = match self.evaluate(&body[0]).await.map_err(Error::other) {
                    Err(
                        error @ (Error::Step { .. }
                        | Error::StepFailed { .. }
                        | Error::ValueNotSaved { .. }
                        | Error::Other(_)),
                    ) => error,
                    other => return Ok(other?),
                };
                Scope { error: Arc::new(Mutex::new(Some(error))), ..self.clone() }.sequence(&body[1..]).await
            }
            "error" => Ok(self.caught().as_ref().and_then(describe).into()),
            "rethrow" => Err(self.caught().take().expect("it is inside `catch`").into()),
            // The other libraries put the name of the error's class before its text.
            "throw" => Err(format!("Error: {name}").into()),
            "dead" => Err(Verdict::dead(format!("Dead: {name}")).into_error()),
            "retry_after" => Err(Verdict::retry_in(duration(name), "busy").into_error()),
            "snooze" => Err(Verdict::Snooze(duration(name)).into_error()),
            "throttle" => Err(job.throttle(duration(name)).into_error()),
            "too_large" => Ok("x".repeat(STEP_VALUE_BYTES_MAX).into()),
            "hang" => std::future::pending().await,
            "turn" => Ok(job.turn().into()),
            "step_key" => Ok(job.step_key().map(|key| key.replace(&job.id().to_string(), "ID")).into()),
            "group" => Ok(job.group().into()),
            "ended" => Ok(job.ended().map(|ended| ended.state.name()).into()),
            "attempt" => Ok(job.attempt().into()),
            "throttles" => Ok(job.throttles().into()),
            "is_last_attempt" => Ok(job.is_last_attempt().into()),
            "cancel" => Ok(Box::pin(job.client().cancel(job.id())).await.map(|_| Value::Null)?),
            "signal" => {
                Box::pin(job.client().job(job.id()).signal(name, &it.arguments[1])).await?;
                Ok(Value::Null)
            }
            "hold" => {
                self.program.record().is_holding = true;
                while self.program.record().is_holding {
                    job.check()?;
                    tokio::time::sleep(POLL).await;
                }
                Ok(Value::Null)
            }
            _ => Ok(Box::pin(self.durable(it)).await?),
        }
    }

    async fn work(&self, it: &Instruction) -> Outcome {
        if it.body.is_empty() {
            Ok(self.effect(vec![it.name().into()]))
        } else {
            self.sequence(&it.body).await
        }
    }

    async fn turn(&self, it: &Instruction, number: u64) -> Result<Option<u64>, Error> {
        let mut scope = self.clone();
        scope.turns.push(number);
        let value = scope.sequence(&it.body).await.map_err(Error::other)?;
        let turns = it.options["turns"].as_u64().unwrap_or(1);
        let goes_on = it.options.get("until").map_or(number + 1 < turns, |last| value != *last);
        Ok(goes_on.then_some(number + 1))
    }

    async fn durable(&self, it: &Instruction) -> Result<Value, Error> {
        let (job, name, options) = (&self.job, it.name(), &it.options);
        let timeout = || it.arguments.get(1).and_then(Value::as_str).map_or(Duration::MAX, duration);
        let or_timeout = |value: Option<Value>| value.unwrap_or_else(|| "timeout".into());
        match it.operation.as_str() {
            "step" | "try_step" => self.step(it).await,
            "on_cancel" => {
                let undo = || async { self.sequence(&it.body).await.map(drop).map_err(Error::other) };
                if options["own_names"] == true {
                    return job.on_cancel_with_own_names(undo).await.map(Value::from);
                }
                job.on_cancel(undo).await.map(Value::from)
            }
            "loop" => {
                let start = options["start"].as_u64().unwrap_or(0);
                job.repeat(name, start, |number| self.turn(it, number)).await.map(Value::from)
            }
            "save" => job.save(name, &it.arguments[1]).await.map(Value::from),
            "saved" => job.saved::<Value>(name).await.map(Value::from),
            "linger" => {
                for number in 0..10 {
                    job.save("progress", &number).await?;
                }
                Ok(Value::Null)
            }
            "until_saved" => {
                while job.saved::<Value>(name).await?.is_none() {
                    tokio::time::sleep(POLL).await;
                }
                Ok(Value::Null)
            }
            "sleep" => job.sleep(name, timeout()).await.map(Value::from),
            "sleep_until" => {
                let (now, past) = (self.now, it.arguments[1].as_str().and_then(|it| it.strip_prefix('-')));
                let time = past.map_or_else(|| now + timeout(), |past| now - duration(past));
                job.sleep_until(name, time).await.map(Value::from)
            }
            "patched" => job.patched(name).await.map(Value::from),
            "close_series" => job.close_series(name).await.map(Value::from),
            "wait_for" => job.wait_for(name, timeout()).await.map(or_timeout),
            "receive" => job.receive(name, timeout()).await.map(or_timeout),
            "wait_for_first" => {
                let signals =
                    Vec::from_iter(options["of"].as_array().into_iter().flatten().filter_map(Value::as_str));
                let first = job.wait_for_first::<Value>(name, &signals, timeout()).await?;
                Ok(or_timeout(first.map(|first| format!("{}={}", first.name, text_of(&first.value)).into())))
            }
            "run_all" => self.run_all(it).await,
            other => panic!("unknown instruction {other}"),
        }
    }

    async fn run_all(&self, it: &Instruction) -> Result<Value, Error> {
        let (job, options, mut children) = (&self.job, &it.options, Vec::new());
        for code in &it.body {
            let child = Job::new("child", &code.source)?.queue(job.queue().as_str());
            let child = options["group"].as_str().into_iter().fold(child, Job::group);
            children.push(options["idempotency_key"].as_str().into_iter().fold(child, Job::idempotency_key));
        }
        let mode = match options["on"].as_str() {
            Some("end") => RunAllOptions::default().to_end(),
            Some("first_failure") => RunAllOptions::default().first_failure(),
            _ => RunAllOptions::default(),
        };
        let mode = mode.timeout(options["timeout"].as_str().map_or(Duration::MAX, duration));
        job.run_all_with::<Value, _>(it.name(), children, mode).await.map(Value::from)
    }

    async fn step(&self, it: &Instruction) -> Result<Value, Error> {
        let (job, name, options, work) = (&self.job, it.name(), &it.options, || self.work(it));
        let limit = options["timeout"].as_str().map_or(Duration::MAX, duration);
        let attempts = options["attempts"].as_u64().unwrap_or(1) as u32;
        let retries =
            StepRetries::new(attempts, duration(options["backoff"].as_str().unwrap_or("1s"))).timeout(limit);
        let cost =
            options["cost"].as_f64().map(|cost| Budget::new(job.queue().as_str()).cost([("tokens", cost)]));
        match (it.operation == "step", cost) {
            (true, Some(cost)) => job.step_with_cost(name, &cost, work).await,
            (true, None) => job.step_with_timeout(name, limit, work).await,
            (false, Some(cost)) => job.try_step_with_cost(name, retries, &cost, work).await,
            (false, None) => job.try_step(name, retries, work).await,
        }
    }
}
