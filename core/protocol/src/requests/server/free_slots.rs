//! Defines the number of a worker's free slots, which may be unknown.

use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::Serialize;

/// The encoding of an unknown number. The protocol has a plain integer here, so this is a 0 in a longer form
/// than any encoder writes. Every client can read it.
const UNKNOWN_BYTES: &[u8] = &[251, 0, 0];

/// The number of a worker's free slots, which may be unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct FreeSlots(Option<u32>);

impl FreeSlots {
    /// An unknown number.
    pub const UNKNOWN: FreeSlots = FreeSlots(None);

    /// Returns the number, if it is known.
    #[must_use]
    pub fn get(self) -> Option<u32> {
        self.0
    }
}

impl From<u32> for FreeSlots {
    fn from(slots: u32) -> FreeSlots {
        FreeSlots(Some(slots))
    }
}

impl Encode for FreeSlots {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self.0 {
            Some(slots) => slots.encode(encoder),
            None => encoder.writer().write(UNKNOWN_BYTES),
        }
    }
}

impl<Context> Decode<Context> for FreeSlots {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<FreeSlots, DecodeError> {
        let is_known = decoder.reader().peek_read(UNKNOWN_BYTES.len()) != Some(UNKNOWN_BYTES);
        u32::decode(decoder).map(|slots| FreeSlots(is_known.then_some(slots)))
    }
}

bincode::impl_borrow_decode!(FreeSlots);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{decode_exact, encode_into};

    #[test]
    fn unknown_number_survives_the_wire_and_is_0_for_a_client_that_expects_an_integer() {
        for slots in [None, Some(0), Some(251), Some(u32::MAX)] {
            let mut bytes = Vec::new();
            encode_into(&mut bytes, &FreeSlots(slots));
            assert_eq!(decode_exact::<FreeSlots>(&bytes).unwrap().get(), slots);
            assert_eq!(decode_exact::<u32>(&bytes).unwrap(), slots.unwrap_or(0));
        }
    }
}
