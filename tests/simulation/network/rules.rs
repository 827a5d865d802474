//! Checks the invariants against the recorded frames and handler events. Each rule is a function of the whole
//! event log.

use std::collections::{BTreeMap, BTreeSet};

use windlass_core::id::{JobId, WorkerId};
use windlass_core::job::JobState;
use windlass_core::schedule::{HEADER_NOMINAL, HEADER_SCHEDULE};
use windlass_core::wire::{ClientFrame, LeaseRef, Outcome, ReportResult, ServerFrame, Token};

use super::event_log::{Conn, Entry, Event};
use super::hosts::{GRACE_MS, LEASE_MS, WALL};
use super::work::Work;

/// The tolerance for timing checks. A frame is logged when it is read, slightly before the server processes
/// it.
const SLACK_MS: u64 = 20;
/// How long a handler may keep running after its lease was lost: the client's grace period of one second,
/// plus a margin.
const LOST_GRACE_MS: u64 = 1_200;
/// The number of worker crashes after which a job is dead.
const CRASHES_MAX: u32 = windlass_core::limits::CRASHES_MAX;

/// Checks all rules and returns a message for each violation.
pub(crate) fn check(work: &Work, entries: &[Entry]) -> Vec<String> {
    let mut broken = nothing_confirmed_is_lost(work, entries);
    broken.extend(Leases::default().follow(entries));
    broken.extend(tokens_grow_and_run_once(entries));
    broken.extend(lost_leases_end_handlers(entries));
    broken.extend(nothing_is_early(work, entries));
    broken.extend(schedules_fire_once(entries));
    broken
}

/// The outcome of one job, as observed by its producer and its handlers.
#[derive(Default)]
struct JobOutcome {
    confirmed: bool,
    refused: bool,
    unknown: bool,
    end: Option<(JobState, u32)>,
    returned: bool,
    deliveries: u32,
}

/// Checks that every job is either confirmed or refused with an error code. A confirmed job must run to
/// completion and succeed, unless it died because too many of its workers crashed.
fn nothing_confirmed_is_lost(work: &Work, entries: &[Entry]) -> Vec<String> {
    let mut outcomes: BTreeMap<JobId, JobOutcome> =
        work.tasks.keys().map(|job| (*job, JobOutcome::default())).collect();
    let mut broken = Vec::new();
    for (at, event) in entries {
        match event {
            Event::Confirmed { job } => outcomes.entry(*job).or_default().confirmed = true,
            Event::NotTaken { job, code } => {
                outcomes.entry(*job).or_default().refused = true;
                if code.is_none() {
                    broken.push(format!("{at} ms: the enqueue of job {job} failed without an error code"));
                }
            }
            Event::Unknown { job } => outcomes.entry(*job).or_default().unknown = true,
            Event::Outcome { job, state, crashes } => {
                outcomes.entry(*job).or_default().end = Some((*state, *crashes));
            }
            Event::Ended { job, returned: true, .. } => outcomes.entry(*job).or_default().returned = true,
            Event::Sent { frame: ServerFrame::Deliver(jobs), .. } => {
                jobs.iter().for_each(|job| outcomes.entry(job.id).or_default().deliveries += 1);
            }
            _ => {}
        }
    }
    for (job, outcome) in outcomes.iter().filter(|(job, _)| work.tasks.contains_key(job)) {
        let crashed_too_often = |crashes: u32| crashes >= CRASHES_MAX && outcome.deliveries >= CRASHES_MAX;
        let wrong = match outcome.end {
            _ if !outcome.confirmed && !outcome.refused => "got no answer".to_owned(),
            _ if !outcome.confirmed => continue,
            _ if outcome.unknown => "was confirmed and is lost".to_owned(),
            None => "was confirmed and did not end".to_owned(),
            Some((JobState::Succeeded, _)) if !outcome.returned => {
                "succeeded although no handler ran to completion".to_owned()
            }
            Some((JobState::Succeeded, _)) => continue,
            Some((JobState::Dead, crashes)) if crashed_too_often(crashes) => continue,
            Some((state, _)) => format!("was confirmed and ended as {state}"),
        };
        broken.push(format!("job {job} {wrong}"));
    }
    broken
}

