//! Reads the output of a job as it is produced.

use std::time::Duration;

use futures_util::future::select_ok;
use futures_util::{FutureExt, Stream, stream};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, sleep_until};
use windlass_protocol::output::{OutputContent, OutputEvent};
use windlass_protocol::requests::RetryAdvice;
use windlass_protocol::requests::ops::{FollowJobs, FollowedJob, OutputPage};

use super::job_handle::{OUTBOX_DELAY_MAX, OUTBOX_POLL};
use super::{Client, JobHandle};
use crate::error::Error;

/// The pause between two requests, so that a fast job is read in batches.
const PAUSE: Duration = Duration::from_millis(20);
/// The pause after a request that the server could not answer.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The events of one job. See [`JobHandle::follow`].
#[derive(Debug)]
pub struct Follower {
    /// The client of the job's namespace.
    client: Client,
    position: FollowedJob,
    events: std::vec::IntoIter<OutputEvent>,
    has_more: bool,
    /// When the next request is due. `None` once the end has been read.
    due: Option<Instant>,
}

impl JobHandle<'_> {
    /// Follows the job's [output](crate::JobCtx::emit), progress and end, after the event with this offset.
    /// The offset 0 is the start. All followers share the client's connection, and outlast an outage.
    ///
    /// ```no_run
    /// # use windlass_worker::{Client, Error, JobId, OutputContent};
    /// # async fn show(client: Client, id: JobId) -> Result<(), Error> {
    /// let mut events = client.job(id).follow(0).await?;
    /// while let Some(event) = events.next().await? {
    ///     if let OutputContent::Output { value, .. } = event.content {
    ///         println!("{}", value.as_str());
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Client::call`], with the code `NotFound` if there is no such job.
    pub async fn follow(&self, offset: u64) -> Result<Follower, Error> {
        // An offset would make the namespaces that lack the job report it as deleted.
        let mut search = FollowedJob::new(self.id, self.queue()?, 0);
        search.last = (offset > 0).then_some(0);
        let began = Instant::now();
        let (client, page) = loop {
            let ask = |member| read(member, &search).map(move |page| Ok((member, page?))).boxed();
            match select_ok(self.client.members().iter().map(ask)).await {
                Err(error) if self.may_be_in_outbox(&error) && began.elapsed() < OUTBOX_DELAY_MAX => {
                    sleep(OUTBOX_POLL).await;
                }
                found => break found?.0,
            }
        };
        let (position, events) = (FollowedJob::new(self.id, self.queue()?, offset), Vec::new().into_iter());
        let mut follower =
            Follower { client: client.clone(), position, events, has_more: true, due: Some(began) };
        follower.take(page.filter(|_| offset == 0));
        Ok(follower)
    }

    /// Returns the values that the job has emitted so far, without those that are superseded. It logs a
    /// warning if some were dropped.
    ///
    /// # Errors
    /// Returns the errors of [`follow`](JobHandle::follow), and [`Error::Value`] for a value of another type.
    pub async fn output<T: DeserializeOwned>(&self) -> Result<Vec<T>, Error> {
        let (mut follower, mut events) = (self.follow(0).await?, Vec::new());
        while (follower.has_more || follower.events.len() > 0)
            && let Some(event) = follower.next().await?
        {
            event.apply_to(&mut events);
        }
        if events.iter().any(|event| matches!(event.content, OutputContent::Dropped { .. })) {
            tracing::warn!(job = %self.id, "the output has a gap; `follow` shows where and why");
        }
        let values = events.iter().filter_map(|event| match &event.content {
            OutputContent::Output { value, .. } => Some(value.parse().map_err(crate::json::without_value)),
            _ => None,
        });
        values
            .collect::<Result<_, _>>()
            .map_err(|source| Error::Value { what: format!("the output of job {}", self.id), source })
    }
}

async fn read(client: &Client, position: &FollowedJob) -> Result<Option<OutputPage>, Error> {
    let pages = client.call_with_retries(FollowJobs::from(position.clone())).await?;
    pages.single().map_err(Error::Server)
}

impl Follower {
    /// Waits for the next event, or returns `None` after the end. No event is lost if the future is dropped.
    ///
    /// # Errors
    /// Fails if the client is closed or its token is no longer valid.
    pub async fn next(&mut self) -> Result<Option<OutputEvent>, Error> {
        while self.events.len() == 0
            && let Some(due) = self.due
        {
            sleep_until(due).await;
            match read(&self.client, &self.position).await {
                Err(error) if error.retry() != RetryAdvice::Never => sleep(RETRY_DELAY).await,
                page => self.take(page?),
            }
        }
        Ok(self.events.next())
    }

    /// Returns the events as a stream, which ends after the end of the job or an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<OutputEvent, Error>> + Send {
        stream::try_unfold(self, |mut follower| async {
            Ok(follower.next().await?.map(|event| (event, follower)))
        })
    }

    fn take(&mut self, page: Option<OutputPage>) {
        let Some(page) = page else { return };
        let pause = if page.more { Duration::ZERO } else { PAUSE };
        self.due = (!page.events.iter().any(OutputEvent::is_end)).then(|| Instant::now() + pause);
        self.position.advance(&page);
        (self.has_more, self.events) = (page.more, page.events.into_iter());
    }
}
