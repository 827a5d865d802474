//! The typed fields of a job that records and frames hold as reserved `windlass-…` headers, and the only
//! conversion between the two forms.
//!
//! To add a field, add a row to one of the three tables. It is then stored, sent and counted. A header that
//! does not parse stays a plain header. Headers that were read are written back as they came, byte for byte.

mod pointers;

use std::borrow::Cow;
use std::collections::BTreeMap;

use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

pub use self::pointers::{Empty, Json, Sparse};
use super::unique::UniqueOption;
use super::{
    EndedJob, Job, JobOptions, Membership, OnCancel, ROUTING_KEY_BYTES_MAX, Stepping, WaitDetail, amqp, hook,
};
use crate::id::{JobId, WorkflowId};
use crate::limits::{HEADERS_BYTES_MAX, HEADERS_MAX, STEP_NAME_BYTES_MAX};
use crate::time::Timestamp;

/// The names of reserved headers that other code needs, to show or hide them or to search for them.
pub mod header {
    /// The beginning of every reserved name.
    pub const PREFIX: &str = "windlass-";
    /// Holds [`Metadata::group`](super::Metadata::group).
    pub const GROUP: &str = "windlass-group";
    /// Holds [`Metadata::needs`](super::Metadata::needs).
    pub const NEEDS: &str = "windlass-needs";
    /// Holds [`Metadata::unique`](super::Metadata::unique).
    pub const UNIQUE: &str = "windlass-unique";
    /// Holds [`Metadata::redeliver`](super::Metadata::redeliver).
    pub const REDELIVER: &str = "windlass-redeliver";
    /// Holds the options of a schedule, in the job of its stored record.
    pub(crate) const SCHEDULE_OPTIONS: &str = "windlass-schedule-options";
    /// Holds the error of a schedule, in the job of its view in a frame.
    pub(crate) const SCHEDULE_ERROR: &str = "windlass-schedule-error";
    /// Holds [`Envelope::exchange`](super::Envelope::exchange).
    pub const EXCHANGE: &str = "windlass-exchange";
    /// Holds [`Envelope::routing_key`](super::Envelope::routing_key).
    pub const ROUTING_KEY: &str = "windlass-routing-key";
    /// Holds [`Envelope::amqp_properties`](super::Envelope::amqp_properties).
    pub const AMQP_PROPERTIES: &str = "windlass-amqp-properties";
    /// Holds [`Envelope::stream_offset`](super::Envelope::stream_offset).
    pub const STREAM_OFFSET: &str = "windlass-offset";
    /// Holds [`Envelope::dead_letter_path`](super::Envelope::dead_letter_path).
    pub const DEAD_LETTER_PATH: &str = "windlass-dead-letter-path";
    /// Holds [`RunState::membership`](super::RunState::membership).
    pub const WORKFLOW: &str = "windlass-workflow";
    /// The person whom the job's data is about. It is stored like a header of the application.
    pub const SUBJECT: &str = "windlass-subject";
    /// Holds [`RunState::steps`](super::RunState::steps).
    pub const STEPS: &str = "windlass-steps";
    /// Holds [`RunState::hook`](super::RunState::hook).
    pub const HOOK: &str = "windlass-hook";
    /// Holds [`RunState::waiting_for`](super::RunState::waiting_for).
    pub const WAITING_FOR: &str = "windlass-waiting-for";
    /// Holds [`RunState::wait_details`](super::RunState::wait_details).
    pub const WAIT_DETAILS: &str = "windlass-wait-details";
    /// Holds [`RunState::ended`](super::RunState::ended).
    pub const ENDED: &str = "windlass-ended";
    /// The headers whose values a page or a command shows in a readable form of its own.
    pub const SHOWN_ELSEWHERE: [&str; 7] =
        [AMQP_PROPERTIES, OUTPUT, PROGRESS, WAITING_FOR, WAIT_DETAILS, HOOK, ENDED];
    /// Holds [`RunState::output`](super::RunState::output).
    pub const OUTPUT: &str = "windlass-output";
    /// Holds [`RunState::progress`](super::RunState::progress).
    pub const PROGRESS: &str = "windlass-progress";
}

