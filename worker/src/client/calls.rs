//! Tracks the calls that are waiting for a response, and encodes them into frames. This module does no I/O.
//!
//! Concurrent enqueues for the same queue share one frame, and each caller gets its own result. The server
//! accepts or refuses a frame as a whole. If it refuses a shared frame because of one job, the frame is split
//! into the original calls, so that one caller's invalid job does not fail the other callers.

mod merged_waits;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::oneshot;
use tokio::time::Instant;
use windlass_protocol::access::{Flag, Operation};
use windlass_protocol::id::QueueName;
use windlass_protocol::job::JobSpec;
use windlass_protocol::requests::{ApiError, EnqueueOutcome, ErrorCode, QueueFull, Request, Response, ops};
use windlass_protocol::wire::{ClientFrame, PREFIX_BYTES, Welcome, encode_frame};

use self::merged_waits::SINGLE_WAITS_MAX;
use super::pending_limit::PendingPermit;
use crate::error::Error;
use crate::job::wire_bytes;

/// The maximum number of jobs in a frame that combines the enqueues of several callers. It is large enough to
/// amortise the cost of a frame, and small enough that one frame does not occupy the queue for long.
pub(crate) const FRAME_JOBS_MAX: usize = 1_000;
/// The maximum total size in bytes of the jobs in a frame that combines the enqueues of several callers. A
/// larger job is sent in a frame of its own.
pub(crate) const FRAME_JOB_BYTES_MAX: usize = 1024 * 1024;
/// How long an enqueue is retried while the server is busy, before the caller gets the error.
pub(super) const BUSY_RETRY_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay in milliseconds before a refused enqueue is retried, unless the server's error specifies a
/// delay.
pub(super) const BUSY_WAIT_MS: u64 = 100;

/// The maximum number of waits that are sent at a time. The server takes 8,192 calls from one connection, and
/// the other half remains for the calls that do not wait.
const WAITS_IN_FLIGHT_MAX: usize = 4_096;

/// The maximum size of the calls that leave a silent connection before it has timed out.
const MOVED_BYTES_MAX: usize = 64 * 1024;

/// Jobs that were not enqueued. They are returned to the caller together with the error.
#[derive(Debug)]
pub(crate) struct ReturnedJobs {
    pub(crate) error: Error,
    pub(crate) jobs: Vec<JobSpec>,
}

/// A message from a caller to the connection task.
#[derive(Debug)]
pub(crate) enum Submit {
    /// Sends any request, and returns its response unchanged.
    Call { body: Box<Request>, reply: oneshot::Sender<Result<Response, Error>>, hold: PendingPermit },
    /// Enqueues jobs into one queue, possibly in a frame that is shared with other callers.
    Enqueue {
        queue: QueueName,
        jobs: Vec<JobSpec>,
        reply: oneshot::Sender<Result<Vec<EnqueueOutcome>, ReturnedJobs>>,
        hold: PendingPermit,
    },
    /// Closes the connection when all responses have arrived, or at this deadline.
    Close(Instant),
}

/// One caller's jobs within a frame that combines the enqueues of several callers.
#[derive(Debug)]
struct FramePart {
    count: usize,
    reply: oneshot::Sender<Result<Vec<EnqueueOutcome>, ReturnedJobs>>,
    /// The space that these jobs occupy in the client's buffer. It is released when the caller gets its
    /// response.
    hold: PendingPermit,
}

#[derive(Debug)]
enum PendingCall {
    Call {
        body: Box<Request>,
        reply: oneshot::Sender<Result<Response, Error>>,
        hold: PendingPermit,
    },
    Enqueue {
        queue: QueueName,
        jobs: Vec<JobSpec>,
        bytes: usize,
        parts: Vec<FramePart>,
        busy_since: Option<Instant>,
    },
}

/// The pending calls of one client, ordered by request number.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    last: u64,
    waiting: BTreeMap<u64, PendingCall>,
    /// The request numbers of the calls that still have to be written to the current connection.
    unsent: VecDeque<u64>,
    /// For each queue, the request number of the enqueue frame to which more jobs can still be added, because
    /// it is not full and has not been written yet.
    open: HashMap<QueueName, u64>,
    /// The calls that the server refused as busy and the collected waits, with the time to send each.
    delayed: BTreeSet<(Instant, u64)>,
    /// The waits that were written to the current connection and have no response yet.
    waits_in_flight: HashSet<u64>,
    /// The waits that are sent when earlier ones have ended.
    parked: VecDeque<u64>,
    /// For each request in flight that waits for many jobs, the numbers of the calls that it stands for.
    merged: HashMap<u64, Vec<u64>>,
    /// The time until which waits are collected if there are many such requests.
    next_merge: Option<Instant>,
}

