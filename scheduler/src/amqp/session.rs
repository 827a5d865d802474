//! A connection that is open: what follows from each frame, from deliveries for its consumers, and from publishes
//! that were stored. Everything to be sent is appended to `out`.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio_util::sync::CancellationToken;
use windlass_core::access::Caller;
use windlass_core::limits;

use super::channel::Channel;
use super::consume::Consumer;
use super::direct_reply::ReplyTo;
use super::error::{AmqpError, ReplyCode};
use super::events::SessionEvents;
use super::frame::{
    BODY, Frame, HEADER, HEARTBEAT, METHOD, announced_size, is_publish, looks_into_queue, read_header,
};
use super::greeting::{Greeted, identify};
use super::method::Method;
use super::publish::Publishes;
use super::purge::Purge;
use super::reservations::Reservations;
use super::service::AmqpParts;
use super::settle::{EndedDeliveries, Unacked};
use super::state::AmqpState;
use super::transaction::Commit;
use super::{CHANNELS_MAX, OUT_BYTES_HIGH};
use crate::access::{Access, Audit};
use crate::dropped::DropReason;
use crate::queue::consumers::{ClientInfo, ConsumerId, QueueOps};

/// An open connection.
pub(super) struct AmqpSession {
    pub(super) state: AmqpState,
    pub(super) audit: Audit,
    pub(super) access: Access,
    pub(super) caller: Arc<Caller>,
    /// The address of the client.
    from: String,
    /// Resolves when the caller may no longer be connected.
    pub(super) revoked: Pin<Box<dyn Future<Output = ()>>>,
    pub(super) connection: u32,
    /// Cancelled when a queue could not tell a channel something.
    pub(super) broken: CancellationToken,
    pub(super) greeted: Greeted,
    pub(super) channels: BTreeMap<u16, Channel>,
    /// How many channels have been opened.
    opened: u64,
    pub(super) publishes: Publishes,
    pub(super) reservations: Reservations,
    pub(super) consumers: BTreeMap<ConsumerId, Consumer>,
    /// The serial number of the last consumer.
    pub(super) last_serial: u32,
    pub(super) ended: EndedDeliveries,
    /// Messages in `out` that need no acknowledgement, each with the value of `written` at which it is done.
    pub(super) unwritten: VecDeque<(u64, Unacked)>,
    /// Bytes that the socket has taken.
    pub(super) written: u64,
    /// The largest size of `out` since it was allocated.
    pub(super) buffer_peak: usize,
    /// The transaction that is being committed; nothing else is handled meanwhile.
    pub(super) commit: Option<Commit>,
    /// The same for a purge.
    pub(super) purge: Option<Purge>,
    /// Whether the client was told that its messages wait for space.
    is_blocked: bool,
    pub(super) reply_to: ReplyTo,
    /// What is to be sent.
    pub(super) out: BytesMut,
    /// The method under way, which errors name.
    pub(super) method: (u16, u16),
}

/// Whether the conversation goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Conversation {
    GoesOn,
    Ends,
}

impl AmqpSession {
    pub(super) fn new(
        parts: &AmqpParts,
        (caller, from): (Arc<Caller>, String),
        (greeted, client): (Greeted, ClientInfo),
    ) -> (AmqpSession, SessionEvents) {
        let (publishes, stored) =
            Publishes::new(parts.state.router().clone(), Arc::clone(&parts.state.inner.publish_bytes));
        let (connection, now) = (parts.state.number_connection(), parts.state.now());
        let client = ClientInfo { connected_at: now.wall, ..client };
        let delivered = parts.state.consumers().table().connect(connection, client, now.mono);
        let (reply_to, replies) = ReplyTo::new();
        let session = AmqpSession {
            state: parts.state.clone(),
            audit: parts.audit.clone(),
            access: parts.access.clone(),
            revoked: revoked(&parts.access, &caller),
            caller,
            from,
            connection,
            broken: CancellationToken::new(),
            greeted,
            channels: BTreeMap::new(),
            opened: 0,
            publishes,
            reservations: Reservations::new(
                Arc::clone(&parts.reserved_bytes),
                Arc::clone(&parts.state.inner.publish_bytes),
            ),
            consumers: BTreeMap::new(),
            last_serial: 0,
            ended: EndedDeliveries::default(),
            unwritten: VecDeque::new(),
            written: 0,
            buffer_peak: 0,
            commit: None,
            purge: None,
            is_blocked: false,
            reply_to,
            out: BytesMut::new(),
            method: (0, 0),
        };
        let events = SessionEvents {
            delivered,
            stored,
            lost_consumers: parts.state.router().lost_consumers(),
            replies,
            is_full: parts.state.inner.is_full.subscribe(),
        };
        (session, events)
    }

