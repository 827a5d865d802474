//! What clients of every protocol may ask: subscribe, and look at exchanges and bindings.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use windlass_core::access::Grant;
use windlass_core::id::QueueName;
use windlass_core::requests::{
    ApiError, BindingView, ErrorCode, ExchangeView, ROUTING_KEY_BYTES_MAX, Subscribe, TOPIC_EXCHANGE,
    topic_matches,
};
use windlass_core::store::Write;

use super::topology::{Binding, Destination, ExchangeKind, ExchangeRecord};
use super::{HeaderRule, Inner, MessageFilter, QueueSettings, Router, RoutingError};

/// How often queues are looked for that nobody has used for the time that was declared.
const LOOK: Duration = Duration::from_millis(250);
/// Nobody has an exclusive queue under this number.
const NO_CONNECTION: u32 = 0;

fn invalid(text: String) -> ApiError {
    ApiError::new(ErrorCode::Invalid, text)
}

fn check_length(what: &str, text: &str) -> Result<(), ApiError> {
    if text.len() <= ROUTING_KEY_BYTES_MAX {
        return Ok(());
    }
    Err(invalid(format!("the {what} has {} bytes, at most {ROUTING_KEY_BYTES_MAX} are taken", text.len())))
}

impl Router {
    /// Sets the topics of a queue: how many bindings have changed.
    ///
    /// # Errors
    /// `Invalid`, `Conflict` for the queue of an AMQP connection, or what the store says.
    pub(crate) async fn subscribe(&self, wanted: &Subscribe) -> Result<u64, ApiError> {
        wanted.topics.iter().try_for_each(|topic| check_length("topic", topic))?;
        let filter = MessageFilter::parse(&wanted.filter)?;
        let settings = match wanted.expires_ms {
            // It would expire at once, or never.
            Some(ms) if !(1_000..=u64::from(u32::MAX)).contains(&ms) => {
                return Err(invalid(
                    "a queue expires after a second at least, and 49 days at most".to_owned(),
                ));
            }
            expires_ms @ Some(_) => {
                QueueSettings { auto_delete: true, expires_ms, ..QueueSettings::default() }
            }
            None => QueueSettings { durable: true, ..QueueSettings::default() },
        };
        self.ensure_queue(&wanted.queue, settings).await?;
        let _turn = self.turn().await;
        let to = Destination::Queue(wanted.queue.clone());
        let is_topic = |binding: &Binding| binding.exchange == TOPIC_EXCHANGE && binding.headers.is_empty();
        let old: BTreeSet<_> = self.topology().bindings_to(&to).into_iter().filter(is_topic).collect();
        let topic_binding = |topic: &String| Binding {
            to: to.clone(),
            exchange: TOPIC_EXCHANGE.to_owned(),
            routing_key: topic.clone(),
            headers: HeaderRule::default(),
            filter: filter.clone(),
        };
        let wanted: BTreeSet<_> = wanted.topics.iter().map(topic_binding).collect();
        let gone: Vec<_> = old.difference(&wanted).collect();
        let new: Vec<_> = wanted.difference(&old).cloned().collect();
        self.topology().check_room(new.len())?;
        let writes: Vec<Write> =
            gone.iter().map(|binding| binding.delete()).chain(new.iter().map(Binding::put)).collect();
        self.write(writes, false).await?;
        let changed = gone.len() + new.len();
        let mut topology = self.topology();
        gone.into_iter().for_each(|binding| drop(topology.unbind(binding)));
        new.into_iter().for_each(|binding| topology.bind(binding));
        Ok(changed as u64)
    }

    /// Declares a queue, unless it is there already.
    async fn ensure_queue(&self, name: &QueueName, settings: QueueSettings) -> Result<(), RoutingError> {
        let is_declared = self.topology().queues.get(name).is_some_and(|queue| queue.is_declared);
        if is_declared {
            return self.find_queue(name, NO_CONNECTION).map(drop);
        }
        self.declare_queue(name, settings, NO_CONNECTION).await.map(drop)
    }

    /// Binds a queue, which is declared if it does not exist, or removes the binding.
    ///
    /// # Errors
    /// `NotFound` without the exchange, or what the store says.
    pub(crate) async fn bind_queue(
        &self,
        binding: windlass_core::requests::Binding,
        is_bound: bool,
    ) -> Result<u64, ApiError> {
        let windlass_core::requests::Binding { exchange, queue, routing_key, filter } = binding;
        check_length("routing key", &routing_key)?;
        let filter = MessageFilter::parse(&filter)?;
        let kind = self.find_exchange(&exchange)?.kind;
        if kind == ExchangeKind::Headers {
            return Err(invalid(format!("exchange {exchange} looks at headers: bind its queues over AMQP")));
        }
        let to = Destination::Queue(queue.clone());
        let binding = Binding { to, exchange, routing_key, headers: HeaderRule::default(), filter };
        if is_bound {
            self.ensure_queue(&queue, QueueSettings { durable: true, ..QueueSettings::default() }).await?;
            self.bind(binding).await?;
        } else {
            self.unbind(&binding).await?;
        }
        Ok(1)
    }

