//! Serves workers that use the HTTP API. They have no connection that shows whether they are alive, and their
//! requests and responses can be lost. Heartbeats therefore list each lease. If a worker never received a
//! job, its heartbeats omit that lease, and the job is released without using an attempt.
//!
//! A worker belongs to the access token that it registered with. When that token ends, the worker is removed
//! unless it soon presents another one.
//!
//! After a restart, the table does not know the leases. The port asks their queues about the
//! [unknown](Workers::unknown_leases) ones that a worker presents, and the table [adopts](Workers::adopt)
//! those that are valid.

use std::sync::Arc;

use super::leases::Lease;
use super::liveness::Renewal;
use super::sessions::Ending;
use super::worker::Worker;
use super::{
    Arrival, Details, Effect, Fetch, FetchId, FetchedJob, Host, Liveness, PendingReport, SessionId, Shared,
    Stage, Workers, labels,
};
use crate::access::{Caller, Principal};
use crate::id::{JobId, QueueName, WorkerId};
use crate::job::{JobState, clip};
use crate::limits;
use crate::queue::Kinds;
use crate::queue::driver::Op;
use crate::requests::{
    ApiError, Crash, ErrorCode, FetchJobs, HeldLease, HttpWorkerInfo, JobView, LeaseStatus, Leave, Renewed,
    ReportOutcomes, Timeouts, worker_to_text,
};
use crate::time::{Mono, Now};
use crate::wire::{LeaseRef, Token};

/// A fetch returns without jobs this long after its wait if its leases are still not durable, in
/// milliseconds. The libraries give up after 10 s, and jobs must not be sent to a client that has gone.
const FETCH_OVERRUN_MS: u64 = 7_000;
/// The most HTTP workers of one access token. A worker with a long lease keeps its entry for an hour, so
/// without this limit one client could use up all entries.
const WORKERS_PER_TOKEN_MAX: usize = limits::HTTP_WORKERS_MAX / 4 * 3;
/// The longest reason for a crash that is kept, in bytes.
const REASON_BYTES_MAX: usize = 1_024;
/// How long a worker is shown as blocked after it has said so, in milliseconds.
const BLOCKED_MS: u64 = 3_000;

/// The part of a worker's state that only HTTP workers use.
pub(super) struct HttpState {
    /// When the worker's last request arrived. Unlike a waiting fetch, it proves that the worker was alive.
    pub(super) last_request: Mono,
    /// Whether the worker is known to list its leases in heartbeats, so that it lacks a job that it omits.
    pub(super) lists_leases: bool,
    pub(super) timeouts: Timeouts,
    /// When the worker registered, as long as it may hold leases from before a restart that it has yet to
    /// list.
    pub(super) resumes_since: Option<Mono>,
    /// Whether such leases are known to exist.
    pub(super) has_recovered_leases: bool,
    /// Whether a fetch has brought the worker's details. After a restart, a heartbeat can come first.
    pub(super) is_described: bool,
    /// The free slots to show while the worker waits in a fetch.
    pub(super) free_slots: u32,
}

impl HttpState {
    pub(super) fn new(now: Mono) -> HttpState {
        HttpState {
            last_request: now,
            lists_leases: false,
            timeouts: Timeouts::Server,
            resumes_since: Some(now),
            has_recovered_leases: false,
            is_described: false,
            free_slots: 0,
        }
    }
}

impl<H: Host> Workers<H> {
    /// Starts the fetch of the HTTP worker `id`, and registers the worker if it is unknown. `queues` are the
    /// handles of the fetch's queues, in the same order.
    ///
    /// A refusal goes to `reply` too: `Invalid` for a bad label, `Denied` for another token's worker, and
    /// `Busy` at a limit.
    pub fn fetch_over_http(
        &mut self,
        now: Now,
        caller: &Arc<Caller>,
        id: WorkerId,
        (fetch, queues): (FetchJobs, Vec<H::Queue>),
        reply: H::Reply,
    ) -> Option<FetchId> {
        match self.accept_fetch(now, caller, id, fetch, queues) {
            Ok((session, request)) => {
                Some(self.fetch_within(now.mono, session, request, FETCH_OVERRUN_MS, reply))
            }
            Err(error) => {
                self.shared.emit(Effect::Fetched(reply, Err(error)));
                None
            }
        }
    }

