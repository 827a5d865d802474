//! Compares the core's queue with a naive reference model.
//!
//! For any sequence of commands, the queue must reply, count and deliver as the model does, and every index
//! entry must match its record. `proptest-state-machine` generates steps from the state of the model. Both
//! queues execute each step, and their observable state is then compared. A failing case is shrunk to the
//! shortest list of steps.
//!
//! `kinds` has a smaller model of which worker gets which job, and `fairness` checks the shares of groups.
//!
//! `WINDLASS_CASES` sets the number of cases, and `WINDLASS_SEED` sets the seed.

mod due_times;
mod fairness;
mod firings;
mod harness;
mod kinds;
mod length;
mod naive;
mod operator;
mod retention;
mod steps;
mod stored_queue;
mod suite;

/// The default number of cases. They take about 20 seconds.
const CASES: u32 = 2_000;
/// The maximum number of attempts to shrink a failing case.
const SHRINKS_MAX: u32 = 20_000;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

#[test]
#[ignore = "long"]
fn queue_matches_the_reference_model() {
    let seed = number("WINDLASS_SEED").unwrap_or(1);
    let cases = number("WINDLASS_CASES").and_then(|cases| u32::try_from(cases).ok()).unwrap_or(CASES);
    if let Some(found) = suite::check(seed, cases, SHRINKS_MAX) {
        let suite::Difference { cases, what, steps } = found;
        panic!("run again with WINDLASS_SEED={seed} WINDLASS_CASES={cases}\n{what}\n{steps}");
    }
}

#[test]
#[ignore = "long"]
fn schedule_matches_the_reference_model() {
    let seed = number("WINDLASS_SEED").unwrap_or(1);
    let cases = number("WINDLASS_CASES").and_then(|cases| u32::try_from(cases).ok()).unwrap_or(CASES);
    if let Some((cases, what)) = firings::check(seed, cases) {
        panic!("run again with WINDLASS_SEED={seed} WINDLASS_CASES={cases}\n{what}");
    }
}
