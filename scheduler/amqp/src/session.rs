//! The state of an open AMQP connection. The session handles incoming frames, deliveries and publish results,
//! and appends its output to `out`.

pub(crate) mod celery;
mod channel;
pub(crate) mod consuming;
mod direct_reply;
pub(crate) mod events;
mod execute;
pub(crate) mod output;
pub(crate) mod publishing;
pub(crate) mod purge;
mod rights;

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;
use windlass_broker::access::{Access, Audit, ConnectionListGuard, TakesJobs};
use windlass_broker::dropped::DropReason;
use windlass_broker::queue::consumers::{ClientInfo, ConsumerId, ForwardCredit, QueueOps};
use windlass_core::access::Caller;
use windlass_core::limits;
use windlass_core::requests::ApiError;

use self::channel::Channel;
use self::consuming::consume::Consumer;
use self::consuming::hung::HungChannels;
use self::consuming::settle::{EndedDeliveries, Unacked};
use self::consuming::streams::{StreamConsumer, StreamEvent, StreamReads};
use self::events::SessionEvents;
use self::output::{LargeBody, OutputMemory};
use self::publishing::progress::HeldMessage;
use self::publishing::publish::Publishes;
use self::publishing::reservations::Reservations;
use self::publishing::transaction::Commit;
use self::purge::Purge;
use crate::error::{AmqpError, ReplyCode};
use crate::handshake::{Negotiated, login_error};
use crate::reply_addresses::{Reply, ReplyTo};
use crate::service::AmqpParts;
use crate::state::AmqpState;
use crate::wire::frame::{
    BODY, Frame, HEADER, HEARTBEAT, METHOD, announced_size, is_publish, looks_into_queue, read_header,
};
use crate::wire::method::Method;
use crate::worker::AmqpWorker;
use crate::{CHANNELS_MAX, OUT_BYTES_HIGH};

/// An open connection.
pub(super) struct AmqpSession {
    pub(super) state: AmqpState,
    pub(super) audit: Audit,
    pub(super) access: Access,
    pub(super) caller: Arc<Caller>,
    /// The address of the client.
    from: String,
    /// Resolves when the caller's token expires or is revoked.
    pub(super) revoked: Pin<Box<dyn Future<Output = ApiError>>>,
    pub(super) connection: u32,
    pub(super) worker: AmqpWorker,
    pub(super) negotiated: Negotiated,
    pub(super) channels: BTreeMap<u16, Channel>,
    /// The number of channels that have been opened on this connection, including closed ones.
    opened: u64,
    pub(super) publishes: Publishes,
    pub(super) reservations: Reservations,
    pub(super) consumers: BTreeMap<ConsumerId, Consumer>,
    pub(super) stream_consumers: BTreeMap<ConsumerId, StreamConsumer>,
    pub(super) stream_events: mpsc::Sender<StreamEvent>,
    pub(super) stream_reads: StreamReads,
    /// The serial number of the most recently started consumer.
    pub(super) last_serial: u32,
    pub(super) ended: EndedDeliveries,
    /// The number of messages in [`Channel::unacked`] of all channels.
    pub(super) unacked_count: usize,
    pub(super) hung: HungChannels,
    /// The `no_ack` messages in the output buffer. Each is paired with the value that `written` will have
    /// once the message is fully sent.
    pub(super) unwritten: VecDeque<(u64, Unacked)>,
    /// Total bytes written from the output buffer to the socket.
    pub(super) written: u64,
    /// The largest size of `out` since it was allocated.
    pub(super) buffer_peak: usize,
    /// The transaction that is being committed. No frames are handled until it finishes.
    pub(super) commit: Option<Commit>,
    /// The purge in progress. No frames are handled until it finishes.
    pub(super) purge: Option<Purge>,
    /// Whether the client was sent `connection.blocked` and has not been unblocked since.
    pub(super) is_blocked: bool,
    pub(super) held_message: Option<HeldMessage>,
    pub(super) forward_credit: ForwardCredit,
    pub(super) reply_to: ReplyTo,
    /// The direct replies that wait, each with the number of the last publish that must be confirmed first.
    /// They still count against the buffer of `reply_to`.
    pub(super) held_replies: VecDeque<(u64, Reply)>,
    /// The receiver of this connection's last direct reply, if it had many unread ones.
    pub(super) slow_caller: Option<ReplyTo>,
    /// The output buffer.
    pub(super) out: BytesMut,
    pub(super) large_body: Option<LargeBody>,
    pub(super) output_memory: OutputMemory,
    /// The class id and method id of the current method, for error replies.
    pub(super) method: (u16, u16),
    _listed: ConnectionListGuard,
}

