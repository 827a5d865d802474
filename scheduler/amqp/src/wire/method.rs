//! Defines the AMQP 0-9-1 methods that clients use. The encoder and decoder are generated from one table.

use bytes::{Bytes, BytesMut};

use super::FieldTable;
use super::arguments::{Argument, ArgumentReader, ArgumentWriter};
use super::frame::{METHOD, put_frame};
use crate::error::{AmqpError, ReplyCode};

macro_rules! methods {
    ($($class:literal $id:literal $name:ident { $($argument:ident: $kind:ty),* })*) => {
        /// A method with its arguments.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub(crate) enum Method {
            $($name { $($argument: $kind),* },)*
        }

        impl Method {
            /// Reads the payload of a method frame.
            ///
            /// # Errors
            /// Returns `SYNTAX_ERROR` for malformed arguments and `NOT_IMPLEMENTED` for an unknown method.
            pub(crate) fn read(payload: Bytes) -> Result<Method, AmqpError> {
                let mut from = ArgumentReader::new(payload);
                match (u16::read(&mut from)?, u16::read(&mut from)?) {
                    $(($class, $id) => Ok(Method::$name { $($argument: Argument::read(&mut from)?),* }),)*
                    (class, id) => {
                        let text = format!("unsupported method {id} of class {class}");
                        Err(AmqpError::connection(ReplyCode::NOT_IMPLEMENTED, text))
                    }
                }
            }

            /// Returns the class id and the method id.
            pub(crate) fn id(&self) -> (u16, u16) {
                match self { $(Method::$name { .. } => ($class, $id),)* }
            }

            fn write_arguments(&self, to: &mut ArgumentWriter<'_>) {
                match self { $(Method::$name { $($argument),* } => { $($argument.write(to);)* })* }
            }
        }
    };
}

methods! {
    10 10 Start { major: u8, minor: u8, server: FieldTable, mechanisms: Bytes, locales: Bytes }
    10 11 StartOk { client: FieldTable, mechanism: String, response: Bytes, locale: String }
    10 30 Tune { channels_max: u16, frame_bytes_max: u32, heartbeat_s: u16 }
    10 31 TuneOk { channels_max: u16, frame_bytes_max: u32, heartbeat_s: u16 }
    10 40 Open { vhost: String, reserved: String, insist: bool }
    10 41 OpenOk { reserved: String }
    10 50 Close { code: u16, text: String, class: u16, method: u16 }
    10 51 CloseOk {}
    10 60 Blocked { reason: String }
    10 61 Unblocked {}
    10 70 UpdateSecret { secret: Bytes, reason: String }
    10 71 UpdateSecretOk {}
    20 10 ChannelOpen { reserved: String }
    20 11 ChannelOpenOk { reserved: Bytes }
    20 20 ChannelFlow { active: bool }
    20 21 ChannelFlowOk { active: bool }
    20 40 ChannelClose { code: u16, text: String, class: u16, method: u16 }
    20 41 ChannelCloseOk {}
    40 10 ExchangeDeclare { ticket: u16, exchange: String, kind: String, passive: bool, durable: bool, auto_delete: bool, internal: bool, no_wait: bool, arguments: FieldTable }
    40 11 ExchangeDeclareOk {}
    40 20 ExchangeDelete { ticket: u16, exchange: String, if_unused: bool, no_wait: bool }
    40 21 ExchangeDeleteOk {}
    40 30 ExchangeBind { ticket: u16, destination: String, source: String, routing_key: String, no_wait: bool, arguments: FieldTable }
    40 31 ExchangeBindOk {}
    40 40 ExchangeUnbind { ticket: u16, destination: String, source: String, routing_key: String, no_wait: bool, arguments: FieldTable }
    40 51 ExchangeUnbindOk {}
    50 10 QueueDeclare { ticket: u16, queue: String, passive: bool, durable: bool, exclusive: bool, auto_delete: bool, no_wait: bool, arguments: FieldTable }
    50 11 QueueDeclareOk { queue: String, messages: u32, consumers: u32 }
    50 20 QueueBind { ticket: u16, queue: String, exchange: String, routing_key: String, no_wait: bool, arguments: FieldTable }
    50 21 QueueBindOk {}
    50 30 QueuePurge { ticket: u16, queue: String, no_wait: bool }
    50 31 QueuePurgeOk { messages: u32 }
    50 40 QueueDelete { ticket: u16, queue: String, if_unused: bool, if_empty: bool, no_wait: bool }
    50 41 QueueDeleteOk { messages: u32 }
    50 50 QueueUnbind { ticket: u16, queue: String, exchange: String, routing_key: String, arguments: FieldTable }
    50 51 QueueUnbindOk {}
    60 10 Qos { prefetch_bytes: u32, prefetch: u16, is_global: bool }
    60 11 QosOk {}
    60 20 Consume { ticket: u16, queue: String, tag: String, no_local: bool, no_ack: bool, exclusive: bool, no_wait: bool, arguments: FieldTable }
    60 21 ConsumeOk { tag: String }
    60 30 Cancel { tag: String, no_wait: bool }
    60 31 CancelOk { tag: String }
    60 40 Publish { ticket: u16, exchange: String, routing_key: String, mandatory: bool, immediate: bool }
    60 50 Return { code: u16, text: String, exchange: String, routing_key: String }
    60 60 Deliver { tag: String, delivery: u64, redelivered: bool, exchange: String, routing_key: String }
    60 70 Get { ticket: u16, queue: String, no_ack: bool }
    60 71 GetOk { delivery: u64, redelivered: bool, exchange: String, routing_key: String, messages: u32 }
    60 72 GetEmpty { reserved: String }
    60 80 Ack { delivery: u64, multiple: bool }
    60 90 Reject { delivery: u64, requeue: bool }
    60 100 RecoverAsync { requeue: bool }
    60 110 Recover { requeue: bool }
    60 111 RecoverOk {}
    60 120 Nack { delivery: u64, multiple: bool, requeue: bool }
    85 10 ConfirmSelect { no_wait: bool }
    85 11 ConfirmSelectOk {}
    90 10 TxSelect {}
    90 11 TxSelectOk {}
    90 20 TxCommit {}
    90 21 TxCommitOk {}
    90 30 TxRollback {}
    90 31 TxRollbackOk {}
}

