//! Generates the actions of AMQP consumers. The consumers read from their socket only when they need a reply,
//! and may disconnect with unacknowledged messages.

use anyhow::{Context, Result};
use serde_json::Value;
use windlass_core::job::JobState;

use super::amqp::{call, drop_client, with_client};
use crate::random::ports::amqp::{AmqpClient, Args, CONSUMER_CHANNEL as CHANNEL, Source};
use crate::random::tester::{Outcome, RandomTester};

/// The first channel number used when a test step opens a new channel for each `basic.get`.
const FIRST_EXTRA_CHANNEL: u16 = 10;

pub(super) fn consume(tester: &mut RandomTester) -> Result<()> {
    let queue = if tester.dice.chance(0.5) { tester.queue() } else { tester.queue_with(JobState::Ready)? };
    let source = Source { queue: queue.to_string(), no_ack: tester.dice.chance(0.12) };
    let prefetch = tester.dice.chance(0.5).then(|| tester.dice.size(tester.sizes.count * 2));
    with_client(tester, true, |tester, client| {
        if let Some(count) = prefetch {
            let args = Args::default().number(0, 4).number(count as u64, 2).bits(&[tester.dice.chance(0.2)]);
            call(tester, client, CHANNEL, "Qos", &args)?;
        }
        let tag = format!("c{}", tester.ledger.request);
        let flags = [false, source.no_ack, tester.dice.chance(0.05), false];
        let args = Args::ticket().text(&source.queue).text(&tag).bits(&flags).table(&Value::Null);
        client.sources.insert(tag.clone(), source);
        if call(tester, client, CHANNEL, "Consume", &args)?.is_refused() {
            client.sources.remove(&tag);
        }
        Ok(())
    })
}

/// Fetches messages with `basic.get`, either all on one channel or each on a new channel.
pub(super) fn get(tester: &mut RandomTester) -> Result<()> {
    let source =
        Source { queue: tester.queue_with(JobState::Ready)?.to_string(), no_ack: tester.dice.chance(0.3) };
    let (count, spreads) = (tester.dice.size(tester.sizes.count.min(1_500)) as u16, tester.dice.chance(0.3));
    with_client(tester, false, |tester, client| {
        let args = Args::ticket().text(&source.queue).bits(&[source.no_ack]);
        tester.note(format!(
            "[{}] AMQP Get{} {count} times, many channels: {spreads}",
            client.token.name, args.shown
        ));
        client.sources.insert(String::new(), source);
        for number in 0..count {
            let held = client.unacknowledged.len() + client.consumed.len();
            let channel = if spreads { FIRST_EXTRA_CHANNEL + number } else { CHANNEL };
            if client.call(channel, "Get", &args)? == Outcome::Unknown {
                // The lost connection may have lost an auto-acked message too. Keep the entry in `sources`,
                // so that the ledger allows this queue's jobs to be missing when the client is dropped.
                return Ok(());
            }
            if client.unacknowledged.len() + client.consumed.len() <= held {
                break;
            }
        }
        client.sources.remove("");
        Ok(())
    })
}

/// Reads deliveries, and acknowledges, rejects or recovers some.
pub(super) fn settle(tester: &mut RandomTester) -> Result<()> {
    with_client(tester, false, |tester, client| {
        client.read_available().context("while reading AMQP deliveries")?;
        if client.unacknowledged.is_empty() {
            return Ok(());
        }
        let last = &client.unacknowledged[tester.dice.size(client.unacknowledged.len()) - 1];
        let (channel, tag) = (last.channel, last.tag);
        let name = tester.dice.pick(&[
            "Ack",
            "Ack",
            "Ack",
            "Nack",
            "Nack",
            "Reject",
            "Reject",
            "Recover",
            "RecoverAsync",
        ]);
        let (multiple, requeue) = (name != "Reject" && tester.dice.chance(0.8), tester.dice.chance(0.5));
        let start = Args::default().number(tag, 8);
        let args = match name {
            "Ack" => start.bits(&[multiple]),
            "Nack" => start.bits(&[multiple, requeue]),
            "Reject" => start.bits(&[requeue]),
            _ => return recover(tester, client, channel, name),
        };
        tester.note(format!("[{}] AMQP {name}{}", client.token.name, args.shown));
        let settled = client
            .unacknowledged
            .extract_if(.., |it| it.channel == channel && (it.tag == tag || multiple && it.tag < tag));
        for message in settled {
            tester.ledger.check_not_refused(&message.queue, message.mark)?;
            if name == "Ack" || !requeue {
                tester.ledger.excuse(&message.queue, message.mark);
            }
        }
        client.send(channel, name, &args)?;
        client.barrier(channel).map(drop)
    })
}

/// Requeues all unacknowledged messages of a channel. Their delivery tags become invalid.
fn recover(tester: &mut RandomTester, client: &mut AmqpClient, channel: u16, name: &str) -> Result<()> {
    let args = Args::default().bits(&[true]);
    if name == "Recover" {
        call(tester, client, channel, name, &args)?;
    } else {
        tester.note(format!("AMQP {name}"));
        client.send(channel, name, &args)?;
        client.barrier(channel)?;
    }
    // Close the channel, because the client cannot distinguish the deliveries that were in flight, whose tags
    // are now invalid, from new ones.
    client.close(channel)
}

/// Ends an AMQP client, either cleanly by cancelling its consumers and closing the connection, or by dropping
/// it with unread data.
pub(super) fn leave(tester: &mut RandomTester) -> Result<()> {
    if tester.sessions.amqp.is_empty() {
        return Ok(());
    }
    let mut client = tester.sessions.amqp.swap_remove(tester.dice.below(tester.sessions.amqp.len()));
    let has_auto_ack = client.sources.values().any(|source| source.no_ack);
    // Prefer a clean cancellation for an auto-ack consumer, because only then can the ledger record exactly
    // which messages the consumer received.
    let way = if has_auto_ack && tester.dice.chance(0.8) {
        "cancel"
    } else {
        tester.dice.pick(&["cancel", "close", "drop"])
    };
    tester.note(format!("[{}] AMQP client disconnects by {way}", client.token.name));
    if way == "cancel" {
        for tag in client.sources.keys().filter(|tag| !tag.is_empty()).cloned().collect::<Vec<_>>() {
            let args = Args::default().text(&tag).bits(&[false]);
            if call(tester, &mut client, CHANNEL, "Cancel", &args)?.is_accepted()
                && !client.has_lost_consumers
            {
                client.sources.remove(&tag);
            }
        }
    }
    if way != "drop" {
        client.close(0)?;
    }
    tester.covered.append(&mut client.covered);
    drop_client(client, &mut tester.ledger)
}