/// Whether the connection stays open after a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    Continue,
    Close,
}

impl AmqpSession {
    pub(super) fn new(
        parts: &AmqpParts,
        caller: Arc<Caller>,
        from: String,
        negotiated: Negotiated,
        client: ClientInfo,
    ) -> (AmqpSession, SessionEvents) {
        let publish_bytes = &parts.state.inner.publish_bytes;
        let (publishes, stored) = Publishes::new(parts.state.router().clone(), Arc::clone(publish_bytes));
        let connection = parts.state.next_connection_number();
        let client = ClientInfo { principal: Some(caller.principal.clone()), ..client };
        let takes_jobs = TakesJobs::IfConsuming(connection);
        let listed =
            parts.access.list_connection(&caller, "amqp", from.clone(), &describe(&client), takes_jobs);
        let worker =
            AmqpWorker::register(&parts.state, connection, (&caller, &client), negotiated.heartbeat_s);
        let delivered = parts.state.consumers().table().connect(connection, client);
        let memory = &parts.state.parts().memory;
        let (reply_to, replies) = ReplyTo::new(memory.requests());
        let (stream_events, streams) = mpsc::channel(1);
        let session = AmqpSession {
            state: parts.state.clone(),
            audit: parts.audit.clone(),
            access: parts.access.clone(),
            revoked: revoked(&parts.access, &caller),
            caller,
            from,
            connection,
            worker,
            negotiated,
            channels: BTreeMap::new(),
            opened: 0,
            publishes,
            reservations: Reservations::new(parts),
            consumers: BTreeMap::new(),
            stream_consumers: BTreeMap::new(),
            stream_events,
            stream_reads: StreamReads::default(),
            last_serial: 0,
            ended: EndedDeliveries::default(),
            unacked_count: 0,
            hung: HungChannels::default(),
            unwritten: VecDeque::new(),
            written: 0,
            buffer_peak: 0,
            commit: None,
            purge: None,
            is_blocked: false,
            held_message: None,
            forward_credit: parts.state.consumers().table().forward_credit(connection),
            reply_to,
            held_replies: VecDeque::new(),
            slow_caller: None,
            out: BytesMut::new(),
            large_body: None,
            output_memory: OutputMemory::new(memory),
            method: (0, 0),
            _listed: listed,
        };
        let events = SessionEvents {
            delivered,
            stored,
            lost_consumers: parts.state.router().lost_consumers(),
            replies,
            streams,
            is_full: parts.state.inner.is_full.subscribe(),
        };
        (session, events)
    }

    /// Returns whether the next frame may be handled. A publish waits while too many messages are
    /// uncommitted, and every frame waits while the output buffer is full.
    pub(super) fn may_handle(&self, next: &[u8]) -> bool {
        // A method that depends on a queue's messages normally waits for earlier publishes. It does not wait
        // while the disk is full, because those publishes may be blocked indefinitely and the method could be
        // the purge or deletion that frees space.
        let overtakes = || {
            looks_into_queue(next) && self.publishes.can_be_overtaken() && !*self.state.inner.is_full.borrow()
        };
        !overtakes()
            && !self.settles_too_early(next)
            && self.held_message.is_none()
            && self.commit.is_none()
            && self.purge.is_none()
            && self.out.len() < OUT_BYTES_HIGH
            // The reply to a close could not be sent behind an incomplete frame.
            && self.stream_reads.page.as_ref().is_none_or(|page| !page.is_released())
            && self.has_room_for(next)
    }

    /// Returns whether the memory limits allow the next frame, if it is a `basic.publish` or a content
    /// header.
    fn has_room_for(&self, next: &[u8]) -> bool {
        match announced_size(next) {
            Some(size) => self.reservations.has_room(size),
            None if is_publish(next) => {
                self.publishes.has_room()
                    && !self.would_crowd_out_progress(next)
                    && !self.slow_caller.as_ref().is_some_and(ReplyTo::holds_back_publishers)
            }
            None => true,
        }
    }

