//! Collects the problems that the parts of the server report about themselves.

use std::sync::atomic::Ordering;

use windlass_core::access::Grant;
use windlass_core::alert::KeyedAlert;
use windlass_core::id::QueueName;
use windlass_core::requests::{Alert, AlertCode};

use crate::dispatch::DispatcherParts;
use crate::dispatch::bulk::erasures::overdue_erasure;
use crate::dispatch::cluster::dead_nodes;
use crate::dispatch::store::encryption_problems;
use crate::dispatch::usage::{advice_on_space, allowance_problem, describe_shortage};
use crate::mutex::lock;
use crate::store::writer::StoreWriter;

fn of_server(subject: &str, texts: impl IntoIterator<Item = String>) -> impl Iterator<Item = KeyedAlert> {
    texts.into_iter().map(move |text| KeyedAlert::new(AlertCode::Server, subject, text))
}

fn describe_stop(queue: &QueueName, writer: &StoreWriter) -> String {
    if writer.has_found_damage() {
        format!(
            "queue {queue} has stopped because the store is damaged; do not restart the server, which would \
             refuse to open it; let the other queues finish their jobs, and then restore a backup"
        )
    } else {
        format!(
            "queue {queue} has stopped writing to the store; check the server's log, then restart the server"
        )
    }
}

pub(super) fn problems(parts: &DispatcherParts, grant: &Grant) -> Vec<KeyedAlert> {
    let mut texts = parts.obstacles();
    let refusal = parts.writer.quota().limit().and_then(|_| parts.writer.trouble());
    if let Some(text) = texts.iter_mut().find(|text| Some(&**text) == refusal.as_ref())
        && parts.writer.store().trouble().is_none()
    {
        *text = format!("{text}; {}", advice_on_space(&parts.writer));
    }
    texts.extend(allowance_problem(&parts.writer));
    let mut alerts =
        Vec::from_iter(of_server("store", texts).chain(of_server("clock", parts.clock.trouble())));
    if !grant.is_limited() {
        alerts.extend(of_server(
            "certificate",
            parts.tls.as_ref().and_then(|tls| tls.identity.trouble(parts.clock.now().wall)),
        ));
        alerts.extend(of_server("database", parts.writer.store().slowdown()));
        alerts.extend(of_server("encryption", encryption_problems(parts)));
        alerts.extend(of_server("erasure", overdue_erasure(parts)));
        let mut of_outboxes = parts.router.outboxes().problems();
        // The problem of a row may quote it.
        if super::hides_data(grant) && !of_outboxes.is_empty() {
            of_outboxes = vec!["an outbox has a problem; see `windlass outbox list`".to_owned()];
        }
        alerts.extend(of_server("outbox", of_outboxes));
        let cut_off = parts.cut_off_nodes().into_iter().map(|node| {
            format!("node {node} cannot reach the database, so it cannot take over; check its log")
        });
        // These problems use the key of the store, so that an outage of the database raises only one alert.
        alerts.extend(of_server("store", cut_off.chain(parts.registry.background().problems())));
        let advice = "large ones wait or are refused; look for stalled clients in the log, or raise --memory";
        alerts.extend(of_server(
            "connections",
            parts.budget.memory.shortages().map(|it| format!("{it}; {advice}")),
        ));
        let scope = parts.access.scope();
        for node in dead_nodes(parts).into_iter().filter(|_| scope.name().is_default()) {
            let text = format!("node {node} has failed or cannot be reached; check its machine and its log");
            alerts.push(KeyedAlert::new(AlertCode::Server, format!("node:{node}"), text));
        }
        let backup = scope.backup.as_ref().filter(|_| scope.name().is_default());
        alerts.extend(of_server("backup", backup.and_then(|backup| backup.uploader().problem())));
        alerts.extend(of_server(
            "cluster",
            scope.places.iter().flat_map(|places| places.problems(scope.record.shard)),
        ));
        for (setting, error) in
            lock(&parts.history.alerts.errors).iter().filter(|_| scope.name().is_default())
        {
            alerts.extend(of_server(setting, [format!("the last request to {setting} has failed: {error}")]));
        }
    }
    for queue in parts.registry.visible_to(grant) {
        let stopped = queue
            .figures()
            .stopped
            .load(Ordering::Relaxed)
            .then(|| describe_stop(queue.name(), &parts.writer));
        let shortage = queue.shortage().map(|it| describe_shortage(queue.name(), it, &parts.writer));
        for text in stopped.into_iter().chain(shortage) {
            alerts.push(
                Alert { queue: Some(queue.name().clone()), ..Alert::new(AlertCode::Server, text) }
                    .keyed("store"),
            );
        }
    }
    alerts
}

#[cfg(test)]
mod tests {
    use windlass_core::store::ReadError;
    use windlass_core::store::memory::MemoryStore;

    use super::*;

    #[tokio::test]
    async fn restart_is_not_advised_once_a_read_has_found_damage() {
        let writer = StoreWriter::start(std::sync::Arc::new(MemoryStore::new())).unwrap();
        for (error, advice) in [
            (ReadError::Failed(String::new()), "then restart"),
            (ReadError::Damaged(String::new()), "do not restart"),
        ] {
            writer.read::<()>(|_| Err(error)).await.unwrap_err();
            assert!(describe_stop(&QueueName::default(), &writer).contains(advice), "{advice}");
        }
    }
}
