//! Answers the requests that follow the output of jobs.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select_all;
use tokio::sync::watch;
use windlass_core::access::Grant;
use windlass_core::limits::FOLLOWED_JOBS_MAX;
use windlass_core::output::stored::OutputTip;
use windlass_core::requests::ops::{FollowJobs, FollowedJob, OutputPage, OutputPages};
use windlass_core::requests::{ApiError, ErrorCode};

use super::check_timeout;
use crate::dispatch::DispatcherParts;
use crate::queue::{FollowedState, Wanted, stopping, unreadable};

/// The default timeout of a request, in milliseconds. It is shorter than those of common proxies.
const TIMEOUT_MS_DEFAULT: u64 = 10_000;
/// No further job is added to a response of this stored size, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

struct Follower {
    position: FollowedJob,
    job: Result<watch::Receiver<FollowedState>, ApiError>,
}

impl Follower {
    /// Waits until the reader has something to learn.
    async fn news(&mut self) -> Result<OutputTip, ApiError> {
        let position = &self.position;
        let has_news = |job: &FollowedState| {
            job.status.as_ref().is_some_and(|it| it.is_err() || job.tip.has_news_for(position))
        };
        let news = match &mut self.job {
            Ok(job) => {
                let job = job.wait_for(has_news).await.map_err(|_| stopping())?;
                job.status.clone().transpose().map(|_| job.tip.clone())
            }
            Err(error) => Err(error.clone()),
        };
        match news {
            // A reader that has seen the job must get an end.
            Err(error)
                if error.code == ErrorCode::NotFound && (position.seen.is_some() || position.offset > 0) =>
            {
                Ok(OutputTip { end: Some(None), ..OutputTip::default() })
            }
            news => news,
        }
    }
}

/// Waits until one of the followers has news, and returns all that have some, with their positions.
async fn gather(mut followers: Vec<Follower>) -> Vec<(usize, FollowedJob, Result<OutputTip, ApiError>)> {
    let _ = select_all(followers.iter_mut().map(|follower| follower.news().boxed())).await;
    let with_news = |(index, mut follower): (usize, Follower)| {
        let news = follower.news().now_or_never()?;
        Some((index, follower.position, news))
    };
    followers.into_iter().enumerate().filter_map(with_news).collect()
}

impl DispatcherParts {
    pub(in crate::dispatch) async fn follow_jobs(
        &self,
        grant: &Grant,
        call: FollowJobs,
    ) -> Result<OutputPages, ApiError> {
        let timeout_ms = call.timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT);
        check_timeout(timeout_ms)?;
        if !(1..=FOLLOWED_JOBS_MAX).contains(&call.jobs.len()) {
            let text = format!("follow 1 to {FOLLOWED_JOBS_MAX} jobs at a time, not {}", call.jobs.len());
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let mut followers = Vec::with_capacity(call.jobs.len());
        for position in call.jobs {
            followers.push(self.follower(grant, position).await);
        }
        // Otherwise a short timeout could hide events that are already stored.
        for job in followers.iter_mut().flat_map(|follower| &mut follower.job) {
            let _ = job.wait_for(|job| job.status.is_some()).await;
        }
        // Tokio's budget would make the later jobs of a large request appear to have no news.
        let news = tokio::task::unconstrained(gather(followers));
        let Ok(news) = tokio::time::timeout(Duration::from_millis(timeout_ms), news).await else {
            return Ok(OutputPages::default());
        };
        if let Some(error) =
            news.iter().filter_map(|(.., tip)| tip.as_ref().err()).find(|it| it.code.is_retryable())
        {
            return Err(error.clone());
        }
        let _turn = self.budget.large_read().await;
        let pages = self.writer.read(move |store| {
            let (mut jobs, mut total) = (Vec::new(), 0);
            for (index, position, tip) in news {
                let (mut page, bytes) = match &tip {
                    _ if total >= RESPONSE_BYTES_MAX => break,
                    Ok(tip) => tip.read(store, &position)?,
                    Err(_) => (OutputPage::at(position.offset), 0),
                };
                (page.index, page.error) = (index, tip.err());
                total += bytes;
                jobs.push(page);
            }
            Ok(OutputPages { jobs })
        });
        pages.await.map_err(unreadable)
    }

    async fn follower(&self, grant: &Grant, mut position: FollowedJob) -> Follower {
        let queue = self
            .registry
            .queue_of_job(Wanted { id: position.id, queue: position.queue.as_ref(), grant })
            .await;
        let job = queue.map(|queue| {
            position.queue = Some(queue.name().clone());
            queue.follow(position.id, &self.writer, &self.registry.wait_lookups)
        });
        Follower { position, job }
    }
}
