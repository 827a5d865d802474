//! `windlass stream read` prints the messages of a stream.

use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{StreamMessage, StreamStart};

use crate::connect::{Server, translate};
use crate::error::CliError;
use crate::output::{Output, cell, note, payload_text};
use crate::value;

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass stream read orders --from 2h --topic 'orders.eu.*' \\
      --where 'args.total>100'
  windlass stream read orders --from next --follow
  # Print only what the consumer audit has not read yet
  windlass stream read orders --consumer audit --json")]
pub struct ReadArgs {
    /// Name of the stream
    name: QueueName,
    /// Where to start: first, last, next, an offset, an age such as 2h, or a time in RFC 3339
    #[arg(long, value_name = "POSITION", default_value = "first")]
    from: StreamStart,
    /// Store the position under this name, and go on there the next time instead of at --from
    #[arg(long, value_name = "NAME", value_parser = value::name)]
    consumer: Option<String>,
    /// Print only messages whose topic matches this pattern; may be repeated
    #[arg(long = "topic", value_name = "PATTERN")]
    topics: Vec<String>,
    /// Print only messages that match this filter, such as args.total>100
    #[arg(long = "where", value_name = "FILTER", default_value = "")]
    filter: String,
    /// Wait for new messages at the end of the stream, until Ctrl-C is pressed
    #[arg(long, short)]
    follow: bool,
    /// Exit after this many messages
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

/// Runs `windlass stream read`. `address` names the server in errors.
pub(super) async fn run(server: &Server, address: &str, args: ReadArgs, out: Output) -> Result<(), CliError> {
    let ReadArgs { name, from, consumer, topics, filter, follow, count } = args;
    let handle =
        server.client().stream(name.as_str()).from(from).topics(topics).filter(filter).follow(follow);
    let mut reader = consumer.into_iter().fold(handle, windlass_worker::StreamHandle::consumer).read();
    let (mut left, mut missed) = (count.unwrap_or(u64::MAX), 0);
    while left > 0 {
        let next = reader.next().await.map_err(|error| translate(address, &error))?;
        if reader.missed() > missed {
            note(format!(
                "{} had been deleted and were skipped",
                super::show::messages(reader.missed() - missed)
            ));
            missed = reader.missed();
        }
        let Some(message) = next else { break };
        print(&message, out)?;
        left -= 1;
    }
    reader.commit().await.map_err(|error| translate(address, &error))
}

fn print(message: &StreamMessage, out: Output) -> Result<(), CliError> {
    if out.json {
        return out.json_value(message);
    }
    let StreamMessage { offset, time, topic, payload, .. } = message;
    out.line(format!("{offset}  {}  {}  {}", time.to_rfc3339(), cell(topic), cell(&payload_text(payload))))
}
