//! Commits the rounds of the coordinator and does its chores, in the same steps as the real server. It runs
//! only when it is woken or due, so that a missing wake-up leaves a workflow stuck.

use std::collections::VecDeque;

use bytes::Bytes;
use windlass_core::id::{JobId, WorkflowId};
use windlass_core::queue::{Command, NewJobs};
use windlass_core::store::{Batch, Write};
use windlass_core::time::Timestamp;
use windlass_core::transfer::{Outgoing, Pending};
use windlass_core::workflow::{
    Bookmarks, Census, Chore, RoundInput, RoundPlan, WorkflowCommand, end_signal_name, plan_round, read,
};

use super::server::{Op, Then};
use super::{COUNTS, Checked, World, ensure, fault};
use crate::disk::{Source, Submission};
use crate::queue_host::queue_index;

/// A key that every commit of a round sets to the round's number, which shows when the round is durable.
const LAST_ROUND: &[u8] = b"~round";

/// A round that has been planned, and whose commands have not been answered.
struct Round {
    number: u64,
    commands: Vec<WorkflowCommand>,
    plan: RoundPlan,
    /// The transfers. There are none if a queue commits the round.
    transfers: Option<Vec<(usize, Pending)>>,
    is_durable: bool,
}

#[derive(Default)]
pub(super) struct Coordinator {
    /// Whether the store claims to be full, so that released nodes have to wait for a later round.
    pub(super) is_full: bool,
    commands: VecDeque<WorkflowCommand>,
    /// For each command, the run that waits for its answer.
    callers: VecDeque<Option<u64>>,
    round: Option<Round>,
    chores: VecDeque<Chore>,
    is_asleep: bool,
    next_at: Option<Timestamp>,
    pub(super) bookmarks: Bookmarks,
    pub(super) census: Census,
}

impl Coordinator {
    pub(super) fn wake(&mut self) {
        self.is_asleep = false;
    }

    pub(super) fn send(&mut self, command: WorkflowCommand, run: Option<u64>) {
        self.commands.push_back(command);
        self.callers.push_back(run);
        self.wake();
    }
}