/// The plain header with the name of the schedule that enqueued the job.
pub const HEADER_SCHEDULE: &str = "windlass-schedule";
/// The plain header with the scheduled time of the firing, in milliseconds since the Unix epoch. For a manual
/// firing without a scheduled time it holds the time of the request.
pub const HEADER_NOMINAL: &str = "windlass-nominal-ms";
/// The plain header that says what triggered the firing, `plan` or `manual`.
pub const HEADER_TRIGGER: &str = "windlass-trigger";

/// The number of digits of the largest `u64`.
const DIGITS_MAX: usize = 20;

/// Defines a struct whose fields are held in headers. A row is `field: Type = header;`. With `, free: N`, a
/// value of up to `N` bytes does not count against the limits on a job's headers. Every field that the server
/// adds to a confirmed job needs that, or a queue could refuse the job.
macro_rules! fields {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident {
            $($(#[$doc:meta])* $field:ident: $type:ty $(as $form:ty)? = $header:expr $(, free: $free:expr)?;)+
        }
        $(and { $($(#[$other_doc:meta])* $vis:vis $other:ident: $other_type:ty = $empty:expr;)+ })?
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, PartialEq, Eq, Default)]
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)+
            $($($(#[$other_doc])* $vis $other: $other_type,)+)?
        }

        impl Empty for $name {
            const EMPTY: &'static $name =
                &$name { $($field: <$type as Field<$($form)?>>::UNSET,)+ $($($other: $empty,)+)? };
        }

        impl $name {
            /// The name of each header, and the length up to which it is free.
            const ROWS: &'static [(&'static str, &'static [usize])] = &[$(($header, &[$($free)?]),)+];

            #[inline]
            fn for_each_own(&self, mut visit: impl FnMut(&'static str, &str)) {
                $(if let Some(text) = <$type as Field<$($form)?>>::write(&self.$field) {
                    visit($header, &text);
                })+
            }

            fn own_text(&self, name: &str) -> Option<Cow<'_, str>> {
                $(if name == $header {
                    return <$type as Field<$($form)?>>::write(&self.$field);
                })+
                None
            }

            fn read_own(&mut self, name: &str, text: String) -> Result<(), String> {
                $(if name == $header {
                    return <$type as Field<$($form)?>>::read(text).map(|value| self.$field = value);
                })+
                Err(text)
            }

            fn merge_own(&mut self, other: &$name) {
                $(if <$type as Field<$($form)?>>::write(&other.$field).is_some() {
                    self.$field.clone_from(&other.$field);
                })+
            }
        }
    };
}

fields! {
    /// The headers of a job, and the options and state that are stored and sent as further headers.
    pub struct Metadata {
        /// Whether steps and waits leave the expiry in place.
        keep_expiry: bool = "windlass-keep-expiry", free: 1;
        /// Whether the worker adds the log lines of the handler to the job's output.
        live_log: bool = "windlass-live-log", free: 1;
        /// In a schedule's job: whether a time that is less than a minute late fires after a restart too.
        fire_late: bool = "windlass-fire-late";
        /// Whether the job runs again without using an attempt if its worker is lost or stopped. By default
        /// it does if it has several attempts.
        redeliver: Option<bool> = header::REDELIVER, free: 1;
        /// The job's group as it was given. [`Metadata::group()`] returns the name that counts.
        group: Option<String> = header::GROUP;
        /// The labels that a worker must have, separated by commas. [`Metadata::needs()`] lists them.
        needs: Option<String> = header::NEEDS;
        /// The job's unique key, and what happens on a conflict.
        unique: Option<Json<UniqueOption>> = header::UNIQUE;
    }
    and {
        /// The application's headers. `traceparent` and `tracestate` carry the W3C trace context. Add a name
        /// that a client has chosen with [`Metadata::add_header`], because it may stand for a field.
        pub headers: Vec<(String, String)> = Vec::new();
        /// How the job reaches its queue.
        pub envelope: Sparse<Envelope> = Sparse(None);
        /// The state that only the server writes.
        pub run: Sparse<RunState> = Sparse(None);
        places: HeaderPositions = HeaderPositions(Vec::new());
    }
}

fields! {
    /// How a job reaches its queue: as a message, from a stream or an outbox, or as a dead letter.
    pub struct Envelope {
        /// The exchange to which the message is published.
        exchange: Option<String> = header::EXCHANGE, free: ROUTING_KEY_BYTES_MAX;
        /// The message's routing key.
        routing_key: Option<String> = header::ROUTING_KEY, free: ROUTING_KEY_BYTES_MAX;
        /// The [properties](amqp) of an AMQP message, in Base64.
        amqp_properties: Option<String> = header::AMQP_PROPERTIES, free: amqp::ENCODED_BYTES_MAX;
        /// The offset of the stream message from which the job was made.
        stream_offset: Option<u64> = header::STREAM_OFFSET, free: DIGITS_MAX;
        /// In a stream: the subscriptions whose queues have got the message through a binding, separated by
        /// spaces. Readers never see it.
        bound_feeds: Option<String> = "windlass-bound";
        /// How the server recognises a request that is sent again. It is not stored.
        compare: Option<Compare> = "windlass-compare", free: 2;
        /// A digest of the value that a caller has enqueued under an idempotency key. A library sends it if
        /// equal values can give different payloads. The digest `*` matches every value.
        payload_digest: Option<String> = "windlass-payload-digest", free: 32;
        /// The namespace that an outbox row is meant for. Any other namespace refuses the row.
        namespace: Option<String> = "windlass-namespace";
        /// Whether the job becomes dead instead of expiring or being dropped, so that it can be forwarded to
        /// a dead-letter exchange.
        is_dead_lettered: bool as Marker = "windlass-dead-letter", free: 0;
        /// Whether the dead letter was originally an event about the end of a job.
        was_event: bool as Marker = "windlass-event";
        /// Hashes of the queues that a dead letter has passed through since it was last published or
        /// rejected, separated by commas. Cycle detection cannot use `x-death`, because clients send that
        /// back when they republish a message.
        dead_letter_path: Option<String> = header::DEAD_LETTER_PATH;
        /// The deleted queue in which a job of [`ORPHANS_QUEUE`](super::dead_letter::ORPHANS_QUEUE) has died.
        deleted_queue: Option<String> = "windlass-deleted-queue";
    }
}

fields! {
    /// The state of a job that only the server writes.
    pub struct RunState {
        /// The job's place in its workflow.
        membership: Option<Membership> = header::WORKFLOW, free: 64;
        /// Set if the job has steps or signals.
        steps: Option<Stepping> = header::STEPS, free: STEP_NAME_BYTES_MAX;
        /// The signals whose first ends the wait, if the job is suspended until one of several.
        awaits: Option<Json<Vec<String>>> = "windlass-awaits";
        /// The name and the signals of each further wait, if the job is suspended at several.
        other_waits: Option<Json<Vec<(String, Vec<String>)>>> = "windlass-waits";
        /// The type and the deadline of each wait at which the job is suspended, by its name.
        wait_details: Option<Json<BTreeMap<String, WaitDetail>>> = header::WAIT_DETAILS, free: HEADERS_BYTES_MAX;
        /// Only in a view of the job: the JSON of its [waits](crate::requests::JobView::waiting_for).
        waiting_for: Option<String> = header::WAITING_FOR, free: HEADERS_BYTES_MAX;
        /// The last wait whose signal has woken the job.
        woken_by: Option<String> = "windlass-woken-by", free: STEP_NAME_BYTES_MAX;
        /// The sequence number that the job had in its queue, if it was last suspended for a budget.
        position: Option<u64> = "windlass-position", free: DIGITS_MAX;
        /// Whether a worker has returned steps and waits in the order of their stored times. Later runs must
        /// do the same.
        has_step_order: bool = "windlass-step-order", free: 1;
        /// The calls that have come after a suspension and woken the job.
        late_calls: Option<Json<Vec<String>>> = "windlass-late-calls", free: HEADERS_BYTES_MAX;
        /// The signals that a node has got while it was held, with their values.
        early_signals: Option<Json<Vec<(String, Box<RawValue>)>>> = "windlass-signals";
        /// Set if the handler has asked to be woken by a cancellation.
        on_cancel: Option<OnCancel> = "windlass-on-cancel";
        /// When the job was woken to compensate.
        cancelled_at: Option<Timestamp> = "windlass-cancelled-at", free: DIGITS_MAX;
        /// The signals of the waits for the first of several that a cancellation has interrupted.
        interrupted_signals: Option<Json<Vec<String>>> = "windlass-interrupted-signals", free: HEADERS_BYTES_MAX;
        /// Whether the job's cancellation starts no failure hook, because the job was terminated, replaced or
        /// already dead.
        skips_hook: bool = "windlass-skips-hook", free: 1;
        /// Whether the job is dead and must not be retried, because its failure hook may undo its steps.
        is_closed: bool = "windlass-closed", free: 1;
        /// The job's latest failure hook. In a hook, it is the one before it.
        hook: Option<JobId> = header::HOOK, free: 36;
        /// In a failure hook: the job that has ended.
        ended: Option<Json<EndedJob>> = header::ENDED, free: hook::ENCODED_BYTES_MAX;
        /// Set if the job has output. The text tells its readers how the output has ended.
        output: Option<String> = header::OUTPUT, free: 64;
        /// The last progress, as a JSON pair of its offset in the output and the report.
        progress: Option<String> = header::PROGRESS, free: HEADERS_BYTES_MAX;
        /// The number of runs that have ended in a throttle.
        throttles: u32 = "windlass-throttles", free: 10;
        /// The number of returns to the queue that are no longer in the job's history.
        earlier_returns: u32 = "windlass-returns";
        /// Whether the job is the dead copy of a task that its consumer has acknowledged, and then reported
        /// as failed.
        is_failed_task: bool as Marker = "windlass-failed-task";
        /// The kind of an ended job that had an idempotency key, once its other details are no longer kept.
        ended_kind: Option<String> = "windlass-ended-kind";
    }
}

/// How the server recognises a job or message that is sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compare {
    /// On the first job or message of a request: the whole request is refused if one of its ids was already
    /// used with a different kind or payload.
    Content,
    /// The id was chosen, although it may look like a generated one. Streams then recognise it in any batch.
    Id,
}

/// The type of a field. `Form` selects one of several texts for the same type.
trait Field<Form = ()>: Sized {
    const UNSET: Self;
    /// Returns the text as the error unless [`write`](Field::write) would give it back.
    fn read(text: String) -> Result<Self, String>;
    /// Returns `None` if the field is unset.
    fn write(&self) -> Option<Cow<'_, str>>;
}

impl Field for Option<String> {
    const UNSET: Self = None;

    fn read(text: String) -> Result<Self, String> {
        Ok(Some(text))
    }

    #[inline]
    fn write(&self) -> Option<Cow<'_, str>> {
        self.as_deref().map(Cow::Borrowed)
    }
}

impl<T: DeserializeOwned> Field for Option<Json<T>> {
    const UNSET: Self = None;

    fn read(text: String) -> Result<Self, String> {
        match serde_json::from_str(&text) {
            Ok(value) => Ok(Some(Json::with_text(value, text))),
            Err(_) => Err(text),
        }
    }

    #[inline]
    fn write(&self) -> Option<Cow<'_, str>> {
        self.as_ref().map(|json| Cow::Borrowed(json.text()))
    }
}

impl Field for Option<Stepping> {
    const UNSET: Self = None;

    fn read(text: String) -> Result<Self, String> {
        Ok(Some(if text.is_empty() { Stepping::Active } else { Stepping::Suspended(text) }))
    }

    fn write(&self) -> Option<Cow<'_, str>> {
        self.as_ref().map(|state| state.awaited().unwrap_or_default().into())
    }
}

