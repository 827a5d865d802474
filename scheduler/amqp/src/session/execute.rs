//! Executes the AMQP methods that a client sends on a channel.

use bytes::BytesMut;
use windlass_broker::definitions::arguments::{
    CONSUMER_TIMEOUT, EXCHANGE_ARGUMENTS, ExchangeFlags, QUEUE_ARGUMENTS, QueueFlags, STREAM_ARGUMENTS,
    binding, consumer_timeout_ms, exchange_record,
};
use windlass_broker::definitions::import::{apply_policy, queue_change, table};
use windlass_broker::definitions::policies::encode;
use windlass_broker::message::Message;
use windlass_core::access::Operation;
use windlass_core::id::QueueName;
use windlass_core::requests::Declared;
use windlass_core::routing::{Binding, Change, DeleteConditions, Destination, RoutingError, Topology};

use super::AmqpSession;
use super::channel::Arriving;
use super::consuming::consume::{Consume, ready};
use super::consuming::settle::{Settlement, Tags};
use super::rights::queue_name;
use crate::error::{AmqpError, ReplyCode};
use crate::reply_addresses::REPLY_TO;
use crate::wire::method::Method;
use crate::wire::{FieldTable, FieldTableBuilder};

/// The prefix of server-generated queue names.
const GENERATED: &str = "amq.gen-";

