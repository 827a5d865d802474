//! Changes of the topology: declare, bind, unbind, delete. Each is durable before it is answered, and before any message goes by it.

use windlass_core::id::QueueName;
use windlass_core::requests::{ApiError, EVENTS_EXCHANGE, ErrorCode};
use windlass_core::store::Write;
use windlass_core::time::Mono;

use super::topology::{Binding, DeclaredQueue, Destination, EXCHANGES_MAX, ExchangeRecord};
use super::{QueueSettings, Router, RoutingError};
use crate::queue::{QueueHandle, unwritten};

/// Whether only the server gives such a name.
fn is_reserved(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.") || exchange == EVENTS_EXCHANGE
}

fn differs(setting: &'static str, name: &str) -> RoutingError {
    RoutingError::Differs { setting, name: name.to_owned() }
}

impl Router {
    pub(super) async fn write(&self, writes: Vec<Write>, settles: bool) -> Result<(), RoutingError> {
        if writes.is_empty() {
            return Ok(());
        }
        self.inner.writer.write(writes, settles).await.map_err(|error| unwritten(error).into())
    }

    /// Declares an exchange.
    pub(crate) async fn declare_exchange(
        &self,
        name: &str,
        record: ExchangeRecord,
    ) -> Result<(), RoutingError> {
        let _turn = self.turn().await;
        let known = self.topology().exchange(name);
        let count = self.topology().exchanges.len();
        match known {
            Some(known) if known.kind != record.kind => Err(differs("type", name)),
            Some(known) if known.durable != record.durable => Err(differs("durable", name)),
            Some(known) if known.auto_delete != record.auto_delete => Err(differs("auto_delete", name)),
            Some(known) if known.alternate != record.alternate => Err(differs("alternate-exchange", name)),
            Some(_) => Ok(()),
            None if is_reserved(name) => Err(RoutingError::Reserved(name.to_owned())),
            None if count >= EXCHANGES_MAX => {
                Err(RoutingError::Full { what: "exchanges", max: EXCHANGES_MAX })
            }
            None => {
                let writes = record.durable.then(|| record.put(name)).into_iter().collect();
                self.write(writes, false).await?;
                self.topology().add_exchange(name.to_owned(), record);
                Ok(())
            }
        }
    }

    /// What was declared of an exchange.
    ///
    /// # Errors
    /// `NoExchange`.
    pub(crate) fn find_exchange(&self, name: &str) -> Result<ExchangeRecord, RoutingError> {
        self.topology().exchange(name).ok_or_else(|| RoutingError::NoExchange(name.to_owned()))
    }

    /// Deletes an exchange with its bindings; one that does not exist is no error.
    pub(crate) async fn delete_exchange(&self, name: &str, if_unused: bool) -> Result<(), RoutingError> {
        if is_reserved(name) {
            return Err(RoutingError::Reserved(name.to_owned()));
        }
        let _turn = self.turn().await;
        let bindings = self.topology().bindings_from(name);
        if if_unused && !bindings.is_empty() {
            return Err(RoutingError::ExchangeInUse(name.to_owned()));
        }
        let to = self.topology().bindings_to(&Destination::Exchange(name.to_owned()));
        self.remove_bindings(to).await?;
        let deletes = bindings.iter().map(Binding::delete).chain([ExchangeRecord::delete(name)]);
        self.write(deletes.collect(), true).await?;
        self.topology().remove_exchange(name);
        Ok(())
    }

    /// Declares a queue for a connection.
    pub(crate) async fn declare_queue(
        &self,
        name: &QueueName,
        settings: QueueSettings,
        connection: u32,
    ) -> Result<QueueHandle, RoutingError> {
        let _turn = self.turn().await;
        self.may_use(name, connection)?;
        let known = self
            .topology()
            .queues
            .get(name)
            .filter(|queue| queue.is_declared)
            .map(|queue| queue.settings.clone());
        if let Some(known) = known {
            if known.exclusive != settings.exclusive {
                return Err(RoutingError::Locked(name.clone()));
            }
            if let Some(setting) = known.difference(&settings) {
                return Err(differs(setting, name.as_str()));
            }
        } else {
            self.write(vec![settings.put(name)], false).await?;
        }
        let opened = self.registry().open(std::slice::from_ref(name)).await?.pop();
        let now = self.now();
        let mut topology = self.topology();
        let queue = topology.queues.entry(name.clone()).or_default();
        if !queue.is_declared {
            let owner = settings.exclusive.then_some(connection);
            *queue = DeclaredQueue { is_declared: true, settings, owner, ..queue.clone() };
        }
        queue.used_at = now;
        queue.handle.clone_from(&opened);
        opened.ok_or_else(|| RoutingError::NoQueue(name.clone()))
    }

