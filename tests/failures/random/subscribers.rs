//! Checks that each message of a stream reaches a subscribed queue once, or is counted as missed with an
//! alert. No generator uses these queues, so their jobs stay until the end of the round.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use windlass_core::id::QueueName;
use windlass_core::requests::{StreamConsumer, SubscribeToStream, ops};

use crate::random::checks::KEPT;
use crate::random::ledger::{Mark, SUBSCRIBER, mark_of};
use crate::random::node::TIMEOUT;
use crate::random::tester::RandomTester;

fn queue_of(stream: &QueueName) -> Result<QueueName> {
    Ok(format!("{SUBSCRIBER}{stream}").parse()?)
}

/// Returns the subscription, unless the stream or the queue has been deleted.
fn subscription(tester: &mut RandomTester, stream: &QueueName) -> Result<Option<StreamConsumer>> {
    let Ok(view) = tester.ask(ops::GetStream { stream: stream.clone() })? else {
        return Ok(None);
    };
    Ok(view.consumers.into_iter().find(|reader| reader.name.starts_with(SUBSCRIBER)))
}

fn remove(tester: &mut RandomTester, stream: &QueueName) -> Result<()> {
    tester.ledger.subscribed.remove(stream.as_str());
    tester.ask(ops::DeleteQueue { queue: queue_of(stream)?, if_empty: false, running: true }).map(drop)
}

/// Subscribes a queue to the later messages of a stream that exists and has no such queue.
pub(crate) fn add(tester: &mut RandomTester, stream: &QueueName) -> Result<()> {
    if subscription(tester, stream)?.is_some() {
        return Ok(());
    }
    remove(tester, stream)?;
    let wanted = SubscribeToStream {
        queue: queue_of(stream)?,
        stream: stream.clone(),
        ..SubscribeToStream::default()
    };
    if tester.ask(wanted)?.is_ok() {
        tester.ledger.subscribed.insert(stream.to_string(), BTreeSet::new());
    }
    Ok(())
}

/// Checks the queues on an idle node, and deletes them.
pub(crate) fn check(tester: &mut RandomTester) -> Result<()> {
    for (stream, expected) in std::mem::take(&mut tester.ledger.subscribed) {
        let stream = stream.parse()?;
        if let Some(reader) = subscription(tester, &stream)? {
            check_queue(tester, &reader, expected)?;
        }
        remove(tester, &stream)?;
    }
    Ok(())
}

fn check_queue(tester: &mut RandomTester, reader: &StreamConsumer, mut absent: BTreeSet<Mark>) -> Result<()> {
    let (queue, expected, mut ids) = (reader.name.parse()?, absent.len(), BTreeMap::<_, BTreeSet<_>>::new());
    for state in KEPT {
        tester.each_job(Some(&queue), state, |job| {
            absent.remove(&mark_of(&job.payload.data).unwrap_or(Mark::MAX));
            if let Some(offset) = job.meta.envelope.stream_offset {
                ids.entry(offset).or_default().insert(job.id);
            }
        })?;
    }
    tester.note(format!("{queue} has {} offsets for {expected} expected messages", ids.len()));
    let repeated = ids.iter().find(|(_, ids)| ids.len() > 1);
    ensure!(repeated.is_none(), "{queue} has several jobs for the offset {repeated:?}");
    ensure!(absent.len() as u64 <= reader.missed + reader.lag, "{reader:?} lacks the messages {absent:?}");
    let started = Instant::now();
    while reader.missed > 0
        && !format!("{:?}", tester.admin(ops::GetAlerts { brief: true })?).contains(&reader.name)
    {
        ensure!(started.elapsed() < TIMEOUT, "there is no alert for {reader:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}