    /// Handles a frame. Channel errors are sent to the client here, and a returned error closes the
    /// connection.
    pub(super) async fn handle(&mut self, frame: Frame) -> Result<Flow, AmqpError> {
        let channel = frame.channel;
        let handled = match frame.kind {
            METHOD => {
                let method = Method::read(frame.payload)?;
                self.method = method.id();
                if self.is_ignored(channel, &method) {
                    return Ok(Flow::Continue);
                }
                if !matches!(method, Method::Publish { .. } | Method::Ack { .. }) {
                    // Flush earlier publishes and acknowledgements, so that this method sees their effects.
                    self.flush();
                }
                self.dispatch(channel, method).await
            }
            HEADER | BODY if self.channels.get(&channel).is_some_and(|channel| channel.is_closing) => {
                Ok(Flow::Continue)
            }
            HEADER | BODY => self.handle_content(&frame).map(|()| Flow::Continue),
            HEARTBEAT if channel == 0 => Ok(Flow::Continue),
            HEARTBEAT => Err(AmqpError::connection(
                ReplyCode::UNEXPECTED_FRAME,
                "heartbeats must be sent on channel 0",
            )),
            kind => Err(AmqpError::connection(ReplyCode::FRAME_ERROR, format!("unknown frame type {kind}"))),
        };
        match handled {
            Err(error) if !error.ends_connection => {
                self.refuse_channel(channel, &error).await;
                Ok(Flow::Continue)
            }
            handled => handled,
        }
    }

