//! Defines the calls about the steps, waits and signals of jobs.

use serde::{Deserialize, Serialize};

use crate::id::{InvalidName, JobId, QueueName};
use crate::job::{JobSpec, Payload, WaitType};
use crate::json::millis;
use crate::requests::leases::LeaseRef;
use crate::requests::{Forgotten, NodeRef, StepView};
use crate::time::Timestamp;
use crate::unique::{UniqueKey, UniqueScope};

/// Saves a step of a running job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SaveValue {
    /// The job's lease.
    pub lease: LeaseRef,
    /// The name of the step.
    pub name: String,
    /// Any JSON value of up to 4 MiB.
    #[serde(with = "json_payload")]
    pub value: Payload,
    /// The steps and waits to delete in the same commit, unless the value is unchanged.
    pub forget: Option<Forgotten>,
    /// Further waits to delete with `forget`. A signal with such a name stays, unless it was sent for a turn.
    #[serde(default)]
    pub abandon: Vec<String>,
    /// A series that takes no further signals.
    pub close: Option<String>,
    /// Whether the job's attempts stay as they are. By default a new step resets them.
    #[serde(default)]
    pub keep_attempts: bool,
    /// The earliest time that the step may get, in milliseconds since 1970. It gives the job the header
    /// `windlass-step-order`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before_ms: Option<Timestamp>,
}

impl SaveValue {
    /// Creates the call without options.
    pub fn new(lease: LeaseRef, name: String, value: Payload) -> SaveValue {
        SaveValue {
            lease,
            name,
            value,
            forget: None,
            abandon: Vec::new(),
            close: None,
            keep_attempts: false,
            not_before_ms: None,
        }
    }
}

/// Confirms that a value is saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StepSaved {
    /// Always 1.
    pub count: u64,
    /// Present if the job was cancelled and has asked to be woken. Let its running steps finish, and
    /// then release it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
    /// Present if the job has `keep_expiry` and that time has passed. Release it instead of beginning a step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expired: bool,
    /// The time of the step, in milliseconds since 1970. Present if the request had `not_before_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
}

impl StepSaved {
    /// The result of a save after which the job simply goes on.
    pub const PLAIN: StepSaved = StepSaved { count: 1, cancelled: false, expired: false, at: None };
}

/// A wait of a running job. The first request with its name fixes its deadline.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OpenWait {
    /// The name of the wait, and of its signal unless there are `signals`.
    pub name: String,
    /// How long to wait, in milliseconds. Defaults to no limit.
    #[serde(default, deserialize_with = "millis")]
    pub timeout_ms: Option<u64>,
    /// When the wait times out, in milliseconds since 1970. With `timeout_ms`, the earlier one applies.
    pub until_ms: Option<Timestamp>,
    /// Waits for the first of up to 16 signals. The value is then `{"signal", "value"}`.
    #[serde(default)]
    pub signals: Vec<String>,
    /// The wait's type in the job's `waiting_for`: `signal`, which is the default, `sleep` or `step_retry`.
    #[serde(default, rename = "type", skip_serializing_if = "WaitType::is_signal")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub purpose: WaitType,
    /// With the type `step_retry`: the name of the step that has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
}

impl OpenWait {
    /// Creates a wait for the first of `signals`, or for its own name if there are none.
    pub fn new(name: String, signals: Vec<String>, timeout_ms: Option<u64>) -> OpenWait {
        OpenWait { name, timeout_ms, signals, ..OpenWait::default() }
    }

    /// Returns the deadline of the wait if it begins `now`. It may have passed.
    pub fn deadline(&self, now: Timestamp) -> Option<Timestamp> {
        self.timeout_ms.map(|ms| now.plus_ms(ms)).into_iter().chain(self.until_ms).min()
    }
}

/// Returns those of a running job's waits that have ended, or suspends the job until one does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AwaitAny {
    /// The job's lease.
    pub lease: LeaseRef,
    /// 1 to 256 waits with different names.
    pub waits: Vec<OpenWait>,
    /// Whether the job keeps running, and keeps its lease, although no wait has ended.
    #[serde(default)]
    pub keep_running: bool,
    /// Whether the job's attempts stay as they are. By default a suspension resets them.
    #[serde(default)]
    pub keep_attempts: bool,
    /// The earliest time that a new wait may get, in milliseconds since 1970. A wait that has not ended will
    /// end after this time. The job's steps are then ordered by their times in every run.
    pub not_before_ms: Option<Timestamp>,
}

impl AwaitAny {
    /// Creates the call without options.
    pub fn new(lease: LeaseRef, waits: Vec<OpenWait>) -> AwaitAny {
        AwaitAny { lease, waits, keep_running: false, keep_attempts: false, not_before_ms: None }
    }
}

