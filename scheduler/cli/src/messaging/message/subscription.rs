//! `windlass message subscribe` changes the topics of a queue, and says what the queue no longer gets.

use std::io::IsTerminal;

use windlass_protocol::id::QueueName;
use windlass_protocol::requests::{
    StreamConsumer, StreamView, Subscribe, SubscribeToStream, TOPIC_EXCHANGE, ops,
};

use crate::connect::Server;
use crate::error::CliError;
use crate::output::{self, Output, cell};

pub(super) async fn subscribe(server: &Server, wanted: Subscribe, out: Output) -> Result<(), CliError> {
    let Subscribe { queue, topics, filter, .. } = wanted.clone();
    let may_change = if topics.is_empty() {
        may_unsubscribe(server, &queue).await?
    } else {
        may_select(server, &queue, &topics, &filter).await?
    };
    if !may_change {
        return Ok(());
    }
    let line = match (cell(&topics.join(", ")), cell(filter.trim())) {
        _ if topics.is_empty() => format!("queue {queue} is not subscribed to any topic"),
        (topics, filter) if filter.is_empty() => format!("queue {queue} is subscribed to {topics}"),
        (topics, filter) => format!("queue {queue} is subscribed to {topics} where {filter}"),
    };
    let before = bound_topics(server, &queue).await;
    server.show(wanted, out, |_| out.line(line)).await?;
    warn_of_removed_topics(server, &queue, &topics, before, out).await;
    Ok(())
}

pub(super) async fn subscribe_to_stream(
    server: &Server,
    wanted: SubscribeToStream,
    out: Output,
) -> Result<(), CliError> {
    let SubscribeToStream { queue, topics, stream, filter, .. } = wanted.clone();
    if !may_select(server, &queue, &topics, &filter).await? {
        return Ok(());
    }
    let named = if topics.is_empty() { "all topics".to_owned() } else { cell(&topics.join(", ")) };
    let line = format!("queue {queue} is subscribed to {named} of stream {stream}");
    let print = |changes: ops::Done| match changes.count {
        0 => out.line(format!("{line}, as before; `windlass stream seek` moves its position")),
        _ => out.line(line),
    };
    let before = bound_topics(server, &queue).await;
    server.show(wanted, out, print).await?;
    warn_of_removed_topics(server, &queue, &topics, before, out).await;
    Ok(())
}

/// Returns no topics if the queue does not exist, or the token may not read it.
async fn bound_topics(server: &Server, queue: &QueueName) -> Vec<String> {
    let view = server.call(ops::GetQueueRouting { queue: queue.clone() }).await;
    let bindings = view.map(|view| view.bindings).unwrap_or_default();
    bindings.into_iter().filter(|it| it.exchange == TOPIC_EXCHANGE).map(|it| it.routing_key).collect()
}

/// An AMQP program may have bound some of the topics that a subscription replaces.
async fn warn_of_removed_topics(
    server: &Server,
    queue: &QueueName,
    wanted: &[String],
    mut before: Vec<String>,
    out: Output,
) {
    let after = bound_topics(server, queue).await;
    before.retain(|topic| !after.contains(topic) && !wanted.contains(topic));
    if !before.is_empty() && !out.json {
        output::note(format!(
            "queue {queue} is no longer bound to {TOPIC_EXCHANGE} with {}",
            cell(&before.join(", "))
        ));
    }
}

/// Returns the subscription of a queue with its stream, if it has a lag.
async fn find_lag(
    server: &Server,
    queue: &QueueName,
) -> Result<Option<(QueueName, StreamConsumer)>, CliError> {
    // A token that may not read streams may not end their subscriptions either.
    let streams = server.call(ops::ListStreams).await.unwrap_or_default();
    for StreamView { name, .. } in streams.into_iter().filter(|it| it.consumers.iter().any(|it| it.lag > 0)) {
        let view = server.call(ops::GetStream { stream: name.clone() }).await?;
        let is_behind = |it: &StreamConsumer| it.is_queue && it.name == queue.as_str() && it.lag > 0;
        if let Some(found) = view.consumers.into_iter().find(is_behind) {
            return Ok(Some((name, found)));
        }
    }
    Ok(None)
}

/// Asks on a terminal whether to give up the lag of a queue, and says how to get it later.
async fn may_unsubscribe(server: &Server, queue: &QueueName) -> Result<bool, CliError> {
    let mut found = find_lag(server, queue).await?;
    if let Some((stream, StreamConsumer { lag, .. })) =
        found.as_ref().filter(|_| std::io::stdin().is_terminal())
    {
        if !output::confirmed(format!(
            "queue {queue} has a lag of {} in stream {stream}; unsubscribe it?",
            output::count(*lag)
        ))? {
            return Ok(false);
        }
        // The queue has gone on reading during the question.
        found = find_lag(server, queue).await?;
    }
    if let Some((stream, StreamConsumer { lag, offset, .. })) = found {
        output::note(format!(
            "queue {queue} has a lag of {} in stream {stream}; to get these messages later, subscribe it with --stream \
             {stream} --from {offset}, which repeats those that it is reading now or that a binding has delivered",
            output::count(lag)
        ));
    }
    Ok(true)
}

/// Asks on a terminal before new topics or a new filter leave out a part of the lag.
async fn may_select(
    server: &Server,
    queue: &QueueName,
    topics: &[String],
    filter: &str,
) -> Result<bool, CliError> {
    let Some((stream, old)) = find_lag(server, queue).await? else { return Ok(true) };
    let keeps_topics = topics.is_empty()
        || topics.iter().any(|topic| topic == "#")
        || !old.topics.is_empty() && old.topics.iter().all(|topic| topics.contains(topic));
    if keeps_topics && ["", old.filter.as_str()].contains(&filter.trim()) {
        return Ok(true);
    }
    output::note(format!(
        "queue {queue} has a lag of {} in stream {stream}, and will skip those of these messages that no longer match; \
         to get them, subscribe another queue with --stream {stream} --from {}",
        output::count(old.lag),
        old.offset
    ));
    Ok(!std::io::stdin().is_terminal()
        || output::confirmed(format!("change the subscription of queue {queue}?"))?)
}