/// The form of a flag whose header has an empty value.
struct Marker;

/// Implements [`Field`] for types with a few values, each of which has a fixed text.
macro_rules! named {
    ($($type:ty $(as $form:ty)? = $unset:expr, $values:expr;)+) => {$(
        impl Field<$($form)?> for $type {
            const UNSET: Self = $unset;

            fn read(text: String) -> Result<Self, String> {
                $values.into_iter().find(|(_, name)| *name == text).map(|(value, _)| value).ok_or(text)
            }

            #[inline]
            fn write(&self) -> Option<Cow<'_, str>> {
                $values.into_iter().find(|(value, _)| value == self).map(|(_, name)| Cow::Borrowed(name))
            }
        }
    )+};
}

named! {
    bool = false, [(true, "1")];
    bool as Marker = false, [(true, "")];
    Option<bool> = None, [(Some(true), "1"), (Some(false), "0")];
    Option<Compare> = None, [(Some(Compare::Content), ""), (Some(Compare::Id), "id")];
    Option<OnCancel> = None, [
        (Some(OnCancel::Wake), "wake"),
        (Some(OnCancel::Requested), "requested"),
        (Some(OnCancel::Woken), "woken"),
    ];
}

/// Implements [`Field`] with a parser and a formatter. A text that parses, but would be written differently,
/// such as the number `007`, is not accepted.
macro_rules! parsed {
    ($($type:ty = $unset:expr, $parse:expr, $format:expr;)+) => {$(
        impl Field for $type {
            const UNSET: Self = $unset;

            fn read(text: String) -> Result<Self, String> {
                let parse: fn(&str) -> Self = $parse;
                let value = parse(&text);
                if value.write().as_deref() == Some(text.as_str()) { Ok(value) } else { Err(text) }
            }

            #[inline]
            fn write(&self) -> Option<Cow<'_, str>> {
                let format: fn(Self) -> Option<String> = $format;
                format(*self).map(Cow::Owned)
            }
        }
    )+};
}