impl AmqpSession {
    /// Executes a method on an open channel.
    pub(crate) async fn execute(&mut self, number: u16, method: Method) -> Result<(), AmqpError> {
        let answer = match method {
            Method::Publish { exchange, routing_key, mandatory, immediate, .. } => {
                if immediate {
                    return Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, "immediate=true"));
                }
                let message = Message { exchange, routing_key, mandatory, ..Message::default() };
                let arriving = Arriving { message, bytes: None, body: BytesMut::new(), counted: None };
                self.channel(number)?.arriving = Some(arriving);
                return Ok(());
            }
            Method::Ack { delivery, multiple } => {
                return self.settle(number, Tags::new(delivery, multiple), Settlement::Acknowledged);
            }
            Method::Nack { delivery, multiple, requeue } => {
                let how = if requeue { Settlement::Returned } else { Settlement::Rejected };
                return self.settle(number, Tags::new(delivery, multiple), how);
            }
            Method::Reject { delivery, requeue } => {
                let how = if requeue { Settlement::Requeued } else { Settlement::Rejected };
                return self.settle(number, Tags::One(delivery), how);
            }
            Method::Recover { requeue } | Method::RecoverAsync { requeue } if !requeue => {
                return Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, "requeue=false"));
            }
            Method::Recover { .. } => {
                self.recover(number)?;
                Some(Method::RecoverOk {})
            }
            Method::RecoverAsync { .. } => return self.recover(number),
            Method::Qos { prefetch_bytes, prefetch, is_global } => {
                self.set_prefetch(number, prefetch_bytes, prefetch, is_global)?;
                Some(Method::QosOk {})
            }
            Method::ConfirmSelect { no_wait } => {
                self.select_confirms(number)?;
                (!no_wait).then_some(Method::ConfirmSelectOk {})
            }
            Method::TxSelect {} => Some(self.select_transactions(number)?),
            Method::TxCommit {} => return self.commit(number).await,
            Method::TxRollback {} => Some(self.roll_back(number)?),
            Method::ChannelFlow { active: true } => Some(Method::ChannelFlowOk { active: true }),
            // These methods are the client's replies to the server, so the server sends no response.
            Method::CancelOk { .. } | Method::ChannelFlowOk { .. } => return Ok(()),
            Method::ChannelFlow { .. } => {
                return Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, "active=false"));
            }
            Method::Consume { queue, tag, no_local, no_ack, exclusive, no_wait, arguments, .. } => {
                let request = Consume { queue, tag, no_local, no_ack, exclusive, no_wait, arguments };
                return self.consume(number, request).await;
            }
            Method::Cancel { tag, no_wait } => {
                self.cancel(number, &tag).await?;
                (!no_wait).then_some(Method::CancelOk { tag })
            }
            Method::Get { queue, no_ack, .. } => return self.get(number, &queue, no_ack).await,
            method => self.change_topology(number, method).await?,
        };
        if let Some(answer) = answer {
            answer.put(&mut self.out, number);
        }
        Ok(())
    }

    /// Handles the methods that declare, purge or delete exchanges and queues.
    async fn change_topology(&mut self, number: u16, method: Method) -> Result<Option<Method>, AmqpError> {
        Ok(match method {
            Method::ExchangeDeclare {
                exchange,
                kind,
                passive,
                durable,
                auto_delete,
                internal,
                no_wait,
                arguments,
                ..
            } => {
                if passive {
                    self.find_exchange(&exchange).map_err(|error| self.refusal(error))?;
                } else {
                    let flags = ExchangeFlags { durable, auto_delete, internal };
                    let mut record = exchange_record(&kind, flags, &arguments).map_err(AmqpError::invalid)?;
                    if let Some(policies) = self.state.policies() {
                        apply_policy(&mut record, &encode(&policies.for_exchange(&exchange)));
                    }
                    self.change(Change::DeclareExchange(exchange, record), String::new).await?;
                    self.note_ignored(&arguments, &EXCHANGE_ARGUMENTS);
                }
                (!no_wait).then_some(Method::ExchangeDeclareOk {})
            }
            Method::ExchangeDelete { exchange, if_unused, no_wait, .. } => {
                let change = Change::DeleteExchange { name: exchange.clone(), if_unused, must_exist: false };
                self.change(change, || format!("exchange {exchange}")).await?;
                (!no_wait).then_some(Method::ExchangeDeleteOk {})
            }
            Method::QueueDeclare { .. } => self.declare(number, method).await?,
            Method::QueuePurge { queue, no_wait, .. } => {
                self.begin_purge(number, &queue, no_wait)?;
                None
            }
            Method::QueueDelete { queue, if_unused, if_empty, no_wait, .. } => {
                let name = self.resolve_name(number, &queue)?;
                let conditions =
                    DeleteConditions { if_unused, if_none_ready: if_empty, ..DeleteConditions::default() };
                let deleted = self
                    .change(Change::DeleteQueue(name.clone(), conditions), || format!("queue {name}"))
                    .await?;
                let messages = u32::try_from(deleted.ready).unwrap_or(u32::MAX);
                (!no_wait).then_some(Method::QueueDeleteOk { messages })
            }
            method => return self.change_bindings(number, method).await,
        })
    }

    /// Handles the methods that add or remove bindings.
    async fn change_bindings(&mut self, number: u16, method: Method) -> Result<Option<Method>, AmqpError> {
        Ok(match method {
            Method::QueueBind { queue, exchange, routing_key, no_wait, arguments, .. } => {
                let binding = self.queue_binding(number, &queue, &exchange, &routing_key, &arguments)?;
                self.change_binding(Change::Bind, binding).await?;
                (!no_wait).then_some(Method::QueueBindOk {})
            }
            Method::QueueUnbind { queue, exchange, routing_key, arguments, .. } => {
                let binding = self.queue_binding(number, &queue, &exchange, &routing_key, &arguments)?;
                self.change_binding(Change::Unbind, binding).await?;
                Some(Method::QueueUnbindOk {})
            }
            Method::ExchangeBind { destination, source, routing_key, no_wait, arguments, .. } => {
                let binding =
                    self.binding(Destination::Exchange(destination), &source, &routing_key, &arguments)?;
                self.change_binding(Change::Bind, binding).await?;
                (!no_wait).then_some(Method::ExchangeBindOk {})
            }
            Method::ExchangeUnbind { destination, source, routing_key, no_wait, arguments, .. } => {
                let binding =
                    self.binding(Destination::Exchange(destination), &source, &routing_key, &arguments)?;
                self.change_binding(Change::Unbind, binding).await?;
                (!no_wait).then_some(Method::ExchangeUnbindOk {})
            }
            _ => {
                let text = "a client must not send this method; only the server may send it";
                return Err(AmqpError::connection(ReplyCode::COMMAND_INVALID, text));
            }
        })
    }

    /// Adds or removes a binding, and names it if the change is audited.
    async fn change_binding(&self, change: fn(Binding) -> Change, binding: Binding) -> Result<(), AmqpError> {
        let target = || {
            let to = match &binding.to {
                Destination::Queue(name) if self.state.router().stream_bounds(name).is_some() => {
                    format!("stream {name}")
                }
                Destination::Queue(name) => format!("queue {name}"),
                Destination::Exchange(name) => format!("exchange {name}"),
            };
            format!("exchange {}, {to}, routing key {}", binding.exchange, binding.routing_key)
        };
        self.change(change(binding.clone()), target).await.map(drop)
    }

    async fn declare(&mut self, number: u16, method: Method) -> Result<Option<Method>, AmqpError> {
        let Method::QueueDeclare {
            queue: name,
            passive,
            durable,
            exclusive,
            auto_delete,
            no_wait,
            arguments,
            ..
        } = method
        else {
            return Ok(None);
        };
        if name.starts_with(REPLY_TO) {
            // Clients declare this name to check whether direct reply-to is supported, or whether a requester
            // is still waiting.
            if name != REPLY_TO && !self.state.inner.reply_addresses.has(&name) {
                return Err(AmqpError::channel(
                    ReplyCode::NOT_FOUND,
                    format!("no queue '{name}' in vhost '/'"),
                ));
            }
            return Ok((!no_wait).then_some(Method::QueueDeclareOk {
                queue: name,
                messages: 0,
                consumers: 1,
            }));
        }
        let is_generated = name.is_empty() && !passive;
        let name =
            if is_generated { format!("{GENERATED}{:032x}", self.state.parts().rng.u128()) } else { name };
        if !passive {
            let (name, flags) = (queue_name(&name)?, QueueFlags { durable, exclusive, auto_delete });
            let target = format!("queue {name}");
            let change = self
                .declaration(name.clone(), flags, is_generated, &arguments)
                .map_err(AmqpError::invalid)?;
            let is_stream = matches!(change, Change::DeclareStream { .. });
            let known = if is_stream { &STREAM_ARGUMENTS[..] } else { &QUEUE_ARGUMENTS[..] };
            let wanted =
                if let Change::DeclareQueueWith(it) = &change { Some(it.settings.clone()) } else { None };
            let lacks_policy = |table: &Topology| {
                table.queue(&name).zip(wanted.as_ref()).is_some_and(|(queue, it)| queue.settings != *it)
            };
            if self.change(change, || target).await?.effect == Declared::Created
                && self.state.router().with_table(lacks_policy)
            {
                tracing::warn!(
                    queue = %name,
                    "the limits of the policy were not applied, because they could remove jobs of this existing \
                     queue; to apply them, import a file that lists the queue"
                );
            }
            self.note_ignored(&arguments, known);
        }
        self.declared(number, &name, no_wait).await
    }

    /// Returns the change for a `queue.declare`. Only a queue or stream that is new gets its policy here.
    fn declaration(
        &self,
        name: QueueName,
        flags: QueueFlags,
        is_generated: bool,
        arguments: &FieldTable,
    ) -> Result<Change, String> {
        let (is_new, is_quorum) = self.state.router().with_table(|table| {
            let known = table.queue(&name).filter(|queue| !queue.is_implicit);
            (
                table.stream(&name).is_none() && known.is_none(),
                known.is_some_and(|it| it.settings.is_quorum()),
            )
        });
        let mut change = if let Some(policies) = self.state.policies() {
            let mut default = FieldTableBuilder::default();
            if policies.defaults_to_quorum(flags)
                && arguments.get("x-queue-type").is_none()
                && (is_new || is_quorum)
            {
                default = default.text("x-queue-type", "quorum");
            }
            let default = default.build();
            let typed = table(&[&default.0, &arguments.0]);
            // The arguments of an existing queue also need the policy, which can complete them.
            let policy = table(&[&default.0, &policies.for_declaration(name.as_str(), &typed).0]);
            queue_change(name, flags, if is_new { arguments } else { &typed }, &policy)?
        } else {
            queue_change(name, flags, arguments, &FieldTable::default())?
        };
        match &mut change {
            Change::DeclareStream { imported, .. } if !is_new => *imported = None,
            Change::DeclareQueueWith(wanted) => wanted.is_generated = is_generated,
            _ => {}
        }
        Ok(change)
    }

    /// Makes a queue or stream the last declared one of the channel, and returns the reply to
    /// `queue.declare`.
    async fn declared(
        &mut self,
        number: u16,
        name: &str,
        no_wait: bool,
    ) -> Result<Option<Method>, AmqpError> {
        let (name, messages) = if let Some(stream) = self.named_stream(number, name)? {
            let messages = self.state.router().stream_bounds(&stream).unwrap_or_default().messages();
            (stream, u32::try_from(messages).unwrap_or(u32::MAX))
        } else {
            let queue = self.named_queue(number, name)?;
            // Autoscalers read this number, so it includes what waits for the queue in a stream.
            let lag = u32::try_from(self.state.router().lag_of(queue.name())).unwrap_or(u32::MAX);
            (queue.name().clone(), if no_wait { 0 } else { ready(&queue).await?.saturating_add(lag) })
        };
        let (queue, consumers) = (name.as_str().to_owned(), self.state.router().consumers(&name));
        self.channel(number)?.last_queue.clone_from(&queue);
        Ok((!no_wait).then_some(Method::QueueDeclareOk { queue, messages, consumers }))
    }

    /// Handles a passive `exchange.declare`, which only checks that the exchange exists.
    fn find_exchange(&self, name: &str) -> Result<(), RoutingError> {
        self.requester().check_exchange(Operation::PutExchange, name)?;
        if name.is_empty() {
            return Err(RoutingError::DefaultExchange);
        }
        self.state.router().with_table(|table| table.exchange(name).map(drop))
    }

    pub(crate) fn note_ignored(&self, arguments: &FieldTable, known: &[&str]) {
        let is_unusable = |name: &str| name == CONSUMER_TIMEOUT && consumer_timeout_ms(arguments).is_none();
        for (name, _) in arguments.pairs().filter(|(name, _)| !known.contains(name) || is_unusable(name)) {
            self.state.log_ignored_once(name);
        }
    }

    fn queue_binding(
        &mut self,
        number: u16,
        queue: &str,
        exchange: &str,
        routing_key: &str,
        arguments: &FieldTable,
    ) -> Result<Binding, AmqpError> {
        let name = self.resolve_name(number, queue)?;
        // If the queue name and the routing key are both empty, AMQP uses the last declared queue for both.
        let routing_key =
            if queue.is_empty() && routing_key.is_empty() { name.as_str() } else { routing_key };
        self.binding(Destination::Queue(name.clone()), exchange, routing_key, arguments)
    }

    fn binding(
        &self,
        to: Destination,
        exchange: &str,
        routing_key: &str,
        arguments: &FieldTable,
    ) -> Result<Binding, AmqpError> {
        self.state
            .router()
            .with_table(|table| binding(table, to, exchange, routing_key, arguments))
            .map_err(AmqpError::invalid)
    }
}
