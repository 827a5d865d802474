//! Runs the target of `tests/checks/decoders` that `WINDLASS_DECODER` names under libFuzzer. The script
//! `tests/checks/fuzz/run` builds and starts this program.
#![no_main]

#[path = "../../decoders/feed.rs"]
mod feed;
#[path = "../../decoders/node_targets.rs"]
pub mod node_targets;
#[path = "../../decoders/targets.rs"]
pub mod targets;

use std::sync::LazyLock;

use self::targets::Target;

/// The decoders behind a cargo feature that the tests of the workspace do not enable.
const OPTIONAL: &[Target] =
    &[Target { name: "trace_headers", run: windlass_worker::fuzz::trace_headers, memory_factor: Some(256) }];

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let all = || targets::CORE.iter().chain(node_targets::NODE).chain(OPTIONAL);
    let name = std::env::var("WINDLASS_DECODER").unwrap_or_default();
    all().find(|target| target.name == name).unwrap_or_else(|| {
        let names: Vec<_> = all().map(|target| target.name).collect();
        eprintln!("there is no target {name:?}; set WINDLASS_DECODER to one of: {}", names.join(" "));
        std::process::exit(2)
    })
});

// The target is looked up before the first input, because libFuzzer would report a later exit as a crash.
libfuzzer_sys::fuzz_target!(init: LazyLock::force(&TARGET), |data: &[u8]| {
    if let Err(why) = feed::feed(&TARGET, data) {
        panic!("{why}");
    }
});
