//! Stages a second writer, an outage with a restart and the loss of objects, and checks that a restore
//! reports what it leaves out.

use std::collections::BTreeSet;

use windlass_core::backup::{Claim, LOG, PARTS, RUNS, StoreId, Target};
use windlass_core::time::Timestamp;

use super::fakes::{Journal, RESTORED, decode};
use super::{CATCHES_UP, COMPLETE, KEPT, ONLY_HEIR, Simulation, TRUE_LAG};

/// A restore may omit the changes of this last part of its time, in milliseconds.
const PRECISION_MS: u64 = 2_000;

impl Simulation {
    pub(super) fn have_incident(&self) {
        self.settle();
        let (directory, has_rivals) = {
            let mut world = self.world();
            world.is_calm = true;
            (world.servers[0], world.has_rivals && world.skew_ms == 0)
        };
        match self.below(3) {
            0 if has_rivals => self.start_copy_beside(directory),
            1 if has_rivals => self.start_clone_beside(directory),
            _ => self.restart_during_outage(directory),
        }
        self.world().is_calm = false;
    }

    fn process_of(&self, directory: usize) -> usize {
        self.world().directories[directory].process.expect("nothing is killed while it is calm")
    }

    /// Lets a server work for two seconds.
    fn tick(&self, process: usize) {
        self.wait(2_000);
        self.on_thread(process, 0, |uploader| {
            uploader.note();
            let _ = uploader.is_asked();
            let _ = (0..200).any(|_| uploader.send_log() != Ok(true));
        });
    }

    /// Lets a server work for two seconds, and then send its bases.
    pub(super) fn work(&self, process: usize) {
        self.tick(process);
        self.on_thread(process, 1, |uploader| _ = uploader.prune().and(uploader.send_bases()));
    }

    /// Starts two servers with one empty target. The second begins between two requests of the first.
    pub(super) fn start_two_first_runs(&self) {
        let (second, pauses, rounds) = (self.add_copy_of(0), 1 + self.below(16), 1 + self.below(3));
        self.world().is_calm = true;
        *self.world().directories[second].journal(0) = Journal::new(2, 0, true);
        let servers = [0, second].map(|directory| {
            self.world().commit(directory, 0);
            (directory, self.start(directory, None))
        });
        self.world().interruption = Some((pauses, servers[1].1, rounds));
        for _ in 0..4 {
            for (_, process) in servers {
                self.work(process);
                self.wait(1);
                let contents = self.contents();
                let restored =
                    contents.bases_for(0, None).first().map(|it| self.restore(&contents, it, None));
                for (directory, process) in servers {
                    let (lag_ms, mut world) = (self.uploader(process).lag_ms(), self.world());
                    let own = world.directories[directory].journal(0).state();
                    let is_silent = restored.as_ref().is_some_and(|it| it.0 != own && it.1.problem.is_none());
                    world.ensure(lag_ms > 0 || !is_silent, TRUE_LAG, || format!("{restored:?} lacks {own}"));
                }
            }
        }
        let mut states =
            servers.map(|(_, it)| (self.uploader(it).lag_ms() > 0, self.uploader(it).problem().is_some()));
        states.sort_unstable();
        let is_stuck = states.contains(&(true, false));
        self.world().ensure(!is_stuck, CATCHES_UP, || format!("a server lags without an alert: {states:?}"));
        let is_decided = states == [(false, false), (true, true)];
        self.world().ensure(is_decided, ONLY_HEIR, || format!("the lags and alerts are {states:?}"));
    }

    /// Adds a directory that is not one of the servers, so that only the caller lets it work.
    fn add_copy_of(&self, original: usize) -> usize {
        let mut world = self.world();
        let copy = world.snapshot(original);
        world.directories.push(copy);
        world.directories.len() - 1
    }

    /// The copy takes the target only if it is told to, and the idle original resumes once it has gone.
    fn start_copy_beside(&self, original: usize) {
        let (contents, copy, salt) = (self.contents(), self.add_copy_of(original), self.below(u64::MAX));
        let (own, process) = (contents.newest_run().to_owned(), self.process_of(original));
        {
            let copy = &mut self.world().directories[copy];
            copy.journals.values_mut().for_each(|it| *it = Journal::new(salt, it.state(), it.exists));
            (copy.claim, copy.origin) = (Claim::of_copy("", &contents), RESTORED);
        }
        for is_told in [false, true] {
            let rival = self.start(copy, is_told.then(|| own.clone()));
            (0..20).for_each(|_| [rival, process].into_iter().for_each(|it| self.tick(it)));
            let newest = self.contents().newest_run().to_owned();
            let random = self.world().directories[copy].runs.last().cloned().unwrap_or_default();
            let is_right = if is_told { newest.ends_with(&random) } else { newest == own };
            self.world().ensure(is_right && (newest != own) == is_told, ONLY_HEIR, || {
                format!("{newest} follows {own}, and the copy was told to take over: {is_told}")
            });
        }
        (0..20).for_each(|_| self.work(process));
        let problem = self.uploader(process).problem();
        self.world().ensure(problem.is_none(), CATCHES_UP, || format!("{problem:?} after the copy has gone"));
        self.world().reach("resumed original");
    }

    /// A clone cannot be told from a restart, so it continues the target while the original still writes.
    fn start_clone_beside(&self, original: usize) {
        let clone = self.add_copy_of(original);
        self.tick(self.start(clone, None));
        self.world().commit(original, 0);
        self.tick(self.process_of(original));
        self.wait(PRECISION_MS + 1);
        self.check_complete(0, None);
    }

