//! AMQP field tables, which map names to typed values. A table from a client is kept as bytes to preserve its
//! order, number widths and duplicate names, and values are looked up on demand. Parsing needs no recursion,
//! because nested tables are prefixed with their length.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::time::Timestamp;

/// An encoded field table without its length prefix.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FieldTable(pub Bytes);

/// A value in a table or an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldValue<'a> {
    /// A boolean.
    Bool(bool),
    /// An integer of any width, or a timestamp in seconds.
    Integer(i64),
    /// A string that is valid UTF-8.
    Text(&'a str),
    /// The encoded pairs of a nested table.
    Table(&'a [u8]),
    /// The encoded values of an array.
    Array(&'a [u8]),
    /// A floating-point number: 4 or 8 bytes, big-endian.
    Float(&'a [u8]),
    /// A decimal number: the number of decimal places, and the digits.
    Decimal(u8, i32),
    /// A byte array, or a string that is not UTF-8.
    Bytes(&'a [u8]),
    /// No value.
    Void,
}

/// Iterates over the name-value pairs of an encoded table, stopping at the first malformed pair.
pub(super) fn pairs_of(mut table: &[u8]) -> impl Iterator<Item = (&str, FieldValue<'_>)> {
    std::iter::from_fn(move || next_pair(&mut table))
}

/// Iterates over the values of an encoded array, stopping at the first malformed value.
pub fn values_of(mut array: &[u8]) -> impl Iterator<Item = FieldValue<'_>> {
    std::iter::from_fn(move || next_value(&mut array))
}

/// Whether an encoded table can be read to its end, with all tables and arrays in it.
pub(super) fn is_well_formed(table: &[u8]) -> bool {
    let (mut next, mut nested) = (Some((table, true)), Vec::new());
    while let Some((mut rest, has_names)) = next {
        while !rest.is_empty() {
            match if has_names { next_pair(&mut rest).map(|(_, value)| value) } else { next_value(&mut rest) }
            {
                Some(FieldValue::Table(table)) => nested.push((table, true)),
                Some(FieldValue::Array(array)) => nested.push((array, false)),
                Some(_) => {}
                None => return false,
            }
        }
        next = nested.pop();
    }
    true
}

impl FieldTable {
    /// Iterates over the name-value pairs, stopping at the first malformed pair.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, FieldValue<'_>)> {
        pairs_of(&self.0)
    }

    /// The first value with this name.
    pub fn get(&self, name: &str) -> Option<FieldValue<'_>> {
        self.pairs().find(|(found, _)| *found == name).map(|(_, value)| value)
    }

    /// Iterates over the tables in the array with this name.
    pub fn tables(&self, name: &str) -> impl Iterator<Item = FieldTable> {
        let array = match self.get(name) {
            Some(FieldValue::Array(values)) => values,
            _ => &[],
        };
        values_of(array).filter_map(move |value| match value {
            FieldValue::Table(table) => Some(FieldTable(self.0.slice_ref(table))),
            _ => None,
        })
    }

    /// Returns the value with this name if it has the type timestamp, which [`FieldValue`] does not tell from
    /// an integer.
    pub fn time(&self, name: &str) -> Option<Timestamp> {
        let mut rest = &self.0[..];
        loop {
            let is_time = rest.get(1 + usize::from(*rest.first()?)) == Some(&b'T');
            match next_pair(&mut rest)? {
                (found, FieldValue::Integer(seconds)) if found == name && is_time => {
                    return Some(Timestamp(u64::try_from(seconds).ok()?.saturating_mul(1_000)));
                }
                _ => {}
            }
        }
    }

    /// The first value with this name, if it is a string.
    pub fn text(&self, name: &str) -> Option<&str> {
        match self.get(name)? {
            FieldValue::Text(text) => Some(text),
            _ => None,
        }
    }
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    let (taken, left) = rest.split_at_checked(count)?;
    *rest = left;
    Some(taken)
}

fn next_pair<'a>(rest: &mut &'a [u8]) -> Option<(&'a str, FieldValue<'a>)> {
    let length = take(rest, 1)?[0];
    // Treat a name that is not UTF-8 as empty, so that the pairs after it can still be read.
    let name = std::str::from_utf8(take(rest, length.into())?).unwrap_or("\u{fffd}");
    Some((name, next_value(rest)?))
}

/// Reads a value in RabbitMQ's encoding, which differs from the AMQP specification.
fn next_value<'a>(rest: &mut &'a [u8]) -> Option<FieldValue<'a>> {
    let tag = take(rest, 1)?[0];
    let signed = |mut bytes: &[u8]| bytes.get_int(bytes.len());
    let unsigned = |mut bytes: &[u8]| bytes.get_uint(bytes.len()) as i64;
    Some(match tag {
        b't' => FieldValue::Bool(take(rest, 1)?[0] != 0),
        b'b' => FieldValue::Integer(signed(take(rest, 1)?)),
        b'B' => FieldValue::Integer(unsigned(take(rest, 1)?)),
        b's' | b'U' => FieldValue::Integer(signed(take(rest, 2)?)),
        b'u' => FieldValue::Integer(unsigned(take(rest, 2)?)),
        b'I' => FieldValue::Integer(signed(take(rest, 4)?)),
        b'i' => FieldValue::Integer(unsigned(take(rest, 4)?)),
        b'l' | b'L' | b'T' => FieldValue::Integer(signed(take(rest, 8)?)),
        b'f' => FieldValue::Float(take(rest, 4)?),
        b'd' => FieldValue::Float(take(rest, 8)?),
        b'D' => FieldValue::Decimal(take(rest, 1)?[0], take(rest, 4)?.get_i32()),
        b'V' => FieldValue::Void,
        b'S' | b'A' | b'F' | b'x' => {
            let length = unsigned(take(rest, 4)?) as usize;
            let bytes = take(rest, length)?;
            match tag {
                b'S' => std::str::from_utf8(bytes).map_or(FieldValue::Bytes(bytes), FieldValue::Text),
                b'F' => FieldValue::Table(bytes),
                b'A' => FieldValue::Array(bytes),
                _ => FieldValue::Bytes(bytes),
            }
        }
        _ => return None,
    })
}

