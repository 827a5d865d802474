//! Runs the simulation of budgets. `WINDLASS_SEEDS` sets the number of seeds, and `WINDLASS_SEED` runs a
//! single one.

use std::collections::BTreeSet;

use windlass_simulation::budgets::run;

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
            "crash",
            "crash during a commit",
            "death of a worker",
            "draw beside a waiter",
            "failed call",
            "lost response",
            "signal before the wait",
            "wait",
            "waiter in a paused queue",
            "waiter without a job",
        ];
        assert_eq!(Vec::from_iter(reached), expected);
    }
}