/// The state that a lease must have on the server, derived from the frames that the server sent and received.
#[derive(Debug, Clone)]
struct Lease {
    worker: WorkerId,
    token: Token,
    delivered_at: u64,
    /// Whether the server received a report for the lease, and may therefore have accepted it.
    reported: bool,
    recorded: bool,
    /// Whether the server or the worker has declared that the lease ended.
    over: bool,
    /// Whether the server may have dropped the lease, either because it expired or because a crash lost its
    /// record.
    uncertain: bool,
}

/// The state of a session, derived from its frames.
struct Session {
    worker: WorkerId,
    /// Whether the worker has sent the list of leases that it holds. Until it does, its heartbeats do not
    /// renew any lease.
    resumed: bool,
    received_at: u64,
    reports: BTreeMap<u64, Vec<(Outcome, bool)>>,
}

/// Tracks leases through the event log. A job has at most one live lease, and the server may accept a report
/// only for that lease.
#[derive(Default)]
struct Leases {
    /// The latest lease of each job.
    last: BTreeMap<JobId, Lease>,
    sessions: BTreeMap<Conn, Session>,
    /// For each worker that disconnected since the server started, the earliest time at which its leases may
    /// expire.
    away: BTreeMap<WorkerId, u64>,
    up_at: u64,
    broken: Vec<String>,
}

impl Leases {
    fn follow(mut self, entries: &[Entry]) -> Vec<String> {
        for (at, event) in entries {
            match event {
                Event::Up { .. } => self.up_at = *at,
                Event::Down { durable_through } => self.down(*at, *durable_through),
                Event::Received { conn, frame } => self.received(*at, *conn, frame),
                Event::Sent { conn, frame } => self.sent(*at, *conn, frame),
                Event::Closed { conn } => self.closed(*at, *conn),
                _ => {}
            }
        }
        self.broken
    }

    fn down(&mut self, at: u64, durable_through: u64) {
        let workers: BTreeSet<_> = self.last.values().map(|lease| lease.worker).collect();
        workers.into_iter().for_each(|worker| self.mark_if_expired(at, worker));
        self.last.values_mut().for_each(|lease| lease.uncertain |= lease.delivered_at >= durable_through);
        self.sessions.clear();
        self.away.clear();
    }

    /// Marks a worker's leases as uncertain if they may have expired by `at`. Call this before any update
    /// that moves the worker's deadline.
    fn mark_if_expired(&mut self, at: u64, worker: WorkerId) {
        if self.why_held(at, worker).is_none() {
            let theirs = self.last.values_mut().filter(|lease| lease.worker == worker);
            theirs.for_each(|lease| lease.uncertain = true);
        }
    }

    fn closed(&mut self, at: u64, conn: Conn) {
        let Some(worker) = self.sessions.get(&conn).map(|session| session.worker) else { return };
        self.mark_if_expired(at, worker);
        if let Some(session) = self.sessions.remove(&conn) {
            self.away.insert(session.worker, at + GRACE_MS);
        }
    }

    fn received(&mut self, at: u64, conn: Conn, frame: &ClientFrame) {
        if let ClientFrame::Hello(hello) = frame
            && let Some(worker) = &hello.worker
        {
            self.mark_if_expired(at, worker.id);
            let session =
                Session { worker: worker.id, resumed: false, received_at: at, reports: BTreeMap::new() };
            self.sessions.insert(conn, session);
        }
        let Some(worker) = self.sessions.get(&conn).map(|session| session.worker) else { return };
        self.mark_if_expired(at, worker);
        let Some(session) = self.sessions.get_mut(&conn) else { return };
        session.received_at = at;
        match frame {
            ClientFrame::Resume(leases) => {
                session.resumed = true;
                self.presented(worker, leases);
            }
            ClientFrame::Subscribe(_) if !session.resumed => {
                session.resumed = true;
                self.presented(worker, &[]);
            }
            ClientFrame::Goodbye => self.presented(worker, &[]),
            ClientFrame::Report(report) => {
                let classify = |outcome: &Outcome| {
                    let lease = self.last.get_mut(&outcome.id).filter(|lease| lease.token == outcome.token);
                    let is_current = lease.as_ref().is_some_and(|lease| !lease.over && !lease.recorded);
                    lease.into_iter().for_each(|lease| lease.reported = true);
                    (outcome.clone(), is_current)
                };
                session.reports.insert(report.request, report.outcomes.iter().map(classify).collect());
            }
            _ => {}
        }
    }

