//! The Faktory handshake: the server's `HI`, the client's `HELLO` and the password challenge.
//!
//! The password is sent as salted, iterated SHA-256. Clients of protocol version 1 hash it only once.

use sha2::{Digest, Sha256};
use windlass_core::access::Caller;
use windlass_core::text;

use crate::json::object;

/// Minimum number of hash iterations in a challenge.
const ROUNDS_MIN: u64 = 4_000;
/// Exclusive upper bound of the number of hash iterations.
const ROUNDS_END: u64 = 8_096;
/// The protocol version. Clients of this version or later hash the password as many times as the server
/// requests; older clients hash it once.
const VERSION: u64 = 2;
/// The length of a hash in hexadecimal digits.
const HASH_DIGITS: usize = 64;
/// Maximum stored length of a client's host name or label, in bytes.
const TEXT_BYTES_MAX: usize = 256;
/// Maximum number of labels that are stored for a client.
const LABELS_MAX: usize = 32;

/// A password that is redacted in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

impl Password {
    /// Creates a password. Returns `None` for an empty text, which would give no protection.
    pub fn new(text: &str) -> Option<Password> {
        let text = text.trim_end_matches(['\r', '\n']);
        (!text.is_empty()).then(|| Password(text.to_owned()))
    }

    /// Returns the accepted forms of the password: as configured and, if it is quoted, also without the
    /// quotes. Docker's `--env-file` keeps quotes, so clients may send either form.
    pub(super) fn forms(&self) -> impl Iterator<Item = &str> {
        let bare = text::value(&self.0);
        // Omit the unquoted form if it is empty, because an empty password must never be accepted.
        [&*self.0].into_iter().chain((!bare.is_empty() && bare != self.0).then_some(bare))
    }
}

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password(…)")
    }
}

/// The password challenge of one connection. The valid passwords are looked up only when the client responds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Challenge {
    salt: String,
    rounds: u64,
}

impl Challenge {
    /// Creates a challenge from two random numbers.
    pub(super) fn new(random: [u64; 2]) -> Challenge {
        let rounds = ROUNDS_MIN + random[1] % (ROUNDS_END - ROUNDS_MIN);
        Challenge { salt: format!("{:x}", random[0] >> 1), rounds }
    }

    /// Returns the caller whose password matches the client's hash. All passwords are tried, so a wrong hash
    /// takes as long as a correct one.
    pub(super) fn verify<'a>(
        &self,
        hello: &FaktoryHello,
        passwords: impl IntoIterator<Item = (Caller, &'a str)>,
    ) -> Option<Caller> {
        let given = hello.pwdhash.as_deref().unwrap_or_default().as_bytes();
        if given.len() != HASH_DIGITS {
            // Skip the thousands of hash iterations if the client sent no well-formed hash.
            return None;
        }
        let rounds = if hello.v.unwrap_or(1) < VERSION { 1 } else { self.rounds };
        let mut verified = None;
        for (caller, password) in passwords {
            let expected = hash(password, &self.salt, rounds);
            let differ = expected.as_bytes().iter().zip(given).fold(0, |differ, (a, b)| differ | (a ^ b));
            if differ == 0 {
                verified = Some(caller);
            }
        }
        verified
    }
}

/// Returns the `HI` line. Its format is fixed, because clients compare it byte by byte.
pub(super) fn greeting_line(challenge: Option<&Challenge>) -> String {
    match challenge {
        None => format!("+HI {{\"v\":{VERSION}}}\r\n"),
        Some(Challenge { salt, rounds, .. }) => {
            format!("+HI {{\"v\":{VERSION},\"i\":{rounds},\"s\":\"{salt}\"}}\r\n")
        }
    }
}

/// Hashes the password and salt with SHA-256, `rounds` times in total, and returns the result in hexadecimal.
fn hash(password: &str, salt: &str, rounds: u64) -> String {
    let mut sum = Sha256::new().chain_update(password).chain_update(salt).finalize();
    for _ in 1..rounds {
        sum = Sha256::digest(sum);
    }
    hex::encode(sum)
}

