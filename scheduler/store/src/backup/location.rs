//! Opens the target of a continuous backup, and protects each object with a checksum.
//!
//! ```text
//!   object = "WINDLOBJ" | format (4) | CRC-32C of the format, the name and the body (4) | body
//! ```
//!
//! In format 2, the body is an [encrypted unit](crate::cipher).

mod bucket;
mod directory;

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use windlass_core::backup::{BASES, LOG, PARTS, RUNS, Target, TargetError};

use crate::cipher::{DecryptError, Fingerprint, Fingerprints, Keys, Unit};
use crate::support::mutex::lock;

const MAGIC: &[u8] = b"WINDLOBJ";
const FORMAT: u32 = 1;
const FORMAT_ENCRYPTED: u32 = 2;
const HEADER_BYTES: usize = 16;

/// The place of a target.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// An absolute path.
    Directory(PathBuf),
    /// The name of a bucket, and a prefix without slashes at its ends.
    Bucket(String, String),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.display().fmt(f),
            Location::Bucket(name, prefix) => write!(f, "s3://{name}/{prefix}"),
        }
    }
}

impl Location {
    /// Parses a directory or `s3://BUCKET/PREFIX`. The error continues the words "the value is", and does not
    /// quote it.
    pub fn parse(text: &str) -> Result<Location, String> {
        let Some((scheme, rest)) = text.split_once("://") else {
            let path = std::path::absolute(text).map_err(|error| format!("not a directory: {error}"))?;
            return Ok(Location::Directory(path.components().collect()));
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name =
            !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it));
        match object_store::path::Path::parse(prefix) {
            Ok(path) if scheme.eq_ignore_ascii_case("s3") && is_name && !prefix.contains('?') => {
                Ok(Location::Bucket(name.to_owned(), path.into()))
            }
            _ => Err("neither a directory nor s3://BUCKET/PREFIX; the address of the service belongs in \
                      AWS_ENDPOINT_URL, and its keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                .to_owned()),
        }
    }

    /// Whether this is a bucket, or a directory to which a backup has been written.
    pub fn may_have_backup(&self) -> bool {
        let Location::Directory(path) = self else { return true };
        let may_exist = |folder| !matches!(path.join(folder).try_exists(), Ok(false));
        !path.is_file() && [RUNS, LOG, BASES, PARTS].into_iter().any(may_exist)
    }

    /// Creates a client, without a request. Its methods must not be called in an asynchronous task. Only
    /// `with_role` may it ask the machine's metadata service for keys.
    pub fn open(&self, with_role: bool, packer: &Packer) -> Result<Arc<dyn Target>, String> {
        Ok(match self {
            Location::Directory(path) => Arc::new(directory::Directory(path.clone(), packer.clone())),
            Location::Bucket(name, prefix) => {
                Arc::new(bucket::Bucket::open(name, prefix, with_role, packer.clone())?)
            }
        })
    }
}

fn header(format: u32, name: &str, body: &[u8]) -> Vec<u8> {
    let format = format.to_le_bytes();
    let crc = [&format, name.as_bytes(), body].into_iter().fold(0, crc32c::crc32c_append);
    [MAGIC, &format, &crc.to_le_bytes()].concat()
}

/// Turns bodies into objects and back. Its clones share the list of the keys that they have seen.
#[derive(Debug, Clone)]
pub struct Packer {
    keys: Keys,
    seen: Arc<Mutex<Fingerprints>>,
}

impl Packer {
    /// Creates a packer that encrypts with the first of `keys`, if there are any.
    pub fn new(keys: &Keys) -> Packer {
        Packer { keys: keys.clone(), seen: Arc::default() }
    }

    /// Returns the keys of the objects that have been read.
    pub fn seen_keys(&self) -> Fingerprints {
        lock(&self.seen).clone()
    }

    /// Returns the two parts of an object.
    fn pack(&self, name: &str, body: Bytes) -> [Bytes; 2] {
        let Some(key) = self.keys.first() else { return [header(FORMAT, name, &body).into(), body] };
        let mut unit = Vec::new();
        key.encrypt(Unit::BackupObject { name }, &body, &mut unit);
        [header(FORMAT_ENCRYPTED, name, &unit).into(), unit.into()]
    }

    /// Returns the body of an object. `object` is `None` if it is missing.
    fn unpack(&self, folder: &str, name: &str, object: Option<Bytes>) -> Result<Bytes, TargetError> {
        let damaged = || TargetError::Damaged(format!("{folder}/{name}"));
        let checked = object.and_then(|object| {
            let (found, body) = object.split_at_checked(HEADER_BYTES)?;
            let format = u32::from_le_bytes(*found[MAGIC.len()..].first_chunk()?);
            (found == header(format, name, body)).then(|| (format, object.slice(HEADER_BYTES..)))
        });
        let (key, body) = match checked.ok_or_else(damaged)? {
            (FORMAT, body) => (Some(Fingerprint::NONE), body),
            (FORMAT_ENCRYPTED, unit) => match self.keys.decrypt(Unit::BackupObject { name }, &unit) {
                Ok(body) => (Fingerprint::of_unit(&unit), body.into()),
                Err(DecryptError::Missing(missing)) => return Err(TargetError::Foreign(missing.to_string())),
                Err(DecryptError::Invalid) => return Err(damaged()),
            },
            (format, _) => {
                return Err(TargetError::Foreign(format!(
                    "the backup has format {format}, but this program supports only formats up to \
                     {FORMAT_ENCRYPTED}; upgrade Windlass"
                )));
            }
        };
        lock(&self.seen).extend(key);
        Ok(body)
    }
}

/// Reads `bytes` as a location, an object, and each kind of name and body. Returns whether it is a name or
/// body.
///
/// # Panics
/// Panics if a value does not survive a round trip, or is accepted under another name.
pub fn fuzz(bytes: &[u8]) -> bool {
    if let Ok(location @ Location::Bucket(..)) = Location::parse(&String::from_utf8_lossy(bytes)) {
        assert_eq!(Location::parse(&location.to_string()), Ok(location));
    }
    let packer = Packer::new(&Keys::default());
    let _ = packer.unpack("", "1", Some(Bytes::copy_from_slice(bytes)));
    let object = Some(Bytes::from([&header(FORMAT, "1", bytes), bytes].concat()));
    assert_eq!(packer.unpack("", "1", object.clone()).as_deref(), Ok(bytes));
    assert!(packer.unpack("", "2", object).is_err());
    windlass_core::backup::fuzz(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_byte_is_damage_and_a_later_format_is_refused() {
        let object = |format| [&header(format, "1", b"body")[..], b"body"].concat();
        let packer = Packer::new(&Keys::default());
        assert!(matches!(packer.unpack("log", "1", Some(object(3).into())), Err(TargetError::Foreign(_))));
        for at in 0..object(FORMAT).len() {
            let mut changed = object(FORMAT);
            changed[at] ^= 1;
            assert_eq!(
                packer.unpack("log", "1", Some(changed.into())),
                Err(TargetError::Damaged("log/1".to_owned()))
            );
        }
    }

    #[test]
    fn location_is_normalised_and_never_has_a_secret() {
        for (text, shown) in [("S3://a/b/c/", "s3://a/b/c"), ("s3://a", "s3://a/"), ("/mnt//b/.", "/mnt/b")] {
            assert_eq!(Location::parse(text).unwrap().to_string(), shown);
        }
        for text in ["s3://id:hunter2@a/b", "s3://a/b?key=hunter2", "https://a/b", "s3://", "s3://a/../b", ""]
        {
            assert!(!Location::parse(text).unwrap_err().contains("hunter2"), "{text}");
        }
    }
}
