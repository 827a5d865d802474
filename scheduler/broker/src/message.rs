//! Converts between AMQP messages and jobs. The body is the payload; exchange, routing key and properties are
//! headers of the job. Properties are stored as the bytes that were published, and
//! [decoded](windlass_core::job::amqp) for other protocols.
//!
//! With `x-windlass-eta`, a task that is due more than ten years ahead goes to a worker at once.

use std::cell::OnceCell;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::{BufMut, Bytes, BytesMut};
use windlass_core::id::QueueName;
use windlass_core::job::amqp::{self, FieldTable, FieldTableBuilder, FieldValue, values_of};
use windlass_core::job::{Job, JobSpec, Payload, RunAt, clip, header};
use windlass_core::limits;
use windlass_core::quantity::instant;
use windlass_core::requests::TOPIC_EXCHANGE;
use windlass_core::requests::preview;
use windlass_core::routing::EXPIRES_ON_ARRIVAL;
use windlass_core::routing::expiry_after;
use windlass_core::time::Timestamp;
use windlass_core::transfer::JobCopy;

use crate::routing::{HeaderValue, MessageFacts, QueueSettings, RoutingError, Targets};

/// The job kind of a message that has no `task` header, `type` property or routing key.
const KIND: &str = "message";

/// The message headers that set job options. They have the same effect in every other protocol.
const OPTION_HEADERS: [&str; 3] = [header::UNIQUE, header::GROUP, header::NEEDS];
/// The header that delays a message to a delayed exchange, in milliseconds.
const DELAY: &str = "x-delay";
/// The header that holds additional routing keys.
pub(crate) const CC: &str = "CC";
/// Like [`CC`], but this header is removed before the message is stored.
const BCC: &str = "BCC";
/// Maximum number of routing keys in the `CC` or `BCC` header. It is limited because all other connections
/// wait while the keys are routed.
const COPY_KEYS_MAX: usize = 1_024;

/// The reason why a message cannot become a job.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The flags of the properties announce more values than follow.
    #[error("the properties are truncated")]
    Truncated,
    /// A property or a header has an invalid value, or the message exceeds a limit.
    #[error("{0}")]
    Invalid(String),
}

fn refuse(text: String) -> MessageError {
    MessageError::Invalid(text)
}

/// Whether Celery's workers use this exchange for their events or control messages.
pub fn is_celery_control(exchange: &str) -> bool {
    exchange == "celeryev" || exchange.ends_with(".pidbox")
}

/// Returns whether a job was published as an AMQP message.
pub fn is_message(job: &Job) -> bool {
    job.meta().envelope.amqp_properties.is_some()
}

/// A message, as published or delivered.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Message {
    /// The exchange to which the message was published. The default exchange has an empty name.
    pub exchange: String,
    /// The routing key with which it was published.
    pub routing_key: String,
    /// The property flags and values in wire format.
    pub properties: Bytes,
    /// The content, which becomes the job's payload.
    pub body: Bytes,
    /// Whether the publisher gets the message back if no queue receives it.
    pub mandatory: bool,
}

/// The message properties that the server interprets. All other properties are passed through without
/// validation.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Properties {
    content_type: String,
    /// The application's headers.
    pub headers: FieldTable,
    priority: u8,
    /// The message's time to live in milliseconds, as text.
    pub(crate) expiration: Option<String>,
    /// The AMQP `type` property.
    kind: String,
    /// The user that the publisher claims to be.
    pub user_id: Option<String>,
}

impl Properties {
    /// Keeps `type` from becoming the kind of a message with a topic, because the handlers of subscribers are
    /// selected by matching their topics against the kind.
    pub fn prefer_topic_as_kind(&mut self, message: &Message) {
        if message.exchange == TOPIC_EXCHANGE && !message.routing_key.is_empty() {
            self.kind.clear();
        }
    }

