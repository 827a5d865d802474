//! Records the [history](windlass_core::series) of the queues, and answers queries about it.
//!
//! The last minutes are kept in memory. Once a minute they are added to the stored rows in one batch, so a
//! crash loses at most a minute, and a new owner continues the rows of its predecessor.
//!
//! A crash can also lose up to 15 minutes in which nothing happened. The history trails the jobs by up to two
//! seconds, which a stop loses. If a row would exceed its size limit, the least busy queues are counted only
//! in the totals.

mod last_failures;
mod stored;
mod totals;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use windlass_core::access::Grant;
use windlass_core::erasure::remnants;
use windlass_core::id::{JobId, QueueName};
use windlass_core::limits;
use windlass_core::requests::{Annotation, ApiError, ErrorCode, FailureId, SeriesQuery, SeriesView};
use windlass_core::series::{HOUR_MS, MINUTE_MS, QueueStats, Row, SeriesBuilder, Tier};
use windlass_core::store::{CommitError, Write, keys};
use windlass_core::time::{Mono, Now, Timestamp};
use windlass_dashboard::AttemptTotals;

use self::last_failures::LastFailures;
use self::totals::Totals;
use crate::mutex::lock;
use crate::store::writer::StoreWriter;
use crate::store::writer::write::Unwritten;

/// The interval between writes while nothing happens. It is longer than a minute, so that an idle namespace
/// rarely needs its store.
const IDLE_WRITE_MS: u64 = 15 * MINUTE_MS;
/// The maximum number of minutes that wait for an unavailable store. Older ones become a gap.
const UNWRITTEN_MAX: usize = 60;
/// The time after which a query leaves out the stored rows, so that the dashboard works during an outage.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest default range, in milliseconds.
const DEFAULT_RANGE_MS_MIN: u64 = 2 * MINUTE_MS;

/// The history of one namespace.
#[derive(Default)]
pub struct Series {
    state: Mutex<State>,
    /// Held during a write, because a write reads the rows that it replaces.
    writing: tokio::sync::Mutex<()>,
    /// Whether the hour before the start has rows. It is looked up once.
    has_earlier_rows: tokio::sync::OnceCell<bool>,
    has_last_failures: tokio::sync::OnceCell<()>,
}

#[derive(Default)]
struct State {
    /// The row that is being filled, and the start of its interval.
    open: (Timestamp, Row),
    /// The completed rows of [`Tier::LIVE`], oldest first.
    live: VecDeque<(Timestamp, Arc<Row>)>,
    /// The sum of the completed rows that are not in the store yet, by minute.
    unwritten: VecDeque<(Timestamp, Row)>,
    /// When the last write began. `None` before the first sample.
    written_at: Option<Mono>,
    /// When users have added annotations within the last hour.
    annotated_at: VecDeque<Mono>,
    totals: Totals,
    last_failures: LastFailures,
}

impl State {
    /// Starts a new row if `now` is outside the interval of the open one.
    fn advance(&mut self, now: Timestamp) {
        let start = Tier::LIVE.start_of(now);
        if start != self.open.0 {
            self.close();
            self.open.0 = start;
            self.live.retain(|(at, _)| (Tier::LIVE.oldest(now)..=start).contains(at));
        }
    }

    fn close(&mut self) {
        let (at, mut row) = (self.open.0, std::mem::take(&mut self.open.1));
        if row == Row::default() {
            return;
        }
        row.fit();
        let minute = Tier::STORED[0].start_of(at);
        match self.unwritten.back_mut().filter(|(last, _)| *last == minute) {
            Some((_, sum)) => {
                sum.add(&row);
                sum.fit();
            }
            None => self.unwritten.push_back((minute, row.clone())),
        }
        if self.unwritten.len() > UNWRITTEN_MAX {
            self.unwritten.pop_front();
        }
        self.live.push_back((at, Arc::new(row)));
        // Normally `advance` limits the list, but a test clock may stand still.
        if self.live.len() as u64 > 2 * Tier::LIVE.kept_ms / Tier::LIVE.step_ms {
            self.live.pop_front();
        }
    }

