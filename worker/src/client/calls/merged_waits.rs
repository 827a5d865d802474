//! Sends many waits for jobs as one request, because thousands of single ones would overload their queue.

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::limits;
use windlass_protocol::requests::{ApiError, ErrorCode, Request, Response, ops};

use super::{Calls, PendingCall, encode_call};

/// Waits are merged once this many are in flight. A single wait is answered sooner than a merged one, and
/// stays registered when other jobs end.
pub(super) const SINGLE_WAITS_MAX: usize = 1_024;
/// Once this many merged requests are in flight, further waits are collected for [`COLLECT_TIME`]. Waits that
/// begin one after the other would otherwise each get a request.
pub(super) const PROMPT_MERGES_MAX: usize = 32;
const COLLECT_TIME: Duration = Duration::from_millis(100);

impl PendingCall {
    /// Returns the job and the timeout in milliseconds, if this is a valid wait for a job.
    pub(super) fn awaited_job(&self) -> Option<((JobId, Option<QueueName>), u64)> {
        let PendingCall::Call { body, .. } = self else { return None };
        let Request::WaitJob(wait) = &**body else { return None };
        (wait.timeout_ms <= limits::WAIT_MS_MAX).then(|| ((wait.id, wait.queue.clone()), wait.timeout_ms))
    }
}

impl Calls {
    /// Encodes the waits with these numbers. Those whose timeouts end in the same second share requests.
    pub(super) fn write_merged(&mut self, out: &mut BytesMut, numbers: &[u64]) {
        if numbers.is_empty() {
            return;
        }
        let now = Instant::now();
        if let Some(at) = self.next_merge.filter(|at| now < *at && self.merged.len() >= PROMPT_MERGES_MAX) {
            return self.delayed.extend(numbers.iter().map(|number| (at, *number)));
        }
        self.next_merge = Some(now + COLLECT_TIME);
        let wait_of = |number: &u64| Some((*number, self.waiting.get(number)?.awaited_job()?));
        let mut waits: Vec<_> = numbers.iter().filter_map(wait_of).collect();
        let seconds = |(_, (_, timeout_ms)): &(_, (_, u64))| timeout_ms.div_ceil(1_000);
        waits.sort_by_key(seconds);
        let alike = waits.chunk_by(|a, b| seconds(a) == seconds(b));
        for part in alike.flat_map(|alike| alike.chunks(limits::WAIT_JOBS_MAX)) {
            let (members, (jobs, timeouts)): (_, (_, Vec<_>)) = part.iter().cloned().unzip();
            let timeout_ms = timeouts.into_iter().max().unwrap_or(0);
            self.last += 1;
            encode_call(out, self.last, Request::from(ops::WaitJobs { jobs, timeout_ms }));
            self.waits_in_flight.insert(self.last);
            self.merged.insert(self.last, members);
        }
    }

    /// Finishes the waits whose jobs have ended, and sends the others again.
    pub(super) fn answer_merged(&mut self, members: &[u64], result: Result<Response, ApiError>) {
        let error = match result {
            Ok(Response::EndedJobs(ended)) if !ended.is_empty() => {
                for (index, outcome) in ended {
                    if let Some(number) = members.get(index as usize) {
                        self.finish(*number, outcome.map(Response::Job));
                    }
                }
                return self.unsent.extend(members.iter().filter(|number| self.waiting.contains_key(number)));
            }
            Ok(_) => ApiError::new(ErrorCode::Timeout, "the job has not ended in time; wait again"),
            Err(error) => error,
        };
        for number in members {
            self.finish(*number, Err(error.clone()));
        }
    }
}
