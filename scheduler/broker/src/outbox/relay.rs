//! Runs the loop of one outbox: read a page of rows, enqueue them, delete them, and pause.
//!
//! A backlog is read without pauses, in pages of 1,000 rows or 8 MiB.

use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;
use windlass_core::namespace::NamespaceName;
use windlass_support::privacy;

use super::enqueue::{Outcome, enqueue};
use super::neighbours::Neighbours;
use super::table::{PAGE_ROWS_MAX, RowKey, Table};
use super::waiting::WaitingRows;
use crate::clock::Clock;
use crate::fault::{self, Point};
use crate::routing::Router;
use crate::routing::outbox_status::Status;
use crate::store::postgres::database::Database;

/// The pause after a query is at least this multiple of the query's duration. Queries become slow when a long
/// transaction keeps PostgreSQL from removing deleted rows, and must not occupy the database then.
const PAUSE_PER_QUERY: u32 = 10;
/// The longest pause after a slow query or an error.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The pause after the first error. It doubles with each further error.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The shortest interval at which the rows are counted for operators.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);

/// The relay of one outbox.
pub(super) struct Relay {
    table: Table,
    neighbours: Neighbours,
    router: Router,
    namespace: NamespaceName,
    clock: Clock,
    poll: Duration,
    status: Status,
    waiting: WaitingRows,
    /// The rows that have been enqueued but not deleted. They are kept across errors, so that an outage of
    /// the database makes no second job even if it outlasts the memory of ids.
    undeleted: Vec<RowKey>,
    next_count: Instant,
}

impl Relay {
    pub(super) fn new(
        database: Database,
        neighbours: Neighbours,
        router: Router,
        namespace: NamespaceName,
        clock: Clock,
        poll: Duration,
        status: Status,
    ) -> Relay {
        let (table, waiting) = (Table::new(database), WaitingRows::default());
        Relay {
            table,
            neighbours,
            router,
            namespace,
            clock,
            poll,
            status,
            waiting,
            undeleted: Vec::new(),
            next_count: Instant::now(),
        }
    }

    /// Relays rows until `stop` is cancelled. An error is reported and the relay tries again.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let mut error_pause = ERROR_PAUSE;
        while !stop.is_cancelled() {
            let result = self.relay_page().await;
            self.status.set_error(result.as_ref().err());
            let pause = *result.as_ref().unwrap_or(&error_pause);
            error_pause = if result.is_ok() { ERROR_PAUSE } else { PAUSE_MAX.min(error_pause * 2) };
            stop.run_until_cancelled(tokio::time::sleep(pause)).await;
        }
    }

    /// Relays one page, and returns the pause before the next.
    async fn relay_page(&mut self) -> Result<Duration, String> {
        self.delete().await?;
        let started = Instant::now();
        let listed = self.table.list(self.waiting.list_limit()).await?;
        let pause = pause_after(started).max(self.poll);
        self.neighbours.check(self.table.database()).await?;
        let selected = self.waiting.select(&listed, Instant::now());
        let rows = self.table.read(&selected).await?;
        let is_full = !rows.is_empty() && (rows.len() < selected.len() || rows.len() == PAGE_ROWS_MAX);
        let Outcome { confirmed, refused } =
            enqueue(&self.router, &self.namespace, &mut self.waiting, rows, self.clock.now().wall).await;
        let mut has_unblocked = false;
        for key in confirmed.iter().chain(refused.iter().map(|(key, _)| key)) {
            has_unblocked |= self.waiting.remove(key);
        }
        self.undeleted = confirmed;
        self.delete().await?;
        if let Some((key, reason)) = refused.first() {
            self.table.refuse(&refused).await?;
            let (outbox, rows, reason) = (self.status.name(), refused.len(), privacy::data(reason));
            tracing::warn!(outbox, rows, first_seq = key.seq, reason, "rows of an outbox were refused");
        }
        self.count().await?;
        Ok(if is_full || has_unblocked { Duration::ZERO } else { pause })
    }

    async fn delete(&mut self) -> Result<(), String> {
        if self.undeleted.is_empty() {
            return Ok(());
        }
        fault::pass(Point::OutboxBeforeDelete);
        self.table.delete(&self.undeleted).await?;
        fault::pass(Point::OutboxAfterDelete);
        self.status.add_relayed(self.undeleted.len());
        self.undeleted.clear();
        Ok(())
    }

    async fn count(&mut self) -> Result<(), String> {
        let started = Instant::now();
        if started >= self.next_count {
            self.status.set_counts(self.table.count().await?, self.waiting.reason());
            self.next_count = Instant::now() + pause_after(started).max(COUNT_INTERVAL);
        }
        Ok(())
    }
}

/// Returns the shortest pause after a query that began at `started` and has just ended.
fn pause_after(started: Instant) -> Duration {
    PAUSE_MAX.min(started.elapsed() * PAUSE_PER_QUERY)
}
