//! Defines the name of a namespace.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::id::{InvalidName, check_name};
use crate::limits;

const DEFAULT: &str = "default";

/// The name of a namespace: 1 to 63 ASCII letters, digits, `_`, `.` or `-`, beginning with a letter or digit.
/// Names are case-sensitive, and need no escaping in a URL. The default value is `default`.
///
/// ```
/// use windlass_protocol::namespace::NamespaceName;
/// assert!("shop-eu.1".parse::<NamespaceName>().is_ok());
/// assert!("shop/eu".parse::<NamespaceName>().is_err());
/// assert!(NamespaceName::default().is_default());
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NamespaceName(Arc<str>);

impl NamespaceName {
    /// Validates the exact text. [`str::parse`] also trims surrounding whitespace.
    ///
    /// # Errors
    /// [`InvalidName`] names the violated rule.
    pub fn new(name: &str) -> Result<NamespaceName, InvalidName> {
        check_name("namespace name", name, limits::NAMESPACE_NAME_BYTES_MAX, "_ . -")?;
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
            return Err(InvalidName("a namespace name must begin with a letter or a digit".to_owned()));
        }
        Ok(NamespaceName(Arc::from(name)))
    }

    /// Returns the namespace that an AMQP virtual host names. `shop` and `/shop` are the same, and `/` names
    /// none. So does the empty text, which some clients send for a URL that ends in `/`.
    ///
    /// # Errors
    /// [`InvalidName`] if no namespace can have this name.
    pub fn of_virtual_host(host: &str) -> Result<Option<NamespaceName>, InvalidName> {
        let name = host.strip_prefix('/').unwrap_or(host);
        (!name.is_empty()).then(|| NamespaceName::new(name)).transpose()
    }

    /// Returns whether this is the namespace `default`.
    pub fn is_default(&self) -> bool {
        &*self.0 == DEFAULT
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for NamespaceName {
    fn default() -> NamespaceName {
        NamespaceName(Arc::from(DEFAULT))
    }
}

impl FromStr for NamespaceName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<NamespaceName, InvalidName> {
        NamespaceName::new(text.trim_matches(crate::text::is_blank))
    }
}

impl TryFrom<String> for NamespaceName {
    type Error = InvalidName;

    fn try_from(text: String) -> Result<NamespaceName, InvalidName> {
        text.parse()
    }
}

impl From<NamespaceName> for String {
    fn from(name: NamespaceName) -> String {
        name.as_str().to_owned()
    }
}

impl fmt::Display for NamespaceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NamespaceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Encode for NamespaceName {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.as_str().encode(encoder)
    }
}

impl<C> Decode<C> for NamespaceName {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<NamespaceName, DecodeError> {
        NamespaceName::new(&String::decode(decoder)?).map_err(|e| DecodeError::OtherString(e.0))
    }
}

bincode::impl_borrow_decode!(NamespaceName);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn invalid_names_are_refused_with_the_violated_rule() {
        let long = "x".repeat(64);
        for (name, rule) in [
            ("", "1 to 63 bytes"),
            (long.as_str(), "1 to 63 bytes"),
            ("..", "must begin with"),
            ("-f", "must begin with"),
            ("a/b", "character '/'"),
            ("商店", "character '商'"),
        ] {
            let error = NamespaceName::new(name).unwrap_err().0;
            assert!(error.contains(rule), "{name}: {error}");
        }
        assert_eq!("\u{feff} shop\n".parse::<NamespaceName>().unwrap().as_str(), "shop");
    }

    #[test]
    fn virtual_host_names_a_namespace_with_or_without_a_slash() {
        let named = |host| NamespaceName::of_virtual_host(host).map(|name| name.map(String::from));
        assert_eq!([named("/"), named("")], [Ok(None), Ok(None)]);
        assert_eq!([named("/shop"), named("shop")], [0; 2].map(|_| Ok(Some("shop".to_owned()))));
        assert!(named("//").is_err() && named("a/b").is_err());
    }

    proptest! {
        #[test]
        fn accepted_names_need_no_escaping(text in "\\PC{0,8}|[a-zA-Z0-9_.-]{0,70}") {
            if let Ok(name) = NamespaceName::new(&text) {
                prop_assert_eq!(name.as_str(), &text);
                prop_assert!(text.len() <= 63 && !text.starts_with(['.', '-', '_']));
                prop_assert!(text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b)));
            }
        }
    }
}
