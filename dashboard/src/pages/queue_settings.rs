//! Builds the settings table on a queue's page from its declaration, its events and its retention.

use windlass_core::requests::{QueueEvents, QueueRoutingView, RetentionView};

use crate::format::{bytes, duration, number};
use crate::i18n::Lang;

/// The name and value of each setting that the queue has.
pub(super) fn rows(
    lang: Lang,
    kept: &RetentionView,
    routing: &QueueRoutingView,
    events: &QueueEvents,
) -> Vec<(&'static str, String)> {
    let has_length_limit = routing.max_length.is_some() || routing.max_length_bytes.is_some();
    let yes = |is_set: bool| is_set.then(|| lang.t("settings.yes").to_owned());
    let exchange = routing.dead_letter_exchange.as_deref().map(|name| match name {
        "" => lang.t("settings.default_exchange").to_owned(),
        name => name.to_owned(),
    });
    let states: Vec<&str> =
        events.states.iter().map(|state| lang.t(&format!("state.{}", state.name()))).collect();
    let time = |ms: Option<u64>| ms.map(|ms| duration(lang, ms));
    let stored = format!("{} · {}", number(kept.jobs), bytes(kept.bytes));
    let rows = [
        ("settings.queue_type", routing.queue_type.clone()),
        ("settings.message_ttl", routing.message_ttl_ms.map(|ms| duration(lang, ms))),
        ("settings.max_length", routing.max_length.map(number)),
        ("settings.max_bytes", routing.max_length_bytes.map(bytes)),
        ("settings.overflow", has_length_limit.then(|| routing.overflow.clone())),
        ("settings.delivery_limit", routing.delivery_limit.map(|limit| number(limit.into()))),
        ("settings.dead_letter_exchange", exchange),
        ("settings.dead_letter_key", routing.dead_letter_routing_key.clone()),
        ("settings.expires", routing.expires_ms.map(|ms| duration(lang, ms))),
        ("settings.exclusive", yes(routing.exclusive)),
        ("settings.auto_delete", yes(routing.auto_delete)),
        ("settings.single_consumer", yes(routing.single_active_consumer)),
        ("settings.events", (!states.is_empty()).then(|| states.join(" · "))),
        ("settings.finished", Some(number(kept.finished_max.into()))),
        ("retention.succeeded", time(kept.retention.succeeded_ms)),
        ("retention.cancelled", time(kept.retention.cancelled_ms)),
        ("retention.expired", time(kept.retention.expired_ms)),
        ("retention.dead", time(kept.retention.dead_ms)),
        ("retention.max_bytes", kept.retention.max_bytes.map(bytes)),
        ("retention.stored", (kept.jobs > 0).then_some(stored)),
    ];
    rows.into_iter().filter_map(|(key, value)| Some((lang.t(key), value?))).collect()
}
