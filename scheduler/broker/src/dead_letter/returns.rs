//! Returns dead letters to the queue in the newest entry of their header `x-death`.
//!
//! A dead letter is deleted once its copy is durable. The copy has a fixed id, so repeating the request after
//! a crash adds no duplicate. If that copy has been deleted meanwhile, the letter gets a new id.

use windlass_core::access::Grant;
use windlass_core::filter::Filter;
use windlass_core::id::{JobId, QueueName};
use windlass_core::job::amqp::{FieldValue, values_of};
use windlass_core::job::{Job, JobOptions, JobState, dead_letter};
use windlass_core::queue::{Length, Origin, read};
use windlass_core::requests::ops::{ReturnDeadLetters, ReturnedLetters};
use windlass_core::requests::{ApiError, JobQuery, JobView, ROUTING_KEY_BYTES_MAX};
use windlass_core::time::Timestamp;

use super::DEATHS;
use crate::message::{Message, MessageJob, Properties};
use crate::queue::{Act, Permit, QueueHandle, stopping, store_full, unreadable};
use crate::routing::{Outgoing, QueueSettings, Recipient, Router, with_permits};

/// Returns the dead letters in `from`. It ends early if `is_stopping` returns `true`.
///
/// # Errors
/// Fails if the filter is invalid or the store refuses a commit. Earlier commits are not undone.
pub(crate) async fn return_dead_letters(
    router: &Router,
    grant: &Grant,
    from: &QueueHandle,
    wanted: ReturnDeadLetters,
    is_stopping: impl Fn() -> bool,
) -> Result<ReturnedLetters, ApiError> {
    let (ready, began) = from.read(|queue, now| (queue.ready_count(), now.wall)).await?;
    let query = JobQuery { queue: Some(wanted.queue), state: Some(JobState::Ready), ..JobQuery::default() };
    // A message that is rejected again comes back, and must not be returned a second time.
    let filter = Filter::of_query(&query).and(Filter::parse(&wanted.filter)?).at(began);
    let limit = wanted.limit.unwrap_or(ready).min(ready);
    let (batch, result) = Default::default();
    let mut run = Return { router, grant, from, dry_run: wanted.dry_run, batch, result };
    let mut pages = router.registry().pages(&filter);
    while !is_stopping()
        && let Some(page) = pages.next(began).await?
    {
        for letter in page.jobs {
            if run.result.count < limit {
                run.take(letter).await?;
            }
            if run.batch.copies.is_full() {
                run.commit().await?;
            }
        }
        run.commit().await?;
        if !pages.has_more() || run.result.count == limit {
            return Ok(run.result);
        }
    }
    Err(stopping())
}

struct Return<'a> {
    router: &'a Router,
    grant: &'a Grant,
    from: &'a QueueHandle,
    dry_run: bool,
    batch: Batch,
    result: ReturnedLetters,
}

#[derive(Default)]
struct Batch {
    letters: Vec<JobView>,
    copies: Outgoing,
    permits: Vec<Permit>,
}

impl Return<'_> {
    /// Adds a dead letter to the batch, or counts it as skipped.
    async fn take(&mut self, letter: JobView) -> Result<(), ApiError> {
        let now = self.router.clock().now().wall;
        let mut original = original(&letter, now);
        if let Some((name, message)) = original.as_mut().filter(|_| !self.dry_run)
            && let Some((queue, id)) = self.router.registry().find(name).zip(message.job.id)
            && has_deleted(self.router, &queue, id).await?
        {
            message.job.id = Some(JobId::v7(now, u128::from_be_bytes(id.0)));
        }
        if let Err(reason) = self.add(letter, original, now) {
            *self.result.skipped.entry(reason).or_default() += 1;
        }
        Ok(())
    }

    /// Adds a dead letter to the batch, or returns why it stays.
    fn add(
        &mut self,
        letter: JobView,
        original: Option<(QueueName, MessageJob)>,
        now: Timestamp,
    ) -> Result<(), String> {
        let (name, message) = original.ok_or("the job is not a dead letter of another queue")?;
        // Any publisher can write `x-death`, so the caller needs the right for that queue too.
        let found =
            self.router.targets_named(vec![name.clone()]).queues.pop().filter(|_| self.grant.covers(&name));
        let (queue, settings) =
            found.ok_or("the original queue does not exist, or the token does not cover it")?;
        if !self.dry_run {
            // Later messages must not overtake a skipped one, and none may push another out of the queue.
            let full = ApiError::over_declared_length(&name).message;
            if self.result.skipped.contains_key(&full) {
                return Err(full);
            }
            let settings = QueueSettings { refuses_beyond: true, ..settings };
            let permit = self.router.registry().reserve(&queue, &settings, Length::of(&message.job));
            self.batch.permits.extend(permit.map_err(|_| full)?);
            let copy = Recipient::of(queue, message.copy_for(&settings, now));
            self.batch.copies.add(message.job, [copy]);
            self.batch.letters.push(letter);
        }
        self.result.count += 1;
        *self.result.queues.entry(name.as_str().to_owned()).or_default() += 1;
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), ApiError> {
        let Batch { letters, copies, permits } = std::mem::take(&mut self.batch);
        if letters.is_empty() {
            return Ok(());
        }
        if !self.router.room().admits(Origin::DeadLetter.rules().room) {
            return Err(store_full(self.router.registry().writer()));
        }
        self.router.publish_and_wait(Origin::DeadLetter, with_permits(copies, permits), Vec::new()).await?;
        self.from.act_on(Act::Delete, &letters, &mut 0).await
    }
}

