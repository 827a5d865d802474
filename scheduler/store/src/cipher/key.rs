//! Defines a key, and the unit that it encrypts.
//!
//! ```text
//!   key  = "wlkey_" | fingerprint (8 hexadecimal digits) | "_" | secret (64 hexadecimal digits)
//!   unit = "WLE1" | fingerprint (4) | salt (24) | ciphertext | tag (16)
//! ```
//!
//! Each unit has an AES-256-GCM key of its own, which HKDF derives from the secret and the random salt. No
//! counter is involved, so neither a crash nor a copy of a store repeats a nonce.

use std::fmt;
use std::sync::Arc;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use windlass_core::store::at_rest::ArchiveKey;

const PREFIX: &str = "wlkey_";
const SECRET_BYTES: usize = 32;
pub(crate) const UNIT_MARK: [u8; 4] = *b"WLE1";
const SALT_BYTES: usize = 24;
const HEAD_BYTES: usize = 8 + SALT_BYTES;
const TAG_BYTES: usize = 16;
/// The bytes by which a unit is larger than its content.
pub(crate) const UNIT_OVERHEAD: usize = HEAD_BYTES + TAG_BYTES;

/// Names a key without revealing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub(crate) u32);

impl Fingerprint {
    /// Stands for data that is not encrypted. No key has this fingerprint.
    pub const NONE: Fingerprint = Fingerprint(0);

    /// Returns the fingerprint of the key that has encrypted `unit`.
    pub(crate) fn of_unit(unit: &[u8]) -> Option<Fingerprint> {
        Some(Fingerprint(u32::from_be_bytes(*unit.strip_prefix(&UNIT_MARK)?.first_chunk()?)))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// The type and position of a unit. Both are authenticated, so a unit is invalid in any other place.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Unit<'a> {
    JournalRecord { lsn: u64 },
    Value { segment: u64, offset: u64 },
    JournalRow,
    Block { id: u64 },
    Index,
    ArchiveSection { number: u64 },
    BackupObject { name: &'a str },
}

impl<'a> Unit<'a> {
    /// Returns the type with the numbers, and the name. They are stored nowhere, but must never change.
    fn context(self) -> ([u8; 17], &'a [u8]) {
        let (kind, first, second, name) = match self {
            Unit::JournalRecord { lsn } => (1, lsn, 0, ""),
            Unit::Value { segment, offset } => (2, segment, offset, ""),
            Unit::JournalRow => (3, 0, 0, ""),
            Unit::Block { id } => (4, id, 0, ""),
            Unit::Index => (5, 0, 0, ""),
            Unit::ArchiveSection { number } => (6, number, 0, ""),
            Unit::BackupObject { name } => (7, 0, 0, name),
        };
        let mut context = [kind; 17];
        context[1..9].copy_from_slice(&first.to_le_bytes());
        context[9..].copy_from_slice(&second.to_le_bytes());
        (context, name.as_bytes())
    }
}

/// A key of the key file. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) fingerprint: Fingerprint,
    secret: Arc<Prk>,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.fingerprint)
    }
}

/// Takes the bytes from the kernel, because the clones of a virtual machine would share the state of a
/// generator in this process.
fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the system provides random bytes");
    bytes
}

/// Returns a new key, as a line of a key file.
pub fn new_key() -> String {
    let secret = random();
    format!("{PREFIX}{}_{}", Key::new(&secret).fingerprint, hex::encode(secret))
}

impl Key {
    fn new(secret: &[u8; SECRET_BYTES]) -> Key {
        let (secret, mut digest) = (Salt::new(HKDF_SHA256, b"windlass store").extract(secret), [0; 32]);
        let filled = secret.expand(&[b"fingerprint"], HKDF_SHA256).and_then(|it| it.fill(&mut digest));
        filled.expect("the length is that of the hash");
        let number = u32::from_be_bytes(*digest.first_chunk().expect("the hash is longer"));
        Key { fingerprint: Fingerprint(number.max(1)), secret: Arc::new(secret) }
    }

    /// Parses a key. The error continues the words "line 1", and does not quote it.
    pub(super) fn parse(text: &str) -> Result<Key, &'static str> {
        let (text, mut secret) = (text.to_ascii_lowercase(), [0; SECRET_BYTES]);
        let (fingerprint, digits) = (text.strip_prefix(PREFIX).and_then(|rest| rest.split_once('_')))
            .ok_or("is not a key; `windlass store key` prints one")?;
        hex::decode_to_slice(digits, &mut secret)
            .map_err(|_| "has a typing error or a second key: a key ends with 64 hexadecimal digits")?;
        Some(Key::new(&secret))
            .filter(|key| key.fingerprint.to_string() == fingerprint)
            .ok_or("has a typing error: the key does not match its fingerprint")
    }

    fn of_unit(&self, salt: &[u8], unit: Unit<'_>) -> (LessSafeKey, Nonce) {
        let (context, name) = unit.context();
        let info = [salt, &context, name];
        let derived = self.secret.expand(&info, &AES_256_GCM).expect("the length is that of the hash");
        // The key is used only once.
        (LessSafeKey::new(UnboundKey::from(derived)), Nonce::assume_unique_for_key([0; 12]))
    }

    /// Appends a unit with this content to `out`.
    pub(crate) fn encrypt(&self, unit: Unit<'_>, content: &[u8], out: &mut Vec<u8>) {
        let salt: [u8; SALT_BYTES] = random();
        let (start, (key, nonce)) = (out.len() + HEAD_BYTES, self.of_unit(&salt, unit));
        out.reserve(content.len() + UNIT_OVERHEAD);
        for part in [&UNIT_MARK[..], &self.fingerprint.0.to_be_bytes(), &salt, content] {
            out.extend_from_slice(part);
        }
        let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut out[start..]);
        out.extend_from_slice(tag.expect("a unit is far below 64 GiB").as_ref());
    }

    /// Returns the content of a unit, or `None` if it has been changed or moved.
    pub(super) fn decrypt(&self, unit: Unit<'_>, bytes: &[u8]) -> Option<Vec<u8>> {
        let (head, encrypted) = bytes.split_at_checked(HEAD_BYTES)?;
        let ((key, nonce), mut content) = (self.of_unit(&head[8..], unit), encrypted.to_vec());
        let length = key.open_in_place(nonce, Aad::empty(), &mut content).ok()?.len();
        content.truncate(length);
        Some(content)
    }
}

impl ArchiveKey for Key {
    fn encrypt_section(&self, number: u64, section: &[u8]) -> Vec<u8> {
        let mut unit = Vec::new();
        self.encrypt(Unit::ArchiveSection { number }, section, &mut unit);
        unit
    }
}
