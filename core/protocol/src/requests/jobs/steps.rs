//! Defines the responses about the steps and signals of a job.

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::job::Payload;
use crate::names::named_enum;
use crate::requests::PayloadJson;
use crate::time::Timestamp;

named_enum! {
    /// What is stored for a job under a name.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Deserialize)]
    pub enum StepState {
        /// The handler has saved a value.
        Saved = "saved",
        /// The job was suspended until a signal arrives or the deadline passes.
        Suspended = "suspended",
        /// A signal has arrived.
        Signalled = "signalled",
        /// The deadline has passed without a signal. A sleep also ends in this state.
        TimedOut = "timed_out",
    }
}

/// The two kinds of records of a job, which have separate names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    /// A saved value.
    Step,
    /// A wait or a signal.
    Wait,
}

impl StepState {
    /// Returns the kind of a record in this state.
    pub fn kind(self) -> StepKind {
        if self == StepState::Saved { StepKind::Step } else { StepKind::Wait }
    }
}

/// The steps that a loop no longer needs after a turn. Together they may have up to 1,000 names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Forgotten {
    /// The names of saved values.
    pub steps: Vec<String>,
    /// The names of waits and signals.
    pub waits: Vec<String>,
}

impl Forgotten {
    /// Returns each name with its kind.
    pub fn names(&self) -> impl Iterator<Item = (&String, StepKind)> {
        let steps = self.steps.iter().map(|name| (name, StepKind::Step));
        steps.chain(self.waits.iter().map(|name| (name, StepKind::Wait)))
    }
}

/// A saved value, a wait or a signal of a job.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Step))]
pub struct StepView {
    /// The name.
    pub name: String,
    /// The state.
    pub state: StepState,
    /// The saved value or the value of the signal. Null in the other states.
    #[serde(serialize_with = "value_json", deserialize_with = "json_value")]
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub value: Option<Payload>,
    /// When the step reached its state.
    pub at: Timestamp,
    /// When a `suspended` wait times out. For a wait that was over before it began, it is the time of its
    /// deadline or signal, by which it is ordered instead of by `at`. Otherwise it is null.
    pub deadline: Option<Timestamp>,
}

impl StepView {
    /// Returns the name of the signal that has ended this wait for the first of several, if it is one.
    pub fn taken_signal(&self) -> Option<String> {
        #[derive(serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct First {
            signal: String,
            #[serde(rename = "value")]
            _value: serde::de::IgnoredAny,
        }
        let value = self.value.as_ref().filter(|_| self.state == StepState::Signalled)?;
        serde_json::from_slice::<First>(&value.data).ok().map(|first| first.signal)
    }
}

fn json_value<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Payload>, D::Error> {
    let json = Option::<Box<serde_json::value::RawValue>>::deserialize(from)?;
    Ok(json.map(|json| Payload::json(json.get().to_owned())))
}

fn value_json<S: Serializer>(value: &Option<Payload>, serializer: S) -> Result<S::Ok, S::Error> {
    value.as_ref().map(PayloadJson).serialize(serializer)
}

/// One page of the steps and signals of a job, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StepPage {
    /// The steps.
    pub steps: Vec<StepView>,
    /// The cursor for the next page, or null if this is the last page.
    pub next: Option<String>,
}

/// The result of sending a signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SignalSent {
    /// Whether the job already had this signal. Its first value stays.
    pub duplicate: bool,
}