parsed! {
    u32 = 0, |text| text.parse().unwrap_or(0), |count| (count > 0).then(|| count.to_string());
    Option<u64> = None, |text| text.parse().ok(), |number| Some(number?.to_string());
    Option<Timestamp> = None, |text| text.parse().ok().map(Timestamp), |at| Some(at?.0.to_string());
    Option<JobId> = None, |text| text.parse().ok(), |id| Some(id?.to_string());
    Option<Membership> = None, parse_membership, |of| of.map(format_membership);
}

fn parse_membership(text: &str) -> Option<Membership> {
    let mut parts = text.splitn(3, '/');
    let workflow = WorkflowId(parts.next()?.parse().ok()?);
    Some(Membership { workflow, node: parts.next()?.parse().ok()?, member: parts.next()?.parse().ok()? })
}

fn format_membership(Membership { workflow, node, member }: Membership) -> String {
    format!("{workflow}/{node}/{member}")
}

/// The positions of the reserved headers that were read. It is empty if they came in the order in which they
/// are written anyway. It has no meaning, so it is not compared.
#[derive(Debug, Clone, Default)]
struct HeaderPositions(Vec<HeaderPosition>);

impl PartialEq for HeaderPositions {
    fn eq(&self, _: &HeaderPositions) -> bool {
        true
    }
}

