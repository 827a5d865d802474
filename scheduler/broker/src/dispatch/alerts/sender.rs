//! The tasks that post alerts and pings. No job waits for them, and they do not wait for the store.
//!
//! The owner of each namespace sends its alerts, and that of `default` sends the pings. A request without a
//! 2xx status within 8 s is retried after 10 s to five minutes, or as `Retry-After` says. A silence does not
//! suppress the end of an alert that was already sent. A message that the receiver rejects twice is replaced
//! with one that only counts its alerts, so that it cannot block later ones.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use windlass_core::access::Grant;
use windlass_core::alert::{Message, Notifier};
use windlass_core::requests::ops::Accepted;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::store::ReadError;

use super::{gather, listed};
use crate::alerts::{Alerts, Refusal, Webhook, read, writes};
use crate::dispatch::DispatcherParts;
use crate::mutex::lock;
use crate::store::writer::StoreWriter;
use crate::task;

const SENT: &str = "alerts-sent";
const CHECK_MS: u64 = 5_000;
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// This many failed pings in a row raise an alert.
const PING_FAILURES: u32 = 3;
/// The pause after a failed request doubles up to this. It also limits the header `Retry-After`.
const RETRY_MS_MAX: u64 = 300_000;

/// Starts the tasks for the URLs that are set.
pub fn start(parts: &Arc<DispatcherParts>) -> Result<(), ReadError> {
    let settings = &parts.history.alerts.settings;
    if let Some(url) = settings.url.clone() {
        let (sent, to_store) = watch::channel(read(&parts.writer, SENT)?);
        task::guarded("send alerts", send_alerts(Arc::downgrade(parts), url, sent));
        task::guarded("store the sent alerts", store(parts.writer.clone(), to_store));
    }
    if let Some(url) = settings.ping.clone().filter(|_| parts.access.scope().name().is_default()) {
        let alerts = Arc::clone(&parts.history.alerts);
        task::guarded("send pings", async move {
            let mut failures = 0;
            loop {
                let refusal = url.send(None).await.err();
                failures = if refusal.is_some() { PING_FAILURES.min(failures + 1) } else { 0 };
                alerts.record("ping_url", refusal.filter(|_| failures == PING_FAILURES).as_ref());
                sleep(PING_INTERVAL).await;
            }
        });
    }
    Ok(())
}

async fn send_alerts(parts: Weak<DispatcherParts>, url: Webhook, sent: watch::Sender<Notifier>) {
    let (mut notifier, mut pause_ms, mut was_rejected) = (sent.borrow().clone(), CHECK_MS, false);
    while let Some(parts) = parts.upgrade() {
        let (clock, alerts) = (parts.clock.clone(), Arc::clone(&parts.history.alerts));
        let (facts, dashboard) = (gather(&parts, &Grant::ALL).await, dashboard_of(&parts));
        // A receiver that hangs must not keep the namespace alive.
        drop(parts);
        let (rules, now) = (alerts.rules(), facts.now);
        let mut current = listed(&facts, &rules);
        current.retain(|alert| alert.key != "server:alert_url");
        notifier.observe(current, !facts.is_incomplete, now);
        if !facts.is_incomplete {
            notifier.observe_causes(facts.causes(), now);
        }
        let mut refusal = None;
        if let Some(notice) = notifier.due(now) {
            let url_of = |alert: &_| dashboard.clone() + &windlass_dashboard::alert_address(alert);
            let message = Message::new(&notice, &facts, &rules, url_of);
            refusal = url.post(&message).await.err();
            if was_rejected && let Some(Refusal { text, is_rejection: true, .. }) = &refusal {
                tracing::warn!(error = text, "alert_url refuses a message, so a short one is tried instead");
                refusal = url.post(&message.substitute(format!("{dashboard}/"))).await.err();
            }
            alerts.record("alert_url", refusal.as_ref());
            if refusal.is_none() {
                notifier.sent(now);
                sent.send_replace(notifier.clone());
            }
        }
        was_rejected = refusal.as_ref().is_some_and(|it| it.is_rejection);
        pause_ms =
            refusal.as_ref().map_or(CHECK_MS, |it| it.retry_after_ms.max(2 * pause_ms).min(RETRY_MS_MAX));
        let from = if refusal.is_some() { clock.now().wall } else { now };
        clock.sleep_until(Some(from.plus_ms(pause_ms)), Some(clock.now().mono.plus_ms(pause_ms))).await;
    }
}

async fn store(writer: StoreWriter, mut sent: watch::Receiver<Notifier>) {
    while sent.changed().await.is_ok() {
        let writes = writes(SENT, &*sent.borrow_and_update());
        // The store raises its own alert.
        if writer.write(writes, true).await.is_err() {
            sent.mark_changed();
            sleep(Duration::from_millis(CHECK_MS)).await;
        }
    }
}

fn dashboard_of(parts: &DispatcherParts) -> String {
    let (root, name) =
        (parts.history.alerts.settings.dashboard.clone().unwrap_or_default(), parts.access.scope().name());
    if name.is_default() { root } else { format!("{root}/n/{name}") }
}

pub(crate) async fn send_test(parts: &DispatcherParts) -> Result<Accepted, ApiError> {
    let (alerts, namespace) = (&parts.history.alerts, parts.access.scope().name());
    let refused = |text: &str| Err(ApiError::new(ErrorCode::Conflict, text));
    if !namespace.is_default() {
        return refused("the URL for alerts belongs to the whole server; test it in the namespace default");
    }
    let Some(url) = &alerts.settings.url else {
        return refused("the server has no URL for alerts; start it with --alert-url-file");
    };
    let refusal = url.post(&Message::test(format!("{}/", dashboard_of(parts)))).await.err();
    alerts.record("alert_url", refusal.as_ref());
    refusal.map_or(Ok(Accepted::default()), |it| refused(&format!("the test has failed: {}", it.text)))
}

impl Alerts {
    fn record(&self, setting: &'static str, refusal: Option<&Refusal>) {
        let mut errors = lock(&self.errors);
        let Some(Refusal { text, .. }) = refusal else { return drop(errors.remove(setting)) };
        if errors.insert(setting, text.clone()).is_none() {
            tracing::warn!(error = text, "the request to {setting} has failed");
        }
    }
}
