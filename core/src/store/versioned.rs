//! Encodes the records of workflows, steps and streams. Each begins with a byte that names its layout.

use bytes::Bytes;

use super::ReadError;
use crate::codec;

const LAYOUT: u8 = 1;
/// The layout of a record that is followed by an extension.
const EXTENDED: u8 = 2;

pub(crate) fn encode(record: &impl bincode::Encode) -> Bytes {
    let mut bytes = vec![LAYOUT];
    codec::encode_into(&mut bytes, record);
    bytes.into()
}

/// Encodes a record with its extension. If that has its default value, older versions can read the record.
pub(crate) fn encode_extended<E: bincode::Encode + Default + PartialEq>(
    record: &impl bincode::Encode,
    extension: &E,
) -> Bytes {
    if *extension == E::default() {
        return encode(record);
    }
    let mut bytes = vec![EXTENDED];
    codec::encode_into(&mut bytes, &(record, extension));
    bytes.into()
}

/// Decodes what [`encode_extended`] has written.
pub(crate) fn decode_extended<T: bincode::Decode<()>, E: bincode::Decode<()> + Default>(
    what: &str,
    bytes: &[u8],
) -> Result<(T, E), ReadError> {
    match bytes.split_first() {
        Some((&EXTENDED, body)) => codec::decode_exact(body)
            .map_err(|error| ReadError::Damaged(format!("{what} cannot be read: {error}"))),
        _ => Ok((decode(what, bytes)?, E::default())),
    }
}

/// Decodes a record. `what` names it in the error.
pub(crate) fn decode<T: bincode::Decode<()>>(what: &str, bytes: &[u8]) -> Result<T, ReadError> {
    let cause = match bytes.split_first() {
        Some((&LAYOUT, body)) => match codec::decode_exact(body) {
            Ok(record) => return Ok(record),
            Err(error) => error.to_string(),
        },
        Some((newer, _)) if *newer > LAYOUT => format!("it has layout {newer}, which needs a newer version"),
        _ => "it has no layout".to_owned(),
    };
    Err(ReadError::Damaged(format!("{what} cannot be read: {cause}")))
}

/// Returns the first key after all keys that begin with `prefix`, which must begin with a region.
pub(crate) fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while end.pop_if(|byte| *byte == u8::MAX).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end
}
