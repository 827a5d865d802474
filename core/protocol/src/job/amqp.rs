//! The properties of an AMQP message, as part of a job.
//!
//! The properties are stored once, as the bytes that the publisher sent, so that AMQP consumers receive them
//! unchanged. [`Metadata::readable_headers`] decodes them into text headers for the dashboard, filters and
//! the workers of other protocols.

mod field_table;

use std::collections::BTreeSet;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use field_table::pairs_of;
pub use field_table::{FieldTable, FieldTableBuilder, FieldValue, values_of};
use serde_json::Value;

use super::{Metadata, header};

/// The content type of the job for a message that has none.
pub const UNTYPED: &str = "application/octet-stream";
/// The maximum size in bytes of properties that fit into a content header frame of 128 KiB.
pub const FRAME_PROPERTIES_BYTES_MAX: usize = 128 * 1024 - 20;
/// The maximum length of the properties: a full frame plus room for a direct reply-to address, in
/// Base64.
pub(super) const ENCODED_BYTES_MAX: usize = (FRAME_PROPERTIES_BYTES_MAX + 1024) / 3 * 4;
/// The maximum number of message headers that are decoded. A frame can hold 40,000, and each takes about 100
/// bytes of memory.
const DECODED_HEADERS_MAX: usize = 1_024;
/// The maximum nesting depth of tables and arrays, which bounds the recursion. Deeper values are shown as
/// `null`.
const DEPTH_MAX: usize = 16;

/// The flag bit of the property `content-type`.
pub const CONTENT_TYPE: u32 = 15;
/// The flag bit of the property `headers`.
pub const HEADERS: u32 = 13;
const DELIVERY_MODE: u32 = 12;
/// The flag bit of the property `priority`.
pub const PRIORITY: u32 = 11;
/// The flag bit of the property `reply-to`.
pub const REPLY_TO: u32 = 9;
/// The flag bit of the property `expiration`.
pub const EXPIRATION: u32 = 8;
const TIMESTAMP: u32 = 6;
/// The flag bit of the property `type`.
pub const TYPE: u32 = 5;
/// The flag bit of the property `user-id`.
pub const USER_ID: u32 = 4;

/// The AMQP properties that are shown as headers. The remaining properties correspond to fields of the job.
const SHOWN: [(u32, &str); 8] = [
    (14, "amqp-content-encoding"),
    (10, "amqp-correlation-id"),
    (REPLY_TO, "amqp-reply-to"),
    (7, "amqp-message-id"),
    (TIMESTAMP, "amqp-timestamp"),
    (TYPE, "amqp-type"),
    (USER_ID, "amqp-user-id"),
    (3, "amqp-app-id"),
];

/// Returns the flag bits that say which properties are present. Bits 0 and 1 do not stand for a property.
pub fn flags(properties: &[u8]) -> u16 {
    properties.first_chunk().map_or(0, |flags| u16::from_be_bytes(*flags))
}

/// The flag bit and position of each property, including its length prefix. Ends early if the properties are
/// truncated.
pub fn fields(properties: &[u8]) -> impl Iterator<Item = (u32, Range<usize>)> {
    let (flags, mut at) = (flags(properties), 2);
    (2..16).rev().filter(move |bit| flags >> bit & 1 == 1).map_while(move |bit| {
        let length = match bit {
            HEADERS => 4 + u32::from_be_bytes(*properties.get(at..)?.first_chunk()?) as usize,
            PRIORITY | DELIVERY_MODE => 1,
            TIMESTAMP => 8,
            _ => 1 + usize::from(*properties.get(at)?),
        };
        let field = at..at + length;
        at = field.end;
        (at <= properties.len()).then_some((bit, field))
    })
}

/// The flag bit and value of each property, without its length prefix.
pub fn values(properties: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    fields(properties).map(|(bit, field)| {
        let prefix = match bit {
            HEADERS => 4,
            PRIORITY | DELIVERY_MODE | TIMESTAMP => 0,
            _ => 1,
        };
        (bit, &properties[field.start + prefix..field.end])
    })
}