    /// Ends the worker's leases that are not listed in `leases`.
    fn presented(&mut self, worker: WorkerId, leases: &[LeaseRef]) {
        let named = |id: &JobId, token| leases.iter().any(|lease| lease.id == *id && lease.token == token);
        for (id, lease) in self.last.iter_mut().filter(|(_, lease)| lease.worker == worker) {
            lease.over |= !named(id, lease.token);
        }
    }

    fn sent(&mut self, at: u64, conn: Conn, frame: &ServerFrame) {
        match frame {
            ServerFrame::Deliver(jobs) => {
                let Some(worker) = self.sessions.get(&conn).map(|session| session.worker) else {
                    return self
                        .broken
                        .push(format!("{at} ms: jobs were delivered to a client that is not a worker"));
                };
                jobs.iter().for_each(|job| self.delivered(at, worker, job.id, job.token));
            }
            ServerFrame::LeaseLost(lease) => self.over(lease),
            ServerFrame::Resumed { lost, .. } => lost.iter().for_each(|lease| self.over(lease)),
            ServerFrame::Reported { request, results } => {
                let Some(session) = self.sessions.get_mut(&conn) else { return };
                let outcomes = session.reports.remove(request).unwrap_or_default();
                if outcomes.len() != results.len() {
                    self.broken.push(format!(
                        "{at} ms: a report of {} outcomes got {} results",
                        outcomes.len(),
                        results.len()
                    ));
                }
                for ((outcome, is_current), result) in outcomes.into_iter().zip(results) {
                    self.reported(at, &outcome, is_current, *result);
                }
            }
            _ => {}
        }
    }

    fn over(&mut self, lost: &LeaseRef) {
        if let Some(lease) = self.last.get_mut(&lost.id).filter(|lease| lease.token == lost.token) {
            lease.over = true;
        }
    }

    fn reported(&mut self, at: u64, outcome: &Outcome, is_current: bool, result: ReportResult) {
        let Outcome { id, token, .. } = outcome;
        if result != ReportResult::Recorded {
            return;
        }
        if !is_current {
            self.broken
                .push(format!("{at} ms: a report of job {id} with the stale token {token:?} was recorded"));
        }
        if let Some(lease) = self.last.get_mut(id).filter(|lease| lease.token == *token) {
            lease.recorded = true;
        }
    }

    fn delivered(&mut self, at: u64, worker: WorkerId, id: JobId, token: Token) {
        let lease = Lease {
            worker,
            token,
            delivered_at: at,
            reported: false,
            recorded: false,
            over: false,
            uncertain: false,
        };
        let Some(before) = self.last.insert(id, lease) else { return };
        if before.token >= token {
            self.broken.push(format!("{at} ms: job {id} got {token:?} after {:?}", before.token));
        }
        if let Some(live) = self.why_live(at, &before) {
            let text = format!(
                "{at} ms: job {id} was leased to {worker} although {} holds it: {live}",
                before.worker
            );
            self.broken.push(text);
        }
    }

    /// Returns the reason why a lease must still be live, or `None` if it may have ended.
    fn why_live(&self, at: u64, lease: &Lease) -> Option<String> {
        let open = !(lease.over || lease.reported || lease.uncertain);
        open.then(|| self.why_held(at, lease.worker)).flatten()
    }

