//! Creates and upgrades the store's tables with numbered migrations.

use tokio_postgres::types::Type;
use windlass_core::cluster::ShardNo;

use super::database::{DbConnection, DbError};
use super::journal;
use super::leader_row::shard_column;
pub use super::settings::unsafe_setting;
use crate::lsm::{DIRECTORY_FORMAT, GuardedRegions};

/// The migrations, one per version. Only append to this list, because a released migration must never change.
const STEPS: [&str; 1] = ["
CREATE TABLE windlass.shard (
    id smallint PRIMARY KEY,
    epoch bigint NOT NULL DEFAULT 0,
    nonce bytea NOT NULL DEFAULT ''::bytea,
    seq bigint NOT NULL DEFAULT 0,
    beat bigint NOT NULL DEFAULT 0,
    rested bigint NOT NULL DEFAULT 0,
    next_block bigint NOT NULL DEFAULT 1,
    directory bigint NOT NULL DEFAULT 0,
    moves bigint NOT NULL DEFAULT 0,
    owner text, native text, http text, faktory text
) WITH (fillfactor = 10, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
CREATE TABLE windlass.journal (
    shard smallint NOT NULL, seq bigint NOT NULL, data bytea NOT NULL, PRIMARY KEY (shard, seq)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000);
ALTER TABLE windlass.journal ALTER COLUMN data SET STORAGE EXTERNAL;
CREATE TABLE windlass.block (
    shard smallint NOT NULL, id bigint NOT NULL, data bytea NOT NULL, PRIMARY KEY (shard, id)
) WITH (autovacuum_vacuum_scale_factor = 0.05);
ALTER TABLE windlass.block ALTER COLUMN data SET STORAGE EXTERNAL;
CREATE TABLE windlass.directory (
    shard smallint NOT NULL, number bigint NOT NULL, data bytea NOT NULL, PRIMARY KEY (shard, number)
);
ALTER TABLE windlass.directory ALTER COLUMN data SET STORAGE EXTERNAL;
CREATE TABLE windlass.move (
    shard smallint NOT NULL, epoch bigint NOT NULL, at timestamptz NOT NULL DEFAULT now(),
    from_node text, to_node text, why text NOT NULL, PRIMARY KEY (shard, epoch)
);
INSERT INTO windlass.shard (id) VALUES (0);
"];

/// The tables for namespaces. They are not a numbered migration, because older versions refuse a database
/// with an unknown number, and a cluster without namespaces must remain usable for them.
const NAMESPACE_TABLES: &str = "
CREATE TABLE IF NOT EXISTS windlass.catalog (key bytea PRIMARY KEY, value bytea NOT NULL);
CREATE TABLE IF NOT EXISTS windlass.namespace (
    shard smallint PRIMARY KEY, id bytea NOT NULL, deleted boolean NOT NULL DEFAULT false
);
CREATE TABLE IF NOT EXISTS windlass.node (
    name text PRIMARY KEY,
    key bytea NOT NULL,
    seen_at timestamptz NOT NULL DEFAULT now(),
    steady_since timestamptz NOT NULL DEFAULT now(),
    drained_until timestamptz,
    rebalance boolean NOT NULL,
    databases text[] NOT NULL,
    serves smallint[] NOT NULL,
    native text, http text, faktory text, amqp text,
    facts bytea NOT NULL
) WITH (fillfactor = 10, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
";

/// Prevents two processes from migrating at once. The lock is scoped to the transaction, because a pooler may
/// switch sessions.
const LOCK: &str = "SELECT pg_advisory_xact_lock(7741942208)";

/// The schema version that this program uses.
pub const VERSION: usize = STEPS.len();

/// The database's schema version, relative to the version that this program uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Schema {
    /// There are no tables.
    Absent,
    /// The schema is older and needs migrations.
    Older(usize),
    /// The schema has this program's version.
    Current,
    /// The schema is newer than this program supports.
    Newer(usize),
}

/// Reads the schema version without changing anything.
///
/// # Errors
/// Returns [`DbError`] if a query fails.
pub async fn look(session: &mut DbConnection) -> Result<Schema, DbError> {
    let there = session.query("SELECT to_regclass('windlass.migration') IS NOT NULL", &[]).await?;
    if !there.first().is_some_and(|row| row.get(0)) {
        return Ok(Schema::Absent);
    }
    let rows = session.query("SELECT coalesce(max(version), 0)::int8 FROM windlass.migration", &[]).await?;
    let version: i64 = rows.first().map_or(0, |row| row.get(0));
    Ok(match usize::try_from(version).unwrap_or(0) {
        0 => Schema::Absent,
        VERSION => Schema::Current,
        newer if newer > VERSION => Schema::Newer(newer),
        older => Schema::Older(older),
    })
}

/// Runs the missing migrations in one transaction. It is safe to call this repeatedly, or from several
/// processes at once.
///
/// # Errors
/// Returns [`DbError`] if a statement fails. The schema is then unchanged.
pub async fn migrate(session: &mut DbConnection) -> Result<Schema, DbError> {
    let found = look(session).await?;
    let from = match found {
        Schema::Current | Schema::Newer(_) => return Ok(found),
        Schema::Absent => 0,
        Schema::Older(version) => version,
    };
    // Check first, because `CREATE SCHEMA IF NOT EXISTS` requires permission to create schemas even if the
    // schema exists.
    let there = session.query("SELECT to_regnamespace('windlass') IS NOT NULL", &[]).await?;
    let there = there.first().is_some_and(|row| row.get(0));
    let schema = if there { "" } else { "CREATE SCHEMA IF NOT EXISTS windlass;" };
    let mut sql = format!(
        "BEGIN; {LOCK}; {schema} \
         CREATE TABLE IF NOT EXISTS windlass.migration (version int PRIMARY KEY, at timestamptz NOT NULL DEFAULT now());"
    );
    for (at, step) in STEPS.iter().enumerate().skip(from) {
        // Insert the version first, so that a concurrent process fails on the duplicate key before it repeats
        // the migration.
        sql.push_str(&format!("INSERT INTO windlass.migration (version) VALUES ({});", at + 1));
        sql.push_str(step);
    }
    sql.push_str("COMMIT;");
    if let Err(error) = session.batch(&sql).await {
        // A failed batch leaves its transaction open, so roll it back.
        let _ = session.batch("ROLLBACK").await;
        // Another process may have migrated first.
        if look(session).await? != Schema::Current {
            return Err(error);
        }
    }
    Ok(found)
}

/// Returns whether the tables for namespaces exist. They are created in one transaction.
///
/// # Errors
/// Returns [`DbError`] if the query fails.
pub(crate) async fn has_namespace_tables(session: &mut DbConnection) -> Result<bool, DbError> {
    let there = session.query("SELECT to_regclass('windlass.node') IS NOT NULL", &[]).await?;
    Ok(there.first().is_some_and(|row| row.get(0)))
}

/// Creates the tables for namespaces unless they exist. [`migrate`] must have run before.
///
/// # Errors
/// Returns [`DbError`] if a statement fails. No table is created then.
pub async fn create_namespace_tables(session: &mut DbConnection) -> Result<(), DbError> {
    // Check first, because `CREATE TABLE IF NOT EXISTS` requires permission even if the table exists.
    if has_namespace_tables(session).await? {
        return Ok(());
    }
    session.batch(&format!("{LOCK}; {NAMESPACE_TABLES}")).await.map_err(|error| match error {
        DbError::Refused(text) => DbError::Refused(format!(
            "{text}; the tables for namespaces are missing, so run `windlass store migrate` as the owner of the \
             schema, and grant the servers' role access to the new tables"
        )),
        other => other,
    })
}

/// Returns a message if the store contains a newer format than this program can read. Such a node must not
/// take over. An owner never writes an older format than it has read, so it is enough to check the newest
/// journal row and the newest block index.
///
/// # Errors
/// Returns [`DbError`] if the query fails.
pub async fn newer_format(session: &mut DbConnection, shard: ShardNo) -> Result<Option<String>, DbError> {
    // The format is a four-byte little-endian number. In the block index, it follows eight magic bytes.
    const SQL: &str = "SELECT \
        (SELECT substring(data FOR 4) FROM windlass.journal WHERE shard = $1 AND \
            seq = (SELECT seq FROM windlass.shard WHERE id = $1)), \
        (SELECT substring(data FROM 9 FOR 4) FROM windlass.directory WHERE shard = $1 ORDER BY number DESC LIMIT 1)";
    let rows = session.query(SQL, &[(&shard_column(shard), Type::INT2)]).await?;
    let found = |at: usize| {
        let bytes: Option<&[u8]> = rows.first()?.get(at);
        bytes?.try_into().ok().map(u32::from_le_bytes)
    };
    let known = [("journal", journal::FORMAT_ENCRYPTED), ("block index", DIRECTORY_FORMAT)];
    Ok(known.into_iter().enumerate().find_map(|(at, (what, known))| {
        let refusal = GuardedRegions::split(found(at)?, known).err()?;
        Some(format!("the {what} {refusal}"))
    }))
}
