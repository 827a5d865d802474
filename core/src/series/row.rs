//! Defines the statistics of one interval, their sums and their stored form.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use bytes::Bytes;

use super::{KindStats, OTHER};
use crate::codec::{Unencoded, decode_exact, encode_into, encoded_len};
use crate::failure::{Cause, FailureId};
use crate::id::{JobId, QueueName};
use crate::requests::Annotation;

/// The maximum size of a stored row in bytes.
pub const ROW_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of kinds that a row has for one queue, besides [`OTHER`].
pub(crate) const KINDS_MAX: usize = 32;
/// The maximum number of causes that a row has for one queue. Further failures are only counted by kind.
pub(crate) const CAUSES_MAX: usize = 32;
/// The maximum number of annotations in a row.
const ANNOTATIONS_MAX: usize = 48;
/// The bytes of a row that are reserved for [`Row::other`] and the length of the list of queues.
const RESERVED_BYTES: usize = 1_024;
/// The first byte of a stored row.
const VERSION: u8 = 1;

/// The statistics of one queue for an interval.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct QueueStats {
    /// The number of jobs that were enqueued.
    pub enqueued: u64,
    /// The number of ready jobs, summed over the seconds of the interval. Unlike a peak, this sum can be
    /// added over both queues and intervals.
    pub ready_seconds: u64,
    /// The longest time that a ready job had been waiting, in milliseconds.
    pub oldest_wait_ms: u64,
    /// The ended attempts by kind.
    pub kinds: BTreeMap<String, KindStats>,
    /// The number of failed attempts by cause. The causes have no text, because it would outlive their jobs.
    pub causes: BTreeMap<Cause, u64>,
    /// The last job of each cause, from which the text can be read. It is not kept in rows.
    pub last_jobs: Unencoded<BTreeMap<FailureId, JobId>>,
}

impl QueueStats {
    /// Adds the statistics of a later interval.
    pub fn add(&mut self, other: &QueueStats) {
        self.add_counters(other);
        if !other.last_jobs.is_empty() {
            self.last_jobs.0.extend(&*other.last_jobs);
        }
        for (kind, stats) in &other.kinds {
            self.kinds.entry(kind.clone()).or_default().add(stats);
        }
        for (cause, more) in &other.causes {
            let attempts = self.causes.entry(cause.clone()).or_default();
            *attempts = attempts.saturating_add(*more);
        }
    }

    /// Adds the statistics of another queue, with all its kinds as [`OTHER`] and without its causes.
    pub fn add_unnamed(&mut self, other: &QueueStats) {
        self.add_counters(other);
        for stats in other.kinds.values() {
            self.kinds.entry(OTHER.to_owned()).or_default().add(stats);
        }
    }

    fn add_counters(&mut self, other: &QueueStats) {
        self.enqueued = self.enqueued.saturating_add(other.enqueued);
        self.ready_seconds = self.ready_seconds.saturating_add(other.ready_seconds);
        self.oldest_wait_ms = self.oldest_wait_ms.max(other.oldest_wait_ms);
    }

    /// Keeps the most frequent kinds and causes.
    fn trim(&mut self) {
        self.last_jobs.0.clear();
        if self.kinds.len() > KINDS_MAX + 1 {
            let mut other = self.kinds.remove(OTHER).unwrap_or_default();
            let mut kinds: Vec<_> = std::mem::take(&mut self.kinds).into_iter().collect();
            kinds.sort_by_cached_key(|(_, stats)| Reverse(stats.run.count()));
            kinds.drain(KINDS_MAX..).for_each(|(_, stats)| other.add(&stats));
            self.kinds = kinds.into_iter().chain([(OTHER.to_owned(), other)]).collect();
        }
        if self.causes.len() > CAUSES_MAX {
            let mut causes: Vec<_> = std::mem::take(&mut self.causes).into_iter().collect();
            causes.sort_by_key(|(_, attempts)| Reverse(*attempts));
            self.causes = causes.into_iter().take(CAUSES_MAX).collect();
        }
    }

