//! Runs the simulation of workflows and steps. `WINDLASS_SEEDS` sets the number of seeds, and `WINDLASS_SEED`
//! runs a single one and prints its events.

use windlass_simulation::workflows::{Situations, run};

use crate::{from_environment, seeds};

/// The maximum number of failed seeds that are reported.
const FAILURES_MAX: usize = 20;

#[test]
fn every_invariant_holds_on_every_seed() {
    let only = from_environment("WINDLASS_SEED");
    let seeds = seeds(40, 400);
    let (mut reached, mut failures) = (Situations::new(), Vec::new());
    for seed in seeds.clone() {
        match run(seed, only.is_some()) {
            Ok(situations) => {
                situations.into_iter().for_each(|(name, count)| *reached.entry(name).or_default() += count);
            }
            Err(violation) => failures.push(format!("WINDLASS_SEED={seed}: {violation:?}")),
        }
        if failures.len() == FAILURES_MAX {
            break;
        }
    }
    println!("{reached:#?}");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    if seeds.count() >= 400 {
        let expected = [
            "addition",
            "cancelled workflow",
            "compensation",
            "crash",
            "deleted workflow",
            "end records left for the next round",
            "first failure",
            "loaded step",
            "repeated addition",
            "repeated start",
            "retried child",
            "retried job",
            "signal during a run",
            "signal for a parent",
            "stale lease",
            "start after a death",
            "start after a success",
            "start after an end",
            "start of a failure node",
            "suspension",
            "timeout",
        ];
        assert_eq!(reached.into_keys().collect::<Vec<_>>(), expected);
    }
}