    fn accept_fetch(
        &mut self,
        now: Now,
        caller: &Arc<Caller>,
        id: WorkerId,
        fetch: FetchJobs,
        queues: Vec<H::Queue>,
    ) -> Result<(SessionId, Fetch<H::Queue>), ApiError> {
        let FetchJobs { worker: mut info, strict, count, wait_ms, .. } = fetch;
        let (kinds, labels) = (Kinds::new(&info.kinds), labels::read(std::mem::take(&mut info.labels))?);
        let (worker, shared) = self.find_or_register(now, caller, id, Some(info))?;
        let session = worker.session(id, shared);
        if session.waiting_fetches().count() >= limits::FETCHES_WAITING_MAX {
            let max = limits::FETCHES_WAITING_MAX;
            let text =
                format!("this worker has reached its limit of {max} fetches at once; wait for one of them");
            return Err(ApiError::new(ErrorCode::Busy, text));
        }
        let session = SessionId { holder: id, number: session.number };
        let mut lease_ms = fetch.lease_ms.unwrap_or(shared.timing.lease_ms);
        // The running jobs keep the time that they were granted.
        if worker.lease_count() > 0 || worker.http.has_recovered_leases {
            lease_ms = lease_ms.max(worker.liveness.silence_ms);
        }
        let has_new_time = std::mem::replace(&mut worker.liveness.silence_ms, lease_ms) != lease_ms;
        (worker.http.timeouts, worker.http.free_slots) = (fetch.timeouts, count.max(fetch.free_slots));
        worker.record_request(now.mono);
        worker.renew_recovered_in(now.mono, &queues, shared);
        // Store the lease time ahead of the first leases, unless another such write is in flight.
        if has_new_time && lease_ms > limits::LEASE_MS_DEFAULT {
            self.store_long_leases();
        }
        let queues =
            queues.into_iter().zip(fetch.queues).map(|(queue, (_, weight))| (queue, weight)).collect();
        Ok((session, Fetch { queues, strict, count, kinds, labels, wait_ms }))
    }

    /// Returns those of a worker's presented leases that the table does not know, unless the worker belongs
    /// to another token.
    pub fn unknown_leases<'a>(
        &mut self,
        caller: &Arc<Caller>,
        worker: WorkerId,
        leases: impl Iterator<Item = (&'a QueueName, JobId, Token)>,
    ) -> Vec<HeldLease> {
        let Ok(known) = self.find(caller, worker) else { return Vec::new() };
        let mut session = known.and_then(|(known, _)| known.sessions.get_mut(&worker));
        leases
            .filter(|(queue, _, token)| {
                session.as_mut().is_none_or(|it| it.lease_mut(queue, *token).is_none())
            })
            .map(|(queue, id, token)| HeldLease {
                worker,
                lease: LeaseRef { queue: queue.clone(), id, token },
            })
            .collect()
    }