    /// Decodes properties from their wire format.
    pub fn read(bytes: &Bytes) -> Result<Properties, MessageError> {
        let (mut read, mut count) = (Properties::default(), 0);
        for (bit, value) in amqp::values(bytes) {
            let text = || String::from_utf8_lossy(value).into_owned();
            count += 1;
            match bit {
                amqp::CONTENT_TYPE => read.content_type = text(),
                amqp::HEADERS => read.headers = FieldTable(bytes.slice_ref(value)),
                amqp::PRIORITY => read.priority = value[0],
                amqp::EXPIRATION => read.expiration = Some(text()),
                amqp::TYPE => read.kind = text(),
                amqp::USER_ID => read.user_id = Some(text()),
                _ => {}
            }
        }
        if bytes.len() < 2 || count < (amqp::flags(bytes) >> 2).count_ones() {
            return Err(MessageError::Truncated);
        }
        Ok(read)
    }

    /// The routing keys in the header `name`, which is `CC` or `BCC`.
    pub(crate) fn routing_keys(&self, name: &str) -> Result<Vec<String>, MessageError> {
        let keys = match self.headers.get(name) {
            None => return Ok(Vec::new()),
            Some(FieldValue::Array(keys)) => keys,
            Some(_) => return Err(refuse(format!("the header {name} must be an array of routing keys"))),
        };
        let texts = values_of(keys).filter_map(|key| match key {
            FieldValue::Text(key) => Some(key.to_owned()),
            _ => None,
        });
        let keys: Vec<_> = texts.collect();
        if keys.len() > COPY_KEYS_MAX || keys.iter().any(|key| key.len() > usize::from(u8::MAX)) {
            return Err(refuse(format!(
                "the header {name} is limited to {COPY_KEYS_MAX} routing keys of at most 255 bytes each"
            )));
        }
        Ok(keys)
    }

    /// Builds the properties of a job that was enqueued through another protocol.
    fn of_job(job: &Job) -> Bytes {
        // Omit the server's internal headers, which mean nothing to a client.
        let headers = job.meta().headers.iter().filter(|(name, _)| !name.starts_with(header::PREFIX));
        let table =
            headers.fold(FieldTableBuilder::default(), |table, (name, value)| table.text(name, value));
        let mut out = BytesMut::new();
        // Set the flags for these properties: content type, headers, delivery mode, message id, timestamp and
        // type.
        let flags: u16 = [15, 13, 12, 7, 6, 5].iter().map(|bit| 1 << bit).sum();
        let priority = u8::try_from(job.priority).ok().filter(|priority| *priority > 0);
        out.put_u16(flags | u16::from(priority.is_some()) << amqp::PRIORITY);
        put_short_text(&mut out, job.payload.mime());
        put_table(&mut out, &table.build());
        const PERSISTENT: u8 = 2;
        out.put_u8(PERSISTENT);
        if let Some(priority) = priority {
            out.put_u8(priority);
        }
        put_short_text(&mut out, &job.id.to_string());
        out.put_u64(job.enqueued_at.0 / 1_000);
        put_short_text(&mut out, &job.kind);
        out.freeze()
    }
}

/// Writes an AMQP short string. Text of more than 255 bytes, such as a long error message, is truncated.
pub fn put_short_text(out: &mut BytesMut, text: &str) {
    const BYTES_MAX: usize = u8::MAX as usize;
    if text.len() > BYTES_MAX {
        return put_short_text(out, &clip(text.to_owned(), BYTES_MAX));
    }
    out.put_u8(text.len() as u8);
    out.extend_from_slice(text.as_bytes());
}

fn put_table(out: &mut BytesMut, table: &FieldTable) {
    out.put_u32(table.0.len() as u32);
    out.extend_from_slice(&table.0);
}

/// Parses a Celery `eta`, which is an ISO 8601 time (UTC if it has no offset). Returns `None` if the time is
/// invalid or beyond the maximum delay. The task is then delivered immediately, and the worker handles the
/// `eta`.
pub fn due(eta: &str, now: Timestamp) -> Option<Timestamp> {
    let at = instant(eta).or_else(|_| instant(&format!("{eta}Z"))).ok()?;
    // Round up, because the `eta` has microseconds and a worker that got the task early would delay it again.
    Some(at.plus_ms(1)).filter(|at| at.since_ms(now) <= limits::DELAY_MS_MAX)
}

