//! Decides which emitted events are stored, and which earlier ones they supersede.
//!
//! Each value belongs to a *part*: a step, a turn of a loop, or the handler itself. A part is open until it
//! is saved, and only an open part can run again. A step then starts afresh. The code outside steps is
//! replayed, so its values are compared with those of the earlier run, and are stored only from the first
//! difference on. Saved steps in parallel branches return at once, so a replay may have another order. That
//! counts as a difference unless the new order would move the values behind those of a saved step.

use bincode::{Decode, Encode};

use super::page::hash;
use super::{Emitted, JobProgress, JsonText, OutputContent};
use crate::codec::Unencoded;
use crate::job::Payload;
use crate::limits::OUTPUT_BYTES_MAX;
use crate::step::StepFailure;
use crate::wire::Token;

/// The maximum number of open parts. The values of further parallel steps are never superseded.
const PARTS_MAX: usize = 256;
/// The number of values of a part that a replay can skip. Later ones are superseded and stored again.
const COMPARED_MAX: usize = 256;
/// The same before the first step. Most such jobs are never replayed, and the head is written with each
/// chunk.
const COMPARED_WITHOUT_STEPS_MAX: usize = 16;
/// The size of the values that a replay can repeat ahead of their turn, in bytes.
const EARLY_BYTES_MAX: usize = 16 * 1024;

/// The name of a part without values, whose `rest` is the offset at which a part with values was last saved.
/// No step has this name, and the released layout of the head has no field for the offset.
const LAST_SAVED: &str = "";

/// The run that emits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    /// The token of its lease.
    pub token: Token,
    /// Whether the job has steps or waits.
    pub has_steps: bool,
    /// Whether the job was woken by its cancellation.
    pub compensates: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
struct Part {
    name: Option<String>,
    /// The hashes and offsets of the first values. A step has none.
    compared: Vec<(u32, u64)>,
    /// The offset of the first value after those.
    rest: Option<u64>,
    /// The number of values that this run has repeated, until it emits a new one.
    repeated: Option<usize>,
    /// The values that this run has repeated ahead of their turn. A difference supersedes their originals,
    /// so they are kept to be stored again.
    early: Vec<JsonText>,
}

impl Part {
    /// Counts a value as repeated, if an earlier run has emitted it. Only the values up to the offset
    /// `last_saved` may come in another order.
    fn repeats(&mut self, value: &JsonText, last_saved: Option<u64>) -> bool {
        let Some(count) = &mut self.repeated else { return false };
        let ahead = &self.compared[*count..];
        let movable = ahead.partition_point(|(_, offset)| Some(*offset) <= last_saved);
        let mut earlier = Vec::from_iter(ahead.iter().take(movable.max(1)).map(|(hash, _)| Some(*hash)));
        let found = self.early.iter().chain([value]).all(|value| {
            let wanted = Some(hash(value.as_str()));
            earlier.iter_mut().find(|it| **it == wanted).and_then(Option::take).is_some()
        });
        if !found || self.early.iter().map(|it| it.as_str().len()).sum::<usize>() > EARLY_BYTES_MAX {
            return false;
        }
        self.early.push(value.clone());
        if earlier[..self.early.len()].iter().all(Option::is_none) {
            *count += std::mem::take(&mut self.early).len();
        }
        true
    }
}

/// The state of a job's output. It is stored with each chunk, so a run can go on after a fail-over.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct OutputHead {
    /// The offset of the last event.
    end: u64,
    /// The sizes of the values and of the log lines, which have separate limits.
    bytes: [usize; 2],
    run: Option<Token>,
    /// The number of events that this run has sent.
    received: u64,
    /// Whether the reader has been told of a gap, and nothing was stored since.
    is_dropping: bool,
    /// The first run of the compensation. It does not repeat the handler's work, so it supersedes nothing.
    first_compensation: Option<Token>,
    parts: Vec<Part>,
    unwritten: Unencoded<Vec<OutputContent>>,
}

impl OutputHead {
    /// Returns the offset of the last event.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Takes the events that were added since the last call. They end at [`OutputHead::end`].
    pub fn take_events(&mut self) -> Vec<OutputContent> {
        std::mem::take(&mut self.unwritten)
    }

    /// Adds the events that follow the first `index` ones of a run, unless they were received before. Returns
    /// the last progress among them, with its offset.
    pub fn emit(
        &mut self,
        run: Run,
        index: Option<u64>,
        events: Vec<Emitted>,
        has_room: bool,
    ) -> Option<(u64, JobProgress)> {
        self.begin(run);
        let (mut index, mut progress) = (index.unwrap_or(self.received), None);
        if index > self.received {
            self.note_gap("the worker could not send it");
        }
        for event in events {
            let is_new = index >= self.received;
            index = index.saturating_add(event.progress.is_none().into());
            match event.progress {
                _ if !is_new => {}
                Some(reported) => progress = Some((self.end, reported)),
                None => self.add(run, event, has_room),
            }
        }
        self.received = self.received.max(index);
        progress
    }

    /// Closes the part of a step or turn that is saved with this value.
    pub fn save(&mut self, run: Run, name: &str, value: &Payload) {
        self.begin(run);
        self.close(Some(name), StepFailure::of(value).is_some_and(|failure| !failure.unsaved));
    }

    /// Supersedes the values that the successful run has not repeated.
    pub fn succeed(&mut self, run: Run) {
        // A run that begins only now has repeated nothing.
        self.begin(Run { has_steps: false, ..run });
        self.close(None, false);
    }

