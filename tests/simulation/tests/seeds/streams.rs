//! Runs the simulation of a stream.

use std::collections::BTreeSet;

use windlass_simulation::streams::run;

use crate::from_environment;

#[test]
fn every_invariant_holds_on_every_seed() {
    let all = || 0..from_environment("WINDLASS_SEEDS").unwrap_or(300);
    let seeds = from_environment("WINDLASS_SEED").map_or_else(all, |seed| seed..seed + 1);
    let run = |seed| run(seed).unwrap_or_else(|violation| panic!("WINDLASS_SEED={seed}: {violation:?}"));
    let reached: BTreeSet<_> = seeds.clone().flat_map(|seed| run(seed).into_keys()).collect();
    let expected = [
        "crash",
        "refused batch",
        "repeat of a durable request",
        "repeat of a request in flight",
        "stream emptied",
    ];
    assert!(seeds.count() < 100 || reached == expected.into(), "{reached:?}");
}