/// Returns `properties` with the headers replaced and the expiration removed.
pub(crate) fn replace_headers(properties: &[u8], headers: &FieldTable) -> Bytes {
    amqp::with_headers(properties, headers, &[amqp::EXPIRATION])
}

/// Returns the value of an option header in the form in which a job stores it. Labels may be given as an
/// array.
fn option_text(name: &str, value: FieldValue<'_>) -> Option<String> {
    match value {
        FieldValue::Array(labels) if name == header::NEEDS => {
            let labels: Vec<String> =
                values_of(labels).map(|label| label.to_text().unwrap_or_default()).collect();
            (!labels.is_empty()).then(|| labels.join(","))
        }
        value => value.to_text(),
    }
}

/// A message that has been converted to a job. The settings of its destination queues have not been applied
/// yet.
#[derive(Debug)]
pub struct MessageJob {
    /// The job, with the message's body as its payload.
    pub job: JobSpec,
    headers: FieldTable,
    /// The priority of the message, which can exceed that of a job.
    priority: u8,
}

impl MessageJob {
    /// Sets the unique key, group and labels that the headers of the message ask for.
    ///
    /// # Errors
    /// Fails if a value is invalid.
    pub fn apply_option_headers(&mut self, now: Timestamp) -> Result<(), MessageError> {
        let mut options = self.headers.pairs().filter(|(name, _)| OPTION_HEADERS.contains(name)).peekable();
        if options.peek().is_none() {
            return Ok(());
        }
        let options = options.filter_map(|(name, value)| Some((name.to_owned(), option_text(name, value)?)));
        options.for_each(|(name, value)| self.job.meta_mut().add_header(name, value));
        self.job.validate(now).map_err(|error| refuse(error.0))
    }

    /// Delays the job by the milliseconds in the header `x-delay`, if `applies` returns `true`. The message's
    /// time to live starts after the delay.
    ///
    /// # Errors
    /// Fails if the header is not a number, or the delay is too long.
    pub fn apply_delay(
        &mut self,
        now: Timestamp,
        applies: impl FnOnce() -> bool,
    ) -> Result<(), MessageError> {
        let Some(value) = self.headers.get(DELAY).filter(|value| *value != FieldValue::Void && applies())
        else {
            return Ok(());
        };
        // Clients in JavaScript send large or fractional numbers as floats, and others send text.
        let ms = value.to_text().and_then(|text| text.trim().parse::<f64>().ok());
        let ms = ms.filter(|ms| *ms <= limits::DELAY_MS_MAX as f64).ok_or_else(|| {
            refuse(format!("the header {DELAY} must be a number of milliseconds, up to ten years"))
        })?;
        if ms >= 1.0 {
            let due = now.plus_ms(ms as u64);
            self.job.run_at = RunAt::At(due);
            let expires_at = &mut self.job.options_mut().expires_at;
            *expires_at = expires_at.map(|at| expiry_after(due, at.since_ms(now), now));
        }
        Ok(())
    }

    /// Makes the delay and the time to live of the message begin `ms` milliseconds later.
    pub fn begin_later(&mut self, ms: u64) {
        if let RunAt::At(due) = &mut self.job.run_at {
            *due = due.plus_ms(ms);
        }
        let expires_at = self.job.options.as_mut().and_then(|options| options.expires_at.as_mut());
        if let Some(at) = expires_at.filter(|at| **at != EXPIRES_ON_ARRIVAL) {
            *at = at.plus_ms(ms);
        }
    }

