//! Runs the mutation tests, which fail if a checker misses an injected bug that it should catch.
//!
//! Every injected bug must be caught by one of the checks that it lists, and all checks must pass without a
//! bug. The gate enables each bug in turn and runs the matching simulator or the model test on successive
//! seeds until a listed check fails. Bugs in the server code around the core are injected by the simulators
//! themselves and are tested in the same way.
//!
//! `WINDLASS_MUTANT` selects the mutants whose name contains its value. `WINDLASS_SEEDS` sets the maximum
//! number of seeds per mutant.

#[path = "../../model/due_times.rs"]
mod due_times;
#[path = "../../model/firings.rs"]
mod firings;
#[path = "../../model/harness.rs"]
mod harness;
#[path = "../../model/length.rs"]
mod length;
#[path = "../../model/naive.rs"]
mod naive;
#[path = "../../model/operator.rs"]
mod operator;
#[path = "../../model/retention.rs"]
mod retention;
#[path = "../../model/steps.rs"]
mod steps;
#[path = "../../model/suite.rs"]
mod suite;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use windlass_core::planted;
use windlass_core::plants::{self, MODEL};
use windlass_mutants::ownership::placement;
use windlass_mutants::{
    Options, Planted, backup, budgets, endings, ownership, routing, run, streams, workers, workflows,
};

/// The default maximum number of simulator seeds per mutant.
const SEEDS: u64 = 3_000;
/// The number of seeds that are run without a bug.
const SEEDS_CLEAN: u64 = 100;
/// Seeds that are known to trigger rare bugs, by bug name. They are tried first. If a seed no longer triggers
/// its bug, the test only takes longer, and the `first` column of its output shows a new seed. For a bug that
/// the model test catches, the seed is passed to the model test.
const RARE: &[(&str, u64)] = &[
    ("ahead-forgotten", 271),
    ("arrival-overtakes-the-backlog", 241),
    ("backup-prunes-for-its-heir", 80),
    ("cancel-flag-not-written", 240),
    ("cancel-forgotten-on-resume", 2),
    ("cancelled-job-survives-its-worker", 593),
    ("cancelled-run-retries", 33),
    ("chunk-goes-too-early", 13),
    ("chunk-scan-believed", 174),
    ("chunked-timers-forgotten", 37),
    ("crowd-forgotten-before-durable", 4507),
    ("crowd-has-no-filter", 724),
    ("crowd-rests-unseen", 79),
    ("dead-job-holds-nobody", 258),
    ("deleted-id-is-free", 14),
    ("drained-node-claims", 20),
    ("driver-asks-no-store", 15),
    ("driver-forgets-while-it-asks", 7225),
    ("driver-leases-by-wall-clock", 15),
    ("driver-resends-from-the-second", 83),
    ("driver-tells-the-next-session", 391),
    ("end-of-lease-not-noted", 15),
    ("end-taken-for-a-move", 52),
    ("ends-forgotten-before-durable", 79),
    ("entry-of-a-newcomer-removed", 22823),
    ("epochs-come-again", 42),
    ("expired-job-handed-out", 42),
    ("firing-in-two-steps", 71),
    ("firing-not-recorded", 25),
    ("group-forgets-the-recovered", 29),
    ("group-in-two-cohorts", 25),
    ("group-retry-loses-its-place", 957),
    ("holes-not-written", 13),
    ("ids-of-large-crowds-unseen", 108),
    ("key-forgotten-before-durable", 103),
    ("key-is-free-at-the-start", 61),
    ("key-stays-with-the-running", 151),
    ("key-stolen-by-a-retry", 175),
    ("kind-backlog-is-free", 772),
    ("kind-counts-new-jobs-only", 937),
    ("kind-slot-leaks", 38),
    ("label-is-never-awaited-again", 42),
    ("labels-are-ignored", 22),
    ("late-worker-not-told-again", 232),
    ("lease-mark-stays", 15),
    ("load-believes-old-news", 110),
    ("load-takes-all", 194),
    ("lost-worker-keeps-leases", 29),
    ("newest-ids-forgotten", 49993),
    ("newest-sieve-overlooked", 32),
    ("no-poison-guard", 755),
    ("node-claims-without-the-beat", 96),
    ("node-forgets-its-drain", 20),
    ("pause-not-written", 15),
    ("rate-opens-unnoticed", 46),
    ("rate-saves-up", 18),
    ("recovered-lease-ends-late", 29),
    ("renewal-forgotten", 14),
    ("renewed-filter-lacks-newcomers", 187),
    ("renewed-filter-lacks-the-latest", 1457),
    ("rest-outlives-its-chunk", 42165),
    ("restart-forgets-the-ids", 52),
    ("resume-keeps-what-was-given-away", 33),
    ("resumed-in-the-past", 117),
    ("retried-job-has-ended", 14),
    ("retried-job-still-holds-others", 258),
    ("retry-count-drifts", 58),
    ("seq-reused-after-restart", 15),
    ("server-confirms-by-one", 196),
    ("server-deletes-transfers-apart", 292),
    ("server-fires-in-two-steps", 1959),
    ("server-holds-everything", 79),
    ("slots-ignore-the-recovered", 1033),
    ("strange-ids-rest-unseen", 32),
    ("sync-covers-later-writes", 35),
    ("throttle-is-forgotten", 40),
    ("together-with-the-first", 23),
    ("wall-clock-leases", 147),
    ("workers-are-lost-in-outages", 12),
    ("workers-await-a-refused-poll", 338),
    ("workers-crash-with-unseen-jobs", 19),
    ("workers-keep-unsent-results", 125),
    ("workers-leave-in-two-steps", 70),
    ("workflow-misses-retried-death", 100),
    ("workflow-recounts-part-of-a-record", 87),
];
/// The minimum number of seeds per mutant, even if the bug is caught earlier. This gives an estimate of how
/// often the bug is triggered.
const SEEDS_COUNTED: usize = 5;
/// The number of model test cases per mutant.
const CASES: u32 = 3_000;
/// The names of the simulator's invariants, one for each file in its `invariants` directory.
const INVARIANTS: &[&str] = &[
    "a job runs and ends",
    "all queues or none",
    "answered once",
    "attempts count up",
    "bounded memory",
    "confirmed jobs are kept",
    "conservation",
    "dead jobs stay",
    "groups keep their limits",
    "needs are met",
    "ids are unique",
    "keys are unique",
    "leases end",
    "limits hold",
    "liveness",
    "never early",
    "no resurrection",
    "one firing per nominal time",
    "one live lease",
    "only waiting jobs are updated",
    "order",
    "paused queues deliver nothing",
    "stale reports are refused",
    "tokens rise",
    "idle workers get jobs",
];