impl Method {
    /// Appends the method's frame.
    pub(crate) fn put(&self, out: &mut BytesMut, channel: u16) {
        let (class, id) = self.id();
        put_frame(out, METHOD, channel, |out| {
            let mut to = ArgumentWriter::new(out);
            class.write(&mut to);
            id.write(&mut to);
            self.write_arguments(&mut to);
        });
    }
}

/// The arguments of `basic.deliver`. It is sent for every message, so it borrows the strings that a
/// [`Method`] would copy.
pub(crate) struct Deliver<'a> {
    pub(crate) tag: &'a str,
    pub(crate) delivery: u64,
    pub(crate) redelivered: bool,
    pub(crate) exchange: &'a str,
    pub(crate) routing_key: &'a str,
}

/// Appends a `basic.deliver` frame.
pub(crate) fn put_deliver(out: &mut BytesMut, channel: u16, deliver: Deliver<'_>) {
    let Deliver { tag, delivery, redelivered, exchange, routing_key } = deliver;
    const ID: (u16, u16) = (60, 60);
    put_frame(out, METHOD, channel, |out| {
        let mut to = ArgumentWriter::new(out);
        ID.0.write(&mut to);
        ID.1.write(&mut to);
        to.short_text(tag);
        delivery.write(&mut to);
        redelivered.write(&mut to);
        to.short_text(exchange);
        to.short_text(routing_key);
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::next_frame;

    fn read_back(method: &Method) -> Result<Method, AmqpError> {
        let mut sent = BytesMut::new();
        method.put(&mut sent, 1);
        Method::read(next_frame(&mut sent, 1_000).unwrap().unwrap().payload)
    }

    #[test]
    fn consecutive_boolean_arguments_share_an_octet() {
        let declare = Method::QueueDeclare {
            ticket: 7,
            queue: "mail".to_owned(),
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            no_wait: true,
            arguments: FieldTable(Bytes::from_static(b"\x01xV")),
        };
        let mut sent = BytesMut::new();
        declare.put(&mut sent, 1);
        assert_eq!(&sent[7..], b"\0\x32\0\x0a\0\x07\x04mail\x12\0\0\0\x03\x01xV\xce");
        assert_eq!(read_back(&declare), Ok(declare));
    }

    #[test]
    fn put_deliver_writes_the_same_bytes_as_the_generic_method_encoder() {
        let (tag, exchange, routing_key) = ("c".to_owned(), String::new(), "k".repeat(300));
        let (mut written, mut expected) = (BytesMut::new(), BytesMut::new());
        let deliver = Deliver {
            tag: &tag,
            delivery: 7,
            redelivered: true,
            exchange: &exchange,
            routing_key: &routing_key,
        };
        put_deliver(&mut written, 1, deliver);
        Method::Deliver { tag, delivery: 7, redelivered: true, exchange, routing_key }.put(&mut expected, 1);
        assert_eq!(written, expected);
    }

    #[test]
    fn unknown_or_truncated_method_is_rejected() {
        assert_eq!(
            Method::read(Bytes::from_static(&[0, 60, 0, 77])).unwrap_err().code,
            ReplyCode::NOT_IMPLEMENTED
        );
        let mut sent = BytesMut::new();
        Method::Ack { delivery: 9, multiple: true }.put(&mut sent, 1);
        let payload = next_frame(&mut sent, 100).unwrap().unwrap().payload;
        for cut in 0..payload.len() {
            assert_eq!(
                Method::read(payload.slice(..cut)).unwrap_err().code,
                ReplyCode::SYNTAX_ERROR,
                "{cut}"
            );
        }
    }
}