/// The waits that have ended.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EndedWaits {
    /// The waits in the order of their ends, or only the first ones if their values are large. If there is
    /// none and the request may suspend the job, the job is suspended and its lease has ended.
    pub ended: Vec<StepView>,
    /// Present if the job was cancelled and has asked to be woken. Let its running steps finish, and
    /// then release it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
    /// The first wait of the request, if the job was suspended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(ignore))]
    pub suspended: Option<StepView>,
}

/// Whether a late call has woken its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobWoken {
    /// 1 if the job was woken, or 0 if it was not suspended.
    pub count: u64,
}

/// The job that gets a signal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Recipient {
    /// A job, and its queue if that is known.
    Job(JobId, Option<QueueName>),
    /// The job of a node.
    Node(NodeRef),
    /// The job that holds a unique key in a queue.
    Unique(QueueName, UniqueKey),
}

impl Recipient {
    /// Returns the job that holds the unique key of `job`. The kind may be empty if it is no part of the key.
    ///
    /// # Errors
    /// [`InvalidName`] if the job has no valid unique key.
    pub fn holder_of(queue: QueueName, mut job: JobSpec, now: Timestamp) -> Result<Recipient, InvalidName> {
        let missing = || InvalidName("give the option unique, which says how to find the job".to_owned());
        let unique = job.unique().ok_or_else(missing)?.clone();
        if job.kind.is_empty() && unique.per == UniqueScope::Kind {
            return Err(InvalidName("give the job's kind, which is part of its unique key".to_owned()));
        } else if job.kind.is_empty() {
            "any".clone_into(&mut job.kind);
        }
        job.validate(now)?;
        Ok(Recipient::Unique(queue, unique.key_of(&job.kind, &job.payload)))
    }
}

/// How a signal is stored. The job of a node takes only single signals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SignalMode {
    /// The signal is stored under its name, unless the job already has it.
    #[default]
    Single,
    /// The signal is the next one of a series, and is named `NAME#1`, `NAME#2` and so on.
    Append,
    /// The signal replaces the value of one that a waiting or dead job already has.
    Replace,
}

/// Begins the idempotency key that a library generates for one call, to cover its own retries. If the job has
/// ended, such a signal is recognised by its value, like one without a key.
pub const GENERATED_KEY_PREFIX: &str = "windlass-call-";

/// Whether the idempotency key of a signal names an event, and not only one call.
pub fn is_chosen_key(key: Option<&str>) -> bool {
    key.is_some_and(|key| !key.starts_with(GENERATED_KEY_PREFIX))
}

/// Sends a signal to a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SendSignal {
    /// The job.
    pub to: Recipient,
    /// The name of the signal, or of its series.
    pub name: String,
    /// How the signal is stored.
    #[serde(default)]
    pub mode: SignalMode,
    /// Any JSON value of up to 4 MiB.
    #[serde(with = "json_payload")]
    pub value: Payload,
    /// The idempotency key. A signal with the same recipient, name and key is a duplicate, also in a later
    /// turn and after the job has ended. See also [`GENERATED_KEY_PREFIX`].
    pub key: Option<String>,
    /// The turn that the job must be in, such as `turns:3` or `shops:1@pages:7`. By default any turn takes
    /// it.
    pub turn: Option<String>,
}

impl SendSignal {
    /// Creates the call for a single signal without options.
    pub fn new(to: Recipient, name: String, value: Payload) -> SendSignal {
        SendSignal { to, name, mode: SignalMode::Single, value, key: None, turn: None }
    }
}

/// Deletes the saved failures that have made jobs dead, so that a retry runs these steps again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResetFailures {
    /// Selects among the dead jobs, such as `kind:bill`.
    pub filter: String,
    /// The member `next` of the previous response.
    pub cursor: Option<String>,
    /// Leave the steps as they are, and instead allow jobs to be retried although their failure hook may have
    /// undone these steps.
    #[serde(default)]
    pub hooks: bool,
}

/// The result for one page of dead jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FailuresReset {
    /// The number of jobs that were changed.
    pub count: u64,
    /// The cursor for the next request, or null after the last page.
    pub next: Option<String>,
}

/// Embeds a payload in the JSON of a call without changing its text.
mod json_payload {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use serde_json::value::RawValue;

    use crate::job::Payload;
    use crate::requests::PayloadJson;

    pub(super) fn serialize<S: Serializer>(value: &Payload, out: S) -> Result<S::Ok, S::Error> {
        PayloadJson(value).serialize(out)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Payload, D::Error> {
        Box::<RawValue>::deserialize(from).map(|json| Payload::json(json.get().to_owned()))
    }
}
