//! Resolves the paths into JSON payloads that unique keys and `group_by` use.
//!
//! A path is a list of member names and list indexes joined by dots, such as `items.0.sku`. Filters write the
//! same path as `args.items.0.sku`, and other tools begin it with `$.` or `payload.`, so these prefixes are
//! understood too.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;

use super::payload_values::values_at;
use super::{Payload, clip};

/// Prefixes that stand for the whole payload.
const ROOTS: [&str; 3] = ["args.", "payload.", "$."];
/// The maximum number of member names listed in an error message.
const MEMBERS_SHOWN_MAX: usize = 10;
/// The maximum length in bytes of a name or path in an error message.
const NAME_SHOWN_BYTES_MAX: usize = 128;

/// Returns the path that was used, without a root prefix such as `args.`, and the raw JSON values found
/// there.
///
/// The path is first tried as written, because a payload may really have a member named `args`.
pub fn resolve<'a, 'p>(payload: &'a Payload, path: &'p str) -> (&'p str, Vec<&'a str>) {
    let values = values_at(payload, path.split('.'));
    match without_root(path) {
        Some(rest) if values.is_empty() => (rest, values_at(payload, rest.split('.'))),
        _ => (path, values),
    }
}

impl Payload {
    /// Returns whether this is JSON with a value at a path such as `customer.id`.
    pub fn has_value_at(&self, path: &str) -> bool {
        !resolve(self, path).1.is_empty()
    }
}

fn without_root(path: &str) -> Option<&str> {
    ROOTS.iter().find_map(|root| path.strip_prefix(root))
}

/// Checks that a path is not in another notation, such as `items[0].sku` or `/customer/id`.
///
/// # Errors
/// A message that shows the correct spelling.
pub(crate) fn check_spelling(path: &str) -> Result<(), String> {
    let rest = if path.starts_with("$[") { &path[1..] } else { path.strip_prefix("$.").unwrap_or(path) };
    let is_separator = |c| matches!(c, '.' | '[' | ']') || c == '/' && rest.starts_with('/');
    let parts = rest.split(is_separator).map(|part| part.trim().trim_matches(['"', '\'']));
    let correct = parts.filter(|part| !matches!(*part, "" | "*")).collect::<Vec<_>>().join(".");
    match correct.as_str() {
        "" | "$" => {
            Err(format!("the path {:?} does not select a value; use a path such as customer.id", shown(path)))
        }
        _ if correct == rest => Ok(()),
        _ => Err(format!("the path {:?} must be written as {}", shown(path), shown(&correct))),
    }
}

/// Explains that a payload has no value at any of these paths, and lists its members.
pub fn describe_missing(payload: &Payload, paths: &[String]) -> String {
    let list = |names: &mut dyn Iterator<Item = &String>| {
        names.take(MEMBERS_SHOWN_MAX).map(|name| shown(name)).collect::<Vec<_>>().join(", ")
    };
    let members: BTreeMap<String, IgnoredAny> = serde_json::from_slice(&payload.data).unwrap_or_default();
    let has = match members.is_empty() {
        true => "it has no keys".to_owned(),
        false => format!("its keys are {}", list(&mut members.keys())),
    };
    format!("the payload has no value at {} ({has})", list(&mut paths.iter()))
}

fn shown(name: &str) -> String {
    clip(name.to_owned(), NAME_SHOWN_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_path_may_start_with_args_payload_or_a_dollar_sign() {
        let payload = Payload::json(r#"{"a":{"b":[7]}}"#);
        for path in ["a.b.0", "args.a.b.0", "$.a.b.0", "payload.a.b.0"] {
            assert_eq!(resolve(&payload, path), ("a.b.0", vec!["7"]), "{path}");
        }
    }

    #[test]
    fn payload_member_named_args_takes_precedence_over_the_args_prefix() {
        let payload = Payload::json(r#"{"args":{"a":1},"a":2}"#);
        assert_eq!(resolve(&payload, "args.a"), ("args.a", vec!["1"]));
    }

    #[test]
    fn payload_path_in_another_notation_is_refused_with_a_suggestion() {
        for (path, correct) in [
            ("items[0].sku", "items.0.sku"),
            ("$.items[*].sku", "items.sku"),
            ("$['customer']['id']", "customer.id"),
            ("/customer/id", "customer.id"),
            (".customer.id", "customer.id"),
            ("account.", "account"),
            (" order.id", "order.id"),
            ("", "customer.id"),
            ("$", "customer.id"),
        ] {
            let error = check_spelling(path).unwrap_err();
            assert!(error.ends_with(&format!(" {correct}")), "{path}: {error}");
        }
        for path in ["a", "args.a.0", "$.a", "$ref", "first name", "a/b", "客户.id"] {
            assert_eq!(check_spelling(path), Ok(()), "{path}");
        }
    }
}
