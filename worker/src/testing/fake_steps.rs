//! Keeps the steps and signals of a [`Fake`](super::Fake) in memory. Every wait ends without delay.

use std::collections::{BTreeMap, HashMap, HashSet};

use windlass_protocol::id::JobId;
use windlass_protocol::job::Payload;
use windlass_protocol::requests::ops::{
    Accepted, Done, DrawFromBudget, Drawn, EndedWaits, OpenWait, OutputPages, QueueDeclared, Recipient,
    SendSignal, ServerTime, SignalMode, StepSaved, is_chosen_key,
};
use windlass_protocol::requests::{
    ApiError, ErrorCode, Forgotten, Request, Response, SignalSent, StepKind, StepPage, StepState, StepView,
    TooLate,
};
use windlass_protocol::step::first_signal;
use windlass_protocol::time::Timestamp;

use super::fake_output::FakeOutput;
use crate::job::now;

#[derive(Debug, Default)]
pub(super) struct FakeSteps {
    /// The steps of each job, by their name and by whether they are saved values.
    jobs: HashMap<JobId, BTreeMap<(String, bool), StepView>>,
    /// The number of signals in each series.
    series: HashMap<(JobId, String), u64>,
    closed: HashSet<(JobId, String)>,
    /// The first response for each idempotency key of a signal or series.
    keys: HashMap<(JobId, String, String), Result<SignalSent, ApiError>>,
    /// The time of the last record. Each has a later one, so that waits end in a fixed order.
    last_at: Timestamp,
    /// The signals that any job gets when it waits for them.
    pub(super) for_all: HashMap<String, Payload>,
    pub(super) outputs: HashMap<JobId, FakeOutput>,
    /// The draws after their corrections. The id of a draw is its index.
    pub(super) draws: Vec<DrawFromBudget>,
}

impl FakeSteps {
    pub(super) fn has(&self, id: JobId) -> bool {
        self.jobs.contains_key(&id)
    }

    pub(super) fn call(&mut self, request: Request) -> Result<Response, ApiError> {
        match request {
            Request::ListSteps(list) => {
                let steps = self.jobs.get(&list.id).into_iter().flat_map(BTreeMap::values).cloned().collect();
                Ok(Response::from(StepPage { steps, next: None }))
            }
            Request::WakeOnCancel(_) => Ok(Response::from(Done { count: 1 })),
            Request::SaveValue(save) => {
                let id = save.lease.id;
                self.closed.extend(save.close.map(|series| (id, series)));
                self.forget(id, &save.forget.unwrap_or_default());
                self.last_at = self.last_at.max(save.not_before_ms.unwrap_or_default());
                self.outputs.entry(id).or_default().save(&save.name, &save.value);
                self.put(id, save.name, StepState::Saved, Some(save.value));
                Ok(Response::from(StepSaved { at: Some(self.last_at), ..StepSaved::PLAIN }))
            }
            Request::EmitOutput(call) => {
                let has_steps = self.has(call.lease.id);
                self.outputs.entry(call.lease.id).or_default().emit(*call, has_steps);
                Ok(Response::from(Accepted::default()))
            }
            Request::FollowJobs(call) if call.jobs.len() == 1 => Ok(Response::from(OutputPages {
                jobs: vec![self.outputs.entry(call.jobs[0].id).or_default().read(&call.jobs[0])],
            })),
            Request::AwaitAny(call) => {
                let (id, waits) = (call.lease.id, &call.waits);
                let ended = if call.keep_running { self.check(id, waits) } else { self.wait(id, waits)? };
                Ok(Response::from(EndedWaits { ended, ..EndedWaits::default() }))
            }
            Request::SendSignal(signal) => self.send(*signal).map(Response::from),
            Request::DeclareBudget(_) => {
                Ok(Response::from(QueueDeclared { may_work: true, declarations: Vec::new() }))
            }
            Request::DrawFromBudget(draw) => {
                self.draws.push(*draw);
                Ok(Response::from(Drawn { draw: Some((self.draws.len() - 1).to_string()), wait: None }))
            }
            Request::CorrectDraw(call) => {
                let draw = call.draw.parse().ok().and_then(|index: usize| self.draws.get_mut(index));
                Ok(Response::from(Done {
                    count: draw.map(|draw| draw.amounts.extend(call.used)).is_some().into(),
                }))
            }
            Request::GetTime => Ok(Response::from(ServerTime { now_ms: now() })),
            _ => Err(unsupported()),
        }
    }

    fn forget(&mut self, id: JobId, forgotten: &Forgotten) {
        let steps = self.jobs.entry(id).or_default();
        forgotten.names().for_each(|(name, kind)| _ = steps.remove(&(name.clone(), kind == StepKind::Step)));
    }