    fn pending(&self) -> impl Iterator<Item = &(Timestamp, Row)> {
        self.unwritten.iter().chain([&self.open])
    }
}

impl Series {
    /// Adds one second, with the statistics of each queue that was not idle. Queues without a name are
    /// summed. Returns whether [`write`](Series::write) is due.
    pub(crate) fn add_second(&self, now: Now, queues: Vec<(Option<QueueName>, QueueStats)>) -> bool {
        let mut state = lock(&self.state);
        state.advance(now.wall);
        state.open.1.seconds += 1;
        for (queue, stats) in queues {
            state.totals.add(queue.as_ref(), &stats);
            for (id, job) in &*stats.last_jobs {
                queue.iter().for_each(|queue| state.last_failures.insert(*id, queue.clone(), now.wall, *job));
            }
            match queue {
                Some(queue) => state.open.1.queues.entry(queue).or_default().add(&stats),
                None => state.open.1.other.add_unnamed(&stats),
            }
        }
        let waited_ms = now.mono.0.saturating_sub(state.written_at.get_or_insert(now.mono).0);
        let is_due = waited_ms >= IDLE_WRITE_MS
            || waited_ms >= MINUTE_MS && state.pending().any(|(_, row)| !row.is_idle());
        if is_due && self.writing.try_lock().is_ok() {
            state.written_at = Some(now.mono);
            return true;
        }
        false
    }

    /// Returns the second and the job in which a failure last occurred in each of these queues.
    pub(crate) fn last_failures(
        &self,
        id: FailureId,
        queues: &[QueueName],
    ) -> Vec<(Timestamp, QueueName, JobId)> {
        let state = lock(&self.state);
        let last =
            |queue: &QueueName| state.last_failures.get(id, queue).map(|(at, job)| (at, queue.clone(), job));
        queues.iter().filter_map(last).collect()
    }

    /// Reads the stored last failures once. It gives up if the store does not respond.
    pub(crate) async fn load_last_failures(&self, writer: &StoreWriter) {
        let load = async || {
            let stored = tokio::time::timeout(READ_TIMEOUT, writer.read(last_failures::read)).await;
            stored.ok().and_then(Result::ok).map(|it| lock(&self.state).last_failures.restore(it)).ok_or(())
        };
        let _ = self.has_last_failures.get_or_try_init(load).await;
    }

    /// Removes the errors from the rows that earlier versions have stored.
    pub(crate) async fn remove_texts(&self, writer: &StoreWriter) -> Result<(), Unwritten> {
        let _writing = self.writing.lock().await;
        let mut rest = Some(keys::region_range(keys::region::SERIES));
        while let Some(range) = rest {
            let read = writer.read(|store| remnants::scan(store, range)).await;
            let rows;
            (rows, rest) = read.map_err(|error| CommitError::Failed(error.to_string()))?;

            let writes =
                Vec::from_iter(rows.into_iter().map(|row| Write::Put { key: row.key, value: row.value }));
            if !writes.is_empty() {
                writer.write(writes, true).await?;
            }
        }
        Ok(())
    }

    /// Adds an annotation for something that the server or an operator has done.
    pub(crate) fn note(&self, at: Timestamp, queue: Option<QueueName>, text: String) {
        let mut state = lock(&self.state);
        state.advance(at);
        state.open.1.annotate(Annotation { at, text, queue, automatic: true });
    }

    /// Adds a user's annotation.
    ///
    /// # Errors
    /// `Invalid` for an empty or long text, and `Busy` if there are too many annotations.
    pub(crate) fn annotate(&self, now: Now, text: &str) -> Result<(), ApiError> {
        let text = windlass_core::text::value(text);
        if !(1..=limits::ANNOTATION_BYTES_MAX).contains(&text.len()) || text.contains(char::is_control) {
            let text =
                format!("an annotation must be one line of 1 to {} bytes", limits::ANNOTATION_BYTES_MAX);
            return Err(ApiError::new(ErrorCode::Invalid, text));
        }
        let mut state = lock(&self.state);
        state.annotated_at.retain(|at| at.plus_ms(HOUR_MS) > now.mono);
        if state.annotated_at.len() >= limits::ANNOTATIONS_PER_HOUR_MAX {
            let retry_after_ms =
                state.annotated_at.front().map(|first| first.plus_ms(HOUR_MS).0 - now.mono.0);
            let text =
                format!("at most {} annotations can be added in an hour", limits::ANNOTATIONS_PER_HOUR_MAX);
            return Err(ApiError { retry_after_ms, ..ApiError::new(ErrorCode::Busy, text) });
        }
        state.annotated_at.push_back(now.mono);
        state.advance(now.wall);
        state.open.1.annotate(Annotation {
            at: now.wall,
            text: text.to_owned(),
            queue: None,
            automatic: false,
        });
        Ok(())
    }

