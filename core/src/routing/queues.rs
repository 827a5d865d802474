//! The rules for declaring, expiring and deleting queues.

use super::change::{Planner, check_length};
use super::records::{delete_queue_record, put_queue_record};
use super::rights::is_reply_name;
use super::topology::Edit;
use super::{
    ConnectionNo, DeclaredOptions, DeclaredQueue, DeleteConditions, DeletionReason, Destination,
    QueueSettings, RoutingError, Topology, not_a_queue,
};
use crate::access::Operation;
use crate::id::QueueName;
use crate::limits::AUTO_DELETE_GRACE_MS;
use crate::time::Mono;

impl Planner<'_> {
    pub(super) fn queue_exists(&self, name: &QueueName) -> bool {
        self.table.queue(name).is_some() || self.context.queue.is_stored
    }

    pub(super) fn declare_queue(
        &mut self,
        name: &QueueName,
        settings: &QueueSettings,
        is_generated: bool,
    ) -> Result<(), RoutingError> {
        let new = self.check_declaration(name, settings, is_generated)?;
        if let Some(queue) = new {
            self.put_queue(name, queue);
        }
        Ok(())
    }

    /// Plans the declaration of a queue that is already declared, and otherwise returns the new queue.
    pub(super) fn check_declaration(
        &mut self,
        name: &QueueName,
        settings: &QueueSettings,
        is_generated: bool,
    ) -> Result<Option<DeclaredQueue>, RoutingError> {
        let (requester, exists) = (self.context.requester, self.queue_exists(name));
        if !exists && settings.is_temporary() && is_reply_name(name) {
            requester.check(Operation::Enqueue, None)?;
        } else {
            self.table.check_queue(requester, Operation::Enqueue, name)?;
        }
        if let Some(target) = &settings.dead_letter {
            requester.check_forwarding(&target.exchange, target.routing_key.as_deref())?;
        }
        self.table.check_unlocked(requester, name)?;
        match self.table.queue(name) {
            _ if self.table.stream(name).is_some() => {
                return Err(RoutingError::differs("x-queue-type", name.as_str()));
            }
            Some(known) if !known.is_implicit => {
                return self.redeclare_queue(name, known, settings).map(|()| None);
            }
            _ if exists && settings.exclusive => return Err(RoutingError::Locked(name.clone())),
            _ if exists => self.check_new_settings(name, settings)?,
            _ if name.as_str().starts_with("amq.") && !is_generated => {
                return Err(RoutingError::ReservedQueue(name.clone()));
            }
            _ => name.check_unreserved().map_err(|error| RoutingError::invalid(error.0))?,
        }
        check_dead_letter_names(settings)?;
        Ok(Some(DeclaredQueue {
            settings: settings.clone(),
            without_policy: None,
            is_implicit: false,
            // Record the token as the queue's creator only if the queue is new.
            creator: requester.token.filter(|_| !exists).map(|token| token.0),
            owner: requester.connection.filter(|_| settings.exclusive),
            used_at: self.context.now,
        }))
    }

    fn redeclare_queue(
        &mut self,
        name: &QueueName,
        known: &DeclaredQueue,
        settings: &QueueSettings,
    ) -> Result<(), RoutingError> {
        if known.settings.exclusive != settings.exclusive {
            return Err(RoutingError::Locked(name.clone()));
        }
        if let Some(setting) = known.as_declared().difference(settings) {
            return Err(RoutingError::differs(setting, name.as_str()));
        }
        // Queues stored by older versions have no queue type. The next client that declares the queue sets
        // the type, if it has the right to do so. A declaration without that right still succeeds, because it
        // succeeded before the upgrade.
        let may_set_type = !settings.is_quorum() || self.may_limit_deliveries(name);
        if known.without_policy.is_none() && known.settings != *settings && may_set_type {
            let queue =
                DeclaredQueue { settings: settings.clone(), used_at: self.context.now, ..known.clone() };
            self.put_queue(name, queue);
        } else {
            self.use_queue(name);
        }
        Ok(())
    }

    /// Whether the requester may turn the queue into a quorum queue, which discards messages that are
    /// returned too often. Consumers may, because they can discard any message anyway.
    pub(super) fn may_limit_deliveries(&self, name: &QueueName) -> bool {
        let may = |operation| self.table.check_queue(self.context.requester, operation, name).is_ok();
        may(Operation::Fetch) || may(Operation::DeleteQueue)
    }

    /// Checks that the requester may apply these settings to a queue that exists but has never been declared.
    fn check_new_settings(&mut self, name: &QueueName, settings: &QueueSettings) -> Result<(), RoutingError> {
        let is_quorum_denied = settings.is_quorum() && !self.may_limit_deliveries(name);
        match settings.removal_setting().or(is_quorum_denied.then_some("x-queue-type")) {
            Some(setting) => self.check_may_remove_jobs(name, setting),
            None => Ok(()),
        }
    }

    /// Checks that the requester may add a setting that can remove jobs to an existing queue, and marks the
    /// change for the audit log.
    pub(super) fn check_may_remove_jobs(
        &mut self,
        name: &QueueName,
        setting: &str,
    ) -> Result<(), RoutingError> {
        let operation = Operation::RestrictQueue;
        self.context.requester.check(operation, Some(name)).map_err(|_| RoutingError::Denied {
            operation,
            on: name.to_string(),
            text: format!(
                "queue '{name}' already exists without {setting}; adding this setting can remove jobs, \
                 so it needs the role operator"
            ),
        })?;
        self.plan.audit = Some(operation);
        Ok(())
    }

    pub(super) fn put_queue(&mut self, name: &QueueName, queue: DeclaredQueue) {
        let is_new = self.table.queue(name).is_none_or(|known| known.is_implicit);
        let is_unconsumed = self.table.can_move
            && queue.is_inherited_in_a_move()
            && (is_new || self.table.is_unconsumed(name))
            && self.table.consumers(name) == 0;
        let writes = vec![put_queue_record(name, &queue, is_unconsumed)];
        self.plan.push(Edit::SetUnconsumed(name.clone(), is_unconsumed), Vec::new());
        self.plan.open = Some(name.clone());
        self.plan.push(Edit::PutQueue(name.clone(), Box::new(queue)), writes);
    }

    pub(super) fn note_first_consumer(&mut self, name: &QueueName) {
        if let Some(queue) = self.table.queue(name).filter(|_| self.table.is_unconsumed(name)) {
            self.plan
                .push(Edit::SetUnconsumed(name.clone(), false), vec![put_queue_record(name, queue, false)]);
        }
    }

    pub(super) fn use_queue(&mut self, name: &QueueName) {
        self.plan.push(Edit::UseQueue(name.clone(), self.context.now), Vec::new());
    }

    /// Declares a queue for a subscription or binding, unless it is declared already.
    pub(super) fn ensure_queue(
        &mut self,
        name: &QueueName,
        expires_ms: Option<u64>,
    ) -> Result<(), RoutingError> {
        if self.table.stream(name).is_some() {
            return Err(not_a_queue(name).into());
        }
        if self.table.queue(name).is_some() {
            self.use_queue(name);
            return Ok(());
        }
        let is_new = !self.context.queue.is_stored;
        if is_new {
            name.check_plain().map_err(|error| RoutingError::invalid(error.0))?;
        }
        let creator = self.context.requester.token.filter(|_| is_new).map(|token| token.0);
        self.put_queue(
            name,
            DeclaredQueue { creator, ..DeclaredQueue::implicit(expires_ms, self.context.now) },
        );
        Ok(())
    }

    pub(super) fn delete_queue(
        &mut self,
        name: &QueueName,
        conditions: DeleteConditions,
    ) -> Result<(), RoutingError> {
        let requester = self.context.requester;
        if requester.connection.is_some() {
            // This check applies only to AMQP, so that an operator can delete an exclusive queue through the
            // other ports.
            self.table.check_visible(requester, name)?;
            if self.table.stream(name).is_some() {
                return self.delete_stream(name, conditions);
            }
            if !self.queue_exists(name) {
                return Ok(());
            }
        }
        self.table.check_queue(requester, Operation::DeleteQueue, name)?;
        if conditions.if_unused && self.table.consumers(name) > 0 {
            return Err(RoutingError::HasConsumers(name.clone()));
        }
        let facts = self.context.queue;
        let options = self.table.options(name);
        let may_be_retried =
            (options.delayed_retry.is_some() || options.keeps_dead_letters) && facts.jobs > 0;
        if conditions.if_none_ready && (facts.ready > 0 || may_be_retried) {
            return Err(RoutingError::NotEmpty(name.clone()));
        }
        // Have the queue itself check again that it is empty, so that a message which arrives in the meantime
        // is not deleted.
        let if_empty = conditions.if_empty || conditions.if_none_ready && facts.jobs == 0;
        self.plan.audit = (!self.table.is_owned_by(requester, name)).then_some(Operation::DeleteQueue);
        // With a condition, an AMQP client relies on what it can see of the queue.
        self.plan.moves_dead = conditions.if_none_ready || conditions.if_unused;
        self.remove_queue(name, DeleteConditions { if_empty, ..conditions });
        Ok(())
    }

    /// Deletes a temporary queue if the reason still applies. The queue may have been used, or deleted and
    /// declared again, since the server requested the deletion.
    pub(super) fn end_queue(&mut self, name: &QueueName, ending: DeletionReason) {
        let Some(queue) = self.table.queue(name) else { return };
        let is_due = match ending {
            DeletionReason::Expired => self.table.has_expired(name, queue, self.context.now),
            DeletionReason::LastConsumerLeft(at) => {
                queue.settings.auto_delete && self.table.consumers(name) == 0 && queue.used_at <= at
            }
            DeletionReason::Disconnected(connection) => queue.owner == Some(connection),
            DeletionReason::Restarted => queue.ends_with_restart(),
        };
        if is_due {
            // An expired subscription queue is only deleted once its running jobs have ended. A queue with
            // AMQP's `x-expires` is deleted regardless.
            let if_none_running = ending == DeletionReason::Expired && queue.is_implicit;
            self.plan.moves_dead = !queue.is_implicit;
            self.remove_queue(name, DeleteConditions { if_none_running, ..DeleteConditions::default() });
        }
    }

    /// Plans the deletion of a queue. Its declaration is deleted last, so that a temporary queue is still
    /// cleaned up if the server crashes part-way.
    fn remove_queue(&mut self, name: &QueueName, conditions: DeleteConditions) {
        self.plan.delete = Some((name.clone(), conditions));
        self.remove_feed(name);
        // A worker can have opened a queue before a stream got the same name. The bindings are the stream's.
        if self.table.stream(name).is_none() {
            self.put_options(name, DeclaredOptions::default());
            self.remove_bindings(self.table.bindings_to(Destination::Queue(name.clone())).collect(), None);
        }
        let writes = self.table.queue(name).map(|_| delete_queue_record(name));
        self.plan.push(Edit::RemoveQueue(name.clone()), writes.into_iter().collect());
    }
}