    fn send(&mut self, signal: SendSignal) -> Result<SignalSent, ApiError> {
        use SignalMode::{Append, Single};
        let SendSignal { to: Recipient::Job(id, _), mode: Single | Append, turn: None, .. } = signal else {
            return Err(unsupported());
        };
        let SendSignal { mut name, mode, value, key, .. } = signal;
        if mode == Append && self.closed.contains(&(id, name.clone())) {
            return Err(ApiError::too_late(TooLate::Ended, "the job has closed this series".to_owned()));
        }
        let is_event = is_chosen_key(key.as_deref());
        let receipt = key.map(|key| (id, name.clone(), key));
        if let Some(sent) = receipt.as_ref().and_then(|receipt| self.keys.get(receipt)) {
            return sent.clone().map(|_| SignalSent { duplicate: true });
        }
        if mode == Append {
            let number = self.series.entry((id, name.clone())).and_modify(|count| *count += 1).or_insert(1);
            name = format!("{name}#{number}");
        }
        let mut sent = self.signal(id, name, value);
        if is_event && sent.as_ref().is_ok_and(|sent| sent.duplicate) {
            let text = "the job already has another signal with this name".to_owned();
            sent = Err(ApiError::too_late(TooLate::AlreadySignalled, text));
        }
        self.keys.extend(receipt.map(|receipt| (receipt, sent.clone())));
        sent
    }

    fn signal(&mut self, id: JobId, name: String, value: Payload) -> Result<SignalSent, ApiError> {
        let duplicate = match self.get(id, &name).map(|step| step.state) {
            None => false,
            Some(StepState::Signalled) => true,
            Some(state) => {
                let text = format!("the step {name:?} is already {}", state.name());
                return Err(ApiError::too_late(TooLate::TimedOut, text));
            }
        };
        if !duplicate {
            self.put(id, name, StepState::Signalled, Some(value));
        }
        Ok(SignalSent { duplicate })
    }

    /// Ends the waits whose signals are there. A wait times out only when the job is suspended.
    fn check(&mut self, id: JobId, waits: &[OpenWait]) -> Vec<StepView> {
        for wait in waits {
            if let Some(value) = self.signal_for(id, wait).filter(|_| self.get(id, &wait.name).is_none()) {
                self.put(id, wait.name.clone(), StepState::Signalled, Some(value));
            }
        }
        self.ended(id, waits)
    }

    fn ended(&self, id: JobId, waits: &[OpenWait]) -> Vec<StepView> {
        let mut ended = Vec::from_iter(waits.iter().filter_map(|wait| self.get(id, &wait.name).cloned()));
        ended.sort_by_key(|wait| wait.at);
        ended
    }

    /// Ends a wait, but tells the handler that its job is suspended. The handler then runs again from the
    /// top, as it does with a server, so that a test notices effects outside of steps. The waits are sorted
    /// by their deadlines.
    fn wait(&mut self, id: JobId, waits: &[OpenWait]) -> Result<Vec<StepView>, ApiError> {
        let ended = self.ended(id, waits);
        if !ended.is_empty() {
            return Ok(ended);
        }
        let is_closed = |signal: &String| {
            signal.rsplit_once('#').is_some_and(|(series, _)| self.closed.contains(&(id, series.to_owned())))
        };
        let times_out =
            |wait: &&OpenWait| wait.deadline(now()).is_some() || wait.signals.iter().any(is_closed);
        if let Some((wait, value)) = waits.iter().find_map(|wait| Some((wait, self.signal_for(id, wait)?))) {
            self.put(id, wait.name.clone(), StepState::Signalled, Some(value));
        } else if let Some(wait) = waits.iter().find(times_out) {
            self.put(id, wait.name.clone(), StepState::TimedOut, None);
        } else {
            let name = waits.first().map_or("", |wait| &wait.name);
            let text = format!("the job would wait for {name:?} for ever; call Fake::signal before it runs");
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        Ok(Vec::new())
    }

    fn signal_for(&self, id: JobId, wait: &OpenWait) -> Option<Payload> {
        let sent = wait
            .signals
            .iter()
            .filter_map(|name| self.get(id, name).filter(|it| it.value.is_some()))
            .min_by_key(|it| it.at);
        let for_all = || wait.signals.iter().find_map(|name| self.for_all.get_key_value(name));
        let first = sent.and_then(|it| Some((&it.name, it.value.as_ref()?))).or_else(for_all);
        first.map(|(name, value)| first_signal(name, value)).or_else(|| self.for_all.get(&wait.name).cloned())
    }

    /// Returns a wait or a signal.
    fn get(&self, id: JobId, name: &str) -> Option<&StepView> {
        self.jobs.get(&id)?.get(&(name.to_owned(), false))
    }

    fn put(&mut self, id: JobId, name: String, state: StepState, value: Option<Payload>) {
        self.last_at = now().max(self.last_at.plus_ms(1));
        let step = StepView { name: name.clone(), state, value, at: self.last_at, deadline: None };
        self.jobs.entry(id).or_default().insert((name, state == StepState::Saved), step);
    }
}

fn unsupported() -> ApiError {
    let text = "the fake client can only enqueue and keep steps; use windlass_scheduler::testing::TestServer for other requests";
    ApiError::new(ErrorCode::Unsupported, text)
}
