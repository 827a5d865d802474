//! Runs the simulation of workers. `WINDLASS_SEEDS` sets the number of seeds, and `WINDLASS_SEED` runs a
//! single one and prints its events.

use windlass_simulation::workers::{Situations, run};

use crate::{from_environment, seeds};

/// The maximum number of failed seeds that are reported.
const FAILURES_MAX: usize = 20;

#[test]
fn every_invariant_holds_on_every_seed() {
    let only = from_environment("WINDLASS_SEED");
    let seeds = seeds(25, 600);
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
            "cancelled fetch",
            "closed connection",
            "delivery within a limit",
            "expired reservation",
            "job in the server at a crash report",
            "job in transit at a crash report",
            "job in transit at a sign-off",
            "job that never left the server",
            "loss found by gossip",
            "loss of a Faktory process",
            "loss of a live worker",
            "loss of a native worker",
            "loss of an AMQP client",
            "loss of an HTTP worker",
            "missed delivery before a restart",
            "missed delivery over HTTP",
            "missed native delivery",
            "outage",
            "recovered reservation",
            "refused poll",
            "release at a sign-off",
            "release without a token",
            "report after a restart",
            "sign-off with a job and a waiting fetch",
        ];
        assert_eq!(reached.into_keys().collect::<Vec<_>>(), expected);
    }
}

/// In this seed, the mutation gate catches the injected bug `workers-leave-in-two-steps`. After a change of
/// the simulation, its output shows a new seed.
#[test]
fn waiting_fetch_of_a_leaving_worker_does_not_cost_its_job_an_attempt() {
    let reached = run(70, false).expect("every invariant holds");
    assert!(reached.contains_key("sign-off with a job and a waiting fetch"), "{reached:#?}");
}
