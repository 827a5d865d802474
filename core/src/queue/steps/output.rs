//! Stores the [output](crate::output) and the progress of running jobs, and announces both to the host.

use std::sync::Arc;

use super::step_records::Records;
use crate::id::JobId;
use crate::job::OnCancel;
use crate::output::stored::{OutputTip, chunks, of_record, to_record};
use crate::output::write_progress;
use crate::output::{JobProgress, OutputHead, Run};
use crate::queue::effect::{QueueOutput, Ticket};
use crate::queue::machine::{EffectsBuilder, Queue};
use crate::requests::ops::EmitOutput;
use crate::step::{StoredSteps, names};
use crate::wire::Token;

/// The progress and the output of one run.
#[derive(Debug, Default)]
pub(crate) struct Reported {
    pub(crate) progress: Option<(u8, String)>,
    /// The head as it is stored, once the run has used it.
    head: Option<OutputHead>,
}

impl Queue {
    pub(super) fn head_of(&self, id: &JobId) -> Option<&OutputHead> {
        self.lease_of(id)?.reported.as_ref()?.head.as_ref()
    }

    pub(super) fn emit(
        &mut self,
        records: &Records,
        call: EmitOutput,
        has_room: bool,
        fx: &mut EffectsBuilder,
    ) {
        let (id, token) = (records.owner.job, call.lease.token);
        let progress = if call.is_only_progress() {
            let offset = self.load_head(records, fx).map_or(0, |head| head.end());
            call.events.into_iter().next_back().and_then(|event| Some((offset, event.progress?)))
        } else {
            if self.lease_of(&id).is_some_and(|lease| !lease.job.has_output()) {
                self.change_running(&id, fx, |job| job.meta_mut().run.output = Some("1".to_owned()));
            }
            self.change_output(records, fx, |head, run| head.emit(run, call.index, call.events, has_room))
                .flatten()
        };
        if let Some((offset, JobProgress { percent, message, data })) = progress {
            self.set_progress(id, token, offset, JobProgress::new(percent, message, data));
            self.announce_output(
                id,
                if fx.writes.is_empty() { self.commits.last() } else { self.commits.current() },
            );
        }
    }

    pub(crate) fn progress(&mut self, id: JobId, token: Token, percent: u8, message: String) {
        let offset = self.head_of(&id).map_or(0, OutputHead::end);
        self.set_progress(id, token, offset, JobProgress::new(percent, message, None));
        self.announce_output(id, self.commits.last());
    }

    /// Sets the progress of a running job in memory only. The job's record is written anyway when the run
    /// ends.
    fn set_progress(&mut self, id: JobId, token: Token, offset: u64, progress: JobProgress) {
        let Some(lease) = self.lease_with_token(&id, token) else { return };
        Arc::make_mut(&mut lease.job).meta_mut().run.progress = Some(write_progress(offset, &progress));
        lease.reported.get_or_insert_default().progress = Some((progress.percent, progress.message));
    }

    /// Adds the error of an attempt to the job's live log, if the run has any output.
    #[cold]
    pub(crate) fn log_failure(&mut self, id: &JobId, error: &str, fx: &mut EffectsBuilder) {
        let Some(lease) = self.lease_of(id).filter(|_| self.head_of(id).is_some()) else { return };
        if lease.job.meta().live_log {
            let line = format!("[the attempt failed: {}]", error.lines().next().unwrap_or_default());
            self.change_output(&self.records_of(&lease.job, StoredSteps::new()), fx, |head, run| {
                head.log(run, line);
            });
        }
    }

    /// Returns the stored head, if the job has one.
    fn load_head(&self, records: &Records, fx: &mut EffectsBuilder) -> Option<OutputHead> {
        self.head_of(&records.owner.job).cloned().or_else(|| {
            let head = of_record(self.steps.step_record(records, names::OUTPUT_HEAD)?);
            head.inspect_err(|error| fx.now(QueueOutput::Fault(error.to_string()))).ok()
        })
    }

    /// Changes the output of a running job and writes it. Does nothing if the job has no output.
    pub(super) fn change_output<T>(
        &mut self,
        records: &Records,
        fx: &mut EffectsBuilder,
        change: impl FnOnce(&mut OutputHead, Run) -> T,
    ) -> Option<T> {
        let owner = records.owner;
        let lease = self.lease_of(&owner.job).filter(|lease| lease.job.has_output())?;
        let compensates = lease.job.on_cancel() == Some(OnCancel::Woken);
        let run = Run { token: lease.token, has_steps: lease.job.has_steps(), compensates };
        let head = self.load_head(records, fx);
        let (old, mut head) = (head.as_ref().map(to_record), head.unwrap_or_default());
        let outcome = change(&mut head, run);
        let (events, new) = (head.take_events(), to_record(&head));
        for (name, chunk) in chunks(&events, head.end()) {
            let (key, value) = (owner.key(&name), chunk.to_bytes());
            // No command reads a chunk, so its own name stays out of the job's filter.
            let (name, bytes) = (names::OUTPUT_HEAD.as_bytes(), (key.len() + value.len()) as u64);
            self.steps.sizes.put(owner, name, 0, bytes);
            fx.put(key, value);
        }
        self.lease_with_token(&owner.job, run.token)?.reported.get_or_insert_default().head = Some(head);
        if old.as_ref() != Some(&new) {
            let stored = StoredSteps::from_iter(old.map(|old| (names::OUTPUT_HEAD.to_owned(), old)));
            self.write_step(
                &Records { owner, stored, is_dead: false, is_for_children: false, not_before: None },
                names::OUTPUT_HEAD,
                Some(new),
                fx,
            );
            self.announce_output(owner.job, self.commits.current());
        }
        Some(outcome)
    }

    fn announce_output(&mut self, id: JobId, ticket: Ticket) {
        let Some(job) = self.lease_of(&id).map(|lease| &lease.job) else { return };
        let tip = OutputTip {
            owner: job.has_output().then(|| self.records_of(job, StoredSteps::new()).owner),
            offset: self.head_of(&id).map_or(0, OutputHead::end),
            progress: job.meta().run.progress.as_deref().map(Arc::from),
            ..OutputTip::default()
        };
        self.steps.output_tips.insert((ticket, id), tip);
    }

    /// Takes the next change of a job's progress or durable output. Its offset is 0 if it is not known.
    #[inline]
    pub fn take_output_tip(&mut self) -> Option<(JobId, OutputTip)> {
        let entry =
            self.steps.output_tips.first_entry().filter(|entry| entry.key().0 <= self.commits.durable())?;
        Some((entry.key().1, entry.remove()))
    }
}