/// A bug that is injected into the core or into a simulator.
struct Mutant {
    name: &'static str,
    caught_by: &'static [&'static str],
    simulator: Simulator,
    core: bool,
    /// Whether the bug is in the code for schedules, which has a separate reference model.
    schedules: bool,
}

/// The simulator that must catch a bug. Its options enable the bug if that is in the simulator rather than in
/// the core.
enum Simulator {
    Server(Options),
    Ownership(ownership::Options),
    Backup,
    Budgets,
    Endings,
    Placement,
    Routing,
    Streams,
    Workers,
    Workflows,
}

impl Simulator {
    /// Runs a seed and returns the name of the violated invariant, if any.
    fn broken(&self, seed: u64) -> Option<&'static str> {
        match self {
            Simulator::Server(options) => run(seed, options).violation.map(|found| found.invariant),
            Simulator::Ownership(options) => {
                ownership::run(seed, options).violation.map(|(invariant, _)| invariant)
            }
            Simulator::Backup => backup::run(seed).err().map(|violation| violation.invariant),
            Simulator::Budgets => budgets::run(seed).err().map(|violation| violation.invariant),
            Simulator::Endings => endings::run(seed).err().map(|violation| violation.invariant),
            Simulator::Placement => placement::run(seed).err().map(|wrong| wrong.0),
            Simulator::Routing => routing::run(seed).err().map(|violation| violation.invariant),
            Simulator::Streams => streams::run(seed).err().map(|violation| violation.invariant),
            Simulator::Workers => workers::run(seed, false).err().map(|violation| violation.invariant),
            Simulator::Workflows => workflows::run(seed, false).err().map(|violation| violation.invariant),
        }
    }
}

