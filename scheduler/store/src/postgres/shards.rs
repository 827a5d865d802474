//! Creates and deletes the shard of a namespace. Both can be interrupted at any point and repeated.
//!
//! The table `windlass.namespace` records which namespace each shard of a database belongs to. This protects
//! the data of another cluster if a database's name is configured with the wrong URL. The row outlives the
//! shard, so that a delayed creation cannot bring a deleted shard back.

use tokio_postgres::types::Type;
use windlass_core::cluster::ShardNo;
use windlass_core::namespace::{NamespaceId, NamespaceRecord};

use super::database::{Database, DbConnection, DbError, Param};
use super::leader_row::shard_column;
use super::{SHARD, Unfit, migrations, prepare};

/// The tables with a shard's data, each with the second column of its primary key.
const TABLES: [(&str, &str); 4] =
    [("journal", "seq"), ("block", "id"), ("directory", "number"), ("move", "epoch")];
/// Number of rows deleted per statement, which keeps each statement far below its timeout.
const DELETE_ROWS: i64 = 256;

/// The error returned when a shard cannot be created or deleted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ShardError {
    /// A statement failed, or the database is unsuitable as a store.
    #[error("{place}: {source}")]
    Database {
        /// The database's URL, without the password.
        place: String,
        /// The cause.
        source: Unfit,
    },
    /// The database has a shard with this number that belongs to another namespace or has been deleted.
    #[error(
        "{0} already has data under this namespace's number, probably of another cluster; check the URL, and \
         give each cluster its own databases. After a restore, see `windlass store orphans`, and delete this \
         namespace and create it again"
    )]
    Taken(String),
}

impl ShardError {
    /// Returns whether a later attempt can succeed without a change of the configuration.
    pub fn is_transient(&self) -> bool {
        matches!(self, ShardError::Database { source: Unfit::Db(error), .. } if !matches!(error, DbError::Refused(_)))
    }

    fn of(database: &Database, source: impl Into<Unfit>) -> ShardError {
        ShardError::Database { place: database.place(), source: source.into() }
    }
}

/// Creates the namespace's empty shard unless it exists, and the tables if necessary.
///
/// # Errors
/// Returns [`ShardError`].
pub async fn create(database: &Database, namespace: &NamespaceRecord) -> Result<(), ShardError> {
    let (mut session, namespace) = (DbConnection::new(database.clone()), namespace.clone());
    match database.run(async move { Ok(insert(&mut session, &namespace).await) }).await {
        Ok(Ok(true)) => Ok(()),
        Ok(Ok(false)) => Err(ShardError::Taken(database.place())),
        Ok(Err(error)) => Err(ShardError::of(database, error)),
        Err(error) => Err(ShardError::of(database, error)),
    }
}

/// Returns `false` if the shard number is taken.
async fn insert(session: &mut DbConnection, namespace: &NamespaceRecord) -> Result<bool, Unfit> {
    // An existing row is rewritten, so that a repeated attempt also waits for the synchronous standby.
    const SQL: &str = concat!(
        "WITH mine AS (INSERT INTO windlass.namespace AS stored (shard, id) VALUES ($1, $2) \
            ON CONFLICT (shard) DO UPDATE SET deleted = false WHERE stored.id = $2 AND NOT stored.deleted \
            RETURNING shard), \
        leader AS (INSERT INTO windlass.shard (id) SELECT shard FROM mine ON CONFLICT DO NOTHING) \
        SELECT shard, ",
        durably!(),
        " FROM mine"
    );
    prepare(session).await?;
    if namespace.shard == SHARD {
        return Ok(true);
    }
    migrations::create_namespace_tables(session).await?;
    Ok(finds_row(session, SQL, namespace).await?)
}

