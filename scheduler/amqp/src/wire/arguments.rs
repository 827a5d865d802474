//! Reads and writes the argument types of AMQP methods.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use windlass_broker::message::put_short_text;

use super::FieldTable;
use crate::error::{AmqpError, ReplyCode};

/// Reads arguments in order.
pub(crate) struct ArgumentReader {
    bytes: Bytes,
    /// AMQP packs consecutive boolean arguments into one octet. This field holds the unread bits of that
    /// octet and how many there are.
    bits: (u8, u8),
}

impl ArgumentReader {
    pub(crate) fn new(bytes: Bytes) -> ArgumentReader {
        ArgumentReader { bytes, bits: (0, 0) }
    }

    /// Returns the unread bytes, or an error if fewer than `count` remain.
    fn at_least(&mut self, count: usize) -> Result<&mut Bytes, AmqpError> {
        self.bits = (0, 0);
        if self.bytes.len() < count {
            return Err(AmqpError::connection(ReplyCode::SYNTAX_ERROR, "the arguments are truncated"));
        }
        Ok(&mut self.bytes)
    }

    fn take(&mut self, count: usize) -> Result<Bytes, AmqpError> {
        Ok(self.at_least(count)?.split_to(count))
    }

    fn number(&mut self, bytes: usize) -> Result<u64, AmqpError> {
        Ok(self.at_least(bytes)?.get_uint(bytes))
    }

    fn text(&mut self, bytes: Bytes) -> Result<String, AmqpError> {
        String::from_utf8(bytes.into()).map_err(|_| {
            AmqpError::connection(ReplyCode::SYNTAX_ERROR, "a short string argument is not valid UTF-8")
        })
    }
}

/// Writes arguments in order.
pub(crate) struct ArgumentWriter<'a> {
    out: &'a mut BytesMut,
    /// The number of bits that are used in the last octet.
    bits: u8,
}

impl<'a> ArgumentWriter<'a> {
    pub(crate) fn new(out: &'a mut BytesMut) -> ArgumentWriter<'a> {
        ArgumentWriter { out, bits: 0 }
    }

    fn out(&mut self) -> &mut BytesMut {
        self.bits = 0;
        self.out
    }

    /// Writes an AMQP short string. Text of more than 255 bytes, such as a long error message, is truncated.
    pub(super) fn short_text(&mut self, text: &str) {
        put_short_text(self.out(), text);
    }
}

/// A type that can be an argument of an AMQP method.
pub(crate) trait Argument: Sized {
    fn read(from: &mut ArgumentReader) -> Result<Self, AmqpError>;
    fn write(&self, to: &mut ArgumentWriter<'_>);
}

impl Argument for bool {
    fn read(from: &mut ArgumentReader) -> Result<bool, AmqpError> {
        if from.bits.1 == 0 {
            let octet = from.at_least(1)?.get_u8();
            from.bits = (octet, 8);
        }
        let (octet, left) = from.bits;
        from.bits = (octet >> 1, left - 1);
        Ok(octet & 1 == 1)
    }

    fn write(&self, to: &mut ArgumentWriter<'_>) {
        if to.bits == 0 || to.bits == 8 {
            to.out.put_u8(0);
            to.bits = 0;
        }
        if let Some(octet) = to.out.last_mut() {
            *octet |= u8::from(*self) << to.bits;
        }
        to.bits += 1;
    }
}

macro_rules! integers {
    ($($kind:ty, $bytes:literal, $put:ident;)*) => { $(
        impl Argument for $kind {
            fn read(from: &mut ArgumentReader) -> Result<$kind, AmqpError> {
                from.number($bytes).map(|number| number as $kind)
            }

            fn write(&self, to: &mut ArgumentWriter<'_>) {
                to.out().$put(*self);
            }
        }
    )* };
}

integers! {
    u8, 1, put_u8;
    u16, 2, put_u16;
    u32, 4, put_u32;
    u64, 8, put_u64;
}

/// A [short string](ArgumentWriter::short_text).
impl Argument for String {
    fn read(from: &mut ArgumentReader) -> Result<String, AmqpError> {
        let length = u8::read(from)?;
        let bytes = from.take(length.into())?;
        from.text(bytes)
    }

    fn write(&self, to: &mut ArgumentWriter<'_>) {
        to.short_text(self);
    }
}

/// An AMQP long string, which may contain arbitrary bytes.
impl Argument for Bytes {
    fn read(from: &mut ArgumentReader) -> Result<Bytes, AmqpError> {
        let length = u32::read(from)?;
        from.take(length as usize)
    }

    fn write(&self, to: &mut ArgumentWriter<'_>) {
        to.out().put_u32(self.len() as u32);
        to.out().extend_from_slice(self);
    }
}

impl Argument for FieldTable {
    fn read(from: &mut ArgumentReader) -> Result<FieldTable, AmqpError> {
        Bytes::read(from).map(FieldTable)
    }

    fn write(&self, to: &mut ArgumentWriter<'_>) {
        self.0.write(to);
    }
}
