//! Prints streams and their readers.

use windlass_protocol::quantity::{duration_text, grouped};
use windlass_protocol::requests::{StreamConsumer, StreamView};

use crate::error::CliError;
use crate::output::{self, Output, TableCell, cell};
use crate::value;

/// Formats a number of messages.
pub(super) fn messages(number: u64) -> String {
    format!("{} message{}", grouped(number), if number == 1 { "" } else { "s" })
}

fn topics(stream: &StreamView) -> String {
    if stream.topics.is_empty() { "none".to_owned() } else { cell(&stream.topics.join(" ")) }
}

fn oldest(stream: &StreamView) -> String {
    stream.oldest_at.map_or_else(|| "-".to_owned(), |at| output::relative(at, value::now()))
}

pub(super) fn settings(stream: &StreamView, out: Output) -> Result<(), CliError> {
    let expiry = stream.consumer_expiry_ms.map(|ms| format!(", consumer expiry {}", duration_text(ms)));
    let (limits, expiry) = (stream.limits(), expiry.unwrap_or_default());
    out.line(format!("stream {}: topics {}, {limits}{expiry}", stream.name, topics(stream)))?;
    if stream.topics.is_empty() {
        output::note("without --topics, a stream gets only the messages of exchanges that it is bound to");
    }
    Ok(())
}

pub(super) fn list(streams: &[StreamView], out: Output) -> Result<(), CliError> {
    if streams.is_empty() {
        out.hint("there are no streams; create one with `windlass stream set`");
        return Ok(());
    }
    let row = |stream: &StreamView| {
        let lag = stream.consumers.first().map_or_else(|| "-".to_owned(), |slowest| grouped(slowest.lag));
        let (count, size, readers) =
            (grouped(stream.messages()), output::bytes(stream.bytes), stream.consumer_count);
        [stream.name.to_string(), count, size, oldest(stream), readers.to_string(), lag, topics(stream)]
            .map(TableCell::from)
            .into()
    };
    out.table(
        &["STREAM", "MESSAGES", "SIZE", "OLDEST", "READERS", "LAG", "TOPICS"],
        streams.iter().map(row).collect(),
    )
}

pub(super) fn one(stream: &StreamView, out: Output) -> Result<(), CliError> {
    settings(stream, out)?;
    let (count, size) = (messages(stream.messages()), output::bytes(stream.bytes));
    out.line(match stream.messages() {
        0 => format!("no messages; the next offset is {}", stream.end),
        _ => format!(
            "{count} in {size}, offsets {} to {}, oldest {}",
            stream.first,
            stream.end - 1,
            oldest(stream)
        ),
    })?;
    if stream.consumers.is_empty() {
        return Ok(());
    }
    let row = |reader: &StreamConsumer| {
        let kind = if reader.is_queue { "queue" } else { "consumer" };
        let filter =
            Some(&reader.filter).filter(|filter| !filter.is_empty()).map(|filter| format!("where {filter}"));
        let only = reader.topics.iter().cloned().chain(filter).collect::<Vec<_>>().join(" ");
        let [lag, missed] = [reader.lag, reader.missed].map(grouped);
        [cell(&reader.name), kind.to_owned(), reader.offset.to_string(), lag, missed, cell(&only)]
            .map(TableCell::from)
            .into()
    };
    out.line("")?;
    out.table(
        &["READER", "TYPE", "OFFSET", "LAG", "MISSED", "ONLY"],
        stream.consumers.iter().map(row).collect(),
    )?;
    stream.consumers.iter().try_for_each(|reader| explain(reader, out))
}

fn explain(reader: &StreamConsumer, out: Output) -> Result<(), CliError> {
    let name = cell(&reader.name);
    if !reader.problem.is_empty() {
        out.line(format!("{name} {}", reader.problem))?;
    }
    if !reader.waits_because.is_empty() {
        out.line(format!("{name} waits because {}", reader.waits_because))?;
    }
    Ok(())
}
