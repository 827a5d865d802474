//! Records which jobs belong to a batch. Their ids follow from one small record for each addition.

use bincode::{Decode, Encode};

use super::keys;
use super::record::Workflow;
use crate::id::{JobId, QueueName};
use crate::limits;
use crate::retry::mix;
use crate::store::ReadError;
use crate::store::reads::{Reads, each_pair};
use crate::store::versioned::decode;
use crate::time::Timestamp;

/// The number of members at which a page is full.
const PAGE_JOBS: usize = 1_000;

/// The jobs of one addition.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Members {
    at: Timestamp,
    seed: (u64, u64),
    /// Runs of jobs, each with the position of their queue in the workflow and their number.
    queues: Vec<(u8, u32)>,
}

impl Members {
    pub(super) fn new(at: Timestamp, random: u128, queues: &[u8]) -> Members {
        let queues = queues.chunk_by(u8::eq).map(|run| (run[0], run.len() as u32)).collect();
        Members { at, seed: ((random >> 64) as u64, random as u64), queues }
    }

    /// Returns the id of the job at this position in the addition.
    pub(super) fn id(&self, index: u64) -> JobId {
        let [high, low] = [self.seed.0, self.seed.1].map(|seed| mix(seed.wrapping_add(index)));
        JobId::v7(self.at, u128::from(high) << 64 | u128::from(low))
    }
}

/// Some jobs of a batch, in the order of adding.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MemberPage {
    /// The jobs with their queues. They may have ended.
    pub jobs: Vec<(QueueName, JobId)>,
    /// Whether the jobs at this position were added by a version that did not record them.
    pub is_unknown: bool,
}

/// Reads the members of a batch from the position `from` on, which must be 0 or the end of an earlier page.
/// The page is empty after the last member.
pub fn members(
    store: &(impl Reads + ?Sized),
    (workflow, node): (&Workflow, u16),
    from: u64,
) -> Result<MemberPage, ReadError> {
    let (mut jobs, total) = (Vec::new(), workflow.node(node).counts.total);
    let [start, end] = [from, total.max(from)].map(|member| keys::members(workflow.id, node, member));
    each_pair(store, (&start, &end), |key, value| {
        if keys::member_in(key)? != from + jobs.len() as u64 {
            return Ok(false);
        }
        let members: Members = decode("the members of a batch", &value)?;
        let queues = members.queues.iter().flat_map(|(queue, count)| (0..*count).map(move |_| *queue));
        for (index, queue) in (0..limits::BATCH_JOBS_MAX as u64).zip(queues) {
            let queue = workflow.queues.get(usize::from(queue));
            let unknown = || ReadError::Damaged("a member of a batch has an unknown queue".to_owned());
            jobs.push((queue.ok_or_else(unknown)?.clone(), members.id(index)));
        }
        Ok::<_, ReadError>(jobs.len() < PAGE_JOBS)
    })?;
    Ok(MemberPage { is_unknown: jobs.is_empty() && from < total, jobs })
}
