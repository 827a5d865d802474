//! Simulates the target, the journals and the hosts, and checks each write.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use windlass_core::backup::{
    Archive, Changes, Claim, Gap, Host, LOG, LagStarts, Mark, RUNS, Source, StoreId, Target, TargetError,
    Uploader,
};
use windlass_core::store::Epoch;
use windlass_core::time::Timestamp;

use super::{DAY_MS, HOUR_MS, KEEP_MS, ONE_CONTENT, ONLY_HEIR, Rng, Simulation, Situations, Violation};

pub(super) const RESTORED: &str = "run of a restored copy";

pub(super) struct Change {
    pub(super) store: StoreId,
    pub(super) previous: usize,
    pub(super) at: Timestamp,
}

pub(super) fn decode(bytes: &[u8]) -> Vec<usize> {
    bytes.as_chunks().0.iter().copied().map(usize::from_le_bytes).collect()
}

#[derive(Clone)]
pub(super) struct Journal {
    salt: u64,
    /// A record without a change is a seal.
    records: Vec<(Epoch, Option<usize>)>,
    /// The first record that can still be read.
    pub(super) first: u64,
    pub(super) exists: bool,
}

impl Journal {
    pub(super) fn new(salt: u64, state: usize, exists: bool) -> Journal {
        Journal { salt, records: vec![(0, Some(state))], first: 0, exists }
    }

    pub(super) fn changes(&self) -> impl DoubleEndedIterator<Item = usize> {
        self.records.iter().filter_map(|record| record.1)
    }

    pub(super) fn state(&self) -> usize {
        self.changes().next_back().unwrap_or(0)
    }

    fn mark(&self, lsn: u64) -> Mark {
        Mark { salt: self.salt, lsn, epoch: self.records[lsn as usize].0, ..Mark::default() }
    }

    pub(super) fn end(&self) -> Mark {
        self.mark(self.records.len() as u64 - 1)
    }
}

#[derive(Clone, Default)]
pub(super) struct Directory {
    pub(super) journals: BTreeMap<StoreId, Journal>,
    pub(super) claim: Claim,
    pub(super) lag_starts: LagStarts,
    pub(super) epoch: Epoch,
    pub(super) process: Option<usize>,
    /// The situation that a run of this directory counts as.
    pub(super) origin: &'static str,
    /// The ends of the ids of the runs that it has attempted or inherited.
    pub(super) runs: Vec<String>,
    /// A run with changes that it lacks.
    pub(super) behind: Option<String>,
    /// The newest run at its last check.
    pub(super) newest_seen: String,
    /// In a snapshot, the number of the next change.
    pub(super) copied_before: usize,
}

impl Directory {
    pub(super) fn stores(&self) -> Vec<StoreId> {
        self.journals.iter().filter(|(_, journal)| journal.exists).map(|(store, _)| *store).collect()
    }

    pub(super) fn journal(&mut self, store: StoreId) -> &mut Journal {
        self.journals.get_mut(&store).expect("journals are never removed")
    }

    pub(super) fn append(&mut self, store: StoreId, change: Option<usize>) {
        let record = (self.epoch, change);
        self.journal(store).records.push(record);
    }
}

pub(super) struct Process {
    pub(super) uploader: Arc<Uploader>,
    pub(super) directory: usize,
    pub(super) started: Timestamp,
    pub(super) take_over: Option<String>,
    pub(super) has_run: bool,
    /// Whether the threads for the log and for the bases are in a call.
    pub(super) busy: [bool; 2],
}

/// A path with its new content, or with `None` for a deletion.
type Write = (String, Option<Bytes>);

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) now: Timestamp,
    pub(super) skew_ms: i64,
    /// The chance that a request fails, per mille.
    failures: u32,
    pub(super) is_calm: bool,
    /// Whether no request reaches the target.
    pub(super) is_down: bool,
    /// Whether a restored copy has begun a run, so that an original may resume.
    has_restored_run: bool,
    pub(super) has_drops: bool,
    pub(super) has_rivals: bool,
    pub(super) has_skews: bool,
    pub(super) objects: BTreeMap<String, Bytes>,
    ever_sent: BTreeMap<String, Bytes>,
    late: Vec<Write>,
    /// The number of pauses after which a process works for some rounds, that process, and the rounds.
    pub(super) interruption: Option<(u64, usize, u64)>,
    pub(super) changes: Vec<Change>,
    pub(super) directories: Vec<Directory>,
    /// The directories in use, which may be the same.
    pub(super) servers: [usize; 2],
    pub(super) old_snapshot: Option<Directory>,
    pub(super) processes: Vec<Process>,
    /// The times that must be restorable, each with a directory, a store and its state.
    pub(super) moments: Vec<(Timestamp, usize, StoreId, usize)>,
    pub(super) situations: Situations,
    pub(super) violation: Option<Violation>,
}

