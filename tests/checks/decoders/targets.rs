//! Fuzz targets for the decoders of the core, one function each. A function panics if its decoder violates an
//! invariant. Rejecting the input is allowed.
//!
//! [`tests/checks/decoders`](../main.rs) runs these functions on the seeds and their mutations in every test
//! run, on any toolchain. `tests/checks/fuzz` runs them under libFuzzer, with coverage guidance.

pub mod bodies;
pub mod calendar;
pub mod reader;
pub mod records;
pub mod steps;
pub mod wire;

use windlass_core::limits;

/// A decoder under test.
#[derive(Clone, Copy)]
pub struct Target {
    /// The name of the decoder, which is also the name of its seed folder and of its fuzz target.
    pub name: &'static str,
    /// Runs the decoder on one input.
    pub run: fn(&[u8]),
    /// The bytes of memory allowed per byte of input, in addition to the base allowance in [`memory_max`].
    /// `None` means that memory is not measured.
    pub memory_factor: Option<usize>,
}

/// Returns how many bytes a decoder may allocate for an input of `bytes` bytes: `factor` per input byte, plus
/// a base allowance. For a short input the base is 1 MiB, even if the input declares a huge length. For a
/// longer input the base also includes one frame of the maximum size.
pub fn memory_max(factor: usize, bytes: usize) -> usize {
    let base = if bytes <= limits::FRAME_BYTES_MAX_UNGREETED {
        1024 * 1024
    } else {
        limits::FRAME_BYTES_MAX + 1024 * 1024
    };
    base + factor * bytes
}

/// The decoders of the core.
pub const CORE: &[Target] = &[
    Target { name: "frame", run: wire::frame, memory_factor: Some(64) },
    Target { name: "frame_stream", run: wire::frame_stream, memory_factor: Some(64) },
    Target { name: "job_record", run: records::job_record, memory_factor: Some(64) },
    Target { name: "chunk", run: records::chunk, memory_factor: Some(64) },
    Target { name: "small_records", run: records::small_records, memory_factor: Some(64) },
    Target { name: "schedule_record", run: records::schedule_record, memory_factor: Some(64) },
    Target { name: "workflow_record", run: records::workflow_record, memory_factor: Some(64) },
    Target { name: "end_record", run: records::end_record, memory_factor: Some(64) },
    Target { name: "step_record", run: records::step_record, memory_factor: Some(64) },
    Target { name: "keys", run: records::keys, memory_factor: Some(8) },
    Target { name: "names", run: records::names, memory_factor: Some(64) },
    Target { name: "cron", run: calendar::cron, memory_factor: Some(1_024) },
    Target { name: "every", run: calendar::every, memory_factor: Some(64) },
    Target { name: "zone", run: calendar::zone, memory_factor: Some(64) },
    Target { name: "workflow", run: bodies::workflow, memory_factor: Some(1_024) },
    Target { name: "stream_input", run: bodies::stream_input, memory_factor: Some(1_024) },
    Target { name: "core_step", run: steps::core_step, memory_factor: None },
];
