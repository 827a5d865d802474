//! The rules for exchanges and single bindings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::change::{Planner, check_length};
use super::records::{delete_exchange_record, put_exchange_record};
use super::topology::Edit;
use super::{Binding, Destination, ExchangeRecord, RoutingError};
use crate::access::Operation;
use crate::requests::{ApiError, EVENTS_EXCHANGE, ErrorCode};

/// Whether this exchange name is reserved for the server.
pub(super) fn is_reserved(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.") || exchange == EVENTS_EXCHANGE
}

impl<'a> Planner<'a> {
    pub(super) fn declare_exchange(
        &mut self,
        name: &str,
        record: &ExchangeRecord,
    ) -> Result<(), RoutingError> {
        let requester = self.context.requester;
        requester.check_exchange(Operation::PutExchange, name)?;
        check_length("name", name)?;
        if requester.connection.is_none() && (name.is_empty() || name.chars().any(char::is_control)) {
            return Err(RoutingError::invalid(
                "an exchange name must not be empty or contain control characters",
            ));
        }
        if name.is_empty() {
            return Err(RoutingError::DefaultExchange);
        }
        if let Some(alternate) = record.alternate.as_ref().filter(|_| !record.has_policy) {
            requester.check_forwarding(alternate, None)?;
        }
        self.plan.count = 1;
        if let Ok(known) = self.table.exchange(name) {
            // Clients cannot know that the exchange of job events is internal.
            let internal = record.internal || name == EVENTS_EXCHANGE;
            return known
                .difference(&ExchangeRecord { internal, ..record.clone() })
                .map_or(Ok(()), |setting| Err(RoutingError::differs(setting, name)));
        }
        if is_reserved(name) {
            return Err(RoutingError::Reserved(name.to_owned()));
        }
        check_length("alternate exchange", record.alternate.as_deref().unwrap_or_default())?;
        let max = self.context.limits.exchanges;
        if self.table.exchanges.len() >= max {
            return Err(RoutingError::Full { what: "exchanges", max });
        }
        self.put_exchange(name, record.clone());
        Ok(())
    }

    pub(super) fn put_exchange(&mut self, name: &str, record: ExchangeRecord) {
        let writes =
            if self.table.stores(&record) { vec![put_exchange_record(name, &record)] } else { Vec::new() };
        self.plan.push(Edit::PutExchange(name.to_owned(), record), writes);
    }

    pub(super) fn delete_exchange(
        &mut self,
        name: &str,
        if_unused: bool,
        must_exist: bool,
    ) -> Result<(), RoutingError> {
        self.context.requester.check_exchange(Operation::DeleteExchange, name)?;
        if must_exist {
            self.table.exchange(name)?;
        }
        if is_reserved(name) {
            return Err(RoutingError::Reserved(name.to_owned()));
        }
        let Some((name, exchange)) = self.table.exchanges.get_key_value(name) else { return Ok(()) };
        if if_unused && exchange.binding_count > 0 {
            return Err(RoutingError::ExchangeInUse(name.clone()));
        }
        (self.plan.count, self.plan.audit) = (1, Some(Operation::DeleteExchange));
        let inbound = self.table.bindings_to(Destination::Exchange(name.clone()));
        self.remove_bindings(exchange.bindings().chain(inbound).collect(), Some(name));
        Ok(())
    }

    /// Checks that the requester has the rights for both the source and the destination of a binding.
    pub(super) fn check_binding_rights(
        &self,
        operation: Operation,
        exchange: &str,
        to: &Destination,
    ) -> Result<(), RoutingError> {
        let requester = self.context.requester;
        match to {
            Destination::Queue(name) => self.table.check_queue(requester, operation, name)?,
            Destination::Exchange(name) if name.is_empty() => return Err(RoutingError::DefaultExchange),
            Destination::Exchange(name) => requester.check_exchange(operation, name)?,
        }
        if exchange.is_empty() && requester.connection.is_some() {
            return Err(RoutingError::DefaultExchange);
        }
        // The bindings of the events exchange need a separate right, because events describe the jobs of all
        // queues.
        let is_events = exchange == EVENTS_EXCHANGE && operation == Operation::BindQueue;
        requester.check_exchange(if is_events { Operation::BindEvents } else { operation }, exchange)
    }

    pub(super) fn bind(&mut self, binding: &Binding) -> Result<(), RoutingError> {
        self.check_binding_rights(Operation::BindQueue, &binding.exchange, &binding.to)?;
        match &binding.to {
            Destination::Queue(name) if self.table.stream(name).is_some() => {}
            Destination::Queue(name) if !self.queue_exists(name) => {
                return Err(RoutingError::NoQueue(name.clone()));
            }
            Destination::Queue(name) => {
                self.table.check_unlocked(self.context.requester, name)?;
                self.ensure_queue(name, None)?;
            }
            Destination::Exchange(name) => drop(self.table.exchange(name)?),
        }
        self.add_binding(binding.clone())
    }

