//! Implements the task that writes the journal to PostgreSQL, and sends heartbeats while the owner has
//! nothing to write.
//!
//! A few commits can be in flight on a direct connection. Each is a separate transaction that checks the
//! fencing values, which are the epoch, the nonce and the sequence number of the previous commit. The
//! database therefore applies commits in order even if they arrive out of order. After a failure, the
//! [`Fence`] decides which statements to resend.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_postgres::Row as Answered;
use tokio_postgres::types::Type;
use tokio_util::task::AbortOnDropHandle;
use windlass_core::cluster::{Fence, FenceStep, Nonce, ShardNo, Statement, StatementResult};
use windlass_core::limits;
use windlass_core::store::{CommitError, Epoch};

use super::connection::Connection;
use super::database::{Database, DbConnection, DbError, Param};
use super::engine::{JournalRow, PgEngine};
use super::leader_row::{column, proof, shard_column};
use super::row_versions::RowAddress;

/// Delay before the next attempt while the database is unreachable.
const RETRY: Duration = Duration::from_millis(100);
/// Interval between heartbeats while the owner has nothing to commit.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(limits::OWNER_HEARTBEAT_MS);

/// The rows or the error that a statement returned.
type StatementReply = Result<Vec<Answered>, DbError>;

/// Writes the journal while this process is the owner.
pub(super) struct CommitTask {
    engine: Arc<PgEngine>,
    session: DbConnection,
    fence: Fence,
    /// Journal rows that were sent but are not confirmed yet, oldest first.
    begun: VecDeque<JournalRow>,
    /// The pending results of the commits in flight. They correspond to the first rows of `begun`.
    in_flight: FuturesOrdered<Pin<Box<dyn Future<Output = StatementReply> + Send>>>,
    /// When the timeout of the oldest commit in flight started. It starts once all earlier commits have
    /// completed.
    waits_since: Instant,
    /// When the last commit or heartbeat was sent.
    last: Instant,
    /// Number of batches already written for the current commit group, if that group spans several journal
    /// rows.
    written: usize,
    /// Where the last statement has left the leader row.
    address: Option<RowAddress>,
}

/// Fails all pending commits when the task exits, including on a panic.
impl Drop for CommitTask {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.engine.fail(CommitError::Failed("the commit task has panicked".to_owned()));
        }
        let closed = || CommitError::Failed("the store is closed".to_owned());
        let error = self.engine.tree.writes().err().unwrap_or_else(closed);
        self.engine.refuse(std::mem::take(&mut self.begun), self.written, &error);
    }
}

impl CommitTask {
    pub(super) fn new(engine: Arc<PgEngine>) -> CommitTask {
        let claimed = &engine.claimed;
        CommitTask {
            fence: Fence::claimed(claimed.epoch, claimed.nonce, claimed.seq),
            session: DbConnection::new(engine.database.clone()),
            engine,
            begun: VecDeque::new(),
            in_flight: FuturesOrdered::new(),
            waits_since: Instant::now(),
            last: Instant::now(),
            written: 0,
            address: None,
        }
    }

    /// Commits until the store fails or stops. Then releases ownership if that was requested, so that a
    /// standby need not wait for the heartbeat to expire.
    ///
    /// # Errors
    /// Fails if the task was asked to release ownership and could not do so.
    pub(super) async fn run(mut self) -> Result<(), CommitError> {
        let engine = Arc::clone(&self.engine);
        if let Err(error) = self.serve().await
            && !engine.tree.stop.load(Ordering::Relaxed)
        {
            engine.fail(error);
        }
        if !engine.releases_ownership.load(Ordering::Relaxed)
            || engine.tree.failure().is_some()
            || !self.fence.is_idle()
        {
            return Ok(());
        }
        let statement = self.fence.give_up();
        self.send_until_settled(statement).await
    }