/// Returns whether a queue remembers the id of a deleted job. It would drop a new job with that id.
async fn has_deleted(router: &Router, queue: &QueueHandle, id: JobId) -> Result<bool, ApiError> {
    let (mut is_known, lookup) = queue
        .read(move |queue, _| (queue.holds(&id), queue.may_store(&id).then(|| queue.lookup(id))))
        .await?;
    if let Some(lookup) = lookup {
        let no = queue.keys_no();
        let reading = router.registry().writer().read(move |store| read::known(store, no, &[lookup]));
        is_known = !reading.await.map_err(unreadable)?.is_empty();
    }
    Ok(is_known && queue.job(id).await?.is_none())
}

/// Returns the queue that a dead letter came from, and the message with its former exchange and routing key.
fn original(letter: &JobView, now: Timestamp) -> Option<(QueueName, MessageJob)> {
    let JobView { id, queue: from, kind, payload, priority, enqueued_at, run_at, tags, meta, .. } =
        letter.clone();
    let options = Some(Box::new(JobOptions { tags, meta, ..JobOptions::default() }));
    let job =
        Job { id, kind, payload, priority, enqueued_at, run_at, options, redelivers: false, past: None };
    let mut message = Message::of_job(&job, &from);
    let properties = Properties::read(&message.properties).ok()?;
    let death = properties.headers.tables(DEATHS).next()?;
    let to = QueueName::new(death.text("queue")?).ok().filter(|to| *to != from)?;
    let FieldValue::Array(keys) = death.get("routing-keys")? else { return None };
    (message.exchange, message.routing_key) =
        (death.text("exchange")?.to_owned(), values_of(keys).next()?.to_text()?);
    if message.exchange.len().max(message.routing_key.len()) > ROUTING_KEY_BYTES_MAX {
        return None;
    }
    let mut message = message.job(properties, now).ok()?;
    dead_letter::inherit(&mut message.job, job.options.as_deref(), &from, true);
    message.job.id = Some(dead_letter::copy_id(&job, &from, &to));
    Some((to, message))
}

#[cfg(test)]
mod tests {
    use windlass_core::job::{JobSpec, Payload};
    use windlass_core::transfer::JobCopy;

    use super::*;

    #[test]
    fn copy_counts_as_deleted_only_after_its_deletion() {
        actix_rt::System::new().block_on(async {
            let (router, id) = (Router::in_memory().await, JobId([7; 16]));
            let queue =
                router.declare_queue(&QueueName::default(), QueueSettings::default(), 1).await.unwrap();
            assert!(!has_deleted(&router, &queue, id).await.unwrap());
            let job = JobSpec { id: Some(id), ..JobSpec::new("a", Payload::json("1")) };
            let (copy, mut messages) =
                (Recipient::of(queue.clone(), JobCopy::new(&job, |_| {})), Outgoing::default());
            messages.add(job, [copy]);
            router.publish_and_wait(Origin::Message, messages, Vec::new()).await.unwrap();
            assert!(!has_deleted(&router, &queue, id).await.unwrap());
            queue.act_on(Act::Delete, &[*queue.job(id).await.unwrap().unwrap()], &mut 0).await.unwrap();
            assert!(has_deleted(&router, &queue, id).await.unwrap());
        });
    }
}
