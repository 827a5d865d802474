//! Compares an interval schedule with a naive model across pauses, restarts, outages and backward clock
//! jumps.
//!
//! The model lists all times at which the schedule is due (its nominal times). Its only state is the time up
//! to which they have been handled.
//!
//! The model is not used for a clock that was hours or years ahead. [`Ahead`] checks two rules instead: no
//! scheduled time fires twice, and once the clock is correct, every scheduled time that has not fired yet
//! fires when it is reached.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use windlass_core::id::QueueName;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::schedule::{
    CORRECTION_MS, CatchUp, Due, Firing, LATE_MS_MAX, Plan, ScheduleOptions, ScheduleRecord, ScheduleSpec,
    When, decode_schedule,
};
use windlass_core::store::Write;
use windlass_core::time::Timestamp;

/// The creation time of the schedule, in Unix milliseconds.
const START: u64 = 1_780_000_000_000;
/// The maximum number of firings in one step, as a guard against an endless loop. No correct schedule in
/// these tests comes close.
const FIRINGS_MAX: usize = 10_000;

/// One step of a test case.
#[derive(Debug, Clone)]
enum Step {
    Pass(u64),
    /// The server is down for `down_ms` and restarts with its clock set back by `back_ms`.
    Restart {
        down_ms: u64,
        back_ms: u64,
    },
    Pause,
    Resume,
}

fn step() -> impl Strategy<Value = Step> {
    let back = prop_oneof![3 => Just(0u64), 1 => 0u64..100_000];
    prop_oneof![
        6 => prop_oneof![4 => 0u64..20_000, 1 => 0u64..300_000].prop_map(Step::Pass),
        3 => (0u64..200_000, back).prop_map(|(down_ms, back_ms)| Step::Restart { down_ms, back_ms }),
        1 => Just(Step::Pause),
        1 => Just(Step::Resume),
    ]
}

/// The real schedule logic, driven in the same way as the node drives it.
struct Real {
    plan: Plan,
    record: ScheduleRecord,
    /// The two stored values of the schedule: its record, and the additional state that is stored separately.
    durable: [Vec<u8>; 2],
    serving_since: u64,
}

impl Real {
    fn new(spec: ScheduleSpec, now: u64) -> Result<Real, String> {
        let plan = Plan::parse(&spec, Timestamp(now)).map_err(|e| e.to_string())?;
        let record = ScheduleRecord::new(spec, Timestamp(now));
        let mut real = Real { plan, record: record.clone(), durable: Default::default(), serving_since: now };
        real.commit(record);
        Ok(real)
    }

    fn commit(&mut self, record: ScheduleRecord) {
        for (place, write) in self.durable.iter_mut().zip(record.writes()) {
            let Write::Put { value, .. } = write else { continue };
            *place = value.to_vec();
        }
        self.record = record;
    }

    /// Reloads the schedule from its stored values, as a restarted server does.
    fn restart(&mut self, wall: u64) -> Result<(), String> {
        let [record, noted] = &self.durable;
        self.record = decode_schedule(record).map_err(|e| e.to_string())?.recalled(noted);
        self.serving_since = wall;
        Ok(())
    }

    /// Fires the schedule for every scheduled time that is due at `wall`, and returns the firings.
    fn fire(&mut self, wall: u64) -> Vec<Firing> {
        let mut fired = Vec::new();
        while self.record.paused_at.is_none() && fired.len() < FIRINGS_MAX {
            if let Some(record) = self.record.corrected(Timestamp(wall)) {
                self.commit(record);
            }
            let before = self.record.dealt_until;
            let Due { fire, skipped, until } =
                self.record.due(&self.plan, Timestamp(wall), Timestamp(self.serving_since));
            let Some(nominal) = fire else {
                self.record = self.record.skipped(skipped, until);
                // The skipped times may be ones that already fired while the clock was ahead. Keep looking,
                // because later times may be due.
                if until > before { continue } else { break }
            };
            let firing = Firing::planned("often", Timestamp(START), nominal);
            self.commit(self.record.fired(&firing, skipped));
            fired.push(firing);
        }
        fired
    }
}

/// The time up to which all scheduled times were either fired or skipped, and the number that were skipped.
#[derive(Debug, Clone, Copy)]
struct Handled {
    until: u64,
    skipped: u64,
}

/// The reference model of a schedule.
struct Naive {
    every_ms: u64,
    catch_up: CatchUp,
    paused: bool,
    serving_since: u64,
    handled: Handled,
    durable: Handled,
}