    /// A queue that exists: declared, or with jobs from another protocol.
    ///
    /// # Errors
    /// `NoQueue`, or `Locked` for the exclusive queue of another connection.
    pub(crate) fn find_queue(&self, name: &QueueName, connection: u32) -> Result<QueueHandle, RoutingError> {
        self.may_use(name, connection)?;
        let now = self.now();
        let mut topology = self.topology();
        let is_declared = topology.queues.get_mut(name).is_some_and(|queue| {
            queue.used_at = now;
            queue.is_declared
        });
        let found = self.registry().find(name).filter(|queue| is_declared || !queue.is_vacant());
        found.ok_or_else(|| RoutingError::NoQueue(name.clone()))
    }

    fn may_use(&self, name: &QueueName, connection: u32) -> Result<(), RoutingError> {
        let owner = self.topology().queues.get(name).and_then(|queue| queue.owner);
        if owner.is_some_and(|owner| owner != connection) {
            Err(RoutingError::Locked(name.clone()))
        } else {
            Ok(())
        }
    }

    pub(crate) async fn bind(&self, binding: Binding) -> Result<(), RoutingError> {
        let _turn = self.turn().await;
        let is_kept = {
            let topology = self.topology();
            let Some(exchange) = topology.exchange(&binding.exchange) else {
                return Err(RoutingError::NoExchange(binding.exchange));
            };
            if topology.bindings.contains(&binding) {
                return Ok(());
            }
            topology.check_room(1)?;
            let is_durable = match &binding.to {
                Destination::Queue(name) => {
                    topology.queues.get(name).is_none_or(|queue| queue.owner.is_none())
                }
                Destination::Exchange(name) => {
                    let to = topology.exchange(name);
                    to.ok_or_else(|| RoutingError::NoExchange(name.clone()))?.durable
                }
            };
            exchange.durable && is_durable
        };
        self.write(is_kept.then(|| binding.put()).into_iter().collect(), false).await?;
        self.topology().bind(binding);
        Ok(())
    }

    /// Removes a binding; one that does not exist is no error.
    pub(crate) async fn unbind(&self, binding: &Binding) -> Result<(), RoutingError> {
        let _turn = self.turn().await;
        self.remove_bindings(vec![binding.clone()]).await
    }

    async fn remove_bindings(&self, mut bindings: Vec<Binding>) -> Result<(), RoutingError> {
        while !bindings.is_empty() {
            self.write(bindings.iter().map(Binding::delete).collect(), true).await?;
            let unused: Vec<String> =
                bindings.iter().filter_map(|binding| self.topology().unbind(binding)).collect();
            // An exchange that goes with its last binding takes those along that lead to it.
            bindings.clear();
            for exchange in unused {
                self.write(vec![ExchangeRecord::delete(&exchange)], true).await?;
                let mut topology = self.topology();
                topology.remove_exchange(&exchange);
                bindings.extend(topology.bindings_to(&Destination::Exchange(exchange)));
            }
        }
        Ok(())
    }

    /// Deletes a queue with its messages and bindings; returns how many messages there were.
    ///
    /// # Errors
    /// What keeps the messages from being deleted. The queue stays declared then, without its bindings, and can be deleted again.
    pub(crate) async fn delete_queue(&self, name: &QueueName) -> Result<u64, ApiError> {
        self.drain_dead_letters(name).await;
        let _turn = self.turn().await;
        self.delete_in_turn(name).await
    }

    /// Deletes queues whose connection is gone.
    pub(crate) async fn delete_orphans(&self, names: Vec<QueueName>) {
        for name in names {
            if let Err(error) = self.delete_queue(&name).await {
                tracing::warn!(queue = %name, %error, "a queue whose connection is gone stays until the next start");
            }
        }
    }

    /// Deletes a queue that goes when it has no consumers, unless somebody has used it since `used_at`, or declared it again.
    pub(crate) async fn delete_unused_queue(&self, name: &QueueName, used_at: Mono) {
        self.drain_dead_letters(name).await;
        let _turn = self.turn().await;
        let is_unused = |queue: &DeclaredQueue| queue.consumers == 0 && queue.used_at == used_at;
        if self.topology().queues.get(name).is_some_and(is_unused)
            && let Err(error) = self.delete_in_turn(name).await
        {
            tracing::warn!(queue = %name, %error, "a queue without consumers stays until it is deleted");
        }
    }

    async fn delete_in_turn(&self, name: &QueueName) -> Result<u64, ApiError> {
        let bindings = self.topology().bindings_to(&Destination::Queue(name.clone()));
        if let Err(error) = self.remove_bindings(bindings).await {
            tracing::warn!(queue = %name, %error, "the bindings of a deleted queue stay until the next start");
        }
        let deleted = match self.registry().delete(name, false, true).await {
            Err(error) if error.code != ErrorCode::NotFound => return Err(error),
            deleted => deleted.unwrap_or_default(),
        };
        if let Some(queue) = self.topology().queues.remove(name) {
            queue.deleted.cancel();
            if queue.consumers > 0 {
                self.inner.lost_consumers.send_replace(());
            }
        }
        // Last, so that a crash in between does not leave a queue that nobody deletes.
        if let Err(error) = self.write(vec![QueueSettings::delete(name)], true).await {
            tracing::warn!(queue = %name, %error, "a deleted queue stays declared until the next start");
        }
        Ok(deleted)
    }
}
