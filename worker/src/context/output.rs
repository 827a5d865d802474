//! Gathers the output of a running job, and sends it in the background.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::time::Duration;

use serde::Serialize;
use tokio::runtime::Handle;
use tokio::sync::watch;
use windlass_protocol::limits;
use windlass_protocol::output::{Emitted, JobProgress, JsonText};
use windlass_protocol::requests::ops::EmitOutput;
use windlass_protocol::requests::{ErrorCode, RetryAdvice};

use super::{JobCtx, lease_of};
use crate::log;
use crate::steps::threads::StepScope;
use crate::stop::StopLevel;

/// How long events are gathered before they are sent.
const GATHER_TIME: Duration = Duration::from_millis(10);
/// The pause before a refused request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a stopping worker waits for a job's output to be stored.
const STOP_WAIT: Duration = Duration::from_millis(500);
/// A request takes no further event at this size, in bytes.
const REQUEST_BYTES: usize = 128 * 1024;

/// The output of a run. A job without output allocates nothing.
#[derive(Debug, Default)]
pub(crate) struct Output(OnceLock<watch::Sender<UnsentOutput>>);

#[derive(Debug, Default)]
struct UnsentOutput {
    /// The next requests, each with its size in bytes.
    requests: VecDeque<(EmitOutput, usize)>,
    bytes: usize,
    /// The number of events so far, including dropped ones.
    count: u64,
    /// The numbers of requests that were begun, that have ended, and that a caller waits for.
    begun: u64,
    ended: u64,
    awaited: u64,
    is_sending: bool,
    is_closed: bool,
}

impl UnsentOutput {
    /// Adds an event. `None` stands for one that is dropped, which the server sees from the next index.
    fn push(&mut self, job: &JobCtx, event: Option<Emitted>) {
        let is_needed = |it: &Emitted| it.progress.is_some() || it.discard.is_some();
        let event =
            event.filter(|it| is_needed(it) || self.bytes <= limits::OUTPUT_BYTES_MAX && !it.is_too_large());
        self.count += u64::from(event.is_none());
        let takes_it = |(call, bytes): &(EmitOutput, usize)| {
            call.events.is_empty() || event.is_some() && *bytes < REQUEST_BYTES
        };
        if !self.requests.back().is_some_and(takes_it) {
            let call = EmitOutput { lease: lease_of(&job.0.delivery), index: None, events: Vec::new() };
            self.requests.push_back((call, 0));
            self.begun += 1;
        }
        let Some((call, bytes)) = self.requests.back_mut() else { return };
        if call.events.is_empty() {
            call.index = Some(self.count);
        }
        let Some(event) = event else { return };
        if event.progress.is_none() {
            self.count += 1;
            self.bytes += event.bytes();
            *bytes += event.bytes();
        } else if let Some(earlier) = call.events.iter().rposition(|it| it.progress.is_some()) {
            call.events.remove(earlier);
        }
        call.events.push(event);
    }

    fn pop(&mut self) -> Option<EmitOutput> {
        let (call, bytes) = self.requests.pop_front()?;
        self.bytes -= bytes;
        Some(call)
    }
}

impl JobCtx {
    /// Adds a value to the job's output, which [`JobHandle::follow`](crate::JobHandle::follow) reads. The
    /// call does not wait, and all values are stored before the next step is saved or the job ends.
    ///
    /// The job never fails for its output. A value is dropped, and the readers are told, if it is not JSON,
    /// has more than 64 KiB, or exceeds the job's limit of 8 MiB. It belongs to the step whose future makes
    /// the call, so emit there or in [`JobCtx::blocking`], and not from another task.
    ///
    /// ```
    /// async fn answer(question: String, job: windlass_worker::JobCtx) {
    ///     question.split_inclusive(' ').for_each(|word| job.emit(word));
    /// }
    /// # let _ = answer;
    /// ```
    pub fn emit<T: Serialize + ?Sized>(&self, value: &T) {
        let StepScope { step, in_loop, .. } = StepScope::of(self);
        self.push_output(to_json(value).map(|value| Emitted {
            value: Some(value),
            step,
            in_loop,
            ..Emitted::default()
        }));
    }

    /// Adds a log line to the job's output. Unlike a value, it is not superseded by a later run.
    pub fn emit_log(&self, line: impl Into<String>) {
        self.push_output(Some(Emitted { log: Some(line.into()), ..Emitted::default() }));
    }

