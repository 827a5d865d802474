//! Enqueues jobs, and injects the faults of workers and of the server.

use std::collections::BTreeSet;

use windlass_core::id::JobId;
use windlass_core::job::{JobSpec, Payload};
use windlass_core::queue::{Command, NewJobs};
use windlass_core::workers::Limits;

use super::clients::{Body, Process, Protocol};
use super::ports::Then;
use super::{Checked, Event, Phase, QUEUES, TIMING, World};

/// The faults of the server that last for a while, each with the time at which it ends.
#[derive(Debug, Default)]
pub(super) struct Active {
    /// No request reaches the server.
    pub(super) outage_until: u64,
    /// The server holds all leases, because an outage is recent.
    pub(super) held_until: u64,
    pub(super) full_mailboxes_until: u64,
    pub(super) short_of_memory_until: u64,
    /// No commit completes.
    pub(super) disk_stalled_until: u64,
    pub(super) revoked: BTreeSet<u64>,
}

impl World {
    pub(super) fn disturb(&mut self) -> Checked {
        let has_jobs = self.server.is_up() && self.rng.chance(self.setup.enqueues);
        if has_jobs {
            self.enqueue();
        }
        if self.rng.chance(self.setup.faults / 3) && self.server.is_up() {
            self.disturb_server();
        }
        // Most races need a job that is on its way.
        if self.rng.chance(self.setup.faults * if has_jobs { 2 } else { 1 }) {
            self.disturb_process()?;
        }
        Ok(())
    }

    fn enqueue(&mut self) {
        let mut jobs = Vec::new();
        for _ in 0..self.rng.between(1, 3) {
            let mut job = JobSpec::new("k", Payload::json("1"));
            job.id = Some(JobId(u128::from(self.next_number()).to_le_bytes()));
            job.options_mut().max_attempts = Some(self.rng.pick(&[1, 3, 3]));
            jobs.push(job);
        }
        let (q, new) = (self.rng.below(QUEUES as u64) as usize, NewJobs { jobs, ..NewJobs::default() });
        self.ask(q, Then::Enqueue, |reply| Command::Enqueue { reply, new });
    }

    fn disturb_server(&mut self) {
        let (at, active) = (self.at, &mut self.faults);
        match self.rng.below(12) {
            0..2 => self.crash_server(),
            2 if active.held_until <= at => {
                let ms = self.rng.between(5_000, 12_000);
                (active.outage_until, active.held_until) = (at + ms, at + ms + TIMING.lease_ms + 3 * ms);
                self.ledger.note("outage");
            }
            3..5 => active.full_mailboxes_until = at + self.rng.below(500),
            5 => active.short_of_memory_until = at + self.rng.below(1_000),
            6 => {
                active.disk_stalled_until = at + 9_000;
                self.processes.iter_mut().for_each(|process| process.history.doubt(at + 9_000));
            }
            _ if active.disk_stalled_until < at => active.disk_stalled_until = at + self.rng.below(1_000),
            _ => {}
        }
        self.trace(format_args!("{:?}", self.faults));
    }

    fn disturb_process(&mut self) -> Checked {
        let running: Vec<_> =
            (0..self.processes.len()).filter(|p| self.processes[*p].exited_at.is_none()).collect();
        if running.is_empty() {
            return Ok(());
        }
        let (p, at) = (self.rng.pick(&running), self.at);
        let is_noticed = self.rng.chance(600);
        let process = &mut self.processes[p];
        match self.rng.below(9) {
            0 => {
                let ms = self.rng.pick(&[1_000, 6_000, 12_000, 70_000]);
                process.stalled_until = process.stalled_until.max(at + ms);
                process.history.trouble(process.stalled_until);
                self.trace(format_args!("process {p} stalls for {ms} ms"));
            }
            1 => self.exit(p, Some(Body::SignOff), is_noticed),
            2 => self.exit(p, None, is_noticed),
            3 | 4 if process.protocol.is_http() => {
                let started = self.rng.chance(800).then(|| process.runs.values().map(|run| run.id).collect());
                self.exit(p, Some(Body::Crashed(started)), is_noticed);
            }
            3 | 4 if process.protocol == Protocol::Native => {
                process.history.gossip_blocked_until = at + self.rng.below(8_000);
                self.trace(format_args!("the gossip of process {p} is blocked"));
            }
            5 => self.revoke_token(p),
            6 if self.server.is_up() => self.limit(p)?,
            _ => {
                self.trace(format_args!("process {p} disconnects, noticed: {is_noticed}"));
                self.disconnect(p, is_noticed);
            }
        }
        Ok(())
    }

    fn revoke_token(&mut self, p: usize) {
        let Process { token, protocol, .. } = self.processes[p];
        if !self.faults.revoked.insert(token) {
            return;
        }
        let ms = self.rng.pick(&[300, 12_000]);
        self.trace(format_args!("process {p} has no token for {ms} ms"));
        // These workers return within half a lease of their last heartbeat if they get a token at once.
        let returns = ms < 1_000
            && [Protocol::Native, Protocol::Http { lists_leases: true, lease_ms: TIMING.lease_ms }]
                .contains(&protocol);
        let history = &mut self.processes[p].history;
        if !returns || history.is_in_doubt(self.at) {
            history.trouble(self.at + ms);
        }
        history.doubt(self.at + ms);
        history.has_lost_token = true;
        self.later(ms, Event::NewToken(p));
        self.end_access(p, token);
    }

    pub(super) fn end_faults(&mut self) {
        self.phase = Phase::Calm;
        self.apply_limits(Limits::default());
        self.processes.iter_mut().for_each(|process| process.history.limit = None);
    }

    pub(super) fn stop_all_processes(&mut self) {
        self.phase = Phase::Deserted(self.at);
        for p in 0..self.processes.len() {
            if self.processes[p].exited_at.is_none() {
                let last_request = self.rng.chance(500).then_some(Body::SignOff);
                self.exit(p, last_request, true);
            }
        }
    }
}
