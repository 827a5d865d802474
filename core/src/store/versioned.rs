//! Encodes the records of workflows, steps and streams. Each begins with a byte that names its layout.

use bytes::Bytes;

use super::ReadError;
use crate::wire;

const LAYOUT: u8 = 1;

pub(crate) fn encode(record: &impl bincode::Encode) -> Bytes {
    let mut bytes = vec![LAYOUT];
    wire::encode_into(&mut bytes, record);
    bytes.into()
}

/// Decodes a record. `what` names it in the error.
pub(crate) fn decode<T: bincode::Decode<()>>(what: &str, bytes: &[u8]) -> Result<T, ReadError> {
    let cause = match bytes.split_first() {
        Some((&LAYOUT, body)) => match wire::decode_exact(body) {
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
