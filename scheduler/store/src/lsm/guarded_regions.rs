//! Prevents an older version of Windlass from opening a store that contains data of features that it does not
//! support.
//!
//! The first byte of a key is called its region, and the regions from `0` to `?` are called guarded. A
//! version of Windlass must refuse to open a store that uses a guarded region unknown to it. Older versions
//! may ignore all other regions, so those may only contain data that is allowed to be missing or stale.
//! This version knows all sixteen. The last one lists the names of all
//! [further features](windlass_core::store::features).
//!
//! Every stored format number has 32 bits. The lower half is the format, and the upper half has one bit for
//! each guarded region in use. Versions that predate this scheme reject such a number as an unknown format. A
//! store that has never used a guarded region keeps its old number, so older versions can still open it.

use windlass_core::store::Write;

/// The first of the sixteen key prefixes (guarded regions) that make older versions refuse the store.
const FIRST: u8 = b'0';
const ADVICE: &str = "use the Windlass version that wrote the store, or a later version";

/// A set of guarded regions, as a bit mask. A guarded region is a key prefix that a Windlass version must
/// support to open the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct GuardedRegions(u16);

impl GuardedRegions {
    /// Returns the guarded key regions that contain keys written by `writes`.
    pub(crate) fn of(writes: &[Write]) -> GuardedRegions {
        writes
            .iter()
            .fold(GuardedRegions::default(), |all, write| all.with(GuardedRegions::of_key(write.key())))
    }

    /// Returns the guarded region of `key`, or the empty set if its region is not guarded.
    pub(crate) fn of_key(key: &[u8]) -> GuardedRegions {
        let number = key.first().map_or(u8::MAX, |region| region.wrapping_sub(FIRST));
        GuardedRegions(1_u16.checked_shl(number.into()).unwrap_or(0))
    }

    pub(crate) fn with(self, other: GuardedRegions) -> GuardedRegions {
        GuardedRegions(self.0 | other.0)
    }

    pub(crate) fn has(self, other: GuardedRegions) -> bool {
        self.with(other) == self
    }

    /// Returns the format number to store, which has `format` in its lower half and the region bits in its
    /// upper half.
    pub(crate) fn mark(self, format: u32) -> u32 {
        u32::from(self.0) << 16 | format
    }

    /// Extracts the guarded regions (key prefixes) from a stored format number.
    pub(crate) fn in_number(number: u32) -> GuardedRegions {
        GuardedRegions((number >> 16) as u16)
    }

    /// Splits a stored format number into the format and its guarded regions. `newest` is the newest format
    /// that this version can read.
    ///
    /// # Errors
    /// Returns an error message if the format is too new.
    pub(crate) fn split(number: u32, newest: u32) -> Result<(u32, GuardedRegions), String> {
        let (format, regions) = (number & 0xffff, GuardedRegions::in_number(number));
        if format > newest {
            return Err(format!(
                "has format {format}, but this program supports only formats up to {newest}; {ADVICE}"
            ));
        }
        Ok((format, regions))
    }
}

/// Combines two stored format numbers into one that has the newer format version and the guarded regions (key
/// prefixes) of both.
pub(crate) fn newest_format(a: u32, b: u32) -> u32 {
    let regions = GuardedRegions::in_number(a).with(GuardedRegions::in_number(b));
    regions.mark((a & 0xffff).max(b & 0xffff))
}

#[cfg(test)]
mod tests {
    use windlass_core::store::conformance::{delete, put};

    use super::*;

    #[test]
    fn only_keys_with_a_guarded_prefix_make_old_versions_refuse_the_store() {
        for region in 0..=u8::MAX {
            let guarded = GuardedRegions::of(&[put("r", "a job"), put(char::from(region).to_string(), "")]);
            let is_guarded = (b'0'..=b'?').contains(&region);
            assert_eq!(guarded != GuardedRegions::default(), is_guarded, "{region}");
        }
        assert_eq!(GuardedRegions::of(&[put("0", ""), delete("?")]).mark(4), 0x8001_0004);
    }

    #[test]
    fn stored_format_number_is_unchanged_if_no_key_has_a_guarded_prefix() {
        assert_eq!(GuardedRegions::default().mark(4), 4);
        assert_eq!(GuardedRegions::split(4, 4), Ok((4, GuardedRegions::default())));
        let newer = GuardedRegions::split(5, 4).unwrap_err();
        assert!(
            newer.starts_with("has format 5, but this program supports only formats up to 4;"),
            "{newer}"
        );
    }

    #[test]
    fn merged_format_number_has_the_newer_format_and_the_key_prefixes_of_both() {
        assert_eq!(newest_format(0x0001_0002, 0x0004_0001), 0x0005_0002);
    }
}