impl Calls {
    /// Adds a call. An enqueue is merged into an unsent frame for the same queue, if that frame has room.
    pub(crate) fn accept(&mut self, submit: Submit) {
        match submit {
            Submit::Call { body, reply, hold } => {
                self.add(PendingCall::Call { body, reply, hold });
            }
            Submit::Enqueue { queue, jobs, reply, hold } => {
                let bytes: usize = jobs.iter().map(wire_bytes).sum();
                let part = FramePart { count: jobs.len(), reply, hold };
                let open = self.open.get(&queue).and_then(|number| self.waiting.get_mut(number));
                if let Some(PendingCall::Enqueue { jobs: all, bytes: sum, parts, .. }) = open
                    && all.len() + jobs.len() <= FRAME_JOBS_MAX
                    && *sum + bytes <= FRAME_JOB_BYTES_MAX
                {
                    all.extend(jobs);
                    *sum += bytes;
                    parts.push(part);
                    return;
                }
                let is_full = jobs.len() >= FRAME_JOBS_MAX || bytes >= FRAME_JOB_BYTES_MAX;
                let (key, parts) = (queue.clone(), vec![part]);
                let number = self.add(PendingCall::Enqueue { queue, jobs, bytes, parts, busy_since: None });
                if !is_full {
                    self.open.insert(key, number);
                }
            }
            Submit::Close(_) => {}
        }
    }

    fn add(&mut self, waiting: PendingCall) -> u64 {
        self.last += 1;
        self.waiting.insert(self.last, waiting);
        self.unsent.push_back(self.last);
        self.last
    }

    /// Returns whether no call is waiting for a response.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Drops the calls that were abandoned by their callers and have not been written to the current
    /// connection.
    pub(crate) fn drop_abandoned(&mut self) {
        for number in self.unsent.iter().copied().chain(self.delayed.iter().map(|(_, number)| *number)) {
            if let Some(waiting) = self.waiting.get_mut(&number)
                && !waiting.is_wanted()
            {
                self.waiting.remove(&number);
            }
        }
        self.unsent.retain(|number| self.waiting.contains_key(number));
    }

    /// Encodes unsent calls until `out` holds `bytes_high` bytes or no call is left. A call fails if its
    /// frame exceeds the server's size limit.
    pub(crate) fn write(&mut self, out: &mut BytesMut, bytes_high: usize, welcome: &Welcome) {
        let frame_bytes_max = welcome.frame_bytes_max as usize;
        let mut to_merge = Vec::new();
        while out.len() < bytes_high
            && let Some(number) = self.unsent.pop_front()
        {
            let Some(waiting) = self.waiting.get_mut(&number) else { continue };
            // A caller that has given up assumes that the request was not executed, so the request must not
            // be sent.
            if !waiting.is_wanted() {
                if self.waiting.remove(&number).is_some_and(|call| call.is_wait()) {
                    self.unpark();
                }
                continue;
            }
            if waiting.is_wait() {
                if self.waits_in_flight.len() >= WAITS_IN_FLIGHT_MAX {
                    self.parked.push_back(number);
                    continue;
                }
                if self.waits_in_flight.len() >= SINGLE_WAITS_MAX && waiting.awaited_job().is_some() {
                    to_merge.push(number);
                    continue;
                }
                self.waits_in_flight.insert(number);
            }
            let start = out.len();
            match waiting {
                PendingCall::Call { body, .. } => {
                    **body = encode_call(out, number, std::mem::replace(body, Request::ListExchanges));
                }
                PendingCall::Enqueue { queue, jobs, .. } => {
                    if self.open.get(queue) == Some(&number) {
                        self.open.remove(queue);
                    }
                    let body =
                        Request::from(ops::Enqueue { queue: queue.clone(), jobs: std::mem::take(jobs) });
                    if let Request::Enqueue(ops::Enqueue { jobs: back, .. }) = encode_call(out, number, body)
                    {
                        *jobs = back;
                    }
                }
            }
            let bytes = out.len() - start - PREFIX_BYTES;
            if bytes > frame_bytes_max {
                out.truncate(start);
                let text = format!(
                    "the request has {bytes} bytes, but the limit is {frame_bytes_max}; split it into \
                     smaller requests"
                );
                self.finish(number, Err(ApiError::new(ErrorCode::TooLarge, text)));
            }
        }
        self.write_merged(out, &to_merge);
    }

