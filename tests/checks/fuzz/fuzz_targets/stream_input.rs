//! Runs `stream_input` under libFuzzer. The called function documents its invariants.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| windlass_fuzz::targets::bodies::stream_input(data));