impl Eq for HeaderPositions {}

#[derive(Debug, Clone)]
struct HeaderPosition {
    name: &'static str,
    /// The number of plain headers before this one.
    after: usize,
    /// The value of a header whose field was already set. It has no effect, and ends with that field.
    repeated: Option<String>,
}

fn rows() -> impl Iterator<Item = &'static (&'static str, &'static [usize])> {
    Metadata::ROWS.iter().chain(Envelope::ROWS).chain(RunState::ROWS)
}

fn has_row(rows: &[(&str, &[usize])], name: &str) -> bool {
    rows.iter().any(|(known, _)| *known == name)
}

impl Metadata {
    /// Returns the fields that these headers set. It allocates nothing if there is no reserved header.
    pub fn fields_of(headers: &[(String, String)]) -> Sparse<Metadata> {
        let mut fields = Sparse::<Metadata>(None);
        for (name, value) in headers.iter().filter(|(name, _)| name.starts_with(header::PREFIX)) {
            fields.add_header(name.clone(), value.clone());
        }
        fields
    }

    /// Adds a header that a client has given. The first valid one with a reserved name sets its field.
    pub fn add_header(&mut self, name: String, value: String) {
        let Some(&(known, _)) = rows().find(|(known, _)| *known == name) else {
            return self.headers.push((name, value));
        };
        let place = HeaderPosition { name: known, after: self.headers.len(), repeated: None };
        if self.text_of(known).is_some() {
            if !self.places.0.iter().rev().any(|place| place.name == known) {
                self.places.0.push(place.clone());
            }
            return self.places.0.push(HeaderPosition { repeated: Some(value), ..place });
        }
        let read = match known {
            _ if has_row(Envelope::ROWS, known) => self.envelope.read_own(known, value),
            _ if has_row(RunState::ROWS, known) => self.run.read_own(known, value),
            _ => self.read_own(known, value),
        };
        match read {
            Ok(()) => {
                self.places.0.retain(|place| place.name != known);
                self.places.0.push(place);
            }
            Err(value) => self.headers.push((name, value)),
        }
    }

