//! Keeps the last runs of each schedule in memory. Their output is only in the store.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use windlass_core::alert::facts::ScheduleFacts;
use windlass_core::schedule::{RUNS_MAX, RunState, ScheduleRun, ScheduleState};
use windlass_core::store::{ReadError, Store, Write, keys};
use windlass_core::time::Timestamp;

use crate::mutex::lock;

/// A run as it is stored.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredRun {
    schedule: String,
    /// When the schedule was created. An older version leaves the runs behind when it deletes one.
    created_at: Timestamp,
    /// Counts the runs of the schedule.
    pub(crate) number: u64,
    slot: u8,
    pub(crate) run: ScheduleRun,
    /// Whether the job or workflow no longer exists.
    pub(crate) is_gone: bool,
    #[serde(skip)]
    pub(crate) is_unsaved: bool,
}

/// Passes on the stored runs of one schedule, or of all.
pub(crate) fn read_runs(
    store: &dyn Store,
    name: Option<&str>,
    mut take: impl FnMut(StoredRun),
) -> Result<(), ReadError> {
    let (from, to) = keys::run_range(name);
    store.scan(&from, &to, &mut |_, value| {
        match serde_json::from_slice(&value) {
            Ok(run) => take(run),
            Err(error) => {
                tracing::warn!(%error, "the record of a schedule's run is invalid, and is left out");
            }
        }
        true
    })
}

#[derive(Default)]
struct Schedule {
    /// Oldest first.
    runs: Vec<StoredRun>,
    /// `None` until the schedule itself has been loaded.
    is_paused: Option<bool>,
}

impl Schedule {
    /// Returns the run that ended last, because a slow run can fail after a later one has found its lock and
    /// succeeded. A success does not replace the failure of a run that was fired after it.
    fn last_outcome(&self) -> Option<usize> {
        self.last_outcome_from(0)
    }

    fn last_outcome_from(&self, first: usize) -> Option<usize> {
        let ended = self.runs.iter().enumerate().skip(first).filter(|(_, it)| it.run.has_outcome());
        let (last, _) = ended.max_by_key(|(_, it)| it.run.ended_at.unwrap_or(it.run.fired_at))?;
        let has_failed = |at: &usize| self.runs[*at].run.error.is_some();
        if has_failed(&last) {
            return Some(last);
        }
        self.last_outcome_from(last + 1).filter(has_failed).or(Some(last))
    }
}

/// The runs of all schedules. The actor adds them, and a background task follows them.
#[derive(Default)]
pub(crate) struct Runs {
    schedules: Mutex<BTreeMap<String, Schedule>>,
    /// Signals a new run.
    pub(crate) added: Notify,
    /// Held while the runs are looked up, so that their writes stay in order.
    pub(crate) following: tokio::sync::Mutex<()>,
}

impl Runs {
    pub(super) fn load(store: &dyn Store) -> Result<Runs, ReadError> {
        let mut schedules = BTreeMap::<_, Schedule>::new();
        read_runs(store, None, |mut stored| {
            stored.run.output = String::new();
            let runs = &mut schedules.entry(stored.schedule.clone()).or_default().runs;
            runs.insert(runs.partition_point(|it| it.number < stored.number), stored);
        })?;
        Ok(Runs { schedules: Mutex::new(schedules), ..Runs::default() })
    }

    /// Takes the committed state of a schedule, and adds its last run if that is new.
    pub(super) fn observe(&self, ScheduleState { record, log }: &ScheduleState, now: Timestamp) {
        let (mut schedules, spec, created_at) = (lock(&self.schedules), &record.spec, record.created_at);
        let schedule = schedules.entry(spec.name.clone()).or_default();
        let is_loading = schedule.is_paused.replace(record.paused_at.is_some()).is_none();
        schedule.runs.retain(|it| it.created_at == created_at);
        let Some(run) = log.last_run(record).filter(|_| spec.job.destination().is_none()) else { return };
        let fired_at = record.last_nominal.filter(|_| is_loading).unwrap_or(now);
        let run = ScheduleRun::new(run, Vec::from_iter(spec.queues(now)), fired_at);
        if schedule.runs.iter().any(|it| it.run.job == run.job && it.run.workflow == run.workflow) {
            return;
        }
        let number = schedule.runs.last().map_or(0, |last| last.number + 1);
        let free = (0..RUNS_MAX).find(|slot| schedule.runs.iter().all(|it| it.slot != *slot));
        // The last outcome decides about the alert, and a run in progress may be the next one.
        let last = schedule.last_outcome();
        let removable = (0..schedule.runs.len()).filter(|at| Some(*at) != last);
        let oldest =
            removable.min_by_key(|at| schedule.runs[*at].run.state == RunState::Running).unwrap_or(0);
        let slot = free.unwrap_or_else(|| schedule.runs.remove(oldest).slot);
        schedule.runs.push(StoredRun {
            schedule: spec.name.clone(),
            created_at,
            number,
            slot,
            run,
            is_gone: false,
            is_unsaved: true,
        });
        self.added.notify_one();
    }

