//! Defines the response that says what a namespace stores, and how much more it may store.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::QueueName;
use crate::requests::QueueView;
use crate::store::disk::DiskSpace;

/// The size of a namespace and of its parts, its quota, and the free space of the disk.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Usage {
    /// The size of all queues, streams and workflows in bytes. The quota limits it.
    pub bytes: u64,
    /// The quota of the namespace in bytes, or null if it has none.
    pub max_bytes: Option<u64>,
    /// The size of each queue that the caller may see, in bytes. It includes the headers, attempts, results,
    /// steps and signals of waiting, running, dead and retained jobs.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u64>))]
    pub queues: BTreeMap<QueueName, u64>,
    /// The size of each stream that the caller may see, in bytes.
    #[cfg_attr(feature = "openapi", schema(value_type = BTreeMap<String, u64>))]
    pub streams: BTreeMap<QueueName, u64>,
    /// The size of all workflows with their results and the jobs of nodes that have not started, in bytes.
    pub workflow_bytes: u64,
    /// The disk of the data directory, or null if the store is not on this machine's disk.
    pub disk: Option<DiskSpace>,
}

/// An entry of a list of queues.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SizedQueue {
    /// The counts and rates of the queue.
    #[serde(flatten)]
    pub view: QueueView,
    /// The size of everything that the queue stores, in bytes.
    pub stored_bytes: u64,
}

impl Usage {
    /// Returns the size of a queue in bytes, which is 0 if the queue is unknown.
    pub fn of_queue(&self, queue: &QueueName) -> u64 {
        self.queues.get(queue).copied().unwrap_or(0)
    }

    /// Adds the size to each queue of a list.
    pub fn with_sizes(&self, queues: Vec<QueueView>) -> Vec<SizedQueue> {
        queues.into_iter().map(|view| SizedQueue { stored_bytes: self.of_queue(&view.name), view }).collect()
    }

    /// Whether the namespace has used at least 80 % of its quota.
    pub fn is_near_quota(&self) -> bool {
        self.max_bytes.is_some_and(|max| self.bytes >= max - max / 5)
    }
}
