//! Changes and shows the settings of a queue: pause, retention, and the limits of the queue, its groups and
//! its kinds.

use bytes::Bytes;
use serde::Serialize;

use super::effect::Refusal;
use super::machine::{EffectsBuilder, Queue};
use crate::id::{JobId, WorkerId};
use crate::job::{JobOptions, JobSpec, payload_path};
use crate::requests::{
    GroupSetting, GroupView, GroupsView, KindView, QueueLimits, QueueLimitsView, RetentionSettings,
    SettingsChange, SettingsView,
};
use crate::store::keys;
use crate::time::Now;

impl EffectsBuilder {
    /// Stores a setting as JSON, or deletes it if it has its default.
    pub(super) fn put_setting<T: Serialize + Default + PartialEq>(&mut self, key: Bytes, setting: &T) {
        if *setting == T::default() {
            return self.delete(key);
        }
        // Serialising plain data cannot fail.
        self.put(key, serde_json::to_vec(setting).unwrap_or_default().into());
    }
}

impl Queue {
    /// Returns the settings of the queue. The caller adds those that were declared over AMQP.
    pub fn settings(&self) -> SettingsView {
        let (QueueLimits { at_once, rate }, length) = (self.limiter.limits(), self.admission.limits);
        let stored = self.retention().retention;
        let view = SettingsView {
            paused: self.record.paused_at.is_some(),
            at_once,
            rate,
            max_length: length.max_length,
            max_bytes: length.max_bytes,
            group_by: self.ready.groups().group_by.clone(),
            events: self.events.states.clone(),
            on_failure: self.ended.hooks.0.clone(),
            retention: RetentionSettings { finished_max: self.record.finished_max, stored },
            ..SettingsView::default()
        };
        SettingsView { sources: self.declared_settings.sources(&view, self.defaults), ..view }
    }

    /// Applies a valid change in one commit, apart from the failure hooks.
    pub(super) fn change_settings(&mut self, now: Now, mut change: SettingsChange, fx: &mut EffectsBuilder) {
        let no = self.record.no;
        let is_declaration = change.as_declaration;
        if is_declaration {
            let current = self.settings().sources;
            change = self.declared_settings.declare(&change, &current);
        }
        if is_declaration || self.declared_settings.release(&change) {
            fx.put_setting(keys::declared_settings_key(no), &self.declared_settings);
        }
        if let Some(paused) = change.paused.map(Option::unwrap_or_default)
            && paused != self.record.paused_at.is_some()
        {
            self.record.paused_at = paused.then_some(now.wall);
            self.save_record(fx);
        }
        if change.at_once.is_some() || change.rate.is_some() {
            self.limiter.set(now.mono, change.limits(self.limiter.limits()), no, fx);
        }
        let length = change.length_limits(self.admission.limits);
        if std::mem::replace(&mut self.admission.limits, length) != length {
            fx.put_setting(keys::length_limits_key(no), &length);
        }
        self.change_retention(now.wall, &change.retention_change(), fx);
        if let Some(states) = change.events.map(Option::unwrap_or_default)
            && states != self.events.states
        {
            self.events.states = states;
            fx.put_setting(keys::events_key(no), &self.events);
        }
        if let Some(path) = change.group_by {
            match &path {
                Some(path) => fx.put(keys::group_by_key(no), path.clone().into()),
                None => fx.delete(keys::group_by_key(no)),
            }
            self.ready.set_group_by(path);
        }
    }

    pub(super) fn set_group_limits(
        &mut self,
        groups: &str,
        limits: GroupSetting,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let set = self.ready.set_group_limits(groups, limits, self.record.no, &mut fx.writes);
        set.map_err(Refusal::BadGroups)?;
        self.move_misplaced(fx);
        Ok(())
    }

    /// The groups of the queue and their limits.
    pub fn groups(&self) -> GroupsView {
        self.ready.groups().view()
    }

    /// Returns the view of a group, or `None` if the group has no state in memory.
    pub fn group(&self, name: &str) -> Option<GroupView> {
        self.ready.groups().view_one(name)
    }

    /// Returns the group whose jobs have waited longest, if a dead job blocks it.
    pub fn oldest_blocked_group(&self) -> Option<GroupView> {
        let oldest = self.oldest_ready();
        let on_disk = self.ready.groups().blocked_on_disk();
        let name = match on_disk.filter(|(since, _)| oldest.as_ref().is_none_or(|job| *since <= job.run_at)) {
            Some((_, name)) => name,
            None => oldest.as_ref()?.group()?,
        };
        self.group(name).filter(|group| group.blocked_by.is_some())
    }

