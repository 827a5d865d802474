//! This module produces the jobs and messages of the demo.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use windlass_core::requests::ops;
use windlass_worker::{Backoff, Client, Job, Payload};

use super::{one_of, random_below};

/// The interval at which jobs are produced.
const STEP: Duration = Duration::from_millis(200);
/// The average number of jobs in each step.
const JOBS_PER_STEP: f64 = 4.5;
/// The period of the wave that the traffic follows, in seconds.
const WAVE_S: f64 = 170.0;
/// The number of steps between two large exports.
const EXPORT_EVERY: u64 = 1_000;
/// The number of jobs in a large export. Their tenant's limit makes them last for most of the time until the
/// next one.
const EXPORT_JOBS: u64 = 900;
/// The period of the outages, in seconds.
const OUTAGE_EVERY_S: u64 = 420;
/// The seconds of each period in which the host for webhooks is down.
const OUTAGE_S: std::ops::Range<u64> = 20..75;

/// Says when the host for webhooks is down.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outage {
    start: Instant,
}

impl Outage {
    pub(super) fn from_now() -> Outage {
        Outage { start: Instant::now() }
    }

    pub(super) fn is_on(self) -> bool {
        OUTAGE_S.contains(&(self.start.elapsed().as_secs() % OUTAGE_EVERY_S))
    }
}

pub(super) fn job(kind: &str, payload: &serde_json::Value) -> Job {
    Job::raw(kind, Payload::json(payload.to_string())).tag("demo")
}

/// Produces jobs until the task is aborted. Errors are ignored, because losing a sample job does not matter.
pub(super) async fn produce(client: Client, outage: Outage) {
    let (mut was_down, mut version) = (false, 0);
    for step in 0u64.. {
        let wave = 1.0 + 0.3 * (outage.start.elapsed().as_secs_f64() / WAVE_S * std::f64::consts::TAU).sin();
        let count = (JOBS_PER_STEP * wave + rand::random::<f64>()) as u64;
        let mut jobs: Vec<Job> = (0..count).map(|_| sample(step)).collect();
        if step % EXPORT_EVERY == 10 {
            jobs.extend((0..EXPORT_JOBS).map(|page| export("megacorp", page)));
        }
        let _ = client.enqueue_many(jobs).await;
        if random_below(4) == 0 {
            let order = json!({ "order": 40_000 + step, "cents": 100 + random_below(50_000) });
            let _ = client.publish(one_of(&["orders.eu.created", "orders.us.created"]), &order).await;
        }
        if step == 0 {
            // A mistyped routing key, which the page of the exchanges reveals.
            let _ = client.publish("order.eu.created", &json!({ "order": 39_999 })).await;
        }
        if std::mem::replace(&mut was_down, outage.is_on()) != was_down {
            version += 1;
            let _ = client.call(ops::AddAnnotation { text: format!("deploy 1.4.{version}") }).await;
        }
        tokio::time::sleep(STEP).await;
    }
}

fn export(tenant: &str, page: u64) -> Job {
    job("export_orders", &json!({ "tenant": tenant, "page": page })).queue("exports").group(tenant)
}

/// Returns a random job.
fn sample(step: u64) -> Job {
    match random_below(100) {
        0..35 => {
            let to = format!("{}@example.org", one_of(&["ada", "grace", "edsger", "barbara", "alan"]));
            let mail = job("send_email", &json!({ "to": to, "order": 40_000 + step }))
                .queue("mail")
                .backoff(Backoff::exponential(Duration::from_secs(2), Duration::from_secs(60)));
            if random_below(10) == 0 {
                mail.delay(Duration::from_millis(2_000 + random_below(58_000)))
            } else {
                mail
            }
        }
        35..65 => {
            let url = format!("https://hooks.example.org/{}", 1_000 + random_below(9_000));
            job("deliver_webhook", &json!({ "url": url, "event": "order.paid" }))
                .queue("webhooks")
                .max_attempts(3)
                .backoff(Backoff::List { delays_ms: vec![2_000, 8_000], jitter_percent: 20 })
        }
        65..90 => {
            let width = one_of(&[320, 640, 1280, 2560]);
            let payload =
                json!({ "image": format!("photo-{:05}.jpg", random_below(100_000)), "width": width });
            job("resize_image", &payload).queue("images").priority(if width == 320 { 5 } else { 0 })
        }
        90..98 => export(one_of(&["acme", "globex", "initech"]), random_below(20)),
        _ => job("build_report", &json!({ "report": "sales", "month": 1 + random_below(12) }))
            .queue("reports")
            .timeout(Duration::from_secs(20)),
    }
}
