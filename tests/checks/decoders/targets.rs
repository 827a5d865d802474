//! Fuzz targets for the decoders of the core, one function each. A function panics if its decoder violates an
//! invariant. Rejecting the input is allowed.
//!
//! [`tests/checks/decoders`](../main.rs) runs these functions on the seeds and their mutations in every test
//! run, on any toolchain. `tests/checks/fuzz` runs them under libFuzzer, with coverage guidance.

pub mod bodies;
pub mod calendar;
pub mod jobs;
pub mod reader;
pub mod records;
pub mod regions;
pub mod steps;
pub mod texts;
pub mod wire;

use windlass_core::limits;
use windlass_core::time::Timestamp;

/// The time at which the targets run.
pub const NOW: Timestamp = Timestamp(1_780_000_000_000);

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

/// Returns the value that a parser made of `input`. If the parser refused the input, its message must not be
/// empty, and may only grow with the input by quoting it.
pub fn accepted<T>(parsed: Result<T, impl std::fmt::Display>, input: &[u8]) -> Option<T> {
    // An escaped byte takes up to six bytes, and some messages add a corrected copy of the input.
    let bytes_max = 1_000 + 16 * input.len();
    let check = |message: String| assert!((1..=bytes_max).contains(&message.len()), "{message:?}");
    parsed.map_err(|error| check(error.to_string())).ok()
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
    Target { name: "settings_change", run: bodies::settings_change, memory_factor: Some(1_024) },
    Target { name: "core_step", run: steps::core_step, memory_factor: None },
    Target { name: "filter", run: texts::filter, memory_factor: Some(256) },
    Target { name: "quantities", run: texts::quantities, memory_factor: Some(64) },
    Target { name: "pem", run: texts::pem, memory_factor: Some(8) },
    Target { name: "user_text", run: texts::user_text, memory_factor: Some(256) },
    Target { name: "failure_text", run: texts::failure_text, memory_factor: Some(16) },
    Target { name: "identifiers", run: texts::identifiers, memory_factor: Some(64) },
    Target { name: "topics", run: texts::topics, memory_factor: Some(256) },
    Target { name: "job_body", run: jobs::job_body, memory_factor: Some(1_024) },
    Target { name: "outbox_row", run: jobs::outbox_row, memory_factor: Some(256) },
    Target { name: "job_headers", run: jobs::job_headers, memory_factor: Some(256) },
    Target { name: "amqp_properties", run: jobs::amqp_properties, memory_factor: Some(256) },
    Target { name: "access_records", run: regions::access_records, memory_factor: Some(256) },
    Target { name: "routing_records", run: regions::routing_records, memory_factor: Some(256) },
    Target { name: "transfer_records", run: regions::transfer_records, memory_factor: Some(1_024) },
    Target { name: "stream_records", run: regions::stream_records, memory_factor: Some(256) },
    Target { name: "queue_settings", run: regions::queue_settings, memory_factor: Some(256) },
    Target { name: "budget_records", run: regions::budget_records, memory_factor: Some(256) },
    Target { name: "schedule_notes", run: regions::schedule_notes, memory_factor: Some(256) },
    Target { name: "workflow_indexes", run: regions::workflow_indexes, memory_factor: Some(256) },
    Target { name: "series_row", run: regions::series_row, memory_factor: Some(256) },
];