    pub(super) fn add_binding(&mut self, binding: Binding) -> Result<(), RoutingError> {
        self.table.exchange(&binding.exchange)?;
        check_length("routing key", &binding.routing_key)?;
        self.plan.count = 1;
        self.plan.audit = (binding.exchange == EVENTS_EXCHANGE).then_some(Operation::BindEvents);
        if self.find_binding(&binding).is_some() {
            return Ok(());
        }
        self.replace_bindings(Vec::new(), vec![binding])
    }

    /// Finds a binding in the table. Older versions stored a header rule without the digest of its arguments,
    /// so such a binding stands for all arguments that give its rule.
    fn find_binding(&self, binding: &Binding) -> Option<&'a Arc<Binding>> {
        let (all, has_rule) = (&self.table.bindings, !binding.headers.is_empty());
        let without_digest = || all.get(&Binding { arguments: None, ..binding.clone() });
        all.get(binding).or_else(|| has_rule.then(without_digest).flatten())
    }

    pub(super) fn unbind(&mut self, binding: &Binding) -> Result<(), RoutingError> {
        if let Destination::Queue(name) = &binding.to
            && !binding.exchange.is_empty()
        {
            self.table.check_visible(self.context.requester, name)?;
            if !self.queue_exists(name) && self.table.stream(name).is_none() {
                return Ok(());
            }
        }
        self.check_binding_rights(Operation::BindQueue, &binding.exchange, &binding.to)?;
        self.table.check_unbind(self.context.requester, &binding.to)?;
        self.remove_bindings(self.find_binding(binding).into_iter().collect(), None);
        Ok(())
    }

    /// Adds the `new` bindings before removing the `old` ones, so that a crash in between does not interrupt
    /// the routing of messages.
    pub(super) fn replace_bindings(
        &mut self,
        old: Vec<&'a Arc<Binding>>,
        new: Vec<Binding>,
    ) -> Result<(), RoutingError> {
        let (table, limits) = (self.table, self.context.limits);
        old.iter().try_for_each(|binding| table.check_unbind(self.context.requester, &binding.to))?;
        new.iter().try_for_each(|binding| table.check_topic_right(self.context.requester, binding))?;
        // Check the limits only if the routing table grows. It may already exceed them after an upgrade or a
        // restart with less memory, and removing bindings must then still work.
        if new.len() > old.len() && table.bindings.len() + new.len() - old.len() > limits.bindings {
            return Err(RoutingError::Full { what: "bindings", max: limits.bindings });
        }
        let freed: usize = old.iter().map(|binding| binding.memory_bytes()).sum();
        let needed: usize = new.iter().map(Binding::memory_bytes).sum();
        if needed > freed && table.binding_bytes + needed - freed > limits.binding_bytes {
            let text = format!(
                "the bindings would need more than {} MiB of memory; use fewer or shorter topics and filters, \
                 or raise --memory",
                limits.binding_bytes >> 20
            );
            return Err(ApiError::new(ErrorCode::TooLarge, text).into());
        }
        for binding in new {
            let writes = if table.is_durable(&binding) { vec![binding.put_record()] } else { Vec::new() };
            self.plan.push(Edit::Bind(Arc::new(binding)), writes);
        }
        self.remove_bindings(old, None);
        Ok(())
    }

    /// Removes the `pending` bindings. Then removes the exchange `deleted`, if given, and any auto-delete
    /// exchange that has lost its last binding.
    pub(super) fn remove_bindings(&mut self, mut pending: Vec<&'a Arc<Binding>>, deleted: Option<&'a str>) {
        let table = self.table;
        let mut exchanges: BTreeSet<&str> = deleted.into_iter().collect();
        let (mut removed, mut counts) = (BTreeSet::new(), BTreeMap::<&str, usize>::new());
        while let Some(binding) = pending.pop() {
            if !removed.insert(binding) {
                continue;
            }
            self.plan.push(Edit::Unbind(Arc::clone(binding)), vec![binding.delete_record()]);
            let source = binding.exchange.as_str();
            let count = counts.entry(source).or_default();
            *count += 1;
            let is_last = table
                .exchanges
                .get(source)
                .is_some_and(|exchange| exchange.record.auto_delete && exchange.binding_count == *count);
            if is_last && exchanges.insert(source) {
                pending.extend(table.bindings_to(Destination::Exchange(source.to_owned())));
            }
        }
        for name in exchanges {
            self.plan.push(Edit::RemoveExchange(name.to_owned()), vec![delete_exchange_record(name)]);
        }
    }
}
