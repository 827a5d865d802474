//! Runs the simulation of failure hooks and repeated signals. `WINDLASS_SEEDS` sets the number of seeds, and
//! `WINDLASS_SEED` runs a single one.

use std::collections::BTreeSet;

use windlass_simulation::endings::run;

use crate::seeds;

#[test]
fn every_invariant_holds_on_every_seed() {
    let (seeds, mut reached) = (seeds(10, 200), BTreeSet::new());
    for seed in seeds.clone() {
        reached
            .extend(run(seed).unwrap_or_else(|found| panic!("WINDLASS_SEED={seed}: {found:?}")).into_keys());
    }
    if seeds.count() >= 200 {
        let expected = [
            "cancelled",
            "cancelled while dead",
            "crash",
            "dead",
            "dead again",
            "expired",
            "repetition for a newer order",
            "repetition without an order",
            "terminated",
        ];
        assert_eq!(Vec::from_iter(reached), expected);
    }
}