    /// Handles a content header or body frame.
    fn handle_content(&mut self, frame: &Frame) -> Result<(), AmqpError> {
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
            if arrived.is_none() {
                let counted = self.reservations.reserve(frame.channel, size)?;
                if let Some(arriving) = &mut self.channel(frame.channel)?.arriving {
                    arriving.counted = Some(counted);
                }
            }
            arrived
        } else {
            let arrived = channel.body(&frame.payload)?;
            if arrived.is_none() {
                self.reservations.note_progress();
            }
            arrived
        };
        let Some(arrived) = arrived else { return Ok(()) };
        let published = self.publish(frame.channel, arrived.message, true);
        self.reservations.release(frame.channel);
        published
    }

    /// Returns whether a method is ignored. After a channel error, only the close methods are handled. An
    /// acknowledgement on a closed channel is ignored too, because a multi-threaded client may send it after
    /// the close has requeued the message.
    fn is_ignored(&self, channel: u16, method: &Method) -> bool {
        let Some(open) = self.channels.get(&channel) else {
            return channel != 0
                && matches!(method, Method::Ack { .. } | Method::Nack { .. } | Method::Reject { .. });
        };
        open.is_closing && !matches!(method, Method::ChannelClose { .. } | Method::ChannelCloseOk {})
    }

    async fn dispatch(&mut self, number: u16, method: Method) -> Result<Flow, AmqpError> {
        match method {
            Method::Close { .. } => {
                self.end().await;
                Method::CloseOk {}.put(&mut self.out, 0);
                return Ok(Flow::Close);
            }
            Method::CloseOk {} => return Ok(Flow::Close),
            Method::ChannelOpen { .. } => self.open_channel(number)?,
            Method::ChannelClose { .. } => {
                self.close_channel(number).await;
                Method::ChannelCloseOk {}.put(&mut self.out, number);
            }
            Method::ChannelCloseOk {} => self.close_channel(number).await,
            Method::UpdateSecret { secret, .. } => self.update_secret(&secret)?,
            // Ignored, because TCP back-pressure already shows when a client cannot accept deliveries.
            Method::Blocked { .. } | Method::Unblocked {} => {}
            method => {
                self.channel(number)?;
                self.execute(number, method).await?;
            }
        }
        Ok(Flow::Continue)
    }

    fn open_channel(&mut self, number: u16) -> Result<(), AmqpError> {
        if number == 0 || self.channels.contains_key(&number) {
            let text = format!("channel {number} is already open");
            return Err(AmqpError::connection(ReplyCode::CHANNEL_ERROR, text));
        }
        if self.channels.len() >= usize::from(CHANNELS_MAX) {
            let text = format!("a connection can have at most {CHANNELS_MAX} channels");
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
        // Flush first, so that publishes and acknowledgements from before the error still take effect.
        self.flush();
        self.close_channel(number).await;
        let (class, method) = self.method;
        let text = error.in_namespace(&self.access.scope().record.name).reply_text();
        let close = Method::ChannelClose { code: error.code.0, text, class, method };
        close.put(&mut self.out, number);
        self.channels.insert(number, Channel { is_closing: true, ..Channel::default() });
    }

    /// Closes a channel, requeues its unacknowledged messages and removes its consumers.
    async fn close_channel(&mut self, number: u16) {
        if let Some(channel) = self.channels.remove(&number) {
            self.close_channels(vec![channel]).await;
        }
    }

    async fn close_channels(&mut self, mut channels: Vec<Channel>) {
        self.return_messages(&mut channels);
        let ids: Vec<_> = channels.into_iter().flat_map(|channel| channel.consumers.into_values()).collect();
        let consumers: Vec<Consumer> = ids.iter().filter_map(|id| self.consumers.remove(id)).collect();
        for id in ids {
            self.stop_stream_consumer(id).await;
        }
        for consumer in &consumers {
            self.unregister_consumer(consumer).await;
        }
    }

    /// Closes all channels and deletes the connection's exclusive queues.
    pub(super) async fn end(&mut self) {
        self.release_held_message(true).await;
        self.flush();
        // Close all channels together. Otherwise the messages that one channel requeues could be delivered to
        // another channel that is about to close.
        let channels = std::mem::take(&mut self.channels).into_values().collect();
        self.close_channels(channels).await;
        let router = self.state.router();
        router.delete_orphans(router.queues_of(self.connection)).await;
    }

    /// Returns whether the connection needs a timer, because a publish or a commit is blocked or a memory
    /// reservation may expire.
    pub(super) fn must_retry(&self, next: &[u8]) -> bool {
        !self.has_room_for(next) || self.commit_waits_for_room() || self.reservations.needs_timer()
    }

    /// Sends pending acknowledgements and publishes to the queues.
    pub(super) fn flush(&mut self) {
        self.report_ended();
        self.publishes.flush();
        self.release_replies();
    }

    /// Sends `connection.blocked` or `connection.unblocked` to a publishing client when the store becomes
    /// full or has space again.
    pub(super) fn notify_if_blocked(&mut self, is_publisher: bool) {
        let is_full = *self.state.inner.is_full.borrow();
        if !self.negotiated.supports_blocked || self.is_blocked == is_full || !is_publisher {
            return;
        }
        self.is_blocked = is_full;
        let reason = || {
            let cause = self.state.router().registry().writer().trouble();
            // The field is a short string, which has at most 255 bytes.
            let cause = windlass_core::job::clip(cause.unwrap_or_else(|| "the disk is full".to_owned()), 200);
            format!("{cause}; publishing is blocked until there is space")
        };
        let method = if is_full { Method::Blocked { reason: reason() } } else { Method::Unblocked {} };
        method.put(&mut self.out, 0);
    }

    /// Handles `connection.update-secret` by authenticating the client with the new token.
    fn update_secret(&mut self, secret: &[u8]) -> Result<(), AmqpError> {
        let token = std::str::from_utf8(secret).ok().filter(|text| !text.is_empty());
        // On a server without tokens, the client's user was checked at its login.
        let caller =
            self.access.identify(token, &self.from, &|| Ok(())).and_then(crate::handshake::refuse_support);
        self.caller = Arc::new(caller.map_err(|error| login_error(&error))?);
        self.revoked = revoked(&self.access, &self.caller);
        Method::UpdateSecretOk {}.put(&mut self.out, 0);
        Ok(())
    }
}

fn describe(client: &ClientInfo) -> String {
    if client.is_named { format!("{} ({})", client.name, client.library) } else { client.library.clone() }
}

pub(super) fn not_open(channel: u16) -> AmqpError {
    AmqpError::connection(ReplyCode::CHANNEL_ERROR, format!("channel {channel} is not open"))
}

