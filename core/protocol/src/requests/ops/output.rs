//! Defines the calls that write and read the [output](crate::output) of jobs.

use serde::{Deserialize, Serialize};

use crate::id::{JobId, QueueName};
use crate::requests::ApiError;
use crate::requests::jobs::output::{Emitted, OutputEvent, OutputText};
use crate::requests::leases::LeaseRef;

/// Adds events to the output of a running job. The response follows their commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EmitOutput {
    /// The job's lease.
    pub lease: LeaseRef,
    /// The number of events that this run has emitted before, without progress. With it, the call can be
    /// repeated, and the readers learn of events that were never sent.
    pub index: Option<u64>,
    /// Up to 10,000 events.
    pub events: Vec<Emitted>,
}

impl EmitOutput {
    /// Returns whether the call only reports progress, and so needs no write.
    pub fn is_only_progress(&self) -> bool {
        self.index.unwrap_or(0) == 0 && self.events.iter().all(|event| event.progress.is_some())
    }
}

/// A job to follow, and the position of its reader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct FollowedJob {
    /// The job's id.
    pub id: JobId,
    /// The job's queue. Without it, all queues are searched.
    #[serde(default, deserialize_with = "crate::id::typed_queue")]
    pub queue: Option<QueueName>,
    /// The offset of the last event that the reader has. Defaults to 0, the start.
    #[serde(default)]
    pub offset: u64,
    /// Skips all but this number of events.
    pub last: Option<u64>,
    /// The member `seen` of the previous page. Without it, the request does not wait.
    pub seen: Option<u32>,
}

impl FollowedJob {
    /// Begins to follow a job after this offset.
    pub fn new(id: JobId, queue: Option<QueueName>, offset: u64) -> FollowedJob {
        FollowedJob { id, queue, offset, last: None, seen: None }
    }

    /// Moves the position to the end of a page.
    pub fn advance(&mut self, page: &OutputPage) {
        (self.queue, self.offset) = (Some(page.queue.clone()), page.offset);
        (self.last, self.seen) = (None, Some(page.seen));
    }
}

/// Waits until one of several jobs has new output or progress, or has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FollowJobs {
    /// The jobs.
    #[cfg_attr(feature = "openapi", schema(min_items = 1, max_items = 256))]
    pub jobs: Vec<FollowedJob>,
    /// How long to wait, in milliseconds. Defaults to 10,000.
    #[cfg_attr(feature = "openapi", schema(maximum = 600_000))]
    pub timeout_ms: Option<u64>,
}

impl From<FollowedJob> for FollowJobs {
    fn from(job: FollowedJob) -> FollowJobs {
        FollowJobs { jobs: vec![job], timeout_ms: None }
    }
}

/// The next events of one job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct OutputPage {
    /// The position of the job in the request.
    pub index: usize,
    /// The job's queue.
    pub queue: QueueName,
    /// The events, in order.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<crate::requests::jobs::output::EventJson>))]
    pub events: Vec<OutputEvent>,
    /// The offset for the next request.
    pub offset: u64,
    /// Identifies the progress that the reader now has.
    pub seen: u32,
    /// Whether further events are already stored.
    pub more: bool,
    /// Present, with `code` and `message`, if the job cannot be followed. Only `index` is then valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub error: Option<ApiError>,
}

/// The jobs that have news. There are none after the timeout.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OutputPages {
    /// A page for each of these jobs.
    pub jobs: Vec<OutputPage>,
}

impl OutputPages {
    /// Returns the page of a request for one job, or `None` after the timeout.
    ///
    /// # Errors
    /// Returns the error of that job.
    pub fn single(mut self) -> Result<Option<OutputPage>, ApiError> {
        self.jobs.pop().map(|mut page| page.error.take().map_or(Ok(page), Err)).transpose()
    }
}

impl OutputPage {
    /// Returns the values and lines as text, without those that are superseded.
    pub fn into_text(self) -> String {
        let (mut events, mut text) = (Vec::new(), OutputText::default());
        self.events.into_iter().for_each(|event| event.apply_to(&mut events));
        events.iter().map(|event| text.of(&event.content)).collect()
    }
}
