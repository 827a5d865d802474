//! Keeps the steps and signals of a [`Fake`](super::Fake) in memory. Every wait ends without delay.

use std::collections::{BTreeMap, HashMap};

use windlass_core::id::JobId;
use windlass_core::job::Payload;
use windlass_core::requests::{
    ApiError, ErrorCode, Forgotten, Response, SignalSent, StepKind, StepPage, StepState, StepView,
};

use crate::job::now;

#[derive(Debug, Default)]
pub(super) struct FakeSteps {
    /// The steps of each job, by their name and by whether they are saved values.
    jobs: HashMap<JobId, BTreeMap<(String, bool), StepView>>,
    /// The number of signals in each series.
    series: HashMap<(JobId, String), u64>,
    /// The signals that any job gets when it waits for them.
    pub(super) for_all: HashMap<String, Payload>,
}

impl FakeSteps {
    pub(super) fn has(&self, id: JobId) -> bool {
        self.jobs.contains_key(&id)
    }

    pub(super) fn list(&self, id: JobId) -> Response {
        let steps = self.jobs.get(&id).into_iter().flat_map(BTreeMap::values).cloned().collect();
        Response::Steps(StepPage { steps, next: None })
    }

    pub(super) fn save(&mut self, id: JobId, name: String, value: Payload) -> Response {
        self.put(id, name, StepState::Saved, Some(value));
        Response::Done { count: 1 }
    }

    pub(super) fn forget(&mut self, id: JobId, forgotten: &Forgotten) {
        let steps = self.jobs.entry(id).or_default();
        forgotten.names().for_each(|(name, kind)| _ = steps.remove(&(name.clone(), kind == StepKind::Step)));
    }

    pub(super) fn append(&mut self, id: JobId, series: &str, value: Payload) -> Result<Response, ApiError> {
        let number = *self.series.entry((id, series.to_owned())).and_modify(|count| *count += 1).or_insert(1);
        self.signal(id, format!("{series}#{number}"), value)
    }

    pub(super) fn signal(&mut self, id: JobId, name: String, value: Payload) -> Result<Response, ApiError> {
        let duplicate = match self.get(id, &name).map(|step| step.state) {
            None => false,
            Some(StepState::Signalled) => true,
            Some(state) => {
                let text = format!("the step {name:?} is already {}", state.name());
                return Err(ApiError::new(ErrorCode::Conflict, text));
            }
        };
        if !duplicate {
            self.put(id, name, StepState::Signalled, Some(value));
        }
        Ok(Response::SignalSent(SignalSent { duplicate }))
    }

    /// Ends the wait, but tells the handler that its job is suspended. The handler then runs again from the
    /// top, as it does with a server, so that a test notices effects outside of steps.
    pub(super) fn wait(
        &mut self,
        id: JobId,
        name: String,
        signals: &[String],
        timeout_ms: Option<u64>,
    ) -> Result<Response, ApiError> {
        if let Some(ended) = self.get(id, &name) {
            return Ok(Response::Step(Box::new(ended.clone())));
        }
        let first = signals.iter().find_map(|signal| {
            let sent = self.get(id, signal).and_then(|sent| sent.value.as_ref());
            let value = String::from_utf8_lossy(&sent.or(self.for_all.get(signal))?.data);
            Some(Payload::json(format!(
                r#"{{"signal":{},"value":{value}}}"#,
                serde_json::Value::from(&**signal)
            )))
        });
        let ended = match first.or_else(|| self.for_all.get(&name).cloned()) {
            Some(value) => self.put(id, name, StepState::Signalled, Some(value)),
            None if timeout_ms.is_some() => self.put(id, name, StepState::TimedOut, None),
            None => {
                let text =
                    format!("the job would wait for {name:?} for ever; call Fake::signal before it runs");
                return Err(ApiError::new(ErrorCode::Invalid, text));
            }
        };
        Ok(Response::Step(Box::new(StepView { state: StepState::Suspended, value: None, ..ended })))
    }

    /// Returns a wait or a signal.
    fn get(&self, id: JobId, name: &str) -> Option<&StepView> {
        self.jobs.get(&id)?.get(&(name.to_owned(), false))
    }

    fn put(&mut self, id: JobId, name: String, state: StepState, value: Option<Payload>) -> StepView {
        let step = StepView { name: name.clone(), state, value, at: now(), deadline: None };
        self.jobs.entry(id).or_default().insert((name, state == StepState::Saved), step.clone());
        step
    }
}