/// Deletes the namespace's shard with all its data. The leader row is removed first, so the owner's next
/// statement fails and no node can claim the shard again.
///
/// If the database has no shard of this namespace, nothing is changed. That is not an error, because a
/// namespace whose creation has failed must be deletable.
///
/// # Errors
/// Returns [`ShardError`] if a statement fails.
pub async fn delete(database: &Database, namespace: &NamespaceRecord) -> Result<(), ShardError> {
    let (mut session, record) = (DbConnection::new(database.clone()), namespace.clone());
    let found = database.run(async move { remove(&mut session, &record).await }).await;
    if !found.map_err(|error| ShardError::of(database, error))? {
        let (namespace, database) = (namespace.name.to_string(), database.place());
        tracing::warn!(namespace, database, "the database has no data of the deleted namespace");
    }
    Ok(())
}

/// Returns `false` if the database has no shard of this namespace.
async fn remove(session: &mut DbConnection, namespace: &NamespaceRecord) -> Result<bool, DbError> {
    const SQL: &str = concat!(
        "WITH mine AS (UPDATE windlass.namespace SET deleted = true WHERE shard = $1 AND id = $2 RETURNING shard), \
        leader AS (DELETE FROM windlass.shard USING mine WHERE id = mine.shard) \
        SELECT shard, ",
        durably!(),
        " FROM mine"
    );
    if !migrations::has_namespace_tables(session).await? || !finds_row(session, SQL, namespace).await? {
        return Ok(false);
    }
    let shard = shard_column(namespace.shard);
    for (table, key) in TABLES {
        let sql = format!(
            "WITH part AS (SELECT {key} FROM windlass.{table} WHERE shard = $1 AND {key} > $2 \
                ORDER BY {key} LIMIT $3), \
            gone AS (DELETE FROM windlass.{table} WHERE shard = $1 AND {key} = ANY(ARRAY(SELECT {key} FROM part))) \
            SELECT (SELECT max({key}) FROM part), {}",
            durably!()
        );
        // Continue after the last key, so that no statement has to skip the rows that are already deleted.
        let mut last = Some(i64::MIN);
        while let Some(after) = last {
            let params: &[Param<'_>] =
                &[(&shard, Type::INT2), (&after, Type::INT8), (&DELETE_ROWS, Type::INT8)];
            last = session.query(&sql, params).await?.first().and_then(|row| row.get(0));
        }
    }
    Ok(true)
}

/// Returns whether the database contains the namespace's shard. Every database contains shard 0.
///
/// # Errors
/// Returns [`DbError`] if a query fails.
pub(crate) async fn contains(
    session: &mut DbConnection,
    namespace: &NamespaceRecord,
) -> Result<bool, DbError> {
    const SQL: &str = "SELECT 1 FROM windlass.namespace WHERE shard = $1 AND id = $2 AND NOT deleted";
    if namespace.shard == SHARD {
        return Ok(true);
    }
    Ok(migrations::has_namespace_tables(session).await? && finds_row(session, SQL, namespace).await?)
}

/// A shard that a database has or has had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredShard {
    /// The number.
    pub shard: ShardNo,
    /// The id of its namespace.
    pub id: NamespaceId,
    /// Whether it has been deleted.
    pub is_deleted: bool,
}

/// Returns the shards other than shard 0, by number.
///
/// # Errors
/// Returns [`DbError`] if a query fails.
pub async fn list(session: &mut DbConnection) -> Result<Vec<StoredShard>, DbError> {
    const SQL: &str = "SELECT shard, id, deleted FROM windlass.namespace ORDER BY shard";
    if !migrations::has_namespace_tables(session).await? {
        return Ok(Vec::new());
    }
    let decode = |row: &tokio_postgres::Row| {
        let (shard, id) = (row.get::<_, i16>(0).try_into().ok()?, row.get::<_, &[u8]>(1).try_into().ok()?);
        Some(StoredShard { shard, id: NamespaceId(id), is_deleted: row.get(2) })
    };
    Ok(session.query(SQL, &[]).await?.iter().filter_map(decode).collect())
}

/// Runs a statement whose parameters are the namespace's shard and id, and returns whether it gave a row.
async fn finds_row(
    session: &mut DbConnection,
    sql: &str,
    namespace: &NamespaceRecord,
) -> Result<bool, DbError> {
    let (shard, id) = (shard_column(namespace.shard), namespace.id.0.as_slice());
    Ok(!session.query(sql, &[(&shard, Type::INT2), (&id, Type::BYTEA)]).await?.is_empty())
}
