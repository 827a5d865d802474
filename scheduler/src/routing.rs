//! Where messages go: exchanges, bindings, and what clients have declared of queues, for every protocol.
//!
//! - `topology`: the table; `topic_trie`: patterns; `headers` and `filter`: what bindings ask of a message; `settings`: what queues do with messages.
//! - `declare` changes it: a change is durable before it is answered, and before any message goes by it.
//! - `dead_letters`: dead jobs that are to be published elsewhere.
//! - `publish` takes messages for queues; `publish_request` does so for a caller that waits; `job_events` publishes ends of jobs.
//! - `consumers`: queues that end with their connection, their last consumer, or after a time without use.
//! - `requests`: what clients of every protocol may ask.
//! - `RoutingError` says what is refused; each protocol translates it.

mod consumers;
mod dead_letters;
mod declare;
mod error;
mod filter;
mod headers;
mod job_events;
mod publish;
mod publish_request;
mod requests;
mod settings;
mod topic_trie;
mod topology;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(crate) use error::RoutingError;
pub use error::RoutingRecoverError;
pub(crate) use filter::{MessageFacts, MessageFilter};
pub(crate) use headers::{HeaderRule, HeaderValue};
use publish::Transfers;
pub(crate) use publish::{CopyFor, Outgoing, PublishOrder, Recipient};
pub(crate) use settings::{DeadLetterTarget, QueueSettings, QueueType};
use tokio::sync::watch;
use topology::Topology;
pub(crate) use topology::{Binding, Destination, ExchangeKind, ExchangeRecord};
use windlass_core::id::QueueName;
use windlass_core::time::Mono;

use crate::clock::Clock;
use crate::queue::{QueueHandle, QueueRegistry};
use crate::rng::Rng;
use crate::store::writer::StoreWriter;

/// A cheap handle of the topology.
#[derive(Clone)]
pub struct Router {
    inner: Arc<Inner>,
}

struct Inner {
    registry: QueueRegistry,
    writer: StoreWriter,
    clock: Clock,
    chance: Rng,
    transfers: Arc<Transfers>,
    topology: Mutex<Topology>,
    /// Held by a change of the topology until it is durable.
    turn: tokio::sync::Mutex<()>,
    lost_consumers: watch::Sender<()>,
}

impl Router {
    /// Reads the topology, deletes the temporary queues of the last run, and hands messages over that were still on their way. Must run on
    /// the arbiter.
    ///
    /// # Errors
    /// What keeps the store or a queue from being read.
    pub async fn recover(
        registry: QueueRegistry,
        writer: StoreWriter,
        clock: Clock,
        chance: Rng,
    ) -> Result<Router, RoutingRecoverError> {
        let (topology, left) = Topology::recover(&**writer.store())?;
        let transfers = Arc::new(Transfers::new(writer.clone()));
        actix_rt::spawn(Arc::clone(&transfers).retry());
        let (topology, turn) = (Mutex::new(topology), tokio::sync::Mutex::default());
        let lost_consumers = watch::Sender::default();
        let inner = Inner { registry, writer, clock, chance, transfers, topology, turn, lost_consumers };
        let router = Router { inner: Arc::new(inner) };
        router.delete_orphans(left).await;
        let names: Vec<_> = router.topology().queues.keys().cloned().collect();
        for handle in router.registry().open(&names).await? {
            if let Some(queue) = router.topology().queues.get_mut(handle.name()) {
                queue.handle = Some(handle);
            }
        }
        router.resume_transfers().await?;
        actix_rt::spawn(requests::delete_unused_queues(Arc::downgrade(&router.inner)));
        actix_rt::spawn(job_events::publish_announced(Arc::downgrade(&router.inner)));
        Ok(router)
    }

    pub(crate) fn registry(&self) -> &QueueRegistry {
        &self.inner.registry
    }

    /// The settings of a declared queue.
    pub(crate) fn settings_of(&self, name: &QueueName) -> Option<QueueSettings> {
        let topology = self.topology();
        topology.queues.get(name).filter(|queue| queue.is_declared).map(|queue| queue.settings.clone())
    }

    /// The declared queues whose settings match.
    pub(crate) fn declared_queues(
        &self,
        matches: impl Fn(&QueueSettings) -> bool,
    ) -> Vec<(QueueHandle, QueueSettings)> {
        let topology = self.topology();
        let found = topology.queues.values().filter(|queue| matches(&queue.settings));
        found.filter_map(|queue| Some((queue.handle.clone()?, queue.settings.clone()))).collect()
    }

    fn now(&self) -> Mono {
        self.inner.clock.now().mono
    }

    /// Held for a few map operations and never across a wait.
    fn topology(&self) -> MutexGuard<'_, Topology> {
        self.inner.topology.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until no other change of the topology is on its way.
    async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.inner.turn.lock().await
    }

    /// Where a client's message goes, with the settings of each queue.
    ///
    /// # Errors
    /// `NoExchange`, or `Internal`.
    pub(crate) fn route(
        &self,
        exchange: &str,
        routing_key: &str,
        message: MessageFacts<'_>,
    ) -> Result<Vec<(QueueHandle, QueueSettings)>, RoutingError> {
        if self.topology().exchange(exchange).is_some_and(|exchange| exchange.internal) {
            return Err(RoutingError::Internal(exchange.to_owned()));
        }
        self.route_from_server(exchange, routing_key, message)
    }

    /// The same for a message that the server publishes, for which internal exchanges are meant. The exchange without a name stands for
    /// the queue that the routing key names.
    ///
    /// # Errors
    /// `NoExchange`.
    pub(crate) fn route_from_server(
        &self,
        exchange: &str,
        routing_key: &str,
        message: MessageFacts<'_>,
    ) -> Result<Vec<(QueueHandle, QueueSettings)>, RoutingError> {
        let topology = self.topology();
        let names = if exchange.is_empty() {
            // A queue that does not exist is no route, and no error.
            QueueName::new(routing_key).into_iter().collect()
        } else {
            topology.route(exchange, routing_key, message)?
        };
        let found = names.iter().filter_map(|name| {
            let declared = topology.queues.get(name).filter(|queue| queue.is_declared);
            let queue =
                self.registry().find(name).filter(|queue| declared.is_some() || !queue.is_vacant())?;
            Some((queue, declared.map(|queue| queue.settings.clone()).unwrap_or_default()))
        });
        Ok(found.collect())
    }
}

#[cfg(test)]
impl Router {
    /// A router over an empty store.
    pub(crate) async fn in_memory() -> Router {
        use crate::queue::{MemoryBudget, QueueRegistryParts};
        let store = windlass_core::store::memory::MemoryStore::new();
        let writer = StoreWriter::start(Arc::new(store)).unwrap();
        let parts = QueueRegistryParts {
            writer: writer.clone(),
            clock: Clock::system(),
            chance: Rng::system(),
            lease_ms: 8_000,
            resume_grace_ms: 3_000,
            memory: MemoryBudget::new(1 << 30),
            ids: windlass_core::queue::Memory::default(),
        };
        let registry = QueueRegistry::recover(parts).unwrap();
        Router::recover(registry, writer, Clock::system(), Rng::system()).await.unwrap()
    }
}