/// The argument of a client's `HELLO`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct FaktoryHello {
    v: Option<u64>,
    pub(super) hostname: Option<String>,
    /// The worker id, which only worker processes send. It is never an empty string.
    pub(super) wid: Option<String>,
    pub(super) pid: Option<i64>,
    pub(super) labels: Option<Vec<String>>,
    pwdhash: Option<String>,
}

impl FaktoryHello {
    /// Parses the argument of `HELLO`. Returns `None` if it is invalid.
    pub(super) fn read(text: &str) -> Option<FaktoryHello> {
        let fields = object(text, &["v", "hostname", "wid", "pid", "labels", "pwdhash"]).ok()?;
        let labels: Option<Vec<String>> = fields.read("labels").ok()?;
        Some(FaktoryHello {
            v: fields.read("v").ok()?,
            hostname: fields.read("hostname").ok()?.map(clipped),
            wid: fields.read::<String>("wid").ok()?.filter(|wid| !wid.is_empty()),
            pid: fields.read("pid").ok()?,
            labels: labels.map(|labels| labels.into_iter().take(LABELS_MAX).map(clipped).collect()),
            pwdhash: fields.read("pwdhash").ok()?,
        })
    }
}

fn clipped(text: String) -> String {
    windlass_core::job::clip(text, TEXT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_password_is_accepted_with_and_without_quotes() {
        let forms = |text: &str| -> Vec<String> {
            Password::new(text).iter().flat_map(Password::forms).map(str::to_owned).collect()
        };
        assert_eq!(forms("secret\r\n"), ["secret"]);
        assert_eq!(forms("\"secret\""), ["\"secret\"", "secret"]);
        assert_eq!(forms("\"\""), ["\"\""], "an empty password is never accepted");
        assert_eq!(forms(" "), [" "]);
    }
    use windlass_core::access::Principal;

    /// This test vector comes from the test suites of Faktory clients.
    #[test]
    fn password_hash_matches_the_client_test_vector() {
        let expected = "6d877f8e5544b1f2598768f817413ab8a357afffa924dedae99eb91472d4ec30";
        assert_eq!(hash("foobar", "55104dc76695721d", 1_545), expected);
    }

    #[test]
    fn version_1_client_hashes_the_password_once() {
        let challenge = Challenge::new([7, 9]);
        let is_verified = |hello: &FaktoryHello| {
            let caller = |name| Caller::unlimited(Principal::Password, name);
            let verified = challenge.verify(hello, [(caller("right"), "secret"), (caller("wrong"), "other")]);
            verified.is_some_and(|caller| caller.name == "right")
        };
        let hello = |v: &str, rounds| {
            let pwdhash = hash("secret", &challenge.salt, rounds);
            FaktoryHello::read(&format!("{{{v}\"pwdhash\":\"{pwdhash}\"}}")).expect("fine")
        };
        assert!(is_verified(&hello("\"v\":2,", challenge.rounds)));
        assert!(is_verified(&hello("", 1)));
        assert!(is_verified(&hello("\"v\":1,", 1)));
        assert!(!is_verified(&hello("\"v\":2,", 1)));
        assert!(!is_verified(&hello("", challenge.rounds)));
        assert!(!is_verified(&FaktoryHello::default()));
    }

    #[test]
    fn greeting_has_the_exact_format_that_clients_expect() {
        assert_eq!(greeting_line(None), "+HI {\"v\":2}\r\n");
        let challenge = Challenge::new([u64::MAX, 3]);
        assert_eq!(
            greeting_line(Some(&challenge)),
            "+HI {\"v\":2,\"i\":4003,\"s\":\"7fffffffffffffff\"}\r\n"
        );
    }

    #[test]
    fn hello_with_wrong_field_types_is_rejected() {
        assert!(FaktoryHello::read("{}").is_some());
        assert!(
            FaktoryHello::read(r#"{"labels":null,"username":"u","wid":""}"#).is_some_and(|h| h.wid.is_none())
        );
        assert!(
            FaktoryHello::read(r#"{"Wid":"w","PwdHash":""}"#)
                .is_some_and(|h| h.wid.is_some() && h.pwdhash.is_some())
        );
        for wrong in ["", "[]", "{\"pid\":\"1\"}", "{\"labels\":[1]}", "{\"v\":-1}", "nope"] {
            assert!(FaktoryHello::read(wrong).is_none(), "{wrong}");
        }
    }
}
