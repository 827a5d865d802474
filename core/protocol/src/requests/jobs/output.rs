//! Defines the events in the [output](crate::output) of a job, as a worker sends them and a reader gets them.

use bincode::{Decode, Encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use crate::job::{JobState, clip};
use crate::limits;
use crate::requests::JobView;

/// A JSON value as it was written, without line breaks.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JsonText(pub String);

impl JsonText {
    /// Returns the JSON.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Deserialises the value.
    ///
    /// # Errors
    /// Fails if the value does not have the type `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_str(&self.0)
    }
}

impl Serialize for JsonText {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        serde_json::from_str::<&RawValue>(&self.0).map_err(serde::ser::Error::custom)?.serialize(out)
    }
}

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<JsonText, D::Error> {
        // A line break would end a server-sent event. JSON has them only between its tokens.
        Box::<RawValue>::deserialize(from).map(|json| JsonText(json.get().replace(['\n', '\r'], "")))
    }
}

/// Deserialises an optional member so that `null` becomes `Some`, because a job may emit `null` as a value.
fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<JsonText>, D::Error> {
    JsonText::deserialize(from).map(Some)
}

/// The progress that a job has reported.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobProgress {
    /// From 0 to 100.
    #[cfg_attr(feature = "openapi", schema(maximum = 100))]
    pub percent: u8,
    /// A text of up to 512 bytes.
    #[serde(default)]
    pub message: String,
    /// Any JSON value of up to 1,024 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub data: Option<JsonText>,
}

impl JobProgress {
    /// Creates a report. It shortens a long message, and leaves out data that is too large.
    pub fn new(percent: u8, message: String, data: Option<JsonText>) -> JobProgress {
        let data = data.filter(|data| data.0.len() <= limits::PROGRESS_DATA_BYTES_MAX);
        JobProgress { percent: percent.min(100), message: clip(message, limits::PROGRESS_BYTES_MAX), data }
    }
}

pub(crate) fn read_progress(header: &str) -> Option<(u64, JobProgress)> {
    serde_json::from_str(header).ok()
}

impl JobView {
    /// Returns the last progress of any run. Unlike the field `progress`, it lasts across waits and retries.
    pub fn last_progress(&self) -> Option<JobProgress> {
        read_progress(self.meta.run.progress.as_ref()?).map(|(_, progress)| progress)
    }
}

/// Something that a running job adds to its output. It has one of `value`, `log`, `progress` and `discard`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Emitted {
    /// Any JSON value. It is dropped if it has more than 64 KiB.
    #[serde(deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    pub value: Option<JsonText>,
    /// The name of the step that emits the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The name of the loop whose turn emits the value outside its steps.
    #[serde(rename = "loop", skip_serializing_if = "Option::is_none")]
    pub in_loop: Option<String>,
    /// A log line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// The new progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<JobProgress>,
    /// The name of a step that has failed. Its values are superseded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discard: Option<String>,
}

impl Emitted {
    /// Returns the size that counts against the limits, in bytes.
    pub fn bytes(&self) -> usize {
        let texts = [self.value.as_ref().map(|it| &it.0), self.log.as_ref()].into_iter().flatten();
        limits::OUTPUT_EVENT_BYTES + texts.chain(self.names()).map(String::len).sum::<usize>()
    }

    /// Returns whether the value or line is too large to store.
    pub fn is_too_large(&self) -> bool {
        let text = self.value.as_ref().map(JsonText::as_str).or(self.log.as_deref());
        text.is_some_and(|text| text.len() > limits::OUTPUT_VALUE_BYTES_MAX)
    }

    /// Returns the names of the steps that the event refers to.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        [&self.step, &self.in_loop, &self.discard].into_iter().flatten()
    }
}

/// An event for a reader that follows a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EventJson")]
pub struct OutputEvent {
    /// The type and the content.
    #[serde(flatten)]
    pub content: OutputContent,
    /// The offset from which a reader continues after this event.
    pub offset: u64,
}