    /// Whether the next frame may be handled. Publishes wait for the store, and all frames while the client does not read its answers.
    pub(super) fn may_handle(&self, next: &[u8]) -> bool {
        // While the disk is full, messages wait for an unknown time, and a purge or a deletion may be what makes room.
        let overtakes = || {
            looks_into_queue(next) && self.publishes.can_be_overtaken() && !*self.state.inner.is_full.borrow()
        };
        !overtakes()
            && self.commit.is_none()
            && self.purge.is_none()
            && self.out.len() < OUT_BYTES_HIGH
            && self.has_room_for(next)
    }

    /// Whether there is room for the message that the next frame begins or announces, if any.
    fn has_room_for(&self, next: &[u8]) -> bool {
        match announced_size(next) {
            Some(size) => self.reservations.has_room(size),
            None => !is_publish(next) || self.publishes.has_room(),
        }
    }

    /// Handles a frame. An error of a channel is told here; one that is returned ends the connection.
    pub(super) async fn handle(&mut self, frame: Frame) -> Result<Conversation, AmqpError> {
        let channel = frame.channel;
        let handled = match frame.kind {
            METHOD => {
                let method = Method::read(frame.payload)?;
                self.method = method.id();
                if self.is_ignored(channel, &method) {
                    return Ok(Conversation::GoesOn);
                }
                if !matches!(method, Method::Publish { .. } | Method::Ack { .. }) {
                    // What was published and acknowledged before has happened for whatever comes now.
                    self.flush();
                }
                self.dispatch(channel, method).await
            }
            HEADER | BODY if self.channels.get(&channel).is_some_and(|channel| channel.is_closing) => {
                Ok(Conversation::GoesOn)
            }
            HEADER | BODY => self.take_content(&frame).map(|()| Conversation::GoesOn),
            HEARTBEAT if channel == 0 => Ok(Conversation::GoesOn),
            HEARTBEAT => {
                Err(AmqpError::connection(ReplyCode::UNEXPECTED_FRAME, "a heartbeat belongs to channel 0"))
            }
            kind => Err(AmqpError::connection(ReplyCode::FRAME_ERROR, format!("unknown frame type {kind}"))),
        };
        match handled {
            Err(error) if !error.ends_connection => {
                self.refuse_channel(channel, &error).await;
                Ok(Conversation::GoesOn)
            }
            handled => handled,
        }
    }

    /// Takes a content header or a part of a body.
    fn take_content(&mut self, frame: &Frame) -> Result<(), AmqpError> {
        let channel = self.channel(frame.channel)?;
        let arrived = if frame.kind == HEADER {
            let (size, properties) = read_header(&frame.payload)?;
            let is_large = size > limits::PAYLOAD_BYTES_MAX as u64;
            let too_large =
                channel.arriving.as_ref().filter(|_| is_large).map(|arriving| arriving.message.clone());
            let arrived = channel.header(size, properties);
            if let (Some(message), Err(error)) = (too_large, &arrived) {
                self.count_dropped(DropReason::TooLarge, &message, &error.text);
            }
            let arrived = arrived?;
            self.reservations.reserve(frame.channel, size);
            arrived
        } else {
            channel.body(&frame.payload)?
        };
        let Some(arrived) = arrived else { return Ok(()) };
        let published = self.publish(frame.channel, arrived);
        self.reservations.release(frame.channel);
        published
    }

    /// After an error only its answer counts. An acknowledgement on a closed channel is no error either: in clients with several
    /// threads it can fall behind the close, which has given its message back.
    fn is_ignored(&self, channel: u16, method: &Method) -> bool {
        let Some(open) = self.channels.get(&channel) else {
            return channel != 0
                && matches!(method, Method::Ack { .. } | Method::Nack { .. } | Method::Reject { .. });
        };
        open.is_closing && !matches!(method, Method::ChannelClose { .. } | Method::ChannelCloseOk {})
    }

