//! Simulates the continuous backup from a seed, with the real uploader, claims and replay.
//!
//! Any other step can run during a request, which interleaves the threads of one or two servers. Each change
//! knows the one before it, so the state of a store is the number of its last change.

mod fakes;
mod incidents;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use windlass_core::backup::{
    Base, Claim, Contents, PARTS, Replay, Settings, StoreId, Target, TargetError, Uploader,
};
use windlass_core::series::HOUR_MS;
use windlass_core::time::Timestamp;

use self::fakes::{Change, Directory, Handle, Journal, Process, RESTORED, World, decode};
use crate::rng::Rng;
pub use crate::routing::{Situations, Violation};

/// A name never gets two contents.
const ONE_CONTENT: &str = "one content per name";
/// A restore gives a state that a store had, with everything before `reached` and nothing after its time.
const REAL_STATE: &str = "restored states are real";
/// Restarts and outages cause no gap, no further base and no refusal.
const NO_GAP: &str = "no needless gap";
/// Only the heir begins a run, and a superseded server stops at its next check.
const ONLY_HEIR: &str = "only the heir writes";
/// Every base is complete, and a moment without lag stays restorable for the kept period.
const KEPT: &str = "kept period is restorable";
/// Every object is deleted in the end.
const BOUNDED: &str = "target stops growing";
/// Without faults, the lag returns to 0 and `send_log` comes to an end.
const CATCHES_UP: &str = "backup catches up";
/// A restore without a problem or note has every change that the target had confirmed before its time.
const COMPLETE: &str = "silent restores are complete";
/// The lag counts from the oldest change that cannot be restored.
const TRUE_LAG: &str = "lag is not too low";
/// The names of all invariants.
pub const INVARIANTS: [&str; 9] =
    [ONE_CONTENT, REAL_STATE, NO_GAP, ONLY_HEIR, KEPT, BOUNDED, CATCHES_UP, COMPLETE, TRUE_LAG];

const STEPS: u32 = 400;
const DAY_MS: u64 = 24 * HOUR_MS;
const KEEP_MS: u64 = 36 * HOUR_MS;
const SKEWS_MS: [i64; 4] = [-5_000, -(HOUR_MS as i64), 3 * HOUR_MS as i64, 2 * DAY_MS as i64];

/// The world must not be locked during a call of the core, which calls back.
#[derive(Clone)]
struct Simulation(Arc<Mutex<World>>);

/// Runs one seed.
///
/// # Errors
/// Returns the first violation.
pub fn run(seed: u64) -> Result<Situations, Violation> {
    let race = Simulation::new(Rng::new(seed, 1));
    race.start_two_first_runs();
    race.finish()?;
    let simulation = Simulation::new(Rng::new(seed, 0));
    simulation.start(0, None);
    for _ in 0..STEPS {
        match simulation.below(40) {
            0 | 1 => simulation.wait(simulation.below(16 * HOUR_MS)),
            2 | 3 => simulation.settle(),
            4 if simulation.below(4) == 0 => simulation.have_incident(),
            _ => simulation.step(),
        }
    }
    simulation.run_steady_load();
    simulation.finish()
}

impl Simulation {
    fn new(rng: Rng) -> Simulation {
        Simulation(Arc::new(Mutex::new(World::new(rng))))
    }

