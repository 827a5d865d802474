//! The rules for creating, changing and deleting streams.
//!
//! Streams and queues share one set of names, so a binding to a stream is a binding to
//! [`Destination::Queue`] with its name.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::change::Planner;
use super::records::json;
use super::topology::Edit;
use super::{
    DeclaredOptions, DeleteConditions, Destination, MessageFilter, RecoverError, RoutingError, Topology,
};
use crate::access::Operation;
use crate::id::QueueName;
use crate::limits::STREAMS_MAX;
use crate::requests::{ApiError, ErrorCode, StreamChange, StreamLimits, TOPIC_EXCHANGE};
use crate::store::keys::region;
use crate::store::{Store, Write, versioned};

// The keys of the records in the routing table. `stream::keys` describes all keys of their region.
pub(crate) const LAST_NUMBER: [u8; 2] = [region::STREAMS, b'n'];
pub(crate) const RECORDS: [u8; 2] = [region::STREAMS, b's'];
pub(crate) const FEEDS: [u8; 2] = [region::STREAMS, b'q'];

/// Identifies a stream in store keys. The number of a deleted stream is never used again.
pub type StreamNo = u64;

/// The settings of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRecord {
    /// The number in the keys of its messages.
    pub no: StreamNo,
    /// The limits that apply.
    pub limits: StreamLimits,
    /// The limits that AMQP clients must declare, or `None` if the stream was created through another port.
    /// A policy or an operator can make `limits` differ from them.
    pub declared: Option<StreamLimits>,
}

/// The subscription of a queue to a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feed {
    /// Identifies the stored position. A subscription that is moved back gets a new number, so that a page in
    /// flight cannot overwrite the move.
    pub no: u64,
    /// The stream.
    pub stream: StreamNo,
    /// The offset at which to go on, unless the stored position is further.
    pub start: u64,
    /// The end of the stream when the subscription was made or moved back. Earlier messages are replayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_end: Option<u64>,
    /// The topic patterns. An empty list matches all topics.
    pub topics: Vec<String>,
    /// The filter.
    pub filter: MessageFilter,
}

/// The streams of a routing table.
#[derive(Debug, Clone, Default)]
pub(super) struct StreamTable {
    pub(super) records: BTreeMap<QueueName, StreamRecord>,
    pub(super) feeds: BTreeMap<QueueName, Feed>,
    /// The last number that was given to a stream or a feed.
    pub(super) last_no: u64,
}

pub(super) fn key(prefix: [u8; 2], name: &QueueName) -> Bytes {
    [&prefix[..], name.as_str().as_bytes()].concat().into()
}

pub(super) fn conflict(text: String) -> RoutingError {
    ApiError::new(ErrorCode::Conflict, text).into()
}

/// Returns the error for a stream that does not exist.
pub fn no_stream(name: &QueueName) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("there is no stream {name}"))
}

/// Returns the error for a stream's name where a queue is expected.
pub fn not_a_queue(name: &QueueName) -> ApiError {
    let text = format!(
        "{name} is a stream, not a queue; publish to one of its topics, and subscribe a queue with another \
         name to run its messages as jobs"
    );
    ApiError::new(ErrorCode::Invalid, text)
}

impl StreamTable {
    pub(super) fn recover(store: &dyn Store) -> Result<StreamTable, RecoverError> {
        let last_no = store.get(&LAST_NUMBER)?;
        let last_no = last_no.map(|value| versioned::decode("the number of the last stream", &value));
        let (records, feeds) = (read_all(store, RECORDS)?, read_all(store, FEEDS)?);
        Ok(StreamTable { records, feeds, last_no: last_no.transpose()?.unwrap_or(0) })
    }
}

fn read_all<T: DeserializeOwned>(
    store: &dyn Store,
    prefix: [u8; 2],
) -> Result<BTreeMap<QueueName, T>, RecoverError> {
    let mut pairs = Vec::new();
    store.scan(&prefix, &versioned::prefix_end(&prefix), &mut |key, value| {
        pairs.push((String::from_utf8_lossy(&key[prefix.len()..]).into_owned(), value));
        true
    })?;
    let decode = |(name, value): (String, Bytes)| {
        QueueName::new(&name).ok().zip(serde_json::from_slice(&value).ok()).ok_or(RecoverError::Record(name))
    };
    pairs.into_iter().map(decode).collect()
}

