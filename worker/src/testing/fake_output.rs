//! Keeps the output of one job of a [`Fake`](super::Fake), by the rules of the server.

use windlass_protocol::job::{JobState, Payload};
use windlass_protocol::output::{JobProgress, OutputContent, OutputHead, Run, write_progress};
use windlass_protocol::requests::ops::{EmitOutput, FollowedJob, OutputPage};
use windlass_protocol::wire::Token;

#[derive(Debug, Default)]
pub(super) struct FakeOutput {
    head: OutputHead,
    events: Vec<OutputContent>,
    last_progress: Option<String>,
    end: Option<JobState>,
    /// The number of runs. A test may run the same attempt twice, so their tokens do not tell them apart.
    runs: u64,
    /// The reports that were sent with the output.
    pub(super) progress: Vec<(u8, String)>,
}

impl FakeOutput {
    pub(super) fn begin_run(&mut self) {
        (self.runs, self.end) = (self.runs + 1, None);
    }

    fn run(&self, has_steps: bool) -> Run {
        Run { token: Token { epoch: 1, delivery: self.runs }, has_steps, compensates: false }
    }

    pub(super) fn emit(&mut self, call: EmitOutput, has_steps: bool) {
        if let Some((offset, progress)) = self.head.emit(self.run(has_steps), call.index, call.events, true) {
            self.last_progress = Some(write_progress(offset, &progress));
            self.progress.push((progress.percent, progress.message));
        }
    }

    pub(super) fn set_progress(&mut self, percent: u8, message: String) {
        // Such a report precedes the output of its run, but the fake may get it later.
        if self.progress.is_empty() {
            self.last_progress = Some(write_progress(0, &JobProgress::new(percent, message, None)));
        }
    }

    pub(super) fn save(&mut self, name: &str, value: &Payload) {
        self.head.save(self.run(true), name, value);
    }

    pub(super) fn end(&mut self, state: Option<JobState>) {
        if state == Some(JobState::Succeeded) {
            self.head.succeed(self.run(false));
        }
        self.end = state;
    }

    pub(super) fn read(&mut self, reader: &FollowedJob) -> OutputPage {
        self.events.extend(self.head.take_events());
        let mut page = OutputPage::at(reader.offset);
        page.extend(0, self.events.clone());
        page.complete(reader, self.last_progress.as_deref(), self.end.map(Some));
        page
    }
}
