//! Defines how the catalog is kept in the store of `default`, in the guarded region `=`. With PostgreSQL the
//! same keys are rows of a table that all nodes read, and the region contains only the key of
//! [`guard_write`].
//!
//! | key | value |
//! |---|---|
//! | `=` | empty; makes older versions refuse the store |
//! | `=a` | empty; authentication is on |
//! | `=n` shard | a layout version, then the [`NamespaceRecord`] in bincode |
//! | `=t` id | a cluster token, encoded like any other token |

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Catalog, CatalogWrite};
use crate::access::{decode_token, encode_token};
use crate::codec::{decode_exact, encode_into};
use crate::job::{BadRecord, body_of};
use crate::namespace::NamespaceRecord;
use crate::store::keys::{meta_key, region, region_range};
use crate::store::{Store, Write};

const LAYOUT: u8 = 1;
/// The name of the metadata value with a copy of the namespace's record.
const OWN_RECORD: &str = "namespace-record";

fn key(kind: &[u8], rest: &[u8]) -> Bytes {
    [&[region::NAMESPACES][..], kind, rest].concat().into()
}

/// Returns the write that makes versions without namespaces refuse the store of `default`. Without
/// authentication, such a version would accept the clients of any namespace as its own.
#[must_use]
pub fn guard_write() -> Write {
    Write::Put { key: key(b"", b""), value: Bytes::new() }
}

/// Returns the write that stores a change to the catalog.
#[must_use]
pub fn store_write(write: &CatalogWrite) -> Write {
    match write {
        CatalogWrite::Namespace(record) => {
            let mut value = vec![LAYOUT];
            encode_into(&mut value, record);
            Write::Put { key: key(b"n", &record.shard.to_be_bytes()), value: value.into() }
        }
        CatalogWrite::Token(record) => {
            Write::Put { key: key(b"t", &record.id.0.to_be_bytes()), value: encode_token(record) }
        }
        CatalogWrite::RevokeToken(id) => Write::Delete { key: key(b"t", &id.0.to_be_bytes()) },
        CatalogWrite::RequireAuthentication => Write::Put { key: key(b"a", b""), value: Bytes::new() },
    }
}

/// Returns the write that keeps a copy of a namespace's record in its own store, for its backups.
#[must_use]
pub fn own_record_write(record: &NamespaceRecord) -> Write {
    let mut value = vec![LAYOUT];
    encode_into(&mut value, record);
    Write::Put { key: meta_key(OWN_RECORD), value: value.into() }
}

/// Reads the record of [`own_record_write`]. Backups of older versions have none.
pub fn read_own_record(store: &dyn Store) -> Option<NamespaceRecord> {
    let value = store.get(&meta_key(OWN_RECORD)).ok()??;
    decode_exact(body_of(&value, LAYOUT).ok()?).ok()
}

fn decode(key: &[u8], value: &[u8]) -> Result<Option<CatalogWrite>, BadRecord> {
    match key.get(1) {
        None => Ok(None),
        Some(b'a') => Ok(Some(CatalogWrite::RequireAuthentication)),
        Some(b't') => Ok(Some(CatalogWrite::Token(decode_token(value)?))),
        Some(b'n') => decode_exact::<NamespaceRecord>(body_of(value, LAYOUT)?)
            .map(|record| Some(CatalogWrite::Namespace(record)))
            .map_err(|error| BadRecord::Damaged(error.to_string())),
        Some(kind) => Err(BadRecord::Damaged(format!("unknown kind of record {kind}"))),
    }
}

fn unreadable(error: impl std::fmt::Display) -> String {
    format!("the catalog of namespaces cannot be read: {error}")
}

/// Builds the catalog from its keys and values.
///
/// # Errors
/// Returns a message if a record cannot be read. Ignoring one could hide a namespace or turn authentication
/// off.
pub fn decode_catalog(entries: &BTreeMap<Bytes, Bytes>) -> Result<Catalog, String> {
    let writes = entries.iter().filter_map(|(key, value)| decode(key, value).transpose());
    writes.collect::<Result<_, _>>().map_err(unreadable)
}

/// Reads the catalog from the store of `default`.
///
/// # Errors
/// Returns a message if the store or a record cannot be read.
pub fn read_catalog(store: &dyn Store) -> Result<Catalog, String> {
    let mut entries = BTreeMap::new();
    let (from, to) = region_range(region::NAMESPACES);
    let scanned = store.scan(&from, &to, &mut |key, value| {
        entries.insert(Bytes::copy_from_slice(key), value);
        true
    });
    scanned.map_err(unreadable)?;
    decode_catalog(&entries)
}

/// Returns the writes that make the store of `default` contain `catalog`, which is kept elsewhere. A backup
/// or copy of that store then knows all namespaces. There are none if the catalog was never changed.
///
/// # Errors
/// Returns a message if the store cannot be read.
pub fn mirror_writes(store: &dyn Store, catalog: &Catalog) -> Result<Vec<Write>, String> {
    let stored = read_catalog(store)?;
    if stored == *catalog {
        return Ok(Vec::new());
    }
    let revoked = stored.tokens().filter(|token| catalog.token(token.id).is_none());
    let writes = revoked.map(|token| CatalogWrite::RevokeToken(token.id)).chain(catalog.writes());
    // `Catalog::writes` omits the record of `default` if it has no settings, but the stored one may have
    // some.
    let reset = CatalogWrite::Namespace(NamespaceRecord::default());
    Ok([reset].into_iter().chain(writes).map(|write| store_write(&write)).chain([guard_write()]).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::namespace::NamespaceId;

    /// Later versions must be able to read these bytes.
    #[test]
    fn namespace_record_encoding_matches_the_golden_bytes() {
        let mut record = NamespaceRecord::new(2, "shop".parse().unwrap(), NamespaceId([7; 16]));
        (record.pin, record.settings.max_connections) = (Some("b".parse().unwrap()), Some(5));
        let write = CatalogWrite::Namespace(record);
        let Write::Put { key, value } = store_write(&write) else { panic!("expected a put") };
        assert_eq!(&key[..], b"=n\0\x02");
        assert_eq!(value, [&b"\x01\x02\x04shop"[..], &[7; 16], b"\0\0\x01\x01b\0\0\x01\x05\0"].concat());
        assert_eq!(decode(&key, &value), Ok(Some(write)));
        assert_eq!(decode(&key, &[9]), Err(BadRecord::TooNew(9)));
    }

    proptest! {
        #[test]
        fn decoded_record_is_stored_under_a_key_of_the_same_kind(
            kind in prop::sample::select(b"antx".to_vec()),
            value in prop::collection::vec(0..4_u8, 0..40),
        ) {
            if let Ok(Some(write)) = decode(&[b'=', kind], &value) {
                prop_assert_eq!(store_write(&write).key()[1], kind);
            }
        }
    }
}
