//! Generators for AMQP clients that declare, bind and publish.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use bytes::Buf;
use serde_json::{Value, json};

use super::burst::{Burst, HOUR_MS};
use super::producers::destinations;
use super::routing::{exchange_name, pattern, routing_key};
use crate::random::ledger::{LETTERS, Ledger, Mark, Rule, Terms};
use crate::random::ports::amqp::{AmqpClient, Args};
use crate::random::tester::{Outcome, RandomTester};

const CONNECTIONS_MAX: usize = 4;
/// The channel for declaring and publishing. Consumers use another channel, so that a channel error here does
/// not cancel them.
const CHANNEL: u16 = 2;

/// Runs `work` with an open connection or a new one, which then stays open.
pub(super) fn with_client<T>(
    tester: &mut RandomTester,
    wants_new: bool,
    work: impl FnOnce(&mut RandomTester, &mut AmqpClient) -> Result<T>,
) -> Result<T> {
    let open = tester.sessions.amqp.len();
    let mut client = if open == 0 || wants_new && open < CONNECTIONS_MAX {
        AmqpClient::connect(tester.server().amqp.context("no AMQP port")?, tester.token.clone())
            .context("while opening an AMQP connection")?
    } else {
        tester.sessions.amqp.swap_remove(tester.dice.below(open))
    };
    let result = work(tester, &mut client)?;
    tester.covered.append(&mut client.covered);
    if client.is_closed() {
        drop_client(client, &mut tester.ledger)?;
    } else {
        tester.sessions.amqp.push(client);
    }
    Ok(result)
}

/// Drops a connection, and records in the ledger the messages that it received in auto-ack mode.
pub(super) fn drop_client(client: AmqpClient, ledger: &mut Ledger) -> Result<()> {
    for message in client.consumed.iter().chain(&client.unacknowledged) {
        ledger.check_not_refused(&message.queue, message.mark)?;
    }
    client.consumed.iter().for_each(|message| ledger.excuse(&message.queue, message.mark));
    client.sources.values().filter(|source| source.no_ack).for_each(|source| ledger.leak(&source.queue));
    Ok(())
}

/// Sends a method, waits for the reply, and adds both to the trace.
pub(super) fn call(
    tester: &mut RandomTester,
    client: &mut AmqpClient,
    channel: u16,
    name: &str,
    args: &Args,
) -> Result<Outcome> {
    let outcome = client.call(channel, name, args);
    tester.note_outcome(&client.token.name, &format!("AMQP {name}{}", args.shown), &outcome);
    outcome
}

/// Sends an AMQP method that changes queues, exchanges or bindings. Returns the outcome, and whether the
/// client's access token may delete jobs.
fn change(tester: &mut RandomTester, name: &str, args: &Args) -> Result<(Outcome, bool)> {
    let wants_new = tester.dice.chance(0.4);
    with_client(tester, wants_new, |tester, client| {
        let outcome = tester.checked(|tester| call(tester, client, CHANNEL, name, args))?;
        Ok((outcome, client.token.may_delete))
    })
}

/// Returns random AMQP queue arguments, and the [`Rule`] that describes how they can remove jobs.
fn queue_arguments(tester: &mut RandomTester) -> (Value, Option<Rule>) {
    let dead_letters = match tester.dice.below(6) {
        0 | 1 => Some((LETTERS.to_owned(), None)),
        2 => Some((String::new(), Some(tester.queue_text()))),
        3 => Some((exchange_name(tester), None)),
        _ => None,
    };
    let (exchange, key) = dead_letters.unzip();
    let dice = &mut tester.dice;
    let arguments = json!({
        "x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": key.flatten(),
        "x-message-ttl": dice.maybe(0.3, &[-1, 0, 100, 300]),
        "x-max-length": dice.maybe(0.3, &[0, 1, 10, 1_000]),
        "x-max-length-bytes": dice.maybe(0.1, &[0, 100_000]),
        "x-overflow": dice.maybe(0.2, &["drop-head", "reject-publish", "reject-publish-dlx"]),
        "x-expires": dice.maybe(0.15, &[300, HOUR_MS]),
        "x-max-priority": dice.maybe(0.15, &[0, 10, 300]),
        "x-queue-type": dice.maybe(0.2, &["classic", "quorum", "quorum", "stream"]),
        "x-delivery-limit": dice.maybe(0.1, &[0, 2]),
        "x-single-active-consumer": dice.maybe(0.15, &[true]),
        "x-windlass-eta": dice.maybe(0.05, &["hold"]),
    });
    let has = |name: &str| !arguments[name].is_null();
    let rejects = arguments["x-overflow"].as_str().is_some_and(|text| text.starts_with("reject"));
    let drops = ["x-dead-letter-exchange", "x-message-ttl", "x-delivery-limit"].into_iter().any(has)
        || (has("x-max-length") || has("x-max-length-bytes")) && !rejects
        || arguments["x-queue-type"] == "quorum";
    let rule = if arguments["x-expires"] == 300 {
        Some(Rule::Temporary)
    } else if arguments["x-dead-letter-exchange"] == LETTERS {
        Some(Rule::Forwards)
    } else {
        drops.then_some(Rule::Drops)
    };
    (arguments, rule)
}

