//! Runs the placement simulation. `WINDLASS_SEEDS` sets the number of seeds, and `WINDLASS_SEED` runs a
//! single one.

use windlass_simulation::ownership::placement::{Situations, run};

use crate::from_environment;

#[test]
#[ignore = "long"]
fn every_invariant_holds_on_every_seed() {
    let seeds = match from_environment("WINDLASS_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..from_environment("WINDLASS_SEEDS").unwrap_or(200),
    };
    let mut reached = Situations::new();
    for seed in seeds.clone() {
        let situations = run(seed).unwrap_or_else(|wrong| panic!("WINDLASS_SEED={seed}: {wrong:?}"));
        situations.into_iter().for_each(|(name, count)| *reached.entry(name).or_default() += count);
    }
    println!("{reached:#?}");
    if seeds.count() >= 200 {
        let expected = [
            "claim that lost a race",
            "damaged shard",
            "even after a fail-over",
            "failed move retried",
            "fenced",
            "move for balance",
            "move to a pin",
        ];
        for situation in expected {
            assert!(reached.contains_key(situation), "no seed reached the situation {situation:?}");
        }
    }
}

#[test]
fn same_seed_produces_an_identical_run() {
    for seed in 0..3 {
        assert_eq!(run(seed).unwrap(), run(seed).unwrap(), "seed {seed}");
    }
}