    fn restart_during_outage(&self, directory: usize) {
        self.world().is_down = true;
        self.world().commit(directory, 0);
        (0..2).for_each(|_| self.tick(self.process_of(directory)));
        let at = self.world().now;
        self.tick(self.process_of(directory));
        let before = self.uploader(self.process_of(directory)).lag_ms();
        let process = self.start(directory, None);
        let after = self.uploader(process).lag_ms();
        self.world().ensure(after >= before, TRUE_LAG, || format!("a restart lowers {before} ms to {after}"));
        self.world().is_down = false;
        self.tick(process);
        self.check_complete(0, Some(at));
    }

    /// Loses or truncates one object, or loses all of the runs, and puts them back after the check.
    pub(super) fn check_damaged_restore(&self, store: StoreId) {
        let (objects, at) = {
            let mut world = self.world();
            (world.objects.clone(), world.some_time())
        };
        let restored = |contents: super::Contents| {
            let base = contents.bases_for(store, at).first().copied().cloned();
            base.map(|base| self.restore(&contents, &base, at).0)
        };
        let Some((path, body)) = objects.iter().nth(self.below(objects.len() as u64) as usize) else {
            return;
        };
        match self.below(3) {
            0 => {
                let before = restored(self.contents());
                self.world().objects.retain(|path, _| !path.starts_with(RUNS));
                let (after, mut world) = (restored(self.contents()), self.world());
                // A rival's first object does not show whether its run had begun.
                let is_same = world.has_rivals || after == before;
                world.ensure(is_same, COMPLETE, || {
                    format!("{after:?} instead of {before:?} without the runs")
                });
            }
            // The real target reports a truncated object as damaged.
            1 if path.starts_with(LOG) => _ = self.world().objects.insert(path.clone(), body.slice(..10)),
            _ => _ = self.world().objects.remove(path),
        }
        let mut confirmed = self.confirmed_changes();
        // A lost object at the end of its run leaves no trace.
        let run = path.rsplit('_').next().unwrap_or_default();
        let is_followed = objects.keys().any(|it| it.starts_with(LOG) && it > path && it.ends_with(run));
        if path.starts_with(LOG) && is_followed && !self.world().has_rivals {
            confirmed.extend(changes_in(body));
        }
        self.check_changes(store, at, &confirmed);
        self.check_periods();
        self.world().objects = objects;
    }

    /// No restore to either end of a listed period needs a damaged object.
    fn check_periods(&self) {
        let (all, mut surveyed) = (self.contents(), self.contents());
        let omissions = surveyed.survey(self, true).and_then(|_| surveyed.omissions(self));
        let periods = omissions.and_then(|it| surveyed.restorable(self, &it)).expect("there are no faults");
        for period in periods.iter().filter(|_| !self.world().has_skews) {
            for at in [*period.times.start(), *period.times.end()].map(Some) {
                let base = surveyed.bases_for(period.store, at).first().copied();
                let problem = base.map(|base| self.restore_despite_damage(&all, base, at).1.problem);
                let is_whole = problem.as_ref().is_some_and(|it| !it.iter().any(|it| it.contains("damaged")));
                self.world().ensure(is_whole, KEPT, || format!("{problem:?} at {at:?} in {period:?}"));
            }
        }
    }

    fn confirmed_changes(&self) -> BTreeSet<usize> {
        let world = self.world();
        world
            .objects
            .iter()
            .filter(|(path, _)| path.starts_with(LOG))
            .flat_map(|(_, body)| changes_in(body))
            .collect()
    }

    pub(super) fn check_complete(&self, store: StoreId, at: Option<Timestamp>) {
        self.check_changes(store, at, &self.confirmed_changes());
    }

    fn check_changes(&self, store: StoreId, at: Option<Timestamp>, confirmed: &BTreeSet<usize>) {
        let contents = self.contents();
        let is_intact = |names: Vec<String>| self.get(PARTS, &names).iter().all(Result::is_ok);
        let bases = contents.bases_for(store, at);
        let Some(base) = bases.iter().find(|base| is_intact(base.part_names().collect())) else { return };
        let ((state, replay), mut world) = (self.restore_despite_damage(&contents, base, at), self.world());
        if let Some(problem) = &replay.problem {
            let known =
                [("no times", "untimed changes"), ("two servers", "ignored changes"), ("damaged", "damage")];
            known.into_iter().filter(|(text, _)| problem.contains(text)).for_each(|(_, it)| world.reach(it));
        } else if (replay.abandoned.is_empty() || !world.has_rivals) && !world.has_skews {
            let history =
                std::iter::successors(Some(state), |it| (*it > 0).then(|| world.changes[*it].previous));
            let (history, until) = (BTreeSet::from_iter(history), at.unwrap_or(Timestamp::MAX));
            let missing = confirmed.difference(&history).copied().find(|it| {
                world.changes[*it].store == store && until.since_ms(world.changes[*it].at) > PRECISION_MS
            });
            world.ensure(missing.is_none(), COMPLETE, || {
                format!("change {missing:?} is not in {state} at {at:?} from {replay:?} and {contents:?}")
            });
        }
    }
}

fn changes_in(log_object: &[u8]) -> Vec<usize> {
    decode(log_object.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default())
}
