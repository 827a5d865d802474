//! Implements the operator commands of the reference model: cancel, retry, update, delete and watch.

use windlass_core::job::JobState;

use crate::naive::{Answer, Id, Naive, Status};

impl Naive {
    pub(crate) fn cancel(&mut self, id: Id) {
        let Some(state) = self.state(id) else { return self.answers.push(Answer::NoJob(id)) };
        if state.is_final() {
            return self.answers.push(Answer::WrongState(id, state));
        }
        let request = self.steps;
        if let Status::Running(lease) = &mut self.job(id).status {
            lease.cancel = true;
            let lease = lease.clone();
            self.answers.push(Answer::CancelRun(lease.worker, id, lease.token));
            self.answers.push(Answer::Job(request, id, JobState::Running));
        } else {
            self.end(id, JobState::Cancelled);
            self.answers.push(Answer::Job(request, id, JobState::Cancelled));
        }
    }

    pub(crate) fn retry(&mut self, id: Id, reset: bool) {
        match self.state(id) {
            None => self.answers.push(Answer::NoJob(id)),
            Some(state @ (JobState::Running | JobState::Succeeded)) => {
                self.answers.push(Answer::WrongState(id, state));
            }
            // The job's record is gone and only its id is known, so the job cannot be retried.
            Some(state) if !self.jobs.contains_key(&id) => self.answers.push(Answer::WrongState(id, state)),
            Some(_) => {
                if reset {
                    self.job(id).attempts = 0;
                }
                self.revive(id);
                self.answers.push(Answer::Job(self.steps, id, JobState::Ready));
            }
        }
    }

    pub(crate) fn update(&mut self, id: Id, priority: i8, delay_ms: Option<u64>) {
        let Some(state) = self.state(id) else { return self.answers.push(Answer::NoJob(id)) };
        if state == JobState::Dead && delay_ms.is_none() {
            let order = self.arrival();
            let job = self.job(id);
            (job.spec.priority, job.status, job.was_corrected) = (priority, Status::Dead(order), true);
            return self.answers.push(Answer::Job(self.steps, id, state));
        }
        if state == JobState::Running || state.is_final() {
            return self.answers.push(Answer::WrongState(id, state));
        }
        let (arrival, wall) = (self.arrival(), self.wall);
        let job = self.job(id);
        // A job that is due and stays due keeps its time.
        let run_at = delay_ms.map(|ms| wall + ms).filter(|due| job.run_at.max(*due) > wall);
        if run_at.is_some() && job.expires_at.is_some_and(|at| Some(at) <= run_at) {
            return self.answers.push(Answer::WrongState(id, state));
        }
        let run_at = run_at.unwrap_or(job.run_at);
        let moves = (priority, run_at) != (job.spec.priority, job.run_at);
        job.spec.priority = priority;
        if moves {
            (job.run_at, job.timed) = (run_at.max(wall), run_at > wall);
        }
        if moves || job.timed {
            job.arrival = arrival;
        }
        self.answers.push(Answer::Job(self.steps, id, self.state(id).expect("the job exists")));
    }

    /// Makes a job ready immediately and allows it at least one more attempt.
    pub(crate) fn revive(&mut self, id: Id) {
        self.forget_remembered(id);
        let (arrival, wall) = (self.arrival(), self.wall);
        let job = self.job(id);
        (job.run_at, job.timed, job.arrival, job.status) = (wall, false, arrival, Status::Waiting);
        if job.attempts >= job.max_attempts {
            job.max_attempts = job.attempts + 1;
        }
        job.expires_at = job.expires_at.filter(|at| *at > wall);
        (job.crashes, job.ended_at) = (0, None);
    }

    /// Removes a job. If duplicate detection is on, the model keeps the job's id and final state.
    pub(crate) fn leave(&mut self, id: Id, deleted: bool) {
        let state = self.state(id).filter(|_| !deleted);
        if self.jobs.remove(&id).is_some() && self.remembers {
            self.gone.insert(id, state);
        }
    }

    fn forget_remembered(&mut self, id: Id) {
        for slot in self.remembered.iter_mut().filter(|slot| **slot == Some(id)) {
            *slot = None;
        }
    }

    pub(crate) fn delete(&mut self, id: Id) {
        match self.state(id) {
            None => self.answers.push(Answer::NoJob(id)),
            Some(JobState::Running) => self.answers.push(Answer::WrongState(id, JobState::Running)),
            Some(state) if !self.jobs.contains_key(&id) => self.answers.push(Answer::WrongState(id, state)),
            Some(_) => {
                self.remove(id);
                self.answers.push(Answer::Done(1));
            }
        }
    }

    pub(crate) fn remove(&mut self, id: Id) {
        self.forget_remembered(id);
        self.leave(id, true);
        for request in self.watchers_of(id) {
            self.answers.push(Answer::Gone(request, id));
        }
    }

    pub(crate) fn watch(&mut self, id: Id) {
        match self.state(id) {
            None => self.answers.push(Answer::NoJob(id)),
            Some(state) if state.is_final() => self.answers.push(Answer::Job(self.steps, id, state)),
            Some(_) => {
                self.watchers.insert((self.steps, id));
            }
        }
    }
}
