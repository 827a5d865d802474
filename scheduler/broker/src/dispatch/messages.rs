//! Handles the requests about messages, exchanges and bindings, and the deletion of queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use windlass_core::access::{Caller, Grant, Operation};
use windlass_core::id::QueueName;
use windlass_core::quantity::duration_text;
use windlass_core::requests::ops::Done;
use windlass_core::requests::{
    ApiError, BindingView, DECLARATIONS_MAX, Declaration, Declared, ErrorCode, ExchangeKind, Publish,
    PublishMany, Published, PublishedMany, TOPIC_EXCHANGE,
};
use windlass_core::routing::{
    Binding, Change, DeleteConditions, Destination, ExchangeRecord, Feed, RoutingError, Topology,
};

use super::schedule_runs::forget_runs;
use super::{DispatcherParts, accept_jobs};
use crate::access::rights::refused;
use crate::definitions::import;
use crate::definitions::policy_changes::affected_by;
use crate::queue::no_queue;
use crate::routing::Router;

impl DispatcherParts {
    pub(super) async fn publish(&self, mut message: Publish) -> Result<Published, ApiError> {
        accept_jobs(std::slice::from_mut(&mut message.job), &self.clock)?;
        self.router.publish_message(message).await
    }

    pub(super) async fn publish_many(&self, mut messages: PublishMany) -> Result<PublishedMany, ApiError> {
        accept_jobs(&mut messages.jobs, &self.clock)
            .map_err(|error| ApiError { message: error.message.replace("jobs", "messages"), ..error })?;
        self.router.publish_many(messages).await
    }

    pub(super) async fn put_exchange(
        &self,
        caller: &Caller,
        name: String,
        kind: ExchangeKind,
    ) -> Result<Done, ApiError> {
        self.change_routing(caller, Change::DeclareExchange(name, ExchangeRecord::durable(kind))).await
    }

    pub(super) async fn delete_exchange(&self, caller: &Caller, name: String) -> Result<Done, ApiError> {
        self.change_routing(caller, Change::DeleteExchange { name, if_unused: false, must_exist: true }).await
    }

    pub(super) async fn delete_queue(
        &self,
        caller: &Caller,
        queue: QueueName,
        if_empty: bool,
        running: bool,
    ) -> Result<Done, ApiError> {
        // `ListQueues` omits a queue that has never been used. For consistency, deleting such a queue fails
        // with `NotFound`.
        let is_empty = self.queue(&queue)?.is_vacant() && !self.router.is_declared(&queue);
        if is_empty && !self.served().await.contains_key(&queue) {
            return Err(no_queue(&queue));
        }
        let conditions =
            DeleteConditions { if_empty, if_none_running: !running, ..DeleteConditions::default() };
        let done = self.change_routing(caller, Change::DeleteQueue(queue.clone(), conditions)).await?;
        forget_runs(self, |run| run.job.is_some() && run.queues.contains(&queue)).await.map(|()| done)
    }

    /// Executes the declarations of an import, or only reports what they would do.
    pub(super) async fn declare(
        &self,
        caller: &Caller,
        objects: &[Declaration],
        dry_run: bool,
    ) -> Result<Vec<Declared>, ApiError> {
        if objects.len() > DECLARATIONS_MAX {
            let text = format!("a request may have at most {DECLARATIONS_MAX} declarations");
            return Err(ApiError::new(ErrorCode::TooLarge, text));
        }
        if dry_run {
            let (topology, limits) = (self.router.with_table(Topology::clone), self.router.limits());
            let mut contents = BTreeMap::new();
            for name in import::queues_of(&topology, objects) {
                let mut found =
                    import::Contents { lag: self.router.lag_of(&name), ..import::Contents::default() };
                if let Some(queue) = self.registry.find(&name).filter(|queue| !queue.is_vacant()) {
                    found.waiting = queue.read(|it, _| it.length_view().waiting()).await?;
                    (found.jobs, found.is_stored) = (queue.facts().await?.jobs, true);
                }
                contents.insert(name, found);
            }
            let contents = |name: &QueueName| contents.get(name).copied();
            return Ok(import::rehearse(topology, limits, caller, objects, contents));
        }
        let mut outcomes = Vec::new();
        for object in objects {
            // The objects that the policies affect are changed before the policies are stored, so that
            // repeating an interrupted request completes it.
            let table = matches!(object, Declaration::Policies { .. }) && !caller.grant.is_limited();
            let table = table.then(|| self.router.with_table(Topology::clone));
            for affected in table.iter().flat_map(|table| affected_by(table, object)) {
                // A refusal is ignored here. The dry run reports the objects that cannot adopt the policies.
                declare_one(&self.router, caller, &affected).await?;
            }
            outcomes.push(declare_one(&self.router, caller, object).await?);
        }
        Ok(outcomes)
    }

