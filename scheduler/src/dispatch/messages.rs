//! Requests about messages, exchanges and bindings, and the deletion of queues.

use windlass_core::access::{Caller, Operation};
use windlass_core::requests::{ApiError, Publish, Request, Response, TOPIC_EXCHANGE};
use windlass_core::routing::{Change, DeleteConditions, ExchangeRecord, RoutingError};

use super::authorization::refused;
use super::{DispatcherParts, accept_jobs, odd};
use crate::queue::no_queue;

impl DispatcherParts {
    pub(super) async fn publish(&self, mut message: Publish) -> Result<Response, ApiError> {
        accept_jobs(std::slice::from_mut(&mut message.job), &self.clock)?;
        self.router.publish_message(message).await.map(Response::Published)
    }

    pub(super) async fn exchanges(&self, caller: &Caller, request: Request) -> Result<Response, ApiError> {
        let (router, grant) = (&self.router, &caller.grant);
        let change = match request {
            Request::ListExchanges => {
                return Ok(Response::Exchanges(router.with_table(|table| table.list_exchanges(grant))));
            }
            Request::RouteMessage { exchange, routing_key } => {
                let exchange = exchange.as_deref().unwrap_or(TOPIC_EXCHANGE);
                let bindings =
                    router.with_table(|table| table.explain_route(grant, exchange, &routing_key))?;
                return Ok(Response::Bindings(bindings));
            }
            Request::GetQueueRouting { queue } => {
                let view = router.with_table(|table| table.describe_queue(grant, &queue));
                return Ok(Response::QueueRouting(Box::new(view)));
            }
            Request::DeleteQueue { queue, if_empty, running } => {
                // A queue that lists omit does not exist for requests either.
                let is_empty = self.queue(&queue)?.is_vacant() && !router.is_declared(&queue);
                if is_empty && !self.served().await.contains_key(&queue) {
                    return Err(no_queue(&queue));
                }
                let conditions =
                    DeleteConditions { if_empty, if_none_running: !running, ..DeleteConditions::default() };
                Change::DeleteQueue(queue, conditions)
            }
            Request::Subscribe(wanted) => Change::Subscribe(wanted),
            Request::BindQueue(binding) => Change::BindQueue(binding),
            Request::UnbindQueue(binding) => Change::UnbindQueue(binding),
            Request::PutExchange { exchange, kind } => {
                Change::DeclareExchange(exchange, ExchangeRecord::durable(kind))
            }
            Request::DeleteExchange { exchange } => {
                Change::DeleteExchange { name: exchange, if_unused: false, must_exist: true }
            }
            _ => return Err(odd()),
        };
        self.change_topology(caller, change).await.map(|count| Response::Done { count })
    }

    /// The dispatcher logs and audits by the kind of request. This adds what depends on the state of the queue.
    async fn change_topology(&self, caller: &Caller, change: Change) -> Result<u64, ApiError> {
        let queue = change.queue().cloned();
        let changed = self.router.change(caller, None, change).await.inspect_err(|error| {
            if let RoutingError::Denied { operation, on, .. } = error {
                refused(&self.access, caller, *operation, on, &error.clone().into());
            }
        })?;
        if let (Some(operation @ Operation::RestrictQueue), Some(queue)) = (changed.audit, queue) {
            self.audit.note(caller, operation, format!("queue {queue}"), Ok(1)).await;
        }
        Ok(changed.count)
    }
}