impl World {
    pub(super) fn new(mut rng: Rng) -> World {
        let journals = [(0, Journal::new(1, 0, true))].into();
        World {
            now: Timestamp(1_800_000_000_000),
            skew_ms: 0,
            failures: rng.pick(&[20, 100, 250]),
            is_calm: false,
            is_down: false,
            has_restored_run: false,
            has_drops: rng.chance(300),
            has_rivals: rng.chance(500),
            has_skews: rng.chance(300),
            rng,
            objects: BTreeMap::new(),
            ever_sent: BTreeMap::new(),
            late: Vec::new(),
            interruption: None,
            changes: vec![Change { store: 0, previous: 0, at: Timestamp(0) }],
            directories: vec![Directory { journals, origin: "run of the original", ..Directory::default() }],
            servers: [0; 2],
            old_snapshot: None,
            processes: Vec::new(),
            moments: Vec::new(),
            situations: Situations::new(),
            violation: None,
        }
    }

    pub(super) fn ensure(&mut self, holds: bool, invariant: &'static str, what: impl FnOnce() -> String) {
        if !holds {
            self.violation.get_or_insert_with(|| Violation { invariant, what: what() });
        }
    }

    pub(super) fn reach(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }

    /// Whether the horizon would trust the clock.
    pub(super) fn may_delete(&self) -> bool {
        self.skew_ms <= DAY_MS as i64
    }

    /// Reads the clock of the servers, and drops the moments that they may now delete.
    pub(super) fn clock(&mut self) -> Timestamp {
        let clock = Timestamp(self.now.0.saturating_add_signed(self.skew_ms));
        let trusted = if self.may_delete() { clock } else { self.now };
        self.moments.retain(|(at, ..)| trusted.since_ms(*at) < KEEP_MS);
        clock
    }

    fn directory(&mut self, process: usize) -> &mut Directory {
        &mut self.directories[self.processes[process].directory]
    }

    fn apply(&mut self, (path, body): Write) {
        match body {
            Some(body) => self.objects.insert(path, body),
            None => self.objects.remove(&path),
        };
    }

    pub(super) fn deliver_late_request(&mut self) -> bool {
        let index = self.rng.below(self.late.len() as u64) as usize;
        let Some(write) = (!self.late.is_empty()).then(|| self.late.swap_remove(index)) else { return false };
        self.apply(write);
        self.reach("late request");
        true
    }

    fn check_put(&mut self, process: usize, folder: &str, name: &str, body: &Bytes) {
        let earlier = self.ever_sent.insert(format!("{folder}/{name}"), body.clone());
        self.ensure(earlier.is_none_or(|it| it == body), ONE_CONTENT, || format!("{folder}/{name}"));
        let Process { directory, started, ref take_over, has_run, .. } = self.processes[process];
        let own = &mut self.directories[directory];
        match (folder, &Vec::from_iter(name.split('_').map(str::to_owned))[..]) {
            (LOG, [_, run]) => {
                let may_write = *run >= own.newest_seen;
                self.ensure(may_write, ONLY_HEIR, || format!("{name} is of a superseded run"));
            }
            (RUNS, [_, parent, _]) => {
                let is_own = own.runs.iter().any(|run| !run.is_empty() && parent.ends_with(run));
                let is_heir = parent.is_empty() || is_own && own.behind.as_ref() != Some(parent);
                let (origin, is_allowed) = (own.origin, take_over.as_ref() == Some(parent));
                let may_resume = has_run && self.has_restored_run;
                self.has_restored_run |= origin == RESTORED;
                self.processes[process].has_run = true;
                self.ensure(is_heir || is_allowed || may_resume, ONLY_HEIR, || {
                    format!("{name} is a {origin}")
                });
                self.reach(if is_heir { origin } else { "take-over" });
                // While two servers have run, either history may count. The clock can be an hour behind.
                self.moments.retain(|(at, owner, ..)| *owner == directory || at.plus_ms(HOUR_MS) < started);
            }
            _ => {}
        }
    }
}

/// The target as the checks read it, without faults.
impl Target for Simulation {
    fn put(&self, _: &str, _: &str, _: Bytes) -> Result<(), TargetError> {
        unreachable!("a restore only reads")
    }

    fn get(&self, folder: &str, names: &[String]) -> Vec<Result<Bytes, TargetError>> {
        let paths = names.iter().map(|name| format!("{folder}/{name}"));
        paths.map(|path| self.world().objects.get(&path).cloned().ok_or(TargetError::Damaged(path))).collect()
    }

    fn list(&self, folder: &str, names: Range<&str>) -> Result<Vec<String>, TargetError> {
        let paths = format!("{folder}/{}", names.start)..format!("{folder}/{}", names.end);
        Ok(self.world().objects.range(paths).map(|(path, _)| path[folder.len() + 1..].to_owned()).collect())
    }

    fn delete(&self, _: &str, _: &[String]) -> Result<(), TargetError> {
        unreachable!("a restore only reads")
    }
}

/// The target, the host or a store, as one process sees it.
pub(super) struct Handle {
    pub(super) simulation: Simulation,
    pub(super) process: usize,
    pub(super) store: StoreId,
}

impl Handle {
    fn directory<T>(&self, with: impl FnOnce(&mut Directory) -> T) -> T {
        with(self.simulation.world().directory(self.process))
    }

    fn chance(&self, per_mille: u32) -> bool {
        let mut world = self.simulation.world();
        !world.is_calm && world.rng.chance(per_mille)
    }

