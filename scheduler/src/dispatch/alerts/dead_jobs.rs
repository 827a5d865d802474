//! Raises an alert for each kind whose jobs have died recently. It reads only the newest dead jobs of a
//! queue, and only after their number has changed.

use std::sync::atomic::Ordering;

use windlass_core::access::Grant;
use windlass_core::alert::KeyedAlert;
use windlass_core::failure::Cause;
use windlass_core::job::JobState;
use windlass_core::queue::{Queue, read};
use windlass_core::requests::{Alert, AlertCode, ApiError, JobView};
use windlass_core::schedule::HEADER_SCHEDULE;
use windlass_core::series::HOUR_MS;
use windlass_core::time::Timestamp;

use crate::alerts::Deaths;
use crate::dispatch::DispatcherParts;
use crate::mutex::lock;
use crate::queue::{Op, QueueHandle, unreadable};

/// How long an alert lasts after the last death. A job that dies every night keeps it.
const RECENT_MS: u64 = 25 * HOUR_MS;
const READ_JOBS_MAX: usize = 128;
/// The maximum number of kinds of one queue that have an alert.
const KINDS_MAX: usize = 10;

impl DispatcherParts {
    pub(super) async fn find_dead_jobs(
        &self,
        grant: &Grant,
        alerts: &mut Vec<KeyedAlert>,
    ) -> Result<(), ApiError> {
        let (known, now) = (&self.history.alerts.deaths, self.clock.now().wall);
        let count_of = |queue: &QueueHandle| queue.figures().dead_now.load(Ordering::Relaxed);
        lock(known).retain(|name, _| self.registry.find(name).is_some_and(|it| count_of(&it) > 0));
        for queue in self.visible_queues(grant).into_iter().filter(|it| count_of(it) > 0) {
            let (name, count) = (queue.name(), count_of(&queue));
            // Such a queue forwards its dead jobs.
            if self.router.settings_of(name).is_some_and(|it| it.dead_letter.is_some()) {
                continue;
            }
            let figures = (count, queue.figures().last_dead.load(Ordering::Relaxed));
            let mut deaths = lock(known).get(name).cloned().unwrap_or_default();
            // A flood of one kind must not end the alerts of the others, but a repair may.
            deaths.causes.retain(|_, (at, _)| now.since_ms(*at) < RECENT_MS && count >= deaths.figures.0);
            if std::mem::replace(&mut deaths.figures, figures) != figures {
                let jobs = self.newest_dead(&queue).await?;
                deaths.causes.retain(|_, _| (jobs.len() as u64) < count);
                self.add_causes(&mut deaths, &jobs, now);
                lock(known).insert(name.clone(), deaths.clone());
            }
            alerts.extend(deaths.causes.into_values().map(|(_, cause)| {
                let (id, Cause { kind, error }) = (cause.id(), cause);
                let text =
                    format!("jobs of {kind} are dying in queue {name}: {error}; its dead jobs: {count}");
                let alert = Alert {
                    failure: Some(id),
                    queue: Some(name.clone()),
                    ..Alert::new(AlertCode::Failure, text)
                };
                alert.keyed(format!("{}:{kind}", name.as_str()))
            }));
        }
        Ok(())
    }

    fn add_causes(&self, deaths: &mut Deaths, jobs: &[JobView], now: Timestamp) {
        // A schedule has its own alert, which its next success ends.
        let is_run = |job: &JobView| {
            job.header(HEADER_SCHEDULE).and_then(|it| self.schedules.runs.newest_state(it)).is_some()
        };
        for (cause, at) in
            jobs.iter().filter(|job| !is_run(job)).filter_map(|job| Cause::of(job).zip(job.ended_at))
        {
            if now.since_ms(at) < RECENT_MS
                && (deaths.causes.len() < KINDS_MAX || deaths.causes.contains_key(&cause.kind))
            {
                let last = deaths.causes.entry(cause.kind.clone()).or_insert((at, cause.clone()));
                if at > last.0 {
                    *last = (at, cause);
                }
            }
        }
    }

    async fn newest_dead(&self, queue: &QueueHandle) -> Result<Vec<JobView>, ApiError> {
        queue.ask::<u64>(Op::Flush).await?;
        let end = queue.read(|queue, _| queue.history_end(JobState::Dead)).await?.unwrap_or(0);
        let no = queue.keys_no();
        let reading = self
            .writer
            .read(move |store| read::newest_in_history(store, no, JobState::Dead, end, READ_JOBS_MAX));
        let stored = reading.await.map_err(unreadable)?.stored;
        queue.read(move |queue: &Queue, _| stored.iter().filter_map(|it| queue.view_of(it)).collect()).await
    }
}
