//! Answers that are put together from several queues: one report, one resume, many queues.

use std::sync::{Arc, Mutex};

use windlass_core::id::{JobId, QueueName};
use windlass_core::queue::Reply;
use windlass_core::requests::{ApiError, ErrorCode};
use windlass_core::wire::{LeaseRef, ReportResult, ServerFrame, Token};

use crate::mutex::lock;
use crate::queue::Then;
use crate::workers::outbound::Outbound;

/// A report whose outcomes belong to one or more queues.
pub(super) struct ReportFanIn {
    link: Arc<Outbound>,
    request: u64,
    state: Mutex<(Vec<ReportResult>, usize)>,
}

impl ReportFanIn {
    /// `parts` is the number of queues that will answer. Outcomes that no queue answers stay refused as stale.
    pub(super) fn new(link: Arc<Outbound>, request: u64, outcomes: usize, parts: usize) -> Arc<ReportFanIn> {
        let results = vec![ReportResult::Refused(ErrorCode::StaleLease); outcomes];
        let join = Arc::new(ReportFanIn { link, request, state: Mutex::new((results, parts)) });
        // At once, if no queue is concerned.
        join.answer(&mut lock(&join.state));
        join
    }

    /// The way back for the outcomes at these positions, all of `queue`.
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
            // What was refused for want of room is reported again, so its lease goes on until then.
            if matches!(result, ReportResult::Recorded | ReportResult::Refused(ErrorCode::StaleLease)) {
                ended.push(*token);
            }
            state.0[*position] = result;
        }
        self.link.let_go(queue, ended);
        state.1 = state.1.saturating_sub(1);
        self.answer(&mut state);
    }

    fn answer(&self, (results, parts): &mut (Vec<ReportResult>, usize)) {
        if *parts > 0 {
            return;
        }
        let frame = ServerFrame::Reported { request: self.request, results: std::mem::take(results) };
        // No handler waits for it, and the next job for this worker is often near.
        self.link.send_soon(&frame);
    }
}

/// Leases presented to one or more queues.
pub(super) struct ResumeFanIn {
    link: Arc<Outbound>,
    state: Mutex<ResumeState>,
}

struct ResumeState {
    kept: Vec<LeaseRef>,
    lost: Vec<LeaseRef>,
    parts: usize,
}

impl ResumeFanIn {
    /// `parts` is the number of queues that will answer; `lost` belongs to no queue at all.
    pub(super) fn new(link: Arc<Outbound>, lost: Vec<LeaseRef>, parts: usize) -> Arc<ResumeFanIn> {
        let state = Mutex::new(ResumeState { kept: Vec::new(), lost, parts });
        let join = Arc::new(ResumeFanIn { link, state });
        join.answer(&mut lock(&join.state));
        join
    }

    /// The way back of one queue.
    pub(super) fn part(self: &Arc<Self>, queue: QueueName) -> Then {
        let join = Arc::clone(self);
        Box::new(move |answer| match answer {
            Ok(Reply::Resumed { kept, lost }) => join.answered(&queue, kept, lost),
            // The worker may not believe that its leases are gone, so it has to ask again.
            _ => join.link.broken.cancel(),
        })
    }

    fn answered(&self, queue: &QueueName, kept: Vec<(JobId, Token)>, lost: Vec<(JobId, Token)>) {
        let lease = |(id, token)| LeaseRef { queue: queue.clone(), id, token };
        self.link.let_go(queue, lost.iter().map(|(_, token)| *token));
        let mut state = lock(&self.state);
        state.kept.extend(kept.into_iter().map(lease));
        state.lost.extend(lost.into_iter().map(lease));
        state.parts = state.parts.saturating_sub(1);
        self.answer(&mut state);
    }

    fn answer(&self, state: &mut ResumeState) {
        if state.parts == 0 {
            let (kept, lost) = (std::mem::take(&mut state.kept), std::mem::take(&mut state.lost));
            self.link.send(&ServerFrame::Resumed { kept, lost });
        }
    }
}
