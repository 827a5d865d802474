//! What exchanges of the kind `headers` ask of a message.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A value to compare with a header.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub enum HeaderValue {
    /// Any value will do. Of a message: one that is neither text nor a whole number nor a boolean.
    Any,
    /// A boolean.
    Flag(bool),
    /// A whole number of any width.
    Number(i64),
    /// A text.
    Text(String),
}

/// Finds a header of a message by its name.
pub(super) type FindHeader<'a> = &'a dyn Fn(&str) -> Option<HeaderValue>;

/// The headers that a binding asks for. Without any it takes all messages, or none if one of them has to match.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct HeaderRule {
    /// Whether one that matches is enough.
    pub is_any: bool,
    /// The required values, by the name of the header.
    pub values: BTreeMap<String, HeaderValue>,
}

impl HeaderRule {
    pub(super) fn matches(&self, find: FindHeader<'_>) -> bool {
        let mut holds = self.values.iter().map(|(name, wanted)| {
            find(name).is_some_and(|found| *wanted == HeaderValue::Any || found == *wanted)
        });
        if self.is_any { holds.any(|holds| holds) } else { holds.all(|holds| holds) }
    }

    /// Approximate memory in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        /// A map allocates a whole node for its first entry.
        const NODE_BYTES: usize = 640;
        const ENTRY_BYTES: usize = 128;
        let entry = |(name, value): (&String, &HeaderValue)| {
            ENTRY_BYTES + name.len() + if let HeaderValue::Text(text) = value { text.len() } else { 0 }
        };
        if self.values.is_empty() { 0 } else { NODE_BYTES + self.values.iter().map(entry).sum::<usize>() }
    }

    /// Whether it asks for nothing, as all bindings of other exchanges do.
    pub(super) fn is_empty(&self) -> bool {
        *self == HeaderRule::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_or_one_of_the_headers_must_match() {
        let values = [("format", HeaderValue::Text("pdf".to_owned())), ("pages", HeaderValue::Number(3))];
        let values = values.into_iter().chain([("type", HeaderValue::Any)]);
        let all = HeaderRule {
            is_any: false,
            values: values.map(|(name, value)| (name.to_owned(), value)).collect(),
        };
        let any = HeaderRule { is_any: true, ..all.clone() };
        let matches = |rule: &HeaderRule, message: &[(&str, HeaderValue)]| {
            rule.matches(&|name| {
                message.iter().find(|(found, _)| *found == name).map(|(_, value)| value.clone())
            })
        };
        let pdf = ("format", HeaderValue::Text("pdf".to_owned()));
        let three = [pdf.clone(), ("pages", HeaderValue::Number(3)), ("type", HeaderValue::Flag(false))];
        assert!(matches(&all, &three) && matches(&any, &three));
        let two = [pdf, ("pages", HeaderValue::Text("3".to_owned())), ("type", HeaderValue::Any)];
        assert!(!matches(&all, &two) && matches(&any, &two), "a text is no number");
        assert!(!matches(&all, &[]) && !matches(&any, &[]));
        assert!(matches(&HeaderRule::default(), &[]));
        assert!(!matches(&HeaderRule { is_any: true, ..HeaderRule::default() }, &three));
    }

    #[test]
    fn a_rule_is_read_back() {
        let values = [
            HeaderValue::Any,
            HeaderValue::Flag(true),
            HeaderValue::Number(-1),
            HeaderValue::Text("1".to_owned()),
        ];
        let values = values.into_iter().enumerate().map(|(number, value)| (number.to_string(), value));
        let rule = HeaderRule { is_any: true, values: values.collect() };
        let text = serde_json::to_string(&rule).unwrap();
        assert_eq!(serde_json::from_str::<HeaderRule>(&text).unwrap(), rule, "{text}");
    }
}