    async fn dispatch(&mut self, number: u16, method: Method) -> Result<Conversation, AmqpError> {
        match method {
            Method::Close { .. } => {
                self.end().await;
                Method::CloseOk {}.put(&mut self.out, 0);
                return Ok(Conversation::Ends);
            }
            Method::CloseOk {} => return Ok(Conversation::Ends),
            Method::ChannelOpen { .. } => self.open_channel(number)?,
            Method::ChannelClose { .. } => {
                self.close_channel(number).await;
                Method::ChannelCloseOk {}.put(&mut self.out, number);
            }
            Method::ChannelCloseOk {} => self.close_channel(number).await,
            Method::UpdateSecret { secret, .. } => self.update_secret(&secret)?,
            // A client that cannot take deliveries for a while: its socket says the same.
            Method::Blocked { .. } | Method::Unblocked {} => {}
            method => {
                self.channel(number)?;
                self.carry_out(number, method).await?;
            }
        }
        Ok(Conversation::GoesOn)
    }

    fn open_channel(&mut self, number: u16) -> Result<(), AmqpError> {
        if number == 0 || self.channels.contains_key(&number) {
            let text = format!("channel {number} is open already");
            return Err(AmqpError::connection(ReplyCode::CHANNEL_ERROR, text));
        }
        if self.channels.len() >= usize::from(CHANNELS_MAX) {
            let text = format!("a connection has at most {CHANNELS_MAX} channels");
            return Err(AmqpError::connection(ReplyCode::NOT_ALLOWED, text));
        }
        self.opened += 1;
        self.channels.insert(number, Channel { opened: self.opened, ..Channel::default() });
        Method::ChannelOpenOk { reserved: Bytes::new() }.put(&mut self.out, number);
        Ok(())
    }

    pub(super) fn channel(&mut self, number: u16) -> Result<&mut Channel, AmqpError> {
        self.channels.get_mut(&number).ok_or_else(|| not_open(number))
    }

    /// Closes a channel with an error.
    pub(super) async fn refuse_channel(&mut self, number: u16, error: &AmqpError) {
        // What was published and acknowledged before counts all the same.
        self.flush();
        self.close_channel(number).await;
        let (class, method) = self.method;
        let close = Method::ChannelClose { code: error.code.0, text: error.reply_text(), class, method };
        close.put(&mut self.out, number);
        self.channels.insert(number, Channel { is_closing: true, ..Channel::default() });
    }

    /// Ends a channel: its messages go back, and its consumers are gone.
    async fn close_channel(&mut self, number: u16) {
        if let Some(channel) = self.channels.remove(&number) {
            self.close_channels(vec![channel]).await;
        }
    }

    async fn close_channels(&mut self, mut channels: Vec<Channel>) {
        self.return_messages(&mut channels);
        let ids = channels.into_iter().flat_map(|channel| channel.consumers.into_values());
        let consumers: Vec<Consumer> = ids.filter_map(|id| self.consumers.remove(&id)).collect();
        for consumer in &consumers {
            self.forget_consumer(consumer).await;
        }
    }

    /// Ends everything that belongs to the connection.
    pub(super) async fn end(&mut self) {
        self.flush();
        // All at once, or the messages of one channel would go to the next one.
        let channels = std::mem::take(&mut self.channels).into_values().collect();
        self.close_channels(channels).await;
        let router = self.state.router();
        router.delete_orphans(router.queues_of(self.connection)).await;
    }

    /// Whether the connection must wake up without an event: a publish waits for room, or a reservation may expire.
    pub(super) fn must_retry(&self, next: &[u8]) -> bool {
        !self.has_room_for(next) || !self.reservations.is_empty()
    }

    /// Hands over what was acknowledged and published, since nothing more has come.
    pub(super) fn flush(&mut self) {
        self.report_ended();
        self.publishes.flush();
    }

    /// Tells a client that publishes when its messages begin to wait for space, and when they no longer do.
    pub(super) fn say_if_blocked(&mut self) {
        let is_full = *self.state.inner.is_full.borrow();
        if !self.greeted.hears_blocks || self.is_blocked == is_full || !self.publishes.were_any() {
            return;
        }
        self.is_blocked = is_full;
        let reason = || "the disk is full: messages wait until there is space".to_owned();
        let method = if is_full { Method::Blocked { reason: reason() } } else { Method::Unblocked {} };
        method.put(&mut self.out, 0);
    }

