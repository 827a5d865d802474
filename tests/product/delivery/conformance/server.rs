//! Plays the scenarios with a worker and a server. The queue is paused between two runs, so that no incident
//! races with the worker.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use windlass_core::time::millis;
use windlass_tests::api::{Api, TIMEOUT};
use windlass_tests::process::Server;
use windlass_tests::wait::until;
use windlass_worker::{
    Client, JobId, JobQuery, JobState, QueueLimits, QueueName, RunningWorker, WaitingFor, Worker, ops,
};

use super::handler::Program;
use super::scenarios::{Instruction, Scenario, duration};

/// Forwards the connections of one worker, and closes them while it is down.
struct Proxy {
    address: SocketAddr,
    is_up: watch::Sender<bool>,
    refused: Arc<Notify>,
}

impl Proxy {
    async fn start(server: SocketAddr) -> Result<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (is_up, refused) = (watch::Sender::new(true), Arc::new(Notify::new()));
        let proxy =
            Proxy { address: listener.local_addr()?, is_up: is_up.clone(), refused: Arc::clone(&refused) };
        tokio::spawn(async move {
            while let Ok((worker, _)) = listener.accept().await {
                if *is_up.borrow() {
                    tokio::spawn(Proxy::forward(worker, server, is_up.subscribe()));
                } else {
                    refused.notify_one();
                }
            }
        });
        Ok(proxy)
    }

    async fn forward(mut worker: TcpStream, to: SocketAddr, mut is_up: watch::Receiver<bool>) -> Result<()> {
        let mut server = TcpStream::connect(to).await?;
        tokio::select! {
            biased;
            _ = is_up.changed() => {}
            _ = tokio::io::copy_bidirectional(&mut worker, &mut server) => {}
        }
        Ok(())
    }
}

struct Script<'a> {
    server: &'a Server,
    client: Client,
    program: Program,
    queue: QueueName,
    id: JobId,
    job: windlass_worker::Job,
    is_proxied: bool,
    proxy: Option<Proxy>,
    worker: Option<RunningWorker>,
}

