//! Finds out what an action would do, for the question that precedes it.

use std::collections::BTreeMap;

use windlass_protocol::requests::{ApiError, Deletion, DeletionCount, ReadStream, Request, ops};

use crate::i18n::Lang;
use crate::{Dashboard, format};

/// Counts what the requests would delete. Returns `None` if they are not deletions of jobs.
pub(super) async fn count(
    dashboard: &Dashboard,
    requests: &[Request],
) -> Result<Option<DeletionCount>, ApiError> {
    let mut deletions = BTreeMap::new();
    for (queue, deletion) in requests.iter().filter_map(Deletion::of) {
        match (deletions.get_mut(queue), deletion) {
            (Some(Deletion::Jobs(ids)), Deletion::Jobs(more)) => ids.extend(more),
            (_, deletion) => _ = deletions.insert(queue, deletion),
        }
    }
    let mut total = None::<DeletionCount>;
    for (queue, deletion) in deletions {
        let counted = dashboard.call(ops::CountDeletion { queue: queue.clone(), deletion }).await?;
        total.get_or_insert_default().include(counted);
    }
    Ok(total)
}

/// Returns the sentences that follow the question before a deletion. With `has_number`, that already has the
/// number of jobs.
pub(super) fn losses(lang: Lang, counted: &DeletionCount, has_number: bool) -> String {
    let sentences = [
        (!has_number).then(|| lang.count("loss.jobs", counted.jobs())),
        (counted.workflows > 0).then(|| lang.count("loss.workflows", counted.workflows)),
        counted.is_partial.then(|| lang.t("loss.partial").to_owned()),
    ];
    sentences.into_iter().flatten().flat_map(|sentence| [" ".to_owned(), sentence]).collect()
}

/// Returns the sentence that says what a signal, a move in a stream or the deletion of a budget would do, or
/// else an empty text.
pub(super) async fn effect(
    dashboard: &Dashboard,
    lang: Lang,
    requests: &[Request],
) -> Result<String, ApiError> {
    let (stream, name, from) = match requests {
        [Request::SetStreamConsumer(ops::SetStreamConsumer { stream, consumer, position, .. })] => {
            (stream, consumer.as_str(), *position)
        }
        [Request::SubscribeToStream(wanted)] => (&wanted.stream, wanted.queue.as_str(), wanted.from),
        [Request::DeleteBudget(ops::DeleteBudget { budget, .. })] => {
            let waiting = dashboard.call(ops::GetBudget { budget: budget.clone() }).await?.waiting;
            return Ok(format!(" {}", lang.count("loss.waiters", waiting)));
        }
        _ => return effect_of_signal(dashboard, lang, requests).await,
    };
    let read = ReadStream {
        stream: stream.clone(),
        from,
        limit: Some(1),
        skip_deleted: true,
        ..ReadStream::default()
    };
    let page = dashboard.call(read).await?;
    let offset = page.messages.first().map_or(page.end, |message| message.offset);
    let (offset, lag) = (format::number(offset), format::number(page.end.saturating_sub(offset)));
    Ok(format!(" {}", lang.fill("streams.move_effect", &[("name", name), ("offset", &offset), ("n", &lag)])))
}

async fn effect_of_signal(
    dashboard: &Dashboard,
    lang: Lang,
    requests: &[Request],
) -> Result<String, ApiError> {
    let [Request::SendSignal(signal)] = requests else { return Ok(String::new()) };
    let ops::SendSignal { to: ops::Recipient::Job(id, queue), name, mode: ops::SignalMode::Single, .. } =
        &**signal
    else {
        return Ok(String::new());
    };
    let (job, now) = (dashboard.call(ops::GetJob { id: *id, queue: queue.clone() }).await?, dashboard.now());
    let waits = job.awaited(now).map(|_| job.meta.run.waits()).unwrap_or_default();
    let awaited = Vec::from_iter(
        waits.into_iter().flat_map(|(wait, signals)| if signals.is_empty() { vec![wait] } else { signals }),
    );
    let key = match awaited.contains(name) {
        true if job.has_no_deadline(now) => "steps.signal_awaited",
        true => "steps.signal_ends_wait",
        false if awaited.is_empty() => "steps.signal_early",
        false => "steps.signal_other",
    };
    let left = format::duration(lang, job.run_at.since_ms(now));
    Ok(format!(" {}", lang.fill(key, &[("name", name), ("names", &awaited.join(", ")), ("wait", &left)])))
}