    /// Returns the key by which queues compete for room in a row: failing queues first, then the busiest.
    fn importance(&self) -> (bool, u64, u64) {
        let work =
            self.kinds.values().map(|stats| stats.run.count()).fold(self.enqueued, u64::saturating_add);
        (!self.causes.is_empty(), work, self.ready_seconds)
    }
}

/// The statistics of all queues for one interval. Idle queues are left out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct Row {
    /// The number of seconds of the interval in which a server was running.
    pub seconds: u64,
    /// The statistics by queue.
    pub queues: BTreeMap<QueueName, QueueStats>,
    /// The sum of the temporary queues, and of the queues for which the row had no room.
    pub other: QueueStats,
    /// Whether the row had no room for some queues, so that a missing queue may not have been idle.
    pub is_cut: bool,
    /// The annotations, oldest first.
    pub annotations: Vec<Annotation>,
}

impl Row {
    /// Whether nothing happened and no job was waiting.
    pub fn is_idle(&self) -> bool {
        self.queues.is_empty() && self.other == QueueStats::default() && self.annotations.is_empty()
    }

    /// Adds the statistics of a later interval.
    pub fn add(&mut self, other: &Row) {
        self.seconds = self.seconds.saturating_add(other.seconds);
        for (queue, stats) in &other.queues {
            self.queues.entry(queue.clone()).or_default().add(stats);
        }
        self.other.add(&other.other);
        self.is_cut |= other.is_cut;
        other.annotations.iter().for_each(|annotation| self.annotate(annotation.clone()));
    }

    /// Adds an annotation. If the row is full, the oldest automatic annotation is dropped.
    pub fn annotate(&mut self, annotation: Annotation) {
        self.annotations.push(annotation);
        if self.annotations.len() > ANNOTATIONS_MAX {
            let automatic = self.annotations.iter().position(|annotation| annotation.automatic);
            self.annotations.remove(automatic.unwrap_or(0));
        }
    }

    /// Shrinks the row to [`ROW_BYTES_MAX`] without changing its totals, by summing the least important kinds
    /// and queues.
    pub fn fit(&mut self) {
        self.queues.values_mut().for_each(QueueStats::trim);
        if encoded_len(self) < ROW_BYTES_MAX {
            return;
        }
        let mut queues: Vec<_> = std::mem::take(&mut self.queues).into_iter().collect();
        queues.sort_by_cached_key(|(_, stats)| Reverse(stats.importance()));
        let mut room = (ROW_BYTES_MAX - RESERVED_BYTES).saturating_sub(encoded_len(&self.annotations));
        for queue in queues {
            if let Some(left) = room.checked_sub(encoded_len(&queue)) {
                room = left;
                self.queues.insert(queue.0, queue.1);
            } else {
                self.other.add_unnamed(&queue.1);
                self.is_cut = true;
            }
        }
    }

    /// Removes the texts of the causes, which earlier versions have stored. Returns `None` if it has none.
    pub fn without_texts(mut self) -> Option<Row> {
        self.queues.values().flat_map(|stats| stats.causes.keys()).find(|cause| cause.has_text())?;
        for stats in self.queues.values_mut() {
            for (cause, more) in std::mem::take(&mut stats.causes) {
                let attempts = stats.causes.entry(cause.without_text()).or_default();
                *attempts = attempts.saturating_add(more);
            }
        }
        Some(self)
    }