    /// Handles the server's response to call `number`.
    pub(crate) fn answer(&mut self, number: u64, result: Result<Response, ApiError>, now: Instant) {
        if let Err(e) = &result
            && let Some(PendingCall::Enqueue { parts, busy_since, .. }) = self.waiting.get_mut(&number)
        {
            let is_full = QueueFull::of(e).is_some();
            if is_busy(e)
                && !is_full
                && now.duration_since(*busy_since.get_or_insert(now)) < BUSY_RETRY_TIMEOUT
            {
                let wait = Duration::from_millis(e.retry_after_ms.unwrap_or(BUSY_WAIT_MS));
                self.delayed.insert((now + wait, number));
                return;
            }
            // A full queue may still have room for the jobs of some callers.
            if (is_full || is_about_one_job(e.code)) && parts.len() > 1 {
                self.split(number);
                return;
            }
        }
        self.finish(number, result);
    }

    /// Splits a frame that combines the enqueues of several callers, so that each caller's jobs are resent in
    /// a frame of their own.
    fn split(&mut self, number: u64) {
        let Some(PendingCall::Enqueue { queue, jobs, parts, .. }) = self.waiting.remove(&number) else {
            return;
        };
        for (part, jobs) in split_by_part(parts, jobs) {
            let bytes = jobs.iter().map(wire_bytes).sum();
            let queue = queue.clone();
            self.add(PendingCall::Enqueue { queue, jobs, bytes, parts: vec![part], busy_since: None });
        }
    }

    fn finish(&mut self, number: u64, result: Result<Response, ApiError>) {
        if self.waits_in_flight.remove(&number) {
            self.unpark();
        }
        // Errors from `send` are ignored, because the caller may have stopped waiting.
        match self.waiting.remove(&number) {
            Some(PendingCall::Call { reply, hold, .. }) => {
                drop(hold);
                let _ = reply.send(result.map_err(Error::of_response));
            }
            Some(PendingCall::Enqueue { jobs, parts, .. }) => match result {
                Ok(Response::Enqueued(answers)) if answers.len() == jobs.len() => {
                    for (part, own) in split_by_part(parts, answers) {
                        drop(part.hold);
                        let _ = part.reply.send(Ok(own));
                    }
                }
                Ok(_) => return_jobs(jobs, parts, || Error::UnexpectedAnswer("enqueue")),
                Err(e) => return_jobs(jobs, parts, || Error::of_response(e.clone())),
            },
            None => match self.merged.remove(&number) {
                Some(members) => self.answer_merged(&members, result),
                None => tracing::debug!(number, "received a response to an unknown call"),
            },
        }
    }

    /// Lets the first parked wait that still has a caller be sent.
    fn unpark(&mut self) {
        while let Some(number) = self.parked.pop_front() {
            if self.waiting.get_mut(&number).is_some_and(PendingCall::is_wanted) {
                return self.unsent.push_back(number);
            }
            self.waiting.remove(&number);
        }
    }

    /// Returns the earliest time at which a delayed call is sent.
    pub(crate) fn next_retry(&self) -> Option<Instant> {
        self.delayed.first().map(|(at, _)| *at)
    }

    /// Moves the calls whose retry delay has passed back to the list of unsent calls.
    pub(crate) fn wake(&mut self, now: Instant) {
        while let Some(&(at, number)) = self.delayed.first()
            && at <= now
        {
            self.delayed.pop_first();
            self.unsent.push_back(number);
        }
    }

    /// Returns whether the server has responded to every call that was written to the current connection.
    /// Calls that wait for a job to end do not count, because they can be resent at any time.
    pub(crate) fn only_waits_in_flight(&self) -> bool {
        let unwritten: HashSet<u64> =
            self.unsent.iter().copied().chain(self.delayed.iter().map(|(_, number)| *number)).collect();
        self.waiting.iter().all(|(number, waiting)| unwritten.contains(number) || waiting.is_wait())
    }

    /// Returns whether the calls can move to another connection without a loss. A large upload stays, because
    /// it explains the server's silence, and would begin again on each new connection.
    pub(crate) fn can_move(&self) -> bool {
        self.waiting.values().all(PendingCall::may_be_repeated)
            && self.waiting.values().map(PendingCall::bytes).sum::<usize>() <= MOVED_BYTES_MAX
    }

    /// Returns whether every pending call, sent or not, is a request to wait for a job to end.
    pub(crate) fn has_only_waits(&self) -> bool {
        self.waiting.values().all(PendingCall::is_wait)
    }

    /// Returns whether no call is pending, apart from waits whose callers are gone.
    pub(crate) fn has_only_abandoned_waits(&self) -> bool {
        let is_abandoned =
            |call: &PendingCall| matches!(call, PendingCall::Call { reply, .. } if reply.is_closed());
        self.waiting.values().all(|call| call.is_wait() && is_abandoned(call))
    }

