//! This module has the workers of the demo, which simulate work and typical errors.

use std::time::Duration;

use serde_json::json;
use windlass_worker::{JobCtx, Verdict, Worker};

use super::traffic::Outage;
use super::{random_below, workflows};

/// Returns the workers of the demo.
pub(super) fn workers(server: &str, token: &str, outage: Outage) -> [Worker; 2] {
    let worker = |name: &str| {
        Worker::builder(server).token(token).name(name).concurrency(16).stop_deadline(Duration::from_secs(1))
    };
    let quick = worker("demo-web")
        .queues(["mail", "webhooks", "billing", "shipping", "accounts"])
        .handle("send_email", send_email)
        .handle("deliver_webhook", move |job: JobCtx| deliver_webhook(job, outage))
        .handle("orders.*.created", handle_order)
        .handle("order.*", workflows::handle_stage)
        .handle("onboard_user", workflows::onboard_user);
    let slow = worker("demo-batch")
        .queues(["images", "exports", "reports"])
        .handle("resize_image", resize_image)
        .handle("export_orders", export_orders)
        .handle("build_report", build_report);
    [quick.build(), slow.build()]
}

async fn send_email(job: JobCtx) -> Verdict {
    work(50 + random_below(250)).await;
    match random_below(40) {
        0 => Verdict::retry("SMTPDataError: 451 the mail server is busy, try again later"),
        _ => Verdict::result(&json!({ "message_id": job.id() })),
    }
}

async fn deliver_webhook(job: JobCtx, outage: Outage) -> Verdict {
    let host = format!("203.0.113.{}:443", 1 + random_below(40));
    job.log(format_args!("resolved hooks.example.org to {host}"));
    job.log("sending 412 bytes");
    work(30 + random_below(120)).await;
    if outage.is_on() && random_below(10) < 6 {
        return Verdict::retry(format!(
            "Traceback (most recent call last):\n  File \"shop/webhooks.py\", line 41, in deliver_webhook\n    \
             response = session.post(url, json=event, timeout=5)\n  File \"shop/http.py\", line 88, in post\n    \
             raise ConnectionError(f\"no answer from {{host}}\")\nConnectionError: no answer from {host}"
        ));
    }
    Verdict::result(&json!({ "status": 204 }))
}

/// Handles the copy of an order in either of its queues.
async fn handle_order(job: JobCtx) -> Verdict {
    work(100 + random_below(400)).await;
    if job.queue().as_str() == "billing" && job.kind() == "orders.eu.created" && random_below(8) == 0 {
        job.log("charging the customer's default card");
        return Verdict::dead(format!(
            "CardError: card {} was declined with code 51",
            1_000 + random_below(9_000)
        ));
    }
    Verdict::result(&json!({ "confirmed": true }))
}

async fn resize_image() -> Verdict {
    work(100 + random_below(700)).await;
    match random_below(150) {
        0 => Verdict::dead(format!("DecodeError: unexpected end of data at byte {}", random_below(90_000))),
        _ => Verdict::result(&json!({ "bytes": 20_000 + random_below(400_000) })),
    }
}

async fn export_orders() -> Verdict {
    work(300 + random_below(600)).await;
    Verdict::result(&json!({ "rows": 500 }))
}

/// Simulates a slow job that reports its progress.
async fn build_report(job: JobCtx) -> Verdict {
    const STEPS: u8 = 10;
    for step in 1..=STEPS {
        work(200 + random_below(600)).await;
        job.progress(step * 10, format!("page {step} of {STEPS}")).await;
    }
    Verdict::result(&json!({ "pages": STEPS, "url": "https://example.org/report.pdf" }))
}

/// Simulates work that takes `ms` milliseconds.
pub(super) async fn work(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}