    async fn serve(&mut self) -> Result<(), CommitError> {
        let engine = Arc::clone(&self.engine);
        // If the store has failed, keep waiting for the results of commits that were already sent. If the
        // store is being closed, exit without waiting.
        while engine.tree.writes().is_ok()
            || !self.begun.is_empty() && !engine.tree.stop.load(Ordering::Relaxed)
        {
            self.send_commits().await?;
            let waits = !self.in_flight.is_empty();
            let oldest = self.in_flight.next().map(|reply| reply.expect("commits are in flight"));
            tokio::select! {
                biased;
                reply = self.session.in_time(self.waits_since, oldest), if waits => self.handle_reply(reply).await?,
                () = engine.work.notified() => {}
                () = sleep_until(self.last + HEARTBEAT_INTERVAL), if self.fence.is_idle() => {
                    let statement = self.fence.beat();
                    self.send_until_settled(statement).await?;
                    self.last = Instant::now();
                }
            }
        }
        Ok(())
    }

    /// Sends as many journal rows as the [`Fence`] state machine allows, starting with rows that must be
    /// resent.
    async fn send_commits(&mut self) -> Result<(), CommitError> {
        loop {
            let pending = self.in_flight.len();
            let in_flight_max = self.session.live().and_then(|connection| connection.in_flight_max());
            in_flight_max.inspect(|max| self.engine.in_flight_max.store(*max, Ordering::Relaxed));
            // If the connection is lost, handle the outstanding results before reconnecting.
            if pending >= in_flight_max.unwrap_or(1) {
                return Ok(());
            }
            if pending < self.begun.len() {
                // Resend only one row at a time, because if the database has no space for the first row, the
                // following rows would fail too.
                if pending > 0 {
                    return Ok(());
                }
            } else {
                if !self.fence.may_begin() {
                    return Ok(());
                }
                let Some(row) = self.engine.next_row() else { return Ok(()) };
                self.begun.push_back(row);
            }
            let connection = self.connection().await?;
            let data = self.begun[pending].data.clone();
            let statement = match self.fence.again() {
                Some(statement) => statement,
                None => self.fence.begin(),
            };
            if pending == 0 {
                self.waits_since = Instant::now();
            }
            let shard = shard_column(self.engine.shard);
            let address = self.address.and_then(|address| address.after(pending));
            self.in_flight
                .push_back(Box::pin(async move { ask(&connection, shard, statement, &data, address).await }));
        }
    }

    /// Returns the connection. While the database is unreachable, retries for as long as `Availability`
    /// allows.
    async fn connection(&mut self) -> Result<Arc<Connection>, CommitError> {
        loop {
            match self.session.connection().await {
                Ok(connection) => return Ok(connection),
                Err(error) => {
                    self.engine.availability.mark_unreachable(error.to_string());
                    self.engine.availability.pause(RETRY).await?;
                }
            }
        }
    }

    /// Handles the result of the oldest commit in flight.
    async fn handle_reply(&mut self, reply: StatementReply) -> Result<(), CommitError> {
        self.waits_since = Instant::now();
        let lost = matches!(reply, Err(DbError::Lost(_) | DbError::Away(_)));
        let answer = self.answer(reply, true)?;
        let mut step = self.fence.answered(answer);
        if lost {
            // The connection was closed, so no other commit in flight on it will get a result.
            self.in_flight = FuturesOrdered::new();
            while step == FenceStep::Unsettled {
                step = self.fence.answered(StatementResult::Lost);
            }
        }
        let Some(next) = self.follow(step).await? else { return Ok(()) };
        if answer == StatementResult::Lost {
            self.engine.availability.pause(RETRY).await?;
        }
        self.send_until_settled(next).await
    }

    /// Sends `first`, and then each follow-up statement that the [`Fence`] state machine returns. No other
    /// statement may be in flight.
    async fn send_until_settled(&mut self, first: Statement) -> Result<(), CommitError> {
        let mut statement = first;
        loop {
            let reply = ask_alone(&mut self.session, self.engine.shard, statement).await;
            let answer = self.answer(reply, false)?;
            let step = self.fence.answered(answer);
            let Some(next) = self.follow(step).await? else { return Ok(()) };
            if answer == StatementResult::Lost {
                self.engine.availability.pause(RETRY).await?;
            }
            statement = next;
        }
    }

