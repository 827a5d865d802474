//! Combines the replies of several queues into one response. This is needed when a worker reports on, or
//! resumes, jobs from several queues in one request.

use std::sync::{Arc, Mutex};

use windlass_broker::queue::Then;
use windlass_broker::support::task;
use windlass_core::id::{JobId, QueueName};
use windlass_core::queue::Reply;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::wire::{LeaseRef, ReportResult, ServerFrame, Token};

use super::outbound::Outbound;
use crate::mutex::lock;
use crate::store::writer::StoreWriter;

const STALE: ReportResult = ReportResult::Refused(ErrorCode::StaleLease);

/// The connection on which a worker gets its response.
pub(super) struct ReplyTo {
    link: Arc<Outbound>,
    /// The writer, if the store is shared with other nodes.
    shared: Option<StoreWriter>,
}

impl ReplyTo {
    pub(super) fn new(link: &Arc<Outbound>, writer: &StoreWriter) -> ReplyTo {
        ReplyTo { link: Arc::clone(link), shared: writer.store().is_shared().then(|| writer.clone()) }
    }

    /// Sends a frame that says that leases have ended. A replaced owner does not know the leases that its
    /// successor has granted, so it closes the connection instead, and the worker asks again.
    fn send_as_owner(&self, frame: ServerFrame) {
        let (link, Some(writer)) = (Arc::clone(&self.link), self.shared.clone()) else {
            self.link.send(&frame);
            return;
        };
        task::spawn(async move {
            match link.broken.run_until_cancelled(writer.confirm_ownership()).await {
                Some(Ok(())) => link.send(&frame),
                _ => link.broken.cancel(),
            }
        });
    }
}

struct ReportState {
    results: Vec<ReportResult>,
    /// The number of queues that have not replied yet.
    parts: usize,
}

/// Collects the replies to a worker's report from all queues that have a job in the report.
pub(super) struct ReportFanIn {
    to: ReplyTo,
    request: u64,
    state: Mutex<ReportState>,
}

impl ReportFanIn {
    /// Creates the collector. `parts` is the number of queues that will reply. An outcome for which no queue
    /// replies is refused with `StaleLease`.
    pub(super) fn new(to: ReplyTo, request: u64, outcomes: usize, parts: usize) -> Arc<ReportFanIn> {
        let state = Mutex::new(ReportState { results: vec![STALE; outcomes], parts });
        let join = Arc::new(ReportFanIn { to, request, state });
        // Respond immediately if no queue is involved.
        join.answer(&mut lock(&join.state));
        join
    }

    /// Returns the callback for the reply of `queue`, whose outcomes are at `positions` in the report.
    pub(super) fn part(self: &Arc<Self>, queue: QueueName, positions: Vec<(usize, Token)>) -> Then {
        let join = Arc::clone(self);
        Box::new(move |answer| join.answered(&queue, &positions, answer.and_then(Reply::try_into)))
    }

    fn answered(
        &self,
        queue: &QueueName,
        positions: &[(usize, Token)],
        answer: Result<Vec<ReportResult>, ApiError>,
    ) {
        let mut state = lock(&self.state);
        let mut ended = Vec::with_capacity(positions.len());
        for (index, (position, token)) in positions.iter().enumerate() {
            let result = match &answer {
                Ok(results) => {
                    results.get(index).copied().unwrap_or(ReportResult::Refused(ErrorCode::Internal))
                }
                Err(error) => ReportResult::Refused(error.code),
            };
            // Remove the lease only if the outcome was recorded or the lease is stale. After any other error,
            // such as `Busy`, the worker will retry the report.
            if matches!(result, ReportResult::Recorded | STALE) {
                ended.push(*token);
            }
            state.results[*position] = result;
        }
        self.to.link.remove_leases(queue, ended);
        state.parts = state.parts.saturating_sub(1);
        self.answer(&mut state);
    }

    fn answer(&self, ReportState { results, parts }: &mut ReportState) {
        if *parts > 0 {
            return;
        }
        let has_stale = results.contains(&STALE);
        let frame = ServerFrame::Reported { request: self.request, results: std::mem::take(results) };
        if has_stale {
            return self.to.send_as_owner(frame);
        }
        // Delay the acknowledgement briefly. No job handler waits for it, and it can often be sent in the
        // same write as the next delivery.
        self.to.link.send_soon(&frame);
    }
}

/// Collects the replies to a worker's `Resume` request from all queues in which it holds leases.
pub(super) struct ResumeFanIn {
    to: ReplyTo,
    state: Mutex<ResumeState>,
}

struct ResumeState {
    kept: Vec<LeaseRef>,
    lost: Vec<LeaseRef>,
    parts: usize,
}

impl ResumeFanIn {
    /// Creates the collector. `parts` is the number of queues that will reply, and `lost` holds the leases
    /// whose queue does not exist.
    pub(super) fn new(to: ReplyTo, lost: Vec<LeaseRef>, parts: usize) -> Arc<ResumeFanIn> {
        let state = Mutex::new(ResumeState { kept: Vec::new(), lost, parts });
        let join = Arc::new(ResumeFanIn { to, state });
        join.answer(&mut lock(&join.state));
        join
    }

    /// Returns the callback for the reply of one queue.
    pub(super) fn part(self: &Arc<Self>, queue: QueueName) -> Then {
        let join = Arc::clone(self);
        Box::new(move |answer| match answer {
            Ok(Reply::Resumed { kept, lost }) => join.answered(&queue, kept, lost),
            // The queue returned an error, so the leases may still be valid. Close the connection instead of
            // reporting the leases as lost, so that the worker reconnects and tries again to resume them.
            _ => join.to.link.broken.cancel(),
        })
    }

    fn answered(&self, queue: &QueueName, kept: Vec<(JobId, Token)>, lost: Vec<(JobId, Token)>) {
        let lease = |(id, token)| LeaseRef { queue: queue.clone(), id, token };
        self.to.link.remove_leases(queue, lost.iter().map(|(_, token)| *token));
        let mut state = lock(&self.state);
        state.kept.extend(kept.into_iter().map(lease));
        state.lost.extend(lost.into_iter().map(lease));
        state.parts = state.parts.saturating_sub(1);
        self.answer(&mut state);
    }

    fn answer(&self, state: &mut ResumeState) {
        if state.parts == 0 {
            let (kept, lost) = (std::mem::take(&mut state.kept), std::mem::take(&mut state.lost));
            if lost.is_empty() {
                self.to.link.send(&ServerFrame::Resumed { kept, lost });
            } else {
                self.to.send_as_owner(ServerFrame::Resumed { kept, lost });
            }
        }
    }
}
