//! Reads and changes the table `windlass_outbox`.
//!
//! No statement looks into the column `job`, because PostgreSQL's JSON operators fail for the whole statement
//! if one row contains `\u0000`. Each statement is a transaction of its own, so a pooler may run each in a
//! different session.

use std::time::Duration;

use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Type};
use windlass_core::id::JobId;
use windlass_core::limits;
use windlass_core::requests::RefusedRow;

use crate::routing::outbox_status::Counts;
use crate::store::postgres::database::{Database, DbConnection, DbError, Param};

/// The statement that applications run to create the table.
pub const CREATE_TABLE: &str = include_str!("table.sql");

/// The maximum number of rows in a page.
pub(super) const PAGE_ROWS_MAX: usize = 1_000;
/// A page ends with the row at which its total size reaches this number of bytes.
const PAGE_BYTES: i32 = 8 * 1024 * 1024;
/// The maximum size of the column `job`, which equals the limit of `POST /jobs`. A larger value never leaves
/// the database.
const JOB_BYTES_MAX: usize = limits::PAYLOAD_BYTES_MAX + 64 * 1024;
/// The maximum number of rows that are counted, so that a large backlog does not slow down the relay.
const COUNTED_ROWS_MAX: i64 = 200_000;
/// The maximum number of refused rows that are shown to operators.
const REFUSED_ROWS_SHOWN: i64 = 10;
/// The maximum length of the reason for a refusal.
pub(super) const REASON_BYTES_MAX: usize = 1_000;

/// Lists the first pending rows, and checks that they could be deleted. Rows that cannot be deleted must not
/// be enqueued, because they would become jobs again once their ids are forgotten.
const LIST: &str = "\
    SELECT coalesce(array_agg(seq ORDER BY seq), '{}'), coalesce(array_agg(id::text ORDER BY seq), '{}'), \
        current_setting('transaction_read_only')::boolean, \
        has_table_privilege('windlass_outbox', 'DELETE') \
            AND has_column_privilege('windlass_outbox', 'refused', 'UPDATE'), \
        row_security_active('windlass_outbox'), \
        current_setting('default_transaction_isolation') <> 'read committed' \
    FROM (SELECT seq, id FROM windlass_outbox WHERE refused IS NULL ORDER BY seq LIMIT $1) AS pending";

/// Reads the rows `$1` one after the other until they total `$3` bytes. A running sum in a window function
/// would decompress all of them first. `SQL_ASCII` databases may hold invalid UTF-8, so their bytes are not
/// converted.
const READ: &str = "\
    WITH RECURSIVE page (n, total, seq, id, at, job) AS ( \
        SELECT 0, 0::bigint, NULL::bigint, NULL::text, NULL::timestamptz, NULL::bytea \
        UNION ALL \
        SELECT page.n + 1, page.total + one.bytes, one.seq, one.id::text, one.at, \
            CASE WHEN one.bytes <= $2 THEN convert_to(one.job::text, \
                CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END) END \
        FROM page, LATERAL ( \
            SELECT seq, id, at, job, \
                CASE WHEN pg_column_size(job) > $2 THEN pg_column_size(job) \
                    ELSE octet_length(job::text) END AS bytes \
            FROM windlass_outbox WHERE seq = ($1)[page.n + 1] AND refused IS NULL OFFSET 0) AS one \
        WHERE page.total < $3) \
    SELECT seq, id, date_part('epoch', now()) - date_part('epoch', at), job FROM page WHERE n > 0 ORDER BY n";

const DELETE: &str = "\
    DELETE FROM windlass_outbox AS outbox USING unnest($1, $2) AS done (seq, id) \
    WHERE outbox.seq = ANY ($1) AND outbox.seq = done.seq AND outbox.id = done.id::uuid";

/// Stores the reasons for refusals. They are escaped if the database's encoding may lack their characters.
const REFUSE: &str = "\
    UPDATE windlass_outbox AS outbox \
    SET refused = CASE getdatabaseencoding() WHEN 'UTF8' THEN convert_from(bad.reason, 'UTF8') \
        ELSE encode(bad.reason, 'escape') END \
    FROM unnest($1, $2, $3) AS bad (seq, id, reason) \
    WHERE outbox.seq = ANY ($1) AND outbox.seq = bad.seq AND outbox.id = bad.id::uuid";

const COUNT: &str = "\
    SELECT count(*) - count(refused), count(refused), \
        date_part('epoch', now()) - date_part('epoch', min(at) FILTER (WHERE refused IS NULL)) \
    FROM (SELECT at, refused FROM windlass_outbox ORDER BY seq LIMIT $1) AS counted";

const LIST_REFUSED: &str = "\
    SELECT seq, id::text, left(refused, $3) \
    FROM (SELECT seq, id, refused FROM windlass_outbox ORDER BY seq LIMIT $1) AS counted \
    WHERE refused IS NOT NULL ORDER BY seq LIMIT $2";

const READ_KEY: &str = "SELECT seq, id::text FROM windlass_outbox WHERE seq = $1 AND refused IS NULL";