    /// Converts a database reply into an input for the [`Fence`] state machine, and records whether the
    /// database is available.
    fn answer(&mut self, reply: StatementReply, commit: bool) -> Result<StatementResult, CommitError> {
        let availability = &self.engine.availability;
        match reply {
            Ok(rows) => {
                let answer = rows.first().map_or(StatementResult::Nothing, |row| {
                    let number = |at| u64::try_from(row.get::<_, i64>(at)).unwrap_or(0);
                    StatementResult::Applied { epoch: number(0), seq: number(1) }
                });
                self.address = rows.first().and_then(|row| RowAddress::in_large_table(row.get(2)));
                let applied = answer != StatementResult::Nothing;
                availability.mark_available(commit && applied);
                if applied {
                    self.last = Instant::now();
                }
                Ok(answer)
            }
            Err(DbError::Full(text)) if commit => {
                availability.mark_full(text);
                Ok(StatementResult::Lost)
            }
            Err(DbError::Lost(text) | DbError::Away(text)) => {
                availability.mark_unreachable(text);
                self.session.give_up();
                Ok(StatementResult::Lost)
            }
            Err(DbError::Full(text)) => {
                availability.mark_unreachable(text);
                Ok(StatementResult::Lost)
            }
            Err(DbError::Refused(text)) => Err(CommitError::Failed(text)),
        }
    }

    /// Performs a step that the [`Fence`] state machine has returned. Returns the next statement to send, if
    /// there is one.
    async fn follow(&mut self, step: FenceStep) -> Result<Option<Statement>, CommitError> {
        match step {
            FenceStep::Committed { .. } => self.apply(1),
            FenceStep::Settled { committed } => self.apply(committed),
            FenceStep::Unsettled | FenceStep::Done | FenceStep::GivenUp => {}
            FenceStep::Send(next) => return Ok(Some(next)),
            FenceStep::Fenced => {
                // The leader row is read only to put the new owner's epoch into the error.
                let row = super::leader_row::read(&mut self.session, self.engine.shard).await.ok().flatten();
                return Err(CommitError::Fenced { by: row.map_or(0, |row| row.leader.epoch) });
            }
            FenceStep::Regressed { confirmed, found } => {
                return Err(CommitError::Failed(format!(
                    "the database has lost commits that it had confirmed: its last commit is {found}, but {confirmed} was \
                     confirmed; was an asynchronous replica promoted?"
                )));
            }
        }
        Ok(None)
    }

    /// Applies the oldest `rows` journal rows, which are now durable.
    fn apply(&mut self, rows: u64) {
        for _ in 0..rows {
            let row = self.begun.pop_front().expect("every commit has a journal row");
            self.engine.applied(row, &mut self.written);
        }
    }
}

/// Sends heartbeats for a new owner that is still replaying the journal and has no [`CommitTask`] yet.
/// Without them, a long replay would make the owner look dead, and the standbys would keep taking over from
/// each other. The heartbeats stop when the returned handle is dropped or another node has become the owner.
///
/// These heartbeats bypass the [`Fence`]. That is safe because a heartbeat changes neither the epoch nor the
/// sequence number, and a delayed heartbeat has no effect once the epoch has changed.
///
/// # Errors
/// Returns [`DbError::Away`] if the connection thread has exited.
pub(super) fn opening_heartbeats(
    database: &Database,
    shard: ShardNo,
    epoch: Epoch,
    nonce: Nonce,
) -> Result<AbortOnDropHandle<()>, DbError> {
    let mut session = DbConnection::new(database.clone());
    let heartbeat = async move {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            match ask_alone(&mut session, shard, Statement::Beat { epoch, nonce }).await {
                Ok(rows) if rows.is_empty() => return,
                Ok(_) => {}
                Err(_) => session.give_up(),
            }
        }
    };
    database.spawn(heartbeat).map(AbortOnDropHandle::new)
}

/// Releases a shard that was claimed but cannot be served, so that another node need not wait for the
/// heartbeat to expire.
pub(super) fn release_claim(database: &Database, shard: ShardNo, nonce: Nonce) -> Result<(), DbError> {
    let mut session = DbConnection::new(database.clone());
    database.wait(async move { ask_alone(&mut session, shard, Statement::GiveUp { nonce }).await.map(drop) })
}