    fn finish(&self) -> Result<Situations, Violation> {
        let world = &mut *self.world();
        // The uploaders refer to the world, which would otherwise leak.
        world.processes.clear();
        world.violation.take().map_or_else(|| Ok(world.situations.clone()), Err)
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn below(&self, n: u64) -> u64 {
        self.world().rng.below(n)
    }

    fn handle(&self, process: usize, store: StoreId) -> Arc<Handle> {
        Arc::new(Handle { simulation: self.clone(), process, store })
    }

    fn uploader(&self, process: usize) -> Arc<Uploader> {
        Arc::clone(&self.world().processes[process].uploader)
    }

    /// Starts a server on a directory, and kills the previous one.
    fn start(&self, directory: usize, take_over: Option<String>) -> usize {
        let (mut world, mut settings) = (self.world(), Settings::default());
        (settings.keep_ms, settings.object_bytes) = (KEEP_MS, world.rng.pick(&[8, 300, 10_000]));
        settings.take_over.clone_from(&take_over);
        let (process, started) = (world.processes.len(), world.now);
        let uploader = Arc::new(Uploader::new(self.handle(process, 0), self.handle(process, 0), settings));
        world.processes.push(Process {
            uploader,
            directory,
            started,
            take_over,
            has_run: false,
            busy: [false; 2],
        });
        world.directories[directory].process = Some(process);
        world.directories[directory].epoch += 1;
        let stores = world.directories[directory].stores();
        stores.iter().for_each(|store| world.directories[directory].append(*store, None));
        drop(world);
        stores.into_iter().for_each(|it| self.uploader(process).follow(it, self.handle(process, it)));
        process
    }

    /// No request is late by hours.
    fn wait(&self, ms: u64) {
        let mut world = self.world();
        while world.deliver_late_request() {}
        world.now = world.now.plus_ms(ms);
    }

    fn step(&self) {
        let mut guard = self.world();
        let world = &mut *guard;
        world.now = world.now.plus_ms(world.rng.between(1, 2_000));
        let (directory, action) = (world.rng.pick(&world.servers), world.rng.below(100));
        let store = world.rng.pick(&world.directories[directory].stores());
        let (process, has_rivals) = (world.directories[directory].process, world.has_rivals);
        world.act(action, directory, store);
        drop(guard);
        let Some(process) = process else {
            self.start(directory, None);
            return;
        };
        match action {
            35..52 => self.uploader(process).note(),
            52..75 => self.on_thread(process, 0, |uploader| _ = uploader.send_log()),
            75..88 => self.on_thread(process, 1, |uploader| _ = uploader.prune().and(uploader.send_bases())),
            88 => self.on_thread(process, 0, |uploader| _ = uploader.is_asked()),
            89..92 => self.on_thread(process, 0, |uploader| self.check_run(directory, uploader)),
            92 => _ = self.start(directory, None),
            93 | 94 => {
                let store = self.world().create_store(directory).unwrap_or(store);
                self.uploader(process).follow(store, self.handle(process, store));
            }
            95 => self.check_restores(store),
            96 => self.check_damaged_restore(store),
            97.. if has_rivals => self.start_rival(directory),
            _ => {}
        }
    }

    /// Runs an activity, unless its thread is waiting for a request.
    fn on_thread(&self, process: usize, thread: usize, activity: impl FnOnce(&Uploader)) {
        let (uploader, may_delete) = (self.uploader(process), self.world().may_delete());
        if !std::mem::replace(&mut self.world().processes[process].busy[thread], true) {
            uploader.allow_deletions(may_delete);
            activity(&uploader);
            self.world().processes[process].busy[thread] = false;
        }
    }

    fn check_run(&self, directory: usize, uploader: &Uploader) {
        let newest = Contents::read_runs(self).unwrap_or_default().newest_run().to_owned();
        if uploader.check_run().is_ok() {
            self.world().directories[directory].newest_seen = newest;
        }
    }

    fn start_rival(&self, original: usize) {
        let contents = self.contents();
        let (newest, mut copy) = (contents.newest_run().to_owned(), self.world().snapshot(original));
        let state = |store, at| Some(self.restore(&contents, contents.bases_for(store, at).first()?, at).0);
        match self.below(4) {
            0 => {
                self.start(original, Some(newest));
                return;
            }
            1 => {
                let salt = self.below(u64::MAX);
                let at = self.world().some_time();
                for (store, journal) in &mut copy.journals {
                    *journal = Journal::new(salt, state(*store, at).unwrap_or(0), journal.exists);
                }
                (copy.claim, copy.runs) = (Claim::of_copy("", &contents).restored_to(at), vec![newest]);
                (copy.origin, copy.behind) = (RESTORED, None);
            }
            2 => {
                let Some(old) = self.world().old_snapshot.replace(copy) else { return };
                let is_behind = state(0, None).is_some_and(|state| state >= old.copied_before);
                copy = Directory { behind: is_behind.then_some(newest), ..old };
            }
            _ => {}
        }
        let mut world = self.world();
        let (slot, directory) = (world.rng.pick(&[0, 1]), world.directories.len());
        world.directories.push(copy);
        world.servers[slot] = directory;
    }

    fn contents(&self) -> Contents {
        Contents::read(self).expect("the checks read without faults")
    }

    /// Returns the restored state, and checks that no change before it is missing.
    fn restore(&self, contents: &Contents, base: &Base, at: Option<Timestamp>) -> (usize, Replay) {
        let (state, replay) = self.restore_despite_damage(contents, base, at);
        let is_whole = replay.problem.as_ref().is_none_or(|it| !it.contains("missing"));
        self.world().ensure(is_whole, KEPT, || format!("{replay:?}"));
        (state, replay)
    }

    fn restore_despite_damage(
        &self,
        contents: &Contents,
        base: &Base,
        at: Option<Timestamp>,
    ) -> (usize, Replay) {
        let parts = self.get(PARTS, &Vec::from_iter(base.part_names()));
        let archive = decode(&Vec::from_iter(parts.into_iter().flatten().flatten()));
        self.world().ensure(archive.len() == 2, KEPT, || format!("{base:?} lacks parts"));
        let (mut state, mut replays) = (archive.first().copied().unwrap_or(0), [Replay::after(base)]);
        let replayed = contents.replay(self, &mut replays, at, |_, _, bytes| {
            let (mut world, cut) = (self.world(), decode(bytes));
            let follows = cut.contains(&state) || world.changes[cut[0]].previous == state;
            world.ensure(follows, REAL_STATE, || format!("{cut:?} is applied to {state} after {base:?}"));
            state = cut[cut.len() - 1];
            Ok::<_, TargetError>(())
        });
        let [replay] = replays;
        self.world().ensure(replayed.is_ok(), KEPT, || format!("{replay:?}"));
        (state, replay)
    }

    fn check_restores(&self, store: StoreId) {
        let (contents, at) = (self.contents(), self.world().some_time());
        let bases = contents.bases_for(store, at);
        for base in bases.iter().take(2) {
            let ((state, replay), mut world) = (self.restore(&contents, base, at), self.world());
            let time = |change: usize| world.changes[change].at;
            let is_complete = world.directories.iter().filter_map(|it| it.journals.get(&store)).any(|it| {
                let mut rest = it.changes().skip_while(|change| *change != state);
                rest.next().is_some() && rest.next().is_none_or(|next| time(next) >= replay.reached)
            });
            let is_real = world.has_skews || is_complete && at.is_none_or(|at| time(state) <= at);
            world.ensure(is_real, REAL_STATE, || format!("{state} at {at:?} from {replay:?}"));
            let is_daily = bases.windows(2).all(|pair| pair[0].at.since_ms(pair[1].at) >= DAY_MS);
            let is_excused = world.has_skews || world.has_rivals || world.has_drops;
            let has_gap = replay.problem.as_ref().is_some_and(|it| it.contains("gap"));
            world.ensure(is_excused || is_daily && !has_gap, NO_GAP, || format!("{bases:?}"));
            has_gap.then(|| world.reach("gap"));
        }
        self.check_complete(store, at);
        let moments = self.world().moments.clone();
        // The oldest moment is the first to suffer from a wrong deletion.
        for index in [0, self.below(moments.len() as u64) as usize] {
            let Some(&(at, _, store, state)) = moments.get(index) else { return };
            self.expect_state(&contents, store, Some(at), state);
        }
    }

    fn expect_state(&self, contents: &Contents, store: StoreId, at: Option<Timestamp>, state: usize) {
        let found = contents.bases_for(store, at).first().map(|base| self.restore(contents, base, at));
        let has_rivals = self.world().has_rivals;
        let is_right = |(found, replay): &(usize, Replay)| {
            *found == state && (at.is_some() || has_rivals || replay.problem.is_none())
        };
        self.world().ensure(found.as_ref().is_some_and(is_right), KEPT, || {
            format!("store {store} had {state} at {at:?}, but the restore gives {found:?} from {contents:?}")
        });
    }

    /// Suspends the faults until the first server has caught up, if necessary by a take-over.
    fn settle(&self) {
        self.wait(1);
        let (directory, was_calm) = {
            let mut world = self.world();
            (world.servers[0], std::mem::replace(&mut world.is_calm, true))
        };
        let running = self.world().directories[directory].process;
        let mut process = running.unwrap_or_else(|| self.start(directory, None));
        let uploader = self.uploader(process);
        uploader.allow_deletions(self.world().may_delete());
        // A restored copy first waits for an answer of the original.
        let sent = uploader.check_run().and_then(|()| uploader.send_log()).inspect(|_| self.wait(6_000));
        if let Err(error) = sent.and_then(|_| uploader.send_log()) {
            let has_rivals = self.world().has_rivals;
            self.world().ensure(has_rivals, NO_GAP, || error.to_string());
            process = self.start(directory, error.to_string().rsplit(' ').next().map(str::to_owned));
        }
        self.world().commit(directory, 0);
        self.on_thread(process, 0, |uploader| {
            uploader.note();
            let _ = uploader.is_asked();
            let drain = || (0..200).any(|_| uploader.send_log() == Ok(false));
            let is_sent = drain() && uploader.send_bases().is_ok() && drain() && uploader.prune().is_ok();
            self.wait(1);
            let lag_ms = uploader.lag_ms();
            self.world().ensure(is_sent && lag_ms == 0, CATCHES_UP, || format!("the lag is {lag_ms} ms"));
        });
        let (contents, stores) = (self.contents(), self.world().directories[directory].stores());
        for store in stores {
            let state = self.world().directories[directory].journals[&store].state();
            self.expect_state(&contents, store, None, state);
            let world = &mut *self.world();
            world.moments.extend((world.skew_ms == 0).then_some((world.now, directory, store, state)));
        }
        self.world().is_calm = was_calm;
    }

    fn run_steady_load(&self) {
        self.world().set_skew(0);
        self.settle();
        let old = self.world().objects.clone();
        for _ in 0..12 {
            self.wait(DAY_MS / 2);
            self.settle();
            self.check_restores(0);
        }
        let mut world = self.world();
        let left = Vec::from_iter(old.into_keys().filter(|path| world.objects.contains_key(path)));
        world.ensure(left.len() == 1, BOUNDED, || format!("more than the run is left: {left:?}"));
    }
}

impl World {
    /// Takes the steps that need no uploader.
    fn act(&mut self, action: u64, directory: usize, store: StoreId) {
        let own = &mut self.directories[directory];
        match action {
            _ if own.process.is_none() => {}
            0..22 => self.commit(directory, store),
            22..26 => own.append(store, None),
            26..32 => _ = self.deliver_late_request(),
            32 if store != 0 => own.journal(store).exists = false,
            // Without the marked record, the core cannot tell that a directory was rolled back.
            33 if self.has_drops && own.behind.is_none() => {
                own.journal(store).first = own.journal(store).end().lsn;
            }
            34 if self.has_skews => {
                let skew_ms = if self.skew_ms == 0 { self.rng.pick(&SKEWS_MS) } else { 0 };
                self.set_skew(skew_ms);
            }
            _ => {}
        }
    }

