//! This module has the workflows of the demo: orders, a newsletter as a batch, and an onboarding that sleeps.

use std::convert::Infallible;
use std::time::Duration;

use serde_json::{Value, json};
use windlass_worker::{Client, Error, JobCtx, Verdict, Workflow};

use super::handlers::work;
use super::random_below;
use super::traffic::job;

/// The interval at which orders are started.
const ORDER_EVERY: Duration = Duration::from_secs(8);
/// One in this many orders cannot be packed until it is retried.
const STUCK_EVERY: u64 = 12;
/// The number of orders between two newsletters.
const NEWSLETTER_EVERY: u64 = 25;
const NEWSLETTER_MAILS: u64 = 120;
const RETENTION: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Starts workflows until the task is aborted. Errors are ignored, because losing a sample does not matter.
pub(super) async fn produce(client: &Client) {
    let _ =
        client.enqueue(job("onboard_user", &json!({ "user": "ada@example.org" })).queue("accounts")).await;
    // A data directory may still have the workflows of an earlier run, whose names would start nothing.
    let first = STUCK_EVERY * (1_000 + random_below(7_000));
    for number in first.. {
        let _ = client.start(order(number)).await;
        if (number - first).is_multiple_of(NEWSLETTER_EVERY) {
            let _ = newsletter(client, number).await;
        }
        tokio::time::sleep(ORDER_EVERY).await;
    }
}

fn order(number: u64) -> Workflow {
    let stage = |kind: &str, queue: &str| job(kind, &json!({ "order": number })).queue(queue);
    let order = Workflow::named(format!("order-{number}")).retention(RETENTION);
    let order = order.job("check", stage("order.check", "billing"));
    let order = order.job("charge", stage("order.charge", "billing")).after(["check"]);
    let order = order.job("reserve", stage("order.reserve", "shipping")).after(["check"]);
    let order = order.job("invoice", stage("order.invoice", "billing")).after(["charge"]);
    let order = order.job("pack", stage("order.pack", "shipping")).after(["reserve"]);
    let order = order.job("ship", stage("order.ship", "shipping")).after(["invoice", "pack"]);
    let order = order.job("alert", stage("order.alert", "mail")).after_death(["pack"]);
    let order = order.job("notify", stage("order.notify", "mail")).after(["ship"]);
    order.job("archive", stage("order.archive", "billing")).after_end(["ship"])
}

async fn newsletter(client: &Client, number: u64) -> Result<u64, Error> {
    let report = job("build_report", &json!({ "report": "newsletter" })).queue("reports");
    let workflow = Workflow::named(format!("newsletter-{number}")).retention(RETENTION).batch("mails");
    let started = client.start(workflow.job("report", report).after_end(["mails"])).await?;
    let mail = |n: u64| {
        let to = json!({ "to": format!("reader-{n}@example.org") });
        job("send_email", &to).queue("mail").delay(Duration::from_millis(500 * n))
    };
    started.fill("mails", (0..NEWSLETTER_MAILS).map(mail).collect::<Vec<_>>()).await
}

/// Handles every job of an order.
pub(super) async fn handle_stage(payload: Value, job: JobCtx) -> Verdict {
    work(300 + random_below(2_500)).await;
    let order = payload["order"].as_u64().unwrap_or_default();
    if job.kind() == "order.pack" && order.is_multiple_of(STUCK_EVERY) && job.attempt() == 1 {
        return Verdict::dead("PrinterError: the label printer is out of paper");
    }
    Verdict::result(&json!({ "order": order, "reference": format!("R-{:06}", random_below(1_000_000)) }))
}

/// Waits for the signal `confirmed`, which can be sent from the job's page.
pub(super) async fn onboard_user(job: JobCtx) -> Result<(), Error> {
    let simulated = |value: Value| async move {
        work(200).await;
        Ok::<_, Infallible>(value)
    };
    job.step("create account", || simulated(json!({ "account": 4_711, "plan": "team" }))).await?;
    job.step("send welcome", || simulated(json!({ "template": "welcome" }))).await?;
    if job.wait_for::<Value>("confirmed", 3 * DAY).await?.is_none() {
        job.step("send reminder", || simulated(json!({ "template": "reminder" }))).await?;
    }
    job.sleep("first week", 7 * DAY).await?;
    job.step("send tips", || simulated(json!({ "template": "tips" }))).await.map(drop)
}