/// The content of an [`OutputEvent`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
// The position of a variant is stored, so append new ones.
pub enum OutputContent {
    /// The handler has emitted a value.
    Output {
        /// The value.
        value: JsonText,
        /// The step or loop that has emitted it.
        #[serde(skip_serializing_if = "Option::is_none")]
        step: Option<String>,
    },
    /// The handler has logged a line.
    Log {
        /// The line.
        text: String,
    },
    /// Earlier values are superseded. See [`OutputEvent::supersedes`].
    Discard {
        /// The `step` of these values.
        #[serde(skip_serializing_if = "Option::is_none")]
        step: Option<String>,
        /// The offset of the first one.
        since: u64,
    },
    /// Some output is missing at this place.
    Dropped {
        /// A sentence that says why.
        reason: String,
    },
    /// The progress has changed.
    Progress(JobProgress),
    /// The job has ended. This is the last event.
    End {
        /// The final state, or `None` if the job was deleted.
        #[serde(serialize_with = "final_state")]
        state: Option<JobState>,
    },
    /// A newer server has sent another type.
    Unknown,
}

fn final_state<S: Serializer>(state: &Option<JobState>, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(state.map_or("deleted", JobState::name))
}

impl OutputEvent {
    /// Returns whether this event tells the reader to discard an earlier one.
    pub fn supersedes(&self, earlier: &OutputEvent) -> bool {
        matches!((&self.content, &earlier.content),
            (OutputContent::Discard { step, since }, OutputContent::Output { step: of, .. })
                if step == of && earlier.offset >= *since)
    }

    /// Adds this event to the earlier ones, or removes those that it supersedes.
    pub fn apply_to(self, events: &mut Vec<OutputEvent>) {
        let OutputContent::Discard { since, .. } = self.content else { return events.push(self) };
        let first = events.partition_point(|earlier| earlier.offset < since);
        events.extract_if(first.., |earlier| self.supersedes(earlier)).for_each(drop);
    }

    /// Returns whether this is the last event.
    pub fn is_end(&self) -> bool {
        matches!(self.content, OutputContent::End { .. })
    }
}

/// Turns events into the text that a person reads.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct OutputText {
    /// Whether the last line is unfinished.
    pub is_within_line: bool,
}

impl OutputText {
    /// Returns the text of the next event. Strings are joined, and everything else gets a line of its own.
    pub fn of(&mut self, content: &OutputContent) -> String {
        let start = if self.is_within_line { "\n" } else { "" };
        let text = match content {
            OutputContent::Output { value, .. } => {
                value.parse().unwrap_or_else(|_| format!("{start}{}\n", value.0))
            }
            OutputContent::Log { text } => format!("{start}{}\n", without_colours(text)),
            OutputContent::Dropped { reason } => format!("{start}[output is missing: {reason}]\n"),
            OutputContent::Discard { .. } | OutputContent::End { .. } => start.to_owned(),
            _ => String::new(),
        };
        if !text.is_empty() {
            self.is_within_line = !text.ends_with('\n');
        }
        text
    }
}

/// Removes the sequences with which a command colours its text or erases a line.
fn without_colours(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |plain, part| {
        match part.trim_start_matches(|it| matches!(it, '0'..=';')).strip_prefix(['m', 'K']) {
            Some(rest) => plain + rest,
            None => plain + "\x1b[" + part,
        }
    })
}

/// An event of a job. Its members depend on its type.
// serde cannot read raw JSON inside a tagged enum.
#[derive(Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = OutputEvent))]
pub(crate) struct EventJson {
    /// `output`, `log`, `progress`, `discard`, `dropped` or `end`.
    r#type: String,
    /// The offset from which a reader continues after this event.
    offset: u64,
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    value: Option<JsonText>,
    step: Option<String>,
    text: Option<String>,
    since: Option<u64>,
    reason: Option<String>,
    percent: Option<u8>,
    message: Option<String>,
    #[cfg_attr(feature = "openapi", schema(value_type = Option<serde_json::Value>))]
    data: Option<JsonText>,
    state: Option<String>,
}

impl From<EventJson> for OutputEvent {
    fn from(json: EventJson) -> OutputEvent {
        let (step, message, data) = (json.step, json.message.unwrap_or_default(), json.data);
        let content = match json.r#type.as_str() {
            "output" => json.value.map(|value| OutputContent::Output { value, step }),
            "log" => json.text.map(|text| OutputContent::Log { text }),
            "discard" => json.since.map(|since| OutputContent::Discard { step, since }),
            "dropped" => json.reason.map(|reason| OutputContent::Dropped { reason }),
            "progress" => {
                json.percent.map(|percent| OutputContent::Progress(JobProgress { percent, message, data }))
            }
            "end" => json.state.map(|state| OutputContent::End { state: JobState::named(&state) }),
            _ => None,
        };
        OutputEvent { content: content.unwrap_or(OutputContent::Unknown), offset: json.offset }
    }
}