/// Sends one statement outside the pipeline and waits for its result. Connects first if necessary.
async fn ask_alone(session: &mut DbConnection, shard: ShardNo, statement: Statement) -> StatementReply {
    let connection = session.connection().await?;
    let asked = ask(&connection, shard_column(shard), statement, &[], None);
    session.in_time(Instant::now(), asked).await
}

/// Expands to the update that checks the fence of a commit, and any further condition.
macro_rules! advance {
    ($($condition:literal)?) => {
        concat!(
            "(UPDATE windlass.shard SET seq = seq + 1, beat = beat + 1 \
            WHERE id = $1 AND substr(nonce, 1, 17) = $2 AND epoch = $3 AND seq = $4 ",
            $($condition,)?
            " RETURNING epoch, seq, ctid::text AS address)"
        )
    };
}

/// Expands to the end of a commit, which writes the journal row if `own` has a row.
macro_rules! append {
    () => {
        concat!(
            ", new AS (INSERT INTO windlass.journal (shard, seq, data) SELECT $1, own.seq, $5 FROM own) \
            SELECT epoch, seq, address, ",
            durably!(),
            " FROM own"
        )
    };
}

/// Sends a statement when the future is first polled, and waits for its result. A commit looks for the leader
/// row at `address` first.
async fn ask(
    connection: &Arc<Connection>,
    shard: i16,
    statement: Statement,
    data: &[u8],
    address: Option<RowAddress>,
) -> StatementReply {
    const COMMIT: &str = concat!("WITH own AS ", advance!(), append!());
    const COMMIT_AT: &str = concat!(
        "WITH direct AS ",
        advance!("AND ctid = $6::tid"),
        ", searched AS ",
        advance!("AND NOT EXISTS (TABLE direct)"),
        ", own AS (TABLE direct UNION ALL TABLE searched)",
        append!()
    );
    const REOPEN: &str = concat!(
        "UPDATE windlass.shard SET epoch = epoch + 1, beat = beat + 1 \
        WHERE id = $1 AND substr(nonce, 1, 17) = $2 RETURNING epoch, seq, ctid::text, ",
        durably!()
    );
    const BEAT: &str = concat!(
        "UPDATE windlass.shard SET beat = beat + 1 \
        WHERE id = $1 AND substr(nonce, 1, 17) = $2 AND epoch = $3 RETURNING epoch, seq, ctid::text, ",
        durably!()
    );
    const GIVE_UP: &str = concat!(
        "UPDATE windlass.shard SET epoch = epoch + 1, beat = beat + 1, owner = NULL, \
        native = NULL, http = NULL, faktory = NULL \
        WHERE id = $1 AND substr(nonce, 1, 17) = $2 RETURNING epoch, seq, ctid::text, ",
        durably!()
    );
    let (sql, nonce, epoch, seq, used) = match statement {
        Statement::Commit { epoch, nonce, seq } if address.is_some() => (COMMIT_AT, nonce, epoch, seq, 6),
        Statement::Commit { epoch, nonce, seq } => (COMMIT, nonce, epoch, seq, 5),
        Statement::Beat { epoch, nonce } => (BEAT, nonce, epoch, 0, 3),
        Statement::Reopen { nonce } => (REOPEN, nonce, 0, 0, 2),
        Statement::GiveUp { nonce } => (GIVE_UP, nonce, 0, 0, 2),
    };
    let (proof, epoch, seq) = (proof(nonce), column(epoch), column(seq));
    let address = address.as_ref().map(RowAddress::to_string);
    // Each statement uses only the first `used` parameters.
    let params: [Param<'_>; 6] = [
        (&shard, Type::INT2),
        (&proof.as_slice(), Type::BYTEA),
        (&epoch, Type::INT8),
        (&seq, Type::INT8),
        (&data, Type::BYTEA),
        (&address, Type::TEXT),
    ];
    connection.query_often(sql, &params[..used]).await
}