impl Naive {
    fn fire(&mut self, wall: u64) -> Vec<u64> {
        if self.paused {
            return Vec::new();
        }
        let times = (1..).map(|n| START + n * self.every_ms).take_while(|at| *at <= wall);
        let pending: Vec<u64> = times.filter(|at| *at > self.handled.until).collect();
        // A scheduled time counts as missed if the server was down at that time or if it is too far in the
        // past.
        let missed = |at: &u64| *at < self.serving_since || wall - *at > LATE_MS_MAX;
        let (missed, mut fired): (Vec<u64>, Vec<u64>) = pending.iter().partition(|at| missed(at));
        let latest = missed.last().filter(|_| self.catch_up == CatchUp::Latest);
        self.handled.skipped += missed.len() as u64 - u64::from(latest.is_some());
        fired.extend(latest);
        fired.sort_unstable();
        self.handled.until = pending.last().copied().unwrap_or(self.handled.until);
        if !fired.is_empty() {
            self.durable = self.handled;
        }
        fired
    }
}

/// A test case in which the clock repeatedly jumps ahead and is later corrected.
#[derive(Debug, Clone)]
struct Ahead {
    every_ms: u64,
    skips: bool,
    /// Whether the clock is ahead when the schedule is created.
    from_creation: bool,
    /// For each jump, its size in milliseconds and the steps that run before the clock is corrected.
    times: Vec<(u64, Vec<Step>)>,
}

fn ahead() -> impl Strategy<Value = Ahead> {
    let by = prop_oneof![2 * CORRECTION_MS..5 * CORRECTION_MS, 300 * CORRECTION_MS..9_000 * CORRECTION_MS];
    let times = prop::collection::vec((by, prop::collection::vec(step(), 0..6)), 1..4);
    (20_000u64..400_000, any::<bool>(), any::<bool>(), times)
        .prop_map(|(every_ms, skips, from_creation, times)| Ahead { every_ms, skips, from_creation, times })
}

/// The number of steps to run with a correct clock. Each step is so short that no firing counts as late.
const CALM_STEPS: u64 = 40;
const CALM_MS: u64 = LATE_MS_MAX / 2;

/// A schedule under test, with an adjustable clock and the scheduled times that have fired so far.
struct Watched {
    real: Real,
    wall: u64,
    fired: BTreeSet<u64>,
}

impl Watched {
    fn fire(&mut self) -> Result<(), String> {
        for firing in self.real.fire(self.wall) {
            if !self.fired.insert(firing.nominal.0) {
                return Err(format!("the schedule fires a second time for {}", firing.nominal.0));
            }
        }
        Ok(())
    }

    fn pass(&mut self) -> Result<(), String> {
        (0..CALM_STEPS).try_for_each(|_| {
            self.wall += CALM_MS;
            self.fire()
        })
    }

    /// Checks that, while the clock is correct, the schedule fires for every scheduled time that has not
    /// fired before.
    fn must_fire(&mut self) -> Result<(), String> {
        let begun = self.wall;
        self.fire()?;
        self.pass()?;
        let plan = &self.real.plan;
        let times = std::iter::successors(plan.next_after(Timestamp(begun)), |at| plan.next_after(*at));
        match times.take_while(|at| at.0 <= self.wall).find(|at| !self.fired.contains(&at.0)) {
            Some(at) => Err(format!(
                "the clock has been correct since {begun}, but the schedule does not fire for {}",
                at.0
            )),
            None => Ok(()),
        }
    }

    fn step(&mut self, step: &Step) -> Result<(), String> {
        match step {
            Step::Pass(ms) => self.wall += ms,
            Step::Restart { down_ms, .. } => {
                self.wall += down_ms;
                self.real.restart(self.wall)?;
            }
            Step::Pause => self.real.commit(self.real.record.paused(Timestamp(self.wall))),
            Step::Resume => self.real.commit(self.real.record.resumed(Timestamp(self.wall))),
        }
        self.fire()
    }

    fn set_back(&mut self, ms: u64) {
        self.wall -= ms;
        self.real.serving_since = self.real.serving_since.min(self.wall);
    }
}

