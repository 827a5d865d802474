//! Tests that every key decodes to the values it was built from, and that keys sort in the order of those
//! values.

use super::*;
use crate::time::Timestamp;
use proptest::prelude::*;

fn place() -> impl Strategy<Value = JobPosition> {
    prop_oneof![
        (any::<i8>(), any::<u64>()).prop_map(|(priority, seq)| JobPosition::Ready { priority, seq }),
        (any::<i8>(), any::<u32>(), any::<u64>(), any::<u64>()).prop_map(|(priority, cohort, group, seq)| {
            JobPosition::Grouped { priority, cohort, group, seq }
        }),
        (any::<u64>(), any::<u64>()).prop_map(|(at, seq)| JobPosition::Timer { run_at: Timestamp(at), seq }),
        any::<u64>().prop_map(|seq| JobPosition::Dead { seq }),
        (any::<u64>(), any::<u64>()).prop_map(|(at, seq)| JobPosition::Kept { until: Timestamp(at), seq }),
    ]
}

proptest! {
    #[test]
    fn keys_round_trip(queue: QueueNo, place in place()) {
        prop_assert_eq!(JobPosition::from_key(&place.key(queue)), Some((queue, place)));
        prop_assert_eq!(JobPosition::from_value(&place.to_value()), Some(place));
        let is_grouped = matches!(place, JobPosition::Grouped { .. });
        prop_assert_eq!(is_of_format_3(&place.key(queue)), is_grouped);
        if let Some(chunk) = ChunkKey::beginning_at(place) {
            prop_assert_eq!(chunk.place(0), place);
            prop_assert_eq!(ChunkKey::from_key(&chunk.key(queue)), Some((queue, chunk)));
            prop_assert_eq!(ChunkKey::from_key(&chunk.deleted_key(queue)), Some((queue, chunk)));
            prop_assert_eq!(ChunkKey::from_key(&chunk.ids_key(queue)), Some((queue, chunk)));
            let is_newer = is_grouped || matches!(place, JobPosition::Timer { .. });
            prop_assert_eq!(is_of_format_3(&chunk.key(queue)), is_newer);
            prop_assert_eq!(is_of_format_3(&chunk.deleted_key(queue)), is_newer);
            let (first, end) = chunk_range(&place.key(queue), &region_range(place.region()).1).unwrap();
            prop_assert!(first <= chunk.key(queue) && chunk.key(queue) < end);
        }
    }

    /// Earlier chunks of a group have usually been deleted, but a scan would still read their blocks.
    #[test]
    fn scan_of_a_group_begins_at_the_earliest_chunk_that_can_hold_its_first_job(seq in 64..u64::MAX) {
        let row = ChunkPosition::Grouped { priority: 0, cohort: 1, group: 2 };
        let key = row.place(seq).key(3);
        prop_assert_eq!(chunk_range(&key, &key).unwrap().0, ChunkKey { row, first: seq - 63 }.key(3));
    }

    #[test]
    fn job_ids_sort_like_their_index_keys(a: [u8; 16], b: [u8; 16]) {
        let (a, b) = (JobId(a), JobId(b));
        prop_assert_eq!(a.cmp(&b), index_key(1, &a).cmp(&index_key(1, &b)));
    }

    /// Keys sort in the order of delivery: higher priority first, then arrival.
    #[test]
    fn key_order_is_delivery_order(queue: QueueNo, a: (i8, u64), b: (i8, u64)) {
        let key = |(priority, seq): (i8, u64)| JobPosition::Ready { priority, seq }.key(queue);
        let order = b.0.cmp(&a.0).then(a.1.cmp(&b.1));
        prop_assert_eq!(key(a).cmp(&key(b)), order);
        let (from, to) = level_range(queue, a.0, 0);
        prop_assert!(from <= key(a) && key(a) < to);
        prop_assert!(a.0 == b.0 || key(b) < from || key(b) >= to);
    }

    /// The first release interprets the index entry of an ended job as the location of a stored job. That
    /// lookup must find no job, and must not report a damaged store.
    #[test]
    fn index_entry_of_an_ended_job_never_points_to_a_retained_job(until: u64, seq in 0..u64::MAX / 2) {
        let until = Timestamp(until);
        for (how, made) in End::ALL.into_iter().flat_map(|how| [(how, false), (how, true)]) {
            let ended = Ended { how, made, until };
            let value = JobPosition::ended(ended).to_value();
            prop_assert_eq!(JobPosition::from_value(&value).and_then(JobPosition::as_ended), Some(ended));
            prop_assert_eq!(JobPosition::ended(ended).region(), region::KEPT);
        }
        prop_assert_eq!(JobPosition::Kept { until, seq }.as_ended(), None);
    }
}

#[test]
fn short_and_long_keys_have_the_same_layout() {
    for length in 0..2 * ShortBytes::CAPACITY {
        let tail = vec![7; length];
        assert_eq!(of_queue(b'x', 258, &[&[9], &tail]), [&[b'x', 0, 0, 1, 2, 9], &tail[..]].concat());
    }
}
