//! Tests the history with a clock that is moved by hand.

use windlass_core::job::AttemptOutcome;
use windlass_core::series::{DAY_MS, ROW_BYTES_MAX};
use windlass_core::store::keys::{region, region_range};
use windlass_core::store::memory::MemoryStore;

use super::*;

const START: u64 = 20_000 * DAY_MS;

fn at(ms: u64) -> Now {
    Now { wall: Timestamp(START + ms), mono: Mono(ms) }
}

fn writer() -> StoreWriter {
    StoreWriter::start(Arc::new(MemoryStore::new())).unwrap()
}

/// One successful attempt for each of these kinds, in the queue `queue`.
fn attempts(queue: &str, kinds: std::ops::Range<u64>) -> (Option<QueueName>, QueueStats) {
    let mut stats = QueueStats::default();
    for kind in kinds {
        stats.kinds.entry(format!("kind-{kind:0>120}")).or_default().record(AttemptOutcome::Succeeded, 1, 20);
    }
    (queue.parse().ok(), stats)
}

async fn query(series: &Series, writer: &StoreWriter, range_ms: u64, now: Now) -> SeriesView {
    let query = SeriesQuery { range_ms: Some(range_ms), ..SeriesQuery::default() };
    series.query(writer, query, &Grant::ALL, Timestamp(START), now.wall).await.unwrap()
}

fn stored_sizes(writer: &StoreWriter) -> Vec<usize> {
    let ((from, to), mut sizes) = (region_range(region::SERIES), Vec::new());
    let mut each = |_: &[u8], value: bytes::Bytes| {
        sizes.push(value.len());
        true
    };
    writer.store().scan(&from, &to, &mut each).unwrap();
    sizes
}

#[actix_rt::test]
async fn every_range_counts_each_attempt_once_before_and_after_a_write() {
    let (series, writer) = (Series::default(), writer());
    let mut writes = 0;
    for second in 0..150 {
        if series.add_second(at(second * 1_000), vec![attempts("mail", 0..2)]) {
            series.write(&writer, at(second * 1_000).wall).await.unwrap();
            writes += 1;
        }
    }
    assert_eq!(writes, 2);
    for range_ms in [10 * MINUTE_MS, HOUR_MS, DAY_MS, 30 * DAY_MS] {
        let total = query(&series, &writer, range_ms, at(150_000)).await.total;
        assert_eq!((total.succeeded, total.seconds), (300, 150), "{range_ms}");
    }
}

#[actix_rt::test]
async fn history_survives_a_restart_and_the_outage_is_a_gap() {
    let (before, after, writer) = (Series::default(), Series::default(), writer());
    before.add_second(at(0), vec![attempts("mail", 0..3)]);
    before.annotate(at(0), " deploy 1.4.2\n").unwrap();
    before.write(&writer, at(0).wall).await.unwrap();
    let now = at(20 * HOUR_MS);
    after.add_second(now, Vec::new());
    let view = query(&after, &writer, DAY_MS, now).await;
    let points: Vec<_> = view.points.iter().map(|point| (point.at, point.succeeded)).collect();
    assert_eq!(points, [(Timestamp(START), 3), (now.wall, 0)]);
    assert_eq!(view.annotations[0].text, "deploy 1.4.2");
}

#[actix_rt::test]
async fn thirty_one_days_with_thousands_of_kinds_stay_within_the_bound() {
    let (series, writer) = (Series::default(), writer());
    let (mut ms, mut added) = (0, 0);
    while ms < 31 * DAY_MS {
        // Fill every row that is still kept at the end. The last minutes have more kinds than fit into a row.
        let queues = if ms + 3 * MINUTE_MS < 31 * DAY_MS { 1 } else { 100 };
        let stats = (0..queues)
            .map(|queue| attempts(&format!("q{queue}"), added + queue * 50..added + queue * 50 + 50));
        series.add_second(at(ms), stats.collect());
        series.write(&writer, at(ms).wall).await.unwrap();
        added += if ms >= DAY_MS { queues * 50 } else { 0 };
        let finest = Tier::STORED.into_iter().find(|tier| 31 * DAY_MS - ms <= tier.kept_ms);
        ms += finest.unwrap_or(Tier::STORED[2]).step_ms;
    }
    let sizes = stored_sizes(&writer);
    assert_eq!(sizes.len(), 180 + 192 + 180);
    assert!((ROW_BYTES_MAX / 2..=ROW_BYTES_MAX).contains(sizes.iter().max().unwrap()));
    assert_eq!(query(&series, &writer, 30 * DAY_MS, at(ms - 1)).await.total.succeeded, added);
}

#[test]
fn idle_server_writes_only_every_quarter_of_an_hour() {
    let series = Series::default();
    let due = (0..1_000).filter(|second| series.add_second(at(second * 1_000), Vec::new()));
    assert_eq!(due.collect::<Vec<_>>(), [900]);
}

#[test]
fn annotations_are_validated_and_limited_per_hour() {
    let series = Series::default();
    let code = |ms, text: &str| series.annotate(at(ms), text).err().map(|error| error.code);
    for text in [" ", "a\nb", &"x".repeat(201)] {
        assert_eq!(code(0, text), Some(ErrorCode::Invalid));
    }
    assert!((0..10).all(|ms| code(ms, "deploy").is_none()));
    assert_eq!([code(HOUR_MS - 1, "deploy"), code(HOUR_MS, "deploy")], [Some(ErrorCode::Busy), None]);
}

#[test]
fn totals_have_a_limited_number_of_labels_and_lose_no_attempt() {
    let series = Series::default();
    for queue in 0..50 {
        series.add_second(at(0), vec![attempts(&format!("q{queue}"), 0..if queue == 0 { 500 } else { 3 })]);
    }
    let totals = series.totals();
    assert_eq!(totals.iter().map(|pair| pair.attempts.succeeded()).sum::<u64>(), 500 + 49 * 3);
    assert_eq!(totals.iter().filter(|pair| pair.kind != "*other").count(), 100);
    assert!(totals.iter().any(|pair| pair.queue.as_ref().is_some_and(|queue| queue.as_str() == "q25")));
}