    /// Starts tracking a presented lease if `job`, as its queue shows it, has this lease. The worker is
    /// registered if it is unknown.
    ///
    /// # Errors
    /// Returns `Busy` if there are too many workers.
    pub fn adopt(
        &mut self,
        now: Now,
        (caller, timeouts): (&Arc<Caller>, Timeouts),
        held: &HeldLease,
        (queue, job): (&H::Queue, &JobView),
    ) -> Result<(), ApiError> {
        let (id, token) = (held.worker, held.lease.token);
        let run = job.attempts.last().filter(|run| run.token == Some(token) && run.worker == id);
        let Some(run) = run.filter(|_| job.state == JobState::Running) else { return Ok(()) };
        let (worker, shared) = match self.find_or_register(now, caller, id, None) {
            Err(error) if error.code == ErrorCode::Denied => return Ok(()),
            found => found?,
        };
        let mut lease = Lease::new(job.id);
        let timeout_ms = job.timeout_ms.filter(|_| timeouts == Timeouts::Server);
        lease.start(now.mono, timeout_ms, now.wall.since_ms(run.started_at), worker.liveness.silence_ms);
        lease.is_cancelled = job.cancel_requested;
        let session = worker.session(id, shared);
        session.check_at = session.check_at.min(lease.check_at());
        session.use_queue(queue).leases.entry(token).or_insert(lease);
        let link = session.fetches(SessionId { holder: id, number: session.number }, shared).link.clone();
        shared.tell(queue, vec![Op::Attach { link, id: job.id, token }]);
        Ok(())
    }

    /// Renews the leases that a worker lists, and returns their states. If the worker belongs to another
    /// token, all of them are reported as lost.
    pub fn heartbeat(
        &mut self,
        now: Mono,
        caller: &Arc<Caller>,
        id: WorkerId,
        leases: &[HeldLease],
    ) -> Renewed {
        let Ok(Some((worker, shared))) = self.find(caller, id) else {
            return Renewed {
                leases: vec![LeaseStatus::Lost; leases.len()],
                lease_ms: self.shared.timing.lease_ms,
            };
        };
        worker.record_request(now);
        let (lease_ms, session) = (worker.liveness.silence_ms, worker.session(id, shared));
        let renew = |HeldLease { lease, .. }: &HeldLease| {
            let known = session.lease_mut(&lease.queue, lease.token).filter(|known| known.id == lease.id);
            known.map_or(LeaseStatus::Lost, |known| known.renew(now, lease_ms))
        };
        let leases: Vec<_> = leases.iter().map(renew).collect();
        worker.http.lists_leases |= leases.iter().any(|status| *status != LeaseStatus::Lost);
        Renewed { leases, lease_ms }
    }

    /// Like [`begin_report`](Workers::begin_report), for an HTTP worker. The report also renews the leases,
    /// so that the worker has time to send it again if the queue refuses it.
    pub fn begin_http_report(
        &mut self,
        now: Mono,
        caller: &Arc<Caller>,
        report: ReportOutcomes,
    ) -> PendingReport<H::Queue> {
        let ReportOutcomes { worker: id, queue, outcomes, .. } = report;
        let Ok(Some((worker, shared))) = self.find(caller, id) else {
            return PendingReport::stale(id, queue, outcomes.len());
        };
        worker.record_request(now);
        let (lease_ms, session) = (worker.liveness.silence_ms, worker.session(id, shared));
        for (job, token, _) in &outcomes {
            if let Some(lease) = session.lease_mut(&queue, *token).filter(|lease| lease.id == *job) {
                lease.renew(now, lease_ms);
            }
        }
        self.begin_report(now, id, queue, outcomes)
    }

    /// Removes a worker that signs off, or whose supervisor reports its crash.
    ///
    /// # Errors
    /// Returns `NotFound` if the caller has no such worker.
    pub fn leave(&mut self, now: Mono, caller: &Arc<Caller>, leave: Leave) -> Result<(), ApiError> {
        // After a restart, this may be the first request of a worker with a long lease.
        let known = self.all.get_mut(&leave.worker).filter(|worker| worker.admits(caller, &self.shared.host));
        if let Some(expected) = known.filter(|worker| worker.http.has_recovered_leases) {
            expected.session(leave.worker, &mut self.shared).caller.get_or_insert_with(|| Arc::clone(caller));
        }
        let (worker, shared) =
            self.find(caller, leave.worker).ok().flatten().ok_or_else(|| unknown(leave.worker))?;
        // A release uses no attempt, so a job that always hangs would be retried for ever.
        worker.end_listed_leases(now, |_, lease| lease.has_timed_out(now), shared);
        match leave.crash {
            Some(Crash { reason, mut started }) => {
                started.iter_mut().for_each(|started| started.sort_unstable());
                let why = clip(reason, REASON_BYTES_MAX);
                self.remove(leave.worker, &Ending::Loss { why: &why, started: started.as_deref() });
            }
            None => self.remove(leave.worker, &Ending::SignOff),
        }
        Ok(())
    }