impl Ahead {
    fn run(&self) -> Result<(), String> {
        let created_at = START + if self.from_creation { self.times[0].0 } else { 0 };
        let real = Real::new(spec(self.every_ms, self.skips), created_at)?;
        let mut watched = Watched { real, wall: START, fired: BTreeSet::new() };
        let mut days = Vec::new();
        for (by, steps) in &self.times {
            watched.wall += by;
            days.push(watched.wall);
            watched.fire()?;
            steps.iter().try_for_each(|step| watched.step(step))?;
            watched.set_back(*by);
            watched.step(&Step::Resume)?;
            watched.must_fire()?;
        }
        // Let the corrected clock reach each time that it showed while it was ahead. The schedule must not
        // fire for those times again.
        days.sort_unstable();
        for day in days {
            watched.wall = watched.wall.max(day - CALM_STEPS / 2 * CALM_MS);
            watched.fire()?;
            watched.pass()?;
        }
        watched.wall += CORRECTION_MS;
        watched.must_fire()
    }
}

/// Runs `cases` random cases from `seed`. Returns the number of the first failing case and a description of
/// the failure.
pub(crate) fn check(seed: u64, cases: u32) -> Option<(u32, String)> {
    let steps = (1_000u64..40_000, any::<bool>(), prop::collection::vec(step(), 1..30));
    search(seed, cases, &steps, run).or_else(|| search(seed, cases, &ahead(), Ahead::run))
}

fn search<S: Strategy>(
    seed: u64,
    cases: u32,
    strategy: &S,
    run: impl Fn(&S::Value) -> Result<(), String>,
) -> Option<(u32, String)> {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    (1..=cases).find_map(|case| {
        let mut tree = strategy.new_tree(&mut runner).expect("every schedule has steps");
        let mut what = run(&tree.current()).err()?;
        let mut shortest = tree.current();
        let mut more = tree.simplify();
        while more {
            more = match run(&tree.current()) {
                Ok(()) => tree.complicate(),
                Err(found) => {
                    (what, shortest) = (found, tree.current());
                    tree.simplify()
                }
            };
        }
        Some((case, format!("{what}\nin {shortest:?}")))
    })
}

fn spec(every_ms: u64, skips: bool) -> ScheduleSpec {
    ScheduleSpec {
        name: "often".to_owned(),
        when: When::EveryMs(every_ms),
        zone: "UTC".to_owned(),
        catch_up: if skips { CatchUp::Skip } else { CatchUp::Latest },
        queue: QueueName::default(),
        job: JobSpec::new("work", Payload::json("1")),
        options: ScheduleOptions::default(),
    }
}

fn run((every_ms, skips, steps): &(u64, bool, Vec<Step>)) -> Result<(), String> {
    let spec = spec(*every_ms, *skips);
    let catch_up = spec.catch_up;
    let mut real = Real::new(spec, START)?;
    let handled = Handled { until: START, skipped: 0 };
    let (every_ms, serving_since) = (*every_ms, START);
    let mut naive = Naive { every_ms, catch_up, paused: false, serving_since, handled, durable: handled };
    let (mut wall, mut ids) = (START, BTreeSet::new());
    for step in steps {
        take(step, &mut wall, &mut real, &mut naive)?;
        let fired = real.fire(wall);
        let expected = naive.fire(wall);
        let nominal: Vec<u64> = fired.iter().map(|firing| firing.nominal.0).collect();
        if nominal != expected {
            return Err(format!("after {step:?} the schedule fires for {nominal:?}, expected {expected:?}"));
        }
        if !fired.iter().all(|firing| ids.insert(firing.id)) {
            return Err(format!("after {step:?} a job has the id of an earlier firing"));
        }
        if real.record.skipped_total != naive.handled.skipped {
            let (counted, left_out) = (real.record.skipped_total, naive.handled.skipped);
            return Err(format!(
                "after {step:?} the schedule counts {counted} skipped times, expected {left_out}"
            ));
        }
    }
    Ok(())
}

fn take(step: &Step, wall: &mut u64, real: &mut Real, naive: &mut Naive) -> Result<(), String> {
    match step {
        Step::Pass(ms) => *wall += ms,
        Step::Restart { down_ms, back_ms } => {
            *wall = (*wall + down_ms).saturating_sub(*back_ms).max(START);
            real.restart(*wall)?;
            naive.serving_since = *wall;
            naive.handled = naive.durable;
        }
        Step::Pause => {
            real.commit(real.record.paused(Timestamp(*wall)));
            (naive.paused, naive.durable) = (true, naive.handled);
        }
        Step::Resume => {
            real.commit(real.record.resumed(Timestamp(*wall)));
            if naive.paused {
                naive.handled.until = naive.handled.until.max(*wall);
            }
            (naive.paused, naive.durable) = (false, naive.handled);
        }
    }
    Ok(())
}