    /// Declares an exchange.
    ///
    /// # Errors
    /// `Invalid` for a reserved or a bad name, `Conflict` for one of another kind.
    pub(crate) async fn put_exchange(&self, name: &str, kind: ExchangeKind) -> Result<u64, ApiError> {
        check_length("name", name)?;
        if name.is_empty() || name.chars().any(char::is_control) {
            return Err(invalid("an exchange has a name without control characters".to_owned()));
        }
        let record =
            ExchangeRecord { kind, durable: true, auto_delete: false, internal: false, alternate: None };
        self.declare_exchange(name, record).await?;
        Ok(1)
    }

    /// All exchanges with their bindings, as far as the caller may see them.
    pub(crate) fn list_exchanges(&self, grant: &Grant) -> Vec<ExchangeView> {
        let topology = self.topology();
        let seen = topology.names().filter(|(name, _)| grant.covers_exchange(name));
        let view = |(name, kind): (&str, ExchangeKind)| {
            let bindings = topology.bindings_from(name).into_iter().map(view).filter(|to| may_see(grant, to));
            ExchangeView { name: name.to_owned(), kind, bindings: bindings.collect() }
        };
        seen.map(view).collect()
    }

    /// The bindings of an exchange by which a message with this routing key would go.
    ///
    /// # Errors
    /// `NotFound`.
    pub(crate) fn explain_route(
        &self,
        grant: &Grant,
        exchange: Option<&str>,
        routing_key: &str,
    ) -> Result<Vec<BindingView>, ApiError> {
        let exchange = exchange.unwrap_or(TOPIC_EXCHANGE);
        let kind = self.find_exchange(exchange)?.kind;
        let takes = |binding: &Binding| match kind {
            ExchangeKind::Direct => binding.routing_key == routing_key,
            ExchangeKind::Fanout => true,
            ExchangeKind::Topic => topic_matches(&binding.routing_key, routing_key),
            // Which headers there will be is not known: these are the bindings that may take it.
            ExchangeKind::Headers => true,
        };
        let taking = self.topology().bindings_from(exchange).into_iter().filter(takes);
        let mut views: Vec<_> = taking.map(view).filter(|to| may_see(grant, to)).collect();
        views.sort_unstable();
        Ok(views)
    }
}

fn may_see(grant: &Grant, binding: &BindingView) -> bool {
    let queue = binding.queue.as_ref().is_none_or(|queue| grant.covers(queue));
    queue && binding.to_exchange.as_ref().is_none_or(|exchange| grant.covers_exchange(exchange))
}

fn view(binding: Binding) -> BindingView {
    let Binding { to, exchange, routing_key, headers, filter } = binding;
    let (queue, to_exchange) = match to {
        Destination::Queue(queue) => (Some(queue), None),
        Destination::Exchange(name) => (None, Some(name)),
    };
    // Plain data is always written.
    let rule = || serde_json::to_string(&headers).unwrap_or_default();
    let headers = if headers.is_empty() { String::new() } else { rule() };
    BindingView { queue, to_exchange, exchange, routing_key, headers, filter: filter.text().to_owned() }
}

/// Deletes queues that nobody has used for the time that was declared. Ends with the router.
pub(super) async fn delete_unused_queues(router: Weak<Inner>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let Some(inner) = router.upgrade() else { return };
        let router = Router { inner };
        for (name, used_at) in router.unused_queues(router.now()) {
            router.delete_unused_queue(&name, used_at).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_queue_may_replace_very_many_topics() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            let subscribe = |topics: std::ops::Range<u32>| Subscribe {
                queue: "a".parse().unwrap(),
                topics: topics.map(|topic| topic.to_string()).collect(),
                filter: String::new(),
                expires_ms: None,
            };
            assert_eq!(router.subscribe(&subscribe(0..25_000)).await, Ok(25_000));
            let begun = Instant::now();
            assert_eq!(router.subscribe(&subscribe(1..25_001)).await, Ok(2));
            // To compare each with each takes a minute.
            assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
        });
    }
}