pub(super) fn check_dead_letter_names(settings: &QueueSettings) -> Result<(), RoutingError> {
    let Some(target) = &settings.dead_letter else { return Ok(()) };
    check_length("dead-letter exchange", &target.exchange)?;
    check_length("dead-letter routing key", target.routing_key.as_deref().unwrap_or_default())
}

impl DeclaredQueue {
    /// Returns the settings that a client's declaration must match.
    pub(super) fn as_declared(&self) -> &QueueSettings {
        self.without_policy.as_deref().unwrap_or(&self.settings)
    }

    pub(super) fn implicit(expires_ms: Option<u64>, now: Mono) -> DeclaredQueue {
        let settings = QueueSettings { durable: true, expires_ms, ..QueueSettings::default() };
        DeclaredQueue {
            settings,
            without_policy: None,
            is_implicit: true,
            creator: None,
            owner: None,
            used_at: now,
        }
    }

    /// Whether this queue may have been created by an expiring subscription in an older version. The answer
    /// is only a guess, because an AMQP client can declare a queue with the same settings.
    pub(super) fn is_old_expiring_subscription(&self) -> bool {
        let expires_ms = self.settings.expires_ms;
        expires_ms.is_some()
            && self.settings == QueueSettings { auto_delete: true, expires_ms, ..QueueSettings::default() }
    }