    /// Adds a log line of the server.
    pub fn log(&mut self, run: Run, line: String) {
        self.add(run, Emitted { log: Some(line), ..Emitted::default() }, true);
    }

    fn begin(&mut self, run: Run) {
        if self.run == Some(run.token) {
            return;
        }
        let mut parts = std::mem::take(&mut self.parts);
        if self.first_compensation == self.run {
            // A later run of the compensation must not supersede the handler's values either.
            parts.iter_mut().filter(|part| !part.compared.is_empty()).for_each(|part| self.end_replay(part));
        }
        self.run = Some(run.token);
        self.received = 0;
        self.first_compensation = self.first_compensation.or(run.compensates.then_some(run.token));
        for mut part in parts {
            (part.repeated, part.early) = (Some(0), Vec::new());
            if run.has_steps && !part.compared.is_empty() || part.name.as_deref() == Some(LAST_SAVED) {
                self.parts.push(part);
            } else {
                self.end_replay(&mut part);
            }
        }
    }

    fn add(&mut self, run: Run, event: Emitted, has_room: bool) {
        if let Some(step) = &event.discard {
            return self.close(Some(step), true);
        }
        let name = event.step.clone().or_else(|| event.in_loop.clone());
        if event.is_too_large() {
            self.note_gap("a value or line had more than 64 KiB");
        } else if let Some(value) = event.value.clone() {
            let mut part =
                self.take_part(name.as_deref()).unwrap_or_else(|| Part { name, ..Part::default() });
            self.add_value(run, &mut part, value, &event, has_room);
            if self.parts.len() < PARTS_MAX {
                self.parts.push(part);
            }
        } else if self.admits(&event, has_room) {
            self.push(OutputContent::Log { text: event.log.unwrap_or_default() });
        }
    }

    fn add_value(&mut self, run: Run, part: &mut Part, value: JsonText, event: &Emitted, has_room: bool) {
        let last_saved = self.parts.iter().find(|part| part.name.as_deref() == Some(LAST_SAVED));
        if part.repeats(&value, last_saved.and_then(|part| part.rest)) {
            return;
        }
        self.end_replay(part);
        if !self.admits(event, has_room) {
            return;
        }
        let hash = hash(value.as_str());
        self.push(OutputContent::Output { value, step: part.name.clone() });
        let max = if run.has_steps { COMPARED_MAX } else { COMPARED_WITHOUT_STEPS_MAX };
        if event.step.is_none() && part.rest.is_none() && part.compared.len() < max {
            part.compared.push((hash, self.end));
        } else {
            part.rest.get_or_insert(self.end);
        }
    }

    /// Counts an event if it may be stored, and otherwise tells the reader.
    fn admits(&mut self, event: &Emitted, has_room: bool) -> bool {
        let bytes = &mut self.bytes[usize::from(event.log.is_some())];
        if *bytes > OUTPUT_BYTES_MAX {
            return false;
        }
        if !has_room {
            self.note_gap("the quota was reached or the disk was low");
            return false;
        }
        *bytes += event.bytes();
        self.is_dropping = false;
        if *bytes > OUTPUT_BYTES_MAX {
            let what = if event.log.is_some() { "log lines" } else { "values" };
            self.note_gap(&format!(
                "the job's {what} have reached the limit of {} MiB",
                OUTPUT_BYTES_MAX >> 20
            ));
        }
        !self.is_dropping
    }

    fn take_part(&mut self, name: Option<&str>) -> Option<Part> {
        self.parts.iter().rposition(|part| part.name.as_deref() == name).map(|at| self.parts.remove(at))
    }

    fn close(&mut self, name: Option<&str>, has_failed: bool) {
        let Some(mut part) = self.take_part(name) else { return };
        if has_failed {
            return self.discard_from(&mut part, 0);
        }
        self.end_replay(&mut part);
        if self.parts.iter().any(|part| !part.compared.is_empty()) {
            self.take_part(Some(LAST_SAVED));
            self.parts.push(Part {
                name: Some(LAST_SAVED.to_owned()),
                rest: Some(self.end),
                ..Part::default()
            });
        }
    }

    /// Supersedes the values of earlier runs that this one has not repeated.
    fn end_replay(&mut self, part: &mut Part) {
        let Some(count) = part.repeated.take() else { return };
        if self.first_compensation == self.run {
            part.compared.truncate(count);
            (part.rest, part.early) = (None, Vec::new());
        }
        self.discard_from(part, count);
        for value in std::mem::take(&mut part.early) {
            let event = Emitted { value: Some(value.clone()), ..Emitted::default() };
            if self.admits(&event, true) {
                part.compared.push((hash(value.as_str()), self.end + 1));
                self.push(OutputContent::Output { value, step: part.name.clone() });
            }
        }
    }

    fn discard_from(&mut self, part: &mut Part, count: usize) {
        if let Some(since) = part.compared.get(count).map(|(_, offset)| *offset).or(part.rest.take()) {
            part.compared.truncate(count);
            self.push(OutputContent::Discard { step: part.name.clone(), since });
        }
    }

    fn note_gap(&mut self, reason: &str) {
        if !std::mem::replace(&mut self.is_dropping, true) {
            self.push(OutputContent::Dropped { reason: reason.to_owned() });
        }
    }

    fn push(&mut self, content: OutputContent) {
        self.end += 1;
        self.unwritten.push(content);
    }
}

#[cfg(test)]
#[path = "head_test.rs"]
mod tests;