    /// Encodes the row for the store.
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        encode_into(&mut bytes, self);
        bytes.into()
    }

    /// Decodes a stored row. Returns `None` if it is damaged or from a newer version.
    pub fn from_bytes(bytes: &[u8]) -> Option<Row> {
        decode_exact(bytes.strip_prefix(&[VERSION])?).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::job::AttemptOutcome;
    use crate::series::OUTCOMES;
    use crate::time::Timestamp;

    /// A row of one minute with an attempt for each queue, kind and duration. Odd durations fail.
    fn minute(attempts: &[(u16, u16, u32)]) -> Row {
        let mut row = Row { seconds: 60, ..Row::default() };
        for (queue, kind, ms) in attempts {
            let stats = row.queues.entry(format!("queue-{queue:0>100}").parse().unwrap()).or_default();
            let (kind, outcome) = (format!("kind-{kind:0>200}"), OUTCOMES[*ms as usize % 2].0);
            stats.enqueued += 1;
            stats.kinds.entry(kind.clone()).or_default().record(outcome, 1, (*ms).into());
            if outcome == AttemptOutcome::Failed {
                *stats.causes.entry(Cause::new(&kind, "refused")).or_default() += 1;
            }
        }
        row
    }

    fn total(row: &Row) -> QueueStats {
        let mut total = QueueStats::default();
        row.queues.values().chain([&row.other]).for_each(|stats| total.add_unnamed(stats));
        total
    }

    #[test]
    fn outcomes_are_listed_in_the_order_of_their_variants() {
        assert!(OUTCOMES.iter().enumerate().all(|(index, (outcome, _))| *outcome as usize == index));
    }

    #[test]
    fn stored_row_matches_the_golden_bytes() {
        let mut stats =
            QueueStats { enqueued: 2, ready_seconds: 3, oldest_wait_ms: 4, ..QueueStats::default() };
        stats.kinds.entry("k".to_owned()).or_default().record(AttemptOutcome::Failed, 1, 2);
        stats.causes.insert(Cause::new("k", "e"), 1);
        let annotation = Annotation { at: Timestamp(5), text: "t".to_owned(), queue: None, automatic: false };
        let queues = [("q".parse().unwrap(), stats)].into();
        let row = Row { seconds: 60, queues, annotations: vec![annotation], ..Row::default() };
        let parts: [&[u8]; 5] = [
            b"\x01\x3c\x01\x01q\x02\x03\x04",
            b"\x01\x01k\0\x01\0\0\0\0\x01\x01\x01\x01\x02\0\x01\x02\x02",
            b"\x01\x01k\x01e\x01",
            b"\0\0\0\0\0\0",
            b"\x01\x05\x01t\0\0",
        ];
        assert_eq!(row.to_bytes(), parts.concat());
        assert_eq!(Row::from_bytes(&parts.concat()), Some(row));
    }

    #[test]
    fn failing_queue_keeps_its_name_among_thousands_of_busier_queues() {
        let mut attempts: Vec<_> = (1..2_000).flat_map(|queue| [(queue, 0, 2); 2]).collect();
        attempts.push((0, 0, 1));
        let mut row = minute(&attempts);
        row.fit();
        assert!(row.is_cut && row.queues.values().any(|stats| !stats.causes.is_empty()));
    }

    #[test]
    fn automatic_annotations_do_not_displace_those_of_users() {
        let mut row = Row::default();
        for at in 0..200 {
            row.annotate(Annotation {
                at: Timestamp(at),
                text: String::new(),
                queue: None,
                automatic: at > 0,
            });
        }
        assert_eq!((row.annotations.len(), row.annotations[0].at), (ANNOTATIONS_MAX, Timestamp(0)));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn longer_row_equals_the_sum_of_its_minutes_and_fits_the_limit(
            minutes in prop::collection::vec(
                prop::collection::vec((prop_oneof![0u16..2, 0u16..400], 0u16..5_000, any::<u32>()), 0..300),
                1..6,
            ),
        ) {
            let mut longer = Row::default();
            for attempts in &minutes {
                longer.add(&minute(attempts));
                longer.fit();
                prop_assert!(longer.to_bytes().len() <= ROW_BYTES_MAX);
                longer = Row::from_bytes(&longer.to_bytes()).unwrap();
            }
            prop_assert_eq!(total(&longer), total(&minute(&minutes.concat())));
            prop_assert_eq!(longer.seconds, 60 * minutes.len() as u64);
        }

        #[test]
        fn damaged_row_never_causes_a_panic(changes in prop::collection::vec((1usize..700, any::<u8>()), 1..6)) {
            let mut bytes = minute(&[(1, 1, 1), (2, 2, 2)]).to_bytes().to_vec();
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            if let Some(mut row) = Row::from_bytes(&bytes) {
                row.add(&row.clone());
                row.fit();
                prop_assert!(row.to_bytes().len() <= ROW_BYTES_MAX);
            }
        }
    }
}