    pub(super) fn forget(&self, name: &str) {
        lock(&self.schedules).remove(name);
    }

    /// Returns the runs of a schedule, oldest first.
    pub(crate) fn of(&self, name: &str) -> Vec<StoredRun> {
        lock(&self.schedules).get(name).map(|it| it.runs.clone()).unwrap_or_default()
    }

    pub(crate) fn newest_state(&self, name: &str) -> Option<RunState> {
        Some(lock(&self.schedules).get(name)?.runs.last()?.run.state)
    }

    /// Returns each schedule's last outcome, or else its newest run, if `wanted` accepts it.
    pub(crate) fn last(&self, wanted: impl Fn(&ScheduleRun) -> bool) -> BTreeMap<String, ScheduleRun> {
        self.select(|schedule| {
            let stored = schedule.last_outcome().map_or(schedule.runs.last(), |at| schedule.runs.get(at))?;
            wanted(&stored.run).then(|| stored.run.clone())
        })
    }

    /// Returns each schedule's oldest waiting run, or else its oldest open one, if `wanted` accepts it.
    pub(crate) fn open(&self, wanted: impl Fn(&ScheduleRun) -> bool) -> BTreeMap<String, ScheduleRun> {
        self.select(|schedule| {
            let open =
                schedule.runs.iter().map(|it| &it.run).filter(|run| run.state.is_open() && wanted(run));
            open.min_by_key(|run| run.state != RunState::Waiting).cloned()
        })
    }

    /// Returns the facts for the alerts. An outcome is left out unless `wanted` accepts its run.
    pub(crate) fn facts(&self, wanted: impl Fn(&ScheduleRun) -> bool) -> BTreeMap<String, ScheduleFacts> {
        self.select(|schedule| {
            let run = schedule.last_outcome().map(|at| &schedule.runs[at].run).filter(|run| wanted(run));
            let outcome = run.map(|run| run.error.clone().map_or(Ok(()), Err));
            Some(ScheduleFacts { is_paused: schedule.is_paused?, outcome })
        })
    }

    fn select<T>(&self, describe: impl Fn(&Schedule) -> Option<T>) -> BTreeMap<String, T> {
        let schedules = lock(&self.schedules);
        let loaded = schedules.iter().filter(|(_, schedule)| schedule.is_paused.is_some());
        loaded.filter_map(|(name, schedule)| describe(schedule).map(|it| (name.clone(), it))).collect()
    }

    /// Returns the runs of all schedules that `is_selected` accepts.
    pub(crate) fn all(&self, is_selected: impl Fn(&ScheduleRun) -> bool) -> Vec<StoredRun> {
        lock(&self.schedules)
            .values()
            .flat_map(|it| &it.runs)
            .filter(|it| is_selected(&it.run))
            .cloned()
            .collect()
    }

    /// Returns the runs that can still change. An operator may retry the last one that has failed.
    pub(crate) fn unsettled(&self) -> Vec<StoredRun> {
        let mut found = Vec::new();
        for schedule in lock(&self.schedules).values().filter(|it| it.is_paused.is_some()) {
            let failed = schedule.last_outcome().map(|at| &schedule.runs[at]);
            found.extend(
                failed
                    .filter(|it| it.run.state == RunState::Failed && !it.is_gone && !it.is_unsaved)
                    .cloned(),
            );
            found.extend(schedule.runs.iter().filter(|it| it.run.state.is_open() || it.is_unsaved).cloned());
        }
        found
    }

    /// Replaces a run, and returns the write that stores it, unless it is no longer kept. It counts as
    /// unsaved until it is passed to [`settle`](Self::settle).
    pub(crate) fn record(&self, new: StoredRun) -> Option<Write> {
        let write = Write::Put {
            key: keys::run_key(&new.schedule, new.slot),
            value: serde_json::to_vec(&new).ok()?.into(),
        };
        self.replace(StoredRun { is_unsaved: true, ..new }).map(|()| write)
    }

    /// Replaces a run that needs no further write.
    pub(crate) fn settle(&self, new: StoredRun) {
        self.replace(StoredRun { is_unsaved: false, ..new });
    }

    fn replace(&self, mut new: StoredRun) -> Option<()> {
        new.run.output = String::new();
        let mut schedules = lock(&self.schedules);
        let runs = &mut schedules.get_mut(&new.schedule)?.runs;
        let old = runs.iter_mut().find(|it| (it.created_at, it.number) == (new.created_at, new.number))?;
        *old = new;
        Some(())
    }
}