/// The result of testing a mutant.
struct MutantResult {
    name: &'static str,
    caught_by: Option<&'static str>,
    /// The first seed that caught the bug.
    first: u64,
    /// The number of seeds that failed, and the number of seeds that ran.
    shown: (u64, u64),
    /// The number of violations of each invariant.
    violations: BTreeMap<&'static str, u64>,
    /// How often the injected code was reached.
    reached: u64,
}

impl fmt::Display for MutantResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others: Vec<String> =
            self.violations.iter().map(|(who, count)| format!("{who} {count}")).collect();
        let caught_by = self.caught_by.unwrap_or("NOT CAUGHT");
        let (shown, of) = self.shown;
        let MutantResult { name, first, reached, .. } = self;
        write!(
            f,
            "{name:36} {caught_by:28} {first:>5} {shown:>5}/{of:<5} {reached:>8}  {}",
            others.join(", ")
        )
    }
}

fn mutants() -> Vec<Mutant> {
    let core = plants::all().into_iter().map(|plant| Mutant {
        name: plant.name,
        caught_by: plant.caught_by,
        simulator: if plant.name.starts_with("workflow-") {
            Simulator::Workflows
        } else if plant.name.starts_with("workers-") {
            Simulator::Workers
        } else if plant.name.starts_with("budget-") {
            Simulator::Budgets
        } else if plant.name.starts_with("ending-") {
            Simulator::Endings
        } else if plant.name.starts_with("stream-") {
            Simulator::Streams
        } else if plant.name.starts_with("backup-") {
            Simulator::Backup
        } else if plant.edits.iter().all(|edit| edit.file.starts_with("cluster/pla")) {
            Simulator::Placement
        } else if plant.edits.iter().all(|edit| edit.file.starts_with("cluster")) {
            Simulator::Ownership(ownership::Options::default())
        } else if plant.edits.iter().all(|edit| edit.file.starts_with("routing")) {
            Simulator::Routing
        } else {
            Simulator::Server(Options::default())
        },
        core: true,
        schedules: plant.edits.iter().any(|edit| edit.file.starts_with("schedule")),
    });
    let actor = SERVER_BUGS.iter().map(|(name, planted, caught_by)| Mutant {
        name,
        caught_by,
        simulator: Simulator::Server(Options { planted: Some(*planted), ..Options::default() }),
        core: false,
        schedules: false,
    });
    let node = NODE_BUGS.iter().map(|(name, planted, caught_by)| Mutant {
        name,
        caught_by,
        simulator: Simulator::Ownership(ownership::Options {
            planted: Some(*planted),
            ..ownership::Options::default()
        }),
        core: false,
        schedules: false,
    });
    core.chain(actor).chain(node).collect()
}

/// Bugs in the simulated server code that drives the core.
const SERVER_BUGS: &[(&str, Planted, &[&str])] = &[
    ("server-fires-in-two-steps", Planted::CronInTwoSteps, &["one firing per nominal time"]),
    ("server-forgets-the-last-job", Planted::LastJobForgotten, &["one firing per nominal time"]),
    ("server-has-a-lying-disk", Planted::LyingDisk, &["conservation", "confirmed jobs are kept"]),
    ("server-delivers-to-two", Planted::DeliverToTwo, &["one live lease"]),
    ("server-succeeds-undelivered", Planted::SucceedsUndelivered, &["a job runs and ends"]),
    ("server-holds-everything", Planted::NoWindows, &["bounded memory"]),
    ("server-ignores-pause", Planted::PauseIgnored, &["paused queues deliver nothing"]),
    ("server-hands-over-early", Planted::HandedOverEarly, &["all queues or none"]),
    ("server-confirms-by-one", Planted::ConfirmedByOne, &["all queues or none"]),
    ("server-deletes-transfers-apart", Planted::DeletedSeparately, &["all queues or none"]),
];

