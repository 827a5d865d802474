//! Runs the routing simulation. `WINDLASS_SEEDS` sets the number of seeds, and `WINDLASS_SEED` runs a single
//! one.

use windlass_simulation::routing::{Situations, run};

use crate::seeds;

#[test]
fn every_invariant_holds_on_every_seed() {
    let seeds = seeds(100, 1_000);
    let mut reached = Situations::new();
    for seed in seeds.clone() {
        let situations = run(seed).unwrap_or_else(|violation| panic!("WINDLASS_SEED={seed}: {violation:?}"));
        situations.into_iter().for_each(|(name, count)| *reached.entry(name).or_default() += count);
    }
    println!("{reached:#?}");
    if seeds.count() >= 100 {
        let expected = [
            "auto-delete",
            "crash",
            "crash between batches",
            "end of a transient queue",
            "end of an exclusive queue",
            "expiry",
            "refusal",
            "restart",
        ];
        assert_eq!(reached.into_keys().collect::<Vec<_>>(), expected);
    }
}
