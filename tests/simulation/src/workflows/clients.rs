//! Generates the requests of producers, of the senders of signals, and of the operator.

use windlass_core::id::{JobId, QueueName, WorkflowId};
use windlass_core::job::{Job, JobSpec, OnCancel, Payload, RunAt, Stepping};
use windlass_core::queue::driver::DeadAct;
use windlass_core::queue::{Command, NewJobs, PurgeStep};
use windlass_core::requests::{Edge, EdgeKind, NodeSpec, NodeWork, WorkflowOptions, WorkflowSpec};
use windlass_core::step::{StepAction, StepCommand};
use windlass_core::store::keys::{region, region_range};
use windlass_core::time::Timestamp;
use windlass_core::workflow::{
    Ancestor, WorkflowCommand, WorkflowStart, check_child, check_options, check_spec, read,
};

use super::handlers::{PLAIN, program};
use super::ledger::{FAILURE_NODE, Status};
use super::server::{Op, Then};
use super::{Checked, World, any, fault};
use crate::world::queue_name;

impl World {
    /// Returns a job whose kind is `first` and up to three of the `actions` of a [`program`].
    pub(super) fn new_job(&mut self, first: char, actions: &[char]) -> JobSpec {
        let rng = &mut self.rng;
        let mut actions: String = (0..rng.pick(&[0, 0, 1, 2, 3])).map(|_| rng.pick(actions)).collect();
        if !actions.contains('c') && rng.chance(200) {
            actions.insert(0, 'k');
        }
        let mut job = JobSpec::new(format!("{first}{actions}"), Payload::json(r#"{"own":1}"#));
        let options = job.options_mut();
        options.max_attempts = Some(rng.between(1, 3) as u32);
        options.retention_ms = rng.chance(250).then(|| rng.between(1, 3_000));
        options.set_group(rng.chance(300).then(|| "g".to_owned()));
        match rng.below(8) {
            0 => options.expires_at = Some(Timestamp(rng.between(50, 1_500))),
            1 => job.run_at = RunAt::AfterMs(rng.below(1_500)),
            _ => {}
        }
        job
    }

    /// Returns a child for a job. It leaves its group if the server would refuse it there.
    pub(super) fn new_child(&mut self, parent: &Job) -> (QueueName, JobSpec) {
        let (mut ancestors, mut next) = (Vec::new(), Some(parent.id));
        while let Some((id, job)) = next.and_then(|id| self.ledger.jobs.get_key_value(&id)) {
            // Only the groups of the first queue are ordered.
            let ordered_group = (job.queue == 0 && self.grouped.contains(id)).then(|| "g".to_owned());
            ancestors.push(Ancestor { id: *id, queue: queue_name(job.queue), ordered_group, group_by: None });
            next = job.of.and_then(|of| Some(self.ledger.flows[&of.workflow].spec.parent.as_ref()?.lease.id));
        }
        let actions: &[char] = if ancestors.len() < 2 { &['s', 't', 'c'] } else { &['s', 't'] };
        let (queue, mut job) = (queue_name(self.any_queue()), self.new_job('m', actions));
        if check_child(&ancestors, &queue, &job).is_err() {
            job.options_mut().set_group(None);
        }
        (queue, job)
    }

    /// Returns an addition of `count` jobs, for any queues.
    pub(super) fn addition(
        &mut self,
        to: (WorkflowId, u16),
        (count, actions): (u64, &[char]),
        key: Option<String>,
    ) -> WorkflowCommand {
        let jobs = (0..count).map(|_| (queue_name(self.any_queue()), self.new_job('m', actions))).collect();
        WorkflowCommand::Add { to, jobs, key, offset: None }
    }

    fn new_node(&mut self, at: u64) -> NodeSpec {
        let name = format!("n{at}");
        if self.rng.chance(if at == 0 { 450 } else { 100 }) {
            return NodeSpec {
                name,
                work: NodeWork::Batch { results: self.rng.chance(500) },
                after: Vec::new(),
            };
        }
        let (mut after, has_fields) = (Vec::new(), self.rng.chance(300));
        for from in 0..at {
            if self.rng.below(at + 1) == 0 || from + 1 == at && self.rng.chance(400) {
                let on =
                    self.rng.pick(&[EdgeKind::Success, EdgeKind::Success, EdgeKind::End, EdgeKind::Death]);
                after.push(Edge {
                    node: format!("n{from}"),
                    on,
                    field: has_fields.then(|| format!("f{from}")),
                });
            }
        }
        let (queue, job) = (queue_name(self.any_queue()), self.new_job('n', &['s', 's', 'w', 't', 'c']));
        NodeSpec { name, work: NodeWork::Job { queue, job, has_payload: self.rng.chance(250) }, after }
    }

    fn start_workflow(&mut self) -> Checked {
        let mut spec = WorkflowSpec {
            // There are so few names that starts are repeated, also after a workflow was deleted.
            name: self.rng.chance(700).then(|| format!("w{}", self.rng.below(5))),
            nodes: (0..self.rng.between(1, 5)).map(|at| self.new_node(at)).collect(),
            retention_ms: self.rng.chance(250).then_some(1_000),
            parent: None,
        };
        if self.rng.chance(300) {
            spec.nodes.reverse();
        }
        let mut options = WorkflowOptions::default();
        if self.rng.chance(250) {
            let work = NodeWork::Job {
                queue: queue_name(self.any_queue()),
                job: self.new_job('f', &['s']),
                has_payload: false,
            };
            spec.nodes.push(NodeSpec { name: FAILURE_NODE.to_owned(), work, after: Vec::new() });
            options.on_failure = Some(FAILURE_NODE.to_owned());
            options.deadline_ms = self.rng.chance(300).then(|| self.rng.between(1, 4_000));
        }
        check_spec(&mut spec, self.now.wall).and_then(|()| check_options(&spec, &options)).map_err(fault)?;
        self.coordinator.send(WorkflowCommand::Start(Box::new(WorkflowStart::new(spec, options))), None);
        Ok(())
    }

    /// Enqueues a job outside any workflow, often with headers that were copied from a job of one.
    fn enqueue_plain(&mut self) {
        let mut job = self.new_job(PLAIN, &['s', 's', 'w', 't', 'c']);
        job.id = Some(JobId::v7(self.now.wall, u128::from(self.rng.next())));
        job.settle_expiry(self.now.wall);
        let copied = any(&mut self.rng, self.ledger.jobs.values().filter_map(|job| job.of));
        if let Some(of) = copied.filter(|_| self.rng.chance(500)) {
            job.meta_mut().run.membership = Some(of);
            job.meta_mut().run.steps = Some(Stepping::Suspended("w0".to_owned()));
        }
        let (q, new) = (self.any_queue(), NewJobs { jobs: vec![job], ..NewJobs::default() });
        self.ask(q, Then::Nobody, |reply| Command::Enqueue { reply, new });
    }

    pub(super) fn produce(&mut self) -> Checked {
        let batch = any(&mut self.rng, self.ledger.batches().map(|(batch, _)| batch));
        match (self.rng.below(20), batch) {
            (0..5, _) => return self.start_workflow(),
            (5..8, _) => self.enqueue_plain(),
            (8..16, Some(batch)) => {
                let key = self.rng.chance(800).then(|| self.rng.below(3).to_string());
                let count = self.rng.between(1, 4);
                let command = self.addition(batch, (count, &['s', 'w', 't', 'a']), key);
                self.coordinator.send(command, None);
            }
            (16.., Some((id, node))) => self.coordinator.send(WorkflowCommand::Close(id, node), None),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn signal(
        &mut self,
        (q, id): (usize, JobId),
        name: String,
        value: Payload,
        child: Option<WorkflowId>,
    ) {
        let action = StepAction::Signal { value: value.clone(), is_from_children: child.is_some() };
        let step = Box::new(StepCommand::new(name.clone(), action).expect("the signal is valid"));
        let then = Then::Signal { job: id, name, value, child };
        self.ask(q, then, |reply| Command::Step { reply, id, known: None, step });
    }

    /// Returns the queue, id and name of each wait in the programs of the jobs that have not ended.
    fn waits(&self, actions: &[char]) -> Vec<(usize, JobId, String)> {
        let live = self.ledger.jobs.iter().filter(|(_, job)| job.status == Status::Live);
        let steps = live.flat_map(|(id, job)| program(&job.kind).map(move |name| (job.queue, *id, name)));
        steps.filter(|(.., name)| name.starts_with(actions)).collect()
    }

    fn signal_with_new_value(&mut self, (q, id, name): (usize, JobId, String)) {
        let value = Payload::json(self.next_number().to_string());
        self.signal((q, id), name, value, None);
    }

    pub(super) fn send_any_signal(&mut self) {
        let mut waits = self.waits(&['w', 't']);
        if self.rng.chance(600) {
            // The signal then races with its wait.
            waits.retain(|(_, id, _)| self.handlers.is_running(*id));
        }
        if let Some(wait) = any(&mut self.rng, waits.into_iter()) {
            self.signal_with_new_value(wait);
        }
    }

    pub(super) fn purge(&mut self, q: usize, step: PurgeStep) {
        self.ask(q, Then::Purge(step), |reply| Command::Purge {
            reply,
            step: Box::new(step),
            found: Vec::new(),
        });
    }

    pub(super) fn operate(&mut self) {
        let wanted = self.rng.pick(&[Some(Status::Dead), Some(Status::Dead), Some(Status::Live), None]);
        let jobs =
            self.ledger.jobs.iter().filter(|(_, job)| wanted.is_none_or(|wanted| job.status == wanted));
        let Some((q, id, of)) = any(&mut self.rng, jobs.map(|(id, job)| (job.queue, *id, job.of))) else {
            return;
        };
        let (choice, then, known) = (self.rng.below(24), Then::Nobody, None);
        if choice < 12 {
            self.handlers.note_retry(id);
        }
        match choice {
            12..15 => self.handlers.excuse(id),
            17 => self.has_purged = true,
            _ => {}
        }
        match (choice, of) {
            (0..8, _) => self.ask(q, then, |reply| Command::Retry { reply, id, known }),
            (8..12, _) => self.send(q, Op::Dead { act: DeadAct::ResetAndRetry, ids: vec![id], then }),
            (12..15, _) => self.ask(q, then, |reply| Command::Delete { reply, id, known }),
            (15..17, _) => self.ask(q, then, |reply| Command::Bury { reply, id, known }),
            (17, _) => {
                let all = self.rng.chance(500);
                self.purge(q, PurgeStep::first(self.now.wall, all));
            }
            (18..20, Some(of)) => self.coordinator.send(WorkflowCommand::Cancel(of.workflow), None),
            _ => self.ask(q, then, |reply| Command::Cancel { reply, id, known }),
        }
    }

    /// Returns the stored dead jobs that were woken. A crash can have lost their only delivery.
    fn dead_compensations(&self) -> Vec<JobId> {
        let (from, to) = region_range(region::DEAD);
        let dead = windlass_core::queue::read::scan(&self.disk, &from, &to, usize::MAX)
            .expect("the disk is readable");
        let is_woken = |job: &Job| job.on_cancel() == Some(OnCancel::Woken);
        dead.stored.iter().filter(|stored| is_woken(&stored.job)).map(|stored| stored.job.id).collect()
    }

    /// Sends the requests without which jobs and workflows would rightly wait for ever.
    pub(super) fn unblock(&mut self, deletes_dead: bool) {
        let open: Vec<_> = self.ledger.batches().filter(|(_, is_open)| *is_open).collect();
        for ((id, node), _) in open {
            self.coordinator.send(WorkflowCommand::Close(id, node), None);
        }
        for wait in self.waits(&['w']) {
            // The chores must end the jobs of a cancelled workflow without help.
            let is_being_cancelled = self.ledger.jobs[&wait.1].of.is_some_and(|of| {
                let flow = &self.ledger.flows[&of.workflow];
                // A job that is retried after the cancellation may run.
                flow.is_cancelled
                    && !self.ledger.jobs[&wait.1].was_retried
                    && matches!(read::by_id(&self.disk, of.workflow), Ok(Some(_)))
            });
            if !is_being_cancelled && !self.handlers.has_outcome(wait.1, &wait.2) {
                self.signal_with_new_value(wait);
            }
        }
        // A failure node waits until the operator has dealt with the compensations that have failed.
        let undelivered = self.dead_compensations();
        let deletes = |id: &JobId| deletes_dead || self.handlers.was_woken(*id) || undelivered.contains(id);
        let dead = self.ledger.jobs.iter().filter(|(id, job)| job.status == Status::Dead && deletes(id));
        let dead: Vec<_> = dead.map(|(id, job)| (job.queue, *id)).collect();
        for (q, id) in dead {
            self.handlers.excuse(id);
            self.send(q, Op::Dead { act: DeadAct::Delete, ids: vec![id], then: Then::Nobody });
        }
    }
}
