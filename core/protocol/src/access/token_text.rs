//! Defines the text of an access token, `wl_<id>_<secret>`. Because the text contains the id, verifying a
//! token takes one lookup and one hash comparison. The prefix lets scanners find tokens that leaked into a
//! repository or log.
//!
//! A token of a namespace other than `default` ends with `.<namespace>`, so that a client which cannot name a
//! namespace in its address still reaches the right one.

use std::fmt;

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::namespace::NamespaceName;

/// Prefix of every token.
const MARK: &str = "wl_";
/// Prefix of every password for the Faktory port.
const FAKTORY_MARK: &str = "wlf_";
/// The length of a secret in bytes. 256 random bits cannot be guessed, so a fast hash is enough to store
/// them.
const SECRET_BYTES: usize = 32;

/// The id of an access token. It is not secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct AccessTokenId(pub u64);

impl AccessTokenId {
    /// Parses an id. Returns `None` if the text is not a valid id.
    pub fn parse(text: &str) -> Option<AccessTokenId> {
        from_hex(text).map(u64::from_be_bytes).map(AccessTokenId)
    }
}

impl fmt::Display for AccessTokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Serialize for AccessTokenId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for AccessTokenId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<AccessTokenId, D::Error> {
        let text = String::deserialize(deserializer)?;
        AccessTokenId::parse(&text).ok_or_else(|| serde::de::Error::custom("this is not the id of a token"))
    }
}

/// A token in plain text. `Debug` omits the secret.
///
/// ```
/// use windlass_protocol::access::AccessTokenText;
/// let token = AccessTokenText::new(0x1234, [7; 32]);
/// assert!(token.to_text().starts_with("wl_0000000000001234_0707"));
/// assert_eq!(AccessTokenText::parse(&token.to_text()), Some(token));
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct AccessTokenText {
    /// The token's id.
    pub id: AccessTokenId,
    secret: [u8; SECRET_BYTES],
}

impl AccessTokenText {
    /// Creates a token from random numbers.
    pub fn new(id: u64, secret: [u8; SECRET_BYTES]) -> AccessTokenText {
        AccessTokenText { id: AccessTokenId(id), secret }
    }

    /// Returns the namespace that a token's text ends with. Returns `None` for a token of `default`, for a
    /// cluster token, and for a text that is not a token.
    pub fn namespace_of(text: &str) -> Option<NamespaceName> {
        let text = crate::text::value(text);
        AccessTokenText::parse(text)?;
        NamespaceName::new(text.split_once('.')?.1).ok()
    }

    /// Parses a token, with or without a namespace. Returns `None` if the text is not a valid token.
    pub fn parse(text: &str) -> Option<AccessTokenText> {
        let text = match text.trim().split_once('.') {
            Some((token, namespace)) => NamespaceName::new(namespace).ok().map(|_| token)?,
            None => text.trim(),
        };
        let (id, secret) = text.strip_prefix(MARK)?.split_once('_')?;
        let id = AccessTokenId::parse(id)?;
        Some(AccessTokenText { id, secret: from_hex(secret)? })
    }

    /// Returns the secret part, from which the stored hash is computed.
    pub fn secret(&self) -> &[u8; SECRET_BYTES] {
        &self.secret
    }

    /// Returns the complete text including the secret. Show it only to the user for whom the token was
    /// created.
    pub fn to_text(&self) -> String {
        let secret = hex::encode(self.secret);
        format!("{MARK}{}_{secret}", self.id)
    }

    /// Like [`to_text`](AccessTokenText::to_text), for a token of the given namespace.
    pub fn to_text_in(&self, namespace: &NamespaceName) -> String {
        if namespace.is_default() { self.to_text() } else { format!("{}.{namespace}", self.to_text()) }
    }
}

impl fmt::Debug for AccessTokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MARK}{}_…", self.id)
    }
}

/// Redacts the secrets of tokens and Faktory passwords in a text that will be logged. A token becomes
/// `wl_<id>_…`.
pub fn without_secrets(text: &str) -> String {
    [MARK, FAKTORY_MARK].into_iter().fold(text.to_owned(), |text, mark| {
        let mut parts = text.split(mark);
        let first = parts.next().unwrap_or_default().to_owned();
        parts.fold(first, |mut out, part| {
            out.push_str(mark);
            match part.split_once('_').filter(|(id, _)| AccessTokenId::parse(id).is_some()) {
                None => out.push_str(part),
                Some((id, secret)) => {
                    let behind = secret.trim_start_matches(|c: char| c.is_ascii_alphanumeric());
                    out.extend([id, "_…", behind]);
                }
            }
            out
        })
    })
}

/// Decodes hexadecimal digits. They must be in lower case, so that a token has only one spelling.
fn from_hex<const BYTES: usize>(text: &str) -> Option<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.contains(char::is_uppercase)).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_tokens_are_not_parsed() {
        let good = AccessTokenText::new(1, [0xAB; 32]).to_text();
        assert!(AccessTokenText::parse(&format!("{good}\n")).is_some());
        for bad in [
            "",
            "wl_",
            "wl__",
            &good[1..],
            &good[..good.len() - 1],
            &good.to_uppercase(),
            &format!("{good}0"),
        ] {
            assert!(AccessTokenText::parse(bad).is_none(), "{bad}");
        }
        assert!(!format!("{:?}", AccessTokenText::parse(&good)).contains("abab"));
    }

    #[test]
    fn token_of_a_namespace_ends_with_its_name() {
        let (token, shop) = (AccessTokenText::new(1, [0xAB; 32]), NamespaceName::new("shop.eu").unwrap());
        let text = token.to_text_in(&shop);
        assert_eq!(AccessTokenText::parse(&text), Some(token.clone()));
        assert_eq!(AccessTokenText::namespace_of(&format!("\"{text}\"\n")), Some(shop));
        assert_eq!(without_secrets(&text), "wl_0000000000000001_….shop.eu");
        for plain in [token.to_text_in(&NamespaceName::default()), "my.admin.password".to_owned()] {
            assert_eq!(AccessTokenText::namespace_of(&plain), None, "{plain}");
        }
        assert_eq!(AccessTokenText::parse(&format!("{}.", token.to_text())), None);
    }

    #[test]
    fn secrets_are_redacted_anywhere_in_a_text() {
        let token = AccessTokenText::new(0x12, [0xab; 32]).to_text();
        let short = "wl_0000000000000012_…";
        assert_eq!(
            without_secrets(&format!("DELETE /tokens/{token}?x, {token}")),
            format!("DELETE /tokens/{short}?x, {short}")
        );
        assert_eq!(without_secrets(&token[..50]), short, "a truncated secret must be redacted too");
        assert_eq!(without_secrets("wlf_0000000000000012_99aa"), "wlf_0000000000000012_…");
        for plain in ["", "token mail_2", "wl_", "wl_night_shift", "über wl_12_x"] {
            assert_eq!(without_secrets(plain), plain);
        }
    }
}
