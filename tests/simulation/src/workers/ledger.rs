//! Records how far each delivery really got, and how its queue ended the lease.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use windlass_core::id::{JobId, WorkerId};
use windlass_core::job::{AttemptOutcome, Job};
use windlass_core::queue::driver::Shell;
use windlass_core::queue::{Command, Effects, Queue, QueueOutput, Refusal, Ticket};
use windlass_core::time::Now;
use windlass_core::wire::{Token, Verdict};

use super::Situations;
use super::clients::HANDLER_ERROR;
use super::host::{LeaseKey, Link};
use super::ports::{Lookup, Then};

/// The way in which a lease has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// A worker has reported the outcome of its handler.
    Reported,
    /// The job has returned to its queue at no cost.
    Released,
    /// The server has recorded a failed attempt.
    Failed,
    /// The server has recorded that the worker was lost with the job.
    Lost,
}

/// A decision of a queue.
#[derive(Debug)]
pub(super) enum Decision {
    Leased {
        holder: WorkerId,
        token: Token,
        releases_in_a_row: usize,
    },
    Ended(Token, End),
    /// The job has succeeded or is dead, once this ticket is durable.
    Finished(JobId, Ticket),
}

/// Derives the decisions of a queue from its commands and their effects.
#[derive(Debug, Default)]
pub(super) struct Observer {
    pub(super) decisions: Vec<Decision>,
    pub(super) leases: BTreeMap<Token, JobId>,
    reported: Vec<(JobId, Token, Verdict)>,
}

impl Shell for Observer {
    type Then = Then;
    type Link = Link;
    type Look = Box<Lookup>;
    type Exclusive = Infallible;

    fn deciding(&mut self, _: Now, command: &Command) {
        if let Command::Report { outcomes, .. } = command {
            self.reported.clone_from(outcomes);
        }
    }

    fn decided(&mut self, queue: &Queue, result: Result<&Effects, &Refusal>) {
        let (reported, ticket) = (std::mem::take(&mut self.reported), queue.tickets().0);
        let Ok(Effects { outs, .. }) = result else { return };
        let ended = self.leases.iter().filter(|(token, id)| !queue.is_leased(id, **token));
        for (token, id) in ended.map(|(token, id)| (*token, *id)).collect::<Vec<_>>() {
            self.leases.remove(&token);
            let is_lost =
                |out: &QueueOutput| matches!(out, QueueOutput::LeaseEnded { token: it, .. } if *it == token);
            let end = match reported.iter().find(|(_, it, _)| *it == token).map(|(.., verdict)| verdict) {
                Some(Verdict::Done(_)) => {
                    self.decisions.push(Decision::Finished(id, ticket));
                    End::Reported
                }
                Some(Verdict::Retry { error, .. }) if error == HANDLER_ERROR => End::Reported,
                Some(Verdict::Retry { .. } | Verdict::Dead { .. }) => End::Failed,
                _ if outs.iter().any(|(_, out)| is_lost(out)) => End::Lost,
                _ => End::Released,
            };
            self.decisions.push(Decision::Ended(token, end));
        }
        for (_, out) in outs {
            match out {
                QueueOutput::Deliver { worker, jobs, .. } => {
                    for (job, token, _) in jobs {
                        let (holder, token, releases_in_a_row) = (*worker, *token, releases_in_a_row(job));
                        self.leases.insert(token, job.id);
                        self.decisions.push(Decision::Leased { holder, token, releases_in_a_row });
                    }
                }
                QueueOutput::Died(job) => self.decisions.push(Decision::Finished(job.id, ticket)),
                _ => {}
            }
        }
    }
}

fn releases_in_a_row(job: &Job) -> usize {
    let runs = job.past.iter().flat_map(|past| past.history.iter().rev());
    runs.take_while(|run| run.outcome == AttemptOutcome::Released).count()
}

/// How far a job has got on its way to a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Server,
    Network,
    Worker,
}

#[derive(Debug, Clone)]
pub(super) struct Delivery {
    pub(super) process: usize,
    pub(super) leased_at: u64,
    pub(super) reach: Reach,
    /// How many earlier deliveries of the job in a row were released.
    pub(super) releases_in_a_row: usize,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) deliveries: BTreeMap<LeaseKey, Delivery>,
    /// The leases that the queues have now.
    pub(super) open: BTreeSet<LeaseKey>,
    /// The process of each holder.
    pub(super) holders: BTreeMap<WorkerId, usize>,
    pub(super) confirmed: BTreeSet<JobId>,
    pub(super) finished: BTreeSet<JobId>,
    /// The jobs that will have finished when a queue's ticket is durable.
    pub(super) finishing: Vec<(usize, Ticket, JobId)>,
    pub(super) situations: Situations,
}

impl Ledger {
    pub(super) fn note(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }

    pub(super) fn advance(&mut self, lease: LeaseKey, reach: Reach) {
        let delivery = self.deliveries.get_mut(&lease).expect("a queue has granted the lease");
        delivery.reach = delivery.reach.max(reach);
    }

    pub(super) fn note_durable(&mut self, q: usize, durable: Ticket) {
        let finished = self.finishing.extract_if(.., |(of, ticket, _)| *of == q && *ticket <= durable);
        self.finished.extend(finished.map(|(.., id)| id));
    }
}