    /// Records that an HTTP worker is stopping, so that its loss does not count as a crash.
    ///
    /// # Errors
    /// Returns `NotFound` if the caller has no such worker.
    pub fn announce_stop(&mut self, caller: &Arc<Caller>, id: WorkerId) -> Result<(), ApiError> {
        let (worker, shared) = self.find(caller, id).ok().flatten().ok_or_else(|| unknown(id))?;
        worker.stage = Stage::Quiet;
        worker.session(id, shared).announce_stop(id, shared);
        Ok(())
    }

    /// Shows an HTTP or native worker as blocked for a while, because its event loop does not advance.
    ///
    /// # Errors
    /// Returns `NotFound` if the caller has no such worker.
    pub fn announce_block(&mut self, now: Mono, caller: &Caller, id: WorkerId) -> Result<(), ApiError> {
        let worker = self
            .all
            .get_mut(&id)
            .filter(|worker| worker.is_listed(None) && worker.admits(caller, &self.shared.host));
        let worker = worker.ok_or_else(|| unknown(id))?;
        worker.blocked_until = now.plus_ms(BLOCKED_MS);
        // The worker has stopped fetching, but must stay in the list.
        if worker.liveness.renewal == Renewal::WhileListed {
            worker.record_request(now);
        }
        Ok(())
    }

    /// Returns an HTTP worker if it is registered. One whose token has ended passes to `caller`.
    fn find(&mut self, caller: &Arc<Caller>, id: WorkerId) -> Result<Option<Found<'_, H>>, ApiError> {
        let Some(worker) =
            self.all.get_mut(&id).filter(|worker| worker.liveness.renewal == Renewal::WhileListed)
        else {
            return Ok(None);
        };
        let session = worker.session(id, &mut self.shared);
        let Some(owner) = &session.caller else { return Ok(None) };
        if owner.principal != caller.principal && session.may_pass_to(caller, &self.shared.host) {
            session.caller = Some(Arc::clone(caller));
        } else if !caller.speaks_for(owner) {
            return Err(ApiError::foreign_worker());
        }
        Ok(Some((worker, &mut self.shared)))
    }

    fn find_or_register(
        &mut self,
        now: Now,
        caller: &Arc<Caller>,
        id: WorkerId,
        mut info: Option<HttpWorkerInfo>,
    ) -> Result<Found<'_, H>, ApiError> {
        let is_described = info.is_some();
        if self.find(caller, id)?.is_none() {
            self.check_capacity(&caller.principal)?;
            let timing = self.shared.timing;
            let lease_ms = self.all.get(&id).map_or(timing.lease_ms, |expected| expected.liveness.silence_ms);
            let (details, liveness) =
                (details(id, info.take().unwrap_or_default()), Liveness::http(timing, lease_ms));
            self.open(
                now,
                Arrival { holder: id, details, liveness, caller: Arc::clone(caller), connection: None },
            )?;
        }
        let (worker, shared) = self.find(caller, id)?.ok_or_else(|| unknown(id))?;
        if is_described && !std::mem::replace(&mut worker.http.is_described, true) {
            if let Some(info) = info {
                worker.describe(details(id, info), shared);
            }
            // All of the project's own clients send heartbeats. Others show it with their first one.
            worker.http.lists_leases |= worker.details.client.starts_with("windlass");
        }
        Ok((worker, shared))
    }

    fn check_capacity(&self, principal: &Principal) -> Result<(), ApiError> {
        if self.all.len() < WORKERS_PER_TOKEN_MAX {
            return Ok(());
        }
        let http = self.all.values().filter(|worker| worker.liveness.renewal == Renewal::WhileListed);
        let owners = http.filter_map(|worker| worker.sessions.get(&worker.id)?.caller.as_ref());
        let (count, own) = owners.fold((0, 0), |(count, own), owner| {
            (count + 1, own + usize::from(owner.principal == *principal))
        });
        let Some((holder, max)) = reached_limit(principal, count, own) else { return Ok(()) };
        let text = format!("{holder} has reached its limit of {max} HTTP workers; try again later");
        Err(ApiError::new(ErrorCode::Busy, text))
    }
}

