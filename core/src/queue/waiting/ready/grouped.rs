//! Lists the changes that the rest of the queue may make to the groups of the ready jobs.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Ready;
use crate::job::{BadRecord, Job};
use crate::queue::effect::{LaneStart, LoadFrom, Ticket};
use crate::queue::groups::{ClassNo, Classes, Groups, LaneLoad, StartState};
use crate::queue::waiting::window::WaitingJob;
use crate::requests::{GroupSetting, QueueLimits};
use crate::store::Write;
use crate::store::keys::{GroupNo, JobPosition, QueueNo};
use crate::time::{Mono, Now, Timestamp};

impl Ready {
    #[inline]
    pub(crate) fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Returns the job classes, in order to register, change or remove a worker. Their other changes are
    /// private to the groups.
    #[inline]
    pub(crate) fn workers_mut(&mut self) -> &mut Classes {
        &mut self.groups.classes
    }

    /// Returns the next class after `after` for which a waiting worker may have to be woken, and the number
    /// of its jobs that can start.
    pub(crate) fn next_awaited(&self, mut after: ClassNo, now: Now) -> Option<(ClassNo, usize)> {
        loop {
            let (class, priority, jobs) = self.groups.classes.next_awaited(after, now)?;
            if self.can_pull_beside(|| Some(priority)) {
                return Some((class, jobs));
            }
            after = class;
        }
    }

    /// Returns the position for a job that the groups [manage](Groups::takes).
    pub(crate) fn place_in_group(&mut self, job: &Job, seq: u64) -> JobPosition {
        self.groups.place(job, seq)
    }

    /// Returns the position of any ready job with this sequence number.
    #[inline]
    pub(crate) fn place_at(&mut self, job: &Job, seq: u64) -> JobPosition {
        match self.groups.takes(job) {
            true => self.place_in_group(job, seq),
            false => JobPosition::Ready { priority: job.priority, seq },
        }
    }

    /// Returns the position for a job that is set aside, in a separate lane for its kind.
    pub(crate) fn place_by_kind(&mut self, job: &Job, seq: u64) -> JobPosition {
        self.groups.place_with(job, true, seq)
    }

    /// See [`Groups::list_by_kind`].
    pub(crate) fn list_by_kind(&mut self, place: JobPosition, job: &Job) -> bool {
        self.groups.list_by_kind(place, job)
    }

    /// Updates the group of a job that was pulled but will not start.
    pub(crate) fn not_started(&mut self, place: JobPosition) {
        self.groups.not_started(place);
    }

    /// Records that a job has stopped running. See [`Groups::ended`].
    #[inline]
    pub(crate) fn ended(&mut self, place: JobPosition, job: &Job, started_at: Timestamp) {
        if !self.groups.is_empty() {
            self.groups.ended(place, job, started_at);
        }
    }

    /// See [`Groups::throttle`].
    pub(crate) fn throttle_group(&mut self, job: &Job, ms: u64) {
        self.groups.throttle(job, ms);
    }

    /// See [`Groups::block`].
    pub(crate) fn block_group(&mut self, place: JobPosition, job: &Job) {
        self.groups.block(place, job);
    }

    /// See [`Groups::unblock`].
    pub(crate) fn unblock_group(&mut self, job: &Job) -> Option<JobPosition> {
        self.groups.unblock(job)
    }

    /// See [`Groups::evict_over`].
    #[inline]
    pub(crate) fn evict_grouped(&mut self, durable: Ticket) -> Option<WaitingJob> {
        self.groups.evict_over(durable)
    }

    /// See [`Groups::wants_load`].
    #[inline]
    pub(crate) fn wants_lanes(&mut self, durable: Ticket, next_seq: u64) -> Option<LoadFrom> {
        self.groups.wants_load(durable, next_seq)
    }

    /// See [`Groups::loaded`].
    pub(crate) fn lanes_loaded(&mut self, last: Option<&LaneStart>, next_seq: u64) {
        self.groups.loaded(last, next_seq);
    }

    /// See [`Groups::begin_lane`].
    pub(crate) fn begin_lane(&mut self, lane: &LaneStart) {
        self.groups.begin_lane(lane);
    }

    /// See [`Groups::lane_loaded`].
    pub(crate) fn lane_loaded(&mut self, lane: &LaneStart, load: LaneLoad, until: u64) -> u64 {
        self.groups.lane_loaded(lane, load, until)
    }

    /// See [`Groups::set_now`].
    #[inline]
    pub(crate) fn set_now(&mut self, now: Now) {
        self.groups.set_now(now);
    }

    /// See [`Groups::skip_limits`].
    pub(crate) fn skip_limits(&mut self, ms: u64) {
        self.groups.skip_limits(ms);
    }

    /// See [`Groups::record_rate_waits`].
    #[inline]
    pub(crate) fn record_rate_waits(&mut self, queue_rate: Option<Mono>) {
        self.groups.record_rate_waits(queue_rate);
    }

    /// Sets the path of the payload field from which new jobs take their group.
    pub(crate) fn set_group_by(&mut self, path: Option<String>) {
        self.groups.group_by = path;
    }

    /// See [`Groups::set_limits`].
    pub(crate) fn set_group_limits(
        &mut self,
        groups: &str,
        limits: GroupSetting,
        queue: QueueNo,
        writes: &mut Vec<Write>,
    ) -> Result<(), String> {
        self.groups.set_limits(groups, limits, queue, writes)
    }

    /// See [`Groups::set_kind_limits`].
    pub(crate) fn set_kind_limits(
        &mut self,
        kind: &str,
        limits: QueueLimits,
        running: usize,
        queue: QueueNo,
        writes: &mut Vec<Write>,
    ) -> Result<(), String> {
        self.groups.set_kind_limits(kind, limits, running, queue, writes)
    }

    /// See [`Groups::write`].
    #[inline]
    pub(crate) fn write_groups(&mut self, queue: QueueNo, writes: &mut Vec<Write>) {
        self.groups.write(queue, writes);
    }

    /// See [`Groups::recover_limits`].
    pub(crate) fn recover_limits(
        &mut self,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<StartState>, BadRecord> {
        self.groups.recover_limits(key, value)
    }

    /// See [`Groups::recover_state`].
    pub(crate) fn recover_state(&mut self, state: StartState, note: Option<&Bytes>) {
        self.groups.recover_state(state, note);
    }

    /// See [`Groups::still_runs`].
    pub(crate) fn still_runs(&mut self, place: JobPosition, job: &Job) {
        self.groups.still_runs(place, job);
    }

    /// Restores, for each group that a dead job blocks, the time since which its jobs have waited.
    pub(crate) fn recover_blocked_since(&mut self, since: BTreeMap<GroupNo, Timestamp>, now: Timestamp) {
        self.groups.blocked_since = since.into_iter().map(|(no, at)| (no, at.min(now))).collect();
    }
}
