//! Writes the metrics of streams and their readers.

use windlass_protocol::requests::{StreamConsumer, StreamView};

use super::family;
use crate::format::float;

/// The name, type and help of a metric, and how to get its value.
type Metric<T> = (&'static str, &'static str, &'static str, fn(&T) -> u64);

const OF_STREAMS: [Metric<StreamView>; 3] = [
    ("windlass_stream_messages", "gauge", "Messages that a stream retains.", StreamView::messages),
    ("windlass_stream_bytes", "gauge", "Stored size of a stream.", |stream| stream.bytes),
    (
        "windlass_stream_appended_total",
        "counter",
        "Messages appended to a stream since it was created.",
        |stream| stream.end,
    ),
];
const OF_READERS: [Metric<StreamConsumer>; 2] = [
    (
        "windlass_stream_lag",
        "gauge",
        "Messages that a consumer or subscribed queue has yet to read.",
        |reader| reader.lag,
    ),
    (
        "windlass_stream_missed_total",
        "counter",
        "Messages deleted before a consumer or subscribed queue read them.",
        |reader| reader.missed,
    ),
];

pub(super) fn stream_series(out: &mut String, streams: &[StreamView]) {
    for (name, kind, help, value) in OF_STREAMS {
        let mut series = family(out, name, kind, help);
        streams
            .iter()
            .for_each(|stream| series.line(&[("stream", stream.name.as_str())], float(value(stream))));
    }
    for (name, kind, help, value) in OF_READERS {
        let mut series = family(out, name, kind, help);
        for stream in streams {
            for reader in &stream.consumers {
                let label = if reader.is_queue { "queue" } else { "consumer" };
                series.line(&[("stream", stream.name.as_str()), (label, &reader.name)], float(value(reader)));
            }
        }
    }
}