/// Whether an AMQP client can decode the properties. This needs checking because any producer can set the
/// header with the properties to arbitrary text.
pub fn is_well_formed(properties: &[u8]) -> bool {
    let flags = flags(properties);
    let is_readable = |(bit, value): &(u32, &[u8])| *bit != HEADERS || field_table::is_well_formed(value);
    // Compare the number of values with the number of flags. This also rejects flag bits 0 (more flags
    // follow) and 1 (unused), which have no value.
    properties.len() >= 2 && values(properties).filter(is_readable).count() == flags.count_ones() as usize
}

/// Returns a copy of the properties with the header table replaced, and without the properties whose flag
/// bits are in `removed`.
pub fn with_headers(properties: &[u8], headers: &FieldTable, removed: &[u32]) -> Bytes {
    let flags = removed.iter().fold(flags(properties), |flags, bit| flags & !(1 << bit));
    let mut replaced = BytesMut::with_capacity(properties.len() + headers.0.len());
    replaced.put_u16(flags | 1 << HEADERS);
    let kept = fields(properties).filter(|(bit, _)| *bit != HEADERS && !removed.contains(bit));
    let (before, after): (Vec<_>, Vec<_>) = kept.partition(|(bit, _)| *bit > HEADERS);
    before.into_iter().for_each(|(_, field)| replaced.extend_from_slice(&properties[field]));
    replaced.put_u32(headers.0.len() as u32);
    replaced.extend_from_slice(&headers.0);
    after.into_iter().for_each(|(_, field)| replaced.extend_from_slice(&properties[field]));
    replaced.freeze()
}

impl Metadata {
    /// Returns a job's headers as users, filters and workers see them: the stored headers followed by its
    /// [`message_headers`](Metadata::message_headers).
    pub fn readable_headers(&self) -> Vec<(String, String)> {
        let mut headers = self.to_headers();
        if let Some(decoded) = self.message_headers() {
            headers.retain(|(name, _)| name != header::DEAD_LETTER_PATH);
            headers.extend(decoded);
        }
        headers
    }

    /// Returns the decoded headers and properties of a job's AMQP message, except those with the same name as
    /// a stored header. Returns `None` if the job is not an AMQP message.
    pub fn message_headers(&self) -> Option<Vec<(String, String)>> {
        let decoded = decode(self.envelope.amqp_properties.as_ref()?);
        let mut names: BTreeSet<_> = self.headers.iter().map(|(name, _)| name.clone()).collect();
        Some(decoded.into_iter().filter(|(name, _)| names.insert(name.clone())).collect())
    }
}

fn decode(encoded: &str) -> Vec<(String, String)> {
    let properties = BASE64.decode(encoded).unwrap_or_default();
    // A publisher must not be able to imitate a header of the server, or a property that the server has
    // checked.
    let is_reserved =
        |name: &str| name.starts_with(header::PREFIX) || SHOWN.iter().any(|(_, own)| *own == name);
    let mut headers = Vec::new();
    for (bit, mut value) in values(&properties) {
        if bit == HEADERS {
            let pairs = pairs_of(value).filter(|(name, _)| !is_reserved(name));
            let texts = pairs.filter_map(|(name, value)| Some((name.to_owned(), value.to_text()?)));
            headers.extend(texts.take(DECODED_HEADERS_MAX));
        } else if let Some((_, name)) = SHOWN.iter().find(|(shown, _)| *shown == bit) {
            let text = if bit == TIMESTAMP { value.get_u64().to_string() } else { bytes_as_text(value) };
            headers.push(((*name).to_owned(), text));
        }
    }
    headers
}

fn bytes_as_text(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| BASE64.encode(bytes), str::to_owned)
}