pub(super) fn declare_queue(tester: &mut RandomTester) -> Result<()> {
    let (arguments, mut rule) =
        if tester.dice.chance(0.5) { queue_arguments(tester) } else { (Value::Null, None) };
    let [passive, durable, exclusive, auto_delete] =
        [0.1, 0.8, 0.1, 0.1].map(|chance| tester.dice.chance(chance));
    if exclusive || auto_delete {
        rule = Some(Rule::Temporary);
    }
    // If the queue's settings may drop jobs, usually give it a name of its own. The regular queues then keep
    // their settings, so a job that is missing from one of them still counts as lost.
    let name = match tester.dice.below(10) {
        0 => String::new(),
        1 | 2 => tester.dice.odd_name(),
        3..=8 if rule.is_some() => format!("shop.rules.{}", tester.dice.below(30)),
        _ => tester.queue_text(),
    };
    tester.subject.clone_from(&name);
    let args = Args::ticket().text(&name).bits(&[passive, durable, exclusive, auto_delete, false]);
    let (outcome, may_delete) = change(tester, "QueueDeclare", &args.table(&arguments))?;
    let name = match outcome {
        Outcome::Accepted(Value::String(name)) => name,
        Outcome::Refused(_) => return Ok(()),
        _ => name,
    };
    if let Some(rule) = rule.filter(|_| !passive) {
        tester.ledger.add_rule(&name, rule, may_delete);
    }
    tester.more_queues.push(name);
    Ok(())
}

pub(super) fn exchange(tester: &mut RandomTester) -> Result<()> {
    let name = exchange_name(tester);
    if tester.dice.chance(0.25) {
        let args = Args::ticket().text(&name).bits(&[tester.dice.chance(0.3), false]);
        return change(tester, "ExchangeDelete", &args).map(drop);
    }
    let kind = tester.dice.pick(&["direct", "fanout", "topic", "topic", "headers", "other"]);
    let flags = [0.1, 0.7, 0.1, 0.05].map(|chance| tester.dice.chance(chance));
    // Use only alternate exchanges that route to no queue, because filters and header bindings would make the
    // destination queues unpredictable for the test.
    let arguments = json!({"alternate-exchange": tester.dice.maybe(0.15, &["nowhere", name.as_str()])});
    let args = Args::ticket().text(&name).text(kind).bits(&flags).table(&arguments);
    if !change(tester, "ExchangeDeclare", &args)?.0.is_refused() && flags[2] {
        tester.temporary_exchanges.insert(name);
    }
    Ok(())
}

pub(super) fn bind(tester: &mut RandomTester) -> Result<()> {
    let to_queue = tester.dice.chance(0.7);
    let destination = if to_queue { tester.queue_text() } else { exchange_name(tester) };
    let start = Args::ticket().text(&destination).text(&exchange_name(tester)).text(&pattern(tester));
    let headers = tester.dice.maybe(0.2, &[json!({"x-match": "all", "tenant": "acme"})]).unwrap_or_default();
    let args = start.clone().bits(&[false]).table(&headers);
    change(tester, if to_queue { "QueueBind" } else { "ExchangeBind" }, &args)?;
    match tester.dice.chance(0.3) {
        true if to_queue => change(tester, "QueueUnbind", &start.table(&headers)).map(drop),
        true => change(tester, "ExchangeUnbind", &args).map(drop),
        false => Ok(()),
    }
}

/// Purges or deletes a queue.
pub(super) fn remove(tester: &mut RandomTester) -> Result<()> {
    let (queue, deletes) = (tester.queue().to_string(), tester.dice.chance(0.5));
    let flags = [deletes && tester.dice.chance(0.2), deletes && tester.dice.chance(0.2), false];
    let args = Args::ticket().text(&queue).bits(&flags);
    let (outcome, _) = change(tester, if deletes { "QueueDelete" } else { "QueuePurge" }, &args)?;
    if !outcome.is_refused() {
        tester.ledger.excuse_queue(&queue);
    }
    if deletes && outcome.is_accepted() {
        tester.ledger.remove_rules(&queue);
    }
    Ok(())
}

/// Sends a method that clients seldom send, or that only a server may send.
pub(super) fn rare(tester: &mut RandomTester) -> Result<()> {
    let secret = Args::default().long(tester.token.secret.as_bytes()).text("renewal");
    let methods = [
        (0, "Blocked", Args::default().text("full")),
        (0, "Unblocked", Args::default()),
        (CHANNEL, "CancelOk", Args::default().text("unknown")),
        (CHANNEL, "ChannelFlow", Args::default().bits(&[false])),
        (CHANNEL, "Ack", Args::default().number(1 << 40, 8).bits(&[false])),
    ];
    let (channel, name, args) = tester.dice.pick(&methods);
    with_client(tester, true, |tester, client| {
        if client.token.name == tester.token.name {
            call(tester, client, 0, "UpdateSecret", &secret)?;
        }
        tester.note(format!("AMQP {name}{}", args.shown));
        client.send(channel, name, &args)?;
        client.barrier(CHANNEL)?;
        client.close(CHANNEL)
    })
}