    fn commit(&mut self, directory: usize, store: StoreId) {
        let own = &mut self.directories[directory];
        self.changes.push(Change { store, previous: own.journal(store).state(), at: self.now });
        own.append(store, Some(self.changes.len() - 1));
    }

    fn create_store(&mut self, directory: usize) -> Option<StoreId> {
        let own = Some(&mut self.directories[directory]).filter(|it| it.stores().len() < 3)?;
        own.journals.insert(self.now.0.into(), Journal::new(self.rng.next(), 0, true));
        Some(self.now.0.into())
    }

    fn snapshot(&self, directory: usize) -> Directory {
        let (own, copied_before) = (self.directories[directory].clone(), self.changes.len());
        // A clone has the claim of its original, so that of a restored copy is a restored copy too.
        let origin = if own.origin == RESTORED { RESTORED } else { "run of a clone" };
        Directory { process: None, origin, copied_before, ..own }
    }

    fn set_skew(&mut self, skew_ms: i64) {
        self.skew_ms = skew_ms;
        // A time that the clock shows again is ambiguous.
        let clock = self.clock();
        self.moments.retain(|(at, ..)| *at < clock);
    }

    /// Returns a time near a change, or `None` for the last state.
    fn some_time(&mut self) -> Option<Timestamp> {
        let change = self.changes.iter().rev().nth(self.rng.below(40) as usize)?;
        self.rng.chance(800).then(|| change.at.plus_ms(self.rng.below(5_000)))
    }
}