/// Bugs in the simulated nodes and database of the ownership simulation.
const NODE_BUGS: &[(&str, ownership::Planted, &[&str])] = &[
    ("node-reuses-its-nonce", ownership::Planted::NonceReused, &["one writer"]),
    ("node-claims-unseen", ownership::Planted::ClaimUnconditional, &["no early takeover"]),
    ("node-claims-without-the-beat", ownership::Planted::ClaimWithoutBeat, &["no early takeover"]),
    ("node-commits-without-the-seq", ownership::Planted::CommitWithoutSeq, &["groups once, in order"]),
    ("node-confirms-at-once", ownership::Planted::ConfirmBeforeCommit, &["confirmed is committed"]),
    ("node-hands-out-at-once", ownership::Planted::DeliverBeforeCommit, &["deliveries are durable"]),
    ("node-owns-in-silence", ownership::Planted::SilentOwner, &["a healthy owner stays"]),
    ("node-forgets-its-drain", ownership::Planted::HoldForgotten, &["drained nodes hold off"]),
    ("node-reads-no-ends", ownership::Planted::EndsUnread, &["finished jobs are not leased"]),
    ("node-sends-the-rest-backwards", ownership::Planted::ResendReversed, &["groups once, in order"]),
    ("node-begins-before-the-rest", ownership::Planted::NewBeforeResend, &["groups once, in order"]),
    ("node-leaves-the-refused-behind", ownership::Planted::RefusedLeftBehind, &["groups once, in order"]),
    ("node-confirms-the-window", ownership::Planted::ConfirmWindow, &["confirmed is committed"]),
];

/// Runs a mutant until one of the checks that it lists fails.
fn test_mutant(mutant: &Mutant, seeds: u64) -> MutantResult {
    let mut result = MutantResult {
        name: mutant.name,
        caught_by: None,
        first: 0,
        shown: (0, 0),
        violations: BTreeMap::new(),
        reached: 0,
    };
    let rare = RARE.iter().find(|(name, _)| *name == mutant.name).map(|(_, seed)| *seed);
    for (tried, seed) in rare.into_iter().chain(0..seeds).enumerate() {
        let live = || suite::quietly(|| mutant.simulator.broken(seed));
        let broken = if mutant.core { planted::with(mutant.name, live) } else { live() };
        result.reached += if mutant.core { planted::reached() } else { 0 };
        result.shown.1 += 1;
        if let Some(invariant) = broken {
            result.shown.0 += 1;
            *result.violations.entry(invariant).or_default() += 1;
            if result.caught_by.is_none() && mutant.caught_by.contains(&invariant) {
                result.caught_by = Some(invariant);
                result.first = seed;
            }
        }
        // If the model test can catch the bug, stop simulating early, unless `WINDLASS_MUTANT` selected the
        // bug.
        let by_model = mutant.caught_by.contains(&MODEL) && std::env::var_os("WINDLASS_MUTANT").is_none();
        if (result.caught_by.is_some() || by_model) && tried >= SEEDS_COUNTED {
            break;
        }
    }
    if result.caught_by.is_none() && mutant.caught_by.contains(&MODEL) {
        // One seed of the model test has many cases, and takes about as long as a hundred simulations.
        let seeds = rare.into_iter().chain(1..=seeds / 100);
        try_model(mutant, seeds, &mut result);
    }
    result
}

fn try_model(mutant: &Mutant, mut seeds: impl Iterator<Item = u64>, result: &mut MutantResult) {
    let check = |seed| {
        let queues = || suite::check(seed, CASES, 0).map(|found| (found.cases, found.what));
        let schedules = || firings::check(1, CASES);
        let found = if mutant.schedules { schedules().or_else(queues) } else { queues().or_else(schedules) };
        Some((seed, found?.0))
    };
    let found = planted::with(mutant.name, || seeds.find_map(check));
    result.reached = planted::reached();
    if let Some((seed, cases)) = found {
        (result.caught_by, result.first, result.shown) = (Some(MODEL), seed, (1, u64::from(cases)));
    }
}