    /// Returns the number of jobs that are running, or that another worker could start now. It is at least 1
    /// if a rate limit will let a job start within a minute, so that an autoscaler keeps the last worker.
    pub fn demand(&self, now: Now) -> u64 {
        let running = self.leases.count();
        let at = |now: Now| {
            let room = if self.record.paused_at.is_some() { 0 } else { self.limiter.room(now.mono, running) };
            running as u64 + self.ready.demand(now).min(room as u64)
        };
        match at(now) {
            0 => at(Now { mono: now.mono.plus_ms(60_000), ..now }).min(1),
            jobs => jobs,
        }
    }

    /// Returns the limits of the queue and their current usage.
    pub fn limits(&self, now: Now) -> QueueLimitsView {
        self.limiter.view(now, self.leases.count())
    }

    pub(super) fn set_kind_limits(
        &mut self,
        kind: &str,
        limits: QueueLimits,
        fx: &mut EffectsBuilder,
    ) -> Result<(), Refusal> {
        let running = self.leases.iter().filter(|(_, lease)| lease.job.kind == kind).count();
        let set = self.ready.set_kind_limits(kind, limits, running, self.record.no, &mut fx.writes);
        set.map_err(Refusal::BadGroups)?;
        self.move_misplaced(fx);
        Ok(())
    }

    /// Moves the jobs in memory to their correct lanes after a change of settings, so that they cannot block
    /// other jobs or bypass their limits. Jobs on disk are moved when they are loaded.
    fn move_misplaced(&mut self, fx: &mut EffectsBuilder) {
        let misplaced =
            self.ready.entries().filter(|entry| self.ready.groups().is_misplaced(entry.place, &entry.job));
        let misplaced = misplaced.map(|entry| (entry.place, entry.job.priority)).collect::<Vec<_>>();
        for (place, priority) in misplaced {
            self.split_batch(fx);
            if let Some(entry) = self.ready.take(place, priority) {
                self.join_group(entry, fx);
            }
        }
    }

    /// Returns a warning if a path of the job's unique key, or the queue's group-by path, matches nothing in
    /// the payload. The job is still accepted, but the path may be misspelled.
    #[inline]
    pub fn path_warning(&self, job: &JobSpec) -> Option<String> {
        let group_by = self.ready.groups().group_by.as_deref();
        if job.options.is_none() && group_by.is_none() {
            return None;
        }
        missing_unique_paths(job).or_else(|| missing_group(job, group_by?))
    }

    /// Whether an ordered group has state in memory. Otherwise [`Queue::groups`] lists no such group.
    pub fn has_ordered_groups(&self) -> bool {
        self.ready.groups().has_ordered()
    }

    /// Returns the id of a group's first job, if that job is in memory.
    pub fn first_of_group(&self, name: &str) -> Option<JobId> {
        self.ready.groups().first_of(name)
    }

    /// Returns the limits that apply to a group, even if it has no jobs.
    pub fn group_limits(&self, name: &str) -> crate::requests::GroupLimits {
        self.ready.groups().limits_of(name)
    }

    /// Returns the path of the payload field from which new jobs take their group.
    pub fn group_by(&self) -> Option<&str> {
        self.ready.groups().group_by.as_deref()
    }

    /// Returns the limits of a kind and their current usage.
    pub fn kind(&self, name: &str) -> Option<KindView> {
        self.ready.groups().kinds().into_iter().find(|kind| kind.kind == name)
    }

    /// Returns the labels of a worker, sorted.
    pub(crate) fn labels_of(&self, worker: &WorkerId) -> &[String] {
        self.ready.groups().classes.abilities_of(worker).map_or(&[], |worker| &worker.labels)
    }
}

fn missing_unique_paths(job: &JobSpec) -> Option<String> {
    let mut paths = job.unique()?.by.clone();
    let all = paths.len();
    // Warn only if some but not all of the unique key's payload paths are missing. A job that lacks all of
    // them is refused.
    if all < 2 {
        return None;
    }
    paths.retain(|path| payload_path::resolve(&job.payload, path).1.is_empty());
    (1..all).contains(&paths.len()).then(|| {
        format!(
            "{}, which counts as null in the unique key",
            payload_path::describe_missing(&job.payload, &paths)
        )
    })
}

fn missing_group(job: &JobSpec, path: &str) -> Option<String> {
    let has_group =
        job.options.as_deref().and_then(JobOptions::group).is_some() || job.payload.group_at(path).is_some();
    (!has_group)
        .then(|| format!("the job has no group: its payload has no string, number or boolean at {path}"))
}
