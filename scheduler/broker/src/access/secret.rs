//! Hashes secrets and compares them in constant time. Secrets are never printed.

use sha2::{Digest, Sha256};
use windlass_core::access::{AccessTokenRecord, AccessTokenText};
use windlass_core::text;

/// Minimum length of a token chosen by an operator, since shorter ones can be guessed.
const ADMIN_TOKEN_BYTES_MIN: usize = 16;

/// Hashes a secret with SHA-256. The secrets are 256 random bits, so they do not need a slow password hash.
pub(super) fn hash(secret: &[u8]) -> [u8; 32] {
    Sha256::digest(secret).into()
}

/// Compares two hashes in constant time.
fn same(left: &[u8; 32], right: &[u8; 32]) -> bool {
    left.iter().zip(right).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
}

/// Returns whether `given` is the token that `record` describes.
pub(super) fn matches(record: &AccessTokenRecord, given: &AccessTokenText) -> bool {
    record.id == given.id && same(&record.hash, &hash(given.secret()))
}

/// Derives the Faktory password of a token. The store must keep this password in plain text, so it is derived
/// with a one-way function: reading it from the store gives no access to the other ports.
pub(super) fn faktory_password(token: &AccessTokenText) -> String {
    let sum = Sha256::new().chain_update(b"windlass faktory door").chain_update(token.secret()).finalize();
    format!("wlf_{}_{}", token.id, hex::encode(sum))
}

/// The hash of the configured access token, which has all rights.
#[derive(Clone, PartialEq, Eq)]
pub struct AdminToken([u8; 32]);

impl AdminToken {
    /// Parses a token from the first line of `text`, ignoring surrounding whitespace and quotes.
    ///
    /// # Errors
    /// Returns an error message if the token is too short to be secure.
    pub fn new(text: &str) -> Result<AdminToken, String> {
        let text = text::first_value(text);
        if text.len() < ADMIN_TOKEN_BYTES_MIN {
            return Err(format!(
                "an admin token must have at least {ADMIN_TOKEN_BYTES_MIN} characters; generate one with \
                 `openssl rand -hex 32`"
            ));
        }
        Ok(AdminToken(hash(text.as_bytes())))
    }

    pub(super) fn hash(&self) -> [u8; 32] {
        self.0
    }

    pub(super) fn is(&self, text: &str) -> bool {
        same(&self.0, &hash(text.as_bytes()))
    }
}

impl std::fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AdminToken(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admin_token_has_a_minimum_length_and_is_never_printed() {
        assert!(AdminToken::new("  short \n").is_err());
        let token = AdminToken::new(" 0123456789abcdef\n").unwrap();
        assert!(token.is("0123456789abcdef") && !token.is("0123456789abcdeF"));
        assert!(!format!("{token:?}").contains("0123"));
        for file in ["\u{feff}0123456789abcdef\r\n", "\"0123456789abcdef\"", "0123456789abcdef\nwlf_1\n"] {
            assert!(AdminToken::new(file).unwrap() == token, "{file:?}");
        }
    }
}
