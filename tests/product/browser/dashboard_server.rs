//! Starts a server with the dashboard, and workers with scripted handlers.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::JobState;
use windlass_core::requests::JobView;
use windlass_scheduler::node::NodeConfig;
use windlass_scheduler::testing::TestServer;
use windlass_worker::{Client, Job, JobCtx, RawPayload, Verdict, Worker};

/// A server, with a client and workers connected to it.
pub(crate) struct DashboardServer {
    pub(crate) server: TestServer,
    pub(crate) client: Client,
    pub(crate) url: String,
    workers: Vec<(watch::Sender<bool>, JoinHandle<()>)>,
}

impl DashboardServer {
    pub(crate) async fn start() -> Result<DashboardServer> {
        DashboardServer::with(|_| {}).await
    }

    /// Starts a server with a modified configuration.
    pub(crate) async fn with(change: impl FnOnce(&mut NodeConfig)) -> Result<DashboardServer> {
        let mut config = TestServer::config();
        change(&mut config);
        let server = TestServer::with(config)?;
        let client = Client::connect(server.native_addr().to_string()).await?;
        let url = server.http_url().context("the server has an HTTP port")?;
        Ok(DashboardServer { server, client, url, workers: Vec::new() })
    }

    pub(crate) fn page(&self, path: &str) -> String {
        format!("{}{path}", self.url)
    }

    /// Starts a worker for three job kinds. A `quick` job succeeds at once, except that with the tag
    /// `fails-first` its first attempt fails permanently. A `slow` job runs until it is cancelled. A `broken`
    /// job is dead after each of its first `failures` attempts.
    pub(crate) fn work(&mut self, queues: &[&str]) {
        let worker = Worker::builder(self.server.native_addr().to_string())
            .queues(queues.iter().copied())
            .concurrency(4)
            .handle("quick", async |RawPayload(_): RawPayload, job: JobCtx| -> Verdict {
                if job.attempt() == 1 && job.tags().iter().any(|tag| tag == "fails-first") {
                    Verdict::dead("the first attempt fails for good")
                } else {
                    Verdict::result(&json!({"exact": 9_007_199_254_740_993_u64}))
                }
            })
            .handle("broken", async |payload: serde_json::Value, job: JobCtx| -> Verdict {
                job.log("connecting to <host>");
                if Some(u64::from(job.attempt())) > payload["failures"].as_u64() {
                    return Verdict::result(&true);
                }
                let (error, host) = (payload["type"].as_str().unwrap_or("Connection"), &payload["host"]);
                Verdict::dead(format!("Traceback (most recent call last):\n  File \"a.py\", line 1\n{error}Error: no answer from 10.0.0.{host}"))
            })
            .handle("slow", async |RawPayload(_): RawPayload, job: JobCtx| -> Verdict {
                job.progress(40, "halfway, nearly").await;
                job.cancelled().await;
                Verdict::cancel("asked to stop")
            })
            .build();
        let (stop, mut stopped) = watch::channel(false);
        let running = tokio::spawn(async move {
            let until = async move {
                let _ = stopped.wait_for(|stopped| *stopped).await;
            };
            worker.run_until(until).await.expect("the worker runs without error");
        });
        self.workers.push((stop, running));
    }

    pub(crate) async fn enqueue(&self, queue: &str, kind: &str) -> Result<JobId> {
        let job = Job::new(kind, &json!({"to": "ada@example.org"}))?.queue(queue);
        Ok(self.client.enqueue(job).await?.id)
    }

    /// Enqueues a job and waits until it is dead. The job succeeds if it is retried manually.
    pub(crate) async fn dead(&self, queue: &str) -> Result<JobId> {
        let job = Job::new("quick", &json!({"n": 1}))?.queue(queue).tag("fails-first");
        let id = self.client.enqueue(job).await?.id;
        let view = self.client.wait_end(id, Duration::from_secs(20)).await?;
        anyhow::ensure!(view.state == JobState::Dead, "the job is {}", view.state);
        Ok(id)
    }

    pub(crate) async fn job(&self, id: JobId) -> Result<JobView> {
        self.client.status(id).await?.context("the job exists")
    }

    /// Waits until the job is in `state`.
    pub(crate) async fn until(&self, id: JobId, state: JobState) -> Result<JobView> {
        let began = std::time::Instant::now();
        loop {
            let view = self.job(id).await?;
            if view.state == state {
                return Ok(view);
            }
            anyhow::ensure!(
                began.elapsed() < Duration::from_secs(20),
                "the job is {} and not {state}",
                view.state
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) async fn is_paused(&self, queue: &str) -> Result<bool> {
        let queue: QueueName = queue.parse()?;
        let view = self.client.list_queues().await?.into_iter().find(|view| view.name == queue);
        Ok(view.context("the queue exists")?.paused)
    }

    /// Shuts down the workers and then the server.
    pub(crate) async fn stop(self) -> Result<()> {
        for (stop, running) in self.workers {
            stop.send_replace(true);
            running.await?;
        }
        self.client.close().await;
        self.server.stop().await;
        Ok(())
    }
}
