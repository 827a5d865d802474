//! Random requests against real server processes, through all ports, with restarts, kills and fail-overs.
//!
//! The test does not predict the server's responses. Instead, [`checks`] verifies invariants that must hold
//! after any sequence of requests, and [`ledger`] tracks the valid reasons for a confirmed job to be gone. To
//! add a request, write a function in [`generators`] and list it in [`generators::FEATURES`]; [`coverage`]
//! fails until then.
//!
//! | variable | effect |
//! |---|---|
//! | `WINDLASS_RANDOM_SEEDS` | one seed, or a range such as `100..200` |
//! | `WINDLASS_RANDOM_SECONDS` | keeps running new seeds for this many seconds |
//! | `WINDLASS_RANDOM_TRACE` | prints every request |
//! | `WINDLASS_BINARY` | the path of the server binary |
//!
//! A seed has three rounds of 60 steps, each round with a subset of the features and a profile of sizes. A
//! fifth of the steps use a token that may lack the permission. Every fourth seed runs two nodes over
//! PostgreSQL. After a seed, all workflows must stop, and the reported sizes must equal a recount of the
//! store.
//!
//! The ledger excuses any job of a queue with a time to live, an AMQP length limit or a delivery limit. Only
//! dead letters for the suite's own exchange are followed.

mod admission;
mod checks;
mod coverage;
mod dice;
mod generators;
mod ledger;
mod node;
pub(crate) mod ports;
mod shortage;
mod subscribers;
pub(crate) mod tester;
mod workflows;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::random::dice::{Dice, Sizes};
use crate::random::generators::{FEATURES, Feature};
use crate::random::node::Nodes;
use crate::random::tester::{QUEUES, RandomTester};

/// The seeds that run if no environment variable is set. The last two use PostgreSQL.
const DEFAULT_SEEDS: [u64; 5] = [0, 1, 2, 143, 7];
/// The number of rounds per seed. Each round picks its own request generators and size limits, and ends by
/// checking all invariants.
const ROUNDS: u64 = 3;
/// The number of generator calls per round.
const STEPS: u64 = 60;
/// The number of steps at the start of a round that use small bursts, so that settings and consumers exist
/// before the large bursts.
const SETUP_STEPS: u64 = 24;
/// The maximum payload bytes and number of jobs, including fan-out copies, that a round may produce after its
/// setup steps. This bounds the duration of a round.
const ROUND_BUDGET: (usize, usize) = (160 << 20, 16_000);

#[test]
#[ignore = "long"]
fn random_requests_stall_no_queue_and_lose_no_job() -> Result<()> {
    let seconds = std::env::var("WINDLASS_RANDOM_SECONDS").ok().map(|text| text.parse()).transpose();
    let duration =
        seconds.context("WINDLASS_RANDOM_SECONDS must be a whole number")?.map(Duration::from_secs);
    let started = Instant::now();
    let mut failed = Vec::new();
    for seed in seeds(duration.is_some()).context("WINDLASS_RANDOM_SEEDS must be a number or FIRST..END")? {
        if duration.is_some_and(|duration| started.elapsed() > duration) {
            break;
        }
        let begun = Instant::now();
        match run_seed(seed) {
            Ok(summary) => println!("seed {seed} passed in {:.0?}: {summary}", begun.elapsed()),
            Err(error) => {
                println!("seed {seed} FAILED: {error:#}\nRepeat it with:\n  {}\n", command(seed));
                failed.push(seed);
            }
        }
    }
    ensure!(failed.is_empty(), "these seeds failed: {failed:?}");
    Ok(())
}

fn seeds(has_duration: bool) -> Result<Box<dyn Iterator<Item = u64>>> {
    let Ok(text) = std::env::var("WINDLASS_RANDOM_SEEDS") else {
        return Ok(if has_duration { Box::new(0..u64::MAX) } else { Box::new(DEFAULT_SEEDS.into_iter()) });
    };
    Ok(Box::new(match text.split_once("..") {
        Some((first, end)) => first.parse()?..end.parse()?,
        None if has_duration => text.parse()?..u64::MAX,
        None => text.parse()?..text.parse::<u64>()? + 1,
    }))
}

/// Returns the seeds that the environment names, or else `default`.
fn seeds_or(default: [u64; 4]) -> Result<Vec<u64>> {
    let is_set = std::env::var_os("WINDLASS_RANDOM_SEEDS").is_some();
    Ok(if is_set { seeds(false)?.collect() } else { default.into() })
}

fn command(seed: u64) -> String {
    let binary = std::env::var("WINDLASS_BINARY").map(|path| format!("WINDLASS_BINARY={path} "));
    let binary = binary.unwrap_or_default();
    format!(
        "{binary}WINDLASS_RANDOM_SEEDS={seed} cargo test -p windlass-tests --test failures random::random_requests -- --include-ignored"
    )
}

/// Runs one seed. Every fourth seed uses two nodes with PostgreSQL, and the rest use one node with a local
/// store. Every fifth seed runs in a namespace other than `default`.
fn run_seed(seed: u64) -> Result<String> {
    let nodes = if seed % 4 == 3 { Nodes::pair()? } else { Some(Nodes::single()?) };
    let Some(nodes) = nodes else { return Ok("skipped without PostgreSQL".to_owned()) };
    let mut tester =
        RandomTester::in_namespace(nodes, (seed % 5 == 2).then(|| "tenant".parse()).transpose()?)?;
    let result = (0..ROUNDS).try_for_each(|round| run_round(&mut tester, seed, round));
    // Finish with a restart, because some stored records are read only at start-up, so no request would
    // detect that they are broken.
    let result = result.and_then(|()| tester.restart(false)).and_then(|()| checks::when_idle(&mut tester));
    let result = result.and_then(|()| workflows::drain(&mut tester));
    let result = result.and_then(|workflows| {
        shortage::check_sizes(&mut tester)?;
        shortage::run(&mut tester, shortage::Limit::Quota, seed).map(|()| workflows)
    });
    let result = result.and_then(|workflows| tester.check_default_is_empty().map(|()| workflows));
    let workflows = result.map_err(|error| tester.explain(&error))?;
    Ok(format!("{}, {workflows}, at most {} MiB", tester.ledger.summary(), tester.nodes.peak_bytes >> 20))
}

/// Runs one round with a random subset of the features. A small subset makes interactions between its
/// features much more likely.
fn run_round(tester: &mut RandomTester, seed: u64, round: u64) -> Result<()> {
    let mut dice = Dice::new([seed, round, u64::MAX]);
    let sizes = dice.pick(&Sizes::ALL);
    let features: Vec<&Feature> = FEATURES.iter().filter(|feature| dice.chance(feature.chance)).collect();
    let names: Vec<&str> = features.iter().map(|feature| feature.name).collect();
    tester.note(format!("round {round}: {sizes:?}, {names:?}"));
    tester.begin_round(sizes);
    tester.expiry_chance = dice.pick(&[0.05, 0.35, 0.8]);
    tester.usual_queues = dice.pick(&[&QUEUES[..1], &QUEUES[..]]);
    for step in 0..STEPS {
        // Each step has its own random number generator, so a step that depends on timing does not change the
        // later steps.
        tester.begin_step(Dice::new([seed, round, step]));
        if step == SETUP_STEPS {
            tester.budget = ROUND_BUDGET;
        }
        let generate = dice.pick(&features).choose(&mut dice);
        generate(tester).with_context(|| format!("step {step} of round {round}"))?;
        tester.nodes.check()?;
    }
    checks::when_idle(tester)?;
    checks::trim(tester)
}