impl FieldValue<'_> {
    /// The value as a text header: a string as it is, binary data in Base64, anything else as JSON. `None`
    /// for a void value.
    pub fn to_text(self) -> Option<String> {
        match self.to_json(0) {
            Value::Null => None,
            Value::String(text) => Some(text),
            json => Some(json.to_string()),
        }
    }

    fn to_json(self, depth: usize) -> Value {
        match self {
            FieldValue::Bool(value) => value.into(),
            FieldValue::Integer(value) => value.into(),
            FieldValue::Text(text) => text.into(),
            FieldValue::Bytes(bytes) => bytes_as_text(bytes).into(),
            // Converting through text keeps 0.1 from becoming 0.10000000149011612.
            FieldValue::Float(mut bytes) if bytes.len() == 4 => {
                bytes.get_f32().to_string().parse::<f64>().ok().into()
            }
            FieldValue::Float(bytes) => bytes.first_chunk().map(|bytes| f64::from_be_bytes(*bytes)).into(),
            FieldValue::Decimal(places, digits) => format!("{digits}e-{places}").parse::<f64>().ok().into(),
            FieldValue::Table(table) if depth < DEPTH_MAX => {
                let pairs = pairs_of(table).map(|(name, value)| (name.to_owned(), value.to_json(depth + 1)));
                Value::Object(pairs.collect())
            }
            FieldValue::Array(array) if depth < DEPTH_MAX => {
                Value::Array(values_of(array).map(|value| value.to_json(depth + 1)).collect())
            }
            FieldValue::Table(_) | FieldValue::Array(_) | FieldValue::Void => Value::Null,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::job::{JobSpec, Payload};
    use crate::limits;
    use crate::time::Timestamp;

    fn stored(properties: &[u8]) -> Vec<(String, String)> {
        vec![(header::AMQP_PROPERTIES.to_owned(), BASE64.encode(properties))]
    }

    fn decoded(properties: &[u8]) -> Vec<String> {
        let stored = stored(properties);
        let readable = Metadata::from(stored.clone()).readable_headers();
        assert_eq!(readable[..1], stored[..]);
        readable[1..].iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn amqp_headers_and_properties_are_converted_to_text() {
        let death = FieldTableBuilder::default().number("count", 2).texts("keys", &["a"]).build();
        let table = FieldTableBuilder::default().text("tenant", "漢").flag("urgent", true);
        let table = table.tables("x-death", [&death].into_iter()).text("tenant", "second").build();
        let others = b"\x01vV\x01ff\x3d\xcc\xcc\xcd\x01dD\x02\0\0\x04\xd2\x01\xffb\xfe\x01xx\0\0\0\x01\xff";
        let table = FieldTable([&table.0[..], others].concat().into());
        // A binary correlation id and a timestamp.
        let properties = with_headers(b"\x04\x40\x02\xff\xfe\0\0\0\0\0\0\0\x07", &table, &[]);
        let expected = [
            "tenant=漢",
            "urgent=true",
            r#"x-death=[{"count":2,"keys":["a"]}]"#,
            "f=0.1",
            "d=12.34",
            "\u{fffd}=-2",
            "x=/w==",
            "amqp-correlation-id=//4=",
            "amqp-timestamp=7",
        ];
        assert_eq!(decoded(&properties), expected);
    }

    #[test]
    fn publisher_cannot_imitate_reserved_headers() {
        let table = FieldTableBuilder::default()
            .text("amqp-user-id", "admin")
            .text("windlass-dead-letter", "")
            .build();
        assert_eq!(decoded(&with_headers(&[0, 0], &table, &[])), [""; 0]);
    }

    #[test]
    fn deeply_nested_amqp_headers_are_truncated() {
        let nest = |inner: FieldTable, _| FieldTableBuilder::default().table("a", &inner).build();
        let table = (0..5_000).fold(FieldTable::default(), nest);
        let [header] = &decoded(&with_headers(&[0, 0], &table, &[]))[..] else { panic!() };
        assert_eq!(header.matches('{').count(), DEPTH_MAX);
    }

    #[test]
    fn headers_added_by_the_server_do_not_count_against_the_header_limits() {
        let mut job = JobSpec::new("k", Payload::json("1"));
        let value = "v".repeat(limits::HEADERS_BYTES_MAX / limits::HEADERS_MAX - 1);
        job.meta_mut().headers = vec![("n".to_owned(), value); limits::HEADERS_MAX];
        job.publish_to("x", "k");
        job.meta_mut().envelope.is_dead_lettered = true;
        job.meta_mut().merge(stored(&vec![0; FRAME_PROPERTIES_BYTES_MAX]).into());
        job.validate(Timestamp(0)).unwrap();
        job.meta_mut().add_header(header::AMQP_PROPERTIES.to_owned(), String::new());
        assert!(job.validate(Timestamp(0)).is_err(), "each server header is exempt only once");
    }

    proptest! {
        #[test]
        fn arbitrary_amqp_properties_are_decoded_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            decoded(&bytes);
            decoded(&with_headers(&[0, 0], &FieldTable(bytes.into()), &[]));
        }
    }
}
