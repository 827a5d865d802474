//! Finds the values at a path in a JSON payload. Only the objects and lists on the path are parsed.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::{Payload, amqp};

/// The maximum number of values tested per job. A path through nested lists can match many.
pub(crate) const VALUES_MAX: usize = 10_000;

/// Returns the raw JSON text of each value at a path in the payload, which may lack a content type.
pub(super) fn values_at<'a, 'p>(payload: &'a Payload, path: impl Iterator<Item = &'p str>) -> Vec<&'a str> {
    let may_be_json = payload.is_json() || payload.content_type == amqp::UNTYPED;
    let text = std::str::from_utf8(&payload.data).ok().filter(|_| may_be_json);
    values_in(text.map(str::trim), path)
}

pub(crate) fn values_in<'a, 'p>(json: Option<&'a str>, path: impl Iterator<Item = &'p str>) -> Vec<&'a str> {
    let mut found: Vec<&str> = json.into_iter().collect();
    for part in path {
        found = found.into_iter().flat_map(|value| children(value, part)).take(VALUES_MAX).collect();
    }
    found
}

/// Returns the values that one path segment selects in `value`. In a list the segment is applied to every
/// element, unless it is an index.
fn children<'a>(value: &'a str, part: &str) -> Vec<&'a str> {
    match value.as_bytes().first() {
        Some(b'{') => member(value, part).into_iter().collect(),
        Some(b'[') => match part.parse::<usize>() {
            Ok(index) => elements(value).into_iter().nth(index).into_iter().collect(),
            Err(_) => elements(value).into_iter().filter_map(|element| member(element, part)).collect(),
        },
        _ => Vec::new(),
    }
}

fn member<'a>(value: &'a str, key: &str) -> Option<&'a str> {
    if !value.starts_with('{') {
        return None;
    }
    let mut reader = serde_json::Deserializer::from_str(value);
    reader.deserialize_map(MemberSeed(key)).ok().flatten().map(|raw| raw.get().trim())
}

pub(crate) fn elements(value: &str) -> Vec<&str> {
    let mut reader = serde_json::Deserializer::from_str(value);
    reader.deserialize_seq(ElementsSeed).unwrap_or_default()
}

/// Deserializes one member of an object.
struct MemberSeed<'k>(&'k str);

impl<'de> Visitor<'de> for MemberSeed<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(key) = map.next_key::<Cow<'de, str>>()? {
            // If a key is duplicated, the last value wins, as in most parsers.
            if key == self.0 {
                found = Some(map.next_value()?);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }
}

/// Deserializes the elements of a list.
struct ElementsSeed;

impl<'de> Visitor<'de> for ElementsSeed {
    type Value = Vec<&'de str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let mut out = Vec::new();
        while let Some(value) = seq.next_element::<&'de RawValue>()? {
            if out.len() < VALUES_MAX {
                out.push(value.get().trim());
            }
        }
        Ok(out)
    }
}