    /// Returns the value of the first of the [application's headers](Metadata::headers) with this name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns the value of a header as workers see it, which may be the text of a field.
    pub fn any_header(&self, name: &str) -> Option<Cow<'_, str>> {
        self.text_of(name).or_else(|| self.header(name).map(Cow::Borrowed))
    }

    fn text_of(&self, name: &str) -> Option<Cow<'_, str>> {
        self.own_text(name).or_else(|| self.envelope.own_text(name)).or_else(|| self.run.own_text(name))
    }

    /// Visits all headers as they are stored and sent, including those that hold fields.
    #[inline]
    pub(crate) fn for_each_header(&self, mut visit: impl FnMut(&str, &str)) {
        if !self.places.0.is_empty() {
            return self.for_each_in_place(&mut visit);
        }
        self.headers.iter().for_each(|(name, value)| visit(name, value));
        self.for_each_own(&mut visit);
        if self.envelope.0.is_some() || self.run.0.is_some() {
            self.for_each_nested(&mut visit);
        }
    }

    fn for_each_nested(&self, visit: &mut dyn FnMut(&str, &str)) {
        self.envelope.0.iter().for_each(|envelope| envelope.for_each_own(&mut *visit));
        self.run.0.iter().for_each(|run| run.for_each_own(&mut *visit));
    }

    #[cold]
    fn for_each_in_place(&self, visit: &mut dyn FnMut(&str, &str)) {
        let mut plain = self.headers.iter().enumerate().peekable();
        for place in &self.places.0 {
            while let Some((_, (name, value))) = plain.next_if(|(index, _)| *index < place.after) {
                visit(name, value);
            }
            if let Some(text) = self.text_of(place.name) {
                visit(place.name, place.repeated.as_deref().unwrap_or(&text));
            }
        }
        plain.for_each(|(_, (name, value))| visit(name, value));
        let mut visit_new = |name: &str, text: &str| {
            if self.places.0.iter().all(|place| place.name != name) {
                visit(name, text);
            }
        };
        self.for_each_own(&mut visit_new);
        self.for_each_nested(&mut visit_new);
    }

    /// Returns all headers as they are stored and sent.
    pub fn to_headers(&self) -> Vec<(String, String)> {
        let mut headers = Vec::new();
        self.for_each_header(|name, value| headers.push((name.to_owned(), value.to_owned())));
        headers
    }

    /// Returns the size of all headers in bytes, with `overhead` bytes for each.
    #[inline]
    pub fn bytes(&self, overhead: usize) -> usize {
        let mut bytes = 0;
        self.for_each_header(|name, value| bytes += name.len() + value.len() + overhead);
        bytes
    }

    /// Whether the headers, apart from the free ones, are within the limits.
    pub(super) fn fits_header_limits(&self) -> bool {
        let fits = |(count, bytes)| count <= HEADERS_MAX && bytes <= HEADERS_BYTES_MAX;
        let mut all = (0, 0);
        self.for_each_header(|name, value| all = (all.0 + 1, all.1 + name.len() + value.len()));
        fits(all) || fits(self.counted_headers())
    }

    /// Returns the number and total size of the headers that count against the limits.
    fn counted_headers(&self) -> (usize, usize) {
        let (mut count, mut bytes, mut seen) = (0, 0, 0_u64);
        self.for_each_header(|name, value| {
            let row = rows().enumerate().find(|(_, (known, _))| *known == name);
            let is_free = row.is_some_and(|(index, (_, free))| {
                let is_first = seen & 1 << index == 0;
                seen |= 1 << index;
                is_first && free.iter().any(|max| value.len() <= *max)
            });
            if !is_free {
                (count, bytes) = (count + 1, bytes + name.len() + value.len());
            }
        });
        (count, bytes)
    }

    /// Takes the fields that are set in `other`, and its headers, which replace those of the same name.
    pub fn merge(&mut self, other: Metadata) {
        self.merge_own(&other);
        other.envelope.0.iter().for_each(|envelope| self.envelope.merge_own(envelope));
        other.run.0.iter().for_each(|run| self.run.merge_own(run));
        self.headers.retain(|(name, _)| other.header(name).is_none());
        self.headers.extend(other.headers);
    }

    /// Removes the [`RunState`] and the repetitions of reserved headers, which a worker could mistake for
    /// values that the server has set.
    #[inline]
    pub fn remove_run_state(&mut self) {
        (self.run, self.places) = Default::default();
        self.headers.retain(|(name, _)| !has_row(RunState::ROWS, name));
    }
}

