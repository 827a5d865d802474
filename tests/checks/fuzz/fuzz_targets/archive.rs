//! Runs `archive` under libFuzzer. The called function documents its invariants.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| windlass_fuzz::node_targets::fuzzing::archive(data));
