//! Describes what a damaged store has lost, and collects the writes and findings of its
//! [repair](crate::repair). Queues, transfers, workflows and streams each add their own.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Serialize, Serializer};

use crate::id::{JobId, QueueName, WorkflowId};
use crate::job::Membership;
use crate::store::reads::each_pair;
use crate::store::versioned::prefix_end;
use crate::store::{ReadError, Store, Write};
use crate::time::Timestamp;

/// The data that could not be read from a store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Loss {
    /// The lost blocks and values, in key order.
    pub ranges: Vec<LostRange>,
    /// The number of lost journal records. Their content is unknown.
    pub commits: u64,
    /// The reasons why more may be missing, which cannot be counted.
    pub doubts: Vec<String>,
}

/// Consecutive records that are lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LostRange {
    /// The first key.
    #[serde(serialize_with = "escaped")]
    pub first: Bytes,
    /// The last key.
    #[serde(serialize_with = "escaped")]
    pub last: Bytes,
    /// The number of records. One record can hold many jobs.
    pub records: u64,
}

impl LostRange {
    pub(crate) fn overlaps(&self, prefix: &[u8]) -> bool {
        self.last >= prefix && (self.first < prefix || self.first.starts_with(prefix))
    }
}

fn escaped<S: Serializer>(key: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&key.escape_ascii())
}

impl Loss {
    /// Adds a range, which must come after all others.
    pub fn add(&mut self, first: &[u8], last: &[u8], records: u64) {
        let (first, last) = (Bytes::copy_from_slice(first), Bytes::copy_from_slice(last));
        self.ranges.push(LostRange { first, last, records });
    }

    /// Whether everything was read.
    pub fn is_empty(&self) -> bool {
        *self == Loss::default()
    }

    /// Whether a record whose key begins with `prefix` may be missing or out of date.
    pub fn may_include(&self, prefix: &[u8]) -> bool {
        self.commits > 0 || !self.doubts.is_empty() || self.range_with(prefix).is_some()
    }

    pub(crate) fn range_with(&self, prefix: &[u8]) -> Option<&LostRange> {
        let range = self.ranges.get(self.ranges.partition_point(|range| range.last < prefix))?;
        range.overlaps(prefix).then_some(range)
    }
}

/// The effects of a [`Loss`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Effects {
    /// The queues that may have lost jobs or settings. They are now paused.
    pub queues: Vec<QueueLoss>,
    /// The effects on everything else, as sentences.
    pub notes: Vec<String>,
}

/// The jobs that one queue has lost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueLoss {
    /// The name in the repaired store.
    pub name: QueueName,
    /// The number of remaining jobs, in any state.
    pub kept: u64,
    /// The jobs that were stored, and are lost.
    pub lost: Vec<JobId>,
    /// The jobs of lost chunks that may have finished before the damage.
    pub lost_or_finished: Vec<JobId>,
    /// Whether jobs may be missing that neither list names.
    pub may_lack_others: bool,
}

/// For each node, the number of stored jobs that its workflow should count as pending or dead.
#[derive(Default)]
pub(crate) struct OpenMembers(pub(crate) BTreeMap<(WorkflowId, u16), u64>);

impl OpenMembers {
    pub(crate) fn add(&mut self, member: Membership) {
        *self.0.entry((member.workflow, member.node)).or_default() += 1;
    }
}

/// A repair in progress. It only collects its writes, so reads from `store` do not show them.
pub(crate) struct Repair<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) loss: &'a Loss,
    pub(crate) now: Timestamp,
    pub(crate) effects: Effects,
    pub(crate) members: OpenMembers,
    pub(crate) writes: Vec<Write>,
}

impl Repair<'_> {
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) {
        self.writes.push(Write::Put { key, value });
    }

    pub(crate) fn delete(&mut self, key: &[u8]) {
        self.writes.push(Write::Delete { key: Bytes::copy_from_slice(key) });
    }

    /// Returns `name`, extended if a record with this key prefix already has it.
    pub(crate) fn free_name(&self, mut name: String, prefix: &[u8]) -> Result<QueueName, ReadError> {
        while self.store.get(&[prefix, name.as_bytes()].concat())?.is_some() {
            name.push_str("-again");
        }
        QueueName::new(&name).map_err(unreadable)
    }

    /// Visits the records whose keys begin with `prefix`.
    pub(crate) fn each(
        &mut self,
        prefix: &[u8],
        mut visit: impl FnMut(&mut Self, &[u8], Bytes) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        each_pair(self.store, (prefix, &prefix_end(prefix)), |key, value| {
            visit(self, key, value).map(|()| true)
        })
    }
}

pub(crate) fn unreadable(error: impl std::fmt::Display) -> ReadError {
    ReadError::Damaged(error.to_string())
}