/// Tests the mutants on one thread per CPU. Each thread enables its bugs independently.
fn test_all(mutants: &[Mutant], seeds: u64) -> Vec<MutantResult> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(mutant) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let result = test_mutant(mutant, seeds);
                    println!("{result}");
                    results.lock().unwrap_or_else(PoisonError::into_inner).push(result);
                }
            });
        }
    });
    results.into_inner().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn source_text_that_each_injected_bug_replaces_still_exists() {
    let stale = planted::STALE;
    assert!(stale.is_empty(), "the core has changed:\n\n{}", stale.join("\n\n"));
}

#[test]
#[ignore = "long"]
fn every_injected_bug_is_caught() {
    let only = std::env::var("WINDLASS_MUTANT").unwrap_or_default();
    let seeds = std::env::var("WINDLASS_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(SEEDS);
    let mutants: Vec<Mutant> = mutants().into_iter().filter(|mutant| mutant.name.contains(&only)).collect();
    println!("{:36} {:28} {:>5} {:>11} {:>8}  objections", "mutant", "caught by", "first", "seeds", "passed");
    let results = test_all(&mutants, seeds);
    let missed: Vec<&str> =
        results.iter().filter(|result| result.caught_by.is_none()).map(|result| result.name).collect();
    assert!(missed.is_empty(), "the expected checks did not catch {}", missed.join(", "));
    if only.is_empty() {
        let exercised: BTreeSet<&str> =
            results.iter().flat_map(|result| result.violations.keys().copied()).collect();
        let checkers = INVARIANTS.iter().chain(&ownership::checkers::INVARIANTS).chain(&routing::INVARIANTS);
        let checkers = checkers
            .chain(&placement::INVARIANTS)
            .chain(&workers::INVARIANTS)
            .chain(&budgets::INVARIANTS)
            .chain(&endings::INVARIANTS)
            .chain(&workflows::INVARIANTS)
            .chain(&streams::INVARIANTS)
            .chain(&backup::INVARIANTS)
            .copied();
        let idle: Vec<&str> = checkers.filter(|checker| !exercised.contains(checker)).collect();
        assert!(
            idle.is_empty(),
            "no mutant violates {idle:?}: inject a bug for each invariant to show that its checker works"
        );
    }
}

#[test]
fn all_checks_pass_without_an_injected_bug() {
    for seed in 0..SEEDS_CLEAN {
        let violation = run(seed, &Options::default()).violation;
        assert!(violation.is_none(), "seed {seed}: {violation:?}");
        let violation = ownership::run(seed, &ownership::Options::default()).violation;
        assert!(violation.is_none(), "seed {seed} of ownership: {violation:?}");
        let violation = routing::run(seed).err();
        assert!(violation.is_none(), "seed {seed} of routing: {violation:?}");
        let violation = streams::run(seed).err();
        assert!(violation.is_none(), "seed {seed} of streams: {violation:?}");
        let violation = workflows::run(seed, false).err();
        assert!(violation.is_none(), "seed {seed} of workflows: {violation:?}");
    }
    for seed in 0..SEEDS_CLEAN / 10 {
        let violation = placement::run(seed).err();
        assert!(violation.is_none(), "seed {seed} of placement: {violation:?}");
        let violation = backup::run(seed).err();
        assert!(violation.is_none(), "seed {seed} of backup: {violation:?}");
        let violation = budgets::run(seed).err();
        assert!(violation.is_none(), "seed {seed} of budgets: {violation:?}");
        let violation = endings::run(seed).err();
        assert!(violation.is_none(), "seed {seed} of endings: {violation:?}");
        let violation = workers::run(seed, false).err();
        assert!(violation.is_none(), "seed {seed} of workers: {violation:?}");
    }
    let found = suite::check(1, 100, 0);
    let steps = found.map(|found| found.steps);
    assert!(steps.is_none(), "the model test fails on the unmodified core: {steps:?}");
    let found = firings::check(1, 100);
    assert!(found.is_none(), "the schedule model test fails on the unmodified core: {found:?}");
}

/// The gate requires a mutant only for the invariants in `INVARIANTS`, so that list must be complete.
#[test]
fn list_of_invariants_has_an_entry_for_every_checker_file() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../src/invariants");
    let files = std::fs::read_dir(folder).expect("the invariants directory exists");
    assert_eq!(files.count(), INVARIANTS.len(), "number of files in {folder}");
}