const _: () = assert!(
    Metadata::ROWS.len() + Envelope::ROWS.len() + RunState::ROWS.len() <= 64,
    "`counted_headers` needs a bit for each row"
);

impl From<Vec<(String, String)>> for Metadata {
    fn from(headers: Vec<(String, String)>) -> Metadata {
        if !headers.iter().any(|(name, _)| name.starts_with(header::PREFIX)) {
            return Metadata { headers, ..Metadata::default() };
        }
        let mut meta = Metadata::default();
        headers.into_iter().for_each(|(name, value)| meta.add_header(name, value));
        let mut later = rows();
        let is_usual = |place: &HeaderPosition| {
            place.after == meta.headers.len() && later.any(|(name, _)| *name == place.name)
        };
        if meta.places.0.iter().all(is_usual) {
            meta.places = HeaderPositions::default();
        }
        meta
    }
}

impl Metadata {
    /// Encodes the headers as a list of pairs, followed by `last`.
    fn encode_with<E: Encoder>(&self, last: Option<(&str, &str)>, out: &mut E) -> Result<(), EncodeError> {
        let mut count = usize::from(last.is_some());
        self.for_each_header(|_, _| count += 1);
        count.encode(out)?;
        let mut error = None;
        self.for_each_header(|name, value| {
            if let Err(failed) = (name, value).encode(out) {
                error = Some(failed);
            }
        });
        error.map_or(Ok(()), Err)?;
        last.map_or(Ok(()), |header| header.encode(out))
    }
}

impl Encode for Metadata {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.encode_with(None, encoder)
    }
}

impl<C> Decode<C> for Metadata {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Metadata, DecodeError> {
        match decode_only_group(decoder, ONLY_GROUP) {
            Some(meta) => Ok(meta),
            None => Vec::<(String, String)>::decode(decoder).map(Metadata::from),
        }
    }
}

/// The encoded headers before and after the name of a group.
type AroundGroup = (&'static [u8], &'static [u8]);
const ONLY_GROUP: AroundGroup = (b"\x01\x0ewindlass-group", b"");
const GROUP_AND_REDELIVERS: AroundGroup = (b"\x02\x0ewindlass-group", b"\x12windlass-redeliver\x011");