impl Topology {
    /// The settings of a stream.
    pub fn stream(&self, name: &QueueName) -> Option<&StreamRecord> {
        self.streams.records.get(name)
    }

    /// All streams, by name.
    pub fn streams(&self) -> impl Iterator<Item = (&QueueName, &StreamRecord)> {
        self.streams.records.iter()
    }

    /// The subscription of a queue to a stream.
    pub fn feed(&self, queue: &QueueName) -> Option<&Feed> {
        self.streams.feeds.get(queue)
    }

    /// All subscriptions to streams, by queue.
    pub fn feeds(&self) -> impl Iterator<Item = (&QueueName, &Feed)> {
        self.streams.feeds.iter()
    }

    /// The last number that was given to a stream or a subscription.
    pub fn last_stream_no(&self) -> StreamNo {
        self.streams.last_no
    }
}

impl Planner<'_> {
    /// Takes the next number. A plan can do this once.
    pub(super) fn next_no(&mut self) -> u64 {
        let no = self.table.streams.last_no + 1;
        let (key, value) = (Bytes::from_static(&LAST_NUMBER), versioned::encode(&no));
        self.plan.write(vec![Write::Put { key, value }]);
        no
    }

    fn put_stream_record(&mut self, name: &QueueName, record: StreamRecord) {
        let write = Write::Put { key: key(RECORDS, name), value: json(&record).into() };
        self.plan.push(Edit::PutStream(name.clone(), record), vec![write]);
    }

    fn create_stream(
        &mut self,
        name: &QueueName,
        limits: StreamLimits,
        declared: Option<StreamLimits>,
    ) -> Result<(), RoutingError> {
        if self.table.streams.records.len() >= STREAMS_MAX {
            return Err(conflict(format!("there are already {STREAMS_MAX} streams; delete one first")));
        }
        if name.as_str().starts_with("amq.") {
            return Err(RoutingError::ReservedQueue(name.clone()));
        }
        name.check_unreserved().map_err(|error| RoutingError::invalid(error.0))?;
        let no = self.next_no();
        self.put_stream_record(name, StreamRecord { no, limits, declared });
        Ok(())
    }

    fn set_limits(
        &mut self,
        name: &QueueName,
        known: StreamRecord,
        limits: StreamLimits,
    ) -> Result<(), RoutingError> {
        if known.limits == limits {
            return Ok(());
        }
        let operation = Operation::LimitStream;
        self.context.requester.check(operation, Some(name)).map_err(|_| RoutingError::Denied {
            operation,
            on: name.to_string(),
            text: format!(
                "stream {name} exists with {}; changing this needs the role operator",
                known.limits
            ),
        })?;
        self.plan.audit = Some(operation);
        self.put_stream_record(name, StreamRecord { limits, ..known });
        Ok(())
    }

    pub(super) fn put_stream(&mut self, name: &QueueName, change: &StreamChange) -> Result<(), RoutingError> {
        self.context.requester.check(Operation::PutStream, Some(name))?;
        match self.table.stream(name) {
            Some(known) => self.set_limits(name, *known, change.apply_to(known.limits)?)?,
            None if self.queue_exists(name) => {
                return Err(conflict(format!("{name} is a queue; choose another name for the stream")));
            }
            None => {
                name.check_plain().map_err(|error| RoutingError::invalid(error.0))?;
                self.create_stream(name, change.apply_to(StreamLimits::default())?, None)?;
            }
        }
        let (mut options, known) = (self.table.options(name), self.table.stream(name));
        // An operator also chooses a limit by confirming its present value. An application may only repeat
        // it.
        if known.is_none() || self.context.requester.check(Operation::LimitStream, Some(name)).is_ok() {
            let before = options.chosen_limits;
            options.chosen_limits[0] |= change.max_age_ms.is_some();
            options.chosen_limits[1] |= change.max_bytes.is_some();
            if known.is_some() && options.chosen_limits != before {
                self.plan.audit = Some(Operation::LimitStream);
            }
        }
        if let Some(consumer_expiry_ms) =
            change.consumer_expiry_ms.filter(|ms| *ms != options.consumer_expiry_ms)
        {
            if known.is_some() {
                self.context.requester.check(Operation::LimitStream, Some(name))?;
                self.plan.audit = Some(Operation::LimitStream);
            }
            options.consumer_expiry_ms = consumer_expiry_ms;
        }
        self.put_options(name, options);
        let Some(topics) = &change.topics else { return Ok(()) };
        self.check_binding_rights(Operation::PutStream, TOPIC_EXCHANGE, &Destination::Queue(name.clone()))?;
        self.replace_topics(name, topics, &MessageFilter::default())
    }

    /// Plans AMQP's declaration of a stream, or its import with the limits of a policy.
    pub(super) fn declare_stream(
        &mut self,
        name: &QueueName,
        declared: StreamLimits,
        imported: Option<StreamLimits>,
    ) -> Result<(), RoutingError> {
        self.context.requester.check(Operation::PutStream, Some(name))?;
        let Some(known) = self.table.stream(name) else {
            if self.queue_exists(name) {
                return Err(RoutingError::differs("x-queue-type", name.as_str()));
            }
            let imported_limits = imported.filter(|limits| *limits != declared);
            self.put_options(name, DeclaredOptions { imported_limits, ..DeclaredOptions::default() });
            return self.create_stream(name, imported.unwrap_or(declared), Some(declared));
        };
        match known.declared {
            Some(own) if own.max_age_ms != declared.max_age_ms => {
                Err(RoutingError::differs("x-max-age", name.as_str()))
            }
            Some(own) if own != declared => Err(RoutingError::differs("x-max-length-bytes", name.as_str())),
            _ => imported.map_or(Ok(()), |imported| self.import_limits(name, *known, imported)),
        }
    }

    /// Changes the limits of a stream that still have their declared or imported value. An operator has set
    /// the others, and all limits of a stream that was not declared.
    fn import_limits(
        &mut self,
        name: &QueueName,
        known: StreamRecord,
        new: StreamLimits,
    ) -> Result<(), RoutingError> {
        let (Some(declared), options) = (known.declared, self.table.options(name)) else { return Ok(()) };
        let old = options.imported_limits.unwrap_or(declared);
        // Older versions did not record which limits were chosen.
        let choose = |at: usize, limit: fn(&StreamLimits) -> Option<u64>| {
            let is_chosen = options.chosen_limits[at] || limit(&known.limits) != limit(&old);
            limit(if is_chosen { &known.limits } else { &new })
        };
        let limits = StreamLimits {
            max_age_ms: choose(0, |it| it.max_age_ms),
            max_bytes: choose(1, |it| it.max_bytes),
        };
        self.put_options(
            name,
            DeclaredOptions { imported_limits: (new != declared).then_some(new), ..options },
        );
        self.set_limits(name, known, limits)
    }

    /// Plans the deletion of a stream. Its record goes last, so that no binding or feed outlives it.
    pub(super) fn delete_stream(
        &mut self,
        name: &QueueName,
        conditions: DeleteConditions,
    ) -> Result<(), RoutingError> {
        let table = self.table;
        self.context.requester.check(Operation::DeleteStream, Some(name))?;
        let stream = table.stream(name).ok_or_else(|| no_stream(name))?.no;
        if conditions.if_unused && table.consumers(name) > 0 {
            return Err(RoutingError::HasConsumers(name.clone()));
        }
        if conditions.if_none_ready && self.context.queue.ready > 0 {
            return Err(RoutingError::NotEmpty(name.clone()));
        }
        table
            .feeds()
            .filter(|(_, feed)| feed.stream == stream)
            .for_each(|(queue, _)| self.remove_feed(queue));
        self.remove_bindings(table.bindings_to(Destination::Queue(name.clone())).collect(), None);
        self.put_options(name, DeclaredOptions::default());
        self.plan.push(Edit::RemoveStream(name.clone()), vec![Write::Delete { key: key(RECORDS, name) }]);
        (self.plan.count, self.plan.audit) = (self.context.queue.ready, Some(Operation::DeleteStream));
        Ok(())
    }
}