    /// Whether any queue has had jobs since the last write.
    pub fn has_unwritten_work(&self) -> bool {
        lock(&self.state).pending().any(|(_, row)| !row.queues.is_empty())
    }

    /// Adds everything that has been recorded so far to the stored rows, and deletes those that are too old
    /// at `now`.
    ///
    /// # Errors
    /// Fails if the store cannot be read or refuses the writes. The history then has a gap.
    pub(crate) async fn write(&self, writer: &StoreWriter, now: Timestamp) -> Result<(), Unwritten> {
        let _writing = self.writing.lock().await;
        self.load_last_failures(writer).await;
        let (minutes, failures) = {
            let mut state = lock(&self.state);
            state.close();
            (std::mem::take(&mut state.unwritten), state.last_failures.take_write())
        };
        stored::add(writer, minutes.into(), failures, now).await
    }

    /// Answers a query. `started_at` is the start of the server, on which the default range depends.
    ///
    /// # Errors
    /// `Invalid` if the range is empty or longer than the history.
    pub(crate) async fn query(
        &self,
        writer: &StoreWriter,
        query: SeriesQuery,
        grant: &Grant,
        started_at: Timestamp,
        now: Timestamp,
    ) -> Result<SeriesView, ApiError> {
        let range_ms = match query.range_ms {
            Some(range_ms) => range_ms,
            None => self.default_range_ms(writer, started_at, now).await,
        };
        let tier = Tier::for_range(range_ms).filter(|_| range_ms > 0).ok_or_else(|| {
            ApiError::new(ErrorCode::Invalid, "the range must be longer than 0 and at most 30 days")
        })?;
        let new = || SeriesBuilder::new(query.clone(), grant.clone(), tier, range_ms, now);
        let mut builder = new();
        if tier == Tier::LIVE {
            // Sum the completed rows without the lock, which the main thread needs every second.
            let live = {
                let state = lock(&self.state);
                builder.add(state.open.0, &state.open.1);
                state.live.clone()
            };
            live.iter().for_each(|(at, row)| builder.add(*at, row));
        } else {
            // Read the store first. A minute that is written meanwhile is then missed rather than counted
            // twice.
            let read = tokio::time::timeout(READ_TIMEOUT, stored::read(writer, builder, tier, now)).await;
            builder = read.ok().and_then(Result::ok).unwrap_or_else(new);
            lock(&self.state).pending().for_each(|(at, row)| builder.add(*at, row));
        }
        Ok(builder.finish())
    }

    /// Returns the default range: an hour, unless the chart of a new server would then be almost empty.
    async fn default_range_ms(&self, writer: &StoreWriter, started_at: Timestamp, now: Timestamp) -> u64 {
        let uptime_ms = now.since_ms(started_at).next_multiple_of(MINUTE_MS).max(DEFAULT_RANGE_MS_MIN);
        let look = async || {
            let found = tokio::time::timeout(READ_TIMEOUT, stored::has_rows_before(writer, started_at)).await;
            matches!(found, Ok(Ok(true)))
        };
        let is_new = uptime_ms <= Tier::LIVE.range_ms_max && !*self.has_earlier_rows.get_or_init(look).await;
        if is_new { uptime_ms } else { HOUR_MS }
    }

    /// Returns the attempts since the server started, for Prometheus.
    pub(crate) fn totals(&self) -> Vec<AttemptTotals> {
        lock(&self.state).totals.list()
    }
}

#[cfg(test)]
#[path = "series/series_test.rs"]
mod tests;
