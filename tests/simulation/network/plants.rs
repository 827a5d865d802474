//! Injects bugs to show that the invariant checks can fail. The bugs are in the parts that a test can
//! replace: the disk, the frames on a connection, and the random number generator.

use windlass_core::wire::{ClientFrame, ServerFrame};

use std::time::Duration;

use super::faults::{Plan, Step};
use super::hosts::Plant;
use super::run::Setup;
use super::seeds::check_seed;
use super::work::WORKERS;

/// A bug must be caught within this many seeds.
const SEEDS: u64 = 40;

/// Returns the failure message of the first seed that catches the bug.
fn caught(plant: Plant, plan: Option<&Plan>) -> String {
    let setup = |seed| Setup { seed, plant, plan: plan.cloned() };
    let verdicts = (0..SEEDS).filter_map(|seed| check_seed(&setup(seed)).1);
    verdicts.into_iter().next().unwrap_or_else(|| panic!("not caught within {SEEDS} seeds"))
}

/// Asserts that random faults expose the bug with a message that contains `sign`.
fn expect(plant: Plant, sign: &str) {
    let why = caught(plant, None);
    assert!(why.contains(sign), "the failure does not mention {sign:?}:\n{why}");
}

/// Asserts that the faults in `steps` expose the bug with a message that contains `sign`.
fn expect_in(steps: &[(u64, Step)], plant: Plant, sign: &str) {
    let plan = steps.iter().map(|(ms, step)| (Duration::from_millis(*ms), *step)).collect();
    let why = caught(plant, Some(&plan));
    assert!(why.contains(sign), "the failure does not mention {sign:?}:\n{why}");
}

#[test]
#[ignore = "long"]
fn simulation_detects_a_disk_that_confirms_writes_before_they_are_durable() {
    let why = caught(Plant { lying_disk: true, ..Plant::default() }, None);
    assert!(why.contains("is lost") || why.contains("was confirmed"), "{why}");
}

#[test]
fn simulation_detects_a_job_that_is_delivered_twice() {
    let twice = |frame: ServerFrame| match frame {
        ServerFrame::Deliver(_) => vec![frame.clone(), frame],
        other => vec![other],
    };
    expect(Plant { to_worker: Some(twice), ..Plant::default() }, "which has run already");
}

#[test]
#[ignore = "long"]
fn simulation_detects_leases_that_are_dropped_when_a_worker_reconnects() {
    let forget = |frame: ClientFrame| match frame {
        ClientFrame::Resume(_) => vec![ClientFrame::Resume(Vec::new())],
        other => vec![other],
    };
    // The connection breaks, and the worker reconnects before its leases expire.
    let blink = [(2_500, Step::Partition(WORKERS[0])), (2_700, Step::Repair(WORKERS[0]))];
    expect_in(&blink, Plant { to_server: Some(forget), ..Plant::default() }, "was leased to");
}

#[test]
#[ignore = "long"]
fn simulation_detects_a_worker_that_ignores_a_lost_lease() {
    let ignore = |frame: ServerFrame| match frame {
        ServerFrame::LeaseLost(_) => Vec::new(),
        ServerFrame::Resumed { kept, lost } => {
            vec![ServerFrame::Resumed { kept: kept.into_iter().chain(lost).collect(), lost: Vec::new() }]
        }
        other => vec![other],
    };
    // Hold messages until the leases have expired. The held messages then arrive, so the worker is notified
    // immediately.
    let silence = [(2_000, Step::Hold(WORKERS[0])), (4_000, Step::Release(WORKERS[0]))];
    expect_in(&silence, Plant { to_worker: Some(ignore), ..Plant::default() }, "after it was lost");
}

#[test]
#[ignore = "long"]
fn simulation_detects_a_server_that_drops_heartbeats() {
    // Without heartbeats, a live worker that sends nothing else loses the lease of a long job.
    let drop_heartbeats = |frame: ClientFrame| match frame {
        ClientFrame::Heartbeat { .. } => Vec::new(),
        other => vec![other],
    };
    expect(Plant { to_server: Some(drop_heartbeats), ..Plant::default() }, "was leased to");
}

#[test]
#[ignore = "long"]
fn simulation_detects_a_server_that_drops_job_reports() {
    let lose = |frame: ClientFrame| match frame {
        ClientFrame::Report(_) => Vec::new(),
        other => vec![other],
    };
    expect(Plant { to_server: Some(lose), ..Plant::default() }, "did not end");
}

#[test]
fn simulation_detects_nondeterminism_from_unseeded_random_numbers() {
    expect(Plant { system_rng: true, ..Plant::default() }, "the second run differs");
}