const LIST_SCHEMAS: &str = "\
    SELECT string_agg(relnamespace::regnamespace::text, ', ') FROM pg_class \
    WHERE relname = 'windlass_outbox' AND relkind IN ('r', 'p')";

const GRANT_ADVICE: &str =
    "run GRANT SELECT, UPDATE, DELETE ON windlass_outbox TO the role in the outbox's URL";
const COLUMNS_ADVICE: &str = "compare the table with the output of `windlass outbox sql`";

/// Identifies a row. The id is part of the key because `seq` starts again if the table is recreated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowKey {
    pub(super) seq: i64,
    pub(super) id: JobId,
}

/// A pending row.
pub(super) struct OutboxRow {
    pub(super) key: RowKey,
    /// The time since the row was inserted, by the database's clock.
    pub(super) age: Duration,
    /// The column `job`, or the reason why it cannot be read.
    pub(super) job: Result<Vec<u8>, String>,
}

/// The table of one outbox. Errors are messages for operators, with advice if the cause is known.
pub(super) struct Table {
    database: Database,
    connection: DbConnection,
    /// Whether the database may default to a stricter isolation level. Polling at that level would abort the
    /// application's transactions. A session setting would not do, because a pooler shares the session.
    may_be_strict: bool,
}

impl Table {
    pub(super) fn new(database: Database) -> Table {
        Table { connection: DbConnection::new(database.clone()), database, may_be_strict: true }
    }

    pub(super) fn database(&self) -> &Database {
        &self.database
    }

    /// Returns the keys of the first `limit` pending rows, in order. They all come from one snapshot, so a
    /// row is never listed without the pending rows that were inserted and committed before it.
    pub(super) async fn list(&mut self, limit: usize) -> Result<Vec<RowKey>, String> {
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        let row = self.query_one(LIST, &[(&limit, Type::INT8)]).await?;
        self.may_be_strict = column(&row, 5)?;
        let obstacle = if column(&row, 2)? {
            "the database is read-only, so rows could not be deleted; the URL must name the primary"
                .to_owned()
        } else if !column::<bool>(&row, 3)? {
            format!("the role may not delete or update rows; {GRANT_ADVICE}")
        } else if column(&row, 4)? {
            "row-level security may hide rows of windlass_outbox; connect as the table's owner or as a role \
             with BYPASSRLS"
                .to_owned()
        } else {
            let (seqs, ids): (Vec<i64>, Vec<&str>) = (column(&row, 0)?, column(&row, 1)?);
            return seqs.into_iter().zip(ids).map(|(seq, id)| key(seq, id)).collect();
        };
        self.reconnect();
        Err(obstacle)
    }

    /// Reads these rows in order. Stops when the page is full, or at a row that is no longer pending.
    pub(super) async fn read(&mut self, mut seqs: &[i64]) -> Result<Vec<OutboxRow>, String> {
        loop {
            match (self.read_page(seqs).await, seqs) {
                // One row that cannot be converted to UTF-8 fails the whole page.
                (Err(error), [seq]) if is_encoding_error(&error) => {
                    return self.unreadable(*seq, &error).await;
                }
                (Err(error), _) if is_encoding_error(&error) => seqs = &seqs[..seqs.len() / 2],
                (page, _) => return page,
            }
        }
    }

    async fn unreadable(&mut self, seq: i64, why: &str) -> Result<Vec<OutboxRow>, String> {
        let parse = |row: &Row| {
            let job = Err(format!("the job cannot be converted to UTF-8: {why}"));
            Ok(OutboxRow { key: key(column(row, 0)?, column(row, 1)?)?, age: Duration::ZERO, job })
        };
        self.query(READ_KEY, &[(&seq, Type::INT8)]).await?.iter().map(parse).collect()
    }