    /// Lets other threads run. Fails during an outage, and if the process has been killed.
    fn pause(&self) -> Result<(), TargetError> {
        let due = self.simulation.world().interruption.take_if(|(pauses, ..)| {
            *pauses -= 1;
            *pauses == 0
        });
        if let Some((_, process, rounds)) = due {
            (0..rounds).for_each(|_| self.simulation.work(process));
        }
        if self.chance(60) {
            (0..self.simulation.below(12)).for_each(|_| self.simulation.step());
        }
        if self.chance(4) {
            self.directory(|own| own.process.take_if(|process| *process == self.process));
            self.simulation.world().reach("kill");
        }
        let (uploader, may_delete) =
            (self.simulation.uploader(self.process), self.simulation.world().may_delete());
        uploader.allow_deletions(may_delete);
        let is_alive =
            self.directory(|own| own.process == Some(self.process)) && !self.simulation.world().is_down;
        is_alive.then_some(()).ok_or_else(|| TargetError::Failed("killed".to_owned()))
    }

    /// Each write of a failed request may arrive now, later, twice or never.
    fn request(&self, writes: impl IntoIterator<Item = Write>) -> Result<(), TargetError> {
        let failures = self.simulation.world().failures;
        let fails = self.chance(failures);
        for write in writes {
            if self.chance(if fails { 500 } else { 20 }) {
                self.simulation.world().late.push(write.clone());
            }
            if !fails || self.chance(300) {
                self.simulation.world().apply(write);
            }
        }
        self.pause()?;
        if fails { Err(TargetError::Failed("timeout".to_owned())) } else { Ok(()) }
    }
}

impl Target for Handle {
    fn put(&self, folder: &str, name: &str, body: Bytes) -> Result<(), TargetError> {
        self.pause()?;
        self.simulation.world().check_put(self.process, folder, name, &body);
        self.request([(format!("{folder}/{name}"), Some(body))])
    }

    fn get(&self, folder: &str, names: &[String]) -> Vec<Result<Bytes, TargetError>> {
        self.simulation.get(folder, names).into_iter().map(|read| self.request([]).and(read)).collect()
    }

    fn list(&self, folder: &str, names: Range<&str>) -> Result<Vec<String>, TargetError> {
        let listed = self.pause().and_then(|()| self.simulation.list(folder, names));
        self.request([]).and(listed)
    }

    fn delete(&self, folder: &str, names: &[String]) -> Result<(), TargetError> {
        self.pause()?;
        self.request(names.iter().map(|name| (format!("{folder}/{name}"), None)))
    }
}

impl Host for Handle {
    fn now(&self) -> Timestamp {
        self.simulation.world().clock()
    }

    fn random(&self) -> u32 {
        let random = self.simulation.world().rng.next() as u32;
        self.directory(|own| own.runs.push(format!("{random:08x}")));
        random
    }

    fn name_of(&self, store: StoreId) -> Option<String> {
        self.directory(|own| own.journals.get(&store)?.exists.then(|| format!("n{store}")))
    }

    fn claim(&self) -> Claim {
        self.directory(|own| own.claim.clone())
    }

    fn save_claim(&self, claim: &Claim) -> Result<(), TargetError> {
        self.pause().map(|()| self.directory(|own| own.claim = claim.clone()))
    }

    fn lag_starts(&self) -> LagStarts {
        self.directory(|own| own.lag_starts.clone())
    }

    fn save_lag_starts(&self, lag_starts: &LagStarts) {
        self.directory(|own| own.lag_starts.clone_from(lag_starts));
    }
}

impl Source for Handle {
    fn end(&self) -> Mark {
        self.directory(|own| own.journal(self.store).end())
    }

    fn read(&self, after: Mark, until: u64, bytes: usize) -> Result<Changes, Gap> {
        let mut world = self.simulation.world();
        let journal = world.directory(self.process).journal(self.store);
        if after.lsn < journal.first {
            return Err(Gap::Dropped);
        }
        if after.lsn > journal.end().lsn || journal.mark(after.lsn) != after {
            return Err(Gap::Diverged);
        }
        let mut read = Changes { last: after, ..Changes::default() };
        while read.last.lsn < until && read.bytes.len() < bytes {
            read.last = journal.mark(read.last.lsn + 1);
            if let (_, Some(change)) = journal.records[read.last.lsn as usize] {
                read.bytes.extend(change.to_le_bytes());
                read.batches += 1;
            }
        }
        Ok(read)
    }

    fn release(&self, sent: Mark) {
        self.directory(|own| own.journal(self.store).first = own.journal(self.store).first.max(sent.lsn));
    }

    fn snapshot(&self, _: Timestamp) -> Result<(u64, Archive), String> {
        self.pause().map_err(|error| error.to_string())?;
        let piece = Ok(self.directory(|own| own.journal(self.store).state()).to_le_bytes().to_vec());
        let last = if self.chance(50) { Err("the disk is nearly full".to_owned()) } else { piece.clone() };
        Ok((self.end().lsn, Box::new([piece, last].into_iter())))
    }
}
