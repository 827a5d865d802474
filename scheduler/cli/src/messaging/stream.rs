//! `windlass stream` creates, shows, reads and deletes streams, and moves their readers.

mod read;
mod show;

use clap::Subcommand;
use windlass_protocol::id::QueueName;
use windlass_protocol::quantity::grouped;
use windlass_protocol::requests::{ReadStream, Retention, StreamChange, StreamConsumer, StreamStart, ops};

use crate::connect::{ClientCommand, Server, block_on};
use crate::error::CliError;
use crate::output::{Output, cell, note};
use crate::queue::may_delete;
use crate::value::{self, Setting};

/// Arguments of `windlass stream`.
pub type StreamArgs = ClientCommand<StreamVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Keep the messages of a topic for a week
  windlass stream set orders --topics 'orders.#' --max-age 7d
  # Print the last two hours, then wait for more
  windlass stream read orders --from 2h --follow
  # Run old and new messages as jobs of the queue billing
  windlass message subscribe billing --stream orders --from first")]
pub enum StreamVerb {
    /// Create a stream, or change its topics and limits
    #[command(visible_alias = "add", visible_alias = "create")]
    Set(SetArgs),
    /// List the streams with their size, age and lag
    #[command(visible_alias = "ls")]
    List,
    /// Show a stream with its consumers and subscribed queues
    #[command(visible_alias = "show")]
    Get {
        /// Name of the stream
        name: QueueName,
    },
    /// Print the messages of a stream
    Read(read::ReadArgs),
    /// Move a consumer or a subscribed queue to another position
    Seek(SeekArgs),
    /// Delete a stream with its messages, or one of its consumers
    #[command(visible_alias = "rm")]
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass stream set orders --topics 'orders.#' 'refunds.#'
  windlass stream set orders --max-age 30d --max-bytes 5GiB
  windlass stream set audit --topics '#' --max-age none")]
pub struct SetArgs {
    /// Name of the stream; a queue cannot have the same name
    name: QueueName,
    /// Replace the topic patterns, in which * matches one word and # matches any number of words
    #[arg(long, visible_alias = "topic", value_name = "PATTERN", num_args = 0..)]
    topics: Option<Vec<String>>,
    /// Delete messages after this time, even if a subscribed queue has not got them, or 'none' [default:
    /// unchanged; a new stream deletes after 7d what all its queues have got]
    #[arg(long, value_name = "DURATION", value_parser = age)]
    max_age: Option<Setting>,
    /// Delete the oldest messages beyond this size, even if a subscribed queue has not got them, or 'none'
    /// [default: unchanged; a new stream has 1GiB, and refuses publishers rather than delete such messages]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<Setting>,
    /// Delete a consumer that leaves messages unread for this long, or 'none' [default: unchanged, or none]
    #[arg(long, value_name = "DURATION", value_parser = age)]
    consumer_expiry: Option<Setting>,
    /// Do not ask for confirmation if lower limits delete messages
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass stream seek orders search first
  windlass stream seek orders billing 2h --queue")]
pub struct SeekArgs {
    /// Name of the stream
    name: QueueName,
    /// Name of the consumer; stop its readers first, because they would overwrite the position
    #[arg(value_parser = value::name)]
    consumer: String,
    /// The next message to read: first, last, next, an offset, an age such as 2h, or a time in RFC 3339
    position: StreamStart,
    /// Move the subscribed queue with this name instead; the messages from there on become jobs again
    #[arg(long)]
    queue: bool,
}

#[derive(Debug, clap::Args)]
#[command(before_help = "\
Examples:
  windlass stream delete orders --yes
  windlass stream delete orders --consumer search")]
pub struct DeleteArgs {
    /// Name of the stream
    name: QueueName,
    /// Delete only the position of this consumer
    #[arg(long, value_name = "NAME", value_parser = value::name)]
    consumer: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

fn limit(typed: &str, parse: fn(&str) -> Result<u64, String>) -> Result<Setting, String> {
    Setting::parse(typed, "none", parse).map_err(|why| format!("{why}; 'none' removes the limit"))
}

fn age(typed: &str) -> Result<Setting, String> {
    limit(typed, Retention::parse_time_ms)
}

fn size(typed: &str) -> Result<Setting, String> {
    limit(typed, Retention::parse_bytes)
}

/// Runs `windlass stream`.
pub fn run(args: StreamArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        let server = Server::connect(&args.client).await?;
        match args.verb {
            StreamVerb::Set(SetArgs { name: stream, topics, max_age, max_bytes, consumer_expiry, yes }) => {
                let mut change = StreamChange::default();
                change.consumer_expiry_ms = consumer_expiry.map(|expiry| expiry.0);
                (change.max_age_ms, change.max_bytes) =
                    (max_age.map(|age| age.0), max_bytes.map(|size| size.0));
                change.topics = topics;
                if !yes && !may_shorten(&server, &stream, &change).await? {
                    note("nothing was changed");
                    return Ok(());
                }
                let call = ops::PutStream { stream, change: Box::new(change) };
                server.show(call, out, |view| show::settings(&view, out)).await
            }
            StreamVerb::List => server.show(ops::ListStreams, out, |all| show::list(&all, out)).await,
            StreamVerb::Get { name: stream } => {
                server.show(ops::GetStream { stream }, out, |view| show::one(&view, out)).await
            }
            StreamVerb::Read(read) => read::run(&server, &args.client.server, read, out).await,
            StreamVerb::Seek(seek) => run_seek(&server, seek, out).await,
            StreamVerb::Delete(delete) => run_delete(&server, delete, out).await,
        }
    })
}

async fn run_seek(server: &Server, args: SeekArgs, out: Output) -> Result<(), CliError> {
    let SeekArgs { name: stream, consumer, position, queue: is_queue } = args;
    let view = server.call(ops::GetStream { stream: stream.clone() }).await?;
    let find =
        |is_queue| view.consumers.iter().find(|known| known.name == consumer && known.is_queue == is_queue);
    if !is_queue {
        if find(false).is_none() && find(true).is_some() {
            return Err(CliError::usage(format!(
                "{} is a subscribed queue; pass --queue to move it",
                cell(&consumer)
            )));
        }
        let is = if find(false).is_some() { "is" } else { "is new, and is" };
        let print = |moved: StreamConsumer| {
            out.line(format!(
                "consumer {} {is} at offset {}; lag: {}",
                cell(&moved.name),
                moved.offset,
                grouped(moved.lag)
            ))
        };
        let call = ops::SetStreamConsumer { stream, consumer, position, if_new: false, incarnation: None };
        return server.show(call, out, print).await;
    }
    let Some(request) = find(true).and_then(|queue| queue.seek(stream.clone(), position)) else {
        return Err(CliError::usage(format!(
            "no queue {} is subscribed to stream {stream}",
            cell(&consumer)
        )));
    };
    let queue = QueueName::new(&consumer)?;
    let line = format!("queue {queue} gets the messages of stream {stream} from the new position");
    server.show(request, out, |_| out.line(line)).await
}

/// Estimates how many messages a change of the limits deletes.
pub async fn count_deleted(
    server: &Server,
    stream: &QueueName,
    change: &StreamChange,
) -> Result<u64, CliError> {
    let Ok(view) = server.call(ops::GetStream { stream: stream.clone() }).await else {
        return Ok(0);
    };
    let mut count = 0;
    // The default age keeps older messages for a subscribed queue, and any chosen age deletes them.
    let may_hold_older = view.max_age_ms == windlass_protocol::requests::StreamLimits::default().max_age_ms
        && view.consumers.iter().any(|reader| reader.is_queue && reader.lag > 0);
    let is_stricter = |ms: &u64| may_hold_older || view.max_age_ms.is_none_or(|old| *ms < old);
    if let Some(ms) = change.max_age_ms.flatten().filter(is_stricter) {
        let read = ReadStream {
            stream: stream.clone(),
            from: StreamStart::AgeMs(ms),
            limit: Some(1),
            ..ReadStream::default()
        };
        let page = server.call(read).await?;
        count = page.messages.first().map_or(page.end, |kept| kept.offset).saturating_sub(view.first);
    }
    if let Some(max) = change.max_bytes.flatten().filter(|max| *max < view.bytes) {
        let share = u128::from(view.messages()) * u128::from(view.bytes - max) / u128::from(view.bytes);
        count = count.max(u64::try_from(share).unwrap_or(u64::MAX).max(1));
    }
    Ok(count)
}

pub fn describe_deleted(stream: &QueueName, count: u64) -> String {
    format!("this deletes about {} of stream {stream}", show::messages(count))
}

/// Asks whether to go on if lower limits would delete messages.
async fn may_shorten(server: &Server, stream: &QueueName, change: &StreamChange) -> Result<bool, CliError> {
    let count = count_deleted(server, stream, change).await?;
    if count == 0 {
        return Ok(true);
    }
    if !crate::deletion::confirm(&describe_deleted(stream, count))? {
        return Ok(false);
    }
    crate::deletion::check_growth(count, count_deleted(server, stream, change).await?).map(|()| true)
}

async fn run_delete(server: &Server, args: DeleteArgs, out: Output) -> Result<(), CliError> {
    let DeleteArgs { name: stream, consumer, yes } = args;
    if let Some(consumer) = consumer {
        let line = format!("consumer {} deleted", cell(&consumer));
        return server.show(ops::DeleteStreamConsumer { stream, consumer }, out, |_| out.line(line)).await;
    }
    if !yes {
        let view = server.call(ops::GetStream { stream: stream.clone() }).await?;
        if view.messages() > 0
            && !may_delete(&format!("stream {stream} has {}", show::messages(view.messages())), "it")?
        {
            note(format!("stream {stream} was not deleted"));
            return Ok(());
        }
        let now = server.call(ops::GetStream { stream: stream.clone() }).await?;
        crate::deletion::check_growth(view.messages(), now.messages())?;
    }
    let print =
        |done: ops::Done| out.line(format!("stream {stream} deleted, with {}", show::messages(done.count)));
    server.show(ops::DeleteStream { stream: stream.clone() }, out, print).await
}