/// Builds a field table, using only value types that every AMQP client can read.
#[derive(Debug, Default)]
pub struct FieldTableBuilder(BytesMut);

impl FieldTableBuilder {
    fn name(&mut self, name: &str, tag: u8) -> &mut BytesMut {
        let name = crate::job::clip(name.to_owned(), u8::MAX.into());
        self.0.put_u8(name.len() as u8);
        self.0.extend_from_slice(name.as_bytes());
        self.0.put_u8(tag);
        &mut self.0
    }

    fn run(&mut self, name: &str, tag: u8, bytes: &[u8]) {
        let out = self.name(name, tag);
        out.put_u32(bytes.len() as u32);
        out.extend_from_slice(bytes);
    }

    /// Adds a string.
    #[must_use]
    pub fn text(mut self, name: &str, text: &str) -> Self {
        self.run(name, b'S', text.as_bytes());
        self
    }

    /// Adds a boolean.
    #[must_use]
    pub fn flag(mut self, name: &str, value: bool) -> Self {
        self.name(name, b't').put_u8(value.into());
        self
    }

    /// Adds a nested table.
    #[must_use]
    pub fn table(mut self, name: &str, table: &FieldTable) -> Self {
        self.run(name, b'F', &table.0);
        self
    }

    /// Adds a 64-bit integer.
    #[must_use]
    pub fn number(mut self, name: &str, value: i64) -> Self {
        self.name(name, b'l').put_i64(value);
        self
    }

    /// Adds a name without a value.
    #[must_use]
    pub fn void(mut self, name: &str) -> Self {
        self.name(name, b'V');
        self
    }

    /// Adds a timestamp, in whole seconds.
    #[must_use]
    pub fn time(mut self, name: &str, value: Timestamp) -> Self {
        self.name(name, b'T').put_u64(value.0 / 1_000);
        self
    }

    /// Adds an array of values that all have the type tag `tag`.
    fn array<'a>(mut self, name: &str, tag: u8, values: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut array = BytesMut::new();
        for value in values {
            array.put_u8(tag);
            array.put_u32(value.len() as u32);
            array.extend_from_slice(value);
        }
        self.run(name, b'A', &array);
        self
    }

    /// Adds an array of strings.
    #[must_use]
    pub fn texts(self, name: &str, texts: &[&str]) -> Self {
        self.array(name, b'S', texts.iter().map(|text| text.as_bytes()))
    }

    /// Adds an array of tables.
    #[must_use]
    pub fn tables<'a>(self, name: &str, tables: impl Iterator<Item = &'a FieldTable>) -> Self {
        self.array(name, b'F', tables.map(|table| &table.0[..]))
    }

    /// Creates a builder that already contains the pairs of `table` for whose names `is_kept` returns `true`.
    pub fn from_pairs(table: &FieldTable, is_kept: impl Fn(&str) -> bool) -> Self {
        let (mut built, mut rest) = (BytesMut::new(), &table.0[..]);
        loop {
            let before = rest;
            let Some((name, _)) = next_pair(&mut rest) else { return FieldTableBuilder(built) };
            if is_kept(name) {
                built.extend_from_slice(&before[..before.len() - rest.len()]);
            }
        }
    }

    /// Returns the table.
    pub fn build(self) -> FieldTable {
        FieldTable(self.0.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_table_lookup_skips_values_of_every_type() {
        let inner = FieldTableBuilder::default().flag("a", true).build();
        let mut built =
            FieldTableBuilder::default().table("inner", &inner).text("text", "é").flag("f", false);
        for (tag, bytes) in [(b'b', 1), (b's', 2), (b'I', 4), (b'l', 8), (b'd', 8), (b'D', 5), (b'V', 0)] {
            built.name(&char::from(tag).to_string(), tag).extend_from_slice(&vec![0xfe; bytes]);
        }
        built.run("array", b'A', b"unread");
        let table = built.text("last", "found").build();
        assert_eq!(table.get("inner"), Some(FieldValue::Table(&inner.0)));
        assert_eq!((table.text("text"), table.get("f")), (Some("é"), Some(FieldValue::Bool(false))));
        assert_eq!(table.get("b"), Some(FieldValue::Integer(-2)));
        assert_eq!(table.get("s"), Some(FieldValue::Integer(i64::from(i16::from_be_bytes([0xfe; 2])))));
        assert_eq!(table.get("l"), Some(FieldValue::Integer(i64::from_be_bytes([0xfe; 8]))));
        assert_eq!((table.text("last"), table.get("none")), (Some("found"), None));
    }

    #[test]
    fn truncated_table_yields_only_its_complete_pairs() {
        let whole = FieldTableBuilder::default().text("a", "1").text("b", "22").build();
        for cut in 0..whole.0.len() {
            assert!(FieldTable(whole.0.slice(..cut)).pairs().count() < 2, "{cut}");
        }
    }
}
