//! Opens the target of a continuous backup, and protects each object with a checksum.
//!
//! ```text
//!   object = "WINDLOBJ" | format (4) | CRC-32C of the format, the name and the body (4) | body
//! ```

mod bucket;
mod directory;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use windlass_core::backup::{BASES, LOG, PARTS, RUNS, Target, TargetError};

const MAGIC: &[u8] = b"WINDLOBJ";
const FORMAT: u32 = 1;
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
    pub fn open(&self, with_role: bool) -> Result<Arc<dyn Target>, String> {
        Ok(match self {
            Location::Directory(path) => Arc::new(directory::Directory(path.clone())),
            Location::Bucket(name, prefix) => Arc::new(bucket::Bucket::open(name, prefix, with_role)?),
        })
    }
}

fn header(format: u32, name: &str, body: &[u8]) -> Vec<u8> {
    let format = format.to_le_bytes();
    let crc = [&format, name.as_bytes(), body].into_iter().fold(0, crc32c::crc32c_append);
    [MAGIC, &format, &crc.to_le_bytes()].concat()
}

/// Returns the body of an object. `object` is `None` if it is missing.
fn unpack(folder: &str, name: &str, object: Option<Bytes>) -> Result<Bytes, TargetError> {
    let checked = object.and_then(|object| {
        let (found, body) = object.split_at_checked(HEADER_BYTES)?;
        let format = u32::from_le_bytes(*found[MAGIC.len()..].first_chunk()?);
        (found == header(format, name, body)).then(|| (format, object.slice(HEADER_BYTES..)))
    });
    match checked {
        Some((FORMAT, body)) => Ok(body),
        Some((format, _)) => Err(TargetError::Foreign(format!(
            "the backup has format {format}, but this program supports only format {FORMAT}; upgrade Windlass"
        ))),
        None => Err(TargetError::Damaged(format!("{folder}/{name}"))),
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
    let _ = unpack("", "1", Some(Bytes::copy_from_slice(bytes)));
    let object = Some(Bytes::from([&header(FORMAT, "1", bytes), bytes].concat()));
    assert_eq!(unpack("", "1", object.clone()).as_deref(), Ok(bytes));
    assert!(unpack("", "2", object).is_err());
    windlass_core::backup::fuzz(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_byte_is_damage_and_a_later_format_is_refused() {
        let object = |format| [&header(format, "1", b"body")[..], b"body"].concat();
        assert!(matches!(unpack("log", "1", Some(object(2).into())), Err(TargetError::Foreign(_))));
        for at in 0..object(FORMAT).len() {
            let mut changed = object(FORMAT);
            changed[at] ^= 1;
            assert_eq!(
                unpack("log", "1", Some(changed.into())),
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
