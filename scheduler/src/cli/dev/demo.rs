//! This module generates sample traffic for `windlass dev --demo`, to fill the dashboard with data.
//!
//! It plays a small shop with about 25 jobs per second. Exports have a limit for each tenant, orders are
//! published to two queues and a stream, and there are two schedules and some workflows. Every few minutes a
//! host for webhooks is down for a while, so that a failure comes and goes. The handlers only simulate work
//! and contact no external service.

mod handlers;
mod traffic;
mod workflows;

use std::time::Duration;

use serde_json::json;
use tokio::task::JoinHandle;
use windlass_core::requests::GroupLimits;
use windlass_worker::{Client, Error, Schedule};

use self::traffic::job;
use crate::cli::connect::translate;
use crate::cli::error::CliError;
use crate::cli::runner::{self, RunningWorker};

/// The running producer and workers of the demo.
pub(crate) struct Demo {
    workers: Vec<RunningWorker>,
    producer: JoinHandle<()>,
}

impl Demo {
    /// Stops the producer and the workers. Unfinished sample jobs are returned to their queues.
    pub(crate) async fn stop(self) {
        self.producer.abort();
        futures_util::future::join_all(self.workers.into_iter().map(RunningWorker::stop)).await;
    }
}

/// Starts the producer and its workers.
///
/// # Errors
/// Fails if the server cannot be reached or refuses the schedules, limits or subscriptions.
pub(crate) async fn start(server: &str, token: &str) -> Result<Demo, CliError> {
    let client = set_up(server, token).await.map_err(|error| translate(server, &error))?;
    let outage = traffic::Outage::from_now();
    let workers =
        handlers::workers(server, token, outage).into_iter().map(|worker| runner::start(server, worker));
    let produce = async move {
        tokio::join!(traffic::produce(client.clone(), outage), workflows::produce(&client));
    };
    Ok(Demo { workers: workers.collect::<Result<_, _>>()?, producer: tokio::spawn(produce) })
}

async fn set_up(server: &str, token: &str) -> Result<Client, Error> {
    let client = Client::builder(server).token(token).connect().await?;
    let report = job("build_report", &json!({ "report": "nightly" })).queue("reports");
    client
        .put_schedule(Schedule::cron("demo-nightly-report", "30 3 * * *", report).zone("Europe/Berlin"))
        .await?;
    let mail = job("send_email", &json!({ "to": "ops@example.org", "subject": "still here" })).queue("mail");
    client
        .put_schedule(Schedule::every("demo-heartbeat", Duration::from_secs(30), mail).skip_missed())
        .await?;
    client
        .set_group_limits("exports", "*", GroupLimits { at_once: Some(3), ..GroupLimits::default() })
        .await?;
    client.subscribe("billing", ["orders.*.created"]).await?;
    client.subscribe("shipping", ["orders.#"]).await?;
    client.stream("order-history").set(windlass_worker::StreamChange::default().topics(["orders.#"])).await?;
    Ok(client)
}

/// Returns a random number below `most`.
fn random_below(most: u64) -> u64 {
    rand::random::<u64>() % most
}

/// Returns one of the choices at random.
fn one_of<T: Copy>(choices: &[T]) -> T {
    choices[rand::random::<u32>() as usize % choices.len()]
}
