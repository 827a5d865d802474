//! Reads and writes JSON objects while preserving field order and the raw text of values, so that even a
//! 40-digit number is returned unchanged.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The fields of a JSON object. If a name occurs twice, the last value wins.
#[derive(Debug)]
pub(super) struct JsonFields<'a>(pub(super) Vec<(String, &'a RawValue)>);

impl<'a> JsonFields<'a> {
    /// The raw value of a field.
    pub(super) fn get(&self, name: &str) -> Option<&'a RawValue> {
        self.0.iter().find(|(field, _)| field == name).map(|(_, value)| *value)
    }

    /// Normalises field names: a field that matches one of `names` case-insensitively is renamed to it,
    /// unless another field matches exactly. Faktory behaves this way because it uses Go's `encoding/json`
    /// (<https://pkg.go.dev/encoding/json#Unmarshal>), and some clients rely on it by sending `jobType`.
    pub(super) fn known(mut self, names: &[&str]) -> JsonFields<'a> {
        for name in names.iter().filter(|name| self.get(name).is_none()).collect::<Vec<_>>() {
            if let Some((field, _)) = self.0.iter_mut().find(|(field, _)| field.eq_ignore_ascii_case(name)) {
                (*name).clone_into(field);
            }
        }
        self
    }

    /// Deserialises a field. Returns `None` if it is absent or null.
    ///
    /// # Errors
    /// Returns a message that names the field if its value has the wrong type.
    pub(super) fn read<T: Deserialize<'a>>(&self, name: &str) -> Result<Option<T>, String> {
        let Some(value) = self.get(name) else { return Ok(None) };
        serde_json::from_str(value.get()).map_err(|error| format!("invalid JSON: field {name}: {error}"))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for JsonFields<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<JsonFields<'a>, D::Error> {
        struct Read;
        impl<'de> Visitor<'de> for Read {
            type Value = Vec<(String, &'de RawValue)>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields: Vec<(String, &RawValue)> = Vec::new();
                let mut index: HashMap<String, usize> = HashMap::new();
                while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
                    let at = *index.entry(name.clone()).or_insert(fields.len());
                    match fields.get_mut(at) {
                        Some(field) => field.1 = value,
                        None => fields.push((name, value)),
                    }
                }
                Ok(fields)
            }
        }
        deserializer.deserialize_map(Read).map(JsonFields)
    }
}

/// Parses a command's argument as a JSON object. `names` are the protocol's fields, which match
/// case-insensitively.
///
/// # Errors
/// Returns an error message if `text` is not a JSON object.
pub(super) fn object<'a>(text: &'a str, names: &[&str]) -> Result<JsonFields<'a>, String> {
    let fields: JsonFields<'a> =
        serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
    Ok(fields.known(names))
}

/// Removes the whitespace between JSON tokens. Strings and numbers are unchanged.
pub(super) fn compact(text: &str) -> Cow<'_, str> {
    let is_blank = |byte: u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    let mut out: Option<Vec<u8>> = None;
    let (mut in_string, mut escaped) = (false, false);
    for (at, byte) in text.bytes().enumerate() {
        if !in_string && is_blank(byte) {
            out.get_or_insert_with(|| {
                let mut kept = Vec::with_capacity(text.len());
                kept.extend_from_slice(&text.as_bytes()[..at]);
                kept
            });
            continue;
        }
        if let Some(out) = &mut out {
            out.push(byte);
        }
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            _ => {}
        }
    }
    match out {
        None => Cow::Borrowed(text),
        Some(bytes) => {
            Cow::Owned(String::from_utf8(bytes).expect("removing ASCII whitespace keeps UTF-8 valid"))
        }
    }
}

/// Encodes a string as JSON.
pub(super) fn quote(text: &str) -> String {
    serde_json::to_string(text).expect("every string has a JSON form")
}

/// Writes an object field by field.
#[derive(Debug)]
pub(super) struct JsonObject(String);

impl JsonObject {
    pub(super) fn new() -> JsonObject {
        JsonObject("{".to_owned())
    }

    /// Appends a field whose value is JSON already.
    pub(super) fn raw(&mut self, name: &str, value: &str) -> &mut JsonObject {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        self.0.push_str(&quote(name));
        self.0.push(':');
        self.0.push_str(&compact(value));
        self
    }

    /// Appends a string field.
    pub(super) fn text(&mut self, name: &str, value: &str) -> &mut JsonObject {
        self.raw(name, &quote(value))
    }

    /// Closes the object and returns its JSON.
    pub(super) fn end(mut self) -> String {
        self.0.push('}');
        self.0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn compacting_json_removes_only_whitespace_between_tokens() {
        assert_eq!(compact(r#"{ "a b" : [ 1.0e5 ,"\" x\\" , 2 ] }"#), r#"{"a b":[1.0e5,"\" x\\",2]}"#);
        assert!(matches!(compact("[1,2]"), Cow::Borrowed(_)));
    }

    #[test]
    fn last_value_is_used_if_a_json_field_occurs_twice() {
        let fields: JsonFields<'_> = serde_json::from_str(r#"{"a":1,"b":2,"a":3}"#).expect("object");
        let shown: Vec<_> = fields.0.iter().map(|(name, value)| (name.as_str(), value.get())).collect();
        assert_eq!(shown, [("a", "3"), ("b", "2")]);
    }

    #[test]
    fn protocol_fields_match_case_insensitively() {
        let text = r#"{"JobType":1,"ARGS":2,"args":3,"Custom":4,"own":5}"#;
        let fields = object(text, &["jobtype", "args", "custom", "at"]).expect("object");
        let shown: Vec<_> = fields.0.iter().map(|(name, value)| (name.as_str(), value.get())).collect();
        assert_eq!(shown, [("jobtype", "1"), ("ARGS", "2"), ("args", "3"), ("custom", "4"), ("own", "5")]);
    }

    proptest! {
        /// Compacting preserves the JSON value and is idempotent.
        #[test]
        fn compacting_json_preserves_its_value(key in "\\PC{0,8}", value in "\\PC{0,8}", number: i64, gap in "[ \t\r\n]{0,3}") {
            let text = format!("{gap}{{{gap}{}{gap}:{gap}[{number}{gap},{}]{gap}}}{gap}", quote(&key), quote(&value));
            let short = compact(&text).into_owned();
            let read = |text: &str| serde_json::from_str::<serde_json::Value>(text).expect("JSON");
            prop_assert_eq!(read(&text), read(&short));
            prop_assert_eq!(compact(&short), short.as_str());
        }
    }
}
