//! Defines schedules and the ids of their jobs. `windlass-core` decides when they fire.

use crate::id::JobId;
pub use crate::requests::schedules::{
    BadSchedule, CATCH_UP_DEFAULT, CATCH_UP_MAX, CatchUp, HEADER_NOMINAL, HEADER_SCHEDULE, HEADER_TRIGGER,
    Overlap, RUNS_MAX, Run, RunState, ScheduleOptions, ScheduleRun, ScheduleSpec, When,
};
use crate::time::Timestamp;

impl ScheduleSpec {
    /// Returns the number of milliseconds by which `spread_ms` delays the jobs of this schedule.
    pub fn spread_delay_ms(&self) -> u64 {
        let hash = u128::from_be_bytes(firing_id(&self.name, Timestamp(0), Timestamp(0)).0);
        let delay = hash.checked_rem(self.options.spread_ms.into()).unwrap_or(0);
        u64::try_from(delay).expect("the remainder is less than a u64")
    }
}

/// FNV-1a with 128 bits: offset basis and prime.
const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;

/// The id of the job that the schedule `name`, created at `created_at`, enqueues for the scheduled time
/// `nominal`.
///
/// The id is a UUID version 8 (RFC 9562 §5.8). The same firing always has the same id, so that a repetition
/// after a crash is recognised as a duplicate. The algorithm is part of the stored format and must never
/// change: the FNV-1a hash (128 bits) of the name, a zero byte, and `created_at` and `nominal` as big-endian
/// milliseconds. A final multiply-and-fold spreads the last bytes, in which firings differ, over all bits.
///
/// ```
/// use windlass_protocol::schedule::firing_id;
/// use windlass_protocol::time::Timestamp;
/// let id = firing_id("nightly", Timestamp(1_780_000_000_000), Timestamp(1_780_012_800_000));
/// assert_eq!(id, firing_id("nightly", Timestamp(1_780_000_000_000), Timestamp(1_780_012_800_000)));
/// assert_ne!(id, firing_id("nightly", Timestamp(1_780_000_000_000), Timestamp(1_780_099_200_000)));
/// ```
pub fn firing_id(name: &str, created_at: Timestamp, nominal: Timestamp) -> JobId {
    let numbers = [created_at.0.to_be_bytes(), nominal.0.to_be_bytes()];
    let bytes = name.bytes().chain([0]).chain(numbers.into_iter().flatten());
    let hash = bytes.fold(BASIS, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME));
    // The odd constant is the golden ratio in 128 bits.
    let spread = (hash ^ (hash >> 64)).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    let mut id = (spread ^ (spread >> 64)).to_be_bytes();
    id[6] = (id[6] & 0x0f) | 0x80;
    id[8] = (id[8] & 0x3f) | 0x80;
    JobId(id)
}