    /// Handles a lost connection. Unwritten calls and calls that may be repeated are sent on the next
    /// connection. The other calls fail with [`Error::AnswerLost`].
    pub(crate) fn disconnected(&mut self) {
        let unwritten: HashSet<u64> = self.unsent.iter().copied().collect();
        let lost: Vec<u64> = self
            .waiting
            .iter()
            .filter(|(number, waiting)| !unwritten.contains(number) && !waiting.may_be_repeated())
            .map(|(number, _)| *number)
            .collect();
        for number in lost {
            if let Some(PendingCall::Call { reply, .. }) = self.waiting.remove(&number) {
                let _ = reply.send(Err(Error::AnswerLost));
            }
        }
        self.delayed.clear();
        self.waits_in_flight.clear();
        self.parked.clear();
        self.merged.clear();
        self.unsent = self.waiting.keys().copied().collect();
    }

    /// Fails every call with an error.
    pub(crate) fn fail_all(&mut self, error: impl Fn() -> Error) {
        for (_, waiting) in std::mem::take(&mut self.waiting) {
            match waiting {
                PendingCall::Call { reply, .. } => {
                    let _ = reply.send(Err(error()));
                }
                PendingCall::Enqueue { jobs, parts, .. } => return_jobs(jobs, parts, &error),
            }
        }
        *self = Calls { last: self.last, ..Calls::default() };
    }
}

impl PendingCall {
    fn bytes(&self) -> usize {
        match self {
            PendingCall::Enqueue { bytes, .. } => *bytes,
            PendingCall::Call { hold, .. } => hold.bytes(),
        }
    }

    /// Returns whether the call may be sent again after a lost connection.
    fn may_be_repeated(&self) -> bool {
        match self {
            // The client generates the job ids, so the server recognises a repeated job as a duplicate.
            PendingCall::Enqueue { .. } => true,
            PendingCall::Call { body, .. } => body.may_be_repeated(),
        }
    }

    /// Returns whether this call may wait for a long time.
    fn is_wait(&self) -> bool {
        matches!(self, PendingCall::Call { body, .. } if Operation::of(body).has(Flag::Waits))
    }

    /// Returns whether any caller is still waiting for the response. Also removes the jobs of callers that
    /// have stopped waiting.
    fn is_wanted(&mut self) -> bool {
        match self {
            PendingCall::Call { reply, .. } => !reply.is_closed(),
            PendingCall::Enqueue { jobs, bytes, parts, .. } => {
                if parts.iter().any(|part| part.reply.is_closed()) {
                    let mut all = std::mem::take(jobs).into_iter();
                    parts.retain(|part| {
                        let own = all.by_ref().take(part.count);
                        let is_wanted = !part.reply.is_closed();
                        if is_wanted {
                            jobs.extend(own);
                        } else {
                            own.for_each(drop);
                        }
                        is_wanted
                    });
                    *bytes = jobs.iter().map(wire_bytes).sum();
                }
                !parts.is_empty()
            }
        }
    }
}

/// Encodes a call. The request is moved into the frame for encoding, and is then returned so that it can be
/// resent if necessary.
fn encode_call(out: &mut BytesMut, request: u64, body: Request) -> Request {
    let frame = ClientFrame::Call { request, body };
    encode_frame(out, &frame);
    let ClientFrame::Call { body, .. } = frame else { unreachable!("the frame was built as a call above") };
    body
}

/// Returns whether the server is overloaded or hands over its queues, which usually passes within seconds.
pub(super) fn is_busy(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::Busy | ErrorCode::Unavailable)
}

/// Returns whether a single job can cause the server to refuse a whole frame with this error code.
pub(super) fn is_about_one_job(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Invalid | ErrorCode::TooLarge | ErrorCode::Conflict)
}

/// Splits `all`, which has one item per job of a frame, into the items of each caller. The last caller, which
/// is often the only one, reuses the allocation of `all`.
fn split_by_part<T>(parts: Vec<FramePart>, all: Vec<T>) -> impl Iterator<Item = (FramePart, Vec<T>)> {
    let (mut all, last) = (all.into_iter(), parts.len().saturating_sub(1));
    parts.into_iter().enumerate().map(move |(at, part)| {
        let own = if at == last {
            std::mem::take(&mut all).collect()
        } else {
            all.by_ref().take(part.count).collect()
        };
        (part, own)
    })
}

fn return_jobs(jobs: Vec<JobSpec>, parts: Vec<FramePart>, error: impl Fn() -> Error) {
    for (part, jobs) in split_by_part(parts, jobs) {
        drop(part.hold);
        let _ = part.reply.send(Err(ReturnedJobs { error: error(), jobs }));
    }
}

#[cfg(test)]
#[path = "calls_test.rs"]
mod tests;