    /// Applies a change to the routing table. The router itself checks the permissions that depend on the
    /// state of the queue, so this function logs the router's denials and audits the operations that it
    /// reports.
    pub(super) async fn change_routing(&self, caller: &Caller, change: Change) -> Result<Done, ApiError> {
        let queue = change.queue().cloned();
        let lag = queue.as_ref().map_or(0, |queue| self.router.lag_of(queue));
        let changed = self.router.change(caller, None, change).await.inspect_err(|error| {
            if let RoutingError::Denied { operation, on, .. } = error {
                refused(&self.access, caller, *operation, on, &error.clone().into());
            }
        })?;
        if let Some((operation, name)) = changed.audit.zip(queue)
            && let Some(target) = self.router.with_table(|table| audit_target(table, operation, &name, lag))
        {
            self.audit.record_change(caller, operation, target).await;
        }
        Ok(Done { count: changed.count })
    }
}

/// Lists the hops of a message with this routing key.
pub(super) fn route(
    router: &Router,
    grant: &Grant,
    exchange: Option<String>,
    routing_key: &str,
) -> Result<Vec<BindingView>, ApiError> {
    let exchange = exchange.as_deref().unwrap_or(TOPIC_EXCHANGE);
    let mut bindings = router.with_table(|table| table.explain_route(grant, exchange, routing_key))?;
    bindings.retain(|it| it.queue.clone().is_none_or(|name| !router.targets_named(vec![name]).is_empty()));
    Ok(bindings)
}

async fn declare_one(router: &Router, caller: &Caller, object: &Declaration) -> Result<Declared, ApiError> {
    let changed = match router.with_table(|table| import::change_of(table, object)) {
        Ok(change) => router.change(caller, None, change).await,
        Err(why) => Err(ApiError::new(ErrorCode::Invalid, why).into()),
    };
    Ok(match changed {
        Ok(changed) => changed.effect,
        // A failure of the server says nothing about this object, and the client can repeat the
        // request.
        Err(RoutingError::Failed(error))
            if !matches!(error.code, ErrorCode::Invalid | ErrorCode::TooLarge) =>
        {
            return Err(error);
        }
        Err(error) => Declared::Refused(error.to_string()),
    })
}

/// Describes a queue or stream after a change, for the audit log. `lag` is that of the queue before it.
fn audit_target(table: &Topology, operation: Operation, name: &QueueName, lag: u64) -> Option<String> {
    Some(match operation {
        Operation::RestrictQueue => format!("queue {name}"),
        Operation::LimitStream => {
            let expiry = table.options(name).consumer_expiry_ms.map(duration_text);
            let limits = table.stream(name)?.limits;
            format!("stream {name}: {limits}, consumer expiry {}", expiry.as_deref().unwrap_or("none"))
        }
        Operation::PutStream | Operation::UnbindQueue => {
            let source = |binding: &Arc<Binding>| match binding.exchange.as_str() {
                TOPIC_EXCHANGE => binding.routing_key.clone(),
                exchange => format!("{exchange}:{}", binding.routing_key),
            };
            let sources: Vec<_> = table.bindings_to(Destination::Queue(name.clone())).map(source).collect();
            let noun = if operation == Operation::PutStream { "stream" } else { "queue" };
            let sources = if sources.is_empty() { "none".to_owned() } else { sources.join(" ") };
            format!("{noun} {name}: topics {sources:.500}")
        }
        Operation::SubscribeToStream => match table.feed(name) {
            Some(Feed { start, topics, filter, .. }) => {
                let filter =
                    Some(filter.text()).filter(|it| !it.is_empty()).map(|it| format!(" if {it:.500}"));
                format!(
                    "queue {name}: from offset {start}, topics {:.500}{}",
                    topics.join(" "),
                    filter.unwrap_or_default()
                )
            }
            None => format!("queue {name}: unsubscribed with a lag of {lag}"),
        },
        _ => return None,
    })
}
