//! What each method of a channel does.

use bytes::BytesMut;
use windlass_core::access::Operation;
use windlass_core::id::QueueName;
use windlass_core::requests::EVENTS_EXCHANGE;

use super::channel::Arriving;
use super::consume::Consume;
use super::declare::{exchange_kind, header_rule, queue_name, ready, refused, settings_of};
use super::direct_reply::REPLY_TO;
use super::error::{AmqpError, ReplyCode};
use super::field_table::FieldTable;
use super::message::Message;
use super::method::Method;
use super::session::AmqpSession;
use super::settle::Settlement;
use crate::routing::{Binding, Destination, ExchangeKind, ExchangeRecord, HeaderRule, MessageFilter};

/// Names that the server gives begin so.
const GENERATED: &str = "amq.gen-";

impl AmqpSession {
    /// Carries out a method of an open channel.
    pub(super) async fn carry_out(&mut self, number: u16, method: Method) -> Result<(), AmqpError> {
        let answer = match method {
            Method::Publish { exchange, routing_key, mandatory, immediate, .. } => {
                if immediate {
                    return Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, "immediate=true"));
                }
                let message = Message { exchange, routing_key, ..Message::default() };
                let arriving = Arriving { message, mandatory, bytes: None, body: BytesMut::new() };
                self.channel(number)?.arriving = Some(arriving);
                return Ok(());
            }
            Method::Ack { delivery, multiple } => {
                return self.settle(number, (delivery, multiple), Settlement::Acknowledged);
            }
            Method::Nack { delivery, multiple, requeue } => {
                return self.settle(number, (delivery, multiple), Settlement::returned(requeue));
            }
            Method::Reject { delivery, requeue } => {
                return self.settle(number, (delivery, false), Settlement::returned(requeue));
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
            Method::TxCommit {} => return self.commit(number),
            Method::TxRollback {} => Some(self.roll_back(number)?),
            Method::ChannelFlow { active: true } => Some(Method::ChannelFlowOk { active: true }),
            // Answers to what the server has sent.
            Method::CancelOk { .. } | Method::ChannelFlowOk { .. } => return Ok(()),
            Method::ChannelFlow { .. } => {
                return Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, "active=false"));
            }
            Method::Consume { queue, tag, no_local, no_ack, exclusive, no_wait, arguments, .. } => {
                return self.consume(
                    number,
                    Consume { queue, tag, no_local, no_ack, exclusive, no_wait, arguments },
                );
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

    /// Declares and deletes.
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
                self.allow(Operation::Enqueue, None)?;
                if exchange.is_empty() {
                    return Err(default_exchange());
                }
                if passive {
                    self.state.router().find_exchange(&exchange)?;
                } else {
                    let kind = exchange_kind(&kind)?;
                    let alternate = arguments.text("alternate-exchange").map(str::to_owned);
                    if let Some(alternate) = &alternate {
                        self.allow_forwarding(alternate, None)?;
                    }
                    let record = ExchangeRecord { kind, durable, auto_delete, internal, alternate };
                    self.state.router().declare_exchange(&exchange, record).await?;
                }
                (!no_wait).then_some(Method::ExchangeDeclareOk {})
            }
            Method::ExchangeDelete { exchange, if_unused, no_wait, .. } => {
                self.allow(Operation::DeleteQueue, None)?;
                self.state.router().delete_exchange(&exchange, if_unused).await?;
                (!no_wait).then_some(Method::ExchangeDeleteOk {})
            }
            Method::QueueDeclare { .. } => self.declare(number, method).await?,
            Method::QueuePurge { queue, no_wait, .. } => {
                self.begin_purge(number, &queue, no_wait)?;
                None
            }
            Method::QueueDelete { queue, if_unused, if_empty, no_wait, .. } => {
                let messages = self.delete(number, &queue, (if_unused, if_empty)).await?;
                (!no_wait).then_some(Method::QueueDeleteOk { messages })
            }
            method => return self.change_bindings(number, method).await,
        })
    }

    /// Binds and unbinds.
    async fn change_bindings(&mut self, number: u16, method: Method) -> Result<Option<Method>, AmqpError> {
        Ok(match method {
            Method::QueueBind { queue, exchange, routing_key, no_wait, arguments, .. } => {
                let to = Destination::Queue(self.named_queue(number, &queue)?.name().clone());
                let binding = self.binding(to, (exchange, routing_key), &arguments)?;
                self.state.router().bind(binding).await?;
                (!no_wait).then_some(Method::QueueBindOk {})
            }
            Method::QueueUnbind { queue, exchange, routing_key, arguments, .. } => {
                let to =
                    self.named_queue(number, &queue).map(|queue| Destination::Queue(queue.name().clone()));
                self.unbind(to, (exchange, routing_key), &arguments).await?;
                Some(Method::QueueUnbindOk {})
            }
            Method::ExchangeBind { destination, source, routing_key, no_wait, arguments, .. } => {
                let to = Destination::Exchange(destination);
                let binding = self.binding(to, (source, routing_key), &arguments)?;
                self.state.router().bind(binding).await?;
                (!no_wait).then_some(Method::ExchangeBindOk {})
            }
            Method::ExchangeUnbind { destination, source, routing_key, no_wait, arguments, .. } => {
                self.unbind(Ok(Destination::Exchange(destination)), (source, routing_key), &arguments)
                    .await?;
                (!no_wait).then_some(Method::ExchangeUnbindOk {})
            }
            _ => {
                let text = "this is for clients to receive";
                return Err(AmqpError::connection(ReplyCode::COMMAND_INVALID, text));
            }
        })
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
            // Clients try by this whether the server has direct replies, and whether somebody still waits for one.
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
        let name = if name.is_empty() && !passive {
            format!("{GENERATED}{:032x}", self.state.parts().chance.u128())
        } else {
            name
        };
        let queue = if passive {
            self.named_queue(number, &name)?
        } else {
            let name = queue_name(&name)?;
            self.allow(Operation::Enqueue, Some(&name))?;
            let settings = settings_of((durable, exclusive, auto_delete), &arguments)?;
            if let Some(target) = &settings.dead_letter {
                self.allow_forwarding(&target.exchange, target.routing_key.as_deref())?;
            }
            self.state.router().declare_queue(&name, settings, self.connection).await?
        };
        let name = queue.name().to_string();
        self.channel(number)?.last_queue.clone_from(&name);
        if no_wait {
            return Ok(None);
        }
        let consumers = self.state.router().consumers(queue.name());
        Ok(Some(Method::QueueDeclareOk { queue: name, messages: ready(&queue).await?, consumers }))
    }

    fn binding(
        &self,
        to: Destination,
        (exchange, routing_key): (String, String),
        arguments: &FieldTable,
    ) -> Result<Binding, AmqpError> {
        let (queue, is_default) = match &to {
            Destination::Queue(name) => (Some(name), false),
            Destination::Exchange(name) => (None, name.is_empty()),
        };
        self.allow(Operation::Enqueue, queue)?;
        if exchange.is_empty() || is_default {
            return Err(default_exchange());
        }
        // The queue gets what others publish there.
        self.allow_forwarding(&exchange, None)?;
        if exchange == EVENTS_EXCHANGE {
            self.allow(Operation::BindEvents, queue)?;
        }
        if let Destination::Exchange(name) = &to {
            self.allow_forwarding(name, None)?;
        }
        let has_headers = self.state.router().find_exchange(&exchange)?.kind == ExchangeKind::Headers;
        let headers = if has_headers { header_rule(arguments)? } else { HeaderRule::default() };
        Ok(Binding { to, exchange, routing_key, headers, filter: MessageFilter::default() })
    }

    /// What does not exist is unbound already.
    async fn unbind(
        &self,
        to: Result<Destination, AmqpError>,
        from: (String, String),
        arguments: &FieldTable,
    ) -> Result<(), AmqpError> {
        match to.and_then(|to| self.binding(to, from, arguments)) {
            Ok(binding) => Ok(self.state.router().unbind(&binding).await?),
            Err(error) if error.code == ReplyCode::NOT_FOUND => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// A client may always delete its own exclusive queue.
    pub(super) fn may_delete(&self, queue: &QueueName, operation: Operation) -> Result<(), AmqpError> {
        let owner = self.state.router().owner_of(queue);
        if owner == Some(self.connection) { Ok(()) } else { self.allow(operation, Some(queue)) }
    }

    async fn delete(
        &mut self,
        number: u16,
        name: &str,
        (if_unused, if_empty): (bool, bool),
    ) -> Result<u32, AmqpError> {
        let queue = match self.named_queue(number, name) {
            Ok(queue) => queue,
            Err(error) if error.code == ReplyCode::NOT_FOUND => return Ok(0),
            Err(error) => return Err(error),
        };
        let name = queue.name();
        self.may_delete(name, Operation::DeleteQueue)?;
        let in_use = if_unused && self.state.router().consumers(name) > 0;
        if in_use || if_empty && ready(&queue).await? > 0 {
            let what = if in_use { "in use" } else { "not empty" };
            let text = format!("queue '{name}' in vhost '/' {what}");
            return Err(AmqpError::channel(ReplyCode::PRECONDITION_FAILED, text));
        }
        let deleted = self.state.router().delete_queue(name).await;
        let on = format!("queue {name}");
        self.audit.note(&self.caller, Operation::DeleteQueue, on, deleted.as_ref().copied()).await;
        Ok(u32::try_from(deleted.map_err(refused)?).unwrap_or(u32::MAX))
    }
}

fn default_exchange() -> AmqpError {
    AmqpError::channel(ReplyCode::ACCESS_REFUSED, "operation not permitted on the default exchange")
}