    /// Returns the queues and streams that `route` finds for any of the routing keys, without duplicates.
    pub fn targets(
        &self,
        routing_key: &str,
        more_keys: &[String],
        route: impl Fn(&[&str], MessageFacts<'_>) -> Result<Targets, RoutingError>,
    ) -> Result<Targets, RoutingError> {
        let header = |name: &str| {
            Some(match self.headers.get(name)? {
                FieldValue::Bool(value) => HeaderValue::Flag(value),
                FieldValue::Integer(value) => HeaderValue::Number(value),
                FieldValue::Text(value) => HeaderValue::Text(value.to_owned()),
                _ => HeaderValue::Any,
            })
        };
        let view = OnceCell::new();
        let job = || Some(view.get_or_init(|| preview(self.job.clone())).clone());
        let facts = MessageFacts { header: &header, job: &job };
        let keys: Vec<_> = [routing_key].into_iter().chain(more_keys.iter().map(String::as_str)).collect();
        route(&keys, facts)
    }

    /// Applies a queue's settings to `copy`, which is the job without its payload and headers.
    pub(crate) fn adapt(&self, copy: &mut JobSpec, queue: &QueueSettings, now: Timestamp) {
        if !queue.has_priorities() {
            copy.priority = 0;
        }
        if queue.holds_eta
            && let Some(at) = self.headers.text("eta").and_then(|eta| due(eta, now))
        {
            copy.run_at = RunAt::At(at);
        }
        queue.apply(copy, now);
        if self.job.priority == i8::MAX && queue.has_priorities() {
            copy.priority = queue.priority_of_message(self.priority.max(i8::MAX.unsigned_abs()));
        }
    }

    /// Returns the copy of this job for a queue with the given settings.
    pub fn copy_for(&self, queue: &QueueSettings, now: Timestamp) -> JobCopy {
        JobCopy::new(&self.job, |copy| self.adapt(copy, queue, now))
    }
}

impl Message {
    /// Returns the message's headers.
    pub(crate) fn header_table(&self) -> FieldTable {
        Properties::read(&self.properties).unwrap_or_default().headers
    }

    /// Returns the routing keys in `CC` and `BCC`, and removes `BCC` from the message.
    pub fn take_copy_keys(&mut self, properties: &mut Properties) -> Result<Vec<String>, MessageError> {
        let mut keys = properties.routing_keys(CC)?;
        if properties.headers.get(BCC).is_some() {
            keys.extend(properties.routing_keys(BCC)?);
            properties.headers =
                FieldTableBuilder::from_pairs(&properties.headers, |name| name != BCC).build();
            self.properties = amqp::with_headers(&self.properties, &properties.headers, &[]);
        }
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    /// Converts this message into a job. `properties` are the message's decoded properties.
    ///
    /// # Errors
    /// Fails if the expiration is invalid or the message exceeds a limit.
    pub fn job(&self, properties: Properties, now: Timestamp) -> Result<MessageJob, MessageError> {
        let own_ttl = properties.expiration.as_deref().map(|text| {
            text.parse::<u64>()
                .map_err(|_| refuse(format!("invalid expiration '{}'", clip(text.to_owned(), 64))))
        });
        let own_ttl = own_ttl.transpose()?;
        // If the content type exceeds the length limit for jobs, use the default instead. AMQP consumers
        // still get the original value, which stays in the message's properties.
        let fits = |text: &String| (1..=limits::CONTENT_TYPE_BYTES_MAX).contains(&text.len());
        let content_type =
            Some(properties.content_type).filter(fits).unwrap_or_else(|| default_type(&self.body).to_owned());
        let payload = Payload { content_type, data: self.body.clone() };
        let kind = [properties.headers.text("task").unwrap_or_default(), &properties.kind, &self.routing_key];
        let kind = kind.into_iter().find(|text| !text.is_empty()).unwrap_or(KIND);
        let kind = kind.replace(char::is_control, " ");
        let mut job = JobSpec::new(clip(kind, limits::KIND_BYTES_MAX), payload);
        job.priority = i8::try_from(properties.priority).unwrap_or(i8::MAX);
        job.publish_to(&self.exchange, &self.routing_key);
        let options = job.options_mut();
        options.expires_at = own_ttl.map(|ms| if ms == 0 { EXPIRES_ON_ARRIVAL } else { now.plus_ms(ms) });
        options.meta.envelope.amqp_properties = Some(BASE64.encode(&self.properties));
        job.validate(now).map_err(|error| refuse(error.0))?;
        Ok(MessageJob { job, headers: properties.headers, priority: properties.priority })
    }

    /// Returns the job that a queue with the given settings would store for this message.
    #[cfg(test)]
    pub(crate) fn to_job(&self, queue: &QueueSettings, now: Timestamp) -> Result<JobSpec, MessageError> {
        let message = self.job(Properties::read(&self.properties)?, now)?;
        Ok(message.copy_for(queue, now).into_job(message.job))
    }

    /// Converts a job into the message that a consumer receives.
    pub(crate) fn of_job(job: &Job, queue: &QueueName) -> Message {
        let DeliveredJob { exchange, routing_key, properties, body } = DeliveredJob::new(job, queue);
        let (exchange, routing_key) = (exchange.to_owned(), routing_key.to_owned());
        Message { exchange, routing_key, properties, body: body.clone(), mandatory: false }
    }
}

/// A view of a job as the message that a consumer receives. It borrows the names and the body from the job.
pub struct DeliveredJob<'a> {
    /// Empty for a job that was not published to an exchange.
    pub exchange: &'a str,
    /// The queue's name for a job that has no routing key.
    pub routing_key: &'a str,
    /// The property flags and values in wire format.
    pub properties: Bytes,
    /// The job's payload.
    pub body: &'a Bytes,
}

impl<'a> DeliveredJob<'a> {
    /// Returns the view of a job in `queue`. A job from another protocol gets properties from its fields.
    pub fn new(job: &'a Job, queue: &'a QueueName) -> DeliveredJob<'a> {
        let envelope = &*job.meta().envelope;
        let exchange = envelope.exchange.as_deref().unwrap_or_default();
        let routing_key = envelope.routing_key.as_deref().unwrap_or(queue.as_str());
        let original = envelope.amqp_properties.as_ref().and_then(|text| BASE64.decode(text).ok());
        let original = original.filter(|original| amqp::is_well_formed(original));
        let properties = original.map_or_else(|| Properties::of_job(job), Bytes::from);
        DeliveredJob { exchange, routing_key, properties, body: &job.payload.data }
    }
}