/// Decodes the usual headers of a job with a group, with one allocation. Consumes nothing if the headers have
/// another form.
#[inline]
fn decode_only_group<D: Decoder>(decoder: &mut D, (before, after): AroundGroup) -> Option<Metadata> {
    /// The greatest length that bincode writes as a single byte.
    const SHORT_MAX: u8 = 250;
    let (reader, start) = (decoder.reader(), before.len() + 1);
    let &[length @ ..=SHORT_MAX] = reader.peek_read(start)?.strip_prefix(before)? else { return None };
    let end = start + usize::from(length) + after.len();
    let group = str::from_utf8(reader.peek_read(end)?[start..].strip_suffix(after)?).ok()?.to_owned();
    reader.consume(end);
    Some(Metadata { group: Some(group), ..Metadata::default() })
}

bincode::impl_borrow_decode!(Metadata);

/// In JSON, the headers are a list of pairs. `redeliver: false` is left out, because no stored job has it as
/// a header, and so is `waiting_for`. The JSON of a job has members for them.
impl Serialize for Metadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_shown = |(name, value): &(String, String)| {
            name != header::WAITING_FOR && (name != header::REDELIVER || value != "0")
        };
        serializer.collect_seq(self.to_headers().into_iter().filter(is_shown))
    }
}

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Metadata, D::Error> {
        Vec::<(String, String)>::deserialize(deserializer).map(Metadata::from)
    }
}

/// The last header in the record of a job that [redelivers](Job::redelivers) by default.
const REDELIVERS: (&str, &str) = (header::REDELIVER, "1");
/// The encoding of options that have nothing but that header.
pub(super) const ONLY_REDELIVERS: &[u8] = b"\x01\0\0\0\0\0\0\x01\x12windlass-redeliver\x011";

/// Encodes the options of a job for its record.
#[inline]
pub(super) fn encode_options<E: Encoder>(job: &Job, encoder: &mut E) -> Result<(), EncodeError> {
    match job.options.as_deref() {
        None if job.redelivers => encoder.writer().write(ONLY_REDELIVERS),
        None => false.encode(encoder),
        Some(JobOptions { expires_at, timeout_ms, max_attempts, backoff, retention_ms, tags, meta }) => {
            (true, expires_at, timeout_ms, max_attempts, backoff, retention_ms, tags).encode(encoder)?;
            meta.encode_with(job.redelivers.then_some(REDELIVERS), encoder)
        }
    }
}

/// Decodes the options in a job's record, and [`Job::redelivers`].
pub(super) fn decode_options<D: Decoder>(
    decoder: &mut D,
) -> Result<(Option<Box<JobOptions>>, bool), DecodeError> {
    if decoder.reader().peek_read(ONLY_REDELIVERS.len()) == Some(ONLY_REDELIVERS) {
        decoder.reader().consume(ONLY_REDELIVERS.len());
        return Ok((None, true));
    }
    if !bool::decode(decoder)? {
        return Ok((None, false));
    }
    let (expires_at, timeout_ms, max_attempts, backoff, retention_ms, tags) = Decode::decode(decoder)?;
    let (meta, has_last) = decode_stored_headers(decoder)?;
    let mut options = JobOptions { expires_at, timeout_ms, max_attempts, backoff, retention_ms, tags, meta };
    let redelivers = has_last && options.redelivers_by_default();
    if !redelivers && has_last {
        let mut headers = options.meta.to_headers();
        headers.push((REDELIVERS.0.to_owned(), REDELIVERS.1.to_owned()));
        options.meta = Metadata::from(headers);
    }
    Ok((Some(Box::new(options)), redelivers))
}

/// Decodes the headers in a job's record without a final [`REDELIVERS`]. Returns whether they had one.
#[inline]
fn decode_stored_headers<D: Decoder>(decoder: &mut D) -> Result<(Metadata, bool), DecodeError> {
    if let Some(meta) = decode_only_group(decoder, GROUP_AND_REDELIVERS) {
        return Ok((meta, true));
    }
    let mut headers = Vec::<(String, String)>::decode(decoder)?;
    let last = headers.pop_if(|(name, value)| (name.as_str(), value.as_str()) == REDELIVERS);
    Ok((Metadata::from(headers), last.is_some()))
}

#[cfg(test)]
#[path = "metadata_test.rs"]
mod tests;