    /// Returns the reason why a worker's leases cannot have expired, or `None` if they may have.
    fn why_held(&self, at: u64, worker: WorkerId) -> Option<String> {
        let sessions = self.sessions.values().filter(|session| session.worker == worker && session.resumed);
        // A worker may also have an old session that the server has not closed yet, so use the most recently
        // active one.
        if let Some(session) = sessions.max_by_key(|session| session.received_at) {
            let silent_ms = at.saturating_sub(session.received_at);
            return (silent_ms + SLACK_MS < LEASE_MS)
                .then(|| format!("its last message arrived {silent_ms} ms ago"));
        }
        let ends_at = self.away.get(&worker).copied().unwrap_or(self.up_at + LEASE_MS);
        (at + SLACK_MS < ends_at).then(|| format!("it has another {} ms to reconnect", ends_at - at))
    }
}

/// Checks that no two handlers start with the same job and lease token.
fn tokens_grow_and_run_once(entries: &[Entry]) -> Vec<String> {
    let mut begun = BTreeSet::new();
    let mut broken = Vec::new();
    for (at, event) in entries {
        if let Event::Began { host, job, token, .. } = event
            && !begun.insert((*job, *token))
        {
            broken.push(format!("{at} ms: {host} runs job {job} with {token:?}, which has run already"));
        }
    }
    broken
}

/// Checks that a handler stops soon after its worker is notified that the lease is lost.
fn lost_leases_end_handlers(entries: &[Entry]) -> Vec<String> {
    let mut running = BTreeMap::new();
    let mut learned = Vec::new();
    let mut broken = Vec::new();
    for (at, event) in entries {
        match event {
            Event::Began { host, job, token, .. } => _ = running.insert((*host, *job, *token), None),
            Event::Learned { host, job, token } => learned.push((*at, (*host, *job, *token))),
            Event::Ended { host, job, token, .. } => {
                running.insert((*host, *job, *token), Some(*at));
            }
            _ => {}
        }
    }
    let last = entries.last().map_or(0, |(at, _)| *at);
    for (at, run) in learned {
        let Some(ended) = running.get(&run) else { continue };
        let ended = ended.unwrap_or(last);
        if ended > at + LOST_GRACE_MS {
            let (host, job, token) = run;
            broken
                .push(format!("{host} ran job {job} with {token:?} for {} ms after it was lost", ended - at));
        }
    }
    broken
}

/// Checks that no job is delivered before it is due.
fn nothing_is_early(work: &Work, entries: &[Entry]) -> Vec<String> {
    let mut broken = Vec::new();
    for (at, event) in entries {
        let Event::Sent { frame: ServerFrame::Deliver(jobs), .. } = event else { continue };
        for job in jobs {
            let delay = u64::try_from(work.task(&job.id).delay.as_millis()).unwrap_or(u64::MAX);
            let due = job.enqueued_at.0.saturating_add(delay);
            if WALL + at < due {
                broken.push(format!("{at} ms: job {} was delivered {} ms early", job.id, due - WALL - at));
            }
        }
    }
    broken
}

/// Checks that a schedule creates at most one job for each scheduled time.
fn schedules_fire_once(entries: &[Entry]) -> Vec<String> {
    let mut fired: BTreeMap<(String, String), JobId> = BTreeMap::new();
    let mut broken = Vec::new();
    for (at, event) in entries {
        let Event::Sent { frame: ServerFrame::Deliver(jobs), .. } = event else { continue };
        for job in jobs {
            let header =
                |name| job.headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone());
            let (Some(schedule), Some(nominal)) = (header(HEADER_SCHEDULE), header(HEADER_NOMINAL)) else {
                continue;
            };
            let known = *fired.entry((schedule, nominal.clone())).or_insert(job.id);
            if known != job.id {
                broken.push(format!("{at} ms: the firing at {nominal} has two jobs, {known} and {}", job.id));
            }
        }
    }
    broken
}
