//! Applies the settings of a declared queue to its messages.

use crate::job::JobSpec;
use crate::job::length::Length;
pub use crate::requests::queues::declared::{DeadLetterTarget, QueueSettings, QueueType};
use crate::time::Timestamp;

/// The expiry of a published job with a time to live of 0. The job is offered to the
/// consumers when it reaches its queue, however long that takes, and expires if none of them has credit.
pub const EXPIRES_ON_ARRIVAL: Timestamp = Timestamp(0);

/// How often a message of a quorum queue may be returned by default, as in RabbitMQ.
const QUORUM_DELIVERY_LIMIT: u32 = 20;
/// The lowest message priority that a quorum queue treats as high. As in RabbitMQ, a quorum queue has only
/// two priority levels.
const QUORUM_HIGH_PRIORITY: i8 = 5;

/// How long a delayed message with a time to live of 0 is offered to consumers, in milliseconds. It becomes
/// ready by a timer, which can be late.
const DELAYED_OFFER_MS: u64 = 1_000;

/// Returns the expiry of a message that becomes due at `start` and has this time to live in milliseconds.
pub fn expiry_after(start: Timestamp, ttl_ms: u64, now: Timestamp) -> Timestamp {
    match ttl_ms {
        0 if start <= now => EXPIRES_ON_ARRIVAL,
        0 => start.plus_ms(DELAYED_OFFER_MS),
        ms => start.plus_ms(ms),
    }
}

/// Returns the priority of a job. A queue with more than 128 levels also needs the negative ones.
fn rank(priority: u8, max: u8) -> i8 {
    let lowest = if i8::try_from(max).is_ok() { 0 } else { i8::MIN };
    lowest.saturating_add_unsigned(priority.min(max))
}

impl QueueSettings {
    /// Returns the milliseconds after which messages move to the dead-letter exchange. Clients use such a
    /// queue without consumers to delay messages.
    pub fn delay_ms(&self) -> Option<u64> {
        self.message_ttl_ms.filter(|_| self.dead_letter.is_some())
    }

    /// Whether the type is `quorum`.
    pub fn is_quorum(&self) -> bool {
        self.queue_type == Some(QueueType::Quorum)
    }

    /// How often a message may be returned to the queue: `x-delivery-limit`, or the default of the queue's
    /// type.
    pub fn effective_delivery_limit(&self) -> Option<u32> {
        let has_default = self.is_quorum() && !self.has_unlimited_deliveries;
        self.delivery_limit.or(has_default.then_some(QUORUM_DELIVERY_LIMIT))
    }

    /// Whether the queue uses the priority of an AMQP message.
    pub fn has_priorities(&self) -> bool {
        self.max_priority.is_some() || self.is_quorum()
    }

    /// The priority in this queue of a message that was published with `priority`.
    pub fn priority_of(&self, priority: i8) -> i8 {
        match self.max_priority {
            Some(max) => rank(priority.max(0).unsigned_abs(), max),
            None if self.is_quorum() && priority >= QUORUM_HIGH_PRIORITY => QUORUM_HIGH_PRIORITY,
            None if self.is_quorum() => 0,
            None => priority,
        }
    }

    /// Like [`priority_of`](QueueSettings::priority_of), for the full range of AMQP.
    pub fn priority_of_message(&self, priority: u8) -> i8 {
        let narrow = || self.priority_of(i8::try_from(priority).unwrap_or(i8::MAX));
        self.max_priority.map_or_else(narrow, |max| rank(priority, max))
    }

    /// Applies the queue's settings to a message: sets its priority and expiry, and marks it for
    /// dead-lettering if the queue has a dead-letter exchange.
    pub fn apply(&self, job: &mut JobSpec, now: Timestamp) {
        job.priority = self.priority_of(job.priority);
        if let Some(ms) = self.message_ttl_ms {
            // The time to live of a delayed message starts when the message becomes due.
            let start = job.run_at.after(now);
            let end = expiry_after(start, ms, now);
            let options = job.options_mut();
            options.expires_at = options.expires_at.into_iter().chain([end]).min();
        }
        if self.dead_letter.is_some() {
            job.meta_mut().envelope.is_dead_lettered = true;
        }
    }

    /// Whether a publish must be refused. `length` returns the length that the queue would have with the
    /// message.
    pub fn refuses(&self, length: impl FnOnce() -> Length) -> bool {
        self.refuses_beyond && self.length_max().is_some_and(|max| length().exceeds(max))
    }

    /// Returns the length limit that is enforced by dropping messages from the head of the queue. Returns
    /// `None` if there is no limit or the queue refuses new messages instead.
    pub fn ready_max(&self) -> Option<Length> {
        self.length_max().filter(|_| !self.refuses_beyond)
    }

    fn length_max(&self) -> Option<Length> {
        let [jobs, bytes] = [self.max_length, self.max_length_bytes].map(|max| max.unwrap_or(u64::MAX));
        Some(Length { jobs, bytes }).filter(|max| *max != Length::MAX)
    }

    /// Whether the queue is deleted automatically, because it is exclusive, is auto-delete or expires.
    pub fn is_temporary(&self) -> bool {
        self.exclusive || self.auto_delete || self.expires_ms.is_some()
    }

    /// Returns the AMQP name of the first setting that lets the queue drop, refuse or forward jobs.
    pub fn removal_setting(&self) -> Option<&'static str> {
        let settings = [
            ("exclusive", self.exclusive),
            ("auto_delete", self.auto_delete),
            ("x-expires", self.expires_ms.is_some()),
            ("x-message-ttl", self.message_ttl_ms.is_some()),
            ("x-max-length", self.max_length.is_some()),
            ("x-max-length-bytes", self.max_length_bytes.is_some()),
            ("x-delivery-limit", self.delivery_limit.is_some()),
            ("x-dead-letter-exchange", self.dead_letter.is_some()),
        ];
        settings.into_iter().find(|(_, is_set)| *is_set).map(|(name, _)| name)
    }

    /// Returns the AMQP name of the first setting that differs from `other`.
    pub fn difference(&self, other: &QueueSettings) -> Option<&'static str> {
        let overflow = |settings: &QueueSettings| (settings.refuses_beyond, settings.dead_letters_refused);
        // Older versions did not store the queue type or `x-single-active-consumer`, so their records match
        // any value of these two settings.
        let is_untyped = self.queue_type.is_none();
        let same = [
            ("x-queue-type", is_untyped || self.queue_type == other.queue_type),
            (
                "x-single-active-consumer",
                is_untyped || self.single_active_consumer == other.single_active_consumer,
            ),
            ("durable", self.durable == other.durable),
            ("auto_delete", self.auto_delete == other.auto_delete),
            ("x-message-ttl", self.message_ttl_ms == other.message_ttl_ms),
            ("x-expires", self.expires_ms == other.expires_ms),
            ("x-max-priority", self.max_priority == other.max_priority),
            ("x-max-length", self.max_length == other.max_length),
            ("x-max-length-bytes", self.max_length_bytes == other.max_length_bytes),
            ("x-overflow", overflow(self) == overflow(other)),
            ("x-delivery-limit", self.delivery_limit == other.delivery_limit),
            ("x-delivery-limit", self.has_unlimited_deliveries == other.has_unlimited_deliveries),
            ("x-dead-letter-exchange", self.dead_letter == other.dead_letter),
            ("x-windlass-eta", self.holds_eta == other.holds_eta),
        ];
        same.into_iter().find(|(_, is_same)| !is_same).map(|(name, _)| name)
    }
}