/// Returns a future that resolves when the caller's token expires or is revoked.
fn revoked(access: &Access, caller: &Arc<Caller>) -> Pin<Box<dyn Future<Output = ApiError>>> {
    let (access, caller) = (access.clone(), Arc::clone(caller));
    Box::pin(async move { access.end_of_session(&caller).await })
}

impl Drop for AmqpSession {
    /// Unregisters the connection. Doing this on drop ensures that its messages are requeued even if the
    /// connection's task panicked.
    fn drop(&mut self) {
        let mut ops = QueueOps::default();
        self.state.consumers().table().disconnect(self.connection, &mut ops);
        ops.send();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use windlass_broker::access::ConfiguredTokens;
    use windlass_broker::clock::Clock;
    use windlass_broker::listener::ShutdownPhases;
    use windlass_broker::routing::{QueueSettings, Router};
    use windlass_broker::workers::{WorkerTable, WorkerTableParts};
    use windlass_core::id::QueueName;
    use windlass_core::job::{JobSpec, Payload};
    use windlass_core::store::memory::MemoryStore;
    use windlass_core::workers::Timing;
    use windlass_store::support::rng::Rng;
    use windlass_store::writer::StoreWriter;

    use super::*;
    use crate::AmqpStateParts;
    use crate::session::consuming::consume::Consume;

    /// Opens a session on a server without authentication.
    async fn session(router: &Router) -> (AmqpSession, SessionEvents) {
        let (clock, rng, router) = (Clock::system(), Rng::system(), router.clone());
        let writer = StoreWriter::start(Arc::new(MemoryStore::new())).unwrap();
        let tokens = ConfiguredTokens::default();
        let access = Access::recover(writer.clone(), clock.clone(), rng.clone(), tokens).unwrap();
        let audit = Audit::recover(writer, clock.clone()).unwrap();
        let workers = WorkerTable::recover(WorkerTableParts {
            registry: router.registry().clone(),
            clock: clock.clone(),
            rng: rng.clone(),
            access: access.clone(),
            memory: Default::default(),
            timing: Timing { heartbeat_ms: 1_000, lease_ms: 8_000, grace_ms: 3_000 },
            limits: Default::default(),
        })
        .await;
        let parts =
            AmqpStateParts { router, clock, rng, workers, connections_max: 1, memory: Default::default() };
        let state = AmqpState::recover(parts).await.unwrap();
        let parts = AmqpParts::new(state, (access, audit), ShutdownPhases::default());
        let negotiated = Negotiated {
            user: String::new(),
            frame_bytes_max: 4_096,
            heartbeat_s: 0,
            is_py_amqp: false,
            supports_cancel_notify: false,
            supports_blocked: false,
        };
        AmqpSession::new(
            &parts,
            Arc::new(Caller::process()),
            String::new(),
            negotiated,
            ClientInfo::default(),
        )
    }

    /// When a channel number is reused, the queue may still be sending events for the closed channel that had
    /// this number.
    #[test]
    fn channel_that_reuses_the_number_of_a_closed_channel_receives_messages() {
        actix_rt::System::new().block_on(async {
            let router = Router::in_memory().await;
            let (mut session, mut events) = session(&router).await;
            let name: QueueName = "a".parse().unwrap();
            router.declare_queue(&name, QueueSettings::default(), session.connection).await.unwrap();
            for _ in 0..2 {
                session.close_channel(1).await;
                session.open_channel(1).unwrap();
                let request = Consume { queue: name.as_str().to_owned(), no_ack: true, ..Consume::default() };
                session.consume(1, request).await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            let jobs = vec![JobSpec::new("a", Payload::json("1"))];
            router.registry().enqueue(&name, jobs, Vec::new()).await.unwrap();
            session.out.clear();
            let delivered = async {
                while session.out.is_empty() {
                    let event = events.next(true).await;
                    session.handle_event(event).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(10), delivered).await.expect("a delivery");
        });
    }

    #[test]
    fn ack_on_a_closed_channel_does_not_close_the_connection() {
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
                let frame = crate::wire::frame::next_frame(&mut bytes, 4_096).unwrap().unwrap();
                assert_eq!(session.handle(frame).await.is_err(), is_error);
            }
        });
    }
}
