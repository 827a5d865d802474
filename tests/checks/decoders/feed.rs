//! Runs a decoder on one input and measures its memory. The tests and the libFuzzer program share this check.

use std::panic::{AssertUnwindSafe, catch_unwind};

use peak_alloc::PeakAlloc;

use crate::targets::{Target, memory_max};

/// Counts the allocations of all threads, so no other code may run during a measurement.
#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// Runs the decoder on one input. Returns an error if it panics or allocates too much.
pub(crate) fn feed(target: &Target, input: &[u8]) -> Result<(), String> {
    let before = MEMORY.current_usage();
    MEMORY.reset_peak_usage();
    let run = catch_unwind(AssertUnwindSafe(|| (target.run)(input)));
    let peak = MEMORY.peak_usage().saturating_sub(before);
    run.map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
    })?;
    match target.memory_factor {
        Some(factor) if peak > memory_max(factor, input.len()) => {
            Err(format!("{} bytes of input caused allocations of {peak} bytes", input.len()))
        }
        _ => Ok(()),
    }
}
