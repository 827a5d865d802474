//! Runs the simulation of a stream.

use std::collections::BTreeSet;

use windlass_simulation::streams::run;

use crate::seeds;

#[test]
fn every_invariant_holds_on_every_seed() {
    let seeds = seeds(100, 300);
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