/// Returns the content type for a body without one. Many clients send JSON in that way. Text such as `42` is
/// valid JSON too, but it would then reach handlers in another form than other text does.
fn default_type(body: &[u8]) -> &'static str {
    let is_json = matches!(body.trim_ascii_start().first(), Some(b'{' | b'['))
        && serde_json::from_slice::<&serde_json::value::RawValue>(body).is_ok();
    if is_json { "" } else { amqp::UNTYPED }
}

#[cfg(test)]
mod tests {
    use windlass_core::id::JobId;

    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);

    #[test]
    fn required_labels_may_be_a_string_or_an_array() {
        let array = FieldValue::Array(b"S\0\0\0\x03gpuS\0\0\0\x02eu");
        assert_eq!(option_text(header::NEEDS, array).as_deref(), Some("gpu,eu"));
        assert_eq!(option_text(header::NEEDS, FieldValue::Text("gpu,eu")).as_deref(), Some("gpu,eu"));
        assert_eq!(option_text(header::NEEDS, FieldValue::Array(b"")), None);
    }

    /// Encodes properties with a content type, Celery's `task` header and an expiration.
    fn properties(expiration: &str) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u16(0b1010_0001_0000_0000);
        put_short_text(&mut out, "application/json");
        put_table(&mut out, &FieldTableBuilder::default().text("task", "shop.add").build());
        put_short_text(&mut out, expiration);
        out.freeze()
    }

    fn message(expiration: &str) -> Message {
        Message {
            mandatory: false,
            exchange: "shop".to_owned(),
            routing_key: "orders.new".to_owned(),
            properties: properties(expiration),
            body: Bytes::from_static(b"[1,2]"),
        }
    }

    fn job(spec: JobSpec) -> Job {
        Job {
            id: JobId([1; 16]),
            kind: spec.kind,
            payload: spec.payload,
            priority: 0,
            enqueued_at: NOW,
            run_at: NOW,
            options: spec.options,
            redelivers: false,
            past: None,
        }
    }

    #[test]
    fn message_is_unchanged_after_conversion_to_a_job_and_back() {
        let settings = QueueSettings { message_ttl_ms: Some(9_000), ..QueueSettings::default() };
        let spec = message("5000").to_job(&settings, NOW).unwrap();
        assert_eq!((&*spec.kind, spec.payload.is_json()), ("shop.add", true));
        assert_eq!(spec.options.as_ref().unwrap().expires_at, Some(NOW.plus_ms(5_000)));
        assert_eq!(Message::of_job(&job(spec), &QueueName::default()), message("5000"));
        assert_eq!(
            message("soon").to_job(&QueueSettings::default(), NOW).unwrap_err(),
            MessageError::Invalid("invalid expiration 'soon'".to_owned())
        );
    }

    #[test]
    fn celery_task_is_delayed_until_its_eta_if_the_queue_has_eta_support_enabled() {
        let settings =
            QueueSettings { holds_eta: true, message_ttl_ms: Some(9_000), ..QueueSettings::default() };
        let job = |eta: &str, settings: &QueueSettings| {
            let headers = FieldTableBuilder::default().text("eta", eta).build();
            let task = Message { properties: replace_headers(&[0, 0], &headers), ..message("") };
            let job = task.to_job(settings, NOW).unwrap();
            (job.run_at, job.options.unwrap().expires_at)
        };
        let due = Timestamp(5_000_124);
        for eta in [
            "1970-01-01T01:23:20.123456",
            "1970-01-01T01:23:20.123456+00:00",
            "1970-01-01T02:23:20.123+01:00",
        ] {
            assert_eq!(job(eta, &settings), (RunAt::At(due), Some(due.plus_ms(9_000))), "{eta}");
            assert_eq!(job(eta, &QueueSettings::default()), (RunAt::Now, None));
        }
        // If the `eta` is invalid or too far in the future, the server does not delay the task, and the
        // worker handles the `eta`.
        for eta in ["", "soon", "1970-01-01", "9999-12-31T00:00:00"] {
            assert_eq!(job(eta, &settings), (RunAt::Now, Some(NOW.plus_ms(9_000))), "{eta}");
        }
    }

    #[test]
    fn message_without_a_content_type_is_json_if_it_is_an_object_or_a_list() {
        for (body, is_json) in
            [(" {\"a\": 1}\n", true), ("[1]", true), ("42", false), ("{a}", false), ("", false)]
        {
            let bare = Message { properties: Bytes::from_static(&[0, 0]), body: body.into(), ..message("") };
            let spec = bare.to_job(&QueueSettings::default(), NOW).unwrap();
            let expected = if is_json { "application/json" } else { amqp::UNTYPED };
            assert_eq!((&*spec.kind, spec.payload.mime()), ("orders.new", expected));
            let delivered = Message::of_job(&job(spec), &"mail".parse().unwrap());
            assert_eq!((delivered.properties, delivered.body), (bare.properties, bare.body));
        }
    }

    #[test]
    fn filter_reads_a_message_without_a_content_type_as_json() {
        let (properties, body) = (Bytes::from_static(&[0, 0]), Bytes::from_static(br#"{"total":120}"#));
        let spec = Message { properties, body, ..message("") }.to_job(&QueueSettings::default(), NOW);
        let view = preview(spec.unwrap());
        let matches = |text| windlass_core::filter::Filter::parse(text).unwrap().matches(&view, NOW);
        assert_eq!((matches("args.total>100"), matches("args.total>200")), (true, false));
    }

    #[test]
    fn job_from_another_protocol_gets_valid_amqp_properties() {
        let mut spec = JobSpec::new("send", Payload::json("1"));
        spec.meta_mut().headers = vec![("a".to_owned(), "b".to_owned())];
        let message = Message::of_job(&job(spec), &"mail".parse().unwrap());
        assert_eq!((&*message.exchange, &*message.routing_key), ("", "mail"));
        let properties = Properties::read(&message.properties).unwrap();
        assert_eq!((&*properties.content_type, &*properties.kind), ("application/json", "send"));
        assert_eq!(properties.headers.text("a"), Some("b"));
    }
}