/// A worker, and the state that changing it needs.
type Found<'a, H> = (&'a mut Worker<H>, &'a mut Shared<H>);

impl<H: Host> Worker<H> {
    fn record_request(&mut self, now: Mono) {
        (self.signs.last_seen, self.http.last_request) = (now, now);
    }

    /// Starts the deadlines of leases that heartbeats must list, when their jobs are sent.
    pub(super) fn start_leases(&mut self, now: Mono, holder: WorkerId, jobs: &[FetchedJob<H::Queue>]) {
        let Some(session) =
            self.sessions.get_mut(&holder).filter(|_| self.liveness.renewal == Renewal::WhileListed)
        else {
            return;
        };
        self.signs.last_seen = now;
        for FetchedJob { job, held, .. } in jobs {
            if let Some(lease) = session.lease_mut(&held.lease.queue, held.lease.token) {
                lease.await_listing(now, job, self.http.timeouts, self.liveness.silence_ms);
                session.check_at = lease.check_at().min(session.check_at);
            }
        }
    }

    /// Whether the worker was still alive well after a delivery, and has never listed it.
    pub(super) fn has_missed(&self, lease: &Lease) -> bool {
        self.http.lists_leases && lease.was_missed(self.liveness.silence_ms, self.http.last_request)
    }

    /// Returns the time at which a fetch must stop waiting. If the worker may have missed a delivery, its
    /// next request must show in time that it is alive.
    pub(super) fn latest_end_of_wait(&self) -> Mono {
        let may_have_missed =
            self.http.lists_leases && (self.http.resumes_since.is_some() || self.lease_count() > 0);
        self.http.last_request.plus_ms(if may_have_missed { self.liveness.silence_ms / 2 } else { u64::MAX })
    }
}

fn unknown(id: WorkerId) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no HTTP worker {}", worker_to_text(id)))
}

/// Returns the limit that another worker would exceed, and what it applies to. There are `count` workers, of
/// which `own` use the same token.
fn reached_limit(whose: &Principal, count: usize, own: usize) -> Option<(&'static str, usize)> {
    // Clients without a named token all share one principal, so only the total limit applies.
    if matches!(whose, Principal::Token(_)) && own >= WORKERS_PER_TOKEN_MAX {
        return Some(("this token", WORKERS_PER_TOKEN_MAX));
    }
    (count >= limits::HTTP_WORKERS_MAX).then_some(("the namespace", limits::HTTP_WORKERS_MAX))
}

fn details(id: WorkerId, info: HttpWorkerInfo) -> Details {
    let HttpWorkerInfo { name, host, pid, client, kinds, .. } = info;
    let name = if name.is_empty() { format!("http-{id}") } else { name };
    let client = if client.is_empty() { "http".to_owned() } else { client };
    Details { name, host, pid, client, kinds, ..Details::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::AccessTokenId;

    #[test]
    fn one_access_token_cannot_use_all_http_worker_slots() {
        let (token, most) = (Principal::Token(AccessTokenId(1)), limits::HTTP_WORKERS_MAX);
        let share = WORKERS_PER_TOKEN_MAX;
        assert_eq!(reached_limit(&token, share - 1, share - 1), None);
        assert_eq!(reached_limit(&token, share, share), Some(("this token", share)));
        assert_eq!(reached_limit(&token, share, 0), None);
        assert_eq!(reached_limit(&Principal::Anyone, most - 1, most - 1), None);
        assert_eq!(reached_limit(&Principal::Anyone, most, 0), Some(("the namespace", most)));
    }
}