    /// The client has another password from now on.
    fn update_secret(&mut self, secret: &[u8]) -> Result<(), AmqpError> {
        self.caller = identify(&self.access, secret, &self.from)?;
        self.revoked = revoked(&self.access, &self.caller);
        Method::UpdateSecretOk {}.put(&mut self.out, 0);
        Ok(())
    }
}

pub(super) fn not_open(channel: u16) -> AmqpError {
    AmqpError::connection(ReplyCode::CHANNEL_ERROR, format!("channel {channel} is not open"))
}

/// Resolves when the caller may no longer be connected.
fn revoked(access: &Access, caller: &Arc<Caller>) -> Pin<Box<dyn Future<Output = ()>>> {
    let (access, caller) = (access.clone(), Arc::clone(caller));
    Box::pin(async move { access.leave(&caller).await })
}

impl Drop for AmqpSession {
    /// Also returns the messages of a connection that has ended by a panic.
    fn drop(&mut self) {
        let mut ops = QueueOps::default();
        self.state.consumers().table().disconnect(self.connection, &mut ops);
        ops.send();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use windlass_core::id::QueueName;
    use windlass_core::job::{JobSpec, Payload};
    use windlass_core::store::memory::MemoryStore;

    use super::*;
    use crate::access::ConfiguredTokens;
    use crate::amqp::AmqpStateParts;
    use crate::amqp::consume::Consume;
    use crate::clock::Clock;
    use crate::listener::ShutdownPhases;
    use crate::rng::Rng;
    use crate::routing::{QueueSettings, Router};
    use crate::store::writer::StoreWriter;

    /// A connection to a server without tokens.
    async fn session(router: &Router) -> (AmqpSession, SessionEvents) {
        let (clock, chance, router) = (Clock::system(), Rng::system(), router.clone());
        let writer = StoreWriter::start(Arc::new(MemoryStore::new())).unwrap();
        let tokens = ConfiguredTokens::default();
        let access = Access::recover(writer.clone(), clock.clone(), chance.clone(), tokens).unwrap();
        let audit = Audit::recover(writer, clock.clone()).unwrap();
        let parts = AmqpStateParts { router, clock, chance, lease_ms: 8_000, connections_max: 1 };
        let state = AmqpState::recover(parts).await.unwrap();
        let parts = AmqpParts::new(state, (access, audit), ShutdownPhases::default());
        let greeted = Greeted {
            user: String::new(),
            frame_bytes_max: 4_096,
            heartbeat_s: 0,
            shares_prefetch: false,
            hears_cancels: false,
            hears_blocks: false,
        };
        AmqpSession::new(
            &parts,
            (Arc::new(Caller::process()), String::new()),
            (greeted, ClientInfo::default()),
        )
    }

    /// Its queues may still be answering the first one.
    #[test]
    fn a_channel_with_the_number_of_a_closed_one_gets_its_messages() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            let (mut session, mut events) = session(&router).await;
            let name: QueueName = "a".parse().unwrap();
            router.declare_queue(&name, QueueSettings::default(), session.connection).await.unwrap();
            for _ in 0..2 {
                session.close_channel(1).await;
                session.open_channel(1).unwrap();
                let request = Consume { queue: name.as_str().to_owned(), no_ack: true, ..Consume::default() };
                session.consume(1, request).unwrap();
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            let jobs = vec![JobSpec::new("a", Payload::json("1"))];
            router.registry().enqueue(&name, jobs, Vec::new()).await.unwrap();
            session.out.clear();
            let delivered = async {
                while session.out.is_empty() {
                    let event = events.next(true).await;
                    session.hear(event).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(10), delivered).await.expect("a delivery");
        });
    }

    #[test]
    fn an_acknowledgement_behind_the_close_of_its_channel_keeps_the_connection() {
        actix_rt::System::new().block_on(async {
            let (mut session, _events) = session(&Router::in_memory().await).await;
            session.open_channel(1).unwrap();
            session.close_channel(1).await;
            for (method, is_error) in [
                (Method::Ack { delivery: 1, multiple: false }, false),
                (Method::Nack { delivery: 2, multiple: false, requeue: true }, false),
                (Method::Reject { delivery: 3, requeue: true }, false),
                (Method::TxSelect {}, true),
            ] {
                let mut bytes = BytesMut::new();
                method.put(&mut bytes, 1);
                let frame = crate::amqp::frame::next_frame(&mut bytes, 4_096).unwrap().unwrap();
                assert_eq!(session.handle(frame).await.is_err(), is_error);
            }
        });
    }
}
