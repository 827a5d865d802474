//! Separates the arguments of existing queues, streams and exchanges from their policies, in order to apply
//! changed policies and to show the source of each setting.

use serde_json::{Value, json};
use windlass_core::id::QueueName;
use windlass_core::requests::{Declaration, SettingSource, SourcedSetting, StreamLimits};
use windlass_core::routing::{DeclaredQueue, ExchangeRecord, OptionArguments, QueueSettings, Topology};

use super::policies::{Arguments, Policies, PolicyLists, encode, operator_policy};
use crate::routing::Router;

/// The stored policies and those that replace them.
struct Versions([Policies; 2]);

fn present(arguments: &Value) -> Arguments {
    let members = arguments.as_object().into_iter().flatten();
    members.filter(|(_, value)| !value.is_null()).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns the arguments with which clients declare a queue that has these settings.
fn arguments_of(settings: &QueueSettings) -> Arguments {
    let overflow = if settings.dead_letters_refused { "reject-publish-dlx" } else { "reject-publish" };
    let target = settings.dead_letter.as_ref();
    present(&json!({
        "x-queue-type": settings.queue_type, "x-max-priority": settings.max_priority,
        "x-message-ttl": settings.message_ttl_ms, "x-expires": settings.expires_ms,
        "x-max-length": settings.max_length, "x-max-length-bytes": settings.max_length_bytes,
        "x-overflow": settings.refuses_beyond.then_some(overflow),
        "x-delivery-limit": if settings.has_unlimited_deliveries { Some(-1) } else { settings.delivery_limit.map(i64::from) },
        "x-dead-letter-exchange": target.map(|target| &target.exchange),
        "x-dead-letter-routing-key": target.map(|target| &target.routing_key),
        "x-windlass-eta": settings.holds_eta.then_some("hold"),
        "x-single-active-consumer": settings.single_active_consumer,
    }))
}

fn arguments_of_options(own: OptionArguments) -> Arguments {
    let strategy = own.keeps_dead_letters.map(|keeps| if keeps { "at-least-once" } else { "at-most-once" });
    present(&json!({
        "x-dead-letter-strategy": strategy,
        "x-delayed-retry-type": if own.is_retry_disabled { json!("disabled") } else { json!(own.retry_type) },
        "x-delayed-retry-min": own.retry_min_ms,
        "x-delayed-retry-max": own.retry_max_ms,
        "x-consumer-timeout": own.consumer_timeout_ms,
    }))
}

fn type_and_arguments(queue: &DeclaredQueue, options: OptionArguments) -> (&'static str, Arguments) {
    let mut own = arguments_of(queue.without_policy.as_deref().unwrap_or(&queue.settings));
    own.extend(arguments_of_options(options));
    (if queue.settings.is_quorum() { "quorum" } else { "classic" }, own)
}

/// Returns the arguments that apply to a declared queue, each with its source.
pub(crate) fn sources_of(router: &Router, name: &QueueName) -> Vec<SourcedSetting> {
    let (queue, options, policies) = router
        .with_table(|table| (table.queue(name).cloned(), table.options(name), table.policies().cloned()));
    let Some(queue) = queue else { return Vec::new() };
    let (kind, own) = type_and_arguments(&queue, options.arguments);
    let mut all = arguments_of(&queue.settings);
    all.extend(present(&json!({
        "x-dead-letter-strategy": options.keeps_dead_letters.then_some("at-least-once"),
        "x-delayed-retry-type": options.delayed_retry.map(|retry| retry.returns),
        "x-consumer-timeout": options.consumer_timeout_ms,
    })));
    let enforced = policies.and_then(|json| operator_policy(&json, name.as_str(), kind)).unwrap_or_default();
    let describe = |(name, value): (String, Value)| {
        let is_enforced = enforced.get(name.trim_start_matches("x-")) == Some(&value);
        let other = if is_enforced { SettingSource::OperatorPolicy } else { SettingSource::Policy };
        SourcedSetting::new(name.clone(), value, own.get(&name), other)
    };
    let mut sources: Vec<_> = all.into_iter().map(describe).collect();
    let settings = &queue.settings;
    let has_length = settings.max_length.or(settings.max_length_bytes).is_some();
    for (name, value, source) in [
        ("exclusive", json!(settings.exclusive), SettingSource::Declaration),
        ("auto_delete", json!(settings.auto_delete), SettingSource::Declaration),
        ("x-overflow", json!(has_length.then_some("drop-head")), SettingSource::Default),
        ("x-delivery-limit", json!(settings.effective_delivery_limit()), SettingSource::Default),
    ] {
        if sources.iter().all(|known| known.name != name) {
            sources.push(SourcedSetting::new(name.to_owned(), value, None, source));
        }
    }
    sources.retain(|it| !it.value.is_null() && it.value != false);
    sources
}

fn declaration(
    name: &QueueName,
    settings: &QueueSettings,
    arguments: &Arguments,
    policy: &Arguments,
) -> Declaration {
    let [arguments, policy] = [arguments, policy].map(|it| encode(it).0.to_vec());
    Declaration::Queue {
        name: name.to_string(),
        durable: settings.durable,
        auto_delete: settings.auto_delete,
        arguments,
        policy,
    }
}

impl Versions {
    /// Returns the new arguments from the policies, if they differ from the old ones.
    fn changed(&self, arguments: impl Fn(&Policies) -> Arguments) -> Option<Arguments> {
        let [old, new] = self.0.each_ref().map(arguments);
        (old != new).then_some(new)
    }

    fn queue(
        &self,
        name: &QueueName,
        queue: &DeclaredQueue,
        options: OptionArguments,
    ) -> Option<Declaration> {
        let (kind, own) = type_and_arguments(queue, options);
        let mut policy = self.changed(|policies| policies.for_queue(name.as_str(), kind, &own))?;
        policy.insert("x-queue-type".to_owned(), kind.into());
        Some(declaration(name, &queue.settings, &own, &policy))
    }

    fn stream(&self, name: &QueueName, declared: StreamLimits) -> Option<Declaration> {
        let age = declared.max_age_ms.map(|ms| format!("{}s", ms / 1_000));
        let own = present(
            &json!({"x-queue-type": "stream", "x-max-age": age, "x-max-length-bytes": declared.max_bytes}),
        );
        let policy = self.changed(|policies| policies.for_queue(name.as_str(), "stream", &own))?;
        Some(declaration(name, &QueueSettings { durable: true, ..QueueSettings::default() }, &own, &policy))
    }

    fn exchange(&self, name: &str, record: &ExchangeRecord) -> Option<Declaration> {
        let is_open = (record.has_policy || record.alternate.is_none())
            && name != windlass_core::requests::EVENTS_EXCHANGE;
        let policy = self.changed(|policies| policies.for_exchange(name)).filter(|_| is_open)?;
        let own = present(&json!({"x-delayed-type": record.is_delayed.then_some(record.kind)}));
        let [arguments, policy] = [own, policy].map(|it| encode(&it).0.to_vec());
        let kind = if record.is_delayed { "x-delayed-message" } else { record.kind.name() }.to_owned();
        let ExchangeRecord { durable, auto_delete, internal, .. } = *record;
        Some(Declaration::Exchange {
            name: name.to_owned(),
            kind,
            durable,
            auto_delete,
            internal,
            arguments,
            policy,
        })
    }
}

/// Returns the JSON of the policies that are stored after the import of those in `json`.
pub(super) fn after_import(table: &Topology, json: &str, replace: bool) -> Result<String, String> {
    let stored = PolicyLists::parse(table.policies().map_or("{}", |stored| stored))?;
    Ok(json!(stored.merged(PolicyLists::parse(json)?, replace)).to_string())
}

/// Returns the declarations for the objects whose policy changes, if `declaration` changes the policies.
pub(crate) fn affected_by(table: &Topology, declaration: &Declaration) -> Vec<Declaration> {
    let Declaration::Policies { json: Some(json), replace } = declaration else { return Vec::new() };
    let Ok(new) = after_import(table, json, *replace) else { return Vec::new() };
    let [Ok(old), Ok(new)] = [table.policies().map_or("{}", |old| old), &new].map(Policies::parse) else {
        return Vec::new();
    };
    let versions = Versions([old, new]);
    let queues = table.queues().filter(|(_, queue)| !queue.is_implicit && !queue.settings.exclusive);
    let queues =
        queues.filter_map(|(name, queue)| versions.queue(name, queue, table.options(name).arguments));
    let streams = table.streams().filter_map(|(name, stream)| versions.stream(name, stream.declared?));
    queues
        .chain(streams)
        .chain(table.exchanges().filter_map(|(name, record)| versions.exchange(name, record)))
        .collect()
}