    /// Whether the queue is deleted when the server starts.
    pub(crate) fn ends_with_restart(&self) -> bool {
        let QueueSettings { exclusive, auto_delete, durable, .. } = self.settings;
        exclusive || auto_delete && !durable && !self.is_old_expiring_subscription()
    }

    fn is_inherited_in_a_move(&self) -> bool {
        self.ends_with_restart() && !self.settings.exclusive
    }
}

impl Topology {
    /// Whether a consumer of this queue must be recorded with [`NoteConsumer`](super::Change::NoteConsumer).
    pub fn is_unconsumed(&self, name: &QueueName) -> bool {
        self.unconsumed.contains(name)
    }

    fn has_expired(&self, name: &QueueName, queue: &DeclaredQueue, now: Mono) -> bool {
        let may_be_abandoned = self.inherited.contains(name) && !self.is_unconsumed(name);
        let grace_ms = may_be_abandoned.then_some(AUTO_DELETE_GRACE_MS);
        let is_overdue =
            queue.settings.expires_ms.or(grace_ms).is_some_and(|ms| now >= queue.used_at.plus_ms(ms));
        is_overdue && self.consumers(name) == 0
    }

    /// Returns the queues that have expired and should be deleted with [`DeletionReason::Expired`].
    pub fn expired_queues(&self, now: Mono) -> Vec<QueueName> {
        self.queues_where(|name, queue| self.has_expired(name, queue, now))
    }

    /// The queues that are exclusive to a connection.
    pub fn exclusive_queues(&self, connection: ConnectionNo) -> Vec<QueueName> {
        self.queues_where(|_, queue| queue.owner == Some(connection))
    }

    /// Returns the queues that should be deleted with [`DeletionReason::Restarted`] after recovery.
    pub fn transient_queues(&self) -> Vec<QueueName> {
        self.queues_where(|name, queue| queue.ends_with_restart() && !self.inherited.contains(name))
    }

    /// Keeps the transient queues that are not exclusive, because the clients of a cluster reconnect to the
    /// next owner. One that has had a consumer expires if it is not used for [`AUTO_DELETE_GRACE_MS`].
    pub fn inherit_transient_queues(&mut self) {
        let kept = self.queues_where(|_, queue| queue.is_inherited_in_a_move());
        self.inherited = kept.into_iter().collect();
    }

    fn queues_where(&self, matches: impl Fn(&QueueName, &DeclaredQueue) -> bool) -> Vec<QueueName> {
        self.queues().filter(|(name, queue)| matches(name, queue)).map(|(name, _)| name.clone()).collect()
    }
}