    /// Returns whether the job has the option [`live_log`](crate::Job::live_log).
    pub fn has_live_log(&self) -> bool {
        self.meta().live_log
    }

    /// Like [`JobCtx::try_progress`], with a value. It is left out if its JSON has more than 1,024 bytes.
    pub fn progress_with<T: Serialize + ?Sized>(&self, percent: u8, message: impl Into<String>, data: &T) {
        self.push_progress(JobProgress::new(percent, message.into(), to_json(data)));
    }

    pub(super) fn push_progress(&self, progress: JobProgress) {
        if !self.is_replaying() {
            self.push_output(Some(Emitted { progress: Some(progress), ..Emitted::default() }));
        }
    }

    /// Supersedes the values of a step that has failed. Those of a cancelled job stay.
    pub(crate) fn discard_output(&self, step: &str) {
        if self.has_output() && self.0.stop.reason().is_none() {
            self.push_output(Some(Emitted { discard: Some(step.to_owned()), ..Emitted::default() }));
        }
    }

    /// Returns whether this run has emitted something, and the server takes it.
    pub(crate) fn has_output(&self) -> bool {
        self.0.output.0.get().is_some_and(|unsent| !unsent.borrow().is_closed)
    }

    fn unsent(&self) -> &watch::Sender<UnsentOutput> {
        self.0.output.0.get_or_init(watch::Sender::default)
    }

    fn push_output(&self, event: Option<Emitted>) {
        let mut needs_sender = false;
        self.unsent().send_if_modified(|unsent| {
            if !unsent.is_closed {
                unsent.push(self, event);
                needs_sender = !std::mem::replace(&mut unsent.is_sending, true);
            }
            false
        });
        if needs_sender {
            self.0.client.runtime().unwrap_or_else(Handle::current).spawn(self.clone().send_output());
        }
    }

    /// Waits until the events so far are stored, or cannot be.
    pub(crate) async fn flush_output(&self) {
        if self.has_output() {
            Box::pin(self.wait_for_output()).await;
        }
    }

    async fn wait_for_output(&self) {
        let (mut changes, begun) = (self.unsent().subscribe(), self.unsent().borrow().begun);
        self.unsent().send_modify(|unsent| unsent.awaited = unsent.awaited.max(begun));
        let _paused = crate::client::PausedTimeouts::of(self);
        let stopped = async {
            self.0.stop.raised(Some(StopLevel::Shutdown)).await;
            tokio::time::sleep(STOP_WAIT).await;
        };
        tokio::select! {
            _ = changes.wait_for(|unsent| unsent.ended >= begun || unsent.is_closed) => {}
            () = stopped => {}
        }
    }

    async fn send_output(self) {
        let (mut changes, mut is_sending) = (self.unsent().subscribe(), true);
        while is_sending {
            let is_urgent =
                |unsent: &UnsentOutput| unsent.awaited > unsent.ended || unsent.requests.len() > 1;
            let _ = tokio::time::timeout(GATHER_TIME, changes.wait_for(is_urgent)).await;
            let mut next = None;
            self.unsent().send_modify(|unsent| next = unsent.pop());
            let is_stored = self.send_events(next.expect("the sender ends after the last request")).await;
            self.unsent().send_modify(|unsent| {
                is_sending = is_stored && !unsent.requests.is_empty();
                (unsent.is_sending, unsent.is_closed) = (is_sending, !is_stored);
                unsent.ended += 1;
            });
        }
    }

    /// Sends a request until it is stored. Returns `false` if the server takes no output of this run.
    async fn send_events(&self, call: EmitOutput) -> bool {
        loop {
            let Err(error) = self.own_client().call(call.clone()).await else { return true };
            if error.code() == Some(ErrorCode::StaleLease) || self.0.stop.reason() >= Some(StopLevel::Now) {
                return false;
            }
            if error.retry() == RetryAdvice::Never {
                log::warning!(id = %self.id(), %error, "the output of the job is dropped");
                return false;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

fn to_json<T: Serialize + ?Sized>(value: &T) -> Option<JsonText> {
    let json = crate::json::to_vec(value).and_then(|json| serde_json::from_slice(&json));
    json.inspect_err(|error| log::warning!(%error, "a value cannot be written as JSON, and is dropped")).ok()
}