impl Script<'_> {
    async fn apply(&mut self, incident: &Instruction) -> Result<()> {
        let id = self.program.record().child.filter(|_| incident.options["child"] == true).unwrap_or(self.id);
        match incident.operation.as_str() {
            "run" => {
                self.run().await?;
                self.check(incident, id).await?;
            }
            "enqueue" => incident.enqueue(&self.client, &format!("{}-second", self.queue)).await?,
            "limit" => self.limit(incident, &format!("{}-second", self.queue)).await?,
            "budget" => {
                let rate =
                    serde_json::json!({"unit": "tokens", "amount": incident.arguments[0], "per_ms": 60_000});
                let route = format!("PUT /budgets/{}", self.queue);
                let budget = Api::new(self.server.http).ok(&route, &serde_json::json!({"rates": [rate]}));
                let (used, expected) = (&budget["rates"][0]["used"], &incident.options["used"]);
                anyhow::ensure!(expected.is_null() || used == expected, "{used} tokens are used");
            }
            "deploy" => self.program.record().deployments += 1,
            "advance" => Api::new(self.server.http).advance(millis(duration(incident.name()))),
            "stop" => {
                self.worker.take().context("no worker runs")?.stop().await?;
                self.lease_ended().await?;
            }
            "kill" => {
                self.proxy.take().context("no worker runs")?.is_up.send_replace(false);
                self.lease_ended().await?;
                self.worker = None;
            }
            "outage" => {
                let proxy = self.proxy.as_ref().context("no worker runs")?;
                proxy.is_up.send_replace(false);
                self.program.record().is_holding = false;
                tokio::time::timeout(TIMEOUT, proxy.refused.notified()).await?;
                proxy.is_up.send_replace(true);
            }
            _ if incident.options["by_key"] == true => {
                incident.send_by_key(self.client.holder_of(self.job.clone())?).await?;
            }
            _ => incident.send_to(self.client.job(id).in_queue(self.queue.as_str())).await?,
        }
        Ok(())
    }

    async fn limit(&self, incident: &Instruction, queue: &str) -> Result<()> {
        let limits =
            QueueLimits { at_once: serde_json::from_value(incident.arguments[1].clone())?, rate: None };
        if incident.name() == "operator" {
            self.client.set_queue_limits(queue, limits).await?;
        } else {
            let mut declaration = ops::DeclareQueue::new(queue.parse()?);
            (declaration.apply, declaration.limits) = (incident.name() == "apply", Some(limits));
            self.client.call(declaration).await?;
        }
        incident.check_option("stored", self.client.queue_limits(queue).await?.at_once)
    }

    async fn count(&self, states: &[JobState]) -> usize {
        let query = JobQuery { queue: Some(self.queue.clone()), ..JobQuery::default() };
        let page = self.client.list_jobs(query).await.expect("the server responds");
        page.jobs.iter().filter(|job| states.contains(&job.state)).count()
    }

    async fn lease_ended(&self) -> Result<()> {
        until("the lease ends", TIMEOUT, async || self.count(&[JobState::Running]).await == 0).await?;
        self.program.record().is_holding = false;
        Ok(())
    }

    async fn is_settled(&self) -> bool {
        const ACTIVE: &[JobState] = &[JobState::Ready, JobState::Running];
        let runs = self.program.record().runs;
        if self.count(ACTIVE).await > 0 {
            return self.program.record().is_holding;
        }
        // The response comes when the ended jobs have woken their parents or cancelled their children.
        Api::new(self.server.http).advance(0);
        self.count(ACTIVE).await == 0 && runs == self.program.record().runs
    }

    async fn run(&mut self) -> Result<()> {
        if self.worker.is_none() {
            let mut address = self.server.native;
            if self.is_proxied {
                address = self.proxy.insert(Proxy::start(address).await?).address;
            }
            let worker = Worker::builder(address.to_string()).gossip(false).follow(false);
            let worker = worker.queues([self.queue.as_str()]).stop_deadline(Duration::ZERO);
            self.worker = Some(self.program.add_to(worker).build().start()?);
        }
        self.client.resume_queue(self.queue.as_str()).await?;
        until("no job can run", TIMEOUT, async || self.is_settled().await).await?;
        Ok(self.client.pause_queue(self.queue.as_str()).await?)
    }

    async fn check(&self, run: &Instruction, id: JobId) -> Result<()> {
        let handle = self.client.job(id).in_queue(self.queue.as_str());
        let job = handle.status().await?.context("the job is gone")?;
        run.check((job.state.to_string().as_str(), &job.reason), (run.name(), &job.reason))?;
        run.check_ledger(std::mem::take(&mut self.program.record().ledger), &run.arguments[1..])?;
        run.check_error(&job.reason)?;
        run.check_output(&handle).await?;
        run.check_option("progress", job.last_progress().map(|it| it.percent))?;
        let waits = job.waiting_for();
        let waits =
            waits.iter().map(WaitingFor::type_and_name).map(|(purpose, name)| format!("{purpose} {name}"));
        run.check_option("waiting_for", Vec::from_iter(std::collections::BTreeSet::from_iter(waits)))?;
        run.check_option("attempt", job.attempt)?;
        run.check_option("dead_jobs", self.count(&[JobState::Dead]).await)?;
        if job.state == JobState::Succeeded {
            run.check_option("result", handle.wait::<Value>(TIMEOUT).await?)?;
        }
        if run.options["steps"].is_array() {
            let names = handle.steps().await?.into_iter().map(|it| it.name);
            run.check_option("steps", Vec::from_iter(names.filter(|name| !name.starts_with("windlass:"))))?;
        }
        Ok(())
    }
}

async fn play(server: &Server, scenario: &Scenario, queue: QueueName) -> Result<()> {
    let client = Client::connect(server.native.to_string()).await?;
    if !scenario.on_failure.is_empty() {
        let on_failure = [("main".to_owned(), "main.failed".to_owned())].into();
        client.call(ops::DeclareQueue { on_failure, ..ops::DeclareQueue::new(queue.clone()) }).await?;
    }
    let job = scenario.job().queue(queue.as_str());
    let id = client.enqueue(job.clone()).await?.id;
    let (program, is_proxied) = (Program::of(scenario), scenario.uses("hold"));
    let mut script =
        Script { server, client, program, queue, id, job, is_proxied, proxy: None, worker: None };
    for incident in &scenario.script {
        script.apply(incident).await?;
    }
    Ok(())
}

/// The grace decides whether the server takes a closed connection for a kill or for an outage.
async fn play_all(grace: &str, is_chosen: fn(&Scenario) -> bool) -> Result<()> {
    let (data, mut failures) = (tempfile::tempdir()?, Vec::new());
    let server = Server::start(data.path(), &["--test", "--lease", "10m", "--grace", grace])?;
    for (number, scenario) in Scenario::all()?.into_iter().filter(is_chosen).enumerate() {
        let queue = QueueName::new(format!("queue-{number}").as_str())?;
        failures.extend(scenario.judge("rust", Box::pin(play(&server, &scenario, queue)).await)?);
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn worker_follows_the_scenarios() -> Result<()> {
    play_all("1m", |scenario| !scenario.uses("kill")).await
}

#[tokio::test]
async fn killed_worker_follows_the_scenarios() -> Result<()> {
    play_all("100ms", |scenario| scenario.uses("kill")).await
}