    async fn read_page(&mut self, seqs: &[i64]) -> Result<Vec<OutboxRow>, String> {
        if seqs.is_empty() {
            return Ok(Vec::new());
        }
        let job_bytes_max = i32::try_from(JOB_BYTES_MAX).unwrap_or(i32::MAX);
        let params: [Param<'_>; 3] =
            [(&seqs, Type::INT8_ARRAY), (&job_bytes_max, Type::INT4), (&PAGE_BYTES, Type::INT4)];
        let parse = |row: &Row| {
            let key = key(column(row, 0)?, column(row, 1)?)?;
            let job = column::<Option<_>>(row, 3)?.ok_or_else(|| {
                format!("the job is larger than {JOB_BYTES_MAX} bytes; store large data elsewhere and pass a reference")
            });
            Ok(OutboxRow { key, age: age(column(row, 2)?), job })
        };
        self.query(READ, &params).await?.iter().map(parse).collect()
    }

    pub(super) async fn delete(&mut self, keys: &[RowKey]) -> Result<(), String> {
        let (seqs, ids) = key_arrays(keys.iter());
        self.query(DELETE, &[(&seqs, Type::INT8_ARRAY), (&ids, Type::TEXT_ARRAY)]).await.map(drop)
    }

    /// Stores the reason in the column `refused` of each row, which excludes the row from later reads.
    pub(super) async fn refuse(&mut self, rows: &[(RowKey, String)]) -> Result<(), String> {
        let (seqs, ids) = key_arrays(rows.iter().map(|(key, _)| key));
        let reasons: Vec<&[u8]> = rows.iter().map(|(_, reason)| reason.as_bytes()).collect();
        let params: [Param<'_>; 3] =
            [(&seqs, Type::INT8_ARRAY), (&ids, Type::TEXT_ARRAY), (&reasons, Type::BYTEA_ARRAY)];
        self.query(REFUSE, &params).await.map(drop)
    }

    pub(super) async fn count(&mut self) -> Result<Counts, String> {
        let row = self.query_one(COUNT, &[(&COUNTED_ROWS_MAX, Type::INT8)]).await?;
        let (pending, refused): (i64, i64) = (column(&row, 0)?, column(&row, 1)?);
        Ok(Counts {
            pending: pending.unsigned_abs(),
            oldest_age: column::<Option<f64>>(&row, 2)?.map(age),
            refused: refused.unsigned_abs(),
            refused_rows: if refused > 0 { self.list_refused().await? } else { Vec::new() },
        })
    }

    async fn list_refused(&mut self) -> Result<Vec<RefusedRow>, String> {
        let length = i32::try_from(REASON_BYTES_MAX).unwrap_or(i32::MAX);
        let params: [Param<'_>; 3] =
            [(&COUNTED_ROWS_MAX, Type::INT8), (&REFUSED_ROWS_SHOWN, Type::INT8), (&length, Type::INT4)];
        let parse = |row: &Row| {
            let RowKey { seq, id } = key(column(row, 0)?, column(row, 1)?)?;
            Ok(RefusedRow { seq, id, reason: column(row, 2)? })
        };
        self.query(LIST_REFUSED, &params).await?.iter().map(parse).collect()
    }

    async fn query_one(&mut self, sql: &str, params: &[Param<'_>]) -> Result<Row, String> {
        self.query(sql, params).await?.pop().ok_or_else(|| "PostgreSQL returned no row".to_owned())
    }

    async fn query(&mut self, sql: &str, params: &[Param<'_>]) -> Result<Vec<Row>, String> {
        let text = match self.query_read_committed(sql, params).await {
            Ok(rows) => return Ok(rows),
            Err(DbError::Refused(text)) => text,
            Err(error) => return Err(error.to_string()),
        };
        self.reconnect();
        // The text ends with the SQLSTATE. These mean missing table, missing privilege and missing column.
        let advice = match text.rsplit(' ').next() {
            Some("(42P01)") => &self.advice_on_missing_table().await,
            Some("(42501)") => GRANT_ADVICE,
            Some("(42703)") => COLUMNS_ADVICE,
            _ => return Err(DbError::Refused(text).to_string()),
        };
        Err(format!("{text}; {advice}"))
    }

    async fn query_read_committed(&mut self, sql: &str, params: &[Param<'_>]) -> Result<Vec<Row>, DbError> {
        if !self.may_be_strict {
            return self.connection.query(sql, params).await;
        }
        self.connection.batch("BEGIN ISOLATION LEVEL READ COMMITTED").await?;
        let rows = self.connection.query(sql, params).await?;
        self.connection.batch("COMMIT").await.map(|()| rows)
    }

    async fn advice_on_missing_table(&mut self) -> String {
        let found = self.connection.query(LIST_SCHEMAS, &[]).await.ok();
        self.reconnect();
        match found.and_then(|rows| column::<Option<String>>(rows.first()?, 0).ok()?) {
            Some(schemas) => format!(
                "the table is in the schema {schemas}; grant the role in the outbox's URL USAGE on that schema, \
                 and add it with ALTER ROLE … SET search_path"
            ),
            None => "create the table with the statement that `windlass outbox sql` prints".to_owned(),
        }
    }

    /// Closes the connection, because some remedies apply only to new sessions: another `search_path` for the
    /// role, or another host as the primary.
    fn reconnect(&mut self) {
        self.connection = DbConnection::new(self.database.clone());
    }
}

/// Whether an error ends with the SQLSTATE for a character without an equivalent, or for an invalid one.
fn is_encoding_error(error: &str) -> bool {
    error.ends_with("(22P05)") || error.ends_with("(22021)")
}

fn column<'a, T: FromSql<'a>>(row: &'a Row, index: usize) -> Result<T, String> {
    row.try_get(index).map_err(|_| format!("a column has another type or is null; {COLUMNS_ADVICE}"))
}

fn key(seq: i64, id: &str) -> Result<RowKey, String> {
    let id = id.parse().map_err(|_| format!("the id of row {seq} is not a UUID; {COLUMNS_ADVICE}"))?;
    Ok(RowKey { seq, id })
}

fn key_arrays<'a>(keys: impl Iterator<Item = &'a RowKey>) -> (Vec<i64>, Vec<String>) {
    keys.map(|key| (key.seq, key.id.to_string())).unzip()
}

/// Converts seconds to an age of at most ten years. Applications can write any time into the column `at`,
/// including a future or an infinite one.
fn age(seconds: f64) -> Duration {
    let age = Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX);
    age.min(Duration::from_millis(limits::DELAY_MS_MAX))
}
