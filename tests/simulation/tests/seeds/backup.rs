//! Runs the simulation of the continuous backup.

use std::collections::BTreeSet;

use windlass_simulation::backup::run;

use crate::seeds;

#[test]
fn every_invariant_holds_on_every_seed() {
    let (seeds, mut reached, mut violations) = (seeds(40, 150), BTreeSet::new(), Vec::new());
    for seed in seeds.clone() {
        match run(seed) {
            Ok(situations) => reached.extend(situations.into_keys()),
            Err(violation) => violations.push(format!("WINDLASS_SEED={seed}: {violation:?}")),
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    let expected = [
        "damage",
        "gap",
        "ignored changes",
        "kill",
        "late request",
        "resumed original",
        "run of a clone",
        "run of a restored copy",
        "run of the original",
        "take-over",
        "untimed changes",
    ];
    assert!(seeds.count() < 40 || reached == expected.into(), "{reached:?}");
}