/// Returns the message properties for a burst: content type, headers, priority and an optional expiration.
fn properties(tester: &mut RandomTester, burst: &Burst) -> Args {
    let dice = &mut tester.dice;
    let long = dice.chance(0.15).then(|| "漢".repeat(dice.size(tester.sizes.payload.min(40_000))));
    let headers = json!({
        "tenant": dice.maybe(0.5, &["acme"]), "task": burst.kind, "argsrepr": long,
        "CC": dice.maybe(0.1, &[["mail", "orders"]]), "BCC": dice.maybe(0.05, &[["shop"]]),
        "windlass-group": burst.group(burst.marks.start),
    });
    let flags: u64 = 1 << 15 | 1 << 13 | 1 << 11 | u64::from(burst.expires_ms.is_some()) << 8;
    let args = Args::default().number(flags, 2).text("application/json").table(&headers);
    let args = args.number(u64::from(burst.priority.unsigned_abs()), 1);
    match burst.expires_ms {
        Some(ms) => args.text(&ms.to_string()),
        None => args,
    }
}

/// Publishes a burst with confirms, in a transaction, or with neither.
pub(super) fn publish(tester: &mut RandomTester) -> Result<()> {
    let (exchange, key) = if tester.dice.chance(0.5) {
        (String::new(), tester.queue_text())
    } else {
        (exchange_name(tester), routing_key(tester))
    };
    let before = destinations(tester, &exchange, &key)?;
    let burst = Burst { unique: None, ..Burst::new(tester, before.len()) };
    let properties = properties(tester, &burst);
    let burst = burst.first((32 << 20) / properties.bytes.len() as u64);
    let args = Args::ticket().text(&exchange).text(&key).bits(&[tester.dice.chance(0.5), false]);
    let mode =
        tester.dice.pick(&["confirm", "confirm", "confirm", "confirm", "TxCommit", "TxRollback", "plain"]);
    let wants_new = tester.dice.chance(0.5);
    let confirmed = with_client(tester, wants_new, |tester, client| {
        let label =
            format!("{mode} {:?} of {} bytes:{}{}", burst.marks, burst.bytes, args.shown, properties.shown);
        tester.note(format!("[{}] AMQP Publish {label}", client.token.name));
        match mode {
            "confirm" => _ = client.call(CHANNEL, "ConfirmSelect", &Args::default().bits(&[false]))?,
            "plain" => {}
            _ => _ = client.call(CHANNEL, "TxSelect", &Args::default())?,
        }
        for mark in burst.marks.clone() {
            client.send(CHANNEL, "Publish", &args)?;
            client.send_content(CHANNEL, &properties, burst.payload(mark).as_bytes())?;
        }
        let confirmed = finish_publishing(tester, client, &burst, mode)?;
        client.close(CHANNEL)?;
        Ok(confirmed)
    })?;
    // Expect the message only in queues that were bound both before and after the publish, because temporary
    // bindings can disappear.
    for queue in &before & &destinations(tester, &exchange, &key)? {
        for mark in &confirmed {
            tester.ledger.confirm(&queue, *mark, Terms { is_amqp: true, ..burst.terms(*mark) });
        }
    }
    Ok(())
}

/// Completes the publishing of a burst, and returns the identifying numbers (marks) of the messages that the
/// server confirmed.
fn finish_publishing(
    tester: &mut RandomTester,
    client: &mut AmqpClient,
    burst: &Burst,
    mode: &str,
) -> Result<Vec<Mark>> {
    if mode == "plain" {
        return client.barrier(CHANNEL).map(|_| Vec::new());
    }
    if mode != "confirm" {
        let outcome = call(tester, client, CHANNEL, mode, &Args::default())?;
        if mode == "TxRollback" {
            burst.marks.clone().for_each(|mark| tester.ledger.refuse(mark));
        }
        return Ok(burst.marks.clone().filter(|_| mode == "TxCommit" && outcome.is_accepted()).collect());
    }
    let mut open: BTreeSet<Mark> = burst.marks.clone().collect();
    let (mut confirmed, mut end) = (Vec::new(), None);
    while !open.is_empty()
        && end.is_none()
        && let Some(mut method) = client.next()?
    {
        end = method.refusal(CHANNEL);
        if matches!(method.name, "Ack" | "Nack") {
            let last = burst.marks.start + method.args.get_u64() - 1;
            let first = if method.args.get_u8() & 1 == 1 { 0 } else { last };
            let answered: Vec<Mark> = open.range(first..=last).copied().collect();
            answered.iter().for_each(|mark| _ = open.remove(mark));
            // Do not record a nacked message as refused, because a full queue may still dead-letter it.
            confirmed.extend(answered.into_iter().filter(|_| method.name == "Ack"));
        }
    }
    tester.note(format!("AMQP confirmed {} messages, closed: {end:?}", confirmed.len()));
    if burst.marks.clone().count() == 1 && end.is_some_and(|end| end.is_refused()) {
        tester.ledger.refuse(burst.marks.start);
    }
    Ok(confirmed)
}
