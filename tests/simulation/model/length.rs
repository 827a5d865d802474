//! Implements length limits and purges in the reference model.

use std::collections::BTreeSet;

use windlass_core::queue::Length;
use windlass_core::requests::LengthLimits;

use crate::harness::payload;
use crate::naive::{Answer, Id, Naive, Status};
use crate::steps::Batch;

fn length_of(ids: impl IntoIterator<Item = Id>) -> Length {
    ids.into_iter().map(|id| Length { jobs: 1, bytes: payload(id).data.len() as u64 }).sum()
}

impl Naive {
    pub(crate) fn waiting_length(&self) -> Length {
        length_of(self.jobs.iter().filter(|(_, job)| job.status == Status::Waiting).map(|(id, _)| *id))
    }

    pub(crate) fn limit_length(&mut self, limits: LengthLimits) {
        self.length_limits = limits;
        self.answers.push(Answer::Done(1));
    }

    pub(crate) fn has_room_for(&self, batch: &Batch) -> bool {
        let is_new = |id: &Id| !self.is_duplicate(*id);
        let new: BTreeSet<Id> = batch.jobs.iter().map(|spec| spec.id).filter(is_new).collect();
        let LengthLimits { max_length, max_bytes, .. } = self.length_limits;
        let max = Length { jobs: max_length.unwrap_or(u64::MAX), bytes: max_bytes.unwrap_or(u64::MAX) };
        new.is_empty() || !(self.waiting_length() + length_of(new)).exceeds(max)
    }

    pub(crate) fn purge(&mut self, all: bool) {
        let is_purged = |status: &Status| match status {
            Status::Waiting => true,
            Status::Running(_) => false,
            _ => all,
        };
        let ids: Vec<Id> =
            self.jobs.iter().filter(|(_, job)| is_purged(&job.status)).map(|(id, _)| *id).collect();
        ids.iter().for_each(|id| self.remove(*id));
        self.answers.push(Answer::Done(ids.len() as u64));
    }
}