impl World {
    /// Begins a round, or finishes one that is durable. Returns whether it did either.
    pub(super) fn step_coordinator(&mut self) -> Checked<bool> {
        let coordinator = &mut self.coordinator;
        if let Some(round) = &mut coordinator.round {
            let Some(transfers) = round.transfers.take_if(|_| round.is_durable) else { return Ok(false) };
            for (q, pending) in transfers {
                self.send(q, Op::Publish(pending.into_transfer().new, Then::Nobody));
            }
            self.finish_round();
        } else if !coordinator.is_asleep || coordinator.next_at.is_some_and(|at| at <= self.now.wall) {
            self.begin_round()?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn begin_round(&mut self) -> Checked {
        let (number, now) = (self.next_number(), self.now.wall);
        let (coordinator, rng) = (&mut self.coordinator, &mut self.rng);
        let (bookmarks, is_full) = (std::mem::take(&mut coordinator.bookmarks), coordinator.is_full);
        if bookmarks.stored_bytes().is_none() {
            coordinator.census = Census::of(&self.disk).map_err(fault)?;
        }
        let commands: Vec<_> = coordinator.commands.drain(..).collect();
        // Nothing announces free space, so the real coordinator polls while the store is full.
        coordinator.is_asleep = !is_full;
        let input = RoundInput {
            now,
            commands: commands.clone().into(),
            bookmarks,
            is_full,
            phase_bytes: self.phase_bytes,
        };
        let mut random = || u128::from(rng.next()) << 64 | u128::from(rng.next());
        let mut plan = plan_round(&self.disk, input, &mut random).map_err(fault)?;
        if plan.bookmarks.first_queue != 0 {
            self.ledger.note("end records left for the next round");
        }
        let (mut writes, mut outgoing) = (std::mem::take(&mut plan.writes), Outgoing::default());
        for job in &plan.jobs {
            outgoing.add(job.job.clone(), [(job.queue.clone(), queue_index(&job.queue), job.copy())]);
        }
        let mut round = Round { number, commands, plan, transfers: Some(Vec::new()), is_durable: false };
        if writes.is_empty() {
            self.record_round(&mut round)?;
        } else {
            let (key, value) = (Bytes::from_static(LAST_ROUND), number.to_be_bytes().to_vec().into());
            writes.push(Write::Put { key, value });
            round.transfers = self.commit(number, outgoing, writes);
        }
        self.coordinator.round = Some(round);
        Ok(())
    }

    fn commit(
        &mut self,
        number: u64,
        mut outgoing: Outgoing<usize>,
        alongside: Vec<Write>,
    ) -> Option<Vec<(usize, Pending)>> {
        if let Some((q, jobs)) = outgoing.take_for_only_queue() {
            self.send(q, Op::Publish(NewJobs { jobs, alongside, ..NewJobs::default() }, Then::Round));
            return None;
        }
        let no_id = || -> JobId { unreachable!("the jobs of a round have ids") };
        let begun = outgoing.begin((self.epoch, number), self.now.wall, no_id);
        let batch = Batch { writes: [begun.writes, alongside].concat(), settles: true, queue: None };
        self.disk.submit(Submission { source: Source::Transfers, ticket: number, batch });
        Some(begun.transfers)
    }

    /// Records the round in flight if it has just become durable.
    pub(super) fn note_durable_round(&mut self) -> Checked {
        let last = self.disk.get(LAST_ROUND).unwrap_or_default();
        let is_new = |round: &mut Round| !round.is_durable && last[..] == round.number.to_be_bytes();
        let Some(mut round) = self.coordinator.round.take_if(is_new) else { return Ok(()) };
        self.record_round(&mut round)?;
        self.coordinator.round = Some(round);
        Ok(())
    }

    fn record_round(&mut self, round: &mut Round) -> Checked {
        round.is_durable = true;
        for (command, answer) in round.commands.iter().zip(&round.plan.answers) {
            self.trace(format_args!("round {}: {answer:?} for {command:?}", round.number));
            self.ledger.record_command(&self.disk, command, answer)?;
        }
        for job in &round.plan.jobs {
            self.trace(format_args!("round {}: {:?} {:?}", round.number, job.membership, job.job));
            self.ledger.record_job(job)?;
        }
        Ok(())
    }

    pub(super) fn finish_round(&mut self) {
        let Some(Round { plan, .. }) = self.coordinator.round.take() else { return };
        let coordinator = &mut self.coordinator;
        for answer in plan.answers {
            if let Some(run) = coordinator.callers.pop_front().flatten() {
                self.handlers.answer_command(run, &answer);
            }
        }
        plan.commands.into_iter().rev().for_each(|command| coordinator.commands.push_front(command));
        coordinator.chores.extend(plan.chores);
        coordinator.census.follow(&plan.bookmarks);
        (coordinator.next_at, coordinator.bookmarks) = (plan.next_at, plan.bookmarks);
    }

    /// Does the oldest chore. Returns whether there was one.
    pub(super) fn do_chore(&mut self) -> Checked<bool> {
        let Some(chore) = self.coordinator.chores.pop_front() else { return Ok(false) };
        match chore {
            Chore::CancelJobs(workflow, _) => self.cancel_jobs(workflow)?,
            Chore::SignalParent(child) => {
                if let Some((parent, value)) = read::parent_signal(&self.disk, child).map_err(fault)? {
                    if parent.step != end_signal_name(child) {
                        self.ledger.check_parent_signal(child, &value)?;
                    }
                    self.signal((queue_index(&parent.queue), parent.job), parent.step, value, Some(child));
                }
            }
        }
        Ok(true)
    }

    fn cancel_jobs(&mut self, id: WorkflowId) -> Checked {
        let Some(workflow) = read::by_id(&self.disk, id).map_err(fault)? else { return Ok(()) };
        let mut jobs = workflow.jobs_to_cancel().jobs;
        for (node, counts) in workflow.batches().filter(|(_, counts)| workflow.cancels(counts)) {
            let members = read::members(&self.disk, (&workflow, node), 0).map_err(fault)?.jobs;
            ensure(members.len() as u64 == counts.total, COUNTS, || {
                format!("{counts:?} has the members {members:?}")
            })?;
            jobs.extend(members);
        }
        for (queue, id) in jobs {
            self.ask(queue_index(&queue), Then::Nobody, |reply| match workflow.ending() {
                Some(how) => Command::End { reply, id, known: None, how },
                None => Command::Cancel { reply, id, known: None },
            });
        }
        Ok(())
    }

    pub(super) fn parent_signalled(&mut self, child: WorkflowId, name: &str) {
        self.coordinator.send(WorkflowCommand::after_signal(child, name), None);
    }
}
