//! `windlass message` publishes and watches messages, subscribes queues to topics, and shows routes.

mod subscription;

use std::time::Duration;

use clap::Subcommand;
use windlass_protocol::id::{JobId, QueueName};
use windlass_protocol::job::{JobSpec, header};
use windlass_protocol::requests::{
    BindingView, Publish, Published, StreamStart, Subscribe, SubscribeToStream, TOPIC_EXCHANGE, ops,
};
use windlass_protocol::time::{Timestamp, millis};
use windlass_worker::JobCtx;

use crate::connect::{ClientArgs, ClientCommand, Server, block_on, new_id, translate};
use crate::error::CliError;
use crate::output::{Output, cell, payload_text};
use crate::value;

/// Arguments of `windlass message`.
pub type MessageArgs = ClientCommand<MessageVerb>;

#[derive(Debug, Subcommand)]
#[command(before_help = "\
Examples:
  # Subscribe the queue billing to a topic pattern, then publish to it
  windlass message subscribe billing 'orders.*.created'
  windlass message publish orders.eu.created --payload '{\"order\":7}'
  # Watch messages without taking them from any queue
  windlass message tail 'orders.#'
  # Show which queues would receive a message
  windlass message route orders.eu.created")]
pub enum MessageVerb {
    /// Publish a message to all queues subscribed to its topic, atomically
    Publish(PublishArgs),
    /// Replace the topics or the stream that a queue subscribes to; give neither to unsubscribe it
    Subscribe {
        /// Name of the queue, which is created if it does not exist
        queue: QueueName,
        /// Topic patterns, in which * matches one word and # matches any number of words
        topics: Vec<String>,
        /// Route only messages that match this filter, such as args.total>100; omitting the flag removes an
        /// existing filter
        #[arg(long = "where", value_name = "FILTER", default_value = "")]
        filter: String,
        /// Take the messages from this stream, so that the queue can start in the past; without topics it
        /// gets all of them
        #[arg(long, value_name = "NAME")]
        stream: Option<QueueName>,
        /// Where a new subscription starts in the stream: first, last, next, an offset, an age such as 2h, or
        /// a time in RFC 3339; `windlass stream seek` moves an existing one [default: next]
        #[arg(long, value_name = "POSITION", requires = "stream")]
        from: Option<StreamStart>,
    },
    /// Print copies of messages as they are published, until Ctrl-C is pressed
    Tail(TailArgs),
    /// Show which queues would receive a message, and which of their topics match
    Route {
        /// Topic or routing key of the message
        topic: String,
        /// Name of the exchange
        #[arg(long, default_value = TOPIC_EXCHANGE)]
        exchange: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct PublishArgs {
    /// Topic of the message: words separated by dots, such as orders.eu.created
    topic: String,
    /// The message's payload: JSON, @FILE to read a file, or - to read stdin
    #[arg(long, value_name = "JSON|@FILE|-", default_value = "null", allow_negative_numbers = true)]
    payload: String,
    /// Content type of a payload that is not JSON
    #[arg(long, value_name = "MIME")]
    content_type: Option<String>,
    /// Job kind, which selects the handler that processes the message [default: the topic]
    #[arg(long, value_parser = value::name)]
    kind: Option<String>,
    /// Priority from -128 to 127; higher priorities run first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    priority: i8,
    /// Expire the message if no worker has started it within this time
    #[arg(long, value_name = "DURATION", value_parser = value::duration)]
    expires_in: Option<Duration>,
    /// Id of the message, a UUID; queues and streams do not store the same id again [default: a new UUID]
    #[arg(long)]
    id: Option<JobId>,
    /// Add a header; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = value::header)]
    headers: Vec<(String, String)>,
    /// Name of the exchange to publish to
    #[arg(long, default_value = TOPIC_EXCHANGE)]
    exchange: String,
    /// Fail if no queue receives the message
    #[arg(long)]
    must_route: bool,
}

#[derive(Debug, clap::Args)]
pub struct TailArgs {
    /// Topic patterns, in which * matches one word and # matches any number of words
    #[arg(default_value = "#")]
    topics: Vec<String>,
    /// Exit after this many messages
    #[arg(long, value_name = "N")]
    count: Option<u64>,
}

/// Runs `windlass message`.
pub fn run(args: MessageArgs, out: Output) -> Result<(), CliError> {
    block_on(async move {
        match args.verb {
            MessageVerb::Publish(publish) => {
                let request = publish.message()?;
                let server = Server::connect(&args.client).await?;
                server.show(request, out, |published| announce(published, out)).await
            }
            MessageVerb::Subscribe { queue, topics, filter, stream: Some(stream), from } => {
                let (from, restart) = (from.unwrap_or_default(), false);
                let wanted = SubscribeToStream { queue, stream, topics, filter, from, restart };
                subscription::subscribe_to_stream(&Server::connect(&args.client).await?, wanted, out).await
            }
            MessageVerb::Subscribe { queue, topics, filter, stream: None, .. } => {
                let wanted = Subscribe { queue, topics, filter, expires_ms: None, keep_others: false };
                subscription::subscribe(&Server::connect(&args.client).await?, wanted, out).await
            }
            MessageVerb::Tail(tail) => tail_messages(&args.client, tail, out).await,
            MessageVerb::Route { topic: routing_key, exchange } => {
                let server = Server::connect(&args.client).await?;
                let request = ops::RouteMessage { exchange: Some(exchange), routing_key };
                let print = |bindings: Vec<BindingView>| {
                    if bindings.iter().all(|it| it.queue.is_none()) {
                        out.hint(
                            "no queue would receive this message; subscribe one with `windlass \
                            message subscribe`",
                        );
                        return Ok(());
                    }
                    let hop =
                        |it: &BindingView| row(it).into_iter().chain([cell(&it.exchange).into()]).collect();
                    out.table(&["TO", "TOPIC", "FROM"], bindings.iter().map(hop).collect())
                };
                server.show(request, out, print).await
            }
        }
    })
}

impl PublishArgs {
    fn message(self) -> Result<Publish, CliError> {
        let payload = value::payload(&self.payload, self.content_type.as_deref())?;
        let mut job = JobSpec::new(self.kind.as_deref().unwrap_or(&self.topic), payload);
        job.id = Some(self.id.unwrap_or_else(new_id));
        job.priority = self.priority;
        if let Some(expiry) = self.expires_in {
            let most = windlass_protocol::limits::DELAY_MS_MAX;
            job.options_mut().expires_at = Some(Timestamp(millis(expiry).min(most)));
        }
        if !self.headers.is_empty() {
            job.meta_mut().merge(self.headers.into());
        }
        job.validate(value::now())?;
        let (exchange, routing_key, must_route) = (Some(self.exchange), self.topic, self.must_route);
        Ok(Publish { exchange, routing_key, job, must_route })
    }
}

fn announce(Published { queues, .. }: Published, out: Output) -> Result<(), CliError> {
    match queues {
        0 => {
            out.line("the message was not routed to any queue")?;
            out.hint("no queue is subscribed to this topic; see `windlass message subscribe --help`");
            Ok(())
        }
        1 => out.line("published to 1 queue"),
        queues => out.line(format!("published to {queues} queues")),
    }
}

/// Returns the table cells for a binding: its destination, and its topic, routing key or headers.
pub(crate) fn row(binding: &BindingView) -> [crate::output::TableCell; 2] {
    let to = match (&binding.queue, &binding.to_exchange) {
        (Some(queue), _) => queue.to_string(),
        (None, exchange) => format!("exchange {}", cell(exchange.as_deref().unwrap_or_default())),
    };
    let rule = if binding.headers.is_empty() { &binding.routing_key } else { &binding.headers };
    let rule = match &*binding.filter {
        "" => cell(rule),
        filter => format!("{} if {}", cell(rule), cell(filter)),
    };
    [to.into(), rule.into()]
}

async fn tail_messages(client: &ClientArgs, args: TailArgs, out: Output) -> Result<(), CliError> {
    // Connect first, so that a wrong address or token is reported immediately.
    Server::connect(client).await?;
    // Without a subscriber, the library would also print the error that this command returns.
    let _ = tracing::subscriber::set_global_default(tracing_subscriber::registry());
    let mut tail = client
        .worker()?
        .gossip(false)
        .tail(args.topics)
        .map_err(|error| translate(&client.server, &error))?;
    let mut left = args.count.unwrap_or(u64::MAX);
    while left > 0
        && let Some(message) = tail.next().await
    {
        show(&message, out)?;
        left -= 1;
    }
    tail.refusal().map_or(Ok(()), |error| Err(translate(&client.server, error)))
}

fn show(message: &JobCtx, out: Output) -> Result<(), CliError> {
    let topic = message.header(header::ROUTING_KEY).unwrap_or(message.kind());
    if out.json {
        let payload = payload_text(message.payload());
        return out.json_value(
            &serde_json::json!({ "id": message.id(), "routing_key": topic, "payload": payload }),
        );
    }
    out.line(format!("{}  {}", cell(topic), cell(&payload_text(message.payload()))))
}
